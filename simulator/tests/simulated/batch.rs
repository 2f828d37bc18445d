//! Whole clusters from seeds in which gets go together with others. `SEEDS=n` runs n of them,
//! `SEED=n` replays one and tells its story.

use annulet_simulator::seeds::Seeds;
use annulet_simulator::sim::{Coverage, Fault, Options};

const SEEDS: Seeds = Seeds {
    test: "batch::gets_that_go_together_keep_every_promise",
    options: Options {
        traced: false,
        fault: Fault::None,
        elastic: false,
        two_versions: false,
        gathers: true,
    },
    count: 800,
    covered: 300,
    missing: Coverage::missing_of_gathered,
};

#[test]
fn gets_that_go_together_keep_every_promise() {
    SEEDS.run();
}

#[test]
fn a_seed_of_gets_that_go_together_tells_the_same_story_twice() {
    SEEDS.tell_twice(&[1, 17, 400]);
}
