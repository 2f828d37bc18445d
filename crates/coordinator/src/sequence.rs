//! An operation in two phases, where the second starts from the result of the first. Examples are a
//! read followed by a write, and assigning a dot followed by replicating the record.

use super::client::{Core, Now};
use super::{Attempt, Coordinator, Effect, Effects, Response};
use crate::error::Result;
use annulet_protocol::ids::NodeId;
use annulet_protocol::view::View;
use std::fmt::Debug;
use std::sync::Arc;

/// The first attempt round of the second phase.
pub(crate) const ROUND: u16 = 1 << 15;

/// Builds the second phase from the result of the first, and the final result from the second.
pub trait Link: Debug {
    /// The first phase.
    type First: Coordinator;
    /// The second phase.
    type Second: Coordinator;
    /// The final result.
    type Done;

    /// Handles the first phase's result. `view` is the newest that arrived during that phase.
    fn join(
        &mut self,
        core: &mut Core,
        now: Now,
        view: Option<&Arc<View>>,
        first: Result<<Self::First as Coordinator>::Done>,
    ) -> Joined<Self>;

    /// Turns the second phase's result into the final result.
    fn end(&mut self, second: Result<<Self::Second as Coordinator>::Done>) -> Result<Self::Done>;
}

/// How a sequence continues after its first phase.
pub enum Joined<L: Link + ?Sized> {
    /// Finish with this result.
    Over(Result<L::Done>),
    /// Continue with the second phase, which has been started.
    Second(L::Second, Effects<<L::Second as Coordinator>::Done>),
    /// Report this result, and run the second phase in the background.
    Both(
        Result<L::Done>,
        L::Second,
        Effects<<L::Second as Coordinator>::Done>,
    ),
}

/// A coordinator that runs the two phases of a [`Link`] in order.
#[derive(Debug)]
pub struct Sequence<L: Link> {
    /// Joins the two phases.
    pub link: L,
    pub(crate) first: L::First,
    pub(crate) second: Option<L::Second>,
    view: Option<Arc<View>>,
    completed: bool,
}

impl<L: Link> Sequence<L> {
    /// A sequence whose first phase has not been started.
    pub fn new(link: L, first: L::First) -> Self {
        Self {
            link,
            first,
            second: None,
            view: None,
            completed: false,
        }
    }

    /// Forwards the first phase's effects, and starts the second when it completes.
    fn after_first(
        &mut self,
        core: &mut Core,
        now: Now,
        effects: Effects<<L::First as Coordinator>::Done>,
    ) -> Effects<L::Done> {
        let mut out = Effects::new();
        for effect in effects {
            match effect {
                Effect::Send(send) => out.push(Effect::Send(send)),
                Effect::Cancel(node, attempt) => out.push(Effect::Cancel(node, attempt)),
                Effect::NeedView(epoch) => out.push(Effect::NeedView(epoch)),
                Effect::Complete(result) => {
                    match self.link.join(core, now, self.view.as_ref(), result) {
                        Joined::Over(result) => self.complete(result, &mut out),
                        Joined::Second(second, effects) => {
                            self.second = Some(second);
                            out.extend(self.after_second(effects));
                        }
                        Joined::Both(result, second, effects) => {
                            self.complete(result, &mut out);
                            self.second = Some(second);
                            out.extend(self.after_second(effects));
                        }
                    }
                }
            }
        }
        out
    }

    /// Forwards the second phase's effects.
    fn after_second(
        &mut self,
        effects: Effects<<L::Second as Coordinator>::Done>,
    ) -> Effects<L::Done> {
        let mut out = Effects::new();
        for effect in effects {
            match effect {
                Effect::Send(send) => out.push(Effect::Send(send)),
                Effect::Cancel(node, attempt) => out.push(Effect::Cancel(node, attempt)),
                Effect::NeedView(epoch) => out.push(Effect::NeedView(epoch)),
                Effect::Complete(result) => {
                    let result = self.link.end(result);
                    self.complete(result, &mut out);
                }
            }
        }
        out
    }

    fn complete(&mut self, result: Result<L::Done>, out: &mut Effects<L::Done>) {
        if !std::mem::replace(&mut self.completed, true) {
            out.push(Effect::Complete(result));
        }
    }
}

impl<L: Link> Coordinator for Sequence<L> {
    type Done = L::Done;

    fn start(&mut self, core: &mut Core, now: Now) -> Effects<L::Done> {
        let effects = self.first.start(core, now);
        self.after_first(core, now, effects)
    }

    fn handle_response(
        &mut self,
        core: &mut Core,
        now: Now,
        from: (NodeId, Attempt),
        epoch: Option<u64>,
        response: Response,
    ) -> Effects<L::Done> {
        match &mut self.second {
            Some(second) if from.1.round >= ROUND => {
                let effects = second.handle_response(core, now, from, epoch, response);
                self.after_second(effects)
            }
            Some(_) | None => {
                let effects = self.first.handle_response(core, now, from, epoch, response);
                self.after_first(core, now, effects)
            }
        }
    }

    fn handle_view(&mut self, core: &mut Core, now: Now, view: &Arc<View>) -> Effects<L::Done> {
        // A lagging node may deliver an older view after a newer one.
        let known = self.view.as_ref().map(|known| known.ordinal());
        if known < Some(view.ordinal()) {
            self.view = Some(Arc::clone(view));
        }
        let effects = self.first.handle_view(core, now, view);
        let mut out = self.after_first(core, now, effects);
        if let Some(second) = &mut self.second {
            let effects = second.handle_view(core, now, view);
            out.extend(self.after_second(effects));
        }
        out
    }

    fn handle_timer(&mut self, core: &mut Core, now: Now) -> Effects<L::Done> {
        let mut out = Effects::new();
        if !self.first.is_finished() {
            let effects = self.first.handle_timer(core, now);
            out.extend(self.after_first(core, now, effects));
        }
        if let Some(second) = self.second.as_mut().filter(|second| !second.is_finished()) {
            let effects = second.handle_timer(core, now);
            out.extend(self.after_second(effects));
        }
        out
    }

    fn next_wake_ms(&self) -> Option<u64> {
        let second = self.second.as_ref().and_then(Coordinator::next_wake_ms);
        [self.first.next_wake_ms(), second]
            .into_iter()
            .flatten()
            .min()
    }

    fn is_finished(&self) -> bool {
        let second = self.second.as_ref().is_none_or(Coordinator::is_finished);
        self.completed && self.first.is_finished() && second
    }

    fn is_idle(&self) -> bool {
        let second = self.second.as_ref().is_none_or(Coordinator::is_idle);
        self.first.is_idle() && second
    }

    fn awaits(&self, node: NodeId, attempt: Attempt) -> bool {
        match &self.second {
            Some(second) if attempt.round >= ROUND => second.awaits(node, attempt),
            Some(_) | None => self.first.awaits(node, attempt),
        }
    }

    fn on_closing(&mut self, core: &mut Core, now: Now) -> Effects<L::Done> {
        let effects = self.first.on_closing(core, now);
        let mut out = self.after_first(core, now, effects);
        if let Some(second) = &mut self.second {
            let effects = second.on_closing(core, now);
            out.extend(self.after_second(effects));
        }
        out
    }

    fn cancel(&mut self, core: &mut Core) -> Vec<(NodeId, Attempt)> {
        self.completed = true;
        let mut questions = self.first.cancel(core);
        if let Some(second) = &mut self.second {
            questions.extend(second.cancel(core));
        }
        questions
    }
}
