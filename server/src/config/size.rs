//! Sizes in settings and flags: a number of bytes, with an optional unit.

use serde::Deserializer;
use serde::de::{Error, Unexpected, Visitor};
use std::fmt;

/// Parses `4096`, `64KiB`, `512MB` or `2G`. Every unit is a power of 1024.
///
/// # Errors
/// If the text is not a size, or the size overflows.
pub fn parse(text: &str) -> Result<usize, String> {
    let digits = text.find(|c: char| !c.is_ascii_digit());
    let (number, unit) = text.split_at(digits.unwrap_or(text.len()));
    let shift = match unit.trim().to_ascii_lowercase().as_str() {
        "" | "b" => Some(0),
        "k" | "kb" | "kib" => Some(10),
        "m" | "mb" | "mib" => Some(20),
        "g" | "gb" | "gib" => Some(30),
        "t" | "tb" | "tib" => Some(40),
        _ => None,
    };
    let unit = shift.and_then(|shift| 1_usize.checked_shl(shift));
    let bytes = unit.and_then(|unit| unit.checked_mul(number.parse().ok()?));
    bytes.ok_or_else(|| format!("expected {EXPECTED}"))
}

pub(super) fn bytes<'de, D: Deserializer<'de>, T: TryFrom<u64>>(from: D) -> Result<T, D::Error> {
    let bytes = from.deserialize_any(Size)?;
    T::try_from(bytes).map_err(|_| D::Error::custom(format!("{bytes} bytes is too large")))
}

/// Deserializes a size for an optional setting.
///
/// # Errors
/// If the value is not a size, or does not fit.
pub fn optional<'de, D: Deserializer<'de>, T: TryFrom<u64>>(
    from: D,
) -> Result<Option<T>, D::Error> {
    bytes(from).map(Some)
}

struct Size;

impl Visitor<'_> for Size {
    type Value = u64;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(EXPECTED)
    }

    fn visit_u64<E: Error>(self, bytes: u64) -> Result<u64, E> {
        Ok(bytes)
    }

    fn visit_i64<E: Error>(self, bytes: i64) -> Result<u64, E> {
        u64::try_from(bytes).map_err(|_| E::invalid_value(Unexpected::Signed(bytes), &self))
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<u64, E> {
        let bytes = parse(text).map_err(|_| E::invalid_value(Unexpected::Str(text), &self))?;
        Ok(bytes as u64)
    }
}

const EXPECTED: &str = "a size such as 4096, 64KiB, 512MiB or 2GiB";
