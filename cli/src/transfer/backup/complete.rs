//! A complete backup as one whole, with all of its shards and its base.

use super::chunk::{Chunk, Listed, Record};
use super::encryption::{IdentityArgs, Key, locked};
use super::location::Location;
use super::manifest::{
    BaseName, CHECKSUM_MISMATCH, Contents, MANIFEST, Manifest, Policy, STARTED, SavedBucket, Sha256,
};
use super::plan::Plan;
use super::span::Shard;
use super::store::Store;
use super::{Selection, compute};
use crate::failure::Failure;
use crate::output;
use bytes::Bytes;
use std::collections::HashMap;

pub(crate) struct Backup {
    pub(crate) location: Location,
    /// It covers every file of the backup, and of its base.
    pub(crate) sha256: Sha256,
    pub(super) contents: Contents,
    pub(super) shards: Option<u16>,
    /// Without its chunks. Only [`Backup::open`] sets this field and the next.
    base: Option<Box<Self>>,
    key: Option<Key>,
}

/// What a location holds.
pub(super) enum Stored {
    Complete(Box<Backup>),
    /// With the error for an attempt to read it.
    Unfinished(Failure),
    Nothing,
}

impl Backup {
    /// Opens a backup to read its chunks: all of them, or those of one shard of the work.
    pub(crate) async fn open(
        location: Location,
        shard: Option<Shard>,
        identity: &IdentityArgs,
    ) -> Result<Self, Failure> {
        let is_ours =
            |chunk: &Chunk| shard.is_none_or(|own| Shard::at(chunk.position(), own.count) == own);
        let mut backup = Self::read(&Store::open(location)?, is_ours).await?;
        backup.key = identity.key(&backup.contents.header.recipients)?;
        if let Some(name) = &backup.contents.header.base {
            backup.base = Some(Box::new(
                Self::base(&backup.location, name, |_| false).await?,
            ));
        }
        Ok(backup)
    }

    /// Reads the manifests, and holds only the `wanted` chunks in memory.
    pub(super) async fn read(
        store: &Store,
        wanted: impl Fn(&Chunk) -> bool,
    ) -> Result<Self, Failure> {
        match Self::find(store, wanted).await? {
            Stored::Complete(backup) => Ok(*backup),
            Stored::Unfinished(failure) => Err(failure),
            Stored::Nothing => Err(Failure::usage(format!(
                "{store} is not a backup: it has no {MANIFEST}"
            ))
            .advise("pass the location that was given to `annulet backup`")),
        }
    }

    /// Reads the base of the backup at this location.
    pub(super) async fn base(
        of: &Location,
        base: &BaseName,
        wanted: impl Fn(&Chunk) -> bool,
    ) -> Result<Self, Failure> {
        let location = of.split()?.0.child(&base.name)?;
        let stored = match Store::find(location.clone())? {
            Some(store) => Self::find(&store, wanted).await?,
            None => Stored::Nothing,
        };
        let why = match stored {
            Stored::Complete(found) if found.sha256 == base.sha256 => return Ok(*found),
            Stored::Complete(_) => "is another backup now",
            Stored::Unfinished(_) => "is incomplete",
            Stored::Nothing => "is missing",
        };
        let location = output::readable(location.to_string().as_bytes());
        Err(
            Failure::failed(format!("the base of {of}, {location}, {why}"))
                .advise("copy the base back beside it, or use another backup"),
        )
    }

    pub(super) async fn find(
        store: &Store,
        wanted: impl Fn(&Chunk) -> bool,
    ) -> Result<Stored, Failure> {
        if let Some(mut manifest) = Manifest::find(store).await? {
            if let Some(shard) = manifest.contents.header.shard {
                return Err(
                    Failure::usage(format!("{store} is only shard {shard} of a backup"))
                        .advise("pass the location that was given to `annulet backup`"),
                );
            }
            for bucket in &mut manifest.contents.buckets {
                bucket.chunks.retain(&wanted);
            }
            return Ok(Stored::Complete(Box::new(Self::of(store, manifest, None))));
        }
        if store.size(STARTED).await?.is_some() {
            return Ok(unfinished(store, ""));
        }
        match Plan::newest(store).await? {
            Some(plan) => Self::join_shards(store, &plan, wanted).await,
            None => Ok(Stored::Nothing),
        }
    }

    pub(super) fn of(store: &Store, manifest: Manifest, shards: Option<u16>) -> Self {
        Self {
            location: store.location.clone(),
            sha256: manifest.sha256,
            contents: manifest.contents,
            shards,
            base: None,
            key: None,
        }
    }

    async fn join_shards(
        root: &Store,
        plan: &Plan,
        wanted: impl Fn(&Chunk) -> bool,
    ) -> Result<Stored, Failure> {
        let mut checksums = String::new();
        let mut whole: Option<Contents> = None;
        for shard in Shard::all(plan.terms.shards) {
            let manifest = match root.child(&shard.directory())? {
                Some(store) => Manifest::find(&store).await?,
                None => None,
            };
            let Some(Manifest {
                sha256,
                mut contents,
            }) = manifest
            else {
                return Ok(unfinished(
                    root,
                    &format!(": shard {shard} is missing or unfinished"),
                ));
            };
            if !plan.includes(shard, &contents.header) {
                let why = format!(": shard {shard} is from another backup, or a stale run");
                return Ok(unfinished(root, &why));
            }
            checksums += &sha256.to_string();
            for bucket in &mut contents.buckets {
                bucket.chunks.retain(&wanted);
                bucket.chunks.shrink_to_fit();
                (bucket.chunks.iter_mut()).for_each(|chunk| chunk.shard = Some(shard));
            }
            whole = Some(match whole {
                Some(whole) => join(whole, contents),
                None => contents,
            });
        }
        Ok(whole.map_or(Stored::Nothing, |mut contents| {
            contents.header = plan.terms.header.clone();
            let sha256 = Sha256::of(checksums.as_bytes());
            let manifest = Manifest { sha256, contents };
            Stored::Complete(Box::new(Self::of(root, manifest, Some(plan.terms.shards))))
        }))
    }

    pub(crate) fn select(&self, selection: &Selection) -> Result<Vec<&SavedBucket>, Failure> {
        selection.apply(
            &self.contents.buckets,
            |bucket| &bucket.policy.name,
            |name| {
                Failure::usage(format!("the backup has no bucket {name}"))
                    .advise("run `annulet backup verify` to list its buckets")
            },
        )
    }

    /// Whether the records are encrypted, and there is no key for them.
    pub(super) fn is_locked(&self) -> bool {
        self.key.is_none() && !self.contents.header.recipients.is_empty()
    }

    pub(crate) fn require_key(&self) -> Result<(), Failure> {
        if self.is_locked() {
            let why = format!("the backup in {} is encrypted", self.location);
            return Err(locked(why, &self.contents.header.recipients));
        }
        Ok(())
    }

    /// The records that a chunk adds to the backup, if its files are intact. A locked backup
    /// returns none.
    pub(crate) async fn records(
        &self,
        policy: &Policy,
        chunk: &Chunk,
    ) -> Result<Vec<Record>, Failure> {
        let own = self.store(chunk.shard)?;
        let holder = match self.base.as_ref().filter(|_| chunk.kept.is_some()) {
            Some(base) => {
                &base.store(base.shards.map(|count| Shard::at(chunk.position(), count)))?
            }
            None => &own,
        };
        let stored = checked(holder, policy, chunk.file()).await?;
        let mut bitmap = None;
        if let Some(kept) = &chunk.kept
            && let Some(file) = kept.file()
        {
            bitmap = Some((kept, file.name.clone(), checked(&own, policy, file).await?));
        }
        if self.is_locked() {
            return Ok(Vec::new());
        }
        let (entry, mode, key) = (chunk.clone(), policy.mode, self.key.clone());
        let records = compute(move || entry.decode(stored, mode, key.as_ref())).await?;
        let records = records.map_err(|why| corrupt(holder, policy, &chunk.file().name, &why))?;
        let Some((kept, name, bitmap)) = bitmap else {
            return Ok(records);
        };
        (kept.select(&bitmap, records)).map_err(|why| corrupt(&own, policy, &name, &why))
    }

    /// The tags of a chunk, if it has any and they are intact.
    pub(super) async fn tags(&self, policy: &Policy, chunk: &Chunk) -> Result<Bytes, Failure> {
        match chunk.tags_file() {
            Some(file) => checked(&self.store(chunk.shard)?, policy, file).await,
            None => Ok(Bytes::new()),
        }
    }

    pub(super) fn store(&self, shard: Option<Shard>) -> Result<Store, Failure> {
        Store::open(match shard {
            Some(shard) => self.location.child(&shard.directory())?,
            None => self.location.clone(),
        })
    }
}

/// Adds a shard. A bucket that any shard lacks was deleted during the backup, and is dropped.
fn join(mut whole: Contents, shard: Contents) -> Contents {
    let buckets = shard.buckets.into_iter();
    let mut chunks: HashMap<_, _> = buckets.map(|one| (one.number, one.chunks)).collect();
    whole.buckets.retain_mut(|bucket| {
        let more = chunks.remove(&bucket.number);
        more.map(|more| bucket.chunks.extend(more)).is_some()
    });
    whole.finished_at_ms = whole.finished_at_ms.max(shard.finished_at_ms);
    whole
}

fn unfinished(store: &Store, detail: &str) -> Stored {
    Stored::Unfinished(
        Failure::failed(format!("the backup in {store} is incomplete{detail}"))
            .advise("finish it with the `annulet backup` command that started it"),
    )
}

/// The contents of a file, if it has the listed length and checksum.
async fn checked(store: &Store, policy: &Policy, file: Listed) -> Result<Bytes, Failure> {
    let corrupt = |why: &str| corrupt(store, policy, &file.name, why);
    let stored = store.read(&file.name, file.bytes).await?;
    let stored = stored.ok_or_else(|| corrupt("the file is missing"))?;
    if stored.len() as u64 != file.bytes {
        return Err(corrupt(&format!(
            "it has {} bytes instead of {}",
            stored.len(),
            file.bytes
        )));
    }
    let copy = stored.clone();
    if compute(move || Sha256::of(&copy)).await? != file.sha256 {
        return Err(corrupt(CHECKSUM_MISMATCH));
    }
    Ok(stored)
}

fn corrupt(store: &Store, policy: &Policy, file: &str, why: &str) -> Failure {
    store.corrupt(&format!("{file} of bucket {}", policy.name), why)
}
