//! `annulet bucket move` and `annulet bucket erase`: start the work, and follow it to its end.

use super::report::{homes, region_name};
use super::{find, missing, refused};
use crate::args::Common;
use crate::commands::cluster::status::{counted, listed};
use crate::commands::{redundancy, space};
use crate::failure::{Exit, Failure};
use crate::{clock, output};
use annulet::admin::View;
use annulet::admin::{BucketMovePlan, BucketMoveSpec, BucketMoveStatus, MovePhase, RegionPlan};
use annulet::{Client, ErrorKind};
use clap::Args;
use indicatif::BinaryBytes;
use serde_json::{Value, json};
use std::time::Duration;

/// The pause between two polls is a tenth of the time waited, within these bounds.
const PAUSE_MIN: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(15);

pub(super) const MOVE_HELP: &str = "Reads and writes continue during the move. The cluster \
    finishes it by itself, so this command can be interrupted: without options, it follows the \
    move again.\n\
    It exits with 1 if a node was removed before it confirmed that it had erased the bucket.";

#[derive(Args, Debug)]
pub(crate) struct MoveArgs {
    /// Bucket name
    name: String,
    /// New replication factor in each region, 1 to 7
    #[arg(long, value_name = "N")]
    replicas: Option<u8>,
    /// New home regions, or `all`. The bucket is erased from the regions that it leaves
    #[arg(long, value_name = "REGION", value_delimiter = ',')]
    regions: Vec<String>,
    /// Only show what would be copied, and the disk space afterwards
    #[arg(long)]
    dry_run: bool,
    /// Start the move even if the bucket seems too large for a disk. The estimate ignores
    /// compression. If a disk does fill up, the move waits, and writes continue
    #[arg(long, conflicts_with = "cancel")]
    ignore_space: bool,
    /// Cancel the bucket's move: the partitions that have switched move back
    #[arg(long, conflicts_with_all = ["replicas", "regions", "dry_run"])]
    cancel: bool,
    /// Do not ask for confirmation if cancelling leaves the bucket with fewer copies. Without a
    /// terminal, or with --json, that needs this flag
    #[arg(long, requires = "cancel")]
    yes: bool,
    /// Show the progress once, and do not wait for the end
    #[arg(long)]
    no_wait: bool,
}

#[derive(Args, Debug)]
pub(crate) struct EraseArgs {
    /// Follow the erasure that is in progress, and do not start another
    #[arg(long)]
    status: bool,
    /// Show the progress once, and do not wait for the end
    #[arg(long)]
    no_wait: bool,
}

pub(super) async fn run(client: &Client, args: MoveArgs, common: &Common) -> Result<Exit, Failure> {
    let name = &args.name;
    let has_target = args.replicas.is_some() || !args.regions.is_empty();
    if args.dry_run && !has_target {
        return Err(Failure::usage("--dry-run needs --replicas or --regions"));
    }
    let Some(bucket) = find(client, name).await? else {
        return missing(name, common);
    };
    let mut object = json!({});
    if args.cancel {
        let warnings = Vec::from_iter(redundancy::of_cancel(&client.view(), bucket.number));
        let warnings = redundancy::confirm(&warnings, &[], "cancel", args.yes, common.json)?;
        object["warnings"] = json!(warnings);
        client
            .cancel_bucket_move(name)
            .await
            .map_err(refused_move)?;
    } else if has_target {
        let spec = BucketMoveSpec {
            replicas: args.replicas,
            regions: args.regions.clone(),
        };
        let view = client.view();
        let is_moving = view.move_of(bucket.number).is_some_and(|m| !m.is_cancelled);
        if !is_moving || args.dry_run {
            let plan = client.plan_bucket_move(name, &spec).await;
            object["plan"] = show_plan(name, &view, &plan.map_err(refused_move)?, common)?;
            if args.dry_run {
                return finish(&object, Exit::Done, common);
            }
        }
        let started = if args.ignore_space {
            client.move_bucket_ignoring_space(name, &spec).await
        } else {
            client.move_bucket(name, &spec).await
        };
        started.map_err(refused_move)?;
    }
    follow(client, Some(name), args.no_wait, object, common).await
}

pub(super) async fn erase(
    client: &Client,
    args: &EraseArgs,
    common: &Common,
) -> Result<Exit, Failure> {
    if !args.status {
        client.erase_deleted_buckets().await.map_err(refused)?;
    }
    follow(client, None, args.no_wait, json!({}), common).await
}

/// Erases a bucket that has just been deleted. `object` reports the deletion.
pub(super) async fn erase_after_deletion(
    client: &Client,
    object: Value,
    common: &Common,
) -> Result<Exit, Failure> {
    let advice = "the bucket is deleted, but not erased: run `annulet bucket erase`";
    let started = client.erase_deleted_buckets().await;
    started.map_err(|error| Failure::from(error).advise(advice))?;
    follow(client, None, false, object, common).await
}

fn refused_move(error: annulet::Error) -> Failure {
    match error.kind() {
        ErrorKind::Conflict => Failure::from(error).advise("see `annulet cluster status`"),
        _ => refused(error),
    }
}

/// Prints a plan for people, and returns it as JSON.
fn show_plan(
    name: &str,
    view: &View,
    plan: &BucketMovePlan,
    common: &Common,
) -> Result<Value, Failure> {
    if !common.json {
        output::line(&format!(
            "bucket {} moves to {}",
            output::readable(name.as_bytes()),
            layout(plan.replicas, &plan.homes)
        ))?;
        let heading = ["REGION", "REPLICAS", "DATA NOW", "DATA AFTER", "SPARE NOW"];
        let mut rows = vec![heading.map(str::to_owned).to_vec()];
        rows.extend(plan.regions.iter().map(region_row));
        output::table(&rows)?;
        [plan_lines(plan), space::shortages(view, &plan.space)]
            .concat()
            .iter()
            .try_for_each(|line| output::line(line))?;
    }
    let region = |one: &RegionPlan| {
        json!({
            "region": one.region,
            "replicas_before": one.replicas_before,
            "replicas_after": one.replicas_after,
            "stored_bytes": one.stored_bytes,
            "stored_bytes_after": one.stored_bytes_after,
            "spare_bytes": one.spare_bytes,
            "fits": one.fits(),
        })
    };
    Ok(json!({
        "bucket_bytes": plan.bucket_bytes,
        "copied_bytes": plan.copied_bytes,
        "wan_bytes": plan.wan_bytes,
        "list_length": plan.list_length,
        "fits": plan.fits(),
        "space": space::to_json(view, &plan.space),
        "regions": plan.regions.iter().map(region).collect::<Vec<_>>(),
    }))
}

fn region_row(one: &RegionPlan) -> Vec<String> {
    let lack = if one.fits() { "" } else { " (too little)" };
    vec![
        region_name(&one.region),
        format!("{} -> {}", one.replicas_before, one.replicas_after),
        BinaryBytes(one.stored_bytes).to_string(),
        BinaryBytes(one.stored_bytes_after).to_string(),
        format!("{}{lack}", BinaryBytes(one.spare_bytes)),
    ]
}

fn plan_lines(plan: &BucketMovePlan) -> Vec<String> {
    let mut lines = vec![match plan.bucket_bytes {
        Some(_) => format!(
            "to copy: about {}, of which {} cross the WAN",
            BinaryBytes(plan.copied_bytes),
            BinaryBytes(plan.wan_bytes)
        ),
        None => "to copy: unknown, because no node has indexed the bucket yet".to_owned(),
    }];
    let lengthened = |length| format!("the preference lists grow to {length} nodes first");
    lines.extend(plan.list_length.map(lengthened));
    if plan.crosses_regions() {
        lines.push(
            "while a partition switches, its calls pay the WAN's latency, and fail if the regions \
             are cut off from each other"
                .to_owned(),
        );
        lines.push(
            "at local_quorum, clients of different regions may stop seeing each other's \
             latest writes"
                .to_owned(),
        );
    }
    let left = plan.regions.iter().filter(|one| one.replicas_after == 0);
    let left: Vec<_> = left.map(|one| region_name(&one.region)).collect();
    if !left.is_empty() {
        let left = listed(&left);
        lines.push(format!(
            "last, the nodes of {left} rewrite all their files to erase the bucket"
        ));
    }
    lines
}

/// Reports the progress of a bucket's move, or of the erasure of the deleted buckets, until it
/// ends.
async fn follow(
    client: &Client,
    name: Option<&str>,
    no_wait: bool,
    mut object: Value,
    common: &Common,
) -> Result<Exit, Failure> {
    let started = clock::now();
    let mut noted = String::new();
    let status = loop {
        let status = match name {
            Some(name) => client.bucket_move_status(name).await,
            None => client.erasure_status().await,
        };
        let is_transient = |kind| matches!(kind, ErrorKind::Unavailable | ErrorKind::Timeout);
        let line = match status {
            Ok(status) if no_wait || status.phase == MovePhase::Done => break status,
            Ok(status) => describe(&status),
            Err(error) if is_transient(error.kind()) && !no_wait => {
                format!("waiting: {}", error.message())
            }
            Err(error) => return Err(error.into()),
        };
        if !common.json && line != noted {
            output::note(&line);
            noted = line;
        }
        tokio::time::sleep(((clock::now() - started) / 10).clamp(PAUSE_MIN, PAUSE_MAX)).await;
    };
    if !common.json {
        output::line(&describe(&status))?;
    }
    object["status"] = to_json(&status);
    let is_unconfirmed = status.phase == MovePhase::Done && status.unconfirmed_count > 0;
    let exit = if is_unconfirmed {
        Exit::NotFound
    } else {
        Exit::Done
    };
    finish(&object, exit, common)
}

fn finish(object: &Value, exit: Exit, common: &Common) -> Result<Exit, Failure> {
    if common.json {
        output::json(object)?;
    }
    Ok(exit)
}

fn layout(replicas: u8, regions: &[String]) -> String {
    let place = match regions {
        [] => "every region".to_owned(),
        regions => homes(regions),
    };
    format!("{} in {place}", counted(replicas.into(), "replica"))
}

/// The progress in one line.
pub(crate) fn describe(status: &BucketMoveStatus) -> String {
    let name = status
        .bucket
        .as_deref()
        .map(|name| output::readable(name.as_bytes()));
    let layout = layout(status.replicas, &status.regions);
    let to = if status.is_cancelled { "back to" } else { "to" };
    let mut line = match (name, status.phase) {
        (Some(name), MovePhase::Copying) => format!(
            "bucket {name} is moving {to} {layout}: {} of {} partitions left",
            status.partitions_left, status.partitions
        ),
        (Some(name), MovePhase::Draining) => {
            format!("bucket {name} is moving {to} {layout}: its former replicas are draining")
        }
        (Some(name), MovePhase::Erasing) => {
            format!("bucket {name} has {layout}, and is being erased from the regions that it left")
        }
        (Some(name), _) => format!("bucket {name} has {layout}"),
        (None, MovePhase::Erasing) => "the deleted buckets are being erased".to_owned(),
        (None, _) => "no erasure of deleted buckets is left to do".to_owned(),
    };
    if let Some(shortage) = &status.shortage {
        line += &format!("; {}", output::readable(shortage.as_bytes()));
    }
    if !status.full_disks.is_empty() {
        let nodes = listed(&status.full_disks);
        line += &format!("; too little disk space on {nodes}: free some, add nodes, or cancel it");
    }
    if !status.waits_for.is_empty() {
        line += &format!("; waiting for {}", listed(&status.waits_for));
    }
    if !status.unreachable.is_empty() {
        let nodes = listed(&status.unreachable);
        line += &format!("; restart or remove what is unreachable: {nodes}");
    }
    if status.unconfirmed_count > 0 {
        line += &format!(
            "; {} left the cluster without confirming the erasure, so wipe those disks: {}",
            counted(status.unconfirmed_count.into(), "node"),
            status.unconfirmed.join(", ")
        );
    }
    line
}

pub(crate) fn to_json(status: &BucketMoveStatus) -> Value {
    json!({
        "bucket": status.bucket,
        "phase": status.phase.as_str(),
        "cancelled": status.is_cancelled,
        "replicas": status.bucket.as_ref().map(|_| status.replicas),
        "regions": status.regions,
        "partitions": status.partitions,
        "partitions_left": status.partitions_left,
        "waits_for": status.waits_for,
        "unreachable": status.unreachable,
        "unconfirmed": status.unconfirmed,
        "unconfirmed_count": status.unconfirmed_count,
        "shortage": status.shortage,
        "full_disks": status.full_disks,
    })
}
