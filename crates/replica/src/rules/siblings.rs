//! The rules for `siblings` records: assigning dots, merging, comparing, and storing hints.
//!
//! | rule | where |
//! |---|---|
//! | client input matches the key, is intact, and is not far ahead | `admit_*`, `refuse_incoming` |
//! | a replica assigns dots, or a fallback node for its hint | `mint` |
//! | an actor is never reused on a record that may have lost its writes | `Marks::tenure` |
//! | expired siblings do not block writes | `mint` |
//! | a merge drops nothing that its writer has not seen | `Siblings::merge` |

use super::draft::{Draft, Held};
use super::late::{self, Lateness};
use super::{AHEAD_MS_MAX, Admitted, KeyLocation, Moment, Mutation, Replica, Task, bad, refusal};
use crate::hints::store::{HintRecord, StoredHint};
use crate::repair::marks::Standing;
use crate::storage::layout::siblings::{self as layout, Marks};
use crate::storage::{Family, Store, StoreError};
use annulet_protocol::clock::Stamp;
use annulet_protocol::codec::merged_bytes_max;
use annulet_protocol::hash::parse_storage_key;
use annulet_protocol::limits::GRACE_MS;
use annulet_protocol::message::{Answer, Lacking, Read, Refusal, RefusalKind, Source, Written};
use annulet_protocol::record::Damage;
use annulet_protocol::scan::PageKey;
use annulet_protocol::siblings::message::{Compare, Found, Merge, Mint, Minted};
use annulet_protocol::siblings::{Actor, Put, PutError, Sibling, Siblings};
use bytes::Bytes;

/// The incoming record or context of a mutation.
#[derive(Clone, Copy)]
struct Incoming<'a> {
    record: &'a Siblings,
    source: Source,
    /// Whether it adds values, and so needs disk space.
    adds: bool,
    /// This node's standing at the key. `None`: it stores a hint.
    standing: Option<Standing>,
}

impl Replica {
    /// Validates a put, and returns its decoded context.
    pub(super) fn admit_mint(&self, moment: Moment<'_>, mint: &Mint) -> Result<Siblings, Refusal> {
        let Mint {
            bucket, key, write, ..
        } = mint;
        let most = moment.view.value_bytes_max as usize;
        if write.value.len() > most {
            let why = format!(
                "the value has {} bytes; the limit is {most}",
                write.value.len()
            );
            return Err(Refusal::new(RefusalKind::TooLarge, why));
        }
        if !write.is_sound(*bucket, key) && !fault!(self, ChecksumIgnored) {
            return Err(bad(Damage::Record));
        }
        if mint.context.is_empty() {
            return Ok(Siblings::default());
        }
        let context = unseal(*bucket, key, &mint.context)?;
        // Its siblings would be stored without their values.
        if context.iter().len() > 0 {
            let why =
                "invalid context: it contains values; pass the context that the read returned";
            return Err(Refusal::new(RefusalKind::BadChecksum, why));
        }
        Ok(context)
    }

    /// Decodes and validates the record of a merge.
    pub(super) fn admit_merge(
        &self,
        moment: Moment<'_>,
        merge: &Merge,
    ) -> Result<Siblings, Refusal> {
        let record = unseal(merge.bucket, &merge.key, &merge.record)?;
        let most = moment.view.value_bytes_max as usize;
        for sibling in record.iter() {
            let write = &sibling.write;
            if write.value.len() > most {
                let why = format!(
                    "a value has {} bytes; the limit is {most}",
                    write.value.len()
                );
                return Err(Refusal::new(RefusalKind::TooLarge, why));
            }
            if !write.is_sound(merge.bucket, &merge.key) && !fault!(self, ChecksumIgnored) {
                return Err(bad(Damage::Record));
            }
        }
        Ok(record)
    }

    /// Decides a mutation of a `siblings` record. `found` is the stored entry.
    ///
    /// # Errors
    /// [`StoreError::Failed`].
    pub(super) fn decide_siblings(
        &self,
        store: &impl Store,
        moment: Moment<'_>,
        admitted: &Admitted<'_>,
        found: Result<Option<Bytes>, StoreError>,
        draft: &mut Draft,
    ) -> Result<Answer, StoreError> {
        let key = &admitted.storage_key;
        let is_asked = !matches!(admitted.mutation, Mutation::Task(_));
        let held = match draft.held(key) {
            Some(held) => Ok(held.clone()),
            None => found.and_then(|entry| {
                if is_asked && entry.is_some() {
                    draft.check_memory()?;
                }
                load(store, key, entry)
            }),
        };
        let held = match (held, admitted.mutation) {
            (Err(failed @ StoreError::Failed(_)), _) => return Err(failed),
            (Ok(held), _) => held,
            (Err(_), Mutation::Task(Task::RestoreSiblings { record, .. })) => {
                return Ok(self.restore_siblings(moment, admitted, record, draft));
            }
            (Err(error), _) => return Ok(Answer::Refused(refusal(error))),
        };
        // Count the whole record: its causal history alone can be megabytes, and every change
        // rewrites it.
        let found = if held.record.is_nothing() {
            0
        } else {
            held.record.wire_bytes()
        };
        if is_asked && let Err(error) = draft.reserve_memory(found) {
            return Ok(Answer::Refused(refusal(error)));
        }
        Ok(self.change_siblings(moment, admitted, held, draft))
    }

    fn change_siblings(
        &self,
        moment: Moment<'_>,
        admitted: &Admitted<'_>,
        mut held: Held,
        draft: &mut Draft,
    ) -> Answer {
        let key = &admitted.storage_key;
        let nothing = Siblings::default();
        let incoming = admitted.incoming.as_ref().unwrap_or(&nothing);
        let standing = admitted.standing(self, moment);
        if let Mutation::Compare(Compare { fingerprint, .. }) = admitted.mutation {
            self.note_touched(admitted, false, draft);
            return if held.record.fingerprint() == *fingerprint {
                Answer::Written(Written::default())
            } else {
                Answer::Lacking(Lacking {})
            };
        }
        let is_purged = standing.complete && held == Held::default();
        held.record.raise(standing.floor());
        let mut after = held.clone();
        let answer = match admitted.mutation {
            Mutation::Mint(mint) => {
                let tenure = held.marks.tenure.map(|stamp| stamp.0);
                let tenure = tenure.unwrap_or_else(|| lists_epoch(moment, admitted));
                let context = (incoming, Some(standing));
                match self.mint(moment, mint, context, tenure, &mut after.record) {
                    Err(refusal) => return Answer::Refused(refusal),
                    Ok(Put::Minted(dot)) => draft.note_minted(key, dot),
                    Ok(Put::Known) => {}
                }
                after.record.forget_past(moment.safe_ms);
                minted(mint, &after.record)
            }
            Mutation::Merge(merge) => {
                let incoming = (merge.source, incoming);
                // In an `async` bucket, a crash can make a replica lose a value that it minted.
                let is_durable = admitted.place.is_some_and(|place| self.is_durable(place));
                let tenure = is_durable.then(|| lists_epoch(moment, admitted));
                match self.absorb(moment, standing, incoming, &mut after.record, tenure) {
                    Err(refusal) => return Answer::Refused(refusal),
                    Ok(answer) => answer,
                }
            }
            Mutation::Task(task) => {
                apply_task(task, &mut after);
                after.record.forget_past(moment.safe_ms);
                Answer::Written(Written::default())
            }
            // Other mutations are not routed here.
            _ => return Answer::Written(Written::default()),
        };
        // A higher base alone tells a replica nothing about a key that it does not have.
        let changed = after.record != held.record && !(is_purged && after.record.is_nothing());
        if changed {
            draft.put_siblings(key, after, &held, standing);
        }
        self.note_touched(admitted, changed, draft);
        answer
    }

    /// Merges a record from a client, a hint or another replica. Returns the answer to give once
    /// the result is stored.
    fn absorb(
        &self,
        moment: Moment<'_>,
        standing: Standing,
        (source, record): (Source, &Siblings),
        held: &mut Siblings,
        tenure: Option<u64>,
    ) -> Result<Answer, Refusal> {
        let incoming = Incoming {
            record,
            source,
            adds: record.iter().len() > 0,
            standing: Some(standing),
        };
        if let Some(refusal) = self.refuse_incoming(moment, incoming, held) {
            return Err(refusal);
        }
        let answer = match self.siblings_lateness(standing, (source, record), held, tenure) {
            Lateness::Late => return Err(late::refuse(moment, standing, source)),
            // The newer values are merged, and the sender quarantines the record for the old one.
            Lateness::Covered if source == Source::Handoff => {
                Answer::Refused(late::refuse(moment, standing, source))
            }
            Lateness::Covered | Lateness::InTime => Answer::Written(Written::default()),
        };
        #[cfg(feature = "faults")]
        let without_base = fault!(self, BaseIgnored).then(|| record.without_base());
        #[cfg(feature = "faults")]
        let record = without_base.as_ref().unwrap_or(record);
        held.absorb(record);
        held.forget_past(moment.safe_ms);
        refuse_size(moment, incoming, held).map_or(Ok(answer), Err)
    }

    /// Replaces a corrupt record under a new tenure, because dots that only this node held may be
    /// lost. The tenure is stored even if the other replicas have nothing.
    fn restore_siblings(
        &self,
        moment: Moment<'_>,
        admitted: &Admitted<'_>,
        record: &Siblings,
        draft: &mut Draft,
    ) -> Answer {
        let mut restored = Held {
            record: record.clone(),
            apart: None,
            marks: Marks {
                tenure: Some(moment.stamp),
                changed: None,
            },
        };
        restored.record.forget_past(moment.safe_ms);
        if !restored.record.fits() {
            let why = "merging the other replicas' siblings of the key would exceed the limits";
            return Answer::Refused(Refusal::new(RefusalKind::Full, why));
        }
        // Any separately stored values belong to the corrupt record.
        draft.remove_value(&admitted.storage_key);
        let standing = admitted.standing(self, moment);
        draft.put_siblings(&admitted.storage_key, restored, &Held::default(), standing);
        self.note_touched(admitted, true, draft);
        Answer::Written(Written::default())
    }

    /// Makes the answer wait for the key's sync, where durability requires it.
    fn note_touched(&self, admitted: &Admitted<'_>, changed: bool, draft: &mut Draft) {
        let own = matches!(
            admitted.mutation,
            Mutation::Task(Task::RestoreSiblings { .. })
        );
        let hash = match admitted.place {
            Some(place) if self.is_durable(place) => Some(place.hash),
            None if own => parse_storage_key(&admitted.storage_key).map(|(hash, _, _)| hash),
            Some(_) | None => None,
        };
        draft.needs_sync |= changed && hash.is_some();
        draft.touched.extend(hash);
    }

    /// Adds a value to a record, under a new dot of this node's.
    fn mint(
        &self,
        moment: Moment<'_>,
        mint: &Mint,
        (context, standing): (&Siblings, Option<Standing>),
        tenure: u64,
        record: &mut Siblings,
    ) -> Result<Put, Refusal> {
        let incoming = Incoming {
            record: context,
            source: Source::FirstHand,
            adds: true,
            standing,
        };
        if let Some(refusal) = self.refuse_incoming(moment, incoming, record) {
            return Err(refusal);
        }
        let first_sent = Stamp::at(mint.write.op.first_sent_ms);
        let standing = standing.unwrap_or_default();
        if let Some(refusal) = self.refuse_stamp(moment, first_sent, Some(standing.marks.closed)) {
            return Err(refusal);
        }
        // An earlier attempt may have been applied, overwritten and purged.
        if self.is_late(standing, Source::FirstHand, first_sent) && !record.has_done(&mint.write.op)
        {
            return Err(late::refuse(moment, standing, Source::FirstHand));
        }
        let overdue = super::pending::refuse_overdue_at_replica(moment, mint.bucket, first_sent);
        if let Some(refusal) = overdue.filter(|_| !record.has_done(&mint.write.op)) {
            return Err(refusal);
        }
        let actor = Actor {
            node: self.node,
            incarnation: self.incarnation,
            tenure,
        };
        let write = (mint.write.clone(), mint.again);
        let most = moment.view.value_bytes_max as usize;
        #[cfg(feature = "faults")]
        if fault!(self, LateMinted) {
            *record = record.forgetting(&mint.write.op);
        }
        let before = (record.iter().len() > 0).then(|| record.value_bytes() as u64);
        let bytes = record.value_bytes() + mint.write.value.len();
        if record.iter().len() >= self.siblings_tidied || bytes > most {
            // Drop expired siblings, which are invisible but could block the write. One clock may
            // be wrong, so they must have expired by both the writer's time and safe time.
            let over_ms = moment.safe_ms.min(mint.write.op.first_sent_ms);
            *record = record.without_expired(over_ms);
        }
        // Cap the timestamp. After a fast clock is corrected, this node's timestamps stay ahead,
        // and other replicas would refuse them.
        let latest = Stamp::at(moment.now_ms.saturating_add(self.skew_ms_max));
        let stamp = moment.stamp.min(latest).max(standing.marks.closed.next());
        let put = record.put(context, write, (actor, stamp), most);
        let put = put.map_err(put_refusal).map_err(|refusal| {
            let is_expired = |sibling: &Sibling| sibling.write.is_expired(moment.now_ms);
            if record.iter().any(is_expired) {
                super::quota::with_expiry_delay(moment, refusal)
            } else {
                refusal
            }
        })?;
        let grown =
            super::quota::refuse_growth(moment, mint.bucket, before, record.value_bytes() as u64);
        if let (Some(refusal), Put::Minted(_)) = (grown, &put) {
            return Err(refusal);
        }
        // The context may add actors, and push the record over the limit.
        if record.fits() {
            Ok(put)
        } else {
            Err(put_refusal(PutError::TooManyActors))
        }
    }

    /// Checks an incoming record or context. Its dots must not be far ahead of this node's clock,
    /// and its base must be well in the past.
    fn refuse_incoming(
        &self,
        moment: Moment<'_>,
        incoming: Incoming<'_>,
        held: &Siblings,
    ) -> Option<Refusal> {
        let Incoming {
            record,
            source,
            adds,
            standing,
        } = incoming;
        // Every base is some replica's floor, so this replica has closed it. Only a range whose
        // replicas were all lost can have lower marks, and there an old base covers nothing.
        let latest = match standing {
            Some(standing) => {
                let old_ms = moment.now_ms.saturating_sub(GRACE_MS) + self.skew_ms_max;
                standing.marks.closed.max(Stamp::at(old_ms))
            }
            None => Stamp::at(moment.now_ms + self.skew_ms_max),
        };
        if record.base().millis() > latest.millis() && !fault!(self, SkewAccepted) {
            let why = "the context's base is newer than this replica's closed mark: read the key \
                       again, and write with the new context";
            return Some(Refusal::new(RefusalKind::SkewedClock, why));
        }
        let known = standing.unwrap_or_default().marks.closed.max(held.newest());
        if source != Source::FirstHand {
            // No node can have assigned such a dot, and no later dot could exceed it.
            let latest_ms = moment.now_ms.saturating_add(AHEAD_MS_MAX);
            let minted = record.newest().millis() <= latest_ms.max(known.millis() + 1);
            let why = "the siblings record has a timestamp more than a year in the future";
            return (!minted).then(|| Refusal::new(RefusalKind::BadChecksum, why));
        }
        let refused = self.refuse_stamp(moment, record.newest(), Some(known));
        refused.or_else(|| self.refuse_disk_full(moment, adds))
    }

    /// Applies a put or a merge to a hint.
    pub(super) fn siblings_hint(
        &self,
        moment: Moment<'_>,
        (admitted, place): (&Admitted<'_>, KeyLocation<'_>),
        current: Option<&StoredHint>,
    ) -> Result<(StoredHint, Answer), Refusal> {
        let incoming = admitted.incoming.clone().unwrap_or_default();
        let (mut record, tenure) = match current.map(|hint| &hint.record) {
            Some(HintRecord::Siblings { record, tenure }) => (record.clone(), *tenure),
            Some(HintRecord::Lww(_)) => {
                let why = format!(
                    "the existing hint in bucket `{}` has a different record type",
                    place.bucket.name
                );
                return Err(Refusal::new(RefusalKind::Damaged, why));
            }
            None => (Siblings::default(), moment.stamp),
        };
        let is_forgotten = |one: &Sibling| {
            let mut dots = one.minted.iter().map(|minting| minting.dot.stamp);
            dots.any(|dot| record.base() < dot && dot <= incoming.base())
                && !incoming.has_done(&one.write.op)
        };
        if record.iter().any(is_forgotten) {
            // The merge would drop a value that no replica may have seen.
            let why = "this node has an older hint for the key: use another fallback node";
            return Err(Refusal::new(RefusalKind::Full, why));
        }
        let (owners, answer) = match admitted.mutation {
            Mutation::Mint(mint) => {
                self.mint(moment, mint, (&incoming, None), tenure.0, &mut record)?;
                record.forget_past(moment.safe_ms);
                (&mint.owners, minted(mint, &record))
            }
            Mutation::Merge(merge) => {
                let incoming = Incoming {
                    record: &incoming,
                    source: merge.source,
                    adds: incoming.iter().len() > 0,
                    standing: None,
                };
                if let Some(refusal) = self.refuse_incoming(moment, incoming, &record) {
                    return Err(refusal);
                }
                record.absorb(incoming.record);
                record.forget_past(moment.safe_ms);
                if let Some(refusal) = refuse_size(moment, incoming, &record) {
                    return Err(refusal);
                }
                (&merge.owners, Answer::Written(Written::default()))
            }
            _ => {
                return Err(Refusal::new(
                    RefusalKind::Other,
                    "the operation cannot be stored as a hint",
                ));
            }
        };
        let record = HintRecord::Siblings { record, tenure };
        let mut hint = StoredHint::join(current, record, owners, moment);
        let changed = current.is_some_and(|before| before.record != hint.record);
        if hint.aside || changed {
            // The replicas take the new values, and reject the hint again for the old ones.
            hint.aside = false;
            hint.since_ms = moment.now_ms;
        }
        Ok((hint, answer))
    }
}

/// Refuses a merged record that is too large to read back or send. Each node limits its own puts,
/// but a merge combines those of several nodes.
fn refuse_size(moment: Moment<'_>, incoming: Incoming<'_>, merged: &Siblings) -> Option<Refusal> {
    let most = merged_bytes_max(moment.view.value_bytes_max as usize);
    let too_long = incoming.adds && merged.value_bytes() > most;
    (too_long || !merged.fits()).then(|| {
        let why = "the key has too many siblings: read it, then write with the returned context";
        Refusal::new(RefusalKind::Full, why)
    })
}

/// The epoch that set the lists of the key's partition. It makes a node that loses and regains the
/// partition a new actor, even without a restart.
fn lists_epoch(moment: Moment<'_>, admitted: &Admitted<'_>) -> u64 {
    let table = &moment.view.table;
    let hash = admitted.place.map(|place| place.hash);
    hash.map_or(table.epoch, |h| {
        table.lists_epoch(h.partition(table.partitions))
    })
}

/// Applies an expiry or restore task to a record.
fn apply_task(task: &Task, held: &mut Held) {
    match task {
        Task::ExpireSiblings { until_ms, .. } => {
            held.record = held.record.without_expired(*until_ms);
        }
        Task::RestoreSiblings { record, .. } => held.record = held.record.merge(record),
        // Other tasks are not routed here.
        _ => {}
    }
}

/// The answer to a put: the whole record, without the value that the client has.
fn minted(mint: &Mint, record: &Siblings) -> Answer {
    Answer::Minted(Minted {
        record: record.seal_without(mint.bucket, &mint.key, &mint.write.op),
    })
}

fn unseal(bucket: u32, key: &[u8], bytes: &[u8]) -> Result<Siblings, Refusal> {
    let read = Siblings::unseal(bucket, key, bytes);
    read.map_err(|error| Refusal::new(RefusalKind::BadChecksum, error.to_string()))
}

fn put_refusal(error: PutError) -> Refusal {
    let kind = match error {
        PutError::TooMany | PutError::TooLong => RefusalKind::Conflict,
        PutError::TooManyActors => RefusalKind::Full,
        PutError::TooOld => RefusalKind::SkewedClock,
    };
    Refusal::new(kind, error.to_string())
}

/// Decodes a record, and reads its values if they are stored separately.
pub(crate) fn load(
    store: &impl Store,
    key: &Bytes,
    entry: Option<Bytes>,
) -> Result<Held, StoreError> {
    let Some(entry) = entry else {
        return Ok(Held::default());
    };
    let stored = layout::decode(entry).map_err(StoreError::Damaged)?;
    let Some(apart) = stored.apart else {
        return Ok(Held {
            record: stored.record,
            apart: None,
            marks: stored.marks,
        });
    };
    let values = store.read_value(key, apart.value_bytes)?;
    let missing = || StoreError::Damaged("the values of a stored record are missing".into());
    let values = values.ok_or_else(missing)?;
    let record = layout::decode_values(values, apart).map_err(StoreError::Damaged)?;
    Ok(Held {
        record,
        apart: Some(apart),
        marks: stored.marks,
    })
}

/// Answers a read from the stored entry, merged with the key's hint if one is given.
pub(super) fn answer_read(
    store: &impl Store,
    (read, floor): (&Read, Stamp),
    storage_key: &Bytes,
    (entry, hint): (Result<Option<Bytes>, StoreError>, Option<StoredHint>),
) -> Answer {
    let answered = entry.and_then(|entry| {
        let bare_will_do = read.head_only && hint.is_none();
        if let (Some(entry), true) = (&entry, bare_will_do) {
            let mut stored = layout::decode(entry.clone()).map_err(StoreError::Damaged)?;
            stored.record.raise(floor);
            return Ok((stored.record.bare(), true));
        }
        // An absent key is a record with the floor as its base, which covers what was purged.
        let mut record = load_again(store, storage_key, entry)?;
        record.raise(floor);
        if let Some(HintRecord::Siblings { record: hint, .. }) = hint.map(|hint| hint.record) {
            record = record.merge(&hint);
        }
        let most = read.value_bytes_max.map(|most| most as usize);
        let bare = read.head_only || most.is_some_and(|most| record.value_bytes() > most);
        Ok((if bare { record.bare() } else { record }, bare))
    });
    match answered {
        Err(error) => Answer::Refused(refusal(error)),
        Ok((record, _)) if record == Siblings::default() => Answer::Absent(Default::default()),
        Ok((record, bare)) => Answer::Siblings(Found {
            record: record.seal(read.bucket, &read.key),
            bare,
        }),
    }
}

/// The key as a scan page lists it.
pub(super) fn page_key(key: Bytes, entry: Bytes) -> Result<PageKey, StoreError> {
    let record = layout::decode(entry).map_err(StoreError::Damaged)?.record;
    let absent = (record.iter().len() == 0).then(|| record.fingerprint());
    Ok(PageKey { key, absent })
}

/// Like [`load`], but retries in case the record was replaced between reading its entry and its
/// values.
fn load_again(
    store: &impl Store,
    key: &Bytes,
    entry: Option<Bytes>,
) -> Result<Siblings, StoreError> {
    /// To exhaust these, a writer would have to replace the record during every attempt.
    const ATTEMPTS: usize = 8;
    let mut entry = entry;
    let mut last = StoreError::Damaged(String::new());
    for _ in 0..ATTEMPTS {
        match load(store, key, entry) {
            Ok(held) => return Ok(held.record),
            Err(StoreError::Damaged(why)) => last = StoreError::Damaged(why),
            Err(error) => return Err(error),
        }
        let again = store.read(Family::Records, std::slice::from_ref(key)).pop();
        entry = again.unwrap_or(Ok(None))?;
    }
    Err(last)
}
