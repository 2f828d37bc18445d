//! Answers that wait to be taken, and for how long they may.
//!
//! Until its caller takes it, an answer holds memory that all callers share. So each has a time of
//! its own for that, whatever else its connection does. A long one has as much for every piece: a
//! slow network is no reason to cut its reader off.
//!
//! Time passes in turns, and a connection only counts the answers that wait since this turn and
//! since the one before. So a short answer costs no lock, no timer and no look at the clock.

use super::respond::Rest;
use super::room::UnderWay;
use bytes::buf::Chain;
use bytes::{Buf, Bytes};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::time::sleep;

/// An answer has its time anew for each further piece of this length. A shorter one fits into the
/// system's buffers, or else its reader does not read.
const PIECE_BYTES: usize = 64 << 10;

/// How many answers of one connection wait to be taken.
#[derive(Debug, Default)]
pub(super) struct Unread {
    /// The number of this turn.
    turn: AtomicUsize,
    /// Answers that wait since this turn, and since the one before: each at its number modulo two.
    waiting: [AtomicUsize; 2],
}

impl Unread {
    /// Waits until a piece of an answer was left for `limit`. It may be left for up to twice that.
    pub(super) async fn stalled(&self, limit: Duration) {
        loop {
            sleep(limit).await;
            if self.end_turn() {
                return;
            }
        }
    }

    /// Begins another turn. Says whether an answer has waited for the whole of the last one.
    fn end_turn(&self) -> bool {
        let next = self.turn.fetch_add(1, Ordering::Relaxed) + 1;
        self.waiting[next % 2].load(Ordering::Relaxed) > 0
    }

    /// Counts an answer, and gives the turn since which it waits.
    fn add(&self) -> usize {
        let turn = self.turn.load(Ordering::Relaxed);
        self.waiting[turn % 2].fetch_add(1, Ordering::Relaxed);
        turn
    }

    fn remove(&self, since: usize) {
        self.waiting[since % 2].fetch_sub(1, Ordering::Relaxed);
    }
}

/// The bytes of an answer until they are taken.
#[derive(Debug)]
pub(super) struct Waiting {
    bytes: Chain<Bytes, Chain<Bytes, Bytes>>,
    unread: Arc<Unread>,
    /// The turn in which this piece of it began to wait.
    since: usize,
    /// Bytes of this piece that were taken.
    taken: usize,
    /// A long answer takes time to send, and its request is under way for so long.
    _request: Option<UnderWay>,
}

impl Waiting {
    /// The answer to a request.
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

    /// The connection has taken so many bytes.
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
    use crate::http::room::{Closing, Room, Seat};
    use crate::metrics::Metrics;
    use tokio::time::timeout;

    async fn connection() -> (Seat, Arc<Unread>) {
        let room = Room::new(1, Arc::new(Metrics::new()));
        (room.seat().await, Arc::default())
    }

    fn answer((seat, unread): &(Seat, Arc<Unread>), length: usize) -> Waiting {
        let bytes = Bytes::from(vec![0; length]);
        Waiting::new(
            bytes,
            Rest::default(),
            seat.requests().begin(),
            unread.clone(),
        )
    }

    #[tokio::test]
    async fn each_answer_has_its_own_time_however_many_others_are_taken() {
        let connection = connection().await;
        let (_, unread) = &connection;
        let left = answer(&connection, 1);
        drop(answer(&connection, 10 * PIECE_BYTES));
        assert!(!unread.end_turn(), "it has not waited for a whole turn");
        drop(answer(&connection, 10 * PIECE_BYTES));
        let next = answer(&connection, 1);
        assert!(unread.end_turn());
        drop((left, next));
        assert!(!unread.end_turn() && !unread.end_turn());
    }

    #[tokio::test]
    async fn who_takes_a_long_answer_slowly_has_time_for_each_piece() {
        let connection = connection().await;
        let (_, unread) = &connection;
        let mut long = answer(&connection, 100 * PIECE_BYTES);
        for _ in 0..99 {
            long.advance(PIECE_BYTES / 2);
            long.advance(PIECE_BYTES / 2);
            assert!(!unread.end_turn());
        }
        long.advance(1);
        assert!(unread.end_turn(), "a byte is no piece");
    }

    #[tokio::test]
    async fn only_a_long_answer_keeps_its_connection_in_use() {
        const SHORT: Duration = Duration::from_millis(1);
        let connection = connection().await;
        let (seat, _) = &connection;
        let _short = answer(&connection, PIECE_BYTES);
        assert_eq!(seat.closing(SHORT).await, Closing::Idle);
        let long = answer(&connection, PIECE_BYTES + 1);
        let closing = timeout(20 * SHORT, seat.closing(SHORT)).await;
        assert!(closing.is_err(), "it is being sent");
        drop(long);
        assert_eq!(seat.closing(SHORT).await, Closing::Idle);
    }
}
