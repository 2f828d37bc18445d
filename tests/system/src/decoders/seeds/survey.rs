//! Seeds of surveys and of automatic removal.

use super::Seeds;
use super::messages::{changed, oversized};
use annulet_protocol::auto_remove::{
    AutoRemoveChange, Hold, Removal, Removals, SetAutoRemove, SetMaintenance,
};
use annulet_protocol::codec::encode;
use annulet_protocol::findings::Problem;
use annulet_protocol::ids::{ChangeId, ClusterId, NodeId};
use annulet_protocol::members::{MemberCommand, MemberRequest};
use annulet_protocol::metadata::{CopiesOver, EpochRecord};
use annulet_protocol::survey::{
    ClusterSummary, NodeCopies, NodeGroup, NodeList, NodeRange, SurveyReply, SurveyRequest, Topic,
    ZoneSummary,
};

const CLUSTER: ClusterId = ClusterId([0xc1; 16]);
const SET: SetAutoRemove = SetAutoRemove {
    after_ms: Some(1_800_000),
    unreachable_percent_max: Some(10),
};
const MAINTENANCE: SetMaintenance = SetMaintenance {
    id: NodeId(1),
    on: true,
};

pub(super) fn removed() -> AutoRemoveChange {
    let mut removal = Removal::default();
    (removal.node, removal.address) = (NodeId(9), "kv-9:7400".into());
    (removal.silent_ms, removal.at_ms) = (1_805_000, 1_700_000_000_000);
    let nodes = vec![removal];
    AutoRemoveChange::Removed(Removals { nodes })
}

fn summary() -> ClusterSummary {
    let mut summary = ClusterSummary::default();
    let mut zone = ZoneSummary::default();
    (zone.region, zone.zone) = ("eu".into(), "a".into());
    (zone.capacity, zone.stored_bytes, zone.spare_bytes) = (3, 1_000, 9_000);
    summary.zones = vec![zone];
    summary.unreachable = vec![NodeId(9)];
    summary.silences = vec![(NodeId(9), NodeId(1), 20_000).into()];
    summary.problems = NodeGroup::all([(NodeId(2), Problem::DiskFull)]);
    summary.holds = NodeGroup::all([(NodeId(9), Hold::Waiting)]);
    summary.cleaning = NodeGroup::all([(NodeId(2), 5)]);
    summary.epoch = 7;
    summary.repair_lag_ms = 5_000;
    summary
}

pub(super) fn add(seeds: &mut Seeds) {
    let from = NodeId(1);
    let until = NodeId(9);
    let nodes = vec![from, until];
    for (name, topic) in [
        ("summary", Topic::Summary(NodeRange { from, until })),
        ("copies", Topic::Copies(NodeList { nodes })),
    ] {
        let request = SurveyRequest {
            cluster: CLUSTER,
            to: from,
            budget_ms: 27_000,
            topic,
        };
        let bytes = encode(&request);
        seeds.add("survey_request", name, &bytes[..]);
        if name == "copies" {
            seeds.add("survey_request", "cut_short", &bytes[..bytes.len() - 1]);
        }
    }
    let node = from;
    let copies = CopiesOver::default();
    let reply = encode(&SurveyReply {
        summary: summary(),
        copies: vec![NodeCopies { node, copies }],
    });
    seeds.add("survey_reply", "cut_short", &reply[..reply.len() - 1]);
    seeds.add("survey_reply", "whole", reply);
    let whole = encode(&summary());
    let newer = changed(&whole, b"\xa7waiting", b"\xa5later");
    seeds.add("summary", "unknown_hold", newer);
    seeds.add("summary", "cut_short", &whole[..whole.len() - 1]);
    seeds.add("summary", "whole", whole);
    let mut found = summary();
    found.add_findings(&[
        (node, Problem::ClockSkew.into()),
        (until, Problem::QuotaFull.into()),
    ]);
    seeds.add("summary", "findings", encode(&found));
    add_auto_remove(seeds);
}

fn add_auto_remove(seeds: &mut Seeds) {
    for (name, change) in [
        ("auto_remove", AutoRemoveChange::Set(SET)),
        ("maintenance", AutoRemoveChange::Maintenance(MAINTENANCE)),
        ("removed", removed()),
    ] {
        let record = EpochRecord {
            number: 8,
            auto_remove: Some(Box::new(change)),
            ..EpochRecord::default()
        };
        seeds.add("epoch_record", name, encode(&record));
    }
    for (name, command) in [
        ("auto_remove", MemberCommand::AutoRemove(SET)),
        ("maintenance", MemberCommand::Maintenance(MAINTENANCE)),
    ] {
        let request = MemberRequest {
            cluster: CLUSTER,
            change: ChangeId([0xab; 16]),
            command,
        };
        seeds.add("member_request", name, encode(&request));
    }
}

pub(super) fn add_oversized(seeds: &mut Seeds) {
    let silence = b"\x93\x09\x01\xcd\x4e\x20";
    let list = [b"\x91", &silence[..]].concat();
    let silences = oversized(&encode(&summary()), &list, b"\x93\x01\x02\x03");
    seeds.add("summary", "silences", silences);
}
