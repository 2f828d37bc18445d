//! Follows a membership change to its end, and reports what it waits for.

use super::status;
use super::wait::{pause, transient};
use crate::commands::membership::name;
use crate::failure::Failure;
use crate::{clock, output};
use annulet::admin::{MemberStatus, NodeId, Progress, View};
use annulet::{Client, Error, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

/// The cluster at one check.
pub(crate) struct Check {
    pub(crate) view: Arc<View>,
    pub(crate) members: Vec<MemberStatus>,
    pub(crate) progress: Progress,
}

/// Checks the cluster until `outcome` returns one. An outage does not end the wait.
pub(crate) async fn until<T>(
    client: &Client,
    is_quiet: bool,
    mut outcome: impl FnMut(&Check) -> Result<Option<T>, Failure>,
) -> Result<T, Failure> {
    let started = clock::now();
    let mut noted = Vec::new();
    let mut noted_at = started;
    loop {
        let lines = match check(client).await {
            Ok(check) => match outcome(&check)? {
                Some(outcome) => return Ok(outcome),
                None if is_quiet => Ok(Vec::new()),
                None => report(client, &check).await,
            },
            Err(error) => Err(error),
        };
        let lines = match lines {
            Ok(lines) => lines,
            Err(error) => vec![format!("waiting: {}", transient(error)?.0)],
        };
        let is_due = lines.len() != noted.len() || clock::now() - noted_at >= NOTE_EVERY;
        if is_due && !is_quiet {
            let news = lines.iter().filter(|line| !noted.contains(*line));
            news.for_each(|line| output::note(line));
            noted = lines;
            noted_at = clock::now();
        }
        pause(clock::now() - started).await;
    }
}

/// Whether these decommissioning nodes have all left. Fails if one of them stays after all, because
/// success would tell the operator to stop it.
pub(crate) fn have_left(view: &View, leaving: &[NodeId]) -> Result<bool, Failure> {
    let members: Vec<_> = leaving.iter().filter_map(|id| view.member(*id)).collect();
    let Some(stays) = members.iter().find(|member| !member.state.is_to_go()) else {
        return Ok(members.is_empty());
    };
    let why = format!("the decommission of {} was cancelled", name(view, stays.id));
    Err(Failure::from(Error::new(ErrorKind::Conflict, why))
        .advise("keep the node running, because it is still a member"))
}

async fn check(client: &Client) -> Result<Check, Error> {
    client.newest_view().await?;
    let members = client.members().await;
    let view = client.view();
    Ok(Check {
        progress: Progress::of(&view, &members),
        view,
        members,
    })
}

/// What is left to move, and what holds it up.
async fn report(client: &Client, check: &Check) -> Result<Vec<String>, Error> {
    let progress = &check.progress;
    let mut lines = Vec::from_iter((!progress.is_still()).then(|| status::still_to_do(progress)));
    lines.extend(status::obstacles(client, &check.members).await?);
    Ok(lines)
}

/// The shortest time between two reports, unless an obstacle appears or ends.
const NOTE_EVERY: Duration = Duration::from_secs(5);
