//! Counts of coverage events. An event that never happens is untested, so a run over many seeds
//! fails if any event in [`REQUIRED`] is missing.

use super::scenario::{OPERATIONS_MIN, SERVERS};
use annulet_protocol::message::RefusalKind;
use std::collections::{BTreeMap, HashMap};
use std::fmt;

/// A clock that is off by more than this is off by minutes, and counts as such, too.
pub(crate) const MINUTE_MS: i64 = 60_000;

/// Counts, by group and name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Coverage {
    counts: HashMap<(&'static str, &'static str), u64>,
}

/// The minimum share of each kind of run, in sixths.
const RUNS: &[(&str, u64)] = &[
    ("ring_changed", 3),
    ("many_nodes", 5),
    ("many_operations", 6),
];

/// Required events in runs with batches.
const REQUIRED_OF_BATCHES: &[(&str, &[&str])] = &[
    (
        "answer",
        &["found_many", "found_some", "written_many", "written_some"],
    ),
    (
        "outcome",
        &[
            "companion_written",
            "companion_not_applied",
            "companion_unknown",
            "companion_cancelled",
        ],
    ),
    (
        "path",
        &[
            "batched_get",
            "batched_get_check",
            "batched_get_restarted",
            "unbatched_read",
            "bundle",
            "batched_write_restarted",
            "write_outside_bundle",
        ],
    ),
    ("batched get", &["lww", "siblings", "strong"]),
];

/// Required events in a run over all seeds.
const REQUIRED: &[(&str, &[&str])] = &[
    ("groups", &["ascending", "descending"]),
    (
        "operation",
        &[
            "read",
            "read_head",
            "read_digest",
            "read_hinted",
            "write_client",
            "write_repair",
            "write_header",
            "hint",
            "touch",
            "scan",
            "assign_dot",
            "assign_dot_hint",
            "merge",
            "merge_hint",
            "compare",
            "read_register",
            "prepare",
            "accept",
            "learn",
            "unknown",
        ],
    ),
    (
        "answer",
        &[
            "found",
            "found_head",
            "absent",
            "written",
            "superseded",
            "lacking",
            "page",
            "siblings",
            "bare_siblings",
            "dot_assigned",
            "promise",
            "accepted",
            "preempted",
            "queued",
            "queued_with_rivals",
            "unknown",
        ],
    ),
    ("failure", &["InvalidInput", "Overloaded", "WrongCluster"]),
    (
        "level",
        &[
            "one",
            "quorum",
            "all",
            "local_quorum",
            "each_quorum",
            "available",
            "explicit",
        ],
    ),
    (
        "call",
        &[
            "put",
            "large_put",
            "put_ttl",
            "delete",
            "get",
            "exists",
            "touch",
            "scan",
            "delete_under",
        ],
    ),
    (
        "strong call",
        &[
            "read",
            "exists",
            "stale_read",
            "put",
            "put_if_absent",
            "put_if_version",
            "delete",
            "delete_if_version",
            "touch",
            "resolve",
            "update_reads",
            "update_writes",
            "scan",
        ],
    ),
    (
        "strong",
        &[
            "clean_read",
            "round_read",
            "stale_read",
            "stale_read_continued",
            "written",
            "updated",
            "update_again",
            "one_round_trip",
            "value_held",
            "another_round",
            "conflict",
            "not_applied",
            "unknown",
            "resolved_applied",
            "resolved_not_applied",
            "resolved_forgotten",
            "touched",
            "not_touched",
            "majority_lost",
        ],
    ),
    (
        "network",
        &[
            "request_lost",
            "reply_lost",
            "request_duplicated",
            "reply_duplicated",
            "delay_spike",
            "partition",
            "partition_one_way",
            "not_sent",
            "unanswered",
            "late_reply",
            "batch",
        ],
    ),
    (
        "fault",
        &[
            "crash",
            "crash_lost_writes",
            "power_failure",
            "stop",
            "stall",
            "slow_disk",
            "overload",
            "full_disk",
            "client_dies",
            "cancel",
            "corruption",
            "permanent_loss",
            "node_clock_off",
            "node_clock_distrusted",
            "client_clock_off",
        ],
    ),
    (
        "view",
        &[
            "table_bumped",
            "bucket_added",
            "bucket_deleted",
            "joint",
            "joint_aborted",
            "closed",
            "range_gained",
            "range_lost",
            "ghosts",
            "far_behind",
            "client_far_behind",
            "joint_of_two_regions",
            "replica_stranded",
            "fetched",
            "fetched_stale",
        ],
    ),
    (
        "metadata",
        &[
            "attempt",
            "settled",
            "unsettled",
            "installed",
            "lost",
            "unreachable",
            "decided_already",
            "finished_for_others",
            "finished_later",
            "caught_up",
            "looked_up",
            "proposer_died",
            "acknowledged",
            "conflict",
            "change_abandoned",
            "bucket_created",
            "bucket_set",
            "bucket_deleted",
        ],
    ),
    ("before", &["late_proposal", "raised_base"]),
    (
        "barrier",
        &["write_waited", "read_waited", "async_answered_unsynced"],
    ),
    (
        "background",
        &[
            "hint_batch",
            "delivered",
            "rerouted",
            "discarded",
            "removed",
            "expired",
            "restored",
            "siblings_restored",
            "siblings_expired",
            "copied",
            "drained_record_deleted",
            "ready",
            "note_written",
            "drain_sent",
            "range_drained",
        ],
    ),
    (
        "path",
        &[
            "retry",
            "read_restarted",
            "write_restarted",
            "blocking_repair",
            "background_repair",
            "background_check",
            "fetch_for_exists",
            "hedged_read",
            "write_continued_after_ack",
            "bucket_was_deleted",
            "hint_after_ack",
            "hint_for_ack",
            "asked_fallback",
            "touch_repair",
            "header_repair",
            "cancelled",
            "cancelled_unsent",
            "touch_restarted",
            "scan_restarted",
            "scan_cut",
            "scan_unsettled",
            "scan_without_siblings",
            "scan_without_register",
            "scan_with_siblings",
            "scan_with_register",
            "siblings_read_restarted",
            "put_restarted",
            "round_restarted",
            "delete_restarted",
            "dot_by_fallback",
            "assign_dot_retry",
            "assign_dot_elsewhere",
            "siblings_hint",
            "background_merge",
            "blocking_merge",
            "session_widened",
            "session_transferred",
            "answered_behind",
        ],
    ),
    (
        "outcome",
        &[
            "found",
            "deleted",
            "expired",
            "absent",
            "written",
            "superseded",
            "written_by_hints_alone",
            "touched",
            "touch_superseded",
            "not_touched",
            "touch_failed",
            "touch_unknown",
            "scanned",
            "scan_failed",
            "no_sibling",
            "one_sibling",
            "concurrent_values",
            "siblings_exist",
            "dot_assigned",
            "dot_beside_siblings",
            "context_from_put",
            "siblings_deleted",
            "nothing_to_delete",
            "read_failed",
            "not_applied",
            "unknown",
            "invalid_input",
            "timeout",
            "overloaded",
            "unavailable",
        ],
    ),
];

/// The number of runs that the counts in [`LEAST`] refer to.
const RUNS_OF_LEAST: u64 = 10_000;

/// Events that must happen repeatedly, because a single occurrence may miss a bug.
const LEAST: &[(&str, &[(&str, u64)])] = &[
    ("run", &[("many_nodes", 9_300)]),
    (
        "fault",
        &[
            ("client_clock_minutes_off", 2_000),
            ("node_clock_minutes_off", 100),
        ],
    ),
    (
        "scan",
        &[
            ("in_session", 2_000),
            ("known_key", 1_000),
            ("behind_session", 20),
        ],
    ),
    (
        "client dies",
        &[
            ("session_widened", 5),
            ("reading", 500),
            ("blocking_repair", 50),
            ("background_repair", 5),
            ("background_check", 5),
            ("scanning", 200),
            ("write_sent", 500),
            ("write_between_answers", 50),
            ("write_after_result", 100),
            ("hint_sent", 50),
            ("touch_sent", 10),
            ("touch_between_answers", 2),
            ("touch_after_result", 3),
            ("assign_dot_sent", 100),
            ("dot_not_replicated", 50),
            ("merge_between_answers", 5),
            ("merge_after_result", 50),
            ("replication_confirmed", 20),
            ("look", 500),
            ("prepare_sent", 500),
            ("after_a_promise", 100),
            ("accept_sent", 200),
            ("between_accepts", 50),
            ("after_the_quorum", 100),
            ("pause", 100),
        ],
    ),
];

/// Required events in runs with membership changes.
const REQUIRED_OF_MEMBERS: &[(&str, &[&str])] = &[
    (
        "members",
        &[
            "joined",
            "replaced",
            "activated",
            "set",
            "decommissioned",
            "left",
            "lost_node_removed",
            "silent_node_removed",
            "opened",
            "several_moves",
            "closed",
            "aborted_for_a_lost_node",
            "partitions_doubled",
            "joining_node_streamed",
            "grown_from_one",
            "crash_while_moving",
            "disk_lost",
            "disk_lost_while_copying",
            "voter_lost",
            "disk_rolled_back",
            "rollback_refused",
            "empty_disk_refused",
            "refused_again",
            "client_from_before_a_join",
            "asked_removed_node",
            "moved_by_voters",
            "changed_in_two_regions",
            "forced_reconfiguration",
            "marked_lost",
            "key_lost",
        ],
    ),
    ("view", &["far_behind", "client_far_behind"]),
];

/// Required events in runs with anti-entropy.
const REQUIRED_OF_REPAIR: &[(&str, &[&str])] = &[
    ("groups", &["blocks_compared"]),
    (
        "purge",
        &[
            "tombstone",
            "expired",
            "siblings",
            "siblings_trimmed",
            "register",
            "floor_inherited",
            "old_record_discarded",
            "late_handoff_refused",
            "renewed_below_the_floor",
        ],
    ),
    (
        "recovery",
        &[
            "unclean_stop",
            "unsynced_tail_torn",
            "synced_tail_torn",
            "all_tails_torn",
            "async_recovered",
            "synced_recovered",
            "metadata_recovered",
        ],
    ),
    ("background", &["repaired", "hint_quarantined", "restored"]),
    (
        "strong",
        &[
            "resolved_forgotten",
            "incremented",
            "increment_retried",
            "increment_declined",
        ],
    ),
    ("features", &["level_rising", "deep_leaf_listed"]),
    ("members", &["decommission_cancelled"]),
];

impl Coverage {
    /// The fewest runs in which the least counts of events are checked, in proportion.
    pub const RUNS_CHECKED_MIN: u64 = 3_000;

    /// Counts one occurrence of an event.
    pub(crate) fn hit(&mut self, group: &'static str, name: &'static str) {
        *self.counts.entry((group, name)).or_default() += 1;
    }

    /// Adds the counts of another run.
    pub fn merge(&mut self, other: &Self) {
        for (key, count) in &other.counts {
            *self.counts.entry(*key).or_default() += count;
        }
    }

    /// Counts a finished run and its kind.
    pub(crate) fn record_run(&mut self, servers: usize, operations: u32) {
        self.hit("run", "any");
        if self.count("view", "joint") + self.count("members", "opened") > 0 {
            self.hit("run", "ring_changed");
        }
        if servers >= SERVERS {
            self.hit("run", "many_nodes");
        }
        if operations >= OPERATIONS_MIN {
            self.hit("run", "many_operations");
        }
    }

    /// Required events that never happened, or happened in too few runs.
    pub fn missing(&self) -> Vec<String> {
        let refusals = RefusalKind::ALL
            .iter()
            // Only a replica that purges, or has size limits, gives these.
            .filter(|kind| !matches!(kind, RefusalKind::Closed | RefusalKind::Quota))
            // Simulated clients have no scoped certificates.
            .filter(|kind| !matches!(kind, RefusalKind::Forbidden | RefusalKind::Unreachable))
            .map(|kind| ("refusal", kind.as_str()));
        let mut missing = self.missing_of(pairs(REQUIRED).chain(refusals));
        let runs = self.count("run", "any");
        for (name, share) in RUNS.iter().copied() {
            let count = self.count("run", name);
            if 6 * count < share * runs {
                missing.push(format!(
                    "run: {name} in {share} of 6, only in {count} of {runs}"
                ));
            }
        }
        missing.extend(self.too_rare(runs));
        missing
    }

    /// Events that were too rare. Small samples are not checked.
    fn too_rare(&self, runs: u64) -> Vec<String> {
        if runs < Self::RUNS_CHECKED_MIN {
            return Vec::new();
        }
        let mut rare = Vec::new();
        for (group, names) in LEAST.iter().copied() {
            for (name, least) in names.iter().copied() {
                let least = least * runs / RUNS_OF_LEAST;
                let count = self.count(group, name);
                // A smaller sample varies more, so it may fall short by one standard deviation.
                let slack = if runs < RUNS_OF_LEAST {
                    least.isqrt()
                } else {
                    0
                };
                if count + slack < least {
                    rare.push(format!("{group}: {name} {least} times, only {count}"));
                }
            }
        }
        rare
    }

    fn count(&self, group: &'static str, name: &'static str) -> u64 {
        self.counts.get(&(group, name)).copied().unwrap_or(0)
    }

    /// The missing events of runs with membership changes.
    pub fn missing_of_members(&self) -> Vec<String> {
        self.missing_of(pairs(REQUIRED_OF_MEMBERS))
    }

    /// The missing events of runs with sized disks.
    pub fn missing_of_space(&self) -> Vec<String> {
        self.missing_of(pairs(&[("space", &["no_room", "aborted"])]))
    }

    /// The missing events of runs with batches.
    pub fn missing_of_batches(&self) -> Vec<String> {
        self.missing_of(pairs(REQUIRED_OF_BATCHES))
    }

    /// The missing events of runs with anti-entropy.
    pub fn missing_of_repair(&self) -> Vec<String> {
        self.missing_of(pairs(REQUIRED_OF_REPAIR))
    }

    /// The missing events of runs with size limits.
    pub fn missing_of_size_limits(&self) -> Vec<String> {
        const EVICTIONS: &[&str] = &[
            "evicted_during_a_move",
            "evicted_below_the_floor",
            "evicted_after_a_crash",
            "writer_held",
        ];
        self.missing_of(pairs(&[
            ("limits", EVICTIONS),
            ("exemption", &["cache_miss_during_a_recovery"]),
            ("refusal", &["quota"]),
            ("purge", &["expired"]),
        ]))
    }

    /// The missing events of runs with several regions.
    pub fn missing_of_regions(&self) -> Vec<String> {
        const REGIONS: &[&str] = &[
            "cut",
            "link_cut",
            "slow_transfer",
            "forwarded",
            "relayed",
            "dropped",
            "local_move",
            "three",
        ];
        self.missing_of(pairs(&[
            ("regions", REGIONS),
            ("limits", &["evicted_in_a_homed_bucket"]),
        ]))
    }

    /// The events that the runs with bucket moves must reach, and did not.
    pub fn missing_of_bucket_moves(&self) -> Vec<String> {
        const MOVES: &[&str] = &[
            "switching",
            "switched",
            "yielded",
            "moved",
            "cancelled",
            "resumed",
            "moved_back",
            "erased",
            "lists_lengthened",
            "members_changed",
            "to_one_replica",
            "held",
        ];
        self.missing_of(pairs(&[
            ("bucket_moves", MOVES),
            ("limits", &["evicted_in_a_moving_bucket"]),
        ]))
    }

    pub(crate) fn missing_of(
        &self,
        required: impl Iterator<Item = (&'static str, &'static str)>,
    ) -> Vec<String> {
        required
            .filter(|key| !self.counts.contains_key(key))
            .map(|(group, name)| format!("{group}: {name}"))
            .collect()
    }
}

/// Groups with each of their names.
fn pairs(
    required: &'static [(&'static str, &'static [&'static str])],
) -> impl Iterator<Item = (&'static str, &'static str)> {
    required
        .iter()
        .flat_map(|(group, names)| names.iter().map(move |name| (*group, *name)))
}

impl fmt::Display for Coverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut last = "";
        let in_order: BTreeMap<_, _> = self.counts.iter().collect();
        for ((group, name), count) in in_order {
            let shown = if *group == last { "" } else { group };
            last = group;
            writeln!(f, "{shown:<11} {name:<26} {count:>10}")?;
        }
        Ok(())
    }
}
