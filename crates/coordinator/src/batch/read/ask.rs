//! Assigns keys to servers: each key goes to the replicas that a single get would ask first.

use super::{BatchRead, KEYS_MAX, State, own};
use crate::attempts::patience_ms;
use crate::client::{Core, Now, check_key};
use crate::error::Result;
use crate::policy::admission::{ALONE_BYTES, Class};
use crate::read::DIGEST_BYTES;
use crate::{Effect, Effects, Outgoing};
use annulet_protocol::batch::{Keys, ReadMany};
use annulet_protocol::ids::NodeId;
use annulet_protocol::message::Operation;
use annulet_ring::placement::replicas::{Nodes, ReplicaSet};
use annulet_ring::quorum::Side;
use foldhash::HashMap;

/// Longer values are shown by their heads, and read one by one.
pub(super) const VALUE_BYTES_MAX: usize = ALONE_BYTES;
/// So are those that might make an answer longer than this: other reads wait behind it.
const ANSWER_BYTES_MAX: usize = KEYS_MAX * DIGEST_BYTES as usize;

/// Whom to ask about keys that have the same owners.
#[derive(Debug)]
pub(super) struct Route {
    /// The owners, the one to ask first at the front.
    pub(super) order: Nodes,
    /// As many of them as the level needs.
    asked: Nodes,
}

impl Route {
    /// Whether these are its owners, and none of them is about to go.
    fn is_of(&self, owners: &ReplicaSet) -> bool {
        let lists = owners.regions.iter().map(|region| &region.nodes[..]);
        let are_among = |nodes: &[NodeId]| nodes.iter().all(|node| self.order.contains(node));
        owners.next.is_none()
            && lists.clone().map(<[_]>::len).sum::<usize>() == self.order.len()
            && lists.into_iter().all(are_among)
    }
}

/// What a message is sent for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Purpose {
    /// Whole records.
    Values,
    /// The same, of which long ones are shown by their heads.
    Digests,
    /// Heads of keys that have their results.
    Check,
    /// To find out how an owner is that nobody asks otherwise. Nobody waits for it.
    Trial,
}

/// One message.
#[derive(Debug)]
pub(super) struct Question {
    pub(super) node: NodeId,
    pub(super) purpose: Purpose,
    /// The place of each of its keys, and which of that key's questions it is.
    pub(super) keys: Vec<(usize, usize)>,
    /// The newest epoch that set owners of them.
    epoch: u64,
    /// When it was sent, as far as that is known, or when the answer should be here, if that is
    /// long and on its way.
    pub(super) since_ms: u64,
    /// How long to wait before its keys are hedged; `None`: they are not, or were.
    pub(super) hedge_after_ms: Option<u64>,
    /// How long its server has before it may have stopped.
    patience_ms: u64,
    /// That time is over: its keys go on by themselves.
    pub(super) is_overdue: bool,
    /// It has no answer yet, and was not given up.
    pub(super) is_open: bool,
}

impl Question {
    pub(super) fn makes_results(&self) -> bool {
        matches!(self.purpose, Purpose::Values | Purpose::Digests)
    }

    pub(super) fn is_awaited(&self) -> bool {
        self.is_open && self.purpose != Purpose::Trial
    }

    pub(super) fn overdue_ms(&self) -> u64 {
        self.since_ms + self.patience_ms
    }

    /// When keys of it are to go on by themselves.
    pub(super) fn next_wake_ms(&self) -> Option<u64> {
        let waits = self.is_open && self.makes_results() && !self.is_overdue;
        waits.then(|| self.since_ms + self.hedge_after_ms.unwrap_or(self.patience_ms))
    }
}

/// Questions that are not sent yet: their numbers by server, by purpose, and by whether they may
/// make the server look for a newer epoch, which other keys are not to wait for.
type Unsent = HashMap<(NodeId, Purpose, bool), usize>;

impl BatchRead {
    /// Whether there can be such a key. If not, that is its result.
    pub(super) fn is_possible(&mut self, place: usize, effects: &mut Effects<()>) -> bool {
        let checked = check_key(&self.keys[place].key);
        checked.map_err(|why| self.give(place, Err(why), effects)) == Ok(())
    }

    /// Sends the first messages.
    pub(super) fn ask_first(&mut self, core: &mut Core, now: Now, effects: &mut Effects<()>) {
        let (mut routes, mut unsent) = (HashMap::default(), Unsent::default());
        // The last key whose questions were looked for, and the epoch that set its owners.
        let mut last: Option<(usize, u64)> = None;
        for place in 0..self.keys.len() {
            if !self.is_possible(place, effects) {
                continue;
            }
            let owners =
                ReplicaSet::of(&self.start.view, self.start.bucket(), self.keys[place].hash);
            if let Some((other, epoch)) = last
                && epoch == owners.epoch
                && self.routes[self.keys[other].route].is_of(&owners)
            {
                self.ask_with(other, place);
                continue;
            }
            // In which order they own a key changes nothing, unless some are about to go.
            let mut nodes: Nodes = owners.all().collect();
            nodes.sort_unstable();
            let mut find = || self.add_route(core, now, (place, &owners), &mut unsent);
            let route = match owners.next {
                None => routes.entry(nodes).or_insert_with(find).clone(),
                Some(_) => find(),
            };
            let route = match route {
                Ok(route) => route,
                Err(error) => {
                    self.give(place, Err(error), effects);
                    continue;
                }
            };
            self.keys[place].route = route;
            for nth in 0..self.routes[route].asked.len() {
                let purpose = match nth {
                    0 => Purpose::Values,
                    _ => Purpose::Digests,
                };
                let to = (self.routes[route].asked[nth], purpose);
                let number = self.add(core, now, to, (place, nth), &mut unsent);
                self.keys[place].questions.push(number as u32);
            }
            last = owners.next.is_none().then_some((place, owners.epoch));
        }
        self.send(0, now, effects);
    }

    /// Adds a key to the questions of another one, whose owners it has. In a small cluster all do.
    fn ask_with(&mut self, other: usize, place: usize) {
        self.keys[place].route = self.keys[other].route;
        for nth in 0..self.keys[other].questions.len() {
            let number = self.keys[other].questions[nth];
            self.keys[place].questions.push(number);
            self.questions[number as usize].keys.push((place, nth));
        }
    }

    /// Asks the other owners of those of these keys that have their results.
    pub(super) fn ask_others(
        &mut self,
        core: &Core,
        now: Now,
        keys: &[(usize, usize)],
        effects: &mut Effects<()>,
    ) {
        let (first, mut unsent) = (self.questions.len(), Unsent::default());
        for (place, _) in keys {
            let key = &self.keys[*place];
            if !matches!(key.state, State::Checked(_)) {
                continue;
            }
            let Route { order, asked } = &self.routes[key.route];
            let others = order.iter().copied().filter(|node| !asked.contains(node));
            for node in others.collect::<Nodes>() {
                self.add(core, now, (node, Purpose::Check), (*place, 0), &mut unsent);
            }
        }
        if now.mono_ms < self.start.deadline_ms {
            self.send(first, now, effects);
        }
    }

    /// Time that a question waits in this client behind others, which its server answers, is no
    /// silence. Else a client with much to do would ask for all keys again, one by one, and have
    /// several times as much. There must be time left to ask others, and none of them may be much
    /// quicker.
    pub(super) fn allow_for_queue(&mut self, core: &Core, now: Now, number: usize) {
        let question = &mut self.questions[number];
        let (true, Some((place, _))) = (question.makes_results(), question.keys.first()) else {
            return;
        };
        let is_quicker = |other: &NodeId| {
            let nodes = (question.node, *other);
            core.peers.is_much_slower(Side::Read, nodes, now.mono_ms)
        };
        let owners = &self.routes[self.keys[*place].route].order;
        if owners.iter().any(is_quicker) {
            return;
        }
        let asked_ms = self.start.deadline_ms - self.start.timeout_ms;
        let latest_ms = asked_ms + (self.start.timeout_ms / 2).saturating_sub(question.patience_ms);
        let sent_ms = core.peers.waited_until_ms(question.node, asked_ms);
        question.since_ms = question.since_ms.max(sent_ms.min(latest_ms));
    }

    /// Finds whom to ask about a key of these owners, and gives the route's place. One of the
    /// others is tried now and then, as by a get.
    fn add_route(
        &mut self,
        core: &mut Core,
        now: Now,
        (place, owners): (usize, &ReplicaSet),
        unsent: &mut Unsent,
    ) -> Result<usize> {
        let quorum = self.start.quorum(Side::Read, owners)?;
        core.admit(now, &self.start, Class::Read, (&quorum, owners.all()))?;
        let (mut order, mut asked): (Nodes, _) = (owners.all().collect(), Nodes::new());
        core.rank(&self.start.op, &quorum, &mut order, now);
        for node in &order {
            if quorum.wants(*node, |other| asked.contains(&other)) {
                asked.push(*node);
            }
        }
        if let Some(node) = core.take_try(owners.all(), |node| asked.contains(&node), now) {
            self.add(core, now, (node, Purpose::Trial), (place, 0), unsent);
        }
        self.routes.push(Route { order, asked });
        Ok(self.routes.len() - 1)
    }

    /// Adds a key to a question that is not sent yet, and gives the question's number.
    fn add(
        &mut self,
        core: &Core,
        now: Now,
        (node, purpose): (NodeId, Purpose),
        (place, nth): (usize, usize),
        unsent: &mut Unsent,
    ) -> usize {
        let epoch = self.start.lists_epoch_at(self.keys[place].hash);
        let is_ahead = core.peers.is_behind(node, epoch);
        let number = *unsent.entry((node, purpose, is_ahead)).or_insert_with(|| {
            let distance = core.distance(node);
            let patience_ms = patience_ms(core, &self.start, distance);
            self.questions.push(Question {
                node,
                purpose,
                keys: Vec::new(),
                epoch,
                since_ms: now.mono_ms,
                hedge_after_ms: core.hedging.delay_ms(distance, patience_ms),
                patience_ms,
                is_overdue: false,
                is_open: true,
            });
            self.questions.len() - 1
        });
        let question = &mut self.questions[number];
        question.epoch = question.epoch.max(epoch);
        question.keys.push((place, nth));
        number
    }

    /// Sends the questions from this number on.
    fn send(&self, first: usize, now: Now, effects: &mut Effects<()>) {
        for (number, question) in (first..).zip(&self.questions[first..]) {
            let keys = question.keys.iter();
            // Each has one, and none is too long.
            let Some(keys) = Keys::new(keys.map(|(place, _)| &self.keys[*place].key[..])) else {
                continue;
            };
            let value_bytes_max = match question.purpose {
                Purpose::Values => {
                    Some(VALUE_BYTES_MAX.min(ANSWER_BYTES_MAX / keys.count()) as u32)
                }
                Purpose::Digests => Some(DIGEST_BYTES),
                Purpose::Check | Purpose::Trial => None,
            };
            let operation = Operation::ReadMany(ReadMany {
                bucket: self.start.bucket().number,
                keys,
                head_only: value_bytes_max.is_none(),
                value_bytes_max,
            });
            effects.push(Effect::Send(Outgoing {
                epoch: question.epoch,
                ..self.start.send(question.node, own(number), now, operation)
            }));
        }
    }
}
