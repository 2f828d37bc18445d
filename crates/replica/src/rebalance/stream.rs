//! Streams the token ranges of joint partitions from their current replicas.
//!
//! While a partition is joint, every replica in its next list requests the whole range from every
//! replica in the current lists. A new replica takes all the data. A replica that stays compares
//! page by page and takes only the differences. A source whose fingerprints of the partition equal
//! this node's is skipped.
//!
//! A stream is complete when, in every list prefix that a bucket uses, a majority of the replicas
//! has been read to the end, as have the remaining replicas if they respond. If an operator has
//! accepted the loss of nodes and the survivors are not a majority, all survivors suffice. The
//! whole stream runs under the epoch that set the lists, and progress made under any other epoch
//! does not count.
//!
//! A replica that is recovering from a crash serves no page, and reports no stream as complete.
//!
//! In a [local move](sources), only the replicas in its region stream. They read other regions
//! last, and only as far as a majority of all replicas needs them.
//!
//! In a layout move, the lists are the two sets of replicas of the moving bucket, and only that
//! bucket is read.
//!
//! The position reached with each source is recorded in the same batch as the data received, so a
//! stream resumes after a restart.
//!
//! # Layout
//! - this file: the state of the streams, and what is complete
//! - `schedule`: what to request next; `remote`: the windows of other regions
//! - [`clear`]: removes stale data before streaming starts
//! - `progress`: the storage format of stream positions
//! - `roles`: which nodes are sources and which receive

pub mod clear;
pub(super) mod progress;
mod remote;
mod roles;
mod schedule;
#[cfg(test)]
mod tests;

#[cfg(feature = "faults")]
pub use crate::faults::Fault;
use crate::rebalance::ownership::OwnershipChange;
use crate::rebalance::page::Between;
use crate::rebalance::rebuild::Rebuilds;
use crate::repair::fingerprints::Fingerprints;
use crate::repair::marks::RangeMarks;
use crate::rules::{Task, is_corruption};
use crate::storage::{Store, StoreError};
use annulet_protocol::hash::KeyHash;
use annulet_protocol::ids::NodeId;
use annulet_protocol::limits::PAGE_ENTRIES_MAX;
use annulet_protocol::message::Answer;
use annulet_protocol::metadata::ListPlace;
use annulet_protocol::placement::Joint;
use annulet_protocol::rebalance::{Copied, StreamRange};
use annulet_protocol::status::CopyState;
use annulet_protocol::view::View;
use annulet_ring::placement::layout::Layout;
use annulet_ring::placement::replicas::Nodes;
use annulet_ring::rebalance::sources::{self, Sources, named_lists};
use bytes::Bytes;
use remote::Remote;
pub(crate) use roles::{current_replicas, is_lost, is_next_replica, is_unrecovered_source};
use roles::{is_in, is_streaming, is_unrecovered_successor, layouts, majorities};
use std::collections::{BTreeMap, BTreeSet};

/// Default for [`Streamer::under_way_max`].
const UNDER_WAY_MAX: usize = 16;
/// Page size within a region, unless a single record is larger. It is small enough not to delay
/// client requests, and large enough to amortise the overhead per page.
pub const PAGE_BYTES: usize = 256 << 10;
/// Default for [`Streamer::pause_ms`].
const PAUSE_MS: u64 = 500;
/// Default for [`Streamer::failures_max`].
const FAILURES_MAX: u32 = 3;
/// After this long, a page that was corrupt is retried ahead of all others.
const CORRUPT_RETRY_MS: u64 = 60_000;

/// The state of the streams that this node receives, per token range and source.
#[derive(Clone, Debug)]
pub struct Streamer {
    /// Maximum page requests in flight.
    pub under_way_max: usize,
    /// The delay before a failed page is retried, in milliseconds.
    pub pause_ms: u64,
    /// Consecutive failures after which a stream may complete without a source, given a majority of
    /// the replicas.
    pub failures_max: u32,
    /// Whether [throttled](Self::is_throttled) pages must wait.
    pub is_resting: bool,
    /// The token ranges that are streamed first.
    pub rebuilds: Rebuilds,
    jobs: BTreeMap<Stream, Progress>,
    /// The sources in other regions, whose windows set the size and number of their pages.
    remote: Remote,
    /// For each local move by its first position, the sets of replicas of which a majority is read.
    majorities: BTreeMap<KeyHash, Vec<Nodes>>,
    /// The sources whose last request has failed.
    failing: BTreeSet<NodeId>,
    /// The sources whose loss was accepted.
    lost: BTreeSet<NodeId>,
    /// A deliberate fault, for tests.
    #[cfg(feature = "faults")]
    pub fault: Option<Fault>,
}

/// The stream of one token range from one source.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Stream {
    from: KeyHash,
    until: KeyHash,
    /// The epoch that set the preference lists.
    lists_epoch: u64,
    source: NodeId,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Progress {
    /// The last storage key reached.
    after: Bytes,
    is_done: bool,
    busy: bool,
    failures: u32,
    /// The node whose corrupt data failed the last attempt: the source, or this node.
    corrupt: Option<NodeId>,
    /// The earliest time for a retry. 0 if the stream has not started or its last page succeeded.
    due_ms: u64,
}

/// A page request in flight. It must be followed by [`Streamer::handle_answer`],
/// [`Streamer::handle_failure`], [`Streamer::handle_corruption`] or [`Streamer::put_off`].
#[derive(Clone, Debug, PartialEq)]
pub struct PageRequest {
    /// The source replica.
    pub source: NodeId,
    /// The request to send.
    pub asked: StreamRange,
}

impl Default for Streamer {
    fn default() -> Self {
        Self {
            under_way_max: UNDER_WAY_MAX,
            pause_ms: PAUSE_MS,
            failures_max: FAILURES_MAX,
            rebuilds: Rebuilds::default(),
            jobs: BTreeMap::new(),
            remote: Remote::default(),
            is_resting: false,
            majorities: BTreeMap::new(),
            failing: BTreeSet::new(),
            lost: BTreeSet::new(),
            #[cfg(feature = "faults")]
            fault: None,
        }
    }
}

impl Stream {
    fn covers(&self, other: &Self) -> bool {
        self.from <= other.from && other.until <= self.until && self.source == other.source
    }
}

impl Streamer {
    /// Loads the stored progress, so that streams resume after a restart.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn load(store: &impl Store) -> Result<Self, StoreError> {
        let mut streamer = Self::default();
        streamer.resume(store)?;
        Ok(streamer)
    }

    pub(crate) fn resume(&mut self, store: &impl Store) -> Result<(), StoreError> {
        for (job, after, is_done) in progress::load(store)? {
            let progress = Progress {
                after,
                is_done,
                ..Progress::default()
            };
            self.jobs.insert(job, progress);
        }
        Ok(())
    }

    /// Starts the loaded streams again where this node becomes the only replica after a crash. It
    /// may have lost writes that it accepted during the move, which only the sources still have.
    pub fn restart_unrecovered(&mut self, view: &View, marks: &RangeMarks, own: NodeId) {
        if fault!(self, UnrecoveredCounted) {
            return;
        }
        for (job, progress) in &mut self.jobs {
            // The partition may have been split since.
            let partitions = view.table.partitions;
            let parts = job.from.partition(partitions)..=job.until.partition(partitions);
            let mut starts = parts.map(|partition| KeyHash::token_range(partition, partitions).0);
            if starts.any(|at| is_unrecovered_successor(view, marks, own, at)) {
                *progress = Progress::default();
            }
        }
    }

    /// Updates the streams for a new view. Returns tasks that delete obsolete progress entries.
    pub fn follow(&mut self, view: &View, own: NodeId) -> Vec<Task> {
        self.rebuilds.follow(view, own);
        let before = std::mem::take(&mut self.jobs);
        self.majorities.clear();
        self.failing.retain(|node| view.member(*node).is_some());
        for joint in &view.table.joint {
            if sources::is_local(view, joint) && is_streaming(view, own, joint) {
                let (from, _) = KeyHash::token_range(joint.partition, view.table.partitions);
                self.majorities.insert(from, majorities(view, own, joint));
            }
            for job in self.wanted(view, own, joint) {
                let known = before.get(&job).cloned();
                // After a partition splits, its halves inherit its progress.
                let inherited = || {
                    let wholes = before.iter().filter(|(whole, _)| {
                        let same = whole.lists_epoch == job.lists_epoch || fault!(self, OldCopy);
                        same && whole.covers(&job)
                    });
                    wholes
                        .map(|(_, progress)| part(&job, progress))
                        .max_by(cmp_progress)
                };
                let progress = known.or_else(inherited).unwrap_or_default();
                self.jobs.insert(job, progress);
            }
        }
        let sources = || self.jobs.keys().map(|job| job.source);
        self.remote.follow(view, own, sources());
        self.lost = sources().filter(|source| is_lost(view, *source)).collect();
        let gone = before.keys().filter(|job| !self.jobs.contains_key(job));
        gone.map(progress::deletion).collect()
    }

    /// The task that deletes a stream's progress, if the stream has ended since this request. A
    /// page that was in flight then has stored it again, and would block an erasure.
    pub fn obsolete_progress(&self, request: &PageRequest) -> Option<Task> {
        let job = request.job();
        (!self.jobs.contains_key(&job)).then(|| progress::deletion(&job))
    }

    /// The streams that this node needs for a joint partition, one per source.
    fn wanted(&self, view: &View, own: NodeId, joint: &Joint) -> Vec<Stream> {
        let partition = joint.partition;
        if !is_streaming(view, own, joint) {
            return Vec::new();
        }
        let (from, until) = KeyHash::token_range(partition, view.table.partitions);
        let lists_epoch = view.table.lists_epoch(partition);
        let replicas = current_replicas(view, partition);
        if replicas.contains(&own) && fault!(self, StayerSkips) {
            return Vec::new();
        }
        let mut others = replicas;
        others.retain(|replica| *replica != own);
        if sources::is_local(view, joint) {
            let needed = Nodes::from_iter(majorities(view, own, joint).into_iter().flatten());
            others
                .retain(|replica| is_in(view, *replica, &joint.region) || needed.contains(replica));
        }
        let job = |source| Stream {
            from,
            until,
            lists_epoch,
            source,
        };
        others.into_iter().map(job).collect()
    }

    /// Returns the next page request, if one is due. Call [`PageRequest::compare`] before sending
    /// it. Ranges in `unready` are skipped, because they must be cleared first.
    pub fn next(
        &mut self,
        own: NodeId,
        unready: &[OwnershipChange],
        now_ms: u64,
    ) -> Option<PageRequest> {
        let pause_ms = self.pause_ms;
        let job = self.due(unready, now_ms)?;
        let progress = self.jobs.get_mut(&job)?;
        debug_assert!(
            !progress.busy && !progress.is_done,
            "one page of a stream is in flight"
        );
        progress.due_ms = now_ms + pause_ms;
        progress.busy = true;
        let window = self.remote.window(job.source);
        Some(PageRequest {
            source: job.source,
            asked: StreamRange {
                node: own,
                since: job.lists_epoch,
                from: job.from,
                until: job.until,
                after: progress.after.clone(),
                last: Bytes::new(),
                digest: None,
                fingerprint: None,
                bytes_max: window.map_or(PAGE_BYTES, |window| window.request_bytes()) as u32,
            },
        })
    }

    /// Takes the size of a page that has arrived, and the time that its request took.
    pub fn handle_arrival(&mut self, request: &PageRequest, bytes: usize, took_ms: u64) {
        let busy = self.jobs.iter().filter(|(_, progress)| progress.busy);
        let sharing = busy.filter(|(job, _)| self.remote.is_shared(job.source, request.source));
        let in_flight = sharing.count() * request.asked.bytes_max as usize;
        if let Some(window) = self.remote.window_mut(request.source) {
            window.handle_ack(bytes, in_flight, took_ms);
        }
    }

    /// Turns a page into tasks, to be applied in order and followed by
    /// [`Streamer::handle_done`]. The last task records the progress. It depends on all the others,
    /// so that a partly applied page is not skipped.
    pub fn handle_answer(&self, request: &PageRequest, page: Copied) -> Vec<Task> {
        let asked = &request.asked;
        let is_done = page.reached.is_none();
        let rests_on = page.entries.len();
        let copied = page.entries.into_iter().map(|entry| Task::Copied {
            lists_epoch: asked.since,
            entry,
        });
        let noted = Task::Note {
            key: progress::key(&request.job()),
            value: Some(progress::encode(&page.reached.unwrap_or_default(), is_done)),
            durable: is_done,
            rests_on,
        };
        copied.chain([noted]).collect()
    }

    /// Handles the answers to the tasks from [`Streamer::handle_answer`], in task order.
    pub fn handle_done(&mut self, request: &PageRequest, tasks: &[Task], answers: &[Answer]) {
        let taken = |answer: &Answer| matches!(answer, Answer::Written(_));
        if answers.len() != tasks.len() || !answers.iter().all(taken) {
            let corrupt = answers.iter().any(is_corruption);
            self.fail(request, corrupt.then_some(request.asked.node));
            return;
        }
        let Some(Task::Note { value, .. }) = tasks.last() else {
            return;
        };
        self.failing.remove(&request.source);
        self.rebuilds.handle_probe(request.source, true);
        let noted = value.clone().map(progress::decode);
        if let (Some(progress), Some(Ok((after, is_done)))) =
            (self.jobs.get_mut(&request.job()), noted)
        {
            *progress = Progress {
                after,
                is_done,
                ..Progress::default()
            };
        }
    }

    /// Postpones a request without counting a failure against its source.
    pub fn put_off(&mut self, request: &PageRequest, now_ms: u64) {
        if let Some(progress) = self.jobs.get_mut(&request.job()) {
            progress.busy = false;
            // The request may have been in flight for long, so let other streams go first.
            progress.due_ms = now_ms + self.pause_ms;
        }
    }

    /// Records that the source did not answer, or that its page could not be applied.
    pub fn handle_failure(&mut self, request: &PageRequest) {
        self.fail(request, None);
    }

    /// Records that the source's data is corrupt. Returns whether that is newly detected.
    pub fn handle_corruption(&mut self, request: &PageRequest) -> bool {
        self.fail(request, Some(request.source))
    }

    fn fail(&mut self, request: &PageRequest, corrupt: Option<NodeId>) -> bool {
        let Some(progress) = self.jobs.get_mut(&request.job()) else {
            return false;
        };
        progress.busy = false;
        progress.failures += 1;
        // A source that stays down must not keep the window of its region small.
        if self.failing.insert(request.source)
            && let Some(window) = self.remote.window_mut(request.source)
        {
            window.handle_failure();
        }
        let before = std::mem::replace(&mut progress.corrupt, corrupt);
        corrupt.is_some() && corrupt != before
    }

    /// The nodes whose corruption blocks a move to this node: corrupt sources without which there
    /// is no majority, and this node if it cannot merge a page into its own data. The move waits
    /// until the data is repaired or the loss is accepted.
    pub fn corrupt(&self, view: &View, own: NodeId) -> BTreeSet<NodeId> {
        let mut found = BTreeSet::new();
        for joint in &view.table.joint {
            let jobs = self.wanted(view, own, joint);
            let corrupt = jobs.iter().filter_map(|job| self.jobs.get(job)?.corrupt);
            let mut corrupt: BTreeSet<_> = corrupt.collect();
            if corrupt.remove(&own) && !self.is_over(view, own, joint) {
                found.insert(own);
            }
            let is_intact = |node: NodeId| !corrupt.contains(&node);
            if !corrupt.is_empty() && !self.are_enough(view, own, joint, is_intact) {
                found.extend(corrupt);
            }
        }
        found
    }

    /// The partitions that this node has finished streaming. Progress outlasts a crash and some
    /// writes may not, so a partition counts only once it is recovered.
    pub fn done(&self, view: &View, marks: &RangeMarks, own: NodeId) -> Vec<ListPlace> {
        let is_recovered = |joint: &Joint| {
            let (from, _) = KeyHash::token_range(joint.partition, view.table.partitions);
            !is_unrecovered_source(view, marks, own, from) || fault!(self, UnrecoveredCounted)
        };
        let joint = view.table.joint.iter();
        let owned = joint.filter(|joint| is_next_replica(view, own, joint));
        let done = owned.filter(|joint| self.is_over(view, own, joint) && is_recovered(joint));
        done.map(|joint| ListPlace {
            partition: joint.partition,
            since: view.table.lists_epoch(joint.partition),
        })
        .collect()
    }

    fn is_over(&self, view: &View, own: NodeId, joint: &Joint) -> bool {
        let lists_epoch = view.table.lists_epoch(joint.partition);
        let (from, until) = KeyHash::token_range(joint.partition, view.table.partitions);
        let progress = |source| {
            let job = Stream {
                from,
                until,
                lists_epoch,
                source,
            };
            self.jobs.get(&job)
        };
        let has =
            |replica: &NodeId| *replica == own || progress(*replica).is_some_and(|p| p.is_done);
        let replicas = current_replicas(view, joint.partition);
        if fault!(self, StayerSkips) && replicas.contains(&own) || !is_streaming(view, own, joint) {
            return true;
        }
        if fault!(self, OneCopy) {
            return replicas.iter().any(has);
        }
        // Retrying a node that is known to be dead would stall every group of moves for a second.
        let most = |replica| {
            if is_lost(view, replica) || self.rebuilds.is_dead(replica) {
                1
            } else {
                self.failures_max
            }
        };
        let has_failed = |replica| progress(replica).is_some_and(|p| p.failures >= most(replica));
        let down = |replica: &NodeId| has_failed(*replica) || self.is_gone(*replica);
        let is_local = sources::is_local(view, joint);
        let is_optional = |replica: &NodeId| is_local && !is_in(view, *replica, &joint.region);
        if !replicas.iter().all(|o| has(o) || down(o) || is_optional(o)) {
            return false;
        }
        self.are_enough(view, own, joint, |node| has(&node))
    }

    /// Whether the sources that satisfy `has` together hold all that this node needs of a
    /// partition.
    fn are_enough(
        &self,
        view: &View,
        own: NodeId,
        joint: &Joint,
        has: impl Fn(NodeId) -> bool,
    ) -> bool {
        let lists = named_lists(view, joint.partition);
        let is_local = sources::is_local(view, joint);
        layouts(view, own, joint)
            .into_iter()
            .all(|(layout, is_new)| {
                let sources = match (is_local, is_new) {
                    (false, _) => Sources::EachRegion,
                    (true, false) => Sources::Region(&joint.region),
                    (true, true) => Sources::RegionAndAll(&joint.region),
                };
                let replicas = if fault!(self, ListMajority) {
                    u8::MAX
                } else {
                    layout.replicas
                };
                // A lost replica that has returned does not count in place of a survivor.
                let is_lost = |node| is_lost(view, node);
                sources.are_enough(Layout { replicas, ..layout }, &lists, &has, is_lost)
            })
    }

    /// The progress of each joint partition of which this node is a next replica. A new replica
    /// gets nearly all data from one source, so its furthest stream counts. A replica that stays
    /// compares with every source, so the mean counts.
    pub fn states(&self, view: &View, own: NodeId) -> Vec<CopyState> {
        let mut parts = BTreeMap::<(u32, u64), Vec<f64>>::new();
        for (job, progress) in &self.jobs {
            let partition = job.from.partition(view.table.partitions);
            let parts = parts.entry((partition, job.lists_epoch)).or_default();
            parts.push(progress.part(job));
        }
        let stays = |partition| current_replicas(view, partition).contains(&own);
        let joint = view.table.joint.iter();
        let owned = joint.filter(|joint| is_next_replica(view, own, joint));
        let state = |joint: &Joint| {
            let partition = joint.partition;
            let lists_epoch = view.table.lists_epoch(partition);
            let is_done = self.is_over(view, own, joint);
            let part = match parts.get(&(partition, lists_epoch)) {
                Some(parts) if stays(partition) => parts.iter().sum::<f64>() / parts.len() as f64,
                Some(parts) => parts.iter().copied().fold(0.0, f64::max),
                // There are no sources.
                None => f64::from(u8::from(is_done)),
            };
            CopyState {
                partition,
                since: lists_epoch,
                copied_ppm: (part * 1e6) as u32,
                over: is_done,
            }
        };
        owned.map(state).collect()
    }
}

impl Progress {
    /// A due time more than one pause ahead means that the clock was set back, and is ignored.
    fn is_due(&self, now_ms: u64, pause_ms: u64) -> bool {
        self.due_ms <= now_ms || self.due_ms > now_ms + pause_ms
    }

    /// Whether the stream is unfinished, with no request in flight and no retry pending.
    fn is_advancing(&self) -> bool {
        !self.is_done && self.due_ms == 0
    }

    /// Whether the last attempt hit corruption, long enough ago that it may have been repaired.
    fn may_be_repaired(&self, now_ms: u64) -> bool {
        self.corrupt.is_some() && self.due_ms.saturating_add(CORRUPT_RETRY_MS) <= now_ms
    }

    /// The fraction of the range that is done, assuming that keys are spread evenly on the ring.
    fn part(&self, job: &Stream) -> f64 {
        if self.is_done {
            return 1.0;
        }
        let at = annulet_protocol::hash::parse_storage_key(&self.after);
        let Some((at, _, _)) = at.filter(|(at, _, _)| *at >= job.from) else {
            return 0.0;
        };
        let whole = (job.until.0 - job.from.0) as f64;
        ((at.0 - job.from.0) as f64 / whole.max(1.0)).min(1.0)
    }
}

impl PageRequest {
    /// Adds a digest of this node's copy of the page and a fingerprint of the partition, so that
    /// the source can omit what matches. After the first source, this node has most of the data.
    /// Returns the size of that copy.
    ///
    /// # Errors
    /// If the store fails. Corrupt or unreadable data is not an error.
    pub fn compare(
        &mut self,
        store: &impl Store,
        fingerprints: &Fingerprints,
        view: &View,
    ) -> Result<usize, StoreError> {
        let asked = &mut self.asked;
        let between = Between {
            view,
            source: self.source,
            target: asked.node,
        };
        asked.fingerprint = between.fingerprint(fingerprints, (asked.from, asked.until));
        let within = (&asked.after, &Bytes::new());
        let held = between.gather(
            store,
            asked.from,
            asked.until,
            within,
            PAGE_ENTRIES_MAX as usize,
            asked.bytes_max as usize,
        );
        let entries = held.iter().flat_map(|held| &held.entries);
        let bytes = entries.map(|(key, entry)| key.len() + entry.len()).sum();
        let held = held.and_then(|held| {
            if held.entries.is_empty() {
                Ok(None)
            } else {
                Ok(Some((between.digest(&held.entries)?, held.reached)))
            }
        });
        match held {
            Ok(Some((digest, reached))) => {
                asked.digest = Some(digest);
                asked.last = reached.unwrap_or_default();
            }
            // Without a digest, the source sends the whole page. Applying it finds the corrupt keys
            // one by one, and they are then repaired.
            Ok(None) | Err(StoreError::Corrupt(_) | StoreError::Unreadable(_)) => {}
            Err(error) => return Err(error),
        }
        Ok(bytes)
    }

    fn job(&self) -> Stream {
        Stream {
            from: self.asked.from,
            until: self.asked.until,
            lists_epoch: self.asked.since,
            source: self.source,
        }
    }
}

/// The progress of a subrange, derived from that of the range that contains it.
fn part(job: &Stream, whole: &Progress) -> Progress {
    let end = job.until.0.checked_add(1).map(u64::to_be_bytes);
    let past = end.is_some_and(|end| whole.after[..] >= end[..]);
    let within = whole.after[..] >= job.from.0.to_be_bytes()[..];
    Progress {
        after: if within && !past {
            whole.after.clone()
        } else {
            Bytes::new()
        },
        is_done: whole.is_done || past,
        ..Progress::default()
    }
}

fn cmp_progress(one: &Progress, other: &Progress) -> std::cmp::Ordering {
    (one.is_done, &one.after).cmp(&(other.is_done, &other.after))
}
