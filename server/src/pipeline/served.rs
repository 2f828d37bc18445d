//! The view in effect on this node, encoded once for all requests.

use annulet_protocol::codec;
use annulet_protocol::features;
use annulet_protocol::ids::NodeId;
use annulet_protocol::message::{DiskState, Heartbeat};
use annulet_protocol::view::View;
use annulet_replica::rebalance::ownership::OwnershipChange;
use arc_swap::ArcSwap;
use bytes::Bytes;
use http::HeaderValue;
use std::sync::Arc;
use tokio::sync::{OnceCell, watch};

/// Higher levels gain little, because preference lists are close to random.
const ZSTD_LEVEL: i32 = 3;

/// A view and its encoding.
#[derive(Clone, Debug)]
pub(crate) struct ServedView {
    pub(crate) view: Arc<View>,
    pub(crate) encoded: Bytes,
    /// Filled on first use.
    compressed: Arc<OnceCell<Option<Bytes>>>,
    /// The HTTP entity tag of `encoded`.
    pub(crate) tag: HeaderValue,
    /// The newly assigned ranges that must still be cleared.
    pub(crate) unready: Arc<[OwnershipChange]>,
}

impl ServedView {
    pub(crate) fn new(view: Arc<View>) -> Self {
        let encoded = codec::encode(&*view);
        let tag = HeaderValue::try_from(codec::view_tag(&encoded));
        Self {
            encoded: encoded.into(),
            compressed: Arc::default(),
            tag: tag.expect("digits and quotes can stand in a header"),
            view,
            unready: Arc::default(),
        }
    }

    /// The compressed encoding, or `None` if compression fails. It is computed lazily, because a
    /// large cluster's view takes megabytes and most epochs are superseded before any request.
    pub(crate) async fn compressed(&self) -> Option<Bytes> {
        // Thousands of clients may ask at once, and share one compression.
        let compress = || async {
            let encoded = self.encoded.clone();
            let compress = move || zstd::bulk::compress(&encoded, ZSTD_LEVEL);
            let compressed = tokio::task::spawn_blocking(compress).await.ok()?;
            compressed.ok().map(Bytes::from)
        };
        self.compressed.get_or_init(compress).await.clone()
    }

    pub(crate) fn with_unready(self: &Arc<Self>, unready: Vec<OwnershipChange>) -> Arc<Self> {
        Arc::new(Self {
            unready: unready.into(),
            ..Self::clone(self)
        })
    }

    /// This node's heartbeat, without store incarnations, clock status and repair status. `first`
    /// is the number of its log's first epoch.
    pub(crate) fn heartbeat(
        &self,
        node: NodeId,
        time_ms: u64,
        disk: DiskState,
        first: u64,
    ) -> Heartbeat {
        Heartbeat {
            cluster: self.view.cluster,
            node,
            epoch: self.view.epoch,
            time_ms,
            disk,
            clock_off: false,
            hash: self.view.tip.hash,
            first,
            generation: self.view.tip.generation,
            store: None,
            known: None,
            peer_address: None,
            feature_level: features::SUPPORTED,
            safe_ms: None,
            repair_lag: None,
            recovering: false,
            start: None,
            replaces: Vec::new(),
            stop: None,
            uptime_s: None,
        }
    }
}

/// The view in effect. A new view applies to reads immediately, and to writes between two batches,
/// because only the writer thread installs it.
#[derive(Debug)]
pub(crate) struct Current {
    view: ArcSwap<ServedView>,
    changed: watch::Sender<()>,
}

impl Current {
    pub(crate) fn new(view: Arc<ServedView>) -> Self {
        Self {
            view: ArcSwap::new(view),
            changed: watch::Sender::new(()),
        }
    }

    pub(crate) fn load(&self) -> Arc<ServedView> {
        self.view.load_full()
    }

    pub(crate) fn set(&self, view: Arc<ServedView>) {
        self.view.store(view);
        self.changed.send_replace(());
    }

    /// Signals each new view.
    pub(crate) fn changes(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster_file::{ClusterFile, MemberEntry};
    use annulet_protocol::ids::ClusterId;

    #[tokio::test]
    async fn view_is_compressed_lazily_and_only_once() {
        let members = (1..4).map(MemberEntry::plain).collect();
        let file = ClusterFile::new(ClusterId([1; 16]), "test", members);
        let first = Arc::new(ServedView::new(Arc::new(file.view().unwrap())));
        let emptied = first.with_unready(Vec::new());
        assert!(emptied.compressed.get().is_none());
        let compressed = emptied.compressed().await.unwrap();
        let whole = zstd::bulk::decompress(&compressed, first.encoded.len()).unwrap();
        assert_eq!(whole, first.encoded);
        let again = first.compressed().await.unwrap();
        assert_eq!(again.as_ptr(), compressed.as_ptr());
    }
}
