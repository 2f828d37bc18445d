//! Carries out the workers' actions.

use super::space::{free_bytes, needs_room};
use super::transfer::transfer;
use super::{apply_background, in_store};
use crate::clock;
use crate::delegate::settle;
use crate::metadata::reconcile::held_by;
use crate::peers::link::Reuse;
use crate::peers::request::ask_under;
use crate::state::State;
use crate::storage::ErasureStep;
use annulet_protocol::hash::KeyId;
use annulet_protocol::ids::NodeId;
use annulet_protocol::route::Reads;
use annulet_replica::fair::{Flow, Priority};
use annulet_replica::repair::maintenance::Maintenance;
use annulet_replica::rules::{Mutation, Task};
use annulet_replica::size_limit::recency;
use annulet_replica::workers::{Action, Lane, Outcome, Request};
use bytes::Bytes;
use std::sync::Arc;
use std::time::Duration;

/// It exceeds the wait of eviction, so that connecting to a distant replica can finish.
const READS_TIMEOUT: Duration = Duration::from_secs(2);
const STOPPING: &str = "the node is stopping";

type Ended = Result<Outcome, String>;

pub(super) async fn carry_out(state: &Arc<State>, action: Action) -> Outcome {
    let _slot = state.background.slots.take(state.node, &action).await;
    let ended = match action {
        Action::Ask(request) => {
            let peer = request.peer;
            let failed = |why| format!("a request to node {peer} failed: {why}");
            send(state, request).await.map_err(failed)
        }
        Action::Write(mutations) => {
            apply_background(state, mutations).await;
            Ok(Outcome::Done)
        }
        Action::Merge(tasks, priority) => merge(state, tasks, priority).await,
        Action::Maintain(work, priority) => maintain(state, work, priority).await,
        Action::Read => Ok(Outcome::Done),
        Action::Settle(keys) => {
            settle::expire(state, &keys).await;
            Ok(Outcome::Done)
        }
        Action::Erase(position) => erase(state, position).await,
        Action::Probe(nodes) => {
            let answers = held_by(state, nodes).await;
            Ok(Outcome::Reached(answers.into_keys().collect()))
        }
        Action::AskReads(peer, keys) => ask_reads(state, peer, &keys).await,
    };
    ended.unwrap_or_else(|why| {
        tracing::debug!(why, "a background action failed");
        Outcome::Failed(why)
    })
}

async fn send(state: &State, request: Request) -> Ended {
    let Request {
        peer,
        operations,
        timeout_ms,
        reply_bytes_max,
        lane,
    } = request;
    let limits = (Duration::from_millis(timeout_ms), reply_bytes_max);
    let sent = clock::now();
    let answers = match lane {
        Lane::Transfer | Lane::Replication | Lane::Urgent => {
            transfer(state, peer, operations, limits, lane).await?
        }
        Lane::Prompt(epoch) => ask_under(state, peer, epoch, operations, limits).await?,
    };
    let took_ms = clock::since(sent).as_millis() as u64;
    Ok(Outcome::Answers(answers, took_ms))
}

async fn merge(state: &State, tasks: Vec<Task>, priority: Priority) -> Ended {
    let mutations = tasks.into_iter().map(Mutation::Task).collect();
    let flow = priority.into();
    let _permit = state.background.written.acquire().await;
    let answers = state.pipeline.apply_background(flow, mutations).await;
    let answers = answers.map_err(|_| STOPPING)?;
    let answers = answers.ok_or("too many writes are queued")?;
    Ok(Outcome::Answers(answers, 0))
}

async fn maintain(state: &State, work: Maintenance, priority: Option<Priority>) -> Ended {
    let flow = Flow::of_step(&work, priority);
    let progress = state.pipeline.maintain(flow, work).await;
    let progress = progress.map_err(|_| STOPPING)?;
    let metrics = &state.metrics.repair;
    metrics.purged.inc_by(progress.purged);
    metrics.indexed.inc_by(progress.indexed);
    for range in &progress.mismatched {
        metrics.mismatches.inc();
        tracing::warn!(
            bucket = range.bucket,
            partition = range.partition,
            "a range's fingerprints did not match its records, and were rebuilt; check this \
             node's disk"
        );
    }
    state.workers().record_corrupt(&progress.corrupt);
    Ok(Outcome::Maintained(progress))
}

async fn erase(state: &Arc<State>, position: Bytes) -> Ended {
    let stepped = in_store(state, move |state| {
        let engine = state.pipeline.engine();
        engine.erase(&position, &|| free_bytes(state))
    });
    match stepped.await.ok_or(STOPPING)? {
        Ok(ErasureStep::Reached(position)) => Ok(Outcome::Erased(Some(position))),
        Ok(ErasureStep::Done) => Ok(Outcome::Erased(None)),
        Ok(ErasureStep::Waiting | ErasureStep::Cancelled) => Ok(Outcome::Done),
        Ok(ErasureStep::NeedsRoom(bytes)) => Err(needs_room(bytes)),
        Err(error) => Err(error.to_string()),
    }
}

async fn ask_reads(state: &State, peer: NodeId, keys: &[KeyId]) -> Ended {
    let view = state.view();
    let (question, limits) = (recency::question(keys), (READS_TIMEOUT, Reuse::Brief));
    let ages = state
        .links
        .ask::<Reads>(&view, peer, &question, limits)
        .await;
    let ages = ages.map_err(|why| format!("node {peer} did not report its reads: {why}"))?;
    let now_ms = state.pipeline.clock().now_ms();
    Ok(Outcome::Reads(recency::reads(keys, &ages, now_ms)))
}
