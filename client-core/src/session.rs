//! Sessions: read-your-writes and monotonic reads.

use crate::bucket::Bucket;
use crate::client::Client;
use crate::net::host::Host;
use crate::options::ReadOptions;
use annulet_coordinator::client::OpContext;
use annulet_coordinator::session::{By, Session as Memory, Unsettled, is_settled, settling};
use annulet_coordinator::{Error, ErrorKind, Result};
use annulet_protocol::hash::KeyId;
use annulet_protocol::ids::ClusterId;
use annulet_protocol::session::{Known, Token};
use annulet_protocol::sync::Mutex;
use bytes::Bytes;
use futures_util::future::{join_all, select_ok};
use std::sync::{Arc, MutexGuard};
use std::time::Duration;
use tokio::time::timeout;

/// Provides read-your-writes and monotonic reads.
///
/// A read never returns anything older than what the session has written or read. This holds at any
/// consistency level, after node failures, and in another process that resumes the session from
/// [`Session::to_bytes`].
///
/// A session tracks up to 4,096 keys. It evicts a key only once a majority of the replicas has its
/// version, and reads evicted keys at `quorum`. While no majority responds it tracks up to twice as
/// many keys, and then fails operations on further keys.
///
/// If the replicas that a read contacts are too stale, it tries others within its deadline, which
/// [`Statistics::widened`](crate::Statistics::widened) counts. It fails with `Unavailable` if no
/// reachable replica is recent enough.
///
/// ```
#[doc = connected!()]
/// use annulet::{Level, ReadOptions};
///
/// let session = client.session();
/// let profiles = session.bucket("default");
/// profiles.put("user:session", "Ada").await?;
/// let quick = ReadOptions { level: Some(Level::One), ..ReadOptions::default() };
/// let profile = profiles.get_with("user:session", &quick).await?;
/// assert_eq!(profile.map(|entry| entry.value), Some("Ada".into()));
///
/// // The user's next request may reach another process.
/// let token = session.to_bytes().await?;
/// let again = client.session_from(&token)?.bucket("default");
/// let profile = again.get_with("user:session", &quick).await?;
/// assert_eq!(profile.map(|entry| entry.value), Some("Ada".into()));
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct Session {
    client: Client,
    state: Arc<State>,
}

/// Timeout for settling a key in the background, independent of the client's timeout.
const SETTLE_MAX: Duration = Duration::from_secs(2);
/// How long to wait for the other keys of a batch once the first has settled. A key whose replicas
/// are down is retried after all others.
const OTHERS_MAX: Duration = Duration::from_millis(100);

/// The state that the buckets of one session share.
#[derive(Debug, Default)]
pub(crate) struct State {
    memory: Mutex<Memory>,
    /// The cluster of the token that it was imported from.
    cluster: Option<ClusterId>,
}

impl Session {
    pub(crate) fn new(client: Client) -> Self {
        Self {
            client,
            state: Arc::default(),
        }
    }

    pub(crate) fn from_bytes(client: Client, bytes: &[u8]) -> Result<Self> {
        let invalid = |why: String| Error::new(ErrorKind::InvalidInput, why);
        let token = Token::decode(bytes).map_err(|error| {
            invalid(format!(
                "invalid session token: {error}; pass it exactly as it was exported"
            ))
        })?;
        let state = State {
            cluster: Some(token.cluster),
            memory: Mutex::new(Memory::from_token(token)),
        };
        // A lazy client checks it in each call instead.
        if client.shared().is_connected() {
            state.check_cluster(client.view().cluster)?;
        }
        let now = client.shared().clock.now();
        state
            .lock()
            .advance_clock(&mut client.shared().core().clock, now);
        Ok(Self {
            client,
            state: Arc::new(state),
        })
    }

    /// Returns a handle to a bucket whose reads and writes belong to this session.
    ///
    /// ```
    #[doc = connected!()]
    /// let session = client.session();
    /// // Both buckets share the session. A bucket from `client.bucket` has none.
    /// let (profiles, locks) = (session.bucket("default"), session.bucket("strong"));
    /// profiles.put("user:both", "Ada").await?;
    /// locks.put("user:both", "worker-3").await?;
    /// assert!(profiles.exists("user:both").await? && locks.exists("user:both").await?);
    /// # Ok(()) }
    /// ```
    pub fn bucket(&self, name: impl Into<String>) -> Bucket {
        self.client.bucket(name).in_session(Arc::clone(&self.state))
    }

    /// Exports the session as a token of at most 64 KiB, for [`Client::session_from`]. Keys that do
    /// not fit are first confirmed at a majority of their replicas, which may take some reads.
    ///
    /// The token is not signed, and tampering with it can hide values. It can contain keys of
    /// grouped buckets. Sign and encrypt it, or keep it out of browsers.
    ///
    /// ```
    #[doc = connected!()]
    /// let session = client.session();
    /// session.bucket("default").put("user:bytes", "Ada").await?;
    /// let token = session.to_bytes().await?;
    /// assert!(token.len() <= 64 << 10);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// As a read at `quorum`. `InvalidInput` if the keys that do not fit were imported from a token
    /// and have not been read since.
    pub async fn to_bytes(&self) -> Result<Bytes> {
        if !self.client.shared().is_connected() {
            self.client.shared().ready().await?;
        }
        let cluster = self.client.view().cluster;
        self.state.check_cluster(cluster)?;
        loop {
            let reached_ms = {
                let shared = self.client.shared();
                let now = shared.clock.now();
                shared.core().clock.reached_ms(now)
            };
            self.state.lock().reach(reached_ms);
            let unsettled = match self.state.lock().token(cluster) {
                Ok(bytes) => return Ok(bytes),
                Err(unsettled) => unsettled,
            };
            if unsettled.is_empty() {
                let why = "cannot export the session, which has too many imported keys that it has \
                           not read: read some of them at `quorum`";
                return Err(Error::new(ErrorKind::InvalidInput, why));
            }
            self.state.settle_any(&self.client, unsettled, None).await?;
        }
    }
}

impl State {
    /// # Errors
    /// `InvalidInput` if the session was imported from another cluster.
    pub(crate) fn check_cluster(&self, cluster: ClusterId) -> Result<()> {
        if self.cluster.is_none_or(|own| own == cluster) {
            return Ok(());
        }
        let why = "the session belongs to another cluster";
        Err(Error::new(ErrorKind::InvalidInput, why))
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Memory> {
        self.memory.lock()
    }

    /// The newest state of a key that the session has seen.
    pub(crate) fn seen(&self, key_id: KeyId) -> Option<Known> {
        self.lock().floor(key_id).cloned()
    }

    /// Whether a read of this key may go to a single replica.
    pub(crate) fn may_be_stale(&self, key_id: KeyId) -> bool {
        self.lock().may_ask_few(key_id)
    }

    /// Returns the read at the level that the session requires, and the oldest state that it may
    /// return.
    pub(crate) fn prepare(&self, start: OpContext) -> (OpContext, Option<Known>) {
        let memory = self.lock();
        let replicas = start.replicas().count();
        let level = memory.level(start.key_id, start.level, replicas);
        let floor = memory.floor(start.key_id).cloned();
        (start.at(level), floor)
    }

    /// If the session is full, the key to settle before an operation on `key_id` can run.
    pub(crate) fn full(&self, key_id: KeyId) -> Option<Unsettled> {
        self.lock().full(key_id)
    }

    /// Records the result of a read or write. If too many keys are unsettled, it starts settling
    /// some in the background, which does not affect the operation.
    pub(crate) fn observe(
        self: &Arc<Self>,
        client: &Client,
        start: &OpContext,
        by: By,
        known: Known,
    ) {
        let bucket = start.bucket();
        let settled = is_settled(by, bucket.mode, start.level, start.replicas().count());
        let begins = {
            let mut memory = self.lock();
            memory.observe(start.key_id, known, settled);
            memory.place(start.key_id, start.hasher(), &start.key);
            memory.begins_to_settle(client.shared().clock.mono_ms())
        };
        if begins {
            self.settle_later(client);
        }
    }

    /// Settles keys in the background until few enough remain or the session is dropped.
    fn settle_later(self: &Arc<Self>, client: &Client) {
        let session = Arc::downgrade(self);
        let user = client.clone();
        client.shared().runtime.spawn(async move {
            while let Some(state) = session.upgrade()
                && state.settle_next(&user).await
            {}
        });
    }

    /// Settles one batch of keys. Returns whether any was settled.
    async fn settle_next(self: &Arc<Self>, client: &Client) -> bool {
        let next = self.lock().next_to_settle();
        if next.is_empty() {
            return false;
        }
        match self.settle_any(client, next, Some(SETTLE_MAX)).await {
            Ok(()) => true,
            Err(error) => {
                tracing::debug!(%error, "the session cannot evict any key yet");
                let now_ms = client.shared().clock.mono_ms();
                self.lock().settling_failed(now_ms);
                false
            }
        }
    }

    /// Settles these keys concurrently; `keys` must not be empty. Fails if none could be settled.
    /// Keys that take [`OTHERS_MAX`] longer than the first are left for later.
    async fn settle_any(
        self: &Arc<Self>,
        client: &Client,
        keys: Vec<Unsettled>,
        longest: Option<Duration>,
    ) -> Result<()> {
        let each = keys.into_iter();
        let each = each.map(|unsettled| self.settle(client, unsettled, longest));
        let ((), others) = select_ok(each.map(Box::pin)).await?;
        let _ = timeout(OTHERS_MAX, join_all(others)).await;
        Ok(())
    }

    /// Settles a key: reads it so that a majority of its replicas has its state, which allows the
    /// session to evict it.
    pub(crate) async fn settle(
        self: &Arc<Self>,
        client: &Client,
        unsettled: Unsettled,
        timeout: Option<Duration>,
    ) -> Result<()> {
        let view = client.view();
        self.lock().follow(&view);
        if self.seen(unsettled.key_id).is_none() {
            // Another task has already settled and evicted it.
            return Ok(());
        }
        let Some((name, level)) = settling(&view, unsettled.bucket) else {
            self.lock().remove(unsettled.key_id);
            return Ok(());
        };
        let options = ReadOptions {
            level,
            timeout,
            ..ReadOptions::default()
        };
        let bucket = client.bucket(name).in_session(Arc::clone(self));
        let read = Box::pin(bucket.settle(unsettled.key.clone(), &options)).await;
        match read {
            // Even if no replica has the key any more, because its tombstone was purged.
            Ok(()) => self.lock().settle(&unsettled),
            // The bucket was deleted, which the client only learned during the read.
            Err(_) if settling(&client.view(), unsettled.bucket).is_none() => {
                self.lock().remove(unsettled.key_id);
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::WriteOptions;
    use crate::testing::Silent;
    use annulet_coordinator::Outcome;
    use annulet_coordinator::session::KEYS_MAX;
    use annulet_coordinator::testing::{BUCKET, KEY, view, view_without_bucket};
    use annulet_protocol::ballot::Ballot;
    use annulet_protocol::bucket::Mode;
    use annulet_protocol::record::Version;
    use annulet_protocol::timestamp::Stamp;
    use annulet_protocol::view::View;

    /// A session with one key that it cannot drop until the key is settled.
    fn session(silent: &Silent) -> (Session, Unsettled) {
        let session = silent.client.session();
        let unsettled = Unsettled {
            key_id: silent.key_id(),
            bucket: BUCKET,
            key: Bytes::from_static(KEY),
            known: Known::Register(Ballot::default()),
        };
        let mut memory = session.state.lock();
        memory.observe(unsettled.key_id, unsettled.known.clone(), false);
        memory.place(
            unsettled.key_id,
            silent.client.view().hasher(BUCKET),
            &unsettled.key,
        );
        drop(memory);
        (session, unsettled)
    }

    #[tokio::test]
    async fn session_token_includes_the_clients_clock() {
        let silent = Silent::new().await;
        let shared = silent.client.shared();
        let ahead = Stamp::at(shared.clock.now().wall_ms + 400);
        let now = shared.clock.now();
        shared.core().clock.observe(silent.key_id(), ahead, now);
        let token = silent.client.session().to_bytes().await;
        let token = Token::decode(&token.expect("a short token")).expect("just encoded");
        assert!(token.reached >= ahead);
    }

    #[tokio::test]
    async fn settling_drops_a_key_of_a_deleted_bucket() {
        let silent = Silent::of(View::clone(&view_without_bucket())).await;
        let (session, unsettled) = session(&silent);
        let settled = session.state.settle(&silent.client, unsettled, None).await;
        assert_eq!(settled, Ok(()));
        assert_eq!(session.state.seen(silent.key_id()), None);
    }

    /// Fills a session with unsettled keys.
    fn fill(silent: &Silent, session: &Session) {
        let view = silent.client.view();
        let mut memory = session.state.lock();
        for number in 0..KEYS_MAX {
            let key = Bytes::from(number.to_string());
            let key_id = view.key_id(BUCKET, &key);
            memory.observe(key_id, Known::Version(Version::default()), false);
            memory.place(key_id, silent.client.view().hasher(BUCKET), &key);
        }
    }

    #[tokio::test]
    async fn session_full_of_unsettled_keys_rejects_a_new_key() {
        let silent = Silent::new().await;
        let session = silent.client.session();
        fill(&silent, &session);
        let bucket = session.bucket("b");
        let timeout = Some(Duration::from_millis(50));
        let reading = ReadOptions {
            timeout,
            ..ReadOptions::default()
        };
        let get = bucket.get_with("7", &reading).await;
        let error = get.expect_err("no node responds");
        assert_eq!(
            error.kind(),
            ErrorKind::Timeout,
            "a tracked key is read: {error}"
        );
        let writing = WriteOptions {
            timeout,
            ..WriteOptions::default()
        };
        let put = bucket.put_with("another", "value", &writing).await;
        let error = put.expect_err("no node responds");
        assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
        assert_eq!(error.outcome(), Some(Outcome::NotApplied));
    }

    #[tokio::test]
    async fn settling_a_key_needs_no_free_session_entry() {
        let silent = Silent::new().await;
        let session = silent.client.session();
        fill(&silent, &session);
        let soon = ReadOptions {
            timeout: Some(Duration::from_millis(20)),
            ..ReadOptions::default()
        };
        // As if another task had just settled the key, so the session no longer tracks it.
        let settled = session.bucket("b").settle("another".into(), &soon).await;
        let error = settled.expect_err("no node responds");
        assert_eq!(
            error.kind(),
            ErrorKind::Timeout,
            "the key should be read: {error}"
        );
        let counted = silent.client.statistics();
        assert_eq!(
            (counted.reads, counted.errors),
            (0, 0),
            "an internal read was counted"
        );
    }

    #[tokio::test]
    async fn unavailable_keys_do_not_block_settling_of_others() {
        let silent = Silent::new().await;
        let session = silent.client.session();
        fill(&silent, &session);
        // A key of a deleted bucket settles without a request. No replica answers for the others.
        let key = Bytes::from_static(b"1");
        let key_id = silent.client.view().key_id(BUCKET, &key);
        session
            .state
            .lock()
            .place(key_id, silent.client.view().hasher(BUCKET + 1), &key);
        let goes_on = session.state.settle_next(&silent.client).await;
        assert!(goes_on, "settling should continue after progress");
        assert_eq!(session.state.seen(key_id), None);
    }

    #[tokio::test]
    async fn session_is_exported_although_one_key_is_unavailable() {
        let silent = Silent::new().await;
        let session = silent.client.session();
        let first = KeyId(0);
        for number in 0..3_000 {
            // No replica answers for the first key. The others need none: their bucket is deleted.
            let bucket = BUCKET + u32::from(number > 0);
            let key_id = KeyId(number);
            let key = number.to_string().into_bytes();
            let mut memory = session.state.lock();
            memory.observe(key_id, Known::Version(Version::default()), false);
            memory.place(key_id, silent.client.view().hasher(bucket), &key);
        }
        let token = session
            .to_bytes()
            .await
            .expect("the other keys can be dropped");
        let token = Token::decode(&token).expect("just encoded");
        let mut kept = token.entries.iter();
        assert!(
            kept.any(|seen| seen.id == first),
            "dropped a key that a majority may lack"
        );
    }

    #[tokio::test]
    async fn a_key_of_a_strong_bucket_is_settled_without_a_level() {
        let mut strong = View::clone(&view(1));
        strong.buckets[0].mode = Mode::Strong;
        let silent = Silent::of(strong).await;
        let (session, unsettled) = session(&silent);
        let timeout = Some(Duration::from_millis(20));
        let settled = session.state.settle(&silent.client, unsettled, timeout);
        let error = settled.await.expect_err("no node responds");
        assert_eq!(error.kind(), ErrorKind::Timeout, "{error}");
    }
}
