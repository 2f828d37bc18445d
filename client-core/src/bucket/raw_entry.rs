//! The result of a get before it is converted to an [`Entry`].

use super::{Live, plain_entry};
use crate::options::{Entry, expires_at_ms};
use annulet_coordinator::read::ReadDone;
use annulet_coordinator::strong::StrongDone;
use annulet_protocol::record::Version;
use bytes::Bytes;

/// A value as a get returns it internally. Building an [`Entry`] takes three allocations, which a
/// binding avoids by building its own type from this one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RawEntry {
    /// A value without siblings or a context.
    Plain {
        /// The value.
        value: Bytes,
        /// Its version, which users see as [`Version::text`].
        version: Version,
        /// When it expires, in milliseconds since the Unix epoch; `None`: it does not.
        expires_at_ms: Option<u64>,
    },
    /// Any other entry.
    Whole(Box<Entry>),
}

impl RawEntry {
    /// Converts a last-write-wins record; `None` if it has no live value.
    pub(super) fn of(
        ReadDone {
            head, value, live, ..
        }: ReadDone,
    ) -> Option<Self> {
        let (head, value) = head.zip(value).filter(|_| live)?;
        Some(Self::Plain {
            value,
            version: head.version,
            expires_at_ms: expires_at_ms(&head),
        })
    }

    /// Converts a strong read's result; `None` if the key has no live value.
    pub(super) fn of_register(done: StrongDone) -> Option<Self> {
        let (head, value) = done.head.zip(done.value).filter(|_| done.live)?;
        let live = Live {
            version: head.version.to_string(),
            expires_at_ms: head.expires_at_ms,
        };
        Some(Self::Whole(Box::new(plain_entry(value, live))))
    }
}

impl From<RawEntry> for Entry {
    fn from(got: RawEntry) -> Self {
        match got {
            RawEntry::Plain {
                value,
                version,
                expires_at_ms,
            } => {
                let version = version.to_string();
                let live = Live {
                    version,
                    expires_at_ms,
                };
                plain_entry(value, live)
            }
            RawEntry::Whole(entry) => *entry,
        }
    }
}
