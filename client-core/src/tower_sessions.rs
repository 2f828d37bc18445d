//! A session store for [`tower-sessions`](https://docs.rs/tower-sessions), and so for axum.
//!
//! This module needs the Cargo feature `tower-sessions`.

use crate::{Bucket, Committed, Entry, Error, ErrorKind, Mode, Ttl, WriteOptions};
use async_trait::async_trait;
use bytes::Bytes;
use serde_json::Value;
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
/// `save` does not recreate a session that this store has loaded, created or deleted, so a slow
/// request does not undo `Session::flush` or `Session::cycle_id`. That is exact in a strong bucket.
/// In an `lww` bucket, `save` reads before it writes, and a logout between the two can still be
/// undone. The store remembers at least its 50,000 most recent sessions for this. It applies the
/// saves of one session in call order.
///
/// Without [`Store::with_user_field`], the store cannot know a session's user. A slow request can
/// then undo a login or logout that keeps the session's id.
#[derive(Clone, Debug)]
pub struct Store {
    bucket: Bucket,
    seen: Arc<Mutex<Seen>>,
    user_field: Option<Arc<str>>,
}

/// The ids of recently loaded, created or deleted sessions, in two generations, and the queues of
/// those that are being written.
#[derive(Default)]
struct Seen([HashSet<Id>; 2], HashMap<Id, Arc<tokio::sync::Mutex<()>>>);

const GENERATION_MAX: usize = 50_000;
/// The field in which a loaded record carries its user to `save`, which is given nothing else that
/// identifies the request. It is never stored.
const LOADED_USER: &str = "annulet.loaded_user";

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
        let store = Self {
            bucket: bucket.uncached(),
            seen: Arc::default(),
            user_field: None,
        };
        store.with_circuit_breaker(true)
    }

    /// Names the session field that holds the user. Saving a loaded session then does nothing if
    /// another request has changed or removed that field, whose whole value is compared. A save
    /// that removes the user that it loaded is always applied.
    ///
    /// Loaded records get the field `annulet.loaded_user`, which is not stored. Do not wrap this
    /// store in a `CachingSessionStore`: that would keep the field, and later saves would be lost.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> annulet::Result<()> {
    /// # if std::env::var_os("ANNULET_SCENE").is_none() { return Ok(()) }
    /// # let client = annulet::Client::connect(annulet::Profile::find(None)?).await?;
    /// let store = annulet::tower_sessions::Store::new(client.bucket("default"));
    /// let store = store.with_user_field("user_id");
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn with_user_field(self, field: &str) -> Self {
        let user_field = Some(field.into());
        Self { user_field, ..self }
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

    /// The user of a session, or null.
    fn user<'a>(&self, record: &'a Record) -> &'a Value {
        let field = self.user_field.as_deref();
        let user = field.and_then(|field| record.data.get(field));
        user.unwrap_or(&Value::Null)
    }

    /// Whether a loaded record may replace the stored one.
    fn may_replace(&self, record: &Record, stored: Option<Entry>) -> bool {
        let (Some(stored), Some(loaded)) = (&stored, record.data.get(LOADED_USER)) else {
            return stored.is_some();
        };
        let user = self.user(record);
        let is_logout = user.is_null() && !loaded.is_null();
        // A request that logs in can save twice, and then finds its new user.
        let is_ours = |stored: Record| [loaded, user].contains(&self.user(&stored));
        is_logout || stored.json().is_ok_and(is_ours)
    }

    /// Writes a session unless it has been deleted or has another user. `Conflict` if it is new,
    /// the bucket is strong, and the id is taken.
    async fn write(&self, record: &Record, is_new: bool) -> crate::Result<()> {
        let at_ms = record.expiry_date.unix_timestamp_nanos() / 1_000_000;
        let options = WriteOptions {
            ttl: Ttl::Until(u64::try_from(at_ms).unwrap_or(0)),
            ..WriteOptions::default()
        };
        let key = key(&record.id);
        let mut stored = record.clone();
        let is_loaded = stored.data.remove(LOADED_USER).is_some();
        let value = serde_json::to_vec(&stored)
            .map(Bytes::from)
            .map_err(|error| Error::new(ErrorKind::InvalidInput, error.to_string()))?;
        let bucket = &self.bucket;
        let must_exist = !is_new && (is_loaded || self.seen().contains(&record.id));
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
                let mut update = bucket.begin_update(key, &options).await?;
                while self.may_replace(record, update.value().await?) {
                    if let Committed::Done(_) = update.commit(Some(value.clone())).await? {
                        break;
                    }
                }
            }
            Mode::Strong | Mode::Lww => {
                if !must_exist || self.may_replace(record, bucket.get(&key).await?) {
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
        record.data.remove(LOADED_USER);
        // `Session::flush` keeps the record's id, which a slow request may still save to.
        if self.seen().contains(&record.id) {
            record.id = Id::default();
        }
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
        let record = entry.map(|entry| entry.json::<Record>()).transpose();
        let mut record = record.map_err(|error| session_store::Error::Decode(error.to_string()))?;
        if let Some(record) = record.as_mut().filter(|_| self.user_field.is_some()) {
            let user = self.user(record).clone();
            record.data.insert(LOADED_USER.into(), user);
        }
        Ok(record)
    }

    async fn delete(&self, id: &Id) -> session_store::Result<()> {
        let _turn = self.turn(*id).await;
        self.seen().insert(*id);
        self.bucket.delete(key(id)).await.map(drop).map_err(backend)
    }
}

fn key(id: &Id) -> String {
    format!("session:{id}")
}

fn backend(error: Error) -> session_store::Error {
    session_store::Error::Backend(error.to_string())
}
