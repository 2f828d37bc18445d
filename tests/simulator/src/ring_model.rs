//! One key whose partition changes hands, every course of few operations: the real counting
//! ([`Quorum`](annulet_ring::quorum::Quorum)) and the real acceptor
//! ([`Acceptor`](annulet_replica::acceptor::Acceptor)) under every order of what may happen,
//! breadth first, so that the course to a broken rule is a shortest one.
//!
//! | what may happen | |
//! |---|---|
//! | advance | the next epoch is decided; one that closes a move once the copies are done |
//! | learn | a server comes to hold the next epoch, however late |
//! | begin | of an operation, under any epoch that was ever decided |
//! | deliver | of a message to an owner: at any time, also when its operation is over, or never |
//! | conclude | of a phase, when enough have answered |
//! | copy | from a current owner that holds the same epoch to one of the next list |
//! | push | of what an owner has to another one: repair, and the last comparison |
//! | crash | a server forgets which epoch it held, if that is not durable |
//! | drop | who owns the key no more lets go of it, once the owners miss nothing that it has |
//! | forget | all owners hold that the key was deleted, and keep only up to which version it was |
//!
//! A server that is away is one to which nothing happens. Servers that stand in the same lists
//! cannot be told apart, so that of states that differ by their names one is looked at.
//!
//! The rules. A read shows no less than what had been completed before it began, and a write is
//! such a completion, too. Changes of a strong key append to a list: what one of them or a read
//! shows goes on from all that had been completed before it began, and any two that are completed
//! go on from one another. What one owner alone has taken, and said so, is not gone when another
//! one owns the key. Where a bucket has one replica, a read that asks that one alone shows as much
//! as any other until the key has moved; then a former owner that does not know it may be asked.
//!
//! A bucket of fewer replicas has the first owners of each list, so it is the same model with
//! shorter lists, and a list in another order is another list. That a deleted key can be forgotten
//! is seen by everybody at once here; how it is proven is not tried. Not here: siblings,
//! and the keepers who decide the epochs, which are in [`metadata_model`](crate::metadata_model).
//!
//! Nodes with lower-case names are in a second region. Moves are then local: only the first region
//! copies, from the [sources](annulet_ring::rebalance::sources) that the product requires.

mod state;
mod steps;

use crate::search::{Explored, Space, Successors, explore};
use annulet_protocol::ids::NodeId;
use annulet_protocol::level::Level;
use annulet_ring::placement::layout::Layout;
use annulet_ring::placement::replicas::{Lists, Nodes, RegionReplicas, ReplicaSet};
use annulet_ring::quorum::{Quorum, Side};
use annulet_ring::rebalance::sources::Sources;
use state::{ACTS_MAX, NODES_MAX, State};
use steps::Step;

/// What an operation does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// A stamped write to all owners.
    Write,
    /// A read of a quorum, with repair.
    Read,
    /// A round that appends to what is there.
    Change,
    /// A read of what a quorum has accepted and nobody goes on from.
    FastRead,
}

/// An operation.
#[derive(Clone, Copy, Debug)]
pub struct Act {
    kind: Kind,
    /// The version of a write, the ballot of a change.
    ballot: u8,
    /// What a change appends.
    item: u8,
    /// The ballot that a change reserves; 0: none.
    reserves: u8,
    /// It goes under the ballot that this change has reserved.
    follows: Option<usize>,
    /// It is this operation once more, when that was given up.
    retries: Option<usize>,
    /// It begins under this epoch, by its place, and no other.
    under: Option<u8>,
    /// It is done when one owner has it, or has shown what there is.
    alone: bool,
    /// It leaves nothing.
    deletes: bool,
}

impl Act {
    /// A write of a version, which is its stamp.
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
        }
    }

    /// A write that one owner alone has to take.
    pub fn write_to_one(version: u8) -> Self {
        Self {
            alone: true,
            ..Self::write(version)
        }
    }

    /// A write of a version that leaves nothing.
    pub fn delete(version: u8) -> Self {
        Self {
            deletes: true,
            ..Self::write(version)
        }
    }

    /// A read.
    pub fn read() -> Self {
        Self {
            kind: Kind::Read,
            ..Self::write(0)
        }
    }

    /// A read that one owner alone answers.
    pub fn read_from_one() -> Self {
        Self {
            alone: true,
            ..Self::read()
        }
    }

    /// A round under a ballot that appends an item, of 1 to 3.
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

    /// The same, with the next ballot reserved.
    #[must_use]
    pub fn reserving(self, reserves: u8) -> Self {
        Self { reserves, ..self }
    }

    /// The same, under the ballot that this change has reserved.
    #[must_use]
    pub fn following(self, change: usize) -> Self {
        Self {
            follows: Some(change),
            ..self
        }
    }

    /// The same, begun under the epoch of this place and no other: so less has to be tried.
    #[must_use]
    pub fn under(self, epoch: u8) -> Self {
        Self {
            under: Some(epoch),
            ..self
        }
    }

    /// The same, as another attempt of this operation.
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
    /// A server forgets in a crash which epoch it held.
    FenceForgotten,
    /// Servers answer requests of any epoch.
    Unfenced,
    /// A server that is behind answers without catching up.
    BehindAnswers,
    /// One current owner is enough to copy from.
    CopiedFromOne,
    /// A majority of the whole list is copied from, and not of those first in it that are owners.
    CopiedFromList,
    /// Copies come from owners that do not hold the epoch.
    CopiedUnfenced,
    /// Copies for a move that was aimed anew come from owners of the epoch before.
    OldFence,
    /// A move is closed when a majority of the next list is done.
    ClosedEarly,
    /// Owners that stay do not copy.
    StaysUncopied,
    /// Who owns the key again goes on with what it had of it before.
    ArcKept,
    /// Who owns the key again before it has handed it over begins with empty.
    EmptiedEarly,
    /// Who owns the key no more lets go of it without asking whether the owners have it.
    DroppedEarly,
    /// Reads count the current list alone.
    CurrentRead,
    /// Reads count the next list alone.
    NextRead,
    /// Who is only to own the key answers a read of one owner.
    NewcomerAnswers,
    /// Writes count the current list alone.
    CurrentWritten,
    /// Answers of two epochs make one quorum.
    EpochsMixed,
    /// Reads do not write back what they show.
    NotWrittenBack,
    /// Promises are not copied.
    PromisesNotCopied,
    /// What is copied below a promise is not taken.
    LowCopyIgnored,
    /// A fast read is answered whatever was promised since.
    PromisesIgnored,
    /// A promise up to the reserved ballot counts as the reservation.
    ReservationStretched,
    /// A reserved ballot is used before its quorum has reserved it.
    ReservedEarly,
    /// In a local move, a new replica reads only a majority of its own region.
    LocalMajority,
}

/// An epoch: the lists as sets of nodes, and which sets are quorums of them.
#[derive(Clone, Debug)]
struct Epoch {
    current: u8,
    next: Option<u8>,
    /// Those that are copied from.
    sources: u8,
    /// By the set of sources that a current replica has read, and that a new one has.
    enough_to_stay: Vec<bool>,
    enough_to_join: Vec<bool>,
    /// By the set of nodes that answered.
    reads: Vec<bool>,
    /// Of a read that one owner alone answers.
    shows: Vec<bool>,
    writes: Vec<bool>,
    /// Of a write that one owner alone has to take.
    takes: Vec<bool>,
}

/// What is tried.
#[derive(Clone, Debug)]
pub struct Scenario {
    lists: Vec<(u8, Option<u8>)>,
    /// The current lists with those that are no owners of the key, since its bucket has fewer.
    whole: Vec<u8>,
    acts: Vec<Act>,
    pushes: bool,
    /// The nodes of the second region.
    remote: u8,
    level: Level,
}

impl Scenario {
    /// These operations, in any order, while epochs with these lists follow each other, such as
    /// `ABC`, `ABC/ABD` with a next list, `ABD`.
    pub fn new(epochs: &[&str], acts: &[Act]) -> Self {
        Self::of_first(usize::MAX, epochs, acts)
    }

    /// The same in a bucket that has so many replicas: the first of each list.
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
            level: Level::Quorum,
        }
    }

    /// The same, where all operations use `local_quorum` in the first region.
    #[must_use]
    pub fn at_local_quorum(self) -> Self {
        Self {
            level: Level::LocalQuorum,
            ..self
        }
    }

    /// The same, where owners push what they have to each other.
    #[must_use]
    pub fn pushing(self) -> Self {
        Self {
            pushes: true,
            ..self
        }
    }

    /// Tries everything.
    ///
    /// # Errors
    /// The steps to a state that breaks a rule.
    pub fn check(&self, broken: Option<Broken>) -> Result<Explored, String> {
        assert!(self.acts.len() <= ACTS_MAX, "too many operations");
        let listed = broken == Some(Broken::CopiedFromList);
        let epochs = self.lists.iter().zip(&self.whole);
        let epochs = epochs.map(|(lists, whole)| match listed {
            true => Epoch::new(self, *lists, *whole, broken),
            false => Epoch::new(self, *lists, lists.0, broken),
        });
        let epochs: Vec<_> = epochs.collect();
        let mut search = Search {
            acts: &self.acts,
            pushes: self.pushes,
            broken,
            nodes: nodes(&epochs),
            alike: alike(&epochs, self.remote),
            remote: self.remote,
            epochs,
        };
        let first = State::default().named(&search.alike);
        explore(&mut search, first).map_err(|found| found.to_string())
    }
}

impl Epoch {
    fn new(
        scenario: &Scenario,
        (current, next): (u8, Option<u8>),
        sources: u8,
        broken: Option<Broken>,
    ) -> Self {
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
            ..stable(current)
        };
        let met = |level, side, owners: &ReplicaSet| -> Vec<bool> {
            let quorum = Quorum::of(level, side, owners, Some(0)).expect("owners");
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
            _ => joint,
        };
        Self {
            current,
            next,
            sources,
            enough_to_stay: suffice(Sources::Region("local")),
            enough_to_join: suffice(match broken {
                Some(Broken::LocalMajority) => Sources::Region("local"),
                _ => Sources::RegionAndAll("local"),
            }),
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

    fn owners(&self) -> u8 {
        self.current | self.next.unwrap_or(0)
    }
}

/// How many servers stand in lists.
fn nodes(epochs: &[Epoch]) -> usize {
    let all = epochs.iter().map(|epoch| epoch.owners() | epoch.sources);
    (u8::BITS - all.fold(0, |all, set| all | set).leading_zeros()) as usize
}

/// For each node those that stand in the same lists of all epochs.
fn alike(epochs: &[Epoch], remote: u8) -> Vec<Vec<usize>> {
    let stands = |node: usize| -> Vec<[bool; 4]> {
        let stands = |set: u8| set >> node & 1 == 1;
        let of = |epoch: &Epoch| {
            let Epoch { current, next, .. } = *epoch;
            [current, next.unwrap_or(0), epoch.sources, remote].map(stands)
        };
        epochs.iter().map(of).collect()
    };
    let mut groups: Vec<Vec<usize>> = Vec::new();
    for node in 0..NODES_MAX {
        let group = groups.iter_mut().find(|g| stands(g[0]) == stands(node));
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
    /// Servers that stand in lists.
    nodes: usize,
    /// The nodes of the second region.
    remote: u8,
    /// Nodes that cannot be told apart.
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
