//! Operations in strong buckets: conditional writes, and resolving unknown outcomes.

use super::{Bucket, Live, Read, expires_at_ms_of};
use crate::driver::key_lock::KeyLock;
use crate::driver::run::run;
use crate::options::{ReadOptions, Ttl, WriteOptions, Written};
use crate::statistics::add;
use annulet_coordinator::OpId;
use annulet_coordinator::client::OpContext;
use annulet_coordinator::session::By;
use annulet_coordinator::strong::{Resolved, StrongDone, StrongOperation, Task};
use annulet_coordinator::{Error, ErrorKind, Outcome, Result};
use annulet_protocol::ballot::Ballot;
use annulet_protocol::register::{Change, Condition};
use annulet_protocol::session::Known;
use annulet_ring::quorum::Side;
use bytes::Bytes;
use std::time::Duration;

impl Bucket {
    /// Stores a value only if the key's current value has this version (compare-and-set). Requires
    /// a strong bucket. Without a TTL of the call or of the bucket, the key keeps its expiry time.
    ///
    /// ```
    #[doc = connected!()]
    /// # let flags = client.bucket("strong");
    /// use annulet::ErrorKind;
    ///
    /// let first = flags.put("flag:put_if", "off").await?;
    /// flags.put_if_version("flag:put_if", "on", &first.version).await?;
    ///
    /// // The key has changed since `first`, so this write conflicts.
    /// let late = flags.put_if_version("flag:put_if", "off", &first.version).await;
    /// assert_eq!(late.map_err(|error| error.kind()), Err(ErrorKind::Conflict));
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// `Conflict` if the key has another version or no value; nothing was changed. Otherwise as
    /// [`Bucket::put`]. If the outcome is unknown, [`Bucket::resolve`] can determine it.
    pub async fn put_if_version(
        &self,
        key: impl AsRef<[u8]>,
        value: impl Into<Bytes>,
        version: &str,
    ) -> Result<Written> {
        let options = WriteOptions::default();
        self.put_if_version_with(key, value, version, &options)
            .await
    }

    /// [`Bucket::put_if_version`] with options.
    ///
    /// ```
    #[doc = connected!()]
    /// # let locks = client.bucket("strong");
    /// use annulet::{Ttl, WriteOptions};
    /// use std::time::Duration;
    ///
    /// let lock = locks.put("job:put_if", "worker-3").await?;
    /// // Renews the lock only if this worker still holds it.
    /// let for_a_minute = WriteOptions {
    ///     ttl: Ttl::After(Duration::from_mins(1)),
    ///     ..WriteOptions::default()
    /// };
    /// locks.put_if_version_with("job:put_if", "worker-3", &lock.version, &for_a_minute).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// As `put_if_version`.
    pub async fn put_if_version_with(
        &self,
        key: impl AsRef<[u8]>,
        value: impl Into<Bytes>,
        version: &str,
        options: &WriteOptions,
    ) -> Result<Written> {
        let condition = Condition::Version(parse(version)?);
        self.put_if(key, value.into(), condition, options).await
    }

    /// Stores a value only if the key has none. Requires a strong bucket.
    ///
    /// ```
    #[doc = connected!()]
    /// # let names = client.bucket("strong");
    /// # names.delete("name:ada").await?;
    /// use annulet::ErrorKind;
    ///
    /// names.put_if_absent("name:ada", "user:1").await?;
    /// let taken = names.put_if_absent("name:ada", "user:2").await;
    /// assert_eq!(taken.map_err(|error| error.kind()), Err(ErrorKind::Conflict));
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// `Conflict` if the key has a value. Otherwise as [`Bucket::put_if_version`].
    pub async fn put_if_absent(
        &self,
        key: impl AsRef<[u8]>,
        value: impl Into<Bytes>,
    ) -> Result<Written> {
        self.put_if_absent_with(key, value, &WriteOptions::default())
            .await
    }

    /// [`Bucket::put_if_absent`] with options.
    ///
    /// ```
    #[doc = connected!()]
    /// # let locks = client.bucket("strong");
    /// # locks.delete("job:if_absent").await?;
    /// use annulet::{Ttl, WriteOptions};
    /// use std::time::Duration;
    ///
    /// // If the holder fails, the lock is free again after half a minute.
    /// let lease = WriteOptions {
    ///     ttl: Ttl::After(Duration::from_secs(30)),
    ///     ..WriteOptions::default()
    /// };
    /// let lock = locks.put_if_absent_with("job:if_absent", "worker-3", &lease).await?;
    /// println!("held as version {}", lock.version);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// As `put_if_absent`.
    pub async fn put_if_absent_with(
        &self,
        key: impl AsRef<[u8]>,
        value: impl Into<Bytes>,
        options: &WriteOptions,
    ) -> Result<Written> {
        self.put_if(key, value.into(), Condition::Absent, options)
            .await
    }

    /// Deletes a key only if its current value has this version. Requires a strong bucket.
    ///
    /// ```
    #[doc = connected!()]
    /// # let locks = client.bucket("strong");
    /// let lock = locks.put("job:delete_if", "worker-3").await?;
    /// // Releases the lock only if this worker still holds it.
    /// locks.delete_if_version("job:delete_if", &lock.version).await?;
    /// assert!(!locks.exists("job:delete_if").await?);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// As [`Bucket::put_if_version`].
    pub async fn delete_if_version(&self, key: impl AsRef<[u8]>, version: &str) -> Result<Written> {
        self.delete_if_version_with(key, version, &WriteOptions::default())
            .await
    }

    /// [`Bucket::delete_if_version`] with options. The TTL is ignored.
    ///
    /// ```
    #[doc = connected!()]
    /// # let locks = client.bucket("strong");
    /// use annulet::WriteOptions;
    /// use std::time::Duration;
    ///
    /// let lock = locks.put("job:delete_with", "worker-3").await?;
    /// let patient = WriteOptions {
    ///     timeout: Some(Duration::from_secs(10)),
    ///     ..WriteOptions::default()
    /// };
    /// locks.delete_if_version_with("job:delete_with", &lock.version, &patient).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// As `delete_if_version`.
    pub async fn delete_if_version_with(
        &self,
        key: impl AsRef<[u8]>,
        version: &str,
        options: &WriteOptions,
    ) -> Result<Written> {
        let condition = Condition::Version(parse(version)?);
        let key = Bytes::copy_from_slice(key.as_ref());
        self.write_if(key, None, condition, options).await
    }

    /// Determines whether a write with an unknown outcome was applied, in a strong bucket. A write
    /// reported as not applied will never be applied later.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # if std::env::var_os("ANNULET_TESTBED").is_none() { return Ok(()) }
    /// # let client = annulet::Client::connect(annulet::Profile::find(None)?).await?;
    /// # let locks = client.bucket("strong");
    /// # let op_id = "00112233445566778899aabbccddeeff-2-18bcfe56800-1".parse()?;
    /// use annulet::Resolved;
    ///
    /// // `op_id` is the result of `Error::op_id`.
    /// match locks.resolve("job:resolve", &op_id).await? {
    ///     Resolved::Applied { version } => println!("applied as {version}"),
    ///     Resolved::NotApplied => println!("not applied, and never will be"),
    ///     Resolved::Forgotten => println!("the outcome can no longer be determined"),
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// `InvalidInput`, or `Unavailable`, `Timeout` or `Overloaded` if too few replicas answered.
    /// Repeating the call is safe.
    pub async fn resolve(&self, key: impl AsRef<[u8]>, op_id: &OpId) -> Result<Resolved> {
        let counters = &self.client.shared().counters;
        add(&counters.writes, 1);
        let key = Bytes::copy_from_slice(key.as_ref());
        let done = self.try_resolve(key, op_id).await;
        let done = done.inspect_err(|_| add(&counters.errors, 1))?;
        Ok(match done.resolved {
            Some(Resolved::Applied { version }) => Resolved::Applied {
                version: version.to_string(),
            },
            Some(Resolved::Forgotten) => Resolved::Forgotten,
            Some(Resolved::NotApplied) | None => Resolved::NotApplied,
        })
    }

    async fn try_resolve(&self, key: Bytes, op_id: &OpId) -> Result<StrongDone> {
        self.client.shared().check_open()?;
        let _writing = self.writing(&key);
        let call = self.call(key.clone(), None, None);
        let start = self.begin_call(Side::Write, call).await?;
        let _turn = self.turn(&start).await?;
        self.run_strong(start, Task::Resolve(*op_id)).await
    }

    /// `floor` is the oldest state that the read may return.
    pub(super) async fn read_strong(
        &self,
        start: OpContext,
        options: &ReadOptions,
        head_only: bool,
        floor: Option<Known>,
    ) -> Result<Read> {
        refuse_read_level(options)?;
        let stale = options.stale && self.may_be_stale(&start);
        let read = Task::Read { head_only, stale };
        let mut operation = StrongOperation::new(start.clone(), read)?;
        if let Some(floor) = floor {
            operation = operation.at_least(&floor);
        }
        let done = self.drive(operation, start.deadline_ms).await?;
        let by = if done.stale { By::StaleRead } else { By::Read };
        if let Some(head) = &done.head {
            self.record(&start, by, || Known::Register(head.version));
        }
        let live = done.head.filter(|_| done.live).map(|head| Live {
            version: head.version.to_string(),
            expires_at_ms: head.expires_at_ms,
        });
        let value = done.value;
        Ok(Read {
            value,
            live,
            stamp: None,
            length: done.head.map(|head| head.length),
        })
    }

    /// Whether the session allows a read from a single replica, which may lack a version that the
    /// session has evicted.
    pub(super) fn may_be_stale(&self, start: &OpContext) -> bool {
        let session = self.session.as_ref();
        session.is_none_or(|session| session.may_be_stale(start.key_id))
    }

    pub(super) async fn write_strong(
        &self,
        start: OpContext,
        value: Option<Bytes>,
        condition: Condition,
        options: &WriteOptions,
    ) -> Result<Written> {
        refuse_level(options)?;
        let refused = |error: Error| error.with_outcome(Outcome::NotApplied);
        let of_bucket = start.bucket().ttl_ms;
        let expires_at_ms = expires_at_ms_of(options.ttl, of_bucket, self.now_ms());
        let expires_at_ms = expires_at_ms.map_err(refused)?;
        let change = match value {
            Some(value) => Change::Set {
                value,
                expires_at_ms,
                condition,
            },
            None => Change::Delete { condition },
        };
        let _turn = self.turn(&start).await.map_err(refused)?;
        let mut operation = StrongOperation::new(start.clone(), Task::Write(change))?;
        let has_no_ttl = options.ttl == Ttl::Bucket && of_bucket.is_none();
        if matches!(condition, Condition::Version(_)) && (options.keep_ttl || has_no_ttl) {
            operation = operation.keeping_expiry();
        }
        let done = self.drive(operation, start.deadline_ms).await?;
        let version = done.written.unwrap_or_default();
        self.record(&start, By::Write, || Known::Register(version));
        Ok(written(version))
    }

    pub(super) async fn touch_strong(
        &self,
        start: OpContext,
        options: &WriteOptions,
    ) -> Result<Option<Written>> {
        refuse_level(options)?;
        let refused = |error: Error| error.with_outcome(Outcome::NotApplied);
        let of_bucket = start.bucket().ttl_ms;
        let expires_at_ms = expires_at_ms_of(options.ttl, of_bucket, self.now_ms());
        let expires_at_ms = expires_at_ms.map_err(refused)?;
        let touch = Task::Write(Change::Touch { expires_at_ms });
        let _turn = self.turn(&start).await.map_err(refused)?;
        // A Paxos round finds the newest version, so the session's floor is not needed.
        let done = self.run_strong(start.clone(), touch).await?;
        if let Some(seen) = done.written.or(done.head.map(|head| head.version)) {
            self.record(&start, By::Write, || Known::Register(seen));
        }
        Ok(done.written.map(|version| Written {
            superseded: done.superseded,
            ..written(version)
        }))
    }

    /// Waits for this client's write lock on the key.
    pub(super) async fn turn(&self, start: &OpContext) -> Result<KeyLock> {
        let shared = self.client.shared();
        let left_ms = start.budget_ms(shared.clock.mono_ms());
        let left = Duration::from_millis(left_ms.into());
        shared.writes.wait(start.key_id, left).await
    }

    pub(super) async fn run_strong(&self, start: OpContext, task: Task) -> Result<StrongDone> {
        let deadline_ms = start.deadline_ms;
        let operation = StrongOperation::new(start, task)?;
        self.drive(operation, deadline_ms).await
    }

    pub(super) async fn drive(
        &self,
        operation: StrongOperation,
        deadline_ms: u64,
    ) -> Result<StrongDone> {
        let span = tracing::debug_span!("annulet.strong", bucket = %self.name);
        let operation = if self.is_update {
            operation.in_update()
        } else {
            operation
        };
        run(span, self.client.shared(), operation, deadline_ms).await
    }

    async fn put_if(
        &self,
        key: impl AsRef<[u8]>,
        value: Bytes,
        condition: Condition,
        options: &WriteOptions,
    ) -> Result<Written> {
        let key = Bytes::copy_from_slice(key.as_ref());
        self.write_if(key, Some(value), condition, options).await
    }

    pub(super) async fn write_if(
        &self,
        key: Bytes,
        value: Option<Bytes>,
        condition: Condition,
        options: &WriteOptions,
    ) -> Result<Written> {
        let counters = &self.client.shared().counters;
        add(&counters.writes, 1);
        let done = self.try_write(key, value, condition, options).await;
        done.inspect_err(|_| add(&counters.errors, 1))
    }
}

fn written(version: Ballot) -> Written {
    Written {
        version: version.to_string(),
        superseded: false,
        ..Written::default()
    }
}

pub(super) fn parse(version: &str) -> Result<Ballot> {
    version.parse().map_err(|why: String| {
        Error::new(ErrorKind::InvalidInput, why).with_outcome(Outcome::NotApplied)
    })
}

/// A strong read always uses a majority, so it takes no level.
pub(super) fn refuse_read_level(options: &ReadOptions) -> Result<()> {
    if options.level.is_some() {
        let why = "a strong bucket takes no level: omit it for a linearizable read, or use `stale` \
                   to read from any one replica";
        return Err(Error::new(ErrorKind::InvalidInput, why));
    }
    Ok(())
}

/// A strong write always uses a majority, so it takes no level.
pub(super) fn refuse_level(options: &WriteOptions) -> Result<()> {
    match options.level {
        None => Ok(()),
        Some(level) => {
            let why = format!("a strong bucket takes no level: remove `{level}` from the write");
            let error = Error::new(ErrorKind::InvalidInput, why);
            Err(error.with_outcome(Outcome::NotApplied))
        }
    }
}
