//! Scripts of moves and their drains.
#![expect(clippy::missing_errors_doc, reason = "see `Step`")]

use super::{Stage, Step};
use crate::sim::workload::Action;
use annulet_protocol::level::Level;
use annulet_protocol::message::Source;

/// A former replica has the only durable copy of a write. The replicas have it too when they are
/// asked, but lose it in a crash before their sync.
pub fn a_drained_write_is_not_synced(stage: &mut Stage) -> Step {
    stage.pause(&stage.replicas.clone());
    stage.begin_move()?;
    let value = stage.value();
    stage.send(&[stage.spare], Source::FirstHand, &value);
    stage.abort_move();
    for server in stage.replicas {
        stage.world.servers[server].syncing = true;
    }
    stage.send_to_all(&value);
    stage.wait(100)?;
    for server in stage.replicas {
        stage.world.servers[server].store.crash_keeping(0);
    }
    for server in stage.replicas {
        stage.restart(server, false)?;
    }
    stage.wait(200)
}

/// Two replicas restart after they were streamed, and then get a write from a client that does not
/// know of the move. One of them is the replica that leaves.
pub fn streamed_replicas_restart(stage: &mut Stage) -> Step {
    let [a, b, c] = stage.replicas;
    let spare = stage.spare;
    for at in &mut stage.world.servers {
        at.replica.hint_bytes_max = 0;
    }
    stage.pause(&[a, b, c, spare]);
    stage.cut(&[a, b, c, spare], &[]);
    stage.begin_move()?;
    stage.cut(&[a, b, c, spare], &[b, c]);
    stage.restart(b, false)?;
    stage.restart(c, false)?;
    stage.cut(&[a, spare], &[b, c]);
    stage.complete(Level::Quorum, super::PUT)?;
    stage.world.change_view("closed", |view, _| {
        view.table.settle(0, true, view.epoch);
        true
    });
    stage.world.install_everywhere();
    stage.cut(&[b, c], &[b, c]);
    stage.complete(Level::Quorum, Action::Get)
}

/// After the streams, a value reaches a majority of the old replicas only, and is read.
pub fn a_value_is_read_from_the_old_replicas(stage: &mut Stage) -> Step {
    let [a, b, c] = stage.replicas;
    for at in &mut stage.world.servers {
        at.replica.hint_bytes_max = 0;
    }
    stage.pause(&[a, b, c, stage.spare]);
    stage.begin_move()?;
    stage.cut(&[a], &[b, c]);
    let value = stage.value();
    stage.send(&[b, c], Source::FirstHand, &value);
    stage.complete(Level::Quorum, Action::Get)?;
    stage.world.change_view("closed", |view, _| {
        view.table.settle(0, true, view.epoch);
        true
    });
    stage.world.install_everywhere();
    stage.cut(&[b, c], &[b, c]);
    stage.complete(Level::Quorum, Action::Get)
}
