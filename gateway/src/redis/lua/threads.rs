//! Runs each batch of scripts on a thread of its own.
//!
//! Luau checks the time limit only at calls, returns and loops, so a script can pass it unnoticed.
//! Its thread is then abandoned: it gives up its permit, and its result is never used.

use super::{FULL, Limits, Luau, TIGHT};
use crate::clock::ThreadClock;
use annulet::{Error, ErrorKind, Result};
use annulet_protocol::sync::Mutex;
use prometheus_client::metrics::gauge::Gauge;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

pub(in crate::redis) struct Threads {
    tight: Tier,
    full: Tier,
    abandoned: Gauge,
}

struct Tier {
    limits: Limits,
    running: Arc<Semaphore>,
    /// Without one of these, an abandoned thread keeps its permit to run.
    abandoned: Arc<Semaphore>,
}

/// The script that a thread is running.
#[derive(Clone, Copy)]
pub(super) struct Running {
    /// Its position among the batch's scripts.
    pub(super) index: usize,
    pub(super) clock: ThreadClock,
    /// The reading of that clock at which it has used up its time.
    pub(super) time_max: Duration,
}

/// The state that a thread shares with the task that waits for it.
#[derive(Default)]
pub(super) struct Shared {
    pub(super) running: Option<Running>,
    permit: Option<OwnedSemaphorePermit>,
    /// The gauge that counts the thread, once it is abandoned.
    counted: Option<Gauge>,
}

impl Drop for Shared {
    fn drop(&mut self) {
        if let Some(gauge) = &self.counted {
            gauge.dec();
        }
    }
}

enum Attempt<T> {
    Done(T),
    /// A script has stopped at a limit.
    Exceeded(T),
    /// The script with this index has not stopped at the time limit.
    Abandoned(usize),
}

impl Threads {
    pub(in crate::redis) fn new(abandoned: Gauge) -> Self {
        let tier = |limits, running, abandoned| Tier {
            limits,
            running: Arc::new(Semaphore::new(running)),
            abandoned: Arc::new(Semaphore::new(abandoned)),
        };
        Self {
            tight: tier(TIGHT, TIGHT_THREADS, TIGHT_ABANDONED_MAX),
            full: tier(FULL, FULL_THREADS, FULL_ABANDONED_MAX),
            abandoned,
        }
    }

    pub(in crate::redis) async fn run<T: Send + 'static>(
        &self,
        batch: impl Fn(&mut Luau) -> T + Send + Sync + 'static,
    ) -> Result<T> {
        let batch = Arc::new(batch);
        // The batch's other scripts still need their replies, so it runs again without these.
        let mut refused = Vec::new();
        loop {
            if let Attempt::Done(result) = self.attempt(&batch, &self.tight, &refused).await? {
                return Ok(result);
            }
            match self.attempt(&batch, &self.full, &refused).await? {
                Attempt::Done(result) | Attempt::Exceeded(result) => return Ok(result),
                Attempt::Abandoned(index) => refused.push(index),
            }
        }
    }

    async fn attempt<T: Send + 'static>(
        &self,
        batch: &Arc<impl Fn(&mut Luau) -> T + Send + Sync + 'static>,
        tier: &Tier,
        refused: &[usize],
    ) -> Result<Attempt<T>> {
        let permit = Arc::clone(&tier.running).acquire_owned().await.ok();
        let shared = Arc::<Mutex<Shared>>::default();
        lock(&shared).permit = permit;
        let (sender, mut receiver) = oneshot::channel();
        let batch = Arc::clone(batch);
        let limits = tier.limits;
        let watched = Arc::clone(&shared);
        let refused = refused.to_vec();
        spawn(move || {
            let mut luau = Luau::watched(limits, watched, refused);
            let result = batch(&mut luau);
            let attempt = if luau.has_exceeded_limits() {
                Attempt::Exceeded(result)
            } else {
                Attempt::Done(result)
            };
            sender.send(attempt).ok();
        })?;
        loop {
            if let Ok(attempt) = tokio::time::timeout(CHECK_INTERVAL, &mut receiver).await {
                let failed = |_| Error::new(ErrorKind::Internal, "the script's thread has failed");
                return attempt.map_err(failed);
            }
            let mut shared = lock(&shared);
            let is_over = |one: &Running| one.clock.read() > one.time_max + CHECK_INTERVAL;
            if let Some(running) = shared.running.filter(is_over) {
                running.clock.lower_priority();
                if let Ok(permit) = Arc::clone(&tier.abandoned).try_acquire_owned() {
                    shared.permit = Some(permit);
                }
                shared.counted.insert(self.abandoned.clone()).inc();
                return Ok(Attempt::Abandoned(running.index));
            }
        }
    }
}

fn spawn(run: impl FnOnce() + Send + 'static) -> Result<()> {
    let thread = std::thread::Builder::new().name("script".to_owned());
    let spawned = thread.stack_size(STACK_BYTES).spawn(run);
    spawned.map(drop).map_err(|error| {
        let why = format!("cannot start a thread for the script: {error}");
        Error::new(ErrorKind::Overloaded, why)
    })
}

pub(super) fn lock(shared: &Mutex<Shared>) -> MutexGuard<'_, Shared> {
    shared.lock()
}

/// How often a running script's time is read, and by how much it may exceed its limit.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);
const TIGHT_THREADS: usize = 8;
const TIGHT_ABANDONED_MAX: usize = 32;
const FULL_THREADS: usize = 4;
const FULL_ABANDONED_MAX: usize = 8;
/// Enough for the deepest recursion that Luau's compiler and libraries allow.
const STACK_BYTES: usize = 8 << 20;
