//! `annulet cluster found`: lets nodes without data found a cluster.

use super::status::counted;
use crate::args::Common;
use crate::failure::{Exit, Failure};
use crate::{clock, connect, output, units};
use annulet::admin::{View, founding};
use annulet::{Client, ConnectOptions, Error, ErrorKind};
use clap::Args;
use futures_util::stream::{self, StreamExt};
use serde_json::json;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

#[derive(Args, Debug)]
pub(crate) struct FoundArgs {
    /// Fail after this time, such as 90s or 10m [default: no limit]
    #[arg(long, value_name = "D", value_parser = units::duration)]
    timeout: Option<Duration>,
}

pub(super) const HELP: &str = "The nodes found a cluster only while this command runs, and only if \
    all of their `peers` are up and have no data. They do not have to be running yet. The command \
    has no effect on a cluster that exists. Do not run it at every start: the nodes would found an \
    empty cluster whenever their volumes are not mounted.";

pub(super) async fn run(args: &FoundArgs, common: &Common) -> Result<Exit, Failure> {
    annulet_server::raise_open_files();
    let options = connect::options(common).resolve()?;
    let reasons = RefCell::new(Reasons::new(common.json));
    let limit = args.timeout.unwrap_or(Duration::MAX);
    let Ok(view) = timeout(limit, found(&options, &reasons)).await else {
        let limit = units::format_duration(limit);
        let why = reasons.into_inner().latest;
        let why = format!("no cluster is serving after {limit}: {why}");
        return Err(Failure::from(Error::new(ErrorKind::Timeout, why))
            .advise("see the logs of the nodes, and run the command again"));
    };
    let view = view?;
    refuse_outsiders(&options, &view).await?;
    let nodes = view.members.len();
    if common.json {
        output::json(&json!({ "cluster": view.cluster, "nodes": nodes }))?;
    } else {
        let nodes = counted(nodes as u64, "node");
        output::line(&format!("cluster {} exists, with {nodes}", view.cluster))?;
    }
    Ok(Exit::Done)
}

/// Returns the view of the cluster once it serves, and permits a founding unless it exists.
async fn found(options: &ConnectOptions, reasons: &RefCell<Reasons>) -> Result<Arc<View>, Error> {
    if try_connect(options, reasons).await?.is_some() {
        return serving(options, reasons).await;
    }
    let lazy = ConnectOptions {
        lazy: true,
        ..options.clone()
    };
    let lazy = lazy.connect().await?;
    tokio::select! {
        view = serving(options, reasons) => view,
        refusal = founding::permit(&lazy, |why| reasons.borrow_mut().add(why)) => Err(refusal),
    }
}

/// Waits until a majority of the nodes is up.
async fn serving(options: &ConnectOptions, reasons: &RefCell<Reasons>) -> Result<Arc<View>, Error> {
    loop {
        if let Some(client) = try_connect(options, reasons).await? {
            let members = client.members().await;
            let up = members.iter().filter(|one| one.state == "up").count();
            if 2 * up > members.len() {
                return Ok(client.view());
            }
            let why = "the cluster exists, but most of its nodes are not up yet";
            reasons.borrow_mut().add(why);
        }
        sleep(POLL_EVERY).await;
    }
}

/// Fails if a seed answers and is not in this cluster, because its clients would see other data.
async fn refuse_outsiders(options: &ConnectOptions, view: &View) -> Result<(), Failure> {
    let addresses: BTreeSet<_> = view.members.iter().map(|one| &one.address).collect();
    let seeds = options.seeds.iter().flatten();
    let mut suspects: Vec<_> = seeds.filter(|seed| !addresses.contains(seed)).collect();
    let deadline = clock::now() + JOIN_TIME;
    loop {
        let asked = stream::iter(suspects)
            .map(|seed| async move { is_outsider(options, seed, view).await.then_some(seed) });
        let asked: Vec<_> = asked.buffered(SEEDS_AT_ONCE).collect().await;
        suspects = asked.into_iter().flatten().collect();
        let Some(first) = suspects.first() else {
            return Ok(());
        };
        if clock::now() >= deadline {
            let nodes = counted(view.members.len() as u64, "node");
            let seeds = counted(suspects.len() as u64, "seed");
            let why = format!("a cluster of {nodes} exists, but lacks {seeds}, such as {first}");
            return Err(Failure::failed(why).advise(
                "give all nodes the same `peers`, with every node's address, so that those without \
                 data join; remove the seeds of another cluster from the profile",
            ));
        }
        sleep(POLL_EVERY).await;
    }
}

/// Whether the seed waits without data, or serves another cluster.
async fn is_outsider(options: &ConnectOptions, seed: &str, view: &View) -> bool {
    let alone = ConnectOptions {
        seeds: Some(vec![seed.to_owned()]),
        view_cache: None,
        ..options.clone()
    };
    match alone.connect_eagerly().await {
        Ok(client) => (client.view().members.iter()).all(|one| view.member(one.id).is_none()),
        Err(error) => founding::is_awaited(&error),
    }
}

/// `None` if no seed has a view yet.
async fn try_connect(
    options: &ConnectOptions,
    reasons: &RefCell<Reasons>,
) -> Result<Option<Client>, Error> {
    match options.connect_eagerly().await {
        Ok(client) => Ok(Some(client)),
        // Its answer to the permission has the reason.
        Err(error) if founding::is_awaited(&error) => Ok(None),
        Err(error) if error.is_retryable() => {
            reasons.borrow_mut().add(error.message());
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

/// The reasons to wait. Each is printed once, because they can alternate.
struct Reasons {
    latest: String,
    printed: BTreeSet<String>,
    is_quiet: bool,
}

impl Reasons {
    fn new(is_quiet: bool) -> Self {
        Self {
            latest: "the nodes have no data, or do not answer".to_owned(),
            printed: BTreeSet::new(),
            is_quiet,
        }
    }

    fn add(&mut self, why: &str) {
        why.clone_into(&mut self.latest);
        if !self.is_quiet && self.printed.len() < NOTES_MAX && self.printed.insert(why.into()) {
            output::note(&format!("waiting: {why}"));
        }
    }
}

const POLL_EVERY: Duration = Duration::from_millis(250);
/// How long a seed under another name than its advertised one may take to fetch the first view.
const JOIN_TIME: Duration = Duration::from_secs(10);
const SEEDS_AT_ONCE: usize = 64;
const NOTES_MAX: usize = 1_000;
