//! Certificates of other issuers, and the settings that give them roles.

use crate::support::{
    Authority, CLUSTER, Identity, Running, alone, eventually, get, now_ms, put, write_certificates,
};
use annulet_protocol::message::{Answer, RefusalKind};
use annulet_server::{Config, Server, ServerError};
use rcgen::{CertificateParams, DnType, ExtendedKeyUsagePurpose, date_time_ymd};

const HTTP1: &[u8] = b"http/1.1";
const NODE_ID: &str = "spiffe://example.net/ns/annulet/sa/node";
const SETTINGS: &str = r#"
    data = ""
    listen = "localhost:1"
    bootstrap = true
    ca = ""
    cert = ""
    key = ""

    [[identity]]
    uri = "spiffe://example.net/ns/annulet/sa/node"
    role = "peer"

    [[identity]]
    uri = "spiffe://example.net/ns/reports/sa/*"
    role = "scoped"
    read = ["default"]

    [[identity]]
    uri = "spiffe://example.net/ns/*/sa/*"
    role = "client"

    [[identity]]
    common_name = "*.example.net"
    organizational_unit = "operations"
    role = "admin"

    [[identity]]
    uri = "annulet://*/admin/listed"
    role = "admin"
"#;

fn subject(authority: &Authority, common_name: &str, unit: &str) -> Identity {
    let mut params = CertificateParams::default();
    let name = &mut params.distinguished_name;
    name.push(DnType::CommonName, common_name);
    name.push(DnType::OrganizationalUnitName, unit);
    authority.sign(&params)
}

/// A node that starts a cluster with a SPIFFE certificate.
fn config(directory: &std::path::Path, authority: &Authority) -> Config {
    let config = Config {
        cluster: None,
        bootstrap: true,
        cluster_id: Some(CLUSTER),
        identity: Config::parse(SETTINGS).unwrap().identity,
        ..alone(directory, authority)
    };
    write_certificates(directory, authority, &authority.issue_for(NODE_ID));
    config
}

#[tokio::test]
async fn the_first_matching_entry_gives_a_certificate_its_role() {
    let directory = tempfile::tempdir().unwrap();
    let authority = Authority::new();
    let server = Running::start(config(directory.path(), &authority)).await;
    let caller = async |identity| {
        server
            .caller(authority.client(Some(&identity), HTTP1))
            .await
    };
    let spiffe = |path: &str| authority.issue_for(&format!("spiffe://example.net/{path}"));
    eventually(async || caller(spiffe("x")).await.get("/readyz").await.status == 200).await;
    // An empty body is invalid (400), once the role is accepted.
    for (identity, expected) in [
        (authority.issue_for(NODE_ID), [200, 200, 403, 400]),
        (spiffe("ns/reports/sa/daily"), [200, 403, 403, 403]),
        (spiffe("ns/shop/sa/web"), [200, 200, 403, 403]),
        (spiffe("ns/shop"), [403; 4]),
        (
            subject(&authority, "a.example.net", "operations"),
            [200, 200, 400, 403],
        ),
        (subject(&authority, "a.example.net", "sales"), [403; 4]),
        (authority.issue(CLUSTER, "admin"), [403; 4]),
        (
            authority.issue_for(&format!("annulet://{CLUSTER}/admin/listed")),
            [200, 200, 400, 403],
        ),
    ] {
        let mut caller = caller(identity).await;
        let view = caller.get("/v1/view").await.status;
        let status = caller.get("/v1/status").await.status;
        let buckets = caller.post("/v1/buckets", "").await.status;
        let heartbeat = caller.post("/v1/peer/hello", "").await.status;
        assert_eq!([view, status, buckets, heartbeat], expected);
    }
    let mut reports = caller(spiffe("ns/reports/sa/daily")).await;
    let answers = reports.operations(vec![put("k", "v"), get("k")]).await;
    let [Answer::Refused(refusal), Answer::Absent(_)] = &answers[..] else {
        panic!("{answers:?}");
    };
    assert_eq!(refusal.kind, RefusalKind::Forbidden);
    let refused = caller(spiffe("ns/shop")).await.get("/v1/view").await;
    let message = refused.failure().message;
    assert!(
        message.contains("spiffe://example.net/ns/shop"),
        "{message}"
    );
}

async fn refusal(config: Config) -> String {
    match Server::bind(config).await {
        Err(ServerError::Tls(why)) => why,
        other => panic!("{:?}", other.err()),
    }
}

#[tokio::test]
async fn a_node_with_a_foreign_certificate_needs_the_cluster_id_and_role_peer() {
    let directory = tempfile::tempdir().unwrap();
    let authority = Authority::new();
    let good = config(directory.path(), &authority);
    let mut without_id = good.clone();
    without_id.cluster_id = None;
    assert!(refusal(without_id).await.contains("set `cluster_id`"));
    let mut without_entry = good;
    without_entry.identity.remove(0);
    assert!(refusal(without_entry).await.contains("role `peer`"));
}

fn node_params() -> CertificateParams {
    let mut params = CertificateParams::new(["localhost".to_owned()]).unwrap();
    let uri = rcgen::SanType::URI(NODE_ID.try_into().unwrap());
    params.subject_alt_names.push(uri);
    params
}

#[tokio::test]
async fn a_node_certificate_must_be_valid_for_both_ends_of_a_connection() {
    use ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
    let directory = tempfile::tempdir().unwrap();
    let authority = Authority::new();
    for (usage, missing) in [(ClientAuth, "server auth"), (ServerAuth, "client auth")] {
        let config = config(directory.path(), &authority);
        let mut params = node_params();
        params.extended_key_usages = vec![usage];
        write_certificates(directory.path(), &authority, &authority.sign(&params));
        let why = refusal(config).await;
        assert!(why.contains(missing), "{why}");
    }
}

#[tokio::test]
async fn the_metrics_show_the_version_and_when_the_certificate_in_use_expires() {
    let directory = tempfile::tempdir().unwrap();
    let authority = Authority::new();
    let mut config = config(directory.path(), &authority);
    config.limits.certificates_ms = 10;
    let server = Running::start(config).await;
    let expires_s = now_ms() / 1_000 + 86_400;
    let mut params = node_params();
    params.not_after = date_time_ymd(1970, 1, 1) + std::time::Duration::from_secs(expires_s);
    write_certificates(directory.path(), &authority, &authority.sign(&params));
    let identity = authority.issue_for("spiffe://example.net/ns/metrics/sa/prometheus");
    let mut caller = server
        .caller(authority.client(Some(&identity), HTTP1))
        .await;
    let expiry = "annulet_certificate_expiry_timestamp_seconds";
    let expected = [
        format!(
            "annulet_build_info{{version=\"{}\"}} 1",
            env!("CARGO_PKG_VERSION")
        ),
        format!("{expiry}{{certificate=\"node\"}} {expires_s}"),
        // rcgen's default: the start of the year 4096.
        format!("{expiry}{{certificate=\"ca\"}} 67090118400"),
    ];
    eventually(async || {
        let text = String::from_utf8(caller.get("/metrics").await.body.into()).unwrap();
        expected
            .iter()
            .all(|one| text.lines().any(|line| line == one))
    })
    .await;
}
