//! The state that workers share with each other and with the request path.

use super::anti_entropy::RepairControl;
use super::brake::Brake;
use super::{Activity, Kind};
use crate::fair::Priority;
use crate::hints::forward::Forwarder;
use crate::hints::replay::Replayer;
use crate::rebalance::rate::RateMeter;
use crate::rebalance::stream::Streamer;
use crate::repair::anti_entropy::Due;
use crate::size_limit::groups::{GroupChanges, GroupSizes};
use crate::size_limit::recency::{Recency, SLOTS};
use annulet_protocol::erasure::Cleanup;
use annulet_protocol::ids::NodeId;
use annulet_protocol::message::Operation;
use annulet_protocol::sync::Mutex;
use annulet_protocol::workers::WorkerStatus;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;

/// The most corrupt records that are queued for repair.
const CORRUPT_MAX: usize = 10_000;

/// The shared state of one node. Requests take these locks too, so a worker holds none of them
/// while it reads more than a little from the disk.
#[derive(Debug, Default)]
pub struct Shared {
    /// The progress of the streams that this node receives.
    pub streamer: Mutex<Streamer>,
    /// Their rate.
    pub rate_meter: Mutex<RateMeter>,
    /// The state of hint delivery.
    pub replayer: Mutex<Replayer>,
    /// The state of the forwarding queues.
    pub forwarder: Mutex<Forwarder>,
    /// What this node has confirmed after bucket moves and deletions.
    pub cleanup: Mutex<Cleanup>,
    /// The requests to anti-entropy, and its status.
    pub repair: Mutex<RepairControl>,
    /// What clients have done to the buckets that have a size limit.
    pub demand: Mutex<Demand>,
    /// The times of recent reads. It is allocated for the first evicting bucket.
    pub recency: OnceLock<Recency>,
    /// The sizes of the large groups.
    pub groups: GroupSizes,
    pub(super) brake: Mutex<Brake>,
    /// The buckets that have nearly reached their quota.
    pub(super) short: Mutex<BTreeSet<u32>>,
    /// Those of them with expired values that stay because safe time is behind.
    pub awaiting_safe_time: Mutex<BTreeSet<u32>>,
    /// The storage keys of the corrupt records that were found since the last check.
    pub(super) corrupt: Mutex<Vec<Bytes>>,
    /// The ranges to purge, if anti-entropy has listed them again.
    pub(crate) due: Mutex<Option<Due>>,
    pub(super) reads: Mutex<Reads>,
    pub(super) activities: Mutex<BTreeMap<Kind, Activity>>,
}

/// What has happened since the buckets with a size limit were last measured.
#[derive(Debug, Default)]
pub struct Demand {
    /// The buckets that were written.
    pub written: BTreeSet<u32>,
    /// Whether a writer is waiting for eviction.
    pub is_starved: bool,
}

/// What the budget for routine reads depends on.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Reads {
    pub(super) store_cost: u64,
    pub(super) is_searching: bool,
}

impl Shared {
    /// The status of every worker that has started.
    pub fn statuses(&self, now_ms: u64) -> Vec<WorkerStatus> {
        let status = |(kind, activity): (&Kind, &Activity)| activity.status(*kind, now_ms);
        self.activities.lock().iter().map(status).collect()
    }

    /// The priority of the pages that a request asks for. A stream asks for one at a time.
    pub fn priority(&self, operations: &[Operation]) -> Priority {
        let recovers = |operation: &Operation| match operation {
            Operation::Repair(question) => question.is_for_recovery(),
            _ => false,
        };
        match operations {
            [Operation::StreamRange(asked)] => self.streamer.lock().rebuilds.priority(asked.from),
            [Operation::Repair(_), ..] if operations.iter().any(recovers) => Priority::Rebuild,
            _ => Priority::Normal,
        }
    }

    /// A peer has been heard from, so the hints that wait for it can be sent at once.
    pub fn handle_sign_of_life(&self, peer: NodeId) {
        self.replayer.lock().handle_sign_of_life(peer);
        self.forwarder.lock().handle_sign_of_life(peer);
    }

    /// Queues corrupt records for repair. Those over the limit are found again by their next read.
    pub fn record_corrupt(&self, keys: &[Bytes]) {
        if !keys.is_empty() {
            let mut corrupt = self.corrupt.lock();
            let room = CORRUPT_MAX.saturating_sub(corrupt.len());
            corrupt.extend(keys.iter().take(room).cloned());
        }
    }

    /// Takes a batch's [changes](GroupSizes::changes) after it was written, and before it is
    /// answered. Returns whether eviction must be woken.
    pub fn record_group_changes(&self, changes: GroupChanges) -> bool {
        let mut is_new = false;
        for bucket in self.groups.apply(changes) {
            is_new |= self.demand.lock().written.insert(bucket);
        }
        is_new
    }

    /// Takes the queued corrupt records.
    pub fn take_corrupt(&self) -> Vec<Bytes> {
        std::mem::take(&mut self.corrupt.lock())
    }

    /// The times of recent reads.
    pub fn recency(&self) -> &Recency {
        self.recency.get_or_init(|| Recency::new(SLOTS))
    }
}
