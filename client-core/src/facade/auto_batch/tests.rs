//! Tests of automatic batching, against unresponsive nodes.

use super::super::runtime::{Runs, go, wait};
use super::*;
use crate::testing::Silent;
use annulet_coordinator::ErrorKind::{self, Closed, InvalidInput, Timeout};
use annulet_coordinator::batch::read::KEYS_MAX;
use annulet_coordinator::{Error, Outcome};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(10);

fn silent() -> (Silent, Bucket) {
    let silent = wait(async { Ok(Silent::new().await) }, || true);
    let silent = silent.expect("not interrupted").expect("a client");
    let bucket = Bucket::new(silent.bucket());
    (silent, bucket)
}

/// Calls in a private `AutoBatch`, because any test may flush the process-wide one.
#[derive(Default)]
struct Calls {
    turn: AutoBatch,
    positions: Vec<GroupPosition>,
    results: Vec<Receiver<Error>>,
}

impl Calls {
    fn callback<T>(&mut self) -> Callback<T> {
        let (sender, results) = channel();
        self.results.push(results);
        Box::new(move |result| {
            let error = result.err().expect("no node responds");
            // Tests that only count operations drop the receiver.
            let _ = sender.send(error);
        })
    }

    fn get(&mut self, bucket: &Bucket, key: &'static str, timeout_ms: u64) {
        let gets = Gets {
            timeout: Some(Duration::from_millis(timeout_ms)),
            ..Default::default()
        };
        let member = (key.into(), self.callback());
        let position = self.turn.add_get(bucket.clone(), gets, member);
        self.positions.push(position);
    }

    fn put(&mut self, bucket: &Bucket, key: &'static str, timeout_ms: u64) {
        let puts = Puts {
            timeout: Some(Duration::from_millis(timeout_ms)),
            ..Default::default()
        };
        let member = ((key.into(), Some("v".into())), self.callback());
        let position = self.turn.add_put(bucket.clone(), puts, member);
        self.positions.push(position);
    }

    /// Starts the queued calls and returns the number of operations that they form.
    fn go(&mut self) -> usize {
        let run = |operation: Begun| begin(operation.map(Ok), drop).expect("failed to start");
        let calls: Vec<_> = self.turn.drain().map(run).collect();
        go();
        calls.len()
    }

    /// The error of the call at `position`. Checks that it is delivered only once.
    fn error(&self, position: usize) -> Error {
        let error = self.results[position]
            .recv_timeout(TIMEOUT)
            .expect("the callback did not run");
        let again = self.results[position].recv_timeout(TIMEOUT);
        assert_eq!(again, Err(RecvTimeoutError::Disconnected));
        error
    }

    fn kinds(&self) -> Vec<ErrorKind> {
        let kind = |position| self.error(position).kind();
        (0..self.results.len()).map(kind).collect()
    }
}

type Add = fn(&mut Calls, &Bucket, &'static str, u64);
const KINDS: [Add; 2] = [Calls::get, Calls::put];

#[test]
fn batched_calls_each_get_their_own_result_and_are_counted() {
    for add in KINDS {
        let (silent, bucket) = silent();
        let mut calls = Calls::default();
        for key in ["a", "", "b"] {
            add(&mut calls, &bucket, key, 30);
        }
        assert_eq!(calls.go(), 1);
        assert_eq!(calls.kinds(), [Timeout, InvalidInput, Timeout]);
        let counts = silent.client.statistics();
        assert_eq!((counts.reads + counts.writes, counts.errors), (3, 3));
    }
}

#[test]
fn one_call_can_be_cancelled_before_or_after_its_batch_starts() {
    for (add, count) in KINDS.into_iter().flat_map(|add| [(add, 2), (add, 5)]) {
        let (silent, bucket) = silent();
        let mut calls = Calls::default();
        (0..count).for_each(|_| add(&mut calls, &bucket, "a", 60_000));
        // This invalid call fails once the others have started.
        add(&mut calls, &bucket, "", 30);
        calls.positions[0].give_up();
        calls.go();
        assert_eq!(calls.error(0), Error::given_up());
        assert_eq!(calls.error(count).kind(), InvalidInput);
        for position in (1..count).rev() {
            let waits = |results: &Receiver<_>| results.try_recv().is_err();
            assert!(calls.results[1..=position].iter().all(waits));
            calls.positions[position].give_up();
            calls.positions[position].give_up();
            assert_eq!(calls.error(position), Error::given_up());
        }
        assert_eq!(silent.client.statistics().errors, 1);
    }
}

#[test]
fn only_compatible_calls_are_batched_and_puts_keep_their_order() {
    let (silent, bucket) = silent();
    let other = Bucket::new(silent.bucket());
    let operations = |each: &[(Add, &Bucket, u64)]| {
        let mut calls = Calls::default();
        for (add, bucket, timeout_ms) in each {
            add(&mut calls, bucket, "a", *timeout_ms);
        }
        calls.turn.drain().count()
    };
    let [get, put] = KINDS.map(|add| (add, &bucket, 1));
    assert_eq!(operations(&[get, put, get, put]), 2);
    assert_eq!(operations(&[get, (Calls::get, &other, 1), get]), 2);
    assert_eq!(operations(&[get, (Calls::get, &bucket, 2), get]), 2);
    assert_eq!(operations(&[put, (Calls::put, &other, 1), put]), 3);
    assert_eq!(operations(&[put, (Calls::put, &bucket, 2), put]), 3);
    for one in [get, put] {
        assert_eq!(operations(&[one; KEYS_MAX]), 1);
        assert_eq!(operations(&[one; KEYS_MAX + 1]), 2);
    }
}

#[test]
fn close_rejects_only_calls_queued_after_it() {
    let (silent, bucket) = silent();
    let mut calls = Calls::default();
    let some = |calls: &mut Calls| {
        for add in [KINDS, KINDS].concat() {
            add(calls, &bucket, "a", 30);
        }
    };
    some(&mut calls);
    let client = silent.client.clone();
    calls
        .turn
        .add(Box::pin(async move { client.close().await }));
    some(&mut calls);
    assert_eq!(calls.go(), 5);
    assert_eq!(calls.kinds(), [[Timeout; 4], [Closed; 4]].concat());
}

#[test]
fn gets_and_small_puts_are_batched_except_in_a_session() {
    let (silent, bucket) = silent();
    let mut calls = Calls::default();
    let of_session = Bucket::new(silent.client.session().bucket("b"));
    let mut joins = |bucket: &Bucket, value_bytes: usize| {
        let get = Get::new(bucket, "a".into(), ReadOptions::default());
        let value = vec![0; value_bytes].into();
        let put = Put::new(bucket, "a".into(), value, WriteOptions::default());
        [get.begin(calls.callback()), put.begin(calls.callback())].map(|call| {
            let call = call.expect("failed to start");
            call.cancel();
            matches!(call.runs, Runs::Together(_))
        })
    };
    assert_eq!(joins(&bucket, VALUE_BYTES_MAX), [true, true]);
    assert_eq!(joins(&bucket, VALUE_BYTES_MAX + 1), [true, false]);
    assert_eq!(joins(&of_session, 1), [false, false]);
}

#[test]
fn calls_with_invalid_options_are_still_rejected() {
    let (_silent, bucket) = silent();
    let mut calls = Calls::default();
    let level = Some("most");
    let stale = true;
    let usual = ReadOptions::default();
    for odd in [
        ReadOptions { level, ..usual },
        ReadOptions { stale, ..usual },
    ] {
        let get = Get::new(&bucket, "a".into(), odd);
        get.begin(calls.callback()).expect("failed to start");
    }
    let context = WriteOptions {
        context: Some("seen".into()),
        ..WriteOptions::default()
    };
    for _ in 0..2 {
        let put = Put::new(&bucket, "a".into(), "v".into(), context.clone());
        put.begin(calls.callback()).expect("failed to start");
    }
    go();
    let refused = [0, 1].map(|position| calls.error(position).kind());
    assert_eq!(refused, [InvalidInput; 2]);
    let outcomes = [2, 3].map(|position| calls.error(position));
    let is_refused = |error: &Error| error.kind() != Timeout;
    assert!(outcomes.iter().all(is_refused), "{outcomes:?}");
    assert_eq!(outcomes[0].outcome(), Some(Outcome::NotApplied));
}
