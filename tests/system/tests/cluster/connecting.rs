//! Clients in deployments: started before their nodes, behind tunnels, and with certificates
//! that are renewed while they run.

use annulet::{BucketOptions, ConnectOptions, ErrorKind, Level, Mode, Outcome, ScanOptions};
use annulet_tests::cluster::calls::{until, write_at};
use annulet_tests::cluster::relay::{Passage, Relay};
use annulet_tests::cluster::{CLUSTER, Cluster, Options, TIMEOUT, annulet, binary, frames, wire};
use rcgen::{CertificateParams, Issuer, KeyPair, SanType};
use std::process::Command;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

fn lazy(options: ConnectOptions) -> ConnectOptions {
    ConnectOptions {
        lazy: true,
        timeout: Some(TIMEOUT),
        ..options
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_started_before_the_cluster_work_once_it_is_up() {
    let mut cluster = Cluster::prepared(Options::servers(1));
    let options = ConnectOptions::from(cluster.admin_profile());
    let once = options.connect().await.unwrap_err();
    assert_eq!(once.kind(), ErrorKind::Unavailable, "{once}");
    let hasty = ConnectOptions {
        timeout: Some(Duration::from_millis(100)),
        ..lazy(options.clone())
    };
    let hasty = hasty.connect().await.unwrap().bucket("single");
    let early = hasty.put("k", "v").await.unwrap_err();
    let expected = (ErrorKind::Unavailable, Some(Outcome::NotApplied));
    assert_eq!((early.kind(), early.outcome()), expected, "{early}");
    let invalid = hasty.get("").await.unwrap_err();
    assert_eq!(invalid.kind(), ErrorKind::InvalidInput, "{invalid}");

    let waiting = lazy(options.clone()).connect().await.unwrap();
    let waiting = waiting.bucket("single");
    let patient = ConnectOptions {
        connect_timeout: Some(TIMEOUT),
        ..options
    };
    let (got, connected, ()) =
        tokio::join!(waiting.get("k"), patient.connect(), cluster.start_all());
    assert_eq!(got, Ok(None));
    assert_eq!(connected.unwrap().view().members.len(), 1);
    until("the client with the short timeout works", async || {
        hasty.put("k", "v").await.is_ok()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_call_may_be_the_first_of_a_lazy_client() {
    let cluster = Cluster::start(1).await;
    let options = lazy(cluster.admin_profile().into());
    let fresh = async || options.connect().await.unwrap();
    assert!(fresh().await.view().members.is_empty());
    let session = fresh().await.session();
    session.bucket("single").put("k", "v").await.unwrap();
    let token = session.to_bytes().await.unwrap();
    let resumed = fresh().await.session_from(&token).unwrap();
    assert!(resumed.bucket("single").exists("k").await.unwrap());
    let empty = fresh().await.session().to_bytes().await.unwrap();
    assert!(cluster.client().await.session_from(&empty).is_ok());
    let scan = fresh().await.bucket("single").scan(ScanOptions::default());
    let page = scan.unwrap().next_page().await.unwrap().unwrap();
    assert_eq!(page.entries.len(), 1);
    let keys = ["k", "other"].map(Into::into);
    let got = fresh().await.bucket("single").multi_get(keys).await;
    assert!(matches!(got[..], [Ok(Some(_)), Ok(None)]), "{got:?}");
    assert_eq!(fresh().await.members().await.len(), 1);
    assert_eq!(fresh().await.buckets().await.unwrap().len(), 4);
    let lww = BucketOptions::new(Mode::Lww);
    fresh().await.create_bucket("new", &lww).await.unwrap();
    fresh().await.delete_bucket("new").await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn error_behind_a_tunnel_suggests_the_address_map_which_fixes_it() {
    let options = Options {
        relays: true,
        ..Options::servers(1)
    };
    let cluster = Cluster::start_with(options).await;
    let config = std::fs::read_to_string(cluster.directory().join("server-0.toml")).unwrap();
    let config: toml::Table = config.parse().unwrap();
    let tunnel = Relay::to(config["listen"].as_str().unwrap());
    let tunnelled = ConnectOptions {
        seeds: Some(vec![tunnel.address().to_string()]),
        timeout: Some(Duration::from_millis(300)),
        ..cluster.profile().into()
    };
    for passage in [Passage::Refused, Passage::Cut] {
        cluster.relay(0).set(passage);
        let client = tunnelled.connect().await.unwrap();
        let error = client.bucket("single").put("k", "v").await.unwrap_err();
        let answered = format!("the seed {} answered", tunnel.address());
        for expected in [&answered, &cluster.address(0), "address_map"] {
            assert!(error.message().contains(expected), "{error}");
        }
    }
    // The node's certificate does not name this host.
    let dial = format!("localhost:{}", tunnel.address().port());
    let mapped = ConnectOptions {
        seeds: Some(vec![dial.clone()]),
        address_map: Some(vec![(cluster.address(0), dial)]),
        ..cluster.profile().into()
    };
    let client = mapped.connect().await.unwrap();
    client.bucket("single").put("k", "v").await.unwrap();
    assert_eq!(client.members().await[0].state, "up");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cli_connects_from_environment_variables_alone() {
    let cluster = Cluster::start(1).await;
    let profile = cluster.profile();
    let empty = tempfile::tempdir().unwrap();
    let url = format!("annulet://{}/single", cluster.address(0));
    let put = Command::new(binary())
        .args(["put", "k", "v"])
        .current_dir(empty.path())
        .env_clear()
        .env("ANNULET_URL", url)
        .env("ANNULET_CA", &profile.ca)
        .env("ANNULET_CERT", &profile.cert)
        .env(
            "ANNULET_KEY",
            std::fs::read_to_string(&profile.key).unwrap(),
        )
        .output()
        .unwrap();
    assert!(put.status.success(), "{put:?}");
    let bucket = cluster.client().await.bucket("single");
    assert!(bucket.exists("k").await.unwrap());
    assert_eq!(std::fs::read_dir(empty.path()).unwrap().count(), 0);
}

/// Replaces the test client's certificate with one that expires in three seconds.
#[expect(
    clippy::disallowed_methods,
    reason = "real nodes check the expiry against their clocks"
)]
fn shorten_certificate(cluster: &Cluster) {
    let profile = cluster.profile();
    let read = |path: &std::path::Path| std::fs::read_to_string(path).unwrap();
    let ca_key = KeyPair::from_pem(&read(&profile.ca.with_extension("key"))).unwrap();
    let issuer = Issuer::from_ca_cert_pem(&read(&profile.ca), ca_key).unwrap();
    let mut params = CertificateParams::default();
    let name = format!("annulet://{CLUSTER}/client/tester");
    params.subject_alt_names = vec![SanType::URI(name.try_into().unwrap())];
    params.not_after = (std::time::SystemTime::now() + Duration::from_secs(3)).into();
    let key = KeyPair::generate().unwrap();
    std::fs::write(profile.cert, params.signed_by(&key, &issuer).unwrap().pem()).unwrap();
    std::fs::write(profile.key, key.serialize_pem()).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_tier_a_renewed_certificate_is_used_without_a_restart_or_a_failed_call() {
    let cluster = Cluster::start(3).await;
    shorten_certificate(&cluster);
    let profile = cluster.profile();
    let text = |path| Some(std::fs::read_to_string(path).unwrap().into());
    let fixed = ConnectOptions {
        cert: text(&profile.cert),
        key: text(&profile.key),
        ..profile.clone().into()
    };
    let fixed = fixed.connect().await.unwrap().bucket("default");
    let renewed = cluster.client().await.bucket("default");
    renewed.put("k", "v").await.unwrap();
    let certs = cluster.directory().join("certs");
    annulet(&[
        "cert",
        "client",
        "tester",
        "--force",
        "--dir",
        certs.to_str().unwrap(),
    ]);
    until("the old certificate has expired", async || {
        renewed.get("k").await.unwrap();
        let refused = fixed.get("k").await;
        refused.is_err_and(|error| error.kind() == ErrorKind::Unauthorized)
    })
    .await;
    renewed
        .put_with("k", "w", &write_at(Level::All))
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn burst_of_cancelled_requests_does_not_close_the_connection() {
    let cluster = Cluster::start(1).await;
    let mut tls = (*wire::tls(&cluster, Some("tester"))).clone();
    tls.alpn_protocols = vec![b"h2".to_vec()];
    let mut stream = wire::connect(&cluster.address(0), &tls.into())
        .await
        .unwrap();
    // After a pause, a node receives cancelled requests in a burst like this.
    let mut requests = frames::preface();
    for id in (1..400).step_by(2) {
        requests.extend(frames::headers(id, &frames::get("/healthz"), true));
        requests.extend(frames::reset(id));
    }
    requests.extend(frames::headers(401, &frames::get("/healthz"), true));
    stream.write_all(&requests).await.unwrap();
    stream.flush().await.unwrap();
    let headers = 1;
    let go_away = 7;
    let mut head = [0; 9];
    while head[3] != headers || head[5..] != 401u32.to_be_bytes() {
        stream.read_exact(&mut head).await.unwrap();
        assert_ne!(head[3], go_away);
        let length = u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize;
        stream.read_exact(&mut vec![0; length]).await.unwrap();
    }
}
