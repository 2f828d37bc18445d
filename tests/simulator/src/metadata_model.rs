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
    /// A keeper forgets in a crash what it voted.
    VotesForgotten,
    /// What one keeper promised or accepted counts as if a majority had.
    OneDecides,
    /// What was accepted before is not taken over.
    OwnRecordKept,
    /// A keeper leaves when it holds an epoch without it, whoever else holds that.
    LeftEarly,
    /// An epoch is proposed without asking whether its keepers hold the one before.
    NoReceipts,
    /// A server acts under an epoch as soon as it holds it.
    ActedEarly,
    /// Who answers a recovery goes on as before.
    Unsealed,
    /// Who answers a recovery votes no more, and still takes records.
    VotesSealed,
    /// A recovery looks for the highest generation of records, not of seals.
    GenerationReused,
    /// A recovery that finds a higher generation does not ask again.
    NotAskedAgain,
    /// A server passes to whatever epoch has the higher generation and number.
    NumbersCompared,
}

/// A proposal: one attempt to have a record follow an epoch. Later ones have higher ballots.
#[derive(Clone, Copy, Debug)]
struct Proposing {
    /// Who proposes.
    node: usize,
    /// The record that its own one follows.
    base: u8,
}

/// What is tried.
#[derive(Clone, Debug)]
pub struct Scenario {
    /// The first epoch, then what is proposed.
    records: Vec<Record>,
    proposals: Vec<Proposing>,
    deaths: u8,
    recoveries: usize,
    partial: bool,
    returns: bool,
}

impl Scenario {
    /// A chain whose first epoch has these keepers, such as `ABC`. All servers hold it.
    pub fn new(keepers: &str) -> Self {
        Self {
            records: vec![Record::first(set(keepers))],
            proposals: Vec::new(),
            deaths: 0,
            recoveries: 0,
            partial: false,
            returns: false,
        }
    }

    /// The same, where a server proposes these keepers to follow a record: 0 is the first epoch, 1
    /// what the first proposal proposes, and so on.
    #[must_use]
    pub fn propose(mut self, by: char, base: u8, keepers: &str) -> Self {
        assert!(self.proposals.len() < PROPOSALS_MAX, "too many proposals");
        let before = self.records[usize::from(base)];
        self.records.push(before.followed_by(base, set(keepers)));
        let node = usize::from(by as u8 - b'A');
        self.proposals.push(Proposing { node, base });
        self
    }

    /// The same, where so many servers may die.
    #[must_use]
    pub fn deaths(self, deaths: u8) -> Self {
        Self { deaths, ..self }
    }

    /// The same, with so many recoveries, each begun after a death. All that are alive are asked.
    #[must_use]
    pub fn recoveries(self, recoveries: usize) -> Self {
        assert!(recoveries <= RECOVERIES_MAX, "too many recoveries");
        Self { recoveries, ..self }
    }

    /// The same, where recoveries may ask fewer than all that are alive.
    #[must_use]
    pub fn partial(self) -> Self {
        Self {
            partial: true,
            ..self
        }
    }

    /// The same, where who died may return.
    #[must_use]
    pub fn returning(self) -> Self {
        Self {
            returns: true,
            ..self
        }
    }

    /// Tries everything.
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

    /// How many servers are named.
    fn nodes(&self) -> usize {
        let named = self.records.iter().map(|record| record.keepers);
        let named = named.chain(self.proposals.iter().map(|by| 1 << by.node));
        let all = named.fold(0, |all, set| all | set);
        let nodes = (u8::BITS - all.leading_zeros()) as usize;
        assert!(nodes <= NODES_MAX, "too many servers");
        nodes
    }
}

/// A search for a broken rule.
struct Search<'a> {
    scenario: &'a Scenario,
    broken: Option<Broken>,
    /// How many servers there are.
    nodes: usize,
    /// The highest number of what is proposed.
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

/// The servers of these names.
fn set(names: &str) -> u8 {
    names.bytes().fold(0, |set, name| set | 1 << (name - b'A'))
}

fn has(set: u8, node: usize) -> bool {
    set >> node & 1 == 1
}

fn is_majority(of: u8, set: u8) -> bool {
    (set & of).count_ones() > of.count_ones() / 2
}
