//! The history that a key may have when a run begins: states that take a week to arise, and message
//! races that thousands of runs do not produce.

use super::finale::READ_TIMEOUT_MS;
use super::histories::{Asked, OpKind};
use super::levels::{Needs, Side};
use super::scenario::Micros;
use super::server::Return;
use super::strong::Ask;
use super::views::learned;
use super::workload::{Action, AppCall};
use super::world::{Event, SIBLINGS, STRONG, VALUE_BYTES_MAX, World, key_bytes};
use annulet_history::{Condition as Wanted, Op};
use annulet_protocol::ballot::Ballot;
use annulet_protocol::bucket::Bucket;
use annulet_protocol::codec;
use annulet_protocol::hash::storage_key;
use annulet_protocol::ids::{Incarnation, OpId};
use annulet_protocol::level::Level;
use annulet_protocol::limits::GRACE_MS;
use annulet_protocol::message::{Operation, Request};
use annulet_protocol::register::message::{Accept, Prepare};
use annulet_protocol::register::{Change, Condition, Register, Turn};
use annulet_protocol::siblings::{Actor, Siblings, Write};
use annulet_protocol::timestamp::Stamp;
use annulet_replica::repair::marks::RangeMarks;
use annulet_replica::rules::{Mutation, RequestContext};
use annulet_replica::storage::layout::siblings::{self as layout, Marks};
use annulet_replica::storage::{self, Family, Store};
use annulet_ring::placement::replicas::ReplicaSet;
use bytes::Bytes;
use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use std::collections::BTreeSet;

/// More than any node's clock skew.
const HOUR_MS: u64 = 3_600_000;

/// The histories that a seed draws.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Past {
    /// When the proposal of a crashed client reaches the replicas, if there is one.
    late_proposal_us: Option<Micros>,
    /// Whether a key has a value from before its base rose.
    raised_base: bool,
}

impl Past {
    /// Draws the histories. Most seeds have none.
    pub(crate) fn draw(rng: &mut ChaCha8Rng) -> Self {
        let late = rng.random_bool(0.05);
        Self {
            late_proposal_us: late.then(|| rng.random_range(10_000..60_000)),
            raised_base: rng.random_bool(0.05),
        }
    }
}

impl World {
    /// Sets up the drawn histories.
    pub(crate) fn begin_before(&mut self) {
        let past = self.scenario.past;
        if let Some(late_us) = past.late_proposal_us {
            self.leave_proposals(late_us);
        }
        if past.raised_base {
            self.leave_raised_base();
        }
    }

    /// Two clients created a key in the same millisecond and crashed. One replica has accepted the
    /// first client's proposal. Another replica has learned it, after promising the second client's
    /// ballot. The second client's proposal is still in flight.
    ///
    /// Its ballot is below the one that the first client reserved. A reader that mistook the
    /// promise for that reservation would read a value that was never chosen, and later the other.
    fn leave_proposals(&mut self, late_us: Micros) {
        let (replicas, place) = self.replicas_of_first(STRONG[0]);
        let Ok([first, second, third]) = <[usize; 3]>::try_from(replicas) else {
            return;
        };
        let [accepted, late] = [1, 2].map(|client| self.propose(client));
        let promised = Mutation::Prepare(Prepare {
            adds: false,
            bucket: late.bucket,
            key: late.key.clone(),
            ballot: late.ballot,
            value_bytes_max: 0,
        });
        self.has_taken(first, &[Mutation::Accept(Box::new(accepted))]);
        let learn = learned([&*self.servers[first].store].iter(), &place);
        let learn = Mutation::Learn(Box::new(learn.expect("the replica has just accepted it")));
        self.has_taken(second, &[promised.clone(), learn]);
        self.has_taken(third, &[promised]);
        self.coverage.hit("before", "late_proposal");
        let view = &self.operator.view;
        let request = Request {
            cluster: view.cluster,
            epoch: view.epoch,
            budget_ms: 10_000,
            bulk: false,
            to: None,
            groups: false,
            operations: vec![Operation::Accept(Box::new(late))],
        };
        let read = AppCall {
            bucket: Bucket::clone(view.bucket(STRONG[0]).expect("the strong bucket exists")),
            key: 0,
            level: None,
            timeout_ms: READ_TIMEOUT_MS,
            action: Action::Strong(Ask::Read {
                head_only: false,
                stale: false,
            }),
            must_succeed: false,
        };
        let bytes: Bytes = codec::encode(&request).into();
        for server in [first, second, third] {
            let event = Event::RequestArrives {
                server,
                // No client has this incarnation, so the reply is ignored.
                from: Return::Client(0, u32::MAX, 0),
                bytes: bytes.clone(),
            };
            self.schedule(late_us, event);
        }
        for delay_us in [0, 2 * late_us] {
            let app_call = Box::new(read.clone());
            self.schedule(
                delay_us,
                Event::Follow {
                    client: 0,
                    app_call,
                },
            );
        }
    }

    /// The proposal of a client that found the first key absent and creates it. The client never
    /// reports a result.
    fn propose(&mut self, client: u8) -> Accept {
        let op = self.next_number();
        let now_ms = self.true_ms();
        let bucket = STRONG[0];
        let key = key_bytes(0);
        let client = Incarnation([client; 16]);
        let turn = Turn {
            ballot: Ballot {
                number: Stamp::at(now_ms).0,
                proposer: client,
            },
            op: OpId {
                client,
                sequence: op,
                first_sent_ms: now_ms,
            },
            since: None,
            now_ms,
        };
        let value = Bytes::from(op.to_string());
        let create = Change::Set {
            value: value.clone(),
            expires_at_ms: None,
            condition: Condition::Absent,
        };
        let at = (bucket, &key[..]);
        let changed = Register::unwritten(at.0, at.1).change(at, &turn, &create);
        let accept = Accept {
            bucket,
            key: key.clone(),
            ballot: turn.ballot,
            next: Some(turn.ballot.next(client)),
            head: changed.register.head,
            log: changed.register.log,
            value: value.clone(),
            held: None,
        };
        let what = OpKind::Write(Op::Cas {
            condition: Wanted::Absent,
            value: Some(value),
        });
        let asked = Asked::new(
            (bucket, 0),
            false,
            turn.op,
            what,
            u64::MAX - op,
            self.now_us,
        );
        self.histories.begin(op, asked);
        let checked = self.histories.proposes(op, &accept);
        self.check(checked);
        self.histories.forget(op);
        accept
    }

    /// A key has two concurrent values. Every replica held the older one a week later, so their
    /// bases rose above it. Only the base shows that an overwrite has seen that value. The newer
    /// value keeps its entry in the vector, or the record would disappear with its last value.
    fn leave_raised_base(&mut self) {
        let (replicas, place) = self.replicas_of_first(SIBLINGS);
        let now_ms = self.true_ms();
        let mut record = Siblings::default();
        self.assign_dot_before(&mut record, 1, now_ms - GRACE_MS - HOUR_MS);
        record.raise(record.newest());
        self.assign_dot_before(&mut record, 2, now_ms - HOUR_MS);
        let (entry, _) = layout::encode(&record, Marks::default());
        for server in replicas {
            let entry = storage::Change::Put(Family::Records, place.clone(), entry.clone());
            self.keeps(server, vec![entry]);
        }
        self.coverage.hit("before", "raised_base");
    }

    /// Adds a short value that every replica holds, coordinated by incarnation `start` at `at_ms`.
    fn assign_dot_before(&mut self, record: &mut Siblings, start: u8, at_ms: u64) {
        let op = self.next_number();
        let key = (SIBLINGS, 0);
        let start = Incarnation([start; 16]);
        let name = OpId {
            client: start,
            sequence: op,
            first_sent_ms: at_ms,
        };
        let value = Bytes::from(op.to_string());
        let write = Write::seal(key.0, &key_bytes(key.1), name, value, None);
        let actor = Actor {
            node: self.servers[0].replica.node,
            incarnation: start,
            tenure: 1,
        };
        let assigned = (actor, Stamp::at(at_ms));
        let most = VALUE_BYTES_MAX as usize;
        let put = record.put(&Siblings::default(), (write.clone(), false), assigned, most);
        put.expect("two values fit in the record");
        let needs = Needs::of(Level::All, Side::Write, self.oracle.replica_count(key), 0);
        let causal = &mut self.oracle.causal;
        causal.begin(op, key, needs.expect("level `all` is always possible"));
        causal.put(op, &write, BTreeSet::new());
        causal.written(op);
    }

    /// The replicas of a bucket's first key, and its storage key.
    pub(crate) fn replicas_of_first(&self, bucket: u32) -> (Vec<usize>, Bytes) {
        let view = &self.operator.view;
        let key = key_bytes(0);
        let hash = view.hash(bucket, &key);
        let replicas = ReplicaSet::of(view, view.bucket(bucket).expect("the bucket exists"), hash);
        let replicas = replicas.all().map(|node| self.server_of(node)).collect();
        (replicas, storage_key(hash, bucket, &key))
    }

    /// Applies mutations on a node through the replica's rules, durably.
    fn has_taken(&self, server: usize, mutations: &[Mutation]) {
        let now_ms = self.server_ms(server);
        let at = &self.servers[server];
        let context = RequestContext {
            now_ms,
            safe_ms: now_ms,
            started_ms: 0,
            stamp: Stamp::at(now_ms),
            clock_trusted: true,
            time_confirmed: true,
            disk_full: false,
            full_quotas: &[],
            view: &at.view,
            unready: &[],
            marks: RangeMarks::NONE,
        };
        let epoch = at.view.epoch;
        let mutations = mutations.iter().map(|mutation| (epoch, mutation));
        let decided = at.replica.decide(&at.store, context, mutations);
        let decided = decided.expect("a store in memory does not fail");
        self.keeps(server, decided.batch);
    }

    fn keeps(&self, server: usize, batch: storage::Batch) {
        let store = &self.servers[server].store;
        let written = store.write(batch).and_then(|()| store.sync());
        written.expect("a store in memory does not fail");
    }
}
