//! Paces calls that have no timeout of their own: see [`annulet_coordinator::policy::pacing`].
//!
//! A call waits after it has begun, so that it keeps its timestamp and outlives `close`. Its
//! timeout starts when the wait ends.

use super::Bucket;
use crate::config::TIMEOUT_DEFAULT;
use crate::driver::pacer::Permit;
use crate::net::host::Host;
use annulet_coordinator::client::OpContext;
use annulet_coordinator::policy::admission::Class;
use annulet_coordinator::policy::pacing::Load;
use annulet_coordinator::{ErrorKind, Outcome, Result};
use annulet_protocol::limits::BUDGET_MS_MAX;
use std::time::Duration;

/// A call's permit in a pacing window; empty if the call is not paced.
#[derive(Debug, Default)]
pub(crate) struct Paced(Option<Permit>);

impl Paced {
    /// Finishes the call, which has read `read_bytes` of values.
    pub(super) fn finish<T>(self, result: &Result<T>, read_bytes: usize) {
        if is_answer(result) {
            self.answered(read_bytes);
        }
    }

    /// Finishes a call that the cluster has answered at least in part.
    pub(super) fn answered(self, read_bytes: usize) {
        if let Some(permit) = self.0 {
            permit.answered(read_bytes as u64);
        }
    }
}

/// Whether the cluster has done the work of a call.
pub(super) fn is_answer<T>(result: &Result<T>) -> bool {
    let error = result.as_ref().err();
    error.is_none_or(|error| error.kind() == ErrorKind::Conflict)
}

impl Bucket {
    /// Whether calls with this timeout of their own are paced. A program that has lowered the
    /// client's timeout wants a bound on latency, as one that sets a call's timeout does.
    pub(super) fn is_paced(&self, timeout: Option<Duration>) -> bool {
        timeout.is_none() && self.client.shared().config.timeout >= TIMEOUT_DEFAULT
    }

    /// Waits for a permit to read `keys` keys.
    pub(super) async fn pace_read(
        &self,
        start: &mut OpContext,
        timeout: Option<Duration>,
        keys: usize,
    ) -> Result<Paced> {
        let load = Load {
            bucket: start.bucket().number,
            keys: keys as u64,
            bytes: None,
        };
        self.pace(&mut [start], timeout, Class::Read, load).await
    }

    /// Waits for a permit for these writes. `bytes` is the total size of their values.
    pub(super) async fn pace_writes(
        &self,
        starts: &mut [&mut OpContext],
        timeout: Option<Duration>,
        load: (usize, usize),
    ) -> Result<Paced> {
        let (keys, bytes) = load;
        let load = Load {
            bucket: starts.first().map_or(0, |start| start.bucket().number),
            keys: keys as u64,
            bytes: Some(bytes as u64),
        };
        let class = Class::of_value(bytes / keys.max(1));
        let paced = self.pace(starts, timeout, class, load).await;
        paced.map_err(|error| error.with_outcome(Outcome::NotApplied))
    }

    async fn pace(
        &self,
        starts: &mut [&mut OpContext],
        timeout: Option<Duration>,
        class: Class,
        load: Load,
    ) -> Result<Paced> {
        if !self.is_paced(timeout) {
            return Ok(Paced(None));
        }
        let shared = self.client.shared();
        let pacer = &shared.pacers[class as usize];
        let permit = pacer.try_acquire(load);
        if permit.is_some() && self.admit(starts, class, 0).is_ok() {
            return Ok(Paced(permit));
        }
        Box::pin(self.wait(starts, permit, class, load)).await
    }

    async fn wait(
        &self,
        starts: &mut [&mut OpContext],
        permit: Option<Permit>,
        class: Class,
        load: Load,
    ) -> Result<Paced> {
        let shared = self.client.shared();
        let pacer = &shared.pacers[class as usize];
        let is_bounded = self.client.breaker().is_some();
        let since_ms = shared.clock.mono_ms();
        let permit = match permit {
            Some(permit) => permit,
            None => pacer.acquire(load, self.wait_ms_max(), is_bounded).await?,
        };
        self.recheck_breaker(starts, class)?;
        // It keeps its permit while the replicas are overloaded. If it failed instead, so would
        // the whole queue behind it, in an instant.
        let mut attempt = 1;
        while let Err(overloaded) = self.admit(starts, class, attempt) {
            let next_ms = shared.clock.mono_ms() + ADMIT_AGAIN.as_millis() as u64;
            let is_stalled = is_bounded && next_ms > pacer.stalled_ms(since_ms, is_bounded);
            if is_stalled || ADMIT_AGAIN * attempt > shared.config.timeout {
                return Err(overloaded);
            }
            attempt += 1;
            tokio::time::sleep(ADMIT_AGAIN).await;
        }
        let core = shared.core();
        let now_ms = shared.clock.mono_ms();
        for start in starts {
            start.deadline_ms = now_ms + start.timeout_ms;
            if start.view.ordinal() < core.view().ordinal()
                && !start.move_to(core.view(), core.home())
            {
                return Err(start.bucket_deleted());
            }
        }
        Ok(Paced(Some(permit)))
    }

    /// Admits the operations of one call together, by the replicas of the first.
    fn admit(&self, starts: &mut [&mut OpContext], class: Class, attempt: u32) -> Result<()> {
        let Some((first, others)) = starts.split_first_mut() else {
            return Ok(());
        };
        let shared = self.client.shared();
        let now_ms = shared.clock.mono_ms();
        shared.core().admit_paced(now_ms, first, attempt, class)?;
        others.iter_mut().for_each(|start| start.admit_with(first));
        Ok(())
    }

    /// The longest wait. Replicas may refuse a timestamp that is older than the grace period.
    fn wait_ms_max(&self) -> u64 {
        let view = self.view();
        let bucket = view.bucket_named(&self.name);
        let grace_ms = bucket.map_or(u64::MAX, |bucket| view.grace_ms(bucket.number));
        u64::from(BUDGET_MS_MAX).min(grace_ms / 2)
    }
}

/// The retry interval of a call that waits for overloaded replicas.
const ADMIT_AGAIN: Duration = Duration::from_millis(50);
