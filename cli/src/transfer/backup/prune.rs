//! `annulet backup prune`: deletes old backups, whole.

use super::catalog::{self, DELETING, Entry, State};
use super::manifest::{MANIFEST, STARTED, VERSION, seal};
use super::receipts::STALE_MS;
use super::span::Shard;
use super::store::Store;
use super::{now_ms, plan};
use crate::failure::Failure;
use crate::transfer::restore::JOURNAL_PREFIX;
use crate::{output, units};
use clap::Args;
use serde_json::json;
use std::collections::{HashMap, HashSet};
use std::time::Duration;

#[derive(Args, Debug)]
pub(super) struct PruneArgs {
    /// Keep the backups that finished within this time, such as 30d
    #[arg(long, value_name = "D", value_parser = units::duration)]
    pub(super) keep: Option<Duration>,
    /// Also delete old backups that are unfinished, or whose base is missing
    #[arg(long, requires = "keep")]
    unfinished: bool,
    /// Show what would be deleted
    #[arg(long, requires = "keep")]
    dry_run: bool,
}

pub(super) async fn run(root: &Store, args: &PruneArgs, json: bool) -> Result<(), Failure> {
    let keep = args
        .keep
        .ok_or_else(|| Failure::usage("--keep is required, such as --keep 30d"))?;
    let entries = catalog::read(root).await?;
    let keep_ms = u64::try_from(keep.as_millis()).unwrap_or(u64::MAX);
    let reasons = reasons_to_keep(&entries, now_ms(), keep_ms, args.unfinished);
    let decided = || entries.iter().zip(&reasons);
    let doomed = decided().filter(|(_, reason)| reason.is_none());
    let mut doomed: Vec<_> = doomed.map(|(entry, _)| entry).collect();
    // If this is interrupted, no backup is left without its base.
    doomed.sort_by_key(|entry| entry.header.base.is_none());
    for entry in doomed.iter().filter(|_| !args.dry_run) {
        if let Some(store) = root.child(&entry.name)? {
            delete(&store, entry).await?;
        }
    }
    let warnings: Vec<_> = entries.iter().filter_map(Entry::warning).collect();
    if json {
        let kept = decided().filter(|(_, reason)| reason.is_some());
        let kept = kept.map(|(entry, reason)| json!({ "name": entry.name, "reason": reason }));
        return output::json(&json!({
            "location": root.to_string(),
            "dry_run": args.dry_run,
            "deleted": Vec::from_iter(doomed.iter().map(|entry| &entry.name)),
            "kept": Vec::from_iter(kept),
            "warnings": warnings,
        }));
    }
    warnings.iter().for_each(|warning| output::warning(warning));
    let verb = if args.dry_run {
        "would delete"
    } else {
        "deleted"
    };
    let mut rows = vec![vec!["NAME".to_owned(), "ACTION".to_owned()]];
    rows.extend(decided().map(|(entry, reason)| {
        let action = reason.map_or_else(|| verb.to_owned(), |reason| format!("kept: {reason}"));
        vec![entry.shown_name(), action]
    }));
    output::table(&rows)
}

/// For each backup, the reason to keep it, or `None` to delete it. `entries` has the oldest first.
fn reasons_to_keep(
    entries: &[Entry],
    now_ms: u64,
    keep_ms: u64,
    deletes_unfinished: bool,
) -> Vec<Option<&'static str>> {
    let mut newest = HashMap::new();
    for entry in entries
        .iter()
        .filter(|entry| entry.state == State::Complete)
    {
        // The journal of a restore would keep a backup forever.
        let buckets = entry
            .buckets
            .iter()
            .filter(|name| !name.starts_with(JOURNAL_PREFIX));
        newest.extend(buckets.map(|bucket| ((&entry.header.cluster, bucket), &entry.name)));
    }
    let newest: HashSet<_> = newest.into_values().collect();
    let own_reason = |entry: &Entry| {
        let age_ms = now_ms.saturating_sub(entry.changed_at_ms);
        match entry.state {
            State::Deleting => None,
            State::Unreadable(_) => Some("unreadable"),
            State::Unfinished if !deletes_unfinished => Some("unfinished"),
            State::MissingBase if !deletes_unfinished => Some("missing_base"),
            State::Unfinished if age_ms < STALE_MS => Some("recent"),
            State::Complete | State::Unfinished | State::MissingBase if age_ms < keep_ms => {
                Some("recent")
            }
            State::Complete | State::Unfinished | State::MissingBase => {
                newest.contains(&entry.name).then_some("newest")
            }
        }
    };
    let kept = entries.iter().filter(|entry| own_reason(entry).is_some());
    let bases: HashSet<_> = kept
        .filter_map(|entry| Some(&entry.header.base.as_ref()?.name))
        .collect();
    let is_any_unreadable = entries.iter().any(|entry| entry.warning().is_some());
    let reason = |entry: &Entry| {
        let is_full = entry.state == State::Complete && entry.header.base.is_none();
        own_reason(entry)
            .or((is_full && bases.contains(&entry.name)).then_some("base"))
            .or((is_full && is_any_unreadable).then_some("possible_base"))
    };
    entries.iter().map(reason).collect()
}

/// Deletes the files that we have written, and the directories that this empties.
async fn delete(store: &Store, entry: &Entry) -> Result<(), Failure> {
    store
        .write(DELETING, seal(VERSION, &entry.header)?.1.into())
        .await?;
    // Without any of these three, the rest is no backup.
    for file in [STARTED.to_owned(), MANIFEST.to_owned(), plan::file(1)] {
        store.delete(vec![file]).await?;
    }
    let children = store.children().await?;
    for name in children
        .directories
        .iter()
        .filter(|name| Shard::is_directory(name))
    {
        if let Some(shard) = store.child(name)? {
            shard.delete(vec![STARTED.into(), MANIFEST.into()]).await?;
            clear(&shard).await?;
        }
    }
    let plans = children
        .files
        .into_iter()
        .filter(|file| plan::is_file(file));
    store.delete(plans.collect()).await?;
    clear(store).await?;
    store.delete(vec![DELETING.into()]).await?;
    store.remove_if_empty();
    Ok(())
}

async fn clear(store: &Store) -> Result<(), Failure> {
    store.remove_staged_files();
    store.delete(store.contents().await?).await?;
    store.remove_if_empty();
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transfer::backup::manifest::{BaseName, Header, Sha256};

    const DAY_MS: u64 = 86_400_000;

    fn entry(day: u64, state: State, base: Option<u64>, cluster: &str, buckets: &[&str]) -> Entry {
        let base = base.map(|day| BaseName {
            name: day.to_string(),
            sha256: Sha256::of(b""),
        });
        Entry {
            name: day.to_string(),
            state,
            header: Header {
                cluster: cluster.into(),
                base,
                ..Header::default()
            },
            changed_at_ms: day * DAY_MS,
            buckets: buckets.iter().map(ToString::to_string).collect(),
            ..Entry::default()
        }
    }

    fn decide(entries: &[Entry], keep_days: u64, unfinished: bool) -> String {
        let reasons = reasons_to_keep(entries, 100 * DAY_MS, keep_days * DAY_MS, unfinished);
        Vec::from_iter(reasons.iter().map(|reason| reason.unwrap_or("-"))).join(" ")
    }

    #[test]
    fn the_newest_backup_of_each_cluster_and_bucket_stays_with_its_base() {
        let complete =
            |day, base, cluster, buckets| entry(day, State::Complete, base, cluster, buckets);
        let entries = [
            complete(1, None, "other", &["a"]),
            complete(2, None, "main", &["a", "annulet-restore-1"]),
            complete(3, Some(2), "main", &["a", "b"]),
            complete(4, None, "main", &["a", "b"]),
            complete(5, Some(4), "main", &["a", "b"]),
            complete(95, None, "main", &["a"]),
            complete(96, Some(95), "main", &["a"]),
        ];
        assert_eq!(
            decide(&entries, 10, false),
            "newest - - base newest recent recent"
        );
        assert_eq!(
            decide(&entries, 0, false),
            "newest - - base newest base newest"
        );
    }

    #[test]
    fn unfinished_backups_need_a_flag_and_a_running_one_always_stays() {
        let entries = [
            entry(1, State::Complete, None, "main", &["a"]),
            entry(2, State::Unfinished, Some(1), "main", &[]),
            entry(3, State::Deleting, None, "main", &[]),
            entry(4, State::Complete, None, "main", &["a"]),
            entry(5, State::Complete, None, "main", &["a"]),
            entry(6, State::MissingBase, Some(3), "main", &["a"]),
            entry(100, State::Unfinished, Some(4), "main", &[]),
        ];
        assert_eq!(
            decide(&entries, 0, false),
            "base unfinished - base newest missing_base unfinished"
        );
        assert_eq!(decide(&entries, 0, true), "- - - base newest - recent");
    }

    #[test]
    fn any_full_backup_may_be_the_base_of_an_unreadable_one() {
        let entries = [
            entry(0, State::Unreadable(String::new()), None, "", &[]),
            entry(1, State::Complete, None, "main", &["a"]),
            entry(2, State::Complete, Some(1), "main", &["a"]),
            entry(3, State::Complete, None, "main", &["a"]),
        ];
        assert_eq!(
            decide(&entries, 0, true),
            "unreadable possible_base - newest"
        );
    }
}
