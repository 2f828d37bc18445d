//! Model checker for the metadata log. It explores every interleaving of a few proposals while
//! metadata voters change, crash and leave, and of forced reconfigurations when too few voters
//! remain. The search is breadth-first, so the trace to a violation is a shortest one.
//!
//! | step | meaning |
//! |---|---|
//! | begin | a node that serves under the previous epoch starts a proposal, with its receipts |
//! | deliver | a prepare or accept arrives: at any time, possibly again, with or without a reply |
//! | conclude | a phase ends once enough voters have replied |
//! | take | a node stores a record that any node held at any time, however late |
//! | settle | a node serves under the epoch that it holds, once enough voters hold it |
//! | leave | a node that is no longer a voter leaves, with its disk |
//! | die | a node crashes, and may return later with its disk |
//! | ask, write | in a recovery: a node is fenced and replies; the new record is written |
//!
//! A late reply is equivalent to an immediate one, because nothing in a reply ever becomes false.
//! Replies therefore arrive at once or never. A proposer that gives up is modelled as one that
//! takes no further step.
//!
//! Votes come from the real [`Acceptor`](annulet_replica::acceptor::Acceptor), and logs are
//! compared by the real [`relation`](annulet_ring::metadata::relation). The rest of
//! [`MetadataLog`](annulet_replica::metadata::MetadataLog) and the
//! [`Proposer`](annulet_ring::metadata::proposer::Proposer) are modelled as small plain data,
//! because they hold whole views and a store, and a search visits millions of states. The model
//! therefore checks the rules and not that code, which the simulator runs. Recovery is modelled the
//! same way, and [`recoveries`](crate::recoveries) runs the real implementation.
//!
//! The invariants:
//! - At most one record is decided as the successor of an epoch, and every record that a node holds
//!   was decided.
//! - No node serves under an epoch before a majority of that epoch's voters holds it.
//! - Another epoch can be decided as long as a majority of the voters is alive, both in the newest
//!   epoch that any node serves under and in the epochs proposed to follow it. Crashes are limited
//!   to preserve those majorities, unless recoveries are enabled.
//! - No node moves from an epoch that it served under to one whose log does not contain that epoch.
//! - If every recovery has asked every live node, no two running nodes hold different logs, and no
//!   node that was alive has to stop. A returning node first asks a node that holds the newest
//!   recovery, and then joins or stops.
//!
//! If a recovery did not ask every node, the epochs of the remaining nodes may be undone, and those
//! nodes stop.
//!
//! Not modelled: the contents of records other than their voters, preference lists, and proposals
//! after a recovery.

mod checks;
mod records;
mod recovery;
mod state;
mod steps;

use crate::search::{Explored, Space, Successors, explore};
use records::Record;
use state::{NODES_MAX, PROPOSALS_MAX, RECOVERIES_MAX, State};
use steps::Step;

/// A rule that is broken on purpose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Broken {
    /// A voter forgets its votes in a crash.
    VotesForgotten,
    /// One voter's promise or acceptance counts as a majority.
    OneDecides,
    /// A proposer does not adopt a previously accepted record.
    OwnRecordKept,
    /// A voter leaves as soon as it holds an epoch that removes it, even if no other node does.
    LeftEarly,
    /// An epoch is proposed without checking that its voters hold the previous one.
    NoReceipts,
    /// A node serves under an epoch as soon as it holds it.
    ActedEarly,
    /// A node that replies to a recovery is not fenced.
    Unsealed,
    /// A node that replies to a recovery stops voting, but still accepts records.
    VotesSealed,
    /// A recovery considers only the generations of records, not of fences.
    GenerationReused,
    /// A recovery that finds a higher generation does not ask again.
    NotAskedAgain,
    /// A node switches to any epoch with a higher generation and number.
    NumbersCompared,
}

/// One attempt to decide the successor of an epoch. Later proposals have higher ballots.
#[derive(Clone, Copy, Debug)]
struct Proposing {
    /// The proposer.
    node: usize,
    /// The predecessor of the proposed record.
    base: u8,
}

/// The proposals and failures to explore.
#[derive(Clone, Debug)]
pub struct Scenario {
    /// The first epoch, followed by the proposed records.
    records: Vec<Record>,
    proposals: Vec<Proposing>,
    deaths: u8,
    recoveries: usize,
    partial: bool,
    returns: bool,
}

impl Scenario {
    /// A metadata log whose first epoch has these voters, such as `ABC`. All nodes hold it.
    pub fn new(voters: &str) -> Self {
        Self {
            records: vec![Record::first(set(voters))],
            proposals: Vec::new(),
            deaths: 0,
            recoveries: 0,
            partial: false,
            returns: false,
        }
    }

    /// Adds a proposal in which node `by` proposes these voters as the successor of record `base`.
    /// Record 0 is the first epoch, 1 is the record of the first proposal, and so on.
    #[must_use]
    pub fn propose(mut self, by: char, base: u8, voters: &str) -> Self {
        assert!(self.proposals.len() < PROPOSALS_MAX, "too many proposals");
        let before = self.records[usize::from(base)];
        self.records.push(before.followed_by(base, set(voters)));
        let node = usize::from(by as u8 - b'A');
        self.proposals.push(Proposing { node, base });
        self
    }

    /// Allows this many crashes.
    #[must_use]
    pub fn deaths(self, deaths: u8) -> Self {
        Self { deaths, ..self }
    }

    /// Allows this many recoveries, which begin after a crash and ask all live nodes.
    #[must_use]
    pub fn recoveries(self, recoveries: usize) -> Self {
        assert!(recoveries <= RECOVERIES_MAX, "too many recoveries");
        Self { recoveries, ..self }
    }

    /// Allows recoveries to ask only some of the live nodes.
    #[must_use]
    pub fn partial(self) -> Self {
        Self {
            partial: true,
            ..self
        }
    }

    /// Allows crashed nodes to return.
    #[must_use]
    pub fn returning(self) -> Self {
        Self {
            returns: true,
            ..self
        }
    }

    /// Explores every reachable state.
    ///
    /// # Errors
    /// The steps to a state that breaks a rule.
    pub fn check(&self, broken: Option<Broken>) -> Result<Explored, String> {
        let mut search = Search {
            scenario: self,
            broken,
            nodes: self.nodes(),
            last: self.records.iter().map(|r| r.number).max().unwrap_or(0),
        };
        explore(&mut search, State::default()).map_err(|found| found.to_string())
    }

    /// The number of nodes that the scenario names.
    fn nodes(&self) -> usize {
        let named = self.records.iter().map(|record| record.voters);
        let named = named.chain(self.proposals.iter().map(|by| 1 << by.node));
        let all = named.fold(0, |all, set| all | set);
        let nodes = (u8::BITS - all.leading_zeros()) as usize;
        assert!(nodes <= NODES_MAX, "too many nodes");
        nodes
    }
}

/// A search for a broken rule.
struct Search<'a> {
    scenario: &'a Scenario,
    broken: Option<Broken>,
    /// The number of nodes.
    nodes: usize,
    /// The highest epoch number that is proposed.
    last: u8,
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
        next.extend(steps.into_iter().map(|(step, after)| (step, Ok(after))));
    }

    fn check(&mut self, state: &State) -> Result<(), Self::Violation> {
        self.broken_rule(state).map_or(Ok(()), Err)
    }

    fn key(state: &State) -> u128 {
        state.key()
    }

    /// A node acts on a final epoch or, with recoveries, all live nodes act on a recovered one.
    fn is_goal(&self, state: &State) -> bool {
        self.is_completed(state)
    }
}

/// The named nodes, as bits.
fn set(names: &str) -> u8 {
    names.bytes().fold(0, |set, name| set | 1 << (name - b'A'))
}

fn has(set: u8, node: usize) -> bool {
    set >> node & 1 == 1
}

fn is_majority(of: u8, set: u8) -> bool {
    (set & of).count_ones() > of.count_ones() / 2
}
