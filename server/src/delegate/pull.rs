//! Read repair for a read-only client: this node reads the key from the nodes that the client names
//! and merges their records into its own.

use super::unreachable;
use crate::clock;
use crate::peers::request::ask_one;
use crate::state::State;
use annulet_coordinator::read::pull::{question, repair};
use annulet_protocol::codec;
use annulet_protocol::delegate::Pull;
use annulet_protocol::message::{Answer, Refusal, Written};
use std::time::Instant;

/// Every step names the client's `epoch`, so that it is refused if the key's replicas have changed
/// since the client chose them.
pub(super) async fn run(
    state: &State,
    epoch: u64,
    pull: Pull,
    deadline: Instant,
) -> Result<Answer, Refusal> {
    let view = state.view();
    let bytes_max = codec::request_bytes_max(view.value_bytes_max as usize);
    let limits = || (deadline.saturating_duration_since(clock::now()), bytes_max);
    let mut newest = None;
    for &source in &pull.from {
        let failed = |why| unreachable(format!("cannot read the key from node {source}: {why}"));
        let read = question(&view, &pull, source);
        let answer = ask_one(state, source, epoch, read, limits()).await;
        let head = answer.as_ref().ok().and_then(Answer::head);
        newest = newest.max(head.map(|head| head.version));
        let write = answer.and_then(|answer| repair(&pull, answer));
        match ask_one(state, state.node, epoch, write.map_err(failed)?, limits()).await {
            Ok(Answer::Written(written)) => newest = newest.max(written.superseded),
            Ok(refused) => return Ok(refused),
            Err(why) => return Err(unreachable(why)),
        }
    }
    let replaced = pull.version.filter(|read| newest > Some(*read));
    Ok(Answer::Written(Written {
        superseded: replaced.and(newest),
        was_stored: replaced.map(|read| state.pipeline.was_stored(&read)),
    }))
}
