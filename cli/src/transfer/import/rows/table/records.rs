//! Splits delimited text into records.
//!
//! Without padding, the fields are those that crate `csv` finds. That crate cannot skip spaces
//! before a quote, does not report misplaced quotes, and numbers the lines of CRLF files wrongly.

use crate::transfer::import::rows::source::LineCounter;
use crate::transfer::import::rows::{Broken, Layout, Position, TOO_LONG};
use crate::transfer::record::ROW_BYTES_MAX;
use std::io::BufRead;

/// The sides of a field that have spaces or tabs outside any quotes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Padding {
    pub(super) before: bool,
    pub(super) after: bool,
}

#[derive(Default)]
pub(super) struct Record {
    /// The line on which it starts.
    pub(super) line: u64,
    /// The line on which it ends.
    last_line: u64,
    /// Whether text follows a closing quote, so that the fields cannot be trusted.
    pub(super) has_stray_quote: bool,
    /// Whether `--escape` left a sequence such as `\n`, which database dumps use for another byte.
    pub(super) has_kept_escape: bool,
    bytes: Vec<u8>,
    cells: Vec<Cell>,
}

#[derive(Clone, Copy, Default)]
struct Cell {
    /// Offset in the record's bytes, which [`ROW_BYTES_MAX`] bounds.
    end: u32,
    is_quoted: bool,
    removed: Padding,
}

impl Record {
    /// A header that is not in the file.
    pub(super) fn of_names(names: &[String]) -> Self {
        let mut record = Self::default();
        for name in names {
            record.bytes.extend(name.bytes());
            record.cells.push(Cell {
                end: record.bytes.len() as u32,
                ..Cell::default()
            });
        }
        record
    }

    pub(super) fn position(&self) -> Position {
        Position::lines(self.line, self.last_line)
    }

    pub(super) fn len(&self) -> usize {
        self.cells.len()
    }

    /// A field; empty if the record is shorter.
    pub(super) fn field(&self, at: usize) -> &[u8] {
        let Some(cell) = self.cells.get(at) else {
            return &[];
        };
        let start = at.checked_sub(1).map_or(0, |last| self.cells[last].end);
        &self.bytes[start as usize..cell.end as usize]
    }

    pub(super) fn fields(&self) -> impl Iterator<Item = &[u8]> {
        (0..self.len()).map(|at| self.field(at))
    }

    /// The fields that are not enclosed in quotes, with their indexes.
    pub(super) fn unquoted(&self) -> impl Iterator<Item = (usize, &[u8])> {
        let fields = self.fields().enumerate();
        fields.filter(|(at, _)| !self.cells[*at].is_quoted)
    }

    /// The padding that was removed from a field.
    pub(super) fn removed(&self, at: usize) -> Padding {
        self.cells[at].removed
    }

    /// Whether a field has content. Whitespace counts only inside quotes.
    pub(super) fn is_filled(&self, at: usize) -> bool {
        let field = self.field(at);
        !field.is_empty() && (self.cells[at].is_quoted || !field.trim_ascii().is_empty())
    }

    pub(super) fn has_line_break(&self) -> bool {
        self.bytes.contains(&b'\n') || self.bytes.contains(&b'\r')
    }

    /// The number of fields with content.
    pub(super) fn filled(&self) -> usize {
        (0..self.len()).filter(|at| self.is_filled(*at)).count()
    }
}

pub(super) struct Records<R> {
    text: R,
    parser: Parser,
}

impl<R: BufRead> Records<R> {
    /// `remove`: the padding that is not part of the fields.
    pub(super) fn new(text: R, delimiter: u8, remove: Padding, layout: &Layout) -> Self {
        let parser = Parser {
            delimiter,
            remove,
            quoting: !layout.no_quoting,
            escapes: layout.escape,
            ..Parser::default()
        };
        Self { text, parser }
    }

    /// Discards the lines before this one, whatever quotes they contain.
    pub(super) fn skip_to(&mut self, line: u64) -> Result<(), Broken> {
        let lines = &mut self.parser.lines;
        while lines.line() < line {
            let filled = self.text.fill_buf();
            let filled = filled.map_err(|error| Broken::unreadable(lines.line(), &error))?;
            let Some(byte) = filled.first() else { break };
            lines.advance(*byte, false);
            self.text.consume(1);
        }
        Ok(())
    }

    /// Reads the next record, and returns whether there was one. Empty lines are not records.
    pub(super) fn read(&mut self, record: &mut Record) -> Result<bool, Broken> {
        record.bytes.clear();
        record.cells.clear();
        record.has_stray_quote = false;
        record.has_kept_escape = false;
        record.line = self.parser.lines.line();
        self.parser.state = ParserState::RecordStart;
        let mut length = 0;
        loop {
            let bytes = self.text.fill_buf();
            let bytes = bytes.map_err(|error| Broken::unreadable(record.line, &error))?;
            if bytes.is_empty() {
                return self.parser.finish(record);
            }
            let end = bytes
                .iter()
                .position(|byte| self.parser.step(*byte, record));
            let used = end.map_or(bytes.len(), |end| end + 1);
            self.text.consume(used);
            if end.is_some() {
                return Ok(true);
            }
            length += used as u64;
            if length > ROW_BYTES_MAX {
                let why = format!("{TOO_LONG}; check for an unclosed quote");
                return Err(Broken::rest(record.line, why));
            }
        }
    }
}

#[derive(Default)]
struct Parser {
    delimiter: u8,
    remove: Padding,
    /// Whether quotes can enclose a field.
    quoting: bool,
    /// Whether a backslash can escape the next byte.
    escapes: bool,
    /// Whether the record's last byte is such a backslash.
    is_escaping: bool,
    lines: LineCounter,
    state: ParserState,
    cell: Cell,
    /// The record's bytes up to here belong to earlier fields or are quoted, so none is padding.
    kept: usize,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum ParserState {
    #[default]
    RecordStart,
    FieldStart,
    Unquoted,
    Quoted,
    /// After a quote inside quotes, which closes them unless another one follows.
    Quote,
}

impl Parser {
    /// Takes one byte, and returns whether it completes the record.
    fn step(&mut self, byte: u8, record: &mut Record) -> bool {
        record.last_line = self.lines.line();
        self.lines.advance(byte, self.state == ParserState::Quoted);
        let is_line_end = matches!(byte, b'\n' | b'\r');
        let is_start = matches!(
            self.state,
            ParserState::RecordStart | ParserState::FieldStart
        );
        let is_special = is_line_end || [b'"', b'\\', self.delimiter].contains(&byte);
        let is_escaped = std::mem::take(&mut self.is_escaping);
        record.has_kept_escape |= is_escaped && DUMP_ESCAPES.contains(&byte);
        if is_escaped && is_special {
            record.bytes.pop();
            record.bytes.push(byte);
            return false;
        }
        self.is_escaping = self.escapes && byte == b'\\';
        match self.state {
            ParserState::RecordStart if is_line_end => record.line = self.lines.line(),
            ParserState::Quoted if byte == b'"' => {
                self.kept = record.bytes.len();
                self.state = ParserState::Quote;
            }
            ParserState::Quoted => record.bytes.push(byte),
            ParserState::Quote if byte == b'"' => {
                record.bytes.push(byte);
                self.state = ParserState::Quoted;
            }
            _ if is_line_end || byte == self.delimiter => {
                self.end_field(record);
                return is_line_end;
            }
            _ if is_start && self.quoting && byte == b'"' => {
                self.cell.is_quoted = true;
                self.state = ParserState::Quoted;
            }
            _ if is_start && self.remove.before && is_padding(byte) => {
                self.cell.removed.before = true;
                self.state = ParserState::FieldStart;
            }
            _ => {
                record.has_stray_quote |= self.cell.is_quoted && !is_padding(byte);
                record.bytes.push(byte);
                self.state = ParserState::Unquoted;
            }
        }
        false
    }

    fn end_field(&mut self, record: &mut Record) {
        let mut cell = std::mem::take(&mut self.cell);
        let start = record.cells.last().map_or(0, |last| last.end as usize);
        let kept = std::mem::take(&mut self.kept).max(start);
        while self.remove.after
            && record.bytes.len() > kept
            && record.bytes.pop_if(|last| is_padding(*last)).is_some()
        {
            cell.removed.after = true;
        }
        cell.end = record.bytes.len() as u32;
        record.cells.push(cell);
        self.state = ParserState::FieldStart;
    }

    /// Handles the end of the file.
    fn finish(&mut self, record: &mut Record) -> Result<bool, Broken> {
        match self.state {
            ParserState::RecordStart => Ok(false),
            ParserState::Quoted => Err(Broken::rest(
                record.line,
                "the file ends inside a quoted field: it is truncated, or a quote is not closed \
                 (--no-quoting reads quotes as text)",
            )),
            ParserState::FieldStart | ParserState::Unquoted | ParserState::Quote => {
                self.end_field(record);
                Ok(true)
            }
        }
    }
}

fn is_padding(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t')
}

/// What follows a backslash in the text dumps of PostgreSQL and MySQL.
const DUMP_ESCAPES: &[u8] = b"0bfnrtvNZ";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_short_text_has_the_fields_that_the_csv_crate_finds() {
        let alphabet = b"a ,\"\r\n";
        let mut theirs = csv::ReaderBuilder::new();
        theirs.has_headers(false).flexible(true);
        let mut theirs = theirs.from_reader(std::io::Cursor::new(Vec::new()));
        for number in 0..6_usize.pow(6) {
            let digits = (0..6).map(|at| alphabet[number / 6_usize.pow(at) % 6]);
            let text: Vec<u8> = digits.collect();
            *theirs.get_mut().get_mut() = text.clone();
            let start = std::io::SeekFrom::Start(0);
            theirs.seek_raw(start, csv::Position::new()).unwrap();
            let mut record = Record::default();
            let mut expected = csv::ByteRecord::new();
            let mut ours = Records::new(&text[..], b',', Padding::default(), &Layout::default());
            // An unclosed quote is an error only for us.
            while let Ok(found) = ours.read(&mut record) {
                assert_eq!(found, theirs.read_byte_record(&mut expected).unwrap());
                if !found {
                    break;
                }
                assert!(record.fields().eq(&expected), "{text:?}");
            }
        }
    }
}
