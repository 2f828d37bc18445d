//! Asks the other replicas when the candidates for eviction were last read. The evictors of a
//! round share their requests.

use super::Job;
use crate::size_limit::recency::KEYS_MAX;
use crate::workers::{Action, Outcome, Plan};
use annulet_protocol::hash::{KeyHash, KeyId};
use annulet_protocol::ids::NodeId;
use annulet_protocol::view::View;
use std::collections::BTreeMap;

/// The longest wait for a replica. It allows for a round trip between continents.
const WAIT_MS: u64 = 500;

/// A bucket, and the position of a group if only that evicts.
pub(super) type Target = (u32, Option<KeyHash>);
/// The keys to ask each replica about.
pub(super) type Questions = BTreeMap<NodeId, Vec<KeyId>>;
type Reads = Vec<(KeyId, u64)>;

/// The questions in flight.
#[derive(Debug, Default)]
pub(super) struct Inquiries {
    /// By number.
    open: BTreeMap<u64, Inquiry>,
    /// The replicas whose answer is overdue, or whose last request failed slowly, each with whether
    /// a request is in flight. Eviction does not wait for them until they answer again.
    silent: BTreeMap<NodeId, bool>,
    count: u64,
}

#[derive(Debug)]
struct Inquiry {
    deadline_ms: u64,
    /// The keys of each evictor.
    targets: BTreeMap<Target, Vec<KeyId>>,
    /// The replica of each unanswered request.
    awaited: Vec<NodeId>,
    /// The latest read of each key.
    reads: BTreeMap<KeyId, u64>,
}

/// One request of an inquiry.
#[derive(Clone, Copy, Debug)]
pub struct Asked {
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

    pub(super) fn ask(&mut self, all: Vec<(Target, Questions)>, now_ms: u64, plan: &mut Plan<Job>) {
        let mut targets = BTreeMap::new();
        let mut by_peer = Questions::new();
        for (target, questions) in all.into_iter().filter(|(_, one)| !one.is_empty()) {
            targets.insert(target, questions.values().flatten().copied().collect());
            for (peer, keys) in questions {
                by_peer.entry(peer).or_default().extend(keys);
            }
        }
        if targets.is_empty() {
            return;
        }
        // A group's new evictor must not get the answers for its former one.
        for earlier in self.open.values_mut() {
            earlier.targets.retain(|one, _| !targets.contains_key(one));
        }
        self.count += 1;
        let mut inquiry = Inquiry {
            deadline_ms: now_ms + WAIT_MS,
            targets,
            awaited: Vec::new(),
            reads: BTreeMap::new(),
        };
        for (peer, keys) in by_peer {
            for keys in keys.chunks(KEYS_MAX) {
                match self.silent.get_mut(&peer) {
                    Some(true) => break,
                    Some(is_asked) => *is_asked = true,
                    None => inquiry.awaited.push(peer),
                }
                let asked = Asked {
                    number: self.count,
                    peer,
                    deadline_ms: inquiry.deadline_ms,
                };
                plan.start(Job::Ask(asked), Action::AskReads(peer, keys.to_vec()));
            }
        }
        self.open.insert(self.count, inquiry);
    }

    pub(super) fn handle(&mut self, asked: Asked, outcome: Outcome, now_ms: u64) {
        // A node that is down fails at once, and has no reads.
        if matches!(outcome, Outcome::Failed(_)) && now_ms >= asked.deadline_ms {
            self.silent.insert(asked.peer, false);
        } else {
            self.silent.remove(&asked.peer);
        }
        let Some(inquiry) = self.open.get_mut(&asked.number) else {
            return;
        };
        if let Some(at) = inquiry.awaited.iter().position(|peer| *peer == asked.peer) {
            inquiry.awaited.swap_remove(at);
        }
        if let Outcome::Reads(reads) = outcome {
            for (key, read_ms) in reads {
                let latest_ms = inquiry.reads.entry(key).or_default();
                *latest_ms = read_ms.max(*latest_ms);
            }
        }
    }

    /// Ends the inquiries that are answered or overdue. Returns their reads.
    pub(super) fn take_answered(&mut self, now_ms: u64) -> Vec<(Target, Reads)> {
        let mut answered = Vec::new();
        for (_, inquiry) in self.open.extract_if(.., |_, one| one.due_ms() <= now_ms) {
            let overdue = inquiry.awaited.into_iter();
            self.silent.extend(overdue.map(|peer| (peer, true)));
            let read = |key: KeyId| Some((key, *inquiry.reads.get(&key)?));
            for (target, keys) in inquiry.targets {
                answered.push((target, keys.into_iter().filter_map(read).collect()));
            }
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
