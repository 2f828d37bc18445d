//! The rules for [bucket moves](annulet_protocol::bucket_move): which ones may start, and how
//! epochs start, cancel and end them.

use super::{Rejection, bucket_mut, end_joint, erasures, regions};
use crate::placement::layout::Layout;
use crate::quorum::{Side, majority};
use annulet_protocol::bucket::Bucket;
use annulet_protocol::bucket_move::{BucketLayout, BucketMove, MoveBucket};
use annulet_protocol::erasure::Erasure;
use annulet_protocol::level::Level;
use annulet_protocol::regions::listed;
use annulet_protocol::view::{Member, MemberState, View};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// A region with fewer active nodes than a bucket has replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Shortage {
    region: String,
    nodes: usize,
    replicas: u8,
}

impl fmt::Display for Shortage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} replicas need as many active nodes, but ",
            self.replicas
        )?;
        match self.region.as_str() {
            "" => write!(f, "the cluster has {}", self.nodes),
            region => write!(f, "region `{region}` has {}", self.nodes),
        }
    }
}

/// The layout that a command asks for.
///
/// # Errors
/// If it names an unknown region, or an invalid number of replicas.
pub fn target(
    view: &View,
    bucket: &Bucket,
    command: &MoveBucket,
) -> Result<BucketLayout, Rejection> {
    let moved = Bucket {
        replicas: command.replicas.unwrap_or(bucket.replicas),
        ..bucket.clone()
    };
    moved.validate().map_err(Rejection::Invalid)?;
    let regions = match &command.regions[..] {
        [] => view.bucket_regions(bucket.number).to_vec(),
        names => regions::resolve(view, names)?,
    };
    Ok(BucketLayout {
        number: bucket.number,
        replicas: moved.replicas,
        regions,
    })
}

/// Checks that a bucket can start to move to a layout.
///
/// # Errors
/// Says what to do instead.
pub fn check(view: &View, bucket: &Bucket, target: &BucketLayout) -> Result<(), Rejection> {
    let name = &bucket.name;
    if let Some(moving) = view.bucket_move()
        && !(moving.is_cancelled && moving.target == *target)
    {
        let other = view.bucket(moving.target.number).map_or("", |b| &b.name);
        return Err(Rejection::Conflict(format!(
            "bucket `{other}` is moving, and one move runs at a time: wait for it, or cancel it"
        )));
    }
    let (from, to) = (Layout::of(view, bucket), Layout::from(target));
    if from == to {
        let why = format!("bucket `{name}` already has these replicas and regions");
        return Err(Rejection::Conflict(why));
    }
    let checked = match shortage(view, from, to) {
        Some(shortage) => Err(format!("{shortage}; add nodes, or ask for fewer replicas")),
        None => check_levels(view, bucket, from, to),
    };
    checked.map_err(|why| Rejection::Invalid(format!("cannot move bucket `{name}`: {why}")))
}

/// The number of active nodes in each region that a layout covers.
pub fn active_nodes<'a>(view: &'a View, layout: Layout<'_>) -> BTreeMap<&'a str, usize> {
    let counts = |m: &&Member| m.state == MemberState::Active && layout.covers(&m.region);
    let mut nodes = BTreeMap::new();
    for member in view.members.iter().filter(counts) {
        *nodes.entry(member.region.as_str()).or_default() += 1;
    }
    nodes
}

/// Why the nodes are too few for a moving bucket's partitions to switch from one layout to the
/// other. `None` if they suffice.
pub fn shortage(view: &View, from: Layout<'_>, to: Layout<'_>) -> Option<Shortage> {
    let leaves = active_nodes(view, from).into_keys().any(|r| !to.covers(r));
    // A region that is short of nodes may stay so if the bucket neither grows nor leaves another.
    let is_as_before =
        |region: &str| from.covers(region) && to.replicas <= from.replicas && !leaves;
    let is_gone = |one: &Shortage| one.nodes == 0 && from.covers(&one.region);
    short_regions(view, to).find(|one| !is_as_before(&one.region) && !is_gone(one))
}

/// Why no partition of the moving bucket may switch now. A cancelled move is not held, because its
/// region may have been short of nodes from the start, and the other one may be lost.
pub fn hold(view: &View) -> Option<Shortage> {
    let moving = view.bucket_move().filter(|moving| !moving.is_cancelled)?;
    let [from, to] = Layout::ends(view, view.bucket(moving.target.number)?);
    shortage(view, from, to).filter(|_| moving.pending(view.table.partitions) > 0)
}

/// The regions that have fewer active nodes than a layout has replicas.
pub fn short_regions<'a>(
    view: &'a View,
    layout: Layout<'a>,
) -> impl Iterator<Item = Shortage> + 'a {
    let mut nodes = active_nodes(view, layout);
    for region in layout.regions {
        nodes.entry(region).or_default();
    }
    let shortages = nodes.into_iter().map(move |(region, nodes)| Shortage {
        region: region.into(),
        nodes,
        replicas: layout.replicas,
    });
    shortages.filter(|one| one.nodes < one.replicas.into())
}

/// Checks that a bucket has a move to cancel, and a node to return to.
pub(super) fn check_cancel(view: &View, bucket: &Bucket) -> Result<(), Rejection> {
    let name = &bucket.name;
    if view
        .move_of(bucket.number)
        .is_none_or(|one| one.is_cancelled)
    {
        let why = format!("bucket `{name}` has no move to cancel");
        return Err(Rejection::Conflict(why));
    }
    let own = Layout::of(view, bucket);
    if active_nodes(view, own).is_empty() {
        return Err(Rejection::Invalid(format!(
            "cannot cancel the move of bucket `{name}`: {} has no active node to return to; add \
             nodes there, or let the move finish",
            listed(own.regions)
        )));
    }
    Ok(())
}

pub(super) fn propose(
    view: &View,
    bucket: &Bucket,
    command: &MoveBucket,
) -> Result<BucketLayout, Rejection> {
    let target = target(view, bucket, command)?;
    check(view, bucket, &target)?;
    Ok(target)
}

/// Refuses a move after which default levels with explicit numbers cannot be met, or no longer
/// overlap.
fn check_levels(
    view: &View,
    bucket: &Bucket,
    from: Layout<'_>,
    to: Layout<'_>,
) -> Result<(), String> {
    let (read, write) = (bucket.read_level, bucket.write_level);
    let counts = |layout: Layout<'_>| {
        let nodes = active_nodes(view, layout).into_values();
        let replicas: Vec<_> = nodes.map(|n| n.min(layout.replicas.into())).collect();
        let reads = needed(read, Side::Read, &replicas);
        let writes = needed(write, Side::Write, &replicas);
        (reads, writes, replicas.iter().sum::<usize>())
    };
    let is_explicit = |level| matches!(level, Level::Explicit { .. });
    let (reads, writes, all) = counts(from);
    let overlapped = reads + writes > all;
    let (reads, writes, all) = counts(to);
    let problem = match () {
        () if !is_explicit(read) && !is_explicit(write) => return Ok(()),
        () if reads.max(writes) > all => "cannot be met",
        () if overlapped && reads + writes <= all => "would let reads miss writes",
        () => return Ok(()),
    };
    Err(format!(
        "its default levels `{read}` and `{write}` {problem} with {all} replicas; change them to \
         `quorum` with `annulet bucket set` first"
    ))
}

/// The fewest replicas that meet a level, given their number in each region.
fn needed(level: Level, side: Side, replicas: &[usize]) -> usize {
    let majorities = replicas.iter().map(|count| majority(*count));
    match (level, side) {
        (Level::One | Level::Available, _) => 1,
        (Level::Quorum, _) => majority(replicas.iter().sum()),
        (Level::All, _) => replicas.iter().sum(),
        (Level::LocalQuorum, _) => majorities.min().unwrap_or(0),
        (Level::EachQuorum, _) => majorities.sum(),
        (Level::Explicit { read, .. }, Side::Read) => read.into(),
        (Level::Explicit { write, .. }, Side::Write) => write.into(),
    }
}

/// Starts a move, or resumes a cancelled one. Ordinary moves then lengthen the lists if necessary.
pub(super) fn start(view: &mut View, target: &BucketLayout) -> Result<(), String> {
    bucket_mut(view, target.number)?;
    match view.bucket_move() {
        Some(moving) if moving.is_cancelled && moving.target == *target => reverse(view),
        Some(_) => return Err("another bucket move is in progress".into()),
        None => {
            let moving = BucketMove::new(target.clone(), view.epoch, view.table.partitions);
            *view.tip.features.bucket_move_mut() = Some(Box::new(moving));
        }
    }
    if crate::rebalance::reconcile::list_length(view) < target.replicas.into() {
        view.table.list_length = target.replicas;
    }
    erasures::withdraw(view, target.number, &target.regions);
    Ok(())
}

pub(super) fn cancel(view: &mut View, number: u32) -> Result<(), String> {
    if view
        .move_of(number)
        .is_none_or(|moving| moving.is_cancelled)
    {
        return Err(format!("bucket number {number} has no move to cancel"));
    }
    reverse(view);
    Ok(())
}

/// Gives a bucket the layout that all its partitions have, and erases it from the regions that only
/// the other layout has.
pub(super) fn end(view: &mut View, number: u32) -> Result<(), String> {
    let partitions = view.table.partitions;
    let moving = view.move_of(number).filter(|m| m.pending(partitions) == 0);
    let Some((moving, bucket)) = moving.zip(view.bucket(number)) else {
        return Err(format!("bucket number {number} has no move that can end"));
    };
    let [from, to] = Layout::ends(view, bucket);
    let is_left = |region: &str| from.covers(region) && !to.covers(region);
    let mut erasure = Erasure::default();
    erasure.bucket = Some(number);
    erasure.unconfirmed = moving.removed.clone();
    let removed = &mut erasure.unconfirmed.named;
    removed.retain(|node| is_left(&node.region));
    let members = view.members.iter().map(|member| &member.region);
    let regions = members.chain(removed.iter().map(|node| &node.region));
    let left: BTreeSet<_> = regions.filter(|region| is_left(region)).collect();
    erasure.regions = left.into_iter().cloned().collect();
    let (replicas, regions) = (to.replicas, to.regions.to_vec());
    bucket_mut(view, number)?.replicas = replicas;
    view.tip.features.set_bucket_regions(number, regions);
    *view.tip.features.bucket_move_mut() = None;
    if !erasure.regions.is_empty() {
        erasures::start(view, erasure);
    }
    Ok(())
}

/// Drops the move of a bucket that is about to be deleted.
pub(super) fn handle_deletion(view: &mut View, number: u32) {
    if view.move_of(number).is_some() {
        abort_layout_moves(view);
        *view.tip.features.bucket_move_mut() = None;
    }
}

/// Remembers a removed member if the bucket may have to be erased from its region.
pub(super) fn handle_removal(view: &mut View, member: &Member) {
    let bucket = view
        .bucket_move()
        .and_then(|m| view.bucket(m.target.number));
    let may_be_left = bucket.is_some_and(|bucket| {
        let [from, to] = Layout::ends(view, bucket);
        from.covers(&member.region) != to.covers(&member.region)
    });
    if let Some(moving) = view.tip.features.bucket_move_mut()
        && may_be_left
    {
        moving.removed.add(member);
    }
}

/// Changes the direction of the move. Partitions keep their layouts until they switch again.
fn reverse(view: &mut View) {
    abort_layout_moves(view);
    if let Some(moving) = view.tip.features.bucket_move_mut() {
        moving.is_cancelled = !moving.is_cancelled;
        moving.epoch = view.epoch;
    }
}

fn abort_layout_moves(view: &mut View) {
    let joint = view.table.joint.iter().map(|joint| joint.partition);
    let switching: Vec<_> = joint.filter(|at| view.switching(*at).is_some()).collect();
    for partition in switching {
        end_joint(view, partition, false, view.epoch);
    }
}
