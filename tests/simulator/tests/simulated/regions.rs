//! Seeded multi-region simulations, with home regions, forwarding and local moves.

use annulet_simulator::seeds::Seeds;
use annulet_simulator::sim::{Coverage, Options, run};
use annulet_simulator::{tier, wan};

const SEEDS: Seeds = Seeds {
    test: "regions::several_regions_keep_every_promise",
    options: Options {
        regions: true,
        mixes_features: true,
        ..Options::PLAIN
    },
    count: 400,
    covered: 40,
    missing: Coverage::missing_of_regions,
};

#[test]
fn several_regions_keep_every_promise() {
    SEEDS.run();
}

#[test]
fn backlog_drains_once_a_slow_link_has_spare_capacity() {
    let failed = tier::seeds(12, 120).filter_map(|seed| Some((seed, wan::run(seed).err()?)));
    let failed: Vec<_> = failed.take(10).collect();
    assert!(failed.is_empty(), "replay one with SEED=n: {failed:#?}");
}

#[test]
fn rebuild_does_not_wait_for_a_local_source_marked_as_lost() {
    let options = Options {
        repair: true,
        regions: true,
        ..Options::PLAIN
    };
    let violation = run(108_298_501, options).err();
    assert_eq!(violation.map(|violation| violation.oracle), None);
}
