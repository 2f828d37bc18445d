//! The state shared by all handles and operations of one client, and its background tasks: view
//! refresh, deferred wake-ups and closing idle connections.

mod refounding;
mod refresh;

use crate::config::Config;
use crate::driver::bootstrap::Bootstrap;
use crate::driver::key_lock::KeyLocks;
use crate::driver::pacer::Pacer;
use crate::driver::rediscovery::Rediscovery;
use crate::driver::time::TimeGate;
use crate::net::channel::NodeChannel;
use crate::net::dialer::Dialer;
use crate::net::host::{ConnectionSlot, Host};
use crate::net::pool::Pool;
use crate::net::target::{Out, Sent, Sleeper, Target};
use crate::net::views::FetchedView;
use crate::statistics::Counters;
use crate::system::Clock;
use crate::watch::WatchTasks;
use annulet_coordinator::Response;
use annulet_coordinator::client::{Core, Now};
use annulet_coordinator::policy::admission::Class;
use annulet_coordinator::policy::breaker::{Breaker, Endpoint};
use annulet_coordinator::policy::reconnect::HEARTBEAT_MS;
use annulet_coordinator::policy::retry::mix;
use annulet_coordinator::policy::unknown_buckets::UnknownBuckets;
use annulet_coordinator::policy::view_checks::ViewChecks;
use annulet_coordinator::{Error, ErrorKind, Result, SendFailure};
use annulet_protocol::ids::{ClusterId, Incarnation, NodeId, OpId};
use annulet_protocol::sync::Mutex;
use annulet_protocol::time::Sample;
use annulet_protocol::view::View;
use arc_swap::ArcSwap;
use smallvec::SmallVec;
use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, MutexGuard, OnceLock, Weak};
use std::time::Duration;
use tokio::runtime::Handle;

/// How often idle connections are closed. Each sweep also shows that the process is not frozen.
const SWEEP: Duration = Duration::from_millis(HEARTBEAT_MS);
/// How often the credential files are reloaded.
const RELOAD_AGAIN: Duration = Duration::from_secs(5);
/// How often the view cache is rewritten, if the view has changed.
const SAVE_AGAIN: Duration = Duration::from_mins(1);
/// The minimum interval between view refreshes that unanswered requests trigger.
const SILENCE_REFRESH_MS: u64 = 1_000;

/// One client's configuration, coordinator state, current view and connection pool.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) config: Config,
    pub(crate) clock: Clock,
    pub(crate) time: TimeGate,
    /// Set with the first view.
    cluster: OnceLock<ClusterId>,
    pub(crate) dialer: Arc<Dialer>,
    pub(super) bootstrap: Bootstrap,
    pub(crate) default_bucket: String,
    rediscovery: Rediscovery,
    pub(crate) runtime: Handle,
    pub(crate) counters: Counters,
    pub(crate) is_bulk: AtomicBool,
    pub(crate) pool: Pool,
    pub(crate) watches: WatchTasks,
    /// Set once a handle enables the circuit breaker.
    pub(super) breaker: OnceLock<Mutex<Breaker>>,
    pub(crate) core: Mutex<Core>,
    view: ArcSwap<View>,
    pub(crate) view_installed: tokio::sync::Notify,
    /// Held while a view is fetched, so that concurrent callers share one fetch.
    refreshing: tokio::sync::Mutex<()>,
    /// The nodes that last reported a newer epoch. They are asked first, as others may lag.
    ahead: Mutex<Vec<String>>,
    pub(crate) seeds: Vec<String>,
    jitter: OpId,
    drawn: AtomicU64,
    /// The negative cache of bucket names. Held during a lookup.
    missed: Arc<tokio::sync::Mutex<UnknownBuckets>>,
    /// Held during a check that the view is current, whose caller stops waiting at `check_end_ms`.
    checks: Arc<tokio::sync::Mutex<ViewChecks>>,
    check_end_ms: AtomicU64,
    /// By class.
    pub(crate) pacers: [Arc<Pacer>; Class::ALL.len()],
    /// When a node last responded, or silence last triggered a view refresh.
    heard_ms: AtomicU64,
    /// Whether a node outside the view has responded, and no node of the view since.
    has_met_stranger: AtomicBool,
    /// When the client may next check whether the cluster was founded again.
    survey_due_ms: AtomicU64,
    /// Key locks of strong buckets: for whole updates, and for single writes.
    pub(crate) updates: Arc<KeyLocks>,
    pub(crate) writes: Arc<KeyLocks>,
    /// The pending wake-ups of background operations.
    later: Mutex<Wakeups>,
    /// The reason for closing, once the client is closed.
    closed: OnceLock<&'static str>,
}

/// The wake-up times of operations that continue after returning their result. One task serves them
/// all, because a timer each would cost more than most of them do, and no caller is waiting.
#[derive(Debug, Default)]
struct Wakeups {
    entries: Vec<(u64, Sleeper)>,
    is_watched: bool,
    /// Running batches, by address. Some of their parts may already be in the background. Their
    /// waiting callers wake them, so they are listed only for [`Shared::on_closing`].
    parted: HashMap<usize, Sleeper>,
}

/// See [`Shared::register_batch`].
pub(crate) struct BatchGuard<'a> {
    shared: &'a Shared,
    address: usize,
}

impl Drop for BatchGuard<'_> {
    fn drop(&mut self) {
        self.shared.later().parted.remove(&self.address);
    }
}

/// The capacity that the wake-up list keeps when it is empty.
const WAKEUPS_CAPACITY: usize = 1_024;
/// The number of channels that `carry_out` caches.
const CHANNELS_KNOWN: usize = 6;
/// How often due wake-ups are checked.
const WAKEUP_TICK: Duration = Duration::from_millis(20);
/// A wake-up within this many milliseconds gets an exact timer, because other clients wait for the
/// release of a parked turn.
const SOON_MS: u64 = 2;

/// The inputs from which [`Shared`] is built.
pub(crate) struct Parts {
    pub(crate) config: Config,
    pub(crate) clock: Clock,
    pub(crate) dialer: Arc<Dialer>,
    pub(crate) bootstrap: Bootstrap,
    pub(crate) default_bucket: String,
    pub(crate) core: Core,
    pub(crate) seeds: Vec<String>,
    pub(crate) rediscovery: Rediscovery,
    pub(crate) incarnation: Incarnation,
}

impl Shared {
    pub(crate) fn new(parts: Parts) -> Arc<Self> {
        let view = Arc::clone(parts.core.view());
        let timeout_ms = parts.config.timeout.as_millis() as u64;
        let cluster = if view.members.is_empty() {
            OnceLock::new()
        } else {
            OnceLock::from(view.cluster)
        };
        let shared = Arc::new(Self {
            config: parts.config,
            clock: parts.clock,
            time: TimeGate::default(),
            cluster,
            dialer: parts.dialer,
            bootstrap: parts.bootstrap,
            default_bucket: parts.default_bucket,
            rediscovery: parts.rediscovery,
            runtime: Handle::current(),
            counters: Counters::default(),
            is_bulk: AtomicBool::new(false),
            pool: Pool::default(),
            watches: WatchTasks::default(),
            breaker: OnceLock::new(),
            core: Mutex::new(parts.core),
            view: ArcSwap::new(view),
            view_installed: tokio::sync::Notify::new(),
            refreshing: tokio::sync::Mutex::default(),
            ahead: Mutex::default(),
            seeds: parts.seeds,
            jitter: OpId {
                client: parts.incarnation,
                ..OpId::default()
            },
            drawn: AtomicU64::new(0),
            missed: Arc::default(),
            checks: Arc::default(),
            check_end_ms: AtomicU64::new(u64::MAX),
            pacers: Class::ALL.map(|_| Pacer::new(parts.clock, timeout_ms)),
            heard_ms: AtomicU64::new(0),
            has_met_stranger: AtomicBool::new(false),
            survey_due_ms: AtomicU64::new(0),
            updates: Arc::default(),
            writes: Arc::default(),
            later: Mutex::default(),
            closed: OnceLock::new(),
        });
        let sweeper = Sweeper(Arc::downgrade(&shared));
        shared.runtime.spawn(sweeper.work());
        shared
            .runtime
            .spawn(reload_credentials(Arc::downgrade(&shared.dialer)));
        shared
    }

    /// Whether it has a view of its cluster. Only a lazy client is used without one.
    pub(crate) fn is_connected(&self) -> bool {
        self.cluster.get().is_some()
    }

    /// Replaces the empty view by the first one of the cluster.
    pub(super) fn install_first(self: &Arc<Self>, FetchedView { from, view, time }: FetchedView) {
        self.dialer.record_first_view(&from, &view);
        let view = Arc::new(view);
        {
            // Under the lock, so that no operation begins before all of these are set.
            let mut core = self.core();
            core.install_first(Arc::clone(&view));
            if let Some((time_ms, asked)) = time {
                let now = self.clock.now();
                let took_ms = asked.mono_ms() + 1;
                core.clock
                    .time
                    .handle_first(Sample { time_ms, took_ms }, now);
            }
            self.view.store(Arc::clone(&view));
            let _ = self.cluster.set(view.cluster);
        }
        self.watches.wake();
        if let Some(cache) = self.rediscovery.cache().cloned() {
            let held = Arc::downgrade(self);
            let newest = move || held.upgrade().map(|shared| shared.view());
            self.runtime
                .spawn(cache.keep_saved(view, SAVE_AGAIN, newest));
        }
    }

    /// Rejects further calls with this reason. The first reason is kept.
    pub(crate) fn close(&self, why: &'static str) {
        let _ = self.closed.set(why);
        self.watches.wake();
    }

    /// # Errors
    /// `Closed` if the client was closed or its runtime has shut down.
    pub(crate) fn check_open(&self) -> Result<()> {
        match self.closed.get() {
            Some(why) => Err(Error::new(ErrorKind::Closed, *why)),
            None => Ok(()),
        }
    }

    /// The error for a task that gave no result: its runtime shut down, or there is a bug.
    pub(crate) fn lost(&self, what: &str) -> Error {
        let fault = || {
            Error::new(
                ErrorKind::Internal,
                format!("{what} ended without a result"),
            )
        };
        self.check_open().err().unwrap_or_else(fault)
    }

    fn ahead(&self) -> MutexGuard<'_, Vec<String>> {
        self.ahead.lock()
    }

    /// Delivers a timer event to an operation.
    pub(crate) fn wake(self: &Arc<Self>, target: Arc<dyn Target>) {
        let mut out = Vec::new();
        let now = self.clock.now();
        target.wake(&mut self.core(), now, &mut out);
        self.carry_out(out);
    }

    /// Executes the actions that operations requested. Call it without holding a lock.
    pub(crate) fn carry_out(self: &Arc<Self>, out: Vec<Out>) {
        // Operations that start together mostly use a few nodes, so look up each channel once.
        let mut channels: SmallVec<(NodeId, Class, Arc<NodeChannel>), CHANNELS_KNOWN> =
            SmallVec::new();
        for out in out {
            match out {
                Out::Send(pending) => {
                    let node = pending.send.node;
                    let class = Class::of(&pending.send.operation);
                    let known = channels
                        .iter()
                        .position(|(n, c, _)| (*n, *c) == (node, class));
                    let channel = match known {
                        Some(at) => Some(Arc::clone(&channels[at].2)),
                        None => self.pool.channel(self, node, class),
                    };
                    if let (None, Some(channel), 0..CHANNELS_KNOWN) =
                        (known, &channel, channels.len())
                    {
                        channels.push((node, class, Arc::clone(channel)));
                    }
                    match channel {
                        Some(channel) => channel.push(self, pending),
                        None => self.fail_unsent(pending.into()),
                    }
                }
                Out::NeedView(epoch, target) => self.refresh_for(epoch, Some(target)),
                Out::Cancel(node, attempt, target) => {
                    for class in [Class::Read, Class::Queue] {
                        if let Some(channel) = self.pool.channel(self, node, class) {
                            channel.cancel(&target, attempt);
                        }
                    }
                }
                Out::Wake(at_ms, sleeper) => self.wake_later(at_ms, sleeper),
            }
        }
    }

    /// Fails a message to a node that has just left the view. Its operation would otherwise wait
    /// until the deadline if no other replica can tell it of the new view.
    fn fail_unsent(self: &Arc<Self>, sent: Sent) {
        let failure = SendFailure::NotSent("it has left the cluster".into());
        let shared = Arc::clone(self);
        // Deliver from a task, because the caller may hold the operation's lock.
        self.runtime.spawn(async move {
            shared.deliver(vec![(sent, None, Err(failure))], |_, _| {});
        });
    }

    /// Tells background operations that the client is about to close.
    pub(crate) fn on_closing(self: &Arc<Self>) {
        let sleepers: Vec<_> = {
            let later = self.later();
            let sleepers = later.entries.iter().map(|(_, sleeper)| sleeper);
            sleepers.chain(later.parted.values()).cloned().collect()
        };
        let mut out = Vec::new();
        let now = self.clock.now();
        for target in sleepers.into_iter().filter_map(Sleeper::target) {
            target.on_closing(&mut self.core(), now, &mut out);
        }
        self.carry_out(out);
    }

    /// Includes a batch in [`on_closing`](Self::on_closing) until the returned guard is dropped,
    /// because some of its parts may continue in the background.
    pub(crate) fn register_batch(&self, target: Weak<dyn Target>) -> BatchGuard<'_> {
        let address = target.as_ptr().addr();
        self.later().parted.insert(address, Sleeper::Kept(target));
        BatchGuard {
            shared: self,
            address,
        }
    }

    /// Wakes an operation at this time, or a little after it.
    fn wake_later(self: &Arc<Self>, at_ms: u64, sleeper: Sleeper) {
        if (1..=SOON_MS).contains(&at_ms.saturating_sub(self.clock.mono_ms())) {
            let shared = Arc::clone(self);
            let sleeper = sleeper.clone();
            self.runtime.spawn(async move {
                tokio::time::sleep_until(shared.clock.instant(at_ms)).await;
                if let Some(target) = sleeper.target() {
                    shared.wake(target);
                }
            });
        }
        let mut later = self.later();
        later.entries.push((at_ms, sleeper));
        if !std::mem::replace(&mut later.is_watched, true) {
            drop(later);
            let shared = Arc::clone(self);
            self.runtime.spawn(async move { shared.watch().await });
        }
    }

    /// Wakes operations as they become due, until none is left.
    async fn watch(self: Arc<Self>) {
        loop {
            tokio::time::sleep(WAKEUP_TICK).await;
            let now_ms = self.clock.mono_ms();
            let (due, last): (Vec<_>, bool) = {
                let mut later = self.later();
                let due = later.entries.extract_if(.., |(at_ms, _)| *at_ms <= now_ms);
                let due = due.collect();
                let last = later.entries.is_empty();
                if last {
                    // Their next wake-ups start a new task.
                    later.is_watched = false;
                    later.entries.shrink_to(WAKEUPS_CAPACITY);
                }
                (due, last)
            };
            for target in due.into_iter().filter_map(|(_, sleeper)| sleeper.target()) {
                self.wake(target);
            }
            if last {
                return;
            }
        }
    }

    fn later(&self) -> MutexGuard<'_, Wakeups> {
        self.later.lock()
    }
}

impl Host for Shared {
    fn config(&self) -> &Config {
        &self.config
    }

    fn is_bulk(&self) -> bool {
        self.is_bulk.load(Ordering::Relaxed)
    }

    fn clock(&self) -> &Clock {
        &self.clock
    }

    fn cluster(&self) -> ClusterId {
        self.cluster.get().copied().unwrap_or_default()
    }

    fn dialer(&self) -> &Dialer {
        &self.dialer
    }

    fn runtime(&self) -> &Handle {
        &self.runtime
    }

    fn counters(&self) -> &Counters {
        &self.counters
    }

    async fn connection_slot(self: &Arc<Self>) -> ConnectionSlot {
        self.pool.slot(self).await
    }

    fn view(&self) -> Arc<View> {
        self.view.load_full()
    }

    fn core(&self) -> MutexGuard<'_, Core> {
        self.core.lock()
    }

    fn is_closed(&self) -> bool {
        self.closed.get().is_some()
    }

    fn jitter(&self, node: NodeId) -> u64 {
        let draw = self.drawn.fetch_add(1, Ordering::Relaxed);
        mix(
            &OpId {
                sequence: node.0 ^ draw,
                ..self.jitter
            },
            2,
        )
    }

    fn hear_of(self: &Arc<Self>, epoch: u64, from: &[String]) {
        self.heard_ms.store(self.clock.mono_ms(), Ordering::Relaxed);
        self.has_met_stranger.store(false, Ordering::Relaxed);
        if epoch > self.view().ordinal() {
            *self.ahead() = from.to_vec();
            self.refresh_for(epoch, None);
        }
    }

    fn hear_stranger(self: &Arc<Self>, asked_ms: u64) {
        self.has_met_stranger.store(true, Ordering::Relaxed);
        self.hear_nothing(asked_ms);
    }

    fn record_request(self: &Arc<Self>, node: NodeId) {
        self.pool.reset_if_thawed(self.clock.now());
        self.expect_response(Endpoint::Node(node));
    }

    fn record_response(&self, node: NodeId) {
        self.record_response(Endpoint::Node(node));
    }

    fn hear_long_reply(&self, class: Class, bytes: usize) {
        self.pacers[class as usize].record_long_reply(bytes);
    }

    fn hear_nothing(self: &Arc<Self>, asked_ms: u64) {
        let now_ms = self.clock.mono_ms();
        let heard_ms = self.heard_ms.load(Ordering::Relaxed);
        let is_soon = heard_ms >= asked_ms.max(1) || now_ms < heard_ms + SILENCE_REFRESH_MS;
        if is_soon || self.refreshing.try_lock().is_err() {
            return;
        }
        self.heard_ms.store(now_ms, Ordering::Relaxed);
        let shared = Arc::clone(self);
        self.runtime.spawn(async move {
            let next = shared.view().ordinal() + 1;
            if let Err(why) = shared.refresh(next).await {
                tracing::debug!(%why, "no node responds, and no newer view was found");
            }
        });
    }

    fn deliver(
        self: &Arc<Self>,
        answers: Vec<(Sent, Option<u64>, Response)>,
        note: impl FnOnce(&mut Core, Now),
    ) {
        let now = self.clock.now();
        let mut out = Vec::new();
        let mut core = self.core();
        note(&mut core, now);
        for (sent, epoch, response) in answers {
            let from = (sent.node, sent.attempt);
            let target = sent.target;
            target.respond(&mut core, now, from, epoch, response, &mut out);
        }
        drop(core);
        self.carry_out(out);
    }
}

/// Looks for renewed certificates for as long as the client exists.
async fn reload_credentials(dialer: Weak<Dialer>) {
    loop {
        tokio::time::sleep(RELOAD_AGAIN).await;
        match dialer.upgrade() {
            Some(dialer) => dialer.reload(dialer.renewals()).await,
            None => return,
        }
    }
}

/// Closes idle connections for as long as the client exists. It also runs after `close`, because a
/// connection that was busy then becomes idle later.
struct Sweeper(Weak<Shared>);

impl Sweeper {
    async fn work(self) {
        loop {
            tokio::time::sleep(SWEEP).await;
            match self.0.upgrade() {
                Some(shared) => shared.pool.sweep(&shared),
                None => return,
            }
        }
    }
}

impl Drop for Sweeper {
    /// If the client still exists, its runtime has shut down and no call could complete.
    fn drop(&mut self) {
        if let Some(shared) = self.0.upgrade() {
            shared.close("the tokio runtime of this client has shut down: connect a new one");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use annulet_coordinator::Outcome;

    #[tokio::test]
    async fn client_falls_back_to_its_seeds_when_all_nodes_have_moved() {
        let (client, seed) = crate::testing::gone().await;
        // Wait until the silence is long enough to trigger a view refresh.
        tokio::time::sleep(Duration::from_millis(SILENCE_REFRESH_MS)).await;
        let bucket = client.bucket("b");
        let asked = tokio::time::timeout(Duration::from_secs(2), seed.accept());
        let (_, asked) = tokio::join!(bucket.get("k"), asked);
        assert!(asked.is_ok(), "the client did not contact its seed");
    }

    #[tokio::test]
    async fn newer_view_is_fetched_first_from_the_node_that_announced_it() {
        let (client, others, teller) = crate::testing::crowd().await;
        let address = teller.local_addr().expect("its address").to_string();
        let shared = client.shared();
        shared.hear_of(shared.view().ordinal() + 1, &[address]);
        tokio::select! {
            biased;
            asked = teller.accept() => assert!(asked.is_ok()),
            _ = others.accept() => panic!("asked a node that may lack the new view"),
        }
    }

    #[tokio::test]
    async fn unknown_bucket_is_unavailable_while_no_node_is_reachable() {
        let (client, seed) = crate::testing::gone().await;
        drop(seed);
        // The second call reuses the result of the first lookup.
        for _ in 0..2 {
            let got = client.bucket("new").get("k").await;
            let error = got.expect_err("no node is reachable");
            assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
        }
        let found = client.find_bucket("new").await;
        let error = found.expect_err("no node is reachable");
        assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
        let deleted = client.delete_bucket("new").await;
        let error = deleted.expect_err("no node is reachable");
        let outcome = (error.kind(), error.outcome());
        assert_eq!(outcome, (ErrorKind::Unavailable, Some(Outcome::NotApplied)));
    }

    #[tokio::test]
    async fn invalid_bucket_name_is_rejected_without_a_reachable_node() {
        let (client, seed) = crate::testing::gone().await;
        drop(seed);
        for name in [String::new(), "b".repeat(65)] {
            let got = client.bucket(name).get("k").await;
            let error = got.expect_err("the bucket name is invalid");
            assert_eq!(error.kind(), ErrorKind::InvalidInput, "{error}");
            assert!(error.message().contains("1 to 64"), "{error}");
        }
    }

    #[tokio::test]
    async fn cached_bucket_miss_does_not_apply_to_other_names() {
        let (client, seed) = crate::testing::gone().await;
        drop(seed);
        let shared = client.shared();
        let now_ms = shared.clock.mono_ms();
        let mut missed = shared.missed.lock().await;
        missed.record("wrong".into(), Ok(()), now_ms);
        drop(missed);
        for (name, kind) in [
            ("wrong", ErrorKind::InvalidInput),
            ("new", ErrorKind::Unavailable),
        ] {
            let got = client.bucket(name).get("k").await;
            let error = got.expect_err("the bucket is unknown");
            assert_eq!(error.kind(), kind, "{error}");
        }
    }

    #[tokio::test]
    async fn bucket_lookup_continues_after_its_caller_is_cancelled() {
        let silent = crate::testing::Silent::new().await;
        let shared = silent.client.shared();
        let soon = Duration::from_millis(20);
        for _ in 0..2 {
            let looked = tokio::time::timeout(soon, shared.look_for_bucket("new")).await;
            assert!(looked.is_err(), "the lookup should time out");
            assert!(
                shared.missed.try_lock().is_err(),
                "the first lookup was cancelled"
            );
        }
    }

    #[tokio::test]
    async fn lookup_finds_a_bucket_that_is_already_in_the_view() {
        let silent = crate::testing::Silent::new().await;
        let shared = silent.client.shared();
        assert_eq!(shared.look_for_bucket("b").await, Ok(true));
    }
}
