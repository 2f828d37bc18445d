//! Measures the buckets and groups that have a [limit](crate::size_limit), and sends evictions.

mod groups;
mod reads;
#[cfg(test)]
mod tests;

use super::{Kind, Lane, Node, Notice, Outcome, Pace, Plan, Request, Worker};
use crate::rules::FullQuota;
use crate::size_limit::eviction::{Evictions, Evictor};
use crate::size_limit::{Share, Usage};
use crate::storage::{Store, StoreError};
use annulet_protocol::ids::NodeId;
use annulet_protocol::limits::REQUEST_OVERHEAD_BYTES;
use annulet_protocol::message::{Answer, Operation};
use bytes::Bytes;
use groups::Groups;
use reads::{Asked, Inquiries, Target};
use std::collections::{BTreeMap, BTreeSet};

/// The interval between measurements of a bucket that is being written or is evicting.
const TICK_MS: u64 = 20;
/// The same while writers wait. The other replicas' evictions should arrive in this time.
const STARVED_TICK_MS: u64 = 4;
/// The interval between measurements of all buckets.
const IDLE_MS: u64 = 1_000;
/// The timeout of a batch of evictions.
const TIMEOUT_MS: u64 = 2_000;
/// The bytes of the writes in one request, each counted as its key and a header.
const BATCH_BYTES: usize = 256 << 10;
const HEADER_BYTES: usize = 512;
/// A peer with this many unanswered batches gets further evictions by anti-entropy.
const IN_FLIGHT_MAX: usize = 64;

/// Enforces size limits. The request path wakes it after it has changed the
/// [demand](super::Shared::demand).
#[derive(Debug, Default)]
pub struct Eviction {
    epoch: Option<u64>,
    buckets: BTreeMap<u32, Limited>,
    groups: Groups,
    inquiries: Inquiries,
    /// When all buckets are measured next.
    all_ms: u64,
    /// When the last round ended, and what it left.
    ended_ms: u64,
    is_evicting: bool,
    is_cut: bool,
    /// The writes to this node that the round waits for.
    own_in_flight: usize,
    /// The batches that each peer has not answered yet.
    in_flight: BTreeMap<NodeId, usize>,
}

#[derive(Debug)]
struct Limited {
    evictor: Evictor,
    usage: Usage,
    /// The version of the bucket's fingerprints, and the limit, that `usage` was measured at.
    measured: Option<(u64, u64)>,
}

/// An action of [`Eviction`].
#[derive(Debug)]
pub enum Job {
    /// Dropping expired values.
    Expire,
    /// Applying a bucket's evictions of these keys on this node, with the epoch that chose them.
    Own(u32, u64, Evictions, Vec<Bytes>),
    /// Sending evictions to this peer.
    Send(NodeId),
    /// Asking a peer about its reads.
    Ask(Asked),
}

impl Worker for Eviction {
    type Job = Job;
    const OVERLAPS: bool = true;

    fn kind(&self) -> Kind {
        Kind::Eviction
    }

    fn step(
        &mut self,
        node: &Node<'_, impl Store>,
        plan: &mut Plan<Job>,
    ) -> Result<Pace, StoreError> {
        let now_ms = node.local.mono_ms;
        if self.own_in_flight > 0 {
            return Ok(Pace::UNTIL_WOKEN);
        }
        let mut is_urgent = self.is_cut;
        for ((bucket, group), reads) in self.inquiries.take_answered(now_ms) {
            let evictor = match group {
                Some(position) => self.groups.evictors.get_mut(&(bucket, position)),
                None => self.buckets.get_mut(&bucket).map(|one| &mut one.evictor),
            };
            if let Some(evictor) = evictor {
                evictor.handle_reads(reads);
                is_urgent = true;
            }
        }
        if is_urgent || self.due_ms(node) <= now_ms {
            self.round(node, plan);
        }
        let due_ms = if self.is_cut { 0 } else { self.due_ms(node) };
        let due_ms = due_ms.min(self.inquiries.deadline_ms());
        let pause_ms = due_ms.saturating_sub(now_ms);
        Ok(if self.is_evicting {
            Pace::after(pause_ms)
        } else {
            Pace::idle(pause_ms)
        })
    }

    fn handle(
        &mut self,
        node: &Node<'_, impl Store>,
        job: Job,
        outcome: Outcome,
        plan: &mut Plan<Job>,
    ) {
        match job {
            Job::Expire => self.end_own(node),
            Job::Own(bucket, epoch, mut batch, keys) => {
                self.end_own(node);
                // If this node's usage could not fall, it would empty the other replicas.
                let answers = outcome.answers().unwrap_or_default();
                let is_written = |at: usize| matches!(answers.get(at), Some(Answer::Written(_)));
                let refused = keys.iter().enumerate().filter(|(at, _)| !is_written(*at));
                let refused: BTreeSet<_> = refused.map(|(_, key)| key).collect();
                if (0..keys.len()).any(is_written) {
                    for writes in batch.writes.values_mut() {
                        writes.retain(|one| key_of(one).is_none_or(|key| !refused.contains(key)));
                    }
                    self.send(node.id(), bucket, epoch, batch, plan);
                }
            }
            Job::Send(peer) => {
                self.in_flight.entry(peer).and_modify(|count| *count -= 1);
                self.in_flight.retain(|_, count| *count > 0);
            }
            Job::Ask(asked) => self.inquiries.handle(asked, outcome, node.local.mono_ms),
        }
    }
}

impl Eviction {
    fn due_ms<S>(&self, node: &Node<'_, S>) -> u64 {
        let demand = node.shared.demand.lock();
        let is_new_epoch = self.epoch != Some(node.view().ordinal());
        if demand.is_starved {
            self.ended_ms + STARVED_TICK_MS
        } else if is_new_epoch || self.is_evicting || !demand.written.is_empty() {
            self.ended_ms + TICK_MS
        } else {
            self.all_ms
        }
    }

    /// Measures the buckets that may have changed, and chooses their evictions.
    fn round(&mut self, node: &Node<'_, impl Store>, plan: &mut Plan<Job>) {
        let local = &node.local;
        let view = node.view();
        let written = std::mem::take(&mut *node.shared.demand.lock()).written;
        let is_new_epoch = self.epoch.replace(view.ordinal()) != Some(view.ordinal());
        if is_new_epoch {
            self.follow(node, plan);
        }
        let measures_all = is_new_epoch || local.mono_ms >= self.all_ms;
        if measures_all {
            self.all_ms = local.mono_ms + IDLE_MS;
        }
        self.ended_ms = local.mono_ms;
        let mut round = self.groups.round(node);
        self.is_evicting = round.is_busy;
        self.is_cut = false;
        let mut short = BTreeSet::new();
        for (&bucket, limited) in &mut self.buckets {
            let Some(limit) = view.size_limit(bucket) else {
                continue;
            };
            if measures_all || written.contains(&bucket) || limit.evict && limited.usage.is_full() {
                let simulated = node.settings.max_bytes;
                let simulated =
                    simulated.map(|(quota, cache)| if limit.evict { cache } else { quota });
                let max_bytes = simulated.unwrap_or(limit.max_bytes);
                plan.notify(limited.measure(node, bucket, max_bytes));
                let headroom = limited.usage.headroom();
                if limit.evict && node.shared.brake.lock().set_headroom(bucket, headroom) {
                    plan.notify(Notice::BrakeEased);
                }
            }
            let usage = limited.usage;
            if is_new_epoch && usage.is_estimate {
                node.shared.repair.lock().wants_index = true;
                plan.wakes.push(Kind::AntiEntropy);
            }
            if limit.evict {
                round.excess += usage.bytes.saturating_sub(usage.limit_bytes);
                let batch = limited.evictor.step(local, node.shared.recency(), usage);
                round.batches.push(((bucket, None), batch));
            } else {
                round
                    .full_quotas
                    .extend(usage.is_full().then_some(FullQuota {
                        bucket,
                        group: None,
                        max_bytes: limit.max_bytes,
                    }));
                short.extend(usage.is_nearly_full().then_some(bucket));
            }
        }
        *node.shared.short.lock() = short;
        round.full_quotas.sort_unstable();
        plan.notify(Notice::FullQuotas(round.full_quotas));
        plan.set_backlog(round.excess);
        self.evict(node, round.batches, plan);
    }

    fn follow<S>(&mut self, node: &Node<'_, S>, plan: &mut Plan<Job>) {
        let view = node.view();
        let has_limit = |bucket| view.size_limit(bucket).is_some();
        let mut shares = Share::all(&node.local, has_limit);
        let limited = |bucket| {
            let share = shares.remove(&bucket).unwrap_or_default();
            let limited = Limited {
                evictor: Evictor::new(share, node.id(), view.ordinal()),
                usage: Usage::default(),
                measured: None,
            };
            (bucket, limited)
        };
        let buckets = view.buckets.iter().map(|bucket| bucket.number);
        self.buckets = buckets.filter(|one| has_limit(*one)).map(limited).collect();
        self.groups.follow(node);
        self.inquiries.follow(view);
        let evicts = |bucket| view.evicts(bucket);
        node.shared.brake.lock().retain_evicting(evicts);
        plan.notify(Notice::Limits);
        plan.notify(Notice::BrakeEased);
    }

    /// The evictors of a round share their requests, so that many groups cannot flood a peer.
    fn evict<S>(
        &mut self,
        node: &Node<'_, S>,
        batches: Vec<(Target, Evictions)>,
        plan: &mut Plan<Job>,
    ) {
        let mut questions = Vec::new();
        let mut by_bucket = BTreeMap::<u32, Evictions>::new();
        for (target @ (bucket, _), mut batch) in batches {
            questions.push((target, std::mem::take(&mut batch.questions)));
            by_bucket.entry(bucket).or_default().append(batch);
        }
        self.inquiries.ask(questions, node.local.mono_ms, plan);
        for (bucket, mut batch) in by_bucket {
            if batch.is_cut || !batch.is_empty() {
                self.own_in_flight += usize::from(!batch.expired.is_empty());
                plan.write(Job::Expire, std::mem::take(&mut batch.expired));
                self.send(node.id(), bucket, node.view().ordinal(), batch, plan);
            }
        }
    }

    /// Applies the next part of a batch on this node. After the last, sends the batch to the other
    /// replicas without waiting for them.
    fn send(
        &mut self,
        own: NodeId,
        bucket: u32,
        epoch: u64,
        mut batch: Evictions,
        plan: &mut Plan<Job>,
    ) {
        let writes = batch.writes.get_mut(&own);
        if let Some(request) = writes.and_then(|writes| next_request(own, epoch, writes)) {
            self.own_in_flight += 1;
            let keys = request.operations.iter().filter_map(key_of).cloned();
            return plan.ask(Job::Own(bucket, epoch, batch, keys.collect()), request);
        }
        for (peer, mut writes) in batch.writes {
            while self.in_flight.get(&peer) < Some(&IN_FLIGHT_MAX)
                && let Some(request) = next_request(peer, epoch, &mut writes)
            {
                *self.in_flight.entry(peer).or_default() += 1;
                plan.ask(Job::Send(peer), request);
            }
        }
        self.is_evicting = true;
        self.is_cut |= batch.is_cut;
        plan.count(batch.count);
        plan.notify(Notice::Evicted(bucket, batch.count));
    }

    fn end_own<S>(&mut self, node: &Node<'_, S>) {
        self.own_in_flight -= 1;
        self.ended_ms = node.local.mono_ms;
    }
}

impl Limited {
    fn measure<S>(&mut self, node: &Node<'_, S>, bucket: u32, max_bytes: u64) -> Notice {
        let local = &node.local;
        let share = self.evictor.share();
        let measured = Some((local.fingerprints.version(bucket), max_bytes));
        if std::mem::replace(&mut self.measured, measured) != measured {
            self.usage = share.usage(local, max_bytes);
        }
        Notice::Usage(bucket, self.usage)
    }
}

/// Every eviction is a write.
fn key_of(operation: &Operation) -> Option<&Bytes> {
    match operation {
        Operation::Write(write) => Some(&write.key),
        _ => None,
    }
}

/// Takes the writes that fit into one request.
fn next_request(peer: NodeId, epoch: u64, writes: &mut Vec<Operation>) -> Option<Request> {
    let mut bytes = 0;
    let fits = |operation: &&Operation| {
        let has_room = bytes < BATCH_BYTES;
        bytes += key_of(operation).map_or(0, |key| key.len() + HEADER_BYTES);
        has_room
    };
    let count = writes.iter().take_while(fits).count();
    (count > 0).then(|| Request {
        reply_bytes_max: REQUEST_OVERHEAD_BYTES,
        lane: Lane::Prompt(epoch),
        ..Request::new(peer, writes.drain(..count).collect(), TIMEOUT_MS)
    })
}
