//! The sequence of polls with which a client follows one node's change log of one bucket.

use super::INTERVAL_MS;
use annulet_protocol::hash::KeyId;
use annulet_protocol::view::View;
use annulet_protocol::watch::{CHANGES_MAX, ChangePoll, Cursor, KEYS_MAX, Notices, WAIT_MS_MAX};
use bytes::Bytes;
use std::collections::BTreeSet;

#[derive(Debug, Default)]
pub(super) struct Feed {
    /// The watched keys of which the node is a replica.
    keys: BTreeSet<(KeyId, Bytes)>,
    cursor: Option<Cursor>,
    /// The node's epoch in its last reply.
    epoch: u64,
    open: Option<OpenPoll>,
    /// The earliest time of the next poll.
    next_ms: u64,
    /// The last poll was cancelled. The next one does not wait and is not cancelled, so that a
    /// stream of new watches cannot keep all replies away.
    is_hurried: bool,
    /// Failed polls in a row.
    failures: u32,
    /// The last one failed because the node has too many watchers.
    was_refused: bool,
    was_reset: bool,
}

#[derive(Debug)]
struct OpenPoll {
    id: u64,
    waits: bool,
    /// Whether it lists the keys. If there are too many, it asks for all changes.
    is_listed: bool,
    /// The keys that were added after it was sent.
    added: BTreeSet<Bytes>,
}

impl Feed {
    pub(super) fn add(&mut self, key_id: KeyId, key: &Bytes) {
        self.keys.insert((key_id, key.clone()));
        if self.open.as_ref().is_some_and(|open| open.is_listed) {
            self.interrupt();
            if let Some(open) = &mut self.open {
                open.added.insert(key.clone());
            }
        }
    }

    pub(super) fn remove(&mut self, key_id: KeyId, key: &Bytes) {
        self.keys.remove(&(key_id, key.clone()));
    }

    /// Cancels a waiting poll, because it asks for too little.
    pub(super) fn interrupt(&mut self) {
        self.is_hurried |= self.open.take_if(|open| open.waits).is_some();
    }

    pub(super) fn keys(&self) -> impl ExactSizeIterator<Item = &Bytes> {
        self.keys.iter().map(|(_, key)| key)
    }

    pub(super) fn keys_at(&self, key_id: KeyId) -> impl Iterator<Item = &Bytes> {
        let from = self.keys.range((key_id, Bytes::new())..);
        from.map_while(move |(other, key)| (*other == key_id).then_some(key))
    }

    /// Whether the node answered the last poll.
    pub(super) fn is_live(&self) -> bool {
        self.cursor.is_some() && self.failures == 0
    }

    /// Whether the node had no room for the last poll.
    pub(super) fn is_refused(&self) -> bool {
        self.was_refused && self.failures > 0
    }

    /// Gives that as the reason for the last failure.
    pub(super) fn refuse(&mut self) {
        self.was_refused = true;
    }

    /// Whether a reply leaves out changes since the previous one.
    pub(super) fn has_gap(&self, notices: &Notices) -> bool {
        self.cursor.is_some() && (notices.reset || notices.partial)
    }

    pub(super) fn awaits(&self, id: u64) -> bool {
        self.open.as_ref().is_some_and(|open| open.id == id)
    }

    pub(super) fn next_poll_ms(&self) -> Option<u64> {
        self.open.is_none().then_some(self.next_ms)
    }

    pub(super) fn poll(
        &mut self,
        id: u64,
        all: bool,
        bucket: u32,
        view: &View,
        now_ms: u64,
    ) -> ChangePoll {
        let waits = !std::mem::take(&mut self.is_hurried) && self.is_live();
        let is_listed = self.keys.len() <= KEYS_MAX;
        self.open = Some(OpenPoll {
            id,
            waits,
            is_listed,
            added: BTreeSet::new(),
        });
        self.next_ms = now_ms
            + if self.keys.is_empty() {
                CACHE_GAP_MS
            } else {
                GAP_MS
            };
        // Each reply makes a client with an old view try again to fetch the new one.
        let is_behind = view.ordinal() < self.epoch;
        let wait_ms = if is_behind {
            INTERVAL_MS as u32
        } else {
            WAIT_MS_MAX
        };
        let listed = self.keys.iter().take_while(|_| is_listed);
        ChangePoll {
            cluster: view.cluster,
            bucket,
            epoch: self.epoch.max(view.ordinal()),
            cursor: self.cursor,
            keys: listed.map(|(key_id, _)| *key_id).collect(),
            all: all || !is_listed,
            whole_log: true,
            wait_ms: if waits { wait_ms } else { 0 },
        }
    }

    /// Returns the keys whose changes the reply may have left out.
    pub(super) fn handle_reply(&mut self, notices: &Notices, draw: u64, now_ms: u64) -> Vec<Bytes> {
        let Some(open) = self.open.take() else {
            return Vec::new();
        };
        let is_reset = notices.reset || (notices.partial && !open.is_listed);
        if is_reset && self.was_reset {
            // The client cannot keep up, and must not reread all keys without a pause.
            self.next_ms = now_ms + upper_half(INTERVAL_MS, draw);
        }
        if notices.keys.len() > CHANGES_MAX / 4 {
            // The log could overflow during the usual gap.
            self.next_ms = self.next_ms.min(now_ms + GAP_MS);
        }
        self.was_reset = is_reset && self.cursor.is_some();
        self.cursor = Some(notices.cursor);
        self.epoch = notices.epoch;
        self.failures = 0;
        if is_reset {
            self.keys().cloned().collect()
        } else {
            open.added.into_iter().collect()
        }
    }

    pub(super) fn handle_failure(&mut self, draw: u64, now_ms: u64) {
        let backoff_ms = (BACKOFF_MS_MIN << self.failures.min(16)).min(BACKOFF_MS_MAX);
        self.next_ms = now_ms + upper_half(backoff_ms, draw);
        self.failures = self.failures.saturating_add(1);
        self.was_refused = false;
        self.open = None;
    }
}

fn upper_half(whole_ms: u64, draw: u64) -> u64 {
    whole_ms - draw % (whole_ms / 2)
}

/// The shortest time from one poll to the next.
const GAP_MS: u64 = 10;
/// The same if only a near cache needs the notices.
const CACHE_GAP_MS: u64 = 100;
/// The wait after a failed poll, which doubles. A node without change logs fails every poll.
const BACKOFF_MS_MIN: u64 = 100;
const BACKOFF_MS_MAX: u64 = 10_000;
