//! The commands that a connection answers without the cluster.

use super::state::SessionState;
use super::{Host, Settings, info};
use crate::reply::printable;
use crate::resp::Protocol;
use crate::{Reply, number};
use bytes::Bytes;

#[derive(Clone, Copy)]
pub(super) enum Local {
    Auth,
    Client,
    Discard,
    Exec,
    Hello,
    Multi,
    Quit,
    Reset,
    /// `EVAL` and its relatives, which become data commands.
    Script,
    Select,
    Unwatch,
    Watch,
    /// A command that does not use the state of the connection.
    Query(fn(&[Bytes], &dyn Host) -> Reply),
}

/// Names with their arities. An arity includes the name, and a negative one is a minimum.
pub(super) const COMMANDS: &[(&str, i32, Local)] = &[
    ("auth", -2, Local::Auth),
    ("client", -2, Local::Client),
    ("command", -1, Local::Query(info::command)),
    ("config", -2, Local::Query(info::config)),
    ("discard", 1, Local::Discard),
    ("echo", 2, Local::Query(ping)),
    ("eval", -3, Local::Script),
    ("eval_ro", -3, Local::Script),
    ("evalsha", -3, Local::Script),
    ("evalsha_ro", -3, Local::Script),
    ("exec", 1, Local::Exec),
    ("hello", -1, Local::Hello),
    ("info", -1, Local::Query(info::info)),
    ("multi", 1, Local::Multi),
    ("ping", -1, Local::Query(ping)),
    ("quit", -1, Local::Quit),
    ("reset", 1, Local::Reset),
    ("script", -2, Local::Script),
    ("select", 2, Local::Select),
    ("time", 1, Local::Query(info::time)),
    ("unwatch", 1, Local::Unwatch),
    ("watch", -2, Local::Watch),
];

pub(crate) fn name(given: &[u8]) -> Option<&'static str> {
    COMMANDS
        .iter()
        .map(|(name, ..)| *name)
        .find(|name| is(given, name))
}

/// `None` for any other command.
pub(super) fn parse(arguments: &[Bytes]) -> Result<Option<Local>, Reply> {
    let found = COMMANDS.iter().find(|(name, ..)| is(&arguments[0], name));
    let Some(&(name, arity, local)) = found else {
        return Ok(None);
    };
    let least = arity.unsigned_abs() as usize;
    let most = match local {
        _ if arity > 0 => least,
        Local::Query(_) => QUERY_ARGUMENTS_MAX,
        _ => usize::MAX,
    };
    if !(least..=most).contains(&arguments.len()) {
        return Err(Reply::wrong_arity(name));
    }
    Ok(Some(local))
}

impl<W> SessionState<W> {
    pub(super) fn auth(&mut self, arguments: &[Bytes], host: &impl Host) -> Result<Reply, Reply> {
        match arguments {
            [_] if !host.settings().requires_password => Err(Reply::error(
                "ERR AUTH <password> called without any password configured for the default user. \
                 Are you sure your configuration is correct?",
            )),
            [password] => self.log_in(USER, password, host),
            [user, password] => self.log_in(user, password, host),
            _ => Err(Reply::error("ERR syntax error")),
        }
    }

    pub(super) fn hello(
        &mut self,
        mut arguments: &[Bytes],
        host: &impl Host,
    ) -> Result<Reply, Reply> {
        let protocol = match arguments
            .split_off_first()
            .map(|text| number::integer(text))
        {
            None => self.protocol,
            Some(Some(2)) => Protocol::Resp2,
            Some(Some(3)) => Protocol::Resp3,
            Some(Some(_)) => return Err(Reply::error("NOPROTO unsupported protocol version")),
            Some(None) => {
                let why = "ERR Protocol version is not an integer or out of range";
                return Err(Reply::error(why));
            }
        };
        let mut login = None;
        let mut name = self.name.clone();
        while let Some(option) = arguments.split_off_first() {
            match arguments {
                [user, password, rest @ ..] if is(option, "auth") => {
                    login = Some((user, password));
                    arguments = rest;
                }
                [given, rest @ ..] if is(option, "setname") => {
                    (name, arguments) = (client_name(given)?, rest);
                }
                _ => {
                    let why = format!("ERR Syntax error in HELLO option '{}'", printable(option));
                    return Err(Reply::error(why));
                }
            }
        }
        if let Some((user, password)) = login {
            self.log_in(user, password, host)?;
        }
        if !self.is_authenticated {
            return Err(Reply::error(
                "NOAUTH HELLO must be called with the client already authenticated, or with the \
                 option AUTH <user> <pass>",
            ));
        }
        self.protocol = protocol;
        self.name = name;
        Ok(info::hello(self.id, protocol))
    }

    /// A database that is not served is selected all the same. A client that ignores the error
    /// would otherwise write to, or flush, the previous one.
    pub(super) fn select(&mut self, index: &[u8], settings: &Settings) -> Result<Reply, Reply> {
        let invalid = || Reply::error("ERR value is not an integer or out of range");
        let index = u32::try_from(number::integer(index).ok_or_else(invalid)?);
        self.database = index.map_err(|_| Reply::error("ERR DB index is out of range"))?;
        self.check_database(settings)?;
        Ok(Reply::OK)
    }

    pub(super) fn client(&mut self, arguments: &[Bytes]) -> Result<Reply, Reply> {
        let subcommand = printable(&arguments[0]).to_ascii_lowercase();
        Ok(match (subcommand.as_str(), &arguments[1..]) {
            ("id", []) => Reply::Integer(self.id as i64),
            ("getname", []) if self.name.is_empty() => Reply::Null,
            ("getname", []) => Reply::Bulk(self.name.clone()),
            ("setname", [name]) => {
                self.name = client_name(name)?;
                Reply::OK
            }
            ("setinfo", [_, _]) => Reply::OK,
            ("info", []) => {
                let id = self.id;
                let database = self.database;
                let protocol = self.protocol as u8;
                let name = String::from_utf8_lossy(&self.name);
                Reply::Text(format!(
                    "id={id} name={name} db={database} resp={protocol}\n"
                ))
            }
            ("id" | "getname" | "setname" | "setinfo" | "info", _) => {
                Reply::wrong_arity(&format!("client|{subcommand}"))
            }
            _ => unknown_subcommand(
                &arguments[0],
                "CLIENT ID, GETNAME, SETNAME, SETINFO and INFO",
            ),
        })
    }

    fn log_in(&mut self, user: &[u8], password: &Bytes, host: &impl Host) -> Result<Reply, Reply> {
        let is_required = host.settings().requires_password;
        if user != USER || (is_required && !host.accepts(password)) {
            let why = "WRONGPASS invalid username-password pair or user is disabled.";
            return Err(Reply::error(why));
        }
        self.password = is_required.then(|| password.clone());
        self.is_authenticated = true;
        Ok(Reply::OK)
    }
}

/// Clients that probe for a feature recognise the first words.
pub(super) fn unknown_subcommand(given: &[u8], offered: &str) -> Reply {
    let given = printable(given);
    Reply::error(format!(
        "ERR unknown subcommand '{given}'. Annulet offers only {offered}."
    ))
}

pub(super) fn is(argument: &[u8], word: &str) -> bool {
    argument.eq_ignore_ascii_case(word.as_bytes())
}

fn ping(arguments: &[Bytes], _: &dyn Host) -> Reply {
    match arguments {
        [] => Reply::Status("PONG"),
        [message] => Reply::Bulk(message.clone()),
        _ => Reply::wrong_arity("ping"),
    }
}

fn client_name(name: &Bytes) -> Result<Bytes, Reply> {
    if name.len() <= NAME_BYTES_MAX && name.iter().all(u8::is_ascii_graphic) {
        return Ok(name.clone());
    }
    Err(Reply::error(format!(
        "ERR Client names cannot contain spaces, newlines or special characters, or exceed \
         {NAME_BYTES_MAX} bytes."
    )))
}

const USER: &[u8] = b"default";
const NAME_BYTES_MAX: usize = 1024;
/// Bounds the reply of `COMMAND INFO` and the work of `CONFIG GET`.
const QUERY_ARGUMENTS_MAX: usize = 64;
