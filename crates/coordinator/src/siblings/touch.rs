//! Touch in a `siblings` bucket. A sibling's expiry is part of its checksummed write, so a touch
//! reads the live siblings and writes each value again with the new expiry.
//!
//! Every record that drops an original also holds its copy. A touch that stops at any point
//! therefore loses no value, at any level. Equal values become one sibling, which removes the
//! duplicates that concurrent or interrupted touches leave.

use super::read::{SiblingsDone, before_overwrite};
use crate::client::OpContext;
use crate::error::{Error, ErrorKind, Result};
use crate::lww::write::WriteOperation;
use annulet_protocol::ids::OpId;
use annulet_protocol::siblings::merges::Merge;
use annulet_protocol::siblings::{Sibling, Siblings};
use bytes::Bytes;

/// The context for the read of a touch. It asks at least a quorum, because a value from a stale
/// replica would be written again although it was deleted.
///
/// # Errors
/// `InvalidInput` if the bucket merges by `lww`, or the level needs more replicas than exist.
pub fn reading(start: &OpContext) -> Result<OpContext> {
    if start.bucket().merge == Some(Merge::Lww) {
        let why = format!(
            "bucket `{}` has merge `lww`, where `touch` could hide a concurrent write behind an \
             older value: put the value again with a new TTL, or use a bucket of mode lww",
            start.bucket().name
        );
        return Err(Error::new(ErrorKind::InvalidInput, why));
    }
    before_overwrite(start)
}

/// The writes of one touch.
#[derive(Debug)]
pub struct Renewal {
    /// The values to put, oldest first, each with the context that overwrites its originals.
    pub puts: Vec<(Bytes, Siblings)>,
    /// The context of the read, merged with the record of every put so far.
    record: Siblings,
}

impl Renewal {
    /// Plans the puts for the result of a read with values. There are none if no value is live.
    pub fn new(read: SiblingsDone) -> Self {
        let mut live = read.values;
        let newest = |sibling: &Sibling| sibling.dots.iter().map(|one| one.dot.stamp).max();
        live.sort_by_key(newest);
        let mut groups: Vec<(Bytes, Vec<OpId>)> = Vec::new();
        for Sibling { write, .. } in live {
            let equal = groups.iter().position(|(value, _)| *value == write.value);
            let mut ops = equal.map_or_else(Vec::new, |at| groups.remove(at).1);
            ops.push(write.op);
            groups.push((write.value, ops));
        }
        let record = read.record.context();
        let is_alone = groups.len() == 1;
        let put = |(value, ops): (Bytes, Vec<OpId>)| {
            if is_alone {
                return (value, record.clone());
            }
            (value, read.record.context_of(&ops))
        };
        let puts = groups.into_iter().map(put).collect();
        Self { puts, record }
    }

    /// Takes the record that a put returned.
    pub fn handle_put(&mut self, record: &Siblings) {
        self.record.absorb(record);
    }

    /// After the last put: the record with all copies and without the originals.
    pub fn record(&self) -> &Siblings {
        &self.record
    }

    /// The write that follows the last of several puts. A replica that coordinated a put without
    /// having the original cannot remove it from the others; this write does.
    ///
    /// # Errors
    /// `InvalidInput` if the level needs more replicas than exist.
    pub fn closing(&self, start: OpContext) -> Result<WriteOperation> {
        let sealed = self.record.seal(start.bucket().number, &start.key);
        WriteOperation::merge(start, sealed, 0)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)] // In a test, a panic is the report.
mod tests {
    use super::*;
    use annulet_protocol::ids::{Incarnation, NodeId};
    use annulet_protocol::siblings::{Actor, PAST_AGE_MS, Write};
    use annulet_protocol::timestamp::Stamp;
    use std::collections::BTreeSet;

    const NOW_MS: u64 = 10 * PAST_AGE_MS;
    const RENEWED: Option<u64> = Some(2 * NOW_MS);

    /// Three replicas of one key, which exchange records only when a test says so.
    #[derive(Clone, Default)]
    struct Replicas {
        records: [Siblings; 3],
        sequence: u64,
    }

    impl Replicas {
        /// Old siblings that replicas 0 and 1 have, and replica 2 has missed.
        fn with(values: &[&'static str]) -> Self {
            let mut replicas = Self::default();
            for value in values {
                replicas.put(0, (*value).into(), &Siblings::default(), None);
            }
            replicas.records[1] = replicas.records[0].clone();
            replicas
        }

        fn put(&mut self, at: usize, value: Bytes, context: &Siblings, expiry: Option<u64>) {
            self.sequence += 1;
            let now_ms = expiry.map_or(0, |_| NOW_MS) + self.sequence;
            let op = OpId {
                sequence: self.sequence,
                first_sent_ms: now_ms,
                ..OpId::default()
            };
            let actor = Actor {
                node: NodeId(at as u64),
                incarnation: Incarnation([1; 16]),
                tenure: 1,
            };
            let context = Siblings::unseal(1, b"k", &context.seal(1, b"k")).unwrap();
            let write = (Write::seal(1, b"k", op, value, expiry), false);
            let record = &mut self.records[at];
            let assigner = (actor, Stamp::at(now_ms));
            record.put(&context, write, assigner, usize::MAX).unwrap();
            record.forget_past(now_ms);
        }

        fn merged(&self) -> Siblings {
            let [a, b, c] = &self.records;
            a.merge(b).merge(c)
        }

        fn read(&self) -> Renewal {
            let record = self.merged();
            Renewal::new(SiblingsDone {
                values: record.iter().cloned().collect(),
                record,
                context: Bytes::new(),
                merged: None,
                live: true,
            })
        }

        /// Runs a touch through these coordinating replicas, and stops when they run out.
        fn touch(&mut self, mut renewal: Renewal, through: &[usize]) {
            let puts = renewal.puts.clone();
            for ((value, context), at) in puts.iter().zip(through) {
                self.put(*at, value.clone(), context, RENEWED);
                renewal.handle_put(&self.records[*at]);
            }
            if puts.len() > 1 && through.len() > puts.len() {
                self.records[1].absorb(renewal.record());
            }
        }

        fn values(&self) -> Vec<(Bytes, Option<u64>)> {
            let shown = |one: &Sibling| (one.write.value.clone(), one.write.expires_at_ms);
            let mut values: Vec<_> = self.merged().iter().map(shown).collect();
            values.sort();
            values
        }
    }

    fn renewed(values: &[&'static str]) -> Vec<(Bytes, Option<u64>)> {
        values.iter().map(|v| ((*v).into(), RENEWED)).collect()
    }

    #[test]
    fn a_touch_that_stops_anywhere_loses_no_value_and_the_next_one_finishes() {
        for choice in 0..27 {
            let through = [choice % 3, choice / 3 % 3, choice / 9, 0];
            for steps in 0..=through.len() {
                let mut replicas = Replicas::with(&["a", "b", "c"]);
                replicas.touch(replicas.read(), &through[..steps]);
                // Replica 1 coordinates a put or receives the closing write; 0 and 2 may be lost.
                let kept = replicas.records[1].iter().map(|one| &one.write.value);
                assert_eq!(kept.collect::<BTreeSet<_>>().len(), 3);
                let all = replicas.values().into_iter().map(|(value, _)| value);
                assert_eq!(all.collect::<BTreeSet<_>>().len(), 3);
                if steps < through.len() {
                    replicas.touch(replicas.read(), &through);
                }
                assert_eq!(replicas.values(), renewed(&["a", "b", "c"]), "{through:?}");
            }
        }
    }

    #[test]
    fn a_concurrent_write_survives_a_touch() {
        for values in [&["a"][..], &["a", "b"]] {
            for at in 0..3 {
                let mut replicas = Replicas::with(values);
                let renewal = replicas.read();
                replicas.put(0, "z".into(), &Siblings::default(), None);
                replicas.touch(renewal, &[at; 3]);
                let expected = [renewed(values), vec![("z".into(), None)]].concat();
                assert_eq!(replicas.values(), expected);
            }
        }
    }

    #[test]
    fn concurrent_touches_do_not_multiply_siblings() {
        let mut replicas = Replicas::with(&["a", "b"]);
        for _ in 0..10 {
            let one = replicas.read();
            let other = replicas.read();
            replicas.touch(one, &[0; 3]);
            replicas.touch(other, &[2; 3]);
            assert_eq!(replicas.values(), renewed(&["a", "a", "b", "b"]));
        }
        replicas.touch(replicas.read(), &[1; 3]);
        assert_eq!(replicas.values(), renewed(&["a", "b"]));
    }
}
