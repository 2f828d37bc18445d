//! A bounded queue between the threads that log and the log's destination.
//!
//! A destination that is slow, full or closed must not stop the node, so one thread does all the
//! writing, and lines that do not fit or cannot be written are dropped and counted.

use annulet_protocol::sync::Mutex;
use prometheus_client::metrics::counter::Counter;
use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::{Arc, Condvar, LazyLock, MutexGuard, PoisonError};
use std::time::Duration;

/// The sending end of the queue. Each call of [`Write::write`] is one line, and neither blocks nor
/// fails.
#[derive(Clone, Debug)]
pub struct LogQueue(Arc<Shared>);

/// The number of lines that this process has dropped.
pub(crate) static DROPPED: LazyLock<Counter> = LazyLock::new(Counter::default);

#[derive(Debug, Default)]
struct Shared {
    queued: Mutex<Queued>,
    filled: Condvar,
    emptied: Condvar,
}

#[derive(Debug, Default)]
struct Queued {
    lines: VecDeque<Vec<u8>>,
    /// Includes the line that is being written.
    bytes: usize,
}

impl LogQueue {
    /// Starts the thread that writes to `destination` for as long as the process lives.
    ///
    /// # Errors
    /// If the thread cannot be started.
    pub fn start(destination: impl Write + Send + 'static) -> io::Result<Self> {
        let shared = Arc::new(Shared::default());
        let queue = Self(Arc::clone(&shared));
        let thread = std::thread::Builder::new().name("log".into());
        thread.spawn(move || shared.write_to(destination))?;
        Ok(queue)
    }

    /// Queues a line, which includes its line break, or drops it if the queue is full.
    pub fn push(&self, line: &[u8]) {
        let mut queued = self.0.lock();
        if queued.bytes + line.len() > QUEUED_BYTES_MAX {
            DROPPED.inc();
            return;
        }
        queued.bytes += line.len();
        queued.lines.push_back(line.to_vec());
        self.0.filled.notify_one();
    }

    /// Waits until the queue is empty, for at most `limit`.
    pub fn drain(&self, limit: Duration) {
        let Shared { emptied, .. } = &*self.0;
        drop(emptied.wait_timeout_while(self.0.lock(), limit, |queued| queued.bytes > 0));
    }
}

impl Write for LogQueue {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.push(line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Shared {
    /// No code that holds the lock can panic between two changes, so poisoning is harmless.
    fn lock(&self) -> MutexGuard<'_, Queued> {
        self.queued.lock()
    }

    fn write_to(&self, mut destination: impl Write) {
        let mut reported = 0;
        loop {
            let queued = self.filled.wait_while(self.lock(), |q| q.lines.is_empty());
            let line = queued
                .unwrap_or_else(PoisonError::into_inner)
                .lines
                .pop_front();
            let line = line.unwrap_or_default();
            let written = destination.write_all(&line).is_ok();
            if !written {
                DROPPED.inc();
            }
            let mut queued = self.lock();
            queued.bytes -= line.len();
            if queued.lines.is_empty() {
                drop(queued);
                self.emptied.notify_all();
                let dropped = DROPPED.get();
                if written && dropped > reported {
                    tracing::warn!(
                        lines = dropped - reported,
                        "dropped log lines because standard error was blocked or closed"
                    );
                    reported = dropped;
                }
            }
        }
    }
}

/// The queue's capacity: several thousand lines.
const QUEUED_BYTES_MAX: usize = 1 << 20;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::support::TIMEOUT;
    use std::io::Read;

    #[test]
    fn lines_that_are_not_read_or_cannot_be_written_are_dropped_and_counted() {
        const LINE: [u8; 1024] = [b'x'; 1024];
        let lines = 4 * QUEUED_BYTES_MAX / LINE.len();
        let (mut reader, writer) = io::pipe().unwrap();
        let queue = LogQueue::start(writer).unwrap();
        (0..lines).for_each(|_| queue.push(&LINE));
        let dropped = DROPPED.get() as usize;
        assert!(dropped > 0 && dropped < lines, "{dropped}");

        let mut kept = vec![0; (lines - dropped) * LINE.len()];
        reader.read_exact(&mut kept).unwrap();
        queue.drain(TIMEOUT);
        assert_eq!(DROPPED.get() as usize, dropped);

        drop(reader);
        queue.push(&LINE);
        queue.drain(TIMEOUT);
        assert_eq!(DROPPED.get() as usize, dropped + 1);
    }
}
