//! Model checks of the Paxos rounds of `strong` buckets, over every trace of a few clients.

use annulet_protocol::register::{Change, Condition};
use annulet_simulator::rounds::model::{Act, Broken, Model};
use annulet_simulator::tier::by_tier;

fn set(number: u8, condition: Condition) -> Act {
    let value = number.to_string().into();
    let change = Change::Set {
        value,
        expires_at_ms: None,
        condition,
    };
    Act::Write(number, change)
}

fn put(number: u8) -> Act {
    set(number, Condition::Always)
}

fn create(number: u8) -> Act {
    set(number, Condition::Absent)
}

/// Each case's name, clients, rounds per operation and number of repairs.
fn cases() -> Vec<(&'static str, Vec<Vec<Act>>, u8, u8)> {
    let case = |name, first: &[Act], second: &[Act], rounds, learns| {
        (name, vec![first.to_vec(), second.to_vec()], rounds, learns)
    };
    vec![
        case(
            "a reserved ballot and another write",
            &[put(0), put(1)],
            &[put(2)],
            1,
            2,
        ),
        case("two that create", &[create(0)], &[create(1)], 2, 0),
        case(
            "two that create, and repair",
            &[create(0)],
            &[create(1)],
            1,
            2,
        ),
        case(
            "a reserved ballot and reads",
            &[put(0), put(1)],
            &[Act::Read, Act::Read],
            1,
            1,
        ),
        case(
            "a write and a resolve of it",
            &[put(0)],
            &[Act::Resolve(0)],
            2,
            0,
        ),
    ]
}

fn model(case: usize, broken: Broken) -> Model {
    let (_, clients, rounds, learns) = cases().swap_remove(case);
    model_of(clients, rounds, learns, broken)
}

fn model_of(clients: Vec<Vec<Act>>, rounds: u8, learns: u8, broken: Broken) -> Model {
    let mut model = Model::new(clients, broken);
    model.rounds = rounds;
    model.learns = learns;
    model
}

#[test]
fn no_trace_violates_an_invariant() {
    let cases = cases().into_iter().enumerate();
    // The last case is the smallest.
    for (index, (name, ..)) in cases.rev().take(by_tier(1, usize::MAX)) {
        match model(index, Broken::Nothing).check() {
            Ok(states) => println!("{name}: {states} states"),
            Err(why) => panic!("{name}: {why}"),
        }
    }
}

/// Whether any case detects the broken rule.
fn is_detected(broken: Broken) -> bool {
    (0..cases().len()).any(|case| model(case, broken).check().is_err())
}

#[test]
fn using_a_reservation_too_early_is_detected() {
    assert!(is_detected(Broken::ReservedEarly));
}

#[test]
fn replica_that_breaks_its_promise_is_detected() {
    assert!(is_detected(Broken::AcceptUnpromised));
}

#[test]
fn acknowledging_a_value_that_was_only_learned_is_detected() {
    assert!(is_detected(Broken::LearnedAcknowledged));
}

#[test]
fn losing_a_promise_in_a_crash_is_detected() {
    // With two concurrent creates, one can retry above the ballot that the other reserved.
    assert!(model(1, Broken::PromisesForgotten).check().is_err());
}

#[cfg(feature = "faults")]
mod faults {
    use super::*;
    use annulet_coordinator::client::Fault;

    /// Panics unless some case detects this client fault. The search starts at case `hint`, which
    /// is known to detect it.
    fn assert_detected(fault: Fault, hint: usize) {
        let count = cases().len();
        let noticed = (0..count).find(|turn| {
            let (_, mut clients, rounds, learns) = cases().swap_remove((hint + turn) % count);
            // The first client is explored last, so it reads after the other has written.
            clients.reverse();
            let mut model = model_of(clients, rounds, learns, Broken::Nothing);
            model.core_mut().fault = Some(fault);
            model.check().is_err()
        });
        let turn = noticed.unwrap_or_else(|| panic!("{fault:?} was not detected"));
        println!("{fault:?}: detected in case {}", (hint + turn) % count);
    }

    #[test]
    #[ignore = "long tier"]
    fn long_tier_reads_that_ignore_promises_are_detected() {
        assert_detected(Fault::PromisesIgnored, 3);
    }

    #[test]
    #[ignore = "long tier"]
    fn long_tier_mistaking_a_promise_for_a_reservation_is_detected() {
        assert_detected(Fault::ReservationStretched, 3);
    }

    #[test]
    fn checking_the_condition_before_the_op_id_is_detected() {
        assert_detected(Fault::ConditionFirst, 1);
    }
}
