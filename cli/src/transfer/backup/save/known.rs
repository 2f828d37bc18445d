//! Finds the unchanged records of a range in the base's chunks.
//!
//! A range has several chunks if a group does not fit into one. A scan meets their records in the
//! order in which they were saved, so only the tags of the current chunk and the next are in
//! memory. A few tags of every chunk, its landmarks, find the way after a large delete.

use super::Job;
use crate::failure::Failure;
use crate::transfer::backup::base::Base;
use crate::transfer::backup::chunk::Chunk;
use crate::transfer::backup::manifest::Policy;
use crate::transfer::backup::store::Store;
use crate::transfer::backup::tags::{self, Tag};
use annulet::ScanEntry;
use bytes::Bytes;
use std::cell::Cell;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, HashMap};

/// The records that the base has in a range.
pub(super) struct Known<'a> {
    files: TagFiles<'a>,
    index: Index,
    pub(super) mean_bytes: u64,
    /// Shared by the readers of a bucket.
    pub(super) mostly_changed: &'a Cell<bool>,
}

/// The chunks of the base that a range is compared with, in the order in which they were saved.
#[derive(Clone, Copy)]
pub(super) struct TagFiles<'a> {
    pub(super) job: &'a Job<'a>,
    pub(super) base: &'a Base,
    pub(super) parts: &'a [(&'a Policy, &'a Chunk)],
}

/// A record of the base: the index of its chunk in the range, and its own index in that chunk.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct RecordIndex {
    pub(super) chunk: usize,
    pub(super) record: usize,
}

#[derive(Default)]
struct Index {
    chunks: usize,
    /// The chunk of each landmark.
    landmarks: HashMap<Tag, usize>,
    /// The records of at most [`WINDOW_CHUNKS`] adjacent chunks.
    window: BTreeMap<usize, HashMap<Tag, usize>>,
}

impl<'a> Known<'a> {
    /// Returns `None` if no record of the base can be kept.
    pub(super) async fn load(files: TagFiles<'a>, mostly_changed: &'a Cell<bool>) -> Option<Self> {
        let mut index = Index::default();
        for chunk in 0..files.parts.len() {
            index.push(&files.read(chunk).await);
        }
        let bytes: u64 = files.parts.iter().map(|(_, chunk)| chunk.bytes).sum();
        let keys: u64 = files.parts.iter().map(|(_, chunk)| chunk.keys).sum();
        (!index.landmarks.is_empty()).then_some(Self {
            files,
            index,
            mean_bytes: bytes / keys.max(1),
            mostly_changed,
        })
    }

    /// The base's record, if the entry is unchanged. An entry that is missed is saved again.
    pub(super) async fn find(&mut self, entry: &ScanEntry) -> Option<RecordIndex> {
        let files = self.files;
        let read = |chunk| Box::pin(files.read(chunk));
        self.index.find(&tags::tag(entry), read).await
    }
}

impl TagFiles<'_> {
    /// The tags of a chunk. There are none if its files are damaged, so that nothing is kept.
    async fn read(self, chunk: usize) -> Bytes {
        self.try_read(chunk).await.unwrap_or_else(|failure| {
            (self.job).warn(format!("{failure}; its keys are saved in full"));
            Bytes::new()
        })
    }

    async fn try_read(self, chunk: usize) -> Result<Bytes, Failure> {
        let (policy, chunk) = self.parts[chunk];
        let file = self.base.backup.data_file(chunk);
        let (store, file) = (Store::open(file.directory()?)?, file.listed);
        if store.size(&file.name).await? != Some(file.bytes) {
            return Err(store.corrupt(&file.name, "the file is missing or truncated"));
        }
        let tags = self.base.backup.tags(policy, chunk).await;
        tags.map_err(|fault| *fault.failure)
    }
}

impl Index {
    /// Adds the next chunk, given its file of tags.
    fn push(&mut self, file: &[u8]) {
        let chunk = self.chunks;
        self.chunks += 1;
        if chunk < WINDOW_CHUNKS {
            self.window.insert(chunk, tags::positions(file));
        }
        let (tags, _): (&[Tag], _) = file.as_chunks();
        let landmarks = tags.iter().step_by(tags.len().div_ceil(LANDMARKS).max(1));
        self.landmarks.extend(landmarks.map(|tag| (*tag, chunk)));
    }

    /// Looks a tag up, and moves the window to its chunk. `read` returns a chunk's file of tags.
    async fn find<F: Future<Output = Bytes>>(
        &mut self,
        tag: &Tag,
        read: impl Fn(usize) -> F,
    ) -> Option<RecordIndex> {
        let held = self.window.iter().find(|(_, all)| all.contains_key(tag));
        let held = held.map(|(chunk, _)| chunk);
        let chunk = *held.or_else(|| self.landmarks.get(tag))?;
        let wanted = chunk..self.chunks.min(chunk + WINDOW_CHUNKS);
        self.window.retain(|held, _| wanted.contains(held));
        for next in wanted {
            if let Entry::Vacant(entry) = self.window.entry(next) {
                entry.insert(tags::positions(&read(next).await));
            }
        }
        let record = *self.window.get(&chunk)?.get(tag)?;
        Some(RecordIndex { chunk, record })
    }
}

const WINDOW_CHUNKS: usize = 2;
/// The landmarks of a chunk. After a gap of more than a chunk, the records up to the next landmark
/// are saved again.
const LANDMARKS: usize = 64;

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    const RECORDS: usize = 640;
    const ALL: usize = 10 * RECORDS;

    fn tag(number: usize) -> Tag {
        (number as u128).to_be_bytes()
    }

    fn file(chunk: usize) -> Bytes {
        let numbers = chunk * RECORDS..(chunk + 1) * RECORDS;
        numbers.flat_map(tag).collect()
    }

    /// Looks records up in a base of ten chunks. Returns those that are missed.
    fn missed(numbers: impl Iterator<Item = usize>) -> Vec<usize> {
        let mut index = Index::default();
        (0..ALL / RECORDS).for_each(|chunk| index.push(&file(chunk)));
        let reads = Cell::new(0);
        let read = |chunk| {
            reads.set(reads.get() + 1);
            std::future::ready(file(chunk))
        };
        let is_missed = |number: &usize| {
            let found = index.find(&tag(*number), read).now_or_never().unwrap();
            assert!(index.window.len() <= WINDOW_CHUNKS && reads.get() < ALL / RECORDS);
            assert!(found.is_none_or(|at| at.chunk * RECORDS + at.record == *number));
            found.is_none()
        };
        numbers.filter(is_missed).collect()
    }

    #[test]
    fn every_unchanged_record_is_found_although_all_landmarks_have_changed() {
        assert!(missed(0..ALL).is_empty());
        assert!(missed((0..ALL).filter(|number| number % 10 != 0)).is_empty());
    }

    #[test]
    fn new_records_do_not_move_the_window() {
        let new = ALL..3 * ALL;
        let numbers = (0..1001).chain(new.clone()).chain(1001..ALL);
        assert_eq!(missed(numbers), Vec::from_iter(new));
    }

    #[test]
    fn after_a_large_delete_only_the_records_before_the_next_landmark_are_missed() {
        assert_eq!(missed((0..5).chain(4007..ALL)), [4007, 4008, 4009]);
    }
}
