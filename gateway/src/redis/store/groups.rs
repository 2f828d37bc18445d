//! The pages of `SCAN` in a bucket with key groups. `annulet_redis::cursor::grouped` explains them.

use super::keyspace::{listing, timely_page};
use super::{Result, Target};
use crate::redis::lock;
use annulet::ScanOptions;
use annulet_protocol::group::KeyHasher;
use annulet_redis::command::Scan;
use annulet_redis::cursor::Cursor;
use annulet_redis::cursor::grouped::{Place, RankedPage, Scope, Slice};
use bytes::Bytes;

/// Keys, and the cursor after them unless they are the last.
type Page = (Vec<Bytes>, Option<Cursor>);

/// The keys that one call of `SCAN` starts with.
struct Listing {
    hasher: KeyHasher,
    scope: Scope,
    slice: Slice,
    /// Whether the prefix selects one group, which is then in `slice`.
    is_one_group: bool,
}

impl Target<'_> {
    pub(super) async fn grouped_page(&self, scan: &Scan, hasher: KeyHasher) -> Result<Page> {
        let prefix = scan.pattern.prefix();
        let group = hasher.group(&prefix).map(|position| Slice::at(position.0));
        let (slice, place) = match (scan.cursor.split(), group) {
            ((slice, _), Some(group)) if slice > group => return Ok((Vec::new(), None)),
            ((slice, _), Some(group)) if slice < group => (group, Place::Start),
            (split, _) => split,
        };
        let of = Listing {
            hasher,
            scope: Scope {
                bucket: hasher.bucket(),
                // A bookmark must not keep the connection's buffer in memory.
                prefix: Bytes::copy_from_slice(&prefix),
            },
            slice,
            is_one_group: group.is_some(),
        };
        match place {
            Place::Start => self.ordered_page(&of, of.start(), scan.count).await,
            Place::Rank(first) => self.ranked_page(&of, first).await,
            Place::Bookmark(_) => {
                let native = lock(&self.store.bookmarks).find(scan.cursor, &of.scope);
                if native.is_none() {
                    return self.ranked_page(&of, 0).await;
                }
                let page = self.ordered_page(&of, native, scan.count).await?;
                lock(&self.store.bookmarks).remove(scan.cursor);
                Ok(page)
            }
        }
    }

    /// Returns up to `count` keys after a native cursor. The page ends between slices if it can.
    async fn ordered_page(&self, of: &Listing, start: Option<String>, count: u32) -> Result<Page> {
        let mut native = self.bucket.scan(ScanOptions {
            page_entries: count,
            cursor: start.clone(),
            ..listing(of.scope.prefix.clone())
        })?;
        let page = loop {
            let page = timely_page(&mut native).await?;
            if page.cursor.is_none() || page.cursor != start {
                break page;
            }
        };
        let mut keys: Vec<_> = page.entries.into_iter().map(|entry| entry.key).collect();
        let Some(cursor) = page.cursor else {
            return Ok((keys, None));
        };
        let reached = Cursor::from_native(&cursor).map(|cursor| cursor.split().0);
        let next = match reached {
            Some(reached) if reached > of.slice && !of.is_one_group => {
                keys.retain(|key| Slice::at(of.hasher.position(key).0) < reached);
                reached.cursor(Place::Start)
            }
            Some(_) | None => lock(&self.store.bookmarks).add(of.slice, of.scope.clone(), cursor),
        };
        Ok((keys, Some(next)))
    }

    /// Reads the whole slice, and returns its keys from the rank `first` on.
    async fn ranked_page(&self, of: &Listing, first: u32) -> Result<Page> {
        let mut native = self.bucket.scan(ScanOptions {
            cursor: of.start(),
            ..listing(of.scope.prefix.clone())
        })?;
        native.end_at(of.slice.last_position());
        let mut ranked = RankedPage::new(first);
        while let Some(page) = native.next_page().await? {
            for entry in page.entries {
                ranked.offer(&entry.key, of.hasher.id(&entry.key).0);
            }
        }
        let (keys, rank) = ranked.finish();
        let next = match rank {
            Some(rank) => Some(of.slice.cursor(Place::Rank(rank))),
            None if of.is_one_group => None,
            None => of.slice.next().map(|slice| slice.cursor(Place::Start)),
        };
        Ok((keys, next))
    }
}

impl Listing {
    /// The native cursor before the slice's first key. A scan of one group starts without one.
    fn start(&self) -> Option<String> {
        (!self.is_one_group).then(|| self.slice.cursor(Place::Start).to_native())
    }
}
