//! The rules for `siblings` records: assigning dots, merging, comparing, and storing hints.
//!
//! | rule | where |
//! |---|---|
//! | client input matches the key, is intact, and is not far ahead | `admit_*`, `refuse_incoming` |
//! | a replica assigns dots, or a fallback node for its hint | `assign_dot` |
//! | an actor is never reused on a record that may have lost its writes | `Marks::tenure` |
//! | expired siblings do not block writes | `assign_dot` |
//! | a merge drops nothing that its writer has not seen | `Siblings::merge` |

use super::draft::{Draft, Held};
use super::late::{self, Lateness, Tenure};
use super::{
    AHEAD_MS_MAX, Admitted, KeyLocation, Mutation, Replica, RequestContext, Task, bad, refusal,
};
use crate::hints::store::{HintRecord, StoredHint};
use crate::repair::marks::LocalRangeState;
use crate::storage::layout::siblings::{self as layout, Marks};
use crate::storage::rereads::Rereads;
use crate::storage::{Store, StoreError};
use annulet_protocol::codec::merged_bytes_max;
use annulet_protocol::hash::parse_storage_key;
use annulet_protocol::limits::GRACE_MS;
use annulet_protocol::message::{Answer, Lacking, Read, Refusal, RefusalKind, Source, Written};
use annulet_protocol::record::Corruption;
use annulet_protocol::scan::PageKey;
use annulet_protocol::siblings::message::{AssignDot, Compare, DotAssigned, Found, Merge};
use annulet_protocol::siblings::{Actor, Put, PutError, Sibling, Siblings};
use annulet_protocol::timestamp::Stamp;
use bytes::Bytes;

/// The incoming record or context of a mutation.
#[derive(Clone, Copy)]
struct Incoming<'a> {
    record: &'a Siblings,
    source: Source,
    /// Whether it adds values, and so needs disk space.
    adds: bool,
    /// This node's state of the key's range. `None`: it stores a hint.
    range_state: Option<LocalRangeState>,
}

impl Replica {
    /// Validates a put, and returns its decoded context.
    pub(super) fn admit_assign_dot(
        &self,
        context: RequestContext<'_>,
        assign: &AssignDot,
    ) -> Result<Siblings, Refusal> {
        let AssignDot {
            bucket, key, write, ..
        } = assign;
        let most = context.view.value_bytes_max as usize;
        if write.value.len() > most {
            let why = format!(
                "the value has {} bytes; the limit is {most}",
                write.value.len()
            );
            return Err(Refusal::new(RefusalKind::TooLarge, why));
        }
        if !write.is_sound(*bucket, key) && !fault!(self, ChecksumIgnored) {
            return Err(bad(Corruption::Record));
        }
        if assign.context.is_empty() {
            return Ok(Siblings::default());
        }
        let causal = unseal(*bucket, key, &assign.context)?;
        // Its siblings would be stored without their values.
        if causal.iter().len() > 0 {
            let why =
                "invalid context: it contains values; pass the context that the read returned";
            return Err(Refusal::new(RefusalKind::BadChecksum, why));
        }
        Ok(causal)
    }

    /// Decodes and validates the record of a merge.
    pub(super) fn admit_merge(
        &self,
        context: RequestContext<'_>,
        merge: &Merge,
    ) -> Result<Siblings, Refusal> {
        let record = unseal(merge.bucket, &merge.key, &merge.record)?;
        let most = context.view.value_bytes_max as usize;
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
                return Err(bad(Corruption::Record));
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
        context: RequestContext<'_>,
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
                return Ok(self.restore_siblings(context, admitted, record, draft));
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
        Ok(self.change_siblings(context, admitted, held, draft))
    }

    fn change_siblings(
        &self,
        context: RequestContext<'_>,
        admitted: &Admitted<'_>,
        mut held: Held,
        draft: &mut Draft,
    ) -> Answer {
        let key = &admitted.storage_key;
        let nothing = Siblings::default();
        let incoming = admitted.incoming.as_ref().unwrap_or(&nothing);
        let range_state = admitted.range_state(self, context);
        if let Mutation::Compare(Compare { fingerprint, .. }) = admitted.mutation {
            self.record_touched(admitted, false, draft);
            return if held.record.fingerprint() == *fingerprint {
                Answer::Written(Written::default())
            } else {
                Answer::Lacking(Lacking {})
            };
        }
        let is_purged = range_state.complete && held == Held::default();
        held.record.raise(range_state.floor());
        let mut after = held.clone();
        let answer = match admitted.mutation {
            Mutation::AssignDot(assign) => {
                let tenure = held.marks.tenure.map(|stamp| stamp.0);
                let tenure = tenure.unwrap_or_else(|| lists_epoch(context, admitted));
                let (state, record) = (Some(range_state), &mut after.record);
                let put = self.assign_dot(context, assign, incoming, state, tenure, record);
                if let Err(refusal) = put {
                    return Answer::Refused(refusal);
                }
                after.record.forget_past(context.safe_ms);
                assigned(assign, &after.record)
            }
            Mutation::Merge(merge) => {
                let tenure = Tenure {
                    epoch: lists_epoch(context, admitted),
                    is_durable: admitted.place.is_some_and(|place| self.is_durable(place)),
                };
                match self.absorb(
                    context,
                    range_state,
                    merge.source,
                    incoming,
                    &mut after.record,
                    tenure,
                ) {
                    Err(refusal) => return Answer::Refused(refusal),
                    Ok(answer) => answer,
                }
            }
            Mutation::Task(task) => {
                apply_task(task, &mut after);
                after.record.forget_past(context.safe_ms);
                Answer::Written(Written::default())
            }
            // Other mutations are not routed here.
            _ => return Answer::Written(Written::default()),
        };
        invariant!(self, after.knows_all_of(&held), "a write forgets no dot");
        // A higher base alone tells a replica nothing about a key that it does not have.
        let changed = after.record != held.record && !(is_purged && after.record.is_nothing());
        if changed {
            draft.put_siblings(key, after, &held, range_state);
        }
        self.record_touched(admitted, changed, draft);
        answer
    }

    /// Merges a record from a client, a hint or another replica. Returns the answer to give once
    /// the result is stored.
    fn absorb(
        &self,
        context: RequestContext<'_>,
        range_state: LocalRangeState,
        source: Source,
        record: &Siblings,
        held: &mut Siblings,
        tenure: Tenure,
    ) -> Result<Answer, Refusal> {
        let incoming = Incoming {
            record,
            source,
            adds: record.iter().len() > 0,
            range_state: Some(range_state),
        };
        if let Some(refusal) = self.refuse_incoming(context, incoming, held) {
            return Err(refusal);
        }
        let answer = match self.siblings_lateness(range_state, source, record, held, tenure) {
            // The sender has yet to learn the floor, so only the stream can tell what is live.
            Lateness::Late if source == Source::Repair && !range_state.complete => {
                let is_streamed = record.newest() <= range_state.marks.merged;
                let answer = is_streamed.then(|| Answer::Written(Written::default()));
                return answer.ok_or_else(Refusal::unready);
            }
            Lateness::Late => return Err(late::refuse(context, range_state, source)),
            // The newer values are merged, and the sender quarantines the record for the old one.
            Lateness::Covered if source == Source::Handoff => {
                Answer::Refused(late::refuse(context, range_state, source))
            }
            Lateness::Covered | Lateness::InTime => Answer::Written(Written::default()),
        };
        #[cfg(feature = "faults")]
        let without_base = fault!(self, BaseIgnored).then(|| record.without_base());
        #[cfg(feature = "faults")]
        let record = without_base.as_ref().unwrap_or(record);
        held.absorb(record);
        held.forget_past(context.safe_ms);
        refuse_size(context, incoming, held).map_or(Ok(answer), Err)
    }

    /// Replaces a corrupt record under a new tenure, because dots that only this node held may be
    /// lost. The tenure is stored even if the other replicas have nothing.
    fn restore_siblings(
        &self,
        context: RequestContext<'_>,
        admitted: &Admitted<'_>,
        record: &Siblings,
        draft: &mut Draft,
    ) -> Answer {
        let mut restored = Held {
            record: record.clone(),
            separate: None,
            marks: Marks {
                tenure: Some(context.stamp),
                changed: None,
            },
        };
        restored.record.forget_past(context.safe_ms);
        if !restored.record.fits() {
            let why = "merging the other replicas' siblings of the key would exceed the limits";
            return Answer::Refused(Refusal::new(RefusalKind::Full, why));
        }
        // Any separately stored values belong to the corrupt record.
        draft.remove_value(&admitted.storage_key);
        let range_state = admitted.range_state(self, context);
        draft.put_siblings(
            &admitted.storage_key,
            restored,
            &Held::default(),
            range_state,
        );
        self.record_touched(admitted, true, draft);
        Answer::Written(Written::default())
    }

    /// Makes the answer wait for the key's sync, where durability requires it.
    fn record_touched(&self, admitted: &Admitted<'_>, changed: bool, draft: &mut Draft) {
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
    fn assign_dot(
        &self,
        context: RequestContext<'_>,
        assign: &AssignDot,
        causal: &Siblings,
        range_state: Option<LocalRangeState>,
        tenure: u64,
        record: &mut Siblings,
    ) -> Result<Put, Refusal> {
        let incoming = Incoming {
            record: causal,
            source: Source::FirstHand,
            adds: true,
            range_state,
        };
        if let Some(refusal) = self.refuse_incoming(context, incoming, record) {
            return Err(refusal);
        }
        let first_sent = Stamp::at(assign.write.op.first_sent_ms);
        let range_state = range_state.unwrap_or_default();
        if let Some(refusal) =
            self.refuse_stamp(context, first_sent, Some(range_state.marks.closed))
        {
            return Err(refusal);
        }
        // An earlier attempt may have been applied, overwritten and purged.
        if self.is_late(range_state, Source::FirstHand, first_sent)
            && !record.has_done(&assign.write.op)
        {
            return Err(late::refuse(context, range_state, Source::FirstHand));
        }
        let overdue = super::pending::refuse_overdue_at_replica(context, assign.bucket, first_sent);
        if let Some(refusal) = overdue.filter(|_| !record.has_done(&assign.write.op)) {
            return Err(refusal);
        }
        let actor = Actor {
            node: self.node,
            incarnation: self.incarnation,
            tenure,
        };
        let write = (assign.write.clone(), assign.again);
        let most = context.view.value_bytes_max as usize;
        #[cfg(feature = "faults")]
        if fault!(self, LateDotAssigned) {
            *record = record.forgetting(&assign.write.op);
        }
        let before = (record.iter().len() > 0).then(|| record.value_bytes() as u64);
        let bytes = record.value_bytes() + assign.write.value.len();
        if record.iter().len() >= self.siblings_tidied || bytes > most {
            // Drop expired siblings, which are invisible but could block the write. One clock may
            // be wrong, so they must have expired by both the writer's time and safe time.
            let over_ms = context.safe_ms.min(assign.write.op.first_sent_ms);
            *record = record.without_expired(over_ms);
        }
        // Cap the timestamp. After a fast clock is corrected, this node's timestamps stay ahead,
        // and other replicas would refuse them.
        let latest = Stamp::at(context.now_ms.saturating_add(self.skew_ms_max));
        let stamp = context
            .stamp
            .min(latest)
            .max(range_state.marks.closed.next());
        let put = record.put(causal, write, (actor, stamp), most);
        let put = put.map_err(put_refusal).map_err(|refusal| {
            let is_expired = |sibling: &Sibling| sibling.write.is_expired(context.now_ms);
            if record.iter().any(is_expired) {
                super::quota::with_expiry_delay(context, refusal)
            } else {
                refusal
            }
        })?;
        let own_key = assign.replicas.is_empty().then_some(&assign.key[..]);
        let after = record.value_bytes() as u64;
        let grown = super::quota::refuse_growth(context, (assign.bucket, own_key), before, after);
        if let (Some(refusal), Put::Assigned(_)) = (grown, &put) {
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
        context: RequestContext<'_>,
        incoming: Incoming<'_>,
        held: &Siblings,
    ) -> Option<Refusal> {
        let Incoming {
            record,
            source,
            adds,
            range_state,
        } = incoming;
        // Every base is some replica's floor, so this replica has closed it. Only a range whose
        // replicas were all lost can have lower marks, and there an old base covers nothing.
        let latest = match range_state {
            Some(range_state) => {
                let old_ms = context.now_ms.saturating_sub(GRACE_MS) + self.skew_ms_max;
                range_state.marks.closed.max(Stamp::at(old_ms))
            }
            None => Stamp::at(context.now_ms + self.skew_ms_max),
        };
        if record.base().millis() > latest.millis() && !fault!(self, SkewAccepted) {
            let why = "the context's base is newer than this replica's closed mark: read the key \
                       again, and write with the new context";
            return Some(Refusal::new(RefusalKind::SkewedClock, why));
        }
        let known = range_state
            .unwrap_or_default()
            .marks
            .closed
            .max(held.newest());
        if source != Source::FirstHand {
            // No node can have assigned such a dot, and no later dot could exceed it.
            let latest_ms = context.now_ms.saturating_add(AHEAD_MS_MAX);
            let assigned = record.newest().millis() <= latest_ms.max(known.millis() + 1);
            let why = "the siblings record has a timestamp more than a year in the future";
            return (!assigned).then(|| Refusal::new(RefusalKind::BadChecksum, why));
        }
        let refused = self.refuse_stamp(context, record.newest(), Some(known));
        refused.or_else(|| self.refuse_disk_full(context, adds))
    }

    /// Applies a put or a merge to a hint.
    pub(super) fn siblings_hint(
        &self,
        context: RequestContext<'_>,
        admitted: &Admitted<'_>,
        place: KeyLocation<'_>,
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
                return Err(Refusal::new(RefusalKind::Corrupt, why));
            }
            None => (Siblings::default(), context.stamp),
        };
        let is_forgotten = |one: &Sibling| {
            let mut dots = one.dots.iter().map(|sibling_dot| sibling_dot.dot.stamp);
            dots.any(|dot| record.base() < dot && dot <= incoming.base())
                && !incoming.has_done(&one.write.op)
        };
        if record.iter().any(is_forgotten) {
            // The merge would drop a value that no replica may have seen.
            let why = "this node has an older hint for the key: use another fallback node";
            return Err(Refusal::new(RefusalKind::Full, why));
        }
        let (replicas, answer) = match admitted.mutation {
            Mutation::AssignDot(assign) => {
                self.assign_dot(context, assign, &incoming, None, tenure.0, &mut record)?;
                record.forget_past(context.safe_ms);
                (&assign.replicas, assigned(assign, &record))
            }
            Mutation::Merge(merge) => {
                let incoming = Incoming {
                    record: &incoming,
                    source: merge.source,
                    adds: incoming.iter().len() > 0,
                    range_state: None,
                };
                if let Some(refusal) = self.refuse_incoming(context, incoming, &record) {
                    return Err(refusal);
                }
                record.absorb(incoming.record);
                record.forget_past(context.safe_ms);
                if let Some(refusal) = refuse_size(context, incoming, &record) {
                    return Err(refusal);
                }
                (&merge.replicas, Answer::Written(Written::default()))
            }
            _ => {
                return Err(Refusal::new(
                    RefusalKind::Other,
                    "the operation cannot be stored as a hint",
                ));
            }
        };
        let record = HintRecord::Siblings { record, tenure };
        let mut hint = StoredHint::join(current, record, replicas, context);
        let changed = current.is_some_and(|before| before.record != hint.record);
        if hint.quarantined || changed {
            // The replicas take the new values, and reject the hint again for the old ones.
            hint.quarantined = false;
            hint.since_ms = context.now_ms;
        }
        Ok((hint, answer))
    }
}

/// Refuses a merged record that is too large to read back or send. Each node limits its own puts,
/// but a merge combines those of several nodes.
fn refuse_size(
    context: RequestContext<'_>,
    incoming: Incoming<'_>,
    merged: &Siblings,
) -> Option<Refusal> {
    let most = merged_bytes_max(context.view.value_bytes_max as usize);
    let too_long = incoming.adds && merged.value_bytes() > most;
    (too_long || !merged.fits()).then(|| {
        let why = "the key has too many siblings: read it, then write with the returned context";
        Refusal::new(RefusalKind::Full, why)
    })
}

/// The epoch that set the lists of the key's partition. It makes a node that loses and regains the
/// partition a new actor, even without a restart.
fn lists_epoch(context: RequestContext<'_>, admitted: &Admitted<'_>) -> u64 {
    let table = &context.view.table;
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
fn assigned(assign: &AssignDot, record: &Siblings) -> Answer {
    Answer::DotAssigned(DotAssigned {
        record: record.seal_without(assign.bucket, &assign.key, &assign.write.op),
        unlisted: true,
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
    let stored = layout::decode(entry).map_err(StoreError::Corrupt)?;
    let Some(separate) = stored.separate else {
        return Ok(Held {
            record: stored.record,
            separate: None,
            marks: stored.marks,
        });
    };
    let values = store.read_value(key, separate.value_bytes)?;
    let missing = || StoreError::Corrupt("the values of a stored record are missing".into());
    let values = values.ok_or_else(missing)?;
    let record = layout::decode_values(values, separate).map_err(StoreError::Corrupt)?;
    Ok(Held {
        record,
        separate: Some(separate),
        marks: stored.marks,
    })
}

/// The record that a read returns, and whether it is without its values. It is merged with the
/// key's hint if one is given.
pub(super) fn read_record(
    store: &impl Store,
    read: &Read,
    floor: Stamp,
    storage_key: &Bytes,
    entry: Option<Bytes>,
    hint: Option<StoredHint>,
) -> Result<(Siblings, bool), StoreError> {
    let is_too_long = |bytes: u64| read.value_bytes_max.is_some_and(|most| bytes > most.into());
    let stored = entry.clone().map(layout::decode).transpose();
    let stored = stored.map_err(StoreError::Corrupt)?;
    let separate = stored.as_ref().and_then(|stored| stored.separate);
    let omits_values = hint.is_none()
        && (read.head_only || separate.is_some_and(|values| is_too_long(values.value_bytes)));
    let mut record = if separate.is_some() && !omits_values {
        load_again(store, storage_key, entry)?
    } else {
        stored.map(|stored| stored.record).unwrap_or_default()
    };
    // An absent key is a record with the floor as its base, which covers what was purged.
    record.raise(floor);
    if let Some(HintRecord::Siblings { record: hint, .. }) = hint.map(|hint| hint.record) {
        record = record.merge(&hint);
    }
    let bare = omits_values || read.head_only || is_too_long(record.value_bytes() as u64);
    Ok((record, bare))
}

/// The answer with a [record that was read](read_record).
pub(super) fn answer_read(read: &Read, record: &Siblings, bare: bool) -> Answer {
    if *record == Siblings::default() {
        return Answer::Absent(Default::default());
    }
    let record = if bare {
        record.seal_bare(read.bucket, &read.key)
    } else {
        record.seal(read.bucket, &read.key)
    };
    Answer::Siblings(Found { record, bare })
}

/// The key as a page without [reads](annulet_protocol::scan::Page::reads) lists it.
pub(super) fn page_key(key: Bytes, entry: Bytes) -> Result<PageKey, StoreError> {
    let record = layout::decode(entry).map_err(StoreError::Corrupt)?.record;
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
    let mut entry = entry;
    let mut rereads = Rereads::default();
    loop {
        match load(store, key, entry) {
            Err(StoreError::Corrupt(why)) => entry = rereads.next(store, key, why)?,
            loaded => return loaded.map(|held| held.record),
        }
    }
}
