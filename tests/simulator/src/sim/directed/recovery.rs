//! Scripts in which a replica loses a record to corruption or to a torn log.
#![expect(clippy::missing_errors_doc, reason = "see `Step`")]

use super::{PUT, Stage, Step};
use crate::sim::scenario::Scenario;
use crate::sim::workload::Action;
use crate::sim::world::{GROUP, key_bytes};
use annulet_protocol::bucket::Bucket;
use annulet_protocol::ids::NodeId;
use annulet_protocol::level::Level;
use annulet_protocol::message::{Answer, Read};
use annulet_protocol::metadata::BucketCommand;
use annulet_protocol::timestamp::Stamp;
use annulet_replica::workers::Kind;

/// Time enough to restore a corrupt record, in milliseconds.
const RESTORE_MS: u64 = 3_500;

impl Stage {
    /// Puts a value that the last replica misses, and that neither a hint nor anti-entropy repairs.
    pub(super) fn put_at_two(&mut self) -> Step {
        for at in &mut self.world.servers {
            at.replica.hint_bytes_max = 0;
        }
        self.pause(&self.replicas.clone());
        self.cut(&[self.replicas[2]], &[]);
        self.complete(Level::Quorum, PUT)
    }

    /// A node's answer to a read of the key.
    fn answer_of(&self, server: usize) -> (NodeId, Answer) {
        let at = &self.world.servers[server];
        let context = at.context(self.world.server_ms(server));
        let read = Read::new(GROUP, key_bytes(0));
        let asked = [(at.view.ordinal(), &read)];
        let answer = at.replica.read(&at.store, context, asked).answers.pop();
        (at.replica.node, answer.expect("one answer for each read"))
    }

    /// A node proposes an epoch.
    fn create_bucket(&mut self, server: usize, name: &str) {
        let command = BucketCommand::Create(Bucket::new(0, name).into());
        let change = self.world.new_change(command);
        self.world.begin_change(server, change);
    }
}

/// One of the two replicas with a value loses it to a torn log, and the other is unreachable.
pub fn a_log_is_torn(stage: &mut Stage) -> Step {
    let [a, b, c] = stage.replicas;
    stage.put_at_two()?;
    stage.cut(&[b], &[b]);
    stage.restart(a, true)?;
    assert!(!stage.holds(a));
    stage.pause(&[c]);
    stage.wait(1_000)?;
    stage.complete(Level::Quorum, Action::Get)
}

/// The same, where the value is lost to corruption.
pub fn a_record_is_corrupt(stage: &mut Stage) -> Step {
    let [a, b, _] = stage.replicas;
    stage.put_at_two()?;
    stage.cut(&[b], &[b]);
    stage.corrupt(a);
    stage.wait(RESTORE_MS)?;
    stage.complete(Level::Quorum, Action::Get)
}

/// A record is corrupted after its replica acknowledged it, and before the write completes.
pub fn a_record_is_corrupted_during_its_write(stage: &mut Stage) -> Step {
    let [a, b, c] = stage.replicas;
    stage.pause(&[a, b, c]);
    stage.cut(&[b, c], &[]);
    stage.call(Level::Quorum, PUT);
    stage.wait(20)?;
    stage.corrupt(a);
    stage.wait(500)?;
    stage.cut(&[c], &[]);
    stage.wait(RESTORE_MS)?;
    stage.cut(&[b], &[]);
    stage.complete(Level::Quorum, Action::Get)
}

/// A live record below the floor is corrupted.
pub fn an_old_record_is_corrupt(stage: &mut Stage) -> Step {
    let [a, b, c] = stage.replicas;
    stage.complete(Level::All, PUT)?;
    stage.wait(10)?;
    stage.demand_proof();
    stage.wait(1_000)?;
    stage.pause(&[a]);
    stage.corrupt(a);
    stage.wait(RESTORE_MS)?;
    stage.cut(&[b, c], &[]);
    stage.complete(Level::One, Action::Get)
}

/// A corrupt tombstone is fetched again. One answer dates from before the tombstone, and the other
/// from after its purge.
pub fn a_tombstone_is_purged_during_its_restore(stage: &mut Stage) -> Step {
    let [a, b, c] = stage.replicas;
    let value = stage.value();
    let tombstone = stage.tombstone();
    stage.send_to_all(&value);
    let early = stage.answer_of(b);
    stage.send_to_all(&tombstone);
    stage.wait_until(|stage| stage.marks(a).merged > Stamp::default())?;
    stage.pause(&[a]);
    stage.wait_until(|stage| !stage.holds(c))?;
    stage.corrupt(a);
    let answers = [early, stage.answer_of(c)];
    let answers_of = |peer| {
        let own = answers.iter().filter(|(node, _)| *node == peer);
        own.map(|(_, answer)| answer.clone()).collect()
    };
    let world = &mut stage.world;
    world.servers[a].background.settings.corruption_wait_ms = 0;
    world.run_worker(a, Kind::Corruption);
    world.answer_requests(a, Kind::Corruption, answers_of);
    stage.wait(200)
}

/// One of the two voters that decided an epoch loses its vote, and the other is unreachable.
pub fn a_vote_is_torn(stage: &mut Stage) -> Step {
    let scenario = Scenario {
        decides_views: true,
        ..Scenario::directed()
    };
    *stage = Stage::new(scenario, stage.world.options);
    let view = std::sync::Arc::clone(&stage.world.operator.view);
    let [a, b, c] = [0, 1, 2].map(|at| stage.world.server_of(view.tip.keepers[at]));
    stage.cut(&[], &[c]);
    stage.create_bucket(b, "first");
    stage.wait_until(|stage| {
        let part = stage.world.servers[b].part.as_ref();
        part.is_some_and(|part| part.log.newest() != view.point())
    })?;
    stage.cut(&[], &[b]);
    stage.restart(a, true)?;
    stage.wait(1_000)?;
    stage.create_bucket(c, "second");
    stage.wait(1_000)
}
