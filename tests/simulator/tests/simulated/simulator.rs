//! Seeded whole-cluster simulations. `SEEDS=n` runs n seeds, and `SEED=n` replays one and prints
//! its trace.

use annulet_simulator::seeds::{Seeds, long};
use annulet_simulator::sim::{Coverage, Options, run};
use annulet_simulator::tier::by_tier;

const SEEDS: Seeds = Seeds {
    test: "simulator::seeds_keep_every_promise",
    options: Options::PLAIN,
    count: long::PLAIN,
    covered: 1_000,
    missing: Coverage::missing,
};

#[test]
fn seeds_keep_every_promise() {
    SEEDS.run_with_pins(&[1_371]);
}

#[test]
fn a_former_replica_need_not_hand_off_a_corrupt_value() {
    let violation = run(752_782_442, SEEDS.options).err();
    assert_eq!(violation.map(|violation| violation.detail), None);
}

#[test]
fn a_sibling_that_a_full_forwarding_queue_drops_need_only_reach_its_region() {
    for seed in [22_811_874, 22_814_027] {
        let violation = run(seed, SEEDS.options).err();
        assert_eq!(violation.map(|violation| violation.detail), None);
    }
}

#[test]
fn seed_replays_exactly() {
    SEEDS.check_determinism(&[1, 17, 400, 1_234]);
}

#[test]
fn mixed_versions_do_not_change_a_run() {
    for seed in 0..by_tier(10, 50) {
        let two = Options {
            two_versions: true,
            ..SEEDS.options
        };
        let [one, two] =
            [SEEDS.options, two].map(|options| run(seed, options).expect("no violation"));
        assert_eq!(one.hash, two.hash, "seed {seed}");
    }
}
