//! Counts the differences between the current and the planned preference lists.

use super::members::Candidates;
use super::{MemberPlan, PlanNode, RegionZones, Transfer, UnusableCapacity, UnusableCause};
use crate::placement::planner::{Present, RegionPlan};
use annulet_protocol::ids::NodeId;
use annulet_protocol::placement::NOBODY;
use std::collections::{BTreeMap, BTreeSet};

/// The differences between two tables. Nodes are identified by their index among the candidates.
#[derive(Debug)]
pub(super) struct Tally {
    pub(super) moving: u64,
    pub(super) dropped: u64,
    pub(super) reordered: u64,
    /// The average size of a partition replica on each node that reports its data size.
    each: Vec<Option<f64>>,
    /// The average over those nodes, for partitions none of whose replicas reports.
    usual: Option<f64>,
    flows: BTreeMap<(Option<u32>, u32), Flow>,
    held_before: Vec<u64>,
    held: Vec<u64>,
    /// The number of current lists with two replicas in one zone, by region.
    shared_before: BTreeMap<String, u64>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Flow {
    replicas: u64,
    bytes: f64,
}

/// The nodes of a list, without its padding.
fn replicas(places: &[u32]) -> Vec<u32> {
    let replicas = places.iter().copied();
    replicas.take_while(|replica| *replica != NOBODY).collect()
}

impl Tally {
    /// Compares the current lists with the `wanted` ones, which have `partitions` partitions.
    pub(super) fn of(
        candidates: &Candidates,
        stored: &BTreeMap<NodeId, u64>,
        present: &[Present],
        wanted: &[RegionPlan],
        partitions: u32,
    ) -> Self {
        let lists = |region: &Present| -> Vec<Vec<u32>> {
            let have: Vec<_> = region.replicas.chunks(region.length.max(1)).collect();
            let halves = partitions as usize / have.len().max(1);
            let have = have.into_iter().map(replicas);
            have.flat_map(|list| std::iter::repeat_n(list, halves))
                .collect()
        };
        let before: BTreeMap<&str, Vec<Vec<u32>>> = present
            .iter()
            .map(|region| (region.region.as_str(), lists(region)))
            .collect();
        let mut tally = Self::new(candidates, stored, &before);
        for (region, lists) in &before {
            let zone = |replica: &u32| candidates.0[*replica as usize].zone_before.as_str();
            let shared = lists.iter().filter(|list| shares_zone(list, zone)).count();
            tally
                .shared_before
                .insert((*region).to_owned(), shared as u64);
            if !wanted.iter().any(|plan| plan.region == *region) {
                lists.iter().for_each(|list| tally.compare(list, &[]));
            }
        }
        for plan in wanted {
            let lists = before.get(plan.region.as_str());
            for (at, want) in plan.replicas.chunks(plan.length.max(1)).enumerate() {
                let have = lists.and_then(|lists| lists.get(at));
                tally.compare(have.map_or(&[], Vec::as_slice), want);
            }
        }
        tally
    }

    fn new(
        candidates: &Candidates,
        stored: &BTreeMap<NodeId, u64>,
        before: &BTreeMap<&str, Vec<Vec<u32>>>,
    ) -> Self {
        let mut held_before = vec![0; candidates.0.len()];
        for replica in before.values().flatten().flatten() {
            held_before[*replica as usize] += 1;
        }
        let bytes = |at: usize| {
            let id = candidates.0[at].id()?;
            stored.get(&id).map(|bytes| *bytes as f64)
        };
        let telling =
            || (0..held_before.len()).filter_map(|at| Some((held_before[at], bytes(at)?)));
        let (copies, sum) = telling()
            .filter(|(held, _)| *held > 0)
            .fold((0, 0.0), |(copies, sum), (held, bytes)| {
                (copies + held, sum + bytes)
            });
        let each = held_before.iter().enumerate().map(|(at, held)| match held {
            0 => None,
            held => Some(bytes(at)? / *held as f64),
        });
        Self {
            moving: 0,
            dropped: 0,
            reordered: 0,
            each: each.collect(),
            usual: (copies > 0).then(|| sum / copies as f64),
            flows: BTreeMap::new(),
            held: vec![0; held_before.len()],
            held_before,
            shared_before: BTreeMap::new(),
        }
    }

    /// Counts the changes to one list.
    fn compare(&mut self, have: &[u32], want: &[u32]) {
        want.iter()
            .for_each(|replica| self.held[*replica as usize] += 1);
        let mut goes: Vec<(usize, u32)> = (0..).zip(have.iter().copied()).collect();
        goes.retain(|(_, replica)| !want.contains(replica));
        let comes = want
            .iter()
            .enumerate()
            .filter(|(_, replica)| !have.contains(replica));
        let comes: Vec<(usize, u32)> = comes.map(|(at, replica)| (at, *replica)).collect();
        if goes.is_empty() && comes.is_empty() {
            self.reordered += u64::from(have != want);
            return;
        }
        let bytes = self.bytes_of(have);
        for (at, to) in comes {
            // Prefer the outgoing node at the same position as the source.
            let there = goes.iter().position(|(place, _)| *place == at);
            let from = there.or((!goes.is_empty()).then_some(0));
            let from = from.map(|found| goes.remove(found).1);
            let flow = self.flows.entry((from, to)).or_default();
            flow.replicas += 1;
            flow.bytes += bytes.unwrap_or(0.0);
            self.moving += 1;
        }
        self.dropped += goes.len() as u64;
    }

    /// The estimated size of one replica of a partition on these nodes.
    fn bytes_of(&self, replicas: &[u32]) -> Option<f64> {
        let reported = replicas
            .iter()
            .filter_map(|replica| self.each[*replica as usize]);
        let (count, sum) = reported.fold((0, 0.0), |(count, sum), bytes| (count + 1, sum + bytes));
        match count {
            0 => self.usual,
            count => Some(sum / f64::from(count)),
        }
    }

    pub(super) fn moving_bytes(&self) -> Option<u64> {
        let sum: f64 = self.flows.values().map(|flow| flow.bytes).sum();
        self.usual.map(|_| sum as u64)
    }

    /// The transfers, largest first.
    pub(super) fn transfers(&self, candidates: &Candidates) -> Vec<Transfer> {
        let holder = |at: u32| candidates.0[at as usize].holder;
        let transfer = |((from, to), flow): (&(Option<u32>, u32), &Flow)| Transfer {
            from: from.map(holder),
            to: holder(*to),
            replicas: flow.replicas,
            bytes: self.usual.map(|_| flow.bytes as u64),
        };
        let mut transfers: Vec<_> = self.flows.iter().map(transfer).collect();
        transfers.sort_by_key(|one| std::cmp::Reverse(one.replicas));
        transfers
    }

    pub(super) fn members(&self, candidates: &Candidates) -> Vec<MemberPlan> {
        let mut of_regions = BTreeMap::<&str, (u64, u64)>::new();
        for (at, one) in candidates.0.iter().enumerate() {
            let all = of_regions.entry(&one.then.region).or_default();
            all.0 += self.held_before[at];
            all.1 += self.held[at];
        }
        let share = |held: u64, all: u64| held as f64 / all.max(1) as f64;
        let member = |(at, one): (usize, &super::members::NodePlan)| {
            let all = of_regions.get(one.then.region.as_str());
            let (before, then) = all.copied().unwrap_or_default();
            MemberPlan {
                holder: one.holder,
                capacity_before: one.capacity_before,
                capacity: one.stays.then_some(one.then.capacity),
                zone: one.then.zone.clone(),
                region: one.then.region.clone(),
                replicas_before: self.held_before[at],
                replicas: self.held[at],
                share_before: share(self.held_before[at], before),
                share: share(self.held[at], then),
            }
        };
        candidates.0.iter().enumerate().map(member).collect()
    }

    pub(super) fn idle(
        &self,
        candidates: &Candidates,
        wanted: &[RegionPlan],
        partitions: u32,
    ) -> Vec<UnusableCapacity> {
        let unused = wanted.iter().flat_map(|plan| &plan.unused);
        let idle = unused.map(|unused| {
            let at = unused.member as usize;
            let holder: PlanNode = candidates.0[at].holder;
            let cause = if self.held[at] >= u64::from(partitions) {
                UnusableCause::InEveryList
            } else {
                UnusableCause::ZoneInEveryList
            };
            UnusableCapacity {
                holder,
                ppm: unused.idle_ppm,
                cause,
            }
        });
        idle.collect()
    }

    pub(super) fn zones(&self, candidates: &Candidates, wanted: &[RegionPlan]) -> Vec<RegionZones> {
        let zone = |replica: &u32| candidates.0[*replica as usize].then.zone.as_str();
        let region = |plan: &RegionPlan| {
            let staying = candidates.0.iter().filter(|one| one.stays);
            let here = staying.filter(|one| one.then.region == plan.region);
            let zones: BTreeSet<&str> = here.map(|one| one.then.zone.as_str()).collect();
            let lists = plan.replicas.chunks(plan.length.max(1));
            RegionZones {
                region: plan.region.clone(),
                zones: zones.len(),
                owners: plan.length,
                shared_before: self.shared_before.get(&plan.region).copied().unwrap_or(0),
                shared: lists.filter(|list| shares_zone(list, zone)).count() as u64,
            }
        };
        wanted.iter().map(region).collect()
    }
}

/// Whether two replicas of a list are in one zone.
fn shares_zone<'a>(list: &[u32], zone: impl Fn(&u32) -> &'a str) -> bool {
    let mut rest = list;
    while let Some((first, others)) = rest.split_first() {
        if others.iter().any(|other| zone(other) == zone(first)) {
            return true;
        }
        rest = others;
    }
    false
}
