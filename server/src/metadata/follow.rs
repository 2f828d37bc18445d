//! Fetches newer epochs from peers: at startup, when a heartbeat reveals one, and when a request
//! needs one. The last case is the only one in which a node contacts another while a client waits.

use super::{answer, stop};
use crate::clock;
use crate::peers::link::Reuse;
use crate::random;
use crate::state::State;
use crate::storage::wrap::Plain;
use annulet_protocol::ids::NodeId;
use annulet_protocol::message::{Heartbeat, Request};
use annulet_protocol::metadata::{
    Deltas, EpochId, MetadataAnswer, MetadataQuestion, Offer, number_of,
};
use annulet_protocol::route::Epochs;
use annulet_protocol::view::View;
use annulet_ring::metadata::Relation;
use annulet_ring::peers::gossip;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio::task::JoinSet;
use tokio::time::timeout;

/// The longest wait for a majority of the voters, after which this node continues with its own
/// view.
const MAJORITY_TIMEOUT: Duration = Duration::from_secs(1);
/// The timeout of one lookup.
const LOOK_UP_TIMEOUT: Duration = Duration::from_secs(1);
/// After a lookup that found nothing new, requests start no other for this long.
const LOOK_UP_COOLDOWN: Duration = Duration::from_millis(250);
/// The timeout for fetching from a peer that is ahead.
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);

/// Locks that serialize epoch lookups. Each is held by the lookup in progress.
#[derive(Debug, Default)]
pub(crate) struct LookUps {
    /// For lookups that requests trigger. Holds the end time of the last one, if it found nothing.
    fruitless: Arc<Mutex<Option<Instant>>>,
    /// For fetches that heartbeats trigger. They can be slow, so lookups do not wait for them.
    fetching: Mutex<()>,
}

/// Fetches the epochs that this node missed while it was down.
pub(super) async fn at_start(state: &Arc<State>) {
    if asks_voters(state) {
        return ask_majority(state).await;
    }
    let asked = ask_all(state, sources(state, &state.view()));
    // Heartbeats make up for a neighbor that does not answer in time.
    let _ = timeout(MAJORITY_TIMEOUT, asked.join_all()).await;
}

/// Asks the voters for newer epochs, until a majority has answered or the time is up. Runs at
/// startup, and before a change is rejected.
pub(super) async fn ask_majority(state: &Arc<State>) {
    let voters = state.view().tip.keepers.clone();
    let others: Vec<_> = voters
        .iter()
        .copied()
        .filter(|k| *k != state.node)
        .collect();
    let enough = voters.len() / 2 + 1 - (voters.len() - others.len()).min(1);
    let asking = async {
        let mut asked = ask_all(state, others);
        let mut answered = 0;
        while answered < enough
            && let Some(fetched) = asked.join_next().await
        {
            answered += usize::from(matches!(fetched, Ok(Ok(()))));
        }
        answered
    };
    match timeout(MAJORITY_TIMEOUT, asking).await {
        Ok(answered) if answered >= enough => {}
        Ok(_) | Err(_) => tracing::warn!(
            epoch = state.view().epoch,
            "too few metadata voters replied to check for a newer epoch; continuing with the \
             current one"
        ),
    }
}

/// Compares the log position in a peer's heartbeat with this node's, and catches up if needed.
pub(crate) fn heard(state: &Arc<State>, theirs: &Heartbeat) {
    super::features::heard(state, theirs);
    let point = theirs.point();
    if point == state.view().point() {
        return;
    }
    let state = Arc::clone(state);
    let node = theirs.node;
    let first = theirs.first;
    tokio::spawn(async move {
        if let Err(why) = compare(&state, node, point, first).await {
            tracing::debug!(peer = %node, %why, "failed to fetch newer epochs");
        }
    });
}

async fn compare(
    state: &Arc<State>,
    node: NodeId,
    theirs: EpochId,
    first: u64,
) -> Result<(), String> {
    let compared = super::read_log(state, move |log, state| {
        let store = Plain(state.pipeline.engine());
        Ok((log.relation(&store, theirs)?, log.newest()))
    });
    let (relation, newest) = compared.await.map_err(|error| error.to_string())?;
    match relation {
        Relation::Ahead => {
            let Ok(_one_at_a_time) = state.metadata.look_ups.fetching.try_lock() else {
                return Ok(());
            };
            timeout(FETCH_TIMEOUT, fetch(state, node))
                .await
                .map_err(|_| "timed out")?
        }
        // The peer has applied an epoch that is only stored here, so a majority of voters has it.
        Relation::Same => apply_stored(state, newest).await,
        Relation::Behind => Ok(()),
        Relation::Abandoned => {
            tracing::warn!(
                peer = %node,
                epoch = theirs.number,
                "a peer is using an epoch that a forced reconfiguration abandoned; it will exit \
                 when it learns this"
            );
            Ok(())
        }
        Relation::Fork => {
            // A different first epoch only means different cluster files, and no conflicting
            // decision.
            if theirs.number > first {
                stop(state, format!("peer {node} is at epoch {}", theirs.number));
            }
            Ok(())
        }
    }
}

async fn apply_stored(state: &Arc<State>, settled: EpochId) -> Result<(), String> {
    let offer = MetadataQuestion::Offer(Offer::new(Vec::new(), settled, settled));
    let answered = answer(state, offer).await;
    answered
        .map(drop)
        .map_err(|_| "this node is shutting down".into())
}

/// Waits until this node knows a request's epoch and buckets, or has asked peers for them. It
/// leaves time to reply that the node is behind. A fruitless lookup is not repeated at once, for
/// any request.
pub(crate) async fn catch_up(state: &Arc<State>, request: &Request, deadline: Instant) {
    // Subscribe before the first check, so that no change is missed.
    let mut views = state.pipeline.view_changes();
    let is_ahead = || request.is_ahead_of(&state.view());
    let left = deadline.saturating_duration_since(clock::now()) / 2;
    let looked = timeout(left.min(LOOK_UP_TIMEOUT), async {
        while is_ahead() {
            tokio::select! {
                _ = views.changed() => {}
                fruitless = Arc::clone(&state.metadata.look_ups.fruitless).lock_owned() => {
                    if fruitless.is_some_and(|at| clock::since(at) < LOOK_UP_COOLDOWN) {
                        if asks_voters(state) {
                            break;
                        }
                        // The neighbors may lack the epoch too, while gossip is still spreading it.
                        drop(fruitless);
                        let _ = timeout(LOOK_UP_COOLDOWN, views.changed()).await;
                        continue;
                    }
                    // The lookup that held the lock may have found it.
                    if is_ahead() {
                        // Spawned, because other requests wait for it even if this one is
                        // cancelled.
                        tokio::spawn(look_up(Arc::clone(state), fruitless));
                    }
                }
            }
        }
    });
    if looked.await.is_err() {
        tracing::debug!(
            epoch = number_of(request.epoch),
            "timed out fetching the epoch that a request needs"
        );
    }
}

/// Asks peers for newer epochs, until one of them has some.
async fn look_up(state: Arc<State>, mut fruitless: OwnedMutexGuard<Option<Instant>>) {
    state.metrics.epoch_lookups.inc();
    let view = state.view();
    let has_news = || state.view().ordinal() > view.ordinal();
    let mut asked = ask_all(&state, sources(&state, &view));
    let asking = async { while !has_news() && asked.join_next().await.is_some() {} };
    let _ = timeout(LOOK_UP_TIMEOUT, asking).await;
    *fruitless = (!has_news()).then(clock::now);
}

/// The peers to ask for newer epochs.
fn sources(state: &State, view: &View) -> Vec<NodeId> {
    let overlay = state.peers.overlay(view);
    gossip::sources(&overlay, &view.tip.keepers, state.node, random::spread())
}

fn asks_voters(state: &State) -> bool {
    let view = state.view();
    gossip::asks_voters(view.members.ids(), &view.tip.keepers, state.node)
}

/// Fetches from these nodes concurrently.
fn ask_all(state: &Arc<State>, nodes: Vec<NodeId>) -> JoinSet<Result<(), String>> {
    let mut asked = JoinSet::new();
    for node in nodes.into_iter().filter(|node| *node != state.node) {
        let state = Arc::clone(state);
        asked.spawn(async move { fetch(&state, node).await });
    }
    asked
}

/// Fetches and applies all epochs that a peer has beyond this node's.
pub(super) async fn fetch(state: &Arc<State>, node: NodeId) -> Result<(), String> {
    loop {
        let ours = newest(state).await?;
        let (view, limits) = (state.view(), (FETCH_TIMEOUT, Reuse::Lasting));
        let found = state
            .links
            .ask::<Epochs>(&view, node, &ours, limits)
            .await?;
        let Deltas {
            cluster,
            newest,
            first,
            fork,
            records,
            ..
        } = found;
        if cluster != state.view().cluster {
            return Err(format!("the node belongs to cluster {cluster}"));
        }
        if fork {
            if newest.number > first {
                stop(state, format!("peer {node} is at epoch {}", newest.number));
            }
            return Err("the peer's metadata log does not contain this node's epoch".into());
        }
        if first > ours.number {
            return Err(format!(
                "the peer's metadata log starts at epoch {first}: earlier epochs must come from \
                 other nodes"
            ));
        }
        if records.is_empty() {
            return if newest == ours {
                apply_stored(state, ours).await
            } else {
                Ok(())
            };
        }
        let offer = MetadataQuestion::Offer(Offer::new(records, newest, newest));
        match answer(state, offer).await {
            Ok(MetadataAnswer::Holds(point)) if point.number > ours.number => {}
            // A recovering node stores the records, but gives no receipt.
            Ok(_) if self::newest(state).await?.number > ours.number => {}
            Ok(other) => return Err(format!("cannot apply the peer's epochs: {other:?}")),
            Err(_) => return Err("this node is shutting down".into()),
        }
    }
}

/// The head of this node's log.
async fn newest(state: &Arc<State>) -> Result<EpochId, String> {
    let newest = super::read_log(state, |log, _| Ok(log.newest())).await;
    newest.map_err(|error| error.to_string())
}
