//! Batches: the operations of many keys, run as one.
//!
//! Each key has its own coordinator, a *part*, which decides exactly as it would alone. The parts
//! share the overhead of an operation: one cell, one timer and one completion. A part receives only
//! the events that concern it. Totals such as the next wake-up are maintained incrementally, so no
//! event has to visit every part.
//!
//! Each result goes to the batch's [`Callback`] as soon as it is known. The batch completes with
//! the last.
//!
//! # Layout
//! - [`read`]: gets that also share their messages
//! - [`write`](mod@write): puts and deletes that also share their messages

#[cfg(test)]
pub(crate) mod collected;
pub mod read;
pub mod write;

use super::client::{Core, Now};
use super::{Attempt, Coordinator, Effect, Effects, Response};
use crate::error::{Error, Result};
use annulet_protocol::ids::NodeId;
use annulet_protocol::view::View;
use std::fmt;
use std::sync::Arc;

/// The most parts in a batch, because [`Attempt::part`] has 16 bits.
pub const PARTS_MAX: usize = 1 << 16;

/// An operation whose parts have callers of their own.
pub trait Parts: Coordinator {
    /// [Cancels](Coordinator::cancel) one part, whose result becomes a cancellation error. Has no
    /// effect on a part that already has its result.
    fn cancel_part(&mut self, core: &mut Core, number: usize) -> Effects<Self::Done>;
}

/// Coordinators of one type, driven as one.
#[derive(Debug)]
pub struct Batch<C: Coordinator> {
    parts: Vec<Part<C>>,
    /// The errors of parts that could not be created, which `start` reports.
    refused: Vec<(usize, Error)>,
    results: Results<C::Done>,
    /// The number of parts without a result.
    open: usize,
    /// The number of parts that await a reply.
    busy: usize,
    /// The number of parts with work left.
    unfinished: usize,
    /// A lower bound on the next wake-up of any part.
    wake_ms: Option<u64>,
    /// The batch has reported its completion.
    completed: bool,
}

#[derive(Debug)]
struct Part<C> {
    /// Dropped when finished, because it may hold large values while other parts run on.
    machine: Option<Box<C>>,
    /// It is unfinished and awaits a reply.
    is_busy: bool,
    is_finished: bool,
    has_result: bool,
    /// The epoch of the view that it is waiting for; 0: none.
    wanted_epoch: u64,
}

impl<C: Coordinator> Part<C> {
    fn next_wake_ms(&self) -> Option<u64> {
        let machine = self.machine.as_ref().filter(|_| !self.is_finished);
        machine.and_then(|machine| machine.next_wake_ms())
    }

    fn is_due(&self, now: Now) -> bool {
        self.next_wake_ms().is_some_and(|ms| ms <= now.mono_ms)
    }
}

/// Receives the result of each part, with the part's number. It is `Sync` because the client's
/// public futures hold one.
pub type Callback<T> = Box<dyn FnMut(usize, Result<T>) + Send + Sync>;

/// The receiver of the results. It is dropped as soon as no more results can come, which is how
/// its owner learns of a cancellation.
struct Results<T>(Option<Callback<T>>);

impl<T> Results<T> {
    fn record(&mut self, number: usize, result: Result<T>) {
        if let Some(callback) = &mut self.0 {
            callback(number, result);
        }
    }
}

impl<T> fmt::Debug for Results<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Results").finish_non_exhaustive()
    }
}

impl<C: Coordinator> Batch<C> {
    /// A batch of 1 to [`PARTS_MAX`] parts. An error becomes the result of its part. Callers box
    /// the coordinators because they are large and are moved several times.
    pub fn new(
        machines: impl ExactSizeIterator<Item = Result<Box<C>>>,
        callback: Callback<C::Done>,
    ) -> Self {
        debug_assert!((1..=PARTS_MAX).contains(&machines.len()));
        let mut batch = Self::vacant(machines.len(), callback);
        for (number, machine) in machines.enumerate() {
            match machine {
                Ok(machine) => {
                    let part = &mut batch.parts[number];
                    part.machine = Some(machine);
                    part.is_finished = false;
                    batch.unfinished += 1;
                }
                Err(error) => batch.refused.push((number, error)),
            }
        }
        batch
    }

    /// A batch of empty parts. Each later gets a [coordinator](Self::put) or a
    /// [result](Self::give).
    pub(super) fn vacant(count: usize, callback: Callback<C::Done>) -> Self {
        let part = |_| Part {
            machine: None,
            is_busy: false,
            is_finished: true,
            has_result: false,
            wanted_epoch: 0,
        };
        Self {
            parts: (0..count).map(part).collect(),
            refused: Vec::new(),
            results: Results(Some(callback)),
            open: count,
            busy: 0,
            unfinished: 0,
            wake_ms: None,
            completed: false,
        }
    }

    /// Installs a coordinator in an empty part. The totals include it after its first
    /// [call](Self::call).
    pub(super) fn put(&mut self, number: usize, machine: C) {
        debug_assert!(self.parts[number].machine.is_none());
        self.parts[number].machine = Some(Box::new(machine));
    }

    /// Reports a part's result directly.
    pub(super) fn give(
        &mut self,
        number: usize,
        result: Result<C::Done>,
        effects: &mut Effects<()>,
    ) {
        self.parts[number].has_result = true;
        self.results.record(number, result);
        self.open -= 1;
        self.complete(effects);
    }

    /// Whether this part exists and has no result yet.
    pub(super) fn is_open(&self, number: usize) -> bool {
        self.parts.get(number).is_some_and(|part| !part.has_result)
    }

    /// Whether every part has its result.
    pub(super) fn has_all(&self) -> bool {
        self.open == 0
    }

    /// Runs a part's timer if it is due.
    pub(super) fn wake(
        &mut self,
        core: &mut Core,
        now: Now,
        number: usize,
        effects: &mut Effects<()>,
    ) {
        if self.parts[number].is_due(now) {
            self.call(number, effects, |part| part.handle_timer(core, now));
        }
    }

    /// Completes the batch once every part has its result.
    fn complete(&mut self, effects: &mut Effects<()>) {
        if self.has_all() && !std::mem::replace(&mut self.completed, true) {
            self.results.0 = None;
            effects.push(Effect::Complete(Ok(())));
        }
    }

    /// Calls a part, forwards its effects and updates the totals.
    pub(super) fn call(
        &mut self,
        number: usize,
        effects: &mut Effects<()>,
        call: impl FnOnce(&mut C) -> Effects<C::Done>,
    ) {
        let Some(part) = self.parts.get_mut(number) else {
            return;
        };
        let Some(machine) = &mut part.machine else {
            return;
        };
        for effect in call(machine) {
            match effect {
                Effect::Send(mut send) => {
                    send.attempt = of_part(send.attempt, number);
                    effects.push(Effect::Send(send));
                }
                Effect::Cancel(node, attempt) => {
                    effects.push(Effect::Cancel(node, of_part(attempt, number)));
                }
                Effect::NeedView(epoch) => {
                    part.wanted_epoch = part.wanted_epoch.max(epoch);
                    effects.push(Effect::NeedView(epoch));
                }
                Effect::Complete(result) => {
                    part.has_result = true;
                    self.results.record(number, result);
                    self.open -= 1;
                }
            }
        }
        let is_finished = machine.is_finished();
        let is_idle = machine.is_idle();
        let wake_ms = machine.next_wake_ms().filter(|_| !is_finished);
        if is_finished && is_idle {
            part.machine = None;
        }
        let is_busy = !is_finished && !is_idle;
        self.busy += usize::from(is_busy);
        self.busy -= usize::from(std::mem::replace(&mut part.is_busy, is_busy));
        self.unfinished += usize::from(std::mem::replace(&mut part.is_finished, is_finished));
        self.unfinished -= usize::from(is_finished);
        self.wake_ms = self.wake_ms.into_iter().chain(wake_ms).min();
        if self.unfinished == 0 {
            self.wake_ms = None;
        }
        self.complete(effects);
    }

    /// Calls each part that satisfies `concerns`.
    fn call_each(
        &mut self,
        concerns: impl Fn(&Part<C>) -> bool,
        mut call: impl FnMut(&mut C) -> Effects<C::Done>,
    ) -> Effects<()> {
        let mut effects = Effects::new();
        for number in 0..self.parts.len() {
            if concerns(&self.parts[number]) {
                self.call(number, &mut effects, &mut call);
            }
        }
        effects
    }
}

fn of_part(attempt: Attempt, number: usize) -> Attempt {
    Attempt {
        // `number` is below `PARTS_MAX`.
        part: number as u16,
        ..attempt
    }
}

/// Splits an attempt into the part's number and the part's own attempt.
fn own(attempt: Attempt) -> (usize, Attempt) {
    let number = usize::from(attempt.part);
    (number, Attempt { part: 0, ..attempt })
}

impl<C: Coordinator> Coordinator for Batch<C> {
    type Done = ();

    fn start(&mut self, core: &mut Core, now: Now) -> Effects<Self::Done> {
        let mut effects = self.call_each(|_| true, |part| part.start(core, now));
        for (number, error) in std::mem::take(&mut self.refused) {
            self.give(number, Err(error), &mut effects);
        }
        effects
    }

    fn handle_response(
        &mut self,
        core: &mut Core,
        now: Now,
        from: (NodeId, Attempt),
        epoch: Option<u64>,
        response: Response,
    ) -> Effects<Self::Done> {
        let (node, attempt) = from;
        let mut effects = Effects::new();
        let (number, attempt) = own(attempt);
        self.call(number, &mut effects, |part| {
            part.handle_response(core, now, (node, attempt), epoch, response)
        });
        effects
    }

    fn handle_arrival(&mut self, now: Now, from: (NodeId, Attempt), bytes: usize) {
        let (node, attempt) = from;
        let (number, attempt) = own(attempt);
        let part = self.parts.get_mut(number);
        if let Some(machine) = part.and_then(|part| part.machine.as_mut()) {
            machine.handle_arrival(now, (node, attempt), bytes);
        }
    }

    /// Only the parts that requested a view receive it.
    fn handle_view(&mut self, core: &mut Core, now: Now, view: &Arc<View>) -> Effects<Self::Done> {
        let mut effects = Effects::new();
        for number in 0..self.parts.len() {
            let wanted_epoch = self.parts[number].wanted_epoch;
            if wanted_epoch == 0 {
                continue;
            }
            if wanted_epoch <= view.ordinal() {
                self.parts[number].wanted_epoch = 0;
            }
            self.call(number, &mut effects, |part| {
                part.handle_view(core, now, view)
            });
        }
        effects
    }

    fn handle_timer(&mut self, core: &mut Core, now: Now) -> Effects<Self::Done> {
        // The enclosing coordinator's timers also arrive here.
        if self.wake_ms.is_none_or(|wake_ms| now.mono_ms < wake_ms) {
            return Effects::new();
        }
        let due = |part: &Part<C>| part.is_due(now);
        let effects = self.call_each(due, |part| part.handle_timer(core, now));
        // Replace the lower bound with the exact time.
        self.wake_ms = self.parts.iter().filter_map(Part::next_wake_ms).min();
        effects
    }

    fn next_wake_ms(&self) -> Option<u64> {
        self.wake_ms
    }

    fn is_finished(&self) -> bool {
        self.unfinished == 0
    }

    fn is_idle(&self) -> bool {
        self.busy == 0
    }

    fn awaits(&self, node: NodeId, attempt: Attempt) -> bool {
        let (number, attempt) = own(attempt);
        let part = self.parts.get(number);
        let machine = part.and_then(|part| part.machine.as_ref());
        machine.is_some_and(|machine| machine.awaits(node, attempt))
    }

    /// Notifies only the parts that already have their result.
    fn on_closing(&mut self, core: &mut Core, now: Now) -> Effects<Self::Done> {
        let is_behind = |part: &Part<C>| part.has_result && !part.is_finished;
        self.call_each(is_behind, |part| part.on_closing(core, now))
    }

    fn cancel(&mut self, core: &mut Core) -> Vec<(NodeId, Attempt)> {
        let mut questions = Vec::new();
        let mut none = Effects::new();
        for number in 0..self.parts.len() {
            self.call(number, &mut none, |part| {
                let own = part.cancel(core).into_iter();
                questions.extend(own.map(|(node, attempt)| (node, of_part(attempt, number))));
                Effects::new()
            });
        }
        self.wake_ms = None;
        // Drop the receiver now: messages in flight may keep the batch alive for a long time.
        self.results.0 = None;
        questions
    }
}

impl<C: Coordinator> Parts for Batch<C> {
    fn cancel_part(&mut self, core: &mut Core, number: usize) -> Effects<Self::Done> {
        let mut effects = Effects::new();
        if self.is_open(number) {
            let cancel = |(node, attempt)| Effect::Cancel(node, attempt);
            self.call(number, &mut effects, |part| {
                part.cancel(core).into_iter().map(cancel).collect()
            });
            self.give(number, Err(Error::given_up()), &mut effects);
        }
        effects
    }
}

#[cfg(test)]
mod tests;
