//! Fetches a value that is too large for every replica to send. It comes from one replica that
//! accepted it under exactly the ballot that the others reported.

use super::{Phase, StrongDone, StrongOperation};
use crate::Effects;
use crate::attempts::{Replica, ReplicaState};
use crate::client::{Core, Now};
use crate::error::{Error, ErrorKind};
use annulet_protocol::ids::NodeId;
use annulet_protocol::register::message::Promise;
use annulet_ring::placement::replicas::Nodes;

impl StrongOperation {
    /// Asks the replicas that accepted the value, one at a time.
    pub(super) fn begin_fetch(&mut self, now: Now, effects: &mut Effects<StrongDone>) {
        if self.is_over_limit() {
            return self.fail(Error::over_read_limit(), effects);
        }
        self.phase = Phase::Fetch;
        let holders = self.votes.holders();
        let ranked = self.order.iter().filter(|node| holders.contains(node));
        let ranked: Nodes = ranked.copied().collect();
        self.replicas.restart(ranked);
        self.fetch_next(now, effects);
    }

    fn fetch_next(&mut self, now: Now, effects: &mut Effects<StrongDone>) {
        let asked = self.replicas.iter().any(|replica| {
            matches!(
                replica.state,
                ReplicaState::InFlight { slow: false, .. } | ReplicaState::Done
            )
        });
        let idle = |replica: &&Replica| replica.state == ReplicaState::Idle;
        let next = self.replicas.iter().find(idle).map(|replica| replica.node);
        if let (false, Some(next)) = (asked, next) {
            self.send(next, now, effects);
        }
    }

    /// Handles a fetch reply. The value counts only if the replica still has the same ballot.
    pub(super) fn take_value(&mut self, node: NodeId, promise: Promise) {
        let bucket = self.start.bucket().number;
        let key = &self.start.key[..];
        let wanted = self.votes.accepted();
        self.highest = self.highest.max(promise.promised);
        let found = promise.accepted.filter(|shown| shown.ballot == wanted);
        let value = found.and_then(|shown| {
            let head = self.votes.highest().map(|highest| highest.head)?;
            let value = shown.value?;
            let sound = head.verify_value(bucket, key, &value).is_ok();
            (sound && shown.head == head).then_some(value)
        });
        match value {
            Some(value) => {
                self.replicas.set(node, ReplicaState::Done);
                self.votes.record_value(value);
            }
            None => {
                // The replica has accepted a later round.
                self.preempted = true;
                let why =
                    format!("contention on the key: another write replaced it on node {node}");
                self.replicas
                    .lose(node, Error::new(ErrorKind::Unavailable, why));
            }
        }
    }

    /// Continues with the fetched value, or asks the next replica.
    pub(super) fn fetch_further(
        &mut self,
        core: &mut Core,
        now: Now,
        effects: &mut Effects<StrongDone>,
    ) {
        match (self.votes.value().cloned(), &mut self.proposal) {
            (Some(value), Some(proposal)) => {
                proposal.complete(value);
                self.cancel_reads(effects);
                self.begin_accept(core, now, effects);
            }
            (Some(_), None) => self.show(core, now, effects),
            (None, _) => {
                self.fetch_next(now, effects);
                self.give_up_if_stuck(core, now, effects);
            }
        }
    }
}
