//! `annulet node prepare-stop`: waits for a node's turn to stop, as a `preStop` hook does.

use crate::args::Common;
use crate::commands::membership::find;
use crate::failure::{Exit, Failure};
use crate::{output, units};
use annulet::{Client, ErrorKind};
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
const SETTLE_MAX: Duration = Duration::from_secs(3_600);

pub(super) async fn run(
    client: &Client,
    args: &PrepareStopArgs,
    common: &Common,
) -> Result<Exit, Failure> {
    let settle = args.settle.unwrap_or_default();
    if settle > SETTLE_MAX {
        return Err(Failure::usage("--settle must be at most 1h"));
    }
    let view = client.view();
    // While a node is replaced, two members have its address.
    let has_address = view.members.iter().any(|one| one.address == args.node);
    let address = if has_address {
        &args.node
    } else {
        &find(&view, &args.node)?.address
    };
    let mut reasons = vec!["the node has not answered".to_owned()];
    let waiting = async {
        loop {
            let reply = match client.prepare_stop(address, settle.as_secs() as u16).await {
                Ok(reply) => reply.reasons,
                // Stopping a node that is down changes nothing.
                Err(error) if error.kind() == ErrorKind::Unavailable => Vec::new(),
                Err(error) => return Err(error),
            };
            let latest: Vec<_> = reply.into_iter().map(|reason| reason.message).collect();
            if latest != reasons && !common.json {
                latest
                    .iter()
                    .for_each(|why| output::note(&format!("waiting: {why}")));
            }
            reasons = latest;
            if reasons.is_empty() {
                return Ok(());
            }
            tokio::time::sleep(POLL_EVERY).await;
        }
    };
    let waited = tokio::time::timeout(args.max_wait, waiting).await;
    let is_safe = waited.ok().transpose()?.is_some();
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
