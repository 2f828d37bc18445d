//! The connection pool: the channels to all nodes, with a limit on the number of open connections.

use super::channel::NodeChannel;
use super::host::{ConnectionSlot, Host};
use super::link::Link;
use super::transport::Transport;
use annulet_coordinator::ByNode;
use annulet_coordinator::client::Now;
use annulet_coordinator::policy::admission::Class;
use annulet_coordinator::policy::reconnect::Reconnects;
use annulet_protocol::ids::NodeId;
use annulet_protocol::sync::Mutex;
use annulet_protocol::view::View;
use std::collections::HashMap;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

/// When the pool is full and all connections are busy, a new one polls for an idle one at this
/// interval, up to `BUSY_POLLS` times.
const BUSY_POLL: Duration = Duration::from_millis(5);
const BUSY_POLLS: usize = 4;

/// The client's entry for one node.
#[derive(Debug)]
struct Server {
    address: String,
    channels: [Arc<NodeChannel>; Class::ALL.len()],
    links: [Arc<Link>; 3],
}

impl Server {
    /// Reads and small writes share a connection that prefers frames. Large writes and long waits
    /// each have an HTTP/2 connection.
    fn new(node: NodeId, address: String) -> Self {
        let links = [true, false, false].map(|frames| Link::new(node, &address, frames));
        let [small, large, waits] = &links;
        let channels = Class::ALL.map(|class| {
            let link = match class {
                Class::Read | Class::Write => small,
                Class::Large => large,
                Class::Queue => waits,
            };
            Arc::new(NodeChannel::new(Arc::clone(link), class))
        });
        Self {
            address,
            channels,
            links,
        }
    }

    fn connection(&self) -> Option<Transport> {
        let mut links = self.links.iter().filter(|link| link.is_open());
        links.find_map(|link| link.connection())
    }
}

/// The channels to every node. A channel opens its connection when it first sends.
#[derive(Debug, Default)]
pub(crate) struct Pool {
    servers: RwLock<ByNode<Server>>,
    slots: ConnectionSlot,
    reconnects: Mutex<Reconnects>,
    /// Held while waiting for a slot.
    turn: tokio::sync::Mutex<()>,
}

impl Pool {
    /// The channel of this class to this member. `None` if the view has no such member.
    pub(crate) fn channel(
        &self,
        host: &Arc<impl Host>,
        node: NodeId,
        class: Class,
    ) -> Option<Arc<NodeChannel>> {
        let servers = self.servers.read().unwrap_or_else(PoisonError::into_inner);
        if let Some(server) = servers.get(&node) {
            return Some(Arc::clone(&server.channels[class as usize]));
        }
        drop(servers);
        let address = host.view().member(node)?.address.clone();
        let mut servers = self.servers.write().unwrap_or_else(PoisonError::into_inner);
        let server = servers
            .entry(node)
            .or_insert_with(|| Server::new(node, address));
        Some(Arc::clone(&server.channels[class as usize]))
    }

    /// Removes nodes that left or changed address. Their channels live on until they are drained.
    pub(crate) fn keep_members(&self, view: &View) {
        let mut servers = self.servers.write().unwrap_or_else(PoisonError::into_inner);
        servers.retain(|node, server| {
            view.member(*node)
                .is_some_and(|member| member.address == server.address)
        });
    }

    pub(crate) fn channels(&self) -> Vec<Arc<NodeChannel>> {
        let servers = self.servers.read().unwrap_or_else(PoisonError::into_inner);
        servers
            .values()
            .flat_map(|server| server.channels.iter().cloned())
            .collect()
    }

    pub(crate) fn links(&self) -> Vec<Arc<Link>> {
        let servers = self.servers.read().unwrap_or_else(PoisonError::into_inner);
        servers.values().flat_map(|s| s.links.clone()).collect()
    }

    /// An open connection to each node that has one, by address.
    pub(crate) fn connections(&self) -> HashMap<String, Transport> {
        let servers = self.servers.read().unwrap_or_else(PoisonError::into_inner);
        let open = servers.values().filter_map(|server| {
            let connection = server.connection()?;
            Some((server.address.clone(), connection))
        });
        open.collect()
    }

    /// Any open connection to this node.
    pub(crate) fn connection(&self, node: NodeId) -> Option<Transport> {
        let servers = self.servers.read().unwrap_or_else(PoisonError::into_inner);
        servers.get(&node)?.connection()
    }

    /// [Resets](Link::reset) the links to this node.
    pub(crate) fn reset_node(&self, node: NodeId) {
        let servers = self.servers.read().unwrap_or_else(PoisonError::into_inner);
        let links = servers.get(&node).into_iter().flat_map(|s| &s.links);
        links.for_each(|link| link.reset());
    }

    /// Resets all links if the process has been frozen since the last call of this.
    pub(crate) fn reset_if_thawed(&self, now: Now) {
        // The lock keeps other requests back until their links are reset.
        let mut reconnects = self.reconnects.lock();
        if reconnects.handle_heartbeat(now) {
            self.links().iter().for_each(|link| link.reset());
        }
    }

    /// After a call with this timeout has failed, resets the links that may be dead.
    pub(crate) fn reset_if_silent(&self, timeout_ms: u64, now_ms: u64) {
        let open = || self.links().into_iter().filter(|link| link.is_open());
        let silences = || open().filter_map(|link| link.silent_since_ms());
        if let Some(since_ms) = self
            .reconnects
            .lock()
            .handle_failure(silences, timeout_ms, now_ms)
        {
            let silent = open().filter(|link| link.used_ms() <= since_ms);
            silent.for_each(|link| link.reset());
        }
    }

    /// Returns a slot for a new connection, closing idle ones at the limit. If all are busy, it
    /// exceeds the limit rather than fail requests. It does so one slot at a time, so that the
    /// process does not quickly run out of file descriptors.
    pub(crate) async fn slot(&self, host: &Arc<impl Host>) -> ConnectionSlot {
        let _one_at_a_time = self.turn.lock().await;
        for _ in 0..BUSY_POLLS {
            if self.has_room(host) {
                break;
            }
            tokio::time::sleep(BUSY_POLL).await;
        }
        Arc::clone(&self.slots)
    }

    /// Whether another connection may be opened. At the limit it closes several idle ones at once,
    /// so that not every new connection scans all links.
    fn has_room(&self, host: &Arc<impl Host>) -> bool {
        let most = host.config().connections_max;
        if self.count() >= most {
            self.close_idle(host, most - most.div_ceil(8));
        }
        self.count() < most
    }

    /// Connections that are open or being opened.
    fn count(&self) -> usize {
        // One slot is the pool's own.
        Arc::strong_count(&self.slots) - 1
    }

    /// Closes connections that are idle, and the least recently used ones over the cap.
    pub(crate) fn sweep(&self, host: &Arc<impl Host>) {
        self.reset_if_thawed(host.clock().now());
        self.close_idle(host, host.config().connections_max);
    }

    /// Closes connections past the idle timeout, and then the least recently used idle ones until
    /// `most` remain. A closed client's idle timeout is zero.
    fn close_idle(&self, host: &Arc<impl Host>, most: usize) {
        let now_ms = host.clock().mono_ms();
        let mut open: Vec<_> = self
            .links()
            .into_iter()
            .filter(|link| link.is_open())
            .collect();
        // Read each key once: they change concurrently, and an inconsistent order can make sorting
        // panic.
        open.sort_by_cached_key(|link| link.used_ms());
        let mut excess = self.count().saturating_sub(most);
        let idle_after = if host.is_closed() {
            Duration::ZERO
        } else {
            host.config().idle_after
        };
        for link in open {
            let is_due = excess > 0 || is_idle(link.used_ms(), now_ms, idle_after);
            if is_due && link.close_if_idle() {
                excess = excess.saturating_sub(1);
                crate::statistics::add(&host.counters().connections_closed, 1);
            }
        }
    }
}

/// Whether a connection has been idle for `after`. `Duration::MAX` means never.
fn is_idle(used_ms: u64, now_ms: u64, after: Duration) -> bool {
    Duration::from_millis(now_ms.saturating_sub(used_ms)) >= after
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scan::ScanOptions;
    use crate::testing::Silent;
    use annulet_coordinator::ErrorKind;
    use tokio::runtime::{Builder, Runtime};

    #[test]
    fn connections_are_idle_after_their_time_and_never_if_that_is_endless() {
        let second = Duration::from_secs(1);
        assert!(!is_idle(500, 1_499, second));
        assert!(is_idle(500, 1_500, second));
        assert!(!is_idle(500, 499, second), "it was used since");
        assert!(!is_idle(500, u64::MAX, Duration::MAX));
    }

    fn runtime() -> Runtime {
        let runtime = Builder::new_current_thread().enable_all().build();
        runtime.expect("a runtime")
    }

    #[test]
    fn a_client_is_closed_once_the_runtime_has_ended_that_it_works_on() {
        let first = runtime();
        let silent = first.block_on(Silent::new());
        drop(first);
        let bucket = silent.bucket();
        let mut scan = bucket.scan(ScanOptions::default()).expect("sound");
        let calls = async { (bucket.get("k").await, scan.next_page().await) };
        let (got, page) = runtime().block_on(calls);
        for error in [got.err(), page.err()] {
            let error = error.expect("nothing is sent");
            assert_eq!(error.kind(), ErrorKind::Closed);
            assert!(error.message().contains("runtime"), "{error}");
        }
    }
}
