//! Cluster administration: the types of the [`Client`](crate::Client) calls that inspect and change
//! a cluster. Applications that only read and write data need none of them.
//!
//! | Task | Calls | Types |
//! |---|---|---|
//! | Create a cache or a quota | [`create_bucket_with`] | [`BucketSpec`], [`SizeLimit`] |
//! | Change a bucket's replicas or regions | [`move_bucket`] | [`BucketMoveSpec`] |
//! | Erase deleted buckets | [`erase_deleted_buckets`] | [`BucketMoveStatus`] |
//! | Inspect nodes | [`members`], [`view`] | [`MemberStatus`], [`View`] |
//! | Inspect a large cluster | [`summary`] | [`ClusterSummary`] |
//! | Read a node's metrics | [`node_metrics`] | |
//! | Find hot and large keys | [`top_keys`] | [`TopKeys`], [`KeyUsage`] |
//! | Change or decommission a node | [`set_member`], [`remove_member`] | [`MemberChanges`] |
//! | Remove dead nodes automatically | [`set_auto_remove`], [`set_maintenance`] | [`AutoRemove`] |
//! | Preview a rebalance | [`plan`] | [`RingChange`], [`RebalancePlan`] |
//! | Follow a rebalance | [`Progress::of`] | [`Progress`] |
//! | Check before a restart | [`safe_to_stop`] | [`StopReply`] |
//! | Follow an upgrade | [`feature_status`] | [`FeatureStatus`], [`Holdout`] |
//! | Check repair lag and bucket sizes | [`repair_status`] | [`RepairStatus`], [`BucketSize`] |
//! | Force a repair | [`start_repair`] | [`Repair`], [`RepairProgress`] |
//! | Reclaim disk space now | [`compact`] | [`CompactReply`] |
//! | Resume reclaiming after a clock jump | [`trust_clocks`] | |
//! | Recover from lost metadata voters | [`recover`] | [`RecoverReply`] |
//!
//! [`create_bucket_with`]: crate::Client::create_bucket_with
//! [`move_bucket`]: crate::Client::move_bucket
//! [`erase_deleted_buckets`]: crate::Client::erase_deleted_buckets
//! [`members`]: crate::Client::members
//! [`view`]: crate::Client::view
//! [`summary`]: crate::Client::summary
//! [`set_auto_remove`]: crate::Client::set_auto_remove
//! [`set_maintenance`]: crate::Client::set_maintenance
//! [`node_metrics`]: crate::Client::node_metrics
//! [`set_member`]: crate::Client::set_member
//! [`remove_member`]: crate::Client::remove_member
//! [`plan`]: crate::Client::plan
//! [`safe_to_stop`]: crate::Client::safe_to_stop
//! [`feature_status`]: crate::Client::feature_status
//! [`repair_status`]: crate::Client::repair_status
//! [`start_repair`]: crate::Client::start_repair
//! [`compact`]: crate::Client::compact
//! [`top_keys`]: crate::Client::top_keys
//! [`trust_clocks`]: crate::Client::trust_clocks
//! [`recover`]: crate::Client::recover

pub(crate) mod ask;
mod auto_remove;
pub(crate) mod buckets;
mod changes;
mod clear;
mod clocks;
mod compact;
mod features;
#[doc(hidden)]
pub mod founding;
mod members;
mod metrics;
mod moves;
mod plan;
#[doc(hidden)]
pub mod quarantine;
mod recover;
pub(crate) mod regions;
mod repair;
mod revoke;
#[doc(hidden)]
pub mod stop;
mod summary;
mod top;

#[doc(hidden)]
pub use crate::bucket::deletion::{Deletion, Keys};
pub use crate::client::{MemberHints, MemberStatus};
#[doc(inline)]
pub use annulet_protocol::auto_remove::{AutoRemove, Hold, Removal};
#[doc(inline)]
pub use annulet_protocol::disk::DiskSpace;
#[doc(inline)]
pub use annulet_protocol::features::Holdout;
#[doc(inline)]
pub use annulet_protocol::findings::{Finding, FindingKind, Problem};
#[doc(inline)]
pub use annulet_protocol::hints::HintsReport;
#[doc(inline)]
pub use annulet_protocol::ids::{Incarnation, NodeId};
#[doc(inline)]
pub use annulet_protocol::metadata::EpochId;
#[doc(inline)]
pub use annulet_protocol::metadata::recovery::{
    ForcedReconfiguration, MemberFound, RecoverOutcome, RecoverReply,
};
#[doc(inline)]
pub use annulet_protocol::placement::Joint;
#[doc(inline)]
pub use annulet_protocol::repair::status::{
    BucketShare, FullRepair, PurgeDelay, PurgeDelayCause, RepairLag, RepairReport,
};
#[doc(inline)]
pub use annulet_protocol::revocation::{CertificateId, RevokedCertificate};
#[doc(inline)]
pub use annulet_protocol::size_limit::SizeLimit;
#[doc(inline)]
pub use annulet_protocol::status::{
    CompactReply, CopyState, NodeHealth, RegionBacklog, StatusReport, StopReason, StopReasonKind,
    StopReply,
};
#[doc(inline)]
pub use annulet_protocol::survey::{
    ClusterSummary, ControllerSummary, ForwardingSummary, NodeGroup, Silence, ZoneSummary,
};
#[doc(inline)]
pub use annulet_protocol::top::{KeyUsage, RequestLoad, TopKeys};
#[doc(inline)]
pub use annulet_protocol::view::{Member, MemberState, View};
#[doc(inline)]
pub use annulet_protocol::workers::{WorkerState, WorkerStatus};
#[doc(inline)]
pub use annulet_ring::placement::loss::BucketLoss;
#[doc(inline)]
pub use annulet_ring::rebalance::bucket_plan::{BucketMovePlan, RegionPlan};
#[doc(inline)]
pub use annulet_ring::rebalance::plan::{
    JoiningNode, MemberPlan, PlanNode, RebalancePlan, RegionZones, RingChange, Transfer,
    UnusableCapacity, UnusableCause,
};
#[doc(inline)]
pub use annulet_ring::rebalance::projection::NodeSpace;
pub use auto_remove::AutoRemoveChanges;
pub use buckets::BucketSpec;
pub use features::FeatureStatus;
pub use members::MemberChanges;
pub use moves::{BucketMoveSpec, BucketMoveStatus, MovePhase};
#[doc(hidden)]
pub use plan::disks;
pub use plan::{MoveProgress, Progress, ReplicaProgress};
pub use repair::{BucketSize, MemberRepair, Repair, RepairProgress, RepairState, RepairStatus};
