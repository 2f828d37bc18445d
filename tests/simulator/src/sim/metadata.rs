//! The metadata log on simulated nodes: each node's copy, on a store that loses unsynced writes,
//! and the messages that nodes exchange about it.

use super::Fault;
use super::changes::{Attempt, Change};
use super::members;
use super::network::Link;
use super::resync::{QuestionId, Round};
use super::scenario::Micros;
use super::server::State;
use super::wal::LoggedStore;
use super::world::{Event, World};
use annulet_protocol::ballot::Ballot;
use annulet_protocol::hash::parse_storage_key;
use annulet_protocol::ids::{ChangeId, EpochHash, NodeId};
use annulet_protocol::metadata::{
    Deltas, EpochId, EpochRecord, MetadataAnswer, MetadataQuestion, Offer,
};
use annulet_protocol::view::View;
use annulet_replica::metadata::open::{earlier, open};
use annulet_replica::metadata::{LOOKED_BACK, MetadataLog, Step};
use annulet_replica::storage::memory::{Mark, MemoryStore};
use annulet_replica::storage::{Batch, Family, Store};
use annulet_ring::metadata::Relation;
use annulet_ring::metadata::proposer::Question;
use annulet_ring::rebalance::controller::Controller;
use rand::RngExt;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// Longest time that a starting node spends asking others for newer epochs.
const STARTUP_TIMEOUT_US: Micros = 100_000;
/// Epochs between two checkpoints of the full view. It is small because a run has few epochs.
const CHECKPOINT_EPOCHS: u64 = 4;

/// A node's metadata log and the related state.
#[derive(Debug)]
pub(crate) struct Part {
    pub(crate) log: MetadataLog,
    /// Drives the automatic steps while this node is the controller.
    pub(crate) controller: Controller,
    /// The view of the cluster file.
    file: View,
    fault: Fault,
    pending: VecDeque<Pending>,
    /// Store positions up to which the log is written, and up to which it is durable.
    written: Mark,
    synced: Mark,
    /// The newest epoch that the node holds durably.
    pub(crate) durable: u64,
    /// The proposal in progress.
    pub(crate) attempt: Option<Attempt>,
    /// The highest ballot that the node has seen.
    pub(crate) turn: Ballot,
    pub(crate) unfinished_us: Option<Micros>,
    /// Whether the startup query for newer epochs has finished. `answered` counts the replies.
    pub(crate) begun: bool,
    answered: usize,
    /// Its log may have lost a synced write, and the end of its recovery is not durable yet.
    pub(crate) recovers: bool,
    pub(crate) resync: Option<Round>,
}

/// The effects of a step, deferred until all earlier writes are durable.
#[derive(Debug)]
struct Pending {
    mark: Mark,
    installed: Option<Arc<View>>,
    newest: EpochId,
    /// For a vote: the epoch whose successor is voted on, and the ballot.
    vote: Option<(EpochHash, Ballot)>,
    answer: MetadataAnswer,
    then: Then,
}

/// The action that follows once a step is durable.
#[derive(Debug)]
pub(crate) enum Then {
    Nothing,
    /// Sends the answer to another node, or to this node itself.
    Answer {
        to: usize,
        life: u32,
        attempt: u64,
        question: Question,
    },
    /// A decided record has been stored.
    Taken(u64),
    /// A settled record has taken effect.
    Concluded(Box<EpochRecord>),
    /// Sends the answer to a recovering node.
    Report(usize, QuestionId),
    /// This node has recovered.
    Recovered,
}

/// A scheduled event of the metadata protocol.
#[derive(Debug)]
pub(crate) enum MetadataEvent {
    Arrives {
        server: usize,
        from: usize,
        message: Box<Message>,
    },
    Over {
        server: usize,
        life: u32,
        attempt: u64,
        question: Question,
    },
    Asked {
        server: usize,
        change: Box<Change>,
    },
    Again {
        server: usize,
        life: u32,
        change: Box<Change>,
    },
    Resync {
        server: usize,
        life: u32,
    },
    Begins {
        server: usize,
        life: u32,
    },
}

/// A metadata message between two nodes.
#[derive(Clone, Debug)]
pub(crate) enum Message {
    Ask {
        life: u32,
        attempt: u64,
        question: Question,
        asked: MetadataQuestion,
    },
    Answer {
        life: u32,
        attempt: u64,
        question: Question,
        answer: MetadataAnswer,
    },
    Heartbeat {
        newest: EpochId,
        first: u64,
    },
    Want(EpochId),
    Deltas(Deltas),
    Probe(QuestionId, MetadataQuestion),
    Report(QuestionId, MetadataAnswer),
}

/// The decisions that any node has seen.
#[derive(Debug, Default)]
pub(crate) struct Decided {
    /// Hashes by number.
    epochs: BTreeMap<u64, EpochHash>,
    /// Every bucket that was ever created, with the epoch that created it.
    pub(crate) numbers: BTreeMap<u32, u64>,
    /// The highest ballots that a node has reported as promised and accepted, by the epoch whose
    /// successor was voted on.
    reported: BTreeMap<(usize, EpochHash), (Ballot, Ballot)>,
    /// Changes that were acknowledged, by the epochs that made them.
    pub(crate) acknowledged: BTreeMap<u64, ChangeId>,
}

impl Decided {
    /// A node has lost a synced write. Only the votes that a majority shares are recovered.
    pub(crate) fn forget_votes(&mut self, server: usize) {
        self.reported.retain(|(of, _), _| *of != server);
    }
}

impl Part {
    pub(crate) fn new(store: &LoggedStore, node: NodeId, file: View, fault: Fault) -> Self {
        let opened =
            open(store, node, Some(file.clone())).expect("a valid file and an empty store");
        let is_first = !opened.batch.is_empty();
        let writes = "a store in memory does not fail";
        store.write(opened.batch).expect(writes);
        store.sync().expect(writes);
        if is_first {
            store.pin();
        }
        let mut log = opened.log;
        log.checkpoint_epochs = CHECKPOINT_EPOCHS;
        let mut part = Self {
            durable: log.newest().number,
            recovers: log.is_recovering(),
            resync: None,
            log,
            controller: members::controller(),
            file,
            fault,
            pending: VecDeque::new(),
            written: store.mark(),
            synced: store.mark(),
            attempt: None,
            turn: Ballot::default(),
            unfinished_us: None,
            begun: true,
            answered: 0,
        };
        part.inject_fault();
        part
    }

    /// The changes before `view`, as stored by a node that joins through this one.
    pub(crate) fn earlier(&self, store: &MemoryStore, view: &View) -> Batch {
        let reported = self.log.deltas(store, EpochId::default());
        earlier(
            view,
            &reported.expect("metadata is never corrupt here").records,
        )
    }

    /// Reloads the durable state after a stop of any kind.
    pub(crate) fn reopen(&mut self, store: &LoggedStore, node: NodeId) {
        let file = self.file.clone();
        let opened = Self::new(store, node, file, self.fault);
        *self = Self {
            begun: false,
            // Its receipt still counts after a torn log.
            durable: opened.durable.max(self.durable),
            ..opened
        };
    }

    fn inject_fault(&mut self) {
        #[cfg(feature = "faults")]
        if let Fault::Metadata(fault) = self.fault {
            self.log.fault = Some(fault);
        }
    }
}

impl World {
    pub(crate) fn on_metadata_event(&mut self, event: MetadataEvent) {
        match event {
            MetadataEvent::Arrives {
                server,
                from,
                message,
            } => self.on_metadata_message(server, from, *message),
            MetadataEvent::Over {
                server,
                life,
                attempt,
                question,
            } if self.servers[server].life == life => {
                self.attempt_fails(server, attempt, question);
            }
            MetadataEvent::Again {
                server,
                life,
                change,
            } if self.servers[server].life == life => self.begin_change(server, *change),
            MetadataEvent::Asked { server, change } if !self.quiet => {
                self.begin_change(server, *change);
            }
            MetadataEvent::Begins { server, life } => self.finish_startup_query(server, life),
            MetadataEvent::Resync { server, life } if self.servers[server].life == life => {
                self.resync(server);
            }
            MetadataEvent::Over { .. }
            | MetadataEvent::Again { .. }
            | MetadataEvent::Asked { .. }
            | MetadataEvent::Resync { .. } => {}
        }
    }

    /// Sends a request to a node, which answers once all state behind its answer is durable.
    pub(crate) fn ask_metadata(&mut self, server: usize, asked: &MetadataQuestion, then: Then) {
        let at = &mut self.servers[server];
        let Some(part) = &mut at.part else { return };
        let step = part.log.handle(&at.store, asked);
        let step = step.expect("metadata is never corrupt here");
        let vote = match asked {
            MetadataQuestion::Prepare(prepare) => Some((prepare.of.hash, prepare.ballot)),
            MetadataQuestion::Accept(accept) => Some((accept.of.hash, accept.ballot)),
            MetadataQuestion::Offer(_)
            | MetadataQuestion::Seal(_)
            | MetadataQuestion::Copies(_)
            | MetadataQuestion::Unknown => None,
        };
        self.take_metadata_step(server, step, vote, then);
    }

    /// Writes a step's batch, and continues once the batch is durable.
    pub(crate) fn take_metadata_step(
        &mut self,
        server: usize,
        step: Step,
        vote: Option<(EpochHash, Ballot)>,
        then: Then,
    ) {
        let at = &mut self.servers[server];
        let Some(part) = &mut at.part else { return };
        let Step {
            answer,
            batch,
            installed,
            fork,
            // The simulator recomputes this epoch by epoch.
            changed: _,
        } = step;
        let writes = !batch.is_empty();
        // The stored ownership state must not be read under the previous view.
        let at_once = self.scenario.elastic && installed.is_some();
        if writes {
            let written = at.store.write(batch);
            written.expect("a store in memory does not fail");
            part.written = at.store.mark();
        }
        if at_once {
            at.store.sync().expect("a store in memory does not fail");
            part.synced = part.written;
        }
        part.pending.push_back(Pending {
            mark: part.written,
            installed,
            newest: part.log.newest(),
            vote,
            answer,
            then,
        });
        if let Some(why) = fork {
            let why = format!("node {server}: {why}");
            return self.oracle.fail("agreement", why);
        }
        if writes && !at_once {
            self.begin_sync(server)
        } else {
            self.release_metadata(server)
        }
    }

    /// Called when the writes up to `mark` have become durable.
    pub(crate) fn metadata_synced(&mut self, server: usize, mark: Mark) {
        if let Some(part) = &mut self.servers[server].part {
            part.synced = part.synced.max(mark);
            self.release_metadata(server);
        }
    }

    /// Whether a write to the metadata log is not durable yet.
    pub(crate) fn metadata_is_busy(&self, server: usize) -> bool {
        let part = self.servers[server].part.as_ref();
        part.is_some_and(|part| !part.pending.is_empty())
    }

    /// Runs the deferred effects of the steps that are now durable.
    fn release_metadata(&mut self, server: usize) {
        loop {
            let Some(part) = &mut self.servers[server].part else {
                return;
            };
            let synced = part.synced;
            if part
                .pending
                .front()
                .is_none_or(|pending| pending.mark > synced)
            {
                return;
            }
            let Some(pending) = part.pending.pop_front() else {
                return;
            };
            let Pending {
                installed,
                newest,
                vote,
                answer,
                then,
                ..
            } = pending;
            part.durable = part.durable.max(newest.number);
            self.record_decided(server, newest);
            if let Some(vote) = vote {
                self.record_vote(server, vote, &answer);
            }
            if let Some(view) = installed {
                self.install_view_on(server, view);
            }
            self.continue_metadata_step(server, answer, then);
        }
    }

    fn continue_metadata_step(&mut self, server: usize, answer: MetadataAnswer, then: Then) {
        match then {
            Then::Nothing => {}
            Then::Answer {
                to,
                life,
                attempt,
                question,
            } if to == server => self.attempt_answered(server, life, attempt, question, answer),
            Then::Answer {
                to,
                life,
                attempt,
                question,
            } => {
                let message = Message::Answer {
                    life,
                    attempt,
                    question,
                    answer,
                };
                self.send_metadata(server, to, message);
            }
            Then::Report(to, id) => self.send_metadata(server, to, Message::Report(id, answer)),
            Then::Recovered => {
                self.coverage.hit("recovery", "metadata_recovered");
                if let Some(part) = &mut self.servers[server].part {
                    part.recovers = false;
                }
            }
            Then::Taken(attempt) => self.attempt_taken(server, attempt, &answer),
            Then::Concluded(record) => self.attempt_concluded(server, *record),
        }
    }

    fn install_view_on(&mut self, server: usize, view: Arc<View>) {
        let epoch = view.epoch;
        let now_us = self.now_us;
        self.trace
            .line(now_us, || format!("s{server} serves under epoch {epoch}"));
        let voters = &view.tip.keepers;
        let holds = |node: &&NodeId| {
            let part = &self.servers[self.server_of(**node)].part;
            part.as_ref().is_some_and(|part| part.durable >= epoch)
        };
        if voters.iter().filter(holds).count() <= voters.len() / 2 {
            let why = format!("node {server} installs epoch {epoch}, which too few voters hold");
            self.oracle.fail("settled", why);
        }
        self.coverage.hit("metadata", "installed");
        if self.scenario.elastic {
            return self.act_under(server, epoch);
        }
        self.servers[server].view = Arc::clone(&view);
        if epoch > self.operator.view.epoch {
            self.know_view(&view);
        }
    }

    /// Registers a view that no node has installed before.
    pub(crate) fn know_view(&mut self, view: &Arc<View>) {
        let before = Arc::clone(&self.operator.view);
        for bucket in &view.buckets {
            if before.bucket(bucket.number).is_some() {
                continue;
            }
            let numbers = &mut self.decided.numbers;
            if numbers.insert(bucket.number, view.epoch).is_some() {
                let why = format!("bucket number {} in epoch {}", bucket.number, view.epoch);
                self.oracle.fail("number", why);
            }
            self.coverage.hit("metadata", "bucket_created");
        }
        for bucket in &before.buckets {
            match view.bucket(bucket.number) {
                None => {
                    self.oracle.bucket_deleted(bucket.number);
                    self.coverage.hit("metadata", "bucket_deleted");
                }
                Some(after) if after != bucket => self.coverage.hit("metadata", "bucket_set"),
                Some(_) => {}
            }
        }
        self.know_keys(view);
        self.operator.views.insert(view.epoch, Arc::clone(view));
        self.operator.view = Arc::clone(view);
    }

    /// Checks that all nodes hold the same epoch for each number.
    fn record_decided(&mut self, server: usize, newest: EpochId) {
        let known = self.decided.epochs.entry(newest.number);
        let known = *known.or_insert(newest.hash);
        if known != newest.hash {
            let why = format!("node {server} holds {newest:?}, but another node holds {known}");
            self.oracle.fail("agreement", why);
        }
    }

    /// Checks that a voter never contradicts a vote that it has reported, even after a crash.
    fn record_vote(&mut self, server: usize, vote: (EpochHash, Ballot), answer: &MetadataAnswer) {
        let (of, ballot) = vote;
        let (promised, accepted) = self.decided.reported.entry((server, of)).or_default();
        let broken = match answer {
            MetadataAnswer::Promised(answer) => ballot <= *promised || answer.ballot < *accepted,
            MetadataAnswer::Accepted(_) => ballot < *promised,
            _ => return,
        };
        *promised = ballot.max(*promised);
        if matches!(answer, MetadataAnswer::Accepted(_)) {
            *accepted = ballot.max(*accepted);
        }
        if broken {
            let why = format!("node {server} forgot an earlier vote and answers {answer:?}");
            self.oracle.fail("promise", why);
        }
    }

    /// Sends a message from one node to another.
    pub(crate) fn send_metadata(&mut self, from: usize, to: usize, message: Message) {
        let message = self.relay(from, message);
        for delay_us in self.network.fate(Link::Peer(from, to)).copies {
            let event = MetadataEvent::Arrives {
                server: to,
                from,
                message: Box::new(message.clone()),
            };
            self.schedule(delay_us, Event::Metadata(event));
        }
    }

    fn on_metadata_message(&mut self, server: usize, from: usize, message: Message) {
        let at = &self.servers[server];
        if matches!(at.state, State::Down | State::Perished) {
            return;
        }
        // Lookups wait until earlier writes are durable.
        let looks = matches!(message, Message::Heartbeat { .. } | Message::Want(_));
        let busy = looks && self.metadata_is_busy(server);
        let wake_us = at.stalled_until_us.max(self.now_us + u64::from(busy) * 500);
        if wake_us > self.now_us {
            let event = MetadataEvent::Arrives {
                server,
                from,
                message: Box::new(message),
            };
            return self.schedule_at(wake_us, Event::Metadata(event));
        }
        match message {
            Message::Ask {
                life,
                attempt,
                question,
                asked,
            } => {
                let then = Then::Answer {
                    to: from,
                    life,
                    attempt,
                    question,
                };
                self.ask_metadata(server, &asked, then);
            }
            Message::Answer {
                life,
                attempt,
                question,
                answer,
            } => self.attempt_answered(server, life, attempt, question, answer),
            Message::Heartbeat { newest, first } => self.on_heartbeat(server, from, newest, first),
            Message::Want(after) => {
                let Some(part) = &at.part else { return };
                let deltas = part.log.deltas(&at.store, after);
                let deltas = deltas.expect("metadata is never corrupt here");
                self.send_metadata(server, from, Message::Deltas(deltas));
            }
            Message::Deltas(deltas) => self.deltas_arrive(server, deltas),
            Message::Probe(id, asked) => self.ask_metadata(server, &asked, Then::Report(from, id)),
            Message::Report(id, answer) => self.probe_reply_arrives(server, from, id, answer),
        }
    }

    /// Handles a heartbeat with another node's log head.
    fn on_heartbeat(&mut self, server: usize, from: usize, newest: EpochId, first: u64) {
        let at = &self.servers[server];
        let Some(part) = &at.part else { return };
        let relation = part.log.relation(&at.store, newest);
        match relation.expect("metadata is never corrupt here") {
            Relation::Ahead => {
                let after = part.log.newest();
                self.send_metadata(server, from, Message::Want(after));
            }
            Relation::Same => self.settle_up_to(server, newest),
            Relation::Behind | Relation::Abandoned => {}
            Relation::Fork if newest.number > first => {
                let why = format!("the metadata logs of nodes {server} and {from} have diverged");
                self.oracle.fail("agreement", why);
            }
            Relation::Fork => {}
        }
    }

    fn settle_up_to(&mut self, server: usize, settled: EpochId) {
        let offer = MetadataQuestion::Offer(Offer::new(Vec::new(), settled, settled));
        self.ask_metadata(server, &offer, Then::Nothing);
    }

    fn deltas_arrive(&mut self, server: usize, deltas: Deltas) {
        let Deltas {
            newest, records, ..
        } = deltas;
        if let Some(part) = &mut self.servers[server].part {
            part.answered += 1;
            let voters = part.log.view().tip.keepers.len();
            part.begun |= part.answered > voters / 2;
        }
        if !records.is_empty() {
            self.coverage.hit("metadata", "caught_up");
            let offer = MetadataQuestion::Offer(Offer::new(records, newest, newest));
            self.ask_metadata(server, &offer, Then::Nothing);
        }
    }

    /// Makes a starting node ask the voters for newer epochs before it serves.
    pub(crate) fn open_log(&mut self, server: usize) {
        let at = &mut self.servers[server];
        let Some(part) = &mut at.part else { return };
        part.reopen(&at.store, at.replica.node);
        at.view = Arc::clone(part.log.view());
        let newest = part.log.newest();
        let life = at.life;
        let view = Arc::clone(&at.view);
        self.record_decided(server, newest);
        // The view may have become durable before the crash without being installed.
        if view.epoch > self.operator.view.epoch {
            self.know_view(&view);
        }
        self.ask_voters(server, Message::Want(newest));
        self.schedule(
            STARTUP_TIMEOUT_US,
            Event::Metadata(MetadataEvent::Begins { server, life }),
        );
        self.begin_resync(server);
    }

    /// Ends the startup query for newer epochs after its timeout.
    fn finish_startup_query(&mut self, server: usize, life: u32) {
        let at = &mut self.servers[server];
        if at.life == life
            && let Some(part) = &mut at.part
        {
            part.begun = true;
            self.record_begun(server);
        }
    }

    fn ask_voters(&mut self, server: usize, message: Message) {
        let voters = self.servers[server].view.tip.keepers.clone();
        for voter in voters {
            let voter = self.server_of(voter);
            if voter != server {
                self.send_metadata(server, voter, message.clone());
            }
        }
    }

    /// Fetches newer epochs after a request has named one that the node does not know.
    pub(crate) fn look_up(&mut self, server: usize) {
        if let Some(part) = &self.servers[server].part {
            let after = part.log.newest();
            self.coverage.hit("metadata", "looked_up");
            self.ask_voters(server, Message::Want(after));
        }
    }

    /// Sends a node's periodic heartbeat, with its log head, to a random peer.
    pub(crate) fn heartbeat_one(&mut self, server: usize) {
        let Some(part) = &self.servers[server].part else {
            return;
        };
        let newest = self.servers[server].view.point();
        let first = part.log.first();
        let other = self.rng.random_range(0..self.servers.len());
        if other != server {
            self.send_metadata(server, other, Message::Heartbeat { newest, first });
        }
    }

    /// Checks at the end that all nodes have the same epoch and every acknowledged change.
    pub(crate) fn check_metadata(&mut self) {
        let view = Arc::clone(&self.operator.view);
        let voters = &view.tip.keepers;
        let there = |node: &&NodeId| self.servers[self.server_of(**node)].state != State::Perished;
        // Epochs that only permanently lost voters knew cannot be learned any more.
        if voters.iter().filter(there).count() <= voters.len() / 2 {
            return self.coverage.hit("metadata", "voters_lost");
        }
        for (server, at) in self.servers.iter().enumerate() {
            let Some(part) = &at.part else { return };
            if at.state == State::Perished {
                continue;
            }
            if at.view.point() != view.point() || part.log.newest() != view.point() {
                let why = format!("node {server} has not converged: {:?}", at.view.point());
                return self.oracle.fail("metadata", why);
            }
            let made = |change| part.log.made(&at.store, change);
            // Nodes that joined later must know these changes too.
            let known = view.epoch.saturating_sub(LOOKED_BACK)..;
            for (number, change) in self.decided.acknowledged.range(known) {
                let record = made(*change).expect("metadata is never corrupt here");
                if record.is_none_or(|record| record.number != *number) {
                    let why = format!("{change} is not in epoch {number} on node {server}");
                    return self.oracle.fail("acknowledged", why);
                }
            }
            let entries = at.store.entries(Family::Records);
            let gone = entries.iter().find(|(key, _)| {
                parse_storage_key(key).is_some_and(|(_, bucket, _)| view.had_bucket(bucket))
            });
            if let Some((key, _)) = gone.filter(|_| !self.any_corrupt(at)) {
                let why = format!("node {server} still holds {key:?}");
                return self.oracle.fail("deleted", why);
            }
        }
    }
}
