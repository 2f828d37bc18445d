//! `annulet cluster workers`: what the nodes' background workers are doing.

use super::status::counted;
use crate::commands::membership::find;
use crate::failure::{Exit, Failure};
use crate::{output, units};
use annulet::Client;
use annulet::admin::{MemberRepair, WorkerState, WorkerStatus};
use clap::Args;
use indicatif::{BinaryBytes, HumanCount};
use serde::Serialize;
use serde_json::json;
use std::time::Duration;

#[derive(Args, Debug)]
pub(crate) struct WorkersArgs {
    /// Show only this node, by id or address. By default, the nodes' figures are added up
    #[arg(long)]
    node: Option<String>,
}

/// One kind of worker, on all nodes that report it.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Total<'a> {
    name: &'a str,
    /// The numbers of nodes that run it, on which it is working, and on which it is failing.
    nodes: u64,
    working: u64,
    failing: u64,
    per_second: u64,
    unit: &'a str,
    backlog: Option<u64>,
    backlog_unit: &'a str,
    /// The most recent of any node.
    last_error: Option<LastError<'a>>,
}

#[derive(Debug, Serialize)]
struct LastError<'a> {
    address: &'a str,
    age_ms: u64,
    message: &'a str,
}

pub(super) async fn run(client: &Client, args: &WorkersArgs, json: bool) -> Result<Exit, Failure> {
    let view = client.newest_view().await?;
    let node = args.node.as_deref().map(|node| find(&view, node));
    let node = node.transpose()?.map(|member| member.id);
    let mut members = client.repair_status().await.members;
    members.retain(|member| node.is_none_or(|node| node == member.id));
    let totals = totals(&members);
    if totals.is_empty() {
        let why = members.first().and_then(|member| workers_of(member).err());
        let why = why.unwrap_or("it is starting, or is marked as lost");
        return Err(Failure::failed(format!(
            "no node reported its workers: {why}"
        )));
    }
    if json {
        let member = |member: &MemberRepair| {
            let workers = workers_of(member);
            json!({
                "id": member.id.to_string(),
                "address": member.address,
                "workers": workers.unwrap_or_default(),
                "error": workers.err(),
            })
        };
        let members: Vec<_> = members.iter().map(member).collect();
        output::json(&json!({ "workers": totals, "members": members }))?;
        return Ok(Exit::Done);
    }
    let heading = ["WORKER", "STATE", "RATE", "BACKLOG", "LAST ERROR"];
    let mut rows = vec![heading.map(str::to_owned).to_vec()];
    rows.extend(totals.iter().map(Total::row));
    output::table(&rows)?;
    let silent = members.iter().filter(|member| workers_of(member).is_err());
    if let count @ 1.. = silent.count() as u64 {
        let nodes = counted(count, "node");
        output::line(&format!("{nodes} did not report; --json gives the reasons"))?;
    }
    Ok(Exit::Done)
}

/// Adds up the workers of the same name, in the nodes' order.
pub(crate) fn totals(members: &[MemberRepair]) -> Vec<Total<'_>> {
    let mut totals = Vec::<Total<'_>>::new();
    for member in members {
        for worker in workers_of(member).unwrap_or_default() {
            let known = totals.iter().position(|total| total.name == worker.name);
            let index = known.unwrap_or(totals.len());
            totals.resize_with(totals.len().max(index + 1), Total::default);
            totals[index].add(&member.address, worker);
        }
    }
    totals
}

fn workers_of(member: &MemberRepair) -> Result<&[WorkerStatus], &str> {
    match &member.report {
        Ok(report) => Ok(&report.workers),
        Err(why) => Err(why),
    }
}

impl<'a> Total<'a> {
    fn add(&mut self, address: &'a str, worker: &'a WorkerStatus) {
        self.name = &worker.name;
        self.unit = &worker.unit;
        self.backlog_unit = &worker.backlog_unit;
        self.nodes += 1;
        self.working += u64::from(worker.state == WorkerState::Working);
        self.failing += u64::from(worker.state == WorkerState::Failing);
        self.per_second = self.per_second.saturating_add(worker.per_second);
        let backlogs = self.backlog.into_iter().chain(worker.backlog);
        self.backlog = backlogs.reduce(u64::saturating_add);
        if let Some((message, age_ms)) = worker.last_error.as_deref().zip(worker.last_error_age_ms)
            && self
                .last_error
                .as_ref()
                .is_none_or(|last| age_ms < last.age_ms)
        {
            self.last_error = Some(LastError {
                address,
                age_ms,
                message,
            });
        }
    }

    fn row(&self) -> Vec<String> {
        let state = match (self.failing, self.working) {
            (0, 0) => "idle".to_owned(),
            (0, count) => self.state("working", count),
            (count, _) => self.state("failing", count),
        };
        let backlog = self.backlog.map(|count| amount(count, self.backlog_unit));
        let error = self.last_error.as_ref().map(|error| {
            let age = units::format_duration(Duration::from_secs(error.age_ms / 1_000));
            let message = error.message.replace(char::is_control, " ");
            format!("{age} ago on {}: {message}", error.address)
        });
        vec![
            self.name.to_owned(),
            state,
            format!("{}/s", amount(self.per_second, self.unit)),
            backlog.unwrap_or_else(|| "-".into()),
            error.unwrap_or_else(|| "-".into()),
        ]
    }

    fn state(&self, name: &str, count: u64) -> String {
        match self.nodes {
            1 => name.to_owned(),
            nodes => format!("{name} on {count} of {nodes}"),
        }
    }
}

fn amount(count: u64, unit: &str) -> String {
    match unit {
        "bytes" => BinaryBytes(count).to_string(),
        _ => format!("{} {unit}", HumanCount(count)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use annulet::admin::RepairReport;
    use annulet_protocol::ids::ClusterId;
    use annulet_server::cluster_file::{ClusterFile, MemberEntry};

    #[test]
    fn workers_are_added_up_and_show_the_most_recent_error() {
        let entry = |id| MemberEntry {
            id: annulet::admin::NodeId(id),
            address: format!("kv-{id}:7400"),
            capacity: 1,
            zone: String::new(),
            region: String::new(),
        };
        let file = ClusterFile::new(ClusterId([1; 16]), "test", (1..=4).map(entry).collect());
        let report = |state, age_ms: u64| {
            let mut worker = WorkerStatus::default();
            worker.name = "purge".into();
            worker.state = state;
            worker.per_second = 1_000;
            worker.unit = "records".into();
            worker.backlog = Some(1_024);
            worker.backlog_unit = "bytes".into();
            worker.last_error = Some(format!("error\n{age_ms}"));
            worker.last_error_age_ms = Some(age_ms);
            let mut report = RepairReport::default();
            report.workers.push(worker);
            Ok(report)
        };
        let reports = [
            report(WorkerState::Idle, 9_000),
            report(WorkerState::Working, 2_000),
            Ok(RepairReport::default()),
            Err("down".to_owned()),
        ];
        let view = file.view().unwrap();
        let members = view.members.iter().zip(reports);
        let members: Vec<_> = members
            .map(|(one, it)| MemberRepair::new(one, it))
            .collect();
        let rows: Vec<_> = totals(&members).iter().map(Total::row).collect();
        let error = "2s ago on kv-2:7400: error 2000";
        let expected = [
            "purge",
            "working on 1 of 2",
            "2,000 records/s",
            "2.00 KiB",
            error,
        ];
        assert_eq!(rows, [expected]);
    }
}
