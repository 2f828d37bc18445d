//! The problems that the status prints, each with its remedy. The dashboard shows the same lines.

use super::blocked::Blocked;
use super::remedies::advised;
use super::unavailable::Unavailable;
use super::{
    FULL, Lacking, UP, corrupt, counted, health, listed, named, repair, under_replicated,
    unreadable, waits_for,
};
use crate::commands::membership::is_replaced;
use crate::commands::space::{self, Outlook};
use crate::failure::Failure;
use annulet::Client;
use annulet::admin::{MemberStatus, NodeId, Problem, Progress, RepairStatus, View};
use std::collections::{BTreeMap, BTreeSet};

/// The operations that fail, and the decommissions that are blocked, while nodes are down.
pub(crate) async fn outages(
    client: &Client,
    view: &View,
    members: &[MemberStatus],
) -> Result<Vec<String>, Failure> {
    let down = down_ids(members);
    let mut lines = Unavailable::of(view, &down).lines(view);
    let blocked = Blocked::of(client, view, &down).await?;
    lines.extend(blocked.map(|one| one.lines(view.table.partitions).join("\n")));
    Ok(lines)
}

pub(crate) fn down_ids(members: &[MemberStatus]) -> Vec<NodeId> {
    let down = members.iter().filter(|member| member.state == "down");
    down.map(|member| member.id).collect()
}

/// One line for the nodes that are down and should return, and one for those that need not.
pub(crate) fn down(view: &View, nodes: &[NodeId]) -> Vec<String> {
    let stays = |id| view.member(id).is_some_and(|own| !own.state.is_to_go());
    let should_return = |id: &NodeId| stays(*id) && !is_replaced(view, *id);
    let (missing, going): (Vec<_>, Vec<_>) = nodes.iter().copied().partition(should_return);
    let line = |nodes: &[NodeId], remedy: &str| {
        let count = nodes.len() as u64;
        let verb = if count == 1 { "is" } else { "are" };
        let (subject, names) = (counted(count, "node"), named(view, nodes, count));
        (count > 0).then(|| format!("{subject} {verb} down or unreachable: {names}; {remedy}"))
    };
    let lines = [line(&missing, MISSING), line(&going, GOING)];
    lines.into_iter().flatten().collect()
}

const MISSING: &str = "check the network and the node's log, and start it if nothing runs at its \
    address; if its data is permanently lost, replace it or run `annulet node leave NODE`";
const GOING: &str = "a node that is replaced or decommissioned is removed once its data has been \
    rebuilt: follow that with `annulet cluster status --wait`";

/// The line for nodes that are ready, but whose problems this client could not read. The readiness
/// probe needs no certificate, so it also succeeds for a profile that the nodes refuse.
pub(crate) fn unknown(
    client: &Client,
    members: &[MemberStatus],
    repairs: &RepairStatus,
) -> Option<String> {
    let errors = repairs.members.iter();
    let errors = errors.filter_map(|one| Some((one.id, one.report.as_ref().err()?.as_str())));
    let errors: BTreeMap<_, _> = errors.collect();
    let ready = members.iter().filter(|one| [UP, FULL].contains(&one.state));
    let unread = ready.filter(|one| one.report.is_none() || errors.contains_key(&one.id));
    let unread: Vec<_> = unread.collect();
    let reason = errors.get(&unread.first()?.id);
    let reason = reason.unwrap_or(&"the request for the status failed");
    let remedy = if client.is_scoped() {
        "use a profile with one of those roles"
    } else {
        "check the profile's certificate and the node's log"
    };
    let names: Vec<_> = unread.iter().map(|one| &one.address).collect();
    let names = listed(&names);
    Some(format!(
        "the health of {names} is unknown: {reason}; {remedy}"
    ))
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
    let up: BTreeSet<NodeId> = up.map(|member| member.id).collect();
    let lines = members.iter().filter_map(|member| {
        let lost = member.health.as_ref()?.lost_peers.iter();
        let lost = lost.filter(|peer| up.contains(peer));
        let lost: Vec<_> = lost.map(|peer| space::address(view, *peer)).collect();
        (!lost.is_empty()).then(|| {
            let text = format!("{} cannot reach {}", member.address, listed(&lost));
            advised(Problem::PeerUnreachable, &text)
        })
    });
    lines.take(LINKS_LISTED).collect()
}

const LINKS_LISTED: usize = 10;

/// The problems of one node. If it is down, [`down`] has the remedy.
pub(crate) fn of_node(member: &MemberStatus) -> Vec<String> {
    let state = member.error.iter().map(|why| match member.state {
        "down" => why.clone(),
        UP => advised(Problem::DiskFilling, why),
        FULL => advised(Problem::DiskFull, why),
        _ => advised(Problem::NotReady, why),
    });
    let reported = member.health.iter().flat_map(health::problems);
    state.chain(reported).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use annulet::admin::MemberState;
    use annulet_protocol::ids::ClusterId;
    use annulet_server::cluster_file::{ClusterFile, MemberEntry};

    #[test]
    fn only_a_node_that_stays_and_keeps_its_address_is_to_be_started() {
        let member = |id| MemberEntry {
            id: NodeId(id),
            address: format!("kv-{id}:7400"),
            capacity: 1,
            zone: String::new(),
            region: String::new(),
        };
        let file = ClusterFile::new(ClusterId([1; 16]), "test", (1..=3).map(member).collect());
        let mut view = file.view().unwrap();
        assert!(down(&view, &[]).is_empty());
        for (state, address, remedies) in [
            (MemberState::Active, "kv-1:7400", [MISSING, MISSING]),
            (MemberState::Leaving, "kv-1:7400", [GOING, MISSING]),
            (MemberState::Lost, "kv-1:7400", [GOING, MISSING]),
            (MemberState::Leaving, "kv-2:7400", [GOING, MISSING]),
            (MemberState::Active, "kv-2:7400", [GOING, GOING]),
        ] {
            view.members[0].state = state;
            view.members[0].address = address.into();
            for (id, remedy) in (1..).zip(remedies) {
                let lines = down(&view, &[NodeId(id)]);
                assert!(lines.len() == 1 && lines[0].ends_with(remedy), "{lines:?}");
            }
        }
    }
}
