//! Runs Redis commands against the client, as `annulet_redis::plan` decides.
//!
//! - `key`: the operations of one key; `write`: single writes and their outcomes
//! - `batch`: several keys, and transactions; `keyspace`: scans, flushes and `RENAME`
//! - `failure`: error replies

mod batch;
mod failure;
mod key;
mod keyspace;
mod write;

use self::failure::{Failure, Result};
use crate::budget::{Budget, Reservation, UNCOUNTED_BYTES_MAX};
use crate::reads::Reads;
use annulet::{Bucket, Client, Entry, Error, ErrorKind, Mode};
use annulet_protocol::limits::KEY_BYTES_MAX;
use annulet_redis::plan::{Consistency, Rules};
use annulet_redis::{Command, Reply};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::{Mutex, Semaphore};

/// The bucket behind a database number.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Database {
    pub bucket: String,
    /// Whether an `lww` bucket accepts read-modify-write commands.
    pub approximate: bool,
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
    databases: BTreeMap<u32, (Bucket, Database)>,
    budget: Budget,
    reads: Reads,
    /// The keys that multi-key commands have in flight.
    fan_out: Semaphore,
    /// Orders this gateway's read-modify-write commands in `approximate` databases, by key hash.
    locks: Vec<Mutex<()>>,
    wait: Duration,
}

/// A database for the duration of one command.
struct Target<'a> {
    store: &'a Store,
    bucket: &'a Bucket,
    rules: Rules,
}

impl Store {
    /// `wait` limits each wait for memory or for a lock.
    pub(super) async fn open(
        client: Client,
        databases: BTreeMap<u32, Database>,
        budget: Budget,
        wait: Duration,
    ) -> annulet::Result<Self> {
        let mut opened = BTreeMap::new();
        for (number, database) in databases {
            let bucket = client.bucket(&database.bucket);
            consistency(&database, bucket.mode().await?)?;
            opened.insert(number, (bucket, database));
        }
        Ok(Self {
            reads: Reads::new(client.clone(), budget.clone(), wait).for_pipelines(),
            client,
            databases: opened,
            budget,
            fan_out: Semaphore::new(FAN_OUT_MAX),
            locks: (0..LOCKS).map(|_| Mutex::new(())).collect(),
            wait,
        })
    }

    pub(super) async fn execute(&self, db: u32, command: Command) -> Answer {
        let done = async {
            let target = self.target(db).await?;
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
            let target = self.target(db).await?;
            if target.rules.consistency != Consistency::Strong {
                return Err(Failure::refused("ERR WATCH requires a strong bucket"));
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
    ) -> Answer {
        let done = async {
            let target = self.target(db).await?;
            match &watch {
                None => target.run_commands(commands).await,
                Some(watch) => target.run_watched(commands, watch, db).await,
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
    async fn target(&self, db: u32) -> Result<Target<'_>> {
        let unknown = || Failure::refused(format!("ERR database {db} has no bucket: use SELECT"));
        let (bucket, database) = self.databases.get(&db).ok_or_else(unknown)?;
        let view = self.client.view();
        let mode = match view.bucket_named(&database.bucket) {
            Some(policy) => policy.mode,
            None => Box::pin(bucket.mode()).await?,
        };
        let rules = Rules {
            consistency: consistency(database, mode)?,
            key_bytes_max: KEY_BYTES_MAX,
            value_bytes_max: view.value_bytes_max as usize,
        };
        Ok(Target {
            store: self,
            bucket,
            rules,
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

    fn too_large(&self) -> Failure {
        Failure::refused(format!(
            "ERR the command would produce more than {} bytes: split it, or use SCAN instead of \
             KEYS",
            self.reply_bytes_max()
        ))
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
const LOCKS: usize = 1_024;
