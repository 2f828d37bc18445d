//! Proposes the next epoch. A requested change is retried until it is decided or no longer applies.
//! An epoch that a crashed or partitioned proposer left unfinished is completed.

use super::{answer, features, follow, gossip, offer_after, read_log};
use crate::clock;
use crate::peers::{self, link::Reuse};
use crate::pipeline::Failed;
use crate::random;
use crate::state::State;
use crate::storage::wrap::Plain;
use annulet_protocol::ballot::Ballot;
use annulet_protocol::bucket::Bucket;
use annulet_protocol::ids::{ChangeId, NodeId};
use annulet_protocol::members::{LeaveMember, MemberCommand, MemberReply, MemberRequest};
use annulet_protocol::metadata::{
    BucketChange, BucketReply, BucketRequest, Copies, EpochId, EpochRecord, MetadataAnswer,
    MetadataQuestion, MetadataRequest, Offer,
};
use annulet_protocol::route::Propose;
use annulet_protocol::view::{Member, MemberState, View};
use annulet_replica::metadata::Unfinished;
use annulet_ring::metadata::proposer::{Effect, Outcome, Proposer, Question};
use annulet_ring::metadata::{self, Rejection};
use annulet_ring::rebalance::controller::QUESTION_MS;
use bytes::Bytes;
use futures_util::{StreamExt, future};
use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::MutexGuard;
use tokio::task::JoinSet;
use tokio::time::timeout;

/// How long a change is retried.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(4);
/// How long a decided change waits for a majority of the voters to apply it.
const VOTERS_TIMEOUT: Duration = Duration::from_secs(1);
/// The timeout of one message to one node.
pub(super) const QUESTION_TIMEOUT: Duration = Duration::from_millis(QUESTION_MS);
/// The backoff after being preempted. Jitter of up to the same again separates duelling proposers.
const PREEMPTED_BACKOFF: Duration = Duration::from_millis(20);
/// The backoff after too few voters answered.
const UNREACHABLE_BACKOFF: Duration = Duration::from_millis(200);
/// How long a proposer has to finish its epoch before others do. Jitter up to doubles it.
const FINISH_AFTER: Duration = Duration::from_millis(1_500);

/// Why a change was not applied.
#[derive(Debug)]
pub(crate) enum NotMade {
    Rejection(Rejection),
    /// Too few voters answered. If `exposed`, the change may still be applied later.
    Unavailable {
        why: String,
        exposed: bool,
    },
    /// The node is about to stop.
    Failed,
}

impl From<Failed> for NotMade {
    fn from(_: Failed) -> Self {
        Self::Failed
    }
}

/// Creates, changes or deletes a bucket.
///
/// # Errors
/// If the change is rejected or cannot be decided.
pub(crate) async fn change(
    state: &Arc<State>,
    request: &BucketRequest,
) -> Result<BucketReply, NotMade> {
    let BucketRequest {
        change, command, ..
    } = request;
    check_level(state).await?;
    let own = |view: &View| metadata::propose(view, *change, command);
    let (view, record) = make(state, *change, own).await?;
    // The change is decided even if this times out.
    let _ = timeout(VOTERS_TIMEOUT, notify_voters(state, &view, record.point())).await;
    reply(&view, request, &record)
}

/// Tells the voters that an epoch is settled, until a majority has applied it. Voters do not reveal
/// an epoch before that, and they are the nodes that are asked whether a bucket exists.
async fn notify_voters(state: &Arc<State>, view: &View, epoch: EpochId) {
    let voters = &view.tip.keepers;
    let mut asked = JoinSet::new();
    for &node in voters {
        let state = Arc::clone(state);
        let offer = MetadataQuestion::Offer(Offer::new(Vec::new(), epoch, epoch));
        asked.spawn(async move { ask(&state, node, offer).await });
    }
    let mut acting = 0;
    while acting <= voters.len() / 2
        && let Some(answer) = asked.join_next().await
    {
        if let Ok(Ok(MetadataAnswer::Holds(newest))) = answer {
            acting += usize::from(newest.ordinal() >= epoch.ordinal());
        }
    }
}

/// Applies a membership change.
///
/// # Errors
/// If the change is rejected or cannot be decided.
pub(crate) async fn change_member(
    state: &Arc<State>,
    request: &MemberRequest,
) -> Result<MemberReply, NotMade> {
    let MemberRequest {
        change, command, ..
    } = request;
    if let MemberCommand::AcceptLoss(LeaveMember { id }) = command {
        check_silent(state, *id).await?;
    }
    if let MemberCommand::CancelLeave(LeaveMember { id }) = command {
        check_not_replaced(state, *id).await?;
    }
    if let MemberCommand::Revoke(_)
    | MemberCommand::AutoRemove(_)
    | MemberCommand::Maintenance(_)
    | MemberCommand::AllowRegions(_)
    | MemberCommand::EraseDeleted(_) = command
    {
        check_level(state).await?;
    }
    let absent = absent(state, &state.view());
    let own = |view: &View| {
        let record = metadata::propose_member(view, *change, command, &absent);
        // No successor for a leaving voter may have sent a heartbeat yet, such as just after the
        // second node joined. Choose one anyway: nothing is proposed until it answers.
        record.or_else(|_| metadata::propose_member(view, *change, command, &[]))
    };
    let (view, record) = make(state, *change, own).await?;
    let id = match command {
        MemberCommand::Join(member) => Some(member.id),
        MemberCommand::Set(set) => Some(set.id),
        MemberCommand::Leave(leave)
        | MemberCommand::CancelLeave(leave)
        | MemberCommand::AcceptLoss(leave) => Some(leave.id),
        MemberCommand::Maintenance(set) => Some(set.id),
        MemberCommand::ListLength(_)
        | MemberCommand::Revoke(_)
        | MemberCommand::AutoRemove(_)
        | MemberCommand::EraseDeleted(_)
        | MemberCommand::AllowRegions(_) => None,
        MemberCommand::Unknown => return Err(NotMade::Failed),
    };
    Ok(MemberReply {
        cluster: view.cluster,
        epoch: record.point().ordinal(),
        member: id.and_then(|id| view.member(id).cloned()),
    })
}

/// Below the minimum feature level, only the members may change: older nodes could not decode other
/// records.
async fn check_level(state: &State) -> Result<(), NotMade> {
    let why = match features::obstacle(state) {
        Some(why) => why,
        None => match timeout(CHANGE_TIMEOUT, features::await_minimum(state)).await {
            Ok(()) => return Ok(()),
            Err(_) => "this node is still raising the cluster's feature level".into(),
        },
    };
    let exposed = false;
    Err(NotMade::Unavailable { why, exposed })
}

/// Only an unreachable node can be marked as lost. One that is already marked stays lost, even if
/// it is back.
async fn check_silent(state: &Arc<State>, node: NodeId) -> Result<(), NotMade> {
    let question = MetadataQuestion::Copies(Copies {});
    let view = state.view();
    let accepted_lost = |member: &Member| member.state == MemberState::Lost;
    if view.member(node).is_none_or(accepted_lost) || ask(state, node, question).await.is_err() {
        return Ok(());
    }
    let why = format!(
        "node {node} is reachable, so its data is not lost: decommission it with `annulet node \
         leave`"
    );
    Err(NotMade::Rejection(Rejection::Conflict(why)))
}

/// A replacement would decommission the node again at its next start. Only the replacement knows
/// that it is one, so one that is down goes unnoticed.
async fn check_not_replaced(state: &Arc<State>, node: NodeId) -> Result<(), NotMade> {
    let view = state.view();
    let staying = view.members.iter().filter(|one| !one.state.is_to_go());
    let heartbeats = peers::heartbeat_stream(state, &view, staying.map(|one| one.id).collect());
    let mut replacements =
        pin!(heartbeats.filter(|theirs| future::ready(theirs.replaces.contains(&node))));
    let Ok(Some(theirs)) = timeout(CHANGE_TIMEOUT, replacements.next()).await else {
        return Ok(());
    };
    Err(NotMade::Rejection(Rejection::Conflict(format!(
        "cannot cancel the decommission of node {node}: node {} replaces it; decommission that \
         node first",
        theirs.node
    ))))
}

/// The members without a recent heartbeat, sorted by id. They are not made voters.
pub(super) fn absent(state: &State, view: &View) -> Vec<NodeId> {
    let others = view.members.iter().map(|member| member.id);
    let others = others.filter(|node| *node != state.node);
    others.filter(|node| !state.peers.is_heard(*node)).collect()
}

/// Proposes the record that `own` builds until the change is decided. Returns a view that includes
/// the change, and its record.
///
/// # Errors
/// If the change is rejected or cannot be decided.
pub(super) async fn make(
    state: &Arc<State>,
    change: ChangeId,
    own: impl Fn(&View) -> Result<EpochRecord, Rejection>,
) -> Result<(Arc<View>, EpochRecord), NotMade> {
    let deadline = clock::now() + CHANGE_TIMEOUT;
    let mut exposed = false;
    let mut is_newest = false;
    let mut why = "other changes are in progress".to_owned();
    let unavailable = |why, exposed| Err(NotMade::Unavailable { why, exposed });
    if state.metadata.is_recovering() {
        let why = "this node is recovering its metadata after a torn write-ahead log";
        return unavailable(why.into(), exposed);
    }
    let Ok(mut turn) = timeout(CHANGE_TIMEOUT, state.metadata.turn.lock()).await else {
        return unavailable(why, exposed);
    };
    loop {
        let before = state.view();
        if let Some(record) = made(state, change).await? {
            return Ok((before, record));
        }
        if clock::now() >= deadline {
            return unavailable(why, exposed);
        }
        if state.metadata.log.lock().await.is_sealed() {
            let why = "a forced reconfiguration is unfinished: run `annulet cluster recover` to \
                       finish it";
            return unavailable(why.into(), exposed);
        }
        let wanted = match own(&before) {
            Ok(record) => record.encode(),
            Err(objection) if is_newest => return Err(NotMade::Rejection(objection)),
            // The change may depend on an epoch that this node does not have yet.
            Err(_) => {
                follow::ask_majority(state).await;
                is_newest = true;
                continue;
            }
        };
        let proposer = next(state, &mut turn, &before, wanted).await;
        match attempt(state, proposer, &mut exposed).await? {
            Outcome::Settled(record) => conclude(state, record).await?,
            Outcome::Unsettled(_) => {
                why =
                    "the change was decided, but too few metadata voters are reachable for it to \
                     take effect"
                        .into();
                pause(UNREACHABLE_BACKOFF).await;
            }
            Outcome::Lost(ballot) => {
                *turn = (*turn).max(ballot);
                pause(PREEMPTED_BACKOFF).await;
            }
            Outcome::Unreachable { why: said } => {
                let said = said.map(|said| format!(": {said}")).unwrap_or_default();
                let voters = before.tip.keepers.len();
                why = format!(
                    "fewer than a majority of the {voters} metadata voters are reachable{said}"
                );
                pause(UNREACHABLE_BACKOFF).await;
            }
        }
    }
}

/// The next proposer. An epoch that is decided but not yet settled is replicated first.
async fn next(
    state: &Arc<State>,
    turn: &mut MutexGuard<'_, Ballot>,
    view: &View,
    own: Bytes,
) -> Proposer {
    let unfinished = state.metadata.log.lock().await.unfinished();
    if let Some(Unfinished::Held(record)) = unfinished {
        return Proposer::spreading(view, record);
    }
    **turn = turn.next(state.metadata.proposer);
    Proposer::new(view, own, **turn)
}

/// The record of the epoch that applied the change, if any.
async fn made(state: &Arc<State>, change: ChangeId) -> Result<Option<EpochRecord>, NotMade> {
    let made = read_log(state, move |log, state| {
        log.made(&Plain(state.pipeline.engine()), change)
    });
    made.await.map_err(|error| NotMade::Unavailable {
        why: error.to_string(),
        exposed: true,
    })
}

/// The reply to an applied change. It has the bucket's current settings, or else those that it was
/// created with, or else only its number and name.
fn reply(
    view: &View,
    request: &BucketRequest,
    record: &EpochRecord,
) -> Result<BucketReply, NotMade> {
    let (number, made) = match record.buckets.first() {
        Some(BucketChange::Created(bucket)) => (bucket.number, Some(bucket.clone())),
        Some(BucketChange::Set(settings)) => (settings.number, None),
        Some(BucketChange::Regions(homes)) => (homes.number, None),
        Some(BucketChange::Deleted(of) | BucketChange::CancelMove(of)) => (of.number, None),
        Some(BucketChange::Move(target)) => (target.number, None),
        _ => return Err(NotMade::Failed),
    };
    let bucket = view.bucket(number).cloned().or(made);
    let bucket = bucket.unwrap_or_else(|| Bucket::new(number, request.command.bucket()));
    Ok(BucketReply {
        cluster: view.cluster,
        epoch: record.point().ordinal(),
        bucket,
    })
}

/// Applies and announces a record that is decided and stored by a majority of its voters.
pub(super) async fn conclude(state: &Arc<State>, record: Bytes) -> Result<(), Failed> {
    let Ok(decoded) = EpochRecord::decode(&record) else {
        return Ok(());
    };
    let point = decoded.point();
    let offer = Offer::new(vec![record.clone()], point, point);
    answer(state, MetadataQuestion::Offer(offer)).await?;
    gossip::announce(state, record, point);
    Ok(())
}

async fn pause(least: Duration) {
    let most = least.as_micros() as u64;
    let more = Duration::from_micros(random::spread() % most);
    tokio::time::sleep(least + more).await;
}

/// Completes an unfinished epoch if no other node does so in time. `since` is the time at which to
/// step in, and the result is its value for the next call.
pub(super) async fn finish(state: &Arc<State>, since: Option<Instant>) -> Option<Instant> {
    let unfinished = state.metadata.log.lock().await.unfinished();
    let unfinished = unfinished?;
    let Some(due) = since else {
        let more = random::spread() % FINISH_AFTER.as_millis() as u64;
        return Some(clock::now() + FINISH_AFTER + Duration::from_millis(more));
    };
    // A proposal in progress will finish it.
    let Ok(mut turn) = state.metadata.turn.try_lock() else {
        return Some(due);
    };
    if clock::now() < due {
        return Some(due);
    }
    let (Unfinished::Accepted(own) | Unfinished::Held(own)) = unfinished;
    let proposer = next(state, &mut turn, &state.view(), own).await;
    let mut exposed = false;
    match attempt(state, proposer, &mut exposed).await {
        Ok(Outcome::Settled(record)) => {
            tracing::info!("completed an epoch that was left unfinished");
            // A store failure stops the node by itself.
            let _ = conclude(state, record).await;
            return None;
        }
        Ok(Outcome::Lost(ballot)) => *turn = (*turn).max(ballot),
        Ok(Outcome::Unsettled(_) | Outcome::Unreachable { .. }) | Err(Failed) => {}
    }
    // Retry later, with new jitter.
    None
}

/// Runs one Paxos attempt. Sets `exposed` if another proposer could still decide its proposal.
pub(super) async fn attempt(
    state: &Arc<State>,
    mut proposer: Proposer,
    exposed: &mut bool,
) -> Result<Outcome, Failed> {
    let mut asked = JoinSet::new();
    let mut effects = VecDeque::from(proposer.start());
    loop {
        while let Some(effect) = effects.pop_front() {
            match effect {
                Effect::Ask(to, question) => spawn(&mut asked, state, to, question),
                Effect::Bring(to, after) => match offer_after(state, after).await {
                    Ok(Some(offer)) => {
                        spawn(&mut asked, state, to, MetadataQuestion::Offer(offer));
                    }
                    Ok(None) | Err(_) => effects.extend(proposer.handle_failure(to)),
                },
                Effect::Take(record) => {
                    let settled = state.view().point();
                    let offer = Offer::new(vec![record.clone()], settled, settled);
                    let offer = MetadataQuestion::Offer(offer);
                    match answer(state, offer).await? {
                        MetadataAnswer::Holds(_) => effects.extend(proposer.handle_taken()),
                        other => {
                            tracing::error!(?other, "failed to apply a decided epoch");
                            return Ok(Outcome::Unsettled(record));
                        }
                    }
                }
                Effect::Done(outcome) => {
                    *exposed |= proposer.is_exposed();
                    return Ok(outcome);
                }
            }
        }
        match asked.join_next().await {
            Some(Ok((from, Ok(answer)))) => effects.extend(proposer.handle_answer(from, answer)),
            Some(Ok((from, Err(why)))) => {
                tracing::debug!(keeper = %from.node, %why, "a metadata voter did not reply");
                effects.extend(proposer.handle_failure(from));
            }
            Some(Err(_)) => return Err(Failed),
            // Unreachable in practice: the attempt ends once every question is answered or has
            // failed.
            None => return Ok(Outcome::Unreachable { why: None }),
        }
    }
}

type VoterReply = (Question, Result<MetadataAnswer, String>);

fn spawn(
    asked: &mut JoinSet<VoterReply>,
    state: &Arc<State>,
    to: Question,
    question: MetadataQuestion,
) {
    let state = Arc::clone(state);
    asked.spawn(async move { (to, ask(&state, to.node, question).await) });
}

/// Sends a metadata question to a node, which may be this one.
pub(super) async fn ask(
    state: &Arc<State>,
    node: NodeId,
    question: MetadataQuestion,
) -> Result<MetadataAnswer, String> {
    ask_over(state, node, question, Reuse::Brief).await
}

/// Like [`ask`], with a choice of the connection pool.
pub(super) async fn ask_over(
    state: &Arc<State>,
    node: NodeId,
    question: MetadataQuestion,
    reuse: Reuse,
) -> Result<MetadataAnswer, String> {
    if node == state.node {
        let answered = answer(state, question).await;
        return answered.map_err(|_| "this node is shutting down".into());
    }
    let view = state.view();
    let request = MetadataRequest {
        cluster: view.cluster,
        question,
    };
    let limits = (QUESTION_TIMEOUT, reuse);
    let reply = state
        .links
        .ask::<Propose>(&view, node, &request, limits)
        .await?;
    Ok(reply.answer)
}
