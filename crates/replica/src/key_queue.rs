//! The queues in which clients take turns on hot strong keys. They live in memory only, and losing
//! them costs at most a preempted round. See [`annulet_protocol::key_queue`].

use annulet_protocol::ballot::Ballot;
use annulet_protocol::hash::KeyId;
use annulet_protocol::ids::OpId;
use annulet_protocol::key_queue::{POLL_MS, Queue, Queued, TURN_MS_MAX};
use annulet_protocol::message::{Answer, Refusal, RefusalKind};
use std::collections::{BTreeMap, VecDeque};

/// The most keys that have a queue on one node.
const KEYS_MAX: usize = 4_096;
/// The most clients that wait for one key.
const WAITERS_MAX: usize = 4_096;

/// The answers that are due, each with the caller's handle of its request.
pub type Answers<R> = Vec<(R, Answer)>;

/// All queues of one node. Times are monotonic milliseconds.
#[derive(Debug)]
pub struct KeyQueues<R>(BTreeMap<KeyId, KeyQueue<R>>);

#[derive(Debug)]
struct KeyQueue<R> {
    holder: OpId,
    expires_ms: u64,
    ballot: Ballot,
    /// The oldest operation is first.
    waiters: VecDeque<Waiter<R>>,
}

#[derive(Debug)]
struct Waiter<R> {
    request: R,
    ticket: OpId,
    began_ms: i64,
    turn_ms: u64,
    answer_by_ms: u64,
}

impl<R> Default for KeyQueues<R> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<R> KeyQueues<R> {
    /// Takes a request, which is answered now or by a later call.
    pub fn handle(&mut self, key_id: KeyId, asked: &Queue, request: R, now_ms: u64) -> Answers<R> {
        if let Some(ballot) = asked.release {
            let mut answers = self.release(key_id, asked.ticket, ballot, now_ms);
            answers.push((request, Answer::Queued(Queued::default())));
            return answers;
        }
        let turn_ms = u64::from(asked.turn_ms.min(TURN_MS_MAX));
        let Some(queue) = self
            .0
            .get_mut(&key_id)
            .filter(|queue| queue.is_busy(now_ms))
        else {
            return vec![(request, self.open(key_id, asked.ticket, turn_ms, now_ms))];
        };
        if queue.holder == asked.ticket && now_ms < queue.expires_ms {
            return vec![(request, queue.grant())];
        }
        if queue.waiters.len() >= WAITERS_MAX {
            return vec![(request, full())];
        }
        let began_ms = now_ms as i64 - i64::from(asked.age_ms);
        let place = queue.waiters.partition_point(|w| w.began_ms <= began_ms);
        let waiter = Waiter {
            request,
            ticket: asked.ticket,
            began_ms,
            turn_ms,
            answer_by_ms: now_ms + POLL_MS,
        };
        queue.waiters.insert(place, waiter);
        self.handle_timer(key_id, now_ms)
    }

    /// Ends a ticket's turn, or its wait.
    pub fn release(
        &mut self,
        key_id: KeyId,
        ticket: OpId,
        ballot: Ballot,
        now_ms: u64,
    ) -> Answers<R> {
        if let Some(queue) = self.0.get_mut(&key_id) {
            queue.waiters.retain(|waiter| waiter.ticket != ticket);
            if queue.holder == ticket {
                queue.expires_ms = 0;
                queue.ballot = ballot;
            }
        }
        self.handle_timer(key_id, now_ms)
    }

    /// Passes on an expired turn, and answers the requests that have been held long enough.
    pub fn handle_timer(&mut self, key_id: KeyId, now_ms: u64) -> Answers<R> {
        let mut answers = Answers::new();
        let Some(queue) = self.0.get_mut(&key_id) else {
            return answers;
        };
        if queue.expires_ms <= now_ms {
            let Some(next) = queue.waiters.pop_front() else {
                // The queue stays until its room is needed, for the sake of its ballot.
                return answers;
            };
            queue.holder = next.ticket;
            queue.expires_ms = now_ms + next.turn_ms;
            answers.push((next.request, queue.grant()));
        }
        while let Some(place) = queue.waiters.iter().position(|w| w.answer_by_ms <= now_ms) {
            let waiter = queue.waiters.remove(place);
            answers.extend(waiter.map(|w| (w.request, Answer::Queued(Queued::default()))));
        }
        answers
    }

    /// When [`KeyQueues::handle_timer`] is due for this ticket. `None`: it is not waiting.
    pub fn next_wake_ms(&self, key_id: KeyId, ticket: OpId) -> Option<u64> {
        let queue = self.0.get(&key_id)?;
        let own = queue.waiters.iter().filter(|w| w.ticket == ticket);
        own.map(|w| w.answer_by_ms.min(queue.expires_ms)).min()
    }

    fn open(&mut self, key_id: KeyId, holder: OpId, turn_ms: u64, now_ms: u64) -> Answer {
        let ballot = self
            .0
            .remove(&key_id)
            .map(|idle| idle.ballot)
            .unwrap_or_default();
        if self.0.len() >= KEYS_MAX {
            self.0.retain(|_, queue| queue.is_busy(now_ms));
        }
        if self.0.len() >= KEYS_MAX {
            return full();
        }
        let queue = KeyQueue {
            holder,
            expires_ms: now_ms + turn_ms,
            ballot,
            waiters: VecDeque::new(),
        };
        self.0.insert(key_id, queue);
        Answer::Queued(Queued {
            granted: true,
            rivals: 0,
            ballot,
        })
    }
}

impl<R> KeyQueue<R> {
    fn is_busy(&self, now_ms: u64) -> bool {
        now_ms < self.expires_ms || !self.waiters.is_empty()
    }

    fn grant(&self) -> Answer {
        Answer::Queued(Queued {
            granted: true,
            rivals: self.waiters.len() as u32 + 1,
            ballot: self.ballot,
        })
    }
}

fn full() -> Answer {
    let why = "the queues for hot keys are full";
    Answer::Refused(Refusal::new(RefusalKind::Overloaded, why))
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: KeyId = KeyId(0);

    fn join(sequence: u64, age_ms: u32) -> Queue {
        Queue {
            bucket: 1,
            key: "k".into(),
            ticket: OpId {
                sequence,
                ..OpId::default()
            },
            age_ms,
            turn_ms: 100,
            release: None,
        }
    }

    fn grants(answers: Answers<u64>) -> Vec<(u64, bool)> {
        let is_grant = |answer| matches!(answer, Answer::Queued(queued) if queued.granted);
        answers.into_iter().map(|(n, a)| (n, is_grant(a))).collect()
    }

    #[test]
    fn the_oldest_operation_follows_a_release_or_an_expiry() {
        let mut queues = KeyQueues::default();
        assert_eq!(grants(queues.handle(KEY, &join(1, 0), 1, 0)), [(1, true)]);
        for (n, age_ms) in [(2, 0), (3, 50), (4, 0), (5, 0)] {
            assert_eq!(queues.handle(KEY, &join(n, age_ms), n, 1), []);
        }
        let mut release = |n| grants(queues.release(KEY, join(n, 0).ticket, Ballot::default(), 2));
        assert_eq!(release(2), [], "a waiter gives up");
        assert_eq!(release(1), [(3, true)]);
        assert_eq!(release(1), [], "a duplicate");
        assert_eq!(queues.next_wake_ms(KEY, join(4, 0).ticket), Some(102));
        assert_eq!(queues.handle_timer(KEY, 101), []);
        let late = queues.handle_timer(KEY, 1 + POLL_MS);
        assert_eq!(grants(late), [(4, true), (5, false)]);
        assert_eq!(queues.handle_timer(KEY, 1_000), []);
        assert!(!queues.0[&KEY].is_busy(1_000));
    }

    #[test]
    fn keys_waiters_and_turns_are_bounded() {
        let mut queues = KeyQueues::default();
        let endless = |n| Queue {
            turn_ms: u32::MAX,
            ..join(n, u32::MAX)
        };
        for n in 0..KEYS_MAX as u64 {
            queues.handle(KeyId(n), &endless(0), 0, 0);
        }
        for n in 1..=WAITERS_MAX as u64 {
            assert_eq!(queues.handle(KEY, &endless(n), n, 0), []);
        }
        let other = KeyId(u64::MAX);
        let last = endless(u64::MAX);
        for key in [KEY, other] {
            assert_eq!(queues.handle(key, &last, 0, 0), [(0, full())]);
        }
        let later = queues.handle(other, &last, 0, TURN_MS_MAX.into());
        assert_eq!(grants(later), [(0, true)]);
    }
}
