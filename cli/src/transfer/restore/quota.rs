//! Suspends a bucket's quota during a restore.
//!
//! A backup can exceed its bucket's quota, and each node enforces its own share of a quota. The
//! journal records the quota before it is removed, so that a resumed restore can reinstate it.

use super::journal::Journal;
use super::target::{Target, refused};
use crate::failure::Failure;
use annulet::{BucketChanges, Client};
use indicatif::BinaryBytes;

/// Removes the quota of the target's bucket, which has this number, if it has one.
pub(super) async fn suspend(
    client: &Client,
    target: &mut Target<'_>,
    number: u32,
    journal: &Journal<'_>,
) -> Result<(), Failure> {
    let limit = client.view().size_limit(number);
    if let Some(quota) = limit.filter(|limit| !limit.evict) {
        journal.record_quota(number, quota.max_bytes).await?;
        target.suspended_quota = Some(quota.max_bytes);
        set(client, target, None).await?;
    }
    Ok(())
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
    set(client, target, Some(quota)).await?;
    Ok((restored_bytes > quota).then(|| {
        format!(
            "bucket {} exceeds its quota of {}, so writes that grow it will fail; raise the quota \
             with `annulet bucket set --max-bytes`",
            target.policy.shown_name(),
            BinaryBytes(quota)
        )
    }))
}

async fn set(client: &Client, target: &Target<'_>, quota: Option<u64>) -> Result<(), Failure> {
    let changes = BucketChanges {
        max_bytes: Some(quota),
        ..BucketChanges::default()
    };
    let changed = client.set_bucket(&target.policy.name, &changes).await;
    changed.map(drop).map_err(refused)
}
