//! Asks several nodes for the time, before an operation of a client whose clock is in doubt.
//!
//! Every reply carries its node's time, so the question is a read of a header, which nodes of all
//! versions answer. The driver passes the times to the clock, as it does for any reply.

use crate::client::{Core, Now, OpContext};
use crate::error::{Error, ErrorKind};
use crate::{Attempt, Coordinator, Effect, Effects, Response, SendFailure};
use annulet_protocol::bucket::Mode;
use annulet_protocol::ids::NodeId;
use annulet_protocol::level::Level;
use annulet_protocol::message::{Operation, Read};
use annulet_protocol::register::message::ReadRegister;
use annulet_protocol::time::client::Confidence;
use annulet_protocol::view::View;
use annulet_ring::placement::replicas::Nodes;
use bytes::Bytes;
use std::sync::Arc;

/// How long a second node has to answer before the client follows the first, in milliseconds.
const PROMPT_MS: u64 = 250;
/// The least number of nodes that are asked, if the cluster has that many.
const ASKED_MIN: usize = 5;
/// The same after a check that no node answered.
const ASKED_AGAIN_MIN: usize = 64;
/// The key that is read for an operation without one.
const ANY_KEY: Bytes = Bytes::from_static(b"time");

/// Whether an operation may use the client's time.
pub fn is_ready(core: &mut Core, ctx: &OpContext, now: Now) -> bool {
    match core.clock.time.confidence(now) {
        Confidence::Confirmed => true,
        Confidence::OneNode => needs_one_node(ctx) && core.clock.time.has_sample(),
        Confidence::Unchecked => false,
    }
}

/// When an operation that starts to wait now stops waiting for a second node.
pub fn prompt_until_ms(ctx: &OpContext, now: Now) -> u64 {
    now.mono_ms + PROMPT_MS.min(u64::from(ctx.budget_ms(now.mono_ms)) / 2)
}

/// The error of an operation whose deadline passed while the time was in doubt.
pub fn unconfirmed(core: &Core) -> Error {
    let why = if core.clock.time.has_sample() {
        "this machine's clock disagrees with a node's clock, and no other node has confirmed \
         either: synchronise the clocks, and check that a majority of the nodes is reachable"
    } else {
        "no node responded when asked for the time: check that the nodes are running and reachable"
    };
    Error::new(ErrorKind::Unavailable, why)
}

/// One round of questions. It completes once the time is confirmed or the prompt nodes have
/// answered, and takes the other replies in the background.
#[derive(Debug)]
pub struct TimeCheck {
    ctx: OpContext,
    awaited: Nodes,
    /// When it stops waiting. `None`: it has completed.
    until_ms: Option<u64>,
    /// A node's refusal that another round would only repeat, such as of the certificate.
    refusal: Option<Error>,
}

impl TimeCheck {
    /// A check for this operation, which stops waiting at this monotonic time.
    pub fn new(ctx: OpContext, until_ms: u64) -> Self {
        Self {
            ctx,
            awaited: Nodes::new(),
            until_ms: Some(until_ms),
            refusal: None,
        }
    }

    fn question(&self) -> Operation {
        let bucket = self.ctx.bucket().number;
        let key = Some(self.ctx.key.clone()).filter(|key| !key.is_empty());
        let key = key.unwrap_or(ANY_KEY);
        match self.ctx.bucket().mode {
            Mode::Strong => Operation::ReadRegister(ReadRegister {
                bucket,
                key,
                value_bytes_max: Some(0),
                with_log: false,
            }),
            Mode::Lww | Mode::Siblings => Operation::Read(Read {
                head_only: true,
                hinted: true,
                ..Read::new(bucket, key)
            }),
        }
    }

    fn conclude(&mut self, core: &mut Core, now: Now) -> Effects<()> {
        let time = &mut core.clock.time;
        let is_decided = time.confidence(now) == Confidence::Confirmed || self.awaited.is_empty();
        let is_over = |until_ms: &mut u64| is_decided || *until_ms <= now.mono_ms;
        if self.until_ms.take_if(is_over).is_none() {
            return Effects::new();
        }
        time.stop_waiting(now);
        let refusal = self.refusal.take();
        let refusal = refusal.filter(|_| self.awaited.is_empty() && !time.has_sample());
        vec![Effect::Complete(refusal.map_or(Ok(()), Err))]
    }
}

impl Coordinator for TimeCheck {
    type Done = ();

    fn start(&mut self, core: &mut Core, now: Now) -> Effects<()> {
        let time = &mut core.clock.time;
        let was_unanswered = time.confidence(now) == Confidence::OneNode && !time.has_sample();
        let asked = if was_unanswered {
            ASKED_AGAIN_MIN
        } else {
            ASKED_MIN
        };
        let ctx = &self.ctx;
        let replicas = self.ctx.replicas();
        let more = asked.saturating_sub(replicas.count());
        let others = replicas.fallbacks(&ctx.view, ctx.hash, ctx.home.unwrap_or(0), more);
        let others = others.into_iter().filter(|node| !replicas.contains(*node));
        self.awaited = replicas.all().chain(others).collect();
        let ask = |node: &NodeId| ctx.send(*node, Attempt::default(), now, self.question());
        self.awaited.iter().map(ask).map(Effect::Send).collect()
    }

    fn handle_response(
        &mut self,
        core: &mut Core,
        now: Now,
        from: (NodeId, Attempt),
        _: Option<u64>,
        response: Response,
    ) -> Effects<()> {
        let (node, _) = from;
        self.awaited.retain(|awaited| *awaited != node);
        if let Err(SendFailure::Rejected(error, _)) = response
            && !error.is_retryable()
        {
            self.refusal = Some(error);
        }
        self.conclude(core, now)
    }

    fn handle_view(&mut self, _: &mut Core, _: Now, _: &Arc<View>) -> Effects<()> {
        Effects::new()
    }

    fn handle_timer(&mut self, core: &mut Core, now: Now) -> Effects<()> {
        if now.mono_ms >= self.ctx.deadline_ms {
            self.awaited.clear();
        }
        self.conclude(core, now)
    }

    fn next_wake_ms(&self) -> Option<u64> {
        (!self.is_finished()).then(|| self.until_ms.unwrap_or(self.ctx.deadline_ms))
    }

    fn is_finished(&self) -> bool {
        self.until_ms.is_none() && self.awaited.is_empty()
    }

    fn is_idle(&self) -> bool {
        self.awaited.is_empty()
    }

    fn awaits(&self, node: NodeId, _: Attempt) -> bool {
        self.awaited.contains(&node)
    }

    fn cancel(&mut self, _: &mut Core) -> Vec<(NodeId, Attempt)> {
        // The replies still serve the next caller.
        self.until_ms = None;
        Vec::new()
    }
}

/// Whether one node can meet the operation's level.
fn needs_one_node(ctx: &OpContext) -> bool {
    let is_low = matches!(ctx.level, Level::Available | Level::One);
    is_low && ctx.bucket().mode != Mode::Strong || ctx.replicas().count() == 1
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{NOW, Rig, WRITTEN, begin, core};
    use annulet_protocol::time::Sample;
    use annulet_ring::quorum::Side;

    /// Delivers a response from a node whose clock is a minute ahead.
    fn hear(rig: &mut Rig<TimeCheck>, node: u64) {
        let time_ms = rig.now.wall_ms + 60_000;
        let took_ms = 0;
        let time = &mut rig.core.clock.time;
        time.handle_sample(NodeId(node), Sample { time_ms, took_ms }, rig.now);
        rig.answer(node, WRITTEN);
    }

    #[test]
    fn available_write_waits_until_a_node_has_reported_its_time() {
        let mut core = core();
        let ctx = begin(&mut core, Side::Write, Level::Available);
        let mut rig = Rig::new(
            core,
            TimeCheck::new(ctx.clone(), prompt_until_ms(&ctx, NOW)),
        );
        rig.pass(PROMPT_MS);
        assert!(!is_ready(&mut rig.core, &ctx, rig.now));
        hear(&mut rig, 1);
        assert!(is_ready(&mut rig.core, &ctx, rig.now));
    }

    #[test]
    fn only_single_node_levels_proceed_without_a_second_clock() {
        let mut core = core();
        let ctx = begin(&mut core, Side::Write, Level::Quorum);
        let check = TimeCheck::new(ctx.clone(), prompt_until_ms(&ctx, NOW));
        let mut rig = Rig::new(core, check);
        let ready = |rig: &mut Rig<TimeCheck>| {
            let levels = [Level::Available, Level::One, Level::Quorum];
            levels.map(|level| is_ready(&mut rig.core, &ctx.at(level), rig.now))
        };
        hear(&mut rig, 1);
        assert_eq!((ready(&mut rig), &rig.done), ([false; 3], &None));
        rig.pass(PROMPT_MS);
        assert_eq!(rig.done, Some(Ok(())));
        assert_eq!(ready(&mut rig), [true, true, false]);
        assert!(unconfirmed(&rig.core).message().contains("clock"));
        hear(&mut rig, 2);
        assert_eq!(ready(&mut rig), [true; 3]);
    }
}
