//! Writing results to standard output.

use crate::failure::{Exit, Failure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde::Serialize;
use serde_json::Value;
use std::io::Write;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// From now on, lines are discarded if standard output is closed, so that the command finishes and
/// exits with its own code.
pub(crate) fn outlive_reader() {
    OUTLIVES_READER.store(true, Ordering::Relaxed);
}

/// Treats a closed standard output as success.
pub(crate) fn ignore_closed(result: Result<(), Failure>) -> Result<(), Failure> {
    match result {
        Err(failure) if failure.exit() == Exit::Done => Ok(()),
        other => other,
    }
}

/// Waits until standard output is a pipe or a socket whose reader has closed it.
pub(crate) async fn reader_gone() {
    while !is_reader_gone() {
        tokio::time::sleep(READER_CHECKS).await;
    }
}

#[cfg(unix)]
fn is_reader_gone() -> bool {
    use rustix::event::{PollFd, PollFlags, Timespec, poll};
    let out = std::io::stdout();
    // Apple's systems report nothing without an event to wait for.
    let mut polled = [PollFd::new(&out, PollFlags::OUT)];
    let is_polled = poll(&mut polled, Some(&Timespec::default())).is_ok();
    is_polled
        && polled[0]
            .revents()
            .intersects(PollFlags::ERR | PollFlags::HUP)
}

#[cfg(not(unix))]
fn is_reader_gone() -> bool {
    false
}

/// One line of text.
pub(crate) fn line(text: &str) -> Result<(), Failure> {
    let mut out = std::io::stdout().lock();
    // Flushed at once, because a parent process may be waiting for the line.
    let written = writeln!(out, "{text}")
        .and_then(|()| out.flush())
        .map_err(|error| Failure::output(&error));
    if OUTLIVES_READER.load(Ordering::Relaxed) {
        return ignore_closed(written);
    }
    written
}

/// Raw bytes. This always fails on a closed output, so that a stream of data stops.
pub(crate) fn bytes(bytes: &[u8]) -> Result<(), Failure> {
    let mut out = std::io::stdout().lock();
    out.write_all(bytes)
        .and_then(|()| out.flush())
        .map_err(|error| Failure::output(&error))
}

/// One object as one line of JSON.
pub(crate) fn json(object: &impl Serialize) -> Result<(), Failure> {
    let text = serde_json::to_string(object)
        .map_err(|error| Failure::failed(format!("cannot write the result as JSON: {error}")))?;
    line(&text)
}

/// Prints a note on standard error, and ignores write errors.
pub(crate) fn note(text: &str) {
    writeln!(std::io::stderr().lock(), "{text}").ok();
}

/// Warns of a likely mistake. Not for `--json`, where scripts parse standard error.
pub(crate) fn warning(text: &str) {
    note(&format!("warning: {text}"));
}

/// Reports a failure on standard error.
pub(crate) fn failure(failure: &Failure, json: bool) {
    if let Some(report) = failure.report(json) {
        note(&report);
    }
}

/// Prints rows in aligned columns. The first row is the heading.
pub(crate) fn table(rows: &[Vec<String>]) -> Result<(), Failure> {
    let columns = rows.iter().map(Vec::len).max().unwrap_or(0);
    let widths: Vec<usize> = (0..columns)
        .map(|at| {
            let cells = rows.iter().filter_map(|row| row.get(at));
            cells.map(|cell| cell.chars().count()).max().unwrap_or(0)
        })
        .collect();
    for row in rows {
        let cells = row.iter().zip(&widths);
        let padded: Vec<String> = cells
            .map(|(cell, width)| format!("{cell:width$}"))
            .collect();
        line(padded.join("  ").trim_end())?;
    }
    Ok(())
}

/// Makes a key or value safe for a terminal by escaping control characters and backslashes. Data
/// that is not UTF-8 is shown as its length.
pub(crate) fn readable(bytes: &[u8]) -> String {
    let Ok(text) = std::str::from_utf8(bytes) else {
        return format!("<{} bytes that are not text>", bytes.len());
    };
    let mut readable = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            '\\' => readable.push_str("\\\\"),
            _ if character.is_control() => readable.extend(character.escape_default()),
            _ => readable.push(character),
        }
    }
    readable
}

/// Like [`readable`], but truncates a long key.
pub(crate) fn brief(key: &[u8]) -> String {
    let readable = readable(key);
    match readable.char_indices().nth(BRIEF_CHARACTERS) {
        Some((end, _)) => format!("{}... ({} bytes)", &readable[..end], key.len()),
        None => readable,
    }
}

/// The JSON fields `key` and `key_base64`. The second is used if the key is not UTF-8, and the
/// unused one is null.
pub(crate) fn key_json(key: &[u8]) -> (Value, Value) {
    match std::str::from_utf8(key) {
        Ok(text) => (text.into(), Value::Null),
        Err(_) => (Value::Null, BASE64.encode(key).into()),
    }
}

static OUTLIVES_READER: AtomicBool = AtomicBool::new(false);

const READER_CHECKS: Duration = Duration::from_millis(200);
const BRIEF_CHARACTERS: usize = 100;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_printed_for_people_cannot_steer_their_terminal() {
        let check = |bytes: &[u8], expected: &str| assert_eq!(readable(bytes), expected);
        check("plain, ä and 😀".as_bytes(), "plain, ä and 😀");
        check(b"a\\b\n\tc\r", r"a\\b\n\tc\r");
        check(b"\x1b[31mred\x07", r"\u{1b}[31mred\u{7}");
        check("\u{9b}31m".as_bytes(), r"\u{9b}31m");
        check(b"\xff\xfe", "<2 bytes that are not text>");
    }

    #[test]
    fn a_long_key_does_not_fill_the_screen() {
        assert_eq!(brief(b"user:1"), "user:1");
        let long = "ä".repeat(2_000);
        let shown = format!("{}... (4000 bytes)", "ä".repeat(100));
        assert_eq!(brief(long.as_bytes()), shown);
    }
}
