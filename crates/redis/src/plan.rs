//! Turns commands into native calls.
//!
//! A transaction's operations are grouped by key, and each group becomes at most one write. `MSET`
//! followed by `EXPIRE` therefore never leaves a value without its expiry time.

use crate::command::{Combine, Command, Keyspace};
use crate::operation::{Access, Deadline, ExpireIf, Operation, Returns, Set};
use crate::operation::{StringOperation, check_length};
use crate::{Reason, Reply};
use bytes::Bytes;
use std::collections::BTreeMap;

/// What a database guarantees.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Consistency {
    Strong,
    /// Refuses read-modify-write commands.
    Lww,
    /// An `lww` bucket that runs them without atomicity.
    Approximate,
}

/// The properties of a database that decide which commands it accepts.
#[derive(Clone, Copy, Debug)]
pub struct Rules {
    pub consistency: Consistency,
    pub key_bytes_max: usize,
    pub value_bytes_max: usize,
}

/// The cheapest way to run one key's operations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Strategy<'a> {
    /// The key cannot exist, so no call is needed.
    Absent,
    /// A put of a single `SET`.
    Put(&'a Set),
    /// A write without a read, because the first operation replaces the key.
    Overwrite,
    /// A read, then an unconditional write if anything has changed.
    Read {
        needs_value: bool,
    },
    /// The same in the key's queue, which only this gateway observes.
    Approximate,
    /// A compare-and-set loop. This and the following need a strong bucket.
    Update,
    PutIfAbsent(&'a Set),
    Remove,
    Touch(Deadline),
    Increment(i64),
}

impl Rules {
    /// # Errors
    /// The database refuses the operations.
    pub fn strategy<'a>(
        &self,
        key: &[u8],
        operations: &'a [Operation],
    ) -> Result<Strategy<'a>, Reply> {
        let mut accesses = operations.iter().map(|operation| match operation {
            // It is refused only if it tries to write.
            Operation::Script(_) if self.consistency == Consistency::Lww => Access::Read,
            operation => operation.access(),
        });
        for operation in operations {
            if let Operation::Set(set) = operation {
                self.check_key(key)?;
                check_length(set.value.len(), self.value_bytes_max)?;
            } else if operation.access() == Access::Modify
                && !matches!(operation, Operation::Script(_))
            {
                self.check_key(key)?;
            }
        }
        let needs_value = operations.iter().any(Operation::needs_value);
        Ok(match operations {
            _ if self.check_key(key).is_err() => Strategy::Absent,
            [Operation::Set(set)] if set.is_plain() => Strategy::Put(set),
            [Operation::Set(set), ..] if set.is_plain() => Strategy::Overwrite,
            _ if accesses.clone().all(|access| access == Access::Read) => {
                Strategy::Read { needs_value }
            }
            _ if self.consistency == Consistency::Strong => strong_write(operations),
            // Operations after an overwrite do not depend on the stored value.
            _ => match accesses.find(|a| matches!(a, Access::Overwrite | Access::Modify)) {
                Some(Access::Modify) => self.check_modify().map(|()| Strategy::Approximate)?,
                _ => Strategy::Read { needs_value },
            },
        })
    }

    /// Whether operations wait in their key's queue, to be combined with the others there.
    pub fn is_queued(&self, strategy: Strategy<'_>, has_queue: impl FnOnce() -> bool) -> bool {
        let is_strong = self.consistency == Consistency::Strong;
        match strategy {
            Strategy::Absent | Strategy::Read { .. } => false,
            // These never conflict with each other, but would make a batch start again.
            Strategy::Put(_) | Strategy::Increment(_) => is_strong && has_queue(),
            Strategy::Overwrite => is_strong,
            Strategy::Approximate
            | Strategy::Update
            | Strategy::PutIfAbsent(_)
            | Strategy::Remove
            | Strategy::Touch(_) => true,
        }
    }

    /// The strategy for several members of a key's queue.
    pub fn batch_strategy(&self) -> Strategy<'static> {
        match self.consistency {
            Consistency::Strong => Strategy::Update,
            Consistency::Lww | Consistency::Approximate => Strategy::Approximate,
        }
    }

    /// Splits commands into steps that run in order.
    ///
    /// # Errors
    /// The database refuses one of the commands, so none of them may run.
    pub fn steps(&self, commands: Vec<Command>) -> Result<Vec<Step>, Reply> {
        let mut steps = Vec::new();
        let mut batch = Batch::default();
        for command in commands {
            match command {
                Command::Reply(reply) => batch.outputs.push(Output::Known(reply)),
                Command::Key(key, operation) => batch.add([(key, operation)], Combine::First),
                Command::Keys(parts, combine) => batch.add(parts, combine),
                Command::Keyspace(command) => {
                    steps.push(Step::Batch(std::mem::take(&mut batch)));
                    steps.push(Step::Keyspace(command));
                }
            }
        }
        steps.push(Step::Batch(batch));
        for step in &steps {
            match step {
                Step::Batch(batch) => {
                    for (key, operations) in &batch.groups {
                        self.strategy(key, operations)?;
                    }
                }
                Step::Keyspace(Keyspace::Rename { from, to, .. }) => {
                    self.check_key(from)?;
                    self.check_key(to)?;
                    self.check_modify()?;
                }
                Step::Keyspace(_) => {}
            }
        }
        Ok(steps)
    }

    /// # Errors
    /// The cluster cannot store the key.
    pub fn check_key(&self, key: &[u8]) -> Result<(), Reply> {
        let length = key.len();
        let limit = self.key_bytes_max;
        if !(1..=limit).contains(&length) {
            let why = format!("the key is {length} bytes long: it must be 1 to {limit} bytes");
            return Err(Reply::refusal(Reason::Limit, why));
        }
        Ok(())
    }

    pub(crate) fn check_modify(&self) -> Result<(), Reply> {
        match self.consistency {
            Consistency::Strong | Consistency::Approximate => Ok(()),
            Consistency::Lww => Err(Reply::refusal(
                Reason::Mode,
                "this command cannot be atomic in an lww bucket: use a strong bucket, or \
                 accept lost updates with --db N=BUCKET,approximate",
            )),
        }
    }
}

fn strong_write(operations: &[Operation]) -> Strategy<'_> {
    match operations {
        [Operation::Delete] => Strategy::Remove,
        [Operation::Expire(deadline, when)] if *when == ExpireIf::default() => {
            Strategy::Touch(*deadline)
        }
        [Operation::String(StringOperation::Increment(by))] => Strategy::Increment(*by),
        // With an absolute time, the value might have expired already.
        [Operation::Set(set)]
            if set.if_exists == Some(false)
                && set.returns != Returns::OldValue
                && !matches!(set.deadline, Some(Deadline::At(_))) =>
        {
            Strategy::PutIfAbsent(set)
        }
        _ => Strategy::Update,
    }
}

#[derive(Debug)]
pub enum Step {
    Batch(Batch),
    Keyspace(Keyspace),
}

/// Consecutive commands, grouped by key.
#[derive(Debug, Default)]
pub struct Batch {
    pub groups: Vec<(Bytes, Vec<Operation>)>,
    group_of_key: BTreeMap<Bytes, usize>,
    /// For each group, the index of the command that decides when it runs: the last one that writes
    /// its value, or else its first one.
    turns: Vec<usize>,
    outputs: Vec<Output>,
}

/// The source of a command's reply.
#[derive(Debug)]
enum Output {
    Known(Reply),
    /// The next reply of each of these groups.
    Groups(Vec<usize>, Combine),
}

impl Batch {
    /// The indexes of the groups, in rounds that keep the order of the writes to different keys.
    /// The keys of one command share a round, and so do consecutive reads.
    pub fn rounds(&self) -> Vec<Vec<usize>> {
        let is_read = |at: usize| {
            self.groups[at]
                .1
                .iter()
                .all(|one| one.access() == Access::Read)
        };
        let mut order = Vec::from_iter(0..self.groups.len());
        order.sort_by_key(|at| self.turns[*at]);
        let reads = Vec::from_iter((0..order.len()).map(is_read));
        let rounds =
            order.chunk_by(|a, b| self.turns[*a] == self.turns[*b] || reads[*a] && reads[*b]);
        rounds.map(<[usize]>::to_vec).collect()
    }

    /// The reply to each command, given the replies of each group.
    pub fn assemble(self, replies: Vec<Vec<Reply>>) -> Vec<Reply> {
        let mut replies: Vec<_> = replies.into_iter().map(Vec::into_iter).collect();
        let reply = |output| match output {
            Output::Known(reply) => reply,
            Output::Groups(groups, combine) => {
                let parts = groups.iter().filter_map(|at| replies[*at].next());
                combine.replies(parts.collect())
            }
        };
        self.outputs.into_iter().map(reply).collect()
    }

    fn add(&mut self, parts: impl IntoIterator<Item = (Bytes, Operation)>, combine: Combine) {
        let mut groups = Vec::new();
        for (key, operation) in parts {
            let at = *self
                .group_of_key
                .entry(key.clone())
                .or_insert(self.groups.len());
            let turn = self.outputs.len();
            if let Some((_, operations)) = self.groups.get_mut(at) {
                if matches!(operation.access(), Access::Overwrite | Access::Modify) {
                    self.turns[at] = turn;
                }
                operations.push(operation);
            } else {
                self.groups.push((key, vec![operation]));
                self.turns.push(turn);
            }
            groups.push(at);
        }
        self.outputs.push(Output::Groups(groups, combine));
    }
}

#[cfg(test)]
pub(crate) mod tests;
