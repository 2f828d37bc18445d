//! The sizes of the databases for `INFO`, which clients send as they connect and which must
//! therefore not wait for the cluster.

use annulet::Client;
use annulet_redis::session::Size;
use std::time::Duration;
use tokio::sync::watch;

/// Polls the nodes until the receiver is dropped. `buckets` has the name of each database's bucket.
pub(super) fn watch(client: Client, buckets: Vec<(u32, String)>) -> watch::Receiver<Vec<Size>> {
    let (sender, receiver) = watch::channel(Vec::new());
    tokio::spawn(async move {
        while sender.send(estimate(&client, &buckets).await).is_ok() {
            let nodes = client.view().members.len() as u32;
            tokio::time::sleep(INTERVAL_MIN.max(INTERVAL_PER_NODE * nodes)).await;
        }
    });
    receiver
}

async fn estimate(client: &Client, buckets: &[(u32, String)]) -> Vec<Size> {
    let status = client.repair_status().await;
    let view = client.view();
    let size = |(database, name): &(u32, String)| {
        let size = status.bucket_size(view.bucket_named(name)?.number)?;
        Some(Size {
            database: *database,
            keys: size.keys,
            bytes: size.bytes,
            bytes_max: size.limit.map(|limit| limit.max_bytes),
            evicts: size.limit.is_some_and(|limit| limit.evict),
        })
    };
    buckets.iter().filter_map(size).collect()
}

const INTERVAL_MIN: Duration = Duration::from_secs(5);
const INTERVAL_PER_NODE: Duration = Duration::from_secs(1);
