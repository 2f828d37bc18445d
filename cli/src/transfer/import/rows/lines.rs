//! Rows of JSON objects: one per line, or the elements of an array.

mod values;

use self::values::Values;
use super::source::{self, LineCounter, Source, Text};
use super::{Broken, Fields, Lifetime, NAME_THE_KEY, Position, Row, Shape, TOO_LONG};
use super::{find_name, list_names, prefixed};
use crate::output;
use crate::transfer::record::{self, ROW_BYTES_MAX};
use bytes::Bytes;
use serde::de::{Deserialize, Deserializer, IgnoredAny, MapAccess, Visitor};
use serde_json::value::RawValue;
use std::fmt;
use std::io::{BufRead, Read};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

pub(in crate::transfer::import) struct JsonRows {
    text: Text,
    /// `None`: each line is a row.
    values: Option<Values>,
    shape: Shape,
    line: u64,
    pub(super) bytes_read: Arc<AtomicU64>,
}

impl JsonRows {
    pub(super) fn new(source: Source, shape: Shape) -> Result<Self, String> {
        if let Some(why) = source::why_not_text(&source.sample) {
            return Err(why.to_owned());
        }
        Ok(Self {
            values: values::is_needed_for(&source.sample).then(Values::default),
            text: source.text,
            bytes_read: source.bytes_read,
            shape,
            line: 0,
        })
    }

    pub(super) fn next(&mut self) -> Option<Result<Row, Broken>> {
        let Some(values) = &mut self.values else {
            return self.next_line();
        };
        let mut json = Vec::new();
        self.line = match values.read(&mut self.text, &mut json) {
            Ok(line) => line?,
            Err(broken) => return Some(Err(broken)),
        };
        let mut lines = LineCounter::default();
        for byte in json.trim_ascii_end() {
            lines.advance(*byte, false);
        }
        let position = Position::lines(self.line, self.line + lines.line() - 1);
        // Removing spaces could make invalid JSON valid.
        if serde_json::from_slice::<IgnoredAny>(&json).is_ok() {
            values::compact(&mut json);
        }
        Some(self.row(&json, position))
    }

    fn next_line(&mut self) -> Option<Result<Row, Broken>> {
        loop {
            let mut text = Vec::new();
            self.line += 1;
            let mut limited = (&mut self.text).take(ROW_BYTES_MAX);
            match limited.read_until(b'\n', &mut text) {
                Ok(0) => return None,
                Ok(_) if text.len() as u64 == ROW_BYTES_MAX && !text.ends_with(b"\n") => {
                    return Some(Err(match self.text.skip_until(b'\n') {
                        Ok(_) => Broken::row(self.line, TOO_LONG),
                        Err(error) => Broken::rest(self.line, error.to_string()),
                    }));
                }
                Ok(_) if text.trim_ascii().is_empty() => {}
                Ok(_) => return Some(self.row(text.trim_ascii(), Position::Line(self.line))),
                Err(error) => return Some(Err(Broken::rest(self.line, error.to_string()))),
            }
        }
    }

    fn row(&self, text: &[u8], position: Position) -> Result<Row, Broken> {
        let broken = |why: String| Broken::at(position.clone(), why);
        if values::is_remark(text) {
            return Err(broken(
                "a comment or code fence is not JSON: delete the line".into(),
            ));
        }
        let prefix = &self.shape.prefix;
        let (key, value) = match &self.shape.fields {
            Fields::Exported => {
                let record = record::read_json(text)
                    .map_err(|why| broken(format!("{why}; for other files, {NAME_THE_KEY}")))?;
                return Ok(record.into_row(position, prefix));
            }
            Fields::Named { key, value } => named(text, key, value.as_deref()).map_err(broken)?,
        };
        Ok(Row {
            position,
            key: prefixed(prefix, key.as_bytes()),
            value,
            lifetime: Lifetime::Unspecified,
        })
    }
}

/// Extracts the key and the value from the named fields. Numbers are kept as text, because parsing
/// could round long ones and merge two keys.
fn named(text: &[u8], key: &str, value: Option<&str>) -> Result<(String, Bytes), String> {
    let Members(fields) = serde_json::from_slice(text)
        .map_err(|error| format!("not a JSON object: {}", record::json_error(&error)))?;
    let field = |name: &str| field(&fields, name);
    let found = match field(key)? {
        string if string.starts_with('"') => unquoted(key, string)?,
        number if number.starts_with(|c: char| c == '-' || c.is_ascii_digit()) => number.to_owned(),
        _ => return Err(format!("field {key} is not a string or a number")),
    };
    if found.is_empty() {
        return Err(format!("field {key} is empty"));
    }
    let Some(name) = value else {
        return Ok((found, Bytes::copy_from_slice(text)));
    };
    let value = match field(name)? {
        string if string.starts_with('"') => Bytes::from(unquoted(name, string)?),
        json => Bytes::copy_from_slice(json.as_bytes()),
    };
    Ok((found, value))
}

fn field<'a>(fields: &[(String, &'a RawValue)], name: &str) -> Result<&'a str, String> {
    let names = || fields.iter().map(|(name, _)| name.as_str());
    let found = find_name(names(), name).map_err(|why| format!("two fields are {why}"))?;
    if let Some(at) = found {
        return Ok(fields[at].1.get());
    }
    let holds_rows = |json: &RawValue| {
        let elements = json.get().strip_prefix('[');
        elements.is_some_and(|elements| elements.trim_start().starts_with('{'))
    };
    let missing = format!(
        "field {name} is missing; the fields are: {}",
        list_names(names())
    );
    Err(match fields.iter().find(|(_, json)| holds_rows(json)) {
        Some((array, _)) => format!(
            "{missing}; if the rows are in {}, save that array as a file of its own",
            output::brief(array.as_bytes())
        ),
        None => missing,
    })
}

/// Decodes a JSON string. `name` is the field's name, for errors.
fn unquoted(name: &str, string: &str) -> Result<String, String> {
    serde_json::from_str(string)
        .map_err(|error| format!("field {name}: {}", record::json_error(&error)))
}

/// The fields of an object, including repeated ones. A map would hide that two rows have merged.
struct Members<'a>(Vec<(String, &'a RawValue)>);

impl<'a> Deserialize<'a> for Members<'a> {
    fn deserialize<D: Deserializer<'a>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Self(Vec::new()))
    }
}

impl<'a> Visitor<'a> for Members<'a> {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<M: MapAccess<'a>>(mut self, mut map: M) -> Result<Self, M::Error> {
        while let Some(member) = map.next_entry()? {
            self.0.push(member);
        }
        Ok(self)
    }
}
