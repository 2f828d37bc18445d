//! The stored safe time: eight bytes of milliseconds since the Unix epoch, and a checksum.

use super::layout::{seal, unseal};
use super::{Change, Family, Store, StoreError};
use bytes::{Buf, Bytes, BytesMut};

const KEY: Bytes = Bytes::from_static(b"Ts");

/// The change that stores a safe time.
pub fn save(safe_ms: u64) -> Change {
    let value = seal(BytesMut::from(&safe_ms.to_be_bytes()[..]));
    Change::Put(Family::Notes, KEY, value)
}

/// The stored safe time. `None`: the store is new, or from a release without one.
///
/// A corrupt entry reads as 0, which only delays reclaiming until a peer reports its safe time.
///
/// # Errors
/// If the store cannot be read.
pub fn load(store: &impl Store) -> Result<Option<u64>, StoreError> {
    Ok(store.get(Family::Notes, &KEY)?.map(|mut value| {
        let intact = unseal(&mut value).ok();
        intact.and(value.try_get_u64().ok()).unwrap_or(0)
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::memory::MemoryStore;

    #[test]
    fn a_corrupt_safe_time_is_not_believed() {
        let store = MemoryStore::default();
        assert_eq!(load(&store).unwrap(), None);
        store.write(vec![save(7)]).unwrap();
        assert_eq!(load(&store).unwrap(), Some(7));
        store.corrupt(Family::Notes, &KEY, |value| value[0] ^= 1);
        assert_eq!(load(&store).unwrap(), Some(0));
    }
}
