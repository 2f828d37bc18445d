//! Starts a gateway in two steps, so that invalid options are reported before it connects.

use crate::StartError;
use crate::access::Rights;
use crate::api::Api;
use crate::budget::Budget;
use crate::connections::{self, Closing, Limits, Listener, Service};
use crate::credentials::{Credentials, Sources};
use crate::metrics::Metrics;
use crate::readiness::Readiness;
use crate::reads::Reads;
use crate::redis::{Redis, RedisOptions};
use annulet::Client;
use futures_util::FutureExt;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::sync::watch;

/// The settings of a gateway. `annulet gateway --help` describes them.
pub struct Options {
    pub http_address: Option<String>,
    pub redis_address: Option<String>,
    pub redis: RedisOptions,
    pub rights: Rights,
    /// Serve on loopback without a token.
    pub no_auth: bool,
    pub limits: Limits,
    pub body_memory_bytes: usize,
    /// The timeout of a cluster operation; `None`: the profile's.
    pub timeout: Option<Duration>,
    pub precise_statuses: bool,
}

/// A gateway that has its sockets, but no client yet.
pub struct Bound {
    options: Options,
    credentials: watch::Receiver<Credentials>,
    http: Option<Listener>,
    redis: Option<Listener>,
}

impl Bound {
    pub async fn new(options: Options, sources: Sources) -> Result<Self, StartError> {
        let credentials = sources.watch()?;
        options.redis.check(&options.rights)?;
        let bind = async |address: Option<&str>, flag| -> Result<_, StartError> {
            let Some(address) = address else {
                return Ok(None);
            };
            let address = connections::resolve(address, flag).await?;
            let has_tls = credentials.borrow().tls.is_some();
            let has_tokens = !credentials.borrow().tokens.is_empty();
            check_exposure(address, has_tls, has_tokens)?;
            check_authentication(has_tokens, options.no_auth)?;
            Listener::bind(address, flag).await.map(Some)
        };
        Ok(Self {
            http: bind(options.http_address.as_deref(), "--listen").await?,
            redis: bind(options.redis_address.as_deref(), "--redis").await?,
            options,
            credentials,
        })
    }

    pub async fn open(self, client: Client) -> Result<Gateway, StartError> {
        let Self {
            options,
            credentials,
            http,
            ..
        } = self;
        let limits = options.limits;
        let budget = Budget::new(options.body_memory_bytes);
        let mut redis = None;
        if let Some(listener) = self.redis {
            let port = listener.address().port();
            let credentials = credentials.clone();
            let budget = budget.clone();
            let client = client.clone();
            let opened = Redis::open(options.redis, port, limits, credentials, budget, client);
            redis = Some((listener, opened.await?));
        }
        let has_tls = credentials.borrow().tls.is_some();
        let api = Api {
            reads: Reads::new(client.clone(), budget.clone(), limits.request_timeout),
            client,
            credentials,
            rights: options.rights,
            metrics: Metrics::new(
                budget.clone(),
                redis.as_ref().map(|(_, redis)| &*redis.metrics),
            ),
            budget,
            readiness: Readiness::default(),
            precise_statuses: options.precise_statuses,
            request_timeout: limits.request_timeout,
            timeout: options.timeout,
        };
        Ok(Gateway {
            http: http.zip(Some(api)),
            redis,
            limits,
            has_tls,
        })
    }
}

/// A gateway that is ready to serve.
pub struct Gateway {
    http: Option<(Listener, Api)>,
    redis: Option<(Listener, Redis)>,
    limits: Limits,
    has_tls: bool,
}

impl Gateway {
    pub fn http_url(&self) -> Option<String> {
        Some(self.url("http", &self.http.as_ref()?.0))
    }

    pub fn redis_url(&self) -> Option<String> {
        Some(self.url("redis", &self.redis.as_ref()?.0))
    }

    /// Serves until `stop` completes, then asks the connections to close.
    pub async fn serve_until(self, stop: impl Future<Output = ()>) -> Closing {
        let stop = stop.shared();
        let (http, redis) = tokio::join!(
            serve(self.http, self.limits, stop.clone()),
            serve(self.redis, self.limits, stop),
        );
        http.and(redis)
    }

    fn url(&self, scheme: &str, listener: &Listener) -> String {
        let secure = if self.has_tls { "s" } else { "" };
        format!("{scheme}{secure}://{}", listener.address())
    }
}

async fn serve(
    served: Option<(Listener, impl Service)>,
    limits: Limits,
    stop: impl Future<Output = ()>,
) -> Closing {
    match served {
        Some((listener, service)) => listener.serve_until(service, limits, stop).await.1,
        None => Closing::default(),
    }
}

/// Refuses an address that other machines can reach, unless callers are encrypted and known.
fn check_exposure(address: SocketAddr, has_tls: bool, has_tokens: bool) -> Result<(), StartError> {
    let missing = match (has_tls, has_tokens) {
        _ if address.ip().to_canonical().is_loopback() => return Ok(()),
        (true, true) => return Ok(()),
        (true, false) => "--token-file",
        (false, true) => "--tls-cert and --tls-key",
        (false, false) => "--tls-cert, --tls-key and --token-file",
    };
    let why = format!("{address} is not a loopback address, so it requires TLS and a token");
    Err(StartError::usage(why).advise(format!("add {missing}, or listen on 127.0.0.1")))
}

/// Loopback does not tell the users of a machine apart, so serving all of them takes a flag.
fn check_authentication(has_tokens: bool, no_auth: bool) -> Result<(), StartError> {
    match (has_tokens, no_auth) {
        (true, false) | (false, true) => Ok(()),
        (true, true) => Err(StartError::usage("--no-auth would ignore the token")
            .advise("omit --no-auth, or omit --token-file and unset ANNULET_GATEWAY_TOKEN")),
        (false, false) => Err(StartError::usage("the gateway requires a token").advise(
            "put one from `openssl rand -hex 32` in --token-file or ANNULET_GATEWAY_TOKEN, or pass \
             --no-auth to serve every user of this machine",
        )),
    }
}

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
