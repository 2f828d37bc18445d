//! Proposes the automatic changes to a view. `annulet_ring::rebalance::controller` makes the
//! decisions; this module supplies timers, threads and connections.

use super::propose::{self, NotMade};
use super::space;
use crate::clock;
use crate::peers::survey;
use crate::random;
use crate::state::State;
use annulet_protocol::ids::{ChangeId, NodeId};
use annulet_protocol::metadata::{EpochRecord, MetadataAnswer, MetadataQuestion, Offer};
use annulet_protocol::view::View;
use annulet_ring::metadata::Rejection;
use annulet_ring::peers::survey::{RegionShare, by_region};
use annulet_ring::rebalance::controller::{
    Controller, EVERY_MS, Effect, Findings, Look, is_surveyed, leads,
};
use annulet_ring::rebalance::reconcile;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

/// The interval between checks while no rebalance is in progress.
const EVERY: Duration = Duration::from_millis(EVERY_MS);
/// The most nodes that are asked at a time.
const ASKED_MAX: usize = 64;

/// Proposes rebalance steps while this node is the controller.
pub(super) async fn run(state: &Arc<State>) {
    let started = clock::now();
    let mut controller = Controller::default();
    // Before the first pause, in which a dead node may be decommissioned.
    controller.handle_view(&state.view(), is_controller(state, &state.view()));
    let mut pause = EVERY;
    loop {
        tokio::time::sleep(pause).await;
        pause = EVERY;
        let view = state.view();
        let leads = is_controller(state, &view);
        controller.handle_view(&view, leads);
        if !leads || controller.is_done_with(&view) {
            state.peers.set_unanswered(Vec::new());
            space::set_without_room(state, Vec::new());
            continue;
        }
        let began = clock::now();
        let stepped = step(state, &view, &mut controller, started).await;
        state.peers.set_unanswered(controller.unanswered());
        space::set_without_room(state, controller.without_room());
        match stepped {
            Ok(found) => {
                let took_ms = clock::since(began).as_millis() as u64;
                pause = Duration::from_millis(controller.handle_end(&view, found, took_ms));
            }
            Err(NotMade::Rejection(objection)) => {
                tracing::debug!(%objection, "the next rebalance step no longer applies");
            }
            Err(NotMade::Unavailable { why, .. }) => {
                tracing::warn!(%why, "the next rebalance step cannot be decided now");
            }
            Err(NotMade::Failed) => return,
        }
    }
}

/// Whether this node drives rebalancing.
pub(crate) fn is_controller(state: &State, view: &View) -> bool {
    leads(view, state.node, |node| state.peers.is_in_touch(node))
}

/// Proposes the next step. Returns whether there was one.
async fn step(
    state: &Arc<State>,
    view: &Arc<View>,
    controller: &mut Controller,
    started: Instant,
) -> Result<bool, NotMade> {
    let Ok(bits) = random::bytes() else {
        return Ok(false);
    };
    let change = ChangeId(bits);
    let Some(record) = look(state, view, change, controller, started).await? else {
        return Ok(false);
    };
    let opened = record.lists.len();
    let members = record.members.len();
    tracing::info!(lists = opened, members, "proposing the next rebalance step");
    let own = |now: &View| {
        if now.point() == view.point() {
            Ok(record.clone())
        } else {
            Err(Rejection::Conflict("the view has changed".into()))
        }
    };
    propose::make(state, change, own).await?;
    Ok(true)
}

/// Asks the members involved for their progress, and returns the next record, if any.
async fn look(
    state: &Arc<State>,
    view: &Arc<View>,
    change: ChangeId,
    controller: &mut Controller,
    started: Instant,
) -> Result<Option<EpochRecord>, NotMade> {
    let now_ms = || clock::since(started).as_millis() as u64;
    let (mut look, mut next) = Look::begin(controller, Arc::clone(view), change, now_ms());
    loop {
        next = match next {
            Effect::Ask(members, question) => {
                let answers = ask_regions(state, view, &members, &question).await;
                look.handle_answers(controller, answers, now_ms())
            }
            Effect::Plan(found) => {
                let record = plan(state, view, change, found).await?;
                look.handle_plan(record)
            }
            Effect::Done(record) => return Ok(record),
        };
    }
}

/// Asks members directly, and those of a region that is cut off from this one through another too.
async fn ask_regions(
    state: &Arc<State>,
    view: &View,
    members: &[NodeId],
    question: &MetadataQuestion,
) -> Vec<(NodeId, MetadataAnswer)> {
    let shares = by_region(view, state.node, members, |node| state.peers.is_heard(node));
    let ask = |RegionShare { nodes, detours }| async move {
        let through = |delegate| survey::copies_through(state, delegate, nodes.clone()).boxed();
        let routes: FuturesUnordered<_> = detours.into_iter().map(through).collect();
        routes.push(match question {
            MetadataQuestion::Copies(_) if is_surveyed(view) => {
                survey::copies(state, nodes).boxed()
            }
            _ => ask_all(state, nodes, question).boxed(),
        });
        // One route is enough, and the cut one would take a whole timeout.
        let mut working = routes.filter(|answers| std::future::ready(!answers.is_empty()));
        working.next().await.unwrap_or_default()
    };
    join_all(shares.into_iter().map(ask)).await.concat()
}

/// Plans the next record. `None` if nothing is due or planning fails.
async fn plan(
    state: &Arc<State>,
    view: &Arc<View>,
    change: ChangeId,
    found: Findings,
) -> Result<Option<EpochRecord>, NotMade> {
    let absent = propose::absent(state, view);
    let before = Arc::clone(view);
    let follows = move || {
        let missing = found.missing(&absent);
        let over = (&found.done[..], &found.handed[..]);
        reconcile::follow(&before, change, over, missing, found.limits(&before))
    };
    match tokio::task::spawn_blocking(follows).await {
        Ok(Ok(record)) => Ok(record),
        Ok(Err(error)) => {
            tracing::error!(%error, "cannot plan a partition table for the current nodes");
            Ok(None)
        }
        // The node's other tasks continue, and the next view may not trigger the bug.
        Err(error) if error.is_panic() => {
            tracing::error!(%error, "rebalance planning panicked; this is a bug, please report it");
            Ok(None)
        }
        Err(_) => Err(NotMade::Failed),
    }
}

/// The ordinal of the log head of each node that answers.
pub(crate) async fn held_by(state: &Arc<State>, nodes: Vec<NodeId>) -> BTreeMap<NodeId, u64> {
    let offer = MetadataQuestion::Offer(Offer::question());
    let answers = ask_all(state, nodes, &offer).await.into_iter();
    let held = answers.filter_map(|(node, answer)| match answer {
        MetadataAnswer::Holds(point) => Some((node, point.ordinal())),
        _ => None,
    });
    held.collect()
}

/// Asks the nodes concurrently, and omits those that fail.
async fn ask_all(
    state: &Arc<State>,
    nodes: Vec<NodeId>,
    question: &MetadataQuestion,
) -> Vec<(NodeId, MetadataAnswer)> {
    let mut answers = Vec::new();
    let mut asked = JoinSet::new();
    for node in nodes {
        if asked.len() >= ASKED_MAX {
            answers.extend(asked.join_next().await);
        }
        let state = Arc::clone(state);
        let question = question.clone();
        asked.spawn(async move { (node, propose::ask(&state, node, question).await) });
    }
    while let Some(answer) = asked.join_next().await {
        answers.push(answer);
    }
    let said = answers.into_iter().filter_map(|answer| {
        let (node, answer) = answer.ok()?;
        Some((node, answer.ok()?))
    });
    said.collect()
}
