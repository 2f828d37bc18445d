//! Whole clusters from seeds, in which applications take locks beside the other workload.

use annulet_simulator::seeds::Seeds;
use annulet_simulator::sim::{Contention, Coverage, Options, hold_beside_rivals};
use annulet_simulator::tier;

const SEEDS: Seeds = Seeds {
    test: "locks::locking_seeds_keep_every_promise",
    options: Options {
        repair: true,
        locks: true,
        ..Options::PLAIN
    },
    count: 200,
    covered: 12,
    missing: Coverage::missing_of_locks,
};

#[test]
fn locking_seeds_keep_every_promise() {
    SEEDS.run_with_pins(&[38, 91, 13, 17, 27, 44, 93, 15]);
}

/// A renewal has less time than the wait for a silent node's queue. On the slower machines, rivals
/// that wrote in every attempt would leave it no gap between their rounds.
#[test]
fn a_contended_lock_survives_a_silent_replica() {
    for step_us_max in [500, 15_000] {
        let contention = Contention {
            ttl_ms: 1_100,
            step_us_max,
            traced: tier::number("SEED").is_some(),
        };
        for seed in tier::seeds(9, 150) {
            if let Err(violation) = hold_beside_rivals(seed, contention) {
                println!("{}", violation.trace.join("\n"));
                panic!("seed {seed} with {contention:?}: {}", violation.detail);
            }
        }
    }
}

#[cfg(feature = "faults")]
mod faults {
    use super::*;
    use annulet_coordinator::client::Fault as Client;
    use annulet_simulator::pins::check_pin;
    use annulet_simulator::sim::{Fault, run};

    /// The search starts at a seed that has detected the fault. An outdated one only costs time.
    fn check(pinned: u64, fault: Client, oracle: &str) {
        let options = Options {
            fault: Fault::Client(fault),
            repair: false,
            ..SEEDS.options
        };
        let mut seeds = (pinned..SEEDS.count).chain(0..pinned);
        let seed = seeds.find(|seed| run(*seed, options).is_err_and(|one| one.oracle == oracle));
        check_pin(&format!("{fault:?}"), pinned, seed.expect("it is detected"));
    }

    #[test]
    fn unconditional_renewal_makes_two_holders() {
        check(101, Client::LockRenewedBlindly, "exclusion");
    }

    #[test]
    fn unconditional_release_makes_two_holders() {
        check(1, Client::LockReleasedBlindly, "exclusion");
    }

    #[test]
    fn adopting_another_claim_repeats_a_token() {
        check(20, Client::LockShared, "fencing");
    }

    #[test]
    fn claim_without_a_ttl_blocks_all_later_calls() {
        check(1, Client::LockWithoutTtl, "lock-progress");
    }

    #[test]
    fn disowning_an_unconfirmed_write_strands_its_claim() {
        check(1, Client::LockDisowned, "lock-freed");
    }
}
