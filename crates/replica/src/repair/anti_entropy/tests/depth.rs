//! Leaves grow in number with their range, so a repair reads the same at any size.

use super::*;
use crate::fair::Priority;
use crate::repair::fingerprints::Sizing;
use crate::workers::checkpoint::Checkpointer;
use crate::workers::tests::{node, settings};
use crate::workers::{self, Outcome, Runner, Shared};

/// About one record for each leaf.
const SMALL_LEAVES: Sizing = Sizing {
    piece_bytes: 128 << 10,
};

impl Cluster {
    fn add_keys(&mut self, numbers: std::ops::Range<usize>) {
        for number in numbers {
            self.put(&REPLICAS, (LWW, &number.to_string()), Some("value"), None);
        }
    }

    fn depth(&self, id: u64) -> u8 {
        let totals = self.nodes[&id].fingerprints.totals(1, (LWW, 0).into());
        totals.unwrap().depth
    }

    /// Runs a node's checkpointer until it pauses, and returns the priority of each scan.
    fn resize(&mut self, id: u64, runner: &mut Runner<Checkpointer>) -> Vec<Option<Priority>> {
        self.now_ms += 1_000;
        self.maintain(id, Maintenance::Checkpoint);
        let shared = Shared::default();
        let settings = settings();
        let mut priorities = Vec::new();
        let mut outcomes = Vec::new();
        loop {
            let local = self.nodes[&id].local(&self.view, self.now_ms);
            let mut plan = runner.turn(&node(local, &shared, &settings), outcomes);
            let Some((job, workers::Action::Maintain(work, priority))) = plan.actions.pop() else {
                return priorities;
            };
            priorities.extend(job.map(|_| priority));
            outcomes = vec![(job, Outcome::Maintained(self.maintain(id, work)))];
        }
    }

    fn set_sizing(&mut self, id: u64, sizing: Sizing) {
        self.node(id).fingerprints.set_sizing(sizing);
        let mut runner = checkpointer();
        while !self.resize(id, &mut runner).is_empty() {}
    }
}

fn checkpointer() -> Runner<Checkpointer> {
    Runner::new(Checkpointer::default(), &settings(), 0)
}

fn filled(count: usize) -> Cluster {
    let mut cluster = Cluster::new();
    cluster.run(5);
    cluster.add_keys(0..count);
    cluster
}

/// The bytes that are listed to find 50 writes that node 3 has missed.
fn catch_up(cluster: &mut Cluster) -> u64 {
    let value = format!("{:05}", cluster.sequence);
    for number in 0..50 {
        cluster.put(&[1, 2], (LWW, &number.to_string()), Some(&value), None);
    }
    // Alone, because its peers would list the same leaves if their turn came first.
    cluster.now_ms += INTERVAL_MS;
    cluster.work(3);
    for number in 0..50 {
        assert_eq!(
            cluster.value(3, (LWW, &number.to_string())),
            Some(text(&value))
        );
    }
    let questions = std::mem::take(&mut cluster.questions).into_iter();
    let answers = questions.map(|question| cluster.send(1, Operation::Repair(question)));
    let read = answers.map(|answer| match answer {
        Answer::Repair(RepairAnswer::Listed(listed)) => u64::from(listed.read_bytes),
        _ => 0,
    });
    read.sum()
}

#[test]
fn a_missed_write_costs_the_same_reads_in_a_range_of_sixteen_times_the_size() {
    let small = catch_up(&mut filled(1_100));
    let mut cluster = filled(16 * 1_100);
    assert!(catch_up(&mut cluster) > 5 * small);
    for id in REPLICAS {
        cluster.set_sizing(id, SMALL_LEAVES);
    }
    let large = catch_up(&mut cluster);
    assert!(large < small * 3 / 2, "{large} against {small}");
}

#[test]
fn replicas_of_any_depths_converge_and_purge() {
    for depths in [[0, 3, 7], [7, 2, 0], [5, 6, 11], [11, 11, 10]] {
        let mut cluster = filled(1_000);
        for (id, depth) in REPLICAS.into_iter().zip(depths) {
            let piece_bytes = SMALL_LEAVES.piece_bytes >> depth;
            cluster.set_sizing(id, Sizing { piece_bytes });
        }
        assert_eq!(REPLICAS.map(|id| cluster.depth(id)), depths);
        catch_up(&mut cluster);
        for number in 0..90 {
            cluster.put(&[1 + number % 3], (LWW, &number.to_string()), None, None);
        }
        cluster.run_past_grace();
        assert_eq!(cluster.stored(), [910; 3], "{depths:?}");
    }
}

#[test]
fn a_peer_that_loses_its_depth_during_a_comparison_does_not_count_as_pulled() {
    let mut cluster = filled(5_000);
    for id in REPLICAS {
        cluster.set_sizing(id, SMALL_LEAVES);
    }
    cluster.put(&[1], (LWW, "0"), None, None);
    let began_ms = cluster.now_ms;
    let mut logic = std::mem::take(&mut cluster.node(2).logic);
    while let Action::Ask(requests) = logic.next(
        Scope::Region,
        &cluster.nodes[&2].local(&cluster.view, began_ms),
    ) {
        for (peer, operations) in requests {
            let answers = cluster.ask(peer.0, operations);
            let local = cluster.nodes[&2].local(&cluster.view, began_ms);
            logic.handle_answers(Scope::Region, &local, peer, answers);
        }
        cluster.set_sizing(1, Sizing::default());
    }
    let lags = logic.report(NodeId(2), began_ms).lags;
    let pulled = lags.iter().filter(|lag| lag.compared && lag.lag_ms == 0);
    assert_eq!(Vec::from_iter(pulled.map(|lag| lag.peer.0)), [3]);
    cluster.node(2).logic = logic;
    cluster.run(10);
    assert_eq!(cluster.value(2, (LWW, "0")), None);
}

#[test]
fn writes_pay_for_resizing_their_range() {
    let mut cluster = filled(2_000);
    cluster.node(1).fingerprints.set_sizing(SMALL_LEAVES);
    let mut runner = checkpointer();
    assert_eq!(cluster.resize(1, &mut runner), []);
    cluster.add_keys(2_000..3_000);
    assert_eq!(cluster.resize(1, &mut runner), [Some(Priority::Normal); 3]);
    assert_eq!(cluster.depth(1), 2);
    assert_eq!(cluster.resize(1, &mut runner), []);
}

#[test]
fn a_range_that_was_loaded_with_too_few_leaves_is_resized_within_the_budget() {
    let mut cluster = filled(3_000);
    cluster.restart(1, None);
    cluster.node(1).fingerprints.set_sizing(SMALL_LEAVES);
    let mut runner = checkpointer();
    for depth in [0, 0, 2] {
        assert_eq!(cluster.resize(1, &mut runner), [None]);
        assert_eq!(cluster.depth(1), depth);
    }
    assert_eq!(cluster.resize(1, &mut runner), []);
}
