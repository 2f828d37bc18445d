//! The script commands. They use the cache as they arrive, so that a pipelined `EVALSHA` finds the
//! script of an earlier `EVAL`.

use super::Host;
use super::local::{is, unknown_subcommand};
use crate::operation::{NOT_AN_INTEGER, Operation};
use crate::script::{Cache, Call, Purpose, Script};
use crate::{Command, Reason, Reply, command, number};
use bytes::Bytes;
use std::sync::Arc;

/// # Errors
/// A refusal, which aborts a transaction. Other errors are the command's reply.
pub(super) fn parse(request: &[Bytes], database: u32, host: &impl Host) -> Result<Command, Reply> {
    let name = command::name(&request[0]);
    let arguments = &request[1..];
    let parsed = match (name, host.scripts().as_deref_mut()) {
        ("script", None) if is(&arguments[0], "flush") => Ok(Command::Reply(Reply::OK)),
        (_, None) => Err(command::unknown(
            &request[0],
            "Lua scripts with --no-redis-scripts",
        )),
        ("script", Some(cache)) => manage(arguments, database, cache),
        (_, Some(cache)) => eval(name, arguments, database, cache),
    };
    Command::deferring_errors(parsed)
}

fn eval(
    name: &str,
    arguments: &[Bytes],
    database: u32,
    cache: &mut Cache,
) -> Result<Command, Reply> {
    let [source, count, rest @ ..] = arguments else {
        return Err(Reply::wrong_arity(name));
    };
    let count = number::integer(count).ok_or_else(|| Reply::error(NOT_AN_INTEGER))?;
    let count = usize::try_from(count);
    let count = count.map_err(|_| Reply::error("ERR Number of keys can't be negative"))?;
    let (keys, arguments) = rest
        .split_at_checked(count)
        .ok_or_else(|| Reply::error("ERR Number of keys can't be greater than number of args"))?;
    if keys.iter().any(|key| *key != keys[0]) {
        let why = "a script may declare only one key, because scripts are atomic per key";
        return Err(Reply::refusal(Reason::Keys, why));
    }
    let script = if name.starts_with("evalsha") {
        let unknown = || Reply::error("NOSCRIPT No matching script. Please use EVAL.");
        cache.find(source).ok_or_else(unknown)?
    } else {
        cache.insert(source)?
    };
    let is_read_only = name.ends_with("_ro") || script.is_read_only;
    let purpose = if is_read_only {
        Purpose::Read
    } else {
        Purpose::Run
    };
    Ok(call(script, purpose, database, keys, arguments))
}

fn manage(arguments: &[Bytes], database: u32, cache: &mut Cache) -> Result<Command, Reply> {
    let mut known = ["exists", "flush", "kill", "load"].into_iter();
    let Some(subcommand) = known.find(|name| is(&arguments[0], name)) else {
        return Err(unknown_subcommand(
            &arguments[0],
            "SCRIPT EXISTS, FLUSH, KILL and LOAD",
        ));
    };
    Ok(Command::Reply(match (subcommand, &arguments[1..]) {
        ("load", [source]) => {
            return Ok(call(
                cache.insert(source)?,
                Purpose::Load,
                database,
                &[],
                &[],
            ));
        }
        ("exists", shas @ [_, ..]) => {
            let exists = |sha: &Bytes| Reply::Integer(cache.find(sha).is_some().into());
            Reply::Array(shas.iter().map(exists).collect())
        }
        ("flush", [mode]) if !is(mode, "sync") && !is(mode, "async") => {
            Reply::error("ERR SCRIPT FLUSH only support SYNC|ASYNC option")
        }
        ("flush", [] | [_]) => {
            *cache = Cache::default();
            Reply::OK
        }
        // The time limit ends every script.
        ("kill", []) => Reply::error("NOTBUSY No scripts in execution right now."),
        _ => Reply::wrong_arity(&format!("script|{subcommand}")),
    }))
}

/// A script without a key runs on the empty key, which cannot exist.
fn call(
    script: Arc<Script>,
    purpose: Purpose,
    database: u32,
    keys: &[Bytes],
    arguments: &[Bytes],
) -> Command {
    let call = Call {
        script,
        purpose,
        database,
        keys: keys.to_vec(),
        arguments: arguments.to_vec(),
    };
    let key = keys.first().cloned().unwrap_or_default();
    Command::Key(key, Operation::Script(Arc::new(call)))
}
