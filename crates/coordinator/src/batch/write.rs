//! Puts and deletes of many keys of a last-write-wins bucket, with few messages to each server.
//!
//! Each key has the [`WriteOperation`] that it would have had alone, and that makes all decisions.
//! The first messages of these operations to one server travel as one *bundle*, and each operation
//! receives its own part of the reply. Later messages, such as retries and hints, travel
//! separately.
//!
//! A queued bundle is sent whole as long as one of its writes still waits for it. For the other
//! writes this equals a message that had already left, which they allow for.

use super::{Batch, Callback, PARTS_MAX, Parts};
use crate::client::{Core, Now};
use crate::error::Result;
use crate::lww::write::{WriteDone, WriteOperation};
use crate::{Attempt, Coordinator, Effect, Effects, Outgoing, Response};
use annulet_protocol::batch::{Records, WriteMany};
use annulet_protocol::ids::NodeId;
use annulet_protocol::message::{Answer, Operation, Source, Write};
use annulet_protocol::view::View;
use foldhash::HashMap;
use std::iter;
use std::sync::Arc;

/// The most writes in a bundle, the same as in a request of separate writes.
const WRITES_MAX: usize = 128;
/// The most bytes of keys and values in a bundle.
const BYTES_MAX: usize = 64 << 10;
/// Longer values gain nothing from a bundle, and would be copied for each replica.
pub const VALUE_BYTES_MAX: usize = 4 << 10;
/// The [`Attempt::part`] of bundles. A write's own messages use the write's index.
const BUNDLE_PART: u16 = (PARTS_MAX - 1) as u16;

/// A batch of puts and deletes that share their messages.
#[derive(Debug)]
pub struct BatchWrite {
    parts: Batch<WriteOperation>,
    /// Indexed by attempt number; `None` once answered.
    bundles: Vec<Option<Bundle>>,
}

#[derive(Debug)]
struct Bundle {
    node: NodeId,
    /// The attempt id of each write, in order.
    attempts: Vec<Attempt>,
}

/// Messages that can form one bundle.
#[derive(Default)]
struct WriteGroup<'a> {
    /// Each with its index in the effects.
    members: Vec<(usize, &'a Outgoing, &'a Write)>,
    bytes: usize,
}

impl BatchWrite {
    /// A batch of fewer than [`PARTS_MAX`] writes. See [`Batch::new`].
    pub fn new(
        writes: impl ExactSizeIterator<Item = Result<Box<WriteOperation>>>,
        callback: Callback<WriteDone>,
    ) -> Self {
        debug_assert!(writes.len() < PARTS_MAX);
        Self {
            parts: Batch::new(writes, callback),
            bundles: Vec::new(),
        }
    }

    /// Combines these messages into one. `None` if there is only one.
    fn bundle(&mut self, WriteGroup { members, .. }: &WriteGroup<'_>) -> Option<Outgoing> {
        let [(_, first, &Write { forward, .. }), _, ..] = members[..] else {
            return None;
        };
        let writes = members.iter().map(|(.., write)| *write);
        let records = Records::new(writes.map(|write| (&write.key[..], &write.record)))?;
        let sends = members.iter().map(|(_, send, _)| *send);
        let bucket = first.bucket;
        let send = Outgoing {
            attempt: bundle_attempt(self.bundles.len()),
            epoch: sends.clone().map(|send| send.epoch).max()?,
            budget_ms: sends.clone().map(|send| send.budget_ms).max()?,
            operation: Operation::WriteMany(WriteMany {
                bucket,
                records,
                forward,
            }),
            ..*first
        };
        self.bundles.push(Some(Bundle {
            node: send.node,
            attempts: sends.map(|send| send.attempt).collect(),
        }));
        Some(send)
    }

    /// This attempt's bundle and its index, if it still awaits a reply.
    fn open(&self, from: (NodeId, Attempt)) -> Option<(usize, &Bundle)> {
        let (node, attempt) = from;
        let number = attempt.number as usize;
        let bundle = self.bundles.get(number)?.as_ref()?;
        (attempt == bundle_attempt(number) && bundle.node == node).then_some((number, bundle))
    }
}

/// The attempt id of a bundle.
fn bundle_attempt(number: usize) -> Attempt {
    Attempt {
        round: 0,
        part: BUNDLE_PART,
        // There are fewer bundles than writes times replicas.
        number: number as u32,
    }
}

/// The effect's write, if it can be bundled.
fn short_write(effect: &Effect<()>) -> Option<(&Outgoing, &Write)> {
    let Effect::Send(send) = effect else {
        return None;
    };
    let Operation::Write(write) = &send.operation else {
        return None;
    };
    let is_plain = write.source == Source::FirstHand && !write.gone;
    (is_plain && write.record.value.len() <= VALUE_BYTES_MAX).then_some((send, write))
}

/// Groups the writes that may share a request. Those that may make the node fetch a newer epoch are
/// grouped separately, so that they do not delay the rest.
fn group_writes<'a>(core: &Core, effects: &'a [Effect<()>]) -> Vec<WriteGroup<'a>> {
    let mut all = Vec::<WriteGroup<'a>>::new();
    let mut newest = HashMap::default();
    for (index, effect) in effects.iter().enumerate() {
        let Some((send, write)) = short_write(effect) else {
            continue;
        };
        let is_ahead = core.peers.is_behind(send.node, send.epoch);
        let kind = (send.node, send.view, send.bucket, is_ahead, write.forward);
        let number = newest.entry(kind).or_insert(all.len());
        let bytes = write.key.len() + write.record.value.len();
        let has_room = |group: &WriteGroup<'_>| {
            group.members.len() < WRITES_MAX && group.bytes + bytes <= BYTES_MAX
        };
        if !all.get(*number).is_some_and(has_room) {
            *number = all.len();
            all.push(WriteGroup::default());
        }
        all[*number].members.push((index, send, write));
        all[*number].bytes += bytes;
    }
    all
}

/// Splits a bundle's response into one per write. The iterator never ends.
fn split_response(
    core: &Core,
    response: Response,
    count: usize,
) -> impl Iterator<Item = Response> + use<> {
    let (mut answers, others) = match response {
        Ok(Answer::WrittenMany(written)) => {
            (written.read(count).unwrap_or_default(), Ok(Answer::Unknown))
        }
        Ok(Answer::Refused(_)) | Err(_) => (Vec::new(), response),
        Ok(_) => (Vec::new(), Ok(Answer::Unknown)),
    };
    if fault!(core, BundleReplyShared)
        && let Some(first) = answers.first().cloned()
    {
        answers.fill(first);
    }
    answers.into_iter().map(Ok).chain(iter::repeat(others))
}

impl Coordinator for BatchWrite {
    type Done = ();

    fn start(&mut self, core: &mut Core, now: Now) -> Effects<()> {
        let mut effects = self.parts.start(core, now);
        let mut bundled = Effects::new();
        let mut is_bundled = vec![false; effects.len()];
        for group in group_writes(core, &effects) {
            let Some(send) = self.bundle(&group) else {
                continue;
            };
            bundled.push(Effect::Send(send));
            for (index, ..) in group.members {
                is_bundled[index] = true;
            }
        }
        let mut is_bundled = is_bundled.into_iter();
        effects.retain(|_| is_bundled.next() == Some(false));
        bundled.append(&mut effects);
        bundled
    }

    fn handle_response(
        &mut self,
        core: &mut Core,
        now: Now,
        from: (NodeId, Attempt),
        epoch: Option<u64>,
        response: Response,
    ) -> Effects<()> {
        let number = self.open(from).map(|(number, _)| number);
        let Some(bundle) = number.and_then(|number| self.bundles[number].take()) else {
            return self.parts.handle_response(core, now, from, epoch, response);
        };
        let mut effects = Effects::new();
        let responses = split_response(core, response, bundle.attempts.len());
        for (attempt, response) in bundle.attempts.into_iter().zip(responses) {
            let from = (from.0, attempt);
            effects.extend(self.parts.handle_response(core, now, from, epoch, response));
        }
        effects
    }

    fn handle_view(&mut self, core: &mut Core, now: Now, view: &Arc<View>) -> Effects<()> {
        self.parts.handle_view(core, now, view)
    }

    fn handle_timer(&mut self, core: &mut Core, now: Now) -> Effects<()> {
        self.parts.handle_timer(core, now)
    }

    fn next_wake_ms(&self) -> Option<u64> {
        self.parts.next_wake_ms()
    }

    fn is_finished(&self) -> bool {
        self.parts.is_finished()
    }

    fn is_idle(&self) -> bool {
        self.parts.is_idle()
    }

    fn awaits(&self, node: NodeId, attempt: Attempt) -> bool {
        let awaits = |attempt: &Attempt| self.parts.awaits(node, *attempt);
        match self.open((node, attempt)) {
            Some((_, bundle)) => bundle.attempts.iter().any(awaits),
            None => awaits(&attempt),
        }
    }

    fn on_closing(&mut self, core: &mut Core, now: Now) -> Effects<()> {
        self.parts.on_closing(core, now)
    }

    fn cancel(&mut self, core: &mut Core) -> Vec<(NodeId, Attempt)> {
        self.parts.cancel(core)
    }
}

impl Parts for BatchWrite {
    fn cancel_part(&mut self, core: &mut Core, number: usize) -> Effects<()> {
        self.parts.cancel_part(core, number)
    }
}

#[cfg(test)]
mod tests;
