//! Invalid operations on siblings records, for tests that inject bugs.

use super::Siblings;
use crate::clock::Stamp;
use crate::ids::OpId;

impl Siblings {
    /// A copy with only this operation's sibling, as if all others were overwritten.
    #[must_use]
    pub fn only(&self, op: &OpId) -> Self {
        let mut only = self.clone();
        only.siblings.retain(|sibling, _| sibling == op);
        only
    }

    /// A copy that has forgotten that this operation was overwritten.
    #[must_use]
    pub fn forgetting(&self, op: &OpId) -> Self {
        let mut forgetting = self.clone();
        forgetting.past.remove(op);
        forgetting
    }

    /// A copy without a base, which knows only its own dots and its vector.
    #[must_use]
    pub fn without_base(&self) -> Self {
        let mut without = self.clone();
        without.base = Stamp::default();
        for minting in self.iter().flat_map(|sibling| &sibling.minted) {
            let known = without.vector.entry(minting.dot.actor).or_default();
            *known = (*known).max(minting.dot.stamp);
        }
        without
    }
}
