//! The writes and limits of operations. `tests/redis` compares their replies with Valkey's.

use super::*;
use crate::Command;
use crate::command::COMMANDS;
use crate::plan::tests::batch;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

const CONTEXT: Context = Context {
    now_ms: 1_000,
    seed: 1,
    value_bytes_max: 1_000,
    reply_bytes_max: 2_500,
};

fn stored(value: &'static str, expires_at_ms: Option<u64>) -> Stored {
    Stored {
        value: value.into(),
        expires_at_ms,
    }
}

fn run(script: &str) -> Option<Applied> {
    apply(
        &batch(script).groups[0].1,
        Some(stored("1", Some(5_000))),
        CONTEXT,
    )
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
        assert_eq!(run(script).unwrap().write, write, "{script}");
    }
}

#[test]
fn short_commands_cannot_produce_unlimited_bytes() {
    for repeated in ["SETRANGE k 999 x; GET k", "SETRANGE k 999 x; DEL k"] {
        assert!(run(&[repeated; 2].join("; ")).is_some());
        assert!(run(&[repeated; 3].join("; ")).is_none());
    }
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
        Ok(Command::Key(_, operation)) if name != "hrandfield" => Some(operation),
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
    let (operations, mut state, mut replies) = (Vec::from_iter(operations), None, Vec::new());
    for one in operations.chunks(1) {
        let applied = apply(one, state.clone(), context).unwrap();
        assert!(applied.write.is_none() || one[0].access() != Access::Read);
        replies.extend(applied.replies);
        state = after(state, applied.write);
    }
    let folded = apply(&operations, None, context).unwrap();
    assert_eq!(
        (folded.replies, after(None, folded.write)),
        (replies, state)
    );
}
