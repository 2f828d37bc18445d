//! Tests of the feature level and of grace periods.

use super::*;
use crate::metadata::features::Reports;
use annulet_protocol::features::{BASE, MINIMUM, SUPPORTED};
use annulet_protocol::limits::{GRACE_MS, GRACE_MS_MAX, GRACE_MS_MIN};
use annulet_protocol::members::{LeaveMember, MemberCommand};
use annulet_protocol::metadata::BucketGrace;

const CHANGE: ChangeId = ChangeId([1; 16]);
const HOUR_MS: u64 = 3_600_000;

fn reports(view: &View, levels: &[(u64, u32)]) -> Reports {
    let mut reports = Reports::default();
    for (node, level) in levels {
        reports.record(view, NodeId(*node), *level);
    }
    reports
}

fn raised() -> View {
    let view = first(1);
    let raise = reports(&view, &[(1, MINIMUM)]).raise(&view, CHANGE);
    apply(&view, &raise.unwrap()).unwrap()
}

fn join(view: &View) -> EpochRecord {
    let member = Member {
        id: NodeId(9),
        address: "host-9:7400".into(),
        ..view.members[0].clone()
    };
    propose_join(view, CHANGE, &member, None).unwrap()
}

fn with_ttl(ttl_ms: Option<u64>) -> Bucket {
    Bucket {
        ttl_ms,
        ..Bucket::new(0, "new")
    }
}

fn set_grace(grace_ms: u64) -> BucketCommand {
    changing("default", |settings| settings.grace_ms = Some(grace_ms))
}

#[test]
fn the_minimum_level_needs_a_majority_of_the_voters_and_no_older_member() {
    let view = first(3);
    let check = |levels: &[(u64, u32)], obstacle: Option<&str>| {
        let reports = reports(&view, levels);
        let why = reports.obstacle(&view);
        assert_eq!(why.is_some(), obstacle.is_some(), "{levels:?}");
        assert!(why.unwrap_or_default().contains(obstacle.unwrap_or("")));
        let raise = reports.raise(&view, CHANGE);
        let after = raise.map(|raise| apply(&view, &raise).unwrap().feature_level());
        assert_eq!(after, obstacle.is_none().then_some(MINIMUM), "{levels:?}");
    };
    check(&[(1, MINIMUM), (7, MINIMUM)], Some("start a majority"));
    check(&[(1, MINIMUM), (2, BASE)], Some(": host-2:7400 (level 1)"));
    check(&[(1, 99), (2, 99), (3, 4)], Some(": host-3:7400 (level 4)"));
    check(&[(1, 99), (2, 99)], None);
    check(&[(1, MINIMUM), (2, 99), (3, MINIMUM)], None);
}

#[test]
fn an_older_member_that_falls_silent_no_longer_holds_the_level() {
    let view = first(3);
    let mut reports = reports(&view, &[(1, MINIMUM), (2, MINIMUM), (3, BASE)]);
    assert_eq!(reports.unconfirmed(&view, MINIMUM), [NodeId(3)]);
    reports.forget(NodeId(3));
    assert!(reports.raise(&view, CHANGE).is_some());
}

#[test]
fn a_silent_member_holds_up_every_later_level() {
    let view = first(3);
    let reports = reports(&view, &[(1, 99), (2, 99)]);
    let holdouts = reports.holdouts(&view, MINIMUM + 1);
    let holdouts = Vec::from_iter(holdouts.map(|holdout| holdout.to_string()));
    assert_eq!(holdouts, ["host-3:7400 (no answer)"]);
}

#[test]
fn a_leaving_member_holds_the_level_up_and_a_lost_one_does_not() {
    let view = first(3);
    let third = LeaveMember { id: NodeId(3) };
    let reports = reports(&view, &[(1, MINIMUM), (2, MINIMUM), (3, BASE)]);
    let rises_after = |command| {
        let record = propose_member(&view, CHANGE, &command, &[]).unwrap();
        let view = apply(&view, &record).unwrap();
        reports.raise(&view, CHANGE).is_some()
    };
    assert!(!rises_after(MemberCommand::Leave(third)));
    assert!(rises_after(MemberCommand::AcceptLoss(third)));
}

#[test]
fn an_older_node_that_joins_ahead_of_the_raise_holds_it_up() {
    let view = first(1);
    let mut reports = reports(&view, &[(1, MINIMUM)]);
    let raise = reports.raise(&view, CHANGE).unwrap();
    assert_eq!(join(&view).feature_level, None, "old nodes must read it");
    let joined = apply(&view, &join(&view)).unwrap();
    apply(&joined, &raise).unwrap_err();
    reports.record(&joined, NodeId(9), BASE);
    assert_eq!(reports.raise(&joined, CHANGE), None);
}

#[test]
fn an_older_node_cannot_join_after_the_raise() {
    let view = raised();
    apply(&view, &join(&view)).unwrap();
    // An older node drops the fields of the view that it does not know.
    let mut known = view.clone();
    known.tip.features = Default::default();
    let why = apply(&view, &join(&known)).unwrap_err().to_string();
    assert!(why.contains("upgrade the node"), "{why}");
}

#[test]
fn the_level_neither_falls_nor_exceeds_this_version() {
    let view = raised();
    for (level, expected) in [(BASE, "cannot fall"), (SUPPORTED + 1, "newer version")] {
        let record = EpochRecord {
            feature_level: Some(level),
            ..join(&view)
        };
        let why = apply(&view, &record).unwrap_err().to_string();
        assert!(why.contains(expected), "{why}");
    }
}

#[test]
fn an_obstacle_names_the_first_nodes_to_upgrade() {
    let view = first(11);
    let levels = Vec::from_iter((2..=11).map(|node| (node, BASE)));
    let why = reports(&view, &levels).obstacle(&view).unwrap();
    let named = ": host-2:7400 (level 1), host-3:7400 (level 1), ";
    assert!(why.contains(named) && why.ends_with("and 2 more"), "{why}");
}

#[test]
fn a_new_bucket_takes_its_grace_from_a_shorter_ttl_once() {
    for (ttl_ms, grace_ms) in [
        (None, GRACE_MS),
        (Some(1), HOUR_MS),
        (Some(2 * HOUR_MS), 2 * HOUR_MS),
        (Some(GRACE_MS + 1), GRACE_MS),
    ] {
        let view = step(&raised(), &BucketCommand::Create(with_ttl(ttl_ms).into())).unwrap();
        assert_eq!(view.grace_ms(2), grace_ms, "{ttl_ms:?}");
        let view = step(&view, &set("new", Some(3 * HOUR_MS))).unwrap();
        assert_eq!(view.grace_ms(2), grace_ms, "{ttl_ms:?}");
    }
    for grace_ms in [GRACE_MS_MIN, GRACE_MS] {
        let mut create = ConfigureBucket::from(with_ttl(Some(1)));
        create.settings.grace_ms = Some(grace_ms);
        let create = BucketCommand::Create(create);
        assert_eq!(step(&raised(), &create).unwrap().grace_ms(2), grace_ms);
    }
}

#[test]
fn a_grace_is_lowered_and_raised_within_its_limits_and_goes_with_its_bucket() {
    let mut view = raised();
    for grace_ms in [GRACE_MS_MIN, GRACE_MS_MAX, GRACE_MS, HOUR_MS] {
        view = step(&view, &set_grace(grace_ms)).unwrap();
        assert_eq!(view.grace_ms(1), grace_ms);
        assert_eq!(codec::decode_view(&codec::encode(&view)), Ok(view.clone()));
    }
    for grace_ms in [0, GRACE_MS_MIN - 1, GRACE_MS_MAX + 1] {
        let why = step(&view, &set_grace(grace_ms)).unwrap_err().to_string();
        assert!(why.contains("10 seconds to 365 days"), "{why}");
    }
    let view = step(&view, &delete("default")).unwrap();
    assert_eq!(view.tip.features, raised().tip.features);
    let number = 1;
    let grace_ms = GRACE_MS;
    let record = EpochRecord {
        buckets: vec![BucketChange::Grace(BucketGrace { number, grace_ms })],
        ..join(&view)
    };
    apply(&view, &record).unwrap_err();
}
