//! Decides whether this node answers for a key: its bucket, the request's epoch, the key's
//! replicas, and whether the node is ready to be one of them.

use super::{Replica, RequestContext};
use crate::rebalance::ownership::OwnershipChange;
use crate::repair::marks::LocalRangeState;
use annulet_protocol::bucket::{Bucket, Mode};
use annulet_protocol::hash::{KeyHash, parse_storage_key};
use annulet_protocol::ids::NodeId;
use annulet_protocol::limits::{KEY_BYTES_MAX, SKEW_MS_MAX};
use annulet_protocol::message::{Answer, Refusal, RefusalKind};
use annulet_protocol::metadata::{generation_of, number_of};
use annulet_ring::placement::replicas::ReplicaSet;

/// A position in a bucket.
#[derive(Clone, Copy, Debug)]
pub(super) struct KeyLocation<'a> {
    pub(super) bucket: &'a Bucket,
    pub(super) hash: KeyHash,
    /// This node's state of the range. The default where it only stores hints.
    pub(super) range_state: LocalRangeState,
}

impl<'a> KeyLocation<'a> {
    pub(super) fn new(bucket: &'a Bucket, hash: KeyHash) -> Self {
        let range_state = LocalRangeState::default();
        Self {
            bucket,
            hash,
            range_state,
        }
    }
}

impl Replica {
    /// False only under a deliberate fault. Inheriting also brings the sources of a move to its
    /// epoch, which would hide a missing fence.
    pub(crate) fn inherits_marks(&self) -> bool {
        !fault!(self, MarksNotInherited) && !fault!(self, CopiedUnfenced)
    }

    /// Locates a key, and checks that this node serves it. `asked` is the request's epoch and the
    /// bucket modes that the operation supports.
    pub(super) fn place<'a>(
        &self,
        context: RequestContext<'a>,
        asked: (u64, &[Mode]),
        bucket: u32,
        key: &[u8],
    ) -> Result<KeyLocation<'a>, Refusal> {
        let place = self.locate(context, asked, bucket, key)?;
        let place = self.stand(context, place)?;
        if place.range_state.has_lost_marks() && !fault!(self, UnrecoveredServes) {
            Err(Refusal::recovering())
        } else {
            Ok(place)
        }
    }

    /// Checks that this node replicates a position and is ready to, and adds its range state.
    pub(super) fn stand<'a>(
        &self,
        context: RequestContext<'a>,
        place: KeyLocation<'a>,
    ) -> Result<KeyLocation<'a>, Refusal> {
        let KeyLocation { bucket, hash, .. } = place;
        let replicas = ReplicaSet::of(context.view, bucket, hash);
        if !replicas.contains(self.node) {
            let why = format!("node {} is not a replica of this key", self.node);
            return Err(Refusal::new(RefusalKind::NotReplica, why));
        }
        let marks = context.marks;
        let range_state = marks.range_state(self.node, bucket, hash, &replicas);
        let unready = |gained: &OwnershipChange| gained.covers(bucket, hash);
        let awaits_marks = range_state.awaits_marks && self.inherits_marks();
        if awaits_marks || context.unready.iter().any(unready) {
            return Err(Refusal::unready());
        }
        Ok(KeyLocation {
            range_state,
            ..place
        })
    }

    /// Rejects a read of a range that may lack acknowledged writes.
    pub(super) fn readable<'a>(&self, place: KeyLocation<'a>) -> Result<KeyLocation<'a>, Refusal> {
        if place.range_state.loss.is_some() && !fault!(self, UnrecoveredServes) {
            Err(Refusal::recovering())
        } else {
            Ok(place)
        }
    }

    /// Whether reads are answered before the range is recovered, subject to [`unless_stale`].
    pub(super) fn is_cache_in_recovery(
        &self,
        context: RequestContext<'_>,
        place: KeyLocation<'_>,
    ) -> bool {
        place.range_state.loss.is_some() && context.view.evicts(place.bucket.number)
    }

    /// This node's range state at a storage key. The default if it does not replicate the key.
    pub(super) fn range_state_at(
        &self,
        context: RequestContext<'_>,
        key: &[u8],
    ) -> LocalRangeState {
        let place = parse_storage_key(key).and_then(|(hash, number, _)| {
            let place = KeyLocation::new(context.view.bucket(number)?, hash);
            self.stand(context, place).ok()
        });
        place.map(|place| place.range_state).unwrap_or_default()
    }

    /// Locates a key, whether or not this node replicates it.
    pub(super) fn locate<'a>(
        &self,
        context: RequestContext<'a>,
        asked: (u64, &[Mode]),
        bucket: u32,
        key: &[u8],
    ) -> Result<KeyLocation<'a>, Refusal> {
        let hash = context.view.hash(bucket, key);
        let bucket = self.bucket(context, asked, bucket, hash)?;
        if key.is_empty() || key.len() > KEY_BYTES_MAX {
            let why = format!(
                "the key has {} bytes; it must have 1 to {KEY_BYTES_MAX}",
                key.len()
            );
            return Err(Refusal::new(RefusalKind::TooLarge, why));
        }
        Ok(KeyLocation::new(bucket, hash))
    }

    /// Looks up a bucket, and checks the request's epoch and the bucket's mode. Within a
    /// generation, an older epoch is stale only if the replicas of `hash` have changed since.
    pub(super) fn bucket<'a>(
        &self,
        context: RequestContext<'a>,
        asked: (u64, &[Mode]),
        bucket: u32,
        hash: KeyHash,
    ) -> Result<&'a Bucket, Refusal> {
        let (epoch, modes) = asked;
        let view = context.view;
        if epoch > view.ordinal() && !fault!(self, BehindServes) {
            let why = format!(
                "this node is at epoch {}, behind the request's epoch {}",
                view.epoch,
                number_of(epoch)
            );
            return Err(Refusal::new(RefusalKind::Behind, why));
        }
        let lists_epoch = view
            .table
            .lists_epoch(hash.partition(view.table.partitions));
        // Epoch numbers compare only within a generation. After a forced reconfiguration, the
        // numbers of lost epochs are reused.
        let accepted_lost = generation_of(epoch) < view.tip.generation;
        if (accepted_lost || number_of(epoch) < lists_epoch) && !fault!(self, Unfenced) {
            let why = format!(
                "the replicas changed in epoch {lists_epoch} of generation {}, but the request is \
                 for epoch {} of generation {}: refresh the view",
                view.tip.generation,
                number_of(epoch),
                generation_of(epoch)
            );
            return Err(Refusal::new(RefusalKind::StaleEpoch, why));
        }
        let Some(bucket) = view.bucket(bucket) else {
            let why = format!("epoch {} has no bucket number {bucket}", view.epoch);
            let kind = if view.is_bucket_to_come(bucket) {
                RefusalKind::Behind
            } else {
                RefusalKind::UnknownBucket
            };
            return Err(Refusal::new(kind, why));
        };
        if !modes.contains(&bucket.mode) {
            let why = format!(
                "bucket `{}` has mode {}, which does not support this operation",
                bucket.name, bucket.mode
            );
            return Err(Refusal::new(RefusalKind::WrongMode, why));
        }
        Ok(bucket)
    }

    /// Locates a key for a write to this node, or for a hint if `replicas` names targets.
    pub(super) fn place_for<'a>(
        &self,
        context: RequestContext<'a>,
        asked: (u64, &[Mode]),
        bucket: u32,
        key: &[u8],
        replicas: &[NodeId],
    ) -> Result<KeyLocation<'a>, Refusal> {
        if replicas.is_empty() {
            return self.place(context, asked, bucket, key);
        }
        let place = self.locate(context, asked, bucket, key)?;
        self.admit_targets(context, place, replicas)?;
        Ok(place)
    }
}

/// Passes only a record whose write began after this node started. No write that the node lost can
/// have replaced it: losing one takes a reboot, which lasts longer than clocks may differ.
pub(super) fn unless_stale(context: RequestContext<'_>, answer: Answer) -> Answer {
    let since_start = context.started_ms..=context.now_ms + SKEW_MS_MAX;
    let began_ms = answer.head().map(|head| head.op.first_sent_ms);
    match &answer {
        _ if context.clock_trusted && began_ms.is_some_and(|ms| since_start.contains(&ms)) => {
            answer
        }
        Answer::Refused(_) => answer,
        _ => Answer::Refused(Refusal::recovering()),
    }
}
