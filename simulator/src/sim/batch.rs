//! A get that goes together with gets of other keys. Its own result is judged as that of any get;
//! the others ask, repair and fail beside it.

use super::client::Machine;
use super::workload::Errand;
use super::world::{World, key_bytes};
use annulet_coordinator::Error;
use annulet_coordinator::batch::read::BatchRead;
use annulet_coordinator::client::{Core, Now, OpContext};
use annulet_coordinator::read::ReadDone;
use annulet_coordinator::{Attempt, Coordinator, Effect, Effects, Response};
use annulet_protocol::ids::NodeId;
use annulet_protocol::view::View;
use rand::Rng;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};

/// See the module.
#[derive(Debug)]
pub(crate) struct Gathered {
    gather: BatchRead,
    told: Receiver<Result<ReadDone, Error>>,
}

impl World {
    /// The get of an errand, among up to five others. `alone`: how it would begin by itself.
    pub(crate) fn make_gathered(
        &mut self,
        client: usize,
        errand: &Errand,
        alone: &OpContext,
    ) -> Result<Machine, Error> {
        let count = self.rng.random_range(1..=6);
        let own = self.rng.random_range(0..count);
        let key = |place| match place == own {
            true => errand.key,
            false => self.rng.random_range(0..self.scenario.keys),
        };
        let keys = (0..count).map(key).map(key_bytes).collect();
        let (now, forgets) = (self.client_now(client), self.rng.random_bool(0.5));
        let core = &mut self.clients[client].core;
        // Else one long value would end all gathering in so short a run.
        core.apart.retain(|_| !forgets);
        let of = (errand.bucket.name.as_str(), count);
        let start = core.begin_reads(now, of, Some(alone.level), errand.timeout_ms)?;
        let (tell, told) = channel();
        let gather = BatchRead::new(start, keys).telling(Box::new(move |place, result| {
            if place == own {
                tell.send(result).expect("it is there to be told");
            }
        }));
        Ok(Machine::Gathered(Gathered { gather, told }))
    }
}

impl Gathered {
    /// What all want done, and the result of the one.
    fn own<T>(&self, effects: Effects<T>) -> Effects<ReadDone> {
        let others = effects.into_iter().filter_map(|effect| match effect {
            Effect::Send(send) => Some(Effect::Send(send)),
            Effect::Cancel(node, attempt) => Some(Effect::Cancel(node, attempt)),
            Effect::NeedView(epoch) => Some(Effect::NeedView(epoch)),
            Effect::Complete(_) => None,
        });
        let results = self.told.try_iter().map(Effect::Complete);
        results.chain(others).collect()
    }
}

impl Coordinator for Gathered {
    type Done = ReadDone;

    fn start(&mut self, core: &mut Core, now: Now) -> Effects<ReadDone> {
        let effects = self.gather.start(core, now);
        self.own(effects)
    }

    fn handle_response(
        &mut self,
        core: &mut Core,
        now: Now,
        from: (NodeId, Attempt),
        epoch: Option<u64>,
        response: Response,
    ) -> Effects<ReadDone> {
        let gather = &mut self.gather;
        let effects = gather.handle_response(core, now, from, epoch, response);
        self.own(effects)
    }

    fn handle_view(&mut self, core: &mut Core, now: Now, view: &Arc<View>) -> Effects<ReadDone> {
        let effects = self.gather.handle_view(core, now, view);
        self.own(effects)
    }

    fn handle_timer(&mut self, core: &mut Core, now: Now) -> Effects<ReadDone> {
        let effects = self.gather.handle_timer(core, now);
        self.own(effects)
    }

    fn next_wake_ms(&self) -> Option<u64> {
        self.gather.next_wake_ms()
    }

    fn is_finished(&self) -> bool {
        self.gather.is_finished()
    }

    fn is_idle(&self) -> bool {
        self.gather.is_idle()
    }

    fn awaits(&self, node: NodeId, attempt: Attempt) -> bool {
        self.gather.awaits(node, attempt)
    }

    fn cancel(&mut self) -> Vec<(NodeId, Attempt)> {
        self.gather.cancel()
    }
}
