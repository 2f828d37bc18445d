//! Distributed locks in strong buckets, with automatic renewal and fencing tokens.

use super::Bucket;
use super::strong::parse;
use crate::options::{ReadOptions, WriteOptions};
use annulet_coordinator::strong::lease::{Lease, check_ttl, retry_ms};
use annulet_coordinator::strong::{StrongOperation, Task};
use annulet_coordinator::{Error, ErrorKind, Outcome, Result};
use annulet_protocol::ids::OpId;
use annulet_protocol::register::{Change, Condition};
use annulet_ring::quorum::Side;
use bytes::Bytes;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::task::AbortHandle;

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
    held: Arc<Held>,
    token: u64,
    renewal: AbortHandle,
    is_released: AtomicBool,
}

/// One caller's claim on a lock's key.
#[derive(Debug)]
struct Claim {
    bucket: Bucket,
    key: Bytes,
    holder: OpId,
    /// The key's value while this caller holds it.
    value: Bytes,
    ttl_ms: u64,
}

#[derive(Debug)]
struct Held {
    claim: Claim,
    lease: Mutex<Lease>,
}

/// The holder of a lock, as a read found it.
enum Holder {
    None,
    This(Lease),
    Another,
}

impl Bucket {
    /// Acquires the lock `name` in a strong bucket, waiting for at most the client's timeout.
    ///
    /// The lock is the key `name`. If its holder dies, it is free again after `ttl`, which is
    /// 100 ms to 24 hours. A lock is not reentrant, and waiters are not served in order.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> annulet::Result<()> {
    /// # if std::env::var_os("ANNULET_SCENE").is_none() { return Ok(()) }
    /// # let client = annulet::Client::connect(annulet::Profile::find(None)?).await?;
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
    /// `Conflict` if another holder still has it when the time is up. Otherwise as
    /// [`Bucket::put`]; after an unknown outcome, the lock may stay taken for its TTL.
    pub async fn lock(&self, name: impl AsRef<[u8]>, ttl: Duration) -> Result<Lock> {
        self.lock_with(name, ttl, &LockOptions::default()).await
    }

    /// [`Bucket::lock`] with options.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> annulet::Result<()> {
    /// # if std::env::var_os("ANNULET_SCENE").is_none() { return Ok(()) }
    /// # let client = annulet::Client::connect(annulet::Profile::find(None)?).await?;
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
        let deadline_ms = self.mono_ms().saturating_add(wait_ms);
        self.client.shared().check_open().map_err(refused)?;
        let start = self.begin_strong(&key, None, "`lock`").await?;
        let claim = Claim {
            bucket: self.clone(),
            key,
            holder: start.op,
            value: format!("{}-{}", start.op.client, start.op.sequence).into(),
            ttl_ms,
        };
        let lease = claim.acquire(deadline_ms).await?;
        let held = Arc::new(Held {
            claim,
            lease: Mutex::new(lease),
        });
        Ok(Lock {
            token: lease.version.number,
            renewal: self.spawn(Arc::clone(&held).keep()).abort_handle(),
            held,
            is_released: AtomicBool::new(false),
        })
    }

    fn mono_ms(&self) -> u64 {
        self.client.shared().clock.mono_ms()
    }
}

impl Lock {
    /// The fencing token. Every later holder of this lock gets a higher one.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> annulet::Result<()> {
    /// # if std::env::var_os("ANNULET_SCENE").is_none() { return Ok(()) }
    /// # let client = annulet::Client::connect(annulet::Profile::find(None)?).await?;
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
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> annulet::Result<()> {
    /// # if std::env::var_os("ANNULET_SCENE").is_none() { return Ok(()) }
    /// # let client = annulet::Client::connect(annulet::Profile::find(None)?).await?;
    /// # let locks = client.bucket("strong");
    /// let lock = locks.lock("job:held", std::time::Duration::from_secs(10)).await?;
    /// assert!(lock.is_held());
    /// lock.release().await?;
    /// assert!(!lock.is_held());
    /// # Ok(()) }
    /// ```
    pub fn is_held(&self) -> bool {
        let now_ms = self.held.claim.bucket.mono_ms();
        !self.is_released.load(Ordering::Relaxed) && self.held.lease().is_held(now_ms)
    }

    /// Stops renewing the lock and frees it. Further calls do nothing.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> annulet::Result<()> {
    /// # if std::env::var_os("ANNULET_SCENE").is_none() { return Ok(()) }
    /// # let client = annulet::Client::connect(annulet::Profile::find(None)?).await?;
    /// # let locks = client.bucket("strong");
    /// let lock = locks.lock("job:release", std::time::Duration::from_secs(10)).await?;
    /// lock.release().await?;
    /// assert!(!locks.exists("job:release").await?);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// `Conflict` if the lock was lost, so another holder may have had it. Otherwise as
    /// [`Bucket::put`]; the lock then expires after its TTL.
    pub async fn release(&self) -> Result<()> {
        match self.stop() {
            true => Arc::clone(&self.held).release().await,
            false => Ok(()),
        }
    }

    /// Stops the renewal. Returns whether this is the first call.
    fn stop(&self) -> bool {
        self.renewal.abort();
        !self.is_released.swap(true, Ordering::Relaxed)
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        if self.stop() {
            let release = Arc::clone(&self.held).release();
            self.held.claim.bucket.spawn(release);
        }
    }
}

impl Claim {
    /// Takes the lock. While it is busy, only reads are sent, which do not preempt its renewals.
    async fn acquire(&self, deadline_ms: u64) -> Result<Lease> {
        let mut result = self.write(Condition::Absent).await;
        let mut tries = 0;
        loop {
            let now_ms = self.bucket.mono_ms();
            let error = match result {
                Ok(lease) if lease.is_held(now_ms) => return Ok(lease),
                Ok(_) => {
                    let why = "the lock expired before it was granted: use a longer TTL";
                    Error::new(ErrorKind::Timeout, why).with_outcome(Outcome::NotApplied)
                }
                Err(error) if error.kind() == ErrorKind::Conflict => busy(),
                Err(error) if is_transient(&error) => error,
                Err(error) => return Err(error),
            };
            if now_ms >= deadline_ms {
                return Err(error);
            }
            tries += 1;
            sleep(retry_ms(&self.holder, tries).min(deadline_ms - now_ms)).await;
            result = match self.read().await {
                Ok(Holder::None) => self.write(Condition::Absent).await,
                Ok(Holder::This(lease)) => Ok(lease),
                Ok(Holder::Another) => Err(busy()),
                Err(failed) => {
                    Err(failed.with_outcome(error.outcome().unwrap_or(Outcome::Unknown)))
                }
            };
        }
    }

    /// Writes the claim with a full TTL.
    async fn write(&self, condition: Condition) -> Result<Lease> {
        let bucket = &self.bucket;
        let attempt = |_| async move {
            let options = WriteOptions::default();
            let start = bucket.begin_write(self.key.clone(), &options).await?;
            let turn = bucket.turn(&start).await;
            let _turn = turn.map_err(|error| error.with_outcome(Outcome::NotApplied))?;
            let until_ms = bucket.mono_ms() + self.ttl_ms;
            let change = Change::Set {
                value: self.value.clone(),
                expires_at_ms: Some(bucket.now_ms() + self.ttl_ms),
                condition,
            };
            let deadline_ms = start.deadline_ms;
            let operation = StrongOperation::new(start, Task::Write(change))?.fenced();
            let version = bucket.drive(operation, deadline_ms).await?.written;
            let version = version.unwrap_or_default();
            Ok(Lease { version, until_ms })
        };
        bucket.counted_write(bucket.retrying(Side::Write, None, attempt).await)
    }

    /// Finds the holder. This settles a write of the claim whose outcome is unknown.
    async fn read(&self) -> Result<Holder> {
        // With a timeout of its own, it does not wait behind a burst.
        let options = ReadOptions {
            timeout: Some(self.bucket.client.shared().config.timeout),
            ..ReadOptions::default()
        };
        Ok(match self.bucket.get_with(&self.key, &options).await? {
            None => Holder::None,
            Some(entry) if entry.value != self.value => Holder::Another,
            Some(entry) => {
                let expires_at_ms = entry.expires_at_ms.unwrap_or(u64::MAX);
                let left_ms = expires_at_ms.saturating_sub(self.bucket.now_ms());
                Holder::This(Lease {
                    version: parse(&entry.version)?,
                    until_ms: self.bucket.mono_ms() + left_ms.min(self.ttl_ms),
                })
            }
        })
    }

    /// Renews a lease. `None`: the lock is lost.
    async fn renew(&self, lease: Lease) -> Result<Option<Lease>> {
        match self.write(Condition::Version(lease.version)).await {
            Err(error) if error.kind() == ErrorKind::Conflict => Ok(match self.read().await? {
                Holder::This(lease) => Some(lease),
                Holder::None | Holder::Another => None,
            }),
            renewed => renewed.map(Some),
        }
    }
}

impl Held {
    /// A lease is replaced as a whole, so poisoning needs no handling.
    fn lease(&self) -> MutexGuard<'_, Lease> {
        self.lease.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Renews the lock until it is lost. A lease that has run out stays lost.
    async fn keep(self: Arc<Self>) {
        let (claim, mut failures) = (&self.claim, 0);
        loop {
            let lease = *self.lease();
            sleep(match failures {
                0 => lease.renew_in_ms(claim.ttl_ms, claim.bucket.mono_ms()),
                _ => retry_ms(&claim.holder, failures),
            })
            .await;
            let renewed = claim.renew(lease).await;
            let is_in_time = lease.is_held(claim.bucket.mono_ms());
            match renewed {
                Ok(Some(renewed)) if is_in_time => (*self.lease(), failures) = (renewed, 0),
                Err(error) if is_in_time && is_transient(&error) => failures += 1,
                _ => break,
            }
        }
        self.lease().until_ms = 0;
    }

    async fn release(self: Arc<Self>) -> Result<()> {
        let Claim { bucket, key, .. } = &self.claim;
        let mut version = self.lease().version;
        loop {
            match bucket.delete_if_version(key, &version.to_string()).await {
                Err(error) if error.kind() == ErrorKind::Conflict => {}
                released => return released.map(drop),
            }
            // The last renewal may have been applied after it was given up.
            match self.claim.read().await? {
                Holder::This(lease) if lease.version != version => version = lease.version,
                _ => {
                    let why = "the lock was lost before its release: it expired or was deleted, \
                               and another holder may have had it";
                    let error = Error::new(ErrorKind::Conflict, why);
                    return Err(error.with_outcome(Outcome::NotApplied));
                }
            }
        }
    }
}

fn busy() -> Error {
    let why = "the lock is held by another holder: try again later, or increase the timeout";
    Error::new(ErrorKind::Conflict, why).with_outcome(Outcome::NotApplied)
}

/// Unlike [`Error::is_retryable`], this includes unknown outcomes, which [`Claim::read`] settles.
fn is_transient(error: &Error) -> bool {
    use ErrorKind::{Overloaded, Timeout, Unavailable};
    matches!(error.kind(), Unavailable | Timeout | Overloaded)
}

async fn sleep(ms: u64) {
    tokio::time::sleep(Duration::from_millis(ms)).await;
}
