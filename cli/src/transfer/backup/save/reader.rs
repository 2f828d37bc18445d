//! Reads the keys of a span in ring order, without the values that the base has.
//!
//! A differential backup scans only the keys, and reads each changed value singly. That costs
//! three times as much as a scanned value, so it scans the values once most keys have changed.

use super::known::{Known, RecordIndex};
use crate::clock;
use crate::failure::Failure;
use crate::pages::Pages;
use crate::retry;
use crate::transfer::backup::span::Span;
use annulet::{Bucket, BucketPolicy, Client, ReadOptions, ScanEntry, ScanOptions};
use annulet_protocol::limits::PAGE_ENTRIES_MAX;
use bytes::Bytes;
use futures_util::future::try_join_all;
use std::cell::Cell;
use std::collections::VecDeque;
use std::time::{Duration, Instant};

pub(super) struct Reader<'a> {
    client: &'a Client,
    bucket: Bucket,
    number: u32,
    options: ReadOptions,
    span: Span,
    pages: Pages,
    scans_values: bool,
    known: Option<Known<'a>>,
    /// The rest of the last page.
    scanned: VecDeque<Scanned>,
    ready: VecDeque<(u64, Item)>,
}

/// An entry, and its record in the base if it is unchanged.
type Scanned = (ScanEntry, Option<RecordIndex>);

pub(super) enum Item {
    Kept(RecordIndex),
    Read(ScanEntry),
}

/// Limits the bytes that all readers together read in a second.
pub(super) struct Pace {
    rate: Option<usize>,
    paid_until: Cell<Instant>,
}

impl<'a> Reader<'a> {
    pub(super) fn new(
        client: &'a Client,
        bucket: &BucketPolicy,
        span: Span,
        options: ReadOptions,
        known: Option<Known<'a>>,
    ) -> Result<Self, Failure> {
        let scans_values = known.as_ref().is_none_or(|one| one.mostly_changed.get());
        let handle = client.bucket(&bucket.name);
        // A hash alone is the cursor before all keys with that hash.
        let cursor = Some(format!("{:016x}", span.first));
        Ok(Self {
            client,
            pages: scan(&handle, &options, cursor, span, scans_values)?,
            bucket: handle,
            number: bucket.number,
            options,
            span,
            scans_values,
            known,
            scanned: VecDeque::new(),
            ready: VecDeque::new(),
        })
    }

    /// The position of the next item, or `None` at the end. `say` reports retries.
    pub(super) async fn peek(
        &mut self,
        pace: &Pace,
        say: impl Fn(&str),
    ) -> Result<Option<u64>, Failure> {
        while self.ready.is_empty() {
            if self.scanned.is_empty() {
                match self.next_page(&say).await? {
                    Some(entries) => self.scanned = entries.into(),
                    None => return Ok(None),
                }
            }
            let items = if self.scans_values {
                let item = |(entry, kept): Scanned| {
                    let key = entry.key.clone();
                    (key, kept.map_or(Item::Read(entry), Item::Kept))
                };
                self.scanned.drain(..).map(item).collect()
            } else {
                let (count, items) = self.read_changed(&say).await?;
                self.scanned.drain(..count);
                items
            };
            // Scans find a bucket by its name, which may have passed to a new bucket.
            let view = self.client.view();
            if view.had_bucket(self.number) {
                return Err(Failure::failed("the bucket was deleted"));
            }
            pace.pay(items.iter().map(|(_, item)| self.cost(item)).sum())
                .await;
            let place = |(key, item): (Bytes, _)| (view.hash(self.number, &key).0, item);
            self.ready = items.into_iter().map(place).collect();
        }
        Ok(self.ready.front().map(|(hash, _)| *hash))
    }

    pub(super) fn pop(&mut self) -> Option<Item> {
        self.ready.pop_front().map(|(_, item)| item)
    }

    async fn next_page(&mut self, say: &impl Fn(&str)) -> Result<Option<Vec<Scanned>>, Failure> {
        let cursor = self.pages.cursor().map(str::to_owned);
        let mut page = self.compare_page(say).await?;
        if let Some(known) = self.known.as_ref().filter(|_| !self.scans_values)
            && page.as_deref().is_some_and(is_mostly_changed)
        {
            // A page is a fair sample of its bucket, unless it may be of one group.
            let is_plain = self.client.view().groups(self.number).is_none();
            known.mostly_changed.set(is_plain);
            self.scans_values = true;
            self.pages = scan(&self.bucket, &self.options, cursor, self.span, true)?;
            page = self.compare_page(say).await?;
        }
        Ok(page)
    }

    /// Scans a page, and looks its keys up in the base.
    async fn compare_page(&mut self, say: &impl Fn(&str)) -> Result<Option<Vec<Scanned>>, Failure> {
        let Some(page) = self.pages.next(say).await? else {
            return Ok(None);
        };
        let mut scanned = Vec::with_capacity(page.entries.len());
        for entry in page.entries {
            let kept = match &mut self.known {
                Some(known) => known.find(&entry).await,
                None => None,
            };
            scanned.push((entry, kept));
        }
        Ok(Some(scanned))
    }

    /// Reads the values that the base lacks among the next scanned keys. Returns the number of
    /// keys, and the items of those that still exist.
    async fn read_changed(
        &self,
        say: &impl Fn(&str),
    ) -> Result<(usize, Vec<(Bytes, Item)>), Failure> {
        let value_bytes_max = self.client.view().value_bytes_max as usize;
        let mut reads_left = (READ_BYTES_MAX / value_bytes_max.max(1)).clamp(4, 256);
        let mut items = Vec::new();
        for (entry, kept) in &self.scanned {
            items.push(async move {
                let item = match kept {
                    Some(record) => Some(Item::Kept(*record)),
                    None => self.read(entry, say).await?.map(Item::Read),
                };
                Ok::<_, Failure>(item.map(|item| (entry.key.clone(), item)))
            });
            reads_left -= usize::from(kept.is_none());
            if reads_left == 0 {
                break;
            }
        }
        let items = try_join_all(items).await?;
        Ok((items.len(), items.into_iter().flatten().collect()))
    }

    async fn read(
        &self,
        entry: &ScanEntry,
        say: &impl Fn(&str),
    ) -> annulet::Result<Option<ScanEntry>> {
        let read = |_| {
            Box::pin(
                self.bucket
                    .read_scanned(entry.key.clone(), &self.options, false),
            )
        };
        retry::repeat("a key", read, say).await
    }

    /// A kept record costs too, because nodes read a short value along with its key.
    fn cost(&self, item: &Item) -> u64 {
        match item {
            Item::Kept(_) => self.known.as_ref().map_or(0, |known| known.mean_bytes),
            Item::Read(entry) => {
                let values = entry.siblings.iter().map(Bytes::len);
                (entry.key.len() + values.sum::<usize>()) as u64
            }
        }
    }
}

fn is_mostly_changed(page: &[Scanned]) -> bool {
    let changed = page.iter().filter(|(_, kept)| kept.is_none());
    changed.count() > SAMPLE_KEYS_MIN.max(page.len()) / 2
}

fn scan(
    bucket: &Bucket,
    options: &ReadOptions,
    cursor: Option<String>,
    span: Span,
    with_values: bool,
) -> Result<Pages, Failure> {
    let options = ScanOptions {
        keys_only: !with_values,
        page_entries: PAGE_ENTRIES_MAX,
        cursor,
        level: options.level,
        timeout: options.timeout,
        ..ScanOptions::default()
    };
    Ok(Pages::of(bucket.clone(), options, None)?.ending_at(span.last))
}

impl Pace {
    pub(super) fn new(rate: Option<usize>) -> Self {
        Self {
            rate,
            paid_until: Cell::new(clock::now()),
        }
    }

    async fn pay(&self, bytes: u64) {
        let Some(rate) = self.rate else { return };
        let now = clock::now();
        let earliest = now.checked_sub(BURST).unwrap_or(now);
        let price = Duration::from_secs_f64(bytes as f64 / rate as f64);
        let until = self.paid_until.get().max(earliest) + price;
        self.paid_until.set(until);
        tokio::time::sleep(until.saturating_duration_since(now)).await;
    }
}

/// What the concurrent reads of changed keys may return, if every value has the maximum size.
const READ_BYTES_MAX: usize = 128 << 20;
/// A shorter page counts as this long, so that a few changed keys are never the majority.
const SAMPLE_KEYS_MIN: usize = 128;
/// How much unused time a reader may make up for.
const BURST: Duration = Duration::from_secs(1);
