//! The rules for `lww` records: the newer of two wins.

use super::draft::Draft;
use super::late::{self, Lateness};
use super::pending::refuse_overdue_at_replica;
use super::{Admitted, Mutation, Replica, RequestContext, Task, decode_stored, quota, refusal};
use crate::repair::corruption::Copy;
use crate::storage::layout::{Stored, StoredValue};
use crate::storage::{StoreError, bucket_of};
use annulet_protocol::hash::parse_storage_key;
use annulet_protocol::message::{
    Answer, Lacking, Refusal, RefusalKind, Source, Touch, Write, Written,
};
use annulet_protocol::record::{Head, Kind, Record};
use annulet_protocol::timestamp::Stamp;
use bytes::Bytes;
use std::cmp::Ordering;

impl Replica {
    /// Decides a mutation of an `lww` record, or a task that needs no decoded record. `found` is
    /// the stored entry.
    ///
    /// # Errors
    /// [`StoreError::Failed`].
    pub(super) fn decide_record(
        &self,
        context: RequestContext<'_>,
        admitted: &Admitted<'_>,
        found: Result<Option<Bytes>, StoreError>,
        draft: &mut Draft,
    ) -> Result<Answer, StoreError> {
        let key = &admitted.storage_key;
        // A bucket that has left this region may have started to return since the task was made.
        let is_wanted = |number| {
            context.view.bucket(number).is_some()
                && !context.view.is_unwanted(number, self.node)
                && !fault!(self, LiveRecordRemoved)
        };
        match admitted.mutation {
            Mutation::Task(Task::Remove { key }) if bucket_of(key).is_some_and(is_wanted) => {
                return Ok(Answer::Written(Written::default()));
            }
            Mutation::Task(Task::RemoveBucket { bucket }) if is_wanted(*bucket) => {
                return Ok(Answer::Written(Written::default()));
            }
            // The entry is not decoded, so this works for any mode and for corrupt records.
            Mutation::Task(Task::Remove { .. }) => {
                draft.remove(key);
                return Ok(Answer::Written(Written::default()));
            }
            Mutation::Task(Task::RemoveBucket { bucket }) => {
                draft.remove_bucket(*bucket);
                return Ok(Answer::Written(Written::default()));
            }
            _ => {}
        }
        let current = match (draft.record(key), parse_storage_key(key)) {
            (Some(stored), _) => Ok(Some(stored.clone())),
            (None, Some((_, bucket, key))) => decode_stored(found, bucket, key),
            (None, None) => Err(StoreError::Corrupt("invalid storage key".into())),
        };
        if let Err(failed @ StoreError::Failed(_)) = current {
            return Err(failed);
        }
        Ok(match admitted.mutation {
            Mutation::Task(Task::Restore { copy, .. }) => {
                // A key that is absent by now was purged after the copy was read.
                let floor = admitted.range_state(self, context).floor();
                let is_purged = matches!(current, Ok(None)) || fault!(self, RestoredAboveFloor);
                let copy = copy.as_ref();
                let copy = copy.filter(|copy| !is_purged || copy.head.version.stamp > floor);
                restore(key, copy, current, draft);
                Answer::Written(Written::default())
            }
            mutation => match current {
                Err(error) => Answer::Refused(refusal(error)),
                Ok(current) => self.change(context, admitted, mutation, current, draft),
            },
        })
    }

    fn change(
        &self,
        context: RequestContext<'_>,
        admitted: &Admitted<'_>,
        mutation: &Mutation,
        current: Option<Stored>,
        draft: &mut Draft,
    ) -> Answer {
        let key = &admitted.storage_key;
        let durable = admitted.place.is_some_and(|place| self.is_durable(place));
        let hash = admitted.place.filter(|_| durable).map(|place| place.hash);
        let range_state = admitted.place.map(|place| place.range_state);
        let range_state = range_state.unwrap_or_default();
        let held = current.as_ref().map(|stored| &stored.head);
        let known = held.map(Head::newest).max(Some(range_state.marks.closed));
        let changed = match mutation {
            Mutation::Write(write) => {
                let refused = self.refuse_client_write(context, write.source, &write.record, known);
                let stored = current.as_ref();
                let over_quota = || {
                    let at = (write.bucket, Some(&write.key[..]));
                    quota::refuse_record(context, at, write.source, &write.record, stored)
                };
                if let Some(refusal) = refused.or_else(over_quota) {
                    return Answer::Refused(refusal);
                }
                match self.lateness(context, range_state, write.source, &write.record.head, held) {
                    Lateness::InTime => match refuse_overdue(context, write, held) {
                        Some(refusal) => return Answer::Refused(refusal),
                        None => self.merge(key, write, current.as_ref(), draft),
                    },
                    Lateness::Covered => false,
                    Lateness::Late => {
                        return Answer::Refused(late::refuse(context, range_state, write.source));
                    }
                }
            }
            Mutation::Touch(touch) => {
                let stamp = touch.expiry.stamp.max(touch.version.stamp);
                if let Some(refusal) = self.refuse_stamp(context, stamp, known) {
                    return Answer::Refused(refusal);
                }
                match self.touched(touch, current.as_ref()) {
                    Touched::Lacking => return Answer::Lacking(Lacking {}),
                    Touched::Unchanged => false,
                    Touched::Changed(stored) => {
                        let source = Source::FirstHand;
                        let lateness =
                            self.lateness(context, range_state, source, &stored.head, held);
                        if lateness == Lateness::Late {
                            return Answer::Refused(late::refuse(context, range_state, source));
                        }
                        if let Some(no) = refuse_overdue_at_replica(context, touch.bucket, stamp) {
                            return Answer::Refused(no);
                        }
                        draft.put_head(key, stored);
                        true
                    }
                }
            }
            Mutation::Task(Task::Expire { head, .. }) => {
                expire(key, head, current.as_ref(), draft);
                false
            }
            // Other mutations are handled earlier or elsewhere.
            _ => false,
        };
        invariant!(self, draft.is_no_older(key, held), "no older record wins");
        draft.touched.extend(hash);
        draft.needs_sync |= changed && durable;
        Answer::Written(written(mutation, held, draft))
    }

    /// Merges a record into the stored one. Returns whether that changed it.
    fn merge(
        &self,
        key: &Bytes,
        Write { record, gone, .. }: &Write,
        current: Option<&Stored>,
        draft: &mut Draft,
    ) -> bool {
        let fresher = fault!(self, StaleOverwrites)
            || current
                .is_none_or(|stored| record.head.freshness(&stored.head) == Ordering::Greater);
        let replaced = current.filter(|_| fresher).map(|old| old.head.version);
        draft.overwrites.replace(replaced, &record.head.version);
        if fresher && *gone {
            // A needless delete would be written and compacted too.
            if current.is_some_and(|stored| matches!(stored.value, StoredValue::Separate(_))) {
                draft.remove_value(key);
            }
            let (head, value) = (record.head, StoredValue::Gone);
            draft.put_head(key, Stored { head, value });
        } else if fresher {
            if fault!(self, TombstoneDropped) && record.head.kind == Kind::Tombstone {
                draft.remove(key)
            } else {
                draft.put(key, record, current)
            }
        }
        fresher
    }

    /// Checks a client write's timestamp and the disk space. `known` is the key's newest timestamp
    /// on this node.
    pub(super) fn refuse_client_write(
        &self,
        context: RequestContext<'_>,
        source: Source,
        record: &Record,
        known: Option<Stamp>,
    ) -> Option<Refusal> {
        if source != Source::FirstHand {
            return None;
        }
        if let Some(refusal) = self.refuse_stamp(context, record.head.newest(), known) {
            return Some(refusal);
        }
        self.refuse_disk_full(context, record.head.kind == Kind::Value)
    }

    /// Refuses a write that adds data while the disk is full.
    pub(super) fn refuse_disk_full(
        &self,
        context: RequestContext<'_>,
        adds: bool,
    ) -> Option<Refusal> {
        let full = context.disk_full && adds && !fault!(self, FullDiskIgnored);
        full.then(|| {
            let why = "this node's disk is full: it accepts only deletes until space is freed";
            Refusal::new(RefusalKind::Full, why)
        })
    }

    /// A client's timestamp must be near cluster time, or at most a millisecond above `known`, the
    /// newest timestamp or mark that the write has to exceed.
    pub(super) fn refuse_stamp(
        &self,
        context: RequestContext<'_>,
        stamp: Stamp,
        known: Option<Stamp>,
    ) -> Option<Refusal> {
        if fault!(self, SkewAccepted) {
            return None;
        }
        if !context.clock_trusted {
            let why = "this node's clock is skewed from its peers' clocks: it rejects client \
                       writes until the clock is corrected";
            return Some(Refusal::new(RefusalKind::SkewedClock, why));
        }
        let limit_ms = context.now_ms.saturating_add(self.skew_ms_max);
        let ahead = stamp.millis() > limit_ms;
        if !ahead || known.is_some_and(|known| known.millis() + 1 >= stamp.millis()) {
            return None;
        }
        let why = format!(
            "the write's timestamp is {} ms ahead of this node's clock, and the limit is {} ms: \
             correct the client's clock",
            stamp.millis().saturating_sub(context.now_ms),
            self.skew_ms_max
        );
        Some(Refusal::new(RefusalKind::SkewedClock, why))
    }
}

/// The answer to a mutation that has found the header `held`.
fn written(mutation: &Mutation, held: Option<&Head>, draft: &mut Draft) -> Written {
    let own = match mutation {
        Mutation::Write(write) => write.record.head.version,
        Mutation::Touch(touch) => touch.version,
        _ => return Written::default(),
    };
    let superseded = held.map(|held| held.version).filter(|held| *held > own);
    if superseded.is_some() && matches!(mutation, Mutation::Write(_)) {
        draft.overwrites.superseded.push((draft.answers.len(), own));
    }
    Written::new(superseded)
}

/// Refuses a client's write that is new to this replica and almost a grace period old.
fn refuse_overdue(
    context: RequestContext<'_>,
    write: &Write,
    held: Option<&Head>,
) -> Option<Refusal> {
    let head = &write.record.head;
    let is_new = || held.is_none_or(|held| head.freshness(held).is_gt());
    let written = (write.source == Source::FirstHand).then(|| head.newest())?;
    refuse_overdue_at_replica(context, write.bucket, written).filter(|_| is_new())
}

/// The effect of a touch on a record.
enum Touched {
    /// This replica lacks the record, which must be sent first.
    Lacking,
    /// The stored version or expiry is at least as new.
    Unchanged,
    /// The record with the new expiry.
    Changed(Stored),
}

impl Replica {
    fn touched(&self, touch: &Touch, current: Option<&Stored>) -> Touched {
        let Some(stored) = current else {
            return Touched::Lacking;
        };
        let mut head = stored.head;
        head.expiry = Some(touch.expiry);
        let later = head.freshness(&stored.head) == Ordering::Greater || fault!(self, TouchRewinds);
        match stored.head.version.cmp(&touch.version) {
            Ordering::Less => Touched::Lacking,
            Ordering::Greater => Touched::Unchanged,
            Ordering::Equal if !later => Touched::Unchanged,
            // The value was swept after it expired, and a touch cannot restore it.
            Ordering::Equal if stored.value == StoredValue::Gone => Touched::Lacking,
            Ordering::Equal => Touched::Changed(Stored {
                head,
                value: stored.value.clone(),
            }),
        }
    }
}

/// Replaces a corrupt record with the other replicas' copy. If the stored entry is readable again,
/// the newer of the two wins. It is rewritten either way, because it may have come from the cache
/// while the disk is still corrupt, and its separate value may be the corrupt part.
fn restore(
    key: &Bytes,
    copy: Option<&Copy>,
    current: Result<Option<Stored>, StoreError>,
    draft: &mut Draft,
) {
    let fresher =
        |stored: &Stored, copy: &Copy| stored.head.freshness(&copy.head) == Ordering::Greater;
    if let (Some(copy), Ok(Some(stored))) = (copy, &current) {
        let replaced = (!fresher(stored, copy)).then_some(stored.head.version);
        draft.overwrites.replace(replaced, &copy.head.version);
    }
    match (copy, current) {
        (Some(copy), Ok(Some(stored))) if fresher(&stored, copy) => draft.put_head(key, stored),
        (Some(Copy { head, value }), _) if head.kind == Kind::Tombstone || value.is_some() => {
            let head = *head;
            let value = value.clone().unwrap_or_default();
            // Any separately stored value may belong to the old record.
            draft.remove_value(key);
            draft.put(key, &Record { head, value }, None);
        }
        (Some(Copy { head, .. }), _) => put_gone(key, *head, draft),
        (None, Err(_)) => draft.remove(key),
        (None, Ok(Some(stored))) => draft.put_head(key, stored),
        (None, Ok(None)) => {}
    }
    draft.needs_sync = true;
    let hash = parse_storage_key(key).map(|(hash, _, _)| hash);
    draft.touched.extend(hash);
}

/// Writes a header without its value.
pub(super) fn put_gone(key: &Bytes, head: Head, draft: &mut Draft) {
    let value = StoredValue::Gone;
    draft.remove_value(key);
    draft.put_head(key, Stored { head, value });
}

/// Removes an expired value, unless the record has changed since it was found.
fn expire(key: &Bytes, head: &Head, current: Option<&Stored>, draft: &mut Draft) {
    let Some(stored) = current.filter(|stored| stored.head == *head) else {
        return;
    };
    match stored.value {
        StoredValue::Gone => return,
        StoredValue::Separate(_) => draft.remove_value(key),
        StoredValue::Inline(_) => {}
    }
    let head = stored.head;
    let value = StoredValue::Gone;
    draft.put_head(key, Stored { head, value });
}
