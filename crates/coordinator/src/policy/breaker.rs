//! The circuit breaker: a call fails unsent if its level needs nodes that are known to be down.
//!
//! A node is a suspect from a request until its next response of any kind. A suspect is probed,
//! and is down once it has answered neither requests nor probes for most of the client's timeout.
//! The results of calls play no part, so contention and overload cannot open the breaker.
//!
//! The same knowledge lets a call at `local_quorum` fail over to another region.

use crate::client::OpContext;
use crate::error::{Error, ErrorKind, Reason, Result};
use annulet_protocol::bucket::Mode;
use annulet_protocol::ids::NodeId;
use annulet_protocol::level::Level;
use annulet_protocol::view::View;
use annulet_ring::quorum::{Quorum, Side};
use std::collections::BTreeMap;

/// The recipient of a request or a probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Endpoint {
    /// Any seed of a client that has no view yet.
    Seeds,
    /// A member of the view.
    Node(NodeId),
}

/// The kind of a call, which together with its level decides the replicas that it needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// A read.
    Read,
    /// A read that any one replica of a strong bucket may serve.
    StaleRead,
    /// A write.
    Write,
}

impl From<Side> for Access {
    fn from(side: Side) -> Self {
        match side {
            Side::Read => Self::Read,
            Side::Write => Self::Write,
        }
    }
}

/// A health check for the driver to send.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Probe {
    /// Its recipient.
    pub endpoint: Endpoint,
    /// Whether it may use an open connection. Probes alternate, because an open connection may be
    /// dead, and a busy node may refuse a new one.
    pub may_reuse: bool,
}

/// The suspects of one client: at most one for each member of its view.
#[derive(Debug)]
pub struct Breaker {
    down_after_ms: u64,
    suspects: BTreeMap<Endpoint, Suspect>,
    /// How many suspects are down.
    down: usize,
    /// The time of the last tick. `None` while the driver is not ticking.
    ticked_ms: Option<u64>,
    is_open: bool,
    /// When the first request since the last response from any endpoint was sent.
    silent_since_ms: Option<u64>,
}

#[derive(Clone, Copy, Debug)]
struct Suspect {
    since_ms: u64,
    /// When the last probe started, or else `since_ms`.
    probed_ms: u64,
    probes: u64,
    is_down: bool,
}

impl Breaker {
    /// A closed breaker for a client with this timeout.
    pub fn new(timeout_ms: u64) -> Self {
        Self {
            // Less than the timeout, so that the call after the first lost one already fails fast.
            down_after_ms: (timeout_ms * 3 / 4).max(DOWN_AFTER_MS_MIN),
            suspects: BTreeMap::new(),
            down: 0,
            ticked_ms: None,
            is_open: false,
            silent_since_ms: None,
        }
    }

    /// Records a request. Returns whether the driver must start to call [`Breaker::handle_tick`].
    pub fn handle_request(&mut self, endpoint: Endpoint, now_ms: u64) -> bool {
        self.suspects
            .entry(endpoint)
            .or_insert(Suspect::new(now_ms));
        self.silent_since_ms.get_or_insert(now_ms);
        let was_idle = self.ticked_ms.is_none();
        self.ticked_ms.get_or_insert(now_ms);
        was_idle
    }

    /// Records a response to a request or a probe. Returns whether the endpoint was down.
    pub fn handle_response(&mut self, endpoint: Endpoint) -> bool {
        self.silent_since_ms = None;
        let was_down = self.suspects.remove(&endpoint).is_some_and(|s| s.is_down);
        self.down -= usize::from(was_down);
        self.is_open &= !was_down;
        was_down
    }

    /// The pause before the next tick.
    pub fn tick_ms(&self) -> u64 {
        if self.down == self.suspects.len() {
            return TICK_MS_MAX;
        }
        (self.down_after_ms / 16).min(TICK_MS_MAX)
    }

    /// Marks silent suspects as down, and returns up to `most` probes to send. `None` means that no
    /// suspect is left, and the driver stops ticking.
    pub fn handle_tick(&mut self, view: &View, most: usize, now_ms: u64) -> Option<Vec<Probe>> {
        self.suspects.retain(|endpoint, _| match endpoint {
            Endpoint::Seeds => view.members.is_empty(),
            Endpoint::Node(node) => view.member(*node).is_some(),
        });
        let is_outdated = self.is_outdated(now_ms);
        let mut due = Vec::new();
        let mut down = 0;
        for (endpoint, suspect) in &mut self.suspects {
            if is_outdated {
                *suspect = Suspect::new(now_ms);
            }
            suspect.is_down =
                suspect.probes >= PROBES_MIN && now_ms >= suspect.since_ms + self.down_after_ms;
            down += usize::from(suspect.is_down);
            let pause_ms = if suspect.is_down {
                PROBE_MS
            } else {
                PROBE_MS.min(self.down_after_ms / (PROBES_MIN + 1))
            };
            if now_ms >= suspect.probed_ms + pause_ms {
                due.push((*endpoint, suspect));
            }
        }
        due.sort_by_key(|(_, suspect)| suspect.probed_ms);
        let probes = due.into_iter().take(most).map(|(endpoint, suspect)| {
            suspect.probed_ms = now_ms;
            suspect.probes += 1;
            Probe {
                endpoint,
                may_reuse: suspect.probes % 2 == 1,
            }
        });
        let probes = probes.collect();
        self.is_open &= down >= self.down;
        if down > self.down {
            self.suspect_all_if_silent(view, now_ms);
        }
        self.down = down;
        self.ticked_ms = (!self.suspects.is_empty()).then_some(now_ms);
        self.ticked_ms.map(|_| probes)
    }

    /// Whether any endpoint is down. Otherwise every check passes.
    pub fn has_down(&self, now_ms: u64) -> bool {
        self.down > 0 && !self.is_outdated(now_ms)
    }

    /// Whether a call has been rejected, and no endpoint has recovered or left since.
    pub fn is_open(&self) -> bool {
        self.is_open
    }

    /// Checks a call of one key, or a scan of one partition.
    ///
    /// # Errors
    /// `Unavailable` if the nodes that are not down cannot meet its level.
    pub fn check(&mut self, ctx: &OpContext, access: Access, now_ms: u64) -> Result<()> {
        if !self.has_down(now_ms) {
            return Ok(());
        }
        let (level, side) = match (ctx.bucket().mode, access) {
            (Mode::Strong, Access::StaleRead) => (Level::One, Side::Read),
            (Mode::Strong, Access::Read | Access::Write) => (Level::Quorum, Side::Write),
            (Mode::Lww | Mode::Siblings, Access::Write) => (ctx.level, Side::Write),
            (Mode::Lww | Mode::Siblings, Access::Read | Access::StaleRead) => {
                (ctx.level, Side::Read)
            }
        };
        let replicas = ctx.replicas();
        // The operation itself reports an invalid level.
        let quorum = ctx.quorum_at(level, side, &replicas).ok();
        if quorum.is_none_or(|quorum| quorum.is_possible(|node| self.is_down(node))) {
            return Ok(());
        }
        if level == Level::Available {
            let home = ctx.home.unwrap_or(0);
            let mut fallbacks = replicas.fallbacks(&ctx.view, ctx.hash, home, 2 * self.down);
            fallbacks.retain(|node| !self.is_down(*node));
            // The call may time out before it has tried them all, so probes find out instead.
            for node in &fallbacks {
                self.handle_request(Endpoint::Node(*node), now_ms);
            }
            if !fallbacks.is_empty() {
                return Ok(());
            }
        }
        let down = replicas.all().filter(|node| self.is_down(*node)).count();
        let all = replicas.all().count();
        Err(self.reject(&format!(
            "level `{level}` cannot be met with {down} of the key's {all} replicas unreachable"
        )))
    }

    /// If the region of an unsent call at `local_quorum` has no majority left, gives it the first
    /// region by name that has one. Returns whether it did.
    pub fn fail_over(&self, ctx: &mut OpContext, now_ms: u64) -> bool {
        let is_local = ctx.level == Level::LocalQuorum && ctx.bucket().mode != Mode::Strong;
        let Some(home) = ctx.home.filter(|_| is_local && self.has_down(now_ms)) else {
            return false;
        };
        let replicas = ctx.replicas();
        let tables = &ctx.view.table.regions;
        let has_majority = |region: &usize| {
            let quorum = Quorum::of(Level::LocalQuorum, Side::Read, &replicas, Some(*region));
            quorum.is_ok_and(|quorum| quorum.is_possible(|node| self.is_down(node)))
        };
        if has_majority(&home) {
            return false;
        }
        let others = (0..tables.len()).filter(has_majority);
        let other = others.min_by_key(|region| &tables[*region].region);
        other.map(|region| ctx.fail_over_to(region)).is_some()
    }

    /// Checks a call whose replicas are not known.
    ///
    /// # Errors
    /// `Unavailable` if every member is down, or every seed if the view is empty.
    pub fn check_cluster(&mut self, view: &View, now_ms: u64) -> Result<()> {
        if self.has_down(now_ms) && view.members.iter().all(|member| self.is_down(member.id)) {
            return Err(self
                .reject("the cluster cannot be reached")
                .with_reason(Reason::Unreachable));
        }
        Ok(())
    }

    /// If no node responds, all are probed. Otherwise each set of replicas would cost a timeout.
    fn suspect_all_if_silent(&mut self, view: &View, now_ms: u64) {
        if self
            .silent_since_ms
            .is_some_and(|since_ms| now_ms >= since_ms + self.down_after_ms)
        {
            for member in view.members.iter().take(SURVEYED_MAX) {
                self.handle_request(Endpoint::Node(member.id), now_ms);
            }
        }
    }

    fn reject(&mut self, cause: &str) -> Error {
        self.is_open = true;
        let why = format!(
            "{cause}, so the circuit breaker did not send the call: check that the nodes are \
             running and reachable"
        );
        Error::new(ErrorKind::Unavailable, why)
    }

    fn is_down(&self, node: NodeId) -> bool {
        self.suspects
            .get(&Endpoint::Node(node))
            .is_some_and(|s| s.is_down)
    }

    /// Whether the process was frozen since the last tick. Silence proves nothing then.
    fn is_outdated(&self, now_ms: u64) -> bool {
        self.ticked_ms
            .is_some_and(|at_ms| now_ms > at_ms + OUTDATED_MS)
    }
}

impl Suspect {
    fn new(now_ms: u64) -> Self {
        Self {
            since_ms: now_ms,
            probed_ms: now_ms,
            probes: 0,
            is_down: false,
        }
    }
}

/// A shorter silence is no outage, whatever the timeout.
const DOWN_AFTER_MS_MIN: u64 = 100;
/// The probes that a suspect must have left unanswered to be down.
const PROBES_MIN: u64 = 3;
/// The interval between the probes of an endpoint that is down.
const PROBE_MS: u64 = 500;
/// The most nodes that are probed only because others are down.
const SURVEYED_MAX: usize = 128;
const TICK_MS_MAX: u64 = 50;
const OUTDATED_MS: u64 = 2_000;

#[cfg(test)]
mod tests;
