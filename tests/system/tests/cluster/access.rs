//! Roles, scopes and revocation on real node processes.

/// Runs each function against nodes with frames, and against nodes without. The first argument
/// names the second test, and so selects its tier.
macro_rules! on_both_transports {
    (http: $($name:ident,)*) => {
        $(on_both_transports!($name, http);)*
    };
    (long_tier_http: $($name:ident,)*) => {
        $(on_both_transports!($name, #[ignore = "long tier"] long_tier_http);)*
    };
    ($name:ident, $(#[$attribute:meta])? $http:ident) => {
        mod $name {
            #[tokio::test(flavor = "multi_thread")]
            async fn frames() {
                super::$name(true).await;
            }

            #[tokio::test(flavor = "multi_thread")]
            $(#[$attribute])?
            async fn $http() {
                super::$name(false).await;
            }
        }
    };
}

mod matrix;
mod read_only;

use annulet::{Client, ErrorKind, Outcome, Profile};
use annulet_protocol::codec;
use annulet_protocol::frame::Kind;
use annulet_protocol::message::{Operation, Reply, Request};
use annulet_tests::cluster::calls::until;
use annulet_tests::cluster::upgraded::Upgraded;
use annulet_tests::cluster::{CLUSTER, Cluster, Options, TIMEOUT, annulet, wire};
use tokio::io::AsyncReadExt;

const SIBLINGS: &str = "[[bucket]]\nnumber = 7\nname = \"carts\"\nmode = \"siblings\"\n";

/// A cluster in which nothing but a read repairs a replica.
async fn start(frames: bool) -> Cluster {
    let options = Options {
        limits: "repair_ms = 3600000".into(),
        settings: format!("frames = {frames}"),
        ..Options::servers(3)
    };
    let mut cluster = Cluster::prepared(options);
    cluster.write_cluster_file(1, SIBLINGS);
    cluster.start_all().await;
    let declined = Upgraded::open(&cluster, 0, Some("tester")).await.err();
    assert_eq!(declined, (!frames).then_some(404));
    // The next anti-entropy pass is an hour after this one.
    as_admin(&cluster, &["cluster", "repair", "--wait"]);
    cluster
}

fn as_admin(cluster: &Cluster, command: &[&str]) {
    let admin = cluster.directory().join("admin.toml");
    cluster.admin_profile().save(&admin).unwrap();
    annulet(&[&["--profile", admin.to_str().unwrap()], command].concat());
}

/// Issues the certificate `name` with these arguments of `annulet cert`.
pub(crate) fn issue(cluster: &Cluster, name: &str, arguments: &str) {
    let certs = cluster.directory().join("certs");
    let rest = [name, "--dir", certs.to_str().unwrap()];
    let command = ["cert"].into_iter().chain(arguments.split(' ')).chain(rest);
    annulet(&command.collect::<Vec<_>>());
}

fn profile(cluster: &Cluster, name: &str) -> Profile {
    let certs = cluster.directory().join("certs");
    Profile {
        cert: certs.join(format!("{name}.pem")),
        key: certs.join(format!("{name}.key")),
        timeout_ms: Some(20_000),
        ..cluster.profile()
    }
}

async fn client(cluster: &Cluster, name: &str, arguments: &str) -> Client {
    issue(cluster, name, arguments);
    Client::connect(profile(cluster, name)).await.unwrap()
}

fn revoke(cluster: &Cluster, name: &str) {
    let file = cluster.directory().join(format!("certs/{name}.pem"));
    as_admin(cluster, &["cert", "revoke", file.to_str().unwrap()]);
}

/// The status and body of one request, made with the certificate `name`. It is sent as a frame if
/// one can carry it and the node grants the upgrade.
async fn call(
    at: (&Cluster, usize),
    name: Option<&str>,
    method: &str,
    path: &str,
    body: &[u8],
) -> (u16, Vec<u8>) {
    let (cluster, node) = at;
    let frame = match (method, path) {
        ("GET", _) => Some((Kind::Get, path.as_bytes())),
        ("POST", "/v1/ops") => Some((Kind::Ops, body)),
        _ => None,
    };
    if let Some((kind, payload)) = frame
        && let Ok(mut connection) = Upgraded::open(cluster, node, name).await
        && let Some(reply) = connection.try_call(kind, 1, payload).await
    {
        return reply;
    }
    let request = wire::http(method, path, codec::CONTENT_TYPE, body.len(), body);
    let answer = wire::ask(cluster, node, name, &request).await;
    let head = answer.windows(4).position(|bytes| bytes == b"\r\n\r\n");
    let status = std::str::from_utf8(&answer[9..12]).unwrap().parse();
    (status.unwrap(), answer[head.unwrap() + 4..].to_vec())
}

/// Sends operations to one node. The error is the HTTP status.
async fn send(at: (&Cluster, usize), name: &str, operations: Vec<Operation>) -> Result<Reply, u16> {
    let request = Request {
        cluster: CLUSTER.parse().unwrap(),
        epoch: 1,
        budget_ms: 20_000,
        bulk: false,
        to: None,
        groups: true,
        operations,
    };
    match call(at, Some(name), "POST", "/v1/ops", &codec::encode(&request)).await {
        (200, body) => Ok(codec::decode_reply(&body).unwrap()),
        (status, _) => Err(status),
    }
}

async fn a_scoped_client_uses_its_buckets_and_no_others(frames: bool) {
    let cluster = start(frames).await;
    let replica = cluster.client().await;
    replica.bucket("async").put("k", "price").await.unwrap();
    let scope = "client --write default --write strong --read async";
    let shop = client(&cluster, "shop", scope).await;
    shop.bucket("default").put("k", "cart").await.unwrap();
    assert_eq!(shop.bucket("strong").increment("n", 2).await, Ok(2));
    let price = shop.bucket("async").get("k").await.unwrap().unwrap();
    assert_eq!(price.value, "price");
    for bucket in ["async", "single", "carts"] {
        let error = shop.bucket(bucket).put("k", "v").await.unwrap_err();
        let expected = (ErrorKind::Unauthorized, Some(Outcome::NotApplied));
        assert_eq!((error.kind(), error.outcome()), expected, "{error}");
        assert!(error.message().contains(bucket), "{error}");
    }
    let error = shop.bucket("single").get("k").await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unauthorized, "{error}");
    let price = replica.bucket("async").get("k").await.unwrap().unwrap();
    assert_eq!(price.value, "price");
}

async fn a_revoked_certificate_loses_its_connections_on_every_node(frames: bool) {
    let mut cluster = start(frames).await;
    let stolen = client(&cluster, "stolen", "client").await;
    stolen.bucket("default").put("k", "v").await.unwrap();
    let tls = wire::tls(&cluster, Some("stolen"));
    let mut open = Vec::new();
    for node in 0..2 {
        open.push(wire::connect(&cluster.address(node), &tls).await.unwrap());
    }
    let upgraded = Upgraded::open(&cluster, 0, Some("stolen")).await;
    assert_eq!(upgraded.is_ok(), frames);
    cluster.kill(2);
    revoke(&cluster, "stolen");
    if let Ok(mut upgraded) = upgraded {
        assert_eq!(upgraded.receive().await.unwrap().0.kind, Kind::Close);
        assert_eq!(upgraded.receive().await, None);
    }
    // An idle connection would otherwise stay open for 30 seconds.
    for mut stream in open {
        let _ = tokio::time::timeout(TIMEOUT / 2, stream.read(&mut [0]))
            .await
            .unwrap();
    }
    // One node learns of it late, and one reads it from its disk.
    cluster.restart(2).await;
    cluster.kill(0);
    cluster.restart(0).await;
    for node in 0..3 {
        let status = async |name| call((&cluster, node), Some(name), "GET", "/v1/view", b"").await;
        until("the node rejects the certificate", async || {
            status("stolen").await.0 == 403
        })
        .await;
        assert_eq!(status("tester").await.0, 200);
    }
    until("the client reports the revocation", async || {
        let error = stolen.bucket("default").get("k").await.unwrap_err();
        error.kind() == ErrorKind::Unauthorized && error.message().contains("was revoked")
    })
    .await;
    issue(&cluster, "stolen", "client --force");
    let renewed = Client::connect(profile(&cluster, "stolen")).await.unwrap();
    assert_eq!(renewed.bucket("default").exists("k").await, Ok(true));
}

on_both_transports!(
    http:
    a_scoped_client_uses_its_buckets_and_no_others,
    a_revoked_certificate_loses_its_connections_on_every_node,
);
