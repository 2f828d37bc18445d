//! `annulet cluster found`: lets nodes without data found a cluster.

use super::status::counted;
use crate::args::Common;
use crate::failure::{Exit, Failure};
use crate::{connect, output, units};
use annulet::admin::{View, founding};
use annulet::{Client, ConnectOptions, Error, ErrorKind};
use clap::Args;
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
    let nodes = view.members.len();
    if common.json {
        output::json(&json!({ "cluster": view.cluster, "nodes": nodes }))?;
    } else {
        let nodes = counted(nodes as u64, "node");
        output::line(&format!("cluster {} exists, with {nodes}", view.cluster))?;
    }
    Ok(Exit::Done)
}

/// Returns the view of the cluster: at once if there is one, and otherwise once it serves.
async fn found(options: &ConnectOptions, reasons: &RefCell<Reasons>) -> Result<Arc<View>, Error> {
    if let Some(client) = try_connect(options, reasons).await? {
        return Ok(client.view());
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
        sleep(POLL_EVERY).await;
        let Some(client) = try_connect(options, reasons).await? else {
            continue;
        };
        let members = client.members().await;
        let up = members.iter().filter(|one| one.state == "up").count();
        if 2 * up > members.len() {
            return Ok(client.view());
        }
        let why = "the cluster exists, but most of its nodes are not up yet";
        reasons.borrow_mut().add(why);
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

/// The reasons to wait. Each is printed once, because the seeds give theirs in turn.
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
const NOTES_MAX: usize = 1_000;
