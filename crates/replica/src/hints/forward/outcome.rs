//! What the reply to a forwarding request means for each of its hints.

use super::batch::ForwardRequest;
use crate::rules::Task;
use annulet_protocol::message::{Answer, RefusalKind};

/// What became of a request.
#[derive(Debug)]
pub struct Outcome {
    pub(super) request: ForwardRequest,
    pub(super) health: Health,
    /// One for each operation. Empty if the request failed.
    verdicts: Vec<Verdict>,
}

/// What a reply shows about its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Health {
    Accepting,
    /// It refuses records that another replica may take, as with a full disk.
    Refusing,
    /// It did not answer, or is not ready.
    Silent,
}

/// What follows for one record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Delivered,
    /// The record or its destination is gone.
    Needless,
    /// It is left to anti-entropy.
    Dropped,
    /// Only the region's other replicas are worth trying.
    Refused,
    Retry,
}

impl Outcome {
    /// Takes the answers to a request, in order. One that failed or has no target has none.
    pub fn of(request: ForwardRequest, answers: &[Answer]) -> Self {
        let verdicts: Vec<_> = answers.iter().map(Verdict::of).collect();
        let health = if verdicts.contains(&Verdict::Refused) {
            Health::Refusing
        } else if verdicts.iter().any(|verdict| verdict.is_final()) {
            Health::Accepting
        } else {
            Health::Silent
        };
        Self {
            request,
            health,
            verdicts,
        }
    }

    /// The number of records that were accepted.
    pub fn delivered(&self) -> u64 {
        let delivered = |verdict: &&Verdict| **verdict == Verdict::Delivered;
        self.verdicts.iter().filter(delivered).count() as u64
    }

    /// The number of hints that are left to anti-entropy.
    pub fn dropped(&self) -> u64 {
        let dropped = |verdict: &Verdict| *verdict == Verdict::Dropped;
        self.of_hints().filter(dropped).count() as u64
    }

    /// Deletes the hints that need no further attempt.
    pub fn task(&self) -> Option<Task> {
        let hints = self.request.hints.iter().zip(self.of_hints());
        let done = hints.filter(|(_, verdict)| verdict.is_final());
        let hints: Vec<_> = done.map(|((hint, _), _)| hint.key.clone()).collect();
        (!hints.is_empty()).then_some(Task::Forwarded { hints })
    }

    /// Whether a reply arrived.
    pub(super) fn is_answered(&self) -> bool {
        !self.verdicts.is_empty()
    }

    /// The verdict on each of the request's hints.
    pub(super) fn of_hints(&self) -> impl Iterator<Item = Verdict> {
        let answered = |operation| self.verdicts.get(operation).copied();
        let hints = self.request.hints.iter();
        hints.map(move |(_, sent)| match *sent {
            Ok(operation) => answered(operation).unwrap_or(Verdict::Retry),
            Err(unsent) => unsent,
        })
    }
}

impl Verdict {
    fn of(answer: &Answer) -> Self {
        use RefusalKind as Kind;
        let refusal = match answer {
            Answer::Written(_) => return Self::Delivered,
            Answer::Refused(refusal) => refusal,
            _ => return Self::Refused,
        };
        match refusal.kind {
            Kind::UnknownBucket => Self::Needless,
            Kind::Closed | Kind::TooLarge | Kind::BadChecksum | Kind::WrongMode => Self::Dropped,
            Kind::Behind | Kind::NotReplica | Kind::StaleEpoch => Self::Retry,
            Kind::Overloaded | Kind::Stopping | Kind::TooLate => Self::Retry,
            _ => Self::Refused,
        }
    }

    pub(super) fn is_final(self) -> bool {
        matches!(self, Self::Delivered | Self::Needless | Self::Dropped)
    }
}
