//! Compaction of one node's store on request.

use crate::client::Client;
use annulet_coordinator::{Error, ErrorKind, Result, SendFailure};
use annulet_protocol::ids::NodeId;
use annulet_protocol::status::CompactReply;
use bytes::Bytes;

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
    /// cluster, or if its version does not support this call.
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
        let failed = |failure| match failure {
            SendFailure::Rejected(error, _) => error,
            SendFailure::NotSent(why) | SendFailure::Unanswered(why) => {
                Error::new(ErrorKind::Unavailable, why)
            }
        };
        let mut connection = self.connect_to(address).await.map_err(failed)?;
        // A node that has the route refuses a GET with 405.
        let (status, _) = connection.get_any(PATH).await.map_err(failed)?;
        if status == http::StatusCode::NOT_FOUND {
            let why = format!("{address} does not support compaction on request: upgrade it");
            return Err(Error::new(ErrorKind::InvalidInput, why));
        }
        let body = connection.post(PATH, Bytes::new()).await.map_err(failed)?;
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
