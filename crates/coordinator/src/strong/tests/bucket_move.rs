//! Tests of a key whose bucket grows from one replica to three.

use super::*;
use annulet_protocol::bucket_move::{BucketLayout, BucketMove};
use annulet_protocol::placement::Joint;

fn switching() -> Core {
    let mut view = View::clone(&strong_view(1));
    view.epoch = 2;
    view.buckets[0].replicas = 1;
    let target = BucketLayout {
        number: BUCKET,
        replicas: 3,
        regions: Vec::new(),
    };
    let moving = BucketMove::new(target, 2, view.table.partitions);
    *view.tip.features.bucket_move_mut() = Some(Box::new(moving));
    let same_list = Joint {
        partition: 0,
        region: String::new(),
        next: vec![0, 1, 2],
    };
    view.table.open(same_list, 2);
    Core::new(CLIENT, Arc::new(view), Home::default())
}

#[test]
fn read_settles_a_key_that_the_new_replicas_lack_unless_a_round_has_begun() {
    for (promised, settles) in [(None, true), (Some(ballot(9)), false)] {
        let mut rig = start_in(switching(), read());
        let other = asked(&rig).into_iter().find(|node| *node != 1).unwrap();
        rig.answer(1, answer(shows(5, &SHORT, promised)));
        rig.answer(other, answer(Promise::default()));
        if settles {
            rig.answer(5 - other, answer(Promise::default()));
        }
        let has_prepared = rig.sent_since(0).iter().any(|sent| sent.1 == "prepare");
        assert_eq!(has_prepared, settles, "{:?}", rig.sent_since(0));
    }
}
