//! `annulet backup list`: finds the backups directly within a directory or an S3 prefix.

use super::complete::{Backup, Stored};
use super::manifest::{
    Header, MANIFEST, MANIFEST_BYTES_MAX, STARTED, SavedBucket, Sha256, is_sealed, load, unseal,
};
use super::plan::{self, Plan};
use super::store::Store;
use super::{CLOCK_SKEW_MS, Selection, damage, metrics, now_ms, receipts, timestamp};
use crate::failure::Failure;
use crate::output;
use crate::transfer::restore::JOURNAL_PREFIX;
use indicatif::BinaryBytes;
use serde_json::{Value, json};

#[derive(Clone, Debug, Default)]
pub(super) struct Entry {
    pub(super) name: String,
    pub(super) state: State,
    pub(super) header: Header,
    pub(super) shards: Option<u16>,
    /// When it finished, or last made progress.
    pub(super) changed_at_ms: u64,
    /// This field and the following are set once it has finished.
    pub(super) sha256: Option<Sha256>,
    pub(super) selection: Selection,
    pub(super) buckets: Vec<String>,
    pub(super) keys: u64,
    pub(super) stored_bytes: u64,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) enum State {
    #[default]
    Complete,
    Unfinished,
    MissingBase,
    /// It needs a file that has failed verification.
    Corrupt,
    /// Pruning has begun to delete it.
    Deleting,
    /// S3 has moved its metadata to an archive, such as Glacier.
    Archived,
    /// With the reason.
    Unreadable(String),
}

/// The backups within `root`, the oldest first.
pub(super) async fn read(root: &Store) -> Result<Vec<Entry>, Failure> {
    let mut entries = Vec::new();
    for name in root.children().await?.directories {
        let entry = inspect(root, &name).await.unwrap_or_else(|failure| {
            Some(Entry {
                state: if failure.is_archived() {
                    State::Archived
                } else {
                    State::Unreadable(failure.to_string())
                },
                ..Entry::default()
            })
        });
        entries.extend(entry.map(|entry| Entry { name, ..entry }));
    }
    for index in 0..entries.len() {
        let entry = &entries[index];
        let Some(base) = entry.header.base.as_ref().filter(|_| entry.is_whole()) else {
            continue;
        };
        entries[index].state = match entries.iter().find(|other| other.name == base.name) {
            Some(found) if found.sha256.as_ref() == Some(&base.sha256) => continue,
            Some(found) if found.is_unreadable() => found.state.clone(),
            Some(_) | None => State::MissingBase,
        };
    }
    entries.sort_by_cached_key(|entry| (entry.header.started_at_ms, entry.name.clone()));
    Ok(entries)
}

/// The header of the backup in `store`, complete or not. `None` if the files are not ours.
pub(super) async fn header(store: &Store) -> Result<Option<Header>, Failure> {
    // In this order, a backup that completes meanwhile is not missed.
    for file in [STARTED, MANIFEST, &plan::file(1)] {
        let bytes = store.read(file, MANIFEST_BYTES_MAX).await?;
        let Some(bytes) = bytes.filter(|bytes| is_sealed(bytes)) else {
            continue;
        };
        if plan::is_file(file) {
            return Ok(Plan::newest(store).await?.map(|plan| plan.terms.header));
        }
        return match unseal(&bytes) {
            Ok((_, header)) => Ok(Some(header)),
            // This fails too, and explains why.
            Err(_) => Ok(load(store, file).await?.map(|(_, header)| header)),
        };
    }
    Ok(None)
}

async fn inspect(root: &Store, name: &str) -> Result<Option<Entry>, Failure> {
    let Some(store) = root.child(name)? else {
        return Ok(None);
    };
    let Some(header) = header(&store).await? else {
        let marker = store.read(DELETING, MANIFEST_BYTES_MAX).await?;
        let marker = unseal(&marker.unwrap_or_default()).ok();
        return Ok(marker.map(|(_, header)| Entry {
            state: State::Deleting,
            header,
            ..Entry::default()
        }));
    };
    if header.shard.is_some() {
        return Ok(None);
    }
    if let Stored::Complete(backup) = Backup::find(&store, |_| true).await? {
        let buckets = &backup.contents.buckets;
        let is_corrupt = damage::is_recorded(&backup).await?;
        return Ok(Some(Entry {
            state: if is_corrupt {
                State::Corrupt
            } else {
                State::Complete
            },
            selection: backup.contents.selection.clone(),
            header: backup.contents.header.clone(),
            shards: backup.shards,
            changed_at_ms: backup.contents.finished_at_ms,
            sha256: Some(backup.sha256.clone()),
            buckets: buckets.iter().map(|one| one.policy.name.clone()).collect(),
            keys: buckets.iter().map(SavedBucket::keys).sum(),
            stored_bytes: buckets.iter().map(SavedBucket::stored_bytes).sum(),
            ..Entry::default()
        }));
    }
    let plan = Plan::newest(&store).await?;
    let changed_at_ms = match &plan {
        Some(plan) => plan.progress_ms(&store, |_| false).await?,
        None => receipts::progress_ms(&store).await?,
    };
    Ok(Some(Entry {
        state: State::Unfinished,
        header,
        shards: plan.map(|plan| plan.terms.shards),
        changed_at_ms,
        ..Entry::default()
    }))
}

impl Entry {
    pub(super) fn shown_name(&self) -> String {
        output::readable(self.name.as_bytes())
    }

    /// Whether all of its manifests exist, and those of its base.
    pub(super) fn is_whole(&self) -> bool {
        matches!(self.state, State::Complete | State::Corrupt)
    }

    pub(super) fn is_unreadable(&self) -> bool {
        matches!(self.state, State::Archived | State::Unreadable(_))
    }

    /// Whether its writer's clock was ahead, or ours is behind.
    pub(super) fn is_future(&self, now_ms: u64) -> bool {
        self.header.started_at_ms > now_ms.saturating_add(CLOCK_SKEW_MS)
    }

    /// Its buckets, without the journals of restores, which exist only for a while.
    pub(super) fn lasting_buckets(&self) -> impl Iterator<Item = &String> {
        (self.buckets.iter()).filter(|name| !name.starts_with(JOURNAL_PREFIX))
    }

    pub(super) fn warning(&self) -> Option<String> {
        let name = self.shown_name();
        match &self.state {
            State::Unreadable(why) => Some(format!("{name} cannot be read: {why}")),
            State::Archived => Some(format!(
                "{name} cannot be read, because S3 has archived its metadata or that of its base"
            )),
            State::Corrupt => Some(format!(
                "{name} needs a file that is corrupt or missing; `annulet backup verify` names it"
            )),
            State::Complete if self.is_future(now_ms()) => Some(format!(
                "{name} is dated in the future, so it does not count; check the clocks"
            )),
            State::Complete | State::Unfinished | State::MissingBase | State::Deleting => None,
        }
    }

    fn state_name(&self) -> &'static str {
        match self.state {
            State::Complete => "complete",
            State::Unfinished => "unfinished",
            State::MissingBase => "missing_base",
            State::Corrupt => "corrupt",
            State::Deleting => "deleting",
            State::Archived => "archived",
            State::Unreadable(_) => "unreadable",
        }
    }

    fn to_json(&self) -> Value {
        let header = &self.header;
        let is_known = header.started_at_ms > 0;
        json!({
            "name": self.name,
            "state": self.state_name(),
            "cluster": is_known.then_some(&header.cluster),
            "started_at_ms": is_known.then_some(header.started_at_ms),
            "finished_at_ms": self.sha256.as_ref().map(|_| self.changed_at_ms),
            "sha256": self.sha256,
            "base": header.base.as_ref().map(|base| &base.name),
            "encrypted": !header.recipients.is_empty(),
            "shards": self.shards,
            "buckets": self.buckets,
            "keys": self.keys,
            "stored_bytes": self.stored_bytes,
        })
    }

    fn row(&self) -> Vec<String> {
        let header = &self.header;
        let shown = |text: &String| output::readable(text.as_bytes());
        let is_known = header.started_at_ms > 0;
        let cells = [
            Some(self.shown_name()),
            Some(self.state_name().to_owned()),
            is_known.then(|| timestamp(header.started_at_ms)),
            is_known.then(|| format!("{:.8}", shown(&header.cluster))),
            header.base.as_ref().map(|base| shown(&base.name)),
            self.shards.map(|count| count.to_string()),
            (!header.recipients.is_empty()).then(|| "yes".to_owned()),
            self.sha256.as_ref().map(|_| self.keys.to_string()),
            (self.sha256.as_ref()).map(|_| BinaryBytes(self.stored_bytes).to_string()),
        ];
        cells
            .map(|cell| cell.unwrap_or_else(|| "-".into()))
            .to_vec()
    }
}

pub(super) async fn list(root: &Store, as_metrics: bool, json: bool) -> Result<(), Failure> {
    let entries = read(root).await?;
    let warnings: Vec<_> = entries.iter().filter_map(Entry::warning).collect();
    if json {
        let backups: Vec<_> = entries.iter().map(Entry::to_json).collect();
        let location = root.to_string();
        return output::json(
            &json!({ "location": location, "backups": backups, "warnings": warnings }),
        );
    }
    warnings.iter().for_each(|warning| output::warning(warning));
    if as_metrics {
        return output::line(&metrics::exposition(&root.to_string(), &entries, now_ms()));
    }
    if entries.is_empty() {
        return output::line(&format!("{root} holds no backups"));
    }
    let heading = [
        "NAME",
        "STATE",
        "STARTED",
        "CLUSTER",
        "BASE",
        "SHARDS",
        "ENCRYPTED",
        "KEYS",
        "STORED",
    ];
    let mut rows = vec![heading.map(str::to_owned).to_vec()];
    rows.extend(entries.iter().map(Entry::row));
    output::table(&rows)
}

/// Marks the remains of a backup as ours, from the deletion of its manifest to the end.
pub(super) const DELETING: &str = "deleting.json";
