//! Measures the buckets that have a size limit, publishes full quotas, and sends evictions.
//! `annulet_replica::size_limit` decides; this module supplies timers and connections.
//!
//! # Layout
//! - this file: the task, and the eviction writes
//! - `meters`: the part on the request path; `reads`: asks other replicas about recent reads

mod meters;
mod reads;

use super::driver::with_local;
use super::request::ask_under;
use super::{apply_background, in_store};
use crate::clock;
use crate::state::State;
use crate::storage::wrap::Plain;
use annulet_protocol::hash::KeyHash;
use annulet_protocol::ids::NodeId;
use annulet_protocol::limits::REQUEST_OVERHEAD_BYTES;
use annulet_protocol::message::{Answer, Operation};
use annulet_replica::repair::anti_entropy::Local;
use annulet_replica::rules::{FullQuota, Mutation};
use annulet_replica::size_limit::eviction::{Evictions, Evictor};
use annulet_replica::size_limit::{Share, Usage};
use meters::Meter;
pub(crate) use meters::Meters;
use reads::Silent;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// The interval between measurements of a bucket that is being written or is evicting.
const TICK: Duration = Duration::from_millis(20);
/// The same while writers wait. The other replicas' evictions should arrive in this time.
const STARVED_TICK: Duration = Duration::from_millis(4);
/// The interval between measurements of all buckets, in milliseconds.
const IDLE_MS: u64 = 1_000;
/// The time and the reply size that a batch of evictions has.
const REQUEST_LIMITS: (Duration, usize) = (Duration::from_secs(2), REQUEST_OVERHEAD_BYTES);
/// The bytes of the writes in one request, each counted as its key and a header.
const BATCH_BYTES: usize = 256 << 10;
const HEADER_BYTES: usize = 512;
/// A peer with this many unanswered batches gets further evictions by anti-entropy.
const IN_FLIGHT_MAX: usize = 64;

/// The task's state, which moves to a blocking thread for each step.
#[derive(Default)]
struct Limiter {
    epoch: u64,
    buckets: BTreeMap<u32, Limited>,
    next_idle_ms: u64,
    silent: Arc<Silent>,
}

struct Limited {
    meter: Arc<Meter>,
    evictor: Evictor,
    usage: Usage,
    /// The version of the bucket's fingerprints that `usage` was measured at.
    version: Option<u64>,
    /// The answers of the other replicas, while the evictor waits for them.
    reads: Option<oneshot::Receiver<Vec<(KeyHash, u64)>>>,
}

/// The batches of evictions that peers have not answered yet.
#[derive(Default)]
struct Sender {
    requests: JoinSet<NodeId>,
    in_flight: BTreeMap<NodeId, usize>,
}

/// Runs until the node stops.
pub(super) async fn run(state: &Arc<State>) {
    let mut limiter = Limiter::default();
    let mut sender = Sender::default();
    let mut views = state.pipeline.view_changes();
    let meters = &state.background.meters;
    let idle = Duration::from_millis(IDLE_MS);
    // The stored view may have a limit that was raised or removed since.
    while !state.metadata.begun(clock::now() + idle).await {}
    loop {
        let shared = Arc::clone(state);
        let stepped = in_store(state, move |state| {
            let batches = with_local(state, |local| limiter.step(&shared, &local));
            (limiter, batches)
        });
        let Some((next, batches)) = stepped.await else {
            return;
        };
        limiter = next;
        let mut is_evicting = false;
        let mut is_cut = false;
        for (meter, batch) in batches {
            let count = batch.count;
            let was_cut = batch.is_cut;
            if sender.send(state, limiter.epoch, batch).await {
                meter.series.evictions.inc_by(count);
                is_evicting = true;
                is_cut = is_cut || was_cut;
            }
        }
        if !is_cut {
            let tick = async {
                sleep(STARVED_TICK).await;
                drop(timeout(TICK - STARVED_TICK, meters.starved.notified()).await);
            };
            tokio::select! {
                () = tick => {}
                () = meters.answered.notified() => continue,
            }
        }
        if !is_evicting {
            tokio::select! {
                () = meters.answered.notified() => {}
                () = meters.written.notified() => {}
                Ok(()) = views.changed() => {}
                () = sleep(idle) => {}
            }
        }
    }
}

impl Limiter {
    /// Measures the buckets that may have changed, and chooses their evictions.
    fn step(
        &mut self,
        state: &Arc<State>,
        local: &Local<'_, Plain<'_>>,
    ) -> Vec<(Arc<Meter>, Evictions)> {
        let is_new_epoch = self.epoch != local.context.view.ordinal();
        if is_new_epoch {
            self.follow(state, local);
        }
        let measures_all = is_new_epoch || local.mono_ms >= self.next_idle_ms;
        if measures_all {
            self.next_idle_ms = local.mono_ms + IDLE_MS;
            self.publish_purge_delays(state);
        }
        let mut batches = Vec::new();
        let mut full_quotas = Vec::new();
        for (&bucket, limited) in &mut self.buckets {
            let meter = Arc::clone(&limited.meter);
            let max_bytes = meter.limit.max_bytes;
            let evicts = meter.limit.evict;
            let was_written = meter.was_written.swap(false, Ordering::Relaxed);
            if measures_all || was_written || evicts && limited.usage.is_full() {
                let share = limited.evictor.share();
                let version = local.fingerprints.version(bucket);
                if limited.version.replace(version) != Some(version) {
                    limited.usage = share.usage(local, max_bytes);
                }
                meter.publish(limited.usage);
                let is_delayed =
                    !evicts && limited.usage.is_full() && share.awaits_safe_time(local);
                meter.is_expiry_delayed.store(is_delayed, Ordering::Relaxed);
            }
            if is_new_epoch && limited.usage.is_estimate {
                state.workers().repair.lock().wants_index = true;
                state
                    .background
                    .wake(annulet_replica::workers::Kind::AntiEntropy);
            }
            if evicts {
                let batch = limited.evict(state, local, &self.silent);
                if batch.is_cut || !batch.is_empty() {
                    batches.push((meter, batch));
                }
            } else if limited.usage.is_full() {
                full_quotas.push(FullQuota { bucket, max_bytes });
            }
        }
        state
            .pipeline
            .ranges()
            .full_quotas
            .store(Arc::new(full_quotas));
        batches
    }

    fn follow(&mut self, state: &State, local: &Local<'_, Plain<'_>>) {
        let view = local.context.view;
        let meters = state.background.meters.follow(view, &state.metrics.buckets);
        let mut shares = Share::all(local, |bucket| meters.contains_key(&bucket));
        let limited = |(bucket, meter)| {
            let share = shares.remove(&bucket).unwrap_or_default();
            let limited = Limited {
                meter,
                evictor: Evictor::new(share, state.node, view.ordinal()),
                usage: Usage::default(),
                version: None,
                reads: None,
            };
            (bucket, limited)
        };
        self.buckets = meters.into_iter().map(limited).collect();
        self.epoch = view.ordinal();
    }

    fn publish_purge_delays(&self, state: &State) {
        let delays = super::repair::published(state).purge_delays;
        for (bucket, limited) in &self.buckets {
            let is_delayed = delays.iter().any(|delay| delay.bucket == *bucket);
            limited.meter.series.purge_delayed.set(is_delayed.into());
        }
    }
}

impl Limited {
    fn evict(
        &mut self,
        state: &Arc<State>,
        local: &Local<'_, Plain<'_>>,
        silent: &Arc<Silent>,
    ) -> Evictions {
        match self.reads.as_mut().map(oneshot::Receiver::try_recv) {
            None | Some(Err(oneshot::error::TryRecvError::Empty)) => {}
            Some(reads) => {
                self.evictor.handle_reads(reads.unwrap_or_default());
                self.reads = None;
            }
        }
        let recency = state.background.meters.recency();
        let mut batch = self.evictor.step(local, recency, self.usage);
        if !batch.questions.is_empty() {
            let questions = std::mem::take(&mut batch.questions);
            self.reads = Some(reads::ask(state, questions, silent));
        }
        batch
    }
}

impl Sender {
    /// Applies a batch here, and sends it to the other replicas without waiting for them. Returns
    /// `false` if this node refused all of it.
    async fn send(&mut self, state: &Arc<State>, epoch: u64, mut batch: Evictions) -> bool {
        while let Some(Ok(peer)) = self.requests.try_join_next() {
            self.in_flight.entry(peer).and_modify(|count| *count -= 1);
        }
        self.in_flight.retain(|_, count| *count > 0);
        let own = batch.writes.remove(&state.node).unwrap_or_default();
        apply_background(
            state,
            batch.expired.into_iter().map(Mutation::Task).collect(),
        )
        .await;
        // This node goes first. If its usage could not fall, it would empty the other replicas.
        for writes in requests(own) {
            let answers = ask_under(state, state.node, epoch, writes, REQUEST_LIMITS).await;
            let is_written = |answer: &Answer| matches!(answer, Answer::Written(_));
            if !answers.is_ok_and(|all| all.iter().any(is_written)) {
                return false;
            }
        }
        for (peer, writes) in batch.writes {
            let in_flight = self.in_flight.entry(peer).or_default();
            for writes in requests(writes).take(IN_FLIGHT_MAX - *in_flight) {
                *in_flight += 1;
                let state = Arc::clone(state);
                self.requests.spawn(async move {
                    drop(ask_under(&state, peer, epoch, writes, REQUEST_LIMITS).await);
                    peer
                });
            }
        }
        true
    }
}

/// Divides eviction writes into requests.
fn requests(writes: Vec<Operation>) -> impl Iterator<Item = Vec<Operation>> {
    let mut writes = writes.into_iter();
    std::iter::from_fn(move || {
        let mut request = Vec::new();
        let mut bytes = 0;
        while bytes < BATCH_BYTES
            && let Some(operation) = writes.next()
        {
            if let Operation::Write(write) = &operation {
                bytes += write.key.len() + HEADER_BYTES;
            }
            request.push(operation);
        }
        (!request.is_empty()).then_some(request)
    })
}
