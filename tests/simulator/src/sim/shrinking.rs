//! Runs in which the operator shrinks a bucket to one replica whenever it loses its quorum.
//!
//! Barely more than a majority has the latest write, a crash tears it from one log, and another
//! replica then becomes unreachable.

use super::members::Command;
use super::network::Link;
use super::operator::Trouble;
use super::scenario::{Micros, Scenario};
use super::world::{Event, GROUP, SIBLINGS, STRONG, World};
use annulet_protocol::bucket_move::MoveBucket;
use annulet_protocol::level::Level;
use annulet_protocol::metadata::BucketCommand;
use rand::RngExt;
use rand::seq::IndexedRandom;
use rand_chacha::ChaCha8Rng;

const NODES: usize = 3;
/// Long enough for the torn node to restart, and for a partition to switch.
const CUT_US: Micros = 1_500_000;

impl Scenario {
    /// Dedicates a run with bucket moves to that situation.
    pub(super) fn shrink_buckets(&mut self, rng: &mut ChaCha8Rng) {
        self.shrinks_buckets = true;
        self.nodes = NODES;
        self.loses_disks = false;
        self.returns_disks = false;
        self.troubles = vec![Trouble::Resize, Trouble::Isolate, Trouble::Isolate];
        self.tear_logs(rng);
        // Other crashes would keep the move waiting.
        self.troubles.retain(|trouble| *trouble != Trouble::Crash);
        self.repair.iter_mut().for_each(|repair| repair.tears = 0.8);
        self.crash_after_ack = 0.1;
        self.partitions = 1;
        self.keys = 4;
        let buckets = [&[GROUP], &[GROUP], &[SIBLINGS]];
        self.only_buckets = *buckets.choose(rng).expect("not empty");
        self.only_level = Some(Level::Quorum);
        self.strong = *[0.0, 0.0, 0.9].choose(rng).expect("not empty");
        self.scans = 0.0;
        self.operations = 300;
        self.gap_us = 60_000;
        self.trouble_gap_us = 300_000;
        self.timeout_ms_max = 400;
        self.network.lost = 0.05;
        self.network.delay_us_max = 2_000;
        self.network.spike = 0.0;
        self.network.spares_peers = true;
    }
}

impl World {
    /// Whether a node may crash right after an acknowledgement. In these runs only the one that
    /// will be the sole replica does.
    pub(crate) fn may_crash_after_ack(&self, server: usize) -> bool {
        let mut list = self.operator.view.table.regions[0].list(0);
        !self.scenario.shrinks_buckets || list.next() == Some(server)
    }

    /// After a node has lost a synced write: cuts another off, and shrinks the bucket.
    pub(crate) fn shrink_after_tear(&mut self, torn: usize) {
        if !self.scenario.shrinks_buckets {
            return;
        }
        let other = (torn + self.operator.rng.random_range(1..NODES)) % NODES;
        let number = self.next_number();
        for peer in 0..NODES {
            if peer != other {
                self.network.cut(Link::Peer(peer, other), number);
                self.network.cut(Link::Peer(other, peer), number);
            }
        }
        for client in 0..self.clients.len() {
            self.network.cut(Link::Request(client, other), number);
        }
        let trouble = Trouble::Partition;
        self.schedule(CUT_US, Event::TroubleEnds { trouble, number });
        self.move_to_replicas(1);
    }

    /// Takes the bucket back to three replicas, or shrinks it without a reason.
    pub(crate) fn resize_bucket(&mut self) {
        let view = &self.operator.view;
        match view.bucket_move() {
            Some(moving) if moving.target.replicas == 1 && moving.has_switched(0) => {
                self.cancel_move();
            }
            Some(_) => {}
            None => {
                let shrinks = self.operator.rng.random_bool(0.2);
                self.move_to_replicas(if shrinks { 1 } else { 3 });
            }
        }
    }

    /// Asks to move the bucket that the workload uses most.
    fn move_to_replicas(&mut self, replicas: u8) {
        let number = if self.scenario.strong > 0.0 {
            STRONG[0]
        } else {
            self.scenario.only_buckets[0]
        };
        let bucket = self
            .operator
            .view
            .bucket(number)
            .expect("it is never deleted");
        let command = BucketCommand::Move(MoveBucket {
            name: bucket.name.clone(),
            number,
            replicas: Some(replicas),
            regions: Vec::new(),
        });
        let wishes = &mut self.operator.members.wishes;
        wishes.push_back(Command::Bucket(command));
    }
}
