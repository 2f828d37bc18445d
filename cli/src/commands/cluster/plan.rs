//! `annulet cluster plan`: a dry run of a rebalance.

use crate::commands::{membership, space};
use crate::failure::{Exit, Failure};
use crate::output;
use annulet::Client;
use annulet::admin::{
    JoiningNode, NodeId, NodeSpace, PlanNode, RebalancePlan, RingChange, UnusableCause, View,
};
use annulet_protocol::limits::REPLICAS_MAX;
use clap::Args;
use clap::builder::RangedI64ValueParser;
use indicatif::BinaryBytes;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The changes to plan. All flags but `--list-length` can be repeated.
#[derive(Args, Clone, Debug, Default)]
pub(crate) struct PlanArgs {
    /// Node to decommission, by id or address
    #[arg(long, value_name = "NODE")]
    pub(super) leave: Vec<String>,
    /// New capacity of a node: its share of the data, relative to the other nodes
    #[arg(long, value_name = "NODE=N", value_parser = capacity)]
    pub(super) capacity: Vec<(String, u32)>,
    /// New zone (failure domain) of a node
    #[arg(long, value_name = "NODE=ZONE", value_parser = zone)]
    pub(super) zone: Vec<(String, String)>,
    /// Node that would join the cluster
    #[arg(long, value_name = "ZONE:CAPACITY[:REGION]", value_parser = join)]
    pub(super) join: Vec<Join>,
    /// Maximum replication factor: the length of each partition's preference list, in each region
    /// that has enough nodes
    #[arg(long, value_name = "N", value_parser = list_length())]
    pub(super) list_length: Option<u8>,
}

/// Parses a maximum replication factor.
pub(super) fn list_length() -> RangedI64ValueParser<u8> {
    clap::value_parser!(u8).range(1..=REPLICAS_MAX as i64)
}

/// A node that would join.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Join {
    zone: String,
    capacity: u32,
    region: Option<String>,
}

fn capacity(text: &str) -> Result<(String, u32), String> {
    let (node, number) = text.rsplit_once('=').ok_or("expected NODE=N")?;
    match number.parse() {
        Ok(number) if number > 0 => Ok((node.to_owned(), number)),
        _ => Err("capacity must be a positive integer; to remove a node, use --leave".into()),
    }
}

fn zone(text: &str) -> Result<(String, String), String> {
    let (node, zone) = text.split_once('=').ok_or("expected NODE=ZONE")?;
    Ok((node.to_owned(), zone.to_owned()))
}

fn join(text: &str) -> Result<Join, String> {
    let parts: Vec<_> = text.split(':').collect();
    let (zone, number, region) = match parts[..] {
        [zone, number] => (zone, number, None),
        [zone, number, region] => (zone, number, Some(region.to_owned())),
        _ => return Err("expected ZONE:CAPACITY or ZONE:CAPACITY:REGION".into()),
    };
    match number.parse() {
        Ok(capacity) if capacity > 0 => Ok(Join {
            zone: zone.to_owned(),
            capacity,
            region,
        }),
        _ => Err("capacity must be a positive integer".into()),
    }
}

impl PlanArgs {
    /// Resolves the flags against a view.
    pub(super) fn changes(&self, view: &View) -> Result<Vec<RingChange>, Failure> {
        let id = |node: &String| membership::find(view, node).map(|member| member.id);
        let mut changes = Vec::new();
        for (node, capacity) in &self.capacity {
            changes.push(RingChange::Capacity(id(node)?, *capacity));
        }
        for (node, zone) in &self.zone {
            changes.push(RingChange::Zone(id(node)?, zone.clone()));
        }
        for node in &self.leave {
            // A node that is already leaving changes no plan, and may be gone before it is made.
            let member = membership::find(view, node)?;
            changes.extend((!member.state.is_to_go()).then_some(RingChange::Leave(member.id)));
        }
        changes.extend(self.list_length.map(RingChange::ListLength));
        for join in &self.join {
            changes.push(RingChange::Join(joining_node(view, join)?));
        }
        Ok(changes)
    }
}

fn joining_node(view: &View, join: &Join) -> Result<JoiningNode, Failure> {
    let regions: Vec<_> = view
        .table
        .regions
        .iter()
        .map(|t| t.region.as_str())
        .collect();
    let region = match (&join.region, &regions[..]) {
        (Some(region), _) => region.clone(),
        (None, [only]) => (*only).to_owned(),
        (None, _) => {
            let regions = regions.join(", ");
            return Err(Failure::usage(format!(
                "the cluster has several regions: {regions}; use --join ZONE:CAPACITY:REGION"
            )));
        }
    };
    Ok(JoiningNode {
        capacity: join.capacity,
        zone: join.zone.clone(),
        region,
    })
}

pub(super) async fn run(client: &Client, args: &PlanArgs, json: bool) -> Result<Exit, Failure> {
    let view = client.newest_view().await?;
    let changes = args.changes(&view)?;
    let plan = client.plan(&changes).await?;
    if json {
        output::json(&to_json(&view, &plan))?;
    } else {
        text(&view, &plan, &troubles(client).await)?;
        let warnings = space::warnings(&view, &plan.space);
        (warnings.iter()).try_for_each(|line| output::line(&format!("warning: {line}")))?;
    }
    Ok(Exit::Done)
}

/// The error or warning of each node that has one.
pub(super) async fn troubles(client: &Client) -> BTreeMap<NodeId, String> {
    let members = client.members().await.into_iter();
    let troubles = members.filter_map(|member| Some((member.id, member.error?)));
    troubles.collect()
}

/// A member's address, or a numbered name for a node that would join.
fn node_name(view: &View, holder: PlanNode) -> String {
    match holder {
        PlanNode::Newcomer(number) => format!("new node {}", number + 1),
        PlanNode::Member(id) => membership::short_name(view, id),
    }
}

/// Like [`node_name`], but scripts may compare these strings, so they must not change.
fn json_name(view: &View, holder: PlanNode) -> String {
    match holder {
        PlanNode::Newcomer(number) => format!("new server {}", number + 1),
        PlanNode::Member(id) => space::address(view, id),
    }
}

/// A member's id. A node that would join has none yet.
fn id(holder: PlanNode) -> Option<String> {
    match holder {
        PlanNode::Member(id) => Some(NodeId::to_string(&id)),
        PlanNode::Newcomer(_) => None,
    }
}

pub(super) fn to_json(view: &View, plan: &RebalancePlan) -> Value {
    let transfers = plan.transfers.iter().map(|one| {
        json!({
            "from": one.from.map(|from| json_name(view, from)),
            "from_id": one.from.and_then(id),
            "to": json_name(view, one.to),
            "to_id": id(one.to),
            "partitions": one.replicas,
            "bytes": one.bytes,
        })
    });
    let members = plan.members.iter().map(|member| {
        json!({
            "id": id(member.holder),
            "server": json_name(view, member.holder),
            "capacity_before": member.capacity_before,
            "capacity": member.capacity,
            "zone": member.zone,
            "region": member.region,
            "partitions_before": member.replicas_before,
            "partitions": member.replicas,
            "share_before": member.share_before,
            "share": member.share,
        })
    });
    let idle = plan.idle.iter().map(|idle| {
        json!({
            "server": json_name(view, idle.holder),
            "part": f64::from(idle.ppm) / 1e6,
            "why": why_idle(idle.cause),
        })
    });
    let zones = plan.zones.iter().map(|zones| {
        json!({
            "region": zones.region,
            "zones": zones.zones,
            "owners": zones.owners,
            "distinct": zones.shared == 0,
            "sharing_before": zones.shared_before,
            "sharing": zones.shared,
        })
    });
    json!({
        "epoch": plan.epoch,
        "partitions_before": plan.partitions_before,
        "partitions": plan.partitions,
        "copies": plan.replicas,
        "moving": plan.moving,
        "moving_bytes": plan.moving_bytes,
        "dropped": plan.dropped,
        "reordered": plan.reordered,
        "under_way": plan.under_way,
        "transfers": transfers.collect::<Vec<_>>(),
        "members": members.collect::<Vec<_>>(),
        "unused": idle.collect::<Vec<_>>(),
        "zones": zones.collect::<Vec<_>>(),
        "space": space::to_json(view, &plan.space),
        "fits": plan.space.iter().all(NodeSpace::fits),
        "slowed_strong_buckets": slowed_buckets(view, plan),
    })
}

/// The cause as a JSON value. Scripts may compare these strings, so they must not change.
fn why_idle(cause: UnusableCause) -> &'static str {
    match cause {
        UnusableCause::InEveryList => "it is a replica of every partition already",
        UnusableCause::ZoneInEveryList => {
            "its zone has a copy of every partition already, and copies are kept in different zones"
        }
    }
}

/// The cause as text for people.
fn describe_idle(cause: UnusableCause) -> &'static str {
    match cause {
        UnusableCause::InEveryList => "it already has a replica of every partition",
        UnusableCause::ZoneInEveryList => {
            "its zone already has a replica of every partition, and replicas go to different zones"
        }
    }
}

pub(super) fn text(
    view: &View,
    plan: &RebalancePlan,
    troubles: &BTreeMap<NodeId, String>,
) -> Result<(), Failure> {
    for line in summary(plan) {
        output::line(&line)?;
    }
    if !plan.transfers.is_empty() {
        output::table(&transfers(view, plan))?;
    }
    output::table(&members(view, plan))?;
    for line in remarks(view, plan) {
        output::line(&line)?;
    }
    for line in delayed(view, plan, troubles) {
        output::line(&line)?;
    }
    Ok(())
}

/// One line for each node that gains replicas and has a problem that may delay the rebalance.
fn delayed(view: &View, plan: &RebalancePlan, troubles: &BTreeMap<NodeId, String>) -> Vec<String> {
    let members = plan.members.iter();
    let get_more = members.filter(|member| member.replicas > member.replicas_before);
    let delayed = get_more.filter_map(|member| {
        let PlanNode::Member(id) = member.holder else {
            return None;
        };
        let why = troubles.get(&id)?;
        Some(format!(
            "may wait: {}: {why}",
            node_name(view, member.holder)
        ))
    });
    delayed.collect()
}

/// The totals of the plan.
fn summary(plan: &RebalancePlan) -> Vec<String> {
    if plan.is_still() {
        return vec!["nothing moves".into()];
    }
    let part = plan.moving as f64 * 100.0 / plan.replicas.max(1) as f64;
    let bytes = match plan.moving_bytes {
        Some(bytes) => format!(", about {}", BinaryBytes(bytes)),
        None => String::new(),
    };
    let mut lines = vec![format!(
        "{} of {} partition copies move ({part:.1} %){bytes}",
        plan.moving, plan.replicas
    )];
    if plan.under_way > 0 {
        lines.push(format!("{} partitions are already moving", plan.under_way));
    }
    if plan.dropped > 0 {
        let dropped = plan.dropped;
        lines.push(format!(
            "{dropped} copies are dropped: partitions will have fewer replicas"
        ));
    }
    if plan.reordered > 0 {
        let reordered = plan.reordered;
        lines.push(format!(
            "{reordered} partitions change only the order of their replicas"
        ));
    }
    if plan.partitions != plan.partitions_before {
        lines.push(format!(
            "the ring is split into {} partitions instead of {}, which moves no data",
            plan.partitions, plan.partitions_before
        ));
    }
    lines
}

fn transfers(view: &View, plan: &RebalancePlan) -> Vec<Vec<String>> {
    let heading = ["FROM", "TO", "PARTITIONS", "DATA"];
    let mut rows = vec![heading.map(str::to_owned).to_vec()];
    rows.extend(plan.transfers.iter().map(|one| {
        vec![
            one.from.map_or("-".into(), |from| node_name(view, from)),
            node_name(view, one.to),
            one.replicas.to_string(),
            match one.bytes {
                Some(bytes) => BinaryBytes(bytes).to_string(),
                None => "unknown".into(),
            },
        ]
    }));
    rows
}

fn members(view: &View, plan: &RebalancePlan) -> Vec<Vec<String>> {
    let heading = [
        "NODE",
        "CAPACITY",
        "ZONE",
        "SHARE NOW",
        "SHARE AFTER",
        "DISK USE",
    ];
    let mut rows = vec![heading.map(str::to_owned).to_vec()];
    let disk = |holder| {
        let space = &plan.space;
        let found = space.binary_search_by_key(&holder, |one| PlanNode::Member(one.node));
        found.ok().map(|at| &space[at])
    };
    rows.extend(plan.members.iter().map(|member| {
        let capacity = match (member.capacity_before, member.capacity) {
            (Some(before), Some(then)) if before != then => format!("{before}, then {then}"),
            (_, Some(then)) => then.to_string(),
            (_, None) => "leaving".into(),
        };
        let zone = match member.zone.as_str() {
            "" => "-".into(),
            zone => zone.to_owned(),
        };
        vec![
            node_name(view, member.holder),
            capacity,
            zone,
            share(member.share_before, member.capacity_before.is_some()),
            share(member.share, member.capacity.is_some()),
            disk(member.holder).map_or("-".into(), space::usage),
        ]
    }));
    rows
}

fn share(share: f64, is_there: bool) -> String {
    if is_there || share > 0.0 {
        format!("{:.1} %", share * 100.0)
    } else {
        "-".into()
    }
}

/// The lines below the tables: unused capacity, zone placement and slowed buckets.
fn remarks(view: &View, plan: &RebalancePlan) -> Vec<String> {
    let names_zones = plan.members.iter().any(|member| !member.zone.is_empty());
    let zones = plan.zones.iter().map(move |zones| {
        let region = match zones.region.as_str() {
            "" => String::new(),
            region => format!(" of region {region}"),
        };
        match zones.shared {
            0 => format!("zones{region}: all replicas of each partition are in different zones"),
            _ if zones.zones == 1 && !names_zones => {
                format!("zones{region}: no node has a zone, so placement ignores failure domains")
            }
            shared => format!(
                "zones{region}: {shared} partitions have two or more replicas in one zone ({} \
                 now); zones: {}, replicas per partition: {}",
                zones.shared_before, zones.zones, zones.owners
            ),
        }
    });
    let slowed = slowed_buckets(view, plan);
    let slowed = (!slowed.is_empty()).then(|| {
        let readable = |name: &&str| output::readable(name.as_bytes());
        format!(
            "warning: with a new region, every call in these strong buckets will cross regions: \
             {}; prevent that first with `annulet bucket set NAME --regions current`",
            super::status::listed(&slowed.iter().map(readable).collect::<Vec<_>>())
        )
    });
    let remarks = unused(view, plan).into_iter();
    remarks.chain(zones).chain(slowed).collect()
}

/// The strong buckets that the plan would extend to a new region.
fn slowed_buckets<'a>(view: &'a View, plan: &RebalancePlan) -> Vec<&'a str> {
    let is_known = |region: &str| view.table.regions.iter().any(|t| t.region == region);
    let adds_region = plan.members.iter().any(|node| !is_known(&node.region));
    let buckets = view.buckets.iter().filter(|bucket| {
        let is_everywhere = view.bucket_regions(bucket.number).is_empty();
        adds_region && is_everywhere && bucket.mode == annulet::Mode::Strong
    });
    buckets.map(|bucket| bucket.name.as_str()).collect()
}

/// The first few nodes whose capacity the current membership cannot use, for the status.
pub(super) fn unused_now(view: &View) -> Vec<String> {
    let plan = RebalancePlan::of(view, &[], &BTreeMap::new());
    let mut lines = plan.map(|plan| unused(view, &plan)).unwrap_or_default();
    if lines.len() > UNUSED_LISTED {
        let more = lines.split_off(UNUSED_LISTED).len();
        lines.push(format!("and {more} more; `annulet cluster plan` lists all"));
    }
    lines
}

fn unused(view: &View, plan: &RebalancePlan) -> Vec<String> {
    let idle = plan.idle.iter().map(|idle| {
        format!(
            "unused: {:.1} % of the capacity of {}: {}",
            f64::from(idle.ppm) / 1e4,
            node_name(view, idle.holder),
            describe_idle(idle.cause)
        )
    });
    idle.collect()
}

const UNUSED_LISTED: usize = 3;

#[cfg(test)]
mod tests {
    use super::super::guide::expect_shown;
    use super::*;
    use annulet_protocol::ids::ClusterId;
    use annulet_ring::rebalance::projection::{Limit, Projector};
    use annulet_server::cluster_file::{ClusterFile, MemberEntry};

    #[test]
    fn join_argument_parses_zone_capacity_and_region() {
        let read = |text: &str| join(text).map(|j| (j.zone, j.capacity, j.region));
        assert_eq!(read("rack-4:2"), Ok(("rack-4".into(), 2, None)));
        let region = Some("eu".to_owned());
        assert_eq!(read(":1:eu"), Ok((String::new(), 1, region)));
        for bad in ["", "rack-4", "rack-4:", "rack-4:0", "rack-4:x", "a:1:b:2"] {
            assert!(read(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn capacity_and_zone_arguments_parse_node_and_value() {
        let node = || "host:7400".to_owned();
        assert_eq!(capacity("host:7400=3"), Ok((node(), 3)));
        assert_eq!(zone("host:7400=a=b"), Ok((node(), "a=b".into())));
        assert_eq!(zone("host:7400="), Ok((node(), String::new())));
        for bad in ["host:7400", "host:7400=0", "host:7400=", "host:7400=-1"] {
            assert!(capacity(bad).is_err(), "{bad}");
        }
        assert!(zone("host:7400").is_err());
    }

    /// A view of four nodes with `list_length` replicas per partition.
    fn view(list_length: u8) -> View {
        let member = |id| MemberEntry {
            id: NodeId(id),
            address: format!("kv-{id}:7400"),
            capacity: 1,
            zone: String::new(),
            region: String::new(),
        };
        let members = (1..=4).map(member).collect();
        let file = ClusterFile {
            list_length,
            ..ClusterFile::new(ClusterId([1; 16]), "test", members)
        };
        file.view().unwrap()
    }

    #[test]
    fn repeated_leave_can_be_planned_after_its_node_has_left() {
        let mut before = view(3);
        let left = before.clone();
        let mut members = before.members.to_vec();
        members.push(annulet::admin::Member {
            id: NodeId(5),
            address: "kv-5:7400".into(),
            state: annulet::admin::MemberState::Leaving,
            ..members[0].clone()
        });
        before.members = members.into();
        let args = PlanArgs {
            leave: vec!["kv-5:7400".into()],
            ..PlanArgs::default()
        };
        let changes = args.changes(&before).unwrap();
        let plan = RebalancePlan::of(&left, &changes, &BTreeMap::new());
        assert!(plan.unwrap().is_still());
    }

    #[test]
    fn shorter_preference_lists_are_reported_as_fewer_replicas() {
        let shorter = [RingChange::ListLength(3)];
        let plan = RebalancePlan::of(&view(4), &shorter, &BTreeMap::new()).unwrap();
        let expected = "256 copies are dropped: partitions will have fewer replicas";
        assert_eq!(summary(&plan)[1], expected);
    }

    #[test]
    fn plan_reports_delays_only_for_nodes_that_gain_data() {
        let view = view(3);
        let larger = [RingChange::Capacity(NodeId(1), 9)];
        let plan = RebalancePlan::of(&view, &larger, &BTreeMap::new()).unwrap();
        let troubles = [1, 2].map(|id| (NodeId(id), String::from("its disk is filling up")));
        let said = delayed(&view, &plan, &BTreeMap::from(troubles));
        assert_eq!(said, ["may wait: kv-1:7400: its disk is filling up"]);
    }

    /// Plans `changes` for these four nodes, given in id order and each in its own rack.
    fn planned(servers: [u64; 4], changes: &[RingChange]) -> (View, RebalancePlan) {
        let member = |(id, server): (u64, u64)| MemberEntry {
            id: NodeId(id),
            address: format!("kv-{server}:7400"),
            capacity: 1,
            zone: format!("rack-{server}"),
            region: String::new(),
        };
        let entries = (1..).zip(servers).map(member).collect();
        let file = ClusterFile::new(ClusterId([1; 16]), "test", entries);
        let view = file.view().unwrap();
        // 6.81 MiB each.
        let stored = view.members.iter().map(|member| (member.id, 7_140_803));
        let mut plan = RebalancePlan::of(&view, changes, &stored.collect()).unwrap();
        let mut disk = annulet::admin::DiskSpace::new(20 << 20, 12 << 20, 0, 80);
        disk.stored_bytes = 7_140_803;
        let disks = view.members.iter().map(|one| (one.id, disk)).collect();
        let projection = Projector::new(&view, &disks).after(changes).unwrap();
        plan.space = projection.nodes(Limit::Soft);
        (view, plan)
    }

    #[test]
    fn plan_output_matches_the_guide() {
        let expect_table = |rows: Vec<Vec<String>>| {
            rows.iter().for_each(|row| expect_shown(&row.join("  ")));
        };
        let larger = NodeId(2);
        let leaves = NodeId(3);
        let changes = [RingChange::Leave(leaves), RingChange::Capacity(larger, 2)];
        let (view, plan) = planned([3, 1, 4, 2], &changes);
        expect_shown(&summary(&plan)[0]);
        expect_table(transfers(&view, &plan));
        let zone = [RingChange::Zone(NodeId(1), "rack-1".into())];
        for (view, plan) in [(view, plan), planned([4, 3, 1, 2], &zone)] {
            expect_table(members(&view, &plan));
            let remarks = remarks(&view, &plan);
            remarks.iter().for_each(|line| expect_shown(line));
        }
    }
}
