//! Follows a cluster that was founded again, by the rule of [`refounding`].

use super::Shared;
use super::refresh::REFRESH_MAX;
use crate::net::host::Host;
use crate::net::views::{self, Known, NEXT_AFTER};
use annulet_coordinator::policy::refounding;
use annulet_protocol::view::View;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// The pause between two surveys.
const SURVEY_AGAIN_MS: u64 = 1_000;

impl Shared {
    /// Asks the old addresses for their views if a stranger has responded, and installs the new
    /// cluster's if they agree. Returns whether it did. The caller holds the `refreshing` lock.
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

    /// The view to follow, if any. The seeds have no vote, but one of the old cluster is a veto.
    async fn survey(&self, old: &View) -> Option<View> {
        // The sample is always the same, or some later one would show a majority by chance.
        let sample: Vec<_> = views::some_of(&old.members, old.seed).collect();
        let seeds = self.seeds.iter().filter(|seed| !sample.contains(seed));
        let ask = |address: String| async move {
            let sources = vec![(address, None)];
            let (known, any) = (Known::Nothing, |_: &str, _: &View| true);
            views::fetch(sources, &self.dialer, NEXT_AFTER, REFRESH_MAX, known, any).await
        };
        let addresses = sample.iter().chain(seeds.take(views::ASKED_MAX));
        let mut asked: FuturesUnordered<_> = addresses.cloned().map(ask).collect();
        let mut answers = Vec::new();
        while let Some(answer) = asked.next().await {
            match answer {
                Ok(fetched) if refounding::is_same(old, &fetched.view) => {
                    self.has_met_stranger.store(false, Ordering::Relaxed);
                    return None;
                }
                Ok(fetched) if sample.contains(&fetched.from) => answers.push(fetched.view),
                Ok(_) | Err(_) => {}
            }
        }
        refounding::successor(old, sample.len(), &answers).cloned()
    }
}
