//! Runs coordinators on the client's runtime. Each operation lives in a cell that passes responses,
//! timer expiries and views to its coordinator, and turns the coordinator's effects into actions.

use crate::driver::shared::Shared;
use crate::net::host::Host;
use crate::net::target::{Out, Pending, Sleeper, Target};
use annulet_coordinator::batch::Parts;
use annulet_coordinator::client::{Core, Now};
use annulet_coordinator::{Attempt, Coordinator, Effect, Effects, Response};
use annulet_coordinator::{Error, ErrorKind, Result};
use annulet_protocol::ids::NodeId;
use annulet_protocol::sync::Mutex;
use annulet_protocol::view::View;
use futures_util::{FutureExt, Stream, StreamExt};
use std::future::{pending, ready};
use std::sync::{Arc, MutexGuard, Weak};
use tokio::sync::oneshot;
use tracing::{Instrument, Span};

struct Cell<C: Coordinator> {
    state: Mutex<RunState<C>>,
    deadline_ms: u64,
}

/// A message to the waiting caller.
enum CallerEvent<T> {
    Done(Result<T>),
    /// The caller must set its timer earlier, and then wait on this receiver.
    Sooner(oneshot::Receiver<CallerEvent<T>>),
}

struct RunState<C: Coordinator> {
    machine: C,
    /// `None` once the result has been sent.
    done: Option<oneshot::Sender<CallerEvent<C::Done>>>,
    /// The earliest scheduled wake-up. 0 means that the caller is about to set its timer.
    armed_ms: u64,
    /// Whether the caller or a timer keeps the operation alive until then. Messages in flight do
    /// not count.
    is_kept: bool,
}

impl<C> Cell<C>
where
    C: Coordinator + Send + 'static,
    C::Done: Send,
{
    fn lock(&self) -> MutexGuard<'_, RunState<C>> {
        self.state.lock()
    }

    /// Turns the coordinator's effects into actions, and schedules its next wake-up.
    fn apply_effects(
        self: &Arc<Self>,
        state: &mut RunState<C>,
        effects: Effects<C::Done>,
        out: &mut Vec<Out>,
    ) {
        for effect in effects {
            match effect {
                Effect::Send(send) => {
                    let target = Arc::clone(self) as Arc<dyn Target>;
                    out.push(Out::Send(Pending { send, target }));
                }
                Effect::Cancel(node, attempt) => {
                    let target = Arc::clone(self) as Arc<dyn Target>;
                    out.push(Out::Cancel(node, attempt, target));
                }
                Effect::NeedView(epoch) => {
                    out.push(Out::NeedView(epoch, Arc::clone(self) as Arc<dyn Target>));
                }
                Effect::Complete(result) => {
                    if let Some(done) = state.done.take() {
                        // The caller may have been cancelled.
                        let _ = done.send(CallerEvent::Done(result));
                    }
                }
            }
        }
        // The deadline needs no wake-up: a waiting caller has its own timer, and channels time out
        // unanswered messages.
        let Some(wake_ms) = state.machine.next_wake_ms() else {
            return;
        };
        let idle = !state.is_kept && state.machine.is_idle();
        if wake_ms < self.deadline_ms && (wake_ms < state.armed_ms || idle) {
            state.armed_ms = wake_ms;
            if let Some(before) = state.done.take() {
                let (done, rest) = oneshot::channel();
                state.done = Some(done);
                let _ = before.send(CallerEvent::Sooner(rest));
                return;
            }
            state.is_kept |= idle;
            let target = Arc::clone(self) as Arc<dyn Target>;
            let sleeper = if idle {
                Sleeper::Idle(target)
            } else {
                Sleeper::Kept(Arc::downgrade(&target))
            };
            out.push(Out::Wake(wake_ms, sleeper));
        }
    }
}

impl<C> Target for Cell<C>
where
    C: Coordinator + Send + 'static,
    C::Done: Send,
{
    fn respond(
        self: Arc<Self>,
        core: &mut Core,
        now: Now,
        from: (NodeId, Attempt),
        epoch: Option<u64>,
        response: Response,
        out: &mut Vec<Out>,
    ) {
        let mut state = self.lock();
        // A channel times out shortly after the deadline. On a busy machine that can precede the
        // caller's timer, and must not change the caller's result.
        if response.is_err() && state.done.is_some() && now.mono_ms >= self.deadline_ms {
            let effects = state.machine.handle_timer(core, now);
            self.apply_effects(&mut state, effects, out);
        }
        let effects = state
            .machine
            .handle_response(core, now, from, epoch, response);
        self.apply_effects(&mut state, effects, out);
    }

    /// This can only postpone a timer, so the operation reschedules at its next wake-up.
    fn arrives(&self, now: Now, from: (NodeId, Attempt), bytes: usize) {
        self.lock().machine.handle_arrival(now, from, bytes);
    }

    fn view(self: Arc<Self>, core: &mut Core, now: Now, view: &Arc<View>, out: &mut Vec<Out>) {
        let mut state = self.lock();
        let effects = state.machine.handle_view(core, now, view);
        self.apply_effects(&mut state, effects, out);
    }

    fn wake(self: Arc<Self>, core: &mut Core, now: Now, out: &mut Vec<Out>) {
        let mut state = self.lock();
        // A wake-up can be listed twice, or outdated. Each that ran would schedule a successor.
        if now.mono_ms < state.armed_ms {
            return;
        }
        state.is_kept = state.done.is_some();
        state.armed_ms = if state.is_kept { 0 } else { u64::MAX };
        let effects = state.machine.handle_timer(core, now);
        self.apply_effects(&mut state, effects, out);
    }

    fn on_closing(self: Arc<Self>, core: &mut Core, now: Now, out: &mut Vec<Out>) {
        let mut state = self.lock();
        let effects = state.machine.on_closing(core, now);
        self.apply_effects(&mut state, effects, out);
    }

    fn has_result(&self) -> bool {
        self.lock().done.is_none()
    }

    fn is_waiting(&self, now_ms: u64, node: NodeId, attempt: Attempt) -> bool {
        now_ms < self.deadline_ms && self.lock().machine.awaits(node, attempt)
    }
}

/// Runs an operation until it has a result; any remaining work continues in the background.
/// Dropping the future cancels the operation, but does not undo its writes.
///
/// The operation starts here, not at the first poll. The future then holds only a handle, and not
/// the large coordinator, which would be moved with every enclosing future.
pub(crate) fn run<C>(
    span: Span,
    shared: &Arc<Shared>,
    machine: C,
    deadline_ms: u64,
) -> impl Future<Output = Result<C::Done>> + Send + use<C>
where
    C: Coordinator + Send + 'static,
    C::Done: Send,
{
    let (guard, result) = span.in_scope(|| begin(shared, machine, deadline_ms));
    wait(guard, result).instrument(span)
}

/// Like [`run`], for a batch whose parts deliver their own results. `cancelled` yields the indexes
/// of the parts to cancel.
pub(crate) fn run_parts<C>(
    span: Span,
    shared: &Arc<Shared>,
    machine: C,
    deadline_ms: u64,
    cancelled: impl Stream<Item = usize>,
) -> impl Future<Output = ()>
where
    C: Parts + Send + 'static,
    C::Done: Send,
{
    let (guard, result) = span.in_scope(|| begin(shared, machine, deadline_ms));
    let cell = Arc::clone(&guard.cell);
    let parted = shared.register_batch(Arc::downgrade(&cell) as Weak<dyn Target>);
    let cancel = cancelled.for_each(move |number| {
        let mut core = shared.core();
        let mut state = cell.lock();
        let mut out = Vec::new();
        let effects = state.machine.cancel_part(&mut core, number);
        cell.apply_effects(&mut state, effects, &mut out);
        drop((state, core));
        shared.carry_out(out);
        ready(())
    });
    let finished = async move {
        let _parted = parted;
        tokio::select! {
            biased;
            () = cancel.then(|()| pending()) => {}
            _ = wait(guard, result) => {}
        }
    };
    finished.instrument(span)
}

/// Starts an operation. Returns its guard and the receiver of its result.
fn begin<C>(
    shared: &Arc<Shared>,
    machine: C,
    deadline_ms: u64,
) -> (CallerGuard<C>, oneshot::Receiver<CallerEvent<C::Done>>)
where
    C: Coordinator + Send + 'static,
    C::Done: Send,
{
    let (done, result) = oneshot::channel();
    let state = RunState {
        machine,
        done: Some(done),
        armed_ms: 0,
        is_kept: true,
    };
    let guard = CallerGuard {
        cell: Arc::new(Cell {
            state: Mutex::new(state),
            deadline_ms,
        }),
        shared: Arc::clone(shared),
        is_finished: false,
    };
    guard.start();
    (guard, result)
}

async fn wait<C>(
    mut guard: CallerGuard<C>,
    mut result: oneshot::Receiver<CallerEvent<C::Done>>,
) -> Result<C::Done>
where
    C: Coordinator + Send + 'static,
    C::Done: Send,
{
    loop {
        let wake_ms = guard.arm();
        tokio::select! {
            biased;
            event = &mut result => match event {
                Ok(CallerEvent::Sooner(rest)) => result = rest,
                Ok(CallerEvent::Done(done)) => {
                    guard.is_finished = true;
                    return done;
                }
                Err(_) => {
                    guard.is_finished = true;
                    let why = "an operation ended without a result";
                    return Err(Error::new(ErrorKind::Internal, why));
                }
            },
            () = tokio::time::sleep_until(guard.shared.clock.instant(wake_ms)) => {
                let target = Arc::clone(&guard.cell) as Arc<dyn Target>;
                guard.shared.wake(target);
            }
        }
    }
}

/// The guard of an operation whose caller waits. Dropping it before the result cancels the
/// operation.
struct CallerGuard<C: Coordinator + Send + 'static>
where
    C::Done: Send,
{
    cell: Arc<Cell<C>>,
    shared: Arc<Shared>,
    is_finished: bool,
}

impl<C: Coordinator + Send + 'static> CallerGuard<C>
where
    C::Done: Send,
{
    fn start(&self) {
        let mut out = Vec::new();
        {
            let now = self.shared.clock.now();
            let mut core = self.shared.core();
            let mut state = self.cell.lock();
            let effects = state.machine.start(&mut core, now);
            self.cell.apply_effects(&mut state, effects, &mut out);
        }
        self.shared.carry_out(out);
    }

    /// Returns the next wake-up. The caller's timer serves the operation, which saves a task.
    fn arm(&self) -> u64 {
        let mut state = self.cell.lock();
        let wake_ms = state
            .machine
            .next_wake_ms()
            .unwrap_or(self.cell.deadline_ms);
        state.armed_ms = wake_ms;
        wake_ms
    }
}

impl<C: Coordinator + Send + 'static> Drop for CallerGuard<C>
where
    C::Done: Send,
{
    fn drop(&mut self) {
        let mut out = Vec::new();
        if self.is_finished {
            let mut state = self.cell.lock();
            // The caller's timer is gone, so background work needs its own wake-ups.
            state.armed_ms = u64::MAX;
            state.is_kept = false;
            self.cell
                .apply_effects(&mut state, Effects::new(), &mut out);
        } else {
            let mut core = self.shared.core();
            let questions = self.cell.lock().machine.cancel(&mut core).into_iter();
            out.extend(questions.map(|(node, attempt)| {
                let target = Arc::clone(&self.cell) as Arc<dyn Target>;
                Out::Cancel(node, attempt, target)
            }));
        }
        self.shared.carry_out(out);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::ReadOptions;
    use crate::testing::Silent;
    use annulet_coordinator::SendFailure;
    use annulet_protocol::level::Level;
    use annulet_protocol::view::Member;
    use futures_util::stream;
    use std::time::Duration;

    /// An operation that finishes one millisecond after a response, and never without one.
    struct Pause {
        until_ms: Option<u64>,
        is_over: bool,
    }

    impl Coordinator for Pause {
        type Done = ();

        fn start(&mut self, _: &mut Core, _: Now) -> Effects<()> {
            Effects::new()
        }

        fn handle_response(
            &mut self,
            _: &mut Core,
            now: Now,
            _: (NodeId, Attempt),
            _: Option<u64>,
            _: Response,
        ) -> Effects<()> {
            self.until_ms = Some(now.mono_ms + 1);
            Effects::new()
        }

        fn handle_view(&mut self, _: &mut Core, _: Now, _: &Arc<View>) -> Effects<()> {
            Effects::new()
        }

        fn handle_timer(&mut self, _: &mut Core, now: Now) -> Effects<()> {
            self.is_over = self
                .until_ms
                .is_some_and(|until_ms| until_ms <= now.mono_ms);
            if self.is_over {
                vec![Effect::Complete(Ok(()))]
            } else {
                Effects::new()
            }
        }

        fn next_wake_ms(&self) -> Option<u64> {
            self.until_ms.filter(|_| !self.is_over)
        }

        fn is_finished(&self) -> bool {
            self.is_over
        }

        fn is_idle(&self) -> bool {
            true
        }

        fn awaits(&self, _: NodeId, _: Attempt) -> bool {
            !self.is_over
        }

        fn on_closing(&mut self, _: &mut Core, _: Now) -> Effects<()> {
            self.is_over = true;
            vec![Effect::Complete(Ok(()))]
        }

        fn cancel(&mut self, _: &mut Core) -> Vec<(NodeId, Attempt)> {
            self.is_over = true;
            Vec::new()
        }
    }

    impl Parts for Pause {
        fn cancel_part(&mut self, _: &mut Core, _: usize) -> Effects<()> {
            Effects::new()
        }
    }

    #[tokio::test]
    async fn close_hurries_a_batch_operation_that_is_still_awaited() {
        let silent = Silent::new().await;
        let shared = silent.client.shared();
        let machine = Pause {
            until_ms: None,
            is_over: false,
        };
        let deadline_ms = shared.clock.mono_ms() + 10_000;
        let empty = stream::empty();
        let finished = run_parts(Span::none(), shared, machine, deadline_ms, empty);
        silent.client.close().await;
        assert_eq!(finished.now_or_never(), Some(()));
    }

    #[tokio::test]
    async fn wakeup_that_is_listed_twice_schedules_one_successor() {
        let silent = Silent::new().await;
        let shared = silent.client.shared();
        let now = shared.clock.now();
        let state = RunState {
            machine: Pause {
                until_ms: Some(now.mono_ms + 500),
                is_over: false,
            },
            done: None,
            armed_ms: now.mono_ms,
            is_kept: false,
        };
        let cell = Arc::new(Cell {
            state: Mutex::new(state),
            deadline_ms: u64::MAX,
        });
        let mut out = Vec::new();
        for _ in 0..2 {
            Arc::clone(&cell).wake(&mut shared.core(), now, &mut out);
        }
        assert!(matches!(out[..], [Out::Wake(at_ms, _)] if at_ms == now.mono_ms + 500));
    }

    #[tokio::test]
    async fn caller_resets_its_timer_when_a_response_moves_the_wakeup_earlier() {
        let silent = Silent::new().await;
        let shared = silent.client.shared();
        let (done, mut result) = oneshot::channel();
        let machine = Pause {
            until_ms: None,
            is_over: false,
        };
        let state = RunState {
            machine,
            done: Some(done),
            armed_ms: 0,
            is_kept: true,
        };
        let cell = Arc::new(Cell {
            state: Mutex::new(state),
            deadline_ms: shared.clock.mono_ms() + 10_000,
        });
        let guard = CallerGuard {
            cell: Arc::clone(&cell),
            shared: Arc::clone(shared),
            is_finished: false,
        };
        guard.start();
        guard.arm();
        let mut out = Vec::new();
        let failure = Err(SendFailure::NotSent(String::new()));
        let now = shared.clock.now();
        let from = (NodeId(1), Attempt::default());
        cell.respond(&mut shared.core(), now, from, None, failure, &mut out);
        assert!(out.is_empty(), "only the caller should set the timer");
        let Ok(CallerEvent::Sooner(rest)) = result.try_recv() else {
            panic!("the caller was not notified");
        };
        wait(guard, rest)
            .await
            .expect("the timer should finish the operation");
    }

    #[tokio::test]
    async fn caller_polled_after_the_deadline_gets_a_timeout() {
        let silent = Silent::new().await;
        let bucket = silent.bucket();
        let hasty = ReadOptions {
            level: Some(Level::All),
            timeout: Some(Duration::from_millis(200)),
            ..ReadOptions::default()
        };
        let mut got = std::pin::pin!(bucket.get_with("k", &hasty));
        assert_eq!(got.as_mut().now_or_never(), None);
        // The caller is not polled until the channels are idle. The first request that times out
        // ends the read, so the others may be cancelled before they time out.
        let mut channels = silent.client.shared().pool.channels();
        channels.retain(|channel| channel.is_busy());
        assert_eq!(channels.len(), 3, "one for each replica");
        let cancelled = async {
            while channels.iter().any(|channel| channel.is_busy()) {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        let cancelled = tokio::time::timeout(Duration::from_secs(10), cancelled).await;
        cancelled.expect("a request did not finish");
        assert_eq!(got.await.map_err(|e| e.kind()), Err(ErrorKind::Timeout));
    }

    #[tokio::test]
    async fn dropping_a_call_cancels_its_requests() {
        let silent = Silent::new().await;
        let bucket = silent.bucket();
        let patient = ReadOptions {
            timeout: Some(Duration::from_mins(1)),
            ..ReadOptions::default()
        };
        let got = bucket.get_with("k", &patient);
        let got = tokio::time::timeout(Duration::from_millis(20), got).await;
        assert!(got.is_err(), "the read should still be pending");
        let cancelled = async {
            while silent.client.statistics().cancelled == 0 {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        let cancelled = tokio::time::timeout(Duration::from_secs(10), cancelled).await;
        cancelled.expect("the requests were not cancelled");
        // A client whose callers always cancel this early still detects unreachable nodes.
        let view = silent.client.view();
        let is_down = |member: &Member| silent.client.shared().core().peers.is_down(member.id);
        let learned = async {
            while !view.members.iter().any(is_down) {
                let got = bucket.get_with("k", &patient);
                _ = tokio::time::timeout(Duration::from_millis(20), got).await;
            }
        };
        let learned = tokio::time::timeout(Duration::from_secs(10), learned).await;
        learned.expect("no silent node was marked unreachable");
    }
}
