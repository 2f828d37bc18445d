//! Seeded whole-cluster simulations with anti-entropy, crash recovery and purging, and with any
//! other features that the seed draws.

use annulet_simulator::seeds::{Seeds, long};
use annulet_simulator::sim::directed::{self, purging, recovery};
use annulet_simulator::sim::{Coverage, Fault, Options};

const SEEDS: Seeds = Seeds {
    test: "repair::replicas_converge_recover_and_purge",
    options: Options {
        mixes_features: true,
        ..Options::PLAIN
    },
    count: long::REPAIR,
    covered: 200,
    missing: Coverage::missing_of_repair,
};

#[test]
fn replicas_converge_recover_and_purge() {
    SEEDS.run_with_pins(&[322, 670]);
}

#[test]
fn directed_scenarios_violate_no_invariant() {
    let scripts = [
        purging::a_replica_lags,
        purging::a_delete_reaches_an_open_replica,
        purging::a_delete_arrives_below_the_floor,
        purging::a_purged_value_arrives_after_a_restart,
        purging::a_purged_value_is_renewed,
        purging::an_expired_value_is_renewed,
        purging::a_purged_value_reaches_a_future_replica,
        purging::a_former_replica_drains_a_purged_value,
        purging::a_former_replica_regains_a_purged_value,
        recovery::a_log_is_torn,
        recovery::a_record_is_corrupt,
        recovery::a_record_is_corrupted_during_its_write,
        recovery::an_old_record_is_corrupt,
        recovery::a_tombstone_is_purged_during_its_restore,
        recovery::a_vote_is_torn,
        purging::a_tombstone_is_written_back_before_the_merge,
        purging::a_transfer_outlasts_a_purge,
    ];
    let mut failed = Vec::new();
    for (index, script) in scripts.into_iter().enumerate() {
        if let Err(violation) = directed::run(script, Fault::None) {
            println!("{}", violation.trace.join("\n"));
            failed.push(format!(
                "script {index}: {}: {}",
                violation.oracle, violation.detail
            ));
        }
    }
    assert!(failed.is_empty(), "{failed:#?}");
}

#[test]
fn a_seed_with_repair_replays_exactly() {
    SEEDS.check_determinism(&[1, 17]);
}

#[cfg(feature = "faults")]
mod faults {
    use annulet_coordinator::client::Fault::ConditionFirst;
    use annulet_simulator::sim::Fault;
    use annulet_simulator::sim::detection::assert_detected_with_repair;

    #[test]
    fn applying_an_increment_twice_is_detected() {
        assert_detected_with_repair(
            1_000_000_000_621,
            Fault::Client(ConditionFirst),
            &["increment"],
        );
    }
}
