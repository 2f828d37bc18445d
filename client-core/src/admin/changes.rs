//! Submits a metadata change. Any node accepts one, so the client tries them in turn and tracks
//! whether the change may have been committed.

use crate::driver::shared::Shared;
use crate::net::connection::{Connection, Frames};
use crate::net::host::Host;
use annulet_coordinator::SendFailure;
use annulet_coordinator::{Error, ErrorKind, Outcome, Result};
use annulet_protocol::ids::NodeId;
use annulet_protocol::route::Route;
use annulet_ring::metadata::Rejection;
use std::sync::Arc;
use std::time::Duration;

/// The timeouts of a metadata request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timeouts {
    /// For all attempts together.
    pub(crate) total: Duration,
    /// For one node.
    pub(crate) server: Duration,
}

/// The timeouts of a change of buckets or members. A node's own retries take less than its share.
pub(crate) const CHANGE: Timeouts = Timeouts {
    total: Duration::from_secs(12),
    server: Duration::from_secs(6),
};
/// The timeout for connecting to one node.
const CONNECT_MAX: Duration = Duration::from_secs(1);

/// Sends a change to one node after another until one commits it. The change id makes this
/// idempotent.
///
/// # Errors
/// The first definitive rejection, or else the last node's error with the outcome so far.
pub(crate) async fn make<R: Route>(
    shared: &Arc<Shared>,
    request: &R::Request,
    timeouts: Timeouts,
) -> Result<R::Reply> {
    let view = shared.view();
    let mut addresses: Vec<_> = view.members.iter().map(|m| m.address.clone()).collect();
    let turn = shared.jitter(NodeId(view.epoch)) % addresses.len().max(1) as u64;
    addresses.rotate_left(turn as usize);
    addresses.sort_by_cached_key(|address| !shared.dialer.is_resolved(address));
    let open = |address: String| {
        let dialer = Arc::clone(&shared.dialer);
        async move { dialer.open(&address, Frames::Short, CONNECT_MAX).await }
    };
    let post = |mut connection: Connection| async move {
        let late = |_| {
            SendFailure::Unanswered(format!(
                "no response within {} s",
                timeouts.server.as_secs()
            ))
        };
        tokio::time::timeout(timeouts.server, connection.ask::<R>(request))
            .await
            .map_err(late)?
    };
    make_at(addresses, timeouts.total, open, post).await
}

/// The outcome so far of a change that no node has confirmed.
struct Submission {
    outcome: Outcome,
    /// The error of the last node tried.
    last: Option<Error>,
}

impl Submission {
    fn new() -> Self {
        Self {
            outcome: Outcome::NotApplied,
            last: None,
        }
    }

    /// Records a node's failure. `before` is the outcome before that attempt, which still holds if
    /// the node did not process the request.
    ///
    /// # Errors
    /// If the failure is definitive, so that no other node should be tried.
    fn failed(&mut self, before: Outcome, address: &str, failure: SendFailure) -> Result<()> {
        match failure {
            SendFailure::NotSent(why) => {
                self.outcome = before;
                self.last = Some(Error::new(ErrorKind::Unavailable, why));
            }
            SendFailure::Unanswered(why) => {
                self.outcome = Outcome::Unknown;
                let why = format!("{address}: {why}");
                self.last = Some(Error::new(ErrorKind::Unavailable, why));
            }
            SendFailure::Rejected(error, _) => match error.kind() {
                ErrorKind::Overloaded => {
                    self.outcome = before;
                    self.last = Some(error);
                }
                ErrorKind::Unavailable | ErrorKind::Internal => {
                    self.outcome = Outcome::Unknown;
                    self.last = Some(error);
                }
                _ => return Err(error),
            },
        }
        Ok(())
    }
}

/// Tries the addresses in turn, within `limit`.
async fn make_at<C, R, Opening, Posting>(
    addresses: Vec<String>,
    limit: Duration,
    open: impl Fn(String) -> Opening,
    post: impl Fn(C) -> Posting,
) -> Result<R>
where
    Opening: Future<Output = std::result::Result<C, SendFailure>>,
    Posting: Future<Output = std::result::Result<R, SendFailure>>,
{
    let mut submission = Submission::new();
    let asking = async {
        for address in addresses {
            let before = submission.outcome;
            let reply = match open(address.clone()).await {
                Ok(connection) => {
                    // A timeout from here on leaves the outcome unknown.
                    submission.outcome = Outcome::Unknown;
                    post(connection).await
                }
                Err(failure) => Err(failure),
            };
            match reply {
                Ok(reply) => return Ok(reply),
                Err(failure) => submission.failed(before, &address, failure)?,
            }
        }
        let unknown = || Error::new(ErrorKind::Unavailable, "no node address is known");
        Err(submission.last.clone().unwrap_or_else(unknown))
    };
    let made = tokio::time::timeout(limit, asking).await;
    made.unwrap_or_else(|_| {
        let mut why = format!("no node committed the change within {} s", limit.as_secs());
        if let Some(last) = &submission.last {
            why = format!("{why}: {}", last.message());
        }
        Err(Error::new(ErrorKind::Timeout, why))
    })
    .map_err(|error| {
        if error.is_retryable() {
            error.with_outcome(submission.outcome)
        } else {
            error
        }
    })
}

/// The error for a command that the cluster would reject.
pub(super) fn rejected(rejection: Rejection) -> Error {
    let (kind, why) = match rejection {
        Rejection::Conflict(why) => (ErrorKind::Conflict, why),
        Rejection::Invalid(why) => (ErrorKind::InvalidInput, why),
    };
    Error::new(kind, why).with_outcome(Outcome::NotApplied)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::{pending, ready};
    use std::sync::Mutex;

    const LIMIT: Duration = Duration::from_millis(20);

    /// Tries nodes in order, each with the given failure. `None` is a node that never answers.
    async fn outcome(failures: Vec<Option<SendFailure>>) -> (ErrorKind, Option<Outcome>) {
        let error = error(failures).await;
        (error.kind(), error.outcome())
    }

    async fn error(mut failures: Vec<Option<SendFailure>>) -> Error {
        let addresses = failures.iter().map(|_| "server:1".into()).collect();
        failures.reverse();
        let failures = Mutex::new(failures);
        let open = |_| ready(Ok(()));
        let post = |()| {
            let failure = failures.lock().expect("no panic").pop().flatten();
            async {
                match failure {
                    Some(failure) => Err::<(), _>(failure),
                    None => pending().await,
                }
            }
        };
        let made = make_at(addresses, LIMIT, open, post).await;
        made.expect_err("the change should fail")
    }

    #[tokio::test]
    async fn change_in_flight_at_the_timeout_has_an_unknown_outcome() {
        let unknown = (ErrorKind::Timeout, Some(Outcome::Unknown));
        assert_eq!(outcome(vec![None]).await, unknown);
        let not_sent = || Some(SendFailure::NotSent("refused".into()));
        assert_eq!(outcome(vec![not_sent(), None]).await, unknown);
    }

    #[tokio::test]
    async fn timeout_error_includes_the_last_rejection() {
        let why = "fewer than a majority of the 3 keepers answer";
        let refused = Error::new(ErrorKind::Unavailable, why);
        let error = error(vec![Some(SendFailure::Rejected(refused, None)), None]).await;
        assert_eq!(error.kind(), ErrorKind::Timeout);
        assert!(error.message().ends_with(why), "{error}");
    }

    #[tokio::test]
    async fn change_is_not_applied_only_if_no_node_can_have_processed_it() {
        let not_sent = || Some(SendFailure::NotSent("refused".into()));
        let busy = Error::new(ErrorKind::Overloaded, "too much to do");
        let busy = || Some(SendFailure::Rejected(busy.clone(), None));
        let not_applied = (ErrorKind::Unavailable, Some(Outcome::NotApplied));
        assert_eq!(outcome(vec![busy(), not_sent()]).await, not_applied);
        let unanswered = Some(SendFailure::Unanswered("no answer".into()));
        let unknown = (ErrorKind::Unavailable, Some(Outcome::Unknown));
        assert_eq!(outcome(vec![unanswered, not_sent()]).await, unknown);
    }

    #[tokio::test]
    async fn change_that_times_out_while_connecting_is_not_applied() {
        let open = |_| pending::<std::result::Result<(), SendFailure>>();
        let post = |()| ready(Err::<(), _>(SendFailure::NotSent("no".into())));
        let made = make_at(vec!["server:1".into()], LIMIT, open, post).await;
        let error = made.expect_err("the change should fail");
        let outcome = (error.kind(), error.outcome());
        assert_eq!(outcome, (ErrorKind::Timeout, Some(Outcome::NotApplied)));
    }
}
