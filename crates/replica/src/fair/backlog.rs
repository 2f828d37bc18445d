//! Load shedding by flow.
//!
//! An overloaded stage would end up starting every job just after its deadline. So a flow that has
//! work queued is refused more if its previous job took over half of the new job's remaining time.
//! A light flow gets its turns quickly, and so the heaviest flow is refused first.

use super::{Flow, Size};
use std::collections::BTreeMap;

/// Idle flows are forgotten above this number.
const FLOWS_KEPT: usize = 4_096;

/// The work that one stage has admitted and not finished.
#[derive(Debug)]
pub struct Backlog {
    limit: Size,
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
            total: Size::default(),
            flows: BTreeMap::new(),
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
        if account.held.records > 0 && account.latency_us > left_us / 2 {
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
