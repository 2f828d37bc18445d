//! Divides a request's operations among the stages, and restores the order of their answers.

use annulet_protocol::message::{Answer, Operation, Read, Refusal, RefusalKind, Source, Written};
use annulet_protocol::rebalance::StreamRange;
use annulet_protocol::register::message::ReadRegister;
use annulet_protocol::repair::RepairQuestion;
use annulet_protocol::scan::Scan;
use annulet_replica::rules::{Demand, Mutation};

/// A request's operations by kind, with the indexes of their answers.
#[derive(Default)]
pub(super) struct Split {
    /// One slot per answer. Empty if the request has only reads.
    answers: Vec<Answer>,
    pub(super) reads: Vec<Read>,
    read_at: Vec<usize>,
    pub(super) registers: Vec<ReadRegister>,
    register_at: Vec<usize>,
    pub(super) scans: Vec<Scan>,
    scan_at: Vec<usize>,
    pub(super) copies: Vec<StreamRange>,
    copy_at: Vec<usize>,
    pub(super) repairs: Vec<RepairQuestion>,
    repair_at: Vec<usize>,
    pub(super) mutations: Vec<Mutation>,
    pub(super) mutation_at: Vec<usize>,
}

impl Split {
    pub(super) fn of(operations: Vec<Operation>) -> Self {
        let is_read = |operation: &Operation| matches!(operation, Operation::Read(_));
        if operations.iter().all(is_read) {
            return Self::of_reads(operations);
        }
        let mut split = Self {
            answers: Vec::with_capacity(operations.len()),
            ..Self::default()
        };
        for (at, operation) in operations.into_iter().enumerate() {
            // A placeholder, which `join` replaces.
            split.answers.push(Answer::Unknown);
            match Demand::from(operation) {
                Demand::Change(mutation) => {
                    split.mutations.push(mutation);
                    split.mutation_at.push(at);
                }
                Demand::Read(read) => {
                    split.reads.push(read);
                    split.read_at.push(at);
                }
                Demand::ReadRegister(read) => {
                    split.registers.push(read);
                    split.register_at.push(at);
                }
                Demand::Scan(scan) => {
                    split.scans.push(scan);
                    split.scan_at.push(at);
                }
                Demand::StreamRange(asked) => {
                    split.copies.push(asked);
                    split.copy_at.push(at);
                }
                Demand::Repair(question) => {
                    split.repairs.push(question);
                    split.repair_at.push(at);
                }
                Demand::Replicated => split.answers[at] = Answer::Written(Written::default()),
                Demand::Unknown => {
                    let why = "this node's version does not support the operation";
                    let refusal = Refusal::new(RefusalKind::Unsupported, why);
                    split.answers[at] = Answer::Refused(refusal);
                }
            }
        }
        split
    }

    /// The fast path for a request of only reads, whose answers need no reordering.
    fn of_reads(operations: Vec<Operation>) -> Self {
        let mut reads = Vec::with_capacity(operations.len());
        for operation in operations {
            if let Operation::Read(read) = operation {
                reads.push(read);
            }
        }
        Self {
            reads,
            ..Self::default()
        }
    }

    /// Refuses the repair writes, for a full disk.
    pub(super) fn refuse_repairs(&mut self) {
        let mutations = std::mem::take(&mut self.mutations);
        let places = std::mem::take(&mut self.mutation_at);
        for (mutation, at) in mutations.into_iter().zip(places) {
            if is_repair_write(&mutation) {
                let why = "this node's disk is full: it rejects repair writes until space is freed";
                self.answers[at] = Answer::Refused(Refusal::new(RefusalKind::Full, why));
            } else {
                self.mutations.push(mutation);
                self.mutation_at.push(at);
            }
        }
    }

    /// Restores the request's order. `answers` holds reads, registers, scans, streamed pages,
    /// anti-entropy answers and writes.
    pub(super) fn join(mut self, answers: [Vec<Answer>; 6]) -> Vec<Answer> {
        if self.answers.is_empty() {
            let [reads, ..] = answers;
            return reads;
        }
        let places = [
            self.read_at,
            self.register_at,
            self.scan_at,
            self.copy_at,
            self.repair_at,
            self.mutation_at,
        ];
        for (places, answers) in places.into_iter().zip(answers) {
            for (at, answer) in places.into_iter().zip(answers) {
                self.answers[at] = answer;
            }
        }
        self.answers
    }
}

/// Whether a mutation is a repair write that may carry a value.
pub(super) fn is_repair_write(mutation: &Mutation) -> bool {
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
