//! One direction of one connection.

use super::{Conditions, Passage};
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tokio::time::{Instant, sleep_until};

/// The limit on in-flight bytes per pipe. At a delay of 50 ms, a pipe carries 20 MiB/s.
pub(super) const PIPE_BYTES_MAX: usize = 1 << 20;
/// The largest chunk that is read at once.
const CHUNK_BYTES_MAX: usize = 16 << 10;
/// The buffer space charged per chunk in addition to its bytes, which also bounds small chunks.
const CHUNK_OVERHEAD: usize = 256;
/// A throttled link delivers its bytes in this many steps per second.
const STEPS_PER_SECOND: u64 = 50;

/// The state that all pipes of one direction share.
#[derive(Debug, Default)]
pub(super) struct Road {
    passed: AtomicU64,
    lost: AtomicU64,
    /// When a throttled link will have sent all queued bytes.
    free: Mutex<Option<Instant>>,
}

impl Road {
    pub(super) fn passed(&self) -> u64 {
        self.passed.load(Ordering::Relaxed)
    }

    pub(super) fn lost(&self) -> u64 {
        self.lost.load(Ordering::Relaxed)
    }

    /// Reserves the link for `bytes` after earlier reservations, and returns when they are sent.
    fn take(&self, bytes: usize, per_second: u64) -> Instant {
        let mut free = self.free.lock().unwrap_or_else(PoisonError::into_inner);
        let now = Instant::now();
        let begin = free.map_or(now, |free| free.max(now));
        let end = begin + Duration::from_secs_f64(bytes as f64 / per_second as f64);
        *free = Some(end);
        end
    }
}

/// One direction of one connection, with its shared state.
#[derive(Clone, Copy)]
pub(super) struct Way<'a> {
    pub(super) road: &'a Road,
    pub(super) conditions: &'a watch::Sender<Conditions>,
    /// Whether bytes of the connection were lost.
    pub(super) torn: &'a AtomicBool,
    pub(super) delay: fn(&Conditions) -> Duration,
}

/// A chunk in flight. An empty chunk marks the end of the stream.
struct Chunk {
    /// `None` delivers immediately, because timers have a resolution of one millisecond.
    due: Option<Instant>,
    bytes: Box<[u8]>,
    _room: OwnedSemaphorePermit,
}

impl Way<'_> {
    /// Forwards all bytes from one end to the other.
    pub(super) async fn carry(&self, from: ReadHalf<'_>, to: WriteHalf<'_>) -> io::Result<()> {
        // The semaphore in `gather` bounds the queue.
        let (sender, queue) = mpsc::unbounded_channel();
        tokio::try_join!(self.gather(from, sender), self.give(queue, to))?;
        Ok(())
    }

    async fn gather(
        &self,
        mut from: ReadHalf<'_>,
        queue: mpsc::UnboundedSender<Chunk>,
    ) -> io::Result<()> {
        let room = Arc::new(Semaphore::new(PIPE_BYTES_MAX));
        let mut buffer = vec![0; CHUNK_BYTES_MAX];
        loop {
            let read = from.read(&mut buffer).await;
            let delay = {
                let now = self.conditions.borrow();
                self.count(&self.road.passed, *read.as_ref().unwrap_or(&0));
                if now.passage == Passage::Cut {
                    self.lose(*read.as_ref().unwrap_or(&0));
                    None
                } else {
                    Some((self.delay)(&now))
                }
            };
            let Some(delay) = delay else {
                match read {
                    Ok(length) if length > 0 => continue,
                    // The peer does not see the close while the link is cut. The connection is
                    // reset afterwards.
                    Ok(_) | Err(_) => return std::future::pending().await,
                }
            };
            let length = read?;
            let due = (!delay.is_zero()).then(|| Instant::now() + delay);
            // Both are far below four billion.
            let taken = (CHUNK_OVERHEAD + length) as u32;
            let Ok(room) = Arc::clone(&room).acquire_many_owned(taken).await else {
                return Ok(());
            };
            let bytes = buffer[..length].into();
            let piece = Chunk {
                due,
                bytes,
                _room: room,
            };
            if queue.send(piece).is_err() || length == 0 {
                return Ok(());
            }
        }
    }

    async fn give(
        &self,
        mut queue: mpsc::UnboundedReceiver<Chunk>,
        mut to: WriteHalf<'_>,
    ) -> io::Result<()> {
        while let Some(Chunk { due, bytes, .. }) = queue.recv().await {
            if let Some(due) = due {
                sleep_until(due).await;
            }
            let mut left = &bytes[..];
            loop {
                let speed = self.conditions.borrow().bytes_per_second;
                let (part, rest) = match speed {
                    Some(speed) => left.split_at(step(speed).min(left.len())),
                    None => (left, &left[..0]),
                };
                if let Some(speed) = speed {
                    sleep_until(self.road.take(part.len(), speed)).await;
                }
                if self.conditions.borrow().passage == Passage::Cut {
                    self.lose(part.len());
                } else if part.is_empty() {
                    to.shutdown().await?;
                } else {
                    to.write_all(part).await?;
                }
                left = rest;
                if left.is_empty() {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Records a loss of bytes, or of the end-of-stream marker.
    fn lose(&self, bytes: usize) {
        self.torn.store(true, Ordering::Relaxed);
        self.count(&self.road.lost, bytes);
    }

    fn count(&self, counter: &AtomicU64, bytes: usize) {
        counter.fetch_add(bytes as u64, Ordering::Relaxed);
    }
}

/// The bytes that a link of this speed delivers per step.
fn step(per_second: u64) -> usize {
    usize::try_from(per_second / STEPS_PER_SECOND)
        .unwrap_or(CHUNK_BYTES_MAX)
        .clamp(1, CHUNK_BYTES_MAX)
}
