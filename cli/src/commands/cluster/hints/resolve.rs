//! Exports, applies and discards quarantined hints.
//!
//! Each batch is exported, then applied, then discarded. A hint is therefore still on its node
//! until its copies are durable, and the command can be killed at any time.

use super::export::Export;
use crate::commands::data::bytes_of;
use crate::commands::membership::find;
use crate::confirm::confirmed;
use crate::failure::{Exit, Failure};
use crate::output;
use annulet::Client;
use annulet::admin::NodeId;
use annulet::admin::quarantine::{self, Content, Hint, Listing};
use bytes::Bytes;
use clap::{ArgGroup, Args};
use futures_util::future::join_all;
use serde::Serialize;
use std::ffi::OsString;
use std::io::IsTerminal;
use std::path::PathBuf;

#[derive(Args, Debug)]
#[command(group = ArgGroup::new("action").multiple(true))]
pub(crate) struct HintsArgs {
    /// Save the quarantined hints and their values to a new file, as JSON Lines. With --apply or
    /// --discard, each hint is saved first
    #[arg(long, value_name = "FILE", group = "action")]
    export: Option<PathBuf>,
    /// Write the quarantined hints again as new writes, then drop them. This MAY UNDO A DELETE
    #[arg(long, group = "action", conflicts_with = "discard")]
    apply: bool,
    /// Drop the quarantined hints. Writes that no replica has are PERMANENTLY lost
    #[arg(long, group = "action")]
    discard: bool,
    /// Act only on the hints for this bucket
    #[arg(long, value_name = "NAME", requires = "action")]
    bucket: Option<String>,
    /// With --bucket: act only on the hints for this key
    #[arg(long, value_name = "KEY", requires = "bucket")]
    key: Option<OsString>,
    /// Act only on the keys for which this node, given by address or id, holds a hint. Other nodes
    /// may then be down
    #[arg(long, value_name = "NODE", requires = "action")]
    node: Option<String>,
    /// Do not ask for confirmation. Without a terminal, or with --json, there is no prompt
    #[arg(long, requires = "action")]
    yes: bool,
}

impl HintsArgs {
    pub(crate) fn has_action(&self) -> bool {
        self.export.is_some() || self.apply || self.discard
    }
}

pub(super) async fn run(client: &Client, args: &HintsArgs, json: bool) -> Result<Exit, Failure> {
    let selection = Selection::of(args, client).await?;
    let mut listing = Listing::new(holders(selection.node, client).await?);
    let mut batch = selection.next_batch(&mut listing, client).await?;
    if !batch.is_empty() {
        confirm(args, json)?;
    }
    let export = args.export.as_deref().map(Export::create).transpose()?;
    let mut counts = Counts::default();
    let work = async {
        while !batch.is_empty() {
            if let Some(export) = &export {
                export.append(batch.iter().flatten(), &client.view())?;
                counts.exported += batch.iter().flatten().count() as u64;
            }
            if args.apply {
                apply(&batch, &mut counts, client).await?;
            } else if args.discard {
                let hints: Vec<_> = batch.iter().flatten().collect();
                let changed = quarantine::discard(client, &hints).await?;
                counts.discarded += (hints.len() as u64).saturating_sub(changed);
                counts.kept += changed;
            }
            batch = selection.next_batch(&mut listing, client).await?;
        }
        Ok::<(), Failure>(())
    };
    let finished = work.await;
    counts.unreadable = listing.unreadable;
    counts.show(json)?;
    finished.map_err(|failure| failure.advise(RESUME))?;
    Ok(match counts.kept + counts.unreadable {
        0 => Exit::Done,
        _ => Exit::Failed,
    })
}

/// The keys to act on. All hints for a key are handled together, whichever nodes hold them.
struct Selection {
    bucket: Option<u32>,
    key: Option<Bytes>,
    node: Option<NodeId>,
}

impl Selection {
    async fn of(args: &HintsArgs, client: &Client) -> Result<Self, Failure> {
        let view = client.newest_view().await?;
        let bucket = args.bucket.as_ref().map(|name| {
            let why = format!(
                "the cluster has no bucket `{}`",
                output::brief(name.as_bytes())
            );
            view.bucket_named(name).ok_or_else(|| Failure::usage(why))
        });
        let node = args.node.as_ref().map(|node| find(&view, node));
        Ok(Self {
            bucket: bucket.transpose()?.map(|bucket| bucket.number),
            key: args.key.clone().map(bytes_of),
            node: node.transpose()?.map(|member| member.id),
        })
    }

    /// The hints of the next selected keys, by key. It is empty at the end.
    async fn next_batch(
        &self,
        listing: &mut Listing,
        client: &Client,
    ) -> Result<Vec<Vec<Hint>>, Failure> {
        let is_selected = |hint: &Hint| {
            self.bucket.is_none_or(|bucket| bucket == hint.bucket)
                && self.key.as_ref().is_none_or(|key| *key == hint.key)
                && self.node.is_none_or(|node| node == hint.node)
        };
        let size = |hint: &Hint| match &hint.content {
            Content::Lww(record) => record.value.len(),
            Content::Siblings(record) => record.wire_bytes(),
        };
        let mut batch = Vec::new();
        let mut bytes = 0;
        while batch.len() < BATCH_KEYS
            && bytes < BATCH_BYTES
            && let Some(hints) = listing.next_key(client).await?
        {
            if hints.iter().any(is_selected) {
                bytes += hints.iter().map(size).sum::<usize>();
                batch.push(hints);
            }
        }
        Ok(batch)
    }
}

/// The nodes with quarantined hints. Every node must answer, unless one is `selected`.
async fn holders(selected: Option<NodeId>, client: &Client) -> Result<Vec<NodeId>, Failure> {
    let mut holders = Vec::new();
    for member in client.hints().await {
        match member.report {
            Ok(report) => holders.extend((report.aside > 0).then_some(member.id)),
            Err(why) if selected.is_none_or(|id| id == member.id) => {
                let why = format!("cannot list the hints of {}: {why}", member.address);
                let advice = "it may hold newer hints for the same keys: restore it, or choose a \
                              reachable node with --node";
                return Err(Failure::failed(why).advise(advice));
            }
            Err(_) => {}
        }
    }
    Ok(holders)
}

fn confirm(args: &HintsArgs, json: bool) -> Result<(), Failure> {
    let (word, warning) = match (args.apply, args.discard) {
        (true, _) => ("apply", APPLY_WARNING),
        (_, true) => ("discard", DISCARD_WARNING),
        _ => return Ok(()),
    };
    // With --json, every line of standard error is JSON too.
    if json {
        output::note(&serde_json::json!({ "warning": warning }).to_string());
        return Ok(());
    }
    output::note(&format!("warning: {warning}"));
    if args.yes || !std::io::stdin().is_terminal() || confirmed(word)? {
        return Ok(());
    }
    let why = "nothing was changed because the command was not confirmed";
    Err(Failure::usage(why).advise(format!("type `{word}` at the prompt, or pass --yes")))
}

/// Applies a batch, and discards the hints of each key that succeeded.
async fn apply(batch: &[Vec<Hint>], counts: &mut Counts, client: &Client) -> Result<(), Failure> {
    let keys = batch.iter().map(|hints| async move {
        let mut applied = 0;
        for hint in hints {
            applied += u64::from(hint.apply(client).await.map_err(|error| (hint, error))?);
        }
        Ok::<_, (&Hint, annulet::Error)>(applied)
    });
    let mut done = Vec::new();
    for (hints, result) in batch.iter().zip(join_all(keys).await) {
        match result {
            Ok(applied) => {
                counts.applied += applied;
                counts.superseded += hints.len() as u64 - applied;
                done.extend(hints);
            }
            Err((hint, error)) => {
                counts.kept += hints.len() as u64;
                let bucket = super::bucket_name(&client.view(), hint.bucket);
                let key = output::brief(&hint.key);
                if counts.problems.len() < PROBLEMS_MAX {
                    counts
                        .problems
                        .push(format!("cannot apply bucket {bucket}, key {key}: {error}"));
                }
            }
        }
    }
    counts.kept += quarantine::discard(client, &done).await?;
    Ok(())
}

/// Numbers of hints.
#[derive(Default, Serialize)]
struct Counts {
    exported: u64,
    applied: u64,
    superseded: u64,
    discarded: u64,
    kept: u64,
    unreadable: u64,
    problems: Vec<String>,
}

impl Counts {
    fn show(&self, json: bool) -> Result<(), Failure> {
        if json {
            return output::json(self);
        }
        self.problems.iter().for_each(|line| output::note(line));
        let counts = [
            (self.exported, "exported"),
            (self.applied, "applied"),
            (self.superseded, "superseded"),
            (self.discarded, "discarded"),
            (self.kept, "kept"),
            (self.unreadable, "unreadable"),
        ];
        let counts = counts.iter().filter(|(count, _)| *count > 0);
        let counts: Vec<_> = counts.map(|(n, what)| format!("{n} {what}")).collect();
        if counts.is_empty() {
            return output::line("quarantined hints: none handled");
        }
        output::line(&format!("quarantined hints: {}", counts.join(", ")))?;
        if self.kept > 0 {
            output::note(RESUME);
        }
        Ok(())
    }
}

/// A batch ends at either size.
const BATCH_KEYS: usize = 64;
const BATCH_BYTES: usize = 2 << 20;
const PROBLEMS_MAX: usize = 20;

const APPLY_WARNING: &str = "applying a hint is a new write, and may undo a delete: a key that was \
    deleted and purged after the original write comes back";
const DISCARD_WARNING: &str = "a discarded hint may be the only copy of an acknowledged write, \
    which the cluster then loses PERMANENTLY";
const RESUME: &str = "the remaining hints are still on their nodes: check `annulet cluster \
    status`, then run the command again";
