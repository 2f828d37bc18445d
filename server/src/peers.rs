//! Greetings between servers: whether this server's clock agrees with its peers', whether they were
//! given the same cluster file, and whether they know where it is.
//!
//! `annulet_ring::peers::heartbeat` chooses the peers of each round, no more in a large cluster
//! than in a small one. No client waits for a heartbeat.
//!
//! # Layout
//! - this file: greetings, and what follows for the clock; `offset`: how far that is off
//! - [`introduce`]: the first greetings after the start
//! - [`incarnation`]: the store incarnations that peers remember
//! - [`link`]: connections to peers; [`moved`]: where members are that the view has elsewhere
//! - [`survey`]: questions to many nodes, through a tree of requests

pub(crate) mod incarnation;
pub(crate) mod introduce;
pub(crate) mod link;
pub(crate) mod moved;
mod offset;
pub(crate) mod survey;

use crate::clock;
use crate::config::Limits;
use crate::http::State;
use crate::metadata::{features, follow};
use crate::pipeline::Failed;
use crate::random;
use annulet_protocol::codec;
use annulet_protocol::ids::{EpochHash, NodeId};
use annulet_protocol::limits::{REQUEST_OVERHEAD_BYTES, SKEW_MS_MAX};
use annulet_protocol::message::Hello;
use annulet_protocol::view::View;
use annulet_ring::peers::heartbeat::{self, Heartbeats};
use annulet_ring::peers::overlay::Overlay;
use futures_util::{StreamExt, stream};
use http::Method;
use link::{Call, Reuse};
use offset::Sample;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;
use tokio::time::timeout;

/// Most peers that are asked at a time how they are.
const ASKED_MAX: usize = 64;
/// Where greetings are posted.
const HELLO_PATH: &str = "/v1/peer/hello";
/// Longest that one greeting may take.
const GREETING: Duration = Duration::from_millis(heartbeat::TIMEOUT_MS);
/// How many rounds an answer counts.
const ROUNDS_KEPT: u32 = 12;
/// How many rounds a peer counts as being there: as long as nobody takes over what it does.
const ROUNDS_THERE: u32 = 3;
/// Time between two warnings of different cluster files.
const WARN_EVERY: Duration = Duration::from_secs(30);
/// A clock further than this off the median of its peers takes no first-hand writes.
const OFFSET_MS_MAX: i64 = (SKEW_MS_MAX / 2) as i64;

/// What is known of the peers.
#[derive(Debug)]
pub(crate) struct Peers {
    heard: Mutex<BTreeMap<NodeId, Heard>>,
    heartbeats: Mutex<Heartbeats>,
    /// The overlay of the members that were last asked for.
    overlay: Mutex<Arc<Overlay>>,
    summary: survey::Latest,
    /// When a disagreement was last warned of.
    warned: Mutex<Option<Instant>>,
    /// What the peers' clocks said of this one last.
    judged: Mutex<Option<Judged>>,
    /// See [`Self::sought_elsewhere`].
    sought_elsewhere: AtomicU64,
    /// When members greeted this server last.
    greeted: Mutex<BTreeMap<NodeId, Instant>>,
    /// When this server started.
    began: Instant,
    every: Duration,
}

/// What this server's clocks said at one moment.
#[derive(Clone, Copy, Debug)]
struct Clocks {
    steady: Instant,
    wall_ms: u64,
}

impl Clocks {
    fn now() -> Self {
        Self {
            steady: clock::now(),
            wall_ms: clock::now_ms(),
        }
    }

    /// Whether the wall clock has run evenly from then to `now`: nobody has set it.
    fn ran_evenly(self, now: Self) -> bool {
        let ran = now.steady.saturating_duration_since(self.steady);
        let expected_ms = self.wall_ms.saturating_add(ran.as_millis() as u64);
        now.wall_ms.abs_diff(expected_ms) <= OFFSET_MS_MAX as u64
    }
}

/// What was found out of this server's clock, and when.
#[derive(Clone, Copy, Debug)]
struct Judged {
    trusted: bool,
    at: Clocks,
}

impl Judged {
    /// Whether the clock was right, and has run evenly since.
    fn holds(&self, now: Clocks) -> bool {
        self.trusted && self.at.ran_evenly(now)
    }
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

/// What a peer said last.
#[derive(Clone, Copy, Debug)]
struct Heard {
    sample: Sample,
    at: Clocks,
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
            judged: Mutex::default(),
            sought_elsewhere: AtomicU64::new(0),
            greeted: Mutex::default(),
            began: clock::now(),
            every: Duration::from_millis(limits.hello_ms),
        }
    }

    /// The overlay of a view. It is computed again only when the members have changed.
    pub(crate) fn overlay(&self, view: &View) -> Arc<Overlay> {
        let mut overlay = self.overlay.lock().unwrap_or_else(PoisonError::into_inner);
        if overlay.members() != view.members.ids() {
            *overlay = Arc::new(Overlay::new(view.members.ids()));
        }
        Arc::clone(&overlay)
    }

    /// Whether a peer that is greeted in every round was heard of lately.
    pub(crate) fn is_heard(&self, node: NodeId) -> bool {
        let heard = self.heard.lock().unwrap_or_else(PoisonError::into_inner);
        let there = self.every * ROUNDS_THERE;
        heard
            .get(&node)
            .is_some_and(|heard| clock::since(heard.at.steady) < there)
    }

    /// A member has greeted this server. It may become a keeper before it does so again.
    pub(crate) fn note_greeting(&self, member: NodeId) {
        let mut greeted = self.greeted.lock().unwrap_or_else(PoisonError::into_inner);
        greeted.retain(|_, at| clock::since(*at) < self.every * ROUNDS_THERE);
        greeted.insert(member, clock::now());
        self.heartbeats().handle_contact(member);
    }

    /// Whether a keeper was heard of lately and greets this server, too, as far as there was time
    /// for that. One that is reached and reaches nobody cannot have anything decided.
    pub(crate) fn is_in_touch(&self, keeper: NodeId) -> bool {
        let greeted = self.greeted.lock().unwrap_or_else(PoisonError::into_inner);
        let last = greeted.get(&keeper).copied().unwrap_or(self.began);
        clock::since(last) < self.every * ROUNDS_THERE && self.is_heard(keeper)
    }

    /// The last epoch, as an ordinal, in which a peer looked for this server where it is not: by an
    /// older cluster file, or by none. 0: none did.
    pub(crate) fn sought_elsewhere(&self) -> u64 {
        self.sought_elsewhere.load(Ordering::Relaxed)
    }

    /// Warns if a peer of the same epoch was given another cluster file. Says whether it was. Where
    /// servers are does not count: files may differ in that while one of them moves.
    pub(crate) fn compare(&self, theirs: &Hello, ours: &Hello) -> bool {
        let same = theirs.epoch == ours.epoch && theirs.generation == ours.generation;
        let disagrees = match theirs.hash == EpochHash::default() {
            // It does not know of chains.
            true => same && theirs.view_digest != ours.view_digest,
            false => same && theirs.hash != ours.hash,
        };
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

    /// Whether this server's clock may be gone by where a wrong one would do harm: it was compared
    /// with the peers', and has not jumped since.
    pub(crate) fn clock_holds(&self) -> bool {
        let judged = *self.judged.lock().unwrap_or_else(PoisonError::into_inner);
        judged.is_some_and(|judged| judged.holds(Clocks::now()))
    }

    /// Loudly, but not with every greeting.
    fn may_warn(&self) -> bool {
        let mut warned = self.warned.lock().unwrap_or_else(PoisonError::into_inner);
        let may = warned.is_none_or(|at| clock::since(at) >= WARN_EVERY);
        if may {
            *warned = Some(clock::now());
        }
        may
    }

    fn heartbeats(&self) -> MutexGuard<'_, Heartbeats> {
        self.heartbeats
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, Heard>> {
        // A panic elsewhere does not tear the map, so a poisoned lock is still good.
        self.heard.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Begins a round of heartbeats, and returns its peers.
fn next_peers(state: &State) -> Vec<Peer> {
    let (view, peers) = (state.view(), &state.peers);
    let (overlay, now_ms) = (
        peers.overlay(&view),
        clock::since(peers.began).as_millis() as u64,
    );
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
    let mut trusted = true;
    loop {
        // First, so that the others are told of it at once.
        incarnation::keep_up(&state).await;
        round(&state, next_peers(&state)).await;
        moved::seek(&state).await;
        trusted = judge(&state, trusted);
        tokio::time::sleep(state.peers.every).await;
    }
}

async fn round(state: &Arc<State>, peers: Vec<Peer>) {
    let mut greetings = JoinSet::new();
    for peer in peers {
        let state = state.clone();
        greetings.spawn(async move {
            let greeted = match timeout(GREETING, greet(&state, &peer)).await {
                Ok(greeted) => greeted,
                Err(_) => Err("timed out".into()),
            };
            match greeted {
                Ok(heard) => {
                    state.upkeep.heard_of(peer.node);
                    state.peers.heartbeats().handle_contact(peer.node);
                    state.peers.lock().insert(peer.node, heard);
                }
                Err(why) => {
                    tracing::debug!(peer = %peer.address, %why, "heartbeat to a peer failed");
                    // If it was found elsewhere, it may be where the view says after all: a name to
                    // join by can lead to one server now and to another one later.
                    state.links.moved.forget(peer.node);
                }
            }
        });
    }
    while greetings.join_next().await.is_some() {}
}

/// What peers said of this server's clock since it was set last. In a large cluster most of what
/// was heard may be from before.
fn samples<'a>(heard: impl Iterator<Item = &'a Heard>, now: Clocks) -> Vec<Sample> {
    let since_set = heard.filter(|heard| heard.at.ran_evenly(now));
    since_set.map(|heard| heard.sample).collect()
}

/// Whether the peers confirm this server's clock, of which so many were `heard` of lately. Where
/// none was, it is as it was found `last`, unless somebody has set it since.
fn is_confirmed(samples: &[Sample], heard: usize, last: Option<Judged>, now: Clocks) -> bool {
    match heard {
        0 => last.is_none_or(|last| last.holds(now)),
        _ => offset::is_confirmed(samples, OFFSET_MS_MAX),
    }
}

/// Draws conclusions from what was heard lately.
fn judge(state: &State, before: bool) -> bool {
    let now = Clocks::now();
    let (samples, heard, disagreeing) = {
        let mut heard = state.peers.lock();
        let kept = state.peers.every * ROUNDS_KEPT;
        heard.retain(|_, heard| clock::since(heard.at.steady) <= kept);
        let disagreeing = heard.values().filter(|heard| heard.disagrees).count();
        (samples(heard.values(), now), heard.len(), disagreeing)
    };
    let offset_ms = offset::median_ms(&samples);
    let trusted = offset_ms.is_none_or(|offset| offset.abs() <= OFFSET_MS_MAX);
    state.pipeline.trust_clock(trusted);
    let is_alone = state.view().members.ids() == [state.node];
    let mut last = state
        .peers
        .judged
        .lock()
        .unwrap_or_else(PoisonError::into_inner);
    let is_confirmed = is_alone || is_confirmed(&samples, heard, *last, now);
    *last = Some(Judged {
        trusted: trusted && is_confirmed,
        at: now,
    });
    drop(last);
    let metrics = &state.metrics;
    metrics.peers_heard.set(heard as i64);
    metrics.peers_disagreeing.set(disagreeing as i64);
    metrics.clock_offset_ms.set(offset_ms.unwrap_or(0));
    metrics.clock_trusted.set(i64::from(trusted));
    match (before, trusted) {
        (true, false) => tracing::error!(
            offset_ms,
            "this node's clock is skewed from its peers' clocks; rejecting client writes until it \
             is corrected"
        ),
        (false, true) => tracing::info!("this node's clock agrees with its peers' clocks again"),
        (true, true) | (false, false) => {}
    }
    trusted
}

/// Says hello to one peer, and compares what both say.
async fn greet(state: &Arc<State>, peer: &Peer) -> Result<Heard, String> {
    let Greeted {
        ours,
        theirs,
        round_trip,
    } = say_hello(state, peer).await?;
    if theirs.node != peer.node {
        let Hello { node, cluster, .. } = theirs;
        return Err(format!(
            "the peer is node {node} of cluster {cluster}, not {}",
            peer.node
        ));
    }
    follow::heard(state, &theirs);
    Ok(Heard {
        sample: Sample::of(ours.time_ms, round_trip, theirs.time_ms),
        at: Clocks::now(),
        disagrees: state.peers.compare(&theirs, &ours),
    })
}

/// What these members say of themselves now, of those that answer. Nothing is said of anybody's
/// data, so nobody has anything to note.
pub(crate) async fn hellos(state: &State, nodes: Vec<NodeId>) -> Vec<Hello> {
    let view = &state.view();
    let ask = |node| async move {
        let ours = Hello {
            store: None,
            known: None,
            ..state.hello(clock::now_ms(), node)
        };
        let message = (HELLO_PATH, codec::encode(&ours));
        let limits = (GREETING, REQUEST_OVERHEAD_BYTES);
        let body = state
            .links
            .post(view, node, message, limits, Reuse::Brief)
            .await
            .ok()?;
        let theirs = codec::decode_hello(&body).ok()?;
        let theirs = (theirs.node == node).then_some(theirs)?;
        features::heard(state, &theirs);
        Some(theirs)
    };
    let asked = stream::iter(nodes).map(ask).buffer_unordered(ASKED_MAX);
    asked.filter_map(std::future::ready).collect().await
}

/// What was said.
struct Greeted {
    ours: Hello,
    theirs: Hello,
    round_trip: Duration,
}

/// Says hello to whoever of the cluster is at the address of a peer.
async fn say_hello(state: &Arc<State>, peer: &Peer) -> Result<Greeted, String> {
    let address = state.links.moved.address(peer.node, &peer.address);
    // The clocks are read once the connection is open, so that the handshake does not count.
    let mut said = None;
    let mut hello = || {
        let (_, ours) = said.insert((clock::now(), state.hello(clock::now_ms(), peer.node)));
        codec::encode(ours).into()
    };
    let call = Call {
        method: Method::POST,
        path: HELLO_PATH,
        body: &mut hello,
        limits: (GREETING, REQUEST_OVERHEAD_BYTES),
        reuse: peer.reuse,
    };
    let cluster = state.view().cluster;
    let body = state.links.call(cluster, &address, call).await?;
    let (sent, ours) = said.ok_or("no heartbeat was sent")?;
    let round_trip = clock::since(sent);
    let theirs = codec::decode_hello(&body).map_err(|error| error.to_string())?;
    if theirs.cluster != ours.cluster {
        return Err(format!("the node belongs to cluster {}", theirs.cluster));
    }
    features::heard(state, &theirs);
    let heard = incarnation::hear(state, &theirs).await;
    heard.map_err(|Failed| "this node is shutting down")?;
    // Until the chain goes on, the cluster files say where all are.
    let view = state.view();
    if theirs.epoch > state.epochs.first() && seeks_elsewhere(&view, state.node, &theirs) {
        let sought = &state.peers.sought_elsewhere;
        sought.store(view.ordinal(), Ordering::Relaxed);
    }
    Ok(Greeted {
        ours,
        theirs,
        round_trip,
    })
}

/// Whether a peer of the same epoch looks for this server where it is not.
fn seeks_elsewhere(view: &View, own: NodeId, theirs: &Hello) -> bool {
    let is = view.member(own).map(|member| &member.address);
    let sought = theirs.peer_address.as_ref();
    theirs.point() == view.point() && sought.is_some() && sought != is
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_keeper_that_reaches_nobody_does_not_keep_others_from_what_it_should_do() {
        let limits = Limits {
            hello_ms: 10_000,
            ..Limits::default()
        };
        let (mut peers, keeper, at) = (Peers::new(NodeId(2), &limits), NodeId(1), Clocks::now());
        assert!(!peers.is_in_touch(keeper), "it does not answer");
        let heard = Heard {
            sample: Sample::of(at.wall_ms, Duration::ZERO, at.wall_ms),
            at,
            disagrees: false,
        };
        peers.lock().insert(keeper, heard);
        assert!(peers.is_in_touch(keeper), "it had no time to greet");
        peers.began -= Duration::from_secs(30);
        assert!(!peers.is_in_touch(keeper), "it answers, and does not greet");
        peers.note_greeting(keeper);
        assert!(peers.is_in_touch(keeper));
    }

    #[test]
    fn a_clock_that_jumped_is_not_gone_by_until_it_was_compared_again() {
        let at = Clocks {
            steady: clock::now(),
            wall_ms: 1_000_000,
        };
        let judged = |trusted| Judged { trusted, at };
        let second = Duration::from_secs(1);
        let trusted = judged(true);
        for (wall_ms, expected) in [
            (1_001_000, true),
            (1_001_500, true),
            (1_001_501, false),
            (1_000_499, false),
            (90_000_000, false),
        ] {
            let steady = at.steady + second;
            let holds = trusted.holds(Clocks { steady, wall_ms });
            assert_eq!(holds, expected, "{wall_ms}");
        }
        let distrusted = judged(false);
        assert!(!distrusted.holds(at));
    }

    #[test]
    fn a_clock_that_was_set_while_no_peer_answers_is_not_gone_by() {
        let at = Clocks {
            steady: clock::now(),
            wall_ms: 1_000_000,
        };
        let steady = at.steady + Duration::from_secs(70);
        let later = |wall_ms| Clocks { steady, wall_ms };
        let found = |trusted| Some(Judged { trusted, at });
        for (last, wall_ms, expected) in [
            (None, 1_070_000, true),
            (found(true), 1_070_000, true),
            (found(true), 90_000_000, false),
            (found(false), 1_070_000, false),
        ] {
            let confirmed = is_confirmed(&[], 0, last, later(wall_ms));
            assert_eq!(confirmed, expected, "{last:?} {wall_ms}");
        }
    }

    #[test]
    fn what_peers_said_before_the_clock_was_set_does_not_count() {
        const DAY_MS: u64 = 86_400_000;
        let before = Clocks {
            steady: clock::now(),
            wall_ms: 1_000_000,
        };
        let after = Clocks {
            steady: before.steady + Duration::from_secs(1),
            wall_ms: 1_001_000 + DAY_MS,
        };
        let heard = |at: Clocks, their_ms| Heard {
            sample: Sample::of(at.wall_ms, Duration::ZERO, their_ms),
            at,
            disagrees: false,
        };
        let mut all = vec![heard(before, 1_000_000); 5];
        let offset_ms = |all: &[Heard], now| offset::median_ms(&samples(all.iter(), now));
        assert_eq!(offset_ms(&all, before), Some(0));
        assert_eq!(offset_ms(&all, after), None);
        all.extend([heard(after, 1_001_000); 2]);
        assert_eq!(offset_ms(&all, after), Some(-(DAY_MS as i64)));
    }
}
