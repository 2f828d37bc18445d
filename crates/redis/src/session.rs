//! A client's connection without its socket: bytes go in, and jobs and bytes come out.
//!
//! - `state`: authentication, the selected database and the open transaction
//! - `local`: the commands that need no cluster; `info`: those that describe the server
//! - `scripts`: `EVAL` and its relatives
//! - `window`: the order in which pipelined commands run

mod info;
mod local;
mod scripts;
mod state;
#[cfg(test)]
mod tests;
mod window;

pub(crate) use self::local::name as local_name;
use self::state::{Action, SessionState};
use self::window::{Origin, PipelineWindow};
use crate::resp::{self, Buffer, Parser, ProtocolError, Request};
use crate::script::Cache;
use crate::{Command, Reason, Reply, command};
use bytes::Bytes;
use std::collections::BTreeSet;
use std::sync::MutexGuard;
use std::time::Duration;

/// The process that serves a session.
pub trait Host {
    fn settings(&self) -> &Settings;
    fn accepts(&self, password: &[u8]) -> bool;
    /// Whether a database's writes take effect in the order of their commands.
    fn orders_writes(&self, database: u32) -> bool;
    fn status(&self) -> Status;
    /// `None` if scripts are turned off.
    fn scripts(&self) -> Option<MutexGuard<'_, Cache>>;
}

#[derive(Clone, Debug, Default)]
pub struct Settings {
    pub databases: BTreeSet<u32>,
    pub requires_password: bool,
    pub read_only: bool,
    /// Run one command of a connection at a time.
    pub serial: bool,
    /// The limit of one command, and of one transaction.
    pub request_bytes_max: usize,
    pub connections_max: usize,
    pub port: u16,
}

/// The figures of `INFO` and `TIME`.
#[derive(Clone, Debug, Default)]
pub struct Status {
    pub since_epoch: Duration,
    pub uptime: Duration,
    pub connections: u64,
    pub accepted: u64,
    pub commands: u64,
    /// The databases whose size is known.
    pub sizes: Vec<Size>,
}

/// An estimate of a database's size.
#[derive(Clone, Debug, Default)]
pub struct Size {
    pub database: u32,
    pub keys: u64,
    pub bytes: u64,
    pub bytes_max: Option<u64>,
    pub evicts: bool,
    /// The gateway may not ask for `keys` and `bytes`.
    pub is_hidden: bool,
}

/// Work for the cluster. `W` is the state of a watched key.
#[derive(Debug)]
pub struct Job<W> {
    pub id: u64,
    pub database: u32,
    pub work: Work<W>,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Work<W> {
    Command(Command),
    Watch(Bytes),
    Transaction(Vec<Command>, Option<W>),
}

/// The result of a [`Job`]. `M` is the memory reservation for its reply.
pub enum Outcome<W, M> {
    Reply(Reply, M),
    Watching(W),
}

/// Replies that were encoded.
#[derive(Debug, Default)]
pub struct Counts {
    pub replies: u64,
    pub errors: u64,
    pub unknown_outcomes: u64,
    /// The command's name, the reason and the message of each refusal.
    pub refusals: Vec<(&'static str, Reason, String)>,
}

impl Counts {
    fn add(&mut self, command: &'static str, reply: &Reply) {
        self.replies += 1;
        self.errors += u64::from(matches!(reply, Reply::Error(_) | Reply::Refusal(..)));
        let is_unknown = matches!(reply, Reply::Error(text) if text.starts_with("UNKNOWN"));
        self.unknown_outcomes += u64::from(is_unknown);
        let replies = match reply {
            Reply::Array(replies) if command == "exec" => replies,
            reply => std::slice::from_ref(reply),
        };
        let refusals = replies.iter().filter_map(|reply| match reply {
            Reply::Refusal(reason, text) => Some((command, *reason, text.clone())),
            _ => None,
        });
        self.refusals.extend(refusals);
    }
}

pub struct Session<W, M> {
    input: Buffer,
    parser: Parser,
    state: SessionState<W>,
    window: PipelineWindow<W, M>,
    output: Buffer,
    /// The reservation and request size of the reply that filled the output. Until all output is
    /// sent, they stay charged and no command is admitted.
    draining: Option<(M, usize)>,
    is_closing: bool,
    counts: Counts,
}

impl<W, M: Default> Session<W, M> {
    pub fn new(id: u64, settings: &Settings) -> Self {
        Self {
            input: Buffer::default(),
            parser: Parser::default(),
            state: SessionState::new(id, settings),
            window: PipelineWindow::new(settings.serial),
            output: Buffer::default(),
            draining: None,
            is_closing: false,
            counts: Counts::default(),
        }
    }

    pub fn handle_input(&mut self, bytes: &[u8]) {
        if !self.is_closing {
            self.input.extend(bytes);
        }
    }

    /// Whether [`Self::admit`] may be called.
    pub fn can_admit(&self) -> bool {
        self.has_input() && self.draining.is_none() && self.window.is_open()
    }

    /// Parses at most one request from one chunk of input, and returns whether it was complete.
    /// An error closes the session.
    pub fn admit(&mut self, host: &impl Host) -> Result<bool, ProtocolError> {
        let mut rest = self.input.front();
        let settings = host.settings();
        let parsed = self.parser.parse(&mut rest, &self.state.limits(settings));
        let consumed = self.input.front().len() - rest.len();
        self.input.consume(consumed);
        let queued = self.state.queued_bytes();
        let (action, bytes, name) =
            match parsed.inspect_err(|error| self.close_with((*error).into()))? {
                None => return Ok(false),
                Some(Request::TooLarge) => (self.state.handle_too_large(settings), 0, "other"),
                Some(Request::Command(arguments)) => {
                    let bytes = resp::arguments_bytes(&arguments);
                    let action = self.state.handle(&arguments, bytes, host);
                    (action, bytes, command::name(&arguments[0]))
                }
            };
        // The charge for a transaction's commands moves to its `EXEC`.
        let bytes = (bytes + queued).saturating_sub(self.state.queued_bytes());
        let origin = Origin {
            name,
            protocol: self.state.protocol,
        };
        match action {
            Action::Reply(reply) => self.window.push_reply(reply, origin),
            Action::Run(work) => {
                let database = self.state.database;
                let is_write = matches!(&work, Work::Command(command) if command.is_write());
                let is_ordered = is_write && host.orders_writes(database);
                self.window
                    .push_job(work, database, is_ordered, bytes, origin);
            }
            Action::Quit => self.close_with(Reply::OK),
        }
        self.encode_replies();
        Ok(true)
    }

    /// A job that can start now.
    pub fn next_job(&mut self) -> Option<Job<W>> {
        self.window.next_job()
    }

    pub fn handle_outcome(&mut self, job: u64, outcome: Outcome<W, M>) {
        match outcome {
            Outcome::Reply(reply, memory) => self.window.finish(job, reply, memory),
            Outcome::Watching(watch) => {
                self.state.handle_watching(watch);
                self.window.finish(job, Reply::OK, M::default());
            }
        }
        self.encode_replies();
    }

    /// The next bytes to send, if any.
    pub fn output(&self) -> &[u8] {
        self.output.front()
    }

    pub fn handle_sent(&mut self, count: usize) {
        self.output.consume(count);
        if self.output.is_empty() {
            self.draining = None;
            self.encode_replies();
        }
    }

    /// Discards all further input. Commands that were admitted still run and are answered.
    pub fn close(&mut self) {
        (self.input, self.parser) = Default::default();
        self.is_closing = true;
    }

    /// Closes with a last reply.
    pub fn close_with(&mut self, reply: Reply) {
        if !self.is_closing {
            let name = "other";
            let protocol = self.state.protocol;
            self.window.push_reply(reply, Origin { name, protocol });
            self.encode_replies();
        }
        self.close();
    }

    /// Closes, and answers every unfinished command with `error`. The host must drop their jobs.
    pub fn cancel(&mut self, error: &Reply) {
        self.close();
        self.window.cancel(error);
        self.encode_replies();
    }

    pub fn is_closing(&self) -> bool {
        self.is_closing
    }

    /// Whether the session is closing and has nothing left to do.
    pub fn is_finished(&self) -> bool {
        self.is_closing && self.window.len() == 0 && self.output.is_empty()
    }

    pub fn is_authenticated(&self) -> bool {
        self.state.is_authenticated
    }

    /// The password that was accepted, so that the host can revoke it.
    pub fn password(&self) -> Option<&[u8]> {
        self.state.password.as_deref()
    }

    /// Whether there are bytes that have not been parsed.
    pub fn has_input(&self) -> bool {
        !self.input.is_empty()
    }

    pub fn has_incomplete_request(&self) -> bool {
        self.parser.is_incomplete()
    }

    /// The commands that were admitted, and whose replies are not in the output yet.
    pub fn commands_in_flight(&self) -> usize {
        self.window.len()
    }

    /// The id of the command whose reply is next.
    pub fn oldest_in_flight(&self) -> u64 {
        self.window.first
    }

    /// The memory for requests, from their arrival until their reply.
    pub fn held_bytes(&self) -> usize {
        let draining = self.draining.as_ref().map_or(0, |(_, bytes)| *bytes);
        let admitted = self.state.queued_bytes() + self.window.bytes() + draining;
        self.input.len() + self.parser.held_bytes() + admitted
    }

    /// The counts since the last call.
    pub fn take_counts(&mut self) -> Counts {
        std::mem::take(&mut self.counts)
    }

    fn encode_replies(&mut self) {
        while self.draining.is_none()
            && let Some(finished) = self.window.pop()
        {
            self.counts.add(finished.origin.name, &finished.reply);
            resp::encode(finished.reply, finished.origin.protocol, &mut self.output);
            if self.output.len() >= OUTPUT_BYTES_MAX {
                self.draining = Some((finished.memory, finished.bytes));
            }
        }
    }
}

/// The output can exceed this by one reply.
const OUTPUT_BYTES_MAX: usize = 32 << 10;
