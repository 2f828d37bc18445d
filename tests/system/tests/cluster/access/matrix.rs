//! Every route and every operation, against every role and scope.

use super::{call, issue, revoke, send, start};
use annulet_protocol::codec;
use annulet_protocol::message::{Answer, Operation, RefusalKind};
use annulet_protocol::route::Endpoint;
use annulet_protocol::watch::{ChangePoll, KEYS_MAX};
use annulet_tests::cluster::calls::until;
use annulet_tests::cluster::{CLUSTER, Cluster};
use annulet_tests::decoders::seeds;
use std::collections::BTreeSet;

/// The operations of the fuzzer's seeds are in the bucket `default`.
const CERTIFICATES: [(&str, &str); 8] = [
    ("peer", "peer --host localhost"),
    ("admin", "admin"),
    ("client", "client"),
    ("writer", "client --write default"),
    ("reader", "client --read default --write async"),
    ("reader-of-all", "client --read *"),
    ("stranger", "client --read async --write strong"),
    ("revoked", "admin"),
];
const ANY: &str = "peer admin client writer reader reader-of-all stranger";
const UNSCOPED: &str = "peer admin client";
const READERS: &str = "peer admin client writer reader reader-of-all";
const WRITERS: &str = "peer admin client writer";

async fn start_with_certificates(frames: bool) -> Cluster {
    let cluster = start(frames).await;
    for (name, arguments) in CERTIFICATES {
        issue(&cluster, name, arguments);
    }
    revoke(&cluster, "revoked");
    until("the certificate is refused", async || {
        let view = call((&cluster, 0), Some("revoked"), "GET", "/v1/view", b"");
        view.await.0 == 403
    })
    .await;
    cluster
}

async fn every_route_admits_exactly_its_roles(frames: bool) {
    let cluster = start_with_certificates(frames).await;
    let everyone = format!("{ANY} revoked anonymous");
    let routes = [
        ("POST", "/v1/ops", ANY),
        ("GET", "/v1/frames", ANY),
        ("POST", "/v1/changes", ANY),
        ("POST", "/v1/clearing", ANY),
        ("GET", "/v1/view", ANY),
        ("GET", "/v1/chain", ANY),
        ("GET", "/v1/hints", UNSCOPED),
        ("GET", "/v1/status", UNSCOPED),
        ("GET", "/v1/summary", UNSCOPED),
        ("GET", "/v1/safe-to-stop", UNSCOPED),
        ("GET", "/v1/repair", UNSCOPED),
        ("GET", "/metrics", ANY),
        ("POST", "/v1/repair/start", "admin"),
        ("POST", "/v1/hints/quarantine", "admin"),
        ("POST", "/v1/buckets", "admin"),
        ("POST", "/v1/recover", "admin"),
        ("POST", "/v1/compact", "admin"),
        ("POST", "/v1/trust-clocks", "admin"),
        ("GET", "/v1/top", "admin"),
        ("POST", "/v1/prepare-stop", "peer admin"),
        ("POST", "/v1/members", "peer admin"),
        ("POST", "/v1/peer/hello", "peer"),
        ("POST", "/v1/peer/chain", "peer"),
        ("POST", "/v1/peer/survey", "peer"),
        ("POST", "/v1/peer/reads", "peer"),
        ("GET", "/healthz", &everyone),
        ("GET", "/readyz", &everyone),
    ];
    let served = Endpoint::ALL.iter().map(|endpoint| endpoint.path());
    let (founding, served): (BTreeSet<_>, _) = served.partition(|path| path.contains("/found"));
    for path in founding {
        let (status, _) = call((&cluster, 0), Some("peer"), "GET", path, b"").await;
        assert_eq!(status, 404, "{path}");
    }
    assert_eq!(served, routes.iter().map(|route| route.1).collect());
    for (method, path, expected) in routes {
        let mut admitted = Vec::new();
        for name in everyone.split(' ') {
            let certificate = Some(name).filter(|name| *name != "anonymous");
            let (status, _) = call((&cluster, 0), certificate, method, path, b"").await;
            let is_off = path == "/v1/frames" && !frames;
            assert!(is_off || ![404, 405].contains(&status), "{method} {path}");
            admitted.extend((![401, 403].contains(&status)).then_some(name));
        }
        assert_eq!(admitted.join(" "), expected, "{method} {path}");
    }
}

/// The certificates that may send an operation. A new operation must be added here to compile.
fn senders(operation: &Operation) -> &'static str {
    use Operation::*;
    match operation {
        Read(_) | ReadMany(_) | ReadRegister(_) | Scan(_) | Pull(_) | Settle(_) => READERS,
        Write(_) | WriteMany(_) | Hint(_) | Touch(_) => WRITERS,
        AssignDot(_) | Merge(_) | Compare(_) | Replicated(_) => WRITERS,
        Prepare(_) | Accept(_) | Learn(_) | Queue(_) => WRITERS,
        StreamRange(_) | Repair(_) => "peer",
        Unknown => ANY,
    }
}

fn is_forbidden(answer: &Answer) -> bool {
    let sentences = [
        "does not permit access to bucket",
        "permits only reading",
        "role peer",
    ];
    matches!(answer, Answer::Refused(refusal) if refusal.kind == RefusalKind::Forbidden
        && sentences.iter().any(|sentence| refusal.message.contains(sentence)))
}

async fn every_operation_is_permitted_to_exactly_its_roles_and_scopes(frames: bool) {
    let cluster = start_with_certificates(frames).await;
    let requests = seeds::all().into_iter().filter(|s| s.decoder == "request");
    let requests = requests.filter_map(|seed| codec::decode_request(&seed.bytes, 1 << 20).ok());
    let mut operations: Vec<_> = requests.flat_map(|request| request.operations).collect();
    let mut kinds = std::collections::HashSet::new();
    operations.retain(|operation| kinds.insert(std::mem::discriminant(operation)));
    assert_eq!(operations.len(), 21, "every kind has a seed");
    for operation in operations {
        let mut permitted = Vec::new();
        for (name, _) in CERTIFICATES {
            match send((&cluster, 0), name, vec![operation.clone()]).await {
                Ok(reply) if !is_forbidden(&reply.results[0]) => permitted.push(name),
                Ok(_) | Err(403) => {}
                Err(status) => panic!("{status} for {operation:?}"),
            }
        }
        assert_eq!(permitted.join(" "), senders(&operation), "{operation:?}");
    }
}

async fn exactly_the_readers_of_a_bucket_may_poll_for_its_changes(frames: bool) {
    let cluster = start_with_certificates(frames).await;
    let status = async |name, change: fn(&mut ChangePoll)| {
        let mut poll = ChangePoll {
            cluster: CLUSTER.parse().unwrap(),
            bucket: 1,
            ..ChangePoll::default()
        };
        change(&mut poll);
        call(
            (&cluster, 0),
            Some(name),
            "POST",
            "/v1/changes",
            &codec::encode(&poll),
        )
        .await
        .0
    };
    for (name, _) in CERTIFICATES {
        let is_reader = READERS.split(' ').any(|reader| reader == name);
        assert_eq!(
            status(name, |_| {}).await,
            if is_reader { 200 } else { 403 },
            "{name}"
        );
    }
    assert_eq!(status("client", |poll| poll.bucket = 99).await, 404);
    assert_eq!(status("client", |poll| poll.cluster.0[0] ^= 1).await, 421);
    let crowd = |poll: &mut ChangePoll| poll.keys.resize(KEYS_MAX + 1, Default::default());
    assert_eq!(status("client", crowd).await, 413);
}

on_both_transports!(
    http:
    every_route_admits_exactly_its_roles,
    every_operation_is_permitted_to_exactly_its_roles_and_scopes,
    exactly_the_readers_of_a_bucket_may_poll_for_its_changes,
);
