//! Drives one session. A single task reads, runs the commands and writes, and never waits for one
//! of these while another could make progress.

use super::memory::Memory;
use super::store::{Departure, Watch};
use super::{Outcome, Redis};
use crate::budget::{Pipelined, Reservation, UNCOUNTED_BYTES_MAX};
use crate::connections::{self, Connection, Stream};
use crate::credentials::Credentials;
use crate::metrics::Closed;
use annulet_redis::Reply;
use annulet_redis::session::{Host, Session};
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};
use std::future::poll_fn;
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::ReadBuf;
use tokio::sync::watch;
use tokio::time::{Sleep, sleep, timeout};

pub(super) async fn serve(mut stream: impl Stream, connection: Connection, redis: &Redis) {
    let mut stopping = connection.stopping.clone();
    let mut driver = Driver::new(&mut stream, connection, redis);
    tokio::select! {
        biased;
        _ = stopping.changed() => driver.stop().await,
        () = poll_fn(|context| driver.poll(context)) => {}
    }
    drop(driver);
    connections::linger(stream).await;
}

/// Boxed, so that the large future is copied once, and an idle connection has no space for one.
type Execution<'a> = BoxFuture<'a, (u64, Outcome)>;

struct Driver<'a, S> {
    stream: Pin<&'a mut S>,
    session: Session<Watch, Vec<Reservation>>,
    running: FuturesUnordered<Pipelined<Execution<'a>>>,
    memory: Memory<'a>,
    /// Set while the connection is unauthenticated or stalled.
    deadline: Option<Pin<Box<Sleep>>>,
    /// The socket accepts no more output for now.
    is_blocked: bool,
    /// A request is waiting for the budget.
    lacks_memory: bool,
    has_input_ended: bool,
    departure: Departure,
    /// Output is discarded. Commands still finish, so that none is cancelled halfway.
    is_broken: bool,
    credentials: watch::Receiver<Credentials>,
    connection: Connection,
    redis: &'a Redis,
}

impl<'a, S: Stream> Driver<'a, S> {
    fn new(stream: &'a mut S, connection: Connection, redis: &'a Redis) -> Self {
        let id = redis.metrics.accepted.inc() + 1;
        let others = redis.metrics.connections.inc();
        let mut driver = Self {
            stream: Pin::new(stream),
            session: Session::new(id, &redis.settings),
            running: FuturesUnordered::new(),
            memory: Memory::new(redis.settings.request_bytes_max, &redis.budget),
            deadline: None,
            is_blocked: false,
            lacks_memory: false,
            has_input_ended: false,
            departure: Departure::of(connection.peer),
            is_broken: false,
            credentials: redis.credentials.clone(),
            connection,
            redis,
        };
        if others >= redis.settings.connections_max as i64 {
            driver.close_with("ERR max number of clients reached", Closed::Limit);
        }
        driver
    }

    /// Every command in flight gets a reply, because clients repeat those that got none.
    async fn stop(&mut self) {
        self.session.close();
        let finished = timeout(STOP_MAX, poll_fn(|context| self.poll(context))).await;
        if finished.is_err() {
            let why = "UNKNOWN the gateway is stopping: the command may have been applied";
            self.running.clear();
            self.session.cancel(&Reply::error(why));
            poll_fn(|context| self.poll(context)).await;
        }
    }

    fn poll(&mut self, context: &mut Context<'_>) -> Poll<()> {
        self.check_password();
        if (0..STEPS_MAX).all(|_| self.step(context)) {
            context.waker().wake_by_ref();
        }
        self.redis.metrics.count(self.session.take_counts());
        if self.has_input_ended {
            self.departure.record();
        }
        if self.session.is_finished() && !self.is_blocked {
            return Poll::Ready(());
        }
        let bytes = self.session.held_bytes() + READ_BYTES;
        self.memory.shrink(bytes, self.session.commands_in_flight());
        Poll::Pending
    }

    /// Returns whether anything happened. Writing comes after all other work, so that replies
    /// share a system call.
    fn step(&mut self, context: &mut Context<'_>) -> bool {
        self.lacks_memory = false;
        if self.has_input_ended && !self.session.has_input() {
            self.session.close();
        }
        (self.admit(context) | self.run(context))
            || (self.write(context) | self.read(context))
            || self.expire(context)
    }

    fn admit(&mut self, context: &mut Context<'_>) -> bool {
        for count in 0..ADMISSIONS_MAX {
            if !self.can_admit(context) {
                return count > 0;
            }
            match self.session.admit(self.redis) {
                Ok(true) => self.record_progress(),
                Ok(false) => return true,
                Err(_) => self.record_close(Closed::Protocol),
            }
        }
        true
    }

    fn can_admit(&mut self, context: &mut Context<'_>) -> bool {
        if !self.session.can_admit() {
            return false;
        }
        let commands = self.session.commands_in_flight() + 1;
        self.lacks_memory = !self
            .memory
            .allows_parsing(self.session.held_bytes(), context);
        !self.lacks_memory && self.memory.allows_commands(commands)
    }

    fn run(&mut self, context: &mut Context<'_>) -> bool {
        let mut has_finished_any = false;
        let pipeline = &self.memory.pipeline;
        loop {
            pipeline.set_oldest(self.session.oldest_in_flight());
            while let Some(job) = self.session.next_job() {
                let id = job.id;
                let execution: Execution<'a> =
                    Box::pin(self.redis.run(job, self.departure.clone()));
                self.running.push(Arc::clone(pipeline).run(id, execution));
            }
            let Poll::Ready(Some((job, outcome))) = self.running.poll_next_unpin(context) else {
                return has_finished_any;
            };
            self.session.handle_outcome(job, outcome);
            has_finished_any = true;
        }
    }

    fn write(&mut self, context: &mut Context<'_>) -> bool {
        let output = self.session.output();
        let stream = self.stream.as_mut();
        let written = if self.is_broken {
            Poll::Ready(Ok(output.len()))
        } else if output.is_empty() {
            // TLS has a buffer of its own.
            stream.poll_flush(context).map_ok(|()| 0)
        } else {
            stream.poll_write(context, output)
        };
        self.is_blocked = written.is_pending();
        match written {
            Poll::Pending => return false,
            Poll::Ready(Ok(0)) if output.is_empty() => return false,
            Poll::Ready(Ok(0) | Err(_)) => self.abandon(),
            Poll::Ready(Ok(count)) => self.session.handle_sent(count),
        }
        self.record_progress();
        true
    }

    /// Reads ahead only while the output is blocked. Many clients write a whole pipeline before
    /// they read a reply, and would otherwise deadlock.
    fn read(&mut self, context: &mut Context<'_>) -> bool {
        let bytes = self.session.held_bytes() + READ_BYTES;
        let fits = bytes <= self.redis.settings.request_bytes_max;
        let reads_ahead = self.is_blocked && fits && self.session.is_authenticated();
        if self.has_input_ended || (self.session.has_input() && !reads_ahead) {
            return false;
        }
        if !self.session.is_closing() && !self.memory.allows_requests(bytes, context) {
            self.lacks_memory = true;
            return false;
        }
        // On the stack, so that an idle connection has no buffer.
        let mut space = [MaybeUninit::uninit(); READ_BYTES];
        let mut buffer = ReadBuf::uninit(&mut space);
        match self.stream.as_mut().poll_read(context, &mut buffer) {
            Poll::Pending => return false,
            Poll::Ready(Ok(())) if !buffer.filled().is_empty() => {
                self.session.handle_input(buffer.filled());
            }
            Poll::Ready(_) => self.has_input_ended = true,
        }
        if reads_ahead && !self.session.is_closing() {
            self.record_progress();
        }
        true
    }

    /// Closes a connection that has not authenticated in time, or holds memory without progress.
    fn expire(&mut self, context: &mut Context<'_>) -> bool {
        let is_waiting = self.is_blocked
            || self.session.has_incomplete_request()
            || self.session.held_bytes() + READ_BYTES > UNCOUNTED_BYTES_MAX;
        let is_authenticated = self.session.is_authenticated();
        if self.is_broken || !self.running.is_empty() || (is_authenticated && !is_waiting) {
            self.deadline = None;
            return false;
        }
        let time = if is_authenticated {
            self.connection.limits.request_timeout
        } else {
            self.connection.opening_timeout()
        };
        let deadline = self.deadline.get_or_insert_with(|| Box::pin(sleep(time)));
        if deadline.as_mut().poll(context).is_pending() {
            return false;
        }
        self.deadline = None;
        if self.lacks_memory && !self.is_blocked {
            let why = format!("TRYAGAIN {}", self.redis.budget.refuse().message());
            self.close_with(&why, Closed::Memory);
        } else {
            self.record_close(Closed::Timeout);
            self.abandon();
        }
        true
    }

    fn record_progress(&mut self) {
        if self.session.is_authenticated() {
            self.deadline = None;
        }
    }

    fn check_password(&mut self) {
        if self.session.is_closing() || !self.credentials.has_changed().unwrap_or(false) {
            return;
        }
        self.credentials.mark_unchanged();
        let password = self.session.password();
        if password.is_some_and(|password| !self.redis.accepts(password)) {
            self.close_with("NOAUTH the password was revoked", Closed::Revoked);
        }
    }

    fn close_with(&mut self, error: &str, why: Closed) {
        self.session.close_with(Reply::error(error));
        self.record_close(why);
    }

    fn abandon(&mut self) {
        self.session.close();
        self.is_broken = true;
        self.has_input_ended = true;
    }

    fn record_close(&self, why: Closed) {
        tracing::info!(peer = %self.connection.peer, ?why, "closing a Redis connection");
        self.redis.metrics.count_closed(why);
    }
}

impl<S> Drop for Driver<'_, S> {
    fn drop(&mut self) {
        self.redis.metrics.connections.dec();
    }
}

/// Leaves time to send the errors.
const STOP_MAX: Duration = connections::SHUTDOWN_MAX.saturating_sub(Duration::from_secs(1));
const READ_BYTES: usize = 16 << 10;
/// The commands per step, and the steps before the task yields to other connections.
const ADMISSIONS_MAX: usize = 128;
const STEPS_MAX: usize = 32;
