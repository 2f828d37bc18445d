//! Seeds of bucket moves and erasures.

use super::Seeds;
use super::examples::view;
use super::fixtures::{CLUSTER, epoch_record};
use annulet_protocol::bucket_move::{BucketLayout, BucketMove, CancelMove, MoveBucket};
use annulet_protocol::codec::encode;
use annulet_protocol::erasure::{Cleanup, EraseDeleted, Erased, Erasure};
use annulet_protocol::ids::{ChangeId, NodeId};
use annulet_protocol::members::{MemberCommand, MemberRequest};
use annulet_protocol::metadata::{
    BucketChange, BucketCommand, BucketGone, BucketRequest, CopiesOver, EpochRecord, ListChange,
    MetadataAnswer, MetadataReply,
};

const CHANGE: ChangeId = ChangeId([0xab; 16]);

pub(super) fn add(seeds: &mut Seeds) {
    add_commands(seeds);
    add_view(seeds);
    let bucket = BucketGone { number: 4 };
    let record = EpochRecord {
        buckets: vec![
            BucketChange::Move(layout()),
            BucketChange::CancelMove(bucket),
            BucketChange::EndMove(bucket),
            BucketChange::EraseDeleted(EraseDeleted {}),
            BucketChange::Erased(Erased { epoch: 5 }),
        ],
        lists: vec![ListChange::Switching(1)],
        ..epoch_record()
    };
    seeds.add("epoch_record", "bucket_move", encode(&record));
    let reply = MetadataReply {
        cluster: CLUSTER,
        node: NodeId(9),
        answer: MetadataAnswer::Copied(CopiesOver {
            cleanup: Cleanup {
                drained: 7,
                erased: 5,
            },
            ..CopiesOver::default()
        }),
    };
    seeds.add("chain_reply", "cleaned_up", encode(&reply));
}

fn layout() -> BucketLayout {
    BucketLayout {
        number: 4,
        replicas: 1,
        regions: vec!["south".into()],
    }
}

fn add_commands(seeds: &mut Seeds) {
    let name = String::from("carts");
    let start = BucketCommand::Move(MoveBucket {
        name: name.clone(),
        number: 4,
        replicas: Some(1),
        regions: layout().regions,
    });
    let cancel = BucketCommand::CancelMove(CancelMove { name, number: 4 });
    for (file, command) in [("move", start), ("cancel_move", cancel)] {
        let request = BucketRequest {
            cluster: CLUSTER,
            change: CHANGE,
            command,
        };
        seeds.add("bucket_request", file, encode(&request));
    }
    let request = MemberRequest {
        cluster: CLUSTER,
        change: CHANGE,
        command: MemberCommand::EraseDeleted(EraseDeleted {}),
    };
    seeds.add("member_request", "erase_deleted", encode(&request));
}

fn add_view(seeds: &mut Seeds) {
    let mut view = view();
    let mut moving = BucketMove::new(layout(), 7, view.table.partitions);
    moving.switch(1);
    moving.is_cancelled = true;
    moving.removed.add(&view.members[0]);
    let mut erasure = Erasure::default();
    (erasure.bucket, erasure.epoch, erasure.is_finished) = (Some(1), 5, true);
    erasure.regions = vec!["north".into()];
    erasure.unconfirmed.add(&view.members[1]);
    let features = &mut view.tip.features;
    features.set_level(5);
    *features.bucket_move_mut() = Some(Box::new(moving));
    features.erasures_mut().push(erasure);
    seeds.add("view", "a_moving_bucket", encode(&view));
}
