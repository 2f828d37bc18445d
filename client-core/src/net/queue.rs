//! What waits in a channel, and what of it may go together.
//!
//! A server that is asked about an epoch or a bucket of which it has not heard looks for newer
//! epochs before it answers. That takes long where it is cut off from those who have them, and
//! nothing else is to wait for it: what may make the server look is *ahead* of it, shares no
//! request with the rest, and is under way in one request at a time.

use super::target::Pending;
use annulet_coordinator::Outgoing;
use annulet_coordinator::batch::read::KEYS_MAX;
use annulet_protocol::message::Operation;
use std::collections::VecDeque;

/// Most bytes of values in one request.
const BATCH_BYTES_MAX: usize = 256 << 10;

/// See the module.
#[derive(Default)]
pub(super) struct Queue {
    /// What may go at once.
    ready: Line,
    /// What is ahead of the server.
    ahead: Line,
    is_ahead_under_way: bool,
    known: Known,
    /// Tasks that are sending from this channel.
    pub(super) workers: usize,
}

/// A message, and when it came, in monotonic milliseconds.
type Waiting = (u64, Pending);

/// Messages in the order in which they came.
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

/// For how many messages one counts while it waits. Callers of writes go on once a quorum has
/// answered, so only the queue limits how many of those pile up for a server that has stopped.
fn weight(operation: &Operation) -> usize {
    match operation {
        Operation::WriteMany(many) => many.records.count(),
        _ => 1,
    }
}

/// What a server has shown to know.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Known {
    /// The newest epoch that it has answered with; 0: it has not answered yet.
    epoch: u64,
    /// The highest number of a bucket that it has answered about. It has heard of all below.
    bucket: u32,
}

impl Known {
    /// Whether a message may make the server look for newer epochs.
    fn is_behind(self, send: &Outgoing) -> bool {
        // Whoever has the whole view has its buckets.
        let lacks_some = self.epoch > 0 && send.view > self.epoch;
        lacks_some && (send.epoch > self.epoch || send.bucket > self.bucket)
    }
}

/// Messages that go together.
pub(super) struct Batch {
    pub(super) messages: Vec<Pending>,
    /// Whether they are ahead of the server: then [`Queue::ahead_is_over`] follows.
    pub(super) is_ahead: bool,
}

impl Queue {
    /// How many messages wait.
    pub(super) fn count(&self) -> usize {
        self.ready.weight + self.ahead.weight
    }

    /// Since how long the oldest message waits that only waits for its turn.
    pub(super) fn waits_ms(&self, now_ms: u64) -> u64 {
        // What the server is only told waits for company.
        let asks = |(_, next): &&Waiting| !is_told(&next.send.operation);
        let oldest = self.ready.messages.iter().find(asks);
        oldest.map_or(0, |(since_ms, _)| now_ms.saturating_sub(*since_ms))
    }

    /// Whether there is no room for a message, if `most` of each kind may wait: what is held back
    /// takes none from the rest.
    pub(super) fn is_full_for(&self, send: &Outgoing, most: usize) -> bool {
        let waiting = match self.known.is_behind(send) {
            true => &self.ahead,
            false => &self.ready,
        };
        // What was held back may have come to the rest, which is then over its own limit.
        waiting.weight >= most || self.count() >= 2 * most
    }

    /// Queues a message.
    pub(super) fn push(&mut self, now_ms: u64, pending: Pending) {
        let waiting = match self.known.is_behind(&pending.send) {
            true => &mut self.ahead,
            false => &mut self.ready,
        };
        waiting.push((now_ms, pending));
    }

    /// Notes what an answer shows: the server's epoch, and the highest bucket that it has answered
    /// about; 0: none.
    pub(super) fn note_known(&mut self, epoch: u64, bucket: u32) {
        let before = self.known;
        self.known = Known {
            epoch: before.epoch.max(epoch),
            bucket: before.bucket.max(bucket),
        };
        // The first answer shows what is ahead. After that, what is may only become less.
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

    /// Signs another worker on if there is something for it to do and there are not so many yet.
    /// What the server is only told makes no request of its own while one is under way: whoever
    /// sent that comes back for it. Only a request that makes the server look for epochs may take
    /// long, and nothing waits for that.
    pub(super) fn signs_on(&mut self, workers_max: usize) -> bool {
        let may_go_ahead = !self.is_ahead_under_way && !self.ahead.is_empty();
        let is_idle = self.workers == usize::from(self.is_ahead_under_way);
        let goes = |(_, next): &Waiting| is_idle || !is_told(&next.send.operation);
        let signs_on =
            self.workers < workers_max && (may_go_ahead || self.ready.messages.iter().any(goes));
        self.workers += usize::from(signs_on);
        signs_on
    }

    /// The next messages that may go together, `most` at most. If there are none, the worker that
    /// asks is signed off in the same step, so that a message queued after it starts a new one.
    /// What is ahead and is held back, the worker takes that has such messages under way.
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

    /// The request of messages that were ahead is over: the next one may go.
    pub(super) fn ahead_is_over(&mut self) {
        self.is_ahead_under_way = false;
    }
}

/// Takes what may share a request from the front, and drops what nobody waits for any more. A
/// message about many keys counts for each, and may be the one that makes more than `most`.
fn gather(waiting: &mut Line, now_ms: u64, most: usize) -> Vec<Pending> {
    let mut batch = Vec::with_capacity(waiting.messages.len().min(most));
    let (mut bytes, mut count) = (0, 0);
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
            // What it has waited is no longer left.
            let waited_ms = now_ms.saturating_sub(since_ms);
            let waited_ms = u32::try_from(waited_ms).unwrap_or(u32::MAX);
            next.send.budget_ms = next.send.budget_ms.saturating_sub(waited_ms).max(1);
            next
        }));
    }
    batch
}

/// Whether a message only tells the server something: nothing depends on it, and nobody waits.
pub(super) fn is_told(operation: &Operation) -> bool {
    matches!(operation, Operation::Spread(_))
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
        // No client asks it.
        Operation::CopyArc(asked) => asked.after.len() + asked.last.len(),
        Operation::Mint(mint) => mint.key.len() + mint.context.len() + mint.write.value.len(),
        Operation::Merge(merge) => merge.key.len() + merge.record.len(),
        Operation::Compare(compare) => compare.key.len(),
        Operation::Spread(spread) => spread.key.len(),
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
