//! A session store for [`tower-sessions`](https://docs.rs/tower-sessions), and so for axum.
//!
//! This module needs the Cargo feature `tower-sessions`.

use crate::{Bucket, Error, ErrorKind, Mode, Ttl, WriteOptions};
use async_trait::async_trait;
use bytes::Bytes;
use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::OwnedMutexGuard;
use tower_sessions_core::session::{Id, Record};
use tower_sessions_core::session_store::{self, SessionStore};

/// Keeps each session as JSON under `session:ID`, with a TTL up to its expiry date.
///
/// The bucket must have mode `lww` or `strong`. Only a strong bucket detects a collision of two
/// session ids, which are random 128-bit numbers.
///
/// `save` does not recreate a session that this store has loaded or created, so a slow request does
/// not undo a logout. That is exact in a strong bucket. In an `lww` bucket, `save` reads before it
/// writes, and a logout between the two can still be undone. The store remembers at least its
/// 50,000 most recent sessions for this. It applies the saves of one session in call order.
#[derive(Clone, Debug)]
pub struct Store {
    bucket: Bucket,
    seen: Arc<Mutex<Seen>>,
}

/// The ids of recently loaded or created sessions, in two generations, and the queues of those that
/// are being written.
#[derive(Default)]
struct Seen([HashSet<Id>; 2], HashMap<Id, Arc<tokio::sync::Mutex<()>>>);

const GENERATION_MAX: usize = 50_000;

impl Seen {
    fn insert(&mut self, id: Id) {
        if self.0[0].len() >= GENERATION_MAX {
            self.0[1] = std::mem::take(&mut self.0[0]);
        }
        self.0[0].insert(id);
    }

    fn contains(&self, id: &Id) -> bool {
        self.0.iter().any(|ids| ids.contains(id))
    }
}

/// Session ids are secrets.
impl std::fmt::Debug for Seen {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Seen")
    }
}

impl Store {
    /// A store in this bucket, with the circuit breaker on. It never uses a near cache.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> annulet::Result<()> {
    /// # if std::env::var_os("ANNULET_SCENE").is_none() { return Ok(()) }
    /// # let client = annulet::Client::connect(annulet::Profile::find(None)?).await?;
    /// let store = annulet::tower_sessions::Store::new(client.bucket("default"));
    /// # Ok(()) }
    /// ```
    pub fn new(bucket: Bucket) -> Self {
        let seen = Arc::default();
        let bucket = bucket.uncached();
        Self { bucket, seen }.with_circuit_breaker(true)
    }

    /// Turns the [circuit breaker](crate::Client::with_circuit_breaker) on or off for this store.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> annulet::Result<()> {
    /// # if std::env::var_os("ANNULET_SCENE").is_none() { return Ok(()) }
    /// # let client = annulet::Client::connect(annulet::Profile::find(None)?).await?;
    /// let store = annulet::tower_sessions::Store::new(client.bucket("default"));
    /// let store = store.with_circuit_breaker(false);
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn with_circuit_breaker(self, enabled: bool) -> Self {
        let bucket = self.bucket.with_circuit_breaker(enabled);
        Self { bucket, ..self }
    }

    fn seen(&self) -> MutexGuard<'_, Seen> {
        self.seen.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for the earlier writes of a session.
    async fn turn(&self, id: Id) -> OwnedMutexGuard<()> {
        let queue = {
            let queues = &mut self.seen().1;
            if queues.len() == queues.capacity() {
                queues.retain(|_, queue| Arc::strong_count(queue) > 1);
            }
            Arc::clone(queues.entry(id).or_default())
        };
        queue.lock_owned().await
    }

    /// Writes a session unless it has been deleted. `Conflict` if it is new, the bucket is
    /// strong, and the id is taken.
    async fn write(&self, record: &Record, is_new: bool) -> crate::Result<()> {
        let at_ms = record.expiry_date.unix_timestamp_nanos() / 1_000_000;
        let options = WriteOptions {
            ttl: Ttl::Until(u64::try_from(at_ms).unwrap_or(0)),
            ..WriteOptions::default()
        };
        let key = key(&record.id);
        let value = serde_json::to_vec(record)
            .map(Bytes::from)
            .map_err(|error| Error::new(ErrorKind::InvalidInput, error.to_string()))?;
        let bucket = &self.bucket;
        let must_exist = !is_new && self.seen().contains(&record.id);
        match bucket.mode().await? {
            Mode::Siblings => {
                let why = "a siblings bucket would keep every version of a session: use a bucket \
                           of mode lww or strong";
                return Err(Error::new(ErrorKind::InvalidInput, why));
            }
            Mode::Strong if is_new => {
                bucket.put_if_absent_with(key, value, &options).await?;
            }
            Mode::Strong if must_exist => {
                let replace = |old: Option<&Bytes>| old.map(|_| value.clone());
                bucket.update_with(key, replace, &options).await?;
            }
            Mode::Strong | Mode::Lww => {
                if !must_exist || bucket.exists(&key).await? {
                    bucket.put_with(key, value, &options).await?;
                }
            }
        }
        Ok(())
    }
}

#[async_trait]
impl SessionStore for Store {
    async fn create(&self, record: &mut Record) -> session_store::Result<()> {
        loop {
            match self.write(record, true).await {
                Err(error) if error.kind() == ErrorKind::Conflict => record.id = Id::default(),
                Err(error) => return Err(backend(error)),
                Ok(()) => {
                    self.seen().insert(record.id);
                    return Ok(());
                }
            }
        }
    }

    async fn save(&self, record: &Record) -> session_store::Result<()> {
        let _turn = self.turn(record.id).await;
        self.write(record, false).await.map_err(backend)
    }

    async fn load(&self, id: &Id) -> session_store::Result<Option<Record>> {
        let entry = self.bucket.get(key(id)).await.map_err(backend)?;
        if entry.is_some() {
            self.seen().insert(*id);
        }
        let record = entry.map(|entry| entry.json()).transpose();
        record.map_err(|error| session_store::Error::Decode(error.to_string()))
    }

    async fn delete(&self, id: &Id) -> session_store::Result<()> {
        let _turn = self.turn(*id).await;
        self.bucket.delete(key(id)).await.map(drop).map_err(backend)
    }
}

fn key(id: &Id) -> String {
    format!("session:{id}")
}

fn backend(error: Error) -> session_store::Error {
    session_store::Error::Backend(error.to_string())
}
