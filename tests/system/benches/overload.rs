//! Overload benchmark: goodput when the offered load exceeds capacity. Run with
//! `make bench CASES=overload`.
//!
//! Three nodes share one core with busy threads, and the clients use the other cores, so that the
//! nodes saturate before the clients do. The load is quorum puts of 1 KiB with a timeout of one
//! second. A closed loop finds the peak. Open loops then offer fractions and multiples of it, from
//! few clients and from many. The targets are a goodput of 80% of the peak at four times the peak
//! load, and bounded memory.
#![allow(clippy::unwrap_used)] // A benchmark aborts on any error.

use annulet::{Client, WriteOptions};
use annulet_tests::cluster::Cluster;
use annulet_tests::cluster::load::{self, Figures};
use annulet_tests::cluster::machine::{resident_bytes, run_on};
use bytes::Bytes;
use std::sync::Arc;
use std::time::Duration;

const KEYS: u64 = 10_000;
/// Few clients build long queues of their own. Many clients fill the nodes' queues.
const CLIENTS: [usize; 2] = [4, 64];
/// The warm-up before each round, in which refusals teach the clients how much to throttle.
const WARM_UP: Duration = Duration::from_secs(2);
const ROUND: Duration = Duration::from_secs(10);
/// The caller counts of the closed loops. The best result is the peak.
const CALLERS: [u64; 3] = [64, 256, 1_024];
/// The rates of the open loops, as multiples of the peak.
const OFFERED: [f64; 5] = [0.5, 1.0, 2.0, 4.0, 0.5];
/// The number of threads that keep the nodes' core busy.
const NEIGHBOURS: usize = 8;
const MIB: u64 = 1 << 20;

fn main() {
    let cores = std::thread::available_parallelism().unwrap().get();
    run_on(1.min(cores - 1)..cores);
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build();
    runtime.unwrap().block_on(async {
        // Child processes inherit this thread's CPU affinity.
        run_on([0]);
        for _ in 0..NEIGHBOURS {
            std::thread::spawn(|| {
                loop {
                    std::hint::spin_loop();
                }
            });
        }
        let cluster = Cluster::start(3).await;
        run_on(1.min(cores - 1)..cores);
        println!("Servers on one core, clients on {}", (cores - 1).max(1));
        if cores == 1 {
            println!("  the same one: do not trust this run");
        }
        for clients in CLIENTS {
            run(&cluster, clients).await;
        }
    });
}

async fn run(cluster: &Cluster, count: usize) {
    println!("{count} clients");
    let mut clients = Vec::new();
    for _ in 0..count {
        clients.push(cluster.client().await);
    }
    let puts = Puts {
        clients: clients.into(),
        value: Bytes::from_static(&[7; 1_024]),
        options: Arc::new(WriteOptions {
            timeout: Some(Duration::from_secs(1)),
            ..WriteOptions::default()
        }),
    };
    puts.clone().closed(32).await;
    let mut peak = 0.0f64;
    for callers in CALLERS {
        let figures = puts.clone().closed(callers).await;
        println!("  {callers:>5} callers                   {figures}");
        peak = peak.max(figures.rate());
    }
    for part in OFFERED {
        puts.open(peak * part, WARM_UP).await;
        let (figures, memory) = with_peak_memory(cluster, puts.open(peak * part, ROUND)).await;
        let good = figures.times.len() as f64 / ROUND.as_secs_f64();
        let [servers, own] = memory.map(|bytes| bytes / MIB);
        println!(
            "  {part:>3} of the peak  goodput {:>3.0} %  {figures}; \
             a server had at most {servers} MiB, the clients {own} MiB",
            100.0 * good / peak
        );
    }
}

/// Runs a load, and also returns the peak memory of the largest node and of this process.
async fn with_peak_memory(
    cluster: &Cluster,
    load: impl Future<Output = Figures>,
) -> (Figures, [u64; 2]) {
    let mut load = std::pin::pin!(load);
    let mut most = [0, 0];
    let mut beat = tokio::time::interval(Duration::from_millis(200));
    loop {
        tokio::select! {
            figures = &mut load => return (figures, most),
            _ = beat.tick() => {
                let servers = (0..3).map(|node| resident_bytes(cluster.process(node)));
                let own = resident_bytes(std::process::id());
                most = [most[0].max(servers.max().unwrap_or(0)), most[1].max(own)];
            }
        }
    }
}

/// The workload.
#[derive(Clone)]
struct Puts {
    clients: Arc<[Client]>,
    value: Bytes,
    options: Arc<WriteOptions>,
}

impl Puts {
    async fn put(self, number: u64) -> annulet::Result<()> {
        let key = format!("key/{}", number.wrapping_mul(0x9e37_79b9_7f4a_7c15) % KEYS);
        let bucket = self.clients[number as usize % self.clients.len()].bucket("default");
        let put = bucket.put_with(key, self.value.clone(), &self.options);
        put.await.map(drop)
    }

    async fn closed(self, callers: u64) -> Figures {
        let put = move |number| self.clone().put(number);
        load::closed(callers, ROUND / 2, put).await
    }

    async fn open(&self, rate: f64, time: Duration) -> Figures {
        let most = 100_000;
        load::open(rate, time, most, |number| self.clone().put(number)).await
    }
}
