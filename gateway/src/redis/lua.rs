//! Runs Redis scripts in Luau.
//!
//! A batch with a script runs on a thread of its own, first under tight limits. If a script exceeds
//! those, the batch starts again under the documented ones, which few threads may use at a time.
//! Slow or large scripts therefore do not hold up ordinary ones. Nothing is written before a batch
//! ends, so repeating it is safe.
//!
//! - `interpreter`: one batch's virtual machine; `prelude.lua`: what a script sees
//! - `convert`: Lua values and replies; `compile`: source to bytecode

mod compile;
mod convert;
mod interpreter;
#[cfg(test)]
mod tests;

pub(super) use self::interpreter::Luau;
use annulet::{Error, ErrorKind, Result};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, oneshot};

/// What one run of a script may use.
#[derive(Clone, Copy)]
pub(super) struct Limits {
    /// Processor time, so that a busy machine fails no script.
    time: Duration,
    memory_bytes: usize,
}

pub(super) struct Threads([(Limits, Arc<Semaphore>); 2]);

impl Threads {
    pub(super) fn new() -> Self {
        let tiers = [(TIGHT, TIGHT_THREADS), (FULL, FULL_THREADS)];
        Self(tiers.map(|(limits, threads)| (limits, Arc::new(Semaphore::new(threads)))))
    }

    pub(super) async fn run<T: Send + 'static>(
        &self,
        batch: impl Fn(&mut Luau) -> T + Send + Sync + 'static,
    ) -> Result<T> {
        let (batch, [tight, full]) = (Arc::new(batch), &self.0);
        if let (result, false) = run_on_thread(Arc::clone(&batch), tight).await? {
            return Ok(result);
        }
        Ok(run_on_thread(batch, full).await?.0)
    }
}

/// Also returns whether a script has exceeded the limits.
async fn run_on_thread<T: Send + 'static>(
    batch: Arc<impl Fn(&mut Luau) -> T + Send + Sync + 'static>,
    (limits, threads): &(Limits, Arc<Semaphore>),
) -> Result<(T, bool)> {
    let (limits, permit) = (*limits, Arc::clone(threads).acquire_owned().await);
    let (sender, receiver) = oneshot::channel();
    let run = move || {
        let _permit = permit;
        let mut luau = Luau::new(limits);
        sender
            .send((batch(&mut luau), luau.has_exceeded_limits()))
            .ok();
    };
    let thread = std::thread::Builder::new().name("script".to_owned());
    thread.stack_size(STACK_BYTES).spawn(run).map_err(|error| {
        Error::new(
            ErrorKind::Overloaded,
            format!("cannot start a thread for the script: {error}"),
        )
    })?;
    let failed = |_| Error::new(ErrorKind::Internal, "the script's thread has failed");
    receiver.await.map_err(failed)
}

const TIGHT: Limits = Limits {
    time: Duration::from_millis(10),
    memory_bytes: 4 << 20,
};
pub(super) const FULL: Limits = Limits {
    time: Duration::from_secs(1),
    memory_bytes: 64 << 20,
};
const TIGHT_THREADS: usize = 8;
const FULL_THREADS: usize = 4;
/// Enough for the deepest recursion that Luau's compiler and libraries allow.
const STACK_BYTES: usize = 8 << 20;
