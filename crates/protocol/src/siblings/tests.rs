//! Tests of sibling records against a model that tracks each operation's causal history.

use super::*;
use crate::limits::SIBLINGS_MERGED_MAX;
use proptest::prelude::*;
use std::collections::BTreeMap;
use std::collections::BTreeSet;

const REPLICAS: usize = 3;
const BYTES_MAX: usize = 1 << 20;

/// One step of the model. Indices wrap around.
#[derive(Clone, Debug)]
enum Step {
    /// Reads the replicas in the mask `read`, and writes with their context at replica `at`.
    Put { read: u8, at: usize },
    /// Reads the replicas in the mask `read`, and deletes with their context at those in `at`.
    Delete { read: u8, at: u8 },
    /// Retries an earlier put at any replica.
    Again { op: usize, at: usize },
    /// Merges one replica's record into another's.
    Push { from: usize, to: usize },
    /// Saves a replica's record as a delayed message.
    Hold { from: usize },
    /// Delivers a delayed message, possibly more than once.
    Late { held: usize, to: usize },
    /// A replica restarts with a new incarnation.
    Restart { at: usize },
    /// All replicas converge and raise their floor.
    Prove,
    /// Enough time passes that no earlier put is retried, and a replica forgets the operations that
    /// were sent only once. From then on, only dots show which values were overwritten.
    Forget { at: usize },
}

fn step() -> impl Strategy<Value = Step> {
    let number = 0usize..1_000;
    prop_oneof![
        4 => (0u8..8, number.clone()).prop_map(|(read, at)| Step::Put { read, at }),
        1 => (0u8..8, 1u8..8).prop_map(|(read, at)| Step::Delete { read, at }),
        2 => (number.clone(), number.clone()).prop_map(|(op, at)| Step::Again { op, at }),
        3 => (number.clone(), number.clone()).prop_map(|(from, to)| Step::Push { from, to }),
        1 => number.clone().prop_map(|from| Step::Hold { from }),
        1 => (number.clone(), number.clone()).prop_map(|(held, to)| Step::Late { held, to }),
        1 => number.clone().prop_map(|at| Step::Restart { at }),
        2 => number.prop_map(|at| Step::Forget { at }),
        1 => Just(Step::Prove),
    ]
}

/// The numbers of the operations that a record or a context has seen.
type History = BTreeSet<u64>;

#[derive(Clone, Default)]
struct Tracked {
    record: Siblings,
    history: History,
}

impl Tracked {
    fn merge(&mut self, other: &Self) {
        self.record = self.record.merge(&other.record);
        self.history.extend(&other.history);
    }
}

struct Sent {
    context: Tracked,
    attempts: u32,
}

#[derive(Default)]
struct World {
    replicas: [Tracked; REPLICAS],
    incarnations: [u8; REPLICAS],
    held: Vec<Tracked>,
    puts: BTreeMap<u64, Sent>,
    deletes: Vec<History>,
    /// Operations up to this one are no longer retried.
    closed: u64,
    operations: u64,
    now_ms: u64,
    /// Every record that any replica has held.
    records: Vec<Siblings>,
}

fn op(number: u64) -> OpId {
    OpId {
        client: Incarnation([1; 16]),
        sequence: number,
        first_sent_ms: 0,
    }
}

fn write(number: u64) -> Write {
    let value = Bytes::from(number.to_string());
    Write::seal(7, b"k", op(number), value, None)
}

fn numbers(record: &Siblings) -> BTreeSet<u64> {
    record.iter().map(|one| one.write.op.sequence).collect()
}

impl World {
    fn actor(&self, replica: usize) -> Actor {
        Actor {
            node: NodeId(replica as u64),
            incarnation: Incarnation([self.incarnations[replica]; 16]),
            tenure: 1,
        }
    }

    fn read(&self, replicas: u8) -> Tracked {
        let mut read = Tracked::default();
        for (at, replica) in self.replicas.iter().enumerate() {
            if replicas >> at & 1 == 1 {
                read.merge(replica);
            }
        }
        read.record = read.record.context();
        read
    }

    fn send(&mut self, number: u64, at: usize) {
        let assigner = (self.actor(at), Stamp::at(self.now_ms));
        let sent = self.puts.get_mut(&number).expect("a known put");
        sent.attempts += 1;
        let again = sent.attempts > 1;
        let replica = &mut self.replicas[at];
        let put = replica.record.put(
            &sent.context.record,
            (write(number), again),
            assigner,
            BYTES_MAX,
        );
        put.expect("few siblings");
        replica.history.extend(&sent.context.history);
        replica.history.insert(number);
    }

    fn take(&mut self, step: Step) {
        self.now_ms += 1;
        match step {
            Step::Put { read, at } => {
                self.operations += 1;
                let sent = Sent {
                    context: self.read(read),
                    attempts: 0,
                };
                self.puts.insert(self.operations, sent);
                self.send(self.operations, at % REPLICAS);
            }
            Step::Delete { read, at } => {
                let context = self.read(read);
                for (index, replica) in self.replicas.iter_mut().enumerate() {
                    if at >> index & 1 == 1 {
                        replica.merge(&context);
                    }
                }
                self.deletes.push(context.history);
            }
            Step::Again { op, at } if self.operations > self.closed => {
                let open = self.operations - self.closed;
                self.send(1 + self.closed + op as u64 % open, at % REPLICAS);
            }
            Step::Push { from, to } => {
                let from = self.replicas[from % REPLICAS].clone();
                self.replicas[to % REPLICAS].merge(&from);
            }
            Step::Hold { from } => self.held.push(self.replicas[from % REPLICAS].clone()),
            Step::Late { held, to } if !self.held.is_empty() => {
                let held = self.held[held % self.held.len()].clone();
                self.replicas[to % REPLICAS].merge(&held);
            }
            Step::Again { .. } | Step::Late { .. } => {}
            Step::Restart { at } => self.incarnations[at % REPLICAS] += 1,
            Step::Prove => self.prove(),
            Step::Forget { at } => {
                self.closed = self.operations;
                let puts = &self.puts;
                let past = &mut self.replicas[at % REPLICAS].record.past;
                past.retain(|op, _| puts[&op.sequence].attempts > 1);
            }
        }
        self.records
            .extend(self.replicas.iter().map(|replica| replica.record.clone()));
    }

    fn exchange(&mut self) {
        let mut all = Tracked::default();
        self.replicas.iter().for_each(|replica| all.merge(replica));
        self.replicas.fill(all);
    }

    fn prove(&mut self) {
        self.exchange();
        let floor = self.replicas[0].record.newest();
        for replica in &mut self.replicas {
            replica.record.raise(floor);
        }
    }

    /// Puts that no put and no delete has seen.
    fn live(&self) -> BTreeSet<u64> {
        let puts = self.puts.values().map(|sent| &sent.context.history);
        let seen: BTreeSet<_> = puts.chain(&self.deletes).flatten().copied().collect();
        self.puts
            .keys()
            .copied()
            .filter(|put| !seen.contains(put))
            .collect()
    }
}

fn played(steps: Vec<Step>) -> World {
    let mut world = World::default();
    steps.into_iter().for_each(|step| world.take(step));
    world
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2_000))]

    #[test]
    fn converged_record_holds_exactly_the_values_not_overwritten(
        steps in prop::collection::vec(step(), 1..40),
    ) {
        let mut world = played(steps);
        world.exchange();
        for replica in &world.replicas {
            prop_assert_eq!(numbers(&replica.record), world.live());
        }
    }

    #[test]
    fn merge_is_commutative_associative_and_idempotent(
        steps in prop::collection::vec(step(), 1..30),
        picks in prop::collection::vec(any::<[prop::sample::Index; 3]>(), 20),
        forget in any::<bool>(),
    ) {
        let mut records = played(steps).records;
        if forget {
            records.iter_mut().step_by(2).for_each(|record| record.forget_past(u64::MAX));
        }
        for [a, b, c] in picks {
            let [a, b, c] = [a, b, c].map(|index| index.get(&records));
            let ab = a.merge(b);
            prop_assert_eq!(&ab, &b.merge(a));
            prop_assert_eq!(&a.merge(a), a);
            prop_assert_eq!(&ab.merge(b), &ab);
            prop_assert_eq!(ab.merge(c), a.merge(&b.merge(c)));
        }
    }

    #[test]
    fn record_and_context_round_trip(
        steps in prop::collection::vec(step(), 1..30),
    ) {
        for record in played(steps).records {
            prop_assert_eq!(Siblings::decode(&record.encode()), Ok(record.clone()));
            let context = record.context();
            prop_assert_eq!(Siblings::decode(&context.encode()), Ok(context));
        }
    }

    #[test]
    fn single_writer_leaves_one_value_despite_retries(
        turns in prop::collection::vec(
            (0usize..REPLICAS, 0usize..REPLICAS, prop::option::of(0usize..REPLICAS)),
            1..20,
        ),
    ) {
        let mut world = World::default();
        for (at, to, again) in turns {
            world.take(Step::Put { read: 7, at });
            world.take(Step::Push { from: at, to });
            if let Some(at) = again {
                world.take(Step::Again { op: world.operations as usize - 1, at });
            }
        }
        let last = world.operations;
        world.exchange();
        prop_assert_eq!(numbers(&world.replicas[0].record), BTreeSet::from([last]));
    }
}

fn assigner(node: u64, ms: u64) -> (Actor, Stamp) {
    let actor = Actor {
        node: NodeId(node),
        incarnation: Incarnation([3; 16]),
        tenure: 1,
    };
    (actor, Stamp::at(ms))
}

#[test]
fn write_with_two_dots_is_one_sibling_and_is_overwritten_as_one() {
    let nothing = Siblings::default();
    let mut a = nothing.clone();
    let mut b = nothing.clone();
    a.put(&nothing, (write(1), false), assigner(1, 5), BYTES_MAX)
        .unwrap();
    b.put(&nothing, (write(1), true), assigner(2, 5), BYTES_MAX)
        .unwrap();
    let both = a.merge(&b);
    assert_eq!(both.iter().len(), 1);
    assert_eq!(both.iter().next().unwrap().dots.len(), 2);
    // A write with only the context of `a`, at a replica that has seen neither dot.
    let mut c = nothing;
    c.put(&a.context(), (write(2), false), assigner(3, 6), BYTES_MAX)
        .unwrap();
    assert_eq!(numbers(&c.merge(&b)), BTreeSet::from([2]));
}

#[test]
fn dots_increase_per_actor_and_exceed_the_base() {
    let nothing = Siblings::default();
    let mut record = nothing.clone();
    let first = record
        .put(&nothing, (write(1), false), assigner(1, 9), BYTES_MAX)
        .unwrap();
    let second = record
        .put(&nothing, (write(2), false), assigner(1, 3), BYTES_MAX)
        .unwrap();
    let (Put::Assigned(first), Put::Assigned(second)) = (first, second) else {
        panic!("both puts must get a new dot");
    };
    assert!(
        second.stamp > first.stamp,
        "the dot went back with the clock"
    );
    record.raise(Stamp::at(50));
    let third = record
        .put(&nothing, (write(3), false), assigner(2, 10), BYTES_MAX)
        .unwrap();
    assert!(matches!(third, Put::Assigned(dot) if dot.stamp > Stamp::at(50)));
    assert_eq!(numbers(&record), BTreeSet::from([1, 2, 3]));
}

#[test]
fn retried_put_is_idempotent_even_after_an_overwrite() {
    let nothing = Siblings::default();
    let mut record = nothing.clone();
    record
        .put(&nothing, (write(1), false), assigner(1, 5), BYTES_MAX)
        .unwrap();
    let known = record.put(&nothing, (write(1), true), assigner(1, 6), BYTES_MAX);
    assert_eq!(known, Ok(Put::Known));
    let seen = record.context();
    record
        .put(&seen, (write(2), false), assigner(1, 7), BYTES_MAX)
        .unwrap();
    let known = record.put(&nothing, (write(1), true), assigner(1, 8), BYTES_MAX);
    assert_eq!(known, Ok(Put::Known));
    assert_eq!(numbers(&record), BTreeSet::from([2]));
}

#[test]
fn put_over_a_limit_or_too_old_changes_nothing() {
    let nothing = Siblings::default();
    let mut record = nothing.clone();
    for number in 1..=SIBLINGS_MAX as u64 {
        let put = record.put(
            &nothing,
            (write(number), false),
            assigner(1, number),
            BYTES_MAX,
        );
        put.unwrap();
    }
    let full = record.clone();
    let put = |record: &mut Siblings, context: &Siblings, write, ms| {
        record.put(context, (write, false), assigner(1, ms), BYTES_MAX)
    };
    assert_eq!(
        put(&mut record, &nothing, write(500), 500),
        Err(PutError::TooMany)
    );
    let late = put(&mut record, &nothing, write(501), DOT_AGE_MS_MAX + 1);
    assert_eq!(late, Err(PutError::TooOld));
    assert_eq!(record, full);
    put(&mut record, &full.context(), write(502), 502).unwrap();
    assert_eq!(numbers(&record), BTreeSet::from([502]));
    let long = |number| Write {
        value: Bytes::from(vec![0; BYTES_MAX]),
        ..write(number)
    };
    let before = record.clone();
    assert_eq!(
        put(&mut record, &nothing, long(503), 503),
        Err(PutError::TooLong)
    );
    assert_eq!(record, before);
}

#[test]
fn delete_merges_a_context_and_leaves_a_purgeable_record() {
    let nothing = Siblings::default();
    let mut record = nothing.clone();
    record
        .put(&nothing, (write(1), false), assigner(1, 5), BYTES_MAX)
        .unwrap();
    let deleted = record.merge(&record.context());
    assert_eq!(deleted.iter().len(), 0);
    assert_eq!(deleted.merge(&record), deleted);
    let mut forgotten = deleted;
    forgotten.raise(forgotten.newest());
    forgotten.forget_past(PAST_AGE_MS);
    assert!(forgotten.is_nothing());
    assert_eq!(
        forgotten.merge(&record).iter().len(),
        0,
        "the base must still cover the deleted value"
    );
}

#[test]
fn overwritten_ops_are_pruned_by_age_and_count_retried_ones_last() {
    let past = |count: u64, again_to: u64| {
        let mut record = Siblings::default();
        for sequence in 1..=count {
            let op = OpId {
                first_sent_ms: sequence,
                ..op(sequence)
            };
            let again = sequence <= again_to;
            record.past.insert(op, Past { again });
        }
        record
    };
    let left =
        |record: &Siblings| -> Vec<u64> { record.past().map(|(op, _)| op.sequence).collect() };
    let mut record = past(10, 3);
    record.forget_past(PAST_AGE_MS + 5);
    assert_eq!(left(&record), [1, 2, 3, 6, 7, 8, 9, 10]);
    record.raise(Stamp::at(PAST_AGE_MS + 2));
    record.forget_past(PAST_AGE_MS + 5);
    assert_eq!(left(&record), [3, 6, 7, 8, 9, 10]);
    let mut record = past(PAST_MAX as u64 + 5, 3);
    record.forget_past(0);
    let expected: Vec<_> = (1..=3).chain(9..=PAST_MAX as u64 + 5).collect();
    assert_eq!(left(&record), expected);
}

#[test]
fn malformed_records_fail_to_decode() {
    let nothing = Siblings::default();
    let mut record = nothing.clone();
    record
        .put(&nothing, (write(1), false), assigner(1, 5), BYTES_MAX)
        .unwrap();
    let refused = |record: &Siblings| Siblings::decode(&record.encode()).unwrap_err().to_string();
    let mut unknown = record.clone();
    unknown.vector.clear();
    assert!(refused(&unknown).contains("outside the record's version vector"));
    let mut twice = record.clone();
    twice.past = record.context().past;
    assert!(refused(&twice).contains("twice"));
    let mut undotted = record.clone();
    undotted.siblings.get_mut(&op(1)).unwrap().dots.clear();
    assert!(refused(&undotted).contains("no dot"));
    let mut long = nothing;
    let past = (0..=wire::PAST_WIRE_MAX as u64).map(|number| (op(number), Past { again: false }));
    long.past.extend(past);
    assert!(refused(&long).contains("overwritten"), "{}", refused(&long));
    assert!(Siblings::decode(b"\xc1").is_err());
}

#[test]
fn checksum_covers_every_field_of_a_write() {
    let good = Write::seal(7, b"k", op(1), "v".into(), Some(5));
    assert!(good.is_sound(7, b"k"));
    assert!(!good.is_sound(8, b"k") && !good.is_sound(7, b"l"));
    for bad in [
        Write {
            op: op(2),
            ..good.clone()
        },
        Write {
            value: "w".into(),
            ..good.clone()
        },
        Write {
            expires_at_ms: None,
            ..good.clone()
        },
        Write {
            expires_at_ms: Some(0),
            ..good.clone()
        },
    ] {
        assert!(!bad.is_sound(7, b"k"), "{bad:?}");
    }
}

#[test]
fn a_record_that_fits_can_be_read_back() {
    let nothing = Siblings::default();
    let assigned = |number: u64| {
        let actor = Actor {
            node: NodeId(number),
            incarnation: Incarnation([1; 16]),
            tenure: 0,
        };
        let write = Write::seal(1, b"k", op(1), "v".into(), None);
        let mut record = Siblings::default();
        let put = record.put(&nothing, (write, true), (actor, Stamp::at(5)), 100);
        put.expect("the only sibling");
        record
    };
    let mut record = Siblings::default();
    for number in 0..wire::DOTS_MAX as u64 {
        record.absorb(&assigned(number));
    }
    assert!(record.fits());
    assert_eq!(Siblings::decode(&record.encode()), Ok(record.clone()));
    record.absorb(&assigned(wire::DOTS_MAX as u64));
    assert!(!record.fits(), "one dot too many");
    assert!(Siblings::decode(&record.encode()).is_err());
}

#[test]
fn decoding_sorts_the_maximum_of_siblings_and_rejects_duplicates() {
    let (actor, stamp) = assigner(1, 5);
    let dot = Dot { actor, stamp };
    let sibling = |number| {
        let write = write(number);
        let assigned = vec![SiblingDot { dot, again: false }];
        (
            op(number),
            Sibling {
                write,
                dots: assigned,
            },
        )
    };
    let mut siblings: Vec<_> = (0..SIBLINGS_MERGED_MAX as u64).map(sibling).collect();
    let mut record = Siblings::default();
    record.vector.insert(actor, stamp);
    let mut turned = record.clone();
    record.siblings = siblings.iter().cloned().collect();
    siblings.reverse();
    turned.siblings = LiteMap::from_sorted_store_unchecked(siblings.clone());
    assert!(Siblings::decode(&turned.encode()) == Ok(record));
    let last = siblings.len() - 1;
    siblings[last] = siblings[0].clone();
    turned.siblings = LiteMap::from_sorted_store_unchecked(siblings);
    let refused = Siblings::decode(&turned.encode()).unwrap_err();
    assert!(refused.to_string().contains("twice"), "{refused}");
}

/// Moving the entries one by one would take minutes, and the test would time out.
#[test]
fn merging_and_pruning_scale_to_many_siblings() {
    const COUNT: u64 = 2 * SIBLINGS_MERGED_MAX as u64;
    let assigned_by = |node: u64| {
        let (actor, stamp) = assigner(node, 5);
        let dot = Dot { actor, stamp };
        let sibling = |number| {
            let write = write(number);
            let assigned = vec![SiblingDot { dot, again: false }];
            (
                op(number),
                Sibling {
                    write,
                    dots: assigned,
                },
            )
        };
        let mut record = Siblings::default();
        record.vector.insert(actor, stamp);
        let numbers = (0..COUNT).map(|number| 2 * number + node);
        record.siblings = numbers.map(sibling).collect();
        record
    };
    let even = assigned_by(0);
    let odd = assigned_by(1);
    let both = even.merge(&odd);
    assert!(numbers(&both).into_iter().eq(0..2 * COUNT));
    assert!(odd.merge(&even) == both);

    let mut overwritten = both.context();
    overwritten.forget_past(0);
    let left: Vec<_> = overwritten.past().map(|(op, _)| op.sequence).collect();
    assert!(left.into_iter().eq(2 * COUNT - PAST_MAX as u64..2 * COUNT));
}

#[test]
fn limits_have_their_documented_values() {
    use crate::limits::{SIBLINGS_MAX, SIBLINGS_WARNED};
    let token = crate::session::TOKEN_BYTES_MAX;
    assert_eq!((SIBLINGS_WARNED, SIBLINGS_MAX, token), (25, 100, 64 << 10));
}
