//! Finds the keys of a group that a session knows only by their identities.
//!
//! A token lacks the keys that did not fit, and one of 0.8.0 has none. An identity does not say
//! where in a scan its key belongs. If a majority may lack such a key, every replica lists the
//! group without values, each at its own pace, until one shows it. The scan then reads the key
//! individually, like any other that the session has seen.

use super::listing::Listing;
use crate::attempts::{Plan, ReplicaState, Replicas};
use crate::client::{Core, Now, OpContext};
use crate::error::{Error, ErrorKind, Result};
use crate::{Attempt, Coordinator, Effect, Effects, Response};
use annulet_protocol::hash::{KeyHash, KeyId};
use annulet_protocol::ids::NodeId;
use annulet_protocol::limits::{PAGE_BYTES_MAX, PAGE_ENTRIES_MAX};
use annulet_protocol::message::{Answer, Operation};
use annulet_protocol::scan::{Page, Scan};
use annulet_protocol::timestamp::Stamp;
use annulet_protocol::view::View;
use annulet_ring::quorum::Quorum;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Each identity with its key, or `None` if its record may have been purged.
pub type SearchDone = Vec<(KeyId, Option<Bytes>)>;

/// The coordinator that searches one group.
#[derive(Debug)]
pub struct SearchOperation {
    ctx: OpContext,
    /// The identities that are not found yet, with the timestamps that the session has seen.
    wanted: BTreeMap<KeyId, Stamp>,
    found: SearchDone,
    replicas: Replicas,
    /// How far each replica has listed the group.
    cursors: BTreeMap<NodeId, Bytes>,
    completed: bool,
}

impl SearchOperation {
    pub(super) fn new(mut ctx: OpContext, group: KeyHash, wanted: BTreeMap<KeyId, Stamp>) -> Self {
        ctx.hash = group;
        Self {
            ctx,
            wanted,
            found: Vec::new(),
            replicas: Replicas::default(),
            cursors: BTreeMap::new(),
            completed: false,
        }
    }

    fn take(&mut self, node: NodeId, page: Page) {
        let hasher = self.ctx.hasher();
        let Some(page) = Listing::new(node, page, hasher) else {
            let why = format!("node {node} responded to a scan with a malformed page");
            let error = Error::new(ErrorKind::Internal, why);
            return self.replicas.lose(node, error);
        };
        for listed in page.keys {
            let id = hasher.id(&listed.key);
            if self.wanted.remove(&id).is_some() {
                self.found.push((id, Some(listed.key)));
            }
        }
        let purged = self.wanted.extract_if(.., |_, stamp| *stamp <= page.floor);
        self.found.extend(purged.map(|(id, _)| (id, None)));
        let cursor = self.cursors.entry(node).or_default();
        match page.reached.filter(|reached| *reached > *cursor) {
            Some(reached) => {
                *cursor = reached;
                self.replicas.ask_again(node);
            }
            None => self.replicas.set(node, ReplicaState::Done),
        }
    }

    fn advance(&mut self, now: Now, effects: &mut Effects<SearchDone>) {
        if self.wanted.is_empty() {
            let found = std::mem::take(&mut self.found);
            return self.complete(Ok(found), effects);
        }
        while let Some(node) = self.replicas.next(|_| true) {
            let attempt = self.replicas.sent(node, now.mono_ms);
            let page = Operation::Scan(Scan {
                bucket: self.ctx.bucket().number,
                from: self.ctx.hash,
                until: self.ctx.hash,
                after: self.cursors.get(&node).cloned().unwrap_or_default(),
                entries_max: PAGE_ENTRIES_MAX,
                bytes_max: PAGE_BYTES_MAX,
                value_bytes_max: 0,
                prefix: Bytes::new(),
                reverse: false,
                as_reads: true,
            });
            effects.push(Effect::Send(self.ctx.send(node, attempt, now, page)));
        }
        if self.replicas.is_stuck() {
            let error = self.replicas.failure(super::UNSEEN);
            self.complete(Err(error), effects);
        }
    }

    fn complete(&mut self, result: Result<SearchDone>, effects: &mut Effects<SearchDone>) {
        self.completed = true;
        let outstanding = self.replicas.outstanding();
        effects.extend(outstanding.map(|(node, attempt)| Effect::Cancel(node, attempt)));
        effects.push(Effect::Complete(result));
    }
}

impl Coordinator for SearchOperation {
    type Done = SearchDone;

    fn start(&mut self, core: &mut Core, now: Now) -> Effects<SearchDone> {
        let nodes = self.ctx.replicas();
        self.replicas
            .begin(core, now, &self.ctx, Plan::SCAN, nodes.all());
        let mut effects = Effects::new();
        self.advance(now, &mut effects);
        effects
    }

    fn handle_response(
        &mut self,
        core: &mut Core,
        now: Now,
        from: (NodeId, Attempt),
        epoch: Option<u64>,
        response: Response,
    ) -> Effects<SearchDone> {
        let (node, attempt) = from;
        let mut effects = Effects::new();
        if !self.awaits(node, attempt) {
            return effects;
        }
        let replicas = &mut self.replicas;
        effects.extend(replicas.handle_failure(core, now, &self.ctx, (node, epoch), &response));
        match response {
            Ok(Answer::Page(page)) => self.take(node, page),
            Ok(Answer::Refused(_)) | Err(_) => {}
            Ok(other) => {
                let why = format!("node {node} responded to a scan with {}", other.name());
                replicas.lose(node, Error::new(ErrorKind::Internal, why));
            }
        }
        self.advance(now, &mut effects);
        effects
    }

    fn handle_arrival(&mut self, now: Now, from: (NodeId, Attempt), bytes: usize) {
        self.replicas.arrives(now, &self.ctx, from, bytes);
    }

    fn handle_view(&mut self, core: &mut Core, now: Now, view: &Arc<View>) -> Effects<SearchDone> {
        let mut effects = Effects::new();
        let epoch = self.ctx.view.ordinal();
        if view.ordinal() <= epoch
            || self.completed
            || !self.replicas.want_view(epoch) && self.ctx.goes_on_under(view, core.home())
        {
            return effects;
        }
        if self.ctx.move_to(view, core.home()) {
            let outstanding = self.replicas.outstanding();
            effects.extend(outstanding.map(|(node, attempt)| Effect::Cancel(node, attempt)));
            effects.extend(self.start(core, now));
        } else {
            self.complete(Err(self.ctx.bucket_deleted()), &mut effects);
        }
        effects
    }

    fn handle_timer(&mut self, core: &mut Core, now: Now) -> Effects<SearchDone> {
        let mut effects = Effects::new();
        if self.completed {
            return effects;
        }
        if now.mono_ms >= self.ctx.deadline_ms {
            let error = self.replicas.timeout(super::UNSEEN);
            self.complete(Err(error), &mut effects);
        } else {
            self.replicas.handle_timer(core, now, &Quorum::none());
            self.advance(now, &mut effects);
        }
        effects
    }

    fn next_wake_ms(&self) -> Option<u64> {
        let soonest = self.replicas.next_wake_ms().unwrap_or(u64::MAX);
        (!self.completed).then(|| soonest.min(self.ctx.deadline_ms))
    }

    fn is_finished(&self) -> bool {
        self.completed
    }

    fn is_idle(&self) -> bool {
        !self.replicas.any_in_flight()
    }

    fn awaits(&self, node: NodeId, attempt: Attempt) -> bool {
        !self.completed && self.replicas.expects(node, attempt)
    }

    fn cancel(&mut self, _: &mut Core) -> Vec<(NodeId, Attempt)> {
        self.completed = true;
        self.replicas.outstanding().collect()
    }
}
