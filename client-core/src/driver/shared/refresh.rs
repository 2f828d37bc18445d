//! Fetches newer views: for an operation, for an unknown bucket, and before an error is returned.

use super::Shared;
use crate::net::host::Host;
use crate::net::target::Target;
use crate::net::views;
use crate::statistics::add;
use annulet_coordinator::policy::refounding::{is_refounded, is_same};
use annulet_coordinator::{Error, ErrorKind, Result};
use annulet_protocol::bucket::check_name;
use annulet_protocol::ids::NodeId;
use annulet_protocol::metadata::number_of;
use annulet_protocol::view::View;
use annulet_ring::peers::overlay::SMALL_MAX;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

impl Shared {
    /// Whether there is a newer view than the one that a call saw at `called_us`. Unless the client
    /// has one already, it asks the nodes and waits for at most `limit`.
    pub(crate) async fn has_newer_view(
        self: &Arc<Self>,
        seen: &View,
        called_us: u64,
        limit: Duration,
    ) -> bool {
        let is_newer = || {
            let view = self.view();
            view.ordinal() > seen.ordinal() || is_refounded(seen, &view)
        };
        let is_overdue = self.clock.mono_ms() >= self.check_end_ms.load(Ordering::Relaxed);
        if self.is_connected() && !is_newer() && !is_overdue {
            let _ = tokio::time::timeout(limit.min(CHECK_MAX), self.check_view(called_us)).await;
        }
        is_newer()
    }

    /// The check outlives a caller that stops waiting, so that the next call has its result.
    async fn check_view(self: &Arc<Self>, called_us: u64) {
        let mut checks = Arc::clone(&self.checks).lock_owned().await;
        if !checks.start(called_us, self.clock.mono_us()) {
            return;
        }
        let end_ms = self.clock.mono_ms() + CHECK_MAX.as_millis() as u64;
        self.check_end_ms.store(end_ms, Ordering::Relaxed);
        let shared = Arc::clone(self);
        let check = self.runtime.spawn(async move {
            let view = shared.view();
            let addresses = view.members.iter().map(|m| m.address.clone()).collect();
            let enough = view.members.len().min(CHECKED);
            let fetched = AtomicUsize::new(0);
            let is_enough = |_: &str, found: &View| {
                found.ordinal() > view.ordinal()
                    || fetched.fetch_add(1, Ordering::Relaxed) + 1 >= enough
            };
            let one_at_a_time = shared.refreshing.lock().await;
            if let Err(why) = shared.fetch(&[], addresses, is_enough).await {
                tracing::debug!(%why, "failed to check that the view is current");
                checks.record_failure(shared.clock.mono_us());
            }
            drop(one_at_a_time);
            shared.check_end_ms.store(u64::MAX, Ordering::Relaxed);
        });
        // It fails only if the runtime shuts down.
        let _ = check.await;
    }

    /// Fetches a newer view in the background, and tells the operation that needs it.
    pub(super) fn refresh_for(self: &Arc<Self>, epoch: u64, target: Option<Arc<dyn Target>>) {
        if target.is_none() && self.refreshing.try_lock().is_err() {
            // A fetch is already running.
            return;
        }
        let shared = Arc::clone(self);
        self.runtime.spawn(async move {
            // Retry, because only a few nodes are asked at a time, and they may learn of the epoch
            // later than the node that reported it.
            let tries = if target.is_some() { REFRESH_TRIES } else { 1 };
            let mut again = REFRESH_AGAIN;
            for left in (0..tries).rev() {
                let Err(why) = shared.refresh(epoch).await else {
                    break;
                };
                if left == 0 {
                    tracing::warn!(%why, epoch = number_of(epoch), "failed to fetch a newer view");
                } else {
                    tokio::time::sleep(again).await;
                    again = (again * 2).min(REFRESH_AGAIN_MAX);
                }
            }
            if let Some(target) = target {
                let mut out = Vec::new();
                let now = shared.clock.now();
                let view = shared.view();
                target.view(&mut shared.core(), now, &view, &mut out);
                shared.carry_out(out);
            }
        });
    }

    /// Removes a bucket that now exists from the negative cache.
    pub(crate) async fn forget_missing(&self, bucket: &str) {
        self.missed.lock().await.forget(bucket);
    }

    /// Returns whether a bucket exists, fetching a newer view if the current one lacks it.
    ///
    /// A missing name may be a typo, so it is looked up again only after an increasing backoff.
    /// Concurrent callers wait for the lookup in progress.
    ///
    /// # Errors
    /// If the name is invalid, or too few nodes respond to rule out a new bucket.
    pub(crate) async fn look_for_bucket(self: &Arc<Self>, name: &str) -> Result<bool> {
        if self.core().has_bucket(name) {
            // The bucket has just arrived, or the caller's error had another cause. A retry tells
            // which.
            return Ok(true);
        }
        check_name(name).map_err(|why| Error::new(ErrorKind::InvalidInput, why))?;
        let mut missed = Arc::clone(&self.missed).lock_owned().await;
        if self.core().has_bucket(name) {
            return Ok(true);
        }
        if let Some(fetched) = missed.result(name, self.clock.mono_ms()) {
            return fetched.map(|()| false);
        }
        let shared = Arc::clone(self);
        let wanted = name.to_owned();
        // The lookup outlives this caller's timeout, and the next caller waits for it. Otherwise
        // lookups would pile up during an outage, and delay every view refresh.
        let look = self.runtime.spawn(async move {
            // Any node knows a bucket within seconds, so not all clients need to ask the voters.
            if shared.view().members.len() > SMALL_MAX {
                shared.check_view(shared.clock.mono_us()).await;
                if shared.core().has_bucket(&wanted) {
                    return Ok(true);
                }
            }
            let fetched = shared.refresh_from_voters(&wanted).await;
            if shared.core().has_bucket(&wanted) {
                return Ok(true);
            }
            missed.record(wanted, fetched.clone(), shared.clock.mono_ms());
            fetched.map(|()| false)
        });
        let lost = |_| Err(self.lost("a bucket lookup"));
        look.await.unwrap_or_else(lost)
    }

    /// Fetches the view of a metadata voter that has this bucket. A bucket exists once a majority
    /// of the voters has it; other nodes may learn of it only after its creator does.
    ///
    /// # Errors
    /// If no node has it and no majority of the voters confirms that, so it may be new.
    async fn refresh_from_voters(self: &Arc<Self>, bucket: &str) -> Result<()> {
        let one_at_a_time = self.refreshing.lock().await;
        let view = self.view();
        let voters = &view.tip.keepers;
        let is_asked = |id: &NodeId| voters.is_empty() || voters.contains(id);
        let asked = view.members.iter().filter(|member| is_asked(&member.id));
        let asked: Vec<_> = asked.map(|member| member.address.clone()).collect();
        let outcome = AtomicUsize::new(0);
        let newest = AtomicU64::new(0);
        let has_it = |from: &str, found: &View| {
            newest.fetch_max(found.ordinal(), Ordering::Relaxed);
            // Without voters no bucket can be created, so every node knows them all.
            let counts = voters.is_empty() || asked.iter().any(|voter| voter == from);
            outcome.fetch_add(usize::from(counts), Ordering::Relaxed);
            found.bucket_named(bucket).is_some()
        };
        let first = if voters.is_empty() { &[] } else { &asked[..] };
        let fetched = self.fetch(first, asked.clone(), has_it).await;
        drop(one_at_a_time);
        let newest = newest.load(Ordering::Relaxed);
        if newest > view.ordinal() {
            // The newer view may have other voters, which the next lookup asks.
            self.hear_of(newest, first);
        }
        match fetched {
            Err(why) if outcome.load(Ordering::Relaxed) <= voters.len() / 2 => {
                let what = format!(
                    "the bucket is not in this client's view, and too few nodes responded to tell \
                     whether it is new; retry when more nodes are reachable: {}",
                    why.message()
                );
                Err(Error::new(why.kind(), what).with_reason(why.reason()))
            }
            Ok(()) | Err(_) => Ok(()),
        }
    }

    /// Ensures that the view's ordinal is at least `epoch`.
    ///
    /// # Errors
    /// If no node returns such a view.
    pub(crate) async fn refresh(&self, epoch: u64) -> Result<()> {
        let _one_at_a_time = self.refreshing.lock().await;
        let view = self.view();
        if view.ordinal() >= epoch {
            return Ok(());
        }
        let addresses = view.members.iter().map(|m| m.address.clone()).collect();
        let ahead = std::mem::take(&mut *self.ahead());
        self.fetch(&ahead, addresses, |_, found| found.ordinal() >= epoch)
            .await
    }

    /// Installs the first view that `wanted` accepts, from these nodes and the seeds. If none of
    /// them answers, it [looks for others](crate::driver::rediscovery), and then for a cluster that
    /// was [founded again](super::refounding).
    ///
    /// The nodes in `first` are asked first, then those with an open connection: connecting takes
    /// longer than the response, and all clients ask at the same time.
    async fn fetch(
        &self,
        first: &[String],
        mut addresses: Vec<String>,
        wanted: impl Fn(&str, &View) -> bool,
    ) -> Result<()> {
        let view = self.view();
        let turn = self.jitter(NodeId(view.ordinal())) % addresses.len().max(1) as u64;
        addresses.rotate_left(turn as usize);
        // Some seeds go early, because all of these nodes may be gone and only a limited number of
        // addresses is tried.
        let mut seeds = self.seeds.clone();
        let seed = turn as usize % seeds.len().max(1);
        seeds.rotate_left(seed);
        addresses.retain(|address| !seeds.contains(address));
        let late = seeds.split_off(seeds.len().min(SEEDS_EARLY));
        let place = addresses.len().min(SERVERS_BEFORE_SEEDS);
        addresses.splice(place..place, seeds);
        addresses.extend(late);
        self.pool.reset_if_thawed(self.clock.now());
        let mut open = self.pool.connections();
        let servers = addresses.into_iter().map(|address| {
            let connection = open.remove(&address);
            (address, connection)
        });
        let mut servers: Vec<views::Source> = servers.collect();
        servers
            .sort_by_key(|(address, connection)| (!first.contains(address), connection.is_none()));
        let is_answered = AtomicBool::new(false);
        let wanted = |from: &str, found: &View| {
            let is_ours = is_same(&view, found);
            self.has_met_stranger
                .fetch_or(is_refounded(&view, found), Ordering::Relaxed);
            is_answered.fetch_or(is_ours, Ordering::Relaxed);
            is_ours && wanted(from, found)
        };
        let ask = |servers| {
            let known = views::Known::Current(Arc::clone(&view));
            let next_after = views::NEXT_AFTER;
            views::fetch(
                servers,
                &self.dialer,
                next_after,
                REFRESH_MAX,
                known,
                wanted,
            )
        };
        let mut fetched = ask(servers).await;
        if fetched.is_err() && !is_answered.load(Ordering::Relaxed) {
            let others = self.other_addresses(&view).await;
            if !others.is_empty() {
                fetched = ask(others).await.or(fetched);
            }
        }
        if fetched.is_err() && Box::pin(self.follow_refounding(&view)).await {
            return Ok(());
        }
        let found = Arc::new(fetched?.view);
        if self.core().install(Arc::clone(&found)) {
            tracing::info!(epoch = found.epoch, "installed a new view");
            self.view.store(found);
            self.announce_view();
        }
        Ok(())
    }

    /// Brings the connections, watches and locks up to a view that was just installed.
    pub(super) fn announce_view(&self) {
        let view = self.view();
        add(&self.counters.views, 1);
        self.runtime.spawn(self.dialer.warm(&view));
        self.pool.keep_members(&view);
        self.watches.wake();
        self.view_installed.notify_waiters();
    }

    /// The addresses that the client's files have gained since it read them.
    async fn other_addresses(&self, view: &Arc<View>) -> Vec<views::Source> {
        let now_ms = self.clock.mono_ms();
        let random = self.jitter(NodeId(now_ms));
        let found = self.rediscovery.addresses(Arc::clone(view), now_ms, random);
        let found = found.await.into_iter();
        let found = found.map(|address| self.dialer.advertised(address));
        let others = found.filter(|address| !self.seeds.contains(address));
        others.map(|address| (address, None)).collect()
    }
}

/// How long a view refresh waits while no data arrives.
pub(super) const REFRESH_MAX: Duration = Duration::from_secs(2);

/// Attempts to fetch a view that an operation is waiting for.
const REFRESH_TRIES: u32 = 10;
/// The backoff between those attempts, which doubles up to the maximum.
const REFRESH_AGAIN: Duration = Duration::from_millis(4);
const REFRESH_AGAIN_MAX: Duration = Duration::from_millis(250);
/// How many seeds are asked early for a view, and how many nodes precede them.
const SEEDS_EARLY: usize = 4;
const SERVERS_BEFORE_SEEDS: usize = 2;
/// Longest time for which a check of the view delays an error.
const CHECK_MAX: Duration = Duration::from_millis(500);
/// Nodes that must know no newer view. Any nodes serve, which spreads the load of a large fleet.
const CHECKED: usize = 2;
