//! A node's part in a rebalance. It clears each token range that it gains and streams it from the
//! current replicas. It drains each range that it loses and then drops it.

pub(crate) mod throttle;

use super::repair::inheritance;
use super::request::ask;
use super::{apply_background, in_store};
use crate::clock;
use crate::metadata::reconcile::held_by;
use crate::state::State;
use crate::storage::wrap::Plain;
use annulet_protocol::codec::request_bytes_max;
use annulet_protocol::message::{Answer, Operation, Refusal, RefusalKind};
use annulet_protocol::rebalance::Copied;
use annulet_replica::rebalance::drain::{Drain, Ended, Round};
use annulet_replica::rebalance::ownership::{OwnershipChange, RangeOwnership};
use annulet_replica::rebalance::rebuild::PROBE_EVERY_MS;
use annulet_replica::rebalance::stream::clear::RangeClearer;
use annulet_replica::rebalance::stream::{PageRequest, Streamer};
use annulet_replica::repair::inheritance::Inheritance;
use annulet_replica::rules::Mutation;
use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;

/// The backoff before a page is retried while this node's disk is full.
const DISK_FULL_BACKOFF: Duration = Duration::from_secs(10);
/// The polling interval while there is nothing to do.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A page request fails if no byte moves for this long.
const PAGE_TIMEOUT: Duration = Duration::from_secs(30);
/// The same for a comparison.
const COMPARE_TIMEOUT: Duration = Duration::from_secs(10);
/// The size limit of the reply to a comparison.
const ANSWER_BYTES_MAX: usize = 1 << 20;
/// The most drain errors that are remembered, so that each is logged once.
const LOGGED_MAX: usize = 10_000;

/// Clears and streams newly assigned ranges until the node stops.
pub(super) async fn run(state: &Arc<State>) {
    let loaded = in_store(state, |state| {
        Streamer::load(&Plain(state.pipeline.engine()))
    });
    match loaded.await {
        Some(Ok(mut streamer)) => {
            let marks = state.pipeline.ranges().marks();
            streamer.restart_unrecovered(&state.view(), &marks, state.node);
            *state.background.streamer() = streamer;
        }
        Some(Err(error)) => {
            // Only progress is lost, so streaming starts over.
            tracing::error!(%error, "failed to read streaming progress");
        }
        None => return,
    }
    let mut clearer = RangeClearer::default();
    let mut followed = None;
    let mut views = state.pipeline.view_changes();
    let start = clock::now();
    let mut under_way = JoinSet::new();
    loop {
        clearer = match clear_ranges(state, clearer).await {
            Some(clearer) => clearer,
            None => return,
        };
        let view = state.view();
        if followed != Some(view.ordinal()) {
            let stale = state.background.streamer().follow(&view, state.node);
            apply_background(state, stale.into_iter().map(Mutation::Task).collect()).await;
            state.background.rate_meter().follow(&view, state.node);
            followed = Some(view.ordinal());
        }
        let states = || state.background.streamer().states(&view, state.node);
        let now_ms = clock::since(start).as_millis();
        let bytes = state.metrics.copied_bytes.get();
        state
            .background
            .rate_meter()
            .sample(now_ms as u64, states, bytes);
        let unready = unready(state);
        while let Some(request) = next(state, &unready) {
            let state = Arc::clone(state);
            under_way.spawn(async move { fetch(&state, request).await });
        }
        tokio::select! {
            Some(_) = under_way.join_next() => {}
            _ = views.changed() => {}
            () = state.background.inherited.notified() => {}
            () = tokio::time::sleep(POLL_INTERVAL) => {}
        }
        // Requests to a dead node fail at once, so this loop may never have to wait.
        tokio::task::yield_now().await;
        while under_way.try_join_next().is_some() {}
    }
}

/// Probes replicas, to find out which of this node's moves are rebuilds and which sources are down.
pub(super) async fn probe(state: &Arc<State>) {
    loop {
        tokio::time::sleep(Duration::from_millis(PROBE_EVERY_MS)).await;
        let suspects = state.background.streamer().suspects(clock::now_ms());
        let answers = held_by(state, suspects.clone()).await;
        let rebuilds = &mut state.background.streamer().rebuilds;
        let leaving = rebuilds.suspects();
        for node in suspects {
            let has_answered = answers.contains_key(&node);
            if !has_answered && !rebuilds.is_dead(node) && leaving.contains(&node) {
                tracing::info!(%node, "rebuilding the replicas of an unreachable node");
            }
            rebuilds.handle_probe(node, has_answered);
        }
    }
}

/// Clears the newly assigned ranges, if any. `None`: the node is stopping.
async fn clear_ranges(state: &Arc<State>, mut clearer: RangeClearer) -> Option<RangeClearer> {
    loop {
        let served = state.served();
        if served.unready.is_empty() {
            return Some(clearer);
        }
        let stepped = in_store(state, move |state| {
            let store = Plain(state.pipeline.engine());
            let tasks = clearer.step(&store, &served.view, &served.unready);
            (clearer, tasks)
        });
        let tasks;
        (clearer, tasks) = stepped.await?;
        match tasks {
            Ok(tasks) => {
                apply_background(state, tasks.into_iter().map(Mutation::Task).collect()).await
            }
            Err(error) => {
                tracing::error!(%error, "failed to clear a newly assigned token range");
                return Some(clearer);
            }
        }
        if state.pipeline.failed().is_some() {
            return None;
        }
    }
}

/// The next page to request.
fn next(state: &State, unready: &[OwnershipChange]) -> Option<PageRequest> {
    let mut streamer = state.background.streamer();
    streamer.next(state.node, unready, clock::now_ms())
}

/// The token ranges that must be cleared, or inherit their marks, before they are streamed.
fn unready(state: &State) -> Vec<OwnershipChange> {
    let mut unready = state.served().unready.to_vec();
    unready.extend(
        inheritance::pending(state)
            .iter()
            .flat_map(Inheritance::pending),
    );
    unready
}

/// A page request in flight. Dropping it schedules a retry.
struct PendingPage<'a> {
    state: &'a State,
    request: Option<PageRequest>,
}

impl PendingPage<'_> {
    /// Marks the request as handled, so that dropping it schedules no retry.
    fn end(mut self) {
        self.request = None;
    }
}

impl Drop for PendingPage<'_> {
    fn drop(&mut self) {
        if let Some(request) = &self.request {
            let now_ms = clock::now_ms();
            self.state.background.streamer().put_off(request, now_ms);
        }
    }
}

/// Fetches a page and merges it.
async fn fetch(state: &Arc<State>, mut request: PageRequest) {
    let source = request.source;
    let page_bytes = request.asked.bytes_max as usize;
    let asked = PendingPage {
        state,
        request: Some(request.clone()),
    };
    let (bytes, priority) = {
        let rebuilds = &state.background.streamer().rebuilds;
        // Retries of a dead source must not make a blocked rebuild slow down other pages.
        let bytes = if rebuilds.is_dead(source) {
            0
        } else {
            page_bytes
        };
        (bytes, rebuilds.priority(request.asked.from))
    };
    let throttle = &state.background.throttle;
    let Some(passed) = throttle
        .pass(bytes, priority, clock::now() + PAGE_TIMEOUT)
        .await
    else {
        return;
    };
    let compared = in_store(state, move |state| {
        let store = Plain(state.pipeline.engine());
        let fingerprints = &state.pipeline.ranges().fingerprints;
        let compared = request.compare(&store, fingerprints, &state.view());
        compared.map(|()| request)
    });
    let request = match compared.await {
        Some(Ok(request)) => request,
        Some(Err(error)) => {
            tracing::error!(%error, "failed to read local data of a token range that is being \
                                     streamed");
            return;
        }
        None => return,
    };
    let longest = request_bytes_max(state.view().value_bytes_max as usize);
    let question = vec![Operation::StreamRange(request.asked.clone())];
    let sent = clock::now();
    let answers = ask(state, source, question, PAGE_TIMEOUT, longest + page_bytes).await;
    match answers.map(|mut answers| answers.pop()) {
        Ok(Some(Answer::Copied(page))) => {
            let bytes = page.bytes();
            let took_ms = clock::since(sent).as_millis() as u64;
            passed.had(bytes);
            let background = &state.background;
            background
                .streamer()
                .handle_arrival(&request, bytes, took_ms);
            take(state, asked, &request, page).await;
        }
        Ok(Some(Answer::Refused(refusal))) if is_busy(refusal.kind) => {}
        Ok(Some(Answer::Refused(refusal))) if refusal.kind == RefusalKind::Corrupt => {
            asked.end();
            handle_corruption(state, &request, &refusal);
        }
        other => {
            tracing::debug!(
                owner = %source, ?other,
                "a replica did not return a page of a token range"
            );
            asked.end();
            state.background.streamer().handle_failure(&request);
        }
    }
}

/// Handles a source replica that cannot read the page because of corruption.
fn handle_corruption(state: &State, request: &PageRequest, refusal: &Refusal) {
    if state.background.streamer().handle_corruption(request) {
        tracing::error!(
            owner = %request.source,
            why = refusal.message,
            "a source replica cannot read part of a token range; check its disk. If too few other \
             replicas have the range, the rebalance of this partition is blocked, and `annulet \
             cluster status` shows what to do"
        );
    }
}

/// Whether a refusal means that the replica is up but overloaded.
fn is_busy(kind: RefusalKind) -> bool {
    matches!(kind, RefusalKind::Overloaded | RefusalKind::TooLate)
}

/// Whether a write was refused because this node's disk is full.
fn is_full(answer: &Answer) -> bool {
    matches!(answer, Answer::Refused(refusal) if refusal.kind == RefusalKind::Full)
}

/// Merges a page.
async fn take(state: &State, asked: PendingPage<'_>, request: &PageRequest, page: Copied) {
    // Catching up on a range that it already holds may use most of the disk reserve, but not all.
    if !page.entries.is_empty() && !state.pipeline.disk().takes_copies() {
        tokio::time::sleep(DISK_FULL_BACKOFF).await;
        return;
    }
    let bytes = page.bytes();
    let tasks = state.background.streamer().handle_answer(request, page);
    let mutations = tasks.iter().cloned().map(Mutation::Task).collect();
    let has_clients = state.background.throttle.has_clients();
    let turn = state.background.written.turn(has_clients).await;
    let noted = state.pipeline.apply_background(mutations).await;
    drop(turn);
    match noted {
        Ok(Some(answers)) if answers.iter().any(is_full) => {
            // The source is not at fault, and fetching more would be useless.
            tokio::time::sleep(DISK_FULL_BACKOFF).await;
            drop(asked);
        }
        Ok(Some(answers)) => {
            asked.end();
            let mut streamer = state.background.streamer();
            streamer.handle_done(request, &tasks, &answers);
            state.metrics.copied_bytes.inc_by(bytes as u64);
        }
        // The write stage is full or the node is stopping, so the source is not at fault.
        Ok(None) | Err(_) => drop(asked),
    }
}

/// Drains the ranges that this node has lost, until it stops.
pub(super) async fn hand_over(state: &Arc<State>) {
    let mut drain_state = Drain::default();
    let mut logged = HashSet::new();
    loop {
        let looked = in_store(state, move |state| {
            let store = Plain(state.pipeline.engine());
            let view = &state.view();
            // A removed node keeps its data for the operator.
            if view.member(state.node).is_none() {
                return (drain_state, Ok(None));
            }
            let round = RangeOwnership::load(&store).and_then(|noted| {
                drain_state.round(&store, view, state.node, &noted, clock::now_ms())
            });
            (drain_state, round)
        });
        let round;
        (drain_state, round) = match looked.await {
            Some(looked) => looked,
            None => return,
        };
        match round {
            Ok(Some(round)) => {
                let Some(ended) = compare(state, round).await else {
                    return;
                };
                log_corruption(state, &mut logged, &ended);
                let tasks = drain_state.handle_end(ended, clock::now_ms());
                apply_background(state, tasks.into_iter().map(Mutation::Task).collect()).await;
            }
            Ok(None) => tokio::time::sleep(POLL_INTERVAL).await,
            Err(error) => {
                tracing::error!(%error, "failed to read a token range that is being drained");
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
    }
}

/// Logs the data that cannot be drained, once per range and cause. The drain retries every few
/// seconds while any of it may be readable.
fn log_corruption(state: &State, logged: &mut HashSet<String>, ended: &Ended) {
    let mut is_new = |what: String| {
        if logged.len() >= LOGGED_MAX {
            logged.clear();
        }
        logged.insert(what)
    };
    for key in ended.corrupt() {
        if !is_new(format!("{key:?}")) {
            continue;
        }
        state.metrics.corrupt.inc();
        tracing::error!(
            ?key,
            "cannot drain a corrupt record: it stays on this node, and the new replicas keep the \
             version from the other replicas. Check this node's disk"
        );
    }
    if let Some(((from, until), error)) = ended.unreadable()
        && is_new(format!("{from:?} {error}"))
    {
        state.metrics.corrupt.inc();
        tracing::error!(
            ?from,
            ?until,
            %error,
            "cannot read or drain part of the store. Corrupt data stays on this node, and the new \
             replicas keep the version from the other replicas; other read errors are retried. \
             Check this node's disk"
        );
    }
}

/// Compares records with their replicas, and sends those that are missing. `None`: the runtime is
/// shutting down.
pub(super) async fn compare(state: &Arc<State>, mut round: Round) -> Option<Ended> {
    loop {
        let mut asked = JoinSet::new();
        for (source, operations) in round.questions() {
            let state = state.clone();
            asked.spawn(async move {
                let answers = ask(
                    &state,
                    source,
                    operations,
                    COMPARE_TIMEOUT,
                    ANSWER_BYTES_MAX,
                )
                .await;
                (source, answers)
            });
        }
        for (source, answers) in asked.join_all().await {
            match answers {
                Ok(answers) => round.take(source, &answers),
                Err(why) => {
                    tracing::debug!(owner = %source, %why, "failed to drain records to a replica")
                }
            }
        }
        let ended = in_store(state, move |state| {
            round.end(&Plain(state.pipeline.engine()), &state.view())
        });
        match ended.await? {
            Ok(next) => round = next,
            Err(ended) => return Some(ended),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Server;
    use crate::support::{Authority, NODE, alone};
    use annulet_protocol::hash::{KeyHash, storage_key};
    use annulet_protocol::ids::NodeId;
    use annulet_protocol::rebalance::{CopiedEntry, StreamRange};
    use annulet_replica::rebalance::ownership::OwnershipChange;
    use annulet_replica::rebalance::stream::PAGE_BYTES;
    use annulet_replica::rebalance::throttle::Priority;
    use annulet_replica::rules::Task;
    use annulet_replica::storage::{Batch, Change, Family, Slice, Span, Store, StoreError};
    use bytes::Bytes;
    use futures_util::FutureExt;

    /// A page request to a replica that does not exist.
    fn page_request() -> PageRequest {
        PageRequest {
            source: NodeId(NODE.0 + 1),
            asked: StreamRange {
                node: NODE,
                since: 1,
                from: KeyHash(0),
                until: KeyHash(0),
                after: Bytes::new(),
                last: Bytes::new(),
                digest: None,
                fingerprint: None,
                bytes_max: PAGE_BYTES as u32,
            },
        }
    }

    /// A store whose files cannot be opened.
    struct UnreadableStore;

    impl UnreadableStore {
        fn why() -> StoreError {
            StoreError::Unreadable("IO error".into())
        }
    }

    impl Store for UnreadableStore {
        fn read(&self, _: Family, keys: &[Bytes]) -> Vec<Result<Option<Bytes>, StoreError>> {
            keys.iter().map(|_| Err(Self::why())).collect()
        }

        fn range(&self, _: Family, _: &Span) -> Result<Slice, StoreError> {
            Err(Self::why())
        }

        fn buckets(&self) -> Result<Vec<u32>, StoreError> {
            Ok(vec![1])
        }

        fn write(&self, _: Batch) -> Result<(), StoreError> {
            Ok(())
        }

        fn sync(&self) -> Result<(), StoreError> {
            Ok(())
        }
    }

    #[tokio::test]
    async fn persistently_unreadable_range_is_counted_as_corrupt_once() {
        let directory = tempfile::tempdir().unwrap();
        let config = alone(directory.path(), &Authority::new());
        let server = Server::bind(config).await.unwrap();
        let state = &server.state;
        let lost = OwnershipChange {
            from: KeyHash(0),
            until: KeyHash(u64::MAX),
            least: 1,
            most: u8::MAX,
            bucket: None,
        };
        let noted = RangeOwnership {
            lost: vec![lost],
            ..RangeOwnership::default()
        };
        let mut handover = Drain::default();
        let mut reported = HashSet::new();
        for now_ms in [0, 10_000, 20_000] {
            let round = handover.round(&UnreadableStore, &state.view(), NODE, &noted, now_ms);
            let round = round.unwrap().expect("the drain was not retried");
            let ended = round.end(&UnreadableStore, &state.view()).unwrap_err();
            assert!(ended.unreadable().is_some());
            log_corruption(state, &mut reported, &ended);
            handover.handle_end(ended, now_ms);
        }
        assert_eq!(state.metrics.corrupt.get(), 1);
    }

    #[tokio::test]
    async fn range_drained_key_by_key_is_cleared_when_it_is_regained() {
        let directory = tempfile::tempdir().unwrap();
        let config = alone(directory.path(), &Authority::new());
        let server = Server::bind(config).await.unwrap();
        let state = &server.state;
        let store = Plain(state.pipeline.engine());
        let gained = OwnershipChange {
            from: KeyHash(0),
            until: KeyHash(u64::MAX),
            least: 1,
            most: u8::MAX,
            bucket: None,
        };
        let is_removed = || {
            let tasks = RangeClearer::default().step(&store, &state.view(), &[gained]);
            match tasks.unwrap()[..] {
                [Task::Ready { empty, .. }] => !empty,
                ref other => panic!("{other:?}"),
            }
        };
        assert!(
            !is_removed(),
            "a range that never held data needs no clearing"
        );
        let keys: Vec<_> = (0..10_000)
            .map(|at| storage_key(KeyHash(at), 1, b"k"))
            .collect();
        let put = |key: &Bytes| Change::Put(Family::Records, key.clone(), Bytes::new());
        store.write(keys.iter().map(put).collect()).unwrap();
        let delete = |key| Change::Delete(Family::Records, key);
        store.write(keys.into_iter().map(delete).collect()).unwrap();
        assert!(is_removed());
    }

    #[tokio::test]
    async fn page_fetches_go_through_the_throttle() {
        let directory = tempfile::tempdir().unwrap();
        let config = alone(directory.path(), &Authority::new());
        let server = Server::bind(config).await.unwrap();
        fetch(&server.state, page_request()).await;
        // The very first page waits until the baseline client latency is known. So this page passes
        // at once only if the fetch went through the throttle.
        let gate = &server.state.background.throttle;
        let passed = gate.pass(PAGE_BYTES, Priority::Normal, clock::now()).await;
        assert!(passed.is_some(), "the fetch bypassed the throttle");
    }

    #[tokio::test]
    async fn throttle_honors_the_configured_minimum_rate() {
        let directory = tempfile::tempdir().unwrap();
        let mut config = alone(directory.path(), &Authority::new());
        config.limits.copy_bytes_per_second_min = 1 << 34;
        let server = Server::bind(config).await.unwrap();
        let gate = &server.state.background.throttle;
        let _first = gate
            .pass(64 << 20, Priority::Normal, clock::now() + PAGE_TIMEOUT)
            .await;
        // At the default rate, those bytes would delay the next page by two seconds.
        let soon = clock::now() + Duration::from_secs(1);
        assert!(
            gate.pass(PAGE_BYTES, Priority::Normal, soon)
                .await
                .is_some()
        );
    }

    #[tokio::test]
    async fn missing_entries_are_not_written_while_the_disk_is_nearly_full() {
        let directory = tempfile::tempdir().unwrap();
        let mut config = alone(directory.path(), &Authority::new());
        config.limits.disk_reserve_bytes = u64::MAX;
        let server = Server::bind(config).await.unwrap();
        let state: &State = &server.state;
        let lacking = CopiedEntry {
            key: Bytes::from_static(b"key"),
            entry: Bytes::new(),
            value: None,
        };
        // A page without missing entries still records the streaming progress.
        for (entries, written) in [(vec![lacking], 0), (Vec::new(), 1)] {
            let before = state.metrics.writes.get();
            let asked = PendingPage {
                state,
                request: None,
            };
            let page = Copied {
                entries,
                reached: None,
            };
            // The first poll queues every write.
            let _ = take(state, asked, &page_request(), page).now_or_never();
            assert_eq!(state.metrics.writes.get() - before, written);
        }
    }
}
