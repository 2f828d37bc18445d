//! Converts between Lua values and Redis's requests and replies, by Redis's rules for RESP2.

use annulet_redis::script::format_number;
use annulet_redis::{Reason, Reply};
use bytes::Bytes;
use mlua::{IntoLua, Lua, Table, Value};

/// Why a script must end.
#[derive(Clone, Debug)]
pub(super) enum Abort {
    Memory,
    Time,
    Refused(Reply),
}

/// Copies values out of the virtual machine. There, a string or table can be used many times but is
/// stored once, so the copies have a limit of their own.
pub(super) struct Extractor {
    pub(super) bytes_left: usize,
}

impl Extractor {
    /// `None` if an argument is neither a string nor a number.
    pub(super) fn request(&mut self, arguments: &[Value]) -> Result<Option<Vec<Bytes>>, Abort> {
        let mut request = Vec::new();
        for argument in arguments {
            self.charge(size_of::<Bytes>())?;
            request.push(match argument {
                Value::String(text) => self.bytes(text)?,
                Value::Integer(number) => format_number(*number as f64).into(),
                Value::Number(number) => format_number(*number).into(),
                _ => return Ok(None),
            });
        }
        Ok(Some(request))
    }

    pub(super) fn reply(&mut self, value: &Value, depth: usize) -> Result<Reply, Abort> {
        self.charge(size_of::<Reply>())?;
        Ok(match value {
            Value::String(text) => Reply::Bulk(self.bytes(text)?),
            Value::Boolean(true) => Reply::Integer(1),
            Value::Integer(number) => Reply::Integer(truncate(*number as f64)),
            Value::Number(number) => Reply::Integer(truncate(*number)),
            Value::Table(table) => self.table(table, depth)?,
            _ => Reply::Null,
        })
    }

    fn table(&mut self, table: &Table, depth: usize) -> Result<Reply, Abort> {
        let field = |name: &str| table.raw_get::<Value>(name).map_err(|_| Abort::Memory);
        let refuse = |reason, why: &str| Err(Abort::Refused(Reply::refusal(reason, why)));
        if let Value::String(text) = field("err")? {
            return Ok(Reply::error(
                self.line(&text)?.trim_end_matches(['\r', '\n']),
            ));
        }
        if let Value::String(text) = field("ok")? {
            return Ok(Reply::CustomStatus(self.line(&text)?));
        }
        for name in RESP3_FIELDS {
            if !field(name)?.is_nil() {
                return refuse(
                    Reason::Command,
                    "Annulet does not support RESP3 types in scripts",
                );
            }
        }
        if depth == DEPTH_MAX {
            let why = format!("the script's reply has more than {DEPTH_MAX} levels of tables");
            return refuse(Reason::Limit, &why);
        }
        let items = table.sequence_values::<Value>();
        let items = items.map(|item| self.reply(&item.map_err(|_| Abort::Memory)?, depth + 1));
        Ok(Reply::Array(items.collect::<Result<_, _>>()?))
    }

    fn line(&mut self, text: &mlua::LuaString) -> Result<String, Abort> {
        let bytes = self.bytes(text)?;
        // An invalid byte becomes a replacement character of three.
        self.charge(2 * bytes.len())?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }

    fn bytes(&mut self, text: &mlua::LuaString) -> Result<Bytes, Abort> {
        let bytes = text.as_bytes();
        self.charge(bytes.len())?;
        Ok(Bytes::copy_from_slice(&bytes))
    }

    fn charge(&mut self, bytes: usize) -> Result<(), Abort> {
        self.bytes_left = self.bytes_left.checked_sub(bytes).ok_or(Abort::Memory)?;
        Ok(())
    }
}

/// The reply of a command, as the script sees it.
pub(super) struct InLua(pub(super) Reply);

impl IntoLua for InLua {
    fn into_lua(self, lua: &Lua) -> mlua::Result<Value> {
        let field = |name: &str, text: &str| lua.create_table_from([(name, text)]);
        let table = match self.0 {
            Reply::Integer(number) => return Ok(Value::Number(number as f64)),
            Reply::Bulk(bytes) => return lua.create_string(bytes).map(Value::String),
            Reply::Text(text) => return text.into_lua(lua),
            Reply::Null | Reply::NullArray => return Ok(Value::Boolean(false)),
            Reply::Status(text) => field("ok", text),
            Reply::CustomStatus(text) => field("ok", &text),
            Reply::Error(text) | Reply::Refusal(_, text) => field("err", &text),
            Reply::Array(items) | Reply::Set(items) => {
                lua.create_sequence_from(items.into_iter().map(Self))
            }
            Reply::Map(pairs) | Reply::Pairs(pairs) => {
                lua.create_sequence_from(pairs.into_iter().flat_map(|(a, b)| [Self(a), Self(b)]))
            }
        };
        table.map(Value::Table)
    }
}

/// A number outside the range becomes the lowest integer, as in Redis on x86-64.
fn truncate(number: f64) -> i64 {
    if number < i64::MAX as f64 {
        number as i64
    } else {
        i64::MIN
    }
}

const DEPTH_MAX: usize = 64;
const RESP3_FIELDS: [&str; 5] = ["double", "big_number", "verbatim_string", "map", "set"];
