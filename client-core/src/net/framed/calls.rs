//! The requests and replies of one upgraded connection.

use crate::net::connection::{Body, REPLY_BYTES_MAX};
use annulet_coordinator::SendFailure;
use annulet_protocol::frame::{Decoder, HEADER_BYTES, Header, Kind, Piece};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::io;
use std::mem::take;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

/// The protocol state of a connection, without its socket.
#[derive(Debug, Default)]
pub(super) struct Calls {
    /// By id. A call is removed when its caller stops waiting, which bounds the memory.
    open: BTreeMap<u64, Call>,
    last_id: u64,
    /// The highest id that may have reached the node.
    sent_id: u64,
    /// Frames without a payload that are due: a ping, a pong, and cancellations of sent requests.
    signals: Vec<Header>,
    decoder: Decoder,
    /// Why the connection takes no more requests.
    closed: Option<String>,
    driver: Option<Waker>,
    /// Whether a request began since the last tick.
    has_asked: bool,
    /// Whether anything arrived since the last tick.
    has_heard: bool,
    /// Whether the last tick sent a ping.
    has_pinged: bool,
}

#[derive(Debug)]
struct Call {
    header: Header,
    /// Empty once it is sent.
    request: Body,
    reply: Vec<u8>,
    /// The length of the whole reply, once it has begun to arrive.
    length: Option<usize>,
    has_progress: bool,
    outcome: Option<Result<Header, SendFailure>>,
    caller: Option<Waker>,
}

pub(super) enum Progress {
    /// A part of a reply of this length has arrived.
    Arriving(usize),
    Complete(Header, Vec<u8>),
}

impl Calls {
    pub(super) fn is_closed(&self) -> bool {
        self.closed.is_some()
    }

    /// Whether the socket is no longer needed.
    pub(super) fn is_finished(&self) -> bool {
        self.is_closed() && self.open.values().all(|call| call.outcome.is_some())
    }

    /// The driver is woken when there is output, or the connection closes.
    pub(super) fn register_driver(&mut self, context: &Context<'_>) {
        self.driver.get_or_insert_with(|| context.waker().clone());
    }

    /// Queues a request, and returns its id.
    pub(super) fn begin(&mut self, kind: Kind, request: Body) -> Result<u64, SendFailure> {
        if let Some(why) = &self.closed {
            return Err(SendFailure::NotSent(why.clone()));
        }
        let length = u32::try_from(request.iter().map(Bytes::len).sum::<usize>())
            .map_err(|_| SendFailure::NotSent("the request exceeds 4 GiB".into()))?;
        self.last_id += 1;
        let call = Call {
            header: Header {
                length,
                ..Header::new(kind, self.last_id)
            },
            request,
            reply: Vec::new(),
            length: None,
            has_progress: false,
            outcome: None,
            caller: None,
        };
        self.open.insert(self.last_id, call);
        self.has_asked = true;
        wake(&mut self.driver);
        Ok(self.last_id)
    }

    pub(super) fn poll_call(
        &mut self,
        id: u64,
        context: &Context<'_>,
    ) -> Poll<Result<Progress, SendFailure>> {
        let call = self
            .open
            .get_mut(&id)
            .expect("only its caller removes a call");
        if let Some(outcome) = call.outcome.clone() {
            let reply = take(&mut call.reply);
            return Poll::Ready(outcome.map(|header| Progress::Complete(header, reply)));
        }
        if let Some(length) = call.length
            && take(&mut call.has_progress)
        {
            return Poll::Ready(Ok(Progress::Arriving(length)));
        }
        call.caller = Some(context.waker().clone());
        Poll::Pending
    }

    /// Removes a call, and cancels it if the node may still be working on it.
    pub(super) fn forget(&mut self, id: u64) {
        let call = self.open.remove(&id);
        if call.is_some_and(|call| call.outcome.is_none()) && id <= self.sent_id {
            self.signals.push(Header::new(Kind::Cancel, id));
            wake(&mut self.driver);
        }
    }

    /// Encodes the next frames.
    pub(super) fn take_output(&mut self) -> Vec<u8> {
        let mut out = Vec::new();
        for signal in self.signals.drain(..) {
            signal.encode(&mut out);
        }
        for (id, call) in self.open.range_mut(self.sent_id + 1..) {
            if self.closed.is_some() || out.len() >= COALESCED_BYTES_MAX {
                break;
            }
            out.reserve(HEADER_BYTES + call.header.length as usize);
            call.header.encode(&mut out);
            for piece in take(&mut call.request) {
                out.extend_from_slice(&piece);
            }
            self.sent_id = *id;
        }
        out
    }

    /// # Errors
    /// If the node violates the protocol.
    pub(super) fn handle_input(&mut self, mut input: &[u8]) -> io::Result<()> {
        self.has_heard |= !input.is_empty();
        while let Some(piece) = self.decoder.decode(&mut input).map_err(io::Error::other)? {
            let Header { kind, id, .. } = piece.header;
            match kind {
                Kind::Reply if id <= self.sent_id => {
                    // The call may have been cancelled.
                    if let Some(call) = self.open.get_mut(&id).filter(|c| c.outcome.is_none()) {
                        call.receive(piece)?;
                    }
                }
                Kind::Close => self.close_after(id, "the node is closing the connection"),
                Kind::Ping => self.signal(Kind::Pong),
                Kind::Pong => {}
                Kind::Reply | Kind::Ops | Kind::Get | Kind::Cancel => {
                    let why = format!("the node sent an unexpected {kind:?} frame with id {id}");
                    return Err(io::Error::other(why));
                }
            }
        }
        Ok(())
    }

    /// Pings a node that was asked something and has been silent for a whole period.
    ///
    /// # Errors
    /// If it stays silent for another period.
    pub(super) fn handle_tick(&mut self, period: Duration) -> io::Result<()> {
        let is_asked = take(&mut self.has_asked) || !self.open.is_empty();
        let is_silent = !take(&mut self.has_heard);
        if is_silent && self.has_pinged {
            let why = format!("the connection was silent for {} s", period.as_secs());
            return Err(io::Error::other(why));
        }
        self.has_pinged = is_silent && is_asked;
        if self.has_pinged {
            self.signal(Kind::Ping);
        }
        Ok(())
    }

    /// Takes no more requests, and fails those that are unsent or later than `accepted`.
    pub(super) fn close_after(&mut self, accepted: u64, why: &str) {
        self.closed.get_or_insert_with(|| why.into());
        for (_, call) in self.open.range_mut(accepted.min(self.sent_id) + 1..) {
            call.finish(Err(SendFailure::NotSent(why.into())));
        }
        wake(&mut self.driver);
    }

    /// Fails all calls. The node may have run any request that was sent.
    pub(super) fn fail(&mut self, why: &str) {
        self.close_after(u64::MAX, why);
        for call in self.open.values_mut() {
            call.finish(Err(SendFailure::Unanswered(why.into())));
        }
    }

    fn signal(&mut self, kind: Kind) {
        let signal = Header::new(kind, 0);
        if !self.signals.contains(&signal) {
            self.signals.push(signal);
            wake(&mut self.driver);
        }
    }
}

impl Call {
    fn receive(&mut self, piece: Piece<'_>) -> io::Result<()> {
        let Piece {
            header,
            bytes,
            missing,
        } = piece;
        let length =
            (self.reply.len() + bytes.len() + missing).saturating_add(header.rest as usize);
        if length > REPLY_BYTES_MAX {
            return Err(io::Error::other(format!(
                "the response exceeds {REPLY_BYTES_MAX} bytes"
            )));
        }
        let announced = self.length.replace(length);
        if announced.is_some_and(|announced| announced != length) {
            return Err(io::Error::other(
                "the parts of a response disagree about its length",
            ));
        }
        self.reply.reserve_exact(length - self.reply.len());
        self.reply.extend_from_slice(bytes);
        if self.reply.len() == length {
            self.finish(Ok(header));
        } else if announced.is_none() || missing == 0 {
            self.has_progress = true;
            wake(&mut self.caller);
        }
        Ok(())
    }

    /// The first outcome stands.
    fn finish(&mut self, outcome: Result<Header, SendFailure>) {
        self.outcome.get_or_insert(outcome);
        wake(&mut self.caller);
    }
}

fn wake(waker: &mut Option<Waker>) {
    if let Some(waker) = waker.take() {
        waker.wake();
    }
}

/// Requests share one write until it has this length.
const COALESCED_BYTES_MAX: usize = 16 << 10;
