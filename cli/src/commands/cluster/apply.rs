//! `annulet cluster apply`: shows the rebalance plan, then applies the changes.

use super::follow::{self, Check};
use super::plan::{self, PlanArgs};
use crate::commands::membership;
use crate::commands::redundancy::RedundancyArgs;
use crate::failure::{Exit, Failure};
use crate::output;
use annulet::Client;
use annulet::admin::{Member, MemberChanges, NodeId, View};
use clap::Args;
use serde_json::{Value, json};

#[derive(Args, Debug)]
pub(crate) struct ApplyArgs {
    #[command(flatten)]
    plan: PlanArgs,
    /// Wait until the rebalance has finished
    #[arg(long)]
    wait: bool,
    #[command(flatten)]
    redundancy: RedundancyArgs,
}

/// One change and its result.
#[derive(Clone, Debug, PartialEq, Eq)]
struct PlannedChange {
    /// `None` for a cluster-wide change.
    server: Option<String>,
    action: Action,
    state: ChangeState,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Action {
    ListLength(u8),
    Set(NodeId, MemberChanges),
    Leave(NodeId),
    /// A `--leave` that names no member of the cluster.
    Gone,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum ChangeState {
    NotTried,
    /// The change was already in effect.
    Already,
    Done,
    Refused(String),
}

impl ApplyArgs {
    /// Changes only the maximum replication factor.
    pub(super) fn list_length(length: u8, wait: bool) -> Self {
        let plan = PlanArgs {
            list_length: Some(length),
            ..PlanArgs::default()
        };
        Self {
            plan,
            wait,
            redundancy: RedundancyArgs::default(),
        }
    }

    /// Rejects invalid arguments before the client connects.
    pub(super) fn check(&self) -> Result<(), Failure> {
        if !self.plan.join.is_empty() {
            let why =
                "`annulet cluster apply` cannot add a node: a node joins by itself when it starts";
            let to_do = "start it with `annulet serve --join ADDRESS`, naming any running node";
            return Err(Failure::usage(why).advise(to_do));
        }
        let PlanArgs {
            leave,
            capacity,
            zone,
            list_length,
            ..
        } = &self.plan;
        if leave.len() + capacity.len() + zone.len() == 0 && list_length.is_none() {
            let why = "no changes specified";
            let to_do = "specify --leave, --capacity, --zone or --list-length";
            return Err(Failure::usage(why).advise(to_do));
        }
        Ok(())
    }
}

pub(super) async fn run(client: &Client, args: &ApplyArgs, json: bool) -> Result<Exit, Failure> {
    let view = client.newest_view().await?;
    let (present, gone) = split(&view, &args.plan);
    let changes = present.changes(&view)?;
    let rebalance = client.plan(&changes).await?;
    let mut steps = steps(&view, &present, &gone)?;
    if !json {
        plan::text(&view, &rebalance, &plan::troubles(client).await)?;
    }
    let leaving = steps.iter().filter_map(|step| match step.action {
        Action::Leave(id) => Some(id),
        Action::ListLength(_) | Action::Set(..) | Action::Gone => None,
    });
    let leaving: Vec<_> = leaving.collect();
    let warnings = (args.redundancy).check(&view, &changes, Some(&rebalance), json)?;
    let failed = make(client, &mut steps, json).await;
    if failed.is_none() && !json {
        let advice = leaving
            .iter()
            .filter_map(|id| membership::peers_advice(&view, *id));
        advice.for_each(|line| output::note(&line));
    }
    // An unknown id belongs to a node that has left. An unknown address may be an alias of a node
    // that still holds data, so reporting success could lead the operator to stop that node.
    let in_doubt = gone.iter().any(|node| node.parse::<NodeId>().is_err());
    let mut still = None;
    let waited = match (&failed, args.wait) {
        (None, true) => wait(client, &leaving, json)
            .await
            .map(|()| still = Some(true)),
        _ => Ok(()),
    };
    if json {
        output::json(&json!({
            "plan": plan::to_json(&view, &rebalance),
            "changes": steps.iter().map(to_json).collect::<Vec<_>>(),
            "done": failed.is_none() && !in_doubt,
            "still": still,
            "warnings": warnings,
        }))?;
    }
    waited?;
    match failed {
        Some(failure) => Err(failure),
        None if in_doubt => Ok(Exit::NotFound),
        None => Ok(Exit::Done),
    }
}

/// Splits off the `--leave` arguments that name no member, as happens when the command is repeated.
/// An argument that is neither an id nor an address is kept, and causes an error later.
fn split(view: &View, args: &PlanArgs) -> (PlanArgs, Vec<String>) {
    let could_be = |node: &str| {
        let port = node.rsplit_once(':').map(|(_, port)| port.parse::<u16>());
        node.parse::<NodeId>().is_ok() || matches!(port, Some(Ok(_)))
    };
    let is_member = |node: &str| {
        view.members
            .iter()
            .any(|member| membership::is_named(member, node))
    };
    let stays = |node: &&String| is_member(node) || !could_be(node);
    let (leave, gone): (Vec<_>, Vec<_>) = args.leave.iter().partition(stays);
    let present = PlanArgs {
        leave: leave.into_iter().cloned().collect(),
        ..args.clone()
    };
    (present, gone.into_iter().cloned().collect())
}

/// The changes in order: cluster-wide ones, then capacities and zones, then decommissions. The data
/// of a leaving node thus moves straight to its final replicas.
fn steps(view: &View, args: &PlanArgs, gone: &[String]) -> Result<Vec<PlannedChange>, Failure> {
    let mut sets: Vec<(&Member, MemberChanges)> = Vec::new();
    let mut set = |node: &str, change: &dyn Fn(&mut MemberChanges)| {
        let member = membership::find(view, node)?;
        match sets.iter_mut().find(|(other, _)| other.id == member.id) {
            Some((_, changes)) => change(changes),
            None => {
                let mut changes = MemberChanges::default();
                change(&mut changes);
                sets.push((member, changes));
            }
        }
        Ok::<(), Failure>(())
    };
    for (node, capacity) in &args.capacity {
        set(node, &|changes| changes.capacity = Some(*capacity))?;
    }
    for (node, zone) in &args.zone {
        set(node, &|changes| changes.zone = Some(zone.clone()))?;
    }
    let length = args.list_length.map(|length| list_length(view, length));
    let mut steps = Vec::from_iter(length);
    for (member, changes) in sets {
        let capacity = changes.capacity.is_none_or(|c| c == member.capacity);
        let zone = changes.zone.as_ref().is_none_or(|z| *z == member.zone);
        steps.push(PlannedChange {
            server: Some(member.address.clone()),
            action: Action::Set(member.id, changes),
            state: if capacity && zone {
                ChangeState::Already
            } else {
                ChangeState::NotTried
            },
        });
    }
    for node in &args.leave {
        let member = membership::find(view, node)?;
        steps.push(PlannedChange {
            server: Some(member.address.clone()),
            action: Action::Leave(member.id),
            state: if member.state.is_to_go() {
                ChangeState::Already
            } else {
                ChangeState::NotTried
            },
        });
    }
    steps.extend(gone.iter().map(|node| PlannedChange {
        server: Some(node.clone()),
        action: Action::Gone,
        state: ChangeState::Already,
    }));
    Ok(steps)
}

/// The step that sets the maximum replication factor.
fn list_length(view: &View, length: u8) -> PlannedChange {
    PlannedChange {
        server: None,
        action: Action::ListLength(length),
        state: if length == view.table.list_length {
            ChangeState::Already
        } else {
            ChangeState::NotTried
        },
    }
}

/// Applies the steps until one is refused, and prints each result.
async fn make(client: &Client, steps: &mut [PlannedChange], json: bool) -> Option<Failure> {
    let mut failed = None;
    for step in steps {
        if step.state == ChangeState::NotTried && failed.is_none() {
            let made = match &step.action {
                Action::ListLength(length) => client.set_list_length(*length).await,
                Action::Set(id, changes) => client.set_member(*id, changes).await.map(drop),
                Action::Leave(id) => client.remove_member(*id).await.map(drop),
                Action::Gone => Ok(()),
            };
            step.state = match made {
                Ok(()) => ChangeState::Done,
                Err(error) => {
                    let why = error.to_string();
                    failed = Some(Failure::from(error));
                    ChangeState::Refused(why)
                }
            };
        }
        if !json {
            let said = output::line(&format!("{}: {}", described(step), result_text(step)));
            failed = failed.or(said.err());
        }
    }
    failed.map(|failure| failure.advise(AGAIN))
}

const AGAIN: &str = "fix the cause and run the same command again to apply the remaining changes";

fn described(step: &PlannedChange) -> String {
    let server = step.server.as_deref().unwrap_or_default();
    match &step.action {
        Action::ListLength(length) => format!("each partition gets {length} replicas"),
        Action::Set(_, changes) => {
            let capacity = changes.capacity.map(|c| format!("capacity {c}"));
            let zone = changes.zone.as_ref().map(|z| format!("zone `{z}`"));
            let what: Vec<_> = capacity.into_iter().chain(zone).collect();
            format!("{server} gets {}", what.join(" and "))
        }
        Action::Leave(_) | Action::Gone => format!("{server} leaves"),
    }
}

fn result_text(step: &PlannedChange) -> String {
    match (&step.state, &step.action) {
        (ChangeState::Already, Action::Gone) => {
            "there is no such node: it has already left, or the name is wrong".into()
        }
        (ChangeState::Already, _) => "already applied".into(),
        (ChangeState::Done, _) => "done".into(),
        (ChangeState::NotTried, _) => "NOT tried".into(),
        (ChangeState::Refused(why), _) => format!("REFUSED: {why}"),
    }
}

fn to_json(step: &PlannedChange) -> Value {
    let (change, id, changes, list_length) = match &step.action {
        Action::ListLength(length) => ("set", None, None, Some(length)),
        Action::Set(id, changes) => ("set", Some(id), Some(changes), None),
        Action::Leave(id) => ("leave", Some(id), None, None),
        Action::Gone => ("leave", None, None, None),
    };
    let (result, error) = match &step.state {
        ChangeState::Already if step.action == Action::Gone => ("no_member", None),
        ChangeState::Already => ("already", None),
        ChangeState::Done => ("done", None),
        ChangeState::NotTried => ("not_tried", None),
        ChangeState::Refused(why) => ("refused", Some(why)),
    };
    json!({
        "change": change,
        "server": step.server,
        "id": id.map(NodeId::to_string),
        "capacity": changes.and_then(|changes| changes.capacity),
        "zone": changes.and_then(|changes| changes.zone.as_ref()),
        "list_length": list_length,
        "result": result,
        "error": error,
    })
}

/// Waits until the rebalance has finished and all decommissioned nodes have left.
async fn wait(client: &Client, leaving: &[NodeId], json: bool) -> Result<(), Failure> {
    let is_over = |Check { view, progress, .. }: &Check| {
        let is_leaving = view.members.iter().any(|member| member.state.is_to_go());
        let is_over = follow::have_left(view, leaving)? && !is_leaving && progress.is_still();
        Ok(is_over.then_some(()))
    };
    follow::until(client, json, is_over).await?;
    if json {
        return Ok(());
    }
    output::line("the rebalance has finished")
}

#[cfg(test)]
mod tests {
    use super::*;
    use annulet::admin::MemberState;

    fn view() -> View {
        let member = |id: u64, state| Member {
            id: NodeId(id),
            address: format!("host-{id}:7400"),
            capacity: 1,
            zone: "a".into(),
            region: String::new(),
            state,
        };
        View {
            members: vec![
                member(1, MemberState::Active),
                member(2, MemberState::Active),
                member(3, MemberState::Leaving),
            ]
            .into(),
            cluster: annulet_protocol::ids::ClusterId([1; 16]),
            name: String::new(),
            seed: 0,
            epoch: 1,
            value_bytes_max: 1,
            table: annulet_protocol::placement::Table::default(),
            buckets: Vec::new(),
            tip: annulet_protocol::view::Tip::default(),
        }
    }

    fn of(args: &PlanArgs) -> Vec<(String, &'static str)> {
        let view = view();
        let (present, gone) = split(&view, args);
        let steps = steps(&view, &present, &gone).unwrap();
        let steps = steps.iter().map(|step| {
            let result = to_json(step)["result"].as_str().map(str::to_owned);
            let tried = ["not_tried", "already", "no_member"];
            let result = tried
                .into_iter()
                .find(|one| Some(*one) == result.as_deref());
            (described(step), result.unwrap())
        });
        steps.collect()
    }

    #[test]
    fn settings_precede_decommissions_and_applied_changes_are_skipped() {
        let args = PlanArgs {
            leave: vec![
                "host-2:7400".into(),
                "host-3:7400".into(),
                "host-9:1".into(),
            ],
            capacity: vec![("host-1:7400".into(), 3)],
            zone: vec![
                ("host-1:7400".into(), "b".into()),
                ("host-2:7400".into(), "a".into()),
            ],
            list_length: Some(5),
            join: Vec::new(),
        };
        let expected = [
            ("each partition gets 5 replicas", "not_tried"),
            ("host-1:7400 gets capacity 3 and zone `b`", "not_tried"),
            ("host-2:7400 gets zone `a`", "already"),
            ("host-2:7400 leaves", "not_tried"),
            ("host-3:7400 leaves", "already"),
            ("host-9:1 leaves", "no_member"),
        ];
        let expected = expected.map(|(what, result)| (what.to_owned(), result));
        assert_eq!(of(&args), expected);
    }

    #[test]
    fn change_to_an_unknown_node_is_rejected() {
        let args = PlanArgs {
            capacity: vec![("host-9:7400".into(), 3)],
            ..PlanArgs::default()
        };
        let refused = steps(&view(), &args, &[]).unwrap_err();
        assert_eq!(refused.exit(), Exit::Usage);
        assert!(refused.to_string().contains("host-9:7400"));
        let args = PlanArgs {
            leave: ["host-2", "host-9:1", "00000000000000ff"]
                .map(Into::into)
                .into(),
            ..PlanArgs::default()
        };
        let (present, gone) = split(&view(), &args);
        assert_eq!(gone, ["host-9:1", "00000000000000ff"]);
        steps(&view(), &present, &gone).unwrap_err();
    }
}
