//! Divides a request's operations among the stages, and restores the order of their answers.

use annulet_protocol::message::{Answer, Operation, Read, Refusal, RefusalKind, Source, Written};
use annulet_protocol::rebalance::StreamRange;
use annulet_protocol::register::message::ReadRegister;
use annulet_protocol::repair::RepairQuestion;
use annulet_protocol::scan::Scan;
use annulet_replica::rules::{Demand, Mutation};
use std::cell::LazyCell;

const FULL: &str = "this node's disk is full: it rejects repair writes until space is freed";
const UNSUPPORTED: &str = "this node's version does not support the operation";

/// A request's operations by stage.
#[derive(Default)]
pub(super) struct Split {
    /// Where each answer comes from. Empty if the request has only reads.
    slots: Vec<Slot>,
    pub(super) reads: Vec<Read>,
    pub(super) registers: Vec<ReadRegister>,
    pub(super) scans: Vec<Scan>,
    pub(super) copies: Vec<StreamRange>,
    pub(super) repairs: Vec<RepairQuestion>,
    pub(super) mutations: Vec<Mutation>,
}

enum Slot {
    /// The next answer of the stage with this index in [`Split::join`].
    Stage(usize),
    Answered(Box<Answer>),
}

impl Split {
    /// Repair writes are refused unless the disk `takes_repairs`.
    pub(super) fn of(operations: Vec<Operation>, takes_repairs: impl Fn() -> bool) -> Self {
        let is_read = |operation: &Operation| matches!(operation, Operation::Read(_));
        let has_only_reads = operations.iter().all(is_read);
        let mut split = Self::default();
        if has_only_reads {
            split.reads.reserve_exact(operations.len());
        } else {
            split.slots.reserve_exact(operations.len());
        }
        let takes_repairs = LazyCell::new(takes_repairs);
        let refuse = |kind, why| Slot::Answered(Answer::Refused(Refusal::new(kind, why)).into());
        for operation in operations {
            let slot = match Demand::from(operation) {
                Demand::Read(read) => push(&mut split.reads, read, 0),
                Demand::ReadRegister(read) => push(&mut split.registers, read, 1),
                Demand::Scan(scan) => push(&mut split.scans, scan, 2),
                Demand::StreamRange(asked) => push(&mut split.copies, asked, 3),
                Demand::Repair(question) => push(&mut split.repairs, question, 4),
                Demand::Change(mutation) if is_repair_write(&mutation) && !*takes_repairs => {
                    refuse(RefusalKind::Full, FULL)
                }
                Demand::Change(mutation) => push(&mut split.mutations, mutation, 5),
                Demand::Replicated => Slot::Answered(Answer::Written(Written::default()).into()),
                Demand::Unknown => refuse(RefusalKind::Unsupported, UNSUPPORTED),
            };
            split.slots.extend((!has_only_reads).then_some(slot));
        }
        split
    }

    /// Restores the request's order. `answers` holds reads, registers, scans, streamed pages,
    /// anti-entropy answers and writes.
    pub(super) fn join(self, answers: [Vec<Answer>; 6]) -> Vec<Answer> {
        if self.slots.is_empty() {
            let [reads, ..] = answers;
            return reads;
        }
        let mut stages = answers.map(Vec::into_iter);
        let answer = |slot| match slot {
            Slot::Stage(index) => stages[index].next().unwrap_or(Answer::Unknown),
            Slot::Answered(answer) => *answer,
        };
        self.slots.into_iter().map(answer).collect()
    }
}

fn push<T>(stage: &mut Vec<T>, operation: T, index: usize) -> Slot {
    stage.push(operation);
    Slot::Stage(index)
}

/// Whether a mutation is a repair write that may carry a value.
fn is_repair_write(mutation: &Mutation) -> bool {
    match mutation {
        Mutation::Write(write) => {
            write.source != Source::FirstHand && !write.record.value.is_empty()
        }
        Mutation::Hint(hint) => hint.source != Source::FirstHand && !hint.record.value.is_empty(),
        // Recognising a tombstone would take decoding, so tombstones are refused too.
        Mutation::Merge(merge) => merge.source != Source::FirstHand,
        Mutation::Touch(_)
        | Mutation::AssignDot(_)
        | Mutation::Compare(_)
        | Mutation::Prepare(_)
        | Mutation::Accept(_)
        | Mutation::Learn(_)
        | Mutation::Task(_) => false,
    }
}
