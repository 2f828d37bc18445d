//! The real controller on disks of limited, unequal size.
//!
//! In each step, every move copies a part of its partition as far as the receiver's headroom
//! allows. The partial copy of an aborted move is dropped at once.

use annulet_protocol::bucket::Bucket;
use annulet_protocol::disk::DiskSpace;
use annulet_protocol::ids::{ChangeId, ClusterId, NodeId};
use annulet_protocol::members::{LeaveMember, MemberCommand};
use annulet_protocol::metadata::{
    CopiesOver, EpochRecord, ListChange, ListPlace, MetadataAnswer, MetadataQuestion,
};
use annulet_protocol::view::{Member, MemberState, View};
use annulet_ring::cluster::Plan;
use annulet_ring::metadata::{apply, propose_join, propose_member};
use annulet_ring::placement::replicas::{current_lists, next_lists};
use annulet_ring::rebalance::controller::{Controller, Effect, Look};
use annulet_ring::rebalance::reconcile;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use std::collections::BTreeMap;
use std::sync::Arc;

const PARTITIONS: u32 = 256;
const RESERVE_BYTES: u64 = 8_000;
const AMPLE_BYTES: u64 = 10_000_000;
const DEAD: NodeId = NodeId(1);

struct World {
    view: Arc<View>,
    controller: Controller,
    now_ms: u64,
    partition_bytes: Vec<u64>,
    sizes: BTreeMap<NodeId, u64>,
    /// The bytes that have arrived, by receiver and partition.
    copies: BTreeMap<(NodeId, u32), u64>,
    aborts: usize,
}

fn member(id: u64, zones: u64, capacity: u32) -> Member {
    Member {
        id: NodeId(id),
        address: format!("kv-{id}:7400"),
        capacity,
        zone: format!("z{}", id % zones),
        region: String::new(),
        state: MemberState::Active,
    }
}

impl World {
    /// Node 1 is dead and leaving. `headroom` gives that of each node.
    fn new(seed: u64, nodes: u64, zones: u64, mut headroom: impl FnMut(u64) -> u64) -> Self {
        let plan = Plan {
            cluster: ClusterId([7; 16]),
            name: "test".into(),
            seed,
            epoch: 1,
            value_bytes_max: 1_000,
            partitions: PARTITIONS,
            list_length: 3,
            members: (1..=nodes).map(|id| member(id, zones, 1)).collect(),
            buckets: vec![Bucket::new(1, "default")],
        };
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let skewed = |_| rng.random_range(500..1_500) * if rng.random_bool(0.05) { 6 } else { 1 };
        let mut world = Self {
            view: Arc::new(plan.view().unwrap()),
            controller: Controller::default(),
            now_ms: 0,
            partition_bytes: (0..PARTITIONS).map(skewed).collect(),
            sizes: BTreeMap::new(),
            copies: BTreeMap::new(),
            aborts: 0,
        };
        for id in 1..=nodes {
            let size = world.stored(NodeId(id)) + RESERVE_BYTES * 3 / 2 + headroom(id);
            world.sizes.insert(NodeId(id), size);
        }
        world.controller.handle_view(&world.view, true);
        let leave = MemberCommand::Leave(LeaveMember { id: DEAD });
        world.apply(&propose_member(&world.view, ChangeId::default(), &leave, &[]).unwrap());
        world
    }

    fn holds(&self, node: NodeId, partition: u32) -> bool {
        let lists = current_lists(&self.view, partition);
        lists.iter().any(|list| list.contains(&node))
    }

    fn stored(&self, node: NodeId) -> u64 {
        let held = (0..PARTITIONS).filter(|partition| self.holds(node, *partition));
        let held: u64 = held.map(|at| self.partition_bytes[at as usize]).sum();
        let copies = self.copies.range((node, 0)..=(node, PARTITIONS));
        held + copies.map(|(_, bytes)| bytes).sum::<u64>()
    }

    fn disk(&self, node: NodeId) -> DiskSpace {
        let size = self.sizes[&node];
        let stored = self.stored(node);
        let mut disk = DiskSpace::new(size, size.saturating_sub(stored), RESERVE_BYTES, 100);
        disk.stored_bytes = stored;
        disk
    }

    /// The moves in which a node is a next replica.
    fn moves_of(&self, node: NodeId) -> Vec<u32> {
        let joint = self.view.table.joint.iter();
        let own = joint.filter(|one| next_lists(&self.view, one)[0].contains(&node));
        own.map(|one| one.partition).collect()
    }

    fn report(&self, node: NodeId) -> CopiesOver {
        let disk = self.disk(node);
        let is_over = |at: &u32| match self.copies.get(&(node, *at)) {
            Some(bytes) => *bytes == self.partition_bytes[*at as usize],
            // A node that stays has always missed some writes.
            None => self.holds(node, *at) && disk.can_catch_up(),
        };
        let place = |partition| ListPlace {
            partition,
            since: self.view.table.lists_epoch(partition),
        };
        let moves = self.moves_of(node).into_iter();
        CopiesOver {
            over: moves.filter(is_over).map(place).collect(),
            epoch: self.view.ordinal(),
            partitions: PARTITIONS,
            disk: Some(disk),
            ..CopiesOver::default()
        }
    }

    fn apply(&mut self, record: &EpochRecord) {
        self.view = Arc::new(apply(&self.view, record).unwrap());
        for change in &record.lists {
            self.aborts += usize::from(matches!(change, ListChange::Aborted(_)));
            self.copies.retain(|(_, at), _| *at != change.partition());
        }
    }

    fn stream(&mut self) {
        for node in self.view.members.ids().to_vec() {
            let mut headroom = self.disk(node).headroom_bytes();
            for at in self.moves_of(node) {
                if !self.holds(node, at) {
                    let copied = self.copies.entry((node, at)).or_default();
                    let left = self.partition_bytes[at as usize] - *copied;
                    let bytes = left.min(2_000).min(headroom);
                    *copied += bytes;
                    headroom -= bytes;
                }
            }
        }
    }

    fn look(&mut self) -> Option<EpochRecord> {
        let view = Arc::clone(&self.view);
        let change = ChangeId::default();
        let (mut look, mut next) =
            Look::begin(&mut self.controller, Arc::clone(&view), change, self.now_ms);
        loop {
            next = match next {
                Effect::Ask(nodes, question) => {
                    let answer = |node| match question {
                        MetadataQuestion::Copies(_) => MetadataAnswer::Copied(self.report(node)),
                        _ => MetadataAnswer::Holds(view.point()),
                    };
                    let up = nodes.into_iter().filter(|node| *node != DEAD);
                    let answers = up.map(|node| (node, answer(node))).collect();
                    look.handle_answers(&mut self.controller, answers, self.now_ms)
                }
                Effect::Plan(found) => {
                    let over = (&found.done[..], &found.handed[..]);
                    let missing = found.missing(&found.silent);
                    let limits = found.limits(&view);
                    let record = reconcile::follow(&view, change, over, missing, limits);
                    look.handle_plan(record.unwrap())
                }
                Effect::Done(record) => return record,
            };
        }
    }

    /// Runs until the view has not changed for a while. A cycle of aborts never gets there.
    fn settle(&mut self) {
        let mut idle = 0;
        for _ in 0..2_000 {
            self.now_ms += 1_000;
            self.stream();
            match self.look() {
                Some(record) => {
                    self.apply(&record);
                    idle = 0;
                }
                None if idle == 15 => return,
                None => idle += 1,
            }
        }
        panic!("the controller never rests: {} aborts", self.aborts);
    }

    fn join(&mut self, member: &Member) {
        self.sizes.insert(member.id, AMPLE_BYTES);
        self.apply(&propose_join(&self.view, ChangeId::default(), member, None).unwrap());
    }

    fn is_rebuilt(&self) -> bool {
        self.view.member(DEAD).is_none()
    }
}

#[test]
fn a_rebuild_that_does_not_fit_comes_to_rest_and_ends_when_capacity_is_added() {
    for seed in 0..12 {
        let (nodes, zones) = [(4, 1), (5, 5), (6, 3), (7, 1)][seed as usize % 4];
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let mut world = World::new(seed, nodes, zones, |_| rng.random_range(0..18_000));
        world.settle();
        assert!(!world.is_rebuilt(), "seed {seed}");
        assert!(world.view.table.joint.is_empty(), "seed {seed}");
        assert!(world.aborts <= 16 * nodes as usize, "seed {seed}");
        // It is in the dead node's zone.
        world.join(&member(1 + 2 * nodes * zones, zones, 1));
        world.settle();
        assert!(world.is_rebuilt(), "seed {seed}");
    }
}

#[test]
fn a_rebuild_passes_over_a_full_node_and_balances_once_it_has_space() {
    for (nodes, zones) in [(6, 1), (9, 3), (8, 4)] {
        let full = 1 + zones;
        let headroom = |id| if id == full { 0 } else { AMPLE_BYTES };
        let mut world = World::new(1, nodes, zones, headroom);
        let before = world.stored(NodeId(full));
        world.settle();
        assert!(world.is_rebuilt() && world.aborts == 0, "{nodes} nodes");
        assert!(world.stored(NodeId(full)) <= before);
        for partition in (0..PARTITIONS).filter(|_| zones > 1) {
            let lists = current_lists(&world.view, partition);
            let mut used: Vec<_> = lists[0].iter().map(|node| node.0 % zones).collect();
            used.sort_unstable();
            assert!(used.is_sorted_by(|a, b| a < b), "{lists:?}");
        }
        world.sizes.insert(NodeId(full), AMPLE_BYTES);
        world.settle();
        assert!(world.controller.without_room().is_empty());
        assert!(world.stored(NodeId(full)) > before);
    }
}

#[test]
fn a_node_that_cannot_even_catch_up_is_relieved_by_new_capacity() {
    let mut world = World::new(1, 4, 1, |_| AMPLE_BYTES);
    let full = NodeId(2);
    world.sizes.insert(full, world.stored(full) + 100);
    world.settle();
    assert!(!world.is_rebuilt());
    world.join(&member(5, 1, 2));
    world.join(&member(6, 1, 2));
    world.settle();
    assert!(world.is_rebuilt());
    assert!(world.disk(full).headroom_bytes() > 0);
}
