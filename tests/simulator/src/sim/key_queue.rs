//! A simulated node's queues for hot keys.

use super::server::Return;
use super::world::{Event, World};
use annulet_protocol::hash::KeyId;
use annulet_protocol::ids::OpId;
use annulet_protocol::key_queue::Queue;
use annulet_replica::key_queue::Answers;

impl World {
    pub(crate) fn turn_requested(&mut self, server: usize, from: Return, asked: &Queue) {
        let at = &mut self.servers[server];
        let key_id = at.view.key_id(asked.bucket, &asked.key);
        let answers = at.turns.handle(key_id, asked, from, self.now_us / 1_000);
        self.answer_turns(server, (key_id, asked.ticket), answers);
    }

    pub(crate) fn turn_due(&mut self, server: usize, place: (KeyId, OpId)) {
        let answers = self.servers[server]
            .turns
            .handle_timer(place.0, self.now_us / 1_000);
        self.answer_turns(server, place, answers);
    }

    fn answer_turns(&mut self, server: usize, place: (KeyId, OpId), answers: Answers<Return>) {
        let epoch = self.servers[server].view.ordinal();
        for (from, answer) in answers {
            self.answer(server, from, epoch, vec![answer]);
        }
        if let Some(wake_ms) = self.servers[server].turns.next_wake_ms(place.0, place.1) {
            self.schedule_at(
                self.now_us.max(wake_ms * 1_000),
                Event::TurnDue { server, place },
            );
        }
    }
}
