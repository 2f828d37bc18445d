//! The kinds of workers, and the status of each.

use super::Plan;
use annulet_protocol::workers::{ERROR_BYTES_MAX, WorkerState, WorkerStatus};

/// The time constant of the moving average of a rate, in milliseconds.
const RATE_MS: f64 = 10_000.0;

macro_rules! kinds {
    ($( $(#[$doc:meta])* $kind:ident = $name:literal, $unit:literal, $backlog:literal; )+) => {
        /// The workers of a node.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Kind { $( $(#[$doc])* $kind ),+ }

        impl Kind {
            /// Every kind, in the order of the status.
            pub const ALL: &[Self] = &[$( Self::$kind ),+];

            /// The name in the status, the metrics and the log.
            pub fn name(self) -> &'static str {
                match self { $( Self::$kind => $name ),+ }
            }

            /// The units of its rate and of its backlog.
            fn units(self) -> (&'static str, &'static str) {
                match self { $( Self::$kind => ($unit, $backlog) ),+ }
            }
        }
    };
}

kinds! {
    /// Compares ranges with the other replicas, proves their purges, and recovers them.
    AntiEntropy = "anti_entropy", "records", "ranges";
    /// Removes dead keys.
    Purge = "purge", "records", "records";
    /// Removes long-expired values.
    Expiry = "expiry", "records", "ranges";
    /// Removes expired values early while a disk or a quota is nearly full.
    EarlyExpiry = "early_expiry", "records", "ranges";
    /// Measures the buckets that have a size limit, and evicts.
    Eviction = "eviction", "records", "bytes";
    /// Returns the space of dead data to the disk.
    Compaction = "compaction", "bytes", "bytes";
    /// Delivers hints.
    Hints = "hints", "records", "records";
    /// Forwards writes to other regions.
    Forwarding = "forwarding", "records", "bytes";
    /// Reviews quarantined hints.
    Quarantine = "quarantine", "records", "records";
    /// Fetches the purge marks of the ranges that move to this node.
    Inheritance = "inheritance", "partitions", "partitions";
    /// Clears and streams those ranges.
    Streaming = "streaming", "bytes", "partitions";
    /// Drains the ranges that this node has lost.
    Drain = "drain", "records", "ranges";
    /// Confirms that a bucket that has moved is drained.
    DrainCheck = "drain_check", "buckets", "buckets";
    /// Removes the records of deleted buckets.
    BucketRemoval = "bucket_removal", "records", "buckets";
    /// Rewrites the files that held an erased bucket.
    Erasure = "erasure", "steps", "buckets";
    /// Reads all records, to find corrupt ones.
    Sweep = "sweep", "bytes", "bytes";
    /// Restores corrupt records from the other replicas.
    Corruption = "corruption", "records", "records";
    /// Checkpoints and resizes the fingerprints.
    Checkpoint = "checkpoint", "steps", "ranges";
}

/// What one worker has done. Times are monotonic milliseconds.
#[derive(Clone, Debug, Default)]
pub struct Activity {
    state: WorkerState,
    total: u64,
    /// The work that was done up to `recent_ms`, weighted by its age.
    recent: f64,
    recent_ms: u64,
    backlog: Option<u64>,
    error: Option<(u64, String)>,
}

impl Kind {
    /// Whether it must wait until the node has fetched the newest view after its start. The stored
    /// one may have outdated replicas, or a size limit that was raised since.
    pub fn awaits_view(self) -> bool {
        matches!(self, Self::AntiEntropy | Self::Purge | Self::Eviction)
    }
}

impl Activity {
    /// The status at this time.
    pub fn status(&self, kind: Kind, now_ms: u64) -> WorkerStatus {
        let (unit, backlog_unit) = kind.units();
        let mut status = WorkerStatus::default();
        status.name = kind.name().into();
        status.state = self.state;
        status.unit = unit.into();
        status.total = self.total;
        status.per_second = (self.decayed(now_ms) * 1_000.0 / RATE_MS).round() as u64;
        status.backlog = self.backlog;
        status.backlog_unit = backlog_unit.into();
        if let Some((at_ms, error)) = &self.error {
            status.last_error = Some(error.clone());
            status.last_error_age_ms = Some(now_ms.saturating_sub(*at_ms));
        }
        status
    }

    pub(super) fn record<J>(&mut self, state: WorkerState, plan: &mut Plan<J>, now_ms: u64) {
        self.state = state;
        self.backlog = plan.backlog.or(self.backlog);
        if plan.done > 0 {
            self.total += plan.done;
            self.recent = self.decayed(now_ms) + plan.done as f64;
            self.recent_ms = now_ms;
        }
        if let Some(mut error) = plan.error.take() {
            error.truncate(error.floor_char_boundary(ERROR_BYTES_MAX));
            self.error = Some((now_ms, error));
        }
    }

    fn decayed(&self, now_ms: u64) -> f64 {
        self.recent * (-(now_ms.saturating_sub(self.recent_ms) as f64) / RATE_MS).exp()
    }
}
