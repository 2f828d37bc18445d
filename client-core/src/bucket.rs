//! Operations on the keys of one bucket.
//!
//! # Layout
//! Documentation lists methods in the order of these modules.
//! - `basic`: one key; `multi`: many keys; `scanning`: all keys
//! - `route`: the path that every get, put and delete takes; `raw_entry`: the result of a get
//! - `siblings`, `strong`, `update`, `increment`, `lock`: calls of one bucket mode
//! - `fill`: gets that compute a missing value
//! - `touch`: TTL renewal
//! - `remove`: deletes that report what they removed; `deletion`: their pages
//! - `text`, `json`: encodings of values; `reapply`: quarantined hints as new writes
//! - `pacing`: bursts; `retry`: calls that failed because the client was out of date
//! - `unsent`: writes that are dropped before their start
//! - `breaker`: calls that fail fast in an outage; `near_cache`: gets served from memory
//! - `gateway`: unstable calls that only the gateway makes
//! - this file: the steps that these share

mod basic;
mod breaker;
pub(crate) mod deletion;
pub(crate) mod fill;
mod gateway;
pub(crate) mod increment;
#[cfg(feature = "json")]
mod json;
mod lock;
mod multi;
pub(crate) mod near_cache;
mod pacing;
mod raw_entry;
mod reapply;
mod remove;
mod retry;
pub(crate) mod route;
pub(crate) mod scanning;
mod siblings;
mod strong;
pub(crate) mod text;
mod touch;
mod unsent;
mod update;
mod watch;

use crate::client::Client;
use crate::driver::run::run;
use crate::net::host::Host;
use crate::options::{Context, Entry, ReadOptions, Ttl, WriteOptions, Written, expires_at_ms};
use crate::session::State;
use crate::statistics::add;
use annulet_coordinator::client::{Call, Core, Now, OpContext, check_key};
use annulet_coordinator::lww::write::{WriteDone, WriteOperation};
use annulet_coordinator::policy::breaker::Access;
use annulet_coordinator::read::{ReadDone, ReadOperation};
use annulet_coordinator::session::{By, KEYS_MAX, Unsettled};
use annulet_coordinator::{Error, ErrorKind, Outcome, Result};
use annulet_protocol::bucket::Mode;
use annulet_protocol::level::Level;
use annulet_protocol::limits::BUDGET_MS_MAX;
use annulet_protocol::record::Origin;
use annulet_protocol::register::Condition;
use annulet_protocol::session::Known;
use annulet_protocol::timestamp::Stamp;
use annulet_ring::quorum::Side;
use bytes::Bytes;
pub use fill::FillOptions;
pub use increment::IncrementOptions;
pub use lock::{Lock, LockOptions};
pub use raw_entry::RawEntry;
use route::Kind;
pub use siblings::Merging;
use std::sync::Arc;
use std::time::Duration;
use unsent::Unsent;
pub use update::{Committed, Update};

/// Failed attempts to settle a key of a full session after which an operation fails.
const ROOM_TRIES: u32 = 8;
/// Each attempt gets a quarter of the operation's remaining time, but at least this much if
/// available.
const ROOM_TRY_MS_MIN: u32 = 250;

/// A handle to a bucket. It is cheap to clone, and creating one contacts no node.
///
/// Keys are 1 to 4,096 bytes. Values are up to 16 MiB, unless the cluster sets another limit.
///
/// ```
#[doc = connected!()]
/// let profiles = client.bucket("default");
/// profiles.put("user:bucket", "Ada").await?;
/// let profile = profiles.get("user:bucket").await?;
/// assert_eq!(profile.map(|entry| entry.value), Some("Ada".into()));
/// profiles.delete("user:bucket").await?;
/// assert!(!profiles.exists("user:bucket").await?);
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct Bucket {
    pub(crate) client: Client,
    name: Arc<str>,
    /// The session that this handle belongs to.
    session: Option<Arc<State>>,
    /// This handle makes the reads and writes of one update.
    is_update: bool,
    cache: Option<Arc<near_cache::NearCache>>,
}

impl Bucket {
    pub(crate) fn new(client: Client, name: String) -> Self {
        Self {
            client,
            name: name.into(),
            session: None,
            is_update: false,
            cache: None,
        }
    }

    pub(crate) fn in_session(mut self, session: Arc<State>) -> Self {
        self.session = Some(session);
        self
    }

    async fn try_exists(&self, key: Bytes, options: &ReadOptions) -> Result<bool> {
        let key = &key;
        let attempt = |timeout| async move {
            let options = options.with_timeout(timeout);
            let mut start = self.begin_read(key.clone(), &options).await?;
            let paced = self.pace_read(&mut start, timeout, 1).await?;
            let exists = self.run_exists(start, &options).await;
            paced.finish(&exists, 0);
            exists
        };
        self.retrying(Side::Read, options.timeout, attempt).await
    }

    async fn run_exists(&self, start: OpContext, options: &ReadOptions) -> Result<bool> {
        match start.bucket().mode {
            Mode::Siblings => {
                let read = Box::pin(self.read_siblings(start, options, true));
                Ok(read.await?.live)
            }
            Mode::Lww | Mode::Strong => {
                let read = self.run_read(start, options, true).await?;
                Ok(read.live.is_some())
            }
        }
    }

    pub(crate) async fn get_bytes(
        &self,
        key: Bytes,
        options: &ReadOptions,
    ) -> Result<Option<Entry>> {
        if let Some(found) = self.cache_hit(&key, options) {
            return Ok(found.map(Arc::unwrap_or_clone));
        }
        Ok(self.submit_one(options, key).await?.map(Entry::from))
    }

    fn try_get(
        &self,
        key: Bytes,
        options: &ReadOptions,
    ) -> impl Future<Output = Result<Option<Entry>>> {
        self.try_get_limited(key, None, options)
    }

    async fn try_get_limited(
        &self,
        key: Bytes,
        bytes_max: Option<u32>,
        options: &ReadOptions,
    ) -> Result<Option<Entry>> {
        let key = &key;
        let attempt = |timeout| async move {
            let options = options.with_timeout(timeout);
            let mut start = self.begin_read(key.clone(), &options).await?;
            start.read_bytes_max = bytes_max;
            let paced = self.pace_read(&mut start, timeout, 1).await?;
            let entry = self.run_get(start, &options).await;
            let values = entry.iter().flatten().flat_map(|entry| &entry.siblings);
            paced.finish(&entry, values.map(Bytes::len).sum());
            entry
        };
        self.retrying(Side::Read, options.timeout, attempt).await
    }

    /// Mode-specific futures are boxed, here and below: a future is as large as the largest one
    /// that it awaits, and is moved several times before it is pinned.
    async fn run_get(&self, start: OpContext, options: &ReadOptions) -> Result<Option<Entry>> {
        match start.bucket().mode {
            Mode::Siblings => {
                let read = Box::pin(self.read_siblings(start, options, false));
                Ok(siblings::entry(read.await?))
            }
            Mode::Lww | Mode::Strong => Ok(entry(self.run_read(start, options, false).await?)),
        }
    }

    /// The bucket's mode. It contacts a node only if the cached view lacks the bucket.
    #[doc(hidden)]
    pub async fn mode(&self) -> Result<Mode> {
        self.client.shared().check_open()?;
        let level = Some(Level::One);
        let timeout_ms = self.timeout_ms(None);
        let start = self.begin(timeout_ms, |core, now| {
            core.begin_scan(now, &self.name, level, timeout_ms)
        });
        Ok(start.await?.bucket().mode)
    }

    fn call(&self, key: Bytes, level: Option<Level>, timeout: Option<Duration>) -> Call<'_> {
        Call {
            bucket: &self.name,
            key,
            level: level.or(self.client.shared().config.level),
            timeout_ms: self.timeout_ms(timeout),
        }
    }

    fn timeout_ms(&self, timeout: Option<Duration>) -> u64 {
        let timeout = timeout.unwrap_or(self.client.shared().config.timeout);
        u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX)
    }

    /// Begins an operation. A bucket that the view lacks may be new, so it is looked up in a newer
    /// view within the operation's timeout.
    async fn begin(
        &self,
        timeout_ms: u64,
        begin: impl Fn(&mut Core, Now) -> Result<OpContext>,
    ) -> Result<OpContext> {
        let shared = self.client.shared();
        let called = shared.clock.now();
        let (begun, knows_time) = {
            let mut core = shared.core();
            (
                begin(&mut core, called),
                shared.time.is_open(&mut core, called),
            )
        };
        let start = match begun {
            Ok(start) if knows_time => start,
            begun => Box::pin(self.begin_late(timeout_ms, called, begun, begin)).await?,
        };
        if let Some(session) = &self.session {
            session.check_cluster(start.view.cluster)?;
            session.lock().follow(&start.view);
        }
        Ok(start)
    }

    /// Begins an operation that first has to find its bucket or confirm the time. Its timeout runs
    /// from the call.
    async fn begin_late(
        &self,
        timeout_ms: u64,
        called: Now,
        begun: Result<OpContext>,
        begin: impl Fn(&mut Core, Now) -> Result<OpContext>,
    ) -> Result<OpContext> {
        let shared = self.client.shared();
        let begin = move || {
            let mut start = begin(&mut shared.core(), shared.clock.now())?;
            start.deadline_ms = called.mono_ms + start.timeout_ms;
            Ok::<_, Error>(start)
        };
        let start = match begun {
            Ok(start) => start,
            Err(unknown) => {
                self.look_up(timeout_ms, called, unknown).await?;
                begin()?
            }
        };
        self.client.check_cluster()?;
        shared.confirm_time(&start).await?;
        // The op id contains the time.
        begin()
    }

    /// Looks for the bucket in a newer view. `unknown` is the error if there is no such bucket.
    async fn look_up(&self, timeout_ms: u64, called: Now, unknown: Error) -> Result<()> {
        let shared = self.client.shared();
        let limit_ms = timeout_ms.min(u64::from(BUDGET_MS_MAX));
        if limit_ms == 0 || limit_ms < timeout_ms {
            return Err(unknown);
        }
        self.client.check_cluster()?;
        shared.connect_by(called.mono_ms + limit_ms).await?;
        let deadline = shared.clock.instant(called.mono_ms + limit_ms);
        let look = shared.look_for_bucket(&self.name);
        match tokio::time::timeout_at(deadline, look).await {
            Ok(Ok(true)) => Ok(()),
            Ok(Ok(false)) => Err(unknown),
            Ok(Err(error)) => Err(error),
            Err(_) => {
                let why = format!(
                    "the cached view has no bucket `{}`, and the lookup timed out after \
                     {limit_ms} ms",
                    self.name
                );
                Err(Error::new(ErrorKind::Timeout, why))
            }
        }
    }

    async fn begin_call(&self, access: impl Into<Access>, call: Call<'_>) -> Result<OpContext> {
        let start = self.begin_key(access, call).await?;
        if let Some(session) = &self.session {
            Box::pin(self.make_room(session, &start)).await?;
        }
        Ok(start)
    }

    async fn begin_key(&self, access: impl Into<Access>, call: Call<'_>) -> Result<OpContext> {
        check_key(&call.key)?;
        let timeout_ms = call.timeout_ms;
        let access = access.into();
        let side = match access {
            Access::Read | Access::StaleRead => Side::Read,
            Access::Write => Side::Write,
        };
        let start = self.begin(timeout_ms, |core, now| {
            let mut start = core.begin(now, side, call.clone())?;
            self.admit_call(&mut start, access)?;
            Ok(start)
        });
        start.await
    }

    /// Makes room in the session for the operation's key before the operation runs. This bounds the
    /// session while no majority responds and no key can be evicted.
    async fn make_room(&self, session: &Arc<State>, start: &OpContext) -> Result<()> {
        let mut failures = 0;
        while let Some(unsettled) = session.full(start.key_id) {
            let settled = self.settle_in_time(session, start, unsettled).await;
            let Err(error) = settled else {
                continue;
            };
            failures += 1;
            let left_ms = start.budget_ms(self.client.shared().clock.mono_ms());
            if failures == ROOM_TRIES || left_ms == 0 {
                let why = format!(
                    "the session is full: it tracks {KEYS_MAX} keys whose versions a majority of \
                     replicas may lack: {}",
                    error.message()
                );
                return Err(Error::new(ErrorKind::Unavailable, why));
            }
        }
        Ok(())
    }

    /// Settles a key of the session within a part of the operation's remaining time, so that
    /// another can be tried if this key's replicas are down.
    async fn settle_in_time(
        &self,
        session: &Arc<State>,
        start: &OpContext,
        unsettled: Unsettled,
    ) -> Result<()> {
        match start.budget_ms(self.client.shared().clock.mono_ms()) {
            0 => {
                let why = "timed out while confirming the session's keys at a majority of replicas";
                Err(Error::new(ErrorKind::Timeout, why))
            }
            left_ms => {
                let part_ms = left_ms.min(ROOM_TRY_MS_MIN.max(left_ms / 4));
                let part = Some(Duration::from_millis(part_ms.into()));
                session.settle(&self.client, unsettled, part).await
            }
        }
    }

    /// Reads a key so that the session can evict it. It skips `make_room`, which may be its caller.
    /// The read is internal, so the statistics do not count it.
    pub(crate) async fn settle(&self, key: Bytes, options: &ReadOptions) -> Result<()> {
        self.client.shared().check_open()?;
        let call = self.call(key, options.level, options.timeout);
        let start = self.begin_key(Side::Read, call).await?;
        self.run_exists(start, options).await.map(drop)
    }

    async fn begin_read(&self, key: Bytes, options: &ReadOptions) -> Result<OpContext> {
        self.client.shared().check_open()?;
        let call = self.call(key, options.level, options.timeout);
        self.begin_call(breaker::read_access(options), call).await
    }

    /// Counts a read, and its error.
    fn counted_read<T>(&self, read: Result<T>) -> Result<T> {
        let counters = &self.client.shared().counters;
        add(&counters.reads, 1);
        read.inspect_err(|_| add(&counters.errors, 1))
    }

    async fn run_read(
        &self,
        start: OpContext,
        options: &ReadOptions,
        head_only: bool,
    ) -> Result<Read> {
        let (start, floor) = self.with_floor(start);
        if start.bucket().mode == Mode::Strong {
            return Box::pin(self.read_strong(start, options, head_only, floor)).await;
        }
        refuse_stale(options)?;
        let deadline_ms = start.deadline_ms;
        let span = tracing::debug_span!("annulet.read", bucket = %self.name, level = %start.level);
        let operation = read_operation(&start, head_only, floor)?;
        let mut done = run(span, self.client.shared(), operation, deadline_ms).await?;
        if done
            .head
            .is_some_and(|head| self.lacks_own_touch(start.key_id, &head))
        {
            let operation = read_operation(&start.clone().at(Level::All), head_only, None)?;
            let span = tracing::debug_span!("annulet.read", bucket = %self.name);
            done = run(span, self.client.shared(), operation, deadline_ms).await?;
        }
        Ok(self.record_read(&start, done))
    }

    /// Records a read in the session, and converts its result.
    fn record_read(&self, start: &OpContext, done: ReadDone) -> Read {
        if let Some(head) = &done.head {
            self.record(start, By::Read, || Known::Version(head.version));
        }
        found(done)
    }

    /// The read as its session or near cache requires it, and the oldest state that it may return.
    fn with_floor(&self, start: OpContext) -> (OpContext, Option<Known>) {
        match &self.session {
            Some(session) => session.prepare(start),
            None => {
                let floor = self.own_floor(start.key_id);
                (start, floor)
            }
        }
    }

    /// Records a version in the session, and a written one for the client's near caches too.
    fn record(&self, start: &OpContext, by: By, known: impl Fn() -> Known) {
        if by == By::Write {
            self.remember(start.key_id, &known);
        }
        if let Some(session) = &self.session {
            session.observe(&self.client, start, by, known());
        }
    }

    pub(crate) fn write(
        &self,
        key: Bytes,
        value: Option<Bytes>,
        options: &WriteOptions,
    ) -> impl Future<Output = Result<Written>> + Send {
        self.submit_one(options, (key, value))
    }

    /// Counts a write, and its error.
    fn counted_write<T>(&self, write: Result<T>) -> Result<T> {
        let counters = &self.client.shared().counters;
        add(&counters.writes, 1);
        write.inspect_err(|_| add(&counters.errors, 1))
    }

    /// Returns a timestamp later than any that the session has seen for the key, and the current
    /// time from which the TTL counts.
    fn next_stamp(&self, start: &OpContext) -> (Stamp, u64) {
        let session = self.session.as_ref();
        let seen = session.and_then(|session| session.seen(start.key_id));
        let shared = self.client.shared();
        self.client.stamp_gathered();
        let now = shared.clock.now();
        let mut core = shared.core();
        let stamp = core.next_stamp_after(start, seen.as_ref(), now);
        (stamp, core.clock.corrected_ms(now))
    }

    async fn try_write(
        &self,
        key: Bytes,
        value: Option<Bytes>,
        condition: Condition,
        options: &WriteOptions,
    ) -> Result<Written> {
        let _writing = self.writing(&key);
        let attempt = |timeout| {
            let options = options.with_timeout(timeout);
            self.write_once(key.clone(), value.clone(), condition, options)
        };
        self.retrying(Side::Write, options.timeout, attempt).await
    }

    async fn write_once(
        &self,
        key: Bytes,
        value: Option<Bytes>,
        condition: Condition,
        options: WriteOptions,
    ) -> Result<Written> {
        let refused = |error: Error| error.with_outcome(Outcome::NotApplied);
        let options = &options;
        let mut start = self.begin_write(key, options).await?;
        let has_context = options
            .context
            .as_ref()
            .is_some_and(|context| !context.is_empty());
        if has_context {
            start.expect(Mode::Siblings, "`context`").map_err(refused)?;
        }
        if options.keep_ttl && value.is_some() && condition == Condition::Always {
            let why = "`keep_ttl` requires `update` or a conditional put";
            return Err(refused(Error::new(ErrorKind::InvalidInput, why)));
        }
        let mode = start.bucket().mode;
        let is_strong = mode == Mode::Strong || condition != Condition::Always;
        // Before any wait, so that timestamps are in the order of the calls.
        let stamped = (mode == Mode::Lww && !is_strong).then(|| self.stamp(&start, options));
        let stamped = stamped.transpose()?;
        let load = (1, value.as_ref().map_or(0, Bytes::len));
        let unsent = Unsent::new(self, stamped.map(|_| &start));
        let paced = self
            .pace_writes(&mut [&mut start], options.timeout, load)
            .await?;
        unsent.start();
        let written = match stamped {
            Some(stamped) => {
                let shared = self.client.shared();
                let deadline_ms = start.deadline_ms;
                let bucket = &self.name;
                let level = start.level;
                let span = tracing::debug_span!("annulet.write", %bucket, %level);
                let operation = self.write_operation(start.clone(), value, stamped)?;
                let done = run(span, shared, operation, deadline_ms).await;
                done.map(|done| self.written(&start, done))
            }
            None if is_strong => {
                Box::pin(self.write_strong(start, value, condition, options)).await
            }
            None => Box::pin(self.write_siblings(start, value, options)).await,
        };
        paced.finish(&written, 0);
        written
    }

    /// Begins a put or a delete. Its errors have the outcome `NotApplied`.
    async fn begin_write(&self, key: Bytes, options: &WriteOptions) -> Result<OpContext> {
        let refused = |error: Error| error.with_outcome(Outcome::NotApplied);
        self.client.shared().check_open().map_err(refused)?;
        let call = self.call(key, options.level, options.timeout);
        self.begin_call(Side::Write, call).await.map_err(refused)
    }

    /// Begins a multi-step call that requires a strong bucket. `what` names it in errors.
    async fn begin_strong(
        &self,
        key: &Bytes,
        timeout: Option<Duration>,
        what: &str,
    ) -> Result<OpContext> {
        let attempt = |timeout| async move {
            let call = self.call(key.clone(), None, timeout);
            let start = self.begin_call(Side::Write, call).await?;
            start.expect(Mode::Strong, what).map(|()| start)
        };
        let start = self.retrying(Side::Write, timeout, attempt).await;
        start.map_err(|error| error.with_outcome(Outcome::NotApplied))
    }

    /// The timestamp of a last-write-wins write, and when its value expires.
    fn stamp(&self, start: &OpContext, options: &WriteOptions) -> Result<Stamped> {
        let refused = |error: Error| {
            self.withdraw(start);
            error.with_outcome(Outcome::NotApplied)
        };
        let (stamp, now_ms) = self.next_stamp(start);
        let of_bucket = start.bucket().ttl_ms;
        let expires_at_ms = expires_at_ms_of(options.ttl, of_bucket, now_ms).map_err(refused)?;
        Ok((stamp, expires_at_ms))
    }

    /// Forgets a write that was stamped, and has failed before it was sent.
    fn withdraw(&self, start: &OpContext) {
        let mut core = self.client.shared().core();
        core.clock.withdraw(start.key_id, start.op.sequence);
    }

    /// A write of a last-write-wins record.
    fn write_operation(
        &self,
        start: OpContext,
        value: Option<Bytes>,
        stamped: Stamped,
    ) -> Result<WriteOperation> {
        let (stamp, expires_at_ms) = stamped;
        let expires_at_ms = expires_at_ms.filter(|_| value.is_some());
        let (key_id, op) = (start.key_id, start.op);
        WriteOperation::new(start, Origin { stamp, op }, value, expires_at_ms).inspect_err(|_| {
            self.client
                .shared()
                .core()
                .clock
                .withdraw(key_id, op.sequence)
        })
    }

    /// Records a write in the session and the near caches, and converts its result.
    fn written(&self, start: &OpContext, done: WriteDone) -> Written {
        let newest = done.superseded.unwrap_or(done.version).max(done.version);
        self.record(start, By::Write, || Known::Version(newest));
        written(&done)
    }
}

/// See [`Bucket::stamp`].
type Stamped = (Stamp, Option<u64>);

/// The result of a read, without siblings.
pub(crate) struct Read {
    /// The value, if there is one and it was requested.
    pub(crate) value: Option<Bytes>,
    /// The value's metadata; `None` if the key is absent or expired.
    pub(crate) live: Option<Live>,
    /// In an `lww` bucket, the newest timestamp, also of a tombstone or an expired value.
    stamp: Option<Stamp>,
    /// The value's length, if the replicas have reported it.
    length: Option<u32>,
}

/// The metadata of an unexpired value.
pub(crate) struct Live {
    pub(crate) version: String,
    pub(crate) expires_at_ms: Option<u64>,
}

fn found(done: ReadDone) -> Read {
    let ReadDone {
        head,
        value,
        live,
        length,
    } = done;
    let live = head.filter(|_| live).map(|head| Live {
        version: head.version.to_string(),
        expires_at_ms: expires_at_ms(&head),
    });
    let stamp = head.map(|head| head.version.stamp);
    Read {
        value,
        live,
        stamp,
        length,
    }
}

fn written(done: &WriteDone) -> Written {
    Written {
        version: done.version.to_string(),
        superseded: done.superseded.is_some(),
        ..Written::default()
    }
}

/// A read of a last-write-wins record. `floor` is the oldest state that it may return.
fn read_operation(
    start: &OpContext,
    head_only: bool,
    floor: Option<Known>,
) -> Result<ReadOperation> {
    let operation = ReadOperation::new(start.clone(), head_only)?;
    Ok(match floor {
        Some(floor) => operation.at_least(floor),
        None => operation,
    })
}

fn entry(Read { value, live, .. }: Read) -> Option<Entry> {
    Some(plain_entry(value?, live?))
}

/// An entry with a single value and no context.
fn plain_entry(value: Bytes, live: Live) -> Entry {
    Entry {
        siblings: vec![value.clone()],
        value,
        is_merged: true,
        context: Context::default(),
        version: live.version,
        expires_at_ms: live.expires_at_ms,
        sibling_ends: Vec::new(),
    }
}

/// Rejects `stale` outside strong buckets, where level `one` serves that purpose.
fn refuse_stale(options: &ReadOptions) -> Result<()> {
    if !options.stale {
        return Ok(());
    }
    let why = "`stale` requires a strong bucket: use level `one` instead";
    Err(Error::new(ErrorKind::InvalidInput, why))
}

/// The expiry time of a value written at `now_ms`; `None`: never.
fn expires_at_ms_of(ttl: Ttl, of_bucket: Option<u64>, now_ms: u64) -> Result<Option<u64>> {
    let after = match ttl {
        Ttl::Bucket => return Ok(of_bucket.map(|ttl_ms| now_ms.saturating_add(ttl_ms))),
        Ttl::Never => return Ok(None),
        // Zero would mean never.
        Ttl::Until(at_ms) => return Ok(Some(at_ms.max(1))),
        Ttl::After(after) => u64::try_from(after.as_millis()).unwrap_or(u64::MAX),
    };
    match after {
        0 => Err(Error::new(
            ErrorKind::InvalidInput,
            "invalid TTL of zero: use at least 1 ms",
        )),
        after => Ok(Some(now_ms.saturating_add(after))),
    }
}

#[cfg(test)]
mod tests;
