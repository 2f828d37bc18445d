//! Measures calls in simulated time, while one of their three replicas is faulty.

use super::{PUT, Stage, Step, TIMEOUT_MS};
pub use crate::sim::network::Lag;
use crate::sim::scenario::Scenario;
use crate::sim::strong::Ask;
use crate::sim::workload::{Action, AppCall};
use crate::sim::world::{Event, GROUP, SIBLINGS, STRONG};
use crate::sim::{Options, Violation};
use annulet_protocol::register::Condition;

/// The calls before the fault, and those during it. Two keys can hold as many siblings.
const WARM_UP: usize = 48;
const CALLS: usize = 150;
/// The time from the start of one call to that of the next.
const GAP_MS: u64 = 5;

/// A kind of call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the names are those of the calls")]
pub enum Workload {
    Get,
    Put,
    StrongGet,
    StrongPut,
    SiblingsPut,
}

/// What the calls during the fault have cost.
#[derive(Debug)]
pub struct Cost {
    /// The duration of each call, shortest first.
    pub latencies_us: Vec<u64>,
    /// The timers that fired, per call.
    pub wakeups: f64,
    /// The messages sent, per call.
    pub messages: f64,
}

/// Runs calls while the replica of this index lags, or without `lag` is unreachable.
///
/// # Errors
/// The first violation.
pub fn measure(
    workload: Workload,
    replica: usize,
    lag: Option<Lag>,
) -> Result<Cost, Box<Violation>> {
    let mut stage = Stage::new(
        Scenario {
            timeout_ms: TIMEOUT_MS,
            timeout_ms_max: TIMEOUT_MS,
            ..Scenario::directed()
        },
        Options::default(),
    );
    stage.wait(200)?;
    // Anti-entropy runs 50 times as often as on a real node. It could copy a promise to a replica
    // ahead of its prepare, which costs the put a retry.
    stage.pause_repairs_until(u64::MAX);
    stage.run_calls(workload, WARM_UP)?;
    let faulty = stage.replicas[replica];
    match lag {
        Some(lag) => stage.world.network.lagging = Some((faulty, lag)),
        None => stage.world.network.refusing = Some(faulty),
    }
    let (wakeups, messages) = stage.work();
    let mut latencies_us = stage.run_calls(workload, CALLS)?;
    latencies_us.sort_unstable();
    stage.wait_until(|stage| stage.world.clients[0].operations.is_empty())?;
    let after = stage.work();
    stage.pause_repairs_until(0);
    stage.world.schedule(0, Event::Quiet);
    stage.world.run()?;
    Ok(Cost {
        latencies_us,
        wakeups: (after.0 - wakeups) as f64 / CALLS as f64,
        messages: (after.1 - messages) as f64 / CALLS as f64,
    })
}

impl Stage {
    fn pause_repairs_until(&mut self, until_us: u64) {
        for server in &mut self.world.servers {
            server.background.repairs_from_us = until_us;
        }
    }

    /// The client's wake-ups and messages so far.
    fn work(&self) -> (usize, usize) {
        let client = &self.world.clients[0];
        let messages = client.calls.values().map(|call| call.messages.len());
        (client.wakeups, messages.sum())
    }

    /// Makes one call at a time, and returns their durations.
    fn run_calls(&mut self, workload: Workload, count: usize) -> Result<Vec<u64>, Box<Violation>> {
        let mut latencies_us = Vec::new();
        for number in 0..count {
            let began_us = self.world.now_us;
            self.run_call(workload, number % 2)?;
            let took_us = self.world.now_us - began_us;
            latencies_us.push(took_us);
            self.wait(GAP_MS.saturating_sub(took_us / 1_000))?;
        }
        Ok(latencies_us)
    }

    fn run_call(&mut self, workload: Workload, key: usize) -> Step {
        let read = Ask::Read {
            head_only: false,
            stale: false,
        };
        let set = Ask::Set {
            bytes: 0,
            ttl_ms: None,
            condition: Condition::Always,
        };
        let (bucket, action) = match workload {
            Workload::Get => (GROUP, Action::Get),
            Workload::Put => (GROUP, PUT),
            Workload::StrongGet => (STRONG[0], Action::Strong(read)),
            Workload::StrongPut => (STRONG[0], Action::Strong(set)),
            Workload::SiblingsPut => (SIBLINGS, PUT),
        };
        // Each put then needs a prepare phase.
        self.world.clients[0].core.proposer.forget_keys();
        let bucket = self.world.operator.view.bucket(bucket).cloned();
        let app_call = AppCall {
            bucket: bucket.expect("the bucket is never deleted"),
            key,
            level: None,
            timeout_ms: TIMEOUT_MS,
            action,
            must_succeed: true,
        };
        self.world.call(0, app_call);
        self.wait_until(|stage| {
            let mut operations = stage.world.clients[0].operations.values();
            operations.all(|running| running.completed)
        })
    }
}
