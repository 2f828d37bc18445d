//! What a differential backup needs to know about the records of its base.
//!
//! A full backup stores a tag for each record. A differential backup that finds the same tag keeps
//! the base's record, and saves every other key itself. A deleted key is neither kept nor saved.

use super::chunk::{COMPRESSION_LEVEL, Chunk, File, Listed, Record};
use super::manifest::Sha256;
use annulet::ScanEntry;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;

/// Tags are not encrypted. They reveal no key, because each covers the random ID of its writer.
pub(crate) type Tag = [u8; TAG_BYTES];

/// The records of a base's chunk that belong to a differential backup.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Kept {
    pub(super) keys: u64,
    /// The checksum of the bitmap's file. `None` if all records are kept.
    pub(super) bitmap: Option<Sha256>,
    /// The length of that file.
    pub(super) stored_bytes: u64,
}

/// One bit for each record of a chunk, starting with the lowest bit of the first byte.
#[derive(Default)]
pub(super) struct Bitmap(Vec<u8>);

pub(crate) fn tag(entry: &ScanEntry) -> Tag {
    let mut digest = ring::digest::Context::new(&ring::digest::SHA256);
    digest.update(&(entry.key.len() as u32).to_be_bytes());
    digest.update(&entry.key);
    digest.update(&entry.expires_at_ms.unwrap_or(0).to_be_bytes());
    digest.update(entry.revision());
    let digest = digest.finish();
    std::array::from_fn(|index| digest.as_ref()[index])
}

/// The position of each tag in a file of tags.
pub(super) fn positions(file: &[u8]) -> HashMap<Tag, usize> {
    let (tags, _) = file.as_chunks();
    tags.iter().copied().zip(0..).collect()
}

impl Bitmap {
    pub(super) fn set(&mut self, position: usize) {
        self.0.resize(self.0.len().max(position / 8 + 1), 0);
        self.0[position / 8] |= 1 << (position % 8);
    }

    fn count(&self) -> u64 {
        self.0.iter().map(|byte| u64::from(byte.count_ones())).sum()
    }

    /// The manifest entry for the kept records of `base`, if there are any, and its file.
    pub(super) fn finish(self, base: &Chunk) -> Result<(Option<Chunk>, Option<File>), String> {
        let mut kept = Kept {
            keys: self.count(),
            bitmap: None,
            stored_bytes: 0,
        };
        let mut file = None;
        if kept.keys == 0 {
            return Ok((None, None));
        } else if kept.keys < base.keys {
            let stored = zstd::bulk::compress(&self.0, COMPRESSION_LEVEL);
            let stored = stored.map_err(|error| error.to_string())?;
            kept.bitmap = Some(Sha256::of(&stored));
            kept.stored_bytes = stored.len() as u64;
            file = kept.file().map(|file| (file.name, stored.into()));
        }
        let chunk = Chunk {
            kept: Some(kept),
            tags: None,
            ..base.clone()
        };
        Ok((Some(chunk), file))
    }
}

impl Kept {
    pub(super) fn file(&self) -> Option<Listed> {
        self.bitmap.clone().map(|sha256| Listed {
            name: format!("{KEEP}/{sha256}.zst"),
            sha256,
            bytes: self.stored_bytes,
        })
    }

    /// The records of a whole chunk that the bitmap in this file keeps.
    pub(super) fn select(&self, file: &[u8], records: Vec<Record>) -> Result<Vec<Record>, String> {
        let bitmap = zstd::bulk::decompress(file, records.len().div_ceil(8));
        let bitmap = bitmap.map_err(|error| format!("decompression failed: {error}"))?;
        let bits = (bitmap.iter()).flat_map(|byte| (0..8).map(move |bit| byte >> bit & 1 == 1));
        let kept = records.into_iter().zip(bits).filter(|(_, bit)| *bit);
        let kept: Vec<_> = kept.map(|(record, _)| record).collect();
        if kept.len() as u64 != self.keys {
            return Err("its bits do not match the manifest".into());
        }
        Ok(kept)
    }
}

pub(super) const TAG_BYTES: usize = 16;
/// The directories of the tags and of the bitmaps.
pub(super) const TAGS: &str = "tags";
pub(super) const KEEP: &str = "keep";
