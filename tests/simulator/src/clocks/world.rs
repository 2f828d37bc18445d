//! Runs operations, and judges their results by true time.

use super::Fault;
use super::client::{Client, Key, Request};
use super::cluster::{Cluster, bucket_of};
use annulet_coordinator::Outcome;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};

/// The name of the oracle that failed, and the details.
pub type Violation = (&'static str, String);
pub(super) type Step = Result<(), Violation>;

/// The time between operations, and the tolerance for an expiry, in milliseconds.
const GAP_MS: u64 = 50;
/// A client's clock follows timestamps that are up to this many milliseconds ahead.
const FOLLOWS_MS: u64 = 500;

pub(super) struct World {
    pub(super) cluster: Cluster,
    pub(super) clients: [Client; 3],
    /// The clock errors that have been drawn.
    pub(super) skews: BTreeSet<i64>,
    keys: BTreeMap<(u32, usize), Expected>,
}

#[derive(Debug, Default)]
struct Expected {
    acknowledged: State,
    /// The writes with an unknown outcome, which can take effect at any time.
    unknown: Vec<State>,
}

/// A value, and the true time at which it expires. The default is an absent key.
#[derive(Clone, Debug, Default)]
struct State {
    value: Bytes,
    until_ms: u64,
}

impl World {
    pub(super) fn new(seed: u64, nodes: usize, fault: Option<Fault>) -> Self {
        let mut cluster = Cluster::new(seed, nodes, fault);
        Self {
            clients: std::array::from_fn(|_| Client::connect(&mut cluster, 0)),
            cluster,
            skews: BTreeSet::new(),
            keys: BTreeMap::new(),
        }
    }

    pub(super) fn call(
        &mut self,
        client: usize,
        key: Key,
        request: Request,
        must_succeed: bool,
    ) -> Step {
        self.cluster.wait(GAP_MS);
        let began_ms = self.cluster.true_ms;
        let value = Bytes::from(began_ms.to_string());
        let result = self.clients[client].call(&mut self.cluster, key, request, &value);
        let expected = self.keys.entry((bucket_of(key.0), key.1)).or_default();
        let until_ms = match request {
            Request::Put(ttl_ms) => ttl_ms.map_or(u64::MAX, |ttl_ms| began_ms + ttl_ms),
            Request::Get | Request::Delete => 0,
        };
        let about = || format!("{request:?} of {key:?} by client {client} at {began_ms}");
        match result {
            Ok(values) if request == Request::Get => {
                if let Some(oracle) = expected.violated(&values, self.cluster.true_ms) {
                    return Err((oracle, format!("{}: {values:?}, {expected:?}", about())));
                }
            }
            Ok(_) => expected.acknowledged = State { value, until_ms },
            Err(error) if must_succeed => {
                return Err(("writable", format!("{}: {error}", about())));
            }
            Err(error) if error.outcome() == Some(Outcome::Unknown) => {
                expected.unknown.push(State { value, until_ms });
            }
            Err(_) => {}
        }
        Ok(())
    }
}

impl Expected {
    /// The oracle that a read of these values violates.
    fn violated(&self, values: &[Bytes], now_ms: u64) -> Option<&'static str> {
        let states = || self.unknown.iter().chain([&self.acknowledged]);
        if values.is_empty() && states().all(|state| state.until_ms > now_ms + FOLLOWS_MS) {
            return Some("lost");
        }
        values
            .iter()
            .find_map(|value| match states().find(|state| state.value == value) {
                Some(state) => (state.until_ms < now_ms - GAP_MS).then_some("expired"),
                None => Some("lost"),
            })
    }
}
