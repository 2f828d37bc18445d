//! Stamps a write again when an earlier event with a higher timestamp would discard it.
//!
//! Another client may have written the key in the same millisecond, or with a clock that is
//! slightly ahead. After the clocks of most nodes were ahead, future timestamps also remain in
//! versions and in the `closed` marks of ranges. The expiry time stays as it was, in cluster time.

use super::{Change, Fallbacks, WriteDone, WriteOperation};
use crate::Effects;
use crate::client::{Core, Now};
use crate::error::{Error, ErrorKind};
use annulet_protocol::clock::Stamp;
use annulet_protocol::time::client::CLOSE_MS;

/// The most times that one write is stamped again. Each replica may have a different mark.
const RESTAMPS_MAX: u8 = 4;

/// How often a write has been stamped again, and why.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Restamps {
    count: u8,
    /// It is above every version that its quorum held, so a higher one is a concurrent write.
    is_above_quorum: bool,
}

impl WriteOperation {
    /// Starts over if the quorum holds a higher version that may have been written before this
    /// call. Returns whether it does.
    pub(super) fn overtake_earlier_version(
        &mut self,
        core: &mut Core,
        now: Now,
        effects: &mut Effects<WriteDone>,
    ) -> bool {
        let (Change::Record(record), Some(winner)) = (&self.change, self.superseded) else {
            return false;
        };
        let (start, own) = (&self.start, record.head.version);
        let is_future = |stamp| start.is_future(core, now, stamp);
        let is_own_successor = winner.writer == own.writer
            && is_future(own.stamp)
            && core.clock.is_overtaken(start.hash, start.op.sequence);
        let overtakes = match is_future(winner.stamp) {
            true => !is_own_successor,
            // A delayed write must not undo one that was clearly made during the delay, nor a
            // later write of its own client.
            false => {
                let during_call = own.stamp.millis() + CLOSE_MS + 1..=core.clock.corrected_ms(now);
                !during_call.contains(&winner.stamp.millis())
                    && !core.clock.yields_within_skew
                    && core.clock.is_latest(start.hash, start.op.sequence)
            }
        };
        if self.restamps.is_above_quorum || !overtakes {
            return false;
        }
        self.restamps.is_above_quorum = true;
        self.restamp(core, now, winner.stamp, effects);
        true
    }

    /// Whether a new timestamp would get the write past this `closed` mark.
    pub(super) fn is_below(&self, closed: Stamp) -> bool {
        let head = self.change.head().filter(|_| !self.completed);
        head.is_some_and(|head| head.newest() <= closed)
    }

    /// Sends the write to all replicas again, with a timestamp above `above`.
    pub(super) fn restamp(
        &mut self,
        core: &mut Core,
        now: Now,
        above: Stamp,
        effects: &mut Effects<WriteDone>,
    ) {
        self.uncertain |=
            self.is_taken() || self.owners.any_in_flight() || self.holders.any_asked();
        let (hash, sequence) = (self.start.hash, self.start.op.sequence);
        core.clock.observe(hash, above, now);
        // A client's writes of one key must keep the order of its calls.
        if self.restamps.count == RESTAMPS_MAX || core.clock.is_overtaken(hash, sequence) {
            let why = "the key has a timestamp in the future, left by clocks that were ahead, and \
                       this write could not be ordered after it: retry the write";
            return self.fail(Error::new(ErrorKind::Unavailable, why), effects);
        }
        self.restamps.count += 1;
        let stamp = core.clock.mint(hash, sequence, now);
        self.change.restamp(&self.start, stamp);
        (self.holders, self.superseded) = (Fallbacks::default(), None);
        self.taken.clear();
        self.owners.restart(self.start.owners().all());
        self.send_all(now, effects);
    }
}
