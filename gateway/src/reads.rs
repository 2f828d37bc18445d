//! Reads that stay within the [`Budget`].
//!
//! A value's size is unknown before it is read. A get therefore starts with a size limit that needs
//! no reservation. If the replicas withhold the value, it reserves more memory and reads again.

use crate::budget::{Budget, Reservation, UNCOUNTED_BYTES_MAX};
use crate::permits::{Permit, Permits};
use annulet::{Bucket, Client, Entry, Error, ErrorKind, Mode, ReadOptions, Result, Update};
use annulet_protocol::codec::merged_bytes_max;
use std::time::Duration;

pub(crate) struct Reads {
    client: Client,
    budget: Budget,
    small: Permits,
    listings: Permits,
    wait: Duration,
}

impl Reads {
    pub(crate) fn new(client: Client, budget: Budget, wait: Duration) -> Self {
        Self {
            client,
            budget,
            small: Permits::new(SMALL_READS_MAX),
            listings: Permits::new(LISTINGS_MAX),
            wait,
        }
    }

    /// Admits as many small reads as pipelines can reserve memory for, which is half the budget.
    pub(crate) fn for_pipelines(self) -> Self {
        let reserved = self.budget.limit_bytes() / 2 / UNCOUNTED_BYTES_MAX;
        let small = Permits::new(reserved.max(PIPELINED_READS_MIN));
        Self { small, ..self }
    }

    /// A key's entry with the memory that covers it. A get holds no memory while it waits.
    pub(crate) async fn get(
        &self,
        bucket: &Bucket,
        key: &[u8],
        options: &ReadOptions,
    ) -> Result<Option<(Entry, Reservation)>> {
        match self.read(Source::Bucket(bucket, key, options)).await {
            Err(error) if error.is_over_read_limit() => {}
            read => return read,
        }
        // Siblings together can be longer than any one value.
        let memory = self.reserve(merged_bytes_max(self.longest())).await?;
        let entry = Box::pin(bucket.get_with(key, options)).await?;
        Ok(entry.map(|entry| (entry, memory)))
    }

    /// Like [`Self::get`], but returns the value's length in its place if that spares reading it.
    pub(crate) async fn head(
        &self,
        bucket: &Bucket,
        key: &[u8],
        options: &ReadOptions,
    ) -> Result<Option<(Entry, Reservation, Option<u32>)>> {
        // Only the values of siblings tell whether they can be merged.
        if bucket.mode().await? != Mode::Siblings {
            let _admitted = self.admit(&self.small, bucket).await?;
            let head = bucket.head(key, options).await?;
            if head.as_ref().is_none_or(|(_, length)| length.is_some()) {
                return Ok(head.map(|(entry, length)| (entry, self.budget.empty(), length)));
            }
        }
        let found = self.get(bucket, key, options).await?;
        Ok(found.map(|(entry, memory)| (entry, memory, None)))
    }

    /// Like [`Self::get`], for the read of a compare-and-set loop.
    pub(crate) async fn get_for_update(
        &self,
        update: &mut Update,
    ) -> Result<Option<(Entry, Reservation)>> {
        self.read(Source::Update(update)).await
    }

    /// Needs no memory, so a write can call it while it holds its own reservation.
    pub(crate) async fn version(
        &self,
        bucket: &Bucket,
        key: &[u8],
        options: &ReadOptions,
    ) -> Result<Option<String>> {
        let _admitted = self.admit(&self.small, bucket).await?;
        Ok(bucket
            .head(key, options)
            .await?
            .map(|(head, _)| head.version))
    }

    /// A page's size is unknown until it is in memory, so the number of listings is limited.
    pub(crate) async fn admit_listing(&self, bucket: &Bucket) -> Result<Permit<'_>> {
        self.admit(&self.listings, bucket).await
    }

    pub(crate) async fn reserve(&self, bytes: usize) -> Result<Reservation> {
        if bytes <= UNCOUNTED_BYTES_MAX {
            return Ok(self.budget.empty());
        }
        Box::pin(
            self.budget
                .reserve_unless_stalled(bytes, self.wait, STALL_MAX),
        )
        .await
    }

    async fn read(&self, mut source: Source<'_>) -> Result<Option<(Entry, Reservation)>> {
        let mut admitted = match source {
            Source::Bucket(bucket, ..) => Some(self.admit(&self.small, bucket).await?),
            // Updates that queue for a hot key would hold all permits.
            Source::Update(_) => None,
        };
        let mut limit = UNCOUNTED_BYTES_MAX;
        loop {
            let memory = self.reserve(limit).await?;
            let read = match &mut source {
                Source::Bucket(bucket, key, options) => {
                    bucket.get_limited(key, limit as u32, options).await
                }
                Source::Update(update) => Box::pin(update.value_limited(limit as u32)).await,
            };
            match read {
                Err(error) if error.is_over_read_limit() && limit < self.longest() => {}
                read => return Ok(read?.map(|entry| (entry, memory))),
            }
            drop(admitted.take());
            limit = match limit {
                UNCOUNTED_BYTES_MAX => MEDIUM_BYTES_MAX.min(self.longest()),
                _ => self.longest(),
            };
        }
    }

    fn longest(&self) -> usize {
        self.client.view().value_bytes_max as usize
    }

    async fn admit<'a>(&self, permits: &'a Permits, bucket: &Bucket) -> Result<Permit<'a>> {
        if let Some(permit) = permits.try_acquire(1) {
            return Ok(permit);
        }
        let waiting = Box::pin(permits.acquire(bucket.name(), 1));
        let Ok(permit) = tokio::time::timeout(self.wait, waiting).await else {
            let why = "the gateway is busy with other reads: retry later";
            return Err(Error::new(ErrorKind::Overloaded, why));
        };
        Ok(permit)
    }
}

enum Source<'a> {
    Bucket(&'a Bucket, &'a [u8], &'a ReadOptions),
    Update(&'a mut Update),
}

/// Without this step, a read of 100 KiB would have to reserve the maximum value size.
const MEDIUM_BYTES_MAX: usize = 1 << 20;
/// How long a read waits for memory while no large response finishes.
const STALL_MAX: Duration = Duration::from_secs(5);
const SMALL_READS_MAX: usize = 64;
/// Enough to fill the client's batches.
const PIPELINED_READS_MIN: usize = 512;
const LISTINGS_MAX: usize = 8;
