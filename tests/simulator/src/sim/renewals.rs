//! Touches in `siblings` buckets: a quorum read, a put for each live value, and a closing write.
//!
//! The contexts and the closing write are those of the real [`Renewal`]. Each copy gets a value of
//! its own, because the oracle tells puts apart by their values.

use super::client::Machine;
use super::scenario::Micros;
use super::workload::{Action, AppCall, value_of};
use super::world::{Event, World};
use annulet_coordinator::Error;
use annulet_coordinator::client::OpContext;
use annulet_coordinator::siblings::put::SiblingsPut;
use annulet_coordinator::siblings::read::SiblingsDone;
use annulet_coordinator::siblings::touch::Renewal;
use annulet_protocol::level::Level;
use annulet_protocol::siblings::{Siblings, Write};
use rand::Rng;
use std::collections::BTreeSet;

/// The most touches of a run. Each of their puts can be followed by a read, and that by another
/// touch, so a key with many siblings would multiply them without end.
const RENEWALS_MAX: usize = 100;

/// A touch in progress.
#[derive(Debug)]
pub(crate) struct Renewing {
    renewal: Renewal,
    /// The puts that its read has seen.
    seen: BTreeSet<u64>,
    /// It has several puts, and so a closing write.
    closes: bool,
    ends_ms: u64,
    /// The read and all writes share one deadline, as in the real client.
    deadline_us: Micros,
}

impl World {
    /// Some quorum reads are the first step of a touch.
    pub(crate) fn begin_renewal(
        &mut self,
        client: usize,
        op: u64,
        app_call: &AppCall,
        read: SiblingsDone,
        seen: BTreeSet<u64>,
    ) {
        let (_, level) = self.floor_of(client, op);
        let is_due = self.scenario.repair.is_some() && level == Level::Quorum && !self.quiet;
        let is_due = is_due && self.renewals.len() < RENEWALS_MAX;
        if !is_due || read.values.is_empty() || !self.rng.random_bool(0.3) {
            return;
        }
        let renewal = Renewal::new(read);
        let renewing = Renewing {
            closes: renewal.puts.len() > 1,
            ends_ms: self.true_ms() + self.rng.random_range(1..1_500),
            deadline_us: self.clients[client].operations[&op].deadline_us,
            renewal,
            seen,
        };
        self.renewals.insert(op, renewing);
        self.renew_next(client, app_call, op);
    }

    fn renew_next(&mut self, client: usize, app_call: &AppCall, touch: u64) {
        let deadline_us = self.renewals[&touch].deadline_us;
        let timeout_ms = deadline_us.saturating_sub(self.now_us) / 1_000;
        if timeout_ms == 0 {
            return;
        }
        let app_call = Box::new(AppCall {
            action: Action::Renew { touch },
            timeout_ms,
            ..app_call.clone()
        });
        self.schedule(0, Event::Follow { client, app_call });
    }

    /// The next write of a touch.
    pub(crate) fn make_renewal(
        &mut self,
        touch: u64,
        start: OpContext,
        op: u64,
    ) -> Result<Machine, Error> {
        let renewing = self.renewals.get_mut(&touch).expect("the touch has begun");
        let causal = &mut self.oracle.causal;
        let seen = renewing.seen.clone();
        if renewing.renewal.puts.is_empty() {
            causal.writes(op, seen);
            self.coverage.hit("call", "siblings_touch_closed");
            return renewing.renewal.closing(start).map(Machine::DeleteUnder);
        }
        let (_, context) = renewing.renewal.puts.remove(0);
        let bucket = start.bucket().number;
        let ends_ms = Some(renewing.ends_ms);
        let write = Write::seal(bucket, &start.key, start.op, value_of(op, 0), ends_ms);
        if renewing.closes {
            // The originals may go from now on, and must be gone after the closing write.
            causal.writes(touch, seen);
            causal.put(op, &write, BTreeSet::new());
        } else {
            causal.put(op, &write, seen);
        }
        self.coverage.hit("call", "siblings_touch");
        let context = context.seal(bucket, &start.key);
        SiblingsPut::put(start, write, context).map(Machine::PutSiblings)
    }

    /// Continues the touch that a successful put belongs to, if there is one.
    pub(crate) fn continue_renewal(
        &mut self,
        client: usize,
        app_call: &AppCall,
        record: &Siblings,
    ) {
        let Action::Renew { touch } = app_call.action else {
            return;
        };
        if let Some(renewing) = self.renewals.get_mut(&touch).filter(|r| r.closes) {
            renewing.renewal.handle_put(record);
            self.renew_next(client, app_call, touch);
        }
    }
}
