//! The states, steps and properties of the `lww` model.

use super::Violation;
use super::cluster::{Background, Cluster, REPLICAS, peers};
use super::replicas::{BUCKET, KEY, Memo, NOW_MS, Node, Replicas};
use super::{Expires, Scenario, Write};
use crate::search::{Space, Successors};
use annulet_protocol::ids::OpId;
use annulet_protocol::message::{self, Absent, Answer, Operation, Read, Source, Touch};
use annulet_protocol::record::{Expiry, Head, Origin, Record};
use annulet_protocol::timestamp::Stamp;
use bytes::Bytes;

/// A write's position in the scenario, from 1. Zero is below all writes.
type Rank = u8;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct State {
    cluster: Cluster,
    /// The newest write that each replica has stored or confirmed, but at least `acknowledged`.
    confirmed: [Rank; REPLICAS],
    /// The newest write that two replicas have stored or confirmed.
    acknowledged: Rank,
    /// The newest write that a replica has purged.
    purged: Rank,
    /// A bit for each touch that a replica has stored. Only then can a repair carry it.
    renewals: u8,
    corruptions: u8,
    /// Each replica's reply to the replica whose record is corrupt.
    witnessed: [Option<Shown>; REPLICAS],
}

#[derive(Clone, Copy, Debug)]
#[expect(dead_code, reason = "traces print the fields")]
pub(super) enum Step {
    Send(u8, Write, Route),
    Background(Background),
    Corrupt(u8),
    Witness(u8),
    Restore(u8),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Route {
    Client,
    Hint,
    /// Read repair, or the whole record that a touch sends to a replica that lacks the version.
    Repair,
}

/// A replica's answer to a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Shown {
    Corrupt,
    Absent { floor_ms: u8 },
    Record(Rank),
}

impl Shown {
    fn rank(self) -> Rank {
        match self {
            Self::Record(rank) => rank,
            Self::Corrupt | Self::Absent { .. } => 0,
        }
    }
}

pub(super) struct Lww<'a> {
    replicas: Replicas,
    scenario: &'a Scenario,
    /// The record that each write produces.
    records: Vec<Record>,
    shown: Memo<Node, Shown>,
    sent: Memo<(Node, Rank, Route), (Node, bool)>,
    restored: Memo<(Node, [Shown; 2]), Node>,
    converged: Memo<[Node; REPLICAS], [Node; REPLICAS]>,
}

impl<'a> Lww<'a> {
    pub(super) fn new(scenario: &'a Scenario, replicas: Replicas) -> Self {
        let mut records = Vec::new();
        for write in &scenario.writes {
            records.push(record(*write, records.last()));
        }
        assert!(records.len() <= u8::BITS as usize);
        assert!(records.is_sorted_by(|a, b| a.head.freshness(&b.head).is_lt()));
        Self {
            replicas,
            scenario,
            records,
            shown: Memo::default(),
            sent: Memo::default(),
            restored: Memo::default(),
            converged: Memo::default(),
        }
    }

    fn head(&self, rank: Rank) -> Option<&Head> {
        let index = usize::from(rank.checked_sub(1)?);
        Some(&self.records[index].head)
    }

    fn is_live(&self, rank: Rank) -> bool {
        self.head(rank).is_some_and(|head| head.is_live(NOW_MS))
    }

    fn version(&self, rank: Rank) -> Stamp {
        let version = self.head(rank).map(|head| head.version.stamp);
        version.unwrap_or_default()
    }

    fn read(&mut self, node: Node) -> Shown {
        if let Some(shown) = self.shown.get(&node) {
            return *shown;
        }
        let read = Operation::Read(Read::new(BUCKET, KEY));
        let shown = match self.replicas.send(node, read).1 {
            Answer::Found(record) => {
                let index = self.records.iter().position(|known| *known == record);
                Shown::Record(index.expect("replicas invent no records") as Rank + 1)
            }
            Answer::Absent(Absent { floor }) => Shown::Absent {
                floor_ms: floor.millis() as u8,
            },
            _ => Shown::Corrupt,
        };
        *self.shown.entry(node).or_insert(shown)
    }

    /// Also returns whether the replica confirms the write.
    fn send(&mut self, node: Node, rank: Rank, route: Route) -> (Node, bool) {
        if let Some(sent) = self.sent.get(&(node, rank, route)) {
            return *sent;
        }
        let index = usize::from(rank - 1);
        let record = self.records[index].clone();
        let operation = match (self.scenario.writes[index], route) {
            (Write::Touch(..), Route::Client) => Operation::Touch(Touch {
                bucket: BUCKET,
                key: KEY,
                version: record.head.version,
                expiry: record.head.expiry.expect("a touch sets an expiry"),
                forward: false,
            }),
            _ => Operation::Write(message::Write {
                bucket: BUCKET,
                key: KEY,
                source: match route {
                    Route::Client => Source::FirstHand,
                    Route::Hint => Source::Handoff,
                    Route::Repair => Source::Repair,
                },
                record,
                gone: false,
                forward: false,
            }),
        };
        let (after, answer) = self.replicas.send(node, operation);
        let sent = (after, matches!(answer, Answer::Written(_)));
        *self.sent.entry((node, rank, route)).or_insert(sent)
    }

    fn write_steps(&mut self, state: &State, own: u8, next: &mut Successors<Self>) {
        let at = usize::from(own);
        let node = state.cluster.nodes[at];
        for (rank, write) in (1..).zip(&self.scenario.writes) {
            let is_touch = matches!(write, Write::Touch(..));
            let bit = 1 << (rank - 1);
            let routes: &[Route] = if !is_touch {
                &[Route::Client, Route::Hint, Route::Repair]
            } else if state.renewals & bit != 0 {
                &[Route::Client, Route::Repair]
            } else {
                &[Route::Client]
            };
            for route in routes {
                let step = Step::Send(own, *write, *route);
                let (changed, is_confirmed) = self.send(node, rank, *route);
                if !is_confirmed && is_touch && self.must_renew(node, rank) {
                    next.push((step, Err(Violation::NotRenewed)));
                }
                if changed == node && (!is_confirmed || rank <= state.confirmed[at]) {
                    continue;
                }
                let mut after = *state;
                after.cluster.nodes[at] = changed;
                after.confirmed[at] = after.confirmed[at].max(rank);
                if self.replicas.is_empty(changed) {
                    // Confirming a write without storing it is the same as purging it at once.
                    after.purged = after.purged.max(rank);
                }
                after.renewals |= if is_touch && changed != node { bit } else { 0 };
                next.push((step, Ok(self.observe(state, after))));
            }
        }
    }

    /// Whether a touch is in time and finds its value alive, however old the version is.
    fn must_renew(&mut self, node: Node, touch: Rank) -> bool {
        let held = self.read(node).rank();
        let closed = self.replicas.marks(node).closed;
        let expiry = self.head(touch).and_then(|head| head.expiry);
        self.is_live(held)
            && self.version(held) == self.version(touch)
            && expiry.is_some_and(|expiry| expiry.stamp > closed)
    }

    fn corruption_steps(&mut self, state: &State, next: &mut Successors<Self>) {
        let nodes = state.cluster.nodes;
        let shown = nodes.map(|node| self.read(node));
        let Some(corrupt) = shown.iter().position(|shown| *shown == Shown::Corrupt) else {
            let may_fail = state.corruptions < self.scenario.corruptions;
            for at in (0..REPLICAS).filter(|at| may_fail && shown[*at].rank() > 0) {
                let mut after = *state;
                after.cluster.nodes[at] = self.replicas.corrupt(nodes[at]);
                after.corruptions += 1;
                // The repair waits until the operations that this replica confirmed have ended.
                after.confirmed[at] = after.acknowledged;
                next.push((Step::Corrupt(at as u8), Ok(after)));
            }
            return;
        };
        let witnesses = peers(corrupt as u8).map(usize::from);
        for at in witnesses {
            let mut after = *state;
            after.cluster.nodes[corrupt] = self.replicas.detect(nodes[corrupt]);
            after.witnessed[at].get_or_insert(shown[at]);
            next.push((Step::Witness(at as u8), Ok(after)));
        }
        if let [Some(one), Some(other)] = witnesses.map(|at| state.witnessed[at]) {
            let mut after = *state;
            after.cluster.nodes[corrupt] = self.restore(nodes[corrupt], [one, other]);
            after.witnessed = [None; REPLICAS];
            let after = self.observe(state, after);
            next.push((Step::Restore(corrupt as u8), Ok(after)));
        }
    }

    fn restore(&mut self, node: Node, witnessed: [Shown; 2]) -> Node {
        if let Some(after) = self.restored.get(&(node, witnessed)) {
            return *after;
        }
        let answers = witnessed.map(|shown| match shown {
            Shown::Record(rank) => Answer::Found(self.records[usize::from(rank - 1)].clone()),
            Shown::Absent { floor_ms } => Answer::Absent(Absent {
                floor: Stamp::at(floor_ms.into()),
            }),
            Shown::Corrupt => unreachable!("one replica is corrupt at a time"),
        });
        let after = self.replicas.restore(node, answers);
        *self.restored.entry((node, witnessed)).or_insert(after)
    }

    /// Tracks the records that a step has stored and purged.
    fn observe(&mut self, before: &State, mut after: State) -> State {
        for at in 0..REPLICAS {
            let old = before.cluster.nodes[at];
            let new = after.cluster.nodes[at];
            if old != new {
                let shown = self.read(new);
                after.confirmed[at] = after.confirmed[at].max(shown.rank());
                if matches!(shown, Shown::Absent { .. }) {
                    after.purged = after.purged.max(self.read(old).rank());
                }
            }
        }
        let [a, b, c] = after.confirmed;
        after.acknowledged = a.min(b).max(a.max(b).min(c));
        after.confirmed = after.confirmed.map(|rank| rank.max(after.acknowledged));
        after
    }

    /// Checks that a round of the proof would replicate the newest record, or purge it if dead.
    fn check_convergence(&mut self, state: &State, newest: Rank) -> Result<(), Violation> {
        let converged = self.converged.entry(state.cluster.nodes);
        let nodes = *converged.or_insert_with(|| state.cluster.converged(&mut self.replicas));
        let is_right = |node: Node| {
            if self.is_live(newest) {
                self.read(node) == Shown::Record(newest)
            } else {
                self.replicas.is_empty(node)
            }
        };
        let is_converged = nodes.into_iter().all(is_right);
        is_converged.then_some(()).ok_or(Violation::NotConverged)
    }
}

impl Space for Lww<'_> {
    type State = State;
    type Step = Step;
    type Key = State;
    type Violation = Violation;

    fn successors(&mut self, state: &State, next: &mut Successors<Self>) {
        for own in 0..REPLICAS as u8 {
            self.write_steps(state, own, next);
        }
        let first = next.len();
        let closings_ms = self.scenario.closings_ms.iter().copied();
        let visit = |step, cluster| {
            next.push((Step::Background(step), Ok(State { cluster, ..*state })));
        };
        state.cluster.steps(&mut self.replicas, closings_ms, visit);
        for (_, after) in &mut next[first..] {
            *after = after.map(|after| self.observe(state, after));
        }
        self.corruption_steps(state, next);
        // Many steps change nothing, and a comparison is cheaper than a key.
        next.retain(|(_, after)| after.as_ref() != Ok(state));
    }

    fn check(&mut self, state: &State) -> Result<(), Violation> {
        let shown = state.cluster.nodes.map(|node| self.read(node));
        let acknowledged = state.acknowledged;
        let purged = state.purged;
        let must_be_live = self.is_live(acknowledged) && purged < acknowledged;
        for (at, one) in shown.into_iter().enumerate() {
            let is_ended = if self.scenario.allows_revival {
                one.rank() < purged
            } else {
                self.version(one.rank()) <= self.version(purged)
            };
            if is_ended && self.is_live(one.rank()) {
                return Err(Violation::Resurrected);
            }
            if let Shown::Absent { floor_ms } = one
                && must_be_live
                && !self.scenario.allows_revival
                && self.version(acknowledged) <= Stamp::at(floor_ms.into())
            {
                return Err(Violation::Lost);
            }
            let quorum = [one, shown[(at + 1) % REPLICAS]];
            let newest = quorum[0].rank().max(quorum[1].rank());
            if newest < acknowledged && !quorum.contains(&Shown::Corrupt) {
                if self.is_live(newest) {
                    return Err(Violation::StaleRead);
                }
                if must_be_live {
                    return Err(Violation::Lost);
                }
            }
        }
        if shown.contains(&Shown::Corrupt) || self.replicas.is_faulty() {
            Ok(())
        } else {
            let newest = shown.map(Shown::rank).into_iter().max();
            self.check_convergence(state, newest.unwrap_or(0))
        }
    }

    fn key(state: &State) -> State {
        let renamed = state.cluster.sorted().map(|(order, cluster)| State {
            cluster,
            confirmed: order.map(|old| state.confirmed[old]),
            witnessed: order.map(|old| state.witnessed[old]),
            ..*state
        });
        renamed.min().unwrap_or(*state)
    }

    fn is_goal(&self, state: &State) -> bool {
        state.cluster.has_floor(&self.replicas)
    }
}

/// The record that a write produces. A touch changes the expiry of the one before it.
fn record(write: Write, before: Option<&Record>) -> Record {
    let (Write::Put(ms, _) | Write::Delete(ms) | Write::Touch(ms, _)) = write;
    let stamp = Stamp::at(ms.into());
    let op = OpId::default();
    let origin = Origin { stamp, op };
    let at_ms = |expires| match expires {
        Expires::At(ms) => u64::from(ms),
        Expires::Later => 2 * NOW_MS,
    };
    match write {
        Write::Put(_, expires) => {
            let value = Some(Bytes::from_static(b"v"));
            Record::seal(BUCKET, &KEY, origin, value, Some(at_ms(expires)))
        }
        Write::Delete(_) => Record::seal(BUCKET, &KEY, origin, None, None),
        Write::Touch(_, expires) => {
            let mut record = before.expect("a touch follows a put").clone();
            let version = record.head.version;
            record.head.expiry = Some(Expiry::seal(BUCKET, &KEY, &version, at_ms(expires), stamp));
            record
        }
    }
}
