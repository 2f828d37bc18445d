//! The top-level parser and the list of commands.

use crate::args::Common;
use crate::commands::bench::BenchArgs;
use crate::commands::bucket::BucketCommand;
use crate::commands::cert::CertCommand;
use crate::commands::check::CheckArgs;
use crate::commands::cluster::ClusterCommand;
use crate::commands::data::{CasArgs, DeleteArgs, ExistsArgs, GetArgs, PutArgs, TouchArgs};
use crate::commands::dev::DevArgs;
use crate::commands::export::ExportArgs;
use crate::commands::import::ImportArgs;
use crate::commands::many::{MgetArgs, MputArgs};
use crate::commands::node::NodeCommand;
use crate::commands::scan::ScanArgs;
use crate::commands::serve::ServeArgs;
use clap::{Parser, Subcommand};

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
    /// Start a local cluster, with certificates and a profile
    Dev(DevArgs),
    /// Run one server
    Serve(ServeArgs),
    /// Store a value
    Put(PutArgs),
    /// Print a value: its bytes and nothing else
    Get(GetArgs),
    /// Delete a value
    Delete(DeleteArgs),
    /// Store a value only if the key has none, or still the version that was read; strong buckets
    Cas(CasArgs),
    /// Say whether a key has a value
    Exists(ExistsArgs),
    /// Give a value a new time to live, without storing it again
    Touch(TouchArgs),
    /// Print the values of many keys
    Mget(MgetArgs),
    /// Store many values
    Mput(MputArgs),
    /// Print what is in a bucket
    Scan(ScanArgs),
    /// Store the rows of a file, or the files of a folder
    Import(ImportArgs),
    /// Write all that is in a bucket into a file or a folder
    Export(ExportArgs),
    /// Make certificates
    #[command(subcommand)]
    Cert(CertCommand),
    /// Look at the cluster, and change it as a whole
    #[command(subcommand)]
    Cluster(ClusterCommand),
    /// Let a server leave or own more or less, and ask whether it can be stopped
    #[command(subcommand)]
    Node(NodeCommand),
    /// Look at buckets, make, change and delete them
    #[command(subcommand)]
    Bucket(BucketCommand),
    /// Measure throughput and latency
    Bench(BenchArgs),
    /// Test a strong bucket: record a load, and check that one order explains all answers
    Check(CheckArgs),
}

const AFTER_HELP: &str = "\
To begin: `annulet dev` in one terminal, and in another one, in the same folder, \
`annulet put KEY VALUE` and `annulet get KEY`.

Exit codes: 0 done, 1 not found or condition not met, 2 bad usage (a key or value over a limit \
among it), 3 failed.";
