//! Rules of how members come, go and are replaced, broken on purpose. Each must be noticed.

use annulet_replica::rebalance::stream::Fault as Copy;
use annulet_simulator::sim::noticed::{LOST, noticed_among_members};
use annulet_simulator::sim::{Fault, ListsFault};

#[test]
fn a_newcomer_that_copies_from_one_owner_only_is_noticed() {
    noticed_among_members(1_533, Fault::Copy(Copy::OneCopy), LOST);
}

#[test]
fn a_server_that_comes_back_empty_under_its_old_id_is_noticed() {
    noticed_among_members(5, Fault::Lists(ListsFault::EmptyReturns), LOST);
}

#[test]
fn an_old_copy_of_a_disk_that_is_taken_for_the_newest_is_noticed() {
    noticed_among_members(2_704, Fault::Lists(ListsFault::OldReturns), LOST);
}

#[test]
fn a_move_to_a_newcomer_that_is_closed_early_is_noticed() {
    noticed_among_members(323, Fault::Lists(ListsFault::ClosedEarly), LOST);
}

#[test]
fn a_member_that_is_gone_before_it_has_handed_over_is_noticed() {
    noticed_among_members(588, Fault::Lists(ListsFault::GoneEarly), &["carried"]);
}

#[test]
fn what_a_leaving_member_drops_without_another_look_is_noticed() {
    noticed_among_members(118, Fault::Lists(ListsFault::DroppedEarly), &["carried"]);
}

#[test]
fn a_fence_that_a_crash_takes_away_is_noticed() {
    noticed_among_members(4_243, Fault::Lists(ListsFault::FenceForgotten), LOST);
}
