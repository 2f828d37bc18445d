//! Opens the input of an import, and checks it before anything is stored.

use super::ImportArgs;
use super::repeats::SeenRows;
use super::rows::redis::RedisRows;
use super::rows::{JsonLayout, Layout, Rows, dumps};
use crate::connect::Session;
use crate::failure::Failure;
use crate::transfer::Format;
use annulet::Mode;
use std::fs::{File, Metadata};
use std::io::{Read, Seek};
use std::time::UNIX_EPOCH;

/// The open input of an import.
pub(super) struct Source {
    pub(super) format: &'static str,
    pub(super) rows: Rows,
    /// The bytes of a file or the keys of a Redis database, if their number is known.
    pub(super) length: Option<u64>,
    /// The file's modification time, in milliseconds since the Unix epoch.
    pub(super) modified_ms: Option<u64>,
    /// The input, if it can be read twice.
    file: Option<File>,
}

impl Source {
    pub(super) fn open(args: &ImportArgs) -> Result<Self, Failure> {
        let path = args.path.as_path();
        if args.is_url() {
            let rows = RedisRows::open(&path.to_string_lossy(), &args.redis, &args.prefix)?;
            if rows.has_field_ttls && !args.expiry.allow_no_expiry {
                let why = "the database has hash fields with a TTL, which cannot be copied";
                let advice = "pass --allow-no-expiry to let them expire only with their key";
                return Err(Failure::usage(why).advise(advice));
            }
            return Ok(Self {
                format: "redis",
                length: rows.keys,
                rows: Rows::Redis(Box::new(rows)),
                modified_ms: None,
                file: None,
            });
        }
        let format = format_of(args)?;
        if format != Format::Csv && args.layout != Layout::default() {
            return Err(Failure::usage(
                "--delimiter, --header-line, --no-header, --columns, --escape, --keep-spaces, \
                 --no-quoting and --quoted-newlines apply only to CSV",
            ));
        }
        if format != Format::Jsonl && args.json_layout != JsonLayout::default() {
            return Err(Failure::usage("--map and --base64 apply only to JSON"));
        }
        if args.is_standard_input() {
            return Self::of_stream(std::io::stdin(), "standard input", format, args);
        }
        if format == Format::Folder {
            if args.has_key() {
                return Err(Failure::usage("--key applies only to the rows of a file").advise(
                    "omit --key: each file in a directory is stored under its path, after --prefix",
                ));
            }
            let rows = Rows::folder(path, &args.prefix)
                .map_err(|why| Failure::usage(format!("{}: {why}", path.display())))?;
            return Ok(Self {
                format: format.name(),
                rows,
                length: None,
                modified_ms: None,
                file: None,
            });
        }
        Self::of_file(format, args)
    }

    fn of_file(format: Format, args: &ImportArgs) -> Result<Self, Failure> {
        let path = args.path.as_path();
        let name = path.to_string_lossy();
        let unreadable = |error| Failure::unreadable(path, &error);
        let file = File::open(path).map_err(unreadable)?;
        let about = file.metadata().map_err(unreadable)?;
        if about.is_dir() {
            return Err(Failure::usage(format!("{} is a directory", path.display()))
                .advise("specify a file, or use --format folder"));
        }
        let copy = file.try_clone().map_err(unreadable)?;
        Ok(Self {
            length: Some(about.len()),
            modified_ms: modified_ms(&about),
            file: about.is_file().then_some(copy),
            ..Self::of_stream(file, &name, format, args)?
        })
    }

    /// Checks that the input suits the bucket. A file is checked whole before its first row is
    /// stored. A pipe can be read only once, so the check of its repeated keys is returned.
    pub(super) fn fit_to(
        &mut self,
        session: &Session,
        args: &ImportArgs,
    ) -> Result<Option<SeenRows>, Failure> {
        let view = session.client.view();
        let name = &session.bucket_name;
        let bucket = view.bucket_named(name);
        let has_siblings = bucket.is_some_and(|bucket| bucket.mode == Mode::Siblings);
        if let Rows::Redis(rows) = &mut self.rows {
            rows.value_bytes_max = view.value_bytes_max as usize;
            if has_siblings {
                let why =
                    format!("bucket {name} has mode siblings, which Redis clients cannot use");
                return Err(Failure::usage(why).advise("import into a strong or lww bucket"));
            }
        }
        let groups = bucket.and_then(|bucket| view.groups(bucket.number));
        let separator = groups.and_then(|groups| u8::try_from(groups.separator).ok());
        if args.key.len() > 1 && separator.is_none() {
            let why = format!("bucket {name} has no separator to join the parts of a key with");
            return Err(Failure::usage(why).advise("import into a bucket that has --group-by"));
        }
        self.rows.set_separator(separator);
        let loses_repeats = args.has_key() && !has_siblings && !args.allow_repeated_keys;
        let seen = loses_repeats.then(SeenRows::default);
        let Some(file) = &self.file else {
            return Ok(seen);
        };
        if args.resume.as_ref().is_some_and(|state| state.exists()) {
            return Ok(None);
        }
        if let Some(why) = Self::reread(file, separator, args)?.find_refusal(seen) {
            return Err(Failure::usage(format!("{}: {why}", args.path.display())));
        }
        self.rows = Self::reread(file, separator, args)?;
        Ok(None)
    }

    /// The rows of a file from its start.
    fn reread(file: &File, separator: Option<u8>, args: &ImportArgs) -> Result<Rows, Failure> {
        let unreadable = |error| Failure::unreadable(&args.path, &error);
        let mut file = file.try_clone().map_err(unreadable)?;
        file.rewind().map_err(unreadable)?;
        let name = args.path.to_string_lossy();
        let mut rows = Self::of_stream(file, &name, format_of(args)?, args)?.rows;
        rows.set_separator(separator);
        Ok(rows)
    }

    fn of_stream(
        input: impl Read + Send + 'static,
        name: &str,
        format: Format,
        args: &ImportArgs,
    ) -> Result<Self, Failure> {
        let rows = match format {
            Format::Csv => Rows::csv(input, args.shape()),
            Format::Jsonl => Rows::jsonl(input, args.shape()),
            Format::Folder => Err("--format folder requires a directory".to_owned()),
        };
        Ok(Self {
            format: format.name(),
            rows: rows.map_err(|why| Failure::usage(format!("{name}: {why}")))?,
            length: None,
            modified_ms: None,
            file: None,
        })
    }
}

fn format_of(args: &ImportArgs) -> Result<Format, Failure> {
    let path = args.path.as_path();
    let ends_in = |name: &str| args.has_extension(name);
    match args.format {
        Some(format) => Ok(format),
        None if args.is_standard_input() => Ok(Format::Jsonl),
        None if path.is_dir() => Ok(Format::Folder),
        None if args.is_tsv() => Ok(Format::Csv),
        None if ends_in("json") => Ok(Format::Jsonl),
        None if ["xlsx", "xls", "ods"].into_iter().any(ends_in) => {
            let why = format!("{} is a spreadsheet workbook", path.display());
            Err(Failure::usage(why).advise("save the sheet as CSV, and import that file"))
        }
        None => Format::of_name(path).ok_or_else(|| {
            if let Some(why) = dumps::why_file_is_unreadable(path) {
                return Failure::usage(format!("{}: {why}", path.display()));
            }
            Failure::usage(format!(
                "{} does not end in .csv, .tsv, .json or .jsonl",
                path.display()
            ))
            .advise("specify --format csv or --format jsonl")
        }),
    }
}

fn modified_ms(about: &Metadata) -> Option<u64> {
    let modified = about.modified().ok()?.duration_since(UNIX_EPOCH).ok()?;
    u64::try_from(modified.as_millis()).ok()
}
