//! The oracle for strong buckets: the operations on each key must be linearizable.
//!
//! Every operation is recorded with its times and outcome, and the history checker searches for a
//! linearization at the end. Proposals are recorded too, by the version that they create, so that
//! reads without a value and stale reads from a single replica can also be checked.
//!
//! The register model has no expiry, so keys with expiring values are left out of that check. Their
//! versions must increase, an expired value must not be returned, and a key must not be reported
//! absent before a Paxos round has decided that.

mod increments;

use super::causal::CheckResult;
use super::oracle::KeyId;
use super::scenario::Micros;
use annulet_coordinator::strong::{Resolved, StrongDone};
use annulet_coordinator::{OpId, Outcome};
use annulet_history::{Answer, Op, Operation, STEPS_MAX, check, check_versions};
use annulet_protocol::ballot::Ballot;
use annulet_protocol::ids;
use annulet_protocol::record::Kind;
use annulet_protocol::register::message::Accept;
use annulet_protocol::register::{Fate, Head, Log};
use annulet_protocol::timestamp::Stamp;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};

/// Number of recent versions that are remembered per key.
const REMEMBERED_MAX: usize = 6;

/// The recorded operations and proposals of all strong keys.
#[derive(Debug, Default)]
pub(crate) struct Histories {
    under_way: BTreeMap<u64, Asked>,
    /// Finished operations, by number.
    operations: BTreeMap<u64, Operation>,
    /// The proposals for each key, by version.
    proposed: BTreeMap<(KeyId, Ballot), Proposed>,
    /// Every expiry that a round may have set.
    ends: BTreeSet<(KeyId, Ballot, Option<u64>)>,
    /// The version that an operation was reported to have created.
    applied: BTreeMap<ids::OpId, Ballot>,
    not_applied: BTreeSet<ids::OpId>,
    /// Writes whose value was shown as the newest.
    shown: BTreeSet<ids::OpId>,
    /// Writes of unknown outcome, with their keys.
    open: BTreeMap<u64, (KeyId, OpId)>,
    /// The resolved outcomes of those writes.
    resolved: BTreeMap<u64, (ids::OpId, Option<Resolved<Ballot>>)>,
    seen: BTreeMap<KeyId, Vec<Ballot>>,
    /// The highest version of each key that was read or written.
    highest: BTreeMap<KeyId, Ballot>,
    increments: increments::Increments,
}

/// An operation as it is called.
#[derive(Clone, Debug)]
pub(crate) struct Asked {
    pub(crate) key: KeyId,
    pub(crate) name: ids::OpId,
    pub(crate) what: OpKind,
    /// The caller: one incarnation of a client.
    pub(crate) process: u64,
    pub(crate) start_us: Micros,
    /// Values of the key expire.
    pub(crate) expires: bool,
    /// Ballots for which the operation sent a prepare.
    pub(crate) prepared: BTreeSet<Ballot>,
    /// Whether the operation proposed without a prepare phase.
    pub(crate) by_reserved: bool,
    proposed: bool,
    /// Whether the network duplicated its proposal, which may be refused once and accepted once.
    doubled: bool,
    /// The highest version of the key when it was called.
    floor: Ballot,
}

/// The kind of an operation on a key.
#[derive(Clone, Debug)]
pub(crate) enum OpKind {
    /// Reads the value or its existence: from any replica if `stale`, otherwise the newest.
    Read { stale: bool },
    /// A put or a delete, with any condition.
    Write(Op),
    /// Sets a new expiry.
    Touch,
    /// Resolves the unknown outcome of a write.
    Resolve { write: u64 },
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Proposed {
    /// The operation that proposed it.
    by: ids::OpId,
    /// `None`: there is no value.
    value: Option<Bytes>,
}

/// When a read returned, and how far its client's clock may be off then.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReadTime {
    pub(crate) now_us: Micros,
    /// The true time, in milliseconds since the Unix epoch.
    pub(crate) at_ms: u64,
    pub(crate) margin_ms: u64,
    /// The highest purge floor in the key's bucket.
    pub(crate) floor: Stamp,
}

impl Asked {
    pub(crate) fn new(
        key: KeyId,
        expires: bool,
        name: ids::OpId,
        what: OpKind,
        process: u64,
        start_us: Micros,
    ) -> Self {
        Self {
            key,
            name,
            what,
            process,
            start_us,
            expires,
            prepared: BTreeSet::new(),
            by_reserved: false,
            proposed: false,
            doubled: false,
            floor: Ballot::default(),
        }
    }

    fn over(&self, op: Op, end_us: Option<Micros>, outcome: annulet_history::Outcome) -> Operation {
        let (bucket, key) = self.key;
        Operation {
            process: self.process,
            key: format!("{bucket}/{key}").into(),
            op,
            start_ns: self.start_us * 1_000,
            end_ns: end_us.map(|end_us| end_us * 1_000),
            outcome,
        }
    }
}

fn wrong(oracle: &'static str, why: String) -> CheckResult {
    Err((oracle, why))
}

impl Histories {
    /// An operation is called.
    pub(crate) fn begin(&mut self, op: u64, asked: Asked) {
        let floor = self.highest.get(&asked.key).copied().unwrap_or_default();
        self.under_way.insert(op, Asked { floor, ..asked });
    }

    pub(crate) fn under_way(&self, op: u64) -> Option<&Asked> {
        self.under_way.get(&op)
    }

    /// Records a prepare. Returns whether the operation was preempted before.
    pub(crate) fn prepares(&mut self, op: u64, ballot: Ballot) -> bool {
        self.under_way.get_mut(&op).is_some_and(|asked| {
            let again = !asked.prepared.is_empty() || asked.proposed;
            asked.prepared.insert(ballot) && again
        })
    }

    /// Records and checks a proposal.
    pub(crate) fn proposes(&mut self, op: u64, accept: &Accept) -> CheckResult {
        let Some(asked) = self.under_way.get_mut(&op) else {
            return Ok(());
        };
        asked.by_reserved |= asked.prepared.is_empty();
        asked.proposed = true;
        let head = &accept.head;
        let key = asked.key;
        self.ends.insert((key, head.version, head.expires_at_ms));
        if head.version != accept.ballot {
            return Ok(());
        }
        if head.kind == Kind::Value {
            self.increments.check_proposal(key, accept)?;
        }
        let new = Proposed {
            by: head.op,
            value: (head.kind == Kind::Value).then(|| accept.value.clone()),
        };
        let before = self
            .proposed
            .entry((key, head.version))
            .or_insert(new.clone());
        if *before == new {
            Ok(())
        } else {
            wrong(
                "one-stamp",
                format!("operation {op} proposes {new:?} and {before:?}"),
            )
        }
    }

    /// The network duplicated an operation's proposal.
    pub(crate) fn doubled(&mut self, op: u64) {
        if let Some(asked) = self.under_way.get_mut(&op) {
            asked.doubled = true;
        }
    }

    /// A read returned.
    pub(crate) fn read(&mut self, op: u64, done: &StrongDone, read_time: ReadTime) -> CheckResult {
        let Some(asked) = self.under_way.remove(&op) else {
            return Ok(());
        };
        let head = done.head.filter(|head| head.version != Ballot::default());
        let Some(head) = head else {
            return self.found_nothing(op, &asked, read_time);
        };
        let is_floor = head.version == Ballot::last_of(head.version.number);
        if is_floor && head.kind == Kind::Tombstone && head.version.number <= read_time.floor.0 {
            self.found_nothing(op, &asked, read_time)?;
            return match asked.what {
                OpKind::Read { stale: true } => Ok(()),
                _ => self.sees(op, &asked, head.version, false),
            };
        }
        let Some(proposed) = self.proposed.get(&(asked.key, head.version)).cloned() else {
            return wrong(
                "phantom",
                format!("read {op} shows {head:?}, which was never written"),
            );
        };
        let same = proposed.value.is_some() == (head.kind == Kind::Value);
        let value = done.value.as_ref();
        if !same || value.is_some_and(|value| Some(value) != proposed.value.as_ref()) {
            let why =
                format!("read {op} shows {head:?} with {value:?}, but {proposed:?} was written");
            return wrong("phantom", why);
        }
        self.check_end(op, &asked, &head, done.live, read_time)?;
        if matches!(asked.what, OpKind::Read { stale: true }) {
            return Ok(());
        }
        self.sees(op, &asked, head.version, false)?;
        // An operation that finds an expired value writes a tombstone, which may not be its effect.
        let is_effect = proposed.value.is_some() || !asked.expires;
        if is_effect {
            self.shown.insert(proposed.by);
        }
        if is_effect && self.not_applied.contains(&proposed.by) {
            let why = format!("read {op} shows {head:?}, which was reported as not applied");
            return wrong("not-applied", why);
        }
        let answer = match proposed.value.filter(|_| done.live) {
            Some(value) => Answer::Found {
                value: self.increments.label(proposed.by).unwrap_or(value),
                version: Some(head.version.to_string()),
            },
            None => Answer::Absent,
        };
        self.answered(op, &asked, answer, read_time.now_us);
        Ok(())
    }

    /// A scan reports that a key has no value, without giving a version.
    pub(crate) fn is_absent(&mut self, op: u64, now_us: Micros) {
        if let Some(asked) = self.under_way.remove(&op) {
            self.answered(op, &asked, Answer::Absent, now_us);
        }
    }

    fn found_nothing(&mut self, op: u64, asked: &Asked, read_time: ReadTime) -> CheckResult {
        if !matches!(asked.what, OpKind::Read { stale: true }) {
            if !self.may_be_purged(asked, read_time) {
                self.sees(op, asked, Ballot::default(), false)?;
            }
            self.answered(op, asked, Answer::Absent, read_time.now_us);
        }
        Ok(())
    }

    /// Whether a floor covers a version without a value that the operation could have seen.
    fn may_be_purged(&self, asked: &Asked, read_time: ReadTime) -> bool {
        let key = asked.key;
        let floor = Ballot::last_of(read_time.floor.0);
        let is_covered = |of: KeyId, version| of == key && (asked.floor..=floor).contains(version);
        let is_over =
            |end: &Option<u64>| end.is_some_and(|ms| ms <= read_time.at_ms + read_time.margin_ms);
        let mut proposed = self.proposed.iter();
        let mut ends = self.ends.iter();
        let was_purged = asked.floor == Ballot::last_of(asked.floor.number);
        was_purged
            || proposed.any(|((of, at), new)| is_covered(*of, at) && new.value.is_none())
            || ends.any(|(of, at, end)| is_covered(*of, at) && is_over(end))
    }

    /// Checks that a value is neither returned after its expiry nor hidden before a round decides.
    fn check_end(
        &self,
        op: u64,
        asked: &Asked,
        head: &Head,
        live: bool,
        read_time: ReadTime,
    ) -> CheckResult {
        if !self
            .ends
            .contains(&(asked.key, head.version, head.expires_at_ms))
        {
            return wrong(
                "phantom",
                format!("read {op} shows an expiry that was never set: {head:?}"),
            );
        }
        let ReadTime {
            at_ms, margin_ms, ..
        } = read_time;
        let over = head
            .expires_at_ms
            .is_some_and(|end| end + margin_ms < at_ms);
        let settled = matches!(asked.what, OpKind::Read { stale: false });
        if live && over || settled && !live && head.kind == Kind::Value {
            let why = format!("read {op} at {at_ms} has live={live} for {head:?}");
            return wrong("expired", why);
        }
        Ok(())
    }

    /// Records a version that an operation read or created, and checks that it is monotonic.
    fn sees(&mut self, op: u64, asked: &Asked, version: Ballot, made: bool) -> CheckResult {
        let highest = self.highest.entry(asked.key).or_default();
        *highest = version.max(*highest);
        if version < asked.floor || made && version == asked.floor {
            let why = format!("operation {op} is at {version}, after {}", asked.floor);
            return wrong("monotonic", why);
        }
        let seen = self.seen.entry(asked.key).or_default();
        if version != Ballot::default() && seen.last() != Some(&version) {
            seen.push(version);
        }
        if seen.len() > REMEMBERED_MAX {
            seen.remove(0);
        }
        Ok(())
    }

    fn answered(&mut self, op: u64, asked: &Asked, answer: Answer, now_us: Micros) {
        let what = match &asked.what {
            OpKind::Read { .. } => Op::Get,
            OpKind::Write(write) => write.clone(),
            OpKind::Touch | OpKind::Resolve { .. } => return,
        };
        if !asked.expires {
            let outcome = annulet_history::Outcome::Ok(answer);
            let operation = asked.over(what, Some(now_us), outcome);
            self.operations.insert(op, operation);
        }
    }

    /// A write was applied.
    pub(crate) fn written(&mut self, op: u64, version: Ballot, now_us: Micros) -> CheckResult {
        let Some(asked) = self.under_way.remove(&op) else {
            return Ok(());
        };
        let made = !matches!(asked.what, OpKind::Touch);
        if !self.proposed.contains_key(&(asked.key, version)) {
            return wrong(
                "phantom",
                format!("write {op} created {version}, which was never proposed"),
            );
        }
        self.sees(op, &asked, version, made)?;
        if made {
            self.applied.insert(asked.name, version);
        }
        let version = Some(version.to_string());
        self.answered(op, &asked, Answer::Written { version }, now_us);
        Ok(())
    }

    /// The condition of a write did not hold.
    pub(crate) fn not_held(&mut self, op: u64, now_us: Micros) -> CheckResult {
        let Some(asked) = self.under_way.remove(&op) else {
            return Ok(());
        };
        self.is_not_applied(op, asked.name)?;
        if !matches!(asked.what, OpKind::Write(Op::Cas { .. })) {
            return wrong(
                "not-applied",
                format!("{op} reports a failed condition, but has no condition"),
            );
        }
        self.answered(op, &asked, Answer::NotHeld, now_us);
        Ok(())
    }

    /// An operation failed. A write has an outcome, and an id if that outcome can be resolved.
    pub(crate) fn failed(
        &mut self,
        op: u64,
        outcome: Option<Outcome>,
        name: Option<OpId>,
        now_us: Micros,
    ) -> CheckResult {
        let Some(asked) = self.under_way.remove(&op) else {
            return Ok(());
        };
        let what = match &asked.what {
            OpKind::Read { .. } | OpKind::Resolve { .. } => return Ok(()),
            OpKind::Write(write) => Some(write.clone()),
            OpKind::Touch => None,
        };
        let said = match (outcome, name) {
            (Some(Outcome::NotApplied), _) if asked.doubled => annulet_history::Outcome::Unknown,
            (Some(Outcome::NotApplied), _) => {
                self.is_not_applied(op, asked.name)?;
                annulet_history::Outcome::NotApplied
            }
            (Some(Outcome::Unknown), Some(name)) => {
                self.open.insert(op, (asked.key, name));
                annulet_history::Outcome::Unknown
            }
            (Some(Outcome::Unknown), None) => {
                return wrong("not-applied", format!("write {op} has no id to resolve"));
            }
            (None, _) => return wrong("not-applied", format!("write {op} reports no outcome")),
        };
        if let (Some(what), false) = (what, asked.expires) {
            self.operations
                .insert(op, asked.over(what, Some(now_us), said));
        }
        self.resolved.insert(op, (asked.name, None));
        Ok(())
    }

    /// A write was reported as not applied, which is final.
    fn is_not_applied(&mut self, op: u64, name: ids::OpId) -> CheckResult {
        self.not_applied.insert(name);
        if self.shown.contains(&name) {
            wrong(
                "not-applied",
                format!("write {op} was read, but is reported as not applied"),
            )
        } else {
            Ok(())
        }
    }

    /// An operation's outcome will never be known: its client crashed or cancelled it.
    pub(crate) fn forget(&mut self, op: u64) {
        let Some(asked) = self.under_way.remove(&op) else {
            return;
        };
        if let (OpKind::Write(write), false) = (&asked.what, asked.expires) {
            let unknown = annulet_history::Outcome::Unknown;
            self.operations
                .insert(op, asked.over(write.clone(), None, unknown));
        }
    }

    /// The unknown outcome of a write was resolved.
    pub(crate) fn resolved(
        &mut self,
        op: u64,
        said: &Resolved<Ballot>,
        now_us: Micros,
    ) -> CheckResult {
        let Some(asked) = self.under_way.remove(&op) else {
            return Ok(());
        };
        let OpKind::Resolve { write } = asked.what else {
            return Ok(());
        };
        let Some((name, before)) = self.resolved.get(&write).cloned() else {
            return Ok(());
        };
        if let Some(before) = before.filter(|before| before != said)
            && !matches!(
                (&before, said),
                (_, Resolved::Forgotten) | (Resolved::Forgotten, _)
            )
        {
            let why = format!("write {write} was resolved as {before:?}, and now as {said:?}");
            return wrong("not-applied", why);
        }
        self.resolved.insert(write, (name, Some(said.clone())));
        match said {
            Resolved::Applied { version } => {
                if let Some(operation) = self.operations.get_mut(&write)
                    && operation.outcome == annulet_history::Outcome::Unknown
                {
                    let version = Some(version.to_string());
                    operation.outcome = annulet_history::Outcome::Ok(Answer::Written { version });
                    operation.end_ns = Some(now_us * 1_000);
                }
                self.applied.insert(name, *version);
                self.applied_after_all(write, name)
            }
            Resolved::NotApplied => {
                if let Some(operation) = self.operations.get_mut(&write) {
                    operation.outcome = annulet_history::Outcome::NotApplied;
                }
                self.is_not_applied(write, name)
            }
            Resolved::Forgotten => Ok(()),
        }
    }

    fn applied_after_all(&self, write: u64, name: ids::OpId) -> CheckResult {
        if self.not_applied.contains(&name) {
            wrong(
                "not-applied",
                format!("write {write} was reported as not applied, and now as applied"),
            )
        } else {
            Ok(())
        }
    }

    /// The writes of a key whose outcome is unknown.
    pub(crate) fn open(&self, key: KeyId) -> Vec<(u64, OpId)> {
        let open = self.open.iter().filter(|(_, (of, _))| *of == key);
        open.map(|(write, (_, name))| (*write, *name)).collect()
    }

    /// The recently observed versions of a key, oldest first.
    pub(crate) fn seen(&self, key: KeyId) -> &[Ballot] {
        self.seen.get(&key).map_or(&[], |seen| seen)
    }

    /// Checks the operation log that a majority holds at the end: each operation was applied at
    /// most once, and none that was reported as not applied.
    pub(crate) fn remembers(&self, key: KeyId, log: &Log) -> CheckResult {
        let mut applied = BTreeSet::new();
        for entry in log.iter().filter(|entry| entry.fate == Fate::Applied) {
            if !applied.insert(entry.op) {
                return wrong("twice", format!("{key:?}: {:?} applied twice", entry.op));
            }
            let reported = self.applied.get(&entry.op);
            if self.not_applied.contains(&entry.op)
                || reported.is_some_and(|reported| *reported != entry.at)
            {
                let why = format!("{key:?}: {entry:?} was applied, but reported as {reported:?}");
                return wrong("not-applied", why);
            }
        }
        let refused = log.iter().filter(|entry| entry.fate == Fate::Refused);
        for entry in refused {
            if applied.contains(&entry.op) || self.applied.contains_key(&entry.op) {
                return wrong("not-applied", format!("{key:?}: {entry:?} was applied"));
            }
        }
        Ok(())
    }

    /// Checks that the whole history is linearizable.
    pub(crate) fn check(&mut self) -> CheckResult {
        for op in self.under_way.keys().copied().collect::<Vec<_>>() {
            self.forget(op);
        }
        let all = self.operations.values().chain(&self.increments.reads);
        let all: Vec<_> = all.cloned().collect();
        let checked = check(&all, STEPS_MAX).and_then(|()| check_versions(&all));
        checked.map_err(|failure| ("linearizable", failure.to_string()))
    }
}
