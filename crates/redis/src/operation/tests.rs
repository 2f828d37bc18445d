//! The writes and limits of operations. `tests/redis` compares their replies with Valkey's.

use super::*;
use crate::Command;
use crate::command::COMMANDS;
use crate::plan::tests::{STRONG, batch};
use crate::script::Interpreter;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

const CONTEXT: Context = Context {
    now_ms: 1_000,
    seed: 1,
    rules: Rules {
        value_bytes_max: 1_000,
        ..STRONG
    },
    reply_bytes_max: 2_500,
};

fn stored(value: &'static str, expires_at_ms: Option<u64>) -> Stored {
    Stored {
        value: value.into(),
        expires_at_ms,
    }
}

/// The gateway's tests run real scripts.
struct NoScripts;

impl Interpreter for NoScripts {
    fn run(&mut self, _: &Call, _: u64, _: &mut dyn FnMut(&[Bytes]) -> Reply) -> Reply {
        unreachable!("these tests have no scripts")
    }

    fn is_batch_due(&self) -> bool {
        false
    }
}

/// Members are separated by `|`, and one that starts with `?` has watched the stored key.
fn run_on(stored: Option<Stored>, members: &str) -> Applied {
    let parse = |text: &str| {
        let operations = batch(text.trim_start_matches('?')).groups.remove(0).1;
        (operations, text.starts_with('?').then_some(true))
    };
    let parsed = Vec::from_iter(members.split(" | ").map(parse));
    let members = parsed.iter().map(|(operations, holds)| Member {
        operations,
        watch_holds: *holds,
    });
    apply(&Vec::from_iter(members), stored, CONTEXT, &mut NoScripts)
}

fn run(members: &str) -> Applied {
    run_on(Some(stored("1", Some(5_000))), members)
}

fn succeeded(applied: &Applied) -> Vec<bool> {
    applied.results.iter().map(Result::is_ok).collect()
}

#[test]
fn operations_fold_into_one_write() {
    let put = |value, at_ms| Some(Write::Put(stored(value, at_ms)));
    for (script, write) in [
        ("MSET k v; EXPIRE k 9", put("v", Some(10_000))),
        ("SET k v", put("v", None)),
        ("INCR k; APPEND k x; INCR k", put("2x", Some(5_000))),
        (
            "DEL k; HSET k f v; EXPIRE k 9; HDEL k f; INCR k",
            put("1", None),
        ),
        ("PERSIST k", Some(Write::Touch(stored("1", None)))),
        ("PEXPIREAT k 1000", Some(Write::Delete)),
        (
            "SETNX k v; EXPIRE k 4 GT; HSET k f v; SETRANGE k 1000 x",
            None,
        ),
    ] {
        assert_eq!(run(script).write, write, "{script}");
    }
}

#[test]
fn short_commands_cannot_produce_unlimited_bytes() {
    for repeated in ["SETRANGE k 999 x; GET k", "SETRANGE k 999 x; DEL k"] {
        assert_eq!(succeeded(&run(&[repeated; 2].join("; "))), [true]);
        let excessive = [repeated; 3].join("; ");
        assert_eq!(run(&excessive).write, None);
        let applied = run(&format!("INCR k | {excessive} | INCR k"));
        assert_eq!(succeeded(&applied), [true, false, true]);
        assert_eq!(applied.write, Some(Write::Put(stored("3", Some(5_000)))));
    }
}

#[test]
fn a_watched_member_aborts_if_an_earlier_one_has_changed_the_key() {
    for (members, expected) in [
        ("SETNX k v | ?INCR k | ?INCR k", [true, true, false]),
        ("EXPIRE k 9 | ?INCR k | INCR k", [true, false, true]),
    ] {
        assert_eq!(succeeded(&run(members)), expected, "{members}");
    }
    assert_eq!(succeeded(&run_on(None, "DEL k | ?INCR k")), [true, true]);
}

#[test]
fn a_batch_ends_with_the_member_that_creates_the_key() {
    let applied = run_on(None, "GET k | SETNX k v | DEL k");
    assert_eq!(succeeded(&applied), [true, true]);
    assert_eq!(applied.write, Some(Write::Put(stored("v", None))));
}

const WORDS: &[&str] = &[
    "",
    "0",
    "1",
    "2",
    "-1",
    "1.5",
    "a",
    "nx",
    "px",
    "9223372036854775807",
    "-9223372036854775808",
];

proptest! {
    #[test]
    fn folding_equals_applying_one_by_one(
        requests in vec((select(COMMANDS), vec(select(WORDS), 0..4)), 0..200),
    ) {
        check_folding(requests.into_iter().filter_map(|(spec, words)| operation(spec.name, words)));
    }
}

fn operation(name: &'static str, words: Vec<&'static str>) -> Option<Operation> {
    let request = Vec::from_iter([name, "k"].into_iter().chain(words).map(Bytes::from));
    match Command::parse(&request) {
        Ok(Command::Key(_, operation))
            if !["hrandfield", "spop", "srandmember"].contains(&name) =>
        {
            Some(operation)
        }
        _ => None,
    }
}

fn check_folding(operations: impl Iterator<Item = Operation>) {
    let context = Context {
        reply_bytes_max: usize::MAX,
        ..CONTEXT
    };
    let after = |before, write| match write {
        None => before,
        Some(Write::Delete) => None,
        Some(Write::Put(new) | Write::Touch(new)) => Some(new),
    };
    let apply = |operations: &[Operation], stored| {
        let member = Member {
            operations,
            watch_holds: None,
        };
        let mut applied = apply(&[member], stored, context, &mut NoScripts);
        (applied.results.remove(0).unwrap(), applied.write)
    };
    let operations = Vec::from_iter(operations);
    let mut state = None;
    let mut replies = Vec::new();
    for one in operations.chunks(1) {
        let (reply, write) = apply(one, state.clone());
        assert!(write.is_none() || one[0].access() != Access::Read);
        replies.extend(reply);
        state = after(state, write);
    }
    let (folded, write) = apply(&operations, None);
    assert_eq!((folded, after(None, write)), (replies, state));
}
