//! Bucket changes under load. Administrators send commands to nodes, which propose them to the
//! metadata voters, crash midway, and finish the proposals of other nodes.

use super::metadata::{Message, MetadataEvent, Then};
use super::scenario::Micros;
use super::server::State;
use super::world::{Event, World};
use annulet_protocol::bucket::{Bucket, Durability};
use annulet_protocol::bucket_settings::{BucketSettings, ConfigureBucket};
use annulet_protocol::ids::{ChangeId, Incarnation};
use annulet_protocol::level::Level;
use annulet_protocol::metadata::{
    BucketCommand, DeleteBucket, EpochRecord, MetadataAnswer, MetadataQuestion, Offer,
};
use annulet_replica::metadata::Unfinished;
use annulet_ring::metadata::proposer::{Effect, Outcome, Proposer, Question};
use annulet_ring::metadata::{self, Rejection};
use bytes::Bytes;
use rand::RngExt;

/// Timeout for one answer.
pub(crate) const TIMEOUT_US: Micros = 200_000;
/// How long a node retries a change.
const CHANGE_US: Micros = 1_500_000;
/// How long a node waits before it finishes another node's proposal.
const FINISH_AFTER_US: Micros = 500_000;
/// Number of bucket names. It is small so that commands collide.
const NAMES: u32 = 5;

/// One proposal attempt of a node.
#[derive(Debug)]
pub(crate) struct Attempt {
    number: u64,
    proposer: Proposer,
    /// The requested change. `None` for an automatic step, or for finishing an earlier proposal.
    change: Option<Change>,
}

/// An administrator's bucket command.
#[derive(Clone, Debug)]
pub(crate) struct Change {
    id: ChangeId,
    command: BucketCommand,
    until_us: Micros,
}

impl World {
    /// Sends a bucket command to a node, and sometimes the same or another command to a second
    /// node at the same time.
    pub(crate) fn request_change(&mut self, deletes: bool) {
        let command = self.draw_command(deletes);
        let change = self.new_change(command);
        self.submit_change(change.clone());
        match self.operator.rng.random_range(0..6) {
            0 => self.submit_change(change),
            1 => {
                let command = self.draw_command(!deletes);
                let other = self.new_change(command);
                self.submit_change(other);
            }
            _ => {}
        }
    }

    pub(crate) fn new_change(&mut self, command: BucketCommand) -> Change {
        Change {
            id: ChangeId(self.operator.rng.random()),
            command,
            until_us: self.now_us + CHANGE_US,
        }
    }

    fn draw_command(&mut self, deletes: bool) -> BucketCommand {
        let least = self.scenario.least_replicas();
        let rng = &mut self.operator.rng;
        let name = format!("bucket {}", rng.random_range(0..NAMES));
        if deletes {
            return BucketCommand::Delete(DeleteBucket { name, number: None });
        }
        if rng.random_bool(0.3) {
            return BucketCommand::Set(ConfigureBucket {
                name,
                number: None,
                settings: BucketSettings {
                    read_level: rng.random_bool(0.5).then_some(Level::Quorum),
                    write_level: rng.random_bool(0.5).then_some(Level::All),
                    ttl_ms: rng.random_bool(0.5).then(|| rng.random_range(0..600)),
                    ..BucketSettings::default()
                },
            });
        }
        BucketCommand::Create(
            Bucket {
                replicas: rng.random_range(1..=3).max(least),
                durability: if rng.random_bool(0.5) {
                    Durability::Group
                } else {
                    Durability::Async
                },
                ..Bucket::new(0, &name)
            }
            .into(),
        )
    }

    fn submit_change(&mut self, change: Change) {
        let server = self.operator.rng.random_range(0..self.servers.len());
        self.begin_change(server, change);
    }

    /// Starts a change on a node, unless the node is busy with another one.
    pub(crate) fn begin_change(&mut self, server: usize, change: Change) {
        let at = &self.servers[server];
        let Some(part) = &at.part else { return };
        if at.state != State::Up || part.attempt.is_some() || self.now_us > change.until_us {
            return self.coverage.hit("metadata", "change_abandoned");
        }
        if self.metadata_is_busy(server) {
            let life = at.life;
            let change = Box::new(change);
            let event = MetadataEvent::Again {
                server,
                life,
                change,
            };
            return self.schedule(1_000, Event::Metadata(event));
        }
        let made = part.log.made(&at.store, change.id);
        if let Some(record) = made.expect("metadata is never corrupt here") {
            return self.acknowledge(server, &change, &record);
        }
        match metadata::propose(&at.view, change.id, &change.command) {
            Ok(record) => self.begin_attempt(server, record.encode(), Some(change)),
            Err(Rejection::Conflict(_)) => self.coverage.hit("metadata", "conflict"),
            Err(Rejection::Invalid(_)) => self.coverage.hit("metadata", "invalid"),
        }
    }

    pub(crate) fn begin_attempt(&mut self, server: usize, own: Bytes, change: Option<Change>) {
        let number = self.next_number();
        let life = self.servers[server].life;
        let incarnation = Incarnation((u128::from(life) << 64 | server as u128).to_be_bytes());
        let at = &mut self.servers[server];
        let Some(part) = &mut at.part else { return };
        let mut proposer = match part.log.unfinished() {
            Some(Unfinished::Held(record)) => Proposer::spreading(&at.view, record),
            Some(Unfinished::Accepted(_)) | None => {
                part.turn = part.turn.next(incarnation);
                Proposer::new(&at.view, own, part.turn)
            }
        };
        let effects = proposer.start();
        part.attempt = Some(Attempt {
            number,
            proposer,
            change,
        });
        self.coverage.hit("metadata", "attempt");
        self.carry_out_attempt(server, number, effects);
    }

    /// The attempt with this number, if it is still in progress.
    fn attempt_of(&mut self, server: usize, number: u64) -> Option<&mut Attempt> {
        let attempt = self.servers[server].part.as_mut()?.attempt.as_mut()?;
        (attempt.number == number).then_some(attempt)
    }

    fn carry_out_attempt(&mut self, server: usize, number: u64, effects: Vec<Effect>) {
        for effect in effects {
            match effect {
                Effect::Ask(question, asked) => self.ask_voter(server, number, question, asked),
                Effect::Bring(question, after) => {
                    let at = &self.servers[server];
                    let Some(part) = &at.part else { return };
                    let offer = part.log.offer_after(&at.store, after);
                    let offer = offer.expect("metadata is never corrupt here");
                    self.coverage.hit("metadata", "offered");
                    match offer {
                        Some(offer) => {
                            let asked = MetadataQuestion::Offer(offer);
                            self.ask_voter(server, number, question, asked);
                        }
                        None => self.attempt_fails(server, number, question),
                    }
                }
                Effect::Take(record) => {
                    let settled = self.servers[server].view.point();
                    let offer = Offer::new(vec![record], settled, settled);
                    let offer = MetadataQuestion::Offer(offer);
                    self.ask_metadata(server, &offer, Then::Taken(number));
                }
                Effect::Done(outcome) => self.attempt_over(server, number, outcome),
            }
        }
    }

    fn ask_voter(
        &mut self,
        server: usize,
        attempt: u64,
        question: Question,
        asked: MetadataQuestion,
    ) {
        let life = self.servers[server].life;
        let to = self.server_of(question.node);
        let event = MetadataEvent::Over {
            server,
            life,
            attempt,
            question,
        };
        self.schedule(TIMEOUT_US, Event::Metadata(event));
        if to == server {
            let then = Then::Answer {
                to,
                life,
                attempt,
                question,
            };
            return self.ask_metadata(server, &asked, then);
        }
        let message = Message::Ask {
            life,
            attempt,
            question,
            asked,
        };
        self.send_metadata(server, to, message);
    }

    pub(crate) fn attempt_answered(
        &mut self,
        server: usize,
        life: u32,
        attempt: u64,
        question: Question,
        answer: MetadataAnswer,
    ) {
        if self.servers[server].life != life {
            return;
        }
        if matches!(answer, MetadataAnswer::Decided(_)) {
            self.coverage.hit("metadata", "decided_already");
        }
        let Some(under_way) = self.attempt_of(server, attempt) else {
            return;
        };
        let effects = under_way.proposer.handle_answer(question, answer);
        self.may_die(server);
        self.carry_out_attempt(server, attempt, effects);
    }

    /// Sometimes crashes the proposer at this step, and other nodes with it. The same command or a
    /// different one is then sent to other nodes.
    fn may_die(&mut self, server: usize) {
        if self.quiet || !self.rng.random_bool(self.scenario.proposer_dies) {
            return;
        }
        self.coverage.hit("metadata", "proposer_died");
        for other in 0..self.servers.len() {
            if other == server || self.rng.random_bool(0.4) {
                let delay_us = self.rng.random_range(0..2_000);
                self.schedule(delay_us, Event::CrashNow { server: other });
            }
        }
        let attempt = self.servers[server].part.as_ref();
        let attempt = attempt.and_then(|part| part.attempt.as_ref());
        let same = attempt.and_then(|attempt| attempt.change.clone());
        let change = match same.filter(|_| self.rng.random_bool(0.5)) {
            Some(change) => change,
            None => {
                let command = self.draw_command(false);
                self.new_change(command)
            }
        };
        for _ in 0..3 {
            let server = self.rng.random_range(0..self.servers.len());
            let delay_us = self.rng.random_range(10_000..800_000);
            let change = Box::new(change.clone());
            self.schedule(
                delay_us,
                Event::Metadata(MetadataEvent::Asked { server, change }),
            );
        }
    }

    /// A request of an attempt has failed or timed out.
    pub(crate) fn attempt_fails(&mut self, server: usize, attempt: u64, question: Question) {
        if let Some(under_way) = self.attempt_of(server, attempt) {
            let effects = under_way.proposer.handle_failure(question);
            self.carry_out_attempt(server, attempt, effects);
        }
    }

    /// The node has stored the decided record, or refused it because it is recovering. A refusal
    /// ends the attempt, as it does on a real node.
    pub(crate) fn attempt_taken(&mut self, server: usize, attempt: u64, answer: &MetadataAnswer) {
        if !matches!(answer, MetadataAnswer::Holds(_)) {
            return self.attempt_over(server, attempt, Outcome::Unsettled(Bytes::new()));
        }
        if let Some(under_way) = self.attempt_of(server, attempt) {
            let effects = under_way.proposer.handle_taken();
            self.may_die(server);
            self.carry_out_attempt(server, attempt, effects);
        }
    }

    fn attempt_over(&mut self, server: usize, number: u64, outcome: Outcome) {
        if self.attempt_of(server, number).is_none() {
            return;
        }
        let Some(part) = &mut self.servers[server].part else {
            return;
        };
        let Some(attempt) = part.attempt.take() else {
            return;
        };
        let again_us = match outcome {
            Outcome::Settled(record) => {
                let decoded = EpochRecord::decode(&record).expect("a record that was accepted");
                self.coverage.hit("metadata", "settled");
                if attempt
                    .change
                    .as_ref()
                    .is_none_or(|c| c.id != decoded.change)
                {
                    self.coverage.hit("metadata", "finished_for_others");
                }
                let point = decoded.point();
                let offer = Offer::new(vec![record], point, point);
                let then = Then::Concluded(Box::new(decoded));
                self.ask_metadata(server, &MetadataQuestion::Offer(offer), then);
                1_000
            }
            Outcome::Unsettled(_) => {
                self.coverage.hit("metadata", "unsettled");
                100_000
            }
            Outcome::Lost(ballot) => {
                part.turn = part.turn.max(ballot);
                self.coverage.hit("metadata", "lost");
                10_000
            }
            Outcome::Unreachable { .. } => {
                self.coverage.hit("metadata", "unreachable");
                100_000
            }
        };
        if let Some(change) = attempt.change.filter(|_| !self.quiet) {
            let delay_us = self.rng.random_range(again_us..2 * again_us);
            let life = self.servers[server].life;
            let change = Box::new(change);
            let event = MetadataEvent::Again {
                server,
                life,
                change,
            };
            self.schedule(delay_us, Event::Metadata(event));
        }
    }

    /// Broadcasts a settled record that this node has installed.
    pub(crate) fn attempt_concluded(&mut self, server: usize, record: EpochRecord) {
        let point = record.point();
        let offer = MetadataQuestion::Offer(Offer::new(vec![record.encode()], point, point));
        for other in (0..self.servers.len()).filter(|other| *other != server) {
            // The answer is ignored.
            let question = Question {
                node: self.servers[other].replica.node,
                name: 0,
            };
            let message = Message::Ask {
                life: self.servers[server].life,
                attempt: 0,
                question,
                asked: offer.clone(),
            };
            self.send_metadata(server, other, message);
        }
    }

    fn acknowledge(&mut self, server: usize, change: &Change, record: &EpochRecord) {
        self.coverage.hit("metadata", "acknowledged");
        let number = record.number;
        let now_us = self.now_us;
        self.trace.line(now_us, || {
            format!(
                "s{server} acknowledges {:?} in epoch {number}",
                change.command
            )
        });
        let before = self.decided.acknowledged.insert(number, change.id);
        if before.is_some_and(|before| before != change.id) {
            let why = format!("epoch {number} was acknowledged for two changes");
            self.oracle.fail("acknowledged", why);
        }
    }

    /// Finishes a proposal that has been left unfinished for some time.
    pub(crate) fn finish_proposal(&mut self, server: usize) {
        let now_us = self.now_us;
        let Some(part) = &mut self.servers[server].part else {
            return;
        };
        let Some(unfinished) = part.log.unfinished() else {
            part.unfinished_us = None;
            return;
        };
        let since_us = *part.unfinished_us.get_or_insert(now_us);
        let timeout_us = self.rng.random_range(FINISH_AFTER_US..2 * FINISH_AFTER_US);
        let busy = part.attempt.is_some() || self.metadata_is_busy(server);
        if busy || now_us < since_us + timeout_us {
            return;
        }
        if let Some(part) = &mut self.servers[server].part {
            part.unfinished_us = None;
        }
        let (Unfinished::Accepted(record) | Unfinished::Held(record)) = unfinished;
        self.coverage.hit("metadata", "finished_later");
        self.begin_attempt(server, record, None);
    }
}
