//! Checks for the decoders of node status messages.

use super::messages::round_trip;
use annulet_protocol::hints::quarantine::{HINTS_MAX, QuarantineReply, QuarantineRequest};
use annulet_protocol::limits::JOINT_MAX;
use annulet_protocol::repair::status::{FullRepair, LISTED_MAX, RepairReport, RepairRequest};
use annulet_protocol::route::Message as _;
use annulet_protocol::status::StatusReport;
use annulet_protocol::status::StopReply;
use annulet_protocol::status::{CORRUPT_MAX, CompactReply, STOP_REASONS_MAX};
use annulet_protocol::survey::{
    ClusterSummary, SILENCES_MAX, SurveyReply, SurveyRequest, ZONES_MAX,
};
use annulet_protocol::top::{KEYS_MAX, TopKeys};

pub(super) fn report(bytes: &[u8]) -> bool {
    let Some(report) = round_trip(bytes, StatusReport::decode) else {
        return false;
    };
    assert!(report.copies.len() <= JOINT_MAX && report.copies.len() <= bytes.len());
    assert!(report.damaged.len() <= CORRUPT_MAX);
    true
}

pub(super) fn stop_reply(bytes: &[u8]) -> bool {
    let Some(reply) = round_trip(bytes, StopReply::decode) else {
        return false;
    };
    assert!(reply.reasons.len() <= STOP_REASONS_MAX);
    let content: usize = reply.reasons.iter().map(|one| one.message.len()).sum();
    assert!(content <= bytes.len(), "{content} bytes exceed the input");
    true
}

pub(super) fn quarantine_request(bytes: &[u8]) -> bool {
    round_trip(bytes, QuarantineRequest::decode)
        .inspect(|request| assert!(request.discard.len() <= HINTS_MAX))
        .is_some()
}

pub(super) fn quarantine_reply(bytes: &[u8]) -> bool {
    round_trip(bytes, QuarantineReply::decode)
        .inspect(|reply| assert!(reply.hints.len() <= HINTS_MAX))
        .is_some()
}

pub(super) fn top_keys(bytes: &[u8]) -> bool {
    round_trip(bytes, TopKeys::decode)
        .inspect(|top| assert!(top.hottest.len().max(top.largest.len()) <= KEYS_MAX))
        .is_some()
}

pub(super) fn compact_reply(bytes: &[u8]) -> bool {
    let reply = round_trip(bytes, CompactReply::decode);
    reply.is_some_and(|reply| {
        assert!(reply.bytes_freed() <= reply.bytes_before);
        true
    })
}

pub(super) fn repair_report(bytes: &[u8]) -> bool {
    let Some(report) = round_trip(bytes, RepairReport::decode) else {
        return false;
    };
    assert!(report.lags.len() <= LISTED_MAX && report.purge_delays.len() <= LISTED_MAX);
    assert!(report.buckets.len() <= bytes.len());
    true
}

pub(super) fn repair_request(bytes: &[u8]) -> bool {
    round_trip(bytes, RepairRequest::decode).is_some()
}

pub(super) fn full_repair(bytes: &[u8]) -> bool {
    round_trip(bytes, FullRepair::decode).is_some()
}

pub(super) fn survey_request(bytes: &[u8]) -> bool {
    round_trip(bytes, SurveyRequest::decode).is_some()
}

pub(super) fn survey_reply(bytes: &[u8]) -> bool {
    let reply = round_trip(bytes, SurveyReply::decode);
    // A delegate merges whatever it has decoded.
    reply.map(|reply| reply.clone().merge(reply)).is_some()
}

pub(super) fn summary(bytes: &[u8]) -> bool {
    let Some(summary) = round_trip(bytes, ClusterSummary::decode) else {
        return false;
    };
    assert!(summary.zones.len() <= ZONES_MAX && summary.silences.len() <= SILENCES_MAX);
    true
}
