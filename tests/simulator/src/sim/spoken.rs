//! What servers and clients say, as they write it and as others read it. Every other one may be of
//! a later version, which says more than the others know.

use super::metadata::Message;
use super::world::World;
use crate::versions::later;
use annulet_protocol::codec;
use annulet_protocol::metadata::{ChainAnswer, ChainQuestion, ChainReply, ChainRequest};
use bytes::Bytes;
use serde::Serialize;

/// Whatever the version is.
const READ: &str = "what a server says of the chain is well-formed";

impl World {
    /// The bytes of a message as this server or client writes them.
    pub(crate) fn said<M: Serialize>(&self, speaker: usize, message: &M) -> Bytes {
        let bytes = codec::encode(message);
        match self.options.two_versions && speaker % 2 == 1 {
            true => later(&bytes).into(),
            false => bytes.into(),
        }
    }

    /// What others read of what a server says to them about the chain. It is written only where
    /// there are two versions: else they read what it says.
    pub(crate) fn heard(&self, speaker: usize, message: Message) -> Message {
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
                asked: self.question_heard(speaker, asked),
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
                answer: self.answer_heard(speaker, answer),
            },
            Message::Probe(id, asked) => Message::Probe(id, self.question_heard(speaker, asked)),
            Message::Report(id, answer) => Message::Report(id, self.answer_heard(speaker, answer)),
            Message::Deltas(deltas) if self.options.two_versions => {
                let bytes = self.said(speaker, &deltas);
                Message::Deltas(codec::decode_deltas(&bytes).expect(READ))
            }
            // Where a server stands is a part of its greetings, and of the paths that it asks for.
            Message::Deltas(_) | Message::Hello { .. } | Message::Want(_) => message,
        }
    }

    /// The same of a question.
    pub(crate) fn question_heard(&self, speaker: usize, question: ChainQuestion) -> ChainQuestion {
        if !self.options.two_versions {
            return question;
        }
        let cluster = self.operator.view.cluster;
        let bytes = self.said(speaker, &ChainRequest { cluster, question });
        codec::decode_chain_request(&bytes).expect(READ).question
    }

    /// The same of an answer.
    pub(crate) fn answer_heard(&self, speaker: usize, answer: ChainAnswer) -> ChainAnswer {
        if !self.options.two_versions {
            return answer;
        }
        let reply = ChainReply {
            cluster: self.operator.view.cluster,
            node: self.servers[speaker].replica.node,
            answer,
        };
        let bytes = self.said(speaker, &reply);
        codec::decode_chain_reply(&bytes).expect(READ).answer
    }
}
