//! A TCP proxy for tests, which can delay, throttle, drop or refuse traffic.
//!
//! Each connection has one pipe per direction. A pipe reads bytes as they arrive, records when they
//! are due, and delivers them in order, so a delay does not reduce throughput. Its buffer is
//! bounded: when it is full, the sender blocks as it would on a saturated link.
#![expect(
    clippy::disallowed_methods,
    reason = "a relay opens sockets and measures delays; nothing else in these tests does both"
)]

mod pipe;

use pipe::{Road, Way};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, Semaphore, watch};
use tokio::task::{AbortHandle, JoinSet};

/// The limit on concurrent connections per relay. Further ones wait to be accepted. Each buffers at
/// most [`pipe::PIPE_BYTES_MAX`] per direction.
const CONNECTIONS_MAX: usize = 256;
/// The delay before retrying a failed accept.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);

/// Whether traffic passes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Passage {
    /// All traffic passes.
    #[default]
    Open,
    /// Traffic is silently dropped, as on a dead link. Connections stay open, and new ones wait.
    /// When the relay reopens, connections that lost bytes are reset, because those bytes are never
    /// retransmitted. The others continue.
    Cut,
    /// Connections are reset, new ones too.
    Refused,
}

/// The network conditions that a relay applies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Conditions {
    /// Whether traffic passes.
    pub passage: Passage,
    /// The delay towards the target.
    pub delay_there: Duration,
    /// The delay from the target.
    pub delay_back: Duration,
    /// The bandwidth per direction, shared by all connections. `None` means unlimited.
    pub bytes_per_second: Option<u64>,
}

/// A relay's traffic counters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Accepted connections, excluding those that were reset immediately.
    pub connections: u64,
    /// Bytes sent to the target, including lost ones.
    pub bytes_there: u64,
    /// Bytes sent by the target, including lost ones.
    pub bytes_back: u64,
    /// Bytes lost in either direction.
    pub bytes_lost: u64,
}

/// A relay in front of one target. It runs on the runtime that started it, until it is dropped.
#[derive(Debug)]
pub struct Relay {
    address: SocketAddr,
    link: Arc<Link>,
    task: AbortHandle,
}

/// The state that a relay's connections share.
#[derive(Debug)]
struct Link {
    target: String,
    conditions: watch::Sender<Conditions>,
    connections: AtomicU64,
    forget: Notify,
    there: Road,
    back: Road,
}

impl Relay {
    /// A relay at a free port of this machine.
    pub fn to(target: impl Into<String>) -> Self {
        Self::at("127.0.0.1:0", target)
    }

    /// A relay that listens at an address. Call it inside a runtime.
    pub fn at(address: &str, target: impl Into<String>) -> Self {
        let listener = std::net::TcpListener::bind(address).expect("an address of this machine");
        listener.set_nonblocking(true).expect("a socket");
        let listener = TcpListener::from_std(listener).expect("a runtime");
        let address = listener.local_addr().expect("bound");
        let link = Arc::new(Link {
            target: target.into(),
            conditions: watch::Sender::default(),
            connections: AtomicU64::new(0),
            forget: Notify::new(),
            there: Road::default(),
            back: Road::default(),
        });
        let task = tokio::spawn(accept(listener, Arc::clone(&link))).abort_handle();
        Self {
            address,
            link,
            task,
        }
    }

    /// The listening address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Changes the conditions, with immediate effect.
    pub fn change(&self, change: impl FnOnce(&mut Conditions)) {
        self.link.conditions.send_modify(change);
    }

    /// Opens, cuts or refuses.
    pub fn set(&self, passage: Passage) {
        self.change(|conditions| conditions.passage = passage);
    }

    /// Silences the open connections permanently, as a NAT that forgets them. New ones work.
    pub fn forget(&self) {
        self.link.forget.notify_waiters();
    }

    /// Sets the same delay in both directions.
    pub fn delay(&self, delay: Duration) {
        self.change(|conditions| {
            conditions.delay_there = delay;
            conditions.delay_back = delay;
        });
    }

    /// The traffic counters so far.
    pub fn counts(&self) -> Counts {
        let Link { there, back, .. } = &*self.link;
        Counts {
            connections: self.link.connections.load(Ordering::Relaxed),
            bytes_there: there.passed(),
            bytes_back: back.passed(),
            bytes_lost: there.lost() + back.lost(),
        }
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn accept(listener: TcpListener, link: Arc<Link>) {
    let room = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let mut connections = JoinSet::new();
    loop {
        let place = Arc::clone(&room).acquire_owned().await;
        let accepted = listener.accept().await;
        while connections.try_join_next().is_some() {}
        let Ok((client, _)) = accepted else {
            // File descriptors are exhausted until some connections close.
            tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            continue;
        };
        if link.conditions.borrow().passage == Passage::Refused {
            reset(client);
            continue;
        }
        link.connections.fetch_add(1, Ordering::Relaxed);
        let link = Arc::clone(&link);
        connections.spawn(async move {
            connection(client, &link).await;
            drop(place);
        });
    }
}

/// Serves one connection until it closes, is refused, or resumes after losing bytes.
async fn connection(mut client: TcpStream, link: &Link) {
    let mut conditions = link.conditions.subscribe();
    let torn = AtomicBool::new(false);
    let mut target = None;
    let ended = {
        let ends = conditions.wait_for(|now| match now.passage {
            Passage::Open => torn.load(Ordering::Relaxed),
            Passage::Cut => false,
            Passage::Refused => true,
        });
        tokio::select! {
            biased;
            () = link.forget.notified() => None,
            _ = ends => Some(false),
            carried = carry(&mut client, &mut target, link, &torn) => Some(carried.is_ok()),
        }
    };
    let Some(ended) = ended else {
        // Both sockets of a forgotten connection stay open.
        return std::future::pending().await;
    };
    if !ended {
        for end in [Some(client), target].into_iter().flatten() {
            reset(end);
        }
    }
}

/// Forwards bytes in both directions until both ends have shut down.
async fn carry(
    client: &mut TcpStream,
    target: &mut Option<TcpStream>,
    link: &Link,
    torn: &AtomicBool,
) -> std::io::Result<()> {
    let mut conditions = link.conditions.subscribe();
    // The relay itself holds the sender, so that waiting for it cannot fail.
    let _ = conditions.wait_for(|now| now.passage != Passage::Cut).await;
    let target = target.insert(TcpStream::connect(&link.target).await?);
    client.set_nodelay(true)?;
    target.set_nodelay(true)?;
    let (from_client, to_client) = client.split();
    let (from_target, to_target) = target.split();
    let conditions = &link.conditions;
    let there = Way {
        road: &link.there,
        conditions,
        torn,
        delay: |now| now.delay_there,
    };
    let back = Way {
        road: &link.back,
        delay: |now| now.delay_back,
        ..there
    };
    tokio::try_join!(
        there.carry(from_client, to_target),
        back.carry(from_target, to_client)
    )?;
    Ok(())
}

/// Resets a connection, so that the peer sees an error immediately.
fn reset(stream: TcpStream) {
    // A connection that is already closed needs no reset.
    let _ = stream.set_zero_linger();
}
