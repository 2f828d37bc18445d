//! Spans of the ring, and the shards that divide it.

use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// The positions on the ring from `first` to `last`, inclusive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub(crate) struct Span {
    pub(super) first: u64,
    pub(super) last: u64,
}

/// One of `count` equal parts of the work.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub(crate) struct Shard {
    pub(crate) index: u16,
    pub(crate) count: u16,
}

impl Span {
    pub(super) const RING: Self = Self {
        first: 0,
        last: u64::MAX,
    };

    pub(super) fn length(self) -> u128 {
        u128::from(self.last - self.first) + 1
    }

    pub(super) fn overlaps(self, other: Self) -> bool {
        self.first <= other.last && other.first <= self.last
    }

    /// One of `count` adjacent parts. `count` must not exceed the length.
    pub(super) fn part(self, index: u16, count: u16) -> Self {
        let offset = |index: u128| (self.length() * index).div_ceil(count.into());
        Self {
            first: self.first + offset(index.into()) as u64,
            last: self.first + (offset(u128::from(index) + 1) - 1) as u64,
        }
    }
}

impl Shard {
    pub(super) fn all(count: u16) -> impl Iterator<Item = Self> {
        (0..count).map(move |index| Self { index, count })
    }

    /// The shard whose span has this hash.
    pub(super) fn at(hash: u64, count: u16) -> Self {
        let index = ((u128::from(hash) * u128::from(count)) >> u64::BITS) as u16;
        Self { index, count }
    }

    pub(super) fn span(self) -> Span {
        Span::RING.part(self.index, self.count)
    }

    pub(super) fn directory(self) -> String {
        format!("{}-of-{}", self.index, self.count)
    }

    pub(super) fn is_directory(name: &str) -> bool {
        let shard = name.replacen("-of-", "/", 1).parse::<Self>();
        shard.is_ok_and(|shard| shard.directory() == name)
    }
}

/// The roundest position above `before` and not above `after`. It separates two keys, but does not
/// give away the hash of either, with which a guess of the key could be confirmed.
pub(super) fn separator(before: u64, after: u64) -> u64 {
    let low_bits = (before ^ after).ilog2();
    after >> low_bits << low_bits
}

impl FromStr for Shard {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let numbers = text.split_once('/');
        let numbers = numbers.and_then(|(index, count)| index.parse().ok().zip(count.parse().ok()));
        match numbers {
            Some((index, count)) if index < count && count <= SHARDS_MAX => {
                Ok(Self { index, count })
            }
            Some(_) | None => Err(format!(
                "expected I/N, such as 0/8, with I from 0 to N-1 and N up to {SHARDS_MAX}"
            )),
        }
    }
}

impl fmt::Display for Shard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.index, self.count)
    }
}

impl TryFrom<String> for Shard {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<Shard> for String {
    fn from(shard: Shard) -> Self {
        shard.to_string()
    }
}

impl TryFrom<String> for Span {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let hash = |digits| u64::from_str_radix(digits, 16).ok();
        let ends = text.split_once('-');
        match ends.and_then(|(first, last)| hash(first).zip(hash(last))) {
            Some((first, last)) if first <= last => Ok(Self { first, last }),
            Some(_) | None => Err("a span is not two ascending hexadecimal numbers"),
        }
    }
}

impl From<Span> for String {
    fn from(span: Span) -> Self {
        format!("{:016x}-{:016x}", span.first, span.last)
    }
}

pub(super) const SHARDS_MAX: u16 = 4096;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shards_cover_the_ring_without_overlap() {
        for count in [1, 2, 3, 7, 100, SHARDS_MAX] {
            let mut next = Some(0);
            for shard in Shard::all(count) {
                let Span { first, last } = shard.span();
                assert_eq!(Some(first), next);
                assert_eq!([first, last].map(|hash| Shard::at(hash, count)), [shard; 2]);
                assert!(Shard::is_directory(&shard.directory()));
                next = last.checked_add(1);
            }
            assert_eq!(next, None);
        }
    }

    #[test]
    fn invalid_shards_are_refused() {
        for text in ["", "1", "4/4", "0/0", "-1/4", "0/4097", "a/b", "0/4/8"] {
            assert!(text.parse::<Shard>().is_err(), "{text}");
        }
        assert!(!Shard::is_directory("01-of-4") && !Shard::is_directory("best-of-2026"));
    }

    #[test]
    fn a_separator_has_only_the_bits_that_tell_two_hashes_apart() {
        assert_eq!(separator(0x12_3456, 0x12_9abc), 0x12_8000);
        assert_eq!(separator(6, 7), 7);
        assert_eq!(separator(0, u64::MAX), 1 << 63);
    }
}
