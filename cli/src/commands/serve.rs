//! `annulet serve`: one server, until it is asked to stop.

mod supervisor;

pub(crate) use supervisor::Supervisor;

use crate::args::Common;
use crate::failure::{Exit, Failure};
use crate::{output, units};
use annulet::admin::NodeId;
use annulet_server::log::LogQueue;
use annulet_server::{Config, Server, ServerError, TlsFiles};
use clap::{Args, ValueEnum};
use serde_json::json;
use std::io::Read;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::sync::oneshot;
use tracing_subscriber::EnvFilter;

#[derive(Args, Debug)]
pub(crate) struct ServeArgs {
    /// Read the settings from a TOML file instead of flags
    #[arg(long, value_name = "FILE", conflicts_with_all = SETTINGS)]
    config: Option<PathBuf>,
    /// Data directory of this node
    #[arg(long, value_name = "DIR", required_unless_present = "config")]
    data: Option<PathBuf>,
    /// Host and port to listen on
    #[arg(long, value_name = "ADDR", required_unless_present = "config")]
    listen: Option<String>,
    /// Host and port that clients and other nodes connect to, if different from --listen
    #[arg(long, value_name = "ADDR")]
    advertise: Option<String>,
    /// Cluster file with a static list of nodes and buckets, identical on every node
    #[arg(long, value_name = "FILE", group = "membership")]
    cluster: Option<PathBuf>,
    /// Join the cluster through the node at this address; multiple addresses are tried in order. A
    /// node that already has data resumes as a member
    #[arg(long, value_name = "ADDR", value_delimiter = ',', group = "membership")]
    join: Vec<String>,
    /// Start a new cluster with this node as its first member, using the cluster id in the
    /// certificate. Use this on only one node of a cluster. A node that already has data resumes as
    /// a member
    #[arg(long, group = "membership")]
    bootstrap: bool,
    /// Replace this node, which is then decommissioned. Use this to retire a node or when its data
    /// is lost
    #[arg(long, value_name = "ID", requires = "join")]
    replace: Option<NodeId>,
    /// Share of the data relative to the other nodes, set when the node joins [default: 1]
    #[arg(long, value_name = "N", conflicts_with = "cluster",
        value_parser = clap::value_parser!(u32).range(1..))]
    capacity: Option<u32>,
    /// Zone (failure domain, such as a rack), set when the node joins
    #[arg(long, value_name = "Z", conflicts_with = "cluster")]
    zone: Option<String>,
    /// Region (site, such as a datacentre), set when the node joins
    #[arg(long, value_name = "R", conflicts_with = "cluster")]
    region: Option<String>,
    /// Cache size, such as 512MiB [default: an eighth of the machine's memory]
    #[arg(long, value_name = "SIZE", value_parser = units::size)]
    cache: Option<usize>,
    /// CA certificate of the cluster (PEM)
    #[arg(long, value_name = "F", required_unless_present = "config")]
    ca: Option<PathBuf>,
    /// Certificate of this node (PEM)
    #[arg(long, value_name = "F", required_unless_present = "config")]
    cert: Option<PathBuf>,
    /// Private key of the certificate (PEM)
    #[arg(long, value_name = "F", required_unless_present = "config")]
    key: Option<PathBuf>,
    /// Format of the log on standard error
    #[arg(long, value_enum, default_value_t = LogFormat::Text)]
    log_format: LogFormat,
    /// Log level, or a filter such as `info,annulet_server=debug`
    #[arg(long, env = "RUST_LOG", default_value = "info", value_name = "FILTER")]
    log: String,
    /// Exit when standard input closes, so that the node stops when its parent process dies
    #[arg(long, hide = true)]
    exit_with_stdin: bool,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum LogFormat {
    Text,
    Json,
}

/// Sets up the log and the supervisor. The receiver resolves when the server must stop.
pub(crate) fn prepare(
    args: &ServeArgs,
    supervisor: &Arc<Supervisor>,
) -> Result<oneshot::Receiver<()>, Failure> {
    start_log(args, supervisor.log())?;
    supervisor.watch(args.exit_with_stdin)
}

pub(crate) async fn run(
    args: ServeArgs,
    common: &Common,
    supervisor: &Supervisor,
    mut stop: oneshot::Receiver<()>,
) -> Result<Exit, Failure> {
    annulet_server::raise_open_files();
    let config = config(args)?;
    let advertised = config.advertised().to_owned();
    let server = tokio::select! {
        bound = Server::bind(config) => bound.map_err(|error| refused(&error))?,
        // It may wait for long for the servers that it is to join.
        _ = &mut stop => return Ok(Exit::Done),
    };
    supervisor.serving(server.stop_limit());
    let node = server.node();
    announce(match common.json {
        true => json!({ "address": advertised, "node": node.to_string() }).to_string(),
        false => format!("listening address={advertised} node={node}"),
    })?;
    let stopped = server.run(async move { stop.await.unwrap_or_default() });
    stopped.await.map_err(|error| refused(&error))?;
    Ok(Exit::Done)
}

/// Prints a line from another thread, because standard output may be blocked or closed.
fn announce(line: String) -> Result<(), Failure> {
    let print = move || {
        if output::line(&line).is_err() {
            tracing::warn!(line, "cannot write to standard output");
        }
    };
    let thread = std::thread::Builder::new().name("stdout".to_owned());
    let started = thread.spawn(print).map(drop);
    started.map_err(|error| Failure::failed(format!("cannot start a thread: {error}")))
}

fn config(args: ServeArgs) -> Result<Config, Failure> {
    if let Some(path) = &args.config {
        return Config::read(path).map_err(Failure::usage);
    }
    let (Some(data), Some(listen)) = (args.data, args.listen) else {
        return Err(Failure::usage("--data and --listen are required"));
    };
    let (Some(ca), Some(cert), Some(key)) = (args.ca, args.cert, args.key) else {
        return Err(Failure::usage("--ca, --cert and --key are required"));
    };
    if args.cluster.is_none() && args.join.is_empty() && !args.bootstrap {
        return Err(Failure::usage(
            "one of --join ADDR, --bootstrap and --cluster FILE is required",
        ));
    }
    let mut config = Config::new(data, listen, TlsFiles { ca, cert, key });
    config.advertise = args.advertise;
    config.cluster = args.cluster;
    config.join = args.join;
    config.bootstrap = args.bootstrap;
    config.replace = args.replace;
    config.capacity = args.capacity.unwrap_or(config.capacity);
    config.zone = args.zone.unwrap_or_default();
    config.region = args.region.unwrap_or_default();
    config.cache_bytes = args.cache;
    config.validate().map_err(Failure::usage)?;
    Ok(config)
}

fn start_log(args: &ServeArgs, queue: LogQueue) -> Result<(), Failure> {
    let filter = EnvFilter::try_new(&args.log)
        .map_err(|error| Failure::usage(format!("--log {}: {error}", args.log)))?;
    let log = tracing_subscriber::fmt()
        .with_env_filter(filter)
        // They would be written directly to standard error.
.log_internal_errors(false)
.with_writer(move || queue.clone());
    match args.log_format {
        LogFormat::Text => log.with_ansi(false).init(),
        LogFormat::Json => log.json().init(),
    }
    Ok(())
}

/// Resolves when standard input ends. A thread of its own waits for that, since it blocks; the
/// process ends without it.
pub(crate) fn end_of_input() -> Result<oneshot::Receiver<()>, Failure> {
    let (ended, end) = oneshot::channel();
    std::thread::Builder::new()
        .name("stdin".to_owned())
        .spawn(move || {
            let mut ignored = [0; 64];
            let mut input = std::io::stdin().lock();
            while input.read(&mut ignored).is_ok_and(|read| read > 0) {}
            // Nobody waits any more if the server is stopping already.
            ended.send(()).ok();
        })
        .map_err(|error| Failure::failed(format!("cannot start a thread: {error}")))?;
    Ok(end)
}

/// What is wrong with the settings is bad usage, the rest is a failure.
fn refused(error: &ServerError) -> Failure {
    match error {
        ServerError::Config(_)
        | ServerError::ClusterFile(_)
        | ServerError::NotAMember { .. }
        | ServerError::Refused(_)
        | ServerError::Tls(_) => Failure::usage(error.to_string()),
        _ => Failure::failed(error.to_string()),
    }
}

const SETTINGS: [&str; 14] = [
    "data",
    "listen",
    "advertise",
    "cluster",
    "join",
    "bootstrap",
    "replace",
    "capacity",
    "zone",
    "region",
    "cache",
    "ca",
    "cert",
    "key",
];
