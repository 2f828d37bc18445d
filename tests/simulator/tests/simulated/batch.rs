//! Seeded whole-cluster simulations with batched gets and writes.

use annulet_simulator::seeds::{Seeds, long};
use annulet_simulator::sim::{Coverage, Options};

const SEEDS: Seeds = Seeds {
    test: "batch::batches_keep_every_promise",
    options: Options {
        batches: true,
        ..Options::PLAIN
    },
    count: long::BATCHES,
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
