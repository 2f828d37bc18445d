//! `annulet node prepare-stop`: waits for a node's turn to stop, as a `preStop` hook does.

use crate::args::Common;
use crate::commands::membership::find;
use crate::failure::{Exit, Failure};
use crate::{connect, output, units};
use annulet::admin::stop::StopRequests;
use annulet::{Client, ConnectOptions, ErrorKind};
use clap::Args;
use serde_json::json;
use std::time::Duration;

#[derive(Args, Debug)]
pub(crate) struct PrepareStopArgs {
    /// Node id or address, as shown by `annulet cluster status`
    #[arg(env = "ANNULET_SERVER_ADVERTISE")]
    node: String,
    /// The longest time to wait
    #[arg(long, value_name = "D", default_value = "2m", value_parser = units::duration)]
    max_wait: Duration,
    /// Count a peer as up only this long after its start, up to 1h. Use it if clients cache the
    /// peer's former IP address
    #[arg(long, value_name = "D", value_parser = units::duration)]
    settle: Option<Duration>,
}

/// Well below the time after which a node forgets the request.
const POLL_EVERY: Duration = Duration::from_millis(500);
const SETTLE_MAX: Duration = Duration::from_hours(1);

pub(super) async fn run(args: &PrepareStopArgs, common: &Common) -> Result<Exit, Failure> {
    let settle = args.settle.unwrap_or_default();
    if settle > SETTLE_MAX {
        return Err(Failure::usage("--settle must be at most 1h"));
    }
    let options = connect::options(common).resolve()?;
    let mut wait = Wait {
        address: args.node.clone(),
        reasons: vec!["the node has not answered".to_owned()],
        json: common.json,
    };
    let waited = tokio::time::timeout(args.max_wait, wait.for_turn(options, settle)).await;
    let is_safe = waited.ok().transpose()?.is_some();
    let Wait {
        address, reasons, ..
    } = wait;
    if common.json {
        output::json(&json!({ "address": address, "safe": is_safe, "reasons": reasons }))?;
    } else if is_safe {
        output::line(&format!("{address} can be stopped now"))?;
    } else {
        let waited = units::format_duration(args.max_wait);
        let reasons = reasons.join("; ");
        output::line(&format!(
            "{address} is still needed after {waited}: {reasons}"
        ))?;
    }
    Ok(if is_safe { Exit::Done } else { Exit::NotFound })
}

/// What is known so far, which is reported when the time is up.
struct Wait {
    /// The node as it was named, until its address is known.
    address: String,
    reasons: Vec<String>,
    json: bool,
}

impl Wait {
    async fn for_turn(&mut self, options: ConnectOptions, settle: Duration) -> Result<(), Failure> {
        let client = self.connect(options).await?;
        let mut requests = StopRequests::new(client, &self.address, settle.as_secs() as u16);
        loop {
            match requests.ask().await {
                Ok(reasons) => self.report(reasons),
                Err(error) => self.tolerate(error)?,
            }
            if self.reasons.is_empty() {
                return Ok(());
            }
            tokio::time::sleep(POLL_EVERY).await;
        }
    }

    /// Connects to the cluster, and finds the node's address.
    async fn connect(&mut self, mut options: ConnectOptions) -> Result<Client, Failure> {
        let is_seed = options.seeds.iter().flatten().any(|s| *s == self.address);
        let client = loop {
            match options.connect_eagerly().await {
                Ok(client) => break client,
                // In a pod the node is its only seed, so there is no view if it is down.
                Err(error) if is_seed && error.is_retryable() => {
                    options.lazy = true;
                    return Ok(options.connect().await?);
                }
                Err(error) => self.tolerate(error)?,
            }
            tokio::time::sleep(POLL_EVERY).await;
        };
        let view = client.view();
        // While a node is replaced, two members have its address.
        if view.members.iter().all(|one| one.address != self.address) {
            self.address = find(&view, &self.address)?.address.clone();
        }
        Ok(client)
    }

    /// Makes an error a reason to wait, because the node is stopped as soon as a hook exits.
    /// Waiting does not correct the caller's settings or certificate.
    fn tolerate(&mut self, error: annulet::Error) -> Result<(), Failure> {
        if [ErrorKind::InvalidInput, ErrorKind::Unauthorized].contains(&error.kind()) {
            return Err(error.into());
        }
        let why = error.message();
        self.report(vec![format!("the node may still be serving: {why}")]);
        Ok(())
    }

    fn report(&mut self, reasons: Vec<String>) {
        if reasons != self.reasons && !self.json {
            for why in &reasons {
                output::note(&format!("waiting: {why}"));
            }
        }
        self.reasons = reasons;
    }
}
