//! Detects a table's delimiter, header row and padding from the start of the file.
//!
//! The header is the row that names the columns which the user asked for. The rows below it decide
//! only between several such rows.

use super::columns::Columns;
use super::records::{Padding, Record, Records};
use crate::transfer::import::rows::source::SAMPLE_BYTES;
use crate::transfer::import::rows::{Fields, Layout, Shape};

pub(super) struct Dialect {
    pub(super) delimiter: u8,
    /// The line of the header row.
    pub(super) header_line: u64,
    /// The first line after any `sep=` line.
    pub(super) first_line: u64,
    pub(super) padding: Padding,
    /// Whether rows end in a delimiter that the header lacks.
    pub(super) has_longer_rows: bool,
    /// The fields in the first row of a file without a header, unless the sample ends inside it.
    pub(super) width: Option<usize>,
    /// Whether the delimiter was detected without the help of a header.
    pub(super) is_guessed: bool,
}

/// If no row has the requested columns, returns the likeliest header, which the caller reports.
pub(super) fn detect(sample: &[u8], shape: &Shape) -> Result<Dialect, String> {
    let Shape { fields, layout, .. } = shape;
    let declared = declared_delimiter(sample);
    let first_line = 1 + u64::from(declared.is_some());
    let delimiters = layout.delimiter.or(declared).map(|one| vec![one]);
    let delimiters = delimiters.unwrap_or_else(|| DELIMITERS.to_vec());
    let from = layout.header_line.unwrap_or(first_line);
    let tables = delimiters
        .iter()
        .map(|one| Table::read(sample, *one, from, layout));
    let tables: Vec<Table> = tables.collect();
    let searched = layout.header_line.map_or(HEADER_ROWS_MAX, |_| 1);
    let mut candidates: Vec<Candidate<'_>> = tables
        .iter()
        .flat_map(|table| (0..searched).filter_map(|at| table.candidate(at, fields)))
        .collect();
    candidates.sort_by_key(Candidate::rank);
    let mut dialect = Dialect {
        delimiter: delimiters[0],
        header_line: from,
        first_line,
        padding: Padding::default(),
        has_longer_rows: false,
        width: None,
        is_guessed: false,
    };
    if !layout.has_header() {
        let table = likeliest_table(&tables, shape)?;
        dialect.delimiter = table.delimiter;
        dialect.width = table.cut.is_none().then(|| table.width());
        dialect.is_guessed = tables.len() > 1;
        return Ok(dialect);
    }
    if let [best, others @ ..] = &candidates[..] {
        best.check(others)?;
        dialect.delimiter = best.table.delimiter;
        dialect.header_line = best.header().line;
        dialect.padding = best.padding();
        dialect.has_longer_rows = best.columns.has_longer_rows;
    } else if let Some((table, header)) = likeliest_header(&tables, searched) {
        dialect.delimiter = table.delimiter;
        dialect.header_line = header.line;
    }
    Ok(dialect)
}

/// The delimiter of a first line such as `sep=;`, which Excel reads.
fn declared_delimiter(sample: &[u8]) -> Option<u8> {
    let line = sample.split(|byte| b"\r\n".contains(byte)).next()?;
    let (name, rest) = line
        .strip_prefix(b"\"")
        .unwrap_or(line)
        .split_at_checked(4)?;
    let (delimiter, rest) = rest.split_first()?;
    let is_filler = |byte: &u8| byte == delimiter || b"\" ".contains(byte);
    let is_declared = name.eq_ignore_ascii_case(b"sep=") && rest.iter().all(is_filler);
    (is_declared && Layout::can_delimit(*delimiter)).then_some(*delimiter)
}

/// The first row with several fields that is more than half as full as the fullest.
fn likeliest_header(tables: &[Table], searched: usize) -> Option<(&Table, &Record)> {
    let headers = tables.iter().filter_map(|table| {
        let rows = || table.rows.iter().take(searched);
        let most = rows().map(Record::filled).max()?;
        Some((table, rows().find(|row| 2 * row.filled() > most)?))
    });
    headers.min_by_key(|(_, row)| (row.filled() == 1, row.line, usize::MAX - row.filled()))
}

/// Chooses the delimiter of a file without a header: a tab if the extension implies one, and
/// otherwise the one that clearly fits the most rows.
fn likeliest_table<'a>(tables: &'a [Table], shape: &Shape) -> Result<&'a Table, String> {
    let is_implied = |table: &&Table| shape.is_tsv && table.delimiter == b'\t' && table.is_split();
    if let Some(table) = tables.iter().find(is_implied) {
        return Ok(table);
    }
    if tables.iter().any(|table| table.cut.is_some()) {
        return likeliest_cut_table(tables);
    }
    let width = shape.layout.columns.len();
    let most = tables.iter().map(|table| table.fitting(width)).max();
    let most = most.unwrap_or(0);
    let best = tables.iter().find(|table| table.fitting(width) == most);
    let best = best.unwrap_or(&tables[0]);
    let is_close = |other: &&Table| {
        let fitting = other.fitting(width);
        let fitting = fitting.max(best.fitting_with(other.delimiter, width));
        other.delimiter != best.delimiter && fitting > 0 && fitting + most.div_ceil(4) >= most
    };
    match tables.iter().find(is_close) {
        Some(other) if most > 0 => Err(ambiguous(best, other)),
        Some(_) | None => Ok(best),
    }
}

/// Chooses a delimiter from the start of one long row. A quote that follows a delimiter and stays
/// open is good evidence, because the other delimiters then occur inside that field.
fn likeliest_cut_table(tables: &[Table]) -> Result<&Table, String> {
    let found = |is_in_quotes: bool| {
        let is_match = move |cut: Cut| cut.has_delimiter && cut.is_in_quotes == is_in_quotes;
        Vec::from_iter(
            tables
                .iter()
                .filter(|table| table.cut.is_some_and(is_match)),
        )
    };
    match (&found(true)[..], &found(false)[..]) {
        ([table], _) | ([], [table]) => Ok(table),
        ([], []) => Ok(&tables[0]),
        _ => Err(FIRST_ROW_TOO_LONG.to_owned()),
    }
}

fn ambiguous(one: &Table, other: &Table) -> String {
    format!(
        "the delimiter could be {:?} or {:?}; choose one with --delimiter",
        char::from(one.delimiter),
        char::from(other.delimiter)
    )
}

/// The first rows of the sample that are not blank, as one delimiter splits them.
struct Table {
    delimiter: u8,
    rows: Vec<Record>,
    /// Set if the sample ends inside the first row.
    cut: Option<Cut>,
}

#[derive(Clone, Copy)]
struct Cut {
    has_delimiter: bool,
    is_in_quotes: bool,
}

impl Table {
    fn read(sample: &[u8], delimiter: u8, from: u64, layout: &Layout) -> Self {
        let before = true;
        let after = true;
        let mut records = Records::new(sample, delimiter, Padding { before, after }, layout);
        let mut rows = Vec::new();
        let mut row = Record::default();
        let mut cut = None;
        // Errors are reported when the file itself is read.
        records.skip_to(from).ok();
        while rows.len() < HEADER_ROWS_MAX + DATA_ROWS {
            let read = records.read(&mut row);
            if read != Ok(true) {
                if sample.len() == SAMPLE_BYTES {
                    cut = Cut::of(&rows, read.is_err().then_some(&row));
                }
                // The sample may end in the middle of its last row.
                if sample.len() == SAMPLE_BYTES && rows.len() > 1 {
                    rows.pop();
                }
                break;
            }
            if row.filled() > 0 {
                rows.push(std::mem::take(&mut row));
            }
        }
        Self {
            delimiter,
            rows,
            cut,
        }
    }

    /// How many rows have `width` fields, or if that is 0, as many as the first row but several.
    fn fitting(&self, width: usize) -> usize {
        let width = if width == 0 { self.width() } else { width };
        let is_fit = |row: &&Record| row.len() == width && width > 1 && !row.has_stray_quote;
        self.rows.iter().filter(is_fit).count()
    }

    /// Like [`Self::fitting`] for another delimiter, but by this table's rows and quotes. One
    /// quote at the start of a field can spoil any number of rows in that delimiter's own table.
    fn fitting_with(&self, delimiter: u8, width: usize) -> usize {
        let widths = self.rows.iter().map(|row| {
            let bytes = row.unquoted().flat_map(|(_, field)| field);
            1 + bytes.filter(|byte| **byte == delimiter).count()
        });
        let first = widths.clone().next().unwrap_or(1);
        let width = if width == 0 { first } else { width };
        widths.filter(|found| *found == width && width > 1).count()
    }

    /// Whether the delimiter occurs in at least half of the rows.
    fn is_split(&self) -> bool {
        let split = self.rows.iter().filter(|row| row.len() > 1).count();
        let is_split = split > 0 && 2 * split >= self.rows.len();
        self.cut.map_or(is_split, |cut| cut.has_delimiter)
    }

    /// The number of fields in its first row.
    fn width(&self) -> usize {
        self.rows.first().map_or(1, Record::len)
    }

    fn candidate(&self, at: usize, fields: &Fields) -> Option<Candidate<'_>> {
        let header = self.rows.get(at)?;
        let mut columns = Columns::find(header, fields, true).ok()?;
        // Choosing a repeated header would skip the rows above it.
        let is_same = |earlier: &Record| earlier.fields().eq(header.fields());
        if self.rows[..at].iter().any(is_same) {
            return None;
        }
        let data = &self.rows[at + 1..self.rows.len().min(at + 1 + DATA_ROWS)];
        columns.has_longer_rows = !data.is_empty() && data.iter().all(|row| columns.pads(row));
        let fitting = data.iter().filter(|row| columns.check(row).is_ok());
        let is_exact = |name: &String| header.fields().any(|field| field == name.as_bytes());
        let is_exact = match fields {
            Fields::Exported => true,
            Fields::Named { key, value } => key.iter().chain(value).all(is_exact),
        };
        Some(Candidate {
            table: self,
            at,
            data,
            fits: 2 * fitting.count() >= data.len(),
            is_standard: is_exact && at == 0 && self.delimiter == b',',
            columns,
        })
    }
}

impl Cut {
    /// `open`: the row in whose quotes the sample ends, after the other `rows`.
    fn of(rows: &[Record], open: Option<&Record>) -> Option<Self> {
        let has_delimiter = match (rows, open) {
            ([], Some(row)) => row.len() > 0,
            ([row], None) => row.len() > 1,
            _ => return None,
        };
        Some(Self {
            has_delimiter,
            is_in_quotes: open.is_some(),
        })
    }
}

/// A row that names the requested columns.
struct Candidate<'a> {
    table: &'a Table,
    at: usize,
    data: &'a [Record],
    columns: Columns,
    /// Whether most rows below it have its columns.
    fits: bool,
    /// Whether it is the first row of a comma-separated file, and has exactly the requested names.
    is_standard: bool,
}

impl Candidate<'_> {
    fn header(&self) -> &Record {
        &self.table.rows[self.at]
    }

    /// Lower is better. A row with one field may be a title that equals the key's name.
    fn rank(&self) -> (bool, bool, bool, bool, u64) {
        let is_lone = self.header().filled() == 1;
        let line = self.header().line;
        let is_odd = !self.is_standard;
        (self.follows_data(), !self.fits, is_odd, is_lone, line)
    }

    /// Whether skipping the rows above it could lose data. Titles are shorter than the header,
    /// start with `#`, or are few and set off by a blank line.
    fn follows_data(&self) -> bool {
        let header = self.header();
        let above = &self.table.rows[..self.at];
        let is_title =
            |row: &Record| row.filled() < header.filled() || row.field(0).starts_with(b"#");
        let is_set_off = above.last().is_some_and(|last| {
            let breaks = last.fields().flatten().filter(|byte| **byte == b'\n');
            last.line + breaks.count() as u64 + 1 < header.line
        });
        !(above.iter().all(is_title) || is_set_off && above.len() <= SET_OFF_ROWS_MAX)
    }

    fn check(&self, others: &[Self]) -> Result<(), String> {
        let line = self.header().line;
        if self.follows_data() {
            return Err(format!(
                "the first row does not name the requested columns; line {line} does, but the rows \
                 above it look like data: if they are not, use --header-line {line}"
            ));
        }
        let is_rival = |other: &&Self| {
            other.rank() == self.rank() && !other.header().fields().eq(self.header().fields())
        };
        match others.iter().find(is_rival) {
            Some(rival) => Err(ambiguous(self.table, rival.table)),
            None => Ok(()),
        }
    }

    /// Values are trimmed only in a file whose header shows that spaces are part of its layout.
    fn padding(&self) -> Padding {
        let header = self.header();
        let named = (1..header.len()).filter(|at| header.is_filled(*at));
        let mut named = named.peekable();
        let before = named.peek().is_some() && named.all(|at| header.removed(at).before);
        let is_aligned = |row: &Record| (1..row.len()).any(|at| row.removed(at - 1).after);
        let aligned = self.data.iter().filter(|row| is_aligned(row)).count();
        Padding {
            before,
            after: is_aligned(header) && (before || 2 * aligned > self.data.len()),
        }
    }
}

pub(super) const FIRST_ROW_TOO_LONG: &str = "the first row is longer than the 256 KiB from which \
    the delimiter is detected; specify it with --delimiter";
const DELIMITERS: [u8; 4] = *b",;\t|";
/// Rows that are searched for the header, not counting blank ones.
const HEADER_ROWS_MAX: usize = 50;
/// Rows as wide as the header that are skipped if a blank line follows them.
const SET_OFF_ROWS_MAX: usize = 10;
/// Rows below a header that are compared with it.
const DATA_ROWS: usize = 20;
