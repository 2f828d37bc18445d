//! The writes that this node has yet to hand to a range's replicas: hints and undrained records.
//! The replicas ask for them before they close the range.

use super::draft::Draft;
use super::{Mutation, Replica, RequestContext, refusal};
use crate::hints::store::{self, HintRecord, StoredHint, Tally};
use crate::rebalance::entry::StreamedEntry;
use crate::rebalance::ownership::RangeOwnership;
use crate::rebalance::page;
use crate::storage::layout::siblings as siblings_layout;
use crate::storage::{Batch, Store, StoreError};
use annulet_protocol::bucket::Mode;
use annulet_protocol::hash::{KeyHash, parse_storage_key};
use annulet_protocol::ids::NodeId;
use annulet_protocol::limits::GRACE_MS_MIN;
use annulet_protocol::message::{Refusal, RefusalKind, Source};
use annulet_protocol::record::Record;
use annulet_protocol::repair::{Pending, RANGES_MAX, RangeId, Ranges};
use annulet_protocol::siblings::Sibling;
use annulet_protocol::timestamp::Stamp;
use annulet_ring::placement::replicas::ReplicaSet;
use bytes::Bytes;
use std::collections::BTreeMap;

impl Replica {
    /// Reports the pending writes. A node that lacks the request's epoch refuses, because it may
    /// not know yet that it has lost a range.
    pub(crate) fn pending(
        &self,
        store: &impl Store,
        context: RequestContext<'_>,
        epoch: u64,
        asked: &Ranges,
    ) -> Result<Pending, Refusal> {
        let view = context.view;
        if epoch > view.ordinal() {
            let why = format!("this node is still at epoch {}", view.epoch);
            return Err(Refusal::new(RefusalKind::Behind, why));
        }
        super::anti_entropy::check_ranges(view, asked)?;
        let lost = RangeOwnership::load(store).map_err(refusal)?.lost;
        let lost = lost.iter().filter(|_| !fault!(self, DrainsNotAwaited));
        let mut draining: Vec<_> = lost.map(|lost| (lost.from, lost.until)).collect();
        // They are sorted, so the last one that fits can stand for the rest of the ring.
        if draining.len() > RANGES_MAX {
            draining.truncate(RANGES_MAX);
            draining[RANGES_MAX - 1].1 = KeyHash(u64::MAX);
        }
        let targets = Tally::of(store).map_err(refusal)?.waiting.into_keys();
        let mut search = HintSearch {
            targets: targets.filter(|_| !fault!(self, HintsNotAwaited)).collect(),
            left: READS_MAX,
        };
        let mut partitions = BTreeMap::new();
        let oldest = |range: &RangeId| {
            let is_valid = range.partition < asked.partitions;
            let token_range =
                is_valid.then(|| KeyHash::token_range(range.partition, asked.partitions))?;
            // A node that is regaining the range no longer lists it as draining.
            if self
                .bucket(context, (epoch, Mode::ALL), range.bucket, token_range.0)
                .is_err()
            {
                return Some(Stamp::default());
            }
            let found = partitions.entry(range.partition);
            match found.or_insert_with(|| search.oldest(store, token_range)) {
                Some(buckets) => buckets.get(&range.bucket).copied(),
                None => Some(Stamp::default()),
            }
        };
        Ok(Pending {
            time_ms: context.safe_ms,
            hints: asked.ranges.iter().map(oldest).collect(),
            draining,
        })
    }

    /// Turns a record that is about to be discarded into a hint for the other replicas, unless they
    /// have provably seen all of it. They then judge it as they would in a drain.
    ///
    /// The limit on hints does not apply, because the record frees as much space.
    pub(crate) fn rescue(
        &self,
        store: &impl Store,
        context: RequestContext<'_>,
        key: &Bytes,
        Rescued(draft): &mut Rescued,
    ) -> Result<usize, StoreError> {
        let view = context.view;
        let at = parse_storage_key(key).and_then(|(hash, n, _)| Some((hash, view.bucket(n)?)));
        let (Some((hash, bucket)), Some(entry)) = (at, page::stored(store, view, key)?) else {
            return Ok(0);
        };
        // A range that awaits clearing holds only leftovers, which were drained or are stale.
        if context.unready.iter().any(|one| one.covers(bucket, hash)) {
            return Ok(entry.bytes());
        }
        let floor = context.marks.at(bucket.number, hash).floor;
        let has_changed = || {
            let stored = siblings_layout::decode(entry.entry.clone());
            stored.is_ok_and(|stored| stored.marks.changed.unwrap_or_default() >= floor)
        };
        let record = match StreamedEntry::read(bucket.mode, &entry).map_err(StoreError::Corrupt)? {
            StreamedEntry::Record(head, Some(value))
                if head.version.stamp > floor || head.expiry.is_some_and(|e| e.stamp > floor) =>
            {
                HintRecord::Lww(Record { head, value })
            }
            StreamedEntry::Siblings(record) if record.newest() > floor || has_changed() => {
                let tenure = Stamp::at(context.now_ms);
                HintRecord::Siblings { record, tenure }
            }
            _ => return Ok(entry.bytes()),
        };
        let current = store::read(store, std::slice::from_ref(key)).pop();
        let current = current.unwrap_or(Ok(None))?;
        let record = match &current {
            Some(current) => current.record.merge(record),
            None => record,
        };
        let replicas = ReplicaSet::of(view, bucket, hash);
        let targets: Vec<_> = replicas.all().filter(|node| *node != self.node).collect();
        let hint = StoredHint {
            quarantined: false,
            ..StoredHint::join(current.as_ref(), record, &targets, context)
        };
        if !fault!(self, UnseenWritesDiscarded) {
            draft.put_hint(store, key, current.as_ref(), Some(hint))?;
        }
        Ok(entry.bytes())
    }
}

/// The hints that [`Replica::rescue`] has made for one batch.
pub(crate) struct Rescued(Draft);

impl Rescued {
    pub(crate) fn new() -> Self {
        Self(Draft::new(0))
    }

    pub(crate) fn into_batch(self) -> Batch {
        self.0.finish().batch
    }
}

/// Refuses to hold the only copy of a write that the replicas may have closed already, on this
/// node's word that it had no such hint. An eighth of the grace period is the margin for a hint
/// that is being stored while the node answers.
pub(super) fn refuse_overdue(context: RequestContext<'_>, mutation: &Mutation) -> Option<Refusal> {
    let (bucket, written_ms) = match mutation {
        Mutation::Hint(hint) if hint.source == Source::FirstHand => {
            (hint.bucket, hint.record.head.version.stamp.millis())
        }
        Mutation::AssignDot(assign) => (assign.bucket, assign.write.op.first_sent_ms),
        _ => return None,
    };
    refuse_age(context, bucket, context.now_ms.saturating_sub(written_ms))
}

/// The same for a replica, which may lose the range before the others have pulled the write. It
/// judges by safe time, as closing does, so that a jump of the clocks refuses nothing.
pub(super) fn refuse_overdue_at_replica(
    context: RequestContext<'_>,
    bucket: u32,
    written: Stamp,
) -> Option<Refusal> {
    let now_ms = context.safe_ms.min(context.now_ms);
    refuse_age(context, bucket, now_ms.saturating_sub(written.millis()))
}

fn refuse_age(context: RequestContext<'_>, bucket: u32, age_ms: u64) -> Option<Refusal> {
    if age_ms < GRACE_MS_MIN - GRACE_MS_MIN / 8 {
        return None;
    }
    let grace_ms = context.view.grace_ms(bucket);
    (age_ms >= grace_ms - grace_ms / 8).then(|| {
        let why = format!(
            "the write is {age_ms} ms old, too old for a grace period of {grace_ms} ms; \
             check the client's clock, or raise the bucket's grace period"
        );
        Refusal::new(RefusalKind::SkewedClock, why)
    })
}

/// A bounded search through the hints that are not quarantined.
struct HintSearch {
    targets: Vec<NodeId>,
    /// The reads that remain. Each KiB of a hint counts as another one.
    left: usize,
}

impl HintSearch {
    /// The oldest timestamp of each bucket in a partition. `None`: its hints are too many, or
    /// cannot be read now.
    fn oldest(
        &mut self,
        store: &impl Store,
        token_range: (KeyHash, KeyHash),
    ) -> Option<BTreeMap<u32, Stamp>> {
        let (from, until) = token_range;
        let mut oldest = BTreeMap::new();
        let mut count = 0;
        for target in &self.targets {
            let mut after = Bytes::copy_from_slice(&from.0.to_be_bytes());
            loop {
                self.left = self.left.checked_sub(1).filter(|_| count <= HINTS_MAX)?;
                let next = store::waiting_for(store, *target, &after, 1).ok()?.pop();
                let Some(next) = next else { break };
                after = next.key;
                let parsed = parse_storage_key(&after).filter(|(hash, ..)| *hash <= until);
                let Some((_, bucket, _)) = parsed else { break };
                count += 1;
                let hint = match store::read(store, std::slice::from_ref(&after)).pop()? {
                    Ok(Some(hint)) => hint,
                    // A corrupt hint is never delivered.
                    Ok(None) | Err(StoreError::Corrupt(_)) => continue,
                    Err(_) => return None,
                };
                self.left = self.left.saturating_sub(hint.bytes(&after) as usize >> 10);
                if let Some(stamp) = earliest(&hint.record) {
                    let known = oldest.entry(bucket).or_insert(stamp);
                    *known = stamp.min(*known);
                }
            }
        }
        Some(oldest)
    }
}

/// The timestamp by which replicas judge a hint. A delete of siblings has none, and is never late.
fn earliest(record: &HintRecord) -> Option<Stamp> {
    match record {
        HintRecord::Lww(record) => Some(record.head.version.stamp),
        HintRecord::Siblings { record, .. } => record.iter().map(Sibling::earliest).min(),
    }
}

/// The most reads for one question, and the most hints that are read in one partition.
const READS_MAX: usize = 32_768;
const HINTS_MAX: usize = 256;
