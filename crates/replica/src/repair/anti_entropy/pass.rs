//! One pass over a group of ranges: asks every other replica for its state, then pulls from those
//! that differ. A range pulls from one replica at a time, so a missing record is fetched once.

use super::forwarded::{Forwarded, Skipped};
use super::lag::Peers;
use super::pull::{Probe, Pull, Wanted};
use super::{Action, Findings, Local, Scope};
use crate::rebalance::stream::PAGE_BYTES;
use crate::repair::maintenance::{Maintenance, MarkChange, range_state_in};
use crate::repair::marks::{LocalRangeState, Marks};
use crate::repair::proof::Report;
use crate::rules::{RequestContext, Task};
use crate::storage::Store;
use annulet_protocol::ids::NodeId;
use annulet_protocol::message::{Answer, Operation, RefusalKind};
use annulet_protocol::repair::{Fetch, Fetched, RangeId, Ranges, RepairAnswer, RepairQuestion};
use annulet_protocol::timestamp::Stamp;
use annulet_ring::placement::replicas::ReplicaSet;
use std::collections::{BTreeMap, BTreeSet};

/// The most questions of each kind, and keys to fetch, in one request.
const PARTS_MAX: usize = 256;
const LISTS_MAX: usize = 16;
const FETCHED_MAX: usize = 512;
/// The most parts that get their second look in one request, and so may then wait to be listed.
const SUSPECTS_MAX: u32 = 256;
/// The most peers that are asked for keys or records at a time.
const READERS_MAX: usize = 4;

/// One range in a pass.
#[derive(Debug)]
pub(super) struct Compared {
    pub(super) range: RangeId,
    pub(super) range_state: LocalRangeState,
    pub(super) replicas: ReplicaSet,
    /// The other current replicas in the pass's scope, those of this node's region first.
    pub(super) peers: Vec<(NodeId, Report)>,
    /// Whether those are all of them. Otherwise the pass only pulls.
    pub(super) sets_marks: bool,
    /// A peer's floor that is above this replica's `merged` mark. The records at or below it were
    /// discarded.
    pub(super) outrun: Option<Stamp>,
    /// Some comparison was put off because a replica is still indexing or purging.
    pub(super) postponed: bool,
    /// Values were dropped before they expired, which the fingerprints do not show.
    restores: bool,
    /// The index in `peers` of the replica that is pulled from, or is next.
    at: usize,
    pull: Option<Pull>,
}

/// A question in flight, with the indices of the ranges that it concerns.
#[derive(Debug)]
enum InFlight {
    States(Vec<usize>),
    Probe(usize, Probe),
    Fetch(Vec<(usize, Wanted)>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    States,
    Discard,
    Pull,
}

#[derive(Debug)]
pub(super) struct Pass {
    pub(super) ranges: Vec<Compared>,
    /// The lowest safe time that a peer reported.
    pub(super) time_ms: u64,
    /// How long a comparison may be put off for a purge.
    postpone_ms_max: u64,
    /// `None`: the pass skips nothing.
    forwarded: Option<Forwarded>,
    phase: Phase,
    asked: BTreeMap<NodeId, Vec<InFlight>>,
    /// Fetched records, and the ranges of those that were submitted.
    fetched: Vec<(usize, Task)>,
    submitted: Vec<usize>,
}

/// The request to one peer, while it is assembled.
#[derive(Default)]
struct Request {
    questions: Vec<(InFlight, RepairQuestion)>,
    parts: usize,
    lists: usize,
    suspects: u32,
    /// The bytes that this node has read for its listings.
    read_bytes: u64,
    fetch: Vec<(usize, Wanted)>,
    /// Some of the keys to fetch belong to a recovering range.
    recovering: bool,
}

impl Request {
    fn reads(&self) -> bool {
        self.lists > 0 || !self.fetch.is_empty()
    }

    /// Adds as much of a pull as fits. Keys are fetched before more are listed.
    fn add(
        &mut self,
        local: &Local<'_, impl Store>,
        index: usize,
        pull: &mut Pull,
        may_read: bool,
    ) {
        if !pull.wanted.is_empty() {
            let room = (FETCHED_MAX - self.fetch.len()) * usize::from(may_read);
            self.recovering |= pull.recovering;
            let keys = std::iter::from_fn(|| pull.next_wanted(local.store)).take(room);
            return self.fetch.extend(keys.map(|key| (index, key)));
        }
        while let Some(mut probe) = pull.probes.pop() {
            let may_list = may_read && self.lists < LISTS_MAX;
            let fits = match probe {
                Probe::Parts { suspects: None, .. } => self.parts < PARTS_MAX,
                Probe::Parts { .. } => {
                    may_list && self.parts < PARTS_MAX && self.suspects < SUSPECTS_MAX
                }
                // A question about blocks reads nothing, but carries many keys.
                Probe::List { .. } | Probe::Blocks(_) => may_list,
            };
            if !fits {
                return pull.probes.push(probe);
            }
            if let Some(question) = pull.question(local, &mut self.read_bytes, &mut probe) {
                match probe {
                    Probe::Parts { suspects, .. } => {
                        self.parts += 1;
                        self.suspects += suspects.unwrap_or(0).count_ones();
                    }
                    Probe::List { .. } | Probe::Blocks(_) => self.lists += 1,
                }
                self.questions
                    .push((InFlight::Probe(index, probe), question));
            }
        }
    }

    fn finish(mut self) -> Vec<(InFlight, RepairQuestion)> {
        if !self.fetch.is_empty() {
            let keys = self.fetch.iter().map(|(_, one)| one.key.clone()).collect();
            let bytes_max = PAGE_BYTES as u32;
            let question = RepairQuestion::Fetch(Fetch {
                keys,
                bytes_max,
                recovering: self.recovering,
            });
            self.questions.push((InFlight::Fetch(self.fetch), question));
        }
        self.questions
    }
}

impl Scope {
    /// The replicas that a node compares a range with, those of its region first. `None`: the loop
    /// leaves the range out.
    pub(super) fn peers(self, node: NodeId, replicas: &ReplicaSet) -> Option<Vec<NodeId>> {
        let own = replicas.region_of(node);
        let lists = replicas.regions.iter();
        let (mut lists, far): (Vec<_>, Vec<_>) = lists.partition(|list| Some(list.region) == own);
        match self {
            Self::Region => {}
            Self::Wan if far.is_empty() => return None,
            Self::Wan => lists.extend(far),
        }
        let nodes = lists.into_iter().flat_map(|list| &list.nodes);
        Some(nodes.copied().filter(|peer| *peer != node).collect())
    }
}

impl Pass {
    pub(super) fn new(
        scope: Scope,
        local: &Local<'_, impl Store>,
        ranges: impl Iterator<Item = RangeId>,
        postpone_ms_max: u64,
        forwarded: Option<Forwarded>,
    ) -> Self {
        let RequestContext { view, marks, .. } = local.context;
        let node = local.replica.node;
        let compared = |range| {
            let (range_state, replicas) = range_state_in(view, marks, node, range)?;
            let peers = scope.peers(node, &replicas)?.into_iter();
            let peers = peers.map(|peer| (peer, Report::default())).collect();
            range_state.complete.then_some(Compared {
                sets_marks: scope == Scope::Wan || replicas.regions.len() == 1,
                range,
                range_state,
                replicas,
                peers,
                outrun: None,
                postponed: false,
                restores: false,
                at: 0,
                pull: None,
            })
        };
        Self {
            ranges: ranges.filter_map(compared).collect(),
            time_ms: u64::MAX,
            postpone_ms_max,
            forwarded,
            phase: Phase::States,
            asked: BTreeMap::new(),
            fetched: Vec::new(),
            submitted: Vec::new(),
        }
    }

    /// The next action. `None`: the pass is over.
    pub(super) fn next(
        &mut self,
        local: &Local<'_, impl Store>,
        findings: &mut Findings,
        peers: &Peers,
    ) -> Option<Action> {
        if self.phase == Phase::States {
            self.phase = Phase::Discard;
            let questions = self.ask_states(local.partitions(), findings);
            if let Some(action) = self.ask(questions) {
                return Some(action);
            }
        }
        if self.phase == Phase::Discard {
            self.phase = Phase::Pull;
            self.forwarded
                .take_if(|known| !known.finish_reports(local, peers));
            findings.is_partial |= self.forwarded.is_some();
            if let Some(work) = self.discard(local) {
                return Some(Action::Maintain(work));
            }
        }
        if !self.fetched.is_empty() {
            let tasks;
            (self.submitted, tasks) = std::mem::take(&mut self.fetched).into_iter().unzip();
            return Some(Action::Merge(tasks));
        }
        loop {
            let mut requests = BTreeMap::<NodeId, Request>::new();
            let mut readers = 0;
            for (index, compared) in self.ranges.iter_mut().enumerate() {
                let forwarded = self.forwarded.as_ref();
                compared.advance(local, findings, peers, self.postpone_ms_max, forwarded);
                let Some(pull) = &mut compared.pull else {
                    continue;
                };
                let request = requests.entry(compared.peers[compared.at].0).or_default();
                let was_reading = request.reads();
                request.add(local, index, pull, was_reading || readers < READERS_MAX);
                readers += usize::from(request.reads() && !was_reading);
            }
            if requests.is_empty() {
                return None;
            }
            findings.read_bytes += requests.values().map(|one| one.read_bytes).sum::<u64>();
            let requests = requests.into_iter();
            let questions = requests.map(|(peer, request)| (peer, request.finish()));
            if let Some(action) = self.ask(questions.collect()) {
                return Some(action);
            }
        }
    }

    fn ask_states(
        &self,
        partitions: u32,
        findings: &mut Findings,
    ) -> Vec<(NodeId, Vec<(InFlight, RepairQuestion)>)> {
        let mut shared = BTreeMap::<NodeId, Vec<usize>>::new();
        for (index, compared) in self.ranges.iter().enumerate() {
            for (peer, _) in &compared.peers {
                shared.entry(*peer).or_default().push(index);
            }
        }
        shared.retain(|peer, _| !findings.silent.contains(peer));
        let question = |(peer, indices): (NodeId, Vec<usize>)| {
            let ranges = indices.iter().map(|at| self.ranges[*at].range).collect();
            let question = RepairQuestion::Ranges(Ranges { partitions, ranges });
            (peer, vec![(InFlight::States(indices), question)])
        };
        shared.into_iter().map(question).collect()
    }

    fn ask(&mut self, questions: Vec<(NodeId, Vec<(InFlight, RepairQuestion)>)>) -> Option<Action> {
        let mut requests = Vec::new();
        for (peer, questions) in questions.into_iter().filter(|(_, all)| !all.is_empty()) {
            let (asked, questions): (Vec<_>, Vec<_>) = questions.into_iter().unzip();
            self.asked.insert(peer, asked);
            requests.push((peer, questions.into_iter().map(Operation::Repair).collect()));
        }
        (!requests.is_empty()).then_some(Action::Ask(requests))
    }

    /// A peer's floor above this replica's `merged` mark means that this replica lost part of what
    /// it had merged. It may lack tombstones that are now purged, so it takes all records up to
    /// that floor from the peer.
    fn discard(&mut self, local: &Local<'_, impl Store>) -> Option<Maintenance> {
        let mut stops = Vec::new();
        let mut discards = Vec::new();
        for compared in &mut self.ranges {
            let floors = compared.peers.iter().filter_map(|(_, report)| report.state);
            let floor = floors.map(|state| state.floor).max().unwrap_or_default();
            let LocalRangeState { marks, loss, .. } = compared.range_state;
            let is_outrun = floor > marks.merged && !fault!(local.replica, OldRecordsKept);
            if !compared.sets_marks && (is_outrun || marks.stale || loss.is_some()) {
                // A pull could bring back what the other loop discards for the recovery.
                compared.at = compared.peers.len();
            }
            if !compared.sets_marks || !is_outrun {
                continue;
            }
            compared.outrun = Some(floor);
            let own = compared.range_state.marks;
            compared.range_state.marks = Marks {
                closed: own.closed.max(floor),
                stale: true,
                ..own
            };
            let change = |discard| MarkChange {
                range: compared.range,
                lists_epoch: compared.replicas.epoch,
                discard,
                marks: compared.range_state.marks,
            };
            stops.push(change(None));
            discards.push(change(Some(floor)));
        }
        let changes = stops.into_iter().chain(discards).collect::<Vec<_>>();
        (!changes.is_empty()).then(|| Maintenance::mark(local.partitions(), changes))
    }

    /// Moves this pass's ranges out of the set, and marks them for restoring values that were
    /// dropped too early.
    pub(super) fn restore(&mut self, dropped_early: &mut BTreeSet<RangeId>) {
        for compared in self.ranges.iter_mut().filter(|one| one.sets_marks) {
            compared.restores = dropped_early.remove(&compared.range);
        }
    }

    /// The ranges that a later pass has to restore.
    pub(super) fn unrestored(&self) -> impl Iterator<Item = RangeId> {
        let left = self
            .ranges
            .iter()
            .filter(|one| one.restores && one.postponed);
        left.map(|one| one.range)
    }

    /// Gives up on ranges whose old records could not be discarded.
    pub(super) fn abandon(&mut self, ranges: impl Iterator<Item = RangeId>) {
        for range in ranges {
            let found = self.ranges.iter_mut().find(|one| one.range == range);
            if let Some(compared) = found {
                compared.at = compared.peers.len();
            }
        }
    }

    pub(super) fn handle_answers(
        &mut self,
        local: &Local<'_, impl Store>,
        findings: &mut Findings,
        peer: NodeId,
        answers: Option<Vec<Answer>>,
    ) {
        if answers.is_none() {
            findings.silent.insert(peer);
        }
        let mut answers = answers.unwrap_or_default().into_iter();
        for asked in self.asked.remove(&peer).unwrap_or_default() {
            let answer = match answers.next() {
                Some(Answer::Repair(answer)) => answer,
                Some(Answer::Refused(refusal)) if refusal.kind == RefusalKind::Unsupported => {
                    findings.outdated.insert(peer);
                    RepairAnswer::Unknown
                }
                _ => RepairAnswer::Unknown,
            };
            match (asked, answer) {
                (InFlight::States(indices), RepairAnswer::States(states)) => {
                    self.time_ms = self.time_ms.min(states.time_ms);
                    if let Some(forwarded) = &mut self.forwarded {
                        forwarded.handle_report(local, peer, states.forwarding);
                    }
                    for (index, state) in indices.into_iter().zip(states.states) {
                        let peers = self.ranges[index].peers.iter_mut();
                        let reports = peers.filter(|(node, _)| *node == peer);
                        reports.for_each(|(_, report)| report.state = state);
                    }
                }
                (InFlight::States(_), _) => {}
                (InFlight::Probe(index, probe), answer) => {
                    self.ranges[index].take_probed(local, probe, answer);
                }
                (InFlight::Fetch(keys), RepairAnswer::Fetched(fetched)) if fetched.count > 0 => {
                    self.take_fetched(keys, fetched);
                }
                (InFlight::Fetch(keys), _) => {
                    let pulls = keys.iter().map(|(index, _)| *index);
                    pulls.for_each(|index| self.ranges[index].with_pull(Pull::abort));
                }
            }
        }
    }

    fn take_fetched(&mut self, mut keys: Vec<(usize, Wanted)>, fetched: Fetched) {
        let rest = keys.split_off(keys.len().min(fetched.count as usize));
        for (index, key) in rest.into_iter().rev() {
            self.ranges[index].with_pull(|pull| pull.wanted.push_front(key));
        }
        let indices: BTreeMap<_, _> = keys
            .into_iter()
            .map(|(index, one)| (one.key, index))
            .collect();
        for index in fetched.failed.iter().filter_map(|key| indices.get(key)) {
            self.ranges[*index].with_pull(|pull| pull.failed = true);
        }
        for entry in fetched.entries {
            if let Some(&index) = indices.get(&entry.key) {
                let compared = &self.ranges[index];
                let source = compared.peers.get(compared.at).and_then(|(_, it)| it.state);
                let task = Task::Repaired {
                    lists_epoch: compared.replicas.epoch,
                    merged: source.unwrap_or_default().merged,
                    entry,
                };
                self.fetched.push((index, task));
            }
        }
    }

    /// Handles the answers to the submitted records. Returns how many were merged.
    pub(super) fn handle_merged(&mut self, answers: &[Answer]) -> u64 {
        let mut merged = 0;
        for (at, index) in std::mem::take(&mut self.submitted).into_iter().enumerate() {
            match answers.get(at) {
                Some(Answer::Written(_)) => merged += 1,
                _ => self.ranges[index].with_pull(|pull| pull.failed = true),
            }
        }
        merged
    }
}

impl Compared {
    fn with_pull(&mut self, change: impl FnOnce(&mut Pull)) {
        if let Some(pull) = &mut self.pull {
            change(pull);
        }
    }

    /// Moves on to the next replica that differs, unless a pull is under way.
    fn advance(
        &mut self,
        local: &Local<'_, impl Store>,
        findings: &Findings,
        peers: &Peers,
        postpone_ms_max: u64,
        forwarded: Option<&Forwarded>,
    ) {
        while let Some((peer, report)) = self.peers.get_mut(self.at) {
            let is_silent = findings.silent.contains(peer);
            if let Some(pull) = &self.pull {
                if !pull.is_over() && !is_silent {
                    return;
                }
                report.pulled = pull.is_over() && !pull.failed;
                self.pull = None;
            } else if let Some(state) = report.state.filter(|_| !is_silent) {
                let floor = self.range_state.marks.floor;
                let pulled_ms = peers.pulled_ms(*peer, self.range);
                let may_wait = pulled_ms.is_some_and(|ms| local.mono_ms < ms + postpone_ms_max)
                    && self.range_state.loss.is_none()
                    && self.outrun.is_none();
                match local.totals(self.range).zip(state.fingerprint) {
                    None => self.postponed = true,
                    Some((own, theirs)) if own.fingerprint == theirs && !self.restores => {
                        report.pulled = true;
                    }
                    // The peer may lack tombstones that this replica has purged.
                    Some(_) if state.merged < self.outrun.unwrap_or(floor) => {}
                    Some(_) if state.recovering && !self.sets_marks => {}
                    // Most of the difference is then records that one side has yet to purge.
                    Some((own, _))
                        if may_wait
                            && (state.purging || state.floor != floor || own.due <= floor) =>
                    {
                        self.postponed = true;
                    }
                    Some((own, _)) => {
                        let restores_at_ms = self.restores.then_some(local.context.now_ms);
                        let mut pull =
                            Pull::new(local, self.range, &own, state.depth, restores_at_ms);
                        pull.recovering = self.range_state.loss.is_some() || self.outrun.is_some();
                        let peer = *peer;
                        let forwarded = forwarded.filter(|_| !pull.recovering);
                        pull.skipped = forwarded.and_then(|known| self.skipped(local, peer, known));
                        self.pull = Some(pull);
                        return;
                    }
                }
            }
            self.at += 1;
        }
    }

    /// The records of a remote peer that are left to forwarding.
    fn skipped<S>(&self, local: &Local<'_, S>, peer: NodeId, known: &Forwarded) -> Option<Skipped> {
        let marks = self.range_state.marks;
        let is_far = self.replicas.region_of(peer) != self.replicas.region_of(local.replica.node);
        (is_far && !marks.stale && !self.restores).then(|| {
            let grace_ms = local.context.view.grace_ms(self.range.bucket);
            let closed = Some(marks.closed).filter(|closed| *closed > marks.merged);
            known.skipped(self.replicas.all(), grace_ms, closed)
        })
    }

    fn take_probed(&mut self, local: &Local<'_, impl Store>, probe: Probe, answer: RepairAnswer) {
        self.with_pull(|pull| match (probe, answer) {
            (
                Probe::Parts {
                    token_range,
                    bits,
                    suspects,
                },
                RepairAnswer::Fingerprints(theirs),
            ) => pull.take_parts(local, token_range, bits, suspects, &theirs),
            (Probe::List { keys, own, .. }, RepairAnswer::Listed(listed)) => {
                pull.take_list(local.takes_values, keys, &own, listed);
            }
            (Probe::Blocks(run), RepairAnswer::Blocks(theirs)) => {
                match run.narrow(local.fingerprints, &theirs.fingerprints) {
                    Some(probes) => pull.probes.extend(probes),
                    None => pull.abort(),
                }
            }
            _ => pull.abort(),
        });
    }
}
