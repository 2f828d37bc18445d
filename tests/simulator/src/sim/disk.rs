//! Syncs on a simulated node, and the answers that wait for them.

use super::server::Parked;
use super::world::{Event, World};
use annulet_protocol::message::Answer;
use annulet_replica::storage::durability::SyncPoint;
use annulet_replica::storage::memory::Mark;
use rand::RngExt;

impl World {
    pub(crate) fn sync_due(&mut self, server: usize, life: u32) {
        if self.servers[server].life == life {
            self.begin_sync(server);
        }
    }

    pub(crate) fn begin_sync(&mut self, server: usize) {
        let now_us = self.now_us;
        let at = &mut self.servers[server];
        if at.syncing {
            at.sync_again = true;
            return;
        }
        at.syncing = true;
        let mark = at.store.mark();
        let point = at.last_point;
        let life = at.life;
        let slow = if at.slow_disk_until_us > now_us {
            20
        } else {
            1
        };
        let took_us = self.rng.random_range(100..=self.scenario.sync_us_max) * slow;
        self.schedule(
            took_us,
            Event::SyncDone {
                server,
                life,
                mark,
                point,
            },
        );
    }

    pub(crate) fn sync_done(&mut self, server: usize, life: u32, mark: Mark, point: SyncPoint) {
        let at = &mut self.servers[server];
        if at.life != life {
            return;
        }
        at.store.sync_to(mark);
        at.gate.synced(point);
        at.syncing = false;
        let again = std::mem::take(&mut at.sync_again);
        self.metadata_synced(server, mark);
        if self.servers[server].life != life {
            return;
        }
        self.release(server);
        // If the node crashed while answering, its life has changed.
        if again && self.servers[server].life == life {
            self.begin_sync(server);
        }
    }

    /// Sends the parked answers whose sync has completed.
    pub(crate) fn release(&mut self, server: usize) {
        let at = &mut self.servers[server];
        let parked = std::mem::take(&mut at.parked);
        let gate = &at.gate;
        let (open, closed): (Vec<_>, Vec<_>) =
            parked.into_iter().partition(|p| gate.is_open(p.point));
        self.servers[server].parked = closed;
        for Parked {
            from,
            epoch,
            results,
            ..
        } in open
        {
            let wrote = results.iter().any(has_written);
            self.answer(server, from, epoch, results);
            let crash = wrote && self.rng.random_bool(self.crash_after_ack());
            if crash && self.may_crash_after_ack(server) {
                let delay_us = self.rng.random_range(0..3_000);
                self.schedule(delay_us, Event::CrashNow { server });
            }
        }
    }

    /// Records coverage of whether the answers to a request wait for a sync.
    pub(crate) fn record_waiting(&mut self, server: usize, parked: &Parked) {
        let at = &self.servers[server];
        let wrote = parked.results.iter().any(has_written);
        let name = match (at.gate.is_open(parked.point), wrote) {
            (false, true) => "write_waited",
            (false, false) => "read_waited",
            (true, true) if at.store.unsynced() > 0 => "async_answered_unsynced",
            (true, _) => return,
        };
        self.coverage.hit("barrier", name);
    }
}

/// Whether an answer reports that something was stored.
fn has_written(answer: &Answer) -> bool {
    match answer {
        Answer::Written(_) | Answer::DotAssigned(_) | Answer::Accepted(_) => true,
        // Only a promise to a prepare counts. A register read is answered without the log.
        Answer::Promise(promise) => {
            let accepted = promise.accepted.as_ref();
            accepted.is_none_or(|accepted| accepted.log.is_some())
        }
        _ => false,
    }
}
