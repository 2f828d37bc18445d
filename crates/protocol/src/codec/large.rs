//! Encodes and decodes a message without copying the one large value that makes up most of it.

use bytes::Bytes;
use serde::de::{Error, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use std::cell::RefCell;
use std::fmt;

/// The shortest value that is worth not copying.
const BYTES_MIN: usize = 32 << 10;

thread_local! {
    /// The message that this thread is decoding. Serde has no way to pass it to a field.
    static SOURCE: RefCell<Option<Bytes>> = const { RefCell::new(None) };
}

/// An encoded message: `head`, `value` and `tail` in sequence.
#[derive(Debug, Default)]
pub struct Pieces {
    /// The whole message, if it has no large value.
    pub head: Vec<u8>,
    /// Shares its memory with the message's value.
    pub value: Bytes,
    /// The rest.
    pub tail: Vec<u8>,
}

impl Pieces {
    /// Encodes a message of about `length` bytes. If `value` is a large field of it and the rest is
    /// short, the value is not copied.
    pub fn encode<M: Serialize>(message: &M, length: usize, value: Option<&Bytes>) -> Self {
        let is_most = |value: &&Bytes| value.len() >= BYTES_MIN && length < value.len() + BYTES_MIN;
        let Some(value) = value.filter(is_most) else {
            let head = super::encode_about(message, length);
            return Self {
                head,
                ..Self::default()
            };
        };
        let mut writer = Splitter(Self::default(), value);
        writer.0.head.reserve(length.saturating_sub(value.len()));
        rmp_serde::encode::write_named(&mut writer, message)
            .expect("a message of plain data into memory cannot fail");
        writer.0
    }

    /// The memory that it holds, in bytes.
    pub fn capacity(&self) -> usize {
        self.head.capacity() + self.value.len() + self.tail.capacity()
    }

    /// The pieces in order. The last ones may be empty.
    pub fn into_array(self) -> [Bytes; 3] {
        [self.head.into(), self.value, self.tail.into()]
    }
}

/// Recognizes the value by its address when the encoder writes it.
struct Splitter<'a>(Pieces, &'a Bytes);

impl std::io::Write for Splitter<'_> {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        let Self(pieces, value) = self;
        if !pieces.value.is_empty() {
            pieces.tail.extend_from_slice(bytes);
        } else if std::ptr::eq(bytes, &value[..]) {
            pieces.value = value.clone();
        } else {
            pieces.head.extend_from_slice(bytes);
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

/// Decodes a message so that a record's value shares its memory, if the value is large and more
/// than half of the message. Keeping the value then keeps little else alive.
pub fn sharing<T>(message: &Bytes, decode: impl FnOnce(&[u8]) -> T) -> T {
    if message.len() < BYTES_MIN {
        return decode(message);
    }
    SOURCE.set(Some(message.clone()));
    let decoded = decode(message);
    SOURCE.set(None);
    decoded
}

/// Deserializes a field that takes part in [`sharing`]. It accepts what [`Bytes`] does.
pub(crate) fn value<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Bytes, D::Error> {
    deserializer.deserialize_byte_buf(Shared)
}

struct Shared;

impl<'de> Visitor<'de> for Shared {
    type Value = Bytes;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("byte array")
    }

    fn visit_borrowed_bytes<E: Error>(self, bytes: &'de [u8]) -> Result<Bytes, E> {
        let share = |source: &Option<Bytes>| {
            let source = source.as_ref()?;
            let whole = source.as_ptr_range();
            let part = bytes.as_ptr_range();
            let is_within = whole.start <= part.start && part.end <= whole.end;
            (is_within && bytes.len() > source.len() / 2).then(|| source.slice_ref(bytes))
        };
        let shared = (bytes.len() >= BYTES_MIN).then(|| SOURCE.with_borrow(share));
        shared.flatten().map_or_else(|| self.visit_bytes(bytes), Ok)
    }

    fn visit_bytes<E: Error>(self, bytes: &[u8]) -> Result<Bytes, E> {
        Ok(Bytes::copy_from_slice(bytes))
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Bytes, E> {
        self.visit_bytes(text.as_bytes())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, bytes: A) -> Result<Bytes, A::Error> {
        Bytes::deserialize(serde::de::value::SeqAccessDeserializer::new(bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::{decode, encode};

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Message {
        before: Bytes,
        #[serde(deserialize_with = "value")]
        value: Bytes,
        after: u8,
    }

    #[test]
    fn only_a_value_that_is_most_of_a_large_message_is_shared() {
        let small = BYTES_MIN - 1;
        let large = BYTES_MIN;
        for (before, value, is_split, is_shared) in [
            (1, small, false, false),
            (1, large, true, true),
            (large, large, false, false),
        ] {
            let message = Message {
                before: vec![7; before].into(),
                value: vec![7; value].into(),
                after: 1,
            };
            let pieces = Pieces::encode(&message, before + value, Some(&message.value));
            assert_eq!(pieces.value.as_ptr() == message.value.as_ptr(), is_split);
            let bytes = Bytes::from(pieces.into_array().concat());
            assert_eq!(bytes, encode(&message));
            let decoded = sharing(&bytes, |bytes| decode::<Message>(bytes)).unwrap();
            assert_eq!(decoded, message);
            let is_within = bytes.as_ptr_range().contains(&decoded.value.as_ptr());
            assert_eq!(is_within, is_shared);
        }
    }

    #[test]
    fn a_value_may_also_be_a_string_or_an_array() {
        let text = encode(&(Bytes::new(), "ab", 1));
        for bytes in [text, encode(&(Bytes::new(), [97, 98], 1))] {
            assert_eq!(decode::<Message>(&bytes).unwrap().value, "ab");
        }
    }
}
