//! Scans buckets into chunks.
//!
//! One scan fills a bucket's first chunk, which is all that a small bucket needs. The rest of a
//! larger bucket is split into ranges that are scanned in parallel. In a differential backup, each
//! chunk of the base is a range.

use super::Job;
use super::reader::{Item, Known, Pace, Reader};
use super::start::Run;
use crate::failure::Failure;
use crate::output;
use crate::progress::Progress;
use crate::transfer::backup::base::Base;
use crate::transfer::backup::chunk::{Builder, Chunk, Record};
use crate::transfer::backup::manifest::Policy;
use crate::transfer::backup::receipts::{Receipt, Start};
use crate::transfer::backup::span::{Span, separator};
use crate::transfer::backup::store::Store;
use crate::transfer::backup::tags::{self, Bitmap};
use crate::transfer::backup::{RESUME, compute, now_ms};
use annulet::{BucketPolicy, Level, ReadOptions};
use futures_util::stream::{self, StreamExt, TryStreamExt};
use std::cell::{Cell, RefCell};
use std::collections::HashMap;

struct Scan<'a> {
    job: &'a Job<'a>,
    run: &'a Run,
    base: Option<&'a Base>,
    pace: Pace,
    progress: Progress,
    /// Each bucket's share of the progress bar, by bucket number.
    weights: HashMap<u32, u64>,
    /// The keys that this run has saved, and the position of the progress bar.
    done: Cell<(u64, u64)>,
    /// Whether most keys of a bucket have changed since the base, by bucket number.
    mostly_changed: HashMap<u32, Cell<bool>>,
    /// The caches that are left out because they cannot be read, by bucket number.
    unreadable: RefCell<HashMap<u32, Failure>>,
}

/// A part of a bucket.
#[derive(Clone, Copy)]
struct Range<'a> {
    bucket: &'a BucketPolicy,
    span: Span,
    /// The only chunk of the base that has keys in the span.
    base: Option<(&'a Policy, &'a Chunk)>,
}

/// The chunks of each bucket, by its number. Those of a deleted bucket are incomplete, and a cache
/// that cannot be read is left out.
pub(super) async fn run(
    job: &Job<'_>,
    run: &Run,
    base: Option<&Base>,
    buckets: &[&BucketPolicy],
) -> Result<HashMap<u32, Vec<Chunk>>, Failure> {
    let status = job.client.repair_status().await;
    let weight = |bucket: &&BucketPolicy| {
        let size = status.bucket_size(bucket.number);
        (bucket.number, size.map_or(0, |size| size.bytes) + (1 << 20))
    };
    let weights: HashMap<_, _> = buckets.iter().map(weight).collect();
    let scan = Scan {
        job,
        run,
        base,
        pace: Pace::new(job.args.rate),
        progress: Progress::start("keys", Some(weights.values().sum()), job.json),
        weights,
        done: Cell::default(),
        mostly_changed: HashMap::from_iter(buckets.iter().map(|one| (one.number, false.into()))),
        unreadable: RefCell::default(),
    };
    let chunks = scan.save(buckets).await;
    scan.progress.finish();
    let (mut chunks, mut unreadable) = (chunks?, scan.unreadable.take());
    chunks.retain(|number, _| !unreadable.contains_key(number));
    for bucket in buckets {
        let Some(failure) = unreadable.remove(&bucket.number) else {
            continue;
        };
        if chunks.is_empty() {
            return Err(failure);
        }
        let name = output::readable(bucket.name.as_bytes());
        job.warn(format!(
            "bucket {name} is a cache that cannot be read, and is left out: {failure}"
        ));
    }
    Ok(chunks)
}

impl<'a> Scan<'a> {
    async fn save(
        &'a self,
        buckets: &[&'a BucketPolicy],
    ) -> Result<HashMap<u32, Vec<Chunk>>, Failure> {
        let parallel = self.job.transfer.parallel.into();
        let firsts = stream::iter(buckets).map(|bucket| self.begin(bucket));
        let mut firsts = firsts.buffer_unordered(parallel);
        let mut chunks = HashMap::from_iter(buckets.iter().map(|one| (one.number, Vec::new())));
        let mut ranges = Vec::new();
        while let Some((first, rest)) = firsts.try_next().await? {
            chunks.extend(first.map(|first| (first.start.bucket_number, first.chunks)));
            ranges.extend(rest);
        }
        let ranges = stream::iter(ranges).map(|range| self.save_range(range));
        let mut ranges = ranges.buffer_unordered(parallel);
        while let Some((number, saved)) = ranges.try_next().await? {
            chunks.entry(number).or_default().extend(saved);
        }
        Ok(chunks)
    }

    /// Divides a bucket into ranges. Without chunks of a base, this saves the first chunk.
    async fn begin(
        &'a self,
        bucket: &'a BucketPolicy,
    ) -> Result<(Option<Receipt>, Vec<Range<'a>>), Failure> {
        let span = self.job.span();
        let range = |span, base| Range { bucket, span, base };
        let saved = self
            .base
            .iter()
            .flat_map(|base| &base.backup.contents.buckets);
        let saved = saved.filter(|saved| saved.number == Some(bucket.number));
        let mut parts: Vec<_> = saved.flat_map(|saved| saved.parts()).collect();
        if !parts.is_empty() {
            parts.sort_by_key(|(_, chunk)| chunk.position());
            let starts: Vec<_> = parts.iter().map(|(_, chunk)| chunk.position()).collect();
            let ranges = divide(span, &starts).zip(parts);
            return Ok((
                None,
                ranges.map(|(span, part)| range(span, Some(part))).collect(),
            ));
        }
        let first = self.next_chunk(range(span, None), &mut None).await?;
        let next = first.as_ref().and_then(|first| first.next);
        let rest = next.map(|next| split(span, next)).unwrap_or_default();
        Ok((
            first,
            rest.into_iter().map(|span| range(span, None)).collect(),
        ))
    }

    async fn save_range(&'a self, mut range: Range<'a>) -> Result<(u32, Vec<Chunk>), Failure> {
        let mut chunks = Vec::new();
        let mut reader = None;
        while let Some(receipt) = self.next_chunk(range, &mut reader).await? {
            chunks.extend(receipt.chunks);
            let Some(next) = receipt.next else { break };
            range.span.first = next;
        }
        Ok((range.bucket.number, chunks))
    }

    /// Saves the first chunk of a range, unless an earlier run has. `reader` is at the start of the
    /// range, if there is one. Returns `None` if the bucket is left out.
    async fn next_chunk(
        &'a self,
        range: Range<'a>,
        reader: &mut Option<Reader<'a>>,
    ) -> Result<Option<Receipt>, Failure> {
        let number = range.bucket.number;
        if self.unreadable.borrow().contains_key(&number) {
            return Ok(None);
        }
        let start = Start {
            started_at_ms: self.run.header.started_at_ms,
            bucket_number: number,
            span: range.span,
        };
        if let Some(receipt) = self.run.receipts.as_ref().and_then(|all| all.get(&start)) {
            *reader = None;
            self.advance(receipt, 0);
            return Ok(Some(receipt.clone()));
        }
        let reader = match reader {
            Some(reader) => reader,
            None => reader.insert(self.reader(range).await?),
        };
        let (builder, kept, next) = match self.fill(range, reader).await {
            Ok(filled) => filled,
            Err(failure) => {
                let view = self.job.client.newest_view().await;
                if view.is_ok_and(|view| view.had_bucket(number)) {
                    return Ok(None);
                }
                let failure = self.explain(failure, range.bucket);
                if !(failure.is_retryable() && self.is_dispensable(number)) {
                    return Err(failure);
                }
                self.unreadable.borrow_mut().insert(number, failure);
                return Ok(None);
            }
        };
        let last = next.map_or(range.span.last, |next| next - 1);
        let span = Span { last, ..range.span };
        let receipt = Receipt {
            start,
            chunks: self.write(Range { span, ..range }, builder, kept).await?,
            finished_at_ms: now_ms(),
            level: self.job.level(range.bucket),
            next,
        };
        receipt.write(&self.run.store).await?;
        self.advance(&receipt, receipt.chunks.iter().map(Chunk::saved_keys).sum());
        Ok(Some(receipt))
    }

    async fn reader(&'a self, range: Range<'a>) -> Result<Reader<'a>, Failure> {
        let options = ReadOptions {
            level: self.job.level(range.bucket),
            timeout: Some(self.job.requests.timeout),
            ..ReadOptions::default()
        };
        let mut known = None;
        if let Some((base, (policy, chunk))) = self.base.zip(range.base) {
            match self.known(base, range.bucket, policy, chunk).await {
                Ok(found) => known = Some(found),
                Err(failure) => (self.job).warn(format!("{failure}; its keys are saved in full")),
            }
        }
        Reader::new(self.job.client, range.bucket, range.span, options, known)
    }

    async fn known(
        &self,
        base: &Base,
        bucket: &BucketPolicy,
        policy: &Policy,
        chunk: &Chunk,
    ) -> Result<Known<'_>, Failure> {
        let file = base.backup.data_file(chunk);
        let (store, file) = (Store::open(file.directory()?)?, file.listed);
        if store.size(&file.name).await? != Some(file.bytes) {
            return Err(store.corrupt(&file.name, "the file is missing or truncated"));
        }
        let tags = base.backup.tags(policy, chunk).await;
        Ok(Known {
            positions: tags::positions(&tags.map_err(|fault| fault.failure)?),
            mean_bytes: chunk.bytes / chunk.keys.max(1),
            mostly_changed: &self.mostly_changed[&bucket.number],
        })
    }

    /// Whether a bucket is a cache that the user has not asked for by name.
    fn is_dispensable(&self, number: u32) -> bool {
        let limit = self.job.client.view().size_limit(number);
        limit.is_some_and(|limit| limit.evict) && self.job.transfer.selection.buckets.is_empty()
    }

    /// Fills a chunk. Also returns the position after it, unless the range has ended.
    async fn fill(
        &self,
        range: Range<'_>,
        reader: &mut Reader<'_>,
    ) -> Result<(Builder, Bitmap, Option<u64>), Failure> {
        let limit = self.job.client.view().value_bytes_max as usize;
        let name = output::readable(range.bucket.name.as_bytes());
        let say = |text: &str| self.progress.say(&format!("{text} (bucket {name})"));
        let (mut builder, mut kept) = (Builder::default(), Bitmap::default());
        let mut last = range.span.first;
        while let Some(hash) = reader.peek(&self.pace, say).await? {
            if builder.is_full() && hash > last {
                return Ok((builder, kept, Some(separator(last, hash))));
            }
            last = hash;
            match reader.pop() {
                Some(Item::Kept(position)) => kept.set(position),
                Some(Item::Read(entry)) => {
                    let record = Record::of(&entry, limit);
                    if !record.fits(limit) {
                        self.job.warn(format!(
                            "{} of bucket {name} is saved, but is too large to restore into a \
                             cluster like this one; merge its siblings",
                            record.describe()
                        ));
                    }
                    builder.push(&record, self.base.is_none().then(|| tags::tag(&entry)));
                }
                None => {}
            }
        }
        Ok((builder, kept, None))
    }

    /// Writes the files for a scanned range, and returns its entries in the manifest.
    async fn write(
        &self,
        range: Range<'_>,
        builder: Builder,
        kept: Bitmap,
    ) -> Result<Vec<Chunk>, Failure> {
        let failed = |why| Failure::failed(format!("cannot encode a chunk: {why}"));
        let (mut chunks, mut files) = (Vec::new(), Vec::new());
        if !builder.is_empty() {
            let (span, recipients) = (range.span, self.run.header.recipients.clone());
            let finished = compute(move || builder.finish(span, &recipients)).await?;
            let (chunk, stored) = finished.map_err(failed)?;
            chunks.push(chunk);
            files.extend(stored);
        }
        if let Some((_, base)) = range.base {
            let (chunk, bitmap) = kept.finish(base).map_err(failed)?;
            chunks.extend(chunk);
            files.extend(bitmap);
        }
        for (name, bytes) in files {
            self.run.store.write(&name, bytes).await?;
        }
        Ok(chunks)
    }

    fn advance(&self, receipt: &Receipt, keys: u64) {
        let Start {
            bucket_number,
            span,
            ..
        } = receipt.start;
        let covered = receipt.next.unwrap_or(span.last).saturating_sub(span.first);
        let weight = self.weights.get(&bucket_number).copied().unwrap_or(0);
        let steps = u128::from(covered) * u128::from(weight) / self.job.span().length();
        let (saved, position) = self.done.get();
        let (saved, position) = (saved + keys, position + steps as u64);
        self.done.set((saved, position));
        self.progress.done(saved, position);
    }

    /// Names the bucket that could not be read, and the ways to complete the backup.
    fn explain(&self, failure: Failure, bucket: &BucketPolicy) -> Failure {
        let name = output::readable(bucket.name.as_bytes());
        let level = match self.job.level(bucket) {
            Some(Level::EachQuorum) => {
                "; while one of three regions is down, --level quorum works, and while one of two \
                 is, --level one; both can miss writes that were acknowledged at local_quorum"
            }
            Some(_) if bucket.replicas > 1 => {
                "; --level one needs fewer replicas, but can miss writes"
            }
            _ => "",
        };
        let without = match self.job.transfer.shard {
            Some(_) => "take a new backup",
            None => "complete the backup",
        };
        failure.advise(format!(
            "bucket {name} cannot be read; correct the cause and {RESUME}, or {without} without \
             it by adding --exclude-bucket {name} or naming the others with --bucket{level}"
        ))
    }
}

/// Splits what follows a bucket's first chunk into ranges, each large enough for such a chunk.
fn split(span: Span, next: u64) -> Vec<Span> {
    let rest = Span {
        first: next,
        ..span
    };
    let count = (rest.length() / u128::from(next - span.first)).clamp(1, RANGES_MAX) as u16;
    (0..count).map(|index| rest.part(index, count)).collect()
}

/// Divides a span among the base's chunks that overlap it, given their ascending first hashes.
fn divide(span: Span, starts: &[u64]) -> impl Iterator<Item = Span> {
    (0..starts.len()).map(move |index| Span {
        first: if index == 0 {
            span.first
        } else {
            starts[index]
        },
        last: starts.get(index + 1).map_or(span.last, |next| next - 1),
    })
}

const RANGES_MAX: u128 = 16;

#[cfg(test)]
mod tests {
    use super::*;

    fn assert_cover(parts: &[Span], first: u64, last: u64) {
        assert_eq!((parts[0].first, parts.last().unwrap().last), (first, last));
        assert!(
            parts
                .windows(2)
                .all(|pair| pair[1].first == pair[0].last + 1)
        );
    }

    #[test]
    fn ranges_cover_the_rest_of_the_ring_without_overlap() {
        for (next, count) in [(1, 16), (u64::MAX / 8, 7), (u64::MAX / 3, 2), (u64::MAX, 1)] {
            let ranges = split(Span::RING, next);
            assert_eq!(ranges.len(), count);
            assert_cover(&ranges, next, u64::MAX);
        }
    }

    #[test]
    fn the_chunks_of_a_base_cover_a_span_even_where_they_have_no_keys() {
        let span = Span {
            first: 10,
            last: 99,
        };
        for starts in [&[0][..], &[50], &[5, 11, 99], &[20, 70]] {
            assert_cover(&Vec::from_iter(divide(span, starts)), 10, 99);
        }
    }
}
