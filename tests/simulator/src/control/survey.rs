//! Runs a survey over the simulated network. The nodes answer as of its start.

use super::index;
use super::network::Network;
use annulet_protocol::codec;
use annulet_protocol::ids::NodeId;
use annulet_protocol::survey::{SurveyReply, SurveyRequest, Topic};
use annulet_protocol::view::View;
use annulet_ring::peers::survey::{Request, Survey, is_asked};

/// The time that a node takes for its own answer, in milliseconds.
const ANSWER_MS: u64 = 2;

/// The parts of a survey that are the same on every node.
pub(super) struct Surveyor<'a> {
    pub(super) network: &'a mut Network,
    pub(super) view: &'a View,
    /// A node's own answer.
    pub(super) answer: &'a dyn Fn(NodeId) -> SurveyReply,
}

impl Surveyor<'_> {
    /// Runs one node's part. Returns its reply, and the milliseconds that it took.
    pub(super) fn run(&mut self, own: NodeId, topic: Topic, budget_ms: u64) -> (SurveyReply, u64) {
        let answer = is_asked(&topic, own).then(|| (self.answer)(own));
        let (mut survey, mut next) = Survey::begin(own, self.view.members.ids(), topic, budget_ms);
        let mut sent = Vec::new();
        let mut now_ms = 0;
        loop {
            for request in next {
                let (reply, took_ms) = self.delegate(own, &request);
                sent.push((now_ms + took_ms, request, reply));
            }
            let Some(first) = (0..sent.len()).min_by_key(|at| sent[*at].0) else {
                let reply = survey.finish(answer.unwrap_or_default());
                return (reply, now_ms.max(ANSWER_MS));
            };
            let (ended_ms, request, reply) = sent.swap_remove(first);
            now_ms = ended_ms;
            next = survey.handle_reply(request, reply, now_ms);
        }
    }

    fn delegate(&mut self, own: NodeId, request: &Request) -> (Option<SurveyReply>, u64) {
        let from = index(own);
        let to = index(request.to);
        let message = codec::encode(&SurveyRequest {
            cluster: self.view.cluster,
            to: request.to,
            budget_ms: request.budget_ms as u32,
            topic: request.topic.clone(),
        });
        let arrived_ms = match self.network.send(from, to, message.len(), false) {
            Ok(ms) if ms <= request.timeout_ms => ms,
            Ok(ms) | Err(ms) => return (None, ms.min(request.timeout_ms)),
        };
        let (reply, took_ms) = self.run(request.to, request.topic.clone(), request.budget_ms);
        let bytes = codec::encode(&reply).len();
        match self.network.reply(from, to, bytes, took_ms) {
            Ok(ms) if arrived_ms + ms <= request.timeout_ms => (Some(reply), arrived_ms + ms),
            Ok(ms) | Err(ms) => (None, (arrived_ms + ms).min(request.timeout_ms)),
        }
    }
}
