//! Fetches a value that is too large for every replica to send. It comes from one replica that
//! accepted it under exactly the ballot that the others reported.

use super::{Phase, StrongDone, StrongOperation};
use crate::Effects;
use crate::attempts::{Plan, ReplicaState};
use crate::client::{Core, Now};
use crate::error::{Error, ErrorKind};
use annulet_protocol::ids::NodeId;
use annulet_protocol::register::message::Promise;

impl StrongOperation {
    /// Asks the replicas that accepted the value, one at a time.
    pub(super) fn begin_fetch(&mut self, core: &Core, now: Now, effects: &mut Effects<StrongDone>) {
        if self.is_over_limit() {
            return self.fail(Error::over_read_limit(), effects);
        }
        self.begin_phase(core, now, Phase::Fetch, Plan::READ);
        let holders = self.votes.holders();
        self.replicas.retain(|node| holders.contains(&node));
        self.send_to_one(now, effects);
    }

    /// Asks the next replica unless one has replied or is at work.
    pub(super) fn send_to_one(&mut self, now: Now, effects: &mut Effects<StrongDone>) {
        self.send_wanted(now, effects, |operation, _| {
            !operation.replicas.any_counts()
        });
    }

    /// Handles a fetch reply. The value counts only if the replica still has the same ballot.
    pub(super) fn take_value(&mut self, node: NodeId, promise: Promise) {
        let bucket = self.ctx.bucket().number;
        let key = &self.ctx.key[..];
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
                self.send_to_one(now, effects);
                self.give_up_if_stuck(core, now, effects);
            }
        }
    }
}
