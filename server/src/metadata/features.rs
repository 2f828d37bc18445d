//! Collects the members' feature levels and raises the cluster's.
//! `annulet_ring::metadata::features` decides; this module supplies timers and connections.

use super::propose::{self, NotMade};
use crate::state::State;
use crate::{peers, random};
use annulet_protocol::features::MINIMUM;
use annulet_protocol::ids::ChangeId;
use annulet_protocol::message::Heartbeat;
use annulet_protocol::sync::Mutex;
use annulet_protocol::view::View;
use annulet_ring::metadata::Rejection;
use annulet_ring::metadata::features::Reports;
use annulet_ring::rebalance::controller::leads;
use arc_swap::ArcSwapOption;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The most members that are asked for their level at a time.
const ASKED_MAX: usize = 64;
/// The pause between two attempts to reach the minimum level.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// The pause before the first attempt to reach a higher level. It doubles up to the heartbeat
/// interval, so that a new cluster has every feature soon after its last node has started.
const FIRST_DELAY: Duration = Duration::from_millis(50);

/// The feature levels of this node and of its peers.
#[derive(Debug)]
pub(crate) struct Levels {
    /// The level that this node reports.
    pub(crate) own: u32,
    reports: Mutex<Reports>,
    /// Why the last attempt did not reach the minimum level.
    obstacle: ArcSwapOption<String>,
}

impl Levels {
    pub(super) fn new(own: u32) -> Self {
        Self {
            own,
            reports: Mutex::default(),
            obstacle: ArcSwapOption::empty(),
        }
    }
}

/// Records the level in a peer's heartbeat.
pub(crate) fn heard(state: &State, theirs: &Heartbeat) {
    let view = state.view();
    // A node with another cluster file has another log, and cannot vote in this one.
    let is_same_log = view.epoch > state.metadata.first() || theirs.point() == view.point();
    if is_same_log && is_below_own(state) {
        reports(state, &view).record(&view, theirs.node, theirs.feature_level);
    }
}

/// Waits until the cluster is at the lowest level at which this version serves.
pub(crate) async fn await_minimum(state: &State) {
    let mut changes = state.metadata.changes();
    while is_below_minimum(state) && changes.changed().await.is_ok() {}
}

/// Why there is no point in waiting for the minimum level now.
pub(crate) fn obstacle(state: &State) -> Option<String> {
    let why = state.metadata.levels.obstacle.load_full()?;
    is_below_minimum(state).then(|| why.to_string())
}

/// Returns once the cluster is at this node's level. Every node tries to reach the minimum level,
/// and only the controller a higher one.
pub(super) async fn run(state: &Arc<State>) {
    while is_below_minimum(state) {
        attempt(state).await;
        let view = state.view();
        let why = reports(state, &view).obstacle(&view).map(Arc::new);
        let before = state.metadata.levels.obstacle.swap(why.clone());
        if let Some(why) = why.filter(|why| before.as_ref() != Some(why)) {
            tracing::warn!(%why, "this node cannot serve yet");
        }
        timeout(RETRY_DELAY, await_minimum(state)).await.ok();
    }
    let mut delay = FIRST_DELAY;
    while is_below_own(state) {
        delay = delay.min(Duration::from_millis(state.limits.hello_ms));
        sleep(delay).await;
        delay *= 2;
        if leads(&state.view(), state.node, |n| state.peers.is_in_touch(n)) {
            attempt(state).await;
        }
    }
}

/// Asks the members for their levels, and raises the cluster's if they allow it.
async fn attempt(state: &Arc<State>) {
    let Ok(change) = random::bytes().map(ChangeId) else {
        return;
    };
    let own = |view: &View| {
        let record = reports(state, view).raise(view, change);
        record.ok_or_else(|| Rejection::Conflict("the feature level cannot rise".into()))
    };
    let view = state.view();
    let unconfirmed = reports(state, &view).unconfirmed(&view, state.metadata.levels.own);
    for asked in unconfirmed.chunks(ASKED_MAX) {
        let answers = peers::heartbeats(state, asked.to_vec()).await;
        let mut reports = reports(state, &view);
        let is_silent = |node: &&_| answers.iter().all(|answer| answer.node != **node);
        for node in asked.iter().filter(is_silent) {
            reports.forget(*node);
        }
        let is_raised = state.view().feature_level() > view.feature_level();
        if is_raised || reports.obstacle(&view).is_some() {
            return;
        }
    }
    let view = state.view();
    if view.member(state.node).is_none() || own(&view).is_err() {
        return;
    }
    match propose::make(state, change, own).await {
        Ok((view, _)) => {
            let level = view.feature_level();
            tracing::info!(level, "raised the cluster's feature level");
        }
        // Another node raised it first, or this one is about to stop.
        Err(NotMade::Rejection(_) | NotMade::Failed) => {}
        Err(NotMade::Unavailable { why, .. }) => {
            tracing::warn!(why, "the feature level cannot be raised yet");
        }
    }
}

fn is_below_minimum(state: &State) -> bool {
    state.view().feature_level() < MINIMUM
}

fn is_below_own(state: &State) -> bool {
    state.view().feature_level() < state.metadata.levels.own
}

/// The reports, with this node's own.
fn reports<'a>(state: &'a State, view: &View) -> MutexGuard<'a, Reports> {
    let Levels { own, reports, .. } = &state.metadata.levels;
    let mut reports = reports.lock();
    reports.record(view, state.node, *own);
    reports
}
