//! One message of each kind, with all its fields.

use super::fixtures::CLUSTER;
pub(super) use super::fixtures::{BUCKET, KEY, record, reply, report, request, write};
use annulet_protocol::bucket::{Bucket, Durability, Mode};
use annulet_protocol::features::Features;
use annulet_protocol::hash::{KeyHash, storage_key};
use annulet_protocol::ids::{EpochHash, Incarnation, NodeId, OpId};
use annulet_protocol::level::Level;
use annulet_protocol::message::{
    Answer, DiskState, Failure, FailureKind, Heartbeat, Hint, KnownStore, Operation, Read, Source,
    StoreMark, Write,
};
use annulet_protocol::placement::{RegionTable, Table};
use annulet_protocol::rebalance::{Copied, CopiedEntry, StreamRange};
use annulet_protocol::record::{Expiry, Record};
use annulet_protocol::revocation::{CertificateId, Revoke, RevokedCertificate};
use annulet_protocol::scan::{PageEntry, PageKey, Scan};
use annulet_protocol::siblings::message::{
    AssignDot, Compare, DotAssigned, Found, Merge, Replicated,
};
use annulet_protocol::siblings::{self, Actor, Siblings};
use annulet_protocol::size_limit::SizeLimit;
use annulet_protocol::timestamp::Stamp;
use annulet_protocol::view::{Member, MemberState, Tip, View};
use annulet_replica::storage::layout;
use bytes::Bytes;

/// An expiry that was set after the record was written.
pub(super) fn expiry(record: &Record) -> Expiry {
    let stamp = Stamp::at(1_700_000_000_005);
    Expiry::seal(BUCKET, &KEY, &record.head.version, 1_700_000_090_000, stamp)
}

/// A read with every optional field set.
pub(super) fn read_anywhere() -> Read {
    Read {
        head_only: true,
        value_bytes_max: Some(4_096),
        hinted: true,
        ..Read::new(BUCKET, KEY)
    }
}

/// A repair write of a record header whose value no replica has any more.
pub(super) fn write_gone(record: Record) -> Operation {
    Operation::Write(Write {
        bucket: BUCKET,
        key: KEY,
        source: Source::Repair,
        record: Record {
            value: Bytes::new(),
            ..record
        },
        gone: true,
        forward: false,
    })
}

/// A hint for two replicas.
pub(super) fn hint(record: Record) -> Hint {
    Hint {
        bucket: BUCKET,
        key: KEY,
        targets: vec![NodeId(2), NodeId(u64::MAX)],
        source: Source::FirstHand,
        record,
    }
}

/// A scan with every optional field set.
pub(super) fn scan() -> Scan {
    Scan {
        bucket: BUCKET,
        from: KeyHash(5),
        until: KeyHash(u64::MAX),
        after: "after".into(),
        entries_max: 100,
        bytes_max: 65_536,
        value_bytes_max: 4_096,
        prefix: "prefix".into(),
        reverse: false,
        as_reads: false,
    }
}

/// A request to stream a token range, with every optional field set.
pub(super) fn stream_range() -> StreamRange {
    StreamRange {
        node: NodeId(4),
        since: 7,
        from: KeyHash(5),
        until: KeyHash(u64::MAX),
        after: "after".into(),
        last: "last".into(),
        digest: Some(8),
        fingerprint: None,
        bytes_max: 65_536,
    }
}

/// A streamed page with one record, in its storage format.
pub(super) fn copied(record: &Record) -> Copied {
    let (entry, value) = layout::encode(record);
    Copied {
        entries: vec![CopiedEntry {
            key: storage_key(KeyHash(5), BUCKET, &KEY),
            entry,
            value,
        }],
        reached: Some("reached".into()),
    }
}

pub(super) fn page_entry(record: &Record, value: Option<Bytes>) -> PageEntry {
    PageEntry {
        key: KEY,
        head: record.head,
        value,
    }
}

pub(super) fn page_key(absent: Option<u64>) -> PageKey {
    PageKey { key: KEY, absent }
}

/// A failure with every optional field set.
pub(super) fn failure() -> Failure {
    Failure {
        kind: FailureKind::Overloaded,
        message: "busy".into(),
        retry_after_ms: Some(40),
    }
}

pub(super) fn heartbeat() -> Heartbeat {
    let mark = StoreMark {
        store: Incarnation([7; 16]),
        age: 300,
    };
    Heartbeat {
        cluster: CLUSTER,
        node: NodeId(9),
        epoch: 8,
        time_ms: 1_700_000_000_002,
        disk: DiskState::Filling,
        clock_off: false,
        hash: EpochHash([5; 16]),
        first: 1,
        generation: 0,
        store: Some(mark),
        known: Some(KnownStore {
            node: NodeId(2),
            mark,
        }),
        peer_address: None,
        feature_level: 3,
        safe_ms: None,
        repair_lag: None,
        recovering: false,
        start: None,
        replaces: Vec::new(),
        stop: None,
        uptime_s: None,
    }
}

/// A view of two regions.
pub(super) fn view() -> View {
    let member = |id: u64, zone: &str, region: &str| Member {
        id: NodeId(id),
        address: format!("host{id}:7400"),
        capacity: 2,
        zone: zone.into(),
        region: region.into(),
        state: MemberState::Active,
    };
    View {
        cluster: CLUSTER,
        name: "prod".into(),
        seed: 42,
        epoch: 8,
        value_bytes_max: 16 << 20,
        members: vec![
            member(1, "a", "north"),
            member(2, "b", "north"),
            member(3, "", "south"),
        ]
        .into(),
        table: Table {
            partitions: 2,
            epoch: 5,
            list_length: 2,
            regions: vec![
                region("north", 2, &[0, 1, 1, 0]),
                region("south", 1, &[2, 2]),
            ],
            ..Table::default()
        },
        buckets: vec![
            Bucket::new(1, "default"),
            Bucket {
                mode: Mode::Strong,
                durability: Durability::Group,
                read_level: Level::Explicit { read: 1, write: 3 },
                ttl_ms: Some(60_000),
                ..Bucket::new(4, "carts")
            },
        ],
        tip: Tip {
            generation: 1,
            hash: EpochHash([5; 16]),
            keepers: vec![NodeId(1), NodeId(2), NodeId(3)],
            next_bucket: 9,
            features: features(),
        },
    }
}

fn features() -> Features {
    let mut features = Features::default();
    features.set_level(3);
    features.set_size_limit(4, Some(SizeLimit::new(1 << 30, false)));
    features.set_grace_ms(4, 60_000);
    features.revoke(&revoke());
    let removed = features.change_auto_remove(&super::survey::removed());
    removed.expect("a known change");
    features
}

pub(super) fn revoke() -> Revoke {
    let id = CertificateId::new(b"issuer", &[1, 2, 3]);
    Revoke {
        certificate: RevokedCertificate::new(id, "shop", 1_800_000_000_000),
        now_ms: 1_700_000_000_000,
    }
}

/// The preference lists of a region, as member indices.
pub(super) fn region(name: &str, length: u8, replicas: &[u32]) -> RegionTable {
    RegionTable::new(name, length, 3, replicas.iter().copied())
}

/// A `siblings` put with a context.
pub(super) fn assign_dot(replicas: Vec<NodeId>) -> Operation {
    Operation::AssignDot(AssignDot {
        bucket: BUCKET,
        key: KEY,
        context: siblings().context().seal(BUCKET, &KEY),
        write: siblings_write(2),
        again: !replicas.is_empty(),
        replicas,
    })
}

/// A repair write of siblings.
pub(super) fn merge() -> Operation {
    Operation::Merge(Merge {
        bucket: BUCKET,
        key: KEY,
        source: Source::Repair,
        record: siblings().seal(BUCKET, &KEY),
        replicas: vec![NodeId(2)],
        forward: false,
    })
}

/// A comparison of siblings by fingerprint.
pub(super) fn compare() -> Operation {
    Operation::Compare(Compare {
        bucket: BUCKET,
        key: KEY,
        fingerprint: siblings().fingerprint(),
    })
}

/// A confirmation that every replica has a dot.
pub(super) fn replicated() -> Operation {
    Operation::Replicated(Replicated {
        bucket: BUCKET,
        key: KEY,
        incarnation: Incarnation([1; 16]),
        stamp: Stamp(9),
    })
}

/// The answer to a `siblings` read, without the values if `bare`.
pub(super) fn found_siblings(bare: bool) -> Answer {
    let record = if bare { siblings().bare() } else { siblings() };
    Answer::Siblings(Found {
        record: record.seal(BUCKET, &KEY),
        bare,
    })
}

/// The answer to a `siblings` put.
pub(super) fn assigned() -> Answer {
    Answer::DotAssigned(DotAssigned {
        record: siblings().seal(BUCKET, &KEY),
        unlisted: true,
    })
}

fn siblings_write(sequence: u64) -> siblings::Write {
    let op = OpId {
        client: Incarnation([0xaa; 16]),
        sequence,
        first_sent_ms: 1_700_000_000_000,
    };
    siblings::Write::seal(BUCKET, &KEY, op, "value".into(), Some(1_700_000_060_000))
}

pub(super) fn siblings() -> Siblings {
    let actor = Actor {
        node: NodeId(3),
        incarnation: Incarnation([3; 16]),
        tenure: 7,
    };
    let assigner = (actor, Stamp::at(1_700_000_000_001));
    let mut record = Siblings::default();
    let put = record.put(
        &Siblings::default(),
        (siblings_write(1), false),
        assigner,
        1 << 20,
    );
    put.expect("the first");
    record
}
