//! Exit codes and error messages.

use annulet::{ErrorKind, OpId, Outcome, Reason};
use annulet_gateway::StartError;
use serde_json::{Value, json};
use std::fmt;
use std::io;
use std::path::Path;
use std::process::ExitCode;

/// The exit codes that scripts rely on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Exit {
    /// Success.
    Done = 0,
    /// The key does not exist, or a condition was not met.
    NotFound = 1,
    /// Invalid usage, such as a wrong argument or an oversized key or value.
    Usage = 2,
    /// The operation failed.
    Failed = 3,
    /// A node cannot run until an operator acts. Only on request, for service managers.
    Permanent = 78,
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit as u8)
    }
}

/// Why a command did not succeed.
#[derive(Debug)]
pub(crate) struct Failure {
    exit: Exit,
    /// The name of the client's error kind, or `Failed` for a local error.
    kind: &'static str,
    message: String,
    advice: Option<String>,
    outcome: Option<Outcome>,
    /// The id of a write to a strong bucket, with which its outcome can be queried.
    op_id: Option<OpId>,
    retryable: bool,
    reason: Option<Reason>,
    /// An S3 object cannot be read because of its storage class.
    is_archived: bool,
}

impl Failure {
    /// A usage error.
    pub(crate) fn usage(message: impl Into<String>) -> Self {
        Self {
            exit: Exit::Usage,
            kind: ErrorKind::InvalidInput.as_str(),
            message: message.into(),
            advice: None,
            outcome: None,
            op_id: None,
            retryable: false,
            reason: None,
            is_archived: false,
        }
    }

    /// A local failure.
    pub(crate) fn failed(message: impl Into<String>) -> Self {
        Self {
            exit: Exit::Failed,
            kind: "Failed",
            ..Self::usage(message)
        }
    }

    /// A failure of a node that a restart cannot cure.
    pub(crate) fn permanent(message: impl Into<String>) -> Self {
        Self {
            exit: Exit::Permanent,
            ..Self::failed(message)
        }
    }

    /// An S3 object is in an archive, such as Glacier.
    pub(crate) fn archived(message: impl Into<String>) -> Self {
        Self {
            is_archived: true,
            ..Self::failed(message)
        }
    }

    /// A file named by the user cannot be read.
    pub(crate) fn unreadable(path: &Path, error: &io::Error) -> Self {
        Self::usage(format!("cannot read {}: {error}", path.display()))
            .advise("check the path and its permissions")
    }

    /// A file or directory cannot be written.
    pub(crate) fn unwritable(path: &Path, error: &io::Error) -> Self {
        Self::failed(format!("cannot write {}: {error}", path.display()))
            .advise("check the path, its permissions and the free space")
    }

    /// Writing to standard output failed. A pipe closed by a reader such as `head` counts as
    /// success, and prints no message.
    pub(crate) fn output(error: &io::Error) -> Self {
        if error.kind() == io::ErrorKind::BrokenPipe {
            return Self {
                exit: Exit::Done,
                ..Self::failed("")
            };
        }
        Self::failed(format!("cannot write to standard output: {error}"))
    }

    /// Treats a closed pipe as a failure. This is for commands that do more than print, and for
    /// those whose exit code 0 would be read as an answer.
    #[must_use]
    pub(crate) fn cut_off(mut self) -> Self {
        if self.exit == Exit::Done {
            self.exit = Exit::Failed;
            self.message = "standard output was closed before the command finished".to_owned();
        }
        self
    }

    /// Adds advice on what to do.
    #[must_use]
    pub(crate) fn advise(mut self, advice: impl Into<String>) -> Self {
        self.advice = Some(advice.into());
        self
    }

    /// Appends to the advice.
    #[must_use]
    pub(crate) fn also_advise(self, more: &str) -> Self {
        let all = Vec::from_iter(self.advice.as_deref().into_iter().chain([more])).join("; ");
        self.advise(all)
    }

    pub(crate) fn is_archived(&self) -> bool {
        self.is_archived
    }

    pub(crate) fn exit(&self) -> Exit {
        self.exit
    }

    /// Whether the cluster may answer the same request later.
    pub(crate) fn is_retryable(&self) -> bool {
        self.retryable
    }

    /// The text to print on standard error, or `None` if the failure is silent.
    pub(crate) fn report(&self, json: bool) -> Option<String> {
        if self.message.is_empty() {
            return None;
        }
        if json {
            return Some(json!({ "error": self.to_json() }).to_string());
        }
        Some(match &self.advice {
            Some(advice) => format!("error: {self}\n  to do: {advice}"),
            None => format!("error: {self}"),
        })
    }

    pub(crate) fn to_json(&self) -> Value {
        json!({
            "kind": self.kind,
            "message": self.message,
            "advice": self.advice,
            "outcome": self.outcome.map(Outcome::as_str),
            "op_id": self.op_id.as_ref().map(OpId::to_string),
            "retryable": self.retryable,
            "reason": self.reason.map(Reason::as_str),
        })
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.kind, self.message)?;
        match self.outcome {
            Some(outcome) => write!(f, " (outcome {})", outcome.as_str()),
            None => Ok(()),
        }
    }
}

impl From<annulet::Error> for Failure {
    fn from(error: annulet::Error) -> Self {
        Self {
            exit: exit_of(error.kind()),
            kind: error.kind().as_str(),
            message: error.message().to_owned(),
            advice: advice_for(&error, error.op_id()).map(str::to_owned),
            outcome: error.outcome(),
            op_id: error.op_id().copied(),
            retryable: error.is_retryable(),
            reason: error.reason(),
            is_archived: false,
        }
    }
}

impl From<StartError> for Failure {
    fn from(error: StartError) -> Self {
        match error {
            StartError::Client(error) => error.into(),
            StartError::Local {
                is_usage,
                why,
                advice,
            } => {
                let failure = if is_usage {
                    Self::usage(why)
                } else {
                    Self::failed(why)
                };
                Self { advice, ..failure }
            }
        }
    }
}

fn exit_of(kind: ErrorKind) -> Exit {
    match kind {
        ErrorKind::InvalidInput => Exit::Usage,
        ErrorKind::Conflict => Exit::NotFound,
        _ => Exit::Failed,
    }
}

/// Advice for the user. Invalid input needs none beyond its message. `op_id` is set only for a
/// write to a strong bucket that may have been applied.
fn advice_for(error: &annulet::Error, op_id: Option<&OpId>) -> Option<&'static str> {
    Some(match error.kind() {
        // A blind retry is unsafe: the write may have invalidated its own condition, or other
        // writes may have followed it.
        ErrorKind::Unavailable | ErrorKind::Timeout | ErrorKind::Overloaded if op_id.is_some() => {
            "the write may have been applied: read the key before you retry"
        }
        ErrorKind::Conflict => "read the key again and retry if the write still applies",
        // The node's message has its own advice.
        ErrorKind::Unavailable if annulet::admin::founding::is_awaited(error) => return None,
        ErrorKind::Unavailable if error.reason() == Some(Reason::Unreachable) => {
            "start the nodes, or check the network and the profile, and then retry"
        }
        ErrorKind::Unavailable => {
            "check which nodes are up with `annulet cluster status`, and retry later; if only some \
             replicas are down and the bucket is not strong, a lower level may succeed"
        }
        ErrorKind::Timeout if error.outcome() == Some(Outcome::Unknown) => {
            "the write may have been applied: retry it or read the key; raise --timeout to allow \
             more time"
        }
        ErrorKind::Timeout => "retry, or raise --timeout",
        ErrorKind::Overloaded if error.reason() == Some(Reason::NodeFull) => {
            "find the full nodes with `annulet cluster status`, then add disk space or delete keys \
             (full nodes still accept deletes)"
        }
        ErrorKind::Overloaded if error.reason() == Some(Reason::Quota) => {
            "check the bucket's usage with `annulet bucket list`"
        }
        ErrorKind::Overloaded => "retry later with lower concurrency",
        // The client's role is not the cause, and the message has its own advice.
        ErrorKind::Unauthorized if error.message().contains("the node's certificate") => {
            return None;
        }
        ErrorKind::Unauthorized => {
            "use a profile whose certificate has the required role and bucket access; `annulet \
             cert` issues certificates"
        }
        ErrorKind::Internal => "this is a bug in Annulet; please report it",
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_error_keeps_its_kind_and_gets_its_exit_code() {
        let exit = |kind| Failure::from(annulet::Error::new(kind, "why")).exit();
        assert_eq!(exit(ErrorKind::InvalidInput), Exit::Usage);
        assert_eq!(exit(ErrorKind::Conflict), Exit::NotFound);
        assert_eq!(exit(ErrorKind::Unavailable), Exit::Failed);

        let error = annulet::Error::new(ErrorKind::Timeout, "too late");
        let failure = Failure::from(error.with_outcome(Outcome::Unknown));
        assert_eq!(
            failure.to_string(),
            "Timeout: too late (outcome unknown)",
            "the text has the kind, the reason and the outcome"
        );
        assert_eq!(failure.to_json()["retryable"], true);
    }

    #[test]
    fn strong_write_with_unknown_outcome_advises_reading_before_a_retry() {
        let op_id: OpId = "00112233445566778899aabbccddeeff-2-18bcfe56800-1"
            .parse()
            .unwrap();
        for kind in [ErrorKind::Timeout, ErrorKind::Unavailable] {
            let error = annulet::Error::new(kind, "why").with_outcome(Outcome::Unknown);
            let advice = advice_for(&error, Some(&op_id)).unwrap();
            assert!(advice.contains("read the key before"), "{advice}");
            assert_ne!(
                advice_for(&error, None),
                Some(advice),
                "other writes are safe to retry"
            );
        }
    }

    #[test]
    fn full_disks_and_busy_nodes_get_different_advice() {
        let advice = |reason: Option<Reason>| {
            let error = annulet::Error::new(ErrorKind::Overloaded, "why").with_reason(reason);
            Failure::from(error).advice.unwrap()
        };
        assert!(advice(Some(Reason::NodeFull)).contains("add disk space"));
        assert!(advice(None).contains("lower concurrency"));
    }
}
