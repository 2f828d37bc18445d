//! Suspends a bucket's quota during a restore.
//!
//! A backup can exceed its bucket's quota, and each node enforces its own share of a quota. The
//! journal records the quota before it is removed, in case the process is killed.

use super::journal::Journal;
use super::target::{Target, refused};
use crate::failure::Failure;
use crate::output;
use annulet::{BucketChanges, Client};
use futures_util::future::join_all;
use indicatif::BinaryBytes;
use std::cell::RefCell;

/// The suspended quotas in bytes, by bucket name.
#[derive(Default)]
pub(super) struct Suspended(RefCell<Vec<(String, u64)>>);

impl Suspended {
    /// Removes the quota of the target's bucket, which has this number, if it has one.
    pub(super) async fn add(
        &self,
        client: &Client,
        target: &mut Target<'_>,
        number: u32,
        journal: &Journal<'_>,
    ) -> Result<(), Failure> {
        let name = &target.policy.name;
        let limit = client.view().size_limit(number);
        let in_force = limit.filter(|limit| !limit.evict);
        let in_force = in_force.map(|quota| quota.max_bytes);
        target.suspended_quota = in_force.or(target.suspended_quota);
        let suspended = target.suspended_quota.map(|bytes| (name.clone(), bytes));
        self.0.borrow_mut().extend(suspended);
        if let Some(bytes) = in_force {
            journal.record_quota(number, bytes).await?;
            set(client, name, None).await?;
        }
        Ok(())
    }

    /// Sets the quotas again after a failure or a signal, because the restore may never resume.
    pub(super) async fn reinstate_after(&self, failure: Failure, client: &Client) -> Failure {
        let attempts = self.0.take().into_iter().map(async |(name, bytes)| {
            set(client, &name, Some(bytes)).await.err()?;
            let name = output::readable(name.as_bytes());
            Some(format!(
                "bucket {name} may have no quota until you resume, or run `annulet bucket set \
                 {name} --max-bytes {bytes}`"
            ))
        });
        let problems = join_all(attempts).await.into_iter().flatten();
        problems.fold(failure, |failure, problem| failure.also_advise(&problem))
    }
}

/// Sets a suspended quota again. Returns a warning if the restored data exceeds it.
pub(super) async fn reinstate(
    client: &Client,
    target: &Target<'_>,
    restored_bytes: u64,
) -> Result<Option<String>, Failure> {
    let Some(quota) = target.suspended_quota else {
        return Ok(None);
    };
    set(client, &target.policy.name, Some(quota)).await?;
    Ok((restored_bytes > quota).then(|| {
        format!(
            "bucket {} exceeds its quota of {}, so writes that grow it will fail; raise the quota \
             with `annulet bucket set --max-bytes`",
            target.policy.shown_name(),
            BinaryBytes(quota)
        )
    }))
}

async fn set(client: &Client, bucket: &str, quota: Option<u64>) -> Result<(), Failure> {
    let changes = BucketChanges {
        max_bytes: Some(quota),
        ..BucketChanges::default()
    };
    let changed = client.set_bucket(bucket, &changes).await;
    changed.map(drop).map_err(refused)
}
