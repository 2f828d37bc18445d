//! Invalid operations on siblings records, for tests that inject bugs.

use super::Siblings;
use crate::ids::OpId;
use crate::timestamp::Stamp;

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
        for sibling_dot in self.iter().flat_map(|sibling| &sibling.dots) {
            let known = without.vector.entry(sibling_dot.dot.actor).or_default();
            *known = (*known).max(sibling_dot.dot.stamp);
        }
        without
    }
}
