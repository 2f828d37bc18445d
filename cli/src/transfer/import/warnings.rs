//! Warnings about input that is valid but probably a mistake, and refusals of ambiguous input.
//! Memory use is bounded.

use super::rows::Position;
use crate::transfer::counted;
use std::collections::{BTreeMap, HashSet};
use std::hash::BuildHasher;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Warning {
    MergedRows,
    RepeatedHeader,
    ResemblesHeader,
    ResemblesNames,
    ResemblesTitle,
    PaddedKey,
    PaddedField,
    KeptEscape,
    ReplacedValue,
    AddedSibling,
    UndecodedDump,
    ResemblesBase64,
    DecodedMarked,
    DecodedToBinary,
    KeysOnly,
    /// The least number of keys that the pages of an etcd dump lack.
    MissingPages(u64),
}

/// The number of rows with each warning, and the first of those rows.
#[derive(Debug, Default)]
pub(super) struct Warnings {
    found: BTreeMap<Warning, (u64, Vec<Position>)>,
    /// The first reason not to store these rows. It names the flags that settle it.
    pub(super) refusal: Option<String>,
}

/// Warnings that hold only if no other row disproves them.
#[derive(Default)]
pub(super) struct Suspicion {
    warnings: Warnings,
    is_dismissed: bool,
}

/// Detects repeated keys by their hashes, and starts over after [`KEYS_MAX`] distinct keys.
#[derive(Default)]
pub(super) struct SeenKeys(HashSet<u64>);

impl Warnings {
    pub(super) fn add(&mut self, warning: Warning, position: Position) {
        self.add_many(warning, 1, vec![position]);
    }

    /// Adds a warning that concerns no particular row.
    pub(super) fn add_for_file(&mut self, warning: Warning) {
        self.add_many(warning, 0, Vec::new());
    }

    pub(super) fn refuse(&mut self, why: String) {
        self.refusal.get_or_insert(why);
    }

    /// Whether the input says that it is incomplete.
    pub(super) fn lacks_rows(&self) -> bool {
        let mut found = self.found.keys();
        found.any(|warning| matches!(warning, Warning::MissingPages(_)))
    }

    pub(super) fn append(&mut self, later: Self) {
        self.refusal = self.refusal.take().or(later.refusal);
        for (warning, (count, positions)) in later.found {
            self.add_many(warning, count, positions);
        }
    }

    pub(super) fn messages(&self) -> Vec<String> {
        let messages = self.found.iter().map(|(warning, (count, positions))| {
            let mut positions: Vec<String> = positions.iter().map(Position::to_string).collect();
            positions.extend((*count > positions.len() as u64).then(|| "...".to_owned()));
            let rows = format!("{} ({})", counted(*count, "row"), positions.join(", "));
            warning.message(&rows)
        });
        messages.collect()
    }

    fn add_many(&mut self, warning: Warning, count: u64, positions: Vec<Position>) {
        let (total, first) = self.found.entry(warning).or_default();
        *total += count;
        first.extend(positions);
        first.truncate(PLACES_SHOWN);
    }
}

impl Warning {
    fn message(&self, rows: &str) -> String {
        match self {
            Self::MergedRows => format!(
                "a quoted field spans lines that could be separate rows in {rows}; if the quotes \
                 are ordinary text, import again with --no-quoting, and if such fields are \
                 intended, pass --quoted-newlines"
            ),
            Self::RepeatedHeader => format!("skipped {rows} that repeated the header"),
            Self::ResemblesHeader => format!(
                "{rows} resembled the header but counted as data; if a second table starts there, \
                 import it separately"
            ),
            Self::ResemblesNames => format!(
                "{rows} resembled the names of --columns but counted as data; if the file has a \
                 header, import again without --columns"
            ),
            Self::ResemblesTitle => {
                format!("{rows} at the start had only one field, like a title, but counted as data")
            }
            Self::PaddedField => format!(
                "stored {rows} with spaces around a field, which were kept, as were quotes after \
                 them; if they are padding, give the file a header that is padded alike"
            ),
            Self::KeptEscape => format!(
                "stored {rows} with \\n, \\t, \\0, \\N or a similar sequence, which --escape does \
                 not decode; if the file is a PostgreSQL or MySQL text dump, export it as CSV"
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
            Self::DecodedMarked => format!("decoded {rows} marked with \"base64\": true"),
            Self::DecodedToBinary => format!(
                "decoded {rows} from base64 as a Consul dump, but no value became text; if the \
                 values are not base64, import again with --key key --value value"
            ),
            Self::KeysOnly => format!(
                "stored {rows} of an etcd dump in which every value is empty; if it was made with \
                 --keys-only, dump and import again without that flag"
            ),
            Self::MissingPages(keys) => format!(
                "the etcd dump is incomplete: it has \"more\": true, and lacks at least {}; dump \
                 and import again without --limit",
                counted(*keys, "key")
            ),
        }
    }
}

impl Suspicion {
    pub(super) fn add(&mut self, warning: Warning, position: &Position) {
        if !self.is_dismissed {
            self.warnings.add(warning, position.clone());
        }
    }

    /// Drops the warnings so far, and ignores later ones.
    pub(super) fn dismiss(&mut self) {
        self.warnings = Warnings::default();
        self.is_dismissed = true;
    }

    pub(super) fn is_dismissed(&self) -> bool {
        self.is_dismissed
    }

    /// Returns the warnings that hold, and starts over.
    pub(super) fn take(&mut self) -> Warnings {
        std::mem::take(self).warnings
    }
}

impl SeenKeys {
    pub(super) fn contains(&self, key: &[u8]) -> bool {
        self.0.contains(&self.0.hasher().hash_one(key))
    }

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
/// Their hashes take 36 MiB, and 68 MiB with those of their rows.
pub(super) const KEYS_MAX: usize = if cfg!(test) { 100 } else { 3_000_000 };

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
