//! Decides whether a backup starts, resumes or starts again.

use super::level::covers;
use super::{Job, SaveArgs};
use crate::failure::{Exit, Failure};
use crate::output;
use crate::transfer::backup::base::Base;
use crate::transfer::backup::complete::Backup;
use crate::transfer::backup::manifest::{Header, MANIFEST, Manifest, STARTED, seal, unseal};
use crate::transfer::backup::plan::{self, Plan, Terms};
use crate::transfer::backup::receipts::{self, FILE_BYTES_MAX, Receipts, is_stale, occupied};
use crate::transfer::backup::span::Shard;
use crate::transfer::backup::store::Store;
use crate::transfer::backup::{damage, timestamp};
use annulet::Level;
use annulet::admin::View;
use bytes::Bytes;

/// A backup or a shard that is in progress.
pub(super) struct Run {
    pub(super) store: Store,
    pub(super) header: Header,
    /// `None` unless the run resumes an earlier one.
    pub(super) receipts: Option<Receipts>,
}

pub(super) enum Opened {
    Running(Run),
    /// An earlier run has finished the backup or the shard.
    Finished(Backup),
}

impl Job<'_> {
    /// The base that the flags ask for.
    pub(super) async fn choose_base(
        &self,
        header: &Header,
        buckets: &[&str],
    ) -> Result<Option<Base>, Failure> {
        match (&self.base, &self.args.full_every) {
            (Some(base), _) => {
                let named = Base::named(base.clone(), &self.destination, header, self.span());
                named.await.map(Some)
            }
            (None, Some(every)) => {
                Base::newest(
                    &self.destination,
                    header,
                    buckets,
                    every.length,
                    self.span(),
                )
                .await
            }
            (None, None) => Ok(None),
        }
    }

    pub(super) async fn open_whole(&self, wanted: Header, view: &View) -> Result<Opened, Failure> {
        let store = Store::open_for_writing(self.destination.clone())?;
        // A GET first: unlike a HEAD, it brings the reason if S3 refuses it.
        let found = store.read(STARTED, FILE_BYTES_MAX).await?;
        if store.size(MANIFEST).await?.is_some() {
            return self.open_complete(store, wanted, view).await;
        }
        let run = self.open_incomplete(store, found, wanted, view).await;
        run.map(Opened::Running)
    }

    /// A job's retry verifies the recent backup that the job has saved, or replaces a corrupt one.
    async fn open_complete(
        &self,
        store: Store,
        wanted: Header,
        view: &View,
    ) -> Result<Opened, Failure> {
        let refusal = occupied(&store, "already holds a backup");
        if !self.args.verify {
            return Err(refusal);
        }
        let backup = match Backup::read(&store, |_| true).await {
            Ok(backup) => backup,
            // The next retry may succeed, so this must not have the exit code of a refusal.
            Err(failure) if failure.exit() == Exit::Failed => return Err(failure),
            Err(_) => return Err(refusal),
        };
        let saved = &backup.contents;
        if !saved.header.has_cluster_of(&wanted) || is_stale(saved.finished_at_ms) {
            return Err(refusal);
        }
        if damage::is_recorded(&backup).await? {
            let run = self.replace_corrupt(store, wanted).await;
            return run.map(Opened::Running);
        }
        if saved.selection != self.transfer.selection.sorted()
            || differing_flag(&saved.header, &wanted, self.args).is_some()
            || (saved.buckets.iter()).any(|one| self.is_weaker(one.number, one.level, view))
        {
            return Err(refusal);
        }
        Ok(Opened::Finished(backup))
    }

    /// `found` is the contents of `started.json`.
    async fn open_incomplete(
        &self,
        store: Store,
        found: Option<Bytes>,
        wanted: Header,
        view: &View,
    ) -> Result<Run, Failure> {
        let earlier = match found.as_deref().map(unseal::<Header>) {
            None => return begin(store, wanted).await,
            Some(Ok((_, earlier))) if earlier.shard.is_none() => earlier,
            Some(_) => {
                return Err(occupied(
                    &store,
                    "holds an incomplete backup that cannot be resumed",
                ));
            }
        };
        if !earlier.has_cluster_of(&wanted) {
            return Err(occupied(
                &store,
                "holds an incomplete backup of another cluster",
            ));
        }
        if let Some(flag) = differing_flag(&earlier, &wanted, self.args) {
            return self
                .begin_again(store, wanted, &format!("had another {flag}"))
                .await;
        }
        let progress_ms = receipts::progress_ms(&store).await?;
        if is_stale(progress_ms) && !self.args.resume {
            let why = format!("has made no progress since {}", timestamp(progress_ms));
            return self.begin_again(store, wanted, &why).await;
        }
        self.resume(store, earlier, wanted, view).await
    }

    /// Agrees on a plan with the other shards.
    pub(super) async fn join(
        &self,
        shard: Shard,
        header: Header,
        buckets: Vec<u32>,
    ) -> Result<Plan, Failure> {
        let root = Store::open_shared(self.destination.clone())?;
        let wanted = Terms {
            header,
            shards: shard.count,
            selection: self.transfer.selection.sorted(),
            buckets,
        };
        let plan = Plan::join(&root, &wanted, self.args.resume).await?;
        let flag = if plan.terms.shards != wanted.shards {
            Some("number of shards")
        } else if plan.terms.selection != wanted.selection {
            Some("--bucket or --exclude-bucket")
        } else {
            differing_flag(&plan.terms.header, &wanted.header, self.args)
        };
        match flag {
            None => Ok(plan),
            Some(flag) => Err(Failure::usage(format!(
                "the backup in {root} was started with another {flag}"
            ))
            .advise("give all shards the same flags, or choose a new destination")),
        }
    }

    pub(super) async fn open_shard(
        &self,
        shard: Shard,
        plan: &Plan,
        view: &View,
    ) -> Result<Opened, Failure> {
        let store = Store::open_for_writing(self.destination.child(&shard.directory())?)?;
        let wanted = Header {
            started_at_ms: crate::transfer::backup::now_ms(),
            shard: Some(shard),
            plan: Some(plan.sha256.clone()),
            ..plan.terms.header.clone()
        };
        let run = if let Some(manifest) = Manifest::find(&store).await? {
            let is_planned = plan.includes(shard, &manifest.contents.header);
            let mut buckets = manifest.contents.buckets.iter();
            let is_weaker = buckets.any(|one| self.is_weaker(one.number, one.level, view));
            if is_planned && !is_weaker {
                return Ok(Opened::Finished(Backup::of(
                    &store,
                    manifest,
                    Some(shard.count),
                )));
            }
            let root = Store::open(self.destination.clone())?;
            if plan::is_complete(&root).await? {
                return Err(occupied(&root, "already holds a backup"));
            }
            store.delete(vec![MANIFEST.into()]).await?;
            let why = if is_planned { WEAKER } else { "is stale" };
            self.begin_again(store, wanted, why).await
        } else {
            let found = store.read(STARTED, FILE_BYTES_MAX).await?;
            match found.as_deref().map(unseal::<Header>) {
                Some(Ok((_, earlier))) if plan.includes(shard, &earlier) => {
                    self.resume(store, earlier, wanted, view).await
                }
                None if store.is_empty().await? => begin(store, wanted).await,
                Some(_) | None => self.begin_again(store, wanted, "is stale").await,
            }
        };
        run.map(Opened::Running)
    }

    /// Whether a bucket was read at a level that can miss writes that this run would see.
    fn is_weaker(&self, number: Option<u32>, level: Option<Level>, view: &View) -> bool {
        let bucket = number.and_then(|number| view.bucket(number));
        let levels = level.zip(bucket.and_then(|bucket| self.level(bucket)));
        !self.args.resume && levels.is_some_and(|(used, wanted)| !covers(used, wanted))
    }

    async fn resume(
        &self,
        store: Store,
        earlier: Header,
        wanted: Header,
        view: &View,
    ) -> Result<Run, Failure> {
        let mut receipts = receipts::load(&store).await?;
        receipts.retain(|start, _| start.started_at_ms == earlier.started_at_ms);
        let mut saved = receipts.values();
        if saved.any(|one| self.is_weaker(Some(one.start.bucket_number), one.level, view)) {
            return self.begin_again(store, wanted, WEAKER).await;
        }
        store.remove_staged_files();
        let started = timestamp(earlier.started_at_ms);
        self.say(&format!(
            "note: resuming the backup that started at {started}"
        ));
        Ok(Run {
            store,
            header: earlier,
            receipts: Some(receipts),
        })
    }

    async fn replace_corrupt(&self, store: Store, header: Header) -> Result<Run, Failure> {
        // First, so that the next run recognizes the remains if this one is interrupted.
        let started = seal(header.version(), &header)?.1;
        store.write(STARTED, started.into()).await?;
        store.delete(vec![MANIFEST.into()]).await?;
        let mut markers = store.children().await?.files;
        markers.retain(|file| damage::marked(file).is_some());
        store.delete(markers).await?;
        self.begin_again(store, header, "has failed verification")
            .await
    }

    async fn begin_again(&self, store: Store, header: Header, why: &str) -> Result<Run, Failure> {
        self.say(&format!(
            "note: starting again, because the backup in {store} {why}"
        ));
        let leftovers = store.contents().await?;
        // A run that is still writing sees this before it would write its manifest.
        store
            .write(STARTED, seal(header.version(), &header)?.1.into())
            .await?;
        if store.size(MANIFEST).await?.is_some() {
            return Err(occupied(&store, "already holds a backup"));
        }
        if let Err(failure) = store.delete(leftovers).await {
            self.warn(format!("the files of an earlier run remain: {failure}"));
        }
        store.remove_staged_files();
        Ok(Run {
            store,
            header,
            receipts: None,
        })
    }

    fn say(&self, note: &str) {
        if !self.json {
            output::note(note);
        }
    }
}

impl Run {
    /// Fails if another process has started the backup again, and may have deleted its files.
    pub(super) async fn check_ownership(&self) -> Result<(), Failure> {
        let found = self.store.read(STARTED, FILE_BYTES_MAX).await?;
        match found.as_deref().map(unseal::<Header>) {
            Some(Ok((_, current))) if current != self.header => Err(superseded(&self.store)),
            Some(_) | None => Ok(()),
        }
    }
}

pub(super) fn superseded(store: &Store) -> Failure {
    Failure::failed(format!(
        "another process has started the backup in {store} again"
    ))
    .advise("wait for it, or run the same command again")
}

async fn begin(store: Store, header: Header) -> Result<Run, Failure> {
    if !store.is_empty().await? {
        return Err(occupied(&store, "is not empty"));
    }
    store
        .create(STARTED, seal(header.version(), &header)?.1.into())
        .await?;
    store.remove_staged_files();
    Ok(Run {
        store,
        header,
        receipts: None,
    })
}

/// The flag that rules out adding to the `earlier` run. With `--full-every`, its base stands.
fn differing_flag(earlier: &Header, wanted: &Header, args: &SaveArgs) -> Option<&'static str> {
    if earlier.recipients != wanted.recipients {
        Some("--recipient")
    } else if earlier.base != wanted.base && args.full_every.is_none() {
        Some("--base")
    } else {
        None
    }
}

const WEAKER: &str = "was read at a weaker level";
