//! `annulet backup DEST`: saves a cluster, or one shard of it.

mod known;
mod level;
mod reader;
mod scan;
mod start;

use self::start::{Opened, Run, superseded};
use super::base::Base;
use super::complete::Backup;
use super::location::Location;
use super::manifest::{Contents, Header, Manifest, Policy, SavedBucket};
use super::period::Period;
use super::plan::{self, Plan};
use super::span::{Shard, Span};
use super::store::Store;
use super::{RequestArgs, TransferArgs, encryption, now_ms, receipts, timestamp};
use crate::failure::Failure;
use crate::transfer::PROBLEMS_SHOWN;
use crate::{output, units};
use annulet::admin::View;
use annulet::{BucketPolicy, Client, Level};
use clap::Args;
use std::cell::RefCell;
use std::path::PathBuf;

#[derive(Args, Debug)]
pub(super) struct SaveArgs {
    /// Store only what has changed since this full backup, which is in the same directory as DEST
    #[arg(long, value_name = "FULL")]
    pub(super) base: Option<PathBuf>,
    /// Use the newest full backup beside DEST as the base, unless it is this old, such as 7d
    #[arg(long, value_name = "D", value_parser = Period::parse, conflicts_with = "base")]
    pub(super) full_every: Option<Period>,
    /// Encrypt to this `age` public key; repeat the flag for up to 64
    #[arg(long = "recipient", value_name = "KEY")]
    pub(super) recipients: Vec<String>,
    /// Resume an interrupted backup even if it is stale, or was read at a weaker level
    #[arg(long)]
    resume: bool,
    /// Afterwards, read the backup or the shard again, and check its checksums. For six hours, the
    /// same command verifies it again, or replaces an unsharded backup that is corrupt
    #[arg(long)]
    pub(super) verify: bool,
    /// Most bytes of keys and values to read in a second, such as 50MB [default: no limit]
    #[arg(long, value_name = "SIZE", value_parser = rate)]
    rate: Option<usize>,
}

/// One invocation of the command.
pub(super) struct Job<'a> {
    pub(super) client: &'a Client,
    pub(super) destination: Location,
    pub(super) base: Option<Location>,
    pub(super) args: &'a SaveArgs,
    pub(super) transfer: &'a TransferArgs,
    pub(super) requests: RequestArgs,
    pub(super) json: bool,
    pub(super) warnings: RefCell<Vec<String>>,
}

/// A complete backup or shard.
pub(super) struct Saved {
    pub(super) backup: Backup,
    pub(super) is_resumed: bool,
}

impl Job<'_> {
    pub(super) async fn run(&self) -> Result<Saved, Failure> {
        let view = self.client.newest_view().await?;
        let selected = self.select(&view)?;
        let numbers: Vec<_> = selected.iter().map(|bucket| bucket.number).collect();
        let mut header = Header {
            cluster: view.cluster.to_string(),
            seed: Some(view.seed),
            started_at_ms: now_ms(),
            recipients: encryption::recipients(&self.args.recipients)?,
            ..Header::default()
        };
        let names: Vec<_> = selected.iter().map(|bucket| bucket.name.as_str()).collect();
        let base = self.choose_base(&header, &names).await?;
        header.base = base.as_ref().map(|base| base.name.clone());
        let Some(shard) = self.transfer.shard else {
            let opened = self.open_whole(header, &view).await?;
            return self.finish(opened, base, &numbers, &view).await;
        };
        let plan = self.join(shard, header, numbers).await?;
        // The plan may have a bucket that is newer than the view.
        let view = self.client.newest_view().await?;
        let opened = self.open_shard(shard, &plan, &view).await?;
        let saved = self
            .finish(opened, base, &plan.terms.buckets, &view)
            .await?;
        let root = Store::open(self.destination.clone())?;
        let newest = Plan::newest(&root).await?;
        if !newest.is_some_and(|newest| newest.includes(shard, &saved.backup.contents.header)) {
            return Err(superseded(&root));
        }
        if plan.is_restarted() && !plan::is_complete(&root).await? {
            self.warn(format!(
                "the backup in {root} has started again, and is incomplete until every shard has \
                 run again, including those that had finished"
            ));
        }
        Ok(saved)
    }

    async fn finish(
        &self,
        opened: Opened,
        base: Option<Base>,
        numbers: &[u32],
        view: &View,
    ) -> Result<Saved, Failure> {
        match opened {
            Opened::Running(run) => self.save(run, base, numbers, view).await,
            Opened::Finished(backup) => {
                self.warn(format!(
                    "{} was saved at {}, and is left as it is",
                    backup.location,
                    timestamp(backup.contents.finished_at_ms)
                ));
                Ok(Saved {
                    backup,
                    is_resumed: true,
                })
            }
        }
    }

    fn select<'a>(&self, view: &'a View) -> Result<Vec<&'a BucketPolicy>, Failure> {
        let mut selection = self.transfer.selection.sorted();
        selection.excluded.retain(|name| {
            let exists = view.bucket_named(name).is_some();
            if !exists {
                let name = output::readable(name.as_bytes());
                self.warn(format!("the excluded bucket {name} does not exist"));
            }
            exists
        });
        let unknown = |name: &str| {
            Failure::usage(format!("bucket {name} does not exist"))
                .advise("run `annulet bucket list` to see the existing buckets")
        };
        selection.apply(&view.buckets, |bucket| &bucket.name, unknown)
    }

    async fn save(
        &self,
        run: Run,
        mut base: Option<Base>,
        numbers: &[u32],
        view: &View,
    ) -> Result<Saved, Failure> {
        if base.as_ref().map(|base| &base.name) != run.header.base.as_ref() {
            base = match &run.header.base {
                Some(name) => Some(Base::chosen(&self.destination, name, self.span()).await?),
                None => None,
            };
        }
        let mut buckets = Vec::new();
        for &number in numbers {
            match view.bucket(number) {
                Some(bucket) => buckets.push(bucket),
                None if view.had_bucket(number) => self.omit(&format!("number {number}"))?,
                None => {
                    return Err(Failure::failed("the nodes that respond lack a new bucket")
                        .advise(super::RESUME));
                }
            }
        }
        let mut chunks = scan::run(self, &run, base.as_ref(), &buckets).await?;
        let newest = self.client.newest_view().await?;
        let mut saved = Vec::new();
        for bucket in buckets {
            if newest.had_bucket(bucket.number) {
                self.omit(&output::readable(bucket.name.as_bytes()))?;
                continue;
            }
            let Some(chunks) = chunks.remove(&bucket.number) else {
                continue;
            };
            saved.push(SavedBucket {
                policy: Policy::of(bucket, view),
                number: Some(bucket.number),
                level: self.level(bucket),
                chunks,
            });
        }
        if let Some(base) = &base {
            // It may have been pruned just before this backup started.
            Backup::base(&self.destination, &base.name, |_| false).await?;
        }
        run.check_ownership().await?;
        let contents = Contents {
            header: run.header,
            annulet_version: env!("CARGO_PKG_VERSION").into(),
            finished_at_ms: now_ms(),
            selection: self.transfer.selection.sorted(),
            buckets: saved,
        };
        let manifest = Manifest::write(&run.store, contents).await?;
        if let Err(failure) = receipts::remove(&run.store).await {
            self.warn(format!(
                "the backup is complete, but its cleanup failed: {failure}"
            ));
        }
        let shards = self.transfer.shard.map(|shard| shard.count);
        Ok(Saved {
            backup: Backup::of(&run.store, manifest, shards),
            is_resumed: run.receipts.is_some(),
        })
    }

    /// Reports a deleted bucket. That is an error only if the buckets were asked for by name.
    fn omit(&self, name: &str) -> Result<(), Failure> {
        let why = format!("bucket {name} was deleted during the backup");
        if !self.transfer.selection.buckets.is_empty() {
            return Err(Failure::failed(why).advise("run the command again without that bucket"));
        }
        self.warn(format!("{why}, and is left out"));
        Ok(())
    }

    fn span(&self) -> Span {
        self.transfer.shard.map_or(Span::RING, Shard::span)
    }

    fn level(&self, bucket: &BucketPolicy) -> Option<Level> {
        self.requests.level(bucket.mode, level::read_level(bucket))
    }

    fn warn(&self, warning: String) {
        let mut warnings = self.warnings.borrow_mut();
        if warnings.len() < PROBLEMS_SHOWN && !warnings.contains(&warning) {
            warnings.push(warning);
        }
    }
}

fn rate(text: &str) -> Result<usize, String> {
    match units::size(text.strip_suffix("/s").unwrap_or(text))? {
        rate if rate < 1024 => Err("expected at least 1KB".into()),
        rate => Ok(rate),
    }
}
