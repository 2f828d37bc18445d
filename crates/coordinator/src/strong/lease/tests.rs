use super::acquire::{Acquisition, Step};
use super::queue::Access::{HeldLocally, Open, Yielding};
use super::queue::{Obstacle, Queue, WAITERS_MAX};
use super::release::{self, Release};
use super::renew::{self, Renewal};
use super::*;
use std::assert_matches;

fn version(number: u64) -> Ballot {
    Ballot {
        number,
        ..Ballot::default()
    }
}

fn lease(number: u64) -> Lease {
    Lease {
        version: version(number),
        until_ms: 1_000,
    }
}

fn outage(outcome: Outcome) -> Error {
    Error::new(ErrorKind::Unavailable, "no quorum").with_outcome(outcome)
}

fn acquisition() -> Acquisition {
    Acquisition::new(OpId::default(), 1_000)
}

fn releasing(lease: Lease) -> Release {
    let (release, step) = Release::start(OpId::default(), lease, 1_000, 100);
    assert_eq!(step, release::Step::Delete(lease.version));
    release
}

fn result(step: release::Step) -> std::result::Result<(), ErrorKind> {
    let release::Step::Done(result) = step else {
        panic!("{step:?}")
    };
    result.map_err(|error| error.kind())
}

#[test]
fn waiters_are_served_in_order_and_only_the_first_is_woken() {
    let mut queue = Queue::default();
    let [a, b, c, d] = ['a', 'b', 'c', 'd'].map(|name| queue.join(name).unwrap());
    assert!(queue.is_first(a) && !queue.is_first(b));
    assert_eq!(queue.grant(a), Some(&'b'));
    assert_eq!(queue.leave(c), None);
    assert_eq!(queue.leave(b), Some(&'d'));
    assert_eq!(queue.access(0), HeldLocally);
    assert_eq!(queue.leave(a), Some(&'d'));
    assert_eq!(queue.access(0), Open);
    queue.grant(d);
    queue.leave(a);
    assert!(!queue.is_idle(0), "a former holder removes no other");
    queue.leave(d);
    assert!(queue.is_idle(0));
}

#[test]
fn a_full_queue_refuses_a_waiter() {
    let mut queue = Queue::default();
    assert!((0..WAITERS_MAX).all(|_| queue.join(()).is_ok()));
    assert_eq!(queue.join(()).unwrap_err().kind(), ErrorKind::Overloaded);
}

#[test]
fn a_contended_release_yields_until_another_client_has_had_the_lock() {
    let mut queue = Queue::<()>::default();
    queue.handle_release(version(2), lease(1).was_contended(version(2)), 0);
    assert!(queue.is_idle(0));
    queue.handle_release(version(9), lease(3).was_contended(version(9)), 0);
    for (found, access) in [(3, Yielding), (9, Yielding), (10, Open)] {
        queue.handle_read(version(found));
        assert_eq!(queue.access(1), access);
    }
}

#[test]
fn unused_yields_double_up_to_a_limit_and_are_forgotten() {
    let mut queue = Queue::<()>::default();
    let mut now_ms = 0;
    for (length_ms, quiet_ms) in [(160, 0), (320, 0), (640, 0), (640, 2_000), (160, 0)] {
        queue.handle_release(version(1), true, now_ms);
        now_ms += length_ms;
        assert_eq!(
            [now_ms - 1, now_ms].map(|at| queue.access(at)),
            [Yielding, Open]
        );
        now_ms += quiet_ms;
        queue.handle_release(version(1), false, now_ms);
    }
    assert!(!queue.is_idle(now_ms) && queue.is_idle(now_ms + 2_000));
}

#[test]
fn a_queued_waiter_reports_only_a_recent_obstacle_and_as_not_applied() {
    let obstacle = Obstacle::new(&outage(Outcome::Unknown), 500);
    assert_eq!(obstacle.error_at(550), Some(outage(Outcome::NotApplied)));
    assert_eq!(obstacle.error_at(600), None);
}

#[test]
fn a_waiter_does_not_write_while_a_local_holder_has_the_lock() {
    let mut waiter = acquisition();
    assert_eq!(waiter.step(HeldLocally, 0), Step::Wait(POLL_MS));
    assert_eq!(waiter.step(Open, 1), Step::Write);
    assert_eq!(waiter.step(HeldLocally, 80), Step::Read);
    waiter.handle_read(Ok(Holder::None), 80);
    assert_eq!(waiter.step(HeldLocally, 80), Step::Write, "it was lost");
}

#[test]
fn a_yield_delays_a_waiter_only_until_its_deadline() {
    let mut waiter = acquisition();
    for (now_ms, step) in [(999, Step::Wait(1)), (1_000, Step::Write)] {
        assert_eq!(waiter.step(Yielding, now_ms), Step::Read);
        waiter.handle_read(Ok(Holder::None), now_ms);
        assert_eq!(waiter.step(Yielding, now_ms), step);
    }
}

#[test]
fn a_waiter_announces_itself_again_only_when_overtaken() {
    let mut waiter = acquisition();
    waiter.handle_write(Err(busy()), 0);
    for (now_ms, value, step) in [
        (10, "a-1", Step::Read),
        (20, "a-2", Step::Read),
        (300, "a-2", Step::Read),
        (400, "b-1", Step::Read),
        (500, "b-2", Step::Write),
    ] {
        waiter.handle_read(Ok(Holder::Another(value.into())), now_ms);
        assert_matches!(waiter.step(Open, now_ms), Step::Wait(1..=POLL_MS));
        assert_eq!(waiter.step(Open, now_ms), step);
    }
    waiter.handle_write(Err(busy()), 1_000);
    assert_eq!(waiter.step(Open, 1_000), Step::Done(Err(busy())));
    assert!(!waiter.may_hold());
}

#[test]
fn a_loop_of_single_attempts_writes_once_and_then_reads() {
    let mut queue = Queue::<()>::default();
    for (now_ms, step) in [
        (0, Step::Write),
        (40, Step::Read),
        (2_039, Step::Read),
        (4_039, Step::Write),
    ] {
        assert_eq!(queue.is_idle(now_ms), step == Step::Write);
        let mut attempt = Acquisition::new(OpId::default(), now_ms);
        attempt.take_over(&mut queue, now_ms);
        assert_eq!(attempt.step(Open, now_ms), step);
        if step == Step::Write {
            attempt.handle_write(Err(busy()), now_ms);
        } else {
            attempt.handle_read(Ok(Holder::Another("a-1".into())), now_ms);
        }
        assert_eq!(attempt.step(Open, now_ms), Step::Done(Err(busy())));
        attempt.hand_over(&mut queue, now_ms);
    }
    let mut attempt = Acquisition::new(OpId::default(), 5_000);
    attempt.take_over(&mut queue, 5_000);
    assert_eq!(attempt.step(Open, 5_000), Step::Read);
    attempt.handle_read(Ok(Holder::None), 5_001);
    assert_eq!(attempt.step(Open, 5_001), Step::Write, "it has become free");
}

#[test]
fn a_renewal_adopts_its_unconfirmed_write_only_within_the_lease() {
    let renewed = Lease {
        until_ms: 2_000,
        ..lease(2)
    };
    for (found, now_ms, is_kept) in [
        (Holder::This(renewed), 999, true),
        (Holder::This(renewed), 1_000, false),
        (Holder::None, 999, false),
    ] {
        let (mut renewal, _) = Renewal::start(claim::Claim::default(), lease(1), 0);
        let step = renewal.handle_write(Err(outage(Outcome::Unknown)), 400);
        assert_matches!(step, renew::Step::Wait(1..=POLL_MS));
        assert_eq!(renewal.handle_timer(), renew::Step::Write(version(1)));
        assert_eq!(renewal.handle_write(Err(busy()), 500), renew::Step::Read);
        let step = renewal.handle_read(Ok(found), now_ms);
        assert_eq!(step != renew::Step::Lost, is_kept);
        assert_eq!(renewal.lease() == renewed, is_kept);
    }
}

#[test]
fn a_write_of_unknown_outcome_is_adopted_or_needs_a_release() {
    let mut waiter = acquisition();
    waiter.handle_write(Err(outage(Outcome::NotApplied)), 0);
    assert!(!waiter.may_hold());
    waiter.handle_write(Err(outage(Outcome::Unknown)), 0);
    waiter.handle_write(Err(busy()), 0);
    assert!(waiter.may_hold(), "the conflict may be with its own claim");
    waiter.handle_read(Ok(Holder::This(lease(1))), 0);
    assert_eq!(waiter.step(Open, 0), Step::Done(Ok(lease(1))));
}

#[test]
fn an_expired_grant_is_not_returned() {
    let mut waiter = acquisition();
    waiter.handle_write(Ok(lease(1)), 1_000);
    assert_matches!(waiter.step(Open, 1_000), Step::Done(Err(_)));
}

#[test]
fn a_release_deletes_an_unconfirmed_write_but_no_other_holder() {
    let mut release = releasing(Lease::default());
    assert_eq!(release.handle_delete(Err(busy())), release::Step::Read);
    let step = release.handle_read(Ok(Holder::This(lease(7))), 100);
    assert_eq!(step, release::Step::Delete(version(7)));
    let step = release.handle_read(Ok(Holder::Another("b-1".into())), 100);
    assert_eq!(result(step), Err(ErrorKind::Conflict));
}

#[test]
fn a_missing_claim_counts_as_released_only_after_a_possible_delete_within_the_lease() {
    for (outcome, now_ms, expected) in [
        (Outcome::Unknown, 999, Ok(())),
        (Outcome::Unknown, 1_000, Err(ErrorKind::Conflict)),
        (Outcome::NotApplied, 999, Err(ErrorKind::Conflict)),
    ] {
        let mut release = releasing(lease(1));
        release.handle_delete(Err(outage(outcome)));
        assert_eq!(
            result(release.handle_read(Ok(Holder::None), now_ms)),
            expected
        );
    }
}

#[test]
fn a_release_backs_off_until_the_claim_expires_or_the_client_closes() {
    let mut release = releasing(lease(1));
    release.handle_delete(Err(outage(Outcome::Unknown)));
    let [.., last] = [(); 10].map(|()| release.handle_delete(Err(outage(Outcome::NotApplied))));
    let release::Step::Backoff(error, 250..=500) = &last else {
        panic!("{last:?}")
    };
    assert_eq!(error.outcome(), Some(Outcome::Unknown));
    assert_eq!(
        release.retry(false, 1_099),
        release::Step::Delete(version(1))
    );
    assert_eq!(result(release.retry(true, 200)), Err(ErrorKind::Closed));
    assert_eq!(
        result(release.retry(false, 1_100)),
        Err(ErrorKind::Conflict)
    );
}
