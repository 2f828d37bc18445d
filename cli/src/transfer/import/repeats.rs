//! Refuses input in which a row would replace a different one with the same key.

use super::rows::Row;
use super::warnings::KEYS_MAX;
use crate::output;
use std::collections::HashMap;
use std::hash::BuildHasher;

/// The hashes of keys and their rows. It starts over after [`KEYS_MAX`] distinct keys.
#[derive(Default)]
pub(super) struct SeenRows(HashMap<u64, u64>);

impl SeenRows {
    /// Records a row, and says what to do if an earlier one with its key differs.
    pub(super) fn refusal(&mut self, row: &Row) -> Option<String> {
        let key = self.0.hasher().hash_one(&row.key);
        let content = self.0.hasher().hash_one((&row.value, row.lifetime));
        if self.0.len() == KEYS_MAX && !self.0.contains_key(&key) {
            self.0.clear();
        }
        (*self.0.entry(key).or_insert(content) != content).then(|| {
            format!(
                "{}: an earlier, different row also has the key {}, and would be lost; repeat \
                 --key for each part of the key, or pass --allow-repeated-keys to keep the last",
                row.position,
                output::brief(&row.key)
            )
        })
    }
}
