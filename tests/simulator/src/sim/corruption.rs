//! Corruption in simulated stores: the stored record of a key, and whether it is intact.

use super::server::Server;
use super::strong::{is_strong, stored, value_separate};
use super::world::{HASTY, SIBLINGS, World};
use annulet_protocol::hash::parse_storage_key;
use annulet_protocol::record::Record;
use annulet_protocol::register::Register;
use annulet_replica::repair::corruption::Copy;
use annulet_replica::storage::layout::register::Stored;
use annulet_replica::storage::layout::siblings::StoredSiblings;
use annulet_replica::storage::layout::{self, StoredValue};
use annulet_replica::storage::memory::MemoryStore;
use annulet_replica::storage::{Family, Store};
use bytes::Bytes;

/// The record that a store holds for a key, if it is readable.
pub(crate) fn held(store: &MemoryStore, storage_key: &Bytes) -> Option<Copy> {
    let keys = [storage_key.clone()];
    let entry = store.read(Family::Records, &keys).pop()?.ok()??;
    let stored = layout::decode(entry).ok()?;
    let value = match stored.value {
        StoredValue::Inline(value) => value,
        StoredValue::Gone => {
            return Some(Copy {
                head: stored.head,
                value: None,
            });
        }
        StoredValue::Separate(length) => {
            let value = store.read(Family::Values, &keys).pop()?.ok()??;
            layout::decode_value(value, &stored.head.version, length).ok()?
        }
    };
    Some(Copy {
        head: stored.head,
        value: Some(value),
    })
}

/// The siblings that a store holds for a key, if they are readable.
pub(crate) fn held_siblings(store: &MemoryStore, storage_key: &Bytes) -> Option<StoredSiblings> {
    let keys = [storage_key.clone()];
    let entry = store.read(Family::Records, &keys).pop()?.ok()??;
    let mut stored = layout::siblings::decode(entry).ok()?;
    if let Some(separate) = stored.separate {
        let values = store.read(Family::Values, &keys).pop()?.ok()??;
        stored.record = layout::siblings::decode_values(values, separate).ok()?;
    }
    Some(stored)
}

/// Whether a store's record for a key is unreadable or fails its checksum.
pub(crate) fn corrupt(store: &MemoryStore, bucket: u32, key: &[u8], storage_key: &Bytes) -> bool {
    let entry = store
        .read(Family::Records, std::slice::from_ref(storage_key))
        .pop();
    let there = matches!(entry, Some(Ok(Some(_))));
    if is_strong(bucket) {
        let sound = |stored: &Stored| {
            let separate = value_separate(store, storage_key, stored);
            stored.accepted().is_none_or(|accepted| {
                let Register { head, .. } = &accepted.value.register;
                let value = separate.is_ok_and(|value| {
                    value.is_none_or(|value| head.verify_value(bucket, key, &value).is_ok())
                });
                value && accepted.value.register.verify(bucket, key).is_ok()
            })
        };
        let stored = stored(store, storage_key);
        return there && !stored.is_ok_and(|stored| stored.as_ref().is_some_and(sound));
    }
    if matches!(bucket, SIBLINGS | HASTY) {
        let sound = |stored: StoredSiblings| {
            let mut all = stored.record.iter();
            all.all(|one| one.write.is_sound(bucket, key))
        };
        return there && !held_siblings(store, storage_key).is_some_and(sound);
    }
    let sound = |Copy { head, value }| match value {
        Some(value) => Record { head, value }.verify(bucket, key).is_ok(),
        None => head.verify_expiry(bucket, key).is_ok(),
    };
    there && !held(store, storage_key).is_some_and(sound)
}

impl World {
    /// Whether a node holds any corrupt record. The full scan is slow, so it is skipped in the
    /// many runs in which no bit has flipped.
    pub(crate) fn any_corrupt(&self, at: &Server) -> bool {
        if !self.operator.has_corrupted {
            return false;
        }
        let mut entries = at.store.entries(Family::Records).into_iter();
        entries.any(|(storage_key, _)| {
            parse_storage_key(&storage_key)
                .is_some_and(|(_, bucket, key)| corrupt(&at.store, bucket, key, &storage_key))
        })
    }
}
