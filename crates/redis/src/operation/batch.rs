//! Combines the commands and transactions that wait for one key into a single write.

use super::{Context, Key, Operation, Stored, Write};
use crate::Reply;
use crate::script::Interpreter;
use crate::value::Value;

/// The operations of one command or transaction on the key.
#[derive(Clone, Copy, Debug)]
pub struct Member<'a> {
    pub operations: &'a [Operation],
    /// After a `WATCH`: whether the stored key is still the one that was watched.
    pub watch_holds: Option<bool>,
}

/// The result of [`apply`].
#[derive(Debug, PartialEq, Eq)]
pub struct Applied {
    /// For each member that ran: a reply per operation, or one reply if the member was aborted. The
    /// first member always runs. Those without a result belong in the next batch.
    pub results: Vec<Result<Vec<Reply>, Reply>>,
    pub write: Option<Write>,
}

impl Applied {
    /// The memory that the replies take.
    pub fn reply_bytes(&self) -> usize {
        self.results
            .iter()
            .flatten()
            .flatten()
            .map(Reply::size)
            .sum()
    }
}

/// Applies the members in order. A member that is aborted changes nothing.
pub fn apply(
    members: &[Member<'_>],
    stored: Option<Stored>,
    context: Context,
    interpreter: &mut dyn Interpreter,
) -> Applied {
    let existed = stored.is_some();
    let mut key = Key {
        expires_at_ms: stored.as_ref().and_then(|stored| stored.expires_at_ms),
        value: stored.map(|stored| Value::decode(stored.value, context.seed)),
        is_written: false,
        is_touched: false,
        work_bytes: 0,
        context,
    };
    let mut results = Vec::with_capacity(members.len());
    let mut reply_bytes = 0;
    for member in members {
        let has_changed = existed && (key.is_written || key.is_touched);
        if member
            .watch_holds
            .is_some_and(|holds| !holds || has_changed)
        {
            results.push(Err(Reply::NullArray));
            continue;
        }
        let before = (!results.is_empty()).then(|| key.clone());
        match key.apply_member(member.operations, interpreter) {
            Ok((replies, bytes)) => {
                results.push(Ok(replies));
                reply_bytes += bytes;
            }
            Err(error) => {
                results.push(Err(error));
                let Some(before) = before else {
                    return Applied {
                        results,
                        write: None,
                    };
                };
                key = before;
            }
        }
        // If a later member deleted a new key, nothing would be written, and a `WATCH` of the
        // absent key would miss both changes.
        let is_created = !existed && key.value.is_some();
        let is_last = results.len() == members.len();
        if is_last || is_created || reply_bytes > REPLY_BYTES_MAX || interpreter.is_batch_due() {
            break;
        }
    }
    let write = key.into_write();
    Applied { results, write }
}

impl Key {
    /// Returns the replies and their size.
    fn apply_member(
        &mut self,
        operations: &[Operation],
        interpreter: &mut dyn Interpreter,
    ) -> Result<(Vec<Reply>, usize), Reply> {
        self.work_bytes = 0;
        let mut replies = Vec::with_capacity(operations.len());
        let mut bytes = 0;
        for operation in operations {
            let reply = match operation {
                Operation::Script(call) => self.run_script(call, interpreter),
                operation => self.apply(operation).unwrap_or_else(|error| error),
            };
            bytes += reply.size();
            self.check_output(self.work_bytes.max(bytes))?;
            replies.push(reply);
        }
        Ok((replies, bytes))
    }
}

/// A batch ends with the member whose replies reach this total.
const REPLY_BYTES_MAX: usize = 1 << 20;
