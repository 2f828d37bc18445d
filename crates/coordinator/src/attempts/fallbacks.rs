//! Lists the nodes that stand in for a key's replicas.

use crate::client::{Core, OpContext};
use annulet_protocol::ids::NodeId;

/// The size of the first group of fallbacks. Each later one makes four times as many in all.
pub(crate) const FALLBACKS_FIRST: usize = 8;

/// Reads a key's fallbacks from the view a few at a time, because the first usually succeeds.
#[derive(Debug, Default)]
pub(crate) struct FallbackList {
    wanted: usize,
    listed: usize,
}

impl FallbackList {
    /// The next group, with the nodes that are down last. The key's own replicas end the list.
    pub(crate) fn more(&mut self, core: &Core, ctx: &OpContext) -> Vec<NodeId> {
        if self.listed < self.wanted {
            return Vec::new();
        }
        self.wanted = (self.wanted * 4).max(FALLBACKS_FIRST);
        let home = ctx.home.unwrap_or(0);
        let replicas = ctx.replicas();
        let all = replicas.fallbacks(&ctx.view, ctx.hash, home, self.wanted);
        let mut more: Vec<_> = all.into_iter().skip(self.listed).collect();
        self.listed += more.len();
        more.sort_by_key(|node| core.peers.is_down(*node));
        more
    }
}
