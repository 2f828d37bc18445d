//! Tests of pooled connections.

use super::*;
use crate::driver::shared::Shared;
use crate::testing::{Silent, listen};
use annulet_coordinator::policy::admission::Class;

impl Link {
    pub(in crate::net) fn pretend_open(&self, used_ms: u64) {
        self.open.store(true, Ordering::Relaxed);
        self.used_ms.store(used_ms, Ordering::Relaxed);
    }

    pub(in crate::net) async fn backoff(&self) -> (u64, Option<SendFailure>) {
        let state = self.state.lock().await;
        (state.backoff_until_ms, state.why.clone())
    }
}

fn pooled(shared: &Arc<Shared>, node: NodeId) -> Arc<Link> {
    shared.pool.channel(shared, node, Class::Read).unwrap();
    let mut links = shared.pool.links().into_iter();
    links.find(|link| link.node == node).unwrap()
}

#[tokio::test]
async fn connection_busy_at_client_close_is_closed_once_idle() {
    let silent = Silent::new().await;
    let shared = silent.client.shared();
    let link = pooled(shared, NodeId(1));
    link.open.store(true, Ordering::Relaxed);
    link.record_used(shared);
    shared.pool.sweep(shared);
    assert!(link.is_open(), "a recently used connection was closed");
    shared.close("");
    let busy = link.hold();
    shared.pool.sweep(shared);
    assert!(link.is_open(), "a busy connection was closed");
    drop(busy);
    shared.pool.sweep(shared);
    assert!(!link.is_open());
}

#[tokio::test]
async fn full_pool_evicts_the_least_recently_used_idle_connection() {
    let silent = Silent::capped(4).await;
    let shared = silent.client.shared();
    let mut links = Vec::new();
    for id in 1..=4 {
        let link = pooled(shared, NodeId(id));
        let slot = shared.pool.slot(shared).await;
        link.state.lock().await.slot = Some(slot);
        link.open.store(true, Ordering::Relaxed);
        link.used_ms.store(id, Ordering::Relaxed);
        links.push(link);
    }
    let _busy = links[0].hold();
    let _another = shared.pool.slot(shared).await;
    let open: Vec<_> = links.iter().map(|link| link.is_open()).collect();
    assert_eq!(open, [true, false, true, true], "the first one is busy");
}

#[tokio::test]
async fn busy_pool_exceeds_its_limit_at_a_throttled_rate() {
    let silent = Silent::capped(8).await;
    let shared = silent.client.shared();
    let (server, address) = listen().await;
    let begun_ms = shared.clock.mono_ms();
    for id in 1..=64 {
        let link = Link::new(NodeId(id), &address, true);
        let shared = Arc::clone(shared);
        tokio::spawn(async move { link.connect(&shared).await });
    }
    // The server never responds, so each connection stays busy while its socket is open.
    let mut sockets = Vec::new();
    while sockets.len() < 16 {
        sockets.push(server.accept().await.expect("a connection"));
    }
    let took_ms = shared.clock.mono_ms() - begun_ms;
    assert!(
        took_ms >= 8 * 20,
        "opened eight extra connections in only {took_ms} ms"
    );
}
