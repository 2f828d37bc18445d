//! Decides which backups `annulet backup prune` keeps.

use super::catalog::{Entry, State};
use super::receipts::STALE_MS;
use std::collections::{HashMap, HashSet};

pub(super) struct Rule {
    pub(super) now_ms: u64,
    pub(super) keep_ms: u64,
    pub(super) keep_last: u32,
    pub(super) deletes_unfinished: bool,
}

/// The backups of one cluster's bucket that are newer than the one being considered.
#[derive(Default)]
struct Newer {
    whole: u32,
    good: u32,
    good_full: u32,
}

/// All methods take the oldest backup first, and return a reason to keep each, or `None`.
impl Rule {
    pub(super) fn reasons_to_keep(&self, entries: &[Entry]) -> Vec<Option<&'static str>> {
        let floor = entries.iter().zip(self.floor(entries));
        let own: Vec<_> = (floor.map(|(entry, floor)| self.own_reason(entry).or(floor))).collect();
        let kept = entries.iter().zip(&own).filter(|(_, own)| own.is_some());
        let bases: HashSet<_> = kept
            .filter_map(|(entry, _)| Some(&entry.header.base.as_ref()?.name))
            .collect();
        let is_any_unreadable = entries.iter().any(Entry::is_unreadable);
        let reason = |(entry, own): (&Entry, Option<_>)| {
            let is_full = entry.is_whole() && entry.header.base.is_none();
            own.or((is_full && bases.contains(&entry.name)).then_some("base"))
                .or((is_full && is_any_unreadable).then_some("possible_base"))
        };
        entries.iter().zip(own).map(reason).collect()
    }

    /// The backups that stay at any age.
    pub(super) fn floor(&self, entries: &[Entry]) -> Vec<Option<&'static str>> {
        let mut buckets: HashMap<_, Newer> = HashMap::new();
        let mut floor = vec![None; entries.len()];
        for (entry, reason) in entries.iter().zip(&mut floor).rev() {
            if !entry.is_whole() || entry.is_future(self.now_ms) {
                continue;
            }
            let is_good = entry.state == State::Complete;
            let is_full = entry.header.base.is_none();
            for bucket in entry.lasting_buckets() {
                let newer = buckets.entry((&entry.header.cluster, bucket)).or_default();
                let lacks_full = self.keep_last > 0 && newer.good_full < FULL_BACKUPS;
                if !is_good {
                    // Its intact chunks have the latest data.
                    *reason = reason.or((newer.whole == 0).then_some("corrupt"));
                } else if newer.good == 0 {
                    *reason = Some("newest");
                } else if newer.good < self.keep_last || is_full && lacks_full {
                    *reason = reason.or(Some("last"));
                }
                newer.whole += 1;
                newer.good += u32::from(is_good);
                newer.good_full += u32::from(is_good && is_full);
            }
        }
        floor
    }

    fn own_reason(&self, entry: &Entry) -> Option<&'static str> {
        let age_ms = self.now_ms.saturating_sub(entry.changed_at_ms);
        match entry.state {
            State::Deleting => None,
            State::Archived => Some("archived"),
            State::Unreadable(_) => Some("unreadable"),
            State::Unfinished if !self.deletes_unfinished => Some("unfinished"),
            State::MissingBase if !self.deletes_unfinished => Some("missing_base"),
            State::Unfinished if age_ms < STALE_MS => Some("recent"),
            State::Complete | State::Corrupt | State::Unfinished | State::MissingBase => {
                (age_ms < self.keep_ms || entry.is_future(self.now_ms)).then_some("recent")
            }
        }
    }
}

/// One damaged file can spoil a full backup and all that build on it, so the floor has two.
const FULL_BACKUPS: u32 = 2;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transfer::backup::manifest::{BaseName, Header, Sha256};

    const DAY_MS: u64 = 86_400_000;

    fn entry(day: u64, state: State, base: Option<u64>, cluster: &str, buckets: &[&str]) -> Entry {
        let base = base.map(|day| BaseName {
            name: day.to_string(),
            sha256: Sha256::of(b""),
        });
        Entry {
            name: day.to_string(),
            state,
            header: Header {
                cluster: cluster.into(),
                base,
                started_at_ms: day * DAY_MS,
                ..Header::default()
            },
            changed_at_ms: day * DAY_MS,
            buckets: buckets.iter().map(ToString::to_string).collect(),
            ..Entry::default()
        }
    }

    fn decide(entries: &[Entry], keep_days: u64, unfinished: bool) -> String {
        let rule = Rule {
            deletes_unfinished: unfinished,
            ..rule(keep_days, 0)
        };
        reasons(entries, &rule)
    }

    fn rule(keep_days: u64, keep_last: u32) -> Rule {
        Rule {
            now_ms: 100 * DAY_MS,
            keep_ms: keep_days * DAY_MS,
            keep_last,
            deletes_unfinished: false,
        }
    }

    fn reasons(entries: &[Entry], rule: &Rule) -> String {
        let reasons = rule.reasons_to_keep(entries);
        Vec::from_iter(reasons.iter().map(|reason| reason.unwrap_or("-"))).join(" ")
    }

    #[test]
    fn the_newest_backup_of_each_cluster_and_bucket_stays_with_its_base() {
        let complete =
            |day, base, cluster, buckets| entry(day, State::Complete, base, cluster, buckets);
        let entries = [
            complete(1, None, "other", &["a"]),
            complete(2, None, "main", &["a", "annulet-restore-1"]),
            complete(3, Some(2), "main", &["a", "b"]),
            complete(4, None, "main", &["a", "b"]),
            complete(5, Some(4), "main", &["a", "b"]),
            complete(95, None, "main", &["a"]),
            complete(96, Some(95), "main", &["a"]),
        ];
        assert_eq!(
            decide(&entries, 10, false),
            "newest - - base newest recent recent"
        );
        assert_eq!(
            decide(&entries, 0, false),
            "newest - - base newest base newest"
        );
    }

    #[test]
    fn unfinished_backups_need_a_flag_and_a_running_one_always_stays() {
        let entries = [
            entry(1, State::Complete, None, "main", &["a"]),
            entry(2, State::Unfinished, Some(1), "main", &[]),
            entry(3, State::Deleting, None, "main", &[]),
            entry(4, State::Complete, None, "main", &["a"]),
            entry(5, State::Complete, None, "main", &["a"]),
            entry(6, State::MissingBase, Some(3), "main", &["a"]),
            entry(100, State::Unfinished, Some(4), "main", &[]),
        ];
        assert_eq!(
            decide(&entries, 0, false),
            "base unfinished - base newest missing_base unfinished"
        );
        assert_eq!(decide(&entries, 0, true), "- - - base newest - recent");
    }

    #[test]
    fn any_full_backup_may_be_the_base_of_an_unreadable_one() {
        let entries = [
            entry(0, State::Unreadable(String::new()), None, "", &[]),
            entry(1, State::Complete, None, "main", &["a"]),
            entry(2, State::Complete, Some(1), "main", &["a"]),
            entry(3, State::Complete, None, "main", &["a"]),
        ];
        assert_eq!(
            decide(&entries, 0, true),
            "unreadable possible_base - newest"
        );
    }

    #[test]
    fn the_floor_has_the_last_backups_of_each_bucket_and_two_full_ones() {
        let complete = |day, base, buckets| entry(day, State::Complete, base, "main", buckets);
        let entries = [
            complete(1, None, &["a", "b"]),
            complete(2, None, &["a", "b"]),
            complete(3, Some(2), &["a", "b"]),
            complete(4, None, &["a", "b"]),
            complete(5, Some(4), &["a", "b"]),
            complete(6, Some(4), &["a", "b"]),
            complete(7, Some(4), &["a", "b"]),
            complete(8, None, &["a"]),
            complete(9, None, &["a"]),
        ];
        assert_eq!(
            reasons(&entries, &rule(0, 2)),
            "- last - last - last newest last newest"
        );
    }

    #[test]
    fn corrupt_and_future_backups_displace_no_good_one() {
        let entries = [
            entry(1, State::Complete, None, "main", &["a"]),
            entry(2, State::Complete, None, "main", &["a"]),
            entry(3, State::Corrupt, None, "main", &["a"]),
            entry(4, State::Complete, Some(3), "main", &["a"]),
            entry(5, State::Corrupt, Some(3), "main", &["a"]),
            entry(6, State::Corrupt, Some(3), "main", &["a"]),
            entry(190, State::Complete, None, "main", &["a"]),
        ];
        assert_eq!(
            reasons(&entries, &rule(0, 0)),
            "- - base newest - corrupt recent"
        );
        assert_eq!(
            reasons(&entries, &rule(0, 2)),
            "last last base newest - corrupt recent"
        );
    }
}
