//! Scripts in which a cache evicts a value.
#![expect(clippy::missing_errors_doc, reason = "see `Step`")]

use super::{Stage, Step};
use crate::sim::size_limit::set_limits;
use crate::sim::workload::Action;
use crate::sim::world::GROUP;
use annulet_protocol::level::Level;
use annulet_replica::workers::Kind;

impl Stage {
    /// Gives these nodes a limit of one byte for half a second.
    fn evict_at(&mut self, servers: &[usize]) -> Step {
        // Every tick of a node restores its limit.
        for _ in 0..50 {
            for &server in servers {
                let background = &mut self.world.servers[server].background;
                background.settings.max_bytes = Some((u64::MAX, 1));
                background.shared.demand.lock().written.insert(GROUP);
                self.world.run_worker(server, Kind::Eviction);
            }
            self.wait(10)?;
        }
        Ok(())
    }
}

/// Two replicas evict a value, while the third still has its predecessor.
pub fn an_evicted_value_has_an_older_copy(stage: &mut Stage) -> Step {
    let [a, b, c] = stage.replicas;
    stage.world.change_view("limits", |view, _| {
        set_limits(view);
        true
    });
    stage.world.install_everywhere();
    let older = stage.value();
    stage.send_to_all(&older);
    stage.put_at_two()?;
    stage.cut(&[c], &[c]);
    stage.evict_at(&[a, b])?;
    stage.cut(&[a], &[c]);
    stage.complete(Level::Quorum, Action::Get)
}
