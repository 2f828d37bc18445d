//! One attempt to decide the record that follows an epoch. It runs single-decree Paxos (Lamport,
//! "Paxos made simple", 2001) among that epoch's metadata voters, between two replication checks.
//!
//! 1. A majority of the next voters must hold the current epoch durably. This shows that they exist
//!    and can continue from it.
//! 2. Prepare and accept run at one ballot. If voters accepted a record earlier, the proposer
//!    completes the one with the highest ballot instead of its own.
//! 3. The record is stored locally, then by a majority of its own voters. It takes effect nowhere
//!    before that.
//!
//! A failed attempt is final, and the next one uses a higher ballot. The caller must deliver
//! exactly one answer or failure for every question, and report durable writes to
//! [`Proposer::handle_taken`].

use annulet_protocol::ballot::Ballot;
use annulet_protocol::ids::NodeId;
use annulet_protocol::metadata::{
    Accept, Decided, EpochId, EpochRecord, MetadataAnswer, MetadataQuestion, Offer, Prepare,
    Promised,
};
use annulet_protocol::view::View;
use bytes::Bytes;

/// The most times that one node is sent missing epochs in one stage.
const CATCH_UPS_MAX: usize = 3;

/// The state machine of one attempt to decide the next epoch.
#[derive(Clone, Debug)]
pub struct Proposer {
    of: EpochId,
    voters: Vec<NodeId>,
    /// The voters of the proposed record.
    next_voters: Vec<NodeId>,
    /// The record to propose if none was accepted earlier.
    own: Bytes,
    ballot: Ballot,
    stage: Stage,
    asked: Vec<VoterRequest>,
    last_id: u32,
    /// The highest ballot that preempted this attempt.
    preempted_by: Ballot,
    /// The reason for the latest refusal.
    refusal: Option<String>,
    /// Whether a voter may have accepted the proposer's own record.
    exposed: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Stage {
    Receipts,
    Preparing(Option<(Ballot, Bytes)>),
    Accepting(Bytes),
    Taking(Bytes),
    Spreading(Bytes, EpochId),
    Over,
}

/// A voter's progress in the current stage.
#[derive(Clone, Debug)]
struct VoterRequest {
    node: NodeId,
    /// The id of the outstanding request. Replies to earlier ones are ignored.
    name: u32,
    reply: VoterReply,
    catch_ups: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum VoterReply {
    Nothing,
    Yes,
    /// Preempted by another ballot.
    Rejected,
    /// No usable reply.
    Failed,
}

/// An action that the caller must perform.
#[derive(Clone, Debug, PartialEq)]
pub enum Effect {
    /// Send a request to a node, which may be this one.
    Ask(Question, MetadataQuestion),
    /// Offer a node the local records that follow this epoch.
    Bring(Question, EpochId),
    /// Store this decided record durably, then call [`Proposer::handle_taken`].
    Take(Bytes),
    /// The attempt is finished.
    Done(Outcome),
}

/// Identifies a request: its recipient, and its id within this attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Question {
    /// The recipient.
    pub node: NodeId,
    /// The request id.
    pub name: u32,
}

/// The result of an attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// This record was decided and a majority of its voters holds it, so it may take effect. It may
    /// differ from the proposed one.
    Settled(Bytes),
    /// This record was decided, but too few of its voters could be reached.
    Unsettled(Bytes),
    /// The attempt was preempted by this ballot, which may equal its own.
    Lost(Ballot),
    /// Too few voters answered.
    Unreachable {
        /// The reason that one of them gave for refusing.
        why: Option<String>,
    },
}

impl Proposer {
    /// An attempt to decide `own` as the successor of the view's epoch.
    pub fn new(view: &View, own: Bytes, ballot: Ballot) -> Self {
        // The voters refuse an undecodable record, so it does not matter which are asked.
        let named = EpochRecord::decode(&own).map_or_else(|_| Vec::new(), |record| record.voters);
        let voters = view.tip.keepers.clone();
        Self {
            of: view.point(),
            next_voters: if named.is_empty() {
                voters.clone()
            } else {
                named
            },
            voters,
            own,
            ballot,
            stage: Stage::Receipts,
            asked: Vec::new(),
            last_id: 0,
            preempted_by: Ballot::default(),
            refusal: None,
            exposed: false,
        }
    }

    /// An attempt to replicate a decided, locally stored record to its voters.
    pub fn spreading(view: &View, record: Bytes) -> Self {
        Self {
            stage: Stage::Taking(record.clone()),
            ..Self::new(view, record, Ballot::default())
        }
    }

    /// Whether a voter may have accepted the proposed record, so that another proposer may still
    /// decide it.
    pub fn is_exposed(&self) -> bool {
        self.exposed
    }

    /// Starts the attempt.
    pub fn start(&mut self) -> Vec<Effect> {
        match self.stage {
            Stage::Taking(_) => self.handle_taken(),
            _ => self.enter(Stage::Receipts),
        }
    }

    /// Handles a node's reply.
    pub fn handle_answer(&mut self, from: Question, answer: MetadataAnswer) -> Vec<Effect> {
        let Some(at) = self.expected(from) else {
            return Vec::new();
        };
        match answer {
            MetadataAnswer::Decided(Decided { record }) if !self.is_spreading() => {
                return self.take(record);
            }
            MetadataAnswer::Holds(point) => return self.holds(at, point),
            MetadataAnswer::Lacks(point) => return self.catch_up(at, point),
            MetadataAnswer::Promised(Promised { ballot, record }) => {
                if let Stage::Preparing(best) = &mut self.stage {
                    self.asked[at].reply = VoterReply::Yes;
                    let higher = best.as_ref().is_none_or(|(known, _)| ballot > *known);
                    if let Some(record) = record.filter(|_| higher) {
                        *best = Some((ballot, record));
                    }
                }
            }
            MetadataAnswer::Accepted(_) if matches!(self.stage, Stage::Accepting(_)) => {
                self.asked[at].reply = VoterReply::Yes;
            }
            MetadataAnswer::Rejected(ballot) => {
                self.asked[at].reply = VoterReply::Rejected;
                self.preempted_by = self.preempted_by.max(ballot);
            }
            MetadataAnswer::Refused(why) => {
                self.asked[at].reply = VoterReply::Failed;
                self.refusal = Some(why);
            }
            MetadataAnswer::Accepted(_)
            | MetadataAnswer::Decided(_)
            | MetadataAnswer::Copied(_)
            | MetadataAnswer::LogPosition(_)
            | MetadataAnswer::SealedAbove(_)
            | MetadataAnswer::Unknown => {
                self.asked[at].reply = VoterReply::Failed;
            }
        }
        self.tally()
    }

    /// Handles a request that failed or timed out.
    pub fn handle_failure(&mut self, from: Question) -> Vec<Effect> {
        let Some(at) = self.expected(from) else {
            return Vec::new();
        };
        self.asked[at].reply = VoterReply::Failed;
        self.tally()
    }

    /// Continues once the decided record is durable locally.
    pub fn handle_taken(&mut self) -> Vec<Effect> {
        let Stage::Taking(record) = &self.stage else {
            return Vec::new();
        };
        let record = record.clone();
        match EpochRecord::decode(&record) {
            Ok(decoded) => {
                if !decoded.voters.is_empty() {
                    self.voters.clone_from(&decoded.voters);
                }
                self.enter(Stage::Spreading(record, decoded.point()))
            }
            // An undecodable record was not stored either.
            Err(error) => {
                self.refusal = Some(error.to_string());
                self.finish(Outcome::Unsettled(record))
            }
        }
    }

    fn is_spreading(&self) -> bool {
        matches!(self.stage, Stage::Spreading(..))
    }

    /// The index of the voter with this outstanding request.
    fn expected(&self, from: Question) -> Option<usize> {
        let expected = |asked: &VoterRequest| {
            asked.node == from.node && asked.name == from.name && asked.reply == VoterReply::Nothing
        };
        self.asked.iter().position(expected)
    }

    /// Handles a node's log head. During the vote, this is its reply to a catch-up.
    fn holds(&mut self, at: usize, point: EpochId) -> Vec<Effect> {
        let target = match &self.stage {
            Stage::Spreading(_, target) => *target,
            _ => self.of,
        };
        if point.generation > target.generation && point.number >= target.number
            || point.generation < target.generation && point.number > target.number
        {
            self.asked[at].reply = VoterReply::Failed;
            let generation = point.generation;
            self.refusal = Some(format!("the node has an epoch of generation {generation}"));
            return self.tally();
        }
        if point.number < target.number {
            return self.catch_up(at, point);
        }
        if point.number == target.number && point.hash != target.hash {
            self.asked[at].reply = VoterReply::Failed;
            self.refusal = Some("the node has a different epoch with that number".into());
            return self.tally();
        }
        match self.stage {
            Stage::Preparing(_) | Stage::Accepting(_) => {
                self.last_id += 1;
                self.asked[at].name = self.last_id;
                vec![self.ask(at)]
            }
            _ => {
                self.asked[at].reply = VoterReply::Yes;
                self.tally()
            }
        }
    }

    fn catch_up(&mut self, at: usize, point: EpochId) -> Vec<Effect> {
        let asked = &mut self.asked[at];
        asked.catch_ups += 1;
        if asked.catch_ups > CATCH_UPS_MAX {
            asked.reply = VoterReply::Failed;
            return self.tally();
        }
        self.last_id += 1;
        asked.name = self.last_id;
        let question = Question {
            node: asked.node,
            name: asked.name,
        };
        vec![Effect::Bring(question, point)]
    }

    fn take(&mut self, record: Bytes) -> Vec<Effect> {
        self.stage = Stage::Taking(record.clone());
        self.asked.clear();
        vec![Effect::Take(record)]
    }

    fn finish(&mut self, outcome: Outcome) -> Vec<Effect> {
        self.stage = Stage::Over;
        self.asked.clear();
        vec![Effect::Done(outcome)]
    }

    /// Starts a stage by asking all its voters.
    fn enter(&mut self, stage: Stage) -> Vec<Effect> {
        if let Stage::Accepting(record) = &stage {
            self.exposed |= *record == self.own;
        }
        let of = match stage {
            Stage::Receipts => &self.next_voters,
            _ => &self.voters,
        };
        self.stage = stage;
        let first = self.last_id + 1;
        self.last_id += of.len() as u32;
        self.asked = of
            .iter()
            .zip(first..)
            .map(|(node, name)| VoterRequest {
                node: *node,
                name,
                reply: VoterReply::Nothing,
                catch_ups: 0,
            })
            .collect();
        (0..self.asked.len()).map(|at| self.ask(at)).collect()
    }

    /// The current stage's request for one voter.
    fn ask(&self, at: usize) -> Effect {
        let of = self.of;
        let ballot = self.ballot;
        let question = match &self.stage {
            Stage::Preparing(_) => MetadataQuestion::Prepare(Prepare { of, ballot }),
            Stage::Accepting(record) => MetadataQuestion::Accept(Accept {
                of,
                ballot,
                record: record.clone(),
            }),
            Stage::Spreading(record, target) => {
                MetadataQuestion::Offer(Offer::new(vec![record.clone()], of, *target))
            }
            Stage::Receipts | Stage::Taking(_) | Stage::Over => {
                MetadataQuestion::Offer(Offer::new(Vec::new(), of, of))
            }
        };
        let VoterRequest { node, name, .. } = self.asked[at];
        Effect::Ask(Question { node, name }, question)
    }

    /// Advances once a majority has agreed, and fails once a majority is impossible.
    fn tally(&mut self) -> Vec<Effect> {
        let count = |reply| {
            self.asked
                .iter()
                .filter(|asked| asked.reply == reply)
                .count()
        };
        let majority = self.asked.len() / 2 + 1;
        if count(VoterReply::Yes) >= majority {
            return match std::mem::replace(&mut self.stage, Stage::Over) {
                Stage::Receipts => self.enter(Stage::Preparing(None)),
                Stage::Preparing(best) => {
                    let record = best.map_or_else(|| self.own.clone(), |(_, record)| record);
                    self.enter(Stage::Accepting(record))
                }
                Stage::Accepting(record) => self.take(record),
                Stage::Spreading(record, _) => self.finish(Outcome::Settled(record)),
                Stage::Taking(_) | Stage::Over => Vec::new(),
            };
        }
        if self.asked.len() - count(VoterReply::Failed) - count(VoterReply::Rejected) >= majority {
            return Vec::new();
        }
        let outcome = match &self.stage {
            Stage::Spreading(record, _) => Outcome::Unsettled(record.clone()),
            _ if count(VoterReply::Rejected) > 0 => Outcome::Lost(self.preempted_by),
            _ => Outcome::Unreachable {
                why: self.refusal.take(),
            },
        };
        self.finish(outcome)
    }
}
