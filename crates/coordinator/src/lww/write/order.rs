//! Decides whether a write that has met a higher version must be stamped again.
//!
//! That version may have come before the call, from a client whose clock is ahead. Or it may be a
//! reaction to this very write. Each replica says whether it has ever stored the write:
//!
//! - If a majority has, the write is above every one that had finished before it. It succeeds.
//! - If a majority never will, no quorum read can have returned it. It is stamped again.
//! - Until the replies decide, it waits, but not for a replica that is down. In doubt it is stamped
//!   again, which loses no write.
//!
//! If a replica does not know, [`restamp`](super::restamp) decides from the timestamps.

use super::{Change, WriteDone, WriteOperation};
use crate::Effects;
use crate::attempts::{ReplicaState, late_us};
use crate::client::{Core, Now};
use crate::policy::peers::UNRESPONSIVE_US;
use crate::time::own_writes::Successor;
use annulet_protocol::ids::NodeId;
use annulet_protocol::level::Level;
use annulet_protocol::message::{WasStored, Written};
use annulet_protocol::record::Version;
use annulet_ring::quorum::{Quorum, Side};

/// A write that waits for a later one of its client checks after this fraction of the time so far.
const POLL_DIVISOR: u64 = 4;

/// The replies that report a higher version, and the wait for more. Times are monotonic.
#[derive(Clone, Debug, Default)]
pub(super) struct Order {
    pub(super) superseded: Vec<(NodeId, Written)>,
    since_ms: Option<u64>,
    pub(super) wake_ms: Option<u64>,
}

enum Verdict {
    Succeed,
    /// Until this time.
    Wait(u64),
    Restamp,
    Unknown,
}

impl WriteOperation {
    /// Call it once the quorum is met. Returns `false` if the write is to succeed as it is.
    pub(super) fn ensure_order(
        &mut self,
        core: &mut Core,
        now: Now,
        effects: &mut Effects<WriteDone>,
    ) -> bool {
        let (Change::Record(_), Some(winner)) = (&self.change, self.superseded) else {
            return false;
        };
        if self.restamps.is_disabled || self.restamps.is_above_quorum {
            return false;
        }
        let since_ms = *self.order.since_ms.get_or_insert(now.mono_ms);
        let successor = self.successor(core);
        match (self.judge(core, now, winner, since_ms), successor) {
            (Verdict::Unknown, _) => {
                return self.overtake_by_timestamps(core, now, winner, effects);
            }
            (Verdict::Succeed, _) | (_, Successor::Succeeded) => return false,
            (Verdict::Wait(until_ms), _) => self.order.wake_ms = Some(until_ms),
            // It must not pass that write, and has not won until that one has.
            (Verdict::Restamp, Successor::InFlight) => {
                let pause_ms = (now.mono_ms - since_ms) / POLL_DIVISOR;
                self.order.wake_ms = Some(now.mono_ms + pause_ms + 1);
            }
            (Verdict::Restamp, Successor::None | Successor::Unsent) => {
                self.restamps.is_above_quorum = true;
                self.restamp(core, now, winner.stamp, effects);
            }
        }
        true
    }

    pub(super) fn successor(&self, core: &Core) -> Successor {
        let own_writes = &core.clock.own_writes;
        own_writes.successor(self.ctx.key_id, self.ctx.op.sequence)
    }

    fn judge(&self, core: &Core, now: Now, winner: Version, since_ms: u64) -> Verdict {
        let Some(majority) = self.majority() else {
            return Verdict::Unknown;
        };
        let replies = || self.order.superseded.iter();
        let reply = |node| {
            replies()
                .find(|(from, _)| *from == node)
                .map(|(_, one)| one)
        };
        let was_stored = |node| match reply(node) {
            Some(written) => written.was_stored,
            None => self.taken.contains(&node).then_some(WasStored::Yes),
        };
        let is_ahead = self.is_ahead(core, now, winner.stamp);
        if majority.is_met(|node| was_stored(node) == Some(WasStored::Yes)) {
            // A version from the future would hide the write, even from a single replica.
            return if is_ahead {
                Verdict::Unknown
            } else {
                Verdict::Succeed
            };
        }
        let may_be_stored = majority.is_possible(|node| was_stored(node) == Some(WasStored::No));
        let is_unknown =
            |written: &Written| matches!(written.was_stored, None | Some(WasStored::Unsure));
        if may_be_stored && replies().any(|(_, written)| is_unknown(written)) {
            return Verdict::Unknown;
        }
        // A delayed write need not undo the writes that were clearly made during the delay.
        let is_later = |node| {
            let version = reply(node).and_then(|written| written.superseded);
            version.is_some_and(|version| self.is_during_call(core, now, version.stamp))
        };
        if !is_ahead && self.quorum.is_met(is_later) {
            return Verdict::Succeed;
        }
        let until_ms = |node| {
            let until_ms = since_ms + self.patience_ms(core, now, node, since_ms)?;
            (now.mono_ms < until_ms).then_some(until_ms)
        };
        let may_decide =
            |node| was_stored(node) == Some(WasStored::Yes) || until_ms(node).is_some();
        match self.replicas.nodes().filter_map(until_ms).min() {
            Some(until_ms) if majority.is_met(may_decide) => Verdict::Wait(until_ms),
            _ => Verdict::Restamp,
        }
    }

    /// A quorum that overlaps every earlier write, and that every read needs. During a
    /// move those are the current ones. `None` if the level promises no order.
    pub(super) fn majority(&self) -> Option<Quorum> {
        let mut replicas = self.ctx.replicas();
        replicas.next = None;
        let level = match self.ctx.level {
            Level::One | Level::Available => return None,
            Level::Explicit { write, .. } if 2 * usize::from(write) <= replicas.count() => {
                return None;
            }
            Level::Explicit { .. } | Level::All => Level::Quorum,
            level @ (Level::Quorum | Level::LocalQuorum | Level::EachQuorum) => level,
        };
        self.ctx.quorum_at(level, Side::Write, &replicas).ok()
    }

    /// How long to wait for a replica's reply, if at all. It is judged beside those that have
    /// replied, because a stall of the client or its network makes all of them look bad.
    fn patience_ms(&self, core: &Core, now: Now, node: NodeId, since_ms: u64) -> Option<u64> {
        let replica = self.replicas.iter().find(|one| one.node == node)?;
        let replied = || {
            self.replicas
                .iter()
                .filter(|one| self.taken.contains(&one.node))
        };
        let is_over = matches!(replica.state, ReplicaState::Done | ReplicaState::Lost);
        let is_down = replica.was_down && replied().all(|other| !other.was_down);
        if is_over || replica.absent || is_down {
            return None;
        }
        let average_us = core.peers.average_us(Side::Write, node, now.mono_ms);
        let patience_ms = (UNRESPONSIVE_US + late_us(average_us.unwrap_or(0))) / 1_000;
        Some(patience_ms.min(self.ctx.deadline_ms.saturating_sub(since_ms) / 2))
    }
}
