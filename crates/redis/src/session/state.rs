//! Decides what a command does, given the commands before it on the connection.

use super::local::{self, Local};
use super::{Host, Settings, Work, scripts};
use crate::resp::{Limits, Protocol};
use crate::{Command, Reason, Reply, number};
use bytes::Bytes;

pub(super) struct SessionState<W> {
    pub(super) id: u64,
    pub(super) protocol: Protocol,
    pub(super) is_authenticated: bool,
    pub(super) password: Option<Bytes>,
    pub(super) database: u32,
    pub(super) name: Bytes,
    transaction: Option<Transaction>,
    watched: Option<Watched<W>>,
}

pub(super) enum Action<W> {
    Reply(Reply),
    Run(Work<W>),
    Quit,
}

#[derive(Default)]
struct Transaction {
    commands: Vec<Command>,
    bytes: usize,
    is_aborted: bool,
}

/// A failed `WATCH` is recorded too. The client may have pipelined its transaction, which must not
/// run without the guard.
struct Watched<W> {
    /// The database and the key.
    key: (u32, Bytes),
    /// `None` until the key has been read.
    watch: Option<W>,
    has_other_keys: bool,
}

impl<W> SessionState<W> {
    pub(super) fn new(id: u64, settings: &Settings) -> Self {
        Self {
            id,
            protocol: Protocol::Resp2,
            is_authenticated: !settings.requires_password,
            password: None,
            database: 0,
            name: Bytes::new(),
            transaction: None,
            watched: None,
        }
    }

    pub(super) fn limits(&self, settings: &Settings) -> Limits {
        if !self.is_authenticated {
            return Limits::UNAUTHENTICATED;
        }
        let left = settings
            .request_bytes_max
            .saturating_sub(self.queued_bytes());
        Limits::authenticated(left.max(REQUEST_BYTES_MIN))
    }

    pub(super) fn queued_bytes(&self) -> usize {
        let watched = self
            .watched
            .as_ref()
            .map_or(0, |watched| watched.key.1.len());
        watched + self.transaction.as_ref().map_or(0, |open| open.bytes)
    }

    pub(super) fn handle(
        &mut self,
        arguments: &[Bytes],
        bytes: usize,
        host: &impl Host,
    ) -> Action<W> {
        let action = self.dispatch(arguments, bytes, host);
        action.unwrap_or_else(|error| self.refuse(error))
    }

    pub(super) fn handle_too_large(&mut self, settings: &Settings) -> Action<W> {
        self.refuse(too_large(settings))
    }

    pub(super) fn handle_watching(&mut self, watch: W) {
        if let Some(watched) = &mut self.watched {
            watched.watch = Some(watch);
        }
    }

    /// A refused command aborts the open transaction.
    fn refuse(&mut self, error: Reply) -> Action<W> {
        if let Some(open) = &mut self.transaction {
            *open = Transaction::default();
            open.is_aborted = true;
        }
        Action::Reply(error)
    }

    fn dispatch(
        &mut self,
        arguments: &[Bytes],
        bytes: usize,
        host: &impl Host,
    ) -> Result<Action<W>, Reply> {
        use Local::{Auth, Client, Hello, Quit, Reset, Select};
        let settings = host.settings();
        let local = local::parse(arguments)?;
        if !self.is_authenticated && !matches!(local, Some(Auth | Hello | Quit | Reset)) {
            return Err(Reply::error("NOAUTH Authentication required."));
        }
        let Some(local) = local else {
            return self.submit_data(Command::parse(arguments)?, bytes, settings);
        };
        let request = arguments;
        let arguments = &arguments[1..];
        let is_queuing = self.transaction.is_some();
        let reply = match local {
            Select if is_queuing => {
                // Some clients select their database again before each command.
                if number::integer(&arguments[0]) != Some(self.database.into()) {
                    let why = "a transaction cannot SELECT another database";
                    return Err(Reply::refusal(Reason::Database, why));
                }
                return self.submit(Command::Reply(Reply::OK), bytes, settings);
            }
            Local::Script => {
                let command = scripts::parse(request, self.database, host)?;
                return self.submit_data(command, bytes, settings);
            }
            Auth | Client | Hello if is_queuing => {
                return Err(Reply::error("ERR Command not allowed inside a transaction"));
            }
            Auth => self.auth(arguments, host)?,
            Client => self.client(arguments)?,
            Hello => self.hello(arguments, host)?,
            Select => self.select(&arguments[0], settings)?,
            Quit => return Ok(Action::Quit),
            Reset => {
                *self = Self::new(self.id, settings);
                Reply::Status("RESET")
            }
            Local::Multi if is_queuing => Reply::error("ERR MULTI calls can not be nested"),
            Local::Multi => {
                self.transaction = Some(Transaction::default());
                Reply::OK
            }
            Local::Exec => return self.exec(settings).map(Action::Run),
            Local::Watch if is_queuing => Reply::error("ERR WATCH inside MULTI is not allowed"),
            Local::Watch => return self.watch(arguments, settings),
            Local::Discard if !is_queuing => Reply::error("ERR DISCARD without MULTI"),
            Local::Unwatch if is_queuing => {
                return self.submit(Command::Reply(Reply::OK), bytes, settings);
            }
            Local::Discard | Local::Unwatch => {
                self.transaction = None;
                self.watched = None;
                Reply::OK
            }
            Local::Query(query) => {
                let reply = query(arguments, host);
                let bytes = bytes.max(reply.size());
                return self.submit(Command::Reply(reply), bytes, settings);
            }
        };
        Ok(Action::Reply(reply))
    }

    fn submit_data(
        &mut self,
        command: Command,
        bytes: usize,
        settings: &Settings,
    ) -> Result<Action<W>, Reply> {
        self.check_database(settings)?;
        if settings.read_only && command.is_write() {
            return Err(Reply::error(
                "NOPERM this gateway was started with --read-only",
            ));
        }
        self.submit(command, bytes, settings)
    }

    /// Runs a command, or queues it in the open transaction.
    fn submit(
        &mut self,
        command: Command,
        bytes: usize,
        settings: &Settings,
    ) -> Result<Action<W>, Reply> {
        let Some(open) = &mut self.transaction else {
            return Ok(match command {
                Command::Reply(reply) => Action::Reply(reply),
                command => Action::Run(Work::Command(command)),
            });
        };
        if open.commands.len() == QUEUED_MAX || open.bytes + bytes > settings.request_bytes_max {
            return Err(too_large(settings));
        }
        // Refused here, because phpredis 5 does not notice an error from `EXEC`.
        if let Some(Watched {
            key: (database, watched),
            ..
        }) = &self.watched
            && command
                .keys()
                .any(|key| (*database, watched) != (self.database, key))
        {
            return Err(Reply::unwatched_key());
        }
        if !open.is_aborted {
            open.commands.push(command);
            open.bytes += bytes;
        }
        Ok(Action::Reply(Reply::Status("QUEUED")))
    }

    fn exec(&mut self, settings: &Settings) -> Result<Work<W>, Reply> {
        let open = self.transaction.take();
        let open = open.ok_or_else(|| Reply::error("ERR EXEC without MULTI"))?;
        let abort = |why| Reply::error(format!("EXECABORT Transaction discarded because {why}."));
        let watch = match self.watched.take() {
            _ if open.is_aborted => return Err(abort("of previous errors")),
            Some(watched) if watched.watch.is_some() && !watched.has_other_keys => watched.watch,
            Some(_) => return Err(abort("a WATCH before it failed")),
            None => None,
        };
        self.check_database(settings)?;
        Ok(Work::Transaction(open.commands, watch))
    }

    fn watch(&mut self, keys: &[Bytes], settings: &Settings) -> Result<Action<W>, Reply> {
        self.check_database(settings)?;
        let key = (self.database, keys[0].clone());
        let watched = self.watched.get_or_insert_with(|| Watched {
            key: key.clone(),
            watch: None,
            has_other_keys: false,
        });
        let is_new = watched.key != key;
        let is_several = keys.iter().any(|one| *one != key.1);
        watched.has_other_keys |= is_new || is_several;
        if is_several || (is_new && watched.watch.is_some()) {
            return Err(Reply::refusal(
                Reason::Keys,
                "WATCH supports one key, because transactions are atomic per key",
            ));
        }
        watched.key = key;
        Ok(match watched.watch {
            Some(_) => Action::Reply(Reply::OK),
            None => Action::Run(Work::Watch(keys[0].clone())),
        })
    }

    pub(super) fn check_database(&self, settings: &Settings) -> Result<(), Reply> {
        if settings.databases.contains(&self.database) {
            return Ok(());
        }
        Err(Reply::refusal(
            Reason::Database,
            format!(
                "DB index is out of range: SELECT another, or give the gateway --db {}=BUCKET",
                self.database
            ),
        ))
    }
}

fn too_large(settings: &Settings) -> Reply {
    Reply::refusal(
        Reason::Limit,
        format!(
            "request too large: the limits are {} bytes per command or transaction, {} arguments \
         per command, and {QUEUED_MAX} commands per transaction",
            settings.request_bytes_max,
            Limits::ARGUMENTS_MAX,
        ),
    )
}

pub(super) const QUEUED_MAX: usize = 1 << 16;
/// `EXEC` and `DISCARD` must fit after a transaction of the maximum size.
const REQUEST_BYTES_MIN: usize = 1 << 10;
