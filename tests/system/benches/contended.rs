//! Contention benchmark: callers change one key of a `strong` bucket in a closed loop. Run with
//! `make bench CASES=contended`.
//!
//! The target is no timeouts, and 70% of one caller's rate.
#![allow(clippy::unwrap_used)] // A benchmark aborts on any error.

use annulet_tests::cluster::Cluster;
use annulet_tests::cluster::load;
use bytes::Bytes;
use std::time::Duration;

/// How many callers contend, and how many clients they share.
const CONTENDING: [(usize, usize); 7] = [
    (1, 1),
    (2, 2),
    (8, 8),
    (32, 32),
    (128, 128),
    (32, 1),
    (256, 1),
];
const TIME: Duration = Duration::from_secs(10);

fn main() {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build();
    runtime.unwrap().block_on(async {
        let cluster = Cluster::start(3).await;
        println!("Changes of one key of a strong bucket; three servers");
        let rows = ["update", "increment"].map(|call| CONTENDING.map(|row| (call, row)));
        for (call, (callers, clients)) in rows.into_iter().flatten() {
            let mut buckets = Vec::new();
            for _ in 0..clients {
                buckets.push(cluster.client().await.bucket("strong"));
            }
            let key = format!("{call}/{callers}/{clients}");
            let figures = load::closed(callers as u64, TIME, move |number| {
                let bucket = buckets[number as usize % clients].clone();
                let key = key.clone();
                async move {
                    match call {
                        "update" => bucket.update(key, added).await.map(drop),
                        _ => bucket.increment(key, 1).await.map(drop),
                    }
                }
            });
            println!(
                "  {call:9} {callers:3} callers, {clients:3} clients {}",
                figures.await
            );
        }
    });
}

/// Increments a decimal value.
fn added(value: Option<&Bytes>) -> Option<Bytes> {
    let number = value.map_or(0, |value| {
        let text = std::str::from_utf8(value).unwrap();
        text.parse::<u64>().unwrap()
    });
    Some((number + 1).to_string().into())
}
