//! The sources in other regions. Those of one region share a link, and so one [`Window`].

use crate::transfer::Window;
use annulet_protocol::ids::NodeId;
use annulet_protocol::view::View;
use std::collections::BTreeMap;

/// The windows outlast the pause between two groups of moves.
#[derive(Clone, Debug, Default)]
pub(super) struct Remote {
    regions: BTreeMap<NodeId, String>,
    windows: BTreeMap<String, Window>,
}

impl Remote {
    /// Takes the sources of a new view.
    pub(super) fn follow(
        &mut self,
        view: &View,
        own: NodeId,
        sources: impl Iterator<Item = NodeId>,
    ) {
        let region = |node| view.member(node).map(|member| &member.region);
        self.regions.clear();
        for source in sources.filter(|source| region(*source) != region(own)) {
            let name = || region(source).cloned().unwrap_or_default();
            self.regions.entry(source).or_insert_with(name);
        }
        for name in self.regions.values() {
            self.windows.entry(name.clone()).or_insert(Window::YIELDING);
        }
    }

    pub(super) fn contains(&self, source: NodeId) -> bool {
        self.regions.contains_key(&source)
    }

    /// `None`: the source is in this node's region.
    pub(super) fn window(&self, source: NodeId) -> Option<Window> {
        self.windows.get(self.regions.get(&source)?).copied()
    }

    pub(super) fn window_mut(&mut self, source: NodeId) -> Option<&mut Window> {
        self.windows.get_mut(self.regions.get(&source)?)
    }

    /// Whether two remote sources share a window.
    pub(super) fn is_shared(&self, one: NodeId, other: NodeId) -> bool {
        self.regions.get(&one) == self.regions.get(&other)
    }

    /// The most requests to one remote source. If it shares its window it gets half, because it
    /// may hang.
    pub(super) fn requests_max(&self, source: NodeId) -> Option<usize> {
        let requests = self.window(source)?.requests();
        let mut others = self.regions.keys().filter(|other| **other != source);
        let is_shared = others.any(|other| self.is_shared(source, *other));
        Some(if is_shared { requests / 2 } else { requests })
    }
}
