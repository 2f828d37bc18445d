//! Pinned encodings of heartbeats and node status reports.

use super::hex;
use annulet_protocol::codec::encode;
use annulet_protocol::findings::Problem;
use annulet_protocol::ids::{ClusterId, EpochHash, NodeId};
use annulet_protocol::limits::JOINT_MAX;
use annulet_protocol::message::{DiskState, Heartbeat};
use annulet_protocol::route::Message as _;
use annulet_protocol::status::{
    CORRUPT_MAX, CompactReply, CopyState, NodeHealth, STOP_REASONS_MAX, StatusReply, StatusReport,
    StopReason, StopReasonKind, StopReply,
};

const COPY: CopyState = CopyState {
    partition: 5,
    since: 6,
    copied_ppm: 250_000,
    over: false,
};

#[test]
fn heartbeat_encoding_is_stable() {
    let plain = Heartbeat {
        cluster: ClusterId([0xc1; 16]),
        node: NodeId(9),
        epoch: 8,
        time_ms: 1_700_000_000_002,
        disk: DiskState::Filling,
        clock_off: false,
        hash: EpochHash::default(),
        first: 0,
        generation: 0,
        store: None,
        known: None,
        peer_address: None,
        feature_level: annulet_protocol::features::BASE,
        safe_ms: None,
        repair_lag: None,
        recovering: false,
        start: None,
        replaces: Vec::new(),
        stop: None,
        uptime_s: None,
    };
    let off = Heartbeat {
        clock_off: true,
        ..plain.clone()
    };
    let safe = Heartbeat {
        safe_ms: Some(7),
        ..plain.clone()
    };
    let fields = "a7636c7573746572c410c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1a46e6f646509a56570\
        6f636808a774696d655f6d73cf0000018bcfe5\
        6802a46469736ba766696c6c696e67";
    for (heartbeat, golden) in [
        (plain, format!("85{fields}")),
        (safe, format!("86{fields}a7736166655f6d7307")),
        (off, format!("86{fields}a9636c6f636b5f6f6666c3")),
    ] {
        let bytes = encode(&heartbeat);
        assert_eq!(hex(&bytes), golden);
        assert_eq!(Heartbeat::decode(&bytes).unwrap(), heartbeat);
    }
}

#[test]
fn status_report_encoding_is_stable() {
    let quiet = StatusReport {
        node: NodeId(2),
        epoch: 7,
        stored_bytes: 1_000,
        ..StatusReport::default()
    };
    let busy = StatusReport {
        copies: vec![COPY],
        copied_bytes_per_second: 500,
        copied_ppm_per_second: 1_000,
        ..quiet.clone()
    };
    let held_up = StatusReport {
        damaged: vec![NodeId(3)],
        ..quiet.clone()
    };
    for (report, golden) in [
        (
            quiet,
            "83a46e6f646502a565706f636807ac73746f7265645f6279746573cd03e8",
        ),
        (
            busy,
            "86a46e6f646502a565706f636807ac73746f7265645f6279746573cd03e8a6636f7069\
             65739184a9706172746974696f6e05a573696e636506aa636f706965645f70706dce00\
             03d090a46f766572c2b7636f706965645f62797465735f7065725f7365636f6e64cd01\
             f4b5636f706965645f70706d5f7065725f7365636f6e64cd03e8",
        ),
        (
            held_up,
            "84a46e6f646502a565706f636807ac73746f7265645f6279746573cd03e8a764616d61\
             6765649103",
        ),
    ] {
        let bytes = encode(&report);
        assert_eq!(StatusReport::decode(&bytes), Ok(report));
        assert_eq!(hex(&bytes), golden);
    }
}

#[test]
fn safe_to_stop_reply_encoding_is_stable() {
    let reason = StopReason {
        kind: StopReasonKind::HandingOver,
        message: "wait".into(),
    };
    for (reasons, golden) in [
        (Vec::new(), "83a46e6f646502a565706f636807a7726561736f6e7390"),
        (
            vec![reason],
            "83a46e6f646502a565706f636807a7726561736f6e739182a46b696e64ac68616e6469\
             6e675f6f766572a76d657373616765a477616974",
        ),
    ] {
        let reply = StopReply {
            node: NodeId(2),
            epoch: 7,
            reasons,
        };
        let bytes = encode(&reply);
        assert_eq!(StopReply::decode(&bytes), Ok(reply));
        assert_eq!(hex(&bytes), golden);
    }
}

#[test]
fn stop_reason_names_are_stable() {
    let names: Vec<_> = StopReasonKind::ALL
        .iter()
        .map(|kind| kind.as_str())
        .collect();
    let expected = [
        "starting",
        "behind",
        "quorum",
        "keepers",
        "hints",
        "unspread",
        "handing_over",
        "undecided",
        "other",
    ];
    assert_eq!(names, expected);
    assert_eq!("of tomorrow".parse(), Ok(StopReasonKind::Other));
}

#[test]
fn lists_over_their_limits_are_refused() {
    let report = StatusReport {
        copies: vec![COPY; JOINT_MAX + 1],
        ..StatusReport::default()
    };
    assert!(StatusReport::decode(&encode(&report)).is_err());
    let report = StatusReport {
        damaged: vec![NodeId(3); CORRUPT_MAX + 1],
        ..StatusReport::default()
    };
    assert!(StatusReport::decode(&encode(&report)).is_err());
    let reason = StopReason {
        kind: StopReasonKind::Behind,
        message: String::new(),
    };
    let reply = StopReply {
        node: NodeId(2),
        epoch: 7,
        reasons: vec![reason; STOP_REASONS_MAX + 1],
    };
    assert!(StopReply::decode(&encode(&reply)).is_err());
}

#[test]
fn health_travels_beside_the_fields_that_older_releases_know() {
    let report = StatusReport {
        node: NodeId(2),
        copies: vec![COPY],
        ..StatusReport::default()
    };
    let mut reply = StatusReply {
        report: report.clone(),
        health: None,
    };
    assert_eq!(encode(&reply), encode(&report));
    assert_eq!(StatusReply::decode(&encode(&report)).unwrap(), reply);
    let mut health = NodeHealth::default();
    health.background_errors = 3;
    health.findings = Some(vec![Problem::ClockSkew.into()]);
    reply.health = Some(health);
    assert_eq!(StatusReply::decode(&encode(&reply)).unwrap(), reply);
    assert_eq!(StatusReport::decode(&encode(&reply)).unwrap(), report);
}

#[test]
fn compaction_reply_encoding_is_stable() {
    let mut reply = CompactReply::default();
    (reply.node, reply.bytes_before, reply.bytes_after) = (NodeId(2), 9, 4);
    let golden = "83a46e6f646502ac62797465735f6265666f726509ab62797465735f616674657204";
    assert_eq!(hex(&encode(&reply)), golden);
    assert_eq!(
        CompactReply::decode(&encode(&reply)).unwrap().bytes_freed(),
        5
    );
}
