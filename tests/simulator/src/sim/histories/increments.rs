//! Checks that an increment is applied at most once, and to the latest value.
//!
//! Amounts are large random numbers, so a counter's value identifies the increments in its sum.
//! Equal sums can still recur, whereas the linearizability checker needs unique values. It
//! therefore sees an increment as a write of a label, conditional on the version that was added to.

use super::{Histories, OpKind, wrong};
use crate::sim::causal::CheckResult;
use crate::sim::oracle::KeyId;
use crate::sim::scenario::Micros;
use annulet_coordinator::strong::StrongDone;
use annulet_coordinator::strong::increment::parse_counter;
use annulet_history::{Answer, Condition, Op, Operation, Outcome};
use annulet_protocol::ballot::Ballot;
use annulet_protocol::ids::OpId;
use annulet_protocol::register::message::Accept;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};

/// The increments of a run, and the counters that they proposed.
#[derive(Debug, Default)]
pub(super) struct Increments {
    /// The label of each operation, and the amounts of its members.
    calls: BTreeMap<OpId, (Bytes, Vec<i64>)>,
    /// The operations that each value is the sum of.
    sums: BTreeMap<(KeyId, i64), BTreeSet<OpId>>,
    rounds: BTreeMap<(KeyId, Ballot), Round>,
    /// The values that acknowledged increments added to, as reads.
    pub(super) reads: Vec<Operation>,
}

#[derive(Clone, Copy, Debug)]
struct Round {
    by: OpId,
    before: i64,
    after: i64,
    /// The version and writer of `before`, if the register's log still names it.
    base: Option<(Ballot, OpId)>,
}

impl Increments {
    /// The value that stands for an increment in the history. `None` for other operations.
    pub(super) fn label(&self, name: OpId) -> Option<Bytes> {
        self.calls.get(&name).map(|(label, _)| label.clone())
    }

    /// Checks a proposal of a new value, if an increment made it.
    pub(super) fn check_proposal(&mut self, key: KeyId, accept: &Accept) -> CheckResult {
        let by = accept.head.op;
        let Some((_, amounts)) = self.calls.get(&by) else {
            // A put of a number starts a counter too.
            if let Some(start) = parse_counter(&accept.value) {
                self.sums.insert((key, start), BTreeSet::new());
            }
            return Ok(());
        };
        let Some(after) = parse_counter(&accept.value) else {
            return wrong("increment", format!("{by:?} proposes {:?}", accept.value));
        };
        let before = after - amounts.iter().sum::<i64>();
        let known = self.sums.get(&(key, before)).cloned();
        let Some(mut terms) = known.or_else(|| (before == 0).then(BTreeSet::new)) else {
            let why = format!("{by:?} adds to {before}, which {key:?} never held");
            return wrong("increment", why);
        };
        if !terms.insert(by) {
            return wrong("increment", format!("{by:?} is added to {key:?} twice"));
        }
        self.sums.insert((key, after), terms);
        let base = accept.log.iter().find_map(|entry| {
            let round = self.rounds.get(&(key, entry.at))?;
            (round.after == before).then_some((entry.at, round.by))
        });
        let round = Round {
            by,
            before,
            after,
            base,
        };
        self.rounds.insert((key, accept.ballot), round);
        Ok(())
    }
}

impl Histories {
    /// Declares that the operation which is recorded as a put of `label` is an increment.
    pub(crate) fn declare_increment(&mut self, name: OpId, label: Bytes, amounts: Vec<i64>) {
        self.increments.calls.insert(name, (label, amounts));
    }

    /// Checks the result of an increment.
    pub(crate) fn incremented(
        &mut self,
        op: u64,
        done: &StrongDone,
        now_us: Micros,
    ) -> CheckResult {
        let Some(asked) = self.under_way.get_mut(&op) else {
            return Ok(());
        };
        let Some(version) = done.written else {
            return self.declined(op, done, now_us);
        };
        let increments = &mut self.increments;
        let round = increments.rounds.get(&(asked.key, version)).copied();
        let Some(round) = round.filter(|round| round.by == asked.name) else {
            return wrong("increment", format!("{op} did not propose {version}"));
        };
        let (label, amounts) = increments.calls[&asked.name].clone();
        let expected = amounts.iter().scan(round.before, |sum, amount| {
            *sum += amount;
            Some(*sum)
        });
        if !expected.eq(done.counts.iter().flatten().map(|count| count.value)) {
            let why = format!("{op} returns {:?} for {round:?}", done.counts);
            return wrong("increment", why);
        }
        let mut condition = (round.before == 0).then_some(Condition::Absent);
        if let Some((base, writer)) = round.base.filter(|_| !asked.expires) {
            // The read gives the checker the version of a write whose answer was lost.
            let found = Outcome::Ok(Answer::Found {
                value: increments.calls[&writer].0.clone(),
                version: Some(base.to_string()),
            });
            increments
                .reads
                .push(asked.over(Op::Get, Some(now_us), found));
            condition = Some(Condition::Version(base.to_string()));
        }
        if let Some(condition) = condition {
            let value = Some(label);
            asked.what = OpKind::Write(Op::Cas { condition, value });
        }
        self.written(op, version, now_us)
    }

    /// An increment may only be declined because the key holds a value that is not a counter.
    fn declined(&mut self, op: u64, done: &StrongDone, now_us: Micros) -> CheckResult {
        let is_text = done.head.is_some_and(|head| {
            head.kind == super::Kind::Value && self.increments.label(head.op).is_none()
        });
        if !is_text || done.counts.iter().any(Result::is_ok) {
            return wrong("increment", format!("{op} is declined with {done:?}"));
        }
        self.failed(op, Some(super::Outcome::NotApplied), None, now_us)
    }
}
