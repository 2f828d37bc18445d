//! Seeds of node status messages.

use super::Seeds;
use super::messages::{changed, oversized, without_names};
use annulet_protocol::codec::encode;
use annulet_protocol::hints::quarantine::{
    HintId, QuarantineReply, QuarantineRequest, QuarantinedHint,
};
use annulet_protocol::ids::{ClusterId, NodeId};
use annulet_protocol::record::Version;
use annulet_protocol::status::{
    CompactReply, CopyState, StatusReport, StopReason, StopReasonKind, StopReply,
};
use annulet_protocol::top::{KeyUsage, TopKeys};

/// The status of a node that streams one partition.
fn report() -> StatusReport {
    StatusReport {
        node: NodeId(9),
        epoch: 7,
        stored_bytes: 1_000_000,
        copies: vec![CopyState {
            partition: 5,
            since: 6,
            copied_ppm: 250_000,
            over: false,
        }],
        copied_bytes_per_second: 500,
        copied_ppm_per_second: 1_000,
        damaged: Vec::new(),
    }
}

/// The status of a node whose stream is blocked by a corrupt replica.
fn held_up() -> StatusReport {
    StatusReport {
        damaged: vec![NodeId(2)],
        ..StatusReport::default()
    }
}

/// The reply of a node that is not safe to stop.
fn reply() -> StopReply {
    StopReply {
        node: NodeId(9),
        epoch: 7,
        reasons: vec![StopReason {
            kind: StopReasonKind::Hints,
            message: "7 records wait".into(),
        }],
    }
}

pub(super) fn add(seeds: &mut Seeds) {
    seeds.add("status_report", "copying", encode(&report()));
    seeds.add("status_report", "quiet", encode(&StatusReport::default()));
    seeds.add("status_report", "held_up", encode(&held_up()));
    seeds.add("status_report", "without_names", without_names(&report()));
    let many = changed(&encode(&report()), b"\x91\x84", b"\xdd\xff\xff\xff\xff\x84");
    seeds.add("status_report", "list_of_4_gib", many);
    seeds.add("stop_reply", "hints", encode(&reply()));
    let safe = StopReply {
        reasons: Vec::new(),
        ..reply()
    };
    seeds.add("stop_reply", "safe", encode(&safe));
    seeds.add("stop_reply", "without_names", without_names(&reply()));
    let newer = changed(&encode(&reply()), b"\xa5hints", b"\xa5later");
    seeds.add("stop_reply", "unknown_kind", newer);
    let mut cut = encode(&reply());
    cut.truncate(cut.len() - 3);
    seeds.add("stop_reply", "cut_short", cut);
    let compacted = encode(&CompactReply::default());
    seeds.add("compact_reply", "whole", &compacted[..]);
    seeds.add("compact_reply", "cut_short", &compacted[..5]);
    add_quarantine(seeds);
    add_top(seeds);
}

fn add_top(seeds: &mut Seeds) {
    let mut top = TopKeys::default();
    let mut usage = KeyUsage::default();
    (usage.key, usage.reads, usage.bytes) = ("key".into(), 7, 300);
    (top.hottest, top.largest) = (vec![usage.clone()], vec![usage]);
    let bytes = encode(&top);
    seeds.add("top_keys", "whole", &bytes[..]);
    seeds.add("top_keys", "cut_short", &bytes[..5]);
}

fn add_quarantine(seeds: &mut Seeds) {
    let id = HintId {
        key: "key".into(),
        version: Version::default(),
    };
    let request = encode(&QuarantineRequest {
        cluster: ClusterId([1; 16]),
        to: NodeId(2),
        discard: vec![id.clone()],
        list_after: Some("a".into()),
    });
    let hint = QuarantinedHint {
        id,
        record: None,
        siblings: "sealed".into(),
    };
    let reply = encode(&QuarantineReply {
        changed: 1,
        hints: vec![hint],
        unreadable: 2,
        next: Some("key".into()),
    });
    for (decoder, bytes) in [("quarantine_request", request), ("quarantine_reply", reply)] {
        seeds.add(decoder, "whole", &bytes[..]);
        seeds.add(decoder, "cut_short", &bytes[..5]);
    }
}

pub(super) fn add_oversized(seeds: &mut Seeds) {
    let copy = b"\x84\xa9partition\x05\xa5since\x06\xaacopied_ppm\xce\x00\x03\xd0\x90\xa4over\xc2";
    let copies = [b"\x91", &copy[..]].concat();
    let copies = oversized(&encode(&report()), &copies, b"\x94\x05\x06\x07\xc2");
    seeds.add("status_report", "copies", copies);
    let corrupt = oversized(&encode(&held_up()), b"\x91\x02", b"\x02");
    seeds.add("status_report", "damaged", corrupt);
    let short = StopReply {
        reasons: Vec::new(),
        ..reply()
    };
    let reasons = changed(&encode(&short), b"reasons\x90", b"reasons\x91\x01");
    let reasons = oversized(&reasons, b"\x91\x01", b"\x92\xa5hints\xa0");
    seeds.add("stop_reply", "reasons", reasons);
}
