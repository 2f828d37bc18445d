//! The plan on which the shards of a backup agree, without a coordinator.
//!
//! The first shard to arrive creates `shards-1.json`. If the backup goes stale, the first to notice
//! creates `shards-2.json`, and so on. Only the shards of the newest plan count.
//!
//! Some servers ignore conditional writes, so shards that start together may replace each other's
//! plan. That is harmless, because those plans have the same ID.

use super::complete::{Backup, Stored};
use super::manifest::{Header, Sha256, VERSION_SPLIT, load, seal};
use super::receipts::{self, is_stale, occupied};
use super::span::{SHARDS_MAX, Shard};
use super::store::Store;
use super::{CLOCK_SKEW_MS, Selection};
use crate::failure::Failure;
use serde::{Deserialize, Serialize};

pub(super) struct Plan {
    generation: u32,
    pub(super) sha256: Sha256,
    pub(super) terms: Terms,
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Terms {
    #[serde(flatten)]
    pub(super) header: Header,
    pub(super) shards: u16,
    pub(super) selection: Selection,
    /// The numbers of the buckets. A shard omits a bucket only if it has been deleted.
    pub(super) buckets: Vec<u32>,
}

impl Plan {
    pub(super) async fn newest(root: &Store) -> Result<Option<Self>, Failure> {
        let mut newest = None;
        for generation in 1.. {
            let Some((sha256, terms)) = load::<Terms>(root, &file(generation)).await? else {
                break;
            };
            if !(1..=SHARDS_MAX).contains(&terms.shards) {
                return Err(root.corrupt(&file(generation), "its number of shards is invalid"));
            }
            newest = Some(Self {
                generation,
                sha256,
                terms,
            });
        }
        Ok(newest)
    }

    /// The current plan, which is created with these terms if there is none or it is stale.
    pub(super) async fn join(
        root: &Store,
        terms: &Terms,
        resumes_stale: bool,
    ) -> Result<Self, Failure> {
        let due = match Self::newest(root).await? {
            None => root.is_empty().await?.then_some(1),
            Some(plan) if !plan.terms.header.has_cluster_of(&terms.header) => None,
            Some(plan) if !plan.is_stale(root).await? => None,
            Some(_) if is_complete(root).await? => {
                return Err(occupied(root, "already holds a backup"));
            }
            Some(plan) => (!resumes_stale).then_some(plan.generation + 1),
        };
        if let Some(generation) = due {
            let (_, bytes) = seal(VERSION_SPLIT, &terms.identified(root, generation)?)?;
            root.try_create(&file(generation), bytes.into()).await?;
        }
        // The files or the progress seen above may be those of a shard that has made a new plan.
        match Self::newest(root).await? {
            Some(plan) if plan.terms.header.has_cluster_of(&terms.header) => Ok(plan),
            Some(_) => Err(occupied(root, "holds a backup of another cluster")),
            None => Err(occupied(root, "is not empty")),
        }
    }

    /// Whether it supersedes a stale plan.
    pub(super) fn is_restarted(&self) -> bool {
        self.generation > 1
    }

    /// Whether a manifest or `started.json` with this header is that of the plan's shard.
    pub(super) fn includes(&self, shard: Shard, header: &Header) -> bool {
        let own = &self.terms.header;
        let is_equivalent = own.plan_id.is_some()
            && header.plan_id == own.plan_id
            && header.started_at_ms.abs_diff(own.started_at_ms) < CLOCK_SKEW_MS;
        header.shard == Some(shard) && (header.plan.as_ref() == Some(&self.sha256) || is_equivalent)
    }

    /// The time of the latest progress of any shard, or the first such time that is `enough`.
    pub(super) async fn progress_ms(
        &self,
        root: &Store,
        enough: fn(u64) -> bool,
    ) -> Result<u64, Failure> {
        let mut latest = self.terms.header.started_at_ms;
        for shard in Shard::all(self.terms.shards) {
            if enough(latest) {
                break;
            }
            if let Some(store) = root.child(&shard.directory())? {
                latest = latest.max(receipts::progress_ms(&store).await?);
            }
        }
        Ok(latest)
    }

    async fn is_stale(&self, root: &Store) -> Result<bool, Failure> {
        let latest = self.progress_ms(root, |at_ms| !is_stale(at_ms)).await?;
        Ok(is_stale(latest))
    }
}

impl Terms {
    /// These terms with their ID, as a plan for this location.
    fn identified(&self, root: &Store, generation: u32) -> Result<Self, Failure> {
        let mut terms = self.clone();
        terms.header.started_at_ms = 0;
        // The name, because machines may mount the directory at different paths.
        let name = root.location.split().ok().map(|(_, name)| name);
        terms.header.plan_id = Some(seal(VERSION_SPLIT, &(name, generation, &terms))?.0);
        terms.header.started_at_ms = self.header.started_at_ms;
        Ok(terms)
    }
}

pub(super) async fn is_complete(root: &Store) -> Result<bool, Failure> {
    let stored = Backup::find(root, |_| false).await?;
    Ok(matches!(stored, Stored::Complete(_)))
}

pub(super) fn file(generation: u32) -> String {
    format!("shards-{generation}.json")
}

pub(super) fn is_file(name: &str) -> bool {
    let number = name
        .strip_prefix("shards-")
        .and_then(|rest| rest.strip_suffix(".json"));
    number.is_some_and(|number| number.parse::<u32>().is_ok())
}
