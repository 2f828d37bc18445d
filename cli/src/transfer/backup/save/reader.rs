//! Reads the keys of a span in the order of their hashes, without the values that the base has.
//!
//! A differential backup scans only the keys, and reads each changed value singly. That costs
//! three times as much as a scanned value, so it scans the values once most keys have changed.

use crate::clock;
use crate::failure::Failure;
use crate::pages::Pages;
use crate::retry;
use crate::transfer::backup::span::Span;
use crate::transfer::backup::tags::{Tag, tag};
use annulet::{Bucket, BucketPolicy, Client, ReadOptions, ScanEntry, ScanOptions};
use annulet_protocol::limits::PAGE_ENTRIES_MAX;
use bytes::Bytes;
use futures_util::future::try_join_all;
use std::cell::Cell;
use std::collections::{HashMap, VecDeque};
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
    scanned: VecDeque<ScanEntry>,
    ready: VecDeque<(u64, Item)>,
}

/// The records of a chunk of the base.
pub(super) struct Known<'a> {
    pub(super) positions: HashMap<Tag, usize>,
    pub(super) mean_bytes: u64,
    /// Shared by the readers of a bucket.
    pub(super) mostly_changed: &'a Cell<bool>,
}

pub(super) enum Item {
    /// The position of an unchanged record in the base's chunk.
    Kept(usize),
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

    /// The hash of the next item, or `None` at the end. `say` reports retries.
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
            let items = match &self.known {
                Some(known) if !self.scans_values => {
                    let (count, items) = self.compare(known, &say).await?;
                    self.scanned.drain(..count);
                    items
                }
                known => {
                    let item = |entry: ScanEntry| {
                        let position = known.as_ref().and_then(|known| known.position(&entry));
                        let key = entry.key.clone();
                        (key, position.map_or(Item::Read(entry), Item::Kept))
                    };
                    self.scanned.drain(..).map(item).collect()
                }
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

    async fn next_page(&mut self, say: &impl Fn(&str)) -> Result<Option<Vec<ScanEntry>>, Failure> {
        let cursor = self.pages.cursor().map(str::to_owned);
        let mut page = self.pages.next(say).await?;
        if let Some(known) = self.known.as_ref().filter(|_| !self.scans_values)
            && (page.as_ref()).is_some_and(|page| known.lacks_most(&page.entries))
        {
            known.mostly_changed.set(true);
            self.scans_values = true;
            self.pages = scan(&self.bucket, &self.options, cursor, self.span, true)?;
            page = self.pages.next(say).await?;
        }
        Ok(page.map(|page| page.entries))
    }

    /// Looks up the next scanned keys in the base, and reads those that it lacks. Returns the
    /// number of keys, and the items of those that still exist.
    async fn compare(
        &self,
        known: &Known<'_>,
        say: &impl Fn(&str),
    ) -> Result<(usize, Vec<(Bytes, Item)>), Failure> {
        let value_bytes_max = self.client.view().value_bytes_max as usize;
        let mut reads_left = (READ_BYTES_MAX / value_bytes_max.max(1)).clamp(4, 256);
        let mut items = Vec::new();
        for entry in &self.scanned {
            let position = known.position(entry);
            items.push(async move {
                let item = match position {
                    Some(position) => Some(Item::Kept(position)),
                    None => self.read(entry, say).await?.map(Item::Read),
                };
                Ok::<_, Failure>(item.map(|item| (entry.key.clone(), item)))
            });
            reads_left -= usize::from(position.is_none());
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

impl Known<'_> {
    fn position(&self, entry: &ScanEntry) -> Option<usize> {
        self.positions.get(&tag(entry)).copied()
    }

    fn lacks_most(&self, entries: &[ScanEntry]) -> bool {
        let sample = entries.iter().take(SAMPLE_KEYS);
        let changed = sample.filter(|entry| self.position(entry).is_none());
        changed.count() > SAMPLE_KEYS / 2
    }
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
/// The keys of a page that decide whether most have changed. Hash order makes them a fair sample.
const SAMPLE_KEYS: usize = 128;
/// How much unused time a reader may make up for.
const BURST: Duration = Duration::from_secs(1);
