//! Test clients whose nodes accept connections but never respond.
#![expect(
    clippy::disallowed_methods,
    reason = "this opens the sockets of tests of the client"
)]

use crate::bucket::Bucket;
use crate::client::Client;
use crate::config::Config;
use crate::driver::bootstrap::Bootstrap;
use crate::driver::shared::{Parts, Shared};
use crate::net::dialer::Dialer;
use crate::system;
use annulet_coordinator::client::{Core, Home};
use annulet_coordinator::testing::{BUCKET, KEY};
use annulet_protocol::hash::KeyId;
use annulet_protocol::ids::{Incarnation, NodeId};
use annulet_protocol::time::Sample;
use annulet_protocol::view::{Member, View};
use rustls::{ClientConfig, RootCertStore};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::net::TcpListener;

/// A client and the unresponsive listener that stands in for its nodes.
pub(crate) struct Silent {
    pub(crate) client: Client,
    /// Never accepts, so connections wait unanswered in the kernel's backlog.
    _server: TcpListener,
}

impl Silent {
    /// A client with the view of one bucket `b`; see [`annulet_coordinator::testing`].
    pub(crate) async fn new() -> Self {
        Self::of(View::clone(&annulet_coordinator::testing::view(1))).await
    }

    /// A client with this view.
    pub(crate) async fn of(view: View) -> Self {
        Self::with(view, Config::default()).await
    }

    /// A client with this connection limit.
    pub(crate) async fn capped(connections_max: usize) -> Self {
        let config = Config {
            connections_max,
            ..Config::default()
        };
        Self::with(View::clone(&annulet_coordinator::testing::view(1)), config).await
    }

    async fn with(view: View, config: Config) -> Self {
        let (server, address) = listen().await;
        Self {
            client: client(view, &address, Vec::new(), config),
            _server: server,
        }
    }

    pub(crate) fn bucket(&self) -> Bucket {
        self.client.bucket("b")
    }

    /// The hash of the test key.
    pub(crate) fn key_id(&self) -> KeyId {
        self.client.view().key_id(BUCKET, KEY)
    }
}

/// A client whose nodes all refuse connections, and its seed's listener.
pub(crate) async fn gone() -> (Client, TcpListener) {
    let (client, servers, seed) = crowd().await;
    drop(servers);
    (client, seed)
}

/// A client of many unresponsive nodes at one address, their listener, and its seed's.
pub(crate) async fn crowd() -> (Client, TcpListener, TcpListener) {
    let (servers, address) = listen().await;
    let (seed, seeds) = listen().await;
    let mut view = View::clone(&annulet_coordinator::testing::view(1));
    let first = view.members[0].clone();
    let more = (5..=20).map(|id| Member {
        id: NodeId(id),
        ..first.clone()
    });
    view.members.extend(more);
    let client = client(view, &address, vec![seeds], Config::default());
    (client, servers, seed)
}

/// A client for which every node of the view is at `address`.
fn client(mut view: View, address: &str, seeds: Vec<String>, config: Config) -> Client {
    for member in &mut view.members {
        address.clone_into(&mut member.address);
    }
    let incarnation = Incarnation([7; 16]);
    let clock = system::Clock::start();
    let mut core = Core::new(incarnation, Arc::new(view), Home::default());
    let time_ms = clock.now().wall_ms;
    let took_ms = 1_000;
    core.clock
        .time
        .handle_first(Sample { time_ms, took_ms }, clock.now());
    Client::of(Shared::new(Parts {
        config,
        clock,
        dialer: dialer(),
        bootstrap: Bootstrap::default(),
        default_bucket: "b".into(),
        core,
        seeds,
        rediscovery: Default::default(),
        incarnation,
    }))
}

/// A listener that never responds, and its address.
pub(crate) async fn listen() -> (TcpListener, String) {
    let server = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = server.local_addr().expect("its address").to_string();
    (server, address)
}

/// Writes a profile with this seed to `directory`, and returns its path.
pub(crate) fn write_profile(directory: &Path, seed: &str) -> PathBuf {
    std::fs::write(directory.join("all.pem"), IDENTITY).expect("a file");
    let profile = directory.join("profile.toml");
    let files = "ca = 'all.pem'\ncert = 'all.pem'\nkey = 'all.pem'";
    std::fs::write(&profile, format!("seeds = ['{seed}']\n{files}")).expect("a file");
    profile
}

/// The published key of the first test vector of RFC 8032, and an unsigned certificate.
pub(crate) const IDENTITY: &str = "\
-----BEGIN PRIVATE KEY-----
MC4CAQAwBQYDK2VwBCIEIJ1hsZ3v/VpguoRK9JLsLMREScVpezJpGXA7rAMcrn9g
-----END PRIVATE KEY-----
-----BEGIN CERTIFICATE-----
MIGrMF+gAwIBAgIBATAFBgMrZXAwADAeFw0yMDAxMDEwMDAwMDBaFw00OTEyMzEy
MzU5NTlaMAAwKjAFBgMrZXADIQDXWpgBgrEKt9VL/tPJZAc6DuFy89qmIyWvAhpo
9wdRGjAFBgMrZXADQQAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA
AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA
-----END CERTIFICATE-----
";

pub(crate) fn dialer() -> Arc<Dialer> {
    let provider = Arc::new(annulet_net::tls_provider());
    let config = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .expect("TLS 1.3")
        .with_root_certificates(RootCertStore::empty())
        .with_no_client_auth();
    Arc::new(Dialer::with_tls(Arc::new(config)))
}
