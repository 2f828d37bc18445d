//! The sizes of the databases for `INFO`, which clients send as they connect and which must
//! therefore not wait for the cluster.

use annulet::Client;
use annulet::admin::RepairStatus;
use annulet_redis::session::Size;
use std::time::Duration;
use tokio::sync::watch;

/// Polls the nodes until the receiver is dropped. `buckets` has the name of each database's bucket.
pub(super) fn watch(client: Client, buckets: Vec<(u32, String)>) -> watch::Receiver<Vec<Size>> {
    let (sender, receiver) = watch::channel(sizes(&client, &buckets, None));
    tokio::spawn(async move {
        loop {
            let status = client.repair_status().await;
            if sender
                .send(sizes(&client, &buckets, Some(&status)))
                .is_err()
            {
                return;
            }
            let nodes = client.view().members.len() as u32;
            tokio::time::sleep(INTERVAL_MIN.max(INTERVAL_PER_NODE * nodes)).await;
        }
    });
    receiver
}

/// The limits come from the view, which any certificate may read.
fn sizes(client: &Client, buckets: &[(u32, String)], status: Option<&RepairStatus>) -> Vec<Size> {
    let view = client.view();
    let size = |(database, name): &(u32, String)| {
        let number = view.bucket_named(name)?.number;
        let size = status.and_then(|status| status.bucket_size(number));
        let (keys, bytes) = size.map_or((0, 0), |size| (size.keys, size.bytes));
        let limit = view.size_limit(number);
        Some(Size {
            database: *database,
            keys,
            bytes,
            bytes_max: limit.map(|limit| limit.max_bytes),
            evicts: limit.is_some_and(|limit| limit.evict),
            is_hidden: client.is_scoped(),
        })
    };
    buckets.iter().filter_map(size).collect()
}

const INTERVAL_MIN: Duration = Duration::from_secs(5);
const INTERVAL_PER_NODE: Duration = Duration::from_secs(1);
