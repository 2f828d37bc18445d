//! The buckets that a restore writes to: whether it may, and with which policy.

use super::RestoreArgs;
use super::journal::{Journal, Tally};
use super::quota::Limit;
use crate::failure::Failure;
use crate::output;
use crate::pages::Pages;
use crate::transfer::backup::RESUME;
use crate::transfer::backup::chunk::Chunk;
use crate::transfer::backup::manifest::{Policy, SavedBucket};
use annulet::admin::{BucketSpec, View};
use annulet::{BucketChanges, BucketPolicy, Client, ErrorKind, Level, Mode, ScanOptions, Ttl};
use annulet_protocol::features::GROUPS;
use annulet_protocol::limits::BUCKETS_MAX;
use annulet_protocol::regions::{ALL, CURRENT, includes};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

pub(super) struct Target<'a> {
    pub(super) saved: &'a SavedBucket,
    /// The saved policy, with `--as`, `--replicas` and `--regions` applied.
    pub(super) policy: Policy,
    pub(super) existing: Option<BucketPolicy>,
    /// A bucket counts as holding data whenever only some keys are restored into it.
    pub(super) holds_data: bool,
    /// Only the keys that do not exist are written.
    pub(super) keeps_existing: bool,
    /// Identifies this restore's work on the bucket in the journal.
    pub(super) claim: Option<String>,
    /// The tallies of the chunks that need not be restored again, by chunk ID.
    pub(super) restored: HashMap<String, Tally>,
    /// The limits to reinstate when the restore is complete, in bytes.
    pub(super) suspended: BTreeMap<Limit, u64>,
}

/// Checks that the buckets can be restored, without changing anything.
pub(super) async fn plan<'a>(
    client: &Client,
    buckets: &[&'a SavedBucket],
    journal: &Journal<'_>,
    args: &RestoreArgs,
) -> Result<Vec<Target<'a>>, Failure> {
    let view = client.newest_view().await?;
    let is_partial = args.keys.is_partial();
    let is_shard = args.transfer.shard.is_some();
    let mut targets = Vec::new();
    for &saved in buckets {
        let policy = Policy {
            name: args.rename.as_ref().unwrap_or(&saved.policy.name).clone(),
            replicas: args.replicas.unwrap_or(saved.policy.replicas),
            regions: regions(&view, &saved.policy, &args.regions)?,
            ..saved.policy.clone()
        };
        policy.validate().map_err(Failure::usage)?;
        let mut target = Target {
            saved,
            existing: view.bucket_named(&policy.name).cloned(),
            policy,
            holds_data: false,
            keeps_existing: is_partial && !args.overwrite,
            claim: None,
            restored: HashMap::new(),
            suspended: BTreeMap::new(),
        };
        if let Some(existing) = &target.existing {
            target.holds_data = is_partial || holds_data(client, existing, args).await?;
            target.claim = journal.earlier_claim(existing.number);
            // An empty bucket gets the saved limit, and a limit that was set since then stays.
            for limit in Limit::ALL {
                let is_lifted = target.holds_data && limit.is_lifted(&view, existing.number);
                let earlier = journal.earlier_limit(existing.number, limit);
                let earlier = earlier.filter(|_| is_lifted);
                target.suspended.extend(earlier.map(|bytes| (limit, bytes)));
            }
        }
        let is_claimed = target.claim.is_some() || saved.chunks.is_empty();
        if is_shard && !args.dry_run && !(journal.exists() && is_claimed) {
            let why = if journal.is_void() {
                "this restore has made no progress for six hours, or an older release prepared it"
            } else {
                "this restore has not been prepared, or is complete"
            };
            return Err(Failure::usage(why)
                .advise("first run the same command once with --prepare in place of --shard"));
        }
        target.check_groups(&view)?;
        target.check(&view, journal, args.overwrite || is_partial)?;
        target.restored = journal.restored(&target).await?;
        targets.push(target);
    }
    let new = targets.iter().filter(|target| target.existing.is_none());
    if view.buckets.len() + new.count() > BUCKETS_MAX {
        let why = format!("the cluster would have more than {BUCKETS_MAX} buckets");
        return Err(Failure::usage(why).advise("delete buckets, or select some with --bucket"));
    }
    Ok(targets)
}

/// The home regions of a restored bucket. Data is never restored elsewhere unless the user says so.
fn regions(view: &View, saved: &Policy, given: &[String]) -> Result<Vec<String>, Failure> {
    let known: BTreeSet<_> = view.members.iter().map(|m| m.region.clone()).collect();
    let regions: BTreeSet<_> = match given {
        // A bucket keeps the name of a home region that has left.
        [] if saved.regions.iter().any(|home| known.contains(home)) => {
            let homes = saved.regions.iter().filter(|home| known.contains(*home));
            homes.cloned().collect()
        }
        [] => saved.regions.iter().cloned().collect(),
        [only] if only == ALL => BTreeSet::new(),
        [only] if only == CURRENT => known.clone(),
        _ => given.iter().cloned().collect(),
    };
    if let Some(unknown) = regions.difference(&known).next() {
        let name = saved.shown_name();
        let unknown = output::readable(unknown.as_bytes());
        let why = format!("bucket {name} belongs in region `{unknown}`, which the cluster lacks");
        return Err(Failure::usage(why).advise("choose others with --regions, or --regions all"));
    }
    Ok(regions.into_iter().collect())
}

impl<'a> Target<'a> {
    /// The chunks that this run has to restore.
    pub(super) fn remaining(&self) -> impl Iterator<Item = (&'a Policy, &'a Chunk)> {
        let parts = self.saved.parts();
        parts.filter(|(_, chunk)| !self.restored.contains_key(&chunk.id()))
    }

    /// The separator is fixed when a bucket is created, so it could not be corrected afterwards.
    fn check_groups(&self, view: &View) -> Result<(), Failure> {
        let name = self.policy.shown_name();
        let saved = self.policy.group_by;
        let level = view.feature_level();
        if saved.is_some() && level < GROUPS {
            return Err(Failure::usage(format!(
                "bucket {name} has key groups, which require feature level {GROUPS}, but the \
                 cluster is at level {level}"
            ))
            .advise(format!(
                "upgrade all nodes, and check the level with `annulet cluster status`, or pass \
                 --exclude-bucket {}",
                self.saved.policy.shown_name()
            )));
        }
        let current = self
            .existing
            .as_ref()
            .map(|bucket| view.groups(bucket.number));
        let current = current.map_or(saved, |groups| groups.map(|groups| groups.separator));
        if current == saved {
            return Ok(());
        }
        let [current, saved] = [current, saved].map(|separator| match separator {
            Some(separator) => format!("the group separator {separator:?}"),
            None => "no group separator".to_owned(),
        });
        let why = format!("bucket {name} has {current}, but the backup has {saved}");
        Err(Failure::usage(why).advise(ALTERNATIVES))
    }

    fn check(&self, view: &View, journal: &Journal<'_>, overwrite: bool) -> Result<(), Failure> {
        let replicas_max = view.table.list_length;
        let policy = &self.policy;
        let name = self.policy.shown_name();
        let Some(existing) = &self.existing else {
            let replicas = policy.replicas;
            if replicas_max == 0 || replicas <= replicas_max {
                return Ok(());
            }
            return Err(Failure::usage(format!(
                "bucket {name} needs {replicas} replicas, but the cluster's maximum replication \
                 factor is {replicas_max}"
            ))
            .advise(format!(
                "pass --replicas {replicas_max}, or raise the maximum with `annulet cluster set \
                 --list-length {replicas}`"
            )));
        };
        if (existing.mode, existing.merge) != (policy.mode, policy.merge) {
            let kind = |mode: Mode, merge| match merge {
                Some(merge) => format!("{mode} with merge {merge}"),
                None => mode.to_string(),
            };
            return Err(Failure::usage(format!(
                "bucket {name} has mode {}, but the backup has mode {}",
                kind(existing.mode, existing.merge),
                kind(policy.mode, policy.merge)
            ))
            .advise(ALTERNATIVES));
        }
        let homes = view.bucket_regions(existing.number);
        let mut used = view.members.iter().map(|node| &node.region);
        if let Some(region) = used.find(|r| includes(homes, r) && !includes(&policy.regions, r)) {
            let region = output::readable(region.as_bytes());
            let why = format!("bucket {name} is stored in `{region}`, outside its saved regions");
            return Err(Failure::usage(why).advise(format!("pass --regions all, {ALTERNATIVES}")));
        }
        let has_keys = !self.saved.chunks.is_empty();
        if self.holds_data && has_keys && self.claim.is_none() && !overwrite {
            let mut why = format!("bucket {name} already holds data");
            if journal.is_void() {
                why += ", and the earlier restore of this backup is too old to resume";
            }
            return Err(Failure::usage(why).advise(format!("pass --overwrite, {ALTERNATIVES}")));
        }
        Ok(())
    }

    /// Creates the bucket, or gives an empty one the saved settings. Returns its number.
    pub(super) async fn prepare(
        &self,
        client: &Client,
        warnings: &mut Vec<String>,
    ) -> Result<u32, Failure> {
        let bucket = self.apply(client).await.map_err(refused)?;
        warnings.extend(self.warnings(&bucket, &client.view()));
        Ok(bucket.number)
    }

    /// Applies the saved settings.
    async fn apply(&self, client: &Client) -> annulet::Result<BucketPolicy> {
        let policy = &self.policy;
        let ttl = policy.ttl_ms.map(Duration::from_millis);
        let grace = Some(Duration::from_millis(policy.grace_ms));
        let max_bytes = policy.max_bytes;
        let evict = max_bytes.map(|_| policy.evict);
        if let Some(existing) = &self.existing {
            let current = Policy::of(existing, &client.view());
            if self.holds_data || current == *policy {
                return Ok(existing.clone());
            }
            let level = |level| (policy.mode != Mode::Strong).then_some(level);
            let changes = BucketChanges {
                ttl: ttl.map_or(Ttl::Never, Ttl::After),
                read_level: level(policy.read_level),
                write_level: level(policy.write_level),
                grace,
                max_bytes: (max_bytes != current.max_bytes).then_some(max_bytes),
                evict,
            };
            let changes = BucketSpec {
                group_max_bytes: policy.group_max_bytes,
                ..BucketSpec::try_from(&changes)?
            };
            return client.set_bucket_with(&policy.name, &changes).await;
        }
        let spec = BucketSpec {
            mode: Some(policy.mode),
            max_bytes,
            evict,
            replicas: Some(policy.replicas),
            durability: Some(policy.durability),
            read_level: Some(policy.read_level),
            write_level: Some(policy.write_level),
            ttl,
            merge: policy.merge,
            grace,
            regions: policy.regions.clone(),
            group_by: policy.group_by,
            group_max_bytes: policy.group_max_bytes,
            ..BucketSpec::default()
        };
        client.create_bucket_with(&policy.name, &spec).await
    }

    /// The settings of the bucket that differ from the backup, or that the cluster cannot meet.
    fn warnings(&self, bucket: &BucketPolicy, view: &View) -> Vec<String> {
        let name = self.policy.shown_name();
        let mut actual = Policy::of(bucket, view);
        let suspended = |limit| self.suspended.get(&limit).copied();
        actual.max_bytes = actual.max_bytes.or(suspended(Limit::Quota));
        actual.group_max_bytes = suspended(Limit::Group).or(actual.group_max_bytes);
        let actual = json!(actual);
        let wanted = json!(self.policy);
        let fields = wanted.as_object().into_iter().flatten();
        let differing = fields.filter(|(field, wanted)| actual[*field] != **wanted);
        let warning = |(field, wanted): (&String, &Value)| {
            let actual = &actual[field];
            format!("bucket {name} keeps {field} {actual} instead of {wanted}")
        };
        let mut warnings: Vec<_> = differing.map(warning).collect();
        let is_gone = |home: &&String| view.members.iter().all(|member| member.region != **home);
        warnings.extend(
            self.saved
                .policy
                .regions
                .iter()
                .filter(is_gone)
                .map(|home| {
                    let home = output::readable(home.as_bytes());
                    format!("bucket {name} was saved for region `{home}`, which the cluster lacks")
                }),
        );
        let mut regions = HashMap::<_, usize>::new();
        for member in view
            .members
            .iter()
            .filter(|m| view.may_store(bucket.number, m.id))
        {
            *regions.entry(&member.region).or_default() += 1;
        }
        let copies = regions.values();
        let copies: usize = copies.map(|&nodes| nodes.min(bucket.replicas.into())).sum();
        let needed = match (bucket.read_level, bucket.write_level) {
            (Level::Explicit { read, .. }, Level::Explicit { write, .. }) => read.max(write),
            (Level::Explicit { read, .. }, _) => read,
            (_, Level::Explicit { write, .. }) => write,
            _ => 0,
        };
        if usize::from(needed) > copies {
            warnings.push(format!(
                "the default levels of bucket {name} need {needed} replicas, but it has {copies}; \
                 change them with `annulet bucket set`"
            ));
        }
        warnings
    }
}

/// The failure of a change to a bucket.
pub(super) fn refused(error: annulet::Error) -> Failure {
    match error.kind() {
        ErrorKind::Unauthorized => {
            Failure::from(error).advise("use a profile with an admin certificate")
        }
        _ if error.is_retryable() => Failure::from(error).advise(format!(
            "check the nodes with `annulet cluster status`, then {RESUME}"
        )),
        _ => error.into(),
    }
}

async fn holds_data(
    client: &Client,
    bucket: &BucketPolicy,
    args: &RestoreArgs,
) -> Result<bool, Failure> {
    let options = ScanOptions {
        keys_only: true,
        level: args.requests.level(bucket.mode, Level::Quorum),
        timeout: Some(args.requests.timeout),
        ..ScanOptions::default()
    };
    let mut pages = Pages::of(client.bucket(&bucket.name), options, Some(1))?;
    Ok(pages.next(|_| ()).await?.is_some())
}

/// The advice for a bucket that cannot take the backup.
const ALTERNATIVES: &str = "delete it with `annulet bucket delete`, or restore it under another \
                            name with --bucket and --as";
