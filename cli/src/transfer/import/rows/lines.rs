//! Rows of JSON objects: one per line, the elements of an array, or the fields of a map.

mod values;

use self::values::{Container, Values};
use super::dumps::{self, Entry};
use super::source::{self, LineCounter, Source, Text};
use super::{Broken, Fields, Lifetime, NAME_THE_KEY, Position, Row, Shape, TOO_LONG};
use super::{find_name, list_names, prefixed};
use crate::output;
use crate::transfer::import::warnings::{Warning, Warnings};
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
    pub(super) note: Option<String>,
    pub(super) warnings: Warnings,
    /// The rows so far, while all their values resemble base64.
    encoded: Option<Warnings>,
}

impl JsonRows {
    pub(super) fn new(mut source: Source, shape: Shape) -> Result<Self, String> {
        if let Some(why) = source::why_not_text(&source.sample) {
            return Err(why.to_owned());
        }
        let is_exported = matches!(shape.fields, Fields::Exported);
        let etcd_start = dumps::etcd_entries_start(&source.sample).filter(|_| is_exported);
        let (values, note) = if shape.json.map {
            (Some(Values::of(Container::Map)), None)
        } else if let Some(start) = etcd_start {
            let mut values = Values::of(Container::InnerArray);
            values.skip(&mut source.text, start)?;
            (
                Some(values),
                Some("reading the file as an etcd dump".into()),
            )
        } else {
            let is_needed = values::is_needed_for(&source.sample);
            (is_needed.then(Values::default), None)
        };
        // An export has one record per line, and marks its own base64.
        let may_be_encoded = !shape.json.base64 && (values.is_some() || !is_exported);
        Ok(Self {
            values,
            text: source.text,
            bytes_read: source.bytes_read,
            shape,
            line: 0,
            note,
            warnings: Warnings::default(),
            encoded: may_be_encoded.then(Warnings::default),
        })
    }

    pub(super) fn next(&mut self) -> Option<Result<Row, Broken>> {
        let next = self.next_value();
        if next.is_none() {
            self.warnings
                .append(self.encoded.take().unwrap_or_default());
        }
        next
    }

    fn next_value(&mut self) -> Option<Result<Row, Broken>> {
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
        if self.shape.json.map {
            json = [b"{", &json[..], b"}"].concat();
        }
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

    fn row(&mut self, text: &[u8], position: Position) -> Result<Row, Broken> {
        let row = self.parse(text, position.clone());
        row.map_err(|why| {
            if dumps::is_dynamodb(text) {
                let why = format!("the row is from DynamoDB: {}", dumps::CONVERT_DYNAMODB);
                return Broken::at(position, why);
            }
            Broken::at(position, why)
        })
    }

    fn parse(&mut self, text: &[u8], position: Position) -> Result<Row, String> {
        if values::is_remark(text) {
            return Err("a comment or code fence is not JSON: delete the line".into());
        }
        let prefix = &self.shape.prefix;
        let row = |key: &[u8], value| Row {
            position: position.clone(),
            key: prefixed(prefix, key),
            value,
            lifetime: Lifetime::Unspecified,
        };
        let mut row = match &self.shape.fields {
            Fields::Exported if self.shape.json.map => {
                let (key, value) = map_entry(text)?;
                row(key.as_bytes(), value)
            }
            Fields::Exported => match record::read_json(text) {
                Ok(record) => record.into_row(position.clone(), prefix),
                Err(why) => {
                    let entry = Entry::parse(text).ok_or_else(|| {
                        format!("{why}; for other files, {NAME_THE_KEY}, or use --map")
                    })?;
                    if entry.has_lease() {
                        self.warnings.add(Warning::DroppedLease, position.clone());
                    }
                    return entry.decode().map(|(key, value)| row(&key, value));
                }
            },
            Fields::Named { key, value } => {
                let (key, value) = named(text, key, value.as_deref())?;
                row(key.as_bytes(), value)
            }
        };
        if self.shape.json.base64 {
            row.value = dumps::decode("value", &row.value)?;
        } else {
            self.check_encoding(text, &row);
        }
        Ok(row)
    }

    /// Notes a value that is stored as it is, but probably encoded.
    fn check_encoding(&mut self, text: &[u8], row: &Row) {
        let Some(encoded) = &mut self.encoded else {
            return;
        };
        let is_empty = matches!(&row.value[..], b"" | b"null");
        if !is_empty && dumps::decode("value", &row.value).is_ok() && Entry::parse(text).is_some() {
            self.warnings
                .add(Warning::UndecodedDump, row.position.clone());
        } else if !is_empty && dumps::resembles_base64(&row.value) {
            encoded.add(Warning::ResemblesBase64, row.position.clone());
        } else if !is_empty {
            self.encoded = None;
        }
    }
}

/// The key and the value of an object with one field.
fn map_entry(text: &[u8]) -> Result<(String, Bytes), String> {
    let Members(mut fields) = serde_json::from_slice(text)
        .map_err(|error| format!("not a field of an object: {}", record::json_error(&error)))?;
    let (key, json) = fields
        .pop()
        .filter(|(key, _)| !key.is_empty())
        .ok_or("the key is empty")?;
    let value = value_of(&key, json.get())?;
    Ok((key, value))
}

/// The content of a string, and otherwise the JSON itself.
fn value_of(name: &str, json: &str) -> Result<Bytes, String> {
    if json.starts_with('"') {
        return unquoted(name, json).map(Bytes::from);
    }
    Ok(Bytes::copy_from_slice(json.as_bytes()))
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
    Ok((found, value_of(name, field(name)?)?))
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
