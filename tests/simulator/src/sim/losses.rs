//! Crashes after which a node must recover: unclean stops, and torn write-ahead logs.
//!
//! A torn tail is either an unsynced record, which any number of nodes may drop at once, or the
//! last synced record. The protocol tolerates the loss of one copy, so no second node loses a
//! synced record or a disk until the first has recovered. Nor does a node that is the only
//! replica of a key in its region.

use super::members::Command;
use super::operator::Trouble;
use super::server::{Server, State};
use super::world::World;
use annulet_protocol::view::MemberState;
use annulet_replica::metadata::resync;
use annulet_replica::repair::marks::Loss;
use annulet_replica::storage::Store;
use rand::RngExt;

impl Server {
    /// Whether it has crashed, and has not recovered all its ranges and its metadata since.
    pub(crate) fn is_recovering(&self) -> bool {
        let part = self.part.as_ref();
        let has_lost = self.suspects.is_some() || self.marks.loss().is_some();
        self.state != State::Perished && (has_lost || part.is_some_and(|part| part.recovers))
    }
}

impl World {
    /// Whether a node has lost a synced record, and has not recovered yet.
    pub(crate) fn is_any_torn(&self) -> bool {
        let torn = self.operator.torn;
        torn.is_some_and(|server| self.servers[server].is_recovering())
    }

    /// Whether a node has yet to recover its metadata log.
    pub(crate) fn is_any_log_torn(&self) -> bool {
        let is_torn = |at: &Server| {
            let part = at.part.as_ref().filter(|_| at.state != State::Perished);
            part.is_some_and(|part| part.recovers || at.suspects == Some(Loss::Synced))
        };
        self.servers.iter().any(is_torn)
    }

    /// With one of three voters lost, a torn log on another needs a forced reconfiguration.
    fn can_recover_metadata(&self) -> bool {
        !self.scenario.decides_views || !self.has_lost_a_disk()
    }

    /// Whether majorities of `async` buckets survive a crash of this node: no other copy is at
    /// risk, and the node recovers before it counts in a read.
    pub(crate) fn crashes_alone(&self, server: usize) -> bool {
        let risks = [Trouble::Joint, Trouble::Strand, Trouble::Corruption];
        let scenario = &self.scenario;
        let is_stable = !scenario.elastic && !risks.iter().any(|t| scenario.troubles.contains(t));
        let mut others = self.servers.iter().enumerate();
        scenario.repair.is_some()
            && is_stable
            && others.all(|(other, at)| other == server || !at.is_recovering())
    }

    /// Decides the state of the log tail of a node that has just crashed. `may_tear`: all its
    /// unsynced records are lost, so the last record is a synced one.
    pub(crate) fn end_log(&mut self, server: usize, may_tear: bool) {
        let Some(repair) = self.scenario.repair else {
            return;
        };
        let is_torn = self.operator.rng.random_bool(repair.tears) && self.can_recover_metadata();
        let is_tolerated = self.may_lose_a_disk() || self.operator.torn == Some(server);
        let is_tolerated = is_tolerated && !self.has_lost_a_disk() && !self.is_sole_replica(server);
        let at = &mut self.servers[server];
        at.suspects = at.suspects.max(Loss::after(is_torn, true));
        if !is_torn {
            return self.coverage.hit("recovery", "unclean_stop");
        }
        if !may_tear || !is_tolerated || !at.store.tear() {
            return self.coverage.hit("recovery", "unsynced_tail_torn");
        }
        self.coverage.hit("recovery", "synced_tail_torn");
        self.log(|| format!("s{server} loses its last synced write"));
        self.operator.torn = Some(server);
        self.oracle.lost_unsynced(self.crashes_alone(server));
        // Data that less than a majority held may be gone.
        self.oracle.moved();
        self.carried.forgive(Some(server));
        self.decided.forget_votes(server);
        self.shrink_after_tear(server);
    }

    /// After a power failure, every node may find a torn record at the end of its log.
    pub(crate) fn tear_unsynced_tails(&mut self) {
        let tears = self.scenario.repair.is_some_and(|r| r.tears > 0.0);
        if tears && self.can_recover_metadata() && self.operator.rng.random_bool(0.5) {
            self.coverage.hit("recovery", "all_tails_torn");
            let down = self.servers.iter_mut().filter(|at| at.state == State::Down);
            down.for_each(|at| at.suspects = Some(Loss::Synced));
        }
    }

    /// A recovering node waits even for a replica whose disk is lost, and so does the move
    /// that replaces that replica. The operator then accepts the loss.
    pub(crate) fn unblock_recoveries(&mut self) {
        let is_blocked = |at: &Server| at.is_recovering() && at.marks.loss().is_some();
        let members = &mut self.operator.members;
        let lost = members.lost.and_then(|id| self.operator.view.member(id));
        let lost = lost.filter(|member| member.state != MemberState::Lost);
        if let Some(lost) = lost.filter(|_| self.servers.iter().any(is_blocked)) {
            members.wishes.push_back(Command::AcceptLoss(lost.id));
            self.coverage.hit("recovery", "loss_accepted");
        }
    }

    /// A starting node records the ranges that it must recover before it serves requests.
    pub(crate) fn record_losses(&mut self, server: usize) {
        self.check_stored_fingerprints(server);
        if self.scenario.repair.is_none() {
            return self.servers[server].open_ranges(None);
        }
        let started_ms = self.true_ms() + self.oracle.clock_error_ms();
        let at = &mut self.servers[server];
        at.started_ms = started_ms;
        let loss = at.suspects.take();
        if loss == Some(Loss::Synced) && at.part.is_some() {
            let written = at.store.write(vec![resync::mark()]);
            written.expect("a store in memory does not fail");
        }
        at.open_ranges(loss);
    }
}
