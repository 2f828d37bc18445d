//! Read-modify-write in strong buckets, as a compare-and-set loop.

use super::Bucket;
use super::strong::{parse, refuse_level};
use crate::driver::key_lock::{KeyLock, Lent};
use crate::options::{Entry, ReadOptions, Ttl, WriteOptions, Written};
use annulet_coordinator::strong::update::{Step, Update as Loop};
use annulet_coordinator::{Error, ErrorKind, Outcome, Result};
use annulet_protocol::hash::KeyId;
use annulet_protocol::register::Condition;
use bytes::Bytes;
use std::time::Duration;

impl Bucket {
    /// Atomically replaces a value with the result of `change`, in a strong bucket.
    ///
    /// If another writer changes the key first, `change` is called again with the newest value. It
    /// receives `None` for an absent key, and returns `None` to delete the key. The call returns
    /// `None` if the key was absent and stays absent.
    ///
    /// Without a TTL of the call or of the bucket, the key keeps its expiry time. Pass
    /// [`Ttl::Never`] to make it permanent.
    ///
    /// ```
    #[doc = connected!()]
    /// # let counters = client.bucket("strong");
    /// # counters.delete("visits:update").await?;
    /// let visit = |value: Option<&bytes::Bytes>| {
    ///     let visits = value.and_then(|value| String::from_utf8_lossy(value).parse().ok());
    ///     Some((visits.unwrap_or(0u64) + 1).to_string().into())
    /// };
    /// counters.update("visits:update", visit).await?;
    /// counters.update("visits:update", visit).await?;
    /// let visits = counters.get("visits:update").await?;
    /// assert_eq!(visits.map(|entry| entry.value), Some("2".into()));
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// As [`Bucket::put_if_version`], and `Timeout` if conflicts continue until the deadline.
    pub async fn update(
        &self,
        key: impl AsRef<[u8]>,
        change: impl FnMut(Option<&Bytes>) -> Option<Bytes>,
    ) -> Result<Option<Written>> {
        self.update_with(key, change, &WriteOptions::default())
            .await
    }

    /// [`Bucket::update`] with options. The timeout covers all attempts together.
    ///
    /// ```
    #[doc = connected!()]
    /// # let queues = client.bucket("strong");
    /// # queues.delete("queue:update").await?;
    /// use annulet::WriteOptions;
    /// use std::time::Duration;
    ///
    /// // Under contention, the update may need several attempts.
    /// let patient = WriteOptions {
    ///     timeout: Some(Duration::from_secs(10)),
    ///     ..WriteOptions::default()
    /// };
    /// let push = |queue: Option<&bytes::Bytes>| {
    ///     let mut queue = queue.map(|queue| queue.to_vec()).unwrap_or_default();
    ///     queue.extend(b"job-7\n");
    ///     Some(queue.into())
    /// };
    /// queues.update_with("queue:update", push, &patient).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// As `update`.
    pub async fn update_with(
        &self,
        key: impl AsRef<[u8]>,
        mut change: impl FnMut(Option<&Bytes>) -> Option<Bytes>,
        options: &WriteOptions,
    ) -> Result<Option<Written>> {
        let mut update = self.begin_update(key, options).await?;
        loop {
            let entry = update.value().await?;
            let next = change(entry.as_ref().map(|entry| &entry.value));
            if let Committed::Done(written) = update.commit(next).await? {
                return Ok(written);
            }
        }
    }

    /// Starts a [`Bucket::update`] that the caller drives step by step, without a closure.
    ///
    /// ```
    #[doc = connected!()]
    /// # let flags = client.bucket("strong");
    /// use annulet::{Committed, WriteOptions};
    ///
    /// let mut update = flags.begin_update("flag:begin", &WriteOptions::default()).await?;
    /// loop {
    ///     let on = update.value().await?.is_some_and(|flag| flag.value == "on");
    ///     let flipped = if on { "off" } else { "on" };
    ///     if let Committed::Done(_) = update.commit(Some(flipped.into())).await? {
    ///         break;
    ///     }
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// `InvalidInput`; nothing was sent.
    pub async fn begin_update(
        &self,
        key: impl AsRef<[u8]>,
        options: &WriteOptions,
    ) -> Result<Update> {
        let key = Bytes::copy_from_slice(key.as_ref());
        let start = self.begin_strong(&key, options.timeout, "`update`").await?;
        refuse_level(options)?;
        Ok(Update {
            bucket: Self {
                is_update: true,
                ..self.uncached()
            },
            key,
            key_id: start.key_id,
            options: options.clone(),
            state: Loop::new(start.deadline_ms),
            is_read: false,
            expires_at_ms: None,
            turn: None,
        })
    }
}

/// An update in progress. Call [`Update::value`] and then [`Update::commit`], and repeat until the
/// result is [`Committed::Done`].
///
/// ```
#[doc = connected!()]
/// # let stock = client.bucket("strong");
/// use annulet::{Committed, WriteOptions};
///
/// stock.put("apples:update", "3").await?;
/// let mut update = stock.begin_update("apples:update", &WriteOptions::default()).await?;
/// loop {
///     let left = update.value().await?;
///     let left = left.and_then(|left| String::from_utf8_lossy(&left.value).parse::<u32>().ok());
///     // Deletes the key when the last item is taken.
///     let next = left.filter(|left| *left > 1).map(|left| (left - 1).to_string().into());
///     if let Committed::Done(_) = update.commit(next).await? {
///         break;
///     }
/// }
/// assert_eq!(stock.get("apples:update").await?.map(|left| left.value), Some("2".into()));
/// # Ok(()) }
/// ```
#[derive(Debug)]
pub struct Update {
    bucket: Bucket,
    key: Bytes,
    key_id: KeyId,
    options: WriteOptions,
    state: Loop,
    /// The value has been read since the last commit.
    is_read: bool,
    /// The expiry time of the value that was read.
    expires_at_ms: Option<u64>,
    /// This client's update lock on the key, held since the read.
    turn: Option<Lent>,
}

/// The result of [`Update::commit`].
///
/// ```
#[doc = connected!()]
/// # let flags = client.bucket("strong");
/// use annulet::{Committed, WriteOptions};
///
/// flags.put("flag:committed", "off").await?;
/// let mut update = flags.begin_update("flag:committed", &WriteOptions::default()).await?;
/// update.value().await?;
/// // Another write intervenes.
/// flags.put("flag:committed", "on").await?;
/// assert_eq!(update.commit(None).await?, Committed::Again);
/// update.value().await?;
/// assert!(matches!(update.commit(None).await?, Committed::Done(Some(_))));
/// # Ok(()) }
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Committed {
    /// The value was written or deleted; `None` if there was no value to delete.
    Done(Option<Written>),
    /// Another writer changed the key first: read the value again.
    Again,
}

impl Update {
    /// Reads the current value; `None` if the key is absent.
    ///
    /// ```
    #[doc = connected!()]
    /// # let flags = client.bucket("strong");
    /// use annulet::WriteOptions;
    ///
    /// flags.put("flag:value", "on").await?;
    /// let mut update = flags.begin_update("flag:value", &WriteOptions::default()).await?;
    /// assert_eq!(update.value().await?.map(|flag| flag.value), Some("on".into()));
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// As [`Bucket::get`], and `Timeout` if the update's deadline has passed.
    pub async fn value(&mut self) -> Result<Option<Entry>> {
        self.read(None).await
    }

    /// [`Update::value`] with the size limit of `Bucket::get_limited`. Not a stable API.
    #[doc(hidden)]
    pub async fn value_limited(&mut self, bytes_max: u32) -> Result<Option<Entry>> {
        self.read(Some(bytes_max)).await
    }

    async fn read(&mut self, bytes_max: Option<u32>) -> Result<Option<Entry>> {
        let turn = self.turn().await?;
        let options = ReadOptions {
            timeout: Some(self.left()?),
            ..ReadOptions::default()
        };
        let read = match bytes_max {
            Some(limit) => self.bucket.get_limited(&self.key, limit, &options).await,
            None => self.bucket.get_with(&self.key, &options).await,
        };
        let read = read.map_err(|error| self.state.explain(error));
        let entry = read.map_err(|error| error.with_outcome(Outcome::NotApplied))?;
        let version = entry.as_ref().map(|entry| parse(&entry.version));
        self.state.saw(version.transpose()?);
        self.expires_at_ms = entry.as_ref().and_then(|entry| entry.expires_at_ms);
        self.is_read = true;
        self.lend(turn);
        Ok(entry)
    }

    /// Writes `value`, or deletes the key for `None`, if the key is unchanged since
    /// [`Update::value`].
    ///
    /// ```
    #[doc = connected!()]
    /// # let flags = client.bucket("strong");
    /// use annulet::{Committed, WriteOptions};
    ///
    /// flags.put("flag:commit", "on").await?;
    /// let mut update = flags.begin_update("flag:commit", &WriteOptions::default()).await?;
    /// update.value().await?;
    /// let committed = update.commit(Some("off".into())).await?;
    /// assert!(matches!(committed, Committed::Done(Some(_))));
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// As [`Bucket::put_if_version`], except that a conflict returns [`Committed::Again`].
    /// `InvalidInput` if the value was not read first.
    pub async fn commit(&mut self, value: Option<Bytes>) -> Result<Committed> {
        self.commit_if(value, self.options.ttl, self.state.condition())
            .await
    }

    /// [`Update::commit`] with a TTL. It also requires that the expiry time is unchanged, so it
    /// never undoes a concurrent touch. Not a stable API.
    #[doc(hidden)]
    pub async fn commit_with_ttl(&mut self, value: Option<Bytes>, ttl: Ttl) -> Result<Committed> {
        let condition = match self.state.condition() {
            Condition::Version(version) => Condition::VersionAndExpiry(version, self.expires_at_ms),
            other => other,
        };
        self.commit_if(value, ttl, condition).await
    }

    async fn commit_if(
        &mut self,
        value: Option<Bytes>,
        ttl: Ttl,
        condition: Condition,
    ) -> Result<Committed> {
        if !self.is_read {
            let why = "the update has not read the current value: read it before committing";
            let error = Error::new(ErrorKind::InvalidInput, why);
            return Err(error.with_outcome(Outcome::NotApplied));
        }
        if value.is_none() && condition == Condition::Absent {
            self.turn = None;
            return Ok(Committed::Done(None));
        }
        let turn = self.turn.take().and_then(|lent| lent.take());
        let options = WriteOptions {
            timeout: Some(self.left()?),
            ttl,
            ..self.options.clone()
        };
        let key = self.key.clone();
        let result = self.bucket.write_if(key, value, condition, &options).await;
        let step = self.state.after(result)?;
        self.is_read = false;
        match step {
            Step::Done(written) => Ok(Committed::Done(Some(written))),
            Step::Again => {
                turn.into_iter().for_each(|turn| self.lend(turn));
                Ok(Committed::Again)
            }
        }
    }

    /// Takes back the lent lock, or waits for a new one if the loan has expired.
    async fn turn(&mut self) -> Result<KeyLock> {
        if let Some(turn) = self.turn.take().and_then(|lent| lent.take()) {
            return Ok(turn);
        }
        let updates = &self.bucket.client.shared().updates;
        let turn = updates.wait(self.key_id, self.left()?).await;
        turn.map_err(|error| error.with_outcome(Outcome::NotApplied))
    }

    fn lend(&mut self, turn: KeyLock) {
        self.turn = Some(turn.lend(&self.bucket.client.shared().runtime));
    }

    fn now_ms(&self) -> u64 {
        self.bucket.client.shared().clock.mono_ms()
    }

    fn left(&self) -> Result<Duration> {
        self.state
            .budget_ms(self.now_ms())
            .map(Duration::from_millis)
    }
}
