//! Checks that the conformance cases, which all languages run, cover the façade.

use super::{functions, methods, read};
use annulet_coordinator::ErrorKind;
use annulet_protocol::bucket::{Durability, Mode};
use annulet_protocol::level::Level;
use annulet_protocol::limits::{
    BUCKET_NAME_LENGTH_MAX, BUDGET_MS_MAX, KEY_BYTES_MAX, PAGE_ENTRIES_MAX, REPLICAS_MAX,
    SIBLINGS_MAX, VALUE_BYTES_DEFAULT,
};
use annulet_protocol::session::TOKEN_BYTES_MAX;
use annulet_protocol::siblings::merges::Merge;
use annulet_protocol::siblings::merges::{ELEMENTS_MAX, WRITERS_MAX};
use serde_json::Value;
use std::collections::BTreeSet;

/// Features that no case can exercise.
const WITHOUT_CASE: [&str; 1] = [
    // An internal error cannot be triggered on demand.
    "kind Internal",
];

#[test]
fn conformance_cases_cover_the_whole_facade() {
    let table: Value = serde_json::from_str(&read("tests/conformance/cases.json")).expect("JSON");
    let mut used = BTreeSet::new();
    for case in table["cases"].as_array().expect("a list of cases") {
        record_calls(&case["steps"], &mut used);
        record_names(&case["steps"], "", &mut used);
    }
    let usable = usable();
    assert!(usable.len() > 120, "{usable:?}");
    let unused: BTreeSet<_> = usable.difference(&used).map(String::as_str).collect();
    assert_eq!(
        unused,
        BTreeSet::from(WITHOUT_CASE),
        "left: not covered by any case; right: cannot be covered. Add a case to \
         tests/conformance/cases.json, \
         or explain in `WITHOUT_CASE` why none is possible"
    );
}

/// The variants of an enum, as cases name them: `LocalQuorum` is `local_quorum`.
pub(super) fn variants(file: &str, declared: &str) -> Vec<String> {
    let text = read(file);
    let (_, rest) = text
        .split_once(&format!("\npub enum {declared} {{\n"))
        .expect("an enum");
    let body = rest.split("\n}").next().unwrap_or_default();
    let named = |line: &str| {
        let variant = line.strip_prefix("    ")?.split([' ', ',']).next()?;
        let mut name = String::new();
        for letter in variant.chars() {
            if letter.is_uppercase() && !name.is_empty() {
                name.push('_');
            }
            name.push(letter.to_ascii_lowercase());
        }
        variant.starts_with(char::is_uppercase).then_some(name)
    };
    body.lines().filter_map(named).collect()
}

/// The features that the cases must cover, as [`record_calls`] and [`record_names`] record them.
fn usable() -> BTreeSet<String> {
    let mut all: BTreeSet<_> = functions().into_iter().collect();
    for method in methods() {
        let call = method.call();
        all.insert(match (method.class.as_str(), call) {
            // A case selects a bucket or a session through a field of the operation.
            ("Client", "bucket") => "put bucket".into(),
            ("Session", "bucket") => "put session".into(),
            ("Session", call) => format!("session_{call}"),
            (_, call) => call.into(),
        });
        for option in method.meant_options() {
            all.insert(match option.as_str() {
                "keys_only" => format!("{call} values"),
                option => format!("{call} {option}"),
            });
        }
    }
    for level in variants("crates/protocol/src/level.rs", "Level") {
        all.extend(["get", "put"].map(|call| format!("{call} at {level}")));
    }
    let error = "crates/coordinator/src/error.rs";
    let outcomes = variants(error, "Outcome").into_iter();
    all.extend(outcomes.map(|outcome| format!("outcome {outcome}")));
    let strong = "crates/coordinator/src/strong/outcome.rs";
    let resolved = variants(strong, "Resolved<V = String>").into_iter();
    all.extend(resolved.map(|resolved| format!("resolved {resolved}")));
    all.extend(ErrorKind::ALL.iter().map(|kind| format!("kind {kind}")));
    all.extend(Mode::ALL.iter().map(|mode| format!("mode {mode}")));
    all.extend(Merge::ALL.iter().map(|merge| format!("merge {merge}")));
    let durabilities = Durability::ALL.iter();
    all.extend(durabilities.map(|durability| format!("durability {durability}")));
    all.extend(refusals().map(|refusal| format!("says {refusal}")));
    all
}

/// The error text for exceeding each limit.
fn refusals() -> [String; 10] {
    [
        format!("1 to {KEY_BYTES_MAX}"),
        VALUE_BYTES_DEFAULT.to_string(),
        format!("1 to {BUCKET_NAME_LENGTH_MAX}"),
        format!("1 to {REPLICAS_MAX}"),
        format!("1 to {PAGE_ENTRIES_MAX}"),
        format!("1 to {BUDGET_MS_MAX}"),
        format!("more than {TOKEN_BYTES_MAX} bytes"),
        format!("the key has {SIBLINGS_MAX} concurrent values"),
        format!("{} elements, at most {ELEMENTS_MAX}", ELEMENTS_MAX + 1),
        format!("{} writers, at most {WRITERS_MAX}", WRITERS_MAX + 1),
    ]
}

/// Records the calls of these steps, along with each call's fields and consistency level.
fn record_calls(steps: &Value, used: &mut BTreeSet<String>) {
    for step in steps.as_array().into_iter().flatten() {
        let Some(call) = step["do"].as_str() else {
            // Steps that are repeated.
            record_calls(&step["steps"], used);
            continue;
        };
        if step.get("fails").is_some() {
            // A refused call does not count as coverage.
            continue;
        }
        used.insert(call.to_owned());
        let fields = step.as_object().into_iter().flatten();
        used.extend(fields.map(|(field, _)| format!("{call} {field}")));
        if let Some(level) = step["level"].as_str() {
            let level = match level.parse::<Level>() {
                Ok(Level::Explicit { .. }) => "explicit",
                _ => level,
            };
            used.insert(format!("{call} at {level}"));
        }
    }
}

/// Records every string in a part of the table, prefixed with the name of its field.
fn record_names(part: &Value, field: &str, used: &mut BTreeSet<String>) {
    match part {
        Value::Object(fields) => {
            for (field, part) in fields {
                record_names(part, field, used);
            }
        }
        Value::Array(parts) => {
            for part in parts {
                record_names(part, field, used);
            }
        }
        Value::String(name) => {
            used.insert(format!("{field} {name}"));
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}
