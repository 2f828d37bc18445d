//! Applies an epoch's changes to the [erasures](annulet_protocol::erasure).

use annulet_protocol::erasure::Erasure;
use annulet_protocol::regions::includes;
use annulet_protocol::view::{Member, MemberState, View};

/// Starts an erasure in this epoch. It includes an unfinished one of the same bucket.
pub(super) fn start(view: &mut View, mut erasure: Erasure) {
    erasure.epoch = view.epoch;
    if let Some(earlier) = take(view, erasure.bucket).filter(|earlier| !earlier.is_finished) {
        erasure.unconfirmed.merge(earlier.unconfirmed);
        if earlier.regions.is_empty() {
            erasure.regions.clear();
        } else if !erasure.regions.is_empty() {
            erasure.regions.extend(earlier.regions);
            erasure.regions.sort_unstable();
            erasure.regions.dedup();
        }
    }
    insert(view, erasure);
}

/// Finishes the erasure that an epoch started. Members that are marked lost have not confirmed it.
pub(super) fn finish(view: &mut View, epoch: u64) -> Result<(), String> {
    let mut erasures = view.erasures().iter();
    let found = erasures.find(|one| one.epoch == epoch && !one.is_finished);
    let bucket = found.map(|erasure| erasure.bucket);
    let erasure = bucket.and_then(|bucket| take(view, bucket));
    let mut erasure = erasure.ok_or_else(|| format!("epoch {epoch} has no erasure to finish"))?;
    for member in &view.members {
        if member.state == MemberState::Lost && erasure.is_due_in(&member.region) {
            erasure.unconfirmed.add(member);
        }
    }
    erasure.is_finished = true;
    if !erasure.unconfirmed.is_empty() {
        insert(view, erasure);
    }
    Ok(())
}

/// Stops erasing a bucket from the regions that it is about to return to.
pub(super) fn withdraw(view: &mut View, bucket: u32, homes: &[String]) {
    if let Some(mut erasure) = take(view, Some(bucket)) {
        erasure.regions.retain(|region| !includes(homes, region));
        if !erasure.regions.is_empty() {
            insert(view, erasure);
        }
    }
}

/// The unfinished erasure of a bucket that is deleted continues as one of the deleted buckets.
pub(super) fn handle_deletion(view: &mut View, bucket: u32) {
    if let Some(mut erasure) = take(view, Some(bucket)).filter(|one| !one.is_finished) {
        erasure.bucket = None;
        start(view, erasure);
    }
}

pub(super) fn handle_removal(view: &mut View, member: &Member) {
    let erasures = view.tip.features.erasures_mut().iter_mut();
    for erasure in erasures.filter(|erasure| erasure.is_due_in(&member.region)) {
        erasure.unconfirmed.add(member);
    }
}

fn take(view: &mut View, bucket: Option<u32>) -> Option<Erasure> {
    let erasures = view.tip.features.erasures_mut();
    let at = erasures.binary_search_by_key(&bucket, |erasure| erasure.bucket);
    Some(erasures.remove(at.ok()?))
}

fn insert(view: &mut View, erasure: Erasure) {
    let erasures = view.tip.features.erasures_mut();
    let at = erasures.partition_point(|other| other.bucket < erasure.bucket);
    erasures.insert(at, erasure);
}
