//! The size limit and grace period that a bucket command results in.

use super::{Rejection, default_grace_ms};
use annulet_protocol::bucket::Bucket;
use annulet_protocol::size_limit::{EVICTING_GRACE_MS, SetWithLimit, SizeLimit};
use annulet_protocol::view::View;

/// The default grace period of a new bucket, unless it is the usual one.
pub(super) fn initial_grace_ms(bucket: &Bucket, limit: Option<SizeLimit>) -> Option<u64> {
    let evicts = limit.is_some_and(|limit| limit.evict);
    evicts
        .then_some(EVICTING_GRACE_MS)
        .or_else(|| default_grace_ms(bucket))
}

/// The limit after a change, and the grace period if that changes too.
pub(super) fn after_change(
    view: &View,
    number: u32,
    change: &SetWithLimit,
) -> Result<(Option<SizeLimit>, Option<u64>), Rejection> {
    let current = view.size_limit(number);
    let evicted = current.is_some_and(|limit| limit.evict);
    let max_bytes = change.max_bytes.or(current.map(|limit| limit.max_bytes));
    let max_bytes = max_bytes.filter(|bytes| *bytes > 0);
    if max_bytes.is_none() && change.evict == Some(true) {
        return Err(Rejection::Invalid(format!(
            "bucket `{}` cannot evict without a size limit",
            change.set.name
        )));
    }
    let evict = change.evict.unwrap_or(evicted);
    let shortened = (evict && !evicted).then(|| view.grace_ms(number).min(EVICTING_GRACE_MS));
    let limit = max_bytes.map(|bytes| SizeLimit::new(bytes, evict));
    Ok((limit, change.grace_ms.or(shortened)))
}
