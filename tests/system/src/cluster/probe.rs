//! A node and a well-behaved client, for tests that put the node under hostile load.

use super::machine::resident_bytes;
use super::{Cluster, Options, TIMEOUT, wire};
use annulet::Client;
use rustls::ClientConfig;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tokio_rustls::client::TlsStream;

/// A mebibyte.
pub const MIB: u64 = 1 << 20;

/// A node, and a client that sends requests continuously.
pub struct Probe {
    /// The single-node cluster.
    pub cluster: Cluster,
    pub client: Client,
    done: Arc<AtomicUsize>,
    stop: Arc<AtomicBool>,
    load: JoinHandle<()>,
    /// The node's resident memory before the hostile load.
    before: u64,
}

impl Probe {
    /// Starts the node and the client. `limits` holds lines of the node's `[limits]`.
    pub async fn begin(limits: &str) -> Self {
        let options = Options {
            limits: limits.into(),
            ..Options::servers(1)
        };
        let cluster = Cluster::start_with(options).await;
        let client = cluster.client().await;
        let done = Arc::default();
        let stop = Arc::default();
        let load = tokio::spawn(run_client(
            client.clone(),
            Arc::clone(&done),
            Arc::clone(&stop),
        ));
        let probe = Self {
            client,
            done,
            stop,
            load,
            before: 0,
            cluster,
        };
        probe.goes_on().await;
        let before = resident_bytes(probe.cluster.process(0));
        Self { before, ..probe }
    }

    pub fn address(&self) -> String {
        self.cluster.address(0)
    }

    /// TLS settings with the client's certificate if `known`, and otherwise without one.
    pub fn tls(&self, known: bool, alpn: &str) -> Arc<ClientConfig> {
        let tls = wire::tls(&self.cluster, known.then_some("tester"));
        let mut tls = (*tls).clone();
        tls.alpn_protocols = vec![alpn.into()];
        Arc::new(tls)
    }

    /// A TLS connection to the node.
    pub async fn connect(&self, known: bool, alpn: &str) -> TlsStream<TcpStream> {
        let connected = wire::connect(&self.address(), &self.tls(known, alpn)).await;
        connected.expect("the TLS handshake succeeds")
    }

    /// The value of one of the node's metrics.
    pub async fn metric(&self, name: &str) -> u64 {
        let tls = wire::tls(&self.cluster, Some("tester"));
        wire::metric(&self.address(), &tls, name).await as u64
    }

    /// The growth of the node's resident memory since the start.
    pub fn grown(&self) -> u64 {
        resident_bytes(self.cluster.process(0)).saturating_sub(self.before)
    }

    /// Waits until the client has completed more puts and gets.
    pub async fn goes_on(&self) {
        let target = self.done.load(Ordering::Relaxed) + 20;
        let waiting = async {
            while self.done.load(Ordering::Relaxed) < target && !self.load.is_finished() {
                sleep(Duration::from_millis(5)).await;
            }
        };
        let waited = timeout(TIMEOUT, waiting).await;
        waited.expect("the client makes progress in time");
    }

    /// Stops the client and the node.
    ///
    /// # Panics
    /// If the client saw an error, or the node's memory grew by `memory_max` or more.
    pub async fn end(self, memory_max: u64) {
        self.goes_on().await;
        let grown = self.grown();
        self.stop.store(true, Ordering::Relaxed);
        let load = timeout(TIMEOUT, self.load).await;
        let load = load.expect("the client finishes in time");
        load.expect("all client requests succeed");
        let statistics = self.client.statistics();
        eprintln!(
            "{} puts and gets meanwhile; the server took {} MiB; {} connections opened",
            self.done.load(Ordering::Relaxed),
            grown / MIB,
            statistics.connections
        );
        assert_eq!(statistics.errors, 0, "{statistics:?}");
        assert!(grown < memory_max, "{} MiB", grown / MIB);
    }
}

async fn run_client(client: Client, done: Arc<AtomicUsize>, stop: Arc<AtomicBool>) {
    let bucket = client.bucket("default");
    for number in 0.. {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        let key = format!("k{}", number % 100);
        let value = format!("value {number}");
        let put = bucket.put(&key, value.clone()).await;
        put.unwrap_or_else(|error| panic!("{key}: {error}"));
        let entry = bucket.get(&key).await;
        let entry = entry.unwrap_or_else(|error| panic!("{key}: {error}"));
        assert!(entry.is_some_and(|entry| entry.value == value), "{key}");
        done.fetch_add(1, Ordering::Relaxed);
        // Leave capacity for other clients.
        sleep(Duration::from_millis(2)).await;
    }
}
