use super::*;
use crate::command::COMMANDS;

pub(crate) const STRONG: Rules = Rules {
    consistency: Consistency::Strong,
    key_bytes_max: 4,
    value_bytes_max: 8,
};
const LWW: Rules = Rules {
    consistency: Consistency::Lww,
    ..STRONG
};

fn parse(line: &str) -> Result<Command, Reply> {
    Command::parse(&Vec::from_iter(
        line.split(' ').map(|word| word.to_owned().into()),
    ))
}

fn commands(script: &str) -> Vec<Command> {
    script
        .split("; ")
        .map(|line| parse(line).unwrap())
        .collect()
}

pub(crate) fn batch(script: &str) -> Batch {
    match STRONG.steps(commands(script)).unwrap().remove(0) {
        Step::Batch(batch) => batch,
        other => panic!("{other:?}"),
    }
}

#[test]
fn each_group_gets_the_cheapest_safe_strategy() {
    let head = "Read { needs_value: false";
    let get = "Read { needs_value: true";
    for (script, strong, lww) in [
        ("GET k", get, get),
        ("EXISTS k; TTL k", head, head),
        ("SET k v EX 1", "Put(", "Put("),
        ("MSET k 1 j 2; EXPIRE k 9; INCR k", "Overwrite", "Overwrite"),
        ("DEL k", "Remove", head),
        ("DEL k; HSET k f v", "Update", get),
        ("EXPIRE k 9", "Touch", head),
        ("EXPIRE k 9 NX", "Update", head),
        ("GETEX k EX 9", "Update", get),
        ("SET k v NX PX 9", "PutIfAbsent", "Err"),
        ("SET k v NX GET", "Update", "Err"),
        ("SET k v KEEPTTL", "Update", "Err"),
        ("DECR k", "Increment(-1)", "Err"),
        ("INCR k; DEL k", "Update", "Err"),
        ("GET ", "Absent", "Absent"),
        ("DEL toolong", "Absent", "Absent"),
    ] {
        let (key, operations) = &batch(script).groups[0];
        for (rules, expected) in [(STRONG, strong), (LWW, lww)] {
            let strategy = format!("{:?}", rules.strategy(key, operations));
            assert!(strategy.contains(expected), "{script}: {strategy}");
        }
    }
}

#[test]
fn one_refused_command_refuses_the_whole_transaction() {
    for last in [
        "INCR k",
        "RENAME a b",
        "SET  v",
        "MSET b 1 toolong 2",
        "SET k 123456789",
    ] {
        let script = format!("SET a 1; DBSIZE; {last}");
        assert!(LWW.steps(commands(&script)).is_err(), "{last}");
    }
}

#[test]
fn replies_return_to_their_commands() {
    let numbers = |numbers: &[i64]| Vec::from_iter(numbers.iter().copied().map(Reply::Integer));
    let batch = batch("DEL a b a; FUNCTION FLUSH; MGET b a");
    let replies = batch.assemble(vec![numbers(&[1, 0, 7]), numbers(&[1, 8])]);
    assert_eq!(
        replies,
        [Reply::Integer(2), Reply::OK, Reply::Array(numbers(&[8, 7]))]
    );
}

#[test]
fn a_transaction_writes_its_keys_in_the_order_of_their_last_values() {
    for (script, expected) in [
        ("SET a 1; SET b 1; EXPIRE a 9; GET a", "a b"),
        ("DEL b; SET a 1; SET b 1", "a b"),
        ("MSET a 1 b 1; EXPIRE a 9; EXPIRE b 9; INCR c", "ab c"),
        ("GET a; TTL b; DEL c; GET d; EXPIRE e 9", "ab c d e"),
    ] {
        let batch = batch(script);
        let key = |at: &usize| char::from(batch.groups[*at].0[0]);
        let rounds = batch.rounds().into_iter();
        let rounds = Vec::from_iter(rounds.map(|round| String::from_iter(round.iter().map(key))));
        assert_eq!(rounds.join(" "), expected, "{script}");
    }
}

#[test]
fn the_command_table_agrees_with_the_parser() {
    for spec in COMMANDS {
        let arguments = match spec.name {
            "getex" => " 1 PERSIST".to_owned(),
            _ => " 1".repeat(spec.arity.unsigned_abs() as usize - 1),
        };
        let command = parse(&(spec.name.to_uppercase() + &arguments)).unwrap();
        assert!(!matches!(command, Command::Reply(_)), "{spec:?}");
        assert_eq!(command.is_write(), spec.is_write, "{spec:?}");
        assert_eq!(command.is_barrier(), spec.keys.0 == 0, "{spec:?}");
    }
}

#[test]
fn unsupported_commands_name_their_feature() {
    for (name, feature) in [
        ("FCALL", "Lua functions"),
        ("zadd", "sorted sets"),
        ("copy", "it"),
    ] {
        let why = format!("unknown command '{name}': Annulet does not support {feature}");
        assert_eq!(parse(name), Err(Reply::refusal(Reason::Command, why)));
    }
}
