//! Identifies a client's cluster in traces.

use super::{Bucket, Client};
use crate::net::host::Host;

/// The cluster that a client is connected to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Origin {
    /// The cluster's name. It is empty until a lazy client has connected.
    pub cluster: String,
    /// The host of the first seed.
    pub host: String,
    /// The port of the first seed.
    pub port: u16,
}

impl Origin {
    /// The cluster of a client. `None` in a forked process.
    pub fn of_client(client: &Client) -> Option<Self> {
        Self::of(client.owned.get().ok()?)
    }

    /// The cluster of a bucket. `None` in a forked process.
    pub fn of_bucket(bucket: &Bucket) -> Option<Self> {
        Self::of(&bucket.ours().ok()?.client)
    }

    fn of(client: &crate::Client) -> Option<Self> {
        let shared = client.shared();
        let (host, port) = shared.seeds.first()?.rsplit_once(':')?;
        Some(Self {
            cluster: shared.view().name.clone(),
            host: host.trim_matches(['[', ']']).into(),
            port: port.parse().ok()?,
        })
    }
}
