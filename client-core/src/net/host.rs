//! What the network layer needs from the client that owns it. The driver implements [`Host`], so
//! `net` does not depend on the driver.

use super::dialer::Dialer;
use super::target::Sent;
use crate::config::Config;
use crate::statistics::Counters;
use crate::system::Clock;
use annulet_coordinator::Response;
use annulet_coordinator::client::{Core, Now};
use annulet_coordinator::policy::admission::Class;
use annulet_protocol::ids::{ClusterId, NodeId};
use annulet_protocol::view::View;
use std::sync::{Arc, MutexGuard};
use tokio::runtime::Handle;

/// Held while a connection is open or being opened, so its reference count counts connections.
pub(crate) type ConnectionSlot = Arc<()>;

/// The client that a channel or a pool works for.
pub(crate) trait Host: Send + Sync + 'static {
    fn config(&self) -> &Config;
    fn clock(&self) -> &Clock;
    fn cluster(&self) -> ClusterId;
    fn dialer(&self) -> &Dialer;
    fn runtime(&self) -> &Handle;
    fn counters(&self) -> &Counters;
    fn view(&self) -> Arc<View>;
    fn core(&self) -> MutexGuard<'_, Core>;
    fn is_closed(&self) -> bool;
    /// Whether its requests yield to those of applications.
    fn is_bulk(&self) -> bool;

    /// Waits until another connection may be opened.
    fn connection_slot(self: &Arc<Self>) -> impl Future<Output = ConnectionSlot> + Send;

    /// A pseudo-random number that differs between clients and between calls.
    fn jitter(&self, node: NodeId) -> u64;

    /// Passes responses to their operations and carries out what those request next. `note` runs
    /// first, under the same lock, to record what the responses show about the server.
    fn deliver(
        self: &Arc<Self>,
        answers: Vec<(Sent, Option<u64>, Response)>,
        note: impl FnOnce(&mut Core, Now),
    );

    /// Reports the epoch of the servers at `from`. A newer view is fetched in the background.
    fn hear_of(self: &Arc<Self>, epoch: u64, from: &[String]);

    /// Reports that another node has replied at a node's address, to a request sent at `asked_ms`.
    fn hear_stranger(self: &Arc<Self>, asked_ms: u64);

    /// Reports that a request to this node is about to choose its connection.
    fn record_request(self: &Arc<Self>, node: NodeId);

    /// Reports a response which shows that this node is in service.
    fn record_response(&self, node: NodeId);

    /// Reports that a long reply has begun to arrive.
    fn hear_long_reply(&self, class: Class, bytes: usize);

    /// Reports that a request sent at `asked_ms` got no reply. If no server has replied since, all
    /// of them may have moved, so a newer view is looked for.
    fn hear_nothing(self: &Arc<Self>, asked_ms: u64);
}
