//! Notices the replicas that are late, and the retries that are due.

use super::plan::travel_ms;
use super::refusals::REFUSED_WAIT_MS;
use super::{Replica, ReplicaState, Replicas};
use crate::Attempt;
use crate::client::{Core, Now, OpContext};
use annulet_protocol::ids::NodeId;
use annulet_ring::quorum::Quorum;

impl Replicas {
    /// Marks late replicas as slow and overdue nodes as down. A replica whose retry is due becomes
    /// idle. Only one that counts towards `quorum` is worth a hedge.
    pub fn handle_timer(&mut self, core: &mut Core, now: Now, quorum: &Quorum) {
        let is_due = |at_ms: u64| at_ms <= now.mono_ms;
        let mut hedges = false;
        if self.next_hedge_ms().is_some_and(is_due) {
            self.may_hedge = false;
            let helps = |node| quorum.wants(node, |_| false) && !core.peers.is_down(node);
            hedges = self.next(helps).is_some() && core.hedging.spend(now.mono_ms);
            core.counts.hedges += u64::from(hedges);
        }
        for at in 0..self.list.len() {
            let (slow_ms, overdue_ms) = self.waits_ms(&self.list[at]);
            let replica = &mut self.list[at];
            let is_hedged = hedges && replica.hedge_at_ms().is_some_and(is_due);
            match &mut replica.state {
                ReplicaState::InFlight {
                    since_ms,
                    slow,
                    overdue: overdue @ false,
                    ..
                } => {
                    *slow |= is_hedged || is_due(*since_ms + slow_ms);
                    *overdue = is_due(*since_ms + overdue_ms);
                    if *overdue {
                        core.record_failure(replica.node);
                    }
                }
                ReplicaState::Waiting { until_ms } if is_due(*until_ms) => {
                    replica.state = ReplicaState::Idle;
                }
                _ => {}
            }
        }
    }

    /// When to call [`Self::handle_timer`].
    pub fn next_wake_ms(&self) -> Option<u64> {
        let at_ms = |replica: &Replica| match replica.state {
            ReplicaState::InFlight {
                since_ms,
                slow,
                overdue: false,
                ..
            } => {
                let (slow_ms, overdue_ms) = self.waits_ms(replica);
                Some(since_ms + if slow { overdue_ms } else { slow_ms })
            }
            ReplicaState::Waiting { until_ms } => Some(until_ms),
            _ => None,
        };
        let own = self.list.iter().filter_map(at_ms);
        let hedge_ms = self.next(|_| true).and_then(|_| self.next_hedge_ms());
        own.chain(hedge_ms).min()
    }

    /// Limits the patience for the rest of the phase. `None` restores that of the plan.
    pub fn hurry(&mut self, patience_ms: Option<u64>) {
        self.patience_ms = patience_ms;
    }

    /// Allows transfer time for a reply that has started to arrive. The allowance is at most half
    /// the timeout, which leaves time to ask another replica.
    pub fn arrives(&mut self, now: Now, ctx: &OpContext, from: (NodeId, Attempt), bytes: usize) {
        let (node, attempt) = from;
        if self.expects(node, attempt)
            && let Some(replica) = self.get_mut(node)
            && let ReplicaState::InFlight { since_ms, .. } = &mut replica.state
        {
            *since_ms = now.mono_ms + travel_ms(bytes).min(ctx.timeout_ms / 2);
        }
    }

    /// After how long a request is slow, and overdue.
    fn waits_ms(&self, replica: &Replica) -> (u64, u64) {
        let mut overdue_ms = replica.waits.overdue_ms;
        if self.is_refusing {
            overdue_ms = overdue_ms.min(REFUSED_WAIT_MS);
        }
        let patience_ms = self.patience_ms.unwrap_or(overdue_ms).min(overdue_ms);
        (replica.waits.slow_ms.min(patience_ms), overdue_ms)
    }

    fn next_hedge_ms(&self) -> Option<u64> {
        let times = self.list.iter().filter(|_| self.may_hedge);
        times.filter_map(Replica::hedge_at_ms).min()
    }
}

impl Replica {
    fn hedge_at_ms(&self) -> Option<u64> {
        match self.state {
            ReplicaState::InFlight {
                since_ms,
                slow: false,
                ..
            } => Some(since_ms + self.waits.hedge_ms?),
            _ => None,
        }
    }
}
