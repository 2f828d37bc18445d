//! Answers other replicas' anti-entropy questions, and merges the records pulled from them.
//!
//! A recovering replica still answers, so that all replicas can recover from each other at once.

use super::draft::{Draft, Held};
use super::rebalance::merge_record;
use super::strong::decode_register;
use super::{Admitted, KeyLocation, ReadAnswers, Replica, RequestContext, refusal};
use crate::rebalance::drain::confirm;
use crate::rebalance::entry::StreamedEntry;
use crate::rebalance::page::stored;
use crate::repair::digest::{Digest, register_dead_at};
use crate::repair::fingerprints::{Fingerprints, listing};
use crate::repair::former;
use crate::repair::maintenance::range_state_in;
use crate::storage::layout::register;
use crate::storage::{Family, Store, StoreError};
use annulet_protocol::bucket::Mode;
use annulet_protocol::hash::{KeyHash, parse_storage_key};
use annulet_protocol::limits::PAGE_BYTES_MAX;
use annulet_protocol::message::{Answer, Refusal, RefusalKind, Written};
use annulet_protocol::rebalance::CopiedEntry;
use annulet_protocol::repair::{BlockFingerprints, Blocks, Confirm, Confirmed};
use annulet_protocol::repair::{FORMERS_MAX, FormerReplica, RepairAnswer, RepairQuestion};
use annulet_protocol::repair::{Fetch, Fetched, KEYS_MAX, List, Listed, ListedKey, Parts};
use annulet_protocol::repair::{RANGES_MAX, RangeId, RangeState, Ranges, States, Versions};
use annulet_protocol::siblings::Siblings;
use annulet_protocol::timestamp::Stamp;
use annulet_protocol::view::View;
use annulet_ring::placement::replicas::ReplicaSet;
use bytes::Bytes;
use std::collections::BTreeSet;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

impl Replica {
    /// Answers anti-entropy questions, each with the epoch of its request.
    pub fn answer_repairs<'a>(
        &self,
        store: &impl Store,
        context: RequestContext<'a>,
        fingerprints: &Fingerprints,
        questions: impl IntoIterator<Item = (u64, &'a RepairQuestion)>,
    ) -> ReadAnswers {
        let mut corrupt = Vec::new();
        let mut touched = Vec::new();
        let answer = |(epoch, question): (u64, &RepairQuestion)| {
            let answer = match question {
                RepairQuestion::Ranges(ranges) => {
                    self.states(store, context, epoch, fingerprints, ranges)
                }
                RepairQuestion::Parts(parts) => self.parts(context, epoch, fingerprints, parts),
                RepairQuestion::Blocks(asked) => self.blocks(context, epoch, fingerprints, asked),
                RepairQuestion::List(list) => self.list(store, context, epoch, list),
                RepairQuestion::Confirm(asked) => self
                    .confirm(store, context, epoch, asked, &mut touched)
                    .map(RepairAnswer::Confirmed),
                RepairQuestion::Fetch(fetch) => {
                    self.fetch(store, context, epoch, fetch, &mut corrupt)
                }
                RepairQuestion::Pending(ranges) => self
                    .pending(store, context, epoch, ranges)
                    .map(RepairAnswer::Pending),
                RepairQuestion::Versions(asked) => {
                    let version =
                        |bucket: &u32| self.bucket_version(context, fingerprints, *bucket);
                    let versions = asked.buckets.iter().map(version).collect();
                    Ok(RepairAnswer::Versions(Versions { versions }))
                }
                RepairQuestion::Unknown => {
                    let why = "this node's version does not support the question";
                    Err(Refusal::new(RefusalKind::Unsupported, why))
                }
            };
            answer.map_or_else(Answer::Refused, Answer::Repair)
        };
        ReadAnswers {
            answers: questions.into_iter().map(answer).collect(),
            touched,
            corrupt,
        }
    }

    /// A hash of all that the states of a bucket's ranges depend on.
    pub(crate) fn bucket_version(
        &self,
        context: RequestContext<'_>,
        fingerprints: &Fingerprints,
        bucket: u32,
    ) -> u64 {
        let numbers = [
            context.view.ordinal(),
            context.marks.checksum(bucket),
            fingerprints.version(bucket),
        ];
        let seed = xxh3_64(&self.incarnation.0);
        xxh3_64_with_seed(numbers.map(u64::to_le_bytes).as_flattened(), seed)
    }

    /// Checks that this node is a current replica of a token range within one partition.
    fn place_range<'a>(
        &self,
        context: RequestContext<'a>,
        epoch: u64,
        bucket: u32,
        token_range: (KeyHash, KeyHash),
    ) -> Result<KeyLocation<'a>, Refusal> {
        let (from, until) = token_range;
        let partitions = context.view.table.partitions;
        let bucket = self.bucket(context, (epoch, Mode::ALL), bucket, from)?;
        let place = self.stand(context, KeyLocation::new(bucket, from))?;
        let within = from <= until && from.partition(partitions) == until.partition(partitions);
        if !place.range_state.complete || !within {
            let why = "this node is not a current replica of the whole token range";
            return Err(Refusal::new(RefusalKind::NotReplica, why));
        }
        Ok(place)
    }

    fn states(
        &self,
        store: &impl Store,
        context: RequestContext<'_>,
        epoch: u64,
        fingerprints: &Fingerprints,
        asked @ Ranges { partitions, ranges }: &Ranges,
    ) -> Result<RepairAnswer, Refusal> {
        check_ranges(context.view, asked)?;
        let state = |range: &RangeId| {
            let is_valid = range.partition < *partitions;
            let token_range =
                is_valid.then(|| KeyHash::token_range(range.partition, *partitions))?;
            let range_state = self
                .place_range(context, epoch, range.bucket, token_range)
                .ok()?
                .range_state;
            let totals = fingerprints.totals(*partitions, *range);
            let marks = range_state.marks;
            Some(RangeState {
                fingerprint: totals.map(|totals| totals.fingerprint),
                closed: marks.closed,
                merged: marks.merged,
                floor: marks.floor,
                purging: totals.is_some_and(|totals| totals.due <= marks.floor),
                recovering: range_state.has_lost_marks(),
                depth: totals.map_or(0, |totals| totals.depth),
            })
        };
        Ok(RepairAnswer::States(States {
            time_ms: context.safe_ms,
            states: ranges.iter().map(state).collect(),
            formers: formers_of_moving(store, context.view, ranges).map_err(refusal)?,
            forwarding: Vec::new(),
        }))
    }

    fn parts(
        &self,
        context: RequestContext<'_>,
        epoch: u64,
        fingerprints: &Fingerprints,
        asked: &Parts,
    ) -> Result<RepairAnswer, Refusal> {
        let token_range = (asked.from, asked.until);
        self.place_range(context, epoch, asked.bucket, token_range)?;
        let parts = fingerprints.parts(context.view.table.partitions, asked.bucket, token_range);
        let why = "this node has no fingerprints of that token range";
        let parts = parts.ok_or_else(|| Refusal::new(RefusalKind::Behind, why))?;
        Ok(RepairAnswer::Fingerprints(Box::new(parts)))
    }

    fn blocks(
        &self,
        context: RequestContext<'_>,
        epoch: u64,
        fingerprints: &Fingerprints,
        asked: &Blocks,
    ) -> Result<RepairAnswer, Refusal> {
        let group @ (bucket, position) = (asked.bucket, asked.position);
        self.place_range(context, epoch, bucket, (position, position))?;
        if context.view.groups(bucket).is_some() {
            fingerprints.want_blocks(group);
        }
        let fingerprints = fingerprints.of_blocks(group, &asked.after, &asked.ends);
        Ok(RepairAnswer::Blocks(BlockFingerprints { fingerprints }))
    }

    fn list(
        &self,
        store: &impl Store,
        context: RequestContext<'_>,
        epoch: u64,
        asked: &List,
    ) -> Result<RepairAnswer, Refusal> {
        let place = self.place_range(context, epoch, asked.bucket, (asked.from, asked.until))?;
        let partitions = context.view.table.partitions;
        let limits = (KEYS_MAX, PAGE_BYTES_MAX as usize);
        let span = listing(partitions, asked.bucket, (asked.from, asked.until), limits);
        let span = span.after(&asked.after).through(&asked.last);
        let last = Some(asked.last.clone()).filter(|last| !last.is_empty());
        let page = store.range(Family::Records, &span).map_err(refusal)?;
        let read_bytes = u32::try_from(page.bytes()).unwrap_or(u32::MAX);
        let cut = page.entries.last().filter(|_| page.cut);
        let cut = cut
            .map(|(key, _)| key.clone())
            .filter(|key| Some(key) != last.as_ref());
        let digests = page.entries.into_iter();
        let digests = digests.map(|(key, entry)| (Digest::or_corrupt(&key, &entry), key));
        let mut digests: Vec<_> = digests.collect();
        let all = digests
            .iter()
            .fold(0, |all, (one, _)| all ^ one.fingerprint);
        let is_same = cut.is_none() && all == asked.digest;
        digests.retain(|(digest, _)| !is_same && digest.dead > place.range_state.floor());
        let listed = digests.into_iter().map(|(digest, key)| ListedKey {
            key,
            digest: digest.fingerprint,
            stamp: digest.stamp,
            changed: digest.changed,
            empty: digest.value_bytes.is_none(),
        });
        Ok(RepairAnswer::Listed(Listed {
            keys: listed.collect(),
            reached: cut.or(last),
            read_bytes,
        }))
    }

    /// The asker deletes what this confirms. So, unlike a listing, it is refused during a recovery
    /// and waits for the sync.
    fn confirm(
        &self,
        store: &impl Store,
        context: RequestContext<'_>,
        epoch: u64,
        asked: &Confirm,
        touched: &mut Vec<KeyHash>,
    ) -> Result<Confirmed, Refusal> {
        let token_range = (asked.from, asked.until);
        let place =
            self.readable(self.place_range(context, epoch, asked.bucket, token_range)?)?;
        let records_max = (asked.records_max as usize).clamp(1, KEYS_MAX);
        let limits = (records_max, 2 * PAGE_BYTES_MAX as usize);
        let partitions = context.view.table.partitions;
        let span = listing(partitions, asked.bucket, token_range, limits);
        let page = store.range(Family::Records, &span).map_err(refusal)?;
        let mut fingerprints = Vec::new();
        for (key, entry) in page.entries {
            if !fault!(self, ConfirmedUnsynced) {
                touched.extend(parse_storage_key(&key).map(|(hash, ..)| hash));
            }
            fingerprints.extend(confirm::fingerprint(place.bucket.mode, key, entry));
        }
        let digest = fingerprints.iter().copied().reduce(|all, one| all ^ one);
        let all = digest == Some(asked.digest);
        fingerprints.retain(|_| !all);
        Ok(Confirmed { all, fingerprints })
    }

    fn fetch(
        &self,
        store: &impl Store,
        context: RequestContext<'_>,
        epoch: u64,
        asked: &Fetch,
        corrupt: &mut Vec<Bytes>,
    ) -> Result<RepairAnswer, Refusal> {
        check_count(asked.keys.len(), KEYS_MAX)?;
        let mut fetched = Fetched::default();
        let mut left = asked.bytes_max.clamp(1, PAGE_BYTES_MAX) as usize;
        for key in &asked.keys {
            if left == 0 {
                break;
            }
            let place = parse_storage_key(key).and_then(|(hash, bucket, _)| {
                self.place_range(context, epoch, bucket, (hash, hash)).ok()
            });
            let found = place.map(|place| {
                let entry = stored(store, context.view, key)?;
                let verified = |entry: CopiedEntry| {
                    let read = StreamedEntry::read(place.bucket.mode, &entry);
                    read.map(|_| entry).map_err(StoreError::Corrupt)
                };
                entry.map(verified).transpose()
            });
            match found {
                Some(Ok(entry)) => {
                    left = left.saturating_sub(entry.as_ref().map_or(0, CopiedEntry::bytes));
                    fetched.entries.extend(entry);
                }
                Some(Err(StoreError::Corrupt(_) | StoreError::Unreadable(_))) => {
                    corrupt.push(key.clone());
                    fetched.failed.push(key.clone());
                }
                Some(Err(error)) => return Err(refusal(error)),
                None => fetched.failed.push(key.clone()),
            }
            fetched.count += 1;
        }
        Ok(RepairAnswer::Fetched(fetched))
    }

    /// Checks a record that was pulled under the preference lists of epoch `lists_epoch`, from a
    /// replica that had merged this timestamp.
    pub(super) fn admit_repaired<'a>(
        &self,
        context: RequestContext<'a>,
        lists_epoch: u64,
        merged: Stamp,
        entry: &CopiedEntry,
    ) -> Result<KeyLocation<'a>, Refusal> {
        let (hash, bucket) = super::rebalance::check_key(context.view, &entry.key)?;
        let range = RangeId::from((bucket, hash.partition(context.view.table.partitions)));
        let replicas = range_state_in(context.view, context.marks, self.node, range);
        if replicas.is_none_or(|(_, ReplicaSet { epoch, .. })| epoch != lists_epoch) {
            let why = "the replicas of the key have changed";
            return Err(Refusal::new(RefusalKind::StaleEpoch, why));
        }
        let place = self.place_range(context, context.view.ordinal(), bucket, (hash, hash))?;
        // The floor can rise during a slow transfer, past a delete that the source had not seen.
        if merged < place.range_state.floor() && !fault!(self, SourceMarkIgnored) {
            let why = "the range was purged while the record was in flight";
            return Err(Refusal::new(RefusalKind::Closed, why));
        }
        Ok(place)
    }

    /// Merges a record from a replica that has merged this one's floor.
    ///
    /// Such a record is accepted whatever its age: that replica has seen every tombstone that this
    /// one has purged. Only a record that would be purged at once is left out.
    ///
    /// # Errors
    /// [`StoreError::Failed`].
    pub(super) fn decide_repaired(
        &self,
        store: &impl Store,
        admitted: &Admitted<'_>,
        place: KeyLocation<'_>,
        entry: &CopiedEntry,
        found: Result<Option<Bytes>, StoreError>,
        draft: &mut Draft,
    ) -> Result<Answer, StoreError> {
        let key = &admitted.storage_key;
        debug_assert!(place.range_state.complete, "only a current replica pulls");
        let floor = place.range_state.floor();
        let changed = match StreamedEntry::read(place.bucket.mode, entry) {
            Err(why) => return Ok(Answer::Refused(Refusal::new(RefusalKind::BadChecksum, why))),
            Ok(StreamedEntry::Record(head, value)) => {
                merge_record(key, head, value, Some(floor), found, draft)
            }
            Ok(StreamedEntry::Siblings(record)) => {
                merge_siblings(store, key, place, &record, found, draft)
            }
            Ok(StreamedEntry::Register(..)) => merge_register(entry, floor, found, draft),
        };
        match changed {
            Err(failed @ StoreError::Failed(_)) => Err(failed),
            Err(error) => Ok(Answer::Refused(refusal(error))),
            Ok(changed) => {
                if self.is_durable(place) {
                    draft.needs_sync |= changed;
                    draft.touched.push(place.hash);
                }
                Ok(Answer::Written(Written::default()))
            }
        }
    }
}

/// The former replicas of those ranges that are in a joint configuration.
fn formers_of_moving(
    store: &impl Store,
    view: &View,
    ranges: &[RangeId],
) -> Result<Vec<FormerReplica>, StoreError> {
    let moving = ranges
        .iter()
        .filter_map(|range| view.table.joint(range.partition));
    let token_ranges: BTreeSet<_> = moving
        .map(|joint| KeyHash::token_range(joint.partition, view.table.partitions))
        .collect();
    if token_ranges.is_empty() {
        return Ok(Vec::new());
    }
    let mut formers = former::load(store)?;
    formers.retain(|former| {
        token_ranges
            .iter()
            .any(|token_range| former.meets(*token_range))
    });
    formers.truncate(FORMERS_MAX);
    Ok(formers)
}

pub(super) fn check_ranges(view: &View, asked: &Ranges) -> Result<(), Refusal> {
    check_count(asked.ranges.len(), RANGES_MAX)?;
    if asked.partitions != view.table.partitions {
        let why = "the partition count has changed";
        return Err(Refusal::new(RefusalKind::StaleEpoch, why));
    }
    Ok(())
}

fn check_count(count: usize, most: usize) -> Result<(), Refusal> {
    if count <= most {
        Ok(())
    } else {
        let why = format!("the question has more than {most} entries");
        Err(Refusal::new(RefusalKind::TooLarge, why))
    }
}

/// Merges the records as they are stored, and applies the floor afterwards. Applying it first
/// would drop an old sibling that this replica has lost.
fn merge_siblings(
    store: &impl Store,
    key: &Bytes,
    place: KeyLocation<'_>,
    record: &Siblings,
    found: Result<Option<Bytes>, StoreError>,
    draft: &mut Draft,
) -> Result<bool, StoreError> {
    let held = match draft.held(key) {
        Some(held) => held.clone(),
        None => super::siblings::load(store, key, found?)?,
    };
    let floor = place.range_state.floor();
    let merged = held.record.merge(record).trimmed(floor);
    if merged.agrees(&held.record.trimmed(floor)) {
        return Ok(false);
    }
    if !merged.fits() {
        let why = "merging the replicas' siblings of a key would exceed the limits";
        return Err(StoreError::Busy(why.into()));
    }
    let after = Held {
        record: merged,
        ..held.clone()
    };
    debug_assert!(after.knows_all_of(&held), "a merge forgets no dot");
    draft.put_siblings(key, after, &held, place.range_state);
    Ok(true)
}

/// Takes another acceptor's state, as if the messages that led to it arrived here late.
fn merge_register(
    entry: &CopiedEntry,
    floor: Stamp,
    found: Result<Option<Bytes>, StoreError>,
    draft: &mut Draft,
) -> Result<bool, StoreError> {
    let key = &entry.key;
    let current = match draft.register(key) {
        Some(stored) => stored.clone(),
        None => decode_register(found, key)?,
    };
    let theirs = register::decode(entry.entry.clone()).map_err(StoreError::Corrupt)?;
    if current == register::Stored::default() && register_dead_at(&theirs) <= floor {
        return Ok(false);
    }
    let mut acceptor = current.clone();
    let mut value = None;
    if let Some(accepted) = theirs.accepted() {
        acceptor.adopt(accepted);
        let register = &accepted.value;
        let separate = entry.value.clone().filter(|_| register.is_separate());
        let separate = separate.map(|bytes| register::decode_value(bytes, &register.register.head));
        value = separate.transpose().map_err(StoreError::Corrupt)?;
    }
    acceptor.promise_too(theirs.promised());
    debug_assert!(
        acceptor.promised() >= current.promised(),
        "a promise never falls"
    );
    if acceptor == current {
        return Ok(false);
    }
    draft.put_register(key, &current, acceptor, value.as_ref());
    Ok(true)
}
