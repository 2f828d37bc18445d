//! Coalesces the small writes of a connection.
//!
//! If a stream supports vectored writes, h2 writes and flushes each short body separately, which
//! costs a TLS record and a system call per reply. Otherwise h2 first copies bodies of up to 1 KiB
//! into one buffer, as well as the first KiB of a longer body, which is sent with the rest.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The largest TLS record.
const BUFFER_BYTES: usize = 16 << 10;

/// A buffered stream that deliberately does not advertise vectored writes. It holds no buffer while
/// idle, as most connections are.
pub(super) struct Coalescing<S> {
    stream: S,
    waiting: Vec<u8>,
    /// The bytes of `waiting` that have been written.
    written: usize,
}

impl<S: AsyncWrite + Unpin> Coalescing<S> {
    pub(super) fn new(stream: S) -> Self {
        Self {
            stream,
            waiting: Vec::new(),
            written: 0,
        }
    }

    /// Writes out the buffer, and returns how many bytes of `follows` were written with it.
    fn poll_empty(&mut self, context: &mut Context<'_>, follows: &[u8]) -> Poll<io::Result<usize>> {
        while self.written < self.waiting.len() {
            let both = [&self.waiting[self.written..], follows].map(IoSlice::new);
            match ready!(Pin::new(&mut self.stream).poll_write_vectored(context, &both))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.written += written,
            }
        }
        let waited = std::mem::take(&mut self.waiting).len();
        Poll::Ready(Ok(std::mem::take(&mut self.written) - waited))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Coalescing<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Coalescing<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &[u8],
    ) -> Poll<io::Result<usize>> {
        if self.waiting.len() + buffer.len() > BUFFER_BYTES {
            let written = ready!(self.poll_empty(context, buffer))?;
            if written > 0 {
                return Poll::Ready(Ok(written));
            }
        }
        if buffer.len() >= BUFFER_BYTES {
            return Pin::new(&mut self.stream).poll_write(context, buffer);
        }
        if self.waiting.is_empty() {
            self.waiting.reserve_exact(BUFFER_BYTES);
        }
        self.waiting.extend_from_slice(buffer);
        Poll::Ready(Ok(buffer.len()))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_empty(context, &[]))?;
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_empty(context, &[]))?;
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    #[tokio::test]
    async fn writes_arrive_intact_and_in_order_and_flush_frees_the_buffer() {
        let (near, mut far) = tokio::io::duplex(1_000);
        let mut near = Coalescing::new(near);
        let lengths = [
            1,
            100,
            BUFFER_BYTES - 1,
            1,
            BUFFER_BYTES,
            5 * BUFFER_BYTES,
            7,
        ];
        let pieces = (0..).zip(lengths).map(|(n, length)| vec![n; length]);
        let all: Vec<Vec<u8>> = pieces.collect();
        let expected = all.concat();
        let writing = async {
            for piece in &all {
                near.write_all(piece).await.unwrap();
            }
            near.flush().await.unwrap();
            assert_eq!(near.waiting.capacity(), 0);
            near.write_all(b"last").await.unwrap();
            near.shutdown().await.unwrap();
        };
        let mut got = Vec::new();
        let (_, read) = tokio::join!(writing, far.read_to_end(&mut got));
        read.unwrap();
        assert_eq!(got, [expected, b"last".to_vec()].concat());
    }

    /// Accepts every write in full, and records its length.
    #[derive(Default)]
    struct Writes(Vec<usize>);

    impl AsyncWrite for Writes {
        fn poll_write(
            self: Pin<&mut Self>,
            context: &mut Context<'_>,
            buffer: &[u8],
        ) -> Poll<io::Result<usize>> {
            self.poll_write_vectored(context, &[IoSlice::new(buffer)])
        }

        fn poll_write_vectored(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
            buffers: &[IoSlice<'_>],
        ) -> Poll<io::Result<usize>> {
            let length = buffers.iter().map(|buffer| buffer.len()).sum();
            self.0.push(length);
            Poll::Ready(Ok(length))
        }

        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    #[tokio::test]
    async fn buffered_prefix_and_large_write_are_sent_in_one_call() {
        let mut near = Coalescing::new(Writes::default());
        near.write_all(&[1; 1_024]).await.unwrap();
        near.write_all(&[2; 2 * BUFFER_BYTES]).await.unwrap();
        near.flush().await.unwrap();
        assert_eq!(near.stream.0, [1_024 + 2 * BUFFER_BYTES]);
    }

    #[tokio::test]
    async fn small_writes_wait_for_the_flush() {
        let (near, mut far) = tokio::io::duplex(1_000);
        let mut near = Coalescing::new(near);
        near.write_all(b"a").await.unwrap();
        near.write_all(b"b").await.unwrap();
        let mut got = [0; 8];
        let early = tokio::time::timeout(std::time::Duration::ZERO, far.read(&mut got)).await;
        assert!(early.is_err(), "{early:?}");
        near.flush().await.unwrap();
        assert_eq!(far.read(&mut got).await.unwrap(), 2);
    }
}
