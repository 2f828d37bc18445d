//! Decides whether a node without data joins a cluster, founds one, or waits.
//!
//! An empty disk cannot tell a first start from a lost disk, or from a volume that is not mounted.
//! So a cluster is founded only with an operator's permission, and on proof that none of the
//! `peers` has a view:
//!
//! - One of the peers must report, in both rounds, an open request of `annulet cluster found`.
//! - Only the node with the lowest address founds. Its first view contains all peers, under the ids
//!   of their data directories. The others fetch that view, as a joining node does.
//! - It needs two consecutive rounds in which every peer reports the same empty directory. A
//!   directory that has a view never loses it, and a node does not report itself empty while it
//!   fetches one. So between the two rounds there was an instant at which no peer had a view. One
//!   round is not enough: a view can pass to a peer that has already answered, from one that loses
//!   its disk before it is asked.
//! - Nothing is stored before the view itself, so a crash leaves a node either empty or a member.

#[cfg(test)]
mod tests;

use crate::cluster_file::MemberEntry;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// What a node that does not serve yet reports about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "standing", rename_all = "snake_case")]
pub(crate) enum StartupReport {
    /// It has no view and is not fetching one.
    Empty(Candidate),
    /// It may have a view.
    #[default]
    #[serde(other)]
    Starting,
}

/// A node without data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Candidate {
    pub(crate) member: MemberEntry,
    pub(crate) peers: BTreeSet<String>,
    pub(crate) value_bytes_max: Option<u32>,
    pub(crate) feature_level: u32,
    /// Whether a member of a cluster has recently sent a heartbeat to its address.
    #[serde(rename = "is_sought")]
    pub(crate) is_known_to_a_cluster: bool,
    /// Whether it holds a request of `annulet cluster found`.
    pub(crate) is_permitted: bool,
}

/// The result of asking one address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Answer {
    Report(StartupReport),
    /// A node serves there, so it has a view.
    Running,
    Unreachable(String),
}

/// The next step of a node without data.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    /// Fetch the view from one of these addresses.
    Join(Vec<String>),
    /// Ask again at once.
    Confirm,
    /// Create the first view, at this feature level.
    Found {
        members: Vec<MemberEntry>,
        level: u32,
    },
    /// Ask again later, for this reason.
    Wait(String),
}

/// The state of a node without data between rounds.
#[derive(Debug)]
pub(crate) struct Founding {
    own: Candidate,
    /// The founders, if the previous round found all peers empty.
    seen: Option<Vec<Candidate>>,
}

impl Founding {
    pub(crate) fn new(own: Candidate) -> Self {
        Self { own, seen: None }
    }

    /// The addresses to ask in each round: those of the peers, and this node's own.
    pub(crate) fn addresses(&self) -> BTreeSet<String> {
        let own = self.own.member.address.clone();
        self.own.peers.iter().cloned().chain([own]).collect()
    }

    /// Takes the answers of a round that started after the previous round had finished.
    pub(crate) fn handle_answers(&mut self, answers: BTreeMap<String, Answer>) -> Decision {
        let seen = self.seen.take();
        if let Err(why) = self.check_own_address(&answers) {
            return Decision::Wait(why);
        }
        let running = answers
            .iter()
            .filter(|(_, answer)| **answer == Answer::Running);
        let running: Vec<_> = running.map(|(address, _)| address.clone()).collect();
        if !running.is_empty() {
            return Decision::Join(running);
        }
        let founders = match self.founders(&answers) {
            Ok(founders) => founders,
            Err(why) => return Decision::Wait(why),
        };
        if seen.as_ref() != Some(&founders) {
            self.seen = Some(founders);
            return Decision::Confirm;
        }
        let levels = founders.iter().map(|founder| founder.feature_level);
        Decision::Found {
            level: levels.fold(self.own.feature_level, u32::min),
            members: founders.into_iter().map(|founder| founder.member).collect(),
        }
    }

    /// A joining node replaces the member at its address, so that address must lead to it.
    fn check_own_address(&self, answers: &BTreeMap<String, Answer>) -> Result<(), String> {
        let MemberEntry { id, address, .. } = &self.own.member;
        match answers.get(address) {
            Some(Answer::Report(StartupReport::Empty(found))) if found.member.id == *id => Ok(()),
            Some(Answer::Unreachable(why)) => Err(format!(
                "it cannot reach its own address `{address}` ({why}); check `advertise`, `listen` \
                 and name resolution"
            )),
            Some(Answer::Report(_) | Answer::Running) | None => Err(format!(
                "another node answers at its address `{address}`; give each node its own \
                 `advertise`"
            )),
        }
    }

    /// All peers, if they are empty and may found a cluster, and this node is the one to do it.
    fn founders(&self, answers: &BTreeMap<String, Answer>) -> Result<Vec<Candidate>, String> {
        let mut founders = Vec::new();
        let mut obstacles = Vec::new();
        for address in &self.own.peers {
            match self.founder(address, answers.get(address)) {
                Ok(founder) => founders.push(founder.clone()),
                Err(why) => obstacles.push(format!("`{address}` {why}")),
            }
        }
        if !obstacles.is_empty() {
            return Err(format!(
                "no peer is serving, and a new cluster needs all `peers` up and without data: {}",
                obstacles.join("; ")
            ));
        }
        if !founders.iter().any(|founder| founder.is_permitted) {
            return Err(UNPERMITTED.into());
        }
        match self.own.peers.first() {
            Some(first) if *first != self.own.member.address => {
                Err(format!("`{first}` is about to found the cluster"))
            }
            _ => Ok(founders),
        }
    }

    fn founder<'a>(
        &self,
        address: &str,
        answer: Option<&'a Answer>,
    ) -> Result<&'a Candidate, String> {
        let peer = match answer {
            Some(Answer::Report(StartupReport::Empty(peer))) => peer,
            Some(Answer::Unreachable(why)) => return Err(format!("is unreachable ({why})")),
            Some(Answer::Report(StartupReport::Starting) | Answer::Running) | None => {
                return Err("is starting".into());
            }
        };
        if peer.is_known_to_a_cluster {
            return Err("receives heartbeats from a node of an existing cluster".into());
        }
        if peer.member.address != address {
            return Err(format!("advertises `{}` instead", peer.member.address));
        }
        if peer.peers != self.own.peers {
            return Err("has a different `peers` list".into());
        }
        if peer.value_bytes_max != self.own.value_bytes_max {
            return Err("has a different `value_bytes_max`".into());
        }
        Ok(peer)
    }
}

const UNPERMITTED: &str =
    "all `peers` are up and without data, but none of them is asked to found a cluster";
