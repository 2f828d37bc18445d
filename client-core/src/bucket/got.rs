//! A value that was read, before it is made an entry.

use super::{Live, plain_entry};
use crate::options::{Entry, expires_at_ms};
use annulet_coordinator::read::ReadDone;
use annulet_protocol::record::Version;
use bytes::Bytes;

/// What a get of many keys found under one. An [`Entry`] takes three allocations, which are for
/// nothing where another language makes its own of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Got {
    /// A value that is all there is, and has no context.
    Plain {
        /// The value.
        value: Bytes,
        /// Its version, which users see as [`Version::text`].
        version: Version,
        /// When it expires, in milliseconds since the Unix epoch; `None`: it does not.
        expires_at_ms: Option<u64>,
    },
    /// Any other.
    Whole(Box<Entry>),
}

impl Got {
    /// Of a last-write-wins record; `None`: it has no value.
    pub(super) fn of(ReadDone { head, value, live }: ReadDone) -> Option<Self> {
        let (head, value) = head.zip(value).filter(|_| live)?;
        Some(Self::Plain {
            value,
            version: head.version,
            expires_at_ms: expires_at_ms(&head),
        })
    }
}

impl From<Got> for Entry {
    fn from(got: Got) -> Self {
        match got {
            Got::Plain {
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
            Got::Whole(entry) => *entry,
        }
    }
}
