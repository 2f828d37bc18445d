//! Scans buckets into chunks.
//!
//! One scan fills a bucket's first chunk, which is all that a small bucket needs. The rest of a
//! larger bucket is split into ranges that are scanned in parallel. In a differential backup, each
//! span of the base is a range.
//!
//! A span and its receipt always end between two positions on the ring, because a place inside a
//! group could only be named by a key. The chunks of a large group therefore share one span.

use super::Job;
use super::known::{Known, TagFiles};
use super::reader::{Item, Pace, Reader};
use super::start::Run;
use crate::failure::Failure;
use crate::output;
use crate::progress::Progress;
use crate::transfer::backup::base::Base;
use crate::transfer::backup::chunk::{Builder, Chunk, File, Record};
use crate::transfer::backup::manifest::Policy;
use crate::transfer::backup::receipts::{Receipt, Start};
use crate::transfer::backup::span::{Span, separator};
use crate::transfer::backup::tags::{self, Bitmap};
use crate::transfer::backup::{RESUME, compute, now_ms};
use annulet::{BucketPolicy, Level, ReadOptions};
use futures_util::stream::{self, StreamExt, TryStreamExt};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, HashMap};

struct Scan<'a> {
    job: &'a Job<'a>,
    run: &'a Run,
    base: Option<&'a Base>,
    /// The chunks of the base in ring order, by bucket number.
    base_parts: HashMap<u32, Vec<(&'a Policy, &'a Chunk)>>,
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
    /// The chunks of the base that have keys in the span. They have one span themselves.
    base: &'a [(&'a Policy, &'a Chunk)],
}

/// The keys that one receipt will cover.
#[derive(Default)]
struct Draft {
    /// The chunks that are already written.
    chunks: Vec<Chunk>,
    builder: Builder,
    /// The kept records, by the index of their chunk in [`Range::base`].
    kept: BTreeMap<usize, Bitmap>,
    /// The position of the latest key.
    last: u64,
}

/// Where a chunk has ended.
enum Cut {
    InsideGroup,
    /// With the position after it, unless the range has ended.
    BetweenPositions(Option<u64>),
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
        base_parts: base.map(Base::parts).unwrap_or_default(),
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
        let parts = self.base_parts.get(&bucket.number);
        if let Some(parts) = parts.filter(|parts| !parts.is_empty()) {
            let spans = parts.chunk_by(|(_, one), (_, next)| one.position() == next.position());
            let starts: Vec<_> = spans.clone().map(|parts| parts[0].1.position()).collect();
            let ranges = divide(span, &starts).zip(spans);
            let ranges = ranges.map(|(span, parts)| range(span, parts));
            return Ok((None, ranges.collect()));
        }
        let first = self.next_span(range(span, &[]), &mut None).await?;
        let next = first.as_ref().and_then(|first| first.next);
        let rest = next.map(|next| split(span, next)).unwrap_or_default();
        Ok((
            first,
            rest.into_iter().map(|span| range(span, &[])).collect(),
        ))
    }

    async fn save_range(&'a self, mut range: Range<'a>) -> Result<(u32, Vec<Chunk>), Failure> {
        let mut chunks = Vec::new();
        let mut reader = None;
        while let Some(receipt) = self.next_span(range, &mut reader).await? {
            chunks.extend(receipt.chunks);
            let Some(next) = receipt.next else { break };
            range.span.first = next;
        }
        Ok((range.bucket.number, chunks))
    }

    /// Saves the first chunk of a range and the rest of its last group, unless an earlier run has.
    /// `reader` is at the start of the range, if there is one. Returns `None` if the bucket is left
    /// out.
    async fn next_span(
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
        let mut draft = Draft {
            last: range.span.first,
            ..Draft::default()
        };
        let next = loop {
            let cut = match self.fill(range, reader, &mut draft).await {
                Ok(cut) => cut,
                Err(failure) => return self.leave_out(range.bucket, failure).await.map(|()| None),
            };
            self.write_chunk(range, &mut draft).await?;
            if let Cut::BetweenPositions(next) = cut {
                break next;
            }
        };
        let last = next.map_or(range.span.last, |next| next - 1);
        let span = Span { last, ..range.span };
        let receipt = Receipt {
            start,
            chunks: self.finish(Range { span, ..range }, draft).await?,
            finished_at_ms: now_ms(),
            level: self.job.level(range.bucket),
            next,
        };
        let is_grouped = self.is_grouped(range.bucket);
        receipt.write(&self.run.store, is_grouped).await?;
        self.advance(&receipt, receipt.chunks.iter().map(Chunk::saved_keys).sum());
        Ok(Some(receipt))
    }

    /// Fails unless the bucket that could not be read is deleted or dispensable.
    async fn leave_out(&self, bucket: &BucketPolicy, failure: Failure) -> Result<(), Failure> {
        let view = self.job.client.newest_view().await;
        if view.is_ok_and(|view| view.had_bucket(bucket.number)) {
            return Ok(());
        }
        let failure = self.explain(failure, bucket);
        if !(failure.is_retryable() && self.is_dispensable(bucket.number)) {
            return Err(failure);
        }
        self.unreadable.borrow_mut().insert(bucket.number, failure);
        Ok(())
    }

    async fn reader(&'a self, range: Range<'a>) -> Result<Reader<'a>, Failure> {
        let options = ReadOptions {
            level: self.job.level(range.bucket),
            timeout: Some(self.job.requests.timeout),
            ..ReadOptions::default()
        };
        let mut known = None;
        if let Some(base) = self.base {
            let files = TagFiles {
                job: self.job,
                base,
                parts: range.base,
            };
            known = Known::load(files, &self.mostly_changed[&range.bucket.number]).await;
        }
        Reader::new(self.job.client, range.bucket, range.span, options, known)
    }

    fn is_grouped(&self, bucket: &BucketPolicy) -> bool {
        self.job.client.view().groups(bucket.number).is_some()
    }

    /// Whether a bucket is a cache that the user has not asked for by name.
    fn is_dispensable(&self, number: u32) -> bool {
        let limit = self.job.client.view().size_limit(number);
        limit.is_some_and(|limit| limit.evict) && self.job.transfer.selection.buckets.is_empty()
    }

    /// Fills the next chunk of a draft.
    async fn fill(
        &self,
        range: Range<'_>,
        reader: &mut Reader<'_>,
        draft: &mut Draft,
    ) -> Result<Cut, Failure> {
        let limit = self.job.client.view().value_bytes_max as usize;
        let name = output::readable(range.bucket.name.as_bytes());
        let say = |text: &str| self.progress.say(&format!("{text} (bucket {name})"));
        let is_grouped = self.is_grouped(range.bucket);
        while let Some(hash) = reader.peek(&self.pace, say).await? {
            if hash > draft.last && (draft.builder.is_full() || !draft.chunks.is_empty()) {
                return Ok(Cut::BetweenPositions(Some(separator(draft.last, hash))));
            }
            if is_grouped && draft.builder.is_overfull() {
                return Ok(Cut::InsideGroup);
            }
            draft.last = hash;
            match reader.pop() {
                Some(Item::Kept(at)) => draft.kept.entry(at.chunk).or_default().set(at.record),
                Some(Item::Read(entry)) => {
                    let record = Record::of(&entry, limit);
                    if !record.fits(limit) {
                        self.job.warn(format!(
                            "{} of bucket {name} is saved, but is too large to restore into a \
                             cluster like this one; merge its siblings",
                            record.describe()
                        ));
                    }
                    let tag = self.base.is_none().then(|| tags::tag(&entry));
                    draft.builder.push(&record, tag);
                }
                None => {}
            }
        }
        Ok(Cut::BetweenPositions(None))
    }

    /// Writes the chunk that a draft has filled, if it has any keys.
    async fn write_chunk(&self, range: Range<'_>, draft: &mut Draft) -> Result<(), Failure> {
        let builder = std::mem::take(&mut draft.builder);
        if builder.is_empty() {
            return Ok(());
        }
        let (span, recipients) = (range.span, self.run.header.recipients.clone());
        let finished = compute(move || builder.finish(span, &recipients)).await?;
        let (chunk, files) = finished.map_err(|why| unencodable(&why))?;
        draft.chunks.push(chunk);
        self.write(files).await
    }

    /// Writes the bitmaps of a scanned range, and returns all of its entries in the manifest.
    async fn finish(&self, range: Range<'_>, draft: Draft) -> Result<Vec<Chunk>, Failure> {
        let mut chunks = draft.chunks;
        for chunk in &mut chunks {
            chunk.span = Some(range.span);
        }
        for (index, kept) in draft.kept {
            let finished = kept.finish(range.base[index].1);
            let (chunk, bitmap) = finished.map_err(|why| unencodable(&why))?;
            chunks.extend(chunk);
            self.write(bitmap).await?;
        }
        Ok(chunks)
    }

    async fn write(&self, files: impl IntoIterator<Item = File>) -> Result<(), Failure> {
        for (name, bytes) in files {
            self.run.store.write(&name, bytes).await?;
        }
        Ok(())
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

fn unencodable(why: &str) -> Failure {
    Failure::failed(format!("cannot encode a chunk: {why}"))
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

/// Divides a span among the base's spans that overlap it, given their ascending first hashes.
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
