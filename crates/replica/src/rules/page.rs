//! Paged scans of a token range or a group.

use super::{
    KeyLocation, ReadAnswers, Replica, RequestContext, decode_stored, fetch_value, refusal,
    siblings, strong,
};
use crate::storage::layout::{Stored, StoredValue};
use crate::storage::{Direction, Family, Slice, Span, Store, StoreError};
use annulet_protocol::bucket::{Durability, Mode};
use annulet_protocol::hash::{parse_storage_key, storage_key};
use annulet_protocol::limits::{PAGE_BYTES_MAX, PAGE_ENTRIES_MAX};
use annulet_protocol::message::{Refusal, RefusalKind};
use annulet_protocol::scan::{Page, PageEntry, Scan};
use annulet_protocol::view::View;
use bytes::Bytes;

/// Maximum entries examined per page, listed or not, to bound its latency.
const EXAMINED_MAX: usize = 4_096;
/// Entries read from the store at a time.
const STEP: usize = 256;

/// The work of scans.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScanCounts {
    /// The records that were read, including deleted keys and those without the prefix.
    pub examined: u64,
    /// Those of them that a page lists as having a value.
    pub returned: u64,
}

impl Replica {
    /// Reads one page of a range that lies within one of this node's partitions.
    ///
    /// # Errors
    /// If this node does not serve the range. An unreadable record fails the whole page, because
    /// the client would take an omitted record to be absent.
    pub(super) fn page(
        &self,
        store: &impl Store,
        context: RequestContext<'_>,
        epoch: u64,
        scan: &Scan,
        read: &mut ReadAnswers,
        counts: &mut ScanCounts,
    ) -> Result<Page, Refusal> {
        let asked = (epoch, &[Mode::Lww, Mode::Siblings, Mode::Strong][..]);
        let bucket = self.bucket(context, asked, scan.bucket, scan.from)?;
        if !is_token_range(context.view, scan) {
            let why = "the token range is not within one partition";
            return Err(Refusal::new(RefusalKind::NotReplica, why));
        }
        let place = self.stand(context, KeyLocation::new(bucket, scan.from))?;
        let floor = self.readable(place)?.range_state.floor();
        let mut reading = Reading::new(scan, bucket.mode);
        reading.read(store, &mut read.corrupt).map_err(refusal)?;
        let page = Page {
            floor,
            ..reading.page
        };
        let live = page
            .entries
            .iter()
            .filter(|one| one.head.is_live(context.now_ms));
        let present = page.keys.iter().filter(|key| key.absent.is_none());
        counts.returned += (live.count() + present.count()) as u64;
        counts.examined += reading.examined as u64;
        let synced = bucket.durability == Durability::Group || bucket.mode == Mode::Strong;
        if synced && !fault!(self, AckBeforeSync) && !fault!(self, ReadsPassTheGate) {
            let keys = page.entries.iter().map(|entry| &entry.key);
            let keys = keys.chain(page.keys.iter().map(|key| &key.key));
            read.touched
                .extend(keys.map(|key| context.view.hash(scan.bucket, key)));
        }
        Ok(page)
    }
}

fn is_token_range(view: &View, scan: &Scan) -> bool {
    let partitions = view.table.partitions;
    scan.from <= scan.until && scan.from.partition(partitions) == scan.until.partition(partitions)
}

/// A page under construction.
struct Reading<'a> {
    scan: &'a Scan,
    mode: Mode,
    page: Page,
    bytes: usize,
    examined: usize,
}

impl<'a> Reading<'a> {
    fn new(scan: &'a Scan, mode: Mode) -> Self {
        Self {
            scan,
            mode,
            page: Page::default(),
            bytes: 0,
            examined: 0,
        }
    }

    fn read(&mut self, store: &impl Store, corrupt: &mut Vec<Bytes>) -> Result<(), StoreError> {
        let mut after = self.scan.after.clone();
        loop {
            let Slice { entries, cut } = store.range(Family::Records, &self.span(&after))?;
            for (key, entry) in entries {
                if self.is_full() {
                    self.page.reached = Some(after);
                    return Ok(());
                }
                self.examined += 1;
                after = key.clone();
                if let Err(error) = self.take(store, key, entry) {
                    if let StoreError::Corrupt(_) | StoreError::Unreadable(_) = error {
                        corrupt.push(after);
                    }
                    return Err(error);
                }
            }
            if !cut {
                return Ok(());
            }
        }
    }

    /// The records to read next. At a single position, those with the prefix are adjacent.
    fn span(&self, after: &Bytes) -> Span {
        let scan = self.scan;
        let bytes_max = PAGE_BYTES_MAX as usize;
        if scan.from != scan.until {
            let span = Span::token_range(scan.from, scan.until, STEP, bytes_max);
            return span.in_bucket(scan.bucket).after(after);
        }
        // One record more than the page holds shows whether the group continues.
        let entries_max = STEP.min(scan.entries_max as usize + 1);
        let prefix = storage_key(scan.from, scan.bucket, &scan.prefix);
        let span = Span::prefix(&prefix, entries_max, bytes_max).in_bucket(scan.bucket);
        let (span, direction) = match scan.reverse {
            false => (span.after(after), Direction::Ascending),
            true if after.is_empty() => (span, Direction::Descending),
            true => (span.before(after.clone()), Direction::Descending),
        };
        Span {
            group: Some(direction),
            ..span
        }
    }

    fn is_full(&self) -> bool {
        let Scan {
            entries_max,
            bytes_max,
            ..
        } = self.scan;
        let entries_max = (*entries_max).clamp(1, PAGE_ENTRIES_MAX) as usize;
        let bytes_max = (*bytes_max).min(PAGE_BYTES_MAX) as usize;
        let count = self.page.entries.len() + self.page.keys.len();
        self.examined >= EXAMINED_MAX
            || count >= entries_max
            || count > 0 && self.bytes >= bytes_max
    }

    fn take(&mut self, store: &impl Store, key: Bytes, entry: Bytes) -> Result<(), StoreError> {
        let Some((_, _, name)) = parse_storage_key(&key) else {
            return Err(StoreError::Corrupt("invalid storage key".into()));
        };
        if !name.starts_with(&self.scan.prefix) {
            return Ok(());
        }
        let name = key.slice(key.len() - name.len()..);
        let listed = match self.mode {
            Mode::Lww => return self.take_record(store, key, name, entry),
            Mode::Siblings => Some(siblings::page_key(name, entry)?),
            Mode::Strong => strong::page_key(name, &key, entry)?,
        };
        self.bytes += listed.as_ref().map_or(0, |listed| listed.key.len());
        self.page.keys.extend(listed);
        Ok(())
    }

    fn take_record(
        &mut self,
        store: &impl Store,
        key: Bytes,
        name: Bytes,
        entry: Bytes,
    ) -> Result<(), StoreError> {
        let bucket = self.scan.bucket;
        let Some(stored) = decode_stored(Ok(Some(entry)), bucket, &name)? else {
            return Ok(());
        };
        let wanted = stored.value != StoredValue::Gone
            && stored.value_bytes() <= u64::from(self.scan.value_bytes_max)
            && self.scan.value_bytes_max > 0;
        let (head, value) = if wanted {
            match fetch_value(store, bucket, &name, &key, stored)? {
                Some(record) => record,
                None => return Ok(()),
            }
        } else {
            let Stored { head, .. } = stored;
            (head, None)
        };
        self.bytes += name.len() + value.as_ref().map_or(0, Bytes::len);
        let key = name;
        self.page.entries.push(PageEntry { key, head, value });
        Ok(())
    }
}
