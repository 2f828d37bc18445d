//! Checks that a key's versions increase, for stores whose versions are ordered.
//!
//! Versions are compared as strings. The exact order of writes is unknown, so the check uses only
//! what the times prove. An operation that created, read or replaced a version shows that it
//! existed by the time it returned. A write called after that must create a higher version, and a
//! read must see one at least as high. A write must also exceed the version that it replaced.
//!
//! Other flaws are reported only if they make versions ambiguous. The rest is left to
//! [`check`](fn@crate::check).

use crate::check::{by_key, failure};
use crate::failure::{Evidence, Failure};
use crate::operation::{Answer, Operation, Outcome};
use crate::register::Facts;
use bytes::Bytes;

/// Checks that the versions of each key increase.
///
/// # Errors
/// At the first key on which they do not, or on which answers contradict each other.
pub fn check_versions(history: &[Operation]) -> Result<(), Failure> {
    for (key, operations) in by_key(history) {
        check_key(key, &operations)?;
    }
    Ok(())
}

fn check_key(key: &Bytes, operations: &[&Operation]) -> Result<(), Failure> {
    let facts = Facts::of(operations).map_err(|flaw| failure(key, operations, flaw))?;
    let violation = |why: &str, unplaced: &[&Operation]| {
        Err(Failure::Violation(Evidence {
            key: key.clone(),
            why: why.to_owned(),
            prefix: Vec::new(),
            unplaced: unplaced.iter().map(|o| (*o).clone()).collect(),
        }))
    };
    let observations = operations.iter().zip(&facts.versions);
    let observations = observations.map(|(operation, made)| Observation::of(operation, *made));
    let mut by_start: Vec<Observation<'_>> = observations.collect();
    let mut by_end = by_start.clone();
    by_start.sort_by_key(|observation| observation.operation.start_ns);
    // Operations without a known end sort last, and precede nothing.
    by_end.sort_by_key(|observation| observation.end_ns());
    let mut ended = by_end.into_iter().peekable();
    let mut highest: Option<(&str, &Operation)> = None;
    for observation in by_start {
        let operation = observation.operation;
        while let Some(earlier) = ended.next_if(|other| other.end_ns() < operation.start_ns) {
            let shown = earlier.shown().map(|version| (version, earlier.operation));
            let is_higher = |new: &(&str, _)| highest.is_none_or(|(old, _)| old < new.0);
            highest = shown.filter(is_higher).or(highest);
        }
        if let (Some(replaced), Some(made)) = (observation.found, observation.made)
            && made <= replaced
        {
            return violation("a write replaced a version that is not lower", &[operation]);
        }
        let Some((highest, witness)) = highest else {
            continue;
        };
        if observation.made.is_some_and(|made| made <= highest) {
            return violation(
                "a write created a version that is not higher than an earlier one",
                &[witness, operation],
            );
        }
        if observation.found.is_some_and(|found| found < highest) {
            return violation(
                "a version was seen after a higher one",
                &[witness, operation],
            );
        }
    }
    Ok(())
}

/// The versions that an operation created or observed.
#[derive(Clone)]
struct Observation<'a> {
    operation: &'a Operation,
    made: Option<&'a str>,
    /// The version that it read or replaced.
    found: Option<&'a str>,
}

impl<'a> Observation<'a> {
    fn of(operation: &'a Operation, made: Option<&'a str>) -> Self {
        let read = match &operation.outcome {
            Outcome::Ok(Answer::Found { version, .. }) => version.as_deref(),
            Outcome::Ok(_) | Outcome::NotApplied | Outcome::Unknown => None,
        };
        Self {
            operation,
            made,
            found: read.or(operation.replaced_version()),
        }
    }

    /// The highest version known to exist when it returned.
    fn shown(&self) -> Option<&'a str> {
        self.made.max(self.found)
    }

    fn end_ns(&self) -> u64 {
        match self.operation.outcome {
            Outcome::Ok(_) => self.operation.end_ns.unwrap_or(u64::MAX),
            Outcome::NotApplied | Outcome::Unknown => u64::MAX,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::{at, get, get_nothing, put, put_if};

    fn good(history: &[Operation]) {
        assert_eq!(check_versions(history), Ok(()));
    }

    fn bad(history: &[Operation]) {
        let checked = check_versions(history);
        assert!(matches!(checked, Err(Failure::Violation(_))), "{checked:?}");
    }

    #[test]
    fn a_later_write_makes_a_higher_version() {
        good(&[
            put("x", 0..1).with_version("1"),
            put("y", 2..3).with_version("2"),
        ]);
        bad(&[
            put("x", 0..1).with_version("2"),
            put("y", 2..3).with_version("1"),
        ]);
        bad(&[
            put("x", 0..1).with_version("1"),
            put("y", 2..3).with_version("1"),
        ]);
        let between = put("z", 2..3).with_version("9");
        bad(&[
            put("x", 0..1).with_version("1"),
            between,
            put("y", 4..5).with_version("2"),
        ]);
    }

    #[test]
    fn concurrent_writes_make_versions_in_any_order() {
        good(&[
            put("x", 0..5).with_version("2"),
            put("y", 5..6).with_version("1"),
        ]);
        bad(&[
            put("x", 0..5).with_version("1"),
            put("y", 0..5).with_version("1"),
        ]);
    }

    #[test]
    fn a_later_read_sees_no_lower_version() {
        let writes = [
            put("x", 0..9).with_version("1"),
            put("y", 0..9).with_version("2"),
        ];
        let see = |one, other| [&writes[..], &[one, other]].concat();
        good(&see(
            get("x", 1..2).with_version("1"),
            get("x", 3..4).with_version("1"),
        ));
        good(&see(
            get("x", 1..2).with_version("1"),
            get("y", 3..4).with_version("2"),
        ));
        bad(&see(
            get("y", 1..2).with_version("2"),
            get("x", 3..4).with_version("1"),
        ));
        good(&see(get("y", 1..2).with_version("2"), get_nothing(3..4)));
    }

    #[test]
    fn version_reported_by_a_read_is_ordered_by_its_write() {
        let lost = put("x", 4..5).unknown();
        good(&[
            put("y", 2..3).with_version("2"),
            lost.clone(),
            get("x", 9..10).with_version("3"),
        ]);
        bad(&[
            put("y", 2..3).with_version("2"),
            lost,
            get("x", 3..10).with_version("1"),
        ]);
    }

    #[test]
    fn conditional_write_makes_a_version_above_its_condition() {
        good(&[
            put("x", 0..9).with_version("1"),
            put_if(at("1"), "y", 0..9).with_version("2"),
        ]);
        bad(&[
            put("x", 0..9).with_version("2"),
            put_if(at("2"), "y", 0..9).with_version("1"),
        ]);
        bad(&[put_if(at("5"), "y", 0..1), put("x", 2..3).with_version("4")]);
    }

    #[test]
    fn versions_are_ordered_per_key() {
        let mut other = put("y", 2..3).with_version("1");
        other.key = "other".into();
        good(&[put("x", 0..1).with_version("2"), other]);
    }
}
