//! Coverage of client crashes: the step that each operation had reached. Messages that were already
//! sent take effect, but no client finishes the operation.

use super::client::Running;
use super::machine::Machine;
use super::world::World;
use annulet_coordinator::{Outgoing, Response};
use annulet_protocol::ballot::Ballot;
use annulet_protocol::ids::NodeId;
use annulet_protocol::message::{Answer, Operation, Source};
use std::collections::BTreeSet;

/// A message that an operation has sent.
#[derive(Debug)]
pub(crate) struct Sent {
    to: NodeId,
    purpose: Purpose,
    /// Whether the node carried out the request.
    is_done: bool,
}

/// The role of a message within its operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Purpose {
    Read,
    Page,
    Write,
    Touch,
    AssignDot,
    /// Replicates a coordinated write to the other replicas.
    Replicated,
    /// Confirms to the coordinating replica that the others have the write.
    Confirm,
    Repair,
    /// Stores a hint for an unreachable replica.
    Hint,
    /// Reads a register's promised and accepted state.
    Look,
    Prepare(Ballot),
    Accept(Ballot),
}

impl Sent {
    pub(crate) fn new(machine: &Machine, send: &Outgoing) -> Self {
        Self {
            to: send.node,
            purpose: Purpose::of(machine, &send.operation),
            is_done: false,
        }
    }

    /// Records the response to this message.
    pub(crate) fn take(&mut self, response: &Response) {
        let refused = |answer: &Answer| {
            matches!(
                answer,
                Answer::Refused(_) | Answer::Preempted(_) | Answer::Lacking(_) | Answer::Unknown
            )
        };
        self.is_done |= response.as_ref().is_ok_and(|answer| !refused(answer));
    }
}

impl Purpose {
    fn of(machine: &Machine, operation: &Operation) -> Self {
        match operation {
            Operation::Read(_) | Operation::ReadMany(_) => Self::Read,
            Operation::Scan(_) => Self::Page,
            Operation::Touch(_) => Self::Touch,
            Operation::AssignDot(_) => Self::AssignDot,
            Operation::Hint(_) => Self::Hint,
            Operation::Merge(merge) if !merge.replicas.is_empty() => Self::Hint,
            Operation::Merge(merge) if merge.source == Source::FirstHand => match machine {
                Machine::PutSiblings(_) => Self::Replicated,
                // A delete is a write like any other.
                _ => Self::Write,
            },
            Operation::Write(write) if write.source == Source::FirstHand => Self::Write,
            Operation::WriteMany(_) => Self::Write,
            Operation::Write(_) | Operation::Merge(_) => Self::Repair,
            Operation::ReadRegister(_) => Self::Look,
            Operation::Prepare(prepare) => Self::Prepare(prepare.ballot),
            Operation::Accept(accept) => Self::Accept(accept.ballot),
            // Clients send nothing else.
            _ => Self::Confirm,
        }
    }

    /// The step of an operation that awaits the answer to this message. `begun`: another node has
    /// carried it out; `completed`: the application has its result.
    fn step(self, begun: bool, completed: bool) -> &'static str {
        match (self, begun, completed) {
            (Self::Read, _, false) => "reading",
            (Self::Read, _, true) => "background_check",
            (Self::Page, ..) => "scanning",
            (Self::Write, false, false) => "write_sent",
            (Self::Write, true, false) => "write_between_answers",
            (Self::Write, _, true) => "write_after_result",
            (Self::Touch, false, false) => "touch_sent",
            (Self::Touch, true, false) => "touch_between_answers",
            (Self::Touch, _, true) => "touch_after_result",
            (Self::AssignDot, ..) => "assign_dot_sent",
            (Self::Replicated, false, false) => "dot_not_replicated",
            (Self::Replicated, true, false) => "merge_between_answers",
            (Self::Replicated, _, true) => "merge_after_result",
            (Self::Confirm, ..) => "replication_confirmed",
            (Self::Repair, _, false) => "blocking_repair",
            (Self::Repair, _, true) => "background_repair",
            (Self::Hint, ..) => "hint_sent",
            (Self::Look, ..) => "look",
            (Self::Prepare(_), false, _) => "prepare_sent",
            (Self::Prepare(_), true, _) => "after_a_promise",
            (Self::Accept(_), false, false) => "accept_sent",
            (Self::Accept(_), true, false) => "between_accepts",
            (Self::Accept(_), _, true) => "after_the_quorum",
        }
    }
}

impl Running {
    /// The operation's current steps. It may be waiting for several kinds of answer.
    fn steps(&self) -> BTreeSet<&'static str> {
        let mut steps = BTreeSet::new();
        for (attempt, sent) in &self.sent {
            if self.machine.awaits(sent.to, *attempt) {
                let same = |other: &&Sent| other.purpose == sent.purpose;
                let begun = self.sent.values().filter(same).any(|other| other.is_done);
                steps.insert(sent.purpose.step(begun, self.completed));
            }
        }
        if steps.is_empty() {
            steps.insert("pause");
        }
        if self.widened && !self.completed {
            steps.insert("session_widened");
        }
        steps
    }
}

impl World {
    /// Records coverage for an operation whose client has crashed.
    pub(crate) fn record_death(&mut self, running: &Running) {
        for step in running.steps() {
            self.coverage.hit("client dies", step);
        }
    }
}
