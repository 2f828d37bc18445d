//! What RocksDB reports about the files of a column family.
//!
//! Do not use the property `aggregated-table-properties`. RocksDB opens every file for it while it
//! holds the mutex that reads and writes need.

use crate::config::Compression;
use crate::storage::rocks::options::{BASE_LEVEL_FILES, JOB_FILES, compression_type};
use crate::storage::rocks::{RocksStore, name_of};
use annulet_replica::storage::Family;
use rocksdb::LiveFile;
use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::Read;

/// The SST files of a column family.
pub(super) struct Tables(Vec<LiveFile>);

/// The estimated number of entries in SST files, dead ones included.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Counts {
    pub(super) entries: u64,
    /// The entries above the last level, each of which may replace another.
    pub(super) newer: u64,
    /// Point and range tombstones.
    pub(super) deletions: u64,
}

/// A file of large values. RocksDB learns of its garbage when compaction drops the pointers.
/// Both sizes are those on disk, after compression.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct BlobFile {
    pub(super) number: u64,
    pub(super) bytes: u64,
    pub(super) garbage: u64,
}

impl Tables {
    pub(super) fn bytes(&self) -> u64 {
        self.0.iter().map(|file| file.size as u64).sum()
    }

    /// Changes with every flush and compaction.
    pub(super) fn fingerprint(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        self.0
            .iter()
            .for_each(|file| (&file.name, file.level).hash(&mut hasher));
        hasher.finish()
    }

    /// RocksDB loads the counts of only 20 files per start or compaction, from level 0 down.
    /// The others are estimated by size, and above the last level they may hold only tombstones.
    pub(super) fn counts(&self) -> Counts {
        let mut counts = Counts::default();
        let last = self.last_level();
        let known = self.0.iter().filter(|file| file.num_entries > 0);
        let known_entries: u64 = known.clone().map(|file| file.num_entries).sum();
        let known_bytes: u64 = known.map(|file| file.size as u64).sum();
        let entry_bytes = (known_bytes / known_entries.max(1)).max(1);
        for file in &self.0 {
            let is_newer = Some(file.level) != last;
            let estimate = (file.size as u64).div_ceil(entry_bytes);
            let (entries, deletions) = match file.num_entries {
                0 if is_newer => (estimate, estimate),
                0 => (estimate, 0),
                entries => (entries, file.num_deletions),
            };
            counts.entries += entries;
            counts.newer += if is_newer { entries } else { 0 };
            counts.deletions += deletions;
        }
        counts
    }

    /// The first key, and a key after the last one.
    pub(super) fn bounds(&self) -> Option<(Vec<u8>, Vec<u8>)> {
        let first = self.0.iter().map(|file| key(&file.start_key)).min()?;
        let last = self.0.iter().map(|file| key(&file.end_key)).max()?;
        Some((first.to_vec(), [last, &[0]].concat()))
    }

    /// The deepest level with files, unless that is level 0.
    pub(super) fn last_level(&self) -> Option<i32> {
        self.0
            .iter()
            .map(|file| file.level)
            .max()
            .filter(|level| *level > 0)
    }

    /// The key ranges of the last level, each with at most `files_max` files.
    pub(super) fn last_level_ranges(&self, files_max: usize) -> Vec<(&[u8], &[u8])> {
        let files = self.at(self.last_level());
        let mut files: Vec<_> = files
            .map(|f| (key(&f.start_key), key(&f.end_key)))
            .collect();
        files.sort_unstable();
        let chunks = files.chunks(files_max);
        chunks
            .map(|chunk| (chunk[0].0, chunk[chunk.len() - 1].1))
            .collect()
    }

    /// The key ranges of the last level's files that overlap `range`, without the files whose
    /// numbers are in `except`. Neighbouring files share a range.
    pub(super) fn last_level_runs(
        &self,
        range: Option<(&[u8], &[u8])>,
        except: &BTreeSet<u64>,
    ) -> Vec<(&[u8], &[u8])> {
        let files = self.at(self.last_level()).map(|file| {
            let is_wanted = number_of(file).is_none_or(|number| !except.contains(&number));
            (key(&file.start_key), key(&file.end_key), is_wanted)
        });
        let mut files: Vec<_> = files
            .filter(|(first, last, _)| range.is_none_or(|(from, to)| *first <= to && from <= *last))
            .collect();
        files.sort_unstable();
        let runs = files.chunk_by(|a, b| a.2 == b.2).filter(|run| run[0].2);
        runs.map(|run| (run[0].0, run[run.len() - 1].1)).collect()
    }

    pub(super) fn has_file(&self, number: u64) -> bool {
        self.0.iter().any(|file| number_of(file) == Some(number))
    }

    /// The size of the largest file of the last level, which is about the target file size.
    pub(super) fn file_bytes(&self) -> u64 {
        let sizes = self.at(self.last_level()).map(|file| file.size as u64);
        sizes.max().unwrap_or(0)
    }

    /// About the most that one compaction job writes before it deletes its inputs, given the bytes
    /// that are known to be dead. A job merges level 0 with the base level, or else a few files.
    pub(super) fn job_bytes(&self, garbage: u64) -> u64 {
        let newest: u64 = self.at(Some(0)).map(|file| file.size as u64).sum();
        let first = newest + BASE_LEVEL_FILES * self.file_bytes();
        let other = (JOB_FILES + 1) * self.file_bytes();
        first.max(other).min(self.bytes().saturating_sub(garbage))
    }

    fn at(&self, level: Option<i32>) -> impl Iterator<Item = &LiveFile> {
        self.0.iter().filter(move |file| Some(file.level) == level)
    }
}

impl BlobFile {
    pub(super) fn live(self) -> u64 {
        self.bytes.saturating_sub(self.garbage)
    }
}

impl RocksStore {
    pub(super) fn tables(&self, family: Family) -> Tables {
        let mut files = self.db.live_files().unwrap_or_default();
        files.retain(|file| file.column_family_name == name_of(family));
        Tables(files)
    }

    /// The numbers of the SST files that a compaction wrote with nothing below them, so that they
    /// hold no tombstone and no hidden entry. RocksDB sets all their sequence numbers to 0.
    pub(super) fn merged_tables(&self, family: Family) -> BTreeSet<u64> {
        // A line starts with `NUMBER:BYTES[LOWEST .. HIGHEST]`.
        let parse = |line: &str| {
            let (number, rest) = line.trim_start().split_once(':')?;
            let (_, sequences) = rest.split_once('[')?;
            let is_merged = sequences.starts_with("0 .. 0]");
            number.parse().ok().filter(|_| is_merged)
        };
        let text = self.text(family, "rocksdb.sstables");
        text.lines().filter_map(parse).collect()
    }

    /// The blob files, oldest first. The C API offers their metadata only as text.
    pub(super) fn blob_files(&self, family: Family) -> Vec<BlobFile> {
        let parse = |line| {
            Some(BlobFile {
                number: number_after(line, "blob_file_number: ")?,
                bytes: number_after(line, "total_blob_bytes: ")?,
                garbage: number_after(line, "garbage_blob_bytes: ")?,
            })
        };
        let text = self.text(family, "rocksdb.sstables");
        text.lines().filter_map(parse).collect()
    }

    /// The compression of a blob file, which only its header records. `None` if that is unreadable.
    pub(super) fn compression_of(&self, file: BlobFile) -> Option<Compression> {
        let path = self.db.path().join(format!("{:06}.blob", file.number));
        let mut header = [0; BLOB_COMPRESSION_AT + 1];
        std::fs::File::open(path)
            .ok()?
            .read_exact(&mut header)
            .ok()?;
        [Compression::None, Compression::Lz4, Compression::Zstd]
            .into_iter()
            .find(|one| compression_type(*one) as u8 == header[BLOB_COMPRESSION_AT])
    }

    /// The total length of the store's files whose names end with `suffix`.
    pub(super) fn file_bytes(&self, suffix: &str) -> u64 {
        let files = std::fs::read_dir(self.db.path())
            .into_iter()
            .flatten()
            .flatten();
        let files = files.filter(|file| file.file_name().to_string_lossy().ends_with(suffix));
        files
            .filter_map(|file| Some(file.metadata().ok()?.len()))
            .sum()
    }

    fn text(&self, family: Family, property: &str) -> String {
        let found = self.db.property_value_cf(self.family(family), property);
        found.ok().flatten().unwrap_or_default()
    }
}

fn key(key: &Option<Vec<u8>>) -> &[u8] {
    key.as_deref().unwrap_or_default()
}

fn number_of(file: &LiveFile) -> Option<u64> {
    number_after(&file.name, "/")
}

fn number_after(text: &str, label: &str) -> Option<u64> {
    let (_, rest) = text.split_once(label)?;
    rest.split(|c: char| !c.is_ascii_digit())
        .next()?
        .parse()
        .ok()
}

/// The offset in RocksDB's `BlobLogHeader`: after a magic number, a version, a family and flags.
const BLOB_COMPRESSION_AT: usize = 13;
