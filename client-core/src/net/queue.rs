//! The queue of a channel, and the rules for which messages may share a request.
//!
//! A node that is asked about an unknown epoch or bucket fetches newer epochs before it responds.
//! That is slow during a network partition, and must not block other messages. A message that may
//! trigger such a fetch is *ahead* of the node. Such messages are batched separately, with at most
//! one request in flight.
//!
//! Buckets take turns, and the limit on requests in flight applies to each. A bucket with a backlog
//! therefore leaves the others requests of their own, while many light buckets still share theirs.

use super::target::Pending;
use annulet_coordinator::Outgoing;
use annulet_coordinator::batch::read::KEYS_MAX;
use annulet_coordinator::policy::admission::Buckets;
use annulet_protocol::message::Operation;
use smallvec::SmallVec;
use std::collections::VecDeque;

/// Most bytes of values in one request.
const BATCH_BYTES_MAX: usize = 256 << 10;
/// The requests that a channel may have in flight beyond the limit of one bucket.
const EXTRA_REQUESTS: usize = 4;
/// Above this many queued bytes, operations that have their result give the node up.
const BACKLOG_BYTES_MAX: usize = 32 << 20;
/// What a queued write counts as at least. Small ones are thus given up before the queue is full.
const BACKLOG_BYTES_EACH: usize = 4 << 10;

/// The messages that wait in one channel.
#[derive(Default)]
pub(super) struct Queue {
    /// Messages that can be sent immediately, with the bucket whose turn it is in front.
    ready: VecDeque<BucketLine>,
    /// The limit on the requests in flight that carry messages of one bucket.
    requests_max: Option<usize>,
    /// Messages that are ahead of the node.
    ahead: Line,
    is_ahead_under_way: bool,
    known: Known,
    /// The bytes queued since the backlog was last checked.
    unchecked_bytes: usize,
    /// The size of its recent messages, which rises at once and falls slowly.
    pub(super) message_bytes: usize,
    /// Tasks that are sending from this channel.
    pub(super) workers: usize,
}

/// A message and when it was queued, in monotonic milliseconds.
type Waiting = (u64, Pending);

/// A bucket that has messages queued or in flight.
#[derive(Default)]
struct BucketLine {
    bucket: u32,
    line: Line,
    requests: usize,
}

impl BucketLine {
    fn is_idle(&self) -> bool {
        self.requests == 0 && self.line.is_empty()
    }

    fn may_send(&self, requests_max: Option<usize>) -> bool {
        requests_max.is_none_or(|most| self.requests < most)
    }

    fn waits_ms(&self, now_ms: u64) -> u64 {
        let oldest = self.line.messages.front();
        oldest.map_or(0, |(since_ms, _)| now_ms.saturating_sub(*since_ms))
    }
}

/// Messages in FIFO order.
#[derive(Default)]
struct Line {
    messages: VecDeque<Waiting>,
    /// The sum of their [weights](weight).
    weight: usize,
}

impl Line {
    fn push(&mut self, waiting: Waiting) {
        self.weight += weight(&waiting.1.send.operation);
        self.messages.push_back(waiting);
    }

    fn pop(&mut self) -> Option<Waiting> {
        let first = self.messages.pop_front()?;
        self.weight -= weight(&first.1.send.operation);
        Some(first)
    }

    fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }
}

/// A message's weight against the queue limit.
fn weight(operation: &Operation) -> usize {
    match operation {
        Operation::WriteMany(many) => many.records.count(),
        _ => 1,
    }
}

/// A message's share of the backlog.
fn backlog_bytes(operation: &Operation) -> usize {
    size(operation).max(weight(operation) * BACKLOG_BYTES_EACH)
}

/// The metadata that a node's responses show it to have.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Known {
    /// The newest epoch in its responses; 0 before the first.
    epoch: u64,
    /// The highest bucket number that it has served. It knows all lower ones too.
    bucket: u32,
}

impl Known {
    /// Whether a message may make the node fetch newer epochs.
    fn is_behind(self, send: &Outgoing) -> bool {
        // A node that has the message's view also has its buckets.
        let lacks_some = self.epoch > 0 && send.view > self.epoch;
        lacks_some && (send.epoch > self.epoch || send.bucket > self.bucket)
    }
}

/// Messages that share a request.
#[derive(Default)]
pub(super) struct Batch {
    pub(super) messages: Vec<Pending>,
    /// Whether they are ahead of the node.
    is_ahead: bool,
    /// Otherwise, their buckets.
    buckets: SmallVec<u32, 4>,
    bytes: usize,
    keys: usize,
}

impl Queue {
    /// The total weight of the queued messages.
    pub(super) fn count(&self) -> usize {
        let ready = self.ready.iter().map(|one| one.line.weight);
        ready.sum::<usize>() + self.ahead.weight
    }

    /// How long the oldest ready message has waited.
    pub(super) fn waits_ms(&self, now_ms: u64) -> u64 {
        let waits_ms = self.ready.iter().map(|one| one.waits_ms(now_ms));
        waits_ms.max().unwrap_or(0)
    }

    /// The buckets that have waited for over half as long.
    pub(super) fn backlogged(&self, now_ms: u64) -> Buckets {
        let half_ms = self.waits_ms(now_ms) / 2;
        let lines = self
            .ready
            .iter()
            .filter(|one| one.waits_ms(now_ms) > half_ms);
        lines.map(|one| one.bucket).collect()
    }

    /// Whether the queue is full for this message. The limit `most` applies separately to each
    /// bucket and to the held-back messages, so that none of them can crowd out the others.
    pub(super) fn is_full_for(&self, send: &Outgoing, most: usize) -> bool {
        let weight = if self.known.is_behind(send) {
            self.ahead.weight
        } else {
            let own = self.ready.iter().find(|one| one.bucket == send.bucket);
            own.map_or(0, |one| one.line.weight)
        };
        weight >= most || self.count() >= 2 * most
    }

    /// Whether the backlog is due for a [check](Self::shed). That visits every message, so it is
    /// due only after a quarter of the limit has been added.
    pub(super) fn takes_check(&mut self) -> bool {
        let is_due = self.unchecked_bytes >= BACKLOG_BYTES_MAX / 4;
        if is_due {
            self.unchecked_bytes = 0;
        }
        is_due
    }

    /// If the backlog is too large, takes out the messages for which no caller waits. Writers
    /// continue once a quorum has responded, so these would pile up for a stalled node.
    pub(super) fn shed(&mut self) -> Vec<Pending> {
        let ready = self.ready.iter_mut().map(|one| &mut one.line);
        let lines: Vec<_> = ready.chain([&mut self.ahead]).collect();
        let messages = lines.iter().flat_map(|line| &line.messages);
        let bytes: usize = messages
            .map(|(_, next)| backlog_bytes(&next.send.operation))
            .sum();
        let mut shed = Vec::new();
        for line in lines.into_iter().filter(|_| bytes > BACKLOG_BYTES_MAX) {
            for waiting in std::mem::take(line).messages {
                if waiting.1.target.has_result() {
                    shed.push(waiting.1);
                } else {
                    line.push(waiting);
                }
            }
        }
        shed
    }

    pub(super) fn push(&mut self, now_ms: u64, pending: Pending) {
        let bytes = size(&pending.send.operation);
        self.unchecked_bytes += backlog_bytes(&pending.send.operation);
        self.message_bytes = bytes.max((self.message_bytes * 7 + bytes) / 8);
        if self.known.is_behind(&pending.send) {
            return self.ahead.push((now_ms, pending));
        }
        let bucket = pending.send.bucket;
        let own = self.ready.iter().position(|one| one.bucket == bucket);
        let at = own.or_else(|| self.ready.iter().position(BucketLine::is_idle));
        let at = at.unwrap_or_else(|| {
            self.ready.push_back(BucketLine::default());
            self.ready.len() - 1
        });
        self.ready[at].bucket = bucket;
        self.ready[at].line.push((now_ms, pending));
    }

    /// Records a response's epoch and the highest bucket number that it served (0 for none), and
    /// reclassifies the queued messages.
    pub(super) fn record_known(&mut self, epoch: u64, bucket: u32) {
        let before = self.known;
        self.known = Known {
            epoch: before.epoch.max(epoch),
            bucket: before.bucket.max(bucket),
        };
        // The first response can put messages ahead. Later ones can only release them.
        let is_sorted = self.ahead.is_empty() || self.known == before;
        if before.epoch > 0 && is_sorted {
            return;
        }
        let ready = self.ready.iter_mut().map(|one| &mut one.line);
        let lines = std::iter::once(&mut self.ahead)
            .chain(ready)
            .map(std::mem::take);
        let mut all: Vec<_> = lines.flat_map(|line| line.messages).collect();
        all.sort_by_key(|(since_ms, _)| *since_ms);
        for (since_ms, pending) in all {
            self.push(since_ms, pending);
        }
    }

    /// Registers another worker and returns `true`, if a bucket has work and fewer than
    /// `requests_max` requests in flight.
    pub(super) fn adds_worker(&mut self, requests_max: usize) -> bool {
        self.requests_max = Some(requests_max);
        let others = self.ready.len().saturating_sub(1);
        let workers_max = requests_max + (others * requests_max).min(EXTRA_REQUESTS);
        let may_go_ahead = !self.is_ahead_under_way && !self.ahead.is_empty();
        let has_work = |one: &BucketLine| one.may_send(self.requests_max) && !one.line.is_empty();
        let adds_worker =
            self.workers < workers_max && (may_go_ahead || self.ready.iter().any(has_work));
        self.workers += usize::from(adds_worker);
        adds_worker
    }

    /// Takes the next batch of about `most` messages. If there is none, the calling worker is
    /// deregistered in the same step, so that a later message starts a new one. Held-back messages
    /// are left to the worker whose request is ahead. [`Self::finish`] must follow.
    pub(super) fn take(&mut self, now_ms: u64, most: usize) -> Option<Batch> {
        let mut batch = Batch::default();
        if !self.is_ahead_under_way && batch.gather(&mut self.ahead, now_ms, most) {
            self.is_ahead_under_way = true;
            batch.is_ahead = true;
            return Some(batch);
        }
        let mut served = 0;
        for (at, one) in self.ready.iter_mut().enumerate() {
            // A backlog would slow down the request of the lighter buckets.
            let fits = batch.messages.is_empty() || batch.keys + one.line.weight <= most;
            if one.may_send(self.requests_max) && !one.line.is_empty() {
                let has_sent = fits && batch.gather(&mut one.line, now_ms, most);
                if has_sent {
                    one.requests += 1;
                    batch.buckets.push(one.bucket);
                    served = at + 1;
                }
                if !one.line.is_empty() {
                    break;
                }
            }
        }
        self.ready.rotate_left(served);
        if batch.messages.is_empty() {
            self.workers -= 1;
            return None;
        }
        Some(batch)
    }

    /// Takes the end of a batch's request.
    pub(super) fn finish(&mut self, batch: &Batch) {
        self.is_ahead_under_way &= !batch.is_ahead;
        for one in &mut self.ready {
            one.requests -= usize::from(batch.buckets.contains(&one.bucket));
        }
        // A lone line keeps its buffer.
        if self.ready.len() > 1 {
            self.ready.retain(|one| !one.is_idle());
        }
    }
}

impl Batch {
    /// Takes messages from the front, and drops those that are no longer awaited. Returns whether
    /// it took any. A multi-key message counts once per key, and may take the batch over `most`.
    fn gather(&mut self, waiting: &mut Line, now_ms: u64, most: usize) -> bool {
        let before = self.messages.len();
        self.messages
            .reserve_exact(waiting.messages.len().min(most));
        while self.keys < most
            && let Some((_, Pending { send, target })) = waiting.messages.front()
        {
            if !target.is_waiting(now_ms, send.node, send.attempt) {
                waiting.pop();
                continue;
            }
            self.bytes += size(&send.operation);
            self.keys += send.operation.count();
            let is_full = self.bytes > BATCH_BYTES_MAX || self.keys > most.max(KEYS_MAX);
            let first = self.messages.first();
            if first.is_some_and(|first| first.send.view != send.view || is_full) {
                break;
            }
            self.messages
                .extend(waiting.pop().map(|(since_ms, mut next)| {
                    // Time in the queue counts against the budget.
                    let waited_ms = now_ms.saturating_sub(since_ms);
                    let waited_ms = u32::try_from(waited_ms).unwrap_or(u32::MAX);
                    next.send.budget_ms = next.send.budget_ms.saturating_sub(waited_ms).max(1);
                    next
                }));
        }
        self.messages.len() > before
    }
}

/// Bytes of keys and values in a message.
pub(super) fn size(operation: &Operation) -> usize {
    match operation {
        Operation::Read(read) => read.key.len(),
        Operation::ReadMany(many) => many.keys.size(),
        Operation::Write(write) => write.key.len() + write.record.value.len(),
        Operation::WriteMany(many) => many.records.size(),
        Operation::Hint(hint) => hint.key.len() + hint.record.value.len(),
        Operation::Touch(touch) => touch.key.len(),
        Operation::Scan(scan) => scan.after.len() + scan.prefix.len(),
        // Only nodes send this.
        Operation::StreamRange(asked) => asked.after.len() + asked.last.len(),
        Operation::AssignDot(assign) => {
            assign.key.len() + assign.context.len() + assign.write.value.len()
        }
        Operation::Merge(merge) => merge.key.len() + merge.record.len(),
        Operation::Compare(compare) => compare.key.len(),
        Operation::Replicated(replicated) => replicated.key.len(),
        Operation::ReadRegister(read) => read.key.len(),
        Operation::Prepare(prepare) => prepare.key.len(),
        Operation::Accept(accept) => accept.key.len() + accept.value.len(),
        Operation::Learn(learn) => learn.key.len() + learn.value.len(),
        Operation::Pull(pull) => pull.key.len(),
        Operation::Queue(queue) => queue.key.len(),
        Operation::Settle(settle) => settle.key.len(),
        Operation::Repair(_) | Operation::Unknown => 0,
    }
}

#[cfg(test)]
mod tests;
