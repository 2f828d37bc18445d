//! `annulet cluster set`: settings of the whole cluster.

use super::apply::{self, ApplyArgs};
use super::plan;
use super::status::auto_remove;
use crate::commands::membership::refused;
use crate::failure::{Exit, Failure};
use crate::{output, units};
use annulet::Client;
use annulet::admin::AutoRemoveChanges;
use annulet_protocol::auto_remove::{AFTER_MS, UNREACHABLE_PERCENT};
use clap::{ArgGroup, Args};
use serde_json::json;
use std::time::Duration;

#[derive(Args, Debug)]
#[command(group = ArgGroup::new("setting").required(true).multiple(true))]
pub(crate) struct SetArgs {
    /// Maximum replication factor: the length of each partition's preference list, in each region
    /// that has enough nodes
    #[arg(long, value_name = "N", value_parser = plan::list_length(), group = "setting")]
    #[arg(conflicts_with_all = ["auto_remove_after", "auto_remove_max_unreachable"])]
    list_length: Option<u8>,
    /// With --list-length: wait until the rebalance has finished
    #[arg(long, conflicts_with_all = ["auto_remove_after", "auto_remove_max_unreachable"])]
    wait: bool,
    /// Decommission a node automatically once its neighbors have not reached it for this long, from
    /// 10s to 30d, or `off`. It is off in a new cluster. Removal gives up the writes that only that
    /// node holds, such as those at level `one` or `available`
    #[arg(long, value_name = "D", value_parser = delay, group = "setting")]
    auto_remove_after: Option<Delay>,
    /// Remove no node automatically while more than this percentage of all nodes is unreachable,
    /// from 1 to 49. It is 25 in a new cluster
    #[arg(long, value_name = "PERCENT", value_parser = percent, group = "setting")]
    auto_remove_max_unreachable: Option<u8>,
    /// Let nodes join only in these regions, so that a misspelt name cannot start a region.
    /// `current` means those that have nodes now, and `all` allows any, as in a new cluster
    #[arg(long, value_name = "REGION", value_delimiter = ',', group = "setting")]
    #[arg(conflicts_with_all = ["list_length", "wait", "auto_remove_after"])]
    #[arg(conflicts_with = "auto_remove_max_unreachable")]
    regions: Vec<String>,
}

/// `None`: off.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Delay(Option<Duration>);

pub(super) async fn run(client: &Client, args: &SetArgs, json: bool) -> Result<Exit, Failure> {
    if let Some(length) = args.list_length {
        return apply::run(client, &ApplyArgs::list_length(length, args.wait), json).await;
    }
    if !args.regions.is_empty() {
        return allow_regions(client, &args.regions, json).await;
    }
    let mut changes = AutoRemoveChanges::default();
    changes.after = args.auto_remove_after.map(|delay| delay.0);
    changes.unreachable_percent_max = args.auto_remove_max_unreachable;
    client.set_auto_remove(&changes).await.map_err(refused)?;
    let view = client.view();
    if json {
        let settings = auto_remove::to_json(&view, &[]);
        output::json(&json!({ "done": true, "auto_remove": settings }))?;
    } else {
        let lines = auto_remove::settings(&view);
        lines.iter().try_for_each(|line| output::line(line))?;
    }
    Ok(Exit::Done)
}

async fn allow_regions(client: &Client, regions: &[String], json: bool) -> Result<Exit, Failure> {
    client.set_allowed_regions(regions).await.map_err(refused)?;
    let view = client.view();
    match view.allowed_regions() {
        allowed if json => output::json(&json!({ "done": true, "allowed_regions": allowed }))?,
        [] => output::line("nodes may join in any region")?,
        allowed => {
            let names = output::readable(allowed.join(", ").as_bytes());
            output::line(&format!("nodes may join only in these regions: {names}"))?;
        }
    }
    Ok(Exit::Done)
}

fn delay(text: &str) -> Result<Delay, String> {
    if text == "off" {
        return Ok(Delay(None));
    }
    let is_allowed =
        |delay: &Duration| u64::try_from(delay.as_millis()).is_ok_and(|ms| AFTER_MS.contains(&ms));
    let delay = units::duration(text).ok().filter(is_allowed);
    let why = "expected a duration from 10s to 30d, such as 30m, or `off`";
    delay.map(Some).map(Delay).ok_or_else(|| why.into())
}

fn percent(text: &str) -> Result<u8, String> {
    let number = text.strip_suffix('%').unwrap_or(text).parse().ok();
    let number = number.filter(|number| UNREACHABLE_PERCENT.contains(number));
    number.ok_or_else(|| "expected a percentage from 1 to 49".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_and_the_share_have_limits() {
        assert_eq!(delay("30m"), Ok(Delay(Some(Duration::from_mins(30)))));
        assert_eq!(delay("off"), Ok(Delay(None)));
        for bad in ["0", "9s", "31d", "1e18", "soon", ""] {
            assert!(delay(bad).is_err(), "{bad}");
        }
        assert_eq!((percent("10"), percent("49%")), (Ok(10), Ok(49)));
        for bad in ["0", "50", "-1", "0.5", ""] {
            assert!(percent(bad).is_err(), "{bad}");
        }
    }
}
