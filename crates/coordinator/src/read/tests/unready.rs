//! A read at `all`, whose third replica is new and not ready yet.

use super::*;
use crate::policy::retry::TRIES_MAX;
use annulet_protocol::message::Refusal;

/// The longest backoff between two attempts.
const BACKOFF_MS: u64 = 500;

/// A read with a minute to finish, by a client that has used up its retry budget.
fn patient_read() -> Rig<ReadOperation> {
    let mut core = core();
    while core.retries.spend() {}
    let mut ctx = begin(&mut core, Side::Read, Level::All);
    ctx.deadline_ms += 60_000;
    Rig::new(core, ReadOperation::new(ctx, false).unwrap())
}

/// Has the third replica refuse until the read ends, or many more times than others are tried.
fn refuse(rig: &mut Rig<ReadOperation>) {
    for _ in 0..3 * TRIES_MAX {
        if rig.done.is_none() {
            rig.answer(3, Answer::Refused(Refusal::unready()));
            rig.pass(BACKOFF_MS);
        }
    }
}

#[test]
fn it_is_retried_without_a_budget_until_it_is_ready() {
    let mut rig = patient_read();
    rig.answer(1, ABSENT);
    rig.answer(2, ABSENT);
    refuse(&mut rig);
    rig.answer(3, ABSENT);
    assert_eq!(value(&rig), Some(None));
}

#[test]
fn it_is_not_awaited_during_an_outage() {
    let mut rig = patient_read();
    rig.answer(1, ABSENT);
    rig.respond(2, 1, Err(unanswered()));
    refuse(&mut rig);
    assert_eq!(error(&rig), Some(ErrorKind::Unavailable));
    let attempts = asked(&rig).into_iter().filter(|node| *node == NodeId(3));
    assert!(attempts.count() <= TRIES_MAX as usize);
}
