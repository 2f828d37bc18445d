//! Seeds of the metadata log.

use super::Seeds;
use super::examples::revoke;
use super::fixtures::{CLUSTER, ballot, epoch_record, grown};
use super::messages::{changed, oversized, without_names};
use annulet_protocol::bucket::{Bucket, Durability, Mode};
use annulet_protocol::bucket_settings::{BucketSettings, ConfigureBucket};
use annulet_protocol::codec::encode;
use annulet_protocol::ids::{ChangeId, NodeId};
use annulet_protocol::level::Level;
use annulet_protocol::members::{
    LeaveMember, MemberCommand, MemberReply, MemberRequest, SetListLength, SetMember,
};
use annulet_protocol::metadata::recovery::{
    ForcedReconfiguration, LogPosition, MemberFound, RecoverOutcome, RecoverReply, RecoverRequest,
    Seal,
};
use annulet_protocol::metadata::{
    Accept, BucketChange, BucketCommand, BucketGrace, BucketReply, BucketRequest, Copies,
    CopiesOver, Decided, DeleteBucket, Deltas, EpochId, EpochRecord, Granted, ListPlace,
    MetadataAnswer, MetadataQuestion, MetadataReply, MetadataRequest, Offer, Prepare, Promised,
};
use annulet_protocol::regions::{AllowedRegions, BucketRegions};
use annulet_protocol::siblings::merges::Merge;
use annulet_protocol::size_limit::{BucketLimit, SizeLimit};
use annulet_protocol::view::{Member, MemberState};
use bytes::Bytes;

pub(super) fn add(seeds: &mut Seeds) {
    let bytes = epoch_record().encode();
    seeds.add("epoch_record", "all_changes", bytes.to_vec());
    seeds.add("epoch_record", "cut_short", &bytes[..bytes.len() / 2]);
    let unknown = changed(&bytes, b"\xa7deleted", b"\xa7renamed");
    seeds.add("epoch_record", "unknown_change", unknown);
    let many = changed(&bytes, b"\x93\x01\x02\x03", b"\x96\x01\x02\x03\x04\x05\x06");
    seeds.add("epoch_record", "too_many_keepers", many);
    let higher = EpochRecord {
        generation: 2,
        buckets: Vec::new(),
        ..epoch_record()
    };
    seeds.add("epoch_record", "higher_generation", encode(&higher));
    let grown = encode(&grown());
    // The kind of a change is in the lowest bits of its first byte.
    let odd = changed(&grown, b"\x06\x05\x01\x07\x05", b"\x06\x05\x07\x07\x05");
    seeds.add("epoch_record", "unknown_list_change", odd);
    seeds.add("epoch_record", "members_and_lists", grown);
    let number = 3;
    let grace_ms = 60_000;
    let raised = EpochRecord {
        buckets: vec![BucketChange::Grace(BucketGrace { number, grace_ms })],
        feature_level: Some(2),
        revoke: Some(Box::new(revoke())),
        ..epoch_record()
    };
    seeds.add("epoch_record", "level_and_grace", encode(&raised));
    add_questions(seeds);
    add_answers(seeds);
    add_buckets(seeds);
    add_bucket_settings(seeds);
    add_limits(seeds);
    add_regions(seeds);
    add_members(seeds);
    add_recoveries(seeds);
}

fn add_questions(seeds: &mut Seeds) {
    let of = epoch_record().point();
    let ballot = ballot();
    let record = epoch_record().encode();
    let forced = EpochId {
        generation: 2,
        ..of
    };
    let offer = Offer {
        records: vec![record.clone(), Bytes::from_static(b"no record")],
        settled: 6,
        ..Offer::question()
    };
    for (name, question) in [
        ("offer", MetadataQuestion::Offer(offer)),
        ("prepare", MetadataQuestion::Prepare(Prepare { of, ballot })),
        (
            "accept",
            MetadataQuestion::Accept(Accept { of, ballot, record }),
        ),
        ("copies", MetadataQuestion::Copies(Copies {})),
        (
            "seal",
            MetadataQuestion::Seal(Seal {
                generation: 2,
                after: of,
            }),
        ),
        (
            "offer_anew",
            MetadataQuestion::Offer(Offer::new(Vec::new(), forced, forced)),
        ),
        ("unknown", MetadataQuestion::Unknown),
    ] {
        let request = MetadataRequest {
            cluster: CLUSTER,
            question,
        };
        seeds.add("chain_request", name, encode(&request));
    }
    let none = Offer {
        records: Vec::new(),
        settled: 6,
        ..Offer::question()
    };
    let none = MetadataRequest {
        cluster: CLUSTER,
        question: MetadataQuestion::Offer(none),
    };
    let many = changed(
        &encode(&none),
        b"records\x90",
        b"records\xdd\xff\xff\xff\xff",
    );
    seeds.add("chain_request", "list_of_4_gib", many);
    seeds.add("chain_request", "without_names", without_names(&none));
}

/// A 1 MiB message that is one long list of the shortest possible entries.
pub(super) fn add_oversized(seeds: &mut Seeds) {
    let offer = Offer {
        records: vec![Bytes::new()],
        settled: 6,
        ..Offer::question()
    };
    let offer = MetadataRequest {
        cluster: CLUSTER,
        question: MetadataQuestion::Offer(offer),
    };
    let offer = oversized(&encode(&offer), b"\x91\xc4\x00", b"\xc4\x00");
    seeds.add("chain_request", "records", offer);
}

fn add_answers(seeds: &mut Seeds) {
    let point = epoch_record().point();
    let ballot = ballot();
    let record = epoch_record().encode();
    let promised = |record| Promised { ballot, record };
    let place = ListPlace {
        partition: 5,
        since: 6,
    };
    let copied = |epoch, hands_over| CopiesOver {
        over: vec![place, place],
        epoch,
        partitions: 8,
        hands_over,
        fills_up: false,
        disk: None,
        recovers: false,
        cleanup: Default::default(),
    };
    for (name, answer) in [
        ("holds", MetadataAnswer::Holds(point)),
        (
            "promised",
            MetadataAnswer::Promised(promised(Some(record.clone()))),
        ),
        ("promised_nothing", MetadataAnswer::Promised(promised(None))),
        ("accepted", MetadataAnswer::Accepted(Granted {})),
        ("rejected", MetadataAnswer::Rejected(ballot)),
        (
            "decided",
            MetadataAnswer::Decided(Decided {
                record: record.clone(),
            }),
        ),
        ("lacks", MetadataAnswer::Lacks(point)),
        ("copied", MetadataAnswer::Copied(copied(0, false))),
        ("handing_over", MetadataAnswer::Copied(copied(7, true))),
        ("refused", MetadataAnswer::Refused("why".into())),
        (
            "stands",
            MetadataAnswer::LogPosition(Box::new(log_position())),
        ),
        ("sealed_above", MetadataAnswer::SealedAbove(3)),
    ] {
        let reply = MetadataReply {
            cluster: CLUSTER,
            node: NodeId(9),
            answer,
        };
        seeds.add("chain_reply", name, encode(&reply));
    }
    let reply = MetadataReply {
        cluster: CLUSTER,
        node: NodeId(9),
        answer: MetadataAnswer::Lacks(point),
    };
    let short = changed(&encode(&reply), b"\xc4\x10", b"\xc4\x0f");
    seeds.add("chain_reply", "short_cluster", short);
    add_deltas(seeds, point, record);
}

fn add_deltas(seeds: &mut Seeds, point: EpochId, record: Bytes) {
    let deltas = Deltas {
        cluster: CLUSTER,
        node: NodeId(9),
        newest: point,
        first: 1,
        fork: false,
        records: vec![record],
        feature_level: 2,
    };
    seeds.add("deltas", "one", encode(&deltas));
    let none = Deltas {
        fork: true,
        records: Vec::new(),
        ..deltas
    };
    seeds.add("deltas", "fork", encode(&none));
    let many = changed(
        &encode(&none),
        b"records\x90",
        b"records\xdd\xff\xff\xff\xff",
    );
    seeds.add("deltas", "list_of_4_gib", many);
}

fn add_members(seeds: &mut Seeds) {
    let member = Member {
        id: NodeId(4),
        address: "host:7400".into(),
        capacity: 2,
        zone: "z".into(),
        region: "r".into(),
        state: MemberState::Joining,
    };
    let set = SetMember {
        id: NodeId(4),
        address: Some("other:7400".into()),
        capacity: Some(3),
        zone: Some(String::new()),
    };
    for (file, command) in [
        ("join", MemberCommand::Join(member.clone())),
        ("set", MemberCommand::Set(set)),
        ("leave", MemberCommand::Leave(LeaveMember { id: NodeId(4) })),
        (
            "list_length",
            MemberCommand::ListLength(SetListLength { length: 5 }),
        ),
        ("revoke", MemberCommand::Revoke(revoke())),
        ("unknown", MemberCommand::Unknown),
    ] {
        let request = MemberRequest {
            cluster: CLUSTER,
            change: ChangeId([0xab; 16]),
            command,
        };
        let bytes = encode(&request);
        if file == "join" {
            seeds.add("member_request", "cut_short", &bytes[..bytes.len() / 2]);
        }
        seeds.add("member_request", file, bytes);
    }
    for (file, member) in [("made", Some(member)), ("gone", None)] {
        let reply = MemberReply {
            cluster: CLUSTER,
            epoch: 7,
            member,
        };
        let bytes = encode(&reply);
        if file == "made" {
            seeds.add("member_reply", "cut_short", &bytes[..bytes.len() / 2]);
        }
        seeds.add("member_reply", file, bytes);
    }
}

fn add_regions(seeds: &mut Seeds) {
    let regions = || vec!["eu".to_owned(), "us".to_owned()];
    let allowed = AllowedRegions { regions: regions() };
    let homed = EpochRecord {
        buckets: vec![BucketChange::Regions(BucketRegions {
            number: 3,
            regions: regions(),
        })],
        feature_level: Some(4),
        allowed_regions: Some(Box::new(allowed.clone())),
        ..epoch_record()
    };
    seeds.add("epoch_record", "regions", encode(&homed));
    let cluster = CLUSTER;
    let change = ChangeId([0xab; 16]);
    let request = MemberRequest {
        cluster,
        change,
        command: MemberCommand::AllowRegions(allowed),
    };
    seeds.add("member_request", "allow_regions", encode(&request));
}

fn add_limits(seeds: &mut Seeds) {
    let limit = SizeLimit::new(1 << 30, true);
    let change = |number, limit| BucketChange::Limit(BucketLimit { number, limit });
    let limited = EpochRecord {
        buckets: vec![change(3, Some(limit)), change(4, None)],
        feature_level: Some(3),
        ..epoch_record()
    };
    seeds.add("epoch_record", "size_limits", encode(&limited));
}

fn add_bucket_settings(seeds: &mut Seeds) {
    let configure = ConfigureBucket {
        name: "carts".into(),
        number: Some(4),
        settings: BucketSettings {
            mode: Some(Mode::Siblings),
            replicas: Some(3),
            durability: Some(Durability::Async),
            merge: Some(Merge::Union),
            read_level: Some(Level::One),
            write_level: Some(Level::All),
            ttl_ms: Some(60_000),
            grace_ms: Some(60_000),
            max_bytes: Some(4096),
            evict: Some(false),
            regions: vec!["eu".into()],
            group_by: None,
            group_max_bytes: None,
        },
    };
    for (file, command) in [
        ("create_with", BucketCommand::Create(configure.clone())),
        ("set_with", BucketCommand::Set(configure)),
    ] {
        let request = BucketRequest {
            cluster: CLUSTER,
            change: ChangeId([0xab; 16]),
            command,
        };
        seeds.add("bucket_request", file, encode(&request));
    }
}

fn add_buckets(seeds: &mut Seeds) {
    let (name, number) = (String::from("carts"), Some(4));
    let delete = encode(&BucketRequest {
        cluster: CLUSTER,
        change: ChangeId([0xab; 16]),
        command: BucketCommand::Delete(DeleteBucket { name, number }),
    });
    let unnamed = changed(&delete, b"\xa4name", b"\xa4game");
    seeds.add("bucket_request", "delete", delete);
    seeds.add("bucket_request", "without_name", unnamed);
    let reply = BucketReply {
        cluster: CLUSTER,
        epoch: 7,
        bucket: Bucket::new(4, "carts"),
    };
    let bytes = encode(&reply);
    seeds.add("bucket_reply", "cut_short", &bytes[..bytes.len() / 2]);
    seeds.add("bucket_reply", "made", bytes);
}

fn log_position() -> LogPosition {
    LogPosition {
        newest: epoch_record().point(),
        sealed: 2,
        known: true,
        records: vec![epoch_record().encode()],
        ballot: ballot(),
        accepted: Some(epoch_record().encode()),
        recovering: false,
    }
}

fn add_recoveries(seeds: &mut Seeds) {
    let request = RecoverRequest {
        cluster: CLUSTER,
        recovery: ChangeId([0xab; 16]),
        proceed: true,
    };
    let bytes = encode(&request);
    seeds.add("recover_request", "cut_short", &bytes[..bytes.len() / 2]);
    seeds.add("recover_request", "proceed", bytes);
    let found = |newest, why: &str| MemberFound {
        id: NodeId(1),
        newest,
        sealed: 2,
        forks: true,
        why: why.into(),
    };
    let forced = ForcedReconfiguration {
        epoch: epoch_record().point(),
        keepers: vec![NodeId(1)],
    };
    for (file, outcome) in [
        ("possible", RecoverOutcome::Possible(forced.clone())),
        ("done", RecoverOutcome::Done(forced.clone())),
        ("unsettled", RecoverOutcome::Unsettled(forced)),
        ("refused", RecoverOutcome::Refused("why".into())),
        ("interrupted", RecoverOutcome::Interrupted("why".into())),
        ("unknown", RecoverOutcome::Unknown),
    ] {
        let reply = RecoverReply {
            cluster: CLUSTER,
            node: NodeId(9),
            members: vec![found(Some(epoch_record().point()), ""), found(None, "why")],
            newest: epoch_record().point(),
            keepers: vec![NodeId(1), NodeId(2), NodeId(3)],
            outcome,
        };
        let bytes = encode(&reply);
        if file == "done" {
            seeds.add("recover_reply", "cut_short", &bytes[..bytes.len() / 2]);
        }
        seeds.add("recover_reply", file, bytes);
    }
}
