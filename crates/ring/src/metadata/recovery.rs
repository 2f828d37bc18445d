//! Forced reconfiguration: restarts the metadata log after a majority of its voters is permanently
//! lost. An operator declares the loss; no node decides that by itself.
//!
//! 1. Every node is asked for its log head. If a majority of the voters replies there is nothing to
//!    recover, unless an earlier recovery is unfinished. A voter that cannot recover from a torn
//!    write-ahead log, because too few others reply, does not count.
//! 2. Every node that replies is *fenced*: it stops voting on, proposing and learning epochs below
//!    the new generation, and only then reports its log head. Anything missing from these replies
//!    can therefore be decided later only with a node that did not reply.
//! 3. The log continues from the newest epoch found, through its accepted successor with the
//!    highest ballot (which may have been decided), to a record of the new generation. The new
//!    voters are chosen from the nodes that replied.
//!
//! If the replies show diverged logs the recovery is refused, because continuing either log would
//! abandon the other. A node that does not reply is treated as lost. If it returns, it rejoins if
//! its newest epoch is in the log, and otherwise exits with an error. Epochs known only to lost
//! nodes are lost with them. One reachable active node is enough to continue: requiring more would
//! rule out recovery when two of three nodes are lost.
//!
//! The caller stores the new record, and a [`Proposer`] then replicates it to its voters.
//!
//! [`Proposer`]: super::proposer::Proposer

use super::proposer::Question;
use super::{Relation, apply, voters};
use annulet_protocol::ids::{ChangeId, EpochHash, NodeId};
use annulet_protocol::limits::GENERATION_MAX;
use annulet_protocol::metadata::recovery::{ForcedReconfiguration, LogPosition, MemberFound, Seal};
use annulet_protocol::metadata::{EpochId, EpochRecord, MetadataAnswer, MetadataQuestion};
use annulet_protocol::view::View;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};

/// The most retries after finding a node that is fenced for a higher generation.
const ROUNDS_MAX: usize = 8;

/// The state machine of one forced reconfiguration, or of its dry run.
#[derive(Clone, Debug)]
pub struct Recovery {
    node: NodeId,
    id: ChangeId,
    /// The view of the newest local epoch.
    base: View,
    /// The number of the first local epoch.
    first: u64,
    proceed: bool,
    fetched: bool,
    stage: Stage,
    /// The generation to fence for in this round, or 0 before fencing starts.
    generation: u64,
    rounds: usize,
    asked: Vec<MemberRequest>,
    last_id: u32,
    /// The nodes that replied before fencing started.
    answered: BTreeSet<NodeId>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Stage {
    Asking,
    Taking(Bytes, ForcedReconfiguration),
    Over,
}

#[derive(Clone, Debug)]
struct MemberRequest {
    node: NodeId,
    name: u32,
    reply: MemberReply,
}

#[derive(Clone, Debug)]
enum MemberReply {
    Nothing,
    LogPosition(Box<LogPosition>, Relation),
    /// The node is fenced for this generation, or has an epoch of it.
    Above(u64),
    Failed(String),
}

/// An action that the caller must perform.
#[derive(Clone, Debug, PartialEq)]
pub enum Effect {
    /// Send a request to a member, which may be this node.
    Ask(Question, MetadataQuestion),
    /// Store these records durably, then call [`Recovery::handle_taken`].
    Take(Vec<Bytes>),
    /// The recovery is finished.
    Done(Box<Report>),
}

/// The state of each node, and the outcome of the recovery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// Every member, with its reply.
    pub members: Vec<MemberFound>,
    /// The newest epoch that was found.
    pub newest: EpochId,
    /// That epoch's voters.
    pub voters: Vec<NodeId>,
    /// The result.
    pub outcome: Outcome,
}

/// The result of a recovery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The dry run found that this reconfiguration is possible. Nothing was changed.
    Possible(ForcedReconfiguration),
    /// This member has newer epochs. The caller should fetch them and start again.
    Behind(NodeId),
    /// Recovery is unnecessary or impossible. Nothing was changed.
    Refused(String),
    /// Some members may be fenced, but no new generation was started.
    Interrupted(String),
    /// This record starts the new generation. It is stored locally, and must now be replicated to
    /// its voters.
    Begun(Bytes, ForcedReconfiguration),
}

/// The newest log that the replies show.
struct Found {
    view: View,
    /// The records that lead from the base to `view`.
    records: Vec<Bytes>,
    hashes: BTreeMap<u64, EpochHash>,
}

impl Recovery {
    /// A recovery run by `node`, whose log runs from epoch `first` to that of `base`. It is a dry
    /// run unless `proceed` is set. `fetched` means that the caller has already fetched all the
    /// epochs that it can.
    pub fn new(
        node: NodeId,
        id: ChangeId,
        start: (View, u64),
        proceed: bool,
        fetched: bool,
    ) -> Self {
        let (base, first) = start;
        Self {
            node,
            id,
            base,
            first,
            proceed,
            fetched,
            stage: Stage::Asking,
            generation: 0,
            rounds: 0,
            asked: Vec::new(),
            last_id: 0,
            answered: BTreeSet::new(),
        }
    }

    /// Starts the recovery.
    pub fn start(&mut self) -> Vec<Effect> {
        self.ask_all()
    }

    fn ask_all(&mut self) -> Vec<Effect> {
        let first = self.last_id + 1;
        self.last_id += self.base.members.len() as u32;
        let members = self.base.members.iter().zip(first..);
        self.asked = members
            .map(|(member, name)| MemberRequest {
                node: member.id,
                name,
                reply: MemberReply::Nothing,
            })
            .collect();
        let generation = self.generation;
        let after = self.base.point();
        let ask = |asked: &MemberRequest| {
            let MemberRequest { node, name, .. } = *asked;
            let seal = Seal { generation, after };
            Effect::Ask(Question { node, name }, MetadataQuestion::Seal(seal))
        };
        self.asked.iter().map(ask).collect()
    }

    /// Handles a member's reply. `relation` is how its log head, if it reports one, relates to the
    /// local log.
    pub fn handle_answer(
        &mut self,
        from: Question,
        answer: MetadataAnswer,
        relation: Relation,
    ) -> Vec<Effect> {
        let reply = match answer {
            MetadataAnswer::LogPosition(log_position) => {
                MemberReply::LogPosition(log_position, relation)
            }
            MetadataAnswer::SealedAbove(generation) => MemberReply::Above(generation),
            MetadataAnswer::Refused(why) => MemberReply::Failed(why),
            _ => MemberReply::Failed("unexpected reply: the node may run another version".into()),
        };
        self.record_reply(from, reply)
    }

    /// Handles a request that failed or timed out.
    pub fn handle_failure(&mut self, from: Question, why: String) -> Vec<Effect> {
        self.record_reply(from, MemberReply::Failed(why))
    }

    fn record_reply(&mut self, from: Question, reply: MemberReply) -> Vec<Effect> {
        let asked = self.asked.iter_mut().find(|asked| {
            let nothing = matches!(asked.reply, MemberReply::Nothing);
            nothing && asked.node == from.node && asked.name == from.name
        });
        let Some(asked) = asked.filter(|_| self.stage == Stage::Asking) else {
            return Vec::new();
        };
        asked.reply = reply;
        let waits = |asked: &MemberRequest| matches!(asked.reply, MemberReply::Nothing);
        if self.asked.iter().any(waits) {
            Vec::new()
        } else if self.generation == 0 {
            self.evaluate_heads()
        } else {
            self.sealed()
        }
    }

    /// Continues once the records are durable locally.
    pub fn handle_taken(&mut self) -> Vec<Effect> {
        let Stage::Taking(record, reconfiguration) = &self.stage else {
            return Vec::new();
        };
        let outcome = Outcome::Begun(record.clone(), reconfiguration.clone());
        self.finish(outcome)
    }

    /// Handles a failure to store the records.
    pub fn handle_not_taken(&mut self, why: String) -> Vec<Effect> {
        self.finish(Outcome::Interrupted(why))
    }

    /// Evaluates the first round, which only collects log heads.
    fn evaluate_heads(&mut self) -> Vec<Effect> {
        let ahead = |(node, log_position, relation): (NodeId, &LogPosition, Relation)| {
            let fetchable = relation == Relation::Ahead && log_position.known && !self.fetched;
            fetchable.then_some((log_position.newest.ordinal(), node))
        };
        if let Some((_, node)) = self.log_position().filter_map(ahead).max() {
            return self.finish(Outcome::Behind(node));
        }
        let found = match self.found() {
            Ok(found) => found,
            Err(why) => return self.finish(Outcome::Refused(why)),
        };
        let sealed = |(_, log_position, _): (NodeId, &LogPosition, Relation)| log_position.sealed;
        let begun = self.log_position().map(sealed).max() > Some(found.view.tip.generation);
        let voters = &found.view.tip.keepers;
        let there = voters.iter().filter(|voter| self.answers(**voter));
        let there = there.count();
        let all = voters.len();
        // A recovering voter votes again only after it has heard from enough of the others.
        let can_recover = there == all || there > all.div_ceil(2);
        let stuck = self.log_position().filter(|(node, log_position, _)| {
            log_position.recovering && !can_recover && voters.contains(node)
        });
        if there - stuck.count() > all / 2 && !begun {
            return self.finish(Outcome::Refused(format!(
                "nothing to recover: {there} of the {all} metadata voters are reachable, which is \
                 a majority"
            )));
        }
        self.generation = self.highest().saturating_add(1);
        if self.generation > GENERATION_MAX {
            let why = format!("the metadata log has reached its last generation, {GENERATION_MAX}");
            return self.finish(Outcome::Refused(why));
        }
        let reconfiguration = match self.reconfiguration(found) {
            Ok((_, reconfiguration)) => reconfiguration,
            Err(why) => return self.finish(Outcome::Refused(why)),
        };
        if !self.proceed {
            return self.finish(Outcome::Possible(reconfiguration));
        }
        self.answered = self.log_position().map(|(node, ..)| node).collect();
        self.ask_all()
    }

    /// Evaluates a fencing round.
    fn sealed(&mut self) -> Vec<Effect> {
        let above = self.asked.iter().filter_map(|asked| match asked.reply {
            MemberReply::Above(generation) => Some(generation),
            _ => None,
        });
        if let Some(above) = above.max() {
            self.generation = above.max(self.highest()).saturating_add(1);
            self.rounds += 1;
            if self.rounds > ROUNDS_MAX || self.generation > GENERATION_MAX {
                let why = "nodes are being fenced for ever higher generations: another recovery is \
                           in progress";
                return self.finish(Outcome::Interrupted(why.into()));
            }
            return self.ask_all();
        }
        let silent = self.answered.iter().filter(|node| !self.answers(**node));
        let silent: Vec<_> = silent.map(ToString::to_string).collect();
        if !silent.is_empty() {
            let why = format!(
                "{} stopped responding before fencing finished: run the recovery again",
                silent.join(", ")
            );
            return self.finish(Outcome::Interrupted(why));
        }
        match self.found().and_then(|found| self.reconfiguration(found)) {
            Ok((records, reconfiguration)) => {
                let Some(record) = records.last().cloned() else {
                    return Vec::new();
                };
                self.stage = Stage::Taking(record, reconfiguration);
                vec![Effect::Take(records)]
            }
            Err(why) => self.finish(Outcome::Interrupted(why)),
        }
    }

    /// The nodes that reported their state.
    fn log_position(&self) -> impl Iterator<Item = (NodeId, &LogPosition, Relation)> {
        self.asked.iter().filter_map(|asked| match &asked.reply {
            MemberReply::LogPosition(log_position, relation) => {
                Some((asked.node, &**log_position, *relation))
            }
            MemberReply::Nothing | MemberReply::Above(_) | MemberReply::Failed(_) => None,
        })
    }

    fn answers(&self, node: NodeId) -> bool {
        self.log_position().any(|(answers, ..)| answers == node)
    }

    /// The highest generation that any node has or is fenced for.
    fn highest(&self) -> u64 {
        let highest = |(_, log_position, _): (NodeId, &LogPosition, _)| {
            log_position.sealed.max(log_position.newest.generation)
        };
        let highest = self.log_position().map(highest).max();
        highest.unwrap_or(0).max(self.base.tip.generation)
    }

    /// The log of the newest epoch, if it contains every reported log head.
    fn found(&self) -> Result<Found, String> {
        let own = self.log_position().find(|(node, ..)| *node == self.node);
        if own.is_none_or(|(_, log_position, _)| log_position.newest != self.base.point()) {
            let why = "this node received a newer epoch during the recovery, or cannot report its \
                       log head: run the recovery again";
            return Err(why.into());
        }
        let found = self.newest()?;
        let newer = |(_, log_position, relation): &(NodeId, &LogPosition, Relation)| {
            let unknown = *relation == Relation::Ahead && !log_position.known;
            unknown && log_position.newest.ordinal() > found.view.ordinal()
        };
        if let Some((node, log_position, _)) = self.log_position().find(newer) {
            return Err(format!(
                "node {node} has epoch {}, but no reachable node can supply the epochs after {}: \
                 run the recovery on that node",
                log_position.newest.number, found.view.epoch
            ));
        }
        let was_asked = |id: NodeId| self.asked.iter().any(|asked| asked.node == id);
        if let Some(member) = found.view.members.iter().find(|m| !was_asked(m.id)) {
            return Err(format!(
                "{} ({}) joined after epoch {}, the newest on this node: run the recovery on a \
                 node that has epoch {}",
                member.address, member.id, self.base.epoch, found.view.epoch
            ));
        }
        let forks = self.log_position().filter(|of| !is_on(&found, of.1, of.2));
        let forks: Vec<_> = forks
            .map(|(node, log_position, _)| {
                let EpochId {
                    generation,
                    number,
                    hash,
                } = log_position.newest;
                format!("{node} (epoch {number} of generation {generation}, {hash})")
            })
            .collect();
        if forks.is_empty() {
            return Ok(found);
        }
        let EpochId { number, hash, .. } = found.view.point();
        Err(format!(
            "the nodes' metadata logs have diverged: epoch {number} ({hash}) does not descend from \
             the log head of {}. Choose which nodes to keep, stop the others, and run the recovery \
             again",
            forks.join(", ")
        ))
    }

    /// The local log, extended to the newest epoch that the replies supply.
    fn newest(&self) -> Result<Found, String> {
        let ahead = self.log_position().filter(|(_, log_position, relation)| {
            // Only a log that contains the local head can extend it.
            *relation == Relation::Ahead && log_position.known
        });
        let farthest = ahead.max_by_key(|(_, log_position, _)| log_position.newest.ordinal());
        let mut found = Found {
            view: self.base.clone(),
            records: Vec::new(),
            hashes: BTreeMap::new(),
        };
        let Some((node, log_position, _)) = farthest else {
            return Ok(found);
        };
        for bytes in &log_position.records {
            let record = EpochRecord::decode(bytes).map_err(|error| error.to_string())?;
            found.view = apply(&found.view, &record).map_err(|error| error.to_string())?;
            found.hashes.insert(record.number, found.view.tip.hash);
            found.records.push(bytes.clone());
        }
        if found.view.point() == log_position.newest {
            Ok(found)
        } else {
            Err(format!(
                "node {node} is too many epochs ahead of this node: run the recovery on that node"
            ))
        }
    }

    /// The records that lead from the base to the new generation, and the resulting
    /// reconfiguration.
    fn reconfiguration(&self, found: Found) -> Result<(Vec<Bytes>, ForcedReconfiguration), String> {
        let Found {
            mut view,
            mut records,
            ..
        } = found;
        let at_end = self
            .log_position()
            .filter(|(_, log_position, _)| log_position.newest == view.point());
        let accepted = at_end.filter_map(|(_, log_position, _)| {
            Some((log_position.ballot, log_position.accepted.as_ref()?))
        });
        if let Some((_, bytes)) = accepted.max_by_key(|(ballot, _)| *ballot) {
            let record = EpochRecord::decode(bytes).map_err(|error| error.to_string())?;
            records.push(bytes.clone());
            view = apply(&view, &record).map_err(|error| error.to_string())?;
        }
        // A node whose head precedes the local log's first epoch cannot be caught up from here.
        let reached = self
            .log_position()
            .filter(|(_, log_position, _)| log_position.newest.number >= self.first);
        let answer: Vec<_> = reached.map(|(node, ..)| node).collect();
        let voters = voters::after_recovery(&view.members, &view.tip.keepers, &answer);
        if voters.is_empty() {
            let why = "no reachable node is active, and only active nodes can be metadata voters: \
                       bring an active node back";
            return Err(why.into());
        }
        let record = EpochRecord {
            generation: self.generation,
            number: view.epoch.saturating_add(1),
            before: view.tip.hash,
            voters: voters.clone(),
            change: self.id,
            ..EpochRecord::default()
        };
        apply(&view, &record).map_err(|error| error.to_string())?;
        records.push(record.encode());
        let epoch = record.point();
        Ok((
            records,
            ForcedReconfiguration {
                epoch,
                keepers: voters,
            },
        ))
    }

    fn finish(&mut self, outcome: Outcome) -> Vec<Effect> {
        self.stage = Stage::Over;
        let found = self.newest().ok();
        let view = found.as_ref().map_or(&self.base, |found| &found.view);
        let members = self.asked.iter().map(|asked| match &asked.reply {
            MemberReply::LogPosition(log_position, relation) => MemberFound {
                id: asked.node,
                newest: Some(log_position.newest),
                sealed: log_position.sealed,
                forks: found
                    .as_ref()
                    .is_some_and(|f| !is_on(f, log_position, *relation)),
                why: String::new(),
            },
            MemberReply::Nothing | MemberReply::Above(_) | MemberReply::Failed(_) => MemberFound {
                id: asked.node,
                newest: None,
                sealed: 0,
                forks: false,
                why: match &asked.reply {
                    MemberReply::Failed(why) => why.clone(),
                    MemberReply::Above(generation) => {
                        format!("the node is fenced for generation {generation}")
                    }
                    MemberReply::Nothing | MemberReply::LogPosition(..) => {
                        "the recovery did not wait for its reply".into()
                    }
                },
            },
        });
        let report = Report {
            members: members.collect(),
            newest: view.point(),
            voters: view.tip.keepers.clone(),
            outcome,
        };
        vec![Effect::Done(Box::new(report))]
    }
}

/// Whether a node's log head is in the log that was found.
fn is_on(found: &Found, log_position: &LogPosition, relation: Relation) -> bool {
    let EpochId { number, hash, .. } = log_position.newest;
    match relation {
        Relation::Same | Relation::Behind => true,
        Relation::Ahead => log_position.known && found.hashes.get(&number) == Some(&hash),
        Relation::Fork | Relation::Abandoned => false,
    }
}
