//! Whole clusters from seeds, with eviction and quotas beside purging, rebalancing and crashes.

use annulet_simulator::seeds::Seeds;
use annulet_simulator::sim::{Coverage, Fault, Options};

const SEEDS: Seeds = Seeds {
    test: "size_limit::evicting_seeds_keep_every_promise",
    options: Options {
        traced: false,
        fault: Fault::None,
        elastic: false,
        two_versions: false,
        batches: false,
        repair: true,
        size_limits: true,
        regions: false,
        bucket_moves: false,
        locks: false,
    },
    count: 1_000,
    covered: 60,
    missing: Coverage::missing_of_size_limits,
};

#[test]
fn evicting_seeds_keep_every_promise() {
    SEEDS.run_with_pins(&[92, 645_650_566]);
}

#[cfg(feature = "faults")]
mod faults {
    use super::*;
    use annulet_simulator::sim::{RepairFault, run};

    const PINNED: u64 = 446;

    #[test]
    fn dropping_the_record_exposes_an_older_version() {
        let options = Options {
            fault: Fault::Repair(RepairFault::EvictedLocally),
            ..SEEDS.options
        };
        // The search starts at a seed that has detected the fault. An outdated one only costs time.
        let seed = (PINNED..SEEDS.count).chain(0..PINNED).find(|seed| {
            let violation = run(*seed, options).err();
            violation.is_some_and(|one| one.oracle == "lost" && one.detail.contains("shows Some"))
        });
        println!("detected at seed {}", seed.expect("a seed detects it"));
    }
}
