//! `annulet gateway`: the flags of `annulet_gateway`.

use crate::args::Common;
use crate::failure::{Exit, Failure};
use crate::signals::{self, StopSignals};
use crate::{connect, output, units};
use annulet_gateway::connections::Limits;
use annulet_gateway::{Bound, Database, Gateway, Options, RedisOptions, Rights, Sources};
use clap::Args;
use serde_json::json;
use std::path::PathBuf;
use std::time::Duration;

#[derive(Args, Debug)]
#[command(after_help = HELP)]
pub(crate) struct GatewayArgs {
    /// Host and port for HTTP. Any address other than loopback requires TLS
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
    /// Require no token, so that every user of this machine can use the gateway. Only on loopback
    #[arg(long)]
    no_auth: bool,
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
    /// Keep serving for this long after SIGTERM, while a load balancer removes the gateway. A
    /// second signal ends the delay
    #[arg(long, value_name = "D", value_parser = timeout, env = "ANNULET_GATEWAY_SHUTDOWN_DELAY")]
    shutdown_delay: Option<Duration>,
    /// During an outage, let each request wait for its timeout instead of failing at once
    #[arg(long)]
    no_circuit_breaker: bool,
    /// Answer 201 instead of 204 to a PUT with `If-None-Match: *`, and 403 instead of 502 to a
    /// request outside the scope of the gateway's certificate
    #[arg(long)]
    precise_statuses: bool,
}

#[derive(Args, Debug)]
struct RedisArgs {
    /// Serve the Redis protocol on this host and port, with a token as the password. Any address
    /// other than loopback requires TLS
    #[arg(long, value_name = "ADDR", requires = "databases")]
    redis: Option<String>,
    /// Serve a strong or lww bucket as Redis database N; can be repeated. Append `,approximate` to
    /// allow commands such as INCR on an lww bucket, where they are not atomic
    #[arg(long = "db", value_name = "N=BUCKET", requires = "redis", value_parser = database)]
    databases: Vec<(u32, Database)>,
    /// Run each connection's pipelined commands one at a time, including reads and those on lww
    /// buckets
    #[arg(long, requires = "redis")]
    redis_serial: bool,
    /// Run pipelined writes to different keys concurrently in strong buckets too. They are faster,
    /// but can take effect out of order
    #[arg(long, requires = "redis", conflicts_with = "redis_serial")]
    redis_unordered: bool,
    /// Refuse Lua scripts
    #[arg(long, requires = "redis")]
    no_redis_scripts: bool,
}

const HELP: &str = "\
Example: annulet gateway --token-file tokens --redis 127.0.0.1:6379 --db 0=sessions
Example: curl --oauth2-bearer \"$(cat tokens)\" http://127.0.0.1:7480/v1/kv/default/user:1
The gateway requires a token, or --no-auth. The HTTP API is described at /v1/openapi.json. Callers \
can read and write whatever the profile can, within --bucket and --read-only.";

pub(crate) async fn run(args: GatewayArgs, common: &Common) -> Result<Exit, Failure> {
    signals::ignore_hangup()?;
    let sources = Sources {
        tls: args.tls_cert.zip(args.tls_key),
        token_file: args.token_file,
        token: std::env::var_os("ANNULET_GATEWAY_TOKEN"),
    };
    // HTTP would expose the buckets that no --db names, so with Redis it must be asked for.
    let default = args.redis.redis.is_none().then_some(DEFAULT_ADDRESS);
    let options = Options {
        http_address: args.listen.or(default.map(str::to_owned)),
        redis_address: args.redis.redis,
        redis: RedisOptions {
            databases: args.redis.databases,
            read_only: args.read_only,
            serial: args.redis.redis_serial,
            unordered: args.redis.redis_unordered,
            allows_scripts: !args.redis.no_redis_scripts,
        },
        rights: Rights {
            buckets: args.buckets,
            read_only: args.read_only,
        },
        no_auth: args.no_auth,
        limits: Limits {
            connections: args.connections as usize,
            request_timeout: args.request_timeout,
        },
        body_memory_bytes: args.body_memory,
        timeout: args.timeout,
        precise_statuses: args.precise_statuses,
    };
    let bound = Bound::new(options, sources).await?;
    annulet_server::raise_open_files();
    // Not resolved, so that the client can read its profile again.
    let mut options = connect::options(common);
    // The circuit breaker opens after the client's timeout.
    options.timeout = args.timeout;
    let client = options.connect_eagerly().await?;
    let client = client.with_circuit_breaker(!args.no_circuit_breaker);
    let gateway = bound.open(client.clone()).await?;
    let mut signals = StopSignals::catch()?.without_hangup();
    announce(&gateway, common).map_err(Failure::cut_off)?;
    let stop = async {
        signals.next().await;
        if let Some(delay) = args.shutdown_delay {
            signals.interrupting(tokio::time::sleep(delay)).await;
        }
    };
    let closing = gateway.serve_until(stop).await;
    signals.interrupting(closing.finish()).await;
    client.close().await;
    Ok(Exit::Done)
}

fn announce(gateway: &Gateway, common: &Common) -> Result<(), Failure> {
    let mut urls = json!({});
    for (field, url) in [
        ("url", gateway.http_url()),
        ("redis_url", gateway.redis_url()),
    ] {
        let Some(url) = url else { continue };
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

fn database(text: &str) -> Result<(u32, Database), &'static str> {
    let expected = "expected N=BUCKET or N=BUCKET,approximate, with N from 0 to 255";
    let (number, rest) = text.split_once('=').ok_or(expected)?;
    let number: u8 = number.parse().map_err(|_| expected)?;
    let approximate = rest.strip_suffix(",approximate");
    let database = Database {
        bucket: approximate.unwrap_or(rest).to_owned(),
        approximate: approximate.is_some(),
        is_created_on_use: false,
    };
    if database.bucket.is_empty() {
        return Err(expected);
    }
    Ok((number.into(), database))
}

fn timeout(text: &str) -> Result<Duration, String> {
    let timeout = units::duration(text)?;
    if !(Duration::from_millis(1)..=Duration::from_mins(10)).contains(&timeout) {
        return Err("the timeout must be between 1ms and 10m".to_owned());
    }
    Ok(timeout)
}

const DEFAULT_ADDRESS: &str = "127.0.0.1:7480";
