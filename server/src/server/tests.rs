//! Tests of a whole node whose store fails or panics, which the integration tests cannot arrange.

use super::*;
use crate::pipeline::Failed;
use crate::storage::{Entry, Health, Stall};
use crate::support::{
    Authority, CLUSTER, Running, TIMEOUT, alone, eventually, get, heartbeat, put, request,
};
use annulet_protocol::bucket::Bucket;
use annulet_protocol::codec;
use annulet_protocol::ids::ChangeId;
use annulet_protocol::message::FailureKind;
use annulet_protocol::metadata::{BucketCommand, MetadataQuestion, Offer};
use annulet_protocol::route::Message as _;
use annulet_protocol::status::StatusReply;
use annulet_replica::storage::memory::MemoryStore;
use annulet_replica::storage::{Batch, Family, Slice, Span, Store, StoreError};
use annulet_ring::metadata;
use bytes::Bytes;
use std::sync::mpsc::{Receiver, Sender, channel};
use tokio::sync::Mutex;

/// An in-memory store with injectable failures.
#[derive(Default)]
struct FaultyStore {
    inner: MemoryStore,
    is_broken: AtomicBool,
    /// The next sync blocks until the sender of this channel is dropped.
    hangs: std::sync::Mutex<Option<Receiver<()>>>,
    /// Whether the next range read of records panics.
    is_faulty: AtomicBool,
    /// The sender for `hangs` during a write stall. Cancelling drops it.
    stall: std::sync::Mutex<Option<Sender<()>>>,
}

impl FaultyStore {
    fn break_down(&self) {
        self.is_broken.store(true, Ordering::Relaxed);
    }

    fn check(&self) -> Result<(), StoreError> {
        if self.is_broken.load(Ordering::Relaxed) {
            Err(StoreError::Failed("no disk".into()))
        } else {
            Ok(())
        }
    }
}

impl Store for FaultyStore {
    fn read(&self, family: Family, keys: &[Bytes]) -> Vec<Entry> {
        self.inner.read(family, keys)
    }

    fn range(&self, family: Family, span: &Span) -> Result<Slice, StoreError> {
        // A panic of a reader thread would count as a failure of the store.
        if family == Family::Records && std::thread::current().name() != Some("pages") {
            assert!(!self.is_faulty.swap(false, Ordering::Relaxed), "a fault");
        }
        self.inner.range(family, span)
    }

    fn buckets(&self) -> Result<Vec<u32>, StoreError> {
        Ok(vec![1])
    }

    fn write(&self, batch: Batch) -> Result<(), StoreError> {
        self.check()?;
        self.inner.write(batch)
    }

    fn sync(&self) -> Result<(), StoreError> {
        let hangs = self.hangs.lock().unwrap().take();
        if let Some(end) = hangs {
            // Nothing is ever sent.
            let _ = end.recv();
        }
        self.check()
    }
}

impl Engine for FaultyStore {
    fn health(&self) -> Health {
        let stalled = Health {
            stall: Stall::Stopped,
            background_errors: 1,
            ..Health::default()
        };
        self.stall
            .lock()
            .unwrap()
            .as_ref()
            .map_or_else(Health::default, |_| stalled)
    }

    fn cancel(&self) {
        self.stall.lock().unwrap().take();
    }
}

/// Builds a node on this store.
async fn server_with_store(store: &Arc<FaultyStore>, config: Config) -> Server {
    let engine: Arc<dyn Engine> = store.clone();
    let open = |config: &Config, owner: Owner| {
        let mut directory = DataDirectory::open(&config.data, owner)?;
        directory.complete()?;
        Ok((directory, engine))
    };
    Server::build(config, None, open).await.unwrap()
}

#[tokio::test]
async fn node_whose_store_fails_acknowledges_nothing_and_exits() {
    let directory = tempfile::tempdir().unwrap();
    let authority = Authority::new();
    let mut config = alone(directory.path(), &authority);
    // The node must not drain its connections as it does in a graceful shutdown.
    config.limits.stop_ms = 2 * TIMEOUT.as_millis() as u64;
    let store = Arc::new(FaultyStore::default());
    let server = Running::serve(server_with_store(&store, config).await);
    let identity = authority.issue(CLUSTER, "client");
    let mut caller = server
        .caller(authority.client(Some(&identity), b"http/1.1"))
        .await;
    assert_eq!(caller.operations(vec![get("a")]).await.len(), 1);
    store.break_down();
    let body = codec::encode(&request(vec![put("a", "1")]));
    let request = caller.request("POST", "/v1/ops", body.into());
    // The node may close the connection before it has answered.
    if let Ok(got) = caller.send(request).await {
        assert_eq!(
            (got.status, got.failure().kind),
            (500, FailureKind::Internal)
        );
    }
    let error = server.ended().await.unwrap_err();
    assert!(
        matches!(&error, ServerError::StoreFailed(why) if why.contains("no disk")),
        "{error}"
    );
}

#[tokio::test]
async fn failure_to_store_an_epoch_is_not_reported_as_a_fork() {
    let directory = tempfile::tempdir().unwrap();
    let store = Arc::new(FaultyStore::default());
    let server = server_with_store(&store, alone(directory.path(), &Authority::new())).await;
    let state = &server.state;
    let create = BucketCommand::Create(Bucket::new(0, "carts").into());
    let record = metadata::propose(&state.view(), ChangeId::default(), &create).unwrap();
    let point = record.point();
    let offer = Offer::new(vec![record.encode()], point, point);
    store.break_down();
    // Two peers offer the epoch while the disk is failing.
    for _ in 0..2 {
        let answer = crate::metadata::answer(state, MetadataQuestion::Offer(offer.clone())).await;
        assert_eq!(answer, Err(Failed));
    }
    state.pipeline.failure().await;
    let ended = state.metadata.ended();
    assert!(ended.is_none(), "{ended:?}");
}

#[tokio::test]
async fn node_whose_background_task_panics_exits_with_an_error_and_records_a_crash() {
    let directory = tempfile::tempdir().unwrap();
    let mut config = alone(directory.path(), &Authority::new());
    config.limits.sweep_ms = 1;
    let store = Arc::new(FaultyStore::default());
    let server = server_with_store(&store, config.clone()).await;
    store.is_faulty.store(true, Ordering::Relaxed);
    let error = Running::serve(server).ended().await.unwrap_err();
    assert!(matches!(error, ServerError::TaskDied(_)), "{error}");
    let first = FirstView::of(&config).unwrap();
    let directory = DataDirectory::open(&config.data, owner(&first).unwrap()).unwrap();
    assert!(directory.suspicion().unclean_stop);
}

#[tokio::test]
async fn only_the_start_after_a_crash_exports_its_time() {
    let directory = tempfile::tempdir().unwrap();
    let config = alone(directory.path(), &Authority::new());
    let exported = |server: &Server| server.state.metrics.about.unclean_start_seconds.get();
    // As a node that is stopped before it has found its cluster.
    let first = FirstView::of(&config).unwrap();
    drop(open(&config, owner(&first).unwrap()).unwrap());
    let crashing = Server::bind(config.clone()).await.unwrap();
    assert_eq!(exported(&crashing), 0);
    drop(crashing);

    let before = clock::now_ms() / 1_000;
    let restarted = Server::bind(config.clone()).await.unwrap();
    assert!((before..=clock::now_ms() / 1_000).contains(&exported(&restarted).cast_unsigned()));
    Running::serve(restarted).stop().await.unwrap();
    assert_eq!(exported(&Server::bind(config).await.unwrap()), 0);
}

#[tokio::test]
async fn write_stall_is_reported_and_does_not_block_shutdown() {
    let directory = tempfile::tempdir().unwrap();
    let authority = Authority::new();
    let mut config = alone(directory.path(), &authority);
    config.limits.stop_ms = 0;
    let store = Arc::new(FaultyStore::default());
    let server = Running::serve(server_with_store(&store, config).await);
    let identity = authority.issue(CLUSTER, "client");
    let client = || authority.client(Some(&identity), b"http/1.1");
    let caller = Mutex::new(server.caller(client()).await);
    eventually(async || caller.lock().await.get("/readyz").await.status == 200).await;

    let (ends, hangs) = channel();
    *store.hangs.lock().unwrap() = Some(hangs);
    *store.stall.lock().unwrap() = Some(ends);
    let mut writer = server.caller(client()).await;
    let write = tokio::spawn(async move { writer.operations(vec![put("a", "1")]).await });
    eventually(async || store.hangs.lock().unwrap().is_none()).await;
    let status = caller.lock().await.get("/v1/status").await;
    let health = StatusReply::decode(&status.body).unwrap().health.unwrap();
    assert!(
        health.writes_stopped && health.background_errors == 1,
        "{health:?}"
    );
    eventually(async || {
        let metrics = caller.lock().await.get("/metrics").await.body;
        let metrics = String::from_utf8_lossy(&metrics);
        metrics.contains("annulet_store_write_stall 2\n")
            && metrics.contains("annulet_store_background_errors_total 1\n")
    })
    .await;
    write.abort();
    server.stop().await.unwrap();
}

#[tokio::test]
async fn node_with_a_hung_disk_fails_readiness_checks_and_heartbeats() {
    let directory = tempfile::tempdir().unwrap();
    let authority = Authority::new();
    let store = Arc::new(FaultyStore::default());
    let mut server = server_with_store(&store, alone(directory.path(), &authority)).await;
    let state = Arc::get_mut(&mut server.state).unwrap();
    state.pipeline.unresponsive_after = Duration::from_millis(100);
    let server = Running::serve(server);
    let identity = authority.issue(CLUSTER, "peer");
    let client = || authority.client(Some(&identity), b"http/1.1");
    let peer = Mutex::new(server.caller(client()).await);
    let ready = async || peer.lock().await.get("/readyz").await.status;
    let request = codec::encode(&heartbeat(NodeId(2)));
    let status = async || {
        let mut peer = peer.lock().await;
        peer.post("/v1/peer/hello", request.clone()).await.status
    };
    // On a stalled machine any batch may be slow, so poll.
    eventually(async || ready().await == 200).await;
    eventually(async || status().await == 200).await;

    let (ends, hangs) = channel();
    *store.hangs.lock().unwrap() = Some(hangs);
    let mut writer = server.caller(client()).await;
    let write = tokio::spawn(async move { writer.operations(vec![put("a", "1")]).await });
    eventually(async || ready().await == 503).await;
    eventually(async || status().await == 503).await;

    drop(ends);
    assert_eq!(write.await.unwrap().len(), 1);
    eventually(async || ready().await == 200).await;
    eventually(async || status().await == 200).await;
    server.stop().await.unwrap();
}

#[tokio::test]
async fn the_store_is_closed_on_return_although_a_task_outlived_the_stop() {
    let directory = tempfile::tempdir().unwrap();
    let config = alone(directory.path(), &Authority::new());
    let server = Server::bind(config.clone()).await.unwrap();
    let state = Arc::clone(&server.state);
    let held = Arc::downgrade(&state);
    let node = Running::serve(server);
    // Like a worker's step, it cannot be aborted. It ends after the clean stop is recorded.
    let identity = config.data.join("identity.toml");
    let running = std::fs::read(&identity).unwrap();
    tokio::spawn(async move {
        while std::fs::read(&identity).unwrap() == running {
            tokio::task::yield_now().await;
        }
        for _ in 0..100 {
            tokio::task::yield_now().await;
        }
        drop(state);
    });
    node.stop().await.unwrap();
    assert_eq!(held.strong_count(), 0);
    Server::bind(config).await.map(drop).unwrap();
}
