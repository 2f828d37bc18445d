//! Simulates three nodes that forward their writes to another region over one thin or lossy link,
//! with the real forwarder and values of real sizes. [`crate::sim`] checks safety; this checks
//! progress.
//!
//! Requests share the link's rate, and packet loss limits the rate of each. Clients write at half
//! of the link's rate, and the link is cut once.
//!
//! | oracle | rule |
//! |---|---|
//! | `drains` | after the cut, the backlog drains within twice the time that the link allows |
//! | `crossings` | a byte crosses at most 1.3 times |
//! | `blocked` | a large value arrives, and the writes after it do not wait for it |

use annulet_protocol::bucket::Bucket;
use annulet_protocol::ids::{ClusterId, Incarnation, NodeId, OpId};
use annulet_protocol::message::{Answer, Operation, Source, Write, Written};
use annulet_protocol::record::{Origin, Record};
use annulet_protocol::timestamp::Stamp;
use annulet_protocol::view::{Member, MemberState, View};
use annulet_replica::hints::forward::{ForwardRequest, Forwarder, Outcome};
use annulet_replica::repair::marks::RangeMarks;
use annulet_replica::rules::{Mutation, Replica, RequestContext};
use annulet_replica::storage::Store;
use annulet_replica::storage::memory::MemoryStore;
use annulet_ring::cluster::Plan;
use bytes::Bytes;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use std::collections::BTreeMap;

const IN_MEMORY: &str = "a store in memory does not fail";
const START_MS: u64 = 1_700_000_000_000;
const STEP_MS: u64 = 10;
const ROUND_TRIP_MS: u64 = 70;
/// A request fails if no byte moves for this long, as in the server.
const STALL_MS: u64 = 5_000;
/// The time that senders get to detect that a cut has ended.
const NOTICE_MS: u64 = STALL_MS + 2_000;
/// A region has caught up if no small write has waited for longer than this.
const LAG_MS_MAX: u64 = 3_000;
/// The bytes per millisecond of one connection at 2% packet loss.
const LOSSY_BYTES_PER_MS: u64 = 150;

/// The name of the oracle that failed, and the details.
pub type Violation = (&'static str, String);

struct Node {
    replica: Replica,
    store: MemoryStore,
    forwarder: Forwarder,
    stamp: Stamp,
}

struct Transfer {
    node: usize,
    request: ForwardRequest,
    bytes_left: u64,
    /// When a byte last moved.
    moved_ms: u64,
}

struct World {
    rng: ChaCha8Rng,
    view: View,
    nodes: Vec<Node>,
    now_ms: u64,
    bytes_per_ms: u64,
    connection_bytes_per_ms: u64,
    is_cut: bool,
    value_bytes: u64,
    transfers: Vec<Transfer>,
    /// When each undelivered key was written.
    waiting: BTreeMap<Bytes, u64>,
    /// The bytes that clients may write now, have written, and that have crossed the link.
    allowed: u64,
    written: u64,
    crossed: u64,
}

/// Runs one seed.
///
/// # Errors
/// The first violation.
pub fn run(seed: u64) -> Result<(), Violation> {
    let mut world = World::new(seed);
    world.run_for(3_000);
    let cut_ms = world.rng.random_range(1_000..40_000);
    world.is_cut = true;
    world.run_for(cut_ms);
    world.is_cut = false;
    // Half of the link is free, so the least time is that of the cut.
    world.run_for(2 * cut_ms + NOTICE_MS);
    world.check_lag("drains")?;
    if world.crossed * 10 > world.written * 13 {
        let detail = format!("{} bytes for {}", world.crossed, world.written);
        return Err(("crossings", detail));
    }
    let rate = world.connection_bytes_per_ms.min(world.bytes_per_ms / 4);
    let large = Bytes::from_static(b"large");
    world.put(0, large.clone(), rate * 20_000);
    // It is not one of the writes whose lag counts.
    world.waiting.insert(large.clone(), u64::MAX);
    for _ in 0..60 {
        world.run_for(1_000);
        world.check_lag("blocked")?;
        if !world.waiting.contains_key(&large) {
            return Ok(());
        }
    }
    Err(("blocked", "the large value has not arrived".into()))
}

impl World {
    fn new(seed: u64) -> Self {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let mut one_of = |choices: &[u64]| *choices.choose(&mut rng).expect("not empty");
        let node = |id| Node {
            replica: Replica::new(NodeId(id), Incarnation([1; 16])),
            store: MemoryStore::default(),
            forwarder: Forwarder::default(),
            stamp: Stamp::default(),
        };
        Self {
            bytes_per_ms: one_of(&[60, 250, 1_250]),
            connection_bytes_per_ms: one_of(&[LOSSY_BYTES_PER_MS, 1 << 20]),
            value_bytes: one_of(&[2 << 10, 10 << 10]),
            rng,
            view: view(seed),
            nodes: (1..=3).map(node).collect(),
            now_ms: START_MS,
            is_cut: false,
            transfers: Vec::new(),
            waiting: BTreeMap::new(),
            allowed: 0,
            written: 0,
            crossed: 0,
        }
    }

    fn check_lag(&self, oracle: &'static str) -> Result<(), Violation> {
        let oldest_ms = self.waiting.values().copied().min();
        let lag_ms = oldest_ms.map_or(0, |ms| self.now_ms.saturating_sub(ms));
        if lag_ms <= LAG_MS_MAX {
            return Ok(());
        }
        let rates = (self.bytes_per_ms, self.connection_bytes_per_ms);
        Err((oracle, format!("a lag of {lag_ms} ms at {rates:?} kB/s")))
    }

    fn run_for(&mut self, ms: u64) {
        for _ in 0..ms / STEP_MS {
            self.now_ms += STEP_MS;
            self.allowed += self.bytes_per_ms * STEP_MS / 2;
            while self.allowed >= self.value_bytes {
                self.allowed -= self.value_bytes;
                let node = self.rng.random_range(0..self.nodes.len());
                self.put(node, self.written.to_string().into(), self.value_bytes);
            }
            (0..self.nodes.len()).for_each(|node| self.forward(node));
            if !self.is_cut {
                self.move_bytes();
            }
            self.end_transfers();
        }
    }

    fn put(&mut self, node: usize, key: Bytes, bytes: u64) {
        let origin = Origin {
            stamp: Stamp::at(self.now_ms),
            op: OpId::default(),
        };
        let value = Bytes::from(vec![0; bytes as usize]);
        self.written += bytes;
        self.waiting.insert(key.clone(), self.now_ms);
        let write = Write {
            bucket: 1,
            record: Record::seal(1, &key, origin, Some(value), None),
            key,
            source: Source::FirstHand,
            gone: false,
            forward: true,
        };
        self.apply(node, &Mutation::Write(write));
    }

    fn apply(&mut self, node: usize, mutation: &Mutation) {
        let at = &mut self.nodes[node];
        at.stamp = Stamp(at.stamp.0 + 1).max(Stamp::at(self.now_ms));
        let context = RequestContext {
            now_ms: self.now_ms,
            safe_ms: self.now_ms,
            started_ms: 0,
            stamp: at.stamp,
            clock_trusted: true,
            time_confirmed: true,
            disk_full: false,
            full_quotas: &[],
            view: &self.view,
            unready: &[],
            marks: RangeMarks::NONE,
        };
        let mutations = [(self.view.ordinal(), mutation)];
        let decided = at.replica.decide(&at.store, context, mutations);
        let decided = decided.expect(IN_MEMORY);
        at.store.write(decided.batch).expect(IN_MEMORY);
        at.forwarder.handle_queued(&decided.forwarded);
    }

    fn forward(&mut self, node: usize) {
        let at = &mut self.nodes[node];
        while let Some(turn) = at.forwarder.next(u64::MAX, self.now_ms) {
            let batch = turn.read(&at.store, &self.view);
            let requests = at.forwarder.start(batch, self.now_ms).into_iter();
            self.transfers.extend(requests.map(|request| Transfer {
                node,
                bytes_left: request.bytes as u64,
                moved_ms: self.now_ms,
                request,
            }));
        }
    }

    /// Shares one step of the link equally. What a transfer cannot use goes to the longer ones.
    fn move_bytes(&mut self) {
        self.transfers.sort_by_key(|transfer| transfer.bytes_left);
        let mut free = self.bytes_per_ms * STEP_MS;
        let count = self.transfers.len();
        let transfers = self.transfers.iter_mut().enumerate();
        for (index, transfer) in transfers.filter(|(_, transfer)| transfer.bytes_left > 0) {
            let share = free / (count - index) as u64;
            let most = share.min(self.connection_bytes_per_ms * STEP_MS);
            let bytes = transfer.bytes_left.min(most);
            free -= bytes;
            self.crossed += bytes;
            transfer.bytes_left -= bytes;
            transfer.moved_ms = self.now_ms;
        }
    }

    fn end_transfers(&mut self) {
        let now_ms = self.now_ms;
        let is_cut = self.is_cut;
        let is_answered = |transfer: &Transfer| {
            !is_cut && transfer.bytes_left == 0 && transfer.moved_ms + ROUND_TRIP_MS <= now_ms
        };
        let is_over = |one: &mut Transfer| is_answered(one) || one.moved_ms + STALL_MS <= now_ms;
        for transfer in Vec::from_iter(self.transfers.extract_if(.., is_over)) {
            let mut answers = Vec::new();
            for operation in transfer
                .request
                .operations
                .iter()
                .filter(|_| is_answered(&transfer))
            {
                if let Operation::Write(write) = operation {
                    self.waiting.remove(&write.key);
                }
                answers.push(Answer::Written(Written::default()));
            }
            let outcome = Outcome::of(transfer.request, &answers);
            if let Some(task) = outcome.task() {
                self.apply(transfer.node, &Mutation::Task(task));
            }
            self.nodes[transfer.node].forwarder.finish(outcome, now_ms);
        }
    }
}

/// Nodes 1 to 3 in one region, and 4 to 6 in another.
fn view(seed: u64) -> View {
    let member = |id: u64| Member {
        id: NodeId(id),
        address: format!("server-{id}:1"),
        capacity: 1,
        zone: String::new(),
        region: if id <= 3 { "north" } else { "south" }.into(),
        state: MemberState::Active,
    };
    let plan = Plan {
        cluster: ClusterId([1; 16]),
        name: "simulated".into(),
        seed,
        epoch: 1,
        value_bytes_max: 16 << 20,
        partitions: 8,
        list_length: 3,
        members: (1..=6).map(member).collect(),
        buckets: vec![Bucket::new(1, "default")],
    };
    plan.view().expect("the plan is valid")
}
