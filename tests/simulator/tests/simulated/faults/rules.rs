//! Injected protocol faults. Each must be detected, which proves that the oracles can fail.

use annulet_coordinator::client::Fault as Client;
use annulet_replica::metadata::Fault as MetadataFault;
use annulet_replica::rules::Fault as Replica;
use annulet_simulator::sim::Fault;
use annulet_simulator::sim::detection::{assert_detected, assert_detected_with_batches};

#[test]
fn acknowledging_before_the_sync_is_detected() {
    assert_detected(
        23_000_000_000_028,
        Fault::Replica(Replica::AckBeforeSync),
        &["lost", "monotonic", "resurrected"],
    );
}

#[test]
fn reading_unsynced_data_is_detected() {
    assert_detected(
        353_000_000_003_285,
        Fault::Replica(Replica::ReadsPassTheGate),
        &["monotonic", "resurrected"],
    );
}

#[test]
fn accepting_far_future_timestamps_is_detected() {
    assert_detected(1, Fault::Replica(Replica::SkewAccepted), &["skew"]);
}

#[test]
fn delete_without_a_tombstone_is_detected() {
    let oracles = ["resurrected", "lost", "monotonic", "convergence"];
    assert_detected(1, Fault::Replica(Replica::TombstoneDropped), &oracles);
}

#[test]
fn overwriting_a_newer_record_is_detected() {
    let oracles = ["lost", "monotonic", "resurrected", "convergence"];
    assert_detected(2, Fault::Replica(Replica::StaleOverwrites), &oracles);
}

#[test]
fn serving_requests_from_a_stale_epoch_is_detected() {
    assert_detected(
        4_000_000_000_000,
        Fault::Replica(Replica::Unfenced),
        &["probe", "lost", "monotonic"],
    );
}

#[test]
fn merging_corrupt_records_is_detected() {
    assert_detected(
        1,
        Fault::Replica(Replica::ChecksumIgnored),
        &["probe", "phantom"],
    );
}

#[test]
fn accepting_writes_on_a_full_disk_is_detected() {
    assert_detected(
        2_000_000_000_005,
        Fault::Replica(Replica::FullDiskIgnored),
        &["full"],
    );
}

#[test]
fn acknowledging_a_hint_without_storing_it_is_detected() {
    let oracles = ["handed-over"];
    assert_detected(
        45_000_000_002_980,
        Fault::Replica(Replica::HintsForgotten),
        &oracles,
    );
}

#[test]
fn touch_that_overrides_a_later_touch_is_detected() {
    let oracles = ["lost", "monotonic", "convergence"];
    assert_detected(
        173_000_000_000_429,
        Fault::Replica(Replica::TouchRewinds),
        &oracles,
    );
}

#[test]
fn restamping_a_put_above_its_own_delete_is_detected() {
    assert_detected(
        35_000_000_000_001,
        Fault::Client(Client::RestampedBlindly),
        &["resurrected"],
    );
}

#[test]
fn counting_hints_towards_a_strict_quorum_is_detected() {
    assert_detected(1, Fault::Client(Client::HintsCounted), &["quorum"]);
}

#[test]
fn value_returned_with_another_records_header_is_detected() {
    assert_detected(
        86_000_000_000_199,
        Fault::Client(Client::DigestTrusted),
        &["phantom"],
    );
}

#[test]
fn scanning_past_a_truncated_reply_is_detected() {
    let oracles = ["lost", "monotonic", "phantom"];
    assert_detected(
        3_000_000_000_266,
        Fault::Client(Client::CutIgnored),
        &oracles,
    );
}

#[test]
fn stale_read_in_a_session_is_detected() {
    assert_detected(
        40_000_000_000_674,
        Fault::Client(Client::SessionIgnored),
        &["session"],
    );
}

#[test]
fn scan_that_ignores_its_session_is_detected() {
    assert_detected(12_000_000_000_007, Fault::ScanAlone, &["session"]);
}

#[test]
fn reusing_an_actor_id_after_a_restart_is_detected() {
    assert_detected(7_000_000_001_049, Fault::IncarnationKept, &["dropped"]);
}

#[test]
fn new_dot_for_a_late_retry_of_an_overwritten_put_is_detected() {
    assert_detected(
        10_000_000_000_668,
        Fault::Replica(Replica::LateDotAssigned),
        &["resurrected"],
    );
}

#[test]
fn merge_that_ignores_the_base_is_detected() {
    let oracles = ["resurrected", "convergence"];
    assert_detected(
        122_000_000_000_830,
        Fault::Replica(Replica::BaseIgnored),
        &oracles,
    );
}

#[test]
fn retrying_a_put_under_a_new_op_id_is_detected() {
    assert_detected(
        8_000_000_000_006,
        Fault::Client(Client::OpIdForgotten),
        &["twice"],
    );
}

#[test]
fn replicating_a_sibling_without_its_record_is_detected() {
    assert_detected(4, Fault::Client(Client::DotAlone), &["dropped", "lost"]);
}

#[test]
fn context_that_covers_unseen_siblings_is_detected() {
    assert_detected(
        1_000_000_000_009,
        Fault::Client(Client::SiblingsHidden),
        &["dropped", "lost"],
    );
}

#[test]
fn skipping_read_repair_is_detected() {
    assert_detected(
        7,
        Fault::Client(Client::RepairOff),
        &["monotonic", "resurrected", "convergence"],
    );
}

#[test]
fn read_repair_of_too_few_replicas_is_detected() {
    assert_detected(
        220_000_000_004_081,
        Fault::Client(Client::RepairOfWrites),
        &["monotonic", "resurrected"],
    );
}

#[test]
fn returning_before_read_repair_completes_is_detected() {
    assert_detected(
        37_000_000_000_002,
        Fault::Client(Client::RepairNotAwaited),
        &["monotonic", "resurrected"],
    );
}

#[test]
fn returning_expired_values_is_detected() {
    assert_detected(
        2_000_000_000_001,
        Fault::Client(Client::ExpiryIgnored),
        &["expired"],
    );
}

#[test]
fn counting_a_replica_twice_is_detected() {
    assert_detected(
        2,
        Fault::Client(Client::DuplicateCounted),
        &["quorum", "lost"],
    );
}

#[test]
fn quorum_that_mixes_two_epochs_is_detected() {
    assert_detected(2, Fault::Client(Client::EpochsMixed), &["quorum"]);
}

#[test]
fn joint_read_of_only_the_new_replicas_is_detected() {
    let oracles = ["monotonic", "resurrected", "dropped", "newcomer"];
    assert_detected(
        36_000_000_000_000,
        Fault::Client(Client::NextListsRead),
        &oracles,
    );
}

#[test]
fn single_replica_read_from_a_future_replica_is_detected() {
    let oracles = ["newcomer", "lost", "monotonic", "resurrected"];
    assert_detected(
        24_000_000_001_481,
        Fault::Client(Client::NewcomerAlone),
        &oracles,
    );
}

#[test]
fn joint_write_to_only_the_old_replicas_is_detected() {
    let oracles = ["monotonic", "resurrected", "lost", "linearizable"];
    assert_detected(
        837_000_000_003_688,
        Fault::Client(Client::CurrentListsWritten),
        &oracles,
    );
}

#[test]
fn write_falsely_reported_as_not_applied_is_detected() {
    assert_detected(
        5_000_000_000_025,
        Fault::Client(Client::OutcomeGuessed),
        &["not-applied"],
    );
}

#[test]
fn client_that_returns_corrupt_values_is_detected() {
    assert_detected(
        344_000_000_002_827,
        Fault::Client(Client::ChecksumIgnored),
        &["phantom"],
    );
}

#[test]
fn losing_metadata_votes_in_a_crash_is_detected() {
    let oracles = ["promise", "agreement"];
    assert_detected(
        4_000_000_000_381,
        Fault::Metadata(MetadataFault::VotesForgotten),
        &oracles,
    );
}

#[test]
fn accepting_an_epoch_below_the_promised_ballot_is_detected() {
    let oracles = ["promise", "agreement"];
    assert_detected(
        3_000_000_000_072,
        Fault::Metadata(MetadataFault::AcceptsBelowPromises),
        &oracles,
    );
}

#[test]
fn applying_an_epoch_before_its_voters_hold_it_is_detected() {
    assert_detected(
        7,
        Fault::Metadata(MetadataFault::ActsUnsettled),
        &["settled"],
    );
}

#[test]
fn accepting_a_proposal_below_the_promised_ballot_is_detected() {
    assert_detected(
        5_000_000_000_000,
        Fault::Replica(Replica::AcceptUnpromised),
        STRONG,
    );
}

#[test]
fn losing_paxos_promises_in_a_crash_is_detected() {
    assert_detected(
        178_000_000_000_958,
        Fault::Replica(Replica::PromisesForgotten),
        STRONG,
    );
}

#[test]
fn strong_read_that_ignores_a_round_in_progress_is_detected() {
    assert_detected(
        35_000_000_000_570,
        Fault::Client(Client::PromisesIgnored),
        STRONG,
    );
}

#[test]
fn mistaking_a_promise_for_a_reservation_is_detected() {
    assert_detected(98, Fault::Client(Client::ReservationStretched), STRONG);
}

#[test]
fn using_a_reserved_ballot_too_early_is_detected() {
    assert_detected(
        263_000_000_000_519,
        Fault::Client(Client::ReservedEarly),
        STRONG,
    );
}

#[test]
fn checking_the_condition_before_the_op_id_is_detected() {
    assert_detected(3, Fault::Client(Client::ConditionFirst), STRONG);
}

#[test]
fn reporting_an_uncommitted_expiry_is_detected() {
    assert_detected(
        9_000_000_000_021,
        Fault::Client(Client::ExpiryUnsettled),
        &["expired"],
    );
}

#[test]
fn strong_read_of_uncommitted_state_is_detected() {
    assert_detected(
        7_000_000_000_046,
        Fault::Client(Client::ReadUnsettled),
        STRONG,
    );
}

#[test]
fn committing_a_round_on_one_acceptance_is_detected() {
    assert_detected(
        25_000_000_000_004,
        Fault::Client(Client::OneAccepts),
        STRONG,
    );
}

#[test]
fn proposal_falsely_reported_as_not_applied_is_detected() {
    assert_detected(
        468_000_000_000_226,
        Fault::Client(Client::ProposalForgotten),
        STRONG,
    );
}

/// The oracles that detect faults in `strong` buckets.
const STRONG: &[&str] = &["linearizable", "monotonic", "not-applied", "twice"];

#[test]
fn batched_read_that_trusts_the_first_replica_is_detected() {
    let oracles = ["lost", "monotonic", "resurrected"];
    assert_detected_with_batches(
        18_000_000_000_027,
        Fault::Client(Client::HeadsNotCompared),
        &oracles,
    );
}

#[test]
fn sharing_one_reply_among_bundled_writes_is_detected() {
    assert_detected_with_batches(
        5_000_000_000_091,
        Fault::Client(Client::BundleReplyShared),
        &["quorum"],
    );
}

#[test]
fn batched_strong_read_that_ignores_a_round_in_progress_is_detected() {
    assert_detected_with_batches(98, Fault::Batches(Client::PromisesIgnored), STRONG);
}

#[test]
fn batched_strong_read_of_an_uncommitted_expiry_is_detected() {
    assert_detected_with_batches(12, Fault::Batches(Client::ExpiryUnsettled), &["expired"]);
}

#[test]
fn page_that_ignores_a_round_in_progress_is_detected() {
    assert_detected(
        284_000_000_000_573,
        Fault::Pages(Client::PromisesIgnored),
        STRONG,
    );
}

#[test]
fn page_with_an_uncommitted_expiry_is_detected() {
    assert_detected(
        59_000_000_000_195,
        Fault::Pages(Client::ExpiryUnsettled),
        &["expired"],
    );
}
