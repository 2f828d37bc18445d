//! The bucket move and the erasures that are in progress.

use crate::commands::bucket::moves;
use annulet::admin::BucketMoveStatus;
use serde_json::Value;

/// The most that the text output lists. Evacuating a region can leave an erasure for each bucket.
const LISTED_MAX: usize = 5;

pub(crate) fn lines(all: &[BucketMoveStatus]) -> Vec<String> {
    let mut lines: Vec<_> = all.iter().take(LISTED_MAX).map(moves::describe).collect();
    if let more @ 1.. = all.len() - lines.len() {
        lines.push(format!("and {more} more buckets are being erased"));
    }
    lines
}

pub(crate) fn to_json(all: &[BucketMoveStatus]) -> Value {
    all.iter().map(moves::to_json).collect()
}
