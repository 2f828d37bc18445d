//! Stamps a write again when an earlier event with a higher timestamp would discard it.
//!
//! After the clocks of most nodes were ahead, future timestamps remain in versions and in the
//! `closed` marks of ranges. The expiry time stays as it was, in cluster time.
//!
//! Where the replies cannot [tell](super::order) whether a higher version came before the write,
//! the timestamps decide. A recent tombstone may then be a reaction to this very put, so the put
//! passes it only if no node has stored the put. Replies do not say whether the higher version is a
//! tombstone, so the put may have to read its header.
//!
//! A put that cannot pass a tombstone fails, because that may be an earlier delete.

use super::{Change, Fallbacks, Order, WriteDone, WriteOperation};
use crate::attempts::ReplicaState;
use crate::client::{Core, Now};
use crate::error::{Error, ErrorKind};
use crate::steps::Steps;
use crate::time::own_writes::Successor;
use crate::{Attempt, Effects, Response};
use annulet_protocol::ids::NodeId;
use annulet_protocol::level::Level;
use annulet_protocol::limits::SKEW_MS_MAX;
use annulet_protocol::message::{Answer, Operation, Read};
use annulet_protocol::record::{Kind, Version};
use annulet_protocol::time::client::CLOSE_MS;
use annulet_protocol::timestamp::Stamp;
use annulet_ring::placement::replicas::Nodes;

/// The most times that one write is stamped again. Each replica may have a different mark.
const RESTAMPS_MAX: u8 = 4;
const FROM_THE_FUTURE: &str = "the key has a timestamp in the future, left by clocks that were \
                               ahead, and this write could not be ordered after it: retry the \
                               write";

/// How often a write has been stamped again, and what it knows about a higher version.
#[derive(Clone, Debug, Default)]
pub(super) struct Restamps {
    count: u8,
    pub(super) is_disabled: bool,
    /// It is above every version that its quorum held, so a higher one is a concurrent write.
    pub(super) is_above_quorum: bool,
    /// A replica has stored it, or a hint was sent.
    pub(super) may_be_readable: bool,
    pub(super) lookup: Option<Box<Lookup>>,
}

/// The read that finds out whether a higher version is a tombstone.
#[derive(Clone, Debug)]
pub(super) struct Lookup {
    /// The highest version that the quorum reported.
    version: Version,
    /// The kind of that version, or the version that has replaced it and its kind.
    found: Option<(Version, Kind)>,
    unanswered: Vec<(NodeId, Attempt)>,
    /// The end of the wait for these replies and for lagging replicas, by the monotonic clock.
    until_ms: u64,
}

impl Restamps {
    /// Whether this message is a lookup that has no reply yet.
    pub(super) fn awaits(&self, from: (NodeId, Attempt)) -> bool {
        let lookup = self.lookup.as_ref();
        lookup.is_some_and(|lookup| lookup.unanswered.contains(&from))
    }

    pub(super) fn next_wake_ms(&self) -> Option<u64> {
        self.lookup.as_ref().map(|lookup| lookup.until_ms)
    }
}

impl WriteOperation {
    /// Starts over if `winner` may have been written before this call. Returns `false` if the write
    /// is to succeed as it is.
    pub(super) fn overtake_by_timestamps(
        &mut self,
        core: &mut Core,
        now: Now,
        winner: Version,
        effects: &mut Effects<WriteDone>,
    ) -> bool {
        let Change::Record(record) = &self.change else {
            return false;
        };
        let ctx = &self.ctx;
        let own = record.head.version;
        let is_future = |stamp| ctx.is_future(core, now, stamp);
        let is_own_successor = winner.writer == own.writer
            && is_future(own.stamp)
            && core.clock.is_overtaken(ctx.key_id, ctx.op.sequence);
        let overtakes = if is_future(winner.stamp) {
            !is_own_successor
        } else {
            // A delayed write must not undo one that was clearly made during the delay, nor a
            // later write of its own client.
            !self.is_during_call(core, now, winner.stamp) && self.successor(core) == Successor::None
        };
        if !overtakes {
            return false;
        }
        let is_put = record.head.kind == Kind::Value;
        // If the client's clock was set back during the call, a reaction to the put looks like a
        // future version too.
        let may_be_reaction =
            !is_future(winner.stamp) || winner.stamp.millis() <= ctx.op.first_sent_ms + SKEW_MS_MAX;
        let may_undo_delete = is_put && may_be_reaction && !fault!(core, RestampedBlindly);
        let found = self.restamps.lookup.as_ref().and_then(|one| one.found);
        let is_value = found == Some((winner, Kind::Value));
        let is_unread = self.may_be_unread() && !self.replicas.any_in_flight();
        if may_undo_delete && !is_value && !is_unread {
            return self.await_lookup(core, now, winner, effects);
        }
        self.restamps.is_above_quorum = true;
        self.restamp(core, now, winner.stamp, effects);
        true
    }

    /// Whether every replica has reported a higher version without storing the write, or still may.
    fn may_be_unread(&self) -> bool {
        let may_report =
            |state| matches!(state, ReplicaState::Done | ReplicaState::InFlight { .. });
        let mut replicas = self.replicas.iter();
        !self.uncertain && !self.restamps.may_be_readable && replicas.all(|o| may_report(o.state))
    }

    /// Waits while the put may still get to pass `winner`. Returns `false` once it has lost.
    fn await_lookup(
        &mut self,
        core: &mut Core,
        now: Now,
        winner: Version,
        effects: &mut Effects<WriteDone>,
    ) -> bool {
        let Some(lookup) = &self.restamps.lookup else {
            self.begin_lookup(now, winner, effects);
            return true;
        };
        let is_in_time = now.mono_ms < lookup.until_ms;
        let why = if lookup.found.is_some() {
            let is_prompt = |(node, _)| !core.peers.is_down(node);
            if is_in_time && self.replicas.outstanding().all(is_prompt) && self.may_be_unread() {
                return true;
            }
            if self.is_ahead(core, now, winner.stamp) {
                FROM_THE_FUTURE
            } else if self.majority().is_some() {
                "the key was deleted at about the same time, and a replica cannot tell whether \
                 that was before this put: retry the write"
            } else {
                return false;
            }
        } else if is_in_time && !lookup.unanswered.is_empty() {
            return true;
        } else {
            "the key has a version with a higher timestamp, and no replica returned it, so this \
             write could not be ordered: retry the write"
        };
        // These levels promise no order, and must stay writable.
        if matches!(self.ctx.level, Level::One | Level::Available) {
            return false;
        }
        self.end(core, Err(Error::new(ErrorKind::Unavailable, why)), effects);
        true
    }

    /// Whether no client with the right time can have given this timestamp yet.
    pub(super) fn is_ahead(&self, core: &Core, now: Now, stamp: Stamp) -> bool {
        stamp.millis() > self.stamp_ms().max(self.ctx.steady_ms(core, now)) + CLOSE_MS
    }

    /// Whether this timestamp was clearly given after the write's own, and is not ahead.
    pub(super) fn is_during_call(&self, core: &Core, now: Now, stamp: Stamp) -> bool {
        (self.stamp_ms() + CLOSE_MS + 1..=self.ctx.steady_ms(core, now)).contains(&stamp.millis())
    }

    fn stamp_ms(&self) -> u64 {
        let head = self.change.head();
        head.map_or(0, |own| own.version.stamp.millis())
    }

    fn begin_lookup(&mut self, now: Now, version: Version, effects: &mut Effects<WriteDone>) {
        let read = Read {
            head_only: true,
            ..Read::new(self.ctx.bucket().number, self.ctx.key.clone())
        };
        let mut unanswered = Vec::new();
        for node in Nodes::from_iter(self.replicas.nodes()) {
            let attempt = self.replicas.name();
            unanswered.push((node, attempt));
            self.push(node, attempt, Operation::Read(read.clone()), now, effects);
        }
        let half_left_ms = self.ctx.deadline_ms.saturating_sub(now.mono_ms) / 2;
        self.restamps.lookup = Some(Box::new(Lookup {
            version,
            found: None,
            unanswered,
            until_ms: now.mono_ms + half_left_ms.max(1),
        }));
    }

    /// Takes the reply to a lookup. A replica that lacks the version is ignored.
    pub(super) fn take_lookup(
        &mut self,
        core: &mut Core,
        now: Now,
        from: (NodeId, Attempt),
        response: &Response,
    ) {
        let Some(lookup) = &mut self.restamps.lookup else {
            return;
        };
        lookup.unanswered.retain(|other| *other != from);
        if let Ok(Answer::FoundHead(head)) = response
            && head.version >= lookup.version
        {
            lookup.found = Some((head.version, head.kind));
            lookup.unanswered.clear();
            core.clock.observe(self.ctx.key_id, head.version.stamp, now);
            self.superseded = self.superseded.max(Some(head.version));
        }
    }

    /// Whether a new timestamp would get the write past this `closed` mark.
    pub(super) fn is_below(&self, closed: Stamp) -> bool {
        let head = self.change.head().filter(|_| !self.completed);
        !self.restamps.is_disabled && head.is_some_and(|head| head.newest() <= closed)
    }

    pub(super) fn take_new_stamp(&mut self, core: &mut Core, now: Now) {
        let (key_id, sequence) = (self.ctx.key_id, self.ctx.op.sequence);
        let stamp = core.clock.next_renewal_stamp(key_id, sequence, now);
        self.change.restamp(&self.ctx, stamp);
        if self.is_own_write() {
            core.clock.own_writes.pass(key_id);
        }
    }

    /// Whether it takes part in the order of its client's puts and deletes.
    pub(super) fn is_own_write(&self) -> bool {
        matches!(self.change, Change::Record(_)) && !self.restamps.is_disabled
    }

    /// Sends the write to all replicas again, with a timestamp above `above`.
    pub(super) fn restamp(
        &mut self,
        core: &mut Core,
        now: Now,
        above: Stamp,
        effects: &mut Effects<WriteDone>,
    ) {
        self.uncertain = self.may_be_stored();
        let key_id = self.ctx.key_id;
        let sequence = self.ctx.op.sequence;
        core.clock.observe(key_id, above, now);
        // A client's writes of one key must keep the order of its calls.
        if self.restamps.count == RESTAMPS_MAX || core.clock.is_overtaken(key_id, sequence) {
            let error = Error::new(ErrorKind::Unavailable, FROM_THE_FUTURE);
            return self.end(core, Err(error), effects);
        }
        self.restamps.count += 1;
        self.restamps.lookup = None;
        self.order = Order::default();
        self.take_new_stamp(core, now);
        self.fallbacks = Fallbacks::default();
        self.superseded = None;
        self.taken.clear();
        self.replicas.restart(self.ctx.replicas().all());
        self.send_all(core, now, effects);
    }
}
