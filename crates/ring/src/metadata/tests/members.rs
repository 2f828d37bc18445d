//! Tests of nodes that join, change and leave, and of preference list changes.

use super::*;
use crate::placement::replicas::ReplicaSet;
use annulet_protocol::hash::KeyHash;
use annulet_protocol::limits::PARTITIONS_MAX;
use annulet_protocol::metadata::{
    ListChange, ListPlace, MemberChange, MemberGone, MemberSettings, NextList, Step,
};

fn newcomer(id: u64) -> Member {
    Member {
        id: NodeId(id),
        address: format!("host-{id}:7400"),
        capacity: 2,
        zone: "z".into(),
        region: String::new(),
        state: MemberState::Joining,
    }
}

fn set(member: &Member, state: MemberState) -> MemberChange {
    MemberChange::Set(MemberSettings {
        id: member.id,
        address: member.address.clone(),
        capacity: member.capacity,
        zone: member.zone.clone(),
        state,
    })
}

fn left(id: u64) -> MemberChange {
    MemberChange::Left(MemberGone { id: NodeId(id) })
}

/// The index of a member, or an out-of-range index for a node that is not one.
fn index(view: &View, id: u64) -> u32 {
    view.place(NodeId(id)).unwrap_or(view.members.len()) as u32
}

/// The step from a partition's preference list in `region` to `replicas`.
fn between(view: &View, region: &str, partition: u32, replicas: &[u64]) -> Option<Step> {
    let mut tables = view.table.regions.iter();
    let table = tables.find(|table| table.region == region);
    let have = table.into_iter().flat_map(|table| table.list(partition));
    let have: Vec<_> = have.map(|index| index as u32).collect();
    let next: Vec<_> = replicas.iter().map(|id| index(view, *id)).collect();
    Step::between(&have, &next)
}

fn takes(partition: u32, region: &str, step: Step) -> ListChange {
    ListChange::Opened(NextList {
        partition,
        region: region.into(),
        step,
    })
}

fn opened(view: &View, partition: u32, replicas: &[u64]) -> ListChange {
    takes(
        partition,
        "",
        between(view, "", partition, replicas).expect("not a single step"),
    )
}

fn place(view: &View, partition: u32) -> ListPlace {
    ListPlace {
        partition,
        since: view.table.lists_epoch(partition),
    }
}

/// The epoch record that follows `view`, modified by `change`.
fn record(view: &View, change: impl FnOnce(&mut EpochRecord)) -> EpochRecord {
    let mut record = EpochRecord {
        number: view.epoch + 1,
        before: view.tip.hash,
        voters: view.tip.keepers.clone(),
        ..EpochRecord::default()
    };
    change(&mut record);
    record
}

fn members(view: &View, changes: &[MemberChange]) -> Result<View, ApplyError> {
    apply(view, &record(view, |r| r.members = changes.to_vec()))
}

fn lists(view: &View, changes: &[ListChange]) -> Result<View, ApplyError> {
    apply(view, &record(view, |r| r.lists = changes.to_vec()))
}

fn why(result: Result<View, ApplyError>) -> String {
    match result {
        Err(ApplyError::Unsound { why, .. }) => why,
        other => panic!("{other:?}"),
    }
}

/// A view of four nodes, of which the second has no partition yet, and the list of partition 0.
fn grown() -> (View, Vec<u64>) {
    let view = first_of(&[10, 30, 40]);
    let view = members(&view, &[MemberChange::Joined(newcomer(20))]).unwrap();
    let view = members(&view, &[set(&newcomer(20), MemberState::Active)]).unwrap();
    let list = list(&view, 0);
    (view, list)
}

fn list(view: &View, partition: u32) -> Vec<u64> {
    let (from, _) = KeyHash::token_range(partition, view.table.partitions);
    let replicas = ReplicaSet::of(view, &view.buckets[0], from);
    let nodes = replicas.regions.iter().flat_map(|list| &list.nodes);
    nodes.map(|node| node.0).collect()
}

#[test]
fn preference_lists_keep_their_nodes_when_member_indices_shift() {
    let (view, _) = grown();
    assert_eq!(view.members.len(), 4);
    let before = first_of(&[10, 30, 40]);
    for partition in 0..4 {
        assert_eq!(list(&view, partition), list(&before, partition));
    }
    assert!(why(members(&view, &[left(30)])).contains("still a replica"));
    assert!(why(members(&view, &[left(50)])).contains("not a member"));
    let view = members(&view, &[left(20)]).unwrap();
    assert_eq!(view.members, before.members);
    assert_eq!(view.table, before.table);
}

#[test]
fn member_state_transitions_are_validated() {
    let view = first_of(&[10, 30, 40]);
    let active = Member {
        state: MemberState::Active,
        ..newcomer(20)
    };
    assert!(why(members(&view, &[MemberChange::Joined(active)])).contains("in state joining"));
    let again = MemberChange::Joined(newcomer(30));
    assert!(why(members(&view, &[again])).contains("join twice"));
    let swap = [left(20), MemberChange::Joined(newcomer(20))];
    let (grown, _) = grown();
    assert!(why(members(&grown, &swap)).contains("join twice"));
    let back = set(&newcomer(20), MemberState::Joining);
    assert!(why(members(&grown, &[back])).contains("already joined"));
    let leaves = set(&grown.members[0], MemberState::Leaving);
    assert!(why(members(&grown, std::slice::from_ref(&leaves))).contains("metadata voter"));
    let without = record(&grown, |record| {
        record.members = vec![leaves];
        record.voters = [20, 30, 40].map(NodeId).to_vec();
    });
    let leaving = apply(&grown, &without).unwrap();
    assert_eq!(leaving.members[0].state, MemberState::Leaving);
    let stays = set(&leaving.members[0], MemberState::Active);
    assert!(members(&leaving, &[stays]).is_ok());
    let nothing = MemberChange::Set(MemberSettings {
        capacity: 0,
        id: NodeId(20),
        address: "h:1".into(),
        zone: String::new(),
        state: MemberState::Active,
    });
    assert!(why(members(&grown, &[nothing])).contains("capacity"));
    assert!(why(members(&grown, &[MemberChange::Unknown])).contains("newer"));
}

#[test]
fn preference_list_changes_through_a_joint_configuration() {
    let (view, before) = grown();
    let next = [before[0], before[1], 20];
    let joint = lists(&view, &[opened(&view, 0, &next)]).unwrap();
    assert_eq!(
        list(&joint, 0),
        before,
        "the list changed before the move finished"
    );
    let (from, _) = KeyHash::token_range(0, 4);
    let replicas = ReplicaSet::of(&joint, &joint.buckets[0], from);
    let to_be = replicas.next.as_ref().expect("the partition is not joint");
    assert_eq!(to_be[0].nodes[..], next.map(NodeId));
    assert_eq!(replicas.epoch, joint.epoch);
    assert!(replicas.contains(NodeId(20)) && replicas.contains(NodeId(before[2])));
    let narrow = Bucket {
        replicas: 2,
        ..joint.buckets[0].clone()
    };
    let narrow = ReplicaSet::of(&joint, &narrow, from);
    assert_eq!(narrow.next, None, "the first two replicas do not change");
    assert!(!narrow.contains(NodeId(20)));
    let (other, _) = KeyHash::token_range(1, 4);
    let others = ReplicaSet::of(&joint, &joint.buckets[0], other);
    assert_eq!(
        (others.next, others.epoch),
        (None, 1),
        "another partition changed"
    );
    let closed = lists(&joint, &[ListChange::Closed(place(&joint, 0))]).unwrap();
    assert_eq!(list(&closed, 0), next);
    assert!(closed.table.joint.is_empty());
    let aborted = lists(&joint, &[ListChange::Aborted(place(&joint, 0))]).unwrap();
    assert_eq!((list(&aborted, 0), aborted.table.joint.len()), (before, 0));
    assert!(aborted.table.lists_epoch(0) > joint.table.lists_epoch(0));
}

#[test]
fn close_of_an_earlier_move_does_not_apply_to_a_later_one() {
    let (view, before) = grown();
    let joint = lists(&view, &[opened(&view, 0, &[before[0], before[1], 20])]).unwrap();
    let old = place(&joint, 0);
    let aimed = lists(&joint, &[opened(&joint, 0, &[before[0], 20, before[2]])]).unwrap();
    let late = lists(&aimed, &[ListChange::Closed(old)]);
    assert!(why(late).contains("no longer"));
    assert!(lists(&aimed, &[ListChange::Closed(place(&aimed, 0))]).is_ok());
    assert!(why(lists(&view, &[ListChange::Closed(place(&view, 0))])).contains("no longer"));
}

#[test]
fn a_move_that_breaks_a_rule_is_refused() {
    let (view, before) = grown();
    let open = |step| why(lists(&view, &[takes(0, "", step)]));
    let same = Step::Swapped {
        position: 1,
        with: 1,
    };
    assert!(open(same).contains("already has that preference list"));
    let two = between(&view, "", 0, &[20, before[2], before[0]]);
    assert_eq!(two, None, "two changes in a prefix are not a single step");
    let last = |id| Step::Replaced {
        position: 2,
        replica: index(&view, id),
    };
    assert!(open(last(50)).contains("not a member"));
    assert!(open(last(before[1])).contains("invalid next preference list"));
    assert!(open(Step::Removed { position: 3 }).contains("no such position"));
    assert!(why(lists(&view, &[takes(4, "", last(20))])).contains("does not exist"));
    let joining = members(&view, &[MemberChange::Joined(newcomer(50))]).unwrap();
    let early = lists(
        &joining,
        &[opened(&joining, 0, &[before[0], before[1], 50])],
    );
    assert!(why(early).contains("not active"));
    for changes in [
        &[before[1], before[0], before[2]][..],
        &[before[0], before[1]],
        &[before[0], before[1], before[2], 20],
        &[20, before[1], before[2]],
    ] {
        assert!(
            lists(&view, &[opened(&view, 0, changes)]).is_ok(),
            "{changes:?}"
        );
    }
}

#[test]
fn replica_indices_in_a_record_refer_to_the_previous_member_list() {
    let (view, before) = grown();
    // The same record removes the first member, so afterwards each index means another node.
    let idle = members(&view, &[MemberChange::Joined(newcomer(5))]).unwrap();
    let both = record(&idle, |record| {
        record.members = vec![left(5)];
        record.lists = vec![opened(&idle, 0, &[before[0], before[1], 20])];
    });
    let joint = apply(&idle, &both).unwrap();
    let replicas = joint.table.joint[0].next.iter();
    let ids: Vec<_> = replicas
        .map(|at| joint.members[*at as usize].id.0)
        .collect();
    assert_eq!(ids, [before[0], before[1], 20]);
    let gone = record(&idle, |record| {
        record.members = vec![left(5)];
        record.lists = vec![opened(&idle, 0, &[before[0], before[1], 5])];
    });
    assert!(why(apply(&idle, &gone)).contains("not a member"));
}

#[test]
fn region_table_exists_only_while_the_region_has_replicas() {
    let (view, _) = grown();
    let far = Member {
        region: "far".into(),
        ..newcomer(50)
    };
    let view = members(&view, &[MemberChange::Joined(far.clone())]).unwrap();
    let view = members(&view, &[set(&far, MemberState::Active)]).unwrap();
    let first = |view: &View, replicas: &[u64]| {
        takes(
            0,
            "far",
            between(view, "far", 0, replicas).expect("not a single step"),
        )
    };
    let joint = lists(&view, &[first(&view, &[50])]).unwrap();
    assert_eq!(joint.table.regions.len(), 2);
    let (from, _) = KeyHash::token_range(0, 4);
    let replicas = ReplicaSet::of(&joint, &joint.buckets[0], from);
    assert_eq!(
        (replicas.regions.len(), replicas.next.map(|next| next.len())),
        (1, Some(2))
    );
    let busy = lists(&joint, &[takes(0, "", Step::Removed { position: 0 })]);
    assert!(why(busy).contains("another region"));
    let aborted = lists(&joint, &[ListChange::Aborted(place(&joint, 0))]).unwrap();
    assert_eq!(
        aborted.table.regions.len(),
        1,
        "the empty region was not removed"
    );
    let closed = lists(&joint, &[ListChange::Closed(place(&joint, 0))]).unwrap();
    assert_eq!(list(&closed, 0).len(), 4);
    let emptied = lists(&closed, &[first(&closed, &[])]).unwrap();
    let gone = lists(&emptied, &[ListChange::Closed(place(&emptied, 0))]).unwrap();
    assert_eq!(gone.table.regions.len(), 1);
    assert!(members(&gone, &[left(50)]).is_ok());
}

#[test]
fn epoch_can_double_the_partitions_or_change_the_list_length() {
    let (view, before) = grown();
    let joint = lists(&view, &[opened(&view, 0, &[before[0], before[1], 20])]).unwrap();
    let doubled = apply(&joint, &record(&joint, |record| record.doubles = true)).unwrap();
    assert_eq!(doubled.table.partitions, 8);
    for partition in [0, 1] {
        assert_eq!(list(&doubled, partition), before);
        assert_eq!(doubled.table.lists_epoch(partition), joint.epoch);
        let closed = [ListChange::Closed(place(&doubled, partition))];
        assert!(
            lists(&doubled, &closed).is_ok(),
            "each half should finish separately"
        );
    }
    let mut full = view.clone();
    full.table.partitions = PARTITIONS_MAX;
    assert!(why(apply(&full, &record(&full, |r| r.doubles = true))).contains("cannot double"));
    let length = |length| record(&view, |record| record.list_length = Some(length));
    assert_eq!(apply(&view, &length(5)).unwrap().table.list_length, 5);
    assert!(why(apply(&view, &length(2))).contains("3 replicas"));
    assert!(why(apply(&view, &length(8))).contains("1 to 7"));
}
