//! Tests of checkpoints and their use at startup.

use super::super::checkpoint::EVERY;
use super::*;
use annulet_protocol::bucket_settings::{BucketSettings, ConfigureBucket};
use annulet_protocol::metadata::{MemberChange, MemberGone};

/// The epoch that most of these tests advance to, some way past the first checkpoint.
const LAST: u64 = EVERY + 20;

/// Whether a step writes a checkpoint.
fn stores(step: &Step) -> bool {
    let key = layout::checkpoint_key();
    let stores = |change: &Change| matches!(change, Change::Put(_, of, _) if *of == key);
    step.batch.iter().any(stores)
}

/// Applies epochs up to `last`. Returns those at which a checkpoint was written.
fn advance_to(server: &mut Server, last: u64) -> Vec<u64> {
    let mut stored = Vec::new();
    while server.log.view().epoch < last {
        let now = server.log.view();
        let number = now.epoch + 1;
        let set = ConfigureBucket {
            name: "default".into(),
            number: None,
            settings: BucketSettings {
                ttl_ms: Some(number),
                ..BucketSettings::default()
            },
        };
        let record =
            annulet_ring::metadata::propose(now, ChangeId::default(), &BucketCommand::Set(set));
        let step = server.offer(&[record.unwrap().encode()], number);
        assert_eq!(server.log.view().epoch, number);
        stored.extend(stores(&step).then_some(number));
    }
    stored
}

fn flip(server: &Server, key: &Bytes) {
    let flip = |bytes: &mut Vec<u8>| bytes[0] ^= 1;
    server.store.corrupt(Family::Notes, key, flip);
}

/// A function that makes stored bytes unreadable.
type Corrupt = fn(&mut Vec<u8>);

#[test]
fn startup_replays_only_epochs_after_the_checkpoint() {
    let mut server = Server::new(1, &view(3, |_| {}));
    advance_to(&mut server, LAST);
    let before = Arc::clone(server.log.view());
    // Startup would fail if it replayed this corrupt record.
    let early = layout::record_key(5);
    flip(&server, &early);
    server.reopen();
    assert_eq!(server.log.view(), &before);
    flip(&server, &early);
    let first = server.file.point();
    let deltas = server.log.deltas(&server.store, first).unwrap();
    let all = (1, LAST as usize - 1);
    assert_eq!(
        (deltas.first, deltas.records.len()),
        all,
        "earlier records must be kept for other nodes"
    );
    advance_to(&mut server, LAST + 1);
}

#[test]
fn unusable_checkpoint_is_rebuilt_by_a_full_replay() {
    let corrupt = |stored: &mut Vec<u8>| stored[30] ^= 1;
    // A checkpoint from a newer version, with an unknown field.
    let newer = |stored: &mut Vec<u8>| {
        // The view is a map, which gets one more entry.
        stored.truncate(stored.len() - 4);
        stored[16] += 1;
        stored.extend(b"\xa4news\xc0");
        let sealed = layout::sealed(stored);
        *stored = sealed.to_vec();
    };
    let key = layout::checkpoint_key();
    let early = layout::record_key(5);
    let spoils: [Option<Corrupt>; 3] = [Some(corrupt), Some(newer), None];
    for spoil in spoils {
        let mut server = Server::new(1, &view(3, |_| {}));
        advance_to(&mut server, LAST);
        let before = Arc::clone(server.log.view());
        match spoil {
            Some(spoil) => server.store.corrupt(Family::Notes, &key, spoil),
            // The previous version wrote no checkpoint.
            None => {
                let gone = vec![Change::Delete(Family::Notes, key.clone())];
                server.store.write(gone).unwrap();
            }
        }
        let start = |server: &Server| open(&server.store, NodeId(1), Some(server.file.clone()));
        flip(&server, &early);
        let refused = start(&server);
        assert!(matches!(refused, Err(OpenError::Store(_))), "{refused:?}");
        flip(&server, &early);
        let opened = start(&server).unwrap();
        assert_eq!(opened.log.view(), &before);
        server.store.write(opened.batch).unwrap();
        server.store.sync().unwrap();
        flip(&server, &early);
        server.reopen();
        assert_eq!(server.log.view(), &before);
    }
}

#[test]
fn nodes_checkpoint_at_staggered_epochs() {
    let first = view(3, |_| {});
    let stored = [1, 2, 3].map(|node| {
        let mut server = Server::new(node, &first);
        server.log.checkpoint_epochs = 8;
        advance_to(&mut server, 17)
    });
    assert_eq!(stored, [[7, 15], [6, 14], [5, 13]]);
}

#[test]
fn crash_during_a_checkpoint_leaves_the_old_or_the_new_epoch() {
    let mut server = Server::new(1, &view(3, |_| {}));
    // The last epoch before node 1 writes its next checkpoint.
    let last = 2 * EVERY - 2;
    assert_eq!(advance_to(&mut server, last), [EVERY - 1]);
    let offer = MetadataQuestion::Offer(Offer {
        records: vec![create(server.log.view(), "a")],
        settled: last + 1,
        ..Offer::question()
    });
    let step = server.log.handle(&server.store, &offer).unwrap();
    assert!(
        stores(&step),
        "the checkpoint must be in the record's batch"
    );
    for is_synced in [false, true] {
        server.store.write(step.batch.clone()).unwrap();
        if is_synced {
            server.store.sync().unwrap();
        }
        server.reopen();
        let epoch = last + u64::from(is_synced);
        assert_eq!(server.log.view().epoch, epoch);
    }
}

#[test]
fn cluster_file_addresses_override_those_in_the_checkpoint() {
    let mut server = Server::new(1, &view(3, |_| {}));
    advance_to(&mut server, LAST);
    let elsewhere = "elsewhere:1";
    server.file = view(3, |plan| plan.members[0].address = elsewhere.into());
    let opened = open(&server.store, NodeId(1), Some(server.file.clone())).unwrap();
    assert_eq!(opened.log.view().members[0].address, elsewhere);
    server.store.write(opened.batch).unwrap();
    server.store.sync().unwrap();
    server.reopen();
    assert_eq!(server.log.view().members[0].address, elsewhere);
}

#[test]
fn decommission_before_the_checkpoint_is_remembered() {
    let first = view(3, |_| {});
    let mut server = Server::new(9, &first);
    let member = Member {
        id: NodeId(9),
        address: "host-9:7400".into(),
        state: MemberState::Joining,
        ..first.members[0].clone()
    };
    let left = MemberChange::Left(MemberGone { id: member.id });
    for change in [MemberChange::Joined(member), left] {
        let now = server.log.view().point();
        let record = EpochRecord {
            number: now.number + 1,
            before: now.hash,
            members: vec![change],
            ..EpochRecord::default()
        };
        server.offer(&[record.encode()], now.number + 1);
    }
    advance_to(&mut server, LAST);
    let opened = open(&server.store, NodeId(9), None).unwrap();
    assert_eq!(opened.log.view().epoch, LAST);
    assert!(opened.left, "the node would rejoin under its old id");
}
