//! Tests of which changes to the cluster file still apply.

use super::*;
use annulet_protocol::bucket::{Durability, Mode};
use annulet_protocol::siblings::merges::Merge;
use std::assert_matches;

#[test]
fn cluster_file_replaces_the_view_only_before_the_first_vote() {
    let file = view(3, |_| {});
    let raised = view(3, |plan| {
        plan.epoch = 2;
        plan.buckets.push(Bucket::new(2, "more"));
    });
    let mut server = Server::new(1, &file);
    server.file = raised.clone();
    let opened = open(&server.store, NodeId(1), Some(raised.clone())).unwrap();
    assert_eq!(
        opened.log.view().point(),
        raised.point(),
        "nothing was voted on"
    );
    // A promise is enough to fix the first epoch, because a proposer may build on it.
    server.ask(MetadataQuestion::Prepare(Prepare {
        of: file.point(),
        ballot: ballot(1),
    }));
    let opened = open(&server.store, NodeId(1), Some(raised.clone())).unwrap();
    assert_eq!(opened.log.view().point(), file.point());
    assert_eq!(opened.ignored, ["its buckets", "its epoch"]);
    let moved = view(3, |plan| plan.members[0].address = "elsewhere:1".into());
    let opened = open(&server.store, NodeId(1), Some(moved)).unwrap();
    assert_eq!(opened.log.view().members[0].address, "elsewhere:1");
    assert_eq!(opened.log.view().point(), file.point());
    for other in [
        view(4, |_| {}),
        view(3, |plan| plan.members[1].capacity = 2),
        view(3, |plan| plan.seed = 2),
        view(3, |plan| plan.partitions = 2),
        view(3, |plan| plan.cluster = ClusterId([8; 16])),
    ] {
        let refused = open(&server.store, NodeId(1), Some(other));
        assert_matches!(refused, Err(OpenError::Changed(_)));
    }
}

#[test]
fn cluster_file_cannot_change_placement_once_data_is_stored() {
    let file = view(3, |_| {});
    let server = Server::new(1, &file);
    let opened = |other: &View| open(&server.store, NodeId(1), Some(other.clone()));
    let others = [
        view(4, |plan| plan.epoch = 2),
        view(3, |plan| plan.seed = 2),
        view(3, |plan| plan.partitions = 2),
    ];
    for other in &others {
        let found = opened(other).unwrap().log.view().point();
        assert_eq!(found, other.point(), "an empty store has no data to lose");
    }
    let record = Change::Put(Family::Records, "key".into(), "record".into());
    server.store.write(vec![record]).unwrap();
    for other in &others {
        let refused = opened(other);
        assert_matches!(refused, Err(OpenError::Changed(_)));
    }
    let more = view(3, |plan| {
        plan.epoch = 2;
        plan.buckets.push(Bucket::new(2, "more"));
    });
    let found = opened(&more).unwrap().log.view().point();
    assert_eq!(found, more.point(), "adding a bucket moves no data");
    let fewer = view(3, |plan| {
        plan.epoch = 2;
        plan.buckets[0].replicas = 1;
    });
    let refused = opened(&fewer);
    assert_matches!(refused, Err(OpenError::Changed(_)));
}

#[test]
fn cluster_file_cannot_drop_or_redefine_a_bucket_once_data_is_stored() {
    let with = |change: fn(&mut Vec<Bucket>)| {
        view(3, |plan| {
            let mode = Mode::Siblings;
            let carts = Bucket::new(2, "carts");
            plan.buckets.push(Bucket { mode, ..carts });
            change(&mut plan.buckets);
        })
    };
    let file = with(|_| {});
    let server = Server::new(1, &file);
    let record = Change::Put(Family::Records, "key".into(), "record".into());
    server.store.write(vec![record]).unwrap();
    let others: [fn(&mut Vec<Bucket>); 4] = [
        |buckets| buckets.truncate(1),
        |buckets| buckets[1].mode = Mode::Lww,
        |buckets| buckets[1].merge = Some(Merge::Union),
        |buckets| buckets[1].durability = Durability::Async,
    ];
    for other in others.map(with) {
        let refused = open(&server.store, NodeId(1), Some(other));
        let expected = OpenError::Changed("different buckets");
        assert_eq!(refused.unwrap_err(), expected);
    }
}
