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
    count: 600,
    covered: 60,
    missing: Coverage::missing_of_size_limits,
};

#[test]
fn evicting_seeds_keep_every_promise() {
    SEEDS.run_with_pins(&[92, 126]);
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
#[test]
fn dropping_the_record_exposes_an_older_version() {
    use annulet_simulator::sim::directed::{self, eviction::an_evicted_value_has_an_older_copy};
    use annulet_simulator::sim::{Fault, RepairFault};

    let violation = |fault| directed::run(an_evicted_value_has_an_older_copy, fault).err();
    assert_eq!(violation(Fault::None).map(|one| one.detail), None);
    let found = violation(Fault::Repair(RepairFault::EvictedLocally)).expect("it is detected");
    assert_eq!(found.oracle, "lost", "{}", found.detail);
    assert!(found.detail.contains("shows Some"), "{}", found.detail);
}
