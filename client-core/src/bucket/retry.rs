//! Retries a call that failed because the client was out of date: about the view, renewed
//! certificates, or the size of the values that it was reading. Retries within one view belong to
//! the coordinators.

use super::Bucket;
use crate::driver::pacer::Pacer;
use crate::net::host::Host;
use annulet_coordinator::policy::admission::Class;
use annulet_coordinator::{Error, ErrorKind, Outcome, Result};
use annulet_protocol::view::{BucketId, View};
use annulet_ring::quorum::Side;
use std::sync::Arc;
use std::time::Duration;

/// What the client knew when an attempt of a call began.
pub(super) struct Attempt {
    side: Side,
    /// The call's own timeout, or what is left of it.
    timeout: Option<Duration>,
    began_us: u64,
    view: Arc<View>,
    renewals: u64,
    /// `None` unless it is a paced read.
    bulk_bytes: Option<u64>,
}

impl Bucket {
    /// Runs a call, and again if [`Bucket::should_repeat`]. `run` gets the call's own timeout, or
    /// what is left of it.
    pub(super) async fn retrying<T, F: Future<Output = Result<T>>>(
        &self,
        side: Side,
        mut timeout: Option<Duration>,
        run: impl Fn(Option<Duration>) -> F,
    ) -> Result<T> {
        let mut repeats = 0;
        loop {
            let attempt = self.attempt(side, timeout);
            let error = match run(timeout).await {
                Ok(done) => return Ok(done),
                Err(error) => error,
            };
            if repeats == REPEATS_MAX || !Box::pin(self.should_repeat(&attempt, &error)).await {
                return Err(self.advised(error));
            }
            repeats += 1;
            timeout = timeout.map(|_| self.left(&attempt).max(Duration::from_millis(1)));
        }
    }

    /// The identity of the bucket that now has this handle's name.
    pub(crate) fn id(&self) -> Option<BucketId> {
        self.view().bucket_id(&self.name)
    }

    pub(super) fn attempt(&self, side: Side, timeout: Option<Duration>) -> Attempt {
        let shared = self.client.shared();
        let is_paced_read = side == Side::Read && self.is_paced(timeout);
        Attempt {
            side,
            timeout,
            began_us: shared.clock.mono_us(),
            view: shared.view(),
            renewals: shared.dialer.renewals(),
            bulk_bytes: is_paced_read.then(|| self.reads().bulk_bytes()),
        }
    }

    /// Brings the client up to date if that may explain the error, and returns whether another
    /// attempt is safe and may end differently.
    pub(super) async fn should_repeat(&self, attempt: &Attempt, error: &Error) -> bool {
        let shared = self.client.shared();
        if shared.is_closed() {
            return false;
        }
        if matches!(error.kind(), ErrorKind::Timeout | ErrorKind::Unavailable) {
            let timeout_ms = self.timeout_ms(attempt.timeout);
            shared
                .pool
                .reset_if_silent(timeout_ms, shared.clock.mono_ms());
        }
        let was_not_applied = error.outcome() != Some(Outcome::Unknown);
        let limit = self.left(attempt);
        let has_changed = match error.kind() {
            ErrorKind::InvalidInput => {
                let before = attempt.view.bucket_id(&self.name);
                let is_newer = shared.has_newer_view(&attempt.view, attempt.began_us, limit);
                let is_newer = is_newer.await;
                if is_newer && before.is_some() && self.id().is_none() {
                    // That view may come from a node that knows only of the bucket's deletion.
                    let (view, now_us) = (shared.view(), shared.clock.mono_us());
                    shared
                        .has_newer_view(&view, now_us, self.left(attempt))
                        .await;
                }
                // A write to a bucket that has been replaced has no effect left.
                is_newer && self.id().is_some() && (was_not_applied || self.id() != before)
            }
            // An open breaker looks for a newer view in the background.
            ErrorKind::Unavailable if self.client.breaker().is_some_and(|b| b.is_open()) => false,
            ErrorKind::Unavailable => {
                // A repeated write could overtake a later one, and this error allows the caller to
                // retry.
                let is_newer = shared.has_newer_view(&attempt.view, attempt.began_us, limit);
                is_newer.await && attempt.side == Side::Read
            }
            ErrorKind::Unauthorized => {
                let _ = tokio::time::timeout(limit, shared.dialer.reload(attempt.renewals)).await;
                was_not_applied && shared.dialer.renewals() != attempt.renewals
            }
            ErrorKind::Timeout | ErrorKind::Overloaded => {
                let is_congested = |before| self.reads().was_congested(before);
                attempt.bulk_bytes.is_some_and(is_congested)
            }
            _ => false,
        };
        has_changed && (self.is_paced(attempt.timeout) || !self.left(attempt).is_zero())
    }

    /// Adds the likely cause to the error of a client that cannot reach the nodes.
    pub(super) fn advised(&self, error: Error) -> Error {
        let is_silence = matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::Timeout);
        match self.client.shared().dialer.advice() {
            Some(advice) if is_silence && !error.message().contains(&advice) => {
                error.with_advice(&advice)
            }
            Some(_) | None => error,
        }
    }

    fn left(&self, attempt: &Attempt) -> Duration {
        let shared = self.client.shared();
        let taken = Duration::from_micros(shared.clock.mono_us() - attempt.began_us);
        let timeout = attempt.timeout.unwrap_or(shared.config.timeout);
        timeout.saturating_sub(taken)
    }

    fn reads(&self) -> &Pacer {
        &self.client.shared().pacers[Class::Read as usize]
    }
}

/// The most retries of one call.
const REPEATS_MAX: u32 = 2;
