//! Fills of one key, interleaved with puts, deletes, expiry, purging and nodes that stop.
//!
//! A computed value is the number of the step that computed it, so it is outdated once a write of a
//! later step is acknowledged.
//!
//! | oracle | rule |
//! |---|---|
//! | `stale-read` | no read returns an outdated value |
//! | `stale-share` | no waiting call gets a value that was outdated when it began |

use super::client::{Client, Key, Request};
use super::cluster::Cluster;
use super::world::Step;
use super::{Fault, MINUTE_MS, Violation};
use annulet_coordinator::lww::fill::{FreshAt, Plan};
use annulet_protocol::bucket::Mode;
use annulet_protocol::time::client::CLOSE_MS;
use bytes::Bytes;
use rand::RngExt;

const KEY: Key = (Mode::Lww, 0);
const STEPS: u64 = 600;
const NODES: usize = 3;
const CLIENTS: usize = 4;

#[derive(Clone, Copy)]
enum Phase {
    Idle,
    /// Until this true time.
    Paused(Plan, u64),
    /// Since this step.
    Computing(Plan, u64),
}

struct World {
    cluster: Cluster,
    clients: [(Client, Phase); CLIENTS],
    /// The steps of the acknowledged puts and deletes.
    writes: Vec<u64>,
    stored: usize,
}

/// Runs one seed, and returns the number of fills that were stored.
///
/// # Errors
/// The first violation.
pub fn run(seed: u64, fault: Option<Fault>) -> Result<usize, Violation> {
    let mut cluster = Cluster::new(seed, NODES, fault);
    let clients = std::array::from_fn(|_| {
        let skew_ms = cluster.rng.random_range(0..=CLOSE_MS as i64);
        (Client::connect(&mut cluster, skew_ms), Phase::Idle)
    });
    let mut world = World {
        cluster,
        clients,
        writes: Vec::new(),
        stored: 0,
    };
    for step in 0..STEPS {
        let cluster = &mut world.cluster;
        let client = cluster.rng.random_range(0..CLIENTS);
        let node = cluster.rng.random_range(0..NODES);
        let pause_ms = cluster.rng.random_range(0..CLOSE_MS);
        match cluster.rng.random_range(0..200) {
            0 => cluster.wait(3 * MINUTE_MS),
            1..5 => cluster.stop(node),
            5..25 => cluster.start(node),
            25..55 => cluster.wait(pause_ms),
            55..75 => world.call(client, Request::Delete, step)?,
            75..80 => world.call(client, Request::Put(Some(1 + pause_ms)), step)?,
            80..110 => world.call(client, Request::Get, step)?,
            _ => world.advance_fill(client, step)?,
        }
    }
    Ok(world.stored)
}

impl World {
    fn call(&mut self, client: usize, request: Request, step: u64) -> Step {
        let client = &mut self.clients[client].0;
        let Ok(values) = client.call(&mut self.cluster, KEY, request, &"put".into()) else {
            return Ok(());
        };
        if request != Request::Get {
            self.writes.push(step);
        }
        let computed = values.first().and_then(|value| value.first_chunk());
        computed.map_or(Ok(()), |bytes| {
            self.check("stale-read", u64::from_be_bytes(*bytes), step)
        })
    }

    fn advance_fill(&mut self, client: usize, step: u64) -> Step {
        let cluster = &mut self.cluster;
        let (client, phase) = &mut self.clients[client];
        match *phase {
            Phase::Idle => {
                if let Some(plan) = client.plan_fill(cluster, KEY) {
                    *phase = Phase::Paused(plan, cluster.true_ms + plan.pause_ms);
                }
            }
            Phase::Paused(plan, until_ms) => {
                if cluster.true_ms >= until_ms || cluster.fault == Some(Fault::FillNotPaused) {
                    *phase = Phase::Computing(plan, step);
                }
            }
            Phase::Computing(plan, computed) => {
                *phase = Phase::Idle;
                let value = Bytes::copy_from_slice(&computed.to_be_bytes());
                let ttl_ms = 1 << cluster.rng.random_range(0..20);
                let done = client.commit_fill(cluster, KEY, plan, value, ttl_ms).ok();
                self.stored += usize::from(done.is_some_and(|done| done.superseded.is_none()));
                let fresh_at = match cluster.fault {
                    Some(Fault::FillSharedBlindly) => FreshAt(step),
                    _ => FreshAt::of_fill(computed, step, done.as_ref()),
                };
                for called in (computed..STEPS).take_while(|called| fresh_at.serves(*called)) {
                    self.check("stale-share", computed, called)?;
                }
            }
        }
        Ok(())
    }

    fn check(&self, oracle: &'static str, computed: u64, called: u64) -> Step {
        let between = computed..called;
        match self.writes.iter().find(|write| between.contains(write)) {
            Some(write) => Err((oracle, format!("a write at step {write} of {between:?}"))),
            None => Ok(()),
        }
    }
}
