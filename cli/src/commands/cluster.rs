//! `annulet cluster`: founding, status, rebalancing, repair, recovery and cluster-wide settings.

mod apply;
pub(crate) mod follow;
mod found;
#[cfg(test)]
mod guide;
mod hints;
mod plan;
mod recover;
mod repair;
mod set;
pub(crate) mod status;
mod trust_clocks;
mod wait;
pub(crate) mod workers;

use crate::args::Common;
use crate::connect;
use crate::failure::{Exit, Failure};
use clap::Subcommand;

#[derive(Subcommand, Debug)]
pub(crate) enum ClusterCommand {
    /// Let nodes without data found a new, empty cluster, and wait until it serves (requires an
    /// admin or a peer certificate)
    #[command(after_help = found::HELP)]
    Found(found::FoundArgs),
    /// Show node status, data distribution, repair lag and rebalance progress
    Status(status::StatusArgs),
    /// Preview the rebalance that a change would cause, without applying it. Without flags, show
    /// the moves that are still pending
    Plan(plan::PlanArgs),
    /// Show the rebalance plan and apply the changes one at a time (requires an admin certificate)
    Apply(apply::ApplyArgs),
    /// Change the maximum replication factor, the automatic removal of dead nodes or the allowed
    /// regions (requires an admin certificate)
    Set(set::SetArgs),
    /// Show each node's pending and quarantined hints, or export, apply or discard the quarantined
    /// ones (requires an admin certificate)
    #[command(after_help = hints::HELP)]
    Hints(hints::HintsArgs),
    /// Start a full repair on every node (requires an admin certificate)
    #[command(after_help = repair::HELP)]
    Repair(repair::RepairArgs),
    /// Show the background workers, with their state, rate, backlog and last error
    Workers(workers::WorkersArgs),
    /// Recover from the PERMANENT loss of a majority of the metadata voters or of a partition's
    /// replicas (requires an admin certificate)
    Recover(recover::RecoverArgs),
    /// Declare that the nodes' clocks are right, so that reclaiming resumes at once after a clock
    /// jump or a stop of the whole cluster (requires an admin certificate)
    TrustClocks(trust_clocks::TrustClocksArgs),
}

impl ClusterCommand {
    /// Whether a closed standard output stops the command.
    pub(crate) fn stops_with_reader(&self) -> bool {
        self.makes_changes() || matches!(self, Self::Status(args) if args.watch.is_some())
    }

    fn makes_changes(&self) -> bool {
        match self {
            Self::Apply(_) | Self::Set(_) | Self::Repair(_) | Self::Recover(_) => true,
            Self::Hints(args) => args.has_action(),
            Self::Status(_) | Self::Plan(_) | Self::Workers(_) => false,
            // These print only after their change is complete.
            Self::Found(_) | Self::TrustClocks(_) => false,
        }
    }
}

pub(crate) async fn run(command: ClusterCommand, common: &Common) -> Result<Exit, Failure> {
    if let ClusterCommand::Apply(args) = &command {
        args.check()?;
    }
    if let ClusterCommand::Status(args) = &command
        && args.until.wait
    {
        return wait::run(args, common).await;
    }
    if let ClusterCommand::Found(args) = &command {
        return found::run(args, common).await;
    }
    let changes = command.makes_changes();
    let client = connect::client(common).await?;
    let result = match command {
        ClusterCommand::Found(_) => unreachable!("it runs without a connection"),
        ClusterCommand::Status(args) => status::run(&client, &args, common.json).await,
        ClusterCommand::Plan(args) => plan::run(&client, &args, common.json).await,
        ClusterCommand::Apply(args) => apply::run(&client, &args, common.json).await,
        ClusterCommand::Set(args) => set::run(&client, &args, common.json).await,
        ClusterCommand::Hints(args) => hints::run(&client, &args, common.json).await,
        ClusterCommand::Repair(args) => repair::run(&client, &args, common.json).await,
        ClusterCommand::Workers(args) => workers::run(&client, &args, common.json).await,
        ClusterCommand::Recover(args) => recover::run(&client, &args, common).await,
        ClusterCommand::TrustClocks(args) => trust_clocks::run(&client, &args, common.json).await,
    };
    client.close().await;
    if changes {
        result.map_err(Failure::cut_off)
    } else {
        result
    }
}
