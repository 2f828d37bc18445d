//! `SCAN` cursors. Outside [key groups](grouped), they need no state in the gateway.

pub mod grouped;

/// The top 53 bits of a ring position. Some clients keep a cursor in a floating-point number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Cursor(u64);

impl Cursor {
    /// Like Redis 7.2, it takes an empty cursor for 0.
    pub(crate) fn parse(text: &[u8]) -> Option<Self> {
        if text.is_empty() {
            return Some(Self(0));
        }
        let number: u64 = std::str::from_utf8(text).ok()?.parse().ok()?;
        (number <= u64::MAX >> DROPPED_BITS).then_some(Self(number))
    }

    /// The cursor whose range contains a ring position.
    pub fn at(position: u64) -> Self {
        Self(position >> DROPPED_BITS)
    }

    /// The cursor whose range contains a native cursor, which starts with a ring position.
    pub fn from_native(cursor: &str) -> Option<Self> {
        u64::from_str_radix(cursor.get(..16)?, 16)
            .ok()
            .map(Self::at)
    }

    /// The native cursor before the first key of this cursor's range.
    pub fn to_native(self) -> String {
        format!("{:016x}", self.0 << DROPPED_BITS)
    }

    pub fn number(self) -> u64 {
        self.0
    }
}

const DROPPED_BITS: u32 = u64::BITS - f64::MANTISSA_DIGITS;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_cursor_is_a_safe_integer_in_javascript() {
        let last = Cursor::at(u64::MAX);
        assert_eq!(Cursor::parse(b"9007199254740991"), Some(last));
        assert_eq!(Cursor::parse(b"9007199254740992"), None);
        assert_eq!(last.to_native(), "fffffffffffff800");
        assert_eq!(
            Cursor::from_native("fffffffffffff9ab000000016b"),
            Some(last)
        );
    }
}
