//! Whether the gateway can reach the cluster.
//!
//! One ready node of its view is enough. A lost quorum affects all gateways alike, and taking them
//! out of a load balancer would also cut off the keys that are still available.

use annulet::{Client, Error, ErrorKind, Result};
use futures_util::FutureExt;
use std::pin::Pin;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::{Sleep, sleep};

/// Callers need no token, so they share one check and its result.
#[derive(Default)]
pub(crate) struct Readiness(Mutex<LastCheck>);

#[derive(Default)]
struct LastCheck {
    is_ready: bool,
    expiry: Option<Pin<Box<Sleep>>>,
    /// The index of the member to ask first. It advances past members that fail.
    next: usize,
}

impl Readiness {
    pub(crate) async fn check(&self, client: &Client) -> Result<()> {
        let mut last = self.0.lock().await;
        let expiry = last.expiry.as_mut();
        if expiry.is_none_or(|expiry| expiry.now_or_never().is_some()) {
            last.is_ready = find_ready_node(client, &mut last.next).await;
            last.expiry = Some(Box::pin(sleep(RESULT_LIFETIME)));
        }
        if last.is_ready {
            return Ok(());
        }
        let why = "the gateway reached no ready node: check `annulet cluster status`";
        Err(Error::new(ErrorKind::Unavailable, why))
    }
}

async fn find_ready_node(client: &Client, next: &mut usize) -> bool {
    let view = client.view();
    let count = view.members.len();
    for _ in 0..count.min(NODES_MAX) {
        *next %= count;
        let address = &view.members[*next].address;
        if client.is_node_ready(address, NODE_TIMEOUT).await {
            return true;
        }
        *next += 1;
    }
    false
}

const RESULT_LIFETIME: Duration = Duration::from_secs(1);
const NODE_TIMEOUT: Duration = Duration::from_secs(1);
/// The most nodes that one check asks.
const NODES_MAX: usize = 4;
