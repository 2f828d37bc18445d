//! The file that keeps the view between runs, so that a client finds its cluster without a seed.
//!
//! It records the seeds that led to the view, because other seeds may name another cluster with the
//! same CA. They are one more field of the encoded view, which earlier releases ignore.

use crate::files;
use annulet_protocol::codec;
use annulet_protocol::view::View;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// The cache of a client with these seeds.
#[derive(Clone, Debug)]
pub(crate) struct ViewCache {
    path: PathBuf,
    seeds: BTreeSet<String>,
}

#[derive(Serialize)]
struct Saved<'a> {
    #[serde(flatten)]
    view: &'a View,
    cached_for: &'a BTreeSet<String>,
}

#[derive(Deserialize)]
struct Origin {
    cached_for: Option<BTreeSet<String>>,
}

impl ViewCache {
    pub(crate) fn new(path: PathBuf, seeds: &[String]) -> Self {
        let seeds = seeds.iter().cloned().collect();
        Self { path, seeds }
    }

    /// The view of an earlier run with the same seeds, or with a node at every seed's address.
    pub(crate) fn load(&self) -> Option<View> {
        let bytes = std::fs::read(&self.path).ok()?;
        let view = codec::decode_view(&bytes)
            .inspect_err(|why| tracing::debug!(%why, "ignoring an invalid view cache"))
            .ok()?;
        let addresses: BTreeSet<_> = view.members.iter().map(|node| &node.address).collect();
        let is_ours = self.seeds.iter().all(|seed| addresses.contains(seed))
            || codec::decode::<Origin>(&bytes).ok()?.cached_for.as_ref() == Some(&self.seeds);
        is_ours.then_some(view)
    }

    /// The view in the file, whichever seeds led to it.
    pub(crate) fn load_any(&self) -> Option<View> {
        codec::decode_view(&std::fs::read(&self.path).ok()?).ok()
    }

    /// Writes the file, and rewrites it every `pause` if the view has changed, until `newest`
    /// returns `None`. It does not write every epoch, because a large cluster's view has megabytes
    /// and can keep changing for hours.
    pub(crate) async fn keep_saved(
        self,
        mut view: Arc<View>,
        pause: Duration,
        mut newest: impl FnMut() -> Option<Arc<View>>,
    ) {
        loop {
            let cache = self.clone();
            let saved = view.point();
            let written = tokio::task::spawn_blocking(move || cache.save(&view));
            if written.await.is_err() {
                return;
            }
            view = loop {
                tokio::time::sleep(pause).await;
                match newest() {
                    Some(newer) if newer.point() != saved => break newer,
                    Some(_) => {}
                    None => return,
                }
            };
        }
    }

    /// The cache is optional, so a failure is only logged.
    fn save(&self, view: &View) {
        let cached_for = &self.seeds;
        let bytes = codec::encode(&Saved { view, cached_for });
        if let Err(why) = files::replace(&self.path, &bytes, false) {
            tracing::debug!(%why, "failed to write the view cache");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use annulet_coordinator::testing::view;

    fn cache(directory: &tempfile::TempDir, seeds: &[&str]) -> ViewCache {
        let seeds: Vec<_> = seeds.iter().map(ToString::to_string).collect();
        ViewCache::new(directory.path().join("view.cache"), &seeds)
    }

    #[test]
    fn a_view_is_used_only_with_the_seeds_that_led_to_it_or_with_its_own_nodes() {
        let directory = tempfile::tempdir().unwrap();
        let loads = |seeds: &[&str]| cache(&directory, seeds).load() == Some(View::clone(&view(1)));
        cache(&directory, &["a:1", "b:1"]).save(&view(1));
        assert!(loads(&["b:1", "a:1"]) && loads(&["server-2:1"]));
        assert!(!loads(&["c:1"]) && !loads(&["a:1", "b:1", "c:1"]));
        // Earlier releases record no seeds.
        std::fs::write(cache(&directory, &[]).path, codec::encode(&*view(1))).unwrap();
        assert!(loads(&["server-2:1"]) && !loads(&["a:1", "b:1"]));
    }

    #[test]
    fn a_failed_write_leaves_no_file() {
        let directory = tempfile::tempdir().unwrap();
        let cache = cache(&directory, &["a:1"]);
        std::fs::create_dir(&cache.path).unwrap();
        cache.save(&view(1));
        assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 1);
    }

    #[tokio::test]
    async fn only_a_changed_view_is_written_again() {
        let directory = tempfile::tempdir().unwrap();
        let cache = cache(&directory, &["a:1"]);
        let mut views = [3, 3].into_iter().map(view);
        let mut written = Vec::new();
        let newest = || {
            written.push(cache.load().map(|view| view.epoch));
            std::fs::remove_file(&cache.path).ok();
            views.next()
        };
        cache
            .clone()
            .keep_saved(view(1), Duration::ZERO, newest)
            .await;
        assert_eq!(written, [Some(1), Some(3), None]);
    }
}
