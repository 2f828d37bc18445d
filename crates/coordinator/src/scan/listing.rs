//! One replica's page, decoded and checked, and the merge of several into one list of keys.

use super::{Order, Scanned};
use crate::agreement::Agreed;
use annulet_protocol::group::KeyHasher;
use annulet_protocol::hash::KeyHash;
use annulet_protocol::ids::NodeId;
use annulet_protocol::limits::PAGE_ENTRIES_MAX;
use annulet_protocol::message::Answer;
use annulet_protocol::scan::{Page, PageReads};
use annulet_protocol::timestamp::Stamp;
use bytes::Bytes;
use std::collections::VecDeque;

/// The keys that one replica has listed, in the order of the scan.
#[derive(Debug)]
pub(super) struct Listing {
    pub(super) node: NodeId,
    pub(super) keys: VecDeque<Listed>,
    /// As in [`Page`].
    pub(super) reached: Option<Bytes>,
    pub(super) floor: Stamp,
}

#[derive(Debug)]
pub(super) struct Listed {
    pub(super) position: KeyHash,
    pub(super) key: Bytes,
    /// The answer to a read.
    answer: Answer,
}

impl Listed {
    /// Orders keys as their storage keys do.
    pub(super) fn place(&self) -> (KeyHash, &[u8]) {
        (self.position, &self.key)
    }
}

impl Listing {
    /// Returns `None` if the page is malformed.
    pub(super) fn new(node: NodeId, page: Page, hasher: KeyHasher) -> Option<Self> {
        // A node that ignores `as_reads` must not look empty.
        if !page.entries.is_empty() || !page.keys.is_empty() {
            return None;
        }
        let mut all = VecDeque::new();
        if let Some(PageReads { keys, found }) = page.reads.map(|reads| *reads) {
            let count = Some(keys.count()).filter(|count| *count <= PAGE_ENTRIES_MAX as usize)?;
            all.reserve_exact(count);
            all.extend(
                keys.iter()
                    .zip(found.read(count)?)
                    .map(|(key, answer)| Listed {
                        position: hasher.position(&key),
                        key,
                        answer,
                    }),
            );
        }
        Some(Self {
            node,
            keys: all,
            reached: page.reached,
            floor: page.floor,
        })
    }
}

/// Joins the listings by key. `agree` judges the replies for a key that all of them have. A replica
/// that omits a key may have missed its write.
pub(super) fn merge(
    mut listings: Vec<Listing>,
    order: Order,
    mut agree: impl FnMut(&Bytes, &mut [(NodeId, Answer)]) -> Option<Agreed>,
) -> Vec<Scanned> {
    let mut merged = Vec::with_capacity(listings.first().map_or(0, |one| one.keys.len()));
    let mut replies = Vec::with_capacity(listings.len());
    while let Some((node, first)) = pop_next(&mut listings, order) {
        let Listed {
            position,
            key,
            answer,
        } = first;
        replies.clear();
        replies.push((node, answer));
        for listing in &mut listings {
            let is_same = |other: &mut Listed| other.place() == (position, &key[..]);
            if let Some(other) = listing.keys.pop_front_if(is_same) {
                replies.push((listing.node, other.answer));
            }
        }
        let is_everywhere = replies.len() == listings.len();
        let state = is_everywhere.then(|| agree(&key, &mut replies)).flatten();
        merged.push(Scanned {
            position,
            key,
            state,
        });
    }
    merged
}

/// Removes the key that the scan reaches first from one listing.
fn pop_next(listings: &mut [Listing], order: Order) -> Option<(NodeId, Listed)> {
    let open = listings.iter_mut().filter(|one| !one.keys.is_empty());
    let next = open.min_by(|a, b| order.compare(a.keys[0].place(), b.keys[0].place()))?;
    Some((next.node, next.keys.pop_front()?))
}
