//! Finds a cluster again whose nodes were all replaced while the client was idle.
//!
//! The profile and the view cache may have been updated since the client read them. They only name
//! addresses to ask: a view counts if a node returns it, and if it has the client's cluster id.

use crate::net::view_cache::ViewCache;
use crate::net::views;
use crate::profile::Profile;
use annulet_protocol::view::View;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;

/// The files that can name other nodes.
#[derive(Debug, Default)]
pub(crate) struct Rediscovery {
    /// The profile that the seeds came from.
    profile: Option<PathBuf>,
    cache: Option<ViewCache>,
    /// When the files may be read again, in monotonic milliseconds. The reading thread holds the
    /// lock, so a disk that does not respond blocks only one thread.
    due_ms: Arc<Mutex<u64>>,
}

impl Rediscovery {
    pub(crate) fn new(profile: Option<PathBuf>, cache: Option<ViewCache>) -> Self {
        Self {
            profile,
            cache,
            due_ms: Arc::default(),
        }
    }

    pub(super) fn cache(&self) -> Option<&ViewCache> {
        self.cache.as_ref()
    }

    /// The profile's seeds, and some nodes of the cached view if that is newer than `view`.
    pub(super) async fn addresses(&self, view: Arc<View>, now_ms: u64, random: u64) -> Vec<String> {
        let due_ms = Arc::clone(&self.due_ms).try_lock_owned().ok();
        let Some(mut due_ms) = due_ms.filter(|due_ms| **due_ms <= now_ms) else {
            return Vec::new();
        };
        let profile = self.profile.clone();
        let cache = self.cache.clone();
        let reading = tokio::task::spawn_blocking(move || {
            *due_ms = now_ms + READ_AGAIN_MS;
            let profile = profile.and_then(|path| Profile::load(&path).ok());
            let mut addresses = profile.map(|profile| profile.seeds).unwrap_or_default();
            let is_newer =
                |cached: &View| cached.cluster == view.cluster && cached.ordinal() > view.ordinal();
            if let Some(cached) = cache.and_then(|one| one.load_any()).filter(is_newer) {
                let is_new = |address: &String| view.members.iter().all(|m| m.address != *address);
                addresses.extend(views::some_of(&cached.members, random).filter(is_new));
            }
            addresses
        });
        let read = tokio::time::timeout(READ_MAX, reading).await;
        read.ok().and_then(Result::ok).unwrap_or_default()
    }
}

/// The shortest time between two readings of the files.
const READ_AGAIN_MS: u64 = 1_000;
const READ_MAX: Duration = Duration::from_secs(2);
