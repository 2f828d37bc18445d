//! The operations that a register remembers, so that none is applied twice.

use crate::ballot::Ballot;
use crate::ids::{Incarnation, OpId};
use crate::op_list::{InvalidEncoding, OpList, put_number, take_number};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The capacity of the log. A new entry evicts the oldest.
pub const LOG_MAX: usize = 32;

/// The final outcome of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Fate {
    /// It took effect.
    Applied,
    /// It was resolved before it had been applied, so it never will be.
    Refused,
}

/// An operation and its outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Entry {
    /// The operation.
    pub op: OpId,
    /// The round that decided the outcome. For an applied write, this is its version.
    pub at: Ballot,
    /// The outcome.
    pub fate: Fate,
}

/// A register's latest operations, in ballot order.
///
/// The log stays encoded in memory, because it travels with every write of the key and only
/// proposers read it. An empty log has no bytes. Any other starts with the ballot after which it is
/// complete (8 and 16 bytes, big-endian). Each entry has flags and an operation id as in
/// `op_list.rs`, the increase in the ballot number, and the proposer (16 bytes) if that is not the
/// operation's client.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Default)]
pub struct Log {
    /// Always valid: written by [`Log::write`], or checked by [`Log::decode`].
    bytes: Bytes,
}

const REFUSED: u8 = 1;
const OTHER_PROPOSER: u8 = 1 << 1;
const KNOWN_FLAGS: u8 = REFUSED | OTHER_PROPOSER;
/// The typical size of an entry, for preallocation.
const ENTRY_BYTES_USUAL: usize = 12;

impl Log {
    /// An empty log that is complete only after this ballot, which must not be zero.
    pub(super) fn starting_after(ballot: Ballot) -> Self {
        let bytes = Self::write(ballot, &[]);
        Self { bytes }
    }

    /// The entry of an operation, if it is in the log.
    pub fn find(&self, op: &OpId) -> Option<Entry> {
        self.iter().filter(|entry| entry.op == *op).last()
    }

    /// Whether the log has every outcome decided at or after `ballot`. If so, an operation that
    /// started at that ballot and is missing was not applied.
    pub fn is_complete_since(&self, ballot: Ballot) -> bool {
        self.complete_since() < ballot
    }

    fn complete_since(&self) -> Ballot {
        let first = take_ballot(&mut &self.bytes[..]);
        // An empty log has no ballot.
        first.unwrap_or_default()
    }

    /// Appends an entry, whose ballot must be higher than all earlier ones.
    pub fn push(&mut self, entry: Entry) {
        let mut complete_since = self.complete_since();
        let mut entries: Vec<_> = self.iter().collect();
        if entries.len() == LOG_MAX {
            complete_since = entries.remove(0).at;
        }
        entries.push(entry);
        self.bytes = Self::write(complete_since, &entries);
    }

    /// All entries, the oldest first.
    pub fn iter(&self) -> impl Iterator<Item = Entry> {
        let mut bytes = &self.bytes[..];
        let mut last = take_ballot(&mut bytes).unwrap_or_default().number;
        let mut operations = OpList::default();
        // The bytes are valid, so a failure means the end.
        std::iter::from_fn(move || {
            let entry = take_entry(&mut bytes, &mut operations, last).ok()?;
            last = entry.at.number;
            Some(entry)
        })
    }

    /// The encoded log.
    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    fn write(complete_since: Ballot, entries: &[Entry]) -> Bytes {
        let mut bytes = BytesMut::with_capacity(64 + ENTRY_BYTES_USUAL * entries.len());
        bytes.put_u64(complete_since.number);
        bytes.put_slice(&complete_since.proposer.0);
        let mut operations = OpList::default();
        let mut last = complete_since.number;
        for Entry { op, at, fate } in entries {
            let refused = u8::from(*fate == Fate::Refused) * REFUSED;
            let other = u8::from(at.proposer != op.client) * OTHER_PROPOSER;
            operations.put(&mut bytes, refused | other, op);
            // Ballots increase, so the difference needs no sign.
            put_number(&mut bytes, at.number.wrapping_sub(last));
            if other != 0 {
                bytes.put_slice(&at.proposer.0);
            }
            last = at.number;
        }
        bytes.freeze()
    }

    /// Validates an encoded log.
    ///
    /// # Errors
    /// If it is truncated, too long, out of order, or not canonically encoded.
    pub fn decode(bytes: Bytes) -> Result<Self, String> {
        if bytes.is_empty() {
            return Ok(Self::default());
        }
        let mut rest = &bytes[..];
        let mut last = take_ballot(&mut rest)
            .map_err(|error| format!("the operation log is truncated: {error}"))?;
        if rest.is_empty() && last == Ballot::default() {
            return Err("an empty operation log must be encoded as zero bytes".into());
        }
        let mut operations = OpList::default();
        let mut count = 0;
        while rest.has_remaining() {
            let entry = take_entry(&mut rest, &mut operations, last.number);
            let entry =
                entry.map_err(|InvalidEncoding| "the operation log has an invalid entry")?;
            count += 1;
            if entry.at <= last || count > LOG_MAX {
                return Err("the operation log is out of order or too long".into());
            }
            last = entry.at;
        }
        Ok(Self { bytes })
    }
}

fn take_ballot(bytes: &mut &[u8]) -> Result<Ballot, bytes::TryGetError> {
    Ok(Ballot {
        number: bytes.try_get_u64()?,
        proposer: take_incarnation(bytes)?,
    })
}

fn take_entry(
    bytes: &mut &[u8],
    operations: &mut OpList,
    last: u64,
) -> Result<Entry, InvalidEncoding> {
    let (flags, op) = operations.take(bytes, KNOWN_FLAGS)?;
    let number = last.wrapping_add(take_number(bytes)?);
    let proposer = match flags & OTHER_PROPOSER {
        0 => op.client,
        _ => take_incarnation(bytes).map_err(|_| InvalidEncoding)?,
    };
    if flags & OTHER_PROPOSER != 0 && proposer == op.client {
        return Err(InvalidEncoding);
    }
    let fate = match flags & REFUSED {
        0 => Fate::Applied,
        _ => Fate::Refused,
    };
    let at = Ballot { number, proposer };
    Ok(Entry { op, at, fate })
}

fn take_incarnation(bytes: &mut &[u8]) -> Result<Incarnation, bytes::TryGetError> {
    let mut incarnation = [0; 16];
    bytes.try_copy_to_slice(&mut incarnation)?;
    Ok(Incarnation(incarnation))
}

impl Serialize for Log {
    fn serialize<S: Serializer>(&self, s: S) -> Result<S::Ok, S::Error> {
        s.serialize_bytes(&self.bytes)
    }
}

impl<'de> Deserialize<'de> for Log {
    fn deserialize<D: Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
        use serde::de::Error;
        Self::decode(Bytes::deserialize(d)?).map_err(D::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn entry(number: u64, client: u8, proposer: u8, refused: bool) -> Entry {
        Entry {
            op: OpId {
                client: Incarnation([client; 16]),
                sequence: number,
                first_sent_ms: 9,
            },
            at: Ballot {
                number,
                proposer: Incarnation([proposer; 16]),
            },
            fate: if refused {
                Fate::Refused
            } else {
                Fate::Applied
            },
        }
    }

    #[test]
    fn evicting_the_oldest_entry_ends_the_proof_of_its_absence() {
        let mut log = Log::default();
        let all: Vec<_> = (1..=40).map(|n| entry(n, 1, 1, false)).collect();
        for entry in &all {
            log.push(*entry);
        }
        assert_eq!(log.iter().count(), LOG_MAX);
        assert_eq!(log.find(&all[7].op), None);
        assert_eq!(log.find(&all[8].op), Some(all[8]));
        // Round 8 was evicted, so absence proves nothing about an operation that began in it.
        assert!(!log.is_complete_since(all[7].at));
        assert!(log.is_complete_since(all[8].at));
        assert!(Log::default().is_complete_since(all[0].at));
    }

    #[test]
    fn malformed_logs_are_refused() {
        let mut log = Log::default();
        log.push(entry(5, 1, 2, true));
        let good = log.bytes().clone();
        assert_eq!(Log::decode(good.clone()), Ok(log.clone()));
        for length in (1..good.len()).filter(|length| *length != 24) {
            assert!(
                Log::decode(good.slice(..length)).is_err(),
                "cut at {length}"
            );
        }
        assert!(Log::decode(good.slice(..24)).is_err(), "no entries");
        let twice = [&good[..], &good[24..]].concat();
        assert!(Log::decode(twice.into()).is_err(), "out of order");
        let mut flags = good.to_vec();
        flags[24] |= 4;
        assert!(Log::decode(flags.into()).is_err(), "an unknown flag");
        let own = entry(5, 1, 1, false);
        let mut otherwise = Log::write(Ballot::default(), &[own]).to_vec();
        otherwise[24] |= OTHER_PROPOSER;
        otherwise.extend_from_slice(&own.op.client.0);
        assert!(Log::decode(otherwise.into()).is_err(), "not canonical");
    }

    #[test]
    fn a_full_log_of_one_client_is_short() {
        let mut log = Log::default();
        // Stamps of a put every ten seconds.
        (0..40).for_each(|n| log.push(entry((n * 10_000) << 16, 1, 1, false)));
        assert!(log.bytes().len() < 600, "{} bytes", log.bytes().len());
    }

    proptest! {
        #[test]
        fn log_encoding_round_trips(
            entries in prop::collection::vec((1u64..9, 1u8..3, 1u8..3, any::<bool>()), 0..40)
        ) {
            let mut log = Log::default();
            let mut number = 0;
            for (step, client, proposer, refused) in entries {
                number += step;
                log.push(entry(number, client, proposer, refused));
            }
            prop_assert_eq!(Log::decode(log.bytes().clone()), Ok(log));
        }

        #[test]
        fn any_bytes_are_read_or_refused(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            // An empty log has no bytes.
            if let Ok(log) = Log::decode(Bytes::from(bytes.clone())) && !bytes.is_empty() {
                let entries: Vec<_> = log.iter().collect();
                prop_assert_eq!(Log::write(log.complete_since(), &entries), bytes);
            }
        }
    }
}
