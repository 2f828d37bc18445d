//! Runs the [workers](annulet_replica::workers): their steps on blocking threads, and their actions
//! as tasks.

use super::{actions, in_store, notices};
use crate::metadata::features;
use crate::state::State;
use crate::storage::wrap::Plain;
use crate::{clock, random};
use annulet_protocol::timestamp::Stamp;
use annulet_replica::repair::anti_entropy::Local;
use annulet_replica::rules::RequestContext;
use annulet_replica::workers::{Action, Driver, Kind, Node, Outcome, Runner, Worker};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;

/// Makes a [`task`] of each worker.
pub(super) struct Tasks<'a>(pub(super) &'a Arc<State>);

impl Driver for Tasks<'_> {
    type Driven = BoxFuture<'static, ()>;

    fn drive<W: Worker<Job: Send> + Send + 'static>(self, worker: W) -> Self::Driven {
        task(self.0, worker)
    }
}

/// The future that runs a worker. It ends only if the worker panics, or if the runtime shuts down.
pub(super) fn task<W>(state: &Arc<State>, worker: W) -> BoxFuture<'static, ()>
where
    W: Worker<Job: Send> + Send + 'static,
{
    run(Arc::clone(state), worker).map(drop).boxed()
}

/// Gives `work` the state of this node as the workers read it.
pub(super) fn with_local<T>(state: &State, work: impl FnOnce(Local<'_, Plain<'_>>) -> T) -> T {
    let served = state.served();
    let ranges = state.pipeline.ranges();
    let time = state.pipeline.clock().time();
    let now = clock::read();
    let context = RequestContext {
        now_ms: time.now_ms(now),
        safe_ms: time.safe_ms(now),
        started_ms: state.pipeline.clock().started_ms(&time, now),
        stamp: Stamp::default(),
        clock_trusted: state.pipeline.trusts_clock(),
        time_confirmed: time.was_confirmed(),
        disk_full: false,
        full_quotas: &[],
        view: &served.view,
        unready: &served.unready,
        marks: &ranges.marks(),
    };
    work(Local {
        replica: state.pipeline.replica(),
        store: &Plain(state.pipeline.engine()),
        context,
        fingerprints: &ranges.fingerprints,
        takes_values: state.pipeline.disk().takes_repairs(),
        mono_ms: now.mono_ms,
    })
}

async fn run<W>(state: Arc<State>, worker: W) -> Option<()>
where
    W: Worker<Job: Send> + Send + 'static,
{
    let kind = worker.kind();
    features::await_minimum(&state).await;
    let poll = Duration::from_secs(1);
    while kind.awaits_view() && !state.metadata.begun(clock::now() + poll).await {}
    let mut runner = Runner::new(worker, &state.background.settings, clock::mono_ms());
    let mut views = state.pipeline.view_changes();
    let mut in_flight = JoinSet::new();
    loop {
        let mut ended = Vec::new();
        let pause_ms = runner.pause_ms(clock::mono_ms());
        if pause_ms != Some(0) {
            let pause = Duration::from_millis(pause_ms.unwrap_or(u64::MAX));
            tokio::select! {
                Some(one) = in_flight.join_next() => ended.push(one),
                () = tokio::time::sleep(pause) => {}
                () = woken(&state, kind) => { runner.wake(); continue }
                Ok(()) = views.changed() => { runner.wake(); continue }
            }
        }
        ended.extend(std::iter::from_fn(|| in_flight.try_join_next()));
        // The node is about to stop, and no write that has ended may count as stored.
        if state.pipeline.failed().is_some() {
            return std::future::pending().await;
        }
        // After a panic, the action's job would never come back.
        let outcomes = ended.into_iter().map(|one| one.ok().flatten());
        let outcomes = outcomes.collect::<Option<_>>()?;
        let turned = in_store(&state, move |state| {
            let actions = turn(state, &mut runner, outcomes);
            (runner, actions)
        });
        let actions;
        (runner, actions) = turned.await?;
        for (job, action) in actions {
            in_flight.spawn(carry_out::<W>(Arc::clone(&state), job, action));
        }
    }
}

async fn woken(state: &State, kind: Kind) {
    match kind {
        Kind::Forwarding => state.pipeline.forwarding_queued().await,
        Kind::Eviction => tokio::select! {
            () = state.meters.demanded.notified() => {}
            () = state.pipeline.ranges().groups_changed.notified() => {}
        },
        _ => state.background.wakes[kind as usize].notified().await,
    }
}

fn turn<W: Worker>(
    state: &State,
    runner: &mut Runner<W>,
    outcomes: Vec<(W::Job, Outcome)>,
) -> Vec<(W::Job, Action)> {
    with_local(state, |local| {
        let disk = state.pipeline.disk();
        let space = disk.measure();
        let node = Node {
            local,
            shared: state.workers(),
            settings: &state.background.settings,
            disk: disk.state(),
            takes_copies: space.is_none_or(|space| space.can_catch_up()),
            takes_moves: space.is_none_or(|space| space.headroom_bytes() > 0),
            has_clients: state.pipeline.has_clients(),
            random: random::spread(),
        };
        let plan = runner.turn(&node, outcomes);
        for notice in plan.notices {
            notices::handle(state, runner.kind(), node.local.context.view, notice);
        }
        for kind in plan.wakes {
            state.background.wake(kind);
        }
        plan.actions
    })
}

async fn carry_out<W>(state: Arc<State>, job: W::Job, action: Action) -> Option<(W::Job, Outcome)>
where
    W: Worker<Job: Send> + 'static,
{
    if !matches!(action, Action::Read) {
        return Some((job, actions::carry_out(&state, action).await));
    }
    let read = |state: &State| with_local(state, |local| W::read(&local, job));
    Some((in_store(&state, read).await?, Outcome::Done))
}
