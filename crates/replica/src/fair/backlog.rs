//! Load shedding by flow.
//!
//! An overloaded stage would end up starting every job just after its deadline. So a flow that has
//! work queued is refused more if its previous job took over half of the new job's remaining time.
//! A light flow gets its turns quickly, and so the heaviest flow is refused first.
//!
//! Writes share their syncs, so refusing a few of them speeds up no others. A flow with a short
//! backlog of writes is therefore refused only if its previous job took all of that time.

use super::{Flow, Size};
use std::collections::BTreeMap;

/// Idle flows are forgotten above this number.
const FLOWS_KEPT: usize = 4_096;
/// A backlog of writes below this size fits in one batch, even on a slow core.
const SHORT_WRITES: Size = Size::new(128, Size::BATCH.bytes);

/// The work that one stage has admitted and not finished.
#[derive(Debug)]
pub struct Backlog {
    limit: Size,
    /// A flow that holds less has a short backlog.
    short: Size,
    total: Size,
    flows: BTreeMap<Flow, Account>,
}

#[derive(Debug, Default)]
struct Account {
    held: Size,
    /// Of its last job, from admission to answer.
    latency_us: u64,
}

/// Why work is refused, with the recent latency of its flow in microseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Overload {
    /// It would finish too late.
    Slow(u64),
    /// It exceeds the limit.
    Full(u64),
}

impl Backlog {
    /// An empty stage with this limit. Larger work is admitted only while the stage is empty.
    pub fn new(limit: Size) -> Self {
        Self {
            limit,
            short: Size::default(),
            total: Size::default(),
            flows: BTreeMap::new(),
        }
    }

    /// Like [`Self::new`], for a stage whose jobs share a sync.
    pub fn of_writes(limit: Size) -> Self {
        Self {
            short: SHORT_WRITES,
            ..Self::new(limit)
        }
    }

    /// The work of all flows.
    pub fn total(&self) -> Size {
        self.total
    }

    /// Admits work that must end within `left_us`. [`Self::release`] must follow. A contended flow
    /// must leave as much free as it already holds.
    ///
    /// # Errors
    /// If the flow is overloaded.
    pub fn admit(
        &mut self,
        flow: Flow,
        size: Size,
        left_us: u64,
        is_contended: bool,
    ) -> Result<(), Overload> {
        if self.flows.len() > FLOWS_KEPT + self.total.records {
            self.flows.retain(|_, account| account.held.records > 0);
        }
        let account = self.flows.entry(flow).or_default();
        let is_long = account.held.fills(self.short);
        let latency_max_us = if is_long { left_us / 2 } else { left_us };
        if account.held.records > 0 && account.latency_us > latency_max_us {
            return Err(Overload::Slow(account.latency_us));
        }
        let mut needed = self.total;
        needed += size;
        if is_contended {
            needed += account.held;
        }
        let fits = needed.records <= self.limit.records && needed.bytes <= self.limit.bytes;
        if !fits && self.total.records > 0 {
            return Err(Overload::Full(account.latency_us));
        }
        account.held += size;
        self.total += size;
        Ok(())
    }

    /// Ends work that was admitted `latency_us` ago.
    pub fn release(&mut self, flow: Flow, size: Size, latency_us: u64) {
        let account = self.flows.entry(flow).or_default();
        account.held -= size;
        account.latency_us = latency_us;
        self.total -= size;
    }
}
