//! The runner's pacing, retries and status, and the workers' handling of a bad disk.

use super::*;
use crate::fair::Priority;
use crate::rebalance::ownership::{OwnershipChange, RangeOwnership};
use crate::repair::fingerprints::Fingerprints;
use crate::repair::marks::RangeMarks;
use crate::rules::{Mutation, Replica, RequestContext, Task};
use crate::storage::memory::MemoryStore;
use crate::storage::{Batch, Change, Family, Slice, Span};
use crate::testing::{opened, three_of_four};
use annulet_protocol::bucket::Bucket;
use annulet_protocol::hash::KeyHash;
use annulet_protocol::ids::Incarnation;
use annulet_protocol::message::Answer;
use annulet_protocol::rebalance::{Copied, CopiedEntry};
use annulet_protocol::timestamp::Stamp;
use annulet_protocol::view::MemberState;
use annulet_protocol::workers::WorkerState;
use bytes::Bytes;
use std::assert_matches;

pub(crate) fn settings() -> Settings {
    Settings {
        timing: Timing::default(),
        sweep_ms: 0,
        expired_kept_ms: 0,
        search_ms: 0,
        deliver_ms: 200,
        forwarding_bytes_max: u64::MAX,
        corruption_wait_ms: 0,
        disk_full_ms: 10_000,
        moves: throttle::Limits {
            cores: 2,
            bytes_per_second_min: 4_000_000,
            rebuild_bytes_per_second_min: 16_000_000,
        },
        max_bytes: None,
    }
}

pub(crate) fn node<'a, S>(
    local: Local<'a, S>,
    shared: &'a Shared,
    settings: &'a Settings,
) -> Node<'a, S> {
    Node {
        local,
        shared,
        settings,
        disk: DiskState::Ok,
        takes_copies: true,
        takes_moves: true,
        has_clients: false,
        random: 0,
    }
}

/// A node that runs one worker.
struct Bench<W, S> {
    runner: Runner<W>,
    replica: Replica,
    store: S,
    view: View,
    shared: Shared,
    takes_copies: bool,
    has_clients: bool,
}

impl<W: Worker, S: Store> Bench<W, S> {
    fn new(worker: W, store: S) -> Self {
        Self {
            runner: Runner::new(worker, &settings(), 0),
            replica: Replica::new(NodeId(1), Incarnation([1; 16])),
            store,
            view: three_of_four(vec![Bucket::new(1, "one")]),
            shared: Shared::default(),
            takes_copies: true,
            has_clients: false,
        }
    }

    fn turn(&mut self, now_ms: u64, outcomes: Vec<(W::Job, Outcome)>) -> Plan<W::Job> {
        let local = Local {
            replica: &self.replica,
            store: &self.store,
            context: RequestContext {
                now_ms,
                safe_ms: now_ms,
                started_ms: 0,
                stamp: Stamp::default(),
                clock_trusted: true,
                time_confirmed: true,
                disk_full: false,
                full_quotas: &[],
                view: &self.view,
                unready: &[],
                marks: RangeMarks::NONE,
            },
            fingerprints: &Fingerprints::default(),
            takes_values: true,
            mono_ms: now_ms,
        };
        let settings = settings();
        let mut node = node(local, &self.shared, &settings);
        node.takes_copies = self.takes_copies;
        node.has_clients = self.has_clients;
        self.runner.turn(&node, outcomes)
    }
}

/// Its steps have these results, from the last to the first. A step that works starts an action.
struct Script(Vec<Result<Pace, StoreError>>);

impl Worker for Script {
    type Job = ();

    fn kind(&self) -> Kind {
        Kind::Sweep
    }

    fn step(&mut self, _: &Node<'_, impl Store>, plan: &mut Plan<()>) -> Result<Pace, StoreError> {
        let pace = self.0.pop().expect("no further step is due")?;
        if pace != Pace::UNTIL_WOKEN {
            plan.count(1_000);
            plan.start((), Action::Read);
        }
        Ok(pace)
    }
}

#[test]
fn a_worker_waits_for_its_actions_and_then_rests_in_proportion() {
    let steps = vec![Ok(Pace::UNTIL_WOKEN), Ok(Pace::after(50).resting(3))];
    let mut bench = Bench::new(Script(steps), MemoryStore::default());
    bench.turn(0, Vec::new());
    assert_eq!(bench.runner.pause_ms(0), None);
    bench.turn(20, vec![((), Outcome::Done)]);
    bench.runner.wake();
    assert_eq!(
        bench.runner.pause_ms(20),
        Some(60),
        "a wake-up ends no rest"
    );
    let status = bench.shared.statuses(0).remove(0);
    assert_eq!(
        (status.state, status.per_second),
        (WorkerState::Working, 100)
    );
    bench.turn(80, Vec::new());
    assert!(bench.runner.pause_ms(80) > Some(1 << 40));
    bench.runner.wake();
    assert_eq!(bench.runner.pause_ms(80), Some(0));
    let status = bench.shared.statuses(60_000).remove(0);
    assert_eq!((status.state, status.per_second), (WorkerState::Idle, 0));
    assert_eq!(status.total, 1_000);
}

#[test]
fn a_failing_worker_backs_off_and_is_logged_at_a_bounded_rate() {
    let mut steps = vec![Ok(Pace::UNTIL_WOKEN)];
    steps.resize(9, Err(StoreError::Unreadable("é".repeat(1_000))));
    let mut bench = Bench::new(Script(steps), MemoryStore::default());
    let mut now_ms = 0;
    let mut pauses = Vec::new();
    let mut logged = 0;
    for _ in 0..8 {
        logged += bench.turn(now_ms, Vec::new()).notices.len();
        bench.runner.wake();
        pauses.extend(bench.runner.pause_ms(now_ms));
        now_ms += pauses[pauses.len() - 1];
    }
    assert_eq!(pauses, [200, 400, 800, 1_600, 3_200, 6_400, 10_000, 10_000]);
    assert_eq!(logged, 3);
    assert_eq!(bench.shared.statuses(now_ms)[0].state, WorkerState::Failing);
    bench.turn(now_ms, Vec::new());
    let status = bench.shared.statuses(now_ms).remove(0);
    assert_eq!(status.state, WorkerState::Idle);
    assert_eq!(status.last_error_age_ms, Some(10_000));
    assert!(status.last_error.unwrap().len() <= annulet_protocol::workers::ERROR_BYTES_MAX);
}

#[test]
fn the_sweep_is_idle_between_passes_and_no_wake_up_starts_one() {
    let mut bench = Bench::new(sweep::Sweeper::default(), MemoryStore::default());
    while bench.runner.pause_ms(0) < Some(60_000) {
        bench.runner.hurry();
        bench.turn(0, Vec::new());
    }
    assert_eq!(bench.shared.statuses(0)[0].state, WorkerState::Idle);
    bench.runner.wake();
    assert!(bench.runner.pause_ms(0) >= Some(60_000));
}

#[test]
fn each_kind_starts_a_worker_of_that_kind() {
    struct Named;
    impl Driver for Named {
        type Driven = Kind;

        fn drive<W: Worker>(self, worker: W) -> Kind {
            worker.kind()
        }
    }
    for &kind in Kind::ALL {
        assert_eq!(start(kind, Named).unwrap_or(Kind::Compaction), kind);
    }
}

/// A store whose files of records cannot be opened.
struct Unreadable(MemoryStore);

impl Store for Unreadable {
    fn read(&self, family: Family, keys: &[Bytes]) -> Vec<Result<Option<Bytes>, StoreError>> {
        self.0.read(family, keys)
    }

    fn range(&self, family: Family, span: &Span) -> Result<Slice, StoreError> {
        match family {
            Family::Records => Err(StoreError::Unreadable("IO error".into())),
            _ => self.0.range(family, span),
        }
    }

    fn buckets(&self) -> Result<Vec<u32>, StoreError> {
        Ok(vec![1])
    }

    fn write(&self, batch: Batch) -> Result<(), StoreError> {
        self.0.write(batch)
    }

    fn sync(&self) -> Result<(), StoreError> {
        Ok(())
    }
}

#[test]
fn a_range_that_the_drain_cannot_read_is_retried_and_reported_once() {
    let lost = OwnershipChange {
        until: KeyHash(u64::MAX),
        ..OwnershipChange::at(KeyHash(0))
    };
    let store = Unreadable(MemoryStore::default());
    let note = Change::Put(Family::Notes, lost.lost_note(), Bytes::new());
    store.write(vec![note]).unwrap();
    assert_eq!(RangeOwnership::load(&store).unwrap().lost, [lost]);
    let mut bench = Bench::new(drain::Drainer::default(), store);
    let mut reported = 0;
    for now_ms in (0..10).map(|step| step * 10_000) {
        let plan = bench.turn(now_ms, Vec::new());
        assert!(plan.actions.is_empty(), "the range was dropped");
        let is_report = |notice: &&Notice| matches!(notice, Notice::UndrainedRange(..));
        reported += plan.notices.iter().filter(is_report).count();
    }
    assert_eq!(reported, 1);
}

#[test]
fn pages_take_turns_and_missing_entries_are_not_written_to_a_nearly_full_disk() {
    let lacking = CopiedEntry {
        key: Bytes::from_static(b"key"),
        entry: Bytes::new(),
        value: None,
    };
    // A page without missing entries still records the progress.
    for (entries, is_written) in [(vec![lacking], false), (Vec::new(), true)] {
        let mut bench = Bench::new(streaming::Streaming::default(), MemoryStore::default());
        bench.view = opened(&bench.view, &[0, 1, 3]);
        bench.takes_copies = false;
        let (job, _) = bench.turn(0, Vec::new()).actions.remove(0);
        let (job, action) = bench.turn(0, vec![(job, Outcome::Done)]).actions.remove(0);
        let Action::Ask(Request { lane, .. }) = action else {
            panic!("{action:?}");
        };
        assert_matches!(lane, Lane::Transfer);
        let reached = None;
        let answers = vec![Answer::Copied(Copied { entries, reached })];
        let plan = bench.turn(0, vec![(job, Outcome::Answers(answers, 0))]);
        let writes = matches!(plan.actions[..], [(_, Action::Merge(_, Priority::Normal))]);
        assert_eq!(writes, is_written);
    }
}

#[test]
fn a_page_that_outlives_its_stream_leaves_no_progress() {
    let mut bench = Bench::new(streaming::Streaming::default(), MemoryStore::default());
    let mut closed = bench.view.clone();
    bench.view = opened(&bench.view, &[0, 1, 3]);
    let (job, _) = bench.turn(0, Vec::new()).actions.remove(0);
    let (job, _) = bench.turn(0, vec![(job, Outcome::Done)]).actions.remove(0);
    closed.epoch = bench.view.epoch + 1;
    bench.view = closed;
    bench.turn(10_000, Vec::new());

    let answers = vec![Answer::Copied(Copied {
        entries: Vec::new(),
        reached: Some(Bytes::from_static(b"key")),
    })];
    let mut plan = bench.turn(10_000, vec![(job, Outcome::Answers(answers, 0))]);
    let (job, _) = plan.actions.remove(0);
    let plan = bench.turn(10_000, vec![(job, Outcome::Answers(Vec::new(), 0))]);
    let [(_, Action::Write(writes))] = &plan.actions[..] else {
        panic!("{:?}", plan.actions);
    };
    assert_matches!(writes[..], [Mutation::Task(Task::Note { value: None, .. })]);
}

#[test]
fn beside_clients_a_move_or_a_rebuild_has_two_pages_in_flight() {
    for (has_clients, is_dead, pages) in [(false, true, 16), (true, false, 2), (true, true, 2)] {
        let mut bench = Bench::new(streaming::Streaming::default(), MemoryStore::default());
        let mut members: Vec<_> = bench.view.members.iter().cloned().collect();
        members[2].state = MemberState::Leaving;
        bench.view.members = members.into();
        bench.view = opened(&bench.view, &[0, 1, 3]);
        (0..5).for_each(|_| bench.view.table.halve());
        bench.has_clients = has_clients;
        let mut streamer = bench.shared.streamer.lock();
        streamer.rebuilds.handle_probe(NodeId(3), !is_dead);
        drop(streamer);
        let actions = bench.turn(0, Vec::new()).actions;
        let reads = actions
            .iter()
            .filter(|(_, one)| matches!(one, Action::Read));
        assert_eq!(reads.count(), pages);
    }
}
