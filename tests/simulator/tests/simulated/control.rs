//! The control plane: automatic removal under failures, and the measurements of `make scale` at a
//! size that a test can afford.

use annulet_ring::placement::planner::partitions_for;
use annulet_simulator::control::removal::{self, Fault, Seen};
use annulet_simulator::control::{Costs, REPLICAS, Shape, anti_entropy, figures, rebuild};
use annulet_simulator::pins::check_pin;
use annulet_simulator::tier;

const SHORT: u64 = 200;
const COSTS: Costs = Costs {
    apply_ms: 10,
    plan_ms: 10,
};

#[test]
fn dead_nodes_are_removed_and_no_others() {
    let seeds = tier::seeds(SHORT, 5_000);
    let is_enough = seeds.end - seeds.start >= SHORT;
    let mut seen = Seen::new();
    for seed in seeds {
        let run = removal::run(seed, None);
        seen.extend(run.unwrap_or_else(|why| panic!("SEED={seed} SEEDS=1: {why:?}")));
    }
    let required = "removed voter_removed left two_controllers flap jump waiting maintenance \
                    settling too_many_unreachable zone_unreachable too_few_zones no_space";
    let missing: Vec<_> = required.split(' ').filter(|n| !seen.contains(n)).collect();
    assert!(!is_enough || missing.is_empty(), "never seen: {missing:?}");
}

#[test]
fn injected_faults_in_automatic_removal_are_detected() {
    for (fault, oracle, pinned) in [
        (Fault::OneWitness, "early", 13),
        (Fault::FlapsAddUp, "early", 1),
        (Fault::JumpsCount, "early", 46),
        (Fault::ShareIgnored, "outage", 0),
        (Fault::OutageForgotten, "settled", 3),
        (Fault::MaintenanceIgnored, "maintenance", 0),
        (Fault::SpaceIgnored, "space", 2),
    ] {
        let notices = |seed: &u64| {
            let run = removal::run(*seed, Some(fault));
            run.is_err_and(|violation| violation.oracle == oracle)
        };
        let seed = (pinned..pinned + 1_000).find(notices);
        let seed = seed.unwrap_or_else(|| panic!("{fault:?} was not detected"));
        check_pin(&format!("{fault:?}"), pinned, seed);
        assert_eq!(removal::run(seed, None).err(), None, "without {fault:?}");
    }
}

fn shape(nodes: usize, partitions: u32) -> Shape {
    Shape {
        nodes,
        regions: 3,
        zones: 4,
        partitions,
    }
}

#[test]
fn the_traffic_of_a_node_does_not_grow_with_the_cluster() {
    let measure = |nodes, loss| figures::measure(&shape(nodes, 1_024).view(), loss, COSTS);
    let small = measure(300, 0.0);
    let large = measure(3_000, 0.0);
    assert!(large.traffic.median < 1.1 * small.traffic.median);
    assert!(large.traffic.most < 1.2 * small.traffic.most);
    assert_eq!(large.missed, 0.0);
    // Heartbeats alone would take several intervals of 5 s.
    assert!(large.epoch.most < 2.0, "{large:?}");
    assert!(measure(1_000, 0.25).epoch.most < 10.0);

    let at_rest = |nodes| anti_entropy::at_rest(&shape(nodes, partitions_for(nodes, 3)).view());
    let small = at_rest(120);
    let large = at_rest(1_200);
    assert!(large.peers.median > 3.0 * small.peers.median);
    assert!(large.traffic.median < 1.1 * small.traffic.median);
}

#[test]
fn a_rebuild_finishes_with_and_without_message_loss() {
    let view = shape(120, partitions_for(120, REPLICAS) / 4).view();
    for loss in [0.0, 0.25] {
        let scenario = rebuild::Scenario {
            dead: 2,
            loss,
            gossip_ms: 1_000,
            costs: COSTS,
            plans_max: 10_000,
        };
        let rebuilt = rebuild::measure(&view, scenario);
        assert!(rebuilt.replicas > 0);
        assert_eq!(rebuilt.rebuilt, rebuilt.replicas, "{loss}");
    }
}
