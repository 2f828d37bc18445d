//! Tells corruption from a race. A record's entry and its separately stored value are two reads,
//! and a write, a purge, an eviction or a drain may come between them.

use super::{Family, Store, StoreError};
use bytes::Bytes;

/// The repeated reads of one record whose value does not match its entry.
#[derive(Default)]
pub(crate) struct Rereads {
    count: usize,
    last: Option<Bytes>,
    /// How many rereads in a row have returned `last` again.
    unchanged: usize,
}

impl Rereads {
    /// Reads the entry again, after its value was found wrong for this reason.
    ///
    /// # Errors
    /// `Corrupt` if the entry stays the same, and `Busy` if it is replaced every time.
    pub(crate) fn next(
        &mut self,
        store: &impl Store,
        key: &Bytes,
        why: String,
    ) -> Result<Option<Bytes>, StoreError> {
        let entry = store.get(Family::Records, key)?;
        self.count += 1;
        self.unchanged = if entry == self.last {
            self.unchanged + 1
        } else {
            0
        };
        if entry.is_some() && self.unchanged >= UNCHANGED_MAX {
            return Err(StoreError::Corrupt(why));
        }
        if self.count >= REREADS_MAX {
            return Err(StoreError::Busy(
                "the record changes too often to be read".into(),
            ));
        }
        self.last.clone_from(&entry);
        Ok(entry)
    }
}

/// More than one, because repair may put back the very record that was just removed.
const UNCHANGED_MAX: usize = 2;
const REREADS_MAX: usize = 8;
