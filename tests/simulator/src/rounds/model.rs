//! Model checker for a few clients of one strong key. It runs the real acceptor and the real
//! decisions of a round ([`Votes`], [`Basis`], [`Proposal`]). Accepts arrive in any order, late,
//! twice or never. Prepares arrive at once or never; `strong_rounds.rs` covers late and duplicated
//! ones. Clients may stop at any step, since any step may be a client's last.
//!
//! A replica's reply arrives at once or never. This loses no behaviour: a later reply changes
//! nothing for other clients, and only weakens the constraints. Replicas are interchangeable, so
//! traces that differ only by a permutation of them count as one.
//!
//! A replica that crashes restarts with all the state that it has reported, because that state was
//! durable first. A crash is therefore equivalent to unanswered messages, which the model covers.
//! [`Broken::PromisesForgotten`] shows the effect of forgetting promises.
//!
//! The invariants:
//! - The log of a chosen value, which a majority has accepted, is contained in every later one.
//! - A finished operation has seen every write that was seen or made by the operations that
//!   finished before it began.
//! - An operation that is reported as not applied is in no chosen log.

use crate::search::{Space, Successors, explore};
use annulet_coordinator::client::{Core, Home};
use annulet_coordinator::strong::proposer::Reservation;
use annulet_coordinator::strong::round::{Basis, Proposal};
use annulet_coordinator::strong::votes::Votes;
use annulet_protocol::ballot::Ballot;
use annulet_protocol::ids::{Incarnation, NodeId, OpId};
use annulet_protocol::level::Level;
use annulet_protocol::register::message::{Promise, Shown};
use annulet_protocol::register::{Change, Entry, Fate, Register, Turn, Verdict};
use annulet_protocol::view::{Members, View};
use annulet_replica::acceptor::{Accepted, Acceptor};
use annulet_ring::placement::replicas::{RegionReplicas, ReplicaSet};
use annulet_ring::quorum::{Quorum, Side};
use std::collections::BTreeMap;
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_128;

const REPLICAS: usize = 3;
/// The maximum number of writes in a model.
const WRITES_MAX: usize = 4;
const AT: (u32, &[u8]) = (1, b"k");
/// The only epoch.
const EPOCH: u64 = 1;

/// An operation of a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Act {
    /// A read.
    Read,
    /// A change, with its operation number.
    Write(u8, Change),
    /// Resolves the outcome of the write with this number, once its client has stopped or moved on.
    Resolve(u8),
}

/// A rule that is broken on purpose, in addition to the faults of [`Core`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Broken {
    /// None.
    Nothing,
    /// A reserved ballot is used before its quorum has reserved it.
    ReservedEarly,
    /// A proposal with a ballot below the promised one is accepted.
    AcceptUnpromised,
    /// A value that was learned despite a higher promise is acknowledged to its proposer.
    LearnedAcknowledged,
    /// Once per trace, a replica crashes and forgets the promises since its last accept.
    PromisesForgotten,
}

/// The clients and limits to explore.
pub struct Model {
    /// The operations of each client, in order.
    pub clients: Vec<Vec<Act>>,
    /// The maximum number of rounds per operation.
    pub rounds: u8,
    /// How often a replica may learn the value that another one accepted.
    pub learns: u8,
    /// The rule to break.
    pub broken: Broken,
    core: Core,
    quorum: Quorum,
}

type ReplicaState = Acceptor<Arc<Register>>;

/// A proposal that replicas may still receive.
#[derive(Clone, Debug)]
struct InFlight {
    proposal: Arc<Proposal>,
    /// Replicas that accepted it from its proposer.
    taken: u8,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Phase {
    Idle,
    Look,
    Prepare,
    Accept,
}

#[derive(Clone, Debug)]
struct Client {
    phase: Phase,
    /// The index of its current or next operation.
    act: usize,
    rounds: u8,
    ballot: Ballot,
    votes: Votes,
    /// Replicas that replied in this phase.
    answered: u8,
    accepted: u8,
    preempted: bool,
    exposed: bool,
    since: Option<Ballot>,
    highest: u64,
    reserved: Option<Reservation>,
    /// The writes that the current operation must see.
    must_see: u8,
}

#[derive(Clone, Debug)]
pub(crate) struct State {
    replicas: Vec<ReplicaState>,
    clients: Vec<Client>,
    /// By ballot.
    kept: BTreeMap<Ballot, InFlight>,
    /// The value that was chosen under the highest ballot.
    agreed: Option<(Ballot, Arc<Register>)>,
    /// In which round each write was first proposed.
    since: [Ballot; WRITES_MAX],
    learns: u8,
    /// A replica has crashed and forgotten a promise.
    crashed: bool,
    /// The writes that finished operations have seen or made.
    seen: u8,
    /// The writes that were reported as not applied.
    denied: u8,
    /// The rule that the last step broke.
    broken: Option<String>,
    /// The trace to this state, newest step first.
    course: Option<Arc<Step>>,
}

#[derive(Debug)]
struct Step {
    what: String,
    before: Option<Arc<Step>>,
}

impl Model {
    /// A model of clients that run these operations, with the rule `broken` broken.
    pub fn new(clients: Vec<Vec<Act>>, broken: Broken) -> Self {
        let nodes = (0..REPLICAS as u64).map(NodeId).collect();
        let lists = std::iter::once(RegionReplicas { region: 0, nodes });
        let replicas = ReplicaSet::stable(lists.collect(), EPOCH);
        let quorum = Quorum::of(Level::Quorum, Side::Write, &replicas, None);
        Self {
            clients,
            rounds: 2,
            learns: 0,
            broken,
            core: Core::new(
                Incarnation([9; 16]),
                Arc::new(empty_view()),
                Home::default(),
            ),
            quorum: quorum.expect("three replicas have a quorum"),
        }
    }

    /// The core, for injecting its faults.
    #[cfg(feature = "faults")]
    pub fn core_mut(&mut self) -> &mut Core {
        &mut self.core
    }

    /// Explores every reachable state, and returns the number of states.
    ///
    /// # Errors
    /// The steps to a state that breaks a rule.
    pub fn check(&self) -> Result<usize, String> {
        let explored = explore(&mut &*self, self.first()).map_err(|found| found.violation)?;
        Ok(explored.states)
    }

    fn first(&self) -> State {
        let client = Client {
            phase: Phase::Idle,
            act: 0,
            rounds: 0,
            ballot: Ballot::default(),
            votes: Votes::default(),
            answered: 0,
            accepted: 0,
            preempted: false,
            exposed: false,
            since: None,
            highest: 0,
            reserved: None,
            must_see: 0,
        };
        State {
            replicas: vec![ReplicaState::default(); REPLICAS],
            clients: vec![client; self.clients.len()],
            kept: BTreeMap::new(),
            agreed: None,
            since: [Ballot::default(); WRITES_MAX],
            learns: 0,
            crashed: false,
            seen: 0,
            denied: 0,
            broken: None,
            course: None,
        }
    }

    fn act(&self, state: &State, client: usize) -> Option<&Act> {
        self.clients[client].get(state.clients[client].act)
    }

    /// The possible next states.
    fn steps(&self, state: &State) -> Vec<State> {
        let mut next = Vec::new();
        // The first steps are explored last. A promise matters only once others depend on it.
        if self.broken == Broken::PromisesForgotten && !state.crashed {
            next.extend((0..REPLICAS).filter_map(|replica| crash(state, replica)));
        }
        for client in 0..state.clients.len() {
            self.client_steps(state, client, &mut next);
        }
        for ballot in state.kept.keys() {
            for replica in 0..REPLICAS {
                let mut after = state.clone();
                self.ask(&mut after, replica, *ballot);
                if after.replicas[replica] != state.replicas[replica] {
                    after.record(format!("replica {replica} gets {ballot:?} late"));
                    next.push(after);
                }
            }
        }
        if state.learns < self.learns {
            for (from, to) in [(0, 1), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1)] {
                let Some(Accepted { ballot, value, .. }) = state.replicas[from].accepted() else {
                    continue;
                };
                let mut after = state.clone();
                after.learns += 1;
                if after.replicas[to].learn(*ballot, Arc::clone(value)) {
                    after.record(format!("replica {to} learns from {from}"));
                    next.push(after);
                }
            }
        }
        next.iter_mut().for_each(State::tidy);
        next
    }

    fn client_steps(&self, state: &State, client: usize, next: &mut Vec<State>) {
        let at = &state.clients[client];
        let Some(act) = self.act(state, client) else {
            return;
        };
        if at.phase == Phase::Idle {
            let mut after = state.clone();
            let began = &mut after.clients[client];
            began.must_see = state.seen;
            began.rounds = 0;
            began.exposed = false;
            began.since = match act {
                Act::Resolve(number) => {
                    let since = state.since[usize::from(*number)];
                    (since != Ballot::default()).then_some(since)
                }
                Act::Read | Act::Write(..) => None,
            };
            // A write cannot be resolved before it was proposed.
            if matches!(act, Act::Resolve(_)) && began.since.is_none() {
                return;
            }
            after.record(format!("client {client} begins {act:?}"));
            match act {
                Act::Read => self.begin(&mut after, client, Phase::Look),
                Act::Write(..) | Act::Resolve(_) => self.begin_round(&mut after, client),
            }
            next.push(after);
            return;
        }
        for replica in (0..REPLICAS).filter(|replica| at.answered >> replica & 1 == 0) {
            let mut after = state.clone();
            self.exchange(&mut after, client, replica);
            after.record(format!("replica {replica} answers client {client}"));
            next.push(after);
        }
        if let (Act::Write(number, _), true) = (act, at.act + 1 < self.clients[client].len()) {
            let mut after = state.clone();
            self.abandon(&mut after, client, *number);
            after.record(format!("client {client} abandons {act:?}"));
            next.push(after);
        }
        if at.preempted && at.rounds < self.rounds {
            let mut after = state.clone();
            self.leave(&mut after, client);
            after.record(format!("client {client} retries"));
            self.begin_round(&mut after, client);
            next.push(after);
        }
    }

    fn begin(&self, state: &mut State, client: usize, phase: Phase) {
        let at = &mut state.clients[client];
        at.phase = phase;
        at.votes.clear();
        at.answered = 0;
        at.accepted = 0;
        at.preempted = false;
    }

    fn begin_round(&self, state: &mut State, client: usize) {
        let first = state.clients[client].rounds == 0;
        let is_write = matches!(self.act(state, client), Some(Act::Write(..)));
        state.clients[client].rounds += 1;
        let reserved = state.clients[client].reserved.take();
        if let Some(reserved) = reserved.filter(|_| first && is_write) {
            state.clients[client].ballot = reserved.next;
            return self.propose(state, client, &Basis::reserved(&reserved));
        }
        let at = &mut state.clients[client];
        at.highest = at
            .highest
            .max(at.votes.promised().number)
            .max(at.ballot.number)
            + 1;
        at.ballot = Ballot {
            number: at.highest,
            proposer: Incarnation([client as u8 + 1; 16]),
        };
        self.begin(state, client, Phase::Prepare);
    }

    fn propose(&self, state: &mut State, client: usize, basis: &Basis) {
        let (op, change) = match self.act(state, client) {
            Some(Act::Write(number, change)) => (op(*number), change.clone()),
            Some(Act::Resolve(number)) => (op(*number), Change::Resolve),
            Some(Act::Read) | None => (OpId::default(), Change::Identity),
        };
        let at = &state.clients[client];
        let turn = Turn {
            ballot: at.ballot,
            op,
            since: at.since,
            now_ms: 0,
        };
        let mut proposal = Proposal::new(&self.core, AT, basis, &turn, &change);
        // The values match their headers.
        proposal.complete(Default::default());
        let at = &mut state.clients[client];
        if proposal.carries && matches!(change, Change::Set { .. } | Change::Delete { .. }) {
            at.since.get_or_insert(turn.ballot);
            let since = &mut state.since[op.sequence as usize];
            if *since == Ballot::default() {
                *since = turn.ballot;
            }
        }
        if self.broken == Broken::ReservedEarly {
            at.reserved = Some(proposal.reservation(EPOCH));
        }
        let kept = InFlight {
            proposal: Arc::new(proposal),
            taken: 0,
        };
        state.kept.insert(turn.ballot, kept);
        self.begin(state, client, Phase::Accept);
    }

    /// A replica receives the request of a client's current phase, and the client its reply.
    fn exchange(&self, state: &mut State, client: usize, replica: usize) {
        let node = NodeId(replica as u64);
        let ballot = state.clients[client].ballot;
        state.clients[client].answered |= 1 << replica;
        match state.clients[client].phase {
            Phase::Look => {
                let promise = promise(&state.replicas[replica]);
                state.clients[client].votes.record(node, promise);
                self.evaluate_look(state, client);
            }
            Phase::Prepare => {
                let granted = state.replicas[replica].prepare(ballot).is_ok();
                let promise = promise(&state.replicas[replica]);
                let at = &mut state.clients[client];
                if granted {
                    at.votes.record(node, promise)
                } else {
                    at.preempted = true;
                    at.highest = at.highest.max(promise.promised.number);
                }
                if granted && self.quorum.is_met(|node| at.votes.has(node)) {
                    let basis = Basis::of(&at.votes, AT);
                    self.propose(state, client, &basis);
                }
            }
            Phase::Accept => {
                // If the replica has already accepted, this is a retry whose first reply was lost.
                let taken = state
                    .kept
                    .get(&ballot)
                    .is_some_and(|k| k.taken >> replica & 1 == 1);
                state.clients[client].exposed |= taken;
                let accepted = self.ask(state, replica, ballot);
                let promised = state.replicas[replica].promised().number;
                let at = &mut state.clients[client];
                if accepted {
                    at.accepted |= 1 << replica;
                } else {
                    at.preempted = true;
                    at.highest = at.highest.max(promised);
                }
                let accepted = at.accepted;
                if self.quorum.is_met(|node| accepted >> node.0 & 1 == 1) {
                    self.settle(state, client);
                }
            }
            Phase::Idle => {}
        }
    }

    /// Delivers a proposal to a replica. Returns whether the replica accepted it.
    fn ask(&self, state: &mut State, replica: usize, ballot: Ballot) -> bool {
        let Some(kept) = state.kept.get_mut(&ballot) else {
            return false;
        };
        let at = &mut state.replicas[replica];
        let held = at.accepted().is_some_and(|held| held.ballot == ballot);
        if self.broken == Broken::LearnedAcknowledged && held {
            return true;
        }
        if self.broken == Broken::AcceptUnpromised {
            *at = Acceptor::new(Ballot::default(), at.accepted().cloned());
        }
        let register = Arc::new(kept.proposal.register.clone());
        let accepted = at.accept(Accepted {
            ballot,
            value: Arc::clone(&register),
            next: Some(kept.proposal.next),
        });
        if accepted.is_err() {
            return false;
        }
        kept.taken |= 1 << replica;
        if kept.taken.count_ones() == 2 {
            state.agree(ballot, register);
        }
        true
    }

    fn evaluate_look(&self, state: &mut State, client: usize) {
        let votes = &state.clients[client].votes;
        if !self.quorum.is_met(|node| votes.has(node)) {
            return;
        }
        if votes.are_clean(&self.core, &self.quorum) {
            let register = Basis::of(votes, AT).register;
            return self.end(state, client, &register);
        }
        if state.clients[client].rounds < self.rounds {
            self.begin_round(state, client);
        }
    }

    /// Abandons a round. Its outstanding messages may still take effect.
    fn leave(&self, state: &mut State, client: usize) {
        let at = &mut state.clients[client];
        let carries = state
            .kept
            .get(&at.ballot)
            .is_some_and(|k| k.proposal.carries);
        let all_refused = at.accepted == 0 && at.answered == (1 << REPLICAS) - 1;
        at.exposed |= at.phase == Phase::Accept && carries && !all_refused;
        // A duplicate may still arrive, but a ballot that was refused once is always refused.
        if !at.exposed && !matches!(self.clients[client][at.act], Act::Resolve(_)) {
            at.since = None;
        }
    }

    fn settle(&self, state: &mut State, client: usize) {
        let ballot = state.clients[client].ballot;
        let proposal = Arc::clone(&state.kept[&ballot].proposal);
        state.clients[client].reserved = Some(proposal.reservation(EPOCH));
        let denied = match (self.act(state, client), proposal.verdict) {
            (Some(Act::Write(number, _) | Act::Resolve(number)), verdict) => match verdict {
                Verdict::Failed | Verdict::Refused => 1 << number,
                Verdict::Applied(_) | Verdict::Forgotten | Verdict::Settled => 0,
            },
            (Some(Act::Read) | None, _) => 0,
        };
        state.denied |= denied;
        self.end(state, client, &proposal.register);
    }

    /// Ends a write without a result. It is not applied if no replica can have accepted it.
    fn abandon(&self, state: &mut State, client: usize, number: u8) {
        self.leave(state, client);
        if !state.clients[client].exposed {
            state.denied |= 1 << number;
        }
        state.clients[client].next_act();
        state.evaluate_denied();
    }

    /// Finishes an operation that has seen this register.
    fn end(&self, state: &mut State, client: usize, register: &Register) {
        let seen = applied(register);
        let at = &mut state.clients[client];
        let missing = at.must_see & !seen;
        at.next_act();
        state.seen |= seen;
        if missing != 0 {
            state.broken = Some(format!("client {client} misses {missing:b}"));
        }
        state.evaluate_denied();
    }
}

impl Client {
    fn next_act(&mut self) {
        self.phase = Phase::Idle;
        self.act += 1;
        self.highest = self.highest.max(self.ballot.number);
        self.votes.clear();
        self.answered = 0;
        self.accepted = 0;
        self.preempted = false;
        self.exposed = false;
        self.since = None;
        self.must_see = 0;
        self.rounds = 0;
    }
}

impl Space for &Model {
    type State = State;
    /// Each state carries its own trace, which is freed with it.
    type Step = ();
    type Key = u128;
    type Violation = String;

    const STATES_MAX: usize = 3_000_000;
    const IS_DEPTH_FIRST: bool = true;

    fn successors(&mut self, state: &State, next: &mut Successors<Self>) {
        for after in self.steps(state) {
            let checked = match &after.broken {
                Some(why) => Err(format!("{why}\n  {}", after.course().join("\n  "))),
                None => Ok(after),
            };
            next.push(((), checked));
        }
    }

    fn key(state: &State) -> u128 {
        state.key()
    }
}

impl State {
    /// Records a chosen value. It must extend the value chosen under a lower ballot, and the value
    /// chosen under a higher ballot must extend it.
    fn agree(&mut self, ballot: Ballot, register: Arc<Register>) {
        let pair = match &self.agreed {
            Some((before, agreed)) if *before < ballot => Some((agreed, &register)),
            Some((_, agreed)) => Some((&register, agreed)),
            None => None,
        };
        if let Some((earlier, later)) = pair {
            let is_lost = |entry: &Entry| later.log.find(&entry.op) != Some(*entry);
            if let Some(lost) = earlier.log.iter().find(is_lost) {
                self.broken = Some(format!("{lost:?} was chosen, but is lost"));
            }
        }
        if self
            .agreed
            .as_ref()
            .is_none_or(|(before, _)| *before < ballot)
        {
            self.agreed = Some((ballot, register));
        }
        self.evaluate_denied();
    }

    /// Checks that no write reported as not applied was applied.
    fn evaluate_denied(&mut self) {
        if let Some((_, agreed)) = &self.agreed
            && applied(agreed) & self.denied != 0
        {
            self.broken = Some(format!(
                "a write reported as not applied is in {:?}",
                agreed.log
            ));
        }
    }

    /// Drops the messages that can no longer have an effect.
    fn tidy(&mut self) {
        let Self {
            replicas,
            clients,
            kept,
            ..
        } = self;
        kept.retain(|ballot, _| {
            let in_use = clients
                .iter()
                .any(|client| client.phase == Phase::Accept && client.ballot == *ballot);
            let open = replicas.iter().any(|replica| replica.promised() <= *ballot);
            in_use || open
        });
    }

    fn record(&mut self, what: String) {
        let before = self.course.take();
        self.course = Some(Arc::new(Step { what, before }));
    }

    fn course(&self) -> Vec<String> {
        let mut steps = Vec::new();
        let mut next = self.course.as_ref();
        while let Some(step) = next {
            steps.push(step.what.clone());
            next = step.before.as_ref();
        }
        steps.reverse();
        steps
    }

    /// A hash that identifies the state up to a permutation of the replicas.
    fn key(&self) -> u128 {
        const ORDERS: [[usize; REPLICAS]; 6] = [
            [0, 1, 2],
            [0, 2, 1],
            [1, 0, 2],
            [1, 2, 0],
            [2, 0, 1],
            [2, 1, 0],
        ];
        let keys = ORDERS.iter().map(|order| self.key_in(order));
        keys.min().unwrap_or_default()
    }

    fn key_in(&self, order: &[usize; REPLICAS]) -> u128 {
        let mut words = Vec::with_capacity(96);
        let short = |ballot: &Ballot| ballot.number << 8 | u64::from(ballot.proposer.0[0]);
        let mask = |bits: u8| {
            let bit = |(to, from): (usize, &usize)| u64::from(bits >> from & 1) << to;
            order.iter().enumerate().map(bit).sum::<u64>()
        };
        for replica in order.iter().map(|index| &self.replicas[*index]) {
            words.push(short(&replica.promised()));
            let accepted = replica.accepted();
            words.push(accepted.map_or(0, |a| short(&a.ballot)));
            words.push(accepted.and_then(|a| a.next).map_or(0, |next| short(&next)));
            words.push(accepted.map_or(0, |a| u64::from(a.value.head.seal)));
        }
        for client in &self.clients {
            words.push(client.phase as u64 | (client.act as u64) << 8);
            words.push(u64::from(client.rounds) << 8 | u64::from(client.must_see));
            words.push(short(&client.ballot));
            words.push(mask(client.answered) << 8 | mask(client.accepted));
            words.push(u64::from(client.preempted) | u64::from(client.exposed) << 1);
            words.push(client.since.as_ref().map_or(0, short));
            words.push(client.highest);
            let reserved = client.reserved.as_ref();
            words.push(reserved.map_or(0, |r| short(&r.next)));
            words.push(reserved.map_or(0, |r| u64::from(r.register.head.seal)));
            words.push(short(&client.votes.accepted()) << 32 | short(&client.votes.promised()));
            let holders = client.votes.holders();
            words.push(mask(holders.iter().map(|node| 1 << node.0).sum()));
            let voted = (0..REPLICAS).filter(|replica| client.votes.has(NodeId(*replica as u64)));
            words.push(mask(voted.map(|replica| 1 << replica).sum()));
            let highest = client.votes.highest();
            words.push(
                highest
                    .and_then(|shown| shown.next)
                    .map_or(0, |next| short(&next)),
            );
            words.push(highest.map_or(0, |shown| u64::from(shown.head.seal)));
        }
        for (ballot, InFlight { proposal, taken }) in &self.kept {
            words.push(short(ballot));
            words.push(u64::from(proposal.register.head.seal) << 8 | mask(*taken));
        }
        let agreed = self.agreed.as_ref();
        words.push(agreed.map_or(0, |(ballot, _)| short(ballot)));
        words.extend(self.since.iter().map(short));
        words.push(u64::from(self.learns) << 16 | u64::from(self.seen) << 8);
        words.push(u64::from(self.crashed) << 8 | u64::from(self.denied));
        let bytes: Vec<u8> = words.iter().flat_map(|word| word.to_le_bytes()).collect();
        xxh3_128(&bytes)
    }
}

/// A replica forgets the promises since its last accept. Returns `None` if it has none.
fn crash(state: &State, replica: usize) -> Option<State> {
    let before = &state.replicas[replica];
    let accepted = before.accepted().cloned();
    let promised = accepted.as_ref().map(|a| a.next.unwrap_or(a.ballot));
    let forgetful = Acceptor::new(promised.unwrap_or_default(), accepted);
    if forgetful == *before {
        return None;
    }
    let mut after = state.clone();
    (after.replicas[replica], after.crashed) = (forgetful, true);
    after.record(format!("replica {replica} crashes"));
    Some(after)
}

/// The operation of this number.
fn op(number: u8) -> OpId {
    OpId {
        client: Incarnation([100; 16]),
        sequence: u64::from(number),
        first_sent_ms: 0,
    }
}

/// The operations that a register's log records as applied.
fn applied(register: &Register) -> u8 {
    let entries = register.log.iter().filter(|e| e.fate == Fate::Applied);
    entries
        .map(|entry| 1 << entry.op.sequence)
        .fold(0, |a, b: u8| a | b)
}

fn promise(replica: &ReplicaState) -> Promise {
    Promise {
        promised: replica.promised(),
        accepted: replica.accepted().map(|accepted| Shown {
            ballot: accepted.ballot,
            next: accepted.next,
            head: accepted.value.head,
            log: Some(accepted.value.log.clone()),
            value: Some(Default::default()),
        }),
    }
}

/// An empty view, since rounds do not need one.
fn empty_view() -> View {
    View {
        cluster: Default::default(),
        name: String::new(),
        seed: 0,
        epoch: EPOCH,
        value_bytes_max: 0,
        members: Members::default(),
        table: annulet_protocol::placement::Table {
            partitions: 1,
            epoch: EPOCH,
            list_length: 3,
            regions: Vec::new(),
            ..Default::default()
        },
        buckets: Vec::new(),
        tip: Default::default(),
    }
}
