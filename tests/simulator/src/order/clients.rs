//! The clients' calls, and the network between them and the nodes.

use super::cluster::{Cluster, KEY};
use super::{Fault, Scenario, Violation};
use annulet_coordinator::client::{Call, Core, Home, Now};
use annulet_coordinator::lww::write::{WriteDone, WriteOperation};
use annulet_coordinator::read::ReadOperation;
use annulet_coordinator::{Attempt, Coordinator, Effect, Effects, Outgoing, Response, SendFailure};
use annulet_history::{Answer, Op, Operation, Outcome};
use annulet_protocol::ids::{Incarnation, NodeId, OpId};
use annulet_protocol::message::Load;
use annulet_protocol::record::Origin;
use annulet_protocol::timestamp::Stamp;
use annulet_protocol::view::View;
use annulet_ring::quorum::Side;
use bytes::Bytes;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use std::collections::BTreeMap;
use std::sync::Arc;

const START_US: u64 = 1_700_000_000_000_000;
const CLIENTS: u8 = 3;
const CALLS: usize = 40;
/// The longest delays of a message, in microseconds. Each is equally likely.
const DELAYS_US: [u64; 8] = [300, 300, 300, 300, 1_000, 1_000, 8_000, 40_000];
/// What a lagging replica adds to its requests and to its replies, in microseconds.
const LAGS_US: [(u64, u64); 4] = [(0, 12_000), (12_000, 0), (0, 60_000), (30_000, 30_000)];

enum Machine {
    Read(Box<ReadOperation>),
    /// With its first timestamp.
    Write(Box<WriteOperation>, Stamp),
}

enum Input {
    Start,
    Response((NodeId, Attempt), Response),
    View(Arc<View>),
    Timer,
}

/// Calls are named by their index in the history, and times are in microseconds.
enum Event {
    /// A client makes a call.
    Call(usize),
    /// A call's request arrives, with the time at which it was sent.
    Request(usize, Outgoing, u64),
    /// Its response arrives, with the kind of request and the round trip.
    Response(usize, (NodeId, Attempt), Response, (Side, u64)),
    View(usize),
    Timer(usize),
    /// A write's caller gives up, unless it has its result.
    Cancel(usize),
    Move,
}

pub(super) struct World {
    pub(super) history: Vec<Operation>,
    pub(super) restamped: usize,
    rng: ChaCha8Rng,
    now_us: u64,
    scenario: Scenario,
    /// When the last replica dies, or begins to move.
    change_us: u64,
    /// An element of [`LAGS_US`], or none.
    lag_us: (u64, u64),
    /// The share of the writes that are cancelled.
    cancelled_share: f64,
    cluster: Cluster,
    /// Each with the error of its clock.
    clients: Vec<(Core, u64)>,
    /// Each with the time of the timer that it has set.
    machines: Vec<(Machine, Option<u64>)>,
    /// By their time and number.
    events: BTreeMap<(u64, u64), Event>,
    scheduled: u64,
}

impl World {
    pub(super) fn new(seed: u64, replicas: u8, scenario: Scenario, fault: Option<Fault>) -> Self {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let cluster = Cluster::new(seed, replicas, fault);
        let skew_us_max = *[0, 2_000, 24_000].choose(&mut rng).expect("not empty");
        let lag_us = LAGS_US.choose(&mut rng).copied();
        let lag_us = lag_us.filter(|_| scenario == Scenario::Lagging);
        let client = |id| {
            let mut core = Core::new(
                Incarnation([id; 16]),
                Arc::clone(&cluster.view),
                Home::default(),
            );
            for side in [Side::Read, Side::Write].repeat(100) {
                if let Some((there_us, back_us)) = lag_us {
                    core.peers.record_time(
                        side,
                        cluster.last,
                        START_US / 1_000,
                        there_us + back_us,
                    );
                }
            }
            (core, rng.random_range(0..=skew_us_max))
        };
        Self {
            clients: (1..=CLIENTS).map(client).collect(),
            history: Vec::new(),
            restamped: 0,
            now_us: START_US,
            scenario,
            change_us: START_US + rng.random_range(0..60_000),
            lag_us: lag_us.unwrap_or_default(),
            cancelled_share: if rng.random() { 0.3 } else { 0.0 },
            rng,
            cluster,
            machines: Vec::new(),
            events: BTreeMap::new(),
            scheduled: 0,
        }
    }

    /// The first client has two callers. The history ends with a read, once all is quiet.
    pub(super) fn run(&mut self) -> Result<(), Violation> {
        for client in (0..self.clients.len()).chain([0]) {
            self.send(Event::Call(client));
        }
        if self.scenario == Scenario::Moving {
            self.schedule(self.change_us, Event::Move);
        }
        self.drain()?;
        self.now_us += 1;
        self.call(1, false)?;
        self.drain()
    }

    fn drain(&mut self) -> Result<(), Violation> {
        while let Some(((at_us, _), event)) = self.events.pop_first() {
            self.now_us = at_us;
            match event {
                Event::Call(client) if self.history.len() < CALLS => {
                    let is_write = self.rng.random_bool(0.5);
                    self.call(client, is_write)?;
                }
                Event::Call(_) => {}
                Event::Request(call, send, sent_us) => self.serve(call, send, sent_us),
                Event::Response(call, from, response, (side, took_us)) => {
                    let (core, now) = self.client(self.history[call].process as usize);
                    if response.is_ok() {
                        core.peers
                            .record_answer(from.0, now.mono_ms, Load::default());
                        core.peers.record_time(side, from.0, now.mono_ms, took_us);
                    } else {
                        core.record_failure(from.0);
                    }
                    self.step(call, Input::Response(from, response))?;
                }
                Event::View(call) => {
                    self.step(call, Input::View(Arc::clone(&self.cluster.view)))?
                }
                Event::Timer(call) if self.machines[call].1 == Some(at_us / 1_000) => {
                    self.step(call, Input::Timer)?;
                }
                Event::Timer(_) => {}
                Event::Cancel(call) => self.cancel(call),
                Event::Move => self.cluster.begin_move(),
            }
        }
        Ok(())
    }

    /// A delete enters the history as a put of its name, so that a read shows which one it found.
    fn call(&mut self, client: usize, is_write: bool) -> Result<(), Violation> {
        let value = self.rng.random_bool(0.7).then(Bytes::new);
        let (core, now) = self.client(client);
        let call = Call {
            bucket: "default",
            key: Bytes::from_static(KEY),
            level: None,
            timeout_ms: 2_000,
        };
        let side = if is_write { Side::Write } else { Side::Read };
        let ctx = core.begin(now, side, call).expect("a valid call");
        let id = ctx.op;
        let (machine, op) = if is_write {
            let stamp = core.next_stamp_after(&ctx, None, now);
            let write = WriteOperation::new(ctx, Origin { stamp, op: id }, value, None);
            let value = name(&id);
            (
                Machine::Write(Box::new(write.expect("a valid write")), stamp),
                Op::Put { value },
            )
        } else {
            let read = ReadOperation::new(ctx, false).expect("a valid read");
            (Machine::Read(Box::new(read)), Op::Get)
        };
        self.machines.push((machine, None));
        self.history.push(Operation {
            process: client as u64,
            key: Bytes::from_static(KEY),
            op,
            start_ns: self.now_us - START_US,
            end_ns: None,
            outcome: Outcome::Unknown,
        });
        let call = self.history.len() - 1;
        if is_write && self.rng.random_bool(self.cancelled_share) {
            self.send(Event::Cancel(call));
        }
        self.step(call, Input::Start)
    }

    /// The write's outcome stays unknown.
    fn cancel(&mut self, call: usize) {
        let client = self.history[call].process as usize;
        if let (Machine::Write(write, _), wake_ms) = &mut self.machines[call]
            && self.history[call].end_ns.is_none()
        {
            write.cancel(&mut self.clients[client].0);
            *wake_ms = None;
            self.schedule(self.now_us + 10, Event::Call(client));
        }
    }

    fn serve(&mut self, call: usize, send: Outgoing, sent_us: u64) {
        let is_faulty = match self.scenario {
            Scenario::Healthy | Scenario::Lagging | Scenario::Moving => false,
            Scenario::Killed | Scenario::Frozen => true,
            Scenario::Dying => self.now_us >= self.change_us,
            Scenario::Cut => self.history[call].process == 0,
        };
        let is_read = matches!(
            send.operation,
            annulet_protocol::message::Operation::Read(_)
        );
        let side = if is_read { Side::Read } else { Side::Write };
        let now_ms = self.now_us / 1_000;
        let response = match is_faulty && send.node == self.cluster.last {
            false => Ok(self
                .cluster
                .answer(send.node, send.epoch, send.operation, now_ms)),
            true if self.scenario == Scenario::Killed => Err(SendFailure::NotSent("down".into())),
            true => return,
        };
        let at_us = self.now_us + self.delay_us() + self.lag_us(send.node).1;
        let is_dead = self.scenario == Scenario::Dying && at_us >= self.change_us;
        if !is_dead || send.node != self.cluster.last {
            let from = (send.node, send.attempt);
            self.schedule(
                at_us,
                Event::Response(call, from, response, (side, at_us - sent_us)),
            );
        }
    }

    fn step(&mut self, call: usize, input: Input) -> Result<(), Violation> {
        let client = self.history[call].process as usize;
        let (_, now) = self.client(client);
        let core = &mut self.clients[client].0;
        let epoch = self.cluster.view.ordinal();
        let wake_ms = match &mut self.machines[call].0 {
            Machine::Read(read) => {
                let (effects, wake_ms) = drive(&mut **read, core, now, epoch, input);
                self.apply(call, effects, |done| {
                    let value = done.head.map(|head| name(&head.op));
                    let version = None;
                    value.map_or(Answer::Absent, |value| Answer::Found { value, version })
                })?;
                wake_ms
            }
            Machine::Write(write, first) => {
                let first = *first;
                let (effects, wake_ms) = drive(&mut **write, core, now, epoch, input);
                let is_restamped = |effect: &&Effect<WriteDone>| match effect {
                    Effect::Complete(Ok(done)) => done.version.stamp != first,
                    _ => false,
                };
                self.restamped += effects.iter().filter(is_restamped).count();
                self.apply(call, effects, |_| Answer::Written { version: None })?;
                wake_ms
            }
        };
        let wake_ms = wake_ms.map(|wake_ms| wake_ms.max(now.mono_ms));
        if let Some(wake_ms) = wake_ms.filter(|_| wake_ms != self.machines[call].1) {
            self.schedule(self.now_us.max(wake_ms * 1_000), Event::Timer(call));
        }
        self.machines[call].1 = wake_ms;
        Ok(())
    }

    fn apply<T>(
        &mut self,
        call: usize,
        effects: Effects<T>,
        answer: impl Fn(T) -> Answer,
    ) -> Result<(), Violation> {
        for effect in effects {
            match effect {
                Effect::Send(send) => {
                    let at_us = self.now_us + self.delay_us() + self.lag_us(send.node).0;
                    self.schedule(at_us, Event::Request(call, send, self.now_us));
                }
                Effect::NeedView(_) => self.send(Event::View(call)),
                Effect::Cancel(..) => {}
                Effect::Complete(result) => {
                    let done = result.map_err(|error| ("available", error.to_string()))?;
                    self.history[call].outcome = Outcome::Ok(answer(done));
                    self.history[call].end_ns = Some(self.now_us - START_US);
                    let client = self.history[call].process as usize;
                    self.schedule(self.now_us + 10, Event::Call(client));
                }
            }
        }
        Ok(())
    }

    fn client(&mut self, client: usize) -> (&mut Core, Now) {
        let (core, skew_us) = &mut self.clients[client];
        let wall_us = self.now_us + *skew_us;
        let now = Now {
            fraction_us: (wall_us % 1_000) as u16,
            ..Now::new(self.now_us / 1_000, wall_us / 1_000)
        };
        (core, now)
    }

    fn lag_us(&self, node: NodeId) -> (u64, u64) {
        if node == self.cluster.last {
            self.lag_us
        } else {
            (0, 0)
        }
    }

    fn delay_us(&mut self) -> u64 {
        let most_us = *DELAYS_US.choose(&mut self.rng).expect("not empty");
        self.rng.random_range(1..most_us)
    }

    fn send(&mut self, event: Event) {
        let at_us = self.now_us + self.delay_us();
        self.schedule(at_us, event);
    }

    fn schedule(&mut self, at_us: u64, event: Event) {
        self.scheduled += 1;
        self.events.insert((at_us, self.scheduled), event);
    }
}

/// Returns a coordinator's effects, and its next timer.
fn drive<C: Coordinator>(
    machine: &mut C,
    core: &mut Core,
    now: Now,
    epoch: u64,
    input: Input,
) -> (Effects<C::Done>, Option<u64>) {
    let effects = match input {
        Input::Start => machine.start(core, now),
        Input::Response(from, response) => {
            machine.handle_response(core, now, from, Some(epoch), response)
        }
        Input::View(view) => {
            core.install(Arc::clone(&view));
            machine.handle_view(core, now, &view)
        }
        Input::Timer => machine.handle_timer(core, now),
    };
    (effects, machine.next_wake_ms())
}

fn name(op: &OpId) -> Bytes {
    format!("{}.{}", op.client.0[0], op.sequence).into()
}
