//! Simulates nodes that lose their metadata voters, force a reconfiguration (a recovery) and
//! return. It runs the real metadata log, proposer and recovery from one seed, with lost, delayed
//! and duplicated messages.
//!
//! The operator starts recoveries at random, even when the missing nodes are only unreachable. The
//! invariants still hold:
//! - No node silently abandons an epoch that it served under.
//! - No node serves under an epoch that too few voters hold.
//! - A node that was fenced for a recovery continues with that recovery's log.
//! - Two nodes that have heard from each other do not both keep running with diverged logs.
//! - A restarted node finds the view that it had.
//!
//! In some runs members, including voters, also join and leave ([`members`]). In some runs no node
//! is permanently lost and no recovery starts. An epoch must then be decidable at the end.

mod members;

use annulet_protocol::ballot::Ballot;
use annulet_protocol::bucket::Bucket;
use annulet_protocol::ids::{ChangeId, ClusterId, Incarnation, NodeId};
use annulet_protocol::metadata::{EpochId, EpochRecord, MetadataAnswer, MetadataQuestion, Offer};
use annulet_protocol::view::{Member, MemberState, View};
use annulet_replica::metadata::open::open;
use annulet_replica::metadata::{MetadataLog, Unfinished};
use annulet_replica::storage::memory::MemoryStore;
use annulet_replica::storage::{Family, Store};
use annulet_ring::cluster::Plan;
use annulet_ring::metadata::Relation;
use annulet_ring::metadata::proposer::{Effect, Outcome, Proposer, Question};
use annulet_ring::metadata::recovery::{self, Recovery, Report};
use bytes::Bytes;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The number of steps in one run.
const STEPS: usize = 500;
/// The number of steps if members join and leave, which takes many epochs.
const STEPS_OF_MEMBERS: usize = 2_000;
/// The epochs between two checkpoints of the view. They are few, so that most restarts load a
/// checkpoint.
const CHECKPOINT_EPOCHS: u64 = 4;
/// The storage key of the checkpoint.
const CHECKPOINT: &[u8] = b"Ew";
/// The sender of a request whose reply is ignored.
const NO_REQUESTER: usize = usize::MAX;
const INFALLIBLE: &str = "a store in memory does not fail";

/// The status of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Up,
    /// It is unreachable. The operator assumes that it is lost, and may be wrong.
    Down,
    /// It has stopped with an error.
    Stopped,
    /// It is no longer a member.
    Left,
}

#[derive(Debug)]
struct Server {
    node: NodeId,
    store: MemoryStore,
    log: MetadataLog,
    state: State,
    was_member: bool,
    /// The voters of the view that it serves under.
    voters: Vec<NodeId>,
    /// Every epoch that it has served under.
    acted: Vec<EpochId>,
}

impl Server {
    fn relation(&self, theirs: EpochId) -> Relation {
        self.log.relation(&self.store, theirs).expect(INFALLIBLE)
    }

    fn holds(&self, point: EpochId) -> bool {
        matches!(self.relation(point), Relation::Same | Relation::Behind)
    }
}

#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "a run has only a few")]
enum Procedure {
    Proposal(Proposer),
    Recovery(Recovery),
}

#[derive(Debug)]
enum Message {
    Ask(usize, Question, MetadataQuestion),
    Answer(usize, Question, MetadataAnswer),
}

/// How often each event occurred.
#[derive(Clone, Copy, Debug, Default)]
pub struct Seen {
    /// A recovery forced a reconfiguration.
    pub begun: usize,
    /// An epoch was settled.
    pub settled: usize,
    /// A node received a forced reconfiguration from another node.
    pub joined: usize,
    pub stopped: usize,
    /// A recovery fenced nodes and was then interrupted.
    pub interrupted: usize,
    /// A recovery adopted records that others had left unfinished.
    pub taken_over: usize,
    /// A new node started.
    pub came: usize,
    /// A node learned that it was removed.
    pub left: usize,
    /// A node began to serve under an epoch with different voters.
    pub kept: usize,
    /// A node restarted from a checkpoint.
    pub restarted: usize,
}

impl Seen {
    /// The sum of both counts.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        Self {
            begun: self.begun + other.begun,
            settled: self.settled + other.settled,
            joined: self.joined + other.joined,
            stopped: self.stopped + other.stopped,
            interrupted: self.interrupted + other.interrupted,
            taken_over: self.taken_over + other.taken_over,
            came: self.came + other.came,
            left: self.left + other.left,
            kept: self.kept + other.kept,
            restarted: self.restarted + other.restarted,
        }
    }
}

/// One cluster.
#[derive(Debug)]
pub struct World {
    rng: ChaCha8Rng,
    file: View,
    servers: Vec<Server>,
    courses: Vec<Option<(usize, Procedure)>>,
    messages: Vec<Message>,
    ballots: u64,
    /// The nodes that were fenced for each recovery that wrote its record.
    reached: BTreeMap<ChangeId, BTreeSet<NodeId>>,
    seen: Seen,
    broken: Option<String>,
    unsealed: bool,
    recovers: bool,
    members: bool,
    leaves_early: bool,
}

/// The kind of run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Recoveries with a fixed set of members.
    Recoveries,
    /// Like `Recoveries`, but nodes ignore the request to fence themselves. It requires the
    /// `faults` feature.
    Unsealed,
    /// Members join and leave, and no node is permanently lost.
    Members,
    /// Like `Members`, but a node leaves as soon as it holds the epoch that decommissions it, even
    /// if no other node does.
    LeftEarly,
    /// Recoveries while members join and leave.
    Both,
}

fn member(id: u64) -> Member {
    Member {
        id: NodeId(id),
        address: format!("host-{id}:7400"),
        capacity: 1,
        zone: String::new(),
        region: String::new(),
        state: MemberState::Active,
    }
}

fn view(servers: u64) -> View {
    let plan = Plan {
        cluster: ClusterId([7; 16]),
        name: "recoveries".into(),
        seed: 1,
        epoch: 1,
        value_bytes_max: 1_000,
        partitions: 1,
        list_length: 3,
        members: (1..=servers).map(member).collect(),
        buckets: vec![Bucket::new(1, "default")],
    };
    plan.view().expect("a valid plan")
}

impl World {
    /// The cluster of a seed.
    pub fn new(seed: u64, kind: Kind) -> Self {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let file = view(rng.random_range(2..=5));
        let mut world = Self {
            rng,
            servers: Vec::new(),
            courses: Vec::new(),
            messages: Vec::new(),
            ballots: 0,
            reached: BTreeMap::new(),
            seen: Seen::default(),
            broken: None,
            unsealed: kind == Kind::Unsealed,
            recovers: !matches!(kind, Kind::Members | Kind::LeftEarly),
            members: matches!(kind, Kind::Members | Kind::LeftEarly | Kind::Both),
            leaves_early: kind == Kind::LeftEarly,
            file,
        };
        for at in 0..world.file.members.len() {
            let store = MemoryStore::default();
            let node = world.file.members[at].id;
            let log = world.open(&store, node, Some(world.file.clone()));
            world.servers.push(Server {
                node,
                store,
                state: State::Up,
                was_member: true,
                voters: log.view().tip.keepers.clone(),
                log,
                acted: Vec::new(),
            });
        }
        world
    }

    fn open(&self, store: &MemoryStore, node: NodeId, first: Option<View>) -> MetadataLog {
        let opened = open(store, node, first).expect(INFALLIBLE);
        store.write(opened.batch).expect(INFALLIBLE);
        store.sync().expect(INFALLIBLE);
        let mut log = opened.log;
        log.checkpoint_epochs = CHECKPOINT_EPOCHS;
        #[cfg(feature = "faults")]
        if self.unsealed {
            log.fault = Some(annulet_replica::metadata::Fault::Unsealed);
            return log;
        }
        assert!(!self.unsealed, "this run requires the `faults` feature");
        log
    }

    fn fail(&mut self, why: String) {
        self.broken.get_or_insert(why);
    }

    fn place(node: NodeId) -> usize {
        node.0 as usize - 1
    }

    /// A node handles a request, syncs and replies.
    fn ask(&mut self, at: usize, question: &MetadataQuestion) -> Option<MetadataAnswer> {
        let server = &mut self.servers[at];
        if server.state != State::Up {
            return None;
        }
        let step = server
            .log
            .handle(&server.store, question)
            .expect(INFALLIBLE);
        server.store.write(step.batch).expect(INFALLIBLE);
        server.store.sync().expect(INFALLIBLE);
        if let Some(why) = step.fork {
            let last = match question {
                MetadataQuestion::Offer(offer) => offer.records.last().cloned(),
                _ => None,
            };
            self.stop(at, last, &why);
            return None;
        }
        if let Some(view) = step.installed {
            self.acts(at);
            self.may_leave(at, &view);
        }
        if self.leaves_early {
            self.leave_early(at);
        }
        Some(step.answer)
    }

    /// Checks a node that has begun to serve under a new view.
    fn acts(&mut self, at: usize) {
        let view = Arc::clone(self.servers[at].log.view());
        let point = view.point();
        let voters = &view.tip.keepers;
        let held = voters
            .iter()
            .filter(|voter| self.servers[Self::place(**voter)].holds(point));
        if held.count() <= voters.len() / 2 {
            self.fail(format!(
                "settled: {at} serves under {point:?}, which too few voters hold"
            ));
        }
        let server = &mut self.servers[at];
        self.seen.kept += usize::from(view.tip.keepers != server.voters);
        server.voters.clone_from(&view.tip.keepers);
        server.acted.push(point);
        let left = server
            .acted
            .iter()
            .find(|point| !server.holds(**point))
            .copied();
        if let Some(left) = left {
            self.fail(format!("silent: {at} has abandoned {left:?}"));
        }
    }

    /// Stops a node whose newest epoch is not in the log that contains `record`. That is a
    /// violation if the node was fenced for the recovery that began the record's generation.
    fn stop(&mut self, at: usize, record: Option<Bytes>, why: &str) {
        self.seen.stopped += 1;
        self.servers[at].state = State::Stopped;
        self.drop_procedures(at);
        if !self.recovers {
            self.fail(format!(
                "forks: {at} stops, although no reconfiguration was forced: {why}"
            ));
        }
        let Some((generation, id)) = record.and_then(|record| self.recovery_of(&record)) else {
            return;
        };
        let server = &self.servers[at];
        let reached = self.reached.get(&id);
        let reached = reached.is_some_and(|nodes| nodes.contains(&server.node));
        if reached && server.log.newest().generation < generation {
            self.fail(format!("fenced: {at} was fenced but stops: {why}"));
        }
    }

    /// The generation of a record, and the recovery that began it.
    fn recovery_of(&self, record: &Bytes) -> Option<(u64, ChangeId)> {
        let record = EpochRecord::decode(record).ok()?;
        let holders = self.servers.iter().filter(|s| s.holds(record.point()));
        let mut all = holders.filter_map(|server| {
            let all = server.log.offer_after(&server.store, self.file.point());
            all.expect(INFALLIBLE)
        });
        let all = all.next()?.records;
        let mut all = all
            .iter()
            .filter_map(|bytes| EpochRecord::decode(bytes).ok());
        let begins = all.find(|of| of.generation == record.generation)?;
        Some((begins.generation, begins.change))
    }

    fn drop_procedures(&mut self, at: usize) {
        for course in &mut self.courses {
            if course.as_ref().is_some_and(|(on, _)| *on == at) {
                *course = None;
            }
        }
    }

    fn begin(&mut self, at: usize, course: Procedure) -> usize {
        self.courses.push(Some((at, course)));
        self.courses.len() - 1
    }

    fn propose(&mut self, at: usize) {
        let log = &self.servers[at].log;
        if self.servers[at].state != State::Up || log.is_sealed() {
            return;
        }
        let view = Arc::clone(log.view());
        self.ballots += 1;
        let number = self.ballots;
        let mut proposer = match log.unfinished() {
            Some(Unfinished::Held(record)) => Proposer::spreading(&view, record),
            Some(Unfinished::Accepted(_)) | None => {
                let Some(record) = self.next_record(at, &view, number) else {
                    return;
                };
                let proposer = Incarnation([at as u8; 16]);
                Proposer::new(&view, record.encode(), Ballot { number, proposer })
            }
        };
        let effects = proposer.start();
        let number = self.begin(at, Procedure::Proposal(proposer));
        self.carry_out(number, effects);
    }

    fn recover(&mut self, at: usize) {
        if !self.recovers || self.servers[at].state != State::Up {
            return;
        }
        self.ballots += 1;
        let id = ChangeId((u128::from(self.ballots) | 1 << 100).to_be_bytes());
        let log = &self.servers[at].log;
        let base = (View::clone(log.newest_view()), log.first());
        let node = self.servers[at].node;
        let mut recovery = Recovery::new(node, id, base, true, true);
        let effects = recovery.start();
        let number = self.begin(at, Procedure::Recovery(recovery));
        self.run_recovery_effects(number, effects);
    }

    fn run_recovery_effects(&mut self, number: usize, effects: Vec<recovery::Effect>) {
        for effect in effects {
            let Some((at, Procedure::Recovery(_))) = self.courses[number] else {
                return;
            };
            match effect {
                recovery::Effect::Ask(question, asked) => {
                    self.messages.push(Message::Ask(number, question, asked));
                }
                recovery::Effect::Take(records) => {
                    self.seen.taken_over += usize::from(records.len() > 1);
                    let point = self.servers[at].log.view().point();
                    let offer = MetadataQuestion::Offer(Offer::new(records, point, point));
                    let answer = self.ask(at, &offer);
                    let Some((_, Procedure::Recovery(recovery))) = &mut self.courses[number] else {
                        return;
                    };
                    let effects = match answer {
                        Some(MetadataAnswer::Holds(_)) => recovery.handle_taken(),
                        other => recovery.handle_not_taken(format!("{other:?}")),
                    };
                    self.run_recovery_effects(number, effects);
                }
                recovery::Effect::Done(report) => {
                    self.courses[number] = None;
                    self.recovered(at, *report);
                }
            }
        }
    }

    fn recovered(&mut self, at: usize, report: Report) {
        match report.outcome {
            recovery::Outcome::Begun(record, _) => {
                self.seen.begun += 1;
                let id = EpochRecord::decode(&record).expect("a valid record").change;
                // A node whose log starts later cannot see that an earlier recovery abandoned a
                // member.
                let server = &self.servers[at];
                let is_on = |newest| {
                    server
                        .log
                        .offer_after(&server.store, newest)
                        .expect(INFALLIBLE)
                };
                let mut answer = report.members;
                answer.retain(|found| found.newest.and_then(is_on).is_some());
                let answer = answer.into_iter().map(|found| found.id).collect();
                self.reached.insert(id, answer);
            }
            recovery::Outcome::Interrupted(_) => self.seen.interrupted += 1,
            recovery::Outcome::Possible(_)
            | recovery::Outcome::Behind(_)
            | recovery::Outcome::Refused(_) => {}
        }
    }

    fn carry_out(&mut self, number: usize, effects: Vec<Effect>) {
        for effect in effects {
            let Some((at, Procedure::Proposal(_))) = self.courses[number] else {
                return;
            };
            match effect {
                Effect::Ask(question, asked) => {
                    self.messages.push(Message::Ask(number, question, asked));
                }
                Effect::Bring(question, after) => {
                    let server = &self.servers[at];
                    let offer = server.log.offer_after(&server.store, after);
                    match offer.expect(INFALLIBLE) {
                        Some(offer) => {
                            let asked = MetadataQuestion::Offer(offer);
                            self.messages.push(Message::Ask(number, question, asked));
                        }
                        None => self.failed(number, question),
                    }
                }
                Effect::Take(record) => {
                    let point = self.servers[at].log.view().point();
                    let offer = Offer::new(vec![record], point, point);
                    let answer = self.ask(at, &MetadataQuestion::Offer(offer));
                    let Some((_, Procedure::Proposal(proposer))) = &mut self.courses[number] else {
                        return;
                    };
                    match answer {
                        Some(MetadataAnswer::Holds(_)) => {
                            let effects = proposer.handle_taken();
                            self.carry_out(number, effects);
                        }
                        _ => self.courses[number] = None,
                    }
                }
                Effect::Done(outcome) => {
                    self.courses[number] = None;
                    if let Outcome::Settled(record) = outcome {
                        self.settled(at, record);
                    }
                }
            }
        }
    }

    /// Notifies all nodes that they may serve under a record.
    fn settled(&mut self, at: usize, record: Bytes) {
        self.seen.settled += 1;
        let point = EpochRecord::decode(&record).expect("a record").point();
        let offer = MetadataQuestion::Offer(Offer::new(vec![record], point, point));
        self.ask(at, &offer);
        for server in &self.servers {
            let question = Question {
                node: server.node,
                name: 0,
            };
            self.messages
                .push(Message::Ask(NO_REQUESTER, question, offer.clone()));
        }
    }

    fn failed(&mut self, number: usize, question: Question) {
        match self.courses.get_mut(number) {
            Some(Some((_, Procedure::Proposal(proposer)))) => {
                let effects = proposer.handle_failure(question);
                self.carry_out(number, effects);
            }
            Some(Some((_, Procedure::Recovery(recovery)))) => {
                let effects = recovery.handle_failure(question, "no answer".into());
                self.run_recovery_effects(number, effects);
            }
            Some(None) | None => {}
        }
    }

    fn deliver(&mut self, at: usize, twice: bool) {
        match self.messages.swap_remove(at) {
            Message::Ask(number, question, asked) => {
                match self.ask(Self::place(question.node), &asked) {
                    Some(answer) => {
                        let answer = Message::Answer(number, question, answer);
                        self.messages.push(answer);
                    }
                    None => self.failed(number, question),
                }
                if twice {
                    self.messages.push(Message::Ask(number, question, asked));
                }
            }
            Message::Answer(number, question, answer) => {
                let Some(Some((at, course))) = self.courses.get_mut(number) else {
                    return;
                };
                match course {
                    Procedure::Proposal(proposer) => {
                        let effects = proposer.handle_answer(question, answer);
                        self.carry_out(number, effects);
                    }
                    Procedure::Recovery(recovery) => {
                        let relation = match &answer {
                            MetadataAnswer::LogPosition(log_position) => {
                                self.servers[*at].relation(log_position.newest)
                            }
                            _ => Relation::Same,
                        };
                        let effects = recovery.handle_answer(question, answer, relation);
                        self.run_recovery_effects(number, effects);
                    }
                }
            }
        }
    }

    fn lose(&mut self, at: usize) {
        let (Message::Ask(number, question, _) | Message::Answer(number, question, _)) =
            self.messages.swap_remove(at);
        self.failed(number, question);
    }

    fn crash(&mut self, at: usize) {
        let server = &self.servers[at];
        server.store.crash();
        let first = self.file.member(server.node).map(|_| self.file.clone());
        let log = self.open(&server.store, server.node, first);
        let views = |log: &MetadataLog| [log.view(), log.newest_view()].map(Arc::clone);
        let is_same = views(&log) == views(&server.log);
        let stored = server.store.read(Family::Notes, &[CHECKPOINT.into()]);
        self.seen.restarted += usize::from(matches!(stored[..], [Ok(Some(_))]));
        self.servers[at].log = log;
        if !is_same {
            self.fail(format!("start: {at} has a different view after a restart"));
        }
        self.drop_procedures(at);
    }

    /// A node learns another node's epoch, and fetches the records that it lacks.
    fn hear(&mut self, at: usize, from: usize) {
        let server = &self.servers[at];
        let other = &self.servers[from];
        if at == from || server.state != State::Up || other.state != State::Up {
            return;
        }
        let theirs = other.log.view().point();
        let ours = server.log.newest();
        match server.relation(theirs) {
            Relation::Ahead => {
                let deltas = other.log.deltas(&other.store, ours).expect(INFALLIBLE);
                if deltas.fork {
                    let all = other.log.offer_after(&other.store, self.file.point());
                    let all = all.expect(INFALLIBLE).map(|offer| offer.records);
                    let mut all = all.into_iter().flatten();
                    let acted = all.find(|bytes| {
                        EpochRecord::decode(bytes).is_ok_and(|of| of.point() == theirs)
                    });
                    return self.stop(at, acted, "it learned of a diverged log");
                }
                let offer = Offer::new(deltas.records, deltas.newest, deltas.newest);
                self.ask(at, &MetadataQuestion::Offer(offer));
                let now = self.servers[at].log.newest();
                self.seen.joined += usize::from(now.generation > ours.generation);
            }
            Relation::Same => {
                let offer = Offer::new(Vec::new(), theirs, theirs);
                self.ask(at, &MetadataQuestion::Offer(offer));
            }
            Relation::Fork => self.stop(at, None, "it learned of a diverged log"),
            Relation::Behind | Relation::Abandoned => {}
        }
    }

    fn step(&mut self) {
        let count = self.servers.len();
        let server = self.rng.random_range(0..count);
        let other = self.rng.random_range(0..count);
        let state = self.servers[server].state;
        let messages = self.messages.len();
        match self.rng.random_range(0..64) {
            0 | 1 => self.propose(server),
            62 => self.start_new_node(server),
            2 => self.recover(server),
            3 if state == State::Up => self.crash(server),
            4 if state == State::Up => {
                self.servers[server].state = State::Down;
                self.drop_procedures(server);
            }
            5 if state == State::Down => {
                self.crash(server);
                self.servers[server].state = State::Up;
            }
            6..10 => self.hear(server, other),
            _ if messages == 0 => self.propose(server),
            10 | 11 => {
                let at = self.rng.random_range(0..messages);
                self.lose(at);
            }
            kind => {
                let at = self.rng.random_range(0..messages);
                self.deliver(at, kind % 8 == 0);
            }
        }
    }

    /// Runs the simulation to completion.
    ///
    /// # Errors
    /// The invariant that was violated.
    pub fn run(mut self) -> Result<Seen, String> {
        let steps = if self.members {
            STEPS_OF_MEMBERS
        } else {
            STEPS
        };
        for _ in 0..steps {
            self.step();
            if let Some(why) = self.broken {
                return Err(why);
            }
        }
        self.quiet();
        self.check_liveness();
        match self.broken {
            Some(why) => Err(why),
            None => Ok(self.seen),
        }
    }

    /// Ends all faults. The running nodes then exchange their epochs, and must agree on one log.
    fn quiet(&mut self) {
        self.messages.clear();
        let count = self.servers.len();
        for at in 0..count {
            if self.servers[at].state == State::Down {
                self.servers[at].state = State::Up;
            }
            self.crash(at);
        }
        self.gossip();
        // A node continues an unfinished recovery whatever it hears, so two logs can stay in use
        // until the operator finishes it. Then one side has to stop.
        for _ in 0..count {
            let Some(at) = self.diverged().and(self.in_unfinished_recovery()) else {
                break;
            };
            self.finish_recovery(at);
            // It is refused if that side has no active node left. The operator keeps the other.
            if self.in_unfinished_recovery() == Some(at) {
                self.servers[at].state = State::Stopped;
            }
            self.gossip();
        }
        if let Some((ours, theirs)) = self.diverged() {
            self.fail(format!("diverged: {ours:?} and {theirs:?} are served"));
        }
    }

    /// The documented procedure: stop the nodes whose logs have diverged, and recover again. They
    /// are then restarted, and must exit by themselves.
    fn finish_recovery(&mut self, at: usize) {
        let has_diverged = |other: &usize| {
            let other = &self.servers[*other];
            other.state == State::Up && !self.servers[at].holds(other.log.newest())
        };
        let others: Vec<_> = (0..self.servers.len()).filter(has_diverged).collect();
        for other in &others {
            self.servers[*other].state = State::Down;
            self.drop_procedures(*other);
        }
        self.recover(at);
        self.deliver_all();
        self.gossip();
        for other in others {
            self.crash(other);
            self.servers[other].state = State::Up;
        }
    }

    /// Every node hears from every other, and finishes the proposals that it can.
    fn gossip(&mut self) {
        let count = self.servers.len();
        for _ in 0..3 {
            for at in (0..2 * count).map(|at| at % count) {
                (0..count).for_each(|from| self.hear(at, from));
            }
            // Finish the proposals that a node holds but has not settled.
            for at in 0..count {
                if self.servers[at].log.unfinished().is_some() {
                    self.propose(at);
                }
                self.deliver_all();
            }
        }
    }

    fn deliver_all(&mut self) {
        while !self.messages.is_empty() && self.broken.is_none() {
            self.deliver(0, false);
        }
    }

    /// Two epochs in use of which neither follows the other.
    fn diverged(&self) -> Option<(EpochId, EpochId)> {
        let up = || self.servers.iter().filter(|of| of.state == State::Up);
        let mut pairs = up().flat_map(|one| up().map(move |other| (one, other)));
        pairs.find_map(|(one, other)| {
            let ours = one.log.view().point();
            let theirs = other.log.view().point();
            (!one.holds(theirs) && !other.holds(ours)).then_some((ours, theirs))
        })
    }

    /// The running node with the newest epoch, if that epoch belongs to a recovery that has not
    /// taken effect.
    fn in_unfinished_recovery(&self) -> Option<usize> {
        let all = self.servers.iter().enumerate();
        let up = all.filter(|(_, server)| server.state == State::Up);
        let (at, server) = up.max_by_key(|(_, server)| server.log.newest().ordinal())?;
        let log = &server.log;
        (log.newest().generation > log.view().point().generation).then_some(at)
    }
}
