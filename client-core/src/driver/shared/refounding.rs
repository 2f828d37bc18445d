//! Follows a cluster that was founded again, by the rule of [`refounding`].

use super::Shared;
use super::refresh::REFRESH_MAX;
use crate::net::connection::Frames;
use crate::net::host::Host;
use crate::net::views::{self, FetchedView, Known, NEXT_AFTER};
use annulet_coordinator::policy::refounding;
use annulet_protocol::ids::NodeId;
use annulet_protocol::view::View;
use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// The pause between two surveys.
const SURVEY_AGAIN_MS: u64 = 1_000;

impl Shared {
    /// Asks the old addresses and the seeds for their views if a stranger has responded, and
    /// installs the new cluster's if they agree. Returns whether it did. The caller holds the
    /// `refreshing` lock.
    pub(super) async fn follow_refounding(&self, old: &View) -> bool {
        let is_suspected = || self.has_met_stranger.load(Ordering::Relaxed);
        if !is_suspected() || self.clock.mono_ms() < self.survey_due_ms.load(Ordering::Relaxed) {
            return false;
        }
        let new = self.survey(old).await;
        let due_ms = self.clock.mono_ms() + SURVEY_AGAIN_MS;
        self.survey_due_ms.store(due_ms, Ordering::Relaxed);
        let Some(new) = new.filter(|_| is_suspected()).map(Arc::new) else {
            return false;
        };
        tracing::warn!(
            old_epoch = old.epoch,
            epoch = new.epoch,
            "the cluster was founded again and lacks its earlier data; this client now uses it"
        );
        {
            // Under the lock, so that no operation begins with one view and sends by the other.
            let mut core = self.core();
            core.install_first(Arc::clone(&new));
            self.view.store(new);
        }
        self.has_met_stranger.store(false, Ordering::Relaxed);
        self.announce_view();
        true
    }

    /// The view to follow, if any. A majority of the old addresses suffices, and so does one of the
    /// seeds, because the old view may be a stray node's. A node of the old cluster is a veto.
    async fn survey(&self, old: &View) -> Option<View> {
        // The sample is always the same, or some later one would show a majority by chance.
        let sample: Vec<_> = views::some_of(&old.members, old.seed).collect();
        let seeds = &self.seeds[..self.seeds.len().min(views::ASKED_MAX)];
        let ask = |address: &String| {
            let sources = vec![(address.clone(), None)];
            let (known, any) = (Known::Nothing, |_: &str, _: &View| true);
            views::fetch(sources, &self.dialer, NEXT_AFTER, REFRESH_MAX, known, any)
        };
        let addresses = BTreeSet::from_iter(sample.iter().chain(seeds));
        let mut asked: FuturesUnordered<_> = addresses.into_iter().map(ask).collect();
        let mut fetched = Vec::new();
        while let Some(answer) = asked.next().await {
            if answer
                .as_ref()
                .is_ok_and(|one| refounding::is_same(old, &one.view))
            {
                self.has_met_stranger.store(false, Ordering::Relaxed);
                return None;
            }
            fetched.extend(answer);
        }
        let nodes = join_all(fetched.iter().map(|one| self.identify(one))).await;
        let successor = [&sample[..], seeds].into_iter().find_map(|voters| {
            let answers = nodes.iter().zip(&fetched);
            let answers = answers.filter(|(_, one)| voters.contains(&one.from));
            let answers = answers.filter_map(|(node, one)| Some(((*node)?, &one.view)));
            refounding::successor(old, voters.len(), &Vec::from_iter(answers))
        });
        successor.cloned()
    }

    /// The node that has returned this view.
    async fn identify(&self, fetched: &FetchedView) -> Option<NodeId> {
        let ask = async {
            let opened = self.dialer.open(&fetched.from, Frames::Short, REFRESH_MAX);
            views::identify(&mut opened.await.ok()?, fetched.view.cluster).await
        };
        tokio::time::timeout(REFRESH_MAX, ask).await.ok()?
    }
}
