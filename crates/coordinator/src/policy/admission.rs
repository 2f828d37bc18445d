//! Admission control: an operation that would spend its timeout in a queue is rejected at once,
//! before anything is sent.
//!
//! Messages to a node wait in a queue. If they arrive faster than they leave, every message
//! eventually completes just after its deadline, and all the work is wasted. The client therefore
//! tracks the age of the oldest queued message for each node, as CoDel does (Nichols and Jacobson,
//! 2012). While that age exceeds half of an operation's timeout, the operation does not count on
//! that node. The operations that are admitted then finish in time.

use annulet_protocol::message::Operation;

/// Longer values get a request of their own.
pub const ALONE_BYTES: usize = 64 << 10;
/// How long a measurement of a queue stays valid.
const SEEN_MS: u64 = 1_000;

/// A class of messages that share a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    /// Reads.
    Read,
    /// Writes of short values.
    Write,
    /// Writes of long values, one per request.
    Large,
    /// Requests for a turn on a hot key, one per request.
    Queue,
}

impl Class {
    /// All classes.
    pub const ALL: [Self; 4] = [Self::Read, Self::Write, Self::Large, Self::Queue];

    /// The class of a message.
    pub fn of(operation: &Operation) -> Self {
        match operation {
            Operation::Write(write) => Self::of_value(write.record.value.len()),
            Operation::Hint(hint) => Self::of_value(hint.record.value.len()),
            Operation::AssignDot(assign) => {
                Self::of_value(assign.context.len() + assign.write.value.len())
            }
            Operation::Merge(merge) => Self::of_value(merge.record.len()),
            Operation::Accept(accept) => Self::of_value(accept.value.len()),
            Operation::Learn(learn) => Self::of_value(learn.value.len()),
            Operation::Queue(_) => Self::Queue,
            // A preempted write must learn its outcome at once, and has only this connection open.
            Operation::ReadRegister(read) if read.with_log => Self::Write,
            Operation::WriteMany(_) => Self::Write,
            // They wait for disks and other nodes, and must not hold up reads.
            Operation::Pull(_) | Operation::Settle(_) => Self::Write,
            Operation::Touch(_)
            | Operation::Compare(_)
            | Operation::Prepare(_)
            | Operation::Replicated(_) => Self::Write,
            Operation::Read(_)
            | Operation::ReadMany(_)
            | Operation::ReadRegister(_)
            | Operation::Scan(_)
            | Operation::Repair(_)
            | Operation::StreamRange(_)
            | Operation::Unknown => Self::Read,
        }
    }

    /// The class of a write of this size.
    pub fn of_value(bytes: usize) -> Self {
        if bytes > ALONE_BYTES {
            Self::Large
        } else {
            Self::Write
        }
    }
}

/// The buckets that have caused an overload. Numbers that differ by a multiple of 64 count as one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Buckets(pub(super) u64);

impl Buckets {
    /// Whether a bucket's calls are shed. While no cause is known, all are.
    pub(super) fn covers(self, bucket: u32) -> bool {
        self.0 == 0 || self.0 & Self::from_iter([bucket]).0 != 0
    }
}

impl FromIterator<u32> for Buckets {
    fn from_iter<I: IntoIterator<Item = u32>>(buckets: I) -> Self {
        let bits = buckets.into_iter().map(|bucket| 1 << (bucket % u64::BITS));
        Self(bits.fold(0, |all, bit: u64| all | bit))
    }
}

/// For one node, the age of the oldest queued message of each class, and when it was measured.
#[derive(Clone, Copy, Debug, Default)]
pub struct Admission {
    seen: [(u64, u64); Class::ALL.len()],
}

impl Admission {
    /// Records the age of the oldest queued message; 0 if the queue is empty.
    pub fn record(&mut self, class: Class, waits_ms: u64, now_ms: u64) {
        self.seen[class as usize] = (waits_ms, now_ms);
    }

    /// The time until which a message enqueued at `came_ms` is known to have been queued.
    pub fn waited_until_ms(&self, class: Class, came_ms: u64) -> u64 {
        let (waits_ms, at_ms) = self.seen[class as usize];
        (came_ms + waits_ms).min(at_ms)
    }

    /// Whether a new message would spend more than half of its timeout in the queue.
    pub fn is_too_long(&self, class: Class, timeout_ms: u64, now_ms: u64) -> bool {
        let (waits_ms, at_ms) = self.seen[class as usize];
        waits_ms > timeout_ms / 2 && at_ms + SEEN_MS > now_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn half_of_the_time_may_be_spent_waiting() {
        let mut waiting = Admission::default();
        assert!(!waiting.is_too_long(Class::Write, 1, 5));
        waiting.record(Class::Write, 500, 5);
        assert!(waiting.is_too_long(Class::Write, 999, 5));
        assert!(!waiting.is_too_long(Class::Write, 1_000, 5));
        assert!(!waiting.is_too_long(Class::Read, 999, 5), "another queue");
        assert!(!waiting.is_too_long(Class::Write, 999, 5 + SEEN_MS));
        waiting.record(Class::Write, 0, 6);
        assert!(!waiting.is_too_long(Class::Write, 1, 6));
    }
}
