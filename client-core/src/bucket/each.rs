//! Calls that were made one by one at one moment, and go as one operation. Nobody has asked for
//! them together: each is told its result once that is there, and may be given up by itself.

use super::{Bucket, entry, found, written};
use crate::driver::run::run_parts;
use crate::options::{Entry, ReadOptions, WriteOptions, Written};
use annulet_coordinator::batch::read::BatchRead;
use annulet_coordinator::lww::write::WriteDone;
use annulet_coordinator::read::ReadDone;
use annulet_coordinator::{Error, Result};
use bytes::Bytes;
use futures_util::Stream;

impl Bucket {
    /// Gets 1 to 256 keys of a bucket whose keys [go together](Self::goes_together), and tells each
    /// result with the place of its key. Whoever is told must not use the client then: a part of it
    /// is locked. `given_up`: the places of those that nobody waits for any more.
    pub(crate) async fn get_each(
        &self,
        keys: Vec<Bytes>,
        options: &ReadOptions,
        mut tell: impl FnMut(usize, Result<Option<Entry>>) + Send + 'static,
        given_up: impl Stream<Item = usize>,
    ) {
        let (bucket, count) = (self.clone(), keys.len());
        let mut tell = move |place, done: Result<ReadDone>| {
            let got = done.map(|done| entry(found(done)));
            tell(place, counted(got, |got| bucket.counted_read(got)));
        };
        match self.begin_reads(count, options.level, options.timeout) {
            Ok(start) => {
                let (span, deadline_ms) = (self.span(count), start.deadline_ms);
                let gather = BatchRead::new(start, keys).telling(Box::new(tell));
                run_parts(span, self.client.shared(), gather, deadline_ms, given_up).await;
            }
            Err(error) => (0..count).for_each(|place| tell(place, Err(error.clone()))),
        }
    }

    /// The same for puts. Two values for one key end as the later of the two.
    pub(crate) async fn put_each(
        &self,
        entries: Vec<(Bytes, Bytes)>,
        options: &WriteOptions,
        mut tell: impl FnMut(usize, Result<Written>) + Send + 'static,
        given_up: impl Stream<Item = usize>,
    ) {
        let (bucket, span) = (self.clone(), self.span(entries.len()));
        let tell = move |place, done: Result<WriteDone>| {
            let put = done.map(|done| written(&done));
            tell(place, counted(put, |put| bucket.counted_write(put)));
        };
        let entries = entries.into_iter().map(|(key, value)| (key, Some(value)));
        let (writes, deadline_ms) = self.begin_writes(entries, options, &Ok(options.timeout));
        let writes = writes.telling(Box::new(tell));
        run_parts(span, self.client.shared(), writes, deadline_ms, given_up).await;
    }
}

/// A call that was given up has not failed, and counts no more than one that went by itself.
fn counted<T>(result: Result<T>, count: impl FnOnce(Result<T>) -> Result<T>) -> Result<T> {
    match result {
        Err(error) if error == Error::given_up() => Err(error),
        result => count(result),
    }
}
