//! Retries of S3 operations.
//!
//! `object_store` retries for about three seconds. Raising its limits would also prolong permanent
//! errors, such as a wrong endpoint or status 501, and would reuse credentials that may expire. It
//! never retries `400 RequestTimeout`.

use super::{Secrets, Variables};
use crate::failure::Failure;
use crate::{clock, output};
use object_store::client::HttpError;
use object_store::{Error, RetryConfig};
use std::cell::Cell;
use std::num::NonZeroU32;
use std::time::Duration;

#[derive(Default)]
pub(crate) struct Retries {
    attempts_max: Option<NonZeroU32>,
    /// Until the server has responded, a network error most likely means a wrong setting.
    has_responded: Cell<bool>,
    is_quiet: bool,
}

impl Retries {
    pub(super) fn new(variables: &Variables, is_quiet: bool) -> Result<Self, Failure> {
        let invalid = |_| Failure::usage("AWS_MAX_ATTEMPTS must be a whole number of at least 1");
        let attempts_max = variables.get("AWS_MAX_ATTEMPTS").map(|text| text.parse());
        Ok(Self {
            attempts_max: attempts_max.transpose().map_err(invalid)?,
            has_responded: Cell::new(false),
            is_quiet,
        })
    }

    /// The retries within one attempt, which also resume interrupted downloads.
    pub(super) fn within_attempt(&self) -> RetryConfig {
        let default = RetryConfig::default();
        RetryConfig {
            max_retries: self.attempts_max.map_or(default.max_retries, |_| 0),
            retry_timeout: ATTEMPT_TIMEOUT,
            ..default
        }
    }

    /// Repeats an operation after transient errors.
    pub(crate) async fn run<T>(
        &self,
        attempt: impl AsyncFn() -> Result<T, Error>,
        secrets: &Secrets,
    ) -> Result<T, Error> {
        let started = clock::now();
        let mut attempts = 0;
        loop {
            let result = attempt().await;
            attempts += 1;
            if !result.as_ref().is_err_and(is_network_error) {
                self.has_responded.set(true);
            }
            let Err(error) = &result else { return result };
            let Some(pause) = self.pause(error, attempts, clock::now() - started) else {
                return result;
            };
            if !self.is_quiet {
                let why = secrets.describe(error);
                let seconds = pause.as_secs();
                output::note(&format!("note: {why}; retrying in {seconds} s"));
            }
            tokio::time::sleep(pause).await;
        }
    }

    /// The pause before the next attempt, or `None` to give up.
    fn pause(&self, error: &Error, attempts: u32, elapsed: Duration) -> Option<Duration> {
        let is_transient = if is_network_error(error) {
            self.has_responded.get() || self.attempts_max.is_some()
        } else {
            is_busy(error)
        };
        let has_attempts = self.attempts_max.is_none_or(|max| attempts < max.get());
        let pause = Duration::from_secs(2_u64.saturating_pow(attempts - 1)).min(PAUSE_MAX);
        (is_transient && has_attempts && elapsed < RETRY_TIMEOUT).then_some(pause)
    }
}

/// The HTTP status of a failed request, which `object_store` exposes only as text.
pub(crate) fn status(error: &Error) -> Option<u16> {
    let text = error.to_string();
    let (_, rest) = text.split_once("non-2xx status code: ")?;
    rest.get(..3)?.parse().ok()
}

/// Whether the server's error document, or an entry in its reply to a bulk delete, has this code.
pub(crate) fn has_code(error: &Error, code: &str) -> bool {
    let text = error.to_string();
    text.contains(&format!("<Code>{code}</Code>")) || text.contains(&format!("(code: {code})"))
}

/// Whether the server reported a temporary failure. It may do so with status 200.
pub(crate) fn is_busy(error: &Error) -> bool {
    matches!(status(error), Some(408 | 429 | 500 | 502..=504))
        || BUSY_CODES.iter().any(|code| has_code(error, code))
}

fn is_network_error(error: &Error) -> bool {
    let error: &(dyn std::error::Error + 'static) = error;
    std::iter::successors(Some(error), |error| error.source()).any(|error| error.is::<HttpError>())
}

/// An operation that has failed for this long is not attempted again.
const RETRY_TIMEOUT: Duration = Duration::from_mins(10);
/// The retries within one attempt reuse its credentials, which may have only five minutes left.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(270);
const BUSY_CODES: [&str; 4] = [
    "InternalError",
    "RequestTimeout",
    "ServiceUnavailable",
    "SlowDown",
];
const PAUSE_MAX: Duration = Duration::from_secs(20);

#[cfg(test)]
mod tests {
    use super::*;
    use object_store::client::HttpErrorKind;

    #[test]
    fn a_server_that_has_responded_is_retried_until_the_time_limit() {
        let refused = HttpError::new(HttpErrorKind::Connect, std::io::Error::other("refused"));
        let error = Error::Generic {
            store: "S3",
            source: refused.into(),
        };
        let retries = Retries::default();
        assert_eq!(retries.pause(&error, 1, Duration::ZERO), None);
        retries.has_responded.set(true);
        let mut attempts = 1;
        let mut elapsed = Duration::ZERO;
        while let Some(pause) = retries.pause(&error, attempts, elapsed) {
            attempts += 1;
            elapsed += pause;
        }
        assert!((RETRY_TIMEOUT..RETRY_TIMEOUT + PAUSE_MAX).contains(&elapsed));
    }
}
