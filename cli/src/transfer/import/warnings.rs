//! Warnings about input that is valid but probably a mistake. Memory use is bounded.

use super::rows::Position;
use crate::transfer::counted;
use std::collections::{BTreeMap, HashSet};
use std::hash::BuildHasher;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Warning {
    MergedRows,
    RepeatedHeader,
    ResemblesHeader,
    PaddedKey,
    ReplacedValue,
    AddedSibling,
    UndecodedDump,
    ResemblesBase64,
    DroppedLease,
}

/// The number of rows with each warning, and the first of those rows.
#[derive(Debug, Default)]
pub(super) struct Warnings(BTreeMap<Warning, (u64, Vec<Position>)>);

/// Detects repeated keys by their hashes, and starts over after [`KEYS_MAX`] distinct keys.
#[derive(Default)]
pub(super) struct SeenKeys(HashSet<u64>);

impl Warnings {
    pub(super) fn add(&mut self, warning: Warning, position: Position) {
        self.add_many(warning, 1, vec![position]);
    }

    pub(super) fn append(&mut self, later: Self) {
        for (warning, (count, positions)) in later.0 {
            self.add_many(warning, count, positions);
        }
    }

    pub(super) fn messages(&self) -> Vec<String> {
        let messages = self.0.iter().map(|(warning, (count, positions))| {
            let mut positions: Vec<String> = positions.iter().map(Position::to_string).collect();
            positions.extend((*count > positions.len() as u64).then(|| "...".to_owned()));
            let rows = format!("{} ({})", counted(*count, "row"), positions.join(", "));
            warning.message(&rows)
        });
        messages.collect()
    }

    fn add_many(&mut self, warning: Warning, count: u64, positions: Vec<Position>) {
        let (total, first) = self.0.entry(warning).or_default();
        *total += count;
        first.extend(positions);
        first.truncate(PLACES_SHOWN);
    }
}

impl Warning {
    fn message(self, rows: &str) -> String {
        match self {
            Self::MergedRows => format!(
                "a quoted field spans lines that could be separate rows in {rows}; if the quotes \
                 are ordinary text, import again with --no-quoting"
            ),
            Self::RepeatedHeader => format!("skipped {rows} that repeated the header"),
            Self::ResemblesHeader => format!(
                "{rows} resembled the header but counted as data; if a second table starts there, \
                 import it separately"
            ),
            Self::PaddedKey => format!("stored {rows} with spaces around the key, which were kept"),
            Self::ReplacedValue => format!("{rows} repeated an earlier key; the last row wins"),
            Self::AddedSibling => format!("{rows} repeated an earlier key and added a sibling"),
            Self::UndecodedDump => format!(
                "{rows} of a Consul or etcd dump are still base64; to decode them, import again \
                 without --key and --value"
            ),
            Self::ResemblesBase64 => format!(
                "every value looks like base64, in {rows}; to decode them, import again with \
                 --base64"
            ),
            Self::DroppedLease => {
                format!("{rows} had an etcd lease, whose TTL is not in the dump; --ttl sets one")
            }
        }
    }
}

impl SeenKeys {
    /// Records a key, and returns whether it was seen before.
    pub(super) fn repeats(&mut self, key: &[u8]) -> bool {
        let hash = self.0.hasher().hash_one(key);
        if self.0.len() == KEYS_MAX && !self.0.contains(&hash) {
            self.0.clear();
        }
        !self.0.insert(hash)
    }
}

const PLACES_SHOWN: usize = 10;
/// Their hashes take 36 MiB.
const KEYS_MAX: usize = if cfg!(test) { 100 } else { 3_000_000 };

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_keys_are_counted_in_bounded_memory() {
        let mut seen = SeenKeys::default();
        let mut warnings = Warnings::default();
        for line in 0..1_000_u64 {
            if seen.repeats(&(line / 2).to_be_bytes()) {
                warnings.add(Warning::ReplacedValue, Position::Line(line));
            }
            assert!(seen.0.len() <= KEYS_MAX);
        }
        let message = warnings.messages().concat();
        assert!(
            message.starts_with("500 rows (line 1, line 3,"),
            "{message}"
        );
        assert!(message.contains("line 19, ...)"), "{message}");
    }
}
