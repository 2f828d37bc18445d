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
//! - `scenario`: what a seed draws; `before`: the history of some keys at the start
//! - `world`: virtual time and events; `queue`: their order
//! - `network`: message loss, delay and duplication; `spoken`: encoding by two versions
//! - `server`: a replica and its queue; `disk`: syncs and the replies that wait for them;
//!   `background`: hinted handoff and repair; `rebalance`: streaming and draining; `carried`: the
//!   data that a rebalance must not lose
//! - `client`: a client core and its operations; `batch`: operations in batches; `calls`: requests;
//!   `results`: checks of results; `workload`: the application; `deaths`: client crashes; `probe`:
//!   requests that no correct client sends
//! - `operator`: crashes, network partitions and clock skew; `corruption`: flipped bits; `views`:
//!   new views; `joint`: joint configurations; `members`: joins, decommissions and lost disks;
//!   `incarnation`: rolled-back disks; `following`: the controller; `finale`: the final quiet phase
//! - `metadata`: the metadata log; `changes`: proposals; `voters`: changes of members and voters;
//!   `recovery`: loss of a majority of the voters
//! - `repair`: anti-entropy and the inheritance of marks; `repair_scenario`: their settings;
//!   `purges`: their checks; `losses`: crashes that need a recovery; `wal`: torn logs; `resync`:
//!   recovery of the metadata log; `repair_faults`: deliberate faults; [`directed`]: scripts
//! - `scans`, `sessions`, `siblings`, `strong`: the workloads and checks of these features;
//!   `renewals`: touches of siblings; `size_limits`: eviction and quotas; `regions`: homed
//!   buckets, forwarding and cuts between regions
//! - `noticed`: whether a deliberate fault is detected
//! - `oracle`: the checks of last-write-wins keys; `causal`: of siblings; `histories`: of strong
//!   keys; `touches`: of TTL renewals; `levels`: which quorums overlap
//! - `coverage`: which situations occurred; `trace`: the log of a run
//!
//! # What the oracles say
//! | oracle | rule |
//! |---|---|
//! | `lost` | a read sees every write acknowledged before it, where their levels overlap |
//! | `monotonic` | a read never sees less than an earlier read, where their levels overlap |
//! | `resurrected` | what was deleted does not come back |
//! | `order` | a write does not lose to an earlier one whose timestamp is slightly higher |
//! | `expired` | an expired value is never shown, a value that is not is never hidden |
//! | `handed-over` | what was acknowledged by servers that keep it comes to the owners |
//! | `hints` | in the end nobody keeps anything for a server that is there |
//! | `not-applied` | a write said not to be applied never appears |
//! | `phantom` | what is read was written |
//! | `dropped` | a merge takes nothing away that nobody has overwritten |
//! | `session` | a session is shown nothing older than what it has written or seen |
//! | `twin` | a value is shown once, through however many owners it was put |
//! | `spread` | what an owner minted reaches the others without any client |
//! | `skew` | no server takes a first-hand stamp from too far ahead |
//! | `full` | no server whose disk is full takes a new value |
//! | `deadline` | every operation ends by its deadline, exactly once, and sends nothing after |
//! | `quorum` | an operation succeeds only with enough distinct owners, all under one view |
//! | `level` | a level that no quorum can meet is refused at once, any other is not |
//! | `one-stamp` | every message of a write carries the same record |
//! | `liveness` | what nothing stands in the way of succeeds |
//! | `convergence` | after quiet and a read of everything, owners hold the same bytes |
//! | `probe` | a request that must be refused is refused, for the right reason |
//! | `linearizable` | one order explains all that was answered of a strong key |
//! | `increment` | an increment is applied at most once, and returns the resulting count |
//! | `promise` | what a keeper has told of its votes holds, whatever it lost since |
//! | `agreement` | there is one decided epoch of each number |
//! | `marks` | who lost something stays refused, and nobody else is |
//! | `settled` | nobody acts under an epoch before a majority of its keepers holds it durably |
//! | `acknowledged` | a change of a bucket that was acknowledged is in the chain for ever, once |
//! | `number` | no number is given to a second bucket |
//! | `deleted` | nothing of a deleted bucket is answered, nor stays on disk |
//! | `lists` | after quiet no partition is joint or crowds a zone, and nobody has what others own |
//! | `carried` | promises of a majority, and what one server held alone, come to the next owners |
//! | `ghost` | what was left of an earlier time is not there when an arc is owned again |
//! | `chain` | after quiet all servers act under the same epoch |
//! | `recovered` | who is left begins the chain anew, and nobody answers by an epoch given up |
//! | `anti-entropy` | after quiet the replicas converge, without any client |
//! | `purged` | after quiet no dead record is left, unless a replica is gone or damaged |
//! | `residency` | no key of a bucket is stored outside its home regions, not even in a hint |
//! | `forwarded` | after quiet no forwarding hint is left, unless a replica is gone or damaged |
//! | `recovery` | after quiet every node has recovered from its crashes |

mod background;
mod batch;
mod before;
mod calls;
mod carried;
mod causal;
mod changes;
mod client;
mod corruption;
mod coverage;
mod deaths;
pub mod directed;
mod disk;
mod finale;
mod following;
mod histories;
mod incarnation;
mod joint;
mod key_queue;
mod levels;
mod losses;
mod members;
mod metadata;
mod network;
#[cfg(feature = "faults")]
pub mod noticed;
mod operator;
mod oracle;
mod probe;
mod purges;
mod queue;
mod rebalance;
mod recovery;
mod regions;
mod renewals;
mod repair;
mod repair_faults;
mod repair_scenario;
mod results;
mod resync;
mod scans;
mod scenario;
mod server;
mod sessions;
mod siblings;
mod size_limits;
mod spoken;
mod strong;
mod touches;
mod trace;
mod views;
mod voters;
mod wal;
mod workload;
mod world;

pub use coverage::Coverage;
#[cfg(feature = "faults")]
pub use repair_faults::RepairFault;
pub(crate) use world::member;

/// How to run a seed.
#[derive(Clone, Copy, Debug, Default)]
pub struct Options {
    /// Keep the story of the run.
    pub traced: bool,
    /// The rule that is broken on purpose.
    pub fault: Fault,
    /// Members come and go, and what follows is planned.
    pub elastic: bool,
    /// Every other server and client is of a later version: it says more than the others know.
    pub two_versions: bool,
    /// Last-write-wins gets and writes outside sessions run in batches.
    pub batches: bool,
    /// Anti-entropy, crash recovery and purging run. The seed then decides `elastic` and `batches`.
    pub repair: bool,
    /// Buckets evict or have quotas. It requires `repair`.
    pub size_limits: bool,
    /// Several regions, with homed buckets, forwarding and local moves. It requires `repair`.
    pub regions: bool,
}

/// A rule broken on purpose.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Fault {
    /// None.
    #[default]
    None,
    /// One of the replica's.
    #[cfg(feature = "faults")]
    Replica(annulet_replica::rules::Fault),
    /// One of the client's.
    #[cfg(feature = "faults")]
    Client(annulet_coordinator::client::Fault),
    /// One of the chain of epochs.
    #[cfg(feature = "faults")]
    Chain(annulet_replica::metadata::Fault),
    /// A server mints as the same actor after a restart.
    #[cfg(feature = "faults")]
    IncarnationKept,
    /// A scan in a session is made as if there were none.
    #[cfg(feature = "faults")]
    ScanAlone,
    /// One of those who copy what they are to own.
    #[cfg(feature = "faults")]
    Copy(annulet_replica::rebalance::stream::Fault),
    /// One of how lists change hands.
    #[cfg(feature = "faults")]
    Lists(ListsFault),
    /// One of purging and corruption repair that the rules have no hook for.
    #[cfg(feature = "faults")]
    Repair(RepairFault),
}

/// A rule broken on purpose by those who change lists, or by servers that follow.
#[cfg(feature = "faults")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListsFault {
    /// A move is closed when one owner of the next list is done.
    ClosedEarly,
    /// What is gained is not emptied.
    ArcKept,
    /// What is gained again before it was handed over is emptied.
    EmptiedEarly,
    /// What is lost is dropped without another look.
    DroppedEarly,
    /// The view that was acted under is not kept over a crash.
    FenceForgotten,
    /// Who leaves is gone before it has handed over what it had.
    GoneEarly,
    /// A server whose disk is lost comes back under its old id.
    EmptyReturns,
    /// An old copy of a disk is taken for the newest.
    OldReturns,
}

impl Fault {
    #[cfg(feature = "faults")]
    fn of_lists(self, fault: ListsFault) -> bool {
        self == Self::Lists(fault)
    }

    /// Whether a move is closed when one owner of the next list is done.
    fn closes_early(self) -> bool {
        #[cfg(feature = "faults")]
        return self.of_lists(ListsFault::ClosedEarly);
        #[cfg(not(feature = "faults"))]
        false
    }

    /// Whether who leaves is gone before it has handed over what it had.
    fn forgets_leavers(self) -> bool {
        #[cfg(feature = "faults")]
        return self.of_lists(ListsFault::GoneEarly);
        #[cfg(not(feature = "faults"))]
        false
    }

    /// Whether a server whose disk is lost comes back under its old id.
    fn returns_empty(self) -> bool {
        #[cfg(feature = "faults")]
        return self.of_lists(ListsFault::EmptyReturns);
        #[cfg(not(feature = "faults"))]
        false
    }

    /// Whether an old copy of a disk is taken for the newest, or an empty disk for the first.
    fn takes_old_copies(self) -> bool {
        #[cfg(feature = "faults")]
        return self.of_lists(ListsFault::OldReturns) || self.returns_empty();
        #[cfg(not(feature = "faults"))]
        false
    }

    /// Whether a server that is behind says that it is not.
    fn claims_epochs(self) -> bool {
        #[cfg(feature = "faults")]
        return self == Self::Replica(annulet_replica::rules::Fault::BehindServes);
        #[cfg(not(feature = "faults"))]
        false
    }

    /// Whether what is gained is not emptied.
    fn keeps_arcs(self) -> bool {
        #[cfg(feature = "faults")]
        return self.of_lists(ListsFault::ArcKept);
        #[cfg(not(feature = "faults"))]
        false
    }

    /// Whether what is gained again before it was handed over is emptied.
    fn empties_early(self) -> bool {
        #[cfg(feature = "faults")]
        return self.of_lists(ListsFault::EmptiedEarly);
        #[cfg(not(feature = "faults"))]
        false
    }

    /// Whether the view that was acted under is not kept over a crash.
    fn forgets_fences(self) -> bool {
        #[cfg(feature = "faults")]
        return self.of_lists(ListsFault::FenceForgotten);
        #[cfg(not(feature = "faults"))]
        false
    }

    /// Whether a scan in a session is made as if there were none.
    fn scans_alone(self) -> bool {
        #[cfg(feature = "faults")]
        return self == Self::ScanAlone;
        #[cfg(not(feature = "faults"))]
        false
    }

    /// Whether a server that starts again is another actor.
    fn renews_incarnation(self) -> bool {
        #[cfg(feature = "faults")]
        if self == Self::IncarnationKept {
            return false;
        }
        true
    }
}

/// What a run that went well says.
#[derive(Clone, Debug)]
pub struct Report {
    /// The same for the same seed, whatever else runs.
    pub hash: u64,
    /// How often each thing happened.
    pub coverage: Coverage,
    /// The story, if it was asked for.
    pub trace: Vec<String>,
}

/// What must never happen, and did.
#[derive(Clone, Debug)]
pub struct Violation {
    /// Which rule was broken.
    pub oracle: &'static str,
    /// How.
    pub detail: String,
    /// The story up to there, if it was asked for.
    pub trace: Vec<String>,
}

/// Runs one seed.
///
/// # Errors
/// The first violation.
pub fn run(seed: u64, options: Options) -> Result<Report, Box<Violation>> {
    world::World::new(seed, options).run()
}
