//! `annulet cluster repair`: starts a full repair on every node, and follows it.

use super::status::{counted, listed};
use crate::commands::membership::{is_replaced, short_name};
use crate::failure::{Exit, Failure};
use crate::output;
use crate::progress::Progress;
use crate::signals::StopSignals;
use annulet::Client;
use annulet::admin::{FullRepair, Repair, RepairProgress, RepairState, View};
use clap::Args;
use serde_json::{Value, json};
use std::time::Duration;

#[derive(Args, Debug)]
pub(crate) struct RepairArgs {
    /// Repair only this bucket [default: all buckets]
    #[arg(long, value_name = "NAME")]
    bucket: Option<String>,
    /// Show the progress until the repair ends, then a summary. Ctrl-C leaves the repair running
    #[arg(long)]
    wait: bool,
}

pub(super) const HELP: &str = "Replicas repair each other continuously, so this command is rarely \
    needed. It makes every node scan its ranges again and compare them with all other replicas. \
    The exit code is 3 unless the repair starts (with --wait: finishes) on every node.";

/// The pause between two polls of the nodes.
const POLL_EVERY: Duration = Duration::from_millis(250);
/// The length of each node's part of the progress bar.
const STEPS: u64 = 1_000;

pub(super) async fn run(client: &Client, args: &RepairArgs, json: bool) -> Result<Exit, Failure> {
    // Caught from the start, so that a signal never ends the command without a message.
    let mut signals = args.wait.then(StopSignals::catch).transpose()?;
    let mut repair = client.start_repair(args.bucket.as_deref()).await?;
    if let Some(signals) = &mut signals {
        follow(&mut repair, signals, json).await;
    }
    let members = repair.members();
    if json {
        output::json(&to_json(args.bucket.as_deref(), members))?;
    } else if args.wait {
        output::table(&rows(members))?;
        output::line(&summary(members))?;
    } else {
        output::line(&started(members))?;
    }
    if args.wait && repair.is_running() {
        return Err(Failure::failed(
            "interrupted while waiting; the repair continues on the nodes",
        ));
    }
    incomplete(&client.view(), members).map_or(Ok(Exit::Done), Err)
}

/// Shows the progress until the repair ends or a signal arrives.
async fn follow(repair: &mut Repair, signals: &mut StopSignals, json: bool) {
    let length = STEPS * repair.members().len() as u64;
    let progress = Progress::start("ranges scanned", Some(length), json);
    progress.say(&started(repair.members()));
    let polling = async {
        while repair.is_running() {
            tokio::time::sleep(POLL_EVERY).await;
            repair.refresh().await;
            let scanned = total(repair.members(), |figures| figures.scanned);
            progress.done(scanned, repair.members().iter().map(position).sum());
        }
    };
    tokio::select! {
        () = polling => {}
        _ = signals.next() => {}
    }
    progress.finish();
}

/// A node's steps on the bar. The last tenth stands for the comparison that follows the scan.
fn position(member: &RepairProgress) -> u64 {
    if member.state != RepairState::Running {
        return STEPS;
    }
    let steps = member.figures.scanned.saturating_mul(STEPS * 9 / 10);
    steps
        .checked_div(member.figures.ranges)
        .unwrap_or(0)
        .min(STEPS)
}

fn total(members: &[RepairProgress], figure: fn(&FullRepair) -> u64) -> u64 {
    let figures = members.iter().map(|member| figure(&member.figures));
    figures.fold(0, u64::saturating_add)
}

/// How many of the nodes are in a state, as in "2 of 3 nodes".
fn share(members: &[RepairProgress], state: RepairState) -> String {
    let count = members.iter().filter(|one| one.state == state).count();
    format!("{count} of {}", counted(members.len() as u64, "node"))
}

fn started(members: &[RepairProgress]) -> String {
    format!("repair started on {}", share(members, RepairState::Running))
}

fn summary(members: &[RepairProgress]) -> String {
    format!(
        "repair finished on {}: {}, {} repaired",
        share(members, RepairState::Finished),
        counted(total(members, |figures| figures.ranges), "range"),
        counted(total(members, |figures| figures.records), "record"),
    )
}

fn rows(members: &[RepairProgress]) -> Vec<Vec<String>> {
    let heading = ["NODE", "STATE", "RANGES", "REPAIRED", "FAILED"];
    let mut rows = vec![heading.map(str::to_owned).to_vec()];
    rows.extend(members.iter().map(|member| {
        vec![
            member.address.clone(),
            member.state.as_str().to_owned(),
            member.figures.ranges.to_string(),
            member.figures.records.to_string(),
            member.figures.failed.to_string(),
        ]
    }));
    rows
}

fn to_json(bucket: Option<&str>, members: &[RepairProgress]) -> Value {
    let nodes = members.iter().map(|member| {
        json!({
            "id": member.id.to_string(),
            "address": member.address,
            "state": member.state.as_str(),
            "ranges": member.figures.ranges,
            "scanned": member.figures.scanned,
            "records": member.figures.records,
            "failed_ranges": member.figures.failed,
            "error": member.error,
        })
    });
    json!({
        "bucket": bucket,
        "ranges": total(members, |figures| figures.ranges),
        "records": total(members, |figures| figures.records),
        "failed_ranges": total(members, |figures| figures.failed),
        "members": nodes.collect::<Vec<_>>(),
    })
}

/// Each state that makes a repair incomplete, its description, and its remedy.
const PROBLEMS: [(RepairState, &str, Option<&str>); 4] = [
    (
        RepairState::Unreachable,
        "unreachable",
        Some("restart or replace the unreachable nodes"),
    ),
    (
        RepairState::Unsupported,
        "rejected the request",
        Some("run the same release on the nodes and here"),
    ),
    (RepairState::Restarted, "restarted during the repair", None),
    (
        RepairState::Failed,
        "could not compare some ranges with every replica",
        Some("check `annulet cluster status` and the nodes' logs"),
    ),
];

/// The failure to report if the repair did not start or finish on some nodes.
fn incomplete(view: &View, members: &[RepairProgress]) -> Option<Failure> {
    let mut problems = Vec::new();
    let mut remedies = Vec::new();
    for (state, problem, remedy) in PROBLEMS {
        let nodes = members.iter().filter(|member| member.state == state);
        let (replaced, others) = nodes.partition(|member| is_replaced(view, member.id));
        let groups: [(Vec<_>, _); 2] = [
            (others, remedy),
            (replaced, Some("wait until the replacement has finished")),
        ];
        for (nodes, remedy) in groups.iter().filter(|(nodes, _)| !nodes.is_empty()) {
            let names: Vec<_> = nodes.iter().map(|one| short_name(view, one.id)).collect();
            problems.push(format!("{problem} ({})", listed(&names)));
            remedies.extend(*remedy);
        }
    }
    remedies.push("run the repair again");
    let why = format!("the repair is incomplete: {}", problems.join("; "));
    (!problems.is_empty()).then(|| Failure::failed(why).advise(remedies.join(", then ")))
}
