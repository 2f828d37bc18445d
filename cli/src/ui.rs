//! `annulet ui`: a read-only web dashboard on loopback. See docs/operations/status.md.
//!
//! - `poller`: asks the nodes, once for all browsers; `metrics`: parses their metrics
//! - `traffic`: rates and latencies; `snapshot`: the documents that the page shows
//! - `routes`: the requests; `session`: signing in; `keys`: the key browser; `assets`: the page

mod assets;
mod keys;
mod metrics;
mod poller;
mod routes;
mod session;
mod snapshot;
mod traffic;

use self::keys::Keys;
use self::poller::Poller;
use self::routes::Dashboard;
use self::session::Session;
use crate::args::Common;
use crate::failure::{Exit, Failure};
use crate::signals::StopSignals;
use crate::{connect, units};
use annulet_gateway::connections::{self, Limits, Listener};
use clap::Args;
use std::sync::Arc;
use std::time::Duration;

#[derive(Args, Debug)]
#[command(after_help = HELP)]
pub(crate) struct UiArgs {
    /// Loopback address and port to listen on; port 0 picks a free one
    #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:7490")]
    listen: String,
    /// Pause between polls of the nodes, from 500ms to 1m [default: 2s, or 10ms per node if that is
    /// longer]
    #[arg(long, value_name = "D", value_parser = interval)]
    interval: Option<Duration>,
}

const HELP: &str = "Prints a link that signs in one browser, and a new link each time one is used. \
    The dashboard can read whatever the profile can, but cannot write keys or change the cluster.";

pub(crate) async fn run(args: UiArgs, common: &Common) -> Result<Exit, Failure> {
    let address = connections::resolve(&args.listen, "--listen").await?;
    if !address.ip().to_canonical().is_loopback() {
        let why = format!("{address} is not a loopback address, which the dashboard requires");
        let advice = "listen on 127.0.0.1, and forward the port with `ssh -L` for remote access";
        return Err(Failure::usage(why).advise(advice));
    }
    let listener = Listener::bind(address, "--listen").await?;
    let client = connect::client(common).await?;
    let mut signals = StopSignals::catch()?;
    let poller = Arc::new(Poller::new(client.clone(), args.interval));
    let dashboard = Dashboard {
        session: Session::start(listener.address(), common.json)?,
        poller: Arc::clone(&poller),
        client: client.clone(),
        keys: Keys::new(client.clone()),
    };
    let serve = async {
        let (_, closing) = listener
            .serve_until(dashboard, LIMITS, signals.next())
            .await;
        signals.interrupting(closing.finish()).await;
    };
    tokio::select! {
        () = serve => {}
        never = poller.run() => match never {},
    }
    client.close().await;
    Ok(Exit::Done)
}

fn interval(text: &str) -> Result<Duration, String> {
    let interval = units::duration(text)?;
    if !(Duration::from_millis(500)..=poller::INTERVAL_MAX).contains(&interval) {
        return Err("the interval must be between 500ms and 1m".to_owned());
    }
    Ok(interval)
}

const LIMITS: Limits = Limits {
    connections: 256,
    request_timeout: Duration::from_secs(30),
};
