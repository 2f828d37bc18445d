//! Runs [`Watches`] against a model of nodes with change logs, in simulated time.

mod order;

use super::*;
use crate::read::ReadDone;
use crate::testing::{BUCKET, joint_view, record, regional_view, view, wide_view};
use annulet_protocol::watch::{Cursor, KEYS_MAX};
use proptest::prelude::*;

const TICK_MS: u64 = 10;

/// A read sees the state at its start, and a reply takes one tick.
struct World {
    watches: Watches,
    now_ms: u64,
    versions: BTreeMap<Bytes, u64>,
    expires_at_ms: Option<u64>,
    value_bytes: usize,
    error: Option<ErrorKind>,
    /// The id and the changes of each node's log.
    logs: [(u64, Vec<KeyId>); 7],
    /// The nodes that fail polls.
    failing: BTreeSet<u64>,
    /// They do so because they have too many watchers.
    are_full: bool,
    polls: Vec<(PollId, ChangePoll, u64)>,
    replies: Vec<(PollId, Option<Notices>)>,
    results: Vec<(Bytes, u64, Result<Observed>)>,
    reads: Vec<(u64, Reread)>,
    /// The events of each watch, with the version that was read.
    events: BTreeMap<u64, Vec<(u64, Yield)>>,
}

fn key(number: u64) -> Bytes {
    format!("k{number}").into()
}

impl World {
    /// Watch `n` is on key `n`, and has become idle.
    fn new(keys: u64, seed: u64) -> Self {
        let mut world = Self {
            watches: Watches::new("b", view(1), seed),
            now_ms: 1_000,
            versions: BTreeMap::new(),
            expires_at_ms: None,
            value_bytes: 0,
            error: None,
            logs: Default::default(),
            failing: BTreeSet::new(),
            are_full: false,
            polls: Vec::new(),
            replies: Vec::new(),
            results: Vec::new(),
            reads: Vec::new(),
            events: BTreeMap::new(),
        };
        world.watches.handle_view(view(1), FEEDS_MAX, 0);
        (0..keys).for_each(|n| world.watches.add(n, &key(n), 0));
        world.pass(4_000);
        world.reads.clear();
        world
    }

    fn version(&self, key: &Bytes) -> u64 {
        self.versions.get(key).copied().unwrap_or(1)
    }

    /// Writes to all replicas but one.
    fn write(&mut self, number: u64, skipped: u64) {
        let key = key(number);
        let view = &self.watches.view;
        let key_id = view.key_id(BUCKET, &key);
        let replicas = ReplicaSet::of(view, &view.buckets[0], view.hash(BUCKET, &key));
        for node in replicas.all().filter(|node| node.0 != skipped) {
            self.logs[node.0 as usize].1.push(key_id);
        }
        self.versions.insert(key.clone(), self.version(&key) + 1);
    }

    fn seen(&self, id: u64) -> Vec<u64> {
        self.events[&id]
            .iter()
            .map(|(version, _)| *version)
            .collect()
    }

    fn pass(&mut self, ms: u64) {
        for _ in 0..ms / TICK_MS {
            self.now_ms += TICK_MS;
            let now_ms = self.now_ms;
            for (id, reply) in self.replies.drain(..) {
                match reply {
                    None if self.are_full => self.watches.handle_refusal(id, now_ms),
                    reply => self.watches.handle_poll(id, reply.as_ref(), now_ms),
                }
            }
            for (key, version, result) in self.results.drain(..) {
                for (id, event) in self.watches.handle_read(&key, &result, now_ms) {
                    self.events.entry(id).or_default().push((version, event));
                }
            }
            self.watches.take_gap(now_ms);
            self.answer_polls();
            self.watches
                .start_reads(now_ms)
                .into_iter()
                .for_each(|read| self.read(read));
            for (id, poll) in self.watches.start_polls(now_ms) {
                assert!(poll.keys.len() <= KEYS_MAX);
                let end_ms = now_ms + u64::from(poll.wait_ms);
                self.polls.push((id, poll, end_ms));
            }
            self.polls.retain(|(id, ..)| self.watches.awaits(*id));
            assert!(self.polls.len() <= self.watches.feeds_max && self.results.len() <= READS_MAX);
            assert!(
                self.watches
                    .next_wake_ms()
                    .is_none_or(|at_ms| at_ms > now_ms)
            );
        }
    }

    fn read(&mut self, read: Reread) {
        let version = self.version(&read.key);
        let observed = Observed {
            bucket: BUCKET,
            state: lww(version, self.expires_at_ms, self.now_ms),
            value_bytes: if read.head_only { 0 } else { self.value_bytes },
            judged_ms: self.now_ms,
        };
        let result = self
            .error
            .map_or(Ok(observed), |kind| Err(Error::new(kind, "")));
        self.results.push((read.key.clone(), version, result));
        self.reads.push((self.now_ms, read));
    }

    fn answer_polls(&mut self) {
        self.polls.retain(|(id, poll, end_ms)| {
            let (log, changes) = &self.logs[id.node.0 as usize];
            let from = poll.cursor.filter(|cursor| cursor.log == *log);
            let since = from.map_or(&[][..], |cursor| &changes[cursor.next as usize..]);
            let partial = poll.all && since.len() > KEYS_MAX;
            let is_wanted = |key: &KeyId| (poll.all && !partial) || poll.keys.contains(key);
            let notices = Notices {
                node: id.node,
                epoch: 1,
                cursor: Cursor {
                    log: *log,
                    next: changes.len() as u64,
                },
                keys: since.iter().copied().filter(is_wanted).collect(),
                partial,
                reset: from.is_none(),
            };
            let fails = self.failing.contains(&id.node.0);
            let has_news = notices.reset || partial || !notices.keys.is_empty();
            let ends = fails || has_news || *end_ms <= self.now_ms;
            self.replies
                .extend(ends.then_some((*id, (!fails).then_some(notices))));
            !ends
        });
    }
}

fn lww(version: u64, expires_at_ms: Option<u64>, now_ms: u64) -> State {
    let head = record(version, expires_at_ms).head;
    State::of_lww(&ReadDone {
        length: None,
        head: Some(head),
        value: None,
        live: head.is_live(now_ms),
    })
}

#[test]
fn idle_keys_are_read_rarely_and_together_while_a_majority_sends_notices() {
    let check = |failing: &[u64], reads_each: std::ops::RangeInclusive<usize>| {
        let mut world = World::new(50, 0);
        world.failing.extend(failing);
        world.pass(INTERVAL_MS);
        world.reads.clear();
        world.pass(COVERED_INTERVAL_MS);
        assert!(
            reads_each.contains(&(world.reads.len() / 50)),
            "{}",
            world.reads.len()
        );
        assert!(
            world
                .reads
                .iter()
                .all(|(at_ms, _)| at_ms % INTERVAL_MS == 0)
        );
        assert_eq!(world.seen(0), [1]);
    };
    check(&[], 1..=1);
    check(&[1], 1..=1);
    check(&[1, 2], 29..=30);
}

#[test]
fn a_refused_client_reads_less_and_less_often_until_it_is_admitted() {
    let mut world = World::new(1, 0);
    world.failing = [1, 2, 3].into();
    world.are_full = true;
    world.pass(4 * COVERED_INTERVAL_MS);
    assert!((6..=10).contains(&world.reads.len()), "{:?}", world.reads);
    world.write(0, 0);
    world.pass(COVERED_INTERVAL_MS);
    assert_eq!(world.seen(0), [1, 2]);
    world.failing.clear();
    world.pass(COVERED_INTERVAL_MS);
    world.write(0, 0);
    world.pass(10 * TICK_MS);
    assert_eq!(world.seen(0), [1, 2, 3]);
}

/// The nodes that get the first polls.
fn polled(watches: &mut Watches, feeds_max: usize) -> Vec<u64> {
    watches.handle_view(Arc::clone(&watches.view), feeds_max, 0);
    watches.start_reads(0);
    let polls = watches.start_polls(0).into_iter();
    polls.map(|(id, _)| id.node.0).collect()
}

#[test]
fn a_local_watch_polls_only_the_region_that_it_reads() {
    for (homes, expected) in [(&[][..], [4, 5, 6]), (&["north"], [1, 2, 3])] {
        let home = Home {
            region: "south".into(),
            ..Home::default()
        };
        let mut watches = Watches::new("b", Arc::new(regional_view(homes)), 0).local_to(home);
        watches.add(0, &key(0), 0);
        assert_eq!(polled(&mut watches, FEEDS_MAX), expected);
    }
}

#[test]
fn a_near_cache_gets_notices_if_the_nodes_of_its_bucket_are_few_enough() {
    for (homes, expected) in [(&["south"][..], &[4, 5, 6][..]), (&[], &[])] {
        let mut watches = Watches::new("b", Arc::new(regional_view(homes)), 0);
        watches.want_all(true);
        assert_eq!(polled(&mut watches, 3), expected);
    }
}

#[test]
fn a_notice_is_read_at_once_from_its_sender_and_once_more_later() {
    let mut world = World::new(2, 0);
    world.logs[3].1.push(view(1).key_id(BUCKET, &key(0)));
    world.pass(3 * TICK_MS);
    assert_eq!(
        (world.reads.len(), world.reads[0].1.notifier),
        (1, Some(NodeId(3)))
    );
    world.versions.insert(key(0), 2);
    world.pass(INTERVAL_MS);
    assert_eq!(world.seen(0), [1, 2]);
}

#[test]
fn the_reads_of_a_hot_key_are_rate_limited() {
    for (mode, gap_ms) in [(Mode::Lww, READ_GAP_MS), (Mode::Strong, STRONG_READ_GAP_MS)] {
        let mut world = World::new(1, 0);
        world.watches.bucket.as_mut().unwrap().mode = mode;
        for tick in 0..2_000 / TICK_MS {
            world.write(0, tick % 4);
            world.pass(TICK_MS);
        }
        let reads = world.reads.len() as u64;
        let rate = 2_000 / gap_ms;
        assert!(
            (rate / 2..=rate + READ_BURST + 1).contains(&reads),
            "{reads}"
        );
    }
}

#[test]
fn a_large_value_is_read_only_if_its_header_changes_and_expiry_needs_no_notice() {
    let mut world = World::new(1, 0);
    (world.value_bytes, world.expires_at_ms) = (1 << 20, Some(world.now_ms + 5_500));
    for _ in 0..2 {
        world.write(0, 0);
        world.pass(2_700);
    }
    assert_eq!(world.seen(0), [1, 2, 3]);
    assert_eq!(
        world
            .reads
            .iter()
            .filter(|(_, read)| !read.head_only)
            .count(),
        2
    );
    world.pass(200);
    assert_eq!(world.seen(0), [1, 2, 3, 3]);
}

#[test]
fn an_outage_is_reported_once_and_the_state_follows_it() {
    let mut world = World::new(1, 0);
    world.failing.extend([1, 2]);
    for error in [Some(ErrorKind::Timeout), None] {
        world.error = error;
        world.pass(5_000);
    }
    let outage = Yield::Unavailable(Error::new(ErrorKind::Timeout, ""));
    assert_eq!(
        world.events[&0],
        [(1, Yield::State), (1, outage), (1, Yield::State)]
    );
}

#[test]
fn more_keys_than_a_poll_can_list_still_get_notices() {
    let keys = KEYS_MAX as u64 + 1;
    let mut world = World::new(keys, 0);
    world.write(7, 0);
    world.pass(3 * TICK_MS);
    assert_eq!((world.seen(7), world.reads.len()), (vec![1, 2], 1));
    (0..keys).for_each(|n| world.write(n, 0));
    world.pass(2 * INTERVAL_MS);
    assert!((0..keys).all(|n| world.seen(n).last() == Some(&world.version(&key(n)))));
}

#[test]
fn a_near_cache_polls_every_node_only_within_the_limit() {
    for (limit, polls) in [(4, 4), (3, 0)] {
        let mut world = World::new(0, 0);
        world.watches.want_all(true);
        world.watches.handle_view(view(1), limit, 0);
        world.pass(INTERVAL_MS);
        assert_eq!(
            world.polls.iter().filter(|(_, poll, _)| poll.all).count(),
            polls
        );
    }
    assert_eq!(
        [feeds_max(1, 512), feeds_max(32, 9_999), feeds_max(1, 8)],
        [64, 8, 4]
    );
}

proptest! {
    /// The last wait is far shorter than the period of covered keys, so a lost notice fails it.
    #[test]
    fn every_watch_soon_has_the_last_write(
        seed: u64,
        steps in prop::collection::vec((0..12, 0..6u64, 1..5u64, 0..3u64), 0..60),
    ) {
        let mut world = World::new(2, seed);
        let mut open = vec![(0, key(0), 1), (1, key(1), 1)];
        for (id, (step, number, node, ticks)) in (2..).zip(steps) {
            match step {
                0 | 1 => {
                    world.watches.add(id, &key(number), world.now_ms);
                    open.push((id, key(number), world.version(&key(number))));
                }
                2 if !open.is_empty() => {
                    let (id, key, _) = open.remove(number as usize % open.len());
                    world.watches.remove(id, &key);
                }
                3 => world.logs[node as usize] = (id, Vec::new()),
                4 => world.failing = &world.failing ^ &BTreeSet::from([node]),
                5 => {
                    let views = [view(1), joint_view(), view(2), wide_view()];
                    let view = Arc::clone(&views[node as usize - 1]);
                    world.watches.handle_view(view, 2 + number as usize, world.now_ms);
                }
                6 => world.watches.want_all(number < 3),
                7 => world.pass(2 * INTERVAL_MS),
                _ => world.write(number, node),
            }
            world.pass(ticks * TICK_MS);
        }
        world.pass(INTERVAL_MS + 200);
        for (id, key, at_start) in open {
            let seen = world.seen(id);
            prop_assert!(seen[0] >= at_start && seen.is_sorted_by(|a, b| a < b));
            prop_assert_eq!(seen.last().copied(), Some(world.version(&key)));
            world.watches.remove(id, &key);
        }
        world.watches.want_all(false);
        world.pass(TICK_MS);
        prop_assert!(world.watches.keys.is_empty() && world.polls.is_empty());
        prop_assert_eq!(world.watches.next_wake_ms(), None);
    }
}
