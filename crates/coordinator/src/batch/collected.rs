//! A batch under test that completes with all its results, in order.

use super::{Callback, Parts};
use crate::client::{Core, Now};
use crate::error::Result;
use crate::{Attempt, Coordinator, Effect, Effects, Response};
use annulet_protocol::ids::NodeId;
use annulet_protocol::view::View;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};

pub(crate) struct Collected<C, T> {
    pub(crate) batch: C,
    results: Receiver<(usize, Result<T>)>,
}

impl<C, T: Send + 'static> Collected<C, T> {
    pub(crate) fn new(batch: impl FnOnce(Callback<T>) -> C) -> Self {
        let (sender, results) = channel();
        // A test may drop the receiver first.
        let batch = batch(Box::new(move |number, result| {
            _ = sender.send((number, result))
        }));
        Self { batch, results }
    }
}

impl<C, T> Collected<C, T> {
    fn call(&mut self, call: impl FnOnce(&mut C) -> Effects<()>) -> Effects<Vec<Result<T>>> {
        let effects = call(&mut self.batch).into_iter();
        let collect = |()| {
            let mut results: Vec<_> = self.results.try_iter().collect();
            results.sort_by_key(|(number, _)| *number);
            let numbers = results.iter().map(|(number, _)| *number);
            assert!(numbers.eq(0..results.len()), "each part has one result");
            results.into_iter().map(|(_, result)| result).collect()
        };
        let convert = |effect| match effect {
            Effect::Send(send) => Effect::Send(send),
            Effect::Cancel(node, attempt) => Effect::Cancel(node, attempt),
            Effect::NeedView(epoch) => Effect::NeedView(epoch),
            Effect::Complete(done) => Effect::Complete(done.map(collect)),
        };
        effects.map(convert).collect()
    }
}

impl<C: Parts<Done = ()>, T> Parts for Collected<C, T> {
    fn cancel_part(&mut self, core: &mut Core, number: usize) -> Effects<Self::Done> {
        self.call(|batch| batch.cancel_part(core, number))
    }
}

impl<C: Coordinator<Done = ()>, T> Coordinator for Collected<C, T> {
    type Done = Vec<Result<T>>;

    fn start(&mut self, core: &mut Core, now: Now) -> Effects<Self::Done> {
        self.call(|batch| batch.start(core, now))
    }

    fn handle_response(
        &mut self,
        core: &mut Core,
        now: Now,
        from: (NodeId, Attempt),
        epoch: Option<u64>,
        response: Response,
    ) -> Effects<Self::Done> {
        self.call(|batch| batch.handle_response(core, now, from, epoch, response))
    }

    fn handle_arrival(&mut self, now: Now, from: (NodeId, Attempt), bytes: usize) {
        self.batch.handle_arrival(now, from, bytes);
    }

    fn handle_view(&mut self, core: &mut Core, now: Now, view: &Arc<View>) -> Effects<Self::Done> {
        self.call(|batch| batch.handle_view(core, now, view))
    }

    fn handle_timer(&mut self, core: &mut Core, now: Now) -> Effects<Self::Done> {
        self.call(|batch| batch.handle_timer(core, now))
    }

    fn next_wake_ms(&self) -> Option<u64> {
        self.batch.next_wake_ms()
    }

    fn is_finished(&self) -> bool {
        self.batch.is_finished()
    }

    fn is_idle(&self) -> bool {
        self.batch.is_idle()
    }

    fn awaits(&self, node: NodeId, attempt: Attempt) -> bool {
        self.batch.awaits(node, attempt)
    }

    fn on_closing(&mut self, core: &mut Core, now: Now) -> Effects<Self::Done> {
        self.call(|batch| batch.on_closing(core, now))
    }

    fn cancel(&mut self, core: &mut Core) -> Vec<(NodeId, Attempt)> {
        self.batch.cancel(core)
    }
}
