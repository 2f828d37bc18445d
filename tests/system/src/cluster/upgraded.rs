//! A connection that is upgraded to frames, independent of the client library.

use super::{Cluster, TIMEOUT, wire};
use annulet_protocol::frame::{HEADER_BYTES, Header, Kind, PATH, PROTOCOL};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::client::TlsStream;

/// The client's end.
#[derive(Debug)]
pub struct Upgraded(TlsStream<TcpStream>);

impl Upgraded {
    /// Connects with the certificate `name`.
    ///
    /// # Errors
    /// The status with which the node declined the upgrade.
    pub async fn open(cluster: &Cluster, node: usize, name: Option<&str>) -> Result<Self, u16> {
        let stream = wire::connect(&cluster.address(node), &wire::tls(cluster, name)).await;
        let mut this = Self(stream.expect("a connection"));
        let headers = format!("host: test\r\nconnection: upgrade\r\nupgrade: {PROTOCOL}");
        this.send(format!("GET {PATH} HTTP/1.1\r\n{headers}\r\n\r\n").as_bytes())
            .await;
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            head.push(this.0.read_u8().await.expect("a response").into());
        }
        match head[9..12].parse().expect("a status") {
            101 => Ok(this),
            status => Err(status),
        }
    }

    /// Writes and flushes.
    pub async fn send(&mut self, bytes: &[u8]) {
        self.0.write_all(bytes).await.expect("an open connection");
        self.0.flush().await.expect("an open connection");
    }

    /// The next frame, or `None` if the node has closed the connection.
    pub async fn receive(&mut self) -> Option<(Header, Vec<u8>)> {
        let read = async {
            let mut header = [0; HEADER_BYTES];
            self.0.read_exact(&mut header).await.ok()?;
            let header = Header::decode(&header).expect("a valid header");
            let mut payload = vec![0; header.length as usize];
            self.0.read_exact(&mut payload).await.ok()?;
            Some((header, payload))
        };
        timeout(TIMEOUT, read).await.expect("a frame in time")
    }

    /// Sends a request whose reply must come next, and returns its status and body.
    pub async fn call(&mut self, kind: Kind, id: u64, payload: &[u8]) -> (u16, Vec<u8>) {
        self.try_call(kind, id, payload)
            .await
            .expect("the node accepts the request")
    }

    /// Like `call`, but returns `None` if the node closes without accepting the request.
    pub async fn try_call(
        &mut self,
        kind: Kind,
        id: u64,
        payload: &[u8],
    ) -> Option<(u16, Vec<u8>)> {
        self.send(&frame(kind, id, payload)).await;
        let mut body = Vec::new();
        loop {
            let (header, part) = self.receive().await.expect("a reply");
            match header.kind {
                Kind::Close if header.id < id => return None,
                Kind::Close => continue,
                _ => {}
            }
            assert_eq!((header.kind, header.id), (Kind::Reply, id));
            body.extend(part);
            if header.rest == 0 {
                return Some((header.status, body));
            }
        }
    }
}

/// An encoded frame.
pub fn frame(kind: Kind, id: u64, payload: &[u8]) -> Vec<u8> {
    let mut header = Header::new(kind, id);
    let mut bytes = Vec::new();
    header.length = payload.len() as u32;
    header.encode(&mut bytes);
    bytes.extend(payload);
    bytes
}
