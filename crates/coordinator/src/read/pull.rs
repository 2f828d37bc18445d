//! Read repair by a read-only client. In place of the newest record, it sends each stale replica
//! the nodes that have that record, and the replica pulls it from them.
//!
//! A node's record only moves forward. A replica that has pulled therefore holds what the client
//! saw or something newer, and says whether it has ever stored the former, as after a repair write.

use super::replies::Replies;
use super::{Phase, Reading};
use crate::Effects;
use crate::client::{Core, Now};
use annulet_protocol::delegate::Pull;
use annulet_protocol::ids::NodeId;
use annulet_protocol::message::{Answer, Operation, Read, Source, Write};
use annulet_protocol::record::Record;
use annulet_protocol::siblings::message::Merge;
use annulet_protocol::view::View;
use annulet_ring::placement::replicas::ReplicaSet;
use bytes::Bytes;

/// The read that a pulling replica sends to one of its sources.
pub fn question(view: &View, pull: &Pull, source: NodeId) -> Operation {
    let hash = view.hash(pull.bucket, &pull.key);
    let bucket = view.bucket(pull.bucket);
    Operation::Read(Read {
        hinted: bucket.is_some_and(|bucket| !ReplicaSet::of(view, bucket, hash).contains(source)),
        ..Read::new(pull.bucket, pull.key.clone())
    })
}

/// The repair write that a pulling replica makes of a source's answer.
///
/// # Errors
/// The reason, if the answer has no record.
pub fn repair(pull: &Pull, answer: Answer) -> Result<Operation, String> {
    let bucket = pull.bucket;
    let key = pull.key.clone();
    let source = Source::Repair;
    let (record, gone) = match answer {
        Answer::Found(record) => (record, false),
        // The whole record was requested, so its value has expired and was dropped.
        Answer::FoundHead(head) => {
            let value = Bytes::new();
            (Record { head, value }, true)
        }
        Answer::Siblings(found) if !found.bare => {
            return Ok(Operation::Merge(Merge {
                bucket,
                key,
                source,
                record: found.record,
                replicas: Vec::new(),
                forward: false,
            }));
        }
        Answer::Refused(refusal) => return Err(refusal.message),
        _ => return Err("it has no record of the key".into()),
    };
    Ok(Operation::Write(Write {
        bucket,
        key,
        source,
        record,
        gone,
        forward: false,
    }))
}

impl<S: Replies> Reading<S> {
    /// The message that repairs this replica.
    pub(super) fn repair_of(&self, node: NodeId) -> Operation {
        if !self.repair.as_ref().is_some_and(|repair| repair.pulls) {
            return self.seen.repair(&self.ctx);
        }
        let origins = self.seen.origins().into_iter();
        Operation::Pull(Pull {
            bucket: self.ctx.bucket().number,
            key: self.ctx.key.clone(),
            from: origins.filter(|origin| *origin != node).collect(),
            version: self.seen.version(),
        })
    }

    /// If too few replicas could pull, their source may have failed since it answered. The read
    /// then starts again without it. Returns whether it did.
    pub(super) fn retry_without_source(
        &mut self,
        core: &mut Core,
        now: Now,
        effects: &mut Effects<S::Done>,
    ) -> bool {
        let pulls = self.repair.as_ref().is_some_and(|repair| repair.pulls);
        let is_failed = pulls && self.phase == Phase::Repair && !self.completed;
        // A fallback would be asked again, however often it was barred.
        let is_replica = |node: &&NodeId| is_failed && self.owned.contains(node);
        let Some(&source) = self.seen.origins().iter().find(is_replica) else {
            return false;
        };
        self.barred.push(source);
        if !self.quorum.is_possible(|node| self.barred.contains(&node)) {
            return false;
        }
        self.start_over(core, now, effects);
        true
    }
}
