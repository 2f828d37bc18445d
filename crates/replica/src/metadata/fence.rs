//! Fencing: the promise that a node makes during a forced reconfiguration, and its enforcement.

use super::{MetadataLog, Step, layout};
use crate::storage::{Change, Family, Store, StoreError};
use annulet_protocol::limits::GENERATION_MAX;
use annulet_protocol::metadata::recovery::{LogPosition, Seal};
use annulet_protocol::metadata::{EpochId, EpochRecord, MetadataAnswer, Offer};
use annulet_protocol::view::View;
use std::sync::Arc;

impl MetadataLog {
    /// Whether the log is fenced, and so frozen until an epoch of a higher generation arrives.
    pub fn is_sealed(&self) -> bool {
        self.sealed > self.newest().generation
    }

    /// The view of the newest stored epoch, whether or not it is settled.
    pub fn newest_view(&self) -> &Arc<View> {
        self.end()
    }

    pub(super) fn refused_as_sealed(&self) -> MetadataAnswer {
        MetadataAnswer::Refused(format!(
            "the node is fenced for generation {}: a forced reconfiguration is unfinished; run \
             `annulet cluster recover` again",
            self.sealed
        ))
    }

    /// Whether an offer leads to the generation that this node is fenced for, or to a later one.
    /// Its records then come from a forced reconfiguration, which took the fenced nodes' state into
    /// account.
    pub(super) fn reaches_fence(&self, offer: &Offer) -> bool {
        let last = offer.records.last();
        let last = last.and_then(|record| EpochRecord::decode(record).ok());
        let last = last.map_or(0, |record| record.generation);
        last.max(offer.generation) >= self.sealed
    }

    /// Fences all generations below the given one, and reports this node's state. Generation 0 only
    /// reports.
    pub(super) fn seal(&mut self, store: &impl Store, seal: Seal) -> Result<Step, StoreError> {
        let Seal { generation, after } = seal;
        let newest = self.newest();
        let here = self.sealed.max(newest.generation);
        if generation > GENERATION_MAX {
            let why = format!("the metadata log has reached its last generation, {GENERATION_MAX}");
            return Ok(Step::answer(MetadataAnswer::Refused(why)));
        }
        if generation > 0 && generation <= here {
            return Ok(Step::answer(MetadataAnswer::SealedAbove(here)));
        }
        let mut log_position = self.log_position(store, after)?;
        let mut step = Step::answer(MetadataAnswer::Unknown);
        if generation > 0 && !fault!(self, Unsealed) {
            self.sealed = generation;
            let value = layout::encode_number(generation);
            let key = layout::sealed_for_key();
            step.batch.push(Change::Put(Family::Notes, key, value));
        }
        log_position.sealed = self.sealed;
        step.answer = MetadataAnswer::LogPosition(Box::new(log_position));
        Ok(step)
    }

    fn log_position(&self, store: &impl Store, after: EpochId) -> Result<LogPosition, StoreError> {
        let newest = self.newest();
        let within = (self.first.number..=newest.number).contains(&after.number);
        let known = within && self.hash_of(store, after.number)? == Some(after.hash);
        let accepted = self.votes.accepted();
        Ok(LogPosition {
            newest,
            sealed: self.sealed,
            known,
            records: if known {
                self.records(store, after.number, newest.number)?
            } else {
                Vec::new()
            },
            ballot: accepted.map_or_else(Default::default, |accepted| accepted.ballot),
            accepted: accepted.map(|accepted| accepted.value.clone()),
            recovering: self.is_recovering,
        })
    }
}
