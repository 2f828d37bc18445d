//! Whole clusters from seeds whose members come and go, and lose their disks. `SEEDS=n` runs n of
//! them, `SEED=n` replays one and tells its story.

use annulet_simulator::seeds::Seeds;
use annulet_simulator::sim::{Coverage, Fault, Options, run};
use annulet_simulator::tier::by_tier;

const SEEDS: Seeds = Seeds {
    test: "elastic::members_that_come_and_go_lose_nothing",
    options: Options {
        traced: false,
        fault: Fault::None,
        elastic: true,
        two_versions: false,
        batches: false,
        repair: false,
        size_limits: false,
        regions: false,
    },
    count: 1_600,
    covered: 500,
    missing: Coverage::missing_of_members,
};

#[test]
fn members_that_come_and_go_lose_nothing() {
    SEEDS.run();
}

#[test]
fn a_put_keeps_its_order_although_its_client_touches_the_key_meanwhile() {
    let violation = run(108_298_320, SEEDS.options).err();
    assert_eq!(violation.map(|violation| violation.oracle), None);
}

/// As while servers are replaced by those of the next version.
#[test]
fn members_of_two_versions_do_what_those_of_one_do() {
    for seed in 0..by_tier(10, 50) {
        let hash = |two_versions| {
            let options = Options {
                two_versions,
                ..SEEDS.options
            };
            run(seed, options).expect("it keeps every promise").hash
        };
        assert_eq!(hash(false), hash(true), "seed {seed}");
    }
}

#[test]
fn a_seed_of_members_tells_the_same_story_twice() {
    SEEDS.tell_twice(&[1, 17, 400]);
}
