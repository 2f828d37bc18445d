//! The routes that report on this node, and the commands that concern only it.

use super::Connection;
use super::audit::{Command, Entry};
use super::respond::{Refused, internal, overloaded, unavailable};
use crate::background::{self, repair, space};
use crate::peers::survey;
use annulet_protocol::hints::HintsReport;
use annulet_protocol::hints::quarantine::{QuarantineReply, QuarantineRequest};
use annulet_protocol::repair::status::{FullRepair, RepairReport, RepairRequest};
use annulet_protocol::route::Empty;
use annulet_protocol::status::{CompactReply, PrepareStop, StatusReply, StopReply};
use annulet_protocol::survey::ClusterSummary;
use annulet_protocol::time::node::NodeClock;
use annulet_replica::storage::StoreError;

type Result<T> = std::result::Result<T, Refused>;

pub(super) async fn hints(connection: &Connection, _: Empty) -> Result<HintsReport> {
    let report = background::report(&connection.state).await;
    report.map_err(|error| unread("the hints", &error))
}

pub(super) async fn status(connection: &Connection, _: Empty) -> Result<StatusReply> {
    let report = background::status(&connection.state).await;
    report.map_err(|error| unread("the storage status", &error))
}

pub(super) async fn summary(connection: &Connection, _: Empty) -> Result<ClusterSummary> {
    Ok(survey::shared_summary(&connection.state).await)
}

pub(super) async fn safe_to_stop(connection: &Connection, _: Empty) -> Result<StopReply> {
    let reply = background::safe_to_stop::ask(&connection.state).await;
    reply.map_err(|error| unread("the pending work", &error))
}

pub(super) async fn prepare_stop(connection: &Connection, stop: PrepareStop) -> Result<StopReply> {
    Ok(background::prepare_stop::ask(&connection.state, stop.settle_s).await)
}

pub(super) async fn repair_report(connection: &Connection, _: Empty) -> Result<RepairReport> {
    let report = repair::report(&connection.state).await;
    report.ok_or_else(|| overloaded("this node is shutting down"))
}

pub(super) async fn start_repair(
    connection: &Connection,
    request: RepairRequest,
) -> Result<FullRepair> {
    let view = connection.state.view();
    let mut command = own(connection, "cluster repair");
    if let Some(bucket) = request.bucket.and_then(|number| view.bucket(number)) {
        command = command.with_bucket(&bucket.name);
    }
    let started = repair::start_full_repair(&connection.state, request.bucket);
    Entry::begin(connection, command).end(Ok(started))
}

pub(super) async fn compact(connection: &Connection, _: Empty) -> Result<CompactReply> {
    let entry = Entry::begin(connection, own(connection, "node compact"));
    entry.end(space::compact(&connection.state).await.map_err(unavailable))
}

pub(super) async fn quarantine(
    connection: &Connection,
    request: QuarantineRequest,
) -> Result<QuarantineReply> {
    let count = request.discard.len();
    let command = own(connection, "cluster hints --discard").with("count", Some(count));
    let entry = (count > 0).then(|| Entry::begin(connection, command));
    let answer = background::quarantine::answer(&connection.state, request).await;
    if let Some(entry) = entry {
        entry.end_with(answer.as_ref().map(drop).map_err(ToString::to_string));
    }
    answer.map_err(|error| match error {
        StoreError::Busy(why) => overloaded(&why),
        error => unread("the hints", &error),
    })
}

pub(super) async fn trust_clocks(connection: &Connection, _: Empty) -> Result<()> {
    let entry = Entry::begin(connection, own(connection, "cluster trust-clocks"));
    if !connection.state.pipeline.clock().update(NodeClock::trust) {
        let why = "too few peers confirm this node's time: start the nodes that are down, and \
                   synchronise the clocks";
        return entry.end(Err(unavailable(why)));
    }
    tracing::warn!("safe time was moved to the present on an operator's command");
    entry.end(Ok(()))
}

/// A command on this node, for the audit log.
fn own(Connection { state, .. }: &Connection, name: &'static str) -> Command {
    Command::named(name).with_node(&state.view(), state.node)
}

pub(super) fn unread(what: &str, error: &StoreError) -> Refused {
    internal(format!("cannot read {what}: {error}; see the node's log"))
}
