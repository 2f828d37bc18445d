//! Holds calls back while the client's time is unconfirmed. They share one check, and proceed in
//! arrival order, which is the order of their timestamps.

use super::run::run;
use super::shared::Shared;
use crate::net::host::Host;
use annulet_coordinator::Result;
use annulet_coordinator::client::{Core, Now, OpContext};
use annulet_coordinator::time::check::{self, TimeCheck};
use annulet_protocol::time::client::Confidence;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::Mutex;

/// The time between the starts of two checks after one has failed, in milliseconds.
const RETRY_MS: u64 = 250;
/// How often a call checks whether a late reply has confirmed the time.
const POLL: Duration = Duration::from_millis(10);

/// The calls that wait for the time.
#[derive(Debug, Default)]
pub(crate) struct TimeGate {
    /// Held during the first check. Each waiting call holds a reference, so the count of references
    /// tells whether any waits.
    queue: Arc<Mutex<()>>,
    /// When the next check may start, in monotonic milliseconds.
    retry_ms: AtomicU64,
}

impl TimeGate {
    /// Whether any call may start without waiting.
    pub(crate) fn is_open(&self, core: &mut Core, now: Now) -> bool {
        core.clock.time.confidence(now) == Confidence::Confirmed
            && Arc::strong_count(&self.queue) == 1
    }

    /// Claims the next check, if it is due.
    fn claim(&self, now_ms: u64) -> bool {
        let next = |due_ms| (due_ms <= now_ms).then_some(now_ms + RETRY_MS);
        let order = Ordering::Relaxed;
        self.retry_ms.try_update(order, order, next).is_ok()
    }
}

impl Shared {
    /// Waits until the operation may use the client's time.
    ///
    /// # Errors
    /// `Unavailable` at the operation's deadline, or the error with which all nodes refuse.
    pub(crate) async fn confirm_time(self: &Arc<Self>, start: &OpContext) -> Result<()> {
        let until_ms = check::prompt_until_ms(start, self.clock.now());
        let turn = Arc::clone(&self.time.queue).lock_owned();
        let turn = tokio::time::timeout_at(self.clock.instant(until_ms), turn).await;
        let now = self.clock.now();
        let confidence = self.core().clock.time.confidence(now);
        if confidence == Confidence::Unchecked && turn.is_ok() {
            self.time.claim(now.mono_ms);
            self.check_time(start, until_ms).await?;
        }
        drop(turn);
        self.core().clock.time.stop_waiting(self.clock.now());
        loop {
            let now = self.clock.now();
            if check::is_ready(&mut self.core(), start, now) {
                return Ok(());
            }
            self.check_open()?;
            if now.mono_ms >= start.deadline_ms {
                return Err(check::unconfirmed(&self.core()));
            }
            if self.time.claim(now.mono_ms) {
                let until_ms = check::prompt_until_ms(start, now);
                self.check_time(start, until_ms).await?;
            } else {
                tokio::time::sleep(POLL).await;
            }
        }
    }

    async fn check_time(self: &Arc<Self>, start: &OpContext, until_ms: u64) -> Result<()> {
        let mut start = start.clone();
        // The operation's own view may name nodes that have left since.
        start.move_to(&self.view(), self.core().home());
        let span = tracing::debug_span!("annulet.time");
        let deadline_ms = start.deadline_ms;
        run(span, self, TimeCheck::new(start, until_ms), deadline_ms).await
    }
}
