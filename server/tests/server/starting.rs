//! Health checks, of a node that serves and of one that still waits for its peers.

use crate::support::{Authority, CLUSTER, Caller, Running, alone, connect, eventually, listener};
use annulet_protocol::message::FailureKind;
use annulet_server::{Config, Server};
use bytes::Bytes;
use rustls_pki_types::ServerName;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio_rustls::TlsConnector;

const FOUNDING: &str = "/v1/peer/founding";

async fn caller(authority: &Authority, at: SocketAddr, role: Option<&str>, alpn: &str) -> Caller {
    let identity = role.map(|role| authority.issue(CLUSTER, role));
    let client = Arc::new(authority.client(identity.as_ref(), alpn.as_bytes()));
    let name = ServerName::try_from("localhost").unwrap();
    let stream = TlsConnector::from(client)
        .connect(name, connect(at).await)
        .await
        .unwrap();
    match alpn {
        "h2" => Caller::http2(stream).await,
        _ => Caller::http1(stream).await,
    }
}

async fn check_health(authority: &Authority, at: SocketAddr, ready: u16) {
    for alpn in ["h2", "http/1.1"] {
        let mut caller = caller(authority, at, None, alpn).await;
        for (path, status) in [("/healthz", 200), ("/readyz", ready)] {
            let head = caller
                .send(caller.request("HEAD", path, Bytes::new()))
                .await
                .unwrap();
            let got = caller.get(path).await;
            assert_eq!((head.status, got.status), (status, status), "{alpn} {path}");
            assert_eq!(head.headers["content-length"], got.body.len().to_string());
            assert!(head.body.is_empty());
        }
    }
}

#[tokio::test]
async fn the_health_checks_answer_head() {
    let directory = tempfile::tempdir().unwrap();
    let authority = Authority::new();
    let server = Running::start(alone(directory.path(), &authority)).await;
    let mut caller = caller(&authority, server.address, None, "h2").await;
    eventually(async || caller.get("/readyz").await.status == 200).await;
    check_health(&authority, server.address, 200).await;
    assert_eq!(
        caller.post("/healthz", "").await.headers["allow"],
        "GET, HEAD"
    );
    server.stop().await.unwrap();
}

#[tokio::test]
async fn a_node_that_waits_for_its_peers_is_alive_and_answers_only_them() {
    let directory = tempfile::tempdir().unwrap();
    let authority = Authority::new();
    let own = listener();
    let silent = listener();
    let at = own.local_addr().unwrap();
    let peers =
        [&own, &silent].map(|one| format!("localhost:{}", one.local_addr().unwrap().port()));
    let config = Config {
        cluster: None,
        advertise: Some(peers[0].clone()),
        peers: peers.into(),
        ..alone(directory.path(), &authority)
    };
    let waiting = tokio::spawn(Server::with_listener(config, own));
    check_health(&authority, at, 503).await;
    for (role, status) in [(None, 401), (Some("client"), 403), (Some("admin"), 403)] {
        let mut caller = caller(&authority, at, role, "h2").await;
        assert_eq!(caller.get(FOUNDING).await.status, status);
        assert_eq!(
            caller.get("/v1/view").await.failure().kind,
            FailureKind::Unavailable
        );
        caller.post("/v1/peer/hello", "").await;
    }
    let mut peer = caller(&authority, at, Some("peer"), "h2").await;
    let says = async |peer: &mut Caller, text: &str| {
        String::from_utf8_lossy(&peer.get(FOUNDING).await.body).contains(text)
    };
    eventually(async || says(&mut peer, "is_sought = false").await).await;
    peer.post("/v1/peer/hello", "").await;
    assert!(says(&mut peer, "is_sought = true").await);
    for (role, status) in [(None, 401), (Some("client"), 403)] {
        let mut caller = caller(&authority, at, role, "h2").await;
        assert_eq!(caller.post("/v1/found", "").await.status, status);
    }
    assert!(says(&mut peer, "is_permitted = false").await);
    assert!(!waiting.is_finished());
}
