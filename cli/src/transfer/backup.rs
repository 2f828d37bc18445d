//! `annulet backup` and its subcommands, and the parts that `annulet restore` shares.
//!
//! `docs/operations/backup-format.md` specifies the files. Every later release must read
//! them.

mod base;
mod catalog;
pub(super) mod chunk;
pub(super) mod complete;
mod damage;
pub(super) mod encryption;
pub(super) mod location;
pub(super) mod manifest;
mod metrics;
mod period;
mod plan;
mod prune;
mod receipts;
mod retention;
mod s3;
mod save;
pub(super) mod span;
mod store;
pub(super) mod tags;
pub(super) mod verify;

use self::complete::Backup;
use self::encryption::IdentityArgs;
use self::location::Location;
use self::manifest::SavedBucket;
use self::prune::PruneArgs;
pub(super) use self::receipts::is_stale;
use self::s3::S3Args;
use self::save::{Job, SaveArgs, Saved};
use self::span::Shard;
use self::store::Store;
use crate::args::Common;
use crate::failure::{Exit, Failure};
use crate::signals::StopSignals;
use crate::transfer::{confirm_intent, counted};
use crate::{connect, output, units};
use annulet::{Level, Mode};
use clap::{Args, Subcommand};
use indicatif::BinaryBytes;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::cell::RefCell;
use std::path::{Path, PathBuf};
use std::time::Duration;

#[derive(Args, Debug)]
#[command(subcommand_negates_reqs = true, after_help = HELP)]
pub(crate) struct BackupArgs {
    /// A new or empty directory, or s3://BUCKET/PREFIX
    #[arg(required = true, value_name = "DEST")]
    destination: Option<PathBuf>,
    #[command(flatten)]
    save: SaveArgs,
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
        #[command(flatten)]
        identity: IdentityArgs,
    },
    /// List the backups in a directory; needs no cluster
    List {
        /// The directory that holds the backups, or s3://BUCKET/PREFIX
        #[arg(value_name = "ROOT")]
        root: PathBuf,
        /// Print the time of the current backup, and the number of damaged ones, for Prometheus
        #[arg(long)]
        metrics: bool,
    },
    /// Delete old backups, except the newest of each bucket and the bases of others
    Prune {
        /// The directory that holds the backups, or s3://BUCKET/PREFIX
        #[arg(value_name = "ROOT")]
        root: PathBuf,
        #[command(flatten)]
        args: PruneArgs,
    },
}

/// The flags of every command that reads or writes a backup.
#[derive(Args, Debug)]
pub(super) struct TransferArgs {
    #[command(flatten)]
    pub(super) selection: Selection,
    /// Do only part I of N, from 0, so that N processes share the work; N is at most 4,096
    #[arg(long, value_name = "I/N", global = true)]
    pub(super) shard: Option<Shard>,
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
#[derive(Args, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Selection {
    /// Only this bucket; repeat the flag for several [default: every bucket]
    #[arg(long = "bucket", value_name = "NAME", global = true)]
    buckets: Vec<String>,
    /// Skip this bucket; repeat the flag for several
    #[arg(long = "exclude-bucket", value_name = "NAME", global = true)]
    excluded: Vec<String>,
}

impl Selection {
    fn is_whole(&self) -> bool {
        *self == Self::default()
    }

    fn includes(&self, name: &str) -> bool {
        let is_in = |names: &[String]| names.iter().any(|one| one == name);
        (self.buckets.is_empty() || is_in(&self.buckets)) && !is_in(&self.excluded)
    }

    fn sorted(&self) -> Self {
        let mut sorted = self.clone();
        for names in [&mut sorted.buckets, &mut sorted.excluded] {
            names.sort();
            names.dedup();
        }
        sorted
    }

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
        let is_selected = |item: &&T| self.includes(name_of(item));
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
If a backup is interrupted, run the same command: it resumes, or starts again after six hours \
without progress. A complete backup is never overwritten. `annulet restore` reads it.";

pub(crate) async fn run(args: BackupArgs, common: &Common) -> Result<Exit, Failure> {
    let (transfer, json) = (&args.transfer, common.json);
    let open_root = |root: &Path| {
        if transfer.shard.is_some() || !transfer.selection.is_whole() {
            let why = "--bucket, --exclude-bucket and --shard do not apply to whole backups";
            return Err(Failure::usage(why));
        }
        Store::open(Location::parse(root, &transfer.s3, json)?)
    };
    match (&args.destination, &args.command) {
        (Some(destination), None) => save(destination, &args, common).await?,
        (None, Some(BackupCommand::Verify { source, identity })) => {
            verify(
                Location::parse(source, &transfer.s3, json)?,
                identity,
                transfer,
                json,
            )
            .await?;
        }
        (None, Some(BackupCommand::List { root, metrics })) => {
            catalog::list(&open_root(root)?, *metrics, json).await?;
        }
        (None, Some(BackupCommand::Prune { root, args })) => {
            prune::run(&open_root(root)?, args, json).await?;
        }
        (Some(_) | None, _) => {
            return Err(Failure::usage(
                "expected `annulet backup DEST`, or `verify`, `list` or `prune` with a location",
            ));
        }
    }
    Ok(Exit::Done)
}

async fn save(destination: &Path, args: &BackupArgs, common: &Common) -> Result<(), Failure> {
    let parse = |path: &Path| Location::parse(path, &args.transfer.s3, common.json);
    let location = parse(destination)?;
    let base = args.save.base.as_deref().map(parse).transpose()?;
    encryption::recipients(&args.save.recipients)?;
    let mistake = subcommand_warning(destination);
    confirm_intent(mistake.as_deref(), common.json)?;
    let doubt = args
        .save
        .full_every
        .as_ref()
        .and_then(|one| one.doubt.as_ref());
    let doubt = doubt.map(|doubt| format!("--full-every: {doubt}"));
    let client = connect::client(common).await?;
    client.mark_bulk();
    let job = Job {
        client: &client,
        destination: location,
        base,
        args: &args.save,
        transfer: &args.transfer,
        requests: args.requests,
        json: common.json,
        warnings: RefCell::new(Vec::from_iter(doubt)),
    };
    let saved = until_stopped(Box::pin(job.run()), Some(RESUME)).await;
    client.close().await;
    let Saved {
        mut backup,
        is_resumed,
    } = saved?;
    let mut warnings = job.warnings.take();
    for warning in warnings.iter().filter(|_| !common.json) {
        output::warning(warning);
    }
    warnings.extend(mistake);
    let mut verb = "saved";
    if args.save.verify {
        backup.open_base().await?;
        let buckets = backup.contents.buckets.iter();
        let chunks: Vec<_> = buckets.flat_map(SavedBucket::parts).collect();
        let verified = verify::everything(&backup, &chunks, args.transfer.parallel, common.json);
        until_stopped(verified, None).await?;
        verb = "saved and verified";
    }
    let buckets: Vec<_> = backup.contents.buckets.iter().collect();
    let mut fields = json!({ "saved": true, "resumed": is_resumed, "warnings": warnings });
    fields["verified"] = args.save.verify.into();
    fields["shard"] = json!(args.transfer.shard.map(|shard| shard.index));
    report(&backup, &buckets, verb, fields, common.json)
}

async fn verify(
    source: Location,
    identity: &IdentityArgs,
    transfer: &TransferArgs,
    json: bool,
) -> Result<(), Failure> {
    let backup = Backup::open(source, transfer.shard, identity).await?;
    let buckets = backup.select(&transfer.selection)?;
    let chunks: Vec<_> = buckets.iter().flat_map(|bucket| bucket.parts()).collect();
    until_stopped(
        verify::everything(&backup, &chunks, transfer.parallel, json),
        None,
    )
    .await?;
    let mut verb = "verified".to_owned();
    if backup.is_locked() {
        verb += " the checksums of";
    }
    if let Some(shard) = transfer.shard {
        verb = format!("{verb} shard {shard} of");
    }
    let mut fields = json!({ "verified": true, "records_verified": !backup.is_locked() });
    fields["shard"] = json!(transfer.shard.map(|shard| shard.index));
    report(&backup, &buckets, &verb, fields, json)
}

/// A warning if the destination was probably meant as a subcommand.
fn subcommand_warning(destination: &Path) -> Option<String> {
    let name = destination.to_str().filter(|name| VERBS.contains(name))?;
    Some(format!(
        "`{name}` is not a subcommand, so this writes a backup to the directory ./{name}; \
         you may want `annulet backup list ROOT` or `annulet backup verify SRC`"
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
    backup: &Backup,
    buckets: &[&SavedBucket],
    verb: &str,
    mut object: Value,
    json: bool,
) -> Result<(), Failure> {
    let total = |of: fn(&SavedBucket) -> u64| buckets.iter().copied().map(of).sum::<u64>();
    let keys = total(SavedBucket::keys);
    let bytes = total(SavedBucket::bytes);
    let stored_bytes = total(SavedBucket::stored_bytes);
    let Backup {
        location,
        sha256,
        contents,
        ..
    } = backup;
    let header = &contents.header;
    let base = header.base.as_ref().map(|base| &base.name);
    if json {
        let bucket = |bucket: &&SavedBucket| {
            let name = &bucket.policy.name;
            json!({ "name": name, "keys": bucket.keys(), "bytes": bucket.bytes() })
        };
        object["location"] = location.to_string().into();
        object["sha256"] = sha256.to_string().into();
        object["started_at_ms"] = header.started_at_ms.into();
        object["finished_at_ms"] = contents.finished_at_ms.into();
        object["keys"] = keys.into();
        object["bytes"] = bytes.into();
        object["stored_bytes"] = stored_bytes.into();
        object["buckets"] = buckets.iter().map(bucket).collect();
        object["base"] = json!(base);
        object["encrypted"] = (!header.recipients.is_empty()).into();
        object["shards"] = json!(backup.shards);
        return output::json(&object);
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
    let since = base.map(|name| format!(", on top of {}", output::readable(name.as_bytes())));
    output::line(&format!(
        "{verb} {location}: {}, {} ({} compressed{})\ntaken from {} to {}\nsha256 {sha256}",
        counted(keys, "key"),
        BinaryBytes(bytes),
        BinaryBytes(stored_bytes),
        since.unwrap_or_default(),
        timestamp(header.started_at_ms),
        timestamp(contents.finished_at_ms),
    ))
}

fn timestamp(at_ms: u64) -> String {
    let at = std::time::UNIX_EPOCH + Duration::from_millis(at_ms.min(YEAR_9999_MS));
    humantime::format_rfc3339_seconds(at).to_string()
}

pub(super) fn now_ms() -> u64 {
    u64::try_from(crate::clock::since_epoch().as_millis()).unwrap_or(u64::MAX)
}

pub(super) const RESUME: &str = "run the same command to resume";
/// The most by which the clocks of two machines that run backups may differ.
const CLOCK_SKEW_MS: u64 = 3_600_000;
/// Subcommands of other backup tools.
const VERBS: &[&str] = &[
    "check", "create", "delete", "info", "inspect", "ls", "remove", "restore", "resume", "rm",
    "run", "save", "show", "start", "status",
];
/// RFC 3339 has no later dates.
const YEAR_9999_MS: u64 = 253_402_300_799_000;
