//! Taking turns on a hot key. Only the timing of rounds is decided here, never their results.
//!
//! After a conflict, an operation asks the key's first reachable replica for a turn. If other
//! clients want the key too, it is *hot*, and later operations ask before their first round.
//!
//! Passing a turn on costs a prepare phase. A client that writes the key in a loop therefore keeps
//! its turn for a time slice, and an update keeps it from its read to its write. Between two
//! operations the turn is *parked*, and the earlier one releases it unless the later one takes it.
//! Updates that write nothing, such as attempts to take a held lock, would park unused turns.
//! After one such update, the following ones read without a turn until a write conflicts.
//!
//! Backoff still applies where no replica has a queue, and against clients that do not use it.

use super::{Phase, STOPPED_MS, StrongDone, StrongOperation, hot_key};
use crate::client::{Core, Now};
use crate::{Attempt, ByNode, Effect, Effects, ErrorKind, Response};
use annulet_protocol::ballot::Ballot;
use annulet_protocol::hash::KeyId;
use annulet_protocol::ids::{NodeId, OpId};
use annulet_protocol::key_queue::{POLL_MS, Queue, Queued, TURN_MS_MAX};
use annulet_protocol::message::{Answer, Operation};
use std::collections::BTreeMap;

/// The most keys that a client remembers as hot.
const KEYS_MAX: usize = 1_024;
/// How long a key stays hot after the last sign of another client, in milliseconds.
const HOT_MS: u64 = 2_000;
/// Across regions it stays hot for this many round trips more, because a conflict costs several.
const HOT_ROUND_TRIPS: u64 = 50;
/// How long a node's queue is not used after a failure.
const FAILED_MS: u64 = 1_000;
/// A turn expires after this many milliseconds, plus twice the duration of the client's last one.
const TURN_MS: u64 = 150;
/// Across regions it lasts at least this many round trips: the grant and release, and two phases.
const TURN_ROUND_TRIPS: u64 = 3;
/// The time slices of all waiting clients add up to this, or to 3/8 of the timeout.
const CYCLE_MS: u64 = 750;
const SLICE_MS_MAX: u64 = 20;
/// A key gets no time slices until it has been hot for this long. The writes that were preempted
/// when the crowd arrived must find their outcomes in its log first.
const SLOW_START_MS: u64 = 400;
/// How long a turn stays parked for the next write of a loop, and for the next step of an update.
const LOOP_MS: u64 = 2;
const UPDATE_MS: u64 = 50;
/// An operation stops waiting when this fraction of its timeout is left. A round that the deadline
/// cuts short would waste its turn and have an unknown outcome.
const RESERVE: u64 = 16;

/// One client's hot keys.
#[derive(Debug, Default)]
pub struct HotKeys {
    /// Makes the client use backoff alone, for fault tests.
    pub is_disabled: bool,
    keys: BTreeMap<KeyId, HotKey>,
    avoided_until_ms: ByNode<u64>,
}

#[derive(Debug, Default)]
struct HotKey {
    hot_since_ms: u64,
    hot_until_ms: u64,
    /// When the last operation with a turn ended, and how long that turn had lasted by then.
    ended_ms: u64,
    took_ms: u64,
    /// Whether the last call began as soon as the one before it had ended.
    is_looping: bool,
    /// Whether no write has used the turn that an update's read last parked.
    has_unused_turn: bool,
    /// With the sequence number of the operation that parked it.
    parked: Option<(u64, Turn)>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Turn {
    node: NodeId,
    ticket: OpId,
    granted_ms: u64,
    slice_ms: u64,
    expires_ms: u64,
    /// The highest ballot that this turn and the previous one have used.
    ballot: Ballot,
}

/// One operation's place in the queue. All times are monotonic milliseconds.
#[derive(Clone, Copy, Debug, Default)]
pub(super) enum QueueState {
    #[default]
    Outside,
    Waiting {
        from: (NodeId, Attempt),
        until_ms: u64,
        /// The queue has answered before, so a wait until the deadline means contention.
        has_answered: bool,
    },
    Holding(Turn),
    Parked {
        until_ms: u64,
    },
    Releasing {
        from: (NodeId, Attempt),
    },
}

impl QueueState {
    /// The message that has no answer yet.
    pub(super) fn outstanding(self) -> Option<(NodeId, Attempt)> {
        match self {
            Self::Waiting { from, .. } | Self::Releasing { from } => Some(from),
            Self::Outside | Self::Holding(_) | Self::Parked { .. } => None,
        }
    }

    pub(super) fn next_wake_ms(self) -> Option<u64> {
        match self {
            Self::Waiting { until_ms, .. } | Self::Parked { until_ms } => Some(until_ms),
            Self::Outside | Self::Holding(_) | Self::Releasing { .. } => None,
        }
    }
}

impl HotKeys {
    fn entry(&mut self, key_id: KeyId, now_ms: u64) -> &mut HotKey {
        if self.keys.len() >= KEYS_MAX && !self.keys.contains_key(&key_id) {
            self.keys
                .retain(|_, key| now_ms < key.hot_until_ms.max(key.ended_ms + UPDATE_MS));
            if self.keys.len() >= KEYS_MAX {
                self.keys.pop_first();
            }
        }
        self.keys.entry(key_id).or_default()
    }

    fn mark_hot(&mut self, key_id: KeyId, now_ms: u64, far_ms: u64) {
        let key = self.entry(key_id, now_ms);
        if key.hot_until_ms <= now_ms {
            key.hot_since_ms = now_ms;
        }
        key.hot_until_ms = now_ms + HOT_MS + HOT_ROUND_TRIPS * far_ms;
    }

    fn avoid(&mut self, node: NodeId, now_ms: u64, for_ms: u64) {
        self.avoided_until_ms
            .retain(|_, until_ms| now_ms < *until_ms);
        self.avoided_until_ms.insert(node, now_ms + for_ms);
    }

    fn turn_ms(&self, key_id: KeyId, far_ms: u64) -> u64 {
        let took_ms = self.keys.get(&key_id).map_or(0, |key| key.took_ms);
        (TURN_MS + (2 * took_ms).max(TURN_ROUND_TRIPS * far_ms)).min(TURN_MS_MAX.into())
    }
}

impl StrongOperation {
    /// Marks the read or the write of an update, which share one turn on a hot key.
    #[must_use]
    pub fn in_update(self) -> Self {
        Self {
            is_update: true,
            ..self
        }
    }

    /// For the writes of a lock, whose lease runs meanwhile: waits for a turn only until this
    /// monotonic time, and only briefly for a silent replica. 0 skips the queue and most backoff.
    #[must_use]
    pub fn queue_until(self, until_ms: u64) -> Self {
        Self {
            queue_until_ms: Some(until_ms),
            ..self
        }
    }

    /// Takes over the turn that the client's previous operation on the key has parked.
    pub(super) fn resume_turn(&mut self, core: &mut Core, now: Now) {
        self.may_queue = !core.hot_keys.is_disabled;
        self.far_ms = core.far_round_trip_ms(&self.quorum, now);
        let key = core.hot_keys.keys.get_mut(&self.ctx.key_id);
        let Some(key) = key.filter(|_| self.is_update || !self.is_read()) else {
            return;
        };
        if self.is_read() && key.has_unused_turn {
            self.is_update = false;
            return;
        }
        if self.is_read() || !self.is_update {
            key.is_looping = now.mono_ms < key.ended_ms + LOOP_MS;
        }
        if let Some((_, turn)) = key.parked.take() {
            key.has_unused_turn = false;
            self.highest = turn.ballot;
            self.queue_state = QueueState::Holding(turn);
        }
    }

    /// The node to ask for a turn, if the operation should wait for one. A write that may have been
    /// accepted does not wait, because the key's log would forget it.
    pub(super) fn queue_node(&self, core: &Core, now: Now) -> Option<NodeId> {
        let hot = &core.hot_keys;
        let now_ms = now.mono_ms;
        let key = hot.keys.get(&self.ctx.key_id);
        let is_hot = key.is_some_and(|key| now_ms < key.hot_until_ms);
        // A read starts again with each turn, so on a slow link it would outlast them all.
        let has_turn = matches!(self.queue_state, QueueState::Holding(turn)
            if now_ms < turn.expires_ms || self.is_read());
        let is_wanted = (is_hot || self.contended_ms.is_some()) && self.tried.is_none();
        if !is_wanted || has_turn || !self.may_queue || now_ms >= self.end_of_wait_ms() {
            return None;
        }
        self.ctx.replicas().all().find(|node| {
            let avoided = hot.avoided_until_ms.get(node);
            !core.peers.is_down(*node) && avoided.is_none_or(|until_ms| *until_ms <= now_ms)
        })
    }

    /// Asks for a turn if the operation should wait for one. Returns whether it does.
    pub(super) fn join_queue(
        &mut self,
        core: &Core,
        now: Now,
        effects: &mut Effects<StrongDone>,
    ) -> bool {
        let node = self.queue_node(core, now);
        node.inspect(|node| self.ask_for_turn(core, now, *node, false, effects))
            .is_some()
    }

    fn ask_for_turn(
        &mut self,
        core: &Core,
        now: Now,
        node: NodeId,
        has_answered: bool,
        effects: &mut Effects<StrongDone>,
    ) {
        self.phase = Phase::Queue;
        self.replicas.restart([]);
        let queue = Queue {
            age_ms: (self.ctx.timeout_ms as u32).saturating_sub(self.ctx.budget_ms(now.mono_ms)),
            turn_ms: core.hot_keys.turn_ms(self.ctx.key_id, self.far_ms) as u32,
            ..self.queue_message(self.ctx.op)
        };
        // A silent node must leave time for a round without a turn.
        let suspect_after_ms = if has_answered {
            POLL_MS + STOPPED_MS
        } else {
            (POLL_MS + STOPPED_MS).min(self.ctx.budget_ms(now.mono_ms).div_ceil(2).into())
        };
        self.queue_state = QueueState::Waiting {
            has_answered,
            from: self.send_queue(node, now, queue, effects),
            until_ms: self.end_of_wait_ms().min(now.mono_ms + suspect_after_ms),
        };
    }

    pub(super) fn handle_queue_response(
        &mut self,
        core: &mut Core,
        now: Now,
        response: &Response,
        effects: &mut Effects<StrongDone>,
    ) {
        let QueueState::Waiting {
            from: (node, _), ..
        } = std::mem::take(&mut self.queue_state)
        else {
            return;
        };
        match response {
            Ok(Answer::Queued(queued)) if queued.granted => self.hold(core, now, node, *queued),
            Ok(Answer::Queued(_)) => {
                core.hot_keys
                    .mark_hot(self.ctx.key_id, now.mono_ms, self.far_ms);
                self.record_contention(now.mono_ms);
                return self.ask_for_turn(core, now, node, true, effects);
            }
            Ok(_) | Err(_) => core.hot_keys.avoid(node, now.mono_ms, FAILED_MS),
        }
        self.begin(core, now, effects);
    }

    pub(super) fn handle_queue_timer(
        &mut self,
        core: &mut Core,
        now: Now,
        effects: &mut Effects<StrongDone>,
    ) {
        match self.queue_state {
            QueueState::Waiting {
                from: (node, _),
                until_ms,
                has_answered,
            } if until_ms <= now.mono_ms => {
                if has_answered && now.mono_ms >= self.last_turn_ms() {
                    return self.fail(super::outcome::contention(), effects);
                }
                self.stop_waiting(effects);
                if self.queue_until_ms.is_none_or(|ms| now.mono_ms < ms) {
                    core.hot_keys.avoid(node, now.mono_ms, FAILED_MS);
                }
                self.begin(core, now, effects);
            }
            QueueState::Parked { until_ms } if until_ms <= now.mono_ms => {
                self.unpark(core, now, effects)
            }
            _ => {}
        }
    }

    pub(super) fn stop_waiting(&mut self, effects: &mut Effects<StrongDone>) {
        if let QueueState::Waiting { from, .. } = self.queue_state {
            effects.push(Effect::Cancel(from.0, from.1));
            self.queue_state = QueueState::Outside;
        }
    }

    /// Parks or releases the turn if these effects complete the operation.
    pub(super) fn end_turn(
        &mut self,
        core: &mut Core,
        now: Now,
        effects: &mut Effects<StrongDone>,
    ) {
        let result = effects.iter().find_map(|effect| match effect {
            Effect::Complete(result) => Some(result.as_ref().map(drop).map_err(|e| e.kind())),
            _ => None,
        });
        let key_id = self.ctx.key_id;
        let now_ms = now.mono_ms;
        let retries = self.is_update && result == Some(Err(ErrorKind::Conflict));
        if retries {
            core.hot_keys.mark_hot(key_id, now_ms, self.far_ms);
            core.hot_keys.entry(key_id, now_ms).has_unused_turn = false;
        }
        let (Some(result), QueueState::Holding(mut turn)) = (result, self.queue_state) else {
            return;
        };
        if let Some(proposal) = self.proposal.as_ref().filter(|_| !self.accepted.is_empty()) {
            turn.ballot = proposal.next;
        }
        let key = core.hot_keys.entry(key_id, now_ms);
        key.ended_ms = now_ms;
        key.took_ms = now_ms.saturating_sub(turn.granted_ms);
        let has_slice = key.took_ms < turn.slice_ms && now_ms >= key.hot_since_ms + SLOW_START_MS;
        let park_ms = match result {
            _ if retries => Some(UPDATE_MS),
            Ok(()) if self.is_read() => self.is_update.then_some(UPDATE_MS),
            Ok(()) if key.is_looping && has_slice => Some(LOOP_MS),
            Ok(()) | Err(_) => None,
        };
        let until_ms = park_ms.map(|ms| now_ms + ms);
        match until_ms.filter(|ms| key.parked.is_none() && *ms < self.ctx.deadline_ms) {
            Some(until_ms) => {
                key.parked = Some((self.ctx.op.sequence, turn));
                key.has_unused_turn |= self.is_read();
                self.queue_state = QueueState::Parked { until_ms };
            }
            None => self.release(turn, now, effects),
        }
    }

    /// Releases the turn that this operation has parked, unless another has taken it.
    pub(super) fn unpark(&mut self, core: &mut Core, now: Now, effects: &mut Effects<StrongDone>) {
        if !matches!(self.queue_state, QueueState::Parked { .. }) {
            return;
        }
        self.queue_state = QueueState::Outside;
        let key = core.hot_keys.keys.get_mut(&self.ctx.key_id);
        let own = self.ctx.op.sequence;
        if let Some((_, turn)) = key.and_then(|key| key.parked.take_if(|(by, _)| *by == own)) {
            self.release(turn, now, effects);
        }
    }

    fn hold(&mut self, core: &mut Core, now: Now, node: NodeId, queued: Queued) {
        let key_id = self.ctx.key_id;
        let now_ms = now.mono_ms;
        let timeout_ms = self.ctx.timeout_ms;
        if queued.rivals > 0 {
            core.hot_keys.mark_hot(key_id, now_ms, self.far_ms);
        }
        core.proposer.begin_turn(&self.slot(), queued.ballot);
        self.waiting = hot_key::Waiting::default();
        self.highest = self.highest.max(queued.ballot);
        let slice_ms = if now_ms + timeout_ms / 2 < self.ctx.deadline_ms {
            CYCLE_MS
                .min(timeout_ms * 3 / 8)
                .div_ceil(u64::from(queued.rivals) + 1)
        } else {
            0
        };
        self.queue_state = QueueState::Holding(Turn {
            node,
            ticket: self.ctx.op,
            granted_ms: now_ms,
            slice_ms: slice_ms.min(SLICE_MS_MAX + TURN_ROUND_TRIPS * self.far_ms),
            expires_ms: now_ms + core.hot_keys.turn_ms(key_id, self.far_ms),
            ballot: queued.ballot,
        });
    }

    fn release(&mut self, turn: Turn, now: Now, effects: &mut Effects<StrongDone>) {
        self.queue_state = QueueState::Outside;
        if now.mono_ms < self.ctx.deadline_ms {
            let queue = Queue {
                release: Some(turn.ballot),
                ..self.queue_message(turn.ticket)
            };
            let from = self.send_queue(turn.node, now, queue, effects);
            self.queue_state = QueueState::Releasing { from };
        }
    }

    fn end_of_wait_ms(&self) -> u64 {
        let own_ms = self.queue_until_ms.unwrap_or(u64::MAX);
        own_ms.min(self.last_turn_ms())
    }

    fn last_turn_ms(&self) -> u64 {
        self.ctx
            .deadline_ms
            .saturating_sub(self.ctx.timeout_ms / RESERVE)
    }

    fn queue_message(&self, ticket: OpId) -> Queue {
        let (bucket, key) = self.slot();
        Queue {
            bucket,
            key,
            ticket,
            age_ms: 0,
            turn_ms: 0,
            release: None,
        }
    }

    fn send_queue(
        &mut self,
        node: NodeId,
        now: Now,
        queue: Queue,
        effects: &mut Effects<StrongDone>,
    ) -> (NodeId, Attempt) {
        let attempt = self.replicas.name();
        let send = self.ctx.send(node, attempt, now, Operation::Queue(queue));
        // Before the result, at which a driver may stop.
        effects.insert(0, Effect::Send(send));
        (node, attempt)
    }
}
