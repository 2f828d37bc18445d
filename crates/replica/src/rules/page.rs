//! Paged scans of a token range or a group.

use super::{
    KeyLocation, ReadAnswers, Replica, RequestContext, answer_read, is_corruption, refusal,
    siblings, strong,
};
use crate::storage::{Direction, Family, Slice, Span, Store, StoreError};
use annulet_protocol::batch::{FoundMany, Keys};
use annulet_protocol::bucket::{Durability, Mode};
use annulet_protocol::hash::{KeyHash, parse_storage_key, storage_key};
use annulet_protocol::limits::{PAGE_BYTES_MAX, PAGE_ENTRIES_MAX};
use annulet_protocol::message::{Answer, Read, Refusal, RefusalKind};
use annulet_protocol::record::Record;
use annulet_protocol::register::message::Promise;
use annulet_protocol::scan::{Page, PageEntry, PageReads, Scan};
use annulet_protocol::view::View;
use bytes::Bytes;

/// Maximum entries examined per page, listed or not, to bound its latency.
const EXAMINED_MAX: u64 = 4_096;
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
    /// If this node does not serve the range. An unreadable record that cannot be listed with a
    /// refusal fails the whole page, because the client would take an omitted record to be absent.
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
        let mut reading = Reading::new(scan, self.readable(place)?, context.now_ms);
        reading.read(store, &mut read.corrupt)?;
        counts.returned += reading.counts.returned;
        counts.examined += reading.counts.examined;
        let synced = bucket.durability == Durability::Group || bucket.mode == Mode::Strong;
        if synced && !fault!(self, AckBeforeSync) && !fault!(self, ReadsPassTheGate) {
            read.touched.append(&mut reading.positions);
        }
        Ok(reading.finish())
    }
}

fn is_token_range(view: &View, scan: &Scan) -> bool {
    let partitions = view.table.partitions;
    scan.from <= scan.until && scan.from.partition(partitions) == scan.until.partition(partitions)
}

/// A page under construction.
struct Reading<'a> {
    scan: &'a Scan,
    place: KeyLocation<'a>,
    now_ms: u64,
    page: Page,
    /// The contents of the page's `reads`.
    keys: Vec<Bytes>,
    answers: Vec<Answer>,
    /// The position of each listed key.
    positions: Vec<KeyHash>,
    bytes: usize,
    counts: ScanCounts,
}

impl<'a> Reading<'a> {
    fn new(scan: &'a Scan, place: KeyLocation<'a>, now_ms: u64) -> Self {
        Self {
            scan,
            place,
            now_ms,
            page: Page {
                floor: place.range_state.floor(),
                ..Page::default()
            },
            keys: Vec::new(),
            answers: Vec::new(),
            positions: Vec::new(),
            bytes: 0,
            counts: ScanCounts::default(),
        }
    }

    fn read(&mut self, store: &impl Store, corrupt: &mut Vec<Bytes>) -> Result<(), Refusal> {
        let mut after = self.scan.after.clone();
        loop {
            let slice = store.range(Family::Records, &self.span(&after));
            let Slice { entries, cut } = slice.map_err(refusal)?;
            for (key, entry) in entries {
                if self.is_full() {
                    self.page.reached = Some(after);
                    return Ok(());
                }
                self.counts.examined += 1;
                self.take(store, &key, entry, corrupt)?;
                after = key;
            }
            if !cut {
                return Ok(());
            }
        }
    }

    fn finish(self) -> Page {
        let keys = Keys::new(self.keys.iter().map(|key| &key[..]));
        let found = FoundMany::new(&self.answers);
        let reads = keys.map(|keys| Box::new(PageReads { keys, found }));
        Page { reads, ..self.page }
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
        let count = self.positions.len();
        self.counts.examined >= EXAMINED_MAX
            || count >= entries_max
            || count > 0 && self.bytes >= bytes_max
    }

    fn take(
        &mut self,
        store: &impl Store,
        key: &Bytes,
        entry: Bytes,
        corrupt: &mut Vec<Bytes>,
    ) -> Result<(), Refusal> {
        let Some((position, _, name)) = parse_storage_key(key) else {
            corrupt.push(key.clone());
            return Err(refusal(StoreError::Corrupt("invalid storage key".into())));
        };
        if !name.starts_with(&self.scan.prefix) {
            return Ok(());
        }
        let name = key.slice_ref(name);
        if !self.scan.as_reads && self.place.bucket.mode != Mode::Lww {
            let listed = self.take_key(position, name, key, entry);
            return listed
                .map_err(refusal)
                .inspect_err(|_| corrupt.push(key.clone()));
        }
        let read = Read {
            head_only: self.scan.value_bytes_max == 0,
            value_bytes_max: Some(self.scan.value_bytes_max),
            ..Read::new(self.scan.bucket, name)
        };
        let answered = self.answer(store, &read, key, entry);
        let (answer, is_live) = answered.unwrap_or_else(|e| (Answer::Refused(refusal(e)), false));
        let is_corrupt = is_corruption(&answer);
        if is_corrupt {
            corrupt.push(key.clone());
        }
        self.counts.returned += u64::from(is_live);
        match answer {
            Answer::Refused(why) if !(is_corrupt && self.scan.as_reads) => return Err(why),
            Answer::Absent(_) => {}
            Answer::Promise(promise) if *promise == Promise::default() => {}
            answer => self.list(position, read.key, answer),
        }
        Ok(())
    }

    /// The answer to a read of one entry, and whether it has a live value.
    fn answer(
        &self,
        store: &impl Store,
        read: &Read,
        key: &Bytes,
        entry: Bytes,
    ) -> Result<(Answer, bool), StoreError> {
        let (floor, now_ms, entry) = (self.page.floor, self.now_ms, Some(entry));
        Ok(match self.place.bucket.mode {
            Mode::Lww => {
                let answer = answer_read(store, read, self.place, key, Ok(entry));
                let is_live = answer.head().is_some_and(|head| head.is_live(now_ms));
                (answer, is_live)
            }
            Mode::Siblings => {
                let (record, bare) = siblings::read_record(store, read, floor, key, entry, None)?;
                let is_live = record.is_live(now_ms);
                (siblings::answer_read(read, &record, bare), is_live)
            }
            Mode::Strong => {
                let most = read.value_bytes_max;
                let promise = strong::show(store, most, false, floor, key, Ok(entry))?;
                let accepted = promise.accepted.as_ref();
                let is_live = accepted.is_some_and(|shown| shown.head.is_live(now_ms));
                (Answer::Promise(Box::new(promise)), is_live)
            }
        })
    }

    fn list(&mut self, position: KeyHash, key: Bytes, answer: Answer) {
        self.positions.push(position);
        self.bytes += key.len() + answer.value_bytes();
        let (head, value) = match answer {
            Answer::Found(Record { head, value }) if !self.scan.as_reads => (head, Some(value)),
            Answer::FoundHead(head) if !self.scan.as_reads => (head, None),
            answer => {
                self.keys.push(key);
                return self.answers.push(answer);
            }
        };
        self.page.entries.push(PageEntry { key, head, value });
    }

    /// Lists a `siblings` or `strong` key without its record.
    fn take_key(
        &mut self,
        position: KeyHash,
        name: Bytes,
        key: &Bytes,
        entry: Bytes,
    ) -> Result<(), StoreError> {
        let listed = if self.place.bucket.mode == Mode::Strong {
            strong::page_key(name, key, entry)?
        } else {
            Some(siblings::page_key(name, entry)?)
        };
        if let Some(listed) = listed {
            self.positions.push(position);
            self.bytes += listed.key.len();
            self.counts.returned += u64::from(listed.absent.is_none());
            self.page.keys.push(listed);
        }
        Ok(())
    }
}
