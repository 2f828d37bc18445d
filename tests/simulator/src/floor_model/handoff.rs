//! One acknowledged write that a single node holds, while replicas close the range and are
//! replaced.
//!
//! | step | meaning |
//! |---|---|
//! | ask | a replica learns that no other node holds the write for it |
//! | pull, close | it merges one peer; after asking and merging both, it closes the range |
//! | hand off | the node with the hint, or a former replica, sends the write to one replica |
//! | replace | a node inherits the marks from two replicas, and streams from two |
//!
//! The shipped code stores, rejects and pulls the write, and computes the inherited marks. A
//! replica that rejects the write is a [`Violation::Lost`].

use super::cluster::{REPLICAS, peers};
use super::replicas::{BUCKET, KEY, Node, Replicas};
use super::{Counterexample, Violation};
use crate::search::{self, Explored, Space, Successors};
use annulet_protocol::bucket::Mode;
use annulet_protocol::ids::OpId;
use annulet_protocol::message::{Answer, Operation, Source, Write};
use annulet_protocol::record::{Origin, Record};
use annulet_protocol::timestamp::Stamp;
use annulet_replica::repair::inheritance::inherited_marks;
use annulet_replica::repair::marks::Marks;

/// A weaker rule, for which the model must find a counterexample.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Weakening {
    /// Closing does not wait for hints.
    IgnoresHints,
    /// Closing does not wait for former replicas.
    IgnoresFormerReplicas,
    /// A pull counts although it came before the question.
    PullsFirst,
    /// A new replica inherits the highest `closed` mark.
    InheritsHighest,
}

/// Explores every interleaving, with any number of moves.
///
/// # Errors
/// A shortest trace that loses the write.
pub fn check(weakening: Option<Weakening>) -> Result<Explored, Counterexample> {
    let mut model = Handoff {
        replicas: Replicas::new(Mode::Lww),
        weakening,
    };
    let first = State {
        is_hinted: true,
        ..State::default()
    };
    search::explore(&mut model, first)
}

struct Handoff {
    replicas: Replicas,
    weakening: Option<Weakening>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct State {
    nodes: [Node; REPLICAS],
    cycles: [Cycle; REPLICAS],
    is_hinted: bool,
    is_undrained: bool,
}

/// A replica's progress towards closing. A move voids it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Cycle {
    asked: bool,
    pulled: [bool; 2],
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Ask(usize),
    /// From the replica's first or second peer.
    Pull(usize, usize),
    Close(usize),
    DeliverHint(usize),
    Drain(usize),
    Replace {
        at: usize,
        marks_from: [u8; 2],
        records_from: [u8; 2],
    },
}

impl Handoff {
    fn has(&self, weakening: Weakening) -> bool {
        self.weakening == Some(weakening)
    }

    /// A step that is not possible leaves the state as it is.
    fn after(&mut self, mut state: State, step: Step) -> Result<State, Violation> {
        let nodes = state.nodes;
        match step {
            Step::Ask(at) => {
                let waits = state.is_hinted && !self.has(Weakening::IgnoresHints)
                    || state.is_undrained && !self.has(Weakening::IgnoresFormerReplicas);
                state.cycles[at].asked |= !waits;
            }
            Step::Pull(at, which) => {
                let peer = nodes[usize::from(peers(at as u8)[which])];
                state.nodes[at] = self.replicas.pull(nodes[at], peer).0;
                let cycle = &mut state.cycles[at];
                cycle.pulled[which] |= cycle.asked || self.has(Weakening::PullsFirst);
            }
            Step::Close(at) if state.cycles[at].asked && state.cycles[at].pulled == [true; 2] => {
                let marks = Marks {
                    closed: Stamp::at(CLOSED_MS),
                    ..Marks::default()
                };
                state.nodes[at] = self.replicas.mark(nodes[at], marks);
            }
            Step::DeliverHint(at) if state.is_hinted => {
                (state.nodes[at], state.is_hinted) = (self.hand_off(nodes[at])?, false);
            }
            Step::Drain(at) if state.is_undrained => {
                (state.nodes[at], state.is_undrained) = (self.hand_off(nodes[at])?, false);
            }
            Step::Replace {
                at,
                marks_from,
                records_from,
            } => {
                let node = |source: u8| nodes[usize::from(source)];
                state.nodes[at] = self.heir(marks_from.map(node), records_from.map(node));
                state.is_undrained |= !self.replicas.is_empty(nodes[at]);
                state.cycles = Default::default();
            }
            Step::Close(_) | Step::DeliverHint(_) | Step::Drain(_) => {}
        }
        Ok(state)
    }

    fn heir(&mut self, marks_from: [Node; 2], records_from: [Node; 2]) -> Node {
        let states = marks_from.map(|node| self.replicas.reported(node));
        let mut marks = inherited_marks(states.iter());
        if self.has(Weakening::InheritsHighest) {
            marks.closed = states[0].closed.max(states[1].closed);
        }
        let stream = |heir, source| self.replicas.pull(heir, source).0;
        let heir = records_from.into_iter().fold(Node::default(), stream);
        self.replicas.mark(heir, marks)
    }

    fn hand_off(&mut self, to: Node) -> Result<Node, Violation> {
        let stamp = Stamp::at(WRITTEN_MS);
        let op = OpId::default();
        let write = Write {
            bucket: BUCKET,
            key: KEY,
            source: Source::Handoff,
            record: Record::seal(BUCKET, &KEY, Origin { stamp, op }, Some("v".into()), None),
            gone: false,
            forward: false,
        };
        match self.replicas.send(to, Operation::Write(write)) {
            (node, Answer::Written(_)) => Ok(node),
            _ => Err(Violation::Lost),
        }
    }
}

impl Space for Handoff {
    type State = State;
    type Step = Step;
    type Key = State;
    type Violation = Violation;

    fn successors(&mut self, state: &State, next: &mut Successors<Self>) {
        for at in 0..REPLICAS {
            let own = [Step::Ask, Step::Close, Step::DeliverHint, Step::Drain].map(|step| step(at));
            let pulls = [Step::Pull(at, 0), Step::Pull(at, 1)];
            let majorities = [0, 1, 2].map(peers);
            let moves = majorities.into_iter().flat_map(|marks_from| {
                majorities.map(|records_from| Step::Replace {
                    at,
                    marks_from,
                    records_from,
                })
            });
            let steps = own.into_iter().chain(pulls).chain(moves);
            next.extend(steps.map(|step| (step, self.after(*state, step))));
        }
    }

    fn check(&mut self, state: &State) -> Result<(), Violation> {
        let is_stored = state
            .nodes
            .iter()
            .any(|node| !self.replicas.is_empty(*node));
        let exists = is_stored || state.is_hinted || state.is_undrained;
        exists.then_some(()).ok_or(Violation::Lost)
    }

    fn key(state: &State) -> State {
        *state
    }

    /// The floor follows once every replica has closed the range.
    fn is_goal(&self, state: &State) -> bool {
        let is_closed = |node: &Node| self.replicas.marks(*node).closed > Stamp::default();
        state.nodes.iter().all(is_closed)
    }
}

const WRITTEN_MS: u64 = 10;
const CLOSED_MS: u64 = 30;
