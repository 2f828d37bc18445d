//! A session store for [`tower-sessions`](https://docs.rs/tower-sessions), and so for axum.
//!
//! This module needs the Cargo feature `tower-sessions`.

mod changes;
mod scopes;

use crate::facade::prefix;
use crate::{Bucket, Committed, Entry, Error, ErrorKind, Mode, Ttl, WriteOptions};
use annulet_protocol::sync::Mutex;
use async_trait::async_trait;
use bytes::Bytes;
use changes::{Fields, reconcile};
use scopes::Scope;
use serde_json::json;
use std::collections::{HashMap, HashSet};
use std::sync::{Arc, MutexGuard, OnceLock};
use tokio::sync::OwnedMutexGuard;
use tower_sessions_core::session::{Id, Record};
use tower_sessions_core::session_store::{self, SessionStore};

/// Keeps each session as JSON under `session:ID`, with a TTL up to its expiry date.
///
/// The bucket must have mode `strong`, unless [`Store::with_approximate`] allows `lww`. Log in with
/// `Session::cycle_id`. A bucket whose group separator occurs in `session:` is refused.
///
/// A slow request undoes no logout. `save` does not recreate a session that this store has loaded,
/// created or deleted, and does not restore a value that another request has removed. Otherwise the
/// later save wins. The saves of one session are applied in call order.
///
/// A loaded record has the field `annulet.loaded` for that purpose. Do not wrap this store in a
/// `CachingSessionStore`, which would give one request's copy of that field to others.
#[derive(Clone, Debug)]
pub struct Store {
    bucket: Bucket,
    seen: Arc<Mutex<Seen>>,
    cookie_name: Arc<str>,
    /// Set at the first use, when the cookie's name is final.
    scope: Arc<OnceLock<Scope>>,
    is_approximate: bool,
}

/// The ids of recently loaded, created or deleted sessions, in two generations, and the queues of
/// those that are being written.
#[derive(Default)]
struct Seen([HashSet<Id>; 2], HashMap<Id, Arc<tokio::sync::Mutex<()>>>);

const GENERATION_MAX: usize = 50_000;
/// The field in which a record carries a random name of its request, and the fields that it was
/// loaded with, to `save`. It is never stored.
const LOADED: &str = "annulet.loaded";
/// The stored field that names the request whose own fields are stored. It is never loaded.
const WRITER: &str = "annulet.writer";
const KEY_PREFIX: &str = "session:";
/// The default of tower-sessions.
const COOKIE_NAME: &str = "id";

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
    #[doc = connected!()]
    /// let store = annulet::tower_sessions::Store::new(client.bucket("strong"));
    /// # Ok(()) }
    /// ```
    pub fn new(bucket: Bucket) -> Self {
        let store = Self {
            bucket: bucket.uncached(),
            seen: Arc::default(),
            cookie_name: COOKIE_NAME.into(),
            scope: Arc::default(),
            is_approximate: false,
        };
        store.with_circuit_breaker(true)
    }

    /// Gives the store the name that `SessionManagerLayer::with_name` has, which tower-sessions
    /// does not pass on. A session is then valid only under that name.
    ///
    /// ```
    #[doc = connected!()]
    /// let store = annulet::tower_sessions::Store::new(client.bucket("strong"));
    /// let store = store.with_cookie_name("admin");
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn with_cookie_name(mut self, name: &str) -> Self {
        self.cookie_name = name.into();
        self.scope = Arc::default();
        self
    }

    /// Allows an `lww` bucket. A save then reads before it writes, and undoes a logout between the
    /// two.
    ///
    /// ```
    #[doc = connected!()]
    /// let store = annulet::tower_sessions::Store::new(client.bucket("default"));
    /// let store = store.with_approximate(true);
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn with_approximate(mut self, allowed: bool) -> Self {
        self.is_approximate = allowed;
        self
    }

    /// Turns the [circuit breaker](crate::Client::with_circuit_breaker) on or off for this store.
    ///
    /// ```
    #[doc = connected!()]
    /// let store = annulet::tower_sessions::Store::new(client.bucket("strong"));
    /// let store = store.with_circuit_breaker(false);
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn with_circuit_breaker(self, enabled: bool) -> Self {
        let bucket = self.bucket.with_circuit_breaker(enabled);
        Self { bucket, ..self }
    }

    fn seen(&self) -> MutexGuard<'_, Seen> {
        self.seen.lock()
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

    fn key(&self, id: Id) -> String {
        let enter = || Scope::enter(self.bucket.name(), &self.cookie_name);
        self.scope.get_or_init(enter);
        match &*self.cookie_name {
            COOKIE_NAME => format!("{KEY_PREFIX}{id}"),
            name => format!("{KEY_PREFIX}{id}.{name}"),
        }
    }

    /// Writes a session unless it has been deleted. `Conflict` if it is new, the bucket is strong,
    /// and the id is taken.
    async fn write(&self, record: &Record, is_new: bool) -> crate::Result<()> {
        let at_ms = record.expiry_date.unix_timestamp_nanos() / 1_000_000;
        let options = WriteOptions {
            ttl: Ttl::Until(u64::try_from(at_ms).unwrap_or(0)),
            ..WriteOptions::default()
        };
        let key = self.key(record.id);
        let bucket = &self.bucket;
        let is_loaded = record.data.contains_key(LOADED);
        let must_exist = !is_new && (is_loaded || self.seen().contains(&record.id));
        let mode = bucket.mode().await?;
        prefix::check(bucket, KEY_PREFIX)?;
        if mode != Mode::Strong && !(mode == Mode::Lww && self.is_approximate) {
            let why = format!(
                "cannot save a session in bucket `{}`, whose mode {mode} lets a slow request undo \
                 a logout: run `annulet bucket create NAME --mode strong` and use that bucket, or \
                 accept the risk in an lww bucket with `with_approximate(true)`",
                bucket.name()
            );
            return Err(Error::new(ErrorKind::InvalidInput, why));
        }
        if !must_exist {
            let value = encode(record, None)?;
            if is_new && mode == Mode::Strong {
                bucket.put_if_absent_with(key, value, &options).await?;
            } else {
                bucket.put_with(key, value, &options).await?;
            }
            return Ok(());
        }
        if mode == Mode::Strong {
            let mut update = bucket.begin_update(key, &options).await?;
            while let Some(stored) = update.value().await? {
                let value = encode(record, Some(&stored))?;
                if let Committed::Done(_) = update.commit(Some(value)).await? {
                    return Ok(());
                }
            }
        } else if let Some(stored) = bucket.get(&key).await? {
            let value = encode(record, Some(&stored))?;
            return bucket.put_with(key, value, &options).await.map(drop);
        }
        tracing::warn!("discarding a session's changes, because it has ended or has a new ID");
        Ok(())
    }
}

#[async_trait]
impl SessionStore for Store {
    async fn create(&self, record: &mut Record) -> session_store::Result<()> {
        mark_loaded(record);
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
        let entry = self.bucket.get(self.key(*id)).await.map_err(backend)?;
        if entry.is_some() {
            self.seen().insert(*id);
        }
        let record = entry.map(|entry| entry.json::<Record>()).transpose();
        let mut record = record.map_err(|error| session_store::Error::Decode(error.to_string()))?;
        if let Some(record) = &mut record {
            mark_loaded(record);
        }
        Ok(record)
    }

    async fn delete(&self, id: &Id) -> session_store::Result<()> {
        let _turn = self.turn(*id).await;
        self.seen().insert(*id);
        let deleted = self.bucket.delete(self.key(*id)).await;
        deleted.map(drop).map_err(backend)
    }
}

fn mark_loaded(record: &mut Record) {
    let data = &mut record.data;
    data.retain(|name, _| name != LOADED && name != WRITER);
    let loaded = json!({ "request": Id::default().to_string(), "fields": data });
    data.insert(LOADED.into(), loaded);
}

/// The value that a record is stored as, in place of `stored`.
fn encode(record: &Record, stored: Option<&Entry>) -> crate::Result<Bytes> {
    let mut own: Fields = record.data.clone().into_iter().collect();
    // `Session::clear` removes the field, and such a record restores nothing.
    let loaded = own.remove(LOADED).unwrap_or_default();
    let mut fields = own.clone();
    if let (Some(stored), Some(original)) = (stored, loaded["fields"].as_object()) {
        let mut stored: Fields = stored.json::<Record>()?.data.into_iter().collect();
        // A request that saves twice must not take its first save for another request's.
        if stored.remove(WRITER).as_ref() != Some(&loaded["request"]) {
            fields = reconcile(original, stored, fields);
        }
    }
    if fields == own {
        fields.insert(WRITER.into(), loaded["request"].clone());
    }
    let data = fields.into_iter().collect();
    serde_json::to_vec(&Record { data, ..*record })
        .map(Bytes::from)
        .map_err(|error| Error::new(ErrorKind::InvalidInput, error.to_string()))
}

fn backend(error: Error) -> session_store::Error {
    session_store::Error::Backend(error.to_string())
}
