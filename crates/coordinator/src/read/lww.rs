//! Compares the replies to a read in a last-write-wins bucket. The newest record header wins.

use super::ReadDone;
use super::replies::{Replies, ReplyContext};
use crate::client::{Core, Now, OpContext};
use annulet_protocol::bucket::Mode;
use annulet_protocol::ids::NodeId;
use annulet_protocol::message::{Answer, FoundLength, Operation, Source, Write};
use annulet_protocol::record::{Head, Kind, Record, Version};
use annulet_protocol::session::Known;
use annulet_protocol::timestamp::Stamp;
use annulet_ring::placement::replicas::Nodes;
use bytes::Bytes;
use std::cmp::Ordering;

/// The record header that each replica returned, and the newest whole record received.
#[derive(Debug, Default)]
pub struct LwwReplies {
    /// The header from each replica; `None`: it has no record.
    heads: Vec<(NodeId, Option<Head>)>,
    /// The newest whole record received.
    record: Option<Record>,
    /// The newest header whose replica has dropped the expired value.
    gone: Option<Box<Head>>,
    /// The version that the session has seen.
    must_show: Option<Box<Version>>,
    /// The highest purge floor reported.
    floor: Stamp,
    /// A version that a replica still had when it was asked after that floor was known.
    confirmed: Option<Box<Version>>,
    /// The lengths of the values that replicas have reported.
    lengths: Vec<FoundLength>,
}

impl LwwReplies {
    fn observe_record(&mut self, record: Record) {
        let newer = self
            .record
            .as_ref()
            .is_none_or(|newest| record.head.freshness(&newest.head) == Ordering::Greater);
        if newer {
            self.record = Some(record);
        }
    }

    /// Records that a replica has dropped this header's expired value.
    fn record_gone(&mut self, head: Head) {
        let gone = self.gone.as_ref();
        if gone.is_none_or(|gone| head.freshness(gone) == Ordering::Greater) {
            self.gone = Some(Box::new(head));
        }
    }

    /// The newest header returned.
    fn newest(&self) -> Option<Head> {
        let heads = self.heads.iter().filter_map(|(_, head)| *head);
        heads.max_by(Head::freshness)
    }

    /// Whether the newest value may have been deleted and purged after its replica answered:
    /// another replica has nothing, and its floor covers the version. The value is then read again.
    fn is_doubtful(&self) -> bool {
        self.floor.0 > 0
            && self.newest().is_some_and(|head| {
                head.kind == Kind::Value
                    && head.version.stamp <= self.floor
                    && self.confirmed.as_deref() != Some(&head.version)
            })
    }

    /// Whether the session has seen a newer version than `head`, and that one may have been purged.
    fn predates_purged(&self, head: &Head) -> bool {
        let seen = self.must_show.as_deref();
        seen.is_some_and(|seen| head.version < *seen && seen.stamp <= self.floor)
    }

    /// The record of the newest header, if a replica sent it.
    fn record(&self) -> Option<&Record> {
        let newest = self.newest();
        let record = self.record.as_ref();
        record.filter(|record| same(Some(&record.head), newest.as_ref()))
    }
}

impl Replies for LwwReplies {
    const MODE: Mode = Mode::Lww;
    type Done = ReadDone;

    fn take(
        &mut self,
        context: ReplyContext<'_>,
        node: NodeId,
        answer: Answer,
    ) -> Result<(), String> {
        let ReplyContext { core, now, ctx, .. } = context;
        let bucket = ctx.bucket().number;
        let key = &ctx.key;
        let head = match answer {
            Answer::FoundLength(found) => {
                self.lengths.push(*found);
                return self.take(context, node, Answer::FoundHead(found.head));
            }
            Answer::Found(record) => {
                let sound = record.verify(bucket, key);
                if let (Err(corruption), true) = (sound, !fault!(core, ChecksumIgnored)) {
                    return Err(format!("node {node} sent a corrupt record: {corruption}"));
                }
                let head = record.head;
                self.observe_record(record);
                Some(head)
            }
            Answer::FoundHead(head) => {
                if let Err(corruption) = head.verify_expiry(bucket, key) {
                    return Err(format!("node {node} sent a corrupt header: {corruption}"));
                }
                if context.fetched && lives(core, now, &head) {
                    return Err(format!(
                        "node {node} no longer has the value that it reported"
                    ));
                }
                if context.fetched || context.whole {
                    self.record_gone(head);
                }
                Some(head)
            }
            Answer::Absent(absent) => {
                if absent.floor > self.floor {
                    self.floor = absent.floor;
                    self.confirmed = None;
                }
                None
            }
            other => {
                return Err(format!(
                    "node {node} sent an unexpected response to a read: {}",
                    other.name()
                ));
            }
        };
        let is_old = |head: &Head| head.version.stamp <= self.floor && self.floor.0 > 0;
        let head = match head.filter(|head| context.fetched && is_old(head)) {
            Some(old) if ctx.replicas().contains(node) => {
                self.confirmed = Some(Box::new(old.version));
                head
            }
            // A fallback's hint from below the floor is never delivered.
            Some(_) => None,
            None => head,
        };
        self.forget(node);
        self.heads.push((node, head));
        Ok(())
    }

    fn must_show(&mut self, floor: &Known) {
        if let Known::Version(version) = floor {
            self.must_show = Some(Box::new(*version));
        }
    }

    fn meets_floor(&self) -> bool {
        let newest = self.newest().map(|head| head.version);
        let must_show = self.must_show.as_ref();
        must_show.is_none_or(|seen| newest >= Some(**seen) || self.floor >= seen.stamp)
    }

    fn forget(&mut self, node: NodeId) {
        self.heads.retain(|(seen, _)| *seen != node);
    }

    fn has(&self, node: NodeId) -> bool {
        self.heads.iter().any(|(seen, _)| *seen == node)
    }

    fn nodes(&self) -> Nodes {
        self.heads.iter().map(|(node, _)| *node).collect()
    }

    fn is_absent(&self) -> bool {
        self.newest().is_none()
    }

    /// The nodes that returned the newest header, or all nodes if none has a record.
    fn holders(&self) -> Nodes {
        let newest = self.newest();
        let holding = self
            .heads
            .iter()
            .filter(|(_, head)| same(head.as_ref(), newest.as_ref()));
        holding.map(|(node, _)| *node).collect()
    }

    fn sources(&self) -> Nodes {
        self.holders()
    }

    fn origins(&self) -> Nodes {
        self.holders().into_iter().take(1).collect()
    }

    fn is_whole(&self, core: &Core) -> bool {
        let any = fault!(core, DigestTrusted) && self.record.is_some();
        !self.is_doubtful() && (self.newest().is_none() || self.record().is_some() || any)
    }

    fn is_gone(&self) -> bool {
        let newest = self.newest();
        newest.is_some() && same(self.gone.as_deref(), newest.as_ref())
    }

    fn is_live(&self, core: &Core, now: Now) -> bool {
        self.newest().is_some_and(|head| lives(core, now, &head))
    }

    fn version(&self) -> Option<Version> {
        self.newest().map(|head| head.version)
    }

    /// Writes the newest record, or only its header if the expired value was dropped.
    fn repair(&self, ctx: &OpContext) -> Operation {
        let record = self.record().cloned();
        let Some(head) = self.newest() else {
            // No replica has a record, so there is nothing to repair.
            return Operation::Unknown;
        };
        Operation::Write(Write {
            bucket: ctx.bucket().number,
            key: ctx.key.clone(),
            source: Source::Repair,
            gone: record.is_none(),
            record: record.unwrap_or_else(|| Record {
                head,
                value: Bytes::new(),
            }),
            forward: false,
        })
    }

    fn done(&self, core: &mut Core, now: Now, ctx: &OpContext, with_value: bool) -> ReadDone {
        let head = self.newest();
        if let Some(head) = &head {
            core.clock.observe(ctx.key_id, head.version.stamp, now);
        }
        // The read has judged it expired, and the clock may have stepped back since.
        let is_dropped = self.is_gone() && self.record().is_none();
        let live = self.is_live(core, now) && !is_dropped;
        let record = if fault!(core, DigestTrusted) {
            self.record.as_ref()
        } else {
            self.record()
        };
        let value = record.filter(|_| live && with_value);
        let value = value.map(|record| record.value.clone());
        // A tombstone or expired record is not read again, so it may be from before the purge.
        let head = head.filter(|head| live || !self.predates_purged(head));
        let measured = self.lengths.iter().find(|one| Some(one.head) == head);
        let length = measured.map(|one| one.length);
        ReadDone {
            head,
            value,
            live,
            length,
        }
    }
}

/// Whether a head is of a value that has not expired, by this client's clock.
fn lives(core: &Core, now: Now, head: &Head) -> bool {
    head.is_live(core.judged_ms(now))
}

fn same(a: Option<&Head>, b: Option<&Head>) -> bool {
    match (a, b) {
        (Some(a), Some(b)) => a.freshness(b) == Ordering::Equal,
        (None, None) => true,
        (Some(_), None) | (None, Some(_)) => false,
    }
}
