//! Whole clusters from seeds, with eviction and quotas beside purging, rebalancing and crashes.

use annulet_simulator::seeds::Seeds;
use annulet_simulator::sim::{Coverage, Options, run};

const SEEDS: Seeds = Seeds {
    test: "size_limit::evicting_seeds_keep_every_promise",
    options: Options {
        size_limits: true,
        mixes_features: true,
        ..Options::PLAIN
    },
    count: 1_000,
    covered: 60,
    missing: Coverage::missing_of_size_limits,
};

#[test]
fn evicting_seeds_keep_every_promise() {
    SEEDS.run();
}

/// No other feature, so that pinned seeds keep their runs.
const ALONE: Options = Options {
    repair: true,
    size_limits: true,
    ..Options::PLAIN
};

#[test]
fn write_may_follow_the_expiry_stamp_of_an_eviction_in_the_same_batch() {
    let violation = run(645_650_566, ALONE).err();
    assert_eq!(violation.map(|violation| violation.detail), None);
}

#[cfg(feature = "faults")]
mod faults {
    use super::*;
    use annulet_simulator::sim::detection::candidates;
    use annulet_simulator::sim::{Fault, RepairFault};

    const PINNED: u64 = 780;

    #[test]
    fn dropping_the_record_exposes_an_older_version() {
        let options = Options {
            fault: Fault::Repair(RepairFault::EvictedLocally),
            ..ALONE
        };
        // The search starts at a seed that has detected the fault. An outdated one only costs time.
        let seed = candidates(PINNED, SEEDS.count).into_iter().find(|seed| {
            let violation = run(*seed, options).err();
            violation.is_some_and(|one| one.oracle == "lost" && one.detail.contains("shows Some"))
        });
        println!("detected at seed {}", seed.expect("a seed detects it"));
    }
}
