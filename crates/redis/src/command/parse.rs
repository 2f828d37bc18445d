//! The arguments of each command. Error messages are Redis's, because clients match on them.

use super::{Combine, Command, Keyspace, Scan};
use crate::cursor::Cursor;
use crate::number::{self, Float};
use crate::operation::{Deadline, ExpireIf, HashOperation, Operation, Returns, Set};
use crate::operation::{NOT_A_FLOAT, NOT_AN_INTEGER, SetOperation, StringOperation, TimeFormat};
use crate::pattern::Pattern;
use crate::reply::{Reason, Reply, printable};
use bytes::Bytes;

type Result<T> = std::result::Result<T, Reply>;

pub(super) fn command(name: &str, args: &[Bytes]) -> Result<Command> {
    let each = |operation: Operation, combine| {
        let parts = args.iter().map(|key| (key.clone(), operation.clone()));
        Command::Keys(parts.collect(), combine)
    };
    Ok(match (name, args) {
        ("del" | "unlink", _) => each(Operation::Delete, Combine::Sum),
        ("exists" | "touch", _) => each(Operation::Exists, Combine::Sum),
        ("mget", _) => each(Operation::GetIfString, Combine::Array),
        ("mset", _) => {
            let parts = pairs(name, args)?.into_iter();
            let parts = parts.map(|(key, value)| (key, Operation::Set(plain(&value))));
            Command::Keys(parts.collect(), Combine::First)
        }
        ("msetnx", [key, .., value]) => {
            if pairs(name, args)?.iter().any(|(other, _)| other != key) {
                let why = "MSETNX supports one key, because commands are atomic per key";
                return Err(Reply::refusal(Reason::Keys, why));
            }
            Command::Key(
                key.clone(),
                operation("setnx", std::slice::from_ref(value))?,
            )
        }
        ("rename" | "renamenx", [from, to]) => Command::Keyspace(Keyspace::Rename {
            from: from.clone(),
            to: to.clone(),
            if_absent: name == "renamenx",
        }),
        ("scan", [cursor, options @ ..]) => {
            Command::Keyspace(Keyspace::Scan(scan(name, cursor, options)?.0))
        }
        ("keys", [pattern]) => Command::Keyspace(Keyspace::Keys(Pattern::parse(pattern)?)),
        ("dbsize", _) => Command::Keyspace(Keyspace::Size),
        ("flushdb", _) => flush(Keyspace::Flush, args)?,
        ("flushall", _) => flush(Keyspace::FlushAll, args)?,
        (_, [key, rest @ ..]) => Command::Key(key.clone(), operation(name, rest)?),
        (_, []) => return Err(Reply::wrong_arity(name)),
    })
}

fn operation(name: &str, args: &[Bytes]) -> Result<Operation> {
    Ok(match (name, args) {
        ("set", [value, options @ ..]) => Operation::Set(set(value, options)?),
        ("setex" | "psetex", [time, value]) => {
            let format = if name == "setex" { EX } else { PX };
            let deadline = Some(positive_deadline(name, format, time)?);
            Operation::Set(Set {
                deadline,
                ..plain(value)
            })
        }
        ("setnx", [value]) => Operation::Set(Set {
            if_exists: Some(false),
            returns: Returns::Count,
            ..plain(value)
        }),
        ("getset", [value]) => Operation::Set(Set {
            returns: Returns::OldValue,
            ..plain(value)
        }),
        ("type", _) => Operation::Type,
        ("persist", _) => Operation::Persist,
        ("ttl", _) => Operation::Ttl(EX),
        ("pttl", _) => Operation::Ttl(PX),
        ("expiretime", _) => Operation::Ttl(EXAT),
        ("pexpiretime", _) => Operation::Ttl(PXAT),
        ("expire", [time, options @ ..]) => expire(name, EX, time, options)?,
        ("pexpire", [time, options @ ..]) => expire(name, PX, time, options)?,
        ("expireat", [time, options @ ..]) => expire(name, EXAT, time, options)?,
        ("pexpireat", [time, options @ ..]) => expire(name, PXAT, time, options)?,
        _ if SET_COMMANDS.contains(&name) => Operation::Members(members(name, args)?),
        _ if name.starts_with('h') => Operation::Hash(hash(name, args)?),
        _ => Operation::String(string(name, args)?),
    })
}

fn string(name: &str, args: &[Bytes]) -> Result<StringOperation> {
    Ok(match (name, args) {
        ("get" | "getex", []) => StringOperation::Get,
        ("getex", [option]) if is(option, "persist") => StringOperation::GetExpire(None),
        ("getex", [option, time]) => {
            let format = time_format(option).ok_or_else(syntax_error)?;
            StringOperation::GetExpire(Some(positive_deadline(name, format, time)?))
        }
        ("getdel", _) => StringOperation::GetDelete,
        ("delifeq", [value]) => StringOperation::DeleteIfEqual(value.clone()),
        ("strlen", _) => StringOperation::Length,
        ("getrange" | "substr", [first, last]) => {
            StringOperation::GetRange(integer(first)?, integer(last)?)
        }
        ("setrange", [offset, part]) => {
            let offset = usize::try_from(integer(offset)?);
            let offset = offset.map_err(|_| Reply::error("ERR offset is out of range"))?;
            StringOperation::SetRange(offset, part.clone())
        }
        ("append", [part]) => StringOperation::Append(part.clone()),
        ("incr", _) => StringOperation::Increment(1),
        ("decr", _) => StringOperation::Increment(-1),
        ("incrby", [by]) => StringOperation::Increment(integer(by)?),
        ("decrby", [by]) => {
            let overflow = || Reply::error("ERR decrement would overflow");
            StringOperation::Increment(integer(by)?.checked_neg().ok_or_else(overflow)?)
        }
        ("incrbyfloat", [by]) => StringOperation::IncrementFloat(float(by)?),
        _ => return Err(syntax_error()),
    })
}

fn hash(name: &str, args: &[Bytes]) -> Result<HashOperation> {
    Ok(match (name, args) {
        ("hget", [field]) => HashOperation::Get(field.clone()),
        ("hmget", _) => HashOperation::GetMany(args.to_vec()),
        ("hgetall", _) => HashOperation::GetAll,
        ("hkeys", _) => HashOperation::Fields,
        ("hvals", _) => HashOperation::Values,
        ("hlen", _) => HashOperation::Length,
        ("hexists", [field]) => HashOperation::Exists(field.clone()),
        ("hstrlen", [field]) => HashOperation::ValueLength(field.clone()),
        ("hscan", [cursor, options @ ..]) => {
            let (Scan { pattern, .. }, with_values) = scan(name, cursor, options)?;
            HashOperation::Scan {
                pattern,
                with_values,
            }
        }
        ("hrandfield", _) => random_fields(args)?,
        ("hset" | "hmset", _) => HashOperation::Set {
            pairs: pairs(name, args)?,
            returns_count: name == "hset",
        },
        ("hsetnx", [field, value]) => HashOperation::SetIfAbsent(field.clone(), value.clone()),
        ("hdel", _) => HashOperation::Delete(args.to_vec()),
        ("hincrby", [field, by]) => HashOperation::Increment(field.clone(), integer(by)?),
        ("hincrbyfloat", [field, by]) => match float(by)? {
            by if by.is_finite() => HashOperation::IncrementFloat(field.clone(), by),
            _ => return Err(Reply::error("ERR value is NaN or Infinity")),
        },
        _ => return Err(syntax_error()),
    })
}

fn members(name: &str, args: &[Bytes]) -> Result<SetOperation> {
    Ok(match (name, args) {
        ("sismember", [member]) => SetOperation::Contains(member.clone()),
        ("smismember", _) => SetOperation::ContainsMany(args.to_vec()),
        ("smembers", _) => SetOperation::All,
        ("scard", _) => SetOperation::Length,
        ("sscan", [cursor, options @ ..]) => {
            SetOperation::Scan(scan(name, cursor, options)?.0.pattern)
        }
        ("srandmember", [] | [_]) => SetOperation::Random(random_count(args)?),
        ("sadd", _) => SetOperation::Add(args.to_vec()),
        ("srem", _) => SetOperation::Remove(args.to_vec()),
        ("spop", []) => SetOperation::Pop(None),
        ("spop", [count]) => match number::integer(count) {
            count @ Some(0..) => SetOperation::Pop(count),
            _ => return Err(Reply::error("ERR value is out of range, must be positive")),
        },
        _ => return Err(syntax_error()),
    })
}

fn random_count(args: &[Bytes]) -> Result<Option<i64>> {
    let count = args.first().map(|count| integer(count)).transpose()?;
    if count.is_some_and(|count| count < -REPEATED_FIELDS_MAX) {
        let why = format!("value is out of range: the lowest count is -{REPEATED_FIELDS_MAX}");
        return Err(Reply::refusal(Reason::Limit, why));
    }
    Ok(count)
}

fn random_fields(args: &[Bytes]) -> Result<HashOperation> {
    let count = random_count(args)?;
    let with_values = match args {
        [] | [_] => false,
        [_, option] if is(option, "withvalues") => true,
        _ => return Err(syntax_error()),
    };
    Ok(HashOperation::Random { count, with_values })
}

fn plain(value: &Bytes) -> Set {
    Set {
        value: value.clone(),
        ..Set::default()
    }
}

fn set(value: &Bytes, options: &[Bytes]) -> Result<Set> {
    let mut set = plain(value);
    let mut options = options.iter();
    let mut expiry = None;
    while let Some(option) = options.next() {
        if is(option, "nx") && set.if_exists != Some(true) {
            set.if_exists = Some(false);
        } else if is(option, "xx") && set.if_exists != Some(false) {
            set.if_exists = Some(true);
        } else if is(option, "get") {
            set.returns = Returns::OldValue;
        } else if is(option, "keepttl") && expiry.is_none() {
            set.keeps_ttl = true;
        } else if let Some((format, time)) = time_format(option).zip(options.next())
            && !set.keeps_ttl
            && expiry.is_none_or(|(earlier, _)| earlier == format)
        {
            expiry = Some((format, time));
        } else if is(option, "ifeq") {
            let why = "Annulet does not support SET with IFEQ: use a script, or WATCH";
            return Err(Reply::refusal(Reason::Command, why));
        } else {
            return Err(syntax_error());
        }
    }
    if let Some((format, time)) = expiry {
        set.deadline = Some(positive_deadline("set", format, time)?);
    }
    Ok(set)
}

fn expire(name: &str, format: TimeFormat, time: &[u8], options: &[Bytes]) -> Result<Operation> {
    let mut when = ExpireIf::default();
    for option in options {
        match &printable(option).to_ascii_lowercase()[..] {
            "nx" => when.persistent = true,
            "xx" => when.volatile = true,
            "gt" => when.later = true,
            "lt" => when.earlier = true,
            _ => {
                return Err(Reply::error(format!(
                    "ERR Unsupported option {}",
                    printable(option)
                )));
            }
        }
    }
    let conflict = if when.persistent && (when.volatile || when.later || when.earlier) {
        "NX and XX, GT or LT"
    } else if when.later && when.earlier {
        "GT and LT"
    } else {
        return Ok(Operation::Expire(
            deadline(name, format, integer(time)?)?,
            when,
        ));
    };
    let why = format!("ERR {conflict} options at the same time are not compatible");
    Err(Reply::error(why))
}

fn positive_deadline(name: &str, format: TimeFormat, time: &[u8]) -> Result<Deadline> {
    match integer(time)? {
        time @ 1.. => deadline(name, format, time),
        _ => Err(invalid_expiry(name)),
    }
}

fn deadline(name: &str, format: TimeFormat, time: i64) -> Result<Deadline> {
    match time.checked_mul(format.unit_ms.into()) {
        Some(ms) if !format.is_relative => Ok(Deadline::At(ms)),
        Some(ms) if ms <= TTL_MS_MAX => Ok(Deadline::After(ms)),
        _ => Err(invalid_expiry(name)),
    }
}

fn time_format(option: &[u8]) -> Option<TimeFormat> {
    let mut formats = [("ex", EX), ("px", PX), ("exat", EXAT), ("pxat", PXAT)].into_iter();
    formats.find_map(|(name, format)| is(option, name).then_some(format))
}

/// Also returns whether `HSCAN` includes the values.
fn scan(name: &str, cursor: &[u8], options: &[Bytes]) -> Result<(Scan, bool)> {
    let mut scan = Scan {
        cursor: Cursor::parse(cursor).ok_or_else(|| Reply::error("ERR invalid cursor"))?,
        pattern: Pattern::any(),
        count: SCAN_COUNT_DEFAULT,
        type_name: None,
    };
    let mut options = options.iter();
    let mut with_values = true;
    while let Some(option) = options.next() {
        if name == "hscan" && is(option, "novalues") {
            with_values = false;
            continue;
        }
        let value = options.next().ok_or_else(syntax_error)?;
        if is(option, "match") {
            scan.pattern = Pattern::parse(value)?;
        } else if is(option, "count")
            && let count @ 1.. = integer(value)?
        {
            scan.count = count.min(SCAN_COUNT_MAX) as u32;
        } else if name == "scan" && is(option, "type") {
            scan.type_name = Some(value.clone());
        } else {
            return Err(syntax_error());
        }
    }
    Ok((scan, with_values))
}

fn flush(command: Keyspace, options: &[Bytes]) -> Result<Command> {
    if options.len() > 1
        || !options
            .iter()
            .all(|mode| is(mode, "sync") || is(mode, "async"))
    {
        return Err(syntax_error());
    }
    Ok(Command::Keyspace(command))
}

fn pairs(name: &str, args: &[Bytes]) -> Result<Vec<(Bytes, Bytes)>> {
    let (pairs, []) = args.as_chunks() else {
        return Err(Reply::wrong_arity(name));
    };
    Ok(pairs.iter().map(|[a, b]| (a.clone(), b.clone())).collect())
}

fn is(argument: &[u8], keyword: &str) -> bool {
    argument.eq_ignore_ascii_case(keyword.as_bytes())
}

fn integer(text: &[u8]) -> Result<i64> {
    number::integer(text).ok_or_else(|| Reply::error(NOT_AN_INTEGER))
}

fn float(text: &[u8]) -> Result<Float> {
    if let [b'0', b'x' | b'X', ..] | [b'-' | b'+', b'0', b'x' | b'X', ..] = text {
        let why = "Annulet does not support hexadecimal numbers";
        return Err(Reply::refusal(Reason::Command, why));
    }
    Float::parse(text).ok_or_else(|| Reply::error(NOT_A_FLOAT))
}

fn syntax_error() -> Reply {
    Reply::error("ERR syntax error")
}

fn invalid_expiry(name: &str) -> Reply {
    Reply::error(format!("ERR invalid expire time in '{name}' command"))
}

const SET_COMMANDS: [&str; 9] = [
    "sadd",
    "scard",
    "sismember",
    "smembers",
    "smismember",
    "spop",
    "srandmember",
    "srem",
    "sscan",
];
const EX: TimeFormat = TimeFormat {
    unit_ms: 1_000,
    is_relative: true,
};
const PX: TimeFormat = TimeFormat { unit_ms: 1, ..EX };
const EXAT: TimeFormat = TimeFormat {
    is_relative: false,
    ..EX
};
const PXAT: TimeFormat = TimeFormat { unit_ms: 1, ..EXAT };
/// Adding the current time to this cannot overflow.
const TTL_MS_MAX: i64 = i64::MAX - (1 << 48);
/// Ten times Redis's default, because each page costs requests to several nodes.
const SCAN_COUNT_DEFAULT: u32 = 100;
const SCAN_COUNT_MAX: i64 = 1_000;
const REPEATED_FIELDS_MAX: i64 = 100_000;
