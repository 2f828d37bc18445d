//! Divides a background write into batches of one turn.

use super::Size;
use crate::rules::{Mutation, Task};
use annulet_protocol::message::Answer;
use std::collections::VecDeque;

/// A background write in progress. Other writes and new views may come between its pieces, so it is
/// divided only if each task concerns one record, apart from a final note.
#[derive(Debug)]
pub struct Pieces {
    rest: VecDeque<Mutation>,
    is_divisible: bool,
    /// The answers so far. The caller adds those of each piece before it takes the next.
    pub answers: Vec<Answer>,
}

impl Pieces {
    /// Begins a write.
    pub fn new(mutations: Vec<Mutation>) -> Self {
        let records = match &mutations[..] {
            [records @ .., Mutation::Task(Task::Note { .. })] | records => records,
        };
        Self {
            is_divisible: records.iter().all(stands_alone),
            answers: Vec::with_capacity(mutations.len()),
            rest: mutations.into(),
        }
    }

    /// The mutations to decide next, as one batch.
    pub fn next(&mut self, turn: Size) -> Option<Vec<Mutation>> {
        let mut size = Size::default();
        let mut piece = Vec::new();
        let is_whole = !self.is_divisible || turn == Size::BATCH;
        // A final note is not worth another batch.
        while (is_whole || !size.fills(turn) || self.rest.len() == 1)
            && let Some(mutation) = self.rest.pop_front()
        {
            size += Size::of([&mutation]);
            piece.push(mutation);
        }
        let (last, others) = piece.split_last_mut()?;
        if let Mutation::Task(Task::Note { rests_on, .. }) = last
            && *rests_on > others.len()
        {
            let earlier = self.answers.iter().rev();
            let written = earlier.take_while(|answer| matches!(answer, Answer::Written(_)));
            let holds = written.count() + others.len() >= *rests_on;
            // No batch has the greater number of writes, so the note is then void.
            *rests_on = if holds { others.len() } else { usize::MAX };
        }
        Some(piece)
    }
}

fn stands_alone(mutation: &Mutation) -> bool {
    matches!(
        mutation,
        Mutation::Task(
            Task::Copied { .. }
                | Task::Repaired { .. }
                | Task::Expire { .. }
                | Task::ExpireSiblings { .. }
                | Task::Remove { .. }
                | Task::Vacate { .. }
        )
    )
}
