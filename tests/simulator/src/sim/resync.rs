//! Recovery of the metadata log on a simulated node whose write-ahead log was torn.

use super::changes::TIMEOUT_US;
use super::metadata::{Message, MetadataEvent, Then};
use super::scenario::Micros;
use super::world::{Event, World};
use annulet_protocol::metadata::MetadataAnswer;
use annulet_replica::metadata::resync::{Probe, Report};
use std::collections::BTreeMap;

/// Time until no proposer still waits for replies from before the crash.
const PROPOSERS_DONE_US: Micros = TIMEOUT_US + TIMEOUT_US / 4;
/// Time after which a round is abandoned for a new one.
const ROUND_US: Micros = 200_000;

/// One round of questions.
#[derive(Debug)]
pub(crate) struct Round {
    number: u64,
    probe: Probe,
    /// Each peer's answers so far.
    answers: BTreeMap<usize, Vec<MetadataAnswer>>,
}

/// Names one question: its round, and its index in the probe.
pub(crate) type QuestionId = (u64, usize);

impl World {
    /// Schedules the first round, if the node that has just started is recovering.
    pub(crate) fn begin_resync(&mut self, server: usize) {
        let part = self.servers[server].part.as_ref();
        if part.is_some_and(|part| part.recovers) {
            self.resync_after(PROPOSERS_DONE_US, server);
        }
    }

    fn resync_after(&mut self, delay_us: Micros, server: usize) {
        let life = self.servers[server].life;
        self.schedule(
            delay_us,
            Event::Metadata(MetadataEvent::Resync { server, life }),
        );
    }

    /// Begins a round.
    pub(crate) fn resync(&mut self, server: usize) {
        let number = self.next_number();
        let Some(part) = &mut self.servers[server].part else {
            return;
        };
        let Some(probe) = part.log.probe() else {
            return;
        };
        let peers = probe.peers.clone();
        let asked = probe.questions[0].clone();
        part.resync = Some(Round {
            number,
            probe,
            answers: BTreeMap::new(),
        });
        for peer in peers {
            let message = Message::Probe((number, 0), asked.clone());
            self.send_metadata(server, self.server_of(peer), message);
        }
        self.resync_after(ROUND_US, server);
        self.merge_reports(server);
    }

    /// A peer has answered one question of a round.
    pub(crate) fn probe_reply_arrives(
        &mut self,
        server: usize,
        peer: usize,
        id: QuestionId,
        answer: MetadataAnswer,
    ) {
        let (number, index) = id;
        let part = self.servers[server].part.as_mut();
        let round = part.and_then(|part| part.resync.as_mut());
        let Some(round) = round.filter(|round| round.number == number) else {
            return;
        };
        let answers = round.answers.entry(peer).or_default();
        if answers.len() != index {
            return;
        }
        answers.push(answer);
        match round.probe.questions.get(index + 1).cloned() {
            Some(asked) => {
                self.send_metadata(server, peer, Message::Probe((number, index + 1), asked))
            }
            None => self.merge_reports(server),
        }
    }

    fn merge_reports(&mut self, server: usize) {
        let nodes: Vec<_> = self.servers.iter().map(|at| at.replica.node).collect();
        let at = &mut self.servers[server];
        let Some(part) = &mut at.part else { return };
        let Some(Round { probe, answers, .. }) = &part.resync else {
            return;
        };
        let whole = answers.iter();
        let whole = whole.filter(|(_, answers)| answers.len() == probe.questions.len());
        let report = |(peer, answers): (&usize, &Vec<_>)| Report {
            node: nodes[*peer],
            answers: answers.clone(),
        };
        let reports: Vec<_> = whole.map(report).collect();
        let step = part.log.handle_reports(&at.store, probe.of, &reports);
        let step = step.expect("metadata is never corrupt here");
        let then = if part.log.is_recovering() {
            Then::Nothing
        } else {
            part.resync = None;
            Then::Recovered
        };
        self.take_metadata_step(server, step, None, then);
    }
}
