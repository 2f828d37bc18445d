//! A node's copy of the metadata log, and its replies to proposers of the next epoch. Every reply
//! is based on durable state.
//!
//! A decided record is stored immediately. It takes effect only when a majority of its own voters
//! is known to hold it; it is then *settled*. The end of the log therefore has at most one stored
//! but unsettled record per generation. A node that holds the successor of an epoch answers every
//! later proposal for that position with the record, permanently.
//!
//! The [`Acceptor`]'s votes are keyed by the hash of the epoch whose successor is being decided,
//! and are deleted once the successor is stored.
//!
//! A forced reconfiguration *fences* the nodes that it reaches. A fenced node no longer votes on,
//! learns or settles anything below the new generation, except the epochs that lead to that
//! generation. It keeps serving requests under its current view.
//!
//! # Layout
//! - this file: requests and replies
//! - `fence`: fencing for a forced reconfiguration
//! - `layout`: the storage format
//! - [`open`]: loading the log at startup, and checking it against the cluster file
//! - `checkpoint`: a stored snapshot of a view, for fast startup
//! - [`incarnation`]: detecting a lost or rolled-back store
//! - [`resync`]: recovering from the other voters after a torn write-ahead log

mod checkpoint;
mod fence;
pub mod incarnation;
mod layout;
pub mod open;
pub mod resync;
#[cfg(test)]
mod tests;

use crate::acceptor::{Accepted, Acceptor, Rejection};
#[cfg(feature = "faults")]
pub use crate::faults::Fault;
use crate::rebalance::ownership::{self, RangeOwnership};
use crate::repair::former;
use crate::storage::{Batch, Change, Family, Span, Store, StoreError};
use annulet_protocol::features;
use annulet_protocol::ids::{ChangeId, EpochHash, NodeId};
use annulet_protocol::limits::EPOCHS_MAX;
use annulet_protocol::metadata::{
    Accept, Decided, Deltas, EpochId, EpochRecord, Granted, MetadataAnswer, MetadataQuestion,
    Offer, Prepare, Promised,
};
use annulet_protocol::view::View;
use annulet_ring::metadata::{self, ApplyError, Relation};
use bytes::Bytes;
use checkpoint::Checkpoint;
use std::sync::Arc;

/// The most bytes of records in one message. A single larger record is still sent.
const SENT_BYTES_MAX: usize = 1 << 20;
/// The number of recent epochs searched for a retried change. A large rebalance makes up to twenty
/// epochs a second, and a client retries a change for twelve seconds.
pub const LOOKED_BACK: u64 = 256;

/// A node's copy of the metadata log, with its votes on the next epoch.
#[derive(Clone, Debug)]
pub struct MetadataLog {
    node: NodeId,
    /// The first epoch of the log.
    first: EpochId,
    /// The view in effect: that of the newest settled epoch.
    view: Arc<View>,
    /// The stored but unsettled records, each with its resulting view. There is at most one, plus
    /// those of forced reconfigurations.
    held: Vec<(Bytes, Arc<View>)>,
    /// The votes on the successor of the newest stored epoch.
    votes: Acceptor<Bytes>,
    /// The generation below which this node is fenced, or 0.
    sealed: u64,
    /// Whether votes or records may have been lost: see [`resync`].
    is_recovering: bool,
    checkpoint: Checkpoint,
    /// The number of epochs between checkpoints, which bounds the replay at startup.
    pub checkpoint_epochs: u64,
    /// A rule to break deliberately, in tests.
    #[cfg(feature = "faults")]
    pub fault: Option<Fault>,
}

/// How to handle a request: make the batch durable, install the view, then reply.
#[derive(Clone, Debug, PartialEq)]
pub struct Step {
    /// The reply.
    pub answer: MetadataAnswer,
    /// The changes to make durable first.
    pub batch: Batch,
    /// The new view to install, if any.
    pub installed: Option<Arc<View>>,
    /// The token ranges that this node gains and loses with that view. The batch records them.
    pub changed: RangeOwnership,
    /// Set if the local log has diverged from the decided records. The node must then stop.
    pub fork: Option<String>,
}

/// Work that a proposer left unfinished.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Unfinished {
    /// This node accepted the record, and does not know whether it was decided.
    Accepted(Bytes),
    /// The record was decided, but its voters are not known to hold it.
    Held(Bytes),
}

impl Step {
    fn answer(answer: MetadataAnswer) -> Self {
        Self {
            answer,
            batch: Batch::new(),
            installed: None,
            changed: RangeOwnership::default(),
            fork: None,
        }
    }

    /// The record with this epoch number, if the batch writes it.
    fn written(&self, number: u64) -> Option<Bytes> {
        let key = layout::record_key(number);
        let put = self.batch.iter().find_map(|change| match change {
            Change::Put(_, of, value) if *of == key => Some(value.clone()),
            _ => None,
        })?;
        layout::unseal(put).ok()
    }
}

/// The result of offering one record.
enum Taken {
    Held,
    /// There is a gap before it.
    Early,
    Fork(String),
    Unsound(String),
}

impl MetadataLog {
    /// The view in effect.
    pub fn view(&self) -> &Arc<View> {
        &self.view
    }

    /// The number of the log's first epoch. All later ones are decided records.
    pub fn first(&self) -> u64 {
        self.first.number
    }

    /// The newest stored epoch, whether or not it is settled.
    pub fn newest(&self) -> EpochId {
        self.end().point()
    }

    fn end(&self) -> &Arc<View> {
        self.held.last().map_or(&self.view, |(_, view)| view)
    }

    /// The work that this node must finish if no other proposer does.
    pub fn unfinished(&self) -> Option<Unfinished> {
        if self.is_sealed() {
            return None;
        }
        if let Some((record, _)) = self.held.last() {
            return Some(Unfinished::Held(record.clone()));
        }
        let accepted = self.votes.accepted()?;
        Some(Unfinished::Accepted(accepted.value.clone()))
    }

    /// Answers a request. The log treats the step's batch as durable from now on, so the node must
    /// stop if it cannot write the batch.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn handle(
        &mut self,
        store: &impl Store,
        question: &MetadataQuestion,
    ) -> Result<Step, StoreError> {
        if self.is_recovering
            && let Some(step) = self.abstain(store, question)
        {
            return Ok(step);
        }
        match question {
            MetadataQuestion::Offer(offer) => Ok(self.offer(store, offer)),
            MetadataQuestion::Prepare(prepare) => match self.decline_vote(store, prepare.of)? {
                Some(answer) => Ok(Step::answer(answer)),
                None => Ok(self.prepare(prepare)),
            },
            MetadataQuestion::Accept(accept) => match self.decline_vote(store, accept.of)? {
                Some(answer) => Ok(Step::answer(answer)),
                None => Ok(self.accept(accept)),
            },
            MetadataQuestion::Seal(seal) => self.seal(store, *seal),
            MetadataQuestion::Copies(_) => {
                let why = "the metadata log cannot report streaming progress".into();
                Ok(Step::answer(MetadataAnswer::Refused(why)))
            }
            MetadataQuestion::Unknown => {
                let why = "this node's version does not support the request".into();
                Ok(Step::answer(MetadataAnswer::Refused(why)))
            }
        }
    }

    /// The reply to a prepare or accept for the successor of `of`, if this node cannot vote on it.
    fn decline_vote(
        &self,
        store: &impl Store,
        of: EpochId,
    ) -> Result<Option<MetadataAnswer>, StoreError> {
        let newest = self.newest();
        if of.number >= newest.number && self.is_sealed() {
            return Ok(Some(self.refused_as_sealed()));
        }
        if of == newest {
            let voter = self.end().tip.keepers.contains(&self.node);
            let why = || {
                MetadataAnswer::Refused("the node is not a metadata voter for that epoch".into())
            };
            return Ok((!voter).then(why));
        }
        if of.number > newest.number {
            return Ok(Some(MetadataAnswer::Lacks(newest)));
        }
        let held =
            of.number >= self.first.number && self.hash_of(store, of.number)? == Some(of.hash);
        let next = if held {
            self.record(store, of.number + 1)?
        } else {
            None
        };
        Ok(Some(match next {
            Some(record) => MetadataAnswer::Decided(Decided { record }),
            None => {
                MetadataAnswer::Refused("the node has a different epoch with that number".into())
            }
        }))
    }

    fn prepare(&mut self, Prepare { ballot, .. }: &Prepare) -> Step {
        if let Err(rejection) = self.votes.prepare(*ballot) {
            return Step::answer(rejected(rejection));
        }
        invariant!(
            self,
            self.may_vote(),
            "only a recovered voter without a fence promises"
        );
        let accepted = self.votes.accepted();
        let answer = MetadataAnswer::Promised(Promised {
            ballot: accepted.map_or_else(Default::default, |accepted| accepted.ballot),
            record: accepted.map(|accepted| accepted.value.clone()),
        });
        Step {
            batch: self.votes_batch(),
            ..Step::answer(answer)
        }
    }

    fn accept(&mut self, Accept { ballot, record, .. }: &Accept) -> Step {
        invariant!(
            self,
            self.may_vote(),
            "only a recovered voter without a fence accepts"
        );
        // An invalid record must never be decided, because no node could apply it.
        let sound = EpochRecord::decode(record)
            .map_err(|error| error.to_string())
            .and_then(|record| {
                if record.generation != self.end().tip.generation {
                    return Err("a vote cannot start a new generation of the metadata log".into());
                }
                let applied = metadata::apply(self.end(), &record);
                applied.map(drop).map_err(|error| error.to_string())
            });
        if let Err(why) = sound {
            return Step::answer(MetadataAnswer::Refused(why));
        }
        if fault!(self, AcceptsBelowPromises) && *ballot < self.votes.promised() {
            self.votes = Acceptor::default();
        }
        let accepted = self.votes.accept(Accepted {
            ballot: *ballot,
            value: record.clone(),
            next: None,
        });
        if let Err(rejection) = accepted {
            return Step::answer(rejected(rejection));
        }
        Step {
            batch: self.votes_batch(),
            ..Step::answer(MetadataAnswer::Accepted(Granted {}))
        }
    }

    fn may_vote(&self) -> bool {
        !self.is_sealed() && !self.is_recovering && self.end().tip.keepers.contains(&self.node)
    }

    fn votes_batch(&self) -> Batch {
        if fault!(self, VotesForgotten) {
            return Batch::new();
        }
        let key = layout::votes_key(self.newest().hash);
        let value = layout::encode_votes(&self.votes);
        vec![Change::Put(Family::Notes, key, value)]
    }

    fn offer(&mut self, store: &impl Store, offer: &Offer) -> Step {
        let mut step = Step::answer(MetadataAnswer::Unknown);
        let mut refused = None;
        if self.is_sealed() && !self.reaches_fence(offer) {
            step.answer = if offer.records.is_empty() {
                MetadataAnswer::Holds(self.newest())
            } else {
                self.refused_as_sealed()
            };
            return step;
        }
        for bytes in &offer.records {
            // Earlier records stay stored even if this one fails.
            let taken = self.take(store, bytes, &mut step);
            match taken.unwrap_or_else(|error| Taken::Unsound(error.to_string())) {
                Taken::Held => {}
                Taken::Early => break,
                Taken::Fork(why) => {
                    step.fork = Some(why.clone());
                    refused = Some(why);
                    break;
                }
                Taken::Unsound(why) => {
                    refused = Some(why);
                    break;
                }
            }
        }
        let newest = self.newest();
        let settled = offer.settled == newest.number
            && (offer.hash == newest.hash || offer.hash == EpochHash::default());
        if (refused.is_none() && settled || fault!(self, ActsUnsettled))
            && let Err(error) = self.apply_stored(store, &mut step)
        {
            refused = Some(error.to_string());
        }
        let every = self.checkpoint_epochs;
        self.checkpoint
            .renew(&self.view, self.node, every, &mut step.batch);
        step.answer = match refused {
            Some(why) => MetadataAnswer::Refused(why),
            None => MetadataAnswer::Holds(self.newest()),
        };
        step
    }

    /// Stores a record if it extends the log.
    fn take(
        &mut self,
        store: &impl Store,
        bytes: &Bytes,
        step: &mut Step,
    ) -> Result<Taken, StoreError> {
        let record = match EpochRecord::decode(bytes) {
            Ok(record) => record,
            Err(error) => return Ok(Taken::Unsound(error.to_string())),
        };
        let number = record.number;
        let newest = self.newest();
        let fork = || {
            if record.generation < newest.generation {
                Taken::Unsound(format!(
                    "epoch {number} of generation {} was abandoned by a forced reconfiguration",
                    record.generation
                ))
            } else {
                Taken::Fork(format!("a different record was decided for epoch {number}"))
            }
        };
        if number < self.first.number {
            // A late record from before this node joined, which it cannot check.
            return Ok(Taken::Held);
        }
        if number <= newest.number {
            let here = match step.written(number) {
                Some(record) => Some(annulet_protocol::metadata::hash(&record)),
                None => self.hash_of(store, number)?,
            };
            let known = here == Some(record.point().hash);
            return Ok(if known { Taken::Held } else { fork() });
        }
        let view = match metadata::apply(self.end(), &record) {
            Ok(view) => Arc::new(view),
            Err(ApplyError::Gap { .. }) => return Ok(Taken::Early),
            Err(ApplyError::Fork(_)) => return Ok(fork()),
            Err(error @ ApplyError::Unsound { .. }) => {
                return Ok(Taken::Unsound(error.to_string()));
            }
        };
        // The record's proposer had settled the previous epoch. That is not true of a forced
        // reconfiguration, which may follow an epoch that only one node held.
        if record.generation == newest.generation {
            self.apply_stored(store, step)?;
        }
        let votes = layout::votes_key(newest.hash);
        step.batch.push(Change::Delete(Family::Notes, votes));
        let key = layout::record_key(number);
        let value = layout::sealed(bytes);
        step.batch.push(Change::Put(Family::Notes, key, value));
        self.votes = Acceptor::default();
        self.held.push((bytes.clone(), view));
        Ok(Taken::Held)
    }

    /// Puts all stored records into effect.
    ///
    /// # Errors
    /// If the store cannot be read. The log is then unchanged.
    fn apply_stored(&mut self, store: &impl Store, step: &mut Step) -> Result<(), StoreError> {
        if self.held.is_empty() {
            return Ok(());
        }
        let noted = RangeOwnership::load(store)?;
        let corrupt = ownership::corrupt(store)?;
        for (_, view) in std::mem::take(&mut self.held) {
            debug_assert!(
                view.epoch == self.view.epoch + 1,
                "epochs take effect in order"
            );
            let key = layout::settled_key();
            let value = layout::encode_number(view.epoch);
            step.batch.push(Change::Put(Family::Notes, key, value));
            let mut changed = RangeOwnership::between(&self.view, &view, self.node);
            changed.keep(&[&noted, &step.changed], &corrupt);
            step.batch.extend(changed.notes());
            step.batch
                .extend(former::notes(&self.view, &view, self.node));
            step.changed.join(changed);
            self.view = view;
            step.installed = Some(Arc::clone(&self.view));
        }
        Ok(())
    }

    /// The hash of the epoch with this number, if the log has it.
    fn hash_of(&self, store: &impl Store, number: u64) -> Result<Option<EpochHash>, StoreError> {
        if number == self.first.number {
            return Ok(Some(self.first.hash));
        }
        let record = self.record(store, number)?;
        Ok(record.map(|record| annulet_protocol::metadata::hash(&record)))
    }

    fn record(&self, store: &impl Store, number: u64) -> Result<Option<Bytes>, StoreError> {
        let found = store.get(Family::Notes, &layout::record_key(number))?;
        found.map(layout::unseal).transpose()
    }

    /// How a peer's log relates to this one, given the log head in its heartbeat.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn relation(&self, store: &impl Store, theirs: EpochId) -> Result<Relation, StoreError> {
        let within = (self.first.number..=self.newest().number).contains(&theirs.number);
        let hash = if within {
            self.hash_of(store, theirs.number)?
        } else {
            None
        };
        let first = self.first.number;
        Ok(metadata::relation(self.newest(), first, theirs, |_| hash))
    }

    /// The settled records that follow `after`. If `after` has no hash, only its number is used,
    /// even if it precedes the log's first epoch.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn deltas(&self, store: &impl Store, after: EpochId) -> Result<Deltas, StoreError> {
        let newest = self.view.point();
        let within = (self.first.number..=newest.number).contains(&after.number);
        let holds = if after.hash == EpochHash::default() {
            after.number <= newest.number
        } else {
            within && self.hash_of(store, after.number)? == Some(after.hash)
        };
        let newer = after.ordinal() > newest.ordinal();
        let records = if holds {
            self.records(store, after.number, newest.number)?
        } else {
            Vec::new()
        };
        Ok(Deltas {
            cluster: self.view.cluster,
            node: self.node,
            newest,
            first: self.first.number,
            // A node that joined later cannot check epochs before its first.
            fork: !holds && after.number >= self.first.number && !newer,
            records,
            feature_level: features::SUPPORTED,
        })
    }

    /// An offer of the records that follow `after`, for a node with that log head. `None` if
    /// `after` is not in this log.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn offer_after(
        &self,
        store: &impl Store,
        after: EpochId,
    ) -> Result<Option<Offer>, StoreError> {
        let newest = self.newest().number;
        let within = (self.first.number..=newest).contains(&after.number);
        if !within || self.hash_of(store, after.number)? != Some(after.hash) {
            return Ok(None);
        }
        let records = self.records(store, after.number, newest)?;
        let settled = self.view.point();
        Ok(Some(Offer::new(records, settled, self.newest())))
    }

    /// The records after epoch `after`, up to and including `last`, as many as fit in a message.
    fn records(&self, store: &impl Store, after: u64, last: u64) -> Result<Vec<Bytes>, StoreError> {
        let span = Span {
            bucket: None,
            from: layout::record_key(after.saturating_add(1)),
            until: Some(layout::record_key(last.saturating_add(1))),
            entries_max: EPOCHS_MAX,
            bytes_max: SENT_BYTES_MAX,
            is_short: false,
            group: None,
        };
        let slice = store.range(Family::Notes, &span)?;
        let entries = slice.entries.into_iter();
        entries.map(|(_, value)| layout::unseal(value)).collect()
    }

    /// The record that made a change, if it is among the last [`LOOKED_BACK`] epochs.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn made(
        &self,
        store: &impl Store,
        change: ChangeId,
    ) -> Result<Option<EpochRecord>, StoreError> {
        let last = self.view.epoch;
        for number in (last.saturating_sub(LOOKED_BACK)..=last).rev() {
            // The start of the stored records.
            let Some(bytes) = self.record(store, number)? else {
                break;
            };
            let record = EpochRecord::decode(&bytes);
            let record = record.map_err(|error| StoreError::Corrupt(error.to_string()))?;
            if record.change == change {
                return Ok(Some(record));
            }
        }
        Ok(None)
    }
}

fn rejected(rejection: Rejection) -> MetadataAnswer {
    match rejection {
        Rejection::Promised(ballot) => MetadataAnswer::Rejected(ballot),
        Rejection::Contradiction(ballot) => {
            let why = format!(
                "a different record was already accepted at ballot {ballot}: this is a bug"
            );
            MetadataAnswer::Refused(why)
        }
    }
}
