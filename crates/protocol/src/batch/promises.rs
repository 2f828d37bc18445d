//! The answers to a batch of reads in a `strong` bucket.
//!
//! A ballot is its number (8) and proposer (16). The flags in the tag say which parts follow.
//!
//! | flag | part |
//! |---|---|
//! | | the promised ballot |
//! | bit 0 | the accepted ballot, and the register's header |
//! | bit 1 | the reserved ballot |
//! | bit 3 | the expiry time (8) |
//! | bit 4 | the value's length (4), and the value |
//!
//! The header is the version (24), operation (32), length (4), checksum (8), the log's checksum (8)
//! and the seal (4).
//!
//! Bit 2 marks a tombstone. Bits 1 to 4 need bit 0, and bits 5 and 6 are 0. The log is left out.

use super::{HAS_EXPIRY, TOMBSTONE, put_op, put_value, take_number, take_op, take_value};
use crate::ballot::Ballot;
use crate::ids::Incarnation;
use crate::record::Kind;
use crate::register::Head;
use crate::register::message::{Promise, Shown};
use bytes::{BufMut, Bytes};

pub(super) const PROMISE: u8 = 1 << 7;
const ACCEPTED: u8 = 1;
const HAS_NEXT: u8 = 1 << 1;
const HAS_VALUE: u8 = 1 << 4;
/// Most bytes of a promise besides its value.
const BYTES_MAX: usize = 1 + 4 * 24 + 32 + 24 + 8 + 4;

pub(super) fn bytes_max(promise: &Promise) -> usize {
    BYTES_MAX + promise.value().map_or(0, Bytes::len)
}

pub(super) fn put(bytes: &mut Vec<u8>, promise: &Promise) {
    bytes.put_u8(PROMISE | promise.accepted.as_ref().map_or(0, flags));
    put_ballot(bytes, &promise.promised);
    let Some(shown) = &promise.accepted else {
        return;
    };
    let head = &shown.head;
    put_ballot(bytes, &shown.ballot);
    put_ballot(bytes, &head.version);
    put_op(bytes, &head.op);
    bytes.put_u32(head.length);
    bytes.put_u64(head.checksum);
    bytes.put_u64(head.log_checksum);
    bytes.put_u32(head.seal);
    if let Some(next) = &shown.next {
        put_ballot(bytes, next);
    }
    if let Some(at_ms) = head.expires_at_ms {
        bytes.put_u64(at_ms);
    }
    if let Some(value) = &shown.value {
        put_value(bytes, value);
    }
}

/// Decodes the promise that follows `tag`.
pub(super) fn take(rest: &mut &[u8], tag: u8) -> Option<Promise> {
    let promised = take_ballot(rest)?;
    let accepted = match tag & !(HAS_NEXT | TOMBSTONE | HAS_EXPIRY | HAS_VALUE) {
        _ if tag == PROMISE => None,
        known if known == PROMISE | ACCEPTED => Some(take_shown(rest, tag)?),
        _ => return None,
    };
    Some(Promise { promised, accepted })
}

fn take_shown(rest: &mut &[u8], flags: u8) -> Option<Shown> {
    let mut shown = Shown {
        ballot: take_ballot(rest)?,
        head: Head {
            kind: match flags & TOMBSTONE {
                0 => Kind::Value,
                _ => Kind::Tombstone,
            },
            version: take_ballot(rest)?,
            op: take_op(rest)?,
            length: u32::from_be_bytes(super::take(rest)?),
            checksum: take_number(rest)?,
            log_checksum: take_number(rest)?,
            seal: u32::from_be_bytes(super::take(rest)?),
            expires_at_ms: None,
        },
        next: None,
        log: None,
        value: None,
    };
    if flags & HAS_NEXT != 0 {
        shown.next = Some(take_ballot(rest)?);
    }
    if flags & HAS_EXPIRY != 0 {
        shown.head.expires_at_ms = Some(take_number(rest)?);
    }
    if flags & HAS_VALUE != 0 {
        shown.value = Some(Bytes::copy_from_slice(take_value(rest)?));
    }
    Some(shown)
}

fn flags(shown: &Shown) -> u8 {
    let flag = |on: bool, flag: u8| if on { flag } else { 0 };
    ACCEPTED
        | flag(shown.next.is_some(), HAS_NEXT)
        | flag(shown.head.kind == Kind::Tombstone, TOMBSTONE)
        | flag(shown.head.expires_at_ms.is_some(), HAS_EXPIRY)
        | flag(shown.value.is_some(), HAS_VALUE)
}

fn put_ballot(bytes: &mut Vec<u8>, ballot: &Ballot) {
    bytes.put_u64(ballot.number);
    bytes.put_slice(&ballot.proposer.0);
}

fn take_ballot(rest: &mut &[u8]) -> Option<Ballot> {
    Some(Ballot {
        number: take_number(rest)?,
        proposer: Incarnation(super::take(rest)?),
    })
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::batch::tests::records;
    use proptest::prelude::*;

    fn ballots() -> impl Strategy<Value = Ballot> {
        any::<(u64, [u8; 16])>().prop_map(|(number, proposer)| Ballot {
            number,
            proposer: Incarnation(proposer),
        })
    }

    pub(in crate::batch) fn promises() -> impl Strategy<Value = Promise> {
        let ballot_fields = (ballots(), ballots(), prop::option::of(ballots()));
        let other_fields = any::<(u32, u64, u32, Option<u64>, bool)>();
        let shown = (records(), ballot_fields, other_fields).prop_map(|(record, ballots, rest)| {
            let (ballot, version, next) = ballots;
            let (length, log_checksum, seal, expires_at_ms, has_value) = rest;
            let head = Head {
                kind: record.head.kind,
                version,
                op: record.head.op,
                expires_at_ms,
                length,
                checksum: record.head.version.checksum,
                log_checksum,
                seal,
            };
            Shown {
                ballot,
                next,
                head,
                log: None,
                value: has_value.then_some(record.value),
            }
        });
        (ballots(), prop::option::of(shown))
            .prop_map(|(promised, accepted)| Promise { promised, accepted })
    }
}
