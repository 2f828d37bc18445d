//! Rows of delimited text: CSV and its dialects.

mod columns;
mod dialect;
mod records;

use self::columns::{Columns, Roles};
use self::dialect::Dialect;
use self::records::{Padding, Record, Records};
use super::expiry::{Field, Notation, Selection};
use super::source::{self, Source, Text};
use super::{Broken, Fields, KeyFormat, Layout, Row, Shape};
use crate::output;
use crate::transfer::import::warnings::{Warning, Warnings};
use crate::transfer::{counted, record};
use bytes::Bytes;
use serde_json::{Map, Value};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

pub(in crate::transfer::import) struct CsvRows {
    records: Records<Text>,
    columns: Columns,
    expiry: Selection,
    notation: Notation,
    layout: Layout,
    delimiter: u8,
    pub(super) warnings: Warnings,
    pub(super) key_format: KeyFormat,
    record: Record,
    /// Whether `record` is a row that was read early, to count the columns.
    is_pending: bool,
    /// The rows with only one field at the start of a file without a header. `None` after them.
    titles: Option<Warnings>,
    pub(super) bytes_read: Arc<AtomicU64>,
    /// Tells the user which lines above the header were skipped, or which delimiter was guessed.
    pub(super) note: Option<String>,
}

impl CsvRows {
    pub(super) fn new(source: Source, shape: Shape) -> Result<Self, String> {
        let Source { sample, .. } = &source;
        let not_text = source::why_not_text(sample);
        let explain = |why: String| not_text.map_or(why, str::to_owned);
        let dialect = dialect::detect(sample, &shape).map_err(explain)?;
        let trim = !shape.layout.keep_spaces && !names_padding(&shape.fields);
        let padding = if trim {
            dialect.padding
        } else {
            Padding::default()
        };
        let mut records = Records::new(source.text, dialect.delimiter, padding, &shape.layout);
        let has_header = shape.layout.has_header();
        let mut header = Record::default();
        let found = records.skip_to(dialect.header_line);
        let found = found.and_then(|()| Ok(!has_header || records.read(&mut header)?));
        let unreadable = |broken: Broken| format!("cannot read the header row: {}", broken.why);
        if !found.map_err(unreadable).map_err(explain)? {
            return Err(match shape.layout.header_line {
                Some(line) => format!("the file ends before line {line}, its --header-line"),
                None => "the file is empty; its first line must name the columns".to_owned(),
            });
        }
        let mut first = Record::default();
        if !has_header {
            header = given_names(&mut records, &mut first, &dialect, &shape.layout)?;
        }
        let advise = |why: String| {
            if has_header {
                return format!("{why}; if the file has no header, use --no-header or --columns");
            }
            why
        };
        let columns = Columns::find(&header, &shape.fields, trim);
        let mut columns = columns.map_err(advise).map_err(explain)?;
        columns.has_longer_rows = dialect.has_longer_rows;
        if header.has_stray_quote {
            return Err(format!(
                "cannot read the header on line {}: {STRAY_QUOTE}",
                header.line
            ));
        }
        let mut warnings = Warnings::default();
        if header.has_line_break() {
            warnings.add(Warning::MergedRows, header.position());
        }
        Ok(Self {
            records,
            expiry: columns.expiry(&shape.expiry)?,
            notation: shape.expiry.notation,
            columns,
            delimiter: dialect.delimiter,
            warnings,
            key_format: shape.key_format,
            note: note(&dialect, &header, &shape.layout),
            layout: shape.layout,
            is_pending: first.filled() > 0,
            record: if has_header { header } else { first },
            titles: (!has_header).then(Warnings::default),
            bytes_read: source.bytes_read,
        })
    }

    pub(super) fn next(&mut self) -> Option<Result<Row, Broken>> {
        loop {
            match self.read() {
                Ok(true) if self.is_blank() => {}
                Ok(true) if self.repeats_header() => {
                    self.warnings
                        .add(Warning::RepeatedHeader, self.record.position());
                }
                Ok(true) => {
                    let row = self.row();
                    let position = self.record.position();
                    if row.is_ok() {
                        self.add_warnings();
                    }
                    return Some(row.map_err(|why| Broken::at(position, why)));
                }
                Ok(false) => return None,
                Err(broken) => return Some(Err(broken)),
            }
        }
    }

    /// Skips the rows up to the one that starts on `last_line`. State files of release 0.1.0 have
    /// no line, and their count of `rows` includes blank rows.
    pub(super) fn skip(&mut self, rows: u64, last_line: Option<u64>) -> Result<(), Broken> {
        if last_line.is_some() {
            self.is_pending = false;
            self.titles = None;
        }
        let mut skipped = 0;
        while last_line.map_or(skipped < rows, |last| self.record.line < last)
            && self.records.read(&mut self.record)?
        {
            skipped += 1;
        }
        Ok(())
    }

    /// `export` writes all columns, and quotes them correctly.
    pub(super) fn is_export(&self) -> bool {
        matches!(self.columns.roles, Roles::Exported(indexes) if !indexes.contains(&None))
    }

    fn read(&mut self) -> Result<bool, Broken> {
        Ok(std::mem::take(&mut self.is_pending) || self.records.read(&mut self.record)?)
    }

    /// Concatenated files repeat their header, and a file may have the one that `--columns` gives.
    /// In a single column, the name could also be a key.
    fn repeats_header(&self) -> bool {
        let names = &self.columns.names;
        let row = &self.record;
        let is_same = |(at, name): (usize, &String)| bare(row.field(at)) == bare(name.as_bytes());
        !self.layout.no_header
            && self.columns.required > 1
            && names.iter().enumerate().all(is_same)
            && self.columns.check(row).is_ok()
    }

    /// Notes what is suspicious about a valid row.
    fn add_warnings(&mut self) {
        let resembles = if self.layout.has_header() {
            Warning::ResemblesHeader
        } else {
            Warning::ResemblesNames
        };
        if self.may_be_merged() && self.has_row_on_each_line() {
            self.warnings.refuse(format!(
                "{}: quotes join lines that each look like a row; pass --no-quoting if they are \
                 rows, or --quoted-newlines if they are one value",
                self.record.position()
            ));
        }
        for (warning, applies) in [
            (Warning::MergedRows, self.may_be_merged()),
            (resembles, self.resembles_header()),
            (Warning::PaddedField, self.is_padded()),
            (Warning::KeptEscape, self.record.has_kept_escape),
        ] {
            if applies {
                self.warnings.add(warning, self.record.position());
            }
        }
        match &mut self.titles {
            Some(titles) if self.record.filled() == 1 => {
                titles.add(Warning::ResemblesTitle, self.record.position());
            }
            Some(_) => self.warnings.append(self.titles.take().unwrap_or_default()),
            None => {}
        }
    }

    fn resembles_header(&self) -> bool {
        let is_present = |name: &String| {
            let mut fields = self.record.fields().map(bare);
            name.is_empty() || fields.any(|field| field.eq_ignore_ascii_case(name.as_bytes()))
        };
        !self.layout.no_header && self.columns.names.iter().all(is_present)
    }

    /// Whether the value has spaces that may be layout. Only a header could show that they are.
    fn is_padded(&self) -> bool {
        let Roles::Named { key, value } = &self.columns.roles else {
            return false;
        };
        let is_padded = |(at, field): (usize, &[u8])| {
            let is_stored = value.map_or(!key.contains(&at), |value| at == value);
            let is_suspect = !self.layout.has_header() || self.starts_with_padded_quote(field);
            is_stored && is_suspect && field.trim_ascii() != field
        };
        !self.layout.keep_spaces && self.record.unquoted().any(is_padded)
    }

    fn has_padded_quote(&self) -> bool {
        let mut fields = self.record.unquoted();
        fields.any(|(_, field)| self.starts_with_padded_quote(field))
    }

    fn starts_with_padded_quote(&self, unquoted: &[u8]) -> bool {
        let text = unquoted.trim_ascii_start();
        !self.layout.no_quoting && text.len() < unquoted.len() && text.starts_with(b"\"")
    }

    /// Two stray quotes can merge rows into one valid record. Its quotes then enclose both a line
    /// break and a delimiter.
    fn may_be_merged(&self) -> bool {
        if self.is_export() || self.layout.quoted_newlines {
            return false;
        }
        let has_delimiter = |field: &[u8]| field.contains(&self.delimiter);
        self.record.has_line_break()
            && (self.columns.required == 1 || self.record.fields().any(has_delimiter))
    }

    fn has_row_on_each_line(&self) -> bool {
        let text = Vec::from_iter(self.record.fields()).join(&self.delimiter);
        let lines = text.split(|byte| b"\r\n".contains(byte));
        let mut lines = lines.filter(|line| !line.trim_ascii().is_empty());
        let width = self.columns.required..=self.columns.names.len();
        lines.clone().nth(1).is_some()
            && lines.all(|line| width.contains(&line.split(|byte| *byte == self.delimiter).count()))
    }

    fn is_blank(&self) -> bool {
        let row = &self.record;
        if (0..row.len()).any(|at| row.is_filled(at)) {
            return false;
        }
        // An export does not quote a key that consists of spaces.
        match self.columns.roles {
            Roles::Exported([Some(key), ..]) => {
                row.field(key).is_empty() || self.columns.check(row).is_err()
            }
            Roles::Exported(_) | Roles::Named { .. } => true,
        }
    }

    fn row(&mut self) -> Result<Row, String> {
        if self.record.has_stray_quote {
            return Err(STRAY_QUOTE.to_owned());
        }
        self.columns.check(&self.record).map_err(|why| {
            if self.has_padded_quote() {
                return format!("{why}; a quote after a space does not start a quoted field");
            }
            why
        })?;
        let position = self.record.position();
        let field = |at: usize| self.record.field(at);
        let (key, value) = match &self.columns.roles {
            Roles::Exported(indexes) => {
                let fields = indexes.map(|index| index.map(field).unwrap_or_default());
                return Ok(record::read_csv(fields)?.into_row(position, &self.key_format.prefix));
            }
            Roles::Named { key, value } => (key, *value),
        };
        if let Some(empty) = key.iter().find(|at| field(**at).is_empty()) {
            return Err(format!("column {} is empty", self.name(*empty)));
        }
        let parts: Vec<_> = key.iter().copied().map(field).collect();
        let value = match value {
            Some(at) => Bytes::copy_from_slice(field(at)),
            None => self.whole_row()?,
        };
        let names = &self.columns.names;
        let cell = |at: usize| Field {
            name: &names[at],
            text: String::from_utf8_lossy(field(at)),
            is_json_number: false,
        };
        let lifetime = (self.expiry).lifetime(cell, &self.notation, &position, &mut self.warnings);
        Ok(Row {
            key: self.key_format.join(&parts)?,
            value,
            lifetime: lifetime?,
            position,
        })
    }

    fn whole_row(&self) -> Result<Bytes, String> {
        let mut object = Map::new();
        for (at, name) in self.columns.names.iter().enumerate() {
            if name.is_empty() && !self.record.is_filled(at) {
                continue;
            }
            let text = std::str::from_utf8(self.record.field(at)).map_err(|_| {
                let name = self.name(at);
                format!("column {name} is not UTF-8, which JSON requires; save the file as UTF-8")
            })?;
            object.insert(name.clone(), text.into());
        }
        Ok(Value::Object(object).to_string().into())
    }

    fn name(&self, at: usize) -> String {
        output::brief(self.columns.names[at].as_bytes())
    }
}

/// The header of a file that has none. Reads its `first` row if the sample holds only a part.
fn given_names(
    records: &mut Records<Text>,
    first: &mut Record,
    dialect: &Dialect,
    layout: &Layout,
) -> Result<Record, String> {
    let unreadable = |broken: Broken| format!("cannot read the first row: {}", broken.why);
    if dialect.width.is_none() {
        while first.filled() == 0 && records.read(first).map_err(unreadable)? {}
        if dialect.is_guessed && first.len() == 1 && layout.columns.len() != 1 {
            return Err(dialect::FIRST_ROW_TOO_LONG.to_owned());
        }
    }
    if layout.no_header {
        let numbers = 1..=dialect.width.unwrap_or(first.len());
        let names: Vec<String> = numbers.map(|number| number.to_string()).collect();
        return Ok(Record::of_names(&names));
    }
    Ok(Record::of_names(&layout.columns))
}

fn note(dialect: &Dialect, header: &Record, layout: &Layout) -> Option<String> {
    if dialect.is_guessed {
        let columns = counted(header.len() as u64, "column");
        let delimiter = char::from(dialect.delimiter);
        return Some(format!(
            "reading {columns} with the delimiter {delimiter:?}"
        ));
    }
    let skipped = header.line.saturating_sub(dialect.first_line);
    (skipped > 0 && layout.header_line.is_none()).then(|| {
        let lines = counted(skipped, "line");
        format!("skipped {lines} above the header on line {}", header.line)
    })
}

/// Whether the user names a column with its padding, and so takes spaces for content.
fn names_padding(fields: &Fields) -> bool {
    match fields {
        Fields::Exported => false,
        Fields::Named { key, value } => value.iter().chain(key).any(|name| name != name.trim()),
    }
}

/// A field without padding or a byte order mark. Quotes after such a mark were read as text.
fn bare(field: &[u8]) -> &[u8] {
    match field {
        [0xef, 0xbb, 0xbf, b'"', name @ .., b'"'] | [0xef, 0xbb, 0xbf, name @ ..] => {
            name.trim_ascii()
        }
        _ => field.trim_ascii(),
    }
}

const STRAY_QUOTE: &str = "text follows a closing quote; close each quoted field and write a quote \
                           inside it as \"\", or use --escape to read \\\" as a quote, or \
                           --no-quoting to read quotes as text";

#[cfg(test)]
mod tests;
