//! A node's in-memory logs of changed keys, and the polls that wait for them.
//!
//! A bucket has a log only while clients poll it. A reply lists every requested key that changed
//! after the poll's cursor, or else is a reset.

use crate::repair::digest::Digest;
use crate::repair::fingerprints::Replaced;
use crate::storage::layout::register;
use annulet_protocol::ballot::Ballot;
use annulet_protocol::hash::KeyId;
use annulet_protocol::ids::NodeId;
use annulet_protocol::watch::{CHANGES_MAX, ChangePoll, Cursor, KEYS_MAX, Notices};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The change logs of one node. `W` wakes a waiting poll.
#[derive(Debug)]
pub struct ChangeLogs<W> {
    logs: BTreeMap<u32, Log<W>>,
    /// The last id given to a log or a ticket.
    last_id: u64,
    polls_max: usize,
    polls: usize,
    /// The number of keys that the open polls list.
    keys: usize,
    next_expiry_ms: u64,
}

/// Identifies an open poll.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ticket {
    bucket: u32,
    id: u64,
}

#[derive(Debug)]
struct Log<W> {
    end: Cursor,
    changes: VecDeque<KeyId>,
    polls: BTreeMap<u64, OpenPoll<W>>,
    /// The polls by the keys that they list, so that a write does not visit the other polls.
    by_key: BTreeSet<(KeyId, u64)>,
    /// The polls that any change wakes.
    for_all: BTreeSet<u64>,
    used_ms: u64,
}

#[derive(Debug)]
struct OpenPoll<W> {
    /// Sorted.
    keys: Vec<KeyId>,
    all: bool,
    whole_log: bool,
    /// Present until there is something to report.
    waker: Option<W>,
    /// Where the report starts, once there is one.
    from: Option<Cursor>,
}

impl<W> ChangeLogs<W> {
    /// `seed` must be random, so that no cursor survives a restart.
    pub fn new(seed: u64, polls_max: usize) -> Self {
        Self {
            logs: BTreeMap::new(),
            last_id: seed,
            polls_max,
            polls: 0,
            keys: 0,
            next_expiry_ms: 0,
        }
    }

    /// Whether no bucket has a log.
    pub fn is_empty(&self) -> bool {
        self.logs.is_empty()
    }

    /// Whether the changes of a bucket must be appended.
    pub fn is_watched(&self, bucket: u32) -> bool {
        self.logs.contains_key(&bucket)
    }

    /// Opens a poll, which the caller must [finish](Self::finish). Also returns the waker if there
    /// already is something to report. `None`: a limit is reached.
    pub fn open(&mut self, poll: ChangePoll, waker: W) -> Option<(Ticket, Option<W>)> {
        let bucket = poll.bucket;
        let mut keys = poll.keys;
        let has_log = self.is_watched(bucket) || self.logs.len() < LOGS_MAX;
        if !has_log || self.polls >= self.polls_max || self.keys + keys.len() > LISTED_KEYS_MAX {
            return None;
        }
        self.polls += 1;
        self.keys += keys.len();
        self.last_id = self.last_id.wrapping_add(1);
        let id = self.last_id;
        let log = self.logs.entry(bucket).or_insert_with(|| Log::new(id));
        keys.sort_unstable();
        let mut open = OpenPoll {
            keys,
            all: poll.all,
            whole_log: poll.whole_log,
            waker: Some(waker),
            from: poll.cursor,
        };
        let is_wanted = |key| open.all || open.lists(key);
        let is_ready = log
            .since(open.from)
            .is_none_or(|mut changes| changes.any(is_wanted));
        let woken = open.waker.take_if(|_| is_ready);
        if !is_ready && open.all {
            log.for_all.insert(id);
        } else if !is_ready {
            log.by_key.extend(open.keys.iter().map(|key| (*key, id)));
        }
        log.polls.insert(id, open);
        Some((Ticket { bucket, id }, woken))
    }

    /// Ends a poll at any time, and returns its reply. `None`: it has ended before.
    pub fn finish(
        &mut self,
        ticket: Ticket,
        node: NodeId,
        epoch: u64,
        now_ms: u64,
    ) -> Option<Notices> {
        let log = self.logs.get_mut(&ticket.bucket)?;
        let poll = log.polls.remove(&ticket.id)?;
        self.polls -= 1;
        self.keys -= poll.keys.len();
        log.used_ms = now_ms;
        log.for_all.remove(&ticket.id);
        for key in &poll.keys {
            log.by_key.remove(&(*key, ticket.id));
        }
        // A poll that still waits has missed nothing, however far the log has moved on.
        let changes = log.since(if poll.waker.is_some() {
            Some(log.end)
        } else {
            poll.from
        });
        let reset = changes.is_none();
        let is_long = poll.all && changes.as_ref().is_some_and(|all| all.len() > KEYS_MAX);
        let partial = is_long && !poll.whole_log;
        let is_wanted = |key: &KeyId| (poll.all && !partial) || poll.lists(*key);
        let mut keys: Vec<_> = changes.into_iter().flatten().filter(is_wanted).collect();
        // Writers wait for the logs, so a long reply is only copied.
        if partial || !is_long {
            keys.sort_unstable();
            keys.dedup();
        }
        Some(Notices {
            node,
            epoch,
            cursor: log.end,
            keys,
            partial,
            reset,
        })
    }

    /// Records a committed change, and adds the wakers of the polls that report it to `woken`.
    pub fn append(&mut self, key: KeyId, bucket: u32, woken: &mut Vec<W>) {
        let Some(log) = self.logs.get_mut(&bucket) else {
            return;
        };
        let listing = log.by_key.extract_if((key, 0)..=(key, u64::MAX), |_| true);
        for id in listing
            .map(|(_, id)| id)
            .chain(std::mem::take(&mut log.for_all))
        {
            if let Some(poll) = log.polls.get_mut(&id).filter(|poll| poll.waker.is_some()) {
                poll.from = Some(log.end);
                woken.extend(poll.waker.take());
            }
        }
        if log.changes.len() == CHANGES_MAX {
            log.changes.pop_front();
        }
        log.changes.push_back(key);
        log.end.next += 1;
    }

    /// Drops the logs that no client has polled for a while.
    pub fn expire(&mut self, now_ms: u64) {
        if now_ms >= self.next_expiry_ms {
            self.next_expiry_ms = now_ms + IDLE_MS;
            self.logs
                .retain(|_, log| !log.polls.is_empty() || now_ms < log.used_ms + IDLE_MS);
        }
    }
}

/// Whether a write changed a version or an expiry. Promises and settling rounds change neither.
/// Reads cause both, so reporting them would make watchers wake each other.
pub fn is_visible(Replaced { key, before, after }: &Replaced) -> bool {
    match (before, after) {
        // A delete leaves a tombstone, so this record has only moved to other nodes.
        (_, None) => false,
        (Err(_), Some(_)) => true,
        (Ok(before), Some(after)) if after.first() == Some(&register::FORMAT) => {
            before.as_ref().and_then(accepted_state) != accepted_state(after)
        }
        (Ok(before), Some(after)) => {
            let fingerprint = |entry| Digest::or_corrupt(key, entry).fingerprint;
            before.as_ref().map_or(0, fingerprint) != fingerprint(after)
        }
    }
}

/// The version and expiry of a strong key that has been written.
fn accepted_state(entry: &Bytes) -> Option<(Ballot, Option<u64>)> {
    let acceptor = register::decode(entry.clone()).ok()?;
    let head = acceptor.accepted()?.value.register.head;
    (head.version != Ballot::default()).then_some((head.version, head.expires_at_ms))
}

impl<W> Log<W> {
    fn new(id: u64) -> Self {
        Self {
            end: Cursor { log: id, next: 0 },
            changes: VecDeque::new(),
            polls: BTreeMap::new(),
            by_key: BTreeSet::new(),
            for_all: BTreeSet::new(),
            used_ms: 0,
        }
    }

    /// The changes from a cursor on, if the log has all of them.
    fn since(&self, cursor: Option<Cursor>) -> Option<impl ExactSizeIterator<Item = KeyId>> {
        let cursor = cursor.filter(|cursor| cursor.log == self.end.log)?;
        let count = usize::try_from(self.end.next.checked_sub(cursor.next)?).ok()?;
        let first = self.changes.len().checked_sub(count)?;
        Some(self.changes.range(first..).copied())
    }
}

impl<W> OpenPoll<W> {
    fn lists(&self, key: KeyId) -> bool {
        self.keys.binary_search(&key).is_ok()
    }
}

/// The most buckets with a log.
const LOGS_MAX: usize = 256;
/// The most keys that all open polls list together.
const LISTED_KEYS_MAX: usize = 1 << 20;
/// A log outlives its last poll by once to twice this time.
const IDLE_MS: u64 = 15_000;

#[cfg(test)]
mod tests;
