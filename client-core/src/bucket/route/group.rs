//! Single calls that are submitted together. Each gets its own result as soon as that is known, and
//! can be cancelled by itself.

use super::{Kind, Sink, lock};
use crate::bucket::Bucket;
use annulet_coordinator::Result;
use annulet_coordinator::batch::read::KEYS_MAX;
use annulet_protocol::sync::Mutex;
use futures_util::{Stream, StreamExt, stream};
use std::future::ready;
use std::sync::Arc;
use tokio::sync::Notify;

/// Receives the result of one call. It is dropped without one if the call was cancelled.
pub(crate) trait Caller<T>: Send + 'static {
    fn answer(self, result: Result<T>);
}

impl<T, C: Caller<T>> Sink<T> for Vec<Option<C>> {
    fn accept(&mut self, index: usize, result: Result<T>) {
        if let Some(caller) = self[index].take() {
            caller.answer(result);
        }
    }
}

/// Calls to one bucket with the same options.
pub(crate) struct Group<K: Kind, C> {
    kind: K,
    members: Vec<(K::Request, C)>,
    cancelled: Arc<Cancellations>,
}

impl<K: Kind, C: Caller<K::Output>> Group<K, C> {
    pub(crate) fn new(kind: K) -> Self {
        Self {
            kind,
            members: Vec::new(),
            cancelled: Arc::default(),
        }
    }

    /// Whether a call with these options may join.
    pub(crate) fn takes(&self, kind: &K) -> bool {
        self.members.len() < KEYS_MAX && self.kind == *kind
    }

    pub(crate) fn add(&mut self, request: K::Request, caller: C) -> GroupPosition {
        let group = Arc::clone(&self.cancelled);
        let position = self.members.len();
        self.members.push((request, caller));
        GroupPosition { group, position }
    }

    /// Its writes get their timestamps during the first poll, in the order of the calls.
    pub(crate) async fn run(self, bucket: &Bucket) {
        // Nothing at all is sent for calls that were cancelled before this.
        let gone = self.cancelled.take();
        let members = self.members.into_iter().enumerate();
        let members = members.filter(|(position, _)| !gone.contains(position));
        let members =
            members.map(|(position, (request, caller))| (position, request, Some(caller)));
        let (positions, requests, callers): (Vec<_>, Vec<_>, Vec<_>) = members.collect();
        let cancelled = self.cancelled.positions();
        let cancelled =
            cancelled.filter_map(|position| ready(positions.binary_search(&position).ok()));
        Box::pin(bucket.submit(&self.kind, requests.into_iter(), callers, cancelled)).await;
    }
}

/// The indexes of a group's cancelled calls. This is not a channel, because dropping a channel
/// wakes a task, and a forked process drops its parent's state.
#[derive(Debug, Default)]
struct Cancellations {
    positions: Mutex<Vec<usize>>,
    has_more: Notify,
}

impl Cancellations {
    fn take(&self) -> Vec<usize> {
        std::mem::take(&mut lock(&self.positions))
    }

    /// An endless stream of the cancelled indexes.
    fn positions(&self) -> impl Stream<Item = usize> + Send + '_ {
        let next = move |()| async move {
            self.has_more.notified().await;
            Some((stream::iter(self.take()), ()))
        };
        stream::unfold((), next).flatten()
    }
}

/// A call's position in its group, by which it is cancelled.
#[derive(Clone, Debug)]
pub(crate) struct GroupPosition {
    group: Arc<Cancellations>,
    position: usize,
}

impl GroupPosition {
    pub(crate) fn give_up(&self) {
        let Cancellations {
            positions,
            has_more,
        } = &*self.group;
        let mut positions = lock(positions);
        if !positions.contains(&self.position) {
            positions.push(self.position);
        }
        drop(positions);
        has_more.notify_one();
    }
}
