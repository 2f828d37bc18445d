//! The rows of a file, a directory or a Redis database. An invalid row has a position and a reason.

pub(super) mod dumps;
mod expiry;
mod folder;
mod key;
mod lines;
pub(super) mod redis;
mod source;
mod table;

pub(super) use self::expiry::{ExpiryFields, Notation};
use self::folder::FolderRows;
pub(super) use self::key::KeyFormat;
use self::lines::JsonRows;
use self::redis::{Losses, RedisRows};
use self::source::Source;
use self::table::CsvRows;
use super::repeats::SeenRows;
use super::warnings::Warnings;
use crate::failure::Failure;
use crate::output;
use crate::transfer::record::Record;
use bytes::Bytes;
use clap::Args;
use serde_json::{Value, json};
use std::fmt;
use std::io::Read;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

/// How to interpret the rows of a file.
#[derive(Clone)]
pub(super) struct Shape {
    pub(super) fields: Fields,
    /// With `--map`, the field of each entry that holds the value.
    pub(super) map_value: Option<String>,
    pub(super) expiry: ExpiryFields,
    /// Whether `--ttl` was given.
    pub(super) has_ttl: bool,
    /// Whether the file's extension implies tabs.
    pub(super) is_tsv: bool,
    pub(super) key_format: KeyFormat,
    pub(super) layout: Layout,
    pub(super) json: JsonLayout,
}

/// Flags for JSON files.
#[derive(Args, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct JsonLayout {
    /// Read one JSON object, and store each of its fields under the field's name. --value,
    /// --expires-at and --ttl-field then name fields of the nested objects
    #[arg(long, conflicts_with = "key")]
    pub(super) map: bool,
    /// Decode the values of a JSON file from base64
    #[arg(long)]
    pub(super) base64: bool,
}

/// Flags that override what is detected in a CSV file.
#[derive(Args, Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Layout {
    /// CSV delimiter: one character, or `tab`. By default, a comma, semicolon, tab or `|` is
    /// detected
    #[arg(long, value_name = "CHAR", value_parser = Layout::parse_delimiter)]
    pub(super) delimiter: Option<u8>,
    /// Line of the CSV header row, counted from 1. By default, title rows are detected and skipped
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub(super) header_line: Option<u64>,
    /// Keep the spaces around CSV column names and values
    #[arg(long)]
    pub(super) keep_spaces: bool,
    /// Read quotes in a CSV or TSV file as ordinary text, so that each line is one row
    #[arg(long)]
    pub(super) no_quoting: bool,
    /// Keep the lines of a quoted CSV field together, even if each looks like a row
    #[arg(long, conflicts_with = "no_quoting")]
    pub(super) quoted_newlines: bool,
    /// Read a CSV file without a header row. Its columns are named 1, 2, 3 and so on
    #[arg(long, conflicts_with_all = ["header_line", "columns"])]
    pub(super) no_header: bool,
    /// Read a CSV file without a header row, and give its columns these names
    #[arg(
        long,
        value_name = "NAME,...",
        value_delimiter = ',',
        conflicts_with = "header_line"
    )]
    pub(super) columns: Vec<String>,
    /// In a CSV file, a backslash escapes a following quote, backslash, delimiter or line break
    #[arg(long)]
    pub(super) escape: bool,
}

impl Layout {
    fn has_header(&self) -> bool {
        !self.no_header && self.columns.is_empty()
    }

    fn parse_delimiter(text: &str) -> Result<u8, &'static str> {
        match text.as_bytes() {
            b"tab" | b"\\t" => Ok(b'\t'),
            [byte] if Self::can_delimit(*byte) => Ok(*byte),
            _ => Err("expected `tab`, a space, or one ASCII punctuation mark other than a quote"),
        }
    }

    fn can_delimit(byte: u8) -> bool {
        matches!(byte, b' ' | b'\t') || byte.is_ascii_punctuation() && byte != b'"'
    }
}

/// Which parts of a row are its key and its value.
#[derive(Clone)]
pub(super) enum Fields {
    /// The fields that `export` writes.
    Exported,
    /// Fields named by the user.
    Named {
        /// The parts of the key.
        key: Vec<String>,
        /// `None`: the value is the whole row as JSON.
        value: Option<String>,
    },
}

#[derive(Debug, PartialEq)]
pub(super) struct Row {
    pub(super) position: Position,
    pub(super) key: Bytes,
    pub(super) value: Bytes,
    pub(super) lifetime: Lifetime,
}

/// The expiry that a row specifies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Lifetime {
    /// The row specifies none.
    Unspecified,
    /// The row never expires.
    Never,
    /// The expiry time, in milliseconds since the Unix epoch.
    Until(u64),
    /// A TTL, which starts when the row is stored.
    After(Duration),
}

/// A row's position in the input.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Position {
    Line(u64),
    /// The first and the last of several lines.
    Lines(u64, u64),
    /// A path relative to the imported directory.
    File(Bytes),
    /// A Redis key.
    Key(Bytes),
}

/// A row that cannot be stored.
#[derive(Debug, PartialEq)]
pub(super) struct Broken {
    pub(super) position: Position,
    pub(super) why: String,
    /// Whether nothing after it can be read.
    pub(super) is_last: bool,
    /// The name under which a skipped Redis key is counted.
    pub(super) category: Option<&'static str>,
}

impl Broken {
    fn row(line: u64, why: impl Into<String>) -> Self {
        Self::at(Position::Line(line), why)
    }

    fn rest(line: u64, why: impl Into<String>) -> Self {
        Self {
            is_last: true,
            ..Self::row(line, why.into() + "; nothing from here on was imported")
        }
    }

    fn unreadable(line: u64, error: &std::io::Error) -> Self {
        let why = match encoding_rs_rw::MalformedError::wrapped_in(error) {
            Some(_) => "the file is marked as UTF-16, but is truncated or invalid here".into(),
            None => error.to_string(),
        };
        Self::rest(line, why)
    }

    fn at(position: Position, why: impl Into<String>) -> Self {
        Self {
            position,
            why: why.into(),
            is_last: false,
            category: None,
        }
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Line(line) => write!(f, "line {line}"),
            Self::Lines(first, last) => write!(f, "line {first} to {last}"),
            Self::File(path) => f.write_str(&output::brief(path)),
            Self::Key(key) => write!(f, "key {}", output::brief(key)),
        }
    }
}

impl Position {
    fn lines(first: u64, last: u64) -> Self {
        if last > first {
            Self::Lines(first, last)
        } else {
            Self::Line(first)
        }
    }

    /// The JSON report of a problem at this position.
    pub(super) fn problem_json(&self, why: &str) -> Value {
        match self {
            Self::Line(line) => json!({ "line": line, "message": why }),
            Self::Lines(first, last) => json!({ "line": first, "last_line": last, "message": why }),
            Self::File(path) => {
                let (path, path_base64) = output::key_json(path);
                json!({ "path": path, "path_base64": path_base64, "message": why })
            }
            Self::Key(key) => {
                let (key, key_base64) = output::key_json(key);
                json!({ "key": key, "key_base64": key_base64, "message": why })
            }
        }
    }
}

/// The rows of one source.
pub(super) enum Rows {
    Csv(Box<CsvRows>),
    Jsonl(Box<JsonRows>),
    Folder(FolderRows),
    Redis(Box<RedisRows>),
}

impl Rows {
    /// Rows of delimited text, after a row of column names.
    pub(super) fn csv(file: impl Read + Send + 'static, shape: Shape) -> Result<Self, String> {
        CsvRows::new(Source::open(file)?, shape).map(|rows| Self::Csv(Box::new(rows)))
    }

    /// Rows of JSON objects, one per line or in an array.
    pub(super) fn jsonl(file: impl Read + Send + 'static, shape: Shape) -> Result<Self, String> {
        JsonRows::new(Source::open(file)?, shape).map(|rows| Self::Jsonl(Box::new(rows)))
    }

    /// The files below a directory, sorted by path.
    pub(super) fn folder(path: &Path, prefix: &str) -> Result<Self, String> {
        FolderRows::new(path, prefix).map(Self::Folder)
    }

    /// A note for the user on how the file is read.
    pub(super) fn note(&self) -> Option<&str> {
        match self {
            Self::Csv(rows) => rows.note.as_deref(),
            Self::Redis(rows) => rows.note.as_deref(),
            Self::Jsonl(rows) => rows.note.as_deref(),
            Self::Folder(_) => None,
        }
    }

    /// The warnings since the last call.
    pub(super) fn take_warnings(&mut self) -> Warnings {
        match self {
            Self::Csv(rows) => std::mem::take(&mut rows.warnings),
            Self::Jsonl(rows) => std::mem::take(&mut rows.warnings),
            Self::Folder(_) | Self::Redis(_) => Warnings::default(),
        }
    }

    /// Sets the character that joins the parts of a key.
    pub(super) fn set_separator(&mut self, separator: Option<u8>) {
        match self {
            Self::Csv(rows) => rows.key_format.separator = separator,
            Self::Jsonl(rows) => rows.shape.key_format.separator = separator,
            Self::Folder(_) | Self::Redis(_) => {}
        }
    }

    /// Reads the rows only to find a reason to refuse them.
    pub(super) fn find_refusal(mut self, mut seen: Option<SeenRows>) -> Option<String> {
        let mut is_over = match &self {
            Self::Csv(rows) => rows.is_export(),
            Self::Jsonl(rows) => rows.is_export(),
            Self::Folder(_) | Self::Redis(_) => true,
        };
        while !is_over {
            let next = self.next();
            if let Some(why) = self.take_warnings().refusal {
                return Some(why);
            }
            if let (Some(seen), Some(Ok(row))) = (&mut seen, &next)
                && let Some(why) = seen.refusal(row)
            {
                return Some(why);
            }
            is_over = next.is_none_or(|row| row.is_err_and(|broken| broken.is_last));
        }
        None
    }

    /// How many bytes, or Redis keys, were read so far.
    pub(super) fn bytes_read(&self) -> Arc<AtomicU64> {
        match self {
            Self::Csv(rows) => Arc::clone(&rows.bytes_read),
            Self::Jsonl(rows) => Arc::clone(&rows.bytes_read),
            Self::Folder(rows) => Arc::clone(&rows.bytes_read),
            Self::Redis(rows) => Arc::clone(&rows.keys_read),
        }
    }

    /// The next row, `None` at the end.
    pub(super) fn next(&mut self) -> Option<Result<Row, Broken>> {
        match self {
            Self::Csv(rows) => rows.next(),
            Self::Jsonl(rows) => rows.next(),
            Self::Folder(rows) => rows.next(),
            Self::Redis(rows) => rows.next(),
        }
    }

    /// Returns the keys that a Redis server lost during the import. Fails if an error that belongs
    /// to no row ended the input early.
    pub(super) fn finish(self) -> Result<Losses, Failure> {
        match self {
            Self::Redis(rows) => rows.failure.map_or(Ok(rows.losses), Err),
            Self::Csv(_) | Self::Jsonl(_) | Self::Folder(_) => Ok(Losses::default()),
        }
    }

    /// Skips the rows that an earlier run handled, given their count and the last one's position.
    pub(super) fn skip(
        &mut self,
        rows: u64,
        last_path: Option<Bytes>,
        last_line: Option<u64>,
    ) -> Result<(), Broken> {
        match self {
            Self::Redis(_) => {}
            Self::Folder(directory) => directory.skip_to(last_path),
            Self::Csv(table) => table.skip(rows, last_line)?,
            Self::Jsonl(_) => {
                for _ in 0..rows {
                    match self.next() {
                        None => break,
                        Some(Err(broken)) if broken.is_last => return Err(broken),
                        Some(_) => {}
                    }
                }
            }
        }
        Ok(())
    }
}

impl Record {
    fn into_row(self, position: Position, prefix: &str) -> Row {
        Row {
            position,
            key: prefixed(prefix, &self.key),
            value: self.value,
            lifetime: self.expires_at_ms.map_or(Lifetime::Never, Lifetime::Until),
        }
    }
}

fn prefixed(prefix: &str, key: &[u8]) -> Bytes {
    [prefix.as_bytes(), key].concat().into()
}

/// Finds a column or field by its exact name, or else ignoring case and padding.
///
/// # Errors
/// The end of a sentence that names two equally good matches.
fn find_name<'a>(
    names: impl Iterator<Item = &'a str> + Clone,
    wanted: &str,
) -> Result<Option<usize>, String> {
    let only = |is_match: &dyn Fn(&str) -> bool| {
        let mut found = names.clone().enumerate().filter(|(_, name)| is_match(name));
        match (found.next(), found.next()) {
            (Some((_, one)), Some((_, other))) if one == other => Err(format!("named {one}")),
            (Some((_, one)), Some((_, other))) => Err(format!("named {one} and {other}")),
            (first, _) => Ok(first.map(|(at, _)| at)),
        }
    };
    match only(&|name| name == wanted)? {
        Some(at) => Ok(Some(at)),
        None => {
            let folded = wanted.trim().to_lowercase();
            only(&|name| name.trim().to_lowercase() == folded)
        }
    }
}

/// The first names, for an error message.
fn list_names<'a>(mut names: impl Iterator<Item = &'a str>) -> String {
    let shown = names.by_ref().take(NAMES_SHOWN);
    let mut shown: Vec<String> = shown.map(|name| output::brief(name.as_bytes())).collect();
    shown.extend(names.next().map(|_| "...".to_owned()));
    shown.join(", ")
}

const NAMES_SHOWN: usize = 30;
const TOO_LONG: &str = "the row is longer than 128 MiB";
/// The advice for a file that is not in the format of `export`.
const NAME_THE_KEY: &str = "specify the key's column or field with --key";

#[cfg(test)]
mod tests;
