//! Runs the requests of an HTTP/2 connection on the connection's own task.
//!
//! With a task per request, each part of a body and each reply would wake another task. Here all
//! ready requests run first, and the connection then writes their replies. No task outlives the
//! connection. A client that needs more than one core of a node opens another connection.

use super::repoll::repolling;
use annulet_protocol::sync::Mutex;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use hyper::rt::Executor;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

type Task = Pin<Box<dyn Future<Output = ()> + Send>>;

/// The executor that collects hyper's new requests. The connection's stream limit bounds it.
#[derive(Clone, Default)]
pub(super) struct Begun(Arc<Mutex<Vec<Task>>>);

impl Begun {
    fn take(&self) -> Vec<Task> {
        std::mem::take(&mut self.0.lock())
    }
}

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for Begun {
    fn execute(&self, task: F) {
        self.0.lock().push(Box::pin(task));
    }
}

/// The requests in flight.
#[derive(Default)]
pub(super) struct Tasks {
    begun: Begun,
    running: FuturesUnordered<Task>,
}

impl Tasks {
    /// The executor to give to the connection.
    pub(super) fn begun(&self) -> Begun {
        self.begun.clone()
    }

    /// Drives a connection and its requests until the connection ends.
    pub(super) async fn drive<C: Future>(&mut self, mut connection: Pin<&mut C>) -> C::Output {
        repolling(poll_fn(|context| self.poll(connection.as_mut(), context))).await
    }

    fn poll<C: Future>(
        &mut self,
        mut connection: Pin<&mut C>,
        context: &mut Context<'_>,
    ) -> Poll<C::Output> {
        loop {
            // `Pending` means that the remaining requests are waiting, or that this task must
            // yield.
            while let Poll::Ready(Some(())) = self.running.poll_next_unpin(context) {}
            if let Poll::Ready(ended) = connection.as_mut().poll(context) {
                return Poll::Ready(ended);
            }
            let begun = self.begun.take();
            if begun.is_empty() {
                return Poll::Pending;
            }
            self.running.extend(begun);
        }
    }
}
