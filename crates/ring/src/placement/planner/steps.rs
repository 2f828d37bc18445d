//! Moves the current preference lists towards the planned ones, a few moves at a time.
//!
//! A move replaces, adds or drops one replica, or swaps two. It changes every prefix of a list by
//! at most one replica, so any one node may fail during the move, at any replication factor. A list
//! that differs by more takes several consecutive moves.
//!
//! No intermediate list has more replicas in one zone than some zone has in the first or the last
//! list. If both have all their replicas in different zones, so does every list in between, and a
//! zone failure takes out at most one replica.
//!
//! No plan needs to be stored. Replanning treats the moves in progress as complete
//! ([`Present::after`]), and a partly executed plan leads to an equally good table (see
//! [`rebalance()`](super::rebalance())).

use std::collections::{HashMap, HashSet};

use super::space::{self, Intake, Room};
use super::{NONE, Present, RegionPlan};
use crate::rebalance::sources::{CopyRules, Sources};

/// A change from one preference list to the next.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Move {
    /// Name of the region.
    pub region: String,
    /// The partition.
    pub partition: u32,
    /// The member indices of the next list.
    pub next: Vec<u32>,
}

/// Limits on concurrent moves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Moves in the whole cluster.
    pub total: usize,
    /// Moves to one node.
    pub arriving: usize,
    /// Moves for which one node is a source.
    pub giving: usize,
}

impl Limits {
    /// The limit on all moves in a small cluster, and on moves that are held up in any cluster.
    pub const TOTAL_BASE: usize = 1_024;

    /// Whether these are the raised limits of a large cluster.
    pub fn is_raised(self) -> bool {
        self.total > Self::TOTAL_BASE
    }
}

/// Whether a node should hold replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeStatus {
    /// It should hold its share.
    Stays,
    /// It should hold nothing.
    Leaves,
    /// It should hold nothing, and is unreachable, so no move may wait for it.
    Lost,
    /// Like `Lost`, and the loss of the data that only it held was accepted.
    LossAccepted,
    /// It should hold its share, and is unreachable but may return.
    Down,
    /// It should hold its share, and its disk is filling up.
    Filling,
    /// It should hold its share, and its disk limits the moves to it.
    Tight {
        /// What it can still receive.
        room: Room,
        /// Whether it is `Filling` too.
        is_filling: bool,
    },
}

impl NodeStatus {
    pub(crate) fn answers(self) -> bool {
        match self {
            Self::Stays | Self::Leaves | Self::Filling | Self::Tight { .. } => true,
            Self::Lost | Self::LossAccepted | Self::Down => false,
        }
    }

    fn is_to_own(self) -> bool {
        match self {
            Self::Stays | Self::Down | Self::Filling | Self::Tight { .. } => true,
            Self::Leaves | Self::Lost | Self::LossAccepted => false,
        }
    }

    /// What it can still receive, if its disk limits that.
    pub(crate) fn room(self) -> Option<Room> {
        match self {
            Self::Tight { room, .. } => Some(room),
            _ => None,
        }
    }

    fn is_filling(self) -> bool {
        matches!(
            self,
            Self::Filling
                | Self::Tight {
                    is_filling: true,
                    ..
                }
        )
    }

    /// Whether moves must not wait for it.
    pub(crate) fn is_lost(self) -> bool {
        matches!(self, Self::Lost | Self::LossAccepted)
    }
}

impl Present {
    /// The list of a partition, without its padding.
    pub(crate) fn list(&self, partition: u32) -> &[u32] {
        let start = partition as usize * self.length;
        let list = self.replicas.get(start..start + self.length);
        let list = list.unwrap_or_default();
        let length = list.iter().position(|replica| *replica == NONE);
        &list[..length.unwrap_or(list.len())]
    }

    /// The lists after these moves complete. Moves of other regions or of unknown partitions are
    /// ignored.
    #[must_use]
    pub fn after(&self, moves: &[Move]) -> Self {
        let here = || moves.iter().filter(|one| one.region == self.region);
        let longest = here().map(|one| one.next.len()).max().unwrap_or(0);
        let length = self.length.max(longest);
        let mut replicas = self.replicas.clone();
        if length > self.length {
            let padded = self.replicas.chunks(self.length).flat_map(|list| {
                let missing = std::iter::repeat_n(NONE, length - self.length);
                list.iter().copied().chain(missing)
            });
            replicas = padded.collect();
        }
        for Move {
            partition, next, ..
        } in here()
        {
            let start = *partition as usize * length;
            if let Some(list) = replicas.get_mut(start..start + length) {
                list.fill(NONE);
                list[..next.len()].copy_from_slice(next);
            }
        }
        Self {
            region: self.region.clone(),
            length,
            replicas,
        }
    }
}

/// When a move can complete, soonest first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Prospect {
    /// As soon as its data is streamed.
    Open,
    /// When a lost replica returns or its loss is accepted, or a replica has space to catch up.
    Blocked,
    /// When a node is back or has disk space again, or another region has replaced a lost one.
    Waits,
}

/// How urgent a move is, the most urgent first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Urgency {
    /// The list is too short, or the planned replacement of a lost replica has no room.
    Lacks,
    /// A replica is lost.
    Rebuilds,
    /// A replica is leaving.
    Leaves,
    /// The move evens out the load.
    Balance,
    /// Only the order changes: nothing is copied in buckets that use the whole list.
    Order,
}

/// The next moves towards a plan that may start beside those in progress, the most urgent first.
/// The present lists are those before the moves in progress, and have as many partitions as the
/// plan. `rules` say what a move has to copy.
///
/// Lost nodes leave the lists before any other change, because every next replica must confirm that
/// it has its data. A move does not start if its target is unreachable, if it needs a node that is
/// down but may return, if it would leave the reachable nodes without a quorum, or if it moves an
/// existing replica to a disk that is filling up, or any replica to one without [room](Room). A
/// partition with data that only a lost node held moves last, for the sake of its other buckets,
/// and then does not count towards the limits.
///
/// `zone` must cover every member, including those that will hold no replicas.
pub fn moves<Z: PartialEq>(
    present: &[Present],
    wanted: &[RegionPlan],
    under_way: &[Move],
    limits: Limits,
    rules: &CopyRules<'_>,
    status: impl Fn(u32) -> NodeStatus,
    zone: impl Fn(u32) -> Z,
) -> Vec<Move> {
    let situation = Situation {
        present,
        rules,
        status: &status,
    };
    let mut candidates = Vec::new();
    let mut budget = Budget::new(limits);
    let busy: HashSet<_> = under_way.iter().map(|one| one.partition).collect();
    for plan in wanted {
        let lists = present.iter().find(|lists| lists.region == plan.region);
        for (partition, want) in differing_runs(plan, lists) {
            let have = lists.map_or(&[][..], |lists| lists.list(partition));
            if have == want {
                continue;
            }
            budget.differ(have, want);
            if !busy.contains(&partition) {
                candidates.push(situation.candidate(plan, partition, have, &zone));
            }
        }
    }
    let planned = |lists: &&Present| wanted.iter().any(|plan| plan.region == lists.region);
    for lists in present.iter().filter(|lists| !planned(lists)) {
        // The region has no node left, so its lists are removed.
        let partitions = lists.replicas.len() / lists.length.max(1);
        for partition in 0..partitions as u32 {
            let have = lists.list(partition);
            budget.differ(have, &[]);
            if have.is_empty() || busy.contains(&partition) {
                continue;
            }
            let one = Move {
                region: lists.region.clone(),
                partition,
                next: step(have, &[], &status, &zone),
            };
            candidates.push((situation.prospect(&one), Urgency::Leaves, have, one));
        }
    }
    let has_room = under_way.len() < limits.total.min(Limits::TOTAL_BASE);
    candidates.sort_by_key(|(prospect, urgency, ..)| (*prospect, *urgency));
    situation.limit_intake(&mut candidates, under_way);
    drop_blocked(&mut candidates, has_room);
    situation.record(&mut budget, under_way);
    let mut chosen = budget.choose(&candidates, true);
    if budget.total == 0 {
        // Only swaps between nodes that already hold their quota are left.
        chosen = budget.choose(&candidates, false);
    }
    chosen
}

/// Drops the moves that cannot start now. A blocked move starts only if it leaves room for others.
///
/// The planned order within the lists assumes that all replicas move. While some cannot, each new
/// plan may reverse the previous one's reordering, so no list is reordered until they can.
fn drop_blocked(candidates: &mut Vec<CandidateMove<'_>>, has_room: bool) {
    let is_blocked = |(prospect, urgency, ..): &CandidateMove<'_>| {
        *prospect == Prospect::Waits && *urgency != Urgency::Order
    };
    let reorders = !candidates.iter().any(is_blocked);
    let mut blocked = 0;
    candidates.retain(|(prospect, urgency, ..)| match prospect {
        _ if *urgency == Urgency::Order && !reorders => false,
        Prospect::Open => true,
        Prospect::Blocked => {
            blocked += 1;
            has_room && blocked <= Limits::TOTAL_BASE
        }
        Prospect::Waits => false,
    });
}

/// The lists of a plan, skipping runs that equal the current lists. Nearly all do, and comparing
/// whole runs is much faster.
fn differing_runs<'a>(
    plan: &'a RegionPlan,
    present: Option<&'a Present>,
) -> impl Iterator<Item = (u32, &'a [u32])> {
    /// The number of lists in a run.
    const RUN: usize = 64;
    let length = plan.length.max(1);
    let present = present.filter(|lists| lists.length == length);
    let runs = plan.replicas.chunks(RUN * length).enumerate();
    let runs = runs.filter(move |(at, run)| {
        let places = at * RUN * length..at * RUN * length + run.len();
        present.and_then(|lists| lists.replicas.get(places)) != Some(run)
    });
    runs.flat_map(move |(at, run)| ((at * RUN) as u32..).zip(run.chunks(length)))
}

/// The current lists, and the status of their nodes.
struct Situation<'a, S> {
    present: &'a [Present],
    rules: &'a CopyRules<'a>,
    status: &'a S,
}

impl<S: Fn(u32) -> NodeStatus> Situation<'_, S> {
    /// The next move of a list that differs from the plan.
    fn candidate<'l, Z: PartialEq>(
        &self,
        plan: &RegionPlan,
        partition: u32,
        have: &'l [u32],
        zone: &impl Fn(u32) -> Z,
    ) -> CandidateMove<'l> {
        let status = self.status;
        let want = plan.list(partition);
        let mut one = Move {
            region: plan.region.clone(),
            partition,
            next: step(have, want, status, zone),
        };
        let urgency = if space::redirect(&mut one, have, plan, self.rules, status, zone) {
            Urgency::Lacks
        } else {
            urgency(have, want, status)
        };
        let answers = |node: &u32| status(*node).answers();
        let is_allowed = arrivals(have, &one.next).all(answers)
            && keeps_quorums(have, &one.next, status)
            && !moves_to_filling_disk(have, &one.next, status);
        let prospect = if is_allowed {
            self.prospect(&one)
        } else {
            Prospect::Waits
        };
        (prospect, urgency, have, one)
    }

    /// Makes the candidates wait for which a receiver has no room, after the earlier ones.
    fn limit_intake(&self, candidates: &mut [CandidateMove<'_>], under_way: &[Move]) {
        let receivers = |one: &Move| -> Vec<u32> {
            let is_limited = |node: &u32| {
                (self.status)(*node).room().is_some()
                    && (self.rules).receives(&one.region, self.current(one), &one.next, node)
            };
            one.next.iter().copied().filter(is_limited).collect()
        };
        let mut intake = Intake::default();
        for one in under_way {
            intake.count(&receivers(one));
        }
        for (prospect, _, _, one) in candidates {
            if *prospect != Prospect::Waits && !intake.admit(&receivers(one), self.status) {
                *prospect = Prospect::Waits;
            }
        }
    }

    /// The list that a move changes.
    fn current(&self, one: &Move) -> &[u32] {
        let lists = self.present.iter().find(|lists| lists.region == one.region);
        lists.map_or(&[], |lists| lists.list(one.partition))
    }

    /// Accounts for the moves in progress. Blocked ones use no budget, so that they do not starve
    /// others.
    fn record(&self, budget: &mut Budget, under_way: &[Move]) {
        for one in under_way {
            let have = self.current(one);
            match self.prospect(one) {
                Prospect::Open => budget.spend(have, &one.next),
                Prospect::Blocked | Prospect::Waits => budget.expect(have, &one.next),
            }
        }
    }

    /// When a move can complete: once every next replica that takes part has read its sources.
    fn prospect(&self, one: &Move) -> Prospect {
        let lists = self.present.iter();
        let lists = lists.map(|lists| (lists.region.as_str(), lists.list(one.partition)));
        let lists: Vec<_> = lists.collect();
        let own = self.current(one);
        let rules = self.rules.at(one.partition);
        let sources = rules.sources(&one.region, own.len(), one.next.len());
        let others = lists.iter().filter(|(region, _)| *region != one.region);
        let mut others = others.flat_map(|(_, list)| *list);
        let is_down = |replica: &u32| (self.status)(*replica) == NodeStatus::Down;
        let is_lost = |replica: &u32| (self.status)(*replica) == NodeStatus::Lost;
        let is_stalled = |replica: &u32| (self.status)(*replica).room() == Some(Room::Stalled);
        let can_copy = |stands: fn(NodeStatus) -> bool| {
            let has = |replica| stands((self.status)(replica));
            let is_loss_accepted = |replica| (self.status)(replica) == NodeStatus::LossAccepted;
            let mut layouts = rules.layouts.iter();
            layouts.all(|layout| sources.are_enough(*layout, &lists, has, is_loss_accepted))
        };
        let copies = can_copy(NodeStatus::answers);
        let is_dead = |replica| (self.status)(replica).is_lost();
        let skips_lost = || rules.rebuilds_without(&one.region, own, &one.next, is_dead);
        if sources == Sources::EachRegion
            && others.any(|replica| is_down(replica) || is_lost(replica))
            || one.next.iter().any(is_down)
            || !copies && can_copy(|status| !status.is_lost())
        {
            Prospect::Waits
        } else if !copies
            || one.next.iter().any(is_lost) && !skips_lost()
            || one.next.iter().any(is_stalled)
        {
            Prospect::Blocked
        } else {
            Prospect::Open
        }
    }
}

/// Whether the reachable nodes have a quorum of the next list at every replication factor at which
/// they have one of the current list. A joint partition needs both. An empty list needs none.
fn keeps_quorums(have: &[u32], next: &[u32], status: &impl Fn(u32) -> NodeStatus) -> bool {
    let has = |list: &[u32], replicas: usize| {
        let list = &list[..list.len().min(replicas)];
        let there = list.iter().filter(|replica| status(**replica).answers());
        list.is_empty() || there.count() > list.len() / 2
    };
    let mut replicas = 1..=have.len().max(next.len());
    replicas.all(|replicas| !has(have, replicas) || has(next, replicas))
}

/// Whether a move shifts an existing replica to a node that is short of disk space. Such a node may
/// still replace a lost replica or lengthen a list, because under-replication is worse than low
/// disk space.
fn moves_to_filling_disk(have: &[u32], next: &[u32], status: &impl Fn(u32) -> NodeStatus) -> bool {
    let fills_up = |node: &u32| status(*node).is_filling();
    let has = |node: &u32| !status(*node).is_lost();
    arrivals(have, next).any(fills_up) && arrivals(next, have).any(has)
}

fn urgency(have: &[u32], want: &[u32], status: &impl Fn(u32) -> NodeStatus) -> Urgency {
    if have.len() < want.len() {
        Urgency::Lacks
    } else if have.iter().any(|replica| status(*replica).is_lost()) {
        Urgency::Rebuilds
    } else if have.iter().any(|replica| !status(*replica).is_to_own()) {
        Urgency::Leaves
    } else if want.iter().any(|replica| !have.contains(replica)) || have.len() > want.len() {
        Urgency::Balance
    } else {
        Urgency::Order
    }
}

/// The next list on the way from `have` to `want`, which must differ.
fn step<Z: PartialEq>(
    have: &[u32],
    want: &[u32],
    status: &impl Fn(u32) -> NodeStatus,
    zone: &impl Fn(u32) -> Z,
) -> Vec<u32> {
    let first = |lost: NodeStatus| have.iter().position(|replica| status(*replica) == lost);
    // Replace a `Lost` node first: no move waits for a `LossAccepted` one, so it can stay for now.
    let lost = first(NodeStatus::Lost).or_else(|| first(NodeStatus::LossAccepted));
    let goes = lost.or_else(|| {
        if have.len() < want.len() {
            // Lengthen the list before removing any node.
            None
        } else {
            have.iter().position(|replica| !want.contains(replica))
        }
    });
    let mut next = have.to_vec();
    match (next_incoming(have, want, goes, zone), goes) {
        (Some(comes), Some(goes)) => next[goes] = want[comes],
        (Some(comes), None) => next.insert(comes.min(have.len()), want[comes]),
        (None, Some(goes)) => {
            next.remove(goes);
        }
        (None, None) => {
            let wrong = have.iter().zip(want).position(|(a, b)| a != b).unwrap_or(0);
            if let Some(from) = have.iter().position(|replica| *replica == want[wrong]) {
                next.swap(wrong, from);
            }
        }
    }
    next
}

/// The index in `want` of the next incoming node, which replaces the one at `goes`, if any. Its
/// zone then has no more replicas in the list than some zone has in `have` or in `want`.
///
/// `None` if no node is incoming, or none fits yet. The latter happens only if the list shrinks, so
/// the outgoing node can be dropped first: if the zones of all incoming nodes are full, none of
/// them grows overall, while the outgoing node's zone shrinks.
fn next_incoming<Z: PartialEq>(
    have: &[u32],
    want: &[u32],
    goes: Option<usize>,
    zone: &impl Fn(u32) -> Z,
) -> Option<usize> {
    let in_zone_of = |member: u32, list: &[u32]| {
        let of = zone(member);
        list.iter().filter(|replica| zone(**replica) == of).count()
    };
    let fits = |at: &usize| {
        let comes = want[*at];
        let takes_over = goes.is_some_and(|goes| zone(have[goes]) == zone(comes));
        let beside = in_zone_of(comes, have) - usize::from(takes_over);
        let has_more = |list: &[u32]| {
            list.iter()
                .any(|replica| in_zone_of(*replica, list) > beside)
        };
        has_more(have) || has_more(want)
    };
    // Prefer the node that the plan puts at this position.
    let there = goes.filter(|at| *at < want.len());
    let places = there.into_iter().chain(0..want.len());
    places.filter(|at| !have.contains(&want[*at])).find(fits)
}

/// A candidate move, with the partition's current list.
type CandidateMove<'a> = (Prospect, Urgency, &'a [u32], Move);

/// The most rounds of [`Budget::choose`]. The last one allows a receiver its whole limit.
const ROUNDS_MAX: usize = 8;

/// The remaining allowance for new moves.
struct Budget {
    limits: Limits,
    total: usize,
    arriving: HashMap<u32, usize>,
    giving: HashMap<u32, usize>,
    /// Each member's planned replicas minus its current ones. A missing entry means zero.
    lacking: HashMap<u32, i64>,
}

impl Budget {
    fn new(limits: Limits) -> Self {
        Self {
            limits,
            total: 0,
            arriving: HashMap::new(),
            giving: HashMap::new(),
            lacking: HashMap::new(),
        }
    }

    /// Accounts for a list that the plan changes. Unchanged lists, nearly all of a table, need not
    /// be passed.
    fn differ(&mut self, have: &[u32], want: &[u32]) {
        want.iter().for_each(|replica| self.lack(*replica, 1));
        have.iter().for_each(|replica| self.lack(*replica, -1));
    }

    /// The first candidates that fit the limits, at most one per partition. With `in_order`, a node
    /// receives only if it is below its quota, and must otherwise give first. Without that rule,
    /// replanning would keep the same nodes giving and receiving for a long time.
    ///
    /// A large cluster has more receivers than moves, and a receiver's moves share its bandwidth.
    /// There, equally urgent moves are chosen in rounds, each of which allows a receiver one more.
    fn choose(&mut self, possible: &[CandidateMove], in_order: bool) -> Vec<Move> {
        let mut taken = HashSet::new();
        let mut chosen = Vec::new();
        let Limits {
            total, arriving, ..
        } = self.limits;
        let is_spread = self.limits.is_raised() && self.total + possible.len() > total;
        let rounds = (1..arriving.min(ROUNDS_MAX))
            .filter(|_| is_spread)
            .chain([arriving]);
        let groups = possible.chunk_by(|a, b| (a.0, a.1) == (b.0, b.1));
        let passes = groups.flat_map(|group| rounds.clone().map(move |most| (group, most)));
        let offers = passes.flat_map(|(group, most)| group.iter().map(move |one| (one, most)));
        for ((_, urgency, have, one), most) in offers {
            if self.total >= total {
                break;
            }
            let lacks = |node: &u32| self.lacking.get(node).is_some_and(|lacking| *lacking > 0);
            let waits = in_order && *urgency != Urgency::Lacks;
            let waits = waits && !arrivals(have, &one.next).all(lacks);
            if waits || taken.contains(&one.partition) || !self.allows(have, &one.next, most) {
                continue;
            }
            taken.insert(one.partition);
            self.spend(have, &one.next);
            chosen.push(one.clone());
        }
        chosen
    }

    /// Whether the nodes of a move can take another, if a receiver may have `arriving` moves.
    fn allows(&self, have: &[u32], next: &[u32], arriving: usize) -> bool {
        let below = |counts: &HashMap<u32, usize>, node: &u32, most: usize| {
            counts.get(node).copied().unwrap_or(0) < most
        };
        let giving = self.limits.giving;
        let mut come = arrivals(have, next).peekable();
        let copies = come.peek().is_some();
        come.all(|node| below(&self.arriving, node, arriving))
            && (!copies || have.iter().all(|node| below(&self.giving, node, giving)))
    }

    fn spend(&mut self, have: &[u32], next: &[u32]) {
        self.expect(have, next);
        self.total += 1;
        let mut copies = false;
        for node in arrivals(have, next) {
            *self.arriving.entry(*node).or_default() += 1;
            copies = true;
        }
        for node in have.iter().filter(|_| copies) {
            *self.giving.entry(*node).or_default() += 1;
        }
    }

    /// Accounts for the replicas that a move adds and removes.
    fn expect(&mut self, have: &[u32], next: &[u32]) {
        arrivals(have, next).for_each(|node| self.lack(*node, -1));
        arrivals(next, have).for_each(|node| self.lack(*node, 1));
    }

    fn lack(&mut self, node: u32, change: i64) {
        *self.lacking.entry(node).or_default() += change;
    }
}

/// The nodes of `next` that are not in `have`.
fn arrivals<'a>(have: &'a [u32], next: &'a [u32]) -> impl Iterator<Item = &'a u32> {
    next.iter().filter(|replica| !have.contains(replica))
}
