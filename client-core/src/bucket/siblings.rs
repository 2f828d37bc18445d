//! Operations in `siblings` buckets.

use super::{Bucket, expires_at_ms_of, refuse_stale};
use crate::driver::run::run;
use crate::options::{Context, Entry, ReadOptions, WriteOptions, Written};
use crate::scan::ScanEntry;
use annulet_coordinator::client::OpContext;
use annulet_coordinator::session::By;
use annulet_coordinator::siblings::delete::{self, SiblingsDelete};
use annulet_coordinator::siblings::put::SiblingsPut;
use annulet_coordinator::siblings::read::{SiblingsDone, SiblingsRead};
use annulet_coordinator::siblings::resolve::Resolution;
use annulet_coordinator::{Error, Outcome, Result};
use annulet_protocol::bucket::Mode;
use annulet_protocol::session::Known;
use annulet_protocol::siblings::merges::Merge;
use annulet_protocol::siblings::merges::lww_order;
use annulet_protocol::siblings::{Sibling, Siblings, Write};
use annulet_ring::quorum::Side;
use bytes::Bytes;

impl Bucket {
    /// Reads a key of a `siblings` bucket, and merges its siblings with `resolve`.
    ///
    /// `resolve` is called only if there are several siblings and the bucket has not merged them.
    /// Its result becomes the entry's value. To store the merged value, write it back with the
    /// entry's context.
    ///
    /// ```
    #[doc = connected!()]
    /// # let carts = client.bucket("carts");
    /// # carts.delete("user:get_merged").await?;
    /// use annulet::{ReadOptions, WriteOptions};
    ///
    /// carts.put("user:get_merged", "apples").await?;
    /// carts.put("user:get_merged", "pears").await?;
    ///
    /// let join = |carts: &[bytes::Bytes]| carts.join(&b'\n').into();
    /// let cart = carts.get_merged("user:get_merged", &ReadOptions::default(), join).await?;
    /// if let Some(cart) = cart {
    ///     assert_eq!((cart.siblings.len(), cart.is_merged), (2, true));
    ///     let seen = WriteOptions {
    ///         context: Some(cart.context),
    ///         ..WriteOptions::default()
    ///     };
    ///     let written = carts.put_with("user:get_merged", cart.value, &seen).await?;
    ///     assert_eq!(written.siblings, 1);
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// As [`Bucket::get`]; `InvalidInput` in a bucket of another mode.
    pub async fn get_merged(
        &self,
        key: impl AsRef<[u8]>,
        options: &ReadOptions,
        resolve: impl FnOnce(&[Bytes]) -> Bytes,
    ) -> Result<Option<Entry>> {
        let found = self.begin_merge(key, options).await?;
        let merged = found.unmerged().map(|values| resolve(&values));
        Ok(found.finish(merged))
    }

    /// The read of [`Bucket::get_merged`], for callers that cannot pass a closure. Complete it with
    /// [`Merging::finish`].
    ///
    /// ```
    #[doc = connected!()]
    /// # let carts = client.bucket("carts");
    /// # carts.delete("user:begin_merge").await?;
    /// use annulet::ReadOptions;
    ///
    /// carts.put("user:begin_merge", "apples").await?;
    /// let found = carts.begin_merge("user:begin_merge", &ReadOptions::default()).await?;
    /// assert_eq!(found.unmerged(), None); // There is only one value.
    /// let cart = found.finish(None);
    /// assert_eq!(cart.map(|cart| cart.value), Some("apples".into()));
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// As `get_merged`.
    pub async fn begin_merge(
        &self,
        key: impl AsRef<[u8]>,
        options: &ReadOptions,
    ) -> Result<Merging> {
        let key = &Bytes::copy_from_slice(key.as_ref());
        let attempt = |timeout| async move {
            let options = ReadOptions {
                timeout,
                ..*options
            };
            let mut start = self.begin_read(key.clone(), &options).await?;
            start.expect(Mode::Siblings, "merging siblings")?;
            let paced = self.pace_read(&mut start, timeout, 1).await?;
            let done = self.read_siblings(start, &options, false).await;
            let values = done.iter().flat_map(|done| &done.values);
            paced.finish(&done, values.map(|one| one.write.value.len()).sum());
            done
        };
        let read = self.retrying(Side::Read, options.timeout, attempt);
        let found = Resolution::new(self.counted_read(read.await)?);
        Ok(Merging { found })
    }

    /// Records in the session the values that a delete has removed.
    fn record_context(&self, start: &OpContext, context: &Bytes) {
        let seen = Siblings::unseal(start.bucket().number, &start.key, context);
        if let Ok(seen) = seen {
            self.record(start, By::Write, || Known::Siblings(seen.clone()));
        }
    }

    /// Runs a get, or an exists if `head_only`.
    pub(super) async fn read_siblings(
        &self,
        start: OpContext,
        options: &ReadOptions,
        head_only: bool,
    ) -> Result<SiblingsDone> {
        refuse_stale(options)?;
        let (start, floor) = self.with_floor(start);
        let deadline_ms = start.deadline_ms;
        let span = tracing::debug_span!("annulet.read", bucket = %self.name, level = %start.level);
        let mut operation = SiblingsRead::new(start.clone(), head_only)?;
        if let Some(floor) = floor {
            operation = operation.at_least(floor);
        }
        let done = run(span, self.client.shared(), operation, deadline_ms).await?;
        self.record(&start, By::Read, || Known::Siblings(done.record.bare()));
        Ok(done)
    }

    /// Runs a put, or a delete if there is no value.
    pub(super) async fn write_siblings(
        &self,
        start: OpContext,
        value: Option<Bytes>,
        options: &WriteOptions,
    ) -> Result<Written> {
        let context = options.context.as_ref().map(Context::to_bytes);
        let Some(value) = value else {
            return self.delete_siblings(start, context).await;
        };
        let shared = self.client.shared();
        let refused = |error: Error| error.with_outcome(Outcome::NotApplied);
        let deadline_ms = start.deadline_ms;
        let span = tracing::debug_span!("annulet.write", bucket = %self.name, level = %start.level);
        let of_bucket = start.bucket().ttl_ms;
        let expires_at_ms = expires_at_ms_of(options.ttl, of_bucket, self.now_ms());
        let expires_at_ms = expires_at_ms.map_err(refused)?;
        let bucket = start.bucket().number;
        let write = Write::seal(bucket, &start.key, start.op, value, expires_at_ms);
        let context = context.unwrap_or_default();
        let operation = SiblingsPut::put(start.clone(), write, context)?;
        let done = run(span, shared, operation, deadline_ms).await?;
        self.record(&start, By::Write, || Known::Siblings(done.record.bare()));
        Ok(Written {
            version: version(&done.record),
            superseded: false,
            context: done.context.map(Context::new),
            siblings: done.siblings,
        })
    }

    async fn delete_siblings(&self, start: OpContext, context: Option<Bytes>) -> Result<Written> {
        let shared = self.client.shared();
        let deadline_ms = start.deadline_ms;
        let span = tracing::debug_span!("annulet.write", bucket = %self.name, level = %start.level);
        match context {
            // An empty context covers no values.
            Some(context) if context.is_empty() => {}
            Some(context) => {
                let operation = delete::under(start.clone(), context.clone())?;
                run(span, shared, operation, deadline_ms).await?;
                self.record_context(&start, &context);
            }
            None => {
                // The delete keeps its level, because its read has a separate one.
                let (_, floor) = self.with_floor(start.clone());
                let operation = SiblingsDelete::delete(start.clone(), floor)?;
                let done = run(span, shared, operation, deadline_ms).await?;
                self.record_context(&start, &done.context);
            }
        }
        Ok(Written::default())
    }
}

/// A read from a `siblings` bucket, which the application has yet to merge.
///
/// ```
#[doc = connected!()]
/// # let carts = client.bucket("carts");
/// # carts.delete("user:merging").await?;
/// use annulet::ReadOptions;
///
/// carts.put("user:merging", "apples").await?;
/// carts.put("user:merging", "pears").await?;
/// let found = carts.begin_merge("user:merging", &ReadOptions::default()).await?;
/// let merged = found.unmerged().map(|carts| carts.join(&b'\n').into());
/// let cart = found.finish(merged);
/// assert!(cart.is_some_and(|cart| cart.is_merged && cart.value.len() == "apples\npears".len()));
/// # Ok(()) }
/// ```
#[derive(Debug)]
pub struct Merging {
    found: Resolution,
}

impl Merging {
    /// The siblings to merge, in the same order for every reader. `None` if there are fewer than
    /// two, or the bucket's built-in merge has combined them.
    ///
    /// ```
    #[doc = connected!()]
    /// # let carts = client.bucket("carts");
    /// # carts.delete("user:unmerged").await?;
    /// use annulet::ReadOptions;
    ///
    /// carts.put("user:unmerged", "apples").await?;
    /// carts.put("user:unmerged", "pears").await?;
    /// let found = carts.begin_merge("user:unmerged", &ReadOptions::default()).await?;
    /// assert_eq!(found.unmerged().map(|carts| carts.len()), Some(2));
    /// # Ok(()) }
    /// ```
    pub fn unmerged(&self) -> Option<Vec<Bytes>> {
        self.found.unmerged()
    }

    /// Returns the entry with `merged` as its value, or `None` if the key is absent. If the
    /// siblings stay unmerged, the value is the one written last.
    ///
    /// ```
    #[doc = connected!()]
    /// # let carts = client.bucket("carts");
    /// # carts.delete("user:finish").await?;
    /// use annulet::ReadOptions;
    ///
    /// carts.put("user:finish", "apples").await?;
    /// carts.put("user:finish", "pears").await?;
    /// let found = carts.begin_merge("user:finish", &ReadOptions::default()).await?;
    /// let cart = found.finish(Some("apples and pears".into()));
    /// assert_eq!(cart.map(|cart| cart.value), Some("apples and pears".into()));
    /// # Ok(()) }
    /// ```
    pub fn finish(mut self, merged: Option<Bytes>) -> Option<Entry> {
        if let Some(merged) = merged {
            self.found.merge(merged);
        }
        entry(self.found.finish())
    }
}

pub(super) fn entry(done: SiblingsDone) -> Option<Entry> {
    let latest = Merge::Lww.apply(&done.values).ok().flatten();
    let value = done.merged.clone().or(latest)?;
    let ends = done.values.iter().map(|one| one.write.expires_at_ms);
    Some(Entry {
        value,
        is_merged: done.merged.is_some() || done.values.len() == 1,
        siblings: done
            .values
            .iter()
            .map(|one| one.write.value.clone())
            .collect(),
        context: Context::new(done.context),
        version: version(&done.record),
        expires_at_ms: last_end(done.values.iter()),
        sibling_ends: ends.collect(),
    })
}

pub(super) fn scanned(
    key: Bytes,
    done: SiblingsDone,
    keys_only: bool,
    now_ms: u64,
) -> Option<ScanEntry> {
    if keys_only {
        let live = (done.record.iter()).filter(|one| !one.write.is_expired(now_ms));
        let sibling_ids = ids(live);
        return done.live.then(|| ScanEntry {
            key,
            value: None,
            is_merged: false,
            siblings: Vec::new(),
            version: version(&done.record),
            expires_at_ms: last_end(done.record.iter()),
            sibling_ends: Vec::new(),
            sibling_ids,
        });
    }
    let sibling_ids = ids(done.values.iter());
    let entry = entry(done)?;
    Some(ScanEntry {
        key,
        value: Some(entry.value),
        is_merged: entry.is_merged,
        siblings: entry.siblings,
        version: entry.version,
        expires_at_ms: entry.expires_at_ms,
        sibling_ends: entry.sibling_ends,
        sibling_ids,
    })
}

/// The operations and expiry times of siblings, in the order that decides which one is shown.
fn ids<'a>(siblings: impl Iterator<Item = &'a Sibling>) -> Vec<u8> {
    let mut siblings: Vec<_> = siblings.collect();
    siblings.sort_by_key(|one| lww_order(one));
    let mut ids = Vec::new();
    for Sibling { write, .. } in siblings {
        ids.extend(write.op.client.0);
        ids.extend(write.op.sequence.to_be_bytes());
        ids.extend(write.expires_at_ms.unwrap_or(0).to_be_bytes());
    }
    ids
}

fn version(record: &Siblings) -> String {
    format!("{:016x}", record.fingerprint())
}

/// The latest expiry time of the siblings; `None` if any never expires.
fn last_end<'a>(values: impl Iterator<Item = &'a Sibling>) -> Option<u64> {
    let ends = values.map(|one| one.write.expires_at_ms);
    ends.collect::<Option<Vec<_>>>()?.into_iter().max()
}

#[cfg(test)]
mod tests {
    use super::*;
    use annulet_protocol::ids::OpId;

    #[test]
    fn scan_reports_the_expiry_of_each_sibling() {
        let ends = [Some(7), None, Some(9)];
        let sibling = |expires_at_ms| Sibling {
            write: Write::seal(1, b"k", OpId::default(), Bytes::new(), expires_at_ms),
            dots: Vec::new(),
        };
        let done = SiblingsDone {
            record: Siblings::default(),
            context: Bytes::new(),
            values: ends.map(sibling).into(),
            merged: None,
            live: true,
        };
        let entry = scanned("k".into(), done, false, 0).expect("it has values");
        let reported: Vec<_> = entry.siblings_with_expiry().map(|(_, end)| end).collect();
        assert_eq!(reported, ends);
        assert_eq!(entry.expires_at_ms, None, "one sibling never expires");
    }
}
