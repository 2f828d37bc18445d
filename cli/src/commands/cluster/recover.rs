//! `annulet cluster recover`: forces a reconfiguration after a majority of the metadata voters is
//! lost, or accepts the loss of data that only lost nodes held.

pub(super) mod loss;

use super::status::listed;
use crate::args::Common;
use crate::commands::membership::name;
use crate::confirm::confirmed;
use crate::failure::{Exit, Failure};
use crate::output;
use annulet::admin::{
    ForcedReconfiguration, MemberFound, NodeId, RecoverOutcome, RecoverReply, View,
};
use annulet::{Client, Error, ErrorKind};
use clap::Args;
use loss::Loss;
use serde_json::{Value, json};
use std::io::IsTerminal;

#[derive(Args, Debug)]
pub(crate) struct RecoverArgs {
    /// Do not ask for confirmation: treat unreachable nodes as permanently lost
    #[arg(long)]
    yes: bool,
    /// Mark this node (id or address) as permanently lost. THIS CAN LOSE DATA and cannot be undone:
    /// partitions left without a majority of their replicas are rebuilt from the survivors, or
    /// recreated empty. Can be repeated, and also works while the metadata voters have a quorum
    #[arg(long, value_name = "NODE", value_delimiter = ',')]
    accept_loss: Vec<String>,
}

/// The word that confirms a recovery at the prompt.
const CONFIRMATION: &str = "recover";

pub(super) async fn run(
    client: &Client,
    args: &RecoverArgs,
    common: &Common,
) -> Result<Exit, Failure> {
    let plan = client.plan_recovery().await?;
    let view = client.view();
    let loss = if args.accept_loss.is_empty() {
        None
    } else {
        Some(Loss::of(client, &args.accept_loss).await?)
    };
    let recovers = matches!(plan.outcome, RecoverOutcome::Possible(_));
    if !recovers && loss.is_none() {
        return show(&plan, &view, common.json);
    }
    if !common.json {
        if let RecoverOutcome::Possible(forced) = &plan.outcome {
            found(&plan, &view)?;
            print_plan(&plan, forced, &view)?;
        }
        loss.iter().try_for_each(|loss| loss.show(&view))?;
    }
    let asks = !args.yes && !common.json && std::io::stdin().is_terminal();
    if !args.yes && (!asks || !confirmed(CONFIRMATION)?) {
        if common.json {
            output::json(&result_json(&plan, &view, loss.as_ref(), "possible"))?;
        }
        let why = "nothing was changed because the permanent loss of the nodes was not confirmed";
        return Err(Failure::usage(why)
            .advise("if the nodes are permanently lost, run the command again with --yes"));
    }
    let reply = if recovers {
        client.recover().await?
    } else {
        plan
    };
    let done = matches!(reply.outcome, RecoverOutcome::Done(_));
    if recovers && (!done || common.json && loss.is_none()) {
        return show(&reply, &client.view(), common.json);
    }
    if recovers && !common.json {
        report_outcome(&reply)?;
    }
    if let Some(loss) = &loss {
        loss.accept(client, common.json).await?;
        if common.json {
            output::json(&result_json(&reply, &client.view(), Some(loss), "done"))?;
        }
    }
    Ok(Exit::Done)
}

/// The JSON result of the recovery, with the accepted loss if `--accept-loss` was given.
fn result_json(reply: &RecoverReply, view: &View, loss: Option<&Loss>, result: &str) -> Value {
    let recovery = to_json(reply, view);
    match loss {
        None => recovery,
        Some(loss) => json!({ "recovery": recovery, "accepted_loss": loss.to_json(result) }),
    }
}

/// Prints the nodes' state and the outcome.
fn show(reply: &RecoverReply, view: &View, json: bool) -> Result<Exit, Failure> {
    if json {
        output::json(&to_json(reply, view))?
    } else {
        found(reply, view)?
    }
    if json && matches!(reply.outcome, RecoverOutcome::Done(_)) {
        Ok(Exit::Done)
    } else {
        report_outcome(reply)
    }
}

fn report_outcome(reply: &RecoverReply) -> Result<Exit, Failure> {
    let failed = |kind, why: &str| Failure::from(Error::new(kind, why));
    match &reply.outcome {
        RecoverOutcome::Done(ForcedReconfiguration { epoch, .. }) => {
            output::line(&format!(
                "recovered: epoch {} begins generation {}; remove the lost nodes with `annulet \
                 node leave`",
                epoch.number, epoch.generation
            ))?;
            Ok(Exit::Done)
        }
        RecoverOutcome::Unsettled(_) => Err(failed(
            ErrorKind::Unavailable,
            "the metadata log was restarted, but too few of the new voters have stored it yet",
        )
        .advise("the nodes keep retrying; check the epoch with `annulet cluster status`")),
        RecoverOutcome::Interrupted(why) => Err(failed(ErrorKind::Unavailable, why).advise(
            "run the command again: some nodes are fenced and decide no changes until a \
             recovery finishes",
        )),
        RecoverOutcome::Refused(why) => Err(failed(ErrorKind::Conflict, why)
            .advise("nothing was changed; check which nodes are up with `annulet cluster status`")),
        RecoverOutcome::Possible(_) | RecoverOutcome::Unknown => Err(Failure::failed(
            "the node's reply is from a newer release; upgrade the CLI",
        )),
    }
}

fn address(view: &View, id: NodeId) -> String {
    view.member(id)
        .map_or_else(|| "-".into(), |member| member.address.clone())
}

/// Prints a table of each node's newest epoch.
fn found(reply: &RecoverReply, view: &View) -> Result<(), Failure> {
    let heading = ["ID", "ADDRESS", "NEWEST EPOCH", "VOTER", "NOTE"];
    let mut rows = vec![heading.map(str::to_owned).to_vec()];
    rows.extend(reply.members.iter().map(|found| {
        vec![
            found.id.to_string(),
            address(view, found.id),
            found.newest.map_or_else(
                || "-".into(),
                |point| match point.generation {
                    0 => point.number.to_string(),
                    generation => format!("{} (generation {generation})", point.number),
                },
            ),
            if reply.keepers.contains(&found.id) {
                "yes".into()
            } else {
                "-".into()
            },
            note(found),
        ]
    }));
    output::table(&rows)
}

fn note(found: &MemberFound) -> String {
    let generation = found.newest.map_or(0, |newest| newest.generation);
    match found {
        MemberFound {
            newest: None, why, ..
        } => format!("NO ANSWER: {why}"),
        MemberFound { forks: true, .. } => {
            "DIVERGED: its metadata log has diverged from the newest one".into()
        }
        MemberFound { sealed, .. } if *sealed > generation => {
            format!("sealed for generation {sealed}: fenced by an unfinished recovery")
        }
        MemberFound { .. } => "-".into(),
    }
}

/// Prints the planned reconfiguration and its consequences.
fn print_plan(
    reply: &RecoverReply,
    forced: &ForcedReconfiguration,
    view: &View,
) -> Result<(), Failure> {
    let answers = |id: &NodeId| {
        let mut members = reply.members.iter();
        members.any(|found| found.id == *id && found.newest.is_some())
    };
    let all = reply.members.len();
    let there = reply
        .members
        .iter()
        .filter(|found| answers(&found.id))
        .count();
    let voters = reply.keepers.iter().filter(|voter| answers(voter)).count();
    let next: Vec<_> = forced.keepers.iter().map(|id| name(view, *id)).collect();
    output::line(&format!(
        "{there} of {all} nodes and {voters} of {} metadata voters are reachable.",
        reply.keepers.len()
    ))?;
    output::line(&format!(
        "To be done: continue the metadata log from epoch {} with epoch {} of generation {}. New \
         voters: {}.",
        reply.newest.number,
        forced.epoch.number,
        forced.epoch.generation,
        next.join(", ")
    ))?;
    if there < all {
        let silent = reply.members.iter().filter(|found| found.newest.is_none());
        let silent: Vec<_> = silent.map(|found| name(view, found.id)).collect();
        output::line(&format!(
            "The unreachable nodes will be treated as PERMANENTLY LOST: {}. Bucket and membership \
             changes that only they know are discarded, and a node that returns with such a change \
             exits. If they are only cut off, restore the network instead.",
            listed(&silent)
        ))?;
    }
    Ok(())
}

fn to_json(reply: &RecoverReply, view: &View) -> Value {
    let point = |point: &annulet::admin::EpochId| {
        json!({
            "generation": point.generation,
            "number": point.number,
            "hash": point.hash.to_string(),
        })
    };
    let ids = |ids: &[NodeId]| ids.iter().map(ToString::to_string).collect::<Vec<_>>();
    let members = reply.members.iter().map(|found| {
        json!({
            "id": found.id.to_string(),
            "address": address(view, found.id),
            "answers": found.newest.is_some(),
            "newest": found.newest.as_ref().map(point),
            "sealed": found.sealed,
            "forks": found.forks,
            "why": found.why,
        })
    });
    let forced = |forced: &ForcedReconfiguration| {
        let voters = ids(&forced.keepers);
        json!({ "epoch": point(&forced.epoch), "keepers": voters })
    };
    let (result, next, why) = match &reply.outcome {
        RecoverOutcome::Possible(next) => ("possible", Some(forced(next)), None),
        RecoverOutcome::Done(next) => ("done", Some(forced(next)), None),
        RecoverOutcome::Unsettled(next) => ("unsettled", Some(forced(next)), None),
        RecoverOutcome::Refused(why) => ("refused", None, Some(why)),
        RecoverOutcome::Interrupted(why) => ("interrupted", None, Some(why)),
        RecoverOutcome::Unknown => ("unknown", None, None),
    };
    json!({
        "result": result,
        "why": why,
        "next": next,
        "newest": point(&reply.newest),
        "keepers": ids(&reply.keepers),
        "members": members.collect::<Vec<_>>(),
    })
}
