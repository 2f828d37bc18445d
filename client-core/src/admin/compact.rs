//! Compaction of one node's store on request.

use crate::client::Client;
use annulet_coordinator::Result;
use annulet_protocol::ids::NodeId;
use annulet_protocol::route::{Compact, Empty};
use annulet_protocol::status::CompactReply;
use std::time::Duration;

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
        self.ask::<Compact>(id, &Empty, Duration::MAX).await
    }
}
