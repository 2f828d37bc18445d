//! Tests of one queue, whose messages were created under a view of epoch 9.

use super::*;
use crate::net::target::{Out, Target};
use annulet_coordinator::client::{Core, Now};
use annulet_coordinator::{Attempt, Response};
use annulet_protocol::batch::{Keys, ReadMany, Records, WriteMany};
use annulet_protocol::ids::NodeId;
use annulet_protocol::message::Read;
use annulet_protocol::view::View;
use bytes::Bytes;
use proptest::prelude::*;
use std::sync::Arc;

const VIEW: u64 = 9;
const BATCH_LIMIT: usize = 3;

/// An operation, and whether it still waits.
struct Caller(bool);

impl Target for Caller {
    fn respond(
        self: Arc<Self>,
        _: &mut Core,
        _: Now,
        _: (NodeId, Attempt),
        _: Option<u64>,
        _: Response,
        _: &mut Vec<Out>,
    ) {
    }
    fn arrives(&self, _: Now, _: (NodeId, Attempt), _: usize) {}
    fn view(self: Arc<Self>, _: &mut Core, _: Now, _: &Arc<View>, _: &mut Vec<Out>) {}
    fn wake(self: Arc<Self>, _: &mut Core, _: Now, _: &mut Vec<Out>) {}
    fn on_closing(self: Arc<Self>, _: &mut Core, _: Now, _: &mut Vec<Out>) {}
    fn has_result(&self) -> bool {
        !self.0
    }
    fn is_waiting(&self, _: u64, _: NodeId, _: Attempt) -> bool {
        self.0
    }
}

/// A read in `bucket` with this attempt number, which requires `epoch`.
fn message(number: u32, epoch: u64, bucket: u32) -> Pending {
    let attempt = Attempt {
        number,
        ..Attempt::default()
    };
    let send = Outgoing {
        node: NodeId(1),
        attempt,
        epoch,
        view: VIEW,
        bucket,
        budget_ms: 100,
        operation: Operation::Read(Read::new(bucket, Bytes::from_static(b"k"))),
    };
    Pending {
        send,
        target: Arc::new(Caller(true)),
    }
}

/// A queue with `workers` workers, for a node that is known to have `epoch` and bucket 1.
fn queue(epoch: u64, workers: usize) -> Queue {
    let mut queue = Queue {
        workers,
        ..Queue::default()
    };
    queue.record_known(epoch, 1);
    queue
}

/// The attempt numbers of the next batch, and whether it is ahead of the node's view.
fn next(queue: &mut Queue) -> Option<(Vec<u32>, bool)> {
    let Batch {
        messages, is_ahead, ..
    } = queue.take(0, BATCH_LIMIT)?;
    let numbers = messages.iter().map(|next| next.send.attempt.number);
    Some((numbers.collect(), is_ahead))
}

#[test]
fn messages_are_batched_in_order_within_the_request_limits() {
    let mut queue = queue(VIEW, 1);
    let mut other_view = message(4, 1, 1);
    other_view.send.view += 1;
    let long = |number| {
        let mut long = message(number, 1, 1);
        let key = Bytes::from(vec![0; BATCH_BYTES_MAX / 2 + 1]);
        long.send.operation = Operation::Read(Read::new(1, key));
        long
    };
    let mut gone = message(7, 1, 1);
    gone.target = Arc::new(Caller(false));
    let few = (0..4).map(|number| message(number, 1, 1));
    for pending in few.chain([other_view, long(5), long(6), gone]) {
        queue.push(0, pending);
    }
    for numbers in [vec![0, 1, 2], vec![3], vec![4], vec![5], vec![6]] {
        assert_eq!(next(&mut queue), Some((numbers, false)));
    }
    assert_eq!(next(&mut queue), None);
    assert_eq!((queue.count(), queue.workers), (0, 0));
}

#[test]
fn queue_delay_is_subtracted_from_the_time_budget() {
    let mut queue = queue(VIEW, 1);
    queue.push(10, message(0, 1, 1));
    assert_eq!(queue.waits_ms(40), 30);
    let batch = queue.take(40, BATCH_LIMIT).expect("a message");
    assert_eq!(batch.messages[0].send.budget_ms, 70);
}

#[test]
fn messages_ahead_of_the_node_are_sent_separately_and_serially() {
    let mut queue = queue(5, 2);
    for (number, epoch) in [(0, 6), (1, 5), (2, 7), (3, 1)] {
        queue.push(0, message(number, epoch, 1));
    }
    assert_eq!(next(&mut queue), Some((vec![0, 2], true)));
    queue.push(0, message(4, 6, 1));
    assert_eq!(next(&mut queue), Some((vec![1, 3], false)));
    assert_eq!(queue.waits_ms(100), 0, "held-back messages do not count");
    assert!(!queue.adds_worker(3), "there is nothing for another worker");
    assert_eq!(next(&mut queue), None);
    queue.is_ahead_under_way = false;
    assert_eq!(next(&mut queue), Some((vec![4], true)));
}

#[test]
fn held_back_messages_do_not_fill_the_queue_for_others() {
    let mut queue = queue(5, 1);
    let is_full = |queue: &Queue, epoch| queue.is_full_for(&message(0, epoch, 1).send, 2);
    for number in 0..2 {
        queue.push(0, message(number, 7, 1));
    }
    assert!(is_full(&queue, 7) && !is_full(&queue, 1));
    for number in 2..4 {
        queue.push(0, message(number, 1, 1));
    }
    assert!(is_full(&queue, 1));
    queue.record_known(7, 1);
    assert!(is_full(&queue, 8), "the total limit is reached");
    assert_eq!(next(&mut queue), Some((vec![0, 1, 2], false)));
    assert!(!is_full(&queue, 8) && !is_full(&queue, 1));
}

#[test]
fn messages_are_held_back_only_while_the_node_is_known_to_lag() {
    let mut queue = Queue {
        workers: 2,
        ..Queue::default()
    };
    for (number, epoch) in [(0, 6), (1, 1)] {
        queue.push(0, message(number, epoch, 1));
    }
    assert_eq!(next(&mut queue), Some((vec![0, 1], false)));
    for (number, epoch) in [(2, 1), (3, 6), (4, 6), (5, 6), (6, 6), (7, 7)] {
        queue.push(u64::from(number), message(number, epoch, 1));
    }
    queue.record_known(5, 1);
    assert_eq!(next(&mut queue), Some((vec![3, 4, 5], true)));
    queue.record_known(6, 1);
    assert!(
        queue.adds_worker(3),
        "released messages should be available to other workers"
    );
    assert_eq!(next(&mut queue), Some((vec![2, 6], false)));
    queue.is_ahead_under_way = false;
    assert_eq!(next(&mut queue), Some((vec![7], true)));
}

#[test]
fn message_for_a_bucket_the_node_may_not_know_is_ahead() {
    let is_ahead = |queue: &mut Queue, bucket| {
        queue.push(0, message(0, 1, bucket));
        let ahead = next(queue).expect("a message").1;
        queue.is_ahead_under_way = false;
        ahead
    };
    let mut queue = queue(5, 1);
    assert!(!is_ahead(&mut queue, 1) && is_ahead(&mut queue, 3));
    queue.record_known(5, 3);
    assert!(!is_ahead(&mut queue, 2), "the node knows a newer bucket");
    assert!(!is_ahead(&mut queue, 3) && is_ahead(&mut queue, 4));
    queue.record_known(VIEW, 0);
    assert!(!is_ahead(&mut queue, 4), "the node has the whole view");
}

/// Two workers of a channel.
#[derive(Default)]
struct Work {
    queue: Queue,
    under_way: Vec<Batch>,
    sent: Vec<u32>,
}

impl Work {
    fn start_worker(&mut self) {
        while self.queue.adds_worker(2) {
            self.go_on();
        }
    }

    fn go_on(&mut self) {
        if let Some(batch) = self.queue.take(0, BATCH_LIMIT) {
            assert!(!batch.is_ahead || self.under_way.iter().all(|other| !other.is_ahead));
            let numbers = batch.messages.iter().map(|next| next.send.attempt.number);
            self.sent.extend(numbers);
            self.under_way.push(batch);
        }
    }

    /// Completes the in-flight request with index `place`.
    fn returns(&mut self, place: usize) {
        if self.under_way.is_empty() {
            return;
        }
        let batch = self.under_way.remove(place % self.under_way.len());
        self.queue.finish(&batch);
        self.go_on();
        self.start_worker();
    }
}

#[test]
fn the_backlog_of_one_bucket_holds_up_no_other() {
    let mut work = Work::default();
    (0..100).for_each(|number| work.queue.push(0, message(number, 1, 1)));
    work.start_worker();
    assert_eq!(work.under_way.len(), 2);
    let is_full = |bucket| work.queue.is_full_for(&message(0, 1, bucket).send, 90);
    assert!(is_full(1) && !is_full(2));
    work.queue.push(900, message(200, 1, 2));
    work.queue.push(900, message(300, 1, 3));
    assert_eq!(work.queue.backlogged(1_000), Buckets::from_iter([1]));
    work.start_worker();
    assert_eq!(work.sent[2 * BATCH_LIMIT..], [200, 300]);
    assert_eq!(work.under_way.len(), 3, "light buckets share a request");
}

proptest! {
    #[test]
    fn every_message_is_sent_exactly_once(
        steps in prop::collection::vec((0..5u8, 1..VIEW, 0..4u32), 0..80)
    ) {
        let mut work = Work::default();
        let mut count = 0u32;
        for (step, epoch, bucket) in steps {
            match step {
                0..3 => {
                    work.queue.push(u64::from(count), message(count, epoch, bucket));
                    count += 1;
                    work.start_worker();
                }
                3 if !work.under_way.is_empty() => work.queue.record_known(epoch, bucket),
                _ => work.returns(bucket as usize),
            }
        }
        while !work.under_way.is_empty() {
            work.returns(0);
        }
        prop_assert_eq!((work.queue.count(), work.queue.workers), (0, 0));
        work.sent.sort_unstable();
        prop_assert_eq!(work.sent, (0..count).collect::<Vec<_>>());
    }
}

#[test]
fn batch_read_counts_each_key_toward_the_request_limit() {
    assert_eq!(batches_of_many(128), [2, 1, 1, 2]);
    assert_eq!(batches_of_many(450), [3, 3]);
}

/// The number of messages in each request, with a limit of `most` keys per request.
fn batches_of_many(most: usize) -> Vec<usize> {
    let mut queue = Queue::default();
    for keys in [100, 100, 100, 200, 1, 1] {
        let mut many = message(0, 0, 1);
        many.send.operation = Operation::ReadMany(ReadMany {
            bucket: 1,
            keys: Keys::new(std::iter::repeat_n(&b"k"[..], keys)).expect("there are keys"),
            head_only: false,
            value_bytes_max: None,
            registers: false,
        });
        queue.push(0, many);
    }
    queue.workers = 1;
    let batches = std::iter::from_fn(|| queue.take(0, most));
    batches.map(|batch| batch.messages.len()).collect()
}

#[test]
fn batch_write_counts_each_record_toward_the_queue_limit() {
    let mut queue = queue(VIEW, 1);
    let record = annulet_coordinator::testing::record(0, None);
    let records = Records::new(std::iter::repeat_n((&b"k"[..], &record), BATCH_LIMIT));
    let mut many = message(0, 0, 1);
    many.send.operation = Operation::WriteMany(WriteMany {
        bucket: 1,
        records: records.expect("there are records"),
        forward: false,
    });
    let another = many.send.clone();
    queue.push(0, many);
    assert!(
        queue.is_full_for(&another, BATCH_LIMIT) && !queue.is_full_for(&another, BATCH_LIMIT + 1)
    );
    assert_eq!(
        (next(&mut queue), queue.count()),
        (Some((vec![0], false)), 0)
    );
}

#[test]
fn large_backlog_sheds_only_the_messages_without_a_caller() {
    let key = Bytes::from(vec![0; 1 << 20]);
    let mut queue = Queue::default();
    let mut shed = 0;
    for number in 0..200 {
        let mut pending = message(number, 1, 1);
        pending.send.operation = Operation::Read(Read::new(1, key.clone()));
        pending.target = Arc::new(Caller(number % 50 == 0));
        queue.push(0, pending);
        if queue.takes_check() {
            let taken = queue.shed();
            assert!(taken.iter().all(|one| one.target.has_result()));
            shed += taken.len();
        }
        assert!(queue.count() <= 40);
        assert!(number >= 32 || shed == 0);
    }
    assert_eq!(shed + queue.count(), 200);
}

#[test]
fn small_messages_without_a_caller_are_shed_before_the_queue_is_full() {
    let mut queue = Queue::default();
    for number in 0..40_000 {
        let mut pending = message(number, 1, 1);
        pending.target = Arc::new(Caller(false));
        assert!(!queue.is_full_for(&pending.send, 16_384));
        queue.push(0, pending);
        if queue.takes_check() {
            queue.shed();
        }
    }
}
