//! The first greetings after the start: one of the others may know that the data which this server
//! has is not what its member had. Who must have answered before this server does is said by
//! [`may_answer`].

use super::{GREETING, Peer, incarnation, peers_at_start, say_hello};
use crate::clock;
use crate::state::State;
use annulet_replica::metadata::incarnation::{Greetings, ages_at_start, may_answer};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// Time until the others are greeted again, and between two looks at the time.
const AGAIN: Duration = Duration::from_millis(100);
/// Longest time that this server waits for others to hear that its data is in use.
const TOLD: Duration = Duration::from_millis(500);

/// Returns when this server may answer, as far as the others know. Never, if it must not.
pub(crate) async fn run(state: &Arc<State>) {
    let ages = match state.known.is_new() {
        true => {
            wait(state).await;
            true
        }
        // The others are greeted on and on, so who knows better still ends this server.
        false => {
            let greetings = round(state).await;
            greetings.is_some_and(ages_at_start)
        }
    };
    // Before anything is answered: what is acknowledged from now on is lacking in older copies.
    let failed = ages && incarnation::age(state).await.is_err();
    if ages && !failed {
        // The others hear of it first: such a copy may be put back a moment later.
        let _ = timeout(TOLD, super::round(state, peers_at_start(state))).await;
    }
    if failed || state.epochs.ended().is_some() {
        std::future::pending::<()>().await;
    }
}

/// Until this server's data is known to be the first of its member.
async fn wait(state: &Arc<State>) {
    let mut told = false;
    while round(state).await.is_none() {
        if !told {
            tracing::info!(
                "this node has no data yet, and will serve once half of the other nodes have \
                 answered it; start them too"
            );
            told = true;
        }
        sleep(AGAIN).await;
    }
}

/// Greets the others. Says how far that came if this server may answer, as far as they know.
async fn round(state: &Arc<State>) -> Option<Greetings> {
    let peers = peers_at_start(state);
    let (is_new, began) = (state.known.is_new(), clock::now());
    let mut greetings = Greetings {
        others: peers.len(),
        answered: 0,
        awaited: peers.len(),
    };
    let mut under_way = JoinSet::new();
    for peer in peers {
        let state = Arc::clone(state);
        under_way.spawn(async move { answers(&state, &peer, is_new).await });
    }
    loop {
        let waited_ms = clock::since(began).as_millis() as u64;
        let may = may_answer(is_new, greetings, waited_ms);
        if may || greetings.awaited == 0 {
            return (may && state.epochs.ended().is_none()).then_some(greetings);
        }
        if let Ok(answer) = timeout(AGAIN, under_way.join_next()).await {
            greetings.awaited -= 1;
            greetings.answered += usize::from(matches!(answer, Some(Ok(true))));
        }
    }
}

/// Greets a peer. A server with data does so until that answers: where all start at the same time,
/// the first one finds nobody. One without data begins another round.
async fn answers(state: &Arc<State>, peer: &Peer, is_new: bool) -> bool {
    loop {
        let greeted = timeout(GREETING, say_hello(state, peer)).await;
        let answered = greeted.is_ok_and(|greeted| greeted.is_ok());
        if answered || is_new || state.epochs.ended().is_some() {
            return answered;
        }
        sleep(AGAIN).await;
    }
}
