//! Measures the buckets that have a size limit, publishes full quotas, and sends evictions.
//! `annulet_replica::capacity` decides; this module supplies timers and connections.

mod meters;

use super::repair::anti_entropy::with_local;
use super::request::ask_under;
use super::{in_store, note};
use crate::clock;
use crate::state::State;
use crate::storage::wrap::Plain;
use annulet_protocol::ids::NodeId;
use annulet_protocol::limits::REQUEST_OVERHEAD_BYTES;
use annulet_protocol::message::Answer;
use annulet_replica::capacity::eviction::{Evictions, Evictor};
use annulet_replica::capacity::{Share, Usage};
use annulet_replica::repair::anti_entropy::Local;
use annulet_replica::rules::{FullQuota, Mutation};
use meters::Meter;
pub(crate) use meters::Meters;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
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
/// A peer with this many unanswered batches gets further evictions by anti-entropy.
const IN_FLIGHT_MAX: usize = 32;

/// The task's state, which moves to a blocking thread for each step.
#[derive(Default)]
struct Limiter {
    epoch: u64,
    buckets: BTreeMap<u32, Limited>,
    next_idle_ms: u64,
}

struct Limited {
    meter: Arc<Meter>,
    evictor: Evictor,
    usage: Usage,
}

/// The batches of evictions that peers have not answered yet.
#[derive(Default)]
struct Sender {
    requests: JoinSet<NodeId>,
    in_flight: BTreeMap<NodeId, usize>,
}

/// Runs until the node stops.
pub(super) async fn run(state: &Arc<State>) {
    let (mut limiter, mut sender) = (Limiter::default(), Sender::default());
    let (started, mut views) = (clock::now(), state.pipeline.view_changes());
    let (meters, idle) = (&state.upkeep.meters, Duration::from_millis(IDLE_MS));
    // The stored view may have a limit that was raised or removed since.
    while !state.epochs.begun(clock::now() + idle).await {}
    loop {
        let stepped = in_store(state, move |state| {
            let mono_ms = clock::since(started).as_millis() as u64;
            let batches = with_local(state, mono_ms, |local| limiter.step(state, local));
            (limiter, batches)
        });
        let Some((next, batches)) = stepped.await else {
            return;
        };
        limiter = next;
        let (mut is_evicting, mut is_cut) = (false, false);
        for (meter, batch) in batches {
            let (count, was_cut) = (batch.count, batch.is_cut);
            if sender.send(state, limiter.epoch, batch).await {
                meter.series.evictions.inc_by(count);
                (is_evicting, is_cut) = (true, is_cut || was_cut);
            }
        }
        if !is_cut {
            sleep(STARVED_TICK).await;
            drop(timeout(TICK - STARVED_TICK, meters.starved.notified()).await);
        }
        if !is_evicting {
            tokio::select! {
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
        state: &State,
        local: &Local<'_, Plain<'_>>,
    ) -> Vec<(Arc<Meter>, Evictions)> {
        let is_new_epoch = self.epoch != local.moment.view.ordinal();
        if is_new_epoch {
            self.follow(state, local);
        }
        let measures_all = is_new_epoch || local.mono_ms >= self.next_idle_ms;
        if measures_all {
            self.next_idle_ms = local.mono_ms + IDLE_MS;
            self.publish_purge_delays(state);
        }
        let (mut batches, mut full_quotas) = (Vec::new(), Vec::new());
        for (
            &bucket,
            Limited {
                meter,
                evictor,
                usage,
            },
        ) in &mut self.buckets
        {
            let (max_bytes, evicts) = (meter.limit.max_bytes, meter.limit.evict);
            let was_written = meter.was_written.swap(false, Ordering::Relaxed);
            if measures_all || was_written || evicts && usage.is_full() {
                *usage = evictor.share().usage(local, max_bytes);
                meter.publish(*usage);
            }
            if is_new_epoch && usage.is_estimate {
                state.upkeep.repair.index_now();
            }
            if evicts {
                let batch = evictor.step(local, state.upkeep.meters.recency(), *usage);
                if batch.is_cut || !batch.writes.is_empty() || !batch.expired.is_empty() {
                    batches.push((Arc::clone(meter), batch));
                }
            } else if usage.is_full() {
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
        let view = local.moment.view;
        let meters = state.upkeep.meters.follow(view, &state.metrics.buckets);
        let mut shares = Share::all(local, |bucket| meters.contains_key(&bucket));
        let limited = |(bucket, meter)| {
            let share = shares.remove(&bucket).unwrap_or_default();
            let evictor = Evictor::new(share, state.node, view.ordinal());
            let usage = Usage::default();
            (
                bucket,
                Limited {
                    meter,
                    evictor,
                    usage,
                },
            )
        };
        self.buckets = meters.into_iter().map(limited).collect();
        self.epoch = view.ordinal();
    }

    fn publish_purge_delays(&self, state: &State) {
        let delays = state.upkeep.repair.report().purge_delays;
        for (bucket, limited) in &self.buckets {
            let is_delayed = delays.iter().any(|delay| delay.bucket == *bucket);
            limited.meter.series.purge_delayed.set(is_delayed.into());
        }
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
        note(
            state,
            batch.expired.into_iter().map(Mutation::Task).collect(),
        )
        .await;
        // This node goes first. If its usage could not fall, it would empty the other replicas.
        let answers = ask_under(state, state.node, (epoch, own), REQUEST_LIMITS).await;
        let is_written = |answer: &Answer| matches!(answer, Answer::Written(_));
        if !answers.is_ok_and(|all| all.is_empty() || all.iter().any(is_written)) {
            return false;
        }
        for (peer, writes) in batch.writes {
            let in_flight = self.in_flight.entry(peer).or_default();
            if *in_flight < IN_FLIGHT_MAX {
                *in_flight += 1;
                let state = Arc::clone(state);
                self.requests.spawn(async move {
                    drop(ask_under(&state, peer, (epoch, writes), REQUEST_LIMITS).await);
                    peer
                });
            }
        }
        true
    }
}
