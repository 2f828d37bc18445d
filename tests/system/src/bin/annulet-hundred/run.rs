//! The phases of the run, and its table.

use crate::load::Load;
use annulet::Client;
use annulet::admin::{AutoRemoveChanges, NodeId, Problem};
use annulet_ring::placement::planner::partitions_for;
use annulet_tests::cluster::machine::resident_bytes;
use annulet_tests::cluster::{Cluster, Options, Place};
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};

const NODES: usize = 100;
const ZONES: usize = 3;
/// The first ten nodes of the first zone, which include the controller and another voter.
const KILLED: usize = 10;
const REMOVE_AFTER: Duration = Duration::from_secs(40);
/// With the default intervals, the background work of 100 processes fills two cores.
const LIMITS: &str = "hello_ms = 10000\nrepair_ms = 20000\ndeliver_ms = 2000\nsweep_ms = 5000\n\
                      disk_ballast_bytes = 0\ndisk_reserve_bytes = 67108864";
const TIME_MAX: Duration = Duration::from_secs(30 * 60);
const MEMORY_BYTES_MAX: u64 = 10 << 30;

struct Run {
    cluster: Cluster,
    live: Vec<usize>,
    phase_began: Instant,
    /// The puts that were acknowledged, and that failed, before this phase.
    counted: (usize, usize),
    memory_bytes_peak: u64,
}

pub(super) fn main() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let finished = runtime.block_on(async { timeout(TIME_MAX, run()).await });
    finished.expect("the run exceeded its time limit");
}

async fn run() {
    println!("| phase | seconds | puts acknowledged | puts failed | peak memory of a node, MiB |");
    println!("|---|---|---|---|---|");
    let mut run = Run::start().await;
    let admin = run.cluster.admin().await;
    run.until(async || is_ready(&admin).await).await;
    // A bucket of one replica cannot survive the loss of a node.
    admin.delete_bucket("single").await.unwrap();
    run.end_phase("form the ring", None);

    let mut changes = AutoRemoveChanges::default();
    changes.after = Some(Some(REMOVE_AFTER));
    admin.set_auto_remove(&changes).await.unwrap();
    let load = Load::start(&run.cluster, TIME_MAX).await;
    run.end_phase("store the first keys", Some(&load));
    run.lose_nodes(&admin, &load).await;
    run.restart_all(&admin).await;
    run.end_phase("rolling restart of 90 nodes", Some(&load));

    println!();
    load.check(&run.cluster.client().await).await;
    let view = admin.newest_view().await.unwrap();
    assert_eq!(view.members.len(), NODES - KILLED);
    assert_eq!(view.auto_remove().removals.len(), KILLED);
    let began = Instant::now();
    admin.summary().await.unwrap();
    println!(
        "{} epochs; a summary took {:.0?}",
        view.epoch,
        began.elapsed()
    );
}

impl Run {
    async fn start() -> Self {
        let phase_began = Instant::now();
        let place = |at: usize| Place {
            zone: format!("z{}", at % ZONES),
            capacity: Some([1, 1, 2, 4][at / ZONES % 4]),
            ..Place::default()
        };
        let mut cluster = Cluster::prepared(Options {
            places: (0..NODES).map(place).collect(),
            settings: "cache_bytes = 4194304\nwrite_buffer_bytes = 4194304".into(),
            limits: LIMITS.into(),
            ..Options::default()
        });
        let path = cluster.directory().join("cluster.toml");
        let file = std::fs::read_to_string(&path);
        let partitions = partitions_for(NODES, 3);
        std::fs::write(
            path,
            format!("partitions = {partitions}\n{}", file.unwrap()),
        )
        .unwrap();
        for at in 0..NODES {
            cluster.restart(at).await;
        }
        Self {
            cluster,
            live: (0..NODES).collect(),
            phase_began,
            counted: (0, 0),
            memory_bytes_peak: 0,
        }
    }

    async fn lose_nodes(&mut self, admin: &Client, load: &Load) {
        let dead: Vec<_> = (0..NODES).step_by(ZONES).take(KILLED).collect();
        self.live.retain(|at| !dead.contains(at));
        for at in dead {
            self.cluster.kill(at);
            std::fs::remove_dir_all(self.cluster.data(at)).unwrap();
        }
        let view = async || admin.newest_view().await.unwrap();
        let are_removed = async || view().await.auto_remove().removals.len() >= KILLED;
        self.until(are_removed).await;
        self.end_phase("ten nodes die and are decommissioned", Some(load));
        let have_left = async || view().await.members.len() <= NODES - KILLED;
        self.until(have_left).await;
        self.end_phase("their replicas are rebuilt", Some(load));
        let is_still = |view: &_| annulet::admin::Progress::of(view, &[]).is_still();
        self.until(async || is_still(&*view().await)).await;
        self.end_phase("the rest of the rebalance", Some(load));
    }

    /// Follows the guide: a node is stopped when it is safe, and the next one once it is back.
    async fn restart_all(&mut self, admin: &Client) {
        for at in self.live.clone() {
            let is_safe = async || {
                let reply = admin.safe_to_stop(NodeId(at as u64 + 1)).await;
                reply.is_ok_and(|reply| reply.reasons.is_empty())
            };
            self.until(is_safe).await;
            assert!(self.cluster.stop(at), "{}", self.cluster.log(at));
            self.cluster.restart(at).await;
        }
        self.until(async || is_ready(admin).await).await;
    }

    /// Waits for a condition, and watches the memory of the nodes meanwhile.
    async fn until(&mut self, mut is_done: impl AsyncFnMut() -> bool) {
        loop {
            let nodes = self.live.iter();
            let sizes: Vec<_> = nodes
                .map(|at| resident_bytes(self.cluster.process(*at)))
                .collect();
            assert!(sizes.iter().sum::<u64>() <= MEMORY_BYTES_MAX, "{sizes:?}");
            self.memory_bytes_peak = sizes.into_iter().fold(self.memory_bytes_peak, u64::max);
            if is_done().await {
                return;
            }
            sleep(Duration::from_millis(600)).await;
        }
    }

    fn end_phase(&mut self, name: &str, load: Option<&Load>) {
        let counts = load.map_or((0, 0), Load::counts);
        let acknowledged = counts.0 - self.counted.0;
        let failed = counts.1 - self.counted.1;
        let seconds = self.phase_began.elapsed().as_secs();
        let mib = self.memory_bytes_peak >> 20;
        println!("| {name} | {seconds} | {acknowledged} | {failed} | {mib} |");
        self.phase_began = Instant::now();
        self.counted = counts;
    }
}

async fn is_ready(client: &Client) -> bool {
    client.summary().await.is_ok_and(|summary| {
        let mut problems = summary.problems.iter();
        summary.unreachable.is_empty() && problems.all(|one| one.kind != Problem::NotReady)
    })
}
