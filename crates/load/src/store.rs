//! The interface between the generator and a store.

use bytes::Bytes;
use std::fmt::Display;

/// A client of the store under load. Each caller has its own clone.
pub trait Store: Clone + Send + 'static {
    type Error: Display + Send;

    /// The name under which an error is counted.
    fn error_kind(error: &Self::Error) -> &'static str;

    /// Returns whether the key has a value.
    fn get(&mut self, key: String) -> impl Future<Output = Result<bool, Self::Error>> + Send;

    fn put(
        &mut self,
        key: String,
        value: Bytes,
    ) -> impl Future<Output = Result<(), Self::Error>> + Send;

    /// The read of a read-modify-write. A store with version vectors keeps the context for the put.
    fn get_for_update(
        &mut self,
        key: String,
    ) -> impl Future<Output = Result<bool, Self::Error>> + Send {
        self.get(key)
    }

    /// Returns one result per key. By default it reads them one after the other.
    fn multi_get(
        &mut self,
        keys: Vec<String>,
    ) -> impl Future<Output = Vec<Result<bool, Self::Error>>> + Send {
        async move {
            let mut results = Vec::new();
            for key in keys {
                results.push(self.get(key).await);
            }
            results
        }
    }

    /// Returns one result per entry. By default it writes them one after the other.
    fn multi_put(
        &mut self,
        entries: Vec<(String, Bytes)>,
    ) -> impl Future<Output = Vec<Result<(), Self::Error>>> + Send {
        async move {
            let mut results = Vec::new();
            for (key, value) in entries {
                results.push(self.put(key, value).await);
            }
            results
        }
    }
}
