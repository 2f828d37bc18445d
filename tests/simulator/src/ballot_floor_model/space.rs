//! The states, steps and properties of the `strong` model.

use super::history::{Event, History, Outcome, is_linearizable};
use super::{CALLS_MAX, Call, EXPIRY_MS, RESERVED, ROUNDS_MAX, Request, Scenario};
use crate::floor_model::Violation;
use crate::floor_model::cluster::{Background, Cluster, REPLICAS};
use crate::floor_model::replicas::{BUCKET, KEY, Memo, NOW_MS, Node, Replicas};
use crate::search::{Space, Successors};
use annulet_coordinator::client::{Core, Home};
use annulet_coordinator::strong::round::{Basis, Proposal, SHIPPED_BYTES_MAX, Tried};
use annulet_coordinator::strong::votes::Votes;
use annulet_protocol::ballot::Ballot;
use annulet_protocol::ids::{Incarnation, NodeId, OpId};
use annulet_protocol::level::Level;
use annulet_protocol::message::{Answer, Operation};
use annulet_protocol::register::message::{Prepare, Promise, ReadRegister};
use annulet_protocol::register::{Change, Condition, Fate, Register, Turn, Verdict};
use annulet_protocol::timestamp::Stamp;
use annulet_ring::placement::replicas::{RegionReplicas, ReplicaSet};
use annulet_ring::quorum::{Quorum, Side};
use bytes::Bytes;
use std::sync::Arc;

/// The index of an interned answer or proposal.
type Id = u16;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct State {
    cluster: Cluster,
    calls: [Progress; CALLS_MAX],
    is_past_expiry: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Progress {
    phase: Phase,
    /// The current round, or the one that follows the current read.
    round: u8,
    /// The answers in this phase.
    answers: [Option<Id>; REPLICAS],
    /// The proposal of each round. Its accepts stay in the network.
    proposals: [Option<Id>; ROUNDS_MAX],
    /// The first proposal by which the write may have taken effect.
    tried: Option<Id>,
    /// A bit for each call that had returned when this one began.
    after: u8,
    /// The round in which some client saw the write applied.
    applied: Option<u8>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Phase {
    #[default]
    Waiting,
    Read,
    Prepare,
    Accept,
    Ended(Outcome),
}

#[derive(Clone, Copy, Debug)]
#[expect(dead_code, reason = "traces print the fields")]
pub(super) enum Step {
    Begin(Request),
    Ask(Request, u8),
    Deliver(Request, u8, u8),
    Retry(Request),
    GiveUp(Request),
    Background(Background),
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Message {
    Read,
    /// The number of the ballot, and the client.
    Prepare(u64, u8),
    Accept(Id),
}

pub(super) struct Strong<'a> {
    replicas: Replicas,
    scenario: &'a Scenario,
    /// All calls, each with its client.
    calls: Vec<(u8, Call)>,
    core: Core,
    quorum: Quorum,
    answers: Vec<Answer>,
    proposals: Vec<Proposal>,
    sent: Memo<(Node, Message), (Node, Id)>,
    linearizable: Memo<History, bool>,
    converged: Memo<[Node; REPLICAS], Result<(), Violation>>,
}

impl<'a> Strong<'a> {
    pub(super) fn new(scenario: &'a Scenario, replicas: Replicas) -> Self {
        let clients = (0..).zip(&scenario.clients);
        let calls = clients.flat_map(|(client, calls)| calls.iter().map(move |c| (client, *c)));
        let calls: Vec<_> = calls.collect();
        assert!(calls.len() <= CALLS_MAX);
        let nodes = (0..REPLICAS as u64).map(NodeId).collect();
        let lists = std::iter::once(RegionReplicas { region: 0, nodes });
        let replica_nodes = ReplicaSet::stable(lists.collect(), 1);
        let view = Arc::new(replicas.view().clone());
        Self {
            replicas,
            scenario,
            calls,
            core: Core::new(Incarnation([9; 16]), view, Home::default()),
            quorum: Quorum::of(Level::Quorum, Side::Write, &replica_nodes, None)
                .expect("three replicas"),
            answers: Vec::new(),
            proposals: Vec::new(),
            sent: Memo::default(),
            linearizable: Memo::default(),
            converged: Memo::default(),
        }
    }

    /// The state after the calls that the scenario completes in advance.
    pub(super) fn first(&mut self) -> State {
        let mut state = State::default();
        for call in 0..self.scenario.completed {
            self.begin(&mut state, call);
            for replica in [0, 1, 0, 1] {
                if !matches!(state.calls[call].phase, Phase::Ended(_)) {
                    let asked = self.ask(&mut state, call, replica);
                    asked.expect("sequential calls are linearizable");
                }
            }
            assert_eq!(state.calls[call].phase, Phase::Ended(Outcome::Applied));
        }
        state
    }

    fn request(&self, call: usize) -> Request {
        self.calls[call].1.0
    }

    fn proposal(&self, id: Id) -> &Proposal {
        &self.proposals[usize::from(id)]
    }

    /// The call of the same client before this one.
    fn previous(&self, call: usize) -> Option<usize> {
        let previous = call.checked_sub(1);
        previous.filter(|previous| self.calls[*previous].0 == self.calls[call].0)
    }

    fn may_begin(&self, state: &State, call: usize) -> bool {
        let has_ended = |call: usize| matches!(state.calls[call].phase, Phase::Ended(_));
        let has_op_id = match self.request(call) {
            Request::Resolve(write) => state.calls[write].phase == Phase::Ended(Outcome::Unknown),
            _ => true,
        };
        has_op_id && self.previous(call).is_none_or(has_ended)
    }

    fn begin(&mut self, state: &mut State, call: usize) {
        let returned = (0..)
            .zip(&state.calls)
            .filter(|(_, c)| c.result().is_some());
        state.calls[call].after = returned.map(|(call, _)| 1 << call).sum();
        match self.request(call) {
            Request::Read => state.calls[call].enter(Phase::Read),
            Request::Expire => {
                state.is_past_expiry = true;
                state.calls[call].enter(Phase::Ended(Outcome::Applied));
            }
            _ => self.begin_round(state, call),
        }
    }

    /// Starts the call's current round, or ends the call if it has no ballot left.
    fn begin_round(&mut self, state: &mut State, call: usize) {
        let (_, (_, ballots)) = self.calls[call];
        match ballots.get(usize::from(state.calls[call].round)) {
            None => state.calls[call].enter(Phase::Ended(Outcome::Unknown)),
            Some(&RESERVED) => {
                let previous = self.previous(call).map(|previous| state.calls[previous]);
                let previous = previous.filter(|previous| previous.result().is_some());
                let accepted = previous.and_then(|p| p.proposals[usize::from(p.round)]);
                let accepted = accepted.expect("the previous call has completed a round");
                let reserved = self.proposal(accepted).reservation(1);
                self.propose(state, call, reserved.next, &Basis::reserved(&reserved));
            }
            Some(_) => state.calls[call].enter(Phase::Prepare),
        }
    }

    /// A write that may have been accepted first reads whether it was.
    fn retry(&mut self, state: &mut State, call: usize) {
        state.calls[call].round += 1;
        match state.calls[call].tried {
            Some(_) => state.calls[call].enter(Phase::Read),
            None => self.begin_round(state, call),
        }
    }

    fn propose(&mut self, state: &mut State, call: usize, ballot: Ballot, basis: &Basis) {
        let request = self.request(call);
        let subject = match request {
            Request::Resolve(write) => write,
            _ => call,
        };
        let turn = Turn {
            ballot,
            op: self.op(subject),
            since: state.calls[subject]
                .tried
                .map(|id| self.proposal(id).ballot),
            now_ms: state.now_ms(),
        };
        let proposal = Proposal::new(&self.core, (BUCKET, &KEY), basis, &turn, &change(request));
        let is_same = |a: &Proposal| {
            (a.ballot, a.verdict, &a.register) == (ballot, proposal.verdict, &proposal.register)
        };
        let known = self.proposals.iter().position(is_same);
        let carries = proposal.carries;
        let id = intern(&mut self.proposals, known, proposal);
        let progress = &mut state.calls[call];
        progress.proposals[usize::from(progress.round)] = Some(id);
        if carries && subject == call {
            progress.tried.get_or_insert(id);
        }
        progress.enter(Phase::Accept);
    }

    fn op(&self, call: usize) -> OpId {
        OpId {
            client: ballot(0, self.calls[call].0).proposer,
            sequence: call as u64,
            first_sent_ms: 0,
        }
    }

    fn send(&mut self, node: Node, message: Message) -> (Node, Id) {
        if let Some(sent) = self.sent.get(&(node, message)) {
            return *sent;
        }
        let operation = match message {
            Message::Read => Operation::ReadRegister(ReadRegister {
                bucket: BUCKET,
                key: KEY,
                value_bytes_max: None,
                with_log: true,
            }),
            Message::Prepare(number, client) => Operation::Prepare(Prepare {
                adds: false,
                bucket: BUCKET,
                key: KEY,
                ballot: ballot(number, client),
                value_bytes_max: SHIPPED_BYTES_MAX as u32,
            }),
            Message::Accept(id) => {
                let mut proposal = self.proposal(id).clone();
                proposal.complete(VALUE);
                let accept = proposal.message(BUCKET, &KEY, NodeId(0));
                Operation::Accept(Box::new(accept.expect("the value is known")))
            }
        };
        let (after, answer) = self.replicas.send(node, operation);
        let is_expected = matches!(
            answer,
            Answer::Promise(_) | Answer::Accepted(_) | Answer::Preempted(_)
        );
        assert!(is_expected || self.replicas.is_faulty(), "{answer:?}");
        let known = self.answers.iter().position(|known| *known == answer);
        let id = intern(&mut self.answers, known, answer);
        *self.sent.entry((node, message)).or_insert((after, id))
    }

    fn votes(&self, answers: [Option<Id>; REPLICAS]) -> Votes {
        let mut votes = Votes::default();
        for (node, id) in (0..).map(NodeId).zip(answers) {
            if let Some(Answer::Promise(promise)) = id.map(|id| &self.answers[usize::from(id)]) {
                votes.record(node, Promise::clone(promise));
            }
        }
        votes
    }

    /// A replica gets the message of the call's phase, and the client acts on the answer.
    fn ask(&mut self, state: &mut State, call: usize, replica: usize) -> Result<(), Violation> {
        let progress = state.calls[call];
        let (client, (_, ballots)) = self.calls[call];
        let round = usize::from(progress.round);
        let message = match (progress.phase, progress.proposals.get(round)) {
            (Phase::Accept, Some(Some(id))) => Message::Accept(*id),
            (Phase::Prepare, _) => Message::Prepare(Stamp::at(ballots[round].into()).0, client),
            _ => Message::Read,
        };
        let (node, id) = self.send(state.cluster.nodes[replica], message);
        state.cluster.nodes[replica] = node;
        let answer = &self.answers[usize::from(id)];
        if !matches!(answer, Answer::Promise(_) | Answer::Accepted(_)) {
            if progress.phase == Phase::Prepare {
                state.calls[call].round += 1;
                self.begin_round(state, call);
            }
            return Ok(());
        }
        state.calls[call].answers[replica] = Some(id);
        let answers = state.calls[call].answers;
        if !self.quorum.is_met(|n| answers[n.0 as usize].is_some()) {
            return Ok(());
        }
        match message {
            Message::Read => self.conclude_read(state, call),
            Message::Prepare(number, client) => {
                let basis = Basis::of(&self.votes(answers), (BUCKET, &KEY));
                self.propose(state, call, ballot(number, client), &basis);
                Ok(())
            }
            Message::Accept(id) => self.conclude_round(state, call, id),
        }
    }

    /// A third answer could make the votes clean, but then two of the three are clean as well.
    fn conclude_read(&mut self, state: &mut State, call: usize) -> Result<(), Violation> {
        let votes = self.votes(state.calls[call].answers);
        if votes.are_clean(&self.core, &self.quorum) {
            let basis = Basis::of(&votes, (BUCKET, &KEY));
            let op = self.op(call);
            let register = &basis.register;
            if let Some(id) = state.calls[call].tried {
                if let Some(entry) = register.log.find(&op) {
                    let outcome = match entry.fate {
                        Fate::Applied => Outcome::Applied,
                        Fate::Refused => Outcome::NotApplied,
                    };
                    return self.end(state, call, outcome, register);
                }
                let mut proposals = state.calls[call].proposals.into_iter().flatten();
                let last = self.proposal(proposals.next_back().unwrap_or(id)).ballot;
                let first = self.proposal(id).ballot;
                if (Tried { first, last }).came_to_nothing(&op, basis.ballot, register) {
                    state.calls[call].tried = None;
                }
            } else if !register.head.is_expired(state.now_ms()) {
                return self.end(state, call, found(register, state.now_ms()), register);
            }
        }
        self.begin_round(state, call);
        Ok(())
    }

    fn conclude_round(&mut self, state: &mut State, call: usize, id: Id) -> Result<(), Violation> {
        let Proposal {
            register, verdict, ..
        } = self.proposal(id).clone();
        let outcome = match (self.request(call), verdict) {
            (Request::Read, _) if register.head.is_expired(state.now_ms()) => {
                self.retry(state, call);
                return Ok(());
            }
            (Request::Read, _) => found(&register, state.now_ms()),
            (_, Verdict::Applied(_)) => Outcome::Applied,
            (Request::Resolve(_), Verdict::Forgotten) => Outcome::Forgotten,
            (_, Verdict::Forgotten) => Outcome::Unknown,
            (Request::Resolve(_), _) | (_, Verdict::Refused) => Outcome::NotApplied,
            (_, Verdict::Failed | Verdict::Settled) => Outcome::Failed,
        };
        self.end(state, call, outcome, &register)
    }

    /// Ends a call that has seen this register committed, and checks the history.
    fn end(
        &mut self,
        state: &mut State,
        call: usize,
        outcome: Outcome,
        register: &Register,
    ) -> Result<(), Violation> {
        state.calls[call].enter(Phase::Ended(outcome));
        for entry in register.log.iter().filter(|e| e.fate == Fate::Applied) {
            let write = &mut state.calls[entry.op.sequence as usize];
            let is_its = |id: &Option<Id>| id.is_some_and(|i| self.proposal(i).ballot == entry.at);
            let round = write.proposals.iter().position(is_its);
            let round = round.expect("a logged write was proposed") as u8;
            if *write.applied.get_or_insert(round) != round {
                return Err(Violation::AppliedTwice);
            }
        }
        let history = state.calls.map(|call| {
            let applied = call.applied.and_then(|r| call.proposals[usize::from(r)]);
            Event {
                after: (call.phase != Phase::Waiting).then_some(call.after),
                outcome: call.result(),
                version: applied.map(|id| self.proposal(id).ballot),
            }
        });
        let is_valid = self.linearizable.entry(history).or_insert_with(|| {
            let requests: Vec<_> = self.calls.iter().map(|(_, call)| call.0).collect();
            is_linearizable(&requests, &history)
        });
        is_valid.then_some(()).ok_or(Violation::NotLinearizable)
    }

    fn call_steps(&mut self, state: &State, call: usize, next: &mut Successors<Self>) {
        let progress = state.calls[call];
        let (_, (request, ballots)) = self.calls[call];
        if progress.phase == Phase::Waiting && self.may_begin(state, call) {
            let mut after = *state;
            self.begin(&mut after, call);
            next.push((Step::Begin(request), Ok(after)));
        }
        if matches!(progress.phase, Phase::Read | Phase::Prepare | Phase::Accept) {
            for replica in (0..REPLICAS).filter(|at| progress.answers[*at].is_none()) {
                let mut after = *state;
                let asked = self.ask(&mut after, call, replica);
                next.push((Step::Ask(request, replica as u8), asked.map(|()| after)));
            }
        }
        // Answers that the client ignores from here on are the same as lost ones.
        if progress.phase == Phase::Accept && progress.answers == [None; REPLICAS] {
            if usize::from(progress.round) + 1 < ballots.len() {
                let mut after = *state;
                self.retry(&mut after, call);
                next.push((Step::Retry(request), Ok(after)));
            }
            let resolves = |(_, (other, _)): &(u8, Call)| *other == Request::Resolve(call);
            if progress.tried.is_some() && self.calls.iter().any(resolves) {
                let mut after = *state;
                after.calls[call].enter(Phase::Ended(Outcome::Unknown));
                next.push((Step::GiveUp(request), Ok(after)));
            }
        }
        for (round, id) in (0..).zip(progress.proposals) {
            let Some(id) = id else { continue };
            for (replica, node) in (0..).zip(state.cluster.nodes) {
                let (changed, _) = self.send(node, Message::Accept(id));
                if changed != node {
                    let mut after = *state;
                    after.cluster.nodes[usize::from(replica)] = changed;
                    next.push((Step::Deliver(request, round, replica), Ok(after)));
                }
            }
        }
    }

    /// Checks that a round of the proof would leave the same permanent value on all replicas, or
    /// nothing. A read must then find the key absent without a round.
    fn check_convergence(&mut self, cluster: &Cluster) -> Result<(), Violation> {
        let nodes = cluster.converged(&mut self.replicas);
        let answers = nodes.map(|node| Some(self.send(node, Message::Read).1));
        let votes = self.votes(answers);
        let is_live = votes.highest().is_some_and(|s| s.head.is_live(NOW_MS));
        if is_live && votes.holders().len() == REPLICAS {
            return Ok(());
        }
        if !nodes.iter().all(|node| self.replicas.is_empty(*node)) {
            return Err(Violation::NotConverged);
        }
        let is_clean = votes.are_clean(&self.core, &self.quorum);
        is_clean.then_some(()).ok_or(Violation::AbsentReadStores)
    }
}

impl Space for Strong<'_> {
    type State = State;
    type Step = Step;
    type Key = State;
    type Violation = Violation;

    fn successors(&mut self, state: &State, next: &mut Successors<Self>) {
        for call in 0..self.calls.len() {
            self.call_steps(state, call, next);
        }
        let expires = |(_, (request, _)): &(u8, Call)| *request == Request::Expire;
        let is_early = !state.is_past_expiry && self.calls.iter().any(expires);
        let closings_ms = self.scenario.closings_ms.iter().copied();
        let closings_ms = closings_ms.filter(|ms| !is_early || *ms < EXPIRY_MS);
        let visit = |step, cluster| {
            next.push((Step::Background(step), Ok(State { cluster, ..*state })));
        };
        state.cluster.steps(&mut self.replicas, closings_ms, visit);
        // Many steps change nothing, and a comparison is cheaper than a key.
        next.retain(|(_, after)| after.as_ref() != Ok(state));
    }

    fn check(&mut self, state: &State) -> Result<(), Violation> {
        if self.replicas.is_faulty() {
            return Ok(());
        }
        if let Some(checked) = self.converged.get(&state.cluster.nodes) {
            return *checked;
        }
        let checked = self.check_convergence(&state.cluster);
        *self.converged.entry(state.cluster.nodes).or_insert(checked)
    }

    fn key(state: &State) -> State {
        let renamed = state.cluster.sorted().map(|(order, cluster)| {
            let mut renamed = State { cluster, ..*state };
            for call in &mut renamed.calls {
                call.answers = order.map(|old| call.answers[old]);
            }
            renamed
        });
        renamed.min().unwrap_or(*state)
    }

    fn is_goal(&self, state: &State) -> bool {
        state.cluster.has_floor(&self.replicas)
    }
}

impl State {
    fn now_ms(&self) -> u64 {
        if self.is_past_expiry { NOW_MS } else { 0 }
    }
}

impl Progress {
    fn enter(&mut self, phase: Phase) {
        self.phase = phase;
        self.answers = [None; REPLICAS];
    }

    /// The outcome, if the call has ended with a known one.
    fn result(&self) -> Option<Outcome> {
        match self.phase {
            Phase::Ended(outcome) if outcome != Outcome::Unknown => Some(outcome),
            _ => None,
        }
    }
}

/// Every write sets this value. The register's header names the writer.
const VALUE: Bytes = Bytes::from_static(b"v");

fn ballot(number: u64, client: u8) -> Ballot {
    let proposer = Incarnation([client + 1; 16]);
    Ballot { number, proposer }
}

fn change(request: Request) -> Change {
    let set = |condition, expires_at_ms| Change::Set {
        value: VALUE,
        expires_at_ms,
        condition,
    };
    match request {
        Request::Put => set(Condition::Always, None),
        Request::Create => set(Condition::Absent, None),
        Request::Lease => set(Condition::Always, Some(EXPIRY_MS.into())),
        Request::Renew => Change::Touch {
            expires_at_ms: None,
        },
        Request::Delete => Change::Delete {
            condition: Condition::Always,
        },
        Request::Resolve(_) => Change::Resolve,
        Request::Read | Request::Expire => Change::Identity,
    }
}

fn found(register: &Register, now_ms: u64) -> Outcome {
    let head = register.head;
    Outcome::Found(head.is_live(now_ms).then_some(head.op.sequence as u8))
}

/// The index of an item, which is added unless it is `known`.
fn intern<T>(all: &mut Vec<T>, known: Option<usize>, item: T) -> Id {
    let index = known.unwrap_or_else(|| {
        all.push(item);
        all.len() - 1
    });
    Id::try_from(index).expect("scenarios are small")
}
