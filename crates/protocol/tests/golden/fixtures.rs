//! Messages that the golden tests pin. The decoder seeds in `tests/system` link to this file.

use annulet_protocol::ballot::Ballot;
use annulet_protocol::bucket::Bucket;
use annulet_protocol::hints::{HintsReport, HintsWaiting, ListedHint};
use annulet_protocol::ids::{ChangeId, ClusterId, EpochHash, Incarnation, NodeId, OpId};
use annulet_protocol::level::Level;
use annulet_protocol::message::{Answer, Load, Operation, Reply, Request, Source, Write};
use annulet_protocol::metadata::{
    BucketChange, BucketDefaults, BucketGone, EpochRecord, ListChange, ListPlace, MemberChange,
    MemberGone, MemberSettings, NextList, Step,
};
use annulet_protocol::record::{Origin, Record};
use annulet_protocol::timestamp::Stamp;
use annulet_protocol::view::{Member, MemberState};
use bytes::Bytes;

pub(super) const CLUSTER: ClusterId = ClusterId([0xc1; 16]);
/// Number of the bucket.
pub(super) const BUCKET: u32 = 1;
pub(super) const KEY: Bytes = Bytes::from_static(b"key");

/// A record of [`KEY`] with its checksums; a tombstone without a value.
pub(super) fn record(value: Option<&'static str>, expires_at_ms: Option<u64>) -> Record {
    let op = OpId {
        client: Incarnation([0xaa; 16]),
        sequence: 3,
        first_sent_ms: 1_700_000_000_000,
    };
    let stamp = Stamp::at(1_700_000_000_001).next();
    let origin = Origin { stamp, op };
    let value = value.map(Bytes::from);
    Record::seal(BUCKET, &KEY, origin, value, expires_at_ms)
}

/// A request of these operations.
pub(super) fn request(operations: Vec<Operation>) -> Request {
    Request {
        cluster: CLUSTER,
        epoch: 7,
        budget_ms: 5_000,
        bulk: false,
        to: None,
        groups: false,
        operations,
    }
}

/// A write of this record.
pub(super) fn write(source: Source, record: Record) -> Operation {
    Operation::Write(Write {
        bucket: BUCKET,
        key: KEY,
        source,
        record,
        gone: false,
        forward: false,
    })
}

/// A reply of these answers.
pub(super) fn reply(results: Vec<Answer>) -> Reply {
    Reply {
        cluster: CLUSTER,
        node: NodeId(0x0102_0304_0506_0708),
        epoch: 8,
        time_ms: 1_700_000_000_002,
        load: Load {
            in_flight: 2,
            service_us: 150,
        },
        results,
        read_only: Vec::new(),
    }
}

/// A report with one hint of each sort.
pub(super) fn report() -> HintsReport {
    HintsReport {
        node: NodeId(9),
        bytes: 500,
        bytes_max: 1_000,
        waiting: vec![HintsWaiting {
            owner: NodeId(2),
            count: 3,
        }],
        aside: 1,
        aside_listed: vec![ListedHint {
            bucket: BUCKET,
            key: KEY,
            version: record(Some("value"), None).head.version,
            owners: vec![NodeId(3)],
            since_ms: 1_700_000_000_002,
        }],
    }
}

pub(super) fn epoch_record() -> EpochRecord {
    EpochRecord {
        generation: 0,
        number: 7,
        before: EpochHash([0xe6; 16]),
        voters: vec![NodeId(1), NodeId(2), NodeId(3)],
        change: ChangeId([0xab; 16]),
        buckets: vec![
            BucketChange::Created(Bucket::new(4, "carts")),
            BucketChange::Set(BucketDefaults {
                number: 3,
                read_level: Level::One,
                write_level: Level::All,
                ttl_ms: Some(60_000),
            }),
            BucketChange::Deleted(BucketGone { number: 2 }),
        ],
        ..EpochRecord::default()
    }
}

/// A record that changes members and lists.
pub(super) fn grown() -> EpochRecord {
    let place = ListPlace {
        partition: 6,
        since: 5,
    };
    EpochRecord {
        number: 7,
        before: EpochHash([0xe6; 16]),
        voters: vec![NodeId(1)],
        change: ChangeId([0xab; 16]),
        members: vec![
            MemberChange::Joined(Member {
                id: NodeId(9),
                address: "host:7400".into(),
                capacity: 2,
                zone: "a".into(),
                region: "north".into(),
                state: MemberState::Joining,
            }),
            MemberChange::Set(MemberSettings {
                id: NodeId(8),
                address: "host:7401".into(),
                capacity: 1,
                zone: String::new(),
                state: MemberState::Active,
            }),
            MemberChange::Left(MemberGone { id: NodeId(4) }),
        ],
        lists: vec![
            ListChange::Opened(NextList {
                partition: 3,
                region: "north".into(),
                step: Step::Replaced {
                    position: 1,
                    replica: 8,
                },
            }),
            ListChange::Closed(place),
            ListChange::Aborted(ListPlace {
                partition: 7,
                ..place
            }),
        ],
        doubles: true,
        list_length: Some(5),
        ..EpochRecord::default()
    }
}

pub(super) fn ballot() -> Ballot {
    Ballot {
        number: 5,
        proposer: Incarnation([0xba; 16]),
    }
}
