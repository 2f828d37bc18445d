//! The reads that deciding a mutation needs, so that other threads can make them beforehand.

use super::mutation::family_of;
use super::{Mutation, Task};
use crate::rebalance::page::separate_bytes;
use crate::storage::{Family, Store, bucket_of};
use annulet_protocol::bucket::Mode;
use annulet_protocol::hash::storage_key;
use annulet_protocol::view::View;
use bytes::Bytes;

/// The record or hint that one mutation is decided against.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Prefetch {
    /// [`Family::Records`] or [`Family::Hints`].
    pub family: Family,
    /// The storage key.
    pub key: Bytes,
    /// The bucket's mode, if the decision also needs the record's separate value.
    with_value: Option<Mode>,
}

impl Prefetch {
    /// `None`: the mutation reads neither.
    pub fn of(mutation: &Mutation, view: &View) -> Option<Self> {
        let family = family_of(mutation);
        let locate = |bucket, key: &Bytes| storage_key(view.hash(bucket, key), bucket, key);
        let key = match mutation {
            _ if family == Family::Records && !reads_record(mutation) => return None,
            Mutation::Task(task) => task.key().clone(),
            Mutation::Hint(hint) => locate(hint.bucket, &hint.key),
            Mutation::AssignDot(assign) => locate(assign.bucket, &assign.key),
            Mutation::Merge(merge) => locate(merge.bucket, &merge.key),
            _ => mutation.record().map(|(bucket, key)| locate(bucket, key))?,
        };
        let bucket = bucket_of(&key).and_then(|number| view.bucket(number));
        let with_value = bucket
            .map(|bucket| bucket.mode)
            .filter(|mode| match mutation {
                Mutation::Task(Task::Quarantine { .. }) => true,
                Mutation::Task(Task::Vacate { .. }) => false,
                _ => *mode == Mode::Siblings,
            });
        Some(Self {
            family,
            key,
            with_value,
        })
    }

    /// Makes the reads, and drops the results. The decision reports any error.
    pub fn read_all(all: &[Self], store: &impl Store) {
        for run in all.chunk_by(|one, other| one.family == other.family) {
            let keys: Vec<_> = run.iter().map(|one| one.key.clone()).collect();
            for (one, entry) in run.iter().zip(store.read(run[0].family, &keys)) {
                if let (Family::Records, Some(mode), Ok(Some(entry))) =
                    (one.family, one.with_value, entry)
                    && let Ok(bytes @ 1..) = separate_bytes(mode, &entry)
                {
                    drop(store.read_value(&one.key, bytes));
                }
            }
        }
    }
}

/// Whether a mutation is decided against the record under its key.
pub(super) fn reads_record(mutation: &Mutation) -> bool {
    let has_no_record = matches!(
        mutation,
        Mutation::Task(
            Task::Forwarded { .. }
                | Task::RemoveBucket { .. }
                | Task::Ready { .. }
                | Task::Handed { .. }
                | Task::Note { .. }
        )
    );
    !has_no_record && family_of(mutation) == Family::Records
}
