//! Test fixtures: views, and a harness that feeds events to a coordinator and records its effects.
//!
//! ```text
//! view of epoch 1   bucket `b`, replicas 1, 2, 3
//! view of epoch 2   bucket `b`, replicas 1, 2, 4
//! joint view        epoch 2: bucket `b`, moving from replicas 1, 2, 3 to 1, 2, 4
//! grown view        epoch 2: as in epoch 1, plus another bucket
//! wide view         bucket `b`, replicas 1, 2, 3; fallbacks 4, 5, 6
//! regional view     bucket `b`, replicas 1, 2, 3 in the north and 4, 5, 6 in the south
//! wide joint view   epoch 2: as the wide view, moving to replicas 1, 2, 4
//! ```

use super::client::{Call, Core, Home, Now, OpContext};
use super::read::DIGEST_BYTES;
use super::{Attempt, Coordinator, Effect, Effects, Outgoing, Response, SendFailure};
use crate::error::{Error, ErrorKind};
use annulet_protocol::batch::{FoundMany, Keys};
use annulet_protocol::bucket::{Bucket, Mode};
use annulet_protocol::ids::{ClusterId, Incarnation, NodeId, OpId};
use annulet_protocol::level::Level;
use annulet_protocol::message::{Answer, Operation, Refusal, RefusalKind, Source, Written};
use annulet_protocol::placement::{Joint, RegionTable, Table};
use annulet_protocol::record::{Origin, Record};
use annulet_protocol::scan::{Page, PageReads};
use annulet_protocol::timestamp::Stamp;
use annulet_protocol::view::{Member, MemberState, Tip, View};
use annulet_ring::quorum::Side;
use bytes::Bytes;
use std::sync::Arc;

pub const WALL_MS: u64 = 1_000_000;
pub const TIMEOUT_MS: u64 = 1_000;
pub const KEY: &[u8] = b"k";
pub const BUCKET: u32 = 1;

/// A view of four nodes and one partition, whose third replica depends on the epoch.
pub fn view(epoch: u64) -> Arc<View> {
    let member = |id| Member {
        id: NodeId(id),
        address: format!("server-{id}:1"),
        capacity: 1,
        zone: String::new(),
        region: String::new(),
        state: MemberState::Active,
    };
    let last = if epoch == 1 { 2u32 } else { 3 };
    let view = View {
        cluster: ClusterId::default(),
        name: "test".into(),
        seed: 0,
        epoch,
        value_bytes_max: 1_000,
        members: (1..=4).map(member).collect(),
        table: Table {
            partitions: 1,
            epoch,
            list_length: 3,
            regions: vec![RegionTable::new("", 3, 4, [0, 1, last])],
            ..Table::default()
        },
        buckets: vec![Bucket::new(BUCKET, "b")],
        tip: Tip::default(),
    };
    view.validate().expect("a sound view");
    Arc::new(view)
}

/// The regional view, in which the bucket has these home regions.
pub fn regional_view(homes: &[&str]) -> View {
    let mut view = View::clone(&view(1));
    let member = |id| Member {
        id: NodeId(id),
        region: if id <= 3 { "north" } else { "south" }.into(),
        ..view.members[0].clone()
    };
    view.members = (1..=6).map(member).collect();
    view.table.regions = vec![
        RegionTable::new("north", 3, 6, [0, 1, 2]),
        RegionTable::new("south", 3, 6, [3, 4, 5]),
    ];
    let homes = homes.iter().map(ToString::to_string).collect();
    view.tip.features.set_bucket_regions(BUCKET, homes);
    view
}

/// The view of epoch 2 in which the partition moves from node 3 to node 4.
pub fn joint_view() -> Arc<View> {
    let mut joint = View::clone(&view(1));
    joint.epoch = 2;
    let next = Joint {
        partition: 0,
        region: String::new(),
        next: vec![0, 1, 3],
    };
    joint.table.open(next, 2);
    joint.validate().expect("a sound view");
    Arc::new(joint)
}

/// The view of epoch 2 with a second bucket, and the replicas of epoch 1.
pub fn grown_view() -> Arc<View> {
    let mut grown = View::clone(&view(1));
    grown.epoch = 2;
    grown.buckets.push(Bucket::new(BUCKET + 1, "c"));
    Arc::new(grown)
}

/// A view of six nodes and two partitions. The replicas of each partition are the fallback nodes of
/// the other.
pub fn wide_view() -> Arc<View> {
    let mut wide = View::clone(&view(1));
    let member = |id| Member {
        id: NodeId(id),
        ..wide.members[0].clone()
    };
    let more = [5, 6].map(member);
    wide.members.extend(more);
    wide.table.partitions = 2;
    let first = wide.hash(BUCKET, KEY).partition(2) == 0;
    let lists: [[u32; 3]; 2] = if first {
        [[0, 1, 2], [3, 4, 5]]
    } else {
        [[3, 4, 5], [0, 1, 2]]
    };
    wide.table.regions[0] = RegionTable::new("", 3, 6, lists.into_iter().flatten());
    wide.validate().expect("a sound view");
    Arc::new(wide)
}

/// The wide view while the key's partition moves from node 3 to node 4. Nodes 5 and 6 remain as
/// fallbacks.
pub fn wide_joint_view() -> Arc<View> {
    let mut joint = View::clone(&wide_view());
    joint.epoch = 2;
    let next = Joint {
        partition: joint.hash(BUCKET, KEY).partition(2),
        region: String::new(),
        next: vec![0, 1, 3],
    };
    joint.table.open(next, 2);
    joint.validate().expect("a sound view");
    Arc::new(joint)
}

/// The view of epoch 2 without the bucket.
pub fn view_without_bucket() -> Arc<View> {
    let mut without = View::clone(&view(2));
    without.buckets.clear();
    Arc::new(without)
}

/// A client that knows the view of epoch 1.
pub fn core() -> Core {
    core_of(view(1))
}

/// A client that knows this view.
pub fn core_of(view: Arc<View>) -> Core {
    let mut core = Core::new(Incarnation([7; 16]), view, Home::default());
    core.check_one_in = 0;
    core.sends_probes = false;
    core.hedging = Default::default();
    core
}

/// A client of the joint view, whose bucket has this mode. The departing and the future replica
/// have the lowest latency.
pub fn joint_core(mode: Mode) -> Core {
    let mut view = View::clone(&joint_view());
    view.buckets[0].mode = mode;
    let mut core = core_of(Arc::new(view));
    for node in [3, 4] {
        core.peers
            .record_time(Side::Read, NodeId(node), NOW.mono_ms, 1);
    }
    core
}

/// Gives nodes 1, 2 and 3 this read latency.
pub fn record_latency(core: &mut Core, took_us: u64) {
    for node in (1..=3).map(NodeId) {
        core.peers
            .record_time(Side::Read, node, NOW.mono_ms, took_us);
    }
}

pub const NOW: Now = Now::new(50, WALL_MS);

/// Begins an operation on [`KEY`].
pub fn begin(core: &mut Core, side: Side, level: Level) -> OpContext {
    let call = Call {
        bucket: "b",
        key: Bytes::from_static(KEY),
        level: Some(level),
        timeout_ms: TIMEOUT_MS,
    };
    core.begin(NOW, side, call).expect("a sound call")
}

/// Another client's record of the key, with a timestamp `stamp_ms` after [`WALL_MS`].
pub fn record(stamp_ms: u64, expires_at_ms: Option<u64>) -> Record {
    let op = OpId {
        client: Incarnation([8; 16]),
        sequence: stamp_ms,
        first_sent_ms: 0,
    };
    let origin = Origin {
        stamp: Stamp::at(WALL_MS + stamp_ms),
        op,
    };
    let value = Some(Bytes::from(format!("value {stamp_ms}")));
    Record::seal(BUCKET, KEY, origin, value, expires_at_ms)
}

pub fn refusal(kind: RefusalKind) -> Answer {
    Answer::Refused(Refusal::new(kind, kind.as_str()))
}

pub const WRITTEN: Answer = Answer::Written(Written::new(None));

pub fn unanswered() -> SendFailure {
    SendFailure::Unanswered("no answer".into())
}

pub fn not_sent() -> SendFailure {
    SendFailure::NotSent("refused".into())
}

/// An overloaded node's rejection of a whole request. Sending it again counts as a retry.
pub fn too_busy() -> SendFailure {
    SendFailure::Rejected(Error::new(ErrorKind::Overloaded, "too much to do"), None)
}

/// A coordinator under test, with its clock, the messages that it sent and its result.
pub struct Rig<C: Coordinator> {
    pub core: Core,
    pub now: Now,
    pub machine: C,
    /// Every message so far.
    pub sent: Vec<Outgoing>,
    /// The requests that it has cancelled.
    pub cancelled: Vec<(NodeId, Attempt)>,
    pub done: Option<Result<C::Done, Error>>,
    /// The epoch that it asked for last.
    pub wanted: Option<u64>,
}

impl<C: Coordinator> Rig<C> {
    /// Starts a coordinator.
    pub fn new(core: Core, machine: C) -> Self {
        let mut rig = Self {
            core,
            now: NOW,
            machine,
            sent: Vec::new(),
            cancelled: Vec::new(),
            done: None,
            wanted: None,
        };
        let effects = rig.machine.start(&mut rig.core, rig.now);
        rig.take(effects);
        rig
    }

    /// Records the coordinator's effects.
    pub fn take(&mut self, effects: Effects<C::Done>) {
        for effect in effects {
            match effect {
                Effect::Send(send) => self.sent.push(send),
                Effect::Cancel(node, attempt) => self.cancelled.push((node, attempt)),
                Effect::NeedView(epoch) => self.wanted = Some(epoch),
                Effect::Complete(result) => {
                    assert!(self.done.is_none(), "a second result");
                    self.done = Some(result);
                }
            }
        }
    }

    /// Delivers the response to the last message that was sent to a node.
    pub fn respond(&mut self, node: u64, epoch: u64, response: Response) {
        let last = self
            .sent
            .iter()
            .rev()
            .find(|send| send.node == NodeId(node));
        let attempt = last
            .unwrap_or_else(|| panic!("nothing was sent to {node}"))
            .attempt;
        self.respond_to(node, attempt, epoch, response);
    }

    /// Delivers the response to one attempt.
    pub fn respond_to(&mut self, node: u64, attempt: Attempt, epoch: u64, response: Response) {
        let epoch = response.is_ok().then_some(epoch);
        let from = (NodeId(node), attempt);
        let effects = self
            .machine
            .handle_response(&mut self.core, self.now, from, epoch, response);
        self.take(effects);
    }

    /// Delivers an answer from a node at epoch 1.
    pub fn answer(&mut self, node: u64, answer: Answer) {
        self.respond(node, 1, Ok(answer));
    }

    /// Advances the clock, and fires the coordinator's timers as they become due.
    pub fn pass(&mut self, ms: u64) {
        let end_ms = self.now.mono_ms + ms;
        while let Some(wake_ms) = self
            .machine
            .next_wake_ms()
            .filter(|wake_ms| *wake_ms <= end_ms)
        {
            self.set_time(wake_ms.max(self.now.mono_ms));
            let effects = self.machine.handle_timer(&mut self.core, self.now);
            self.take(effects);
        }
        self.set_time(end_ms);
    }

    fn set_time(&mut self, mono_ms: u64) {
        self.now.wall_ms += mono_ms - self.now.mono_ms;
        self.now.mono_ms = mono_ms;
    }

    /// Installs a view, and notifies the coordinator.
    pub fn view(&mut self, view: &Arc<View>) {
        self.core.install(Arc::clone(view));
        let effects = self.machine.handle_view(&mut self.core, self.now, view);
        self.take(effects);
    }

    /// The node and the kind, such as `read` or `hint`, of each message from this index on, sorted
    /// by node.
    pub fn sent_since(&self, index: usize) -> Vec<(u64, &'static str)> {
        let kind = |operation: &Operation| match operation {
            Operation::Read(read) if read.head_only => "head",
            Operation::Read(read) if read.hinted => "hinted",
            Operation::Read(read) if read.value_bytes_max.is_some() => "digest",
            Operation::Read(_) => "read",
            Operation::ReadMany(many) if many.head_only => "heads",
            Operation::ReadMany(many) if many.value_bytes_max == Some(DIGEST_BYTES) => "digests",
            Operation::ReadMany(_) => "values",
            Operation::Write(write) if write.gone => "gone",
            Operation::Write(write) if write.source == Source::Repair => "repair",
            Operation::Write(_) => "write",
            Operation::WriteMany(_) => "writes",
            Operation::Hint(_) => "hint",
            Operation::Touch(_) => "touch",
            Operation::Scan(_) => "scan",
            Operation::StreamRange(_) => "copy_arc",
            Operation::AssignDot(assign) if assign.replicas.is_empty() => "mint",
            Operation::AssignDot(_) => "mint hint",
            Operation::Merge(merge) if !merge.replicas.is_empty() => "merge hint",
            Operation::Merge(merge) if merge.source == Source::Repair => "merge repair",
            Operation::Merge(_) => "merge",
            Operation::Compare(_) => "compare",
            Operation::Replicated(_) => "spread",
            Operation::ReadRegister(_) => "look",
            Operation::Prepare(_) => "prepare",
            Operation::Accept(_) => "accept",
            Operation::Learn(_) => "learn",
            Operation::Repair(_) => "repair",
            Operation::Pull(_) => "pull",
            Operation::Settle(_) => "settle",
            Operation::Queue(queue) if queue.release.is_some() => "release",
            Operation::Queue(_) => "queue",
            Operation::Unknown => "unknown",
        };
        let since = self.sent[index..].iter();
        let mut sent: Vec<_> = since.map(|s| (s.node.0, kind(&s.operation))).collect();
        sent.sort_unstable();
        sent
    }
}

/// A page of a scan with these keys and answers, in this order.
pub fn page_of(reads: Vec<(Bytes, Answer)>, reached: Option<Bytes>) -> Page {
    let (keys, answers): (Vec<_>, Vec<_>) = reads.into_iter().unzip();
    let reads = Keys::new(keys.iter().map(|key| &key[..])).map(|keys| PageReads {
        keys,
        found: FoundMany::new(&answers),
    });
    Page {
        reached,
        reads: reads.map(Box::new),
        ..Page::default()
    }
}
