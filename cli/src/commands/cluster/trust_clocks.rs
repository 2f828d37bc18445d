//! `annulet cluster trust-clocks`: moves safe time to the present.

use crate::confirm::confirmed;
use crate::failure::{Exit, Failure};
use crate::output;
use annulet::Client;
use clap::Args;
use serde_json::json;
use std::io::IsTerminal;

#[derive(Args, Debug)]
pub(crate) struct TrustClocksArgs {
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
}

pub(super) async fn run(
    client: &Client,
    args: &TrustClocksArgs,
    json: bool,
) -> Result<Exit, Failure> {
    if !args.yes {
        output::note(
            "if the nodes' clocks are ahead, values will be PERMANENTLY deleted before their TTLs \
             end",
        );
        if !(std::io::stdin().is_terminal() && confirmed("trust")?) {
            let why = "nothing was changed because the command was not confirmed";
            return Err(Failure::usage(why).advise("check the nodes' clocks, then pass --yes"));
        }
    }
    client.trust_clocks().await?;
    if json {
        output::json(&json!({ "trusted": true }))?;
    } else {
        output::line("safe time is now the present; all nodes follow within a few heartbeats")?;
    }
    Ok(Exit::Done)
}
