//! Shares the [`ChangeLogs`] between the write shards and the polls of clients.

use super::Pipeline;
use crate::{clock, random};
use annulet_protocol::hash::parse_storage_key;
use annulet_protocol::ids::NodeId;
use annulet_protocol::sync::Mutex;
use annulet_protocol::view::View;
use annulet_protocol::watch::{ChangePoll, Notices, WAIT_MS_MAX};
use annulet_replica::repair::fingerprints::Replaced;
use annulet_replica::watch::{ChangeLogs, Ticket, is_visible};
use std::sync::MutexGuard;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::{Notify, oneshot};

/// Dropping a sender wakes its poll.
type Logs = ChangeLogs<oneshot::Sender<()>>;

pub(super) struct Changes {
    logs: Mutex<Logs>,
    /// Whether any bucket has a log. It is written under the lock.
    is_active: AtomicBool,
    is_stopping: AtomicBool,
    interrupted: Notify,
}

/// Ends a poll that its client cancels.
struct OpenPoll<'a> {
    changes: &'a Changes,
    ticket: Ticket,
    node: NodeId,
}

impl Pipeline {
    /// Waits for a change, a newer epoch, shutdown or the end of the poll's time.
    ///
    /// # Errors
    /// If the node is shutting down or has too many open polls.
    pub(crate) async fn poll_changes(
        &self,
        poll: ChangePoll,
        node: NodeId,
    ) -> Result<Notices, &'static str> {
        let changes = &self.shared.changes;
        let epoch = || self.shared.parts.current.load().view.ordinal();
        // Before the checks, so that an interrupt after them is not missed.
        let interrupted = changes.interrupted.notified();
        if changes.is_stopping.load(Ordering::SeqCst) {
            return Err("this node is shutting down");
        }
        let wait = Duration::from_millis(poll.wait_ms.min(WAIT_MS_MAX).into());
        let waits = !wait.is_zero() && epoch() <= poll.epoch;
        let (waker, woken) = oneshot::channel();
        let opened = changes.with_logs(|logs| logs.open(poll, waker).map(|(ticket, _)| ticket));
        let ticket = opened.ok_or("this node has too many open polls for changes")?;
        let open = OpenPoll {
            changes,
            ticket,
            node,
        };
        if waits {
            tokio::select! {
                _ = woken => {}
                () = interrupted => {}
                () = tokio::time::sleep(wait) => {}
            }
        }
        open.finish(epoch()).ok_or("the poll for changes was lost")
    }

    /// Answers the open polls and refuses new ones, which would otherwise delay the shutdown.
    pub(crate) fn stop_polls(&self) {
        let changes = &self.shared.changes;
        changes.is_stopping.store(true, Ordering::SeqCst);
        changes.interrupt();
    }
}

impl Changes {
    /// A connection with an open poll cannot be evicted, so polls get only half of them.
    pub(super) fn new(connections_max: usize) -> Self {
        Self {
            logs: Mutex::new(ChangeLogs::new(random::spread(), connections_max / 2)),
            is_active: AtomicBool::new(false),
            is_stopping: AtomicBool::new(false),
            interrupted: Notify::new(),
        }
    }

    /// Logs the changes of a batch. Call it once reads can see them.
    pub(super) fn record(&self, view: &View, replaced: &[Replaced]) {
        if !self.is_active.load(Ordering::SeqCst) {
            return;
        }
        let mut watched: Vec<_> = self.with_logs(|logs| {
            let each = replaced.iter().filter_map(|one| {
                let (hash, bucket, key) = parse_storage_key(&one.key)?;
                let id = || view.hasher(bucket).id_at(hash, key);
                logs.is_watched(bucket).then(|| (id(), bucket, one))
            });
            each.collect()
        });
        // Decoding and waking happen outside the lock, which all shards share.
        watched.retain(|(_, _, one)| is_visible(one));
        let mut woken = Vec::new();
        if !watched.is_empty() {
            let mut logs = self.lock();
            for (key, bucket, _) in watched {
                logs.append(key, bucket, &mut woken);
            }
        }
    }

    /// Answers all open polls.
    pub(super) fn interrupt(&self) {
        self.interrupted.notify_waiters();
    }

    fn with_logs<T>(&self, work: impl FnOnce(&mut Logs) -> T) -> T {
        let mut logs = self.lock();
        logs.expire(clock::mono_ms());
        let result = work(&mut logs);
        self.is_active.store(!logs.is_empty(), Ordering::SeqCst);
        result
    }

    fn lock(&self) -> MutexGuard<'_, Logs> {
        self.logs.lock()
    }
}

impl OpenPoll<'_> {
    fn finish(&self, epoch: u64) -> Option<Notices> {
        self.changes
            .lock()
            .finish(self.ticket, self.node, epoch, clock::mono_ms())
    }
}

impl Drop for OpenPoll<'_> {
    fn drop(&mut self) {
        self.finish(0);
    }
}
