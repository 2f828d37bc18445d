//! The I/O layer of a simulated client. It batches messages into calls, times calls out, passes
//! replies to the operations, and fetches views.

use super::batch::records;
use super::client::{Call, TOGETHER_MAX};
use super::network::Link;
use super::scenario::Micros;
use super::server::{Return, State};
use super::world::{Event, World};
use annulet_coordinator::client::Heard;
use annulet_coordinator::policy::admission::Class;
use annulet_coordinator::policy::throttle;
use annulet_coordinator::{Attempt, Outgoing, SendFailure};
use annulet_coordinator::{Error, ErrorKind};
use annulet_protocol::codec;
use annulet_protocol::ids::NodeId;
use annulet_protocol::message::{Answer, Operation, Request};
use annulet_ring::quorum::Side;
use bytes::Bytes;
use rand::RngExt;
use std::sync::Arc;

fn side(is_read: bool) -> Side {
    if is_read { Side::Read } else { Side::Write }
}

impl World {
    /// Sends the queued messages.
    pub(crate) fn client_sends(&mut self, client: usize, life: u32) {
        if self.clients[client].life != life {
            return;
        }
        self.clients[client].sending = false;
        let outbox = std::mem::take(&mut self.clients[client].outbox);
        for ((node, _), mut messages) in outbox {
            messages.retain(|(op, send)| {
                let running = self.clients[client].operations.get(op);
                running.is_none_or(|running| running.machine.awaits(send.node, send.attempt))
            });
            let is_turn =
                |(_, send): &mut (u64, Outgoing)| Class::of(&send.operation) == Class::Queue;
            for alone in messages.extract_if(.., is_turn) {
                self.send_call(client, node, vec![alone]);
            }
            while !messages.is_empty() {
                let rest = messages.split_off(messages.len().min(TOGETHER_MAX));
                self.send_call(client, node, messages);
                messages = rest;
            }
        }
    }

    /// Cancels a message whose reply is no longer needed. It is dropped if it is still queued.
    pub(crate) fn cancel_message(&mut self, client: usize, op: u64, node: NodeId, named: Attempt) {
        let at = &mut self.clients[client];
        let message = |(of, send): &(u64, Outgoing)| *of == op && send.attempt == named;
        let waiting = at.outbox.iter_mut().filter(|((to, _), _)| *to == node);
        let mut unsent = false;
        for (_, messages) in waiting {
            unsent |= messages.iter().any(message);
            messages.retain(|sent| !message(sent));
        }
        let name = if unsent {
            "cancelled_unsent"
        } else {
            "cancelled"
        };
        self.coverage.hit("path", name);
    }

    fn send_call(&mut self, client: usize, node: NodeId, sends: Vec<(u64, Outgoing)>) {
        if sends.len() > 1 {
            self.coverage.hit("network", "batch");
        }
        let server = self.server_of(node);
        let messages = sends
            .iter()
            .map(|(op, s)| (*op, s.node, s.attempt))
            .collect();
        let budget_ms = sends.iter().map(|(_, s)| s.budget_ms).min().unwrap_or(0);
        let request = Request {
            cluster: self.clients[client].core.view().cluster,
            epoch: sends.iter().map(|(_, s)| s.epoch).max().unwrap_or(0),
            budget_ms,
            bulk: false,
            to: None,
            groups: false,
            operations: sends.into_iter().map(|(_, s)| s.operation).collect(),
        };
        let is_read = request.operations.iter().all(|operation| {
            use Operation::{Read, ReadMany, ReadRegister, Scan};
            matches!(operation, Read(_) | ReadMany(_) | ReadRegister(_) | Scan(_))
        });
        let call = self.next_number();
        let life = self.clients[client].life;
        self.clients[client].calls.insert(
            call,
            Call {
                server,
                sent_us: self.now_us,
                messages,
                is_read,
                open: true,
            },
        );
        self.record_request(client, node, &request, is_read);
        let timeout_ms = self.scenario.timeout_ms.min(u64::from(budget_ms) + 1);
        self.schedule(timeout_ms * 1_000, Event::CallFails { client, life, call });
        let link = Link::Request(client, server);
        let unreachable = self.network.is_cut(link) && self.rng.random_bool(0.5)
            || self.network.refusing == Some(server)
            || matches!(self.servers[server].state, State::Down | State::Perished);
        if unreachable {
            self.record_unreachable(server);
            let delay_us = self.rng.random_range(100..3_000);
            return self.schedule(delay_us, Event::CallNotSent { client, life, call });
        }
        let bytes = self.encode_as(client, &request);
        let fate = self.network.fate(link);
        match fate.copies.len() {
            0 => self.coverage.hit("network", "request_lost"),
            1 => {}
            _ => self.record_duplicate(&request, client, call),
        }
        if fate.spike {
            self.coverage.hit("network", "delay_spike");
        }
        for delay_us in fate.copies {
            let from = Return::Client(client, life, call);
            let bytes = bytes.clone();
            let event = Event::RequestArrives {
                server,
                from,
                bytes,
            };
            let lag_us = self.network.lag_us(server, self.now_us);
            self.schedule(delay_us + lag_us, event);
        }
    }

    fn record_request(&mut self, client: usize, node: NodeId, request: &Request, is_read: bool) {
        let now_ms = self.client_now(client).mono_ms;
        let peers = &mut self.clients[client].core.peers;
        if is_read {
            peers.record_sent(node, request.operations.len() as u64);
        }
        if Class::of(&request.operations[0]) != Class::Queue {
            peers.record_asked(side(is_read), node, now_ms);
        }
    }

    fn record_duplicate(&mut self, request: &Request, client: usize, call: u64) {
        self.coverage.hit("network", "request_duplicated");
        let messages = &self.clients[client].calls[&call].messages;
        for (operation, (op, ..)) in request.operations.iter().zip(messages) {
            if let Operation::Accept(_) = operation {
                self.histories.doubled(*op);
                self.locks.doubled(*op);
            }
            for record in records(operation) {
                let head = &record.head;
                self.oracle.doubled(head.version);
                self.oracle.touches.doubled(head.version, head.expiry);
            }
            if let Operation::Touch(touch) = operation {
                let touches = &mut self.oracle.touches;
                touches.doubled(touch.version, Some(touch.expiry));
            }
            if let Operation::AssignDot(assign) = operation {
                self.oracle.causal.doubled(&assign.write.value);
            }
        }
    }

    /// A call fails without a reply. `sent`: the request may have arrived.
    pub(crate) fn call_fails(&mut self, client: usize, life: u32, call: u64, sent: bool) {
        let at = &mut self.clients[client];
        let Some(open) = at
            .calls
            .get_mut(&call)
            .filter(|c| at.life == life && c.open)
        else {
            return;
        };
        open.open = false;
        let messages = open.messages.clone();
        let node = messages[0].1;
        let is_read = open.is_read;
        if is_read {
            at.core.peers.record_over(node, messages.len() as u64);
        }
        at.core.peers.record_ended(side(is_read), node);
        at.core.record_failure(node);
        let name = if sent { "unanswered" } else { "not_sent" };
        self.coverage.hit("network", name);
        for (op, node, attempt) in messages {
            let failure = if sent {
                SendFailure::Unanswered("no answer".into())
            } else {
                SendFailure::NotSent("connection refused".into())
            };
            self.respond(client, op, (node, attempt), None, Err(failure));
        }
        self.reap_operations(client);
    }

    pub(crate) fn reply_arrives(
        &mut self,
        client: usize,
        life: u32,
        call: u64,
        bytes: Result<Bytes, Bytes>,
        sent_us: Micros,
    ) {
        let now = self.client_now(client);
        let at = &mut self.clients[client];
        let Some(known) = at.calls.get_mut(&call).filter(|_| at.life == life) else {
            return;
        };
        let in_time = std::mem::take(&mut known.open);
        let messages = known.messages.clone();
        let server = known.server;
        let known_read = known.is_read;
        let took_us = self.now_us - known.sent_us;
        if in_time {
            at.core.peers.record_ended(side(known_read), messages[0].1);
        } else {
            self.coverage.hit("network", "late_reply");
        }
        let reply = match bytes {
            Err(bytes) => return self.call_rejected(client, messages, &bytes),
            Ok(bytes) => codec::decode_reply(&bytes).expect("a node's reply is well-formed"),
        };
        if in_time && !matches!(reply.results[..], [Answer::Queued(_)]) {
            if known_read {
                let reads = messages.len() as u64;
                self.clients[client]
                    .core
                    .peers
                    .record_over(reply.node, reads);
            }
            let heard = Heard {
                round_trip_us: took_us,
                time_ms: reply.time_ms,
                load: reply.load,
                compared: Some(side(known_read)),
            };
            let core = &mut self.clients[client].core;
            // These clients never wait for a second node, so that wrong timestamps stay common.
            core.clock.time.stop_waiting(now);
            core.record_reply(reply.node, now, heard);
            core.peers.record_epoch(reply.node, reply.epoch);
            let class = if known_read {
                Class::Read
            } else {
                Class::Write
            };
            let refused = reply.results.iter().map(|one| throttle::refused(one, 1));
            let refused: u64 = refused.sum();
            let taken = reply.results.len() as u64 - refused;
            core.peers
                .record_taken(reply.node, class, taken, refused, now.mono_ms);
            // The node may have read its clock at any time during the round trip.
            let back_us = self.now_us - sent_us;
            let off_us = back_us.max(took_us - back_us);
            let skew_ms = self.servers[server].skew_ms.unsigned_abs();
            self.oracle.clock_sample(skew_ms + off_us / 1_000 + 2);
        }
        let knows_less = reply.epoch < self.clients[client].core.view().ordinal();
        for ((op, node, attempt), answer) in messages.into_iter().zip(reply.results) {
            self.record_answer(&answer);
            if knows_less && !matches!(answer, Answer::Refused(_)) {
                self.coverage.hit("path", "answered_behind");
            }
            self.respond(client, op, (node, attempt), Some(reply.epoch), Ok(answer));
        }
        if reply.epoch > self.clients[client].core.view().ordinal() && self.rng.random_bool(0.2) {
            self.want_view(client, reply.epoch);
        }
        self.reap_operations(client);
    }

    fn record_answer(&mut self, answer: &Answer) {
        let name = match answer {
            Answer::Found(_) => "found",
            Answer::FoundHead(_) | Answer::FoundLength(_) => "found_head",
            Answer::FoundMany(found) if found.refusals.is_empty() => "found_many",
            Answer::FoundMany(_) => "found_some",
            Answer::Absent(_) => "absent",
            Answer::Written(written) if written.superseded.is_some() => "superseded",
            Answer::Written(_) => "written",
            Answer::WrittenMany(written) if written.refusals.is_empty() => "written_many",
            Answer::WrittenMany(_) => "written_some",
            Answer::Siblings(found) if found.bare => "bare_siblings",
            Answer::Siblings(_) => "siblings",
            Answer::DotAssigned(_) => "dot_assigned",
            Answer::Lacking(_) => "lacking",
            Answer::Page(_) => "page",
            Answer::Copied(_) => "copied",
            Answer::Repair(_) => "repair",
            Answer::Promise(_) => "promise",
            Answer::Accepted(_) => "accepted",
            Answer::Preempted(_) => "preempted",
            Answer::Settled(_) => "settled",
            Answer::Queued(queued) if queued.rivals > 0 => "queued_with_rivals",
            Answer::Queued(_) => "queued",
            Answer::Refused(refusal) => {
                return self.coverage.hit("refusal", refusal.kind.as_str());
            }
            Answer::Unknown => "unknown",
        };
        self.coverage.hit("answer", name);
    }

    fn call_rejected(
        &mut self,
        client: usize,
        messages: Vec<(u64, NodeId, Attempt)>,
        bytes: &Bytes,
    ) {
        let failure = codec::decode_failure(bytes).expect("a node's failure is well-formed");
        self.coverage.hit("failure", failure.kind.as_str());
        for (op, node, attempt) in messages {
            let error = Error::new(ErrorKind::Overloaded, failure.message.clone());
            let rejected = SendFailure::Rejected(error, failure.retry_after_ms);
            self.respond(client, op, (node, attempt), None, Err(rejected));
        }
        self.reap_operations(client);
    }

    pub(crate) fn want_view(&mut self, client: usize, epoch: u64) {
        let at = &mut self.clients[client];
        at.wanted_epoch = at.wanted_epoch.max(epoch);
        if !at.fetching {
            at.fetching = true;
            let life = at.life;
            let delay_us = self.rng.random_range(0..2_000);
            self.schedule(delay_us, Event::ClientFetches { client, life });
        }
    }

    /// Asks a random node for its view.
    pub(crate) fn client_fetches(&mut self, client: usize, life: u32) {
        if self.clients[client].life != life {
            return;
        }
        let server = self.rng.random_range(0..self.servers.len());
        let there = self.network.fate(Link::Request(client, server));
        let back = self.network.fate(Link::Reply(client, server));
        let up = self.servers[server].state == State::Up;
        match (there.copies.first(), back.copies.first()) {
            (Some(there), Some(back)) if up => {
                let bytes = self.encode_as(server, self.servers[server].view.as_ref());
                let event = Event::ViewArrives {
                    client,
                    life,
                    bytes,
                };
                self.schedule(there + back, event);
            }
            _ => self.schedule(30_000, Event::ClientFetches { client, life }),
        }
    }

    pub(crate) fn view_arrives(&mut self, client: usize, life: u32, bytes: &Bytes) {
        if self.clients[client].life != life {
            return;
        }
        let view = codec::decode_view(bytes).expect("a node's view is valid");
        let view = Arc::new(view);
        let at = &mut self.clients[client];
        if view.ordinal() < at.wanted_epoch {
            self.coverage.hit("view", "fetched_stale");
            self.schedule(10_000, Event::ClientFetches { client, life });
        } else {
            at.fetching = false;
        }
        if self.clients[client].core.install(Arc::clone(&view)) {
            self.coverage.hit("view", "fetched");
        }
        self.deliver_view(client, &view);
    }
}
