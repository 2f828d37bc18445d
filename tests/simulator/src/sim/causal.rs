//! The oracle for siblings, based on the causal history of every write.
//!
//! Every put has a unique value, which identifies it here. A write has **seen** the values that its
//! context was made from: those that a read returned, or that a put left without siblings, and all
//! that their writes had seen. A value is **overwritten** once a write that has seen it has begun.
//!
//! A **fact** records that a number of replicas know of a put, a delete, or a removed value.
//! Acknowledged writes and completed reads create facts. A read must respect every fact that
//! existed when it began and whose holders its quorum must overlap: it returns the value unless
//! that value was overwritten, and it does not return the overwritten values.
//!
//! There are two exceptions. Reads at `one` may be stale, as in other buckets (`oracle`). A put
//! that was overwritten, forgotten and resent may reappear, as `docs/consistency.md` describes.

use super::levels::{Needs, PerRegion};
use super::oracle::KeyId;
use annulet_protocol::ids::OpId;
use annulet_protocol::siblings::message::Merge;
use annulet_protocol::siblings::{Siblings, Write};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};

/// Writes by their numbers.
type Writes = BTreeSet<u64>;

/// The causal history of all writes, and the facts about each key.
#[derive(Debug, Default)]
pub(crate) struct Causal {
    keys: BTreeMap<KeyId, Key>,
    pending: BTreeMap<u64, Pending>,
    /// Puts by their values.
    puts: BTreeMap<Bytes, Put>,
    /// The same by their numbers.
    numbered: BTreeMap<u64, Put>,
    /// Puts by their op ids.
    by_op: BTreeMap<OpId, u64>,
    seen: BTreeMap<u64, Writes>,
    overwritten: Writes,
    stored: Writes,
    /// Puts that nodes coordinated more than once.
    repeated: Writes,
    not_applied: Writes,
    /// Puts that the network duplicated. They may be refused once and applied once.
    doubled: Writes,
    losses: u64,
    moves: u64,
    /// A node is so far behind that it may accept writes for keys that have moved.
    pub(crate) lags: bool,
}

#[derive(Debug, Default)]
struct Key {
    replicas: PerRegion,
    group: bool,
    facts: BTreeSet<Fact>,
}

/// The knowledge that a number of replicas have of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Fact {
    needs: Needs,
    what: FactKind,
    /// The epoch that set the preference lists which the operation used.
    lists_epoch: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum FactKind {
    /// A put or a delete, which implies all that it has seen.
    Write(u64),
    /// A value that was overwritten.
    Gone(u64),
}

#[derive(Clone, Copy, Debug)]
struct Put {
    number: u64,
    expires_at_ms: Option<u64>,
}

#[derive(Debug)]
struct Pending {
    key: KeyId,
    needs: Needs,
    floor: Vec<Fact>,
    losses: u64,
    moves: u64,
    lags: bool,
    /// The epoch that set the preference lists which it uses, once that is known.
    lists_epoch: u64,
}

/// The result of a read.
#[derive(Debug)]
pub(crate) struct Shown<'a> {
    /// Every value in the record, including expired ones.
    pub(crate) all: Vec<Bytes>,
    /// The values that the application receives.
    pub(crate) live: Vec<&'a Bytes>,
    /// The true time, in milliseconds since the Unix epoch.
    pub(crate) at_ms: u64,
    /// The maximum skew of the client's clock, in milliseconds.
    pub(crate) margin_ms: u64,
    /// The replicas that replied remember as many overwritten puts as they can, and may have
    /// forgotten others.
    pub(crate) forgets: bool,
}

/// The result of a check. An error holds the oracle's name and a description.
pub(crate) type CheckResult = Result<(), (&'static str, String)>;

impl Causal {
    pub(crate) fn know(&mut self, key: KeyId, replicas: PerRegion, group: bool) {
        let key = self.keys.entry(key).or_default();
        (key.replicas, key.group) = (replicas, group);
    }

    /// A read or a write begins.
    pub(crate) fn begin(&mut self, op: u64, key: KeyId, needs: Needs) {
        let facts = self.keys.get(&key).map(|key| &key.facts);
        let floor = facts.into_iter().flatten().copied().collect();
        let losses = self.losses;
        let moves = self.moves;
        let lags = self.lags;
        let pending = Pending {
            key,
            needs,
            floor,
            losses,
            moves,
            lags,
            lists_epoch: 0,
        };
        self.pending.insert(op, pending);
    }

    /// Records the epoch that set the preference lists which a finishing operation used.
    pub(crate) fn used_lists(&mut self, op: u64, lists_epoch: u64) {
        if let Some(pending) = self.pending.get_mut(&op) {
            pending.lists_epoch = lists_epoch;
        }
    }

    /// Records a put whose client has seen these writes.
    pub(crate) fn put(&mut self, op: u64, write: &Write, seen: Writes) {
        let put = Put {
            number: op,
            expires_at_ms: write.expires_at_ms,
        };
        self.puts.insert(write.value.clone(), put);
        self.numbered.insert(op, put);
        self.by_op.insert(write.op, op);
        self.writes(op, seen);
    }

    /// Records that a write which has seen these writes is sent.
    pub(crate) fn writes(&mut self, op: u64, seen: Writes) {
        self.overwritten.extend(&seen);
        self.seen.insert(op, seen);
    }

    /// Whether a write was sent: a delete that finds nothing is not.
    pub(crate) fn is_sent(&self, op: u64) -> bool {
        self.seen.contains_key(&op)
    }

    /// Records a delete of the values that its own read returned.
    pub(crate) fn deletes(&mut self, op: u64, merge: &Merge) {
        let context = Siblings::unseal(merge.bucket, &merge.key, &merge.record);
        let context = context.unwrap_or_default();
        let put = |(op, _): (&OpId, _)| self.by_op.get(op).copied();
        let puts: Writes = context.past().filter_map(put).collect();
        let before = puts.iter().filter_map(|put| self.seen.get(put)).flatten();
        let seen = puts.iter().chain(before).copied().collect();
        self.writes(op, seen);
    }

    /// The value of a write, even if the message omitted it.
    pub(crate) fn value(&self, write: &Write) -> Bytes {
        let number = self.by_op.get(&write.op);
        let mut puts = self.puts.iter();
        let left_out = if write.value.is_empty() {
            puts.find(|(_, put)| Some(&put.number) == number)
        } else {
            None
        };
        left_out.map_or(&write.value, |(value, _)| value).clone()
    }

    /// The puts of these values.
    pub(crate) fn numbers<'a>(&self, values: impl IntoIterator<Item = &'a Bytes>) -> Writes {
        let puts = values.into_iter().filter_map(|value| self.puts.get(value));
        puts.map(|put| put.number).collect()
    }

    /// Whether a value may be gone, because it was overwritten or has expired by `at_ms`.
    pub(crate) fn may_be_gone(&self, write: u64, at_ms: u64) -> bool {
        let put = self.numbered.get(&write);
        let over = put.is_some_and(|put| put.expires_at_ms.is_some_and(|end| end <= at_ms));
        over || self.overwritten.contains(&write)
    }

    /// The puts that a read returned, without those that may have reappeared: overwritten,
    /// forgotten by the replicas that replied, and resent. A replica that remembered such a put
    /// would have hidden it.
    pub(crate) fn without_returned(&self, puts: &Writes, forgets: bool) -> Writes {
        let returned =
            |put: u64| forgets && self.overwritten.contains(&put) && self.repeated.contains(&put);
        let puts = puts.iter().copied();
        puts.filter(|put| !returned(*put)).collect()
    }

    /// The writes that a reader of these values has seen.
    pub(crate) fn seen_by(&self, values: &[Bytes]) -> Writes {
        let puts = values.iter().filter_map(|value| self.puts.get(value));
        let each = puts.flat_map(|put| {
            let before = self.seen.get(&put.number);
            before.into_iter().flatten().copied().chain([put.number])
        });
        each.collect()
    }

    /// The writes that this operation's client had seen before it.
    pub(crate) fn seen_before(&self, op: u64) -> Writes {
        self.seen.get(&op).cloned().unwrap_or_default()
    }

    /// The writes that this put's client has seen once the put is done.
    pub(crate) fn seen_after(&self, op: u64) -> Writes {
        let before = self.seen.get(&op);
        before.into_iter().flatten().copied().chain([op]).collect()
    }

    /// A write was acknowledged.
    pub(crate) fn written(&mut self, op: u64) {
        if let Some(pending) = self.pending.remove(&op) {
            let needs = pending.needs;
            self.settle(&pending, needs, FactKind::Write(op));
        }
    }

    /// The network duplicated a put of this value.
    pub(crate) fn doubled(&mut self, value: &Bytes) {
        let put = self.puts.get(value).map(|put| put.number);
        self.doubled.extend(put);
    }

    /// A node assigned a dot to this value.
    pub(crate) fn stored(&mut self, value: &Bytes) -> CheckResult {
        let Some(put) = self.puts.get(value).copied() else {
            return Ok(());
        };
        if !self.stored.insert(put.number) {
            self.repeated.insert(put.number);
        }
        self.check_applied(put.number)
    }

    /// A write failed and was reported as not applied.
    pub(crate) fn not_applied(&mut self, op: u64) -> CheckResult {
        self.pending.remove(&op);
        self.not_applied.insert(op);
        if self.stored.contains(&op) {
            self.check_applied(op)
        } else {
            Ok(())
        }
    }

    fn check_applied(&self, op: u64) -> CheckResult {
        if self.not_applied.contains(&op) && !self.doubled.contains(&op) {
            let why = format!("put {op} was reported as not applied, but a node stored it");
            return Err(("not-applied", why));
        }
        Ok(())
    }

    /// An operation failed or its client crashed, so its outcome is unknown.
    pub(crate) fn forget(&mut self, op: u64) {
        self.pending.remove(&op);
    }

    /// Checks the values that a node removed in a merge. A node with a slow clock removes values
    /// that have expired on other nodes, so `now_ms` is the latest of all clocks.
    pub(crate) fn dropped(&self, values: &BTreeSet<Bytes>, now_ms: u64) -> CheckResult {
        for put in values.iter().filter_map(|value| self.puts.get(value)) {
            let over = put.expires_at_ms.is_some_and(|end| end <= now_ms);
            if !over && !self.overwritten.contains(&put.number) {
                let why = format!("put {} is gone, but was never overwritten", put.number);
                return Err(("dropped", why));
            }
        }
        Ok(())
    }

    /// Checks a completed read against the facts known when it began.
    pub(crate) fn read(&mut self, op: u64, shown: &Shown<'_>, replicas: PerRegion) -> CheckResult {
        let Some(pending) = self.pending.remove(&op) else {
            return Ok(());
        };
        let numbers = self.check_values(op, shown)?;
        let lasting = self.without_returned(&numbers, shown.forgets);
        let Some(key) = self.keys.get(&pending.key) else {
            return Ok(());
        };
        let exempt = !key.group && pending.losses != self.losses;
        let held = pending.needs.held_after_read(replicas);
        // There may be many facts about one write.
        let mut found = BTreeSet::new();
        for fact in &pending.floor {
            let kept = pending.moves == self.moves || fact.needs.is_majority(replicas);
            let behind = pending
                .needs
                .may_miss(pending.lists_epoch, fact.lists_epoch);
            if exempt || behind || !kept || !fact.needs.meets(pending.needs, replicas) {
                continue;
            }
            self.check_fact(op, *fact, &lasting, shown)?;
            if let FactKind::Write(write) = fact.what
                && !numbers.contains(&write)
            {
                found.insert(FactKind::Gone(write));
            }
        }
        found.extend(numbers.iter().map(|number| FactKind::Write(*number)));
        for what in found {
            self.settle(&pending, held, what);
        }
        Ok(())
    }

    fn check_fact(&self, op: u64, fact: Fact, numbers: &Writes, shown: &Shown<'_>) -> CheckResult {
        let of = |write: u64| self.numbered.get(&write);
        let returned = |why: &str, gone: u64| {
            let ends = of(gone).and_then(|put| put.expires_at_ms);
            let why = format!(
                "read {op} at {} resurrects {gone}, which expires at {ends:?}: {why} at {:?}",
                shown.at_ms, fact.needs
            );
            Err(("resurrected", why))
        };
        match fact.what {
            FactKind::Gone(write) if numbers.contains(&write) => {
                // A value that has expired by some clock leaves no trace, so a late duplicate may
                // store it again. `check_values` checks that no reader receives it too late.
                let ends = of(write).and_then(|put| put.expires_at_ms);
                if ends.is_some_and(|end| end <= shown.at_ms + shown.margin_ms) {
                    Ok(())
                } else {
                    returned("an earlier read found it gone", write)
                }
            }
            FactKind::Gone(_) => Ok(()),
            FactKind::Write(write) => {
                // A read returns few values, and a write may have seen many.
                let before = self.seen.get(&write);
                let has_seen = |put: &&u64| before.is_some_and(|before| before.contains(*put));
                if let Some(again) = numbers.iter().find(has_seen) {
                    return returned(&format!("write {write} has seen it"), *again);
                }
                // A delete has no value to return.
                let Some(put) = of(write) else { return Ok(()) };
                let ends = put.expires_at_ms;
                let over = ends.is_some_and(|end| end <= shown.at_ms + shown.margin_ms);
                let missing = !numbers.contains(&write);
                if missing && !over && !self.overwritten.contains(&write) {
                    let why = format!(
                        "read {op} returns {numbers:?}; put {write}, at {:?}, is not overwritten",
                        fact.needs
                    );
                    return Err(("lost", why));
                }
                Ok(())
            }
        }
    }

    /// Checks that every value was put, appears once, and is returned exactly until it expires.
    fn check_values(&self, op: u64, shown: &Shown<'_>) -> Result<Writes, (&'static str, String)> {
        let mut numbers = Writes::new();
        for value in &shown.all {
            let Some(put) = self.puts.get(value) else {
                let why = format!("read {op} returns {value:?}, which no client wrote");
                return Err(("phantom", why));
            };
            if !numbers.insert(put.number) {
                let why = format!("read {op} returns put {} twice", put.number);
                return Err(("twice", why));
            }
            if self.not_applied.contains(&put.number) && !self.doubled.contains(&put.number) {
                let why = format!("read {op} returns put {}, reported not applied", put.number);
                return Err(("not-applied", why));
            }
            let returned = shown.live.contains(&value);
            let ends = put.expires_at_ms.unwrap_or(u64::MAX);
            let over = ends < shown.at_ms.saturating_sub(shown.margin_ms);
            let alive = ends > shown.at_ms + shown.margin_ms;
            if returned && over || !returned && alive {
                let why = format!(
                    "read {op} at {} has live={returned} for {put:?}",
                    shown.at_ms
                );
                return Err(("expired", why));
            }
        }
        Ok(numbers)
    }

    fn settle(&mut self, pending: &Pending, needs: Needs, what: FactKind) {
        let Some(key) = self.keys.get_mut(&pending.key) else {
            return;
        };
        // A fact established during a data loss or a move may not survive that event.
        let known = !pending.lags || needs.is_majority(key.replicas);
        let same = pending.moves == self.moves && known;
        if (key.group || pending.losses == self.losses) && same {
            let lists_epoch = pending.lists_epoch;
            key.facts.insert(Fact {
                needs,
                what,
                lists_epoch,
            });
        }
    }

    pub(crate) fn lost_unsynced(&mut self, alone: bool) {
        self.losses += 1;
        for key in self.keys.values_mut().filter(|key| !key.group) {
            let replicas = key.replicas;
            key.facts
                .retain(|fact| alone && fact.needs.outlasts_one(replicas));
        }
    }

    pub(crate) fn moved(&mut self, replicas: impl Fn(KeyId) -> PerRegion) {
        self.moves += 1;
        for (id, key) in &mut self.keys {
            let replicas = replicas(*id);
            key.facts.retain(|fact| fact.needs.is_majority(replicas));
        }
    }

    pub(crate) fn bucket_deleted(&mut self, bucket: u32) {
        self.keys.retain(|(of, _), _| *of != bucket);
    }
}

#[cfg(test)]
mod tests {
    use super::super::levels::Side;
    use super::*;
    use annulet_protocol::level::Level;

    /// The oracle that rejects an empty read under the lists of epoch `lists_epoch`, after the only
    /// replica under the lists of epoch 5 has acknowledged a put.
    fn shows_nothing(level: Level, lists_epoch: u64) -> Option<&'static str> {
        let key = (5, 0);
        let replicas = [1, 0, 0];
        let needs = |level, side| Needs::of(level, side, replicas, 0).unwrap();
        let mut causal = Causal::default();
        causal.know(key, replicas, true);
        let value = Bytes::from_static(b"1");
        let write = Write::seal(key.0, b"key", OpId::default(), value, None);
        causal.begin(1, key, needs(Level::Quorum, Side::Write));
        causal.put(1, &write, Writes::new());
        causal.used_lists(1, 5);
        causal.written(1);
        causal.begin(2, key, needs(level, Side::Read));
        causal.used_lists(2, lists_epoch);
        let nothing = Shown {
            all: Vec::new(),
            live: Vec::new(),
            at_ms: 0,
            margin_ms: 0,
            forgets: false,
        };
        let read = causal.read(2, &nothing, replicas);
        read.err().map(|(oracle, _)| oracle)
    }

    #[test]
    fn only_a_read_at_one_under_older_lists_may_be_stale() {
        assert_eq!(shows_nothing(Level::One, 4), None);
        assert_eq!(shows_nothing(Level::One, 5), Some("lost"));
        assert_eq!(shows_nothing(Level::One, 6), Some("lost"));
        assert_eq!(shows_nothing(Level::Quorum, 4), Some("lost"));
    }

    /// The oracle that rejects a read which returns a put together with the put that overwrote it.
    /// Nodes have coordinated the overwritten put `times` times.
    fn shows_again(times: usize, forgets: bool) -> Option<&'static str> {
        let key = (5, 0);
        let replicas = [3, 0, 0];
        let needs = |side| Needs::of(Level::Quorum, side, replicas, 0).unwrap();
        let mut causal = Causal::default();
        causal.know(key, replicas, true);
        let values = [1, 2].map(|op: u64| Bytes::from(op.to_string()));
        for (op, value) in (1..).zip(&values) {
            let name = OpId {
                sequence: op,
                ..OpId::default()
            };
            let write = Write::seal(key.0, b"key", name, value.clone(), None);
            causal.begin(op, key, needs(Side::Write));
            causal.put(op, &write, (1..op).collect());
            causal.written(op);
        }
        for _ in 0..times {
            causal.stored(&values[0]).unwrap();
        }
        causal.begin(3, key, needs(Side::Read));
        let shown = Shown {
            all: values.to_vec(),
            live: values.iter().collect(),
            at_ms: 0,
            margin_ms: 0,
            forgets,
        };
        let read = causal.read(3, &shown, replicas);
        read.err().map(|(oracle, _)| oracle)
    }

    #[test]
    fn only_a_forgotten_and_resent_put_may_reappear() {
        assert_eq!(shows_again(2, true), None);
        assert_eq!(shows_again(2, false), Some("resurrected"));
        assert_eq!(shows_again(1, true), Some("resurrected"));
    }
}
