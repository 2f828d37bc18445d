//! Remembers the files that verification has found corrupt or missing.
//!
//! The marker of a file is an empty file at the top of the backup that holds it. It needs no free
//! block, and shards write theirs without coordination. Success is not recorded.

use super::chunk::{Chunk, Listed};
use super::complete::Backup;
use super::location::Location;
use super::manifest::Sha256;
use super::store::Store;
use crate::failure::Failure;
use bytes::Bytes;
use std::collections::{HashMap, HashSet};

/// The failure to read a chunk.
pub(super) struct Fault {
    pub(super) failure: Box<Failure>,
    /// `None` if the file may be intact, as after a network error.
    pub(super) damage: Option<Damage>,
}

/// A corrupt or missing file.
pub(super) struct Damage {
    pub(super) backup: Location,
    pub(super) file: Sha256,
}

impl Fault {
    /// Records the damage, if there is any and the backup is writable.
    pub(super) async fn recorded(self) -> Failure {
        if let Some(damage) = self.damage {
            damage.record().await.ok();
        }
        *self.failure
    }
}

impl From<Failure> for Fault {
    fn from(failure: Failure) -> Self {
        Self {
            failure: Box::new(failure),
            damage: None,
        }
    }
}

impl Damage {
    pub(super) async fn record(self) -> Result<(), Failure> {
        let store = Store::open(self.backup)?;
        store.write(&marker(&self.file), Bytes::new()).await
    }
}

/// The checksums of the files of the backup at this location that are recorded as damaged.
pub(super) async fn recorded(backup: &Location) -> Result<HashSet<Sha256>, Failure> {
    let Some(store) = Store::find(backup.clone())? else {
        return Ok(HashSet::new());
    };
    let mut damaged = HashSet::new();
    for name in store.children().await?.files {
        // A listing may still show a marker that has been deleted.
        if let Some(file) = marked(&name)
            && store.size(&name).await?.is_some()
        {
            damaged.insert(file);
        }
    }
    Ok(damaged)
}

/// Whether a backup needs a file that is recorded as damaged, its own or its base's.
pub(super) async fn is_recorded(backup: &Backup) -> Result<bool, Failure> {
    let own = recorded(&backup.location).await?;
    let of_base = match &backup.contents.header.base {
        Some(base) => recorded(&backup.location.sibling(&base.name)?).await?,
        None => HashSet::new(),
    };
    Ok(backup.chunks().any(|chunk| {
        let mut files = chunk.own_files().into_iter();
        files.any(|file| own.contains(&file.sha256))
            || chunk.kept.is_some() && of_base.contains(&chunk.sha256)
    }))
}

/// Forgets the damage of chunks that have passed verification.
pub(super) async fn forget(backup: &Backup, chunks: &[&Chunk]) -> Result<(), Failure> {
    for holder in backup.with_base() {
        let root = holder.root()?;
        let damaged = recorded(&root).await?;
        let files = chunks.iter().flat_map(|chunk| backup.files(chunk));
        let files = files.filter(|file| file.holder.sha256 == holder.sha256);
        let repaired = files.filter(|file| damaged.contains(&file.listed.sha256));
        let markers = repaired.map(|file| marker(&file.listed.sha256)).collect();
        Store::open(root)?.delete(markers).await?;
    }
    Ok(())
}

/// A file that a backup needs, and that is missing or has another length.
pub(super) async fn find_missing(backup: &Backup) -> Result<Option<Damage>, Failure> {
    let mut directories: HashMap<_, Vec<_>> = HashMap::new();
    for file in backup.chunks().flat_map(|chunk| backup.files(chunk)) {
        let directory = file.directory()?.to_string();
        directories.entry(directory).or_default().push(file);
    }
    for files in directories.values() {
        let Some(store) = Store::find(files[0].directory()?)? else {
            return files[0].damage().map(Some);
        };
        let lengths = store.lengths().await?;
        for file in files {
            let Listed { name, bytes, .. } = &file.listed;
            // Some servers list a new object only after a while.
            if lengths.get(name) != Some(bytes) && store.size(name).await? != Some(*bytes) {
                return file.damage().map(Some);
            }
        }
    }
    Ok(None)
}

/// The checksum that a marker with this name refers to.
pub(super) fn marked(name: &str) -> Option<Sha256> {
    name.strip_prefix(PREFIX)?.to_owned().try_into().ok()
}

fn marker(file: &Sha256) -> String {
    format!("{PREFIX}{file}")
}

const PREFIX: &str = "corrupt-";
