//! The task that acquires, renews and releases the lock of one call.
//!
//! The caller only has a [`Handle`], so cancelling a call at any point cannot strand a claim: the
//! task finishes its write, and then frees the lock.

use super::claim::Claim;
use crate::bucket::Bucket;
use crate::driver::key_lock::leases::{Pending, Position};
use crate::net::host::Host;
use annulet_coordinator::Result;
use annulet_coordinator::strong::lease::Lease;
use annulet_coordinator::strong::lease::acquire::{self, Acquisition};
use annulet_coordinator::strong::lease::release::{self, Release};
use annulet_coordinator::strong::lease::renew::{self, Renewal};
use annulet_coordinator::{Error, Outcome};
use annulet_protocol::register::Condition;
use annulet_protocol::view::BucketId;
use std::time::Duration;
use tokio::sync::{oneshot, watch};
use tracing::{Instrument, Span};

/// How often a holder checks that its bucket still exists. A long TTL has few renewals.
const CHECK_EVERY_US: u64 = 10_000_000;

/// The caller's side of a task. Dropping it stops the task.
#[derive(Debug)]
pub(super) struct Handle {
    bucket: Bucket,
    control: watch::Sender<Control>,
    status: watch::Receiver<Status>,
}

#[derive(Debug, Default)]
struct Control {
    is_stopped: bool,
    /// Set with the first stop, so that a `close` that follows at once waits for the release.
    pending: Option<Pending>,
}

#[derive(Debug, Default)]
struct Status {
    lease: Lease,
    /// The bucket in which the lock was granted.
    bucket: Option<BucketId>,
    /// The result of the latest attempt to release the lock. It is final once the task has exited.
    released: Option<Result<()>>,
}

struct Task {
    claim: Claim,
    position: Position,
    control: watch::Sender<Control>,
    status: watch::Sender<Status>,
    was_contended: bool,
}

impl Handle {
    /// Starts a task and waits until it has the lock.
    pub(super) async fn acquire(
        claim: Claim,
        position: Position,
        deadline_ms: u64,
    ) -> Result<(Self, Lease)> {
        let task = Task {
            claim,
            position,
            control: watch::Sender::default(),
            status: watch::Sender::default(),
            was_contended: false,
        };
        let handle = Self {
            bucket: task.claim.bucket.clone(),
            control: task.control.clone(),
            status: task.status.subscribe(),
        };
        let (reply, granted) = oneshot::channel();
        handle
            .bucket
            .spawn(Box::pin(task.run(deadline_ms, reply, Span::current())));
        let lease = granted.await.map_err(|_| handle.lost("`lock`"))??;
        Ok((handle, lease))
    }

    pub(super) fn is_held(&self) -> bool {
        let Status { lease, bucket, .. } = *self.status.borrow();
        !self.control.borrow().is_stopped
            && lease.is_held(self.bucket.lease_ms())
            && bucket == self.bucket.id()
    }

    /// Starts the release, or ends the backoff of one that has failed.
    pub(super) fn stop(&self) {
        self.control.send_modify(|control| {
            if !std::mem::replace(&mut control.is_stopped, true) {
                control.pending = Some(self.bucket.leases().pending());
            }
        });
    }

    /// Returns the result of the next attempt to release the lock, or the final result.
    pub(super) async fn release(&self) -> Result<()> {
        let mut status = self.status.clone();
        status.mark_unchanged();
        self.stop();
        while status.changed().await.is_ok() && status.borrow().released.is_none() {}
        let released = status.borrow().released.clone();
        released.unwrap_or_else(|| Err(self.lost("`release`")))
    }

    fn lost(&self, what: &str) -> Error {
        self.bucket.lost(what).with_outcome(Outcome::Unknown)
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.stop();
    }
}

impl Task {
    async fn run(mut self, deadline_ms: u64, reply: oneshot::Sender<Result<Lease>>, span: Span) {
        let pending = self.claim.bucket.leases().pending();
        let mut acquisition = Acquisition::new(self.claim.rules.id, deadline_ms);
        // The steps are boxed, so that a queued call does not carry the state of their rounds.
        let acquired = async {
            tokio::select! {
                biased;
                () = self.stopped() => return Err(Error::given_up()),
                front = self.position.reach_front(deadline_ms) => front?,
            }
            acquisition.take_over(&mut self.position.queue(), self.now_ms());
            let acquired = Box::pin(self.acquire(&mut acquisition)).await;
            acquired.inspect_err(|_| {
                acquisition.hand_over(&mut self.position.queue(), self.now_ms());
            })
        };
        let acquired = acquired.instrument(span).await;
        // A caller that no longer receives the reply has stopped the task.
        if let Ok(lease) = acquired {
            let bucket = *self.claim.written_in();
            self.status.send_modify(|status| status.bucket = bucket);
            self.set_lease(lease);
            self.position.grant();
            let _ = reply.send(acquired);
            drop(pending);
            Box::pin(self.hold()).await;
        } else {
            self.position.leave();
            let _ = reply.send(acquired);
        }
        if acquisition.may_hold() {
            let released = Box::pin(self.release()).await;
            self.report_release(released);
        }
    }

    async fn acquire(&self, acquisition: &mut Acquisition) -> Result<Lease> {
        loop {
            let access = self.position.queue().access(self.now_ms());
            let step = acquisition.step(access, self.now_ms());
            // A closed client could not renew the lock, so even a grant is given back.
            let open = self.claim.bucket.client.shared().check_open();
            open.map_err(|error| acquisition.with_outcome(error))?;
            let is_stopped = self.control.borrow().is_stopped;
            match step {
                acquire::Step::Done(result) => {
                    return result.inspect_err(|error| self.position.report(error));
                }
                _ if is_stopped => return Err(Error::given_up()),
                acquire::Step::Write => {
                    let written = self.claim.write(Condition::Absent).await;
                    acquisition.handle_write(written, self.now_ms());
                }
                acquire::Step::Read => {
                    let holder = self.claim.read().await.map(|(holder, version)| {
                        self.position.queue().handle_read(version);
                        holder
                    });
                    acquisition.handle_read(holder, self.now_ms());
                }
                acquire::Step::Wait(wait_ms) => {
                    self.position.report(acquisition.obstacle());
                    tokio::select! {
                        () = sleep(wait_ms) => {}
                        () = self.position.woken() => {}
                        () = self.stopped() => {}
                    }
                }
            }
        }
    }

    /// Keeps the lock until the caller stops the task. A claim that can no longer be renewed is not
    /// deleted before then, because the caller may still be working under it.
    async fn hold(&mut self) {
        let (bucket, id) = (self.claim.bucket.clone(), self.status.borrow().bucket);
        let why = tokio::select! {
            biased;
            () = self.stopped() => return,
            () = replaced(&bucket, id) => "its bucket was deleted or its cluster was founded again",
            () = self.renew() => "it was not renewed",
        };
        if !bucket.client.shared().is_closed() {
            tracing::warn!(bucket = %bucket.name, "a lock was lost, because {why}");
        }
        self.status.send_modify(|status| status.lease.until_ms = 0);
        self.position.leave();
        self.stopped().await;
    }

    /// Renews the lock until it is lost.
    async fn renew(&mut self) {
        let lease = self.status.borrow().lease;
        let (mut renewal, mut step) = Renewal::start(self.claim.rules, lease, self.now_ms());
        loop {
            step = match step {
                renew::Step::Lost => return,
                renew::Step::Wait(wait_ms) => {
                    self.was_contended = renewal.was_contended();
                    self.set_lease(renewal.lease());
                    sleep(wait_ms).await;
                    renewal.handle_timer()
                }
                renew::Step::Write(version) => {
                    let written = self.claim.write(Condition::Version(version)).await;
                    renewal.handle_write(written, self.now_ms())
                }
                renew::Step::Read => {
                    let holder = self.claim.read().await.map(|(holder, _)| holder);
                    renewal.handle_read(holder, self.now_ms())
                }
            };
        }
    }

    async fn release(&self) -> Result<()> {
        let claim = &self.claim;
        let lease = self.status.borrow().lease;
        let (mut release, mut step) =
            Release::start(claim.rules.id, lease, claim.rules.ttl_ms, self.now_ms());
        loop {
            step = match step {
                release::Step::Done(result) => return result,
                release::Step::Delete(version) => {
                    let deleted = claim.delete(version).await.map(|tombstone| {
                        let was_contended = self.was_contended || lease.was_contended(tombstone);
                        let mut queue = self.position.queue();
                        queue.handle_release(tombstone, was_contended, self.now_ms());
                    });
                    release.handle_delete(deleted)
                }
                release::Step::Read => {
                    let holder = claim.read().await.map(|(holder, _)| holder);
                    release.handle_read(holder, self.now_ms())
                }
                release::Step::Backoff(error, wait_ms) => {
                    let mut control = self.control.subscribe();
                    self.report_release(Err(error));
                    tokio::select! {
                        () = sleep(wait_ms) => {}
                        _ = control.changed() => {}
                    }
                    release.retry(claim.bucket.client.shared().is_closed(), self.now_ms())
                }
            };
        }
    }

    fn report_release(&self, result: Result<()>) {
        if let Err(error) = &result {
            tracing::debug!(%error, bucket = %self.claim.bucket.name, "a lock was not released");
        }
        self.position.leave();
        self.status
            .send_modify(|status| status.released = Some(result));
    }

    fn stopped(&self) -> impl Future<Output = ()> + use<> {
        let mut control = self.control.subscribe();
        async move {
            // This cannot fail, because the task has a sender.
            let _ = control.wait_for(|control| control.is_stopped).await;
        }
    }

    fn set_lease(&self, lease: Lease) {
        self.status.send_modify(|status| status.lease = lease);
    }

    fn now_ms(&self) -> u64 {
        self.claim.bucket.lease_ms()
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        self.control.send_replace(Control {
            is_stopped: true,
            pending: None,
        });
    }
}

/// Completes once the bucket of this name is no longer `id`. A client's locks share their checks.
async fn replaced(bucket: &Bucket, id: Option<BucketId>) {
    let (shared, interval) = (
        bucket.client.shared(),
        Duration::from_micros(CHECK_EVERY_US),
    );
    loop {
        let installed = shared.view_installed.notified();
        if bucket.id() != id {
            return;
        }
        let since_us = shared.clock.mono_us();
        if tokio::time::timeout(interval, installed).await.is_err() && !shared.is_closed() {
            shared
                .has_newer_view(&shared.view(), since_us, interval)
                .await;
        }
    }
}

async fn sleep(ms: u64) {
    tokio::time::sleep(Duration::from_millis(ms)).await;
}
