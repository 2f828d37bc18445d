//! Throttle tests on a model of a machine, with clients that send requests at regular intervals.

use super::*;
use std::collections::VecDeque;

const PAGE: usize = 256 << 10;
const STEP_US: u64 = 1_000;
/// The bytes of pages of so many steps make requests slow.
const LASTING: usize = 100;

/// Moves pages at `most` bytes a second, where requests take longer the more pages move.
struct Machine {
    throttle: Throttle,
    now_us: u64,
    most: f64,
    /// Time between two requests.
    every_us: u64,
    /// What a request takes, by the rate of pages.
    took_us: fn(f64) -> f64,
    /// When requests that are under way began, and when they will end.
    under_way: Vec<(u64, u64)>,
    /// Bytes of the pages of each of the last steps.
    moved: VecDeque<f64>,
    total: f64,
    priority: Priority,
}

impl Machine {
    fn new(every_us: u64, took_us: fn(f64) -> f64) -> Self {
        Self {
            throttle: Throttle::new(BYTES_PER_SECOND_MIN, REBUILD_BYTES_PER_SECOND_MIN),
            now_us: 1_000_000,
            most: 400e6,
            every_us,
            took_us,
            under_way: Vec::new(),
            moved: std::iter::repeat_n(0.0, LASTING).collect(),
            total: 0.0,
            priority: Priority::Normal,
        }
    }

    /// What moved in a second, of late.
    fn rate(&self) -> f64 {
        self.moved.iter().sum::<f64>() * 1e6 / (LASTING as f64 * STEP_US as f64)
    }

    fn requests(&mut self) {
        let took_us = (self.took_us)(self.rate()) as u64;
        let mut at_us = self.now_us.next_multiple_of(self.every_us);
        while at_us < self.now_us + STEP_US {
            self.under_way.push((at_us, at_us + took_us));
            at_us += self.every_us;
        }
        let (throttle, now_us) = (&mut self.throttle, self.now_us);
        self.under_way.retain(|(began_us, ends_us)| {
            if *ends_us <= now_us {
                throttle.observe(Kind::Write, ends_us - began_us, now_us);
            }
            *ends_us > now_us
        });
    }

    /// Bytes a second over so many seconds.
    fn run(&mut self, seconds: u64) -> f64 {
        let before = self.total;
        for _ in 0..seconds * 1_000_000 / STEP_US {
            self.requests();
            let waiting = !self.under_way.is_empty();
            let mut moved = 0.0;
            while self.rate() + moved * 10.0 < self.most
                && self
                    .throttle
                    .turn(PAGE, self.priority, waiting, self.now_us)
                    == Permit::Go
            {
                self.throttle.moved(self.priority, PAGE, PAGE, self.now_us);
                moved += PAGE as f64;
            }
            self.total += moved;
            self.moved.pop_front();
            self.moved.push_back(moved);
            self.now_us += STEP_US;
        }
        (self.total - before) / seconds as f64
    }
}

/// Nobody asks for anything.
const NEVER: u64 = u64::MAX / 4;

#[test]
fn where_nobody_asks_for_anything_pages_soon_move_as_fast_as_they_can() {
    let mut machine = Machine::new(NEVER, |_| 0.0);
    machine.run(3);
    assert!(machine.run(5) > 0.95 * machine.most);
}

#[test]
fn clients_that_do_not_notice_slow_nothing_down() {
    for every_us in [500, 20_000] {
        let mut machine = Machine::new(every_us, |_| 4_000.0);
        machine.run(20);
        // Pauses remain.
        let rate = machine.run(20);
        assert!(rate > 0.85 * machine.most, "{every_us}: {rate}");
    }
}

#[test]
fn pages_move_as_fast_as_requests_hardly_take_longer() {
    // They take 1.5 times as long at 100 MB/s, and five times as long at twice that.
    let took = |rate: f64| 4_000.0 * (1.0 + 0.5 * (rate / 100e6).powi(3));
    for every_us in [500, 20_000] {
        let mut machine = Machine::new(every_us, took);
        machine.run(30);
        let rate = machine.run(30);
        assert!((60e6..130e6).contains(&rate), "{every_us}: {rate}");
    }
}

#[test]
fn where_requests_are_slow_because_of_pages_alone_these_move_at_the_least_rate() {
    for least in [BYTES_PER_SECOND_MIN, 100_000_000] {
        let mut machine = Machine::new(500, |rate| if rate > 0.0 { 90_000.0 } else { 1_000.0 });
        machine.throttle = Throttle::new(least, REBUILD_BYTES_PER_SECOND_MIN);
        machine.run(10);
        let part = machine.run(30) / least as f64;
        assert!((0.98..3.0).contains(&part), "{least}: {part}");
    }
}

#[test]
fn pages_that_cannot_reach_the_least_rate_do_not_pause() {
    let mut machine = Machine::new(500, |rate| if rate > 0.0 { 90_000.0 } else { 1_000.0 });
    machine.throttle = Throttle::new(2 * machine.most as u64, REBUILD_BYTES_PER_SECOND_MIN);
    machine.run(2);
    assert!(machine.run(20) > 0.98 * machine.most);
}

#[test]
fn requests_that_take_longer_than_a_pause_settles_are_not_taken_for_what_it_is_without_pages() {
    let took = |rate: f64| if rate > 20e6 { 250_000.0 } else { 5_000.0 };
    let mut machine = Machine::new(2_000, took);
    machine.run(10);
    let rate = machine.run(30);
    assert!(rate < 30e6, "{rate}");
}

#[test]
fn where_no_request_ends_any_more_pages_do_not_move_faster() {
    let took = |rate: f64| if rate > 20e6 { 20e6 } else { 5_000.0 };
    let mut machine = Machine::new(10_000, took);
    machine.run(3);
    machine.run(15);
    let rate = machine.throttle.rate();
    assert!(rate <= INITIAL_RATE, "{rate}");
}

#[test]
fn what_makes_requests_slow_besides_pages_does_not_slow_pages_down_for_long() {
    let mut machine = Machine::new(500, |_| 4_000.0);
    machine.run(10);
    machine.took_us = |_| 40_000.0;
    machine.run(20);
    assert!(machine.run(20) > 0.75 * machine.most);
}

#[test]
fn the_rate_recovers_after_the_last_request() {
    // Each interval leaves another number of samples over.
    for every_us in [1_000, 30_000, 70_000, 1_500_000] {
        let mut machine = Machine::new(every_us, |rate| 1_000.0 + rate);
        machine.run(20);
        machine.every_us = NEVER;
        machine.under_way.clear();
        machine.run(6);
        assert!(machine.run(3) > 0.95 * machine.most, "{every_us}");
    }
}

#[test]
fn a_few_requests_are_enough() {
    let took = |rate: f64| if rate > 50e6 { 90_000.0 } else { 1_000.0 };
    let mut machine = Machine::new(50_000, took);
    machine.run(60);
    assert!(machine.run(30) < 80e6);
}

#[test]
fn of_requests_of_which_nothing_is_known_yet_none_makes_pages_faster() {
    let mut machine = Machine::new(100_000, |_| 1_000.0);
    machine.run(15);
    assert!(machine.throttle.rate() <= INITIAL_RATE);
}

#[test]
fn a_page_is_paid_for_by_what_it_had() {
    let mut throttle = Throttle::new(BYTES_PER_SECOND_MIN, REBUILD_BYTES_PER_SECOND_MIN);
    let first = throttle.turn(PAGE, Priority::Normal, false, 0);
    assert!(matches!(first, Permit::Wait(_)), "a pause comes first");
    let at_us = WINDOW_US + SETTLING_US;
    let count = |throttle: &mut Throttle, bytes, at_us| {
        let mut count = 0;
        while throttle.turn(PAGE, Priority::Normal, false, at_us) == Permit::Go {
            throttle.moved(Priority::Normal, PAGE, bytes, at_us);
            count += 1;
        }
        count
    };
    let whole = count(&mut throttle, PAGE, at_us);
    let empty = count(&mut throttle, 0, at_us + 10_000);
    assert!(
        whole < empty && empty < 2 * MIN_COST_DIVISOR * whole,
        "{empty}, {whole}"
    );
    let later_us = at_us + 100_000;
    assert_eq!(count(&mut throttle, 100 * PAGE, later_us), 1);
    let Permit::Wait(us) = throttle.turn(PAGE, Priority::Normal, false, later_us) else {
        panic!("a long page was not paid for");
    };
    assert!((500_000..=DEBT_MAX_US as u64).contains(&us), "{us}");
}

#[test]
fn what_was_measured_is_forgotten_once_no_page_moves() {
    let took = |rate: f64| if rate > 10e6 { 90_000.0 } else { 1_000.0 };
    let mut machine = Machine::new(500, took);
    machine.run(20);
    assert!(machine.throttle.rate() < INITIAL_RATE);
    let later = machine.throttle.active_until_us();
    assert!(matches!(
        machine.throttle.turn(PAGE, Priority::Normal, false, later),
        Permit::Wait(_)
    ));
    assert_eq!(machine.throttle.rate(), INITIAL_RATE);
}

#[test]
fn the_higher_minimum_applies_only_during_a_rebuild() {
    let mut machine = Machine::new(500, |rate| if rate > 0.0 { 90_000.0 } else { 1_000.0 });
    for priority in [Priority::Normal, Priority::Rebuild, Priority::Normal] {
        machine.priority = priority;
        machine.run(10);
        let share = machine.run(30) / REBUILD_BYTES_PER_SECOND_MIN as f64;
        assert_eq!(share > 0.98, priority == Priority::Rebuild, "{share}");
    }
}

#[test]
fn a_rebuild_may_slow_clients_more_but_less_than_threefold() {
    let took = |rate: f64| 4_000.0 * (1.0 + rate / 50e6);
    let mut machine = Machine::new(2_000, took);
    machine.priority = Priority::Rebuild;
    machine.run(30);
    let slowdown = took(machine.run(30)) / took(0.0);
    assert!((2.0..3.0).contains(&slowdown), "{slowdown}");
}

#[test]
fn other_pages_get_a_small_share_during_a_rebuild_whichever_asks_first() {
    use Priority::{Normal, Rebuild};
    for order in [[Rebuild, Normal], [Normal, Rebuild]] {
        let mut throttle = Throttle::new(BYTES_PER_SECOND_MIN, REBUILD_BYTES_PER_SECOND_MIN);
        let mut pages = [0; 2];
        for now_us in (0..20_000).map(|step| step * STEP_US) {
            for priority in order {
                while throttle.turn(PAGE, priority, true, now_us) == Permit::Go {
                    throttle.moved(priority, PAGE, PAGE, now_us);
                    pages[priority as usize] += 1;
                }
            }
        }
        let [rebuild, normal] = pages;
        assert!((6 * normal..8 * normal).contains(&rebuild), "{pages:?}");
    }
}
