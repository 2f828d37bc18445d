//! Deficit round robin (Shreedhar and Varghese, 1996), in which a round is a write batch.

use super::{Flow, Size};
use std::collections::VecDeque;

/// A whole turn, in the unit of [`Line::used`].
const TURN: u64 = 1 << 20;

/// Jobs by flow. Those of one flow keep their order.
#[derive(Debug)]
pub struct FairQueue<J> {
    /// The flows that have jobs, with the next one in front.
    lines: VecDeque<Line<J>>,
    len: usize,
    /// An empty buffer, which saves a lone job an allocation.
    spare: VecDeque<(Size, J)>,
}

#[derive(Debug)]
struct Line<J> {
    flow: Flow,
    jobs: VecDeque<(Size, J)>,
    /// A job is never split, so a large one uses up later turns as well.
    used: u64,
}

impl<J> Default for FairQueue<J> {
    fn default() -> Self {
        Self {
            lines: VecDeque::new(),
            len: 0,
            spare: VecDeque::new(),
        }
    }
}

impl<J> FairQueue<J> {
    /// The number of jobs.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether no job waits.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The jobs, flow by flow.
    pub fn iter(&self) -> impl Iterator<Item = &J> {
        let jobs = self.lines.iter().flat_map(|line| &line.jobs);
        jobs.map(|(_, job)| job)
    }

    /// Adds a job behind the others of its flow.
    pub fn push(&mut self, flow: Flow, size: Size, job: J) {
        self.len += 1;
        if let Some(line) = self.lines.iter_mut().find(|line| line.flow == flow) {
            return line.jobs.push_back((size, job));
        }
        let mut jobs = std::mem::take(&mut self.spare);
        jobs.push_back((size, job));
        let used = 0;
        self.lines.push_back(Line { flow, jobs, used });
    }

    /// Takes one job of the next flow, whatever its size.
    pub fn pop(&mut self) -> Option<J> {
        let mut line = self.lines.pop_front()?;
        let (_, job) = line.jobs.pop_front()?;
        self.len -= 1;
        self.put_back(line);
        Some(job)
    }

    /// Passes one turn of each flow to `take`, and at least one job if there is any. It ends early
    /// at a full batch, or when `take` returns `false`. The next round starts with the next flow.
    pub fn round(&mut self, turn_of: impl Fn(Flow) -> Size, mut take: impl FnMut(J) -> bool) {
        let empty_rounds = self.lines.iter().map(|line| line.used / TURN).min();
        for line in &mut self.lines {
            line.used -= empty_rounds.unwrap_or(0) * TURN;
        }
        let mut batch = Size::default();
        let mut is_open = true;
        for _ in 0..self.lines.len() {
            let Some(mut line) = self.lines.pop_front_if(|_| is_open) else {
                return;
            };
            let turn = turn_of(line.flow);
            while is_open
                && line.used < TURN
                && let Some((size, job)) = line.jobs.pop_front()
            {
                self.len -= 1;
                line.used += share(size.records, turn.records).max(share(size.bytes, turn.bytes));
                batch += size;
                is_open = take(job) && !batch.fills(Size::BATCH);
            }
            line.used = line.used.saturating_sub(TURN);
            self.put_back(line);
        }
    }

    fn put_back(&mut self, line: Line<J>) {
        if line.jobs.is_empty() {
            self.spare = line.jobs;
        } else {
            self.lines.push_back(line);
        }
    }
}

fn share(amount: usize, of_turn: usize) -> u64 {
    (amount as u64 * TURN).div_ceil(of_turn.max(1) as u64)
}
