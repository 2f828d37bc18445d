//! The clients' workload.

use super::client::Running;
use super::levels::{Needs, Side};
use super::machine::Machine;
use super::scans::PageAsk;
use super::sessions::Floor;
use super::strong::{Ask, is_strong};
use super::world::{Event, VALUE_BYTES_MAX, World, key_bytes};
use annulet_coordinator::client::Call;
use annulet_coordinator::lww::touch::TouchOperation;
use annulet_coordinator::lww::write::WriteOperation;
use annulet_coordinator::read::ReadOperation;
use annulet_coordinator::{Error, ErrorKind};
use annulet_protocol::bucket::{Bucket, Mode};
use annulet_protocol::level::Level;
use annulet_protocol::record::Origin;
use annulet_ring::quorum;
use bytes::Bytes;
use rand::RngExt;
use rand::seq::IndexedRandom;

/// The time from the last operation until fault injection stops.
const LAST_US: u64 = 100_000;

/// One call of the application.
#[derive(Clone, Debug)]
pub(crate) struct AppCall {
    pub(crate) bucket: Bucket,
    pub(crate) key: usize,
    pub(crate) level: Option<Level>,
    pub(crate) timeout_ms: u64,
    pub(crate) action: Action,
    /// Whether a failure is a violation.
    pub(crate) must_succeed: bool,
}

#[derive(Clone, Debug)]
pub(crate) enum Action {
    Get,
    Exists,
    Put {
        bytes: usize,
        ttl_ms: Option<u64>,
    },
    Delete,
    Touch {
        ttl_ms: Option<u64>,
    },
    /// A scan of one page.
    Scan(PageAsk),
    /// An operation on a `strong` bucket.
    Strong(Ask),
}

impl World {
    /// Starts a client's next operation, and schedules the one after it.
    pub(crate) fn invoke(&mut self, client: usize) {
        if self.operations_left == 0 {
            return;
        }
        let app_call = self.draw(client);
        let begun = self.operations_begun;
        self.call(client, app_call);
        // An operation that the core rejects immediately does not count.
        if self.operations_begun > begun {
            self.operations_left -= 1;
            if self.operations_left == 0 {
                self.schedule(LAST_US, Event::Quiet);
            }
        }
        let gap_us = self.rng.random_range(0..2 * self.scenario.gap_us);
        self.schedule(gap_us, Event::Invoke { client });
    }

    /// Sometimes schedules an immediate read of the key that an operation has read or written.
    pub(crate) fn follow(&mut self, first: &AppCall) {
        if self.quiet || !self.rng.random_bool(self.scenario.follow) {
            return;
        }
        let app_call = AppCall {
            level: None,
            action: if self.rng.random_bool(0.8) {
                Action::Get
            } else {
                Action::Exists
            },
            ..first.clone()
        };
        let client = self.rng.random_range(0..self.clients.len());
        let app_call = Box::new(app_call);
        self.schedule(1, Event::Follow { client, app_call });
    }

    pub(crate) fn follow_now(&mut self, client: usize, app_call: AppCall) {
        // The client's view may predate the bucket.
        if self.clients[client]
            .core
            .view()
            .bucket(app_call.bucket.number)
            .is_some()
        {
            self.call(client, app_call);
        }
    }

    fn draw(&mut self, client: usize) -> AppCall {
        let view = std::sync::Arc::clone(self.clients[client].core.view());
        let strong = self.rng.random_bool(self.scenario.strong);
        let buckets = view.buckets.iter();
        let only = self.scenario.only_buckets;
        let fits = |b: &&Bucket| {
            let wanted = strong || only.is_empty() || only.contains(&b.number);
            is_strong(b.number) == strong && wanted
        };
        let buckets: Vec<_> = buckets.filter(fits).collect();
        let bucket = buckets
            .choose(&mut self.rng)
            .expect("a view has strong and other buckets");
        let bucket = Bucket::clone(bucket);
        let key = self.rng.random_range(0..self.scenario.keys);
        if strong {
            return AppCall {
                action: if self.rng.random_bool(self.scenario.scans) {
                    self.draw_scan(&view, &bucket, key)
                } else {
                    self.draw_strong(&bucket, key)
                },
                bucket,
                key,
                level: None,
                timeout_ms: self.rng.random_range(10..=self.scenario.timeout_ms_max),
                must_succeed: false,
            };
        }
        let level = self.draw_level();
        let scans = self.rng.random_bool(self.scenario.scans);
        let scan = scans.then(|| self.draw_scan(&view, &bucket, key));
        let scan = scan.or_else(|| self.draw_ending());
        let rng = &mut self.rng;
        let action = match (scan, rng.random_range(0..12)) {
            (Some(scan), _) => scan,
            (None, 0..=2) => Action::Get,
            (None, 3) => Action::Exists,
            (None, 4) => Action::Delete,
            (None, 5) => Action::Touch {
                ttl_ms: rng.random_bool(0.8).then(|| rng.random_range(1..1_500)),
            },
            (None, _) => Action::Put {
                bytes: match rng.random_range(0..30) {
                    0..=4 => rng.random_range(4_000..9_000),
                    5 => VALUE_BYTES_MAX as usize + rng.random_range(0..2),
                    _ => rng.random_range(0..60),
                },
                ttl_ms: rng.random_bool(0.3).then(|| rng.random_range(1..1_500)),
            },
        };
        let action = match action {
            // The client refuses a touch of siblings.
            Action::Touch { .. } if bucket.mode == Mode::Siblings => Action::Get,
            action => action,
        };
        AppCall {
            bucket,
            key,
            level,
            timeout_ms: rng.random_range(10..=self.scenario.timeout_ms_max),
            action,
            must_succeed: false,
        }
    }

    /// Draws a level for a bucket that is not `strong`. `None` selects the bucket's default.
    fn draw_level(&mut self) -> Option<Level> {
        if let Some(level) = self.scenario.only_level {
            return Some(level);
        }
        let rng = &mut self.rng;
        if rng.random_bool(self.scenario.plain_level) {
            None
        } else {
            Some(match rng.random_range(0..7) {
                0 => Level::One,
                1 => Level::Quorum,
                2 => Level::All,
                3 => Level::LocalQuorum,
                4 => Level::EachQuorum,
                5 => Level::Available,
                _ if self.scenario.moves_buckets => Level::Quorum,
                _ => Level::Explicit {
                    read: rng.random_range(1..=3),
                    write: rng.random_range(1..=3),
                },
            })
        }
    }

    /// Begins an operation as the client's shell does.
    pub(crate) fn call(&mut self, client: usize, app_call: AppCall) {
        if let Action::Strong(ask) = app_call.action.clone() {
            return self.call_strong(client, app_call, &ask);
        }
        if let (Action::Scan(_), Mode::Strong) = (&app_call.action, app_call.bucket.mode) {
            return self.scan_strong(client, app_call);
        }
        let op = self.next_number();
        let now_us = self.now_us;
        self.trace
            .line(now_us, || format!("c{client} op{op} calls {app_call:?}"));
        let now = self.client_now(client);
        let (side, needs_side) = match app_call.action {
            Action::Get | Action::Exists | Action::Scan(_) => (quorum::Side::Read, Side::Read),
            _ => (quorum::Side::Write, Side::Write),
        };
        let call = Call {
            bucket: &app_call.bucket.name,
            key: key_bytes(app_call.key),
            level: app_call.level,
            timeout_ms: app_call.timeout_ms,
        };
        let core = &mut self.clients[client].core;
        let started = match app_call.action {
            Action::Scan(_) => {
                core.begin_scan(now, call.bucket, app_call.level, app_call.timeout_ms)
            }
            _ => core.begin(now, side, call),
        };
        let level = started.as_ref().ok().map(|start| start.level);
        let key = (app_call.bucket.number, app_call.key);
        let mut floor = Floor::default();
        let made = started.and_then(|start| {
            floor = self.session_floor(client, key, start.key_id);
            let deadline_us = self.at_mono(client, start.deadline_ms);
            let machine = self.make(client, &floor, &app_call, start, op)?;
            Ok((machine, deadline_us))
        });
        let home = client % self.scenario.regions;
        let replicas = self.oracle.replica_count(key);
        let (machine, deadline_us) = match made {
            Ok(made) => made,
            Err(error) => return self.refused(&app_call, &error),
        };
        let siblings = app_call.bucket.mode == Mode::Siblings;
        let asked = level.map(|level| self.level_in_session(client, &app_call.action, level));
        let needs = asked.and_then(|level| Needs::of(level, needs_side, replicas, home));
        self.record_call(&app_call, level);
        let mut running = Running::new(machine, app_call, deadline_us);
        running.floor = floor;
        running.level = level;
        if let Some(needs) = needs {
            running.scanned = self.begin_scanned(client, &running.app_call, needs);
        }
        let lags = self.any_node_lags();
        self.oracle.lags(lags);
        match needs {
            Some(needs) if siblings => {
                self.oracle.begin(op, key, needs);
                self.oracle.causal.begin(op, key, needs);
            }
            Some(needs) => self.oracle.begin(op, key, needs),
            // The bucket was deleted, and the client does not know yet.
            None if replicas == [0; 3] => {}
            None => self.oracle.fail(
                "level",
                format!("operation {op} was not refused: {:?}", running.app_call),
            ),
        }
        self.start(client, op, running);
    }

    fn make(
        &mut self,
        client: usize,
        floor: &Floor,
        app_call: &AppCall,
        start: annulet_coordinator::client::OpContext,
        op: u64,
    ) -> Result<Machine, Error> {
        if let Action::Scan(page) = app_call.action {
            return self.make_scan(client, start, page);
        }
        let is_siblings = app_call.bucket.mode == Mode::Siblings;
        if matches!(app_call.action, Action::Get) && self.batches_get(floor) {
            return Ok(if is_siblings {
                Machine::BatchedSiblings(self.make_batched_get(client, app_call, &start)?.0)
            } else {
                Machine::BatchedGet(self.make_batched_get(client, app_call, &start)?.0)
            });
        }
        if is_siblings {
            return self.make_of_siblings(client, floor, app_call, start, op);
        }
        // As in the client, the calls of a session are not batched.
        let is_batched = self.options.batches && floor.known.is_none();
        let read = |start, head_only| {
            let read = ReadOperation::new(start, head_only)?;
            Ok(match &floor.known {
                Some(known) => read.at_least(known.clone()),
                None => read,
            })
        };
        let now = self.client_now(client);
        let core = &mut self.clients[client].core;
        let mut write = |value: Option<Bytes>, ttl_ms: Option<u64>| {
            let origin = Origin {
                stamp: core.next_stamp_after(&start, floor.known.as_ref(), now),
                op: start.op,
            };
            let expires = ttl_ms.map(|ttl| core.clock.corrected_ms(now) + ttl);
            let write = WriteOperation::new(start.clone(), origin, value, expires);
            let write = write.inspect_err(|_| core.clock.withdraw(start.key_id, start.op.sequence));
            write.map(Machine::Write)
        };
        let level = start.level;
        let machine = match app_call.action {
            Action::Get => read(start, false).map(Machine::Get),
            Action::Exists => read(start, true).map(Machine::Exists),
            Action::Delete | Action::Scan(_) | Action::Strong(_) => write(None, None),
            Action::Touch { ttl_ms } => {
                let now_ms = core.clock.corrected_ms(now);
                let at_ms = ttl_ms.map(|ttl_ms| now_ms + ttl_ms);
                let touch = TouchOperation::touch(start.reading(), start, at_ms)?;
                let touch = match &floor.known {
                    Some(known) => touch.at_least(known.clone()),
                    None => touch,
                };
                Ok(Machine::Touch(touch))
            }
            Action::Put { bytes, ttl_ms } => {
                let value = value_of(op, bytes);
                write(Some(value), ttl_ms.or(app_call.bucket.ttl_ms))
            }
        };
        match machine? {
            Machine::Write(write) if is_batched => {
                self.make_batched_write(client, app_call, write, level)
            }
            machine => Ok(machine),
        }
    }

    /// The core refused before anything was sent.
    fn refused(&mut self, app_call: &AppCall, error: &Error) {
        self.coverage.hit("outcome", "invalid_input");
        let key = (app_call.bucket.number, app_call.key);
        let replicas = self.oracle.replica_count(key).iter().sum::<u8>();
        let most = match app_call.level {
            Some(Level::Explicit { read, write }) => read.max(write),
            _ => 0,
        };
        let limit = VALUE_BYTES_MAX as usize;
        let long = matches!(app_call.action, Action::Put { bytes, .. } if bytes > limit);
        let due = long || most > replicas;
        if error.kind() != ErrorKind::InvalidInput || !due {
            self.oracle
                .fail("level", format!("{app_call:?} was refused: {error}"));
        }
    }

    fn record_call(&mut self, app_call: &AppCall, level: Option<Level>) {
        let name = match app_call.action {
            Action::Get => "get",
            Action::Exists => "exists",
            Action::Delete => "delete",
            Action::Touch { .. } => "touch",
            Action::Scan(_) => "scan",
            Action::Put { bytes, .. } if bytes > 4096 => "large_put",
            Action::Put {
                ttl_ms: Some(_), ..
            } => "put_ttl",
            Action::Put { .. } => "put",
            Action::Strong(_) => "strong",
        };
        self.coverage.hit("call", name);
        let name = match level {
            Some(Level::One) => "one",
            Some(Level::Quorum) => "quorum",
            Some(Level::All) => "all",
            Some(Level::LocalQuorum) => "local_quorum",
            Some(Level::EachQuorum) => "each_quorum",
            Some(Level::Available) => "available",
            Some(Level::Explicit { .. }) => "explicit",
            None => return,
        };
        self.coverage.hit("level", name);
    }
}

/// A value that is unique to this operation, and usually `bytes` long.
pub(crate) fn value_of(op: u64, bytes: usize) -> Bytes {
    let text = format!("{op} ");
    let mut value = text.repeat(bytes / text.len() + 1);
    value.truncate(bytes.max(text.len()));
    value.into()
}
