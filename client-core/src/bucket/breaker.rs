//! Checks calls against the circuit breaker: see [`annulet_coordinator::policy::breaker`].
//!
//! An operation is checked before it sends, and never between its phases. A rejected write is
//! therefore certainly not applied.

use super::Bucket;
use super::route::Kind;
use crate::net::host::Host;
use crate::options::ReadOptions;
use crate::statistics::add;
use annulet_coordinator::Result;
use annulet_coordinator::client::OpContext;
use annulet_coordinator::policy::admission::Class;
use annulet_coordinator::policy::breaker::Access;

impl Bucket {
    /// See [`crate::Client::with_circuit_breaker`].
    #[cfg(feature = "tower-sessions")]
    pub(crate) fn with_circuit_breaker(mut self, enabled: bool) -> Self {
        self.client = self.client.with_circuit_breaker(enabled);
        self
    }

    /// Chooses the region of a call that has sent nothing yet, and checks it.
    pub(super) fn admit_call(&self, start: &mut OpContext, access: Access) -> Result<()> {
        if self.fail_over(start) {
            add(&self.client.shared().counters.failovers, 1);
        }
        self.check_breaker(start, access)
    }

    fn fail_over(&self, start: &mut OpContext) -> bool {
        let shared = self.client.shared();
        let breaker = self.client.fails_over().then(|| shared.breaker()).flatten();
        breaker.is_some_and(|breaker| breaker.fail_over(start, shared.clock.mono_ms()))
    }

    fn check_breaker(&self, start: &OpContext, access: Access) -> Result<()> {
        self.client.breaker().map_or(Ok(()), |mut breaker| {
            breaker.check(start, access, self.client.shared().clock.mono_ms())
        })
    }

    /// Whether any of these requests is rejected or fails over. They then cannot run as one batch.
    pub(super) fn diverts_any<K: Kind>(&self, kind: &K, requests: &[K::Request]) -> bool {
        let shared = self.client.shared();
        if !shared
            .breaker()
            .is_some_and(|b| b.has_down(shared.clock.mono_ms()))
        {
            return false;
        }
        let mut keys = requests.iter().map(K::key);
        let first = keys.clone().find_map(|key| {
            let call = self.call(key.clone(), kind.level(), None);
            shared.core().begin(shared.clock.now(), K::SIDE, call).ok()
        });
        first.is_some_and(|mut start| {
            keys.any(|key| {
                start.hash = start.view.hash(start.bucket().number, key);
                self.fail_over(&mut start) || self.check_breaker(&start, K::SIDE.into()).is_err()
            })
        })
    }

    /// Checks a call again after it has queued, and fails it if none of its keys can succeed.
    pub(super) fn recheck_breaker(&self, starts: &[&mut OpContext], class: Class) -> Result<()> {
        let checks = starts.iter().map(|start| match class {
            // A batch of reads has one context, without a key.
            Class::Read if start.key.is_empty() => self.client.check_cluster(),
            // The queue does not know the kind of read, so it assumes the least demanding one.
            Class::Read => self.check_breaker(start, Access::StaleRead),
            Class::Write | Class::Large | Class::Queue => self.check_breaker(start, Access::Write),
        });
        checks.reduce(Result::or).unwrap_or(Ok(()))
    }
}

pub(super) fn read_access(options: &ReadOptions) -> Access {
    if options.stale {
        Access::StaleRead
    } else {
        Access::Read
    }
}
