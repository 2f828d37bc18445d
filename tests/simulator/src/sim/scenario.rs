//! What a seed draws: the cluster, and the faults with their rates.

use super::before::Past;
use super::operator::Trouble;
use super::repair_scenario::Repair;
use super::world::{GROUP, HASTY, NARROW, SIBLINGS, member};
use annulet_protocol::level::Level;
use annulet_protocol::limits::SIBLINGS_WARNED;
use annulet_protocol::view::Member;
use rand::Rng;
use rand::seq::IndexedRandom;
use rand_chacha::ChaCha8Rng;

/// Microseconds of virtual time.
pub(crate) type Micros = u64;

/// See the module.
#[derive(Clone, Debug, Default)]
pub(crate) struct Scenario {
    pub(crate) regions: usize,
    /// Servers in each region.
    pub(crate) nodes: usize,
    /// Owners in each list.
    pub(crate) list_length: usize,
    pub(crate) partitions: u32,
    pub(crate) clients: usize,
    /// Keys of each bucket.
    pub(crate) keys: usize,
    /// How often an operation is a scan.
    pub(crate) scans: f64,
    /// How often an operation is one on a strong bucket.
    pub(crate) strong: f64,
    /// The buckets of all others; none are all that there are.
    pub(crate) only_buckets: &'static [u32],
    /// The level of every operation that has one.
    pub(crate) only_level: Option<Level>,
    /// How often it asks what became of a write, where there is something to ask.
    pub(crate) resolves: f64,
    /// How often an owner that accepts something brings it to another one.
    pub(crate) repairs: f64,
    /// Whether values of the second strong bucket expire.
    pub(crate) strong_ends: bool,
    /// Operations of all clients together.
    pub(crate) operations: u32,
    /// Mean time between two operations of a client.
    pub(crate) gap_us: Micros,
    /// Longest timeout of an operation, in milliseconds.
    pub(crate) timeout_ms_max: u64,
    /// How long a client waits before it takes a message for unanswered, in milliseconds.
    pub(crate) patience_ms: u64,
    pub(crate) network: Rates,
    /// Longest time that a server needs for a request.
    pub(crate) service_us_max: Micros,
    /// Longest time that a sync takes.
    pub(crate) sync_us_max: Micros,
    /// Furthest that a server's clock is off while it counts as right, in milliseconds.
    pub(crate) server_skew_ms_max: i64,
    /// How far a server's clock jumps at most, where that is among the troubles.
    pub(crate) server_jump_ms_max: i64,
    /// Furthest that a client's clock is off, in milliseconds.
    pub(crate) client_skew_ms_max: i64,
    /// Chance that the next view does not wait until the last one has reached everybody.
    pub(crate) hurry: f64,
    /// What goes wrong, besides the network.
    pub(crate) troubles: Vec<Trouble>,
    /// Mean time between two troubles.
    pub(crate) trouble_gap_us: Micros,
    /// Whether views are decided by the servers; else the operator changes them, and moves
    /// partitions.
    pub(crate) decides_views: bool,
    /// Whether members come and go, and what follows is planned.
    pub(crate) elastic: bool,
    /// Whether lists begin with fewer owners than they are to have.
    pub(crate) grows: bool,
    /// Whether servers lose their disks and are replaced: then each bucket has three replicas at
    /// least, since nothing replaces the only copy.
    pub(crate) loses_disks: bool,
    /// Whether they also come back with their disks as these were some time ago.
    pub(crate) returns_disks: bool,
    /// Chance that a server that proposes an epoch crashes at some step.
    pub(crate) proposer_dies: f64,
    /// Chance that a server that acknowledged a write crashes at once.
    pub(crate) crash_after_ack: f64,
    /// Chance that a server answers as a newer version would.
    pub(crate) from_the_future: f64,
    /// How long the value of an expired record is kept, in milliseconds.
    pub(crate) expired_kept_ms: u64,
    /// From how many concurrent values on a put leaves out those that are over.
    pub(crate) siblings_tidied: usize,
    /// Chance that an operation has the level of its bucket.
    pub(crate) plain_level: f64,
    /// Whether every other client goes through the cluster in a session.
    pub(crate) sessions: bool,
    /// Whether their scans are in that session, too.
    pub(crate) scans_in_sessions: bool,
    /// Chance that another client reads what an operation has just shown or written.
    pub(crate) follow: f64,
    /// What some keys have behind them.
    pub(crate) past: Past,
    /// The fewest replicas of a bucket, whether or not disks are lost.
    pub(crate) replicas_min: u8,
    /// `None`: no anti-entropy runs, and the cluster is at the base feature level.
    pub(crate) repair: Option<Repair>,
}

/// Mostly some chance up to this, now and then none.
fn rate_of(rng: &mut ChaCha8Rng, most: f64) -> f64 {
    match rng.random_bool(0.7) {
        true => most * rng.random::<f64>(),
        false => 0.0,
    }
}

/// How bad the network is.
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
    /// Messages between servers are neither lost nor late, unless their link is cut.
    pub(crate) spares_peers: bool,
    pub(crate) thin_links: Option<super::network::ThinLinks>,
}

/// By how much clocks of clients may be off where they are off by some seconds.
const CLIENT_SKEW_MS: i64 = 5_000;

/// Fewest operations of a run.
pub(crate) const OPERATIONS_MIN: u32 = 100;
/// Servers of most clusters, at least.
pub(crate) const SERVERS: usize = 5;
/// How many of the smaller clusters stay as they were drawn, for what only they show.
const STAY_SMALL: f64 = 0.2;
/// In one of so many seeds an owner that nobody reaches is to lose what only it has.
const STRANDING: u64 = 50;
/// In one of so many seeds clients scan in their sessions. None of them is one near which a
/// deliberate fault is looked for.
const SCANNING: u64 = 10;
/// In one of so many seeds in which members come and go a cluster grows from its first server on.
const GROWING: u64 = 10;
/// In one of so many seeds buckets are deleted while hints for them wait.
const CHURNING: u64 = 200;
/// Zones of each of two regions in which members come and go.
const ZONES: usize = 3;

/// How the network is, how often a server crashes after an answer, and how often a stamp is from
/// the future.
fn draw_rates(rng: &mut ChaCha8Rng) -> (Rates, f64, f64) {
    let mut rate = |chance: f64, most: f64| match rng.random_bool(chance) {
        true => most * rng.random::<f64>(),
        false => 0.0,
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
    /// The server of this number, as a member.
    pub(crate) fn member(&self, index: usize) -> Member {
        let zone = match self.elastic && self.regions > 1 {
            true => format!("z{}", index / self.regions % ZONES),
            false => String::new(),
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

    /// Whether partitions change hands.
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
            only_buckets: &[],
            only_level: None,
            resolves: *[0.02, 0.5].choose(rng).expect("not empty"),
            repairs: *[0.0, 0.3, 0.9].choose(rng).expect("not empty"),
            strong_ends: rng.random_bool(0.4),
            operations: rng.random_range(OPERATIONS_MIN..=160),
            gap_us: *[2_000, 10_000, 40_000].choose(rng).expect("not empty"),
            timeout_ms_max: *[60, 400, 2_000].choose(rng).expect("not empty"),
            patience_ms: rng.random_range(30..=600),
            network,
            service_us_max: *[200, 2_000, 10_000].choose(rng).expect("not empty"),
            sync_us_max: *[300, 3_000, 30_000].choose(rng).expect("not empty"),
            server_skew_ms_max: *[0, 100, 450].choose(rng).expect("not empty"),
            server_jump_ms_max: 5_000,
            client_skew_ms_max: *[0, 400, CLIENT_SKEW_MS, 3_600_000]
                .choose(rng)
                .expect("not empty"),
            hurry: *[0.0, 0.3, 1.0].choose(rng).expect("not empty"),
            troubles: troubles.filter(|_| rng.random_bool(likely)).collect(),
            trouble_gap_us: *[40_000, 150_000, 500_000].choose(rng).expect("not empty"),
            decides_views: false,
            elastic: false,
            grows: false,
            loses_disks: false,
            returns_disks: false,
            proposer_dies: 0.0,
            crash_after_ack,
            from_the_future,
            expired_kept_ms: 0,
            siblings_tidied: 2,
            plain_level: *[0.2, 0.6, 1.0].choose(rng).expect("not empty"),
            follow: rate_of(rng, 0.7),
            sessions: rng.random_bool(0.5),
            scans_in_sessions: false,
            past: Past::default(),
            replicas_min: 1,
            repair: None,
        };
        drawn.special(rng)
    }

    /// Some seeds are about one thing more than about others.
    fn special(self, rng: &mut ChaCha8Rng) -> Self {
        let mut drawn = match rng.random_bool(0.55) {
            true => self.moving(rng),
            false if rng.random_bool(0.5) => self.deciding(rng),
            false => self,
        };
        if rng.random_bool(0.15) {
            drawn = drawn.contending(rng);
        } else if rng.random_bool(0.15) {
            drawn.linger();
        } else if rng.random_bool(0.15) {
            drawn.thin_out(rng);
        }
        // Pages that end in the middle of what is there.
        if rng.random_bool(0.25) {
            (drawn.keys, drawn.partitions) = (rng.random_range(5..=9), 1);
            drawn.scans = 0.4;
        }
        // A server whose clock jumps must not take away what has not expired; nor what a client
        // whose clock is behind has put, and still sees.
        let behind = drawn.client_skew_ms_max == CLIENT_SKEW_MS;
        let jumps = drawn.troubles.contains(&Trouble::ServerClock);
        if jumps && rng.random_bool(0.5) {
            drawn.server_jump_ms_max = 300_000;
        }
        if jumps {
            // A client whose clock follows that server's would agree with it.
            drawn.siblings_tidied = SIBLINGS_WARNED;
        }
        drawn.expired_kept_ms = match jumps {
            true => drawn.server_jump_ms_max as u64 + 1_000,
            false => match rng.random_range(1_500..3_000) {
                _ if behind => CLIENT_SKEW_MS as u64 + 1_000,
                short => short,
            },
        };
        drawn
    }

    /// A cluster whose servers decide their views.
    fn deciding(mut self, rng: &mut ChaCha8Rng) -> Self {
        self.decides_views = true;
        self.proposer_dies = match rng.random_bool(0.5) {
            true => 0.1 * rng.random::<f64>(),
            false => 0.0,
        };
        self.troubles
            .retain(|t| !matches!(t, Trouble::Joint | Trouble::BumpTable));
        if rng.random_bool(0.7) {
            self.troubles.extend([Trouble::AddBucket; 3]);
            self.troubles.push(Trouble::DeleteBucket);
        }
        self
    }

    /// A cluster with so many writes of few strong keys that what became of the first ones is
    /// forgotten, and rounds come between each other.
    fn contending(mut self, rng: &mut ChaCha8Rng) -> Self {
        (self.keys, self.strong, self.resolves) = (1, 0.9, 0.02);
        self.repairs = *[0.3, 0.9].choose(rng).expect("not empty");
        self.clients = 4;
        if rng.random_bool(0.5) {
            // Clients begin with ballots of the same far time, and go on from each other's.
            self.client_skew_ms_max = 3_600_000;
        }
        (self.gap_us, self.timeout_ms_max) = (10_000, 2_000);
        if rng.random_bool(0.5) {
            let more = [Trouble::Crash, Trouble::PowerFailure];
            self.troubles.extend(more);
            (self.crash_after_ack, self.sync_us_max) = (0.05, 30_000);
            self.trouble_gap_us = 40_000;
        } else {
            self.operations = 250;
        }
        self
    }

    /// A network in which what was asked comes again when others have gone on from it.
    fn linger(&mut self) {
        (self.keys, self.strong, self.only_buckets) = (2, 0.02, &[SIBLINGS, HASTY]);
        (self.clients, self.operations) = (4, 200);
        (self.gap_us, self.timeout_ms_max) = (10_000, 400);
        self.network = Rates {
            duplicated: 0.3,
            spike: 0.2,
            delay_us_max: 2_000,
            spike_us_max: 400_000,
            ..self.network
        };
    }

    /// Few owners have what was written last: much is lost on the way, and writes do not wait.
    fn thin_out(&mut self, rng: &mut ChaCha8Rng) {
        let level = match rng.random_bool(0.8) {
            true => Level::Explicit { read: 2, write: 1 },
            false => Level::Quorum,
        };
        (self.keys, self.strong, self.only_level) = (1, 0.02, Some(level));
        self.only_buckets = &[GROUP];
        (self.scans, self.sessions) = (0.0, false);
        (self.gap_us, self.timeout_ms_max) = (2_000, 400);
        (self.network.lost, self.network.delay_us_max) = (0.3, 5_000);
    }

    /// Partitions are joint most of the time, of keys that are written and read elsewhere at once,
    /// while some servers know what the others do not.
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
            // Few more than a majority have what was written last, and nobody repairs it.
            (self.keys, self.strong) = (1, *[0.02, 0.9].choose(rng).expect("not empty"));
            (self.nodes, self.partitions) = (4, *[1, 2].choose(rng).expect("not empty"));
            (self.scans, self.gap_us, self.timeout_ms_max) = (0.0, 4_000, 600);
            (self.network.lost, self.network.delay_us_max) = (0.25, 2_000);
            if self.strong > 0.5 {
                // Ballots of one client are below those that another one has used already.
                (self.clients, self.repairs, self.client_skew_ms_max) = (4, 0.2, CLIENT_SKEW_MS);
            }
        }
    }

    /// A cluster whose partitions move all the time.
    fn moving(mut self, rng: &mut ChaCha8Rng) -> Self {
        (self.regions, self.nodes) = match rng.random_bool(0.15) {
            true => (2, 4),
            false => (1, *[4, 5, 5, 6].choose(rng).expect("not empty")),
        };
        self.list_length = 3;
        self.timeout_ms_max = 2_000;
        self.trouble_gap_us = 40_000;
        self.gap_us = 10_000;
        self.troubles
            .retain(|t| !matches!(t, Trouble::Damage | Trouble::Perish));
        self.join(rng);
        self
    }

    /// Makes most small clusters larger, and gives some keys a past. That is drawn from a source of
    /// its own: all else of a seed stays as it was.
    pub(crate) fn completed(mut self, rng: &mut ChaCha8Rng) -> Self {
        // A level that is asked of everybody may need more owners than a small cluster has.
        let stays = rng.random_bool(STAY_SMALL) && self.only_level.is_none();
        if self.nodes * self.regions < SERVERS && !stays {
            (self.nodes, self.list_length) = (SERVERS, self.list_length.max(3));
        }
        self.past = Past::draw(rng);
        self
    }

    /// Some seeds are about one thing alone, whatever they drew.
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

    /// A cluster that begins with one server or two, as all do, while clients are at work: lists
    /// get longer, and with them quorums.
    fn grow(&mut self, seed: u64) {
        (self.regions, self.nodes) = (1, 1 + (seed / GROWING % 2) as usize);
        (self.grows, self.only_level) = (true, Some(Level::Quorum));
        (self.loses_disks, self.returns_disks) = (false, false);
        let rare = [Trouble::LoseDisk, Trouble::CopyDisk];
        self.troubles.retain(|trouble| !rare.contains(trouble));
        self.troubles.extend([Trouble::Arrive; 8]);
        self.operations = 200;
        (self.gap_us, self.trouble_gap_us) = (10_000, 20_000);
    }

    /// Clients scan in their sessions, which other processes go on with, and one owner alone may
    /// have what was written last.
    fn scan_in_sessions(&mut self) {
        (self.sessions, self.scans_in_sessions, self.scans) = (true, true, 0.3);
        (self.keys, self.partitions, self.strong) = (3, 1, 0.2);
        (self.only_buckets, self.only_level) = (&[GROUP, SIBLINGS], Some(Level::One));
        (self.gap_us, self.timeout_ms_max) = (10_000, 400);
        (self.network.lost, self.trouble_gap_us) = (0.2, 20_000);
        self.troubles.extend([Trouble::ClientDies; 4]);
    }

    /// Most operations go to buckets that are soon deleted, while some replicas are unreachable.
    fn churn_buckets(&mut self) {
        self.only_buckets = &[GROUP, 11, 12, 13, 14, 15, 16, 17, 18, 19, 20];
        (self.strong, self.only_level, self.timeout_ms_max) = (0.0, None, 100);
        (self.gap_us, self.trouble_gap_us, self.hurry) = (20_000, 40_000, 1.0);
        let buckets = [Trouble::AddBucket, Trouble::DeleteBucket];
        self.troubles = [buckets, [Trouble::Crash; 2]].concat();
    }

    /// What a bucket of one replica has is to move, and its owner cannot be reached.
    fn strand(&mut self) {
        (self.regions, self.nodes, self.list_length) = (1, SERVERS, 3);
        (self.keys, self.partitions, self.strong) = (8, 1, 0.0);
        (self.only_buckets, self.only_level) = (&[NARROW], None);
        (self.scans, self.follow) = (0.0, 0.3);
        // It goes on for longer than servers wait for each other, and then something is read.
        (self.operations, self.gap_us, self.timeout_ms_max) = (400, 10_000, 200);
        (self.troubles, self.trouble_gap_us) = (vec![Trouble::Strand], 50_000);
        (self.service_us_max, self.sync_us_max) = (200, 300);
        self.network = Rates {
            delay_us_max: 500,
            ..Rates::default()
        };
    }

    /// A cluster whose members come and go, and lose their disks.
    pub(crate) fn elastic(mut self, rng: &mut ChaCha8Rng) -> Self {
        (self.elastic, self.decides_views) = (true, false);
        (self.nodes, self.list_length) = (rng.random_range(4..=6), 3);
        self.partitions = *[1, 2, 4, 8].choose(rng).expect("not empty");
        self.proposer_dies = 0.0;
        self.loses_disks = rng.random_bool(0.7);
        if self.regions > 1 {
            // One more in each region than a list has owners, so that one can be lost.
            self.nodes = 4;
        }
        // What is damaged may be the only copy that is left.
        let ends = [Trouble::Damage, Trouble::Perish, Trouble::Joint];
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
        // Last, so that all else of a seed stays as it was.
        if self.loses_disks && rng.random_bool(0.5) {
            self.return_disks(rng);
        }
        self
    }

    /// Servers come back with an old copy of their disk, every other time while few more than a
    /// majority have what was written last.
    fn return_disks(&mut self, rng: &mut ChaCha8Rng) {
        self.returns_disks = true;
        self.troubles.extend([Trouble::CopyDisk; 6]);
        if rng.random_bool(0.5) {
            (self.keys, self.repairs, self.follow) = (1, 0.2, 0.8);
            self.strong = *[0.02, 0.9].choose(rng).expect("not empty");
            (self.operations, self.gap_us, self.timeout_ms_max) = (400, 10_000, 600);
            (self.network.lost, self.network.delay_us_max) = (0.25, 2_000);
        }
    }

    /// What becomes of members and lists is decided by the keepers.
    fn keep(&mut self, rng: &mut ChaCha8Rng) {
        self.decides_views = true;
        // A move takes many epochs, and each of them many steps.
        self.proposer_dies = *[0.0, 0.005].choose(rng).expect("not empty");
        let by_operator = [Trouble::Joint, Trouble::BumpTable];
        self.troubles
            .retain(|trouble| !by_operator.contains(trouble));
    }
}
