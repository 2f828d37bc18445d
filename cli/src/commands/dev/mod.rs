//! `annulet dev`: a local cluster with one server process per node, which stops when the CLI exits.

mod child;
mod layout;
mod ports;

use self::child::{Event, Server};
use self::layout::Layout;
use crate::args::Common;
use crate::failure::{Exit, Failure};
use crate::output;
use crate::signals::StopSignals;
use annulet::{Client, Profile};
use annulet_gateway::LocalRedis;
use annulet_gateway::connections::Listener;
use clap::Args;
use serde_json::json;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

#[derive(Args, Debug)]
pub(crate) struct DevArgs {
    /// Number of nodes in a new cluster [default: 3, or 3 for each region]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=64))]
    nodes: Option<u16>,
    /// Regions of a new cluster, which take the nodes in turn. The profile uses the first
    #[arg(long, value_name = "REGION", value_delimiter = ',')]
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    regions: Vec<String>,
    /// Directory of the cluster; an existing cluster in it is restarted
    #[arg(
        long,
        default_value = ".annulet",
        value_name = "DIR",
        conflicts_with = "ephemeral"
    )]
    dir: PathBuf,
    /// First of the consecutive ports, one per node; 0 picks free ports [default: 7400, or the
    /// ports of the previous run]
    #[arg(long, value_name = "PORT")]
    port: Option<u16>,
    /// IP address that the nodes listen on, such as 0.0.0.0 in a container whose ports are
    /// published. Clients still connect to 127.0.0.1 [default: 127.0.0.1]
    #[arg(long, value_name = "IP")]
    listen: Option<IpAddr>,
    /// Also serve the Redis protocol on loopback, without a password. Database 0 is the strong
    /// bucket `redis`, and 1 to 15 get `redis-N` at their first use
    /// [default address: 127.0.0.1:6379]
    #[arg(long, value_name = "ADDR", num_args = 0..=1, default_missing_value = "127.0.0.1:6379")]
    redis: Option<String>,
    /// Use a temporary directory that is removed on exit
    #[arg(long)]
    ephemeral: bool,
    /// Stop when standard input closes, so that a cluster does not outlive the test that runs it
    #[arg(long)]
    exit_with_stdin: bool,
}

pub(crate) async fn run(args: DevArgs, common: &Common) -> Result<Exit, Failure> {
    let mut signals = StopSignals::catch()?;
    if args.exit_with_stdin {
        signals.watch_stdin()?;
    }
    if args.listen.is_none()
        && !common.json
        && super::serve::is_unreachable_in_container("localhost")
    {
        output::note("warning: add --listen 0.0.0.0 to serve clients outside this container");
    }
    if args.redis.is_some() && args.listen.is_some_and(|ip| !ip.is_loopback()) && !common.json {
        output::note(
            "warning: the Redis listener has no password, so it stays on loopback, which a \
             published port cannot reach; run `annulet gateway` for other containers",
        );
    }
    let redis = match &args.redis {
        Some(address) => Some(LocalRedis::bind(address).await?),
        None => None,
    };
    // Removed when it is dropped, after the servers have stopped.
    let temporary = if args.ephemeral {
        Some(temporary_directory()?)
    } else {
        None
    };
    let directory = temporary
        .as_ref()
        .map_or(args.dir.as_path(), |directory| directory.path());
    let mut cluster = Cluster {
        layout: Layout::prepare(
            directory,
            args.nodes.map(usize::from),
            &args.regions,
            args.port,
        )?,
        listen: args.listen,
        servers: Vec::new(),
    };
    let ended = cluster.serve(args.port, redis, common, &mut signals).await;
    // Stop even if startup failed, because a running server keeps writing to its directory.
    cluster.stop().await;
    ended
}

/// A local cluster.
struct Cluster {
    /// Holds the directory's lock.
    layout: Layout,
    listen: Option<IpAddr>,
    /// The servers that were started and not yet stopped, by node number.
    servers: Vec<Server>,
}

/// The servers' events, each with its node number.
type Events = mpsc::Receiver<(usize, Event)>;

enum Started {
    All(Events),
    PortTaken(Failure),
}

impl Cluster {
    /// Starts the servers, reports that they are ready, and runs until a stop signal. The caller
    /// must stop the servers, whatever the result.
    async fn serve(
        &mut self,
        port: Option<u16>,
        redis: Option<Listener>,
        common: &Common,
        signals: &mut StopSignals,
    ) -> Result<Exit, Failure> {
        let events = tokio::select! {
            started = self.start(port) => started?,
            _ = signals.next() => return Ok(Exit::Done),
        };
        let Some(listener) = redis else {
            self.announce(None, common)?;
            return self.run(events, signals).await;
        };
        annulet_server::raise_open_files();
        let profile = self.layout.profile();
        let redis = tokio::select! {
            opened = LocalRedis::open(listener, &profile) => opened?,
            _ = signals.next() => return Ok(Exit::Done),
        };
        self.announce(Some(redis.url()), common)?;
        redis.serve_until(self.run(events, signals)).await
    }

    /// Starts the servers and waits until all respond.
    async fn start(&mut self, port: Option<u16>) -> Result<Events, Failure> {
        let mut tries = START_TRIES;
        loop {
            tries -= 1;
            match self.start_servers().await? {
                Started::All(events) => {
                    wait_until_all_answer(&self.layout.profile()).await?;
                    return Ok(events);
                }
                // Between choosing the ports and listening on them, another program took one.
                Started::PortTaken(_) if port == Some(0) && tries > 0 => {
                    self.layout.take_ports(port)?;
                }
                Started::PortTaken(failure) => return Err(failure),
            }
        }
    }

    async fn start_servers(&mut self) -> Result<Started, Failure> {
        let nodes = self.layout.nodes();
        // Each server sends at most two events.
        let (sender, mut events) = mpsc::channel(nodes.len() * 2);
        for node in nodes {
            self.servers
                .push(Server::start(node, self.listen, sender.clone())?);
        }
        drop(sender);
        let mut starting: BTreeSet<_> = (1..=self.servers.len()).collect();
        while !starting.is_empty() {
            let event = timeout(START_MAX, events.recv()).await.ok().flatten();
            match event {
                Some((number, Event::Listening)) => {
                    starting.remove(&number);
                }
                Some((number, Event::Ended(_))) if self.servers[number - 1].has_left() => {
                    starting.remove(&number);
                    output::note(&format!(
                        "skipping node {number}, which has left the cluster"
                    ));
                }
                Some((number, Event::Ended(status))) => {
                    let failure = not_started(&self.servers[number - 1], status);
                    let address = self.servers[number - 1].address.clone();
                    self.stop().await;
                    let port = address
                        .rsplit_once(':')
                        .and_then(|(_, port)| port.parse().ok());
                    return match port {
                        Some(port) if !ports::is_free(port) => Ok(Started::PortTaken(failure)),
                        _ => Err(failure),
                    };
                }
                None => {
                    let seconds = START_MAX.as_secs();
                    return Err(Failure::failed(format!(
                        "the nodes are not listening after {seconds} s"
                    ))
                    .advise("check the machine's load and the logs in node-*/server.log"));
                }
            }
        }
        if self.servers.iter().all(Server::has_left) {
            return Err(
                Failure::failed("all nodes in this directory have left their cluster")
                    .advise("choose another --dir"),
            );
        }
        Ok(Started::All(events))
    }

    fn announce(&self, redis_url: Option<String>, common: &Common) -> Result<(), Failure> {
        for Server {
            number,
            pid,
            address,
            ..
        } in self.servers.iter().filter(|server| !server.has_left())
        {
            if common.json {
                output::json(&json!({ "node": number, "pid": pid, "address": address }))?;
            } else {
                output::line(&format!("node {number} pid={pid} address={address}"))?;
            }
        }
        let profile = self.layout.profile();
        if common.json {
            let mut ready = json!({ "ready": true, "profile": profile });
            if let Some(url) = redis_url {
                ready["redis_url"] = url.into();
            }
            output::json(&ready)
        } else {
            if let Some(url) = redis_url {
                output::line(&format!("redis url={url} bucket={}", LocalRedis::BUCKET))?;
            }
            output::line(&format!("ready profile={}", profile.display()))
        }
    }

    /// Runs until a stop signal. A server that exits is reported but not restarted, because the
    /// user may have killed it to test a failure.
    async fn run(&self, mut events: Events, signals: &mut StopSignals) -> Result<Exit, Failure> {
        loop {
            tokio::select! {
                biased;
                _ = signals.next() => return Ok(Exit::Done),
                event = events.recv() => match event {
                    Some((number, Event::Ended(status))) => {
                        report_exits(&self.servers[number - 1], status);
                    }
                    Some((_, Event::Listening)) => {}
                    // The channel closes when the last node has exited.
                    None => break,
                },
            }
        }
        Err(Failure::failed("all nodes have exited")
            .advise("check the logs in node-*/server.log; run `annulet dev` to restart the nodes"))
    }

    /// Stops all servers concurrently, since each may have requests to drain. If this is cancelled,
    /// another call stops the remaining ones.
    async fn stop(&mut self) {
        self.servers.iter_mut().for_each(Server::ask_to_stop);
        while let Some(server) = self.servers.last_mut() {
            server.stopped().await;
            self.servers.pop();
        }
    }
}

fn not_started(server: &Server, status: Option<ExitStatus>) -> Failure {
    Failure::failed(format!(
        "node {} did not start ({}); last lines of its log:{}",
        server.number,
        ending(status),
        server.log_tail()
    ))
}

/// Polls as a client until every node reports that it is up.
async fn wait_until_all_answer(profile: &Path) -> Result<(), Failure> {
    let profile = Profile::find(Some(profile))?;
    let all_up = async {
        loop {
            match Client::connect(profile.clone()).await {
                Ok(client) => {
                    let members = client.members().await;
                    // A node with a full disk counts as up, so that users can still reach its data.
                    let mut states = members.iter().map(|member| member.state);
                    let are_up = states.all(|state| ["up", "full"].contains(&state));
                    if are_up {
                        timeout(LEVEL_MAX, wait_for_level(&client)).await.ok();
                    }
                    client.close().await;
                    if are_up {
                        return;
                    }
                }
                Err(error) => tracing::debug!("cluster not ready: {error}"),
            }
            sleep(ASK_AGAIN).await;
        }
    };
    timeout(START_MAX, all_up).await.map_err(|_| {
        Failure::failed("the nodes are listening, but not all of them respond")
            .advise("check the logs in node-*/server.log")
    })
}

/// Waits until the feature level has risen, so that the first command can use every feature.
async fn wait_for_level(client: &Client) {
    loop {
        let status = client.feature_status().await;
        if status.level == status.target || !status.holdouts.is_empty() {
            return;
        }
        sleep(ASK_AGAIN).await;
    }
}

fn report_exits(server: &Server, status: Option<ExitStatus>) {
    let Server {
        number,
        pid,
        config,
        log,
        ..
    } = server;
    if server.has_left() {
        return output::note(&format!("node {number} has left the cluster, and exited"));
    }
    output::note(&format!(
        "node {number} pid={pid} exited ({}); its log is {}; start it again with: annulet serve \
         --config {}",
        ending(status),
        log.display(),
        config.display()
    ));
}

fn ending(status: Option<ExitStatus>) -> String {
    status.map_or_else(
        || "exit status unknown".to_owned(),
        |status| status.to_string(),
    )
}

fn temporary_directory() -> Result<tempfile::TempDir, Failure> {
    tempfile::Builder::new()
        .prefix("annulet-dev-")
        .tempdir()
        .map_err(|error| Failure::failed(format!("cannot create a temporary directory: {error}")))
}

/// Starting includes opening the store, which may have a log to replay.
const START_MAX: Duration = Duration::from_mins(1);
const LEVEL_MAX: Duration = Duration::from_secs(15);
const START_TRIES: usize = 5;
const ASK_AGAIN: Duration = Duration::from_millis(50);
