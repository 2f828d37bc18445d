//! Serves a connection that was upgraded to [frames](annulet_protocol::frame).
//!
//! One task reads the requests, runs them and writes the replies. A request that need not wait is
//! answered in the poll that read it. An idle connection holds no buffer.

mod session;

pub(super) use session::Session;

use super::accept::{IDLE_GRACE, KEEP_ALIVE};
use super::body::Arriving;
use super::repoll::repolling;
use super::respond::{Refused, Response, refusal};
use crate::state::State;
use annulet_protocol::frame::PROTOCOL;
use annulet_protocol::message::FailureKind;
use http::header::{CONNECTION, HeaderValue, UPGRADE};
use http::{Request, StatusCode, Version};
use std::future::poll_fn;
use std::io::{self, ErrorKind};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncBufRead, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Interval, MissedTickBehavior, interval, timeout};
use tokio_rustls::server::TlsStream;

/// Answers the request for an upgrade.
pub(super) fn upgrade(state: &State, request: &Request<Arriving>) -> Result<Response, Refused> {
    if !state.frames {
        let why = "this node has `frames = false`: use `POST /v1/ops`";
        return Err(refusal(StatusCode::NOT_FOUND, FailureKind::NotFound, why));
    }
    let protocol = HeaderValue::from_static(PROTOCOL);
    if request.version() != Version::HTTP_11 || request.headers().get(UPGRADE) != Some(&protocol) {
        let why = format!("this endpoint requires HTTP/1.1 and `Upgrade: {PROTOCOL}`");
        return Err(refusal(
            StatusCode::BAD_REQUEST,
            FailureKind::InvalidInput,
            why,
        ));
    }
    let mut response = Response::default();
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    let headers = response.headers_mut();
    headers.insert(CONNECTION, HeaderValue::from_static("upgrade"));
    headers.insert(UPGRADE, protocol);
    Ok(response)
}

/// Moves bytes between a socket and its [`Session`].
pub(super) struct Connection {
    stream: TlsStream<TcpStream>,
    session: Session,
    /// Encoded frames. More are added only after these are flushed.
    out: Vec<u8>,
    written: usize,
    ticks: Interval,
}

impl Connection {
    pub(super) fn new(stream: TlsStream<TcpStream>, session: Session) -> Self {
        let period = session.upload_time_max().min(KEEP_ALIVE) / 2;
        let mut ticks = interval(period.max(Duration::from_millis(1)));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        ticks.reset();
        Self {
            stream,
            session,
            out: Vec::new(),
            written: 0,
            ticks,
        }
    }

    /// Serves until the client closes the connection. It is safe to cancel.
    pub(super) async fn serve(&mut self) -> io::Result<()> {
        repolling(poll_fn(|context| self.poll(context))).await
    }

    /// Names the last accepted request, answers all up to it, and closes the connection.
    pub(super) async fn close(&mut self) -> io::Result<()> {
        self.session.close();
        self.serve().await?;
        self.stream.shutdown().await?;
        // Closing a socket with unread bytes resets it, which can discard the last replies.
        let mut sink = tokio::io::sink();
        let _ = timeout(IDLE_GRACE, tokio::io::copy_buf(&mut self.stream, &mut sink)).await;
        Ok(())
    }

    fn poll(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            let read = self.poll_read(context)?;
            if read == Poll::Ready(Input::Closed) {
                return Poll::Ready(Ok(()));
            }
            self.session.poll_requests(context);
            let is_flushed = self.poll_write(context)?.is_ready();
            if is_flushed && self.session.is_finished() {
                return Poll::Ready(Ok(()));
            }
            while self.ticks.poll_tick(context).is_ready() {
                self.session.handle_tick(self.ticks.period())?;
            }
            let can_read = read.is_ready() && !self.session.is_full();
            let can_write = is_flushed && self.session.has_output();
            if !can_read && !can_write {
                return Poll::Pending;
            }
        }
    }

    fn poll_read(&mut self, context: &mut Context<'_>) -> Poll<io::Result<Input>> {
        for _ in 0..RECORDS_MAX {
            if self.session.is_full() {
                break;
            }
            let input = ready!(Pin::new(&mut self.stream).poll_fill_buf(context))?;
            if input.is_empty() {
                return Poll::Ready(Ok(Input::Closed));
            }
            let used = self.session.handle_input(input)?;
            Pin::new(&mut self.stream).consume(used);
        }
        Poll::Ready(Ok(Input::Paused))
    }

    /// Writes and flushes one buffer of frames.
    fn poll_write(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.out.is_empty() {
            self.session.take_output(&mut self.out);
        }
        let mut stream = Pin::new(&mut self.stream);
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
        ready!(stream.poll_flush(context))?;
        self.out = Vec::new();
        self.written = 0;
        Poll::Ready(Ok(()))
    }
}

/// Why reading stopped although the socket did not block.
#[derive(PartialEq)]
enum Input {
    Paused,
    Closed,
}

/// The most TLS records that are read before replies are written.
const RECORDS_MAX: usize = 8;
