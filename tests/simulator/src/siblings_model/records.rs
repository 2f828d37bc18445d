//! Interned records, and memoized operations on them.
//!
//! A search reaches the same few thousand records in millions of states. Interning keeps a state
//! small, and the product code runs only once for each input.

use crate::mixed::Mixed;
use annulet_protocol::ids::{Incarnation, NodeId, OpId};
use annulet_protocol::siblings::{Actor, Dot, Put, Siblings, Write};
use annulet_protocol::timestamp::Stamp;
use bytes::Bytes;
use std::collections::HashMap;
use std::num::NonZeroU8;

/// The index of an interned record.
pub(super) type Id = u32;
/// The index of an interned dot.
pub(super) type DotId = NonZeroU8;
/// The empty record.
pub(super) const NOTHING: Id = 0;

/// The time of most steps.
const EARLY_MS: u64 = 0;
/// The floor that is proved later. Values overwritten before it are forgotten.
const FLOOR_MS: u64 = annulet_protocol::siblings::PAST_AGE_MS;
/// A time late enough for the floor to be proved.
const LATER_MS: u64 = FLOOR_MS + annulet_protocol::limits::GRACE_MS;

const BYTES_MAX: usize = 1 << 20;
/// Operation numbers are below this. If retries count as new operations, their numbers are this
/// far apart.
pub(super) const OPS: u64 = 8;

/// Once the floor is proved, every replica knows all values at or below it.
pub(super) fn floor() -> Stamp {
    Stamp::at(FLOOR_MS)
}

/// The time on all nodes.
pub(super) fn now_ms(later: bool) -> u64 {
    if later { LATER_MS } else { EARLY_MS }
}

/// A put that a node coordinates.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct AssignDot {
    pub(super) record: Id,
    /// The writer's context.
    pub(super) context: Id,
    /// The operation.
    pub(super) op: u64,
    /// It was first sent after the week had passed.
    pub(super) sent_later: bool,
    /// It may have been sent elsewhere.
    pub(super) again: bool,
    /// The coordinating node.
    pub(super) node: u8,
    /// The node's current tenure or incarnation.
    pub(super) tenure: u8,
    /// The timestamp from the node's clock.
    pub(super) stamp: Stamp,
}

/// The table of interned records, with caches of the operations on them.
pub(super) struct Records {
    list: Vec<Siblings>,
    /// For each record, the operations whose values it holds.
    shown: Vec<u8>,
    ids: HashMap<Vec<u8>, Id>,
    merges: HashMap<u64, Id, Mixed>,
    forgotten: HashMap<u64, Id, Mixed>,
    contexts: HashMap<u64, Id, Mixed>,
    raised: HashMap<u64, Id, Mixed>,
    puts: HashMap<AssignDot, Option<(Id, Option<DotId>)>>,
    dots: Vec<Dot>,
    /// The merge law that was violated.
    pub(super) broken_law: Option<String>,
}

impl Records {
    pub(super) fn new() -> Self {
        let mut records = Self {
            list: Vec::new(),
            shown: Vec::new(),
            ids: HashMap::new(),
            merges: HashMap::default(),
            forgotten: HashMap::default(),
            contexts: HashMap::default(),
            raised: HashMap::default(),
            puts: HashMap::new(),
            dots: Vec::new(),
            broken_law: None,
        };
        records.id(Siblings::default());
        records
    }

    pub(super) fn get(&self, id: Id) -> &Siblings {
        &self.list[id as usize]
    }

    /// The operations whose values the record holds, as bits.
    pub(super) fn shown(&self, id: Id) -> u8 {
        self.shown[id as usize]
    }

    pub(super) fn id(&mut self, record: Siblings) -> Id {
        let next = self.list.len() as Id;
        let id = *self.ids.entry(record.encode()).or_insert(next);
        if id == next {
            let bit =
                |one: &annulet_protocol::siblings::Sibling| 1 << (one.write.op.sequence % OPS);
            self.shown
                .push(record.iter().map(bit).fold(0, |a, b: u8| a | b));
            self.list.push(record);
        }
        id
    }

    /// Merges two records, and checks the merge laws.
    pub(super) fn merge(&mut self, one: Id, other: Id) -> Id {
        let pair = u64::from(one) << 32 | u64::from(other);
        if let Some(met) = self.merges.get(&pair) {
            return *met;
        }
        let a = self.get(one);
        let b = self.get(other);
        let ab = a.merge(b);
        let laws = [
            ("commutative", ab == b.merge(a)),
            ("idempotent", a.merge(a) == *a && ab.merge(&ab) == ab),
            ("absorbing", ab.merge(b) == ab && ab.merge(a) == ab),
        ];
        if let Some((law, _)) = laws.iter().find(|(_, holds)| !holds) {
            self.broken_law = Some(format!("merging is not {law}: {a:?} and {b:?}"));
        }
        let met = self.id(ab);
        self.merges.insert(pair, met);
        met
    }

    /// The record without the history that nodes have forgotten by `now_ms`.
    pub(super) fn forget(&mut self, id: Id, now_ms: u64) -> Id {
        let key = u64::from(id) << 32 ^ now_ms;
        if let Some(rest) = self.forgotten.get(&key) {
            return *rest;
        }
        let mut record = self.get(id).clone();
        record.forget_past(now_ms);
        let rest = self.id(record);
        self.forgotten.insert(key, rest);
        rest
    }

    pub(super) fn context(&mut self, id: Id) -> Id {
        if let Some(context) = self.contexts.get(&u64::from(id)) {
            return *context;
        }
        let context = self.get(id).context();
        let context = self.id(context);
        self.contexts.insert(u64::from(id), context);
        context
    }

    /// The record with the floor as its base.
    pub(super) fn raise(&mut self, id: Id) -> Id {
        if let Some(raised) = self.raised.get(&u64::from(id)) {
            return *raised;
        }
        let mut record = self.get(id).clone();
        record.raise(floor());
        let raised = self.id(record);
        self.raised.insert(u64::from(id), raised);
        raised
    }

    /// Returns the node's new record and the dot that it assigned, if any; `None` if it refused.
    pub(super) fn put(&mut self, assign: AssignDot) -> Option<(Id, Option<DotId>)> {
        if let Some(done) = self.puts.get(&assign) {
            return *done;
        }
        let op = OpId {
            client: Incarnation([9; 16]),
            sequence: assign.op,
            first_sent_ms: now_ms(assign.sent_later),
        };
        let write = Write::seal(1, b"k", op, Bytes::new(), None);
        let actor = Actor {
            node: NodeId(u64::from(assign.node)),
            incarnation: Incarnation([assign.tenure; 16]),
            tenure: u64::from(assign.tenure),
        };
        let mut record = self.get(assign.record).clone();
        let context = self.get(assign.context);
        let put = record.put(
            context,
            (write, assign.again),
            (actor, assign.stamp),
            BYTES_MAX,
        );
        let done = put.ok().map(|put| match put {
            Put::Assigned(dot) => (record, Some(dot)),
            Put::Known => (record, None),
        });
        let done = done.map(|(record, dot)| (self.id(record), dot.map(|dot| self.dot_id(dot))));
        self.puts.insert(assign, done);
        done
    }

    fn dot_id(&mut self, dot: Dot) -> DotId {
        let index = self.dots.iter().position(|known| *known == dot);
        let index = index.unwrap_or_else(|| {
            self.dots.push(dot);
            self.dots.len() - 1
        });
        let number = u8::try_from(index + 1).expect("fewer than 256 dots");
        DotId::new(number).expect("dot indexes start at 1")
    }
}
