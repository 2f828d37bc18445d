//! Starts watches, and makes their reads.

use super::{Bucket, Live, Read, entry, found, siblings};
use crate::driver::run::run;
use crate::options::Entry;
use crate::watch::{Watch, WatchOptions};
use annulet_coordinator::client::OpContext;
use annulet_coordinator::read::ReadOperation;
use annulet_coordinator::siblings::read::{SiblingsDone, SiblingsRead};
use annulet_coordinator::strong::{StrongOperation, Task};
use annulet_coordinator::watch::{Observed, Reread, State};
use annulet_coordinator::{Error, ErrorKind, Result};
use annulet_protocol::bucket::Mode;
use annulet_protocol::level::Level;
use annulet_ring::quorum::Side;
use bytes::Bytes;

impl Bucket {
    /// Yields the current state of a key, and then later ones, including deletion and expiry.
    ///
    /// A watch may skip states, but never goes back. Each state comes from a quorum read, or from
    /// a linearizable one in a strong bucket, whatever the handle's level, session or near cache.
    /// A change usually arrives within milliseconds. The watch continues through node restarts,
    /// rebalancing and outages, and [`Watch::next`] reports all errors.
    ///
    /// ```
    #[doc = connected!()]
    /// # let flags = client.bucket("default");
    /// use annulet::WatchEvent;
    ///
    /// let watch = flags.watch("flag:watch");
    /// flags.put("flag:watch", "on").await?;
    /// while let Some(event) = watch.next().await {
    ///     if let WatchEvent::Value(entry) = event? {
    ///         assert_eq!(entry.value, "on");
    ///         break;
    ///     }
    /// }
    /// # Ok(()) }
    /// ```
    #[must_use = "dropping a watch ends it"]
    pub fn watch(&self, key: impl AsRef<[u8]>) -> Watch {
        self.watch_with(key, &WatchOptions::default())
    }

    /// [`Bucket::watch`] with options. At `LocalQuorum` it reads and polls only the client's
    /// region, so it continues while that is cut off. A write appears once it has arrived there.
    ///
    /// ```
    #[doc = connected!()]
    /// # let flags = client.bucket("default");
    /// use annulet::{Level, WatchEvent, WatchOptions};
    ///
    /// let options = WatchOptions {
    ///     level: Some(Level::LocalQuorum),
    ///     ..WatchOptions::default()
    /// };
    /// let watch = flags.watch_with("flag:local", &options);
    /// assert_eq!(watch.next().await.transpose()?, Some(WatchEvent::Absent));
    /// # Ok(()) }
    /// ```
    #[must_use = "dropping a watch ends it"]
    pub fn watch_with(&self, key: impl AsRef<[u8]>, options: &WatchOptions) -> Watch {
        let key = Bytes::copy_from_slice(key.as_ref());
        let level = options.level.unwrap_or(Level::Quorum);
        Watch::start(key, &self.name, level, &self.client)
    }

    /// The entry is meaningless after a read of the header alone.
    pub(crate) async fn reread(
        &self,
        read: &Reread,
        level: Level,
    ) -> Result<(Observed, Option<Entry>)> {
        let attempt = |timeout| async move {
            self.client.shared().check_open()?;
            let call = self.call(read.key.clone(), Some(level), timeout);
            let mut start = self.begin_key(Side::Read, call).await?;
            let paced = self.pace_read(&mut start, timeout, 1).await?;
            let bucket = start.bucket().number;
            let result = self.read_state(read, start).await;
            let entries = result.iter().filter_map(|(_, entry)| entry.as_ref());
            let value_bytes = entries.flat_map(|e| &e.siblings).map(Bytes::len).sum();
            paced.finish(&result, value_bytes);
            let (state, entry) = result?;
            let judged_ms = self.judged_ms();
            Ok((
                Observed {
                    bucket,
                    state,
                    value_bytes,
                    judged_ms,
                },
                entry,
            ))
        };
        self.counted_read(self.retrying(Side::Read, None, attempt).await)
    }

    async fn read_state(&self, read: &Reread, start: OpContext) -> Result<(State, Option<Entry>)> {
        let shared = self.client.shared();
        let deadline_ms = start.deadline_ms;
        let head_only = read.head_only;
        let notifier = read.notifier;
        let span = tracing::debug_span!("annulet.watch", bucket = %self.name);
        match start.bucket().mode {
            Mode::Lww => {
                let operation = ReadOperation::new(start, head_only)?.including(notifier);
                let operation = operation.without_false_misses();
                let done = run(span, shared, operation, deadline_ms).await?;
                Ok((State::of_lww(&done), entry(found(done))))
            }
            Mode::Siblings => {
                let operation = SiblingsRead::new(start.clone(), head_only)?.including(notifier);
                let mut done = run(span, shared, operation, deadline_ms).await?;
                if head_only {
                    done = SiblingsDone::of(done.record, &start, self.judged_ms(), true);
                }
                Ok((State::of_siblings(&done), siblings::entry(done)))
            }
            Mode::Strong if start.level != Level::Quorum => {
                let why = "a strong bucket has no local level: omit the level of the watch";
                Err(Error::new(ErrorKind::InvalidInput, why))
            }
            Mode::Strong => {
                let task = Task::Read {
                    head_only,
                    stale: false,
                };
                let operation = StrongOperation::new(start, task)?.including(notifier);
                let done = run(span, shared, operation, deadline_ms).await?;
                let live = done.head.filter(|_| done.live).map(|head| Live {
                    version: head.version.to_string(),
                    expires_at_ms: head.expires_at_ms,
                });
                let state = State::of_strong(&done);
                let value = done.value;
                Ok((
                    state,
                    entry(Read {
                        value,
                        live,
                        stamp: None,
                        length: None,
                    }),
                ))
            }
        }
    }
}
