//! `annulet export`: writes a bucket to a file or a directory, page by page.

mod folder;
mod sink;
mod summary;

use self::sink::{Destination, Sink};
use self::summary::Summary;
use crate::args::{Common, Target};
use crate::clock;
use crate::connect::{self, Session};
use crate::failure::{Exit, Failure};
use crate::pages::Pages;
use crate::progress::Progress;
use crate::signals::StopSignals;
use crate::transfer::Format;
use crate::transfer::state::{self, StateFile};
use annulet::{Level, Mode, ScanOptions, ScanPage};
use clap::Args;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

#[derive(Args, Debug)]
#[command(after_help = HELP)]
pub(crate) struct ExportArgs {
    /// Destination: a .jsonl or .csv file, a directory (existing, or ending in a slash), or `-` for
    /// standard output
    path: PathBuf,
    /// Output format. Defaults to the format that the path implies, or JSON Lines on standard
    /// output
    #[arg(long, value_enum)]
    format: Option<Format>,
    /// Save progress in this state file, and resume from it if it exists
    #[arg(long, value_name = "STATE")]
    resume: Option<PathBuf>,
    /// Overwrite an existing file, or write into a non-empty directory. With --resume, a non-empty
    /// file is not overwritten
    #[arg(long)]
    force: bool,
    /// In a directory, also write the keys that expire. Their files have no TTL
    #[arg(long)]
    drop_ttls: bool,
    #[command(flatten)]
    target: Target,
}

const HELP: &str = "\
An export is not a snapshot. A key that exists throughout appears exactly once; a key that is \
written or deleted meanwhile may or may not appear. `annulet import` reads the output.
Unless --level is given, the export reads from a quorum even if the default level is `one` or \
`available`. If that is `local_quorum` and the profile has no region, it reads at `each_quorum`.

JSON Lines: one object per record, with key, value and, if it expires, expires_at_ms. Data that is \
not UTF-8 is in key_base64 or value_base64 instead.
CSV: the columns are key,value,key_base64,value_base64,expires_at_ms. The base64 columns are used \
for data that is not UTF-8 or that a spreadsheet could run as a formula.
Directory (--format folder): one file per key; slashes in a key form subdirectories. A key is \
skipped, and the exit code is 3, if it expires, has concurrent values or cannot have its own path, \
as on a case-insensitive file system. JSON Lines supports every key.
Concurrent values of a key are exported as separate records, each with its own expiry, and become \
siblings again when imported.";

/// The checkpoint in an export's state file.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Done {
    /// The start of the next page; `None` if no page has been written.
    cursor: Option<String>,
    /// The file's length at that cursor.
    file_bytes: u64,
    entries: u64,
    bytes: u64,
    left_out: u64,
}

pub(crate) async fn run(args: ExportArgs, common: &Common) -> Result<Exit, Failure> {
    let destination = destination(&args)?;
    let session = connect::session(common, &args.target).await?;
    session.client.mark_bulk();
    let exported = export(&args, &destination, &session, common.json).await;
    session.client.close().await;
    match exported? {
        // The reader has closed standard output, so no summary is printed.
        (_, Some(failure)) if failure.exit() == Exit::Done => Err(failure),
        (summary, failure) => {
            let exit = summary.report(common.json, destination.is_standard_output())?;
            failure.map_or(Ok(exit), Err)
        }
    }
}

fn destination(args: &ExportArgs) -> Result<Destination, Failure> {
    let destination = Destination {
        path: args.path.clone(),
        format: format_of(args)?,
        force: args.force,
        drops_ttls: args.drop_ttls,
        resumable: args.resume.is_some(),
    };
    if args.drop_ttls && destination.format != Format::Folder {
        return Err(Failure::usage("--drop-ttls applies only to a directory"));
    }
    if destination.is_standard_output() {
        if args.resume.is_some() {
            return Err(Failure::usage("cannot resume an export to standard output")
                .advise("export to a file, or omit --resume"));
        }
        if destination.format == Format::Folder {
            return Err(
                Failure::usage("cannot write --format folder to standard output")
                    .advise("specify a directory, or use --format jsonl"),
            );
        }
    }
    if let Some(state) = &args.resume {
        state::refuse_overlap(state, &args.path)?;
    }
    match &args.resume {
        Some(state) if state.exists() => {}
        Some(_) | None => destination.check()?,
    }
    Ok(destination)
}

fn format_of(args: &ExportArgs) -> Result<Format, Failure> {
    let path = args.path.as_path();
    let ends_in_slash = path.as_os_str().as_encoded_bytes().ends_with(b"/");
    match args.format {
        Some(format) => Ok(format),
        None if path.as_os_str() == "-" => Ok(Format::Jsonl),
        None if ends_in_slash || path.is_dir() => Ok(Format::Folder),
        None => Format::of_name(path).ok_or_else(|| {
            Failure::usage(format!(
                "{} does not end in .jsonl, .csv or a slash",
                path.display()
            ))
            .advise("specify --format jsonl, --format csv or --format folder")
        }),
    }
}

/// Opens the `--resume` state file, if one is given, and loads its checkpoint.
fn open_state(
    args: &ExportArgs,
    destination: &Destination,
    session: &Session,
) -> Result<(Option<StateFile>, Option<Done>), Failure> {
    let Some(path) = &args.resume else {
        return Ok((None, None));
    };
    let of = state::of(
        "export",
        session,
        destination.path.as_path(),
        destination.format.name(),
    );
    let (state, done) = StateFile::open_alone(path, of)?;
    Ok((Some(state), done))
}

/// Raises the default read level to quorum if it reads only one replica. Otherwise the export could
/// silently omit writes that this replica lacks. Without a region, it reads all of them.
fn raised_level(session: &Session) -> Option<Level> {
    let view = session.client.view();
    let bucket = view.bucket_named(&session.bucket_name)?;
    let raised = match session.level_in_effect(false)? {
        Level::One | Level::Available => Level::Quorum,
        Level::LocalQuorum if !session.has_region => Level::EachQuorum,
        _ => return None,
    };
    // A strong bucket accepts no consistency level.
    (bucket.mode != Mode::Strong).then_some(raised)
}

/// A running export.
struct Export {
    sink: Sink,
    state: Option<StateFile>,
    summary: Summary,
    progress: Progress,
}

async fn export(
    args: &ExportArgs,
    destination: &Destination,
    session: &Session,
    json: bool,
) -> Result<(Summary, Option<Failure>), Failure> {
    session.check_bucket().await?;
    // Caught only now, so that Ctrl-C exits at once while no node answers.
    let mut signals = StopSignals::catch()?;
    let (state, done) = open_state(args, destination, session)?;
    if done.is_none() {
        // Check again: another run may have finished and removed the state file meanwhile.
        destination.check()?;
    }
    let reading = session.reading();
    let options = ScanOptions {
        page_entries: PAGE_ENTRIES,
        cursor: done.as_ref().and_then(|done| done.cursor.clone()),
        level: reading.level.or_else(|| raised_level(session)),
        timeout: reading.timeout,
        ..ScanOptions::default()
    };
    let mut pages = Pages::new(session, options, None)?;
    let mut export = Export {
        sink: Sink::open(destination, done.as_ref().map(|done| done.file_bytes))?,
        state,
        summary: Summary::new(done),
        progress: Progress::start("keys", Some(RING), json),
    };
    if let Some(state) = &export.state {
        export.sink.sync()?;
        let done = export.summary.done(pages.cursor(), export.sink.length());
        state.begin(&done)?;
    }
    let failure = export.all(&mut pages, &mut signals).await.err();
    export.progress.finish();
    let Export { mut summary, .. } = export;
    summary.end(failure.is_some());
    Ok((summary, failure))
}

impl Export {
    async fn all(&mut self, pages: &mut Pages, signals: &mut StopSignals) -> Result<(), Failure> {
        loop {
            let progress = &self.progress;
            let next = tokio::select! {
                biased;
                signal = signals.next() => Err(Failure::failed(format!("stopped by {signal}"))),
                page = pages.next(|text| progress.say(text)) => page,
            };
            match next {
                Ok(Some(page)) => {
                    self.write(&page)?;
                    // Finish before polling for signals. The last page has no cursor, so a
                    // checkpoint here would restart the export from the beginning.
                    if page.cursor.is_none() {
                        return self.finish();
                    }
                }
                Ok(None) => return self.finish(),
                Err(failure) => {
                    let saved = self.checkpoint(pages.cursor());
                    return Err(match (&self.state, saved) {
                        (Some(state), Ok(())) => failure.advise(state.resume_advice()),
                        // The previous checkpoint is still valid.
                        (Some(state), Err(error)) => {
                            failure.advise(format!("{} ({error})", state.resume_advice()))
                        }
                        (None, _) => failure,
                    });
                }
            }
        }
    }

    fn write(&mut self, page: &ScanPage) -> Result<(), Failure> {
        let written = self
            .sink
            .write(&page.entries, &mut self.summary, &self.progress);
        written.map_err(|failure| match &self.state {
            // There is no checkpoint for this page, so a resumed export writes it again.
            Some(state) => failure.advise(format!(
                "check the free space and the permissions; then {}",
                state.resume_advice()
            )),
            None => failure,
        })?;
        let cursor = page.cursor.as_deref();
        let position = cursor.map_or(RING, ring_position);
        self.progress.done(self.summary.entries_now(), position);
        let is_due = self.state.as_ref().is_some_and(StateFile::is_due);
        match cursor {
            Some(_) if is_due => self.checkpoint(cursor),
            Some(_) | None => Ok(()),
        }
    }

    /// Syncs the output, then saves a checkpoint at this cursor.
    fn checkpoint(&mut self, cursor: Option<&str>) -> Result<(), Failure> {
        let Some(state) = &mut self.state else {
            return Ok(());
        };
        let began = clock::now();
        self.sink.sync()?;
        let done = self.summary.done(cursor, self.sink.length());
        state.save(&done, began)
    }

    /// Syncs the output, moves it into place, and removes the state file.
    fn finish(&mut self) -> Result<(), Failure> {
        self.sink.sync()?;
        self.sink.replace()?;
        self.state.take().map_or(Ok(()), StateFile::remove)
    }
}

/// A cursor's position on the progress bar. A cursor starts with a key's hash.
fn ring_position(cursor: &str) -> u64 {
    let hash = cursor
        .get(..16)
        .map(|digits| u64::from_str_radix(digits, 16));
    match hash {
        Some(Ok(hash)) => hash >> (u64::BITS - RING.trailing_zeros()),
        Some(Err(_)) | None => 0,
    }
}

/// The length of the progress bar, which stands for the whole ring.
const RING: u64 = 1 << 32;
/// The maximum page size, to minimise the number of requests.
const PAGE_ENTRIES: u32 = 1_024;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_follows_the_hash_prefix_of_the_cursor() {
        assert_eq!(ring_position("0000000000000000"), 0);
        assert_eq!(ring_position("8000000000000000000000016b"), RING / 2);
        assert_eq!(ring_position("ffffffffffffffff"), RING - 1);
        assert_eq!(ring_position("short"), 0);
    }

    #[test]
    fn format_is_inferred_from_the_path_unless_a_flag_sets_it() {
        let check = |path: &str, format: Option<Format>, expected: Option<Format>| {
            let args = ExportArgs {
                path: path.into(),
                format,
                resume: None,
                force: false,
                drop_ttls: false,
                target: Target {
                    bucket: None,
                    level: None,
                    timeout: None,
                },
            };
            assert_eq!(format_of(&args).ok(), expected, "{path}");
        };
        check("a.jsonl", None, Some(Format::Jsonl));
        check("a.NDJSON", None, Some(Format::Jsonl));
        check("a.csv", None, Some(Format::Csv));
        check("a/", None, Some(Format::Folder));
        check("/", None, Some(Format::Folder));
        check("-", None, Some(Format::Jsonl));
        check("a.csv", Some(Format::Jsonl), Some(Format::Jsonl));
        check("a.txt", None, None);
        check("a.txt", Some(Format::Folder), Some(Format::Folder));
    }
}
