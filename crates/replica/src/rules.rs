//! How a replica answers each operation.
//!
//! | rule | where |
//! |---|---|
//! | only a key's replicas answer, and only under the current preference lists | `place` |
//! | a record is verified before it is merged or stored as a hint | `Replica::admit` |
//! | the newer record wins, whatever the order of arrival | `merge` |
//! | a superseded write learns whether it was ever stored | `overwritten` |
//! | corrupt data is refused, never treated as absent | `decode_stored` |
//! | hints for unreachable replicas are stored, up to a limit | `hints` |
//! | a write is stored together with its forwarding hints | `forward` |
//! | siblings are assigned dots, merged and compared | `siblings` |
//! | a token range is scanned in pages | `page` |
//! | a token range is streamed to its next replicas | `rebalance` |
//! | lost ranges are dropped, and gained ones cleared | `drop_range` |
//! | a write at or below the `closed` mark is not stored | `late` |
//! | writes that are not handed off yet are reported to the replicas | `pending` |
//! | a bucket at its quota, or a group at its limit, does not grow | `quota` |
//! | replicas compare ranges and exchange records | `anti_entropy` |
//! | a replica of a strong key is a Paxos acceptor | `strong` |
//!
//! `mutation` defines the changes that they decide, and `prefetch` the reads that those need.

mod anti_entropy;
mod draft;
mod drop_range;
mod forward;
mod hints;
mod late;
mod merge;
mod mutation;
pub mod overwritten;
mod page;
mod pending;
mod place;
mod prefetch;
mod quota;
mod rebalance;
mod siblings;
mod strong;
#[cfg(test)]
mod tests;

#[cfg(feature = "faults")]
pub use crate::faults::Fault;
use crate::hints::forward::queue::Queued;
use crate::hints::store::{self, HintRecord};
use crate::rebalance::ownership::OwnershipChange;
use crate::repair::fingerprints::{Fingerprints, Replaced};
use crate::repair::marks::{LocalRangeState, RangeMarks};
use crate::storage::durability::{DurabilityBarrier, SyncPoint};
use crate::storage::layout::{self, Stored, StoredValue};
use crate::storage::rereads::Rereads;
use crate::storage::{Batch, Change, Family, Store, StoreError};
use annulet_protocol::bucket::{Durability, Mode};
use annulet_protocol::hash::{KeyHash, storage_key};
use annulet_protocol::ids::{Incarnation, NodeId};
use annulet_protocol::limits::SIBLINGS_WARNED;
use annulet_protocol::message::{
    Absent, Answer, FoundLength, Read, Refusal, RefusalKind, Source, Write, Written,
};
use annulet_protocol::rebalance::StreamRange;
use annulet_protocol::record::{Corruption, Head, Kind, Record};
use annulet_protocol::register::message::Prepare;
use annulet_protocol::scan::Scan;
use annulet_protocol::siblings::Siblings;
use annulet_protocol::siblings::message::Compare;
use annulet_protocol::timestamp::Stamp;
use annulet_protocol::view::View;
use bytes::Bytes;
use draft::Draft;
pub use mutation::{Demand, Mutation, Sent, Task};
use mutation::{family_of, is_of_siblings};
pub use page::ScanCounts;
pub(crate) use pending::Rescued;
use place::KeyLocation;
pub use prefetch::Prefetch;
use prefetch::reads_record;
pub use quota::FullQuota;
pub(crate) use siblings::load as load_siblings;
use std::cmp::Ordering;
pub(crate) use strong::can_read_register;

/// One node's identity and limits, under which it answers operations.
#[derive(Clone, Debug)]
pub struct Replica {
    /// This node's id.
    pub node: NodeId,
    /// Random at each startup, so that dots from different runs never collide.
    pub incarnation: Incarnation,
    /// How far a client write's timestamp may be ahead of this node's clock, in milliseconds.
    pub skew_ms_max: u64,
    /// Maximum total size of the stored hints.
    pub hint_bytes_max: u64,
    /// A put drops the expired siblings of a key that has at least this many.
    pub siblings_tidied: usize,
    /// A deliberate fault, for tests.
    #[cfg(feature = "faults")]
    pub fault: Option<Fault>,
}

/// How far any timestamp or ballot may be ahead of this node's clock: one year. It keeps the number
/// space from being exhausted.
const AHEAD_MS_MAX: u64 = 366 * 24 * 3_600_000;

/// Records per batched read. Larger batches gain nothing on disk.
const READ_AT_ONCE: usize = 32;

/// Default for [`Replica::hint_bytes_max`] (1 GiB).
pub const HINT_BYTES_MAX: u64 = 1 << 30;

/// The context of a request: everything that an answer depends on besides the store.
#[derive(Clone, Copy, Debug)]
pub struct RequestContext<'a> {
    /// Cluster time, in milliseconds since the Unix epoch.
    pub now_ms: u64,
    /// Safe time, which decides everything irreversible. 0 if there is none yet.
    pub safe_ms: u64,
    /// The cluster time at which this node started.
    pub started_ms: u64,
    /// The first of a run of timestamps, one per mutation, above all earlier ones since startup.
    pub stamp: Stamp,
    /// Whether the node's own clock agrees with the peers' clocks.
    pub clock_trusted: bool,
    /// Whether a majority of the clocks has agreed on cluster time since the node started.
    pub time_confirmed: bool,
    /// Whether the disk is so full that only deletes, repairs and writes that free space pass.
    pub disk_full: bool,
    /// The limits that this node's shares and groups have reached, in order.
    pub full_quotas: &'a [FullQuota],
    /// This node's view.
    pub view: &'a View,
    /// The gained token ranges that are not yet cleared.
    pub unready: &'a [OwnershipChange],
    /// This node's purge marks.
    pub marks: &'a RangeMarks,
}

/// Answers to reads, and the keys whose sync they must wait for.
#[derive(Clone, Debug, PartialEq)]
pub struct ReadAnswers {
    /// One for each read, in order.
    pub answers: Vec<Answer>,
    /// The keys read in buckets whose writes are durable before they are acknowledged.
    pub touched: Vec<KeyHash>,
    /// Storage keys of the corrupt records that were found.
    pub corrupt: Vec<Bytes>,
}

/// The changes for a batch of mutations, and the answers to send once they are durable.
#[derive(Clone, Debug, PartialEq)]
pub struct Decided {
    /// One for each mutation, in order. A successful task is answered as written.
    pub answers: Vec<Answer>,
    /// The changes to apply.
    pub batch: Batch,
    /// The keys involved, in buckets whose writes are durable before they are acknowledged.
    pub touched: Vec<KeyHash>,
    /// Whether the batch makes a change that must be synced before the answers are sent.
    pub needs_sync: bool,
    /// Storage keys of the corrupt records that were found.
    pub corrupt: Vec<Bytes>,
    /// The bucket of each write that left a key with more than [`SIBLINGS_WARNED`] siblings.
    pub sibling_explosions: Vec<u32>,
    /// The ranges that the batch clears. They are served once it is durable.
    pub ready: Vec<OwnershipChange>,
    /// The records that the batch changes one by one.
    pub replaced: Vec<Replaced>,
    /// The forwarding hints that it stores.
    pub forwarded: Vec<Queued>,
    /// See [`Self::recall`].
    pub overwrites: overwritten::Overwrites,
}

impl Decided {
    /// Updates the fingerprints for the batch, which was decided under `view`, and adds the changes
    /// that store them.
    pub fn index(&mut self, fingerprints: &Fingerprints, view: &View) {
        fingerprints.apply(&self.replaced, &mut self.batch);
        fingerprints.count_growth(view, &self.replaced);
        for cleared in self.ready.iter().filter(|gained| gained.is_whole()) {
            fingerprints.clear(view, cleared.from, cleared.until, &mut self.batch);
        }
        for at in 0..self.batch.len() {
            if let Change::DeleteBucket(bucket) = self.batch[at] {
                fingerprints.remove_bucket(bucket, &mut self.batch);
            }
        }
    }

    /// Registers the batch with the barrier, and returns the sync that its answers wait for. Call
    /// it before the batch is written.
    pub fn enter(&self, barrier: &mut DurabilityBarrier) -> SyncPoint {
        if self.needs_sync {
            barrier.begin(self.touched.iter().copied())
        } else {
            barrier.rests_on(self.touched.iter().copied())
        }
    }
}

/// A mutation that passed [`Replica::admit`], with its storage key.
struct Admitted<'a> {
    storage_key: Bytes,
    /// The bucket and ring position. `None` for most tasks.
    place: Option<KeyLocation<'a>>,
    mutation: &'a Mutation,
    /// The decoded siblings of a merge, or the context of a put.
    incoming: Option<Siblings>,
}

impl Admitted<'_> {
    /// This node's state of the key's range.
    fn range_state(&self, replica: &Replica, context: RequestContext<'_>) -> LocalRangeState {
        let of_task = || replica.range_state_at(context, &self.storage_key);
        self.place.map_or_else(of_task, |place| place.range_state)
    }
}

/// The bucket modes that merge records without consensus.
const MERGED: &[Mode] = &[Mode::Lww, Mode::Siblings];

impl Replica {
    /// Creates a replica with the default limits. `incarnation` must be random at each startup.
    pub fn new(node: NodeId, incarnation: Incarnation) -> Self {
        Self {
            node,
            incarnation,
            skew_ms_max: annulet_protocol::limits::SKEW_MS_MAX,
            hint_bytes_max: HINT_BYTES_MAX,
            siblings_tidied: SIBLINGS_WARNED,
            #[cfg(feature = "faults")]
            fault: None,
        }
    }

    /// Answers reads, each with the epoch of its request.
    pub fn read<'a>(
        &self,
        store: &impl Store,
        context: RequestContext<'a>,
        reads: impl IntoIterator<Item = (u64, &'a Read)>,
    ) -> ReadAnswers {
        let reads = reads.into_iter();
        let count = reads.size_hint().0;
        let mut touched = Vec::new();
        let mut asked_for = Vec::with_capacity(count);
        let mut keys = Vec::with_capacity(count);
        for (epoch, read) in reads {
            let asked = (epoch, MERGED);
            // Local data for a key that this node does not serve may have been deleted since, so a
            // hinted read uses only the hint.
            let placed = self.place(context, asked, read.bucket, &read.key);
            let readable = |place| {
                if self.is_cache_in_recovery(context, place) {
                    Ok(place)
                } else {
                    self.readable(place)
                }
            };
            let (placed, owned) = match placed.and_then(readable) {
                Err(_) if read.hinted => {
                    (self.locate(context, asked, read.bucket, &read.key), false)
                }
                placed => (placed, true),
            };
            asked_for.push(placed.map(|place| {
                if place.bucket.durability == Durability::Group
                    && !fault!(self, AckBeforeSync)
                    && !fault!(self, ReadsPassTheGate)
                {
                    touched.push(place.hash);
                }
                keys.push(storage_key(place.hash, read.bucket, &read.key));
                (read, place, owned, keys.len() - 1)
            }));
        }
        let mut entries = store.read(Family::Records, &keys);
        let mut corrupt = Vec::new();
        let mut answer = |(read, place, owned, at): (&Read, KeyLocation<'_>, bool, usize)| {
            let entry = std::mem::replace(&mut entries[at], Ok(None));
            let entry = if owned { entry } else { Ok(None) };
            let answer = answer_read(store, read, place, &keys[at], entry);
            if is_corruption(&answer) {
                corrupt.push(keys[at].clone());
            }
            if self.is_cache_in_recovery(context, place) && !fault!(self, UnrecoveredServes) {
                place::unless_stale(context, answer)
            } else {
                answer
            }
        };
        let asked_for = asked_for.into_iter();
        let answers = asked_for.map(|asked| asked.map_or_else(Answer::Refused, &mut answer));
        let answers = answers.collect();
        ReadAnswers {
            answers,
            touched,
            corrupt,
        }
    }

    /// Answers scans, each with the epoch of its request.
    pub fn scan<'a>(
        &self,
        store: &impl Store,
        context: RequestContext<'a>,
        scans: impl IntoIterator<Item = (u64, &'a Scan)>,
    ) -> ReadAnswers {
        self.scan_counting(store, context, scans, &mut ScanCounts::default())
    }

    /// Like [`Self::scan`], and counts the records of the pages that it returns.
    pub fn scan_counting<'a>(
        &self,
        store: &impl Store,
        context: RequestContext<'a>,
        scans: impl IntoIterator<Item = (u64, &'a Scan)>,
        counts: &mut ScanCounts,
    ) -> ReadAnswers {
        let mut read = ReadAnswers {
            answers: Vec::new(),
            touched: Vec::new(),
            corrupt: Vec::new(),
        };
        for (epoch, scan) in scans {
            let page = self.page(store, context, epoch, scan, &mut read, counts);
            let answer = page.map_or_else(Answer::Refused, Answer::Page);
            read.answers.push(answer);
        }
        read
    }

    /// Answers streaming page requests, each with the epoch of its request.
    pub fn copy<'a>(
        &self,
        store: &impl Store,
        context: RequestContext<'a>,
        fingerprints: &Fingerprints,
        asked: impl IntoIterator<Item = (u64, &'a StreamRange)>,
    ) -> ReadAnswers {
        let mut corrupt = Vec::new();
        let page = |(epoch, asked)| {
            let page = self.copy_page(store, context, fingerprints, epoch, asked, &mut corrupt);
            page.unwrap_or_else(Answer::Refused)
        };
        let answers = asked.into_iter().map(page).collect();
        ReadAnswers {
            answers,
            touched: Vec::new(),
            corrupt,
        }
    }

    /// Decides a batch of mutations in order, each with the epoch of its request.
    ///
    /// # Errors
    /// [`StoreError::Failed`], after which the node must acknowledge nothing more.
    pub fn decide<'a>(
        &self,
        store: &impl Store,
        context: RequestContext<'a>,
        mutations: impl IntoIterator<Item = (u64, &'a Mutation)>,
    ) -> Result<Decided, StoreError> {
        let admitted: Vec<_> = mutations
            .into_iter()
            .map(|(epoch, mutation)| self.admit(context, epoch, mutation))
            .collect();
        let keys = admitted.iter().flatten();
        let keys = keys.filter(|a| reads_record(a.mutation));
        let keys: Vec<_> = keys.map(|a| a.storage_key.clone()).collect();
        // Read lazily, because the records may not all fit in memory.
        let groups = keys.chunks(READ_AT_ONCE);
        let mut records = groups.flat_map(|keys| store.read(Family::Records, keys));
        let mut draft = Draft::new(admitted.len());
        for (number, admitted) in (0u64..).zip(admitted) {
            let context = RequestContext {
                stamp: Stamp(context.stamp.0.saturating_add(number)),
                ..context
            };
            let answer = match admitted {
                Err(refusal) => Answer::Refused(refusal),
                Ok(admitted) if family_of(admitted.mutation) == Family::Hints => {
                    self.decide_hint(store, context, &admitted, &mut draft)?
                }
                Ok(admitted) => {
                    let found = reads_record(admitted.mutation).then(|| records.next());
                    let found = found.flatten().unwrap_or(Ok(None));
                    let before = found.clone();
                    let changes = draft.changes();
                    let answer = self.decide_own(store, context, &admitted, found, &mut draft)?;
                    if let Some(place) = admitted.place.filter(|_| draft.changes() > changes) {
                        invariant!(
                            self,
                            !place.range_state.awaits_marks,
                            "a future replica stores nothing before it has its marks"
                        );
                        invariant!(
                            self,
                            !self.is_durable(place)
                                || draft.needs_sync && draft.touched.last() == Some(&place.hash),
                            "a change of a durable key is synced before any reply shows it"
                        );
                    }
                    draft.record_replaced(&admitted.storage_key, before, changes);
                    if matches!(answer, Answer::Written(_)) {
                        self.forward(context, &admitted, &mut draft);
                    } else if is_corruption(&answer) {
                        draft.corrupt.push(admitted.storage_key);
                    }
                    answer
                }
            };
            draft.answers.push(answer);
        }
        Ok(draft.finish())
    }

    /// Decides a mutation other than of a hint. `found` is the stored entry.
    fn decide_own(
        &self,
        store: &impl Store,
        context: RequestContext<'_>,
        admitted: &Admitted<'_>,
        found: Result<Option<Bytes>, StoreError>,
        draft: &mut Draft,
    ) -> Result<Answer, StoreError> {
        match (admitted.mutation, admitted.place) {
            (Mutation::Task(Task::Copied { entry, .. }), Some(place)) => {
                self.decide_copied(store, context, (admitted, place), entry, found, draft)
            }
            (Mutation::Task(Task::Repaired { entry, .. }), Some(place)) => {
                self.decide_repaired(store, admitted, place, entry, found, draft)
            }
            (Mutation::Task(Task::Forwarded { hints }), _) => {
                hints
                    .iter()
                    .for_each(|key| draft.put_note(key, None, false));
                Ok(Answer::Written(Written::default()))
            }
            (Mutation::Task(Task::Quarantine { key, digest }), _) => {
                self.quarantine(store, context, key, *digest, found, draft)
            }
            // The bucket was deleted, or this node is not a next replica of the key.
            (Mutation::Task(Task::Copied { .. }), None) => Ok(Answer::Written(Written::default())),
            (Mutation::Task(task), _) if drop_range::is_about(task) => {
                Ok(self.vacate(context, task, found, draft))
            }
            // The task dates from when this node served the key. A record that is being drained or
            // cleared must not change or reappear.
            (
                Mutation::Task(
                    Task::Expire { key, .. }
                    | Task::ExpireSiblings { key, .. }
                    | Task::Restore { key, .. }
                    | Task::RestoreSiblings { key, .. },
                ),
                _,
            ) if self.may_go(context, key) => Ok(Answer::Written(Written::default())),
            (Mutation::Prepare(_) | Mutation::Accept(_) | Mutation::Learn(_), _) => {
                self.decide_register(context, admitted, found, draft)
            }
            (mutation, _) if is_of_siblings(mutation) => {
                self.decide_siblings(store, context, admitted, found, draft)
            }
            _ => self.decide_record(context, admitted, found, draft),
        }
    }

    /// Validates a mutation without reading the store. Checks that need the stored record, such as
    /// that of a client write's timestamp, come later.
    fn admit<'a>(
        &self,
        context: RequestContext<'a>,
        epoch: u64,
        mutation: &'a Mutation,
    ) -> Result<Admitted<'a>, Refusal> {
        let lww = (epoch, &[Mode::Lww][..]);
        let siblings = (epoch, &[Mode::Siblings][..]);
        let strong = (epoch, &[Mode::Strong][..]);
        let mut incoming = None;
        let (place, bucket, key) = match mutation {
            Mutation::Write(write) => {
                let place = self.place(context, lww, write.bucket, &write.key)?;
                if write.gone {
                    self.admit_gone(context, write)?
                } else {
                    self.admit_record(context, write.bucket, &write.key, &write.record)?;
                }
                (place, write.bucket, &write.key)
            }
            Mutation::Touch(touch) => {
                let place = self.place(context, lww, touch.bucket, &touch.key)?;
                let sound = touch
                    .expiry
                    .verify(touch.bucket, &touch.key, &touch.version);
                if !fault!(self, ChecksumIgnored) {
                    sound.map_err(bad)?;
                }
                (place, touch.bucket, &touch.key)
            }
            Mutation::Hint(hint) => {
                let place = self.locate(context, lww, hint.bucket, &hint.key)?;
                self.admit_targets(context, place, &hint.targets)?;
                self.admit_record(context, hint.bucket, &hint.key, &hint.record)?;
                (place, hint.bucket, &hint.key)
            }
            Mutation::AssignDot(assign) => {
                let (bucket, key) = (assign.bucket, &assign.key);
                let place = self.place_for(context, siblings, bucket, key, &assign.replicas)?;
                incoming = Some(self.admit_assign_dot(context, assign)?);
                (place, bucket, key)
            }
            Mutation::Merge(merge) => {
                let (bucket, key) = (merge.bucket, &merge.key);
                let place = self.place_for(context, siblings, bucket, key, &merge.replicas)?;
                incoming = Some(self.admit_merge(context, merge)?);
                (place, bucket, key)
            }
            Mutation::Compare(Compare { bucket, key, .. }) => {
                (self.place(context, siblings, *bucket, key)?, *bucket, key)
            }
            Mutation::Prepare(Prepare { bucket, key, .. }) => {
                (self.place(context, strong, *bucket, key)?, *bucket, key)
            }
            Mutation::Accept(accept) => {
                let place = self.admit_accept(context, strong, accept)?;
                (place, accept.bucket, &accept.key)
            }
            Mutation::Learn(learn) => {
                let place = self.admit_learn(context, strong, learn)?;
                (place, learn.bucket, &learn.key)
            }
            Mutation::Task(task) => return self.admit_task(context, mutation, task),
        };
        Ok(Admitted {
            storage_key: storage_key(place.hash, bucket, key),
            place: Some(place),
            mutation,
            incoming,
        })
    }

    /// Validates a task.
    fn admit_task<'a>(
        &self,
        context: RequestContext<'a>,
        mutation: &'a Mutation,
        task: &Task,
    ) -> Result<Admitted<'a>, Refusal> {
        let place = match task {
            Task::Copied { lists_epoch, entry } => {
                self.admit_copied(context, *lists_epoch, entry)?
            }
            Task::Repaired {
                lists_epoch,
                merged,
                entry,
            } => Some(self.admit_repaired(context, *lists_epoch, *merged, entry)?),
            _ => None,
        };
        Ok(Admitted {
            storage_key: task.key().clone(),
            place,
            mutation,
            incoming: None,
        })
    }

    /// Whether writes of a key are durable before they are acknowledged.
    fn is_durable(&self, place: KeyLocation<'_>) -> bool {
        place.bucket.durability == Durability::Group && !fault!(self, AckBeforeSync)
    }

    /// Validates a record sent without its value. It must have expired by this node's clock, and
    /// must not be a client write.
    fn admit_gone(&self, context: RequestContext<'_>, write: &Write) -> Result<(), Refusal> {
        let Write {
            bucket,
            key,
            source,
            record: Record { head, value },
            ..
        } = write;
        head.verify_expiry(*bucket, key).map_err(bad)?;
        let is_expired = head.kind == Kind::Value && head.is_expired(context.now_ms);
        if is_expired && value.is_empty() && *source != Source::FirstHand {
            return Ok(());
        }
        let why = "the record has no value but has not expired";
        Err(Refusal::new(RefusalKind::BadChecksum, why))
    }

    /// Checks a record's size and checksum.
    fn admit_record(
        &self,
        context: RequestContext<'_>,
        bucket: u32,
        key: &[u8],
        record: &Record,
    ) -> Result<(), Refusal> {
        let most = context.view.value_bytes_max as usize;
        if record.value.len() > most {
            let why = format!(
                "the value has {} bytes; the limit is {most}",
                record.value.len()
            );
            return Err(Refusal::new(RefusalKind::TooLarge, why));
        }
        if fault!(self, ChecksumIgnored) {
            return Ok(());
        }
        record.verify(bucket, key).map_err(bad)
    }
}

fn bad(corruption: Corruption) -> Refusal {
    Refusal::new(RefusalKind::BadChecksum, corruption.to_string())
}

/// Whether an answer is a refusal because the stored data is corrupt or unreadable.
pub(crate) fn is_corruption(answer: &Answer) -> bool {
    matches!(answer, Answer::Refused(refusal) if refusal.kind == RefusalKind::Corrupt)
}

/// Decodes an `lww` entry. An undecodable entry is corrupt, not absent.
fn decode_stored(
    entry: Result<Option<Bytes>, StoreError>,
    bucket: u32,
    key: &[u8],
) -> Result<Option<Stored>, StoreError> {
    let Some(bytes) = entry? else { return Ok(None) };
    let stored = layout::decode(bytes).map_err(StoreError::Corrupt)?;
    stored
        .head
        .verify_expiry(bucket, key)
        .map_err(|e| StoreError::Corrupt(e.to_string()))?;
    Ok(Some(stored))
}

/// Answers one read from its entry, and from the key's hint if the read asks for hints.
fn answer_read(
    store: &impl Store,
    read: &Read,
    place: KeyLocation<'_>,
    storage_key: &Bytes,
    entry: Result<Option<Bytes>, StoreError>,
) -> Answer {
    let hint = if read.hinted {
        let hint = store::read(store, std::slice::from_ref(storage_key)).pop();
        match hint.unwrap_or(Ok(None)) {
            // A quarantined hint may have been deleted and purged since.
            Ok(hint) => hint.filter(|hint| !hint.quarantined),
            Err(error) => return Answer::Refused(refusal(error)),
        }
    } else {
        None
    };
    let floor = place.range_state.floor();
    if place.bucket.mode == Mode::Siblings {
        let found = entry
            .and_then(|entry| siblings::read_record(store, read, floor, storage_key, entry, hint));
        return match found {
            Ok((record, bare)) => siblings::answer_read(read, &record, bare),
            Err(error) => Answer::Refused(refusal(error)),
        };
    }
    let hint = hint.and_then(|hint| match hint.record {
        HintRecord::Lww(record) => Some(record),
        HintRecord::Siblings { .. } => None,
    });
    let stored = match decode_stored(entry, read.bucket, &read.key) {
        Ok(stored) => stored,
        Err(error) => return Answer::Refused(refusal(error)),
    };
    let fresher = |hint: &Record| {
        let head = stored.as_ref().map(|stored| &stored.head);
        !place.range_state.is_closed(hint.head.version.stamp)
            && head.is_none_or(|head| hint.head.freshness(head) == Ordering::Greater)
    };
    let heads_only = |bytes: u64| {
        let most = read.value_bytes_max.map(u64::from);
        read.head_only || most.is_some_and(|most| bytes > most)
    };
    let header = |head, bytes: u64| match bytes.try_into() {
        Ok(length) if read.with_length => {
            Answer::FoundLength(Box::new(FoundLength { head, length }))
        }
        _ => Answer::FoundHead(head),
    };
    match (hint.filter(fresher), stored) {
        (Some(record), _) if heads_only(record.value.len() as u64) => {
            header(record.head, record.value.len() as u64)
        }
        (Some(record), _) => Answer::Found(record),
        (None, None) => Answer::Absent(Absent { floor }),
        (None, Some(stored))
            if stored.value == StoredValue::Gone || heads_only(stored.value_bytes()) =>
        {
            header(stored.head, stored.value_bytes())
        }
        (None, Some(stored)) => {
            let record = fetch_value(store, read.bucket, &read.key, storage_key, stored);
            match record {
                Ok(Some(record)) => found(record),
                Ok(None) => Answer::Absent(Absent { floor }),
                Err(error) => Answer::Refused(refusal(error)),
            }
        }
    }
}

/// The answer for a fetched record, whose value may have been swept meanwhile.
fn found(record: (Head, Option<Bytes>)) -> Answer {
    let (head, value) = record;
    match value {
        Some(value) => Answer::Found(Record { head, value }),
        None => Answer::FoundHead(head),
    }
}

/// The refusal for a store error.
fn refusal(error: StoreError) -> Refusal {
    match error {
        StoreError::Corrupt(why) | StoreError::Unreadable(why) => {
            Refusal::new(RefusalKind::Corrupt, why)
        }
        StoreError::Busy(why) => Refusal {
            retry_after_ms: Some(BUSY_RETRY_MS),
            ..Refusal::new(RefusalKind::Overloaded, why)
        },
        failed @ StoreError::Failed(_) => Refusal::new(RefusalKind::Corrupt, failed.to_string()),
    }
}

/// The retry delay when the store is busy, long enough for a few replies to free their memory.
const BUSY_RETRY_MS: u32 = 50;

/// Fetches a record's value, if it has one. If the record was replaced between reading its entry
/// and its separately stored value, both reads are repeated. Returns `None` if it was removed.
fn fetch_value(
    store: &impl Store,
    bucket: u32,
    key: &[u8],
    storage_key: &Bytes,
    mut stored: Stored,
) -> Result<Option<(Head, Option<Bytes>)>, StoreError> {
    let mut rereads = Rereads::default();
    loop {
        let length = match stored.value {
            StoredValue::Inline(value) => return Ok(Some((stored.head, Some(value)))),
            StoredValue::Gone => return Ok(Some((stored.head, None))),
            StoredValue::Separate(length) => length,
        };
        let value = store.read_value(storage_key, length)?;
        let why = match value.map(|v| layout::decode_value(v, &stored.head.version, length)) {
            Some(Ok(value)) => return Ok(Some((stored.head, Some(value)))),
            Some(Err(why)) => why,
            None => "the value of a stored record is missing".into(),
        };
        match decode_stored(rereads.next(store, storage_key, why), bucket, key)? {
            Some(again) => stored = again,
            None => return Ok(None),
        }
    }
}
