//! Stores the [forwarding hints](crate::hints::forward) that a write asks for.

use super::draft::Draft;
use super::{Admitted, Mutation, Replica, RequestContext};
use crate::hints::forward::queue::{Destination, HEADER_BYTES, Queued};
use annulet_protocol::message::Source;
use annulet_ring::placement::replicas::ReplicaSet;

impl Replica {
    /// Adds the hints for a write that has been accepted.
    pub(super) fn forward(
        &self,
        context: RequestContext<'_>,
        admitted: &Admitted<'_>,
        draft: &mut Draft,
    ) {
        let (source, value_bytes) = match admitted.mutation {
            Mutation::Write(write) if write.forward => (write.source, write.record.value.len()),
            Mutation::Merge(merge) if merge.forward => (merge.source, merge.record.len()),
            Mutation::Touch(touch) if touch.forward => (Source::FirstHand, 0),
            _ => return,
        };
        let Some(place) = admitted.place else { return };
        let view = context.view;
        let key = &admitted.storage_key;
        let replicas = ReplicaSet::of(view, place.bucket, place.hash);
        let own = replicas.region_of(self.node);
        let mut add = |destination| {
            let hint = Queued {
                record_bytes: (key.len() + HEADER_BYTES + value_bytes) as u64,
                ..Queued::new(destination, context.stamp, key)
            };
            draft.put_note(
                &hint.key(self.incarnation),
                Some(key),
                self.is_durable(place),
            );
            draft.forwarded.push(hint);
        };
        for (region, table) in view.table.regions.iter().enumerate() {
            let mut others = replicas.in_region(region).filter(|node| *node != self.node);
            match (source == Source::Handoff, own == Some(region)) {
                (true, true) => others.map(Destination::Node).for_each(&mut add),
                (false, false) if others.next().is_some() => {
                    add(Destination::region(&table.region))
                }
                _ => {}
            }
        }
        if self.is_durable(place) {
            draft.touched.push(place.hash);
        }
    }
}
