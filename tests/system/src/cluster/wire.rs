//! Raw requests to a node, with the tests' own TLS settings and without the client library.

use super::{Cluster, TIMEOUT, connect_tcp};
use annulet_protocol::repair::status::RepairReport;
use annulet_protocol::route::Message as _;
use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use std::path::Path;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// TLS with `name`'s certificate, or none.
pub fn tls(cluster: &Cluster, name: Option<&str>) -> Arc<ClientConfig> {
    let certs = cluster.directory().join("certs");
    let chain = |file: &Path| -> Vec<_> {
        let read = CertificateDer::pem_file_iter(file).expect("a certificate");
        read.map(|one| one.expect("a certificate")).collect()
    };
    let mut roots = RootCertStore::empty();
    for authority in chain(&certs.join("ca.pem")) {
        roots.add(authority).expect("a valid CA");
    }
    let provider = Arc::new(annulet_net::tls_provider());
    let config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("supported TLS versions")
        .with_root_certificates(roots);
    Arc::new(match name {
        None => config.with_no_client_auth(),
        Some(name) => {
            let key = PrivateKeyDer::from_pem_file(certs.join(format!("{name}.key")));
            let chain = chain(&certs.join(format!("{name}.pem")));
            let config = config.with_client_auth_cert(chain, key.expect("a key"));
            config.expect("a key that matches the certificate")
        }
    })
}

/// Performs a TLS handshake with the node at an address.
///
/// # Errors
/// If one side does not accept the other.
pub async fn connect(
    address: &str,
    tls: &Arc<ClientConfig>,
) -> std::io::Result<TlsStream<TcpStream>> {
    let (host, _) = address.rsplit_once(':').expect("an address");
    let host = ServerName::try_from(host.to_owned()).expect("a host");
    let tcp = connect_tcp(address).await;
    TlsConnector::from(Arc::clone(tls)).connect(host, tcp).await
}

/// Sends bytes, half-closes the stream and returns all bytes received. A reset is not an error.
pub async fn say(mut stream: impl AsyncRead + AsyncWrite + Unpin, bytes: &[u8]) -> Vec<u8> {
    let mut answer = Vec::new();
    let exchange = async {
        // The node may stop reading early. Only its response matters.
        let _ = stream.write_all(bytes).await;
        let _ = stream.shutdown().await;
        let _ = stream.read_to_end(&mut answer).await;
    };
    timeout(TIMEOUT, exchange).await.expect("an answer in time");
    answer
}

/// Sends bytes with `name`'s certificate, or none, and returns all bytes received.
pub async fn ask(cluster: &Cluster, node: usize, name: Option<&str>, bytes: &[u8]) -> Vec<u8> {
    ask_at(&cluster.address(node), &tls(cluster, name), bytes).await
}

async fn ask_at(address: &str, tls: &Arc<ClientConfig>, bytes: &[u8]) -> Vec<u8> {
    let stream = connect(address, tls).await;
    say(stream.expect("the node's certificate is valid"), bytes).await
}

/// An HTTP/1.1 request whose `content-length` is `announced`.
pub fn http(method: &str, path: &str, kind: &str, announced: usize, body: &[u8]) -> Vec<u8> {
    let mut bytes = format!(
        "{method} {path} HTTP/1.1\r\nhost: test\r\nconnection: close\r\n\
         content-type: {kind}\r\ncontent-length: {announced}\r\n\r\n"
    )
    .into_bytes();
    bytes.extend(body);
    bytes
}

/// The value of a metric on the node at an address, summed over all labels.
pub async fn metric(address: &str, tls: &Arc<ClientConfig>, name: &str) -> f64 {
    let request = http("GET", "/metrics", "text/plain", 0, b"");
    let answer = ask_at(address, tls, &request).await;
    let text = String::from_utf8_lossy(&answer);
    assert!(text.starts_with("HTTP/1.1 200 "), "{text}");
    text.lines().filter_map(|line| value(line, name)).sum()
}

/// The sum of a metric on one node of a cluster.
pub async fn metric_of(cluster: &Cluster, node: usize, name: &str) -> f64 {
    metric(&cluster.address(node), &tls(cluster, Some("tester")), name).await
}

/// The repair status of one node.
pub async fn repair_report(cluster: &Cluster, node: usize) -> RepairReport {
    let request = http("GET", "/v1/repair", "text/plain", 0, b"");
    let answer = ask(cluster, node, Some("tester"), &request).await;
    let body = answer.windows(4).position(|bytes| bytes == b"\r\n\r\n");
    RepairReport::decode(&answer[body.expect("a response") + 4..]).expect("a repair report")
}

/// The value of a line of this name, with labels or without.
fn value(line: &str, name: &str) -> Option<f64> {
    let rest = line.strip_prefix(name)?;
    let (labels, value) = rest.rsplit_once(' ')?;
    let whole = labels.is_empty() || labels.starts_with('{');
    whole.then(|| value.parse().ok())?
}
