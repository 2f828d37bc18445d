use super::*;
use crate::client::{Core, Home};
use crate::testing::{TIMEOUT_MS, begin, core_of, joint_view, regional_view, view};
use annulet_protocol::ids::Incarnation;
use std::sync::Arc;

/// Nodes 1 to 3 are the replicas of the one key.
struct Rig {
    breaker: Breaker,
    view: View,
    now_ms: u64,
}

impl Rig {
    fn asking(nodes: &[u64]) -> Self {
        let mut breaker = Breaker::new(TIMEOUT_MS);
        for (index, id) in nodes.iter().enumerate() {
            assert_eq!(breaker.handle_request(node(*id), 0), index == 0);
        }
        // Another node responds meanwhile.
        breaker.handle_response(node(0));
        Self {
            breaker,
            view: View::clone(&view(1)),
            now_ms: 0,
        }
    }

    fn without(nodes: &[u64]) -> Self {
        let mut rig = Self::asking(nodes);
        rig.pass(TIMEOUT_MS, usize::MAX);
        rig
    }

    fn pass(&mut self, ms: u64, most: usize) -> Vec<Probe> {
        let end_ms = self.now_ms + ms;
        let mut probes = Vec::new();
        while self.now_ms < end_ms {
            self.now_ms = end_ms.min(self.now_ms + self.breaker.tick_ms());
            let due = self.breaker.handle_tick(&self.view, most, self.now_ms);
            probes.extend(due.unwrap_or_default());
        }
        probes
    }

    fn admits(&mut self, access: Access, level: Level) -> bool {
        let mut core = core_of(Arc::new(self.view.clone()));
        let ctx = begin(&mut core, Side::Read, level);
        self.breaker.check(&ctx, access, self.now_ms).is_ok()
    }
}

fn node(id: u64) -> Endpoint {
    Endpoint::Node(NodeId(id))
}

#[test]
fn only_levels_that_cannot_be_met_are_rejected() {
    for (down, expected) in [
        (&[4][..], [true, true, true]),
        (&[1, 4], [false, true, true]),
        (&[1, 2], [false, false, true]),
        (&[1, 2, 3], [false, false, false]),
    ] {
        let mut rig = Rig::without(down);
        let levels = [Level::All, Level::Quorum, Level::One];
        assert_eq!(
            levels.map(|level| rig.admits(Access::Write, level)),
            expected
        );
    }
    let mut rig = Rig::without(&[1]);
    let level = Level::Explicit { read: 1, write: 3 };
    assert!(rig.admits(Access::Read, level) && !rig.admits(Access::Write, level));
}

#[test]
fn a_strong_bucket_needs_a_majority_except_for_stale_reads() {
    for (down, expected) in [(&[1][..], [true; 3]), (&[1, 2], [false, false, true])] {
        let mut rig = Rig::without(down);
        rig.view.buckets[0].mode = Mode::Strong;
        let accesses = [Access::Write, Access::Read, Access::StaleRead];
        assert_eq!(
            accesses.map(|access| rig.admits(access, Level::All)),
            expected
        );
    }
}

#[test]
fn a_moving_partition_needs_both_replica_sets() {
    let mut rig = Rig::without(&[1, 4]);
    rig.view = View::clone(&joint_view());
    assert!(!rig.admits(Access::Write, Level::Quorum));
}

#[test]
fn it_opens_within_one_timeout_and_closes_with_one_response() {
    let mut rig = Rig::asking(&[1]);
    rig.pass(TIMEOUT_MS * 7 / 10, 1);
    assert!(rig.admits(Access::Read, Level::All));
    rig.pass(TIMEOUT_MS * 2 / 10, 1);
    assert!(!rig.admits(Access::Read, Level::All) && rig.breaker.is_open());
    let probes = rig.pass(2 * PROBE_MS, 1);
    assert!(
        matches!(probes[..], [a, b] if a.may_reuse != b.may_reuse),
        "{probes:?}"
    );
    assert!(rig.breaker.handle_response(node(1)));
    assert!(rig.admits(Access::Read, Level::All) && !rig.breaker.is_open());
    assert_eq!(rig.breaker.handle_tick(&rig.view, 1, rig.now_ms), None);
    assert!(rig.breaker.handle_request(node(1), rig.now_ms));
}

#[test]
fn a_node_that_answers_only_probes_is_never_down() {
    let mut rig = Rig::asking(&[]);
    for _ in 0..100 {
        rig.breaker.handle_request(node(1), rig.now_ms);
        for probe in rig.pass(100, 1) {
            assert!(!rig.breaker.handle_response(probe.endpoint));
        }
        assert!(rig.admits(Access::Read, Level::All));
    }
}

#[test]
fn scarce_probes_are_shared_and_no_node_is_down_without_them() {
    let mut rig = Rig::asking(&[1, 2, 3, 4]);
    rig.pass(5 * TIMEOUT_MS, 0);
    for id in [1, 2, 3, 4, 1] {
        rig.pass(PROBE_MS, 0);
        assert_eq!(rig.pass(1, 1)[0].endpoint, node(id));
    }
    assert!(rig.admits(Access::Read, Level::All));
}

#[test]
fn total_silence_makes_every_member_a_suspect() {
    let mut rig = Rig::without(&[1]);
    rig.pass(2 * TIMEOUT_MS, 4);
    assert!(rig.admits(Access::Read, Level::Quorum));
    rig.breaker.handle_request(node(2), rig.now_ms);
    rig.pass(2 * TIMEOUT_MS, 4);
    assert!(rig.breaker.check_cluster(&rig.view, rig.now_ms).is_err());
}

#[test]
fn a_thawed_process_starts_with_a_closed_breaker() {
    let mut rig = Rig::without(&[1]);
    rig.now_ms += 60_000;
    for (ms, expected) in [(0, true), (100, true), (TIMEOUT_MS, false)] {
        rig.pass(ms, 1);
        assert_eq!(rig.admits(Access::Read, Level::All), expected);
    }
}

#[test]
fn the_seeds_count_only_until_there_is_a_view() {
    let mut rig = Rig::asking(&[]);
    rig.view.members = Default::default();
    rig.breaker.handle_request(Endpoint::Seeds, 0);
    assert_eq!(rig.breaker.check_cluster(&rig.view, 0), Ok(()));
    rig.pass(TIMEOUT_MS, 1);
    assert!(rig.breaker.check_cluster(&rig.view, rig.now_ms).is_err());
    assert_eq!(rig.breaker.check_cluster(&view(1), rig.now_ms), Ok(()));
    // A node that is not a member is forgotten too.
    rig.breaker.handle_request(node(9), rig.now_ms);
    assert_eq!(rig.breaker.handle_tick(&view(1), 1, rig.now_ms), None);
    assert!(!rig.breaker.is_open());
}

#[test]
fn a_local_call_fails_over_only_from_a_region_without_a_majority_and_then_stays_there() {
    let south = Some(1);
    let north = Some(0);
    for (down, homes, level, expected) in [
        (&[1, 2][..], &[][..], Level::LocalQuorum, south),
        (&[1], &[], Level::LocalQuorum, north),
        (&[1, 2, 4, 5], &[], Level::LocalQuorum, north),
        (&[1, 2], &["north"], Level::LocalQuorum, north),
        (&[1, 2], &[], Level::Quorum, north),
    ] {
        let mut rig = Rig::asking(down);
        rig.view = regional_view(homes);
        rig.pass(TIMEOUT_MS, usize::MAX);
        let home = Home {
            region: "north".into(),
            ..Home::default()
        };
        let view = Arc::new(rig.view.clone());
        let mut core = Core::new(Incarnation([7; 16]), Arc::clone(&view), home);
        let mut ctx = begin(&mut core, Side::Write, level);
        assert_eq!(
            rig.breaker.fail_over(&mut ctx, rig.now_ms),
            expected == south
        );
        assert!(ctx.move_to(&view, core.home()));
        assert_eq!(ctx.home, expected, "{down:?}");
    }
}
