//! Confirms that this node's configured address leads to it. Until then the node is not ready, so
//! that a rolling change to a wrong address stops at the first node.

use super::duplicate;
use crate::clock;
use crate::state::State;
use annulet_protocol::message::Heartbeat;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// Whether a heartbeat has arrived through the configured address since this process started.
#[derive(Debug, Default)]
pub(crate) struct Reachable(AtomicBool);

impl Reachable {
    pub(crate) fn is_confirmed(&self) -> bool {
        self.0.load(Ordering::Acquire)
    }

    /// Handles a peer's request, which names the address that it was sent to. A former address may
    /// lead to this node too.
    pub(crate) fn handle_heartbeat(&self, state: &State, theirs: &Heartbeat) {
        if theirs.peer_address.as_deref() == Some(state.membership.address()) {
            self.confirm();
        }
    }

    fn confirm(&self) {
        self.0.store(true, Ordering::Release);
    }
}

/// Dials the configured address, so that readiness does not wait for the peers' next heartbeats.
pub(super) async fn run(state: &State) {
    let reachable = &state.peers.reachable;
    let address = state.membership.address();
    // Only a peer can confirm a changed address, because it may work on this machine alone.
    let registered = state.view().member(state.node).cloned();
    let has_moved = registered.is_some_and(|own| own.address != address);
    let mut has_warned = false;
    while !reachable.is_confirmed() {
        // A single node has no peer to ask, and may be unable to dial itself through NAT.
        let is_alone = state.view().members.ids() == [state.node];
        if is_alone || !has_moved && duplicate::check_at(state, address).await == Ok(true) {
            return reachable.confirm();
        }
        if clock::since(state.peers.began) >= WARN_AFTER && !has_warned {
            has_warned = true;
            tracing::warn!(
                address,
                "this node is not ready, because no heartbeat has reached it at its address; \
                 check `advertise`, `listen`, its certificate's hosts and name resolution"
            );
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Long enough for a change of address and a round of heartbeats.
const WARN_AFTER: Duration = Duration::from_secs(15);
