//! `annulet mget` and `mput`: many keys, with a result for each. Standard input is processed in
//! chunks, so it can have any length.

use crate::args::{Common, InSession};
use crate::commands::data::{bytes_of, entry_json, unmerged, written_json};
use crate::connect::{self, Session};
use crate::failure::{Exit, Failure};
use crate::{output, units};
use annulet::{Entry, Ttl, Written};
use annulet_protocol::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use clap::Args;
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};
use std::ffi::OsString;
use std::io::{BufRead, Read};

#[derive(Args, Debug)]
pub(crate) struct MgetArgs {
    /// The keys; `-` reads them from standard input, one per line
    #[arg(required = true)]
    keys: Vec<OsString>,
    #[command(flatten)]
    target: InSession,
}

#[derive(Args, Debug)]
#[command(after_help = MPUT_HELP)]
pub(crate) struct MputArgs {
    /// KEY=VALUE pairs, split at the first `=`; `-` reads JSON lines from standard input
    #[arg(required = true)]
    pairs: Vec<OsString>,
    /// TTL, such as 90s or 1h, or `never`. Defaults to the bucket's TTL
    #[arg(long, value_name = "D", value_parser = units::ttl)]
    ttl: Option<Ttl>,
    #[command(flatten)]
    target: InSession,
}

const MPUT_HELP: &str = "Each JSON line has the form {\"key\": \"k\", \"value\": \"text\"}. For \
    binary data, use value_base64 instead of value. A value that is not a string is stored as its \
    JSON text.";

pub(crate) async fn get(args: MgetArgs, common: &Common) -> Result<Exit, Failure> {
    let session = connect::session_in(common, &args.target).await?;
    let mut exit = Exit::Done;
    let result = get_all(args.keys, &mut exit, &session, common.json).await;
    let kept = session.close().await;
    output::ignore_closed(result)?;
    kept.map(|()| exit)
}

pub(crate) async fn put(args: MputArgs, common: &Common) -> Result<Exit, Failure> {
    let session = connect::session_in(common, &args.target).await?;
    let result = put_all(args, &session, common.json).await;
    let kept = session.close().await;
    // A closed output is an error here, because the remaining input was not stored.
    let exit = result.map_err(Failure::cut_off)?;
    kept.map(|()| exit)
}

/// Keeps the exit code of the keys read so far in `worst`, because a closed output stops it early.
async fn get_all(
    keys: Vec<OsString>,
    worst: &mut Exit,
    session: &Session,
    json: bool,
) -> Result<(), Failure> {
    if !is_dash(&keys) {
        for chunk in keys.chunks(GET_CHUNK) {
            let chunk = chunk.iter().cloned().map(bytes_of).collect();
            get_chunk(chunk, worst, session, json).await?;
        }
        return Ok(());
    }
    let mut lines = Lines::of_standard_input(KEY_BYTES_MAX);
    loop {
        let mut chunk = Vec::new();
        while chunk.len() < GET_CHUNK
            && let Some(line) = lines.next()?
        {
            chunk.push(line.into());
        }
        if chunk.is_empty() {
            return Ok(());
        }
        get_chunk(chunk, worst, session, json).await?;
    }
}

async fn get_chunk(
    keys: Vec<Bytes>,
    worst: &mut Exit,
    session: &Session,
    json: bool,
) -> Result<(), Failure> {
    let results = session
        .bucket
        .multi_get_with(keys.clone(), &session.reading())
        .await;
    let mut printed = Ok(());
    for (key, result) in keys.iter().zip(results) {
        let result = result.map_err(Failure::from);
        *worst = (*worst).max(match &result {
            Ok(Some(entry)) if entry.is_merged => Exit::Done,
            Ok(_) => Exit::NotFound,
            Err(failure) => failure.exit(),
        });
        printed = printed.and_then(|()| print_got(key, result, json));
    }
    printed
}

fn print_got(
    key: &[u8],
    result: Result<Option<Entry>, Failure>,
    json: bool,
) -> Result<(), Failure> {
    if json {
        let object = match result {
            Ok(found) => entry_json(found.as_ref()),
            Err(failure) => json!({ "error": failure.to_json() }),
        };
        return output::json(&keyed(key, object));
    }
    let key = output::readable(key);
    match result {
        Ok(Some(entry)) if entry.is_merged => {
            output::line(&format!("{key}\t{}", output::readable(&entry.value)))?;
        }
        Ok(Some(entry)) => output::note(&format!("{key}: {}", unmerged(&entry))),
        Ok(None) => output::note(&format!("not found: {key}")),
        Err(failure) => output::note(&format!("error: {key}: {failure}")),
    }
    Ok(())
}

/// A key and its value, or the error from parsing them.
type Pair = Result<(Bytes, Bytes), Failure>;

async fn put_all(args: MputArgs, session: &Session, json: bool) -> Result<Exit, Failure> {
    let mut worst = Exit::Done;
    let ttl = args.ttl;
    if !is_dash(&args.pairs) {
        // A malformed pair is a usage error, so nothing is stored.
        let pairs: Vec<_> = args
            .pairs
            .into_iter()
            .map(split)
            .collect::<Result<_, Failure>>()?;
        for chunk in pairs.chunks(PUT_CHUNK) {
            let chunk = chunk.iter().cloned().map(Ok).collect();
            worst = worst.max(put_chunk(chunk, ttl, session, json).await?);
        }
        return Ok(worst);
    }
    let mut lines = Lines::of_standard_input(LINE_BYTES_MAX);
    loop {
        let mut chunk = Vec::new();
        let mut bytes = 0;
        while chunk.len() < PUT_CHUNK
            && bytes < PUT_CHUNK_BYTES
            && let Some(line) = lines.next()?
        {
            bytes += line.len();
            chunk.push(parse_line(&line, lines.number));
        }
        if chunk.is_empty() {
            return Ok(worst);
        }
        worst = worst.max(put_chunk(chunk, ttl, session, json).await?);
    }
}

async fn put_chunk(
    pairs: Vec<Pair>,
    ttl: Option<Ttl>,
    session: &Session,
    json: bool,
) -> Result<Exit, Failure> {
    let mut worst = Exit::Done;
    let mut entries = Vec::with_capacity(pairs.len());
    for pair in pairs {
        match pair {
            Ok(entry) => entries.push(entry),
            Err(failure) => {
                worst = worst.max(failure.exit());
                output::failure(&failure, json);
            }
        }
    }
    let keys: Vec<Bytes> = entries.iter().map(|(key, _)| key.clone()).collect();
    let results = session
        .bucket
        .multi_put_with(entries, &session.writing(ttl))
        .await;
    for (key, result) in keys.iter().zip(results) {
        let result = result.map_err(Failure::from);
        worst = worst.max(result.as_ref().map_or_else(Failure::exit, |_| Exit::Done));
        print_put(key, &result, json)?;
    }
    Ok(worst)
}

fn print_put(key: &[u8], result: &Result<Written, Failure>, json: bool) -> Result<(), Failure> {
    if json {
        let object = match result {
            Ok(written) => written_json(written),
            Err(failure) => json!({ "error": failure.to_json() }),
        };
        return output::json(&keyed(key, object));
    }
    let key = output::readable(key);
    match result {
        Ok(written) => output::line(&format!("{key}\t{}", written.version)),
        Err(failure) => {
            output::note(&format!("error: {key}: {failure}"));
            Ok(())
        }
    }
}

/// Prepends the key to the fields of its result.
fn keyed(key: &[u8], fields: Value) -> Value {
    let (key, key_base64) = output::key_json(key);
    let mut object = serde_json::Map::new();
    object.insert("key".to_owned(), key);
    object.insert("key_base64".to_owned(), key_base64);
    if let Value::Object(fields) = fields {
        object.extend(fields);
    }
    Value::Object(object)
}

fn is_dash(arguments: &[OsString]) -> bool {
    matches!(arguments, [only] if only == "-")
}

/// Parses KEY=VALUE.
fn split(pair: OsString) -> Pair {
    let pair = bytes_of(pair);
    match pair.iter().position(|byte| *byte == b'=') {
        Some(at) => Ok((pair.slice(..at), pair.slice(at + 1..))),
        None => Err(Failure::usage(format!(
            "`{}` is not KEY=VALUE",
            output::readable(&pair)
        ))),
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PutLine {
    key: String,
    /// Kept as text, because parsing could round long numbers.
    value: Option<Box<RawValue>>,
    value_base64: Option<String>,
}

fn parse_line(line: &[u8], number: u64) -> Pair {
    let broken = |why: String| Failure::usage(format!("line {number}: {why}"));
    let line: PutLine = serde_json::from_slice(line).map_err(|error| broken(error.to_string()))?;
    let value = match (line.value, line.value_base64) {
        (Some(string), None) if string.get().starts_with('"') => {
            serde_json::from_str::<String>(string.get())
                .map_err(|error| broken(format!("value: {error}")))?
                .into()
        }
        (Some(json), None) => json.get().to_owned().into(),
        (None, Some(encoded)) => BASE64
            .decode(encoded)
            .map_err(|error| broken(format!("value_base64: {error}")))?
            .into(),
        _ => {
            return Err(broken(
                "exactly one of value and value_base64 is required".to_owned(),
            ));
        }
    };
    Ok((line.key.into(), value))
}

/// The lines of standard input, none longer than a limit.
struct Lines {
    reader: std::io::StdinLock<'static>,
    bytes_max: usize,
    number: u64,
}

impl Lines {
    fn of_standard_input(bytes_max: usize) -> Self {
        Self {
            reader: std::io::stdin().lock(),
            bytes_max,
            number: 0,
        }
    }

    /// The next line that is not empty, without its line break.
    fn next(&mut self) -> Result<Option<Vec<u8>>, Failure> {
        loop {
            let mut line = Vec::new();
            // One byte for the line break and one to notice that it is too long.
            let limit = self.bytes_max as u64 + 2;
            let read = (&mut self.reader)
                .take(limit)
                .read_until(b'\n', &mut line)
                .map_err(|error| Failure::usage(format!("cannot read standard input: {error}")))?;
            if read == 0 {
                return Ok(None);
            }
            self.number += 1;
            while line
                .last()
                .is_some_and(|byte| matches!(byte, b'\n' | b'\r'))
            {
                line.pop();
            }
            if line.len() > self.bytes_max {
                let Self {
                    number, bytes_max, ..
                } = self;
                return Err(Failure::usage(format!(
                    "line {number} of standard input is longer than {bytes_max} bytes"
                )));
            }
            if !line.is_empty() {
                return Ok(Some(line));
            }
        }
    }
}

/// Small, because the values may be large.
const GET_CHUNK: usize = 32;
const PUT_CHUNK: usize = 256;
const PUT_CHUNK_BYTES: usize = 1 << 20;
/// Room for the largest value, as base64 or with two-byte escapes, and its key.
const LINE_BYTES_MAX: usize = 2 * VALUE_BYTES_MAX + 16 * KEY_BYTES_MAX;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pair_is_split_at_the_first_equals_sign() {
        let pair = split("a=b=c".into()).unwrap();
        assert_eq!(pair, (Bytes::from("a"), Bytes::from("b=c")));
        assert_eq!(split("a=".into()).unwrap().1, Bytes::new());
        assert_eq!(split("no pair".into()).unwrap_err().exit(), Exit::Usage);
    }

    #[test]
    fn non_utf8_key_is_reported_as_base64() {
        let result = |key: &[u8]| keyed(key, json!({ "found": false }));
        let text = json!({ "key": "k", "key_base64": null, "found": false });
        assert_eq!(result(b"k"), text);
        let bytes = json!({ "key": null, "key_base64": "a/8=", "found": false });
        assert_eq!(result(b"k\xff"), bytes);
    }

    #[test]
    fn a_line_holds_text_json_or_bytes() {
        let value = |line: &str| parse_line(line.as_bytes(), 1).map(|(_, value)| value).ok();
        assert_eq!(value(r#"{"key":"k","value":"text"}"#), Some("text".into()));
        assert_eq!(
            value(r#"{"key":"k","value":{"a":1}}"#),
            Some(r#"{"a":1}"#.into())
        );
        for number in ["9007199254740993.10", "123456789012345678901234567890"] {
            let line = format!(r#"{{"key":"k","value":{number}}}"#);
            assert_eq!(value(&line), Some(number.into()));
        }
        assert_eq!(
            value(r#"{"key":"k","value_base64":"AP8="}"#),
            Some(vec![0, 255].into())
        );
        for bad in [
            "",
            "[]",
            r#"{"value":"no key"}"#,
            r#"{"key":"k"}"#,
            r#"{"key":"k","value":"a","value_base64":"AA=="}"#,
            r#"{"key":"k","value_base64":"?"}"#,
            r#"{"key":"k","valeu":"typo"}"#,
        ] {
            assert_eq!(value(bad), None, "{bad}");
        }
        let failure = parse_line(b"{", 7).unwrap_err();
        assert!(failure.to_string().contains("line 7"), "{failure}");
    }
}
