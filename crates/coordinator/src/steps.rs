//! The skeleton of an operation that asks the replicas of a key or a range.
//!
//! It turns the driver's events into [`Steps`]: it drops stale replies, follows the view and keeps
//! the deadline. Every failure and cancellation passes through [`Steps::stop`].

use crate::attempts::Replicas;
use crate::client::{Core, Now, OpContext};
use crate::error::{Error, Outcome, Result};
use crate::{Attempt, Coordinator, Effect, Effects, Response};
use annulet_protocol::ids::NodeId;
use annulet_protocol::view::View;
use annulet_ring::quorum::Quorum;
use std::sync::Arc;

/// The part of a [`Coordinator`] that is particular to its operation.
pub trait Steps {
    /// The result of a successful operation.
    type Done;

    /// The state that every operation has.
    fn common(&self) -> (&OpContext, &Replicas);

    /// The same, with the quorum for which a slow replica is worth a hedge.
    fn common_mut(&mut self) -> (&mut OpContext, &mut Replicas, &Quorum);

    /// Whether all work is done, including background work.
    fn is_over(&self) -> bool;

    /// Sends the first messages.
    ///
    /// # Errors
    /// The error with which the operation ends.
    fn ask(&mut self, core: &mut Core, now: Now, effects: &mut Effects<Self::Done>) -> Result<()>;

    /// Takes an awaited response. [`Replicas`] has already handled a refusal or a failure.
    fn receive(
        &mut self,
        core: &mut Core,
        now: Now,
        node: NodeId,
        response: Response,
        effects: &mut Effects<Self::Done>,
    );

    /// Decides what follows from a response or a timer. The operation may already have stopped.
    fn advance(&mut self, core: &mut Core, now: Now, effects: &mut Effects<Self::Done>);

    /// Starts over, because the context has moved to a view with other replicas.
    ///
    /// # Errors
    /// As [`Steps::ask`].
    fn restart(
        &mut self,
        core: &mut Core,
        now: Now,
        effects: &mut Effects<Self::Done>,
    ) -> Result<()>;

    /// The error at the deadline.
    fn timeout(&mut self) -> Error;

    /// Stops all work and cancels the reads in flight. Returns whether there was no result yet.
    fn stop(&mut self, core: &mut Core, effects: &mut Effects<Self::Done>) -> bool;

    /// Stops, because sending more could falsify the outcome, and reports the first result.
    fn end(
        &mut self,
        core: &mut Core,
        result: Result<Self::Done>,
        effects: &mut Effects<Self::Done>,
    ) {
        let result = match self.outcome() {
            Some(outcome) => result.map_err(|error| error.with_outcome(outcome)),
            None => result,
        };
        if self.stop(core, effects) {
            effects.push(Effect::Complete(result));
        }
    }

    /// The outcome of a write that fails now.
    fn outcome(&self) -> Option<Outcome> {
        None
    }

    /// Whether the replies so far count under this view, given that the replicas are the same.
    fn outlasts(&self, _view: &View) -> bool {
        true
    }

    /// When to advance, apart from the replicas' timers and the deadline.
    fn own_wake_ms(&self) -> Option<u64> {
        None
    }

    /// Whether it waits for requests that [`Replicas`] does not track.
    fn has_other_requests(&self) -> bool {
        false
    }

    /// Whether this is one of those.
    fn awaits_other(&self, _from: (NodeId, Attempt)) -> bool {
        false
    }

    /// Takes the response to one of those, and returns any other.
    fn intercept(
        &mut self,
        _core: &mut Core,
        _now: Now,
        _from: (NodeId, Attempt),
        response: Response,
    ) -> Option<Response> {
        Some(response)
    }

    /// See [`Coordinator::on_closing`].
    fn close(&mut self, _core: &mut Core, _now: Now) -> Effects<Self::Done> {
        Effects::new()
    }
}

impl<S: Steps> Coordinator for S {
    type Done = S::Done;

    fn start(&mut self, core: &mut Core, now: Now) -> Effects<S::Done> {
        let mut effects = Effects::new();
        if let Err(error) = self.ask(core, now, &mut effects) {
            self.end(core, Err(error), &mut effects);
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
    ) -> Effects<S::Done> {
        let (node, attempt) = from;
        let mut effects = Effects::new();
        if let Some(response) = self.intercept(core, now, from, response) {
            let (ctx, replicas, _) = self.common_mut();
            if !replicas.expects(node, attempt) {
                return effects;
            }
            effects.extend(replicas.handle_failure(core, now, ctx, (node, epoch), &response));
            self.receive(core, now, node, response, &mut effects);
        }
        self.advance(core, now, &mut effects);
        effects
    }

    fn handle_arrival(&mut self, now: Now, from: (NodeId, Attempt), bytes: usize) {
        let (ctx, replicas, _) = self.common_mut();
        replicas.arrives(now, ctx, from, bytes);
    }

    fn handle_view(&mut self, core: &mut Core, now: Now, view: &Arc<View>) -> Effects<S::Done> {
        let mut effects = Effects::new();
        let (is_over, outlasts) = (self.is_over(), self.outlasts(view));
        let (ctx, replicas, _) = self.common_mut();
        let epoch = ctx.view.ordinal();
        if is_over
            || view.ordinal() <= epoch
            || outlasts && !replicas.want_view(epoch) && ctx.goes_on_under(view, core.home())
        {
            return effects;
        }
        let restarted = if ctx.move_to(view, core.home()) {
            self.restart(core, now, &mut effects)
        } else {
            Err(ctx.bucket_deleted())
        };
        if let Err(error) = restarted {
            self.end(core, Err(error), &mut effects);
        }
        effects
    }

    fn handle_timer(&mut self, core: &mut Core, now: Now) -> Effects<S::Done> {
        let mut effects = Effects::new();
        if self.is_over() {
            return effects;
        }
        let (ctx, replicas, quorum) = self.common_mut();
        if now.mono_ms < ctx.deadline_ms {
            replicas.handle_timer(core, now, quorum);
            self.advance(core, now, &mut effects);
        } else {
            let error = self.timeout();
            self.end(core, Err(error), &mut effects);
        }
        effects
    }

    fn next_wake_ms(&self) -> Option<u64> {
        let (ctx, replicas) = self.common();
        let timers = || {
            replicas
                .next_wake_ms()
                .into_iter()
                .chain(self.own_wake_ms())
        };
        (!self.is_over()).then(|| timers().fold(ctx.deadline_ms, u64::min))
    }

    fn is_finished(&self) -> bool {
        self.is_over()
    }

    fn is_idle(&self) -> bool {
        !self.common().1.any_in_flight() && !self.has_other_requests()
    }

    fn awaits(&self, node: NodeId, attempt: Attempt) -> bool {
        let (_, replicas) = self.common();
        replicas.expects(node, attempt) && !self.is_over()
            || replicas.is_probe(node, attempt)
            || self.awaits_other((node, attempt))
    }

    fn on_closing(&mut self, core: &mut Core, now: Now) -> Effects<S::Done> {
        self.close(core, now)
    }

    fn cancel(&mut self, core: &mut Core) -> Vec<(NodeId, Attempt)> {
        let mut effects = Effects::new();
        self.stop(core, &mut effects);
        let cancelled = |effect| match effect {
            Effect::Cancel(node, attempt) => Some((node, attempt)),
            Effect::Send(_) | Effect::NeedView(_) | Effect::Complete(_) => None,
        };
        effects.into_iter().filter_map(cancelled).collect()
    }
}
