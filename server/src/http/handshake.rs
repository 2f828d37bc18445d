//! The TLS handshake, and an error message for plaintext clients.

use crate::tls::Tls;
use std::io;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

/// A TLS connection begins with a record of this type.
const TLS_HANDSHAKE: u8 = 0x16;
/// The most reads that drain a refused connection.
const DRAIN_READS_MAX: usize = 64;

/// Waits for the first byte. Returns whether there is one: a TCP health check sends none.
pub(super) async fn begins(stream: &TcpStream) -> bool {
    stream.peek(&mut [0]).await.is_ok_and(|read| read > 0)
}

/// Performs the handshake. The caller sets the timeout.
///
/// # Errors
/// If the client does not speak TLS, or either side rejects the other.
pub(super) async fn perform(
    mut stream: TcpStream,
    tls: Arc<Tls>,
) -> io::Result<TlsStream<TcpStream>> {
    stream.set_nodelay(true)?;
    let mut first = [0];
    let read = stream.peek(&mut first).await?;
    if read == 1 && first[0] != TLS_HANDSHAKE {
        refuse_plaintext(&mut stream).await?;
        return Err(io::Error::other("the client did not start a TLS handshake"));
    }
    let accept = TlsAcceptor::from(tls.server())
        .accept(stream)
        .into_fallible();
    match accept.await {
        Ok(stream) => Ok(stream),
        Err((error, mut stream)) => {
            // Make sure that the alert which rustls has written reaches the client.
            stream.shutdown().await?;
            drain(&mut stream).await?;
            Err(error)
        }
    }
}

/// Answers a plaintext client with an HTTP error.
async fn refuse_plaintext(stream: &mut TcpStream) -> io::Result<()> {
    const TEXT: &str = "This port speaks HTTPS: use https:// and a certificate of the cluster.\n";
    let response = format!(
        "HTTP/1.1 400 Bad Request\r\ncontent-type: text/plain; charset=utf-8\r\n\
         content-length: {}\r\nconnection: close\r\n\r\n{TEXT}",
        TEXT.len()
    );
    stream.write_all(response.as_bytes()).await?;
    stream.shutdown().await?;
    drain(stream).await
}

/// Discards a bounded amount of input. Closing a socket with unread bytes resets it, and the client
/// could lose the error message.
async fn drain(stream: &mut TcpStream) -> io::Result<()> {
    let mut unread = [0; 1024];
    for _ in 0..DRAIN_READS_MAX {
        if stream.read(&mut unread).await? == 0 {
            break;
        }
    }
    Ok(())
}
