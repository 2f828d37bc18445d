//! Watches of single keys, and the change notices that the near cache shares with them.
//!
//! One [`task`] per bucket and level serves all of them, and carries out the decisions of
//! [`annulet_coordinator::watch`].

mod task;

use crate::client::Client;
use crate::options::Entry;
use annulet_coordinator::{Error, ErrorKind, Result};
use annulet_protocol::hash::KeyId;
use annulet_protocol::level::Level;
use annulet_protocol::sync::Mutex;
use bytes::Bytes;
use futures_util::Stream;
use std::fmt;
use std::pin::Pin;
use std::sync::{Arc, MutexGuard};
use std::task::{Context, Poll, ready};
use task::Subscriber;
pub(crate) use task::{Subscription, WatchTasks};
use tokio::sync::Notify;
use tokio::sync::futures::OwnedNotified;

/// The states of one key, from [`Bucket::watch`](crate::Bucket::watch). Dropping it ends the watch.
///
/// It is also a [`Stream`] of the items that [`Watch::next`] returns.
///
/// ```
#[doc = connected!()]
/// # let flags = client.bucket("default");
/// use annulet::WatchEvent;
/// use futures_util::TryStreamExt;
///
/// let mut watch = flags.watch("flag:stream");
/// assert_eq!(watch.try_next().await?, Some(WatchEvent::Absent));
/// # Ok(()) }
/// ```
pub struct Watch {
    mailbox: Arc<Mailbox>,
    subscription: Mutex<Option<Subscription>>,
    /// Wakes the consumer of the stream.
    notified: Option<Pin<Box<OwnedNotified>>>,
}

/// Options of a watch.
///
/// ```
/// use annulet::{Level, WatchOptions};
///
/// let options = WatchOptions {
///     level: Some(Level::LocalQuorum),
///     ..WatchOptions::default()
/// };
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WatchOptions {
    /// `Quorum`, which is the default whatever the client's and the bucket's levels, or
    /// `LocalQuorum` in a bucket that is not strong.
    pub level: Option<Level>,
}

/// The state of a watched key.
///
/// ```
#[doc = connected!()]
/// # let flags = client.bucket("default");
/// use annulet::WatchEvent;
///
/// match flags.watch("flag:event").next().await.transpose()? {
///     Some(WatchEvent::Value(entry)) => println!("set to {:?}", entry.value),
///     Some(WatchEvent::Absent) => println!("not set"),
///     Some(WatchEvent::Unavailable(error)) => println!("unknown: {error}"),
///     None => println!("closed"),
/// }
/// # Ok(()) }
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WatchEvent {
    /// The key has this value. A renewed TTL also yields it, with the new expiry.
    Value(Entry),
    /// The key was never written, or was deleted, has expired or was evicted.
    Absent,
    /// The key cannot be read, so the last state may be out of date. The watch continues, and
    /// yields the current state once a read succeeds.
    Unavailable(Error),
}

impl Watch {
    /// Waits for the next event, or returns `None` once the watch has ended.
    ///
    /// It is cancel-safe: dropping the future loses no event. Of concurrent callers, one gets each
    /// event.
    ///
    /// ```
    #[doc = connected!()]
    /// # let flags = client.bucket("default");
    /// let watch = flags.watch("flag:next");
    /// assert_eq!(watch.next().await.transpose()?, Some(annulet::WatchEvent::Absent));
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// An error ends the watch: `InvalidInput` for an invalid key or level or a missing or deleted
    /// bucket, `Unauthorized` if the certificate does not cover the bucket, `Closed` if the client
    /// is closed, and `Overloaded` if the client already has 100,000 watches in the bucket.
    pub async fn next(&self) -> Option<Result<WatchEvent>> {
        loop {
            let notified = self.mailbox.changed.notified();
            if let Poll::Ready(item) = self.mailbox.take() {
                return item;
            }
            notified.await;
        }
    }

    /// Ends the watch from any task. Pending and later calls of [`Watch::next`] return `None`.
    ///
    /// ```
    #[doc = connected!()]
    /// # let flags = client.bucket("default");
    /// let watch = flags.watch("flag:close");
    /// watch.close();
    /// assert_eq!(watch.next().await, None);
    /// # Ok(()) }
    /// ```
    pub fn close(&self) {
        *lock(&self.mailbox.unread) = Unread {
            has_ended: true,
            ..Unread::default()
        };
        self.mailbox.changed.notify_waiters();
        *lock(&self.subscription) = None;
    }

    pub(crate) fn start(key: Bytes, bucket: &str, level: Level, client: &Client) -> Self {
        let mailbox = Arc::new(Mailbox::default());
        let subscription = if matches!(level, Level::Quorum | Level::LocalQuorum) {
            let subscriber = Subscriber::Watch(key, Arc::clone(&mailbox));
            Some(Subscription::new(subscriber, bucket, level, client))
        } else {
            let why = format!("a watch takes level `quorum` or `local_quorum`, not `{level}`");
            mailbox.put(Err(Error::new(ErrorKind::InvalidInput, why)));
            None
        };
        Self {
            mailbox,
            subscription: Mutex::new(subscription),
            notified: None,
        }
    }
}

impl Stream for Watch {
    type Item = Result<WatchEvent>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Self {
            mailbox, notified, ..
        } = self.get_mut();
        loop {
            let listen = || Box::pin(Arc::clone(&mailbox.changed).notified_owned());
            let change = notified.get_or_insert_with(listen);
            if let Poll::Ready(item) = mailbox.take() {
                return Poll::Ready(item);
            }
            ready!(change.as_mut().poll(context));
            *notified = None;
        }
    }
}

impl fmt::Debug for Watch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watch").finish_non_exhaustive()
    }
}

/// The keys of a bucket that have changed.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Changed<'a> {
    Keys(&'a [KeyId]),
    /// Notices were missed, so any key may have.
    Unknown,
}

impl Client {
    /// Passes on the hashes of a bucket's changed keys. Notices can be late, repeated or lost.
    pub(crate) fn subscribe(
        &self,
        bucket: &str,
        on_change: impl Fn(Changed<'_>) + Send + Sync + 'static,
    ) -> Subscription {
        let subscriber = Subscriber::Cache(Box::new(on_change));
        Subscription::new(subscriber, bucket, Level::Quorum, self)
    }
}

/// The events that a consumer has not taken yet.
#[derive(Default)]
struct Mailbox {
    unread: Mutex<Unread>,
    changed: Arc<Notify>,
}

#[derive(Default)]
struct Unread {
    /// The latest state, which replaces all earlier events.
    state: Option<WatchEvent>,
    /// An outage or the final error, which follows that state.
    error: Option<Result<WatchEvent>>,
    has_ended: bool,
}

impl Mailbox {
    fn put(&self, item: Result<WatchEvent>) {
        let mut unread = lock(&self.unread);
        if unread.has_ended {
            return;
        }
        unread.has_ended = item.is_err();
        match item {
            Ok(WatchEvent::Unavailable(_)) | Err(_) => unread.error = Some(item),
            Ok(state) => (unread.state, unread.error) = (Some(state), None),
        }
        drop(unread);
        self.changed.notify_waiters();
    }

    fn take(&self) -> Poll<Option<Result<WatchEvent>>> {
        let mut unread = lock(&self.unread);
        match unread.state.take().map(Ok).or_else(|| unread.error.take()) {
            None if !unread.has_ended => Poll::Pending,
            item => Poll::Ready(item),
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock()
}
