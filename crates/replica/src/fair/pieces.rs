//! Divides a background write into batches of one turn.

use super::Size;
use crate::rules::{Mutation, Task};
use std::collections::VecDeque;

/// A background write in progress. Other writes and new views may come between its pieces, so it is
/// divided only if each task concerns one record. The page of a move is written whole, because a
/// move [paces itself](crate::rebalance::throttle).
#[derive(Debug)]
pub struct Pieces {
    rest: VecDeque<Mutation>,
    is_divisible: bool,
}

impl Pieces {
    /// Begins a write.
    pub fn new(mutations: Vec<Mutation>) -> Self {
        Self {
            is_divisible: mutations.iter().all(stands_alone),
            rest: mutations.into(),
        }
    }

    /// The mutations to decide next, as one batch.
    pub fn next(&mut self, turn: Size) -> Option<Vec<Mutation>> {
        let mut size = Size::default();
        let mut piece = Vec::new();
        let is_whole = !self.is_divisible || turn == Size::BATCH;
        while (is_whole || !size.fills(turn))
            && let Some(mutation) = self.rest.pop_front()
        {
            size += Size::of([&mutation]);
            piece.push(mutation);
        }
        (!piece.is_empty()).then_some(piece)
    }
}

fn stands_alone(mutation: &Mutation) -> bool {
    matches!(
        mutation,
        Mutation::Task(
            Task::Repaired { .. }
                | Task::Expire { .. }
                | Task::ExpireSiblings { .. }
                | Task::Remove { .. }
        )
    )
}
