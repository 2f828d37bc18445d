//! Throttle tests on a model of a machine, with clients that send requests at regular intervals.

use super::*;
use std::collections::VecDeque;

const PAGE: usize = 256 << 10;
const STEP_US: u64 = 1_000;
/// The number of steps for which streamed pages slow requests down.
const LASTING: usize = 100;

/// Streams pages at up to `most` bytes per second. Request latency grows with the streaming rate.
struct Machine {
    throttle: Throttle,
    now_us: u64,
    most: f64,
    /// Time between two requests.
    every_us: u64,
    /// Request latency as a function of the streaming rate.
    took_us: fn(f64) -> f64,
    /// The start and end times of the requests in flight.
    under_way: Vec<(u64, u64)>,
    /// The bytes streamed in each of the last steps.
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

    /// The recent streaming rate, in bytes per second.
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
        let throttle = &mut self.throttle;
        let now_us = self.now_us;
        self.under_way.retain(|(began_us, ends_us)| {
            if *ends_us <= now_us {
                throttle.observe(Kind::Write, ends_us - began_us, now_us);
            }
            *ends_us > now_us
        });
    }

    /// Runs for `seconds` and returns the average streaming rate in bytes per second.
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

/// A request interval that means no client load.
const NEVER: u64 = u64::MAX / 4;

#[test]
fn streaming_reaches_full_speed_without_client_load() {
    let mut machine = Machine::new(NEVER, |_| 0.0);
    machine.run(3);
    assert!(machine.run(5) > 0.95 * machine.most);
}

#[test]
fn streaming_stays_fast_while_client_latency_is_unaffected() {
    for every_us in [500, 20_000] {
        let mut machine = Machine::new(every_us, |_| 4_000.0);
        machine.run(20);
        // The throttle still pauses to measure the baseline latency.
        let rate = machine.run(20);
        assert!(rate > 0.85 * machine.most, "{every_us}: {rate}");
    }
}

#[test]
fn rate_settles_where_client_latency_starts_to_rise() {
    // Requests take 1.5 times as long at 100 MB/s, and five times as long at 200 MB/s.
    let took = |rate: f64| 4_000.0 * (1.0 + 0.5 * (rate / 100e6).powi(3));
    for every_us in [500, 20_000] {
        let mut machine = Machine::new(every_us, took);
        machine.run(30);
        let rate = machine.run(30);
        assert!((60e6..130e6).contains(&rate), "{every_us}: {rate}");
    }
}

#[test]
fn rate_falls_to_the_minimum_when_any_streaming_slows_clients() {
    for least in [BYTES_PER_SECOND_MIN, 100_000_000] {
        let mut machine = Machine::new(500, |rate| if rate > 0.0 { 90_000.0 } else { 1_000.0 });
        machine.throttle = Throttle::new(least, REBUILD_BYTES_PER_SECOND_MIN);
        machine.run(10);
        let part = machine.run(30) / least as f64;
        assert!((0.98..3.0).contains(&part), "{least}: {part}");
    }
}

#[test]
fn streaming_below_the_minimum_rate_never_pauses() {
    let mut machine = Machine::new(500, |rate| if rate > 0.0 { 90_000.0 } else { 1_000.0 });
    machine.throttle = Throttle::new(2 * machine.most as u64, REBUILD_BYTES_PER_SECOND_MIN);
    machine.run(2);
    assert!(machine.run(20) > 0.98 * machine.most);
}

#[test]
fn requests_that_outlast_the_settling_time_do_not_skew_the_baseline() {
    let took = |rate: f64| if rate > 20e6 { 250_000.0 } else { 5_000.0 };
    let mut machine = Machine::new(2_000, took);
    machine.run(10);
    let rate = machine.run(30);
    assert!(rate < 30e6, "{rate}");
}

#[test]
fn rate_does_not_rise_while_requests_are_stalled() {
    let took = |rate: f64| if rate > 20e6 { 20e6 } else { 5_000.0 };
    let mut machine = Machine::new(10_000, took);
    machine.run(3);
    machine.run(15);
    let rate = machine.throttle.rate();
    assert!(rate <= INITIAL_RATE, "{rate}");
}

#[test]
fn unrelated_latency_increase_throttles_streaming_only_briefly() {
    let mut machine = Machine::new(500, |_| 4_000.0);
    machine.run(10);
    machine.took_us = |_| 40_000.0;
    machine.run(20);
    assert!(machine.run(20) > 0.75 * machine.most);
}

#[test]
fn the_rate_recovers_after_the_last_request() {
    // Each interval leaves a different number of unused samples.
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
fn light_client_load_is_enough_to_throttle_streaming() {
    let took = |rate: f64| if rate > 50e6 { 90_000.0 } else { 1_000.0 };
    let mut machine = Machine::new(50_000, took);
    machine.run(60);
    assert!(machine.run(30) < 80e6);
}

#[test]
fn rate_does_not_rise_before_the_baseline_latency_is_known() {
    let mut machine = Machine::new(100_000, |_| 1_000.0);
    machine.run(15);
    assert!(machine.throttle.rate() <= INITIAL_RATE);
}

#[test]
fn page_is_charged_by_its_actual_size() {
    let mut throttle = Throttle::new(BYTES_PER_SECOND_MIN, REBUILD_BYTES_PER_SECOND_MIN);
    let first = throttle.turn(PAGE, Priority::Normal, false, 0);
    assert!(
        matches!(first, Permit::Wait(_)),
        "streaming should start with a pause"
    );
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
        panic!("an oversized page was not charged");
    };
    assert!((500_000..=DEBT_MAX_US as u64).contains(&us), "{us}");
}

#[test]
fn measurements_reset_once_streaming_is_idle() {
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
