//! Merging of siblings by the application, as a single step that any language binding can drive.

use super::read::SiblingsDone;
use bytes::Bytes;

/// The result of a read, whose siblings the application merges if there are several.
///
/// ```
/// # use annulet_coordinator::siblings::resolve::Resolution;
/// # fn longest(values: &[bytes::Bytes]) -> bytes::Bytes {
/// #     values.iter().max_by_key(|value| value.len()).cloned().unwrap_or_default()
/// # }
/// # fn example(mut found: Resolution) {
/// if let Some(values) = found.unmerged() {
///     let merged = longest(&values);
///     found.merge(merged);
/// }
/// # }
/// ```
#[derive(Clone, Debug, PartialEq)]
pub struct Resolution {
    done: SiblingsDone,
}

impl Resolution {
    /// Wraps the result of a read.
    pub fn new(done: SiblingsDone) -> Self {
        Self { done }
    }

    /// The siblings to merge, in the same order for every reader. `None` if there are fewer than
    /// two, or they are already merged.
    pub fn unmerged(&self) -> Option<Vec<Bytes>> {
        let stands = self.done.merged.is_none() && self.done.values.len() > 1;
        let values = self.done.values.iter();
        stands.then(|| values.map(|one| one.write.value.clone()).collect())
    }

    /// Sets the merged value. It is stored only if the application writes it with this context.
    pub fn merge(&mut self, value: Bytes) {
        self.done.merged = Some(value);
    }

    /// The read's result, including the merged value.
    pub fn finish(self) -> SiblingsDone {
        self.done
    }
}
