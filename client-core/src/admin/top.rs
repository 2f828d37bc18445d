//! One node's hottest and largest keys.

use super::repair::{failed, invalid};
use crate::client::Client;
use crate::net::connection;
use annulet_coordinator::{Error, ErrorKind, Result};
use annulet_protocol::ids::NodeId;
use annulet_protocol::top::{SAMPLE_MS_MAX, TopKeys};
use std::time::Duration;

/// How long a node has to answer after the sample.
const ANSWER_MAX: Duration = Duration::from_secs(10);

impl Client {
    /// Has a node count its requests by key, bucket and certificate for `duration`, from 1 ms to
    /// 10 s, and read the sizes of a bounded sample of its records.
    ///
    /// ```no_run
    /// # async fn example(client: annulet::Client) -> annulet::Result<()> {
    /// let node = client.view().members[0].id;
    /// let top = client.top_keys(node, std::time::Duration::from_secs(2)).await?;
    /// println!("{:?}", top.hottest.first());
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// `Unauthorized` if the client lacks the `admin` role, `Unavailable` if the node does not
    /// respond, and `Overloaded` if it is taking another sample. `InvalidInput` if the duration is
    /// out of range, or the node is not a member.
    pub async fn top_keys(&self, id: NodeId, duration: Duration) -> Result<TopKeys> {
        let refused = |why| Err(Error::new(ErrorKind::InvalidInput, why));
        let ms = duration.as_millis();
        if !(1..=SAMPLE_MS_MAX.into()).contains(&ms) {
            return refused(format!(
                "the duration is {ms} ms: it must be 1 to {SAMPLE_MS_MAX} ms"
            ));
        }
        self.shared().ready().await?;
        let view = self.view();
        let Some(address) = view.member(id).map(|member| &member.address) else {
            return refused(format!("the cluster has no node {id}"));
        };
        let path = format!("/v1/top?ms={ms}");
        let answer = self.ask_any(address, &path, duration + ANSWER_MAX).await;
        let (status, body) = answer.map_err(failed)?;
        let body = connection::accepted(status, body).map_err(failed)?;
        let top = TopKeys::decode(&body).map_err(invalid)?;
        if top.node != id {
            let why = format!("node {} responds at {address}, not node {id}", top.node);
            return Err(Error::new(ErrorKind::Unavailable, why));
        }
        Ok(top)
    }
}
