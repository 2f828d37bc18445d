//! Runs one batch, and retries its failed requests individually where that may help.

use super::{Kind, lock};
use crate::bucket::Bucket;
use crate::bucket::pacing::is_answer;
use annulet_coordinator::batch::Callback;
use annulet_coordinator::client::check_key;
use annulet_coordinator::{Error, Result};
use annulet_protocol::sync::Mutex;
use futures_util::{Stream, StreamExt, future};
use std::pin::pin;
use std::sync::Arc;

/// The results of a batch on their way to its callers.
struct Results<K: Kind> {
    callback: Callback<K::Output>,
    /// Failures that are held back until the batch has ended, with the indexes of their requests.
    failed: Vec<(usize, Error)>,
    /// The bytes read, once a request has been answered.
    read_bytes: Option<usize>,
}

impl Bucket {
    /// `kind` has the time that is left until `end_ms`.
    pub(super) async fn run_batch<K: Kind>(
        &self,
        kind: &K,
        requests: Vec<K::Request>,
        end_ms: Option<u64>,
        callback: Callback<K::Output>,
        cancelled: impl Stream<Item = usize> + Send,
    ) {
        let attempt = self.attempt(K::SIDE, kind.timeout());
        let results = Arc::new(Mutex::new(Results::<K> {
            callback,
            failed: Vec::new(),
            read_bytes: None,
        }));
        let mut cancelled = pin!(cancelled);
        let mut gone = Vec::new();
        let noted = cancelled.as_mut().inspect(|index| gone.push(*index));
        let callback = self.collector(&requests, Arc::clone(&results));
        let paced = kind
            .run_batch(self, requests.clone(), callback, noted)
            .await;
        let (mut failed, read_bytes) = {
            let mut results = lock(&results);
            (std::mem::take(&mut results.failed), results.read_bytes)
        };
        match read_bytes {
            Some(read_bytes) => paced.answered(read_bytes),
            None => drop(paced),
        }
        failed.sort_unstable_by_key(|(index, _)| *index);
        let mut repeated = Vec::new();
        for (index, error) in failed {
            if gone.contains(&index) {
                (lock(&results).callback)(index, Err(Error::given_up()));
            } else if Box::pin(self.should_repeat(&attempt, &error)).await {
                repeated.push(index);
            } else {
                (lock(&results).callback)(index, K::counted(self, Err(self.advised(error))));
            }
        }
        if repeated.is_empty() {
            return;
        }
        let requests = repeated.iter().map(|at| requests[*at].clone()).collect();
        let indexes = repeated.clone();
        let callback =
            Box::new(move |at: usize, result| (lock(&results).callback)(indexes[at], result));
        let cancelled = cancelled.filter_map(|i| future::ready(repeated.binary_search(&i).ok()));
        Box::pin(self.run_unbatched(kind, requests, end_ms, callback, cancelled)).await;
    }

    /// Passes on at once every result that is certain to be final.
    fn collector<K: Kind>(
        &self,
        requests: &[K::Request],
        results: Arc<Mutex<Results<K>>>,
    ) -> Callback<K::Output> {
        let is_invalid = |index: &usize| check_key(K::key(&requests[*index])).is_err();
        let invalid: Vec<_> = (0..requests.len()).filter(is_invalid).collect();
        let bucket = self.clone();
        Box::new(move |index, result: Result<K::Output>| {
            let mut results = lock(&results);
            if is_answer(&result) {
                let bytes = result.as_ref().map_or(0, K::read_bytes);
                *results.read_bytes.get_or_insert(0) += bytes;
            }
            match result {
                // A cancelled call has not failed, and is not counted.
                Err(error) if error == Error::given_up() => (results.callback)(index, Err(error)),
                Err(error) if !invalid.contains(&index) => results.failed.push((index, error)),
                result => (results.callback)(index, K::counted(&bucket, result)),
            }
        })
    }
}
