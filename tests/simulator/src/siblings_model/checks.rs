//! The invariants that hold in every state.

use super::records::{Id, NOTHING};
use super::state::{CRASHER, REPLICAS, State};
use super::{Kind, Search};

const PAIRS: [[usize; 2]; 3] = [[0, 1], [0, 2], [1, 2]];
const ORDERS: [[usize; REPLICAS]; 6] = [
    [0, 1, 2],
    [0, 2, 1],
    [1, 0, 2],
    [1, 2, 0],
    [2, 0, 1],
    [2, 1, 0],
];

/// Operations, as bits.
type Ops = u8;

impl Search<'_> {
    /// # Errors
    /// The rule that is broken.
    pub(super) fn check(&mut self, state: &State) -> Result<(), String> {
        let all = self.check_records(state)?;
        let shown = self.records.shown(all);
        let [puts, done, reached, acked] = self.ops(state);
        let replaced = seen_by(state, done);
        // A crash may have lost either the value or the write that replaced it.
        let [needed, gone] = if state.crashed {
            [acked, seen_by(state, acked)]
        } else {
            [reached, seen_by(state, reached)]
        };
        let back = self.may_resurrect(state);
        nothing("lost", needed & puts & !replaced & !shown)?;
        nothing("alive although overwritten", shown & gone & !back)?;
        for [a, b] in PAIRS {
            if state.recovering && a == CRASHER {
                continue;
            }
            let both = self.records.merge(state.records[a], state.records[b]);
            let shown = self.records.shown(both);
            let missing = acked & puts & !replaced & !shown;
            nothing("acknowledged, but not shown by two replicas", missing)?;
            let stale = shown & seen_by(state, acked) & !back;
            nothing("shown by two replicas although overwritten", stale)?;
        }
        Ok(())
    }

    /// Checks the invariants that depend only on the replicas' records, and returns their merge.
    fn check_records(&mut self, state: &State) -> Result<Id, String> {
        let [a, b, c] = [0, 1, 2].map(|at| u128::from(state.records[at]));
        let key = a << 96 | b << 64 | c << 32 | u128::from(state.later);
        if let Some(all) = self.judged.get(&key) {
            return Ok(*all);
        }
        let all = self.merge_all(state)?;
        self.check_exchange(state)?;
        if let Some(law) = self.records.broken_law.take() {
            return Err(law);
        }
        self.judged.insert(key, all);
        Ok(all)
    }

    /// Merges the records of all replicas, and checks that the order does not matter.
    fn merge_all(&mut self, state: &State) -> Result<Id, String> {
        let mut merged = ORDERS.map(|order| {
            let [a, b, c] = order.map(|at| state.records[at]);
            let ab = self.records.merge(a, b);
            self.records.merge(ab, c)
        });
        merged.sort_unstable();
        if merged[0] == merged[5] {
            Ok(merged[0])
        } else {
            Err("the merged record depends on the merge order".into())
        }
    }

    /// The operations that are puts, reached any node, reached a replica, and were acknowledged.
    fn ops(&self, state: &State) -> [Ops; 4] {
        let [mut puts, mut done, mut reached, mut acked] = [0; 4];
        for (op, act) in self.scenario.acts.iter().enumerate() {
            let attempts = &state.attempts[self.attempts(op)];
            puts |= u8::from(act.kind == Kind::Put) << op;
            done |= u8::from(attempts.iter().any(|at| at.done)) << op;
            reached |= u8::from(attempts.iter().any(|at| at.reached)) << op;
            acked |= u8::from(state.ops[op].acked) << op;
        }
        [puts, done, reached, acked]
    }

    /// Operations that were assigned two dots and may have been forgotten by now.
    fn may_resurrect(&self, state: &State) -> Ops {
        let twice = |op: &usize| {
            let assigned = self
                .attempts(*op)
                .filter(|at| state.attempts[*at].dot.is_some());
            assigned.count() > 1
        };
        let ops = 0..self.scenario.acts.len();
        if state.later {
            ops.filter(twice).map(|op| 1u8 << op).sum()
        } else {
            0
        }
    }

    /// Checks that replicas converge if they push to each other until nothing changes.
    fn check_exchange(&mut self, state: &State) -> Result<(), String> {
        let mut rests = [NOTHING; 2];
        for (rest, order) in rests.iter_mut().zip([ORDERS[0], ORDERS[5]]) {
            let mut after = *state;
            loop {
                let before = after.records;
                for from in order {
                    for to in order.into_iter().filter(|to| *to != from) {
                        let record = after.records[from];
                        self.take(&mut after, to, record);
                    }
                }
                if after.records == before {
                    break;
                }
            }
            let [a, b, c] = order.map(|at| after.records[at]);
            if !(self.agree(a, b) && self.agree(a, c)) {
                return Err("the replicas do not converge".into());
            }
            *rest = after.records[order[0]];
        }
        let [one, other] = rests;
        if self.agree(one, other) {
            Ok(())
        } else {
            Err("the converged record depends on the push order".into())
        }
    }

    /// Whether replicas consider these records equal.
    fn agree(&self, one: Id, other: Id) -> bool {
        match self.broken {
            // With this fault the floors differ permanently, so only values are compared.
            #[cfg(feature = "faults")]
            Some(super::Broken::BaseIgnored) => {
                self.records.shown(one) == self.records.shown(other)
            }
            _ => self.records.get(one).agrees(self.records.get(other)),
        }
    }
}

/// The operations whose values these operations had seen.
fn seen_by(state: &State, ops: Ops) -> Ops {
    let some = (0..state.ops.len()).filter(|op| ops >> op & 1 == 1);
    some.map(|op| state.ops[op].seen).fold(0, |a, b| a | b)
}

fn nothing(what: &str, ops: Ops) -> Result<(), String> {
    match ops {
        0 => Ok(()),
        _ => Err(format!("operation {} is {what}", ops.trailing_zeros())),
    }
}
