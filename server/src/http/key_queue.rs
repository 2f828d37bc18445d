//! Holds a request for a turn on a hot key until [`KeyQueues`] answers it.

use crate::clock;
use annulet_protocol::ballot::Ballot;
use annulet_protocol::hash::KeyId;
use annulet_protocol::ids::OpId;
use annulet_protocol::key_queue::{Queue, Queued};
use annulet_protocol::message::Answer;
use annulet_protocol::sync::Mutex;
use annulet_replica::key_queue::{Answers, KeyQueues};
use std::sync::MutexGuard;
use std::time::Duration;
use tokio::sync::oneshot;

type Reply = oneshot::Sender<Answer>;

#[derive(Debug, Default)]
pub(super) struct Turns(Mutex<KeyQueues<Reply>>);

/// Gives up the place or the turn of a request that its client cancels.
struct Cancellation<'a> {
    turns: &'a Turns,
    place: Option<(KeyId, OpId)>,
}

impl Turns {
    pub(super) async fn answer(&self, key_id: KeyId, asked: &Queue) -> Answer {
        let (reply, mut answer) = oneshot::channel();
        let mut cancellation = Cancellation {
            turns: self,
            place: Some((key_id, asked.ticket)),
        };
        send(self.lock().handle(key_id, asked, reply, clock::mono_ms()));
        loop {
            let wake_ms = self.lock().next_wake_ms(key_id, asked.ticket).unwrap_or(0);
            let wait = Duration::from_millis(wake_ms.saturating_sub(clock::mono_ms()).max(1));
            if let Ok(answer) = tokio::time::timeout(wait, &mut answer).await {
                cancellation.place.take();
                return answer.unwrap_or(Answer::Queued(Queued::default()));
            }
            send(self.lock().handle_timer(key_id, clock::mono_ms()));
        }
    }

    fn lock(&self) -> MutexGuard<'_, KeyQueues<Reply>> {
        self.0.lock()
    }
}

impl Drop for Cancellation<'_> {
    fn drop(&mut self) {
        if let Some((key_id, ticket)) = self.place {
            let mut queues = self.turns.lock();
            send(queues.release(key_id, ticket, Ballot::default(), clock::mono_ms()));
        }
    }
}

fn send(answers: Answers<Reply>) {
    for (reply, answer) in answers {
        drop(reply.send(answer));
    }
}
