//! Refuses client writes that grow a bucket whose share on this node has reached its quota, or a
//! group that has reached its limit.
//!
//! Deletes, renewals, repair and streaming always pass. Refusing repair would stop purging.

use super::RequestContext;
use crate::size_limit::expiry::delay_ms;
use crate::storage::layout::register::Stored as Acceptor;
use crate::storage::layout::{Stored, StoredValue};
use annulet_protocol::hash::KeyHash;
use annulet_protocol::message::{Refusal, RefusalKind, Source};
use annulet_protocol::record::{Kind, Record};
use annulet_protocol::register::message::{Accept, Prepare};

/// An existing value may always grow to this many bytes, so that counters keep counting.
const FREE_BYTES: u64 = 32;
/// A refusal shows this many characters of a group's name.
const NAME_CHARS_MAX: usize = 100;

/// A quota that a node's share of a bucket has reached, or a limit that a group has reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FullQuota {
    /// The bucket's number.
    pub bucket: u32,
    /// The group's position. `None`: the whole bucket.
    pub group: Option<KeyHash>,
    /// The limit that was measured against. The finding is void once the limit is higher.
    pub max_bytes: u64,
}

/// Judges a write that changes the bytes of a key's values. `before` is `None` without a value.
/// `key` is `None` for a hint, which no group limit refuses.
pub(super) fn refuse_growth(
    context: RequestContext<'_>,
    (bucket, key): (u32, Option<&[u8]>),
    before: Option<u64>,
    after: u64,
) -> Option<Refusal> {
    let grows = before.is_none_or(|before| after > before.max(FREE_BYTES));
    if context.full_quotas.is_empty() || !grows || context.view.evicts(bucket) {
        return None;
    }
    let why = full_bucket(context, bucket).or_else(|| full_group(context, bucket, key?))?;
    let refusal = Refusal::new(RefusalKind::Quota, why);
    Some(with_expiry_delay(context, refusal))
}

/// Whether a bucket or a group was found to be full under this limit or a higher one.
fn is_full(context: RequestContext<'_>, bucket: u32, group: Option<KeyHash>, limit: u64) -> bool {
    let all = context.full_quotas;
    let found = all.binary_search_by_key(&(bucket, group), |one| (one.bucket, one.group));
    found.is_ok_and(|at| limit <= all[at].max_bytes)
}

fn full_bucket(context: RequestContext<'_>, bucket: u32) -> Option<String> {
    let limit = context.view.size_limit(bucket)?;
    if !is_full(context, bucket, None, limit.max_bytes) {
        return None;
    }
    Some(format!(
        "bucket `{}` has reached its quota of {} bytes: delete keys, or raise the limit with \
         `annulet bucket set --max-bytes`",
        context.view.bucket(bucket)?.name,
        limit.max_bytes
    ))
}

fn full_group(context: RequestContext<'_>, bucket: u32, key: &[u8]) -> Option<String> {
    let groups = context.view.groups(bucket)?;
    let hasher = context.view.hasher(bucket);
    if !is_full(
        context,
        bucket,
        Some(hasher.position(key)),
        groups.max_bytes,
    ) {
        return None;
    }
    let group = String::from_utf8_lossy(hasher.group_name(key).unwrap_or(key));
    let group: String = group.chars().take(NAME_CHARS_MAX).collect();
    let name = &context.view.bucket(bucket)?.name;
    Some(format!(
        "group {group:?} of bucket `{name}` has reached its limit of {} bytes; keys that agree up \
         to their first {:?} form a group: delete some of its keys, or raise the limit with \
         `annulet bucket set {name} --group-max-bytes SIZE`",
        groups.max_bytes, groups.separator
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
    is_new.then(|| refuse_growth(context, (prepare.bucket, Some(&prepare.key)), None, 0))?
}

/// Judges an `lww` write, or a hint, against the record that it would replace.
pub(super) fn refuse_record(
    context: RequestContext<'_>,
    at: (u32, Option<&[u8]>),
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
    refuse_growth(context, at, before, record.value.len() as u64)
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
    let at = (accept.bucket, Some(&accept.key[..]));
    let refusal = refuse_growth(context, at, before, accept.head.length.into())?;
    // A replica that missed the acquisition of a lock would take its renewal for a new key.
    let known = accepted.map(|accepted| accepted.ballot);
    let mut earlier = accept.log.iter().filter(|entry| entry.at < accept.ballot);
    let is_stale = earlier.any(|entry| Some(entry.at) > known);
    (before.is_some() || !is_stale).then_some(refusal)
}
