//! The writes that wait to be forwarded to each region, and the controller.

use super::{addresses, counted, named, repair};
use crate::commands::membership::short_name;
use crate::output;
use annulet::admin::{ClusterSummary, MemberState, View};
use indicatif::BinaryBytes;
use serde_json::{Value, json};

/// What the other regions have yet to forward to one region.
#[derive(Debug, Default)]
struct ForwardingBacklog<'a> {
    region: &'a str,
    /// Of the nodes that have reported.
    lag_ms: u64,
    bytes: u64,
    /// The number of the others, which may have more.
    unreported: u64,
}

pub(super) fn lines(view: &View, summary: &ClusterSummary) -> Vec<String> {
    let controllers = summary.controllers.iter().map(|controller| {
        let address = short_name(view, controller.node);
        let cut = &controller.unreachable;
        if cut.is_empty() {
            return format!("controller: {address}");
        }
        let cut = named(view, cut, cut.len() as u64);
        format!("controller: {address}, which cannot reach {cut}")
    });
    let backlogs = backlogs(view, summary);
    controllers
        .chain(backlogs.iter().map(ForwardingBacklog::text))
        .collect()
}

/// Adds the fields `forwarding` and `controllers` to a status.
pub(crate) fn add_json(status: &mut Value, view: &View, summary: &ClusterSummary) {
    let backlogs = backlogs(view, summary);
    status["forwarding"] = backlogs.iter().map(ForwardingBacklog::to_json).collect();
    let controllers = summary.controllers.iter().map(|controller| {
        let mut node = addresses(view, &[controller.node]).swap_remove(0);
        node["unreachable"] = addresses(view, &controller.unreachable).into();
        node
    });
    status["controllers"] = controllers.collect();
}

/// One for each region, if there are several. Nodes and regions that are marked lost do not count.
fn backlogs<'a>(view: &'a View, summary: &ClusterSummary) -> Vec<ForwardingBacklog<'a>> {
    let members = || view.members.iter().filter(|m| m.state != MemberState::Lost);
    let backlog = |region: &'a str| {
        let senders = members().filter(|member| member.region != region).count() as u64;
        let mut backlog = ForwardingBacklog {
            region,
            unreported: senders,
            ..ForwardingBacklog::default()
        };
        for pair in summary.forwarding.iter().filter(|p| p.to.region == region) {
            backlog.lag_ms = backlog.lag_ms.max(pair.to.lag_ms);
            backlog.bytes = backlog.bytes.saturating_add(pair.to.bytes);
            backlog.unreported = backlog.unreported.saturating_sub(pair.nodes);
        }
        (senders > 0 && members().any(|member| member.region == region)).then_some(backlog)
    };
    let regions = view.table.regions.iter();
    regions.filter_map(|table| backlog(&table.region)).collect()
}

impl ForwardingBacklog<'_> {
    fn text(&self) -> String {
        let region = output::readable(self.region.as_bytes());
        let lag = repair::duration(self.lag_ms);
        let bytes = BinaryBytes(self.bytes);
        let known = format!("lag {lag}, {bytes} waiting");
        if self.unreported == 0 {
            return format!("forwarding to {region}: {known}");
        }
        let nodes = counted(self.unreported, "node");
        format!("forwarding to {region}: unknown for {nodes}; from the others {known}")
    }

    fn to_json(&self) -> Value {
        let if_known = |value: u64| (self.unreported == 0).then_some(value);
        json!({
            "region": self.region,
            "lag_ms": if_known(self.lag_ms),
            "waiting_bytes": if_known(self.bytes),
            "unreported_nodes": self.unreported,
            "reported_lag_ms": self.lag_ms,
            "reported_bytes": self.bytes,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use annulet::admin::{NodeHealth, NodeId, RegionBacklog};
    use annulet_protocol::ids::ClusterId;
    use annulet_server::cluster_file::{ClusterFile, MemberEntry};

    #[test]
    fn backlog_is_unknown_while_a_sender_is_down_unless_marked_lost() {
        let member = |(id, region): (u64, &str)| MemberEntry {
            id: NodeId(id),
            address: format!("kv-{id}:7400"),
            capacity: 1,
            zone: String::new(),
            region: region.into(),
        };
        let members = (1..).zip(["eu", "eu", "us"]).map(member).collect();
        let view = ClusterFile::new(ClusterId([1; 16]), "test", members).view();
        let mut view = view.unwrap();
        let mut summary = ClusterSummary::default();
        for (id, from, to, lag_ms) in [(1, "eu", "us", 12_000), (3, "us", "eu", 0)] {
            let mut health = NodeHealth::default();
            let mut backlog = RegionBacklog::default();
            (backlog.region, backlog.lag_ms, backlog.bytes) = (to.into(), lag_ms, lag_ms);
            (health.forwarding, health.is_controller) = (vec![backlog], id == 1);
            health.unreachable = vec![NodeId(2)];
            summary.add_health(NodeId(id), from, &health);
        }
        let shown = lines(&view, &summary);
        assert_eq!(
            shown[0],
            "controller: kv-1:7400, which cannot reach kv-2:7400"
        );
        assert!(shown[1].starts_with("forwarding to eu: lag 0"), "{shown:?}");
        assert!(shown[2].starts_with("forwarding to us: unknown for 1 node; "));
        let lag_ms = |view: &View| {
            let mut status = json!({});
            add_json(&mut status, view, &summary);
            status["forwarding"][1]["lag_ms"].clone()
        };
        assert_eq!(lag_ms(&view), Value::Null);
        view.members[1].state = MemberState::Lost;
        assert_eq!(lag_ms(&view), 12_000);
    }
}
