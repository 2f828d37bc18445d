//! The top-level parser and the list of commands.

use crate::args::Common;
use crate::commands::bench::BenchArgs;
use crate::commands::bucket::BucketCommand;
use crate::commands::cert::CertCommand;
use crate::commands::check::CheckArgs;
use crate::commands::clear::{ClearArgs, DeleteGroupArgs, DeletePrefixArgs};
use crate::commands::cluster::ClusterCommand;
use crate::commands::cluster::status::StatusArgs;
use crate::commands::data::{
    CasArgs, DeleteArgs, ExistsArgs, GetArgs, IncrementArgs, PutArgs, TouchArgs,
};
use crate::commands::dev::DevArgs;
use crate::commands::gateway::GatewayArgs;
use crate::commands::generate::GenerateCommand;
use crate::commands::health::HealthArgs;
use crate::commands::init::InitArgs;
use crate::commands::many::{MgetArgs, MputArgs};
use crate::commands::node::NodeCommand;
use crate::commands::scan::ScanArgs;
use crate::commands::serve::ServeArgs;
use crate::commands::top::TopArgs;
use crate::commands::watch::WatchArgs;
use crate::transfer::backup::BackupArgs;
use crate::transfer::export::ExportArgs;
use crate::transfer::import::ImportArgs;
use crate::transfer::restore::RestoreArgs;
use crate::ui::UiArgs;
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use std::io::IsTerminal;

/// A distributed key-value store: thin servers, smart clients
#[derive(Parser, Debug)]
#[command(name = "annulet", version, arg_required_else_help = true, after_help = AFTER_HELP)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) common: Common,
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// Start a local development cluster, with certificates and a profile
    Dev(DevArgs),
    /// Write a new cluster's CA, one bundle per node and an admin profile
    Init(InitArgs),
    /// Run a node
    Serve(ServeArgs),
    /// Serve keys and values over HTTP or the Redis protocol
    Gateway(GatewayArgs),
    /// Check whether a node or gateway is ready, as a health check of a container
    Health(HealthArgs),
    /// Serve a web dashboard of the cluster on this machine
    Ui(UiArgs),
    /// Store a value
    #[command(alias = "set")]
    Put(PutArgs),
    /// Write a value's raw bytes to standard output
    Get(GetArgs),
    /// Delete a value
    #[command(alias = "del")]
    Delete(DeleteArgs),
    /// Delete all keys that start with a prefix
    DeletePrefix(DeletePrefixArgs),
    /// Delete all keys of one key group
    DeleteGroup(DeleteGroupArgs),
    /// Delete all keys of a bucket, and keep the bucket
    Clear(ClearArgs),
    /// Add to a counter atomically and print its new value (strong buckets)
    Increment(IncrementArgs),
    /// Compare-and-set: store a value only if the key is absent or has a given version (strong
    /// buckets)
    Cas(CasArgs),
    /// Check whether a key exists
    Exists(ExistsArgs),
    /// Change a value's TTL without rewriting the value
    Touch(TouchArgs),
    /// Print a key's current state, and then its changes
    Watch(WatchArgs),
    /// Print the values of multiple keys
    Mget(MgetArgs),
    /// Store multiple values
    Mput(MputArgs),
    /// List the keys and values in a bucket
    Scan(ScanArgs),
    /// Import a CSV, JSON or JSON Lines file, a directory or a Redis database into a bucket
    Import(ImportArgs),
    /// Export a bucket to a file or a directory
    Export(ExportArgs),
    /// Back up every bucket to a directory or to S3, or verify a backup
    Backup(BackupArgs),
    /// Restore buckets from a backup
    Restore(RestoreArgs),
    /// Create a CA, and issue and revoke certificates
    #[command(subcommand)]
    Cert(CertCommand),
    /// Show the cluster's status (short for `cluster status`)
    Status(StatusArgs),
    /// Show cluster status, plan and apply rebalances, repair replicas, and recover from lost nodes
    #[command(subcommand)]
    Cluster(ClusterCommand),
    /// Decommission, replace or resize a node, or check that it is safe to stop
    #[command(subcommand)]
    Node(NodeCommand),
    /// List, create, change and delete buckets
    #[command(subcommand)]
    Bucket(BucketCommand),
    /// Show the busiest buckets, clients and keys (role admin)
    Top(TopArgs),
    /// Measure throughput and latency
    Bench(BenchArgs),
    /// Run a workload on a strong bucket and check that its history is linearizable
    Check(CheckArgs),
    /// Generate shell completions or man pages
    #[command(subcommand)]
    Generate(GenerateCommand),
}

impl Cli {
    /// Parses the arguments.
    pub(crate) fn from_command_line() -> Result<Self, clap::Error> {
        let mut parser = Self::command();
        if !std::io::stdout().is_terminal() {
            // Piped help keeps each description on one line, so that it can be searched.
            parser = parser.term_width(0);
        }
        let matches = parser.try_get_matches()?;
        let mut cli = Self::from_arg_matches(&matches)?;
        if let Command::Status(args) = cli.command {
            cli.command = Command::Cluster(ClusterCommand::Status(args));
        }
        Ok(cli)
    }
}

impl Command {
    /// Whether a closed standard output stops the command: it prints without end, or it fails with
    /// `Failure::cut_off`.
    pub(crate) fn stops_with_reader(&self) -> bool {
        match self {
            Self::Dev(_) | Self::Serve(_) | Self::Gateway(_) | Self::Ui(_) => true,
            Self::Watch(_) | Self::Scan(_) | Self::Mget(_) | Self::Mput(_) => true,
            Self::Check(_) | Self::Node(NodeCommand::SafeToStop { .. }) => true,
            Self::Cluster(command) => command.stops_with_reader(),
            _ => false,
        }
    }
}

const AFTER_HELP: &str = "To get started, run `annulet dev` in one terminal. In a second terminal \
    in the same directory, run `annulet put KEY VALUE` and `annulet get KEY`.

Exit codes: 0 success, 1 not found or condition not met, 2 invalid usage (including a key or value \
over a limit), 3 failure.";
