//! `annulet backup` and `annulet backup verify`, and the parts that `annulet restore` shares.
//!
//! `docs/operations/backup-format.md` specifies the files. Every later release must read
//! them.

pub(super) mod chunk;
pub(super) mod manifest;
mod receipts;
mod s3;
mod save;
pub(super) mod store;
pub(super) mod verify;

use self::manifest::{Manifest, SavedBucket};
use self::s3::S3Args;
use self::save::Saved;
use self::store::{Location, Store};
use crate::args::Common;
use crate::failure::{Exit, Failure};
use crate::signals::StopSignals;
use crate::transfer::{confirm_intent, counted};
use crate::{connect, output, units};
use annulet::{Level, Mode};
use clap::{Args, Subcommand};
use indicatif::BinaryBytes;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::time::Duration;

#[derive(Args, Debug)]
#[command(subcommand_negates_reqs = true, after_help = HELP)]
pub(crate) struct BackupArgs {
    /// A new or empty directory, or s3://BUCKET/PREFIX
    #[arg(required = true, value_name = "DEST")]
    destination: Option<PathBuf>,
    #[command(flatten)]
    requests: RequestArgs,
    #[command(flatten)]
    transfer: TransferArgs,
    #[command(subcommand)]
    command: Option<BackupCommand>,
}

#[derive(Subcommand, Debug)]
enum BackupCommand {
    /// Read a whole backup and check its checksums and records; needs no cluster
    Verify {
        /// The backup's directory, or s3://BUCKET/PREFIX
        #[arg(value_name = "SRC")]
        source: PathBuf,
    },
}

/// The flags of every command that reads or writes a backup.
#[derive(Args, Debug)]
pub(super) struct TransferArgs {
    #[command(flatten)]
    pub(super) selection: Selection,
    /// Number of chunks to work on at a time, 1 to 16; memory use grows with it
    #[arg(
        long,
        value_name = "N",
        global = true,
        default_value_t = 4,
        value_parser = clap::value_parser!(u8).range(1..=16)
    )]
    pub(super) parallel: u8,
    #[command(flatten)]
    pub(super) s3: S3Args,
}

/// The buckets that a command works on.
#[derive(Args, Debug)]
pub(crate) struct Selection {
    /// Only this bucket; repeat the flag for several [default: every bucket]
    #[arg(long = "bucket", value_name = "NAME", global = true)]
    buckets: Vec<String>,
    /// Skip this bucket; repeat the flag for several
    #[arg(long = "exclude-bucket", value_name = "NAME", global = true)]
    excluded: Vec<String>,
}

impl Selection {
    /// The selected items. `unknown` builds the error for a name that no item has.
    fn apply<'a, T>(
        &self,
        items: &'a [T],
        name_of: fn(&T) -> &String,
        unknown: fn(&str) -> Failure,
    ) -> Result<Vec<&'a T>, Failure> {
        let Self { buckets, excluded } = self;
        let is_unknown = |name: &&String| !items.iter().any(|item| name_of(item) == *name);
        if let Some(name) = buckets.iter().chain(excluded).find(is_unknown) {
            return Err(unknown(&output::readable(name.as_bytes())));
        }
        let is_selected = |item: &&T| {
            let name = name_of(item);
            (buckets.is_empty() || buckets.contains(name)) && !excluded.contains(name)
        };
        let selected: Vec<_> = items.iter().filter(is_selected).collect();
        if selected.is_empty() && !excluded.is_empty() {
            return Err(Failure::usage("--exclude-bucket leaves no bucket"));
        }
        Ok(selected)
    }
}

/// The flags for requests to the cluster.
#[derive(Args, Clone, Copy, Debug)]
pub(super) struct RequestArgs {
    /// Consistency level in buckets that are not strong [default: at least a quorum]
    #[arg(long, value_name = "LEVEL")]
    level: Option<Level>,
    /// Timeout for each request to the cluster, such as 500ms or 90s; a bare number is seconds
    #[arg(long, value_name = "D", default_value = "30s", value_parser = units::duration)]
    pub(super) timeout: Duration,
}

impl RequestArgs {
    /// The level of requests to a bucket. A strong bucket accepts none.
    pub(super) fn level(&self, mode: Mode, default: Level) -> Option<Level> {
        (mode != Mode::Strong).then(|| self.level.unwrap_or(default))
    }
}

const HELP: &str = "\
A backup holds every bucket's policy, keys, values and expiry times. It is not a snapshot: a key \
that is written or deleted while the backup runs is saved in its old or its new state.
If a backup is interrupted, run the same command to resume it. A complete backup is never \
overwritten. `annulet restore` reads it.";

pub(crate) async fn run(args: BackupArgs, common: &Common) -> Result<Exit, Failure> {
    let BackupArgs {
        destination,
        requests,
        transfer,
        command,
    } = args;
    match (destination, command) {
        (Some(destination), None) => {
            let location = Location::parse(&destination, &transfer.s3, common.json)?;
            let mistake = subcommand_warning(&destination);
            confirm_intent(mistake.as_deref(), common.json)?;
            let client = connect::client(common).await?;
            client.mark_bulk();
            let saving = save::run(&client, location, &transfer, requests, common.json);
            let saved = until_stopped(saving, Some(RESUME)).await;
            client.close().await;
            let Saved {
                store,
                manifest,
                is_resumed,
                mut warnings,
            } = saved?;
            for warning in warnings.iter().filter(|_| !common.json) {
                output::note(&format!("warning: {warning}"));
            }
            warnings.extend(mistake);
            let buckets: Vec<_> = manifest.contents.buckets.iter().collect();
            let fields = json!({ "saved": true, "resumed": is_resumed, "warnings": warnings });
            report(&store, &manifest, &buckets, "saved", fields, common.json)
        }
        (None, Some(BackupCommand::Verify { source })) => {
            let store = Store::open(Location::parse(&source, &transfer.s3, common.json)?)?;
            let manifest = Manifest::read(&store).await?;
            let buckets = manifest.select(&transfer.selection)?;
            let chunks: Vec<_> = buckets.iter().flat_map(|bucket| bucket.parts()).collect();
            let checking = verify::run(
                &store,
                &chunks,
                transfer.parallel,
                common.json,
                |_, _, _| (),
            );
            until_stopped(checking, None).await?;
            report(
                &store,
                &manifest,
                &buckets,
                "verified",
                json!({ "verified": true }),
                common.json,
            )
        }
        (Some(_), Some(_)) | (None, None) => Err(Failure::usage(
            "expected `annulet backup DEST` or `annulet backup verify SRC`",
        )),
    }
}

/// A warning if the destination was probably meant as a subcommand.
fn subcommand_warning(destination: &Path) -> Option<String> {
    let name = destination.to_str().filter(|name| VERBS.contains(name))?;
    Some(format!(
        "`{name}` is not a subcommand, so this writes a backup to the directory ./{name}; to \
         inspect a backup, run `annulet backup verify SRC`"
    ))
}

/// Runs `work` until it finishes or a signal asks the process to stop.
pub(super) async fn until_stopped<T>(
    work: impl Future<Output = Result<T, Failure>>,
    advice: Option<&str>,
) -> Result<T, Failure> {
    let mut signals = StopSignals::catch()?;
    tokio::select! {
        done = work => done,
        signal = signals.next() => {
            let stopped = Failure::failed(format!("stopped by {signal}"));
            Err(advice.into_iter().fold(stopped, Failure::advise))
        }
    }
}

/// Runs CPU-bound work without delaying the requests that are in flight.
async fn compute<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Failure> {
    let done = tokio::task::spawn_blocking(work).await;
    done.map_err(|error| Failure::failed(format!("a worker thread failed: {error}")))
}

/// Prints the summary of a backup. `object` has the JSON fields of the command.
fn report(
    store: &Store,
    manifest: &Manifest,
    buckets: &[&SavedBucket],
    verb: &str,
    mut object: Value,
    json: bool,
) -> Result<Exit, Failure> {
    let total = |of: fn(&SavedBucket) -> u64| buckets.iter().copied().map(of).sum::<u64>();
    let keys = total(SavedBucket::keys);
    let bytes = total(SavedBucket::bytes);
    let stored_bytes = total(SavedBucket::stored_bytes);
    let contents = &manifest.contents;
    if json {
        let bucket = |bucket: &&SavedBucket| {
            let name = &bucket.policy.name;
            json!({ "name": name, "keys": bucket.keys(), "bytes": bucket.bytes() })
        };
        object["location"] = store.to_string().into();
        object["sha256"] = manifest.sha256.to_string().into();
        object["started_at_ms"] = contents.started_at_ms.into();
        object["finished_at_ms"] = contents.finished_at_ms.into();
        object["keys"] = keys.into();
        object["bytes"] = bytes.into();
        object["stored_bytes"] = stored_bytes.into();
        object["buckets"] = buckets.iter().map(bucket).collect();
        output::json(&object)?;
        return Ok(Exit::Done);
    }
    let heading = ["BUCKET", "MODE", "KEYS", "BYTES"];
    let mut rows = vec![heading.map(str::to_owned).to_vec()];
    rows.extend(buckets.iter().map(|bucket| {
        vec![
            bucket.policy.shown_name(),
            bucket.policy.mode.to_string(),
            bucket.keys().to_string(),
            BinaryBytes(bucket.bytes()).to_string(),
        ]
    }));
    output::table(&rows)?;
    output::line(&format!(
        "{verb} {store}: {}, {} ({} compressed)\ntaken from {} to {}\nsha256 {}",
        counted(keys, "key"),
        BinaryBytes(bytes),
        BinaryBytes(stored_bytes),
        timestamp(contents.started_at_ms),
        timestamp(contents.finished_at_ms),
        manifest.sha256,
    ))?;
    Ok(Exit::Done)
}

fn timestamp(at_ms: u64) -> String {
    let at = std::time::UNIX_EPOCH + Duration::from_millis(at_ms.min(YEAR_9999_MS));
    humantime::format_rfc3339_seconds(at).to_string()
}

pub(super) fn now_ms() -> u64 {
    u64::try_from(crate::clock::since_epoch().as_millis()).unwrap_or(u64::MAX)
}

pub(super) const RESUME: &str = "run the same command to resume";
/// Subcommands of other backup tools.
const VERBS: &[&str] = &[
    "check", "create", "delete", "info", "inspect", "list", "ls", "prune", "remove", "restore",
    "resume", "rm", "run", "save", "show", "start", "status",
];
/// RFC 3339 has no later dates.
const YEAR_9999_MS: u64 = 253_402_300_799_000;
