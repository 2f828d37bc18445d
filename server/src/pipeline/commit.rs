//! The group commit that all write shards share.
//!
//! The first shard to arrive leads: it writes the batches of all waiting shards as one, and syncs.
//! Shards that arrive meanwhile form the next group.

use super::Shared;
use crate::clock;
use annulet_protocol::sync::Mutex;
use annulet_replica::rules::Decided;
use annulet_replica::storage::durability::SyncPoint;
use annulet_replica::storage::{Batch, StoreError};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Condvar, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

#[derive(Debug, Default)]
pub(super) struct GroupCommit {
    state: Mutex<CommitState>,
    group_ended: Condvar,
}

#[derive(Debug, Default)]
struct CommitState {
    next: Group,
    /// The numbers of groups that have started and ended. They differ while a shard leads one.
    started: u64,
    ended: u64,
    followers: usize,
    /// The time of the first write since the last sync.
    unsynced: Option<Instant>,
    /// The start of the sync in progress, and the duration of the last one that finished.
    sync_began: Option<Instant>,
    last_sync: Duration,
    /// After a failure, nothing more is written.
    failure: Option<StoreError>,
}

#[derive(Debug, Default)]
struct Group {
    batches: Vec<Arc<Decided>>,
    wants_sync: bool,
}

/// Ends a group when dropped, so that a panic of its leader releases the other shards.
struct Leader<'a> {
    commit: &'a GroupCommit,
    unsynced: Option<Instant>,
    failure: Option<StoreError>,
}

impl GroupCommit {
    /// Returns when the batch is visible, and durable if its answers require that.
    pub(super) fn commit(&self, shared: &Shared, decided: Decided) -> Result<Decided, StoreError> {
        let decided = Arc::new(decided);
        self.join(shared, |group| group.batches.push(Arc::clone(&decided)))?;
        Ok(Arc::unwrap_or_clone(decided))
    }

    /// Returns when all earlier writes are durable.
    pub(super) fn sync(&self, shared: &Shared) -> Result<(), StoreError> {
        self.join(shared, |group| group.wants_sync = true)
    }

    /// Writes a batch without syncing it. The caller must exclude all other shards.
    pub(super) fn write_alone(&self, shared: &Shared, batch: Batch) -> Result<(), StoreError> {
        if let Some(failure) = &self.lock().failure {
            return Err(failure.clone());
        }
        shared.parts.engine.write(batch.clone())?;
        shared.read_aheads.record_write(&batch);
        self.lock().unsynced.get_or_insert_with(clock::now);
        Ok(())
    }

    /// The time of the oldest write that is not durable yet.
    pub(super) fn unsynced(&self) -> Option<Instant> {
        self.lock().unsynced
    }

    /// The duration of the last sync, or of the one in progress if that is longer already.
    pub(super) fn sync_latency(&self) -> Duration {
        let state = self.lock();
        let running = state.sync_began.map(clock::since);
        running.unwrap_or_default().max(state.last_sync)
    }

    /// The batches that wait for the next group.
    #[cfg(test)]
    pub(super) fn waiting(&self) -> usize {
        self.lock().next.batches.len()
    }

    /// Adds to the next group, and leads or waits for it.
    fn join(&self, shared: &Shared, add: impl FnOnce(&mut Group)) -> Result<(), StoreError> {
        let mut state = self.lock();
        add(&mut state.next);
        let number = state.started + 1;
        while state.started > state.ended && state.ended < number {
            state.followers += 1;
            let woken = self.group_ended.wait(state);
            state = woken.unwrap_or_else(PoisonError::into_inner);
            state.followers -= 1;
        }
        if let Some(failure) = &state.failure {
            return Err(failure.clone());
        }
        if state.ended >= number {
            return Ok(());
        }
        state.started = number;
        let group = std::mem::take(&mut state.next);
        let unsynced = state.unsynced;
        drop(state);
        let mut leader = Leader {
            commit: self,
            unsynced,
            failure: None,
        };
        let written = write(shared, group, &mut leader.unsynced);
        leader.failure = written.clone().err();
        written
    }

    /// The state is valid after each statement, so a poisoned lock is still usable.
    fn lock(&self) -> MutexGuard<'_, CommitState> {
        self.state.lock()
    }
}

impl Drop for Leader<'_> {
    fn drop(&mut self) {
        let panicked = || StoreError::Failed("a write shard panicked; this is a bug".into());
        let mut state = self.commit.lock();
        state.ended += 1;
        state.unsynced = self.unsynced;
        state.failure = self.failure.take();
        if std::thread::panicking() {
            state.failure = Some(panicked());
        }
        if state.followers > 0 {
            self.commit.group_ended.notify_all();
        }
    }
}

/// The serial part of a write.
fn write(shared: &Shared, group: Group, unsynced: &mut Option<Instant>) -> Result<(), StoreError> {
    let Group {
        batches,
        wants_sync,
    } = group;
    let mut point = SyncPoint::NONE;
    let mut needs_sync = false;
    for decided in &batches {
        let (its_point, waits) = shared.sync_waiters.enter(decided);
        point = point.max(its_point);
        needs_sync = needs_sync || waits;
    }
    let changes = batches.iter().map(|decided| &decided.batch);
    let changes: Vec<_> = changes.filter(|batch| !batch.is_empty()).collect();
    if !changes.is_empty() {
        // Counted before it is visible, so that a peer that sees it waits for its sync.
        shared.written.fetch_add(1, Ordering::SeqCst);
        shared.parts.engine.write_together(&changes)?;
        unsynced.get_or_insert_with(clock::now);
    }
    if needs_sync || wants_sync && unsynced.is_some() {
        let began = clock::now();
        shared.commits.lock().sync_began = Some(began);
        shared.parts.engine.sync()?;
        *unsynced = None;
        let written = shared.written.load(Ordering::SeqCst);
        shared.synced.send_replace(written);
        let took = clock::since(began);
        let mut state = shared.commits.lock();
        state.sync_began = None;
        state.last_sync = took;
        drop(state);
        let seconds = took.as_secs_f64();
        shared.parts.metrics.sync_seconds.observe(seconds);
    }
    shared.sync_waiters.synced(point);
    Ok(())
}
