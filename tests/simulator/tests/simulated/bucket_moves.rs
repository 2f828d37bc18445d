//! Seeded simulations in which buckets move during crashes, cuts, joins and purging.

use annulet_simulator::seeds::Seeds;
use annulet_simulator::sim::{Coverage, Fault, Options};

const SEEDS: Seeds = Seeds {
    test: "bucket_moves::moving_buckets_keep_every_guarantee",
    options: Options {
        traced: false,
        fault: Fault::None,
        elastic: true,
        two_versions: false,
        batches: false,
        repair: true,
        size_limits: false,
        regions: false,
        bucket_moves: true,
        locks: false,
    },
    count: 600,
    covered: 16,
    missing: Coverage::missing_of_bucket_moves,
};

#[test]
fn moving_buckets_keep_every_guarantee() {
    SEEDS.run();
}
