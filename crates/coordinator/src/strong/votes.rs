//! The promises and accepted states that a key's replicas returned, and what they imply.

use crate::client::Core;
use annulet_protocol::ballot::Ballot;
use annulet_protocol::ids::NodeId;
use annulet_protocol::register::message::{Promise, Shown};
use annulet_ring::placement::replicas::Nodes;
use annulet_ring::quorum::Quorum;
use bytes::Bytes;

/// The reply of each replica in the current phase.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Votes {
    list: Vec<(NodeId, Promise)>,
}

impl Votes {
    /// Votes with room for this many replies.
    pub fn with_capacity(replies: usize) -> Self {
        let list = Vec::with_capacity(replies);
        Self { list }
    }

    /// Records a replica's reply, replacing its earlier one.
    pub fn record(&mut self, node: NodeId, promise: Promise) {
        self.forget(node);
        self.list.push((node, promise));
    }

    /// Discards a replica's reply.
    pub fn forget(&mut self, node: NodeId) {
        self.list.retain(|(seen, _)| *seen != node);
    }

    /// Discards all replies.
    pub fn clear(&mut self) {
        self.list.clear();
    }

    /// Whether a replica has replied.
    pub fn has(&self, node: NodeId) -> bool {
        self.list.iter().any(|(seen, _)| *seen == node)
    }

    /// Whether a replica has replied that it has accepted nothing.
    pub fn is_empty_at(&self, node: NodeId) -> bool {
        let mut replies = self.list.iter();
        replies.any(|(seen, promise)| *seen == node && promise.accepted.is_none())
    }

    /// The state accepted under the highest ballot. Given a quorum, it is the last committed state
    /// or a successor of it.
    pub fn highest(&self) -> Option<&Shown> {
        let shown = self.list.iter().filter_map(|(_, p)| p.accepted.as_ref());
        shown.max_by_key(|shown| shown.ballot)
    }

    /// The highest accepted ballot; zero if none.
    pub fn accepted(&self) -> Ballot {
        self.highest().map(|shown| shown.ballot).unwrap_or_default()
    }

    /// The highest promise.
    pub fn promised(&self) -> Ballot {
        let promised = self.list.iter().map(|(_, promise)| promise.promised);
        promised.max().unwrap_or_default()
    }

    /// A competing round in its prepare phase: the highest promise, if it is above every accepted
    /// ballot and is not a reservation.
    pub fn begun(&self) -> Option<Ballot> {
        let promised = Some(self.promised()).filter(|promised| *promised > self.accepted());
        promised.filter(|_| promised != self.next())
    }

    /// The replicas that accepted the highest ballot.
    pub fn holders(&self) -> Nodes {
        let highest = self.accepted();
        let holding = self.list.iter().filter(|(_, p)| accepted(p) == highest);
        holding.map(|(node, _)| *node).collect()
    }

    /// The value accepted under the highest ballot, if a replica sent it.
    pub fn value(&self) -> Option<&Bytes> {
        let highest = self.accepted();
        let shown = self.list.iter().filter_map(|(_, p)| p.accepted.as_ref());
        let mut values = shown.filter(|shown| shown.ballot == highest);
        values.find_map(|shown| shown.value.as_ref())
    }

    /// Records that value after a separate fetch.
    pub fn record_value(&mut self, value: Bytes) {
        let highest = self.accepted();
        let shown = self
            .list
            .iter_mut()
            .filter_map(|(_, p)| p.accepted.as_mut());
        if let Some(shown) = shown.into_iter().find(|shown| shown.ballot == highest) {
            shown.value = Some(value);
        }
    }

    /// Whether a quorum has accepted the highest ballot and promised no later round. That state is
    /// then committed, and no newer one can have been.
    pub fn are_clean(&self, core: &Core, quorum: &Quorum) -> bool {
        quorum.is_met(|node| self.is_clean(core, node))
    }

    /// Whether a replica has accepted the highest ballot and promised no later round. The ballot
    /// reserved with it does not count, because its proposer builds on this same register.
    pub fn is_clean(&self, core: &Core, node: NodeId) -> bool {
        let highest = self.accepted();
        let shown = self.list.iter().find(|(seen, _)| *seen == node);
        shown.is_some_and(|(_, promise)| {
            let Promise {
                promised,
                accepted: shown,
            } = promise;
            let next = shown.as_ref().and_then(|shown| shown.next);
            let open = *promised > highest && next != Some(*promised);
            let trusted = fault!(core, PromisesIgnored)
                || fault!(core, ReservationStretched) && Some(*promised) <= self.next();
            accepted(promise) == highest && (!open || trusted)
        })
    }

    /// The ballot reserved with the newest state, if any reply has one.
    fn next(&self) -> Option<Ballot> {
        let highest = self.accepted();
        let shown = self.list.iter().filter_map(|(_, p)| p.accepted.as_ref());
        let newest = shown.filter(|shown| shown.ballot == highest);
        newest.filter_map(|shown| shown.next).max()
    }
}

/// Whether a reply matches its checksums, and has the log if that is needed.
pub(super) fn is_sound(promise: &Promise, bucket: u32, key: &[u8], needs_log: bool) -> bool {
    promise.accepted.as_ref().is_none_or(|shown| {
        let value = shown.value.as_ref();
        let register = match shown.register() {
            Some(register) => register.verify(bucket, key).is_ok(),
            None => !needs_log && shown.head.verify(bucket, key).is_ok(),
        };
        let value = value.is_none_or(|v| shown.head.verify_value(bucket, key, v).is_ok());
        register && value && shown.ballot <= promise.promised
    })
}

fn accepted(promise: &Promise) -> Ballot {
    let shown = promise.accepted.as_ref();
    shown.map(|shown| shown.ballot).unwrap_or_default()
}
