//! Connects another store to the load generator, and stores the keys before a run.

use crate::connection::Connection;
use annulet_load::{Keys, Store, Values};
use bytes::Bytes;
use rand::SeedableRng;
use rand_chacha::ChaCha8Rng;
use tokio::task::JoinSet;

/// A connection whose reads fail unless they find a value of the expected size.
#[derive(Clone)]
pub(crate) struct Checked<C> {
    pub(crate) connection: C,
    pub(crate) value_size: usize,
}

impl<C: Connection> Store for Checked<C> {
    type Error = String;

    fn error_kind(_: &String) -> &'static str {
        "Failed"
    }

    async fn get(&mut self, key: String) -> Result<bool, String> {
        match self.connection.get(key.into()).await? {
            Some(length) if length == self.value_size => Ok(true),
            Some(length) => Err(format!("a value has the wrong size, {length} bytes")),
            None => Err("a key is missing".to_owned()),
        }
    }

    async fn put(&mut self, key: String, value: Bytes) -> Result<(), String> {
        self.connection.put(key.into(), value).await
    }
}

/// Stores every key once.
pub(crate) async fn store_keys(
    stores: &[Checked<impl Connection>],
    keys: u64,
    values: &Values,
) -> Result<(), String> {
    let mut callers = JoinSet::new();
    let loaders = (LOAD_BYTES / stores[0].value_size).clamp(1, LOADERS);
    for (caller, store) in (0..loaders as u64).zip(stores.iter().cycle()) {
        let mut store = store.clone();
        let values = values.clone();
        let mut random = ChaCha8Rng::seed_from_u64(caller);
        callers.spawn(async move {
            for key in (caller..keys).step_by(loaders).map(Keys::name) {
                store.put(key, values.next(&mut random)).await?;
            }
            Ok::<(), String>(())
        });
    }
    while let Some(ended) = callers.join_next().await {
        let stored = ended.map_err(|error| error.to_string())?;
        stored.map_err(|error| format!("while storing the keys: {error}"))?;
    }
    Ok(())
}

/// Callers that store the keys.
const LOADERS: usize = 256;
/// Bytes in flight while the keys are stored, so that large values do not time out in a queue.
const LOAD_BYTES: usize = 4 << 20;
