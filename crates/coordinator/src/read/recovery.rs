//! Reads whose quorum needs a replica that is recovering from a crash.
//!
//! That replica may have lost the write that replaced the value on the others. An evicting bucket
//! may lose any value, so the read is a miss. Other reads fail once the recovery cannot finish.

use super::replies::Replies;
use super::{Phase, Reading};
use crate::Effects;
use crate::attempts::ReplicaState;
use crate::client::{Core, Now};
use crate::error::{Error, ErrorKind};
use crate::steps::Steps;
use annulet_ring::placement::replicas::Nodes;

/// A replica that is silent for this many times the usual wait blocks the recovery of another.
const WAIT_FACTOR: u64 = 4;

impl<S: Replies> Reading<S> {
    /// Makes the read fail where an evicting bucket would report a miss without knowing.
    #[must_use]
    pub fn without_false_misses(mut self) -> Self {
        self.may_miss = false;
        self
    }

    pub(super) fn stop_waiting_for_recovery(
        &mut self,
        core: &mut Core,
        now: Now,
        effects: &mut Effects<S::Done>,
    ) {
        let recovering: Nodes = self.replicas.recovering().collect();
        if recovering.is_empty() || self.phase != Phase::Ask || self.completed {
            return;
        }
        let has_replied = |node| self.seen.has(node) || recovering.contains(&node);
        let is_awaited =
            |node| !has_replied(node) && self.replicas.counts(node) && !core.peers.is_down(node);
        if self.may_miss
            && self.ctx.view.evicts(self.ctx.bucket().number)
            && self.quorum.is_met(has_replied)
            && !self.order.iter().copied().any(is_awaited)
        {
            self.cancel_questions(effects);
            self.seen = S::default();
            self.phase = Phase::Over;
            return self.complete(core, now, effects);
        }
        if self.next_silent_ms().is_some_and(|ms| ms <= now.mono_ms) {
            let asked: Nodes = self.replicas.outstanding().map(|(node, _)| node).collect();
            if let Some(node) = asked.iter().find(|node| !recovering.contains(node)) {
                let why = format!("node {node} does not respond");
                self.replicas
                    .record_error(Error::new(ErrorKind::Unavailable, why));
            }
            let error = self.replicas.failure(super::TOO_FEW);
            self.end(core, Err(error), effects);
        }
    }

    /// When to give up a read that only waits for recovering replicas and for silent ones.
    pub(super) fn next_silent_ms(&self) -> Option<u64> {
        self.replicas.recovering().next()?;
        let mut silent_ms = None;
        for replica in self
            .replicas
            .iter()
            .filter(|replica| !replica.is_recovering)
        {
            match replica.state {
                ReplicaState::InFlight { since_ms, .. } => {
                    let wait_ms = WAIT_FACTOR * replica.waits.overdue_ms;
                    silent_ms = silent_ms.max(Some(since_ms + wait_ms));
                }
                ReplicaState::Waiting { .. } => return None,
                ReplicaState::Idle | ReplicaState::Done | ReplicaState::Lost => {}
            }
        }
        silent_ms.filter(|_| self.phase == Phase::Ask && !self.completed)
    }
}
