//! The buckets in which dead keys dominate because of a long grace period.

use annulet::admin::{BucketSize, RepairStatus, View};
use indicatif::HumanCount;
use serde::Serialize;

/// Fewer dead keys are not worth a line.
const DEAD_KEYS_MIN: u64 = 10_000;
/// About the least that a dead key takes on disk.
const DEAD_KEY_BYTES: u64 = 140;
/// The suggested grace periods, in milliseconds and as an argument.
const GRACE: (u64, &str) = (600_000, "10m");
const CACHE_GRACE: (u64, &str) = (30_000, "30s");
/// The most buckets in the text output.
const LINES_MAX: usize = 10;

#[derive(Debug, Serialize)]
pub(super) struct DeadKeys<'a> {
    bucket: &'a str,
    keys: u64,
    dead_keys: u64,
    grace_ms: u64,
    /// The command that shortens the grace period.
    command: String,
}

/// The buckets, those with the most dead keys first. One whose purge is delayed has another cause.
pub(super) fn of<'a>(view: &'a View, status: &RepairStatus) -> Vec<DeadKeys<'a>> {
    let delays = status.purge_delays();
    let found = |(number, size): (u32, BucketSize)| {
        let bucket = &view.bucket(number)?.name;
        let (suggested_ms, suggested) = if view.evicts(number) {
            CACHE_GRACE
        } else {
            GRACE
        };
        let grace_ms = view.grace_ms(number);
        let dominate = size.headers >= DEAD_KEYS_MIN.max(size.keys)
            && size.headers.saturating_mul(DEAD_KEY_BYTES) > size.bytes;
        let is_delayed = delays.iter().any(|delay| delay.bucket == number);
        (dominate && grace_ms > suggested_ms && !is_delayed).then(|| DeadKeys {
            bucket,
            keys: size.keys,
            dead_keys: size.headers,
            grace_ms,
            command: command(bucket, suggested),
        })
    };
    let mut all: Vec<_> = status
        .bucket_sizes()
        .into_iter()
        .filter_map(found)
        .collect();
    all.sort_by_key(|one| std::cmp::Reverse(one.dead_keys));
    all
}

pub(super) fn lines(all: &[DeadKeys<'_>]) -> Vec<String> {
    let line = |one: &DeadKeys<'_>| {
        format!(
            "dead keys dominate bucket {}: it keeps {} for its grace period of {}, beside {} live \
             keys; to shorten that, run `{}`",
            one.bucket,
            HumanCount(one.dead_keys),
            super::repair::duration(one.grace_ms),
            HumanCount(one.keys),
            one.command
        )
    };
    let mut lines: Vec<_> = all.iter().take(LINES_MAX).map(line).collect();
    if let more @ 1.. = all.len() - lines.len() {
        lines.push(format!("and {more} more; --json lists all"));
    }
    lines
}

fn command(bucket: &str, grace: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "_.-".contains(c);
    if bucket.chars().all(is_plain) && !bucket.starts_with('-') {
        format!("annulet bucket set {bucket} --grace {grace}")
    } else {
        let quoted = bucket.replace('\'', r"'\''");
        format!("annulet bucket set --grace {grace} -- '{quoted}'")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bucket_name_stays_one_word_of_the_command() {
        assert_eq!(command("web", "10m"), "annulet bucket set web --grace 10m");
        let expected = r"annulet bucket set --grace 10m -- '-a'\''; $(b)'";
        assert_eq!(command("-a'; $(b)", "10m"), expected);
    }
}
