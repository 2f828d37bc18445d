//! The possible steps and their effects.

use super::state::{Node, Phase, State, TOOK, ballot};
use super::{Act, Broken, Kind, Search};
use annulet_replica::acceptor::Accepted;

/// A state transition. Nodes, operations and epochs are given by index.
#[derive(Clone, Copy, Debug)]
#[expect(dead_code, reason = "traces print the fields with `Debug`")]
pub(super) enum Step {
    Advance,
    Learn(u8),
    Crash(u8),
    /// The operation and its epoch.
    Begin(u8, u8),
    /// The operation and the receiving node.
    Deliver(u8, u8),
    Conclude(u8),
    /// An operation continues under a later epoch with the replies that it already has.
    SwitchEpoch(u8, u8),
    /// The target and the source.
    Copy(u8, u8),
    /// The source and the target.
    Push(u8, u8),
    Drop(u8),
    Forget,
    /// The node with the hint, and the replica.
    Replay(u8, u8),
    Confirm(u8),
    Erase,
}

pub(super) type Steps = Vec<(Step, State)>;

const OLDER: &str = "lost write: an operation returned an older result than an earlier one";
pub(super) const GONE: &str = "lost write: no node has a write that a single replica acknowledged";
const FORKED: &str = "two lists were completed, and neither extends the other";

impl Search<'_> {
    /// Lists the possible next steps, each with the resulting state.
    pub(super) fn steps(&self, state: &State, out: &mut Steps) {
        self.advance(state, out);
        for node in 0..self.nodes {
            let known = state.nodes[node].known;
            if known < state.decided {
                let mut after = *state;
                self.catch_up(&mut after.nodes[node], node, known + 1);
                if after.is_gone() {
                    after.broken = Some(GONE);
                }
                out.push((Step::Learn(node as u8), after));
            }
            if self.breaks(Broken::FenceForgotten) && !state.crashed && known > 0 {
                let mut after = *state;
                (after.nodes[node].known, after.crashed) = (0, true);
                out.push((Step::Crash(node as u8), after));
            }
        }
        for op in 0..self.acts.len() {
            match state.ops[op].phase {
                Phase::Waiting => self.begin(state, op, out),
                Phase::Gone => {}
                Phase::Asking | Phase::Sending | Phase::Over | Phase::Left => {
                    self.deliver(state, op, out);
                    self.conclude(state, op, out);
                    self.switch_epoch(state, op, out);
                }
            }
        }
        self.copy(state, out);
        if self.pushes {
            self.push(state, out);
        }
        self.drop(state, out);
        self.forget(state, out);
        if self.acts.iter().any(|act| act.hinted) {
            self.clean_up(state, out);
        }
    }

    /// Whether a node has to copy the key under an epoch.
    fn copies(&self, epoch: u8, node: usize) -> bool {
        let epoch = &self.epochs[usize::from(epoch)];
        let stays = self.breaks(Broken::StaysUncopied) && has(epoch.current, node);
        epoch.next.is_some_and(|next| has(next & !self.idle, node)) && !stays
    }

    /// Advances a node to an epoch. The node clears the key when it gains or loses it, unless
    /// former replicas keep their data until it is drained.
    fn catch_up(&self, at: &mut Node, node: usize, epoch: u8) {
        while at.known < epoch {
            let old = at.known;
            let new = at.known + 1;
            let [before, after] = [old, new].map(|e| &self.epochs[usize::from(e)]);
            // A retargeted move keeps its progress.
            let goes_on = self.copies(old, node) && before.current == after.current;
            at.known = new;
            if self.copies(new, node) && goes_on {
                continue;
            }
            // A replica that stays counts as one of its own sources.
            at.copied = if self.copies(new, node) {
                after.sources & 1 << node
            } else {
                0
            };
            let gains = self.copies(new, node) && !has(after.current, node);
            let loses = !has(after.replicas(), node);
            let empties = if self.retains_lost_key() {
                gains && self.breaks(Broken::EmptiedEarly)
            } else {
                gains || loses
            };
            if empties && !self.breaks(Broken::RangeKept) {
                at.empty();
            }
        }
    }

    /// Whether a former replica keeps the key until the replicas have all of its data. Only
    /// single-replica writes need that. Otherwise the key is dropped at once, for fewer states.
    fn retains_lost_key(&self) -> bool {
        let mut acts = self.acts.iter();
        acts.any(|act| act.alone && act.kind == Kind::Write)
    }

    /// A former replica drops the key.
    fn drop(&self, state: &State, out: &mut Steps) {
        if !self.retains_lost_key() {
            return;
        }
        for (node, at) in state.nodes.iter().enumerate() {
            let replicas = self.epochs[usize::from(at.known)].replicas();
            if has(replicas, node) || at.accepted == 0 {
                continue;
            }
            let others = state.nodes.iter().enumerate();
            let mut others = others.filter(|(other, _)| has(replicas, *other));
            let have = others.all(|(_, other)| {
                other.known == at.known && !state.lacks(other.accepted, at.accepted)
            });
            if have || self.breaks(Broken::DroppedEarly) {
                let mut after = *state;
                after.nodes[node].empty();
                if after.is_gone() {
                    after.broken = Some(GONE);
                }
                out.push((Step::Drop(node as u8), after));
            }
        }
    }

    /// The replicas purge a tombstone that they all hold, under one epoch with stable lists.
    fn forget(&self, state: &State, out: &mut Steps) {
        let epoch = &self.epochs[usize::from(state.decided)];
        let replicas = (0..self.nodes).filter(|node| has(epoch.current, *node));
        let is_deleted = |node: usize| {
            let at = &state.nodes[node];
            let deletes = |act: &Act| act.deletes && act.ballot == at.shown();
            at.known == state.decided && self.acts.iter().any(deletes)
        };
        let held = replicas.clone().any(|node| state.nodes[node].accepted > 0);
        if epoch.next.is_some() || !held || !replicas.clone().all(is_deleted) {
            return;
        }
        let mut after = *state;
        for node in replicas {
            let at = &mut after.nodes[node];
            at.floor = at.shown();
            at.accepted = 0;
        }
        out.push((Step::Forget, after));
    }

    /// Whether a node answers a request of an epoch, once it has caught up.
    pub(super) fn admits(&self, at: &mut Node, node: usize, epoch: u8) -> bool {
        if self.breaks(Broken::Unfenced) {
            return true;
        }
        if at.known < epoch {
            if self.breaks(Broken::BehindAnswers) {
                return true;
            }
            self.catch_up(at, node, epoch);
        }
        // A new replica accepts nothing before it has copied the floor of purged deletes.
        let gains = self.copies(epoch, node) && !has(self.epochs[usize::from(epoch)].current, node);
        let forgets = self.acts.iter().any(|act| act.deletes);
        at.known == epoch && !(forgets && gains && at.copied == 0)
    }

    fn advance(&self, state: &State, out: &mut Steps) {
        let decided = state.decided;
        let Some(after) = self.epochs.get(usize::from(decided) + 1) else {
            return;
        };
        let epoch = &self.epochs[usize::from(decided)];
        if let Some(next) = epoch.next.filter(|_| after.current != epoch.current) {
            let is_done = |node: usize| {
                let at = &state.nodes[node];
                let enough = if self.breaks(Broken::CopiedFromOne) {
                    at.copied & epoch.current != 0
                } else {
                    epoch.is_copied(node, at.copied)
                };
                at.known >= decided && enough || !self.copies(decided, node)
            };
            let done = (0..self.nodes).filter(|node| has(next, *node) && is_done(*node));
            let done = done.fold(0, |set, node| set | 1 << node);
            let closes = if self.breaks(Broken::ClosedEarly) {
                is_majority(next, done | next & epoch.current)
            } else {
                done | epoch.skipped == next
            };
            if !closes {
                return;
            }
        }
        let mut advanced = *state;
        advanced.decided += 1;
        out.push((Step::Advance, advanced));
    }

    fn begin(&self, state: &State, op: usize, out: &mut Steps) {
        let act = &self.acts[op];
        if let Some(before) = act.follows {
            return self.follow(state, before, op, out);
        }
        // Identical reads begin in index order, since they are interchangeable.
        let twin = op.checked_sub(1).filter(|twin| {
            let reads = matches!(act.kind, Kind::Read | Kind::FastRead);
            let twin = &self.acts[*twin];
            reads && (twin.kind, twin.alone) == (act.kind, act.alone)
        });
        if twin.is_some_and(|twin| state.ops[twin].phase == Phase::Waiting) {
            return;
        }
        let mut begun = *state;
        begun.ops[op].bound = state.completed;
        if let Some(first) = act.retries {
            begun.ops[op].bound = state.ops[first].bound;
            begun.ops[first].phase = match state.ops[first].phase {
                Phase::Sending => Phase::Left,
                Phase::Asking => Phase::Gone,
                _ => return,
            };
            if begun.ops[first].phase == Phase::Gone {
                forget_answers(&mut begun, first);
            }
        }
        let epochs = 0..=state.decided;
        for epoch in epochs.filter(|epoch| act.under.is_none_or(|under| under == *epoch)) {
            let mut after = begun;
            let begun = &mut after.ops[op];
            begun.epoch = epoch;
            begun.phase = Phase::Asking;
            if act.kind == Kind::Write {
                begun.phase = Phase::Sending;
                begun.ballot = act.ballot;
            }
            out.push((Step::Begin(op as u8, epoch), after));
        }
    }

    /// Begins a change under the ballot that the previous change reserved, in the same epoch.
    fn follow(&self, state: &State, before: usize, op: usize, out: &mut Steps) {
        let first = &state.ops[before];
        let early = self.breaks(Broken::ReservedEarly) && first.phase == Phase::Sending;
        if first.phase != Phase::Over && !early {
            return;
        }
        let mut after = *state;
        let follower = &mut after.ops[op];
        follower.phase = Phase::Sending;
        follower.epoch = first.epoch;
        follower.ballot = self.acts[op].ballot;
        follower.value = append(first.value, self.acts[op].item);
        follower.bound = first.value;
        out.push((Step::Begin(op as u8, first.epoch), after));
    }

    fn deliver(&self, state: &State, op: usize, out: &mut Steps) {
        let running = &state.ops[op];
        let asking = running.phase == Phase::Asking;
        if !asking && running.ballot == 0 {
            // It sent nothing.
            return;
        }
        let replicas = if self.acts[op].hinted {
            self.fallbacks(running.epoch)
        } else {
            self.epochs[usize::from(running.epoch)].replicas()
        };
        for node in (0..self.nodes).filter(|node| has(replicas, *node)) {
            let answer = state.nodes[node].answers[op];
            let answered = if asking {
                answer & !TOOK
            } else {
                answer & TOOK
            };
            let mut after = *state;
            if answered != 0 || !self.admits(&mut after.nodes[node], node, running.epoch) {
                continue;
            }
            let done = if asking {
                self.ask(&mut after, op, node)
            } else {
                self.send(&mut after, op, node)
            };
            if done {
                out.push((Step::Deliver(op as u8, node as u8), after));
            }
        }
    }

    /// A node returns its value or gives a promise.
    fn ask(&self, state: &mut State, op: usize, node: usize) -> bool {
        let act = &self.acts[op];
        let first = state.nodes.iter().all(|at| at.answers[op] == 0);
        let merged = state.join(state.ops[op].ballot, state.nodes[node].shown());
        let at = &mut state.nodes[node];
        let running = &mut state.ops[op];
        match act.kind {
            Kind::Write => return false,
            Kind::Read => {
                at.answers[op] = 1 + at.shown();
                running.ballot = merged;
            }
            Kind::Change => {
                let mut acceptor = at.acceptor();
                if acceptor.prepare(ballot(act.ballot)).is_err() {
                    return false;
                }
                at.become_acceptor(&acceptor);
                at.answers[op] = 1;
                if at.accepted > running.ballot {
                    running.ballot = at.accepted;
                    running.value = at.value;
                }
            }
            Kind::FastRead => {
                let same = first || running.ballot == at.accepted;
                if !same || !self.is_clean(at) {
                    return false;
                }
                at.answers[op] = 1;
                running.ballot = at.accepted;
                running.value = at.value;
            }
        }
        true
    }

    /// Whether a node has promised nothing above its accepted ballot, other than the reservation.
    fn is_clean(&self, at: &Node) -> bool {
        let mut acts = self.acts.iter();
        let made_by = acts.find(|act| act.kind == Kind::Change && act.ballot == at.accepted);
        let reserved = made_by.map_or(0, |act| act.reserves);
        at.promised <= at.accepted
            || at.promised == at.reserved
            || self.breaks(Broken::PromisesIgnored)
            || self.breaks(Broken::ReservationStretched) && at.promised <= reserved
    }

    /// A node stores an operation's write.
    fn send(&self, state: &mut State, op: usize, node: usize) -> bool {
        let act = &self.acts[op];
        let at = &mut state.nodes[node];
        let running = &state.ops[op];
        match act.kind {
            Kind::Write if act.hinted => at.hint = running.ballot,
            Kind::Write | Kind::Read => at.take(running.ballot, state.has_siblings),
            Kind::Change => {
                let mut acceptor = at.acceptor();
                let accept = Accepted {
                    ballot: ballot(act.ballot),
                    value: running.value,
                    next: (act.reserves > 0).then(|| ballot(act.reserves)),
                };
                if acceptor.accept(accept).is_err() {
                    return false;
                }
                at.become_acceptor(&acceptor);
            }
            Kind::FastRead => return false,
        }
        at.answers[op] |= TOOK;
        true
    }

    fn conclude(&self, state: &State, op: usize, out: &mut Steps) {
        let running = &state.ops[op];
        let epoch = &self.epochs[usize::from(running.epoch)];
        let who = |answered: &dyn Fn(u8) -> bool| {
            let nodes = (0..self.nodes).filter(|node| answered(state.nodes[*node].answers[op]));
            nodes.fold(0, |set, node| set | 1usize << node)
        };
        let reads = if self.acts[op].alone {
            &epoch.shows
        } else {
            &epoch.reads
        };
        let mut after = *state;
        match running.phase {
            Phase::Asking if reads[who(&|answer| answer & !TOOK != 0)] => {
                let shown = 1 + running.ballot;
                let agree = reads[who(&|answer| answer == shown)];
                self.conclude_asking(&mut after, op, agree);
            }
            Phase::Sending => {
                let taken = who(&|answer| answer & TOOK != 0);
                let enough = if self.acts[op].hinted {
                    taken != 0
                } else if self.acts[op].alone {
                    epoch.takes[taken]
                } else {
                    epoch.writes[taken]
                };
                if !enough {
                    return;
                }
                self.complete(&mut after, op);
            }
            _ => return,
        }
        out.push((Step::Conclude(op as u8), after));
    }

    /// `agree`: a quorum has returned the newest version.
    fn conclude_asking(&self, state: &mut State, op: usize, agree: bool) {
        let act = &self.acts[op];
        let newest = 1 + state.ops[op].ballot;
        let completed = match act.kind {
            Kind::Read => agree || self.breaks(Broken::NotWrittenBack),
            Kind::FastRead => true,
            Kind::Write | Kind::Change => false,
        };
        if completed {
            self.complete(state, op);
            state.ops[op].ballot = 0;
            return forget_answers(state, op);
        }
        for at in &mut state.nodes {
            let holds = act.kind == Kind::Read && at.answers[op] == newest;
            at.answers[op] = if holds { TOOK } else { 0 };
        }
        let running = &mut state.ops[op];
        running.phase = Phase::Sending;
        if act.kind == Kind::Change {
            running.ballot = act.ballot;
            if !has_item(running.value, act.item) {
                running.value = append(running.value, act.item);
            }
        }
    }

    /// Completes an operation and checks its result.
    fn complete(&self, state: &mut State, op: usize) {
        state.ops[op].phase = Phase::Over;
        let running = state.ops[op];
        let bound = running.bound;
        let completed = state.completed;
        match self.acts[op].kind {
            // Reads need not see a single-replica write yet.
            Kind::Write if self.acts[op].alone => {
                state.alone = state.join(state.alone, running.ballot)
            }
            Kind::Write | Kind::Read => {
                if self.acts[op].kind == Kind::Read && state.lacks(running.ballot, bound) {
                    state.broken = Some(OLDER);
                }
                // Other replicas may lack the version that a single replica returned.
                if !self.acts[op].alone {
                    state.completed = state.join(completed, running.ballot);
                }
            }
            Kind::Change | Kind::FastRead => {
                if !has_prefix(running.value, bound) {
                    state.broken = Some(OLDER);
                }
                if has_prefix(running.value, completed) {
                    state.completed = running.value;
                } else if !has_prefix(completed, running.value) {
                    state.broken = Some(FORKED);
                }
            }
        }
    }

    /// An operation moves to a later epoch and still counts the replies from the earlier one.
    fn switch_epoch(&self, state: &State, op: usize, out: &mut Steps) {
        let running = &state.ops[op];
        let waits = match self.acts[op].kind {
            Kind::Write => running.phase == Phase::Sending,
            Kind::Change => running.phase == Phase::Asking,
            Kind::Read | Kind::FastRead => false,
        };
        if !waits || !self.breaks(Broken::EpochsMixed) {
            return;
        }
        for epoch in running.epoch + 1..=state.decided {
            let mut after = *state;
            after.ops[op].epoch = epoch;
            out.push((Step::SwitchEpoch(op as u8, epoch), after));
        }
    }

    fn copy(&self, state: &State, out: &mut Steps) {
        for to in 0..self.nodes {
            let target = &state.nodes[to];
            let epoch = target.known;
            if !self.copies(epoch, to) {
                continue;
            }
            let lists = &self.epochs[usize::from(epoch)];
            let sources = if has(lists.current, to) {
                lists.sources & !self.idle
            } else {
                lists.sources
            };
            if lists.is_copied(to, target.copied) {
                // A further copy has no effect that a push would not have.
                continue;
            }
            for from in (0..self.nodes).filter(|from| has(sources & !target.copied, *from)) {
                let source = &state.nodes[from];
                let fenced = match self.broken {
                    Some(Broken::CopiedUnfenced) => source.known <= epoch,
                    Some(Broken::OldFence) => (1..=epoch).contains(&source.known),
                    _ => source.known == epoch,
                };
                if fenced {
                    let mut after = *state;
                    let promises = !self.breaks(Broken::PromisesNotCopied);
                    self.merge(&mut after, to, source, promises);
                    let target = &mut after.nodes[to];
                    target.floor = target.floor.max(source.floor);
                    target.copied |= 1 << from;
                    out.push((Step::Copy(to as u8, from as u8), after));
                }
            }
        }
    }

    fn push(&self, state: &State, out: &mut Steps) {
        for (from, source) in state.nodes.iter().enumerate() {
            let replicas = self.epochs[usize::from(source.known)].replicas();
            for to in (0..self.nodes).filter(|to| has(replicas, *to)) {
                let newer = state.lacks(state.nodes[to].shown(), source.accepted);
                let mut after = *state;
                if newer && self.admits(&mut after.nodes[to], to, source.known) {
                    self.merge(&mut after, to, source, false);
                    out.push((Step::Push(from as u8, to as u8), after));
                }
            }
        }
    }

    /// Merges one node's state into another's.
    fn merge(&self, state: &mut State, to: usize, from: &Node, promises: bool) {
        let to = &mut state.nodes[to];
        let is_strong = |kind| matches!(kind, Kind::Change | Kind::FastRead);
        if !self.acts.iter().any(|act| is_strong(act.kind)) {
            let merges = state.has_siblings && !self.breaks(Broken::SiblingsReplaced);
            return to.take(from.accepted, merges);
        }
        let mut acceptor = to.acceptor();
        let ignored = self.breaks(Broken::LowCopyIgnored) && from.accepted < to.promised;
        match from.acceptor().accepted().filter(|_| !ignored) {
            Some(accepted) if promises => acceptor.adopt(accepted),
            Some(accepted) => drop(acceptor.learn(accepted.ballot, accepted.value)),
            None => {}
        }
        if promises {
            // The acceptor refuses if it has already promised at least this ballot.
            let _ = acceptor.prepare(ballot(from.promised));
        }
        to.become_acceptor(&acceptor);
    }
}

pub(super) fn has(set: u8, node: usize) -> bool {
    set >> node & 1 == 1
}

fn is_majority(of: u8, set: u8) -> bool {
    (set & of).count_ones() > of.count_ones() / 2
}

fn forget_answers(state: &mut State, op: usize) {
    state.nodes.iter_mut().for_each(|at| at.answers[op] = 0);
}

/// A list is a number in base four, its last item the lowest digit.
fn append(list: u8, item: u8) -> u8 {
    list * 4 + item
}

fn has_item(mut list: u8, item: u8) -> bool {
    while list > 0 && list % 4 != item {
        list /= 4;
    }
    list > 0
}

fn has_prefix(mut list: u8, start: u8) -> bool {
    while list > start {
        list /= 4;
    }
    list == start
}
