//! The history of one key of a strong bucket, and its linearizability check.
//!
//! Versions increase in the order in which writes took effect, so the check needs no search. Each
//! operation read or wrote a version, which must not be older than any version that was read or
//! written before it began. A conditional write must directly follow the version that it names.

use annulet_protocol::ballot::Ballot;
use std::collections::{BTreeMap, BTreeSet};

/// The kind of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A read.
    Read,
    /// A write of a unique value.
    Write {
        /// The value, or the number of a delete.
        unique: u64,
        /// The version that its condition requires, if any.
        follows: Option<Ballot>,
        /// It removes the value.
        deletes: bool,
    },
    /// A query for the outcome of a write.
    Resolve {
        /// The value of that write.
        write: u64,
    },
}

/// The result of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Seen {
    /// This version, and its value if there is one.
    Value(Ballot, Option<u64>),
    /// The write was applied, and made this version.
    Applied(Ballot),
    /// The condition did not hold, or the write was found not to be applied: it never will be.
    Failed,
    /// The write was reported as not applied.
    NotApplied,
    /// The outcome is unknown.
    Lost,
}

#[derive(Clone, Copy, Debug)]
#[expect(dead_code, reason = "failure messages print the client with `Debug`")]
struct Entry {
    client: usize,
    kind: Kind,
    began_ms: u64,
    ended_ms: u64,
    seen: Seen,
}

/// The finished operations of a run.
#[derive(Clone, Debug, Default)]
pub struct History {
    entries: Vec<Entry>,
    writes: u64,
}

impl History {
    /// A value that was not written yet.
    pub fn next_write(&mut self) -> u64 {
        self.writes += 1;
        self.writes
    }

    /// Records a finished operation.
    pub fn record(&mut self, client: usize, kind: Kind, began: u64, ended: u64, seen: Seen) {
        self.entries.push(Entry {
            client,
            kind,
            began_ms: began,
            ended_ms: ended,
            seen,
        });
    }

    /// The number of operations that read a value, wrote one or failed their condition.
    pub fn successes(&self) -> usize {
        let sure = |entry: &&Entry| !matches!(entry.seen, Seen::Lost | Seen::NotApplied);
        self.entries.iter().filter(sure).count()
    }

    /// The time from the first start to the last finish, in milliseconds.
    pub fn took_ms(&self) -> u64 {
        let ends = self.entries.iter().map(|entry| entry.ended_ms);
        let begins = self.entries.iter().map(|entry| entry.began_ms);
        ends.max().unwrap_or(0) - begins.min().unwrap_or(0)
    }

    /// The number of operations whose result satisfies a predicate.
    pub fn count(&self, is: impl Fn(Seen) -> bool) -> usize {
        self.entries.iter().filter(|entry| is(entry.seen)).count()
    }

    /// # Errors
    /// Describes the operations that are not linearizable.
    pub fn check(&self) -> Result<(), String> {
        self.check_real_time()?;
        self.check_absence()?;
        self.check_values()?;
        self.check_conditions()
    }

    /// An operation that began after another finished must not see an older version.
    fn check_real_time(&self) -> Result<(), String> {
        let version = |entry: &Entry| match entry.seen {
            Seen::Value(version, _) => Some((version, false)),
            Seen::Applied(version) => match entry.kind {
                // Resolving an earlier write does not read the key.
                Kind::Resolve { .. } => None,
                Kind::Read | Kind::Write { .. } => Some((version, true)),
            },
            Seen::Failed | Seen::NotApplied | Seen::Lost => None,
        };
        for earlier in &self.entries {
            let Some((before, _)) = version(earlier) else {
                continue;
            };
            let later = self.entries.iter();
            for later in later.filter(|later| later.began_ms > earlier.ended_ms) {
                if let Some((after, made)) = version(later)
                    && (after < before || made && after == before)
                {
                    return Err(format!("{later:?} came after {earlier:?}"));
                }
            }
        }
        Ok(())
    }

    /// A version that was read as absent never has a value again, even if a clock expired it.
    fn check_absence(&self) -> Result<(), String> {
        let reads = |value: bool| {
            let entries = self.entries.iter();
            entries.filter_map(move |entry| match entry.seen {
                Seen::Value(version, found) if found.is_some() == value => Some((version, entry)),
                _ => None,
            })
        };
        for (version, earlier) in reads(false) {
            let again = |(same, later): &(Ballot, &Entry)| {
                *same == version && later.began_ms > earlier.ended_ms
            };
            if let Some((_, later)) = reads(true).find(again) {
                return Err(format!("{later:?} came after {earlier:?}"));
            }
        }
        Ok(())
    }

    /// The applied writes by version, as far as they are known.
    fn applied(&self) -> BTreeMap<u64, Ballot> {
        let mut applied = BTreeMap::new();
        for entry in &self.entries {
            match (entry.kind, entry.seen) {
                (Kind::Write { unique, .. }, Seen::Applied(version))
                | (Kind::Resolve { write: unique }, Seen::Applied(version)) => {
                    applied.insert(unique, version);
                }
                (Kind::Read, Seen::Value(version, Some(value))) => {
                    applied.insert(value, version);
                }
                _ => {}
            }
        }
        applied
    }

    /// Each value has exactly one version, and a write that was not applied is never read.
    fn check_values(&self) -> Result<(), String> {
        let applied = self.applied();
        let mut versions = BTreeMap::new();
        for (value, version) in &applied {
            if let Some(other) = versions.insert(version, value) {
                return Err(format!("values {value} and {other} have the same version"));
            }
        }
        for entry in &self.entries {
            match (entry.kind, entry.seen) {
                (Kind::Read, Seen::Value(version, Some(value)))
                    if applied.get(&value) != Some(&version) =>
                {
                    return Err(format!("{value} was applied twice: {entry:?}"));
                }
                (Kind::Write { unique, .. }, Seen::Applied(version))
                    if applied.get(&unique) != Some(&version) =>
                {
                    return Err(format!("{unique} was applied twice: {entry:?}"));
                }
                (
                    Kind::Write { unique, .. } | Kind::Resolve { write: unique },
                    Seen::Failed | Seen::NotApplied,
                ) if applied.contains_key(&unique) => {
                    return Err(format!(
                        "{unique} was applied despite its result: {entry:?}"
                    ));
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// No write was applied between a conditional write and the version that it names.
    fn check_conditions(&self) -> Result<(), String> {
        let applied: BTreeSet<_> = self.applied().into_values().collect();
        for entry in &self.entries {
            let (Kind::Write { follows, .. }, Seen::Applied(version)) = (entry.kind, entry.seen)
            else {
                continue;
            };
            let Some(follows) = follows else { continue };
            let between = applied.iter().find(|v| **v > follows && **v < version);
            if let Some(between) = between {
                return Err(format!("{between:?} came between: {entry:?}"));
            }
        }
        Ok(())
    }
}
