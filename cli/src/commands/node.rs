//! `annulet node`: servers join, leave, take each other's place, or get another share of the data.

mod safe_to_stop;

use super::cluster::status;
use super::membership::{find, not_made};
use crate::args::Common;
use crate::failure::{Exit, Failure};
use crate::{connect, output};
use annulet::admin::{Member, MemberChanges, MemberState, MemberStatus, NodeId, Progress, View};
use annulet::{Client, Error, ErrorKind};
use clap::{Args, Subcommand};
use serde_json::json;
use std::time::Duration;

#[derive(Subcommand, Debug)]
pub(crate) enum NodeCommand {
    /// Wait until a server that was started with `annulet serve --join` has joined and owns its
    /// share
    Join {
        /// Its id or address
        node: String,
    },
    /// Let a server leave whose place another one takes, which has joined; needs a certificate of
    /// role admin. (`annulet serve --join ADDR --replace ID` does both)
    Replace(ReplaceArgs),
    /// Let a server leave: the others copy what it owns, then it is no member any more; needs a
    /// certificate of role admin
    Leave(LeaveArgs),
    /// Set a server's share of the data, relative to the others'; needs a certificate of role admin
    Capacity {
        /// Its id or address, as `annulet cluster status` shows them
        node: String,
        /// Its capacity, from 1
        #[arg(value_parser = clap::value_parser!(u32).range(1..))]
        capacity: u32,
    },
    /// Say whether a server can be stopped now without anybody missing it; exit code 1 and the
    /// reasons if not
    SafeToStop {
        /// Its id or address, as `annulet cluster status` shows them
        node: String,
    },
}

#[derive(Args, Debug)]
pub(crate) struct LeaveArgs {
    /// Its id or address, as `annulet cluster status` shows them
    node: String,
    /// Wait until it owns nothing any more and may be stopped
    #[arg(long)]
    wait: bool,
}

#[derive(Args, Debug)]
pub(crate) struct ReplaceArgs {
    /// The id or address of the server that leaves
    old: String,
    /// The id or address of the one that takes its place
    new: String,
    /// Wait until the old one owns nothing any more and may be stopped
    #[arg(long)]
    wait: bool,
}

/// Time between two looks whether a server is gone.
const LOOK: Duration = Duration::from_millis(500);

pub(crate) async fn run(command: NodeCommand, common: &Common) -> Result<Exit, Failure> {
    let client = connect::client(common).await?;
    let result = match command {
        NodeCommand::Join { node } => join(&client, &node, common).await,
        NodeCommand::Replace(args) => replace(&client, &args, common).await,
        NodeCommand::Leave(args) => leave(&client, &args, common).await,
        NodeCommand::Capacity { node, capacity } => {
            set_capacity(&client, &node, capacity, common).await
        }
        NodeCommand::SafeToStop { node } => safe_to_stop::run(&client, &node, common)
            .await
            .map_err(Failure::cut_off),
    };
    client.close().await;
    result
}

async fn join(client: &Client, node: &str, common: &Common) -> Result<Exit, Failure> {
    let (mut told, mut waits_for) = (false, Vec::new());
    loop {
        newest(client).await?;
        let members = client.members().await;
        let view = client.view();
        let found = find(&view, node).ok();
        if found.is_none() && !std::mem::replace(&mut told, true) {
            output::note(&format!(
                "no server `{node}` has joined yet: waiting for it"
            ));
        }
        if let Some(member) = found {
            let progress = Progress::of(&view, &members);
            if owns_its_share(member, &members, &progress) {
                show(Some(member), member.id, "has joined", common)?;
                return Ok(Exit::Done);
            }
            let now: Vec<NodeId> = progress.waits_for.keys().copied().collect();
            if now != waits_for {
                let lines = status::waits_for(&view, &progress);
                lines.iter().for_each(|line| output::note(line));
                waits_for = now;
            }
        }
        tokio::time::sleep(LOOK).await;
    }
}

/// Whether this very member answers at its address, and nothing is left to move.
fn owns_its_share(member: &Member, members: &[MemberStatus], progress: &Progress) -> bool {
    let answers = |one: &MemberStatus| one.id == member.id && one.state != "down";
    member.state == MemberState::Active && members.iter().any(answers) && progress.is_still()
}

async fn replace(client: &Client, args: &ReplaceArgs, common: &Common) -> Result<Exit, Failure> {
    let view = newest(client).await?;
    let (old, new) = (find(&view, &args.old)?, find(&view, &args.new)?);
    if old.id == new.id || new.state.is_to_go() {
        let why = format!("server {} cannot take the place of {}", new.id, old.id);
        return Err(Failure::usage(why));
    }
    let leave = LeaveArgs {
        node: args.old.clone(),
        wait: args.wait,
    };
    self::leave(client, &leave, common).await
}

async fn leave(client: &Client, args: &LeaveArgs, common: &Common) -> Result<Exit, Failure> {
    let view = newest(client).await?;
    let member = find(&view, &args.node)?;
    let id = member.id;
    let member = match member.state.is_to_go() {
        // The command is given again, as after a lost connection: what is left is to wait.
        true => Some(member.clone()),
        false => client.remove_member(id).await.map_err(refused)?,
    };
    if !args.wait {
        show(member.as_ref(), id, "leaves", common)?;
        return Ok(Exit::Done);
    }
    if !common.json {
        output::note(&leaving(id));
    }
    while newest(client).await?.member(id).is_some() {
        tokio::time::sleep(LOOK).await;
    }
    show(None, id, "has left", common)?;
    Ok(Exit::Done)
}

/// When a server is gone that is to leave, and who says what that waits for.
fn leaving(id: NodeId) -> String {
    format!(
        "server {id} goes once others have all that it has: `annulet cluster status` says what \
         still moves, and `annulet node safe-to-stop {id}` what else it keeps"
    )
}

async fn set_capacity(
    client: &Client,
    node: &str,
    capacity: u32,
    common: &Common,
) -> Result<Exit, Failure> {
    let id = find(&client.view(), node)?.id;
    let changes = MemberChanges {
        capacity: Some(capacity),
        ..MemberChanges::default()
    };
    let member = client.set_member(id, &changes).await.map_err(refused)?;
    show(member.as_ref(), id, "changed", common)?;
    Ok(Exit::Done)
}

/// The view, looked for anew.
async fn newest(client: &Client) -> Result<std::sync::Arc<View>, Failure> {
    // It looks for the newest view first.
    client.buckets().await?;
    Ok(client.view())
}

fn show(member: Option<&Member>, id: NodeId, what: &str, common: &Common) -> Result<(), Failure> {
    if common.json {
        return output::json(&json!({
            "id": id.to_string(),
            "address": member.map(|member| &member.address),
            "capacity": member.map(|member| member.capacity),
            "result": what,
        }));
    }
    let address = member.map(|member| format!(" at {}", member.address));
    output::line(&format!(
        "server {id}{} {what}",
        address.unwrap_or_default()
    ))
}

/// What cannot be is bad usage.
fn refused(error: Error) -> Failure {
    match error.kind() {
        ErrorKind::InvalidInput | ErrorKind::Conflict => Failure::usage(error.to_string()),
        _ => not_made(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_waits_for_a_server_to_leave_learns_who_says_what_holds_it_up() {
        let said = leaving(NodeId(3));
        let command = "`annulet node safe-to-stop 0000000000000003`";
        assert!(said.contains(command), "{said}");
    }

    #[test]
    fn the_advice_for_a_change_of_a_server_is_not_that_for_a_key() {
        for kind in [ErrorKind::Timeout, ErrorKind::Unavailable] {
            let failure = refused(Error::new(kind, "why")).to_json();
            let advice = failure["advice"].as_str().unwrap();
            assert!(advice.contains("a majority of the keepers"), "{advice}");
        }
    }
}
