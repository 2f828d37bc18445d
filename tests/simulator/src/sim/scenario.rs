//! The parameters drawn from a seed: the cluster, and the faults with their rates.

use super::before::Past;
use super::operator::Trouble;
use super::repair_scenario::Repair;
use super::world::{GROUP, HASTY, NARROW, SIBLINGS, member};
use annulet_protocol::level::Level;
use annulet_protocol::limits::SIBLINGS_WARNED;
use annulet_protocol::view::Member;
use rand::RngExt;
use rand::seq::IndexedRandom;
use rand_chacha::ChaCha8Rng;

/// Microseconds of virtual time.
pub(crate) type Micros = u64;

/// The cluster, workload and faults of one run.
#[derive(Clone, Debug, Default)]
pub(crate) struct Scenario {
    pub(crate) regions: usize,
    /// Nodes in each region.
    pub(crate) nodes: usize,
    /// Replicas in each preference list.
    pub(crate) list_length: usize,
    pub(crate) partitions: u32,
    pub(crate) clients: usize,
    /// Keys of each bucket.
    pub(crate) keys: usize,
    /// How often an operation is a scan.
    pub(crate) scans: f64,
    /// How often an operation is one on a strong bucket.
    pub(crate) strong: f64,
    /// The buckets of all other operations. Empty means every bucket.
    pub(crate) only_buckets: &'static [u32],
    /// The level of every operation that has one.
    pub(crate) only_level: Option<Level>,
    /// Whether buckets move between layouts.
    pub(crate) moves_buckets: bool,
    /// Whether they only move between three replicas and one.
    pub(crate) shrinks_buckets: bool,
    /// Whether the run starts one feature level below the newest.
    pub(crate) starts_a_level_behind: bool,
    /// A bit for the number of each bucket that has key groups.
    pub(crate) grouped_buckets: u32,
    /// A few keys make a range as deep as a large one is.
    pub(crate) has_deep_ranges: bool,
    /// Flows take turns of a few records, as on a contended node.
    pub(crate) has_small_turns: bool,
    /// How often an operation resolves the unknown outcome of a write, if there is one.
    pub(crate) resolves: f64,
    /// How often a replica that accepts a value forwards it to another replica.
    pub(crate) repairs: f64,
    /// Whether values of the second strong bucket expire.
    pub(crate) strong_ends: bool,
    /// Operations of all clients together.
    pub(crate) operations: u32,
    /// Mean time between two operations of a client.
    pub(crate) gap_us: Micros,
    /// Longest timeout of an operation, in milliseconds.
    pub(crate) timeout_ms_max: u64,
    /// How long a client waits before it treats a message as unanswered, in milliseconds.
    pub(crate) timeout_ms: u64,
    pub(crate) network: Rates,
    /// Longest time that a node needs for a request.
    pub(crate) service_us_max: Micros,
    /// Longest time that a sync takes.
    pub(crate) sync_us_max: Micros,
    /// Largest skew of a node's clock that still counts as correct, in milliseconds.
    pub(crate) server_skew_ms_max: i64,
    /// Largest jump of a node's clock, in runs that inject clock jumps.
    pub(crate) server_jump_ms_max: i64,
    /// Largest skew of a client's clock, in milliseconds.
    pub(crate) client_skew_ms_max: i64,
    /// Chance that the next view is issued before the last one has reached every node.
    pub(crate) start_early: f64,
    /// The injected faults, apart from network faults.
    pub(crate) troubles: Vec<Trouble>,
    /// Mean time between two injected faults.
    pub(crate) trouble_gap_us: Micros,
    /// Whether the nodes decide views. Otherwise the operator changes views and moves partitions.
    pub(crate) decides_views: bool,
    /// Whether members join and leave, with planned rebalancing.
    pub(crate) elastic: bool,
    /// Whether preference lists start shorter than their target length.
    pub(crate) grows: bool,
    /// Whether nodes lose their disks and are replaced. Each bucket then has at least three
    /// replicas, because an only copy cannot be restored.
    pub(crate) loses_disks: bool,
    /// Whether nodes also restart with their disks rolled back.
    pub(crate) returns_disks: bool,
    /// Chance that a node that proposes an epoch crashes at some step.
    pub(crate) proposer_dies: f64,
    /// Chance that a node crashes right after it acknowledges a write.
    pub(crate) crash_after_ack: f64,
    /// Chance that a node answers as a newer version would.
    pub(crate) from_the_future: f64,
    /// How long the value of an expired record is kept, in milliseconds.
    pub(crate) expired_kept_ms: u64,
    /// Number of siblings at which a put starts to drop the expired ones.
    pub(crate) siblings_tidied: usize,
    /// Chance that an operation has the level of its bucket.
    pub(crate) plain_level: f64,
    /// Whether every second client uses a session.
    pub(crate) sessions: bool,
    /// Whether their scans are in that session, too.
    pub(crate) scans_in_sessions: bool,
    /// Chance that another client reads a key that an operation has just read or written.
    pub(crate) follow: f64,
    /// The history that some keys have before the run starts.
    pub(crate) past: Past,
    /// The fewest replicas of a bucket, whether or not disks are lost.
    pub(crate) replicas_min: u8,
    /// `None`: no anti-entropy runs.
    pub(crate) repair: Option<Repair>,
}

/// Usually a random rate up to `most`, sometimes zero.
fn rate_of(rng: &mut ChaCha8Rng, most: f64) -> f64 {
    if rng.random_bool(0.7) {
        most * rng.random::<f64>()
    } else {
        0.0
    }
}

/// Fault rates and delays of the network.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Rates {
    pub(crate) lost: f64,
    pub(crate) duplicated: f64,
    /// Chance of a message that takes very long.
    pub(crate) spike: f64,
    /// Longest time of an ordinary message.
    pub(crate) delay_us_max: Micros,
    /// Longest time of any message.
    pub(crate) spike_us_max: Micros,
    /// Messages between nodes are neither lost nor late, unless their link is cut.
    pub(crate) spares_peers: bool,
    pub(crate) thin_links: Option<super::network::ThinLinks>,
}

/// Largest client clock skew in runs with a skew of a few seconds.
const CLIENT_SKEW_MS: i64 = 5_000;

/// Fewest operations of a run.
pub(crate) const OPERATIONS_MIN: u32 = 100;
/// Minimum number of nodes in most clusters.
pub(crate) const SERVERS: usize = 5;
/// Share of the smaller clusters that keep their size, because some bugs appear only there.
const STAY_SMALL: f64 = 0.2;
/// One seed in this many moves a partition away from its only replica while that is unreachable.
const STRANDING: u64 = 50;
/// One seed in this many has clients scan in their sessions. None of these seeds is near one that
/// is used to detect a deliberate fault.
const SCANNING: u64 = 10;
/// One elastic seed in this many grows a cluster from its first node.
const GROWING: u64 = 10;
/// One seed in this many deletes buckets while hints for them are pending.
const CHURNING: u64 = 200;
/// Zones per region in elastic runs with several regions.
const ZONES: usize = 3;

/// Draws the network's fault rates, the chance that a node crashes after an acknowledgement, and
/// the value of `from_the_future`.
fn draw_rates(rng: &mut ChaCha8Rng) -> (Rates, f64, f64) {
    let mut rate = |chance: f64, most: f64| {
        if rng.random_bool(chance) {
            most * rng.random::<f64>()
        } else {
            0.0
        }
    };
    let network = Rates {
        lost: rate(0.5, 0.1),
        duplicated: rate(0.5, 0.1),
        spike: rate(0.5, 0.1),
        ..Rates::default()
    };
    let crash_after_ack = rate(0.25, 0.05);
    let from_the_future = rate(0.1, 0.05);
    let network = Rates {
        delay_us_max: *[500, 2_000, 20_000].choose(rng).expect("not empty"),
        spike_us_max: rng.random_range(50_000..400_000),
        ..network
    };
    (network, crash_after_ack, from_the_future)
}

impl Scenario {
    /// The member for the node with this index.
    pub(crate) fn member(&self, index: usize) -> Member {
        let zone = if self.elastic && self.regions > 1 {
            format!("z{}", index / self.regions % ZONES)
        } else {
            String::new()
        };
        Member {
            zone,
            ..member(index, self.regions)
        }
    }

    /// The fewest replicas of any bucket.
    pub(crate) fn least_replicas(&self) -> u8 {
        self.replicas_min.max(if self.loses_disks { 3 } else { 1 })
    }

    /// Whether partitions move between nodes.
    pub(crate) fn moves_lists(&self) -> bool {
        self.elastic || !self.decides_views
    }

    pub(crate) fn draw(rng: &mut ChaCha8Rng) -> Self {
        let regions = if rng.random_bool(0.15) { 2 } else { 1 };
        let nodes = match regions {
            1 => *[1, 2, 3, 3, 4, 5, 5, 5, 5, 6]
                .choose(rng)
                .expect("not empty"),
            _ => 3,
        };
        let list_length = nodes.min(if rng.random_bool(0.3) { 5 } else { 3 });
        let (network, crash_after_ack, from_the_future) = draw_rates(rng);
        let likely = rng.random_range(0.1..0.7);
        let troubles = Trouble::ALL.iter().copied();
        let drawn = Self {
            regions,
            nodes,
            list_length,
            partitions: *[1, 4, 8].choose(rng).expect("not empty"),
            clients: rng.random_range(2..=4),
            keys: rng.random_range(1..=4),
            scans: 0.08,
            strong: *[0.1, 0.2, 0.8].choose(rng).expect("not empty"),
            resolves: *[0.02, 0.5].choose(rng).expect("not empty"),
            repairs: *[0.0, 0.3, 0.9].choose(rng).expect("not empty"),
            strong_ends: rng.random_bool(0.4),
            operations: rng.random_range(OPERATIONS_MIN..=160),
            gap_us: *[2_000, 10_000, 40_000].choose(rng).expect("not empty"),
            timeout_ms_max: *[60, 400, 2_000].choose(rng).expect("not empty"),
            timeout_ms: rng.random_range(30..=600),
            network,
            service_us_max: *[200, 2_000, 10_000].choose(rng).expect("not empty"),
            sync_us_max: *[300, 3_000, 30_000].choose(rng).expect("not empty"),
            server_skew_ms_max: *[0, 100, 450].choose(rng).expect("not empty"),
            server_jump_ms_max: 5_000,
            client_skew_ms_max: *[0, 400, CLIENT_SKEW_MS, 3_600_000]
                .choose(rng)
                .expect("not empty"),
            start_early: *[0.0, 0.3, 1.0].choose(rng).expect("not empty"),
            troubles: troubles.filter(|_| rng.random_bool(likely)).collect(),
            trouble_gap_us: *[40_000, 150_000, 500_000].choose(rng).expect("not empty"),
            crash_after_ack,
            from_the_future,
            expired_kept_ms: 0,
            siblings_tidied: 2,
            plain_level: *[0.2, 0.6, 1.0].choose(rng).expect("not empty"),
            follow: rate_of(rng, 0.7),
            sessions: rng.random_bool(0.5),
            replicas_min: 1,
            ..Self::default()
        };
        drawn.special(rng)
    }

    /// Biases some seeds towards one kind of situation.
    fn special(self, rng: &mut ChaCha8Rng) -> Self {
        let mut drawn = if rng.random_bool(0.55) {
            self.moving(rng)
        } else if rng.random_bool(0.5) {
            self.deciding(rng)
        } else {
            self
        };
        if rng.random_bool(0.15) {
            drawn = drawn.contending(rng);
        } else if rng.random_bool(0.15) {
            drawn.linger();
        } else if rng.random_bool(0.15) {
            drawn.thin_out(rng);
        }
        // Scan pages that end in the middle of the data.
        if rng.random_bool(0.25) {
            drawn.keys = rng.random_range(5..=9);
            drawn.partitions = 1;
            drawn.scans = 0.4;
        }
        // A node whose clock jumps must not remove unexpired values, nor a value that a client
        // with a slow clock has written and still sees.
        let behind = drawn.client_skew_ms_max == CLIENT_SKEW_MS;
        let jumps = drawn.troubles.contains(&Trouble::ServerClock);
        if jumps && rng.random_bool(0.5) {
            drawn.server_jump_ms_max = 300_000;
        }
        if jumps {
            // A client whose clock follows that node's would agree with it.
            drawn.siblings_tidied = SIBLINGS_WARNED;
        }
        drawn.expired_kept_ms = if jumps {
            drawn.server_jump_ms_max as u64 + 1_000
        } else {
            match rng.random_range(1_500..3_000) {
                _ if behind => CLIENT_SKEW_MS as u64 + 1_000,
                short => short,
            }
        };
        drawn
    }

    /// A cluster whose nodes decide their views.
    fn deciding(mut self, rng: &mut ChaCha8Rng) -> Self {
        self.decides_views = true;
        self.proposer_dies = if rng.random_bool(0.5) {
            0.1 * rng.random::<f64>()
        } else {
            0.0
        };
        self.troubles
            .retain(|t| !matches!(t, Trouble::Joint | Trouble::BumpTable));
        if rng.random_bool(0.7) {
            self.troubles.extend([Trouble::AddBucket; 3]);
            self.troubles.push(Trouble::DeleteBucket);
        }
        self
    }

    /// So many writes to few strong keys that the outcomes of the first ones are forgotten, and
    /// Paxos rounds preempt each other.
    fn contending(mut self, rng: &mut ChaCha8Rng) -> Self {
        self.keys = 1;
        self.strong = 0.9;
        self.resolves = 0.02;
        self.repairs = *[0.3, 0.9].choose(rng).expect("not empty");
        self.clients = 4;
        if rng.random_bool(0.5) {
            // Clients start with ballots of the same distant time, and build on each other's.
            self.client_skew_ms_max = 3_600_000;
        }
        self.gap_us = 10_000;
        self.timeout_ms_max = 2_000;
        if rng.random_bool(0.5) {
            let more = [Trouble::Crash, Trouble::PowerFailure];
            self.troubles.extend(more);
            self.crash_after_ack = 0.05;
            self.sync_us_max = 30_000;
            self.trouble_gap_us = 40_000;
        } else {
            self.operations = 250;
        }
        self
    }

    /// A network that redelivers requests after later writes have superseded them.
    fn linger(&mut self) {
        self.keys = 2;
        self.strong = 0.02;
        self.only_buckets = &[SIBLINGS, HASTY];
        self.clients = 4;
        self.operations = 200;
        self.gap_us = 10_000;
        self.timeout_ms_max = 400;
        self.network = Rates {
            duplicated: 0.3,
            spike: 0.2,
            delay_us_max: 2_000,
            spike_us_max: 400_000,
            ..self.network
        };
    }

    /// Few replicas have the latest write: many messages are lost, and writes do not wait.
    fn thin_out(&mut self, rng: &mut ChaCha8Rng) {
        let level = if rng.random_bool(0.8) {
            Level::Explicit { read: 2, write: 1 }
        } else {
            Level::Quorum
        };
        self.keys = 1;
        self.strong = 0.02;
        self.only_level = Some(level);
        self.only_buckets = &[GROUP];
        self.scans = 0.0;
        self.sessions = false;
        self.gap_us = 2_000;
        self.timeout_ms_max = 400;
        self.network.lost = 0.3;
        self.network.delay_us_max = 5_000;
    }

    /// Partitions are in joint configuration most of the time, keys are read elsewhere right after
    /// they are written, and nodes have different views.
    fn join(&mut self, rng: &mut ChaCha8Rng) {
        self.troubles.extend([Trouble::Joint; 8]);
        self.trouble_gap_us = 20_000;
        self.keys = rng.random_range(1..=2);
        self.follow = 0.8;
        if rng.random_bool(0.5) {
            self.only_level = Some(Level::Quorum);
            self.only_buckets = *[&[GROUP, SIBLINGS][..], &[GROUP], &[GROUP, NARROW]]
                .choose(rng)
                .expect("not empty");
        }
        if rng.random_bool(0.5) {
            // Barely more than a majority has the latest write, and nothing repairs it.
            self.keys = 1;
            self.strong = *[0.02, 0.9].choose(rng).expect("not empty");
            self.nodes = 4;
            self.partitions = *[1, 2].choose(rng).expect("not empty");
            self.scans = 0.0;
            self.gap_us = 4_000;
            self.timeout_ms_max = 600;
            self.network.lost = 0.25;
            self.network.delay_us_max = 2_000;
            if self.strong > 0.5 {
                // Ballots of one client are below those that another one has used already.
                self.clients = 4;
                self.repairs = 0.2;
                self.client_skew_ms_max = CLIENT_SKEW_MS;
            }
        }
    }

    /// A cluster whose partitions move all the time.
    fn moving(mut self, rng: &mut ChaCha8Rng) -> Self {
        (self.regions, self.nodes) = if rng.random_bool(0.15) {
            (2, 4)
        } else {
            (1, *[4, 5, 5, 6].choose(rng).expect("not empty"))
        };
        self.list_length = 3;
        self.timeout_ms_max = 2_000;
        self.trouble_gap_us = 40_000;
        self.gap_us = 10_000;
        self.troubles
            .retain(|t| !matches!(t, Trouble::Corruption | Trouble::Perish));
        self.join(rng);
        self
    }

    /// Enlarges most small clusters, and gives some keys a history. This uses a separate random
    /// source, so that the rest of a seed's scenario is unchanged.
    pub(crate) fn completed(mut self, rng: &mut ChaCha8Rng) -> Self {
        // A level that is forced on all operations may need more replicas than a small cluster has.
        let stays = rng.random_bool(STAY_SMALL) && self.only_level.is_none();
        if self.nodes * self.regions < SERVERS && !stays {
            (self.nodes, self.list_length) = (SERVERS, self.list_length.max(3));
        }
        self.past = Past::draw(rng);
        self
    }

    /// Dedicates some seeds to one situation, overriding the drawn parameters.
    pub(crate) fn devote(&mut self, seed: u64) {
        if self.elastic {
            if seed % GROWING == 3 {
                self.grow(seed);
            }
            return;
        }
        if seed % STRANDING == 1 && self.moves_lists() {
            self.strand();
        }
        if seed % SCANNING == 7 {
            self.scan_in_sessions();
        }
        if seed % CHURNING == CHURNING - 1 && !self.decides_views {
            self.churn_buckets();
        }
    }

    /// A cluster that starts with one or two nodes, as real ones do, and grows under load.
    /// Preference lists get longer, and so do quorums.
    fn grow(&mut self, seed: u64) {
        self.regions = 1;
        self.nodes = 1 + (seed / GROWING % 2) as usize;
        self.grows = true;
        self.only_level = Some(Level::Quorum);
        self.loses_disks = false;
        self.returns_disks = false;
        let rare = [Trouble::LoseDisk, Trouble::CopyDisk];
        self.troubles.retain(|trouble| !rare.contains(trouble));
        self.troubles.extend([Trouble::Arrive; 8]);
        self.operations = 200;
        self.gap_us = 10_000;
        self.trouble_gap_us = 20_000;
    }

    /// Clients scan in sessions that other processes resume, while only one replica may have the
    /// latest write.
    fn scan_in_sessions(&mut self) {
        self.sessions = true;
        self.scans_in_sessions = true;
        self.scans = 0.3;
        self.keys = 3;
        self.partitions = 1;
        self.strong = 0.2;
        self.only_buckets = &[GROUP, SIBLINGS];
        self.only_level = Some(Level::One);
        self.gap_us = 10_000;
        self.timeout_ms_max = 400;
        self.network.lost = 0.2;
        self.trouble_gap_us = 20_000;
        self.troubles.extend([Trouble::ClientDies; 4]);
    }

    /// Most operations go to buckets that are soon deleted, while some replicas are unreachable.
    fn churn_buckets(&mut self) {
        self.only_buckets = &[GROUP, 11, 12, 13, 14, 15, 16, 17, 18, 19, 20];
        self.strong = 0.0;
        self.only_level = None;
        self.timeout_ms_max = 100;
        self.gap_us = 20_000;
        self.trouble_gap_us = 40_000;
        self.start_early = 1.0;
        let buckets = [Trouble::AddBucket, Trouble::DeleteBucket];
        self.troubles = [buckets, [Trouble::Crash; 2]].concat();
    }

    /// The data of a single-replica bucket has to move while its replica is unreachable.
    fn strand(&mut self) {
        self.regions = 1;
        self.nodes = SERVERS;
        self.list_length = 3;
        self.keys = 8;
        self.partitions = 1;
        self.strong = 0.0;
        self.only_buckets = &[NARROW];
        self.only_level = None;
        self.scans = 0.0;
        self.follow = 0.3;
        // The run outlasts the timeouts between nodes, and reads follow after those expire.
        self.operations = 400;
        self.gap_us = 10_000;
        self.timeout_ms_max = 200;
        self.troubles = vec![Trouble::Strand];
        self.trouble_gap_us = 50_000;
        self.service_us_max = 200;
        self.sync_us_max = 300;
        self.network = Rates {
            delay_us_max: 500,
            ..Rates::default()
        };
    }

    /// A cluster whose members join, leave and lose their disks.
    pub(crate) fn elastic(mut self, rng: &mut ChaCha8Rng) -> Self {
        (self.elastic, self.decides_views) = (true, false);
        self.nodes = rng.random_range(4..=6);
        self.list_length = 3;
        self.partitions = *[1, 2, 4, 8].choose(rng).expect("not empty");
        self.proposer_dies = 0.0;
        self.loses_disks = rng.random_bool(0.7);
        if self.regions > 1 {
            // One more node per region than the preference list length, so that one can be lost.
            self.nodes = 4;
        }
        // Corruption could hit the only remaining copy.
        let ends = [Trouble::Corruption, Trouble::Perish, Trouble::Joint];
        self.troubles.retain(|trouble| !ends.contains(trouble));
        if rng.random_bool(0.3) {
            self.troubles.extend([Trouble::Joint; 2]);
        }
        self.troubles.extend([Trouble::Arrive, Trouble::Depart]);
        self.troubles.push(Trouble::SetCapacity);
        if rng.random_bool(0.5) {
            self.troubles.push(Trouble::Crash);
        }
        if self.loses_disks {
            self.troubles.extend([Trouble::LoseDisk; 2]);
        }
        self.gap_us = *[10_000, 30_000].choose(rng).expect("not empty");
        self.trouble_gap_us = *[20_000, 50_000, 100_000].choose(rng).expect("not empty");
        if rng.random_bool(0.25) {
            self.keep(rng);
        }
        // Drawn last, so that the rest of a seed's scenario is unchanged.
        if self.loses_disks && rng.random_bool(0.5) {
            self.return_disks(rng);
        }
        self
    }

    /// Nodes restart with a rolled-back disk. In half of the runs, barely more than a majority has
    /// the latest write.
    fn return_disks(&mut self, rng: &mut ChaCha8Rng) {
        self.returns_disks = true;
        self.troubles.extend([Trouble::CopyDisk; 6]);
        if rng.random_bool(0.5) {
            self.keys = 1;
            self.repairs = 0.2;
            self.follow = 0.8;
            self.strong = *[0.02, 0.9].choose(rng).expect("not empty");
            self.operations = 400;
            self.gap_us = 10_000;
            self.timeout_ms_max = 600;
            self.network.lost = 0.25;
            self.network.delay_us_max = 2_000;
        }
    }

    /// The metadata voters decide changes to members and preference lists.
    fn keep(&mut self, rng: &mut ChaCha8Rng) {
        self.decides_views = true;
        // A move takes many epochs, and each of them many steps.
        self.proposer_dies = *[0.0, 0.005].choose(rng).expect("not empty");
        let by_operator = [Trouble::Joint, Trouble::BumpTable];
        self.troubles
            .retain(|trouble| !by_operator.contains(trouble));
    }
}
