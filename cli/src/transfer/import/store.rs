//! Stores a chunk of rows, with a few retries after transient errors.

use super::rows::{Lifetime, Row};
use super::silent::Silent;
use crate::clock;
use crate::connect::Session;
use crate::retry;
use crate::transfer::{counted, is_over_quota};
use annulet::{Entry, Error, ErrorKind, Level, ReadOptions, Ttl};
use annulet_protocol::bucket::Mode;
use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::stream::{self, StreamExt};
use std::collections::{HashMap, HashSet};
use std::time::Duration;

/// The result of storing a row.
#[derive(Debug, PartialEq)]
pub(super) enum Outcome {
    Stored,
    /// The row has already expired, so it was not written.
    Expired,
    Failed(Error),
}

impl Outcome {
    fn may_succeed_later(&self) -> bool {
        match self {
            Self::Failed(error) => error.is_retryable(),
            Self::Stored | Self::Expired => false,
        }
    }

    /// The error, if the bucket's quota refused the row.
    pub(super) fn quota_error(&self) -> Option<&Error> {
        match self {
            Self::Failed(error) => is_over_quota(error).then_some(error),
            Self::Stored | Self::Expired => None,
        }
    }

    /// Whether the failure may affect other rows too, as any error but invalid input may.
    pub(super) fn may_affect_other_rows(&self) -> bool {
        match self {
            Self::Failed(error) => error.kind() != ErrorKind::InvalidInput,
            Self::Stored | Self::Expired => false,
        }
    }
}

/// Where rows are stored, and how.
#[derive(Clone, Copy)]
pub(super) struct Destination<'a> {
    pub(super) session: &'a Session,
    /// Overrides the bucket's TTL, and the rows' own expiry unless `keeps_expiry` is set.
    pub(super) ttl: Option<Ttl>,
    pub(super) keeps_expiry: bool,
    pub(super) silent: &'a Silent,
}

impl Destination<'_> {
    /// The row's own lifetime, unless `ttl` overrides it.
    pub(super) fn lifetime_of(&self, row: &Row) -> Lifetime {
        if self.ttl.is_some() && !self.keeps_expiry {
            return Lifetime::Unspecified;
        }
        row.lifetime
    }
}

/// Stores rows and returns their outcomes, with one retry for each of `pauses`. `say` reports the
/// retries. `again` means that an earlier run may have stored some of the rows.
pub(super) async fn store(
    rows: &[Row],
    to: Destination<'_>,
    again: bool,
    pauses: &[Duration],
    say: impl Fn(&str),
) -> Vec<Outcome> {
    let all: Vec<usize> = (0..rows.len()).collect();
    let mut outcomes = put(rows, &all, to, again).await;
    for &pause in pauses {
        if outcomes.iter().any(|one| one.quota_error().is_some()) {
            break;
        }
        let repeat = to_repeat(rows, &outcomes);
        let failed = repeat.iter().find_map(|at| match &outcomes[*at] {
            Outcome::Failed(error) => Some(error),
            Outcome::Stored | Outcome::Expired => None,
        });
        let Some(why) = failed else {
            break;
        };
        let what = counted(repeat.len() as u64, "row");
        say(&retry::again(&what, why, pause));
        tokio::time::sleep(pause).await;
        let repeated = put(rows, &repeat, to, true).await;
        for (at, outcome) in repeat.into_iter().zip(repeated) {
            outcomes[at] = outcome;
        }
    }
    outcomes
}

/// Stores the selected rows concurrently. Rows with the same key are written in order, so that the
/// last one wins: concurrent writes to a strong bucket have no defined order.
async fn put(rows: &[Row], which: &[usize], to: Destination<'_>, again: bool) -> Vec<Outcome> {
    let mut by_key: HashMap<&Bytes, Vec<usize>> = HashMap::new();
    for (index, at) in which.iter().enumerate() {
        by_key.entry(&rows[*at].key).or_default().push(index);
    }
    let each = by_key.into_values().map(|indexes| async move {
        let mut done: Vec<(usize, Outcome)> = Vec::with_capacity(indexes.len());
        for index in indexes {
            let outcome = match done.last() {
                // Another write to this key would fail too, and take as long.
                Some((_, Outcome::Failed(error))) if error.is_retryable() => {
                    Outcome::Failed(error.clone())
                }
                _ => put_one(&rows[which[index]], to, again).await,
            };
            done.push((index, outcome));
        }
        done
    });
    let all = stream::iter(each).buffer_unordered(which.len().max(1));
    let mut done = all.concat().await;
    done.sort_unstable_by_key(|(index, _)| *index);
    done.into_iter().map(|(_, outcome)| outcome).collect()
}

/// Whether an earlier attempt has stored the row in a siblings bucket, where writing it again would
/// add a duplicate sibling.
async fn is_already_stored(row: &Row, ttl: Ttl, to: Destination<'_>) -> Result<bool, Error> {
    let view = to.session.client.view();
    let bucket = view.bucket_named(&to.session.bucket_name);
    let Some(bucket) = bucket.filter(|bucket| bucket.mode == Mode::Siblings) else {
        return Ok(false);
    };
    let hash = view.hash(bucket.number, &row.key);
    let found = find(row, hash.partition(view.table.partitions), to).await?;
    Ok(found.is_some_and(|entry| {
        // A sibling with a different expiry is a different value.
        let has_same_expiry = |expires_at_ms: Option<u64>| match ttl {
            Ttl::Never => expires_at_ms.is_none(),
            Ttl::Until(at_ms) => expires_at_ms == Some(at_ms),
            Ttl::Bucket | Ttl::After(_) => true,
        };
        let mut siblings = entry.siblings_with_expiry();
        siblings.any(|(value, expires_at_ms)| *value == row.value && has_same_expiry(expires_at_ms))
    }))
}

/// Reads a row's key from all replicas, or at the session's level if one is unreachable.
async fn find(row: &Row, partition: u32, to: Destination<'_>) -> Result<Option<Entry>, Error> {
    let reading = to.session.reading();
    if !to.silent.has(partition, clock::now()) {
        // A run that was killed may have written to only one replica.
        let all = ReadOptions {
            level: Some(Level::All),
            ..reading
        };
        match to.session.bucket.get_with(&row.key, &all).await {
            Err(error) if error.is_retryable() => to.silent.record(partition, clock::now()),
            found => return found,
        }
    }
    to.session.bucket.get_with(&row.key, &reading).await
}

async fn put_one(row: &Row, to: Destination<'_>, again: bool) -> Outcome {
    let ttl = match to.lifetime_of(row) {
        Lifetime::Unspecified => to.ttl.unwrap_or(Ttl::Bucket),
        Lifetime::After(ttl) => Ttl::After(ttl),
        Lifetime::Never => Ttl::Never,
        Lifetime::Until(at_ms) => {
            if Duration::from_millis(at_ms) <= clock::since_epoch() {
                return Outcome::Expired;
            }
            Ttl::Until(at_ms)
        }
    };
    if again {
        match is_already_stored(row, ttl, to).await {
            Ok(false) => {}
            Ok(true) => return Outcome::Stored,
            Err(error) => return Outcome::Failed(error),
        }
    }
    let options = to.session.writing(Some(ttl));
    let key = &row.key;
    let value = row.value.clone();
    match to.session.bucket.put_with(key, value, &options).await {
        Ok(_) => Outcome::Stored,
        Err(error) => Outcome::Failed(error),
    }
}

/// Deletes the keys of expired rows, and records each failure as that row's outcome.
pub(super) async fn delete(
    session: &Session,
    rows: &[Row],
    which: Vec<usize>,
    outcomes: &mut [Outcome],
) {
    let options = session.writing(None);
    let deletes = which
        .iter()
        .map(|at| session.bucket.delete_with(&rows[*at].key, &options));
    for (at, deleted) in which.iter().zip(join_all(deletes).await) {
        if let Err(error) = deleted {
            outcomes[*at] = Outcome::Failed(error);
        }
    }
}

/// The rows to retry: those with transient errors, and later stored rows with the same key, which
/// the retry would otherwise overwrite.
fn to_repeat(rows: &[Row], outcomes: &[Outcome]) -> Vec<usize> {
    let mut keys = HashSet::new();
    let mut again = Vec::new();
    for (at, (row, outcome)) in rows.iter().zip(outcomes).enumerate() {
        if outcome.may_succeed_later() {
            keys.insert(&row.key);
            again.push(at);
        } else if *outcome == Outcome::Stored && keys.contains(&row.key) {
            again.push(at);
        }
    }
    again
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transfer::import::rows::Position;

    #[test]
    fn a_row_that_is_tried_again_does_not_overwrite_a_later_one() {
        let row = |line: u64, key: &'static str| Row {
            position: Position::Line(line),
            key: key.into(),
            value: "v".into(),
            lifetime: Lifetime::Unspecified,
        };
        let keys = ["a", "b", "a", "c", "a", "b", "c"];
        let rows: Vec<Row> = keys.into_iter().zip(1..).map(|(k, n)| row(n, k)).collect();
        let failed = |kind| Outcome::Failed(Error::new(kind, ""));
        let outcomes = [
            Outcome::Stored,
            failed(ErrorKind::Timeout),
            failed(ErrorKind::Unavailable),
            failed(ErrorKind::InvalidInput),
            Outcome::Stored,
            Outcome::Expired,
            Outcome::Stored,
        ];
        assert_eq!(to_repeat(&rows, &outcomes), [1, 2, 4]);
    }
}
