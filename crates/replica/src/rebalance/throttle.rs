//! Bounds a move at its origin while the node has clients.
//!
//! The fair queue orders work, but cannot leave a core idle. So a move has a few *slots*. A page
//! holds one while it is in flight, and then for a rest in proportion to its work on this node.
//! That time includes waiting for cores and disks, so a busy machine slows the move by itself.
//!
//! No page holds its slot for longer than the minimum rate allows. A slow disk or a hung source
//! therefore gets more pages in flight, and a page of a few records needs no rest.

use super::stream::PAGE_BYTES;
use crate::fair::Priority;
use std::collections::BTreeMap;

/// A rest is this many times as long as the work.
const REST_FACTOR: u64 = 3;
/// Data is at risk until a rebuild ends, so its rests at most double its duration.
const REBUILD_REST_FACTOR: u64 = 1;

/// How fast a node moves data beside its clients.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The cores of the machine.
    pub cores: usize,
    /// The minimum rate, in bytes a second.
    pub bytes_per_second_min: u64,
    /// That of a rebuild, if it is higher.
    pub rebuild_bytes_per_second_min: u64,
}

/// The slots of the streams that a node receives.
#[derive(Debug, Default)]
pub(crate) struct Slots {
    /// The time until which each taken slot is held, by its number.
    held: BTreeMap<u64, u64>,
    count: u64,
}

/// The slot of a page in flight.
#[derive(Clone, Copy, Debug)]
pub struct Slot {
    number: u64,
    pub(crate) work: Work,
}

/// What a page has cost this node. Times are monotonic.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Work {
    priority: Priority,
    began_ms: u64,
    /// The time spent waiting for other nodes, which bound their own part.
    pub(crate) waited_ms: u64,
    /// The size of the page, whether it was transferred or only compared.
    pub(crate) bytes: usize,
}

impl Limits {
    fn slots(self) -> usize {
        (self.cores / 2).max(2)
    }

    /// The time that these bytes take at the minimum rate.
    fn allowed_ms(self, priority: Priority, bytes: usize) -> u64 {
        let rate = match priority {
            Priority::Rebuild => self.rebuild_bytes_per_second_min,
            Priority::Normal => 0,
        };
        bytes as u64 * 1_000 / rate.max(self.bytes_per_second_min).max(1)
    }

    /// When the rest ends after work that ends now, if `slots` such pages run side by side.
    pub(crate) fn rested_ms(self, work: Work, slots: usize, now_ms: u64) -> u64 {
        let worked_ms = now_ms.saturating_sub(work.began_ms + work.waited_ms);
        let factor = match work.priority {
            Priority::Rebuild => REBUILD_REST_FACTOR,
            Priority::Normal => REST_FACTOR,
        };
        let latest_ms = work.began_ms + self.allowed_ms(work.priority, work.bytes * slots);
        latest_ms.min(now_ms + worked_ms * factor)
    }
}

impl Work {
    pub(crate) fn begin(priority: Priority, bytes: usize, now_ms: u64) -> Self {
        Self {
            priority,
            began_ms: now_ms,
            waited_ms: 0,
            bytes,
        }
    }
}

impl Slots {
    /// The time until a slot is free.
    pub(crate) fn wait_ms(&mut self, limits: Limits, now_ms: u64) -> u64 {
        self.held.retain(|_, until_ms| *until_ms > now_ms);
        let first_ms = self.held.values().min();
        let first_ms = first_ms.filter(|_| self.held.len() >= limits.slots());
        first_ms.map_or(0, |ms| ms - now_ms)
    }

    pub(crate) fn take(&mut self, limits: Limits, priority: Priority, now_ms: u64) -> Slot {
        self.count += 1;
        let allowed_ms = limits.allowed_ms(priority, PAGE_BYTES * limits.slots());
        self.held.insert(self.count, now_ms + allowed_ms);
        Slot {
            number: self.count,
            work: Work::begin(priority, 0, now_ms),
        }
    }

    /// Begins the rest after a page.
    pub(crate) fn release(&mut self, limits: Limits, slot: Slot, now_ms: u64) {
        let until_ms = limits.rested_ms(slot.work, limits.slots(), now_ms);
        self.held.insert(slot.number, until_ms);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: Limits = Limits {
        cores: 2,
        bytes_per_second_min: 4_000_000,
        rebuild_bytes_per_second_min: 16_000_000,
    };

    /// The pages that end in ten seconds, if each takes this long here and at its source.
    fn pages(limits: Limits, bytes: usize, worked_ms: u64, waited_ms: u64) -> usize {
        pages_of(Priority::Normal, limits, bytes, worked_ms, waited_ms)
    }

    fn pages_of(
        priority: Priority,
        limits: Limits,
        bytes: usize,
        worked_ms: u64,
        waited_ms: u64,
    ) -> usize {
        let mut slots = Slots::default();
        let mut in_flight = Vec::<Slot>::new();
        let mut count = 0;
        for now_ms in 0..10_000 {
            let has_ended = |slot: &mut Slot| slot.work.began_ms + worked_ms + waited_ms <= now_ms;
            for mut slot in in_flight.extract_if(.., has_ended) {
                (slot.work.bytes, slot.work.waited_ms) = (bytes, waited_ms);
                slots.release(limits, slot, now_ms);
                count += 1;
            }
            while slots.wait_ms(limits, now_ms) == 0 {
                in_flight.push(slots.take(limits, priority, now_ms));
            }
        }
        count
    }

    #[test]
    fn a_page_rests_in_proportion_to_its_work_on_this_node() {
        assert_eq!(pages(LIMITS, PAGE_BYTES, 10, 0), 500);
        assert_eq!(pages(LIMITS, PAGE_BYTES, 10, 60), 200);
        let large = Limits {
            cores: 16,
            ..LIMITS
        };
        assert_eq!(pages(large, PAGE_BYTES, 10, 0), 2_000);
    }

    #[test]
    fn slow_pages_keep_the_minimum_rate() {
        for (worked_ms, waited_ms) in [(50, 0), (400, 0), (1, 400)] {
            let bytes = pages(LIMITS, PAGE_BYTES, worked_ms, waited_ms) * PAGE_BYTES;
            assert!((38_000_000..42_000_000).contains(&bytes), "{bytes}");
        }
    }

    #[test]
    fn a_rebuild_rests_for_half_of_the_time_at_most_and_keeps_its_minimum_rate() {
        let pages = |worked_ms| pages_of(Priority::Rebuild, LIMITS, PAGE_BYTES, worked_ms, 0);
        assert_eq!([1, 10].map(pages), [10_000, 1_000]);
        for worked_ms in [20, 400] {
            let bytes = pages(worked_ms) * PAGE_BYTES;
            assert!((155_000_000..168_000_000).contains(&bytes), "{bytes}");
        }
    }

    #[test]
    fn a_nearly_empty_page_has_no_rest() {
        assert_eq!(pages(LIMITS, 100, 10, 0), 1_998);
    }
}
