//! `annulet import`: stores the rows of a file, the files of a directory or the keys of a Redis
//! database. One chunk is stored while the next is read, so memory holds at most three chunks.

mod reach;
mod repeats;
mod rows;
mod silent;
mod source;
mod store;
mod summary;
mod warnings;

use self::reach::Reach;
use self::repeats::SeenRows;
use self::rows::redis::RedisArgs;
use self::rows::{Broken, ExpiryFields, Fields, JsonLayout, KeyFormat, Layout, Notation};
use self::rows::{Row, Rows, Shape, dumps};
use self::silent::Silent;
use self::source::Source;
use self::store::{Destination, Outcome};
use self::summary::{Done, RowResult, RowStatus, Summary};
use self::warnings::{SeenKeys, Warning, Warnings};
use crate::args::{Common, Target};
use crate::connect::{self, Session};
use crate::failure::{Exit, Failure};
use crate::progress::Progress;
use crate::signals::StopSignals;
use crate::transfer::backup::manifest;
use crate::transfer::space::SpaceGuard;
use crate::transfer::state::{self, StateFile};
use crate::transfer::{Format, confirm_intent};
use crate::{clock, output, units};
use annulet::{Mode, Ttl};
use clap::Args;
use serde_json::Value;
use std::collections::{BTreeMap, HashMap};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::mpsc;

#[derive(Args, Debug)]
#[command(after_help = HELP)]
pub(crate) struct ImportArgs {
    /// File, directory or `redis://` URL to import, or `-` for standard input
    path: PathBuf,
    /// Input format. Defaults to the format that the path implies, or JSON Lines on standard input.
    /// `jsonl` also reads a JSON array
    #[arg(long, value_enum)]
    format: Option<Format>,
    /// Column, field or path such as `user.id` that holds the key. Repeat it to join several parts
    /// with the bucket's separator. By default, the file must be in the format of `annulet export`
    #[arg(long, value_name = "COLUMN")]
    key: Vec<String>,
    /// Keep the last of several different rows with one key, instead of refusing the file
    #[arg(long, requires = "key")]
    allow_repeated_keys: bool,
    /// Column or field that holds the value. By default, the value is the whole row as JSON
    #[arg(long, value_name = "COLUMN")]
    value: Option<String>,
    #[command(flatten)]
    expiry: ExpiryFields,
    /// Prefix to add to every key
    #[arg(long, default_value = "", value_name = "P")]
    prefix: String,
    /// Stop at the first row that cannot be stored
    #[arg(long)]
    strict: bool,
    /// TTL, such as 90s or 1h, or `never`. Defaults to each record's expiry for an exported file
    /// or Redis, and to the bucket's TTL otherwise. With --expires-at or --ttl-field, it applies
    /// only to rows without an expiry
    #[arg(long, value_name = "D", value_parser = units::ttl)]
    ttl: Option<Ttl>,
    /// Save progress in this state file, and resume from it if it exists
    #[arg(long, value_name = "STATE")]
    resume: Option<PathBuf>,
    #[command(flatten)]
    layout: Layout,
    #[command(flatten)]
    json_layout: JsonLayout,
    #[command(flatten)]
    redis: RedisArgs,
    #[command(flatten)]
    target: Target,
}

const HELP: &str = "\
A file written by `annulet export` needs no --key. Its records keep their expiry: records without \
one never expire, and expired records are skipped and counted.
The JSON of `consul kv export` and `etcdctl get -w json` needs no --key either, and is decoded.
In other files, a row's expiry applies only if --expires-at or --ttl-field names its field. \
An unused or ambiguous expiry is refused, with the flag that settles it.
Names of columns and fields match regardless of case and surrounding spaces. Blank rows are skipped.
For a directory, each file below it becomes a value, with its relative path as the key. Symbolic \
links are not followed.
For redis://[USER@]HOST[:PORT][/DATABASE], or rediss:// with TLS, strings, hashes and sets are \
copied with their TTLs, and other keys are skipped and counted. The password comes from \
$REDISCLI_AUTH. Stop the writers first, because the import is not a snapshot.
With --resume, the next run restarts at the first row that failed because nodes were unreachable, \
so no such row is skipped.";

pub(crate) async fn run(args: ImportArgs, common: &Common) -> Result<Exit, Failure> {
    args.check()?;
    let mut source = Source::open(&args)?;
    if let Some(note) = source.rows.note().filter(|_| !common.json) {
        output::note(&format!("note: {note}"));
    }
    let input_warning = args.directory_warning();
    confirm_intent(input_warning.as_deref(), common.json)?;
    let session = connect::session(common, &args.target).await?;
    session.client.mark_bulk();
    session.check_bucket().await?;
    let seen = source.fit_to(&session, &args)?;
    // Caught only now, so that Ctrl-C exits at once while no node answers.
    let mut signals = StopSignals::catch()?;
    let (state, done) = open_state(&args, &source, &session)?;
    let is_resumed = done.is_some();
    let done = done.unwrap_or_default();
    let rows = done.rows();
    let last_path = done.last_path();
    let last_line = done.last_line();
    let mut summary = Summary::new(done, args.strict);
    summary.note = source.rows.note().map(str::to_owned);
    summary.input_warning = input_warning;
    let is_redis = matches!(source.rows, Rows::Redis(_));
    summary.skipped = is_redis.then(BTreeMap::new);
    let unit = if is_redis { "keys" } else { "rows" };
    let mut import = Import {
        guard: SpaceGuard::new(&session.client, 1),
        session,
        state,
        summary,
        progress: Progress::start(unit, source.length, common.json),
        bytes_read: source.rows.bytes_read(),
        is_resumed,
        reach: Reach::default(),
        silent: Silent::default(),
        seen: SeenKeys::default(),
        args,
    };
    if let Some(state) = &import.state {
        state.begin(import.summary.done())?;
    }
    let (sender, chunks) = mpsc::channel(CHUNKS_READ_AHEAD);
    // Not a blocking task: the runtime would wait for it, and a pipe can block forever.
    let reader = std::thread::spawn(move || {
        source.rows.skip(rows, last_path, last_line)?;
        read_chunks(&mut source.rows, seen, &sender);
        Ok(source.rows.finish())
    });
    let mut ended = import.all(chunks, &mut signals).await;
    if ended.is_ok() && !import.summary.stopped {
        // The channel also closes if the reader fails.
        match reader.join() {
            Ok(Ok(Ok(losses))) => import.summary.losses = losses,
            Ok(Ok(Err(failure))) => {
                import.summary.stopped = true;
                ended = Err(failure);
            }
            Ok(Err(broken)) => import
                .summary
                .add(RowResult::broken(broken), &import.progress),
            Err(_) => ended = Err(Failure::failed("the thread that reads the input failed")),
        }
    }
    import.progress.finish();
    import.session.client.close().await;
    import.summary.end();
    import.end(ended, common.json)
}

impl ImportArgs {
    /// Refuses flags that do not apply to the source.
    fn check(&self) -> Result<(), Failure> {
        let names_fields = self.value.is_some() || self.has_expiry_fields();
        if names_fields && !self.has_key() && !self.json_layout.map {
            let why = "--value, --expires-at and --ttl-field require --key or --map";
            return Err(Failure::usage(why));
        }
        if self.expiry.notation != Notation::default() && !self.has_expiry_fields() {
            let why = "the flags that interpret an expiry require --expires-at or --ttl-field";
            return Err(Failure::usage(why));
        }
        if self.is_url() {
            let has_file_flags = self.format.is_some()
                || self.has_key()
                || self.resume.is_some()
                || self.layout != Layout::default()
                || self.json_layout != JsonLayout::default();
            if has_file_flags {
                let why = "--format, --key, --resume and the flags for files do not apply to a URL";
                return Err(Failure::usage(why));
            }
        } else if self.redis != RedisArgs::default() {
            return Err(Failure::usage("the --redis flags require a Redis URL"));
        }
        match &self.resume {
            Some(_) if self.is_standard_input() => {
                let why = "cannot resume an import from standard input";
                Err(Failure::usage(why).advise("import from a file, or omit --resume"))
            }
            Some(state) => state::refuse_overlap(state, &self.path),
            None => Ok(()),
        }
    }

    fn has_key(&self) -> bool {
        !self.key.is_empty()
    }

    fn has_expiry_fields(&self) -> bool {
        self.expiry.names().next().is_some()
    }

    fn has_extension(&self, name: &str) -> bool {
        let extension = self.path.extension();
        extension.is_some_and(|it| it.eq_ignore_ascii_case(name))
    }

    fn is_tsv(&self) -> bool {
        self.has_extension("tsv") || self.has_extension("tab")
    }

    /// Any scheme counts, because the error for a missing file would print the URL's password.
    fn is_url(&self) -> bool {
        self.path.to_string_lossy().contains("://") && !self.path.exists()
    }

    fn is_standard_input(&self) -> bool {
        self.path.as_os_str() == "-"
    }

    /// Warns of a directory whose files are not meant to be values.
    fn directory_warning(&self) -> Option<String> {
        if self.format.is_none() && dumps::is_dynamodb_export(&self.path) {
            return Some(format!(
                "{} is a DynamoDB export, and import stores each of its files as one value; to \
                 import its items, decompress the files in `data`, and {}",
                self.path.display(),
                dumps::CONVERT_DYNAMODB
            ));
        }
        (self.format.is_none() && manifest::is_backup(&self.path)).then(|| {
            format!(
                "{0} is a backup, and import stores its files as keys; to restore its data, run \
                 `annulet restore {0}` instead",
                self.path.display()
            )
        })
    }

    fn shape(&self) -> Shape {
        let (key, value) = (self.key.clone(), self.value.clone());
        Shape {
            fields: if self.has_key() {
                Fields::Named { key, value }
            } else {
                Fields::Exported
            },
            map_value: self.value.clone().filter(|_| self.json_layout.map),
            expiry: self.expiry.clone(),
            has_ttl: self.ttl.is_some(),
            is_tsv: self.is_tsv(),
            key_format: KeyFormat {
                prefix: self.prefix.clone(),
                separator: None,
            },
            layout: self.layout.clone(),
            json: self.json_layout,
        }
    }
}

/// Opens the `--resume` state file, if one is given, and loads its checkpoint.
fn open_state(
    args: &ImportArgs,
    source: &Source,
    session: &Session,
) -> Result<(Option<StateFile>, Option<Done>), Failure> {
    let Some(path) = &args.resume else {
        return Ok((None, None));
    };
    let mut of = state::of("import", session, args.path.as_path(), source.format);
    let mut add = |name: &str, value: Value| of.insert(name.to_owned(), value);
    add("length", source.length.into());
    add("modified_ms", source.modified_ms.into());
    add("key", args.key.first().cloned().into());
    if let [_, _, ..] = args.key[..] {
        add("key_parts", args.key.as_slice().into());
    }
    add("value", args.value.as_deref().into());
    add("prefix", args.prefix.as_str().into());
    // Only if given, so that state files of releases without these flags still match.
    let layout = Layout {
        quoted_newlines: false,
        ..args.layout.clone()
    };
    if layout != Layout::default() {
        add("delimiter", args.layout.delimiter.into());
        add("header_line", args.layout.header_line.into());
        add("keep_spaces", args.layout.keep_spaces.into());
    }
    for (name, is_set) in [
        ("no_quoting", args.layout.no_quoting),
        ("no_header", args.layout.no_header),
        ("escape", args.layout.escape),
        ("map", args.json_layout.map),
        ("base64", args.json_layout.base64),
    ] {
        if is_set {
            add(name, true.into());
        }
    }
    if args.has_expiry_fields() {
        add("expires_at", args.expiry.expires_at.as_deref().into());
        add("ttl_field", args.expiry.ttl_field.as_deref().into());
    }
    if args.expiry.notation != Notation::default() {
        add("notation", format!("{:?}", args.expiry.notation).into());
    }
    if !args.layout.columns.is_empty() {
        add("columns", args.layout.columns.as_slice().into());
    }
    let (state, done) = StateFile::open_alone(path, of)?;
    Ok((Some(state), done))
}

/// A batch of rows, both valid and invalid, in input order.
#[derive(Default)]
struct Chunk {
    items: Vec<Result<Row, Broken>>,
    bytes: usize,
    warnings: Warnings,
}

fn read_chunks(rows: &mut Rows, mut seen: Option<SeenRows>, sender: &mpsc::Sender<Chunk>) {
    loop {
        let mut chunk = Chunk::default();
        let mut ended = false;
        while chunk.items.len() < CHUNK_ROWS && chunk.bytes < CHUNK_BYTES {
            match rows.next() {
                Some(item) => {
                    chunk.bytes += item
                        .as_ref()
                        .map_or(0, |row| row.key.len() + row.value.len());
                    ended = item.as_ref().is_err_and(|broken| broken.is_last);
                    chunk.items.push(item);
                }
                None => ended = true,
            }
            if ended {
                break;
            }
        }
        chunk.warnings = rows.take_warnings();
        let mut valid = chunk.items.iter().flatten();
        if let Some(why) = valid.find_map(|row| seen.as_mut()?.refusal(row)) {
            chunk.warnings.refuse(why);
        }
        // Sending fails if the import has stopped early.
        if sender.blocking_send(chunk).is_err() || ended {
            return;
        }
    }
}

/// A running import.
struct Import {
    args: ImportArgs,
    session: Session,
    /// Whether an earlier run may have stored some of the rows.
    is_resumed: bool,
    reach: Reach,
    guard: SpaceGuard,
    silent: Silent,
    seen: SeenKeys,
    state: Option<StateFile>,
    summary: Summary,
    progress: Progress,
    bytes_read: Arc<AtomicU64>,
}

impl Import {
    /// Stores chunks until the input ends or the import has to stop.
    async fn all(
        &mut self,
        mut chunks: mpsc::Receiver<Chunk>,
        signals: &mut StopSignals,
    ) -> Result<(), Failure> {
        while !self.summary.stopped {
            let next = async {
                let chunk = chunks.recv().await?;
                Some(self.store(chunk).await)
            };
            let next = tokio::select! {
                biased;
                signal = signals.next() => {
                    self.summary.stopped = true;
                    return Err(Failure::failed(format!("stopped by {signal}")));
                }
                next = next => next,
            };
            let Some(results) = next else {
                return Ok(());
            };
            self.summary.stopped = results.is_err();
            for row in results? {
                self.summary.add(row, &self.progress);
            }
            if let Some(error) = self.summary.quota_error.take() {
                return Err(error.into());
            }
            self.summary.stopped |= self.reach.is_lost();
            let position = self.bytes_read.load(Ordering::Relaxed);
            self.progress.done(self.summary.rows_now(), position);
            if self.state.as_ref().is_some_and(StateFile::is_due) {
                self.remember()?;
            }
        }
        Ok(())
    }

    /// Stores a chunk, and returns the result of each row in input order.
    async fn store(&mut self, chunk: Chunk) -> Result<Vec<RowResult>, Failure> {
        if let Some(why) = chunk.warnings.refusal {
            return Err(match self.summary.done().rows() + self.summary.rows_now() {
                0 => Failure::usage(why),
                _ => Failure::failed(format!("{why}; the keys that were stored so far remain")),
            });
        }
        let rows = chunk.items.iter().flatten();
        let bytes: usize = rows.map(|row| row.key.len() + row.value.len()).sum();
        let keys = chunk.items.len() as u64;
        let admitted = (self.guard).admit(&self.session.bucket_name, keys, bytes as u64);
        let advice = "add capacity or free disk space, and run the same command again";
        admitted.await.map_err(|failure| failure.advise(advice))?;
        self.summary.warnings.append(chunk.warnings);
        let mut rows = Vec::with_capacity(chunk.items.len());
        let mut broken = Vec::new();
        for item in chunk.items {
            match item {
                Ok(row) => rows.push(row),
                Err(why) => {
                    broken.push((rows.len(), why));
                    if self.args.strict {
                        break;
                    }
                }
            }
        }
        let to = Destination {
            session: &self.session,
            ttl: self.args.ttl,
            keeps_expiry: self.args.has_expiry_fields(),
            silent: &self.silent,
        };
        let say = |text: &str| self.progress.say(text);
        let mut outcomes = store::store(&rows, to, self.is_resumed, self.reach.pauses(), say).await;
        self.reach.record(&rows, &outcomes);
        for (row, _) in rows
            .iter()
            .zip(&outcomes)
            .filter(|(_, one)| **one == Outcome::Stored)
        {
            self.summary.add_lifetime(to.lifetime_of(row));
        }
        let ended = self.check_keys(&rows, &outcomes);
        store::delete(&self.session, &rows, ended, &mut outcomes).await;
        let mut results = Vec::with_capacity(rows.len() + broken.len());
        let mut broken = broken.into_iter().peekable();
        for (at, (row, outcome)) in rows.into_iter().zip(outcomes).enumerate() {
            while let Some((_, why)) = broken.next_if(|(before, _)| *before <= at) {
                results.push(RowResult::broken(why));
            }
            results.push(RowResult {
                position: row.position,
                status: RowStatus::Tried(outcome, row.value.len() as u64),
            });
        }
        results.extend(broken.map(|(_, why)| RowResult::broken(why)));
        Ok(results)
    }

    /// Warns about stored keys that are repeated or have spaces around them. Returns the expired
    /// rows that replace a row of this run, whose keys must therefore be deleted.
    fn check_keys(&mut self, rows: &[Row], outcomes: &[Outcome]) -> Vec<usize> {
        let view = self.session.client.view();
        let bucket = view.bucket_named(&self.session.bucket_name);
        let has_siblings = bucket.is_some_and(|bucket| bucket.mode == Mode::Siblings);
        let has_key_column = self.args.has_key();
        let repeated = match (has_siblings, has_key_column) {
            (false, _) => Warning::ReplacedValue,
            (true, true) => Warning::AddedSibling,
            // An export repeats the key for each sibling.
            (true, false) => return Vec::new(),
        };
        let warnings = &mut self.summary.warnings;
        // In an export, an expired row may be only one of a key's siblings.
        let expiry_wins = !has_siblings && self.args.has_expiry_fields();
        let mut ended = HashMap::new();
        for (at, (row, outcome)) in rows.iter().zip(outcomes).enumerate() {
            if *outcome == Outcome::Expired && expiry_wins && self.seen.contains(&row.key) {
                warnings.add(repeated.clone(), row.position.clone());
                ended.insert(&row.key, at);
            }
            if *outcome != Outcome::Stored {
                continue;
            }
            ended.remove(&row.key);
            if self.seen.repeats(&row.key) {
                warnings.add(repeated.clone(), row.position.clone());
            }
            let key = String::from_utf8_lossy(&row.key[self.args.prefix.len()..]);
            if has_key_column && key.trim() != key {
                warnings.add(Warning::PaddedKey, row.position.clone());
            }
        }
        ended.into_values().collect()
    }

    fn remember(&mut self) -> Result<(), Failure> {
        match &mut self.state {
            Some(state) => state.save(self.summary.done(), clock::now()),
            None => Ok(()),
        }
    }

    /// Saves or removes the state file, then prints the summary and how to resume.
    fn end(mut self, ended: Result<(), Failure>, json: bool) -> Result<Exit, Failure> {
        let is_whole = ended.is_ok() && self.summary.is_whole();
        let state = if is_whole {
            self.state.take().map_or(Ok(()), StateFile::remove)
        } else {
            self.remember()
        };
        let exit = self.summary.report(json)?;
        match (ended, state, &self.state) {
            (Err(failure), Ok(()), Some(kept)) => Err(failure.advise(kept.resume_advice())),
            (Err(failure), _, _) | (Ok(()), Err(failure), _) => Err(failure),
            (Ok(()), Ok(()), Some(kept)) if !json => {
                output::note(&format!("  to do: {}", kept.resume_advice()));
                Ok(exit)
            }
            (Ok(()), Ok(()), _) => Ok(exit),
        }
    }
}

const CHUNK_ROWS: usize = 1024;
const CHUNK_BYTES: usize = 4 << 20;
const CHUNKS_READ_AHEAD: usize = 1;
