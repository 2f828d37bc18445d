//! Asks the other replicas when the candidates for eviction were last read.

use super::Job;
use crate::workers::{Action, Outcome, Plan};
use annulet_protocol::hash::{KeyHash, KeyId};
use annulet_protocol::ids::NodeId;
use annulet_protocol::view::View;
use std::collections::{BTreeMap, BTreeSet};

/// The longest wait for a replica. It allows for a round trip between continents.
const WAIT_MS: u64 = 500;

/// A bucket, and the position of a group if only that evicts.
pub(super) type Target = (u32, Option<KeyHash>);
type Reads = Vec<(KeyId, u64)>;

/// The questions in flight.
#[derive(Debug, Default)]
pub(super) struct Inquiries {
    open: BTreeMap<Target, Inquiry>,
    /// The replicas whose answer is overdue, or whose last request failed slowly, each with whether
    /// a request is in flight. Eviction does not wait for them until they answer again.
    silent: BTreeMap<NodeId, bool>,
    count: u64,
}

#[derive(Debug)]
struct Inquiry {
    number: u64,
    deadline_ms: u64,
    awaited: BTreeSet<NodeId>,
    reads: Reads,
}

/// One replica's part of an inquiry.
#[derive(Clone, Copy, Debug)]
pub struct Asked {
    target: Target,
    number: u64,
    peer: NodeId,
    deadline_ms: u64,
}

impl Inquiries {
    /// The evictors start afresh in a new epoch.
    pub(super) fn follow(&mut self, view: &View) {
        self.open.clear();
        self.silent.retain(|peer, _| view.member(*peer).is_some());
    }

    pub(super) fn ask(
        &mut self,
        target: Target,
        questions: BTreeMap<NodeId, Vec<KeyId>>,
        now_ms: u64,
        plan: &mut Plan<Job>,
    ) {
        if questions.is_empty() {
            return;
        }
        self.count += 1;
        let mut inquiry = Inquiry {
            number: self.count,
            deadline_ms: now_ms + WAIT_MS,
            awaited: BTreeSet::new(),
            reads: Vec::new(),
        };
        for (peer, keys) in questions {
            match self.silent.get_mut(&peer) {
                Some(true) => continue,
                Some(is_asked) => *is_asked = true,
                None => drop(inquiry.awaited.insert(peer)),
            }
            let asked = Asked {
                target,
                number: inquiry.number,
                peer,
                deadline_ms: inquiry.deadline_ms,
            };
            plan.start(Job::Ask(asked), Action::AskReads(peer, keys));
        }
        self.open.insert(target, inquiry);
    }

    pub(super) fn handle(&mut self, asked: Asked, outcome: Outcome, now_ms: u64) {
        // A node that is down fails at once, and has no reads.
        if matches!(outcome, Outcome::Failed(_)) && now_ms >= asked.deadline_ms {
            self.silent.insert(asked.peer, false);
        } else {
            self.silent.remove(&asked.peer);
        }
        let inquiry = self.open.get_mut(&asked.target);
        if let Some(inquiry) = inquiry.filter(|inquiry| inquiry.number == asked.number) {
            inquiry.awaited.remove(&asked.peer);
            if let Outcome::Reads(reads) = outcome {
                inquiry.reads.extend(reads);
            }
        }
    }

    /// Ends the inquiries that are answered or overdue. Returns their reads.
    pub(super) fn take_answered(&mut self, now_ms: u64) -> Vec<(Target, Reads)> {
        let mut answered = Vec::new();
        for (target, inquiry) in self.open.extract_if(.., |_, one| one.due_ms() <= now_ms) {
            let overdue = inquiry.awaited.into_iter();
            self.silent.extend(overdue.map(|peer| (peer, true)));
            answered.push((target, inquiry.reads));
        }
        answered
    }

    /// When the next inquiry ends at the latest.
    pub(super) fn deadline_ms(&self) -> u64 {
        let due = self.open.values().map(Inquiry::due_ms);
        due.min().unwrap_or(u64::MAX)
    }
}

impl Inquiry {
    fn due_ms(&self) -> u64 {
        if self.awaited.is_empty() {
            0
        } else {
            self.deadline_ms
        }
    }
}
