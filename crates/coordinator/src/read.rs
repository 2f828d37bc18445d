//! Get and exists, with read repair, for `lww` and `siblings` buckets.
//!
//! A read asks as many of the best-ranked replicas as its level requires, plus one more for each
//! that fails or is slow. The newest response wins. If the responses differ, the newest record is
//! written back to the stale replicas. The read returns only when enough replicas hold that record
//! for every later read at the same level to see it. This makes quorum reads monotonic, so read
//! repair is required for correctness and is not just an optimisation.
//!
//! A replica that has a higher version by then, and has never stored the record, does not count.
//! The read starts again, because a write that no majority has stored may get a new timestamp.
//!
//! A read at level `one` returns at once, and a sample of such reads checks the other replicas in
//! the background. The same applies at level `available`, where the read may also have asked
//! fallback nodes.
//!
//! In an evicting bucket, a read whose quorum needs a [recovering](recovery) replica is a miss.
//!
//! A read-only client has the stale replicas [`pull`] the record instead.
//!
//! | phase | outstanding requests |
//! |---|---|
//! | ask | reads at the replicas |
//! | fetch | a full read at a replica that returned the newest record header |
//! | repair | writes of the newest record to replicas that lack it; continues after the result |

mod ask;
mod batched;
mod lww;
pub mod pull;
mod recovery;
pub mod replies;

use super::attempts::{FallbackList, Plan, ReplicaState, Replicas};
use super::client::{Core, Now, OpContext};
use super::policy::admission::Class;
use super::{Attempt, Effect, Effects, Response};
use crate::error::{Error, ErrorKind, Result};
use crate::steps::Steps;
use annulet_protocol::ids::NodeId;
use annulet_protocol::level::Level;
use annulet_protocol::message::{Answer, Operation, Read, WasStored};
use annulet_protocol::record::Head;
use annulet_protocol::session::Known;
use annulet_ring::placement::replicas::Nodes;
use annulet_ring::quorum::{Quorum, Side};
pub(super) use ask::DIGEST_BYTES;
use bytes::Bytes;
pub use lww::LwwReplies;
use replies::{Replies, ReplyContext};

/// The result of a successful read in an `lww` bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadDone {
    /// The newest record header seen, even of a tombstone or an expired value.
    pub head: Option<Head>,
    /// The value, if it is live and was requested.
    pub value: Option<Bytes>,
    /// Whether the key has a value that is not expired.
    pub live: bool,
    /// See [`OpContext::wants_length`]. `None` if no replica with the newest version reported it.
    pub length: Option<u32>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Ask,
    Fetch,
    Repair,
    Over,
}

/// One get or exists in a last-write-wins bucket.
pub type ReadOperation = Reading<LwwReplies>;

/// The coordinator of one get or exists, generic over the [`Replies`] of the bucket's mode.
#[derive(Debug)]
pub struct Reading<S> {
    ctx: OpContext,
    head_only: bool,
    phase: Phase,
    /// The key's replicas, including incoming ones during a rebalance.
    owned: Nodes,
    /// Replicas, and at level `available` fallbacks, in the order to ask them.
    order: Nodes,
    fallback_list: FallbackList,
    quorum: Quorum,
    /// The state of each node in the current phase.
    replicas: Replicas,
    seen: S,
    /// Nodes that were asked for the whole record.
    asked_whole: Nodes,
    /// Nodes that are excluded after a corrupt reply or a failed fetch or pull.
    barred: Vec<NodeId>,
    /// Set once the replies have disagreed.
    repair: Option<Box<Repair>>,
    /// The oldest state that the session allows.
    floor: Option<Box<Known>>,
    /// A replica to ask first.
    included: Option<NodeId>,
    /// The quorum's replies were older than `floor`, so all replicas are asked.
    widened: bool,
    /// See [`Reading::without_false_misses`].
    may_miss: bool,
    completed: bool,
}

/// The replicas that read repair sends the newest record to.
#[derive(Debug)]
struct Repair {
    /// Nodes that hold the record.
    holders: Nodes,
    /// Replicas that returned an older record. All are repaired, even after the read has returned.
    stale: Nodes,
    /// The quorum that must hold the record before the read returns.
    hold: Quorum,
    /// Whether the replicas pull it, because the client may not write.
    pulls: bool,
    /// A replica has a higher version, and has never stored the record.
    is_overtaken: bool,
}

impl<S: Replies> Reading<S> {
    /// A get, or an exists if `head_only`.
    ///
    /// # Errors
    /// `InvalidInput` if the level needs more replicas than exist, or the bucket has another mode.
    pub fn new(ctx: OpContext, head_only: bool) -> Result<Self> {
        ctx.expect(S::MODE, "this read")?;
        let replicas = ctx.replicas();
        let quorum = ctx.quorum(Side::Read, &replicas)?;
        let owned: Nodes = replicas.all().collect();
        Ok(Self {
            order: Nodes::new(),
            fallback_list: FallbackList::default(),
            replicas: Replicas::default(),
            owned,
            quorum,
            ctx,
            head_only,
            phase: Phase::Ask,
            seen: S::default(),
            asked_whole: Nodes::new(),
            barred: Vec::new(),
            repair: None,
            floor: None,
            included: None,
            widened: false,
            may_miss: true,
            completed: false,
        })
    }

    /// Requires a result no older than `floor`, asking more replicas if necessary.
    #[must_use]
    pub fn at_least(mut self, floor: Known) -> Self {
        self.seen.must_show(&floor);
        self.floor = Some(Box::new(floor));
        self
    }

    /// Asks this replica first, whatever its rank.
    #[must_use]
    pub fn including(mut self, replica: Option<NodeId>) -> Self {
        self.included = replica;
        self
    }

    /// Starts a phase with these nodes, in this order.
    fn begin(&mut self, core: &Core, now: Now, phase: Phase, nodes: Nodes) {
        self.phase = phase;
        let plan = match phase {
            Phase::Repair => Plan::REPAIR,
            Phase::Ask | Phase::Fetch | Phase::Over => Plan::READ,
        };
        self.replicas.begin(core, now, &self.ctx, plan, nodes);
    }

    /// Handles a reply that is not a refusal.
    fn take(&mut self, core: &Core, now: Now, node: NodeId, answer: Answer) {
        match (self.phase, answer) {
            (Phase::Repair, Answer::Written(written)) => {
                match (&mut self.repair, written.was_stored) {
                    (Some(repair), Some(WasStored::No)) => repair.is_overtaken = true,
                    (Some(repair), _) => repair.holders.push(node),
                    (None, _) => {}
                }
                self.replicas.set(node, ReplicaState::Done);
            }
            (Phase::Ask | Phase::Fetch, answer) => {
                let context = ReplyContext {
                    core,
                    now,
                    ctx: &self.ctx,
                    whole: self.asked_whole.contains(&node) && self.ctx.read_bytes_max.is_none(),
                    fetched: self.phase == Phase::Fetch,
                };
                if let Err(why) = self.seen.take(context, node, answer) {
                    return self.lose(core, now, node, why);
                }
                self.replicas.set(node, ReplicaState::Done);
                if self.phase == Phase::Fetch {
                    self.ask_again(core, now);
                }
            }
            (Phase::Repair | Phase::Over, other) => {
                // Its earlier reply still counts, and other replicas are repaired instead.
                let why = format!(
                    "node {node} sent an unexpected response to a repair: {}",
                    other.name()
                );
                let error = Error::new(ErrorKind::Unavailable, why);
                self.replicas.lose(node, error);
            }
        }
    }

    /// Excludes a replica after a corrupt or unexpected reply.
    fn lose(&mut self, core: &Core, now: Now, node: NodeId, why: String) {
        let error = Error::new(ErrorKind::Unavailable, why);
        self.replicas.lose(node, error);
        self.bar(core, now, node);
    }

    /// Handles a failed request. A replica whose fetch has finally failed is excluded.
    fn failed(&mut self, core: &Core, now: Now, node: NodeId) {
        if self.phase == Phase::Fetch && self.replicas.is(node, |state| state == ReplicaState::Lost)
        {
            self.bar(core, now, node);
        }
    }

    /// Discards a replica's reply, and does not ask it again.
    fn bar(&mut self, core: &Core, now: Now, node: NodeId) {
        self.barred.push(node);
        self.seen.forget(node);
        if self.phase == Phase::Fetch {
            self.ask_again(core, now);
        }
    }

    /// Returns to the ask phase after a fetch, keeping the replies. The fetch may have returned
    /// another record or none, so more replicas may be needed.
    fn ask_again(&mut self, core: &Core, now: Now) {
        self.begin(core, now, Phase::Ask, self.order.clone());
        for node in &self.order {
            let state = match (self.seen.has(*node), self.barred.contains(node)) {
                (true, _) => ReplicaState::Done,
                (false, true) => ReplicaState::Lost,
                // A background check asks each replica only once.
                (false, false) if self.completed => ReplicaState::Lost,
                (false, false) => ReplicaState::Idle,
            };
            self.replicas.set(*node, state);
        }
    }

    /// Decides, once enough replicas have replied, whether to fetch, repair or complete.
    fn evaluate(&mut self, core: &mut Core, now: Now, effects: &mut Effects<S::Done>) {
        let holders = self.seen.holders();
        let agree = holders.len() == self.seen.nodes().len();
        let repairs = !agree && !fault!(core, RepairOff);
        let record = self.seen.is_whole(core);
        let live = self.seen.is_live(core, now);
        let has_ended = self.seen.is_gone() && !live;
        let shown = self.completed || self.head_only || !live;
        if !record && !has_ended && (repairs || !shown) {
            self.cancel_questions(effects);
            let sources = self.seen.sources();
            let mut ranked = self.order.clone();
            ranked.retain(|node| sources.contains(node));
            return self.begin(core, now, Phase::Fetch, ranked);
        }
        self.cancel_questions(effects);
        if self.is_available() || !repairs {
            let sampled = !self.completed
                && self.ctx.level == Level::One
                && core.samples(&self.ctx.op)
                && !fault!(core, RepairOff);
            self.complete(core, now, effects);
            if sampled {
                return self.begin_check(core, now);
            }
        }
        if repairs {
            self.begin_repair(core, now, holders)
        } else {
            self.phase = Phase::Over;
        }
    }

    /// Cancels the read requests in flight.
    fn cancel_questions(&self, effects: &mut Effects<S::Done>) {
        if matches!(self.phase, Phase::Ask | Phase::Fetch) {
            self.replicas.cancel_outstanding(effects);
        }
    }

    /// A read at level `one` has returned; now check that the other replicas agree. Regions that
    /// writes are forwarded to are left out, because they always lag.
    fn begin_check(&mut self, core: &Core, now: Now) {
        let local = self.ctx.local_replicas();
        let replicas = local.unwrap_or_else(|| self.ctx.replicas());
        let all = Quorum::of(Level::All, Side::Read, &replicas, None);
        let (Ok(all), true) = (all, replicas.count() > 1) else {
            self.phase = Phase::Over;
            return;
        };
        self.quorum = all;
        self.head_only = true;
        self.begin(core, now, Phase::Ask, replicas.all().collect());
        for node in self.seen.nodes() {
            self.replicas.set(node, ReplicaState::Done);
        }
    }

    /// Writes the newest record to every stale replica, and to as many others as the repair quorum
    /// needs.
    fn begin_repair(&mut self, core: &Core, now: Now, holders: Nodes) {
        let mut hold = hold(&self.ctx, &self.quorum);
        if fault!(core, RepairOfWrites)
            && let Ok(written) = self.ctx.quorum(Side::Write, &self.ctx.replicas())
        {
            hold = written;
        }
        let owned = |node: &NodeId| self.owned.contains(node);
        let behind = |node: &NodeId| owned(node) && !holders.contains(node);
        let stale: Nodes = self.seen.nodes().into_iter().filter(behind).collect();
        let unseen = self.order.iter().copied();
        let unseen = unseen
            .filter(|node| owned(node) && !self.seen.has(*node) && !self.barred.contains(node));
        self.order = stale.iter().copied().chain(unseen).collect();
        self.begin(core, now, Phase::Repair, self.order.clone());
        self.repair = Some(Box::new(Repair {
            holders,
            stale,
            hold,
            pulls: core.is_read_only(self.ctx.bucket().number),
            is_overtaken: false,
        }));
    }

    /// Whether enough replicas hold the newest record for later reads to see it.
    fn is_held(&self) -> bool {
        let holds = |repair: &Repair| repair.hold.is_met(|node| repair.holders.contains(&node));
        self.repair.as_deref().is_some_and(holds)
    }

    /// Whether a higher version keeps the repairs that were sent from succeeding.
    fn is_overtaken(&self) -> bool {
        self.repair.as_deref().is_some_and(|repair| {
            let may_hold = |node| repair.holders.contains(&node) || self.replicas.is_prompt(node);
            repair.is_overtaken && !repair.hold.is_met(may_hold)
        })
    }

    /// Whether the repair of a stale replica is still pending.
    fn is_repairing(&self) -> bool {
        let open = |state| !matches!(state, ReplicaState::Done | ReplicaState::Lost);
        let mut stale = self.repair.iter().flat_map(|repair| &repair.stale);
        stale.any(|node| self.replicas.is(*node, open))
    }

    /// Discards all replies, and asks the replicas that are not excluded again.
    fn start_over(&mut self, core: &mut Core, now: Now, effects: &mut Effects<S::Done>) {
        self.seen = S::default();
        if let Some(floor) = &self.floor {
            self.seen.must_show(floor);
        }
        self.widened = false;
        self.asked_whole.clear();
        self.repair = None;
        self.fallback_list = FallbackList::default();
        self.owned = self.ctx.replicas().all().collect();
        self.ask_first(core, now, effects);
    }

    fn ask_first(&mut self, core: &mut Core, now: Now, effects: &mut Effects<S::Done>) {
        self.begin(core, now, Phase::Ask, self.owned.clone());
        self.replicas.rank(core, now, &self.ctx, &self.quorum);
        self.replicas.prefer(self.included);
        self.order = self.replicas.nodes().collect();
        for node in &self.barred {
            self.replicas.set(*node, ReplicaState::Lost);
        }
        self.send_wanted(now, effects);
        if let Some((node, attempt)) = self.replicas.probe(core, now) {
            let read = Read {
                head_only: true,
                ..Read::new(self.ctx.bucket().number, self.ctx.key.clone())
            };
            self.push(node, attempt, Operation::Read(read), now, effects);
        }
    }

    fn send_wanted(&mut self, now: Now, effects: &mut Effects<S::Done>) {
        while let Some(node) = self.replicas.next(|node| self.wants(node)) {
            self.send(node, now, effects);
        }
    }

    fn send(&mut self, node: NodeId, now: Now, effects: &mut Effects<S::Done>) {
        let operation = match self.phase {
            Phase::Repair => self.repair_of(node),
            Phase::Ask | Phase::Fetch | Phase::Over => Operation::Read(self.question(node)),
        };
        let attempt = self.replicas.sent(node, now.mono_ms);
        self.push(node, attempt, operation, now, effects);
    }

    fn push(
        &self,
        node: NodeId,
        attempt: Attempt,
        operation: Operation,
        now: Now,
        effects: &mut Effects<S::Done>,
    ) {
        let send = self.ctx.send(node, attempt, now, operation);
        effects.push(Effect::Send(send));
    }

    fn complete(&mut self, core: &mut Core, now: Now, effects: &mut Effects<S::Done>) {
        if self.completed {
            return;
        }
        self.completed = true;
        self.replicas.complete();
        let done = self.seen.done(core, now, &self.ctx, !self.head_only);
        effects.push(Effect::Complete(Ok(done)));
    }

    /// Whether the phase cannot finish, because no request is in flight or awaiting a retry.
    fn is_stuck(&self) -> bool {
        self.phase != Phase::Over && self.replicas.is_stuck()
    }
}

impl<S: Replies> Steps for Reading<S> {
    type Done = S::Done;

    fn common(&self) -> (&OpContext, &Replicas) {
        (&self.ctx, &self.replicas)
    }

    fn common_mut(&mut self) -> (&mut OpContext, &mut Replicas, &Quorum) {
        (&mut self.ctx, &mut self.replicas, &self.quorum)
    }

    fn is_over(&self) -> bool {
        self.phase == Phase::Over
    }

    fn ask(&mut self, core: &mut Core, now: Now, effects: &mut Effects<S::Done>) -> Result<()> {
        let replicas = self.owned.iter().copied();
        core.admit(now, &self.ctx, Class::Read, &self.quorum, replicas)?;
        self.ask_first(core, now, effects);
        Ok(())
    }

    fn receive(
        &mut self,
        core: &mut Core,
        now: Now,
        node: NodeId,
        response: Response,
        effects: &mut Effects<S::Done>,
    ) {
        match response {
            Ok(Answer::Refused(_)) | Err(_) => self.failed(core, now, node),
            Ok(answer) if self.is_over_limit(core, now, node, &answer) => {
                self.replicas.set(node, ReplicaState::Done);
                self.end(core, Err(Error::over_read_limit()), effects);
            }
            Ok(answer) => self.take(core, now, node, answer),
        }
    }

    /// Moves through the phases as far as the answers allow, and sends what the phase needs.
    fn advance(&mut self, core: &mut Core, now: Now, effects: &mut Effects<S::Done>) {
        loop {
            match self.phase {
                Phase::Ask
                    if self.is_answered() && self.widens() && !fault!(core, SessionIgnored) =>
                {
                    self.widened = true;
                    core.counts.widened += 1;
                }
                Phase::Ask if self.is_answered() && self.is_enough() => {
                    self.evaluate(core, now, effects);
                }
                Phase::Repair
                    if !self.completed && (self.is_held() || fault!(core, RepairNotAwaited)) =>
                {
                    self.complete(core, now, effects);
                }
                Phase::Repair if !self.completed && self.is_overtaken() => {
                    self.start_over(core, now, effects);
                }
                Phase::Repair if self.completed && !self.is_repairing() => self.phase = Phase::Over,
                Phase::Ask | Phase::Fetch | Phase::Repair => {
                    self.extend_fallbacks(core, now);
                    self.send_wanted(now, effects);
                    // A background check proceeds with the replies that it has.
                    let checked = self.completed && self.phase == Phase::Ask;
                    if !(checked && self.is_stuck()) {
                        break;
                    }
                    self.evaluate(core, now, effects);
                }
                Phase::Over => return,
            }
        }
        self.stop_waiting_for_recovery(core, now, effects);
        let is_refused = self.phase == Phase::Ask && !self.completed && self.replicas.is_refused();
        if is_refused || self.is_stuck() && !self.retry_without_source(core, now, effects) {
            let error = self.replicas.failure(match self.phase {
                Phase::Ask if self.widened => NOT_AS_MUCH,
                Phase::Ask => TOO_FEW,
                Phase::Fetch => "no replica returned the newest value",
                Phase::Repair | Phase::Over => "too few replicas acknowledged the read repair",
            });
            self.end(core, Err(self.ctx.advise(error)), effects);
        }
    }

    fn restart(&mut self, core: &mut Core, now: Now, effects: &mut Effects<S::Done>) -> Result<()> {
        if self.completed {
            // Background work is not worth a restart.
            self.stop(core, effects);
            return Ok(());
        }
        self.quorum = self.ctx.quorum(Side::Read, &self.ctx.replicas())?;
        self.cancel_questions(effects);
        self.barred.clear();
        self.start_over(core, now, effects);
        Ok(())
    }

    fn own_wake_ms(&self) -> Option<u64> {
        self.next_silent_ms()
    }

    fn timeout(&mut self) -> Error {
        let what = if self.widened {
            NOT_AS_MUCH_YET
        } else {
            TOO_FEW
        };
        self.ctx.advise(self.replicas.timeout(what))
    }

    fn stop(&mut self, _: &mut Core, effects: &mut Effects<S::Done>) -> bool {
        self.cancel_questions(effects);
        self.phase = Phase::Over;
        !std::mem::replace(&mut self.completed, true)
    }
}

const TOO_FEW: &str = "too few replicas responded to the read";
const NOT_AS_MUCH: &str = "no reachable node has the version that this session has read or written \
                           (if it is permanently lost, delete the key)";
/// As `NOT_AS_MUCH`, but at the deadline.
const NOT_AS_MUCH_YET: &str = "no node returned the version that this session has read or written";

/// The quorum that must hold a read's result, so that it overlaps every later read at the same
/// level. At `quorum` it is a majority, which also survives a rebalance. `one` and `available`
/// promise nothing to later reads.
fn hold(ctx: &OpContext, quorum: &Quorum) -> Quorum {
    match ctx.level {
        Level::Quorum => quorum.clone(),
        Level::One | Level::Available => Quorum::none(),
        Level::All | Level::LocalQuorum | Level::EachQuorum | Level::Explicit { .. } => {
            quorum.blocking()
        }
    }
}

#[cfg(test)]
mod tests;
