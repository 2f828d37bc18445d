//! Logs who has changed the cluster, and who was refused, on the node that got the request.
//!
//! Text from a request is quoted and shortened. Each kind of line has a rate limit of its own, so
//! a flood of refusals hides no change.

mod commands;

pub(super) use commands::Command;

use super::body::Arriving;
use super::respond::{Refused, invalid};
use super::route::receive;
use super::{Connection, Origin};
use crate::clock;
use crate::tls::role::Caller;
use annulet_protocol::members::MemberRequest;
use annulet_protocol::metadata::BucketRequest;
use annulet_protocol::route::{Clearing, Endpoint};
use annulet_protocol::sync::Mutex;
use http::Request;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// The rate limits of the log.
#[derive(Debug, Default)]
pub(super) struct Limiter(Mutex<[Allowance; Kind::COUNT]>);

#[derive(Clone, Copy, Debug)]
enum Kind {
    /// A change by an administrator or a joining node, whatever its outcome.
    Change,
    /// A client's notice that it clears a bucket.
    Notice,
    /// A request that its certificate does not permit.
    Refusal,
    /// A request without a certificate, or a failed handshake.
    Stranger,
}

#[derive(Clone, Copy, Debug, Default)]
struct Allowance {
    /// The monotonic time by which the lines so far are paid for.
    paid_ms: u64,
    suppressed: u64,
}

/// A change that is in progress. It is logged when it is dropped, so a request that its caller
/// cancels is logged too.
pub(super) struct Entry {
    limiter: Arc<Limiter>,
    origin: Origin,
    command: Command,
    /// `None` until the outcome is known.
    outcome: Option<Result<(), String>>,
}

impl Entry {
    pub(super) fn begin(connection: &Connection, command: Command) -> Self {
        Self {
            limiter: Arc::clone(&connection.shared.audit),
            origin: connection.origin.clone(),
            command,
            outcome: None,
        }
    }

    /// Logs the outcome, and passes it on.
    pub(super) fn end<T>(self, result: Result<T, Refused>) -> Result<T, Refused> {
        let outcome = result.as_ref().map(drop);
        self.end_with(outcome.map_err(|refused| refused.message().to_owned()));
        result
    }

    pub(super) fn end_with(mut self, outcome: Result<(), String>) {
        self.outcome = Some(outcome);
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        let Some(suppressed) = self.limiter.admit(Kind::Change, clock::mono_ms()) else {
            return;
        };
        let (outcome, why) = match &self.outcome {
            Some(Ok(())) => ("done", None),
            Some(Err(why)) => ("failed", Some(why.as_str())),
            None => ("unknown", Some("the caller has stopped waiting")),
        };
        log(&self.command, &self.origin, outcome, why, suppressed);
    }
}

/// Logs a request that the caller's certificate does not permit. The body of a change names its
/// object, so it is read if the caller has a certificate and sends it promptly.
pub(super) async fn refused(
    connection: &Connection,
    endpoint: Endpoint,
    request: Request<Arriving>,
    refused: &Refused,
) {
    let (state, origin) = (&connection.state, &connection.origin);
    let is_stranger = matches!(*origin.caller, Caller::Unknown);
    let kind = if is_stranger {
        Kind::Stranger
    } else {
        Kind::Refusal
    };
    let Some(suppressed) = connection.shared.audit.admit(kind, clock::mono_ms()) else {
        return;
    };
    let mut command = None;
    if !is_stranger && matches!(endpoint, Endpoint::Buckets | Endpoint::Members) {
        let reading = async {
            if endpoint == Endpoint::Buckets {
                let (change, _) = receive::<BucketRequest>(state, request).await.ok()?;
                return Some(Command::of_bucket(&change.command));
            }
            let (change, _) = receive::<MemberRequest>(state, request).await.ok()?;
            Some(Command::of_member(&state.view(), &change.command))
        };
        command = tokio::time::timeout(BODY_WAIT, reading)
            .await
            .ok()
            .flatten();
    }
    let command = command.unwrap_or_else(|| Command::named(endpoint.name()));
    let why = Some(refused.message());
    log(&command, origin, "refused", why, suppressed);
}

/// Logs a client's notice that it is about to delete many keys.
pub(super) async fn clearing(connection: &Connection, notice: Clearing) -> Result<(), Refused> {
    let (view, limiter) = (connection.state.view(), &connection.shared.audit);
    let bucket = view.bucket(notice.bucket);
    let bucket = bucket.ok_or_else(|| invalid("`bucket` must be the number of a bucket"))?;
    if let Some(suppressed) = limiter.admit(Kind::Notice, clock::mono_ms()) {
        let name = if notice.has_prefix {
            "delete-prefix"
        } else {
            "clear"
        };
        let command = Command::named(name).with_bucket(&bucket.name);
        log(&command, &connection.origin, "started", None, suppressed);
    }
    Ok(())
}

/// Logs a failed TLS handshake.
pub(super) fn handshake_failed(limiter: &Limiter, from: SocketAddr, why: &str) {
    if let Some(suppressed) = limiter.admit(Kind::Stranger, clock::mono_ms()) {
        let suppressed = (suppressed > 0).then_some(suppressed);
        tracing::warn!(%from, why = shortened(why), suppressed, "TLS handshake failed");
    }
}

fn log(command: &Command, origin: &Origin, outcome: &str, why: Option<&str>, suppressed: u64) {
    let certificate = match &*origin.caller {
        Caller::Known { name, .. } => Some(shortened(name)),
        // The reason of its refusal names it.
        Caller::Unusable(_) | Caller::Unknown => None,
    };
    macro_rules! line {
        ($level:ident, $message:literal) => {
            tracing::$level!(
                target: "annulet::audit",
                command = command.name,
                bucket = command.bucket.as_deref().map(shortened),
                node = command.node.as_deref().map(shortened),
                details = command.details.as_deref().map(shortened),
                certificate,
                from = %origin.address,
                outcome,
                why = why.map(shortened),
                suppressed = (suppressed > 0).then_some(suppressed),
                $message
            )
        };
    }
    match (outcome, why) {
        ("refused", _) => line!(warn, "refused a request"),
        (_, Some(_)) => line!(warn, "administrative change"),
        (_, None) => line!(info, "administrative change"),
    }
}

fn shortened(text: &str) -> &str {
    &text[..text.floor_char_boundary(TEXT_BYTES_MAX)]
}

impl Limiter {
    /// Whether a line may be logged. If so, the number that were suppressed before it.
    fn admit(&self, kind: Kind, now_ms: u64) -> Option<u64> {
        let (burst, every_ms) = kind.limit();
        let mut all = self.0.lock();
        let allowance = &mut all[kind as usize];
        let paid_ms = allowance.paid_ms.max(now_ms) + every_ms;
        if paid_ms > now_ms + burst * every_ms {
            allowance.suppressed += 1;
            return None;
        }
        allowance.paid_ms = paid_ms;
        Some(std::mem::take(&mut allowance.suppressed))
    }
}

impl Kind {
    const COUNT: usize = 4;

    /// The lines that may come at once, and the milliseconds between later ones.
    fn limit(self) -> (u64, u64) {
        match self {
            // Enough to create every bucket of a cluster in one go.
            Self::Change => (10_000, 100),
            Self::Notice | Self::Refusal => (100, 1_000),
            Self::Stranger => (10, 10_000),
        }
    }
}

/// The longest text in a field.
const TEXT_BYTES_MAX: usize = 512;
/// How long a refusal waits for the body of its request.
const BODY_WAIT: Duration = Duration::from_millis(500);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_of_refusals_is_counted_and_hides_no_change() {
        let limiter = Limiter::default();
        let admitted = (0..1_000).filter_map(|_| limiter.admit(Kind::Refusal, 7));
        assert_eq!(admitted.count(), 100);
        assert_eq!(limiter.admit(Kind::Change, 7), Some(0));
        assert_eq!(limiter.admit(Kind::Refusal, 1_007), Some(900));
        assert_eq!(limiter.admit(Kind::Refusal, 1_007), None);
    }
}
