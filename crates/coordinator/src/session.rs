//! Session guarantees: read-your-writes and monotonic reads, at every level and after failover. A
//! session records what it has read and written for each key, and never returns anything older.
//!
//! An entry may be evicted only once a majority of the key's replicas holds its version. After the
//! first eviction, keys without an entry are read at `quorum`. While no majority is reachable, the
//! session grows past its normal size up to [`KEYS_MAX`], and then accepts no new keys.
//!
//! One caller at a time reads the excess keys at a majority, so that they can be evicted. Other
//! callers wait for that only when the session is full.

use super::scan::search::SearchDone;
use super::time::ClientClock;
use annulet_protocol::bucket::Mode;
use annulet_protocol::group::KeyHasher;
use annulet_protocol::hash::{KeyHash, KeyId};
use annulet_protocol::ids::ClusterId;
use annulet_protocol::level::Level;
use annulet_protocol::session::{KEY_OVERHEAD_BYTES, SESSION_KEYS_MAX, TOKEN_BYTES_MAX};
use annulet_protocol::session::{Known, Seen, Token};
use annulet_protocol::siblings::PAST_MAX;
use annulet_protocol::time::Now;
use annulet_protocol::timestamp::Stamp;
use annulet_protocol::view::View;
use bytes::Bytes;
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// The hard limit on keys when none can be evicted. Each operation already in flight may add one
/// more.
pub const KEYS_MAX: usize = 2 * SESSION_KEYS_MAX;
/// The batch size for settling keys, which means reading them at a majority to allow eviction.
const SETTLE_BATCH: usize = 16;
/// The pause after settling fails, because a majority may be down for a long time.
const SETTLE_AGAIN_MS: u64 = 1_000;
/// The most overwritten operations remembered per key. They go into every context that the session
/// returns, and nodes limit their number.
const PAST_SEEN_MAX: usize = 8 * PAST_MAX;
/// The space reserved in a token for the `overflowed` flag. Without it, a process that resumes from
/// a full token and can evict nothing might be unable to export the session.
const OVERFLOWED_BYTES: usize = 12;

/// The newest state that a session has read or written for each key, in eviction order.
#[derive(Clone, Debug, Default)]
pub struct Session {
    entries: BTreeMap<KeyId, SessionKey>,
    /// Keys in eviction order.
    order: BTreeMap<Rank, KeyId>,
    uses: u64,
    /// The highest `used` of any evicted entry.
    forgotten: u64,
    overflowed: bool,
    /// The latest time by which expiry has been judged.
    reached: Stamp,
    /// A caller is settling excess keys.
    is_settling: bool,
    /// The earliest time to start settling again, in monotonic milliseconds.
    settle_from_ms: u64,
    /// The seed of the keys' hashes, once it has been used with a view.
    seed: Option<u64>,
}

/// (unsettled, last use), so that evictable keys sort first, least recently used at the front.
type Rank = (bool, u64);

#[derive(Clone, Debug)]
struct SessionKey {
    known: Known,
    /// A majority of the replicas holds `known`.
    settled: bool,
    used: u64,
    /// The bucket's number, if known.
    bucket: Option<u32>,
    /// The key, if this process has used it or the token had it. Settling the entry needs it.
    key: Option<Bytes>,
    /// The key's position in a grouped bucket. A token omits it once a majority holds `known`.
    group: Option<KeyHash>,
}

impl SessionKey {
    fn rank(&self) -> Rank {
        (!self.settled, self.used)
    }
}

/// An entry whose position is known.
#[derive(Clone, Copy, Debug)]
pub struct Placed<'a> {
    /// The key's identity.
    pub id: KeyId,
    /// The key's position.
    pub position: KeyHash,
    /// The key, if it is known.
    pub key: Option<&'a Bytes>,
    /// The state that the session has seen.
    pub known: &'a Known,
}

/// The kind of operation through which a session learned a version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum By {
    /// A read.
    Read,
    /// A read from any one replica of a strong bucket.
    StaleRead,
    /// A write.
    Write,
}

/// A key that cannot be evicted until a read has ensured that a majority holds its version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unsettled {
    /// The key's identity.
    pub key_id: KeyId,
    /// The number of its bucket.
    pub bucket: u32,
    /// The key.
    pub key: Bytes,
    /// The state that the session has seen.
    pub known: Known,
}

/// Whether an operation leaves its version on a majority of the replicas. A read above `quorum` may
/// not: it repairs only enough replicas to overlap later reads at its level. Strong buckets ignore
/// the level, and use a majority for all but stale reads.
pub fn is_settled(by: By, mode: Mode, level: Level, replicas: usize) -> bool {
    match (by, mode, level) {
        (By::StaleRead, ..) => false,
        (By::Read | By::Write, Mode::Strong, _) => true,
        (By::Read | By::Write, _, Level::Quorum) => true,
        (By::Write, _, Level::All | Level::EachQuorum) => true,
        (By::Write, _, Level::Explicit { write, .. }) => usize::from(write) > replicas / 2,
        (By::Read, _, Level::All | Level::EachQuorum | Level::Explicit { .. }) => false,
        (_, _, Level::One | Level::LocalQuorum | Level::Available) => false,
    }
}

/// Raises a read level to `quorum` if it needs less than a majority of the replicas.
pub fn of_majority(level: Level, replicas: usize) -> Level {
    match level {
        Level::Quorum | Level::All | Level::EachQuorum => level,
        Level::Explicit { read, .. } if usize::from(read) > replicas / 2 => level,
        Level::Explicit { .. } | Level::One | Level::LocalQuorum | Level::Available => {
            Level::Quorum
        }
    }
}

/// The bucket's name and the read level that settles its keys. `None`: the bucket was deleted.
pub fn settling(view: &View, number: u32) -> Option<(&str, Option<Level>)> {
    let bucket = view.bucket(number)?;
    let level = match bucket.mode {
        // Strong reads take no level.
        Mode::Strong => None,
        Mode::Lww | Mode::Siblings => Some(Level::Quorum),
    };
    Some((&bucket.name, level))
}

impl Session {
    /// Resumes a session from its token.
    pub fn from_token(token: Token) -> Self {
        let mut session = Self {
            overflowed: token.overflowed,
            reached: token.reached,
            ..Self::default()
        };
        for Seen {
            id,
            group,
            key,
            bucket,
            known,
        } in token.entries.into_iter().rev()
        {
            session.observe(id, known, false);
            if let Some(entry) = session.entries.get_mut(&id) {
                entry.bucket = bucket;
                entry.group = group;
                entry.key = key;
            }
        }
        session
    }

    /// Forgets its keys if the cluster has been founded again since the last call.
    pub fn follow(&mut self, view: &View) {
        if self.seed.replace(view.seed).is_some_and(|s| s != view.seed) {
            self.entries.clear();
            self.order.clear();
        }
    }

    /// The oldest state that a read of this key may return.
    pub fn floor(&self, key_id: KeyId) -> Option<&Known> {
        self.entries.get(&key_id).map(|entry| &entry.known)
    }

    /// Advances a client's clock to the session's timestamps, within the limit on how far one key
    /// may move it. Values that the session saw expire then stay expired.
    pub fn advance_clock(&self, clock: &mut ClientClock, now: Now) {
        clock.reach(self.reached, now);
        // Pass each timestamp: the clock ignores one that is far ahead, but must see the others.
        for entry in self.entries.values() {
            if let Known::Version(version) = &entry.known {
                clock.reach(version.stamp, now);
            }
        }
    }

    /// Records the client's clock before the session is exported.
    pub fn reach(&mut self, reached_ms: u64) {
        self.reached = self.reached.max(Stamp::at(reached_ms));
    }

    /// Whether this key may be read from less than a majority, because its entry cannot have been
    /// evicted.
    pub fn may_ask_few(&self, key_id: KeyId) -> bool {
        !self.overflowed || self.entries.contains_key(&key_id)
    }

    /// The effective read level for a key with this many replicas.
    pub fn level(&self, key_id: KeyId, level: Level, replicas: usize) -> Level {
        if self.may_ask_few(key_id) {
            level
        } else {
            of_majority(level, replicas)
        }
    }

    /// A bucket's entries in an inclusive range of positions. Empty `siblings` records are skipped.
    pub fn seen(
        &self,
        hasher: KeyHasher,
        token_range: (KeyHash, KeyHash),
    ) -> impl Iterator<Item = Placed<'_>> {
        let (from, until) = token_range;
        let (first, last) = if hasher.is_grouped() {
            (0, u64::MAX)
        } else {
            (from.0, until.0)
        };
        let entries = self.entries.range(KeyId(first)..);
        let entries = entries.take_while(move |(id, _)| id.0 <= last);
        entries.filter_map(move |(&id, entry)| {
            let position = if hasher.is_grouped() {
                entry.group?
            } else {
                KeyHash(id.0)
            };
            let is_nothing = matches!(&entry.known, Known::Siblings(record) if record.is_nothing());
            let is_within = (from..=until).contains(&position);
            (entry.bucket == Some(hasher.bucket()) && is_within && !is_nothing).then_some(Placed {
                id,
                position,
                key: entry.key.as_ref(),
                known: &entry.known,
            })
        })
    }

    /// Records the keys that a search has found.
    pub fn handle_search(&mut self, hasher: KeyHasher, found: SearchDone) {
        for (id, key) in found {
            match (key, self.entries.get_mut(&id)) {
                (Some(key), _) => self.place(id, hasher, &key),
                (None, Some(entry)) if entry.key.is_none() => entry.group = None,
                (None, _) => {}
            }
        }
    }

    /// The use counter, for [`Session::has_forgotten_since`].
    pub fn uses(&self) -> u64 {
        self.uses
    }

    /// Whether an entry used after `uses` has been evicted. A read that began earlier may then be
    /// stale without the session being able to tell.
    pub fn has_forgotten_since(&self, uses: u64) -> bool {
        self.forgotten > uses
    }

    /// Records a state that was read or written. `settled`: a majority of the replicas holds it.
    pub fn observe(&mut self, key_id: KeyId, known: Known, settled: bool) {
        self.uses += 1;
        let used = self.uses;
        let entry = match self.entries.remove(&key_id) {
            None => SessionKey {
                known,
                settled,
                used,
                bucket: None,
                key: None,
                group: None,
            },
            Some(before) => {
                self.order.remove(&before.rank());
                let (joined, newer) = join(before.known, known.clone());
                let settled = if before.settled {
                    settled || !newer
                } else {
                    // The new state may be older than a write that only one replica has.
                    settled && !join(known, joined.clone()).1
                };
                SessionKey {
                    settled,
                    known: joined,
                    used,
                    bucket: before.bucket,
                    key: before.key,
                    group: before.group,
                }
            }
        };
        self.order.insert(entry.rank(), key_id);
        self.entries.insert(key_id, entry);
    }

    /// Sets an entry's bucket and key. The key is copied so that it does not pin a large buffer.
    pub fn place(&mut self, key_id: KeyId, hasher: KeyHasher, key: &[u8]) {
        if let Some(entry) = self.entries.get_mut(&key_id) {
            entry.bucket = Some(hasher.bucket());
            if entry.key.as_deref() != Some(key) {
                entry.group = hasher.is_grouped().then(|| hasher.position(key));
                entry.key = Some(Bytes::copy_from_slice(key));
            }
        }
    }

    /// Records a state that a scan found on a majority; `None` if the key was absent and had no
    /// version. Never evicts another key: an entry that does not fit counts as evicted at once.
    pub fn pass(&mut self, key_id: KeyId, known: Option<Known>) {
        let room = self.entries.len() < SESSION_KEYS_MAX || self.entries.contains_key(&key_id);
        match known.filter(|_| room) {
            Some(known) => self.observe(key_id, known, true),
            None => self.overflowed = true,
        }
    }

    /// Marks a key as held by a majority, unless its state has changed since.
    pub fn settle(&mut self, settled: &Unsettled) {
        let entry = self.entries.get_mut(&settled.key_id);
        if let Some(entry) = entry.filter(|entry| entry.known == settled.known) {
            self.order.remove(&entry.rank());
            entry.settled = true;
            self.order.insert(entry.rank(), settled.key_id);
        }
    }

    /// Removes a key that will not be read again.
    pub fn remove(&mut self, key_id: KeyId) {
        if let Some(entry) = self.entries.remove(&key_id) {
            self.order.remove(&entry.rank());
        }
    }

    /// Whether the caller must now call [`Session::next_to_settle`] until it returns nothing. That
    /// is so if there are too many unsettled keys, no other caller is settling, and settling has
    /// not just failed.
    pub fn begins_to_settle(&mut self, now_ms: u64) -> bool {
        let begins = self.is_crowded() && !self.is_settling && now_ms >= self.settle_from_ms;
        self.is_settling |= begins;
        begins
    }

    /// The next batch of keys to settle. Empty once the session is within its size, which ends
    /// settling.
    pub fn next_to_settle(&mut self) -> Vec<Unsettled> {
        let next = if self.is_crowded() {
            self.oldest(SETTLE_BATCH)
        } else {
            Vec::new()
        };
        self.is_settling = !next.is_empty();
        next
    }

    /// Ends settling after a failure, and delays the next attempt.
    pub fn settling_failed(&mut self, now_ms: u64) {
        self.is_settling = false;
        self.settle_from_ms = now_ms + SETTLE_AGAIN_MS;
    }

    /// Evicts excess keys. If too many remain, returns the oldest that can be settled.
    pub fn crowded(&mut self) -> Option<Unsettled> {
        if self.is_crowded() {
            self.oldest(1).pop()
        } else {
            None
        }
    }

    /// Evicts excess settled keys, oldest first. Returns whether too many remain.
    fn is_crowded(&mut self) -> bool {
        while self.entries.len() > SESSION_KEYS_MAX {
            if !self.evict_settled() {
                return true;
            }
        }
        false
    }

    /// The key to settle before an operation on `key_id`, if the session is full.
    pub fn full(&mut self, key_id: KeyId) -> Option<Unsettled> {
        if !self.is_full(key_id) {
            return None;
        }
        let unsettled = self.crowded();
        unsettled.filter(|_| self.is_full(key_id))
    }

    fn is_full(&self, key_id: KeyId) -> bool {
        self.entries.len() >= KEYS_MAX && !self.entries.contains_key(&key_id)
    }

    /// Marks a key as most recently used.
    fn renew(&mut self, key_id: KeyId) {
        if let Some(entry) = self.entries.get_mut(&key_id) {
            self.uses += 1;
            self.order.remove(&entry.rank());
            entry.used = self.uses;
            self.order.insert(entry.rank(), key_id);
        }
    }

    /// The oldest entries whose keys are known; called when none can be evicted. They are marked as
    /// used, so that the next call returns others even if these have no quorum.
    fn oldest(&mut self, most: usize) -> Vec<Unsettled> {
        let known = self.order.values().filter_map(|key_id| {
            let entry = self.entries.get(key_id)?;
            Some(Unsettled {
                key_id: *key_id,
                bucket: entry.bucket?,
                key: entry.key.clone()?,
                known: entry.known.clone(),
            })
        });
        let oldest: Vec<_> = known.take(most).collect();
        for unsettled in &oldest {
            self.renew(unsettled.key_id);
        }
        oldest
    }

    /// Encodes the session for another process.
    ///
    /// # Errors
    /// If the token is too large even after eviction, returns a batch of the oldest keys to settle.
    pub fn token(&mut self, cluster: ClusterId) -> Result<Bytes, Vec<Unsettled>> {
        loop {
            let mut entries: Vec<_> = self.entries.iter().collect();
            entries.sort_unstable_by_key(|(_, entry)| Reverse(entry.used));
            let seen = |(key_id, entry): (&KeyId, &SessionKey)| Seen {
                id: *key_id,
                group: entry.group.filter(|_| !entry.settled),
                key: None,
                bucket: entry.bucket,
                known: entry.known.clone(),
            };
            let token = Token {
                cluster,
                overflowed: self.overflowed,
                reached: self.reached,
                entries: entries.into_iter().map(seen).collect(),
            };
            let bytes = token.encode();
            let room = if self.overflowed { 0 } else { OVERFLOWED_BYTES };
            if let Some(spare_bytes) = TOKEN_BYTES_MAX.checked_sub(bytes.len() + room) {
                return Ok(self.with_keys(token, spare_bytes).unwrap_or(bytes));
            }
            // Evict a sixteenth at a time, because encoding after each eviction would be slow.
            let many = self.entries.len() / 16 + 1;
            let forgotten = (0..many).take_while(|_| self.evict_settled()).count();
            if forgotten == 0 {
                return Err(self.oldest(many));
            }
        }
    }

    /// Adds the keys that a scan would have to search their groups for, as far as they fit. `None`:
    /// there are none.
    fn with_keys(&self, mut token: Token, mut spare_bytes: usize) -> Option<Bytes> {
        for seen in token.entries.iter_mut().filter(|seen| seen.group.is_some()) {
            if let Some(key) = self.entries.get(&seen.id).and_then(|one| one.key.as_ref())
                && let Some(left) = spare_bytes.checked_sub(key.len() + KEY_OVERHEAD_BYTES)
            {
                seen.key = Some(key.clone());
                spare_bytes = left;
            }
        }
        let has_keys = token.entries.iter().any(|seen| seen.key.is_some());
        has_keys.then(|| token.encode())
    }

    /// Evicts the oldest settled key. Returns whether there was one.
    fn evict_settled(&mut self) -> bool {
        let oldest = self.order.first_key_value();
        let Some((&(_, used), &key_id)) = oldest.filter(|((is_kept, _), _)| !is_kept) else {
            return false;
        };
        self.remove(key_id);
        self.forgotten = self.forgotten.max(used);
        self.overflowed = true;
        true
    }
}

/// Merges two states. Also returns whether the result is newer than `before`.
pub fn join(before: Known, known: Known) -> (Known, bool) {
    match (before, known) {
        (Known::Version(before), Known::Version(known)) => {
            (Known::Version(before.max(known)), known > before)
        }
        (Known::Register(before), Known::Register(known)) => {
            (Known::Register(before.max(known)), known > before)
        }
        (Known::Siblings(before), Known::Siblings(known)) => {
            let mut joined = before.merge(&known).bare();
            if joined.past().len() > PAST_SEEN_MAX {
                // Trim to the replicas' limit. Time 0 disables trimming by client time.
                joined.forget_past(0);
            }
            let newer = !joined.agrees(&before);
            (Known::Siblings(joined), newer)
        }
        // The bucket was recreated in another mode, so the old state is irrelevant.
        (_, known) => (known, true),
    }
}

#[cfg(test)]
mod tests;
