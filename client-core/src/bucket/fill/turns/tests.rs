//! The real queue in paused time, with callers that have deadlines.

use super::*;
use crate::bucket::{Live, plain_entry};
use futures_util::future::join_all;
use std::cell::Cell;
use tokio::time::sleep;

const SECOND: Duration = Duration::from_secs(1);
const NEVER: Duration = Duration::from_secs(3_600);

#[derive(Default)]
struct Site {
    fills: Arc<Fills>,
    is_stored: Cell<bool>,
    renders: Cell<u32>,
}

impl Site {
    /// `render` gets the number of the computation, and returns its duration and its success.
    async fn page(&self, render: impl Fn(u32) -> (Duration, bool)) {
        let mut turn = Turn::new(&self.fills, ("b".into(), "k".into(), None));
        if self.is_stored.get() || matches!(turn.take(10 * SECOND, 0).await, Waited::Served(_)) {
            return;
        }
        let (duration, succeeds) = render(self.renders.replace(self.renders.get() + 1));
        sleep(duration).await;
        if succeeds {
            self.is_stored.set(true);
            let live = Live {
                version: String::new(),
                expires_at_ms: None,
            };
            turn.share(&plain_entry("page".into(), live), FreshAt(1));
        }
    }

    /// Sends 20 requests a second for 20 seconds, and counts those that miss their deadlines.
    async fn timeouts(&self, first_deadline: Duration, first_render: Duration) -> usize {
        let request = async |number: u32| {
            sleep(number * SECOND / 20).await;
            let render = |count| (if count == 0 { first_render } else { SECOND / 2 }, true);
            let deadline = if number == 0 {
                first_deadline
            } else {
                2 * SECOND
            };
            timeout(deadline, self.page(render)).await.is_err()
        };
        let results = join_all((0..400).map(request)).await;
        assert!(lock(&self.fills.queues).is_empty());
        results.into_iter().filter(|is_late| *is_late).count()
    }
}

#[tokio::test(start_paused = true)]
async fn a_page_recovers_soon_after_its_hung_render_is_cancelled() {
    let timeouts = Site::default().timeouts(2 * SECOND, NEVER).await;
    assert!((1..=12).contains(&timeouts), "{timeouts}");
}

#[tokio::test(start_paused = true)]
async fn a_hung_render_without_a_deadline_is_replaced_after_the_wait() {
    let timeouts = Site::default().timeouts(NEVER / 2, NEVER).await;
    assert!(timeouts < 10 * 20, "{timeouts}");
}

#[tokio::test(start_paused = true)]
async fn a_healthy_render_runs_once_and_one_cancellation_causes_no_stampede() {
    for (first_deadline, renders) in [(2 * SECOND, 1), (SECOND / 4, 2)] {
        let site = Site::default();
        let timeouts = site.timeouts(first_deadline, SECOND).await;
        assert_eq!(
            (timeouts, site.renders.get()),
            (renders as usize - 1, renders)
        );
    }
}

#[tokio::test(start_paused = true)]
async fn no_caller_waits_for_more_than_two_failures() {
    let site = Site::default();
    let request = async |number: u32| {
        sleep(number * SECOND / 20).await;
        let began = now();
        site.page(|_| (SECOND, false)).await;
        now() - began
    };
    let longest = join_all((0..200).map(request)).await.into_iter().max();
    assert!(longest.unwrap() <= 3 * SECOND, "{longest:?}");
}

#[tokio::test(start_paused = true)]
async fn a_render_that_outlasts_the_wait_is_repeated_once_for_each_wait() {
    for (seconds, renders) in [(14, 2), (35, 4)] {
        let site = Site::default();
        let request = async |number: u32| {
            sleep(number * SECOND / 50).await;
            let began = now();
            site.page(|_| (seconds * SECOND, true)).await;
            now() - began > seconds * SECOND
        };
        let late = join_all((0..20).map(request)).await;
        let late = late.into_iter().filter(|is_late| *is_late).count();
        assert_eq!((site.renders.get(), late), (renders, renders as usize - 1));
    }
}
