//! `annulet backup list --metrics`: how current the backups are, in Prometheus's text format.

use super::catalog::{Entry, State};
use std::collections::BTreeMap;

/// `entries` has the oldest first.
pub(super) fn exposition(location: &str, entries: &[Entry], now_ms: u64) -> String {
    let mut clusters: BTreeMap<&str, Vec<&Entry>> = BTreeMap::new();
    for entry in entries.iter().rev() {
        if entry.state == State::Complete && !entry.is_future(now_ms) {
            clusters
                .entry(&entry.header.cluster)
                .or_default()
                .push(entry);
        }
    }
    if clusters.is_empty() {
        clusters.insert("", Vec::new());
    }
    let is_damaged = |entry: &&Entry| matches!(entry.state, State::Corrupt | State::Unreadable(_));
    let damaged = entries.iter().filter(is_damaged).count();
    let location = escape(location);
    let mut lines = vec![
        format!("# HELP {DAMAGED} The number of backups that are corrupt or unreadable."),
        format!("# TYPE {DAMAGED} gauge"),
        format!(r#"{DAMAGED}{{location="{location}"}} {damaged}"#),
        format!("# HELP {START} When the current backup started, or 0 if there is none."),
        format!("# TYPE {START} gauge"),
    ];
    lines.extend(clusters.into_iter().map(|(cluster, backups)| {
        let (cluster, seconds) = (escape(cluster), current_ms(&backups) / 1000);
        format!(r#"{START}{{location="{location}",cluster="{cluster}"}} {seconds}"#)
    }));
    lines.join("\n")
}

/// The time since which all regularly saved buckets have a backup. `backups` has the newest first.
fn current_ms(backups: &[&Entry]) -> u64 {
    let start_ms = |entry: &&Entry| entry.header.started_at_ms;
    let is_regular = |entry: &&Entry| {
        let mut alike = backups
            .iter()
            .filter(|one| one.selection == entry.selection);
        entry.selection.is_whole() || alike.nth(1).is_some()
    };
    let mut regular = backups.iter().copied().filter(is_regular);
    let Some(newest) = regular.next() else {
        return backups.first().map_or(0, start_ms);
    };
    let mut counted = vec![newest];
    for entry in regular.take_while(|one| start_ms(&newest) - start_ms(one) < RETIRED_MS) {
        // A job that names no bucket stands for the cluster, whatever it excludes.
        let is_general = |entry: &Entry| entry.selection.buckets.is_empty();
        let is_replaced = is_general(entry) && counted.iter().copied().any(is_general);
        let is_newer = |name: &String| counted.iter().any(|one| one.selection.includes(name));
        if !is_replaced && !entry.lasting_buckets().all(is_newer) {
            counted.push(entry);
        }
    }
    counted.last().map_or(0, start_ms)
}

fn escape(label: &str) -> String {
    (label.replace('\\', r"\\").replace('"', "\\\"")).replace('\n', r"\n")
}

const START: &str = "annulet_backup_last_start_timestamp_seconds";
const DAMAGED: &str = "annulet_backups_damaged";
/// A job that has been silent for this long, while another one works, counts as retired.
const RETIRED_MS: u64 = 7 * 86_400_000;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transfer::backup::Selection;

    /// The current day, given backups such as `3`, `4+a` (only `a`) and `5-a` (all but `a`).
    fn current_day(backups: &str) -> u64 {
        let entry = |text: &str| {
            let names = |sign| Vec::from_iter(text.split(sign).skip(1).map(str::to_owned));
            let mut entry = Entry {
                selection: Selection {
                    buckets: names('+'),
                    excluded: names('-'),
                },
                buckets: vec!["a".into(), "b".into()],
                ..Entry::default()
            };
            entry.buckets.retain(|name| entry.selection.includes(name));
            let day: u64 = text.split(['+', '-']).next().unwrap().parse().unwrap();
            entry.header.started_at_ms = day * 86_400_000;
            entry
        };
        let entries = Vec::from_iter(backups.split(' ').map(entry));
        let text = exposition("", &entries, 100 * 86_400_000);
        text.rsplit(' ').next().unwrap().parse::<u64>().unwrap() / 86_400
    }

    #[test]
    fn a_backup_counts_only_for_its_selection_and_a_single_one_never_alerts() {
        for (backups, day) in [
            ("1 2", 2),
            ("1 4+a", 1),
            ("1 4-a", 1),
            ("1 30+a", 1),
            ("1+a 2", 2),
            ("4+a", 4),
            ("1 3+a 4+a", 1),
            ("1 8+a 9+a", 9),
            ("1 2-a 3-a", 3),
            ("1+a 2-a 3-a", 3),
            ("1+a 2+a 3-a 4-a", 2),
            ("1 2 190", 2),
        ] {
            assert_eq!(current_day(backups), day, "{backups}");
        }
    }
}
