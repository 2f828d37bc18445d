//! `annulet node compact`: returns the space of a node's dead data to its disk now.

use crate::args::Common;
use crate::commands::membership::find;
use crate::failure::{Exit, Failure};
use crate::output;
use annulet::Client;
use indicatif::BinaryBytes;
use serde_json::json;

pub(super) async fn run(client: &Client, node: &str, common: &Common) -> Result<Exit, Failure> {
    let view = client.newest_view().await?;
    let member = find(&view, node)?;
    let reply = client.compact(member.id).await?;
    if common.json {
        output::json(&json!({
            "id": reply.node.to_string(),
            "address": member.address,
            "bytes_before": reply.bytes_before,
            "bytes_after": reply.bytes_after,
            "bytes_freed": reply.bytes_freed(),
        }))?;
    } else {
        output::line(&format!(
            "compacted {}: {} freed, {} in use",
            member.address,
            BinaryBytes(reply.bytes_freed()),
            BinaryBytes(reply.bytes_after)
        ))?;
    }
    Ok(Exit::Done)
}
