//! A whole node over real TLS: authorization, and the handling of malformed or oversized requests.

use crate::support::many::Many;
use crate::support::{
    Authority, CLUSTER, Caller, NODE, Running, TIMEOUT, VALUE_BYTES_MAX, alone, connect,
    eventually, get, heartbeat, now_ms, put, request, value,
};
use annulet_protocol::batch::{Keys, ReadMany, Records, WriteMany};
use annulet_protocol::codec;
use annulet_protocol::ids::ClusterId;
use annulet_protocol::message::Heartbeat;
use annulet_protocol::message::{Answer, FailureKind, Operation, RefusalKind};
use annulet_protocol::route::Message as _;
use annulet_server::{Config, Server};
use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::{Body, Frame};
use hyper::client::conn::http2::{self, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use std::assert_matches;
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::Mutex;
use tokio::task::JoinSet;

const HTTP1: &[u8] = b"http/1.1";
const H2: &[u8] = b"h2";

struct Cluster {
    _directory: tempfile::TempDir,
    authority: Authority,
    server: Running,
}

impl Cluster {
    async fn start() -> Self {
        Self::start_with(|config| config).await
    }

    async fn start_with(change: impl FnOnce(Config) -> Config) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let authority = Authority::new();
        let config = alone(directory.path(), &authority);
        let server = Server::bind(change(config)).await.unwrap();
        let readiness = server.readiness();
        let server = Running::serve(server);
        // After the epoch that raises the feature level, the view stays the same.
        eventually(async || readiness().is_some_and(|(is_ready, _)| is_ready)).await;
        Self {
            _directory: directory,
            authority,
            server,
        }
    }

    /// An HTTP/2 caller, which can receive a 413 before it has sent the whole body.
    async fn caller_over_h2(&self, role: &str) -> Caller {
        let identity = self.authority.issue(CLUSTER, role);
        let client = self.authority.client(Some(&identity), H2);
        let stream = self.server.tls(&client.into()).await.unwrap();
        assert_eq!(stream.get_ref().1.alpn_protocol(), Some(H2));
        Caller::http2(stream).await
    }

    /// A client that streams request bodies in chunks.
    async fn sender(&self) -> SendRequest<Frames> {
        let identity = self.authority.issue(CLUSTER, "client");
        let client = self.authority.client(Some(&identity), H2).into();
        let stream = self.server.tls(&client).await.unwrap();
        let made = http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await;
        let (sender, connection) = made.unwrap();
        tokio::spawn(connection);
        sender
    }

    /// A caller with this role. An empty role means no certificate.
    async fn caller(&self, role: &str) -> Caller {
        let identity = self.authority.issue(CLUSTER, role);
        let identity = (!role.is_empty()).then_some(&identity);
        self.server
            .caller(self.authority.client(identity, HTTP1))
            .await
    }
}

fn kind(answer: &Answer) -> RefusalKind {
    match answer {
        Answer::Refused(refusal) => refusal.kind,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn values_round_trip_over_http1_and_http2() {
    let cluster = Cluster::start().await;
    let mut over_h2 = cluster.caller_over_h2("client").await;
    let mut over_http1 = cluster.caller("client").await;
    let long: Bytes = (0..=255u8).cycle().take(700_000).collect::<Vec<_>>().into();
    let answers = over_h2
        .operations(vec![put("a", "1"), put("long", long.clone())])
        .await;
    assert!(
        answers
            .iter()
            .all(|answer| matches!(answer, Answer::Written(_))),
        "{answers:?}"
    );
    for caller in [&mut over_h2, &mut over_http1] {
        let answers = caller
            .operations(vec![get("long"), get("none"), get("a")])
            .await;
        let values: Vec<_> = answers.iter().map(value).collect();
        assert_eq!(values, [Some(long.clone()), None, Some("1".into())]);
    }
    let got = over_h2
        .post("/v1/ops", codec::encode(&request(vec![get("a")])))
        .await;
    let reply = got.reply();
    assert_eq!((reply.cluster, reply.node, reply.epoch), (CLUSTER, NODE, 2));
    assert!(reply.time_ms.abs_diff(now_ms()) < 60_000);
    assert!(reply.load.in_flight < 10);
}

#[tokio::test]
async fn endpoints_require_their_roles() {
    let cluster = Cluster::start().await;
    eventually(async || cluster.caller("").await.get("/readyz").await.status == 200).await;
    let hello = heartbeat(NODE);
    let operations = codec::encode(&request(vec![get("a")]));
    for (role, data, heartbeats, metrics) in [
        ("", 401, 401, 401),
        ("client", 200, 403, 200),
        ("admin", 200, 403, 200),
        ("peer", 200, 200, 200),
        ("owner", 403, 403, 403),
    ] {
        let mut caller = cluster.caller(role).await;
        let expected = [
            (caller.post("/v1/ops", operations.clone()).await, data),
            (caller.get("/v1/view").await, data),
            (caller.get("/v1/hints").await, data),
            (caller.get("/v1/status").await, data),
            (
                caller.post("/v1/peer/hello", codec::encode(&hello)).await,
                heartbeats,
            ),
            (caller.get("/metrics").await, metrics),
            (caller.get("/healthz").await, 200),
            (caller.get("/readyz").await, 200),
        ];
        for (got, status) in expected {
            assert_eq!(got.status, status, "{role}: {:?}", got.body);
            if status != 200 {
                assert_eq!(got.failure().kind, FailureKind::Unauthorized);
            }
        }
        let stop = caller.get("/v1/safe-to-stop").await.status;
        let needed = if data == 200 { 409 } else { data };
        assert_eq!(stop, needed, "{role}: the only node is never safe to stop");
    }
    let stranger = cluster.authority.issue(ClusterId([9; 16]), "client");
    let stranger = cluster.authority.client(Some(&stranger), HTTP1);
    let got = cluster
        .server
        .caller(stranger)
        .await
        .post("/v1/ops", operations)
        .await;
    assert_eq!(
        (got.status, got.failure().kind),
        (403, FailureKind::Unauthorized)
    );
    assert!(
        got.failure().message.contains("for cluster 0909"),
        "{}",
        got.failure().message
    );
}

#[tokio::test]
async fn open_data_needs_no_certificate_but_peers_do() {
    let open = |config| Config {
        open_data: true,
        ..config
    };
    let cluster = Cluster::start_with(open).await;
    let mut caller = cluster.caller("").await;
    assert_eq!(value(&caller.operations(vec![get("a")]).await[0]), None);
    assert_eq!(caller.get("/v1/view").await.status, 200);
    assert_eq!(caller.get("/metrics").await.status, 401);
    assert_eq!(caller.post("/v1/peer/hello", "").await.status, 401);
}

#[tokio::test]
async fn unknown_path_method_or_content_type_is_rejected() {
    let cluster = Cluster::start().await;
    let mut caller = cluster.caller("client").await;
    let got = caller.get("/v1/nothing").await;
    assert_eq!(
        (got.status, got.failure().kind),
        (404, FailureKind::NotFound)
    );
    let got = caller.get("/v1/ops").await;
    assert_eq!(
        (got.status, got.failure().kind),
        (405, FailureKind::NotFound)
    );
    assert_eq!(got.headers["allow"], "POST");
    assert_eq!(caller.post("/v1/view", "").await.status, 405);

    let mut request = caller.request("POST", "/v1/ops", Bytes::new());
    request
        .headers_mut()
        .insert("content-type", "application/json".parse().unwrap());
    let got = caller.send(request).await.unwrap();
    assert_eq!(
        (got.status, got.failure().kind),
        (415, FailureKind::InvalidInput)
    );
}

#[tokio::test]
async fn malformed_bodies_are_refused() {
    let cluster = Cluster::start().await;
    let mut caller = cluster.caller("client").await;
    let whole = codec::encode(&request(vec![put("a", vec![1; 1000]), get("b")]));
    let trailing = [&whole[..], &[0]].concat();
    // Deeply nested arrays, and an array that claims 4 billion elements.
    let deep = vec![0x91; 100_000];
    let wide = b"\xdd\xff\xff\xff\xff".to_vec();
    for body in [
        &[][..],
        &whole[..whole.len() / 2],
        &whole[..1],
        &trailing,
        &deep,
        &wide,
    ] {
        let got = caller.post("/v1/ops", Bytes::copy_from_slice(body)).await;
        assert_eq!(got.status, 400, "{:?}", &body[..body.len().min(20)]);
        assert_eq!(got.failure().kind, FailureKind::InvalidInput);
    }
    let many = codec::encode(&request(vec![get("a"); 1025]));
    let got = caller.post("/v1/ops", many).await;
    assert_eq!(
        (got.status, got.failure().kind),
        (413, FailureKind::InvalidInput)
    );
    let mut foreign = request(vec![get("a")]);
    foreign.cluster = ClusterId([9; 16]);
    let got = caller.post("/v1/ops", codec::encode(&foreign)).await;
    assert_eq!(
        (got.status, got.failure().kind),
        (421, FailureKind::WrongCluster)
    );
    assert_eq!(
        caller.operations(vec![get("a")]).await.len(),
        1,
        "the connection must remain usable"
    );
}

#[tokio::test]
async fn batch_read_returns_the_same_answers_as_single_reads() {
    let cluster = Cluster::start().await;
    let mut caller = cluster.caller("client").await;
    let long = vec![1; 70_000];
    caller.operations(vec![put("a", "1"), put("b", long)]).await;
    let keys = ["a", "", "nothing", "b"];
    let each = caller.operations(keys.map(get).into()).await;
    let many = Operation::ReadMany(ReadMany {
        bucket: get("a").bucket().expect("a read has a bucket"),
        keys: Keys::new(keys.iter().map(|key| key.as_bytes())).expect("there are keys"),
        head_only: false,
        value_bytes_max: None,
        registers: false,
    });
    let answers = caller.operations(vec![put("c", "1"), many, get("a")]).await;
    let [Answer::Written(_), Answer::FoundMany(found), last] = &answers[..] else {
        panic!("{answers:?}");
    };
    assert_eq!(*last, each[0]);
    assert_eq!(found.clone().read(keys.len()), Some(each));
}

#[tokio::test]
async fn batch_write_stores_or_refuses_each_record_independently() {
    let cluster = Cluster::start().await;
    let mut caller = cluster.caller("client").await;
    let mut writes = [put("a", "1"), put("b", "2"), put("c", "3")].map(|put| match put {
        Operation::Write(write) => write,
        other => panic!("{other:?}"),
    });
    writes[1].record.value = "changed on its way".into();
    let records = Records::new(writes.iter().map(|write| (&write.key[..], &write.record)));
    let many = Operation::WriteMany(WriteMany {
        bucket: writes[0].bucket,
        records: records.expect("there are records"),
        forward: false,
    });
    let answers = caller.operations(vec![get("d"), many]).await;
    let [Answer::Absent(_), Answer::WrittenMany(written)] = &answers[..] else {
        panic!("{answers:?}");
    };
    let each = written
        .clone()
        .read(3)
        .expect("expected one answer per record");
    let [Answer::Written(_), Answer::Refused(why), Answer::Written(_)] = &each[..] else {
        panic!("{each:?}");
    };
    assert_eq!(why.kind.as_str(), "bad_checksum");
    let stored = caller.operations(["a", "b", "c"].map(get).into()).await;
    let [a, _, c] = writes.map(|write| Answer::Found(write.record));
    assert_eq!(stored, [a, Answer::Absent(Default::default()), c]);
}

#[tokio::test]
async fn invalid_operations_are_refused_individually() {
    let cluster = Cluster::start().await;
    let mut caller = cluster.caller("client").await;
    let over = vec![1; VALUE_BYTES_MAX + 1];
    let operations = vec![
        get(""),
        put("", "1"),
        put("over", over),
        Operation::Unknown,
        get(&"k".repeat(4097)),
        put("good", "1"),
    ];
    let answers = caller.operations(operations).await;
    let kinds: Vec<_> = answers[..5].iter().map(kind).collect();
    use RefusalKind::{TooLarge, Unsupported};
    assert_eq!(kinds, [TooLarge, TooLarge, TooLarge, Unsupported, TooLarge]);
    assert_matches!(answers[5], Answer::Written(_));
    let most = vec![1; VALUE_BYTES_MAX];
    let answers = caller.operations(vec![put("most", most.clone())]).await;
    assert!(matches!(answers[0], Answer::Written(_)), "{:?}", answers[0]);
    let answers = caller.operations(vec![get("most")]).await;
    assert_eq!(value(&answers[0]), Some(most.into()));

    let mut behind = request(vec![get("a")]);
    behind.epoch = 3;
    let got = caller.post("/v1/ops", codec::encode(&behind)).await;
    assert_eq!(kind(&got.reply().results[0]), RefusalKind::Behind);
    let mut late = request(vec![get("a"), put("a", "1")]);
    late.budget_ms = 0;
    let got = caller.post("/v1/ops", codec::encode(&late)).await;
    assert!(
        got.reply()
            .results
            .iter()
            .all(|answer| kind(answer) == RefusalKind::TooLate)
    );
}

#[tokio::test]
async fn a_body_over_the_limit_is_refused_before_it_is_read() {
    let cluster = Cluster::start().await;
    let most = codec::request_bytes_max(VALUE_BYTES_MAX);
    let mut caller = cluster.caller_over_h2("client").await;
    let got = caller.post("/v1/ops", vec![0; most + 1]).await;
    assert_eq!(
        (got.status, got.failure().kind),
        (413, FailureKind::InvalidInput)
    );
    assert_eq!(
        caller.operations(vec![get("a")]).await.len(),
        1,
        "the connection must remain usable"
    );

    // An oversized `content-length`, without a body.
    let identity = cluster.authority.issue(CLUSTER, "client");
    let client = cluster.authority.client(Some(&identity), HTTP1).into();
    let mut stream = cluster.server.tls(&client).await.unwrap();
    let head = format!(
        "POST /v1/ops HTTP/1.1\r\nhost: localhost\r\ncontent-type: {}\r\n\
         content-length: {}\r\n\r\n",
        codec::CONTENT_TYPE,
        most + 1
    );
    stream.write_all(head.as_bytes()).await.unwrap();
    let mut status = [0; 12];
    stream.read_exact(&mut status).await.unwrap();
    assert_eq!(&status, b"HTTP/1.1 413");

    // An endless body, without a `content-length`.
    let mut sender = cluster.sender().await;
    let (frames, queue) = tokio::sync::mpsc::channel(1);
    let endless = tokio::spawn(async move {
        let chunk = Bytes::from(vec![0; 64 << 10]);
        while frames.send(chunk.clone()).await.is_ok() {}
    });
    let response = sender.send_request(streaming_request(queue)).await.unwrap();
    assert_eq!(response.status(), 413);
    tokio::time::timeout(TIMEOUT, endless)
        .await
        .unwrap()
        .unwrap();
}

/// A request whose body is streamed from a channel.
fn streaming_request(queue: tokio::sync::mpsc::Receiver<Bytes>) -> http::Request<Frames> {
    http::Request::post("https://localhost/v1/ops")
        .header("content-type", codec::CONTENT_TYPE)
        .body(Frames(queue))
        .unwrap()
}

/// A body that yields the chunks from a channel.
struct Frames(tokio::sync::mpsc::Receiver<Bytes>);

impl Body for Frames {
    type Data = Bytes;
    type Error = !;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        self.0
            .poll_recv(context)
            .map(|chunk| chunk.map(|chunk| Ok(Frame::data(chunk))))
    }
}

#[tokio::test]
async fn requests_and_replies_share_a_bounded_memory_budget() {
    let small = |mut config: Config| {
        config.limits.message_bytes = 2 * codec::request_bytes_max(VALUE_BYTES_MAX);
        config
    };
    let cluster = Cluster::start_with(small).await;
    let mut caller = cluster.caller("client").await;
    // One and a half times the memory budget.
    let names: Vec<String> = (0..15).map(|number| number.to_string()).collect();
    for name in &names {
        let value = vec![1; VALUE_BYTES_MAX];
        let answers = caller.operations(vec![put(name, value)]).await;
        assert_matches!(answers[0], Answer::Written(_));
    }
    let keys = names.iter().map(|name| get(name)).collect();
    let got = caller.post("/v1/ops", codec::encode(&request(keys))).await;
    // Some values fit. Their encoded reply may or may not fit in addition.
    let overloaded = match got.status {
        503 => got.failure().retry_after_ms.is_some(),
        _ => got.reply().results.iter().any(|a| {
            matches!(a, Answer::Refused(r) if
            r.kind == RefusalKind::Overloaded && r.retry_after_ms.is_some())
        }),
    };
    assert!(overloaded);
    let answers = caller.operations(vec![get("7")]).await;
    assert!(
        matches!(answers[0], Answer::Found(_)),
        "the memory was not released"
    );
}

#[tokio::test]
async fn unfinished_bodies_leave_memory_for_other_clients() {
    let most = codec::request_bytes_max(VALUE_BYTES_MAX);
    let small = |mut config: Config| {
        config.limits.message_bytes = 2 * most;
        config
    };
    let cluster = Cluster::start_with(small).await;
    let mut sender = cluster.sender().await;
    // Together, these two bodies would take the whole budget.
    let mut unfinished = JoinSet::new();
    for _ in 0..2 {
        let (frames, queue) = tokio::sync::mpsc::channel(1);
        frames.send(Bytes::from(vec![0; most])).await.unwrap();
        let response = sender.send_request(streaming_request(queue));
        unfinished.spawn(async move { (response.await, frames) });
    }
    let (response, _frames) = unfinished.join_next().await.unwrap().unwrap();
    assert_eq!(response.unwrap().status(), 503);
    let mut other = cluster.caller("client").await;
    let value = vec![1; VALUE_BYTES_MAX];
    let answers = other.operations(vec![put("a", value)]).await;
    assert!(matches!(answers[0], Answer::Written(_)), "{:?}", answers[0]);
}

#[tokio::test]
async fn plaintext_request_gets_a_plaintext_error_about_https() {
    let cluster = Cluster::start().await;
    for hello in [
        "GET / HTTP/1.1\r\nhost: x\r\n\r\n",
        "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
        "\0",
    ] {
        let mut stream = connect(cluster.server.address).await;
        stream.write_all(hello.as_bytes()).await.unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        assert!(
            answer.starts_with("HTTP/1.1 400 Bad Request\r\n"),
            "{answer}"
        );
        assert!(answer.contains("This port speaks HTTPS"), "{answer}");
    }
}

#[tokio::test]
async fn stalled_handshake_times_out_and_frees_its_slot() {
    let hasty = |mut config: Config| {
        config.limits.handshake_ms = 50;
        config.limits.connections = 1;
        config
    };
    let cluster = Cluster::start_with(hasty).await;
    let mut silent = connect(cluster.server.address).await;
    let read = tokio::time::timeout(TIMEOUT, silent.read(&mut [0]))
        .await
        .unwrap();
    assert!(read.is_err() || read.is_ok_and(|read| read == 0));
    assert_eq!(
        cluster.caller("").await.get("/healthz").await.status,
        200,
        "the connection slot was not released"
    );
}

#[tokio::test]
async fn view_endpoint_supports_compression_and_etags() {
    let cluster = Cluster::start().await;
    let mut caller = cluster.caller("client").await;
    let got = caller.get("/v1/view").await;
    let view = codec::decode_view(&got.body).unwrap();
    assert_eq!((view.cluster, view.epoch), (CLUSTER, 2));
    assert_eq!(got.headers["annulet-epoch"], "2");
    assert!(!got.headers.contains_key("content-encoding"));

    let mut asking = caller.request("GET", "/v1/view", Bytes::new());
    asking
        .headers_mut()
        .insert("accept-encoding", "gzip, zstd".parse().unwrap());
    let compressed = caller.send(asking.clone()).await.unwrap();
    assert_eq!(compressed.headers["content-encoding"], "zstd");
    assert!(compressed.body.len() < got.body.len());
    assert_eq!(
        zstd::bulk::decompress(&compressed.body, 1 << 20).unwrap(),
        got.body
    );

    asking
        .headers_mut()
        .insert("if-none-match", got.headers["etag"].clone());
    let unchanged = caller.send(asking).await.unwrap();
    assert_eq!((unchanged.status, unchanged.body.len()), (304, 0));
}

#[tokio::test]
async fn view_response_includes_the_time_once_the_clock_is_trusted() {
    let cluster = Cluster::start().await;
    let caller = Mutex::new(cluster.caller("client").await);
    eventually(async || {
        let got = caller.lock().await.get("/v1/view").await;
        let time = got.headers.get(codec::TIME_HEADER);
        time.is_some_and(|time| {
            let time_ms: u64 = time.to_str().unwrap().parse().unwrap();
            time_ms.abs_diff(now_ms()) < 60_000
        })
    })
    .await;
}

#[tokio::test]
async fn a_heartbeat_is_answered_only_within_its_cluster() {
    let cluster = Cluster::start().await;
    let mut peer = cluster.caller("peer").await;
    let mut hello = heartbeat(NODE);
    let got = peer.post("/v1/peer/hello", codec::encode(&hello)).await;
    let theirs = Heartbeat::decode(&got.body).unwrap();
    assert!(theirs.time_ms.abs_diff(now_ms()) < 60_000);
    hello.cluster = ClusterId([9; 16]);
    assert_eq!(
        peer.post("/v1/peer/hello", codec::encode(&hello))
            .await
            .status,
        421
    );
    assert_eq!(peer.post("/v1/peer/hello", "x").await.status, 400);
}

#[tokio::test]
async fn metrics_count_requests_operations_and_refusals() {
    let cluster = Cluster::start().await;
    let mut caller = cluster.caller("client").await;
    let syncs = |text: &str| {
        let rest = text.split("\nannulet_sync_seconds_count ").nth(1).unwrap();
        rest.lines().next().unwrap().parse::<u64>().unwrap()
    };
    let syncs_before = syncs(&String::from_utf8_lossy(&caller.get("/metrics").await.body));
    caller
        .operations(vec![put("a", "1"), get("a"), get(""), get("")])
        .await;
    let text = caller.get("/metrics").await;
    let text = String::from_utf8(text.body.to_vec()).unwrap();
    // A node that has just started also syncs its own state.
    assert!(syncs(&text) > syncs_before, "{text}");
    for line in [
        "annulet_requests_total{endpoint=\"ops\",status=\"200\"} 1",
        "annulet_writes_total 1",
        "annulet_reads_total 3",
        "annulet_refusals_total{kind=\"too_large\"} 2",
        "annulet_connections 1",
        "annulet_writes_queued 0",
    ] {
        assert!(
            text.lines().any(|is| is == line),
            "{line} is not in:\n{text}"
        );
    }
    let cache = text
        .lines()
        .find_map(|line| line.strip_prefix("annulet_store_memtable_bytes "));
    assert!(cache.unwrap().parse::<u64>().unwrap() > 0);
}

/// Whether this line is among the metrics.
async fn has_metric_line(caller: &Mutex<Caller>, line: &str) -> bool {
    let text = caller.lock().await.get("/metrics").await.body;
    String::from_utf8_lossy(&text).lines().any(|is| is == line)
}

#[tokio::test]
async fn cancelled_requests_are_counted_and_timed() {
    // A new node does not serve before its peers are up, so the request hangs.
    let mut cluster = Many::prepare(3, |config| config);
    cluster.start(0).await;
    let identity = cluster.authority.issue(CLUSTER, "client");
    let client = cluster.authority.client(Some(&identity), H2).into();
    let stream = cluster.servers[0].as_ref().unwrap().tls(&client).await;
    let mut caller = Caller::http2(stream.unwrap()).await;
    let waits = tokio::spawn(async move { caller.operations(vec![get("a")]).await });
    let other = Mutex::new(cluster.caller(0, "client").await);
    eventually(async || !has_metric_line(&other, "annulet_received_bytes_total 0").await).await;
    assert!(has_metric_line(&other, "annulet_request_seconds_count 0").await);
    waits.abort();
    for line in [
        "annulet_requests_total{endpoint=\"ops\",status=\"499\"} 1",
        "annulet_request_seconds_count 1",
    ] {
        eventually(async || has_metric_line(&other, line).await).await;
    }
}

#[tokio::test]
async fn graceful_shutdown_finishes_requests_in_flight() {
    let mut cluster = Cluster::start().await;
    eventually(async || cluster.caller("").await.get("/readyz").await.status == 200).await;
    let identity = cluster.authority.issue(CLUSTER, "client");
    let client = cluster.authority.client(Some(&identity), HTTP1).into();
    let stream = cluster.server.tls(&client).await.unwrap();
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream))
        .await
        .unwrap();
    tokio::spawn(connection);
    let (frames, queue) = tokio::sync::mpsc::channel(1);
    let whole = Bytes::from(codec::encode(&request(vec![put("a", "1")])));
    frames.send(whole.slice(..10)).await.unwrap();
    let mut begun = http::Request::post("/v1/ops")
        .header("host", "localhost")
        .header("content-type", codec::CONTENT_TYPE)
        .header("expect", "100-continue")
        .body(Frames(queue))
        .unwrap();
    // The server answers 100 once it reads the body. Before that, the connection counts as idle.
    let (reading, mut is_reading) = tokio::sync::watch::channel(());
    hyper::ext::on_informational(&mut begun, move |_| reading.send_replace(()));
    let answer = tokio::spawn(async move { sender.send_request(begun).await });
    is_reading.changed().await.unwrap();

    let address = cluster.server.address;
    cluster.server.begin_stop();
    // A connection attempt that races the closing of the listener can hang past the stop limit.
    let limit = std::time::Duration::from_millis(200);
    let attempt = || tokio::time::timeout(limit, crate::support::try_connect(address));
    eventually(async || matches!(attempt().await, Ok(Err(_)))).await;
    frames.send(whole.slice(10..)).await.unwrap();
    drop(frames);
    let response = answer.await.unwrap().unwrap();
    assert_eq!(response.status(), 200);
    let body = response.into_body().collect().await.unwrap().to_bytes();
    let reply = codec::decode_reply(&body).unwrap();
    assert_matches!(reply.results[0], Answer::Written(_));
    cluster.server.stop().await.unwrap();
}

#[tokio::test]
async fn acknowledged_writes_survive_a_restart() {
    let directory = tempfile::tempdir().unwrap();
    let authority = Authority::new();
    let mut config = alone(directory.path(), &authority);
    // Shutdown must close idle connections at once. Waiting for one would time out the test.
    config.limits.stop_ms = 2 * TIMEOUT.as_millis() as u64;
    let identity = authority.issue(CLUSTER, "client");
    for round in 0..3 {
        let server = Running::start(config.clone()).await;
        let mut caller = server
            .caller(authority.client(Some(&identity), HTTP1))
            .await;
        let key = |round: i32| format!("key {round}");
        for earlier in 0..round {
            let answers = caller.operations(vec![get(&key(earlier))]).await;
            assert_eq!(value(&answers[0]), Some(vec![earlier as u8; 9000].into()));
        }
        caller
            .operations(vec![put(&key(round), vec![round as u8; 9000])])
            .await;
        server.stop().await.unwrap();
        drop(caller);
    }
}

#[tokio::test]
async fn reply_does_not_exceed_the_clients_size_limit() {
    let cluster = Cluster::start().await;
    let mut caller = cluster.caller("client").await;
    caller
        .operations(vec![put("a", vec![1; VALUE_BYTES_MAX])])
        .await;
    let reads = (0..100).map(|_| get("a")).collect();
    let got = caller.post("/v1/ops", codec::encode(&request(reads))).await;
    assert_eq!(got.status, 200);
    assert!(got.body.len() <= 80 << 20, "{}", got.body.len());
}
