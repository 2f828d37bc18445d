//! Sends the messages of one class to one node, batching them while they wait.
//!
//! A channel keeps a few requests in flight. Messages that arrive meanwhile are queued, and leave
//! as one batch as soon as a request completes. An idle channel therefore adds no delay, and a busy
//! one forms large batches without tuning.
//!
//! Large values have their own channel and are sent one per request, so that small messages never
//! wait behind them. Messages that may make the node fetch newer epochs are sent separately: see
//! [`queue`](super::queue).

use super::connection::Body;
use super::host::Host;
use super::link::Link;
use super::queue::{Batch, Queue, size};
use super::target::{Pending, Sent, Target};
use super::transport::Transport;
use super::under_way::InFlightRequests;
use crate::statistics::add;
use annulet_coordinator::client::{Core, Heard};
use annulet_coordinator::policy::admission::{Buckets, Class};
use annulet_coordinator::policy::throttle;
use annulet_coordinator::{Attempt, Response, SendFailure};
use annulet_coordinator::{Error, ErrorKind};
use annulet_protocol::codec::{self, Pieces};
use annulet_protocol::ids::NodeId;
use annulet_protocol::message::{Answer, Operation, Reply, RequestOf, Source};
use annulet_protocol::route::{Endpoint, Message as _};
use annulet_protocol::sync::Mutex;
use annulet_protocol::watch::{ChangePoll, Notices};
use annulet_ring::quorum::Side;
use bytes::Bytes;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

/// Most messages in one request.
const BATCH_MAX: usize = 128;
/// The limit for reads while recent ones took less than [`QUICK_US`] each. A request costs as much
/// as fifty reads from memory, but from a slow disk so many reads would time out.
const QUICK_BATCH_MAX: usize = 512;
const QUICK_US: u64 = 100;
/// The target size of the reply to a batch of reads.
const REPLY_BYTES_AIM: u64 = 1 << 20;
/// The limit on a channel's ready messages of one bucket, and on its held-back ones.
const QUEUE_MAX: usize = 16_384;
/// The largest reply that counts as a sample of a node's latency.
const COMPARED_BYTES_MAX: usize = 128 << 10;
/// Operations are notified when a reply larger than this starts to arrive.
const AT_ONCE_BYTES_MAX: usize = 64 << 10;
/// Refusals in a reply larger than this do not indicate overload.
const LONG_REPLY_BYTES: usize = 4 << 20;
/// A request outlives its operations' deadlines by this much, so that they time out first.
const GRACE: Duration = Duration::from_millis(20);
/// The approximate size of a message without its keys and values.
const MESSAGE_BYTES: usize = 160;
/// The time that a poll for changes may take beyond its wait.
const POLL_GRACE: Duration = Duration::from_secs(2);

/// A remote node gets one request in flight per this much round-trip time.
const REQUEST_EVERY_US: u64 = 4_000;
const FAR_REQUESTS_MAX: usize = 32;
/// The bytes of large values in flight to a node of this region, if they take 8 to 64 requests.
const LARGE_BYTES_AIM: usize = 8 << 20;

/// The limit on requests in flight. Few requests make large batches, but a message may wait for a
/// whole round trip, so the limit grows with the node's distance. Large values travel alone,
/// so a slow disk needs many in flight to sync them together.
fn requests_max(class: Class, distance_us: u64, message_bytes: usize) -> usize {
    let by_distance = usize::try_from(distance_us / REQUEST_EVERY_US).unwrap_or(usize::MAX);
    match class {
        Class::Read | Class::Write => by_distance.clamp(2, FAR_REQUESTS_MAX),
        Class::Large if distance_us > 0 => 8,
        Class::Large => (LARGE_BYTES_AIM / message_bytes.max(1)).clamp(8, 64),
        Class::Queue => 64,
    }
}

/// The queue and in-flight requests for one node and one message class.
pub(crate) struct NodeChannel {
    node: NodeId,
    class: Class,
    queue: Mutex<Queue>,
    link: Arc<Link>,
    /// The cancellable requests in flight.
    under_way: InFlightRequests,
    /// A moving average of the reply bytes per message.
    reply_bytes: AtomicU64,
    /// Whether the last request took less than [`QUICK_US`] per completed message.
    is_quick: AtomicBool,
    /// The shortest round trip to a node of another region, which load does not inflate. Else 0.
    distance_us: AtomicU64,
    has_carried_hints: AtomicBool,
}

impl std::fmt::Debug for NodeChannel {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "NodeChannel({} {} {:?})",
            self.node, self.link.address, self.class
        )
    }
}

impl NodeChannel {
    pub(super) fn new(link: Arc<Link>, class: Class) -> Self {
        Self {
            node: link.node,
            class,
            queue: Mutex::default(),
            link,
            under_way: InFlightRequests::default(),
            reply_bytes: AtomicU64::new(0),
            is_quick: AtomicBool::new(false),
            distance_us: AtomicU64::new(0),
            has_carried_hints: AtomicBool::new(false),
        }
    }

    /// Queues a message. If the queue is full, the message fails with `Overloaded`.
    pub(crate) fn push(self: &Arc<Self>, host: &Arc<impl Host>, pending: Pending) {
        let mut queue = self.lock();
        if queue.is_full_for(&pending.send, QUEUE_MAX) {
            drop(queue);
            let why = format!(
                "the queue for node {} is full ({QUEUE_MAX} messages)",
                self.node
            );
            let full = SendFailure::Rejected(Error::new(ErrorKind::Overloaded, why), None);
            // Deliver from a task, because the caller may hold the operation's lock.
            let host = Arc::clone(host);
            let runtime = host.runtime().clone();
            runtime.spawn(async move {
                host.deliver(vec![(pending.into(), None, Err(full))], |_, _| {});
            });
            return;
        }
        if matches!(pending.send.operation, Operation::Hint(_)) {
            self.has_carried_hints.store(true, Ordering::Relaxed);
        }
        queue.push(host.clock().mono_ms(), pending);
        if queue.takes_check() {
            host.runtime()
                .spawn(Arc::clone(self).shed(Arc::clone(host)));
        }
        self.start_worker(host, queue);
    }

    /// Fails what a large backlog [sheds](Queue::shed), so that those writes store their hints.
    async fn shed(self: Arc<Self>, host: Arc<impl Host>) {
        let shed = self.lock().shed();
        let failure = SendFailure::NotSent("it is too far behind".into());
        let each = |pending: Pending| (pending.into(), None, Err(failure.clone()));
        host.deliver(shed.into_iter().map(each).collect(), |_, _| {});
    }

    /// Sends a long poll over the channel's connection. It bypasses the queue, the latency
    /// statistics and the circuit breaker, because the node is expected to stay silent.
    pub(crate) async fn poll_changes(
        self: &Arc<Self>,
        host: &Arc<impl Host>,
        poll: &ChangePoll,
    ) -> Result<Notices, SendFailure> {
        let _open = self.link.hold();
        let exchange = async {
            let Transport::Http(mut connection) = self.link.connect(host).await? else {
                return Err(SendFailure::NotSent("polls require HTTP/2".into()));
            };
            connection
                .post(Endpoint::Changes.path(), codec::encode(poll).into())
                .await
        };
        let limit = Duration::from_millis(poll.wait_ms.into()) + POLL_GRACE;
        let asked_ms = host.clock().mono_ms();
        let Ok(body) = tokio::time::timeout(limit, exchange).await else {
            self.link.reset();
            return Err(SendFailure::Unanswered("the poll timed out".into()));
        };
        if matches!(&body, Err(SendFailure::Rejected(error, _)) if !error.is_retryable()) {
            // The node may know this bucket's number as another's, or not at all.
            host.hear_stranger(asked_ms);
        }
        let notices = Notices::decode(&body?)
            .map_err(|e| SendFailure::Unanswered(format!("invalid response: {e}")))?;
        if notices.node != self.node {
            self.link.close_misdirected();
            host.hear_stranger(asked_ms);
            let why = format!("node {} responded instead", notices.node);
            return Err(SendFailure::Unanswered(why));
        }
        self.link.record_used(host);
        host.hear_of(notices.epoch, std::slice::from_ref(&self.link.address));
        Ok(notices)
    }

    /// Whether any message is queued or in flight.
    pub(crate) fn is_busy(&self) -> bool {
        let queue = self.lock();
        queue.workers > 0 || queue.count() > 0
    }

    /// Its node, unless this channel has sent it a hint.
    pub(crate) fn plain_replica(&self) -> Option<NodeId> {
        (!self.has_carried_hints.load(Ordering::Relaxed)).then_some(self.node)
    }

    /// Marks the response to a message as no longer needed.
    pub(crate) fn cancel(&self, target: &Arc<dyn Target>, attempt: Attempt) {
        self.under_way.cancel(target, attempt);
    }

    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock()
    }

    /// Sends batches until the queue is empty.
    async fn work(self: Arc<Self>, host: Arc<impl Host>) {
        let mut next = self.take(&host, None);
        while let Some(mut batch) = next {
            let _busy = self.link.hold();
            self.send(&host, std::mem::take(&mut batch.messages)).await;
            next = self.take(&host, Some(&batch));
        }
    }

    /// The next batch; `None` if this worker must exit.
    fn take(self: &Arc<Self>, host: &Arc<impl Host>, finished: Option<&Batch>) -> Option<Batch> {
        let mut queue = self.lock();
        if let Some(batch) = finished {
            queue.finish(batch);
        }
        let batch = queue.take(host.clock().mono_ms(), self.batch_max());
        // Messages that were held back may now be enough for more workers.
        self.start_worker(host, queue);
        batch
    }

    /// The most messages in the next request.
    fn batch_max(&self) -> usize {
        let most = match self.class {
            Class::Large | Class::Queue => 1,
            Class::Read if self.is_quick.load(Ordering::Relaxed) => QUICK_BATCH_MAX,
            Class::Read | Class::Write => BATCH_MAX,
        };
        let mean = self.reply_bytes.load(Ordering::Relaxed).max(1);
        usize::try_from(REPLY_BYTES_AIM / mean).map_or(most, |fit| fit.clamp(1, most))
    }

    /// Records how many messages a request completed, and how long it took.
    fn record_pace(&self, done: u64, round_trip_us: u64) {
        let is_quick = round_trip_us < done * QUICK_US;
        self.is_quick.store(is_quick, Ordering::Relaxed);
    }

    fn record_distance(&self, host: &Arc<impl Host>, round_trip_us: u64) {
        let is_shortest = match self.distance_us.load(Ordering::Relaxed) {
            0 => round_trip_us > REQUEST_EVERY_US && host.core().is_far(self.node),
            shortest_us => round_trip_us < shortest_us,
        };
        if is_shortest {
            self.distance_us.store(round_trip_us, Ordering::Relaxed);
        }
    }

    /// Starts another worker if there is work for it.
    fn start_worker(self: &Arc<Self>, host: &Arc<impl Host>, mut queue: MutexGuard<'_, Queue>) {
        let distance_us = self.distance_us.load(Ordering::Relaxed);
        let most = requests_max(self.class, distance_us, queue.message_bytes);
        if queue.adds_worker(most) {
            drop(queue);
            let work = Arc::clone(self).work(Arc::clone(host));
            host.runtime().spawn(work);
        }
    }

    /// Sends one request and delivers the result of each message.
    async fn send(self: &Arc<Self>, host: &Arc<impl Host>, batch: Vec<Pending>) {
        let (body, budget_ms) = request(host, self.node, &batch);
        let limit = Duration::from_millis(u64::from(budget_ms)) + GRACE;
        // Frees the keys and values.
        let sent: Vec<Sent> = batch.into_iter().map(Sent::from).collect();
        let reads = match self.class {
            Class::Read => count_of(&sent) as u64,
            Class::Write | Class::Large | Class::Queue => 0,
        };
        let sent_us = host.clock().mono_us();
        if let Some(side) = self.side() {
            let peers = &mut host.core().peers;
            peers.record_sent(self.node, reads);
            peers.record_asked(side, self.node, sent_us / 1_000);
        }
        let exchanged = self.exchange_or_give_up(host, &sent, body, limit).await;
        if self.class == Class::Queue {
            return self.deliver_turn(host, sent, exchanged);
        }
        let count = count_of(&sent);
        let waited_us = host.clock().mono_us() - sent_us;
        let checked = exchanged.map(|e| e.and_then(|body| self.check(host, body, &sent)));
        let replied = checked.iter().flatten().next();
        let done = replied.map_or(0, |(reply, _)| done_of(&sent, &reply.results));
        self.record_pace(done, waited_us);
        match checked {
            Some(Ok((reply, bytes))) => {
                self.record_distance(host, waited_us);
                let worked = has_worked(&reply.results);
                let mut heard = Heard {
                    round_trip_us: waited_us,
                    time_ms: reply.time_ms,
                    load: reply.load,
                    compared: self
                        .side()
                        .filter(|_| worked && bytes <= COMPARED_BYTES_MAX),
                };
                let epoch = reply.epoch;
                // A node also refuses what does not fit in a large reply, which is not overload.
                let is_long = bytes > LONG_REPLY_BYTES;
                let refused = refused_of(&sent, &reply.results) * u64::from(!is_long);
                let shed = refused_buckets(&sent, &reply.results, refused);
                // Do this before taking the core's lock, which is contended.
                let (waits_ms, waiting) = self.record_known(host, &sent, &reply);
                let each = |(sent, answer): (Sent, Answer)| (sent, Some(epoch), Ok(answer));
                let answers = sent.into_iter().zip(reply.results).map(each).collect();
                host.deliver(answers, |core, now| {
                    self.record_over(core, reads);
                    // A delay since the reply must not look like a node's clock that is behind.
                    heard.round_trip_us = (now.mono_ms * 1_000).max(sent_us + waited_us) - sent_us;
                    core.record_reply(self.node, now, heard);
                    core.record_read_only(&reply.read_only);
                    core.peers.record_epoch(self.node, epoch);
                    let taken = count as u64 - refused;
                    let peers = &mut core.peers;
                    peers.record_taken(self.node, self.class, taken, refused, now.mono_ms);
                    peers.record_waiting(self.node, self.class, waits_ms, now.mono_ms);
                    peers.record_causes(self.node, self.class, waiting, shed, now.mono_ms);
                });
                host.hear_of(epoch, std::slice::from_ref(&self.link.address));
            }
            Some(Err(failure)) => self.fail(host, sent, reads, sent_us / 1_000, &failure),
            // Every message was cancelled.
            None => {
                add(&host.counters().cancelled, count);
                let mut core = host.core();
                self.record_over(&mut core, reads);
                core.peers
                    .record_cancelled(self.node, host.clock().mono_ms(), waited_us);
            }
        }
    }

    /// Notes the end of a request with this many reads.
    fn record_over(&self, core: &mut Core, reads: u64) {
        core.peers.record_over(self.node, reads);
        if let Some(side) = self.side() {
            core.peers.record_ended(side, self.node);
        }
    }

    /// Tells the queue what a reply shows. Returns its longest wait, and the buckets that wait so.
    fn record_known(&self, host: &Arc<impl Host>, sent: &[Sent], reply: &Reply) -> (u64, Buckets) {
        let bucket = known_bucket(sent, &reply.results);
        let now_ms = host.clock().mono_ms();
        let mut queue = self.lock();
        queue.record_known(reply.epoch, bucket);
        (queue.waits_ms(now_ms), queue.backlogged(now_ms))
    }

    /// A node holds such an answer back, so it says nothing about the node's speed or clock.
    fn deliver_turn(
        &self,
        host: &Arc<impl Host>,
        sent: Vec<Sent>,
        exchanged: Option<Result<Bytes, SendFailure>>,
    ) {
        let Some(body) = exchanged else { return };
        let reply = body.and_then(|body| self.check(host, body, &sent));
        let response = reply.map(|(mut reply, _)| reply.results.pop().unwrap_or(Answer::Unknown));
        let answers = sent.into_iter().map(|sent| (sent, None, response.clone()));
        host.deliver(answers.collect(), |_, _| {});
    }

    /// Whether the channel carries small reads or small writes.
    fn side(&self) -> Option<Side> {
        match self.class {
            Class::Read => Some(Side::Read),
            Class::Write => Some(Side::Write),
            Class::Large | Class::Queue => None,
        }
    }

    /// Delivers a failure to every message of a request.
    fn fail(
        &self,
        host: &Arc<impl Host>,
        sent: Vec<Sent>,
        reads: u64,
        sent_ms: u64,
        failure: &SendFailure,
    ) {
        let silent = match failure {
            SendFailure::NotSent(_) | SendFailure::Unanswered(_) => true,
            SendFailure::Rejected(..) => false,
        };
        // A node that is starting or stopping rejects requests as `Unavailable`.
        if matches!(failure, SendFailure::Rejected(e, _) if e.kind() != ErrorKind::Unavailable) {
            host.record_response(self.node);
        }
        if silent {
            add(&host.counters().unanswered, count_of(&sent));
            self.link.log_failure(failure);
        }
        let is_unauthorized = matches!(
            failure,
            SendFailure::Rejected(error, _) if error.kind() == ErrorKind::Unauthorized
        );
        // A node rejects a certificate only after the client considers the connection open. Without
        // backoff, every request would cost a futile handshake.
        if is_unauthorized {
            self.link.back_off_if_closed(host, failure);
        }
        let refused = match failure {
            SendFailure::Rejected(error, _) if error.kind() == ErrorKind::Overloaded => {
                count_of(&sent) as u64
            }
            SendFailure::NotSent(_) | SendFailure::Unanswered(_) | SendFailure::Rejected(..) => 0,
        };
        let shed = sent.iter().map(|sent| sent.bucket).collect();
        let each = |sent| (sent, None, Response::Err(failure.clone()));
        let answers = sent.into_iter().map(each).collect();
        host.deliver(answers, |core, now| {
            self.record_over(core, reads);
            core.peers
                .record_taken(self.node, self.class, 0, refused, now.mono_ms);
            if refused > 0 {
                core.peers
                    .record_causes(self.node, self.class, shed, shed, now.mono_ms);
            }
            if silent {
                core.record_failure(self.node);
            }
        });
        if silent || is_unauthorized {
            host.hear_nothing(sent_ms);
        }
    }

    /// Sends a request and returns the reply's body; `None` if all its messages were cancelled.
    async fn exchange_or_give_up(
        self: &Arc<Self>,
        host: &Arc<impl Host>,
        sent: &[Sent],
        body: Body,
        limit: Duration,
    ) -> Option<Result<Bytes, SendFailure>> {
        let exchange = tokio::time::timeout(limit, self.exchange(host, sent, body));
        let late = |_| Err(SendFailure::Unanswered("the request timed out".into()));
        if matches!(self.class, Class::Write | Class::Large) {
            return Some(exchange.await.unwrap_or_else(late));
        }
        let cancelled = self.under_way.record(sent);
        let exchanged = tokio::select! {
            biased;
            exchanged = exchange => Some(exchanged.unwrap_or_else(late)),
            () = cancelled.notified() => None,
        };
        self.under_way.remove(&cancelled);
        exchanged
    }

    async fn exchange(
        self: &Arc<Self>,
        host: &Arc<impl Host>,
        sent: &[Sent],
        body: Body,
    ) -> Result<Bytes, SendFailure> {
        host.record_request(self.node);
        // A node that is sending a large reply is alive, however long the reply takes.
        let arrives = |bytes: usize| {
            if bytes > AT_ONCE_BYTES_MAX {
                host.record_response(self.node);
                host.hear_long_reply(self.class, bytes);
                let now = host.clock().now();
                for message in sent {
                    let from = (message.node, message.attempt);
                    message.target.arrives(now, from, bytes);
                }
            }
        };
        self.link.post_ops(host, body, arrives).await
    }

    /// Decodes a reply and checks that it matches the request. Also returns its size.
    fn check(
        &self,
        host: &Arc<impl Host>,
        body: Bytes,
        sent: &[Sent],
    ) -> Result<(Reply, usize), SendFailure> {
        let count = sent.len();
        let reply = codec::sharing(&body, codec::decode_reply)
            .map_err(|e| SendFailure::Unanswered(format!("invalid response: {e}")))?;
        if reply.cluster != host.cluster() || reply.node != self.node {
            self.link.close_misdirected();
            let why = format!(
                "node {} responded at the address of node {}",
                reply.node, self.node
            );
            host.hear_stranger(self.link.silent_since_ms().unwrap_or(0));
            // Nodes before 0.7.0 execute such a request.
            return Err(if reply.results.is_empty() {
                SendFailure::NotSent(why)
            } else {
                SendFailure::Unanswered(why)
            });
        }
        self.link.record_used(host);
        host.record_response(self.node);
        if reply.results.len() != count {
            let why = format!(
                "received {} results for {count} operations",
                reply.results.len()
            );
            return Err(SendFailure::Unanswered(why));
        }
        let mean = self.reply_bytes.load(Ordering::Relaxed);
        let each = (body.len() / count_of(sent).max(1)) as u64;
        // Grow fast and shrink slowly: an oversized reply costs more than an undersized one.
        let mean = if each > mean {
            each
        } else {
            (mean * 7 + each) / 8
        };
        self.reply_bytes.store(mean, Ordering::Relaxed);
        Ok((reply, body.len()))
    }
}

/// The number of messages, counting each key of a multi-key message.
fn count_of(sent: &[Sent]) -> usize {
    sent.iter().map(|sent| sent.count).sum()
}

/// As [`count_of`], for the messages that the node did not refuse outright.
fn done_of(sent: &[Sent], results: &[Answer]) -> u64 {
    let each = sent.iter().zip(results);
    let done = each.filter(|(_, answer)| !matches!(answer, Answer::Refused(_)));
    done.map(|(sent, _)| sent.count as u64).sum()
}

/// As [`count_of`], for the messages that the node refused because of overload.
fn refused_of(sent: &[Sent], results: &[Answer]) -> u64 {
    let each = sent.iter().zip(results);
    each.map(|(sent, answer)| throttle::refused(answer, sent.count))
        .sum()
}

/// The buckets of those messages, of which there are `count`.
fn refused_buckets(sent: &[Sent], results: &[Answer], count: u64) -> Buckets {
    let each = sent.iter().zip(results);
    let refused = each.filter(|(sent, answer)| throttle::refused(answer, sent.count) > 0);
    refused
        .take(count as usize)
        .map(|(sent, _)| sent.bucket)
        .collect()
}

/// Encodes a request. Also returns the longest time budget of its messages, in milliseconds.
fn request(host: &Arc<impl Host>, to: NodeId, batch: &[Pending]) -> (Body, u32) {
    let operations: Vec<_> = batch
        .iter()
        .map(|pending| &pending.send.operation)
        .collect();
    let repairs = operations.iter().filter(|operation| match operation {
        Operation::Write(write) => write.source == Source::Repair,
        Operation::Pull(_) => true,
        _ => false,
    });
    let repairs = repairs.count();
    let messages = operations.iter().map(|operation| operation.count());
    add(&host.counters().messages, messages.sum());
    add(&host.counters().repairs, repairs);
    add(&host.counters().requests, 1);
    let epochs = batch.iter().map(|pending| pending.send.epoch);
    let budgets_ms = batch.iter().map(|pending| pending.send.budget_ms);
    let budget_ms = budgets_ms.max().unwrap_or(0).max(1);
    let bytes = operations
        .iter()
        .map(|operation| MESSAGE_BYTES + size(operation));
    let request = RequestOf {
        cluster: host.cluster(),
        epoch: epochs.max().unwrap_or(0),
        budget_ms,
        operations: &operations,
        bulk: host.is_bulk(),
        to: Some(to),
        groups: true,
    };
    let value = match operations[..] {
        [Operation::Write(write)] => Some(&write.record.value),
        [Operation::Accept(accept)] => Some(&accept.value),
        _ => None,
    };
    let body = Pieces::encode(&request, bytes.sum(), value);
    (body.into_array(), budget_ms)
}

/// The highest bucket number for which the node accepted a message, and which it therefore knows; 0
/// if there is none.
fn known_bucket(sent: &[Sent], results: &[Answer]) -> u32 {
    let answered = sent.iter().zip(results);
    let done = answered.filter(|(_, answer)| !matches!(answer, Answer::Refused(_)));
    let buckets = done.map(|(sent, _)| sent.bucket);
    buckets.max().unwrap_or(0)
}

/// Whether a reply is a useful latency sample. Refusals never wait for the disk, so they say
/// nothing about its speed.
fn has_worked(results: &[Answer]) -> bool {
    results
        .iter()
        .any(|answer| !matches!(answer, Answer::Refused(_)))
}

#[cfg(test)]
mod tests;
