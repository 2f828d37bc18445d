//! Findings: what an operator should know about a node or a cluster, and what to do about it.
//! `annulet_ring::health` has the rules for a node's own.

use crate::names::named;
use serde::{Deserialize, Serialize};

/// The most findings in a report or a summary.
pub const FINDINGS_MAX: usize = 512;

/// A problem, with its remedy. Findings sort with the most serious first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Finding {
    /// How serious it is.
    pub kind: FindingKind,
    /// Its name, for programs to match on.
    pub problem: Problem,
    /// What is wrong. The wording may change between releases.
    pub detail: String,
    /// What to do. The wording may change between releases.
    pub remedy: String,
}

named! {
    /// How serious a [`Finding`] is.
    #[non_exhaustive]
    pub enum FindingKind {
        /// Some operations fail.
        Outage = "outage",
        /// The cluster serves, but with less redundancy or speed, or will not for long.
        Degradation = "degradation",
        /// The cluster works as it is configured to.
        Note = "note",
    }
    else Degradation
}

/// Declares each problem with its name, its usual kind, its title and its usual remedy.
macro_rules! problems {
    ($( $problem:ident = $name:literal, $kind:ident, $title:literal, $remedy:expr; )+) => {
        named! {
            /// A problem of a node or of the cluster.
            #[non_exhaustive]
            pub enum Problem { $( #[doc = $title] $problem = $name ),+ }
            else Other
        }

        /// The finding without particulars.
        impl From<Problem> for Finding {
            fn from(problem: Problem) -> Self {
                let (kind, title, remedy) = match problem {
                    $( Problem::$problem => (FindingKind::$kind, $title, $remedy) ),+
                };
                Self { kind, problem, detail: title.into(), remedy: remedy.into() }
            }
        }
    };
}

const MORE_SPACE: &str = "enlarge the disk, add a node, or delete keys";
const ASK_ALL: &str = "run `annulet cluster status --all` for the details";

// The order is that of the enum's discriminants, so new problems go last.
problems! {
    DiskFull = "disk_full", Degradation,
        "its disk is full: it accepts deletes but no new values", MORE_SPACE;
    DiskFilling = "disk_filling", Degradation,
        "its disk is filling up: no data is rebalanced to it until space is freed", MORE_SPACE;
    ClockSkew = "clock_skew", Degradation,
        "clock skew: it refuses client writes", "synchronise its clock";
    WriteStall = "write_stall", Degradation,
        "write stall", "if this lasts, reduce the write rate, add nodes or use a faster disk";
    StorageErrors = "storage_errors", Degradation,
        "failed flushes or compactions", "check its disk and `store/LOG`";
    NotReady = "not_ready", Degradation,
        "starting or stopping", "if this lasts, read its log for the cause";
    Recovering = "recovering", Degradation,
        "recovering after a crash", "keep the other replicas running until it has finished";
    RepairLag = "repair_lag", Degradation, "long repair lag behind a peer",
        "check that the peer is up, and that the other nodes reach it";
    MoveBlocked = "move_blocked", Degradation, "corrupt data blocks a move to it", ASK_ALL;
    Other = "other", Degradation, "a problem that some version in use does not know", ASK_ALL;
    QuarantinedHints = "quarantined_hints", Degradation,
        "quarantined hints", "run `annulet cluster hints`";
    SlowDisk = "slow_disk", Degradation,
        "slow disk: a sync takes over a second", "check the disk, or replace the node";
    ExpiryDelayed = "expiry_delayed", Degradation,
        "expired values fill a quota while safe time is behind",
        "check the clocks, then run `annulet cluster trust-clocks`";
    ForwardingLag = "forwarding_lag", Degradation,
        "behind with forwarding to another region", "check that region and the link to it";
    CertificateExpiry = "certificate_expiry", Degradation,
        "its certificate or a CA expires soon", "renew it";
    NoRoom = "no_room", Degradation, "its share of the data does not fit on its disk",
        "partitions stop moving to it until you add capacity or free space";
    CannotRebuild = "cannot_rebuild", Degradation,
        "no space for a rebuild: its data would not fit on the other disks", "add capacity";
    PeerUnreachable = "peer_unreachable", Degradation, "cannot reach a running peer",
        "check DNS and the network between them; its log has the error";
    CorruptRecords = "corrupt_records", Degradation,
        "corrupt records wait for repair", "check its disk";
    LogLinesDropped = "log_lines_dropped", Degradation,
        "log lines were dropped", "check the reader of its standard error";
    PurgeDelayed = "purge_delayed", Degradation, "purging is delayed", ASK_ALL;
    WorkerFailing = "worker_failing", Degradation, "a background worker cannot read the store",
        "run `annulet cluster workers` for its error, and check the disk";
    QuotaFull = "quota_full", Note, "a bucket has reached its quota",
        "delete keys, or raise the quota with `annulet bucket set`";
    Down = "down", Degradation, "down or unreachable",
        "check the network and the node's log, and start it if nothing runs at its address; if \
         its data is permanently lost, replace it or run `annulet node leave NODE`";
    HealthUnknown = "health_unknown", Degradation,
        "its health is unknown", "check the profile's certificate and the node's log";
    UnderReplicated = "under_replicated", Degradation, "a bucket has more replicas than nodes",
        "add nodes, or keep fewer replicas with `annulet bucket move`";
    MovesWaiting = "moves_waiting", Degradation,
        "a rebalance or a decommission needs a node that is down", "restart it";
    NoQuorum = "no_quorum", Outage,
        "some partitions have no quorum", "restore the nodes that are down";
    NoVoterMajority = "no_voter_majority", Outage,
        "the metadata voters have no majority", "restore the nodes that are down";
    DecommissionBlocked = "decommission_blocked", Outage,
        "a decommission cannot finish", "restore the nodes that are down";
}

impl Finding {
    /// A finding with the problem's usual kind and remedy.
    #[doc(hidden)]
    pub fn new(problem: Problem, detail: String) -> Self {
        Self {
            detail,
            ..problem.into()
        }
    }

    /// Replaces the remedy.
    #[doc(hidden)]
    #[must_use]
    pub fn advise(self, remedy: impl Into<String>) -> Self {
        let remedy = remedy.into();
        Self { remedy, ..self }
    }
}

/// The detail and the remedy, which is on a line of its own if either has several.
impl std::fmt::Display for Finding {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { detail, remedy, .. } = self;
        let is_long = detail.contains('\n') || remedy.contains('\n');
        write!(f, "{detail}{}{remedy}", if is_long { "\n  " } else { "; " })
    }
}
