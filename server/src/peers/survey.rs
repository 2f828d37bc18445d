//! Runs this node's part in a survey. `annulet_ring::peers::survey` divides the work.

use super::link::Reuse;
use crate::state::State;
use crate::{background, clock, metadata};
use annulet_protocol::ids::NodeId;
use annulet_protocol::metadata::{Copies, MetadataAnswer, MetadataQuestion};
use annulet_protocol::route;
use annulet_protocol::survey::{
    ClusterSummary, NodeCopies, NodeGroup, NodeList, SurveyReply, SurveyRequest, Topic, ZoneSummary,
};
use annulet_ring::peers::survey::{BUDGET_MS, Request, Survey, is_asked, whole_cluster};
use annulet_ring::rebalance::auto_remove::is_removable;
use annulet_ring::rebalance::cleanup;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};

/// The time that this node's own answer may take. It reads from the store.
const OWN_ANSWER: Duration = Duration::from_secs(2);
/// The least time between two surveys for clients.
const PAUSE: Duration = Duration::from_millis(500);

/// The latest summary for clients. It stays locked during a survey, so that concurrent callers
/// share one.
#[derive(Debug, Default)]
pub(crate) struct Latest(Mutex<Option<(Instant, ClusterSummary)>>);

/// A summary of the whole cluster for a client, from a survey that ends after its request.
pub(crate) async fn shared_summary(state: &Arc<State>) -> ClusterSummary {
    let asked = clock::now();
    let mut latest = state.peers.summary.0.lock().await;
    match &*latest {
        Some((ended, shared)) if *ended > asked => return shared.clone(),
        Some((ended, _)) => sleep(PAUSE.saturating_sub(clock::since(*ended))).await,
        None => {}
    }
    let summary = summary(state).await;
    latest.insert((clock::now(), summary)).1.clone()
}

/// Surveys the whole cluster.
pub(crate) async fn summary(state: &Arc<State>) -> ClusterSummary {
    run(state, whole_cluster(), BUDGET_MS).await.summary
}

/// The streaming progress of these nodes, as far as they answer.
pub(crate) async fn copies(
    state: &Arc<State>,
    nodes: Vec<NodeId>,
) -> Vec<(NodeId, MetadataAnswer)> {
    answers(run(state, Topic::Copies(NodeList { nodes }), BUDGET_MS).await)
}

/// The same, collected by a node in another region.
pub(crate) async fn copies_through(
    state: &State,
    delegate: NodeId,
    nodes: Vec<NodeId>,
) -> Vec<(NodeId, MetadataAnswer)> {
    let (_, reply) = send(state, Request::detour(delegate, nodes)).await;
    answers(reply.unwrap_or_default())
}

fn answers(reply: SurveyReply) -> Vec<(NodeId, MetadataAnswer)> {
    let answer = |one: NodeCopies| (one.node, MetadataAnswer::Copied(one.copies));
    reply.copies.into_iter().map(answer).collect()
}

/// Answers for this node and for the other nodes of a topic.
pub(crate) async fn run(state: &Arc<State>, topic: Topic, budget_ms: u64) -> SurveyReply {
    let began = clock::now();
    let members = state.view().members.clone();
    let (mut survey, requests) = Survey::begin(state.node, members.ids(), topic.clone(), budget_ms);
    let delegating = async {
        let send = |request| send(state, request);
        let mut sent: FuturesUnordered<_> = requests.into_iter().map(send).collect();
        while let Some((request, reply)) = sent.next().await {
            let elapsed_ms = clock::since(began).as_millis() as u64;
            let more = survey.handle_reply(request, reply, elapsed_ms);
            sent.extend(more.into_iter().map(send));
        }
    };
    let ((), own) = tokio::join!(delegating, own_reply(state, &topic));
    survey.finish(own)
}

async fn send(state: &State, request: Request) -> (Request, Option<SurveyReply>) {
    let view = state.view();
    let message = SurveyRequest {
        cluster: view.cluster,
        to: request.to,
        budget_ms: request.budget_ms as u32,
        topic: request.topic.clone(),
    };
    let reuse = if request.is_delegated() {
        Reuse::Never
    } else {
        Reuse::Brief
    };
    let (peer, limits) = (
        request.to,
        (Duration::from_millis(request.timeout_ms), reuse),
    );
    let reply = state
        .links
        .ask::<route::Survey>(&view, peer, &message, limits)
        .await;
    let reply = reply.inspect_err(|why| tracing::debug!(%peer, %why, "a survey request failed"));
    (request, reply.ok())
}

/// A node whose store does not answer counts as unreachable, as it does for heartbeats.
async fn own_reply(state: &Arc<State>, topic: &Topic) -> SurveyReply {
    let node = state.node;
    let mut reply = SurveyReply::default();
    if !is_asked(topic, node) {
        return reply;
    }
    let answering = async {
        if let Topic::Summary(_) = topic {
            reply.summary = own_summary(state).await?;
        } else if let MetadataAnswer::Copied(copies) = own_copies(state).await? {
            reply.copies.push(NodeCopies { node, copies });
        }
        Some(())
    };
    let answered = timeout(OWN_ANSWER, answering).await;
    if answered != Ok(Some(())) || state.pipeline.is_stuck() {
        reply.summary.unreachable.push(node);
    }
    reply
}

async fn own_copies(state: &Arc<State>) -> Option<MetadataAnswer> {
    // Until the startup heartbeats are done, the store may be a lost or rolled-back one.
    state
        .metadata
        .introduced(clock::now() + OWN_ANSWER)
        .await
        .then_some(())?;
    let question = MetadataQuestion::Copies(Copies {});
    metadata::answer(state, question).await.ok()
}

async fn own_summary(state: &Arc<State>) -> Option<ClusterSummary> {
    let status = background::status(state).await.ok()?;
    let report = status.report;
    let health = status.health.unwrap_or_default();
    let view = state.view();
    let repair = background::repair::published(state);
    let mut summary = ClusterSummary::default();
    summary.epoch = view.ordinal();
    let Some(member) = view.member(state.node) else {
        return Some(summary);
    };
    let mut zone = ZoneSummary::default();
    (zone.region, zone.zone) = (member.region.clone(), member.zone.clone());
    (zone.capacity, zone.stored_bytes) = (member.capacity.into(), report.stored_bytes);
    if !member.state.is_to_go() {
        zone.spare_bytes = health.disk.map_or(0, |disk| disk.spare_bytes);
    }
    summary.zones = vec![zone];
    summary.add_health(state.node, &member.region, &health);
    summary.silences = state.peers.heartbeats().silences();
    summary.silences.retain(|one| is_removable(&view, one.node));
    let unconfirmed = cleanup::unconfirmed(&view, member, *state.workers().cleanup.lock());
    summary.cleaning = NodeGroup::all(unconfirmed.map(|epoch| (state.node, epoch)));
    summary.holds = state.metadata.holds.groups();
    summary.repair_lag_ms = repair.lags.iter().map(|lag| lag.lag_ms).max().unwrap_or(0);
    summary.copied_bytes_per_second = report.copied_bytes_per_second;
    let own = health.findings.into_iter().flatten();
    let own = own.map(|finding| (state.node, finding));
    let shortages = state.metadata.shortages.all().into_iter();
    let shortages = shortages.map(|(node, problem)| (node, problem.into()));
    summary.add_findings(&Vec::from_iter(own.chain(shortages)));
    Some(summary)
}
