//! A model of a range that a released version closed in the future.
//!
//! It starts from every state in which the three replicas can have left that round of purging, and
//! tries every sequence of a few steps on one key. The key must stay writable, with TTLs judged by
//! true time, while true time approaches the mark and after it has passed.

use super::client::{Client, Request};
use super::cluster::bucket_of;
use super::world::{Step, Violation, World};
use super::{Fault, MINUTE_MS, MODES};
use annulet_protocol::bucket::Mode;
use annulet_protocol::hash::KeyHash;
use annulet_protocol::timestamp::Stamp;
use annulet_replica::repair::marks::Marks;

/// How many of `closed`, `merged` and `floor` each replica has raised.
const STATES: [[u8; 3]; 9] = [
    [1, 0, 0],
    [1, 1, 0],
    [1, 1, 1],
    [2, 1, 1],
    [2, 2, 1],
    [2, 2, 2],
    [3, 2, 2],
    [3, 3, 2],
    [3, 3, 3],
];
const AHEAD_MS: u64 = 4 * MINUTE_MS;
/// The TTLs end before the mark, after it, and never.
const WRITES: [Request; 4] = [
    Request::Put(Some(30_000)),
    Request::Put(Some(AHEAD_MS)),
    Request::Put(None),
    Request::Delete,
];
/// A step is a write that all replicas get, or that one of the three misses.
const STEPS: usize = WRITES.len() * 4;

/// Tries all sequences of this many steps, and returns their number.
///
/// # Errors
/// The first violation.
pub fn explore(depth: u32, fault: Option<Fault>) -> Result<usize, Violation> {
    let sequences = STEPS.pow(depth);
    for (mode, state) in MODES.into_iter().flat_map(|m| STATES.map(|s| (m, s))) {
        for sequence in 0..sequences {
            let steps: Vec<_> = (0..depth)
                .map(|at| sequence / STEPS.pow(at) % STEPS)
                .collect();
            let result = World::new(sequence as u64, 3, fault).follow(mode, state, &steps);
            result.map_err(|(oracle, why)| (oracle, format!("{state:?} {steps:?}: {why}")))?;
        }
    }
    Ok(MODES.len() * STATES.len() * sequences)
}

impl World {
    fn follow(&mut self, mode: Mode, state: [u8; 3], steps: &[usize]) -> Step {
        let key = (mode, 0);
        // An older value that expires before the mark is lost once a replica has raised its floor.
        let ttl_ms = (!state.contains(&3)).then_some(MINUTE_MS);
        self.call(0, key, Request::Put(ttl_ms), true)?;
        let mark_ms = self.cluster.true_ms + AHEAD_MS;
        self.close(mode, state, Stamp::at(mark_ms));
        for step in steps {
            self.cluster.wait(20_000);
            self.call(0, key, Request::Get, true)?;
            let down = (step / WRITES.len()).checked_sub(1);
            down.inspect(|node| self.cluster.stop(*node));
            self.clients[1] = Client::connect(&mut self.cluster, 0);
            self.call(1, key, WRITES[step % WRITES.len()], true)?;
            down.inspect(|node| self.cluster.start(*node));
        }
        while self.cluster.true_ms < mark_ms + 2 * MINUTE_MS {
            self.cluster.wait(20_000);
            self.call(0, key, Request::Get, true)?;
        }
        self.call(0, key, Request::Delete, true)?;
        self.cluster.wait(2 * MINUTE_MS);
        if self.cluster.holds(key.1) {
            return Err(("reclaimed", format!("a {mode} tombstone remains")));
        }
        Ok(())
    }

    fn close(&mut self, mode: Mode, state: [u8; 3], mark: Stamp) {
        for (node, raised) in self.cluster.nodes.iter_mut().zip(state) {
            let [closed, merged, floor] = [1, 2, 3].map(|n| Stamp(mark.0 * u64::from(raised >= n)));
            let marks = Marks {
                closed,
                merged,
                floor,
                ..Marks::default()
            };
            node.marks.set(
                bucket_of(mode),
                KeyHash::token_range(0, 1),
                marks,
                &mut Vec::new(),
            );
        }
    }
}
