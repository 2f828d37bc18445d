//! Generates load on a store that Annulet is compared with, through that store's usual Rust client.
//! It measures the store as `annulet bench` measures Annulet: the same keys and values, the same
//! closed or open loop, the same report.
//!
//! # Layout
//! - `args`: the command line
//! - `connection`: the interface of a store; `etcd`, `redis`: its implementations
//! - `load`: connects a store to the generator in `annulet-load`
#![forbid(unsafe_code)]

mod args;
mod connection;
mod etcd;
mod load;
mod redis;

use crate::args::{Args, Peer};
use crate::connection::{ClientCredentials, Connection, Credentials};
use crate::load::Checked;
use annulet_load::{Keys, Plan, Tally, Values, Workload};
use clap::Parser;
use serde_json::{Value, json};
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

#[tokio::main]
async fn main() -> ExitCode {
    let args = Args::parse();
    match run(&args).await {
        Ok(tally) => {
            let report = report(&args, &tally);
            if args.json {
                println!("{report}");
            } else {
                println!("{report:#}");
            }
            if let Some(error) = tally.reasons().values().next() {
                eprintln!("the first of {} errors: {error}", tally.error_count());
            }
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}

async fn run(args: &Args) -> Result<Tally, String> {
    // The first can read a key before its insert has finished, and the second needs scans.
    if matches!(args.workload, Workload::YcsbD | Workload::YcsbE) {
        return Err(format!("{} is not supported", args.workload.name()));
    }
    // The peers' clients use the process's default crypto provider. Install the one that Annulet's
    // client uses, so that TLS costs the same for all.
    annulet_net::tls_provider()
        .install_default()
        .map_err(|_| "a provider of cryptography is installed already")?;
    let credentials = credentials(args)?;
    let endpoints = args.endpoints.iter().cycle().take(args.connections.into());
    match args.peer {
        Peer::Etcd => {
            let mut connections = Vec::new();
            for endpoint in endpoints {
                connections.push(etcd::Etcd::connect(endpoint, &credentials).await?);
            }
            load_and_measure(args, &connections).await
        }
        Peer::Redis => {
            let mut connections = Vec::new();
            for endpoint in endpoints {
                connections.push(redis::Redis::connect(endpoint, &credentials).await?);
            }
            load_and_measure(args, &connections).await
        }
    }
}

async fn load_and_measure<C: Connection>(args: &Args, connections: &[C]) -> Result<Tally, String> {
    let value_size = args.value_size as usize;
    let plan = Plan {
        workload: args.workload,
        callers: args.concurrency.into(),
        rate: args.rate.map(f64::from),
        warmup: Duration::from_millis(args.warmup_ms.into()),
        measured: Duration::from_secs(args.seconds.into()),
        keys: Keys::new(args.workload, args.keys.into(), 0, 1),
        values: Values::new(value_size, 0),
        batch: 1,
        seed: args.seed,
    };
    let checked = |connection| Checked {
        connection,
        value_size,
    };
    let stores: Vec<_> = connections.iter().cloned().map(checked).collect();
    if !args.no_load {
        load::store_keys(&stores, args.keys.into(), &plan.values).await?;
    }
    let tally = annulet_load::run(plan, &stores).await;
    tally.map_err(|error| error.to_string())
}

fn credentials(args: &Args) -> Result<Credentials, String> {
    let client = match (&args.cert, &args.key) {
        (Some(certificate), Some(key)) => Some(ClientCredentials {
            certificate: read(certificate)?,
            key: read(key)?,
        }),
        _ => None,
    };
    Ok(Credentials {
        authority: read(&args.ca)?,
        client,
    })
}

fn read(path: &Path) -> Result<Vec<u8>, String> {
    std::fs::read(path).map_err(|error| format!("cannot read {}: {error}", path.display()))
}

fn report(args: &Args, tally: &Tally) -> Value {
    json!({
        "peer": args.peer.name(),
        "workload": args.workload.name(),
        "level": args.peer.level(),
        "concurrency": args.concurrency,
        "connections": args.connections,
        "rate": args.rate,
        "value_size": args.value_size,
        "keys": args.keys,
        "seconds": tally.elapsed.as_secs_f64(),
        "operations": tally.operations(),
        "warmup_operations": tally.warmup_operations,
        "errors": tally.error_count(),
        "unstarted": tally.unstarted,
        "ops_per_second": (tally.per_second() * 10.0).round() / 10.0,
        "p50_us": tally.quantile_us(0.5),
        "p99_us": tally.quantile_us(0.99),
        "p999_us": tally.quantile_us(0.999),
    })
}
