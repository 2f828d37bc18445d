//! A node's lifecycle, from startup to shutdown.

use crate::background::{self, Background};
use crate::budget::Budget;
use crate::clock;
use crate::config::{Config, message_bytes_min};
use crate::delegate::Delegate;
use crate::descriptors;
use crate::disk::Disk;
use crate::error::{DirectoryError, ServerError};
use crate::http::accept;
use crate::metadata::first_view::{self, FirstView};
use crate::metadata::founding::Notice;
use crate::metadata::membership::{self, Membership};
use crate::metadata::{self, Ended, Metadata};
use crate::meters::Meters;
use crate::metrics::Metrics;
use crate::peers::incarnation::{KnownIncarnations, check_not_stray};
use crate::peers::link::Links;
use crate::peers::{self, Peers};
use crate::pipeline::ranges::Ranges;
use crate::pipeline::served::{Current, ServedView};
use crate::pipeline::{Parts, Pipeline};
use crate::random;
use crate::state::State;
use crate::storage::Engine;
use crate::storage::identity::{DataDirectory, Identity, Owner, Suspicion};
use crate::storage::open::open;
use crate::storage::wrap::Plain;
use crate::tls::{Reload, Tls};
use annulet_protocol::ids::{Incarnation, NodeId};
use annulet_protocol::view::View;
use annulet_replica::metadata::incarnation::{self, StoreIncarnations};
use annulet_replica::metadata::open::{OpenError, Opened, is_begun, open as open_stored_log};
use annulet_replica::metadata::{MetadataLog, resync};
use annulet_replica::rebalance::ownership::RangeOwnership;
use annulet_replica::repair::marks::Loss;
use annulet_replica::rules::Replica;
use annulet_replica::storage::{Batch, Store, StoreError, safe_time};
use annulet_replica::storage::{Change, Family, Span};
use futures_util::future::select_all;
use port::Port;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinHandle;

mod port;
#[cfg(test)]
mod tests;

/// How long a node whose store failed keeps answering with errors before it exits.
const FAILED_STOP: Duration = Duration::from_secs(1);

/// How long the last writes and the final flush may take before the store's background work is
/// cancelled. Both can wait for compaction.
const FINISH_MAX: Duration = Duration::from_secs(3);
/// The time after that for closing the store and exiting.
const CLOSE_MAX: Duration = Duration::from_secs(2);
/// The part of that time for the tasks that cannot be aborted, such as a worker's step.
const RELEASE_MAX: Duration = Duration::from_secs(1);

/// A node that has opened its data and is listening. [`Server::run`] makes it serve.
pub struct Server {
    listener: TcpListener,
    pub(crate) state: Arc<State>,
    tls: Arc<Tls>,
    connections_max: usize,
    /// Dropped last, so that the directory stays locked while anything may write to it.
    directory: DataDirectory,
}

impl std::fmt::Debug for Server {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Server")
            .field("node", &self.state.node)
            .finish_non_exhaustive()
    }
}

impl Server {
    /// Loads the configured files, opens the data and starts listening. It blocks its thread during
    /// disk reads. A node with `peers` answers health checks meanwhile, and without data it waits
    /// for its peers indefinitely.
    ///
    /// # Errors
    /// If the node cannot start. The message says what to do.
    pub async fn bind(config: Config) -> Result<Self, ServerError> {
        Self::opened(config, None).await
    }

    /// Like [`Server::bind`], but uses an existing listener instead of binding `listen`.
    ///
    /// # Errors
    /// The same as [`Server::bind`].
    pub async fn with_listener(config: Config, listener: TcpListener) -> Result<Self, ServerError> {
        Self::opened(config, Some(listener)).await
    }

    /// Boxed, so that it is compiled with this crate, as [`Tasks::start`] is.
    fn opened(config: Config, listener: Option<TcpListener>) -> Opening {
        Box::pin(Self::build(config, listener, open))
    }

    async fn build(
        config: Config,
        listener: Option<TcpListener>,
        open: impl FnOnce(&Config, Owner) -> Result<OpenedStore, DirectoryError>,
    ) -> Result<Self, ServerError> {
        config.validate().map_err(ServerError::Config)?;
        check_not_stray(&config.data)?;
        let first = FirstView::of(&config)?;
        if let FirstView::File(view, ..) = &first {
            check_memory(&config, view)?;
        }
        let cluster = first.cluster();
        let level = first.feature_level();
        let tls = Arc::new(Tls::load(&config, cluster)?);
        let notice = Arc::default();
        let port = Port::open(&config, listener, cluster, &tls, &notice)?;
        let (mut directory, engine) = open(&config, owner(&first)?)?;
        let node = directory.identity().node;
        let marks = marks_of(&config, &first, directory.identity(), &*engine)?;
        suspect_metadata(directory.suspicion(), &*engine)?;
        let metrics = first_metrics(directory.suspicion(), &*engine)?;
        let log = load_log(&config, first, &mut directory, &tls, &notice, &*engine).await?;
        let view = Arc::clone(log.view());
        let membership = Membership::of(&config, directory.identity(), &view);
        let current = Arc::new(Current::new(first_served(&*engine, Arc::clone(&view))?));
        tls.set_revoked(view.revoked());
        let ranges = open_ranges(&mut directory, &*engine)?;
        let listener = port.into_listener(&config).await?;
        let memory = Budget::new(config.limits.message_bytes);
        let parts = Parts {
            clock: open_clock(&*engine)?,
            ranges,
            replica: Replica {
                hint_bytes_max: config.limits.hint_bytes,
                ..Replica::new(node, directory.start())
            },
            engine,
            disk: Disk::new(&config.data, config.disk_bounds()),
            current: Arc::clone(&current),
            metrics: metrics.clone(),
            memory: memory.clone(),
        };
        let state = State {
            node,
            start: directory.start(),
            open_data: config.open_data,
            frames: config.frames,
            pipeline: Pipeline::start(parts, &config.limits)?,
            peers: Peers::new(node, &config.limits),
            links: Links::new(Arc::clone(&tls)),
            known: KnownIncarnations::new(node, marks, config.data),
            membership,
            background: Background::new(&config.limits),
            delegate: Delegate::new(),
            meters: Meters::default(),
            metrics,
            memory,
            stopping: AtomicBool::new(false),
            metadata: Metadata::new(log, current, Incarnation(random::bytes()?), level),
            limits: config.limits,
            seeds: [config.join, config.peers].concat(),
        };
        Ok(Self {
            listener,
            connections_max: descriptors::connections(&state.limits),
            state: Arc::new(state),
            tls,
            directory,
        })
    }

    /// The address that it listens on.
    ///
    /// # Errors
    /// If the operating system cannot report it.
    pub fn local_addr(&self) -> std::io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    /// This node's id.
    pub fn node(&self) -> NodeId {
        self.state.node
    }

    /// A function that tells whether the node is ready, and its state, as `/readyz` does. It
    /// returns `None` once the server is gone.
    pub fn readiness(&self) -> impl Fn() -> Option<(bool, &'static str)> + Send + Sync + use<> {
        let state = Arc::downgrade(&self.state);
        move || {
            let readiness = state.upgrade()?.readiness();
            Some((readiness.is_ready(), readiness.as_str()))
        }
    }

    /// The longest time that the server needs to stop if its disk responds. A thread that is
    /// blocked on the disk cannot be interrupted, so the process should exit after this time.
    pub fn stop_limit(&self) -> Duration {
        Duration::from_millis(self.state.limits.stop_ms) + FINISH_MAX + CLOSE_MAX
    }

    /// Serves until `shutdown` is done, the store fails or a task dies, and then finishes the
    /// requests in flight. `shutdown` is dropped as soon as the server begins to stop.
    ///
    /// # Errors
    /// [`ServerError::StoreFailed`]: writes that were not acknowledged may or may not be stored.
    /// [`ServerError::TaskDied`] after a bug.
    pub async fn run(self, shutdown: impl Future<Output = ()>) -> Result<(), ServerError> {
        let Self {
            listener,
            state,
            tls,
            connections_max,
            directory,
        } = self;
        tracing::info!(
            node = %state.node,
            cluster = %state.view().cluster,
            epoch = state.view().epoch,
            address = listener.local_addr().ok().map(tracing::field::display),
            "serving"
        );
        let mut tasks = Tasks::start(listener, &state, &tls, connections_max);
        let (failed, died) = tokio::select! {
            () = shutdown => (false, None),
            () = state.pipeline.failure() => (true, None),
            task = tasks.died() => (true, Some(task)),
        };
        state.stopping.store(true, Ordering::Release);
        state.pipeline.stop_polls();
        tracing::info!("stopping");
        tasks.stop(failed).await;
        let ended = state.metadata.ended();
        let node = state.node;
        let finished = close(Arc::clone(&state)).await;
        let has_crashed = died.is_some() && ended.is_none();
        directory.close(finished.is_none() && !has_crashed);
        release(state).await;
        match ended {
            Some(Ended::Forked(why)) => return Err(ServerError::Forked(why)),
            Some(Ended::Refused(why)) => return Err(ServerError::Refused(why)),
            Some(Ended::Left) => return Err(ServerError::Left { node }),
            Some(Ended::Lost { why, by }) => return Err(ServerError::Lost { node, why, by }),
            Some(Ended::Duplicate { address }) => {
                return Err(ServerError::Duplicate { node, address });
            }
            None => {}
        }
        // Tasks also return when the store fails, which is then the cause.
        match (finished, died) {
            (Some(why), _) => Err(ServerError::StoreFailed(why)),
            (None, Some(task)) => Err(ServerError::TaskDied(task)),
            (None, None) => Ok(()),
        }
    }
}

/// The future that opens a server.
type Opening = Pin<Box<dyn Future<Output = Result<Server, ServerError>> + Send>>;

/// A data directory and the storage engine that is open in it.
type OpenedStore = (DataDirectory, Arc<dyn Engine>);

/// The long-running tasks of a server.
struct Tasks {
    stop: watch::Sender<bool>,
    serving: JoinHandle<()>,
    background: JoinHandle<&'static str>,
    others: [(&'static str, JoinHandle<()>); 3],
}

impl Tasks {
    /// Not generic or async, so that the tasks are compiled once with this crate, and not again in
    /// every program that runs a server.
    fn start(
        listener: TcpListener,
        state: &Arc<State>,
        tls: &Arc<Tls>,
        connections_max: usize,
    ) -> Self {
        let (stop, stopped) = watch::channel(false);
        let serving = accept::serve(
            listener,
            state.clone(),
            tls.clone(),
            connections_max,
            stopped,
        );
        Self {
            stop,
            serving: tokio::spawn(serving),
            background: tokio::spawn(background::run(state.clone())),
            others: [
                ("metadata", tokio::spawn(metadata::run(state.clone()))),
                ("peers", tokio::spawn(peers::run(state.clone()))),
                (
                    "certificates",
                    tokio::spawn(watch_certificates(state.clone(), tls.clone())),
                ),
            ],
        }
    }

    /// Waits until a task panics or returns, and gives its name.
    async fn died(&mut self) -> &'static str {
        let names = self.others.each_ref().map(|(name, _)| *name);
        let others = select_all(self.others.iter_mut().map(|(_, task)| task));
        tokio::select! {
            _ = &mut self.serving => "accept",
            name = &mut self.background => name.unwrap_or("background"),
            (_, ended, _) = others => names[ended],
        }
    }

    /// Aborts the other tasks, and waits for the requests in flight, only briefly if `failed`.
    async fn stop(self, failed: bool) {
        self.background.abort();
        self.others.iter().for_each(|(_, task)| task.abort());
        if self.serving.is_finished() {
            return;
        }
        // This fails only if the accept loop has already exited.
        let _ = self.stop.send(true);
        let aborter = self.serving.abort_handle();
        if failed {
            drop(tokio::time::timeout(FAILED_STOP, self.serving).await);
        } else {
            drop(self.serving.await);
        }
        aborter.abort();
    }
}

/// Runs [`finish`], and cancels the store's background work when that is done or overdue.
async fn close(state: Arc<State>) -> Option<String> {
    let finishing = Arc::clone(&state);
    let mut finishing = tokio::task::spawn_blocking(move || finish(&finishing));
    let in_time = tokio::time::timeout(FINISH_MAX, &mut finishing).await;
    let cancelled = tokio::task::spawn_blocking(move || state.pipeline.engine().cancel()).await;
    let finished = match in_time {
        Ok(finished) => finished,
        Err(_) => finishing.await,
    };
    cancelled
        .and(finished)
        .unwrap_or_else(|panic| Some(panic.to_string()))
}

/// Closes the store once no task uses it, so that this process can open it again.
async fn release(state: Arc<State>) {
    let deadline = clock::now() + RELEASE_MAX;
    while Arc::strong_count(&state) > 1 && clock::now() < deadline {
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    drop(tokio::task::spawn_blocking(move || drop(state)).await);
}

/// Stops the pipeline, and flushes the store if it is healthy. Returns the store's failure, if any,
/// including one of the final sync.
fn finish(state: &State) -> Option<String> {
    state.pipeline.stop();
    if let Some(why) = state.pipeline.failed() {
        return Some(why);
    }
    if let Err(error) = state.pipeline.engine().flush_memtables() {
        tracing::warn!(%error, "failed to flush the store; the next start will replay the \
                                write-ahead log");
    }
    tracing::info!("stopped");
    None
}

fn owner(first: &FirstView) -> Result<Owner, ServerError> {
    Ok(Owner {
        cluster: first.cluster(),
        claim: first.claim()?,
        incarnation: Incarnation(random::bytes()?),
        start: Incarnation(random::bytes()?),
        now_ms: clock::now_ms(),
    })
}

/// Loads the known store incarnations, and records this node's own. That must be the store's first
/// write, or an empty store could be mistaken for one that was in use.
fn marks_of(
    config: &Config,
    first: &FirstView,
    identity: &Identity,
    engine: &dyn Engine,
) -> Result<StoreIncarnations, ServerError> {
    let store = Plain(engine);
    let failed = |error: StoreError| DirectoryError::Store {
        directory: config.data.clone(),
        why: error.to_string(),
    };
    let mut marks = StoreIncarnations::load(&store).map_err(failed)?;
    let is_empty = !is_begun(&store).map_err(failed)?;
    let node = identity.node;
    let noted = if identity.suspicion.torn_tail {
        incarnation::after_torn_tail(marks.of(node))
    } else {
        marks.of(node)
    };
    let own = incarnation::at_start(
        noted,
        identity.incarnation,
        is_empty && first.needs_witnesses(),
    );
    // Peers will learn this incarnation, so it must survive a crash. It is written even if
    // unchanged, because it may have been read from an unsynced log.
    store
        .write(vec![incarnation::note(node, own)])
        .map_err(failed)?;
    store.sync().map_err(failed)?;
    marks.set(node, own);
    Ok(marks)
}

fn open_clock(engine: &dyn Engine) -> Result<clock::ClusterClock, ServerError> {
    let safe_ms = safe_time::load(&Plain(engine));
    let safe_ms = safe_ms.map_err(|error| ServerError::StoreFailed(error.to_string()))?;
    Ok(clock::ClusterClock::new(safe_ms))
}

/// Reports a crash of the previous run, which could not do so itself. A node that is stopped while
/// it waits for its cluster records no clean stop either, but has not crashed.
fn first_metrics(suspicion: Suspicion, engine: &dyn Engine) -> Result<Arc<Metrics>, ServerError> {
    let metrics = Metrics::new();
    if suspicion.unclean_stop && is_begun(&Plain(engine)).map_err(OpenError::Store)? {
        tracing::warn!(
            "the previous run did not stop cleanly; see the end of its log for the cause"
        );
        let now_seconds = (clock::now_ms() / 1_000).cast_signed();
        metrics.about.unclean_start_seconds.set(now_seconds);
    }
    Ok(Arc::new(metrics))
}

/// Marks the metadata log for recovery if it may have lost a synced write.
fn suspect_metadata(suspicion: Suspicion, engine: &dyn Engine) -> Result<(), ServerError> {
    if suspicion.torn_tail {
        let noted = engine.write(vec![resync::mark()]);
        let noted = noted.and_then(|()| engine.sync());
        noted.map_err(|error| ServerError::StoreFailed(error.to_string()))?;
    }
    Ok(())
}

/// Deletes the notes in which releases up to 0.8.0 listed the `siblings` keys to replicate. They
/// name keys, which an erasure must not leave behind.
fn delete_replication_notes(engine: &dyn Engine) -> Result<(), StoreError> {
    let span = Span::prefix(&[3], 1, usize::MAX);
    if Plain(engine)
        .range(Family::Notes, &span)?
        .entries
        .is_empty()
    {
        return Ok(());
    }
    engine.write(vec![Change::DeleteRange(
        Family::Notes,
        span.from,
        span.until,
    )])
}

/// Marks the ranges that may have lost writes for recovery. The store then holds all that must be
/// recovered, so the data directory forgets why.
fn open_ranges(directory: &mut DataDirectory, engine: &dyn Engine) -> Result<Ranges, ServerError> {
    let Suspicion {
        torn_tail,
        unclean_stop,
    } = directory.suspicion();
    let ranges = delete_replication_notes(engine)
        .and_then(|()| Ranges::open(engine, Loss::after(torn_tail, unclean_stop)));
    let ranges = ranges.map_err(|error| ServerError::StoreFailed(error.to_string()))?;
    directory.clear_suspicion()?;
    Ok(ranges)
}

/// Loads the stored metadata log, or starts one from the first view.
async fn load_log(
    config: &Config,
    first: FirstView,
    directory: &mut DataDirectory,
    tls: &Tls,
    notice: &Notice,
    engine: &dyn Engine,
) -> Result<MetadataLog, ServerError> {
    let node = directory.identity().node;
    let (file, earlier) = if is_begun(&Plain(engine)).map_err(OpenError::Store)? {
        (first.of_file(), Batch::new())
    } else {
        let (view, earlier) = first.get(config, node, tls, notice).await?;
        // Check before storing the view, so that a failed start leaves the store empty.
        check_memory(config, &view)?;
        if !config.peers.is_empty() {
            directory.set_predecessor(membership::predecessor(&view, node, config.advertised()))?;
        }
        (Some(view), earlier)
    };
    let log = open_log(engine, node, file, earlier)?;
    check_memory(config, log.view())?;
    first_view::warn_of_differences(config, log.view(), node);
    Ok(log)
}

/// Opens the metadata log. A new one starts with the view in `file` and the `earlier` records.
fn open_log(
    engine: &dyn Engine,
    node: NodeId,
    file: Option<View>,
    earlier: Batch,
) -> Result<MetadataLog, ServerError> {
    let store = Plain(engine);
    let Opened {
        log,
        mut batch,
        ignored,
        left,
    } = open_stored_log(&store, node, file)?;
    if left {
        return Err(ServerError::Left { node });
    }
    batch.extend(earlier);
    if !batch.is_empty() {
        // A view that other nodes can fetch must survive a power failure.
        let failed = |error: StoreError| ServerError::StoreFailed(error.to_string());
        store.write(batch).map_err(failed)?;
        store.sync().map_err(failed)?;
    }
    for what in ignored {
        tracing::warn!(
            what,
            "ignoring part of the cluster file: it describes the first epoch, and the cluster has \
             changed since; change buckets with `annulet bucket`"
        );
    }
    Ok(log)
}

/// Checks that `limits.message_bytes` holds two requests with the largest value.
fn check_memory(config: &Config, view: &View) -> Result<(), ServerError> {
    let is = config.limits.message_bytes;
    let values = view.value_bytes_max;
    let least = message_bytes_min(values);
    if is < least {
        Err(ServerError::Config(format!(
            "limits.message_bytes is {is}; with values of up to {values} bytes it must be at \
             least {least}"
        )))
    } else {
        Ok(())
    }
}

/// The view in effect at startup.
fn first_served(engine: &dyn Engine, view: Arc<View>) -> Result<Arc<ServedView>, ServerError> {
    let noted = RangeOwnership::load(&Plain(engine));
    let noted = noted.map_err(|error| ServerError::StoreFailed(error.to_string()))?;
    let served = Arc::new(ServedView::new(view));
    Ok(served.with_unready(noted.unready))
}

async fn watch_certificates(state: Arc<State>, tls: Arc<Tls>) {
    tokio::select! {
        () = reload_certificates(&state, &tls) => {}
        () = follow_revocations(&state, &tls) => {}
    }
}

async fn follow_revocations(state: &State, tls: &Tls) {
    let mut changes = state.metadata.changes();
    loop {
        tls.set_revoked(state.view().revoked());
        if changes.changed().await.is_err() {
            return;
        }
    }
}

/// Reloads changed certificates, periodically and on SIGHUP.
async fn reload_certificates(state: &State, tls: &Arc<Tls>) {
    let mut hangup = Hangup::new();
    let every = Duration::from_millis(state.limits.certificates_ms);
    let mut warned = None;
    loop {
        let now_ms = clock::now_ms();
        let expiry_ms = tls.expiry().imminent_ms(now_ms);
        // Once a day, and at the expiry.
        let warning = expiry_ms.map(|ms| (ms, now_ms / 86_400_000, ms <= now_ms));
        if let Some((ms, _, has_expired)) = warning.filter(|_| warning != warned) {
            let seconds_left = ms.saturating_sub(now_ms) / 1_000;
            let when = if has_expired {
                "has expired"
            } else {
                "expires soon"
            };
            tracing::warn!(
                seconds_left,
                "this node's certificate or a CA {when}; renew it"
            );
        }
        warned = warning;
        tokio::select! {
            () = tokio::time::sleep(every) => {}
            () = hangup.received() => tracing::info!("SIGHUP: checking the certificates"),
        }
        let tls = tls.clone();
        match tokio::task::spawn_blocking(move || tls.reload()).await {
            Ok(Reload::Unchanged) => {}
            Ok(Reload::Done) => {
                state.metrics.certificate_reloads.inc();
                tracing::info!("reloaded the certificates");
            }
            Ok(Reload::Failed(why)) => {
                state.metrics.certificate_errors.inc();
                tracing::error!(why, "cannot use the new certificates; keeping the old ones");
            }
            // The check panicked, or the runtime is ending.
            Err(_) => return,
        }
    }
}

/// Receives SIGHUP on Unix, and never fires elsewhere.
struct Hangup {
    #[cfg(unix)]
    signal: Option<tokio::signal::unix::Signal>,
}

impl Hangup {
    fn new() -> Self {
        #[cfg(unix)]
        {
            use tokio::signal::unix::{SignalKind, signal};
            let signal = signal(SignalKind::hangup());
            if let Err(error) = &signal {
                tracing::warn!(
                    %error,
                    "cannot listen for SIGHUP; changed certificate files are still detected"
                );
            }
            Self {
                signal: signal.ok(),
            }
        }
        #[cfg(not(unix))]
        Self {}
    }

    async fn received(&mut self) {
        #[cfg(unix)]
        if let Some(signal) = &mut self.signal
            && signal.recv().await.is_some()
        {
            return;
        }
        std::future::pending().await
    }
}
