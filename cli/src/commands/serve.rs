//! `annulet serve`: runs a node until it is asked to stop.

mod supervisor;
mod systemd;

pub(crate) use supervisor::Supervisor;

use crate::args::Common;
use crate::failure::{Exit, Failure};
use crate::{output, units};
use annulet::admin::NodeId;
use annulet_server::config::environment::{Environment, PREFIX};
use annulet_server::error::DirectoryError;
use annulet_server::{Config, Server, ServerError};
use clap::{Args, ValueEnum};
use serde_json::json;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use tokio::sync::oneshot;
use tracing_subscriber::EnvFilter;

#[derive(Args, Debug)]
#[command(after_help = HELP)]
pub(crate) struct ServeArgs {
    /// Read the settings from a TOML file
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Data directory of this node
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Host and port to listen on
    #[arg(long, value_name = "ADDR")]
    listen: Option<String>,
    /// Host and port that clients and other nodes connect to, if different from --listen
    #[arg(long, value_name = "ADDR")]
    advertise: Option<String>,
    /// Cluster file with a static list of nodes and buckets, identical on every node
    #[arg(long, value_name = "FILE", group = "membership")]
    cluster: Option<PathBuf>,
    /// Advertised addresses of all nodes, identical on every node. A node without data joins their
    /// cluster. If none has data, they wait for `annulet cluster found`
    #[arg(long, value_name = "ADDR", value_delimiter = ',', group = "membership")]
    peers: Vec<String>,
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
    #[arg(long, value_name = "ID", conflicts_with_all = ["cluster", "bootstrap"])]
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
    #[arg(long, value_name = "F")]
    ca: Option<PathBuf>,
    /// Certificate of this node (PEM)
    #[arg(long, value_name = "F")]
    cert: Option<PathBuf>,
    /// Private key of the certificate (PEM)
    #[arg(long, value_name = "F")]
    key: Option<PathBuf>,
    /// Format of the log on standard error
    #[arg(long, value_enum, default_value_t = LogFormat::Text)]
    log_format: LogFormat,
    /// Log level, or a filter such as `info,annulet_server=debug`
    #[arg(long, env = "RUST_LOG", default_value = "info", value_name = "FILTER")]
    log: String,
    /// Exit with 78 instead of 3 if a restart cannot help, as with unusable data or after a
    /// decommission, and with 3 instead of 2 if the certificate is not valid yet. Invalid settings
    /// exit with 2 in either case
    #[arg(long, env = "ANNULET_DISTINCT_EXIT_CODE")]
    distinct_exit_code: bool,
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
    let is_distinct = args.distinct_exit_code;
    let refused = |error: &ServerError| refused(error, is_distinct);
    let config = config(args)?;
    if is_unreachable_in_container(&config.listen) {
        tracing::warn!(
            listen = config.listen,
            "nothing outside this container can reach a loopback address; set `listen` to \
             0.0.0.0 with the same port, and `advertise` to the address that clients use"
        );
    }
    static READINESS: OnceLock<systemd::Readiness> = OnceLock::new();
    systemd::report_start(&READINESS);
    let advertised = config.advertised().to_owned();
    let server = tokio::select! {
        bound = Server::bind(config) => bound.map_err(|error| refused(&error))?,
        // Binding can wait a long time for the nodes that this one joins.
        _ = &mut stop => return Ok(Exit::Done),
    };
    supervisor.serving(server.stop_limit());
    READINESS.get_or_init(|| Box::new(server.readiness()));
    let node = server.node();
    announce(if common.json {
        json!({ "address": advertised, "node": node.to_string() }).to_string()
    } else {
        format!("listening address={advertised} node={node}")
    })?;
    let stopped = server.run(async move { stop.await.unwrap_or_default() });
    stopped.await.map_err(|error| refused(&error))?;
    Ok(Exit::Done)
}

/// The image sets the variable `container`, as Podman and systemd do.
pub(crate) fn is_unreachable_in_container(listen: &str) -> bool {
    let host = listen.rsplit_once(':').map_or(listen, |(host, _)| host);
    let ip = host.trim_matches(['[', ']']).parse::<std::net::IpAddr>();
    let is_loopback = host == "localhost" || ip.is_ok_and(|ip| ip.is_loopback());
    is_loopback && std::env::var_os("container").is_some()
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
    let mut environment = Environment::of(std::env::vars_os()).map_err(Failure::usage)?;
    for variable in environment.unknown() {
        tracing::warn!(
            variable,
            "ignoring an environment variable that names no setting"
        );
    }
    if let Some(path) = args.config.clone() {
        for (setting, is_given) in [
            ("data", args.data.is_some()),
            ("listen", args.listen.is_some()),
            ("ca", args.ca.is_some()),
            ("cert", args.cert.is_some()),
            ("key", args.key.is_some()),
        ] {
            if is_given {
                environment.waive(setting);
            }
        }
        let read = Config::read_overridden(&path, &environment, |base| with_flags(args, base));
        return read.map_err(Failure::usage);
    }
    let config = with_flags(args, environment.over_defaults().map_err(Failure::usage)?);
    check_required(&config)?;
    let blamed = |why: String| environment.blame(&why).unwrap_or(why);
    config.validate().map_err(blamed).map_err(Failure::usage)?;
    Ok(config)
}

fn with_flags(args: ServeArgs, mut base: Config) -> Config {
    // These four exclude each other, so a flag for one overrides them all.
    let has_seeds = !(args.peers.is_empty() && args.join.is_empty());
    if has_seeds || args.bootstrap || args.cluster.is_some() {
        base.cluster = args.cluster;
        base.peers = args.peers;
        base.join = args.join;
        base.bootstrap = args.bootstrap;
    }
    Config {
        data: args.data.unwrap_or(base.data),
        listen: args.listen.unwrap_or(base.listen),
        advertise: args.advertise.or(base.advertise),
        replace: args.replace.or(base.replace),
        capacity: args.capacity.unwrap_or(base.capacity),
        zone: args.zone.unwrap_or(base.zone),
        region: args.region.unwrap_or(base.region),
        cache_bytes: args.cache.or(base.cache_bytes),
        ca: args.ca.unwrap_or(base.ca),
        cert: args.cert.unwrap_or(base.cert),
        key: args.key.unwrap_or(base.key),
        ..base
    }
}

fn check_required(config: &Config) -> Result<(), Failure> {
    let required = [
        ("data", config.data.as_os_str()),
        ("listen", config.listen.as_ref()),
        ("ca", config.ca.as_os_str()),
        ("cert", config.cert.as_os_str()),
        ("key", config.key.as_os_str()),
    ];
    let missing = required.iter().filter(|(_, value)| value.is_empty());
    let missing = missing.map(|(name, _)| format!("--{name} or {PREFIX}{}", name.to_uppercase()));
    let mut missing: Vec<_> = missing.collect();
    let has_seeds = !(config.peers.is_empty() && config.join.is_empty());
    if !(has_seeds || config.bootstrap || config.cluster.is_some()) {
        missing.push("one of --peers, --join, --bootstrap and --cluster".into());
    }
    if missing.is_empty() {
        Ok(())
    } else {
        Err(
            Failure::usage(format!("missing settings: {}", missing.join("; ")))
                .advise("set them, or use --config with a file such as `annulet init` writes"),
        )
    }
}

fn start_log(args: &ServeArgs, writer: systemd::Log) -> Result<(), Failure> {
    let filter = EnvFilter::try_new(&args.log)
        .map_err(|error| Failure::usage(format!("--log {}: {error}", args.log)))?;
    // Internal errors would be written directly to standard error.
    let log = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .log_internal_errors(false)
        .with_writer(writer);
    match args.log_format {
        LogFormat::Text => log.with_ansi(false).init(),
        LogFormat::Json => log.json().init(),
    }
    Ok(())
}

/// Reports invalid settings as a usage error, and anything else as a failure.
fn refused(error: &ServerError, is_distinct: bool) -> Failure {
    match error {
        // A service manager must retry, because the clock may not be set yet.
        ServerError::NotValidYet(_) if is_distinct => Failure::failed(error.to_string()),
        ServerError::Config(_)
        | ServerError::NotValidYet(_)
        | ServerError::ClusterFile(_)
        | ServerError::NotAMember { .. }
        | ServerError::Refused(_)
        | ServerError::Tls(_) => Failure::usage(error.to_string()),
        _ if is_distinct && needs_operator(error) => Failure::permanent(error.to_string()),
        _ => Failure::failed(error.to_string()),
    }
}

/// Whether the node would fail again, or must not run until its disk has been checked.
fn needs_operator(error: &ServerError) -> bool {
    match error {
        ServerError::Directory(DirectoryError::Locked { .. }) => false,
        ServerError::Directory(DirectoryError::Io { source, .. }) => matches!(
            source.kind(),
            std::io::ErrorKind::PermissionDenied | std::io::ErrorKind::ReadOnlyFilesystem
        ),
        ServerError::Directory(_)
        | ServerError::Metadata(_)
        | ServerError::Forked(_)
        | ServerError::Left { .. }
        | ServerError::Lost { .. }
        | ServerError::Duplicate { .. }
        | ServerError::StoreFailed(_) => true,
        _ => false,
    }
}

const HELP: &str = "Every setting of the configuration file can also come from the environment, as \
    ANNULET_SERVER_<SETTING> or ANNULET_SERVER_LIMITS_<NAME>. Variables override the file, and \
    flags override both.";
