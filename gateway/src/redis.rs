//! The Redis listener. See docs/reference/redis.md.
//!
//! - `local`: the listener of `annulet dev`
//! - `connection`: drives a session over a socket; `memory`: its share of the budget
//! - `store`: runs commands against the cluster; `lua`: the interpreter of scripts
//! - `sizes`: the figures of `INFO`

mod connection;
mod local;
mod lua;
mod memory;
mod sizes;
mod store;

pub use self::local::LocalRedis;
pub use self::store::Database;
use self::store::{Answer, Departure, Store, Watch};
use crate::StartError;
use crate::access::Rights;
use crate::budget::{Budget, Reservation};
use crate::clock;
use crate::connections::{Connection, Limits, Service, Stream};
use crate::credentials::Credentials;
use crate::metrics::RedisMetrics;
use annulet::Client;
use annulet_protocol::sync::Mutex;
use annulet_redis::script::Cache;
use annulet_redis::session::{self, Host, Job, Settings, Size, Status, Work};
use rustls::ServerConfig;
use std::collections::BTreeMap;
use std::sync::{Arc, MutexGuard};
use std::time::Instant;
use tokio::sync::watch;

/// The settings of the Redis listener.
pub struct RedisOptions {
    pub databases: Vec<(u32, Database)>,
    pub read_only: bool,
    /// Run one command of a connection at a time.
    pub serial: bool,
    /// Write different keys concurrently in strong buckets too.
    pub unordered: bool,
    pub allows_scripts: bool,
}

impl RedisOptions {
    pub(crate) fn check(&self, rights: &Rights) -> Result<(), StartError> {
        for (index, (number, Database { bucket, .. })) in self.databases.iter().enumerate() {
            let earlier = || self.databases[..index].iter();
            let why = if rights.check(bucket, false).is_err() {
                "the --bucket flags do not name this bucket"
            } else if earlier().any(|(_, other)| other.bucket == *bucket) {
                "each database needs its own bucket"
            } else if earlier().any(|(other, _)| other == number) {
                "this database number is given twice"
            } else {
                continue;
            };
            return Err(StartError::usage(format!("--db {number}={bucket}: {why}")));
        }
        Ok(())
    }
}

pub(crate) struct Redis {
    store: Store,
    settings: Settings,
    credentials: watch::Receiver<Credentials>,
    budget: Budget,
    started: Instant,
    scripts: Option<Mutex<Cache>>,
    sizes: watch::Receiver<Vec<Size>>,
    pub(crate) metrics: Arc<RedisMetrics>,
}

type Outcome = session::Outcome<Watch, Vec<Reservation>>;

impl Redis {
    pub(crate) async fn open(
        options: RedisOptions,
        port: u16,
        limits: Limits,
        credentials: watch::Receiver<Credentials>,
        budget: Budget,
        client: Client,
    ) -> Result<Self, StartError> {
        let longest = client.view().value_bytes_max as usize + REQUEST_OVERHEAD_BYTES;
        let databases = BTreeMap::from_iter(options.databases);
        let settings = Settings {
            databases: databases.keys().copied().collect(),
            requires_password: !credentials.borrow().tokens.is_empty(),
            read_only: options.read_only,
            serial: options.serial,
            request_bytes_max: longest.max(budget.limit_bytes() / 4),
            connections_max: limits.connections,
            port,
        };
        let wait = limits.request_timeout;
        let buckets = databases
            .iter()
            .map(|(number, one)| (*number, one.bucket.clone()))
            .collect();
        let metrics = Arc::<RedisMetrics>::default();
        let store = Store::open(
            client.clone(),
            databases,
            budget.clone(),
            wait,
            options.unordered,
            metrics.clone(),
        );
        Ok(Self {
            store: store.await?,
            settings,
            credentials,
            budget,
            started: clock::now(),
            scripts: options.allows_scripts.then(Mutex::default),
            sizes: sizes::watch(client, buckets),
            metrics,
        })
    }

    /// The rarer futures are boxed, so that they do not enlarge that of every command.
    async fn run(
        &self,
        Job { id, database, work }: Job<Watch>,
        departure: Departure,
    ) -> (u64, Outcome) {
        let answer = match work {
            Work::Command(command) => self.store.execute(database, command, departure).await,
            Work::Transaction(commands, watch) => {
                Box::pin(
                    self.store
                        .transaction(database, commands, watch, &departure),
                )
                .await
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

    fn orders_writes(&self, database: u32) -> bool {
        self.store.orders_writes(database)
    }

    fn status(&self) -> Status {
        Status {
            since_epoch: self.store.cluster_time(),
            uptime: clock::now() - self.started,
            connections: self.metrics.connections.get() as u64,
            accepted: self.metrics.accepted.get(),
            commands: self.metrics.commands.get(),
            sizes: self.sizes.borrow().clone(),
        }
    }

    fn scripts(&self) -> Option<MutexGuard<'_, Cache>> {
        self.scripts.as_ref().map(lock)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock()
}

/// For the other arguments of a command with a value of the maximum size.
const REQUEST_OVERHEAD_BYTES: usize = 1 << 20;
