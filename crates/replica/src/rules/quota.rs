//! Refuses client writes that grow a bucket whose share on this node has reached its quota.
//!
//! Deletes, renewals, repair and streaming always pass. Refusing repair would stop purging.

use super::RequestContext;
use crate::size_limit::expiry::delay_ms;
use crate::storage::layout::register::Stored as Acceptor;
use crate::storage::layout::{Stored, StoredValue};
use annulet_protocol::message::{Refusal, RefusalKind, Source};
use annulet_protocol::record::{Kind, Record};
use annulet_protocol::register::message::{Accept, Prepare};

/// An existing value may always grow to this many bytes, so that counters keep counting.
const FREE_BYTES: u64 = 32;

/// A quota that a node's share of a bucket has reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FullQuota {
    /// The bucket's number.
    pub bucket: u32,
    /// The limit that was measured against. The finding is void once the limit is higher.
    pub max_bytes: u64,
}

/// Judges a write that changes the bytes of a key's values. `before` is `None` without a value.
pub(super) fn refuse_growth(
    context: RequestContext<'_>,
    bucket: u32,
    before: Option<u64>,
    after: u64,
) -> Option<Refusal> {
    let full = context
        .full_quotas
        .iter()
        .find(|one| one.bucket == bucket)?;
    let limit = context.view.size_limit(bucket)?;
    let grows = before.is_none_or(|before| after > before.max(FREE_BYTES));
    if !grows || limit.evict || limit.max_bytes > full.max_bytes {
        return None;
    }
    let why = format!(
        "bucket `{}` has reached its quota of {} bytes: delete keys, or raise the limit with \
         `annulet bucket set --max-bytes`",
        context.view.bucket(bucket)?.name,
        limit.max_bytes
    );
    Some(with_expiry_delay(
        context,
        Refusal::new(RefusalKind::Quota, why),
    ))
}

/// Adds to a refusal why expired values still count, if safe time is behind.
pub(super) fn with_expiry_delay(context: RequestContext<'_>, mut refusal: Refusal) -> Refusal {
    if let Some(delay_ms) = delay_ms(context) {
        refusal.message += &format!(
            "; expired values are removed {} s late, because safe time is behind: check the \
             clocks, then run `annulet cluster trust-clocks`",
            delay_ms / 1_000
        );
    }
    refusal
}

/// Judges the prepare of a put. A promise for a new key would be stored for a grace period.
pub(super) fn refuse_prepare(
    context: RequestContext<'_>,
    prepare: &Prepare,
    acceptor: &Acceptor,
) -> Option<Refusal> {
    let is_new = prepare.adds && *acceptor == Acceptor::default();
    is_new.then(|| refuse_growth(context, prepare.bucket, None, 0))?
}

/// Judges an `lww` write, or a hint, against the record that it would replace.
pub(super) fn refuse_record(
    context: RequestContext<'_>,
    bucket: u32,
    source: Source,
    record: &Record,
    current: Option<&Stored>,
) -> Option<Refusal> {
    let is_put = source == Source::FirstHand && record.head.kind == Kind::Value;
    let is_known = |stored: &Stored| record.head.freshness(&stored.head).is_le();
    if context.full_quotas.is_empty() || !is_put || current.is_some_and(is_known) {
        return None;
    }
    let value =
        current.filter(|one| one.head.kind == Kind::Value && one.value != StoredValue::Gone);
    let before = value.map(Stored::value_bytes);
    refuse_growth(context, bucket, before, record.value.len() as u64)
}

/// Judges the accept of a new strong value.
pub(super) fn refuse_accept(
    context: RequestContext<'_>,
    accept: &Accept,
    acceptor: &Acceptor,
) -> Option<Refusal> {
    let accepted = acceptor.accepted();
    let head = accepted.map(|accepted| accepted.value.register.head);
    let value = head.filter(|head| head.kind == Kind::Value);
    let before = value.map(|head| u64::from(head.length));
    let refusal = refuse_growth(context, accept.bucket, before, accept.head.length.into())?;
    // A replica that missed the acquisition of a lock would take its renewal for a new key.
    let known = accepted.map(|accepted| accepted.ballot);
    let mut earlier = accept.log.iter().filter(|entry| entry.at < accept.ballot);
    let is_stale = earlier.any(|entry| Some(entry.at) > known);
    (before.is_some() || !is_stale).then_some(refusal)
}
