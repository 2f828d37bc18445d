//! Exchanges store incarnations with peers, to detect a lost or rolled-back disk. The rules are in
//! `annulet_replica::metadata::incarnation`.

use crate::clock;
use crate::error::ServerError;
use crate::metadata::membership::end;
use crate::metadata::{self, Ended};
use crate::pipeline::Failed;
use crate::state::State;
use crate::storage::stray;
use annulet_protocol::ids::NodeId;
use annulet_protocol::message::{Heartbeat, StoreMark};
use annulet_protocol::sync::Mutex;
use annulet_protocol::view::View;
use annulet_replica::metadata::incarnation::{self, StoreIncarnations};
use std::path::{Path, PathBuf};
use std::sync::{Arc, MutexGuard};
use std::time::Instant;

/// The store incarnations that this node has durably recorded.
#[derive(Debug)]
pub(crate) struct KnownIncarnations {
    own: NodeId,
    /// This node's data directory.
    directory: PathBuf,
    marks: Mutex<StoreIncarnations>,
    /// Serializes updates, so that only one of two stores of a member is recorded. Holds the time
    /// at which this node's own store last aged.
    turn: tokio::sync::Mutex<Instant>,
}

impl KnownIncarnations {
    pub(crate) fn new(own: NodeId, marks: StoreIncarnations, directory: PathBuf) -> Self {
        Self {
            own,
            directory,
            marks: Mutex::new(marks),
            turn: tokio::sync::Mutex::new(clock::now()),
        }
    }

    /// A member's recorded store incarnation.
    pub(crate) fn of(&self, node: NodeId) -> Option<StoreMark> {
        self.lock().of(node)
    }

    /// Whether this node's store is new. It must then ask its peers before serving, because its
    /// member may have had another store.
    pub(crate) fn is_new(&self) -> bool {
        self.of(self.own).is_none_or(|mark| mark.age == 0)
    }

    fn lock(&self) -> MutexGuard<'_, StoreIncarnations> {
        self.marks.lock()
    }
}

/// Handles the incarnations in a heartbeat. Stops this node if the peer knows a different or newer
/// store for it, and durably records the peer's own store.
///
/// # Errors
/// [`Failed`]: this node is stopping.
pub(crate) async fn hear(state: &Arc<State>, theirs: &Heartbeat) -> Result<(), Failed> {
    // First, because the write below may outlast this node's wait before it starts serving.
    evaluate(state, theirs)?;
    let is_member = state.view().member(theirs.node).is_some() && theirs.node != state.node;
    // Only members are recorded, because arbitrary senders could fill the disk.
    let Some(mark) = theirs.store.filter(|_| is_member) else {
        return Ok(());
    };
    if !state.known.lock().is_news(theirs.node, mark) {
        return Ok(());
    }
    if state.known.of(theirs.node).is_none() {
        return record(state, theirs.node, mark).await;
    }
    // A mere increase in age need not delay the heartbeat for a sync.
    let state = Arc::clone(state);
    let node = theirs.node;
    tokio::spawn(async move { record(&state, node, mark).await });
    Ok(())
}

/// The member that another cluster expects at this address, if this node has bootstrapped a cluster
/// of its own. A node with `bootstrap` does that again after losing its disk. A deliberate new
/// cluster with a surviving old node looks the same, because the cluster id comes from the
/// certificates, so the error covers both cases.
fn sought_instead(view: &View, own: NodeId, theirs: &Heartbeat) -> Option<NodeId> {
    let is_alone = view.members.ids() == [own];
    let has_gone_on = theirs.point().ordinal() > view.ordinal();
    let sought = theirs.known.map(|known| known.node);
    sought.filter(|sought| is_alone && has_gone_on && *sought != own)
}

/// The member that a node of an older cluster expects at this address, if this node has just
/// founded a cluster. All of its `peers` had lost their data, but that
/// node, which is not on the list, had not.
fn sought_by_stranger(view: &View, theirs: &Heartbeat) -> Option<NodeId> {
    let is_stranger = |node: &NodeId| view.member(*node).is_none();
    let is_older = view.ordinal() == 1 && theirs.point().ordinal() > 1;
    let sought = theirs.known.map(|known| known.node);
    sought.filter(|sought| is_older && is_stranger(sought) && is_stranger(&theirs.node))
}

/// Stops this node if the peer knows a different or newer store for it, or expects another member
/// at its address.
fn evaluate(state: &Arc<State>, theirs: &Heartbeat) -> Result<(), Failed> {
    if state.membership.has_peers()
        && let Some(sought) = sought_by_stranger(&state.view(), theirs)
    {
        let why = format!(
            "it founded a new cluster, but node {} of an existing cluster has node {sought} at \
             its address. If its disk was lost, move the data directory away, add the address of \
             a surviving node to `peers`, and start it again. If the existing cluster was \
             abandoned, stop its nodes",
            theirs.node
        );
        return refuse(state, why);
    }
    if let Some(sought) = sought_instead(&state.view(), state.node, theirs) {
        let why = format!(
            "it bootstrapped a new cluster, but an existing cluster has node {sought} at its \
             address. If its disk was lost, move the data directory away, and start this node with \
             `--join ADDRESS --replace {sought}` instead of `--bootstrap`. If the existing cluster \
             was abandoned, stop its node {}",
            theirs.node
        );
        return refuse(state, why);
    }
    let own = state.known.of(state.node);
    let objection = theirs
        .known
        .filter(|known| known.node == state.node)
        .and_then(|known| incarnation::objection(own?, known.mark));
    let Some(why) = objection else { return Ok(()) };
    let view = state.view();
    let by = view.member(theirs.node).map(|member| &member.address);
    let by = by.map_or("ADDRESS", |address| address).to_owned();
    tracing::error!(%why, by, "this node's data was lost or rolled back; it must not serve \
                               requests");
    end(state, Ended::Lost { why, by }, why.to_string());
    Err(Failed)
}

/// Stops a node that has started a second cluster, now and at every later start.
fn refuse(state: &State, why: String) -> Result<(), Failed> {
    let directory = &state.known.directory;
    // First, because the process exits soon after the node has ended.
    if let Err(error) = stray::mark(directory, &why) {
        tracing::error!(%error, "failed to record the refusal; do not start this node again");
    }
    let why = with_remedy(&why, directory);
    tracing::error!(why, "this node must not serve requests");
    end(state, Ended::Refused(why.clone()), why);
    Err(Failed)
}

/// Call it before the port is opened, so that no client meets the second cluster again.
///
/// # Errors
/// [`ServerError::Refused`] if an existing cluster has refused the node of this data directory.
pub(crate) fn check_not_stray(directory: &Path) -> Result<(), ServerError> {
    stray::reason(directory)?.map_or(Ok(()), |why| {
        Err(ServerError::Refused(with_remedy(&why, directory)))
    })
}

fn with_remedy(why: &str, directory: &Path) -> String {
    format!(
        "{why}, delete `{}`, and start this node again",
        directory.join(stray::FILE).display()
    )
}

/// Records a member's store incarnation, unless a concurrent update has superseded it.
async fn record(state: &Arc<State>, node: NodeId, mark: StoreMark) -> Result<(), Failed> {
    let _turn = state.known.turn.lock().await;
    if state.known.lock().is_news(node, mark) {
        metadata::write_change(state, incarnation::note(node, mark)).await?;
        state.known.lock().set(node, mark);
    }
    Ok(())
}

/// Durably increases the age of this node's store, which then no longer counts as new.
///
/// # Errors
/// [`Failed`]: this node is stopping.
pub(crate) async fn age(state: &Arc<State>) -> Result<(), Failed> {
    let mut noted = state.known.turn.lock().await;
    if state.metadata.ended().is_some() {
        // A store that peers rejected must not look newer at the next start.
        return Err(Failed);
    }
    *noted = clock::now();
    let Some(mark) = state.known.of(state.node).map(incarnation::aged) else {
        return Ok(());
    };
    metadata::write_change(state, incarnation::note(state.node, mark)).await?;
    state.known.lock().set(state.node, mark);
    Ok(())
}

/// Ages this node's store, if that is due.
pub(crate) async fn keep_up(state: &Arc<State>) {
    let since_ms = clock::since(*state.known.turn.lock().await).as_millis() as u64;
    let heard = state.peers.lock().len();
    let own = state.known.of(state.node);
    let is_due = own.is_some_and(|own| incarnation::ages(own, heard, since_ms));
    if is_due && state.peers.own_address.is_reached() {
        // A failure stops the node by itself.
        let _ = age(state).await;
    }
}
