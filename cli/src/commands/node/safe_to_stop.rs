//! `annulet node safe-to-stop`: whether a node, or all nodes of a zone, can be stopped now.

use crate::args::Common;
use crate::commands::membership::find;
use crate::failure::{Exit, Failure};
use crate::output;
use annulet::Client;
use annulet::admin::{Member, StopReason, View};
use annulet_ring::rebalance::safe_to_stop::group_reasons;
use futures_util::{StreamExt, TryStreamExt, stream};
use serde_json::json;
use std::collections::BTreeSet;

/// The nodes of a zone that are asked at a time.
const ASKED_AT_ONCE: usize = 16;
/// The most reasons that the text output lists for a zone.
const REASONS_LISTED: usize = 20;

pub(super) async fn run(client: &Client, node: &str, common: &Common) -> Result<Exit, Failure> {
    let view = client.newest_view().await?;
    let member = find(&view, node)?;
    let reply = client.safe_to_stop(member.id).await?;
    let safe = reply.reasons.is_empty();
    if common.json {
        let reasons = reply
            .reasons
            .iter()
            .map(|reason| json!({ "kind": reason.kind.as_str(), "message": reason.message }));
        output::json(&json!({
            "id": reply.node.to_string(),
            "address": member.address,
            "epoch": reply.epoch,
            "safe": safe,
            "reasons": reasons.collect::<Vec<_>>(),
        }))?;
    } else if safe {
        output::line(&format!("{} can be stopped now", member.address))?;
    } else {
        output::line(&format!("{} should not be stopped now:", member.address))?;
        for reason in &reply.reasons {
            output::line(&format!("- {}", reason.message))?;
        }
    }
    Ok(if safe { Exit::Done } else { Exit::NotFound })
}

pub(super) async fn run_zone(
    client: &Client,
    zone: &str,
    region: Option<String>,
    common: &Common,
) -> Result<Exit, Failure> {
    let view = client.newest_view().await?;
    let nodes = nodes_of(&view, zone, region.as_deref())?;
    let reasons = zone_reasons(client, &view, &nodes).await?;
    let zone = &nodes[0].zone;
    let addresses = nodes.iter().map(|node| &node.address);
    let shown = output::readable(zone.as_bytes());
    if common.json {
        let reasons = reasons.iter().map(|(address, reason)| {
            json!({ "address": address, "kind": reason.kind.as_str(), "message": reason.message })
        });
        output::json(&json!({
            "zone": zone,
            "region": nodes[0].region,
            "addresses": addresses.collect::<Vec<_>>(),
            "epoch": view.epoch,
            "safe": reasons.len() == 0,
            "reasons": reasons.collect::<Vec<_>>(),
        }))?;
    } else if reasons.is_empty() {
        output::line(&format!("all nodes of zone {shown} can be stopped now"))?;
    } else {
        output::line(&format!("zone {shown} should not be stopped now:"))?;
        for (address, reason) in reasons.iter().take(REASONS_LISTED) {
            let node = address.map_or(String::new(), |address| format!("{address}: "));
            output::line(&format!("- {node}{}", reason.message))?;
        }
        if let more @ 1.. = reasons.len().saturating_sub(REASONS_LISTED) {
            output::line(&format!("and {more} more; --json lists all"))?;
        }
    }
    Ok(if reasons.is_empty() {
        Exit::Done
    } else {
        Exit::NotFound
    })
}

/// The nodes of a zone: at least one, and all in one region.
fn nodes_of<'a>(
    view: &'a View,
    zone: &str,
    region: Option<&str>,
) -> Result<Vec<&'a Member>, Failure> {
    let is_inside = |node: &&Member| node.zone == zone && region.is_none_or(|r| node.region == r);
    let nodes: Vec<_> = view.members.iter().filter(is_inside).collect();
    let zone = output::readable(zone.as_bytes());
    let Some(first) = nodes.first() else {
        let failure = Failure::usage(format!("no node is in zone `{zone}`"));
        return Err(failure.advise("`annulet cluster status` lists the zones and regions"));
    };
    if nodes.iter().any(|node| node.region != first.region) {
        let failure = Failure::usage(format!("several regions have a zone `{zone}`"));
        return Err(failure.advise("choose one with --region"));
    }
    Ok(nodes)
}

/// The reasons that concern the whole zone, and then those of its running nodes.
async fn zone_reasons<'a>(
    client: &Client,
    view: &View,
    nodes: &[&'a Member],
) -> Result<Vec<(Option<&'a str>, StopReason)>, Failure> {
    let group: BTreeSet<_> = nodes.iter().map(|node| node.id).collect();
    let mut members = client.members().await;
    // Outside the zone, only nodes that accept writes count.
    members.retain(|node| node.state == "up" || group.contains(&node.id) && node.state != "down");
    let up: BTreeSet<_> = members.iter().map(|node| node.id).collect();
    let shared = group_reasons(view, &group, &up).into_iter();
    let mut reasons: Vec<_> = shared.map(|reason| (None, reason)).collect();
    let running: Vec<_> = nodes.iter().filter(|node| up.contains(&node.id)).collect();
    // A zone that this client cannot reach may still be serving.
    let asked = if running.is_empty() {
        vec![&nodes[0]]
    } else {
        running
    };
    let replies = stream::iter(&asked).map(|node| client.safe_to_stop(node.id));
    let replies: Vec<_> = replies.buffered(ASKED_AT_ONCE).try_collect().await?;
    for (node, reply) in asked.into_iter().zip(replies) {
        let address = Some(node.address.as_str());
        reasons.extend(reply.reasons.into_iter().map(|reason| (address, reason)));
    }
    Ok(reasons)
}
