//! Finds members whose address in the view is stale.
//!
//! A member that moves asks the voters to record its new address, at their addresses in the view.
//! If most voters move at once, no node can reach a majority that way. So a node that is cut off
//! probes its seeds, and uses the addresses that it discovers until the metadata log has new ones.

use super::link::{Link, Reuse};
use super::{HEARTBEAT_TIMEOUT, Peer, send_heartbeat};
use crate::state::State;
use annulet_protocol::ids::NodeId;
use annulet_protocol::route::{Empty, Status};
use annulet_protocol::sync::Mutex;
use annulet_protocol::view::View;
use std::collections::BTreeMap;
use std::sync::{Arc, MutexGuard};
use tokio::task::JoinSet;
use tokio::time::timeout;

/// The discovered addresses of members.
#[derive(Debug, Default)]
pub(crate) struct Moved(Mutex<BTreeMap<NodeId, Found>>);

#[derive(Debug)]
struct Found {
    address: String,
    /// The member's address in the view at the time of the discovery.
    listed: String,
}

impl Moved {
    /// The address at which to reach a member that the view has at `listed`.
    pub(crate) fn address(&self, node: NodeId, listed: &str) -> String {
        let mut all = self.lock();
        // A newer address in the view wins, even if it later reverts to the old one.
        if all.get(&node).is_some_and(|found| found.listed != listed) {
            all.remove(&node);
        }
        let found = all.get(&node);
        found.map_or(listed, |found| &found.address).to_owned()
    }

    fn record(&self, node: NodeId, found: Found) {
        self.lock().insert(node, found);
    }

    /// Drops a discovered address that no longer answers.
    pub(super) fn forget(&self, node: NodeId) {
        self.lock().remove(&node);
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, Found>> {
        self.0.lock()
    }
}

/// Whether a node reaches too few peers to decide or learn epochs. A voter needs a majority of the
/// voters. Any other node rarely contacts voters, and can learn epochs from any peer.
fn is_cut_off(view: &View, own: NodeId, is_heard: impl Fn(NodeId) -> bool) -> bool {
    let voters = &view.tip.keepers;
    if !voters.contains(&own) {
        return !view.members.iter().any(|member| is_heard(member.id));
    }
    let there = voters
        .iter()
        .filter(|node| **node == own || is_heard(**node));
    2 * there.count() <= voters.len()
}

/// Probes the seeds for members, if this node is cut off.
pub(super) async fn seek(state: &Arc<State>) {
    if !is_cut_off(&state.view(), state.node, |node| state.peers.is_heard(node)) {
        return;
    }
    let mut looks = JoinSet::new();
    for address in state.seeds.clone() {
        let state = Arc::clone(state);
        looks.spawn(async move {
            if let Ok(Err(why)) = timeout(HEARTBEAT_TIMEOUT, look(&state, &address)).await {
                tracing::debug!(%address, %why, "found no cluster member at a `join` address");
            }
        });
    }
    while looks.join_next().await.is_some() {}
}

/// Records the address of the node at `address`, if it is a member without a recent heartbeat.
async fn look(state: &Arc<State>, address: &str) -> Result<(), String> {
    let view = state.view();
    let mut link = Link::open(view.cluster, &state.links.tls, address).await?;
    let node = link.ask::<Status>(&Empty).await?.report.node;
    let Some(member) = view.member(node) else {
        return Ok(());
    };
    if node == state.node || state.peers.is_heard(node) {
        return Ok(());
    }
    let address = address.to_owned();
    let peer = Peer {
        node,
        address,
        reuse: Reuse::Brief,
    };
    // The heartbeat comes first, so that a node with a lost store stops before it is used.
    let heard = send_heartbeat(state, &peer).await?;
    state.peers.lock().insert(node, heard);
    let found = Found {
        address: peer.address,
        listed: member.address.clone(),
    };
    tracing::info!(%node, ?found, "found a cluster member through a `join` address");
    state.links.moved.record(node, found);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster_file::{ClusterFile, MemberEntry};
    use crate::peers::{Heard, next_peers, round};
    use crate::support::{Authority, NODE, member, write_files};
    use crate::{Config, Server};
    use annulet_protocol::ids::ClusterId;

    fn found(address: &str, listed: &str) -> Found {
        Found {
            address: address.into(),
            listed: listed.into(),
        }
    }

    #[test]
    fn discovered_address_is_used_until_the_view_changes_the_address() {
        let moved = Moved::default();
        let node = NodeId(1);
        moved.record(node, found("new:1", "old:1"));
        assert_eq!(moved.address(node, "old:1"), "new:1");
        assert_eq!(moved.address(NodeId(2), "old:1"), "old:1");
        assert_eq!(moved.address(node, "newer:1"), "newer:1");
        assert_eq!(
            moved.address(node, "old:1"),
            "old:1",
            "the discovered address must be forgotten"
        );
    }

    #[tokio::test]
    async fn unreachable_discovered_address_falls_back_to_the_view() {
        let directory = tempfile::tempdir().unwrap();
        let other = NodeId(2);
        let members = vec![member(NODE, "localhost:1"), member(other, "localhost:2")];
        let files = write_files(directory.path(), &Authority::new(), members);
        let config = Config {
            advertise: Some("localhost:1".into()),
            ..files
        };
        let server = Server::bind(config).await.unwrap();
        let state = &server.state;
        let moved = &server.state.links.moved;
        let heard = Heard {
            at: crate::clock::now(),
            disagrees: false,
        };
        state.peers.lock().insert(other, heard);
        moved.record(other, found("localhost:3", "localhost:2"));
        round(state, next_peers(state)).await;
        assert_eq!(moved.address(other, "localhost:2"), "localhost:2");
    }

    #[test]
    fn voter_is_isolated_without_a_majority_and_non_voter_without_any_peer() {
        let members = (1..=7).map(MemberEntry::plain).collect();
        let file = ClusterFile::new(ClusterId([1; 16]), "test", members);
        let view = file.view().unwrap();
        let voters = &view.tip.keepers;
        assert_eq!(voters.len(), 5);
        let other = view.members.iter().find(|m| !voters.contains(&m.id));
        let other = other.unwrap().id;
        for (own, heard, expected) in [
            (voters[0], &voters[1..2], true),
            (voters[0], &voters[1..3], false),
            (other, &voters[..0], true),
            (other, &voters[..1], false),
        ] {
            let is = is_cut_off(&view, own, |node| heard.contains(&node));
            assert_eq!(is, expected, "{own} hears {heard:?}");
        }
    }
}
