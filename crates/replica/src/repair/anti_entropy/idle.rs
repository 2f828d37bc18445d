//! Skips the buckets in which nothing has changed, so that a cycle's cost follows the writes.
//!
//! A bucket is idle if a cycle found all of its ranges equal on all reachable replicas, with no
//! purge round open. It stays idle until a record is due, or its version changes on this node or a
//! peer. The versions are read before the comparison, so a change during it counts. Skipping
//! advances no mark, and so plays no part in the purge proof.

use super::pass::{Compared, Pass};
use super::{Action, Findings, Local, Timing};
use crate::repair::digest::NEVER;
use annulet_protocol::ids::NodeId;
use annulet_protocol::message::{Answer, Operation};
use annulet_protocol::repair::{Buckets, RangeState, RepairAnswer, RepairQuestion};
use annulet_protocol::timestamp::Stamp;
use std::collections::BTreeMap;
use xxhash_rust::xxh3::xxh3_64_with_seed;

#[derive(Debug, Default)]
pub(super) struct IdleBuckets {
    idle: BTreeMap<u32, Idle>,
    /// The buckets that become idle when this cycle ends, unless a pass finds work in them.
    candidates: BTreeMap<u32, Idle>,
    /// The peers that this cycle asked for their versions, and whether each answered.
    asked: BTreeMap<NodeId, bool>,
}

#[derive(Clone, Copy, Debug)]
struct Idle {
    own_version: u64,
    /// A hash of the peers' versions.
    peer_versions: u64,
    /// The lowest `due`, and the highest `closed` mark, of its ranges.
    due: Stamp,
    closed: Stamp,
}

impl IdleBuckets {
    /// Begins a cycle.
    pub(super) fn ask<S>(
        &mut self,
        local: &Local<'_, S>,
        peers: impl Iterator<Item = NodeId>,
        timing: Timing,
    ) -> Option<Action> {
        let buckets = &local.context.view.buckets;
        if buckets.len() < timing.skips_from_buckets {
            *self = Self::default();
            return None;
        }
        let candidate = |bucket| Idle {
            own_version: own_version(local, bucket),
            peer_versions: 0,
            due: NEVER,
            closed: Stamp::default(),
        };
        self.candidates = buckets
            .iter()
            .map(|one| (one.number, candidate(one.number)))
            .collect();
        self.asked = peers.map(|peer| (peer, false)).collect();
        let buckets = self.candidates.keys().copied().collect();
        let question = Operation::Repair(RepairQuestion::Versions(Buckets { buckets }));
        let requests = self
            .asked
            .keys()
            .map(|peer| (*peer, vec![question.clone()]));
        (!self.asked.is_empty()).then(|| Action::Ask(requests.collect()))
    }

    /// Handles a peer's reply. `None`: the request failed.
    pub(super) fn handle_answers(
        &mut self,
        findings: &mut Findings,
        peer: NodeId,
        answers: Option<Vec<Answer>>,
    ) {
        match answers.as_deref() {
            None => drop(findings.silent.insert(peer)),
            Some([Answer::Repair(RepairAnswer::Versions(answer))])
                if answer.versions.len() == self.candidates.len() =>
            {
                self.asked.insert(peer, true);
                for (candidate, version) in self.candidates.values_mut().zip(&answer.versions) {
                    candidate.peer_versions ^= xxh3_64_with_seed(&version.to_le_bytes(), peer.0);
                }
            }
            Some(_) => self.candidates.clear(),
        }
    }

    /// Decides which buckets this cycle skips, once all peers have answered or failed.
    pub(super) fn select<S>(
        &mut self,
        local: &Local<'_, S>,
        findings: &mut Findings,
        timing: Timing,
        is_wanted: impl Fn(u32) -> bool,
    ) {
        let now_ms = local.context.now_ms;
        self.idle.retain(|bucket, idle| {
            let grace_ms = local
                .context
                .view
                .grace_ms(*bucket)
                .min(timing.grace_ms_max);
            let is_same = |now: &Idle| now.peer_versions == idle.peer_versions;
            self.candidates.get(bucket).is_some_and(is_same)
                && idle.own_version == own_version(local, *bucket)
                && (idle.closed.millis()..idle.due.millis().saturating_add(grace_ms))
                    .contains(&now_ms)
                && !is_wanted(*bucket)
        });
        self.candidates
            .retain(|bucket, _| !self.idle.contains_key(bucket));
        // The skipped ranges count as pulled from the peers that answered.
        if !self.idle.is_empty() {
            findings
                .unpulled
                .extend(self.asked.keys().map(|peer| (*peer, Vec::new())));
        }
    }

    /// Whether a bucket needs neither a comparison nor a scan.
    pub(super) fn contains<S>(&self, local: &Local<'_, S>, bucket: u32) -> bool {
        let idle = self.idle.get(&bucket);
        idle.is_some_and(|idle| idle.own_version == own_version(local, bucket))
    }

    /// Takes the results of a finished pass.
    pub(super) fn handle_pass<S>(&mut self, local: &Local<'_, S>, pass: &Pass) {
        for compared in &pass.ranges {
            let bucket = compared.range.bucket;
            let Some(candidate) = self.candidates.get_mut(&bucket) else {
                continue;
            };
            if let Some(due) = idle_until(local, compared, &self.asked) {
                candidate.due = candidate.due.min(due);
                candidate.closed = candidate.closed.max(compared.range_state.marks.closed);
            } else {
                self.candidates.remove(&bucket);
            }
        }
    }

    pub(super) fn end_cycle(&mut self) {
        self.idle.append(&mut self.candidates);
    }
}

fn own_version<S>(local: &Local<'_, S>, bucket: u32) -> u64 {
    local
        .replica
        .bucket_version(local.context, local.fingerprints, bucket)
}

/// The `due` of a range in which there is nothing to do.
fn idle_until<S>(
    local: &Local<'_, S>,
    compared: &Compared,
    asked: &BTreeMap<NodeId, bool>,
) -> Option<Stamp> {
    let totals = local.totals(compared.range)?;
    let marks = compared.range_state.marks;
    let settled = RangeState {
        fingerprint: Some(totals.fingerprint),
        closed: marks.floor,
        merged: marks.floor,
        floor: marks.floor,
        purging: false,
        recovering: false,
        depth: 0,
    };
    let is_equal = |state| settled == RangeState { depth: 0, ..state };
    let all_agree = compared
        .peers
        .iter()
        .all(|(peer, report)| match asked.get(peer) {
            Some(true) => report.pulled && report.state.is_some_and(is_equal),
            // Its next answer changes the versions.
            Some(false) => true,
            None => false,
        });
    let is_settled = marks.closed == marks.floor && totals.due > marks.floor;
    (all_agree && is_settled && compared.range_state.loss.is_none()).then_some(totals.due)
}
