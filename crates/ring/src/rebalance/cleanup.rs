//! Ends a bucket move once every member has drained, and an erasure once every member of its
//! regions has confirmed it.
//!
//! A node's confirmation stays true, so the controller collects them over many passes. In a large
//! cluster, the nodes are never all up at once.

use crate::metadata::after;
use annulet_protocol::erasure::{Cleanup, Erased, Erasure};
use annulet_protocol::ids::{ChangeId, NodeId};
use annulet_protocol::limits::BUCKET_CHANGES_MAX;
use annulet_protocol::metadata::{BucketChange, BucketGone, CopiesOver, EpochRecord};
use annulet_protocol::view::{Member, MemberState, View};
use std::collections::BTreeMap;

/// The progress that the members have reported.
#[derive(Clone, Debug, Default)]
pub(super) struct Confirmations {
    /// A forced reconfiguration reuses epoch numbers.
    generation: u64,
    nodes: BTreeMap<NodeId, Cleanup>,
}

/// Whether a view has a bucket move or an unfinished erasure.
pub fn is_under_way(view: &View) -> bool {
    view.bucket_move().is_some() || view.erasures().iter().any(|one| !one.is_finished)
}

/// The epoch of the bucket move, if all its partitions have switched and the nodes are draining.
pub fn draining(view: &View) -> Option<u64> {
    let moving = view.bucket_move()?;
    (moving.pending(view.table.partitions) == 0).then_some(moving.epoch)
}

/// Whether a member's confirmation is awaited. A joining node has no data, and a lost one no say.
pub fn is_awaited(member: &Member) -> bool {
    matches!(member.state, MemberState::Active | MemberState::Leaving)
}

/// What a member with this progress has yet to confirm: the epoch of the move, and that of its
/// oldest unfinished erasure.
pub fn unconfirmed(view: &View, member: &Member, done: Cleanup) -> impl Iterator<Item = u64> {
    let drain = draining(view).filter(|epoch| done.drained < *epoch);
    let erasures = view.erasures().iter();
    let erasures = erasures.filter(|one| one.is_due_in(&member.region) && done.erased < one.epoch);
    let epochs = drain.into_iter().chain(erasures.map(|one| one.epoch).min());
    let is_awaited = is_awaited(member);
    epochs.filter(move |_| is_awaited)
}

impl Confirmations {
    /// Takes the reports of a pass.
    pub(super) fn record(&mut self, view: &View, reports: &BTreeMap<NodeId, CopiesOver>) {
        if self.generation != view.tip.generation || !is_under_way(view) {
            self.generation = view.tip.generation;
            self.nodes.clear();
        }
        for (node, report) in reports.iter().filter(|(_, report)| report.is_of(view)) {
            let known = self.nodes.entry(*node).or_default();
            known.drained = known.drained.max(report.cleanup.drained);
            known.erased = known.erased.max(report.cleanup.erased);
        }
    }

    /// The members that have yet to confirm something. Those that have to drain come first, because
    /// an erasure takes much longer.
    pub(super) fn awaited<'a>(&'a self, view: &'a View) -> impl Iterator<Item = NodeId> + 'a {
        let epoch = draining(view);
        let members = || view.members.iter().filter(|member| is_awaited(member));
        let drains = move |member: &&Member| epoch > Some(self.of(member).drained);
        let erases = move |member: &&Member| {
            let mut erasures = view.erasures().iter();
            !drains(member) && erasures.any(|erasure| self.has_to_erase(member, erasure))
        };
        let awaited = members().filter(drains).chain(members().filter(erases));
        awaited.map(|member| member.id)
    }

    /// The record that ends what all members have confirmed, if there is any.
    pub(super) fn next_record(&self, view: &View, change: ChangeId) -> Option<EpochRecord> {
        let members = || view.members.iter().filter(|member| is_awaited(member));
        let is_erased = |erasure: &&Erasure| {
            !erasure.is_finished && !members().any(|member| self.has_to_erase(member, erasure))
        };
        let erased = view.erasures().iter().filter(is_erased);
        let erased = erased.map(|erasure| {
            BucketChange::Erased(Erased {
                epoch: erasure.epoch,
            })
        });
        let mut buckets: Vec<_> = erased.take(BUCKET_CHANGES_MAX - 1).collect();
        if let Some(moving) = view.bucket_move()
            && draining(view).is_some()
            && members().all(|member| self.of(member).drained >= moving.epoch)
        {
            let number = moving.target.number;
            buckets.push(BucketChange::EndMove(BucketGone { number }));
        }
        (!buckets.is_empty()).then(|| EpochRecord {
            buckets,
            ..after(view, change)
        })
    }

    fn of(&self, member: &Member) -> Cleanup {
        self.nodes.get(&member.id).copied().unwrap_or_default()
    }

    fn has_to_erase(&self, member: &Member, erasure: &Erasure) -> bool {
        erasure.is_due_in(&member.region) && self.of(member).erased < erasure.epoch
    }
}
