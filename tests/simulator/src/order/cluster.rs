//! The replicas of the key, and a spare node in each region.

use super::Fault;
use annulet_protocol::bucket::Bucket;
use annulet_protocol::hash::KeyHash;
use annulet_protocol::ids::{ClusterId, Incarnation, NodeId};
use annulet_protocol::message::{Answer, Operation, Source, WasStored};
use annulet_protocol::placement::Joint;
use annulet_protocol::timestamp::Stamp;
use annulet_protocol::view::{Member, MemberState, View};
use annulet_replica::repair::marks::{Marks, RangeMarks};
use annulet_replica::rules::overwritten::Overwritten;
use annulet_replica::rules::{Demand, Replica, RequestContext};
use annulet_replica::storage::Store;
use annulet_replica::storage::memory::MemoryStore;
use annulet_ring::cluster::Plan;
use annulet_ring::placement::replicas::ReplicaSet;
use std::collections::BTreeMap;
use std::sync::Arc;

const IN_MEMORY: &str = "a store in memory does not fail";
const PARTITIONS: u32 = 8;
pub(super) const KEY: &[u8] = b"key";

pub(super) struct Cluster {
    pub(super) view: Arc<View>,
    /// The last replica of the first region.
    pub(super) last: NodeId,
    nodes: BTreeMap<NodeId, (Replica, MemoryStore, Overwritten)>,
    marks: RangeMarks,
    fault: Option<Fault>,
}

impl Cluster {
    /// Six replicas are three in each of two regions.
    pub(super) fn new(seed: u64, replicas: u8, fault: Option<Fault>) -> Self {
        let regions = if replicas == 6 { 2 } else { 1 };
        let each = replicas / regions;
        let ids = 1..=u64::from(replicas + regions);
        let member = |id: u64| Member {
            id: NodeId(id),
            address: format!("server-{id}:1"),
            capacity: 1,
            zone: String::new(),
            region: format!("r{}", id % u64::from(regions)),
            state: MemberState::Active,
        };
        let plan = Plan {
            cluster: ClusterId([1; 16]),
            name: "simulated".into(),
            seed,
            epoch: 1,
            value_bytes_max: 1 << 10,
            partitions: PARTITIONS,
            list_length: each.into(),
            members: ids.clone().map(member).collect(),
            buckets: vec![Bucket {
                replicas: each,
                ..Bucket::new(1, "default")
            }],
        };
        let view = Arc::new(plan.view().expect("the plan is valid"));
        let node = |id| {
            let replica = Replica::new(id, Incarnation::default());
            (id, (replica, MemoryStore::default(), Overwritten::new(256)))
        };
        Self {
            last: replicas_of(&view).regions[0].nodes[usize::from(each) - 1],
            view,
            nodes: ids.map(NodeId).map(node).collect(),
            marks: RangeMarks::default(),
            fault,
        }
    }

    /// Begins to move the key from the last replica to the spare node.
    pub(super) fn begin_move(&mut self) {
        let mut view = View::clone(&self.view);
        let list = &replicas_of(&view).regions[0];
        let region = view.table.regions[list.region].region.clone();
        let stays = |member: &Member| member.region == region && member.id != self.last;
        let members = (0..).zip(view.members.iter());
        let next = members
            .filter(|(_, member)| stays(member))
            .map(|(at, _)| at);
        let partition = view.hash(1, KEY).partition(PARTITIONS);
        let next = next.collect();
        view.epoch += 1;
        view.table.open(
            Joint {
                partition,
                region,
                next,
            },
            view.epoch,
        );
        let marks = Marks {
            inherited: replicas_of(&view).epoch,
            ..Marks::default()
        };
        let range = KeyHash::token_range(partition, PARTITIONS);
        self.marks.set(1, range, marks, &mut Vec::new());
        self.view = Arc::new(view);
    }

    pub(super) fn answer(&self, node: NodeId, epoch: u64, asked: Operation, now_ms: u64) -> Answer {
        let (replica, store, overwritten) = &self.nodes[&node];
        let context = RequestContext {
            now_ms,
            safe_ms: now_ms,
            started_ms: 0,
            stamp: Stamp::at(now_ms),
            clock_trusted: true,
            time_confirmed: true,
            disk_full: false,
            full_quotas: &[],
            view: &self.view,
            unready: &[],
            marks: &self.marks,
        };
        let is_repair = matches!(&asked, Operation::Write(one) if one.source == Source::Repair);
        let mut answer = match Demand::from(asked) {
            Demand::Read(read) => replica
                .read(store, context, [(epoch, &read)])
                .answers
                .remove(0),
            Demand::Change(mutation) => {
                let decided = replica.decide(store, context, [(epoch, &mutation)]);
                let mut decided = decided.expect(IN_MEMORY);
                decided.recall(overwritten, context);
                store.write(decided.batch).expect(IN_MEMORY);
                decided.answers.remove(0)
            }
            other => unreachable!("nothing sends {other:?}"),
        };
        if let Answer::Written(written) = &mut answer {
            written.was_stored = written.was_stored.map(|truth| match self.fault {
                _ if truth == WasStored::Unsure => truth,
                Some(Fault::ReplacedForgotten) => WasStored::No,
                Some(Fault::UnstoredSucceeds) if !is_repair => WasStored::Yes,
                Some(Fault::UnstoredReturned) if is_repair => WasStored::Yes,
                _ => truth,
            });
        }
        answer
    }
}

fn replicas_of(view: &View) -> ReplicaSet {
    ReplicaSet::of(view, &view.buckets[0], view.hash(1, KEY))
}
