//! The commands of one connection that are in flight.
//!
//! Commands on the same key run in order, and commands on different keys run concurrently. An
//! ordered write, a command without keys, `WATCH` and `EXEC` follow every earlier command, and
//! precede every later one. Replies are always in order.

use super::{Job, Work};
use crate::Reply;
use crate::resp::Protocol;
use std::collections::{BTreeMap, VecDeque};
use std::hash::{DefaultHasher, Hasher};

pub(super) struct PipelineWindow<W, M> {
    slots: VecDeque<Slot<W, M>>,
    /// The id of the first slot. Ids are consecutive.
    pub(super) first: u64,
    bytes: usize,
    unfinished: usize,
    /// The last unfinished job for each key's hash. A collision only orders two unrelated jobs.
    last_on_key: BTreeMap<u64, u64>,
    /// The id of the last ordered write. It follows all earlier jobs.
    last_ordered: Option<u64>,
    ready: VecDeque<Job<W>>,
    /// Nothing is admitted until every job has finished.
    is_at_barrier: bool,
    is_serial: bool,
}

struct Slot<W, M> {
    /// The job, until its `blockers` have finished.
    waiting: Option<Job<W>>,
    blockers: usize,
    dependents: Vec<u64>,
    keys: Vec<u64>,
    result: Option<(Reply, M)>,
    origin: Origin,
    bytes: usize,
}

/// The command that a reply answers.
#[derive(Clone, Copy)]
pub(super) struct Origin {
    pub(super) name: &'static str,
    pub(super) protocol: Protocol,
}

pub(super) struct Finished<M> {
    pub(super) reply: Reply,
    pub(super) memory: M,
    pub(super) origin: Origin,
    pub(super) bytes: usize,
}

impl<W, M: Default> PipelineWindow<W, M> {
    pub(super) fn new(is_serial: bool) -> Self {
        Self {
            slots: VecDeque::new(),
            first: 0,
            bytes: 0,
            unfinished: 0,
            last_on_key: BTreeMap::new(),
            last_ordered: None,
            ready: VecDeque::new(),
            is_at_barrier: false,
            is_serial,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.slots.len()
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn is_open(&self) -> bool {
        !self.is_at_barrier && self.len() < COMMANDS_MAX && self.bytes < BYTES_MAX
    }

    pub(super) fn push_reply(&mut self, reply: Reply, origin: Origin) {
        let mut slot = Slot::new(reply.size(), origin);
        slot.result = Some((reply, M::default()));
        self.is_at_barrier = self.unfinished > 0;
        self.bytes += slot.bytes;
        self.slots.push_back(slot);
    }

    pub(super) fn push_job(
        &mut self,
        work: Work<W>,
        database: u32,
        is_ordered: bool,
        bytes: usize,
        origin: Origin,
    ) {
        let id = self.first + self.len() as u64;
        let mut slot = Slot::new(bytes, origin);
        if let Work::Command(command) = &work
            && !self.is_serial
        {
            slot.keys = command.keys().map(|key| hash(key)).collect();
        }
        let mut follow = |earlier: &mut Slot<W, M>| {
            if earlier.result.is_none() && earlier.dependents.last() != Some(&id) {
                earlier.dependents.push(id);
                slot.blockers += 1;
            }
        };
        for key in &slot.keys {
            if let Some(last) = self.last_on_key.insert(*key, id).filter(|last| *last != id) {
                follow(&mut self.slots[(last - self.first) as usize]);
            }
        }
        let is_barrier = slot.keys.is_empty();
        let last_ordered = self.last_ordered.and_then(|id| id.checked_sub(self.first));
        if is_barrier || is_ordered {
            let start = last_ordered.unwrap_or(0) as usize;
            self.slots.range_mut(start..).for_each(follow);
            self.last_ordered = Some(id);
        } else if let Some(at) = last_ordered {
            follow(&mut self.slots[at as usize]);
        }
        self.is_at_barrier |= is_barrier;
        let job = Job { id, database, work };
        if slot.blockers == 0 {
            self.ready.push_back(job);
        } else {
            slot.waiting = Some(job);
        }
        self.unfinished += 1;
        self.bytes += bytes;
        self.slots.push_back(slot);
    }

    pub(super) fn next_job(&mut self) -> Option<Job<W>> {
        self.ready.pop_front()
    }

    pub(super) fn finish(&mut self, id: u64, reply: Reply, memory: M) {
        let slot = &mut self.slots[(id - self.first) as usize];
        slot.result = Some((reply, memory));
        for key in &slot.keys {
            if self.last_on_key.get(key) == Some(&id) {
                self.last_on_key.remove(key);
            }
        }
        for dependent in std::mem::take(&mut slot.dependents) {
            let slot = &mut self.slots[(dependent - self.first) as usize];
            slot.blockers -= 1;
            if slot.blockers == 0 {
                self.ready.extend(slot.waiting.take());
            }
        }
        self.unfinished -= 1;
        self.is_at_barrier &= self.unfinished > 0;
    }

    pub(super) fn cancel(&mut self, error: &Reply) {
        for index in 0..self.len() {
            if self.slots[index].result.is_none() {
                self.finish(self.first + index as u64, error.clone(), M::default());
            }
        }
        self.ready.clear();
    }

    /// Removes the oldest command, if it has finished.
    pub(super) fn pop(&mut self) -> Option<Finished<M>> {
        let (reply, memory) = self.slots.front_mut()?.result.take()?;
        let Slot { origin, bytes, .. } = self.slots.pop_front()?;
        self.first += 1;
        self.bytes -= bytes;
        if self.slots.is_empty() {
            self.slots.shrink_to(IDLE_SLOTS_MAX);
            self.ready.shrink_to(IDLE_SLOTS_MAX);
        }
        Some(Finished {
            reply,
            memory,
            origin,
            bytes,
        })
    }
}

impl<W, M> Slot<W, M> {
    fn new(bytes: usize, origin: Origin) -> Self {
        Self {
            waiting: None,
            blockers: 0,
            dependents: Vec::new(),
            keys: Vec::new(),
            result: None,
            origin,
            bytes,
        }
    }
}

fn hash(key: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(key);
    hasher.finish()
}

pub(super) const COMMANDS_MAX: usize = 128;
/// The arguments in flight can exceed this by one command.
const BYTES_MAX: usize = 4 << 20;
const IDLE_SLOTS_MAX: usize = 16;
