//! Rows of JSON objects: one per line, the elements of an array, or the fields of a map.

mod values;

use self::values::{Container, Values};
use super::dumps::{self, Dump, Entry};
use super::expiry::Field;
use super::source::{self, LineCounter, Source, Text};
use super::{Broken, Fields, Lifetime, NAME_THE_KEY, Position, Row, Shape, TOO_LONG};
use super::{find_name, list_names, prefixed};
use crate::output;
use crate::transfer::import::warnings::{Suspicion, Warning, Warnings};
use crate::transfer::record::{self, ROW_BYTES_MAX};
use bytes::Bytes;
use serde::de::{Deserialize, Deserializer, IgnoredAny, MapAccess, Visitor};
use serde_json::value::RawValue;
use std::borrow::Cow;
use std::fmt;
use std::io::{BufRead, Read};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

pub(in crate::transfer::import) struct JsonRows {
    text: Text,
    /// `None`: each line is a row.
    values: Option<Values>,
    pub(super) shape: Shape,
    line: u64,
    pub(super) bytes_read: Arc<AtomicU64>,
    pub(super) note: Option<String>,
    pub(super) warnings: Warnings,
    /// The rows so far, while all their values resemble base64.
    encoded: Suspicion,
    dump: Dump,
    /// The names of the expiry flags that no row has had so far. `None` before the first row.
    unseen: Option<Vec<String>>,
}

impl JsonRows {
    pub(super) fn new(source: Source, shape: Shape) -> Result<Self, String> {
        let Source { sample, .. } = &source;
        if let Some(why) = source::why_not_text(sample) {
            return Err(why.to_owned());
        }
        let is_exported = matches!(shape.fields, Fields::Exported);
        let mut dump = Dump::of(values::first_rows(sample));
        dump.allows_leases = shape.has_ttl || shape.expiry.allow_no_expiry;
        let (values, store) = if shape.json.map {
            (Some(Values::of(Container::Map)), None)
        } else if is_exported && dumps::is_etcd(sample) {
            (Some(Values::of(Container::Pages)), Some("an etcd"))
        } else {
            let values = values::is_needed_for(sample).then(Values::default);
            (
                values,
                (is_exported && dump.is_consul()).then_some("a Consul"),
            )
        };
        let mut encoded = Suspicion::default();
        // An export has one record per line, and marks its own base64.
        if shape.json.base64 || values.is_none() && is_exported {
            encoded.dismiss();
        }
        Ok(Self {
            values,
            text: source.text,
            bytes_read: source.bytes_read,
            unseen: None,
            shape,
            line: 0,
            note: store.map(|store| format!("reading the file as {store} dump")),
            warnings: Warnings::default(),
            encoded,
            dump,
        })
    }

    pub(super) fn next(&mut self) -> Option<Result<Row, Broken>> {
        let next = self.next_value();
        if next.is_none() {
            self.warnings.append(self.encoded.take());
            self.dump.finish(&mut self.warnings);
            let unseen = self.unseen.iter().flatten().next();
            if let Some(name) = unseen.filter(|_| !self.shape.expiry.allow_no_expiry) {
                self.warnings.refuse(format!(
                    "no row has the field {name}; correct the name, or pass --allow-no-expiry"
                ));
            }
        }
        next
    }

    /// Whether the file is in the format of `export`, in which no expiry is ambiguous.
    pub(super) fn is_export(&self) -> bool {
        let is_exported = matches!(self.shape.fields, Fields::Exported);
        is_exported && self.values.is_none() && self.dump.is_foreign()
    }

    fn next_value(&mut self) -> Option<Result<Row, Broken>> {
        let Some(values) = &mut self.values else {
            return self.next_line();
        };
        let mut json = Vec::new();
        loop {
            self.line = match values.read(&mut self.text, &mut json) {
                Ok(line) => line?,
                Err(broken) => return Some(Err(self.advise_map(broken, &json))),
            };
            if !(values.has_pages() && self.dump.end_page(&json, &mut self.warnings)) {
                break;
            }
            json.clear();
        }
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
                        Ok(_) => self.advise_map(Broken::row(self.line, TOO_LONG), &text),
                        Err(error) => Broken::unreadable(self.line, &error),
                    }));
                }
                Ok(_) if text.trim_ascii().is_empty() => {}
                Ok(_) => return Some(self.row(text.trim_ascii(), Position::Line(self.line))),
                Err(error) => return Some(Err(Broken::unreadable(self.line, &error))),
            }
        }
    }

    /// Names `--map` if the row is too long, and could be a map that is the whole file.
    fn advise_map(&self, mut broken: Broken, text: &[u8]) -> Broken {
        let is_object = text.trim_ascii_start().starts_with(b"{");
        if broken.why.starts_with(TOO_LONG) && is_object && !self.shape.json.map {
            broken.why += "; if the file is one object with a field for each key, use --map";
        }
        broken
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
        let found = match &self.shape.fields {
            Fields::Exported if self.shape.json.map => {
                map_entry(text, self.shape.map_value.as_deref())?
            }
            Fields::Exported => return self.record(text, position),
            Fields::Named { key, value } => named(text, key, value.as_deref())?,
        };
        let value = self.decode(text, found.value.clone(), found.is_marked(), &position)?;
        Ok(Row {
            key: self.shape.key_format.join(&found.key)?,
            value,
            lifetime: self.lifetime(&found, &position)?,
            position,
        })
    }

    /// Reads a record of an export, or an entry of a Consul or etcd dump.
    fn record(&mut self, text: &[u8], position: Position) -> Result<Row, String> {
        let why = match record::read_json(text) {
            Ok(mut record) => {
                record.value = self.decode(text, record.value, false, &position)?;
                return Ok(record.into_row(position, &self.shape.key_format.prefix));
            }
            Err(why) => why,
        };
        let entry = Entry::parse(text)
            .ok_or_else(|| format!("{why}; for other files, {NAME_THE_KEY}, or use --map"))?;
        let (key, value) = self.dump.decode(entry, &position, &mut self.warnings)?;
        Ok(Row {
            position,
            key: prefixed(&self.shape.key_format.prefix, &key),
            value,
            lifetime: Lifetime::Unspecified,
        })
    }

    fn lifetime(&mut self, found: &Found<'_>, position: &Position) -> Result<Lifetime, String> {
        let nested = (self.shape.expiry.names())
            .filter_map(|path| Some((path.clone(), nested(&found.fields, path)?)));
        let nested: Vec<_> = nested.collect();
        let fields = || found.fields.iter().chain(&nested);
        let names = || fields().map(|(name, _)| name.as_str());
        let given = || self.shape.expiry.names().cloned().collect();
        let unseen = self.unseen.get_or_insert_with(given);
        unseen.retain(|name| find_name(names(), name) == Ok(None));
        let selection = self.shape.expiry.select(names(), &found.used);
        let selection = selection.map_err(|why| format!("two fields are {why}"))?;
        let field = |at: usize| {
            let (name, json) = found
                .fields
                .get(at)
                .unwrap_or_else(|| &nested[at - found.fields.len()]);
            let text = serde_json::from_str(json.get()).map_or(json.get().into(), Cow::Owned);
            Field {
                name,
                text,
                is_json_number: !json.get().starts_with('"'),
            }
        };
        let notation = &self.shape.expiry.notation;
        selection.lifetime(field, notation, position, &mut self.warnings)
    }

    /// Decodes a value if the user or the row says that it is base64, and otherwise notes a value
    /// that probably is.
    fn decode(
        &mut self,
        row: &[u8],
        value: Bytes,
        is_marked: bool,
        position: &Position,
    ) -> Result<Bytes, String> {
        if self.shape.json.base64 {
            return dumps::decode("value", &value);
        }
        if is_marked {
            let value = dumps::decode("value", &value)?;
            self.warnings.add(Warning::DecodedMarked, position.clone());
            // The file marks its encoded values, so the others are not.
            self.encoded.dismiss();
            return Ok(value);
        }
        if self.encoded.is_dismissed() || matches!(&value[..], b"" | b"null") {
            return Ok(value);
        }
        if dumps::decode("value", &value).is_ok() && self.dump.is_entry(row) {
            self.warnings.add(Warning::UndecodedDump, position.clone());
        } else if dumps::resembles_base64(&value) {
            self.encoded.add(Warning::ResemblesBase64, position);
        } else {
            self.encoded.dismiss();
        }
        Ok(value)
    }
}

/// The key and the value of a row, and the fields that may say more about it.
struct Found<'a> {
    key: Vec<String>,
    value: Bytes,
    fields: Vec<(String, &'a RawValue)>,
    /// The index of the value in `fields`.
    value_at: Option<usize>,
    /// The indexes of the key's parts and the value.
    used: Vec<usize>,
}

impl Found<'_> {
    /// Whether the value is one field, and another says `"base64": true`, as in Workers KV.
    fn is_marked(&self) -> bool {
        let is_mark = |(name, json): &(String, &RawValue)| name == "base64" && json.get() == "true";
        let mark = self.fields.iter().position(is_mark);
        self.value_at.is_some() && mark.is_some() && mark != self.value_at
    }
}

/// The field at a path such as `cookie.expires`, unless a field has that very name.
fn nested<'a>(fields: &[(String, &'a RawValue)], path: &str) -> Option<&'a RawValue> {
    let find = |fields: &[(String, &'a RawValue)], name| {
        let names = fields.iter().map(|(name, _)| name.as_str());
        Some(fields[find_name(names, name).ok()??].1)
    };
    let (first, rest) = path
        .split_once('.')
        .filter(|_| find(fields, path).is_none())?;
    rest.split('.')
        .try_fold(find(fields, first)?, |json, name| {
            let Members(inner) = serde_json::from_str(json.get()).ok()?;
            find(&inner, name)
        })
}

/// Reads an object with one field. `value` names a field of the object inside it.
fn map_entry<'a>(text: &'a [u8], value: Option<&str>) -> Result<Found<'a>, String> {
    let Members(mut fields) = serde_json::from_slice(text)
        .map_err(|error| format!("not a field of an object: {}", record::json_error(&error)))?;
    let (key, json) = fields
        .pop()
        .filter(|(key, _)| !key.is_empty())
        .ok_or("the key is empty")?;
    let fields = match (serde_json::from_str(json.get()), value) {
        (Ok(Members(fields)), _) => fields,
        (Err(_), None) => Vec::new(),
        (Err(_), Some(name)) => {
            return Err(format!(
                "the entry is not an object, so it has no field {name}"
            ));
        }
    };
    let at = value.map(|name| field(&fields, name)).transpose()?;
    Ok(Found {
        value: value_of(&key, at.map_or(json, |at| fields[at].1).get())?,
        key: vec![key],
        fields,
        value_at: at,
        used: at.as_slice().to_vec(),
    })
}

/// The content of a string, and otherwise the JSON itself.
fn value_of(name: &str, json: &str) -> Result<Bytes, String> {
    if json.starts_with('"') {
        return unquoted(name, json).map(Bytes::from);
    }
    Ok(Bytes::copy_from_slice(json.as_bytes()))
}

/// Extracts the key and the value from the named fields.
fn named<'a>(text: &'a [u8], key: &[String], value: Option<&str>) -> Result<Found<'a>, String> {
    let Members(fields) = serde_json::from_slice(text)
        .map_err(|error| format!("not a JSON object: {}", record::json_error(&error)))?;
    let (mut parts, mut used) = (Vec::new(), Vec::new());
    for name in key {
        let json = if let Some(json) = nested(&fields, name) {
            json
        } else {
            let at = field(&fields, name)?;
            used.push(at);
            fields[at].1
        };
        parts.push(key_part(name, json)?);
    }
    let value_at = value.map(|name| field(&fields, name)).transpose()?;
    let value = match value.zip(value_at) {
        Some((name, at)) => value_of(name, fields[at].1.get())?,
        None => Bytes::copy_from_slice(text),
    };
    used.extend(value_at);
    Ok(Found {
        key: parts,
        value,
        fields,
        value_at,
        used,
    })
}

/// Numbers are kept as text, because parsing could round long ones and merge two keys.
fn key_part(name: &str, mut json: &RawValue) -> Result<String, String> {
    // A date can wrap a number.
    for _ in 0..2 {
        let object = Some(json.get()).filter(|text| text.starts_with('{'));
        let Some(Ok(Members(inner))) = object.map(serde_json::from_str) else {
            break;
        };
        match &inner[..] {
            [(kind, wrapped)] if MONGODB_SCALARS.contains(&kind.as_str()) => json = wrapped,
            _ => break,
        }
    }
    let part = match json.get() {
        string if string.starts_with('"') => unquoted(name, string)?,
        number if number.starts_with(|c: char| c == '-' || c.is_ascii_digit()) => number.to_owned(),
        object if object.starts_with('{') => {
            return Err(format!(
                "field {name} is not a string or a number; name each part as in --key {name}.FIELD"
            ));
        }
        _ => return Err(format!("field {name} is not a string or a number")),
    };
    if part.is_empty() {
        return Err(format!("field {name} is empty"));
    }
    Ok(part)
}

/// The types of MongoDB's Extended JSON that wrap one string or number.
const MONGODB_SCALARS: [&str; 7] = [
    "$oid",
    "$uuid",
    "$date",
    "$numberInt",
    "$numberLong",
    "$numberDouble",
    "$numberDecimal",
];

/// The index of a field that the row must have.
fn field(fields: &[(String, &RawValue)], name: &str) -> Result<usize, String> {
    let names = || fields.iter().map(|(name, _)| name.as_str());
    let found = find_name(names(), name).map_err(|why| format!("two fields are {why}"))?;
    if let Some(at) = found {
        return Ok(at);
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
