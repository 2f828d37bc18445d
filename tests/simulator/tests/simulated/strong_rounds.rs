//! Seeded simulations of the Paxos rounds of `strong` buckets. Each history must be linearizable.

use annulet_simulator::rounds::history::Seen;
use annulet_simulator::rounds::{Setup, World};
use annulet_simulator::tier;

/// Seeds of the long tier.
const SEEDS: u64 = 2_000;

#[test]
fn every_history_is_linearizable() {
    let mut failed = Vec::new();
    let mut successes = 0;
    let mut unknown = 0;
    let mut all = 0;
    for seed in tier::seeds(200, SEEDS) {
        let history = World::new(Setup::new(seed)).run();
        successes += history.successes();
        unknown += history.count(|seen| seen == Seen::Lost);
        all += history.count(|_| true);
        if let Err(why) = history.check() {
            failed.push(format!("SEED={seed} SEEDS=1: {why}"));
        }
    }
    println!("{all} operations, {successes} with a result, {unknown} of unknown outcome");
    assert!(failed.is_empty(), "{}", failed.join("\n"));
    assert!(successes * 10 > all * 8, "{successes} of {all}");
}

#[test]
fn no_client_starves_under_contention() {
    for seed in 0..20 {
        let setup = Setup {
            clients: 32,
            operations: 20,
            timeout_ms: 20_000,
            steady: true,
            updates: true,
            repairs: false,
            lossy: 0,
            deadly: 0,
            padding: 0,
            expiring: false,
            ..Setup::new(seed)
        };
        let history = World::new(setup).run();
        assert_eq!(history.check(), Ok(()), "seed {seed}");
        let lost = history.count(|seen| seen == Seen::Lost);
        let late = history.count(|seen| seen == Seen::NotApplied);
        let took_ms = history.took_ms();
        println!("seed {seed}: {lost} of unknown outcome, {late} too late, {took_ms} ms");
        assert_eq!((lost, late), (0, 0), "seed {seed}");
    }
}

#[cfg(feature = "faults")]
mod faults {
    use super::*;
    use annulet_coordinator::client::Fault;
    use annulet_replica::rules::Fault as OwnerFault;
    use annulet_simulator::pins::check_pin;

    /// Whether some history exposes the fault. The search starts at a seed that is known to.
    fn is_detected(hint: u64, change: impl Fn(&mut Setup)) -> bool {
        let all = SEEDS * 10;
        let found = (hint..all).chain(0..hint).find(|seed| {
            let mut setup = Setup::new(*seed);
            change(&mut setup);
            World::new(setup).run().check().is_err()
        });
        found
            .inspect(|seed| check_pin("a fault", hint, *seed))
            .is_some()
    }

    #[test]
    fn injected_client_faults_are_detected() {
        let missed: Vec<_> = [
            (Fault::PromisesIgnored, 386),
            (Fault::ReservationStretched, 15_644),
            (Fault::ReservedEarly, 5_720),
            (Fault::ConditionFirst, 11),
            (Fault::ExpiryUnsettled, 8_145),
            (Fault::ReadUnsettled, 8_022),
            (Fault::OneAccepts, 17),
        ]
        .into_iter()
        .filter(|(fault, hint)| !is_detected(*hint, |setup| setup.client_fault = Some(*fault)))
        .collect();
        assert_eq!(missed, []);
    }

    #[test]
    fn replica_that_breaks_its_promises_is_detected() {
        let fault = OwnerFault::AcceptUnpromised;
        assert!(is_detected(1, |setup| setup.replica_fault = Some(fault)));
    }
}
