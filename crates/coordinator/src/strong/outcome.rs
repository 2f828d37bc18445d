//! Builds the result or the error of a finished strong operation.

use super::increment::Count;
use super::round::Proposal;
use super::{Phase, STOPPED_MS, StrongOperation, TOO_FEW, Task};
use crate::error::{Error, ErrorKind, Outcome, Result};
use crate::op_id::OpId;
use annulet_protocol::ballot::Ballot;
use annulet_protocol::record::Kind;
use annulet_protocol::register::{Change, Head, Verdict};
use bytes::Bytes;

/// The result of a successful operation in a strong bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StrongDone {
    /// The header that was read or written; `None`: the key was never written.
    pub head: Option<Head>,
    /// The value, if it is live and was requested.
    pub value: Option<Bytes>,
    /// Whether the key has a value that is not expired.
    pub live: bool,
    /// Whether this is one replica's state, which may be uncommitted.
    pub stale: bool,
    /// The version that a write created or a touch found; `None`: a touch found no value.
    pub written: Option<Ballot>,
    /// Whether the key was written after the touch. `head` is then that later write's.
    pub superseded: bool,
    /// The result of a resolve.
    pub resolved: Option<Resolved<Ballot>>,
    /// The result of each member of a combined increment.
    pub counts: Vec<Result<Count>>,
}

/// The final outcome of a write whose outcome was unknown, as returned by `Bucket::resolve`.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # if std::env::var_os("ANNULET_TESTBED").is_none() { return Ok(()) }
/// # let client = annulet::Client::connect(annulet::Profile::find(None)?).await?;
/// # let names = client.bucket("strong");
/// # let op_id = "00112233445566778899aabbccddeeff-3-18bcfe56800-1".parse()?;
/// use annulet::Resolved;
///
/// // `op_id` is what `Error::op_id` gave.
/// let resolved = names.resolve("name:resolved", &op_id).await?;
/// let is_mine = matches!(resolved, Resolved::Applied { .. });
/// assert!(!is_mine);
/// # Ok(()) }
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Resolved<V = String> {
    /// The write was applied and created this version.
    Applied {
        /// The version, an opaque string.
        version: V,
    },
    /// The write was not applied and never will be.
    NotApplied,
    /// The outcome can no longer be determined, because too many later writes of the key followed,
    /// or the write is older than the bucket's grace period. It will not be applied from now on.
    Forgotten,
}

impl StrongDone {
    /// The result of a linearizable read.
    pub fn read(head: Option<Head>, live: bool, value: Option<Bytes>) -> Self {
        Self {
            head,
            value,
            live,
            stale: false,
            written: None,
            superseded: false,
            resolved: None,
            counts: Vec::new(),
        }
    }
}

impl StrongOperation {
    /// The result of a committed round.
    pub(super) fn outcome(&self, proposal: &Proposal, now_ms: u64) -> Result<StrongDone> {
        let head = proposal.register.head;
        let live = head.is_live(now_ms);
        let value = proposal.value.clone();
        let value = value.filter(|_| live && self.wants_value());
        let known = head.version != Ballot::default();
        let done = StrongDone::read(known.then_some(head), live, value);
        if let (Some(combined), Verdict::Applied(_) | Verdict::Failed) =
            (&self.combined, proposal.verdict)
        {
            let written = match proposal.verdict {
                Verdict::Applied(version) => Some(version),
                _ => None,
            };
            let Some(counts) = combined.results(written.unwrap_or(proposal.ballot)) else {
                let why = "the increment was applied by a round that this client did not run";
                return Err(self.unknown(Error::new(ErrorKind::Internal, why)));
            };
            return Ok(StrongDone {
                written,
                counts,
                ..done
            });
        }
        self.outcome_of_task(proposal, done)
    }

    fn outcome_of_task(&self, proposal: &Proposal, done: StrongDone) -> Result<StrongDone> {
        let head = proposal.register.head;
        let live = done.live;
        match (&self.task, proposal.verdict) {
            (Task::Read { .. }, _) => Ok(done),
            (Task::Resolve(_), verdict) => {
                let resolved = match verdict {
                    Verdict::Applied(version) => Resolved::Applied { version },
                    Verdict::Forgotten => Resolved::Forgotten,
                    Verdict::Refused | Verdict::Failed | Verdict::Settled => Resolved::NotApplied,
                };
                Ok(StrongDone {
                    resolved: Some(resolved),
                    ..done
                })
            }
            (Task::Write(Change::Touch { .. }), Verdict::Applied(version)) => {
                // A touch keeps the version, so a later version is another write's.
                let touched = proposal.register.log.find(&self.ctx.op);
                let superseded = touched.is_some_and(|touched| head.version > touched.at);
                Ok(StrongDone {
                    written: (live || !superseded).then_some(version),
                    superseded,
                    ..done
                })
            }
            (Task::Write(_), Verdict::Applied(version)) => Ok(StrongDone {
                written: Some(version),
                ..done
            }),
            (
                Task::Write(Change::Touch { .. } | Change::Remove),
                Verdict::Failed | Verdict::Settled,
            ) => Ok(done),
            (Task::Write(_), Verdict::Failed | Verdict::Settled) => {
                let why = match head.kind {
                    Kind::Value if live => format!("the key has version {}", head.version),
                    Kind::Value | Kind::Tombstone => "the key has no value".into(),
                };
                let why = format!("the condition does not hold: {why}");
                let error = Error::new(ErrorKind::Conflict, why);
                Err(error.with_outcome(Outcome::NotApplied))
            }
            (Task::Write(_), Verdict::Refused) => {
                let why = "the write was aborted by a `resolve` call before it was applied, and \
                           will never be applied";
                let error = Error::new(ErrorKind::Conflict, why);
                Err(error.with_outcome(Outcome::NotApplied))
            }
            (Task::Write(_), Verdict::Forgotten) => {
                let why = "cannot tell whether the write was applied, because of contention \
                           on the key (too many later writes followed) or because it outlasted \
                           the bucket's grace period; it was not retried";
                let error = Error::new(ErrorKind::Unavailable, why);
                Err(self.unknown(error))
            }
        }
    }

    /// Notes that another client's round got in the way.
    pub(super) fn record_contention(&mut self, now_ms: u64) {
        self.contended_ms = Some(now_ms);
    }

    /// The error at the deadline. A single preemption does not explain a round that then stalls.
    pub(super) fn timeout(&mut self, now_ms: u64) -> Error {
        let is_recent = |at_ms| now_ms <= at_ms + 2 * STOPPED_MS;
        let is_repeated = matches!(self.phase, Phase::Pause { .. } | Phase::Queue)
            || self.lost_rounds + self.open_reads > 1
            || self.has_waited();
        if !(self.contended_ms.is_some_and(is_recent) && is_repeated) {
            return self.replicas.timeout(TOO_FEW);
        }
        contention()
    }

    /// Adds a write's outcome to an error: `not_applied` only if no replica can have accepted the
    /// change.
    pub(super) fn failed(&self, error: Error) -> Error {
        match (&self.task, self.exposed) {
            (Task::Read { .. } | Task::Resolve(_), _) => error,
            (Task::Write(_), false) => error.with_outcome(Outcome::NotApplied),
            (Task::Write(_), true) => self.unknown(error),
        }
    }

    fn unknown(&self, error: Error) -> Error {
        let error = error.with_outcome(Outcome::Unknown);
        match self.tried {
            Some(tried) => error.with_op_id(OpId::new(self.ctx.op, tried.first)),
            None => error,
        }
    }
}

pub(super) fn contention() -> Error {
    let why = "timed out because of contention: other clients' writes of the key kept coming \
               first; use fewer writers per key, or a longer timeout";
    Error::new(ErrorKind::Timeout, why)
}
