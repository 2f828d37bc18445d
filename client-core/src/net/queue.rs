//! The queue of a channel, and the rules for which messages may share a request.
//!
//! A node that is asked about an unknown epoch or bucket fetches newer epochs before it responds.
//! That is slow during a network partition, and must not block other messages. A message that may
//! trigger such a fetch is *ahead* of the node. Such messages are batched separately, with at most
//! one request in flight.

use super::target::Pending;
use annulet_coordinator::Outgoing;
use annulet_coordinator::batch::read::KEYS_MAX;
use annulet_protocol::message::Operation;
use std::collections::VecDeque;

/// Most bytes of values in one request.
const BATCH_BYTES_MAX: usize = 256 << 10;

/// The messages that wait in one channel.
#[derive(Default)]
pub(super) struct Queue {
    /// Messages that can be sent immediately.
    ready: Line,
    /// Messages that are ahead of the node.
    ahead: Line,
    is_ahead_under_way: bool,
    known: Known,
    /// Tasks that are sending from this channel.
    pub(super) workers: usize,
}

/// A message and when it was queued, in monotonic milliseconds.
type Waiting = (u64, Pending);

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

/// A message's weight against the queue limit. Writers continue once a quorum has responded, so
/// only this limit bounds the writes that pile up for a stalled node.
fn weight(operation: &Operation) -> usize {
    match operation {
        Operation::WriteMany(many) => many.records.count(),
        _ => 1,
    }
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
pub(super) struct Batch {
    pub(super) messages: Vec<Pending>,
    /// Whether they are ahead of the node. If so, call [`Queue::ahead_is_over`] afterwards.
    pub(super) is_ahead: bool,
}

impl Queue {
    /// The total weight of the queued messages.
    pub(super) fn count(&self) -> usize {
        self.ready.weight + self.ahead.weight
    }

    /// How long the oldest ready message has waited.
    pub(super) fn waits_ms(&self, now_ms: u64) -> u64 {
        // Notifications wait deliberately, to share a request.
        let asks = |(_, next): &&Waiting| !is_notification(&next.send.operation);
        let oldest = self.ready.messages.iter().find(asks);
        oldest.map_or(0, |(since_ms, _)| now_ms.saturating_sub(*since_ms))
    }

    /// Whether the queue is full for this message. The limit `most` applies separately to ready and
    /// held-back messages, so that the latter cannot crowd out the former.
    pub(super) fn is_full_for(&self, send: &Outgoing, most: usize) -> bool {
        let waiting = if self.known.is_behind(send) {
            &self.ahead
        } else {
            &self.ready
        };
        // Released messages can push the ready queue over its limit, so bound the total too.
        waiting.weight >= most || self.count() >= 2 * most
    }

    pub(super) fn push(&mut self, now_ms: u64, pending: Pending) {
        let waiting = if self.known.is_behind(&pending.send) {
            &mut self.ahead
        } else {
            &mut self.ready
        };
        waiting.push((now_ms, pending));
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
        let lines = [&mut self.ahead, &mut self.ready].map(std::mem::take);
        let mut all: Vec<_> = lines.into_iter().flat_map(|line| line.messages).collect();
        all.sort_by_key(|(since_ms, _)| *since_ms);
        for (since_ms, pending) in all {
            self.push(since_ms, pending);
        }
    }

    /// Registers another worker and returns `true`, if there is work and fewer than `workers_max`.
    ///
    /// Notifications do not start a worker while a request is in flight, because that request's
    /// worker will pick them up. A request that is ahead does not count, since it may be slow.
    pub(super) fn adds_worker(&mut self, workers_max: usize) -> bool {
        let may_go_ahead = !self.is_ahead_under_way && !self.ahead.is_empty();
        let is_idle = self.workers == usize::from(self.is_ahead_under_way);
        let goes = |(_, next): &Waiting| is_idle || !is_notification(&next.send.operation);
        let adds_worker =
            self.workers < workers_max && (may_go_ahead || self.ready.messages.iter().any(goes));
        self.workers += usize::from(adds_worker);
        adds_worker
    }

    /// Takes the next batch of about `most` messages. If there is none, the calling worker is
    /// deregistered in the same step, so that a later message starts a new one. Held-back messages
    /// are left to the worker whose request is ahead.
    pub(super) fn take(&mut self, now_ms: u64, most: usize) -> Option<Batch> {
        if !self.is_ahead_under_way {
            let messages = gather(&mut self.ahead, now_ms, most);
            if !messages.is_empty() {
                self.is_ahead_under_way = true;
                return Some(Batch {
                    messages,
                    is_ahead: true,
                });
            }
        }
        let messages = gather(&mut self.ready, now_ms, most);
        if messages.is_empty() {
            self.workers -= 1;
            return None;
        }
        Some(Batch {
            messages,
            is_ahead: false,
        })
    }

    /// Allows the next request that is ahead, after the previous one has finished.
    pub(super) fn ahead_is_over(&mut self) {
        self.is_ahead_under_way = false;
    }
}

/// Takes a batch from the front, and drops messages that are no longer awaited. A multi-key message
/// counts once per key, and may take the batch over `most`.
fn gather(waiting: &mut Line, now_ms: u64, most: usize) -> Vec<Pending> {
    let mut batch = Vec::with_capacity(waiting.messages.len().min(most));
    let mut bytes = 0;
    let mut count = 0;
    while count < most {
        let Some((_, next)) = waiting.messages.front() else {
            break;
        };
        let Pending { send, target } = next;
        if !target.is_waiting(now_ms, send.node, send.attempt) {
            waiting.pop();
            continue;
        }
        bytes += size(&send.operation);
        count += send.operation.count();
        let is_full = bytes > BATCH_BYTES_MAX || count > most.max(KEYS_MAX);
        let other = batch
            .first()
            .is_some_and(|first: &Pending| first.send.view != send.view || is_full);
        if other {
            break;
        }
        batch.extend(waiting.pop().map(|(since_ms, mut next)| {
            // Time in the queue counts against the budget.
            let waited_ms = now_ms.saturating_sub(since_ms);
            let waited_ms = u32::try_from(waited_ms).unwrap_or(u32::MAX);
            next.send.budget_ms = next.send.budget_ms.saturating_sub(waited_ms).max(1);
            next
        }));
    }
    batch
}

/// Whether a message is a notification, whose response no operation waits for.
pub(super) fn is_notification(operation: &Operation) -> bool {
    matches!(operation, Operation::Replicated(_))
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
