//! Seeds of anti-entropy messages and of the repair status.

use super::Seeds;
use super::examples::{BUCKET, KEY, copied, record, reply, request};
use super::messages::{changed, oversized, without_names};
use annulet_protocol::codec::encode;
use annulet_protocol::hash::KeyHash;
use annulet_protocol::ids::{ClusterId, NodeId};
use annulet_protocol::message::{Answer, Operation};
use annulet_protocol::repair::status::{
    BucketShare, FullRepair, PurgeDelay, PurgeDelayCause, RepairLag, RepairReport, RepairRequest,
};
use annulet_protocol::repair::{
    BlockFingerprints, Blocks, Buckets, Confirm, Confirmed, FANOUT, Fetch, Fetched, FormerReplica,
    List, Listed, ListedKey, Parts, Pending, RangeId, RangeState, Ranges, RepairAnswer,
    RepairQuestion, States,
};
use annulet_protocol::timestamp::Stamp;

fn questions() -> [(&'static str, RepairQuestion); 8] {
    let bucket = BUCKET;
    let from = KeyHash(0);
    let until = KeyHash(u64::MAX);
    let ranges = Ranges {
        partitions: 8,
        ranges: vec![RangeId::from((1, 5))],
    };
    let list = List {
        bucket,
        from,
        until,
        after: KEY,
        last: KEY,
        digest: 4,
        recovering: false,
    };
    let fetch = Fetch {
        keys: vec![KEY],
        bytes_max: 4_096,
        recovering: false,
    };
    let confirm = Confirm {
        bucket,
        from,
        until,
        records_max: 4,
        digest: 4,
    };
    [
        ("repair_ranges", RepairQuestion::Ranges(ranges.clone())),
        ("repair_pending", RepairQuestion::Pending(ranges)),
        (
            "repair_parts",
            RepairQuestion::Parts(Parts {
                bucket,
                from,
                until,
            }),
        ),
        (
            "repair_blocks",
            RepairQuestion::Blocks(Blocks {
                bucket,
                position: from,
                after: KEY,
                ends: vec![KEY],
            }),
        ),
        (
            "repair_versions",
            RepairQuestion::Versions(Buckets {
                buckets: vec![bucket],
            }),
        ),
        ("repair_list", RepairQuestion::List(list)),
        ("repair_fetch", RepairQuestion::Fetch(fetch)),
        ("repair_confirm", RepairQuestion::Confirm(confirm)),
    ]
}

fn answers() -> [(&'static str, RepairAnswer); 8] {
    let state = RangeState {
        fingerprint: Some(7),
        closed: Stamp::at(30),
        merged: Stamp::at(20),
        ..RangeState::default()
    };
    let states = States {
        forwarding: Vec::new(),
        time_ms: 40,
        states: vec![Some(state), None],
        formers: Vec::new(),
    };
    let key = ListedKey {
        changed: Stamp::default(),
        key: KEY,
        digest: 4,
        stamp: Stamp::at(5),
        empty: true,
    };
    let listed = Listed {
        read_bytes: 0,
        keys: vec![key],
        reached: Some(KEY),
    };
    let fetched = Fetched {
        count: 2,
        entries: copied(&record(Some("value"), None)).entries,
        failed: vec![KEY],
    };
    let moving = States {
        forwarding: Vec::new(),
        formers: vec![FormerReplica {
            node: NodeId(1),
            from: KeyHash(2),
            until: KeyHash(3),
            epoch: 4,
        }],
        ..states.clone()
    };
    let pending = Pending {
        time_ms: 40,
        hints: vec![Some(Stamp(5)), None],
        draining: vec![(KeyHash(2), KeyHash(3))],
    };
    let confirmed = Confirmed {
        all: false,
        fingerprints: vec![4],
    };
    [
        (
            "repair_block_fingerprints",
            RepairAnswer::Blocks(BlockFingerprints {
                fingerprints: vec![Some(1), None],
            }),
        ),
        ("repair_confirmed", RepairAnswer::Confirmed(confirmed)),
        ("repair_formers", RepairAnswer::States(moving)),
        ("repair_pending", RepairAnswer::Pending(pending)),
        ("repair_states", RepairAnswer::States(states)),
        (
            "repair_fingerprints",
            RepairAnswer::Fingerprints(Box::new([1; FANOUT])),
        ),
        ("repair_listed", RepairAnswer::Listed(listed)),
        ("repair_fetched", RepairAnswer::Fetched(fetched)),
    ]
}

fn report() -> RepairReport {
    let mut report = RepairReport::default();
    report.lags = vec![RepairLag::default()];
    report.purge_delays = vec![PurgeDelay::new(
        BUCKET,
        PurgeDelayCause::Clock,
        Some(NodeId(3)),
    )];
    let mut share = BucketShare::default();
    (share.headers, share.evictions, share.hits, share.misses) = (4, 3, 2, 1);
    report.buckets = vec![share];
    report.full_repair = Some(FullRepair::default());
    report
}

pub(super) fn add(seeds: &mut Seeds) {
    for (name, question) in questions() {
        seeds.add(
            "request",
            name,
            encode(&request(vec![Operation::Repair(question)])),
        );
    }
    for (name, answer) in answers() {
        seeds.add("reply", name, encode(&reply(vec![Answer::Repair(answer)])));
    }
    seeds.add("repair_report", "delayed", encode(&report()));
    seeds.add("repair_report", "without_names", without_names(&report()));
    let newer = changed(&encode(&report()), b"\xa5clock", b"\xa5later");
    seeds.add("repair_report", "unknown_cause", newer);
    let many = changed(&encode(&report()), b"lags\x91", b"lags\xdd\xff\xff\xff\xff");
    seeds.add("repair_report", "list_of_4_gib", many);
    let start = RepairRequest {
        cluster: ClusterId([0xc1; 16]),
        bucket: Some(BUCKET),
    };
    for (decoder, bytes) in [
        ("repair_request", encode(&start)),
        ("full_repair", encode(&FullRepair::default())),
    ] {
        seeds.add(decoder, "whole", &bytes[..]);
        seeds.add(decoder, "cut_short", &bytes[..bytes.len() - 1]);
    }
}

pub(super) fn add_oversized(seeds: &mut Seeds) {
    let [(_, ranges), ..] = questions();
    let ranges = encode(&request(vec![Operation::Repair(ranges)]));
    seeds.add(
        "request",
        "ranges",
        oversized(&ranges, b"\x91\x92\x01\x05", b"\x92\x01\x05"),
    );
    let states = States {
        forwarding: Vec::new(),
        time_ms: 40,
        states: vec![None],
        formers: Vec::new(),
    };
    let states = encode(&reply(vec![Answer::Repair(RepairAnswer::States(states))]));
    seeds.add("reply", "states", oversized(&states, b"\x91\xc0", b"\xc0"));
}
