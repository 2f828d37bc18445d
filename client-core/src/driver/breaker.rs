//! Runs the [`Breaker`]: passes requests, responses and ticks to it, and sends its probes.

use super::shared::Shared;
use crate::net::connection::{Frames, accepted};
use crate::net::dialer::Dialer;
use crate::net::host::Host;
use crate::net::transport::Transport;
use annulet_coordinator::policy::breaker::{Breaker, Endpoint, Probe};
use annulet_coordinator::{ErrorKind, SendFailure};
use annulet_protocol::route;
use annulet_protocol::sync::Mutex;
use futures_util::stream::{FuturesUnordered, StreamExt};
use http::StatusCode;
use std::future::ready;
use std::sync::{Arc, MutexGuard, Weak};
use std::time::Duration;
use tokio::task::JoinSet;

impl Shared {
    /// Starts to track which nodes respond.
    pub(crate) fn enable_breaker(&self) {
        let timeout_ms = self.config.timeout.as_millis() as u64;
        self.breaker
            .get_or_init(|| Mutex::new(Breaker::new(timeout_ms)));
    }

    /// The breaker, if any handle has enabled it. Take no other lock while holding it.
    pub(crate) fn breaker(&self) -> Option<MutexGuard<'_, Breaker>> {
        let breaker = self.breaker.get()?;
        Some(breaker.lock())
    }

    /// Makes an endpoint a suspect until it responds.
    pub(crate) fn expect_response(self: &Arc<Self>, endpoint: Endpoint) {
        let breaker = self.breaker();
        if breaker.is_some_and(|mut b| b.handle_request(endpoint, self.clock.mono_ms())) {
            self.runtime.spawn(watch(Arc::downgrade(self)));
        }
    }

    /// Clears a suspect.
    pub(super) fn record_response(&self, endpoint: Endpoint) {
        if self
            .breaker()
            .is_some_and(|mut b| b.handle_response(endpoint))
        {
            tracing::info!(
                ?endpoint,
                "the circuit breaker lets calls reach a node again"
            );
            if let Endpoint::Node(node) = endpoint {
                self.pool.reset_node(node);
            }
        }
    }

    /// The returned future does not keep the client alive.
    fn probe(self: &Arc<Self>, probe: Probe) -> impl Future<Output = ()> + use<> {
        let ask = |address, open| responds(Arc::clone(&self.dialer), address, open);
        let asked: FuturesUnordered<_> = match probe.endpoint {
            Endpoint::Seeds => self
                .bootstrap
                .asked()
                .map(|seed| ask(seed.clone(), None))
                .collect(),
            Endpoint::Node(node) => {
                let open = self.pool.connection(node).filter(|_| probe.may_reuse);
                let address = self.view().member(node).map(|m| m.address.clone());
                address
                    .map(|address| ask(address, open))
                    .into_iter()
                    .collect()
            }
        };
        let shared = Arc::downgrade(self);
        async move {
            if tokio::time::timeout(PROBE_MAX, asked.any(ready)).await == Ok(true)
                && let Some(shared) = shared.upgrade()
            {
                shared.record_response(probe.endpoint);
            }
        }
    }
}

/// Ticks until no suspect is left, or the client is closed or dropped.
async fn watch(shared: Weak<Shared>) {
    let mut probes = JoinSet::new();
    let mut was_open = false;
    while let Some((pause, is_open)) = tick(&shared, &mut probes) {
        if is_open && !was_open {
            tracing::warn!("the circuit breaker is open: calls fail until their replicas respond");
        }
        was_open = is_open;
        tokio::time::sleep(pause).await;
    }
}

/// Starts the probes that are due, and returns the pause before the next tick, and whether the
/// breaker is open.
fn tick(shared: &Weak<Shared>, probes: &mut JoinSet<()>) -> Option<(Duration, bool)> {
    let shared = shared.upgrade().filter(|shared| !shared.is_closed())?;
    while probes.try_join_next().is_some() {}
    let view = shared.view();
    let now_ms = shared.clock.mono_ms();
    let mut breaker = shared.breaker()?;
    let due = breaker.handle_tick(&view, PROBES_MAX - probes.len(), now_ms)?;
    let is_open = breaker.is_open();
    let tick_ms = breaker.tick_ms();
    drop(breaker);
    for probe in due {
        probes.spawn(shared.probe(probe));
    }
    if is_open && shared.is_connected() {
        // The nodes may have moved or been replaced, and rejected calls cannot find that out.
        shared.hear_nothing(now_ms);
    }
    Some((Duration::from_millis(tick_ms), is_open))
}

/// Whether the node is ready, or refuses for a reason that calls should report, such as overload or
/// an expired certificate.
async fn responds(dialer: Arc<Dialer>, address: String, open: Option<Transport>) -> bool {
    let response = async {
        let mut connection = match open {
            Some(connection) => connection,
            None => Transport::Http(dialer.open(&address, Frames::Short, PROBE_MAX).await?),
        };
        connection.get_any(route::Endpoint::Ready.path()).await
    };
    match response.await {
        Ok((status @ StatusCode::SERVICE_UNAVAILABLE, body)) => matches!(
            accepted(status, body),
            Err(SendFailure::Rejected(error, _)) if error.kind() == ErrorKind::Overloaded
        ),
        Ok(_) | Err(SendFailure::Rejected(..)) => true,
        Err(SendFailure::NotSent(_) | SendFailure::Unanswered(_)) => false,
    }
}

/// The timeout of a probe. Probes of a silent node overlap, so this does not delay recovery.
const PROBE_MAX: Duration = Duration::from_secs(2);
/// The most probes in flight.
const PROBES_MAX: usize = 128;
