//! One connection's share of the [`Budget`].
//!
//! Small requests, one at a time, need none of it. A connection therefore keeps working while
//! others have used it up.

use crate::budget::{Budget, Pipeline, Reservation, UNCOUNTED_BYTES_MAX};
use std::pin::Pin;
use std::sync::Arc;
use std::task::Context;
use tokio::sync::futures::Notified;

pub(super) struct Memory<'a> {
    budget: &'a Budget,
    pub(super) pipeline: Arc<Pipeline>,
    requests: Reservation,
    request_bytes: usize,
    request_bytes_max: usize,
    /// Each command in flight can return a small value, for which the store reserves nothing.
    replies: Reservation,
    released: Option<Pin<Box<Notified<'a>>>>,
}

impl<'a> Memory<'a> {
    pub(super) fn new(request_bytes_max: usize, budget: &'a Budget) -> Self {
        Self {
            budget,
            pipeline: Pipeline::new(request_bytes_max.max(budget.limit_bytes() / 2)),
            requests: budget.empty(),
            request_bytes: 0,
            request_bytes_max,
            replies: budget.empty(),
            released: None,
        }
    }

    /// Whether a session that holds `bytes` may parse. Parsing enlarges a request before its reply
    /// frees it, so there is some slack.
    pub(super) fn allows_parsing(&mut self, bytes: usize, context: &mut Context<'_>) -> bool {
        bytes <= self.request_bytes + UNCOUNTED_BYTES_MAX || self.allows_requests(bytes, context)
    }

    /// Reserves `bytes` for requests. If that fails, the task is woken when memory is released.
    pub(super) fn allows_requests(&mut self, bytes: usize, context: &mut Context<'_>) -> bool {
        while !self.requests.try_grow(bytes, self.request_bytes_max) {
            if let Some(released) = &mut self.released
                && released.as_mut().poll(context).is_pending()
            {
                return false;
            }
            // Another attempt follows, so that no release is missed.
            self.released = Some(Box::pin(self.budget.released()));
        }
        self.request_bytes = self.request_bytes.max(bytes);
        true
    }

    /// Reserves memory for so many commands in flight. It leaves the headroom to large values,
    /// since a pipeline can also run with less concurrency.
    pub(super) fn allows_commands(&mut self, count: usize) -> bool {
        let bytes = count * UNCOUNTED_BYTES_MAX;
        let free = bytes + self.pipeline.headroom_bytes;
        count == 1 || (free <= self.budget.limit_bytes() && self.replies.try_grow(bytes, free))
    }

    pub(super) fn shrink(&mut self, request_bytes: usize, commands: usize) {
        self.request_bytes = self.request_bytes.min(request_bytes);
        self.requests.shrink(request_bytes);
        self.replies.shrink(commands * UNCOUNTED_BYTES_MAX);
    }
}
