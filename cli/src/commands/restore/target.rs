//! The buckets that a restore writes to: whether it may, and with which policy.

use super::RestoreArgs;
use super::journal::Journal;
use crate::commands::backup::RESUME;
use crate::commands::backup::manifest::{Policy, SavedBucket};
use crate::failure::Failure;
use crate::pages::Pages;
use annulet::admin::View;
use annulet::{
    BucketChanges, BucketOptions, BucketPolicy, Client, ErrorKind, Level, Mode, ScanOptions, Ttl,
};
use annulet_protocol::features::PURGE;
use annulet_protocol::limits::BUCKETS_MAX;
use serde_json::{Value, json};
use std::time::Duration;

pub(super) struct Target<'a> {
    pub(super) saved: &'a SavedBucket,
    /// The saved policy, with `--as` and `--replicas` applied.
    pub(super) policy: Policy,
    pub(super) existing: Option<BucketPolicy>,
    pub(super) holds_data: bool,
    /// Identifies this restore's work on the bucket in the journal.
    pub(super) claim: Option<String>,
}

/// Checks that the buckets can be restored, without changing anything.
pub(super) async fn plan<'a>(
    client: &Client,
    buckets: &[&'a SavedBucket],
    journal: &Journal<'_>,
    args: &RestoreArgs,
) -> Result<Vec<Target<'a>>, Failure> {
    let view = client.newest_view().await?;
    let mut targets = Vec::new();
    for &saved in buckets {
        let policy = Policy {
            name: args.rename.as_ref().unwrap_or(&saved.policy.name).clone(),
            replicas: args.replicas.unwrap_or(saved.policy.replicas),
            ..saved.policy.clone()
        };
        policy.validate().map_err(Failure::usage)?;
        let mut target = Target {
            saved,
            existing: view.bucket_named(&policy.name).cloned(),
            policy,
            holds_data: false,
            claim: None,
        };
        if let Some(existing) = &target.existing {
            target.holds_data = holds_data(client, existing, args).await?;
            // A bucket that was cleared since an earlier run needs all of its chunks again.
            let claim = journal.earlier_claim(existing.number);
            target.claim = claim.filter(|_| target.holds_data);
        }
        target.check(view.table.list_length, args.overwrite)?;
        targets.push(target);
    }
    let new = targets.iter().filter(|target| target.existing.is_none());
    if view.buckets.len() + new.count() > BUCKETS_MAX {
        let why = format!("the cluster would have more than {BUCKETS_MAX} buckets");
        return Err(Failure::usage(why).advise("delete buckets, or select some with --bucket"));
    }
    Ok(targets)
}

impl Target<'_> {
    fn check(&self, replicas_max: u8, overwrite: bool) -> Result<(), Failure> {
        let (policy, name) = (&self.policy, self.policy.shown_name());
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
        let alternatives = "delete it with `annulet bucket delete`, or restore it under another \
                            name with --bucket and --as";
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
            .advise(alternatives));
        }
        let has_keys = !self.saved.chunks.is_empty();
        if self.holds_data && has_keys && self.claim.is_none() && !overwrite {
            return Err(Failure::usage(format!("bucket {name} already holds data"))
                .advise(format!("pass --overwrite, {alternatives}")));
        }
        Ok(())
    }

    /// Creates the bucket, or gives an empty one the saved settings. Returns its number.
    pub(super) async fn prepare(
        &self,
        client: &Client,
        warnings: &mut Vec<String>,
    ) -> Result<u32, Failure> {
        let grace = Duration::from_millis(self.policy.grace_ms);
        let mut applied = self.apply(client, Some(grace)).await;
        let is_invalid = |error: &annulet::Error| error.kind() == ErrorKind::InvalidInput;
        if applied.as_ref().is_err_and(is_invalid) && client.view().feature_level() < PURGE {
            // Older servers have no setting for the grace period.
            applied = self.apply(client, None).await;
        }
        let bucket = applied.map_err(refused)?;
        warnings.extend(self.warnings(&bucket, &client.view()));
        Ok(bucket.number)
    }

    async fn apply(
        &self,
        client: &Client,
        grace: Option<Duration>,
    ) -> annulet::Result<BucketPolicy> {
        let policy = &self.policy;
        let ttl = policy.ttl_ms.map(Duration::from_millis);
        if let Some(existing) = &self.existing {
            let current = Policy::of(existing, client.view().grace_ms(existing.number));
            if self.holds_data || current == *policy {
                return Ok(existing.clone());
            }
            let level = |level| (policy.mode != Mode::Strong).then_some(level);
            let changes = BucketChanges {
                ttl: ttl.map_or(Ttl::Never, Ttl::After),
                read_level: level(policy.read_level),
                write_level: level(policy.write_level),
                grace,
                ..BucketChanges::default()
            };
            return client.set_bucket(&policy.name, &changes).await;
        }
        let options = BucketOptions {
            mode: policy.mode,
            replicas: Some(policy.replicas),
            durability: policy.durability,
            read_level: policy.read_level,
            write_level: policy.write_level,
            ttl,
            merge: policy.merge,
        };
        let name = &policy.name;
        match grace {
            Some(grace) => client.create_bucket_with_grace(name, &options, grace).await,
            None => client.create_bucket(name, &options).await,
        }
    }

    /// The settings of the bucket that differ from the backup, or that the cluster cannot meet.
    fn warnings(&self, bucket: &BucketPolicy, view: &View) -> Vec<String> {
        let name = self.policy.shown_name();
        let actual = json!(Policy::of(bucket, view.grace_ms(bucket.number)));
        let wanted = json!(self.policy);
        let fields = wanted.as_object().into_iter().flatten();
        let differing = fields.filter(|(field, wanted)| actual[*field] != **wanted);
        let warning = |(field, wanted): (&String, &Value)| {
            let actual = &actual[field];
            format!("bucket {name} keeps {field} {actual} instead of {wanted}")
        };
        let mut warnings: Vec<_> = differing.map(warning).collect();
        let mut regions = std::collections::HashMap::<_, usize>::new();
        for member in &view.members {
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
