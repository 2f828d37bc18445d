//! One pooled connection to a node, which is opened on demand and reopened with backoff.

use super::connection::Body;
use super::host::{ConnectionSlot, Host};
use super::transport::Transport;
use crate::statistics::add;
use annulet_coordinator::SendFailure;
use annulet_coordinator::policy::retry::RECONNECT_MS_MAX;
use annulet_protocol::ids::NodeId;
use bytes::Bytes;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

/// The connection of one or more channels.
#[derive(Debug)]
pub(crate) struct Link {
    pub(super) node: NodeId,
    pub(super) address: String,
    prefers_frames: bool,
    state: tokio::sync::Mutex<LinkState>,
    open: AtomicBool,
    /// When the connection was opened, or the expected node last responded.
    used_ms: AtomicU64,
    /// When the first request since the last response was sent; `u64::MAX` if there is none.
    asked_ms: AtomicU64,
    /// See [`Link::reset`].
    is_reset: AtomicBool,
    /// The log last said that the node is unreachable.
    is_logged_down: AtomicBool,
    /// Each request and poll in flight holds a clone.
    holds: Arc<()>,
}

impl Link {
    pub(super) fn new(node: NodeId, address: &str, prefers_frames: bool) -> Arc<Self> {
        Arc::new(Self {
            node,
            address: address.into(),
            prefers_frames,
            state: tokio::sync::Mutex::default(),
            open: AtomicBool::new(false),
            used_ms: AtomicU64::new(0),
            asked_ms: AtomicU64::new(u64::MAX),
            is_reset: AtomicBool::new(false),
            is_logged_down: AtomicBool::new(false),
            holds: Arc::default(),
        })
    }

    pub(crate) fn is_open(&self) -> bool {
        self.open.load(Ordering::Relaxed)
    }

    /// The open connection, unless there is none or it is being replaced.
    pub(crate) fn connection(&self) -> Option<Transport> {
        let state = self.state.try_lock().ok()?;
        let is_usable =
            |open: &Transport| !open.is_closed() && !self.is_reset.load(Ordering::Relaxed);
        state.connection.clone().filter(is_usable)
    }

    /// Makes the next request open a new connection, without backoff. Requests in flight continue.
    pub(super) fn reset(&self) {
        self.is_reset.store(true, Ordering::Relaxed);
        self.asked_ms.store(u64::MAX, Ordering::Relaxed);
    }

    /// Handles a response from another node. The name may lead to the right one by now.
    pub(super) fn close_misdirected(&self) {
        if let Ok(mut state) = self.state.try_lock() {
            state.is_misdirected = true;
        }
    }

    /// When the first request since the last response was sent.
    pub(super) fn silent_since_ms(&self) -> Option<u64> {
        Some(self.asked_ms.load(Ordering::Relaxed)).filter(|ms| *ms != u64::MAX)
    }

    /// Logs the first of a series of failures.
    pub(super) fn log_failure(&self, failure: &SendFailure) {
        if let SendFailure::NotSent(why) | SendFailure::Unanswered(why) = failure
            && !self.is_logged_down.swap(true, Ordering::Relaxed)
        {
            tracing::warn!(address = %self.address, %why, "a node is unreachable");
        }
    }

    pub(crate) fn used_ms(&self) -> u64 {
        self.used_ms.load(Ordering::Relaxed)
    }

    pub(super) fn record_used(&self, host: &Arc<impl Host>) {
        let now_ms = host.clock().mono_ms();
        self.used_ms.store(now_ms, Ordering::Relaxed);
        self.asked_ms.store(u64::MAX, Ordering::Relaxed);
        if self.is_logged_down.load(Ordering::Relaxed)
            && self.is_logged_down.swap(false, Ordering::Relaxed)
        {
            tracing::info!(address = %self.address, "an unreachable node responds again");
        }
    }

    /// Keeps the connection open until the result is dropped.
    pub(super) fn hold(&self) -> Arc<()> {
        Arc::clone(&self.holds)
    }

    /// Closes the connection unless it is held.
    pub(crate) fn close_if_idle(&self) -> bool {
        let Ok(mut state) = self.state.try_lock() else {
            return false;
        };
        if Arc::strong_count(&self.holds) > 1 {
            return false;
        }
        self.open.store(false, Ordering::Relaxed);
        if state.connection.take().is_some_and(|open| open.is_closed()) {
            state.lacks_frames = false;
        }
        state.slot.take().is_some()
    }

    /// Starts the longest backoff, unless the connection is open or a backoff is running.
    pub(super) fn back_off_if_closed(&self, host: &Arc<impl Host>, why: &SendFailure) {
        if let Ok(mut state) = self.state.try_lock()
            && state.known(host).is_none()
        {
            self.back_off(host, &mut state, RECONNECT_MS_MAX, why);
        }
    }

    /// Sends operations. A request that a closing connection did not accept is sent once more on a
    /// new one, because a healthy node also closes connections.
    pub(super) async fn post_ops(
        self: &Arc<Self>,
        host: &Arc<impl Host>,
        body: Body,
        arrives: impl Fn(usize),
    ) -> Result<Bytes, SendFailure> {
        let mut may_repeat = true;
        loop {
            let mut connection = self.connect(host).await?;
            let now_ms = host.clock().mono_ms();
            self.asked_ms.fetch_min(now_ms, Ordering::Relaxed);
            match connection.post_ops(body.clone(), &arrives).await {
                Err(SendFailure::NotSent(_)) if may_repeat && connection.is_closed() => {}
                result => return result,
            }
            may_repeat = false;
        }
    }

    /// Returns the open connection, or opens one. Connecting continues after the caller times out,
    /// because it may take longer than any request's timeout.
    pub(super) async fn connect(
        self: &Arc<Self>,
        host: &Arc<impl Host>,
    ) -> Result<Transport, SendFailure> {
        let mut state = self.state.lock().await;
        if self.is_reset.swap(false, Ordering::Relaxed) {
            state.connection = None;
            state.backoff_until_ms = 0;
            state.lacks_frames = false;
        }
        let is_due = host.clock().mono_ms() >= self.used_ms() + RECONNECT_MS_MAX;
        if is_due && std::mem::take(&mut state.is_misdirected) {
            state.connection = None;
        }
        if let Some(known) = state.known(host) {
            return known;
        }
        drop(state);
        let link = Arc::clone(self);
        let client = Arc::clone(host);
        let opened = host
            .runtime()
            .spawn(async move { link.reopen(&client).await });
        let lost = |_| {
            Err(SendFailure::NotSent(
                "the connection attempt was aborted".into(),
            ))
        };
        opened.await.unwrap_or_else(lost)
    }

    /// Opens a connection, unless another task just has.
    async fn reopen(&self, host: &Arc<impl Host>) -> Result<Transport, SendFailure> {
        let mut state = self.state.lock().await;
        if let Some(known) = state.known(host) {
            return known;
        }
        let was_idle = state.connection.take().is_none();
        let lacks_frames = std::mem::take(&mut state.lacks_frames) && was_idle;
        let may_upgrade = self.prefers_frames && !lacks_frames;
        state.slot = None;
        self.open.store(false, Ordering::Relaxed);
        let slot = host.connection_slot().await;
        let dialer = host.dialer();
        state.renewals = dialer.renewals();
        match dialer
            .open_transport(&self.address, may_upgrade, CONNECT_MAX)
            .await
        {
            Ok(opened) => {
                add(&host.counters().connections, 1);
                add(
                    &host.counters().connections_resumed,
                    usize::from(opened.resumed),
                );
                *state = LinkState {
                    connection: Some(opened.transport.clone()),
                    lacks_frames: opened.lacks_frames,
                    slot: Some(slot),
                    renewals: state.renewals,
                    ..LinkState::default()
                };
                self.record_used(host);
                self.open.store(true, Ordering::Relaxed);
                Ok(opened.transport)
            }
            Err(why) => {
                tracing::debug!(node = %self.node, ?why, "failed to connect");
                state.failures = state.failures.saturating_add(1);
                let whole_ms = match why {
                    // The node refused the certificate, and will do so again.
                    SendFailure::Rejected(..) => RECONNECT_MS_MAX,
                    // From 20 ms, doubling.
                    SendFailure::NotSent(_) | SendFailure::Unanswered(_) => {
                        (10u64 << state.failures.min(7)).min(RECONNECT_MS_MAX)
                    }
                };
                self.back_off(host, &mut state, whole_ms, &why);
                Err(why)
            }
        }
    }

    /// Starts a backoff with jitter, between half of `whole_ms` and all of it.
    fn back_off(
        &self,
        host: &Arc<impl Host>,
        state: &mut LinkState,
        whole_ms: u64,
        why: &SendFailure,
    ) {
        let wait_ms = whole_ms / 2 + host.jitter(self.node) % (whole_ms / 2 + 1);
        state.backoff_until_ms = host.clock().mono_ms() + wait_ms;
        state.why = Some(why.clone());
    }
}

/// The connection, or its last failure and reconnect backoff.
#[derive(Debug, Default)]
struct LinkState {
    connection: Option<Transport>,
    slot: Option<ConnectionSlot>,
    /// The dialer's count of renewed credentials at the last attempt to connect.
    renewals: u64,
    /// Whether the node declined the upgrade. It is kept only if the client closes the connection
    /// as idle, because the node may otherwise have restarted.
    lacks_frames: bool,
    /// Another node has responded. The connection is replaced, but not more often than one that
    /// fails.
    is_misdirected: bool,
    failures: u32,
    backoff_until_ms: u64,
    why: Option<SendFailure>,
}

impl LinkState {
    /// The open connection, or the last failure during a backoff; `None` if one may be opened.
    fn known(&self, host: &Arc<impl Host>) -> Option<Result<Transport, SendFailure>> {
        if self.renewals != host.dialer().renewals() {
            return None;
        }
        if let Some(connection) = self.connection.as_ref().filter(|open| !open.is_closed()) {
            return Some(Ok(connection.clone()));
        }
        let is_backing_off = host.clock().mono_ms() < self.backoff_until_ms;
        let unknown = || SendFailure::NotSent("no connection".into());
        is_backing_off.then(|| Err(self.why.clone().unwrap_or_else(unknown)))
    }
}

/// The timeout for opening a connection.
const CONNECT_MAX: Duration = Duration::from_secs(2);

#[cfg(test)]
mod tests;
