//! A holder keeps its lock while other clients keep trying to take it and a replica falls silent.

use super::{LOCK_KEY, Request};
use crate::sim::network::Link;
use crate::sim::scenario::{Micros, Rates, Scenario};
use crate::sim::world::{STRONG, World};
use crate::sim::{Options, Violation};

const RIVALS: usize = 3;
/// The time between two attempts of a rival.
const PACE_US: Micros = 40_000;
const TIMEOUT_MS: u64 = 60_000;
/// The number of TTLs for which the lock is held before the silence, and during it.
const TTLS: u64 = 2;

/// The parameters of [`hold_beside_rivals`].
#[derive(Clone, Copy, Debug)]
pub struct Contention {
    /// The lock's TTL.
    pub ttl_ms: u64,
    /// The longest time that a message, a request or a sync takes, in microseconds.
    pub step_us_max: Micros,
    /// Keep the trace of the run.
    pub traced: bool,
}

/// Runs the script. The seed chooses the replica, and all delays.
///
/// # Errors
/// The first violation, such as the loss of the lock.
pub fn hold_beside_rivals(seed: u64, contention: Contention) -> Result<(), Box<Violation>> {
    let step_us_max = contention.step_us_max;
    let scenario = Scenario {
        clients: 1 + RIVALS,
        timeout_ms: TIMEOUT_MS,
        network: Rates {
            delay_us_max: step_us_max,
            ..Rates::default()
        },
        service_us_max: step_us_max,
        sync_us_max: step_us_max,
        repair: None,
        ..Scenario::directed()
    };
    let options = Options {
        traced: contention.traced,
        ..Options::default()
    };
    let mut world = World::of(seed, scenario, options);
    for client in &mut world.clients {
        client.core.hot_keys.is_disabled = false;
    }
    let half_us = TTLS * contention.ttl_ms * 1_000;
    let request = Request {
        client: RIVALS,
        bucket: STRONG[0],
        ttl_ms: contention.ttl_ms,
        wait_ms: TIMEOUT_MS,
        timeout_ms: TIMEOUT_MS,
        hold_us: 2 * half_us,
        must_succeed: true,
    };
    let holder = world.call_lock(request);
    while world.locks.tasks[&holder].lease.until_ms == 0 {
        world.step()?;
    }
    let silence_us = world.now_us + half_us;
    world.compete(request, |world| world.now_us >= silence_us)?;
    let silent = world.healthy_replicas(STRONG[0], LOCK_KEY)[seed as usize % 3];
    world.silence(silent);
    world.compete(request, |world| !world.locks.tasks.contains_key(&holder))
}

impl World {
    /// Has each rival make one attempt after another, until a condition holds.
    fn compete(
        &mut self,
        holder: Request,
        is_over: impl Fn(&Self) -> bool,
    ) -> Result<(), Box<Violation>> {
        let mut due_us = [self.now_us; RIVALS];
        while !is_over(self) {
            for (client, due_us) in due_us.iter_mut().enumerate() {
                let mut tasks = self.locks.tasks.values();
                if *due_us <= self.now_us && tasks.all(|task| task.request.client != client) {
                    *due_us = self.now_us + PACE_US;
                    self.call_lock(Request {
                        client,
                        wait_ms: 0,
                        hold_us: 0,
                        must_succeed: false,
                        ..holder
                    });
                }
            }
            self.step()?;
        }
        Ok(())
    }

    /// The node receives every request, and none of its replies arrives.
    fn silence(&mut self, server: usize) {
        let number = self.next_number();
        for client in 0..self.clients.len() {
            self.network.cut(Link::Reply(client, server), number);
        }
    }
}
