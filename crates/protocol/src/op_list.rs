//! Delta encoding of lists of operation ids.
//!
//! Registers remember applied operations, and siblings records remember overwritten ones. Such a
//! list has up to 32 entries, usually from a few clients and close in time, and travels with every
//! write of the key. Each entry is therefore encoded relative to the previous one: a flags byte,
//! the client (16 bytes) if it differs, and the differences in sequence number and first-sent time.
//! That takes about five bytes instead of 32.
//!
//! Numbers are minimal-length LEB128, and signed ones are zigzag-encoded.

use crate::ids::{Incarnation, OpId};
use bytes::{Buf, BufMut};

/// The client is the same as in the previous entry. The other bits are for the caller.
const SAME_CLIENT: u8 = 1 << 7;
/// The longest LEB128 encoding of a `u64`.
const NUMBER_BYTES_MAX: usize = 10;

/// Encodes or decodes operation ids in order. The first is relative to the default id.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct OpList {
    last: OpId,
}

impl OpList {
    /// Encodes the next operation, with the caller's flags.
    pub(crate) fn put(&mut self, bytes: &mut impl BufMut, flags: u8, op: &OpId) {
        let last = std::mem::replace(&mut self.last, *op);
        if op.client == last.client {
            bytes.put_u8(flags | SAME_CLIENT);
        } else {
            bytes.put_u8(flags);
            bytes.put_slice(&op.client.0);
        }
        put_number(bytes, zigzag(op.sequence.wrapping_sub(last.sequence)));
        let delta = op.first_sent_ms.wrapping_sub(last.first_sent_ms);
        put_number(bytes, zigzag(delta));
    }

    /// Decodes the next operation and its flags, of which only `known` may be set.
    ///
    /// # Errors
    /// If [`Self::put`] could not have written these bytes.
    pub(crate) fn take(
        &mut self,
        bytes: &mut impl Buf,
        known: u8,
    ) -> Result<(u8, OpId), InvalidEncoding> {
        let flags = bytes.try_get_u8().map_err(|_| InvalidEncoding)?;
        let mut client = self.last.client;
        if flags & SAME_CLIENT == 0 {
            let mut other = [0; 16];
            bytes
                .try_copy_to_slice(&mut other)
                .map_err(|_| InvalidEncoding)?;
            client = Incarnation(other);
        }
        let is_canonical = (flags & SAME_CLIENT != 0) == (client == self.last.client);
        let flags = flags & !SAME_CLIENT;
        if flags & !known != 0 || !is_canonical {
            return Err(InvalidEncoding);
        }
        let OpId {
            sequence,
            first_sent_ms,
            ..
        } = self.last;
        self.last = OpId {
            client,
            sequence: sequence.wrapping_add(unzigzag(take_number(bytes)?)),
            first_sent_ms: first_sent_ms.wrapping_add(unzigzag(take_number(bytes)?)),
        };
        Ok((flags, self.last))
    }
}

/// The input is truncated, has unknown flags, or is not minimally encoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the operation list is truncated or not canonically encoded")]
pub(crate) struct InvalidEncoding;

/// Writes a number as LEB128.
pub(crate) fn put_number(bytes: &mut impl BufMut, mut number: u64) {
    while number >= 0x80 {
        bytes.put_u8(number as u8 | 0x80);
        number >>= 7;
    }
    bytes.put_u8(number as u8);
}

/// Reads a LEB128 number.
///
/// # Errors
/// If it is truncated, overflows, or is not minimally encoded.
pub(crate) fn take_number(bytes: &mut impl Buf) -> Result<u64, InvalidEncoding> {
    let mut number = 0;
    for place in 0..NUMBER_BYTES_MAX {
        let byte = bytes.try_get_u8().map_err(|_| InvalidEncoding)?;
        let bits = u64::from(byte & 0x7f);
        let shifted = bits << (7 * place);
        if shifted >> (7 * place) != bits || byte == 0 && place > 0 {
            return Err(InvalidEncoding);
        }
        number |= shifted;
        if byte < 0x80 {
            return Ok(number);
        }
    }
    Err(InvalidEncoding)
}

fn zigzag(delta: u64) -> u64 {
    delta << 1 ^ ((delta as i64) >> 63) as u64
}

fn unzigzag(number: u64) -> u64 {
    number >> 1 ^ (number & 1).wrapping_neg()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn operations_of_one_client_take_few_bytes() {
        let op = |sequence, first_sent_ms| OpId {
            client: Incarnation([7; 16]),
            sequence,
            first_sent_ms,
        };
        let mut bytes = Vec::new();
        let mut list = OpList::default();
        list.put(&mut bytes, 1, &op(5, 300));
        assert_eq!(bytes, [&[1][..], &[7; 16], &[10, 0xd8, 4]].concat());
        let first = bytes.len();
        list.put(&mut bytes, 0, &op(6, 299));
        assert_eq!(bytes[first..], [SAME_CLIENT, 2, 1]);
    }

    proptest! {
        #[test]
        fn operations_are_read_as_they_were_written(
            ops in prop::collection::vec((0u8..2, 0u8..3, any::<u64>(), any::<u64>()), 0..20)
        ) {
            let ops: Vec<_> = ops.into_iter().map(|(flags, client, sequence, first_sent_ms)| {
                (flags, OpId { client: Incarnation([client; 16]), sequence, first_sent_ms })
            }).collect();
            let mut bytes = Vec::new();
            let mut list = OpList::default();
            for (flags, op) in &ops {
                list.put(&mut bytes, *flags, op);
            }
            let mut rest = &bytes[..];
            let mut list = OpList::default();
            for op in ops {
                prop_assert_eq!(list.take(&mut rest, 1), Ok(op));
            }
            prop_assert!(rest.is_empty());
        }

        #[test]
        fn each_number_has_its_bytes_and_no_others(
            bytes in prop::collection::vec(any::<u8>(), 0..12)
        ) {
            let mut rest = &bytes[..];
            if let Ok(number) = take_number(&mut rest) {
                let mut again = Vec::new();
                put_number(&mut again, number);
                prop_assert_eq!(&bytes[..bytes.len() - rest.len()], &again[..]);
            }
        }
    }
}
