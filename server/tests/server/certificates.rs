//! Certificates: validation, rotation, and the identity of a resumed TLS session.

use crate::support::write_certificates;
use crate::support::{
    Authority, CLUSTER, Caller, Identity, Running, alone, eventually, get, value,
};
use annulet_protocol::ids::ClusterId;
use annulet_server::Config;
use rustls::HandshakeKind;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use std::sync::Arc;

const HTTP1: &[u8] = b"http/1.1";

fn watchful(config: Config) -> Config {
    let mut config = config;
    config.limits.certificates_ms = 10;
    config
}

fn der(identity: &Identity) -> CertificateDer<'static> {
    CertificateDer::from_pem_slice(identity.cert.as_bytes()).unwrap()
}

#[tokio::test]
async fn client_certificate_from_another_ca_is_rejected() {
    let directory = tempfile::tempdir().unwrap();
    let authority = Authority::new();
    let other = Authority::new();
    let server = Running::start(alone(directory.path(), &authority)).await;
    let forged = other.issue(CLUSTER, "admin");
    let client = Arc::new(authority.client(Some(&forged), HTTP1));
    // With TLS 1.3, the client's handshake finishes before the node has verified its certificate.
    let served = match server.tls(&client).await {
        Err(_) => false,
        Ok(stream) => {
            let mut caller = Caller::http1(stream).await;
            let request = caller.request("GET", "/healthz", Default::default());
            caller.send(request).await.is_ok()
        }
    };
    assert!(
        !served,
        "an untrusted certificate must fail even on public endpoints"
    );

    let client = Arc::new(other.client(None, HTTP1));
    assert!(
        server.tls(&client).await.is_err(),
        "a client with another CA trusted the node"
    );
}

#[tokio::test]
async fn resumed_tls_session_keeps_the_callers_role() {
    let directory = tempfile::tempdir().unwrap();
    let authority = Authority::new();
    let server = Running::start(alone(directory.path(), &authority)).await;
    let peer = authority.issue(CLUSTER, "peer");
    let client = Arc::new(authority.client(Some(&peer), HTTP1));
    for expected in [
        HandshakeKind::Full,
        HandshakeKind::Resumed,
        HandshakeKind::Resumed,
    ] {
        let stream = server.tls(&client).await.unwrap();
        assert_eq!(stream.get_ref().1.handshake_kind(), Some(expected));
        let mut caller = Caller::http1(stream).await;
        let got = caller.post("/v1/peer/hello", "x").await;
        assert_eq!(
            got.status, 400,
            "the peer must be authorized and only its body rejected"
        );
    }
}

#[tokio::test]
async fn certificates_are_replaced_while_serving() {
    let directory = tempfile::tempdir().unwrap();
    let authority = Authority::new();
    let next = Authority::new();
    let server = Running::start(watchful(alone(directory.path(), &authority))).await;
    let identity = authority.issue(CLUSTER, "client");
    let client = Arc::new(authority.client(Some(&identity), HTTP1));
    let mut old = server
        .caller(authority.client(Some(&identity), HTTP1))
        .await;
    assert_eq!(value(&old.operations(vec![get("a")]).await[0]), None);

    // Renew the certificate under the same CA.
    let renewed = authority.issue(CLUSTER, "peer");
    write_certificates(directory.path(), &authority, &renewed);
    let presented = async || {
        let fresh = Arc::new(authority.client(Some(&identity), HTTP1));
        let stream = server.tls(&fresh).await.unwrap();
        stream.get_ref().1.peer_certificates().unwrap()[0] == der(&renewed)
    };
    eventually(presented).await;
    assert_eq!(
        old.operations(vec![get("a")]).await.len(),
        1,
        "the existing connection must keep working"
    );

    // Rotate the CA: certificates from the old one are no longer valid.
    write_certificates(directory.path(), &next, &next.issue(CLUSTER, "peer"));
    eventually(async || server.tls(&client).await.is_err()).await;
    let identity = next.issue(CLUSTER, "client");
    let mut caller = server.caller(next.client(Some(&identity), HTTP1)).await;
    assert_eq!(value(&caller.operations(vec![get("a")]).await[0]), None);
}

/// This allows a CA rotation without downtime.
#[tokio::test]
async fn both_cas_in_one_file_are_trusted() {
    let directory = tempfile::tempdir().unwrap();
    let elsewhere = tempfile::tempdir().unwrap();
    let authority = Authority::new();
    let next = Authority::new();
    let config = alone(directory.path(), &authority);
    write_certificates(elsewhere.path(), &next, &next.issue(CLUSTER, "peer"));
    let read =
        |directory: &tempfile::TempDir| std::fs::read(directory.path().join("ca.pem")).unwrap();
    let both = [read(&directory), read(&elsewhere)].concat();
    std::fs::write(directory.path().join("ca.pem"), both).unwrap();

    let server = Running::start(config).await;
    for issuer in [&authority, &next] {
        let identity = issuer.issue(CLUSTER, "client");
        // The node's own certificate is still from the first CA.
        let mut caller = server
            .caller(authority.client(Some(&identity), HTTP1))
            .await;
        assert_eq!(value(&caller.operations(vec![get("a")]).await[0]), None);
    }
}

#[tokio::test]
async fn unusable_new_certificates_leave_the_old_ones_in_use() {
    let directory = tempfile::tempdir().unwrap();
    let authority = Authority::new();
    let server = Running::start(watchful(alone(directory.path(), &authority))).await;
    let identity = authority.issue(CLUSTER, "client");
    let mut caller = server
        .caller(authority.client(Some(&identity), HTTP1))
        .await;
    let mut errors = 0;
    let foreign = authority.issue(ClusterId([9; 16]), "peer");
    let half = Identity {
        key: authority.issue(CLUSTER, "peer").key,
        ..authority.issue(CLUSTER, "peer")
    };
    let elsewhere = authority.issue_at(&["kv-1"], &format!("annulet://{CLUSTER}/peer/test"));
    for unusable in [&foreign, &half, &elsewhere] {
        write_certificates(directory.path(), &authority, unusable);
        loop {
            let text = caller.get("/metrics").await.body;
            let text = String::from_utf8(text.to_vec()).unwrap();
            let counted = text
                .lines()
                .find_map(|line| line.strip_prefix("annulet_certificate_errors_total "))
                .map(|count| count.parse::<u32>().unwrap());
            if counted > Some(errors) {
                errors = counted.unwrap();
                break;
            }
            tokio::task::yield_now().await;
        }
        let client = Arc::new(authority.client(Some(&identity), HTTP1));
        assert!(server.tls(&client).await.is_ok());
    }
    std::fs::remove_file(directory.path().join("node.pem")).unwrap();
    let good = authority.issue(CLUSTER, "peer");
    write_certificates(directory.path(), &authority, &good);
    let presented = async || {
        let client = Arc::new(authority.client(Some(&identity), HTTP1));
        let stream = server.tls(&client).await.unwrap();
        stream.get_ref().1.peer_certificates().unwrap()[0] == der(&good)
    };
    eventually(presented).await;
}

#[tokio::test]
async fn node_certificate_from_another_ca_fails_startup() {
    let directory = tempfile::tempdir().unwrap();
    let authority = Authority::new();
    let config = alone(directory.path(), &authority);
    let stranger = Authority::new().issue(CLUSTER, "peer");
    write_certificates(directory.path(), &authority, &stranger);
    let refused = annulet_server::Server::bind(config).await;
    assert!(matches!(refused, Err(annulet_server::ServerError::Tls(_))));
}

#[tokio::test]
async fn node_certificate_for_another_host_fails_startup() {
    let directory = tempfile::tempdir().unwrap();
    let authority = Authority::new();
    let config = alone(directory.path(), &authority);
    let elsewhere = authority.issue_at(&["kv-1"], &format!("annulet://{CLUSTER}/peer/test"));
    write_certificates(directory.path(), &authority, &elsewhere);
    let refused = annulet_server::Server::bind(config).await;
    let why = refused.err().unwrap().to_string();
    assert!(why.contains("--host localhost"), "{why}");
}
