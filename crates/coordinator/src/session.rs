//! Session guarantees: read-your-writes and monotonic reads, at every level and after failover. A
//! session records what it has read and written for each key, and never returns anything older.
//!
//! An entry may be evicted only once a majority of the key's replicas holds its version. After the
//! first eviction, keys without an entry are read at `quorum`. While no majority is reachable, the
//! session grows past its normal size up to [`KEYS_MAX`], and then accepts no new keys.
//!
//! One caller at a time reads the excess keys at a majority, so that they can be evicted. Other
//! callers wait for that only when the session is full.

use super::clock::ClientClock;
use annulet_protocol::bucket::Mode;
use annulet_protocol::clock::Stamp;
use annulet_protocol::hash::KeyHash;
use annulet_protocol::ids::ClusterId;
use annulet_protocol::level::Level;
use annulet_protocol::record::Version;
use annulet_protocol::session::{Known, SESSION_KEYS_MAX, Seen, TOKEN_BYTES_MAX, Token};
use annulet_protocol::siblings::PAST_MAX;
use annulet_protocol::time::Now;
use annulet_protocol::view::View;
use bytes::Bytes;
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// Most keys that a session remembers where it can forget none. Operations that are under way when
/// there are so many may each add one.
pub const KEYS_MAX: usize = 2 * SESSION_KEYS_MAX;
/// Keys that are settled at a time while there are too many.
const SETTLED_AT_ONCE: usize = 16;
/// How long nobody begins to settle keys after none could be: a majority may be away for long.
const SETTLE_AGAIN_MS: u64 = 1_000;
/// Most overwritten operations of one key that are remembered. They are in every context that the
/// session is given, and servers take no context with any number of them.
const PAST_SEEN_MAX: usize = 8 * PAST_MAX;
/// By how much a token grows that says that something was forgotten. There is always room for it,
/// or whoever goes on from a full token, and can forget nothing of it, could not hand it on.
const OVERFLOWED_BYTES: usize = 12;

/// The newest state that a session has read or written for each key, in eviction order.
#[derive(Clone, Debug, Default)]
pub struct Session {
    entries: BTreeMap<KeyHash, Entry>,
    /// Keys by their ranks.
    order: BTreeMap<Rank, KeyHash>,
    uses: u64,
    /// The last use of all that was forgotten.
    forgotten: u64,
    overflowed: bool,
    /// The time by which things were told to have expired.
    reached: Stamp,
    /// Somebody settles keys while there are too many.
    is_settling: bool,
    /// Nobody begins to before this, in monotonic milliseconds.
    settle_from_ms: u64,
}

/// Whether a key must be remembered, and when it was last used: what may be forgotten comes first,
/// the oldest at the front.
type Rank = (bool, u64);

#[derive(Clone, Debug)]
struct Entry {
    known: Known,
    /// A majority of the owners holds it.
    settled: bool,
    used: u64,
    /// The number of its bucket, if it was told.
    bucket: Option<u32>,
    /// The key, if this process has used it: only then it can be read.
    key: Option<Bytes>,
}

impl Entry {
    fn rank(&self) -> Rank {
        (!self.settled, self.used)
    }
}

/// The kind of operation through which a session learned a version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum By {
    /// A read.
    Read,
    /// A read of what any one owner of a strong bucket has.
    StaleRead,
    /// A write.
    Write,
}

/// A key that cannot be evicted until a read has ensured that a majority holds its version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unsettled {
    /// Where it lies.
    pub hash: KeyHash,
    /// The number of its bucket.
    pub bucket: u32,
    /// The key.
    pub key: Bytes,
    /// What was seen of it.
    pub known: Known,
}

/// Whether an operation leaves what it is about with a majority of the owners. A read of more than
/// a majority writes back to fewer: as many as later reads at its level must meet. In a strong
/// bucket the level says nothing: every operation is one of a majority, unless it is stale.
pub fn is_settled(by: By, mode: Mode, level: Level, owners: usize) -> bool {
    match (by, mode, level) {
        (By::StaleRead, ..) => false,
        (By::Read | By::Write, Mode::Strong, _) => true,
        (By::Read | By::Write, _, Level::Quorum) => true,
        (By::Write, _, Level::All | Level::EachQuorum) => true,
        (By::Write, _, Level::Explicit { write, .. }) => usize::from(write) > owners / 2,
        (By::Read, _, Level::All | Level::EachQuorum | Level::Explicit { .. }) => false,
        (_, _, Level::One | Level::LocalQuorum | Level::Available) => false,
    }
}

/// This level, or `quorum` if it asks fewer of so many owners than a majority.
pub fn of_majority(level: Level, owners: usize) -> Level {
    match level {
        Level::Quorum | Level::All | Level::EachQuorum => level,
        Level::Explicit { read, .. } if usize::from(read) > owners / 2 => level,
        Level::Explicit { .. } | Level::One | Level::LocalQuorum | Level::Available => {
            Level::Quorum
        }
    }
}

/// The bucket of this number, and the level at which its keys are read so that a majority has them.
/// `None`: the bucket was deleted, and nobody reads its keys again.
pub fn settling(view: &View, number: u32) -> Option<(&str, Option<Level>)> {
    let bucket = view.bucket(number)?;
    let level = match bucket.mode {
        // It takes none.
        Mode::Strong => None,
        Mode::Lww | Mode::Siblings => Some(Level::Quorum),
    };
    Some((&bucket.name, level))
}

impl Session {
    /// Goes on from what a token says.
    pub fn from_token(token: Token) -> Self {
        let mut session = Self {
            overflowed: token.overflowed,
            reached: token.reached,
            ..Self::default()
        };
        for Seen {
            hash,
            bucket,
            known,
        } in token.entries.into_iter().rev()
        {
            session.observe(hash, known, false);
            if let Some(entry) = session.entries.get_mut(&hash) {
                entry.bucket = bucket;
            }
        }
        session
    }

    /// What a read of this key must show at least.
    pub fn floor(&self, hash: KeyHash) -> Option<&Known> {
        self.entries.get(&hash).map(|entry| &entry.known)
    }

    /// Moves a client's clock past all that was seen, as far as one key may move it for others: so
    /// that what had expired there has expired here.
    pub fn tell(&self, clock: &mut ClientClock, now: Now) {
        clock.reach(self.reached, now);
        // A stamp from far ahead is left alone, and must not keep lower ones from being told.
        for entry in self.entries.values() {
            if let Known::Version(version) = &entry.known {
                clock.reach(version.stamp, now);
            }
        }
    }

    /// Notes the time that the client's clock has reached, before the session is handed on.
    pub fn reach(&mut self, reached_ms: u64) {
        self.reached = self.reached.max(Stamp::at(reached_ms));
    }

    /// Whether a read of this key may ask fewer owners than a majority: it was not forgotten, so
    /// what they show can be compared with what was seen.
    pub fn may_ask_few(&self, hash: KeyHash) -> bool {
        !self.overflowed || self.entries.contains_key(&hash)
    }

    /// The level at which a key is read that would be read at this one; `owners`: of the key.
    pub fn level(&self, hash: KeyHash, level: Level, owners: usize) -> Level {
        match self.may_ask_few(hash) {
            true => level,
            false => of_majority(level, owners),
        }
    }

    /// What was seen of the keys of a bucket from one position to another: where each lies, the key
    /// itself if this process has used it, and what was seen. A key of which nothing was there yet
    /// is left out.
    pub fn seen(
        &self,
        bucket: u32,
        (from, until): (KeyHash, KeyHash),
    ) -> impl Iterator<Item = (KeyHash, Option<&Bytes>, &Known)> {
        let is_nothing = |known: &Known| match known {
            Known::Siblings(record) => record.is_nothing(),
            Known::Version(_) | Known::Register(_) => false,
        };
        let entries = self.entries.range(from..);
        entries
            .take_while(move |(hash, _)| **hash <= until)
            .filter(move |(_, entry)| entry.bucket == Some(bucket) && !is_nothing(&entry.known))
            .map(|(hash, entry)| (*hash, entry.key.as_ref(), &entry.known))
    }

    /// How often it has noted something, for [`Session::has_forgotten_since`].
    pub fn uses(&self) -> u64 {
        self.uses
    }

    /// Whether it has forgotten something that it had noted after so many uses: what was read
    /// before may show less, and nothing is left to compare it with.
    pub fn has_forgotten_since(&self, uses: u64) -> bool {
        self.forgotten > uses
    }

    /// Notes what was seen or written. `settled`: a majority of the owners holds it.
    pub fn observe(&mut self, hash: KeyHash, known: Known, settled: bool) {
        self.uses += 1;
        let used = self.uses;
        let entry = match self.entries.remove(&hash) {
            None => Entry {
                known,
                settled,
                used,
                bucket: None,
                key: None,
            },
            Some(before) => {
                self.order.remove(&before.rank());
                let (joined, newer) = join(before.known, known.clone());
                let settled = match before.settled {
                    true => settled || !newer,
                    // What came may be older than a write that one owner alone has.
                    false => settled && !join(known, joined.clone()).1,
                };
                Entry {
                    settled,
                    known: joined,
                    used,
                    bucket: before.bucket,
                    key: before.key,
                }
            }
        };
        self.order.insert(entry.rank(), hash);
        self.entries.insert(hash, entry);
    }

    /// Notes where a key is that is known. It is copied: it may be a part of something long.
    pub fn place(&mut self, hash: KeyHash, bucket: u32, key: &[u8]) {
        if let Some(entry) = self.entries.get_mut(&hash) {
            entry.bucket = Some(bucket);
            if entry.key.as_deref() != Some(key) {
                entry.key = Some(Bytes::copy_from_slice(key));
            }
        }
    }

    /// Notes what a page of a scan has shown of a key, which a majority of the owners holds: this
    /// version, or that there is no value if its owners tell none. It takes the place of no other
    /// key: without room for it, it is forgotten at once.
    pub fn pass(&mut self, hash: KeyHash, version: Option<Version>) {
        let room = self.entries.len() < SESSION_KEYS_MAX || self.entries.contains_key(&hash);
        match version.filter(|_| room) {
            Some(version) => self.observe(hash, Known::Version(version), true),
            None => self.overflowed = true,
        }
    }

    /// Notes that a majority holds what was seen, unless more was seen since.
    pub fn settle(&mut self, settled: &Unsettled) {
        let entry = self.entries.get_mut(&settled.hash);
        if let Some(entry) = entry.filter(|entry| entry.known == settled.known) {
            self.order.remove(&entry.rank());
            entry.settled = true;
            self.order.insert(entry.rank(), settled.hash);
        }
    }

    /// Forgets a key that nobody will read again.
    pub fn remove(&mut self, hash: KeyHash) {
        if let Some(entry) = self.entries.remove(&hash) {
            self.order.remove(&entry.rank());
        }
    }

    /// Whether the caller is to settle keys, all that [`Session::next_to_settle`] gives at a time
    /// and until that is nothing: there are too many that must be remembered, nobody else is at it,
    /// and it has not been given up just now.
    pub fn begins_to_settle(&mut self, now_ms: u64) -> bool {
        let begins = self.is_crowded() && !self.is_settling && now_ms >= self.settle_from_ms;
        self.is_settling |= begins;
        begins
    }

    /// What is settled next by the one who does so; nothing: there is room again, and it is done.
    pub fn next_to_settle(&mut self) -> Vec<Unsettled> {
        let next = match self.is_crowded() {
            true => self.oldest(SETTLED_AT_ONCE),
            false => Vec::new(),
        };
        self.is_settling = !next.is_empty();
        next
    }

    /// Notes that the one who settles keys has given up.
    pub fn settling_failed(&mut self, now_ms: u64) {
        self.is_settling = false;
        self.settle_from_ms = now_ms + SETTLE_AGAIN_MS;
    }

    /// Forgets the oldest keys that may be, as far as there are too many. If there are still too
    /// many, gives the oldest that can be settled.
    pub fn crowded(&mut self) -> Option<Unsettled> {
        match self.is_crowded() {
            true => self.oldest(1).pop(),
            false => None,
        }
    }

    /// Forgets the oldest keys that may be, as far as there are too many. Says whether there still
    /// are.
    fn is_crowded(&mut self) -> bool {
        while self.entries.len() > SESSION_KEYS_MAX {
            if !self.forget_settled() {
                return true;
            }
        }
        false
    }

    /// What is to be settled before an operation on this key, since there is no room for another
    /// one.
    pub fn full(&mut self, hash: KeyHash) -> Option<Unsettled> {
        if !self.is_full(hash) {
            return None;
        }
        let unsettled = self.crowded();
        unsettled.filter(|_| self.is_full(hash))
    }

    fn is_full(&self, hash: KeyHash) -> bool {
        self.entries.len() >= KEYS_MAX && !self.entries.contains_key(&hash)
    }

    /// Counts a key as the last used.
    fn renew(&mut self, hash: KeyHash) {
        if let Some(entry) = self.entries.get_mut(&hash) {
            self.uses += 1;
            self.order.remove(&entry.rank());
            entry.used = self.uses;
            self.order.insert(entry.rank(), hash);
        }
    }

    /// The oldest keys that this process can read, where none may be forgotten. They count as used:
    /// who asks next is given others, also where a majority of their owners does not answer.
    fn oldest(&mut self, most: usize) -> Vec<Unsettled> {
        let known = self.order.values().filter_map(|hash| {
            let entry = self.entries.get(hash)?;
            Some(Unsettled {
                hash: *hash,
                bucket: entry.bucket?,
                key: entry.key.clone()?,
                known: entry.known.clone(),
            })
        });
        let oldest: Vec<_> = known.take(most).collect();
        for unsettled in &oldest {
            self.renew(unsettled.hash);
        }
        oldest
    }

    /// The bytes to hand to another process.
    ///
    /// # Errors
    /// If all that may be forgotten was and they are still too many: the oldest keys that can be
    /// settled, some at a time.
    pub fn token(&mut self, cluster: ClusterId) -> Result<Bytes, Vec<Unsettled>> {
        loop {
            let mut entries: Vec<_> = self.entries.iter().collect();
            entries.sort_unstable_by_key(|(_, entry)| Reverse(entry.used));
            let seen = |(hash, entry): (&KeyHash, &Entry)| Seen {
                hash: *hash,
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
            let room = match self.overflowed {
                true => 0,
                false => OVERFLOWED_BYTES,
            };
            if bytes.len() + room <= TOKEN_BYTES_MAX {
                return Ok(bytes);
            }
            // A sixteenth at a time: encoding all of it for each would take long.
            let many = self.entries.len() / 16 + 1;
            let forgotten = (0..many).take_while(|_| self.forget_settled()).count();
            if forgotten == 0 {
                return Err(self.oldest(many));
            }
        }
    }

    /// Forgets the oldest key that a majority has. Says whether there was one.
    fn forget_settled(&mut self) -> bool {
        let oldest = self.order.first_key_value();
        let Some((&(_, used), &hash)) = oldest.filter(|((is_kept, _), _)| !is_kept) else {
            return false;
        };
        self.remove(hash);
        self.forgotten = self.forgotten.max(used);
        self.overflowed = true;
        true
    }
}

/// Both together, and whether that is more than the first.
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
                // Down to as many as owners remember, the latest ones; none goes for its age.
                joined.forget_past(0);
            }
            let newer = !joined.agrees(&before);
            (Known::Siblings(joined), newer)
        }
        // The bucket was made anew in another mode: what was seen of the old one is of no use.
        (_, known) => (known, true),
    }
}

#[cfg(test)]
mod tests;
