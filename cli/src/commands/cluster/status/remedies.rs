//! What to do about a node's problem. The status, its summary and the dashboard share these texts.

use annulet::admin::Problem;

/// A problem's name and its remedy.
pub(super) fn described(problem: Problem) -> (&'static str, &'static str) {
    let space = "enlarge the disk, add a node, or delete keys";
    match problem {
        Problem::DiskFull => ("disk full", space),
        Problem::DiskFilling => ("disk filling up", space),
        Problem::NoRoom => ("too little disk space to receive partitions", space),
        Problem::CannotRebuild => ("no space on the other disks to rebuild", "add capacity"),
        Problem::ClockSkew => ("clock skew", "synchronise its clock"),
        Problem::WriteStall => (
            "write stall",
            "if this lasts, reduce the write rate, add nodes or use a faster disk",
        ),
        Problem::StorageErrors => (
            "failed flushes or compactions",
            "check its disk and `store/LOG`",
        ),
        Problem::NotReady => (
            "starting or stopping",
            "if this lasts, read its log for the cause",
        ),
        Problem::Recovering => (
            "recovering after a crash",
            "keep the other replicas running until it has finished",
        ),
        Problem::RepairLag => (
            "long repair lag behind a peer",
            "find the peer with `annulet cluster status --all`",
        ),
        Problem::MoveBlocked => (
            "waiting for data that is corrupt",
            "find the corrupt node with `annulet cluster status --all`",
        ),
        Problem::QuarantinedHints => ("quarantined hints", "run `annulet cluster hints`"),
        Problem::ForwardingLag => (
            "behind with forwarding to another region",
            "check that region and the link to it",
        ),
        Problem::CertificateExpiry => ("a certificate or CA that expires soon", "renew it"),
        Problem::SlowDisk => (
            "slow disk (syncs take over a second)",
            "check the disk, or replace the node",
        ),
        Problem::PeerUnreachable => (
            "cannot reach a running peer",
            "check DNS and the network between them; its log has the error",
        ),
        Problem::ExpiryDelayed => (
            "expired values fill a quota while safe time is behind",
            "check the clocks, then run `annulet cluster trust-clocks`",
        ),
        _ => (
            "a problem that this version does not know",
            "upgrade this CLI",
        ),
    }
}

/// The text, followed by the problem's remedy.
pub(crate) fn advised(problem: Problem, text: &str) -> String {
    format!("{text}; {}", described(problem).1)
}
