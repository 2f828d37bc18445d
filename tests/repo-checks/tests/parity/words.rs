//! Every package's constants and types spell levels, modes and other choices as the core does. A
//! different spelling would be refused, or would never match.

use super::cases::variants;
use super::{camel, read};
use annulet_protocol::bucket::{Durability, Mode};
use annulet_protocol::level::Level;
use annulet_protocol::siblings::merges::Merge;
use std::collections::BTreeSet;

const SWIFT: &str = "bindings/swift/Sources/Annulet/Policy.swift";
const NODE: &str = "bindings/node/index.d.ts";
const PYTHON: &str = "bindings/python/python/annulet/__init__.pyi";
const PYTHON_NATIVE: &str = "bindings/python/python/annulet/_annulet.pyi";
const PYTHON_ERRORS: &str = "bindings/python/python/annulet/_errors.py";

fn words<T: ToString>(all: &[T]) -> BTreeSet<String> {
    all.iter().map(T::to_string).collect()
}

/// The named consistency levels, which excludes explicit replica counts.
fn levels() -> BTreeSet<String> {
    let mut named = variants("crates/protocol/src/level.rs", "Level");
    named.retain(|name| name != "explicit");
    let level = |name: &String| name.parse::<Level>().expect("a level's name must parse");
    words(&named.iter().map(level).collect::<Vec<_>>())
}

/// The possible outcomes of a failed write.
fn outcomes() -> BTreeSet<String> {
    words(&variants("crates/coordinator/src/error.rs", "Outcome"))
}

/// The possible results of `resolve` for a failed write.
fn resolved() -> BTreeSet<String> {
    let file = "crates/coordinator/src/strong/outcome.rs";
    words(&variants(file, "Resolved<V = String>"))
}

/// The phases of a bucket move.
fn phases() -> BTreeSet<String> {
    let file = "client-core/src/admin/moves/status.rs";
    words(&variants(file, "MovePhase"))
}

/// The quoted words that are listed after the text `before`.
fn listed(types: &str, before: &str) -> BTreeSet<String> {
    let (_, rest) = types.split_once(before).unwrap_or_default();
    let parts: Vec<_> = rest.split(['"', '\'']).collect();
    // Each word follows a separator.
    let is_between = |text: &str| text.chars().all(|letter| " \n|,".contains(letter));
    let pairs = parts
        .as_chunks::<2>()
        .0
        .iter()
        .take_while(|pair| is_between(pair[0]));
    pairs.map(|pair| pair[1].to_owned()).collect()
}

#[test]
fn swift_constants_match_the_names_in_the_core() {
    let types = read(SWIFT);
    let constant = |line: &str| Some(line.trim().strip_prefix("public static let ")?.to_owned());
    let declared: BTreeSet<_> = types.lines().filter_map(constant).collect();
    let mut expected = BTreeSet::new();
    for (kind, words) in [
        ("Level", levels()),
        ("Mode", words(Mode::ALL)),
        ("Durability", words(Durability::ALL)),
        ("Merge", words(Merge::ALL)),
    ] {
        let constant = |word: &String| format!("{} = {kind}(rawValue: \"{word}\")", camel(word));
        expected.extend(words.iter().map(constant));
    }
    assert_eq!(declared, expected, "left: the constants in {SWIFT}");
    let explicit = Level::Explicit { read: 1, write: 3 }.to_string();
    let explicit = explicit.replace('1', r"\(read)").replace('3', r"\(write)");
    let explicit = format!("Level(rawValue: \"{explicit}\")");
    assert!(types.contains(&explicit), "{explicit}");
}

#[test]
fn python_and_node_literal_types_match_the_names_in_the_core() {
    for (file, before, words) in [
        (PYTHON, "_LevelName: TypeAlias = Literal[", levels()),
        (PYTHON, " mode: Literal[", words(Mode::ALL)),
        (PYTHON, " durability: Literal[", words(Durability::ALL)),
        (PYTHON, " merge: Literal[", words(Merge::ALL)),
        (PYTHON, "tuple[Literal[", resolved()),
        (PYTHON_ERRORS, " outcome: Literal[", outcomes()),
        (PYTHON_NATIVE, "def phase(self) -> Literal[", phases()),
        (NODE, "export type Level =", levels()),
        (NODE, "export type Mode =", words(Mode::ALL)),
        (NODE, "export type Durability =", words(Durability::ALL)),
        (NODE, "export type Merge =", words(Merge::ALL)),
        (NODE, "export type MovePhase =", phases()),
        (NODE, " readonly outcome:", outcomes()),
        (NODE, "Promise<{ outcome:", resolved()),
    ] {
        let found = listed(&read(file), before);
        assert_eq!(found, words, "left: the words in {file} after `{before}`");
    }
}
