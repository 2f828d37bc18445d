//! One node's hottest and largest keys.

use crate::client::Client;
use annulet_coordinator::{Error, ErrorKind, Result};
use annulet_protocol::ids::NodeId;
use annulet_protocol::route::{Top, TopSample};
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
        let ms = u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
        if !(1..=SAMPLE_MS_MAX).contains(&ms) {
            let why = format!("the duration is {ms} ms: it must be 1 to {SAMPLE_MS_MAX} ms");
            return Err(Error::new(ErrorKind::InvalidInput, why));
        }
        self.ask::<Top>(id, &TopSample { ms }, duration + ANSWER_MAX)
            .await
    }
}
