//! Tracks which responses of the requests in flight are still needed. A request that needs none is
//! cancelled, so that the node can skip its work.

use super::target::{Sent, Target};
use annulet_coordinator::Attempt;
use annulet_protocol::sync::Mutex;
use std::sync::Arc;
use tokio::sync::Notify;

/// The cancellable requests in flight on one channel.
#[derive(Debug, Default)]
pub(super) struct InFlightRequests(Mutex<Vec<InFlightRequest>>);

#[derive(Debug)]
struct InFlightRequest {
    /// The messages still awaited, each as its operation's address and its attempt.
    awaited: Vec<(usize, Attempt)>,
    cancelled: Arc<Notify>,
}

impl InFlightRequests {
    /// Registers a request. The result is notified when the request should be cancelled.
    pub(super) fn record(&self, sent: &[Sent]) -> Arc<Notify> {
        let cancelled = Arc::new(Notify::new());
        let awaited = sent
            .iter()
            .map(|sent| (address(&sent.target), sent.attempt));
        self.0.lock().push(InFlightRequest {
            awaited: awaited.collect(),
            cancelled: Arc::clone(&cancelled),
        });
        cancelled
    }

    /// Marks the response to a message as no longer needed.
    pub(super) fn cancel(&self, target: &Arc<dyn Target>, attempt: Attempt) {
        let message = (address(target), attempt);
        let mut entries = self.0.lock();
        let holds = |entry: &&mut InFlightRequest| entry.awaited.contains(&message);
        let Some(entry) = entries.iter_mut().find(holds) else {
            return;
        };
        entry.awaited.retain(|awaited| *awaited != message);
        if entry.awaited.is_empty() {
            entry.cancelled.notify_one();
        }
    }

    /// Removes a finished request.
    pub(super) fn remove(&self, cancelled: &Arc<Notify>) {
        self.0
            .lock()
            .retain(|entry| !Arc::ptr_eq(&entry.cancelled, cancelled));
    }
}

/// Identifies an operation for as long as it is alive.
fn address(target: &Arc<dyn Target>) -> usize {
    Arc::as_ptr(target).cast::<()>().addr()
}
