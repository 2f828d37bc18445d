//! Turns a poll into the documents that the page shows. `assets/types.d.ts` describes them.

use super::metrics::Metrics;
use super::traffic::Traffic;
use crate::commands::bucket;
use crate::commands::cluster::status::poll::Poll;
use crate::commands::cluster::status::{counted, regions};
use crate::commands::cluster::workers;
use annulet::BucketPolicy;
use annulet::admin::{
    BucketMoveStatus, FindingKind, MemberStatus, MoveProgress, NodeId, Progress, RepairStatus, View,
};
use bytes::Bytes;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The nodes' reports and metrics at one time.
pub(super) struct Reading {
    pub(super) poll: Poll,
    pub(super) metrics: BTreeMap<NodeId, Metrics>,
    pub(super) hints_by_target: BTreeMap<NodeId, u64>,
    pub(super) interval: Duration,
    /// Since the Unix epoch.
    pub(super) time_ms: u64,
}

/// JSON documents, encoded once for all browsers.
#[derive(Clone)]
pub(super) struct Snapshot {
    pub(super) sequence: u64,
    pub(super) time_ms: u64,
    pub(super) status: Bytes,
    pub(super) buckets: Bytes,
}

/// The state that lasts from one poll to the next.
#[derive(Default)]
pub(super) struct Timeline {
    traffic: Traffic,
    /// The most partition copies that the current rebalance was seen to have left. Nodes report
    /// only the remainder, so this stands in for the total.
    copies_total: f64,
}

impl Timeline {
    pub(super) fn advance(&mut self, mut reading: Reading, sequence: u64) -> Snapshot {
        let metrics = std::mem::take(&mut reading.metrics);
        self.traffic.record(metrics, reading.time_ms);
        let (poll, view) = (&reading.poll, &reading.poll.view);
        let progress = Progress::of(view, &poll.members);
        let mut status = json!({
            "sequence": sequence,
            "interval_ms": reading.interval.as_millis() as u64,
            "name": view.name,
            "cluster": view.cluster,
            "epoch": view.epoch,
            "partitions": view.table.partitions,
            "unreported": unreported(&poll.repairs),
            "nodes": nodes(&reading, &self.traffic),
            "rings": rings(view, &poll.members),
            "rebalance": self.rebalance(view, progress),
            "bucket_moves": bucket_moves(view),
            "workers": workers::totals(&poll.repairs.members),
            "history": self.traffic.history,
        });
        regions::add_json(&mut status, view, &poll.summary);
        poll.findings.add_json(&mut status, view);
        Snapshot {
            sequence,
            time_ms: reading.time_ms,
            status: status.to_string().into(),
            buckets: buckets(view, &poll.repairs).to_string().into(),
        }
    }

    fn rebalance(&mut self, view: &View, mut progress: Progress) -> Value {
        // The partitions that switch for a bucket move are not part of `replicas_left`.
        let changes_lists = |one: &MoveProgress| view.switching(one.partition).is_none();
        progress.moves.retain(changes_lists);
        if progress.is_still() {
            self.copies_total = 0.0;
            return Value::Null;
        }
        self.copies_total = self.copies_total.max(progress.replicas_left);
        let moves = progress.moves.iter().take(MOVES_MAX);
        json!({
            "copies_left": progress.replicas_left,
            "copies_total": self.copies_total,
            "bytes_left": progress.bytes_left,
            "bytes_per_second": progress.bytes_per_second,
            "seconds_left": progress.seconds_left,
            "moving": progress.moves.len(),
            "moves": moves.map(|one| a_move(view, one)).collect::<Vec<_>>(),
        })
    }
}

fn nodes(reading: &Reading, traffic: &Traffic) -> Value {
    let poll = &reading.poll;
    let repairs = poll.repairs.members.iter();
    let lags: BTreeMap<_, _> = repairs.map(|one| (one.id, one.lag_ms())).collect();
    let node = |member: &MemberStatus| {
        let metrics = traffic.metrics.get(&member.id);
        let findings = poll.findings.of_node(member.id);
        let findings = findings.filter(|finding| finding.kind != FindingKind::Note);
        let problems: Vec<_> = match member.state {
            // The list of findings has the remedy.
            "down" => member.error.iter().cloned().collect(),
            _ => findings.map(ToString::to_string).collect(),
        };
        json!({
            "id": member.id.to_string(),
            "address": member.address,
            "zone": member.zone,
            "region": member.region,
            "state": member.state,
            "membership": poll.view.member(member.id).map(|member| member.state.as_str()),
            "is_voter": poll.view.tip.keepers.contains(&member.id),
            "capacity": member.capacity,
            "share": member.share,
            "stored_bytes": member.report.as_ref().map(|report| report.stored_bytes),
            "disk_free_bytes": metrics.map(|metrics| metrics.disk_free_bytes),
            "disk_total_bytes": metrics.map(|metrics| metrics.disk_total_bytes),
            "is_disk_bound": metrics.is_some_and(|metrics| metrics.is_disk_bound),
            "hints": metrics.map(|metrics| metrics.hints),
            "hints_awaited": reading.hints_by_target.get(&member.id).unwrap_or(&0),
            "lag_ms": lags.get(&member.id),
            "rates": traffic.rates.get(&member.id),
            "version": metrics.map(|metrics| &metrics.version),
            "problems": problems,
        })
    };
    poll.members.iter().map(node).collect()
}

/// Why the workers and the buckets' sizes lack the figures of some nodes.
fn unreported(repairs: &RepairStatus) -> Option<String> {
    let members = repairs.members.iter();
    let mut errors = members.filter_map(|one| Some((&one.address, one.report.as_ref().err()?)));
    let (address, why) = errors.next()?;
    let nodes = counted(repairs.members.len() as u64, "node");
    let count = 1 + errors.count();
    Some(format!(
        "{count} of {nodes} did not report ({address}: {why})"
    ))
}

/// Each region's preference lists, as indexes of `members`. A large table is sampled evenly.
fn rings(view: &View, members: &[MemberStatus]) -> Value {
    let indexes: BTreeMap<NodeId, usize> = members.iter().map(|one| one.id).zip(0..).collect();
    let index = |member: usize| indexes.get(&view.members.get(member)?.id);
    let table = &view.table;
    let step = table.partitions.div_ceil(RING_SEGMENTS_MAX).max(1);
    let sampled = || (0..table.partitions).step_by(step as usize);
    let rings = table.regions.iter().map(|region| {
        let list = |partition| region.list(partition).map(index).collect::<Vec<_>>();
        let joint = table.joint.iter();
        let joint = joint.filter(|joint| joint.region == region.region);
        json!({
            "region": region.region,
            "step": step,
            "lists": sampled().map(list).collect::<Vec<_>>(),
            "moving": joint.map(|joint| joint.partition / step).collect::<BTreeSet<_>>(),
        })
    });
    rings.collect()
}

fn a_move(view: &View, one: &MoveProgress) -> Value {
    let only_in = |these: &[NodeId], those: &[NodeId]| -> Vec<_> {
        let ids = these.iter().filter(|id| !those.contains(id));
        let members = ids.filter_map(|id| view.member(*id));
        members.map(|member| &member.address).collect()
    };
    json!({
        "partition": one.partition,
        "from": only_in(&one.from, &one.to),
        "to": only_in(&one.to, &one.from),
        "copied": one.copied(),
    })
}

/// The bucket move and the erasures that are in progress. The move comes first.
fn bucket_moves(view: &View) -> Value {
    let all = BucketMoveStatus::all(view, None);
    let entry = |status: &BucketMoveStatus| {
        json!({
            "description": bucket::moves::describe(status),
            "phase": status.phase.as_str(),
            "partitions": status.partitions,
            "partitions_left": status.partitions_left,
        })
    };
    json!({
        "listed": all.iter().take(MOVES_MAX).map(entry).collect::<Vec<_>>(),
        "more": all.len().saturating_sub(MOVES_MAX),
    })
}

fn buckets(view: &View, repairs: &RepairStatus) -> Value {
    let sizes = repairs.bucket_sizes();
    let with_size =
        |policy: &BucketPolicy| bucket::usage_json(policy, view, sizes.get(&policy.number));
    view.buckets.iter().map(with_size).collect()
}

const MOVES_MAX: usize = 5;
const RING_SEGMENTS_MAX: u32 = 256;

#[cfg(test)]
mod tests {
    use super::*;
    use annulet_protocol::bucket::Bucket;
    use annulet_protocol::bucket_move::{BucketLayout, BucketMove};
    use annulet_protocol::erasure::Erasure;
    use annulet_protocol::ids::ClusterId;
    use annulet_protocol::placement::Joint;
    use annulet_server::cluster_file::{ClusterFile, DEFAULT_BUCKET_NUMBER, MemberEntry};

    /// Three nodes and 256 partitions.
    fn balanced_view() -> View {
        let member = |id: u64| MemberEntry {
            id: NodeId(id),
            address: format!("kv-{id}:7400"),
            capacity: 1,
            zone: String::new(),
            region: String::new(),
        };
        let members = (1..=3).map(member).collect();
        let file = ClusterFile::new(ClusterId([1; 16]), "test", members);
        file.view().unwrap()
    }

    /// The default bucket is moving to two replicas, and its first partitions have switched.
    fn moving_view(switched: u32) -> View {
        let mut view = balanced_view();
        let target = BucketLayout {
            number: DEFAULT_BUCKET_NUMBER,
            replicas: 2,
            regions: Vec::new(),
        };
        let mut moving = BucketMove::new(target, view.epoch, view.table.partitions);
        (0..switched).for_each(|partition| moving.switch(partition));
        *view.tip.features.bucket_move_mut() = Some(Box::new(moving));
        view
    }

    /// Makes a partition joint. Its next list is the current one, rotated by `rotation`.
    fn open_joint(view: &mut View, partition: u32, rotation: usize) {
        let list = view.table.regions[0].list(partition);
        let mut next: Vec<u32> = list.map(|index| index as u32).collect();
        next.rotate_left(rotation);
        let joint = Joint {
            partition,
            region: String::new(),
            next,
        };
        view.table.open(joint, view.epoch);
    }

    fn status_of(view: &View) -> Value {
        let rebalance = Timeline::default().rebalance(view, Progress::of(view, &[]));
        json!({ "rebalance": rebalance, "bucket_moves": bucket_moves(view) })
    }

    #[test]
    fn a_bucket_move_is_listed_with_its_phase_and_progress() {
        let idle = status_of(&balanced_view());
        assert_eq!(idle["bucket_moves"], json!({ "listed": [], "more": 0 }));
        let moving = "bucket default is moving to 2 replicas in every region";
        for (switched, phase, detail) in [
            (64, "copying", "192 of 256 partitions left"),
            (256, "draining", "its former replicas are draining"),
        ] {
            let entry = json!({
                "description": format!("{moving}: {detail}"),
                "phase": phase,
                "partitions": 256,
                "partitions_left": 256 - switched,
            });
            let expected = json!({ "listed": [entry], "more": 0 });
            assert_eq!(status_of(&moving_view(switched))["bucket_moves"], expected);
        }
    }

    #[test]
    fn at_most_five_moves_and_erasures_are_listed() {
        let mut view = moving_view(0);
        for number in 2..=7 {
            view.buckets.push(Bucket::new(number, "erased"));
            let mut erasure = Erasure::default();
            erasure.bucket = Some(number);
            view.tip.features.erasures_mut().push(erasure);
        }
        let moves = bucket_moves(&view);
        let listed = moves["listed"].as_array().unwrap().iter();
        let phases: Vec<_> = listed.map(|one| one["phase"].as_str().unwrap()).collect();
        assert_eq!(
            phases,
            ["copying", "erasing", "erasing", "erasing", "erasing"]
        );
        assert_eq!(moves["more"], 2);
    }

    #[test]
    fn partitions_that_switch_for_a_bucket_move_are_not_a_rebalance() {
        let mut view = moving_view(0);
        open_joint(&mut view, 0, 0);
        assert!(view.switching(0).is_some());
        assert_eq!(status_of(&view)["rebalance"], Value::Null);
        open_joint(&mut view, 1, 1);
        let status = status_of(&view);
        assert_eq!(status["rebalance"]["moving"], 1);
        assert_eq!(status["rebalance"]["moves"][0]["partition"], 1);
    }
}
