//! `annulet backup prune`: deletes old backups, whole.

use super::catalog::{self, DELETING, Entry, State};
use super::complete::Backup;
use super::manifest::{MANIFEST, STARTED, VERSION_SPLIT, seal};
use super::retention::Rule;
use super::span::Shard;
use super::store::Store;
use super::{damage, now_ms, period, plan};
use crate::failure::Failure;
use crate::output;
use clap::{ArgGroup, Args};
use serde_json::json;
use std::fs::{self, File};
use std::time::Duration;

#[derive(Args, Debug)]
#[command(group = ArgGroup::new("rule").multiple(true))]
pub(super) struct PruneArgs {
    /// Keep the backups that finished within this time, such as 30d
    #[arg(long, value_name = "D", value_parser = period::keep)]
    keep: Option<Duration>,
    /// At any age, keep the last N good backups of each bucket, and its last two full ones; 0 keeps
    /// only the newest [default: 7]
    #[arg(long, value_name = "N")]
    keep_last: Option<u32>,
    /// Also delete old backups that are unfinished, or whose base is missing
    #[arg(long)]
    unfinished: bool,
    /// Show what would be deleted
    #[arg(long)]
    dry_run: bool,
}

pub(super) async fn run(root: &Store, args: &PruneArgs, json: bool) -> Result<(), Failure> {
    if args.keep.is_none() && args.keep_last.unwrap_or(0) == 0 {
        let why = "--keep is required, such as --keep 30d, unless --keep-last is at least 1";
        return Err(Failure::usage(why));
    }
    let mut entries = catalog::read(root).await?;
    let rule = Rule {
        now_ms: now_ms(),
        keep_ms: u64::try_from(args.keep.unwrap_or_default().as_millis()).unwrap_or(u64::MAX),
        keep_last: args.keep_last.unwrap_or(KEEP_LAST),
        deletes_unfinished: args.unfinished,
    };
    if rule.reasons_to_keep(&entries).contains(&None) {
        check_floor(root, &mut entries, &rule, args.dry_run).await?;
    }
    let reasons = rule.reasons_to_keep(&entries);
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
    let outcome = check_readable(root, &entries);
    if json {
        let kept = decided().filter(|(_, reason)| reason.is_some());
        let kept = kept.map(|(entry, reason)| json!({ "name": entry.name, "reason": reason }));
        let printed = output::json(&json!({
            "location": root.to_string(),
            "dry_run": args.dry_run,
            "deleted": Vec::from_iter(doomed.iter().map(|entry| &entry.name)),
            "kept": Vec::from_iter(kept),
            "warnings": warnings,
        }));
        return outcome.and(printed);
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
    outcome.and(output::table(&rows))
}

/// Fails if a backup cannot be read. Its age and its base are unknown, so the storage would fill up
/// unnoticed.
fn check_readable(root: &Store, entries: &[Entry]) -> Result<(), Failure> {
    let Some(entry) = entries.iter().find(|entry| entry.is_unreadable()) else {
        return Ok(());
    };
    let (state, advice) = if entry.state == State::Archived {
        (
            "is archived",
            "move or delete the archived backups, and let no lifecycle rule archive this prefix",
        )
    } else {
        (
            "cannot be read",
            "repair, move or delete it; `annulet backup list` gives the reason",
        )
    };
    Err(Failure::failed(format!(
        "pruning {root} is incomplete: backup {} {state}, so it stays, and so does every full \
         backup",
        entry.shown_name()
    ))
    .advise(advice))
}

/// Sees that the backups on which pruning relies have all of their files. One that lacks any is
/// corrupt, and an older one takes its place.
async fn check_floor(
    root: &Store,
    entries: &mut [Entry],
    rule: &Rule,
    dry_run: bool,
) -> Result<(), Failure> {
    let mut floor = rule.floor(entries);
    for index in (0..entries.len()).rev() {
        let entry = &mut entries[index];
        if floor[index].is_none() || entry.state != State::Complete {
            continue;
        }
        let store = Store::open(root.location.child(&entry.name)?)?;
        let mut backup = Backup::read(&store, |_| true).await?;
        backup.open_base().await?;
        if let Some(damage) = damage::find_missing(&backup).await? {
            if !dry_run {
                // The next run finds it again if the disk is too full for the marker.
                damage.record().await.ok();
            }
            entry.state = State::Corrupt;
            floor = rule.floor(entries);
        }
    }
    Ok(())
}

/// Deletes the files that we have written, and the directories that this empties.
async fn delete(store: &Store, entry: &Entry) -> Result<(), Failure> {
    // Without any of these three, the rest is no backup.
    let metadata = [STARTED.to_owned(), MANIFEST.to_owned(), plan::file(1)];
    // A full server refuses the marker. The metadata then goes last, for the next run to find.
    if entry.state == State::Deleting || mark(store, entry, &metadata).await {
        store.delete(metadata.to_vec()).await?;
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
    clear(store).await?;
    let is_ours = |file: &String| plan::is_file(file) || damage::marked(file).is_some();
    let others = children.files.into_iter().filter(is_ours);
    store.delete(others.chain(metadata).collect()).await?;
    store.delete(vec![DELETING.into()]).await?;
    store.remove_if_empty();
    Ok(())
}

/// Marks a backup as being deleted, and returns whether that worked. A directory may have no free
/// block, so its metadata becomes the marker.
async fn mark(store: &Store, entry: &Entry, metadata: &[String]) -> bool {
    if let Some(directory) = store.directory() {
        let rename = |file| fs::rename(directory.join(file), directory.join(DELETING)).is_ok();
        let is_renamed = metadata.iter().any(rename);
        // Some file systems cannot sync a directory.
        File::open(directory).and_then(|open| open.sync_all()).ok();
        return is_renamed;
    }
    match seal(VERSION_SPLIT, &entry.header) {
        Ok((_, marker)) => store.write(DELETING, marker.into()).await.is_ok(),
        Err(_) => false,
    }
}

async fn clear(store: &Store) -> Result<(), Failure> {
    store.remove_staged_files();
    store.delete(store.contents().await?).await?;
    store.remove_if_empty();
    Ok(())
}

/// The default of `--keep-last`, which also holds if the period or the clock is wrong.
const KEEP_LAST: u32 = 7;
