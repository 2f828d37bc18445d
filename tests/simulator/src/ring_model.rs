//! Model checker for one key whose partition moves. It runs the real
//! [`Quorum`](annulet_ring::quorum::Quorum) and the real
//! [`Acceptor`](annulet_replica::acceptor::Acceptor) under every interleaving of a few operations.
//! The search is breadth-first, so the trace to a violation is a shortest one.
//!
//! | step | meaning |
//! |---|---|
//! | advance | the next epoch is decided; one that closes a move waits until the copies are done |
//! | learn | a node receives the next epoch, however late |
//! | begin | an operation starts, under any epoch that was ever decided |
//! | deliver | a message reaches a replica: at any time, even after its operation, or never |
//! | conclude | a phase ends once enough replicas have replied |
//! | copy | a replica of the next list copies from a current replica that holds the same epoch |
//! | push | a node sends its value to a replica, as in repair and draining |
//! | crash | a node forgets its epoch, if the epoch is not durable |
//! | drop | a former replica deletes the key once the replicas have all of its data |
//! | forget | all replicas hold the tombstone, purge it, and keep only its version as a floor |
//! | replay | a node delivers its hint to a replica |
//! | confirm | under the last epoch of a bucket move, a node reports that it has drained |
//! | erase | all nodes have confirmed, and those outside the bucket's regions delete everything |
//!
//! A node that is down is modelled as one that takes no steps. Nodes that are in the same lists are
//! interchangeable, so only one of the states that differ by their names is explored.
//!
//! The invariants:
//! - A read returns nothing older than the reads and writes that completed before it began.
//! - Changes of a strong key append to a list. The result of a change or read extends all results
//!   that completed before it began. Of any two completed results, one extends the other.
//! - A write that a single replica acknowledged survives a move of the key.
//! - In a bucket with one replica, a read of that replica alone is as fresh as any other read until
//!   the key has moved. After that, the read may reach a former replica that has a stale epoch.
//!
//! A bucket with a lower replication factor uses a prefix of each list. It is therefore the same
//! model with shorter lists, and a reordered list is a different list. All replicas learn at once
//! that a tombstone can be purged; the proof of that is not modelled. Also not modelled: the
//! metadata voters, which are in [`metadata_model`](crate::metadata_model). Siblings are a set of
//! concurrent writes; their dots and contexts are in [`siblings_model`](crate::siblings_model).
//!
//! Nodes with lower-case names are in a second region. Moves are then local: only the first region
//! copies, from the [sources](annulet_ring::rebalance::sources) that the product requires. In a
//! [layout move](Scenario::switching), the lists are the bucket's replicas in two layouts, and all
//! regions copy.

mod cleanup;
mod state;
mod steps;

use crate::search::{Explored, Space, Successors, explore};
use annulet_protocol::ids::NodeId;
use annulet_protocol::level::Level;
use annulet_ring::placement::layout::Layout;
use annulet_ring::placement::replicas::{Lists, Nodes, RegionReplicas, ReplicaSet};
use annulet_ring::quorum::{Quorum, Side};
use annulet_ring::rebalance::sources::{CopyRules, Sources};
use state::{ACTS_MAX, NODES_MAX, State};
use steps::Step;

/// The kind of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// A timestamped write to all replicas.
    Write,
    /// A read of a quorum, with repair.
    Read,
    /// A Paxos round that appends to the current value.
    Change,
    /// A read of a value that a quorum has accepted and that no later round is changing.
    FastRead,
}

/// An operation.
#[derive(Clone, Copy, Debug)]
pub struct Act {
    kind: Kind,
    /// The version of a write, the ballot of a change.
    ballot: u8,
    /// The item that a change appends.
    item: u8,
    /// The ballot that a change reserves; 0: none.
    reserves: u8,
    /// It uses the ballot that the change with this index reserved.
    follows: Option<usize>,
    /// It retries the operation with this index, which is then abandoned.
    retries: Option<usize>,
    /// It begins only under the epoch with this index.
    under: Option<u8>,
    /// It completes on the reply of one replica.
    alone: bool,
    /// It writes a tombstone.
    deletes: bool,
    /// It is stored as a hint, and on no replica.
    hinted: bool,
}

impl Act {
    /// A write whose timestamp is `version`.
    pub fn write(version: u8) -> Self {
        Self {
            kind: Kind::Write,
            ballot: version,
            item: 0,
            reserves: 0,
            follows: None,
            retries: None,
            under: None,
            alone: false,
            deletes: false,
            hinted: false,
        }
    }

    /// A write that needs the acknowledgement of only one replica.
    pub fn write_to_one(version: u8) -> Self {
        Self {
            alone: true,
            ..Self::write(version)
        }
    }

    /// A write that one fallback node acknowledges.
    pub fn hint(version: u8) -> Self {
        Self {
            hinted: true,
            ..Self::write_to_one(version)
        }
    }

    /// A delete whose timestamp is `version`.
    pub fn delete(version: u8) -> Self {
        Self {
            deletes: true,
            ..Self::write(version)
        }
    }

    pub fn read() -> Self {
        Self {
            kind: Kind::Read,
            ..Self::write(0)
        }
    }

    /// A read that needs the reply of only one replica.
    pub fn read_from_one() -> Self {
        Self {
            alone: true,
            ..Self::read()
        }
    }

    /// A Paxos round under `ballot` that appends an item from 1 to 3.
    pub fn change(item: u8, ballot: u8) -> Self {
        Self {
            kind: Kind::Change,
            item,
            ..Self::write(ballot)
        }
    }

    /// A read in one round trip.
    pub fn fast_read() -> Self {
        Self {
            kind: Kind::FastRead,
            ..Self::write(0)
        }
    }

    /// Also reserves the next ballot.
    #[must_use]
    pub fn reserving(self, reserves: u8) -> Self {
        Self { reserves, ..self }
    }

    /// Uses the ballot that the given change reserved.
    #[must_use]
    pub fn following(self, change: usize) -> Self {
        Self {
            follows: Some(change),
            ..self
        }
    }

    /// Begins only under the epoch with this index, which shrinks the state space.
    #[must_use]
    pub fn under(self, epoch: u8) -> Self {
        Self {
            under: Some(epoch),
            ..self
        }
    }

    /// Makes this a retry of the given operation.
    #[must_use]
    pub fn retrying(self, act: usize) -> Self {
        Self {
            retries: Some(act),
            ..self
        }
    }
}

/// A rule that is broken on purpose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Broken {
    /// A node forgets its epoch in a crash.
    FenceForgotten,
    /// Nodes answer requests of any epoch.
    Unfenced,
    /// A node that is behind answers without catching up.
    BehindAnswers,
    /// Copying from one current replica is enough.
    CopiedFromOne,
    /// The sources are a majority of the whole preference list, not of the bucket's replicas.
    CopiedFromList,
    /// Copies come from replicas that do not hold the epoch.
    CopiedUnfenced,
    /// Copies for a retargeted move come from replicas that hold the previous epoch.
    OldFence,
    /// A move is closed when a majority of the next list is done.
    ClosedEarly,
    /// Replicas that stay do not copy.
    StaysUncopied,
    /// A node that regains the key keeps its stale data.
    RangeKept,
    /// A node that regains the key before it has drained it clears its data.
    EmptiedEarly,
    /// A former replica drops the key without checking that the replicas have it.
    DroppedEarly,
    /// Reads count the current list alone.
    CurrentRead,
    /// Reads count the next list alone.
    NextRead,
    /// A node that is only in the next list answers a single-replica read.
    NewcomerAnswers,
    /// Writes count the current list alone.
    CurrentWritten,
    /// Answers of two epochs make one quorum.
    EpochsMixed,
    /// Reads do not write back the value that they return.
    NotWrittenBack,
    /// Promises are not copied.
    PromisesNotCopied,
    /// A copied value is ignored if its ballot is below the node's promise.
    LowCopyIgnored,
    /// A fast read is answered regardless of later promises.
    PromisesIgnored,
    /// A promise up to the reserved ballot counts as the reservation.
    ReservationStretched,
    /// A reserved ballot is used before its quorum has reserved it.
    ReservedEarly,
    /// In a local move, a new replica reads only a majority of its own region.
    LocalMajority,
    /// A move closes without its silent replicas, although the others are no majority.
    SilentMajority,
    /// A layout move is taken for a local one, in which only the first region copies.
    SwitchedLocally,
    /// In a layout move, a majority of all replicas is read, and not one of each region.
    MajorityOfAll,
    /// A client writes to the bucket's first layout under every epoch, as an older one would.
    OldLayoutWritten,
    /// A node confirms that it has drained although it has a hint.
    HintsNotAwaited,
    /// A region that the bucket has left still takes hints.
    LateHints,
    /// A copy replaces a node's siblings if it has a higher one, and is not merged with them.
    SiblingsReplaced,
}

/// An epoch: the lists as sets of nodes, and which sets are quorums of them.
#[derive(Clone, Debug)]
struct Epoch {
    current: u8,
    next: Option<u8>,
    /// The nodes to copy from.
    sources: u8,
    /// The next replicas that the move does not wait for.
    skipped: u8,
    /// Whether a set of copied sources is enough, for a current replica and for a new one.
    enough_to_stay: Vec<bool>,
    enough_to_join: Vec<bool>,
    /// Whether a set of nodes that replied is a read quorum.
    reads: Vec<bool>,
    /// The same for a single-replica read.
    shows: Vec<bool>,
    writes: Vec<bool>,
    /// Whether a set of nodes that replied is enough for a single-replica write.
    takes: Vec<bool>,
}

/// The epochs and operations to explore.
#[derive(Clone, Debug)]
pub struct Scenario {
    lists: Vec<(u8, Option<u8>)>,
    /// The full current lists, including the nodes beyond the bucket's replication factor.
    whole: Vec<u8>,
    acts: Vec<Act>,
    pushes: bool,
    /// The nodes of the second region.
    remote: u8,
    /// The nodes that the controller takes for dead.
    silent: u8,
    level: Level,
    /// The clients' region, 0 or 1.
    home: usize,
    /// The moves are layout moves.
    switches: bool,
    has_siblings: bool,
}

impl Scenario {
    /// Runs these operations in any order during a sequence of epochs, such as `ABC`, `ABC/ABD`,
    /// `ABD`. A next list follows the slash.
    pub fn new(epochs: &[&str], acts: &[Act]) -> Self {
        Self::of_first(usize::MAX, epochs, acts)
    }

    /// Like `new`, for a bucket that uses the first `replicas` nodes of each list.
    pub fn of_first(replicas: usize, epochs: &[&str], acts: &[Act]) -> Self {
        let set = |names: &str, most: usize| {
            let names = names.bytes().take(most);
            names.fold(0, |set, name| set | 1 << (name.to_ascii_uppercase() - b'A'))
        };
        let split = |lists: &'_ &str| match lists.split_once('/') {
            Some((current, next)) => (current.to_owned(), Some(next.to_owned())),
            None => ((*lists).to_owned(), None),
        };
        let remote: String = epochs.concat().matches(char::is_lowercase).collect();
        let epochs: Vec<_> = epochs.iter().map(split).collect();
        let lists = epochs.iter().map(|(current, next)| {
            let next = next.as_ref().map(|next| set(next, replicas));
            (set(current, replicas), next)
        });
        let whole = epochs.iter().map(|(current, _)| set(current, usize::MAX));
        Self {
            lists: lists.collect(),
            whole: whole.collect(),
            acts: acts.to_vec(),
            pushes: false,
            remote: set(&remote, usize::MAX),
            silent: 0,
            level: Level::Quorum,
            home: 0,
            switches: false,
            has_siblings: false,
        }
    }

    /// Makes the controller take these nodes for dead. They still take any step, because they may
    /// return or only be cut off from it.
    #[must_use]
    pub fn with_silent(self, names: &str) -> Self {
        let silent = names.bytes().fold(0, |set, name| set | 1 << (name - b'A'));
        Self { silent, ..self }
    }

    /// The silent nodes that a move between these lists does not wait for.
    fn skipped(&self, current: u8, next: u8, broken: Option<Broken>) -> u8 {
        let local = |set: u8| -> Vec<usize> {
            let nodes = 0..NODES_MAX;
            nodes
                .filter(|node| (set & !self.remote) >> node & 1 == 1)
                .collect()
        };
        let is_silent = |node: usize| self.silent >> node & 1 == 1;
        let rules = CopyRules::everywhere([u8::MAX]);
        let skips = rules.can_close_without("", &local(current), &local(next), is_silent);
        if skips || broken == Some(Broken::SilentMajority) {
            next & self.silent
        } else {
            0
        }
    }

    /// Makes all operations use `local_quorum` in the first region.
    #[must_use]
    pub fn at_local_quorum(self) -> Self {
        Self {
            level: Level::LocalQuorum,
            ..self
        }
    }

    /// Puts the clients in the second region.
    #[must_use]
    pub fn seen_from_second_region(self) -> Self {
        Self { home: 1, ..self }
    }

    /// Makes every move a layout move of the bucket.
    #[must_use]
    pub fn switching(self) -> Self {
        Self {
            switches: true,
            ..self
        }
    }

    /// Keeps concurrent writes as siblings. Their versions must be distinct powers of two.
    #[must_use]
    pub fn with_siblings(self) -> Self {
        Self {
            has_siblings: true,
            ..self
        }
    }

    /// The sources that a replica that stays, and a new one, must read.
    fn sources(&self, broken: Option<Broken>) -> [Sources<'static>; 2] {
        match broken {
            Some(Broken::LocalMajority) => [Sources::Region("local"); 2],
            // There is no region of that name, so only the majority of all is left.
            Some(Broken::MajorityOfAll) => [Sources::RegionAndAll(""); 2],
            _ if self.is_layout_move(broken) => [Sources::EachRegion; 2],
            _ => [Sources::Region("local"), Sources::RegionAndAll("local")],
        }
    }

    fn is_layout_move(&self, broken: Option<Broken>) -> bool {
        self.switches && broken != Some(Broken::SwitchedLocally)
    }

    /// Lets replicas push their values to each other.
    #[must_use]
    pub fn pushing(self) -> Self {
        Self {
            pushes: true,
            ..self
        }
    }

    /// Explores every reachable state.
    ///
    /// # Errors
    /// The steps to a state that breaks a rule.
    pub fn check(&self, broken: Option<Broken>) -> Result<Explored, String> {
        assert!(self.acts.len() <= ACTS_MAX, "too many operations");
        let listed = broken == Some(Broken::CopiedFromList);
        let epochs = self.lists.iter().zip(&self.whole);
        let epochs = epochs.map(|(lists, whole)| {
            if listed {
                Epoch::new(self, *lists, *whole, broken)
            } else {
                Epoch::new(self, *lists, lists.0, broken)
            }
        });
        let epochs: Vec<_> = epochs.collect();
        let mut search = Search {
            acts: &self.acts,
            pushes: self.pushes,
            broken,
            nodes: nodes(&epochs),
            alike: alike(&epochs, self.remote),
            remote: self.remote,
            idle: self.remote * u8::from(!self.is_layout_move(broken)),
            epochs,
        };
        let first = State {
            has_siblings: self.has_siblings,
            ..State::default()
        };
        let first = first.named(&search.alike);
        explore(&mut search, first).map_err(|found| found.to_string())
    }
}

impl Epoch {
    fn new(
        scenario: &Scenario,
        lists: (u8, Option<u8>),
        sources: u8,
        broken: Option<Broken>,
    ) -> Self {
        let (current, next) = lists;
        let nodes = |set: u8| -> Nodes {
            let nodes = (0..NODES_MAX as u64).filter(|node| set >> node & 1 == 1);
            nodes.map(NodeId).collect()
        };
        let regions = |set: u8| [nodes(set & !scenario.remote), nodes(set & scenario.remote)];
        let lists = |set: u8| -> Lists {
            let lists = regions(set).into_iter().enumerate();
            let lists = lists.filter(|(_, nodes)| !nodes.is_empty());
            lists
                .map(|(region, nodes)| RegionReplicas { region, nodes })
                .collect()
        };
        let suffice = |rule: Sources<'_>| -> Vec<bool> {
            let [local, remote] = regions(sources);
            let lists = [("local", local), ("remote", remote)];
            let layout = Layout::everywhere(u8::MAX);
            let is_enough = |set: u64| {
                rule.are_enough(
                    layout,
                    &lists,
                    |node: NodeId| set >> node.0 & 1 == 1,
                    |_| false,
                )
            };
            (0..1 << NODES_MAX).map(is_enough).collect()
        };
        let stable = |set| ReplicaSet::stable(lists(set), 1);
        let joint = ReplicaSet {
            next: next.map(|next| Box::new(lists(next))),
            is_bucket_moving: scenario.switches,
            ..stable(current)
        };
        let met = |level, side, replicas: &ReplicaSet| -> Vec<bool> {
            let quorum = Quorum::of(level, side, replicas, Some(scenario.home)).expect("a quorum");
            let sets = 0..1u64 << NODES_MAX;
            sets.map(|set| quorum.is_met(|node| set >> node.0 & 1 == 1))
                .collect()
        };
        let read = match (broken, next) {
            (Some(Broken::CurrentRead), _) => stable(current),
            (Some(Broken::NextRead), Some(next)) => stable(next),
            _ => joint.clone(),
        };
        let shown = match (broken, next) {
            (Some(Broken::NewcomerAnswers), Some(next)) => stable(current | next),
            _ => joint.clone(),
        };
        let written = match broken {
            Some(Broken::CurrentWritten) => stable(current),
            Some(Broken::OldLayoutWritten) => stable(scenario.lists[0].0),
            _ => joint,
        };
        let [enough_to_stay, enough_to_join] = scenario.sources(broken).map(suffice);
        Self {
            current,
            next,
            sources,
            skipped: next.map_or(0, |next| scenario.skipped(current, next, broken)),
            enough_to_stay,
            enough_to_join,
            reads: met(scenario.level, Side::Read, &read),
            shows: met(Level::One, Side::Read, &shown),
            writes: met(scenario.level, Side::Write, &written),
            takes: met(Level::One, Side::Write, &written),
        }
    }

    /// Whether a next replica is done once it has read these sources.
    fn is_copied(&self, node: usize, read: u8) -> bool {
        match self.current >> node & 1 {
            1 => self.enough_to_stay[usize::from(read)],
            _ => self.enough_to_join[usize::from(read)],
        }
    }

    fn replicas(&self) -> u8 {
        self.current | self.next.unwrap_or(0)
    }
}

/// The number of nodes in the lists.
fn nodes(epochs: &[Epoch]) -> usize {
    let all = epochs.iter().map(|epoch| epoch.replicas() | epoch.sources);
    (u8::BITS - all.fold(0, |all, set| all | set).leading_zeros()) as usize
}

/// Groups the nodes that are in the same lists in every epoch.
fn alike(epochs: &[Epoch], remote: u8) -> Vec<Vec<usize>> {
    let log_position = |node: usize| -> Vec<[bool; 5]> {
        let log_position = |set: u8| set >> node & 1 == 1;
        let of = |epoch: &Epoch| {
            let Epoch { current, next, .. } = *epoch;
            [
                current,
                next.unwrap_or(0),
                epoch.sources,
                epoch.skipped,
                remote,
            ]
            .map(log_position)
        };
        epochs.iter().map(of).collect()
    };
    let mut groups: Vec<Vec<usize>> = Vec::new();
    for node in 0..NODES_MAX {
        let group = groups
            .iter_mut()
            .find(|g| log_position(g[0]) == log_position(node));
        match group {
            Some(group) => group.push(node),
            None => groups.push(vec![node]),
        }
    }
    groups
}

/// A search for a broken rule.
struct Search<'a> {
    acts: &'a [Act],
    pushes: bool,
    broken: Option<Broken>,
    /// The number of nodes in the lists.
    nodes: usize,
    /// The nodes of the second region.
    remote: u8,
    /// Those of them that take no part in a move, except as sources of new replicas.
    idle: u8,
    /// Groups of interchangeable nodes.
    alike: Vec<Vec<usize>>,
    epochs: Vec<Epoch>,
}

impl Search<'_> {
    fn breaks(&self, broken: Broken) -> bool {
        self.broken == Some(broken)
    }
}

impl Space for Search<'_> {
    type State = State;
    type Step = Step;
    type Key = u128;
    type Violation = &'static str;

    const STATES_MAX: usize = 3_000_000;

    fn successors(&mut self, state: &State, next: &mut Successors<Self>) {
        let mut steps = Vec::new();
        self.steps(state, &mut steps);
        for (step, after) in steps {
            next.push((step, Ok(after.named(&self.alike))));
        }
    }

    fn check(&mut self, state: &State) -> Result<(), Self::Violation> {
        state.broken.map_or(Ok(()), Err)
    }

    fn key(state: &State) -> u128 {
        state.key()
    }

    /// All operations have completed under the last epoch.
    fn is_goal(&self, state: &State) -> bool {
        usize::from(state.decided) + 1 == self.epochs.len() && state.is_over(self.acts.len())
    }
}
