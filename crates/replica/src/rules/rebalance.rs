//! The rules for streaming a token range: current replicas serve it, and next replicas merge it
//! into their data, all under the epoch that set the preference lists.
//!
//! Timestamps are not checked against this node's clock. These writes were accepted once, and must
//! not be lost now.

use super::draft::{Draft, Held};
use super::siblings::load;
use super::strong::decode_register;
use super::{Admitted, KeyLocation, Replica, RequestContext, decode_stored, merge, refusal};
use crate::acceptor::Accepted;
use crate::rebalance::entry::StreamedEntry;
use crate::rebalance::page::Between;
use crate::rebalance::stream::is_unrecovered_source;
use crate::repair::digest::record_dead_at;
use crate::repair::fingerprints::Fingerprints;
use crate::repair::marks::Loss;
use crate::storage::layout::register::StoredRegister;
use crate::storage::layout::{Stored, StoredValue};
use crate::storage::{Store, StoreError};
use annulet_protocol::ballot::Ballot;
use annulet_protocol::bucket::{Bucket, Mode};
use annulet_protocol::hash::{KeyHash, parse_storage_key};
use annulet_protocol::level::Level;
use annulet_protocol::limits::KEY_BYTES_MAX;
use annulet_protocol::message::{Answer, Refusal, RefusalKind, Written};
use annulet_protocol::metadata::generation_of;
use annulet_protocol::rebalance::{Copied, CopiedEntry, StreamRange};
use annulet_protocol::record::{Head, Record};
use annulet_protocol::siblings::Siblings;
use annulet_protocol::timestamp::Stamp;
use annulet_protocol::view::View;
use annulet_ring::placement::replicas::{Lists, ReplicaSet};
use annulet_ring::quorum::{Quorum, Side};
use bytes::Bytes;
use std::cmp::Ordering;

impl Replica {
    /// Serves one page to a next replica. Both nodes must be under the joint lists, so that every
    /// later write here is also sent to the target. The storage key of an unreadable record is
    /// added to `corrupt`.
    ///
    /// # Errors
    /// If the range or epoch is wrong, this node is recovering, or the store cannot be read.
    pub(super) fn copy_page(
        &self,
        store: &impl Store,
        context: RequestContext<'_>,
        fingerprints: &Fingerprints,
        epoch: u64,
        asked: &StreamRange,
        corrupt: &mut Vec<Bytes>,
    ) -> Result<Answer, Refusal> {
        let view = context.view;
        let partitions = view.table.partitions;
        let partition = asked.from.partition(partitions);
        let within = asked.from <= asked.until && partition == asked.until.partition(partitions);
        if !within {
            let why = "the token range is not within one partition";
            return Err(Refusal::new(RefusalKind::NotReplica, why));
        }
        if generation_of(epoch) < view.tip.generation
            && !fault!(self, CopiedUnfenced)
            && !fault!(self, BehindServes)
        {
            let why = format!(
                "the request predates a forced reconfiguration; this node is at epoch {}",
                view.epoch
            );
            return Err(Refusal::new(RefusalKind::StaleEpoch, why));
        }
        if epoch > view.ordinal() && !fault!(self, CopiedUnfenced) && !fault!(self, BehindServes) {
            let why = format!("this node is still at epoch {}", view.epoch);
            return Err(Refusal::new(RefusalKind::Behind, why));
        }
        self.check_lists_epoch(context, asked.from, asked.since)?;
        let has_lost = |bucket: &Bucket| {
            let marks = context.marks.at(bucket.number, asked.from);
            context.marks.loss_in(bucket, marks) == Some(Loss::Synced)
                && ReplicaSet::of(view, bucket, asked.from).contains(self.node)
        };
        let is_recovering = view.buckets.iter().any(has_lost)
            || is_unrecovered_source(view, context.marks, self.node, asked.from);
        if is_recovering && !fault!(self, UnrecoveredServes) {
            return Err(Refusal::recovering());
        }
        let between = Between {
            view,
            source: self.node,
            target: asked.node,
        };
        let own = || between.fingerprint(fingerprints, (asked.from, asked.until));
        if asked.fingerprint.is_some() && asked.fingerprint == own() {
            return Ok(Answer::Copied(Copied::default()));
        }
        let page = between.page(store, asked, corrupt).map_err(refusal)?;
        Ok(Answer::Copied(page))
    }

    /// Refuses streaming unless this node's lists for the partition are joint and of epoch
    /// `lists_epoch`.
    fn check_lists_epoch(
        &self,
        context: RequestContext<'_>,
        at: KeyHash,
        lists_epoch: u64,
    ) -> Result<(), Refusal> {
        let table = &context.view.table;
        let partition = at.partition(table.partitions);
        let set = table.lists_epoch(partition);
        if fault!(self, CopiedUnfenced)
            || fault!(self, BehindServes)
            || set == lists_epoch && table.joint(partition).is_some()
        {
            return Ok(());
        }
        let (kind, why) = match set.cmp(&lists_epoch) {
            Ordering::Less => (RefusalKind::Behind, "older"),
            Ordering::Equal => (RefusalKind::StaleEpoch, "no longer joint"),
            Ordering::Greater => (RefusalKind::StaleEpoch, "newer"),
        };
        let why = format!(
            "the request is for preference lists of epoch {lists_epoch}, but this node's are {why} \
             (epoch {set})"
        );
        Err(Refusal::new(kind, why))
    }

    /// Validates an entry that was streamed under the lists of epoch `lists_epoch`. Returns `None`
    /// if the bucket was deleted or this node is not a next replica of the key.
    pub(super) fn admit_copied<'a>(
        &self,
        context: RequestContext<'a>,
        lists_epoch: u64,
        entry: &CopiedEntry,
    ) -> Result<Option<KeyLocation<'a>>, Refusal> {
        let (hash, number) = check_key(context.view, &entry.key)?;
        self.check_lists_epoch(context, hash, lists_epoch)?;
        let Some(bucket) = context.view.bucket(number) else {
            if context.view.had_bucket(number) {
                return Ok(None);
            }
            let why = format!("epoch {} has no bucket {number} yet", context.view.epoch);
            return Err(Refusal::new(RefusalKind::Behind, why));
        };
        let replicas = ReplicaSet::of(context.view, bucket, hash);
        let next: &Lists = replicas.next.as_deref().unwrap_or(&replicas.regions);
        let is_replica = next.iter().any(|list| list.nodes.contains(&self.node));
        if context
            .unready
            .iter()
            .any(|gained| gained.covers(bucket, hash))
        {
            let why = "this node must first clear stale data from the token range";
            return Err(Refusal::new(RefusalKind::Behind, why));
        }
        // A new replica's stream may exceed the disk reserve, so it waits for space. For a replica
        // that stays, streaming is a repair and passes, because moves that free space wait for it.
        let stays = replicas
            .regions
            .iter()
            .any(|list| list.nodes.contains(&self.node));
        if let Some(refusal) = self.refuse_disk_full(context, is_replica && !stays) {
            return Err(refusal);
        }
        let place = is_replica.then(|| self.stand(context, KeyLocation::new(bucket, hash)));
        place.transpose()
    }

    /// Merges a streamed entry into the stored one, `found`.
    ///
    /// # Errors
    /// [`StoreError::Failed`].
    pub(super) fn decide_copied(
        &self,
        store: &impl Store,
        context: RequestContext<'_>,
        checked: (&Admitted<'_>, KeyLocation<'_>),
        entry: &CopiedEntry,
        found: Result<Option<Bytes>, StoreError>,
        draft: &mut Draft,
    ) -> Result<Answer, StoreError> {
        let (admitted, place) = checked;
        let streamed = match StreamedEntry::read(place.bucket.mode, entry) {
            Ok(streamed) => streamed,
            Err(why) => {
                let refusal = Refusal::new(RefusalKind::BadChecksum, why);
                return Ok(Answer::Refused(refusal));
            }
        };
        let key = &admitted.storage_key;
        let changed = match streamed {
            StreamedEntry::Record(head, value) => {
                merge_record(key, head, value, None, found, draft)
            }
            StreamedEntry::Siblings(record) => {
                copy_siblings(store, key, place, &record, found, draft)
            }
            StreamedEntry::Register(promised, accepted) => {
                self.copy_register(key, promised, accepted, found, draft)
            }
        };
        match changed {
            Err(failed @ StoreError::Failed(_)) => return Err(failed),
            Err(StoreError::Corrupt(_) | StoreError::Unreadable(_))
                if self.can_stay_silent(context, place) =>
            {
                draft.corrupt.push(key.clone());
            }
            Err(error) => return Ok(Answer::Refused(refusal(error))),
            Ok(changed) => {
                // Reads of the key wait until it is durable.
                if self.is_durable(place) {
                    draft.needs_sync |= changed;
                    draft.touched.push(place.hash);
                }
            }
        }
        Ok(Answer::Written(Written::default()))
    }

    /// Whether a stream may skip a key whose local record is corrupt. A corrupt acceptor refuses
    /// all requests for its key, so its missing state misleads no one.
    ///
    /// The other replicas must form a quorum without it, or the key would be unusable after the
    /// move. They hold every decided value, so each quorum learns it even if the disk failure was
    /// transient. A new replica may not skip, because with a second such replica it could form a
    /// quorum that holds nothing. Records of other modes are repaired first.
    fn can_stay_silent(&self, context: RequestContext<'_>, place: KeyLocation<'_>) -> bool {
        let replicas = ReplicaSet::of(context.view, place.bucket, place.hash);
        let quorum = Quorum::of(Level::Quorum, Side::Write, &replicas, None);
        let others_suffice =
            quorum.is_ok_and(|quorum| quorum.is_possible(|node| node == self.node));
        let mut current = replicas.regions.iter();
        let stays = current.any(|list| list.nodes.contains(&self.node));
        place.bucket.mode == Mode::Strong && stays && others_suffice
    }

    /// Merges a streamed acceptor state. Fails if the local one is corrupt, because no other node
    /// knows what it promised.
    fn copy_register(
        &self,
        key: &Bytes,
        promised: Ballot,
        accepted: Option<(Accepted<StoredRegister>, Bytes)>,
        found: Result<Option<Bytes>, StoreError>,
        draft: &mut Draft,
    ) -> Result<bool, StoreError> {
        let current = match draft.register(key) {
            Some(stored) => stored.clone(),
            None => decode_register(found, key)?,
        };
        let mut acceptor = current.clone();
        let mut streamed = None;
        // Without the reserved ballot, the promise of it would look like an unfinished round, and
        // the first read of each key would have to settle it.
        if let Some((accepted, value)) = accepted {
            acceptor.adopt(&accepted);
            streamed = (acceptor.accepted() != current.accepted()).then_some(value);
        }
        if !fault!(self, PromisesLeft) {
            acceptor.promise_too(promised);
        }
        invariant!(
            self,
            acceptor.promised() >= current.promised().max(promised),
            "a streamed acceptor keeps the promises of both sides"
        );
        if acceptor == current {
            return Ok(false);
        }
        draft.put_register(key, &current, acceptor, streamed.as_ref());
        Ok(true)
    }
}

/// The position and bucket number of a storage key that another node sent.
pub(super) fn check_key(view: &View, key: &[u8]) -> Result<(KeyHash, u32), Refusal> {
    let parsed = parse_storage_key(key).filter(|(hash, number, name)| {
        // Only a bucket's settings give the positions of its keys.
        let is_placed = view.bucket(*number).is_none() || view.hash(*number, name) == *hash;
        is_placed && (1..=KEY_BYTES_MAX).contains(&name.len())
    });
    let why = "the storage key is invalid or does not match its hash";
    let parsed = parsed.ok_or_else(|| Refusal::new(RefusalKind::BadChecksum, why));
    parsed.map(|(hash, number, _)| (hash, number))
}

/// Merges another replica's `lww` record, and returns whether the stored one changed. An absent key
/// stays absent if `floor` would purge the record.
pub(super) fn merge_record(
    key: &Bytes,
    head: Head,
    value: Option<Bytes>,
    floor: Option<Stamp>,
    found: Result<Option<Bytes>, StoreError>,
    draft: &mut Draft,
) -> Result<bool, StoreError> {
    let current = match (draft.record(key), parse_storage_key(key)) {
        (Some(stored), _) => Some(stored.clone()),
        (None, Some((_, bucket, name))) => decode_stored(found, bucket, name)?,
        (None, None) => None,
    };
    let is_newer = match &current {
        Some(Stored {
            head: own,
            value: held,
        }) => match head.freshness(own) {
            Ordering::Equal => *held == StoredValue::Gone && value.is_some(),
            order => order == Ordering::Greater,
        },
        None => floor.is_none_or(|floor| record_dead_at(&head) > floor),
    };
    if !is_newer {
        return Ok(false);
    }
    let replaced = current.as_ref().map(|old| old.head.version);
    draft.overwrites.replace(replaced, &head.version);
    match value {
        Some(value) => draft.put(key, &Record { head, value }, current.as_ref()),
        None => merge::put_gone(key, head, draft),
    }
    Ok(true)
}

fn copy_siblings(
    store: &impl Store,
    key: &Bytes,
    place: KeyLocation<'_>,
    record: &Siblings,
    found: Result<Option<Bytes>, StoreError>,
    draft: &mut Draft,
) -> Result<bool, StoreError> {
    let held = match draft.held(key) {
        Some(held) => held.clone(),
        None => found.and_then(|entry| load(store, key, entry))?,
    };
    let after = Held {
        record: held.record.merge(record),
        ..held.clone()
    };
    debug_assert!(after.knows_all_of(&held), "a merge forgets no dot");
    if after.record == held.record {
        return Ok(false);
    }
    if !after.record.fits() {
        let why = "merging the replicas' siblings of a key would exceed the limits";
        return Err(StoreError::Busy(why.into()));
    }
    draft.put_siblings(key, after, &held, place.range_state);
    Ok(true)
}
