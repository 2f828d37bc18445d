//! Reads request bodies within the size, memory and time limits.

use super::respond::{Refused, overloaded, refusal};
use crate::budget::{Budget, Share};
use crate::clock;
use crate::state::State;
use annulet_protocol::codec::CONTENT_TYPE;
use annulet_protocol::message::FailureKind;
use bytes::{Bytes, BytesMut};
use http::{HeaderMap, Request, StatusCode, header};
use http_body_util::BodyExt;
use hyper::body::{Body, Incoming};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout_at;

/// The body of an incoming request.
#[derive(Debug)]
pub(crate) struct Arriving {
    pub(super) body: Source,
    /// The connection's memory budget for requests and replies. It is not per address or
    /// certificate, because many clients may share one.
    pub(super) memory: Arc<Budget>,
}

/// The transport of a body.
#[derive(Debug)]
pub(super) enum Source {
    Http(Incoming),
    /// A frame is read before its request starts.
    Frame(Result<(Bytes, Share), Refused>),
}

/// Reads a body of at most `most` bytes, and reserves memory for it.
///
/// # Errors
/// 415 for a wrong content type, 413 as soon as it is known to be too long, 503 if the memory
/// budget is exhausted, 408 on timeout, and 400 if it is truncated.
pub(super) async fn message(
    state: &State,
    request: Request<Arriving>,
    most: usize,
) -> Result<(Bytes, Share), Refused> {
    receive(state, request, most, Timeout::Whole).await
}

/// What `limits.request_ms` bounds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Timeout {
    Whole,
    /// The wait for each piece, because a peer's transfer takes as long as its link needs.
    EachPiece,
}

/// Like [`message`], with a choice of the timeout.
///
/// # Errors
/// As [`message`].
pub(super) async fn receive(
    state: &State,
    request: Request<Arriving>,
    most: usize,
    timeout: Timeout,
) -> Result<(Bytes, Share), Refused> {
    let (head, Arriving { body, memory }) = request.into_parts();
    let (bytes, share) = match body {
        Source::Http(body) => {
            let collector = collector(&head.headers, &body, most, &memory)?;
            let time = Duration::from_millis(state.limits.request_ms);
            collect(body, collector, time, timeout).await?
        }
        Source::Frame(collected) => collected?,
    };
    state.metrics.received_bytes.inc_by(bytes.len() as u64);
    Ok((bytes, share))
}

fn collector(
    headers: &HeaderMap,
    body: &Incoming,
    most: usize,
    memory: &Arc<Budget>,
) -> Result<Collector, Refused> {
    let content_type = headers.get(header::CONTENT_TYPE);
    if content_type.is_none_or(|is| is != CONTENT_TYPE) {
        let why = format!("the request body must have content type {CONTENT_TYPE}");
        return Err(refusal(
            StatusCode::UNSUPPORTED_MEDIA_TYPE,
            FailureKind::InvalidInput,
            why,
        ));
    }
    let announced = usize::try_from(body.size_hint().lower()).unwrap_or(usize::MAX);
    Collector::new(announced, most, memory)
}

async fn collect(
    mut body: Incoming,
    mut collector: Collector,
    time: Duration,
    timeout: Timeout,
) -> Result<(Bytes, Share), Refused> {
    let timed_out = |_| {
        let why = "timed out reading the request body";
        refusal(StatusCode::REQUEST_TIMEOUT, FailureKind::InvalidInput, why)
    };
    let mut deadline = clock::now() + time;
    while let Some(frame) = timeout_at(deadline.into(), body.frame())
        .await
        .map_err(timed_out)?
    {
        if timeout == Timeout::EachPiece {
            deadline = clock::now() + time;
        }
        let frame = frame.map_err(|error| {
            let why = format!("failed to read the request body: {error}");
            refusal(StatusCode::BAD_REQUEST, FailureKind::InvalidInput, why)
        })?;
        if let Ok(data) = frame.into_data() {
            collector.push(data)?;
        }
    }
    Ok(collector.finish())
}

/// Assembles a body. It takes memory as bytes arrive, so a client that announces much and sends
/// little does not exclude others.
pub(super) struct Collector {
    /// The only piece so far, if it did not have to be copied.
    first: Bytes,
    all: BytesMut,
    announced: usize,
    most: usize,
    share: Share,
}

impl Collector {
    pub(super) fn new(
        announced: usize,
        most: usize,
        memory: &Arc<Budget>,
    ) -> Result<Self, Refused> {
        if announced > most {
            return Err(too_long(most));
        }
        Ok(Self {
            first: Bytes::new(),
            all: BytesMut::new(),
            announced,
            most,
            share: memory.take(0).ok_or_else(no_memory)?,
        })
    }

    pub(super) fn extend(&mut self, data: &[u8]) -> Result<(), Refused> {
        let length = self.admit(data.len())?;
        if self.all.is_empty() {
            self.all
                .reserve(self.announced.min(RESERVE_MAX).max(length));
            self.all.extend_from_slice(&std::mem::take(&mut self.first));
        } else if length > self.all.capacity() {
            // The client has sent a substantial part, so reserve the rest and reallocate only once.
            self.all
                .reserve(self.announced.max(length) - self.all.len());
        }
        self.all.extend_from_slice(data);
        Ok(())
    }

    pub(super) fn finish(self) -> (Bytes, Share) {
        let Self {
            first, all, share, ..
        } = self;
        (if all.is_empty() { first } else { all.freeze() }, share)
    }

    /// Like `extend`, but does not copy a body that arrives in one piece.
    fn push(&mut self, data: Bytes) -> Result<(), Refused> {
        if !self.first.is_empty() || !self.all.is_empty() {
            return self.extend(&data);
        }
        self.admit(data.len())?;
        self.first = data;
        Ok(())
    }

    /// Takes memory for more bytes, and returns the body's length with them.
    fn admit(&mut self, more: usize) -> Result<usize, Refused> {
        let length = self.first.len() + self.all.len() + more;
        if length > self.most {
            return Err(too_long(self.most));
        }
        self.share
            .grow(more)
            .then_some(length)
            .ok_or_else(no_memory)
    }
}

fn no_memory() -> Refused {
    overloaded("too many request bytes are in flight")
}

/// Limit on the buffer preallocated from `Content-Length`. It fits a 1 MiB value.
const RESERVE_MAX: usize = (1 << 20) + (64 << 10);

fn too_long(most: usize) -> Refused {
    let why = format!("the request body exceeds {most} bytes");
    refusal(
        StatusCode::PAYLOAD_TOO_LARGE,
        FailureKind::InvalidInput,
        why,
    )
}
