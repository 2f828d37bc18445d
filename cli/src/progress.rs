//! The progress bar of long-running commands.

use crate::{clock, output};
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use std::io::IsTerminal;
use std::time::Instant;

/// A bar on standard error. It is hidden with `--json`, or if standard error is not a terminal.
pub(crate) struct Progress {
    bar: ProgressBar,
    /// The plural noun for the counted items.
    what: &'static str,
    started: Instant,
    json: bool,
}

impl Progress {
    /// `length` can have any unit. Without one, only a spinner and the count are shown.
    pub(crate) fn start(what: &'static str, length: Option<u64>, json: bool) -> Self {
        let bar = if json || !std::io::stderr().is_terminal() {
            ProgressBar::hidden()
        } else {
            ProgressBar::with_draw_target(length, ProgressDrawTarget::stderr())
        };
        let template = match length {
            // The total count may be unknown, so the bar has its own unit, such as bytes.
            Some(_) => "{bar:30} {percent:>3} %  {msg}  {eta} left",
            None => "{spinner} {msg}",
        };
        if let Ok(style) = ProgressStyle::with_template(template) {
            bar.set_style(style);
        }
        Self {
            bar,
            what,
            started: clock::now(),
            json,
        }
    }

    /// Sets the number of items processed so far, and the bar's position.
    pub(crate) fn done(&self, count: u64, position: u64) {
        let seconds = (clock::now() - self.started).as_secs_f64().max(0.001);
        self.bar.set_position(position);
        let rate = count as f64 / seconds;
        let what = self.what;
        self.bar
            .set_message(format!("{count} {what}, {rate:.0} per second"));
    }

    /// Prints a note above the bar. With `--json`, it prints nothing.
    pub(crate) fn say(&self, text: &str) {
        if !self.json {
            self.bar.suspend(|| output::note(text));
        }
    }

    pub(crate) fn finish(&self) {
        self.bar.finish_and_clear();
    }
}
