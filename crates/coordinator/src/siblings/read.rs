//! Get and exists in a `siblings` bucket: merges the records of all replicas that were asked.
//!
//! Contexts and values are built from whole records only. A record without the version vector that
//! came with its dots would claim knowledge that its holder does not have.

use crate::agreement::Agreed;
use crate::batch::read::FromAgreed;
use crate::client::{Core, Now, OpContext};
use crate::read::Reading;
use crate::read::replies::{Replies, ReplyContext};
use annulet_protocol::bucket::Mode;
use annulet_protocol::hash::KeyHash;
use annulet_protocol::ids::NodeId;
use annulet_protocol::level::Level;
use annulet_protocol::message::{Answer, Operation, Source};
use annulet_protocol::session::Known;
use annulet_protocol::siblings::message::{Found, Merge};
use annulet_protocol::siblings::{Sibling, Siblings, merges};
use annulet_ring::placement::replicas::Nodes;
use annulet_ring::quorum::Side;
use bytes::Bytes;

/// One get or exists.
pub type SiblingsRead = Reading<Records>;

/// The result of a successful read in a `siblings` bucket.
#[derive(Clone, Debug, PartialEq)]
pub struct SiblingsDone {
    /// The record, whole if values were asked for.
    pub record: Siblings,
    /// The context for the next write, which covers the whole record.
    pub context: Bytes,
    /// The concurrent values that have not expired; empty if they were not asked for.
    pub values: Vec<Sibling>,
    /// The result of the bucket's merge. `None`: there is no merge, nothing to merge, or a value
    /// that it cannot parse.
    pub merged: Option<Bytes>,
    /// Whether there is a value that has not expired.
    pub live: bool,
}

impl SiblingsDone {
    /// Builds a read's result from a record.
    pub fn of(record: Siblings, ctx: &OpContext, judged_ms: u64, with_values: bool) -> Self {
        let done = Self::without_context(record, ctx.bucket().merge, judged_ms, with_values);
        done.with_context(ctx.bucket().number, &ctx.key)
    }

    /// Builds the result for a scan, which needs no context.
    pub fn without_context(
        record: Siblings,
        merge: Option<merges::Merge>,
        judged_ms: u64,
        with_values: bool,
    ) -> Self {
        let lives = |one: &&Sibling| !one.write.is_expired(judged_ms);
        let live = record.is_live(judged_ms);
        let values: Vec<_> = if with_values {
            record.iter().filter(lives).cloned().collect()
        } else {
            Vec::new()
        };
        let merged = merge.filter(|_| values.len() > 1);
        let merged = merged.and_then(|merge| merge.apply(&values).ok().flatten());
        Self {
            context: Bytes::new(),
            record,
            values,
            merged,
            live,
        }
    }

    fn with_context(self, bucket: u32, key: &[u8]) -> Self {
        let context = self.record.context().seal(bucket, key);
        Self { context, ..self }
    }
}

impl FromAgreed for SiblingsDone {
    fn from_agreed(
        agreed: Agreed,
        core: &mut Core,
        now: Now,
        ctx: &OpContext,
        (_, key): (KeyHash, &Bytes),
    ) -> Self {
        let record = match agreed {
            Agreed::Siblings { record, .. } => record,
            Agreed::Absent | Agreed::Record(..) | Agreed::Register(..) => Siblings::default(),
        };
        let done = Self::without_context(record, ctx.bucket().merge, core.judged_ms(now), true);
        done.with_context(ctx.bucket().number, key)
    }
}

/// The merge of these replies, if none of their replicas needs read repair.
pub(crate) fn agreed(
    core: &Core,
    bucket: u32,
    key: &[u8],
    replies: &[(NodeId, Answer)],
) -> Option<Agreed> {
    let mut answers = replies.iter().map(|(_, answer)| answer);
    let is_whole = |answer: &&Answer| matches!(answer, Answer::Siblings(found) if !found.bare);
    let first = answers.clone().find(is_whole).or(answers.clone().next())?;
    let (mut record, is_bare) = decode(core, bucket, key, first).ok()?;
    let agree = answers.all(|answer| {
        answer == first
            || decode(core, bucket, key, answer).is_ok_and(|(other, _)| {
                let agrees = record.agrees(&other);
                // Replicas that agree may still remember different overwritten operations.
                if agrees && !record.past().eq(other.past()) {
                    record.absorb(&other);
                }
                agrees || fault!(core, HeadsNotCompared)
            })
    });
    agree.then_some(Agreed::Siblings { record, is_bare })
}

/// The verified record in a reply, and whether it is without values. An error describes the reply.
fn decode(
    core: &Core,
    bucket: u32,
    key: &[u8],
    answer: &Answer,
) -> Result<(Siblings, bool), String> {
    match answer {
        Answer::Absent(_) => Ok((Siblings::default(), false)),
        Answer::Siblings(Found { record, bare }) => {
            let record = Siblings::unseal(bucket, key, record);
            let record = record.map_err(|error| format!("a corrupt record: {error}"))?;
            let unsound = |one: &Sibling| !one.write.is_sound(bucket, key);
            if !bare && record.iter().any(unsound) && !fault!(core, ChecksumIgnored) {
                return Err("a corrupt record: a value does not match its checksum".into());
            }
            Ok((record, *bare))
        }
        other => Err(format!(
            "an unexpected response to a read: {}",
            other.name()
        )),
    }
}

/// The record that each replica returned.
#[derive(Debug, Default)]
pub struct Records {
    shown: Vec<NodeRecord>,
    /// The record that the session has seen, without values.
    must_show: Siblings,
}

#[derive(Debug)]
struct NodeRecord {
    node: NodeId,
    record: Siblings,
    /// Its values were left out.
    bare: bool,
}

impl Records {
    /// The merge of all records, with every value received.
    fn merged(&self) -> Siblings {
        let whole = self.shown.iter().filter(|one| !one.bare);
        let bare = self.shown.iter().filter(|one| one.bare);
        // Whole records go first, because a merge keeps the first of two equal siblings.
        let all = whole.chain(bare).map(|one| &one.record);
        let all = all.fold(Siblings::default(), |merged, record| merged.merge(record));
        all.merge(&self.must_show)
    }

    /// Whether any reply has this sibling's value.
    fn has_value(&self, sibling: &Sibling) -> bool {
        let mut whole = self.shown.iter().filter(|one| !one.bare);
        whole.any(|one| one.record.sibling(&sibling.write.op).is_some())
    }
}

impl Replies for Records {
    const MODE: Mode = Mode::Siblings;
    type Done = SiblingsDone;

    fn take(
        &mut self,
        context: ReplyContext<'_>,
        node: NodeId,
        answer: Answer,
    ) -> Result<(), String> {
        let bucket = context.ctx.bucket().number;
        let decoded = decode(context.core, bucket, &context.ctx.key, &answer);
        let (record, bare) = decoded.map_err(|what| format!("node {node} sent {what}"))?;
        if bare && context.fetched {
            return Err(format!("node {node} omitted the requested values"));
        }
        self.forget(node);
        self.shown.push(NodeRecord { node, record, bare });
        Ok(())
    }

    fn must_show(&mut self, floor: &Known) {
        if let Known::Siblings(record) = floor {
            self.must_show = record.clone();
        }
    }

    /// Each sibling that the session has seen must be in a reply, or be known to be overwritten.
    fn meets_floor(&self) -> bool {
        let merged = self.merged();
        let seen = self.must_show.iter().map(|one| one.write.op);
        let mut live = seen.filter(|op| merged.sibling(op).is_some());
        live.all(|op| {
            self.shown
                .iter()
                .any(|one| one.record.sibling(&op).is_some())
        })
    }

    fn forget(&mut self, node: NodeId) {
        self.shown.retain(|one| one.node != node);
    }

    fn has(&self, node: NodeId) -> bool {
        self.shown.iter().any(|one| one.node == node)
    }

    fn nodes(&self) -> Nodes {
        self.shown.iter().map(|one| one.node).collect()
    }

    fn is_absent(&self) -> bool {
        let nothing = Siblings::default();
        self.shown.iter().all(|one| one.record == nothing)
    }

    fn holders(&self) -> Nodes {
        let merged = self.merged();
        let holding = self.shown.iter();
        let holding = holding.filter(|one| one.record.agrees(&merged));
        holding.map(|one| one.node).collect()
    }

    fn sources(&self) -> Nodes {
        let merged = self.merged();
        let lacking = merged.iter().filter(|sibling| !self.has_value(sibling));
        let lacking: Vec<_> = lacking.map(|sibling| sibling.write.op).collect();
        let sends = |one: &&NodeRecord| lacking.iter().any(|op| one.record.sibling(op).is_some());
        self.shown
            .iter()
            .filter(sends)
            .map(|one| one.node)
            .collect()
    }

    fn origins(&self) -> Nodes {
        let holder = self.holders().first().copied();
        let nothing = Siblings::default();
        let is_needed = |one: &&NodeRecord| {
            one.record != nothing && holder.is_none_or(|holder| one.node == holder)
        };
        let needed = self.shown.iter().filter(is_needed);
        needed.map(|one| one.node).collect()
    }

    fn is_whole(&self, _core: &Core) -> bool {
        let merged = self.merged();
        merged.iter().all(|sibling| self.has_value(sibling))
    }

    fn is_gone(&self) -> bool {
        false
    }

    fn is_live(&self, core: &Core, now: Now) -> bool {
        self.merged().is_live(core.judged_ms(now))
    }

    fn repair(&self, ctx: &OpContext) -> Operation {
        let bucket = ctx.bucket().number;
        Operation::Merge(Merge {
            bucket,
            key: ctx.key.clone(),
            source: Source::Repair,
            record: self.merged().seal(bucket, &ctx.key),
            replicas: Vec::new(),
            forward: false,
        })
    }

    fn done(&self, core: &mut Core, now: Now, ctx: &OpContext, with_value: bool) -> SiblingsDone {
        SiblingsDone::of(self.merged(), ctx, core.judged_ms(now), with_value)
    }
}

/// The context for the read that precedes a delete: at `quorum`, or at the delete's own level if
/// that asks more replicas.
///
/// # Errors
/// `InvalidInput` if the write's level needs more replicas than exist.
pub(super) fn before_overwrite(ctx: &OpContext) -> crate::error::Result<OpContext> {
    let replicas = ctx.replicas();
    ctx.quorum(Side::Write, &replicas)?;
    Ok(ctx.at(match ctx.level {
        Level::All | Level::EachQuorum => ctx.level,
        Level::Explicit { read, .. } if usize::from(read) > replicas.count() / 2 => ctx.level,
        Level::Explicit { .. }
        | Level::One
        | Level::Quorum
        | Level::LocalQuorum
        | Level::Available => Level::Quorum,
    }))
}
