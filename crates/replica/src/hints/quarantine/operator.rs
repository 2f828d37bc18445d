//! Lists and discards quarantined hints for an operator.

use crate::hints::store::{self, HintRecord, StoredHint};
use crate::rules::Task;
use crate::storage::{Family, Span, Store, StoreError};
use annulet_protocol::hash::parse_storage_key;
use annulet_protocol::hints::quarantine::{
    HINTS_MAX, HintId, PAGE_BYTES, QuarantineReply, QuarantinedHint,
};
use bytes::Bytes;

/// The next quarantined hints after a storage key.
///
/// The index is ordered by target, so this reads the hints themselves. Key order lets a client
/// find all nodes' hints for one key without holding more than a page of each node.
///
/// # Errors
/// If the store cannot be read.
pub fn page(store: &impl Store, after: Bytes) -> Result<QuarantineReply, StoreError> {
    let mut page = QuarantineReply {
        next: Some(after),
        ..QuarantineReply::default()
    };
    for _ in 0..SLICES_MAX {
        let Some(after) = page.next.as_ref().filter(|_| page.hints.is_empty()) else {
            break;
        };
        let span = Span::prefix(&[], HINTS_MAX, PAGE_BYTES).after(after);
        let slice = store.range(Family::Hints, &span)?;
        let last = slice.entries.last().filter(|_| slice.cut);
        page.next = last.map(|(key, _)| key.clone());
        for (key, entry) in slice.entries {
            match StoredHint::decode(entry) {
                Ok(hint) if hint.quarantined => page.hints.extend(listed(key, hint.record)),
                Ok(_) => {}
                Err(_) => page.unreadable += 1,
            }
        }
    }
    Ok(page)
}

/// The tasks that discard these hints, and the number of hints that stay because they have changed.
/// The tasks also spare a write that joins a hint before they run.
///
/// # Errors
/// If a hint cannot be read.
pub fn discard(store: &impl Store, ids: &[HintId]) -> Result<(Vec<Task>, u64), StoreError> {
    let mut tasks = Vec::new();
    let mut changed = 0;
    for HintId { key, version } in ids {
        let hint = store::read(store, std::slice::from_ref(key)).pop();
        match hint.unwrap_or(Ok(None))? {
            Some(hint) if hint.quarantined && hint.record.version() == *version => {
                tasks.extend(super::release(key, &hint));
            }
            Some(_) => changed += 1,
            None => {}
        }
    }
    Ok((tasks, changed))
}

fn listed(key: Bytes, record: HintRecord) -> Option<QuarantinedHint> {
    let (_, bucket, name) = parse_storage_key(&key)?;
    let version = record.version();
    let (record, siblings) = match record {
        HintRecord::Lww(record) => (Some(record), Bytes::new()),
        HintRecord::Siblings { record, .. } => (None, record.seal(bucket, name)),
    };
    Some(QuarantinedHint {
        id: HintId { key, version },
        record,
        siblings,
    })
}

/// Bounds the pending hints that one request skips.
const SLICES_MAX: usize = 64;
