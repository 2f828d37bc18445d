//! The text of a cursor: a storage key or the start of a token range, in hexadecimal so that it
//! needs no escaping in files, URLs and logs. The cursor of a group starts with its direction.

use annulet_coordinator::scan::Order;
use annulet_coordinator::{Error, ErrorKind, Result};
use annulet_protocol::hash::parse_storage_key;
use annulet_protocol::limits::KEY_BYTES_MAX;
use bytes::Bytes;
use std::fmt::Write;

pub(super) fn format(order: Order, after: &[u8]) -> String {
    let mut text = String::with_capacity(1 + 2 * after.len());
    text += match order {
        Order::Ring => "",
        Order::Ascending => "g",
        Order::Descending => "r",
    };
    for byte in after {
        let _ = write!(text, "{byte:02x}");
    }
    text
}

pub(super) fn parse(cursor: &str) -> Result<(Order, Bytes)> {
    let (order, cursor) = match cursor.split_at_checked(1) {
        Some(("g", digits)) => (Order::Ascending, digits),
        Some(("r", digits)) => (Order::Descending, digits),
        _ => (Order::Ring, cursor),
    };
    let byte = |pair: &[u8]| {
        let digits = std::str::from_utf8(pair).ok()?;
        let is_digit = |digit: &u8| digit.is_ascii_hexdigit();
        u8::from_str_radix(digits, 16)
            .ok()
            .filter(|_| pair.iter().all(is_digit))
    };
    let pairs = cursor.as_bytes().chunks(2);
    let bytes: Option<Vec<u8>> = if cursor.len() <= DIGITS_MAX && cursor.len().is_multiple_of(2) {
        pairs.map(byte).collect()
    } else {
        None
    };
    match bytes {
        Some(bytes) if bytes.len() == 8 && order == Order::Ring => Ok((order, bytes.into())),
        Some(bytes) if parse_storage_key(&bytes).is_some() => Ok((order, bytes.into())),
        Some(_) | None => Err(Error::new(
            ErrorKind::InvalidInput,
            "invalid scan cursor: pass it exactly as a page returned it",
        )),
    }
}

/// A hash, the bucket's number and the longest key.
const DIGITS_MAX: usize = 2 * (12 + KEY_BYTES_MAX);

#[cfg(test)]
mod tests {
    use super::*;
    use annulet_protocol::hash::{KeyHash, storage_key};

    #[test]
    fn valid_cursors_round_trip_and_invalid_ones_are_rejected() {
        for key in [&b"k"[..], &[0xff; KEY_BYTES_MAX]] {
            let bytes = storage_key(KeyHash(7), 3, key);
            for order in [Order::Ring, Order::Ascending, Order::Descending] {
                assert_eq!(parse(&format(order, &bytes)), Ok((order, bytes.clone())));
            }
        }
        let beginning = Bytes::from_static(&[0xab; 8]);
        assert_eq!(
            parse(&format(Order::Ring, &beginning)),
            Ok((Order::Ring, beginning))
        );
        let long = "00".repeat(DIGITS_MAX);
        for bad in [
            "",
            "0",
            "zz",
            "g",
            "r0102030405060708",
            "+1020304050607",
            "0011223344556677889",
            "äöü",
            "00 0",
            &long,
        ] {
            let error = parse(bad).unwrap_err();
            assert_eq!(error.kind(), ErrorKind::InvalidInput, "{bad}");
        }
    }
}
