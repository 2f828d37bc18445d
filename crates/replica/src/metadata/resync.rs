//! Recovers the metadata log after the tail of the write-ahead log was dropped.
//!
//! The tail may have held a synced promise, accepted value, record or fence. The node therefore
//! gives no promise, accept or receipt until it has merged the state of n - majority + 1 other
//! voters, which include one member of every majority that it was part of. It still reports its
//! own state, so that nodes can recover from each other.
//!
//! A lost record may have been in effect here. Then a majority of its own voters holds it, and a
//! majority of the previous voters accepted it. So the voters of an accepted record are asked too,
//! and recovery ends only when the newest record is in effect.
//!
//! A probe consists of questions that every version answers. Its `prepare` has the lowest ballot,
//! so it is always rejected, and the rejection reports the promise.

use super::{MetadataLog, Step, layout};
use crate::storage::{Change, Family, Store, StoreError};
use annulet_protocol::ballot::Ballot;
use annulet_protocol::ids::NodeId;
use annulet_protocol::metadata::recovery::{LogPosition, Seal};
use annulet_protocol::metadata::{
    EpochId, EpochRecord, MetadataAnswer, MetadataQuestion, Offer, Prepare,
};
use bytes::Bytes;
use std::collections::BTreeSet;

/// Other members that a sole voter probes. They may hold a record that it lost, but it does not
/// wait for them.
const NON_VOTERS_PROBED_MAX: usize = 4;

/// The note that makes the log recovering from the next [`open`](super::open::open) on.
pub fn mark() -> Change {
    Change::Put(Family::Notes, layout::recovering_key(), Bytes::new())
}

/// One round of questions to the peers.
#[derive(Clone, Debug, PartialEq)]
pub struct Probe {
    /// The newest epoch that is held here. The round is obsolete once that changes.
    pub of: EpochId,
    /// The nodes to ask.
    pub peers: BTreeSet<NodeId>,
    /// What to ask each of them, one question after the other.
    pub questions: Vec<MetadataQuestion>,
}

/// One peer's answers to all questions of a probe.
#[derive(Clone, Debug, PartialEq)]
pub struct Report {
    /// The peer.
    pub node: NodeId,
    /// Its answers, in the order of the questions.
    pub answers: Vec<MetadataAnswer>,
}

impl Report {
    /// The answer to the prepare, and the peer's position.
    fn parts(&self) -> Option<(&MetadataAnswer, &LogPosition)> {
        match &self.answers[..] {
            [.., promise, MetadataAnswer::LogPosition(log_position)] => {
                Some((promise, log_position))
            }
            _ => None,
        }
    }
}

impl MetadataLog {
    /// Whether this node may have lost metadata. It must serve no data meanwhile.
    pub fn is_recovering(&self) -> bool {
        self.is_recovering
    }

    /// The next round of questions. `None`: the node is not recovering.
    ///
    /// The first round must wait until every proposer has stopped waiting for replies to questions
    /// from before the crash. Otherwise a lost vote could join votes that are cast after the probe.
    pub fn probe(&self) -> Option<Probe> {
        if !self.is_recovering {
            return None;
        }
        let of = self.newest();
        let mut peers: BTreeSet<_> = self.voter_sets().into_iter().flatten().collect();
        peers.remove(&self.node);
        if peers.is_empty() {
            let others = self.end().members.iter().map(|member| member.id);
            let others = others.filter(|node| *node != self.node);
            peers.extend(others.take(NON_VOTERS_PROBED_MAX));
        }
        let mut questions = Vec::new();
        if !self.held.is_empty() && !self.is_sealed() {
            let records = self.held.iter().map(|(record, _)| record.clone());
            let offer = Offer::new(records.collect(), self.view.point(), of);
            questions.push(MetadataQuestion::Offer(offer));
        }
        let ballot = Ballot::default();
        let generation = 0;
        questions.push(MetadataQuestion::Prepare(Prepare { of, ballot }));
        questions.push(MetadataQuestion::Seal(Seal {
            generation,
            after: of,
        }));
        Some(Probe {
            of,
            peers,
            questions,
        })
    }

    /// Merges the reports that the probe about epoch `of` has brought so far, at most one for each
    /// peer, and ends the recovery if they suffice. The step's answer is the newest epoch held.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn handle_reports(
        &mut self,
        store: &impl Store,
        of: EpochId,
        reports: &[Report],
    ) -> Result<Step, StoreError> {
        let mut step = Step::answer(MetadataAnswer::Holds(self.newest()));
        if !self.is_recovering || of != self.newest() {
            return Ok(step);
        }
        let positions = || reports.iter().filter_map(|report| Some(report.parts()?.1));
        let ahead = positions()
            .filter(|log_position| log_position.known && !log_position.records.is_empty());
        if let Some(ahead) = ahead.max_by_key(|log_position| log_position.newest.ordinal()) {
            let offer = Offer::new(ahead.records.clone(), self.view.point(), ahead.newest);
            let step = self.offer(store, &offer);
            let answer = MetadataAnswer::Holds(self.newest());
            return Ok(Step { answer, ..step });
        }
        let before = self.clone();
        let (merged, holders) = self.merge(reports);
        if self.votes != before.votes {
            step.batch.extend(self.votes_batch());
        }
        if self.sealed != before.sealed {
            let key = layout::sealed_for_key();
            let value = layout::encode_number(self.sealed);
            step.batch.push(Change::Put(Family::Notes, key, value));
        }
        let voters = &self.end().tip.keepers;
        let holding = voters.iter().filter(|voter| holders.contains(voter));
        if holding.count() > voters.len() / 2
            && !self.is_sealed()
            && let Err(error) = self.apply_stored(store, &mut step)
        {
            // The caller stores nothing after an error.
            *self = before;
            return Err(error);
        }
        let suffice = |voters: &Vec<NodeId>| self.are_enough(voters, &merged);
        if self.held.is_empty() && self.voter_sets().iter().all(suffice) {
            self.is_recovering = false;
            let note = layout::recovering_key();
            step.batch.push(Change::Delete(Family::Notes, note));
        }
        Ok(step)
    }

    /// Merges the peers' votes and fences. Returns the peers that count, and the nodes that hold
    /// the newest epoch.
    fn merge(&mut self, reports: &[Report]) -> (Vec<NodeId>, Vec<NodeId>) {
        let newest = self.newest();
        let mut merged = Vec::new();
        let mut holders = vec![self.node];
        for report in reports {
            let Some((promise, log_position)) = report.parts() else {
                continue;
            };
            if log_position.sealed > newest.generation {
                self.sealed = self.sealed.max(log_position.sealed);
            }
            if log_position.newest != newest {
                // A peer that lacks this epoch has not voted on its successor.
                merged.extend(
                    (log_position.newest.ordinal() < newest.ordinal()).then_some(report.node),
                );
                continue;
            }
            holders.push(report.node);
            if let Some(record) = &log_position.accepted {
                self.votes.learn(log_position.ballot, record.clone());
            }
            let is_voter = self.end().tip.keepers.contains(&report.node);
            match promise {
                MetadataAnswer::Rejected(ballot) => self.votes.promise_too(*ballot),
                MetadataAnswer::Lacks(_) => {}
                _ if !is_voter || log_position.sealed > newest.generation => {}
                _ => continue,
            }
            merged.push(report.node);
        }
        (merged, holders)
    }

    /// The voters of the newest epoch, and those of its accepted successor.
    fn voter_sets(&self) -> Vec<Vec<NodeId>> {
        let accepted = self.votes.accepted();
        let next = accepted.and_then(|accepted| EpochRecord::decode(&accepted.value).ok());
        let mut sets = vec![self.end().tip.keepers.clone()];
        sets.extend(next.map(|record| record.voters));
        sets
    }

    /// Whether the peers that were merged include a member of every majority of these voters.
    fn are_enough(&self, voters: &[NodeId], merged: &[NodeId]) -> bool {
        let others = || voters.iter().filter(|voter| **voter != self.node);
        let needed = voters.len().div_ceil(2).min(others().count());
        let found = others().filter(|voter| merged.contains(voter)).count();
        found + usize::from(fault!(self, RecoversEarly)) >= needed
    }

    /// Answers as a recovering node: it stores decided records and reports its state, but counts
    /// in no quorum. `None`: the question is answered as usual.
    pub(super) fn abstain(
        &mut self,
        store: &impl Store,
        question: &MetadataQuestion,
    ) -> Option<Step> {
        let why = "the node is recovering its metadata after a torn write-ahead log";
        let refused = MetadataAnswer::Refused(why.into());
        match question {
            MetadataQuestion::Offer(offer) => {
                let generation = self.view.tip.generation;
                let step = self.offer(store, offer);
                // A forced reconfiguration accepts that state was lost, and needs these receipts.
                let is_forced = self.newest().generation > generation;
                Some(match step.answer {
                    MetadataAnswer::Holds(_) if !is_forced => Step {
                        answer: refused,
                        ..step
                    },
                    _ => step,
                })
            }
            MetadataQuestion::Prepare(prepare) if prepare.ballot == Ballot::default() => None,
            MetadataQuestion::Prepare(_) | MetadataQuestion::Accept(_) => {
                Some(Step::answer(refused))
            }
            MetadataQuestion::Seal(_) | MetadataQuestion::Copies(_) | MetadataQuestion::Unknown => {
                None
            }
        }
    }
}
