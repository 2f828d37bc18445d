//! The Redis listener of `annulet dev`: 16 databases on loopback, without a password.

use super::store::{self, Database};
use super::{Redis, RedisOptions};
use crate::StartError;
use crate::budget::Budget;
use crate::connections::{self, Limits, Listener};
use crate::credentials::Credentials;
use annulet::{Client, Profile};
use std::path::Path;
use std::time::Duration;
use tokio::sync::watch;

pub struct LocalRedis {
    listener: Listener,
    redis: Redis,
    client: Client,
}

impl LocalRedis {
    /// The bucket of database 0. The others have their number appended, as in `redis-1`.
    pub const BUCKET: &str = "redis";

    /// A separate step, so that a port in use is reported before any node starts.
    pub async fn bind(address: &str) -> Result<Listener, StartError> {
        let address = connections::resolve(address, "--redis").await?;
        if !address.ip().to_canonical().is_loopback() {
            let why = format!("--redis {address}: a local cluster listens only on loopback");
            let advice = "use 127.0.0.1, or run `annulet gateway --redis` with TLS and a token";
            return Err(StartError::usage(why).advise(advice));
        }
        Listener::bind(address, "--redis").await
    }

    pub async fn open(listener: Listener, profile: &Path) -> Result<Self, StartError> {
        let client = Client::connect(Profile::find(Some(profile))?).await?;
        store::ensure_bucket(&client, Self::BUCKET).await?;
        let database = |number| {
            let bucket = match number {
                0 => Self::BUCKET.to_owned(),
                _ => format!("{}-{number}", Self::BUCKET),
            };
            (
                number,
                Database {
                    bucket,
                    approximate: false,
                    is_created_on_use: true,
                },
            )
        };
        let options = RedisOptions {
            databases: (0..DATABASES).map(database).collect(),
            read_only: false,
            serial: false,
            unordered: false,
            allows_scripts: true,
        };
        let (_, credentials) = watch::channel(Credentials::default());
        let port = listener.address().port();
        let budget = Budget::new(MEMORY_BYTES);
        let redis = Redis::open(options, port, LIMITS, credentials, budget, client.clone()).await?;
        Ok(Self {
            listener,
            redis,
            client,
        })
    }

    pub fn url(&self) -> String {
        format!("redis://{}", self.listener.address())
    }

    /// Serves until `stop` completes, then answers the commands in flight.
    pub async fn serve_until<T>(self, stop: impl Future<Output = T>) -> T {
        let (result, closing) = self.listener.serve_until(self.redis, LIMITS, stop).await;
        closing.finish().await;
        self.client.close().await;
        result
    }
}

const DATABASES: u32 = 16;
const LIMITS: Limits = Limits {
    connections: 1024,
    request_timeout: Duration::from_secs(30),
};
const MEMORY_BYTES: usize = 256 << 20;
