//! The log says who changed what, who was refused, and which handshakes failed.

use crate::access::issue;
use annulet::{BucketOptions, Mode};
use annulet_tests::cluster::calls::until;
use annulet_tests::cluster::{Cluster, connect_tcp, wire};
use tokio::io::AsyncWriteExt;

/// Waits for a line with all these parts.
async fn expect(cluster: &Cluster, parts: &[&str]) {
    let has_all = |line: &str| parts.iter().all(|part| line.contains(part));
    let is_logged = async || cluster.log(0).lines().any(has_all);
    until(&format!("{parts:?} is logged"), is_logged).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_change_and_refusal_is_logged_with_its_object_certificate_and_address() {
    let cluster = Cluster::start(1).await;
    let node = cluster.address(0);
    issue(&cluster, "former", "admin");
    let bucket = "bucket=\"invoices\"";
    for (command, expected) in [
        (
            "bucket create invoices --mode lww",
            ["bucket create", bucket],
        ),
        ("bucket set invoices --ttl 1h", ["3600000", bucket]),
        ("clear --bucket invoices", ["command=\"clear\"", bucket]),
        (
            "cluster repair --bucket invoices",
            ["cluster repair", bucket],
        ),
        ("bucket delete invoices --yes", ["bucket delete", bucket]),
        (
            &format!("node maintenance {node} on"),
            ["maintenance on", &node],
        ),
        (&format!("node capacity {node} 2"), ["capacity=2", &node]),
        (&format!("node compact {node}"), ["node compact", &node]),
        ("cert revoke certs/former.pem", ["cert revoke", "former"]),
    ] {
        cluster.run(command);
        let caller = ["certificate=\"boss\"", "from=127.0.0.1:"];
        expect(&cluster, &[expected, caller].concat()).await;
    }
    assert_ne!(cluster.cli(&format!("node leave {node}")).0, Some(0));
    expect(&cluster, &["node leave", &node, "outcome=\"failed\""]).await;

    let client = cluster.client().await;
    client.delete_bucket("strong").await.unwrap_err();
    let refused = ["bucket delete", "\"strong\"", "\"tester\"", "\"refused\""];
    expect(&cluster, &refused).await;
    let request = wire::http("GET", "/v1/view", "text/plain", 0, b"");
    wire::ask(&cluster, 0, Some("former"), &request).await;
    expect(&cluster, &["`former` was revoked", "from=127.0.0.1:"]).await;

    let forged = "a\n2027 INFO forged \u{1b}[2J\"";
    let options = BucketOptions::new(Mode::Lww);
    let _ = cluster.admin().await.create_bucket(forged, &options).await;
    expect(&cluster, &["bucket create", "a\\n2027 INFO forged"]).await;
    assert!(!cluster.log(0).contains("\u{1b}[2J"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tcp_health_check_is_no_failed_handshake() {
    let cluster = Cluster::start(1).await;
    let failed = async || wire::metric_of(&cluster, 0, "annulet_handshakes_failed_total").await;
    let before = failed().await;
    for _ in 0..5 {
        drop(connect_tcp(&cluster.address(0)).await);
    }
    let mut plain = connect_tcp(&cluster.address(0)).await;
    plain.write_all(b"GET / HTTP/1.1\r\n\r\n").await.unwrap();
    wire::say(plain, b"").await;
    expect(&cluster, &["TLS handshake failed", "from=127.0.0.1:"]).await;
    assert_eq!(failed().await, before + 1.0);
}
