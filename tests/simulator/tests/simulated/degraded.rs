//! Calls avoid a replica that is down, slow, frozen or stuttering, and do not spin beside it.

use annulet_simulator::sim::directed::degraded::{Cost, Lag, Workload, measure};

/// The cost of each kind of call, with each replica as the faulty one.
fn costs(lag: Option<Lag>) -> impl Iterator<Item = (Workload, Cost)> {
    use Workload::{Get, Put, SiblingsPut, StrongGet, StrongPut};
    let workloads = [Get, Put, StrongGet, StrongPut, SiblingsPut].into_iter();
    workloads.flat_map(move |workload| {
        (0..3).map(move |replica| match measure(workload, replica, lag) {
            Ok(cost) => (workload, cost),
            Err(failed) => panic!("{workload:?}: {}: {}", failed.oracle, failed.detail),
        })
    })
}

#[test]
fn calls_avoid_a_lagging_replica() {
    for lag in [Lag::Slow, Lag::Frozen, Lag::Stuttering] {
        for (workload, cost) in costs(Some(lag)) {
            let late = cost.latencies_us.iter().filter(|us| **us > 10_000);
            let late: Vec<_> = late.collect();
            // A dot is never hedged, so one put finds out about each pause.
            let allowed = if workload == Workload::SiblingsPut {
                3
            } else {
                0
            };
            assert!(late.len() <= allowed, "{lag:?}, {workload:?}: {late:?}");
        }
    }
}

#[test]
fn a_node_that_is_down_costs_few_wakeups_and_messages() {
    for (workload, cost) in costs(None) {
        // A write also stores a hint, and a strong put has two phases.
        let messages = match workload {
            Workload::Get | Workload::StrongGet => 2.1,
            Workload::Put | Workload::SiblingsPut => 4.1,
            Workload::StrongPut => 5.1,
        };
        let is_cheap = cost.wakeups <= 0.1 && cost.messages <= messages;
        assert!(
            is_cheap,
            "{workload:?}: {}, {}",
            cost.wakeups, cost.messages
        );
        assert!(cost.latencies_us.iter().all(|us| *us < 10_000), "{cost:?}");
    }
}
