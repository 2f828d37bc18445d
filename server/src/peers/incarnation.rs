//! Exchanges store incarnations with peers, to detect a lost or rolled-back disk. The rules are in
//! `annulet_replica::metadata::incarnation`.

use crate::clock;
use crate::metadata::membership::end;
use crate::metadata::{self, Ended};
use crate::pipeline::Failed;
use crate::state::State;
use annulet_protocol::ids::NodeId;
use annulet_protocol::message::{Hello, StoreMark};
use annulet_protocol::view::View;
use annulet_replica::metadata::incarnation::{self, StoreIncarnations};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

/// The store incarnations that this node has durably recorded.
#[derive(Debug)]
pub(crate) struct KnownIncarnations {
    own: NodeId,
    marks: Mutex<StoreIncarnations>,
    /// Held while something is noted: who meets two stores of one member must note one of them.
    turn: tokio::sync::Mutex<Instant>,
}

impl KnownIncarnations {
    pub(crate) fn new(own: NodeId, marks: StoreIncarnations) -> Self {
        Self {
            own,
            marks: Mutex::new(marks),
            turn: tokio::sync::Mutex::new(clock::now()),
        }
    }

    /// The data of a member.
    pub(crate) fn of(&self, node: NodeId) -> Option<StoreMark> {
        self.lock().of(node)
    }

    /// Whether this server has to ask the others before it answers anybody: its data is new, and
    /// its member may have had another.
    pub(crate) fn is_new(&self) -> bool {
        self.of(self.own).is_none_or(|mark| mark.age == 0)
    }

    /// A mark is set or not, so a poisoned lock is still good.
    fn lock(&self) -> MutexGuard<'_, StoreIncarnations> {
        self.marks.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A member speaks: ends this server if that one knows its member by other data, and notes durably
/// which data it has itself.
///
/// # Errors
/// [`Failed`]: this server stops.
pub(crate) async fn hear(state: &Arc<State>, theirs: &Hello) -> Result<(), Failed> {
    // First of all: a note may take longer than a server waits before it answers.
    judge(state, theirs)?;
    let is_member = state.view().member(theirs.node).is_some() && theirs.node != state.node;
    // Only of members: what anybody may say would fill the disk.
    let Some(mark) = theirs.store.filter(|_| is_member) else {
        return Ok(());
    };
    if !state.known.lock().is_news(theirs.node, mark) {
        return Ok(());
    }
    if state.known.of(theirs.node).is_none() {
        return note(state, theirs.node, mark).await;
    }
    // That the same data is a little older is no reason to let a greeting wait for the disk.
    let (state, node) = (Arc::clone(state), theirs.node);
    tokio::spawn(async move { note(&state, node, mark).await });
    Ok(())
}

/// Whom others look for here, where this server has begun a cluster of its own: who was told to
/// begin theirs, and has lost its data since, begins another one beside it. Where a cluster was
/// begun anew on purpose, and a server of the old one is still there, it looks the same: the id is
/// that of the certificates. So the operator is told of both.
fn sought_instead(view: &View, own: NodeId, theirs: &Hello) -> Option<NodeId> {
    let is_alone = view.members.ids() == [own];
    let has_gone_on = theirs.point().ordinal() > view.ordinal();
    let sought = theirs.known.map(|known| known.node);
    sought.filter(|sought| is_alone && has_gone_on && *sought != own)
}

/// The member that a node of an older cluster expects at this address, if this node has just
/// founded a cluster. All of its `peers` had lost their data, but that
/// node, which is not on the list, had not.
fn sought_by_stranger(view: &View, theirs: &Hello) -> Option<NodeId> {
    let is_stranger = |node: &NodeId| view.member(*node).is_none();
    let is_older = view.ordinal() == 1 && theirs.point().ordinal() > 1;
    let sought = theirs.known.map(|known| known.node);
    sought.filter(|sought| is_older && is_stranger(sought) && is_stranger(&theirs.node))
}

/// Whether a member knows this server's own member by other data than is here, or another one in
/// its place: then it ends.
fn judge(state: &Arc<State>, theirs: &Hello) -> Result<(), Failed> {
    if state.membership.has_peers()
        && let Some(sought) = sought_by_stranger(&state.view(), theirs)
    {
        let why = format!(
            "it founded a new cluster, but node {} of an existing cluster has node {sought} at \
             its address. If its disk was lost, move the data directory away, add the address of \
             a surviving node to `peers`, and start it again. If the existing cluster was \
             abandoned, stop its nodes, then start this node again",
            theirs.node
        );
        return refuse(state, why);
    }
    if let Some(sought) = sought_instead(&state.view(), state.node, theirs) {
        let why = format!(
            "it bootstrapped a new cluster, but an existing cluster has node {sought} at its \
             address. If its disk was lost, move the data directory away, and start this node with \
             `--join ADDRESS --replace {sought}` instead of `--bootstrap`. If the existing cluster \
             was abandoned, stop its node {}, then start this node again",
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

fn refuse(state: &State, why: String) -> Result<(), Failed> {
    tracing::error!(why, "this node must not serve requests");
    end(state, Ended::Refused(why.clone()), why);
    Err(Failed)
}

/// Notes a member's data, if it is still news when it is its turn.
async fn note(state: &Arc<State>, node: NodeId, mark: StoreMark) -> Result<(), Failed> {
    let _turn = state.known.turn.lock().await;
    if state.known.lock().is_news(node, mark) {
        metadata::note(state, incarnation::note(node, mark)).await?;
        state.known.lock().set(node, mark);
    }
    Ok(())
}

/// Notes that this server's data is in use, and no new one any more.
///
/// # Errors
/// [`Failed`]: this server stops.
pub(crate) async fn age(state: &Arc<State>) -> Result<(), Failed> {
    let mut noted = state.known.turn.lock().await;
    if state.epochs.ended().is_some() {
        // What the others refused must not look newer at the next start.
        return Err(Failed);
    }
    *noted = clock::now();
    let Some(mark) = state.known.of(state.node).map(incarnation::aged) else {
        return Ok(());
    };
    metadata::note(state, incarnation::note(state.node, mark)).await?;
    state.known.lock().set(state.node, mark);
    Ok(())
}

/// Notes now and then that this server's data is in use.
pub(crate) async fn keep_up(state: &Arc<State>) {
    let since_ms = clock::since(*state.known.turn.lock().await).as_millis() as u64;
    let heard = state.peers.lock().len();
    let own = state.known.of(state.node);
    if own.is_some_and(|own| incarnation::ages(own, heard, since_ms)) {
        // If it fails, the server ends.
        let _ = age(state).await;
    }
}
