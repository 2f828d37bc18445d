//! Deliberate faults in anti-entropy, crash recovery and purging.

use annulet_coordinator::client::Fault as Client;
use annulet_replica::metadata::Fault as MetadataFault;
use annulet_replica::rules::Fault as Replica;
use annulet_simulator::sim::detection::assert_detected_with_repair;
use annulet_simulator::sim::directed::{self, Stage, Step, moves, purging, recovery};
use annulet_simulator::sim::{Fault, ListsFault, RepairFault as Repair};

fn assert_detected_in(script: fn(&mut Stage) -> Step, fault: Fault, oracle: &str) {
    if let Err(violation) = directed::run(script, Fault::None) {
        panic!(
            "without a fault: {}: {}",
            violation.oracle, violation.detail
        );
    }
    let Err(violation) = directed::run(script, fault) else {
        panic!("{fault:?} was not detected");
    };
    assert_eq!(violation.oracle, oracle, "{}", violation.detail);
}

#[test]
fn storing_a_write_below_the_closed_mark_is_detected() {
    assert_detected_with_repair(
        1_000_000_000_155,
        Fault::Replica(Replica::ClosedIgnored),
        &["resurrected"],
    );
}

#[test]
fn storing_a_late_hint_is_detected() {
    assert_detected_with_repair(
        12_000_000_000_092,
        Fault::Replica(Replica::LateHintsTaken),
        &["resurrected"],
    );
}

#[test]
fn purged_strong_key_that_looks_unwritten_is_detected() {
    assert_detected_with_repair(
        10_000_000_000_006,
        Fault::Replica(Replica::PurgeForgotten),
        &["not-applied"],
    );
}

#[test]
fn purge_proof_from_only_a_majority_is_detected() {
    let fault = Fault::Replica(Replica::ProvedByMajority);
    assert_detected_in(purging::a_replica_lags, fault, "resurrected");
}

#[test]
fn merging_from_a_replica_that_has_not_closed_is_detected() {
    let fault = Fault::Replica(Replica::SourceOpen);
    assert_detected_in(
        purging::a_delete_reaches_an_open_replica,
        fault,
        "resurrected",
    );
}

#[test]
fn raising_the_floor_unilaterally_is_detected() {
    let fault = Fault::Replica(Replica::FloorAlone);
    assert_detected_in(
        purging::a_delete_reaches_an_open_replica,
        fault,
        "resurrected",
    );
}

#[test]
fn merging_a_late_write_into_an_existing_key_is_detected() {
    let fault = Fault::Repair(Repair::PresentMerged);
    assert_detected_in(
        purging::a_delete_arrives_below_the_floor,
        fault,
        "resurrected",
    );
}

#[test]
fn slow_transfer_that_undoes_a_delete_is_detected() {
    let fault = Fault::Replica(Replica::SourceMarkIgnored);
    assert_detected_in(purging::a_transfer_outlasts_a_purge, fault, "resurrected");
}

#[test]
fn losing_the_closed_mark_in_a_crash_is_detected() {
    let fault = Fault::Replica(Replica::ClosedVolatile);
    assert_detected_in(
        purging::a_purged_value_arrives_after_a_restart,
        fault,
        "resurrected",
    );
}

#[test]
fn renewal_that_resurrects_a_purged_value_is_detected() {
    let fault = Fault::Replica(Replica::JudgedByRenewal);
    assert_detected_in(purging::a_purged_value_is_renewed, fault, "resurrected");
}

#[test]
fn renewing_a_value_that_expired_below_the_closed_mark_is_detected() {
    let fault = Fault::Replica(Replica::ExpiredRenewed);
    assert_detected_in(purging::an_expired_value_is_renewed, fault, "resurrected");
}

#[test]
fn new_replica_that_does_not_inherit_the_marks_is_detected() {
    let fault = Fault::Replica(Replica::MarksNotInherited);
    assert_detected_in(
        purging::a_purged_value_reaches_a_future_replica,
        fault,
        "resurrected",
    );
}

#[test]
fn storing_a_late_drained_record_is_detected() {
    let fault = Fault::Replica(Replica::LateHintsTaken);
    assert_detected_in(
        purging::a_former_replica_drains_a_purged_value,
        fault,
        "resurrected",
    );
}

#[test]
fn keeping_an_old_record_in_a_regained_range_is_detected() {
    let fault = Fault::Replica(Replica::OldRecordsKept);
    assert_detected_in(
        purging::a_former_replica_regains_a_purged_value,
        fault,
        "resurrected",
    );
}

#[test]
fn purging_that_ignores_hints_is_detected() {
    let fault = Fault::Replica(Replica::HintsNotAwaited);
    assert_detected_in(purging::a_hint_outlasts_the_grace, fault, "handed-over");
}

#[test]
fn purging_that_ignores_former_replicas_is_detected() {
    let fault = Fault::Replica(Replica::DrainsNotAwaited);
    assert_detected_in(purging::a_drain_outlasts_the_grace, fault, "carried");
}

#[test]
fn clearing_a_regained_range_before_its_drain_is_detected() {
    let fault = Fault::Lists(ListsFault::EmptiedEarly);
    assert_detected_in(
        purging::a_range_is_regained_before_its_drain,
        fault,
        "carried",
    );
}

#[test]
fn discarding_an_undrained_write_in_a_regained_range_is_detected() {
    let fault = Fault::Replica(Replica::UnseenWritesDiscarded);
    assert_detected_in(
        purging::a_range_is_regained_before_its_drain,
        fault,
        "carried",
    );
}

#[test]
fn serving_before_recovery_completes_is_detected() {
    let fault = Fault::Replica(Replica::UnrecoveredServes);
    assert_detected_in(recovery::a_log_is_torn, fault, "lost");
}

#[test]
fn recovering_from_only_one_replica_is_detected() {
    let fault = Fault::Replica(Replica::RecoveredFromOne);
    assert_detected_in(recovery::a_log_is_torn, fault, "lost");
}

#[test]
fn restoring_from_only_one_replica_is_detected() {
    let fault = Fault::Repair(Repair::RestoredFromOne);
    assert_detected_in(recovery::a_record_is_corrupt, fault, "lost");
}

#[test]
fn counting_a_corrupt_record_as_absent_is_detected() {
    let fault = Fault::Repair(Repair::CorruptCounted);
    assert_detected_in(recovery::a_record_is_corrupt, fault, "lost");
}

#[test]
fn restore_that_ignores_in_flight_writes_is_detected() {
    let fault = Fault::Repair(Repair::RestoredAtOnce);
    assert_detected_in(
        recovery::a_record_is_corrupted_during_its_write,
        fault,
        "lost",
    );
}

#[test]
fn unrestored_corrupt_record_below_the_floor_is_detected() {
    let fault = Fault::Replica(Replica::RestoredAboveFloor);
    assert_detected_in(recovery::an_old_record_is_corrupt, fault, "lost");
}

#[test]
fn restore_that_ignores_the_floor_of_an_absent_key_is_detected() {
    let fault = Fault::Repair(Repair::RestoredBesideAbsent);
    assert_detected_in(
        recovery::a_tombstone_is_purged_during_its_restore,
        fault,
        "resurrected",
    );
}

#[test]
fn metadata_voter_that_recovers_from_too_few_peers_is_detected() {
    let fault = Fault::Metadata(MetadataFault::RecoversEarly);
    assert_detected_in(recovery::a_vote_is_torn, fault, "agreement");
}

#[test]
fn losing_the_epoch_fence_in_a_crash_is_detected() {
    let fault = Fault::Lists(ListsFault::FenceForgotten);
    assert_detected_in(moves::streamed_replicas_restart, fault, "lost");
}

#[test]
fn joint_read_of_only_the_old_replicas_is_detected() {
    let fault = Fault::Client(Client::CurrentListsRead);
    assert_detected_in(
        moves::a_value_is_read_from_the_old_replicas,
        fault,
        "monotonic",
    );
}

#[test]
fn confirming_a_drained_page_before_its_sync_is_detected() {
    let fault = Fault::Replica(Replica::ConfirmedUnsynced);
    assert_detected_in(moves::a_drained_write_is_not_synced, fault, "carried");
}

#[test]
fn taking_an_empty_confirmation_as_equal_is_detected() {
    let fault = Fault::Copy(Replica::EmptyTakenAsEqual);
    assert_detected_in(purging::a_drain_outlasts_the_grace, fault, "carried");
}
