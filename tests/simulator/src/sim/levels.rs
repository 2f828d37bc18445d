//! Which quorums overlap, and which nodes must not answer a read alone. The arithmetic is
//! reimplemented here, so that a mistake in the client core is detected.

use super::machine::Step;
use super::world::{World, key_bytes};
use annulet_protocol::level::Level;
use annulet_protocol::siblings::Siblings;
use annulet_ring::placement::replicas::ReplicaSet;

/// Maximum number of simulated regions.
pub(crate) const REGIONS_MAX: usize = 3;

/// Number of a key's replicas in each region.
pub(crate) type PerRegion = [u8; REGIONS_MAX];

/// The minimum number of a key's replicas that answered, or that hold a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Needs {
    /// Across all regions.
    pub(crate) total: u8,
    /// In each region.
    pub(crate) regions: PerRegion,
    /// Whether this is a read at `one`, which trusts one replica even during a move. That replica
    /// may have a stale view, and the record that it returns may exist nowhere else.
    pub(crate) alone: bool,
}

/// Which number of an explicit level counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Side {
    Read,
    Write,
}

impl Needs {
    /// The replicas that a level requires, or `None` if there are too few.
    pub(crate) fn of(level: Level, side: Side, replicas: PerRegion, home: usize) -> Option<Self> {
        let all: u8 = replicas.iter().sum();
        let of_all = |total| Self {
            total,
            regions: [0; REGIONS_MAX],
            alone: false,
        };
        let needs = match level {
            Level::One => Self {
                alone: side == Side::Read,
                ..of_all(1)
            },
            // Fallback nodes suffice, so this level guarantees nothing about replicas.
            Level::Available => of_all(0),
            Level::Quorum => of_all(all / 2 + 1),
            Level::All => of_all(all),
            Level::Explicit { read, write } => of_all(match side {
                Side::Read => read,
                Side::Write => write,
            }),
            Level::LocalQuorum => {
                // Clients outside a bucket's home regions use the first of them.
                let first = replicas.iter().position(|count| *count > 0);
                let home = first.filter(|_| replicas[home] == 0).unwrap_or(home);
                let mut needs = of_all(0);
                needs.regions[home] = replicas[home] / 2 + 1;
                needs
            }
            Level::EachQuorum => {
                let mut needs = of_all(0);
                for (need, replicas) in needs.regions.iter_mut().zip(replicas) {
                    *need = if replicas == 0 { 0 } else { replicas / 2 + 1 };
                }
                needs
            }
        };
        (needs.total <= all).then_some(needs)
    }

    /// How many replicas hold the result of a read at this level: the lesser of the number that
    /// answered, for a read on which all agreed, and the number that read repair wrote to. No
    /// replica has to hold the result of a read at `one`.
    pub(crate) fn held_after_read(self, replicas: PerRegion) -> Self {
        if self.alone {
            return Self {
                total: 0,
                alone: false,
                ..self
            };
        }
        let held = |need: u8, replicas: u8| need.min((replicas + 1).saturating_sub(need));
        let mut regions = self.regions;
        for (need, replicas) in regions.iter_mut().zip(replicas) {
            *need = held(*need, replicas);
        }
        Self {
            total: held(self.total, replicas.iter().sum()),
            regions,
            alone: false,
        }
    }

    /// Whether the two quorums always intersect, because there are too few replicas for them to be
    /// disjoint.
    pub(crate) fn meets(self, other: Self, replicas: PerRegion) -> bool {
        let least = |needs: Self| needs.total.max(needs.regions.iter().sum());
        let mut regions = self.regions.iter().zip(other.regions).zip(replicas);
        least(self) + least(other) > replicas.iter().sum::<u8>()
            || regions.any(|((one, other), replicas)| one + other > replicas)
    }

    /// Whether these counts per region satisfy the quorum.
    pub(crate) fn is_met(self, held: PerRegion) -> bool {
        held.iter().sum::<u8>() >= self.total
            && held
                .iter()
                .zip(self.regions)
                .all(|(held, need)| *held >= need)
    }

    /// Whether a read under the preference lists of epoch `by` may miss a write under those of
    /// `taken_by`. Newer lists may no longer include the one replica that the read trusts.
    pub(crate) fn may_miss(self, by: u64, taken_by: u64) -> bool {
        self.alone && by < taken_by
    }

    /// Whether this is a majority that has another member besides any one replica.
    pub(crate) fn outlasts_one(self, replicas: PerRegion) -> bool {
        let several = |count: u8| if count > 1 { count } else { 0 };
        let several = Self {
            total: several(self.total),
            regions: self.regions.map(several),
            ..self
        };
        several.is_majority(replicas)
    }

    /// Whether this is a majority overall or in one region. New replicas stream from a majority in
    /// each region.
    pub(crate) fn is_majority(self, replicas: PerRegion) -> bool {
        let all: u8 = replicas.iter().sum();
        let mut regions = self.regions.iter().zip(replicas);
        self.total > all / 2 || regions.any(|(need, replicas)| *need > replicas / 2)
    }
}

impl World {
    /// Checks that no empty or stale read rests only on the new replicas of a moving partition,
    /// which may not have streamed the key yet.
    pub(crate) fn check_newcomers(&mut self, client: usize, op: u64, step: &Step) {
        let needs_replica = match step {
            Step::Read(Ok(done)) => done.head.is_none(),
            Step::SiblingsRead(Ok(done)) => done.record == Siblings::default(),
            Step::Strong(Ok(done)) => done.stale,
            _ => false,
        };
        let at = &self.clients[client];
        let Some(running) = at.operations.get(&op).filter(|_| needs_replica) else {
            return;
        };
        let view = at.core.view();
        let app_call = &running.app_call;
        let Some(bucket) = view.bucket(app_call.bucket.number) else {
            return;
        };
        // Such a miss rests on no reply: a cache may lose any value.
        if running.met_recovery && view.evicts(bucket.number) {
            return;
        }
        let hash = view.hash(bucket.number, &key_bytes(app_call.key));
        let replicas = ReplicaSet::of(view, bucket, hash);
        let mut current = replicas.regions.iter().flat_map(|list| &list.nodes);
        let answered = &running.answered;
        let is_joint = replicas.next.is_some() && !answered.is_empty();
        let by_others = answered.iter().any(|node| !replicas.contains(*node));
        if is_joint && !by_others && !current.any(|node| answered.contains(node)) {
            let why = format!("read {op} relied only on the pending replicas {answered:?}");
            self.oracle.fail("newcomer", why);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consistency_levels_overlap_as_documented() {
        let meets = |write: Level, read: Level, replicas: PerRegion| {
            let write = Needs::of(write, Side::Write, replicas, 0).unwrap();
            let read = Needs::of(read, Side::Read, replicas, 1).unwrap();
            write.meets(read, replicas)
        };
        assert!(meets(Level::Quorum, Level::Quorum, [3, 0, 0]));
        assert!(!meets(Level::One, Level::Quorum, [3, 0, 0]));
        assert!(meets(Level::One, Level::All, [3, 0, 0]));
        assert!(meets(Level::EachQuorum, Level::LocalQuorum, [3, 3, 0]));
        assert!(meets(Level::EachQuorum, Level::Quorum, [3, 3, 0]));
        assert!(!meets(Level::LocalQuorum, Level::LocalQuorum, [3, 3, 0]));
        assert!(!meets(Level::Quorum, Level::LocalQuorum, [3, 3, 0]));
    }

    /// Every possible quorum requirement for these replica counts.
    fn all_of(replicas: PerRegion) -> Vec<Needs> {
        let mut all = Vec::new();
        for regions in (0..=replicas[0]).flat_map(|x| (0..=replicas[1]).map(move |y| [x, y, 0])) {
            let needs = |total| Needs {
                total,
                regions,
                alone: false,
            };
            all.extend((0..=replicas[0] + replicas[1]).map(needs));
        }
        all
    }

    #[test]
    fn quorums_overlap_unless_there_are_two_sets_without_a_common_member() {
        // Disjoint pairs of sets within a region, by their sizes.
        let disjoint = |n: u8| (0..=n).flat_map(move |x| (0..=n - x).map(move |y| (x, y)));
        for replicas in [[1, 0, 0], [3, 0, 0], [2, 1, 0], [3, 3, 0]] {
            let all = all_of(replicas);
            for (one, other) in all.iter().flat_map(|one| all.iter().map(move |o| (one, o))) {
                let are_disjoint = disjoint(replicas[0]).any(|(x0, y0)| {
                    disjoint(replicas[1])
                        .any(|(x1, y1)| one.is_met([x0, x1, 0]) && other.is_met([y0, y1, 0]))
                });
                let meets = one.meets(*other, replicas);
                assert_eq!(
                    meets, !are_disjoint,
                    "{one:?} and {other:?} of {replicas:?}"
                );
            }
        }
    }

    #[test]
    fn read_at_one_gives_no_guarantee_to_later_reads() {
        let replicas = [1, 0, 0];
        let read = |level| Needs::of(level, Side::Read, replicas, 0).unwrap();
        let promises = |level| {
            let held = read(level).held_after_read(replicas);
            held.meets(read(Level::All), replicas)
        };
        assert!(promises(Level::Quorum));
        assert!(!promises(Level::One));
    }
}
