//! The simulator: whole clusters in one thread, from one seed.
//!
//! The decisions are made by the code that ships: the coordinators, the replica's rules, its
//! durability barrier and the codecs. Only their inputs are simulated: time, the network, disks,
//! clocks and operators. Everything follows from the seed, so a seed that fails fails again.
//!
//! Each seed draws a cluster and a random subset of the faults, at random rates (swarm testing).
//! This also finds bugs that need one fault to be frequent and another to be absent.
//!
//! # Layout
//! - `features`: the features that a seed combines; `scenario`: the parameters that it draws;
//!   `before`: the initial history of some keys
//! - `world`: virtual time and events; `queue`: their order
//! - `network`: message loss, delay and duplication; `encoding`: encoding by two versions
//! - `server`, `requests`: a replica and its queue; `disk`: syncs and the replies that wait;
//!   `background`: the start and the requests of its workers; `workers`: their driver; `ghosts`:
//!   stale records in gained ranges; `carried`: the data that a rebalance must not lose
//! - `client`: a client core and its operations; `batch`: operations in batches; `calls`: requests;
//!   `results`: checks of results; `workload`: the application; `deaths`: client crashes; `probe`:
//!   requests that no correct client sends
//! - `operator`: crashes, network partitions and clock skew; `corruption`: flipped bits; `views`:
//!   new views; `joint`: joint configurations; `members`: joins, decommissions and lost disks;
//!   `incarnation`: rolled-back disks; `following`: the controller; `finale`: the final quiet phase
//! - `metadata`: the metadata log; `changes`: proposals; `voters`: changes of members and voters;
//!   `recovery`: loss of a majority of the voters
//! - `repair`: marks and fingerprints; `repair_scenario`: the settings of anti-entropy;
//!   `purges`: its checks; `losses`: crashes that need a recovery; `wal`: torn logs; `resync`:
//!   recovery of the metadata log; `repair_faults`: deliberate faults; [`directed`]: scripts
//! - `scans`, `sessions`, `siblings`, `strong`: the workloads and checks of these features;
//!   `size_limit`: eviction and quotas; `regions`: homed buckets, forwarding and cuts between
//!   regions; `locks`: applications that take locks
//! - `bucket_moves`: moves between layouts; `shrinking`: moves to one replica beside torn logs
//! - `space`: disks of limited size
//! - `detection`: whether a deliberate fault is detected
//! - `oracle`: the checks of last-write-wins keys; `causal`: of siblings; `histories`: of strong
//!   keys; `touches`: of TTL renewals; `levels`: which quorums overlap
//! - `coverage`: which situations occurred; `trace`: the log of a run
//!
//! # Oracles
//! | oracle | rule |
//! |---|---|
//! | `lost` | a read sees every write acknowledged before it, where their levels overlap |
//! | `monotonic` | a read never sees less than an earlier read, where their levels overlap |
//! | `resurrected` | a deleted value does not reappear |
//! | `order` | a write does not lose to an earlier one whose timestamp is slightly higher |
//! | `expired` | an expired value is never returned, and a live value is never hidden |
//! | `handed-over` | a write acknowledged by fallback nodes reaches the replicas |
//! | `hints` | in the end no node holds a hint for a node that is up |
//! | `not-applied` | a write reported as not applied never appears |
//! | `phantom` | every value that is read was written |
//! | `dropped` | a merge removes only values that were overwritten |
//! | `session` | a session never reads anything older than its own writes and earlier reads |
//! | `twice` | a value appears once, however many replicas coordinated its put |
//! | `spread` | a write that one replica coordinated reaches the others without any client |
//! | `skew` | no node accepts a client write whose timestamp is too far ahead |
//! | `full` | no node with a full disk accepts a new value |
//! | `deadline` | every operation finishes by its deadline, exactly once, and sends nothing after |
//! | `quorum` | an operation succeeds only with enough distinct replicas, all under one view |
//! | `layouts` | an operation on a switching partition has a quorum of both layouts |
//! | `copies` | a partition that switches keeps its copies, or gets as many as the move asked for |
//! | `newcomer` | a read of a joint partition never relies only on pending replicas |
//! | `level` | a level is refused immediately if and only if no quorum can meet it |
//! | `one-stamp` | every message of a write carries the same record |
//! | `liveness` | an operation succeeds unless a fault prevents it |
//! | `convergence` | after quiet and a read of every key, the replicas hold the same bytes |
//! | `probe` | a request that must be refused is refused, for the right reason |
//! | `linearizable` | one order explains all results for a strong key |
//! | `increment` | an increment is applied at most once, and returns the resulting count |
//! | `promise` | a metadata voter honors the votes that it reported, whatever it has lost since |
//! | `agreement` | there is one decided epoch of each number |
//! | `marks` | a node that lost data stays refused, and no other node is refused |
//! | `settled` | no node serves under an epoch before a majority of its voters holds it durably |
//! | `acknowledged` | an acknowledged bucket change stays in the metadata log, exactly once |
//! | `number` | no bucket number is reused |
//! | `deleted` | no data of a deleted bucket is returned or stays on disk |
//! | `lists` | after quiet no partition is joint or crowds a zone, and only replicas hold data |
//! | `carried` | a majority's promises, and records held by one node, reach the next replicas |
//! | `ghost` | stale data is gone when a node regains a token range |
//! | `metadata` | after quiet all nodes serve under the same epoch |
//! | `recovered` | survivors force a reconfiguration, and no node serves an abandoned epoch |
//! | `anti-entropy` | after quiet the replicas converge, without any client |
//! | `purged` | after quiet no dead record is left, unless a replica is gone or corrupt |
//! | `residency` | no key of a bucket is stored outside its home regions, not even in a hint |
//! | `erased` | once all nodes have confirmed an erasure, none stores a key of that bucket |
//! | `forwarded` | after quiet no forwarding hint is left, unless a replica is gone or corrupt |
//! | `recovery` | after quiet every node has recovered from its crashes |
//! | `exclusion` | two leases of a lock overlap by no more than the clocks disagree |
//! | `fencing` | every holder of a lock gets a higher token than the earlier ones |
//! | `lock-freed` | a claim that its client has released or given up never appears again |
//! | `lock-progress` | after quiet every client gets, keeps and releases every lock |

mod background;
mod batch;
mod before;
mod bucket_moves;
mod calls;
mod carried;
mod causal;
mod changes;
mod client;
mod corruption;
mod coverage;
mod deaths;
#[cfg(feature = "faults")]
pub mod detection;
pub mod directed;
mod disk;
mod encoding;
mod features;
mod finale;
mod following;
mod ghosts;
mod histories;
mod incarnation;
mod joint;
mod key_queue;
mod levels;
mod locks;
mod losses;
mod machine;
mod members;
mod metadata;
mod network;
mod operator;
mod oracle;
mod probe;
mod purges;
mod queue;
mod recovery;
mod regions;
mod repair;
mod repair_faults;
mod repair_scenario;
mod requests;
mod results;
mod resync;
mod scans;
mod scenario;
mod server;
mod sessions;
mod shrinking;
mod siblings;
mod size_limit;
mod space;
mod strong;
mod touches;
mod trace;
mod views;
mod voters;
mod wal;
mod workers;
mod workload;
mod world;

pub use coverage::Coverage;
pub use locks::{Contention, hold_beside_rivals};
#[cfg(feature = "faults")]
pub use repair_faults::RepairFault;
pub(crate) use world::member;

/// How to run a seed.
#[derive(Clone, Copy, Debug, Default)]
pub struct Options {
    /// Keep the trace of the run.
    pub traced: bool,
    /// The rule that is broken on purpose.
    pub fault: Fault,
    /// Nodes join and leave, and the controller plans the rebalances.
    pub elastic: bool,
    /// Every second node and client runs a later version, which sends unknown fields.
    pub two_versions: bool,
    /// Last-write-wins gets and writes outside sessions run in batches.
    pub batches: bool,
    /// Anti-entropy, crash recovery and purging run. The seed then decides `elastic` and `batches`.
    pub repair: bool,
    /// Buckets evict or have quotas. It requires `repair`.
    pub size_limits: bool,
    /// Several regions, with homed buckets, forwarding and local moves. It requires `repair`.
    pub regions: bool,
    /// Buckets move between layouts, and are erased. It requires `repair`, and implies `elastic`.
    /// The seed decides `regions`.
    pub bucket_moves: bool,
    /// The clients also take locks.
    pub locks: bool,
    /// The seed adds any of the features above, cancelled decommissions, and a feature level that
    /// rises during the run. It implies `repair`.
    pub mixes_features: bool,
    /// The disks have limited, unequal sizes. It requires `elastic`.
    pub sized_disks: bool,
}

impl Options {
    /// The default, as a constant.
    pub const PLAIN: Self = Self {
        traced: false,
        fault: Fault::None,
        elastic: false,
        two_versions: false,
        batches: false,
        repair: false,
        size_limits: false,
        regions: false,
        bucket_moves: false,
        locks: false,
        mixes_features: false,
        sized_disks: false,
    };
}

/// A rule broken on purpose.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Fault {
    /// None.
    #[default]
    None,
    /// A fault in the replica's rules.
    #[cfg(feature = "faults")]
    Replica(annulet_replica::rules::Fault),
    /// A fault in the client.
    #[cfg(feature = "faults")]
    Client(annulet_coordinator::client::Fault),
    /// A fault in the client that affects only its batched reads.
    #[cfg(feature = "faults")]
    Batches(annulet_coordinator::client::Fault),
    /// A fault in the client that affects only the pages of its scans.
    #[cfg(feature = "faults")]
    Pages(annulet_coordinator::client::Fault),
    /// A fault in the metadata log.
    #[cfg(feature = "faults")]
    Metadata(annulet_replica::metadata::Fault),
    /// A node assigns dots as the same actor after a restart.
    #[cfg(feature = "faults")]
    IncarnationKept,
    /// A scan ignores its session.
    #[cfg(feature = "faults")]
    ScanAlone,
    /// A fault in rebalance streaming.
    #[cfg(feature = "faults")]
    Copy(annulet_replica::rebalance::stream::Fault),
    /// A fault in how preference lists change.
    #[cfg(feature = "faults")]
    Lists(ListsFault),
    /// A fault in purging or corruption repair that the rules have no hook for.
    #[cfg(feature = "faults")]
    Repair(RepairFault),
}

/// A deliberate fault in the controller that changes lists, or in the nodes that apply them.
#[cfg(feature = "faults")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListsFault {
    /// A move is closed as soon as one replica of the next list is done.
    ClosedEarly,
    /// A node does not clear a token range that it gains.
    RangeKept,
    /// A node clears a range that it regains before it has drained that range.
    EmptiedEarly,
    /// A node drops a range that it loses without checking the new replicas.
    DroppedEarly,
    /// A crash loses the view that the node served under.
    FenceForgotten,
    /// A decommissioning node is removed before it has drained its data.
    GoneEarly,
    /// A node that lost its disk returns under its old id.
    EmptyReturns,
    /// A rolled-back disk is accepted as current.
    OldReturns,
}

impl Fault {
    #[cfg(feature = "faults")]
    fn of_lists(self, fault: ListsFault) -> bool {
        self == Self::Lists(fault)
    }

    /// Whether it acts only where replicas cannot tell which writes they have stored.
    fn needs_forgetful_replicas(self) -> bool {
        #[cfg(feature = "faults")]
        return self == Self::Client(annulet_coordinator::client::Fault::RestampedBlindly);
        #[cfg(not(feature = "faults"))]
        false
    }

    /// Whether a move is closed as soon as one replica of the next list is done.
    fn closes_early(self) -> bool {
        #[cfg(feature = "faults")]
        return self.of_lists(ListsFault::ClosedEarly);
        #[cfg(not(feature = "faults"))]
        false
    }

    /// Whether a decommissioning node is removed before it has drained its data.
    fn removes_before_drain(self) -> bool {
        #[cfg(feature = "faults")]
        return self.of_lists(ListsFault::GoneEarly);
        #[cfg(not(feature = "faults"))]
        false
    }

    /// Whether a node that lost its disk returns under its old id.
    fn returns_empty(self) -> bool {
        #[cfg(feature = "faults")]
        return self.of_lists(ListsFault::EmptyReturns);
        #[cfg(not(feature = "faults"))]
        false
    }

    /// Whether a rolled-back disk is accepted as current, or an empty disk as the original.
    fn accepts_rolled_back_disks(self) -> bool {
        #[cfg(feature = "faults")]
        return self.of_lists(ListsFault::OldReturns) || self.returns_empty();
        #[cfg(not(feature = "faults"))]
        false
    }

    /// Whether a node that is behind claims to be up to date.
    fn claims_epochs(self) -> bool {
        #[cfg(feature = "faults")]
        return self == Self::Replica(annulet_replica::rules::Fault::BehindServes);
        #[cfg(not(feature = "faults"))]
        false
    }

    /// Whether a node does not clear a token range that it gains.
    fn keeps_gained_ranges(self) -> bool {
        #[cfg(feature = "faults")]
        return self.of_lists(ListsFault::RangeKept);
        #[cfg(not(feature = "faults"))]
        false
    }

    /// Whether a node clears a range that it regains before it has drained that range.
    fn empties_early(self) -> bool {
        #[cfg(feature = "faults")]
        return self.of_lists(ListsFault::EmptiedEarly);
        #[cfg(not(feature = "faults"))]
        false
    }

    /// Whether a crash loses the view that the node served under.
    fn forgets_fences(self) -> bool {
        #[cfg(feature = "faults")]
        return self.of_lists(ListsFault::FenceForgotten);
        #[cfg(not(feature = "faults"))]
        false
    }

    /// Whether a scan ignores its session.
    fn scans_alone(self) -> bool {
        #[cfg(feature = "faults")]
        return self == Self::ScanAlone;
        #[cfg(not(feature = "faults"))]
        false
    }

    /// Whether a restarted node is a new actor.
    fn renews_incarnation(self) -> bool {
        #[cfg(feature = "faults")]
        return self != Self::IncarnationKept;
        #[cfg(not(feature = "faults"))]
        true
    }
}

/// The result of a successful run.
#[derive(Clone, Debug)]
pub struct Report {
    /// A hash of the run, which depends only on the seed and the options.
    pub hash: u64,
    /// How often each coverage event occurred.
    pub coverage: Coverage,
    /// The trace, if it was requested.
    pub trace: Vec<String>,
}

/// A violated invariant.
#[derive(Clone, Debug)]
pub struct Violation {
    /// Which rule was broken.
    pub oracle: &'static str,
    /// How it was broken.
    pub detail: String,
    /// The trace up to the violation, if it was requested.
    pub trace: Vec<String>,
}

/// Seeds that differ by a multiple of this have the same scenario and draw the same troubles, but
/// differ in their operations and timing.
pub const VARIANT: u64 = 1_000_000_000_000;

/// Runs one seed.
///
/// # Errors
/// The first violation.
pub fn run(seed: u64, options: Options) -> Result<Report, Box<Violation>> {
    world::World::new(seed, options).run()
}
