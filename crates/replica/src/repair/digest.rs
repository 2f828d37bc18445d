//! What anti-entropy and purging need to know about one stored record, without its separate value.

use crate::storage::layout::register::{self, Stored as Acceptor};
use crate::storage::layout::siblings::{self, StoredSiblings};
use crate::storage::layout::{self, Stored, StoredValue};
use annulet_protocol::ballot::Ballot;
use annulet_protocol::record::{Head, Kind};
use annulet_protocol::siblings::{Dot, Sibling};
use annulet_protocol::timestamp::Stamp;
use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// A floor that is never reached.
pub const NEVER: Stamp = Stamp(u64::MAX);

/// The digest of a stored record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Digest {
    /// Equal on two replicas if neither would change by merging the other's record. It does not
    /// depend on whether a value has expired. Zero is also the fingerprint of an absent key.
    pub fingerprint: u64,
    /// The version's timestamp in an `lww` bucket, and otherwise zero.
    pub stamp: Stamp,
    /// The timestamp of a later renewal, or of the newest sibling. Otherwise zero.
    pub changed: Stamp,
    /// The lowest floor at which a purge changes the record.
    pub due: Stamp,
    /// The lowest floor at which a purge removes the record.
    pub dead: Stamp,
    /// The bytes of the values. `None`: the record has no value.
    pub value_bytes: Option<u64>,
    /// Whether any of the values has a TTL.
    pub expires: bool,
}

impl Digest {
    /// Reads the digest of the entry under a storage key.
    ///
    /// # Errors
    /// Why the entry is corrupt.
    pub fn of(key: &[u8], entry: &Bytes) -> Result<Self, String> {
        let entry = entry.clone();
        Ok(match entry.first() {
            Some(&siblings::FORMAT) => of_siblings(key, &siblings::decode(entry)?),
            Some(&register::FORMAT) => of_register(key, &register::decode(entry)?),
            _ => of_record(key, &layout::decode(entry)?),
        })
    }

    /// Whether this is an `lww` record whose value was dropped before it expired.
    pub fn is_dropped_early(&self, now_ms: u64) -> bool {
        let is_value = Stamp::default() < self.stamp && self.stamp < self.dead;
        is_value && self.value_bytes.is_none() && self.dead.millis() > now_ms
    }

    /// Like [`Digest::of`], but a corrupt entry gets a digest that matches no other replica's.
    pub fn or_corrupt(key: &[u8], entry: &Bytes) -> Self {
        Self::of(key, entry).unwrap_or_else(|_| Self {
            fingerprint: xxh3_64_with_seed(entry, xxh3_64_with_seed(key, 0)),
            stamp: Stamp::default(),
            changed: Stamp::default(),
            due: NEVER,
            dead: NEVER,
            value_bytes: None,
            expires: false,
        })
    }
}

/// The lowest floor at which an `lww` record is purged. A renewal keeps the old version, so an
/// expired record also waits for the timestamp of its expiry.
pub fn record_dead_at(head: &Head) -> Stamp {
    let version = head.version.stamp;
    match (head.kind, head.expiry) {
        (Kind::Tombstone, _) => version,
        (Kind::Value, Some(expiry)) if expiry.at_ms != 0 => {
            version.max(expiry.stamp).max(Stamp::at(expiry.at_ms))
        }
        (Kind::Value, _) => NEVER,
    }
}

/// The lowest floor at which an acceptor's state is purged.
pub fn register_dead_at(acceptor: &Acceptor) -> Stamp {
    let promised = Stamp(acceptor.promised().number);
    let head = acceptor.accepted().map(|a| a.value.register.head);
    match head.filter(|head| head.kind == Kind::Value) {
        None => promised,
        Some(head) => promised.max(head.expires_at_ms.map_or(NEVER, Stamp::at)),
    }
}

/// Chains numbers into a hash of the key.
struct Hasher(u64);

impl Hasher {
    fn new(key: &[u8]) -> Self {
        Self(xxh3_64_with_seed(key, 0))
    }

    fn add(&mut self, numbers: [u64; 2]) {
        self.add_bytes(numbers.map(u64::to_le_bytes).as_flattened());
    }

    fn add_bytes(&mut self, bytes: &[u8]) {
        self.0 = xxh3_64_with_seed(bytes, self.0);
    }

    fn add_ballot(&mut self, ballot: Ballot) {
        self.add([ballot.number, 0]);
        self.add_bytes(&ballot.proposer.0);
    }

    fn add_dot(&mut self, dot: Dot, live: bool) {
        self.add([dot.actor.node.0, dot.actor.tenure]);
        self.add_bytes(&dot.actor.incarnation.0);
        self.add([dot.stamp.0, u64::from(live)]);
    }
}

fn of_record(key: &[u8], stored: &Stored) -> Digest {
    let head = &stored.head;
    let mut hasher = Hasher::new(key);
    // The client's checksum covers the writer, the kind and the value.
    hasher.add([head.version.stamp.0, head.version.checksum]);
    if let Some(expiry) = head.expiry {
        hasher.add([expiry.stamp.0, expiry.at_ms]);
    }
    let has_value = head.kind == Kind::Value && stored.value != StoredValue::Gone;
    let dead = record_dead_at(head);
    let renewed = Some(head.newest()).filter(|newest| *newest > head.version.stamp);
    Digest {
        fingerprint: hasher.0,
        stamp: head.version.stamp,
        changed: renewed.unwrap_or_default(),
        due: dead,
        dead,
        value_bytes: has_value.then(|| stored.value_bytes()),
        expires: has_value && dead != NEVER,
    }
}

fn of_register(key: &[u8], acceptor: &Acceptor) -> Digest {
    let mut hasher = Hasher::new(key);
    hasher.add_ballot(acceptor.promised());
    if let Some(accepted) = acceptor.accepted() {
        hasher.add_ballot(accepted.ballot);
    }
    let head = acceptor.accepted().map(|a| a.value.register.head);
    let value = head.filter(|head| head.kind == Kind::Value);
    let dead = register_dead_at(acceptor);
    Digest {
        fingerprint: hasher.0,
        stamp: Stamp::default(),
        changed: Stamp::default(),
        due: dead,
        dead,
        value_bytes: value.map(|head| u64::from(head.length)),
        expires: value.is_some() && dead != NEVER,
    }
}

/// The fingerprint leaves out the base and the vector entries that only repeat a live dot. A record
/// that was never overwritten therefore keeps its fingerprint, and need not be rewritten, when the
/// floor passes it.
fn of_siblings(key: &[u8], stored: &StoredSiblings) -> Digest {
    let StoredSiblings { record, marks, .. } = stored;
    let live_dots = || record.iter().flat_map(|one| &one.dots).map(|m| m.dot);
    let expiry = |one: &Sibling| one.dead_at().unwrap_or(NEVER);
    let mut hasher = Hasher::new(key);
    let mut overwritten = NEVER;
    for dot in live_dots() {
        hasher.add_dot(dot, true);
    }
    for entry in record.vector() {
        if !live_dots().any(|dot| dot == entry) {
            hasher.add_dot(entry, false);
            overwritten = overwritten.min(entry.stamp);
        }
    }
    let past = record.past().map(|(op, _)| Stamp::at(op.first_sent_ms));
    let dead = record
        .vector()
        .map(|entry| entry.stamp)
        .chain(record.iter().map(expiry))
        .chain(past)
        .chain(marks.tenure)
        .chain(marks.changed.map(Stamp::next))
        .fold(Stamp(1), Stamp::max);
    let has_values = record.iter().len() > 0;
    let value_bytes = stored.separate.map(|separate| separate.value_bytes);
    Digest {
        fingerprint: if has_values || overwritten != NEVER {
            hasher.0
        } else {
            0
        },
        stamp: Stamp::default(),
        changed: record.newest(),
        due: record
            .iter()
            .map(expiry)
            .fold(dead.min(overwritten), Stamp::min),
        dead,
        value_bytes: has_values.then(|| value_bytes.unwrap_or(record.value_bytes() as u64)),
        expires: record.iter().any(|one| expiry(one) != NEVER),
    }
}
