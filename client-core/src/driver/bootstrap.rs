//! How a client gets its first view: in one attempt, in attempts until a timeout, or lazily, when
//! a call needs it. Until then it has an [empty view](empty_view).

use super::shared::Shared;
use crate::net::host::Host;
use crate::net::views::{self, Known};
use annulet_coordinator::policy::breaker::Endpoint;
use annulet_coordinator::{Error, ErrorKind, Reason, Result};
use annulet_protocol::ids::NodeId;
use annulet_protocol::placement::Table;
use annulet_protocol::sync::Mutex;
use annulet_protocol::view::View;
use std::collections::HashSet;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

/// Longest time that connecting waits for files, and that one attempt waits for silent nodes.
pub(crate) const CONNECT_MAX: Duration = Duration::from_secs(5);

/// Shorter than a handshake with another region, so that a local seed wins.
const RACE_NEXT_AFTER: Duration = Duration::from_millis(10);

/// The addresses to ask for the first view, and how the attempts have gone.
#[derive(Debug, Default)]
pub(crate) struct Bootstrap {
    addresses: Vec<String>,
    /// The view of an earlier run, until the first attempt has used it.
    cached: Mutex<Option<View>>,
    /// The client has a region, but does not know which addresses are there.
    is_racing: bool,
    /// Held during a lazy client's attempt. Calls acquire it in arrival order.
    turn: Arc<tokio::sync::Mutex<()>>,
    failure: Mutex<Option<Failure>>,
}

#[derive(Clone, Debug)]
struct Failure {
    error: Error,
    count: u32,
    /// When the next attempt may start, in monotonic milliseconds.
    retry_ms: u64,
}

impl Bootstrap {
    /// Asks the seeds, starting at a random one, and then some nodes of the cached view. Addresses
    /// that this view places in the client's region come first.
    pub(crate) fn new(seeds: &[String], cached: Option<View>, region: &str, random: u64) -> Self {
        let mut addresses = seeds.to_vec();
        addresses.rotate_left((random % seeds.len().max(1) as u64) as usize);
        if let Some(view) = &cached {
            addresses.extend(views::some_of(&view.members, random));
            let local = view.members.iter().filter(|node| node.region == region);
            let local: HashSet<_> = local.map(|node| &node.address).collect();
            // A cached node must not precede all seeds: they may name another cluster by now.
            addresses[..seeds.len()].sort_by_key(|address| !local.contains(address));
        }
        Self {
            addresses,
            is_racing: cached.is_none() && !region.is_empty(),
            cached: Mutex::new(cached),
            ..Self::default()
        }
    }

    /// The addresses that an attempt asks.
    pub(super) fn asked(&self) -> impl Iterator<Item = &String> {
        self.addresses.iter().take(views::ASKED_MAX)
    }

    fn failure(&self) -> MutexGuard<'_, Option<Failure>> {
        self.failure.lock()
    }
}

/// The view of a client that has not connected yet. It has no nodes and no buckets.
pub(crate) fn empty_view() -> View {
    View {
        cluster: Default::default(),
        name: String::new(),
        seed: 0,
        epoch: 0,
        value_bytes_max: 0,
        members: Default::default(),
        table: Table {
            partitions: 1,
            ..Table::default()
        },
        buckets: Vec::new(),
        tip: Default::default(),
    }
}

impl Shared {
    /// Makes one attempt to connect.
    ///
    /// # Errors
    /// `Unauthorized` if a certificate is refused, and `Unavailable` if no node responds.
    pub(crate) async fn connect_once(self: &Arc<Self>) -> Result<()> {
        let addresses = self.bootstrap.addresses.iter();
        let servers = addresses.map(|address| (address.clone(), None)).collect();
        let cached = self.bootstrap.cached.lock().take();
        let known = cached.map_or(Known::Nothing, |view| Known::Cached(Arc::new(view)));
        let next_after = if self.bootstrap.is_racing {
            RACE_NEXT_AFTER
        } else {
            views::NEXT_AFTER
        };
        let fetched = views::fetch(
            servers,
            &self.dialer,
            next_after,
            CONNECT_MAX,
            known,
            |_, _| true,
        )
        .await;
        let error = match fetched {
            Ok(fetched) => {
                let warming = self.runtime.spawn(self.dialer.warm(&fetched.view));
                if self.dialer.has_slow_dns() {
                    // It fails only if the runtime shuts down.
                    let _ = warming.await;
                }
                self.install_first(fetched);
                return Ok(());
            }
            Err(error) if views::is_awaited(&error) => error.with_reason(Reason::Unreachable),
            Err(error) if error.kind() == ErrorKind::Unavailable => unreachable(error.message()),
            Err(error) => error,
        };
        let mut failure = self.bootstrap.failure();
        let count = failure.as_ref().map_or(0, |last| last.count);
        let whole_ms = (PAUSE_MS << count.min(8)).min(PAUSE_MS_MAX);
        let pause_ms = whole_ms / 2 + self.jitter(NodeId(0)) % (whole_ms / 2);
        *failure = Some(Failure {
            error: error.clone(),
            count: count.saturating_add(1),
            retry_ms: self.clock.mono_ms() + pause_ms,
        });
        Err(error)
    }

    /// Repeats attempts until one succeeds or `limit` has passed. Dropping the future stops them.
    ///
    /// # Errors
    /// The last attempt's. An error that is not retryable is returned at once.
    pub(crate) async fn connect_within(self: &Arc<Self>, limit: Duration) -> Result<()> {
        let attempts = async {
            while self.connect_once().await.is_err() {
                self.pause().await?;
            }
            Ok(())
        };
        let connected = tokio::time::timeout(limit, attempts).await;
        connected.unwrap_or_else(|_| Err(self.timed_out()))
    }

    /// Connects a lazy client for a call with this deadline. Concurrent calls share one attempt,
    /// which outlives its caller, because it may take longer than any call has.
    ///
    /// # Errors
    /// As [`Shared::connect_within`], and `Closed`.
    pub(crate) async fn connect_by(self: &Arc<Self>, deadline_ms: u64) -> Result<()> {
        if self.is_connected() {
            return Ok(());
        }
        self.expect_response(Endpoint::Seeds);
        let attempts = async {
            let mut turn = Arc::clone(&self.bootstrap.turn).lock_owned().await;
            while !self.is_connected() {
                self.pause().await?;
                let shared = Arc::clone(self);
                let attempt = self.runtime.spawn(async move {
                    // `pause` and `timed_out` report the failure.
                    let _ = shared.connect_once().await;
                    turn
                });
                turn = attempt.await.map_err(|_| self.lost("connecting"))?;
            }
            Ok(())
        };
        let connected = tokio::time::timeout_at(self.clock.instant(deadline_ms), attempts).await;
        connected.unwrap_or_else(|_| Err(self.timed_out()))
    }

    /// Checks that the client is open, and connects it within its default timeout if it is lazy.
    ///
    /// # Errors
    /// As [`Shared::connect_by`].
    pub(crate) async fn ready(self: &Arc<Self>) -> Result<()> {
        self.check_open()?;
        let timeout_ms = self.config.timeout.as_millis() as u64;
        self.connect_by(self.clock.mono_ms() + timeout_ms).await
    }

    /// The error for a caller whose deadline has passed.
    fn timed_out(&self) -> Error {
        if let Some(why) = self.dialer.advice() {
            return unreachable(&why);
        }
        let last = self.bootstrap.failure().clone().map(|last| last.error);
        last.unwrap_or_else(|| unreachable("no node responded before the timeout"))
    }

    /// Waits until the next attempt may start.
    ///
    /// # Errors
    /// The last attempt's, if it is recent and not retryable.
    async fn pause(&self) -> Result<()> {
        let last = self.bootstrap.failure().clone();
        if let Some(last) = last.filter(|last| self.clock.mono_ms() < last.retry_ms) {
            if !last.error.is_retryable() {
                return Err(last.error);
            }
            tokio::time::sleep_until(self.clock.instant(last.retry_ms)).await;
        }
        Ok(())
    }
}

fn unreachable(why: &str) -> Error {
    let advice = "check that its nodes are running, or correct the profile's `seeds`";
    let is_loopback = ["127.0.0.1:", "localhost:"]
        .iter()
        .any(|at| why.contains(at));
    let elsewhere = if is_loopback && !why.contains("address map") {
        "; if they run in another container, set an address map (ANNULET_ADDRESS_MAP)"
    } else {
        ""
    };
    let why = format!("the cluster cannot be reached: {why}: {advice}{elsewhere}");
    Error::new(ErrorKind::Unavailable, why).with_reason(Reason::Unreachable)
}

/// The pause after the first failed attempt. It doubles up to the maximum.
const PAUSE_MS: u64 = 50;
const PAUSE_MS_MAX: u64 = 500;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeds_in_the_clients_region_are_asked_first() {
        let mut view = View::clone(&annulet_coordinator::testing::view(1));
        view.members[2].region = "eu".into();
        let seeds: Vec<_> = view.members.iter().map(|m| m.address.clone()).collect();
        for random in 0..4 {
            let bootstrap = Bootstrap::new(&seeds, Some(view.clone()), "eu", random);
            assert_eq!(bootstrap.addresses[0], seeds[2]);
            assert!(!bootstrap.is_racing);
        }
        assert!(Bootstrap::new(&seeds, None, "eu", 0).is_racing);
        assert!(!Bootstrap::new(&seeds, None, "", 0).is_racing);
    }
}
