//! Closing waits for hints and former replicas.

use super::*;
use crate::hints::replay::Replayer;
use crate::hints::store::Tally;
use crate::rebalance::ownership::RangeOwnership;
use crate::repair::anti_entropy::holders::Holders;
use crate::repair::former;
use crate::storage::Change::Delete;
use crate::testing::{many, opened};
use annulet_protocol::message::{Hint, Refusal};
use annulet_protocol::repair::status::PurgeDelayCause as Cause;
use annulet_protocol::view::MemberState;

const KEY: (u32, &str) = (LWW, "k");

impl Cluster {
    /// A cluster with one tombstone to purge.
    fn with_tombstone() -> Self {
        let mut cluster = Self::new();
        cluster.put(&REPLICAS, (LWW, "dead"), None, None);
        cluster
    }

    /// Leaves a hint for node 1 on node 4.
    fn hint(&self, write: Write) -> Option<RefusalKind> {
        let hint = Hint {
            bucket: write.bucket,
            key: write.key,
            targets: vec![NodeId(1)],
            source: Source::FirstHand,
            record: write.record,
        };
        refusal(&self.send(4, Operation::Hint(hint)))
    }

    fn deliver(&mut self, id: u64) {
        let mut replayer = Replayer::default();
        for target in Tally::of(&self.nodes[&id].store)
            .unwrap()
            .waiting
            .into_keys()
        {
            let batch = replayer
                .next_batch(&self.nodes[&id].store, &self.view, NodeId(id), target)
                .unwrap();
            let operations = batch.items.iter().map(|item| item.operation.clone());
            let answers = self.ask(target.0, operations.collect());
            let tasks = replayer.handle_answers(&batch, answers.as_deref(), 0, 0);
            self.decide(
                id,
                &tasks.into_iter().map(Mutation::Task).collect::<Vec<_>>(),
            );
        }
    }

    fn install(&mut self, view: View) {
        for (id, node) in &self.nodes {
            let mut notes = RangeOwnership::between(&self.view, &view, NodeId(*id)).notes();
            notes.extend(former::notes(&self.view, &view, NodeId(*id)));
            node.store.write(notes).unwrap();
        }
        self.view = view;
    }

    /// Moves the partition to these nodes, of which the last is new. Nothing is streamed.
    fn move_to(&mut self, ids: [u64; 3]) {
        self.install(opened(&self.view, &ids.map(|id| id as u32 - 1)));
        self.inherit(ids[2]);
        let mut view = self.view.clone();
        view.epoch += 1;
        view.table.settle(0, true, view.epoch);
        self.install(view);
    }

    fn end_drain(&self, id: u64) {
        let store = &self.nodes[&id].store;
        let lost = RangeOwnership::load(store).unwrap().lost;
        let notes = lost
            .iter()
            .map(|lost| Delete(Family::Notes, lost.lost_note()));
        store.write(notes.collect()).unwrap();
    }

    /// Adds members that replicate nothing.
    fn grow(&mut self, count: u64) {
        self.view.members = many(count, self.view.buckets.to_vec()).members;
        self.nodes.extend((5..=count).map(|id| (id, Node::new(id))));
    }
}

#[test]
fn purging_waits_for_a_member_that_is_down_and_then_for_its_older_hints() {
    let mut cluster = Cluster::new();
    let write = cluster.put(&[], KEY, Some("v"), None);
    assert_eq!(cluster.hint(write), None);
    let mut assign = cluster.assign_dot_to(&Siblings::default(), "v");
    assign.replicas = vec![NodeId(1)];
    assert_eq!(
        refusal(&cluster.send(4, Operation::AssignDot(assign))),
        None
    );
    cluster.put(&REPLICAS, (LWW, "dead"), None, None);
    cluster.assign_dot(1, &Siblings::default(), "dead");
    cluster.merge(1, Source::FirstHand, &cluster.siblings(1).context());
    for (is_up, cause) in [(false, Cause::MemberUnreachable), (true, Cause::Hints)] {
        cluster.node(4).is_up = is_up;
        cluster.run_past_grace();
        assert_eq!(cluster.delays(1), [(cause, Some(4)); 2]);
    }
    cluster.deliver(4);
    cluster.run_past_grace();
    assert_eq!((cluster.stored(), cluster.delays(1)), ([2; 3], vec![]));
    assert_eq!(cluster.value(3, KEY), Some(text("v")));
    assert_eq!(values(&cluster.siblings(3)), [text("v")]);
}

#[test]
fn a_hint_that_is_newer_than_the_tombstone_or_from_the_future_does_not_delay_it() {
    for ahead_ms in [1, 86_400_000] {
        let mut cluster = Cluster::with_tombstone();
        cluster.now_ms += ahead_ms;
        let write = cluster.put(&[], KEY, Some("v"), None);
        assert_eq!(cluster.hint(write), None);
        cluster.now_ms -= ahead_ms;
        cluster.run_past_grace();
        assert_eq!(cluster.stored(), [0; 3]);
        assert!(cluster.marks(1, LWW).closed.millis() < cluster.now_ms - GRACE_MS);
        cluster.deliver(4);
        assert_eq!(cluster.value(1, KEY), Some(text("v")));
    }
}

#[test]
fn more_hints_than_one_answer_reads_count_as_old() {
    let mut cluster = Cluster::with_tombstone();
    for number in 0..300 {
        let write = cluster.put(&[], (LWW, &number.to_string()), Some("v"), None);
        assert_eq!(cluster.hint(write), None);
    }
    cluster.run_past_grace();
    assert_eq!(cluster.delays(1), [(Cause::Hints, Some(4))]);
}

#[test]
fn a_write_that_may_be_closed_already_is_not_acknowledged_as_a_hint() {
    let mut cluster = Cluster::new();
    let write = cluster.put(&[], KEY, Some("v"), None);
    let mut assign = cluster.assign_dot_to(&Siblings::default(), "v");
    assign.replicas = vec![NodeId(1)];
    cluster.now_ms += GRACE_MS;
    let refusals = [
        cluster.hint(write),
        refusal(&cluster.send(4, Operation::AssignDot(assign))),
    ];
    assert_eq!(refusals, [Some(RefusalKind::SkewedClock); 2]);
}

#[test]
fn a_replica_acknowledges_a_write_that_may_be_closed_elsewhere_only_if_it_has_it() {
    let mut cluster = Cluster::new();
    let write = Operation::Write(cluster.put(&[1], KEY, Some("v"), None));
    let assign = Operation::AssignDot(cluster.assign_dot_to(&Siblings::default(), "v"));
    assert_eq!(refusal(&cluster.send(1, assign.clone())), None);
    cluster.now_ms += GRACE_MS;
    for operation in [write, assign] {
        let refusals = [1, 2].map(|id| refusal(&cluster.send(id, operation.clone())));
        assert_eq!(refusals, [None, Some(RefusalKind::SkewedClock)]);
    }
}

#[test]
fn down_node_delays_lww_but_not_strong_purging_until_marked_lost() {
    let mut cluster = Cluster::with_tombstone();
    cluster.accept(&REPLICAS, None, None);
    cluster.node(4).is_up = false;
    cluster.run_past_grace();
    assert_eq!(cluster.stored(), [1; 3]);
    let mut members = cluster.view.members.to_vec();
    members[3].state = MemberState::Lost;
    cluster.view.members = members.into();
    cluster.run(30);
    assert_eq!(cluster.stored(), [0; 3]);
}

#[test]
fn an_older_version_delays_purging_and_no_replica_joins_its_round() {
    let mut cluster = Cluster::with_tombstone();
    let begun = Marks {
        closed: cluster.stamp(),
        ..Marks::default()
    };
    let old = cluster.node(3);
    old.is_outdated = true;
    old.marks
        .set(LWW, KeyHash::token_range(0, 1), begun, &mut Vec::new());
    cluster.run_past_grace();
    assert_eq!(cluster.marks(1, LWW), Marks::default());
    assert_eq!(cluster.delays(1), [(Cause::Outdated, Some(3))]);
    cluster.node(3).is_outdated = false;
    cluster.run(30);
    assert_eq!(cluster.stored(), [0; 3]);
}

#[test]
fn an_unrelated_member_delays_purging_only_up_to_16_nodes() {
    for (count, stored) in [(16, 1), (17, 0)] {
        let mut cluster = Cluster::with_tombstone();
        cluster.grow(count);
        cluster.node(count).is_up = false;
        cluster.run_past_grace();
        assert_eq!(cluster.stored(), [stored; 3]);
    }
}

#[test]
fn a_large_cluster_waits_for_a_former_replica_after_all_its_peers_were_replaced() {
    let mut cluster = Cluster::new();
    cluster.grow(20);
    cluster.node(1).is_up = false;
    for ids in [[2, 3, 4], [3, 4, 5], [4, 5, 6], [5, 6, 7]] {
        cluster.move_to(ids);
    }
    (2..=4).for_each(|id| cluster.end_drain(id));
    cluster.put(&[5, 6, 7], KEY, None, None);
    cluster.restart(7, None);
    for (is_up, cause) in [(false, Cause::MemberUnreachable), (true, Cause::Draining)] {
        cluster.node(1).is_up = is_up;
        cluster.run_past_grace();
        assert_eq!(cluster.delays(7), [(cause, Some(1))]);
    }
    cluster.end_drain(1);
    cluster.run(30);
    assert_eq!(cluster.nodes[&7].store.entries(Family::Records), []);
    for node in cluster.nodes.values() {
        assert_eq!(former::load(&node.store).unwrap(), []);
    }
}

#[test]
fn large_cluster_cycle_asks_a_bounded_number_of_nodes_and_rotates_ranges() {
    let view = many(200, vec![Bucket::new(LWW, "b")]);
    let node = Node::new(1);
    let ranges = (0..100).map(|number| RangeId::from((LWW, 10 * number)));
    let mut holders = Holders::default();
    holders.end_cycle(ranges.map(|range| (range, None)).collect(), 1_024);
    let mut asked = BTreeMap::<RangeId, BTreeSet<NodeId>>::new();
    for _ in 0..100 {
        let Some(Action::Ask(requests)) = holders.ask(Scope::Region, &node.local(&view, 0), 40)
        else {
            panic!("no request although ranges are waiting");
        };
        assert!(requests.len() < 40 + 3 + 8);
        for (holder, operations) in requests {
            let [Operation::Repair(RepairQuestion::Pending(question))] = &operations[..] else {
                panic!("unexpected {operations:?}");
            };
            for range in &question.ranges {
                asked.entry(*range).or_default().insert(holder);
            }
        }
    }
    assert_eq!(asked.len(), 100);
    // The node sends no request to itself.
    assert!(asked.values().all(|nodes| (10..=11).contains(&nodes.len())));
}

#[test]
fn a_node_that_lacks_the_epoch_of_the_question_does_not_answer() {
    let cluster = Cluster::new();
    let node = &cluster.nodes[&4];
    let context = node.context(&cluster.view, 0);
    let epoch = cluster.view.ordinal() + 1;
    let asked = annulet_protocol::repair::Ranges {
        partitions: 1,
        ranges: Vec::new(),
    };
    let answer = node.replica.pending(&node.store, context, epoch, &asked);
    assert!(matches!(
        answer,
        Err(Refusal {
            kind: RefusalKind::Behind,
            ..
        })
    ));
}

#[test]
fn a_node_that_regains_a_range_keeps_a_new_sibling_and_a_delete_beside_an_old_sibling() {
    for deletes in [false, true] {
        let mut cluster = Cluster::new();
        cluster.assign_dot(3, &Siblings::default(), "first");
        let first = cluster.siblings(3).context();
        cluster.assign_dot(3, &Siblings::default(), "second");
        cluster.run(10);
        let begun = Marks {
            closed: cluster.stamp(),
            ..Marks::default()
        };
        for id in REPLICAS {
            cluster.node(id).marks.set(
                SIBLINGS,
                KeyHash::token_range(0, 1),
                begun,
                &mut Vec::new(),
            );
        }
        cluster.now_ms += GRACE_MS;
        if deletes {
            cluster.merge(3, Source::FirstHand, &first);
        } else {
            cluster.assign_dot(3, &Siblings::default(), "third");
        }
        let expected = values(&cluster.siblings(3));
        assert_ne!(values(&cluster.siblings(1)), expected);
        cluster.move_to([1, 2, 4]);
        cluster.install(opened(&cluster.view, &[0, 1, 2]));
        cluster.inherit(3);
        cluster.deliver(3);
        assert_eq!(values(&cluster.siblings(1)), expected);
    }
}
