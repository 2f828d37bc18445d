//! The order of `lww` writes whose timestamps are close.
//!
//! A write does not lose to one that was acknowledged before it began. A put that may have been
//! read is not stamped above the delete that follows it, unless a replica has never stored it.
//! [`crate::order`] checks what readers see then.

use super::Oracle;
use crate::sim::machine::Machine;
use crate::sim::world::World;
use annulet_coordinator::lww::write::WriteDone;
use annulet_protocol::level::Level;
use annulet_protocol::limits::SKEW_MS_MAX;
use annulet_protocol::record::{Head, Kind, Version};
use annulet_protocol::time::client::CLOSE_MS;
use annulet_protocol::timestamp::Stamp;
use std::ops::Bound::{Excluded, Unbounded};

impl Oracle {
    /// Records a version that is sent for the first time, and checks it if it replaces another.
    pub(super) fn check_restamp(&mut self, op: u64, head: &Head) {
        let Some(id) = self.pending.get(&op).map(|pending| pending.key) else {
            return;
        };
        let Some(versions) = self.keys.get_mut(&id).map(|key| &mut key.versions) else {
            return;
        };
        let first = versions.iter().find(|(_, (by, _))| *by == op);
        let first = first.map(|(version, _)| *version);
        versions.insert(head.version, (op, head.kind));
        let Some(first) = first.filter(|_| head.kind == Kind::Value) else {
            return;
        };
        let higher = versions.range((Excluded(first), Unbounded));
        let mut others = higher.filter(|(_, (by, _))| *by != op).peekable();
        let future = Stamp::at(head.op.first_sent_ms + SKEW_MS_MAX / 2);
        let passes_deletes = others.peek().is_some()
            && others.all(|(other, (_, kind))| *kind == Kind::Tombstone && other.stamp < future);
        let is_closed = self.marks.get(&id.0).is_some_and(|m| first.stamp <= m.0);
        let was_readable = self.readable.contains(&first) && !self.doubled.contains(&first);
        if passes_deletes && was_readable && !is_closed && !self.unstored.contains(&first) {
            let why = format!("put {op} stored {first:?}, and then passed a delete as {head:?}");
            self.fail("resurrected", why);
        }
    }

    /// Whether `winner` was acknowledged by a quorum before this write began, and the write was
    /// sent with one timestamp and is its client's last of the key.
    fn is_predecessor(&self, op: u64, own: Version, winner: Version) -> bool {
        let pending = self.pending.get(&op);
        let Some((pending, key)) = pending.and_then(|one| Some((one, self.keys.get(&one.key)?)))
        else {
            return false;
        };
        let mut facts = pending.floor.iter();
        let precedes = facts
            .any(|(needs, fact)| fact.fresh.0 == winner && needs.is_majority(key.replica_count));
        let is_rival = |(version, (by, _)): (&Version, &(u64, Kind))| {
            *version != own && version.writer == own.writer && *by >= op
        };
        let is_close = winner.stamp.millis() <= own.stamp.millis() + CLOSE_MS;
        let is_known = key.versions.contains_key(&winner);
        precedes && is_close && is_known && !key.versions.iter().any(is_rival)
    }
}

impl World {
    /// Checks a write that has succeeded.
    pub(crate) fn check_order(&mut self, client: usize, op: u64, done: &WriteDone) {
        let at = &self.clients[client];
        let running = &at.operations[&op];
        let is_ordered =
            matches!(running.machine, Machine::Write(_)) && running.level == Some(Level::Quorum);
        let winner = done.superseded.filter(|_| is_ordered);
        if !winner.is_some_and(|other| self.oracle.is_predecessor(op, done.version, other)) {
            return;
        }
        let why = format!("write {op} loses to an earlier one: {done:?}");
        self.oracle.fail("order", why);
    }
}
