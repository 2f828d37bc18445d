//! The commands that a script sends.

use super::{Access, Key, Operation};
use crate::command::{self, Combine, Command};
use crate::script::{Call, Interpreter, Purpose};
use crate::{Reason, Reply, number, resp};
use bytes::Bytes;

impl Key {
    /// As in Redis, the writes before an ordinary error remain. A refusal undoes them, because the
    /// script would have continued in Redis.
    pub(super) fn run_script(&mut self, call: &Call, interpreter: &mut dyn Interpreter) -> Reply {
        let seed = self.next_seed();
        let before = self.clone();
        let mut command = |request: &[Bytes]| self.call(call, request).unwrap_or_else(|e| e);
        let reply = interpreter.run(call, seed, &mut command);
        if matches!(reply, Reply::Refusal(..)) {
            *self = before;
        }
        reply
    }

    fn call(&mut self, call: &Call, request: &[Bytes]) -> Result<Reply, Reply> {
        let missing = || Reply::error("ERR Please specify at least one argument for this call");
        let (name, arguments) = request.split_first().ok_or_else(missing)?;
        let Some(spec) = command::lookup(name) else {
            return self.call_without_key(call, name, arguments);
        };
        let command = Command::parse(request).map_err(|error| match error {
            Reply::Refusal(..) => error,
            _ => Reply::error("ERR Wrong number of args calling command from script"),
        })?;
        if spec.is_write && call.purpose == Purpose::Read {
            return Err(Reply::error(
                "ERR Write commands are not allowed from read-only scripts.",
            ));
        } else if spec.is_write {
            self.work_bytes += resp::arguments_bytes(request);
        }
        let (parts, combine) = match command {
            Command::Reply(reply) => return Ok(reply),
            Command::Key(key, operation) => (vec![(key, operation)], Combine::First),
            Command::Keys(parts, combine) => (parts, combine),
            Command::Keyspace(_) => return Err(other_key()),
        };
        let mut replies = Vec::with_capacity(parts.len());
        for (key, operation) in &parts {
            self.check_in_script(call, key, operation)?;
            replies.push(self.apply(operation)?);
        }
        let reply = combine.replies(replies);
        self.check_output(self.work_bytes.max(reply.size()))?;
        Ok(reply)
    }

    fn check_in_script(
        &self,
        call: &Call,
        key: &Bytes,
        operation: &Operation,
    ) -> Result<(), Reply> {
        if call.keys.first() != Some(key) {
            return Err(other_key());
        }
        if operation.access() == Access::Read {
            return Ok(());
        }
        let rules = self.context.rules;
        rules.check_modify()?;
        rules
            .strategy(key, std::slice::from_ref(operation))
            .map(drop)
    }

    fn call_without_key(
        &self,
        call: &Call,
        name: &[u8],
        arguments: &[Bytes],
    ) -> Result<Reply, Reply> {
        let now_ms = self.context.now_ms;
        match (command::name(name), arguments) {
            ("time", []) => {
                let parts = [now_ms / 1_000, now_ms % 1_000 * 1_000];
                Ok(Reply::Array(
                    parts.map(|part| Reply::bulk(part.to_string())).into(),
                ))
            }
            ("select", [number]) if number::integer(number) == Some(call.database.into()) => {
                Ok(Reply::OK)
            }
            ("select", [_]) => {
                let why = "a script cannot SELECT another database";
                Err(Reply::refusal(Reason::Database, why))
            }
            ("ping", []) => Ok(Reply::Status("PONG")),
            ("ping" | "echo", [message]) => Ok(Reply::Bulk(message.clone())),
            _ => Err(command::unknown(name, "it in a script")),
        }
    }
}

fn other_key() -> Reply {
    let why = "a script may use only the one key that it declares in KEYS";
    Reply::refusal(Reason::Keys, why)
}
