//! Puts the clearing of a bucket in a node's log. Nodes otherwise see only ordinary deletes.

use crate::client::Client;
use crate::net::host::Host;
use annulet_protocol::route::{Clear, Clearing};
use futures_util::stream::{self, StreamExt};
use std::future::ready;
use std::time::Duration;

impl Client {
    /// Tells one node that this client is about to delete all keys of a bucket, or all with some
    /// prefix. It is for the CLI, and unstable.
    #[doc(hidden)]
    pub async fn announce_clear(&self, bucket: &str, has_prefix: bool) {
        let view = self.view();
        let Some(bucket) = view.bucket_named(bucket) else {
            return;
        };
        let bucket = bucket.number;
        let notice = Clearing { bucket, has_prefix };
        let random = self.shared().jitter(Default::default());
        let addresses = crate::net::views::some_of(&view.members, random).take(ASKED_MAX);
        let connections = stream::iter(addresses)
            .map(|address| async move { self.connect_to(&address).await.ok() })
            .buffer_unordered(ASKED_MAX);
        let announce = async {
            let first = connections.filter_map(ready).next().await;
            first?.ask::<Clear>(&notice).await.ok()
        };
        if !matches!(tokio::time::timeout(LIMIT, announce).await, Ok(Some(()))) {
            tracing::debug!("no node has logged the clearing of a bucket");
        }
    }
}

/// The nodes that are dialed. The first to accept is told.
const ASKED_MAX: usize = 3;
const LIMIT: Duration = Duration::from_secs(2);
