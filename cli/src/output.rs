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

static OUTLIVES_READER: AtomicBool = AtomicBool::new(false);

const READER_CHECKS: Duration = Duration::from_millis(200);
