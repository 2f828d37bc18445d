//! Gets of many keys of a bucket, with one message to each server.
//!
//! Nearly always, the replicas that a get asks first reply promptly and [agree](Agreed). Such a key
//! needs no state machine and gets its result at once. If replicas differ, refuse, fail or are
//! slow, the key gets the coordinator that it would have had alone, primed with the requests and
//! replies so far. Retries, hedging, read repair and timeouts are therefore decided in one place.
//!
//! # Layout
//! - this file: replies and timers
//! - `ask`: which server is asked for which keys
//! - `modes`: what differs between the modes of buckets

mod ask;
mod modes;

pub(crate) use modes::replay_requests;
pub use modes::{BatchedRead, FromAgreed};

use super::{Batch, Callback, PARTS_MAX, Parts};
use crate::agreement::Agreed;
use crate::attempts::travel_ms;
use crate::client::{Core, Now, OpContext};
use crate::error::Result;
use crate::{Attempt, Coordinator, Effect, Effects, Response};
use annulet_protocol::bucket::Mode;
use annulet_protocol::hash::KeyHash;
use annulet_protocol::ids::NodeId;
use annulet_protocol::level::Level;
use annulet_protocol::message::Answer;
use annulet_protocol::view::View;
use ask::{Purpose, Question, Route};
use bytes::Bytes;
use modes::asked_attempt;
use smallvec::SmallVec;
use std::iter;
use std::sync::Arc;

/// The most keys in one batch.
pub const KEYS_MAX: usize = 256;
/// The [`Attempt::part`] of shared messages. A key's own messages use the key's index.
const SHARED_PART: u16 = (PARTS_MAX - 1) as u16;
/// Above this mean value size, keys are read separately.
const MEAN_BYTES_MAX: usize = 4 << 10;

/// A batch of gets that share their messages. `R` is the coordinator of a single get.
pub struct BatchRead<R: BatchedRead> {
    /// Has no key, and the op id of the first key.
    ctx: OpContext,
    keys: Vec<Key>,
    routes: Vec<Route>,
    /// The shared messages, indexed by attempt number.
    questions: Vec<Question>,
    /// The results, and the keys that have their own coordinator.
    parts: Batch<R>,
    /// Whether this batch was sampled for background read repair.
    is_checked: bool,
}

impl<R: BatchedRead> std::fmt::Debug for BatchRead<R> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut batch = f.debug_struct("BatchRead");
        batch.field("keys", &self.keys).finish_non_exhaustive()
    }
}

#[derive(Debug)]
struct Key {
    key: Bytes,
    hash: KeyHash,
    /// Its index in `routes`.
    route: usize,
    /// The shared messages that include it. The first asks for the value.
    questions: SmallVec<u32, 4>,
    state: KeyState,
}

#[derive(Debug)]
enum KeyState {
    /// The replies so far.
    Open(Vec<(NodeId, Answer)>),
    /// The key has its own coordinator.
    Alone,
    /// The key has its result, and the other replicas are being compared with it.
    Checked(Box<Agreed>),
    Over,
}

impl<R: BatchedRead> BatchRead<R> {
    /// Gets of 1 to [`KEYS_MAX`] keys, with `ctx` from [`Core::begin_reads`]. An invalid key
    /// fails on its own.
    pub fn new(ctx: OpContext, keys: Vec<Bytes>, callback: Callback<R::Done>) -> Self {
        debug_assert!((1..=KEYS_MAX).contains(&keys.len()));
        let bucket = ctx.bucket().number;
        let key = |key: Bytes| Key {
            hash: ctx.view.hash(bucket, &key),
            key,
            route: 0,
            questions: SmallVec::new(),
            state: KeyState::Open(Vec::new()),
        };
        Self {
            parts: Batch::vacant(keys.len(), callback),
            keys: keys.into_iter().map(key).collect(),
            routes: Vec::new(),
            questions: Vec::new(),
            is_checked: false,
            ctx,
        }
    }

    /// Reports a key's result.
    fn give(&mut self, index: usize, result: Result<R::Done>, effects: &mut Effects<()>) {
        self.keys[index].state = KeyState::Over;
        self.parts.give(index, result, effects);
    }

    /// Creates the coordinator of one key.
    fn read(&self, index: usize) -> Result<R> {
        let Key { key, hash, .. } = &self.keys[index];
        R::get(self.ctx.of_key(index, key.clone(), *hash))
    }

    /// Starts a separate get of a key that is in no shared message.
    fn begin(&mut self, core: &mut Core, now: Now, index: usize, effects: &mut Effects<()>) {
        match self.read(index) {
            Ok(read) => {
                self.keys[index].state = KeyState::Alone;
                self.parts.put(index, read);
                self.parts
                    .call(index, effects, |part| part.start(core, now));
            }
            Err(error) => self.give(index, Err(error), effects),
        }
    }

    /// Hands an open key to its own coordinator, and replays its replies so far.
    fn detach(&mut self, core: &mut Core, now: Now, index: usize, effects: &mut Effects<()>) {
        let KeyState::Open(answers) = &mut self.keys[index].state else {
            return;
        };
        let answers = std::mem::take(answers);
        let mut read = match self.read(index) {
            Ok(read) => read,
            Err(error) => return self.give(index, Err(error), effects),
        };
        let key = &mut self.keys[index];
        key.state = KeyState::Alone;
        let asked = key.questions.iter().map(|number| {
            let question = &self.questions[*number as usize];
            (question.node, question.since_ms)
        });
        read.resume(core, now, &self.routes[key.route].order, asked);
        self.parts.put(index, read);
        self.parts.call(index, effects, |_| Effects::new());
        for (node, answer) in answers {
            let from = self.origin(index, node);
            self.parts.call(index, effects, |part| {
                part.handle_response(core, now, from, None, Ok(answer))
            });
        }
    }

    /// A key's shared message to a node, as the key's own coordinator identifies it.
    fn origin(&self, index: usize, node: NodeId) -> (NodeId, Attempt) {
        let asked = self.keys[index].questions.iter();
        let earlier = asked.take_while(|number| self.questions[**number as usize].node != node);
        (node, asked_attempt(earlier.count()))
    }

    /// Handles one key's share of a response. `position` is as in [`Question::keys`].
    fn take(
        &mut self,
        core: &mut Core,
        now: Now,
        (position, node): ((usize, usize), NodeId),
        epoch: Option<u64>,
        mut response: Response,
        effects: &mut Effects<()>,
    ) {
        let (index, nth) = position;
        let now_ms = core.judged_ms(now);
        let is_omitted = |answer: &Answer| nth == 0 && omits_value(answer, now_ms);
        let key = &mut self.keys[index];
        if let (KeyState::Open(replies), Ok(answer)) = (&mut key.state, &mut response)
            && !matches!(answer, Answer::Refused(_) | Answer::Unknown)
            && !is_omitted(answer)
        {
            replies.reserve_exact(key.questions.len() - replies.len());
            replies.push((node, std::mem::replace(answer, Answer::Unknown)));
            if replies.len() < key.questions.len() {
                return;
            }
            let quorum = &self.routes[key.route].quorum;
            return match Agreed::of(core, now, &self.ctx, quorum, &key.key, replies) {
                Some(agreed) if !agreed.lacks_value(now_ms) => {
                    self.show(core, now, index, agreed, effects);
                }
                Some(_) | None => self.detach(core, now, index, effects),
            };
        }
        self.detach(core, now, index, effects);
        if let KeyState::Alone = self.keys[index].state {
            let from = (node, asked_attempt(nth));
            self.parts.call(index, effects, |part| match response {
                Ok(answer) if is_omitted(&answer) => {
                    part.handle_omitted_value(core, now, from, answer)
                }
                response => part.handle_response(core, now, from, epoch, response),
            });
        }
    }

    /// Reports the result on which a key's replicas agree.
    fn show(
        &mut self,
        core: &mut Core,
        now: Now,
        index: usize,
        agreed: Agreed,
        effects: &mut Effects<()>,
    ) {
        let checked = self.is_checked.then(|| Box::new(agreed.clone()));
        let Key { key, hash, .. } = &self.keys[index];
        let done = R::Done::from_agreed(agreed, core, now, &self.ctx, (*hash, key));
        self.give(index, Ok(done), effects);
        if let Some(checked) = checked {
            self.keys[index].state = KeyState::Checked(checked);
        }
    }

    /// Compares another replica's state with a key's result, and starts read repair if they differ.
    fn compare(
        &mut self,
        core: &mut Core,
        now: Now,
        (index, node): (usize, NodeId),
        response: Response,
        effects: &mut Effects<()>,
    ) {
        let key = &self.keys[index];
        let (KeyState::Checked(shown), Ok(answer)) = (&key.state, response) else {
            return;
        };
        let (quorum, replies) = (&self.routes[key.route].quorum, &mut [(node, answer)]);
        let other = Agreed::of(core, now, &self.ctx, quorum, &key.key, replies);
        let differs = other.is_some_and(|other| !shown.is_same(&other));
        if differs && let Ok(read) = self.read(index) {
            self.keys[index].state = KeyState::Over;
            self.parts.put(index, read);
            self.parts
                .call(index, effects, |part| part.check(core, now));
        }
    }

    /// Detaches the keys of a late message: as many as the hedging budget allows, or all once it is
    /// slow.
    fn detach_late_keys(
        &mut self,
        core: &mut Core,
        now: Now,
        number: usize,
        effects: &mut Effects<()>,
    ) {
        let question = &mut self.questions[number];
        let is_slow = now.mono_ms >= question.slow_at_ms().min(self.ctx.deadline_ms);
        question.waits.hedge_ms = None;
        question.is_slow = is_slow;
        for at in 0..question.keys.len() {
            if !is_slow && !core.hedging.may_spend(now.mono_ms) {
                break;
            }
            let (index, _) = self.questions[number].keys[at];
            let key = &self.keys[index];
            if is_slow || self.routes[key.route].order.len() > key.questions.len() {
                self.detach(core, now, index, effects);
                self.parts.wake(core, now, index, effects);
            }
        }
    }

    /// Once every key has its result, cancels the outstanding reads except background checks.
    fn cancel_finished(&mut self, mut effects: Effects<()>) -> Effects<()> {
        if self.parts.has_all() {
            let cancelled = self.give_up(|purpose| purpose != Purpose::Check);
            let cancel = |(node, attempt)| Effect::Cancel(node, attempt);
            effects.extend(cancelled.into_iter().map(cancel));
        }
        effects
    }

    /// Stops waiting for the messages with matching purposes, and returns them.
    fn give_up(&mut self, concerns: impl Fn(Purpose) -> bool) -> Vec<(NodeId, Attempt)> {
        let mut cancelled = Vec::new();
        for (number, question) in self.questions.iter_mut().enumerate() {
            if question.is_awaited() && concerns(question.purpose) {
                question.is_open = false;
                cancelled.push((question.node, shared_attempt(number)));
            }
        }
        cancelled
    }

    /// The index of this attempt's shared message, if that still awaits a reply.
    fn open(&self, from: (NodeId, Attempt)) -> Option<usize> {
        let (node, attempt) = from;
        let number = attempt.number as usize;
        let question = self.questions.get(number)?;
        (attempt == shared_attempt(number) && question.node == node && question.is_open)
            .then_some(number)
    }
}

/// The attempt id of a shared message.
fn shared_attempt(number: usize) -> Attempt {
    Attempt {
        round: 0,
        part: SHARED_PART,
        // There are fewer messages than keys times replicas.
        number: number as u32,
    }
}

/// Splits a response into one answer per key, and a response for the keys that have none.
fn split_response(response: Response, count: usize) -> (Vec<Answer>, Response) {
    match response {
        Ok(Answer::FoundMany(found)) => {
            (found.read(count).unwrap_or_default(), Ok(Answer::Unknown))
        }
        Ok(Answer::Refused(_)) | Err(_) => (Vec::new(), response),
        Ok(_) => (Vec::new(), Ok(Answer::Unknown)),
    }
}

/// Whether a reply may omit a live value because of its size.
fn omits_value(answer: &Answer, now_ms: u64) -> bool {
    match answer {
        Answer::FoundHead(head) => head.is_live(now_ms),
        Answer::Siblings(found) => found.bare,
        Answer::Promise(promise) => {
            let mut accepted = promise.accepted.iter();
            accepted.any(|shown| shown.value.is_none() && shown.head.is_live(now_ms))
        }
        _ => false,
    }
}

/// Whether the values are too large to gain from a shared message.
fn are_long(answers: &[Answer], now_ms: u64) -> bool {
    let bytes = |answer: &Answer| {
        if omits_value(answer, now_ms) {
            ask::VALUE_BYTES_MAX
        } else {
            answer.value_bytes()
        }
    };
    answers.iter().map(bytes).sum::<usize>() > answers.len() * MEAN_BYTES_MAX
}

impl<R: BatchedRead> Coordinator for BatchRead<R> {
    type Done = ();

    fn start(&mut self, core: &mut Core, now: Now) -> Effects<()> {
        let mut effects = Effects::new();
        if core.batch_backoff.take(self.ctx.bucket().number) {
            for index in 0..self.keys.len() {
                if self.validate_key(index, &mut effects) {
                    self.begin(core, now, index, &mut effects);
                }
            }
            return effects;
        }
        let is_sampled =
            R::MODE != Mode::Strong && self.ctx.level == Level::One && core.samples(&self.ctx.op);
        self.is_checked =
            is_sampled && !fault!(core, RepairOff) && self.ctx.local_replicas().is_none();
        self.ask_first(core, now, &mut effects);
        effects
    }

    fn handle_response(
        &mut self,
        core: &mut Core,
        now: Now,
        from: (NodeId, Attempt),
        epoch: Option<u64>,
        response: Response,
    ) -> Effects<()> {
        let Some(number) = self.open(from) else {
            let effects = self.parts.handle_response(core, now, from, epoch, response);
            return self.cancel_finished(effects);
        };
        let question = &mut self.questions[number];
        question.is_open = false;
        let purpose = question.purpose;
        let keys = std::mem::take(&mut question.keys);
        let mut effects = Effects::new();
        if purpose == Purpose::Probe {
            return effects;
        }
        let (answers, others) = split_response(response, keys.len());
        if purpose == Purpose::Values && are_long(&answers, core.judged_ms(now)) {
            core.batch_backoff.record(self.ctx.bucket().number);
        }
        let responses = answers.into_iter().map(Ok).chain(iter::repeat(others));
        for (key, response) in keys.iter().copied().zip(responses) {
            match purpose {
                Purpose::Check => self.compare(core, now, (key.0, from.0), response, &mut effects),
                _ => self.take(core, now, (key, from.0), epoch, response, &mut effects),
            }
        }
        if self.is_checked && purpose == Purpose::Values {
            self.ask_others(core, now, &keys, &mut effects);
        }
        self.cancel_finished(effects)
    }

    fn handle_arrival(&mut self, now: Now, from: (NodeId, Attempt), bytes: usize) {
        let Some(number) = self.open(from) else {
            return self.parts.handle_arrival(now, from, bytes);
        };
        let question = &mut self.questions[number];
        question.since_ms = now.mono_ms + travel_ms(bytes).min(self.ctx.timeout_ms / 2);
        if !question.makes_results() {
            return;
        }
        for (index, nth) in &question.keys {
            let attempt = Attempt {
                part: *index as u16,
                ..asked_attempt(*nth)
            };
            self.parts.handle_arrival(now, (from.0, attempt), bytes);
        }
    }

    fn handle_view(&mut self, core: &mut Core, now: Now, view: &Arc<View>) -> Effects<()> {
        let effects = self.parts.handle_view(core, now, view);
        self.cancel_finished(effects)
    }

    fn handle_timer(&mut self, core: &mut Core, now: Now) -> Effects<()> {
        let mut effects = Effects::new();
        let is_over = now.mono_ms >= self.ctx.deadline_ms;
        for number in 0..self.questions.len() {
            self.allow_for_queue(core, now, number);
            let wake_ms = self.questions[number].next_wake_ms();
            if wake_ms.is_some_and(|wake_ms| is_over || wake_ms <= now.mono_ms) {
                self.detach_late_keys(core, now, number, &mut effects);
            }
        }
        effects.extend(self.parts.handle_timer(core, now));
        let mut effects = self.cancel_finished(effects);
        if is_over {
            let cancel = |(node, attempt)| Effect::Cancel(node, attempt);
            effects.extend(self.give_up(|_| true).into_iter().map(cancel));
        }
        effects
    }

    fn next_wake_ms(&self) -> Option<u64> {
        let deadline_ms = self.ctx.deadline_ms;
        let awaited = self.questions.iter().filter(|asked| asked.is_awaited());
        let own = awaited.map(|asked| asked.next_wake_ms().unwrap_or(u64::MAX).min(deadline_ms));
        own.chain(self.parts.next_wake_ms()).min()
    }

    fn is_finished(&self) -> bool {
        self.parts.is_finished() && !self.questions.iter().any(Question::is_awaited)
    }

    fn is_idle(&self) -> bool {
        self.parts.is_idle() && !self.questions.iter().any(Question::is_awaited)
    }

    fn awaits(&self, node: NodeId, attempt: Attempt) -> bool {
        self.open((node, attempt)).is_some() || self.parts.awaits(node, attempt)
    }

    fn cancel(&mut self, core: &mut Core) -> Vec<(NodeId, Attempt)> {
        let mut questions = self.give_up(|_| true);
        questions.extend(self.parts.cancel(core));
        questions
    }
}

impl<R: BatchedRead> Parts for BatchRead<R> {
    /// A shared message is cancelled with the last of its keys.
    fn cancel_part(&mut self, core: &mut Core, index: usize) -> Effects<()> {
        if !self.parts.is_open(index) {
            return Effects::new();
        }
        self.keys[index].state = KeyState::Over;
        let mut effects = self.parts.cancel_part(core, index);
        for number in &self.keys[index].questions {
            let question = &mut self.questions[*number as usize];
            let is_over =
                |(key, _): &(usize, usize)| matches!(self.keys[*key].state, KeyState::Over);
            if question.is_open && question.keys.iter().all(is_over) {
                question.is_open = false;
                effects.push(Effect::Cancel(
                    question.node,
                    shared_attempt(*number as usize),
                ));
            }
        }
        self.cancel_finished(effects)
    }
}

#[cfg(test)]
mod tests;
