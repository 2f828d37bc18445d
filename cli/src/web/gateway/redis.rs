//! The Redis listener. See docs/reference/redis.md.
//!
//! - `flags`: the command line; `local`: the listener of `annulet dev`
//! - `connection`: drives a session over a socket; `memory`: its share of the budget
//! - `store`: runs commands against the cluster

mod connection;
mod flags;
mod local;
mod memory;
mod store;

pub(super) use self::flags::RedisArgs;
pub(crate) use self::local::LocalRedis;
use self::store::{Answer, Database, Store, Watch};
use super::budget::{Budget, Reservation};
use super::credentials::Credentials;
use super::metrics::RedisMetrics;
use crate::clock;
use crate::failure::Failure;
use crate::web::connections::{Connection, Limits, Service, Stream};
use annulet::Client;
use annulet_redis::session::{self, Host, Job, Settings, Status, Work};
use rustls::ServerConfig;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;
use tokio::sync::watch;

pub(super) struct Options {
    databases: BTreeMap<u32, Database>,
    read_only: bool,
    serial: bool,
}

pub(super) struct Redis {
    store: Store,
    settings: Settings,
    credentials: watch::Receiver<Credentials>,
    budget: Budget,
    started: Instant,
    pub(super) metrics: Arc<RedisMetrics>,
}

type Outcome = session::Outcome<Watch, Vec<Reservation>>;

impl Redis {
    pub(super) async fn open(
        options: Options,
        port: u16,
        limits: Limits,
        credentials: watch::Receiver<Credentials>,
        budget: Budget,
        client: Client,
    ) -> Result<Self, Failure> {
        let longest = client.view().value_bytes_max as usize + REQUEST_OVERHEAD_BYTES;
        let settings = Settings {
            databases: options.databases.keys().copied().collect(),
            requires_password: !credentials.borrow().tokens.is_empty(),
            read_only: options.read_only,
            serial: options.serial,
            request_bytes_max: longest.max(budget.limit_bytes() / 4),
            connections_max: limits.connections,
            port,
        };
        let wait = limits.request_timeout;
        Ok(Self {
            store: Store::open(client, options.databases, budget.clone(), wait).await?,
            settings,
            credentials,
            budget,
            started: clock::now(),
            metrics: Arc::default(),
        })
    }

    /// The rarer futures are boxed, so that they do not enlarge that of every command.
    async fn run(&self, Job { id, database, work }: Job<Watch>) -> (u64, Outcome) {
        let answer = match work {
            Work::Command(command) => self.store.execute(database, command).await,
            Work::Transaction(commands, watch) => {
                Box::pin(self.store.transaction(database, commands, watch)).await
            }
            Work::Watch(key) => match Box::pin(self.store.watch(database, key)).await {
                Ok(watch) => return (id, Outcome::Watching(watch)),
                Err(error) => Answer::from(error),
            },
        };
        (id, Outcome::Reply(answer.reply, answer.memory))
    }
}

impl Service for Redis {
    /// Idle connections never time out, so a client that waited for a slot could wait forever.
    const REFUSALS_MAX: usize = 64;

    fn tls(&self) -> Option<Arc<ServerConfig>> {
        self.credentials.borrow().tls.clone()
    }

    async fn serve(&self, stream: impl Stream, connection: Connection) {
        connection::serve(stream, connection, self).await;
    }
}

impl Host for Redis {
    fn settings(&self) -> &Settings {
        &self.settings
    }

    fn accepts(&self, password: &[u8]) -> bool {
        self.credentials.borrow().tokens.contains(password)
    }

    fn status(&self) -> Status {
        Status {
            since_epoch: clock::since_epoch(),
            uptime: clock::now() - self.started,
            connections: self.metrics.connections.load(Relaxed),
            commands: self.metrics.commands.load(Relaxed),
        }
    }
}

/// For the other arguments of a command with a value of the maximum size.
const REQUEST_OVERHEAD_BYTES: usize = 1 << 20;
