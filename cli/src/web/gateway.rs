//! `annulet gateway`: stateless HTTP and Redis APIs in front of the client. See docs/gateway.md.
//!
//! - `credentials`: TLS files and tokens
//! - `access`: who may send a request; `url`, `conditions`: what a request asks for
//! - `api`: the operations; `metrics`, `readiness`: what monitoring asks for
//! - `budget`: the memory for values; `reads`: reads within it. Neither depends on HTTP.
//! - `redis`: the Redis listener

mod access;
mod api;
mod budget;
mod conditions;
mod credentials;
mod metrics;
mod readiness;
mod reads;
mod redis;
mod url;

use self::access::Rights;
use self::api::Api;
use self::budget::Budget;
use self::credentials::{Credentials, Sources};
use self::metrics::Metrics;
use self::readiness::Readiness;
use self::reads::Reads;
pub(crate) use self::redis::LocalRedis;
use self::redis::{Redis, RedisArgs};
use crate::args::Common;
use crate::failure::{Exit, Failure};
use crate::signals::StopSignals;
use crate::web::connections::{self, Limits, Listener, Service};
use crate::{connect, output, units};
use clap::Args;
use serde_json::json;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

#[derive(Args, Debug)]
#[command(after_help = HELP)]
pub(crate) struct GatewayArgs {
    /// Host and port for HTTP. Any address other than loopback requires TLS and a token
    /// [default: 127.0.0.1:7480, or no HTTP with --redis]
    #[arg(long, value_name = "ADDR")]
    listen: Option<String>,
    #[command(flatten)]
    redis: RedisArgs,
    /// Certificate chain that the gateway presents to its callers (PEM)
    #[arg(long, value_name = "F", requires = "tls_key")]
    tls_cert: Option<PathBuf>,
    /// Private key of that certificate (PEM)
    #[arg(long, value_name = "F", requires = "tls_cert")]
    tls_key: Option<PathBuf>,
    /// File with the accepted bearer tokens, one per line. Defaults to the token in
    /// $ANNULET_GATEWAY_TOKEN
    #[arg(long, value_name = "F")]
    token_file: Option<PathBuf>,
    /// Serve only this bucket; can be repeated. By default, all buckets are served
    #[arg(long = "bucket", value_name = "NAME")]
    buckets: Vec<String>,
    /// Refuse PUT, DELETE and Redis commands that write
    #[arg(long)]
    read_only: bool,
    /// Maximum number of open connections per protocol. Further HTTP connections wait, and further
    /// Redis connections are refused
    #[arg(long, value_name = "N", default_value_t = 1024,
        value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    connections: u32,
    /// Memory for request and response bodies over 64 KiB, and for Redis pipelines
    #[arg(long, value_name = "SIZE", default_value = "256MiB", value_parser = units::size)]
    body_memory: usize,
    /// Time that a caller has to send a body, and to read a response and start its next request.
    /// Idle Redis connections stay open
    #[arg(long, value_name = "D", default_value = "30s", value_parser = timeout)]
    request_timeout: Duration,
    /// Timeout for each cluster operation. Defaults to the profile's timeout
    #[arg(long, value_name = "D", value_parser = timeout)]
    timeout: Option<Duration>,
    /// During an outage, let each request wait for its timeout instead of failing at once
    #[arg(long)]
    no_circuit_breaker: bool,
    /// Answer 201 instead of 204 to a PUT with `If-None-Match: *`, and 403 instead of 502 to a
    /// request outside the scope of the gateway's certificate
    #[arg(long)]
    precise_statuses: bool,
}

const HELP: &str = "\
Example: curl -X PUT --data-binary Ada http://127.0.0.1:7480/v1/kv/default/user:1
Example: annulet gateway --redis 127.0.0.1:6379 --db 0=sessions
The HTTP API is described at /v1/openapi.json. Callers can read and write whatever the profile \
can, within --bucket and --read-only. Without a token, every user of this machine is a caller.";

pub(crate) async fn run(args: GatewayArgs, common: &Common) -> Result<Exit, Failure> {
    let sources = Sources {
        tls: args.tls_cert.clone().zip(args.tls_key.clone()),
        token_file: args.token_file.clone(),
        token: std::env::var_os("ANNULET_GATEWAY_TOKEN"),
    };
    let credentials = sources.watch()?;
    let rights = Rights {
        buckets: args.buckets,
        read_only: args.read_only,
    };
    let redis_options = args.redis.options(&rights)?;
    let redis_address = args.redis.redis.as_deref();
    // HTTP would expose the buckets that no --db names, so with Redis it must be asked for.
    let default = redis_address.is_none().then_some(DEFAULT_ADDRESS);
    let http_listener = bind(args.listen.as_deref().or(default), "--listen", &credentials).await?;
    let redis_listener = bind(redis_address, "--redis", &credentials).await?;
    annulet_server::raise_open_files();
    let mut options = connect::options(common)?;
    // The circuit breaker opens after the client's timeout.
    options.timeout = args.timeout.or(options.timeout);
    let client = options.connect().await?;
    let client = client.with_circuit_breaker(!args.no_circuit_breaker);
    let budget = Budget::new(args.body_memory);
    let limits = Limits {
        connections: args.connections as usize,
        request_timeout: args.request_timeout,
    };
    let mut redis = None;
    if let Some(listener) = &redis_listener {
        let (port, credentials) = (listener.address().port(), credentials.clone());
        let (budget, client) = (budget.clone(), client.clone());
        redis = Some(Redis::open(redis_options, port, limits, credentials, budget, client).await?);
    }
    let (http_signals, redis_signals) = (StopSignals::catch()?, StopSignals::catch()?);
    let has_tls = credentials.borrow().tls.is_some();
    let listeners = [http_listener.as_ref(), redis_listener.as_ref()];
    announce(listeners, has_tls, common).map_err(Failure::cut_off)?;
    let api = Api {
        client: client.clone(),
        credentials,
        rights,
        reads: Reads::new(client.clone(), budget.clone(), args.request_timeout),
        budget,
        metrics: Metrics::new(redis.as_ref().map(|redis| Arc::clone(&redis.metrics))),
        readiness: Readiness::default(),
        precise_statuses: args.precise_statuses,
        request_timeout: args.request_timeout,
        timeout: args.timeout,
    };
    tokio::join!(
        serve(http_listener.zip(Some(api)), limits, http_signals),
        serve(redis_listener.zip(redis), limits, redis_signals),
    );
    client.close().await;
    Ok(Exit::Done)
}

async fn bind(
    address: Option<&str>,
    flag: &str,
    credentials: &watch::Receiver<Credentials>,
) -> Result<Option<Listener>, Failure> {
    let Some(address) = address else {
        return Ok(None);
    };
    let address = connections::resolve(address, flag).await?;
    let has_tls = credentials.borrow().tls.is_some();
    check_exposure(address, has_tls, !credentials.borrow().tokens.is_empty())?;
    Listener::bind(address, flag).await.map(Some)
}

fn announce(
    [http, redis]: [Option<&Listener>; 2],
    has_tls: bool,
    common: &Common,
) -> Result<(), Failure> {
    let (mut urls, secure) = (json!({}), if has_tls { "s" } else { "" });
    for (field, scheme, listener) in [("url", "http", http), ("redis_url", "redis", redis)] {
        let Some(listener) = listener else { continue };
        let url = format!("{scheme}{secure}://{}", listener.address());
        if !common.json {
            output::line(&format!("listening url={url}"))?;
        }
        urls[field] = url.into();
    }
    if common.json {
        output::json(&urls)?;
    }
    Ok(())
}

async fn serve(served: Option<(Listener, impl Service)>, limits: Limits, signals: StopSignals) {
    if let Some((listener, service)) = served {
        listener.serve(service, limits, signals).await;
    }
}

/// Refuses an address that other machines can reach, unless callers are encrypted and known.
fn check_exposure(address: SocketAddr, has_tls: bool, has_tokens: bool) -> Result<(), Failure> {
    let missing = match (has_tls, has_tokens) {
        _ if address.ip().to_canonical().is_loopback() => return Ok(()),
        (true, true) => return Ok(()),
        (true, false) => "--token-file",
        (false, true) => "--tls-cert and --tls-key",
        (false, false) => "--tls-cert, --tls-key and --token-file",
    };
    let why = format!("{address} is not a loopback address, so it requires TLS and a token");
    Err(Failure::usage(why).advise(format!("add {missing}, or listen on 127.0.0.1")))
}

fn timeout(text: &str) -> Result<Duration, String> {
    let timeout = units::duration(text)?;
    if !(Duration::from_millis(1)..=Duration::from_secs(600)).contains(&timeout) {
        return Err("the timeout must be between 1ms and 10m".to_owned());
    }
    Ok(timeout)
}

const DEFAULT_ADDRESS: &str = "127.0.0.1:7480";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_loopback_is_served_without_both_tls_and_a_token() {
        let allowed = |address: &str| {
            let address = address.parse().unwrap();
            let given = [(false, false), (true, false), (false, true), (true, true)];
            given.map(|(tls, token)| check_exposure(address, tls, token).is_ok())
        };
        for address in [
            "127.0.0.1:1",
            "127.9.9.9:1",
            "[::1]:1",
            "[::ffff:127.0.0.1]:1",
        ] {
            assert_eq!(allowed(address), [true; 4], "{address}");
        }
        for address in ["0.0.0.0:1", "[::]:1", "192.0.2.1:1", "[::ffff:192.0.2.1]:1"] {
            assert_eq!(allowed(address), [false, false, false, true], "{address}");
        }
    }
}
