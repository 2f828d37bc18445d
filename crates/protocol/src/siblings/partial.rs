//! A context that covers only some of a record's siblings.

use super::Siblings;
use crate::ids::OpId;

impl Siblings {
    /// A context that overwrites these siblings and no others. It has no version vector and no
    /// base, because those would cover other siblings too.
    #[must_use]
    pub fn context_of(&self, ops: &[OpId]) -> Self {
        let mut past = self.context().past;
        past.retain(|op, _| ops.contains(op));
        Self {
            past,
            ..Self::default()
        }
    }
}
