//! Bounds the memory that bodies take. A request waits for its share, and is refused after a time.

use crate::web::reply::Refusal;
use annulet::{Error, ErrorKind};
use bytes::Bytes;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

pub(super) struct Capacity {
    /// One permit per KiB.
    memory: Arc<Semaphore>,
    memory_kib: u32,
    /// By [`Read`].
    reads: [Arc<Semaphore>; 3],
    wait: Duration,
}

/// Kinds of read, each with its own limit so that none waits for another kind.
#[derive(Clone, Copy)]
pub(super) enum Read {
    Value,
    /// The read of a conditional write, which already holds memory that other reads may wait for.
    Condition,
    Listing,
}

impl Capacity {
    pub(super) fn new(memory_bytes: usize, wait: Duration) -> Self {
        let memory_kib = kib(memory_bytes).max(1);
        Self {
            memory: Arc::new(Semaphore::new(memory_kib as usize)),
            memory_kib,
            reads: READS_MAX.map(|permits| Arc::new(Semaphore::new(permits))),
            wait,
        }
    }

    /// Reserves memory for a body. One that is larger than all the memory takes all of it.
    pub(super) async fn reserve(
        &self,
        bytes: usize,
    ) -> Result<Option<OwnedSemaphorePermit>, Refusal> {
        if bytes <= UNCOUNTED_BYTES_MAX {
            return Ok(None);
        }
        let permits = kib(bytes).min(self.memory_kib);
        self.acquire(&self.memory, permits).await.map(Some)
    }

    /// Reserves memory for a response body until the connection has sent or dropped it.
    pub(super) async fn hold(&self, body: Bytes) -> Result<Bytes, Refusal> {
        Ok(match self.reserve(body.len()).await? {
            Some(_permit) => Bytes::from_owner(Held { body, _permit }),
            None => body,
        })
    }

    /// Admits a read. Its size is unknown until it is in memory, so only their number is limited.
    pub(super) async fn admit(&self, read: Read) -> Result<OwnedSemaphorePermit, Refusal> {
        self.acquire(&self.reads[read as usize], 1).await
    }

    async fn acquire(
        &self,
        from: &Arc<Semaphore>,
        permits: u32,
    ) -> Result<OwnedSemaphorePermit, Refusal> {
        let acquired = Arc::clone(from).acquire_many_owned(permits);
        let acquired = tokio::time::timeout(self.wait, acquired).await;
        acquired.ok().and_then(Result::ok).ok_or_else(|| {
            let why =
                "the gateway is busy with other requests: retry later, or raise --body-memory";
            Error::new(ErrorKind::Overloaded, why).into()
        })
    }
}

struct Held {
    body: Bytes,
    _permit: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for Held {
    fn as_ref(&self) -> &[u8] {
        &self.body
    }
}

fn kib(bytes: usize) -> u32 {
    u32::try_from(bytes.div_ceil(1024)).unwrap_or(u32::MAX)
}

/// The connection limit bounds smaller bodies, so they never wait behind large ones.
const UNCOUNTED_BYTES_MAX: usize = 64 << 10;
/// By [`Read`].
const READS_MAX: [usize; 3] = [64, 16, 8];
