//! Tests of preference list changes and their encoding.

use super::*;
use crate::codec::{DecodeError, encode};
use crate::metadata::EpochRecord;
use proptest::prelude::*;

fn record(lists: Vec<ListChange>) -> EpochRecord {
    EpochRecord {
        number: 7,
        lists,
        ..EpochRecord::default()
    }
}

fn place(partition: u32, since: u64) -> ListPlace {
    ListPlace { partition, since }
}

fn opened(partition: u32, region: &str, step: Step) -> ListChange {
    ListChange::Opened(NextList {
        partition,
        region: region.into(),
        step,
    })
}

fn bytes(lists: &[ListChange]) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut last = Last::default();
    let write = |change| write(&mut bytes, change, &mut last);
    lists.iter().for_each(write);
    bytes
}

/// Decodes an epoch record that has `bytes` as its preference list changes.
fn with(bytes: &[u8]) -> Result<EpochRecord, DecodeError> {
    #[derive(serde::Serialize)]
    struct Raw<'a> {
        number: u64,
        before: crate::ids::EpochHash,
        change: crate::ids::ChangeId,
        #[serde(with = "serde_bytes")]
        lists: &'a [u8],
    }
    let raw = Raw {
        number: 7,
        before: crate::ids::EpochHash::default(),
        change: crate::ids::ChangeId::default(),
        lists: bytes,
    };
    EpochRecord::decode(&encode(&raw))
}

#[test]
fn list_changes_have_a_compact_pinned_encoding() {
    let comes = |partition, replica| {
        let step = Step::Replaced {
            position: 2,
            replica,
        };
        opened(partition, "", step)
    };
    let lists = [
        comes(1_000_000, 40_000),
        comes(5, 40_000),
        ListChange::Closed(place(1_000_000, 300)),
        ListChange::Aborted(place(5, 6)),
        opened(6, "n", Step::Removed { position: 0 }),
        opened(
            7,
            "n",
            Step::Swapped {
                position: 0,
                with: 1,
            },
        ),
        opened(
            8,
            "",
            Step::Inserted {
                position: 3,
                replica: 1,
            },
        ),
    ];
    let expected = [
        &[0x12, 0xc0, 0x84, 0x3d, 0xc0, 0xb8, 0x02][..],
        &[0x52, 0x05],
        &[0x00, 0xc0, 0x84, 0x3d, 0xac, 0x02],
        &[0x01, 0x05, 0x06],
        &[0x84, 0x06, 0x01, b'n'],
        &[0x05, 0x07, 0x01],
        &[0x9b, 0x08, 0x00, 0x01],
    ];
    assert_eq!(bytes(&lists), expected.concat());
    assert_eq!(with(&expected.concat()), Ok(record(lists.to_vec())));
}

#[test]
fn malformed_list_changes_are_refused() {
    for (bad, what) in [
        (&[0x07, 0x01][..], "an unknown kind"),
        (&[0x0e, 0x01], "a position in a layout move"),
        (&[0x00], "no partition"),
        (&[0x00, 0x80], "half a partition"),
        (&[0x00, 0x01], "no epoch"),
        (
            &[0x00, 0x80, 0x80, 0x80, 0x80, 0x10, 0x01],
            "a partition of 33 bits",
        ),
        (
            &[0x00, 0x81, 0x00, 0x01],
            "a number in more bytes than it needs",
        ),
        (&[0x08, 0x01, 0x01], "a position of a list that is closed"),
        (&[0x40, 0x01, 0x01], "a replica of a list that is closed"),
        (&[0x42, 0x01], "the same replica, before any"),
        (&[0x02, 0x01], "no replica"),
        (
            &[0x02, 0x01, 0x05, 0x02, 0x01, 0x05],
            "a replica written again",
        ),
        (&[0x84, 0x01, 0x02, b'n'], "half a region"),
        (&[0x84, 0x01, 0x00], "a region written again"),
        (&[0x84, 0x01, 0x01, 0xff], "a region that is not UTF-8"),
        (&[0x05, 0x01], "no other position"),
    ] {
        let refused = with(bad);
        assert!(refused.is_err(), "{what}: {refused:?}");
    }
    let epoch = [&[0x00, 0x01][..], &[0xff; 9], &[0x02]].concat();
    assert!(with(&epoch).is_err(), "an epoch of 65 bits");
    let endless = [&[0x00, 0x01][..], &[0x80; 10], &[0x00]].concat();
    assert!(with(&endless).is_err(), "an unterminated number");
    let long = [&[0x84, 0x01, 0x80, 0x02][..], &[b'n'; 256]].concat();
    assert!(with(&long).is_err(), "a region with too long a name");
    assert!(with(&[]).is_err(), "an empty list must be omitted");
}

#[test]
fn list_changes_over_the_limit_are_refused() {
    let most = bytes(&vec![ListChange::Closed(place(1, 1)); LIST_CHANGES_MAX]);
    assert!(with(&most).is_ok());
    let over = with(&[&most[..], &[0, 1, 1]].concat());
    assert!(matches!(over, Err(DecodeError::Limit(_))), "{over:?}");
}

/// Whether every prefix changes by at most one replica.
fn is_step(have: &[u32], next: &[u32]) -> bool {
    let differ = |one: &[u32], other: &[u32]| one.iter().filter(|i| !other.contains(i)).count();
    (1..=have.len().max(next.len())).all(|length| {
        let have = &have[..length.min(have.len())];
        let next = &next[..length.min(next.len())];
        differ(have, next) <= 1 && differ(next, have) <= 1
    })
}

fn steps() -> impl Strategy<Value = Step> {
    let position = 0u8..8;
    let replica = prop_oneof![0u32..12, any::<u32>()];
    prop_oneof![
        (position.clone(), replica.clone())
            .prop_map(|(position, replica)| Step::Replaced { position, replica }),
        (position.clone(), replica)
            .prop_map(|(position, replica)| Step::Inserted { position, replica }),
        position
            .clone()
            .prop_map(|position| Step::Removed { position }),
        (position, any::<u8>()).prop_map(|(position, with)| Step::Swapped { position, with }),
    ]
}

fn changes() -> impl Strategy<Value = ListChange> {
    prop_oneof![
        (any::<u32>(), any::<u64>()).prop_map(|(at, since)| ListChange::Closed(place(at, since))),
        (any::<u32>(), any::<u64>()).prop_map(|(at, since)| ListChange::Aborted(place(at, since))),
        (any::<u32>(), "[ab]{0,2}", steps())
            .prop_map(|(partition, region, step)| opened(partition, &region, step)),
    ]
}

proptest! {
    #[test]
    fn list_changes_round_trip(lists in prop::collection::vec(changes(), 1..20)) {
        let record = record(lists);
        prop_assert_eq!(EpochRecord::decode(&record.encode()), Ok(record));
    }

    #[test]
    fn any_bytes_are_refused_or_canonical(any in prop::collection::vec(any::<u8>(), 0..40)) {
        if let Ok(record) = with(&any) {
            prop_assert_eq!(bytes(&record.lists), any);
        }
    }

    #[test]
    fn step_round_trips_and_changes_prefixes_by_one(length in 0usize..8, step in steps()) {
        let have: Vec<u32> = (0..length.min(REPLICAS_MAX) as u32).collect();
        if let Some(next) = step.apply(&have) {
            prop_assert!(next.len() <= REPLICAS_MAX);
            prop_assert!(is_step(&have, &next));
            let twice = |(at, replica): (usize, &u32)| next[..at].contains(replica);
            if next[..] != have[..] && !next.iter().enumerate().any(twice) {
                let found = Step::between(&have, &next).and_then(|step| step.apply(&have));
                prop_assert_eq!(found, Some(next));
            }
        }
        prop_assert_eq!(Step::between(&have, &have), None);
    }
}
