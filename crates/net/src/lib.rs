//! Connects to `host:port` for Annulet's clients and nodes, also while DNS is slow or down.
//!
//! Every connection starts a lookup, unless one is running. A lookup outlives its caller, and the
//! name's last good addresses serve until it has an answer. Such an address may lead to another
//! node by now, so callers must check who responds.
//!
//! This crate is internal to Annulet, and has no stable API.
#![expect(
    clippy::disallowed_methods,
    reason = "this crate opens sockets and times lookups"
)]

mod names;
mod tls;

pub use tls::tls_provider;

use futures_util::stream::{self, FuturesUnordered, StreamExt};
use names::{Name, Names};
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// The longest wait for a name that has no address yet. The system's resolver takes 5 seconds for
/// each name server that is down, and repeats that for each search domain.
pub const LOOKUP_MAX: Duration = Duration::from_secs(30);
/// The most names that [`Resolver::warm`] looks up.
pub const WARMED_MAX: usize = 256;

/// The known addresses of host names. Clones share them.
#[derive(Clone)]
pub struct Resolver(Arc<Names>);

impl Default for Resolver {
    fn default() -> Self {
        Self::with_lookup(|address| Ok(address.to_socket_addrs()?.collect()))
    }
}

impl Resolver {
    /// A resolver that calls `lookup` in place of the system's, on threads of its own.
    pub fn with_lookup(
        lookup: impl Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync + 'static,
    ) -> Self {
        Self(Arc::new(Names::new(Box::new(lookup))))
    }

    /// Connects to whichever address of `host:port` responds. The first may be a black hole: some
    /// networks offer IPv6 but drop its traffic, and one of several machines may be down.
    ///
    /// # Errors
    /// If the name has no address, or none accepts the connection.
    pub async fn connect(&self, address: &str) -> io::Result<TcpStream> {
        if let Ok(literal) = address.parse::<SocketAddr>() {
            return TcpStream::connect(literal).await;
        }
        let mut name = self.0.look_up(address);
        if name.borrow().addresses.is_empty() {
            first_answer(address, &mut name).await?;
        } else if !name.borrow().is_troubled() {
            let _ = timeout(FRESH_WAIT, settled(&mut name)).await;
        }
        loop {
            let known = name.borrow().addresses.clone();
            let is_other = |name: &Name| name.addresses.iter().any(|one| !known.contains(one));
            let error = tokio::select! {
                connected = first_of(known.iter().map(TcpStream::connect)) => match connected {
                    Ok(stream) => return Ok(stream),
                    Err(error) => error,
                },
                true = async { name.wait_for(is_other).await.is_ok() } => continue,
            };
            if name.borrow().awaits_news() {
                let _ = timeout(LOOKUP_MAX, settled(&mut name)).await;
            }
            let name = name.borrow();
            if !is_other(&name) {
                return Err(match name.trouble(address) {
                    Some(why) => io::Error::new(error.kind(), format!("{error}; {why}")),
                    None => error,
                });
            }
        }
    }

    /// Waits until `host:port` has an address. Call it first to keep a slow lookup out of the
    /// timeout of [`Resolver::connect`].
    ///
    /// # Errors
    /// If the lookup fails, or takes longer than [`LOOKUP_MAX`].
    pub async fn resolve(&self, address: &str) -> io::Result<()> {
        if self.is_resolved(address) {
            return Ok(());
        }
        first_answer(address, &mut self.0.look_up(address)).await
    }

    /// Whether `host:port` has an address, however old.
    pub fn is_resolved(&self, address: &str) -> bool {
        let has_address = |name: Name| !name.addresses.is_empty();
        address.parse::<SocketAddr>().is_ok() || self.0.find(address).is_some_and(has_address)
    }

    /// The next address of a seed's name to try on its own, which is then added to `tried`.
    /// [`Resolver::connect`] stops at the first address that accepts the connection, and the kernel
    /// of a node that hangs still does.
    pub fn next_alternative<'a>(
        &self,
        seeds: impl IntoIterator<Item = &'a str>,
        tried: &mut Vec<SocketAddr>,
    ) -> Option<(usize, SocketAddr)> {
        let untried = |(index, seed)| {
            let mut others = self.0.find(seed)?.addresses.into_iter().skip(1);
            Some((index, others.find(|address| !tried.contains(address))?))
        };
        let next = seeds.into_iter().enumerate().find_map(untried);
        let next = next.filter(|_| tried.len() < ALTERNATIVES_MAX);
        tried.extend(next.map(|(_, address)| address));
        next
    }

    /// Looks up those of the first [`WARMED_MAX`] addresses that were never looked up, so that they
    /// can be reached if DNS fails later. It also waits for the first lookups that are running.
    pub async fn warm(&self, addresses: impl IntoIterator<Item = String>) {
        let is_new = |address: &String| self.0.find(address).is_none_or(|name| name.is_new());
        let addresses = addresses.into_iter().take(WARMED_MAX);
        let new: Vec<_> = addresses.filter(is_new).collect();
        let resolve = |address: String| async move {
            // A connection reports the failure, if one is ever needed.
            let _ = self.resolve(&address).await;
        };
        let lookups = stream::iter(new).map(resolve);
        lookups.buffer_unordered(WARMED_AT_ONCE).count().await;
    }

    /// Whether the host refuses connections, at each of its present addresses that this machine
    /// can use. A failure to connect reports only one address, and a node may listen at another.
    pub async fn is_refused(&self, address: &str) -> bool {
        use io::ErrorKind::{AddrNotAvailable, ConnectionRefused, NetworkUnreachable};
        let addresses = match address.parse() {
            Ok(literal) => vec![literal],
            Err(_) => match settled(&mut self.0.look_up(address)).await {
                name if name.error.is_some() => return false,
                name => name.addresses,
            },
        };
        let mut attempts: FuturesUnordered<_> = addresses.iter().map(TcpStream::connect).collect();
        let mut is_refused = false;
        while let Some(attempt) = attempts.next().await {
            match attempt.map_err(|error| error.kind()) {
                Err(ConnectionRefused) => is_refused = true,
                Err(AddrNotAvailable | NetworkUnreachable) => {}
                Ok(_) | Err(_) => return false,
            }
        }
        is_refused
    }

    /// Describes the lookup of `host:port`, if it is slow or has failed.
    pub fn trouble(&self, address: &str) -> Option<String> {
        self.0.find(address)?.trouble(address)
    }

    /// Describes a slow lookup for which a connection may be waiting.
    pub fn awaited(&self) -> Option<String> {
        self.0.awaited()
    }

    /// Whether any lookup has been slow.
    pub fn has_been_slow(&self) -> bool {
        self.0.has_been_slow()
    }
}

impl std::fmt::Debug for Resolver {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Resolver").finish_non_exhaustive()
    }
}

/// The name once no lookup is running.
async fn settled(name: &mut watch::Receiver<Name>) -> Name {
    // The lookup's thread holds the sender until it has answered.
    let _ = name.wait_for(|name| name.asked.is_none()).await;
    name.borrow().clone()
}

async fn first_answer(address: &str, name: &mut watch::Receiver<Name>) -> io::Result<()> {
    let _ = timeout(LOOKUP_MAX, settled(name)).await;
    let name = name.borrow();
    if name.addresses.is_empty() {
        let why = name.trouble(address).unwrap_or_default();
        return Err(io::Error::new(io::ErrorKind::NotFound, why));
    }
    Ok(())
}

/// Returns the first successful attempt. The next attempt starts when one fails, or after
/// [`NEXT_ADDRESS_AFTER`].
async fn first_of<T, F>(mut attempts: impl Iterator<Item = F>) -> io::Result<T>
where
    F: Future<Output = io::Result<T>>,
{
    let mut last = io::Error::new(io::ErrorKind::NotFound, "the host name has no address");
    let mut begun = FuturesUnordered::new();
    loop {
        let next = attempts.next();
        let waits = next.is_some();
        begun.extend(next);
        if begun.is_empty() {
            return Err(last);
        }
        tokio::select! {
            Some(done) = begun.next() => match done {
                Ok(done) => return Ok(done),
                Err(error) => last = error,
            },
            () = sleep(NEXT_ADDRESS_AFTER), if waits => {}
        }
    }
}

/// The delay before the next address of a host name is tried in parallel.
const NEXT_ADDRESS_AFTER: Duration = Duration::from_millis(250);
/// The most further addresses of seeds that one search for a view tries.
const ALTERNATIVES_MAX: usize = 16;
/// How long a connection waits for a fresh answer before it tries the last one.
const FRESH_WAIT: Duration = Duration::from_millis(200);
/// The most lookups that [`Resolver::warm`] runs at a time.
const WARMED_AT_ONCE: usize = 64;

#[cfg(test)]
mod tests;
