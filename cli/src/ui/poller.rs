//! Polls the nodes. Browsers only fetch the result, so their number adds no load to the cluster.

use super::metrics::Metrics;
use super::snapshot::{Poll, Snapshot, Timeline};
use crate::clock;
use crate::commands::cluster::status::problems;
use crate::failure::Failure;
use annulet::Client;
use annulet::admin::{MemberStatus, NodeId, RepairStatus};
use futures_util::{StreamExt, stream};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;
use tokio::sync::watch;

pub(super) const INTERVAL_MAX: Duration = Duration::from_secs(60);

pub(super) struct Poller {
    client: Client,
    /// `None`: it depends on the number of nodes.
    interval: Option<Duration>,
    latest: watch::Sender<Option<Snapshot>>,
    /// When a browser last asked, on the monotonic clock.
    asked_at_ms: watch::Sender<u64>,
}

impl Poller {
    pub(super) fn new(client: Client, interval: Option<Duration>) -> Self {
        Self {
            client,
            interval,
            latest: watch::Sender::new(None),
            asked_at_ms: watch::Sender::new(now_ms()),
        }
    }

    /// The latest snapshot, or `None` during the first poll. Calling this keeps the poller awake.
    pub(super) fn latest(&self) -> Option<Snapshot> {
        self.asked_at_ms.send_replace(now_ms());
        self.latest.borrow().clone()
    }

    pub(super) async fn run(&self) -> Result<Infallible, Failure> {
        let mut asked_at_ms = self.asked_at_ms.subscribe();
        let mut timeline = Timeline::default();
        let mut sequence = 0;
        loop {
            let poll = self.poll().await?;
            let interval = poll.interval;
            sequence += 1;
            let snapshot = timeline.advance(poll, sequence);
            self.latest.send_replace(Some(snapshot));
            tokio::time::sleep(interval).await;
            if now_ms().saturating_sub(*asked_at_ms.borrow_and_update()) > UNWATCHED_MS_MAX {
                asked_at_ms.changed().await.ok();
                // Otherwise the average over the pause would be charted as the current rate.
                timeline = Timeline::default();
            }
        }
    }

    async fn poll(&self) -> Result<Poll, Failure> {
        let (view, (mut members, repairs)) = tokio::join!(self.client.newest_view(), self.ask());
        view?;
        let view = self.client.view();
        members.retain(|member| view.member(member.id).is_some());
        let metrics = self.scrape(&members).await;
        let has_hints = metrics.values().any(|metrics| metrics.hints > 0);
        let by_size = INTERVAL_PER_NODE * view.members.len() as u32;
        let by_size = by_size.clamp(INTERVAL_DEFAULT, INTERVAL_MAX);
        Ok(Poll {
            outages: problems::outages(&self.client, &view, &members).await?,
            hints_by_target: self.hints_by_target(has_hints).await,
            interval: self.interval.unwrap_or(by_size),
            time_ms: clock::since_epoch().as_millis() as u64,
            view,
            members,
            repairs,
            metrics,
        })
    }

    /// The client queries 512 nodes at a time, so a large cluster gets the two requests in
    /// sequence.
    async fn ask(&self) -> (Vec<MemberStatus>, RepairStatus) {
        let members = self.client.members();
        let repairs = self.client.repair_status();
        if self.client.view().members.len() <= ASKED_TOGETHER_MAX {
            return tokio::join!(members, repairs);
        }
        (members.await, repairs.await)
    }

    async fn scrape(&self, members: &[MemberStatus]) -> BTreeMap<NodeId, Metrics> {
        let reachable = members.iter().filter(|member| member.state != "down");
        let scrapes = stream::iter(reachable).map(|member| async move {
            let text = self.client.node_metrics(member.id).await.ok()?;
            Some((member.id, Metrics::parse(&text, now_ms())))
        });
        let scrapes = scrapes.buffer_unordered(SCRAPES_MAX);
        scrapes.filter_map(std::future::ready).collect().await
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
const ASKED_TOGETHER_MAX: usize = 256;
const SCRAPES_MAX: usize = 128;
