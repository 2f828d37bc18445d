//! All watches of one client in one bucket: when to read each key, and which nodes to poll.
//!
//! Every yielded state comes from a quorum read, and a key has one read in flight at a time. Change
//! notices only move the next read forward. A key is *covered* while a majority of its replicas
//! answers polls: one of them then reports each quorum write, so periodic reads can be rare.
//! Watches at `local_quorum` count only the replicas of one region.

mod feed;
mod gaps;
mod progress;

use crate::client::Home;
use crate::error::{Error, ErrorKind, Reason, Result};
use crate::policy::retry::mix;
use annulet_protocol::bucket::{Bucket, Mode};
use annulet_protocol::hash::{KeyHash, KeyId};
use annulet_protocol::ids::{NodeId, OpId};
use annulet_protocol::level::Level;
use annulet_protocol::view::View;
use annulet_protocol::watch::{ChangePoll, Notices};
use annulet_ring::placement::replicas::ReplicaSet;
use annulet_ring::quorum::{Quorum, Side};
use bytes::Bytes;
use feed::Feed;
use gaps::Gaps;
use progress::Progress;
pub use progress::{State, Yield};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The longest time between two reads of a key that is not covered.
pub const INTERVAL_MS: u64 = 1_000;
/// The same for a covered key.
pub const COVERED_INTERVAL_MS: u64 = 30_000;
/// The most watches of one client in one bucket.
pub const WATCHES_MAX: usize = 100_000;

/// A read for the driver to make at the watches' level, and pass to [`Watches::handle_read`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reread {
    /// The key.
    pub key: Bytes,
    /// Whether the header is enough.
    pub head_only: bool,
    /// A replica to include. It reported a change that the others may not have yet.
    pub notifier: Option<NodeId>,
}

/// The result of a [`Reread`].
#[derive(Clone, Debug, PartialEq)]
pub struct Observed {
    /// The number of the bucket that was read.
    pub bucket: u32,
    /// The key's state.
    pub state: State,
    /// The size of the values that were read.
    pub value_bytes: usize,
    /// The time by which expiry was judged, in milliseconds since the Unix epoch.
    pub judged_ms: u64,
}

/// Identifies a poll.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PollId {
    /// The node to send it to.
    pub node: NodeId,
    number: u64,
}

/// The watches of one bucket. After any other call, the driver calls [`Watches::start_reads`] and
/// then [`Watches::start_polls`]. Times are monotonic milliseconds.
#[derive(Debug)]
pub struct Watches {
    name: String,
    view: Arc<View>,
    bucket: Option<Bucket>,
    /// The client's location, if the watches are at `local_quorum`.
    home: Option<Home>,
    /// The nodes that may store the bucket, up to one more than can be polled.
    nodes: Vec<NodeId>,
    keys: BTreeMap<Bytes, Key>,
    /// The keys without a read in flight, by the time of their next one.
    queue: BTreeSet<(u64, Bytes)>,
    reads: usize,
    feeds: BTreeMap<NodeId, Feed>,
    feeds_max: usize,
    /// Whether a near cache wants the notices of all keys.
    wants_all: bool,
    gaps: Gaps,
    polls: u64,
    jitter: OpId,
}

#[derive(Debug, Default)]
struct Key {
    watches: BTreeMap<u64, Progress>,
    /// The watches that start with the next read, because the one in flight may be too old.
    joining: BTreeSet<u64>,
    /// The replicas whose feeds have the key.
    attached: Option<(KeyHash, ReplicaSet)>,
    /// The identity by which those feeds know it.
    key_id: KeyId,
    due_ms: u64,
    reading: Option<Reread>,
    notifier: Option<NodeId>,
    /// The last state, if its values are large and every watch has it.
    large: Option<Box<Observed>>,
    has_failed: bool,
    /// The periodic reads in a row while replicas had no room for its polls.
    refused_reads: u32,
    /// The rate limit: the earliest time of the next read.
    allowed_ms: u64,
}

/// The most nodes that a client polls for each of its watched buckets.
pub fn feeds_max(buckets: usize, connections_max: usize) -> usize {
    (POLLS_MAX.min(connections_max / 2) / buckets.max(1)).min(FEEDS_MAX)
}

impl Watches {
    /// It polls no node before [`Watches::handle_view`]. `seed` must differ between clients.
    pub fn new(name: &str, view: Arc<View>, seed: u64) -> Self {
        Self {
            name: name.into(),
            bucket: view.bucket_named(name).cloned(),
            home: None,
            nodes: nodes_of(&view, name),
            view,
            keys: BTreeMap::new(),
            queue: BTreeSet::new(),
            reads: 0,
            feeds: BTreeMap::new(),
            feeds_max: 0,
            wants_all: false,
            gaps: Gaps::default(),
            polls: 0,
            jitter: OpId {
                sequence: seed,
                ..OpId::default()
            },
        }
    }

    /// Makes them watches at `local_quorum`, of a client in this place.
    #[must_use]
    pub fn local_to(mut self, home: Home) -> Self {
        self.home = Some(home);
        self
    }

    /// Starts a watch with a unique id.
    pub fn add(&mut self, id: u64, key: &Bytes, now_ms: u64) {
        let new = || Key {
            due_ms: u64::MAX,
            ..Key::default()
        };
        self.keys
            .entry(key.clone())
            .or_insert_with(new)
            .joining
            .insert(id);
        self.read_by(key, now_ms);
    }

    /// Ends a watch. The driver also calls it after [`Yield::End`].
    pub fn remove(&mut self, id: u64, key: &Bytes) {
        if let Some(watched) = self.keys.get_mut(key) {
            watched.watches.remove(&id);
            watched.joining.remove(&id);
        }
        self.forget_if_unused(key);
    }

    /// Sets whether polls ask for the changes of all keys.
    pub fn want_all(&mut self, wants_all: bool) {
        if wants_all && !self.wants_all {
            self.feeds.values_mut().for_each(Feed::interrupt);
        }
        if !wants_all {
            // No cache is left to invalidate.
            self.gaps = Gaps::default();
        }
        self.wants_all = wants_all;
    }

    /// Takes the current view and [`feeds_max`], and rereads the keys whose replicas have changed.
    pub fn handle_view(&mut self, view: Arc<View>, feeds_max: usize, now_ms: u64) {
        self.feeds_max = feeds_max;
        let is_refounded = view.seed != self.view.seed;
        if is_refounded {
            // The versions of the two clusters are unrelated, so every watch starts again.
            for watched in self.keys.values_mut() {
                let started = std::mem::take(&mut watched.watches);
                watched.joining.extend(started.into_keys());
            }
        }
        let is_over = self.feeds.len() > feeds_max || is_refounded;
        if !is_over && Arc::ptr_eq(&view, &self.view) {
            return;
        }
        let before = std::mem::replace(&mut self.bucket, view.bucket_named(&self.name).cloned());
        let is_kept =
            |bucket: &&Bucket| !is_over && before.is_some_and(|b| b.number == bucket.number);
        let kept = self.bucket.as_ref().filter(is_kept);
        self.feeds
            .retain(|node, _| kept.is_some() && view.member(*node).is_some());
        let has_moved = |(hash, replicas): &(KeyHash, ReplicaSet)| {
            kept.is_none_or(|bucket| self.replicas(&view, bucket, *hash) != *replicas)
        };
        let moved = self
            .keys
            .iter()
            .filter(|(_, watched)| watched.attached.as_ref().is_some_and(has_moved));
        let moved: Vec<_> = moved.map(|(key, _)| key.clone()).collect();
        self.nodes = nodes_of(&view, &self.name);
        self.view = view;
        moved.iter().for_each(|key| self.detach(key));
        self.read_soon(&moved, now_ms);
    }

    /// Returns the reads that are due.
    pub fn start_reads(&mut self, now_ms: u64) -> Vec<Reread> {
        let is_strong = self.bucket.as_ref().is_some_and(|b| b.mode == Mode::Strong);
        let gap_ms = if is_strong {
            STRONG_READ_GAP_MS
        } else {
            READ_GAP_MS
        };
        let mut reads = Vec::new();
        while self.next_read_ms().is_some_and(|at_ms| at_ms <= now_ms)
            && let Some((_, key)) = self.queue.pop_first()
            && let Some(watched) = self.keys.get_mut(&key)
        {
            for id in std::mem::take(&mut watched.joining) {
                watched.watches.insert(id, Progress::default());
                watched.large = None;
            }
            let saved_from_ms = now_ms.saturating_sub(READ_BURST * gap_ms);
            watched.allowed_ms = watched.allowed_ms.max(saved_from_ms) + gap_ms;
            watched.due_ms = u64::MAX;
            let read = Reread {
                key,
                head_only: watched.large.is_some(),
                notifier: watched.notifier.take(),
            };
            watched.reading = Some(read.clone());
            self.reads += 1;
            // The read sees the earlier changes, and the feeds report the later ones.
            self.attach(&read.key);
            reads.push(read);
        }
        reads
    }

    /// Returns the polls that are due.
    pub fn start_polls(&mut self, now_ms: u64) -> Vec<(PollId, ChangePoll)> {
        let Some(bucket) = &self.bucket else {
            return Vec::new();
        };
        if self.wants_all && self.nodes.len() <= self.feeds_max {
            for node in &self.nodes {
                self.feeds.entry(*node).or_default();
            }
        } else {
            self.feeds.retain(|_, feed| feed.keys().next().is_some());
        }
        let mut polls = Vec::new();
        for (&node, feed) in &mut self.feeds {
            if feed.next_poll_ms().is_some_and(|at_ms| at_ms <= now_ms) {
                self.polls += 1;
                let number = self.polls;
                let poll = feed.poll(number, self.wants_all, bucket.number, &self.view, now_ms);
                polls.push((PollId { node, number }, poll));
            }
        }
        polls
    }

    /// Whether a poll is still needed. The driver cancels the others.
    pub fn awaits(&self, poll: PollId) -> bool {
        self.feeds
            .get(&poll.node)
            .is_some_and(|feed| feed.awaits(poll.number))
    }

    /// Whether the driver must now invalidate all entries of the near caches, because change
    /// notices were missed.
    pub fn take_gap(&mut self, now_ms: u64) -> bool {
        self.gaps.take(now_ms)
    }

    /// When the next read, poll or invalidation is due.
    pub fn next_wake_ms(&self) -> Option<u64> {
        let polls = self.feeds.values().filter_map(Feed::next_poll_ms);
        let others = [self.next_read_ms(), self.gaps.next_wake_ms()];
        polls.chain(others.into_iter().flatten()).min()
    }

    /// Takes the result of a read, and returns the events for the key's watches.
    pub fn handle_read(
        &mut self,
        key: &Bytes,
        result: &Result<Observed>,
        now_ms: u64,
    ) -> Vec<(u64, Yield)> {
        let is_covered = self.is_covered(key);
        let draw = self.draw();
        let is_refused = self.is_refused(key);
        let Some(watched) = self.keys.get_mut(key) else {
            return Vec::new();
        };
        let Some(read) = watched.reading.take() else {
            return Vec::new();
        };
        self.reads -= 1;
        let (events, again_ms) = watched.handle_result(&read, result, &self.name);
        // A read can pass over a slow notifier, so one more follows it.
        let is_quiet = read.notifier.is_none() && watched.is_current();
        // Nodes that have too many watchers must not get a read from each of them every second.
        watched.refused_reads = (watched.refused_reads + 1).min(16) * u32::from(is_refused);
        let longest_ms = COVERED_INTERVAL_MS - draw % (COVERED_INTERVAL_MS / 4);
        let wait_ms = match (is_quiet, is_covered) {
            (true, true) => longest_ms,
            (true, false) => longest_ms.min(INTERVAL_MS << watched.refused_reads),
            (false, _) => INTERVAL_MS,
        };
        // Periodic reads start on whole intervals, so that they share requests.
        let periodic_ms = (now_ms + wait_ms) / INTERVAL_MS * INTERVAL_MS;
        let again_ms = again_ms.map_or(u64::MAX, |wait_ms| now_ms.saturating_add(wait_ms));
        self.read_by(key, periodic_ms.min(again_ms));
        self.forget_if_unused(key);
        events
    }

    /// Takes the reply to a poll, or `None` if the poll failed.
    pub fn handle_poll(&mut self, poll: PollId, reply: Option<&Notices>, now_ms: u64) {
        let draw = self.draw();
        let Some(feed) = self
            .feeds
            .get_mut(&poll.node)
            .filter(|feed| feed.awaits(poll.number))
        else {
            return;
        };
        let Some(notices) = reply else {
            let mut exposed: Vec<_> = feed
                .keys()
                .take_while(|_| feed.is_live())
                .cloned()
                .collect();
            feed.handle_failure(draw, now_ms);
            exposed.retain(|key| !self.is_covered(key));
            return self.read_soon(&exposed, now_ms);
        };
        if self.wants_all && feed.has_gap(notices) {
            self.gaps.record();
        }
        let unknown = feed.handle_reply(notices, draw, now_ms);
        let changed = notices.keys.iter().flat_map(|hash| feed.keys_at(*hash));
        let changed: Vec<_> = changed.cloned().collect();
        for key in changed.iter().chain(&unknown) {
            if let Some(watched) = self.keys.get_mut(key) {
                watched.notifier = Some(poll.node);
            }
        }
        changed.iter().for_each(|key| self.read_by(key, now_ms));
        self.read_soon(&unknown, now_ms);
    }

    /// Takes a poll that the node had no room for.
    pub fn handle_refusal(&mut self, poll: PollId, now_ms: u64) {
        if self.awaits(poll) {
            self.handle_poll(poll, None, now_ms);
            self.feeds.entry(poll.node).and_modify(Feed::refuse);
        }
    }

    fn next_read_ms(&self) -> Option<u64> {
        let (at_ms, _) = self.queue.first()?;
        (self.reads < READS_MAX).then_some(*at_ms)
    }

    /// Moves a key's next read forward to this time, as far as its rate limit allows.
    fn read_by(&mut self, key: &Bytes, at_ms: u64) {
        let Some(watched) = self.keys.get_mut(key) else {
            return;
        };
        self.queue.remove(&(watched.due_ms, key.clone()));
        watched.due_ms = watched.due_ms.min(at_ms).max(watched.allowed_ms);
        if watched.reading.is_none() {
            self.queue.insert((watched.due_ms, key.clone()));
        }
    }

    /// Rereads keys after a random delay that grows with their number, because other clients do
    /// the same at this moment.
    fn read_soon(&mut self, keys: &[Bytes], now_ms: u64) {
        let at_ms = now_ms + self.draw() % (READ_GAP_MS + keys.len() as u64).min(INTERVAL_MS);
        keys.iter().for_each(|key| self.read_by(key, at_ms));
    }

    fn is_covered(&self, key: &Bytes) -> bool {
        let attached = self.keys.get(key).and_then(|key| key.attached.as_ref());
        let is_live = |node| self.feeds.get(&node).is_some_and(Feed::is_live);
        attached.is_some_and(|(_, replicas)| {
            Quorum::of(Level::Quorum, Side::Read, replicas, None).is_ok_and(|q| q.is_met(is_live))
        })
    }

    fn is_refused(&self, key: &Bytes) -> bool {
        let attached = self.keys.get(key).and_then(|key| key.attached.as_ref());
        let is_refused = |node| self.feeds.get(&node).is_some_and(Feed::is_refused);
        attached.is_some_and(|(_, replicas)| replicas.all().any(is_refused))
    }

    /// The replicas that reads count.
    fn replicas(&self, view: &View, bucket: &Bucket, hash: KeyHash) -> ReplicaSet {
        let all = ReplicaSet::of(view, bucket, hash);
        let home = self.home.as_ref();
        let region = home.and_then(|home| home.region_for(view, bucket.number).0);
        region.and_then(|region| all.only(region)).unwrap_or(all)
    }

    /// Adds a key to the feeds of its current and future replicas, if the limit allows all of them.
    fn attach(&mut self, key: &Bytes) {
        let is_detached = self.keys.get(key).is_some_and(|key| key.attached.is_none());
        let Some(bucket) = self.bucket.as_ref().filter(|_| is_detached) else {
            return;
        };
        let hash = self.view.hash(bucket.number, key);
        let replicas = self.replicas(&self.view, bucket, hash);
        let new = replicas
            .all()
            .filter(|node| !self.feeds.contains_key(node))
            .count();
        if self.feeds.len() + new <= self.feeds_max
            && let Some(watched) = self.keys.get_mut(key)
        {
            watched.key_id = self.view.key_id(bucket.number, key);
            for node in replicas.all() {
                self.feeds.entry(node).or_default().add(watched.key_id, key);
            }
            watched.attached = Some((hash, replicas));
        }
    }

    fn detach(&mut self, key: &Bytes) {
        if let Some(watched) = self.keys.get_mut(key)
            && let Some((_, replicas)) = watched.attached.take()
        {
            for node in replicas.all() {
                self.feeds
                    .entry(node)
                    .and_modify(|feed| feed.remove(watched.key_id, key));
            }
        }
    }

    fn forget_if_unused(&mut self, key: &Bytes) {
        if let Some(watched) = self.keys.get(key)
            && watched.watches.is_empty()
            && watched.joining.is_empty()
            && watched.reading.is_none()
        {
            self.queue.remove(&(watched.due_ms, key.clone()));
            self.detach(key);
            self.keys.remove(key);
        }
    }

    fn draw(&mut self) -> u64 {
        self.jitter.sequence = self.jitter.sequence.wrapping_add(1);
        mix(&self.jitter, 0)
    }
}

impl Key {
    /// Returns the events, and the time after which this result calls for another read.
    fn handle_result(
        &mut self,
        read: &Reread,
        result: &Result<Observed>,
        name: &str,
    ) -> (Vec<(u64, Yield)>, Option<u64>) {
        let had_failed = std::mem::replace(&mut self.has_failed, result.is_err());
        let large = self.large.take();
        let found = match result {
            Ok(found) => found,
            Err(error) if is_final(error) => {
                return (self.events(|_| Some(Yield::End(error.clone()))), None);
            }
            Err(error) if had_failed => return (self.events(|w| w.handle_outage(error)), None),
            Err(_) => return (Vec::new(), Some(RETRY_MS)),
        };
        let expiry_ms = found
            .state
            .expires_at_ms()
            .map(|at_ms| at_ms.saturating_sub(found.judged_ms));
        if read.head_only {
            self.large = large.filter(|old| old.bucket == found.bucket && old.state == found.state);
            return (
                Vec::new(),
                if self.large.is_some() {
                    expiry_ms
                } else {
                    Some(0)
                },
            );
        }
        let events = self.events(|watch| watch.handle_state(&found.state, found.bucket, name));
        if found.value_bytes > SMALL_BYTES_MAX && self.is_current() {
            self.large = Some(Box::new(found.clone()));
        }
        (events, expiry_ms)
    }

    fn events(&mut self, decide: impl Fn(&mut Progress) -> Option<Yield>) -> Vec<(u64, Yield)> {
        let watches = self.watches.iter_mut();
        watches
            .filter_map(|(id, watch)| Some((*id, decide(watch)?)))
            .collect()
    }

    fn is_current(&self) -> bool {
        self.watches.values().all(Progress::is_current)
    }
}

fn nodes_of(view: &View, name: &str) -> Vec<NodeId> {
    let bucket = view.bucket_named(name);
    let may_store = |node: &NodeId| bucket.is_some_and(|b| view.may_store(b.number, *node));
    let nodes = view.members.iter().map(|member| member.id);
    nodes.filter(may_store).take(FEEDS_MAX + 1).collect()
}

fn is_final(error: &Error) -> bool {
    match error.kind() {
        ErrorKind::InvalidInput | ErrorKind::Closed => true,
        // The client reloads a certificate that has expired or was revoked.
        ErrorKind::Unauthorized => error.reason() == Some(Reason::OutOfScope),
        ErrorKind::Unavailable | ErrorKind::Timeout | ErrorKind::Overloaded => false,
        ErrorKind::Conflict | ErrorKind::Internal => false,
    }
}

/// The most open polls of one client, and of one of its buckets.
const POLLS_MAX: usize = 256;
const FEEDS_MAX: usize = 64;
/// The most reads in flight for one bucket.
const READS_MAX: usize = 1_024;
/// The shortest mean time between two reads of a key. A strong read can preempt a writer.
const READ_GAP_MS: u64 = 20;
const STRONG_READ_GAP_MS: u64 = 100;
/// The reads that an idle key saves up. Each replica reports a write, so one write takes several.
const READ_BURST: u64 = 10;
/// The wait after a first failed read, which is not yet reported as an outage.
const RETRY_MS: u64 = 100;
/// A larger value is read again only if its header has changed.
const SMALL_BYTES_MAX: usize = 1_024;

#[cfg(test)]
mod tests;
