//! Runs Redis commands against the client, as `annulet_redis::plan` decides.
//!
//! - `key`: the operations of one key; `write`: single writes and their outcomes
//! - `queue`: combines the writes that wait for a key
//! - `batch`: several keys, and transactions; `keyspace`: scans and flushes; `rename`
//! - `groups`: the pages of `SCAN` in a bucket with key groups
//! - `failure`: error replies

mod batch;
mod failure;
mod groups;
mod key;
mod keyspace;
mod queue;
mod rename;
mod write;

use self::failure::{Failure, Result};
pub(super) use self::keyspace::Departure;
use self::keyspace::Flushes;
use self::queue::Queues;
use super::lua::Threads;
use crate::budget::{Budget, Reservation, UNCOUNTED_BYTES_MAX};
use crate::clock;
use crate::metrics::RedisMetrics;
use crate::permits::Permits;
use crate::reads::Reads;
use annulet::{Bucket, BucketOptions, Client, Entry, Error, ErrorKind, Mode};
use annulet_protocol::limits::KEY_BYTES_MAX;
use annulet_protocol::sync::Mutex;
use annulet_redis::cursor::grouped::Bookmarks;
use annulet_redis::plan::{Consistency, Rules};
use annulet_redis::{Command, Reason, Reply};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::{Arc, Once};
use std::time::Duration;

/// The bucket behind a database number.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Database {
    pub bucket: String,
    /// Whether an `lww` bucket accepts read-modify-write commands.
    pub approximate: bool,
    /// Whether the first command creates the bucket, as a strong one.
    pub is_created_on_use: bool,
}

/// A reply, with the memory to hold until it is sent.
pub(super) struct Answer {
    pub(super) reply: Reply,
    pub(super) memory: Vec<Reservation>,
}

impl From<Reply> for Answer {
    fn from(reply: Reply) -> Self {
        let memory = Vec::new();
        Self { reply, memory }
    }
}

/// A key as `WATCH` found it.
#[derive(Clone, Debug)]
pub(super) struct Watch {
    db: u32,
    key: Bytes,
    seen: Seen,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Seen {
    /// The version and expiry time.
    Value(String, Option<u64>),
    /// The version of the tombstone, if there is one.
    Absent(Option<String>),
}

impl Watch {
    fn holds(&self, entry: Option<&Entry>) -> bool {
        match entry {
            Some(entry) => self.seen == Seen::Value(entry.version.clone(), entry.expires_at_ms),
            None => matches!(self.seen, Seen::Absent(_)),
        }
    }
}

pub(super) struct Store {
    client: Client,
    databases: BTreeMap<u32, Opened>,
    budget: Budget,
    reads: Reads,
    /// The keys that multi-key commands have in flight.
    fan_out: Permits,
    queues: Queues,
    bookmarks: Mutex<Bookmarks>,
    script_threads: Threads,
    metrics: Arc<RedisMetrics>,
    wait: Duration,
    /// Whether strong buckets too write different keys concurrently.
    is_unordered: bool,
}

struct Opened {
    database: Database,
    bucket: Bucket,
    flushes: Flushes,
    size_warning: Once,
}

/// A database for the duration of one command.
struct Target<'a> {
    store: &'a Store,
    db: u32,
    opened: &'a Opened,
    bucket: &'a Bucket,
    rules: Rules,
    /// A transaction is never abandoned halfway, so its departure is never recorded.
    departure: Departure,
}

impl Store {
    /// `wait` limits each wait for memory or for a lock.
    pub(super) async fn open(
        client: Client,
        databases: BTreeMap<u32, Database>,
        budget: Budget,
        wait: Duration,
        is_unordered: bool,
        metrics: Arc<RedisMetrics>,
    ) -> annulet::Result<Self> {
        let mut opened = BTreeMap::new();
        for (number, database) in databases {
            let bucket = client.bucket(&database.bucket);
            if !database.is_created_on_use {
                consistency(&database, bucket.mode().await?)?;
            }
            let flushes = Flushes::default();
            let size_warning = Once::new();
            opened.insert(
                number,
                Opened {
                    database,
                    bucket,
                    flushes,
                    size_warning,
                },
            );
        }
        Ok(Self {
            reads: Reads::new(client.clone(), budget.clone(), wait).for_pipelines(),
            client,
            databases: opened,
            budget,
            fan_out: Permits::new(FAN_OUT_MAX),
            queues: Queues::default(),
            bookmarks: Mutex::new(Bookmarks::new(clock::since_epoch().as_nanos() as u32)),
            script_threads: Threads::new(metrics.abandoned_scripts.clone()),
            metrics,
            wait,
            is_unordered,
        })
    }

    /// Whether a connection's writes take effect in order. A bucket that is not known yet may be
    /// strong.
    pub(super) fn orders_writes(&self, db: u32) -> bool {
        let view = self.client.view();
        let opened = self.databases.get(&db);
        let policy = opened.and_then(|opened| view.bucket_named(&opened.database.bucket));
        !self.is_unordered && policy.is_none_or(|policy| policy.mode == Mode::Strong)
    }

    /// The time that expiry follows, with the resolution of the gateway's own clock.
    pub(super) fn cluster_time(&self) -> Duration {
        let own = clock::since_epoch();
        let any = self.databases.values().next();
        let cluster_ms = any.map(|opened| opened.bucket.now_ms());
        match cluster_ms.filter(|ms| own.as_millis().abs_diff((*ms).into()) > 1) {
            Some(ms) => Duration::from_micros(ms * 1_000 + u64::from(own.subsec_micros() % 1_000)),
            None => own,
        }
    }

    pub(super) async fn execute(&self, db: u32, command: Command, departure: Departure) -> Answer {
        let done = async {
            let target = self.target(db, departure).await?;
            match command {
                Command::Key(key, operation) => target.run_key(&key, &[operation]).await,
                // Here and below, boxing keeps the futures of `GET` and `SET` small.
                command => Box::pin(target.run_commands(vec![command])).await,
            }
        };
        match done.await {
            Ok(mut done) => Answer {
                reply: done.replies.swap_remove(0),
                memory: done.memory,
            },
            Err(failure) => failure.into_reply().into(),
        }
    }

    pub(super) async fn watch(&self, db: u32, key: Bytes) -> Result<Watch, Reply> {
        let seen = async {
            let target = self.target(db, Departure::default()).await?;
            if target.rules.consistency != Consistency::Strong {
                return Err(Reply::refusal(Reason::Mode, "WATCH requires a strong bucket").into());
            }
            target.rules.check_key(&key)?;
            // In the other order, a value created in between would pass for the tombstone.
            let version = target.bucket.last_version(&key).await?;
            Ok(match target.head(&key).await? {
                Some((head, _)) => Seen::Value(head.version, head.expires_at_ms),
                None => Seen::Absent(version),
            })
        };
        let seen = Box::pin(seen).await.map_err(Failure::into_reply)?;
        Ok(Watch { db, key, seen })
    }

    pub(super) async fn transaction(
        &self,
        db: u32,
        commands: Vec<Command>,
        watch: Option<Watch>,
        departure: &Departure,
    ) -> Answer {
        let done = async {
            let target = self.target(db, departure.never()).await?;
            match watch {
                None => target.run_commands(commands).await,
                Some(watch) => target.run_watched(commands, watch).await,
            }
        };
        match Box::pin(done).await {
            Ok(done) => Answer {
                reply: Reply::Array(done.replies),
                memory: done.memory,
            },
            Err(failure) => failure.into_reply().into(),
        }
    }

    /// The mode is looked up each time, because the bucket may have been replaced.
    async fn target(&self, db: u32, departure: Departure) -> Result<Target<'_>> {
        let unknown = || Reply::refusal(Reason::Database, format!("database {db} has no bucket"));
        let opened = self.databases.get(&db).ok_or_else(unknown)?;
        let Opened {
            bucket, database, ..
        } = opened;
        let view = self.client.view();
        let mode = match view.bucket_named(&database.bucket) {
            Some(policy) => policy.mode,
            None if database.is_created_on_use => {
                Box::pin(ensure_bucket(&self.client, &database.bucket)).await?
            }
            None => Box::pin(bucket.mode()).await?,
        };
        let rules = Rules {
            consistency: consistency(database, mode)?,
            key_bytes_max: KEY_BYTES_MAX,
            value_bytes_max: view.value_bytes_max as usize,
        };
        Ok(Target {
            store: self,
            db,
            opened,
            bucket,
            rules,
            departure,
        })
    }

    /// Waits for a lock or for permits.
    async fn admit<T>(&self, acquire: impl Future<Output = T>) -> Result<T> {
        let why = "the gateway is busy with other commands: retry later";
        let admitted = tokio::time::timeout(self.wait, acquire).await;
        admitted.map_err(|_| Error::new(ErrorKind::Overloaded, why).into())
    }
}

impl Target<'_> {
    /// The longest value always fits.
    fn reply_bytes_max(&self) -> usize {
        let limit = self.store.budget.limit_bytes() / 4;
        limit.max(self.rules.value_bytes_max + UNCOUNTED_BYTES_MAX)
    }
}

/// The result of some operations or commands.
#[derive(Default)]
struct Done {
    /// One for each of them.
    replies: Vec<Reply>,
    memory: Vec<Reservation>,
    may_have_written: bool,
}

impl Done {
    fn written(reply: Reply) -> Self {
        Self {
            replies: vec![reply],
            memory: Vec::new(),
            may_have_written: true,
        }
    }
}

/// Creates a strong bucket unless the name exists, and returns the bucket's mode.
pub(super) async fn ensure_bucket(client: &Client, name: &str) -> annulet::Result<Mode> {
    if let Some(policy) = client.find_bucket(name).await? {
        return Ok(policy.mode);
    }
    match client
        .create_bucket(name, &BucketOptions::new(Mode::Strong))
        .await
    {
        Ok(policy) => Ok(policy.mode),
        // Another command may have created it meanwhile.
        Err(error) => match client.find_bucket(name).await? {
            Some(policy) => Ok(policy.mode),
            None => Err(error.with_outcome(annulet::Outcome::NotApplied)),
        },
    }
}

fn consistency(database: &Database, mode: Mode) -> annulet::Result<Consistency> {
    match mode {
        Mode::Strong => Ok(Consistency::Strong),
        Mode::Lww if database.approximate => Ok(Consistency::Approximate),
        Mode::Lww => Ok(Consistency::Lww),
        Mode::Siblings => {
            let why = format!(
                "bucket `{}` has mode siblings, which Redis clients cannot read: use a strong or \
                 lww bucket",
                database.bucket
            );
            Err(Error::new(ErrorKind::InvalidInput, why))
        }
    }
}

const FAN_OUT_MAX: usize = 1_024;
