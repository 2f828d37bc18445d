//! Decides which results of reads a watch yields, so that it never repeats a state or goes back.

use crate::error::{Error, ErrorKind};
use crate::read::ReadDone;
use crate::siblings::read::SiblingsDone;
use crate::strong::StrongDone;
use annulet_protocol::ballot::Ballot;
use annulet_protocol::ids::OpId;
use annulet_protocol::record::{Head, Version};
use annulet_protocol::siblings::Siblings;
use std::cmp::Ordering;

/// The state of a key as one read found it, without its values.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct State {
    /// `None` for an absent key that cannot be ordered, for example after a purge.
    position: Option<Position>,
    /// The unexpired values, each with its expiry.
    values: Vec<(ValueId, Option<u64>)>,
}

/// What a watch tells its consumer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Yield {
    /// The result of the read.
    State,
    /// The current state is unknown. The watch continues.
    Unavailable(Error),
    /// The watch has ended.
    End(Error),
}

/// What one watch has yielded.
#[derive(Debug, Default)]
pub(super) struct Progress {
    /// The bucket's number, and the last state with the newest position seen.
    last: Option<(u32, State)>,
    /// The kind of error that it has reported since that state.
    outage: Option<ErrorKind>,
}

#[derive(Clone, Debug, PartialEq)]
enum Position {
    Lww(Head),
    Strong(Ballot),
    Siblings(Siblings),
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum ValueId {
    Lww(Version),
    Strong(Ballot),
    Sibling(OpId),
}

impl State {
    /// The state in an `lww` bucket.
    pub fn of_lww(done: &ReadDone) -> Self {
        let value = done.head.filter(|_| done.live).map(|head| {
            let at_ms = head.expiry.map(|expiry| expiry.at_ms);
            (ValueId::Lww(head.version), at_ms.filter(|ms| *ms != 0))
        });
        Self {
            position: done.head.map(Position::Lww),
            values: value.into_iter().collect(),
        }
    }

    /// The state in a `strong` bucket.
    pub fn of_strong(done: &StrongDone) -> Self {
        // A purge changes the version of a tombstone, so only values have a position.
        let head = done.head.filter(|_| done.live);
        let value = head.map(|head| (ValueId::Strong(head.version), head.expires_at_ms));
        Self {
            position: head.map(|head| Position::Strong(head.version)),
            values: value.into_iter().collect(),
        }
    }

    /// The state in a `siblings` bucket, from a result that lists its values.
    pub fn of_siblings(done: &SiblingsDone) -> Self {
        let writes = done.values.iter().map(|one| &one.write);
        Self {
            position: done.live.then(|| Position::Siblings(done.record.bare())),
            values: writes
                .map(|w| (ValueId::Sibling(w.op), w.expires_at_ms))
                .collect(),
        }
    }

    /// When the first of its values expires.
    pub(super) fn expires_at_ms(&self) -> Option<u64> {
        self.values.iter().filter_map(|(_, at_ms)| *at_ms).min()
    }

    fn is_before(&self, last: &Self) -> bool {
        let order = match (&self.position, &last.position) {
            (Some(Position::Lww(new)), Some(Position::Lww(old))) => new.freshness(old),
            (Some(Position::Strong(new)), Some(Position::Strong(old))) => new.cmp(old),
            (Some(Position::Siblings(new)), Some(Position::Siblings(old))) => order_of(new, old),
            _ => return false,
        };
        // At one position, values can expire but cannot return.
        order
            .then(last.values.len().cmp(&self.values.len()))
            .is_lt()
    }
}

impl Progress {
    pub(super) fn handle_state(&mut self, state: &State, bucket: u32, name: &str) -> Option<Yield> {
        let Some((last_bucket, last)) = &mut self.last else {
            self.last = Some((bucket, state.clone()));
            self.outage = None;
            return Some(Yield::State);
        };
        if *last_bucket != bucket {
            let why = format!("bucket `{name}` was deleted");
            return Some(Yield::End(Error::new(ErrorKind::InvalidInput, why)));
        }
        let has_changed = state.values != last.values;
        if !state.is_before(last) {
            last.position = state.position.clone().or(last.position.take());
            last.values.clone_from(&state.values);
        } else if has_changed {
            let why = "the replicas hold an older state of the key than this watch has yielded: \
                       write the key again, or start a new watch";
            return self.handle_outage(&Error::new(ErrorKind::Unavailable, why));
        }
        (self.outage.take().is_some() || has_changed).then_some(Yield::State)
    }

    pub(super) fn handle_outage(&mut self, error: &Error) -> Option<Yield> {
        // A refused certificate needs an operator, so an earlier error must not hide it.
        let is_refused = error.kind() == ErrorKind::Unauthorized;
        if self
            .outage
            .is_some_and(|kind| kind == error.kind() || !is_refused)
        {
            return None;
        }
        self.outage = Some(error.kind());
        Some(Yield::Unavailable(error.clone()))
    }

    /// Whether the watch's last event was a state.
    pub(super) fn is_current(&self) -> bool {
        self.last.is_some() && self.outage.is_none()
    }
}

/// A record that adds anything to the old one counts as later.
fn order_of(new: &Siblings, old: &Siblings) -> Ordering {
    if new
        .iter()
        .map(|one| one.write.op)
        .eq(old.iter().map(|one| one.write.op))
    {
        Ordering::Equal
    } else if old.merge(new).agrees(old) {
        Ordering::Less
    } else {
        Ordering::Greater
    }
}
