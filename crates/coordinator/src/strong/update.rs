//! The decisions of a read-modify-write loop, which retries until no other write intervenes.

use crate::error::{Error, ErrorKind, Outcome, Result};
use annulet_protocol::ballot::Ballot;
use annulet_protocol::register::Condition;

/// The state of one update across all of its attempts.
#[derive(Clone, Debug)]
pub struct Update {
    deadline_ms: u64,
    tries: u32,
    seen: Option<Ballot>,
}

/// Whether an update is finished or must be retried.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step<T> {
    /// The update has finished.
    Done(T),
    /// Another write intervened: read again without backoff. The failed round reserved the next
    /// ballot for this client, so its retry needs one round trip where others need two.
    Again,
}

impl Update {
    /// An update that ends at this time, in monotonic milliseconds.
    pub fn new(deadline_ms: u64) -> Self {
        Self {
            deadline_ms,
            tries: 0,
            seen: None,
        }
    }

    /// The milliseconds left until the deadline.
    ///
    /// # Errors
    /// `Timeout`, with outcome `NotApplied`, if none are left.
    pub fn budget_ms(&self, now_ms: u64) -> Result<u64> {
        match self.deadline_ms.saturating_sub(now_ms) {
            0 => {
                let why = match self.tries {
                    // The caller's function may be slow.
                    0 => String::from("the update timed out before it had a new value"),
                    tries => contention(tries),
                };
                let error = Error::new(ErrorKind::Timeout, why);
                Err(error.with_outcome(Outcome::NotApplied))
            }
            left => Ok(left),
        }
    }

    /// Notes the version of the value that was read; `None`: there is none.
    pub fn saw(&mut self, version: Option<Ballot>) {
        self.seen = version;
    }

    /// The condition for writing the new value.
    pub fn condition(&self) -> Condition {
        match self.seen {
            Some(version) => Condition::Version(version),
            None => Condition::Absent,
        }
    }

    /// Decides the next step from the result of the write.
    ///
    /// # Errors
    /// Any error except a failed condition.
    pub fn after<T>(&mut self, result: Result<T>) -> Result<Step<T>> {
        match result {
            Ok(done) => Ok(Step::Done(done)),
            Err(error) if error.kind() == ErrorKind::Conflict => {
                self.tries = self.tries.saturating_add(1);
                Ok(Step::Again)
            }
            Err(error) => Err(self.explain(error)),
        }
    }

    /// Blames a timeout on the conflicts that used up the update's time, if there were several.
    pub fn explain(&self, error: Error) -> Error {
        if error.kind() == ErrorKind::Timeout && self.tries > 1 {
            error.with_message(contention(self.tries))
        } else {
            error
        }
    }
}

fn contention(tries: u32) -> String {
    format!(
        "the update timed out because of contention on the key, after {tries} conflicting writes; \
         use `increment` for a counter, or a longer timeout"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_condition_is_tried_again_until_the_deadline() {
        let mut update = Update::new(1_000);
        assert_eq!(update.condition(), Condition::Absent);
        let version = Ballot::default();
        update.saw(Some(version));
        assert_eq!(update.condition(), Condition::Version(version));
        assert_eq!(update.budget_ms(400), Ok(600));
        let conflict = Error::new(ErrorKind::Conflict, "another came");
        assert_eq!(update.after::<()>(Err(conflict)), Ok(Step::Again));
        let error = update.budget_ms(1_000).unwrap_err();
        assert_eq!(error.outcome(), Some(Outcome::NotApplied));
        assert!(error.message().contains("conflicting"), "{error}");
        let late = Update::new(1_000).budget_ms(1_000);
        let late = late.expect_err("it was never tried");
        assert!(!late.message().contains("conflicting"), "{late}");
        assert_eq!(update.after(Ok(7)), Ok(Step::Done(7)));
        let lost = Error::new(ErrorKind::Timeout, "no answer").with_outcome(Outcome::Unknown);
        assert_eq!(update.after::<()>(Err(lost.clone())), Err(lost));
    }
}
