//! Suspends a bucket's quota and its group limit during a restore.
//!
//! A backup can exceed either, and each node enforces its own share of a quota. The journal records
//! a limit before it is lifted, in case the process is killed.

use super::journal::Journal;
use super::target::{Target, refused};
use crate::failure::Failure;
use crate::output;
use annulet::Client;
use annulet::admin::{BucketSpec, View};
use annulet_protocol::size_limit::BYTES_MAX;
use futures_util::future::join_all;
use indicatif::BinaryBytes;
use std::cell::RefCell;

/// A setting of a bucket that refuses writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Limit {
    Quota,
    Group,
}

/// The suspended limits, each with its bucket's name and its bytes.
#[derive(Default)]
pub(super) struct Suspended(RefCell<Vec<(String, Limit, u64)>>);

impl Limit {
    pub(super) const ALL: [Self; 2] = [Self::Quota, Self::Group];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Quota => "quota",
            Self::Group => "group limit",
        }
    }

    /// Whether the bucket with this number is as a suspension leaves it.
    pub(super) fn is_lifted(self, view: &View, number: u32) -> bool {
        match self {
            Self::Quota => view.size_limit(number).is_none(),
            Self::Group => self.in_force(view, number).is_none(),
        }
    }

    fn in_force(self, view: &View, number: u32) -> Option<u64> {
        match self {
            Self::Quota => {
                let quota = view.size_limit(number).filter(|limit| !limit.evict);
                quota.map(|quota| quota.max_bytes)
            }
            Self::Group => Some(view.groups(number)?.max_bytes).filter(|bytes| *bytes < BYTES_MAX),
        }
    }

    /// Sets the limit, or lifts it.
    async fn set(self, client: &Client, bucket: &str, bytes: Option<u64>) -> Result<(), Failure> {
        let changes = match self {
            Self::Quota => BucketSpec {
                max_bytes: bytes,
                no_size_limit: bytes.is_none(),
                ..BucketSpec::default()
            },
            // A grouped bucket always has a limit.
            Self::Group => BucketSpec {
                group_max_bytes: Some(bytes.unwrap_or(BYTES_MAX)),
                ..BucketSpec::default()
            },
        };
        let changed = client.set_bucket_with(bucket, &changes).await;
        changed.map(drop).map_err(refused)
    }

    fn flag(self) -> &'static str {
        match self {
            Self::Quota => "--max-bytes",
            Self::Group => "--group-max-bytes",
        }
    }
}

impl Suspended {
    /// Lifts the limits of the target's bucket, which has this number.
    pub(super) async fn add(
        &self,
        client: &Client,
        target: &mut Target<'_>,
        number: u32,
        journal: &Journal<'_>,
    ) -> Result<(), Failure> {
        let name = &target.policy.name;
        let in_force = |limit: &Limit| Some((*limit, limit.in_force(&client.view(), number)?));
        let in_force: Vec<_> = Limit::ALL.iter().filter_map(in_force).collect();
        target.suspended.extend(in_force.iter().copied());
        let suspended = target.suspended.iter();
        let suspended = suspended.map(|(limit, bytes)| (name.clone(), *limit, *bytes));
        self.0.borrow_mut().extend(suspended);
        for (limit, bytes) in in_force {
            journal.record_limit(number, limit, bytes).await?;
            limit.set(client, name, None).await?;
        }
        Ok(())
    }

    /// Sets the limits again after a failure or a signal, because the restore may never resume.
    pub(super) async fn reinstate_after(&self, failure: Failure, client: &Client) -> Failure {
        let attempts = self.0.take().into_iter().map(async |(name, limit, bytes)| {
            limit.set(client, &name, Some(bytes)).await.err()?;
            let name = output::readable(name.as_bytes());
            Some(format!(
                "bucket {name} may have no {} until you resume, or run `annulet bucket set {name} \
                 {} {bytes}`",
                limit.name(),
                limit.flag()
            ))
        });
        let problems = join_all(attempts).await.into_iter().flatten();
        problems.fold(failure, |failure, problem| failure.also_advise(&problem))
    }
}

/// Sets the suspended limits again. Returns a warning if the restored data exceeds the quota.
pub(super) async fn reinstate(
    client: &Client,
    target: &Target<'_>,
    restored_bytes: u64,
) -> Result<Option<String>, Failure> {
    for (limit, bytes) in &target.suspended {
        limit.set(client, &target.policy.name, Some(*bytes)).await?;
    }
    let quota = target.suspended.get(&Limit::Quota);
    Ok(quota.filter(|quota| restored_bytes > **quota).map(|quota| {
        format!(
            "bucket {} exceeds its quota of {}, so writes that grow it will fail; raise the quota \
             with `annulet bucket set --max-bytes`",
            target.policy.shown_name(),
            BinaryBytes(*quota)
        )
    }))
}
