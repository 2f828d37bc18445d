//! Runs a forced reconfiguration after a majority of the metadata voters is lost, only ever at an
//! operator's request. `annulet_ring::metadata::recovery` makes the decisions; this module supplies
//! timers and connections.

use super::propose::{self, QUESTION_TIMEOUT, attempt};
use super::{answer, follow, read_log};
use crate::descriptors::{self, QUESTIONS_MAX};
use crate::pipeline::Failed;
use crate::state::State;
use crate::storage::wrap::Plain;
use annulet_protocol::ids::ChangeId;
use annulet_protocol::metadata::recovery::{
    ForcedReconfiguration, RECOVERY_SECONDS_MAX, RecoverOutcome, RecoverReply, RecoverRequest,
};
use annulet_protocol::metadata::{EpochId, EpochRecord, MetadataAnswer, MetadataQuestion, Offer};
use annulet_protocol::view::View;
use annulet_replica::metadata::Unfinished;
use annulet_ring::metadata::Relation;
use annulet_ring::metadata::proposer::{Outcome as Spread, Proposer, Question};
use annulet_ring::metadata::recovery::{Effect, Outcome, Recovery, Report};
use bytes::Bytes;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::timeout;

/// The longest wait for a proposal in progress.
const PROPOSAL_WAIT: Duration = Duration::from_secs(5);
/// The timeout for fetching from a member that is ahead.
const FETCH_TIMEOUT: Duration = Duration::from_secs(5);
/// The attempts to replicate the record to the new voters, before the background task takes over.
const SPREADS_MAX: usize = 5;
/// The pause between those attempts.
const REPLICATION_BACKOFF: Duration = Duration::from_millis(200);

// Clients must still be waiting if half of 20,000 members are unreachable. Members are asked up to
// three times: before and after fetching newer epochs, and to fence them.
const _: () = {
    let silence = 10_000_usize.div_ceil(QUESTIONS_MAX) as u64 * QUESTION_TIMEOUT.as_secs();
    let longest = PROPOSAL_WAIT.as_secs() + FETCH_TIMEOUT.as_secs() + 3 * silence;
    assert!(longest < RECOVERY_SECONDS_MAX, "clients would give up");
};

/// Runs a forced reconfiguration, or a dry run unless the request sets `proceed`.
///
/// # Errors
/// [`Failed`]: the node is about to stop.
pub(crate) async fn recover(
    state: &Arc<State>,
    request: RecoverRequest,
) -> Result<RecoverReply, Failed> {
    let RecoverRequest {
        recovery, proceed, ..
    } = request;
    let Ok(_turn) = timeout(PROPOSAL_WAIT, state.metadata.turn.lock()).await else {
        let why = "this node is busy with another metadata change: try again".into();
        return Ok(reply(state, empty(state), RecoverOutcome::Refused(why)));
    };
    if let Some(begun) = begun(state, recovery).await {
        // This is a retry after a lost reply.
        let report = drive(state, recovery, false).await?;
        let outcome = replicate(state, begun).await?;
        return Ok(reply(state, report, outcome));
    }
    let mut report = drive(state, recovery, proceed).await?;
    let nothing = Outcome::Refused(String::new());
    let outcome = match std::mem::replace(&mut report.outcome, nothing) {
        Outcome::Possible(reconfiguration) => RecoverOutcome::Possible(reconfiguration),
        Outcome::Refused(why) => RecoverOutcome::Refused(why),
        Outcome::Interrupted(why) => RecoverOutcome::Interrupted(why),
        Outcome::Behind(node) => {
            let why = format!(
                "cannot fetch the newer epochs of node {node}: run the recovery on that node"
            );
            RecoverOutcome::Refused(why)
        }
        Outcome::Begun(record, reconfiguration) => {
            warn(&report, &reconfiguration);
            replicate(state, (record, reconfiguration)).await?
        }
    };
    Ok(reply(state, report, outcome))
}

/// Logs that epochs known only to the unreachable members are lost.
fn warn(report: &Report, reconfiguration: &ForcedReconfiguration) {
    let silent = report.members.iter().filter(|found| found.newest.is_none());
    let silent: Vec<_> = silent.map(|found| found.id.to_string()).collect();
    let EpochId {
        generation, number, ..
    } = reconfiguration.epoch;
    tracing::warn!(
        generation,
        epoch = number,
        lost = silent.join(", "),
        "forced reconfiguration of the metadata log: epochs known only to the lost nodes are \
         abandoned"
    );
}

fn reply(state: &State, report: Report, outcome: RecoverOutcome) -> RecoverReply {
    let Report {
        members,
        newest,
        voters,
        ..
    } = report;
    RecoverReply {
        cluster: state.view().cluster,
        node: state.node,
        members,
        newest,
        keepers: voters,
        outcome,
    }
}

fn empty(state: &State) -> Report {
    let view = state.view();
    Report {
        members: Vec::new(),
        newest: view.point(),
        voters: view.tip.keepers.clone(),
        outcome: Outcome::Refused(String::new()),
    }
}

/// The record of this recovery, if it is already stored here.
async fn begun(state: &Arc<State>, recovery: ChangeId) -> Option<(Bytes, ForcedReconfiguration)> {
    let made = read_log(state, move |log, state| {
        if let Some(Unfinished::Held(record)) = log.unfinished() {
            return Ok(EpochRecord::decode(&record).ok());
        }
        log.made(&Plain(state.pipeline.engine()), recovery)
    });
    let record = made.await.ok().flatten()?;
    let reconfiguration = ForcedReconfiguration {
        epoch: record.point(),
        keepers: record.voters.clone(),
    };
    (record.change == recovery).then(|| (record.encode(), reconfiguration))
}

/// Replicates the record to a majority of the new voters.
async fn replicate(
    state: &Arc<State>,
    begun: (Bytes, ForcedReconfiguration),
) -> Result<RecoverOutcome, Failed> {
    let (record, reconfiguration) = begun;
    for _ in 0..SPREADS_MAX {
        if state.view().ordinal() >= reconfiguration.epoch.ordinal() {
            return Ok(RecoverOutcome::Done(reconfiguration));
        }
        let proposer = Proposer::spreading(&state.view(), record.clone());
        if let Spread::Settled(record) = attempt(state, proposer, &mut false).await? {
            propose::conclude(state, record).await?;
            return Ok(RecoverOutcome::Done(reconfiguration));
        }
        tokio::time::sleep(REPLICATION_BACKOFF).await;
    }
    Ok(RecoverOutcome::Unsettled(reconfiguration))
}

/// Drives a recovery until its record is stored here. If another member is ahead, its epochs are
/// fetched, once.
async fn drive(state: &Arc<State>, recovery: ChangeId, proceed: bool) -> Result<Report, Failed> {
    let mut fetched = false;
    loop {
        let base = read_log(state, |log, _| {
            Ok((View::clone(log.newest_view()), log.first()))
        });
        let Ok(base) = base.await else {
            return Err(Failed);
        };
        let machine = Recovery::new(state.node, recovery, base, proceed, fetched);
        let report = run(state, machine).await?;
        match report.outcome {
            Outcome::Behind(node) if !fetched => {
                fetched = true;
                let fetching = timeout(FETCH_TIMEOUT, follow::fetch(state, node)).await;
                if let Ok(Err(why)) = fetching {
                    tracing::warn!(peer = %node, %why, "failed to fetch newer epochs");
                }
            }
            _ => return Ok(report),
        }
    }
}

type MemberReply = (Question, Result<(MetadataAnswer, Relation), String>);

async fn run(state: &Arc<State>, mut machine: Recovery) -> Result<Report, Failed> {
    let room = Arc::new(Semaphore::new(descriptors::questions()));
    let mut asked = JoinSet::<MemberReply>::new();
    let mut effects = VecDeque::from(machine.start());
    loop {
        while let Some(effect) = effects.pop_front() {
            match effect {
                Effect::Ask(to, question) => {
                    let state = Arc::clone(state);
                    let room = Arc::clone(&room);
                    asked.spawn(async move {
                        // The semaphore is never closed.
                        let _place = room.acquire_owned().await;
                        (to, ask(&state, to, question).await)
                    });
                }
                Effect::Take(records) => {
                    let point = state.view().point();
                    let offer = MetadataQuestion::Offer(Offer::new(records, point, point));
                    effects.extend(match answer(state, offer).await? {
                        MetadataAnswer::Holds(_) => machine.handle_taken(),
                        other => {
                            let why = format!("cannot store the new epoch on this node: {other:?}");
                            machine.handle_not_taken(why)
                        }
                    });
                }
                Effect::Done(report) => return Ok(*report),
            }
        }
        match asked.join_next().await {
            Some(Ok((from, Ok((answer, relation))))) => {
                effects.extend(machine.handle_answer(from, answer, relation));
            }
            Some(Ok((from, Err(why)))) => effects.extend(machine.handle_failure(from, why)),
            // A task panicked, or the recovery did not end with its last answer.
            Some(Err(_)) | None => return Err(Failed),
        }
    }
}

/// Asks a member, and compares its log with this node's.
async fn ask(
    state: &Arc<State>,
    to: Question,
    question: MetadataQuestion,
) -> Result<(MetadataAnswer, Relation), String> {
    let answer = propose::ask(state, to.node, question).await?;
    let MetadataAnswer::LogPosition(log_position) = &answer else {
        return Ok((answer, Relation::Same));
    };
    let theirs = log_position.newest;
    let relation = read_log(state, move |log, state| {
        log.relation(&Plain(state.pipeline.engine()), theirs)
    });
    let relation = relation.await.map_err(|error| error.to_string())?;
    Ok((answer, relation))
}
