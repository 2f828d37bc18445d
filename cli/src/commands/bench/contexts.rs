//! What a process has seen of the keys of a siblings bucket, so that its puts replace values
//! instead of standing beside them.

use crate::connect::Session;
use crate::failure::Failure;
use annulet::{Context, WriteOptions};
use annulet_load::Keys;
use bytes::Bytes;
use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};

/// Nothing where the bucket has no contexts.
#[derive(Clone, Default)]
pub(super) struct Contexts {
    seen: Option<Arc<Mutex<Seen>>>,
}

/// The contexts by key. `None`: another value stands beside the one that was put last, so that the
/// key is read before the next put, as an application would.
type Seen = HashMap<String, Option<Context>>;

impl Contexts {
    /// Reads so many keys, if they have contexts: reading is not to be measured.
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
            for (name, entry) in names.into_iter().zip(session.bucket.multi_get(asked).await) {
                if let Some(entry) = entry? {
                    seen.insert(name, Some(entry.context));
                }
            }
            next = end;
        }
        Ok(Self {
            seen: Some(Arc::new(Mutex::new(seen))),
        })
    }

    /// The options of a put of this key. Where it has to be read first, that is a part of the put.
    ///
    /// # Errors
    /// If the key has to be read first, and cannot be.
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
            let seen = seen.lock().unwrap_or_else(PoisonError::into_inner);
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

    /// Notes what a put or a get has seen of a key.
    pub(super) fn note(&self, key: String, context: Option<Context>) {
        if let Some(seen) = &self.seen {
            let mut seen = seen.lock().unwrap_or_else(PoisonError::into_inner);
            seen.insert(key, context);
        }
    }
}

/// Keys that are read at the same time.
const AT_ONCE: u64 = 2_000;
