//! Finds the keys of a group that a session knows only by their identities.
//!
//! A token lacks the keys that did not fit, and one of 0.8.0 has none. An identity does not say
//! where in a scan its key belongs. If a majority may lack such a key, every replica lists the
//! group without values, each at its own pace, until one shows it. The scan then reads the key
//! individually, like any other that the session has seen.

use super::listing::Listing;
use super::unsound;
use crate::attempts::{Plan, ReplicaState, Replicas};
use crate::client::{Core, Now, OpContext};
use crate::error::{Error, Result};
use crate::steps::Steps;
use crate::{Effect, Effects, Response};
use annulet_protocol::hash::{KeyHash, KeyId};
use annulet_protocol::ids::NodeId;
use annulet_protocol::limits::{PAGE_BYTES_MAX, PAGE_ENTRIES_MAX};
use annulet_protocol::message::{Answer, Operation};
use annulet_protocol::scan::{Page, Scan};
use annulet_protocol::timestamp::Stamp;
use annulet_ring::quorum::Quorum;
use bytes::Bytes;
use std::collections::BTreeMap;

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
    /// Empty, because every replica is asked at once.
    quorum: Quorum,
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
            quorum: Quorum::none(),
            cursors: BTreeMap::new(),
            completed: false,
        }
    }

    fn take(&mut self, node: NodeId, page: Page) {
        let hasher = self.ctx.hasher();
        let Some(page) = Listing::new(node, page, hasher) else {
            return self.replicas.lose(node, unsound(node, "a malformed page"));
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
}

impl Steps for SearchOperation {
    type Done = SearchDone;

    fn common(&self) -> (&OpContext, &Replicas) {
        (&self.ctx, &self.replicas)
    }

    fn common_mut(&mut self) -> (&mut OpContext, &mut Replicas, &Quorum) {
        (&mut self.ctx, &mut self.replicas, &self.quorum)
    }

    fn is_over(&self) -> bool {
        self.completed
    }

    fn ask(&mut self, core: &mut Core, now: Now, effects: &mut Effects<SearchDone>) -> Result<()> {
        let nodes = self.ctx.replicas();
        self.replicas
            .begin(core, now, &self.ctx, Plan::SCAN, nodes.all());
        self.advance(core, now, effects);
        Ok(())
    }

    fn receive(
        &mut self,
        _: &mut Core,
        _: Now,
        node: NodeId,
        response: Response,
        _: &mut Effects<SearchDone>,
    ) {
        match response {
            Ok(Answer::Page(page)) => self.take(node, page),
            Ok(Answer::Refused(_)) | Err(_) => {}
            Ok(other) => self.replicas.lose(node, unsound(node, other.name())),
        }
    }

    fn advance(&mut self, core: &mut Core, now: Now, effects: &mut Effects<SearchDone>) {
        if self.completed {
            return;
        }
        if self.wanted.is_empty() {
            let found = std::mem::take(&mut self.found);
            return self.end(core, Ok(found), effects);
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
            self.end(core, Err(error), effects);
        }
    }

    fn restart(
        &mut self,
        core: &mut Core,
        now: Now,
        effects: &mut Effects<SearchDone>,
    ) -> Result<()> {
        self.replicas.cancel_outstanding(effects);
        self.ask(core, now, effects)
    }

    fn timeout(&mut self) -> Error {
        self.replicas.timeout(super::UNSEEN)
    }

    fn stop(&mut self, _: &mut Core, effects: &mut Effects<SearchDone>) -> bool {
        self.replicas.cancel_outstanding(effects);
        !std::mem::replace(&mut self.completed, true)
    }
}
