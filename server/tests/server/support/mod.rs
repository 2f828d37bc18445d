//! Shared fixtures for whole-node tests: certificates, a node on a free port, a plain HTTP client.

pub(crate) mod many;

use annulet_protocol::codec;
use annulet_protocol::ids::{ClusterId, EpochHash, Incarnation, NodeId, OpId};
use annulet_protocol::message::{
    Answer, DiskState, Failure, Heartbeat, Operation, Read, Reply, Request, Source, Write,
};
use annulet_protocol::record::{Origin, Record};
use annulet_protocol::timestamp::Stamp;
use annulet_server::cluster_file::{ClusterFile, MemberEntry};
use annulet_server::{Config, Server, ServerError, TlsFiles};
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper_util::rt::{TokioExecutor, TokioIo};
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair, SanType};
use rustls::version::TLS13;
use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

pub(crate) const CLUSTER: ClusterId = ClusterId([0xc1; 16]);
pub(crate) const NODE: NodeId = NodeId(1);
pub(crate) const BUCKET: u32 = 1;
/// The largest value that the test cluster accepts.
pub(crate) const VALUE_BYTES_MAX: usize = 1 << 20;
/// Longer than any of these tests should take.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);

/// A heartbeat from this node, which is in the first epoch of another cluster file.
pub(crate) fn heartbeat(node: NodeId) -> Heartbeat {
    Heartbeat {
        cluster: CLUSTER,
        node,
        epoch: 1,
        time_ms: 0,
        disk: DiskState::Ok,
        clock_off: false,
        hash: EpochHash::default(),
        first: 1,
        generation: 0,
        store: None,
        known: None,
        peer_address: None,
        feature_level: annulet_protocol::features::SUPPORTED,
        safe_ms: None,
        repair_lag: None,
        recovering: false,
        start: None,
        replaces: Vec::new(),
        stop: None,
        uptime_s: None,
    }
}

/// A certificate authority.
pub(crate) struct Authority {
    pub(crate) pem: String,
    issuer: Issuer<'static, KeyPair>,
}

/// A certificate and its key, PEM.
pub(crate) struct Identity {
    pub(crate) cert: String,
    pub(crate) key: String,
}

impl Authority {
    pub(crate) fn new() -> Self {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let pem = params.self_signed(&key).unwrap().pem();
        let issuer = Issuer::new(params, key);
        Self { pem, issuer }
    }

    pub(crate) fn issue(&self, cluster: ClusterId, role: &str) -> Identity {
        self.issue_for(&format!("annulet://{cluster}/{role}/test"))
    }

    pub(crate) fn issue_for(&self, uri: &str) -> Identity {
        self.issue_at(&["localhost", "127.0.0.1"], uri)
    }

    /// Issues a certificate for a node at these hosts.
    pub(crate) fn issue_at(&self, hosts: &[&str], uri: &str) -> Identity {
        let hosts: Vec<_> = hosts.iter().map(|host| (*host).to_owned()).collect();
        let mut params = CertificateParams::new(hosts).unwrap();
        params
            .subject_alt_names
            .push(SanType::URI(uri.try_into().unwrap()));
        self.sign(&params)
    }

    pub(crate) fn sign(&self, params: &CertificateParams) -> Identity {
        let key = KeyPair::generate().unwrap();
        let cert = params.signed_by(&key, &self.issuer).unwrap();
        Identity {
            cert: cert.pem(),
            key: key.serialize_pem(),
        }
    }

    /// A client's TLS configuration. Without an identity, the client presents no certificate.
    pub(crate) fn client(&self, identity: Option<&Identity>, alpn: &[u8]) -> ClientConfig {
        let mut roots = RootCertStore::empty();
        roots
            .add(CertificateDer::from_pem_slice(self.pem.as_bytes()).unwrap())
            .unwrap();
        let provider = Arc::new(annulet_net::tls_provider());
        let builder = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])
            .unwrap()
            .with_root_certificates(roots);
        let mut config = match identity {
            None => builder.with_no_client_auth(),
            Some(Identity { cert, key }) => {
                let chain = vec![CertificateDer::from_pem_slice(cert.as_bytes()).unwrap()];
                let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).unwrap();
                builder.with_client_auth_cert(chain, key).unwrap()
            }
        };
        config.alpn_protocols = vec![alpn.to_vec()];
        config
    }
}

/// Writes a node's cluster file and certificates into a directory.
pub(crate) fn write_files(
    directory: &Path,
    authority: &Authority,
    members: Vec<MemberEntry>,
) -> Config {
    let mut file = ClusterFile::new(CLUSTER, "test", members);
    file.value_bytes_max = VALUE_BYTES_MAX as u32;
    std::fs::write(directory.join("cluster.toml"), file.to_text().unwrap()).unwrap();
    write_certificates(directory, authority, &authority.issue(CLUSTER, "peer"));
    let tls = TlsFiles {
        ca: directory.join("ca.pem"),
        cert: directory.join("node.pem"),
        key: directory.join("node.key"),
    };
    let mut config = Config::new(directory.join("data"), "127.0.0.1:0", tls);
    config.cluster = Some(directory.join("cluster.toml"));
    // The test machine's disk usage must not block rebalancing.
    config.limits.disk_soft_percent = 100;
    config.limits.disk_ballast_bytes = Some(1 << 20);
    config
}

pub(crate) fn write_certificates(directory: &Path, authority: &Authority, identity: &Identity) {
    std::fs::write(directory.join("ca.pem"), &authority.pem).unwrap();
    std::fs::write(directory.join("node.pem"), &identity.cert).unwrap();
    std::fs::write(directory.join("node.key"), &identity.key).unwrap();
}

pub(crate) fn member(id: NodeId, address: &str) -> MemberEntry {
    MemberEntry {
        id,
        address: address.to_owned(),
        capacity: 1,
        zone: String::new(),
        region: String::new(),
    }
}

/// The configuration of a single-node cluster.
pub(crate) fn alone(directory: &Path, authority: &Authority) -> Config {
    let config = write_files(directory, authority, vec![member(NODE, "localhost:1")]);
    Config {
        advertise: Some("localhost:1".into()),
        ..config
    }
}

/// A node that serves until this handle is dropped.
pub(crate) struct Running {
    pub(crate) address: SocketAddr,
    stop: Option<oneshot::Sender<()>>,
    task: tokio::task::JoinHandle<Result<(), ServerError>>,
}

impl Running {
    pub(crate) async fn start(config: Config) -> Self {
        Self::serve(Server::bind(config).await.unwrap())
    }

    pub(crate) fn serve(server: Server) -> Self {
        let address = server.local_addr().unwrap();
        let (stop, stopped) = oneshot::channel::<()>();
        let task = tokio::spawn(server.run(async { drop(stopped.await) }));
        Self {
            address,
            stop: Some(stop),
            task,
        }
    }

    /// Asks the node to stop, and waits until it has exited.
    pub(crate) async fn stop(mut self) -> Result<(), ServerError> {
        self.begin_stop();
        tokio::time::timeout(TIMEOUT, self.task)
            .await
            .expect("the node did not stop in time")
            .unwrap()
    }

    /// Waits until the node exits by itself.
    pub(crate) async fn ended(self) -> Result<(), ServerError> {
        tokio::time::timeout(TIMEOUT, self.task)
            .await
            .expect("the node did not exit in time")
            .unwrap()
    }

    pub(crate) fn begin_stop(&mut self) {
        drop(self.stop.take());
    }

    pub(crate) async fn tls(
        &self,
        client: &Arc<ClientConfig>,
    ) -> std::io::Result<TlsStream<TcpStream>> {
        let stream = connect(self.address).await;
        let name = ServerName::try_from("localhost").unwrap();
        TlsConnector::from(client.clone())
            .connect(name, stream)
            .await
    }

    /// Opens an HTTP/1.1 connection.
    pub(crate) async fn caller(&self, client: ClientConfig) -> Caller {
        let stream = self.tls(&Arc::new(client)).await.unwrap();
        Caller::http1(stream).await
    }
}

pub(crate) async fn connect(address: SocketAddr) -> TcpStream {
    let stream = try_connect(address).await.unwrap();
    stream.set_nodelay(true).unwrap();
    stream
}

#[allow(clippy::disallowed_methods)] // A test's own client.
pub(crate) async fn try_connect(address: SocketAddr) -> std::io::Result<TcpStream> {
    TcpStream::connect(address).await
}

/// Listens on a free port.
#[allow(clippy::disallowed_methods)] // The port must be bound before the cluster file names it.
pub(crate) fn listener() -> TcpListener {
    let holder = tokio::net::TcpSocket::new_v4().unwrap();
    holder.bind(([127, 0, 0, 1], 0).into()).unwrap();
    holder.set_reuseaddr(true).unwrap();
    let address = holder.local_addr().unwrap();
    // Keeps other sockets off the port while its server is stopped. Only Linux lets a server bind
    // beside this socket.
    if cfg!(target_os = "linux") {
        std::mem::forget(holder)
    } else {
        drop(holder)
    }
    let listener = std::net::TcpListener::bind(address).unwrap();
    listener.set_nonblocking(true).unwrap();
    TcpListener::from_std(listener).unwrap()
}

#[allow(clippy::disallowed_methods)] // A test's own clock.
pub(crate) fn now_ms() -> u64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap()
        .as_millis() as u64
}

/// An HTTP response.
pub(crate) struct Got {
    pub(crate) status: u16,
    pub(crate) headers: http::HeaderMap,
    pub(crate) body: Bytes,
}

impl Got {
    pub(crate) fn failure(&self) -> Failure {
        codec::decode_failure(&self.body).unwrap()
    }

    pub(crate) fn reply(&self) -> Reply {
        assert_eq!(self.status, 200, "{:?}", codec::decode_failure(&self.body));
        codec::decode_reply(&self.body).unwrap()
    }
}

/// One connection.
pub(crate) enum Caller {
    Http1(hyper::client::conn::http1::SendRequest<Full<Bytes>>),
    Http2(hyper::client::conn::http2::SendRequest<Full<Bytes>>),
}

impl Caller {
    pub(crate) async fn http1(stream: TlsStream<TcpStream>) -> Self {
        let made = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await;
        let (sender, connection) = made.unwrap();
        tokio::spawn(connection);
        Self::Http1(sender)
    }

    pub(crate) async fn http2(stream: TlsStream<TcpStream>) -> Self {
        let executor = TokioExecutor::new();
        let made = hyper::client::conn::http2::handshake(executor, TokioIo::new(stream)).await;
        let (sender, connection) = made.unwrap();
        tokio::spawn(connection);
        Self::Http2(sender)
    }

    pub(crate) async fn send(&mut self, request: http::Request<Full<Bytes>>) -> hyper::Result<Got> {
        let response = match self {
            Self::Http1(sender) => sender.send_request(request).await?,
            Self::Http2(sender) => sender.send_request(request).await?,
        };
        let (parts, body) = response.into_parts();
        Ok(Got {
            status: parts.status.as_u16(),
            headers: parts.headers,
            body: body.collect().await?.to_bytes(),
        })
    }

    pub(crate) async fn get(&mut self, path: &str) -> Got {
        self.send(self.request("GET", path, Bytes::new()))
            .await
            .unwrap()
    }

    pub(crate) async fn post(&mut self, path: &str, body: impl Into<Bytes>) -> Got {
        self.send(self.request("POST", path, body.into()))
            .await
            .unwrap()
    }

    pub(crate) fn request(
        &self,
        method: &str,
        path: &str,
        body: Bytes,
    ) -> http::Request<Full<Bytes>> {
        let uri = match self {
            Self::Http1(_) => path.to_owned(),
            Self::Http2(_) => format!("https://localhost{path}"),
        };
        let builder = http::Request::builder().method(method).uri(uri);
        let builder = builder.header("host", "localhost");
        builder
            .header("content-type", codec::CONTENT_TYPE)
            .body(Full::new(body))
            .unwrap()
    }

    pub(crate) async fn operations(&mut self, operations: Vec<Operation>) -> Vec<Answer> {
        let got = self
            .post("/v1/ops", codec::encode(&request(operations)))
            .await;
        got.reply().results
    }
}

pub(crate) fn request(operations: Vec<Operation>) -> Request {
    Request {
        cluster: CLUSTER,
        epoch: 1,
        budget_ms: 10_000,
        bulk: false,
        to: None,
        groups: true,
        operations,
    }
}

pub(crate) fn put(key: &str, value: impl Into<Bytes>) -> Operation {
    let now_ms = now_ms();
    let op = OpId {
        client: Incarnation([5; 16]),
        sequence: 1,
        first_sent_ms: now_ms,
    };
    let origin = Origin {
        stamp: Stamp::at(now_ms),
        op,
    };
    Operation::Write(Write {
        bucket: BUCKET,
        key: Bytes::copy_from_slice(key.as_bytes()),
        source: Source::FirstHand,
        record: Record::seal(BUCKET, key.as_bytes(), origin, Some(value.into()), None),
        gone: false,
        forward: false,
    })
}

pub(crate) fn get(key: &str) -> Operation {
    Operation::Read(Read::new(BUCKET, Bytes::copy_from_slice(key.as_bytes())))
}

/// The value in an answer, or `None` if the key is absent.
pub(crate) fn value(answer: &Answer) -> Option<Bytes> {
    match answer {
        Answer::Found(record) => Some(record.value.clone()),
        Answer::Absent(_) => None,
        other => panic!("{other:?}"),
    }
}

/// Polls until a condition holds, and panics after `TIMEOUT`.
pub(crate) async fn eventually(mut condition: impl AsyncFnMut() -> bool) {
    let waiting = async {
        while !condition().await {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, waiting)
        .await
        .expect("timed out waiting for the condition");
}
