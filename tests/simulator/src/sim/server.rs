//! A simulated node: the replica's rules and durability barrier behind a request queue, on a store
//! that loses unsynced writes.

use super::Fault;
use super::background::Background;
use super::incarnation::Known;
use super::metadata::Part;
use super::network::Link;
use super::requests::Queued;
use super::scenario::Micros;
use super::siblings::Kept;
use super::wal::LoggedStore;
use super::world::{Event, World};
use annulet_protocol::batch;
use annulet_protocol::codec;
use annulet_protocol::hash::storage_key;
use annulet_protocol::ids::{Incarnation, NodeId};
use annulet_protocol::message::{
    Answer, Failure, FailureKind, Load, Operation, Read, Refusal, RefusalKind, Reply, Request,
    Source, WasStored,
};
use annulet_protocol::rebalance::StreamRange;
use annulet_protocol::record::Head;
use annulet_protocol::register::message::ReadRegister;
use annulet_protocol::repair::RepairQuestion;
use annulet_protocol::scan::Scan;
use annulet_protocol::timestamp::{HybridClock, Stamp};
use annulet_protocol::view::View;
use annulet_replica::fair::FairQueue;
use annulet_replica::key_queue::KeyQueues;
use annulet_replica::rebalance::ownership::OwnershipChange;
use annulet_replica::repair::fingerprints::Fingerprints;
use annulet_replica::repair::marks::{Loss, RangeMarks};
use annulet_replica::rules::overwritten::Overwritten;
use annulet_replica::rules::{
    Decided, Demand, FullQuota, Mutation, ReadAnswers, Replica, RequestContext,
};
use annulet_replica::storage::durability::{DurabilityBarrier, SyncPoint};
use annulet_replica::storage::layout;
use annulet_replica::storage::{Family, Store};
use bytes::Bytes;
use rand::RngExt;
use std::sync::Arc;

/// Interval between the syncs of writes that are acknowledged before they are durable.
const ASYNC_SYNC_US: Micros = 10_000;
/// Maximum number of requests that are processed as one batch.
const BATCH_MAX: usize = 4;
/// Maximum length of the request queue of a node that is not overloaded.
pub(crate) const QUEUE_MAX: usize = 64;

/// Few enough for a node to forget.
pub(crate) const OVERWRITTEN_SETS: usize = 2;

/// A node's lifecycle state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum State {
    Up,
    /// The node refuses requests, and goes down once it has drained.
    Stopping,
    Down,
    /// The node is permanently lost.
    Perished,
}

/// The state of one simulated node.
#[derive(Debug)]
pub(crate) struct Server {
    pub(crate) replica: Replica,
    pub(crate) store: LoggedStore,
    pub(crate) marks: RangeMarks,
    pub(crate) fingerprints: Fingerprints,
    /// The possible data loss that its next start will detect.
    pub(crate) suspects: Option<Loss>,
    pub(crate) gate: DurabilityBarrier,
    /// Provides the timestamps of the writes that the node coordinates until it restarts.
    clock: HybridClock,
    pub(crate) view: Arc<View>,
    /// Its metadata log, in runs in which the nodes decide views.
    pub(crate) part: Option<Part>,
    /// The store incarnations that it knows, in runs that roll disks back.
    pub(crate) known: Known,
    pub(crate) state: State,
    /// Counts its starts. Events from an earlier start are ignored.
    pub(crate) life: u32,
    pub(crate) skew_ms: i64,
    /// The part of the skew that is a step forward, which safe time does not follow.
    pub(crate) step_ms: u64,
    /// When its last reboot would have ended. Simulated restarts are faster than real ones.
    pub(crate) started_ms: u64,
    /// The versions that it has replaced since it came up, and when that was.
    pub(crate) overwritten: (Overwritten, u64),
    pub(crate) clock_trusted: bool,
    pub(crate) disk_full: bool,
    /// The size of its disk, if that is limited.
    pub(crate) disk_bytes: Option<u64>,
    pub(crate) full_quotas: Vec<FullQuota>,
    pub(crate) background: Background,
    /// Ranges that it has gained in its view and still has to clear.
    pub(crate) unready: Vec<OwnershipChange>,
    /// Its previous view.
    pub(crate) view_before: Arc<View>,
    pub(crate) queue_max: usize,
    pub(crate) stalled_until_us: Micros,
    /// Until then its anti-entropy does nothing, as on an overloaded node.
    pub(crate) throttled_until_us: Micros,
    pub(crate) slow_disk_until_us: Micros,
    pub(super) queue: FairQueue<Queued>,
    /// The requests that wait for the brake.
    pub(super) held: Vec<Queued>,
    pub(crate) turns: KeyQueues<Return>,
    pub(crate) parked: Vec<Parked>,
    pub(crate) last_point: SyncPoint,
    pub(crate) syncing: bool,
    pub(crate) sync_again: bool,
}

/// The caller that waits for an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Return {
    /// A client: its number, its life, the call.
    Client(usize, u32, u64),
    /// The probe of this number.
    Probe(usize),
    /// Another node: its number, its life, the request number.
    Peer(usize, u32, u64),
}

/// A read-only operation of a request.
#[derive(Clone, Copy, Debug)]
enum Question<'a> {
    Read(&'a Read),
    Register(&'a ReadRegister),
    Scan(&'a Scan),
    Copy(&'a StreamRange),
    Repair(&'a RepairQuestion),
}

#[derive(Debug)]
pub(crate) struct Parked {
    pub(crate) from: Return,
    pub(crate) point: SyncPoint,
    pub(crate) epoch: u64,
    pub(crate) results: Vec<Answer>,
}

impl Server {
    pub(crate) fn new(
        identity: (NodeId, Incarnation),
        view: Arc<View>,
        skew_ms: i64,
        fault: Fault,
    ) -> Self {
        let (node, start) = identity;
        #[allow(unused_mut)]
        let mut replica = Replica::new(node, start);
        match fault {
            Fault::None => {}
            #[cfg(feature = "faults")]
            Fault::Replica(fault) => replica.fault = Some(fault),
            // Inheriting the marks waits for each prefix too, which would hide this fault.
            #[cfg(feature = "faults")]
            Fault::Copy(annulet_replica::rules::Fault::ListMajority) => {
                replica.fault = Some(annulet_replica::rules::Fault::MarksNotInherited);
            }
            #[cfg(feature = "faults")]
            Fault::Repair(super::RepairFault::EvictedLocally) => {
                replica.fault = Some(annulet_replica::rules::Fault::LiveRecordRemoved);
            }
            #[cfg(feature = "faults")]
            _ => {}
        }
        Self {
            replica,
            store: LoggedStore::default(),
            marks: RangeMarks::default(),
            fingerprints: Fingerprints::default(),
            suspects: None,
            gate: DurabilityBarrier::default(),
            clock: HybridClock::default(),
            view_before: Arc::clone(&view),
            view,
            part: None,
            known: Known::default(),
            state: State::Up,
            life: 0,
            skew_ms,
            step_ms: 0,
            started_ms: 0,
            overwritten: (Overwritten::new(OVERWRITTEN_SETS), 0),
            clock_trusted: true,
            disk_full: false,
            disk_bytes: None,
            full_quotas: Vec::new(),
            background: Background::new(0, fault),
            unready: Vec::new(),
            queue_max: QUEUE_MAX,
            stalled_until_us: 0,
            throttled_until_us: 0,
            slow_disk_until_us: 0,
            queue: FairQueue::default(),
            held: Vec::new(),
            turns: KeyQueues::default(),
            parked: Vec::new(),
            last_point: SyncPoint::NONE,
            syncing: false,
            sync_again: false,
        }
    }

    /// Whether the node is up or stopping.
    pub(crate) fn is_running(&self) -> bool {
        matches!(self.state, State::Up | State::Stopping)
    }

    /// Whether it has asked for newer epochs since it started, and has recovered its metadata.
    pub(crate) fn has_begun(&self) -> bool {
        let part = self.part.as_ref();
        part.is_none_or(|part| part.begun && !part.recovers)
    }

    /// The context in which the node evaluates a read.
    pub(crate) fn context(&self, now_ms: u64) -> RequestContext<'_> {
        RequestContext {
            now_ms,
            safe_ms: now_ms - self.step_ms,
            started_ms: self.started_ms,
            stamp: Stamp::default(),
            clock_trusted: self.clock_trusted,
            time_confirmed: true,
            disk_full: self.disk_full,
            full_quotas: &self.full_quotas,
            view: &self.view,
            unready: &self.unready,
            marks: &self.marks,
        }
    }

    fn recall(&self, decided: &mut Decided, now_ms: u64, fault: Fault) {
        let (overwritten, started_ms) = &self.overwritten;
        let mut context = self.context(now_ms);
        context.started_ms = *started_ms;
        if !fault.needs_forgetful_replicas() {
            decided.recall(overwritten, context);
        }
    }

    /// The callers that wait for an answer from this node.
    pub(crate) fn waiting(&self) -> Vec<Return> {
        let queued = self.queue.iter().map(|queued| queued.from);
        queued
            .chain(self.parked.iter().map(|parked| parked.from))
            .collect()
    }

    /// Drops all in-memory state, as a stop of any kind does.
    pub(crate) fn go_down(&mut self, state: State) {
        self.state = state;
        self.life += 1;
        self.gate = DurabilityBarrier::default();
        self.clock = HybridClock::default();
        self.queue = FairQueue::default();
        self.held.clear();
        self.turns = KeyQueues::default();
        self.parked.clear();
        self.last_point = SyncPoint::NONE;
        self.syncing = false;
        self.sync_again = false;
        self.unready.clear();
    }
}

impl World {
    pub(crate) fn server_ms(&self, server: usize) -> u64 {
        self.true_ms()
            .saturating_add_signed(self.servers[server].skew_ms)
    }

    /// Bytes of a request arrive.
    pub(crate) fn request_arrives(&mut self, server: usize, from: Return, bytes: &Bytes) {
        let max = self.servers[server].view.value_bytes_max as usize;
        let at = &mut self.servers[server];
        if matches!(at.state, State::Down | State::Perished) {
            return self.connection_breaks(from);
        }
        let request = match codec::decode_request(bytes, max) {
            Ok(request) if request.cluster == at.view.cluster => request,
            Ok(_) => return self.reject(server, from, FailureKind::WrongCluster),
            Err(_) => return self.reject(server, from, FailureKind::InvalidInput),
        };
        if at.queue.len() >= at.queue_max {
            if self.rng.random_bool(0.5) {
                return self.reject(server, from, FailureKind::Overloaded);
            }
            return self.refuse_all(server, from, &request, RefusalKind::Overloaded);
        }
        let queued = Queued {
            from,
            request,
            arrived_us: self.now_us,
        };
        self.pass_brake(server, queued);
    }

    /// Processes the next requests as one batch.
    pub(crate) fn server_runs(&mut self, server: usize, life: u32) {
        let at = &mut self.servers[server];
        if at.life != life {
            return;
        }
        if at.stalled_until_us > self.now_us {
            let at_us = at.stalled_until_us;
            return self.schedule_at(at_us, Event::ServerRuns { server, life });
        }
        let together = self.rng.random_range(1..=BATCH_MAX);
        let batch = self.scenario.next_batch(&mut at.queue, together);
        let stopping = at.state == State::Stopping;
        let mut admitted = Vec::new();
        for queued in batch {
            let waited_ms = (self.now_us - queued.arrived_us) / 1_000;
            let Queued { from, request, .. } = &queued;
            if waited_ms > u64::from(request.budget_ms) {
                self.refuse_all(server, *from, request, RefusalKind::TooLate);
            } else if stopping {
                self.refuse_all(server, *from, request, RefusalKind::Stopping);
            } else if !self.servers[server].has_begun() {
                // The node is still asking its peers for newer epochs.
                self.refuse_all(server, *from, request, RefusalKind::Overloaded);
            } else if self.rng.random_bool(self.scenario.from_the_future) {
                self.answer_from_the_future(server, *from, request);
            } else if let [Operation::Queue(asked)] = &request.operations[..] {
                self.turn_requested(server, *from, asked);
            } else {
                admitted.push(queued);
            }
        }
        let view = &self.servers[server].view;
        let is_ahead = |queued: &Queued| queued.request.is_ahead_of(view);
        if admitted.iter().any(is_ahead) {
            self.look_up(server);
        }
        if !admitted.is_empty() {
            self.decide(server, admitted);
        }
    }

    /// Applies the replica rules to requests, and parks the answers until they are durable.
    fn decide(&mut self, server: usize, mut batch: Vec<Queued>) {
        let unfold = |queued: &mut Queued| batch::unfold(&mut queued.request.operations);
        let folds: Vec<_> = batch.iter_mut().map(unfold).collect();
        let (reads, writes) = split(&batch);
        self.record_operations(&batch);
        let reads_first = self.rng.random_bool(0.5);
        let mut read = None;
        if reads_first {
            read = Some(self.decide_reads(server, &reads));
        }
        let (written, write_point) = self.decide_writes(server, &writes);
        let (found, read_point) = match read {
            Some(read) => read,
            None => self.decide_reads(server, &reads),
        };
        let epoch = self.servers[server].view.ordinal();
        self.check_deleted(server, &reads, &found);
        let mut written = written.into_iter();
        let mut found = found.into_iter();
        for (Queued { from, request, .. }, folds) in batch.iter().zip(folds) {
            let mut point = SyncPoint::NONE;
            let results = request.operations.iter().map(|operation| match operation {
                Operation::Read(_)
                | Operation::ReadRegister(_)
                | Operation::Scan(_)
                | Operation::StreamRange(_)
                | Operation::Repair(RepairQuestion::Confirm(_)) => {
                    point = point.max(read_point);
                    found.next().expect("one answer for each read")
                }
                // The node does not hold these answers back for a sync.
                Operation::Repair(_) => found.next().expect("one answer for each read"),
                Operation::ReadMany(_) | Operation::WriteMany(_) | Operation::Unknown => {
                    let why = "this server does not know such an operation";
                    Answer::Refused(Refusal::new(RefusalKind::Unsupported, why))
                }
                _ => {
                    point = point.max(write_point);
                    written.next().expect("one answer for each write")
                }
            });
            let results = folds.fold(results.collect());
            let epoch = if self.options.fault.claims_epochs() {
                epoch.max(request.epoch)
            } else {
                epoch
            };
            let parked = Parked {
                from: *from,
                point,
                epoch,
                results,
            };
            self.record_waiting(server, &parked);
            self.servers[server].parked.push(parked);
        }
        self.release(server);
    }

    /// Checks that reads of deleted buckets are refused.
    fn check_deleted(&mut self, server: usize, asked: &[(u64, Question<'_>)], found: &[Answer]) {
        let view = Arc::clone(&self.servers[server].view);
        for ((_, question), answer) in asked.iter().zip(found) {
            let bucket = match question {
                Question::Read(read) => read.bucket,
                Question::Register(read) => read.bucket,
                Question::Scan(scan) => scan.bucket,
                Question::Copy(_) | Question::Repair(_) => continue,
            };
            let refused = matches!(answer, Answer::Refused(_));
            if view.had_bucket(bucket) && !refused {
                let why = format!("node {server} returns {answer:?} from deleted bucket {bucket}");
                self.oracle.fail("deleted", why);
            }
        }
    }

    fn decide_reads(
        &mut self,
        server: usize,
        asked: &[(u64, Question<'_>)],
    ) -> (Vec<Answer>, SyncPoint) {
        let now_ms = self.server_ms(server);
        let at = &mut self.servers[server];
        // Reads run one by one in request order. They share one moment, so this equals a batch.
        let mut all = Vec::new();
        let mut point = SyncPoint::NONE;
        for (epoch, question) in asked {
            let context = at.context(now_ms);
            let ReadAnswers {
                answers,
                touched,
                corrupt,
            } = match question {
                Question::Read(read) => at.replica.read(&at.store, context, [(*epoch, *read)]),
                Question::Register(read) => {
                    let reads = [(*epoch, *read)];
                    at.replica.read_registers(&at.store, context, reads)
                }
                Question::Scan(scan) => at.replica.scan(&at.store, context, [(*epoch, *scan)]),
                Question::Copy(asked) => {
                    let asked = [(*epoch, *asked)];
                    at.replica.copy(&at.store, context, &at.fingerprints, asked)
                }
                Question::Repair(asked) => {
                    let fingerprints = &at.fingerprints;
                    let asked = [(*epoch, *asked)];
                    at.replica
                        .answer_repairs(&at.store, context, fingerprints, asked)
                }
            };
            point = point.max(at.gate.rests_on(touched));
            at.background.shared.record_corrupt(&corrupt);
            all.extend(answers);
        }
        self.options.fault.hide_corruption(&mut all);
        (all, point)
    }

    pub(crate) fn decide_writes(
        &mut self,
        server: usize,
        writes: &[(u64, Mutation)],
    ) -> (Vec<Answer>, SyncPoint) {
        if writes.is_empty() {
            return (Vec::new(), SyncPoint::NONE);
        }
        let now_ms = self.server_ms(server);
        let at = &mut self.servers[server];
        let view = Arc::clone(&at.view);
        let stamp = at.clock.reserve(now_ms, writes.len() as u64);
        let context = RequestContext {
            stamp,
            marks: if self.options.fault.ignores_marks(at, writes) {
                RangeMarks::NONE
            } else {
                &at.marks
            },
            ..at.context(now_ms)
        };
        let kept = Kept::before(&at.store, &view, writes);
        let decided = at.replica.decide(
            &at.store,
            context,
            writes.iter().map(|(epoch, m)| (*epoch, m)),
        );
        let mut decided = decided.expect("a store in memory does not fail");
        at.recall(&mut decided, now_ms, self.options.fault);
        at.index(&mut decided, now_ms);
        at.background.shared.record_corrupt(&decided.corrupt);
        at.background
            .shared
            .forwarder
            .lock()
            .handle_queued(&decided.forwarded);
        let ahead = too_far_ahead(at, now_ms, writes, &decided.answers);
        let point = decided.enter(&mut at.gate);
        if decided.needs_sync {
            at.last_point = at.last_point.max(point);
        }
        let changes = !decided.batch.is_empty();
        let needs_sync = decided.needs_sync;
        at.store
            .write(decided.batch)
            .expect("a store in memory does not fail");
        if !decided.ready.is_empty() {
            at.store.sync().expect("a store in memory does not fail");
            at.unready
                .retain(|holding| !decided.ready.contains(holding));
        }
        let dropped = kept.dropped(&self.servers[server].store);
        let clocks = (0..self.servers.len()).map(|server| self.server_ms(server));
        let latest_ms = clocks.fold(self.true_ms(), u64::max);
        let checked = self.oracle.causal.dropped(&dropped, latest_ms);
        self.check(checked);
        if let Some(head) = ahead {
            let why = format!("node {server} at {now_ms} accepted {head:?}");
            self.oracle.fail("skew", why);
        }
        for ((_, mutation), answer) in writes.iter().zip(&decided.answers) {
            self.record_taken(server, mutation, answer);
        }
        if needs_sync {
            self.begin_sync(server);
        } else if changes {
            let life = self.servers[server].life;
            self.schedule(ASYNC_SYNC_US, Event::SyncDue { server, life });
        }
        (decided.answers, point)
    }

    /// Records an accepted write, and checks that a node with a full disk accepts no new value.
    fn record_taken(&mut self, server: usize, mutation: &Mutation, answer: &Answer) {
        if matches!(answer, Answer::Refused(refusal) if refusal.kind == RefusalKind::Closed) {
            self.coverage.hit("purge", "late_handoff_refused");
        }
        if let Answer::Written(_) = answer {
            self.record_end_taken(mutation);
            self.record_overdue(mutation);
        }
        if let (Mutation::Hint(hint), Answer::Written(_)) = (mutation, answer) {
            self.oracle.stored(hint.record.head.version, true);
        }
        if let (Mutation::AssignDot(assign), Answer::DotAssigned(_)) = (mutation, answer) {
            if self.servers[server].disk_full {
                let why = format!("node {server} coordinated {assign:?}");
                self.oracle.fail("full", why);
            }
            let checked = self.oracle.causal.stored(&assign.write.value);
            self.check(checked);
        }
        if let (Mutation::Accept(accept), Answer::Accepted(_)) = (mutation, answer) {
            let new = accept.head.version == accept.ballot && !accept.value.is_empty();
            if new && self.servers[server].disk_full {
                let why = format!("node {server} accepted {accept:?}");
                self.oracle.fail("full", why);
            }
            self.repair_register(server, accept.bucket, &accept.key);
        }
        if let (Mutation::Write(write), Answer::Written(written)) = (mutation, answer) {
            let new = write.source == Source::FirstHand && !write.record.value.is_empty();
            if new && self.servers[server].disk_full {
                self.oracle
                    .fail("full", format!("node {server} accepted {write:?}"));
            }
            if written.was_stored == Some(WasStored::No) {
                self.oracle.unstored.insert(write.record.head.version);
            }
            let is_readable = written.superseded.is_none();
            self.oracle.stored(write.record.head.version, is_readable);
        }
    }

    /// Records an expiry that a node accepted.
    fn record_end_taken(&mut self, mutation: &Mutation) {
        let (version, expiry) = match mutation {
            Mutation::Touch(touch) => (touch.version, Some(touch.expiry)),
            Mutation::Write(write) => (write.record.head.version, write.record.head.expiry),
            Mutation::Hint(hint) => (hint.record.head.version, hint.record.head.expiry),
            _ => return,
        };
        let checked = self.oracle.touches.stored(version, expiry);
        self.check(checked);
    }

    /// Applies mutations that the node generates itself, or that the simulator injects.
    pub(crate) fn apply_background(&mut self, server: usize, mutations: &[Mutation]) {
        let epoch = self.servers[server].view.ordinal();
        let mutations: Vec<_> = mutations.iter().map(|m| (epoch, m.clone())).collect();
        self.decide_writes(server, &mutations);
    }

    fn refuse_all(&mut self, server: usize, from: Return, request: &Request, kind: RefusalKind) {
        let retry_after_ms = (kind == RefusalKind::Overloaded && self.rng.random_bool(0.5))
            .then(|| self.rng.random_range(1..80));
        let refusal = Refusal {
            retry_after_ms,
            ..Refusal::new(kind, "refused as a whole")
        };
        let results = vec![Answer::Refused(refusal); request.operations.len()];
        let epoch = self.servers[server].view.ordinal();
        self.answer(server, from, epoch, results);
    }

    /// Answers as a newer version would, with a variant that this version does not know.
    fn answer_from_the_future(&mut self, server: usize, from: Return, request: &Request) {
        if self.rng.random_bool(0.5) {
            return self.refuse_all(server, from, request, RefusalKind::Other);
        }
        let results = vec![Answer::Unknown; request.operations.len()];
        let epoch = self.servers[server].view.ordinal();
        self.answer(server, from, epoch, results);
    }

    pub(crate) fn answer(
        &mut self,
        server: usize,
        from: Return,
        epoch: u64,
        mut results: Vec<Answer>,
    ) {
        let now_us = self.now_us;
        let at = &self.servers[server];
        at.background
            .shared
            .forwarder
            .lock()
            .annotate(&mut results, &at.view, now_us / 1_000);
        for answer in &results {
            self.trace
                .line(now_us, || format!("s{server} answers {from:?} {answer:?}"));
        }
        let time_ms = self.server_ms(server);
        let at = &self.servers[server];
        let reply = Reply {
            cluster: at.view.cluster,
            node: at.replica.node,
            epoch,
            time_ms,
            load: Load {
                in_flight: at.queue.len() as u32,
                service_us: 100,
            },
            results,
            read_only: Vec::new(),
        };
        self.send_back(server, from, Ok(self.encode_as(server, &reply)));
    }

    fn reject(&mut self, server: usize, from: Return, kind: FailureKind) {
        let overloaded = kind == FailureKind::Overloaded;
        let failure = Failure {
            kind,
            message: "rejected as a whole".into(),
            retry_after_ms: overloaded.then(|| self.rng.random_range(1..80)),
        };
        self.send_back(server, from, Err(self.encode_as(server, &failure)));
    }

    /// `Ok`: a reply; `Err`: a failure.
    fn send_back(&mut self, server: usize, from: Return, bytes: Result<Bytes, Bytes>) {
        let (client, life, call) = match from {
            Return::Probe(probe) => return self.probe_answered(server, probe, bytes),
            Return::Peer(peer, life, number) => {
                // A request that is rejected as a whole is as good as lost.
                let Ok(bytes) = bytes else { return };
                return self.reply_to_peer(server, peer, life, number, &bytes);
            }
            Return::Client(client, life, call) => (client, life, call),
        };
        let fate = self.network.fate(Link::Reply(client, server));
        match fate.copies.len() {
            0 => self.coverage.hit("network", "reply_lost"),
            1 => {}
            _ => self.coverage.hit("network", "reply_duplicated"),
        }
        if fate.spike {
            self.coverage.hit("network", "delay_spike");
        }
        for delay_us in fate.copies {
            let event = Event::ReplyArrives {
                client,
                life,
                call,
                bytes: bytes.clone(),
                sent_us: self.now_us,
            };
            self.schedule(delay_us, event);
        }
    }

    /// Makes a waiting client detect a broken connection shortly afterwards.
    pub(crate) fn connection_breaks(&mut self, from: Return) {
        let Return::Client(client, life, call) = from else {
            return;
        };
        let delay_us = self.rng.random_range(100..2_000);
        self.schedule(delay_us, Event::CallFails { client, life, call });
    }
}

/// The header of an accepted client write whose timestamp exceeds the allowed skew. `at` is the
/// node before it stored the writes.
fn too_far_ahead(
    at: &Server,
    now_ms: u64,
    writes: &[(u64, Mutation)],
    answers: &[Answer],
) -> Option<Head> {
    // A record from an earlier write of the same batch counts as stored.
    let mut taken: Vec<(u32, &Bytes, u64)> = Vec::new();
    for ((_, write), answer) in writes.iter().zip(answers) {
        let (Mutation::Write(write), Answer::Written(written)) = (write, answer) else {
            continue;
        };
        let bucket = write.bucket;
        let key = &write.key;
        let head = write.record.head;
        let stamp_ms = head.version.stamp.millis();
        let first_hand = write.source == Source::FirstHand;
        if first_hand && stamp_ms > now_ms + at.replica.skew_ms_max {
            let hash = at.view.hash(bucket, key);
            let storage_key = [storage_key(hash, bucket, key)];
            let entry = at.store.read(Family::Records, &storage_key).pop();
            let before = entry.and_then(|e| layout::decode(e.ok()??).ok());
            let far_ms = before.map(|stored| stored.head.newest().millis());
            let far_ms = far_ms.max(Some(at.marks.at(bucket, hash).closed.millis()));
            let own = taken.iter().filter(|(b, k, _)| (*b, *k) == (bucket, key));
            let far_ms = far_ms.into_iter().chain(own.map(|(_, _, ms)| *ms)).max();
            if far_ms.is_none_or(|far_ms| far_ms + 1 < stamp_ms) {
                return Some(head);
            }
        }
        if written.superseded.is_none() {
            taken.push((bucket, key, head.newest().millis()));
        } else {
            taken.push((bucket, key, stamp_ms));
        }
    }
    None
}

/// Each with the epoch of its request.
type WithEpoch<T> = Vec<(u64, T)>;

/// Splits requests into their reads and their mutations, in order.
fn split(batch: &[Queued]) -> (WithEpoch<Question<'_>>, WithEpoch<Mutation>) {
    let mut reads = Vec::new();
    let mut writes = Vec::new();
    for Queued { request, .. } in batch {
        let epoch = request.epoch;
        for operation in &request.operations {
            if let Some(question) = question(operation) {
                reads.push((epoch, question));
            } else if let Demand::Change(mutation) = operation.clone().into() {
                writes.push((epoch, mutation));
            }
        }
    }
    (reads, writes)
}

fn question(operation: &Operation) -> Option<Question<'_>> {
    match operation {
        Operation::Read(read) => Some(Question::Read(read)),
        Operation::ReadRegister(read) => Some(Question::Register(read)),
        Operation::Scan(scan) => Some(Question::Scan(scan)),
        Operation::StreamRange(asked) => Some(Question::Copy(asked)),
        Operation::Repair(asked) => Some(Question::Repair(asked)),
        _ => None,
    }
}
