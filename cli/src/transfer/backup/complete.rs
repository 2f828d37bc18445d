//! A complete backup as one whole, with all of its shards and its base.

use super::chunk::{Chunk, Listed, Record};
use super::damage::{Damage, Fault};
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
    /// Without its chunks. It is needed only to read the chunks, as is the key.
    base: Option<Box<Self>>,
    key: Option<Key>,
}

/// A file that a backup needs.
pub(super) struct Needed<'a> {
    /// The backup itself, or its base.
    pub(super) holder: &'a Backup,
    shard: Option<Shard>,
    pub(super) listed: Listed,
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
        backup.open_base().await?;
        Ok(backup)
    }

    /// Finds the base, so that the chunks that are kept from it can be read.
    pub(super) async fn open_base(&mut self) -> Result<(), Failure> {
        if let Some(name) = &self.contents.header.base {
            self.base = Some(Box::new(Self::base(&self.root()?, name, |_| false).await?));
        }
        Ok(())
    }

    /// The location of the whole backup, even if this is a shard of it.
    pub(super) fn root(&self) -> Result<Location, Failure> {
        match self.contents.header.shard {
            Some(_) => Ok(self.location.split()?.0),
            None => Ok(self.location.clone()),
        }
    }

    pub(super) fn with_base(&self) -> impl Iterator<Item = &Self> {
        std::iter::once(self).chain(self.base.as_deref())
    }

    pub(super) fn chunks(&self) -> impl Iterator<Item = &Chunk> {
        self.contents.buckets.iter().flat_map(|one| &one.chunks)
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
        let location = of.sibling(&base.name)?;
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
            contents.selection = plan.terms.selection.clone();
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
    /// returns none. Damage is recorded.
    pub(crate) async fn records(
        &self,
        policy: &Policy,
        chunk: &Chunk,
    ) -> Result<Vec<Record>, Failure> {
        match self.decode(policy, chunk).await {
            Ok(records) => Ok(records),
            Err(fault) => Err(fault.recorded().await),
        }
    }

    async fn decode(&self, policy: &Policy, chunk: &Chunk) -> Result<Vec<Record>, Fault> {
        let data = self.data_file(chunk);
        let stored = data.read(policy).await?;
        let mut bitmap = None;
        if let Some(kept) = &chunk.kept
            && let Some(listed) = kept.file()
        {
            let file = self.own_file(chunk, listed);
            bitmap = Some((kept, file.read(policy).await?, file));
        }
        if self.is_locked() {
            return Ok(Vec::new());
        }
        let (entry, mode, key) = (chunk.clone(), policy.mode, self.key.clone());
        let records = compute(move || entry.decode(stored, mode, key.as_ref())).await?;
        let records = records.map_err(|why| data.corrupt(policy, &why))?;
        let Some((kept, bitmap, file)) = bitmap else {
            return Ok(records);
        };
        (kept.select(&bitmap, records)).map_err(|why| file.corrupt(policy, &why))
    }

    /// The tags of a chunk, if it has any and they are intact.
    pub(super) async fn tags(&self, policy: &Policy, chunk: &Chunk) -> Result<Bytes, Fault> {
        match chunk.tags_file() {
            Some(listed) => self.own_file(chunk, listed).read(policy).await,
            None => Ok(Bytes::new()),
        }
    }

    /// All files that verification reads for a chunk.
    pub(super) fn files<'a>(&'a self, chunk: &'a Chunk) -> impl Iterator<Item = Needed<'a>> {
        let own = chunk.own_files().into_iter();
        let of_base = chunk.kept.as_ref().map(|_| self.data_file(chunk));
        (own.map(|listed| self.own_file(chunk, listed))).chain(of_base)
    }

    pub(super) fn data_file(&self, chunk: &Chunk) -> Needed<'_> {
        match self.base.as_ref().filter(|_| chunk.kept.is_some()) {
            Some(base) => Needed {
                holder: base,
                shard: base.shards.map(|count| Shard::at(chunk.position(), count)),
                listed: chunk.file(),
            },
            None => self.own_file(chunk, chunk.file()),
        }
    }

    fn own_file(&self, chunk: &Chunk, listed: Listed) -> Needed<'_> {
        // In a backup that was just written, a kept chunk still names its shard in the base.
        let is_joined = self.shards.is_some() && self.contents.header.shard.is_none();
        Needed {
            holder: self,
            shard: chunk.shard.filter(|_| is_joined),
            listed,
        }
    }
}

impl Needed<'_> {
    /// The location of the manifest that is beside the file.
    pub(super) fn directory(&self) -> Result<Location, Failure> {
        match self.shard {
            Some(shard) => self.holder.location.child(&shard.directory()),
            None => Ok(self.holder.location.clone()),
        }
    }

    pub(super) fn damage(&self) -> Result<Damage, Failure> {
        Ok(Damage {
            backup: self.holder.root()?,
            file: self.listed.sha256.clone(),
        })
    }

    /// The contents, if they have the listed length and checksum.
    async fn read(&self, policy: &Policy) -> Result<Bytes, Fault> {
        let corrupt = |why: &str| self.corrupt(policy, why);
        let Listed { name, bytes, .. } = &self.listed;
        let stored = Store::open(self.directory()?)?.fetch(name, *bytes).await?;
        let stored = stored.ok_or_else(|| corrupt("the file is missing"))?;
        let stored = stored.map_err(|why| corrupt(&why))?;
        if stored.len() as u64 != *bytes {
            let why = format!("it has {} bytes instead of {bytes}", stored.len());
            return Err(corrupt(&why));
        }
        let copy = stored.clone();
        if compute(move || Sha256::of(&copy)).await? != self.listed.sha256 {
            return Err(corrupt(CHECKSUM_MISMATCH));
        }
        Ok(stored)
    }

    fn corrupt(&self, policy: &Policy, why: &str) -> Fault {
        let file = format!("{} of bucket {}", self.listed.name, policy.name);
        let directory = self.directory();
        Fault {
            failure: Box::new(
                directory.map_or_else(|failure| failure, |at| at.corrupt(&file, why)),
            ),
            damage: self.damage().ok(),
        }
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
