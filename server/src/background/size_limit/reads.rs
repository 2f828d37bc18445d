//! Asks the other replicas when the candidates for eviction were last read.

use crate::peers::link::Reuse;
use crate::state::State;
use annulet_protocol::codec;
use annulet_protocol::hash::KeyHash;
use annulet_protocol::ids::NodeId;
use annulet_replica::size_limit::recency::{self, MESSAGE_BYTES_MAX};
use futures_util::future::join_all;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::timeout;

const PATH: &str = "/v1/peer/reads";
/// The longest wait for a replica. It allows for a round trip between continents.
const WAIT: Duration = Duration::from_millis(500);
/// The request timeout. It exceeds [`WAIT`], so that connecting to a distant replica can finish.
const REQUEST: Duration = Duration::from_secs(2);

type Reads = Vec<(KeyHash, u64)>;

/// The replicas whose answer is overdue, or whose last request failed slowly, each with whether a
/// request is in flight. Eviction does not wait for them until they answer again.
#[derive(Debug, Default)]
pub(super) struct Silent(Mutex<BTreeMap<NodeId, bool>>);

/// Sends the questions, and wakes the task when the reads can be received.
pub(super) fn ask(
    state: &Arc<State>,
    questions: BTreeMap<NodeId, Vec<KeyHash>>,
    silent: &Arc<Silent>,
) -> oneshot::Receiver<Reads> {
    let (sender, receiver) = oneshot::channel();
    let state = Arc::clone(state);
    let silent = Arc::clone(silent);
    tokio::spawn(async move {
        let view = state.view();
        silent.lock().retain(|peer, _| view.member(*peer).is_some());
        let each = |(peer, keys)| ask_one(&state, &silent, peer, keys);
        let reads = join_all(questions.into_iter().map(each)).await;
        // The receiver is gone if the epoch has changed.
        drop(sender.send(reads.into_iter().flatten().flatten().collect()));
        state.background.meters.answered.notify_one();
    });
    receiver
}

async fn ask_one(
    state: &Arc<State>,
    silent: &Arc<Silent>,
    peer: NodeId,
    keys: Vec<KeyHash>,
) -> Option<Reads> {
    let claim = |is_asked: &mut bool| std::mem::replace(is_asked, true);
    let was_asked = silent.lock().get_mut(&peer).map(claim);
    if was_asked == Some(true) {
        return None;
    }
    let state = Arc::clone(state);
    let silent = Arc::clone(silent);
    let (sender, receiver) = oneshot::channel();
    tokio::spawn(async move {
        let view = state.view();
        let message = (PATH, codec::encode(&recency::question(&keys)));
        let limits = (REQUEST, MESSAGE_BYTES_MAX);
        let request = state.links.post(&view, peer, message, limits, Reuse::Brief);
        let mut request = std::pin::pin!(request);
        let Ok(answer) = timeout(WAIT, &mut request).await else {
            silent.lock().insert(peer, true);
            drop(sender);
            match request.await {
                Ok(_) => silent.lock().remove(&peer),
                Err(_) => silent.lock().insert(peer, false),
            };
            return;
        };
        silent.lock().remove(&peer);
        // A node that is down or runs an older version fails at once, and has no reads.
        let now_ms = state.pipeline.clock().now_ms();
        let ages = answer.ok().and_then(|body| codec::decode_bytes(&body).ok());
        drop(sender.send(recency::reads(&keys, &ages.unwrap_or_default(), now_ms)));
    });
    match was_asked {
        None => receiver.await.ok(),
        Some(_) => None,
    }
}

impl Silent {
    /// Every change is one call, so a poisoned lock is still usable.
    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, bool>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
