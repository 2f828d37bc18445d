//! Combines the writes that wait for one key, so that a hot key takes one round for all of them.
//!
//! Each request joins the key's queue and waits for its turn. The first to get it runs a batch of
//! all waiting requests, and passes on their results. A batch is fixed before its read, so every
//! member sees the writes that were complete when it arrived.

use super::key::Request;
use super::{Done, Failure, Result, Target};
use crate::redis::lock;
use annulet::{Error, ErrorKind};
use annulet_protocol::sync::Mutex;
use bytes::Bytes;
use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::oneshot;

/// The queues in use by database and key, each with its number of users.
#[derive(Default)]
pub(super) struct Queues(Mutex<HashMap<Key, (Arc<Queue>, usize)>>);

type Key = (u32, Bytes);

#[derive(Default)]
struct Queue {
    turn: tokio::sync::Mutex<()>,
    waiting: Mutex<VecDeque<(Request<'static>, Waiter)>>,
    tickets: AtomicU64,
}

/// The id of a request's ticket, and the channel for its result.
type Waiter = (u64, oneshot::Sender<Result<Done>>);

impl Queue {
    /// Returns whether the request was still waiting.
    fn withdraw(&self, ticket: u64) -> bool {
        let mut waiting = lock(&self.waiting);
        let index = waiting.iter().position(|(_, (id, _))| *id == ticket);
        index.and_then(|index| waiting.remove(index)).is_some()
    }
}

/// Keeps a key's queue in existence.
pub(super) struct Ticket<'a> {
    queues: &'a Queues,
    key: Key,
    queue: Arc<Queue>,
    id: u64,
}

impl Queues {
    pub(super) fn exists(&self, db: u32, key: &Bytes) -> bool {
        let queues = lock(&self.0);
        !queues.is_empty() && queues.contains_key(&(db, key.clone()))
    }

    pub(super) fn enter(&self, db: u32, key: &Bytes) -> Ticket<'_> {
        let mut queues = lock(&self.0);
        let key = (db, key.clone());
        let (queue, users) = queues.entry(key.clone()).or_default();
        *users += 1;
        let id = queue.tickets.fetch_add(1, Ordering::Relaxed);
        Ticket {
            queues: self,
            key,
            queue: Arc::clone(queue),
            id,
        }
    }
}

impl Ticket<'_> {
    /// While this is held, no batch of the key runs in this gateway.
    pub(super) async fn turn(&self) -> tokio::sync::MutexGuard<'_, ()> {
        self.queue.turn.lock().await
    }
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        if let Entry::Occupied(mut entry) = lock(&self.queues.0).entry(self.key.clone()) {
            entry.get_mut().1 -= 1;
            if entry.get().1 == 0 {
                entry.remove();
            }
        }
    }
}

impl Target<'_> {
    /// A request that no batch has taken within the timeout fails.
    pub(super) async fn enqueue(&self, key: &Bytes, request: Request<'static>) -> Result<Done> {
        let ticket = self.store.queues.enter(self.db, key);
        let (sender, mut receiver) = oneshot::channel();
        let id = ticket.id;
        lock(&ticket.queue.waiting).push_back((request, (id, sender)));
        let mut deadline = pin!(tokio::time::sleep(self.bucket.default_timeout()));
        let mut is_late = false;
        loop {
            tokio::select! {
                biased;
                result = &mut receiver => {
                    let why = "the gateway has stopped the command";
                    return result.unwrap_or_else(|_| Err(Failure::Unknown(why.to_owned())));
                }
                () = &mut deadline, if !is_late => is_late = true,
                _turn = ticket.turn() => {
                    if receiver.is_empty() {
                        self.run_batch(key, &ticket.queue).await;
                    }
                }
            }
            // A request in a running batch has to wait for its outcome.
            if is_late && ticket.queue.withdraw(id) {
                let why = "the command timed out behind other writes of its key: retry later";
                return Err(Error::new(ErrorKind::Timeout, why).into());
            }
        }
    }

    async fn run_batch(&self, key: &[u8], queue: &Queue) {
        let (requests, senders): (Vec<_>, Vec<_>) = {
            let mut waiting = lock(&queue.waiting);
            let count = waiting.len().min(MEMBERS_MAX);
            waiting.drain(..count).unzip()
        };
        let strategy = match &requests[..] {
            [] => return,
            [only] if only.watch.is_none() => self.rules.strategy(key, &only.operations),
            _ => Ok(self.rules.batch_strategy()),
        };
        let results = async { self.run_requests(key, &requests, strategy?).await }.await;
        let results = results
            .unwrap_or_else(|failure| requests.iter().map(|_| Err(failure.clone())).collect());
        let mut members = requests.into_iter().zip(senders);
        for (result, (_, (_, sender))) in results.into_iter().zip(&mut members) {
            sender.send(result).ok();
        }
        let mut waiting = lock(&queue.waiting);
        members.rev().for_each(|member| waiting.push_front(member));
    }
}

/// The most requests in a batch.
const MEMBERS_MAX: usize = 1_024;
