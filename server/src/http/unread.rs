//! Detects clients that do not read their replies.
//!
//! An unread reply holds shared memory, so each reply has its own timeout, regardless of other
//! traffic on the connection. The timeout restarts with each piece of a long reply, so that a slow
//! network does not trigger it.
//!
//! Time is divided into turns, and a connection only counts the replies waiting since this turn and
//! since the previous one. So a short reply needs no lock, timer or clock reading.

use super::respond::Rest;
use super::slots::UnderWay;
use bytes::buf::Chain;
use bytes::{Buf, Bytes};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::time::sleep;

/// A reply's timeout restarts after this many bytes. A shorter reply fits in the socket buffer,
/// unless the client has stopped reading.
const PIECE_BYTES: usize = 64 << 10;

/// Counts the unread replies of one connection.
#[derive(Debug, Default)]
pub(super) struct Unread {
    /// The number of this turn.
    turn: AtomicUsize,
    /// The replies waiting since this turn and since the previous one, indexed by turn modulo 2.
    waiting: [AtomicUsize; 2],
}

impl Unread {
    /// Waits until a reply has stalled for between `limit` and twice `limit`.
    pub(super) async fn stalled(&self, limit: Duration) {
        loop {
            sleep(limit).await;
            if self.end_turn() {
                return;
            }
        }
    }

    /// Starts the next turn. Returns whether a reply has waited for the whole of the last one.
    fn end_turn(&self) -> bool {
        let next = self.turn.fetch_add(1, Ordering::Relaxed) + 1;
        self.waiting[next % 2].load(Ordering::Relaxed) > 0
    }

    /// Counts a reply, and returns the current turn.
    fn add(&self) -> usize {
        let turn = self.turn.load(Ordering::Relaxed);
        self.waiting[turn % 2].fetch_add(1, Ordering::Relaxed);
        turn
    }

    fn remove(&self, since: usize) {
        self.waiting[since % 2].fetch_sub(1, Ordering::Relaxed);
    }
}

/// A reply's unsent bytes.
#[derive(Debug)]
pub(super) struct Waiting {
    bytes: Chain<Bytes, Chain<Bytes, Bytes>>,
    unread: Arc<Unread>,
    /// The turn in which the current piece began to wait.
    since: usize,
    /// The bytes of the current piece that were sent.
    taken: usize,
    /// Keeps the request in flight while a long reply is sent.
    _request: Option<UnderWay>,
}

impl Waiting {
    pub(super) fn new(body: Bytes, rest: Rest, request: UnderWay, unread: Arc<Unread>) -> Self {
        let bytes = body.chain(rest.0.chain(rest.1));
        Self {
            since: unread.add(),
            taken: 0,
            _request: (bytes.remaining() > PIECE_BYTES).then_some(request),
            bytes,
            unread,
        }
    }
}

impl Buf for Waiting {
    fn remaining(&self) -> usize {
        self.bytes.remaining()
    }

    fn chunk(&self) -> &[u8] {
        self.bytes.chunk()
    }

    fn advance(&mut self, count: usize) {
        self.bytes.advance(count);
        self.taken += count;
        if self.taken >= PIECE_BYTES {
            self.taken = 0;
            self.unread.remove(self.since);
            self.since = self.unread.add();
        }
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        self.unread.remove(self.since);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::slots::{Closing, Slot, Slots};
    use crate::metrics::Metrics;
    use tokio::time::timeout;

    async fn connection() -> (Slot, Arc<Unread>) {
        let slots = Slots::new(1, Arc::new(Metrics::new()));
        (slots.slot().await, Arc::default())
    }

    fn answer(connection: &(Slot, Arc<Unread>), length: usize) -> Waiting {
        let (slot, unread) = connection;
        let bytes = Bytes::from(vec![0; length]);
        Waiting::new(
            bytes,
            Rest::default(),
            slot.requests().begin(),
            unread.clone(),
        )
    }

    #[tokio::test]
    async fn unread_response_times_out_even_while_others_are_read() {
        let connection = connection().await;
        let (_, unread) = &connection;
        let left = answer(&connection, 1);
        drop(answer(&connection, 10 * PIECE_BYTES));
        assert!(
            !unread.end_turn(),
            "the response has not been unread for a whole interval"
        );
        drop(answer(&connection, 10 * PIECE_BYTES));
        let next = answer(&connection, 1);
        assert!(unread.end_turn());
        drop((left, next));
        assert!(!unread.end_turn() && !unread.end_turn());
    }

    #[tokio::test]
    async fn slow_reader_of_a_large_response_gets_a_timeout_per_chunk() {
        let connection = connection().await;
        let (_, unread) = &connection;
        let mut long = answer(&connection, 100 * PIECE_BYTES);
        for _ in 0..99 {
            long.advance(PIECE_BYTES / 2);
            long.advance(PIECE_BYTES / 2);
            assert!(!unread.end_turn());
        }
        long.advance(1);
        assert!(
            unread.end_turn(),
            "a single byte must not count as progress"
        );
    }

    #[tokio::test]
    async fn only_a_large_response_keeps_its_connection_busy() {
        const SHORT: Duration = Duration::from_millis(1);
        let connection = connection().await;
        let (slot, _) = &connection;
        let _short = answer(&connection, PIECE_BYTES);
        assert_eq!(slot.closing(SHORT).await, Closing::Idle);
        let long = answer(&connection, PIECE_BYTES + 1);
        let closing = timeout(20 * SHORT, slot.closing(SHORT)).await;
        assert!(
            closing.is_err(),
            "the connection was closed while sending a response"
        );
        drop(long);
        assert_eq!(slot.closing(SHORT).await, Closing::Idle);
    }
}
