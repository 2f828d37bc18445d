//! Store incarnations, which stop an empty disk or an old copy from answering in place of the store
//! that acknowledged writes.
//!
//! Each store has a random id, and an age that grows while it is in use. A node records both for
//! every peer that it meets, and tells the peer what it has on record. A node thus learns whether
//! its peers have seen it with a different store, or with the same store at a greater age than it
//! has now. Such a node lacks writes that it acknowledged, and must be replaced.
//!
//! A store ages only while no peer objects to it. A rejected store keeps its age however often it
//! is restarted. Otherwise it would eventually catch up with the age that its peers recorded.
//!
//! [`Notes`] has one entry per node, including this one. The key is a tag byte and the node id (8
//! bytes). The value is the store's id (16), its age (8) and a checksum of both (4). All numbers
//! are big-endian.
//!
//! [`Notes`]: crate::storage::Family::Notes

use crate::storage::layout;
use crate::storage::{Change, Family, Span, Store, StoreError};
use annulet_protocol::ids::{Incarnation, NodeId};
use annulet_protocol::message::StoreMark;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use std::collections::BTreeMap;
use std::fmt;

const TAG: u8 = b'M';
const MARK_BYTES: usize = 24;
/// The interval between increments of a store's age, in milliseconds. An old copy is detected once
/// peers have seen an increment that it lacks. This is slightly less than the heartbeat interval of
/// five seconds, so that each heartbeat carries a new age.
const AGE_INTERVAL_MS: u64 = 4_000;
/// The longest that a starting node with data waits for its peers, in milliseconds.
const STARTUP_WAIT_MS: u64 = 1_000;

/// The recorded store incarnation of each node met so far. Entries are kept after a node leaves.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoreIncarnations(BTreeMap<NodeId, StoreMark>);

impl StoreIncarnations {
    /// Loads the recorded incarnations.
    ///
    /// # Errors
    /// If the store cannot be read, or an entry is corrupt.
    pub fn load(store: &impl Store) -> Result<Self, StoreError> {
        let span = Span::prefix(&[TAG], usize::MAX, usize::MAX);
        let notes = store.range(Family::Notes, &span)?.entries;
        let corrupt = || StoreError::Corrupt("invalid store incarnation entry".into());
        let marks = notes.into_iter().map(|note| read(note).ok_or_else(corrupt));
        marks.collect::<Result<_, _>>().map(Self)
    }

    /// The recorded incarnation of a node.
    pub fn of(&self, node: NodeId) -> Option<StoreMark> {
        self.0.get(&node).copied()
    }

    /// Whether to record the incarnation that a node reports. A store that has served requests is
    /// never replaced by another, because it holds the acknowledged writes.
    pub fn is_news(&self, node: NodeId, reported: StoreMark) -> bool {
        self.of(node).is_none_or(|known| {
            let is_same = known.store == reported.store;
            known.age < reported.age && (is_same || known.age == 0)
        })
    }

    /// Updates a node's incarnation, which must already be durable.
    pub fn set(&mut self, node: NodeId, mark: StoreMark) {
        self.0.insert(node, mark);
    }
}

/// The change that records a node's incarnation.
pub fn note(node: NodeId, mark: StoreMark) -> Change {
    let mut key = BytesMut::with_capacity(9);
    key.put_u8(TAG);
    key.put_u64(node.0);
    let mut value = BytesMut::with_capacity(MARK_BYTES + 4);
    value.put_slice(&mark.store.0);
    value.put_u64(mark.age);
    Change::Put(Family::Notes, key.freeze(), layout::seal(value))
}

fn read(entry: (Bytes, Bytes)) -> Option<(NodeId, StoreMark)> {
    let (key, mut value) = entry;
    let node = <[u8; 8]>::try_from(key.get(1..)?).ok()?;
    layout::unseal(&mut value).ok()?;
    if value.len() != MARK_BYTES {
        return None;
    }
    let mut store = Incarnation::default();
    value.copy_to_slice(&mut store.0);
    let age = value.get_u64();
    Some((NodeId(u64::from_be_bytes(node)), StoreMark { store, age }))
}

/// A node's own incarnation at startup. The recorded one, `noted`, is unchanged until the peers
/// have replied. Without one, the store gets the random id `drawn`. `may_replace` means that the
/// store is empty and that the node may have had another before.
pub fn at_start(noted: Option<StoreMark>, drawn: Incarnation, may_replace: bool) -> StoreMark {
    noted.unwrap_or(StoreMark {
        store: drawn,
        age: u64::from(!may_replace),
    })
}

/// The recorded mark of a node's own store, after the tail of its write-ahead log was dropped. That
/// record may have been the last increment of the age, which the peers already know. Without it
/// they would reject the store as an old copy.
pub fn after_torn_tail(noted: Option<StoreMark>) -> Option<StoreMark> {
    noted.map(aged)
}

/// The incarnation with its age incremented.
pub fn aged(mark: StoreMark) -> StoreMark {
    StoreMark {
        age: mark.age.saturating_add(1),
        ..mark
    }
}

/// Whether to increment the age of this node's store, `since_ms` after the last increment, with
/// `heard` peers reachable. An isolated store must not age: an old copy would eventually look newer
/// than its peers' records.
pub fn ages(own: StoreMark, heard: usize, since_ms: u64) -> bool {
    own.age > 0 && heard > 0 && since_ms >= AGE_INTERVAL_MS
}

/// Why a node must not serve under its id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Objection {
    /// The node's peers know it by a different store.
    OtherStore,
    /// The peers have seen this store at a greater age, so it was rolled back.
    OldCopy,
}

impl fmt::Display for Objection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::OtherStore => "its peers know it by a different store",
            Self::OldCopy => "its data is an old copy: its peers have seen a newer state",
        })
    }
}

/// Checks a node's `own` incarnation against the one `known` to its peers.
pub fn objection(own: StoreMark, known: StoreMark) -> Option<Objection> {
    match known {
        // The peers saw an empty disk that never served a request.
        StoreMark { store, age: 0 } if store != own.store && own.age > 0 => None,
        StoreMark { store, .. } if store != own.store => Some(Objection::OtherStore),
        StoreMark { age, .. } if age > own.age => Some(Objection::OldCopy),
        StoreMark { .. } => None,
    }
}

/// The progress of a node's first heartbeats after startup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HeartbeatRound {
    /// The number of peers contacted.
    pub others: usize,
    /// The number that have replied.
    pub answered: usize,
    /// The number that may still reply. A node with data counts all that have not, because a peer
    /// that refuses the connection may be about to start.
    pub awaited: usize,
}

/// Whether a starting node may serve, given that no peer has objected. It waits for all peers,
/// because the only one that can object may reply last.
///
/// `is_new` means that the store is empty and may replace an earlier one. At least half of the
/// peers must then reply, however long that takes, since an empty disk has nothing to serve anyway.
/// A node with data waits only briefly: its peers may be down, and its data is most likely intact.
pub fn may_answer(is_new: bool, heartbeats: HeartbeatRound, waited_ms: u64) -> bool {
    let HeartbeatRound {
        others,
        answered,
        awaited,
    } = heartbeats;
    if is_new {
        awaited == 0 && answered >= others.div_ceil(2)
    } else {
        awaited == 0 || waited_ms >= STARTUP_WAIT_MS
    }
}

/// Whether a node with data increments its age as soon as it may serve, so that a copy from before
/// this start is detected. If a peer has not replied, it may still object, so this is left to
/// [`ages`].
pub fn ages_at_start(heartbeats: HeartbeatRound) -> bool {
    heartbeats.answered > 0 && heartbeats.answered == heartbeats.others
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::memory::MemoryStore;
    use proptest::prelude::*;

    const NODE: NodeId = NodeId(7);

    fn mark(store: u8, age: u64) -> StoreMark {
        let store = Incarnation([store; 16]);
        StoreMark { store, age }
    }

    #[test]
    fn the_disk_format_never_changes() {
        let Change::Put(Family::Notes, key, value) = note(NodeId(258), mark(5, 3)) else {
            panic!("expected a put to the notes");
        };
        let hex = |bytes: &[u8]| -> String { bytes.iter().map(|b| format!("{b:02x}")).collect() };
        assert_eq!(hex(&key), "4d0000000000000102");
        let expected = format!("{}0000000000000003", "05".repeat(16));
        assert_eq!(hex(&value[..MARK_BYTES]), expected);
        assert_eq!(
            read((key.clone(), value.clone())),
            Some((NodeId(258), mark(5, 3)))
        );
        for at in 0..value.len() {
            let mut flipped = value.to_vec();
            flipped[at] ^= 1;
            assert_eq!(read((key.clone(), flipped.into())), None, "byte {at}");
            assert_eq!(read((key.clone(), value.slice(..at))), None, "{at} bytes");
        }
    }

    #[test]
    fn only_an_empty_store_that_may_replace_another_starts_at_age_zero() {
        let drawn = Incarnation([9; 16]);
        assert_eq!(at_start(None, drawn, true), mark(9, 0));
        assert_eq!(at_start(None, drawn, false), mark(9, 1));
        for (age, may_replace) in [(0, true), (0, false), (6, true), (6, false)] {
            let noted = mark(4, age);
            assert_eq!(at_start(Some(noted), drawn, may_replace), noted);
        }
    }

    #[test]
    fn different_or_rolled_back_store_is_refused() {
        for (own, known, expected) in [
            (mark(1, 0), mark(1, 0), None),
            (mark(1, 5), mark(1, 5), None),
            (mark(1, 5), mark(1, 4), None),
            (mark(1, 5), mark(1, 6), Some(Objection::OldCopy)),
            (mark(1, 0), mark(2, 0), Some(Objection::OtherStore)),
            (mark(1, 9), mark(2, 1), Some(Objection::OtherStore)),
        ] {
            assert_eq!(objection(own, known), expected, "{own:?} {known:?}");
        }
    }

    #[test]
    fn temporary_empty_disk_does_not_lock_out_the_original_store() {
        let data = mark(1, 4);
        let empty = mark(2, 0);
        let other = mark(3, 0);
        let mut marks = StoreIncarnations::default();
        marks.set(NODE, empty);
        assert_eq!(objection(data, empty), None);
        assert_eq!(objection(other, empty), Some(Objection::OtherStore));
        assert!(marks.is_news(NODE, data) && !marks.is_news(NODE, other));
        marks.set(NODE, data);
        assert_eq!(objection(empty, data), Some(Objection::OtherStore));
        assert!(!marks.is_news(NODE, empty) && !marks.is_news(NODE, mark(2, 9)));
    }

    #[test]
    fn store_ages_only_while_a_peer_records_its_age() {
        for (age, heard, since_ms, expected) in [
            (1, 1, AGE_INTERVAL_MS, true),
            (1, 1, AGE_INTERVAL_MS - 1, false),
            (1, 0, 10 * AGE_INTERVAL_MS, false),
            (0, 1, AGE_INTERVAL_MS, false),
        ] {
            let ages = ages(mark(1, age), heard, since_ms);
            assert_eq!(ages, expected, "{age} {heard} {since_ms}");
        }
    }

    #[test]
    fn store_ages_at_startup_only_if_all_peers_answered() {
        for (others, answered, expected) in [
            (2, 2, true),
            (2, 1, false),
            (2, 0, false),
            // A single node has no peer that could record its age.
            (0, 0, false),
        ] {
            let heartbeats = HeartbeatRound {
                others,
                answered,
                awaited: others - answered,
            };
            assert_eq!(ages_at_start(heartbeats), expected, "{heartbeats:?}");
        }
    }

    #[test]
    fn startup_wait_for_peers_is_bounded_only_for_an_existing_store() {
        for (is_new, answered, awaited, waited_ms, expected) in [
            (false, 0, 4, 0, false),
            (false, 3, 1, STARTUP_WAIT_MS - 1, false),
            (false, 3, 1, STARTUP_WAIT_MS, true),
            (false, 4, 0, 0, true),
            // All others are down.
            (false, 0, 4, STARTUP_WAIT_MS - 1, false),
            (false, 0, 4, STARTUP_WAIT_MS, true),
            (true, 3, 1, 10 * STARTUP_WAIT_MS, false),
            (true, 2, 0, 0, true),
            (true, 1, 0, 10 * STARTUP_WAIT_MS, false),
        ] {
            let heartbeats = HeartbeatRound {
                others: 4,
                answered,
                awaited,
            };
            let may = may_answer(is_new, heartbeats, waited_ms);
            assert_eq!(may, expected, "{is_new} {heartbeats:?} {waited_ms}");
        }
    }

    /// An event in the life of a node's store.
    #[derive(Clone, Debug)]
    enum Step {
        /// The store is in use for a while.
        Use,
        /// A peer receives a heartbeat, which is delayed by this many age steps.
        Meet(u64),
        Restart,
    }

    fn steps() -> impl Strategy<Value = Vec<Step>> {
        let step = prop_oneof![
            Just(Step::Use),
            (0u64..3).prop_map(Step::Meet),
            Just(Step::Restart),
        ];
        prop::collection::vec(step, 0..40)
    }

    /// A peer receives a node's store incarnation, and returns the one that it has recorded.
    fn heartbeat(peer: &MemoryStore, reported: StoreMark) -> StoreMark {
        if StoreIncarnations::load(peer)
            .unwrap()
            .is_news(NODE, reported)
        {
            peer.write(vec![note(NODE, reported)]).unwrap();
        }
        StoreIncarnations::load(peer).unwrap().of(NODE).unwrap()
    }

    /// A node starts from the incarnation on its disk, and sends its only peer a heartbeat.
    fn start(disk: &mut StoreMark, peer: &MemoryStore) -> Option<Objection> {
        *disk = at_start(Some(*disk), Incarnation([2; 16]), false);
        let refused = objection(*disk, heartbeat(peer, *disk));
        if refused.is_none() {
            *disk = aged(*disk);
        }
        refused
    }

    proptest! {
        #[test]
        fn intact_store_is_never_refused_and_a_lost_one_at_every_start(
            before in steps(), copied_at in 0usize..40, after_loss in any::<bool>(),
        ) {
            let peer = MemoryStore::default();
            let mut own = aged(at_start(None, Incarnation([1; 16]), true));
            let mut copy = own;
            for (at, step) in before.iter().enumerate() {
                match step {
                    Step::Use => own = aged(own),
                    Step::Restart => prop_assert_eq!(start(&mut own, &peer), None),
                    Step::Meet(late) => {
                        let reported = StoreMark { age: own.age.saturating_sub(*late), ..own };
                        prop_assert_eq!(objection(own, heartbeat(&peer, reported)), None);
                    }
                }
                if at == copied_at {
                    copy = own;
                }
            }
            let Some(known) = StoreIncarnations::load(&peer).unwrap().of(NODE) else {
                return Ok(());
            };
            let (mut disk, expected) = if after_loss {
                let empty = at_start(None, Incarnation([3; 16]), true);
                (empty, Some(Objection::OtherStore))
            } else {
                (copy, (known.age > copy.age).then_some(Objection::OldCopy))
            };
            for _ in 0..50 {
                prop_assert_eq!(start(&mut disk, &peer), expected);
            }
        }
    }
}
