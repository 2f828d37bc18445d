//! A summary of the whole cluster from one request.

use super::repair::{failed, invalid};
use crate::client::Client;
use crate::net::connection;
use crate::net::host::Host;
use annulet_coordinator::{ErrorKind, Result, SendFailure};
use annulet_protocol::ids::NodeId;
use annulet_protocol::survey::ClusterSummary;
use annulet_ring::peers::survey::BUDGET_MS;
use std::time::Duration;

/// The longest time that a node has to answer: a whole survey, and the connection.
const SUMMARY_MAX: Duration = Duration::from_millis(BUDGET_MS + 5_000);
/// The most nodes that are tried.
const TRIED_MAX: usize = 32;

impl Client {
    /// Fetches the state of the whole cluster from one node: totals by zone, the unreachable nodes
    /// and the problems that nodes report. The nodes collect it among themselves, so the cost for
    /// the client and for each node does not grow with the cluster. It takes a few seconds if a
    /// node is unreachable.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> annulet::Result<()> {
    /// # if std::env::var_os("ANNULET_SCENE").is_none() { return Ok(()) }
    /// # let client = annulet::Client::connect(annulet::Profile::find(None)?).await?;
    /// let summary = client.summary().await?;
    /// let stored: u64 = summary.zones.iter().map(|zone| zone.stored_bytes).sum();
    /// println!("{stored} bytes stored, {} nodes down", summary.unreachable.len());
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// `Unavailable` if no node responds, and `Unauthorized`
    /// if the client's certificate is limited to some buckets.
    pub async fn summary(&self) -> Result<ClusterSummary> {
        self.shared().ready().await?;
        let view = self.view();
        let mut members: Vec<_> = view.members.iter().collect();
        // In a random order, because neighbors in the list may be down together.
        let salt = self.shared().jitter(NodeId(view.epoch));
        members.sort_by_key(|member| (member.id.0 ^ salt).wrapping_mul(0x9E37_79B9_7F4A_7C15));
        let mut last = SendFailure::NotSent("no node address is known".into());
        for member in members.into_iter().take(TRIED_MAX) {
            let answer = self.ask_any(&member.address, "/v1/summary", SUMMARY_MAX);
            let answer = answer.await;
            match answer.and_then(|(status, body)| connection::accepted(status, body)) {
                Ok(body) => return self.with_its_view(&body).await,
                Err(SendFailure::Rejected(error, _)) if error.kind() == ErrorKind::Unauthorized => {
                    return Err(error);
                }
                Err(failure) => last = failure,
            }
        }
        Err(failed(last))
    }

    /// Decodes a summary, and fetches the newest view that it mentions.
    async fn with_its_view(&self, body: &[u8]) -> Result<ClusterSummary> {
        let summary = ClusterSummary::decode(body).map_err(invalid)?;
        if let Err(why) = self.shared().refresh(summary.epoch).await {
            tracing::debug!(%why, "failed to fetch the view of the newest reported epoch");
        }
        Ok(summary)
    }
}
