//! Scanning buckets into chunks.
//!
//! One scan fills a bucket's first chunk, which is all that a small bucket needs. The rest of a
//! larger bucket is split into token ranges that are scanned in parallel.

use super::chunk::{Builder, Chunk, Record};
use super::manifest::{Contents, Manifest, Policy, SavedBucket, hexadecimal};
use super::receipts::{Receipt, Receipts, Start};
use super::store::{Location, Store};
use super::{RESUME, RequestArgs, TransferArgs, compute, now_ms, timestamp};
use crate::failure::Failure;
use crate::output;
use crate::pages::Pages;
use crate::progress::Progress;
use crate::transfer::PROBLEMS_SHOWN;
use annulet::admin::View;
use annulet::{BucketPolicy, Client, Level, ScanEntry, ScanOptions};
use annulet_protocol::hash::storage_key;
use annulet_protocol::limits::PAGE_ENTRIES_MAX;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use std::cell::{Cell, RefCell};
use std::collections::{HashMap, VecDeque};

/// A complete backup.
pub(super) struct Saved {
    pub(super) store: Store,
    pub(super) manifest: Manifest,
    pub(super) is_resumed: bool,
    pub(super) warnings: Vec<String>,
}

pub(super) async fn run(
    client: &Client,
    location: Location,
    transfer: &TransferArgs,
    requests: RequestArgs,
    json: bool,
) -> Result<Saved, Failure> {
    let view = client.newest_view().await?;
    let buckets = transfer.selection.apply(
        &view.buckets,
        |bucket| &bucket.name,
        |name| {
            Failure::usage(format!("bucket {name} does not exist"))
                .advise("run `annulet bucket list` to see the existing buckets")
        },
    )?;
    let store = Store::open_for_writing(location)?;
    let receipts = Receipts::open(&store, &view).await?;
    let weights = weights(client, &buckets).await;
    let backup = Backup {
        client,
        view: &view,
        store: &store,
        receipts: &receipts,
        requests,
        progress: Progress::start("keys", Some(weights.values().sum()), json),
        weights,
        done: Cell::default(),
        warnings: RefCell::default(),
    };
    if receipts.is_resumed {
        let started = timestamp(receipts.started_at_ms);
        let note = format!("note: resuming the backup that started at {started}");
        backup.progress.say(&note);
    }
    let saved = backup.save(&buckets, transfer.parallel.into()).await;
    backup.progress.finish();
    // Scans find a bucket by its name, which may have passed to a new bucket.
    let newest = client.newest_view().await?;
    if let Some(gone) = buckets.iter().find(|old| newest.had_bucket(old.number)) {
        let name = output::readable(gone.name.as_bytes());
        let why = format!("bucket {name} was deleted during the backup");
        return Err(Failure::failed(why).advise(RESUME));
    }
    let contents = Contents {
        cluster: view.cluster.to_string(),
        annulet_version: env!("CARGO_PKG_VERSION").into(),
        started_at_ms: receipts.started_at_ms,
        finished_at_ms: now_ms(),
        buckets: saved?,
    };
    let manifest = Manifest::write(&store, contents).await?;
    let mut warnings = backup.warnings.take();
    if let Err(failure) = Receipts::remove(&store).await {
        warnings.push(format!(
            "the backup is complete, but its cleanup failed: {failure}"
        ));
    }
    Ok(Saved {
        store,
        manifest,
        is_resumed: receipts.is_resumed,
        warnings,
    })
}

struct Backup<'a> {
    client: &'a Client,
    view: &'a View,
    store: &'a Store,
    receipts: &'a Receipts,
    requests: RequestArgs,
    progress: Progress,
    /// Each bucket's share of the progress bar, by bucket number.
    weights: HashMap<u32, u64>,
    /// The keys that this run has saved, and the position of the progress bar.
    done: Cell<(u64, u64)>,
    warnings: RefCell<Vec<String>>,
}

/// A part of a bucket, from a cursor up to a hash.
struct Range<'a> {
    bucket: &'a BucketPolicy,
    cursor: Option<String>,
    last_hash: u64,
}

/// A scan, and the entries that it has fetched but that are in no chunk yet.
struct Reader {
    pages: Pages,
    entries: VecDeque<ScanEntry>,
}

impl Backup<'_> {
    async fn save(
        &self,
        buckets: &[&BucketPolicy],
        parallel: usize,
    ) -> Result<Vec<SavedBucket>, Failure> {
        let firsts = stream::iter(buckets).map(|&bucket| async move {
            let range = Range {
                bucket,
                cursor: None,
                last_hash: u64::MAX,
            };
            let receipt = self.next_chunk(&range, &mut None).await?;
            Ok::<_, Failure>((bucket, receipt))
        });
        let firsts: Vec<_> = firsts.buffer_unordered(parallel).try_collect().await?;
        let mut chunks: HashMap<u32, Vec<Chunk>> = HashMap::new();
        let mut ranges = Vec::new();
        for (bucket, Receipt { chunk, next, .. }) in firsts {
            chunks.entry(bucket.number).or_default().extend(chunk);
            let rest = next.as_deref().map(split).unwrap_or_default();
            ranges.extend(rest.into_iter().map(|(cursor, last_hash)| Range {
                bucket,
                cursor: Some(cursor),
                last_hash,
            }));
        }
        let ranges = stream::iter(ranges).map(|range| self.save_range(range));
        let mut ranges = ranges.buffer_unordered(parallel);
        while let Some((number, saved)) = ranges.try_next().await? {
            chunks.entry(number).or_default().extend(saved);
        }
        let saved = buckets.iter().map(|bucket| SavedBucket {
            policy: Policy::of(bucket, self.view),
            chunks: chunks.remove(&bucket.number).unwrap_or_default(),
        });
        Ok(saved.collect())
    }

    async fn save_range(&self, mut range: Range<'_>) -> Result<(u32, Vec<Chunk>), Failure> {
        let mut chunks = Vec::new();
        let mut reader = None;
        while range.cursor.is_some() {
            let receipt = self.next_chunk(&range, &mut reader).await?;
            chunks.extend(receipt.chunk);
            range.cursor = receipt.next;
        }
        Ok((range.bucket.number, chunks))
    }

    /// Saves the first chunk of a range, unless an earlier run has. `reader` is at the range's
    /// cursor, if there is one.
    async fn next_chunk(
        &self,
        range: &Range<'_>,
        reader: &mut Option<Reader>,
    ) -> Result<Receipt, Failure> {
        let start = Start {
            bucket_number: range.bucket.number,
            bucket_name: range.bucket.name.clone(),
            cursor: range.cursor.clone(),
        };
        if let Some(receipt) = self.receipts.find(&start) {
            *reader = None;
            self.advance(range, receipt, 0);
            return Ok(receipt.clone());
        }
        let reader = match reader {
            Some(reader) => reader,
            None => reader.insert(self.reader(range)?),
        };
        let (builder, next) = self.fill(range, reader).await?;
        let mut receipt = Receipt {
            start,
            chunk: None,
            next,
        };
        if !builder.is_empty() {
            let finished = compute(move || builder.finish()).await?;
            let (chunk, stored) =
                finished.map_err(|why| Failure::failed(format!("cannot encode a chunk: {why}")))?;
            self.store.write(&chunk.file(), stored).await?;
            receipt.chunk = Some(chunk);
        }
        receipt.write(self.store).await?;
        let keys = receipt.chunk.as_ref().map_or(0, |chunk| chunk.keys);
        self.advance(range, &receipt, keys);
        Ok(receipt)
    }

    fn level(&self, bucket: &BucketPolicy) -> Option<Level> {
        self.requests.level(bucket.mode, read_level(bucket))
    }

    fn reader(&self, range: &Range<'_>) -> Result<Reader, Failure> {
        let bucket = range.bucket;
        let options = ScanOptions {
            page_entries: PAGE_ENTRIES_MAX,
            cursor: range.cursor.clone(),
            level: self.level(bucket),
            timeout: Some(self.requests.timeout),
            ..ScanOptions::default()
        };
        Ok(Reader {
            pages: Pages::of(self.client.bucket(&bucket.name), options, None)?,
            entries: VecDeque::new(),
        })
    }

    /// Fills a chunk. Also returns the cursor after it, unless the range has ended.
    async fn fill(
        &self,
        range: &Range<'_>,
        reader: &mut Reader,
    ) -> Result<(Builder, Option<String>), Failure> {
        let number = range.bucket.number;
        let limit = self.view.value_bytes_max as usize;
        let mut builder = Builder::default();
        loop {
            let Some(entry) = reader.entries.pop_front() else {
                let name = output::readable(range.bucket.name.as_bytes());
                let say = |text: &str| self.progress.say(&format!("{text} (bucket {name})"));
                let page = reader.pages.next(say).await;
                let level = self.level(range.bucket);
                match page.map_err(|failure| unreadable(failure, range.bucket, level))? {
                    Some(page) => reader.entries = page.entries.into(),
                    None => return Ok((builder, None)),
                }
                continue;
            };
            let hash = self.view.hash(number, &entry.key);
            if hash.0 > range.last_hash {
                return Ok((builder, None));
            }
            let record = Record::of(&entry, limit);
            if !record.fits(limit) && self.warnings.borrow().len() < PROBLEMS_SHOWN {
                let name = output::readable(range.bucket.name.as_bytes());
                self.warnings.borrow_mut().push(format!(
                    "{} of bucket {name} is saved, but is too large to restore into a \
                     cluster like this one; merge its siblings",
                    record.describe()
                ));
            }
            builder.push(&record);
            if builder.is_full() {
                // A scan cursor is the storage key of the last entry.
                let cursor = hexadecimal(&storage_key(hash, number, &entry.key));
                return Ok((builder, Some(cursor)));
            }
        }
    }

    fn advance(&self, range: &Range<'_>, receipt: &Receipt, keys: u64) {
        let from = range.cursor.as_deref().map_or(0, hash_of);
        let to = receipt.next.as_deref().map_or(range.last_hash, hash_of);
        let weight = self.weights.get(&range.bucket.number).copied().unwrap_or(0);
        let steps = (u128::from(to.saturating_sub(from)) * u128::from(weight)) >> u64::BITS;
        let (saved, position) = self.done.get();
        let saved = saved + keys;
        let position = position + steps as u64;
        self.done.set((saved, position));
        self.progress.done(saved, position);
    }
}

/// Names the bucket that could not be read, and the ways to complete the backup.
fn unreadable(failure: Failure, bucket: &BucketPolicy, level: Option<Level>) -> Failure {
    let name = output::readable(bucket.name.as_bytes());
    let level = match level {
        Some(Level::EachQuorum) => {
            "; while one of three regions is down, --level quorum works, and while one of two is, \
             --level one; both can miss writes that were acknowledged at local_quorum"
        }
        Some(_) if bucket.replicas > 1 => "; --level one needs fewer replicas, but can miss writes",
        _ => "",
    };
    failure.advise(format!(
        "bucket {name} cannot be read; correct the cause and {RESUME}, or complete the backup \
         without it by adding --exclude-bucket {name} or naming the others with --bucket{level}"
    ))
}

/// A quorum, or more if the bucket's own levels need more to see every acknowledged write.
fn read_level(bucket: &BucketPolicy) -> Level {
    match (bucket.read_level, bucket.write_level) {
        (level @ (Level::All | Level::EachQuorum), _) => level,
        (level @ Level::Explicit { read, .. }, _) if read > bucket.replicas / 2 + 1 => level,
        (_, Level::LocalQuorum) => Level::EachQuorum,
        _ => Level::Quorum,
    }
}

/// The estimated work for each bucket, in bytes.
async fn weights(client: &Client, buckets: &[&BucketPolicy]) -> HashMap<u32, u64> {
    let status = client.repair_status().await;
    let weight = |bucket: &&BucketPolicy| {
        let size = status.bucket_size(bucket.number);
        (bucket.number, size.map_or(0, |size| size.bytes) + (1 << 20))
    };
    buckets.iter().map(weight).collect()
}

/// Splits the ring after a bucket's first chunk into ranges: the cursor and the last hash of each.
/// Receipts depend on the result, so changing it needs a new format version.
fn split(cursor: &str) -> Vec<(String, u64)> {
    // A scan reads ahead past the end of its range, so a range should have at least a chunk.
    let chunks = u64::MAX / hash_of(cursor).max(1);
    let bits = chunks.min(RANGES_MAX).ilog2();
    if bits == 0 {
        return vec![(cursor.to_owned(), u64::MAX)];
    }
    let shift = u64::BITS - bits;
    let first = hash_of(cursor) >> shift;
    let range = |index: u64| {
        let first_hash = index << shift;
        let last_hash = first_hash | (u64::MAX >> bits);
        if index == first {
            return (cursor.to_owned(), last_hash);
        }
        // A hash alone is the cursor before all keys with that hash.
        (format!("{first_hash:016x}"), last_hash)
    };
    (first..1 << bits).map(range).collect()
}

fn hash_of(cursor: &str) -> u64 {
    let digits = cursor.get(..16).unwrap_or_default();
    u64::from_str_radix(digits, 16).unwrap_or_default()
}

const RANGES_MAX: u64 = 16;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_cover_the_rest_of_the_ring_without_overlap() {
        for (hash, count) in [(0, 16), (u64::MAX / 8, 8), (u64::MAX / 3, 2), (u64::MAX, 1)] {
            let cursor = format!("{hash:016x}000000016b");
            let ranges = split(&cursor);
            assert_eq!(ranges.len(), count);
            assert_eq!(ranges[0].0, cursor);
            assert!(ranges[0].1 >= hash_of(&cursor));
            assert_eq!(ranges.last().unwrap().1, u64::MAX);
            for pair in ranges.windows(2) {
                assert_eq!(pair[1].0, format!("{:016x}", pair[0].1 + 1));
            }
        }
    }

    #[test]
    fn a_backup_reads_at_least_a_quorum_and_no_less_than_the_bucket_needs() {
        let check = |read: &str, write: &str, expected: &str| {
            let bucket = BucketPolicy {
                read_level: read.parse().unwrap(),
                write_level: write.parse().unwrap(),
                ..BucketPolicy::new(1, "b")
            };
            assert_eq!(read_level(&bucket).to_string(), expected);
        };
        check("one", "all", "quorum");
        check("available", "available", "quorum");
        check("r=1,w=3", "r=1,w=3", "quorum");
        check("r=3,w=1", "r=3,w=1", "r=3,w=1");
        check("all", "one", "all");
        check("local_quorum", "local_quorum", "each_quorum");
    }
}
