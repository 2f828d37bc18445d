//! Distributed locks in strong buckets, with automatic renewal and fencing tokens.

mod claim;
mod task;

use super::Bucket;
use crate::driver::key_lock::leases::Leases;
use annulet_coordinator::strong::lease::{self, check_ttl};
use annulet_coordinator::{Error, Outcome, Result};
use bytes::Bytes;
use claim::Claim;
use std::time::Duration;
use task::Handle;

/// Options of [`Bucket::lock_with`]. Build it with `..Default::default()`, since it may gain
/// fields.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LockOptions {
    /// How long to keep trying. Zero makes one attempt, and [`Duration::MAX`] waits without limit.
    /// `None`: the client's timeout. An attempt that has started may take the client's timeout.
    pub timeout: Option<Duration>,
}

/// A held lock. The client renews it until it is released. Dropping it releases it in the
/// background; if the process exits first, it expires after its TTL.
///
/// A holder that is paused or cut off for longer than the TTL loses the lock, and may not notice in
/// time. Pass [`Lock::token`] to the protected resource, so that it can reject a former holder.
#[derive(Debug)]
#[must_use = "dropping a lock releases it"]
pub struct Lock {
    handle: Handle,
    token: u64,
}

impl Bucket {
    /// Acquires the lock `name` in a strong bucket, waiting for at most the client's timeout.
    ///
    /// The lock is the key `name`. If its holder dies, it is free again after `ttl`, which is
    /// 100 ms to 24 hours. A lock is not reentrant. The waiters of one client are served in order,
    /// and a client lets other waiting clients go first before it takes the lock again.
    ///
    /// If the call fails or is cancelled, the client frees any lock that the call may have taken.
    ///
    /// ```
    #[doc = connected!()]
    /// # let locks = client.bucket("strong");
    /// use std::time::Duration;
    ///
    /// let lock = locks.lock("job:report", Duration::from_secs(10)).await?;
    /// println!("working under token {}", lock.token());
    /// lock.release().await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// `Conflict` if another holder still has it when the time is up. `Overloaded` if 100,000 calls
    /// of this client are waiting for it. Otherwise as [`Bucket::put`].
    pub async fn lock(&self, name: impl AsRef<[u8]>, ttl: Duration) -> Result<Lock> {
        self.lock_with(name, ttl, &LockOptions::default()).await
    }

    /// [`Bucket::lock`] with options.
    ///
    /// ```
    #[doc = connected!()]
    /// # let locks = client.bucket("strong");
    /// use annulet::{ErrorKind, LockOptions};
    /// use std::time::Duration;
    ///
    /// let ttl = Duration::from_secs(10);
    /// let once = LockOptions { timeout: Some(Duration::ZERO), ..LockOptions::default() };
    /// let lock = locks.lock_with("job:backup", ttl, &once).await?;
    /// let second = locks.lock_with("job:backup", ttl, &once).await;
    /// assert_eq!(second.err().map(|error| error.kind()), Some(ErrorKind::Conflict));
    /// lock.release().await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// As `lock`.
    pub async fn lock_with(
        &self,
        name: impl AsRef<[u8]>,
        ttl: Duration,
        options: &LockOptions,
    ) -> Result<Lock> {
        let ttl_ms = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
        check_ttl(ttl_ms)?;
        let refused = |error: Error| error.with_outcome(Outcome::NotApplied);
        let key = Bytes::copy_from_slice(name.as_ref());
        let wait_ms = self.timeout_ms(options.timeout);
        let deadline_ms = self.lease_ms().saturating_add(wait_ms);
        self.client.shared().check_open().map_err(refused)?;
        let start = self.begin_strong(&key, None, "`lock`").await?;
        let slot = (start.key_id, key.clone());
        let position = self.leases().join(slot, self.client.shared().clock)?;
        let claim = Claim {
            bucket: self.clone(),
            key,
            rules: lease::claim::Claim::new(&start, ttl_ms),
            written_in: Default::default(),
        };
        let (handle, lease) = Handle::acquire(claim, position, deadline_ms).await?;
        let token = lease.token();
        Ok(Lock { handle, token })
    }

    fn leases(&self) -> &Leases {
        &self.client.shared().writes.leases
    }

    /// The clock of locks. It counts suspension, because the lease runs on in the cluster.
    fn lease_ms(&self) -> u64 {
        self.client.shared().clock.boot_ms()
    }
}

impl Lock {
    /// The fencing token. Every later holder of this lock gets a higher one.
    ///
    /// ```
    #[doc = connected!()]
    /// # let locks = client.bucket("strong");
    /// let ttl = std::time::Duration::from_secs(10);
    /// let first = locks.lock("job:token", ttl).await?;
    /// first.release().await?;
    /// let second = locks.lock("job:token", ttl).await?;
    /// assert!(second.token() > first.token());
    /// # second.release().await?;
    /// # Ok(()) }
    /// ```
    pub fn token(&self) -> u64 {
        self.token
    }

    /// Whether the lock is neither released nor known to be lost. It contacts no server.
    ///
    /// ```
    #[doc = connected!()]
    /// # let locks = client.bucket("strong");
    /// let lock = locks.lock("job:held", std::time::Duration::from_secs(10)).await?;
    /// assert!(lock.is_held());
    /// lock.release().await?;
    /// assert!(!lock.is_held());
    /// # Ok(()) }
    /// ```
    pub fn is_held(&self) -> bool {
        self.handle.is_held()
    }

    /// Stops renewing the lock and frees it. The release continues if this call is cancelled.
    /// It can be called again, and succeeds only once the lock has been released.
    ///
    /// ```
    #[doc = connected!()]
    /// # let locks = client.bucket("strong");
    /// let lock = locks.lock("job:release", std::time::Duration::from_secs(10)).await?;
    /// lock.release().await?;
    /// assert!(!locks.exists("job:release").await?);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// `Conflict` if the lock was lost, so another holder may have had it. Otherwise as
    /// [`Bucket::put`]; after `Unavailable`, `Timeout` or `Overloaded`, the client keeps trying in
    /// the background until the lock expires or the client is closed.
    pub async fn release(&self) -> Result<()> {
        self.handle.release().await
    }

    /// Releases the lock in the background, as dropping it does.
    pub(crate) fn abandon(&self) {
        self.handle.stop();
    }
}
