//! One node's Prometheus metrics.

use super::ask::failed;
use crate::client::Client;
use crate::net::connection;
use annulet_coordinator::Result;
use annulet_protocol::ids::NodeId;
use annulet_protocol::route::Endpoint;

impl Client {
    /// Fetches the metrics at a node's address, in the OpenMetrics text format that Prometheus
    /// scrapes. The node has two seconds to answer.
    ///
    /// ```
    #[doc = connected!()]
    /// let node = client.view().members[0].id;
    /// let metrics = client.node_metrics(node).await?;
    /// assert!(metrics.lines().any(|line| line.starts_with("annulet_reads_total ")));
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// `InvalidInput` if the node is not a member of the cluster, `Unavailable` if it does not
    /// respond, and `Unauthorized` if the client's certificate may not read metrics.
    pub async fn node_metrics(&self, id: NodeId) -> Result<String> {
        let address = self.member(id).await?.address;
        let answer = self.get_text(&address, Endpoint::Metrics).await;
        let body = answer.and_then(|(status, body)| connection::accepted(status, body));
        Ok(String::from_utf8_lossy_owned(body.map_err(failed)?.into()))
    }
}
