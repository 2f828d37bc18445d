//! Seeded whole-cluster simulations with batched gets and writes.

use annulet_simulator::seeds::Seeds;
use annulet_simulator::sim::{Coverage, Fault, Options};

const SEEDS: Seeds = Seeds {
    test: "batch::batches_keep_every_promise",
    options: Options {
        traced: false,
        fault: Fault::None,
        elastic: false,
        two_versions: false,
        batches: true,
        repair: false,
        size_limits: false,
        regions: false,
        bucket_moves: false,
        locks: false,
    },
    count: 400,
    covered: 300,
    missing: Coverage::missing_of_batches,
};

#[test]
fn batches_keep_every_promise() {
    SEEDS.run();
}

#[test]
fn seed_with_batches_replays_exactly() {
    SEEDS.check_determinism(&[1, 17, 400]);
}
