//! Wrong clocks on nodes and clients, judged by true time.

use annulet_simulator::clocks::{Fault, fills, future, run};
use annulet_simulator::tier::{by_tier, seeds};

/// Seeds in which a client with a wrong clock finds its only node down, and writes once it is back.
const AFTER_AN_OUTAGE: [u64; 2] = [837_389_063, 837_390_611];
/// A seed in which clients write a key in the last second before its future timestamp.
const ALMOST_REACHED: u64 = 325_504_956;
/// As `ALMOST_REACHED`, but cluster time jumps ahead during the write.
const JUMP_DURING_WRITE: u64 = 41_035_715;
/// As `ALMOST_REACHED`, but the version is a tombstone, and one replica refuses the put.
const DELETE_ALMOST_REACHED: u64 = 804_115_088;

#[test]
fn no_wrong_clock_loses_a_write_or_changes_a_ttl() {
    let failed = seeds(120, 2_000)
        .chain(AFTER_AN_OUTAGE)
        .chain([ALMOST_REACHED, JUMP_DURING_WRITE, DELETE_ALMOST_REACHED])
        .filter_map(|seed| Some((seed, run(seed, None).err()?)));
    let failed: Vec<_> = failed.take(10).collect();
    assert!(failed.is_empty(), "replay one with SEED=n: {failed:#?}");
}

#[test]
fn a_range_that_is_closed_in_the_future_stays_writable() {
    let (depth, sequences) = by_tier((1, 432), (2, 6_912));
    assert_eq!(future::explore(depth, None), Ok(sequences));
}

#[test]
fn each_broken_rule_is_detected() {
    for (fault, expected) in [
        (Fault::UnconfirmedSweep, "lost"),
        (Fault::SweepFollowsJump, "lost"),
        (Fault::PurgeFollowsJump, "closed"),
        (Fault::OwnClockReported, "reported"),
        (Fault::OneSampleFollowed, "lost"),
        (Fault::OneSampleFollowed, "expired"),
        (Fault::StepIgnored, "lost"),
        (Fault::FutureVersionWins, "lost"),
        (Fault::DroppedValueIgnored, "restored"),
    ] {
        let mut found = (0..120).filter_map(|seed| run(seed, Some(fault)).err());
        assert!(found.any(|(oracle, _)| oracle == expected), "{fault:?}");
    }
    let refused = future::explore(1, Some(Fault::FutureMarkRefuses));
    assert_eq!(refused.map_err(|(oracle, _)| oracle), Err("writable"));
}

#[test]
fn no_fill_survives_a_later_write() {
    let run = |seed| fills::run(seed, None).unwrap_or_else(|why| panic!("SEED={seed}: {why:?}"));
    let stored: Vec<_> = seeds(200, 3_000).map(run).collect();
    assert!(stored.iter().sum::<usize>() > 3 * stored.len());
}

#[test]
fn each_broken_rule_of_fills_is_detected() {
    for fault in [
        Fault::FillRestamped,
        Fault::FillNotPaused,
        Fault::FillSharedBlindly,
    ] {
        assert!(
            (0..200).any(|seed| fills::run(seed, Some(fault)).is_err()),
            "{fault:?}"
        );
    }
}
