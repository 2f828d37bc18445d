//! Forced reconfiguration, as with `annulet cluster recover`: a majority of the metadata voters is
//! permanently lost, the survivors restart the metadata log, and the operator accepts the loss.
//!
//! This happens at the end of a run, when every replica has the latest writes. Data on any
//! surviving replica must remain, and so must a strong key with a surviving majority. One voter is
//! only down: it restarts after the reconfiguration, and must not serve requests of an abandoned
//! epoch.
//!
//! No other fault is injected meanwhile. `recoveries` covers faults during a recovery.

use super::members::Command;
use super::metadata::Then;
use super::scenario::Micros;
use super::server::State;
use super::world::{Event, GROUP, World, key_bytes};
use annulet_protocol::bucket::Mode;
use annulet_protocol::ids::{ChangeId, NodeId};
use annulet_protocol::message::{Answer, Read, RefusalKind};
use annulet_protocol::metadata::{MetadataAnswer, MetadataQuestion, Offer};
use annulet_protocol::view::View;
use annulet_replica::storage::Store;
use annulet_ring::metadata::Relation;
use annulet_ring::metadata::recovery::{Effect, Outcome, Recovery};
use annulet_ring::quorum::majority;
use rand::RngExt;
use rand::seq::SliceRandom;
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

/// Delay until the voter that was down restarts.
const RESTART_DELAY_US: Range<Micros> = 100_000..400_000;
/// Delay until the next check that the cluster has converged again.
const RECHECK_US: Micros = 1_000_000;
/// Maximum number of concurrent moves. It is high because the run waits for nothing else.
const MOVES: usize = 16;

impl World {
    /// Permanently fails a majority of the voters, and possibly other members, if voters decide
    /// views and enough nodes remain to hold every replica. Returns whether it did.
    pub(crate) fn lose_voters(&mut self) -> bool {
        let view = Arc::clone(&self.operator.view);
        let mut voters = view.tip.keepers.clone();
        // Together with the voter that is down, the lost voters are a majority.
        let least = voters.len() / 2;
        let spare = view.members.len().saturating_sub(self.scenario.list_length);
        let by_voters = self.scenario.elastic && self.scenario.decides_views;
        let is_plain = self.scenario.regions == 1 && !self.scenario.returns_disks;
        let is_first = view.tip.generation == 0;
        if !by_voters || !is_plain || !is_first || voters.len() < 3 || least > spare {
            return false;
        }
        let rng = &mut self.operator.rng;
        voters.shuffle(rng);
        let mut others = view.members.ids().to_vec();
        others.retain(|id| !voters.contains(id));
        others.shuffle(rng);
        others.truncate(rng.random_range(0..=spare - least));
        let (lost, left) = voters.split_at(least);
        let [down, by, ..] = *left else { return false };
        others.extend(lost);
        self.log(|| format!("{others:?} are lost, {down} is down"));
        for id in others {
            let server = self.server_of(id);
            self.servers[server].go_down(State::Perished);
        }
        let down = self.server_of(down);
        let at = &mut self.servers[down];
        at.store.sync().expect("a store in memory does not fail");
        at.go_down(State::Down);
        self.mark_unrecoverable(&view);
        self.recover(self.server_of(by));
        let members = &mut self.operator.members;
        members.looks = 0;
        members.moves = MOVES;
        self.schedule(RECHECK_US, Event::ReadEverything);
        true
    }

    /// Exempts from all guarantees the keys that have lost too many replicas.
    fn mark_unrecoverable(&mut self, view: &View) {
        for bucket in &view.buckets {
            for key in 0..self.scenario.keys {
                let is_lost = match bucket.mode {
                    Mode::Lww | Mode::Siblings => {
                        self.healthy_replicas(bucket.number, key).is_empty()
                    }
                    Mode::Strong => {
                        let (there, replicas) = self.acceptors(bucket, key);
                        there.len() < majority(replicas)
                    }
                };
                if is_lost {
                    self.unrecoverable.insert((bucket.number, key));
                    self.coverage.hit("members", "key_lost");
                }
            }
        }
    }

    /// Runs a forced reconfiguration on the node `by`.
    fn recover(&mut self, by: usize) {
        let change = ChangeId(u128::from(self.next_number()).to_be_bytes());
        let at = &self.servers[by];
        let Some(part) = &at.part else { return };
        let base = (View::clone(part.log.newest_view()), part.log.first());
        let mut recovery = Recovery::new(at.replica.node, change, base, true, true);
        let mut effects = VecDeque::from(recovery.start());
        while let Some(effect) = effects.pop_front() {
            let next = match effect {
                Effect::Ask(to, asked) => match self.log_position(by, to.node, asked) {
                    Some((answer, relation)) => recovery.handle_answer(to, answer, relation),
                    None => recovery.handle_failure(to, "no answer".into()),
                },
                Effect::Take(records) => {
                    let point = self.servers[by].view.point();
                    let offer = MetadataQuestion::Offer(Offer::new(records, point, point));
                    self.ask_metadata(by, &offer, Then::Nothing);
                    recovery.handle_taken()
                }
                Effect::Done(report) => {
                    return match report.outcome {
                        // This node has stored the record, and now sends it to the new voters.
                        Outcome::Begun(record, _) => self.begin_attempt(by, record, None),
                        other => self.oracle.fail("recovered", format!("{other:?}")),
                    };
                }
            };
            effects.extend(next);
        }
    }

    /// Asks a member for its log state. Returns the answer and its relation to the metadata log of
    /// the node `by`, or `None` if the member does not answer.
    fn log_position(
        &mut self,
        by: usize,
        node: NodeId,
        asked: MetadataQuestion,
    ) -> Option<(MetadataAnswer, Relation)> {
        let asked = self.relay_question(by, asked);
        let server = self.server_of(node);
        let at = &mut self.servers[server];
        if at.state != State::Up {
            return None;
        }
        let step = at.part.as_mut()?.log.handle(&at.store, &asked);
        let step = step.expect("metadata is never corrupt here");
        let written = at.store.write(step.batch).and_then(|()| at.store.sync());
        written.expect("a store in memory does not fail");
        let answer = self.relay_answer(server, step.answer);
        let at = &self.servers[by];
        let relation = match &answer {
            MetadataAnswer::LogPosition(log_position) => {
                let relation = at
                    .part
                    .as_ref()?
                    .log
                    .relation(&at.store, log_position.newest);
                relation.expect("metadata is never corrupt here")
            }
            _ => Relation::Same,
        };
        Some((answer, relation))
    }

    /// Restarts the nodes that were down, once the forced reconfiguration has succeeded.
    pub(crate) fn resume_after_recovery(&mut self) {
        self.coverage.hit("members", "forced_reconfiguration");
        for server in 0..self.servers.len() {
            let at = &self.servers[server];
            if at.state == State::Down {
                let life = at.life;
                let delay_us = self.operator.rng.random_range(RESTART_DELAY_US);
                self.schedule(delay_us, Event::Restart { server, life });
            }
        }
    }

    /// Called when a node starts serving. If it was down during the forced reconfiguration, the
    /// operator now accepts the loss of the lost members and of the data that only they held.
    pub(crate) fn record_begun(&mut self, server: usize) {
        let view = Arc::clone(&self.operator.view);
        if view.tip.generation == 0 {
            return;
        }
        // The epoch number alone would be enough if no epoch had been abandoned.
        if self.takes(server, view.epoch) {
            let why = format!("node {server} serves requests of an abandoned epoch");
            return self.oracle.fail("recovered", why);
        }
        let is_lost = |id: &&NodeId| self.servers[self.server_of(**id)].state == State::Perished;
        let lost = view.members.ids().iter().filter(is_lost);
        let lost: Vec<_> = lost.map(|id| Command::AcceptLoss(*id)).collect();
        self.operator.members.wishes.extend(lost);
    }

    /// Whether a node accepts a request of the given epoch.
    fn takes(&self, server: usize, epoch: u64) -> bool {
        let at = &self.servers[server];
        let context = at.context(self.server_ms(server));
        let read = Read::new(GROUP, key_bytes(0));
        let read = at.replica.read(&at.store, context, [(epoch, &read)]);
        let is_of_another = |answer: &Answer| match answer {
            Answer::Refused(refusal) => {
                matches!(refusal.kind, RefusalKind::Behind | RefusalKind::StaleEpoch)
            }
            _ => false,
        };
        !read.answers.iter().all(is_of_another)
    }
}
