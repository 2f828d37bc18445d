//! Tests of the metadata log's rules.

use super::proposer::{Effect, Proposer, Question};
use super::*;
use crate::cluster::Plan;
use annulet_protocol::ballot::Ballot;
use annulet_protocol::bucket::{Durability, Mode};
use annulet_protocol::bucket_settings::BucketSettings;
use annulet_protocol::bucket_settings::ConfigureBucket;
use annulet_protocol::ids::{ChangeId, ClusterId, NodeId};
use annulet_protocol::level::Level;
use annulet_protocol::metadata::{BucketCommand, DeleteBucket, MetadataAnswer};
use annulet_protocol::view::{Member, MemberState};
use proptest::prelude::*;
use std::collections::BTreeSet;

mod command;
mod features;
mod members;
mod moves;
mod settings;
mod size_limit;

fn first(servers: u64) -> View {
    first_of(&(1..=servers).collect::<Vec<_>>())
}

fn first_of(servers: &[u64]) -> View {
    let member = |id| Member {
        id: NodeId(id),
        address: format!("host-{id}:7400"),
        capacity: 1,
        zone: String::new(),
        region: String::new(),
        state: MemberState::Active,
    };
    let plan = Plan {
        cluster: ClusterId([7; 16]),
        name: "test".into(),
        seed: 1,
        epoch: 1,
        value_bytes_max: 1_000,
        partitions: 4,
        list_length: 3,
        members: servers.iter().copied().map(member).collect(),
        buckets: vec![Bucket::new(1, "default")],
    };
    plan.view().unwrap()
}

fn create(name: &str) -> BucketCommand {
    BucketCommand::Create(Bucket::new(0, name).into())
}

fn delete(name: &str) -> BucketCommand {
    BucketCommand::Delete(DeleteBucket {
        name: name.into(),
        number: None,
    })
}

fn set(name: &str, ttl_ms: Option<u64>) -> BucketCommand {
    changing(name, |settings| settings.ttl_ms = ttl_ms)
}

fn changing(name: &str, change: impl FnOnce(&mut BucketSettings)) -> BucketCommand {
    let mut settings = BucketSettings::default();
    change(&mut settings);
    let (name, number) = (name.into(), None);
    BucketCommand::Set(ConfigureBucket {
        name,
        number,
        settings,
    })
}

fn step(view: &View, command: &BucketCommand) -> Result<View, Rejection> {
    let record = propose(view, ChangeId([1; 16]), command)?;
    let next = apply(view, &record).unwrap();
    assert_eq!(next.point(), record.point());
    Ok(next)
}

#[test]
fn first_log_head_does_not_depend_on_node_addresses() {
    let view = first(3);
    assert_eq!(view.tip.keepers, [1, 2, 3].map(NodeId));
    assert_eq!(view.tip.next_bucket, 2);
    let mut moved = view.clone();
    moved.members[0].address = "elsewhere:1".into();
    assert_eq!(begin(moved).tip, view.tip);
    let mut other = view.clone();
    other.name = "other".into();
    assert_ne!(begin(other).tip.hash, view.tip.hash);
}

#[test]
fn buckets_are_created_updated_and_deleted_without_reusing_numbers() {
    let one = step(&first(3), &create("carts")).unwrap();
    assert_eq!(one.bucket_named("carts").unwrap().number, 2);
    let two = step(&one, &set("carts", Some(60_000))).unwrap();
    assert_eq!(two.bucket_named("carts").unwrap().ttl_ms, Some(60_000));
    let three = step(&two, &set("carts", None)).unwrap();
    assert_eq!(three.bucket_named("carts").unwrap().ttl_ms, Some(60_000));
    let four = step(&three, &set("carts", Some(0))).unwrap();
    assert_eq!(four.bucket_named("carts").unwrap().ttl_ms, None);
    let five = step(&four, &delete("carts")).unwrap();
    assert!(five.bucket_named("carts").is_none());
    let six = step(&five, &create("carts")).unwrap();
    assert_eq!(six.bucket_named("carts").unwrap().number, 3);
    assert_eq!(
        (six.epoch, six.table.epoch),
        (7, 1),
        "a bucket change altered the partition table"
    );
}

#[test]
fn invalid_bucket_command_is_refused_with_its_reason() {
    let view = first(3);
    let conflict = |command| match step(&view, &command) {
        Err(Rejection::Conflict(why)) => why,
        other => panic!("{other:?}"),
    };
    assert!(conflict(create("default")).contains("already"));
    assert!(conflict(delete("carts")).contains("bucket `carts` no longer exists"));
    assert!(conflict(set("carts", None)).contains("bucket `carts` no longer exists"));
    let other = ConfigureBucket {
        name: "default".into(),
        number: Some(9),
        settings: BucketSettings {
            ..BucketSettings::default()
        },
    };
    assert!(conflict(BucketCommand::Set(other)).contains("no longer exists"));
    let invalid = |bucket: Bucket| match step(&view, &BucketCommand::Create(bucket.into())) {
        Err(Rejection::Invalid(why)) => why,
        other => panic!("{other:?}"),
    };
    let new = Bucket::new(0, "new");
    let many = Bucket {
        replicas: 4,
        ..new.clone()
    };
    assert!(invalid(many).contains("maximum replication factor is 3"));
    let lazy = Bucket {
        mode: Mode::Strong,
        durability: Durability::Async,
        ..new.clone()
    };
    assert!(invalid(lazy).contains("durability"));
    assert!(invalid(Bucket::new(0, &"ñ".repeat(65))).contains("65 characters"));
    step(&view, &create(&"ñ".repeat(64))).unwrap();
    let unknown = step(&view, &BucketCommand::Unknown);
    assert!(matches!(unknown, Err(Rejection::Invalid(_))));
}

#[test]
fn strong_bucket_rejects_levels_other_than_quorum() {
    let create = |read_level| {
        BucketCommand::Create(
            Bucket {
                mode: Mode::Strong,
                read_level,
                ..Bucket::new(0, "strong")
            }
            .into(),
        )
    };
    let set = |level| changing("strong", |settings| settings.write_level = Some(level));
    let refused = |view: &View, command| match step(view, &command) {
        Err(Rejection::Invalid(why)) => assert!(why.contains("takes no level"), "{why}"),
        other => panic!("{other:?}"),
    };
    let view = first(3);
    refused(&view, create(Level::One));
    let view = step(&view, &create(Level::Quorum)).unwrap();
    refused(&view, set(Level::All));
    step(&view, &set(Level::Quorum)).unwrap();
}

#[test]
fn forked_out_of_order_or_invalid_epoch_record_is_rejected() {
    let view = first(3);
    let sound = propose(&view, ChangeId::default(), &create("a")).unwrap();
    let fork = EpochRecord {
        before: EpochHash([9; 16]),
        ..sound.clone()
    };
    assert_eq!(apply(&view, &fork), Err(ApplyError::Fork(2)));
    let gap = EpochRecord {
        number: 3,
        ..sound.clone()
    };
    assert_eq!(
        apply(&view, &gap),
        Err(ApplyError::Gap { found: 3, here: 1 })
    );
    let unsound = |record: EpochRecord| match apply(&view, &record) {
        Err(ApplyError::Unsound { why, .. }) => why,
        other => panic!("{other:?}"),
    };
    let same = EpochRecord {
        voters: Vec::new(),
        ..sound.clone()
    };
    assert_eq!(apply(&view, &same).unwrap().tip.keepers, view.tip.keepers);
    for voters in [vec![1, 2], vec![1, 1, 2], vec![9]] {
        let voters = voters.into_iter().map(NodeId).collect();
        let record = EpochRecord {
            voters,
            ..sound.clone()
        };
        assert!(unsound(record).contains("metadata voter"));
    }
    for change in [
        BucketChange::Created(Bucket::new(1, "again")),
        BucketChange::Created(Bucket::new(3, "skips")),
        BucketChange::Created(Bucket::new(2, "default")),
        BucketChange::Deleted(BucketGone { number: 2 }),
        BucketChange::Unknown,
    ] {
        let record = EpochRecord {
            buckets: vec![change],
            ..sound.clone()
        };
        unsound(record);
    }
}

#[test]
fn metadata_logs_are_compared_by_generation_number_and_hash() {
    let of = |generation, number, hash| EpochId {
        generation,
        number,
        hash: EpochHash([hash; 16]),
    };
    let point = |number, hash| of(1, number, hash);
    let here = |number| Some(EpochHash([number as u8; 16]));
    let newest = point(5, 5);
    let check = |theirs, expected| {
        assert_eq!(relation(newest, 3, theirs, here), expected, "{theirs:?}");
    };
    check(point(5, 5), Relation::Same);
    check(point(5, 9), Relation::Fork);
    check(point(6, 9), Relation::Ahead);
    check(point(4, 4), Relation::Behind);
    check(point(4, 9), Relation::Fork);
    check(point(2, 2), Relation::Behind);
    check(of(0, 4, 4), Relation::Behind);
    check(of(0, 4, 9), Relation::Abandoned);
    check(of(0, 9, 9), Relation::Abandoned);
    check(of(2, 4, 9), Relation::Ahead);
}

/// Builds a bucket command from generated numbers.
fn command(numbers: (u8, u8, u8)) -> BucketCommand {
    let (kind, name, ttl) = numbers;
    let name = format!("b{name}");
    match kind {
        0 | 1 => BucketCommand::Create(
            Bucket {
                replicas: 1 + ttl % 3,
                mode: if ttl % 2 == 0 {
                    Mode::Lww
                } else {
                    Mode::Siblings
                },
                ..Bucket::new(u32::from(ttl), &name)
            }
            .into(),
        ),
        2 => BucketCommand::Set(ConfigureBucket {
            name,
            number: None,
            settings: BucketSettings {
                read_level: (ttl % 2 == 0).then_some(Level::One),
                write_level: (ttl % 3 == 0).then_some(Level::All),
                ttl_ms: (ttl % 5 > 0).then_some(u64::from(ttl)),
                ..BucketSettings::default()
            },
        }),
        _ => delete(&name),
    }
}

proptest! {
    #[test]
    fn any_sequence_of_bucket_commands_preserves_the_invariants(
        commands in prop::collection::vec((0u8..4, 0u8..4, any::<u8>()), 1..40)
    ) {
        let mut view = first(3);
        let mut numbers = BTreeSet::from([1]);
        for command in commands.into_iter().map(command) {
            let Ok(next) = step(&view, &command) else { continue };
            prop_assert_eq!(next.validate(), Ok(()));
            for bucket in &next.buckets {
                match view.bucket(bucket.number) {
                    // The immutable settings are unchanged.
                    Some(before) => {
                        let as_before = Bucket {
                            read_level: before.read_level,
                            write_level: before.write_level,
                            ttl_ms: before.ttl_ms,
                            ..bucket.clone()
                        };
                        prop_assert_eq!(&as_before, before);
                    }
                    None => prop_assert!(numbers.insert(bucket.number), "{} again", bucket.number),
                }
            }
            prop_assert_eq!(&next.table, &view.table);
            prop_assert_eq!(&next.members, &view.members);
            view = next;
        }
    }
}

#[test]
fn new_voters_confirm_the_view_before_the_old_ones_vote() {
    let view = first(5);
    let heir = NodeId(5);
    let proposer = |voters| {
        let own = EpochRecord {
            number: view.epoch + 1,
            before: view.tip.hash,
            voters,
            ..EpochRecord::default()
        };
        Proposer::new(&view, own.encode(), Ballot::default())
    };
    let asked = |effects: Vec<Effect>| -> Vec<Question> {
        let question = |effect| match effect {
            Effect::Ask(question, _) => Some(question),
            _ => None,
        };
        effects.into_iter().filter_map(question).collect()
    };
    let nodes = |asked: &[Question]| asked.iter().map(|q| q.node).collect::<Vec<_>>();
    let receipts = asked(proposer(Vec::new()).start());
    assert_eq!(
        nodes(&receipts),
        view.tip.keepers,
        "a record that names no voters should keep the current ones"
    );
    let mut proposer = proposer(vec![heir]);
    let receipts = asked(proposer.start());
    assert_eq!(nodes(&receipts), [heir]);
    let votes = asked(proposer.handle_answer(receipts[0], MetadataAnswer::Holds(view.point())));
    assert_eq!(nodes(&votes), view.tip.keepers);
}
