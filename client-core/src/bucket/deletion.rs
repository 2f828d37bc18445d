//! Deletes the keys that a scan finds, page by page.

use super::Bucket;
use crate::options::{ReadOptions, WriteOptions};
use crate::scan::{Scan, ScanOptions, ScanPage};
use annulet_coordinator::{Error, ErrorKind, Outcome, Result};
use annulet_protocol::bucket::Mode;
use annulet_protocol::group::KeyHasher;
use annulet_protocol::hash::KeyHash;
use annulet_protocol::limits::KEY_BYTES_MAX;
use bytes::Bytes;

/// The keys of a [`Deletion`].
#[derive(Clone, Debug)]
pub enum Keys {
    /// Those of the bucket.
    All,
    /// Those with this prefix, which must name its group if the bucket has groups.
    Prefix(Bytes),
    /// Those with this prefix, in any group.
    AcrossGroups(Bytes),
    /// Those of the group with this name.
    Group(Bytes),
}

/// A checked request to delete many keys. It is public for the CLI, and unstable.
#[derive(Debug)]
pub struct Deletion {
    /// Lists the keys, except `bare_key`.
    pub scan: ScanOptions,
    /// The key that equals its group's name, and so lacks the scan's prefix.
    bare_key: Option<Bytes>,
    bucket: Bucket,
    hasher: KeyHasher,
    writing: WriteOptions,
}

impl Deletion {
    /// Checks a request, and deletes nothing.
    ///
    /// # Errors
    /// `InvalidInput` if the keys do not suit the bucket, or as a read if that is unknown.
    #[doc(hidden)]
    pub async fn plan(bucket: &Bucket, keys: Keys, options: &WriteOptions) -> Result<Self> {
        let (level, timeout) = (options.level, options.timeout);
        let planned = async {
            let shared = bucket.client.shared();
            shared.check_open()?;
            let (named, timeout_ms) = (level.or(shared.config.level), bucket.timeout_ms(timeout));
            let start = bucket.begin(timeout_ms, |core, now| {
                core.begin_scan(now, &bucket.name, named, timeout_ms)
            });
            let start = start.await?;
            let separator = start.view.groups(start.bucket().number);
            let (prefix, bare_key) = select(keys, &bucket.name, separator.map(|g| g.separator))?;
            let scan = ScanOptions {
                keys_only: true,
                prefix,
                level: match start.bucket().mode {
                    Mode::Strong => level,
                    Mode::Lww | Mode::Siblings => Some(start.level_before_deletes()?),
                },
                timeout,
                ..ScanOptions::default()
            };
            Ok(Self {
                scan,
                bare_key,
                bucket: bucket.clone(),
                hasher: start.hasher(),
                writing: WriteOptions {
                    level,
                    timeout,
                    ..WriteOptions::default()
                },
            })
        };
        let refused = |error: Error| error.with_outcome(Outcome::NotApplied);
        planned.await.map_err(refused)
    }

    /// Whether a key that the scan does not list has a value.
    ///
    /// # Errors
    /// As a read.
    #[doc(hidden)]
    pub async fn has_bare_key(&self) -> Result<bool> {
        let Some(key) = self.bare_key.clone() else {
            return Ok(false);
        };
        let reading = ReadOptions {
            level: self.scan.level,
            timeout: self.scan.timeout,
            stale: false,
        };
        let found = self.bucket.read_scanned(key, &reading, true).await?;
        Ok(found.is_some())
    }

    /// Deletes the keys, and returns how many had a value.
    ///
    /// # Errors
    /// As [`Bucket::delete_prefix`].
    #[doc(hidden)]
    pub async fn run(&self) -> Result<u64> {
        // The scan does not list a cached key that another client has deleted.
        let _writing = self.bucket.writing_prefix(&self.scan.prefix);
        let mut outcome = Outcome::NotApplied;
        let deleted = self.delete_pages(&mut outcome).await;
        // The id of one key's delete would say that the whole call must not be repeated.
        deleted.map_err(|error| error.without_outcome().with_outcome(outcome))
    }

    async fn delete_pages(&self, outcome: &mut Outcome) -> Result<u64> {
        let mut scan = self.bucket.scan(self.scan.clone())?.with_expired();
        let (has_bare_key, mut page) = tokio::try_join!(self.has_bare_key(), scan.next_page())?;
        let mut deleted = u64::from(has_bare_key);
        // It is deleted in any case, because its value may have expired.
        let mut keys = Vec::from_iter(self.bare_key.clone());
        let mut end = None;
        while page.is_some() || !keys.is_empty() {
            let found = page.unwrap_or_default();
            self.stop_at_end_of_group(&mut scan, &found, &mut end)
                .await?;
            *outcome = Outcome::Unknown;
            let live = found.entries.iter().filter(|one| !one.version.is_empty());
            deleted += live.count() as u64;
            keys.extend(found.entries.into_iter().map(|entry| entry.key));
            let deletes = self.bucket.multi_delete_with(keys.drain(..), &self.writing);
            for result in deletes.await {
                result?;
            }
            page = scan.next_page().await?;
        }
        Ok(deleted)
    }

    /// Keeps the scan from following the writers that append to a group. Once a group has filled a
    /// page, `end` holds its position and its last key, after which the scan leaves it.
    async fn stop_at_end_of_group(
        &self,
        scan: &mut Scan,
        page: &ScanPage,
        end: &mut Option<(KeyHash, Bytes)>,
    ) -> Result<()> {
        let (Some(first), Some(last)) = (page.entries.first(), page.entries.last()) else {
            return Ok(());
        };
        let group = self.hasher.position(&last.key);
        let fills_page = page.cursor.is_some() && self.hasher.position(&first.key) == group;
        let Some(name) = self.hasher.group_name(&last.key).filter(|_| fills_page) else {
            return Ok(());
        };
        if end.as_ref().is_none_or(|(at, _)| *at != group) {
            let backwards = ScanOptions {
                prefix: last.key.slice(..self.scan.prefix.len().max(name.len() + 1)),
                reverse: true,
                limit: Some(1),
                ..self.scan.clone()
            };
            let mut backwards = self.bucket.scan(backwards)?.with_expired();
            let found = backwards.next_page().await?.unwrap_or_default();
            let key = found.entries.into_iter().next().unwrap_or_default().key;
            *end = Some((group, key));
        }
        if end.as_ref().is_some_and(|(_, key)| *key <= last.key) {
            scan.skip_group(group);
        }
        Ok(())
    }
}

/// The prefix to scan, and the key that belongs to the selection without that prefix.
fn select(keys: Keys, bucket: &str, separator: Option<char>) -> Result<(Bytes, Option<Bytes>)> {
    let has = |text: &Bytes, separator: char| text.contains(&(separator as u8));
    let why = match (keys, separator) {
        (Keys::All, _) => return Ok((Bytes::new(), None)),
        (Keys::Prefix(prefix) | Keys::AcrossGroups(prefix), _) if prefix.is_empty() => {
            "the prefix is empty: use `clear` to delete every key of the bucket".into()
        }
        (Keys::Prefix(prefix), Some(separator)) if !has(&prefix, separator) => format!(
            "bucket `{bucket}` groups its keys by `{separator}`, which the prefix lacks, so it \
             would also delete the groups with longer names: use `delete_group` (`annulet \
             delete-group`) for one group, or pass `across_groups` (`--across-groups`) for all"
        ),
        (Keys::Prefix(prefix) | Keys::AcrossGroups(prefix), _) => return Ok((prefix, None)),
        (Keys::Group(_), None) => format!(
            "bucket `{bucket}` has no key groups: use `delete_prefix` (`annulet delete-prefix`)"
        ),
        (Keys::Group(name), Some(_)) if !(1..KEY_BYTES_MAX).contains(&name.len()) => format!(
            "the group's name is {} bytes long: pass a name of 1 to {} bytes",
            name.len(),
            KEY_BYTES_MAX - 1
        ),
        (Keys::Group(name), Some(separator)) if has(&name, separator) => format!(
            "the group's name contains `{separator}`, the separator of bucket `{bucket}`: pass \
             only the part before it, or use `delete_prefix` (`annulet delete-prefix`)"
        ),
        (Keys::Group(name), Some(separator)) => {
            let prefix = [&name[..], &[separator as u8]].concat();
            return Ok((prefix.into(), Some(name)));
        }
    };
    Err(Error::new(ErrorKind::InvalidInput, why))
}
