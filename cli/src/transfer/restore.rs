//! `annulet restore`: checks a backup and the cluster, and only then creates buckets and writes.

mod journal;
mod quota;
mod sample;
mod selection;
mod space;
mod target;
mod writer;

pub(super) use self::journal::JOURNAL_PREFIX;
use self::journal::{Journal, Tally};
use self::quota::Suspended;
use self::selection::KeySelection;
use self::space::Sizes;
use self::target::Target;
use self::writer::Writer;
use super::backup::chunk::{Chunk, Record};
use super::backup::complete::Backup;
use super::backup::encryption::IdentityArgs;
use super::backup::location::Location;
use super::backup::manifest::{Policy, SavedBucket};
use super::backup::{RESUME, RequestArgs, TransferArgs, now_ms, until_stopped, verify};
use crate::args::Common;
use crate::failure::{Exit, Failure};
use crate::progress::Progress;
use crate::transfer::{PROBLEMS_SHOWN, counted};
use crate::{connect, output};
use annulet::Client;
use clap::Args;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use indicatif::BinaryBytes;
use serde_json::json;
use std::path::PathBuf;

#[derive(Args, Debug)]
#[command(after_help = HELP)]
pub(crate) struct RestoreArgs {
    /// The backup's directory, or s3://BUCKET/PREFIX
    #[arg(value_name = "SRC")]
    source: PathBuf,
    /// Restore one bucket under this name
    #[arg(long = "as", value_name = "NAME")]
    rename: Option<String>,
    /// Replication factor of the buckets that the restore creates, 1 to 7 [default: as saved]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=7))]
    replicas: Option<u8>,
    /// Home regions of the buckets that the restore creates, or `all` [default: as saved]
    #[arg(long, value_name = "REGION", value_delimiter = ',')]
    regions: Vec<String>,
    /// Write into buckets that hold data: keys in the backup replace their current values, and
    /// other keys stay
    #[arg(long)]
    overwrite: bool,
    /// Skip and report keys that exceed the cluster's limits, instead of refusing to restore
    #[arg(long)]
    skip_oversized: bool,
    /// Start even if the data seems too large for a disk. The restore still stops before a node
    /// would refuse writes
    #[arg(long)]
    ignore_space: bool,
    /// Check the backup and the cluster, and count the keys that would be restored
    #[arg(long)]
    dry_run: bool,
    /// Only create the buckets, so that restores with --shard can follow
    #[arg(long, conflicts_with_all = ["dry_run", "shard"])]
    prepare: bool,
    #[command(flatten)]
    identity: IdentityArgs,
    #[command(flatten)]
    keys: KeySelection,
    #[command(flatten)]
    requests: RequestArgs,
    #[command(flatten)]
    transfer: TransferArgs,
}

const HELP: &str = "\
The backup is verified before anything is written. Missing buckets are created with their saved \
policies, and a bucket that holds data is refused without --overwrite. Values keep their expiry \
times and get new versions. A restore requires an admin certificate.
A quota and a group limit are suspended while the restore runs.
With --key or --prefix, it brings back deleted keys in a bucket that is in use, and leaves the \
existing keys, the policy and the limits alone.
If a restore is interrupted, run the same command within six hours to resume it.
To split a restore, run it once with --prepare, then with each --shard, and last with neither.";

pub(crate) async fn run(args: RestoreArgs, common: &Common) -> Result<Exit, Failure> {
    let source = Location::parse(&args.source, &args.transfer.s3, common.json)?;
    let backup = Backup::open(source, args.transfer.shard, &args.identity).await?;
    backup.require_key()?;
    let buckets = backup.select(&args.transfer.selection)?;
    if args.keys.is_partial() && (args.prepare || args.transfer.shard.is_some()) {
        return Err(Failure::usage(
            "a restore with --key or --prefix cannot be split into shards",
        ));
    }
    if args.rename.is_some() && buckets.len() != 1 {
        let why = "--as applies to a single bucket";
        return Err(Failure::usage(why).advise("select one with --bucket"));
    }
    args.keys.check(buckets.len())?;
    let client = connect::client(common).await?;
    client.mark_bulk();
    let restore = Restore {
        client: &client,
        backup: &backup,
        args: &args,
        json: common.json,
        suspended: Suspended::default(),
    };
    let mut restored = until_stopped(restore.run(&buckets), Some(RESUME)).await;
    if let Err(failure) = restored {
        restored = Err(restore.suspended.reinstate_after(failure, &client).await);
    }
    client.close().await;
    restored?.print(&backup, &args, common.json)?;
    Ok(Exit::Done)
}

struct Restore<'a> {
    client: &'a Client,
    backup: &'a Backup,
    args: &'a RestoreArgs,
    json: bool,
    suspended: Suspended,
}

struct Summary {
    buckets: Vec<(String, Tally)>,
    is_resumed: bool,
    warnings: Vec<String>,
}

impl Restore<'_> {
    async fn run(&self, buckets: &[&SavedBucket]) -> Result<Summary, Failure> {
        let client = self.client;
        let args = self.args;
        let mut journal = Journal::load(client, self.backup, buckets, args).await?;
        let targets = target::plan(client, buckets, &journal, args).await?;
        for target in targets.iter().filter(|_| !args.dry_run) {
            args.keys.confirm(target, self.json)?;
        }
        let mut warnings = Vec::new();
        if args.prepare {
            self.check_unread(&targets).await?;
        } else {
            warnings = self.verify(&targets).await?;
        }
        // Verification can take hours, in which the buckets may have changed.
        let mut targets = target::plan(client, buckets, &journal, args).await?;
        let is_resumed = self.announce(&targets, &journal);
        // The shards share the buckets and the journal, so only the other steps change those.
        let is_in_charge = !args.dry_run && args.transfer.shard.is_none();
        if is_in_charge {
            journal.create(&targets, &mut warnings).await?;
            if args.prepare && !journal.exists() {
                let why = "a restore in shards needs a temporary bucket, but there are too many";
                return Err(
                    Failure::usage(why).advise("delete a bucket, or restore in one process")
                );
            }
            self.prepare(&mut targets, &journal, &mut warnings).await?;
        }
        let mut tallies = vec![Tally::default(); targets.len()];
        if !args.prepare {
            tallies = self.write(&targets, &journal).await?;
        }
        if is_in_charge && !args.prepare {
            for (target, tally) in targets.iter().zip(&tallies) {
                let bytes = tally.bytes + tally.earlier_bytes;
                warnings.extend(quota::reinstate(client, target, bytes).await?);
            }
            warnings.extend(journal.remove().await);
        }
        if args.keys.is_partial() && tallies == [Tally::default()] {
            warnings.push("the backup has none of the selected keys".into());
        }
        let names = targets.into_iter().map(|target| target.policy.name);
        Ok(Summary {
            buckets: names.zip(tallies).collect(),
            is_resumed,
            warnings,
        })
    }

    /// Reports what becomes of the work of earlier runs. Returns whether this run resumes one.
    fn announce(&self, targets: &[Target<'_>], journal: &Journal<'_>) -> bool {
        let is_resumed = targets.iter().any(|target| match self.args.transfer.shard {
            Some(_) => !target.restored.is_empty(),
            None => target.claim.is_some(),
        });
        if self.json {
            return is_resumed;
        }
        if is_resumed {
            output::note("note: resuming an earlier restore");
        }
        if journal.is_void() {
            output::note("note: starting again, because the earlier restore is too old to resume");
        }
        for target in targets {
            if (target.remaining()).any(|(_, chunk)| journal.has(target, chunk)) {
                output::note(&format!(
                    "note: keys of bucket {} have changed or are gone since an earlier run, so \
                     their chunks are restored again",
                    target.policy.shown_name()
                ));
            }
        }
        is_resumed
    }

    /// Creates and claims the buckets, and suspends their limits.
    async fn prepare(
        &self,
        targets: &mut [Target<'_>],
        journal: &Journal<'_>,
        warnings: &mut Vec<String>,
    ) -> Result<(), Failure> {
        let client = self.client;
        let mut is_claimed = false;
        for target in targets {
            let number = target.prepare(client, warnings).await?;
            if target.saved.chunks.is_empty() {
                continue;
            }
            if target.claim.is_none() {
                target.claim = Some(journal.claim(number).await?);
                is_claimed = true;
            }
            if !self.args.keys.is_partial() {
                (self.suspended.add(client, target, number, journal)).await?;
            }
            for (limit, bytes) in target.suspended.iter().filter(|_| !self.json) {
                output::note(&format!(
                    "note: the {} of bucket {} ({}) is suspended during the restore",
                    limit.name(),
                    target.policy.shown_name(),
                    BinaryBytes(*bytes)
                ));
            }
        }
        if is_claimed {
            journal.record_progress().await?;
        }
        Ok(())
    }

    /// Checks from the manifest alone that the remaining chunks fit. Keys with a default TTL may
    /// have expired, and do not count.
    async fn check_unread(&self, targets: &[Target<'_>]) -> Result<(), Failure> {
        if self.args.ignore_space {
            return Ok(());
        }
        let mut sizes = Sizes::default();
        for target in targets
            .iter()
            .filter(|target| target.policy.ttl_ms.is_none())
        {
            for (policy, chunk) in target.remaining() {
                sizes.add(&policy.name, chunk, chunk.saved_keys(), chunk.saved_bytes());
            }
        }
        sizes.check(self.client, targets, self.args.overwrite).await
    }

    /// Checks the chunks that remain to be restored, and that they fit. Returns warnings about
    /// oversized keys.
    async fn verify(&self, targets: &[Target<'_>]) -> Result<Vec<String>, Failure> {
        let remaining: Vec<_> = targets.iter().flat_map(Target::remaining).collect();
        let limit = self.client.view().value_bytes_max as usize;
        let mut count = 0;
        let mut oversized = Vec::new();
        let mut sizes = Sizes::default();
        let inspect = |policy: &Policy, chunk: &Chunk, records: Vec<Record>| {
            let now_ms = now_ms();
            let selected = records
                .into_iter()
                .filter(|one| self.args.keys.contains(&one.key));
            let live: Vec<_> = selected.filter_map(|record| record.live(now_ms)).collect();
            let Tally { keys, bytes, .. } = Tally::of(&live);
            sizes.add(&policy.name, chunk, keys, bytes);
            for record in live.iter().filter(|record| !record.fits(limit)) {
                count += 1;
                if oversized.len() < PROBLEMS_SHOWN {
                    let key = record.describe();
                    let bucket = policy.shown_name();
                    oversized.push(format!("{key} of bucket {bucket}"));
                }
            }
        };
        let parallel = self.args.transfer.parallel;
        verify::run(self.backup, &remaining, parallel, self.json, inspect).await?;
        if let Some(first) = oversized.first().filter(|_| !self.args.skip_oversized) {
            return Err(Failure::usage(format!(
                "{count} of the backup's keys cannot be restored, such as {first}: the cluster \
                 accepts {limit} bytes and 100 siblings for each key"
            ))
            .advise(
                "restore into a cluster with a larger `value_bytes_max`, or leave these keys out \
                 with --skip-oversized",
            ));
        }
        if !self.args.ignore_space {
            (sizes.check(self.client, targets, self.args.overwrite)).await?;
        }
        let warning = |key| format!("skipped {key}, which exceeds the cluster's limits");
        Ok(oversized.into_iter().map(warning).collect())
    }

    /// Writes the remaining chunks. Returns each target's totals.
    async fn write(
        &self,
        targets: &[Target<'_>],
        journal: &Journal<'_>,
    ) -> Result<Vec<Tally>, Failure> {
        let mut tallies = vec![Tally::default(); targets.len()];
        let mut remaining: Vec<(usize, &Chunk)> = Vec::new();
        for (index, target) in targets.iter().enumerate() {
            (target.restored.values()).for_each(|tally| tallies[index] += *tally);
            remaining.extend(target.remaining().map(|(_, chunk)| (index, chunk)));
        }
        let length = remaining.iter().map(|(_, chunk)| chunk.raw_bytes).sum();
        let what = if self.args.dry_run {
            "keys counted"
        } else {
            "keys restored"
        };
        let progress = Progress::start(what, Some(length), self.json);
        let writer = &Writer::new(self.client, journal, self.args, &progress);
        let writes = stream::iter(remaining).map(|(index, chunk)| async move {
            let target = &targets[index];
            // This checks the chunk again, in case it changed after the verification.
            let mut records = self.backup.records(&target.saved.policy, chunk).await?;
            records.retain(|record| self.args.keys.contains(&record.key));
            let tally = writer.write(target, chunk, records).await?;
            Ok::<_, Failure>((index, chunk, tally))
        });
        let mut writes = writes.buffer_unordered(self.args.transfer.parallel.into());
        let mut keys = 0;
        let mut position = 0;
        while let Some((index, chunk, tally)) = writes.try_next().await? {
            tallies[index] += tally;
            keys += tally.keys;
            position += chunk.raw_bytes;
            progress.done(keys, position);
        }
        progress.finish();
        Ok(tallies)
    }
}

impl Summary {
    fn print(&self, backup: &Backup, args: &RestoreArgs, json: bool) -> Result<(), Failure> {
        let store = &backup.location;
        let mut total = Tally::default();
        self.buckets.iter().for_each(|(_, tally)| total += *tally);
        if json {
            let bucket = |(name, tally): &(String, Tally)| {
                let mut object = json!(tally);
                object["name"] = json!(name);
                object
            };
            let mut object = json!(total);
            object["restored"] = (!args.dry_run && !args.prepare).into();
            object["prepared"] = args.prepare.into();
            object["shard"] = json!(args.transfer.shard.map(|shard| shard.index));
            object["resumed"] = self.is_resumed.into();
            object["location"] = store.to_string().into();
            object["sha256"] = backup.sha256.to_string().into();
            object["buckets"] = self.buckets.iter().map(bucket).collect();
            object["warnings"] = json!(self.warnings);
            return output::json(&object);
        }
        for warning in &self.warnings {
            output::note(&format!("warning: {warning}"));
        }
        if args.prepare {
            return output::line(&format!(
                "prepared the restore of {store}; run each --shard, and then the command alone"
            ));
        }
        let heading = ["BUCKET", "KEYS", "BYTES", "EXPIRED", "SKIPPED"];
        let mut rows = vec![heading.map(str::to_owned).to_vec()];
        rows.extend(self.buckets.iter().map(|(name, tally)| {
            vec![
                output::readable(name.as_bytes()),
                tally.keys.to_string(),
                BinaryBytes(tally.bytes).to_string(),
                tally.expired.to_string(),
                (tally.skipped + tally.skipped_as_restored).to_string(),
            ]
        }));
        output::table(&rows)?;
        let keys = counted(total.keys, "key");
        let bytes = BinaryBytes(total.bytes);
        let verb = if args.dry_run {
            "would restore"
        } else {
            "restored"
        };
        let kept = match total.existing {
            0 => String::new(),
            count => format!("; left alone because they exist: {}", counted(count, "key")),
        };
        let skipped = match total.skipped_as_restored {
            0 => String::new(),
            count => format!(
                "; skipped because an earlier run restored them: {}",
                counted(count, "key")
            ),
        };
        let part = args
            .transfer
            .shard
            .map(|shard| format!(" shard {shard} of"));
        let part = part.unwrap_or_default();
        output::line(&format!(
            "{verb}{part} {store}: {keys}, {bytes}{kept}{skipped}"
        ))
    }
}
