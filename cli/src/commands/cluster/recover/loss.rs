//! `annulet cluster recover --accept-loss NODE`: marks nodes as permanently lost, along with any
//! data that only they held.

use crate::commands::membership::{self, name};
use crate::failure::{Exit, Failure};
use crate::output;
use annulet::admin::{BucketLoss, Member, MemberState, NodeId, View};
use annulet::{Client, ErrorKind};
use annulet_protocol::findings::Problem;
use annulet_ring::placement::replicas::current_lists;
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// The most partitions that are listed per bucket. `--json` lists all.
const NAMED: usize = 8;

/// The nodes to mark as lost, and the partitions that lose their quorum without them.
pub(super) struct Loss {
    members: Vec<Member>,
    buckets: Vec<BucketLoss>,
    /// The nodes that wait for them to recover from a crash.
    recovering: Vec<NodeId>,
}

impl Loss {
    /// Resolves the nodes and computes the loss, without changing anything.
    pub(super) async fn of(client: &Client, nodes: &[String]) -> Result<Self, Failure> {
        let view = client.newest_view().await?;
        let mut members: Vec<_> = nodes
            .iter()
            .map(|node| membership::find(&view, node).cloned())
            .collect::<Result<_, _>>()?;
        members.sort_by_key(|member| member.id);
        members.dedup_by_key(|member| member.id);
        let ids: Vec<_> = members.iter().map(|member| member.id).collect();
        let buckets = client.plan_loss(&ids).await?;
        let recovering = recovering_beside(client, &view, &ids).await;
        Ok(Self {
            members,
            buckets,
            recovering,
        })
    }

    /// Prints the consequences of accepting the loss.
    pub(super) fn show(&self, view: &View) -> Result<(), Failure> {
        let names: Vec<_> = self.members.iter().map(|m| name(view, m.id)).collect();
        output::line(&format!(
            "These nodes will be marked as PERMANENTLY LOST, with all data that only they hold: \
             {}.",
            names.join(", ")
        ))?;
        for id in &self.recovering {
            output::line(&format!(
                "{} is recovering from a crash: the writes that it lost, and that only these nodes \
                 had, stay lost.",
                name(view, *id)
            ))?;
        }
        if self.buckets.is_empty() && self.recovering.is_empty() {
            output::line(
                "Every partition keeps a majority of its replicas: no write acknowledged by a \
                 quorum is lost.",
            )?;
        }
        for loss in &self.buckets {
            output::line(&described(loss, view.table.partitions))?;
        }
        let at_risk = self.buckets.iter().filter(|loss| loss.can_lose_writes());
        let at_risk: Vec<_> = at_risk.map(|loss| loss.bucket.as_str()).collect();
        if !at_risk.is_empty() {
            let names = at_risk.join(", ");
            output::line(&format!("Acknowledged writes can be lost in: {names}."))?;
        }
        Ok(())
    }

    /// Marks the nodes as lost, one at a time. A node that is already lost is not an error.
    pub(super) async fn accept(&self, client: &Client, json: bool) -> Result<Exit, Failure> {
        for member in &self.members {
            let known = || {
                let view = client.view();
                let member = view.member(member.id);
                member.is_none_or(|member| member.state == MemberState::Lost)
            };
            match client.accept_loss(member.id).await {
                Ok(_) => {}
                Err(error) if error.kind() == ErrorKind::Conflict && known() => {}
                Err(error) if self.members.len() == 1 => return Err(membership::not_made(error)),
                Err(error) => return Err(Failure::from(error).advise(AGAIN)),
            }
            if !json {
                output::line(&format!(
                    "{}: marked as lost; the cluster continues without the data that only it held",
                    name(&client.view(), member.id)
                ))?;
            }
        }
        Ok(Exit::Done)
    }

    /// `result` is `possible` or `done`.
    pub(super) fn to_json(&self, result: &str) -> Value {
        let member =
            |member: &Member| json!({ "id": member.id.to_string(), "address": member.address });
        json!({
            "result": result,
            "members": self.members.iter().map(member).collect::<Vec<_>>(),
            "buckets": self.buckets.iter().map(to_json).collect::<Vec<_>>(),
        })
    }
}

const AGAIN: &str =
    "nodes already marked as lost remain so; run the same command again for the rest";

/// The nodes that are recovering from a crash, and share a partition with one of the `gone` nodes.
/// None if no node answers.
pub(in crate::commands::cluster) async fn recovering_beside(
    client: &Client,
    view: &View,
    gone: &[NodeId],
) -> Vec<NodeId> {
    let problems = client.summary().await.unwrap_or_default().problems;
    let groups = problems
        .iter()
        .filter(|one| one.kind == Problem::Recovering);
    let mut recovering: Vec<_> = groups.flat_map(|group| &group.nodes).copied().collect();
    if recovering.is_empty() {
        return recovering;
    }
    let lists = (0..view.table.partitions).map(|at| current_lists(view, at).concat());
    let shared = lists.filter(|nodes| nodes.iter().any(|node| gone.contains(node)));
    let neighbors: BTreeSet<_> = shared.flatten().collect();
    recovering.retain(|node| neighbors.contains(node));
    recovering
}

pub(in crate::commands::cluster) fn to_json(loss: &BucketLoss) -> Value {
    json!({
        "bucket": loss.bucket,
        "replicas": loss.replicas,
        "partitions": loss.partitions,
        "without_owner": loss.without_owner,
        "without_majority": loss.without_majority,
        "can_lose_writes": loss.can_lose_writes(),
    })
}

/// One line about the partitions of a bucket that lose their quorum.
pub(in crate::commands::cluster) fn described(loss: &BucketLoss, partitions: u32) -> String {
    let BucketLoss {
        bucket,
        replicas,
        without_majority: lost,
        without_owner: without_replica,
        write_level: level,
        ..
    } = loss;
    if lost.is_empty() {
        let fate = if loss.can_lose_writes() {
            format!("writes at {level} that had not reached those can be lost")
        } else {
            format!("no write that was acknowledged at {level} is lost")
        };
        return format!(
            "bucket {bucket} (replicas {replicas}): {} of {partitions} partitions depend on the \
             other regions, which have a majority of the replicas; {fate}",
            loss.partitions.len()
        );
    }
    let all_gone = match without_replica.len() {
        0 => String::new(),
        count => format!("; {count} of them have NO REPLICA left"),
    };
    let mut named: Vec<_> = lost.iter().take(NAMED).map(u32::to_string).collect();
    if lost.len() > NAMED {
        named.push("...".into());
    }
    format!(
        "bucket {bucket} (replicas {replicas}): {} of {partitions} partitions ({}) have lost a \
         majority of their replicas{all_gone}",
        lost.len(),
        named.join(", ")
    )
}
