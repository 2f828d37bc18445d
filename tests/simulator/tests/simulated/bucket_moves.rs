//! Seeded simulations in which buckets move during crashes, cuts, joins and purging.

use annulet_simulator::seeds::{Seeds, long};
use annulet_simulator::sim::{Coverage, Options, run};

const SEEDS: Seeds = Seeds {
    test: "bucket_moves::moving_buckets_keep_every_guarantee",
    options: Options {
        bucket_moves: true,
        mixes_features: true,
        ..Options::PLAIN
    },
    count: long::MOVES,
    covered: 16,
    missing: Coverage::missing_of_bucket_moves,
};

#[test]
fn moving_buckets_keep_every_guarantee() {
    SEEDS.run_with_pins(&[22, 29, 30, 36, 78, 90, 107]);
}

#[test]
fn an_erasure_finishes_although_a_page_arrived_after_its_stream_had_ended() {
    let violation = run(104_064_197, SEEDS.options).err();
    assert_eq!(violation.map(|violation| violation.oracle), None);
}

#[cfg(feature = "faults")]
mod faults {
    use annulet_coordinator::client::Fault as Client;
    use annulet_replica::rebalance::stream::Fault as Stream;
    use annulet_simulator::sim::Fault;
    use annulet_simulator::sim::detection::{LOST, assert_detected_with_moves};

    #[test]
    fn shrinking_to_a_replica_that_has_not_recovered_is_detected() {
        assert_detected_with_moves(
            9_000_000_000_005,
            Fault::Copy(Stream::UnrecoveredCounted),
            LOST,
        );
    }

    #[test]
    fn reading_only_the_old_layout_is_detected() {
        assert_detected_with_moves(4, Fault::Client(Client::CurrentListsRead), &["layouts"]);
    }

    #[test]
    fn reading_only_the_new_layout_is_detected() {
        assert_detected_with_moves(4, Fault::Client(Client::NextListsRead), &["layouts"]);
    }

    #[test]
    fn writing_only_the_old_layout_is_detected() {
        assert_detected_with_moves(4, Fault::Client(Client::CurrentListsWritten), &["layouts"]);
    }
}
