//! Whole clusters from seeds, with anti-entropy, crash recovery and purging.

use annulet_simulator::seeds::Seeds;
use annulet_simulator::sim::{Coverage, Fault, Options};

const SEEDS: Seeds = Seeds {
    test: "repair::replicas_converge_recover_and_purge",
    options: Options {
        traced: false,
        fault: Fault::None,
        elastic: false,
        two_versions: false,
        batches: false,
        repair: true,
    },
    count: 5_000,
    covered: 200,
    missing: Coverage::missing_of_repair,
};

#[test]
fn replicas_converge_recover_and_purge() {
    SEEDS.run();
}

#[test]
fn a_seed_with_repair_replays_exactly() {
    SEEDS.tell_twice(&[1, 17]);
}
