use super::client::{ClientTime, Confidence};
use super::node::{CATCH_UP_RATE, NodeClock, STEADY_MS};
use super::*;
use crate::ids::NodeId;

const START_MS: u64 = 1_700_000_000_000;
const DAY: i64 = 86_400_000;

/// The clocks of a machine that is `skew_ms` ahead.
fn at(mono_ms: u64, skew_ms: i64) -> Now {
    let wall_ms = (START_MS + mono_ms).saturating_add_signed(skew_ms);
    Now::new(mono_ms, wall_ms)
}

fn sample(now: Now, skew_ms: i64) -> Sample {
    Sample {
        time_ms: at(now.mono_ms, skew_ms).wall_ms,
        took_ms: 0,
    }
}

fn error_ms(time_ms: u64, now: Now) -> i64 {
    difference(time_ms, START_MS + now.mono_ms)
}

/// The client's error and confidence after replies of nodes with these skews.
fn hear(time: &mut ClientTime, now: Now, skews: &[i64]) -> (i64, Confidence) {
    for (node, skew_ms) in (0..).zip(skews) {
        time.handle_sample(NodeId(node), sample(now, *skew_ms), now);
    }
    (error_ms(time.now_ms(now), now), time.confidence(now))
}

/// A round of a node with two peers. Returns the errors of cluster time and safe time.
fn round(clock: &mut NodeClock, now: Now, skews: &[i64]) -> (i64, Option<i64>) {
    for (node, skew_ms) in (0..).zip(skews) {
        clock.handle_sample(NodeId(node), sample(now, *skew_ms), None, now);
    }
    clock.evaluate(2, now);
    let safe_ms = Some(clock.time().safe_ms(now)).filter(|ms| *ms > 0);
    let safe_ms = safe_ms.map(|ms| error_ms(ms, now));
    (error_ms(clock.time().now_ms(now), now), safe_ms)
}

fn running() -> NodeClock {
    let mut clock = NodeClock::new(None, at(0, 0));
    assert_eq!(round(&mut clock, at(0, 0), &[0, 0]), (0, Some(0)));
    clock
}

#[test]
fn one_clock_does_not_move_the_median() {
    for (offsets, expected) in [
        (&[9_000][..], None),
        (&[9_000, 3], Some(3)),
        (&[-9_000, 3], Some(0)),
        (&[9_000, -9_000], Some(0)),
        (&[-9_000, -9_001], Some(-9_000)),
        (&[9_000, -4, 3], Some(3)),
        (&[9_000, 9_001, 3], Some(9_000)),
    ] {
        assert_eq!(median(&mut offsets.to_vec()), expected, "{offsets:?}");
    }
}

#[test]
fn a_slow_reply_explains_a_difference_up_to_its_length() {
    let took_ms = 300;
    for (time_ms, expected) in [(1_000, 0), (700, 0), (600, -100), (1_100, 100)] {
        assert_eq!(Sample { time_ms, took_ms }.ahead_of(1_000), expected);
    }
}

#[test]
fn a_client_leaves_its_own_time_only_when_two_nodes_agree() {
    use Confidence::{Confirmed, Unchecked};
    for (own, nodes, expected) in [
        (0, &[0][..], (0, Confirmed)),
        (0, &[-DAY], (0, Unchecked)),
        (0, &[-DAY, 0], (0, Confirmed)),
        (0, &[DAY, 2 * DAY], (0, Unchecked)),
        (0, &[DAY, 2 * DAY, 3 * DAY], (0, Unchecked)),
        (200, &[0], (200, Unchecked)),
        (200, &[0, 0], (0, Confirmed)),
        (DAY, &[0, -DAY], (DAY, Unchecked)),
        (DAY, &[0, -DAY, 0], (0, Confirmed)),
    ] {
        let found = hear(&mut ClientTime::default(), at(0, own), nodes);
        assert_eq!(found, expected, "{own} {nodes:?}");
    }
}

#[test]
fn the_time_of_the_first_view_is_followed_only_in_a_cluster_of_one_node() {
    for (members, skew_ms, expected) in [
        (1, DAY, (DAY, Confidence::Confirmed)),
        (3, DAY, (0, Confidence::Unchecked)),
        (3, 0, (0, Confidence::Confirmed)),
        (3, -5, (0, Confidence::Confirmed)),
    ] {
        let mut time = ClientTime::default();
        let now = at(0, 0);
        time.handle_members(members, |_| true);
        time.handle_first(sample(now, skew_ms), now);
        assert_eq!(hear(&mut time, now, &[]), expected);
        assert_eq!(hear(&mut time, now, &[skew_ms]), expected);
    }
}

#[test]
fn a_client_follows_the_only_node_that_answers_until_another_does() {
    let mut time = ClientTime::default();
    let now = at(0, 0);
    time.stop_waiting(now);
    assert_eq!(hear(&mut time, now, &[DAY]), (DAY, Confidence::OneNode));
    assert_eq!(hear(&mut time, now, &[DAY, 0]), (0, Confidence::Confirmed));
}

#[test]
fn a_step_of_a_clients_clock_does_not_move_its_time() {
    let mut time = ClientTime::default();
    hear(&mut time, at(0, DAY), &[0, 0]);
    assert_eq!(hear(&mut time, at(5, 0), &[]), (0, Confidence::Unchecked));
    assert_eq!(hear(&mut time, at(6, 0), &[0]), (0, Confidence::Confirmed));
}

#[test]
fn a_reply_from_before_a_suspension_confirms_nothing() {
    let mut time = ClientTime::default();
    hear(&mut time, at(0, 0), &[0, 0]);
    let old = Sample {
        time_ms: START_MS + 4,
        took_ms: 2,
    };
    time.handle_sample(NodeId(0), old, at(5, DAY));
    assert_eq!(time.confidence(at(5, DAY)), Confidence::Unchecked);
    let awake = hear(&mut time, at(6, DAY), &[DAY, DAY]);
    assert_eq!(awake, (DAY, Confidence::Confirmed));
}

#[test]
fn an_idle_client_asks_again_only_if_it_overrules_its_own_clock() {
    for (skew_ms, expected) in [(0, Confidence::Confirmed), (DAY, Confidence::Unchecked)] {
        let mut time = ClientTime::default();
        hear(&mut time, at(0, 0), &[skew_ms; 100]);
        assert_eq!(time.confidence(at(60_000, 0)), expected);
    }
}

#[test]
fn no_reported_time_causes_an_overflow() {
    let mut time = ClientTime::default();
    let mut clock = running();
    let now = at(1, 0);
    for time_ms in [0, 1 << 63, u64::MAX, 0] {
        let took_ms = 1;
        for node in [0, 1].map(NodeId) {
            time.handle_sample(node, Sample { time_ms, took_ms }, now);
            clock.handle_sample(node, Sample { time_ms, took_ms }, None, now);
        }
        clock.evaluate(2, now);
        assert_eq!(time.now_ms(now), clock.time().now_ms(now));
    }
    assert_eq!(round(&mut clock, now, &[0, 0]), (0, Some(0)));
}

#[test]
fn a_node_that_starts_alone_takes_no_safe_time_from_its_clock() {
    let mut clock = NodeClock::new(None, at(0, DAY));
    assert_eq!(round(&mut clock, at(0, DAY), &[]), (DAY, None));
    let mut clock = NodeClock::new(Some(START_MS), at(0, DAY));
    assert_eq!(round(&mut clock, at(0, DAY), &[]), (DAY, Some(0)));
    assert_eq!(
        round(&mut clock, at(STEADY_MS * 9, DAY), &[0]),
        (DAY, Some(0))
    );
    assert!(!clock.trust(at(STEADY_MS * 9, DAY)));
}

#[test]
fn a_skewed_node_reports_its_peers_time() {
    let mut clock = running();
    assert_eq!(clock.time().now_ms(at(1, DAY)), START_MS + 1);
    assert_eq!(round(&mut clock, at(2, DAY), &[]), (0, Some(0)));
    assert_eq!(round(&mut clock, at(3, DAY), &[0, 0]), (0, Some(0)));
    assert!(clock.time().is_skewed());
}

#[test]
fn a_minority_that_is_cut_off_does_not_confirm_itself() {
    let mut clock = running();
    let now = at(1, DAY);
    clock.handle_sample(NodeId(0), sample(now, DAY), None, now);
    clock.evaluate(4, now);
    assert_eq!(clock.time().now_ms(now), START_MS + 1);
}

#[test]
fn safe_time_waits_after_a_jump_of_all_clocks_and_then_catches_up() {
    let mut clock = running();
    let gain_ms = 1_000 * CATCH_UP_RATE as i64;
    for (mono_ms, safe_ms) in [
        (0, 0),
        (STEADY_MS, 0),
        (STEADY_MS + 1_000, gain_ms),
        (DAY as u64, DAY),
    ] {
        let found = round(&mut clock, at(mono_ms, DAY), &[DAY, DAY]);
        assert_eq!(found, (DAY, Some(safe_ms)), "{mono_ms}");
    }
}

#[test]
fn safe_time_resumes_at_once_after_all_clocks_were_behind() {
    let mut clock = running();
    let behind = round(&mut clock, at(1, -DAY), &[-DAY, -DAY]);
    assert_eq!(behind, (-DAY, Some(-DAY)));
    assert_eq!(round(&mut clock, at(2, 0), &[0, 0]), (0, Some(0)));
}

#[test]
fn downtime_advances_safe_time_only_if_a_peer_or_operator_confirms() {
    let now = at(0, 0);
    let mut clock = NodeClock::new(Some(START_MS - DAY as u64), now);
    assert_eq!(round(&mut clock, now, &[0, 0]), (0, Some(-DAY)));
    let mut trusted = clock.clone();
    assert!(trusted.trust(now));
    assert_eq!(round(&mut trusted, now, &[]), (0, Some(0)));
    clock.handle_sample(NodeId(0), sample(now, 0), Some(START_MS - 7), now);
    assert_eq!(round(&mut clock, now, &[]), (0, Some(-7)));
}

#[test]
fn restarted_minority_resumes_from_stored_safe_time_despite_skew() {
    let mut clock = NodeClock::new(Some(START_MS - 7), at(0, DAY));
    for mono_ms in [0, 60_000, 3_600_000] {
        let now = at(mono_ms, DAY);
        for peer in [1, 2].map(NodeId) {
            clock.handle_sample(peer, sample(now, DAY), Some(now.wall_ms), now);
        }
        clock.evaluate(6, now);
        assert!(!clock.time().was_confirmed() && !clock.trust(now));
        assert_eq!(clock.time().safe_ms(now), START_MS - 7 + mono_ms);
    }
}

#[test]
fn a_cluster_of_one_node_has_a_safe_time() {
    let mut clock = NodeClock::new(None, at(0, 0));
    clock.evaluate(0, at(0, 0));
    clock.evaluate(0, at(9, DAY));
    assert_eq!(clock.time().safe_ms(at(9, DAY)), START_MS + 9);
}
