//! A connection that was upgraded to [frames](annulet_protocol::frame).
//!
//! One task owns the socket. Callers queue their requests in [`Calls`], and the task fills in the
//! replies.

mod calls;

use super::connection::{Body, SILENT_MAX, describe, unpack};
use annulet_coordinator::SendFailure;
use annulet_protocol::frame::{Kind, PATH, PROTOCOL};
use annulet_protocol::sync::Mutex;
use bytes::Bytes;
use calls::{Calls, Progress};
use http::header::{CONNECTION, HOST, UPGRADE};
use http::{Request, StatusCode};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use std::future::poll_fn;
use std::io::{self, ErrorKind};
use std::mem::DropGuard;
use std::pin::Pin;
use std::sync::{Arc, MutexGuard};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncBufRead, AsyncWrite};
use tokio::time::{Interval, MissedTickBehavior, interval};

/// An open connection. Dropping it closes the socket.
#[derive(Debug)]
pub(crate) struct Framed(Arc<Mutex<Calls>>);

impl Framed {
    /// Asks the node for the upgrade. The inner error is the status with which it declined.
    pub(super) async fn upgrade<S>(
        stream: S,
        address: &str,
    ) -> Result<Result<Self, StatusCode>, Box<dyn std::error::Error + Send + Sync>>
    where
        S: AsyncBufRead + AsyncWrite + Unpin + Send + 'static,
    {
        let request = Request::get(PATH)
            .header(HOST, address)
            .header(CONNECTION, "upgrade")
            .header(UPGRADE, PROTOCOL)
            .body(String::new())?;
        let (mut sender, mut connection) = http1::handshake(TokioIo::new(stream)).await?;
        let status = async move { sender.send_request(request).await.map(|r| r.status()) };
        // The request fails only once a failed connection is dropped.
        let parts = async move { (&mut connection).await.map(|()| connection.into_parts()) };
        match tokio::join!(status, parts) {
            (Ok(status), _) if status != StatusCode::SWITCHING_PROTOCOLS => Ok(Err(status)),
            (Ok(_), Ok(parts)) => Ok(Ok(Self::over(
                parts.io.into_inner(),
                &parts.read_buf,
                SILENT_MAX,
            )?)),
            (Err(error), _) if !error.is_canceled() => Err(error.into()),
            (_, Err(error)) | (Err(error), _) => Err(error.into()),
        }
    }

    /// Starts the task. `received` are the bytes that arrived with the upgrade.
    fn over<S>(stream: S, received: &[u8], silent_max: Duration) -> io::Result<Self>
    where
        S: AsyncBufRead + AsyncWrite + Unpin + Send + 'static,
    {
        let calls = Arc::<Mutex<Calls>>::default();
        lock(&calls).handle_input(received)?;
        let mut ticks = interval(silent_max);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        ticks.reset();
        let mut driver = Driver {
            stream,
            calls: Arc::clone(&calls),
            out: Vec::new(),
            written: 0,
            is_writable: true,
            ticks,
        };
        tokio::spawn(async move {
            if let Err(error) = poll_fn(|context| driver.poll(context)).await {
                lock(&driver.calls).fail(&describe(&error));
            }
        });
        Ok(Self(calls))
    }

    /// Whether it takes no more requests.
    pub(super) fn is_closed(&self) -> bool {
        lock(&self.0).is_closed()
    }

    /// Sends a request, and reports the reply's length whenever a part of it has arrived. Dropping
    /// the future cancels the request.
    pub(super) async fn exchange(
        &self,
        kind: Kind,
        body: Body,
        mut arrives: impl FnMut(usize),
    ) -> Result<(StatusCode, Bytes), SendFailure> {
        let id = lock(&self.0).begin(kind, body)?;
        let _open = DropGuard::new(id, |id| lock(&self.0).forget(id));
        let (header, body) = loop {
            match poll_fn(|context| lock(&self.0).poll_call(id, context)).await? {
                Progress::Arriving(length) => arrives(length),
                Progress::Complete(header, body) => break (header, body),
            }
        };
        arrives(body.len());
        let status = StatusCode::from_u16(header.status).expect("the decoder checks the status");
        if header.is_compressed {
            return Ok((status, unpack(&body).map_err(SendFailure::Unanswered)?));
        }
        Ok((status, body.into()))
    }
}

impl Drop for Framed {
    fn drop(&mut self) {
        lock(&self.0).fail(CLOSED);
    }
}

/// Moves bytes between the socket and the calls.
struct Driver<S> {
    stream: S,
    calls: Arc<Mutex<Calls>>,
    /// Encoded frames. More are added only after these are flushed.
    out: Vec<u8>,
    written: usize,
    is_writable: bool,
    ticks: Interval,
}

impl<S: AsyncBufRead + AsyncWrite + Unpin> Driver<S> {
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        lock(&self.calls).register_driver(context);
        // Reading first keeps requests off a connection that the node has closed.
        let mut records = 0;
        while self.poll_read(context)?.is_ready() {
            records += 1;
            if records == RECORDS_MAX {
                context.waker().wake_by_ref();
                break;
            }
        }
        if self.is_writable
            && let Poll::Ready(Err(error)) = self.poll_write(context)
        {
            // The node's last frames may still be readable.
            self.is_writable = false;
            lock(&self.calls).close_after(u64::MAX, &describe(&error));
        }
        while self.ticks.poll_tick(context).is_ready() {
            lock(&self.calls).handle_tick(self.ticks.period())?;
        }
        if lock(&self.calls).is_finished() {
            // Nothing depends on the TLS alert, so it gets one attempt.
            let _ = Pin::new(&mut self.stream).poll_shutdown(context);
            return Poll::Ready(Ok(()));
        }
        Poll::Pending
    }

    fn poll_read(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let input = match ready!(Pin::new(&mut self.stream).poll_fill_buf(context)) {
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => &[],
            input => input?,
        };
        let length = input.len();
        if length == 0 {
            return Poll::Ready(Err(io::Error::other("the node closed the connection")));
        }
        lock(&self.calls).handle_input(input)?;
        Pin::new(&mut self.stream).consume(length);
        Poll::Ready(Ok(()))
    }

    fn poll_write(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut stream = Pin::new(&mut self.stream);
        loop {
            if self.out.is_empty() {
                self.out = lock(&self.calls).take_output();
            }
            if self.out.is_empty() {
                return Poll::Ready(Ok(()));
            }
            while self.written < self.out.len() {
                match ready!(
                    stream
                        .as_mut()
                        .poll_write(context, &self.out[self.written..])
                )? {
                    0 => return Poll::Ready(Err(ErrorKind::WriteZero.into())),
                    written => self.written += written,
                }
            }
            ready!(stream.as_mut().poll_flush(context))?;
            self.out = Vec::new();
            self.written = 0;
        }
    }
}

/// A runtime that shuts down drops the task, and callers on other runtimes must learn of it.
impl<S> Drop for Driver<S> {
    fn drop(&mut self) {
        lock(&self.calls).fail(CLOSED);
    }
}

/// Locks the calls.
fn lock(calls: &Mutex<Calls>) -> MutexGuard<'_, Calls> {
    calls.lock()
}

const CLOSED: &str = "the connection is closed";
/// The most TLS records that are read before requests are written and callers run.
const RECORDS_MAX: usize = 16;

#[cfg(test)]
mod tests;
