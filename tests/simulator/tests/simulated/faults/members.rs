//! Injected faults in joining, decommissioning and replacing nodes. Each must be detected.

use annulet_replica::rebalance::stream::Fault as Copy;
use annulet_simulator::sim::detection::{LOST, assert_detected_with_members};
use annulet_simulator::sim::{Fault, ListsFault};

#[test]
fn joining_node_that_streams_from_one_replica_is_detected() {
    assert_detected_with_members(144_000_000_000_471, Fault::Copy(Copy::OneCopy), LOST);
}

#[test]
fn empty_node_that_returns_under_its_old_id_is_detected() {
    assert_detected_with_members(
        12_000_000_000_005,
        Fault::Lists(ListsFault::EmptyReturns),
        LOST,
    );
}

#[test]
fn serving_from_a_rolled_back_disk_is_detected() {
    assert_detected_with_members(
        220_000_000_002_704,
        Fault::Lists(ListsFault::OldReturns),
        LOST,
    );
}

#[test]
fn closing_a_move_to_a_joining_node_early_is_detected() {
    assert_detected_with_members(
        331_000_000_000_667,
        Fault::Lists(ListsFault::ClosedEarly),
        LOST,
    );
}

#[test]
fn removing_a_node_before_it_has_drained_is_detected() {
    assert_detected_with_members(
        139_000_000_000_588,
        Fault::Lists(ListsFault::GoneEarly),
        &["carried"],
    );
}

#[test]
fn decommissioning_node_that_drops_undrained_data_is_detected() {
    assert_detected_with_members(
        107_000_000_000_118,
        Fault::Lists(ListsFault::DroppedEarly),
        &["carried"],
    );
}
