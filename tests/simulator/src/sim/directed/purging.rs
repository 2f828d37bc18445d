//! Scripts in which a write or a replica is late for a proof.
#![expect(clippy::missing_errors_doc, reason = "see `Step`")]

use super::{Stage, Step};
use crate::sim::Violation;
use crate::sim::workload::Action;
use crate::sim::world::Event;
use annulet_protocol::level::Level;
use annulet_protocol::message::{Hint, Source, Touch, Write};
use annulet_protocol::rebalance::CopiedEntry;
use annulet_protocol::timestamp::Stamp;
use annulet_replica::rebalance::ownership::RangeOwnership;
use annulet_replica::rules::{Mutation, Task};
use annulet_replica::storage::{Batch, Change, Family, Store};

const RELIABLE: &str = "a store in memory does not fail";

impl Stage {
    /// Gives every replica a value, and starts a proof that covers the returned tombstone.
    fn hold_back_delete(&mut self) -> Write {
        let value = self.value();
        let tombstone = self.tombstone();
        self.send_to_all(&value);
        self.demand_proof();
        tombstone
    }

    /// Deletes the key at every replica, and waits for its purge.
    fn delete_and_purge(&mut self) -> Step {
        let tombstone = self.tombstone();
        self.send_to_all(&tombstone);
        self.wait_for_purge()
    }

    /// Returns a value that was deleted and purged.
    fn purged_value(&mut self) -> Result<Write, Box<Violation>> {
        let value = self.value();
        self.send_to_all(&value);
        self.delete_and_purge()?;
        Ok(value)
    }

    fn wait_until_closed(&mut self, server: usize) -> Step {
        self.wait_until(|stage| stage.marks(server).closed > Stamp::default())
    }

    /// Leaves a purged value on the spare node, as if purging had not waited for its drain.
    /// Earlier releases did not.
    fn strand_purged_value(&mut self) -> Step {
        self.begin_move()?;
        let value = self.value();
        self.send_to_all(&value);
        self.send(&[self.spare], Source::FirstHand, &value);
        self.cut(&[], &[self.spare]);
        self.abort_move();
        let lost = RangeOwnership::load(&self.world.servers[self.spare].store).expect(RELIABLE);
        self.write_to_spare(vec![Change::Delete(
            Family::Notes,
            lost.lost[0].lost_note(),
        )]);
        self.cut(&[], &[]);
        self.delete_and_purge()?;
        assert!(self.holds(self.spare));
        self.cut(&[], &[self.spare]);
        self.write_to_spare(lost.notes());
        Ok(())
    }

    fn write_to_spare(&self, notes: Batch) {
        let at = &self.world.servers[self.spare];
        at.store.write(notes).expect(RELIABLE);
    }
}

/// One replica misses a delete, and is cut off once the proof has begun.
pub fn a_replica_lags(stage: &mut Stage) -> Step {
    let [a, b, c] = stage.replicas;
    stage.pause(&[c]);
    let tombstone = stage.hold_back_delete();
    stage.send(&[a, b], Source::FirstHand, &tombstone);
    stage.wait_until_closed(a)?;
    stage.wait_until_closed(b)?;
    stage.cut(&[], &[c]);
    stage.wait(1_000)
}

/// A delete reaches the last replica to close, after the others have compared with it.
pub fn a_delete_reaches_an_open_replica(stage: &mut Stage) -> Step {
    let [a, b, c] = stage.replicas;
    stage.pause(&[b]);
    let tombstone = stage.hold_back_delete();
    stage.wait(1_000)?;
    stage.pause(&[a, c]);
    stage.send(&[b], Source::FirstHand, &tombstone);
    stage.wait(1_000)
}

/// A delete from below the floor reaches one replica that has the key.
pub fn a_delete_arrives_below_the_floor(stage: &mut Stage) -> Step {
    let [a, b, c] = stage.replicas;
    let tombstone = stage.hold_back_delete();
    stage.wait(1_000)?;
    stage.pause(&[b, c]);
    stage.send(&[a], Source::FirstHand, &tombstone);
    stage.wait(1_000)
}

/// A reader writes a tombstone back to a replica that has closed it, but has yet to merge the value
/// that it deletes.
pub fn a_tombstone_is_written_back_before_the_merge(stage: &mut Stage) -> Step {
    let [a, b, c] = stage.replicas;
    stage.pause(&[b, c]);
    let value = stage.value();
    let tombstone = stage.tombstone();
    stage.demand_proof();
    stage.wait_until_closed(a)?;
    stage.pause(&[a, b, c]);
    stage.send(&[b], Source::FirstHand, &value);
    stage.send(&[c], Source::FirstHand, &tombstone);
    stage.cut(&[b], &[]);
    stage.complete(Level::Quorum, Action::Get)?;
    stage.cut(&[c], &[c]);
    stage.pause(&[b, c]);
    stage.wait(1_000)?;
    stage.complete(Level::Quorum, Action::Get)
}

/// A purged value arrives at a replica that has just restarted.
pub fn a_purged_value_arrives_after_a_restart(stage: &mut Stage) -> Step {
    let [a, ..] = stage.replicas;
    let value = stage.purged_value()?;
    stage.pause(&[a]);
    stage.restart(a, false)?;
    stage.send(&[a], Source::FirstHand, &value);
    stage.wait(200)
}

/// A touch that read a value before its delete brings the record after the purge.
pub fn a_purged_value_is_renewed(stage: &mut Stage) -> Step {
    let mut value = stage.purged_value()?;
    value.record.head.expiry = Some(stage.renewal(&value));
    stage.send(&[stage.replicas[0]], Source::Repair, &value);
    stage.wait(200)
}

/// A touch reaches the last replica that still has an expired value.
pub fn an_expired_value_is_renewed(stage: &mut Stage) -> Step {
    let [a, b, _] = stage.replicas;
    let value = stage.new_record(0, true, Some(10));
    stage.send_to_all(&value);
    stage.wait_until(|stage| stage.marks(b).merged > Stamp::default())?;
    stage.pause(&[b]);
    stage.wait_until(|stage| !stage.holds(a))?;
    let touch = Touch {
        bucket: value.bucket,
        key: value.key.clone(),
        version: value.record.head.version,
        expiry: stage.renewal(&value),
        forward: false,
    };
    stage.world.apply_background(b, &[Mutation::Touch(touch)]);
    stage.wait(200)
}

/// A hint of a purged value reaches a future replica.
pub fn a_purged_value_reaches_a_future_replica(stage: &mut Stage) -> Step {
    let value = stage.purged_value()?;
    stage.begin_move()?;
    stage.send(&[stage.spare], Source::Handoff, &value);
    stage.world.schedule(200_000, Event::ListsClose);
    stage.wait(200)
}

pub fn a_former_replica_drains_a_purged_value(stage: &mut Stage) -> Step {
    stage.strand_purged_value()?;
    stage.cut(&[], &[]);
    stage.wait_until(|stage| !stage.holds(stage.spare))?;
    stage.wait(200)?;
    let hints = stage.world.servers[stage.spare]
        .store
        .entries(Family::Hints);
    assert_eq!(hints.len(), 1, "the value is quarantined");
    Ok(())
}

/// A former replica regains the range before it has drained a purged value.
pub fn a_former_replica_regains_a_purged_value(stage: &mut Stage) -> Step {
    stage.strand_purged_value()?;
    stage.begin_move()?;
    stage.cut(&[], &[]);
    stage.world.schedule(1_000_000, Event::ListsClose);
    stage.wait(1_000)
}

/// The only copy of a write is a hint, which is delivered long after the grace period.
pub fn a_hint_outlasts_the_grace(stage: &mut Stage) -> Step {
    let Write {
        bucket,
        key,
        source,
        record,
        ..
    } = stage.value();
    let replicas = vec![stage.world.servers[stage.replicas[0]].replica.node];
    stage.world.oracle.promise((bucket, 0), &record.head);
    stage.world.apply_background(
        stage.spare,
        &[Mutation::Hint(Hint {
            bucket,
            key,
            targets: replicas,
            source,
            record,
        })],
    );
    stage.demand_proof();
    stage.cut(&[], &[stage.spare]);
    stage.wait(1_000)?;
    stage.cut(&[], &[]);
    stage.wait(1_000)
}

/// The only copy of a write is on a former replica, which drains long after the grace period.
pub fn a_drain_outlasts_the_grace(stage: &mut Stage) -> Step {
    stage.begin_move()?;
    let value = stage.value();
    stage.send(&[stage.spare], Source::FirstHand, &value);
    stage.cut(&[], &[stage.spare]);
    stage.abort_move();
    stage.demand_proof();
    // The failed drain pauses for longer than a proof takes.
    stage.wait(1_000)?;
    stage.cut(&[], &[]);
    stage.wait(1_000)
}

/// A node has the only copy of a renewal of an old value. It loses the range during a proof, and
/// regains it before it has drained.
pub fn a_range_is_regained_before_its_drain(stage: &mut Stage) -> Step {
    let mut value = stage.new_record(0, true, Some(3_600_000));
    stage.send_to_all(&value);
    stage.demand_proof();
    stage.wait_until(|stage| {
        stage
            .replicas
            .iter()
            .all(|one| stage.marks(*one).closed > Stamp::default())
    })?;
    stage.pause(&stage.replicas.clone());
    stage.begin_move()?;
    value.record.head.expiry = Some(stage.renewal(&value));
    stage.send(&[stage.spare], Source::Repair, &value);
    stage.cut(&[], &[stage.spare]);
    stage.abort_move();
    stage.begin_move()?;
    stage.cut(&[], &[]);
    stage.world.schedule(1_000_000, Event::ListsClose);
    stage.wait(1_000)
}

/// A record that one replica pulls from another arrives after its delete and purge.
pub fn a_transfer_outlasts_a_purge(stage: &mut Stage) -> Step {
    let [a, b, _] = stage.replicas;
    let value = stage.value();
    stage.send_to_all(&value);
    let source = &stage.world.servers[b];
    let (key, entry) = source.store.entries(Family::Records).remove(0);
    let pulled = Task::Repaired {
        lists_epoch: source.view.table.epoch,
        merged: stage.marks(b).merged,
        entry: CopiedEntry {
            key,
            entry,
            value: None,
        },
    };
    stage.delete_and_purge()?;
    stage.world.write_for(a, vec![Mutation::Task(pulled)]);
    stage.wait(300)
}
