//! Opens every connection of a client: it applies the address map, and presents the newest
//! credentials.

use super::connection::{Connection, Frames, Route};
use super::tls::Credentials;
use super::transport::{Opened, Transport};
use annulet_coordinator::{Result, SendFailure};
use annulet_net::{Resolver, WARMED_MAX};
use annulet_protocol::sync::Mutex;
use annulet_protocol::view::View;
use arc_swap::ArcSwap;
use rustls::ClientConfig;
use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

/// The address map and the current TLS configuration of a client.
pub(crate) struct Dialer {
    /// From an advertised address to the address to dial.
    address_map: HashMap<String, String>,
    /// Not shared between clients, because a forked process would wait for lookups that it lacks.
    resolver: Resolver,
    tls: ArcSwap<ClientConfig>,
    /// How often `tls` was replaced.
    renewals: AtomicU64,
    is_scoped: AtomicBool,
    /// What the files held last. Locked while they are read.
    credentials: Arc<tokio::sync::Mutex<Option<Credentials>>>,
    /// Present while a seed has answered and no advertised address has.
    only_seed: Mutex<Option<OnlySeed>>,
}

struct OnlySeed {
    advertised: Vec<String>,
    advice: String,
}

impl Dialer {
    /// # Errors
    /// `InvalidInput` if the credentials cannot be used.
    pub(crate) fn new(
        credentials: Credentials,
        address_map: Vec<(String, String)>,
    ) -> Result<Self> {
        let tls = credentials.config()?;
        Ok(Self {
            address_map: address_map.into_iter().collect(),
            is_scoped: credentials.is_scoped().into(),
            credentials: Arc::new(Some(credentials).into()),
            ..Self::with_tls(tls)
        })
    }

    /// A dialer without an address map, whose credentials never change.
    pub(crate) fn with_tls(tls: Arc<ClientConfig>) -> Self {
        Self {
            address_map: HashMap::new(),
            resolver: Resolver::default(),
            tls: ArcSwap::new(tls),
            renewals: AtomicU64::new(0),
            is_scoped: AtomicBool::new(false),
            credentials: Arc::default(),
            only_seed: Mutex::default(),
        }
    }

    /// Connects to the node that advertises `address`, within `limit` once its name is resolved.
    pub(crate) async fn open(
        &self,
        address: &str,
        frames: Frames,
        limit: Duration,
    ) -> std::result::Result<Connection, SendFailure> {
        self.open_at(address, None, frames, limit).await
    }

    /// Like [`Dialer::open`], but connects only to `at`, if given. The certificate must still name
    /// `address`.
    pub(super) async fn open_at(
        &self,
        address: &str,
        at: Option<SocketAddr>,
        frames: Frames,
        limit: Duration,
    ) -> std::result::Result<Connection, SendFailure> {
        let at = at.map(|at| at.to_string());
        let mut route = self.route(address);
        route.dial = at.as_deref().unwrap_or(route.dial);
        let open = Connection::open(route, self.tls.load_full(), frames);
        self.within(route, limit, open).await
    }

    /// See [`Resolver::next_alternative`].
    pub(super) fn next_alternative(
        &self,
        seeds: &[String],
        tried: &mut Vec<SocketAddr>,
    ) -> Option<(String, SocketAddr)> {
        let dialed = seeds.iter().map(|seed| self.route(seed).dial);
        let (index, at) = self.resolver.next_alternative(dialed, tried)?;
        Some((seeds[index].clone(), at))
    }

    /// Like [`Dialer::open`], but for operations. It first tries frames if `may_upgrade` is set.
    pub(super) async fn open_transport(
        &self,
        address: &str,
        may_upgrade: bool,
        limit: Duration,
    ) -> std::result::Result<Opened, SendFailure> {
        let route = self.route(address);
        let tls = self.tls.load_full();
        let mut lacks_frames = true;
        if may_upgrade {
            match self
                .within(route, limit, Transport::upgrade(route, tls))
                .await?
            {
                Ok(opened) => return Ok(opened),
                // HTTP/2 reports any other refusal to each request.
                Err(status) => lacks_frames = status == http::StatusCode::NOT_FOUND,
            }
        }
        let connection = self.open(address, Frames::Long, limit).await?;
        Ok(Opened {
            resumed: connection.resumed,
            lacks_frames,
            transport: Transport::Http(connection),
        })
    }

    /// Whether the host of the node that advertises `address` refuses connections.
    pub(crate) async fn is_refused_by(&self, address: &str) -> bool {
        self.resolver.is_refused(self.route(address).dial).await
    }

    /// Waits for the first lookup of the node that advertises `address`, which can take longer
    /// than any attempt to connect.
    pub(crate) async fn resolve(&self, address: &str) -> std::result::Result<(), SendFailure> {
        let route = self.route(address);
        let resolved = self.resolver.resolve(route.dial).await;
        resolved.map_err(|error| route.failure("connecting to", &error))
    }

    /// Whether a connection to that node can start without a lookup.
    pub(crate) fn is_resolved(&self, address: &str) -> bool {
        self.resolver.is_resolved(self.route(address).dial)
    }

    /// Looks up the nodes of a view before they are needed. The voters come first.
    pub(crate) fn warm(&self, view: &View) -> impl Future<Output = ()> + use<> {
        let voters = view.tip.keepers.iter().filter_map(|id| view.member(*id));
        let nodes = voters.chain(view.members.iter()).take(WARMED_MAX);
        let dial = |address| self.route(address).dial.to_owned();
        let addresses: Vec<_> = nodes.map(|node| dial(&node.address)).collect();
        let resolver = self.resolver.clone();
        async move { resolver.warm(addresses).await }
    }

    /// Whether a lookup has been slow, so that calls could not wait for one.
    pub(crate) fn has_slow_dns(&self) -> bool {
        self.resolver.has_been_slow()
    }

    fn route<'a>(&'a self, address: &'a str) -> Route<'a> {
        let dial = self
            .address_map
            .get(address)
            .map_or(address, String::as_str);
        Route {
            address,
            dial,
            resolver: &self.resolver,
        }
    }

    /// Limits the time of an attempt to connect, and adds advice to its failure.
    async fn within<T>(
        &self,
        route: Route<'_>,
        limit: Duration,
        open: impl Future<Output = std::result::Result<T, SendFailure>>,
    ) -> std::result::Result<T, SendFailure> {
        let timed_out = |_| {
            let limit_ms = limit.as_millis();
            let lookup = self.resolver.trouble(route.dial);
            let lookup = lookup.map(|why| format!("; {why}")).unwrap_or_default();
            let why = format!("connecting to {route} timed out after {limit_ms} ms{lookup}");
            Err(SendFailure::NotSent(why))
        };
        let opened = match self.resolve(route.address).await {
            Ok(()) => (tokio::time::timeout(limit, open).await).unwrap_or_else(timed_out),
            Err(failure) => Err(failure),
        };
        let address = route.address;
        let mut only_seed = self.only_seed.lock();
        let advertises = |only: &&OnlySeed| only.advertised.iter().any(|known| known == address);
        match (opened, only_seed.as_ref().filter(advertises)) {
            (Err(SendFailure::NotSent(why)), Some(only)) => {
                Err(SendFailure::NotSent(format!("{why}: {}", only.advice)))
            }
            (Ok(connection), Some(_)) => {
                *only_seed = None;
                Ok(connection)
            }
            (opened, _) => opened,
        }
    }

    /// The address by which a seed's certificate is checked. A seed that the map dials is the node
    /// that advertises the mapped address.
    pub(crate) fn advertised(&self, seed: String) -> String {
        if self.address_map.contains_key(&seed) {
            return seed;
        }
        let entries = self.address_map.iter().filter(|(_, dial)| **dial == seed);
        let advertised = entries.map(|(advertised, _)| advertised).min();
        advertised.cloned().unwrap_or(seed)
    }

    /// Records which address gave the client its first view.
    pub(crate) fn record_first_view(&self, seed: &str, view: &View) {
        let advertised: Vec<_> = view.members.iter().map(|m| m.address.clone()).collect();
        let Some(first) = advertised.first() else {
            return;
        };
        if advertised.iter().any(|address| address == seed) {
            return;
        }
        let advice = format!(
            "the seed {seed} answered, but no address that the nodes advertise did, such as \
             {first}: behind NAT, a tunnel or published container ports, set an address map \
             (`address_map` or ANNULET_ADDRESS_MAP), or correct the nodes' `advertise`"
        );
        *self.only_seed.lock() = Some(OnlySeed { advertised, advice });
    }

    /// The likely cause of a failed call, if a lookup is slow or only a seed has ever answered.
    pub(crate) fn advice(&self) -> Option<String> {
        let only_seed = || {
            self.only_seed
                .lock()
                .as_ref()
                .map(|only| only.advice.clone())
        };
        self.resolver.awaited().or_else(only_seed)
    }

    /// Whether its certificate is limited to some buckets.
    pub(crate) fn is_scoped(&self) -> bool {
        self.is_scoped.load(Ordering::Relaxed)
    }

    /// How often the credentials have changed. A connection from before a change is replaced,
    /// because nodes refuse its requests once its certificate expires.
    pub(crate) fn renewals(&self) -> u64 {
        self.renewals.load(Ordering::Acquire)
    }

    /// Reads the files again, and uses them if they have changed. Files that cannot be used, as in
    /// the middle of a renewal, leave the present credentials in place. `renewals` is the count
    /// that the caller knows: if it is out of date, the files have just been read.
    pub(crate) async fn reload(self: &Arc<Self>, renewals: u64) {
        // The thread holds the lock, so a disk that does not respond blocks only one thread.
        let mut last = Arc::clone(&self.credentials).lock_owned().await;
        if self.renewals() != renewals {
            return;
        }
        let dialer = Arc::clone(self);
        let read = tokio::task::spawn_blocking(move || {
            if let Some(Err(why)) = last.as_mut().map(|last| dialer.renew(last)) {
                tracing::warn!(%why, "cannot use the new certificates; keeping the old ones");
            }
        });
        // It fails only if the runtime shuts down.
        let _ = read.await;
    }

    fn renew(&self, last: &mut Credentials) -> Result<()> {
        let read = last.read_again()?;
        if read != *last {
            *last = read;
            self.tls.store(last.config()?);
            self.is_scoped.store(last.is_scoped(), Ordering::Relaxed);
            self.renewals.fetch_add(1, Ordering::Release);
            tracing::info!("loaded renewed certificates");
        }
        Ok(())
    }
}

impl std::fmt::Debug for Dialer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut fields = f.debug_struct("Dialer");
        fields.field("address_map", &self.address_map);
        fields.finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::IDENTITY;

    #[tokio::test]
    async fn files_are_used_once_they_have_changed_and_are_complete() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("all.pem");
        std::fs::write(&path, IDENTITY).unwrap();
        let pem = path.as_path().into();
        let credentials = Credentials::read(&pem, &pem, &pem).unwrap();
        let dialer = Arc::new(Dialer::new(credentials, Vec::new()).unwrap());
        let renewed = format!("{IDENTITY}\n");
        for (contents, renewals) in [(IDENTITY, 0), (&IDENTITY[..150], 0), (&renewed, 1)] {
            std::fs::write(&path, contents).unwrap();
            dialer.reload(0).await;
            assert_eq!(dialer.renewals(), renewals);
        }
    }
}
