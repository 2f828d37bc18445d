//! A connection that knows whether its bytes are moving.

use crate::net;
use annulet_protocol::sync::Mutex;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

/// Progress is sampled this many times within a timeout.
const SAMPLES: u32 = 8;

/// A TCP stream that counts the bytes in both directions.
pub(super) struct Metered(Arc<Mutex<Counted>>);

/// Observes a [`Metered`] stream, and does not keep it open.
#[derive(Clone)]
pub(super) struct Meter(Weak<Mutex<Counted>>);

struct Counted {
    stream: TcpStream,
    bytes: u64,
}

impl Metered {
    pub(super) fn new(stream: TcpStream) -> (Self, Meter) {
        let counted = Arc::new(Mutex::new(Counted { stream, bytes: 0 }));
        let meter = Meter(Arc::downgrade(&counted));
        (Self(counted), meter)
    }
}

impl Meter {
    /// Returns once nothing has been received or acknowledged for this long.
    pub(super) async fn stalled(&self, timeout: Duration) {
        let mut last = self.moved();
        let mut idle = 0;
        while idle < SAMPLES {
            tokio::time::sleep(timeout / SAMPLES).await;
            let moved = self.moved();
            idle = if moved == last { idle + 1 } else { 0 };
            last = moved;
        }
    }

    /// The bytes received and acknowledged. A write only fills the kernel's buffer, which on a slow
    /// link takes much longer than the timeout to drain.
    fn moved(&self) -> Option<u64> {
        let counted = self.0.upgrade()?;
        let Counted { stream, bytes } = &*counted.lock();
        Some(bytes.wrapping_sub(net::unacknowledged(stream)))
    }
}

impl AsyncRead for Metered {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut counted = self.0.lock();
        let before = buffer.filled().len();
        ready!(Pin::new(&mut counted.stream).poll_read(context, buffer))?;
        counted.bytes += (buffer.filled().len() - before) as u64;
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Metered {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut counted = self.0.lock();
        let written = ready!(Pin::new(&mut counted.stream).poll_write_vectored(context, slices))?;
        counted.bytes += written as u64;
        Poll::Ready(Ok(written))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0.lock().stream).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0.lock().stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::support::TIMEOUT;
    use futures_util::FutureExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    #[tokio::test]
    async fn a_transfer_stalls_only_when_no_byte_moves() {
        let listener = net::listen("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let (mut near, meter) = Metered::new(net::connect(&address).await.unwrap());
        let mut far = listener.accept().await.unwrap().0;
        let timeout = Duration::from_millis(80);
        let mut stalled = std::pin::pin!(meter.stalled(timeout));
        for _ in 0..4 * SAMPLES {
            far.write_u8(1).await.unwrap();
            near.read_u8().await.unwrap();
            assert!(stalled.as_mut().now_or_never().is_none());
            tokio::time::sleep(timeout / SAMPLES).await;
        }
        tokio::time::timeout(TIMEOUT, stalled).await.unwrap();
    }
}
