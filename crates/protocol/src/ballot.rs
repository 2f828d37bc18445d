//! Paxos ballots.

use crate::ids::Incarnation;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// Identifies a Paxos round. Ballots are ordered by number, then by proposer, and a proposer uses
/// each number once, so they are unique. The default is lower than any real ballot.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub struct Ballot {
    /// Increases with each attempt.
    pub number: u64,
    /// The incarnation of the proposing client or node.
    pub proposer: Incarnation,
}

impl Ballot {
    /// The highest ballot with this number.
    pub fn last_of(number: u64) -> Self {
        let proposer = Incarnation([u8::MAX; 16]);
        Self { number, proposer }
    }

    /// The ballot of `proposer` with the next higher number.
    #[must_use]
    pub fn next(self, proposer: Incarnation) -> Self {
        Self {
            number: self.number.saturating_add(1),
            proposer,
        }
    }
}

impl fmt::Display for Ballot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}-{}", self.number, self.proposer)
    }
}

impl FromStr for Ballot {
    type Err = String;

    /// Parses the [`fmt::Display`] form.
    fn from_str(text: &str) -> Result<Self, String> {
        let wrong = || format!("`{text}` is not a valid version for a strong bucket");
        let (number, proposer) = text.split_once('-').ok_or_else(wrong)?;
        let digits = number.len() == 16 && number.bytes().all(|byte| byte.is_ascii_hexdigit());
        let parsed = u64::from_str_radix(number, 16).ok().filter(|_| digits);
        Ok(Self {
            number: parsed.ok_or_else(wrong)?,
            proposer: proposer.parse().map_err(|_| wrong())?,
        })
    }
}

impl fmt::Debug for Ballot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.number, self.proposer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ballot_is_its_text_and_nothing_else() {
        let ballot = Ballot {
            number: 0x0102_0304_0506_0708,
            proposer: Incarnation([0xab; 16]),
        };
        let text = ballot.to_string();
        assert_eq!(text.parse(), Ok(ballot));
        for bad in [
            &text[1..],
            "",
            "-",
            &text[..20],
            &format!("+{}", &text[1..]),
        ] {
            assert!(bad.parse::<Ballot>().is_err(), "{bad}");
        }
    }
}
