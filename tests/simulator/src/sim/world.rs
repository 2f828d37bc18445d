//! Virtual time, and the order of events.

use super::carried::Carried;
use super::client::Client;
use super::coverage::{Coverage, MINUTE_MS};
use super::histories::Histories;
use super::levels::{PerRegion, REGIONS_MAX};
use super::locks::{LockEvent, Locks};
use super::metadata::{Decided, MetadataEvent, Part};
use super::network::Network;
use super::operator::{Operator, Trouble};
use super::oracle::{KeyId, Oracle};
use super::probe::Probe;
use super::purges::Settling;
use super::queue::Queue;
use super::scenario::{Micros, Scenario};
use super::server::{Return, Server};
use super::sessions::Steps;
use super::siblings::Memory;
use super::trace::Trace;
use super::workers::WorkerStep;
use super::workload::AppCall;
use super::{Options, Report, VARIANT, Violation};
use annulet_coordinator::client::IN_A_ROW;
use annulet_protocol::bucket::{Bucket, Durability, Mode};
use annulet_protocol::features;
use annulet_protocol::group::{BucketGroups, GROUP_BYTES_DEFAULT};
use annulet_protocol::hash;
use annulet_protocol::ids::OpId;
use annulet_protocol::ids::{ClusterId, Incarnation, NodeId};
use annulet_protocol::level::Level;
use annulet_protocol::regions::includes;
use annulet_protocol::view::{Member, MemberState, View};
use annulet_replica::storage::durability::SyncPoint;
use annulet_replica::storage::memory::Mark;
use annulet_replica::workers::Kind;
use annulet_ring::cluster::Plan;
use bytes::Bytes;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The true time at the start of a run, in milliseconds since the Unix epoch.
const BEGINNING_MS: u64 = 1_700_000_000_000;
/// A run with more events than this is in a livelock.
const EVENTS_MAX: u64 = 2_000_000;
/// Longest value in bytes.
pub(crate) const VALUE_BYTES_MAX: u32 = 64 << 10;

/// A scheduled event.
#[derive(Debug)]
pub(crate) enum Event {
    RequestArrives {
        server: usize,
        from: Return,
        bytes: Bytes,
    },
    /// The requests that wait for a node's brake ask again.
    BrakeDue {
        server: usize,
    },
    ServerRuns {
        server: usize,
        life: u32,
    },
    TurnDue {
        server: usize,
        place: (hash::KeyId, OpId),
    },
    SyncDue {
        server: usize,
        life: u32,
    },
    SyncDone {
        server: usize,
        life: u32,
        mark: Mark,
        point: SyncPoint,
    },
    CrashNow {
        server: usize,
    },
    Restart {
        server: usize,
        life: u32,
    },
    StartupRound {
        server: usize,
        life: u32,
    },
    Stopped {
        server: usize,
        life: u32,
    },
    ReplyArrives {
        client: usize,
        life: u32,
        call: u64,
        bytes: Result<Bytes, Bytes>,
        sent_us: Micros,
    },
    CallFails {
        client: usize,
        life: u32,
        call: u64,
    },
    CallNotSent {
        client: usize,
        life: u32,
        call: u64,
    },
    ClientSends {
        client: usize,
        life: u32,
    },
    ClientWakes {
        client: usize,
        life: u32,
    },
    ClientFetches {
        client: usize,
        life: u32,
    },
    ViewArrives {
        client: usize,
        life: u32,
        bytes: Bytes,
    },
    DeadlineOver {
        client: usize,
        life: u32,
        op: u64,
    },
    Invoke {
        client: usize,
    },
    Follow {
        client: usize,
        app_call: Box<AppCall>,
    },
    Trouble,
    TroubleEnds {
        trouble: Trouble,
        number: u64,
    },
    ViewInstalls {
        server: usize,
        epoch: u64,
    },
    ListsClose,
    MembersTurn,
    RaiseLevel,
    Replace {
        server: usize,
    },
    Background {
        server: usize,
        life: u32,
    },
    PeerAnswers {
        server: usize,
        life: u32,
        number: u64,
        bytes: Bytes,
    },
    PeerOver {
        server: usize,
        life: u32,
        number: u64,
    },
    Worker {
        server: usize,
        life: u32,
        step: Box<(Kind, WorkerStep)>,
    },
    Metadata(MetadataEvent),
    Lock(LockEvent),
    Probes,
    Quiet,
    ReadEverything,
    Compare,
}

/// A simulated cluster with its clients and faults.
#[derive(Debug)]
pub(crate) struct World {
    pub(crate) now_us: Micros,
    number: u64,
    queue: Queue<Event>,
    pub(crate) rng: ChaCha8Rng,
    pub(crate) scenario: Scenario,
    pub(crate) options: Options,
    pub(crate) network: Network,
    pub(crate) servers: Vec<Server>,
    pub(crate) clients: Vec<Client>,
    pub(crate) operator: Operator,
    pub(crate) probes: Vec<Probe>,
    pub(crate) decided: Decided,
    /// Operations that are still to be invoked.
    pub(crate) operations_left: u32,
    /// Operations that started while faults were being injected.
    pub(crate) operations_begun: u32,
    /// Keys with a replica that is still corrupt at the final reads, or that lost too many
    /// replicas.
    pub(crate) unrecoverable: BTreeSet<KeyId>,
    /// The contexts that applications remember for `siblings` keys.
    pub(crate) remembered: BTreeMap<KeyId, Vec<Memory>>,
    /// The operations on `strong` buckets, and their results.
    pub(crate) histories: Histories,
    pub(crate) locks: Locks,
    /// The history of each client's session.
    pub(crate) steps: BTreeMap<usize, Steps>,
    /// The data that must survive a rebalance.
    pub(crate) carried: Carried,
    /// Whether fault injection has stopped.
    pub(crate) quiet: bool,
    /// The true time at which it stopped.
    pub(crate) quiet_ms: u64,
    pub(crate) settling: Settling,
    /// How many hints were undelivered when the final reads began.
    pub(crate) hints_at_read: u64,
    /// Whether a node has left a write for another region to anti-entropy.
    pub(crate) has_dropped_forwarding: bool,
    pub(crate) over: bool,
    pub(crate) oracle: Oracle,
    pub(crate) coverage: Coverage,
    pub(crate) trace: Trace,
}

impl World {
    pub(crate) fn new(seed: u64, options: Options) -> Self {
        let (scenario, options) = super::features::draw(seed % VARIANT, options);
        let mut world = Self::of(seed, scenario, options);
        world.schedule(1_000, Event::Trouble);
        world.schedule(5_000, Event::Probes);
        world.begin_members();
        world.begin_upgrade();
        world.begin_before();
        world.begin_locks();
        world
    }

    /// A running cluster with no faults scheduled yet.
    pub(crate) fn of(seed: u64, scenario: Scenario, options: Options) -> Self {
        let of_troubles = stream(seed % VARIANT, 3);
        let stream = |number| stream(seed, number);
        let mut rng = stream(1);
        let view = Arc::new(first_view(&scenario, options, &mut rng));
        let skew = scenario.server_skew_ms_max;
        let servers = view.members.iter().map(|member| {
            let skew_ms = rng.random_range(-skew..=skew);
            let named = (member.id, Incarnation(rng.random()));
            let mut server = Server::new(named, Arc::clone(&view), skew_ms, options.fault);
            server.store = scenario.empty_store();
            server.fingerprints.set_sizing(scenario.sizing(member.id));
            if scenario.decides_views {
                let file = View::clone(&view);
                server.part = Some(Part::new(&server.store, member.id, file, options.fault));
            }
            server
        });
        let mut world = Self {
            now_us: 0,
            number: 0,
            queue: Queue::new(),
            servers: servers.collect(),
            network: Network::new(stream(2), scenario.network),
            clients: Vec::new(),
            operator: Operator::new(of_troubles, Arc::clone(&view)),
            probes: Vec::new(),
            decided: Decided::default(),
            operations_left: scenario.operations,
            operations_begun: 0,
            unrecoverable: BTreeSet::new(),
            remembered: BTreeMap::new(),
            histories: Histories::default(),
            locks: Locks::default(),
            steps: BTreeMap::new(),
            carried: Carried::default(),
            quiet: false,
            quiet_ms: 0,
            settling: Settling::default(),
            hints_at_read: 0,
            has_dropped_forwarding: false,
            over: false,
            oracle: Oracle::default(),
            coverage: Coverage::default(),
            trace: Trace::new(options.traced),
            rng,
            scenario,
            options,
        };
        for client in 0..world.scenario.clients {
            let born = world.new_client(client, 0, &view);
            world.clients.push(born);
            world.schedule(1_000, Event::Invoke { client });
        }
        for server in 0..world.servers.len() {
            world.begin_marks(server);
            world.start_background(server);
        }
        world.know_keys(&view);
        world
    }

    pub(crate) fn run(mut self) -> Result<Report, Box<Violation>> {
        let scenario = &self.scenario;
        self.trace.line(0, || format!("{scenario:?}"));
        let mut events = 0;
        while !self.over {
            events += 1;
            if events > EVENTS_MAX {
                self.oracle.fail("liveness", "the run does not end");
            }
            self.step()?;
        }
        let servers = self.scenario.nodes * self.scenario.regions;
        self.coverage.record_run(servers, self.operations_begun);
        Ok(Report {
            hash: self.trace.hash(),
            coverage: self.coverage,
            trace: self.trace.take(),
        })
    }

    /// Runs the next event.
    pub(crate) fn step(&mut self) -> Result<(), Box<Violation>> {
        match self.queue.pop() {
            Some(((at_us, number), event)) => {
                self.now_us = at_us;
                self.trace.mix(&[at_us, number]);
                self.happen(event);
            }
            None => self.over = true,
        }
        let Some((oracle, detail)) = self.oracle.violation() else {
            return Ok(());
        };
        Err(Box::new(Violation {
            oracle,
            detail,
            trace: self.trace.take(),
        }))
    }

    fn happen(&mut self, event: Event) {
        match event {
            Event::RequestArrives {
                server,
                from,
                bytes,
            } => self.request_arrives(server, from, &bytes),
            Event::BrakeDue { server } => self.release_held(server),
            Event::ServerRuns { server, life } => self.server_runs(server, life),
            Event::TurnDue { server, place } => self.turn_due(server, place),
            Event::SyncDue { server, life } => self.sync_due(server, life),
            Event::SyncDone {
                server,
                life,
                mark,
                point,
            } => self.sync_done(server, life, mark, point),
            Event::CrashNow { server } => self.crash(server),
            Event::Restart { server, life } => self.restart(server, life),
            Event::StartupRound { server, life } => self.send_startup_heartbeats(server, life),
            Event::Stopped { server, life } => self.stopped(server, life),
            Event::ReplyArrives {
                client,
                life,
                call,
                bytes,
                sent_us,
            } => self.reply_arrives(client, life, call, bytes, sent_us),
            Event::CallFails { client, life, call } => self.call_fails(client, life, call, true),
            Event::CallNotSent { client, life, call } => self.call_fails(client, life, call, false),
            Event::ClientSends { client, life } => self.client_sends(client, life),
            Event::ClientWakes { client, life } => self.client_wakes(client, life),
            Event::ClientFetches { client, life } => self.client_fetches(client, life),
            Event::ViewArrives {
                client,
                life,
                bytes,
            } => self.view_arrives(client, life, &bytes),
            Event::DeadlineOver { client, life, op } => self.deadline_over(client, life, op),
            Event::Invoke { client } => self.invoke(client),
            Event::Follow { client, app_call } => self.follow_now(client, *app_call),
            Event::Trouble => self.trouble(),
            Event::TroubleEnds { trouble, number } => self.trouble_ends(trouble, number),
            Event::ViewInstalls { server, epoch } => self.view_installs(server, epoch),
            Event::ListsClose => self.close_lists(),
            Event::MembersTurn => self.members_turn(),
            Event::RaiseLevel => self.raise_level(),
            Event::Replace { server } => self.replace(server),
            Event::Background { server, life } => self.background(server, life),
            Event::PeerAnswers {
                server,
                life,
                number,
                bytes,
            } => self.peer_answers(server, life, number, &bytes),
            Event::PeerOver {
                server,
                life,
                number,
            } => self.peer_over(server, life, number),
            Event::Worker { server, life, step } => self.worker_step(server, life, step.0, step.1),
            Event::Metadata(event) => self.on_metadata_event(event),
            Event::Lock(event) => self.on_lock_event(event),
            Event::Probes => self.send_probe(),
            Event::Quiet => self.become_quiet(),
            Event::ReadEverything => self.read_everything(),
            // A hint that arrives after read repair reaches one replica only.
            Event::Compare if self.waiting_hints() < self.hints_at_read => self.read_everything(),
            Event::Compare => self.conclude(),
        }
    }

    fn conclude(&mut self) {
        self.compare();
        self.over = !self.lose_voters();
    }

    pub(crate) fn schedule(&mut self, delay_us: Micros, event: Event) {
        self.schedule_at(self.now_us + delay_us, event);
    }

    pub(crate) fn schedule_at(&mut self, at_us: Micros, event: Event) {
        let number = self.next_number();
        self.queue.push((at_us, number), event);
    }

    pub(crate) fn next_number(&mut self) -> u64 {
        self.number += 1;
        self.number
    }

    /// The true time, in milliseconds since the Unix epoch.
    pub(crate) fn true_ms(&self) -> u64 {
        BEGINNING_MS + self.now_us / 1_000
    }

    pub(crate) fn crash_after_ack(&self) -> f64 {
        if self.quiet {
            0.0
        } else {
            self.scenario.crash_after_ack
        }
    }

    pub(crate) fn server_of(&self, node: NodeId) -> usize {
        // `member` assigns consecutive ids.
        let server = (node.0 - FIRST_NODE) as usize;
        debug_assert_eq!(self.servers[server].replica.node, node);
        server
    }

    /// Creates a client in its first or a later incarnation.
    pub(crate) fn new_client(&mut self, client: usize, life: u32, view: &Arc<View>) -> Client {
        let incarnation = Incarnation(self.rng.random());
        let region = client % self.scenario.regions;
        // Half of the clients choose replicas as real clients do, and half choose on every call.
        let in_a_row = [IN_A_ROW, 1][usize::from(incarnation.0[0] % 2)];
        let mut born = Client::new(
            incarnation,
            in_a_row,
            Arc::clone(view),
            region,
            self.options.fault,
        );
        let skew = self.scenario.client_skew_ms_max;
        born.set_clocks(
            self.rng.random_range(1..1_000_000),
            self.rng.random_range(-skew..=skew),
        );
        if skew > 1_000 {
            self.coverage.hit("fault", "client_clock_off");
        }
        if born.skew_ms.abs() > MINUTE_MS {
            self.coverage.hit("fault", "client_clock_minutes_off");
        }
        born.life = life;
        born
    }

    /// The number of replicas of a bucket's keys in each region.
    pub(crate) fn replicas_of(&self, bucket: &Bucket) -> PerRegion {
        if let Some(assumed) = self.scenario.assumed_replicas(bucket.number) {
            return assumed;
        }
        let mut replicas = [0; REGIONS_MAX];
        let count = if self.scenario.grows {
            // The number that exists from the start. Requests always go to a majority of all
            // replicas, which is at least one, and two majorities intersect at any size.
            1
        } else {
            usize::from(bucket.replicas).min(self.scenario.list_length)
        };
        let homes = self.operator.view.bucket_regions(bucket.number);
        for (region, replicas) in replicas.iter_mut().enumerate().take(self.scenario.regions) {
            *replicas = count as u8 * u8::from(includes(homes, &format!("r{region}")));
        }
        replicas
    }

    /// Registers the keys of a view's buckets with the oracle.
    pub(crate) fn know_keys(&mut self, view: &View) {
        self.oracle.assumes_replicas = self.scenario.moves_buckets;
        for bucket in &view.buckets {
            let replicas = self.replicas_of(bucket);
            let group = bucket.durability == Durability::Group;
            for key in 0..self.scenario.keys {
                self.oracle.know((bucket.number, key), replicas, group);
            }
        }
    }
}

/// One of a seed's independent sources of random numbers.
pub(super) fn stream(seed: u64, number: u64) -> ChaCha8Rng {
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    rng.set_stream(number);
    rng
}

/// The names of a bucket's keys: no run has more. The last one belongs to `locks`.
const KEYS: [&str; 10] = [
    "key 0", "key 1", "key 2", "key 3", "key 4", "key 5", "key 6", "key 7", "key 8", "lock",
];

/// In a grouped bucket, all keys but the lock's are in the group of this prefix.
pub(crate) const GROUP_PREFIX: &str = "key ";

pub(crate) fn key_bytes(key: usize) -> Bytes {
    Bytes::from_static(KEYS[key].as_bytes())
}

/// The id of the first node.
const FIRST_NODE: u64 = 100;

/// An `lww` bucket with `group` durability.
pub(crate) const GROUP: u32 = 1;
/// An `lww` bucket with `async` durability.
pub(crate) const LAZY: u32 = 2;
/// A `siblings` bucket with `group` durability.
pub(crate) const SIBLINGS: u32 = 5;
/// A `siblings` bucket with `async` durability.
pub(crate) const HASTY: u32 = 6;
/// The `strong` buckets: one with three replicas, and one with a different number.
pub(crate) const STRONG: [u32; 2] = [7, 8];
/// A bucket with one or two replicas.
pub(crate) const NARROW: u32 = 4;

/// The member entry of the node with this index.
pub(crate) fn member(index: usize, regions: usize) -> Member {
    Member {
        id: NodeId(FIRST_NODE + index as u64),
        address: format!("server-{index}:7400"),
        capacity: 1,
        zone: String::new(),
        region: format!("r{}", index % regions),
        state: MemberState::Active,
    }
}

fn first_view(scenario: &Scenario, options: Options, rng: &mut ChaCha8Rng) -> View {
    let member = |index| scenario.member(index);
    let group = Bucket::new(GROUP, "group");
    let lazy = Bucket {
        durability: Durability::Async,
        ..Bucket::new(LAZY, "async")
    };
    let wide = Bucket {
        replicas: 5,
        ttl_ms: Some(400),
        write_level: Level::All,
        ..Bucket::new(3, "wide")
    };
    let narrow = Bucket {
        replicas: rng.random_range(1..=2),
        ..Bucket::new(NARROW, "narrow")
    };
    let siblings = Bucket {
        mode: Mode::Siblings,
        ..Bucket::new(SIBLINGS, "siblings")
    };
    let hasty = Bucket {
        mode: Mode::Siblings,
        durability: Durability::Async,
        ..Bucket::new(HASTY, "hasty siblings")
    };
    let strong = |number, name, replicas| Bucket {
        mode: Mode::Strong,
        replicas,
        ..Bucket::new(number, name)
    };
    let agreed = strong(STRONG[0], "strong", 3);
    let other = strong(
        STRONG[1],
        "strong, too",
        *[1, 2, 4, 5].choose(rng).expect("not empty"),
    );
    let mut buckets = vec![group, lazy, wide, narrow, siblings, hasty, agreed, other];
    for bucket in &mut buckets {
        bucket.replicas = bucket.replicas.max(scenario.least_replicas());
    }
    let plan = Plan {
        cluster: ClusterId(rng.random()),
        name: "simulated".into(),
        seed: rng.random(),
        epoch: 2,
        value_bytes_max: VALUE_BYTES_MAX,
        partitions: scenario.partitions,
        list_length: scenario.list_length,
        members: (0..scenario.nodes * scenario.regions).map(member).collect(),
        buckets,
    };
    let mut view = plan.view().expect("a valid plan");
    let level = features::SUPPORTED - u32::from(scenario.starts_a_level_behind);
    view.tip.features.set_level(level);
    let is_grouped = |number: &u32| scenario.grouped_buckets >> number & 1 == 1;
    for number in (0..u32::BITS).filter(is_grouped) {
        let groups = view.bucket(number).map(|_| BucketGroups {
            number,
            separator: ' ',
            max_bytes: GROUP_BYTES_DEFAULT,
        });
        view.tip.features.set_groups(number, groups);
    }
    if options.size_limits {
        super::size_limit::set_limits(&mut view);
    }
    if options.regions {
        super::regions::set_homes(&mut view, rng);
    }
    annulet_ring::metadata::begin(view)
}
