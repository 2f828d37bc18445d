//! Waits for this node's turn to stop. `annulet_ring::rebalance::safe_to_stop` has the rules.

use super::in_store;
use super::safe_to_stop::reply;
use crate::clock;
use crate::peers;
use crate::state::State;
use annulet_protocol::message::StopIntent;
use annulet_protocol::status::StopReply;
use annulet_protocol::sync::Mutex;
use annulet_ring::rebalance::safe_to_stop::{Reason, Turn, reasons_to_wait, to_ask};
use std::sync::{Arc, MutexGuard};
use std::time::{Duration, Instant};

/// An intent ends this long after the last request, in case the node is not stopped after all.
const WAITING_FOR: Duration = Duration::from_secs(10);
const CLAIMED_FOR: Duration = Duration::from_mins(1);

/// This node's announced intent to stop, and when that ends.
#[derive(Debug, Default)]
pub(crate) struct Intent {
    announced: Mutex<Option<(StopIntent, Instant)>>,
    /// Held during a request, so that one does not withdraw another's claim.
    checking: tokio::sync::Mutex<()>,
}

impl Intent {
    pub(crate) fn current(&self) -> Option<StopIntent> {
        let announced = self.lock().filter(|(_, until)| clock::now() < *until);
        announced.map(|(intent, _)| intent)
    }

    fn announce(&self, intent: StopIntent, duration: Duration) {
        *self.lock() = Some((intent, clock::now() + duration));
    }

    fn lock(&self) -> MutexGuard<'_, Option<(StopIntent, Instant)>> {
        self.announced.lock()
    }
}

/// Tries to take the turn. The reply has no reasons if this node has it.
pub(crate) async fn ask(state: &Arc<State>, settle_s: u16) -> StopReply {
    let intent = &state.background.stop_intent;
    let _one_at_a_time = intent.checking.lock().await;
    let turn = Turn {
        own: state.node,
        settle_s,
    };
    if intent.current().is_none() {
        intent.announce(StopIntent::Waiting, WAITING_FOR);
    }
    let mut reasons = check(state, turn).await;
    if reasons.is_empty() {
        intent.announce(StopIntent::Claimed, CLAIMED_FOR);
        reasons = check(state, turn).await;
    }
    if !reasons.is_empty() {
        intent.announce(StopIntent::Waiting, WAITING_FOR);
    }
    reply(state.node, &state.view(), reasons)
}

async fn check(state: &Arc<State>, turn: Turn) -> Vec<Reason> {
    // No quorum depends on a node that does not serve yet.
    if !state.metadata.has_begun() || state.serves_nothing() {
        return Vec::new();
    }
    let asked = in_store(state, move |state| to_ask(&state.view(), turn.own)).await;
    let heartbeats = peers::heartbeats(state, asked.into_iter().flatten().collect()).await;
    let decide = move |state: &State| reasons_to_wait(&state.view(), turn, &heartbeats);
    in_store(state, decide).await.unwrap_or_default()
}
