//! What a refusal or a send failure means: whether to retry, and which error to report.

use crate::SendFailure;
use crate::error::{Error, ErrorKind, Reason};
use annulet_protocol::ids::NodeId;
use annulet_protocol::message::{Refusal, RefusalKind};

/// How to handle a replica that refused or failed a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// Retry, after the node's requested delay in milliseconds if there is one.
    Again(Option<u32>),
    /// A new replica is getting ready: retry until the deadline, after this many milliseconds or
    /// more.
    Await(u32),
    /// Get a newer view, then start over.
    Refresh,
    /// Do not retry.
    Lost,
}

#[deny(clippy::wildcard_enum_match_arm)]
pub(super) fn evaluate_refusal(refusal: &Refusal) -> Verdict {
    match refusal.kind {
        RefusalKind::StaleEpoch | RefusalKind::NotReplica | RefusalKind::UnknownBucket => {
            Verdict::Refresh
        }
        // The server will catch up, drain or restart.
        RefusalKind::Behind => refusal
            .retry_after_ms
            .map_or(Verdict::Again(None), Verdict::Await),
        RefusalKind::Overloaded | RefusalKind::Stopping => Verdict::Again(refusal.retry_after_ms),
        // It expired in a queue. Retry if any time is left.
        RefusalKind::TooLate => Verdict::Again(None),
        // The same message would be refused again.
        RefusalKind::SkewedClock
        | RefusalKind::Conflict
        | RefusalKind::WrongMode
        | RefusalKind::TooLarge
        | RefusalKind::BadChecksum
        | RefusalKind::Corrupt
        | RefusalKind::Contradiction
        | RefusalKind::Closed
        | RefusalKind::Full
        | RefusalKind::Forbidden
        | RefusalKind::Quota
        | RefusalKind::Unreachable
        | RefusalKind::Unsupported
        | RefusalKind::Other => Verdict::Lost,
    }
}

/// Whether a refusal is temporary.
#[deny(clippy::wildcard_enum_match_arm)]
pub(super) fn is_transient(kind: RefusalKind) -> bool {
    match kind {
        RefusalKind::Behind
        | RefusalKind::Corrupt
        | RefusalKind::Overloaded
        | RefusalKind::Full
        | RefusalKind::TooLate
        | RefusalKind::Unreachable
        | RefusalKind::Stopping => true,
        RefusalKind::StaleEpoch
        | RefusalKind::NotReplica
        | RefusalKind::UnknownBucket
        | RefusalKind::WrongMode
        | RefusalKind::SkewedClock
        | RefusalKind::TooLarge
        | RefusalKind::BadChecksum
        | RefusalKind::Conflict
        | RefusalKind::Contradiction
        | RefusalKind::Closed
        | RefusalKind::Unsupported
        | RefusalKind::Forbidden
        | RefusalKind::Quota
        | RefusalKind::Other => false,
    }
}

/// Whether a failure means that the node is unreachable or overloaded.
pub(super) fn is_unavailable(failure: &SendFailure) -> bool {
    match failure {
        SendFailure::NotSent(_) | SendFailure::Unanswered(_) => true,
        // The node's certificate may have expired, which makes it unreachable for this client.
        SendFailure::Rejected(error, _) => {
            error.is_retryable() || error.kind() == ErrorKind::Unauthorized
        }
    }
}

pub(super) fn evaluate_failure(failure: &SendFailure) -> Verdict {
    match failure {
        SendFailure::NotSent(_) | SendFailure::Unanswered(_) => Verdict::Again(None),
        SendFailure::Rejected(error, after) if error.is_retryable() => Verdict::Again(*after),
        SendFailure::Rejected(..) => Verdict::Lost,
    }
}

/// The public error that a refusal becomes when it decides an operation.
pub(super) fn refusal_error(node: NodeId, refusal: &Refusal) -> Error {
    let kind = match refusal.kind {
        RefusalKind::UnknownBucket | RefusalKind::WrongMode | RefusalKind::TooLarge => {
            ErrorKind::InvalidInput
        }
        RefusalKind::Conflict => ErrorKind::Conflict,
        RefusalKind::Overloaded | RefusalKind::Full | RefusalKind::Quota => ErrorKind::Overloaded,
        RefusalKind::TooLate => ErrorKind::Timeout,
        RefusalKind::StaleEpoch
        | RefusalKind::Behind
        | RefusalKind::NotReplica
        | RefusalKind::SkewedClock
        | RefusalKind::Corrupt
        | RefusalKind::Unreachable
        | RefusalKind::Stopping => ErrorKind::Unavailable,
        RefusalKind::Forbidden => ErrorKind::Unauthorized,
        RefusalKind::BadChecksum
        | RefusalKind::Contradiction
        | RefusalKind::Closed
        | RefusalKind::Unsupported
        | RefusalKind::Other => ErrorKind::Internal,
    };
    let reason = match refusal.kind {
        RefusalKind::Quota => Some(Reason::Quota),
        RefusalKind::Full => Some(Reason::NodeFull),
        RefusalKind::Forbidden => Some(Reason::OutOfScope),
        RefusalKind::UnknownBucket => Some(Reason::NoBucket),
        RefusalKind::WrongMode => Some(Reason::WrongMode),
        _ => None,
    };
    let why = if kind == ErrorKind::Unauthorized {
        format!("{}; refused by node {node}", refusal.message)
    } else {
        format!("node {node}: {}", refusal.message)
    };
    Error::new(kind, why).with_reason(reason)
}

/// The public error that a failure becomes when it decides an operation.
pub(crate) fn failure_error(node: NodeId, failure: &SendFailure) -> Error {
    match failure {
        SendFailure::NotSent(why) => Error::new(
            ErrorKind::Unavailable,
            format!("node {node} is unreachable: {why}"),
        ),
        SendFailure::Unanswered(why) => Error::new(
            ErrorKind::Unavailable,
            format!("node {node} did not respond: {why}"),
        ),
        SendFailure::Rejected(error, _) => error.clone(),
    }
}
