//! Renews the TTL of a value without rewriting it.

use super::route::Kind;
use super::{Bucket, expires_at_ms_of};
use crate::driver::run::run;
use crate::options::{Ttl, WriteOptions, Written};
use crate::statistics::add;
use annulet_coordinator::client::OpContext;
use annulet_coordinator::lww::touch::{TouchDone, TouchOperation};
use annulet_coordinator::session::By;
use annulet_coordinator::{Error, ErrorKind, Outcome, Reason, Result};
use annulet_protocol::bucket::Mode;
use annulet_protocol::session::Known;
use annulet_ring::quorum::Side;
use bytes::Bytes;

impl Bucket {
    /// Resets a value's TTL from now, without resending the value. Returns `None` if the key is
    /// absent. Renewing a login this way never restores an older value or overwrites a newer one.
    ///
    /// ```
    #[doc = connected!()]
    /// # let sessions = client.bucket("default");
    /// use annulet::Ttl;
    /// use std::time::Duration;
    ///
    /// sessions.put("session:touch", "user:1").await?;
    /// let half_an_hour = Ttl::After(Duration::from_mins(30));
    /// assert!(sessions.touch("session:touch", half_an_hour).await?.is_some());
    /// // This session has expired, or never existed.
    /// assert_eq!(sessions.touch("session:nobody", half_an_hour).await?, None);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// As [`Bucket::put`]. Also `InvalidInput` in a `siblings` bucket, and for [`Ttl::Bucket`]
    /// if the bucket has no default TTL.
    pub async fn touch(&self, key: impl AsRef<[u8]>, ttl: Ttl) -> Result<Option<Written>> {
        let options = WriteOptions {
            ttl,
            ..WriteOptions::default()
        };
        self.touch_with(key, &options).await
    }

    /// [`Bucket::touch`] with options. The result has the value's version, which a touch does not
    /// change in an `lww` bucket. `superseded` means that a newer value existed, whose expiry was
    /// left unchanged.
    ///
    /// ```
    #[doc = connected!()]
    /// # let sessions = client.bucket("default");
    /// use annulet::{Level, Ttl, WriteOptions};
    /// use std::time::Duration;
    ///
    /// let written = sessions.put("session:touch_with", "user:1").await?;
    /// let options = WriteOptions {
    ///     ttl: Ttl::After(Duration::from_mins(30)),
    ///     level: Some(Level::All),
    ///     ..WriteOptions::default()
    /// };
    /// let touched = sessions.touch_with("session:touch_with", &options).await?;
    /// assert_eq!(touched.map(|touched| touched.version), Some(written.version));
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// As `touch`.
    pub async fn touch_with(
        &self,
        key: impl AsRef<[u8]>,
        options: &WriteOptions,
    ) -> Result<Option<Written>> {
        let counters = &self.client.shared().counters;
        add(&counters.writes, 1);
        let key = Bytes::copy_from_slice(key.as_ref());
        let _writing = self.writing(&key);
        let attempt = |timeout| self.try_touch(key.clone(), options.with_timeout(timeout));
        let done = self.retrying(Side::Write, options.timeout, attempt);
        done.await.inspect_err(|_| add(&counters.errors, 1))
    }

    async fn try_touch(&self, key: Bytes, options: WriteOptions) -> Result<Option<Written>> {
        let mut start = self.begin_write(key, &options).await?;
        let paced = self
            .pace_writes(&mut [&mut start], options.timeout, (1, 0))
            .await?;
        let touched = self.run_touch(start, &options).await;
        paced.finish(&touched, 0);
        touched
    }

    async fn run_touch(&self, start: OpContext, options: &WriteOptions) -> Result<Option<Written>> {
        let shared = self.client.shared();
        let refused = |error: Error| error.with_outcome(Outcome::NotApplied);
        let mode = start.bucket().mode;
        if mode == Mode::Siblings {
            // The expiry time is part of a sibling, so a touch would have to write a new one.
            let why = format!(
                "bucket `{}` has mode siblings, where `touch` could undo a delete: use an lww or \
                 strong bucket, or put the value with a new TTL and the context of a read, which \
                 survives a concurrent delete",
                self.name
            );
            let error = Error::new(ErrorKind::InvalidInput, why);
            return Err(refused(error.with_reason(Reason::WrongMode)));
        }
        if options.ttl == Ttl::Bucket && start.bucket().ttl_ms.is_none() {
            // Renewing a login must not make it permanent by accident.
            let why = "the touch has no TTL and the bucket has no default TTL: pass a TTL, or \
                       specify that the value never expires";
            return Err(refused(Error::new(ErrorKind::InvalidInput, why)));
        }
        if mode == Mode::Strong {
            return self.touch_strong(start, options).await;
        }
        let of_bucket = start.bucket().ttl_ms;
        let expires_at_ms =
            expires_at_ms_of(options.ttl, of_bucket, self.now_ms()).map_err(refused)?;
        let deadline_ms = start.deadline_ms;
        let span = tracing::debug_span!("annulet.touch", bucket = %self.name, level = %start.level);
        let before = self.before_touch(&start);
        let (operation, reading) = self.touching(&start, expires_at_ms)?;
        let done = run(span, shared, operation, deadline_ms).await?;
        self.record_touched(&reading, &start, &done);
        if let Some(touch) = done.touched.zip(before) {
            self.remember_touch(start.key_id, touch);
        }
        let TouchDone {
            touched,
            superseded,
            ..
        } = done;
        Ok(touched.map(|version| Written {
            version: version.to_string(),
            superseded: superseded.is_some(),
            ..Written::default()
        }))
    }

    /// Builds a touch that sees at least the session's version. Also returns the context of its
    /// read phase.
    pub(super) fn touching(
        &self,
        start: &OpContext,
        at_ms: Option<u64>,
    ) -> Result<(TouchOperation, OpContext)> {
        let (reading, floor) = self.with_floor(start.reading());
        let touch = TouchOperation::touch(reading.clone(), start.clone(), at_ms)?;
        let touch = match floor {
            Some(floor) => touch.at_least(floor),
            None => touch,
        };
        Ok((touch, reading))
    }

    /// Records in the session the version that a touch wrote, or else the one that it read.
    pub(super) fn record_touched(&self, reading: &OpContext, start: &OpContext, done: &TouchDone) {
        let newest = done.superseded.max(done.touched);
        match (newest, done.seen) {
            (Some(newest), _) => self.record(start, By::Write, || Known::Version(newest)),
            (None, Some(seen)) => self.record(reading, By::Read, || Known::Version(seen)),
            (None, None) => {}
        }
    }
}
