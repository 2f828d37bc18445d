//! Keeps the commands of a pipeline from starving each other.
//!
//! Replies are sent in order, so a later reply keeps its memory until the oldest command has
//! finished. All commands but the oldest therefore leave a part of the budget free.

use super::Reservation;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use tokio::sync::Notify;
use tokio::task::futures::TaskLocalFuture;

tokio::task_local! {
    /// The command that is being polled. Its reservations are made many calls deep, in code that
    /// HTTP shares.
    static COMMAND: (Arc<Pipeline>, u64);
}

pub(crate) type Pipelined<F> = TaskLocalFuture<(Arc<Pipeline>, u64), F>;

pub(crate) struct Pipeline {
    /// The part of the budget that only the oldest command may use.
    pub(crate) headroom_bytes: usize,
    oldest: AtomicU64,
    advanced: Notify,
}

impl Pipeline {
    pub(crate) fn new(headroom_bytes: usize) -> Arc<Self> {
        Arc::new(Self {
            headroom_bytes,
            oldest: AtomicU64::new(0),
            advanced: Notify::new(),
        })
    }

    /// Runs `command` as the one with this id. Ids increase along the pipeline.
    pub(crate) fn run<F: Future>(self: Arc<Self>, id: u64, command: F) -> Pipelined<F> {
        COMMAND.scope((self, id), command)
    }

    pub(crate) fn set_oldest(&self, id: u64) {
        if self.oldest.swap(id, SeqCst) != id {
            self.advanced.notify_waiters();
        }
    }
}

/// Grows a reservation, leaving the headroom for as long as the caller is behind another command.
pub(super) async fn grow(reservation: &mut Reservation, bytes: usize) {
    while let Ok((pipeline, id)) = COMMAND.try_with(Clone::clone) {
        let advanced = pipeline.advanced.notified();
        if id <= pipeline.oldest.load(SeqCst) {
            break;
        }
        tokio::select! {
            () = advanced => {}
            () = reservation.grow(bytes, bytes + pipeline.headroom_bytes) => return,
        }
    }
    reservation.grow(bytes, bytes).await;
}
