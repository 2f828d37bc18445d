//! The machine-independent checks of `make scale`, which uses 50,000 nodes, on a cluster that is
//! small enough for a test.

use crate::support::large::{Join, fullest, moved, present, server, spec, view};
use annulet_protocol::codec::encode;
use annulet_ring::metadata::apply;
use annulet_ring::placement::planner::{build, rebalance};

const SERVERS: u32 = 10_000;

#[test]
fn join_of_a_large_cluster_is_balanced_with_near_minimal_movement() {
    let servers: Vec<_> = (0..SERVERS).map(server).collect();
    let spec = spec(SERVERS);
    let before = &build(&servers, &spec).unwrap()[0];
    let members: Vec<_> = (0..=SERVERS).map(server).map(Some).collect();
    let after = &rebalance(&[present(before)], &members, &spec).unwrap()[0];
    let fullest = fullest(after, &members);
    assert!(fullest <= 1.02, "{fullest}");
    let (moved, must) = moved(before, after, members.len());
    assert!(
        must > 0 && moved as f64 <= 1.05 * f64::from(must),
        "{moved} of {must}"
    );
}

#[test]
fn large_cluster_view_and_join_records_encode_compactly() {
    let view = view(SERVERS);
    // The target is less than 16 MB for five times as many nodes.
    let bytes = encode(&view).len();
    assert!(bytes < 16_000_000 / 5, "{bytes}");
    let mut join = Join::begin(view);
    let mut reported = 0;
    while let Some(record) = join.plan() {
        reported += record.encode().len();
        join.view = apply(&join.view, &record).unwrap();
    }
    assert_eq!(join.view.members.len(), SERVERS as usize + 1);
    assert!(reported < 2_000, "{reported}");
}
