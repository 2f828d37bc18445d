//! Tracks the contexts of a siblings bucket's keys, so that puts replace values instead of adding
//! siblings.

use crate::connect::Session;
use crate::failure::Failure;
use annulet::{Context, WriteOptions};
use annulet_load::Keys;
use annulet_protocol::sync::Mutex;
use bytes::Bytes;
use std::collections::HashMap;
use std::sync::Arc;

/// Holds no map unless the bucket is a siblings bucket.
#[derive(Clone, Default)]
pub(super) struct Contexts {
    seen: Option<Arc<Mutex<Seen>>>,
}

/// The contexts by key. `None` means that the last put left a sibling, so the key is read before
/// the next put, as an application would do.
type Seen = HashMap<String, Option<Context>>;

impl Contexts {
    /// Reads the contexts of the first `keys` keys in advance, so that these reads are not
    /// measured. Keys are loaded in order, so it stops at a batch of absent ones.
    pub(super) async fn read(session: &Session, keys: u64) -> Result<Self, Failure> {
        if !super::has_siblings(session) {
            return Ok(Self::default());
        }
        let mut seen = HashMap::new();
        let mut next = 0;
        while next < keys {
            let end = keys.min(next + AT_ONCE);
            let names: Vec<_> = (next..end).map(Keys::name).collect();
            let asked: Vec<_> = names.iter().cloned().map(Bytes::from).collect();
            let known = seen.len();
            for (name, entry) in names.into_iter().zip(session.bucket.multi_get(asked).await) {
                if let Some(entry) = entry? {
                    seen.insert(name, Some(entry.context));
                }
            }
            next = if seen.len() == known { keys } else { end };
        }
        Ok(Self {
            seen: Some(Arc::new(Mutex::new(seen))),
        })
    }

    /// The options for a put of this key. If that needs a read, it counts towards the put's
    /// latency.
    ///
    /// # Errors
    ///
    /// If that read fails.
    pub(super) async fn writing(
        &self,
        session: &Session,
        key: &str,
    ) -> annulet::Result<WriteOptions> {
        let options = session.writing(None);
        let Some(seen) = &self.seen else {
            return Ok(options);
        };
        let known = {
            let seen = seen.lock();
            seen.get(key).cloned()
        };
        let context = match known {
            Some(None) => {
                let entry = session.bucket.get_with(key, &session.reading()).await?;
                entry.map(|entry| entry.context)
            }
            known => known.flatten(),
        };
        Ok(WriteOptions { context, ..options })
    }

    /// Records the context that a put or a get returned.
    pub(super) fn record(&self, key: String, context: Option<Context>) {
        if let Some(seen) = &self.seen {
            let mut seen = seen.lock();
            seen.insert(key, context);
        }
    }
}

/// The number of keys in one multi-get.
const AT_ONCE: u64 = 2_000;
