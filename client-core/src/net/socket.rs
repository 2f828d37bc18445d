//! A socket that does not raise SIGPIPE when the peer has closed it.
//!
//! SIGPIPE kills a process that does not ignore it, and a library cannot choose that: Rust, Python
//! and Node programs ignore it, but Swift programs do not. The standard library suppresses the
//! signal for plain writes, but not for vectored ones.

use crate::platform::send;
use std::io::{ErrorKind, IoSlice, Result};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

/// A TCP stream whose vectored writes suppress SIGPIPE.
#[derive(Debug)]
pub(super) struct Socket(pub(super) TcpStream);

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<Result<()>> {
        Pin::new(&mut self.0).poll_read(context, buffer)
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<Result<usize>> {
        Pin::new(&mut self.0).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffers: &[IoSlice<'_>],
    ) -> Poll<Result<usize>> {
        loop {
            ready!(self.0.poll_write_ready(context))?;
            match send(&self.0, buffers) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                sent => return Poll::Ready(sent),
            }
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}

#[cfg(all(test, target_os = "linux"))]
#[expect(clippy::disallowed_methods, reason = "sockets are tested here")]
mod tests {
    use super::*;
    use nix::sys::signal::{SigSet, Signal};
    use tokio::io::AsyncWriteExt;
    use tokio::net::TcpListener;

    /// Whether SIGPIPE was raised for this thread, which has blocked it.
    fn is_raised() -> bool {
        let status = std::fs::read_to_string("/proc/thread-self/status").expect("it is there");
        let pending = status.lines().find_map(|line| line.strip_prefix("SigPnd:"));
        let pending = pending.expect("its signals are told").trim();
        let pending = u64::from_str_radix(pending, 16).expect("a set of signals");
        pending >> (Signal::SIGPIPE as u64 - 1) & 1 == 1
    }

    /// Writes until it is noticed that the other side has gone.
    async fn write(mut socket: impl AsyncWrite + Unpin) {
        let parts = [IoSlice::new(b"one"), IoSlice::new(b"two")];
        let error = loop {
            match socket.write_vectored(&parts).await {
                Ok(_) => tokio::task::yield_now().await,
                Err(error) => break error,
            }
        };
        assert!(matches!(
            error.kind(),
            ErrorKind::BrokenPipe | ErrorKind::ConnectionReset
        ));
        // Whichever came first, the next one finds the socket closed.
        assert!(socket.write_vectored(&parts).await.is_err());
    }

    #[tokio::test]
    async fn a_write_to_a_socket_that_the_other_side_has_closed_raises_no_signal() {
        let pipe = SigSet::from(Signal::SIGPIPE);
        pipe.thread_block().expect("it can be blocked");
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("it has one");
        let gone = async || {
            let socket = TcpStream::connect(address).await.expect("it listens");
            drop(listener.accept().await.expect("it was connected"));
            socket
        };
        write(Socket(gone().await)).await;
        assert!(!is_raised());
        // A socket as it is: this is what would have happened.
        write(gone().await).await;
        assert!(is_raised());
        pipe.wait().expect("it is taken back");
    }
}
