//! `annulet put`, `get`, `delete`, `exists`, `touch`, `cas`, `increment`: one key each.

use crate::args::{Common, InSession};
use crate::connect;
use crate::failure::{Exit, Failure};
use crate::{output, units};
use annulet::{Context, Entry, IncrementOptions, Outcome, ReadOptions, Ttl, WriteOptions, Written};
use annulet_protocol::limits::VALUE_BYTES_MAX;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use clap::Args;
use serde_json::{Value, json};
use std::ffi::OsString;
use std::io::Read;
use std::path::{Path, PathBuf};

#[derive(Args, Debug)]
pub(crate) struct PutArgs {
    /// The key, 1 to 4096 bytes
    key: OsString,
    /// The value; `-` reads it from standard input
    #[arg(allow_negative_numbers = true, required_unless_present = "file")]
    value: Option<OsString>,
    /// Read the value from a file
    #[arg(long, value_name = "F", conflicts_with = "value")]
    file: Option<PathBuf>,
    /// TTL, such as 90s or 1h, or `never`. Defaults to the bucket's TTL
    #[arg(long, value_name = "D", value_parser = units::ttl)]
    ttl: Option<Ttl>,
    /// Context from an earlier read in a siblings bucket; the write replaces the values that were
    /// read
    #[arg(long, value_name = "C")]
    context: Option<Context>,
    #[command(flatten)]
    target: InSession,
}

#[derive(Args, Debug)]
pub(crate) struct GetArgs {
    /// The key
    key: OsString,
    /// In a strong bucket, read from a single replica: faster, but possibly stale
    #[arg(long)]
    stale: bool,
    #[command(flatten)]
    target: InSession,
}

#[derive(Args, Debug)]
pub(crate) struct DeleteArgs {
    /// The key
    key: OsString,
    /// Context from an earlier read in a siblings bucket; the write replaces the values that were
    /// read
    #[arg(long, value_name = "C")]
    context: Option<Context>,
    #[command(flatten)]
    target: InSession,
}

#[derive(Args, Debug)]
#[command(group = clap::ArgGroup::new("condition").required(true))]
pub(crate) struct CasArgs {
    /// The key, 1 to 4096 bytes
    key: OsString,
    /// The value; `-` reads it from standard input
    #[arg(allow_negative_numbers = true, required_unless_present = "file")]
    value: Option<OsString>,
    /// Read the value from a file
    #[arg(long, value_name = "F", conflicts_with = "value")]
    file: Option<PathBuf>,
    /// Store the value only if the key does not exist
    #[arg(long, group = "condition")]
    if_absent: bool,
    /// Store the value only if the key has this version, as shown by `get --json`
    #[arg(long, value_name = "V", group = "condition")]
    if_version: Option<String>,
    /// TTL, such as 90s or 1h, or `never`. Defaults to the bucket's TTL, or else the key keeps its
    /// expiry
    #[arg(long, value_name = "D", value_parser = units::ttl)]
    ttl: Option<Ttl>,
    #[command(flatten)]
    target: InSession,
}

#[derive(Args, Debug)]
pub(crate) struct IncrementArgs {
    /// The key. Its value is a 64-bit integer in decimal, and a missing key counts as 0
    key: OsString,
    /// The number to add, which may be negative
    #[arg(allow_negative_numbers = true, default_value_t = 1)]
    by: i64,
    /// TTL of a new key, such as 90s or 1h, or `never`. An existing key keeps its expiry. Defaults
    /// to the bucket's TTL
    #[arg(long, value_name = "D", value_parser = units::ttl)]
    ttl: Option<Ttl>,
    /// Exit with 1 if the key does not exist, instead of creating it
    #[arg(long)]
    must_exist: bool,
    #[command(flatten)]
    target: InSession,
}

#[derive(Args, Debug)]
pub(crate) struct ExistsArgs {
    /// The key
    key: OsString,
    #[command(flatten)]
    target: InSession,
}

#[derive(Args, Debug)]
pub(crate) struct TouchArgs {
    /// The key
    key: OsString,
    /// New TTL, counted from now, such as 90s or 1h, or `never`. Defaults to the bucket's TTL, if
    /// it has one
    #[arg(long, value_name = "D", value_parser = units::ttl)]
    ttl: Option<Ttl>,
    #[command(flatten)]
    target: InSession,
}

pub(crate) async fn put(args: PutArgs, common: &Common) -> Result<Exit, Failure> {
    let value = read_value(args.file.as_deref(), args.value)?;
    let session = connect::session_in(common, &args.target).await?;
    let options = WriteOptions {
        context: args.context,
        ..session.writing(args.ttl)
    };
    let written = session
        .bucket
        .put_with(bytes_of(args.key), value, &options)
        .await;
    let kept = session.close().await;
    let exit = report_written(&written?, common)?;
    kept.map(|()| exit)
}

pub(crate) async fn get(args: GetArgs, common: &Common) -> Result<Exit, Failure> {
    let session = connect::session_in(common, &args.target).await?;
    let key = bytes_of(args.key);
    let options = ReadOptions {
        stale: args.stale,
        ..session.reading()
    };
    let found = session.bucket.get_with(key.clone(), &options).await;
    let kept = session.close().await;
    let found = found?;
    if common.json {
        output::json(&entry_json(found.as_ref()))?;
    } else {
        match &found {
            Some(entry) if entry.is_merged => output::ignore_closed(output::value(&entry.value))?,
            Some(entry) => output::note(&unmerged(entry)),
            None => record_not_found(&key),
        }
    }
    kept.map(|()| found_or_not(found.is_some_and(|entry| entry.is_merged)))
}

pub(crate) async fn delete(args: DeleteArgs, common: &Common) -> Result<Exit, Failure> {
    let session = connect::session_in(common, &args.target).await?;
    let options = WriteOptions {
        context: args.context,
        ..session.writing(None)
    };
    let written = session
        .bucket
        .delete_with(bytes_of(args.key), &options)
        .await;
    let kept = session.close().await;
    let exit = report_written(&written?, common)?;
    kept.map(|()| exit)
}

pub(crate) async fn cas(args: CasArgs, common: &Common) -> Result<Exit, Failure> {
    let value = read_value(args.file.as_deref(), args.value)?;
    let session = connect::session_in(common, &args.target).await?;
    let bucket = &session.bucket;
    let key = bytes_of(args.key);
    let options = session.writing(args.ttl);
    let written = match &args.if_version {
        Some(version) => {
            bucket
                .put_if_version_with(key, value, version, &options)
                .await
        }
        None => bucket.put_if_absent_with(key, value, &options).await,
    };
    let kept = session.close().await;
    let exit = report_written(&written?, common)?;
    kept.map(|()| exit)
}

pub(crate) async fn increment(args: IncrementArgs, common: &Common) -> Result<Exit, Failure> {
    if args.target.target.level.is_some() {
        let why = "an increment requires a strong bucket, which takes no level";
        return Err(Failure::usage(why).advise("omit --level"));
    }
    let session = connect::session_in(common, &args.target).await?;
    let options = IncrementOptions {
        ttl: args.ttl.unwrap_or_default(),
        timeout: args.target.target.timeout,
        must_exist: args.must_exist,
    };
    let key = bytes_of(args.key);
    let count = session
        .bucket
        .increment_detailed(key, args.by, &options)
        .await;
    let kept = session.close().await;
    let count = count.map_err(|error| match error.outcome() {
        Some(Outcome::Unknown) => Failure::from(error)
            .advise("the increment may have been applied: repeating it can count it twice"),
        _ => error.into(),
    })?;
    if common.json {
        output::json(&json!({ "value": count.value, "expires_at_ms": count.expires_at_ms }))?;
    } else {
        output::line(&count.value.to_string())?;
    }
    kept.map(|()| Exit::Done)
}

pub(crate) async fn exists(args: ExistsArgs, common: &Common) -> Result<Exit, Failure> {
    let session = connect::session_in(common, &args.target).await?;
    let exists = session
        .bucket
        .exists_with(bytes_of(args.key), &session.reading())
        .await;
    let kept = session.close().await;
    let exists = exists?;
    if common.json {
        output::json(&json!({ "exists": exists }))?;
    } else {
        output::line(if exists { "yes" } else { "no" })?;
    }
    kept.map(|()| found_or_not(exists))
}

pub(crate) async fn touch(args: TouchArgs, common: &Common) -> Result<Exit, Failure> {
    let session = connect::session_in(common, &args.target).await?;
    let key = bytes_of(args.key);
    let touched = session
        .bucket
        .touch_with(key.clone(), &session.writing(args.ttl))
        .await;
    let kept = session.close().await;
    let touched = touched?;
    if common.json {
        output::json(&json!({
            "found": touched.is_some(),
            "version": touched.as_ref().map(|touched| &touched.version),
            "superseded": touched.as_ref().is_some_and(|touched| touched.superseded),
        }))?;
    } else {
        match &touched {
            Some(touched) if touched.superseded => {
                output::note("note: a newer value exists; its expiry was not changed");
            }
            Some(_) => {}
            None => record_not_found(&key),
        }
    }
    kept.map(|()| found_or_not(touched.is_some()))
}

/// The raw bytes of an argument, which need not be UTF-8.
pub(crate) fn bytes_of(text: OsString) -> Bytes {
    text.into_encoded_bytes().into()
}

/// The message for a key with unmerged siblings.
pub(crate) fn unmerged(entry: &Entry) -> String {
    format!(
        "{} concurrent values: use --json to see them, then write the resolved value with \
         --context",
        entry.siblings.len()
    )
}

/// The JSON result of a get.
pub(crate) fn entry_json(found: Option<&Entry>) -> Value {
    let merged = found.filter(|entry| entry.is_merged);
    let siblings = found.map(|entry| entry.siblings.iter().map(|value| BASE64.encode(value)));
    let context = found.map(|entry| entry.context.to_string());
    json!({
        "found": found.is_some(),
        "value": merged.map(|entry| BASE64.encode(&entry.value)),
        "siblings": siblings.into_iter().flatten().collect::<Vec<_>>(),
        "context": context.filter(|context| !context.is_empty()),
        "version": found.map(|entry| &entry.version),
        "expires_at_ms": found.and_then(|entry| entry.expires_at_ms),
    })
}

pub(crate) fn written_json(written: &Written) -> Value {
    json!({
        "version": written.version,
        "superseded": written.superseded,
        "context": written.context.as_ref().map(Context::to_string),
    })
}

fn report_written(written: &Written, common: &Common) -> Result<Exit, Failure> {
    if common.json {
        output::json(&written_json(written))?;
    } else if written.superseded {
        // The write succeeded, but reads will not return it, which would surprise the user.
        output::note("note: a newer version of this key exists and supersedes this write");
    }
    Ok(Exit::Done)
}

fn record_not_found(key: &[u8]) {
    output::note(&format!("not found: {}", output::readable(key)));
}

fn found_or_not(found: bool) -> Exit {
    if found { Exit::Done } else { Exit::NotFound }
}

/// The value from the argument, a file or standard input. It is read before connecting, so that a
/// wrong path fails at once.
fn read_value(file: Option<&Path>, value: Option<OsString>) -> Result<Bytes, Failure> {
    match (file, value) {
        (Some(path), _) => value_of_file(path),
        (None, Some(value)) if value == "-" => value_of(std::io::stdin().lock(), "standard input"),
        (None, value) => Ok(bytes_of(value.unwrap_or_default())),
    }
}

fn value_of_file(path: &Path) -> Result<Bytes, Failure> {
    let file = std::fs::File::open(path).map_err(|error| Failure::unreadable(path, &error))?;
    value_of(file, &path.display().to_string())
}

/// Reads to the end, and fails if the input exceeds the maximum value size.
fn value_of(reader: impl Read, name: &str) -> Result<Bytes, Failure> {
    let mut value = Vec::new();
    reader
        .take(VALUE_BYTES_MAX as u64 + 1)
        .read_to_end(&mut value)
        .map_err(|error| Failure::usage(format!("cannot read {name}: {error}")))?;
    if value.len() > VALUE_BYTES_MAX {
        return Err(Failure::usage(format!(
            "{name} is longer than {VALUE_BYTES_MAX} bytes, the maximum value size"
        ))
        .advise("split it over several keys"));
    }
    Ok(value.into())
}
