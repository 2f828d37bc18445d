//! `annulet cluster status --wait`: waits until the cluster is healthy and balanced.

use super::status::{self, StatusArgs, counted, listed};
use crate::args::Common;
use crate::commands::bucket::moves::describe;
use crate::commands::membership::{name, short_name};
use crate::commands::space::Outlook;
use crate::failure::{Exit, Failure};
use crate::{clock, connect, output, units};
use annulet::admin::Problem;
use annulet::admin::{BucketMoveStatus, MemberState, MemberStatus, Progress, View};
use annulet::{Client, Error, ErrorKind, Reason};
use annulet_ring::health::broken_link;
use clap::Args;
use std::time::Duration;
use tokio::time::{sleep, timeout};

#[derive(Args, Debug)]
pub(crate) struct WaitArgs {
    /// First wait until every node is up, none is joining, leaving or recovering, and no rebalance
    /// is pending. The nodes do not have to be running yet
    #[arg(long, conflicts_with = "watch")]
    pub(super) wait: bool,
    /// With --wait: also wait until the cluster has at least this many nodes
    #[arg(long, value_name = "N", requires = "wait")]
    nodes: Option<usize>,
    /// With --wait: fail after this time, such as 90s or 10m [default: no limit]
    #[arg(long, value_name = "D", requires = "wait", value_parser = units::duration)]
    timeout: Option<Duration>,
}

pub(super) async fn run(shown: &StatusArgs, common: &Common) -> Result<Exit, Failure> {
    let args = &shown.until;
    let mut why = String::from("no node has answered");
    let limit = args.timeout.unwrap_or(Duration::MAX);
    let Ok(client) = timeout(limit, wait(args, common, &mut why)).await else {
        let limit = units::format_duration(limit);
        let why = format!("the cluster is not healthy and balanced after {limit}: {why}");
        return Err(Failure::from(Error::new(ErrorKind::Timeout, why))
            .advise("see `annulet cluster status` and the logs of the nodes, or raise --timeout"));
    };
    let client = client?;
    let shown = status::show(&client, shown, common.json).await;
    client.close().await;
    shown
}

/// Returns a client of the healthy cluster. Until then, `why` holds the latest reason to wait.
async fn wait(args: &WaitArgs, common: &Common, why: &mut String) -> Result<Client, Failure> {
    annulet_server::raise_open_files();
    let options = connect::options(common).resolve()?;
    let mut noted = (String::new(), None);
    let started = clock::now();
    let mut note = |(reason, cause): (String, Option<Reason>)| {
        let is_due = noted.1.is_none_or(|at| clock::now() - at >= NOTE_EVERY);
        let line = if cause == Some(Reason::Unreachable) && clock::now() - started < START_MAX {
            let seeds = options.seeds.as_deref().unwrap_or_default();
            format!("waiting for {} to start", listed(seeds))
        } else {
            format!("waiting: {reason}")
        };
        if !common.json && is_due && line != noted.0 {
            output::note(&line);
            noted = (line, Some(clock::now()));
        }
        *why = reason;
    };
    let pause = || pause(clock::now() - started);
    let client = loop {
        match options.connect_eagerly().await {
            Ok(client) => break client,
            Err(error) => note(transient(error)?),
        }
        pause().await;
    };
    loop {
        match obstacle(&client, args.nodes.unwrap_or(1)).await {
            Ok(None) => return Ok(client),
            Ok(Some(reason)) => note((reason, None)),
            Err(error) => note(transient(error)?),
        }
        pause().await;
    }
}

/// The pause before the next check of a wait that has lasted this long.
pub(super) async fn pause(waited: Duration) {
    sleep((waited / 10).clamp(PAUSE_MIN, PAUSE_MAX)).await;
}

/// The errors of a normal start are not shown for this long.
const START_MAX: Duration = Duration::from_secs(30);

/// The message and reason of an error that waiting can cure.
pub(super) fn transient(error: Error) -> Result<(String, Option<Reason>), Failure> {
    match error.kind() {
        // This is no normal start, so it is shown at once.
        _ if annulet::admin::founding::is_awaited(&error) => Ok((error.message().to_owned(), None)),
        ErrorKind::Unavailable | ErrorKind::Timeout | ErrorKind::Overloaded => {
            Ok((error.message().to_owned(), error.reason()))
        }
        _ => Err(error.into()),
    }
}

/// The first reason why the cluster is not healthy and balanced.
async fn obstacle(client: &Client, nodes: usize) -> Result<Option<String>, Error> {
    let before = client.newest_view().await?;
    let members = client.members().await;
    let view = client.view();
    let unwell = members.iter().filter(|member| member.state != "up");
    let unwell =
        unwell.map(|member| format!("{} is {}", short_name(&view, member.id), member.state));
    let progress = Progress::of(&view, &members);
    let found = membership_obstacle(&view, nodes)
        .or_else(|| some_of(unwell))
        .or_else(|| members.iter().find_map(|member| cut_link(&view, member)))
        .or_else(|| bucket_move(&view))
        .or_else(|| (!progress.is_still()).then(|| rebalancing(&view, &progress, &members)))
        .or_else(|| (view.point() != before.point()).then(|| "the cluster is changing".into()));
    if found.is_some() {
        return Ok(found);
    }
    let repairs = client.repair_status().await;
    let recovering = repairs.members.iter().filter(|member| {
        let report = member.report.as_ref();
        report.is_ok_and(|report| report.recovering_ranges > 0)
    });
    Ok(some_of(
        recovering.map(|member| format!("{} is recovering", member.address)),
    ))
}

/// The first peer that a node cannot reach.
fn cut_link(view: &View, member: &MemberStatus) -> Option<String> {
    let mut lost = member.health.as_ref()?.lost_peers.iter();
    let peer = lost.find(|peer| view.member(**peer).is_some())?;
    Some(format!("{}: {}", member.address, broken_link(view, *peer)))
}

/// An erasure moves nothing, so it is no obstacle.
fn bucket_move(view: &View) -> Option<String> {
    view.bucket_move()?;
    BucketMoveStatus::all(view, None).first().map(describe)
}

fn membership_obstacle(view: &View, nodes: usize) -> Option<String> {
    let changing = view
        .members
        .iter()
        .filter(|member| member.state != MemberState::Active);
    let changing = changing.map(|one| format!("{} is {}", name(view, one.id), one.state.as_str()));
    let count = view.members.len();
    some_of(changing).or_else(|| {
        let has = counted(count as u64, "node");
        (count < nodes).then(|| format!("the cluster has {has}, not {nodes}"))
    })
}

/// What is left to move, and the warnings of nodes, such as a filling disk, that can block it.
fn rebalancing(view: &View, progress: &Progress, members: &[MemberStatus]) -> String {
    let left = status::still_to_do(progress);
    let warnings = members.iter().filter_map(|member| {
        let warning = member.error.as_ref()?;
        Some(format!("{}: {warning}", short_name(view, member.id)))
    });
    let disks = Outlook::of(view, members).findings().into_iter();
    let full = disks.filter(|(_, finding)| finding.problem == Problem::NoRoom);
    let warnings =
        warnings.chain(full.map(|(id, finding)| format!("{}: {finding}", short_name(view, id))));
    some_of(warnings).map_or(left.clone(), |warnings| format!("{left}; {warnings}"))
}

fn some_of(reasons: impl Iterator<Item = String>) -> Option<String> {
    let reasons: Vec<_> = reasons.collect();
    (!reasons.is_empty()).then(|| listed(&reasons))
}

/// The pause between two checks grows from the first of these to the second, because each check
/// connects to every node and plans the rebalance.
const PAUSE_MIN: Duration = Duration::from_millis(200);
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// The shortest time between two notes.
const NOTE_EVERY: Duration = Duration::from_secs(2);
