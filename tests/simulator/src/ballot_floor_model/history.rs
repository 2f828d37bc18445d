//! Decides whether the calls so far are linearizable, by trying every order.

use super::{CALLS_MAX, Request};
use annulet_protocol::ballot::Ballot;

/// The result of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Outcome {
    /// A write may or may not take effect, also later.
    Unknown,
    /// The write, or the resolved one, took effect.
    Applied,
    /// The write's condition did not hold.
    Failed,
    /// The write, or the resolved one, never takes effect.
    NotApplied,
    /// The resolved write does not take effect from now on.
    Forgotten,
    /// A read found the value of this call, or none.
    Found(Option<u8>),
}

/// The recorded history of one call.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Event {
    /// A bit for each call that had returned when this one began. `None`: it has not begun.
    pub(super) after: Option<u8>,
    /// `None`: it is still running, or its outcome is unknown.
    pub(super) outcome: Option<Outcome>,
    /// The ballot under which some client saw it applied.
    pub(super) version: Option<Ballot>,
}

pub(super) type History = [Event; CALLS_MAX];

/// A sequential register, after some of the calls. Sets of calls are bit masks.
#[derive(Clone, Copy, Default)]
struct Register {
    /// The call that wrote the value, and whether the value has an expiry.
    value: Option<(u8, bool)>,
    is_past_expiry: bool,
    version: Option<Ballot>,
    placed: u8,
    applied: u8,
    barred: u8,
}

pub(super) fn is_linearizable(requests: &[Request], history: &History) -> bool {
    Register::default().can_complete(requests, history)
}

impl Register {
    fn can_complete(self, requests: &[Request], history: &History) -> bool {
        let left = || (0..requests.len()).filter(|call| self.placed >> call & 1 == 0);
        let is_optional =
            |call: usize| history[call].outcome.is_none() && history[call].version.is_none();
        let is_ready = |call: &usize| history[*call].after.is_some_and(|a| a & !self.placed == 0);
        left().all(is_optional)
            || left()
                .filter(is_ready)
                .filter_map(|call| self.then(call as u8, requests[call], history[call]))
                .any(|next| next.can_complete(requests, history))
    }

    /// `None`: the call cannot have had its result here.
    fn then(mut self, call: u8, request: Request, event: Event) -> Option<Self> {
        self.placed |= 1 << call;
        let live = self.value;
        let live = live.filter(|(_, expires)| !(*expires && self.is_past_expiry));
        let live = live.map(|(writer, _)| writer);
        let written = match request {
            Request::Put => Some(Some((call, false))),
            Request::Lease => Some(Some((call, true))),
            Request::Delete => Some(None),
            Request::Create => live.is_none().then_some(Some((call, false))),
            Request::Renew => live.map(|writer| Some((writer, false))),
            Request::Read => return (event.outcome? == Outcome::Found(live)).then_some(self),
            Request::Resolve(write) => {
                self.barred |= 1 << write;
                let is_applied = self.applied >> write & 1 == 1;
                let outcome = event.outcome?;
                let is_right = is_applied == (outcome == Outcome::Applied);
                return (is_right || outcome == Outcome::Forgotten).then_some(self);
            }
            Request::Expire => {
                self.is_past_expiry = true;
                return Some(self);
            }
        };
        match (event.outcome, written) {
            (Some(Outcome::NotApplied), _) | (Some(Outcome::Failed), None) => {
                event.version.is_none().then_some(self)
            }
            (Some(Outcome::Applied) | None, Some(value)) => {
                let rises = event.version.is_none() || event.version > self.version;
                (self.value, self.version) = (value, self.version.max(event.version));
                self.applied |= 1 << call;
                (rises && self.barred >> call & 1 == 0).then_some(self)
            }
            _ => None,
        }
    }
}
