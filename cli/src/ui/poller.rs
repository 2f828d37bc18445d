//! Polls the nodes. Browsers only fetch the result, so their number adds no load to the cluster.

use super::metrics::Metrics;
use super::snapshot::{Reading, Snapshot, Timeline};
use crate::clock;
use crate::commands::cluster::status::poll::Poll;
use crate::failure::Failure;
use annulet::admin::{MemberStatus, NodeId};
use annulet::{Client, Error, ErrorKind};
use futures_util::{StreamExt, stream};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::watch;

pub(super) const INTERVAL_MAX: Duration = Duration::from_mins(1);

pub(super) struct Poller {
    client: Client,
    /// `None`: it depends on the number of nodes.
    interval: Option<Duration>,
    latest: watch::Sender<Result<Option<Snapshot>, String>>,
    /// When a browser last asked, on the monotonic clock.
    asked_at_ms: watch::Sender<u64>,
}

impl Poller {
    pub(super) fn new(client: Client, interval: Option<Duration>) -> Self {
        Self {
            client,
            interval,
            latest: watch::Sender::new(Ok(None)),
            asked_at_ms: watch::Sender::new(now_ms()),
        }
    }

    /// The latest snapshot, or `None` during the first poll. Calling this keeps the poller awake.
    /// If the latest poll failed, the error is the CLI's report of that.
    pub(super) fn latest(&self) -> Result<Option<Snapshot>, String> {
        self.asked_at_ms.send_replace(now_ms());
        self.latest.borrow().clone()
    }

    pub(super) async fn run(&self) -> ! {
        let mut asked_at_ms = self.asked_at_ms.subscribe();
        let mut timeline = Timeline::default();
        let mut sequence = 0;
        loop {
            sequence += 1;
            let latest = match self.poll().await {
                Ok(poll) => Ok(Some(timeline.advance(poll, sequence))),
                Err(failure) => {
                    timeline = Timeline::default();
                    Err(failure.report(false).unwrap_or_default())
                }
            };
            self.latest.send_modify(|shown| *shown = latest);
            tokio::time::sleep(self.interval()).await;
            if now_ms().saturating_sub(*asked_at_ms.borrow_and_update()) > UNWATCHED_MS_MAX {
                asked_at_ms.changed().await.ok();
                // Otherwise the average over the pause would be charted as the current rate.
                timeline = Timeline::default();
            }
        }
    }

    fn interval(&self) -> Duration {
        let by_size = INTERVAL_PER_NODE * self.client.view().members.len() as u32;
        let by_size = by_size.clamp(INTERVAL_DEFAULT, INTERVAL_MAX);
        self.interval.unwrap_or(by_size)
    }

    async fn poll(&self) -> Result<Reading, Failure> {
        let (view, poll) = tokio::join!(self.client.newest_view(), Poll::take(&self.client));
        view?;
        let poll = poll?;
        let metrics = self.scrape(&poll.members).await?;
        let has_hints = metrics.values().any(|metrics| metrics.hints > 0);
        Ok(Reading {
            hints_by_target: self.hints_by_target(has_hints).await,
            interval: self.interval(),
            time_ms: clock::since_epoch().as_millis() as u64,
            poll,
            metrics,
        })
    }

    /// Every role may read the metrics, so this fails if the nodes refuse the certificate itself.
    async fn scrape(&self, members: &[MemberStatus]) -> Result<BTreeMap<NodeId, Metrics>, Error> {
        let reachable = members.iter().filter(|member| member.state != "down");
        let scrapes = stream::iter(reachable).map(|member| async move {
            let text = self.client.node_metrics(member.id).await?;
            Ok::<_, Error>((member.id, Metrics::parse(&text, now_ms())))
        });
        let mut scrapes = scrapes.buffer_unordered(SCRAPES_MAX);
        let mut metrics = BTreeMap::new();
        let mut refusal = None;
        while let Some(scrape) = scrapes.next().await {
            match scrape {
                Err(error) if error.kind() == ErrorKind::Unauthorized => refusal = Some(error),
                scrape => metrics.extend(scrape),
            }
        }
        let refusal = refusal.filter(|_| metrics.is_empty());
        refusal.map_or(Ok(metrics), Err)
    }

    async fn hints_by_target(&self, has_hints: bool) -> BTreeMap<NodeId, u64> {
        let mut counts = BTreeMap::new();
        if has_hints {
            let members = self.client.hints().await.into_iter();
            let reports = members.filter_map(|member| member.report.ok());
            for waiting in reports.flat_map(|report| report.waiting) {
                *counts.entry(waiting.owner).or_default() += waiting.count;
            }
        }
        counts
    }
}

fn now_ms() -> u64 {
    clock::monotonic_ns() / 1_000_000
}

const INTERVAL_DEFAULT: Duration = Duration::from_secs(2);
const INTERVAL_PER_NODE: Duration = Duration::from_millis(10);
/// Polling pauses when no browser has asked for this long.
const UNWATCHED_MS_MAX: u64 = 10 * 60_000;
const SCRAPES_MAX: usize = 128;
