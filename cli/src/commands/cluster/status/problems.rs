//! The problems that the status prints, as lines for the dashboard.

use super::blocked::Blocked;
use super::unavailable::Unavailable;
use super::{Lacking, corrupt, health, listed, repair, under_replicated, unreadable, waits_for};
use crate::commands::space::{self, Outlook};
use crate::failure::Failure;
use annulet::Client;
use annulet::admin::{MemberStatus, NodeId, Progress, RepairStatus, View};

/// The operations that fail, and the decommissions that are blocked, while nodes are down.
pub(crate) async fn outages(
    client: &Client,
    view: &View,
    members: &[MemberStatus],
) -> Result<Vec<String>, Failure> {
    let down = members.iter().filter(|member| member.state == "down");
    let down: Vec<_> = down.map(|member| member.id).collect();
    let mut lines = Unavailable::of(view, &down).lines(view);
    let blocked = Blocked::of(client, view, &down).await?;
    lines.extend(blocked.map(|one| one.lines(view.table.partitions).join("\n")));
    Ok(lines)
}

/// The problems of the cluster that do not make operations fail.
pub(crate) fn warnings(
    view: &View,
    members: &[MemberStatus],
    repairs: &RepairStatus,
    progress: &Progress,
) -> Vec<String> {
    let corrupt = corrupt(members).into_iter();
    let corrupt = corrupt.filter_map(|id| view.member(id));
    let mut lines: Vec<_> = corrupt.map(unreadable).collect();
    lines.extend(repair::problems(view, repairs));
    lines.extend(waits_for(view, progress));
    lines.extend(under_replicated(view).iter().map(Lacking::text));
    lines.extend(Outlook::of(view, members).lines(view));
    lines.extend(broken_links(view, members));
    lines
}

/// One line for each of the first few nodes that cannot reach a peer which this client can.
pub(crate) fn broken_links(view: &View, members: &[MemberStatus]) -> Vec<String> {
    let up = members.iter().filter(|member| member.report.is_some());
    let up: std::collections::BTreeSet<NodeId> = up.map(|member| member.id).collect();
    let lines = members.iter().filter_map(|member| {
        let lost = member.health.as_ref()?.lost_peers.iter();
        let lost = lost.filter(|peer| up.contains(peer));
        let lost: Vec<_> = lost.map(|peer| space::address(view, *peer)).collect();
        (!lost.is_empty()).then(|| {
            format!(
                "{} cannot reach {}: check DNS and the network between them; its log has the error",
                member.address,
                listed(&lost)
            )
        })
    });
    lines.take(LINKS_LISTED).collect()
}

const LINKS_LISTED: usize = 10;

/// The problems of one node.
pub(crate) fn of_node(member: &MemberStatus) -> Vec<String> {
    let reported = member.health.iter().flat_map(health::problems);
    member.error.iter().cloned().chain(reported).collect()
}
