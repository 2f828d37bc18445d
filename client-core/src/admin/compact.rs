//! Compaction of one node's store on request.

use crate::client::Client;
use annulet_coordinator::{Error, ErrorKind, Result};
use annulet_protocol::ids::NodeId;
use annulet_protocol::status::CompactReply;

impl Client {
    /// Compacts a node's whole store, waits until that is done, and reports the space in use before
    /// and after. Nodes reclaim space by themselves, so this is needed only to have it back now.
    ///
    /// The call has no timeout, because a large store takes hours. The node keeps serving, and
    /// continues to compact if the call is dropped.
    ///
    /// ```no_run
    /// # async fn example(client: annulet::Client) -> annulet::Result<()> {
    /// let node = client.view().members[0].id;
    /// println!("{} bytes freed", client.compact(node).await?.bytes_freed());
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// `Unauthorized` if the client lacks the `admin` role. `Unavailable` if the node does not
    /// respond, stops, or cannot finish the compaction. `InvalidInput` if it is not a member of the
    /// cluster.
    pub async fn compact(&self, id: NodeId) -> Result<CompactReply> {
        self.shared().ready().await?;
        let view = self.view();
        let member = view.member(id).ok_or_else(|| {
            Error::new(
                ErrorKind::InvalidInput,
                format!("the cluster has no node {id}"),
            )
        })?;
        let address = &member.address;
        let body = self.post_empty(address, PATH).await?;
        let reply = CompactReply::decode(&body).map_err(|error| {
            Error::new(
                ErrorKind::Internal,
                format!("{address}: invalid response: {error}"),
            )
        })?;
        if reply.node != id {
            let why = format!("node {} responds at {address}, not node {id}", reply.node);
            return Err(Error::new(ErrorKind::Unavailable, why));
        }
        Ok(reply)
    }
}

const PATH: &str = "/v1/compact";
