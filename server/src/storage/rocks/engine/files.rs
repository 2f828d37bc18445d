//! What RocksDB reports about the files of a column family.

use crate::storage::rocks::options::{BASE_LEVEL_FILES, JOB_FILES};
use crate::storage::rocks::{RocksStore, name_of};
use annulet_replica::storage::Family;
use rocksdb::LiveFile;
use std::hash::{DefaultHasher, Hash, Hasher};

/// The SST files of a column family.
pub(super) struct Tables(Vec<LiveFile>);

/// The number of entries in SST files, dead ones included.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Counts {
    pub(super) entries: u64,
    /// Point and range tombstones.
    pub(super) deletions: u64,
    pub(super) range_deletions: u64,
}

/// A file of large values. RocksDB learns of its garbage when compaction drops the pointers.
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

    /// The counts of one level, or of all. Those of [`LiveFile`] are loaded lazily, and may be 0.
    pub(super) fn counts(&self, family: Family, level: Option<i32>) -> Counts {
        let at = level
            .map(|level| format!("-at-level{level}"))
            .unwrap_or_default();
        let text = self.text(family, &format!("rocksdb.aggregated-table-properties{at}"));
        let count = |name| number_after(&text, name).unwrap_or(0);
        Counts {
            entries: count("# entries="),
            deletions: count("# deletions="),
            range_deletions: count("# range deletions="),
        }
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

fn number_after(text: &str, label: &str) -> Option<u64> {
    let (_, rest) = text.split_once(label)?;
    rest.split(|c: char| !c.is_ascii_digit())
        .next()?
        .parse()
        .ok()
}
