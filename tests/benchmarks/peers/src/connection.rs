//! The interface that a store implements in order to be benchmarked.

use bytes::Bytes;
use std::future::Future;

/// One connection to a store; clones share it.
pub(crate) trait Connection: Clone + Send + 'static {
    /// Stores a value with the store's configured durability.
    fn put(&mut self, key: Bytes, value: Bytes) -> impl Future<Output = Result<(), String>> + Send;

    /// The length of the value, if there is one.
    fn get(&mut self, key: Bytes) -> impl Future<Output = Result<Option<usize>, String>> + Send;
}

/// The CA that verifies the server, and the client's optional certificate and key, all as PEM.
pub(crate) struct Credentials {
    pub(crate) authority: Vec<u8>,
    pub(crate) client: Option<ClientCredentials>,
}

pub(crate) struct ClientCredentials {
    pub(crate) certificate: Vec<u8>,
    pub(crate) key: Vec<u8>,
}
