//! Chooses the base of a differential backup.

use super::chunk::Chunk;
use super::complete::{Backup, Stored};
use super::location::Location;
use super::manifest::{BaseName, Header, Policy};
use super::span::Span;
use super::store::Store;
use super::{catalog, damage};
use crate::failure::Failure;
use std::collections::HashMap;
use std::time::Duration;

/// A full backup, with only those chunks that overlap the span that is being saved.
pub(super) struct Base {
    pub(super) name: BaseName,
    pub(super) backup: Backup,
}

impl Base {
    /// The base that the user has named, if it suits a backup with this header.
    pub(super) async fn named(
        base: Location,
        destination: &Location,
        header: &Header,
        span: Span,
    ) -> Result<Self, Failure> {
        let refuse = |why: &str| {
            Failure::usage(format!("{base} cannot be the base, because it {why}"))
                .advise("choose another base, or take a full backup by omitting --base")
        };
        let (parent, name) = base.split()?;
        // Pruning sees only the backups of one directory, and must see what depends on a base.
        if parent.to_string() != destination.split()?.0.to_string() {
            return Err(refuse(&format!(
                "is not in the same directory as {destination}"
            )));
        }
        let backup = Backup::read(&Store::open(base.clone())?, overlapping(span)).await?;
        if !damage::recorded(&base).await?.is_empty() {
            return Err(refuse("has failed verification"));
        }
        match unsuitable(&backup.contents.header, header) {
            Some(why) => Err(refuse(why)),
            None => Ok(Self::new(name, backup)),
        }
    }

    /// The newest suitable backup beside the destination, unless a full backup is due. Its
    /// selection must include all of the `buckets`.
    pub(super) async fn newest(
        destination: &Location,
        header: &Header,
        buckets: &[&str],
        full_every: Duration,
        span: Span,
    ) -> Result<Option<Self>, Failure> {
        let Some(root) = Store::find(destination.split()?.0)? else {
            return Ok(None);
        };
        // A job that runs a little earlier than last time must not wait for another day.
        let age_max = full_every - full_every / 50;
        let is_recent = |found: &Header| {
            let age_ms = header.started_at_ms.checked_sub(found.started_at_ms);
            age_ms.is_some_and(|age_ms| Duration::from_millis(age_ms) < age_max)
        };
        let mut candidates = Vec::new();
        for name in root.children().await?.directories {
            // A neighbor that cannot be read must not stop this backup.
            if let Ok(Some(store)) = root.child(&name)
                && let Ok(Some(found)) = catalog::header(&store).await
                && is_recent(&found)
                && unsuitable(&found, header).is_none()
            {
                candidates.push((found.started_at_ms, name, store));
            }
        }
        candidates.sort_by_key(|(started_at_ms, ..)| *started_at_ms);
        for (_, name, store) in candidates.into_iter().rev() {
            if let Ok(Stored::Complete(backup)) = Backup::find(&store, overlapping(span)).await
                && (buckets.iter()).all(|name| backup.contents.selection.includes(name))
                && (damage::recorded(&store.location).await).is_ok_and(|files| files.is_empty())
            {
                return Ok(Some(Self::new(name, *backup)));
            }
        }
        Ok(None)
    }

    /// The base that an earlier run or another shard has chosen.
    pub(super) async fn chosen(
        destination: &Location,
        name: &BaseName,
        span: Span,
    ) -> Result<Self, Failure> {
        let backup = Backup::base(destination, name, overlapping(span)).await?;
        Ok(Self::new(name.name.clone(), backup))
    }

    /// The chunks in ring order, by bucket number. Those of one span keep their saved order.
    pub(super) fn parts(&self) -> HashMap<u32, Vec<(&Policy, &Chunk)>> {
        let buckets = self.backup.contents.buckets.iter();
        let sorted = buckets.filter_map(|saved| {
            let mut parts: Vec<_> = saved.parts().collect();
            parts.sort_by_key(|(_, chunk)| chunk.position());
            Some((saved.number?, parts))
        });
        sorted.collect()
    }

    fn new(name: String, backup: Backup) -> Self {
        let sha256 = backup.sha256.clone();
        Self {
            name: BaseName { name, sha256 },
            backup,
        }
    }
}

fn overlapping(span: Span) -> impl Fn(&Chunk) -> bool {
    move |chunk| chunk.span.is_some_and(|own| own.overlaps(span))
}

/// Why a backup cannot be the base of one with the `wanted` header.
fn unsuitable(base: &Header, wanted: &Header) -> Option<&'static str> {
    if base.seed.is_none() {
        Some("was written by a release before 0.6.0, and has no tags")
    } else if !base.has_cluster_of(wanted) {
        Some("is of another cluster")
    } else if base.base.is_some() {
        Some("is a differential backup itself")
    } else if base.recipients != wanted.recipients {
        Some("is not encrypted to the same recipients")
    } else {
        None
    }
}
