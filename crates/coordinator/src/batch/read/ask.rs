//! Assigns keys to servers: each key goes to the replicas that a single get would ask first.

use super::{BatchRead, BatchedRead, KEYS_MAX, KeyState, shared_attempt};
use crate::attempts::{Plan, Waits};
use crate::client::{Core, Now, check_key};
use crate::error::Result;
use crate::policy::admission::{ALONE_BYTES, Class};
use crate::read::DIGEST_BYTES;
use crate::{Effect, Effects, Outgoing};
use annulet_protocol::batch::{Keys, ReadMany};
use annulet_protocol::bucket::Mode;
use annulet_protocol::ids::NodeId;
use annulet_protocol::message::Operation;
use annulet_ring::placement::replicas::{Nodes, ReplicaSet};
use annulet_ring::quorum::{Quorum, Side};
use foldhash::HashMap;

/// For longer values only the header is returned, and the key is read separately.
pub(super) const VALUE_BYTES_MAX: usize = ALONE_BYTES;
/// The reply size limit, which lowers the value limit. Other reads queue behind a large reply.
const ANSWER_BYTES_MAX: usize = KEYS_MAX * DIGEST_BYTES as usize;

/// The nodes to ask for keys that have the same replicas.
#[derive(Debug)]
pub(super) struct Route {
    /// The replicas, best first.
    pub(super) order: Nodes,
    /// Those that are asked first: as many as the level needs.
    asked: Nodes,
    pub(super) quorum: Quorum,
}

impl Route {
    /// Whether it has exactly these replicas, and they are not in a joint configuration.
    fn is_of(&self, replicas: &ReplicaSet) -> bool {
        let lists = replicas.regions.iter().map(|region| &region.nodes[..]);
        let are_among = |nodes: &[NodeId]| nodes.iter().all(|node| self.order.contains(node));
        replicas.next.is_none()
            && lists.clone().map(<[_]>::len).sum::<usize>() == self.order.len()
            && lists.into_iter().all(are_among)
    }
}

/// What a message is sent for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Purpose {
    /// Whole records.
    Values,
    /// Records for comparison, with small values only.
    Digests,
    /// Headers for background read repair.
    Check,
    /// A latency probe, which no caller waits for.
    Probe,
}

/// One shared read message.
#[derive(Debug)]
pub(super) struct Question {
    pub(super) node: NodeId,
    pub(super) purpose: Purpose,
    /// For each key, its index in the batch and this message's index in the key's `questions`.
    pub(super) keys: Vec<(usize, usize)>,
    /// The newest epoch that set the replicas of any of its keys.
    epoch: u64,
    /// The estimated send time, or the expected end of a large reply that has started to arrive.
    pub(super) since_ms: u64,
    pub(super) waits: Waits,
    /// It is slow, and its keys were detached.
    pub(super) is_slow: bool,
    /// It is neither answered nor cancelled.
    pub(super) is_open: bool,
}

impl Question {
    pub(super) fn makes_results(&self) -> bool {
        matches!(self.purpose, Purpose::Values | Purpose::Digests)
    }

    pub(super) fn is_awaited(&self) -> bool {
        self.is_open && self.purpose != Purpose::Probe
    }

    pub(super) fn slow_at_ms(&self) -> u64 {
        self.since_ms + self.waits.slow_ms
    }

    /// When to detach its keys.
    pub(super) fn next_wake_ms(&self) -> Option<u64> {
        let waits = self.is_open && self.makes_results() && !self.is_slow;
        waits.then(|| self.since_ms + self.waits.hedge_ms.unwrap_or(self.waits.slow_ms))
    }
}

/// The indexes of unsent messages, by node, purpose, and whether the node may have to fetch a newer
/// epoch, which must not delay other keys.
type Unsent = HashMap<(NodeId, Purpose, bool), usize>;

impl<R: BatchedRead> BatchRead<R> {
    /// Validates a key. An error becomes the key's result.
    pub(super) fn validate_key(&mut self, index: usize, effects: &mut Effects<()>) -> bool {
        let checked = check_key(&self.keys[index].key);
        checked.map_err(|why| self.give(index, Err(why), effects)) == Ok(())
    }

    /// Sends the first messages.
    pub(super) fn ask_first(&mut self, core: &mut Core, now: Now, effects: &mut Effects<()>) {
        let mut routes = HashMap::default();
        let mut unsent = Unsent::default();
        // The last key that was routed, and the epoch of its replicas.
        let mut last: Option<(usize, u64)> = None;
        for index in 0..self.keys.len() {
            if !self.validate_key(index, effects) {
                continue;
            }
            let replicas = ReplicaSet::of(&self.ctx.view, self.ctx.bucket(), self.keys[index].hash);
            if let Some((other, epoch)) = last
                && epoch == replicas.epoch
                && self.routes[self.keys[other].route].is_of(&replicas)
            {
                self.ask_with(other, index);
                continue;
            }
            // The replicas' order matters only in a joint configuration.
            let mut nodes: Nodes = replicas.all().collect();
            nodes.sort_unstable();
            let mut find = || self.add_route(core, now, index, &replicas, &mut unsent);
            let route = match replicas.next {
                None => routes.entry(nodes).or_insert_with(find).clone(),
                Some(_) => find(),
            };
            let route = match route {
                Ok(route) => route,
                Err(error) => {
                    self.give(index, Err(error), effects);
                    continue;
                }
            };
            self.keys[index].route = route;
            for nth in 0..self.routes[route].asked.len() {
                let purpose = match nth {
                    0 => Purpose::Values,
                    _ => Purpose::Digests,
                };
                let number = self.add(
                    core,
                    now,
                    self.routes[route].asked[nth],
                    purpose,
                    (index, nth),
                    &mut unsent,
                );
                self.keys[index].questions.push(number as u32);
            }
            last = replicas.next.is_none().then_some((index, replicas.epoch));
        }
        self.send(0, now, effects);
    }

    /// Adds a key to the messages of another key with the same replicas. In a small cluster, all
    /// keys have the same.
    fn ask_with(&mut self, other: usize, index: usize) {
        self.keys[index].route = self.keys[other].route;
        for nth in 0..self.keys[other].questions.len() {
            let number = self.keys[other].questions[nth];
            self.keys[index].questions.push(number);
            self.questions[number as usize].keys.push((index, nth));
        }
    }

    /// Asks the remaining replicas for the headers of those keys that have their results.
    pub(super) fn ask_others(
        &mut self,
        core: &Core,
        now: Now,
        keys: &[(usize, usize)],
        effects: &mut Effects<()>,
    ) {
        let first = self.questions.len();
        let mut unsent = Unsent::default();
        for (index, _) in keys {
            let key = &self.keys[*index];
            if !matches!(key.state, KeyState::Checked(_)) {
                continue;
            }
            let Route { order, asked, .. } = &self.routes[key.route];
            let others = order.iter().copied().filter(|node| !asked.contains(node));
            for node in others.collect::<Nodes>() {
                self.add(core, now, node, Purpose::Check, (*index, 0), &mut unsent);
            }
        }
        if now.mono_ms < self.ctx.deadline_ms {
            self.send(first, now, effects);
        }
    }

    /// Discounts the time that a message spent in this client's queue while its node was answering.
    /// A busy client would otherwise resend each key separately and multiply its load. The discount
    /// leaves time to ask other replicas, and does not apply if one of them is much faster.
    pub(super) fn allow_for_queue(&mut self, core: &Core, now: Now, number: usize) {
        let question = &mut self.questions[number];
        let (true, Some((index, _))) = (question.makes_results(), question.keys.first()) else {
            return;
        };
        let is_quicker = |other: &NodeId| {
            core.peers
                .is_much_slower(Side::Read, question.node, *other, now.mono_ms)
        };
        let replicas = &self.routes[self.keys[*index].route].order;
        if replicas.iter().any(is_quicker) {
            return;
        }
        let asked_ms = self.ctx.deadline_ms - self.ctx.timeout_ms;
        let latest_ms = asked_ms + (self.ctx.timeout_ms / 2).saturating_sub(question.waits.slow_ms);
        let sent_ms = core.peers.waited_until_ms(question.node, asked_ms);
        question.since_ms = question.since_ms.max(sent_ms.min(latest_ms));
    }

    /// Adds a route for these replicas, and returns its index. May add a probe, as a single get
    /// does.
    fn add_route(
        &mut self,
        core: &mut Core,
        now: Now,
        index: usize,
        replicas: &ReplicaSet,
        unsent: &mut Unsent,
    ) -> Result<usize> {
        let quorum = self.ctx.read_quorum(replicas)?;
        core.admit(now, &self.ctx, Class::Read, &quorum, replicas.all())?;
        let (mut order, mut asked): (Nodes, _) = (replicas.all().collect(), Nodes::new());
        core.rank(Side::Read, &self.ctx.op, &quorum, &mut order, now);
        for node in &order {
            if quorum.wants(*node, |other| asked.contains(&other)) {
                asked.push(*node);
            }
        }
        if let Some(node) = core.take_probe(replicas.all(), |node| asked.contains(&node), now) {
            self.add(core, now, node, Purpose::Probe, (index, 0), unsent);
        }
        self.routes.push(Route {
            order,
            asked,
            quorum,
        });
        Ok(self.routes.len() - 1)
    }

    /// Adds a key to an unsent message, and returns the message's index.
    fn add(
        &mut self,
        core: &Core,
        now: Now,
        node: NodeId,
        purpose: Purpose,
        position: (usize, usize),
        unsent: &mut Unsent,
    ) -> usize {
        let (index, nth) = position;
        let epoch = self.ctx.lists_epoch_at(self.keys[index].hash);
        let is_ahead = core.peers.is_behind(node, epoch);
        let number = *unsent.entry((node, purpose, is_ahead)).or_insert_with(|| {
            self.questions.push(Question {
                node,
                purpose,
                keys: Vec::new(),
                epoch,
                since_ms: now.mono_ms,
                waits: Plan::READ.waits(core, now, &self.ctx, node),
                is_slow: false,
                is_open: true,
            });
            self.questions.len() - 1
        });
        let question = &mut self.questions[number];
        question.epoch = question.epoch.max(epoch);
        question.keys.push((index, nth));
        number
    }

    /// Sends the messages from index `first` on.
    fn send(&self, first: usize, now: Now, effects: &mut Effects<()>) {
        for (number, question) in (first..).zip(&self.questions[first..]) {
            let keys = question.keys.iter();
            // Cannot fail: each message has a key, and all keys were validated.
            let Some(keys) = Keys::new(keys.map(|(index, _)| &self.keys[*index].key[..])) else {
                continue;
            };
            let value_bytes_max = match question.purpose {
                Purpose::Values => {
                    Some(VALUE_BYTES_MAX.min(ANSWER_BYTES_MAX / keys.count()) as u32)
                }
                Purpose::Digests => Some(DIGEST_BYTES),
                Purpose::Check | Purpose::Probe => None,
            };
            let registers = R::MODE == Mode::Strong;
            let operation = Operation::ReadMany(ReadMany {
                bucket: self.ctx.bucket().number,
                keys,
                head_only: value_bytes_max.is_none(),
                value_bytes_max: value_bytes_max.or(registers.then_some(0)),
                registers,
            });
            effects.push(Effect::Send(Outgoing {
                epoch: question.epoch,
                ..self
                    .ctx
                    .send(question.node, shared_attempt(number), now, operation)
            }));
        }
    }
}
