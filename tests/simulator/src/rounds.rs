//! Simulates clients of one key of a strong bucket in virtual time, with real client cores and the
//! real rules of three replicas. Messages are lost, duplicated and delayed, clients crash, clocks
//! are skewed, and values expire. [`History`] checks the results.
//!
//! The simulation is small and fast, so that thousands of seeds can run. Nodes do not crash, and
//! the membership does not change.

pub mod history;
pub mod model;

use annulet_coordinator::client::{Call, Core, Home, Now};
use annulet_coordinator::strong::{Resolved, StrongDone, StrongOperation, Task};
use annulet_coordinator::{Attempt, Coordinator, Effect, Effects, Outgoing, Response, SendFailure};
use annulet_coordinator::{Error, ErrorKind, OpId, Outcome};
use annulet_protocol::ballot::Ballot;
use annulet_protocol::bucket::{Bucket, Mode};
use annulet_protocol::ids::{ClusterId, Incarnation, NodeId};
use annulet_protocol::message::{Answer, Operation};
use annulet_protocol::placement::{RegionTable, Table};
use annulet_protocol::register::message::{Learn, ReadRegister};
use annulet_protocol::register::{Change, Condition};
use annulet_protocol::timestamp::Stamp;
use annulet_protocol::view::{Member, MemberState, Tip, View};
use annulet_replica::repair::marks::RangeMarks;
use annulet_replica::rules::{Mutation, Replica, RequestContext};
use annulet_replica::storage::Store;
use annulet_replica::storage::memory::MemoryStore;
use annulet_ring::quorum::Side;
use bytes::Bytes;
use history::{History, Kind, Seen};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

const REPLICAS: u64 = 3;
const BUCKET: u32 = 1;
const KEY: Bytes = Bytes::from_static(b"k");
const START_MS: u64 = 1_000_000;

/// The parameters of a run.
#[derive(Clone, Debug)]
pub struct Setup {
    /// The seed of all random choices.
    pub seed: u64,
    /// The number of clients.
    pub clients: usize,
    /// The number of operations per client.
    pub operations: usize,
    /// The timeout of one operation, in milliseconds.
    pub timeout_ms: u64,
    /// Whether replicas learn each other's accepted values at random times.
    pub repairs: bool,
    /// Whether all message delays are short.
    pub steady: bool,
    /// Whether every client alternates between a read and a write conditional on that read.
    pub updates: bool,
    /// Whether clocks advance in coarse steps, so that clients often pick the same ballot number.
    pub coarse: bool,
    /// The percentage of messages that are lost. As many are duplicated.
    pub lossy: u32,
    /// The chance that a client crashes at each step of an operation, per thousand.
    pub deadly: u32,
    /// Bytes added to every value.
    pub padding: usize,
    /// Whether values expire.
    pub expiring: bool,
    /// A broken rule of the clients.
    #[cfg(feature = "faults")]
    pub client_fault: Option<annulet_coordinator::client::Fault>,
    /// A broken rule of the replicas.
    #[cfg(feature = "faults")]
    pub replica_fault: Option<annulet_replica::rules::Fault>,
}

impl Setup {
    /// The default mix of faults for a seed.
    pub fn new(seed: u64) -> Self {
        Self {
            seed,
            clients: 3,
            operations: 12,
            timeout_ms: 2_000,
            repairs: true,
            steady: false,
            updates: false,
            coarse: seed.is_multiple_of(2),
            lossy: if seed.is_multiple_of(4) { 15 } else { 5 },
            deadly: 5,
            padding: if seed.is_multiple_of(5) { 5_000 } else { 0 },
            expiring: seed.is_multiple_of(3),
            #[cfg(feature = "faults")]
            client_fault: None,
            #[cfg(feature = "faults")]
            replica_fault: None,
        }
    }
}

enum Event {
    /// A client begins its next operation.
    Begin(usize),
    /// A request reaches a replica.
    Request {
        client: usize,
        number: u64,
        send: Outgoing,
    },
    /// A reply or a send failure reaches a client.
    Response {
        client: usize,
        number: u64,
        from: (NodeId, Attempt),
        response: Response,
    },
    /// A replica sends its accepted value to another, which learns it after a delay.
    Repair,
    /// A replica learns that value.
    Learn(NodeId, Mutation),
    /// A client's timer fires.
    Timer { client: usize, number: u64 },
}

/// An operation in progress.
struct Running {
    machine: StrongOperation,
    kind: Kind,
    began_ms: u64,
}

struct Client {
    core: Core,
    clock_ahead_ms: u64,
    left: usize,
    /// The number of the operation in progress.
    number: u64,
    running: Option<Running>,
    /// The version that it saw last.
    seen: Ballot,
    /// A write with an unknown outcome, which the client resolves next.
    open: Option<(u64, OpId)>,
}

/// The clients, replicas and pending events of a run.
pub struct World {
    setup: Setup,
    rng: ChaCha8Rng,
    now_ms: u64,
    events: BTreeMap<(u64, u64), Event>,
    drawn: u64,
    clients: Vec<Client>,
    /// The incarnations of the clients that replaced crashed ones.
    lives: BTreeSet<u8>,
    replicas: Vec<(Replica, MemoryStore)>,
    view: Arc<View>,
    history: History,
}

fn view() -> Arc<View> {
    let member = |id| Member {
        id: NodeId(id),
        address: format!("server-{id}:1"),
        capacity: 1,
        zone: String::new(),
        region: String::new(),
        state: MemberState::Active,
    };
    let view = View {
        cluster: ClusterId::default(),
        name: "test".into(),
        seed: 0,
        epoch: 1,
        value_bytes_max: 100_000,
        members: (1..=REPLICAS).map(member).collect(),
        table: Table {
            partitions: 1,
            epoch: 1,
            list_length: 3,
            regions: vec![RegionTable::new(
                "",
                3,
                REPLICAS as usize,
                0..REPLICAS as u32,
            )],
            ..Table::default()
        },
        buckets: vec![Bucket {
            mode: Mode::Strong,
            ..Bucket::new(BUCKET, "b")
        }],
        tip: Tip::default(),
    };
    view.validate().expect("a valid view");
    Arc::new(view)
}

impl World {
    /// A world in which nothing has happened yet.
    pub fn new(setup: Setup) -> Self {
        let mut rng = ChaCha8Rng::seed_from_u64(setup.seed);
        let view = view();
        let clients = (0..setup.clients).map(|index| Client {
            core: new_core(&setup, index as u8 + 1, &view),
            clock_ahead_ms: rng.random_range(0..20),
            left: setup.operations,
            number: 0,
            running: None,
            seen: Ballot::default(),
            open: None,
        });
        let clients: Vec<_> = clients.collect();
        let replica_id = |id| {
            #[allow(unused_mut)]
            let mut replica = Replica::new(NodeId(id), Incarnation::default());
            #[cfg(feature = "faults")]
            {
                replica.fault = setup.replica_fault;
            }
            (replica, MemoryStore::default())
        };
        let replicas = (1..=REPLICAS).map(replica_id).collect();
        let mut world = Self {
            setup,
            rng,
            now_ms: START_MS,
            events: BTreeMap::new(),
            drawn: 0,
            clients,
            lives: BTreeSet::new(),
            replicas,
            view,
            history: History::default(),
        };
        for client in 0..world.clients.len() {
            let wait_ms = world.rng.random_range(0..20);
            world.after(wait_ms, Event::Begin(client));
        }
        world.after(5, Event::Repair);
        world
    }

    /// Runs until no event is left, and returns the history.
    pub fn run(mut self) -> History {
        while let Some(((at_ms, _), event)) = self.events.pop_first() {
            self.now_ms = self.now_ms.max(at_ms);
            self.take(event);
        }
        self.history
    }

    fn after(&mut self, wait_ms: u64, event: Event) {
        self.drawn += 1;
        self.events
            .insert((self.now_ms + wait_ms, self.drawn), event);
    }

    fn now(&self, client: usize) -> Now {
        // Coarse clocks make the ballots of different clients interleave.
        let step_ms = if self.setup.coarse { 64 } else { 1 };
        let wall_ms = self.now_ms + self.clients[client].clock_ahead_ms;
        Now::new(self.now_ms, wall_ms / step_ms * step_ms)
    }

    fn take(&mut self, event: Event) {
        match event {
            Event::Begin(client) => self.begin(client),
            Event::Request {
                client,
                number,
                send,
            } => self.serve(client, number, send),
            Event::Response {
                client,
                number,
                from,
                response,
            } => self.drive(client, number, |machine, core, now| {
                machine.handle_response(core, now, from, Some(1), response)
            }),
            Event::Repair => self.repair(),
            Event::Learn(node, mutation) => {
                self.decide(node, &mutation);
            }
            Event::Timer { client, number } => {
                self.drive(client, number, |machine, core, now| {
                    machine.handle_timer(core, now)
                });
            }
        }
    }

    /// Begins the next operation of a client.
    fn begin(&mut self, client: usize) {
        if self.clients[client].left == 0 || self.clients[client].running.is_some() {
            return;
        }
        self.clients[client].left -= 1;
        let now = self.now(client);
        let (task, kind) = self.choose(client);
        // A short timeout leaves rounds half finished.
        let timeout_ms = if self.setup.lossy > 0 && self.rng.random_bool(0.3) {
            self.rng.random_range(5..60)
        } else {
            self.setup.timeout_ms
        };
        let at = &mut self.clients[client];
        let call = Call {
            bucket: "b",
            key: KEY,
            level: None,
            timeout_ms,
        };
        let start = at.core.begin(now, Side::Write, call).expect("a valid call");
        at.number += 1;
        let number = at.number;
        let mut machine = StrongOperation::new(start, task).expect("a valid task");
        let effects = machine.start(&mut at.core, now);
        at.running = Some(Running {
            machine,
            kind,
            began_ms: self.now_ms,
        });
        self.carry_out(client, number, effects);
    }

    fn choose(&mut self, client: usize) -> (Task, Kind) {
        if let Some((write, op)) = self.clients[client].open.take() {
            return (Task::Resolve(op), Kind::Resolve { write });
        }
        let seen = self.clients[client].seen;
        let unique = self.history.next_write();
        let mut text = unique.to_string().into_bytes();
        text.resize(text.len() + self.setup.padding, b' ');
        let expires_at_ms = (self.setup.expiring && self.rng.random_bool(0.5))
            .then(|| self.now_ms + self.rng.random_range(1..60));
        let read = Kind::Read;
        let stale = false;
        let absent = seen == Ballot::default();
        let set = |condition| {
            Task::Write(Change::Set {
                value: text.into(),
                expires_at_ms,
                condition,
            })
        };
        let write = |follows| Kind::Write {
            unique,
            follows,
            deletes: false,
        };
        let draw = if self.setup.updates {
            3 * (self.clients[client].left % 2)
        } else {
            self.rng.random_range(0..10)
        };
        match draw {
            0..3 => (
                Task::Read {
                    head_only: false,
                    stale,
                },
                read,
            ),
            3..7 if !absent => (set(Condition::Version(seen)), write(Some(seen))),
            3..=7 => (set(Condition::Absent), write(None)),
            8 => (set(Condition::Always), write(None)),
            _ => {
                let condition = Condition::Version(seen);
                let delete = Task::Write(Change::Delete { condition });
                let kind = Kind::Write {
                    unique,
                    follows: Some(seen),
                    deletes: true,
                };
                (delete, kind)
            }
        }
    }

    fn drive(
        &mut self,
        client: usize,
        number: u64,
        call: impl FnOnce(&mut StrongOperation, &mut Core, Now) -> Effects<StrongDone>,
    ) {
        let now = self.now(client);
        let at = &mut self.clients[client];
        if at.number != number {
            return;
        }
        let Some(running) = &mut at.running else {
            return;
        };
        let effects = call(&mut running.machine, &mut at.core, now);
        self.carry_out(client, number, effects);
    }

    fn carry_out(&mut self, client: usize, number: u64, effects: Effects<StrongDone>) {
        for effect in effects {
            match effect {
                Effect::Send(send) => self.post(client, number, send),
                Effect::Complete(result) => self.complete(client, result),
                Effect::Cancel(..) | Effect::NeedView(_) => {}
            }
        }
        let at = &mut self.clients[client];
        let Some(running) = &at.running else { return };
        if running.machine.is_finished() {
            at.running = None;
            let wait_ms = self.rng.random_range(0..10);
            return self.after(wait_ms, Event::Begin(client));
        }
        if self.rng.random_range(0..1_000) < self.setup.deadly {
            return self.die(client);
        }
        if let Some(wake_ms) = self.clients[client]
            .running
            .as_ref()
            .and_then(|running| running.machine.next_wake_ms())
        {
            let wait_ms = wake_ms.saturating_sub(self.now_ms);
            self.after(wait_ms, Event::Timer { client, number });
        }
    }

    /// A client crashes and loses its state. A new client replaces it.
    fn die(&mut self, client: usize) {
        if let Some(running) = self.clients[client].running.take() {
            let ended = Seen::Lost;
            self.history
                .record(client, running.kind, running.began_ms, u64::MAX, ended);
        }
        let mut life = self.rng.random_range(100..=255);
        // Incarnations must be unique, or two clients would propose under the same ballot.
        while !self.lives.insert(life) {
            life = if life == u8::MAX { 100 } else { life + 1 };
        }
        let core = new_core(&self.setup, life, &self.view);
        let at = &mut self.clients[client];
        at.core = core;
        at.number += 1;
        at.open = None;
        self.after(1, Event::Begin(client));
    }

    /// Sends a message, which may be lost, duplicated or reordered.
    fn post(&mut self, client: usize, number: u64, send: Outgoing) {
        let copies = self.copies();
        if copies == 0 {
            let from = (send.node, send.attempt);
            let why = SendFailure::Unanswered("lost".into());
            return self.answer(client, number, from, Err(why), 60);
        }
        for _ in 0..copies {
            let wait_ms = self.delay_ms();
            let send = send.clone();
            self.after(
                wait_ms,
                Event::Request {
                    client,
                    number,
                    send,
                },
            );
        }
    }

    fn copies(&mut self) -> u32 {
        let draw = self.rng.random_range(0..100);
        match draw {
            _ if draw < self.setup.lossy => 0,
            _ if draw < 2 * self.setup.lossy => 2,
            _ => 1,
        }
    }

    fn delay_ms(&mut self) -> u64 {
        if !self.setup.steady && self.rng.random_bool(0.05) {
            self.rng.random_range(0..120)
        } else {
            self.rng.random_range(0..4)
        }
    }

    fn answer(
        &mut self,
        client: usize,
        number: u64,
        from: (NodeId, Attempt),
        response: Response,
        wait_ms: u64,
    ) {
        self.after(
            wait_ms,
            Event::Response {
                client,
                number,
                from,
                response,
            },
        );
    }

    /// A replica handles a request.
    fn serve(&mut self, client: usize, number: u64, send: Outgoing) {
        let from = (send.node, send.attempt);
        let answer = self.ask_replica(send.node, send.operation);
        let lost = self.rng.random_range(0..100) < self.setup.lossy;
        let (response, wait_ms) = if lost {
            (Err(SendFailure::Unanswered("lost".into())), 60)
        } else {
            (Ok(answer), self.delay_ms())
        };
        self.answer(client, number, from, response, wait_ms);
    }

    fn ask_replica(&mut self, node: NodeId, operation: Operation) -> Answer {
        let (replica, store) = &self.replicas[node.0 as usize - 1];
        let mutation = match operation {
            Operation::ReadRegister(read) => {
                let read = replica.read_registers(store, self.context(), [(1, &read)]);
                return read.answers.into_iter().next().expect("one answer");
            }
            Operation::Prepare(prepare) => Mutation::Prepare(prepare),
            Operation::Accept(accept) => Mutation::Accept(accept),
            other => panic!("not an operation of a strong bucket: {other:?}"),
        };
        self.decide(node, &mutation)
    }

    fn context(&self) -> RequestContext<'_> {
        RequestContext {
            now_ms: self.now_ms,
            safe_ms: self.now_ms,
            started_ms: 0,
            stamp: Stamp::default(),
            clock_trusted: true,
            time_confirmed: true,
            disk_full: false,
            full_quotas: &[],
            view: &self.view,
            unready: &[],
            marks: RangeMarks::NONE,
        }
    }

    fn decide(&self, node: NodeId, mutation: &Mutation) -> Answer {
        let (replica, store) = &self.replicas[node.0 as usize - 1];
        let decided = replica.decide(store, self.context(), [(1, mutation)]);
        let decided = decided.expect("a store in memory does not fail");
        store
            .write(decided.batch)
            .expect("a store in memory does not fail");
        decided.answers.into_iter().next().expect("one answer")
    }

    /// Reads one replica's accepted value, and schedules a replica to learn it.
    fn repair(&mut self) {
        if !self.setup.repairs || self.clients.iter().all(|client| client.left == 0) {
            return;
        }
        let wait_ms = self.rng.random_range(1..5);
        self.after(wait_ms, Event::Repair);
        let from = NodeId(self.rng.random_range(1..=REPLICAS));
        let to = NodeId(self.rng.random_range(1..=REPLICAS));
        let whole = ReadRegister {
            bucket: BUCKET,
            key: KEY,
            value_bytes_max: None,
            with_log: true,
        };
        let Answer::Promise(promise) = self.ask_replica(from, Operation::ReadRegister(whole))
        else {
            return;
        };
        let Some(shown) = promise.accepted else {
            return;
        };
        let learn = Learn {
            bucket: BUCKET,
            key: KEY,
            ballot: shown.ballot,
            head: shown.head,
            log: shown.log.unwrap_or_default(),
            value: shown.value.unwrap_or_default(),
        };
        let wait_ms = self.delay_ms();
        self.after(wait_ms, Event::Learn(to, Mutation::Learn(Box::new(learn))));
    }

    /// Records the result of a client's operation.
    fn complete(&mut self, client: usize, result: Result<StrongDone, Error>) {
        let at = &mut self.clients[client];
        let running = at
            .running
            .as_ref()
            .expect("only a running operation completes");
        let kind = running.kind;
        let began_ms = running.began_ms;
        let seen = match result {
            Ok(done) => {
                let head = done.head.unwrap_or_else(unwritten);
                if matches!(kind, Kind::Read) || done.written.is_some() {
                    at.seen = head.version;
                }
                match done.resolved {
                    Some(Resolved::Applied { version }) => Seen::Applied(version),
                    Some(Resolved::NotApplied) => Seen::Failed,
                    Some(Resolved::Forgotten) => Seen::Lost,
                    None => match (kind, done.written) {
                        (Kind::Read, _) => Seen::Value(head.version, value_of(&done.value)),
                        (_, Some(version)) => Seen::Applied(version),
                        (_, None) => Seen::Failed,
                    },
                }
            }
            Err(error) => {
                if let (Kind::Write { unique, .. }, Some(op)) = (kind, error.op_id()) {
                    at.open = Some((unique, *op));
                    at.left += 1;
                }
                match error.outcome() {
                    Some(Outcome::NotApplied) if error.kind() == ErrorKind::Conflict => {
                        Seen::Failed
                    }
                    Some(Outcome::NotApplied) => Seen::NotApplied,
                    Some(Outcome::Unknown) | None => Seen::Lost,
                }
            }
        };
        self.history
            .record(client, kind, began_ms, self.now_ms, seen);
    }
}

fn unwritten() -> annulet_protocol::register::Head {
    annulet_protocol::register::Register::unwritten(BUCKET, &KEY).head
}

fn value_of(value: &Option<Bytes>) -> Option<u64> {
    let text = std::str::from_utf8(value.as_ref()?).expect("text");
    Some(text.trim().parse().expect("a number"))
}

fn new_core(setup: &Setup, life: u8, view: &Arc<View>) -> Core {
    let mut incarnation = [life; 16];
    incarnation[..8].copy_from_slice(&setup.seed.to_be_bytes());
    let mut core = Core::new(Incarnation(incarnation), Arc::clone(view), Home::default());
    // Rounds are meant to overlap here.
    core.hot_keys.is_disabled = true;
    #[cfg(feature = "faults")]
    {
        core.fault = setup.client_fault;
    }
    core
}
