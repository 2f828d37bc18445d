//! The task that reads and polls for all subscribers of one bucket at one level. It exits with the
//! last of them.

use super::{Changed, Mailbox, WatchEvent, lock};
use crate::bucket::Bucket;
use crate::client::Client;
use crate::driver::shared::Shared;
use crate::net::host::Host;
use crate::options::Entry;
use annulet_coordinator::policy::admission::Class;
use annulet_coordinator::watch::{
    Observed, PollId, Reread, WATCHES_MAX, Watches, Yield, feeds_max,
};
use annulet_coordinator::{Error, ErrorKind, Result, SendFailure};
use annulet_protocol::ids::NodeId;
use annulet_protocol::level::Level;
use annulet_protocol::sync::Mutex;
use annulet_protocol::watch::{ChangePoll, Notices};
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::abortable;
use futures_util::stream::{FuturesUnordered, StreamExt};
use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::Notify;

/// The running tasks of one client, by bucket name and by whether their level is local.
#[derive(Default)]
pub(crate) struct WatchTasks {
    inboxes: Mutex<HashMap<(String, bool), Arc<Inbox>>>,
    next_id: AtomicU64,
}

/// Keeps a subscriber registered, and its client alive.
pub(crate) struct Subscription {
    id: u64,
    inbox: Arc<Inbox>,
}

pub(super) enum Subscriber {
    Watch(Bytes, Arc<Mailbox>),
    Cache(OnChange),
}

type OnChange = Box<dyn Fn(Changed<'_>) + Send + Sync>;

#[derive(Default)]
struct Inbox {
    /// The subscribers that have come, or gone (`None`), since the task last looked.
    changes: Mutex<BTreeMap<u64, Option<Subscriber>>>,
    wake: Notify,
    /// The near caches, which the bucket's local task invalidates too.
    caches: Mutex<HashMap<u64, OnChange>>,
}

struct Task {
    name: String,
    level: Level,
    shared: Arc<Shared>,
    inbox: Arc<Inbox>,
    watches: Watches,
    mailboxes: HashMap<u64, (Bytes, Arc<Mailbox>)>,
}

type PollReply = std::result::Result<Notices, SendFailure>;
type ReadResult = (Bytes, Result<(Observed, Option<Entry>)>);

impl WatchTasks {
    /// Tells the tasks that the view has changed or the client was closed.
    pub(crate) fn wake(&self) {
        for inbox in lock(&self.inboxes).values() {
            inbox.wake.notify_one();
        }
    }
}

impl Subscription {
    pub(super) fn new(subscriber: Subscriber, bucket: &str, level: Level, client: &Client) -> Self {
        let shared = client.shared();
        let id = shared.watches.next_id.fetch_add(1, Ordering::Relaxed);
        // A task unregisters under this lock, so it cannot miss the subscriber.
        let mut inboxes = lock(&shared.watches.inboxes);
        let is_local = level == Level::LocalQuorum;
        let is_running = inboxes.contains_key(&(bucket.into(), is_local));
        let inbox = Arc::clone(inboxes.entry((bucket.into(), is_local)).or_default());
        lock(&inbox.changes).insert(id, Some(subscriber));
        drop(inboxes);
        if is_running {
            inbox.wake.notify_one();
        } else {
            let mut watches = Watches::new(bucket, shared.view(), shared.jitter(NodeId(id)));
            if is_local {
                watches = watches.local_to(shared.core().home().clone());
            }
            let task = Task {
                name: bucket.into(),
                level,
                shared: Arc::clone(shared),
                inbox: Arc::clone(&inbox),
                watches,
                mailboxes: HashMap::new(),
            };
            // This handle has no session, near cache or circuit breaker.
            let bucket = client.clone().with_circuit_breaker(false).bucket(bucket);
            shared.runtime.spawn(task.run(bucket));
            // The other buckets now have a smaller share of the polls.
            shared.watches.wake();
        }
        Self { id, inbox }
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let mut changes = lock(&self.inbox.changes);
        if changes.remove(&self.id).is_none() {
            changes.insert(self.id, None);
        }
        drop(changes);
        self.inbox.wake.notify_one();
    }
}

impl Task {
    async fn run(mut self, bucket: Bucket) {
        let shared = Arc::clone(&self.shared);
        let inbox = Arc::clone(&self.inbox);
        let mut reads = FuturesUnordered::new();
        let mut polls = FuturesUnordered::new();
        let mut open_polls = Vec::new();
        while !shared.is_closed() && self.catch_up() {
            let now_ms = shared.clock.mono_ms();
            if self.watches.take_gap(now_ms) {
                self.invalidate(Changed::Unknown);
            }
            let due = self.watches.start_reads(now_ms);
            reads.extend(
                due.into_iter()
                    .map(|reread| read(reread, self.level, &bucket)),
            );
            for (id, request) in self.watches.start_polls(now_ms) {
                let (reply, abort) = abortable(poll(id, request, &shared));
                polls.push(reply.map(move |reply| (id, reply.ok().flatten())));
                open_polls.push((id, abort));
            }
            let needless = open_polls.extract_if(.., |(id, _)| !self.watches.awaits(*id));
            needless.for_each(|(_, abort)| abort.abort());
            let wake_ms = self.watches.next_wake_ms();
            let timer = tokio::time::sleep_until(shared.clock.instant(wake_ms.unwrap_or(0)));
            tokio::select! {
                Some(result) = reads.next() => {
                    self.handle_read(result);
                    while let Some(result) = reads.next().now_or_never().flatten() {
                        self.handle_read(result);
                    }
                }
                Some((id, reply)) = polls.next() => self.handle_poll(id, reply),
                () = inbox.wake.notified() => {}
                () = timer, if wake_ms.is_some() => {}
            }
        }
    }

    /// Takes in the current subscribers and view. Returns whether the task is still needed.
    fn catch_up(&mut self) -> bool {
        let changes = std::mem::take(&mut *lock(&self.inbox.changes));
        let now_ms = self.shared.clock.mono_ms();
        for (id, change) in changes {
            match change {
                Some(subscriber) => self.add(id, subscriber, now_ms),
                None => self.remove(id),
            }
        }
        let has_caches = !lock(&self.inbox.caches).is_empty();
        let mut inboxes = lock(&self.shared.watches.inboxes);
        let is_unused = self.mailboxes.is_empty() && !has_caches;
        if is_unused && lock(&self.inbox.changes).is_empty() {
            inboxes.retain(|_, inbox| !Arc::ptr_eq(inbox, &self.inbox));
            return false;
        }
        let feeds_max = feeds_max(inboxes.len(), self.shared.config.connections_max);
        drop(inboxes);
        self.watches.want_all(has_caches);
        self.watches
            .handle_view(self.shared.view(), feeds_max, now_ms);
        true
    }

    fn add(&mut self, id: u64, subscriber: Subscriber, now_ms: u64) {
        match subscriber {
            Subscriber::Watch(_, mailbox) if self.mailboxes.len() >= WATCHES_MAX => {
                let why = format!(
                    "this client already has {WATCHES_MAX} watches in bucket `{}`: close some",
                    self.name
                );
                mailbox.put(Err(Error::new(ErrorKind::Overloaded, why)));
            }
            Subscriber::Watch(key, mailbox) => {
                self.watches.add(id, &key, now_ms);
                self.mailboxes.insert(id, (key, mailbox));
            }
            Subscriber::Cache(on_change) => drop(lock(&self.inbox.caches).insert(id, on_change)),
        }
    }

    fn remove(&mut self, id: u64) {
        lock(&self.inbox.caches).remove(&id);
        if let Some((key, _)) = self.mailboxes.remove(&id) {
            self.watches.remove(id, &key);
        }
    }

    fn handle_read(&mut self, read: ReadResult) {
        let (key, result) = read;
        let (observed, entry) = match result {
            Ok((observed, entry)) => (Ok(observed), entry),
            Err(error) => (Err(error), None),
        };
        let now_ms = self.shared.clock.mono_ms();
        let events = self.watches.handle_read(&key, &observed, now_ms);
        if let (Ok(observed), false) = (&observed, events.is_empty()) {
            // A consumer that reacts with a cached get must not see an older state.
            let key_id = self.shared.view().key_id(observed.bucket, &key);
            self.invalidate(Changed::Keys(&[key_id]));
        }
        for (id, event) in events {
            let item = match event {
                Yield::State => Ok(entry.clone().map_or(WatchEvent::Absent, WatchEvent::Value)),
                Yield::Unavailable(error) => Ok(WatchEvent::Unavailable(error)),
                Yield::End(error) => Err(error),
            };
            let has_ended = item.is_err();
            if let Some((_, mailbox)) = self.mailboxes.get(&id) {
                mailbox.put(item);
            }
            if has_ended {
                self.remove(id);
            }
        }
    }

    fn handle_poll(&mut self, id: PollId, reply: Option<PollReply>) {
        let now_ms = self.shared.clock.mono_ms();
        match reply {
            Some(Ok(notices)) => {
                if !notices.keys.is_empty() {
                    self.invalidate(Changed::Keys(&notices.keys));
                }
                self.watches.handle_poll(id, Some(&notices), now_ms);
            }
            Some(Err(SendFailure::Rejected(error, _))) if error.kind() == ErrorKind::Overloaded => {
                self.watches.handle_refusal(id, now_ms);
            }
            Some(Err(_)) | None => self.watches.handle_poll(id, None, now_ms),
        }
    }

    fn invalidate(&self, changed: Changed<'_>) {
        let inbox = if self.level == Level::LocalQuorum {
            let inboxes = lock(&self.shared.watches.inboxes);
            inboxes.get(&(self.name.clone(), false)).cloned()
        } else {
            Some(Arc::clone(&self.inbox))
        };
        if let Some(inbox) = inbox {
            let caches = lock(&inbox.caches);
            caches.values().for_each(|on_change| on_change(changed));
        }
    }
}

impl Drop for Task {
    /// Watches remain only if the client was closed or its runtime has shut down.
    fn drop(&mut self) {
        lock(&self.shared.watches.inboxes).retain(|_, inbox| !Arc::ptr_eq(inbox, &self.inbox));
        self.shared.watches.wake();
        lock(&self.inbox.caches).clear();
        let why = "the tokio runtime of this client has shut down: connect a new one";
        let error = self.shared.check_open().err();
        let error = error.unwrap_or_else(|| Error::new(ErrorKind::Closed, why));
        let waiting = std::mem::take(&mut *lock(&self.inbox.changes));
        for subscriber in waiting.into_values().flatten() {
            if let Subscriber::Watch(_, mailbox) = subscriber {
                mailbox.put(Err(error.clone()));
            }
        }
        for (_, mailbox) in self.mailboxes.values() {
            mailbox.put(Err(error.clone()));
        }
    }
}

async fn read(reread: Reread, level: Level, bucket: &Bucket) -> ReadResult {
    let result = bucket.reread(&reread, level).await;
    (reread.key, result)
}

async fn poll(id: PollId, poll: ChangePoll, shared: &Arc<Shared>) -> Option<PollReply> {
    let channel = shared.pool.channel(shared, id.node, Class::Queue)?;
    let reply = channel.poll_changes(shared, &poll).await;
    if let Err(why) = &reply {
        tracing::debug!(node = %id.node, ?why, "failed to poll for changes");
    }
    Some(reply)
}

impl fmt::Debug for WatchTasks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WatchTasks").finish_non_exhaustive()
    }
}

impl fmt::Debug for Subscription {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Subscription").field(&self.id).finish()
    }
}
