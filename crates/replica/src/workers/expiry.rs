//! Runs the [search for expired values](crate::size_limit::expiry).

use super::sweep::handle_findings;
use super::{Kind, Node, Pace, Plan, Settings, Worker};
use crate::repair::backlog::Allowance;
use crate::repair::sweep::Found;
use crate::size_limit::expiry::ExpirySearch;
use crate::storage::{Store, StoreError};
use annulet_protocol::message::DiskState;

/// The interval between checks whether there is anything to search.
const POLL_MS: u64 = 1_000;
/// The routine search may read this many records beyond its budget for each mortal one that is
/// written. A pass then takes at most this fraction of the time for which a key stays.
const READS_PER_WRITE: u64 = 4;
/// Until the disk is full, the early search rests this many times as long as it works.
const REST_FACTOR: u64 = 10;

/// Removes long-expired values.
#[derive(Debug, Default)]
pub struct Expiry {
    search: ExpirySearch,
    allowance: Allowance,
}

/// Removes expired values early while the disk, a quota or a group is nearly full.
#[derive(Debug, Default)]
pub struct EarlyExpiry(ExpirySearch);

impl Worker for Expiry {
    type Job = ();

    fn kind(&self) -> Kind {
        Kind::Expiry
    }

    fn delay_ms(&self, settings: &Settings) -> u64 {
        settings.sweep_ms
    }

    fn step(
        &mut self,
        node: &Node<'_, impl Store>,
        plan: &mut Plan<()>,
    ) -> Result<Pace, StoreError> {
        let kept_ms = node.settings.expired_kept_ms;
        let pass_ms = node.settings.search_ms;
        let found = self.search.routine_step(&node.local, kept_ms, pass_ms);
        node.shared.reads.lock().is_searching = found.is_some();
        plan.set_backlog(self.search.ranges_left());
        let Some(found) = found else {
            return Ok(Pace::idle(POLL_MS));
        };
        let budget = node.budget();
        let added = node.local.fingerprints.added_anywhere();
        self.allowance.update(added, READS_PER_WRITE);
        let is_paid = budget.follows_writes && self.allowance.is_left();
        self.allowance.spend(found.records);
        let pause_ms = if is_paid {
            0
        } else {
            budget.search_ms(found.cost)
        };
        remove(node, found, plan);
        Ok(Pace::after(pause_ms))
    }
}

impl Worker for EarlyExpiry {
    type Job = ();

    fn kind(&self) -> Kind {
        Kind::EarlyExpiry
    }

    fn step(
        &mut self,
        node: &Node<'_, impl Store>,
        plan: &mut Plan<()>,
    ) -> Result<Pace, StoreError> {
        let short = node.shared.short.lock().clone();
        let is_short = |bucket| node.disk != DiskState::Ok || short.contains(&bucket);
        let kept_ms = node.settings.expired_kept_ms;
        let ranges = node.shared.groups.short_ranges();
        let found = self
            .0
            .step_with_ranges(&node.local, is_short, &ranges, kept_ms);
        plan.set_backlog(self.0.ranges_left());
        let awaiting = self.0.awaiting_safe_time();
        node.shared.awaiting_safe_time.lock().clone_from(awaiting);
        let Some(found) = found else {
            return Ok(Pace::idle(POLL_MS));
        };
        // A step that frees space does not rest, so the pace follows the backlog.
        let rest = match node.disk {
            _ if !found.tasks.is_empty() || !found.expired_strong.is_empty() => 0,
            DiskState::Full => 1,
            _ => REST_FACTOR,
        };
        remove(node, found, plan);
        Ok(Pace::NOW.resting(rest))
    }
}

fn remove<S>(node: &Node<'_, S>, found: Found, plan: &mut Plan<()>) {
    plan.count((found.tasks.len() + found.expired_strong.len()) as u64);
    handle_findings(node, found, plan);
}
