//! Key groups. In a bucket with a separator, keys that agree up to it share a position on the ring,
//! so they have the same replicas and are stored in byte order.

use crate::features::GROUPS;
use crate::hash::{KeyHash, KeyId, storage_key};
use crate::size_limit::{BYTES_MAX, BYTES_MIN};
use crate::view::View;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The default limit of a group, in bytes (1 GiB).
pub const GROUP_BYTES_DEFAULT: u64 = 1 << 30;

/// How a bucket groups its keys, in an epoch record or a view.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BucketGroups {
    /// The bucket's number.
    pub number: u32,
    /// The ASCII character that ends a group's name. It is fixed when the bucket is created.
    pub separator: char,
    /// The limit on the bytes of the keys and values in one copy of a group.
    pub max_bytes: u64,
}

impl BucketGroups {
    /// Checks the separator and the limit.
    ///
    /// # Errors
    /// States what is allowed.
    pub fn check(&self) -> Result<(), String> {
        parse_separator(self.separator.encode_utf8(&mut [0; 4]))?;
        if (BYTES_MIN..=BYTES_MAX).contains(&self.max_bytes) {
            return Ok(());
        }
        Err(format!(
            "a group limit of {} bytes is out of range; it must be at least 1 KiB and less than 8 \
             PiB",
            self.max_bytes
        ))
    }

    pub(crate) fn validate(&self, view: &View) -> Result<(), String> {
        let level = view.feature_level();
        if level < GROUPS {
            return Err(format!(
                "key groups require feature level {GROUPS}, but the cluster is at level {level}: \
                 upgrade all nodes, and check with `annulet cluster status`"
            ));
        }
        let missing = || {
            format!(
                "bucket number {} has groups but does not exist",
                self.number
            )
        };
        view.bucket(self.number).ok_or_else(missing)?;
        self.check()
    }
}

/// Parses a group separator.
///
/// # Errors
/// Unless the text is one ASCII character.
pub fn parse_separator(text: &str) -> Result<char, String> {
    match text.as_bytes() {
        [byte] => Ok(char::from(*byte)),
        _ => Err(format!(
            "invalid group separator {text:?}: it must be one ASCII character, such as `/`"
        )),
    }
}

/// Hashes the keys of one bucket.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyHasher {
    seed: u64,
    bucket: u32,
    separator: Option<u8>,
}

impl KeyHasher {
    /// The bucket's number.
    pub fn bucket(self) -> u32 {
        self.bucket
    }

    /// Whether the bucket has a separator.
    pub fn is_grouped(self) -> bool {
        self.separator.is_some()
    }

    /// The part of a key or a prefix before its first separator, if it has one.
    #[inline]
    pub fn group_name(self, key: &[u8]) -> Option<&[u8]> {
        let separator = self.separator?;
        let end = key.iter().position(|byte| *byte == separator)?;
        Some(&key[..end])
    }

    /// The position of all keys with this prefix, if it contains the separator.
    pub fn group(self, prefix: &[u8]) -> Option<KeyHash> {
        let name = self.group_name(prefix)?;
        Some(KeyHash::of(self.seed, self.bucket, name))
    }

    /// A key's position on the ring.
    #[inline]
    pub fn position(self, key: &[u8]) -> KeyHash {
        KeyHash::of(self.seed, self.bucket, self.group_name(key).unwrap_or(key))
    }

    /// A key's identity.
    pub fn id(self, key: &[u8]) -> KeyId {
        KeyId::of(self.seed, self.bucket, key)
    }

    /// The identity of a key whose position is known, which saves a hash in a plain bucket.
    #[inline]
    pub fn id_at(self, position: KeyHash, key: &[u8]) -> KeyId {
        match self.separator {
            Some(_) => self.id(key),
            None => KeyId(position.0),
        }
    }

    /// A key's storage key.
    pub fn storage_key(self, key: &[u8]) -> Bytes {
        storage_key(self.position(key), self.bucket, key)
    }
}

impl View {
    /// The hasher of the bucket with this number. A bucket that the view lacks has no groups.
    #[doc(hidden)]
    #[inline]
    pub fn hasher(&self, bucket: u32) -> KeyHasher {
        KeyHasher {
            seed: self.seed,
            bucket,
            separator: self.groups(bucket).map(|groups| groups.separator as u8),
        }
    }

    /// The identity of a key in a bucket.
    #[doc(hidden)]
    pub fn key_id(&self, bucket: u32, key: &[u8]) -> KeyId {
        KeyId::of(self.seed, bucket, key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hasher(separator: Option<u8>) -> KeyHasher {
        KeyHasher {
            seed: 0,
            bucket: 1,
            separator,
        }
    }

    #[test]
    fn keys_of_a_group_share_a_position_but_no_identity() {
        let grouped = hasher(Some(b'/'));
        // Part of the disk format: a change loses all data.
        let position = KeyHash(18_300_106_919_443_400_529);
        for key in [&b"user:1/a"[..], b"user:1/b/c", b"user:1/", b"user:1"] {
            assert_eq!(grouped.position(key), position);
        }
        assert_ne!(grouped.id(b"user:1/a"), grouped.id(b"user:1/b"));
        assert_eq!(grouped.group(b"user:1/a"), Some(position));
        assert_eq!(grouped.group(b"user:1"), None);
    }

    #[test]
    fn identity_is_the_same_whether_or_not_the_position_is_known() {
        for hasher in [hasher(None), hasher(Some(b'/'))] {
            let position = hasher.position(b"a/b");
            assert_eq!(hasher.id_at(position, b"a/b"), hasher.id(b"a/b"));
        }
    }

    #[test]
    fn separator_is_one_ascii_character() {
        assert_eq!(parse_separator("/"), Ok('/'));
        for bad in ["", "::", "é", "/ "] {
            assert!(parse_separator(bad).is_err(), "{bad}");
        }
    }
}
