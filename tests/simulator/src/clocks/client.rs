//! A client with its own clocks. It runs one operation at a time, and replies arrive in any order.

use super::Fault;
use super::cluster::{Cluster, key_bytes};
use annulet_coordinator::client::{Call, Core, Heard, Home, Now, OpContext};
use annulet_coordinator::lww::fill::Plan;
use annulet_coordinator::lww::write::{WriteDone, WriteOperation};
use annulet_coordinator::read::ReadOperation;
use annulet_coordinator::siblings::put::SiblingsPut;
use annulet_coordinator::siblings::{delete, read::SiblingsRead};
use annulet_coordinator::strong::{StrongOperation, Task};
use annulet_coordinator::time::check::{self, TimeCheck};
use annulet_coordinator::{Coordinator, Effect, Outgoing, Response, Result, SendFailure};
use annulet_protocol::bucket::Mode;
use annulet_protocol::ids::Incarnation;
use annulet_protocol::message::{Answer, Load};
use annulet_protocol::record::Origin;
use annulet_protocol::register::{Change, Condition};
use annulet_protocol::siblings::Write;
use annulet_protocol::time::Sample;
use annulet_ring::quorum::Side;
use bytes::Bytes;
use rand::RngExt;
use std::sync::Arc;

/// The mode of a key's bucket, and the key's number.
pub(super) type Key = (Mode, usize);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Request {
    Get,
    /// With its TTL in milliseconds.
    Put(Option<u64>),
    Delete,
}

pub(super) struct Client {
    core: Core,
    pub(super) skew_ms: i64,
    /// The time that its monotonic clock has missed.
    pub(super) suspended_ms: u64,
}

impl Client {
    /// A new client, which gets its view from any node.
    pub(super) fn connect(cluster: &mut Cluster, skew_ms: i64) -> Self {
        let id = Incarnation(cluster.rng.random());
        let mut client = Self {
            core: Core::new(id, Arc::clone(&cluster.view), Home::default()),
            skew_ms,
            suspended_ms: 0,
        };
        // Calls run one at a time here, so these nodes have no queues.
        client.core.hot_keys.is_disabled = true;
        let seed = cluster.rng.random_range(0..cluster.nodes.len());
        let time_ms = cluster.reported_ms(seed);
        let took_ms = 0;
        let now = client.now(cluster);
        let time = &mut client.core.clock.time;
        if cluster.fault == Some(Fault::OneSampleFollowed) {
            time.handle_members(1, |_| true);
        }
        time.handle_first(Sample { time_ms, took_ms }, now);
        client
    }

    /// Runs an operation at `quorum`. A get returns the key's values.
    pub(super) fn call(
        &mut self,
        cluster: &mut Cluster,
        key: Key,
        request: Request,
        value: &Bytes,
    ) -> Result<Vec<Bytes>> {
        let mut context = Bytes::new();
        if key.0 == Mode::Siblings {
            let read = SiblingsRead::new(self.begin(cluster, key)?, false)?;
            let found = self.drive(cluster, read)?;
            if request == Request::Get {
                return Ok(found
                    .values
                    .into_iter()
                    .map(|one| one.write.value)
                    .collect());
            }
            context = found.context;
        }
        let start = self.begin(cluster, key)?;
        let found = match (request, key.0) {
            (Request::Get, Mode::Strong) => {
                let head_only = false;
                let stale = false;
                let read = StrongOperation::new(start, Task::Read { head_only, stale })?;
                self.drive(cluster, read)?.value
            }
            (Request::Get, _) => {
                self.drive(cluster, ReadOperation::new(start, false)?)?
                    .value
            }
            (Request::Put(ttl_ms), _) => {
                self.write(cluster, start, context, Some(value.clone()), ttl_ms)?;
                None
            }
            (Request::Delete, _) => {
                self.write(cluster, start, context, None, None)?;
                None
            }
        };
        Ok(Vec::from_iter(found))
    }

    /// The read of a fill. `None` after a hit or a failure.
    pub(super) fn plan_fill(&mut self, cluster: &mut Cluster, key: Key) -> Option<Plan> {
        let read = ReadOperation::new(self.begin(cluster, key).ok()?, false).ok()?;
        let miss = self.drive(cluster, read).ok().filter(|done| !done.live)?;
        let seen = miss.head.map(|head| head.version.stamp);
        Plan::after_miss(&self.core, self.now(cluster), seen)
    }

    pub(super) fn commit_fill(
        &mut self,
        cluster: &mut Cluster,
        key: Key,
        Plan { stamp, .. }: Plan,
        value: Bytes,
        ttl_ms: u64,
    ) -> Result<WriteDone> {
        let start = self.begin(cluster, key)?;
        let op = start.op;
        let expiry = Some(op.first_sent_ms + ttl_ms);
        if cluster.fault == Some(Fault::FillRestamped) {
            self.core.next_stamp_after(&start, None, self.now(cluster));
        }
        let write = WriteOperation::new(start, Origin { stamp, op }, Some(value), expiry)?;
        match cluster.fault {
            Some(Fault::FillRestamped) => self.drive(cluster, write),
            _ => self.drive(cluster, write.without_restamps()),
        }
    }

    fn write(
        &mut self,
        cluster: &mut Cluster,
        start: OpContext,
        context: Bytes,
        value: Option<Bytes>,
        ttl_ms: Option<u64>,
    ) -> Result<()> {
        let now = self.now(cluster);
        let op = start.op;
        let condition = Condition::Always;
        let expires_at_ms = ttl_ms.map(|ttl_ms| self.core.clock.corrected_ms(now) + ttl_ms);
        match (start.bucket().mode, value) {
            (Mode::Lww, value) => {
                let stamp = self.core.next_stamp_after(&start, None, now);
                let write = WriteOperation::new(start, Origin { stamp, op }, value, expires_at_ms)?;
                self.drive(cluster, write).map(drop)
            }
            (Mode::Siblings, Some(value)) => {
                let bucket = start.bucket().number;
                let write = Write::seal(bucket, &start.key, op, value, expires_at_ms);
                let put = SiblingsPut::put(start, write, context)?;
                self.drive(cluster, put).map(drop)
            }
            (Mode::Siblings, None) => self
                .drive(cluster, delete::under(start, context)?)
                .map(drop),
            (Mode::Strong, value) => {
                let change = value.map_or(Change::Delete { condition }, |value| Change::Set {
                    value,
                    expires_at_ms,
                    condition,
                });
                let write = StrongOperation::new(start, Task::Write(change))?;
                self.drive(cluster, write).map(drop)
            }
        }
    }

    fn now(&self, cluster: &Cluster) -> Now {
        let wall_ms = cluster.true_ms.saturating_add_signed(self.skew_ms);
        let mono_ms = match cluster.fault {
            Some(Fault::StepIgnored) => wall_ms,
            _ => cluster.true_ms - self.suspended_ms,
        };
        Now::new(mono_ms, wall_ms)
    }

    /// Begins an operation, after a check of the time if that is in doubt.
    fn begin(&mut self, cluster: &mut Cluster, id: Key) -> Result<OpContext> {
        let (mode, key) = id;
        let call = Call {
            bucket: &mode.to_string(),
            key: key_bytes(key),
            level: None,
            timeout_ms: 500,
        };
        for _ in 0..2 {
            let now = self.now(cluster);
            let start = self.core.begin(now, Side::Write, call.clone())?;
            if check::is_ready(&mut self.core, &start, now) {
                return Ok(start);
            }
            let until_ms = check::prompt_until_ms(&start, now);
            self.drive(cluster, TimeCheck::new(start, until_ms))?;
        }
        Err(check::unconfirmed(&self.core))
    }

    /// Runs a coordinator to its result. The replies that are then outstanding are lost.
    fn drive<C: Coordinator>(&mut self, cluster: &mut Cluster, mut machine: C) -> Result<C::Done> {
        let mut now = self.now(cluster);
        let mut sent = Vec::new();
        let mut result = None;
        let mut effects = machine.start(&mut self.core, now);
        loop {
            for effect in effects {
                match effect {
                    Effect::Send(outgoing) => sent.push(outgoing),
                    Effect::Complete(done) => result = Some(done),
                    Effect::Cancel(..) | Effect::NeedView(_) => {}
                }
            }
            if let Some(result) = result {
                for outgoing in sent {
                    cluster.answer(outgoing.node, outgoing.operation);
                }
                return result;
            }
            effects = if sent.is_empty() {
                let wake_ms = machine.next_wake_ms().expect("it has a deadline");
                cluster.wait(wake_ms.saturating_sub(now.mono_ms));
                now = self.now(cluster);
                machine.handle_timer(&mut self.core, now)
            } else {
                let outgoing = sent.swap_remove(cluster.rng.random_range(0..sent.len()));
                let from = (outgoing.node, outgoing.attempt);
                let response = self.exchange(cluster, outgoing);
                machine.handle_response(&mut self.core, now, from, None, response)
            };
        }
    }

    fn exchange(&mut self, cluster: &mut Cluster, outgoing: Outgoing) -> Response {
        let answer = cluster.answer(outgoing.node, outgoing.operation);
        let mut answer = answer.ok_or_else(|| SendFailure::NotSent("it is down".into()))?;
        let heard = Heard {
            round_trip_us: 0,
            time_ms: cluster.reported_ms(cluster.index(outgoing.node)),
            load: Load::default(),
            compared: None,
        };
        self.core
            .record_reply(outgoing.node, self.now(cluster), heard);
        match (&mut answer, cluster.fault) {
            (Answer::Written(written), Some(Fault::FutureVersionWins)) => written.superseded = None,
            (Answer::Refused(refusal), Some(Fault::FutureMarkRefuses)) => refusal.closed = None,
            _ => {}
        }
        Ok(answer)
    }
}
