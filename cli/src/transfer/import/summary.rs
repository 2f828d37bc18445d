//! The counts, the checkpoint and the final report of an import.

use super::rows::redis::Losses;
use super::rows::{Broken, Lifetime, Position};
use super::store::Outcome;
use super::warnings::Warnings;
use crate::failure::{Exit, Failure};
use crate::progress::Progress;
use crate::transfer::{PROBLEMS_SHOWN, counted};
use crate::{clock, output, units};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Counts {
    pub(super) rows: u64,
    pub(super) stored: u64,
    pub(super) expired: u64,
    pub(super) broken: u64,
    pub(super) failed: u64,
    /// The total size of the stored values.
    pub(super) bytes: u64,
}

/// An import's checkpoint. It covers the rows before the first one that must be retried.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Done {
    counts: Counts,
    /// The path of the last of those rows, if the source is a directory.
    last_path_base64: Option<String>,
    /// The line of the last of those rows, if the source is a file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    last_line: Option<u64>,
}

/// A row's position and result.
pub(super) struct RowResult {
    pub(super) position: Position,
    pub(super) status: RowStatus,
}

pub(super) enum RowStatus {
    /// The outcome of the write, and the value's size in bytes.
    Tried(Outcome, u64),
    Broken(Broken),
}

pub(super) struct Summary {
    counts: Counts,
    before: Counts,
    done: Done,
    /// Whether a later run must retry some row. The checkpoint does not advance past that row.
    behind: bool,
    /// Whether the first row that cannot be stored stops the import.
    strict: bool,
    /// Whether rows were left unread.
    pub(super) stopped: bool,
    /// How the file was read, such as which lines were skipped.
    pub(super) note: Option<String>,
    /// A warning about the input as a whole, which was printed before the import started.
    pub(super) input_warning: Option<String>,
    pub(super) warnings: Warnings,
    /// The first refusal by the bucket's quota, which stops the import.
    pub(super) quota_error: Option<annulet::Error>,
    /// The skipped keys by category, if the source is Redis.
    pub(super) skipped: Option<BTreeMap<&'static str, u64>>,
    pub(super) losses: Losses,
    /// The shortest and the longest lifetime that a row of this run has set, which expose a wrong
    /// unit.
    lifetimes: Option<[Duration; 2]>,
    problems: Vec<Value>,
    started: Instant,
    seconds: f64,
}

impl RowResult {
    pub(super) fn broken(broken: Broken) -> Self {
        Self {
            position: broken.position.clone(),
            status: RowStatus::Broken(broken),
        }
    }
}

impl Done {
    pub(super) fn rows(&self) -> u64 {
        self.counts.rows
    }

    pub(super) fn last_line(&self) -> Option<u64> {
        self.last_line
    }

    pub(super) fn last_path(&self) -> Option<Bytes> {
        let decoded = BASE64.decode(self.last_path_base64.as_ref()?);
        decoded.ok().map(Bytes::from)
    }
}

impl Counts {
    fn add(&mut self, status: &RowStatus) {
        self.rows += 1;
        match status {
            RowStatus::Tried(Outcome::Stored, bytes) => {
                self.stored += 1;
                self.bytes += bytes;
            }
            RowStatus::Tried(Outcome::Expired, _) => self.expired += 1,
            RowStatus::Tried(Outcome::Failed(_), _) => self.failed += 1,
            RowStatus::Broken(_) => self.broken += 1,
        }
    }

    fn problems(&self) -> u64 {
        self.broken + self.failed
    }
}

impl Summary {
    /// Starts from the checkpoint of an earlier run.
    pub(super) fn new(before: Done, strict: bool) -> Self {
        Self {
            counts: before.counts,
            before: before.counts,
            done: before,
            behind: false,
            strict,
            stopped: false,
            note: None,
            input_warning: None,
            warnings: Warnings::default(),
            quota_error: None,
            skipped: None,
            losses: Losses::default(),
            lifetimes: None,
            problems: Vec::new(),
            started: clock::now(),
            seconds: 0.0,
        }
    }

    /// Counts the next row.
    pub(super) fn add(&mut self, row: RowResult, progress: &Progress) {
        let RowResult { position, status } = row;
        self.counts.add(&status);
        if let (RowStatus::Broken(broken), Some(skipped)) = (&status, &mut self.skipped)
            && let Some(category) = broken.category
        {
            *skipped.entry(category).or_default() += 1;
        }
        let (problem, passes) = match &status {
            RowStatus::Tried(Outcome::Stored | Outcome::Expired, _) => (None, true),
            RowStatus::Tried(outcome @ Outcome::Failed(error), _) => {
                (Some(error.to_string()), !outcome.may_affect_other_rows())
            }
            RowStatus::Broken(broken) => (Some(broken.why.clone()), !broken.is_last),
        };
        self.behind |= !passes || (self.strict && problem.is_some());
        if !self.behind {
            self.done.counts.add(&status);
            match &position {
                Position::Line(line) | Position::Lines(line, _) => {
                    self.done.last_line = Some(*line);
                }
                Position::File(path) => self.done.last_path_base64 = Some(BASE64.encode(path)),
                Position::Key(_) => {}
            }
        }
        let Some(why) = problem else {
            return;
        };
        self.stopped |= self.strict || !passes && matches!(status, RowStatus::Broken(_));
        if let RowStatus::Tried(outcome, _) = &status
            && let Some(error) = outcome.quota_error()
        {
            if self.quota_error.is_some() {
                return;
            }
            self.quota_error = Some(error.clone());
            self.stopped = true;
        }
        if self.problems.len() < PROBLEMS_SHOWN {
            progress.say(&match position {
                Position::Lines(..) => format!("{position}, read as one row and not stored: {why}"),
                Position::Line(_) | Position::File(_) | Position::Key(_) => {
                    format!("{position}: {why}")
                }
            });
            self.problems.push(position.problem_json(&why));
        }
    }

    pub(super) fn add_lifetime(&mut self, lifetime: Lifetime) {
        let left = match lifetime {
            Lifetime::After(ttl) => ttl,
            Lifetime::Until(at_ms) => {
                let left = Duration::from_millis(at_ms).saturating_sub(clock::since_epoch());
                Duration::from_secs(left.as_secs())
            }
            Lifetime::Unspecified | Lifetime::Never => return,
        };
        let [shortest, longest] = self.lifetimes.unwrap_or([left; 2]);
        self.lifetimes = Some([shortest.min(left), longest.max(left)]);
    }

    /// The number of rows that this run has processed.
    pub(super) fn rows_now(&self) -> u64 {
        self.counts.rows - self.before.rows
    }

    /// The current checkpoint.
    pub(super) fn done(&self) -> &Done {
        &self.done
    }

    /// Whether a later run has nothing left to do.
    pub(super) fn is_whole(&self) -> bool {
        !self.stopped && !self.behind
    }

    pub(super) fn end(&mut self) {
        self.seconds = (clock::now() - self.started).as_secs_f64();
    }

    pub(super) fn report(&self, json: bool) -> Result<Exit, Failure> {
        if json {
            output::json(&self.to_json())?;
        } else {
            let reported = self.before.problems() + self.problems.len() as u64;
            let untold = self.counts.problems().saturating_sub(reported);
            if untold > 0 {
                output::note(&format!("and {}", counted(untold, "more problem")));
            }
            for warning in self.warning_messages() {
                output::note(&format!("warning: {warning}"));
            }
            output::line(&self.to_text())?;
        }
        let lacks_rows = self.losses.evicted > 0 || self.warnings.lacks_rows();
        if self.counts.problems() > 0 || self.stopped || lacks_rows {
            return Ok(Exit::Failed);
        }
        Ok(Exit::Done)
    }

    fn warning_messages(&self) -> Vec<String> {
        let mut messages = self.warnings.messages();
        if self.counts.rows == 0 && !self.stopped {
            messages.push(format!("the input has no {}s", self.unit()));
        }
        let Losses { vanished, evicted } = self.losses;
        if vanished > 0 {
            let keys = counted(vanished, "key");
            messages.push(format!(
                "{keys} expired or disappeared from Redis before being read"
            ));
        }
        if evicted > 0 {
            messages.push(format!(
                "Redis evicted {} during the import, so keys may be missing: raise its maxmemory \
                 or set maxmemory-policy to noeviction, and import again",
                counted(evicted, "key")
            ));
        }
        messages
    }

    fn to_json(&self) -> Value {
        let Counts {
            rows,
            stored,
            expired,
            broken,
            failed,
            bytes,
        } = self.counts;
        let mut warnings = self.warning_messages();
        warnings.extend(self.input_warning.clone());
        let mut report = json!({
            "rows": rows,
            "rows_before": self.before.rows,
            "stored": stored,
            "expired": expired,
            "shortest_ttl_ms": self.lifetimes.map(|[ttl, _]| ttl.as_millis()),
            "longest_ttl_ms": self.lifetimes.map(|[_, ttl]| ttl.as_millis()),
            "broken": broken,
            "failed": failed,
            "stopped": self.stopped,
            "bytes": bytes,
            "seconds": self.seconds,
            "rows_per_second": self.rate(),
            "problems": self.problems,
            "note": self.note,
            "warnings": warnings,
        });
        if let Some(skipped) = &self.skipped {
            report["skipped"] = json!(skipped);
            report["vanished"] = self.losses.vanished.into();
            report["evicted"] = self.losses.evicted.into();
        }
        report
    }

    fn unit(&self) -> &'static str {
        if self.skipped.is_some() { "key" } else { "row" }
    }

    fn to_text(&self) -> String {
        let Counts {
            rows,
            stored,
            expired,
            broken,
            failed,
            ..
        } = self.counts;
        let invalid = match &self.skipped {
            None => "invalid".to_owned(),
            Some(skipped) if skipped.is_empty() => "skipped".to_owned(),
            Some(skipped) => {
                let counts = skipped
                    .iter()
                    .map(|(name, count)| format!("{name}: {count}"));
                format!("skipped ({})", counts.collect::<Vec<_>>().join(", "))
            }
        };
        let mut text = format!(
            "stored {stored} of {} in {:.1} s ({:.0}/s), {broken} {invalid}, {failed} failed",
            counted(rows, self.unit()),
            self.seconds,
            self.rate()
        );
        if expired > 0 {
            text += &format!(", {expired} expired");
        }
        if let Some([shortest, longest]) =
            self.lifetimes.map(|both| both.map(units::format_duration))
        {
            text += &format!("; lifetimes from {shortest} to {longest}");
        }
        if self.before.rows > 0 {
            text += &format!("; {} of the rows in earlier runs", self.before.rows);
        }
        if self.stopped {
            text += "; stopped early";
        }
        text
    }

    fn rate(&self) -> f64 {
        if self.seconds > 0.0 {
            (self.counts.stored - self.before.stored) as f64 / self.seconds
        } else {
            0.0
        }
    }
}

#[cfg(test)]
mod tests;
