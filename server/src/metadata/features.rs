//! Collects the members' feature levels and raises the cluster's.
//! `annulet_ring::metadata::features` decides; this module supplies timers and connections.

use super::propose::{self, NotMade};
use crate::state::State;
use crate::{peers, random};
use annulet_protocol::bucket_settings::{BucketAction, Requirement};
use annulet_protocol::features::PURGE;
use annulet_protocol::ids::{ChangeId, NodeId};
use annulet_protocol::message::Heartbeat;
use annulet_protocol::metadata::BucketCommand;
use annulet_protocol::view::View;
use annulet_ring::metadata::features::Reports;
use annulet_ring::metadata::{Rejection, default_grace_ms};
use annulet_ring::rebalance::controller::leads;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The most members that are asked for their level at a time.
const ASKED_MAX: usize = 64;
/// The longest time that a bucket change waits for the members' levels.
const ASKING_MAX: Duration = Duration::from_secs(1);

/// The feature levels of this node and of its peers.
#[derive(Debug)]
pub(crate) struct Levels {
    /// The level that this node reports.
    pub(crate) own: u32,
    reports: Mutex<Reports>,
}

impl Levels {
    pub(super) fn new(own: u32) -> Self {
        Self {
            own,
            reports: Mutex::default(),
        }
    }
}

/// Records the level in a peer's heartbeat.
pub(crate) fn heard(state: &State, theirs: &Heartbeat) {
    let view = state.view();
    // While cluster files differ, an epoch would end the nodes that have the other file.
    let is_same_log = view.epoch > state.metadata.first() || theirs.point() == view.point();
    if is_same_log && is_below_own(state) {
        reports(state, &view).record(&view, theirs.node, theirs.feature_level);
    }
}

/// Returns once the cluster is at this node's level. Until then the controller asks and proposes.
pub(super) async fn run(state: &Arc<State>) {
    while is_below_own(state) {
        sleep(Duration::from_millis(state.limits.hello_ms)).await;
        if leads(&state.view(), state.node, |n| state.peers.is_in_touch(n)) {
            ask(state).await;
            try_raise(state).await;
        }
    }
}

/// Raises the level if the reports allow it. A failure is left to the controller's next attempt.
pub(super) async fn try_raise(state: &Arc<State>) {
    if let Err(why) = raise(state).await {
        tracing::warn!(?why, "the feature level cannot be raised yet");
    }
}

/// Raises the level ahead of a bucket command that depends on it, so that the result does not
/// depend on whether the controller got there first.
///
/// # Errors
/// [`NotMade`], with the nodes to upgrade if the command needs a higher level.
pub(super) async fn prepare(state: &Arc<State>, command: &BucketCommand) -> Result<(), NotMade> {
    let Some(action) = command.action() else {
        return Ok(());
    };
    if let Some(Requirement { setting, level }) = action.requirement() {
        return reach(state, level, Some(setting)).await;
    }
    if let BucketAction::Create(create) = &action
        && default_grace_ms(&create.settings.new_bucket(0, &create.name)).is_some()
    {
        return reach(state, PURGE, None).await;
    }
    Ok(())
}

/// Tries to raise the cluster to `level`. It is an error if that fails and a `setting` requires it.
pub(super) async fn reach(
    state: &Arc<State>,
    level: u32,
    setting: Option<&str>,
) -> Result<(), NotMade> {
    if state.view().feature_level() >= level {
        return Ok(());
    }
    // The cluster may be further than this node knows.
    let asking = async { tokio::join!(super::follow::ask_majority(state), ask(state)) };
    let _ = timeout(ASKING_MAX, asking).await;
    raise(state).await?;
    let view = state.view();
    if let Some(setting) = setting.filter(|_| view.feature_level() < level) {
        let rejection = reports(state, &view).rejection(&view, setting, level);
        return Err(NotMade::Rejection(rejection));
    }
    Ok(())
}

/// Asks the members that hold the level up, and stops at the first batch in which one still does.
async fn ask(state: &State) {
    let holdouts = || -> Vec<NodeId> {
        let view = state.view();
        let reports = reports(state, &view);
        let holdouts = reports.holdouts(&view, state.metadata.levels.own);
        holdouts.take(ASKED_MAX).map(|holdout| holdout.id).collect()
    };
    let mut asked = holdouts();
    while !asked.is_empty() {
        peers::heartbeats(state, asked.clone()).await;
        let left = holdouts();
        if left.iter().any(|node| asked.contains(node)) {
            return;
        }
        asked = left;
    }
}

async fn raise(state: &Arc<State>) -> Result<(), NotMade> {
    let change = ChangeId(random::bytes().map_err(|_| NotMade::Failed)?);
    let own = |view: &View| {
        let record = reports(state, view).raise(view, change);
        record.ok_or_else(|| Rejection::Conflict("the feature level cannot rise".into()))
    };
    let view = state.view();
    if view.member(state.node).is_none() || own(&view).is_err() {
        return Ok(());
    }
    match propose::make(state, change, own).await {
        Ok((view, _)) => {
            let level = view.feature_level();
            tracing::info!(level, "raised the cluster's feature level");
            Ok(())
        }
        // Another node raised it first, or a node joined.
        Err(NotMade::Rejection(_)) => Ok(()),
        // Only the raise can still take effect, not a change that waits for it.
        Err(NotMade::Unavailable { why, .. }) => Err(NotMade::Unavailable {
            why,
            exposed: false,
        }),
        Err(NotMade::Failed) => Err(NotMade::Failed),
    }
}

fn is_below_own(state: &State) -> bool {
    state.view().feature_level() < state.metadata.levels.own
}

/// The reports, with this node's own.
fn reports<'a>(state: &'a State, view: &View) -> MutexGuard<'a, Reports> {
    let Levels { own, reports } = &state.metadata.levels;
    // A panic elsewhere cannot leave a report half written.
    let mut reports = reports.lock().unwrap_or_else(PoisonError::into_inner);
    reports.record(view, state.node, *own);
    reports
}
