//! `annulet node`: joins, decommissions, replaces and maintains single nodes.

mod compact;
mod prepare_stop;
mod safe_to_stop;

use super::cluster::follow::{self, Check};
use super::membership::{find, peers_advice, refused};
use super::redundancy::RedundancyArgs;
use crate::args::Common;
use crate::failure::{Exit, Failure};
use crate::{connect, output};
use annulet::Client;
use annulet::admin::RingChange;
use annulet::admin::{Member, MemberChanges, MemberState, MemberStatus, NodeId, Progress};
use clap::{Args, Subcommand, ValueEnum};
use serde_json::{Value, json};

#[derive(Subcommand, Debug)]
pub(crate) enum NodeCommand {
    /// Wait until a node started with `annulet serve --join` has joined and holds its share of the
    /// data
    Join {
        /// Node id or address
        node: String,
    },
    /// Replace a node with one that has already joined (requires an admin certificate). `annulet
    /// serve --join ADDR --replace ID` joins and replaces in one step
    Replace(ReplaceArgs),
    /// Decommission a node: move its data to the other nodes, then remove it from the cluster
    /// (requires an admin certificate)
    Leave(LeaveArgs),
    /// Set a node's share of the data, relative to the other nodes (requires an admin certificate)
    Capacity {
        /// Node id or address, as shown by `annulet cluster status`
        node: String,
        /// New capacity, at least 1
        #[arg(value_parser = clap::value_parser!(u32).range(1..))]
        capacity: u32,
        #[command(flatten)]
        confirmation: RedundancyArgs,
    },
    /// Exempt a node from automatic removal, or end its exemption (requires an admin certificate)
    Maintenance {
        /// Node id or address, as shown by `annulet cluster status`
        node: String,
        /// Whether the node is exempt from now on
        state: Switch,
    },
    /// Return the space of a node's deleted and overwritten data to its disk now, and print how
    /// much was freed (requires an admin certificate). Nodes also do this by themselves
    Compact {
        /// Node id or address, as shown by `annulet cluster status`
        node: String,
    },
    /// Check whether a node or zone is safe to stop now. If not, print the reasons and exit with 1
    SafeToStop {
        /// Node id or address, as shown by `annulet cluster status`
        #[arg(required_unless_present = "zone", conflicts_with = "zone")]
        node: Option<String>,
        /// Check whether all nodes of this zone can be stopped together
        #[arg(long)]
        zone: Option<String>,
        /// The region of the zone, if several have one of that name
        #[arg(long, conflicts_with = "node")]
        region: Option<String>,
    },
    /// Wait until a node can stop without costing a quorum, taking turns with other nodes that are
    /// asked the same. Exit with 1 after --max-wait (requires an admin or peer certificate)
    PrepareStop(prepare_stop::PrepareStopArgs),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Switch {
    On,
    Off,
}

#[derive(Args, Debug)]
pub(crate) struct LeaveArgs {
    /// Node id or address, as shown by `annulet cluster status`
    node: String,
    /// Wait until the node has left the cluster and can be stopped
    #[arg(long)]
    wait: bool,
    /// Cancel the node's decommission, so that it gets its share of the data back
    #[arg(long, conflicts_with = "wait")]
    cancel: bool,
    #[command(flatten)]
    redundancy: RedundancyArgs,
}

#[derive(Args, Debug)]
pub(crate) struct ReplaceArgs {
    /// Id or address of the node to decommission
    old: String,
    /// Id or address of the replacement node
    new: String,
    /// Wait until the old node has left the cluster and can be stopped
    #[arg(long)]
    wait: bool,
    #[command(flatten)]
    redundancy: RedundancyArgs,
}

pub(crate) async fn run(command: NodeCommand, common: &Common) -> Result<Exit, Failure> {
    // This one also waits for its first connection.
    if let NodeCommand::PrepareStop(args) = &command {
        return prepare_stop::run(args, common).await;
    }
    let client = connect::client(common).await?;
    let result = match command {
        NodeCommand::Join { node } => join(&client, &node, common).await,
        NodeCommand::Replace(args) => replace(&client, &args, common).await,
        NodeCommand::Leave(args) if args.cancel => cancel_leave(&client, &args.node, common).await,
        NodeCommand::Leave(args) => leave(&client, &args, common).await,
        NodeCommand::Capacity {
            node,
            capacity,
            confirmation,
        } => set_capacity(&client, &node, capacity, confirmation, common).await,
        NodeCommand::Maintenance { node, state } => {
            set_maintenance(&client, &node, state == Switch::On, common).await
        }
        NodeCommand::Compact { node } => compact::run(&client, &node, common).await,
        NodeCommand::PrepareStop(_) => unreachable!("it has returned above"),
        NodeCommand::SafeToStop { node, zone, region } => {
            let checked = match zone {
                Some(zone) => safe_to_stop::run_zone(&client, &zone, region, common).await,
                None => safe_to_stop::run(&client, &node.unwrap_or_default(), common).await,
            };
            checked.map_err(Failure::cut_off)
        }
    };
    client.close().await;
    result
}

async fn join(client: &Client, node: &str, common: &Common) -> Result<Exit, Failure> {
    let mut has_announced = false;
    let has_joined = |check: &Check| {
        let found = find(&check.view, node).ok();
        if found.is_none() && !std::mem::replace(&mut has_announced, true) {
            output::note(&format!("waiting for node `{node}` to join"));
        }
        let joined = found.filter(|one| owns_its_share(one, &check.members, &check.progress));
        Ok(joined.cloned())
    };
    let member = follow::until(client, common.json, has_joined).await?;
    show(Some(&member), member.id, "has joined", common)?;
    Ok(Exit::Done)
}

/// Whether the node is active and answers under its own id, and the rebalance has finished.
fn owns_its_share(member: &Member, members: &[MemberStatus], progress: &Progress) -> bool {
    let answers = |one: &MemberStatus| one.id == member.id && one.state != "down";
    member.state == MemberState::Active && members.iter().any(answers) && progress.is_still()
}

async fn replace(client: &Client, args: &ReplaceArgs, common: &Common) -> Result<Exit, Failure> {
    let view = client.newest_view().await?;
    let old = find(&view, &args.old)?;
    let new = find(&view, &args.new)?;
    if old.id == new.id || new.state.is_to_go() {
        let why = format!(
            "node {} cannot replace node {}: the replacement must be a different node that is \
             neither leaving nor lost",
            new.id, old.id
        );
        return Err(Failure::usage(why));
    }
    let leave = LeaveArgs {
        node: args.old.clone(),
        wait: args.wait,
        cancel: false,
        redundancy: args.redundancy,
    };
    self::leave(client, &leave, common).await
}

async fn leave(client: &Client, args: &LeaveArgs, common: &Common) -> Result<Exit, Failure> {
    let view = client.newest_view().await?;
    let member = find(&view, &args.node)?;
    let id = member.id;
    let mut warnings = Vec::new();
    if !member.state.is_to_go() {
        let change = RingChange::Leave(id);
        warnings = (args.redundancy).plan(client, change, common.json).await?;
    }
    let report = |member: Option<&Member>, result: &str, text: &str| {
        if !common.json {
            return show(member, id, text, common);
        }
        let mut object = to_json(member, id, result);
        object["warnings"] = json!(warnings);
        output::json(&object)
    };
    let member = if member.state.is_to_go() {
        // The node is already leaving, for example because the command was repeated.
        Some(member.clone())
    } else {
        client.remove_member(id).await.map_err(refused)?
    };
    if !common.json {
        peers_advice(&view, id).inspect(|line| output::note(line));
    }
    if !args.wait {
        report(member.as_ref(), "leaves", "is leaving")?;
        return Ok(Exit::Done);
    }
    if !common.json {
        output::note(&leaving(id));
    }
    let has_left = |check: &Check| Ok(follow::have_left(&check.view, &[id])?.then_some(()));
    follow::until(client, common.json, has_left).await?;
    report(None, "has left", "has left")?;
    Ok(Exit::Done)
}

async fn cancel_leave(client: &Client, node: &str, common: &Common) -> Result<Exit, Failure> {
    let view = client.newest_view().await?;
    let member = find(&view, node)?;
    // The command may have been repeated.
    if member.state.is_to_go() {
        client.cancel_removal(member.id).await.map_err(refused)?;
    }
    show(Some(member), member.id, "stays", common)?;
    Ok(Exit::Done)
}

/// The note that `--wait` prints at the start of a decommission.
fn leaving(id: NodeId) -> String {
    format!(
        "node {id} leaves once it has handed off all its data: `annulet cluster status` shows the \
         rebalance progress, and `annulet node safe-to-stop {id}` shows what else it still holds"
    )
}

async fn set_capacity(
    client: &Client,
    node: &str,
    capacity: u32,
    confirmation: RedundancyArgs,
    common: &Common,
) -> Result<Exit, Failure> {
    let id = find(&client.view(), node)?.id;
    let change = RingChange::Capacity(id, capacity);
    let warnings = confirmation.plan(client, change, common.json).await?;
    let changes = MemberChanges {
        capacity: Some(capacity),
        ..MemberChanges::default()
    };
    let member = client.set_member(id, &changes).await.map_err(refused)?;
    if common.json {
        let mut object = to_json(member.as_ref(), id, "changed");
        object["warnings"] = json!(warnings);
        output::json(&object)?;
    } else {
        show(member.as_ref(), id, "changed", common)?;
    }
    Ok(Exit::Done)
}

async fn set_maintenance(
    client: &Client,
    node: &str,
    on: bool,
    common: &Common,
) -> Result<Exit, Failure> {
    let id = find(&*client.newest_view().await?, node)?.id;
    client.set_maintenance(id, on).await.map_err(refused)?;
    let view = client.view();
    let member = view.member(id);
    let result = if on {
        "is in maintenance"
    } else {
        "is not in maintenance"
    };
    show(member, id, result, common)?;
    if on && member.is_none_or(|member| member.state.is_to_go()) {
        output::note(
            "the node is already being decommissioned: to stop that, run `annulet node leave \
             --cancel`",
        );
    }
    Ok(Exit::Done)
}

fn show(member: Option<&Member>, id: NodeId, what: &str, common: &Common) -> Result<(), Failure> {
    if common.json {
        return output::json(&to_json(member, id, what));
    }
    let address = member.map(|member| format!(" at {}", member.address));
    output::line(&format!("node {id}{} {what}", address.unwrap_or_default()))
}

fn to_json(member: Option<&Member>, id: NodeId, result: &str) -> Value {
    json!({
        "id": id.to_string(),
        "address": member.map(|member| &member.address),
        "capacity": member.map(|member| member.capacity),
        "result": result,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use annulet::{Error, ErrorKind};

    #[test]
    fn decommission_wait_message_suggests_safe_to_stop() {
        let said = leaving(NodeId(3));
        let command = "`annulet node safe-to-stop 0000000000000003`";
        assert!(said.contains(command), "{said}");
    }

    #[test]
    fn failed_node_change_gets_advice_about_metadata_voters() {
        for kind in [ErrorKind::Timeout, ErrorKind::Unavailable] {
            let failure = refused(Error::new(kind, "why")).to_json();
            let advice = failure["advice"].as_str().unwrap();
            assert!(
                advice.contains("a majority of the metadata voters"),
                "{advice}"
            );
        }
    }
}
