//! Reads the keys of a part that its replicas' pages have left undecided.

use super::{Scan, ScanEntry};
use crate::bucket::scanning::agreed_entry;
use annulet_coordinator::Result;
use annulet_coordinator::scan::Scanned;
use annulet_protocol::limits::PAGE_ENTRIES_MAX;
use futures_util::stream::{self, StreamExt};
use std::collections::HashSet;

/// The individual reads that run concurrently. Each can return a value of the maximum size.
const READS_AT_ONCE: usize = 4;
/// The same limit for reads that return no values.
const HEADS_AT_ONCE: usize = 256;
/// The factor by which the reads grow while all of them find dead keys.
const GROWTH: usize = 16;

impl Scan {
    /// Moves the next entries of the part to the page.
    pub(super) async fn fill(&mut self) -> Result<()> {
        let room = self.page_entries() as usize - self.page.len();
        let width = if self.options.keys_only {
            HEADS_AT_ONCE
        } else {
            READS_AT_ONCE
        };
        let keys_only = self.options.keys_only;
        let now_ms = self.bucket.judged_ms();
        self.part.apply_time(now_ms, keys_only);
        let mut unread = Vec::new();
        let next = self.part.iter().take(room).take_while(|one| {
            let fits = one.state.is_some() || unread.len() < width;
            unread.extend((fits && one.state.is_none()).then(|| one.key.clone()));
            fits
        });
        let count = next.count();
        let (bucket, reading) = (&self.bucket, &self.reading());
        let read = stream::iter(unread).map(|key| bucket.read_scanned(key, reading, keys_only));
        let read: Vec<_> = read.buffered(width).collect().await;
        let mut read = read.into_iter();
        self.page.reserve(count);
        for _ in 0..count {
            // A key whose read has failed stays in the part.
            let is_unread = self
                .part
                .iter()
                .next()
                .is_some_and(|one| one.state.is_none());
            let entry = is_unread.then(|| read.next()).flatten().transpose()?;
            let Some(Scanned { key, state, .. }) = self.bucket.pass(&mut self.part) else {
                break;
            };
            self.dead += usize::from(matches!(entry, Some(None)) && !self.lists_expired);
            // At time 0, no value has expired.
            let may_hold_value = || state.as_ref().is_none_or(|state| state.is_live(0));
            let expired = (self.lists_expired && may_hold_value()).then(|| key.clone());
            let entry = match state {
                Some(state) => agreed_entry(key, state, self.merge, now_ms, keys_only),
                None => entry.flatten(),
            };
            let unversioned = |key| ScanEntry {
                key,
                ..ScanEntry::default()
            };
            if let Some(entry) = entry.or_else(|| expired.map(unversioned)) {
                self.page_bytes += entry.bytes();
                self.page.push(entry);
            }
        }
        Ok(())
    }

    /// Reads the headers of the keys that follow dead ones, and drops those that are dead too. Dead
    /// keys take no room, so a small page would otherwise pass them one at a time.
    pub(super) async fn drop_dead(&mut self) {
        let (keys_only, now_ms) = (self.options.keys_only, self.bucket.judged_ms());
        self.part.apply_time(now_ms, keys_only);
        let mut room = self.page_entries() as usize - self.page.len();
        let needed = self.part.iter().take_while(|one| {
            room -= usize::from(one.state.is_some() && !one.is_gone(now_ms));
            room > 0
        });
        let unread = needed.filter(|one| one.state.is_none());
        let unread = unread.take(HEADS_AT_ONCE.min(GROWTH * self.dead));
        let unread: Vec<_> = unread.map(|one| one.key.clone()).collect();
        let count = unread.len();
        let (bucket, reading) = (&self.bucket, &self.reading());
        let dead = stream::iter(unread).map(|key| async move {
            // `fill` reads any other key again, and reports its error.
            let found = bucket.read_scanned(key.clone(), reading, true).await;
            matches!(found, Ok(None)).then_some(key)
        });
        let dead = dead.buffer_unordered(HEADS_AT_ONCE);
        let dead: HashSet<_> = dead.filter_map(std::future::ready).collect().await;
        self.part.forget(|key| dead.contains(key));
        self.dead = if dead.len() == count { count } else { 0 };
        let entries = u32::try_from(GROWTH * self.dead).unwrap_or(PAGE_ENTRIES_MAX);
        self.surplus = self.surplus.max(entries.min(PAGE_ENTRIES_MAX));
    }
}
