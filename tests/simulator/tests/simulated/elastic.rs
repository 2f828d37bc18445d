//! Seeded whole-cluster simulations with membership changes and disk loss. `SEEDS=n` runs n seeds,
//! and `SEED=n` replays one and prints its trace.

use annulet_simulator::seeds::{Seeds, long};
use annulet_simulator::sim::{Coverage, Options, run};
use annulet_simulator::tier::by_tier;

const SEEDS: Seeds = Seeds {
    test: "elastic::members_that_come_and_go_lose_nothing",
    options: Options {
        elastic: true,
        ..Options::PLAIN
    },
    count: long::MEMBERS,
    covered: 500,
    missing: Coverage::missing_of_members,
};

#[test]
fn members_that_come_and_go_lose_nothing() {
    SEEDS.run();
}

#[test]
fn rebalances_resume_once_full_disks_are_enlarged() {
    let seeds = Seeds {
        test: "elastic::rebalances_resume_once_full_disks_are_enlarged",
        options: Options {
            sized_disks: true,
            ..SEEDS.options
        },
        count: 200,
        covered: 40,
        missing: Coverage::missing_of_space,
    };
    seeds.run();
}

#[test]
fn bucket_moves_resume_once_full_disks_are_enlarged() {
    let seeds = Seeds {
        test: "elastic::bucket_moves_resume_once_full_disks_are_enlarged",
        options: Options {
            sized_disks: true,
            repair: true,
            bucket_moves: true,
            ..SEEDS.options
        },
        count: 40,
        covered: 8,
        missing: |_| Vec::new(),
    };
    seeds.run();
}

#[test]
fn put_keeps_its_order_despite_a_concurrent_touch_by_its_client() {
    let violation = run(108_298_320, SEEDS.options).err();
    assert_eq!(violation.map(|violation| violation.oracle), None);
}

/// Mixed versions occur during a rolling upgrade.
#[test]
fn mixed_versions_do_not_change_an_elastic_run() {
    for seed in 0..by_tier(10, 50) {
        let hash = |two_versions| {
            let options = Options {
                two_versions,
                ..SEEDS.options
            };
            run(seed, options).expect("no invariant is violated").hash
        };
        assert_eq!(hash(false), hash(true), "seed {seed}");
    }
}

#[test]
fn seed_with_membership_changes_replays_exactly() {
    SEEDS.check_determinism(&[1, 17, 400]);
}
