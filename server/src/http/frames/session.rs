//! The requests and replies of one upgraded connection. Each request goes to the HTTP handler, so
//! that both transports apply the same rules.

use crate::http::accept::{KEEP_ALIVE, Service};
use crate::http::body::{Collector, Source};
use crate::http::respond::Refused;
use crate::http::slots::UnderWay;
use crate::http::unread::Waiting;
use annulet_protocol::codec;
use annulet_protocol::frame::{Decoder, HEADER_BYTES, Header, Kind, PART_BYTES_MAX, Piece};
use annulet_protocol::route::Endpoint;
use bytes::{Buf, BufMut};
use futures_util::future::{AbortHandle, Abortable, BoxFuture, abortable};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use http::header::{ACCEPT_ENCODING, CONTENT_ENCODING, HeaderValue};
use http::{Method, Request, Response, Uri};
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::task::{Context, Poll};
use std::time::Duration;

/// The protocol state of a connection, without its socket.
pub(in crate::http) struct Session {
    service: Service,
    decoder: Decoder,
    upload: Option<Upload>,
    /// The id of the last request that arrived in full.
    accepted: u64,
    running: FuturesUnordered<Abortable<BoxFuture<'static, Reply>>>,
    aborts: BTreeMap<u64, AbortHandle>,
    replies: VecDeque<Reply>,
    /// Frames without a payload that are due, at most one of each kind.
    signals: Vec<Kind>,
    is_closing: bool,
    /// The time since the client last sent anything, counted in ticks.
    silence: Duration,
}

/// A request that is arriving.
struct Upload {
    /// After a refusal, the rest of the payload is discarded.
    body: Result<Collector, Refused>,
    /// The payload of a [`Kind::Get`].
    target: Vec<u8>,
    age: Duration,
    under_way: UnderWay,
}

struct Reply {
    header: Header,
    body: Waiting,
}

impl Session {
    pub(in crate::http) fn new(service: Service) -> Self {
        Self {
            service,
            decoder: Decoder::default(),
            upload: None,
            accepted: 0,
            running: FuturesUnordered::new(),
            aborts: BTreeMap::new(),
            replies: VecDeque::new(),
            signals: Vec::new(),
            is_closing: false,
            silence: Duration::ZERO,
        }
    }

    pub(super) fn upload_time_max(&self) -> Duration {
        Duration::from_millis(self.service.connection.state.limits.request_ms)
    }

    /// Whether no input is taken until a reply has been sent.
    pub(super) fn is_full(&self) -> bool {
        self.running.len() + self.replies.len()
            >= self.service.connection.state.limits.streams as usize
    }

    pub(super) fn has_output(&self) -> bool {
        !self.replies.is_empty() || !self.signals.is_empty()
    }

    pub(super) fn is_finished(&self) -> bool {
        self.is_closing && self.running.is_empty() && !self.has_output()
    }

    /// Stops accepting requests, and tells the client.
    pub(super) fn close(&mut self) {
        self.is_closing = true;
        self.upload = None;
        self.signal(Kind::Close);
    }

    /// Returns how many of the bytes it has used.
    ///
    /// # Errors
    /// If the client violates the protocol.
    pub(super) fn handle_input(&mut self, input: &[u8]) -> io::Result<usize> {
        self.silence = Duration::ZERO;
        let mut unused = input;
        while !self.is_full()
            && let Some(piece) = self.decoder.decode(&mut unused).map_err(io::Error::other)?
        {
            match piece.header.kind {
                Kind::Ops | Kind::Get if self.is_closing => {}
                Kind::Ops | Kind::Get => self.receive(piece)?,
                Kind::Cancel => self.cancel(piece.header.id),
                Kind::Ping => self.signal(Kind::Pong),
                Kind::Pong => {}
                Kind::Reply | Kind::Close => {
                    return Err(io::Error::other(
                        "the client sent a frame that only nodes send",
                    ));
                }
            }
        }
        Ok(input.len() - unused.len())
    }

    /// Advances the timeouts, so that a request needs no timer of its own.
    ///
    /// # Errors
    /// If a request arrives too slowly, or the client does not answer a ping.
    pub(super) fn handle_tick(&mut self, period: Duration) -> io::Result<()> {
        let limit = self.upload_time_max();
        if let Some(upload) = &mut self.upload {
            upload.age += period;
            if upload.age > limit {
                return Err(io::Error::other("timed out reading a request"));
            }
        }
        // A full session would not read the answer.
        if !self.is_full() {
            self.silence += period;
        }
        if self.silence >= 2 * KEEP_ALIVE {
            return Err(io::Error::other("the client did not answer a ping"));
        }
        if self.silence >= KEEP_ALIVE {
            self.signal(Kind::Ping);
        }
        Ok(())
    }

    pub(super) fn poll_requests(&mut self, context: &mut Context<'_>) {
        while let Poll::Ready(Some(finished)) = self.running.poll_next_unpin(context) {
            if let Ok(reply) = finished {
                self.aborts.remove(&reply.header.id);
                self.replies.push_back(reply);
            }
        }
    }

    /// Encodes the next frames. Replies take turns, so a long one does not block the others.
    pub(super) fn take_output(&mut self, out: &mut Vec<u8>) {
        for kind in self.signals.drain(..) {
            let id = if kind == Kind::Close {
                self.accepted
            } else {
                0
            };
            Header::new(kind, id).encode(out);
        }
        while out.len() < PART_BYTES_MAX
            && let Some(mut reply) = self.replies.pop_front()
        {
            let length = reply.body.remaining().min(PART_BYTES_MAX - out.len());
            reply.header.length = length as u32;
            reply.header.rest = (reply.body.remaining() - length) as u32;
            out.reserve(HEADER_BYTES + length);
            reply.header.encode(out);
            out.put((&mut reply.body).take(length));
            if reply.body.has_remaining() {
                self.replies.push_back(reply);
            }
        }
    }

    fn signal(&mut self, kind: Kind) {
        if !self.signals.contains(&kind) {
            self.signals.push(kind);
        }
    }

    fn cancel(&mut self, id: u64) {
        match self.aborts.remove(&id) {
            Some(request) => request.abort(),
            None => self.replies.retain(|reply| reply.header.id != id),
        }
    }

    fn receive(&mut self, piece: Piece<'_>) -> io::Result<()> {
        let Piece {
            header,
            bytes,
            missing,
        } = piece;
        if header.id <= self.accepted {
            return Err(io::Error::other("the client's request ids do not increase"));
        }
        let mut upload = self.upload.take().unwrap_or_else(|| self.begin(header));
        if header.kind == Kind::Get {
            upload.target.extend_from_slice(bytes);
        } else if let Ok(body) = &mut upload.body
            && let Err(refused) = body.extend(bytes)
        {
            upload.body = Err(refused);
        }
        if missing > 0 {
            self.upload = Some(upload);
            return Ok(());
        }
        let mut request = Request::new(Source::Frame(upload.body.map(Collector::finish)));
        if header.kind == Kind::Get {
            *request.uri_mut() = Uri::try_from(upload.target).map_err(io::Error::other)?;
            let zstd = HeaderValue::from_static("zstd");
            request.headers_mut().insert(ACCEPT_ENCODING, zstd);
        } else {
            *request.method_mut() = Method::POST;
            *request.uri_mut() = Uri::from_static(Endpoint::Ops.path());
        }
        self.start(header.id, request, upload.under_way);
        Ok(())
    }

    fn begin(&self, header: Header) -> Upload {
        let most =
            codec::request_bytes_max(self.service.connection.state.view().value_bytes_max as usize);
        Upload {
            body: Collector::new(header.length as usize, most, &self.service.memory),
            target: Vec::new(),
            age: Duration::ZERO,
            under_way: self.service.requests.begin(),
        }
    }

    fn start(&mut self, id: u64, request: Request<Source>, under_way: UnderWay) {
        self.accepted = id;
        let response = self.service.call(request, under_way);
        let mut reply = response
            .map(move |response| Reply::new(id, response))
            .boxed();
        // A read from memory finishes at once, and needs no bookkeeping.
        if let Some(reply) = (&mut reply).now_or_never() {
            self.replies.push_back(reply);
        } else {
            let (reply, abort) = abortable(reply);
            self.aborts.insert(id, abort);
            self.running.push(reply);
        }
    }
}

impl Reply {
    fn new(id: u64, response: Response<Waiting>) -> Self {
        let header = Header {
            is_compressed: response.headers().contains_key(CONTENT_ENCODING),
            status: response.status().as_u16(),
            ..Header::new(Kind::Reply, id)
        };
        let body = response.into_body();
        Self { header, body }
    }
}
