//! The rules for storing hints for unreachable replicas.

use super::draft::Draft;
use super::{Admitted, KeyLocation, Mutation, Replica, RequestContext, Sent, Task, refusal};
use crate::hints::replay::is_rejected_for_good;
use crate::hints::store::{self, HintRecord, StoredHint};
use crate::storage::{Store, StoreError};
use annulet_protocol::ids::NodeId;
use annulet_protocol::message::{Answer, Hint, Refusal, RefusalKind, Written};
use annulet_protocol::record::Record;
use annulet_protocol::view::View;
use annulet_ring::placement::layout::Layout;
use annulet_ring::placement::replicas::ReplicaSet;
use annulet_ring::rebalance::reconcile;
use bytes::Bytes;
use std::cmp::Ordering;

impl Replica {
    /// Validates a hint's targets, which must be distinct replicas of the key other than this node.
    pub(super) fn admit_targets(
        &self,
        context: RequestContext<'_>,
        place: KeyLocation<'_>,
        wanted: &[NodeId],
    ) -> Result<(), Refusal> {
        if self.is_about_to_go(context.view) {
            let why = "this node is being decommissioned and accepts no more hints";
            return Err(Refusal::new(RefusalKind::NotReplica, why));
        }
        let targets = ReplicaSet::of(context.view, place.bucket, place.hash);
        if !targets.contains(self.node) && !self.is_in_home_region(context.view, place) {
            let why = format!(
                "bucket `{}` is not stored in this region",
                place.bucket.name
            );
            return Err(Refusal::new(RefusalKind::NotReplica, why));
        }
        let mut seen = Vec::with_capacity(wanted.len());
        for target in wanted {
            let once = !seen.contains(target);
            if *target == self.node || !targets.contains(*target) || !once {
                let why = format!(
                    "invalid hint target {target}: it must be another replica of this key, listed \
                     once"
                );
                return Err(Refusal::new(RefusalKind::NotReplica, why));
            }
            seen.push(*target);
        }
        if seen.is_empty() {
            Err(Refusal::new(
                RefusalKind::NotReplica,
                "the hint has no target",
            ))
        } else {
            Ok(())
        }
    }

    /// Whether the partition's current layout has this node's region. A region that a moving bucket
    /// has left must take no more hints, or it could never report that it has none.
    fn is_in_home_region(&self, view: &View, place: KeyLocation<'_>) -> bool {
        let layout = Layout::at(
            view,
            place.bucket,
            place.hash.partition(view.table.partitions),
        );
        let member = view.member(self.node);
        member.is_some_and(|member| layout.covers(&member.region))
    }

    /// Whether this node may be removed as soon as it reports that it is drained. A hint accepted
    /// after that would be lost, and clients with an older view may still send one.
    fn is_about_to_go(&self, view: &View) -> bool {
        view.member(self.node).is_none_or(|member| {
            member.state.is_to_go() && reconcile::emptied(view).contains(&self.node)
        })
    }

    /// Decides a mutation of a hint.
    ///
    /// # Errors
    /// [`StoreError::Failed`].
    pub(super) fn decide_hint(
        &self,
        store: &impl Store,
        context: RequestContext<'_>,
        admitted: &Admitted<'_>,
        draft: &mut Draft,
    ) -> Result<Answer, StoreError> {
        let key = &admitted.storage_key;
        let current = match draft.hint(key) {
            Some(stored) => Ok(stored.cloned()),
            // Read one at a time, because each hint may be of the maximum record size.
            None => check_memory(admitted.mutation, draft).and_then(|()| {
                let stored = store::read(store, std::slice::from_ref(key)).pop();
                stored.unwrap_or(Ok(None))
            }),
        };
        let decided = current.and_then(|current| match (admitted.mutation, admitted.place) {
            // This node is now the only replica, and it refused the preceding write of the record.
            (Mutation::Task(Task::Reroute { to, .. }), _)
                if to.is_empty() && !draft.wrote_last(1) =>
            {
                let quarantined = Task::QuarantineHint { key: key.clone() };
                if draft.answers.last().is_some_and(is_rejected_for_good) {
                    apply_task(store, key, &quarantined, current, draft)
                } else {
                    Ok(written())
                }
            }
            (Mutation::Task(task), _) => apply_task(store, key, task, current, draft),
            (_, Some(place)) => self.store_hint(store, context, admitted, place, current, draft),
            // Only tasks have no place.
            (_, None) => Ok(written()),
        });
        match decided {
            Err(failed @ StoreError::Failed(_)) => Err(failed),
            Err(error) => Ok(Answer::Refused(refusal(error))),
            Ok(answer) => Ok(answer),
        }
    }

    /// Merges a write into the key's hint, and adds its targets.
    fn store_hint(
        &self,
        store: &impl Store,
        context: RequestContext<'_>,
        admitted: &Admitted<'_>,
        place: KeyLocation<'_>,
        current: Option<StoredHint>,
        draft: &mut Draft,
    ) -> Result<Answer, StoreError> {
        if let Some(refusal) = super::pending::refuse_overdue(context, admitted.mutation) {
            return Ok(Answer::Refused(refusal));
        }
        let key = &admitted.storage_key;
        let freed = current.as_ref().map_or(0, |stored| stored.bytes(key));
        draft.reserve_memory(freed as usize)?;
        let decided = match admitted.mutation {
            Mutation::Hint(hint) => self.lww_hint(context, hint, current.as_ref()),
            _ => self.siblings_hint(context, admitted, place, current.as_ref()),
        };
        let (stored, answer) = match decided {
            Ok(decided) => decided,
            Err(refusal) => return Ok(Answer::Refused(refusal)),
        };
        let durable = self.is_durable(place);
        if durable {
            draft.touched.push(place.hash);
        }
        if current.as_ref() == Some(&stored) {
            return Ok(answer);
        }
        let others = draft.tally(store)?.bytes.saturating_sub(freed);
        if others + stored.bytes(key) > self.hint_bytes_max {
            let why = "this node's hint storage is full: use another fallback node";
            return Ok(Answer::Refused(Refusal::new(RefusalKind::Full, why)));
        }
        draft.needs_sync |= durable;
        if !fault!(self, HintsForgotten) {
            draft.put_hint(store, key, current.as_ref(), Some(stored))?;
        }
        Ok(answer)
    }

    /// The hint with the newer of two `lww` records, and the targets of both.
    fn lww_hint(
        &self,
        context: RequestContext<'_>,
        hint: &Hint,
        current: Option<&StoredHint>,
    ) -> Result<(StoredHint, Answer), Refusal> {
        let known = current.and_then(|stored| stored.record.lww());
        let stamp = known.map(|record| record.head.version.stamp);
        if let Some(refusal) = self.refuse_client_write(context, hint.source, &hint.record, stamp) {
            return Err(refusal);
        }
        let fresher = |known: &Record| hint.record.head.freshness(&known.head) == Ordering::Greater;
        let over_quota = super::quota::refuse_record(
            context,
            (hint.bucket, None),
            hint.source,
            &hint.record,
            None,
        );
        if let Some(refusal) = over_quota.filter(|_| known.is_none_or(fresher)) {
            return Err(refusal);
        }
        let stored = match current {
            Some(stored) if known.is_some_and(|known| !fresher(known)) => {
                StoredHint::join(current, stored.record.clone(), &hint.targets, context)
            }
            _ => {
                let record = HintRecord::Lww(hint.record.clone());
                StoredHint {
                    since_ms: context.now_ms,
                    epoch: context.view.epoch,
                    quarantined: false,
                    ..StoredHint::join(current, record, &hint.targets, context)
                }
            }
        };
        Ok((stored, written()))
    }
}

/// Checks the batch's memory limit, from which tasks are exempt.
fn check_memory(mutation: &Mutation, draft: &Draft) -> Result<(), StoreError> {
    match mutation {
        Mutation::Task(_) => Ok(()),
        _ => draft.check_memory(),
    }
}

/// Applies a task to a hint.
fn apply_task(
    store: &impl Store,
    key: &Bytes,
    task: &Task,
    current: Option<StoredHint>,
    draft: &mut Draft,
) -> Result<Answer, StoreError> {
    let Some(current) = current else {
        return Ok(written());
    };
    let after = match task {
        Task::Delivered { target, sent, .. } => delivered(&current, *target, sent),
        Task::QuarantineHint { .. } => Some(StoredHint {
            quarantined: true,
            ..current.clone()
        }),
        Task::Reroute { from, to, .. } => rerouted(&current, *from, to),
        Task::Discard { .. } => None,
        // These do not apply to stored hints.
        Task::Remove { .. }
        | Task::RemoveBucket { .. }
        | Task::Forwarded { .. }
        | Task::Expire { .. }
        | Task::Restore { .. }
        | Task::RestoreSiblings { .. }
        | Task::ExpireSiblings { .. }
        | Task::Copied { .. }
        | Task::Repaired { .. }
        | Task::Quarantine { .. }
        | Task::Vacate { .. }
        | Task::Ready { .. }
        | Task::Handed { .. }
        | Task::Note { .. } => return Ok(written()),
    };
    if after.as_ref() != Some(&current) {
        draft.put_hint(store, key, Some(&current), after)?;
    }
    Ok(written())
}

/// The hint that remains after a delivery. The target stays if the hint has changed since it was
/// sent.
fn delivered(stored: &StoredHint, target: NodeId, sent: &Sent) -> Option<StoredHint> {
    let mut stored = stored.clone();
    let all = match (&stored.record, sent) {
        (HintRecord::Lww(record), Sent::Head(head)) => {
            record.head.freshness(head) != Ordering::Greater
        }
        (HintRecord::Siblings { record, .. }, Sent::Siblings(fingerprint)) => {
            record.fingerprint() == *fingerprint
        }
        (HintRecord::Lww(_) | HintRecord::Siblings { .. }, _) => false,
    };
    if all {
        stored.targets.retain(|waiting| *waiting != target);
    }
    (!stored.targets.is_empty()).then_some(stored)
}

/// The hint that remains after a target is replaced by others.
fn rerouted(stored: &StoredHint, from: NodeId, to: &[NodeId]) -> Option<StoredHint> {
    let mut stored = stored.clone();
    stored.targets.retain(|waiting| *waiting != from);
    for target in to {
        if !stored.targets.contains(target) {
            stored.targets.push(*target);
        }
    }
    (!stored.targets.is_empty()).then_some(stored)
}

fn written() -> Answer {
    Answer::Written(Written::default())
}
