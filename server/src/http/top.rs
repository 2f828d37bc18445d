//! The endpoint that samples the load and the keys. Nothing is counted between samples.

use super::respond::{Refused, overloaded};
use super::{Connection, Shared};
use crate::background::in_store;
use crate::storage::wrap::Plain;
use crate::tls::role::Caller;
use crate::{clock, random};
use annulet_protocol::hash::KeyHash;
use annulet_protocol::message::Operation;
use annulet_protocol::route::TopSample;
use annulet_protocol::sync::Mutex;
use annulet_protocol::top::TopKeys;
use annulet_protocol::view::View;
use annulet_replica::top::{Calls, Sample, add_groups};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, MutexGuard};
use std::time::{Duration, Instant};

#[derive(Debug, Default)]
pub(super) struct Sampler {
    is_running: AtomicBool,
    sample: Mutex<Sample>,
}

/// Ends the sample, also if its request is cancelled.
struct Running(Arc<Shared>);

impl Sampler {
    pub(super) fn count(&self, view: &View, operations: &[Operation]) {
        if self.is_running.load(Ordering::Relaxed) {
            let mut sample = self.lock();
            for operation in operations {
                sample.count(view, operation);
            }
        }
    }

    /// Begins to count a client's request, if a sample is running.
    pub(super) fn begin(&self, caller: &Caller, operations: &[Operation]) -> Option<Calls> {
        let counts = self.is_running.load(Ordering::Relaxed) && !super::is_peer(caller);
        counts.then(|| Calls::of(operations))
    }

    /// Takes the end of that request, and its size together with its reply.
    pub(super) fn finish(
        &self,
        view: &View,
        caller: &Caller,
        calls: Calls,
        bytes: usize,
        arrived: Instant,
    ) {
        let took_us = clock::since(arrived).as_micros() as u64;
        let mut sample = self.lock();
        if let Caller::Known { name, .. } = caller
            && self.is_running.load(Ordering::Relaxed)
        {
            sample.loads.add(view, name, calls, bytes as u64, took_us);
        }
    }

    fn lock(&self) -> MutexGuard<'_, Sample> {
        self.sample.lock()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.0.sampler.is_running.store(false, Ordering::Relaxed);
        *self.0.sampler.lock() = Sample::default();
    }
}

pub(super) async fn sample(
    Connection { state, shared, .. }: &Connection,
    TopSample { ms }: TopSample,
) -> Result<TopKeys, Refused> {
    if shared.sampler.is_running.swap(true, Ordering::Relaxed) {
        return Err(overloaded("another sample of keys is running"));
    }
    let running = Running(Arc::clone(shared));
    tokio::time::sleep(Duration::from_millis(ms)).await;
    let sample = std::mem::take(&mut *shared.sampler.lock());
    let top = in_store(state, move |state| {
        let _running = running;
        let store = &Plain(state.pipeline.engine());
        let view = &state.view();
        let now_ms = state.pipeline.clock().now_ms();
        let mut top = sample.finish(store, view, KeyHash(random::spread()), now_ms)?;
        let fingerprints = &state.pipeline.ranges().fingerprints;
        let sizes = &state.workers().groups;
        add_groups(&mut top, store, (view, state.node), fingerprints, sizes).map(|()| top)
    });
    let top = top
        .await
        .ok_or_else(|| overloaded("this node is shutting down"))?;
    let mut top = top.map_err(|error| super::admin::unread("the records", &error))?;
    top.node = state.node;
    Ok(top)
}
