//! Heartbeats, by which a node checks that its clock agrees with its peers' clocks, that they have
//! the same cluster file, and that they know its address.
//!
//! `annulet_ring::peers::heartbeat` chooses the peers of each round, no more in a large cluster
//! than in a small one. No client waits for a heartbeat.
//!
//! # Layout
//! - this file: heartbeats; `time`: cluster time and safe time
//! - [`introduce`]: the first heartbeats after startup
//! - [`incarnation`]: the store incarnations that peers remember
//! - [`duplicate`]: other processes that run as this node
//! - `reachable`: whether this node's own address works
//! - [`link`]: connections to peers; `metered`: their progress
//! - [`request`]: operations on another node
//! - [`moved`]: members whose address in the view is stale
//! - [`survey`]: questions to many nodes, through a tree of requests

pub(crate) mod duplicate;
pub(crate) mod incarnation;
pub(crate) mod introduce;
pub(crate) mod link;
mod metered;
pub(crate) mod moved;
mod reachable;
pub(crate) mod request;
pub(crate) mod survey;
mod time;

use crate::clock;
use crate::config::Limits;
use crate::metadata::{features, follow};
use crate::net;
use crate::pipeline::Failed;
use crate::random;
use crate::state::State;
use annulet_protocol::ids::NodeId;
use annulet_protocol::message::Heartbeat;
use annulet_protocol::route::{Endpoint, Hello, Message};
use annulet_protocol::sync::Mutex;
use annulet_protocol::time::Sample;
use annulet_protocol::view::View;
use annulet_ring::peers::heartbeat::{self, Heartbeats};
use annulet_ring::peers::overlay::Overlay;
use futures_util::{Stream, StreamExt, stream};
use link::{Call, Reuse};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, MutexGuard};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;
use tokio::time::timeout;

/// The most peers that [`heartbeats`] asks at a time.
const ASKED_MAX: usize = 64;
const HEARTBEAT_TIMEOUT: Duration = Duration::from_millis(heartbeat::TIMEOUT_MS);
/// The number of rounds for which a peer's reply is remembered.
const ROUNDS_KEPT: u32 = 12;
/// A peer counts as up for this many rounds after a heartbeat. Then others take over its duties.
const ROUNDS_ALIVE: u32 = 3;
/// The shortest time between two warnings about different cluster files.
const WARN_EVERY: Duration = Duration::from_secs(30);

/// The liveness of this node's peers.
#[derive(Debug)]
pub(crate) struct Peers {
    heard: Mutex<BTreeMap<NodeId, Heard>>,
    heartbeats: Mutex<Heartbeats>,
    /// The cached overlay.
    overlay: Mutex<Arc<Overlay>>,
    summary: survey::Latest,
    /// The time of the last warning about different cluster files.
    warned: Mutex<Option<Instant>>,
    /// See [`Self::sought_elsewhere`].
    sought_elsewhere: AtomicU64,
    pub(crate) own_address: duplicate::OwnAddress,
    pub(crate) reachable: reachable::Reachable,
    /// When each member last sent a heartbeat to this node.
    heard_at: Mutex<BTreeMap<NodeId, Instant>>,
    /// The nodes that did not answer this node's last question as the controller.
    unanswered: Mutex<Vec<NodeId>>,
    /// When this node started.
    began: Instant,
    every: Duration,
}

#[derive(Clone, Debug)]
struct Peer {
    node: NodeId,
    address: String,
    reuse: Reuse,
}

impl Peer {
    fn of(view: &View, node: NodeId, reuse: Reuse) -> Option<Self> {
        let address = view.member(node)?.address.clone();
        Some(Self {
            node,
            address,
            reuse,
        })
    }
}

/// A peer's last reply to a heartbeat.
#[derive(Clone, Copy, Debug)]
struct Heard {
    at: Instant,
    disagrees: bool,
}

impl Peers {
    pub(crate) fn new(own: NodeId, limits: &Limits) -> Self {
        Self {
            heard: Mutex::default(),
            heartbeats: Mutex::new(Heartbeats::new(own, limits.hello_ms)),
            overlay: Mutex::default(),
            summary: survey::Latest::default(),
            warned: Mutex::default(),
            sought_elsewhere: AtomicU64::new(0),
            own_address: duplicate::OwnAddress::default(),
            reachable: reachable::Reachable::default(),
            heard_at: Mutex::default(),
            unanswered: Mutex::default(),
            began: clock::now(),
            every: Duration::from_millis(limits.hello_ms),
        }
    }

    /// The seconds since this node started, during its first hour.
    pub(crate) fn early_uptime_s(&self) -> Option<u16> {
        let uptime_s = u16::try_from(clock::since(self.began).as_secs()).ok();
        uptime_s.filter(|seconds| *seconds < 3_600)
    }

    /// The overlay of a view. It is computed again only when the members have changed.
    pub(crate) fn overlay(&self, view: &View) -> Arc<Overlay> {
        let mut overlay = self.overlay.lock();
        if overlay.members() != view.members.ids() {
            *overlay = Arc::new(Overlay::new(view.members.ids()));
        }
        Arc::clone(&overlay)
    }

    /// Whether a peer has answered a heartbeat recently. Meaningful for peers of every round.
    pub(crate) fn is_heard(&self, node: NodeId) -> bool {
        let heard = self.heard.lock();
        let there = self.every * ROUNDS_ALIVE;
        heard
            .get(&node)
            .is_some_and(|heard| clock::since(heard.at) < there)
    }

    /// Records a heartbeat from any member, because it may become a voter before its next one.
    /// Returns whether a lost peer seems to have returned.
    pub(crate) fn record_heartbeat(&self, member: NodeId) -> bool {
        let mut heard_at = self.heard_at.lock();
        heard_at.retain(|_, at| clock::since(*at) < self.every * ROUNDS_ALIVE);
        heard_at.insert(member, clock::now());
        self.heartbeats().handle_heartbeat(member)
    }

    /// The peers that do not answer this node's heartbeats.
    pub(crate) fn lost(&self) -> Vec<NodeId> {
        self.heartbeats().lost().collect()
    }

    /// Whether heartbeats with a voter work in both directions, with a grace period after startup.
    /// A voter that is reachable but cannot reach others cannot get anything decided.
    pub(crate) fn is_in_touch(&self, voter: NodeId) -> bool {
        let heard_at = self.heard_at.lock();
        let last = heard_at.get(&voter).copied().unwrap_or(self.began);
        clock::since(last) < self.every * ROUNDS_ALIVE && self.is_heard(voter)
    }

    /// Records the nodes that do not answer the controller, which this node is or was.
    pub(crate) fn set_unanswered(&self, nodes: Vec<NodeId>) {
        *self.unanswered.lock() = nodes;
    }

    /// The silent neighbors, and the nodes that do not answer the controller.
    pub(crate) fn unreachable(&self) -> BTreeSet<NodeId> {
        let silent = self.heartbeats().silences().into_iter().map(|one| one.node);
        let unanswered = self.unanswered.lock();
        silent.chain(unanswered.iter().copied()).collect()
    }

    /// The ordinal of the last epoch in which a peer had a wrong address for this node, because its
    /// cluster file is older or it has none. 0 if that never happened.
    pub(crate) fn sought_elsewhere(&self) -> u64 {
        self.sought_elsewhere.load(Ordering::Relaxed)
    }

    /// Returns whether a peer at the same epoch has a different cluster file, and warns if so.
    /// Addresses are ignored, because they may differ while a node moves.
    pub(crate) fn compare(&self, theirs: &Heartbeat, ours: &Heartbeat) -> bool {
        let same = theirs.epoch == ours.epoch && theirs.generation == ours.generation;
        let disagrees = same && theirs.hash != ours.hash;
        if disagrees && self.may_warn() {
            tracing::error!(
                peer = %theirs.node,
                epoch = theirs.epoch,
                "a peer has a different cluster file for the same epoch; give all nodes the same \
                 file, or they will disagree about the replicas of keys"
            );
        }
        disagrees
    }

    /// Rate-limits the warning.
    fn may_warn(&self) -> bool {
        let mut warned = self.warned.lock();
        let may = warned.is_none_or(|at| clock::since(at) >= WARN_EVERY);
        if may {
            *warned = Some(clock::now());
        }
        may
    }

    pub(crate) fn heartbeats(&self) -> MutexGuard<'_, Heartbeats> {
        self.heartbeats.lock()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, Heard>> {
        // A panic cannot leave the map inconsistent, so a poisoned lock is still usable.
        self.heard.lock()
    }
}

/// Begins a round of heartbeats, and returns its peers.
fn next_peers(state: &State) -> Vec<Peer> {
    let view = state.view();
    let peers = &state.peers;
    let overlay = peers.overlay(&view);
    let now_ms = clock::since(peers.began).as_millis() as u64;
    let voters = &view.tip.keepers;
    let round = peers
        .heartbeats()
        .begin_round(&overlay, voters, now_ms, random::spread());
    let regular = round.regular.into_iter().map(|node| (node, Reuse::Lasting));
    let all = regular.chain(round.occasional.map(|node| (node, Reuse::Brief)));
    all.filter_map(|(node, reuse)| Peer::of(&view, node, reuse))
        .collect()
}

/// The peers that this node asks when it starts.
fn peers_at_start(state: &State) -> Vec<Peer> {
    let view = state.view();
    let nodes = heartbeat::at_start(&state.peers.overlay(&view), &view.tip.keepers, state.node);
    let peer = |node| Peer::of(&view, node, Reuse::Lasting);
    nodes.into_iter().filter_map(peer).collect()
}

/// Sends rounds of heartbeats until the node stops.
pub(crate) async fn run(state: Arc<State>) {
    tokio::join!(
        send_heartbeats(&state),
        time::run(&state),
        reachable::run(&state)
    );
}

/// Sends a heartbeat to a lost peer now, so that it does not count as lost until the next round.
pub(crate) fn greet(state: &Arc<State>, node: NodeId) {
    let state = Arc::clone(state);
    let peer = Peer::of(&state.view(), node, Reuse::Lasting);
    tokio::spawn(async move { round(&state, Vec::from_iter(peer)).await });
}

/// Looks up the members before they are needed, beginning with these peers and the voters.
fn warm(state: &State, peers: &[Peer]) -> impl Future<Output = ()> + use<> {
    let view = state.view();
    let voters = view.tip.keepers.iter().filter_map(|id| view.member(*id));
    let members = voters.chain(view.members.iter()).map(|one| &one.address);
    let addresses = peers.iter().map(|peer| &peer.address).chain(members);
    let addresses: Vec<_> = addresses.take(annulet_net::WARMED_MAX).cloned().collect();
    net::RESOLVER.warm(addresses)
}

async fn send_heartbeats(state: &Arc<State>) {
    loop {
        // First, so that this round carries the new age.
        incarnation::keep_up(state).await;
        let peers = next_peers(state);
        tokio::spawn(warm(state, &peers));
        round(state, peers).await;
        moved::seek(state).await;
        count_heard(state);
        tokio::time::sleep(state.peers.every).await;
    }
}

async fn round(state: &Arc<State>, peers: Vec<Peer>) {
    let mut heartbeats = JoinSet::new();
    for peer in peers {
        let state = state.clone();
        heartbeats.spawn(async move {
            let exchanged = match timeout(HEARTBEAT_TIMEOUT, send_heartbeat(&state, &peer)).await {
                Ok(exchanged) => exchanged,
                Err(_) => Err(net::timed_out("timed out", &peer.address)),
            };
            match exchanged {
                Ok(heard) => {
                    state.workers().handle_sign_of_life(peer.node);
                    if state.peers.heartbeats().handle_answer(peer.node) {
                        let Peer { node, address, .. } = &peer;
                        tracing::info!(%node, address, "a peer is reachable again");
                    }
                    state.peers.lock().insert(peer.node, heard);
                }
                Err(why) => {
                    tracing::debug!(peer = %peer.address, %why, "heartbeat to a peer failed");
                    let is_regular = peer.reuse == Reuse::Lasting;
                    if is_regular && state.peers.heartbeats().handle_failure(peer.node) {
                        let Peer { node, address, .. } = &peer;
                        tracing::warn!(%node, address, why, "a peer is unreachable");
                    }
                    // Drop any discovered address. The one in the view may be right after all,
                    // because a seed's name can resolve to different nodes over time.
                    state.links.moved.forget(peer.node);
                }
            }
        });
    }
    while heartbeats.join_next().await.is_some() {}
    time::evaluate(state);
}

/// Forgets old heartbeats, and counts the rest.
fn count_heard(state: &State) {
    let mut heard = state.peers.lock();
    heard.retain(|_, heard| clock::since(heard.at) <= state.peers.every * ROUNDS_KEPT);
    let disagreeing = heard.values().filter(|heard| heard.disagrees).count();
    state.metrics.peers_heard.set(heard.len() as i64);
    state.metrics.peers_disagreeing.set(disagreeing as i64);
}

/// Exchanges a heartbeat with one peer, and compares the two views.
async fn send_heartbeat(state: &Arc<State>, peer: &Peer) -> Result<Heard, String> {
    let Exchange { ours, theirs } = exchange_heartbeat(state, peer).await?;
    if theirs.node != peer.node {
        let Heartbeat { node, cluster, .. } = theirs;
        return Err(format!(
            "the peer is node {node} of cluster {cluster}, not {}",
            peer.node
        ));
    }
    follow::heard(state, &theirs);
    Ok(Heard {
        at: clock::now(),
        disagrees: state.peers.compare(&theirs, &ours),
    })
}

/// Fresh heartbeats from those of these members that answer. The requests carry no store
/// incarnations, so peers need not write anything.
pub(crate) async fn heartbeats(state: &State, nodes: Vec<NodeId>) -> Vec<Heartbeat> {
    heartbeat_stream(state, &state.view(), nodes)
        .collect()
        .await
}

/// Like [`heartbeats`], in the order of their arrival.
pub(crate) fn heartbeat_stream(
    state: &State,
    view: &View,
    nodes: Vec<NodeId>,
) -> impl Stream<Item = Heartbeat> {
    let ask = move |node| async move {
        let (ours, limits) = (
            bare_heartbeat(state, node),
            (HEARTBEAT_TIMEOUT, Reuse::Brief),
        );
        let theirs = state
            .links
            .ask::<Hello>(view, node, &ours, limits)
            .await
            .ok()?;
        let theirs = (theirs.node == node).then_some(theirs)?;
        features::heard(state, &theirs);
        Some(theirs)
    };
    let asked = stream::iter(nodes).map(ask).buffer_unordered(ASKED_MAX);
    asked.filter_map(std::future::ready)
}

/// A heartbeat without store incarnations. It confirms no address either.
fn bare_heartbeat(state: &State, to: NodeId) -> Heartbeat {
    Heartbeat {
        store: None,
        known: None,
        peer_address: None,
        ..state.heartbeat(clock::now_ms(), to)
    }
}

/// Sends a heartbeat to whichever node is at an address. `ours` runs once the connection is open.
async fn heartbeat_at(
    state: &State,
    address: &str,
    reuse: Reuse,
    mut ours: impl FnMut() -> Vec<u8> + Send,
) -> Result<Heartbeat, String> {
    let call = Call {
        method: Endpoint::Hello.method(),
        path: Endpoint::Hello.path(),
        body: &mut || ours().into(),
        limits: (HEARTBEAT_TIMEOUT, Heartbeat::BYTES_MAX),
        reuse,
    };
    let cluster = state.view().cluster;
    link::decoded(&state.links.call(cluster, address, call).await?)
}

/// Both sides of a heartbeat exchange.
struct Exchange {
    ours: Heartbeat,
    theirs: Heartbeat,
}

/// Exchanges a heartbeat with whichever node of this cluster is at a peer's address.
async fn exchange_heartbeat(state: &Arc<State>, peer: &Peer) -> Result<Exchange, String> {
    let address = state.links.moved.address(peer.node, &peer.address);
    // The clocks are read once the connection is open, so that the handshake does not count.
    let mut said = None;
    let heartbeat = || {
        let (_, ours) = said.insert((clock::now(), state.heartbeat(clock::now_ms(), peer.node)));
        ours.peer_address = Some(address.clone());
        ours.encode()
    };
    let theirs = heartbeat_at(state, &address, peer.reuse, heartbeat).await?;
    let (sent, ours) = said.ok_or("no heartbeat was sent")?;
    if theirs.node != peer.node {
        // The name may lead to the right node by now.
        state.links.close(&address);
    }
    if theirs.cluster != ours.cluster {
        return Err(format!("the node belongs to cluster {}", theirs.cluster));
    }
    if theirs.node == peer.node {
        state.pipeline.clock().update(|clock, now| {
            let time_ms = theirs.time_ms;
            let took_ms = clock::since(sent).as_millis() as u64 + 1;
            clock.handle_sample(peer.node, Sample { time_ms, took_ms }, theirs.safe_ms, now);
        });
        // Silent peers must not delay the first confirmation.
        if !state.pipeline.clock().time().was_confirmed() {
            time::evaluate(state);
        }
    }
    if theirs.node == peer.node {
        state.peers.own_address.record_sought(state, &theirs);
    }
    features::heard(state, &theirs);
    let heard = incarnation::hear(state, &theirs).await;
    heard.map_err(|Failed| "this node is shutting down")?;
    // In the first epoch, addresses come from the cluster files.
    let view = state.view();
    if theirs.epoch > state.metadata.first() && seeks_elsewhere(&view, state.node, &theirs) {
        let sought = &state.peers.sought_elsewhere;
        sought.store(view.ordinal(), Ordering::Relaxed);
    }
    Ok(Exchange { ours, theirs })
}

/// Whether a peer at the same epoch has a wrong address for this node.
fn seeks_elsewhere(view: &View, own: NodeId, theirs: &Heartbeat) -> bool {
    let is = view.member(own).map(|member| &member.address);
    let sought = theirs.peer_address.as_ref();
    theirs.point() == view.point() && sought.is_some() && sought != is
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn voter_that_responds_but_sends_no_heartbeats_is_out_of_touch() {
        let limits = Limits {
            hello_ms: 10_000,
            ..Limits::default()
        };
        let mut peers = Peers::new(NodeId(2), &limits);
        let voter = NodeId(1);
        let at = clock::now();
        assert!(!peers.is_in_touch(voter), "the voter has never responded");
        let heard = Heard {
            at,
            disagrees: false,
        };
        peers.lock().insert(voter, heard);
        assert!(
            peers.is_in_touch(voter),
            "the voter's first heartbeat is not due yet"
        );
        peers.began -= Duration::from_secs(30);
        assert!(
            !peers.is_in_touch(voter),
            "the voter responds but sends no heartbeats"
        );
        peers.record_heartbeat(voter);
        assert!(peers.is_in_touch(voter));
    }
}
