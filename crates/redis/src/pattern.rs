//! The glob patterns of `KEYS`, `SCAN` and `HSCAN`.
//!
//! Matching tracks all positions in the pattern at once, as a bit set (the shift-and algorithm).
//! It never backtracks, so its time is linear in the length of the text.

use crate::{Reason, Reply};
use bytes::Bytes;

pub const PATTERN_BYTES_MAX: usize = 1_024;

/// A pattern within the length limit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pattern(Bytes);

/// A compiled pattern. In state `n`, the first `n` elements other than `*` have matched.
pub struct Matcher {
    words: Vec<Word>,
    last_state: usize,
}

/// The transitions of 64 states.
#[derive(Clone)]
struct Word {
    /// By byte, the states that lead to the next state.
    advances: [u64; 256],
    /// The states with a `*`, which every byte keeps.
    loops: u64,
}

impl Pattern {
    pub(crate) fn any() -> Self {
        Self(Bytes::from_static(b"*"))
    }

    pub(crate) fn parse(text: &Bytes) -> Result<Self, Reply> {
        if text.len() > PATTERN_BYTES_MAX {
            let why = format!("the pattern is longer than {PATTERN_BYTES_MAX} bytes");
            return Err(Reply::refusal(Reason::Limit, why));
        }
        Ok(Self(text.clone()))
    }

    /// Bytes that every match starts with. The nodes filter by them.
    pub fn prefix(&self) -> Bytes {
        let literal = self.0.iter().take_while(|byte| !b"*?[\\".contains(byte));
        self.0.slice(..literal.count())
    }

    pub fn compile(&self) -> Matcher {
        let empty = Word {
            advances: [0; 256],
            loops: 0,
        };
        let mut words = vec![empty; self.0.len() / 64 + 1];
        let mut rest = &self.0[..];
        let mut state = 0;
        loop {
            let word = &mut words[state / 64];
            let bit = 1 << (state % 64);
            rest = match rest {
                [] => break,
                [b'*', after @ ..] => {
                    word.loops |= bit;
                    rest = after;
                    continue;
                }
                [b'?', after @ ..] => {
                    word.allow(bit, &[true; 256]);
                    after
                }
                [b'[', after @ ..] => {
                    let (members, after) = class(after);
                    word.allow(bit, &members);
                    after
                }
                [b'\\', byte, after @ ..] | [byte, after @ ..] => {
                    word.advances[usize::from(*byte)] |= bit;
                    after
                }
            };
            state += 1;
        }
        Matcher {
            words,
            last_state: state,
        }
    }
}

impl Matcher {
    pub fn matches(&self, text: &[u8]) -> bool {
        let mut states = [0u64; PATTERN_BYTES_MAX / 64 + 1];
        states[0] = 1;
        for byte in text {
            let mut carry = 0;
            for (active, word) in states.iter_mut().zip(&self.words) {
                let advancing = *active & word.advances[usize::from(*byte)];
                *active = (*active & word.loops) | (advancing << 1) | carry;
                carry = advancing >> 63;
            }
        }
        states[self.last_state / 64] & (1 << (self.last_state % 64)) != 0
    }
}

impl Word {
    fn allow(&mut self, bit: u64, members: &[bool; 256]) {
        for (states, is_member) in self.advances.iter_mut().zip(members) {
            *states |= if *is_member { bit } else { 0 };
        }
    }
}

/// Parses a class after its `[`, and returns the rest. As in Redis, the `]` may be missing.
fn class(text: &[u8]) -> ([bool; 256], &[u8]) {
    let is_negated = text.starts_with(b"^");
    let mut members = [is_negated; 256];
    let mut rest = &text[usize::from(is_negated)..];
    loop {
        let (from, to, after) = match rest {
            [] => return (members, rest),
            [b']', after @ ..] => return (members, after),
            [b'\\', byte, after @ ..] => (byte, byte, after),
            [from, b'-', to, after @ ..] => (from.min(to), from.max(to), after),
            [byte, after @ ..] => (byte, byte, after),
        };
        members[usize::from(*from)..=usize::from(*to)].fill(!is_negated);
        rest = after;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(pattern: &str, matching: &str, other: &str) {
        let parsed = Pattern::parse(&pattern.to_owned().into()).unwrap();
        assert!(parsed.compile().matches(matching.as_bytes()), "{pattern}");
        assert!(!parsed.compile().matches(other.as_bytes()), "{pattern}");
        assert!(matching.as_bytes().starts_with(&parsed.prefix()));
    }

    #[test]
    fn wildcards_classes_and_escapes_match() {
        check("", "", "a");
        check("h?llo", "hello", "hllo");
        check("a**b*", "ab", "ba");
        check("[^c-a]x", "dx", "bx");
        check("[\\]a]", "]", "\\");
        check("a[bc", "ac", "a[bc");
        check("a\\*\\", "a*\\", "ab\\");
    }

    #[test]
    fn the_longest_patterns_match_without_backtracking() {
        let text = "a".repeat(PATTERN_BYTES_MAX);
        check(&text, &text, &text[1..]);
        check(&("a*".repeat(511) + "b"), &format!("{text}b"), &text);
        assert!(Pattern::parse(&(text + "a").into()).is_err());
    }
}
