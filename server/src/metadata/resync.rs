//! Recovers the metadata log after a torn write-ahead log. `annulet_replica::metadata::resync`
//! makes the decisions.

use super::propose::{QUESTION_TIMEOUT, ask};
use super::{apply, read_log};
use crate::clock;
use crate::pipeline::Failed;
use crate::state::State;
use annulet_protocol::ids::NodeId;
use annulet_protocol::metadata::{MetadataAnswer, MetadataQuestion};
use annulet_replica::metadata::resync::{Probe, Report};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::sleep;

/// Time until no proposer still waits for replies to the questions that this node answered before
/// it crashed.
const PROPOSERS_DONE: Duration = QUESTION_TIMEOUT.saturating_add(Duration::from_millis(500));
/// Time between two rounds that bring no newer epoch.
const RETRY: Duration = Duration::from_millis(200);
/// Time between two warnings that too few voters answer.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// Returns once the metadata is recovered, or at once if there is nothing to recover.
///
/// # Errors
/// [`Failed`]: the node is about to stop.
pub(super) async fn run(state: &Arc<State>) -> Result<(), Failed> {
    let Some(first) = next_probe(state).await? else {
        return Ok(());
    };
    if state.view().tip.keepers == [state.node] {
        tracing::error!(
            "the tail of the write-ahead log was torn, and there is no other metadata voter to \
             recover from; the last change to buckets or members may be lost, and so may the last \
             acknowledged writes that have no other replica"
        );
    } else {
        tracing::warn!("recovering the metadata log from the other voters before serving");
    }
    if !first.peers.is_empty() {
        sleep(PROPOSERS_DONE).await;
    }
    let mut warned = clock::now();
    while let Some(probe) = next_probe(state).await? {
        let Some(silent) = round(state, probe).await? else {
            continue;
        };
        if clock::since(warned) >= WARNING_INTERVAL {
            warned = clock::now();
            tracing::warn!(
                silent = silent.join(", "),
                "cannot recover the metadata log yet; start the other metadata voters, or run \
                 `annulet cluster recover` if they are permanently lost"
            );
        }
        sleep(RETRY).await;
    }
    tracing::info!(epoch = state.view().epoch, "recovered the metadata log");
    Ok(())
}

async fn next_probe(state: &Arc<State>) -> Result<Option<Probe>, Failed> {
    let probe = read_log(state, |log, _| Ok(log.probe())).await;
    probe.map_err(|_| Failed)
}

/// Runs one probe. Returns the peers that did not answer, or `None` if it made progress.
async fn round(state: &Arc<State>, probe: Probe) -> Result<Option<Vec<String>>, Failed> {
    let Probe {
        of,
        mut peers,
        questions,
    } = probe;
    let mut asked = JoinSet::new();
    for &node in &peers {
        asked.spawn(report(Arc::clone(state), node, questions.clone()));
    }
    // A sole voter needs no report, so it must not decide before the others had their chance.
    let awaits_all = state.view().tip.keepers == [state.node];
    let mut reports = Vec::new();
    loop {
        if let Some(Ok(Some(report))) = asked.join_next().await {
            peers.remove(&report.node);
            reports.push(report);
        }
        if awaits_all && !asked.is_empty() {
            continue;
        }
        let reports = reports.clone();
        let merged = apply(state, move |log, store| {
            log.handle_reports(store, of, &reports)
        });
        let has_advanced = matches!(merged.await?, MetadataAnswer::Holds(newest) if newest != of);
        if has_advanced || !state.metadata.is_recovering() {
            return Ok(None);
        }
        if asked.is_empty() {
            return Ok(Some(peers.iter().map(ToString::to_string).collect()));
        }
    }
}

async fn report(
    state: Arc<State>,
    node: NodeId,
    questions: Vec<MetadataQuestion>,
) -> Option<Report> {
    let mut answers = Vec::new();
    for question in questions {
        answers.push(ask(&state, node, question).await.ok()?);
    }
    Some(Report { node, answers })
}
