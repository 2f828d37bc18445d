//! Gets of many keys of a last-write-wins bucket, with one message to each server.
//!
//! Nearly always, the replicas that a get asks first reply promptly and agree. Such a key needs no
//! state machine and gets its result at once. If replicas differ, refuse, fail or are slow, the key
//! gets the [`ReadOperation`] that it would have had alone, primed with the requests and replies so
//! far. Retries, hedging, read repair and timeouts are therefore decided in one place.
//!
//! # Layout
//! - this file: replies and timers
//! - `ask`: which server is asked for which keys

mod ask;

use super::{Batch, Callback, PARTS_MAX, Parts};
use crate::attempts::travel_ms;
use crate::client::{Core, Now, OpContext};
use crate::error::Result;
use crate::read::{ReadDone, ReadOperation};
use crate::{Attempt, Coordinator, Effect, Effects, Response};
use annulet_protocol::hash::KeyHash;
use annulet_protocol::ids::NodeId;
use annulet_protocol::level::Level;
use annulet_protocol::message::Answer;
use annulet_protocol::record::{Head, Record};
use annulet_protocol::view::View;
use ask::{Purpose, Question, Route};
use bytes::Bytes;
use smallvec::SmallVec;
use std::iter;
use std::sync::Arc;

/// The most keys in one batch.
pub const KEYS_MAX: usize = 256;
/// The [`Attempt::part`] of shared messages. A key's own messages use the key's index.
const SHARED_PART: u16 = (PARTS_MAX - 1) as u16;
/// Above this mean value size, keys are read separately.
const MEAN_BYTES_MAX: usize = 4 << 10;

/// A batch of gets that share their messages.
#[derive(Debug)]
pub struct BatchRead {
    /// Has no key, and the op id of the first key.
    ctx: OpContext,
    keys: Vec<Key>,
    routes: Vec<Route>,
    /// The shared messages, indexed by attempt number.
    questions: Vec<Question>,
    /// The results, and the keys that have their own coordinator.
    parts: Batch<ReadOperation>,
    /// Whether this batch was sampled for background read repair.
    is_checked: bool,
}

#[derive(Debug)]
struct Key {
    key: Bytes,
    hash: KeyHash,
    /// Its index in `routes`.
    route: usize,
    /// The shared messages that include it. The first asks for the value.
    questions: SmallVec<u32, 4>,
    state: State,
}

#[derive(Debug)]
enum State {
    /// The replies so far, each with its index in the key's `questions`.
    Open(Vec<(usize, Answer)>),
    /// The key has its own coordinator.
    Alone,
    /// The key has its result, and the other replicas are being compared with this header.
    Checked(Option<Box<Head>>),
    Over,
}

impl BatchRead {
    /// Gets of 1 to [`KEYS_MAX`] keys, with `ctx` from [`Core::begin_reads`]. An invalid key
    /// fails on its own.
    pub fn new(ctx: OpContext, keys: Vec<Bytes>, callback: Callback<ReadDone>) -> Self {
        debug_assert!((1..=KEYS_MAX).contains(&keys.len()));
        let bucket = ctx.bucket().number;
        let key = |key: Bytes| Key {
            hash: ctx.view.hash(bucket, &key),
            key,
            route: 0,
            questions: SmallVec::new(),
            state: State::Open(Vec::new()),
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
    fn give(&mut self, index: usize, result: Result<ReadDone>, effects: &mut Effects<()>) {
        self.keys[index].state = State::Over;
        self.parts.give(index, result, effects);
    }

    /// Creates the coordinator of one key.
    fn read(&self, index: usize) -> Result<ReadOperation> {
        let Key { key, hash, .. } = &self.keys[index];
        ReadOperation::new(self.ctx.of_key(index, key.clone(), *hash), false)
    }

    /// Starts a separate get of a key that is in no shared message.
    fn begin(&mut self, core: &mut Core, now: Now, index: usize, effects: &mut Effects<()>) {
        match self.read(index) {
            Ok(read) => {
                self.keys[index].state = State::Alone;
                self.parts.put(index, read);
                self.parts
                    .call(index, effects, |part| part.start(core, now));
            }
            Err(error) => self.give(index, Err(error), effects),
        }
    }

    /// Hands an open key to its own coordinator, and replays its replies so far.
    fn detach(&mut self, core: &mut Core, now: Now, index: usize, effects: &mut Effects<()>) {
        let State::Open(answers) = &mut self.keys[index].state else {
            return;
        };
        let answers = std::mem::take(answers);
        let read = match self.read(index) {
            Ok(read) => read,
            Err(error) => return self.give(index, Err(error), effects),
        };
        let key = &mut self.keys[index];
        key.state = State::Alone;
        let asked = key.questions.iter().map(|number| {
            let question = &self.questions[*number as usize];
            (question.node, question.since_ms)
        });
        let read = read.resume_from_batch(core, now, &self.routes[key.route].order, asked);
        self.parts.put(index, read);
        self.parts.call(index, effects, |_| Effects::new());
        for (nth, answer) in answers {
            let from = self.origin(index, nth);
            self.parts.call(index, effects, |part| {
                part.handle_response(core, now, from, None, Ok(answer))
            });
        }
    }

    /// A key's `nth` shared message, as the key's own coordinator identifies it.
    fn origin(&self, index: usize, nth: usize) -> (NodeId, Attempt) {
        let number = self.keys[index].questions[nth];
        let node = self.questions[number as usize].node;
        (node, ReadOperation::asked_attempt(nth))
    }

    /// Handles one key's share of a response.
    fn take(
        &mut self,
        core: &mut Core,
        now: Now,
        position: (usize, usize),
        epoch: Option<u64>,
        response: Response,
        effects: &mut Effects<()>,
    ) {
        let (index, nth) = position;
        // Read again rather than fetch: a read is hedged and can fail over to another replica.
        let needs_value = response
            .as_ref()
            .is_ok_and(|answer| nth == 0 && lacks_value(answer, core.judged_ms(now)));
        let key = &mut self.keys[index];
        if let (State::Open(earlier), Ok(answer), false) = (&mut key.state, &response, needs_value)
        {
            let lacks_some = earlier.len() + 1 < key.questions.len();
            let is_shown = matches!(
                answer,
                Answer::Found(_) | Answer::FoundHead(_) | Answer::Absent(_)
            );
            if lacks_some && is_shown {
                earlier.extend(response.ok().map(|answer| (nth, answer)));
                return;
            }
            let all = earlier.iter().map(|(nth, answer)| (*nth, answer));
            let all = all.chain([(nth, answer)]);
            if !lacks_some && agree(core, self.ctx.bucket().number, &key.key, all) {
                let first = match earlier.iter().position(|(nth, _)| *nth == 0) {
                    Some(first) => Some(earlier.swap_remove(first).1),
                    None => response.ok(),
                };
                return self.show(core, now, index, first, effects);
            }
        }
        self.detach(core, now, index, effects);
        if let State::Alone = self.keys[index].state {
            let from = self.origin(index, nth);
            self.parts.call(index, effects, |part| {
                if needs_value {
                    part.ask_again_for_value(core, now, from)
                } else {
                    part.handle_response(core, now, from, epoch, response)
                }
            });
        }
    }

    /// Reports the result on which a key's replicas agree.
    fn show(
        &mut self,
        core: &mut Core,
        now: Now,
        index: usize,
        answer: Option<Answer>,
        effects: &mut Effects<()>,
    ) {
        let (head, value) = match answer {
            Some(Answer::Found(record)) => (Some(record.head), Some(record.value)),
            _ => (None, None),
        };
        if let Some(head) = &head {
            let Key { key, hash, .. } = &self.keys[index];
            let key_id = self.ctx.hasher().id_at(*hash, key);
            core.clock.observe(key_id, head.version.stamp, now);
        }
        let live = head.is_some_and(|head| head.is_live(core.judged_ms(now)));
        let value = value.filter(|_| live);
        self.give(
            index,
            Ok(ReadDone {
                head,
                value,
                live,
                length: None,
            }),
            effects,
        );
        if self.is_checked {
            self.keys[index].state = State::Checked(head.map(Box::new));
        }
    }

    /// Compares another replica's header with a key's result, and starts read repair if they
    /// differ.
    fn compare(
        &mut self,
        core: &mut Core,
        now: Now,
        index: usize,
        response: Response,
        effects: &mut Effects<()>,
    ) {
        let State::Checked(shown) = &self.keys[index].state else {
            return;
        };
        let differs = match response {
            Ok(Answer::FoundHead(head)) => shown.as_deref() != Some(&head),
            Ok(Answer::Absent(_)) => shown.is_some(),
            Ok(_) | Err(_) => false,
        };
        if differs && let Ok(read) = self.read(index) {
            self.keys[index].state = State::Over;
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

/// Whether the first reply is a valid record and the others have its header, or no reply has a
/// record.
fn agree<'a>(
    core: &Core,
    bucket: u32,
    key: &[u8],
    mut answers: impl Iterator<Item = (usize, &'a Answer)> + Clone,
) -> bool {
    let head = match answers.clone().find(|(nth, _)| *nth == 0) {
        Some((_, Answer::Found(record))) if record.verify(bucket, key).is_ok() => {
            Some(&record.head)
        }
        Some((_, Answer::Absent(_))) => None,
        _ => return false,
    };
    answers.all(|(nth, answer)| match answer {
        _ if nth == 0 => true,
        Answer::Found(Record { head: other, .. }) | Answer::FoundHead(other) => {
            head == Some(other) || fault!(core, HeadsNotCompared)
        }
        Answer::Absent(_) => head.is_none() || fault!(core, HeadsNotCompared),
        _ => false,
    })
}

/// Whether a reply omits a live value because of its size.
fn lacks_value(answer: &Answer, now_ms: u64) -> bool {
    matches!(answer, Answer::FoundHead(head) if head.is_live(now_ms))
}

/// Whether the values are too large to gain from a shared message.
fn are_long(answers: &[Answer], now_ms: u64) -> bool {
    let bytes = |answer: &Answer| match answer {
        Answer::Found(record) => record.value.len(),
        _ if lacks_value(answer, now_ms) => ask::VALUE_BYTES_MAX,
        _ => 0,
    };
    answers.iter().map(bytes).sum::<usize>() > answers.len() * MEAN_BYTES_MAX
}

impl Coordinator for BatchRead {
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
        let is_sampled = self.ctx.level == Level::One && core.samples(&self.ctx.op);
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
                Purpose::Check => self.compare(core, now, key.0, response, &mut effects),
                _ => self.take(core, now, key, epoch, response, &mut effects),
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
                ..ReadOperation::asked_attempt(*nth)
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

    fn cancel(&mut self) -> Vec<(NodeId, Attempt)> {
        let mut questions = self.give_up(|_| true);
        questions.extend(self.parts.cancel());
        questions
    }
}

impl Parts for BatchRead {
    /// A shared message is cancelled with the last of its keys.
    fn cancel_part(&mut self, index: usize) -> Effects<()> {
        if !self.parts.is_open(index) {
            return Effects::new();
        }
        self.keys[index].state = State::Over;
        let mut effects = self.parts.cancel_part(index);
        for number in &self.keys[index].questions {
            let question = &mut self.questions[*number as usize];
            let is_over = |(key, _): &(usize, usize)| matches!(self.keys[*key].state, State::Over);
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
