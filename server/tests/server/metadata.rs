//! Tests of the metadata endpoints over HTTPS: their permissions and effects.

use crate::support::many::Many;
use crate::support::{
    Authority, CLUSTER, Caller, Identity, eventually, get, heartbeat, listener, request,
};
use annulet_protocol::bucket::Bucket;
use annulet_protocol::bucket_settings::{BucketSettings, ConfigureBucket};
use annulet_protocol::codec;
use annulet_protocol::ids::{ChangeId, ClusterId, EpochHash, NodeId};
use annulet_protocol::message::{
    Answer, FailureKind, Heartbeat, Operation, Read, RefusalKind, Request,
};
use annulet_protocol::metadata::{
    BucketCommand, BucketReply, BucketRequest, DeleteBucket, Deltas, EpochId, EpochRecord,
    MetadataQuestion, MetadataRequest, Offer,
};
use annulet_protocol::route::Message as _;
use annulet_protocol::view::View;
use annulet_server::ServerError;
use bytes::Bytes;
use rustls::ServerConfig;
use rustls::version::TLS13;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use std::sync::Arc;
use tokio::io::AsyncReadExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Mutex;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

/// Three nodes that have raised the feature level, in one epoch or two.
async fn three_nodes() -> Many {
    let mut cluster = Many::prepare(3, |config| config);
    cluster.start_all().await;
    cluster
}

fn asked(change: u8, command: BucketCommand) -> Vec<u8> {
    codec::encode(&BucketRequest {
        cluster: CLUSTER,
        change: ChangeId([change; 16]),
        command,
    })
}

fn create(change: u8, name: &str) -> Vec<u8> {
    asked(change, BucketCommand::Create(Bucket::new(0, name).into()))
}

async fn commit_change(admin: &mut Caller, body: Vec<u8>) -> BucketReply {
    let got = admin.post("/v1/buckets", body).await;
    assert_eq!(got.status, 200, "{:?}", got.failure());
    BucketReply::decode(&got.body).unwrap()
}

async fn refused(admin: &mut Caller, body: Vec<u8>) -> (u16, FailureKind) {
    let got = admin.post("/v1/buckets", body).await;
    (got.status, got.failure().kind)
}

async fn view(caller: &mut Caller) -> View {
    codec::decode_view(&caller.get("/v1/view").await.body).unwrap()
}

async fn deltas(caller: &mut Caller, after: EpochId) -> Deltas {
    let path = format!("/v1/chain?after={}&hash={}", after.number, after.hash);
    Deltas::decode(&caller.get(&path).await.body).unwrap()
}

#[tokio::test]
async fn bucket_change_is_idempotent_and_reaches_every_node() {
    let cluster = three_nodes().await;
    let mut admin = cluster.caller(1, "admin").await;
    let before = view(&mut admin).await;
    let first = commit_change(&mut admin, create(1, "carts")).await;
    let epoch = before.epoch + 1;
    assert_eq!((first.epoch, first.bucket.number), (epoch, 2));
    // Retrying the same change is idempotent. A different change with that name is refused.
    assert_eq!(commit_change(&mut admin, create(1, "carts")).await, first);
    let conflict = (409, FailureKind::Conflict);
    assert_eq!(refused(&mut admin, create(2, "carts")).await, conflict);
    let invalid = Bucket {
        replicas: 9,
        ..Bucket::new(0, "wide")
    };
    let invalid = asked(3, BucketCommand::Create(invalid.into()));
    let kind = (400, FailureKind::InvalidInput);
    assert_eq!(refused(&mut admin, invalid).await, kind);
    let set = ConfigureBucket {
        name: "carts".into(),
        number: None,
        settings: BucketSettings {
            ttl_ms: Some(5_000),
            ..BucketSettings::default()
        },
    };
    let set = commit_change(&mut admin, asked(4, BucketCommand::Set(set))).await;
    assert_eq!((set.epoch, set.bucket.ttl_ms), (epoch + 1, Some(5_000)));
    let mut newest = view(&mut admin).await;
    for at in 0..3 {
        let caller = Mutex::new(cluster.caller(at, "client").await);
        eventually(async || view(&mut *caller.lock().await).await == newest).await;
        let mut caller = caller.into_inner();
        let found = deltas(&mut caller, before.point()).await;
        let numbers = found.records.iter().map(|bytes| EpochRecord::decode(bytes));
        let numbers: Vec<_> = numbers.map(|record| record.unwrap().number).collect();
        assert_eq!(numbers, [epoch, epoch + 1]);
        assert_eq!((found.fork, found.first), (false, 1));
    }
    newest.tip.hash.0[0] ^= 1;
    assert!(deltas(&mut admin, newest.point()).await.fork);
    let gone = DeleteBucket {
        name: "carts".into(),
        number: Some(2),
    };
    let gone = commit_change(&mut admin, asked(5, BucketCommand::Delete(gone))).await;
    assert_eq!(
        (gone.epoch, gone.bucket.name.as_str()),
        (epoch + 2, "carts")
    );
    let again = commit_change(&mut admin, create(6, "carts")).await;
    assert_eq!(again.bucket.number, 3, "a bucket number must not be reused");
}

#[tokio::test]
async fn acknowledged_change_is_visible_on_a_majority_of_voters() {
    let cluster = three_nodes().await;
    let mut admin = cluster.caller(0, "admin").await;
    let mut one = cluster.caller(1, "client").await;
    let mut other = cluster.caller(2, "client").await;
    for change in 1..=20 {
        let reply = commit_change(&mut admin, create(change, &format!("b{change}"))).await;
        let (one, other) = tokio::join!(view(&mut one), view(&mut other));
        assert!(one.epoch.max(other.epoch) >= reply.epoch, "{change}");
    }
}

#[tokio::test]
async fn node_that_joins_later_deduplicates_an_earlier_change() {
    let mut cluster = three_nodes().await;
    let mut admin = cluster.caller(0, "admin").await;
    let first = commit_change(&mut admin, create(1, "carts")).await;
    let joined = cluster.join().await;
    let mut admin = cluster.caller(joined, "admin").await;
    assert_eq!(commit_change(&mut admin, create(1, "carts")).await, first);
    let conflict = (409, FailureKind::Conflict);
    assert_eq!(refused(&mut admin, create(2, "carts")).await, conflict);
}

#[tokio::test]
async fn non_voter_can_commit_a_change() {
    let mut cluster = Many::prepare(4, |config| config);
    cluster.start_all().await;
    let mut admin = cluster.caller(3, "admin").await;
    let voters = view(&mut admin).await.tip.keepers;
    assert_eq!(voters, [0, 1, 2].map(NodeId));
    commit_change(&mut admin, create(1, "carts")).await;
    let mut voter = cluster.caller(0, "admin").await;
    let conflict = (409, FailureKind::Conflict);
    assert_eq!(refused(&mut voter, create(2, "carts")).await, conflict);
}

#[tokio::test]
async fn metadata_endpoints_reject_wrong_roles_clusters_and_bad_input() {
    let cluster = three_nodes().await;
    let mut client = cluster.caller(0, "client").await;
    let unauthorized = (403, FailureKind::Unauthorized);
    assert_eq!(refused(&mut client, create(1, "b")).await, unauthorized);
    let question = |cluster| {
        let offer = Offer {
            settled: 1,
            ..Offer::question()
        };
        codec::encode(&MetadataRequest {
            cluster,
            question: MetadataQuestion::Offer(offer),
        })
    };
    let mut admin = cluster.caller(0, "admin").await;
    let got = admin.post("/v1/peer/chain", question(CLUSTER)).await;
    assert_eq!(got.status, 403);
    let mut peer = cluster.caller(0, "peer").await;
    let got = peer.post("/v1/peer/chain", question(CLUSTER)).await;
    assert_eq!(got.status, 200);
    let foreign = ClusterId([9; 16]);
    let got = peer.post("/v1/peer/chain", question(foreign)).await;
    assert_eq!(
        (got.status, got.failure().kind),
        (421, FailureKind::WrongCluster)
    );
    for bad in ["/v1/chain?after=x", "/v1/chain?hash=1"] {
        assert_eq!(client.get(bad).await.status, 400, "{bad}");
    }
    for path in ["/v1/buckets", "/v1/peer/chain"] {
        let mut caller = cluster
            .caller(
                0,
                if path == "/v1/buckets" {
                    "admin"
                } else {
                    "peer"
                },
            )
            .await;
        assert_eq!(
            caller.post(path, b"nonsense".to_vec()).await.status,
            400,
            "{path}"
        );
    }
}

#[tokio::test]
async fn change_needs_a_voter_majority_and_restarted_nodes_catch_up() {
    let mut cluster = three_nodes().await;
    cluster.stop(2).await;
    let mut admin = cluster.caller(0, "admin").await;
    commit_change(&mut admin, create(1, "carts")).await;
    cluster.stop(1).await;
    let unavailable = (503, FailureKind::Unavailable);
    assert_eq!(refused(&mut admin, create(2, "more")).await, unavailable);
    // The restarted node fetches the missed epoch before it serves as a replica.
    cluster.start(2).await;
    let mut late = cluster.caller(2, "client").await;
    let mut ahead = request(vec![get("k")]);
    ahead.epoch = 3;
    let answers = results(&mut late, &ahead).await;
    assert!(matches!(answers[0], Answer::Absent(_)), "{answers:?}");
    commit_change(&mut admin, create(2, "more")).await;
    cluster.stop(0).await;
    cluster.start(1).await;
    let caller = Mutex::new(cluster.caller(1, "client").await);
    let buckets = async || view(&mut *caller.lock().await).await.buckets.len();
    eventually(async || buckets().await == 3).await;
}

async fn results(caller: &mut Caller, request: &Request) -> Vec<Answer> {
    let got = caller.post("/v1/ops", codec::encode(request)).await;
    codec::decode_reply(&got.body).unwrap().results
}

/// The value of the metric with this name.
async fn metric(caller: &mut Caller, name: &str) -> u64 {
    let text = caller.get("/metrics").await.body;
    let text = String::from_utf8(text.to_vec()).unwrap();
    let line = text.lines().find_map(|line| line.strip_prefix(name));
    line.unwrap().trim().parse().unwrap()
}

const LOOKUPS: &str = "annulet_epoch_lookups_total";

/// A request with an epoch that no node knows.
fn ahead() -> Request {
    Request {
        epoch: 100,
        ..request(vec![get("k")])
    }
}

/// Two of three metadata voters, and a listener at the address of the third. The listener replies
/// only if the test does, so an epoch lookup runs until its timeout.
async fn two_of_three() -> (Many, TcpListener) {
    let mut cluster = Many::prepare(3, |config| config);
    let third = listener();
    let address = format!("localhost:{}", third.local_addr().unwrap().port());
    for at in 0..2 {
        cluster.change_file(at, |file| file.members[2].address.clone_from(&address));
        cluster.start(at).await;
    }
    for at in 0..2 {
        cluster.until_ready(at).await;
    }
    (cluster, third)
}

/// Waits until a node requests epochs on this port, and leaves the request unanswered.
async fn accept_epoch_request(port: &TcpListener, authority: &Authority) -> TlsStream<TcpStream> {
    let Identity { cert, key } = authority.issue(CLUSTER, "peer");
    let log = vec![CertificateDer::from_pem_slice(cert.as_bytes()).unwrap()];
    let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).unwrap();
    let provider = Arc::new(annulet_net::tls_provider());
    let config = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&TLS13])
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(log, key)
        .unwrap();
    let tls = TlsAcceptor::from(Arc::new(config));
    loop {
        let (stream, _) = port.accept().await.unwrap();
        let mut start = [0u8; 13];
        // Other connections carry heartbeats, or have been abandoned.
        if let Ok(mut stream) = tls.accept(stream).await
            && stream.read_exact(&mut start).await.is_ok()
            && &start == b"GET /v1/chain"
        {
            return stream;
        }
    }
}

#[tokio::test]
async fn request_with_a_known_epoch_does_not_wait_for_a_lookup() {
    let (cluster, _third) = two_of_three().await;
    let others = Mutex::new(cluster.caller(0, "client").await);
    // On a stalled machine the lookup may finish too early, so retry.
    eventually(async || {
        let mut others = others.lock().await;
        let before = metric(&mut others, LOOKUPS).await;
        let mut caller = cluster.caller(0, "client").await;
        let looks = tokio::spawn(async move { results(&mut caller, &ahead()).await });
        while !looks.is_finished() && metric(&mut others, LOOKUPS).await == before {}
        for _ in 0..20 {
            let answers = others.operations(vec![get("k")]).await;
            assert!(matches!(answers[0], Answer::Absent(_)), "{answers:?}");
        }
        let still_looks = !looks.is_finished();
        let answers = looks.await.unwrap();
        assert!(matches!(answers[0], Answer::Refused(_)), "{answers:?}");
        still_looks
    })
    .await;
}

#[tokio::test]
async fn epoch_lookup_leaves_time_to_reply_that_the_node_is_behind() {
    let (cluster, _third) = two_of_three().await;
    let caller = Mutex::new(cluster.caller(0, "client").await);
    let hurried = Request {
        budget_ms: 1_000,
        ..ahead()
    };
    eventually(async || {
        let mut caller = caller.lock().await;
        let before = metric(&mut caller, LOOKUPS).await;
        let answers = results(&mut caller, &hurried).await;
        let [Answer::Refused(refusal)] = &answers[..] else {
            panic!("{answers:?}");
        };
        refusal.kind == RefusalKind::Behind && metric(&mut caller, LOOKUPS).await > before
    })
    .await;
}

#[tokio::test]
async fn epoch_lookup_continues_after_its_first_request_is_cancelled() {
    let (cluster, third) = two_of_three().await;
    let identity = cluster.authority.issue(CLUSTER, "client");
    let client = Arc::new(cluster.authority.client(Some(&identity), b"h2"));
    let others = Mutex::new(cluster.caller(0, "client").await);
    eventually(async || {
        let mut others = others.lock().await;
        let before = metric(&mut others, LOOKUPS).await;
        let stream = cluster.servers[0].as_ref().unwrap().tls(&client).await;
        let mut first = Caller::http2(stream.unwrap()).await;
        let begins = tokio::spawn(async move { results(&mut first, &ahead()).await });
        while !begins.is_finished() && metric(&mut others, LOOKUPS).await == before {}
        begins.abort();
        // The node has seen the cancellation once the request's memory is released.
        while metric(&mut others, "annulet_message_bytes ").await > 0 {}
        // A second request waits for the same lookup, and is answered when it finishes.
        let mut second = cluster.caller(0, "client").await;
        let ahead = ahead();
        let goes_on = tokio::select! {
            _ = accept_epoch_request(&third, &cluster.authority) => true,
            _ = results(&mut second, &ahead) => false,
        };
        goes_on && metric(&mut others, LOOKUPS).await == before + 1
    })
    .await;
}

#[tokio::test]
async fn peer_that_withholds_newer_epochs_does_not_block_a_lookup() {
    let (cluster, third) = two_of_three().await;
    let heartbeat = Heartbeat {
        epoch: 3,
        hash: EpochHash([1; 16]),
        ..heartbeat(NodeId(2))
    };
    let mut peer = cluster.caller(0, "peer").await;
    let got = peer.post("/v1/peer/hello", codec::encode(&heartbeat)).await;
    assert_eq!(got.status, 200);
    let _unanswered = accept_epoch_request(&third, &cluster.authority).await;
    let mut caller = cluster.caller(0, "client").await;
    results(&mut caller, &ahead()).await;
    assert!(metric(&mut caller, LOOKUPS).await > 0);
}

#[tokio::test]
async fn unknown_epoch_is_refused_and_its_lookups_are_rate_limited() {
    let cluster = three_nodes().await;
    let mut caller = cluster.caller(0, "client").await;
    let before = view(&mut caller).await.epoch;
    let mut ahead = request(vec![get("k")]);
    for epoch in 100..150 {
        ahead.epoch = epoch;
        let answers = results(&mut caller, &ahead).await;
        let [Answer::Refused(refusal)] = &answers[..] else {
            panic!("{answers:?}");
        };
        assert_eq!(refusal.kind, RefusalKind::Behind);
    }
    let looked = metric(&mut caller, LOOKUPS).await;
    assert!((1..25).contains(&looked), "{looked} lookups");
    assert_eq!(view(&mut caller).await.epoch, before);
}

#[tokio::test]
async fn unknown_bucket_triggers_a_lookup_but_a_deleted_one_does_not() {
    let cluster = three_nodes().await;
    let mut admin = cluster.caller(0, "admin").await;
    let number = commit_change(&mut admin, create(1, "carts"))
        .await
        .bucket
        .number;
    let gone = DeleteBucket {
        name: "carts".into(),
        number: Some(number),
    };
    commit_change(&mut admin, asked(2, BucketCommand::Delete(gone))).await;
    let mut caller = cluster.caller(0, "client").await;
    for (bucket, expected, looks) in [
        (number, RefusalKind::UnknownBucket, false),
        (number + 1, RefusalKind::Behind, true),
    ] {
        let read = Operation::Read(Read::new(bucket, Bytes::from_static(b"k")));
        let answers = caller.operations(vec![read, get("k")]).await;
        let [Answer::Refused(refusal), Answer::Absent(_)] = &answers[..] else {
            panic!("{answers:?}");
        };
        assert_eq!(refusal.kind, expected);
        assert_eq!(metric(&mut caller, LOOKUPS).await > 0, looks);
    }
}

#[tokio::test]
async fn restart_ignores_the_cluster_files_epoch_but_rejects_changed_members() {
    let mut cluster = three_nodes().await;
    let mut admin = cluster.caller(0, "admin").await;
    commit_change(&mut admin, create(1, "carts")).await;
    let newest = view(&mut admin).await;
    for at in 0..3 {
        let caller = Mutex::new(cluster.caller(at, "client").await);
        eventually(async || view(&mut *caller.lock().await).await == newest).await;
    }
    for at in 0..3 {
        cluster.stop(at).await;
        cluster.change_file(at, |file| file.epoch = 9);
    }
    for at in 0..3 {
        cluster.start(at).await;
        let mut caller = cluster.caller(at, "client").await;
        assert_eq!(view(&mut caller).await, newest);
    }
    cluster.stop(1).await;
    cluster.change_file(1, |file| file.members[0].capacity = 7);
    let error = cluster.try_start(1).await.unwrap_err();
    assert!(matches!(error, ServerError::Metadata(_)), "{error}");
    assert!(error.to_string().contains("different members"), "{error}");
}

#[tokio::test]
async fn node_with_a_diverged_metadata_log_exits() {
    let mut cluster = Many::prepare(3, |config| config);
    cluster.change_file(2, |file| file.name = "other".into());
    for at in 0..3 {
        cluster.start(at).await;
    }
    // The initial views alone do not show which log is the cluster's.
    let mut admin = cluster.caller(0, "admin").await;
    commit_change(&mut admin, create(1, "carts")).await;
    let error = cluster.ended(2).await.unwrap_err();
    assert!(matches!(error, ServerError::Forked(_)), "{error}");
    let mut admin = cluster.caller(1, "admin").await;
    commit_change(&mut admin, create(2, "more")).await;
}
