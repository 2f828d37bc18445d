//! Bounds the workers' requests to each peer, because each takes a connection of its own.
//! Heartbeats and metadata need no slot, so they never wait for background work.

use annulet_protocol::ids::NodeId;
use annulet_protocol::sync::Mutex;
use annulet_replica::workers::{Action, Lane};
use std::collections::HashMap;
use std::mem::{Discriminant, discriminant};
use std::sync::{Arc, Weak};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The slots of one queue.
const SLOTS: usize = 16;
/// Forwarding needs this many to fill its largest window.
const REPLICATION_SLOTS: usize = 32;

/// A peer, and a lane unless the requests ask for reads. A slow transfer thus delays only others.
type Queue = (NodeId, Option<Discriminant<Lane>>);

/// A queue exists only while it has a request.
#[derive(Debug, Default)]
pub(super) struct Slots(Mutex<HashMap<Queue, Weak<Semaphore>>>);

impl Slots {
    /// Waits for a slot, if the action is a request to another node than `own`.
    pub(super) async fn take(&self, own: NodeId, action: &Action) -> Option<OwnedSemaphorePermit> {
        let queue = match action {
            Action::Ask(request) if request.peer != own => {
                (request.peer, Some(discriminant(&request.lane)))
            }
            Action::AskReads(peer, _) => (*peer, None),
            _ => return None,
        };
        self.semaphore(queue).acquire_owned().await.ok()
    }

    fn semaphore(&self, queue: Queue) -> Arc<Semaphore> {
        let mut queues = self.0.lock();
        queues
            .get(&queue)
            .and_then(Weak::upgrade)
            .unwrap_or_else(|| {
                if queues.len() == queues.capacity() {
                    queues.retain(|_, slots| slots.strong_count() > 0);
                }
                let is_replication = queue.1 == Some(discriminant(&Lane::Replication));
                let count = if is_replication {
                    REPLICATION_SLOTS
                } else {
                    SLOTS
                };
                let slots = Arc::new(Semaphore::new(count));
                queues.insert(queue, Arc::downgrade(&slots));
                slots
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use annulet_replica::workers::Request;
    use futures_util::FutureExt;

    #[test]
    fn a_full_queue_delays_neither_another_lane_nor_another_peer() {
        let slots = Slots::default();
        let take = |peer, lane| {
            let action = Action::Ask(Request {
                peer: NodeId(peer),
                operations: Vec::new(),
                timeout_ms: 0,
                reply_bytes_max: 0,
                lane,
            });
            slots.take(NodeId(1), &action).now_or_never()
        };
        let mut held: Vec<_> = (0..).map_while(|n| take(2, Lane::Prompt(n))).collect();
        assert_eq!(held.len(), SLOTS);
        assert!(take(2, Lane::Urgent).is_some() && take(3, Lane::Prompt(0)).is_some());
        held.pop();
        assert!(take(2, Lane::Prompt(0)).is_some());
        assert!(take(1, Lane::Prompt(0)).is_some_and(|slot| slot.is_none()));
    }
}
