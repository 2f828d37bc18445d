//! Admits work to a stage, by the rules of its [`Backlog`].

use super::lock;
use crate::clock;
use annulet_protocol::message::{Refusal, RefusalKind};
use annulet_protocol::sync::Mutex;
use annulet_replica::fair::{Backlog, Flow, Overload, Size};
use std::sync::Arc;
use std::time::{Duration, Instant};

const RETRY_MS_MIN: u64 = 10;
const RETRY_MS_MAX: u64 = 1_000;

/// The limits of one stage.
pub(super) struct Admissions {
    /// The stage's work, for messages.
    what: &'static str,
    backlog: Arc<Mutex<Backlog>>,
}

/// A place in a stage. Dropping it records the latency of its work.
pub(super) struct Admission {
    backlog: Arc<Mutex<Backlog>>,
    flow: Flow,
    size: Size,
    queued: Instant,
    deadline: Instant,
    /// Whether the stage was empty.
    pub(super) is_alone: bool,
}

impl Admissions {
    pub(super) fn new(what: &'static str, backlog: Backlog) -> Self {
        let backlog = Arc::new(Mutex::new(backlog));
        Self { what, backlog }
    }

    /// The work that is queued or in progress.
    pub(super) fn queued(&self) -> Size {
        lock(&self.backlog).total()
    }

    /// Refuses work that exceeds the limit or would finish too late.
    pub(super) fn admit(
        &self,
        flow: Flow,
        size: Size,
        deadline: Instant,
        is_contended: bool,
    ) -> Result<Admission, Refusal> {
        let queued = clock::now();
        let left = deadline.saturating_duration_since(queued);
        let mut backlog = lock(&self.backlog);
        let is_alone = backlog.total().records == 0;
        let admitted = backlog.admit(flow, size, left.as_micros() as u64, is_contended);
        drop(backlog);
        admitted.map_err(|overload| match overload {
            Overload::Full(us) => overloaded(self.what, Duration::from_micros(us)),
            Overload::Slow(us) => too_slow(self.what, Duration::from_micros(us), left),
        })?;
        Ok(Admission {
            backlog: Arc::clone(&self.backlog),
            flow,
            size,
            queued,
            deadline,
            is_alone,
        })
    }

    #[cfg(test)]
    pub(super) fn record_latency(&self, flow: Flow, latency: Duration) {
        lock(&self.backlog).release(flow, Size::default(), latency.as_micros() as u64);
    }
}

impl Admission {
    pub(super) fn is_late(&self) -> bool {
        clock::now() >= self.deadline
    }
}

impl Drop for Admission {
    fn drop(&mut self) {
        let latency_us = clock::since(self.queued).as_micros() as u64;
        lock(&self.backlog).release(self.flow, self.size, latency_us);
    }
}

/// Asks the client to retry after half of the recent latency.
pub(super) fn overloaded(what: &str, latency: Duration) -> Refusal {
    let retry_ms = (latency.as_millis() as u64 / 2).clamp(RETRY_MS_MIN, RETRY_MS_MAX);
    let why = format!("too many {what} are queued");
    Refusal {
        retry_after_ms: Some(retry_ms as u32),
        ..Refusal::new(RefusalKind::Overloaded, why)
    }
}

/// Refuses work whose timeout is too short for the recent latency, even if little is queued.
fn too_slow(what: &str, latency: Duration, left: Duration) -> Refusal {
    let message = format!(
        "recent {what} took {latency:.1?}, more than half of the {left:.1?} that this request has \
         left: increase the timeout or reduce the load"
    );
    Refusal {
        message,
        ..overloaded(what, latency)
    }
}
