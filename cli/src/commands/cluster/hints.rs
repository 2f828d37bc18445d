//! `annulet cluster hints`: shows each node's pending and quarantined hints.

mod export;
mod resolve;

pub(super) use resolve::HintsArgs;

use crate::failure::{Exit, Failure};
use crate::output;
use annulet::Client;
use annulet::admin::{HintsReport, View};
use annulet_protocol::hints::ListedHint;
use annulet_protocol::ids::NodeId;
use indicatif::BinaryBytes;
use serde_json::{Value, json};
use std::time::{Duration, UNIX_EPOCH};

/// A node and its hint report, or the error that prevented it.
struct Member {
    id: NodeId,
    address: String,
    report: Result<HintsReport, String>,
}

pub(super) async fn run(client: &Client, args: &HintsArgs, json: bool) -> Result<Exit, Failure> {
    if args.has_action() {
        return resolve::run(client, args, json).await;
    }
    let members = client.hints().await.into_iter().map(|member| Member {
        id: member.id,
        address: member.address,
        report: member.report,
    });
    let members: Vec<Member> = members.collect();
    let view = client.view();
    if json {
        output::json(&to_json(&view, &members))?;
    } else {
        output::table(&rows(&view, &members))?;
        for line in remarks(&view, &members) {
            output::line(&line)?;
        }
    }
    Ok(if members.iter().any(|member| member.report.is_ok()) {
        Exit::Done
    } else {
        Exit::Failed
    })
}

fn to_json(view: &View, members: &[Member]) -> Value {
    let members: Vec<Value> = members
        .iter()
        .map(|member| {
            let report = member.report.as_ref().ok();
            let waiting = report.map(|report| {
                let waiting = report.waiting.iter().map(|waiting| {
                    json!({
                        "owner": waiting.owner.to_string(),
                        "address": view.member(waiting.owner).map(|target| &target.address),
                        "count": waiting.count,
                    })
                });
                waiting.collect::<Vec<_>>()
            });
            let quarantined_listed = report.map(|report| {
                let listed = report.aside_listed.iter();
                listed
                    .map(|quarantined| quarantined_json(view, quarantined))
                    .collect::<Vec<_>>()
            });
            json!({
                "id": member.id.to_string(),
                "address": member.address,
                "bytes": report.map(|report| report.bytes),
                "bytes_max": report.map(|report| report.bytes_max),
                "waiting": waiting,
                "aside": report.map(|report| report.aside),
                "aside_listed": quarantined_listed,
                "error": member.report.as_ref().err(),
            })
        })
        .collect();
    json!({ "members": members })
}

fn quarantined_json(view: &View, quarantined: &ListedHint) -> Value {
    let (key, key_base64) = output::key_json(&quarantined.key);
    let targets: Vec<String> = quarantined.owners.iter().map(NodeId::to_string).collect();
    json!({
        "bucket": quarantined.bucket,
        "bucket_name": view.bucket(quarantined.bucket).map(|bucket| &bucket.name),
        "key": key,
        "key_base64": key_base64,
        "version": quarantined.version.to_string(),
        "owners": targets,
        "since_ms": quarantined.since_ms,
    })
}

fn rows(view: &View, members: &[Member]) -> Vec<Vec<String>> {
    let heading = ["NODE", "SIZE", "LIMIT", "QUARANTINED", "WAITING"];
    let mut rows = vec![heading.map(str::to_owned).to_vec()];
    rows.extend(members.iter().map(|member| match &member.report {
        Ok(report) => {
            let waiting = report.waiting.iter().map(|waiting| {
                let target = node_name(view, waiting.owner);
                format!("{} for {target}", waiting.count)
            });
            let waiting: Vec<String> = waiting.collect();
            vec![
                member.address.clone(),
                BinaryBytes(report.bytes).to_string(),
                BinaryBytes(report.bytes_max).to_string(),
                report.aside.to_string(),
                if waiting.is_empty() {
                    String::from("none")
                } else {
                    waiting.join(", ")
                },
            ]
        }
        Err(_) => vec![member.address.clone(), String::from("unknown")],
    }));
    rows
}

/// The lines below the table: errors, quarantined hints and advice.
fn remarks(view: &View, members: &[Member]) -> Vec<String> {
    let mut remarks = Vec::new();
    let mut quarantined = 0;
    for member in members {
        let address = &member.address;
        let report = match &member.report {
            Ok(report) => report,
            Err(why) => {
                remarks.push(format!("{address}: {why}"));
                continue;
            }
        };
        quarantined += report.aside;
        for record in &report.aside_listed {
            remarks.push(format!(
                "quarantined on {address}: {}",
                described(view, record)
            ));
        }
        match report
            .aside
            .saturating_sub(report.aside_listed.len() as u64)
        {
            0 => {}
            more => remarks.push(format!("quarantined on {address}: {more} more")),
        }
    }
    if quarantined > 0 {
        remarks.push(QUARANTINE_ADVICE.to_owned());
    }
    remarks
}

fn bucket_name(view: &View, number: u32) -> String {
    match view.bucket(number) {
        Some(bucket) => bucket.name.clone(),
        None => format!("number {number} (deleted)"),
    }
}

fn described(view: &View, record: &ListedHint) -> String {
    let bucket = bucket_name(view, record.bucket);
    let targets = record.owners.iter().map(|target| node_name(view, *target));
    let targets: Vec<String> = targets.collect();
    format!(
        "bucket {bucket}, key {}, since {}, for {}",
        output::brief(&record.key),
        date(record.since_ms),
        targets.join(", ")
    )
}

/// A node's address, or its id if it has left the cluster.
fn node_name(view: &View, id: NodeId) -> String {
    match view.member(id) {
        Some(member) => member.address.clone(),
        None => format!("node {id}"),
    }
}

fn date(since_epoch_ms: u64) -> String {
    let time = UNIX_EPOCH.checked_add(Duration::from_millis(since_epoch_ms));
    match time.filter(|_| since_epoch_ms < YEAR_10_000_MS) {
        Some(time) => humantime::format_rfc3339_seconds(time).to_string(),
        None => format!("{since_epoch_ms} ms"),
    }
}

/// RFC 3339 has no five-digit years.
const YEAR_10_000_MS: u64 = 253_402_300_800_000;

pub(super) const HELP: &str = "SIZE is the disk space of a node's hints, at most LIMIT. \
    QUARANTINED counts the hints that a replica rejected as corrupt or too old. WAITING counts \
    pending hints by target node. An interrupted --export, --apply or --discard leaves the \
    remaining hints on their nodes: run it again.";

const QUARANTINE_ADVICE: &str = "to do: restart or replace the nodes that are down; harmless \
    hints are then dropped automatically. A hint that remains is a write that no replica has: it \
    never arrived, or its key was deleted and purged. Inspect these hints with `annulet cluster \
    hints --export FILE`, then use --apply, which may undo a delete, or --discard.";

#[cfg(test)]
mod tests;
