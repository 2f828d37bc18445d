//! A summary of the whole cluster from one request.

use crate::client::Client;
use crate::net::host::Host;
use annulet_coordinator::{Error, ErrorKind, Result};
use annulet_protocol::ids::NodeId;
use annulet_protocol::route::{Empty, Summary};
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
    #[doc = connected!()]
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
        let mut last = Error::new(ErrorKind::Unavailable, "no node address is known");
        for member in members.into_iter().take(TRIED_MAX) {
            match self
                .ask_at::<Summary>((member.id, &member.address), &Empty, SUMMARY_MAX)
                .await
            {
                Ok(summary) => {
                    self.catch_up(summary.epoch).await;
                    return Ok(summary);
                }
                Err(error) if error.kind() == ErrorKind::Unauthorized => return Err(error),
                Err(error) => last = error,
            }
        }
        Err(last)
    }
}
