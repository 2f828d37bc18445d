//! Tests of the rules for bucket moves and erasures, with the reconciler's epochs.

use super::*;
use crate::placement::planner::Limits;
use crate::placement::replicas::ReplicaSet;
use crate::rebalance::bucket_plan::BucketMovePlan;
use crate::rebalance::reconcile::{self, Missing};
use annulet_protocol::bucket_move::{BucketLayout, CancelMove, MoveBucket};
use annulet_protocol::codec::{decode_view, encode};
use annulet_protocol::erasure::Erased;
use annulet_protocol::hash::KeyHash;
use annulet_protocol::members::{LeaveMember, MemberCommand};
use annulet_protocol::metadata::BucketGone;
use annulet_protocol::survey::ZoneSummary;

const PARTITIONS: u32 = 256;
const CHANGE: ChangeId = ChangeId([1; 16]);
const LIMITS: Limits = Limits {
    total: 32,
    arriving: 32,
    giving: 32,
};

/// Five nodes in `eu` and three in `us`. Bucket `default` has three replicas in `eu`.
fn cluster() -> View {
    let mut members = first(8).members.to_vec();
    for member in &mut members {
        member.region = if member.id.0 <= 5 { "eu" } else { "us" }.into();
    }
    let plan = Plan {
        cluster: ClusterId([7; 16]),
        name: "test".into(),
        seed: 1,
        epoch: 1,
        value_bytes_max: 1_000,
        partitions: PARTITIONS,
        list_length: 3,
        members,
        buckets: vec![Bucket::new(1, "default"), Bucket::new(2, "other")],
    };
    let mut view = plan.view().unwrap();
    view.tip.features.set_bucket_regions(1, vec!["eu".into()]);
    view
}

fn to(replicas: Option<u8>, regions: &[&str]) -> BucketCommand {
    BucketCommand::Move(MoveBucket {
        name: "default".into(),
        number: 1,
        replicas,
        regions: regions.iter().map(|name| (*name).to_owned()).collect(),
    })
}

fn cancel() -> BucketCommand {
    let name = "default".into();
    BucketCommand::CancelMove(CancelMove { name, number: 1 })
}

fn refusal(view: &View, command: &BucketCommand) -> String {
    step(view, command).unwrap_err().to_string()
}

fn with_change(view: &View, change: BucketChange) -> Result<View, ApplyError> {
    let buckets = vec![change];
    let record = after(view, CHANGE);
    apply(view, &EpochRecord { buckets, ..record })
}

fn end(view: &View) -> Result<View, ApplyError> {
    with_change(view, BucketChange::EndMove(BucketGone { number: 1 }))
}

/// The view after the reconciler's next epoch, if it has one. Moves finish at once if `copies`.
fn reconciled(view: &View, copies: bool, missing: Missing<'_>) -> Option<View> {
    let joint = view.table.joint.iter().filter(|_| copies);
    let done: Vec<_> = joint.map(|joint| joint.partition).collect();
    let record = reconcile::follow(view, CHANGE, (&done, &[]), missing, LIMITS).unwrap();
    record.map(|record| apply(view, &record).unwrap())
}

fn after_epochs(view: View, epochs: usize) -> View {
    let next = |view: &View| reconciled(view, true, Missing::default());
    let views = std::iter::successors(Some(view), next);
    views.take(epochs + 1).last().unwrap()
}

fn switched(view: View) -> View {
    after_epochs(view, 1_000)
}

fn pending(view: &View) -> u32 {
    view.bucket_move().unwrap().pending(view.table.partitions)
}

/// The distinct pairs of a region and its number of replicas of a bucket, over all partitions.
fn layouts(view: &View, number: u32) -> Vec<(&str, usize)> {
    let of = |partition| {
        let (from, _) = KeyHash::token_range(partition, view.table.partitions);
        ReplicaSet::of(view, view.bucket(number).unwrap(), from).regions
    };
    let lists = (0..view.table.partitions).flat_map(of);
    let pairs = lists.map(|list| {
        (
            &view.table.regions[list.region].region[..],
            list.nodes.len(),
        )
    });
    Vec::from_iter(pairs.collect::<BTreeSet<_>>())
}

#[test]
fn growing_bucket_lengthens_the_lists_and_leaves_other_buckets_alone() {
    let started = step(&cluster(), &to(Some(5), &[])).unwrap();
    assert_eq!(started.table.list_length, 5);
    assert!(end(&started).is_err(), "partitions have yet to switch");
    let drained = switched(started);
    assert_eq!(drained.buckets[0].replicas, 3);
    assert_eq!(layouts(&drained, 1), [("eu", 5)]);
    let ended = end(&drained).unwrap();
    assert_eq!(ended.buckets[0].replicas, 5);
    assert_eq!(layouts(&ended, 1), [("eu", 5)]);
    assert_eq!(layouts(&ended, 2), [("eu", 3), ("us", 3)]);
    assert_eq!((ended.bucket_move(), ended.erasures()), (None, &[][..]));
}

#[test]
fn cancelled_move_returns_and_erases_the_region_that_it_had_entered() {
    let midway = after_epochs(step(&cluster(), &to(None, &["us"])).unwrap(), 3);
    assert_eq!(layouts(&midway, 1), [("eu", 3), ("us", 3)]);
    let cancelled = step(&midway, &cancel()).unwrap();
    assert_eq!(cancelled.table.joint, []);
    assert_eq!(pending(&cancelled), PARTITIONS - pending(&midway));

    let resumed = step(&cancelled, &to(None, &["us"])).unwrap();
    assert_eq!(pending(&resumed), pending(&midway));

    let ended = end(&switched(cancelled)).unwrap();
    assert_eq!(layouts(&ended, 1), [("eu", 3)]);
    assert_eq!(ended.erasure_of(Some(1)).unwrap().regions, ["us"]);
}

#[test]
fn erasure_ends_when_confirmed_or_when_the_bucket_returns() {
    let ended = end(&switched(step(&cluster(), &to(None, &["us"])).unwrap())).unwrap();
    assert!(ended.is_unwanted(1, NodeId(1)) && !ended.is_unwanted(1, NodeId(6)));
    let epoch = ended.epoch;
    let erased = with_change(&ended, BucketChange::Erased(Erased { epoch })).unwrap();
    assert_eq!(erased.erasures(), []);

    let returning = step(&ended, &to(None, &["eu"])).unwrap();
    assert_eq!(returning.erasures(), []);

    let deleted = step(&ended, &delete("default")).unwrap();
    assert_eq!(deleted.erasure_of(None).unwrap().regions, ["eu"]);
}

#[test]
fn deleting_a_moving_bucket_ends_its_move() {
    let midway = after_epochs(step(&cluster(), &to(None, &["us"])).unwrap(), 2);
    assert_ne!(midway.table.joint, []);
    let deleted = step(&midway, &delete("default")).unwrap();
    assert_eq!(deleted.bucket_move(), None);
    assert_eq!(deleted.table.joint, []);
}

#[test]
fn layout_moves_yield_to_a_rebuild() {
    let midway = after_epochs(step(&cluster(), &to(None, &["us"])).unwrap(), 1);
    let dead = [NodeId(7)];
    let missing = Missing {
        lost: &dead,
        silent: &dead,
        absent: &dead,
        filling: &[],
        tight: &[],
    };
    let view = reconciled(&midway, false, missing).unwrap();
    assert!((0..PARTITIONS).all(|partition| view.switching(partition).is_none()));
    assert_eq!(pending(&view), PARTITIONS);
}

#[test]
fn move_that_cannot_work_is_refused_with_advice() {
    let mut view = cluster();
    assert!(refusal(&view, &to(Some(4), &["us"])).contains("region `us` has 3"));
    assert!(refusal(&view, &to(Some(3), &["eu"])).contains("already has"));
    assert!(step(&view, &cancel()).is_err());
    let moving = step(&view, &to(Some(5), &[])).unwrap();
    assert!(refusal(&moving, &to(Some(4), &[])).contains("one move runs at a time"));

    let level = Level::Explicit { read: 2, write: 2 };
    (view.buckets[0].read_level, view.buckets[0].write_level) = (level, level);
    assert!(refusal(&view, &to(Some(5), &[])).contains("would let reads miss writes"));
    assert!(refusal(&view, &to(Some(1), &[])).contains("cannot be met"));
}

#[test]
fn moving_bucket_is_hidden_from_older_clients() {
    let mut view = cluster();
    view.tip.features.set_bucket_regions(1, Vec::new());
    let moving = after_epochs(step(&view, &to(Some(2), &[])).unwrap(), 2);
    let mut bytes = encode(&moving);
    assert_eq!(decode_view(&bytes).unwrap(), moving);
    // An older client ignores the fields that it does not know.
    for field in [&b"moving_bucket"[..], b"bucket_move"] {
        let at = bytes.windows(field.len()).position(|part| part == field);
        bytes[at.unwrap()] = b'?';
    }
    assert_eq!(decode_view(&bytes).unwrap().buckets, moving.buckets[1..]);
}

#[test]
fn plan_counts_the_bytes_that_each_region_receives() {
    let view = cluster();
    let zone = |region: &str, stored_bytes, spare_bytes| {
        let mut zone = ZoneSummary::default();
        (zone.region, zone.stored_bytes) = (region.into(), stored_bytes);
        zone.spare_bytes = spare_bytes;
        zone
    };
    let zones = [zone("eu", 400, 1_000), zone("us", 50, 299)];
    let plan = |replicas, region: &str| {
        let regions = vec![region.to_owned()];
        let target = BucketLayout {
            number: 1,
            replicas,
            regions,
        };
        let disks = Default::default();
        BucketMovePlan::of(&view, &view.buckets[0], &target, Some(100), &zones, &disks)
    };
    let grown = plan(5, "eu");
    assert_eq!((grown.copied_bytes, grown.wan_bytes), (200, 0));
    assert_eq!(grown.list_length, Some(5));
    assert!(grown.regions[0].fits());
    let moved = plan(3, "us");
    assert_eq!((moved.copied_bytes, moved.wan_bytes), (300, 300));
    assert_eq!(moved.regions[0].stored_bytes_after, 100);
    assert!(!moved.regions[1].fits());
}

fn member_step(view: &View, command: MemberCommand) -> Result<View, Rejection> {
    let record = propose_member(view, CHANGE, &command, &[])?;
    Ok(apply(view, &record).unwrap())
}

fn leave(id: u64) -> MemberCommand {
    MemberCommand::Leave(LeaveMember { id: NodeId(id) })
}

fn accept_loss(id: u64) -> MemberCommand {
    MemberCommand::AcceptLoss(LeaveMember { id: NodeId(id) })
}

fn after_all(view: View, command: fn(u64) -> MemberCommand, ids: &[u64]) -> View {
    let next = |view: View, id: &u64| member_step(&view, command(*id)).unwrap();
    ids.iter().fold(view, next)
}

#[test]
fn no_partition_switches_while_the_target_has_too_few_nodes() {
    let started = step(&cluster(), &to(None, &["us"])).unwrap();
    let waiting = switched(after_all(started, leave, &[7, 8]));
    assert_eq!(layouts(&waiting, 1), [("eu", 3)]);
    let why = crate::metadata::moves::hold(&waiting).unwrap().to_string();
    assert!(why.contains("region `us` has 1"), "{why}");
    assert!(end(&step(&waiting, &cancel()).unwrap()).is_ok());
}

#[test]
fn cancelled_move_returns_to_a_region_that_was_short_of_nodes() {
    let short = switched(after_all(cluster(), leave, &[3, 4, 5]));
    let midway = after_epochs(step(&short, &to(None, &["us"])).unwrap(), 3);
    assert_eq!(layouts(&midway, 1), [("eu", 2), ("us", 3)]);
    let ended = end(&switched(step(&midway, &cancel()).unwrap())).unwrap();
    assert_eq!(layouts(&ended, 1), [("eu", 2)]);
}

#[test]
fn move_cannot_be_cancelled_into_a_region_without_nodes() {
    let draining = switched(step(&cluster(), &to(None, &["us"])).unwrap());
    let emptied = after_all(draining, leave, &[1, 2, 3, 4, 5]);
    assert!(refusal(&emptied, &cancel()).contains("no active node"));
}

#[test]
fn partitions_return_from_a_lost_target_once_its_loss_is_accepted() {
    let midway = after_epochs(step(&cluster(), &to(None, &["us"])).unwrap(), 3);
    let last = after_all(midway, accept_loss, &[6, 7]);
    let refused = member_step(&last, accept_loss(8)).unwrap_err().to_string();
    assert!(refused.contains("cancel the bucket's move"), "{refused}");
    let cancelled = step(&last, &cancel()).unwrap();
    let refused = member_step(&cancelled, leave(8)).unwrap_err().to_string();
    assert!(refused.contains("--accept-loss"), "{refused}");
    let ended = end(&switched(after_all(cancelled, accept_loss, &[8]))).unwrap();
    assert_eq!(layouts(&ended, 1), [("eu", 3)]);
    assert_eq!(layouts(&ended, 2), [("eu", 3)]);
}

#[test]
fn layout_move_frees_its_slot_if_a_recovering_source_waits_for_a_dead_one() {
    let midway = after_epochs(step(&cluster(), &to(None, &["us"])).unwrap(), 1);
    let is_affected = |view: &View, partition: u32| {
        let list: Vec<_> = view.table.regions[0].list(partition).collect();
        view.switching(partition).is_some() && list.contains(&0) && list.contains(&1)
    };
    let missing = Missing {
        lost: &[NodeId(1)],
        silent: &[NodeId(1), NodeId(2)],
        absent: &[NodeId(1)],
        filling: &[],
        tight: &[],
    };
    let view = reconciled(&midway, false, missing).unwrap();
    assert!((0..PARTITIONS).any(|partition| is_affected(&midway, partition)));
    assert!(!(0..PARTITIONS).any(|partition| is_affected(&view, partition)));
    assert_eq!(view.table.joint.len(), midway.table.joint.len());
}
