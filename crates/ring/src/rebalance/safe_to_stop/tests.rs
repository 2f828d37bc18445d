//! Tests of the safe-to-stop check.

use super::*;
use crate::cluster::Plan;
use annulet_protocol::bucket::Bucket;
use annulet_protocol::ids::ClusterId;
use annulet_protocol::placement::Joint;
use annulet_protocol::view::{Member, MemberState};

/// A view with nodes in `regions`, from id 1, and one bucket per replication factor in `replicas`.
fn view(regions: &[&str], replicas: &[u8]) -> View {
    let member = |(id, region): (u64, &&str)| Member {
        id: NodeId(id),
        address: format!("host-{id}:7400"),
        capacity: 1,
        zone: String::new(),
        region: (*region).into(),
        state: MemberState::Active,
    };
    let bucket = |(number, replicas): (u32, &u8)| Bucket {
        replicas: *replicas,
        ..Bucket::new(number, &format!("b{replicas}"))
    };
    let plan = Plan {
        cluster: ClusterId([7; 16]),
        name: "test".into(),
        seed: 1,
        epoch: 5,
        value_bytes_max: 1_000,
        partitions: 16,
        list_length: 3,
        members: (1..).zip(regions).map(member).collect(),
        buckets: (1..).zip(replicas).map(bucket).collect(),
    };
    plan.view().unwrap()
}

fn one_region(servers: usize) -> View {
    view(&vec![""; servers], &[3])
}

/// The reasons not to stop node 1 while `others` are up and at the view's epoch.
fn asked(view: &View, others: &[u64]) -> Vec<Reason> {
    let peers = others.iter().map(|id| (NodeId(*id), view.epoch)).collect();
    asked_of(view, &peers)
}

fn asked_of(view: &View, peers: &BTreeMap<NodeId, u64>) -> Vec<Reason> {
    let hints = BTreeMap::new();
    reasons(&quiet(view, peers, &hints))
}

fn quiet<'a>(
    view: &'a View,
    peers: &'a BTreeMap<NodeId, u64>,
    hints: &'a BTreeMap<NodeId, u64>,
) -> StopInput<'a> {
    StopInput {
        view,
        own: NodeId(1),
        peers,
        hindered: const { &BTreeMap::new() },
        has_begun: true,
        hints,
        handing_over: 0,
        undecided: false,
        lags: const { &BTreeMap::new() },
    }
}

fn missing(reasons: &[Reason]) -> BTreeSet<u64> {
    let quorums = reasons.iter().filter_map(|reason| match reason {
        Reason::Quorum { missing, .. } => Some(missing.iter().map(|node| node.0)),
        _ => None,
    });
    quorums.flatten().collect()
}

#[test]
fn stop_is_safe_while_all_other_nodes_are_up() {
    let view = one_region(3);
    assert_eq!(asked(&view, &[2, 3]), []);
    let asked_them: Vec<_> = to_ask(&view, NodeId(1)).into_iter().collect();
    assert_eq!(asked_them, [NodeId(2), NodeId(3)]);
}

#[test]
fn stop_is_unsafe_while_another_replica_is_down() {
    let view = one_region(3);
    let reasons = asked(&view, &[2]);
    let [quorum, voters] = &reasons[..] else {
        panic!("{reasons:?}")
    };
    let text = quorum.describe(&view);
    assert!(
        text.contains("16 partitions") && text.contains("host-3:7400"),
        "{text}"
    );
    assert_eq!(
        *voters,
        Reason::Voters {
            others: 1,
            voters: 3
        }
    );
    assert!(voters.describe(&view).contains("one of 3 metadata voters"));
}

/// The reasons not to stop node 1 while all peers are up and the `hindered` nodes refuse writes.
fn reasons_with_write_blocks(view: &View, hindered: &[(u64, WriteBlock)]) -> Vec<Reason> {
    let others = view.members.ids()[1..].iter();
    let peers = others.map(|node| (*node, view.epoch)).collect();
    let hindered = hindered.iter().map(|(id, why)| (NodeId(*id), *why));
    let hints = BTreeMap::new();
    reasons(&StopInput {
        hindered: &hindered.collect(),
        ..quiet(view, &peers, &hints)
    })
}

#[test]
fn replica_that_refuses_writes_does_not_count_towards_a_quorum() {
    let view = one_region(3);
    for (hindrance, advice) in [(WriteBlock::Disk, "disk"), (WriteBlock::Clock, "clock")] {
        let reasons = reasons_with_write_blocks(&view, &[(3, hindrance)]);
        assert_eq!(reasons, [Reason::Hindered(NodeId(3), hindrance)]);
        let text = reasons[0].describe(&view);
        assert!(
            text.contains("host-3:7400") && text.contains(advice),
            "{text}"
        );
    }
}

#[test]
fn stop_is_safe_when_every_replica_already_refuses_writes() {
    let full = [1, 2, 3].map(|id| (id, WriteBlock::Disk));
    assert_eq!(reasons_with_write_blocks(&one_region(3), &full), []);
}

#[test]
fn write_block_on_a_node_without_shared_partitions_is_ignored() {
    let mut view = one_region(5);
    for partition in 0..16 {
        view.table.regions[0].set(partition, &[0, 1, 2]);
    }
    assert_eq!(
        reasons_with_write_blocks(&view, &[(5, WriteBlock::Clock)]),
        []
    );
}

#[test]
fn partitions_that_the_node_does_not_replicate_are_ignored() {
    let mut view = one_region(5);
    let table = &mut view.table.regions[0];
    for partition in 0..16 {
        table.set(
            partition,
            if partition < 8 {
                &[0, 1, 2]
            } else {
                &[2, 3, 4]
            },
        );
    }
    view.tip.keepers = vec![NodeId(5)];
    assert_eq!(
        asked(&view, &[2, 3]),
        [],
        "down nodes 4 and 5 should not matter"
    );
    assert_eq!(missing(&asked(&view, &[2, 4, 5])), BTreeSet::from([3]));
    let asked_them: Vec<_> = to_ask(&view, NodeId(1)).into_iter().collect();
    assert_eq!(asked_them, [NodeId(2), NodeId(3)]);
}

#[test]
fn check_covers_every_region_and_both_lists_of_a_move() {
    let two = view(&["eu", "eu", "eu", "us", "us", "us"], &[3]);
    let all = [2, 3, 4, 5, 6];
    assert_eq!(asked(&two, &all), []);
    assert_eq!(missing(&asked(&two, &[2, 4, 5, 6])), BTreeSet::from([3]));
    // Only three of six would remain, which is no majority across regions.
    assert_eq!(missing(&asked(&two, &[2, 3, 4])), BTreeSet::from([5, 6]));
    // There is no cross-region quorum, with or without this node.
    assert_eq!(missing(&asked(&two, &[2, 3])), BTreeSet::new());

    let mut moves = one_region(4);
    moves.tip.keepers = vec![NodeId(4)];
    (0..16).for_each(|partition| moves.table.regions[0].set(partition, &[0, 1, 2]));
    assert_eq!(asked(&moves, &[2, 3]), []);
    let joint = |next: &[u32]| Joint {
        partition: 3,
        region: String::new(),
        next: next.to_vec(),
    };
    moves.epoch += 1;
    moves.table.open(joint(&[0, 1, 3]), moves.epoch);
    assert_eq!(
        missing(&asked(&moves, &[2, 3])),
        BTreeSet::from([4]),
        "node 4 is a future replica"
    );
    assert_eq!(asked(&moves, &[2, 3, 4]), []);
    // A reachable node does not count if it does not know the new lists yet.
    let mut peers: BTreeMap<_, _> = [2, 3, 4].map(|id| (NodeId(id), moves.epoch)).into();
    peers.insert(NodeId(2), moves.epoch - 1);
    assert_eq!(missing(&asked_of(&moves, &peers)), BTreeSet::from([2]));
}

#[test]
fn local_majority_is_not_enough_for_a_cross_region_quorum() {
    let mut view = view(&["eu", "eu", "eu", "us"], &[3]);
    view.tip.keepers = vec![NodeId(2)];
    let asked_them: Vec<_> = to_ask(&view, NodeId(1)).into_iter().collect();
    assert_eq!(asked_them, [NodeId(2), NodeId(3), NodeId(4)]);
    assert_eq!(asked(&view, &[2, 3, 4]), []);
    let reasons = asked(&view, &[2, 3]);
    assert_eq!(
        missing(&reasons),
        BTreeSet::from([4]),
        "two of four are no quorum"
    );
    let text = reasons[0].describe(&view);
    assert!(text.contains("wait for host-4:7400 to be up"), "{text}");
}

#[test]
fn buckets_with_one_or_two_replicas_make_a_stop_unsafe() {
    let view = view(&["", "", ""], &[1, 2, 3]);
    let reasons = asked(&view, &[2, 3]);
    let replicas: Vec<_> = reasons
        .iter()
        .map(|reason| match reason {
            Reason::Quorum {
                replicas, missing, ..
            } => (*replicas, missing.len()),
            other => panic!("{other:?}"),
        })
        .collect();
    assert_eq!(replicas, [(1, 0), (2, 0)]);
    let text = reasons[0].describe(&view);
    assert!(text.contains("(b1): they have too few replicas"), "{text}");
}

#[test]
fn undelivered_data_and_undecided_state_delay_a_stop() {
    let view = one_region(3);
    let peers: BTreeMap<_, _> = [2, 3].map(|id| (NodeId(id), view.epoch)).into();
    let hints = BTreeMap::from([(NodeId(2), 0), (NodeId(3), 7)]);
    let busy = StopInput {
        handing_over: 2,
        undecided: true,
        ..quiet(&view, &peers, &hints)
    };
    let replica = NodeId(3);
    let expected = [
        Reason::Hints {
            replica,
            records: 7,
        },
        Reason::HandingOver(2),
        Reason::Undecided,
    ];
    assert_eq!(reasons(&busy), expected);
    assert!(
        expected[0]
            .describe(&view)
            .contains("7 hints on the node are waiting for host-3:7400")
    );
    assert!(
        expected
            .iter()
            .all(|reason| reason.describe(&view).contains(':'))
    );
    let handing_over = expected[1].describe(&view);
    assert!(
        handing_over.starts_with("the node has yet to drain 2 token ranges"),
        "{handing_over}"
    );
}

#[test]
fn starting_or_stale_node_reports_that_a_stop_is_unsafe() {
    let view = one_region(3);
    let peers = BTreeMap::from([(NodeId(2), 6), (NodeId(3), 5)]);
    let hints = BTreeMap::new();
    let starts = StopInput {
        has_begun: false,
        ..quiet(&view, &peers, &hints)
    };
    assert_eq!(reasons(&starts), [Reason::Starting, Reason::Behind(6)]);
}

#[test]
fn stopping_the_only_node_is_unsafe() {
    let view = view(&[""], &[1]);
    let reasons = asked(&view, &[]);
    assert_eq!(reasons.len(), 2, "{reasons:?}");
    assert!(to_ask(&view, NodeId(1)).is_empty());
}

#[test]
fn upgrade_guide_quotes_the_actual_reasons() {
    let mut view = one_region(3);
    view.members[2].address = "kv-3:7400".into();
    view.buckets[0].name = "default".into();
    let quorum = Reason::Quorum {
        replicas: 3,
        partitions: 141,
        missing: [NodeId(3)].into(),
    };
    let voters = Reason::Voters {
        others: 1,
        voters: 3,
    };
    let guide = include_str!("../../../../../docs/operations/upgrade.md");
    for reason in [quorum, voters] {
        let reported = format!("\n- {}\n", reason.describe(&view));
        assert!(guide.contains(&reported), "{reported}");
    }
}

#[test]
fn a_peer_that_has_not_pulled_recently_delays_a_stop() {
    let view = one_region(4);
    let hints = BTreeMap::new();
    let peers = (2..=4).map(|id| (NodeId(id), view.epoch)).collect();
    let lag = |id, lag_ms, compared| {
        let mut lag = RepairLag::default();
        (lag.lag_ms, lag.compared) = (lag_ms, compared);
        (NodeId(id), lag)
    };
    let long_ms = annulet_protocol::repair::status::LAG_MS_MAX + 1;
    let mut paced = lag(4, long_ms, true);
    paced.1.interval_ms = 10_000;
    let lags = &[lag(2, 5, false), lag(3, long_ms, true), paced].into();
    let known = StopInput {
        lags,
        ..quiet(&view, &peers, &hints)
    };
    let expected = [(2, None), (3, Some(long_ms))];
    assert_eq!(
        reasons(&known),
        expected.map(|(id, ms)| Reason::RepairLag(NodeId(id), ms))
    );
}
