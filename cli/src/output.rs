//! Writing results to standard output.

use crate::failure::{Exit, Failure};
use serde::Serialize;
use std::io::{IsTerminal, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

pub(crate) use annulet_gateway::text::{brief, key_json, readable};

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
    let text = escaped(text, LAYOUT);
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

/// A value, byte for byte. On a terminal it ends with a newline, so that the prompt starts a line.
pub(crate) fn value(value: &[u8]) -> Result<(), Failure> {
    bytes(value)?;
    if std::io::stdout().is_terminal() && !value.ends_with(b"\n") {
        bytes(b"\n")?;
    }
    Ok(())
}

/// One object as one line of JSON.
pub(crate) fn json(object: &impl Serialize) -> Result<(), Failure> {
    let text = serde_json::to_string(object)
        .map_err(|error| Failure::failed(format!("cannot write the result as JSON: {error}")))?;
    line(&text)
}

/// Prints a note on standard error, and ignores write errors.
pub(crate) fn note(text: &str) {
    let text = hide_keys(&escaped(text, LAYOUT));
    writeln!(std::io::stderr().lock(), "{text}").ok();
}

/// Escapes all control characters but the `kept` ones, so that no name can steer a terminal. Valid
/// JSON keeps its meaning, and text from [`readable`] is unchanged.
pub(crate) fn escaped(text: &str, kept: &[char]) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            _ if !character.is_control() || kept.contains(&character) => escaped.push(character),
            ..' ' => escaped.extend(character.escape_default()),
            // JSON allows these within a string.
            _ => escaped += &format!("\\u{:04x}", u32::from(character)),
        }
    }
    escaped
}

/// Removes any private `age` key, which a user may have pasted in place of any argument.
pub(crate) fn hide_keys(text: &str) -> String {
    let mut parts = text.split(SECRET_PREFIX);
    let mut hidden = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let rest = part.trim_start_matches(|c: char| c.is_ascii_alphanumeric() || c == '-');
        let mark = if rest.len() < part.len() { "***" } else { "" };
        hidden.extend([SECRET_PREFIX, mark, rest]);
    }
    hidden
}

/// Warns of a likely mistake. Not for `--json`, where scripts parse standard error.
pub(crate) fn warning(text: &str) {
    note(&format!("warning: {}", escaped(text, &[])));
}

/// Reports a failure on standard error.
pub(crate) fn failure(failure: &Failure, json: bool) {
    if let Some(report) = failure.report(json) {
        note(&report);
    }
}

/// Prints rows in aligned columns. The first row is the heading.
pub(crate) fn table(rows: &[Vec<String>]) -> Result<(), Failure> {
    let escape = |row: &Vec<String>| row.iter().map(|cell| escaped(cell, &[])).collect();
    let rows: Vec<Vec<_>> = rows.iter().map(escape).collect();
    let columns = rows.iter().map(Vec::len).max().unwrap_or(0);
    let widths: Vec<usize> = (0..columns)
        .map(|at| {
            let cells = rows.iter().filter_map(|row| row.get(at));
            cells.map(|cell| cell.chars().count()).max().unwrap_or(0)
        })
        .collect();
    for row in &rows {
        let cells = row.iter().zip(&widths);
        let padded: Vec<String> = cells
            .map(|(cell, width)| format!("{cell:width$}"))
            .collect();
        line(padded.join("  ").trim_end())?;
    }
    Ok(())
}

static OUTLIVES_READER: AtomicBool = AtomicBool::new(false);

pub(crate) const SECRET_PREFIX: &str = "AGE-SECRET-KEY-";
/// The control characters that the commands' own text has.
pub(crate) const LAYOUT: &[char] = &['\n', '\t'];
const READER_CHECKS: Duration = Duration::from_millis(200);
