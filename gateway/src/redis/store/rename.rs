//! `RENAME`, which is not atomic.

use super::write::until;
use super::{Failure, Result, Target};
use annulet::{Entry, WriteOptions};
use annulet_redis::operation::{Stored, Write};
use annulet_redis::plan::Consistency;
use bytes::Bytes;

impl Target<'_> {
    /// Copies the key, then deletes it. Returns whether it did, or `None` if there is no such key.
    pub(super) async fn rename(
        &self,
        from: &Bytes,
        to: &[u8],
        if_absent: bool,
    ) -> Result<Option<bool>> {
        if from == to {
            return Ok(self.head(from).await?.map(|_| false));
        }
        // This gateway's other writes of the source wait, including other renames.
        let ticket = self.store.queues.enter(self.db, from);
        let _turn = self.store.admit(ticket.turn()).await?;
        if self.rules.consistency == Consistency::Strong {
            return self.rename_strong(from, to, if_absent).await;
        }
        let Some((entry, _memory)) = self.get(from).await? else {
            return Ok(None);
        };
        if if_absent && self.head(to).await?.is_some() {
            return Ok(Some(false));
        }
        self.copy(to, entry, false).await?;
        self.write(from, Write::Delete)
            .await
            .map_err(Failure::after_write)?;
        Ok(Some(true))
    }

    /// If the source's value changes after the copy, both keys stay. Deleting the source would lose
    /// that change, and copying again could overwrite a change of the copy. If only its expiry time
    /// changes, the copy gets the new one.
    async fn rename_strong(&self, from: &[u8], to: &[u8], if_absent: bool) -> Result<Option<bool>> {
        let mut update = self
            .bucket
            .begin_update(from, &WriteOptions::default())
            .await?;
        let Some((copied, _memory)) = self.store.reads.get_for_update(&mut update).await? else {
            return Ok(None);
        };
        if !self.copy(to, copied.clone(), if_absent).await? {
            return Ok(Some(false));
        }
        let finish = async {
            let mut expires_at_ms = copied.expires_at_ms;
            while !self.commit(from, &mut update, Write::Delete).await? {
                let found = self.store.reads.get_for_update(&mut update).await?;
                let why = "the key was copied but not deleted, because it changed in between";
                let same = found.filter(|(entry, _)| entry.value == copied.value);
                expires_at_ms = same
                    .ok_or_else(|| Failure::Unknown(why.into()))?
                    .0
                    .expires_at_ms;
            }
            if expires_at_ms != copied.expires_at_ms {
                self.change_expiry(to, &copied, expires_at_ms).await?;
            }
            Ok(Some(true))
        };
        finish.await.map_err(Failure::after_write)
    }

    /// Changes the expiry time of the copy, unless another command has changed the copy since.
    async fn change_expiry(
        &self,
        to: &[u8],
        copied: &Entry,
        expires_at_ms: Option<u64>,
    ) -> Result<()> {
        let mut update = self
            .bucket
            .begin_update(to, &WriteOptions::default())
            .await?;
        let found = self.store.reads.get_for_update(&mut update).await?;
        let is_unchanged = found.is_some_and(|(entry, _)| {
            entry.value == copied.value && entry.expires_at_ms == copied.expires_at_ms
        });
        if is_unchanged {
            let value = copied.value.clone();
            self.commit(
                to,
                &mut update,
                Write::Touch(Stored {
                    value,
                    expires_at_ms,
                }),
            )
            .await?;
        }
        Ok(())
    }

    async fn copy(&self, to: &[u8], entry: Entry, if_absent: bool) -> Result<bool> {
        let ttl = until(entry.expires_at_ms);
        if if_absent {
            return self.put_if_absent(to, entry.value, ttl).await;
        }
        self.put(to, Some(entry.value), ttl).await.map(|()| true)
    }
}
