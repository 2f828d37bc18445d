//! Purging follows the writes, unless an operator has set the budget.

use super::*;
use crate::fair::{Flow, Priority, Size};
use crate::workers::brake::Hold;
use crate::workers::purge::Purger;
use crate::workers::tests::{node, settings};
use crate::workers::{self, Outcome, Runner, Shared};

impl Cluster {
    /// Writes keys that expire at once.
    fn churn(&mut self, to: &[u64], count: usize) {
        for _ in 0..count {
            let key = self.sequence.to_string();
            self.put(to, (LWW, &key), Some("v"), Some(1));
        }
    }
}

#[test]
fn a_range_that_has_grown_is_purged_beyond_a_budget_that_no_operator_has_set() {
    let stored = |follows_writes| {
        let mut cluster = Cluster::new();
        for id in REPLICAS {
            let budget = &mut cluster.node(id).logic.budget;
            *budget = ReadBudget::new(3_600_000, 0);
            budget.follows_writes = follows_writes;
        }
        for _ in 0..300 {
            cluster.churn(&REPLICAS, 5);
            cluster.run(1);
        }
        cluster.stored()[0] as u64
    };
    let in_grace = 5 * GRACE_MS / 1_000;
    assert!(stored(true) < in_grace * 3 / 2);
    assert!(stored(false) > in_grace * 4);
}

#[test]
fn a_late_scan_of_a_busy_range_removes_all_that_has_become_due_meanwhile() {
    let mut cluster = Cluster::new();
    for id in REPLICAS {
        cluster.node(id).logic.budget.follows_writes = true;
    }
    cluster.run(5);
    cluster.is_purge_stalled = true;
    for _ in 0..300 {
        cluster.churn(&REPLICAS, 5);
        cluster.run(1);
    }
    let scan = Maintenance::Scan {
        partitions: 1,
        ranges: [RangeId::from((LWW, 0))].into(),
    };
    let progress = cluster.maintain(1, scan);
    assert!(progress.purged * 2 > progress.scanned, "{progress:?}");
}

fn tombstone() -> Operation {
    let origin = annulet_protocol::record::Origin {
        stamp: Stamp(1),
        op: Default::default(),
    };
    Operation::Write(annulet_protocol::message::Write {
        bucket: LWW,
        key: "k".into(),
        source: annulet_protocol::message::Source::FirstHand,
        record: annulet_protocol::record::Record::seal(LWW, b"k", origin, None, None),
        gone: false,
        forward: false,
    })
}

#[test]
fn a_paid_step_scans_as_many_records_for_each_write_of_a_turn_at_any_value_size() {
    for bytes in [1, 1_024, 4_096] {
        let mut cluster = Cluster::new();
        let value = "v".repeat(bytes);
        for key in 0..1_000 {
            cluster.put(&[1], (LWW, &key.to_string()), Some(&value), Some(1));
        }
        let turn = Size::new(100, 100 * (bytes + 256));
        let size = Maintenance::step_size(Flow::Bucket(LWW), turn);
        let scan = Maintenance::Scan {
            partitions: 1,
            ranges: [RangeId::from((LWW, 0))].into(),
        };
        let at = cluster.nodes[&1].local(&cluster.view, cluster.now_ms);
        let step = (at.replica).maintain_within(at.store, at.context, at.fingerprints, scan, size);
        assert_eq!(step.unwrap().progress.scanned, 800, "{bytes}");
    }
}

/// Purges a backlog on node 1, while this many keys are written during each step. Returns the
/// priority of each step, and whether writers had to wait.
fn purge(sweep_ms: u64, writes: usize) -> (Vec<Option<Priority>>, bool) {
    let mut cluster = Cluster::new();
    cluster.run(5);
    cluster.churn(&[1], 10_000);
    cluster.now_ms += GRACE_MS;
    let floor = Stamp::at(cluster.now_ms - 1);
    let marks = Marks {
        closed: floor,
        merged: floor,
        floor,
        ..Marks::default()
    };
    let ring = (KeyHash(0), KeyHash(u64::MAX));
    cluster.node(1).marks.set(LWW, ring, marks, &mut Vec::new());
    let shared = Shared::default();
    let mut settings = settings();
    settings.sweep_ms = sweep_ms;
    let due = Due {
        partitions: 1,
        ranges: [RangeId::from((LWW, 0))].into(),
        records: 0,
    };
    *shared.due.lock() = Some(due);
    let mut runner = Runner::new(Purger::default(), &settings, 0);
    let mut outcomes = Vec::new();
    let mut priorities = Vec::new();
    let mut has_waited = false;
    loop {
        let local = cluster.nodes[&1].local(&cluster.view, cluster.now_ms);
        let mut plan = runner.turn(&node(local, &shared, &settings), outcomes);
        let is_growing = shared.admit(&[tombstone()]) == Some(Hold::Purge);
        let Some((job, workers::Action::Maintain(work, priority))) = plan.actions.pop() else {
            assert!(!is_growing, "writers wait although nothing is removable");
            return (priorities, has_waited);
        };
        priorities.push(priority);
        has_waited |= is_growing;
        outcomes = vec![(job, Outcome::Maintained(cluster.maintain(1, work)))];
        // Their keys lie behind the scan or ahead of it, and so lower its yield.
        let is_first = priorities.len() == 1;
        cluster.churn(&[1], if is_first { writes } else { writes.min(200) });
    }
}

#[test]
fn writes_pay_for_steps_that_do_not_yield_to_clients() {
    let yields = Some(Priority::Normal);
    assert_eq!(purge(0, 0), (vec![yields; 10], false));
    let (priorities, has_waited) = purge(0, 200);
    assert!(priorities[1..].iter().all(Option::is_none) && !has_waited);
}

#[test]
fn writers_that_outrun_the_purge_wait_unless_the_budget_is_set() {
    assert!(purge(0, 17_000).1);
    let (priorities, has_waited) = purge(100, 17_000);
    assert!(priorities.iter().all(Option::is_some) && !has_waited);
}
