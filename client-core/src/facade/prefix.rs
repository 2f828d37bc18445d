//! Keeps an adapter out of a bucket that would store all of its keys in one group.

use super::Bucket;
use crate::bucket;
use annulet_coordinator::{Error, ErrorKind, Result};

/// Waits until the client knows the bucket, which takes a request only if its view lacks it.
///
/// # Errors
/// As a read, if the bucket does not exist or no node can be reached.
pub fn find_bucket(bucket: &Bucket) -> impl Future<Output = Result<()>> + Send + use<> {
    let bucket = bucket.clone();
    async move { Box::pin(bucket.ours()?.mode()).await.map(drop) }
}

/// Checks the text that all keys of an adapter start with. A bucket that the client does not know
/// yet passes, so call this after [`find_bucket`] or a read.
///
/// # Errors
/// `InvalidInput` if the prefix contains the bucket's group separator.
pub fn check_prefix(bucket: &Bucket, prefix: &str) -> Result<()> {
    check(bucket.ours()?, prefix)
}

/// [`check_prefix`] for the Rust client's own adapters.
pub(crate) fn check(bucket: &bucket::Bucket, prefix: &str) -> Result<()> {
    let name = bucket.name();
    let view = bucket.view();
    let groups = view
        .bucket_named(name)
        .and_then(|one| view.groups(one.number));
    match groups.map(|groups| groups.separator) {
        Some(separator) if prefix.contains(separator) => {
            let why = format!(
                "bucket `{name}` groups its keys by `{separator}`, so all keys that start with \
                 `{prefix}` would form one group on the same nodes: use a bucket that was created \
                 without `--group-by`"
            );
            Err(Error::new(ErrorKind::InvalidInput, why))
        }
        Some(_) | None => Ok(()),
    }
}
