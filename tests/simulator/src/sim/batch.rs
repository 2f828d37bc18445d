//! Gets and writes that run in a batch, as multi-calls and the bindings' automatic batches do.
//!
//! The workload's operation is one member of the batch, and is checked like any other operation.
//! The other members are its *companions*. Companion gets only cause requests, repairs, rounds and
//! failures beside it. Companion writes are operations of their own to the oracle, so later reads
//! must see the acknowledged ones. Now and then a companion is cancelled.

use super::client::Running;
use super::histories::{Asked, OpKind};
use super::levels::{Needs, PerRegion, Side};
use super::machine::Machine;
use super::oracle::KeyId;
use super::sessions::Floor;
use super::workload::{AppCall, value_of};
use super::world::{World, key_bytes};
use annulet_coordinator::batch::read::{BatchRead, BatchedRead};
use annulet_coordinator::batch::write::BatchWrite;
use annulet_coordinator::batch::{Callback, Parts};
use annulet_coordinator::client::{Call, Core, Now, OpContext};
use annulet_coordinator::lww::write::WriteOperation;
use annulet_coordinator::strong::StrongOperation;
use annulet_coordinator::{Attempt, Coordinator, Effect, Effects, Error, Outcome, Response};
use annulet_protocol::ids::{NodeId, OpId};
use annulet_protocol::level::Level;
use annulet_protocol::message::{Answer, Operation};
use annulet_protocol::record::{Origin, Record};
use annulet_protocol::view::View;
use annulet_ring::quorum;
use rand::RngExt;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};

/// Most members of a batch.
const MEMBERS_MAX: usize = 6;

type BatchedGet<R> = Batched<BatchRead<R>, <R as Coordinator>::Done>;

/// A batch that completes with the result of the workload's operation.
#[derive(Debug)]
pub(crate) struct Batched<C, T> {
    batch: C,
    results: Receiver<(usize, Result<T, Error>)>,
    /// The index of the workload's operation.
    own: usize,
    /// A companion that is cancelled after the first response.
    to_cancel: Option<usize>,
    /// The companion writes, by index.
    companions: BTreeMap<usize, Companion>,
    /// Results of companion writes that the oracle has not seen yet.
    ended: Vec<(usize, Result<T, Error>)>,
    /// The writes that each message carries.
    carried: BTreeMap<(NodeId, Attempt), Vec<OpId>>,
    /// The nodes that acknowledged each write, read from their replies independently of the batch.
    acknowledged: BTreeMap<OpId, BTreeSet<NodeId>>,
}

#[derive(Clone, Copy, Debug)]
struct Companion {
    /// Its number in the oracle.
    op: u64,
    id: OpId,
    key: KeyId,
}

impl World {
    /// Whether this get runs in a batch. As in the client, those of a session do not.
    pub(crate) fn batches_get(&self, floor: &Floor) -> bool {
        self.options.batches && floor.known.is_none()
    }

    /// A strong get as a member of a batch. Each companion is in the history of its key, because it
    /// may run a round.
    pub(crate) fn batch_strong_get(
        &mut self,
        client: usize,
        op: u64,
        alone: &OpContext,
        running: &mut Running,
    ) -> Result<(), Error> {
        let (batch, keys) =
            self.make_batched_get::<StrongOperation>(client, &running.app_call, alone)?;
        let bucket = running.app_call.bucket.number;
        let process = (client as u64) << 32 | u64::from(self.clients[client].life);
        for (index, key) in keys.into_iter().enumerate() {
            let mut number = op;
            if index != batch.own {
                number = self.next_number();
                let (expires, what) = (self.expires(bucket), OpKind::Read { stale: false });
                let asked =
                    Asked::new((bucket, key), expires, alone.op, what, process, self.now_us);
                self.histories.begin(number, asked);
            }
            running.scanned.push((number, key));
        }
        running.machine = Machine::BatchedStrong(batch);
        Ok(())
    }

    /// The errand's get as a member of a batch, and the batch's keys. `alone` is the context that
    /// it would have alone.
    pub(crate) fn make_batched_get<R: BatchedRead<Done: Send + 'static>>(
        &mut self,
        client: usize,
        app_call: &AppCall,
        alone: &OpContext,
    ) -> Result<(BatchedGet<R>, Vec<usize>), Error> {
        // A get that would be rejected on its own is also rejected in a batch.
        R::get(alone.clone())?;
        self.coverage.hit("batched get", R::MODE.as_str());
        let (count, own, to_cancel) = self.draw_members();
        let key = |index| {
            if index == own {
                app_call.key
            } else {
                self.rng.random_range(0..self.scenario.keys)
            }
        };
        let keys: Vec<_> = (0..count).map(key).collect();
        let now = self.client_now(client);
        let forgets = self.rng.random_bool(0.5);
        let core = &mut self.clients[client].core;
        // Otherwise one large value would suspend shared messages for the rest of so short a run.
        core.batch_backoff.retain(|_| !forgets);
        let start = core.begin_reads(
            now,
            app_call.bucket.name.as_str(),
            count,
            Some(alone.level),
            app_call.timeout_ms,
        )?;
        let batch = Batched::new(own, to_cancel, |callback| {
            BatchRead::new(
                start,
                keys.iter().copied().map(key_bytes).collect(),
                callback,
            )
        });
        Ok((batch, keys))
    }

    /// The errand's write, at this level, as a member of a batch.
    pub(crate) fn make_batched_write(
        &mut self,
        client: usize,
        app_call: &AppCall,
        write: WriteOperation,
        level: Level,
    ) -> Result<Machine, Error> {
        let (count, own, to_cancel) = self.draw_members();
        let mut writes = Vec::new();
        let mut companions = BTreeMap::new();
        for index in (0..count).filter(|index| *index != own) {
            let (write, companion) = self.make_companion(client, app_call, level)?;
            writes.push(write);
            companions.insert(index, companion);
        }
        writes.insert(own, write);
        let writes = writes.into_iter().map(|write| Ok(Box::new(write)));
        Ok(Machine::BatchedWrite(Batched {
            companions,
            ..Batched::new(own, to_cancel, |callback| BatchWrite::new(writes, callback))
        }))
    }

    /// Shows the oracle the records in a message of the batched write `op`.
    pub(crate) fn record_batched_records(&mut self, client: usize, op: u64, sent: &Operation) {
        let Machine::BatchedWrite(batch) = &self.clients[client].operations[&op].machine else {
            return;
        };
        for record in records(sent) {
            let companion = batch.companions.values().find(|c| c.id == record.head.op);
            self.oracle.begun(companion.map_or(op, |c| c.op), &record);
        }
    }

    /// Checks the results that companion writes of the batch `op` have got since the last call.
    pub(crate) fn end_companions(&mut self, client: usize, op: u64) {
        let running = self.clients[client].operations.get_mut(&op);
        let Some(Machine::BatchedWrite(batch)) = running.map(|running| &mut running.machine) else {
            return;
        };
        let ended = std::mem::take(&mut batch.ended).into_iter();
        let with_nodes = |(index, result)| {
            let companion: Companion = batch.companions[&index];
            let nodes = batch.acknowledged.remove(&companion.id).unwrap_or_default();
            (companion, nodes, result)
        };
        for (companion, nodes, result) in ended.map(with_nodes).collect::<Vec<_>>() {
            let Companion { op, key, .. } = companion;
            self.oracle.used_lists(op, self.lists_epoch(client, key));
            let name = match result {
                Ok(done) => {
                    let mut counts = PerRegion::default();
                    for node in nodes {
                        counts[self.server_of(node) % self.scenario.regions] += 1;
                    }
                    self.oracle.counted(op, counts);
                    self.oracle.written(op, done.version);
                    "companion_written"
                }
                Err(error) if error.outcome() == Some(Outcome::NotApplied) => {
                    self.oracle.not_applied(op);
                    "companion_not_applied"
                }
                Err(error) => {
                    self.oracle.forget(op);
                    if error == Error::given_up() {
                        "companion_cancelled"
                    } else {
                        "companion_unknown"
                    }
                }
            };
            self.coverage.hit("outcome", name);
        }
    }

    /// The size of a batch, the index of the workload's operation, and a companion to cancel.
    fn draw_members(&mut self) -> (usize, usize, Option<usize>) {
        // The final checks expect that the keys no longer change.
        let most = if self.quiet { 1 } else { MEMBERS_MAX };
        let count = self.rng.random_range(1..=most);
        let [own, other] = [(); 2].map(|()| self.rng.random_range(0..count));
        let cancels = other != own && self.rng.random_bool(0.2);
        (count, own, cancels.then_some(other))
    }

    /// A put or delete of a random key of the errand's bucket.
    fn make_companion(
        &mut self,
        client: usize,
        app_call: &AppCall,
        level: Level,
    ) -> Result<(WriteOperation, Companion), Error> {
        let op = self.next_number();
        let now = self.client_now(client);
        let key = self.rng.random_range(0..self.scenario.keys);
        let value = self.rng.random_bool(0.9).then(|| value_of(op, 20));
        let call = Call {
            bucket: &app_call.bucket.name,
            key: key_bytes(key),
            level: Some(level),
            timeout_ms: app_call.timeout_ms,
        };
        let core = &mut self.clients[client].core;
        let start = core.begin(now, quorum::Side::Write, call)?;
        let id = start.op;
        let stamp = core.next_stamp(start.key_id, now);
        let write = WriteOperation::new(start, Origin { stamp, op: id }, value, None)?;
        let key = (app_call.bucket.number, key);
        let home = client % self.scenario.regions;
        if let Some(needs) = Needs::of(level, Side::Write, self.oracle.replica_count(key), home) {
            let lags = self.any_node_lags();
            self.oracle.lags(lags);
            self.oracle.begin(op, key, needs);
        }
        Ok((write, Companion { op, id, key }))
    }
}

/// The records that a message writes or stores as a hint.
pub(crate) fn records(operation: &Operation) -> Vec<Record> {
    match operation {
        Operation::Write(write) => vec![write.record.clone()],
        Operation::Hint(hint) => vec![hint.record.clone()],
        Operation::WriteMany(many) => many.writes().map(|write| write.record).collect(),
        _ => Vec::new(),
    }
}

impl<C, T: Send + 'static> Batched<C, T> {
    fn new(own: usize, to_cancel: Option<usize>, batch: impl FnOnce(Callback<T>) -> C) -> Self {
        let (sender, results) = channel();
        let callback =
            move |index, result| sender.send((index, result)).expect("it outlives the batch");
        Self {
            batch: batch(Box::new(callback)),
            results,
            own,
            to_cancel,
            companions: BTreeMap::new(),
            ended: Vec::new(),
            carried: BTreeMap::new(),
            acknowledged: BTreeMap::new(),
        }
    }
}

impl<C, T> Batched<C, T> {
    /// The effects of all members, with the result of the workload's operation as the completion.
    fn own(&mut self, effects: Effects<()>) -> Effects<T> {
        let mut own = Effects::new();
        for (index, result) in self.results.try_iter() {
            if index == self.own {
                own.push(Effect::Complete(result));
            } else if self.companions.contains_key(&index) {
                self.ended.push((index, result));
            }
        }
        for effect in effects {
            match effect {
                Effect::Send(send) => {
                    let writes = records(&send.operation).into_iter();
                    let ids = writes.map(|record| record.head.op).collect();
                    self.carried.insert((send.node, send.attempt), ids);
                    own.push(Effect::Send(send));
                }
                Effect::Cancel(node, attempt) => own.push(Effect::Cancel(node, attempt)),
                Effect::NeedView(epoch) => own.push(Effect::NeedView(epoch)),
                Effect::Complete(_) => {}
            }
        }
        own
    }

    fn record_acknowledgements(&mut self, from: (NodeId, Attempt), answer: &Answer) {
        let ids = self.carried.get(&from).map_or(&[][..], Vec::as_slice);
        let answers = match answer {
            Answer::WrittenMany(many) => many.clone().read(ids.len()).unwrap_or_default(),
            Answer::Written(_) => vec![answer.clone()],
            _ => Vec::new(),
        };
        for (id, answer) in ids.iter().zip(answers) {
            if let Answer::Written(_) = answer {
                self.acknowledged.entry(*id).or_default().insert(from.0);
            }
        }
    }
}

impl<C: Parts<Done = ()>, T> Coordinator for Batched<C, T> {
    type Done = T;

    fn start(&mut self, core: &mut Core, now: Now) -> Effects<T> {
        let effects = self.batch.start(core, now);
        self.own(effects)
    }

    fn handle_response(
        &mut self,
        core: &mut Core,
        now: Now,
        from: (NodeId, Attempt),
        epoch: Option<u64>,
        response: Response,
    ) -> Effects<T> {
        if let Ok(answer) = &response {
            self.record_acknowledgements(from, answer);
        }
        let mut effects = self.batch.handle_response(core, now, from, epoch, response);
        if let Some(index) = self.to_cancel.take() {
            effects.extend(self.batch.cancel_part(core, index));
        }
        self.own(effects)
    }

    fn handle_view(&mut self, core: &mut Core, now: Now, view: &Arc<View>) -> Effects<T> {
        let effects = self.batch.handle_view(core, now, view);
        self.own(effects)
    }

    fn handle_timer(&mut self, core: &mut Core, now: Now) -> Effects<T> {
        let effects = self.batch.handle_timer(core, now);
        self.own(effects)
    }

    fn next_wake_ms(&self) -> Option<u64> {
        self.batch.next_wake_ms()
    }

    fn is_finished(&self) -> bool {
        self.batch.is_finished()
    }

    fn is_idle(&self) -> bool {
        self.batch.is_idle()
    }

    fn awaits(&self, node: NodeId, attempt: Attempt) -> bool {
        self.batch.awaits(node, attempt)
    }

    fn cancel(&mut self, core: &mut Core) -> Vec<(NodeId, Attempt)> {
        self.to_cancel = None;
        self.batch.cancel(core)
    }
}
