//! Stops a process that runs as a node which is already running, such as a clone of its machine.
//!
//! A clone that aged its store or registered its own address would displace the original. So a node
//! first asks its registered address. Until it knows that it can be reached, it neither ages its
//! store nor reports the age.

use super::link::Reuse;
use super::{bare_heartbeat, heartbeat_at};
use crate::metadata::Ended;
use crate::metadata::membership::end;
use crate::pipeline::Failed;
use crate::state::State;
use annulet_protocol::message::Heartbeat;
use annulet_protocol::route::Message;
use annulet_protocol::sync::Mutex;
use std::sync::MutexGuard;
use std::sync::atomic::{AtomicBool, Ordering};

/// What this process knows about its node's address.
#[derive(Debug, Default)]
pub(crate) struct OwnAddress {
    /// Whether a heartbeat for this node has arrived, from itself or from a member.
    is_reached: AtomicBool,
    /// An address that a peer has for this node, and that is not the configured one.
    sought: Mutex<Option<String>>,
}

impl OwnAddress {
    pub(crate) fn is_reached(&self) -> bool {
        self.is_reached.load(Ordering::Acquire)
    }

    pub(crate) fn set_reached(&self) {
        self.is_reached.store(true, Ordering::Release);
    }

    /// Notes where a peer looks for this node. A cluster file overrides the address in the view, so
    /// only peers know the former one.
    pub(super) fn record_sought(&self, state: &State, theirs: &Heartbeat) {
        let sought = theirs.peer_address.as_ref();
        if let Some(sought) = sought.filter(|sought| *sought != state.membership.address()) {
            *self.lock() = Some(sought.clone());
        }
    }

    fn lock(&self) -> MutexGuard<'_, Option<String>> {
        self.sought.lock()
    }
}

/// Asks this node's registered address, and any other that a peer has named since the last check.
///
/// # Errors
/// [`Failed`]: another process answers as this node, so this one is stopping.
pub(crate) async fn check(state: &State) -> Result<(), Failed> {
    let view = state.view();
    if let Some(own) = view.member(state.node) {
        check_at(state, &own.address).await?;
    }
    check_sought(state).await
}

/// Like [`check`], but not at the registered address.
///
/// # Errors
/// As [`check`].
pub(super) async fn check_sought(state: &State) -> Result<(), Failed> {
    let sought = state.peers.own_address.lock().take();
    let view = state.view();
    let registered = view.member(state.node).map(|own| &own.address);
    match sought.filter(|sought| Some(sought) != registered) {
        Some(address) => check_at(state, &address).await.map(drop),
        None => Ok(()),
    }
}

/// Returns whether this process answers at an address.
///
/// # Errors
/// As [`check`].
pub(super) async fn check_at(state: &State, address: &str) -> Result<bool, Failed> {
    let ours = || bare_heartbeat(state, state.node).encode();
    let theirs = heartbeat_at(state, address, Reuse::Brief, ours).await.ok();
    let Some(theirs) = theirs.filter(|theirs| theirs.node == state.node) else {
        return Ok(false);
    };
    if theirs.start == Some(state.start) {
        state.peers.own_address.set_reached();
        return Ok(true);
    }
    let why = "another process runs as this node";
    let address = address.to_owned();
    tracing::error!(address, "{why}");
    end(state, Ended::Duplicate { address }, why);
    Err(Failed)
}
