//! Tests of membership commands.

use super::*;
use annulet_protocol::members::{LeaveMember, MemberCommand, SetListLength, SetMember};
use annulet_protocol::metadata::{MemberChange, MemberSettings};
use annulet_protocol::view::Member;
use std::assert_matches;

const CHANGE: ChangeId = ChangeId([7; 16]);

fn made(view: &View, command: &MemberCommand) -> View {
    let record = propose_member(view, CHANGE, command, &[]).unwrap();
    assert_eq!(record.change, CHANGE);
    apply(view, &record).unwrap()
}

fn leave(id: NodeId) -> MemberCommand {
    MemberCommand::Leave(LeaveMember { id })
}

fn newcomer(id: u64) -> Member {
    Member {
        id: NodeId(id),
        address: format!("new-{id}:7400"),
        capacity: 2,
        zone: "z".into(),
        region: String::new(),
        state: MemberState::Active,
    }
}

#[test]
fn decommission_removes_a_voter_but_leaves_the_table_unchanged() {
    let view = first(4);
    let voter = view.tip.keepers[0];
    let after = made(&view, &leave(voter));
    assert_eq!(after.member(voter).unwrap().state, MemberState::Leaving);
    assert!(!after.tip.keepers.contains(&voter));
    assert_eq!(after.table.regions, view.table.regions);
    let again = propose_member(&after, CHANGE, &leave(voter), &[]);
    assert_matches!(again, Err(Rejection::Conflict(_)));
    let stranger = propose_member(&view, CHANGE, &leave(NodeId(99)), &[]);
    assert_matches!(stranger, Err(Rejection::Conflict(_)));
}

#[test]
fn a_decommission_can_be_cancelled_unless_the_node_is_lost_or_its_address_is_taken() {
    let view = first(4);
    let member = view.members[0].clone();
    let id = member.id;
    let cancel = MemberCommand::CancelLeave(LeaveMember { id });
    let leaving = made(&view, &leave(id));
    assert_eq!(made(&leaving, &cancel).member(id), Some(&member));

    let lost = made(&leaving, &MemberCommand::AcceptLoss(LeaveMember { id }));
    let successor = Member {
        address: member.address,
        ..newcomer(9)
    };
    let join = propose_join(&leaving, CHANGE, &successor, Some(id)).unwrap();
    let replaced = apply(&leaving, &join).unwrap();
    for (view, expected) in [
        (view, "not leaving"),
        (lost, "loss was accepted"),
        (replaced, "has its address"),
    ] {
        let refused = propose_member(&view, CHANGE, &cancel, &[]).unwrap_err();
        assert!(refused.to_string().contains(expected), "{refused}");
    }
}

#[test]
fn last_active_node_cannot_be_decommissioned() {
    let mut view = first(4);
    let ids: Vec<_> = view.members.iter().map(|member| member.id).collect();
    let (last, others) = ids.split_last().unwrap();
    for id in others {
        view = made(&view, &leave(*id));
    }
    let refused = propose_member(&view, CHANGE, &leave(*last), &[]);
    assert_matches!(refused, Err(Rejection::Invalid(_)));
}

#[test]
fn member_update_keeps_omitted_settings() {
    let view = first(4);
    let before = view.members[1].clone();
    let set = SetMember {
        id: before.id,
        capacity: Some(7),
        ..SetMember::default()
    };
    let after = made(&view, &MemberCommand::Set(set.clone()));
    let expected = Member {
        capacity: 7,
        ..before.clone()
    };
    assert_eq!(after.members[1], expected);
    let none = SetMember {
        capacity: Some(0),
        ..set
    };
    let refused = propose_member(&view, CHANGE, &MemberCommand::Set(none), &[]);
    assert_matches!(refused, Err(Rejection::Invalid(_)));
}

#[test]
fn list_length_can_change_but_not_below_a_replication_factor() {
    let set = |length| MemberCommand::ListLength(SetListLength { length });
    let refused =
        |view: &View, command: &MemberCommand| match propose_member(view, CHANGE, command, &[])
            .unwrap_err()
        {
            Rejection::Invalid(why) => why,
            other => panic!("{other:?}"),
        };
    let view = first(4);
    let of_five = Bucket {
        replicas: 5,
        ..Bucket::new(0, "five")
    };
    let create = BucketCommand::Create(of_five.into());
    let why = propose(&view, CHANGE, &create).unwrap_err().to_string();
    assert!(why.contains("annulet cluster set --list-length 5"), "{why}");

    let longer = made(&view, &set(5));
    assert_eq!(longer.table.list_length, 5);
    assert_eq!(longer.members, view.members);
    assert_eq!(longer.tip.keepers, view.tip.keepers);
    let record = propose(&longer, CHANGE, &create).unwrap();
    let with_five = apply(&longer, &record).unwrap();
    assert!(refused(&with_five, &set(4)).contains("`five` has 5 replicas"));
    assert!(refused(&with_five, &set(8)).contains("1 to 7"));
    assert!(refused(&view, &set(0)).contains("1 to 7"));
    assert_eq!(made(&longer, &set(3)).table, view.table);
}

#[test]
fn unknown_member_command_is_refused() {
    let refused = propose_member(&first(3), CHANGE, &MemberCommand::Unknown, &[]);
    let why = refused.unwrap_err().to_string();
    assert!(why.contains("version does not support"), "{why}");
}

#[test]
fn joining_node_is_activated_only_once_it_holds_the_view() {
    let view = first(4);
    let joined = made(&view, &MemberCommand::Join(newcomer(50)));
    assert_eq!(
        joined.member(NodeId(50)).unwrap().state,
        MemberState::Joining
    );
    assert_eq!(activate(&joined, CHANGE, &[]), None);
    let known = view.members[0].id;
    assert_eq!(
        activate(&joined, CHANGE, &[known]),
        None,
        "the node is already active"
    );
    let record = activate(&joined, CHANGE, &[NodeId(50)]).unwrap();
    let set = MemberChange::Set(MemberSettings {
        id: NodeId(50),
        address: "new-50:7400".into(),
        capacity: 2,
        zone: "z".into(),
        state: MemberState::Active,
    });
    assert_eq!(record.members, [set]);
    let active = apply(&joined, &record).unwrap();
    assert_eq!(active.tip.keepers, joined.tip.keepers);
    for twice in [
        newcomer(50),
        Member {
            id: NodeId(51),
            ..newcomer(50)
        },
    ] {
        let refused = propose_member(&joined, CHANGE, &MemberCommand::Join(twice), &[]);
        assert_matches!(refused, Err(Rejection::Conflict(_)));
    }
}

#[test]
fn node_without_a_region_cannot_join_a_cluster_with_regions() {
    let unnamed = first(3);
    let mut view = unnamed.clone();
    let members = view.members.iter_mut();
    members.for_each(|member| member.region = "eu".into());
    view.table.regions[0].region = "eu".into();
    let refused = propose_join(&view, CHANGE, &newcomer(50), None);
    let why = refused.unwrap_err().to_string();
    assert!(why.contains("`region`") && why.contains("eu"), "{why}");
    // A named region may be new, even beside unnamed nodes. This is how a second region is added.
    let named = |region: &str| Member {
        region: region.into(),
        ..newcomer(50)
    };
    for (view, region) in [(&view, "eu"), (&view, "us"), (&unnamed, "us")] {
        let joined = propose_join(view, CHANGE, &named(region), None);
        assert!(joined.is_ok(), "{joined:?}");
    }
}

#[test]
fn accepted_loss_is_permanent_and_refused_for_the_last_node() {
    let view = first(3);
    let id = view.members[0].id;
    let lost = MemberCommand::AcceptLoss(LeaveMember { id });
    let leaving = made(&view, &MemberCommand::Leave(LeaveMember { id }));
    for before in [&view, &leaving] {
        let after = made(before, &lost);
        assert_eq!(after.members[0].state, MemberState::Lost);
        assert!(
            !after.tip.keepers.contains(&id),
            "the lost node is still a voter"
        );
        for again in [&lost, &MemberCommand::Leave(LeaveMember { id })] {
            let refused = propose_member(&after, CHANGE, again, &[]);
            assert_matches!(refused, Err(Rejection::Conflict(_)));
        }
        let set = SetMember {
            id,
            capacity: Some(7),
            ..SetMember::default()
        };
        let set = made(&after, &MemberCommand::Set(set));
        assert_eq!(set.members[0].state, MemberState::Lost);
        let back = EpochRecord {
            number: after.epoch + 1,
            before: after.tip.hash,
            members: vec![MemberChange::Set(MemberSettings {
                id,
                address: "host:1".into(),
                capacity: 1,
                zone: String::new(),
                state: MemberState::Active,
            })],
            ..EpochRecord::default()
        };
        assert!(apply(&after, &back).is_err(), "a lost node was reactivated");
    }
    let alone = first(1);
    let id = alone.members[0].id;
    let lost = MemberCommand::AcceptLoss(LeaveMember { id });
    let refused = propose_member(&alone, CHANGE, &lost, &[]);
    assert_matches!(refused, Err(Rejection::Invalid(_)));
}

#[test]
fn joining_node_may_reuse_only_the_address_of_the_node_it_replaces() {
    let view = first(3);
    let old = view.members[0].clone();
    let new = Member {
        id: NodeId(50),
        ..old.clone()
    };
    let other = view.members[1].id;
    for replaces in [None, Some(other), Some(NodeId(77))] {
        let refused = propose_join(&view, CHANGE, &new, replaces);
        assert!(
            matches!(refused, Err(Rejection::Conflict(_))),
            "{replaces:?}: {refused:?}"
        );
    }
    let record = propose_join(&view, CHANGE, &new, Some(old.id)).unwrap();
    let joined = apply(&view, &record).unwrap();
    let state = |id| joined.member(id).map(|member| member.state);
    assert_eq!(state(new.id), Some(MemberState::Joining));
    assert_eq!(
        state(old.id),
        Some(MemberState::Active),
        "the replaced node should stay active for now"
    );
}

#[test]
fn address_can_be_reused_by_a_second_replacement() {
    let lost = first(3).members[0].clone();
    let joins = |view: &View, id, replaces| {
        let new = Member {
            id: NodeId(id),
            ..lost.clone()
        };
        propose_join(view, CHANGE, &new, Some(replaces))
    };
    let second = NodeId(50);
    let record = joins(&first(3), second.0, lost.id).unwrap();
    let view = apply(&first(3), &record).unwrap();
    // The replacement is lost as well, before the first node has been removed.
    for replaces in [lost.id, second] {
        let refused = joins(&view, 60, replaces);
        assert!(
            matches!(refused, Err(Rejection::Conflict(_))),
            "the other node with this address is not leaving: {refused:?}"
        );
    }
    let view = made(&view, &leave(lost.id));
    assert!(
        joins(&view, 60, lost.id).is_err(),
        "the first replacement may still be running"
    );
    let record = joins(&view, 60, second).unwrap();
    assert!(apply(&view, &record).unwrap().member(NodeId(60)).is_some());
}
