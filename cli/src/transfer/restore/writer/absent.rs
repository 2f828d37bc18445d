//! Restores the keys that do not exist, beside an application's writes.
//!
//! No write has a context, so none replaces a sibling. Siblings are written one by one, so a key
//! that this restore has begun exists before it is complete. The journal lists such keys.

use super::{Writer, retry};
use crate::failure::Failure;
use crate::transfer::backup::chunk::{Chunk, Record, Value};
use crate::transfer::restore::journal::{self, Tally};
use crate::transfer::restore::target::Target;
use annulet::{Bucket, Entry, ErrorKind, Merge, Mode};
use futures_util::future::join_all;
use std::cell::Cell;

/// A selected key and its progress, which outlives an attempt.
struct Key<'a> {
    record: &'a Record,
    /// Its name in the journal.
    name: String,
    state: Cell<KeyState>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum KeyState {
    /// It is not known whether the key exists.
    Unchecked,
    /// The key was absent, and this many values are acknowledged. More may be stored.
    Begun(usize),
    Restored,
    /// The key is left to the application.
    Existing,
}

impl Writer<'_> {
    /// Writes the absent keys of a batch. `positions` has the place of each in the chunk.
    pub(super) async fn write_absent(
        &self,
        target: &Target<'_>,
        chunk: &Chunk,
        positions: &[usize],
        batch: &[Record],
    ) -> Result<Tally, Failure> {
        let keys = batch.iter().zip(positions).map(|(record, position)| {
            let name = journal::record_name(target, chunk, *position);
            let state = Cell::new(if self.journal.is_incomplete(&name) {
                KeyState::Begun(0)
            } else {
                KeyState::Unchecked
            });
            Key {
                record,
                name,
                state,
            }
        });
        let keys = &Vec::from_iter(keys);
        let bucket = &self.client.bucket(&target.policy.name);
        // Waits for every write even if one fails, so that none is in flight during the retry.
        let attempt = |_| async move {
            let writes = keys.iter().map(|key| self.advance(target, bucket, key));
            join_all(writes).await.into_iter().collect()
        };
        retry::<()>(attempt, |text| self.progress.say(text)).await?;
        let restored = keys
            .iter()
            .filter(|key| key.state.get() == KeyState::Restored);
        let mut tally = Tally::of(restored.map(|key| key.record));
        tally.existing = keys.len() as u64 - tally.keys;
        Ok(tally)
    }

    /// Makes one attempt to bring a key to its final state.
    async fn advance(
        &self,
        target: &Target<'_>,
        bucket: &Bucket,
        key: &Key<'_>,
    ) -> annulet::Result<()> {
        let mode = target.policy.mode;
        let Record { key: name, values } = key.record;
        let has_siblings = values.len() > 1 && !self.is_dry_run;
        let missing = match key.state.get() {
            KeyState::Restored | KeyState::Existing => return Ok(()),
            // A dry run creates no bucket.
            KeyState::Unchecked if self.is_dry_run && target.existing.is_none() => Some(Vec::new()),
            KeyState::Unchecked => {
                let exists = |options| async move { bucket.exists_with(name, &options).await };
                (!self.read_all(mode, exists).await?).then(|| (0..values.len()).collect())
            }
            KeyState::Begun(acknowledged) => {
                let get = |options| async move { bucket.get_with(name, &options).await };
                let entry = self.read_all(mode, get).await?;
                remaining(target, values, acknowledged, entry.as_ref())
            }
        };
        let Some(missing) = missing else {
            key.state.set(KeyState::Existing);
            return Ok(());
        };
        if key.state.get() == KeyState::Unchecked {
            if has_siblings {
                self.journal.begin_record(&key.name).await?;
            }
            key.state.set(KeyState::Begun(0));
        }
        for index in missing.into_iter().filter(|_| !self.is_dry_run) {
            if !self.add(bucket, mode, name, &values[index]).await? {
                key.state.set(KeyState::Existing);
                return Ok(());
            }
            key.state.set(KeyState::Begun(index + 1));
        }
        if has_siblings {
            self.journal.end_record(&key.name).await?;
        }
        key.state.set(KeyState::Restored);
        Ok(())
    }

    /// Writes one value. Returns false if a strong bucket has the key by now.
    async fn add(
        &self,
        bucket: &Bucket,
        mode: Mode,
        key: &[u8],
        value: &Value,
    ) -> annulet::Result<bool> {
        let options = self.options(mode, value.expires_at_ms);
        let bytes = value.bytes.clone();
        let written = match mode {
            Mode::Strong => bucket.put_if_absent_with(key, bytes, &options).await,
            Mode::Lww | Mode::Siblings => bucket.put_with(key, bytes, &options).await,
        };
        match written {
            Ok(_) => Ok(true),
            Err(error) if error.kind() == ErrorKind::Conflict => Ok(false),
            Err(error) => Err(error),
        }
    }
}

/// The indexes of the saved values that a begun key still needs. `None` if the application has
/// written a value that they would replace or hide.
fn remaining(
    target: &Target<'_>,
    saved: &[Value],
    acknowledged: usize,
    entry: Option<&Entry>,
) -> Option<Vec<usize>> {
    let mut missing = Vec::from_iter(0..saved.len());
    let mut has_live_value = false;
    for (bytes, expires_at_ms) in entry.into_iter().flat_map(Entry::siblings_with_expiry) {
        let is_same = |one: &Value| one.bytes == bytes && one.expires_at_ms == expires_at_ms;
        // Siblings can be equal, so each stored one accounts for only one saved one.
        match missing.iter().position(|index| is_same(&saved[*index])) {
            Some(position) => _ = missing.remove(position),
            None => has_live_value = true,
        }
    }
    // The application has removed any acknowledged value that is gone.
    missing.retain(|index| *index >= acknowledged);
    match target.policy.mode {
        Mode::Siblings if target.policy.merge == Some(Merge::Lww) && has_live_value => None,
        Mode::Siblings => Some(missing),
        // A failed write may have reached only one replica, and repeating it is harmless.
        Mode::Lww | Mode::Strong => (!has_live_value).then(|| vec![0]),
    }
}
