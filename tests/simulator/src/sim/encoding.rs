//! Encoding and decoding of messages in a mixed-version cluster. Every second node or client may
//! run a later version, which adds fields that the others do not know.

use super::metadata::Message;
use super::world::World;
use crate::versions::later;
use annulet_protocol::codec;
use annulet_protocol::metadata::Deltas;
use annulet_protocol::metadata::{
    MetadataAnswer, MetadataQuestion, MetadataReply, MetadataRequest,
};
use annulet_protocol::route::Message as _;
use bytes::Bytes;
use serde::Serialize;

/// The failure message for decoding, which must succeed for every version.
const READ: &str = "a node's metadata log message is well-formed";

impl World {
    /// Encodes a message in the version of this node or client.
    pub(crate) fn encode_as<M: Serialize>(&self, speaker: usize, message: &M) -> Bytes {
        let bytes = codec::encode(message);
        if self.options.two_versions && speaker % 2 == 1 {
            later(&bytes).into()
        } else {
            bytes.into()
        }
    }

    /// A node's metadata log message as its peers decode it. The message is encoded only in
    /// mixed-version runs, and is otherwise returned unchanged.
    pub(crate) fn relay(&self, speaker: usize, message: Message) -> Message {
        match message {
            Message::Ask {
                life,
                attempt,
                question,
                asked,
            } => Message::Ask {
                life,
                attempt,
                question,
                asked: self.relay_question(speaker, asked),
            },
            Message::Answer {
                life,
                attempt,
                question,
                answer,
            } => Message::Answer {
                life,
                attempt,
                question,
                answer: self.relay_answer(speaker, answer),
            },
            Message::Probe(id, asked) => Message::Probe(id, self.relay_question(speaker, asked)),
            Message::Report(id, answer) => Message::Report(id, self.relay_answer(speaker, answer)),
            Message::Deltas(deltas) if self.options.two_versions => {
                let bytes = self.encode_as(speaker, &deltas);
                Message::Deltas(Deltas::decode(&bytes).expect(READ))
            }
            // A node's log position travels in its heartbeats and in its request paths.
            Message::Deltas(_) | Message::Heartbeat { .. } | Message::Want(_) => message,
        }
    }

    /// Like `relay`, for a request.
    pub(crate) fn relay_question(
        &self,
        speaker: usize,
        question: MetadataQuestion,
    ) -> MetadataQuestion {
        if !self.options.two_versions {
            return question;
        }
        let cluster = self.operator.view.cluster;
        let bytes = self.encode_as(speaker, &MetadataRequest { cluster, question });
        MetadataRequest::decode(&bytes).expect(READ).question
    }

    /// Like `relay`, for a reply.
    pub(crate) fn relay_answer(&self, speaker: usize, answer: MetadataAnswer) -> MetadataAnswer {
        if !self.options.two_versions {
            return answer;
        }
        let reply = MetadataReply {
            cluster: self.operator.view.cluster,
            node: self.servers[speaker].replica.node,
            answer,
        };
        let bytes = self.encode_as(speaker, &reply);
        MetadataReply::decode(&bytes).expect(READ).answer
    }
}
