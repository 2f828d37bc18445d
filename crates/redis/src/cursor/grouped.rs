//! `SCAN` cursors in a bucket with key groups.
//!
//! All keys of a group share a position, and a number cannot hold a key. So a cursor names a
//! [`Slice`] of the ring and a [`Place`] in it. Most pages end between two slices. One that ends
//! inside a slice leaves a bookmark in the gateway. A gateway that lacks the bookmark lists the
//! slice again, in the order of a hash of each key. That needs no state, so the scan ends wherever
//! its calls go, but each page reads the whole slice.

use super::Cursor;
use bytes::Bytes;
use std::collections::{BTreeSet, VecDeque};
use std::num::NonZeroU32;

/// The ring positions that share their top 20 bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Slice(u64);

/// Where in its slice a page starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    Start,
    /// At one of a gateway's [`Bookmarks`].
    Bookmark(NonZeroU32),
    /// At the keys of this rank in a [`RankedPage`].
    Rank(u32),
}

impl Cursor {
    /// The meaning of this cursor in a bucket with key groups.
    pub fn split(self) -> (Slice, Place) {
        let low = self.0 as u32;
        let place = if self.0 & RANKED == 0 {
            NonZeroU32::new(low).map_or(Place::Start, Place::Bookmark)
        } else {
            Place::Rank(low)
        };
        (Slice(self.0 >> PLACE_BITS), place)
    }
}

impl Slice {
    pub fn at(position: u64) -> Self {
        Cursor::at(position).split().0
    }

    pub fn cursor(self, place: Place) -> Cursor {
        let low = match place {
            Place::Start => 0,
            Place::Bookmark(number) => number.get().into(),
            Place::Rank(rank) => RANKED | u64::from(rank),
        };
        Cursor((self.0 << PLACE_BITS) | low)
    }

    pub fn last_position(self) -> u64 {
        (self.0 << (PLACE_BITS + super::DROPPED_BITS)) | (u64::MAX >> SLICE_BITS)
    }

    /// `None` at the end of the ring.
    pub fn next(self) -> Option<Self> {
        self.last_position().checked_add(1).map(Self::at)
    }
}

/// The native cursors of the latest scans that have paused inside a slice.
#[derive(Debug)]
pub struct Bookmarks {
    last_number: u32,
    open: VecDeque<(Cursor, Scope, String)>,
}

/// The keys that a scan reads. A native cursor is valid only for those.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scope {
    pub bucket: u32,
    pub prefix: Bytes,
}

impl Bookmarks {
    /// Each gateway needs another `seed`, so that it does not take others' bookmarks for its own.
    pub fn new(seed: u32) -> Self {
        Self {
            last_number: seed,
            open: VecDeque::new(),
        }
    }

    /// Returns the cursor that stands for a native one. At the limit, the oldest is forgotten.
    pub fn add(&mut self, slice: Slice, scope: Scope, native: String) -> Cursor {
        let number = NonZeroU32::new(self.last_number.wrapping_add(1)).unwrap_or(NonZeroU32::MIN);
        self.last_number = number.get();
        if self.open.len() == BOOKMARKS_MAX {
            self.open.pop_front();
        }
        let cursor = slice.cursor(Place::Bookmark(number));
        self.open.push_back((cursor, scope, native));
        cursor
    }

    pub fn find(&self, cursor: Cursor, scope: &Scope) -> Option<String> {
        let mut open = self.open.iter();
        let (.., native) = open.rfind(|(at, of, _)| *at == cursor && of == scope)?;
        Some(native.clone())
    }

    /// Forgets a cursor that its scan has passed, so that a fast scan displaces no slow one.
    pub fn remove(&mut self, cursor: Cursor) {
        self.open.retain(|(at, ..)| *at != cursor);
    }
}

/// Of the keys that are offered, a bounded number with the lowest ranks from a given one on.
#[derive(Debug)]
pub struct RankedPage {
    first: u32,
    /// The lowest rank that did not fit.
    next: Option<u32>,
    keys: BTreeSet<(u32, Bytes)>,
    bytes: usize,
}

impl RankedPage {
    pub fn new(first: u32) -> Self {
        Self {
            first,
            next: None,
            keys: BTreeSet::new(),
            bytes: 0,
        }
    }

    /// A key's rank is the top of `id`, a hash of the whole key.
    pub fn offer(&mut self, key: &[u8], id: u64) {
        let rank = (id >> u32::BITS) as u32;
        if rank < self.first || self.next.is_some_and(|next| rank >= next) {
            return;
        }
        // The copy does not keep the node's whole response in memory.
        self.keys.insert((rank, Bytes::copy_from_slice(key)));
        self.bytes += key.len() + KEY_OVERHEAD_BYTES;
        // The keys of one rank stay together, and those of the first always stay.
        while let Some(&(last, _)) = self.keys.last()
            && self.bytes > PAGE_BYTES_MAX
            && last > self.first
        {
            self.next = Some(last);
            for (_, key) in self.keys.split_off(&(last, Bytes::new())) {
                self.bytes -= key.len() + KEY_OVERHEAD_BYTES;
            }
        }
    }

    /// The keys, and the first rank of the next page if there is one.
    pub fn finish(self) -> (Vec<Bytes>, Option<u32>) {
        let keys = self.keys.into_iter().map(|(_, key)| key);
        (keys.collect(), self.next)
    }
}

const RANKED: u64 = 1 << u32::BITS;
const PLACE_BITS: u32 = u32::BITS + 1;
const SLICE_BITS: u32 = f64::MANTISSA_DIGITS - PLACE_BITS;
const BOOKMARKS_MAX: usize = 1_024;
const PAGE_BYTES_MAX: usize = 1 << 20;
const KEY_OVERHEAD_BYTES: usize = 64;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_place_survives_as_a_safe_integer() {
        let last = Slice::at(u64::MAX);
        let bookmark = Place::Bookmark(NonZeroU32::MAX);
        for place in [
            Place::Start,
            bookmark,
            Place::Rank(0),
            Place::Rank(u32::MAX),
        ] {
            for slice in [Slice::at(0), last] {
                let text = slice.cursor(place).number().to_string();
                let parsed = Cursor::parse(text.as_bytes()).unwrap();
                assert_eq!(parsed.split(), (slice, place));
            }
        }
        assert_eq!(last.next(), None);
        assert_eq!(Slice::at(0).last_position(), (1 << 44) - 1);
        assert_eq!(Slice::at(0).next(), Some(Slice::at(1 << 44)));
    }

    #[test]
    fn bookmarks_are_bounded_and_belong_to_one_scope() {
        let scope = |bucket| Scope {
            bucket,
            prefix: Bytes::new(),
        };
        let mut bookmarks = Bookmarks::new(u32::MAX);
        let add = |at: usize| bookmarks.add(Slice::at(0), scope(1), at.to_string());
        let cursors: Vec<_> = (0..=BOOKMARKS_MAX).map(add).collect();
        assert!(cursors.iter().all(|cursor| cursor.number() != 0));
        assert_eq!(bookmarks.find(cursors[0], &scope(1)), None);
        assert_eq!(bookmarks.find(cursors[1], &scope(1)), Some("1".into()));
        assert_eq!(bookmarks.find(cursors[1], &scope(2)), None);
    }

    #[test]
    fn ranked_pages_are_bounded_and_return_each_key_once_although_ranks_collide() {
        let key = |number: u64| Bytes::from(format!("{number:01000}"));
        let mut found = Vec::new();
        let mut next = Some(0);
        while let Some(first) = next {
            let mut page = RankedPage::new(first);
            for number in 0..3_000 {
                page.offer(&key(number), (number * 37 % 100) << u32::BITS);
            }
            let (keys, after) = page.finish();
            assert!(keys.len() * 1_000 <= PAGE_BYTES_MAX);
            found.extend(keys);
            next = after;
        }
        found.sort();
        assert!(found.into_iter().eq((0..3_000).map(key)));
    }
}
