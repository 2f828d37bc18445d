//! The calls that cross into the bindings by name, with a [`Request`] and a [`Reply`].

use super::request::Request;
use super::{Bucket, BucketMoveStatus, BucketPolicy, Client, Count, Lock, Merging, Update};
use crate::{Resolved, Written, bucket, client};
use annulet_coordinator::{Error, ErrorKind, Result};

/// The result of a call.
#[derive(Debug)]
pub enum Reply {
    /// The call has no result.
    Nothing,
    /// Whether the key had a value.
    Flag(bool),
    /// The number of keys that were deleted.
    Deleted(u64),
    /// A counter's value.
    Integer(i64),
    /// A counter's value and expiry time.
    Count(Count),
    /// The result of a write.
    Written(Written),
    /// The same, or `None` if the key was absent.
    Touched(Option<Written>),
    /// The outcome of an earlier write.
    Resolved(Resolved),
    /// The siblings to merge.
    Merging(Merging),
    /// The steps of an update.
    Update(Update),
    /// A held lock.
    Lock(Lock),
    /// A bucket's policy.
    Policy(BucketPolicy),
    /// The policy of every bucket.
    Policies(Vec<BucketPolicy>),
    /// The progress of a move or an erasure.
    MoveStatus(BucketMoveStatus),
}

impl Bucket {
    /// Runs the method of [`crate::Bucket`] that has this name.
    ///
    /// # Errors
    /// As that method.
    pub fn call(
        &self,
        name: String,
        request: Request,
    ) -> impl Future<Output = Result<Reply>> + Send + use<> {
        let (handle, request) = (self.clone(), Box::new(request));
        async move {
            let bucket = match name.as_str() {
                "exists" | "begin_merge" | "resolve" => handle.ours()?,
                _ => handle.ours_to_write()?,
            };
            Box::pin(call_bucket(bucket, &name, request)).await
        }
    }
}

impl Client {
    /// Runs the method of [`crate::Client`] that has this name.
    ///
    /// # Errors
    /// As that method.
    pub fn call(
        &self,
        name: String,
        request: Request,
    ) -> impl Future<Output = Result<Reply>> + Send + use<> {
        let (handle, request) = (self.clone(), Box::new(request));
        async move { Box::pin(call_client(handle.owned.get()?, &name, request)).await }
    }
}

async fn call_bucket(
    bucket: &bucket::Bucket,
    call: &str,
    mut request: Box<Request>,
) -> Result<Reply> {
    let key = request.key.take().unwrap_or_default();
    let value = request.value.take().unwrap_or_default();
    let version = request.version.take().unwrap_or_default();
    let by = request.by.unwrap_or_default();
    Ok(match call {
        "exists" => Reply::Flag(bucket.exists_with(key, &request.reading()?).await?),
        "begin_merge" => {
            let merging = bucket.begin_merge(key, &request.reading()?).await?;
            Reply::Merging(Merging::new(merging))
        }
        "delete" => Reply::Written(bucket.delete_with(key, &request.writing()?).await?),
        "remove" => Reply::Flag(bucket.remove_with(key, &request.writing()?).await?),
        "delete_prefix" => {
            let (options, prefix) = (request.writing()?, request.prefix.unwrap_or_default());
            Reply::Deleted(if request.across_groups {
                bucket.delete_prefix_across_groups(prefix, &options).await?
            } else {
                bucket.delete_prefix_with(prefix, &options).await?
            })
        }
        "delete_group" => {
            let (options, group) = (request.writing()?, request.group.unwrap_or_default());
            Reply::Deleted(bucket.delete_group_with(group, &options).await?)
        }
        "clear" => Reply::Deleted(bucket.clear_with(&request.writing()?).await?),
        "increment" => Reply::Integer(bucket.increment_with(key, by, &request.counting()?).await?),
        "increment_detailed" => {
            let options = request.counting()?;
            Reply::Count(bucket.increment_detailed(key, by, &options).await?)
        }
        "lock" => {
            let (ttl, options) = request.locking()?;
            Reply::Lock(Lock::new(bucket.lock_with(key, ttl, &options).await?))
        }
        "touch" => Reply::Touched(bucket.touch_with(key, &request.writing()?).await?),
        "put_if_version" => {
            let options = request.writing()?;
            let put = bucket.put_if_version_with(key, value, &version, &options);
            Reply::Written(put.await?)
        }
        "put_if_absent" => {
            let options = request.writing()?;
            Reply::Written(bucket.put_if_absent_with(key, value, &options).await?)
        }
        "delete_if_version" => {
            let options = request.writing()?;
            let delete = bucket.delete_if_version_with(key, &version, &options);
            Reply::Written(delete.await?)
        }
        "begin_update" => {
            let update = bucket.begin_update(key, &request.writing()?).await?;
            Reply::Update(Update::new(update))
        }
        "resolve" => Reply::Resolved(bucket.resolve(key, &request.operation()?).await?),
        _ => return Err(unknown(call)),
    })
}

async fn call_client(
    client: &client::Client,
    call: &str,
    mut request: Box<Request>,
) -> Result<Reply> {
    let name = request.name.take().unwrap_or_default();
    let policy = |bucket| BucketPolicy::of(bucket, &client.view());
    let nothing = |()| Reply::Nothing;
    Ok(match call {
        "create_bucket" => {
            let spec = request.creating()?;
            Reply::Policy(policy(client.create_bucket_with(name, &spec).await?))
        }
        "set_bucket" => {
            let changes = request.changing()?;
            Reply::Policy(policy(client.set_bucket_with(&name, &changes).await?))
        }
        "delete_bucket" => nothing(client.delete_bucket(&name).await?),
        "move_bucket" => nothing(client.move_bucket(&name, &request.moving()?).await?),
        "cancel_bucket_move" => nothing(client.cancel_bucket_move(&name).await?),
        "bucket_move_status" => Reply::MoveStatus(client.bucket_move_status(&name).await?),
        "erase_deleted_buckets" => nothing(client.erase_deleted_buckets().await?),
        "erasure_status" => Reply::MoveStatus(client.erasure_status().await?),
        "buckets" => Reply::Policies(client.buckets().await?.into_iter().map(policy).collect()),
        _ => return Err(unknown(call)),
    })
}

fn unknown(call: &str) -> Error {
    let why = format!("the package made the unknown call `{call}`");
    Error::new(ErrorKind::Internal, why)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::facade::Fields;
    use crate::testing::Silent;

    #[tokio::test]
    async fn unknown_calls_and_arguments_are_errors() {
        let silent = Silent::new().await;
        let bucket = Bucket::new(silent.client.bucket("any"));
        let called = bucket.call("delete_all".into(), Request::default()).await;
        assert_eq!(called.err(), Some(unknown("delete_all")));
        let mut request = Request::default();
        let known = ["ttl", "ttl_ms", "tt", "ttl_", ""].map(|name| request.field(name).is_ok());
        assert_eq!(known, [true, true, false, false, false]);
    }
}
