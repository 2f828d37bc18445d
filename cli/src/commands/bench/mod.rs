//! `annulet bench`: measures throughput and latency. A closed loop keeps a number of callers busy.
//! An open loop starts operations at a fixed rate, and measures latency from their scheduled start.

mod contexts;
mod processes;
mod store;

use self::contexts::Contexts;
use self::processes::WorkerSlot;
use self::store::BucketStore;
use crate::args::{Common, Target};
use crate::connect::{self, Session};
use crate::failure::{Exit, Failure};
use crate::{output, seeds, units};
use annulet::{Level, WriteOptions, Written};
use annulet_load::{Keys, Plan, Tally, Values, Workload};
use annulet_protocol::bucket::Mode;
use annulet_protocol::limits::VALUE_BYTES_MAX;
use bytes::Bytes;
use clap::Args;
use rand::SeedableRng;
use rand_chacha::ChaCha8Rng;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;

/// Every profile that leaves the CLI unoptimised has assertions, and none that ships does.
const IS_OPTIMISED: bool = !cfg!(debug_assertions);

#[derive(Args, Debug)]
pub(crate) struct BenchArgs {
    /// Workload to run
    #[arg(long, value_enum)]
    workload: Workload,
    /// Number of concurrent callers, divided among the processes; each makes one call at a time
    #[arg(long, default_value_t = 32, value_parser = clap::value_parser!(u32).range(1..=65536))]
    concurrency: u32,
    /// Keys per call. Above 1, each call is a multi-get or a multi-put, and each key counts as one
    /// operation with the latency of its call
    #[arg(long, default_value_t = 1, value_name = "N",
          value_parser = clap::value_parser!(u32).range(1..=4096))]
    batch: u32,
    /// Number of load-generating processes, each with its own client
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=64))]
    processes: u32,
    /// Total operations per second (open loop). By default, callers run as fast as they can
    #[arg(long, value_parser = rate, value_name = "N")]
    rate: Option<f64>,
    /// Duration of the measurement
    #[arg(long, default_value_t = 10.0, value_parser = seconds, value_name = "S")]
    seconds: f64,
    /// Duration of the warm-up before the measurement
    #[arg(long, default_value_t = 1.0, value_parser = seconds_or_none, value_name = "S")]
    warmup: f64,
    /// Value size, such as 1024 or 4KiB
    #[arg(long, default_value = "1024", value_parser = units::size, value_name = "N")]
    value_size: usize,
    /// Number of keys to load and use
    #[arg(long, default_value_t = 10_000, value_name = "N",
          value_parser = clap::value_parser!(u64).range(1..=1_000_000_000))]
    keys: u64,
    /// Skip loading and reuse the keys of an earlier run
    #[arg(long)]
    no_load: bool,
    /// Random seed for keys and values, to repeat a run
    #[arg(long, value_name = "N")]
    seed: Option<u64>,
    /// Run as one worker of a multi-process benchmark
    #[arg(long, hide = true, value_parser = WorkerSlot::parse)]
    worker: Option<WorkerSlot>,
    #[command(flatten)]
    target: Target,
}

impl BenchArgs {
    fn warmup_time(&self) -> Duration {
        Duration::from_secs_f64(self.warmup)
    }

    fn measured_time(&self) -> Duration {
        Duration::from_secs_f64(self.seconds)
    }

    fn check(&self) -> Result<(), Failure> {
        if self.workload == Workload::YcsbE {
            return Err(Failure::usage(
                "ycsb-e needs scans in key order, which Annulet does not support",
            )
            .advise("use one of ycsb-a, ycsb-b, ycsb-c, ycsb-d, ycsb-f"));
        }
        if self.processes > self.concurrency {
            return Err(Failure::usage(format!(
                "{} processes need at least one caller each; raise --concurrency",
                self.processes
            )));
        }
        if self.value_size > VALUE_BYTES_MAX {
            return Err(Failure::usage(format!(
                "--value-size exceeds the maximum value size of {VALUE_BYTES_MAX} bytes"
            )));
        }
        Ok(())
    }
}

pub(crate) async fn run(mut args: BenchArgs, common: &Common) -> Result<Exit, Failure> {
    args.check()?;
    let seed = match args.seed {
        Some(seed) => seed,
        None => u64::from_le_bytes(seeds::draw()?),
    };
    args.seed = Some(seed);
    let session = Arc::new(connect::session(common, &args.target).await?);
    session.check_bucket().await?;
    if args.batch > 1 && has_siblings(&session) {
        return Err(Failure::usage(
            "--batch does not work with a siblings bucket, because a multi-put passes no contexts",
        ));
    }
    if !args.no_load && args.keys > SIBLINGS_KEYS_MAX && has_siblings(&session) {
        return Err(Failure::usage(format!(
            "--keys must be at most {SIBLINGS_KEYS_MAX} for a siblings bucket, because each \
             process keeps their contexts in memory"
        )));
    }
    if !IS_OPTIMISED && !common.json && args.worker.is_none() {
        output::warning(
            "this binary is not optimised, so these figures are far too low: \
             measure with a package, or with the build of `make release-cli`",
        );
    }
    let values = Values::new(args.value_size, seed);
    if !args.no_load {
        load(&args, &values, &session, common).await?;
    }
    if has_siblings(&session) && !common.json {
        output::note("reading the contexts of the stored keys");
    }
    let contexts = match args.processes {
        1 => Contexts::read(&session, args.keys).await?,
        // Each worker process reads its own.
        _ => Contexts::default(),
    };
    let measure = async |slot, session| {
        let stores = [BucketStore { session, contexts }];
        let tally = annulet_load::run(plan(&args, values, slot, seed), &stores).await;
        tally.map_err(|error| Failure::failed(error.to_string()))
    };
    if let Some(slot) = args.worker {
        processes::wait_for_start()?;
        let tally = tokio::select! {
            tally = measure(slot, session) => tally?,
            orphaned = processes::orphaned() => return Err(orphaned),
        };
        output::json(&tally.pack())?;
        return Ok(Exit::Done);
    }
    let level = session.level_in_effect(args.workload.mostly_writes());
    let bucket = session.bucket_name.clone();
    let tally = if args.processes == 1 {
        measure(WorkerSlot::ALONE, session).await?
    } else {
        session.client.close().await;
        processes::run(&args, common).await?
    };
    report(&args, &tally, &bucket, level, common)
}

fn plan(args: &BenchArgs, values: Values, slot: WorkerSlot, seed: u64) -> Plan {
    Plan {
        workload: args.workload,
        keys: Keys::new(args.workload, args.keys, slot.index, slot.of),
        values,
        callers: slot.part_of(args.concurrency as usize),
        batch: args.batch as usize,
        rate: args
            .rate
            .map(|rate| rate / slot.of as f64 / f64::from(args.batch)),
        warmup: args.warmup_time(),
        measured: args.measured_time(),
        // Each caller adds its own index, so all seeds differ.
        seed: seed.wrapping_add(slot.index << 32),
    }
}

fn has_siblings(session: &Session) -> bool {
    let view = session.client.view();
    let bucket = view.bucket_named(&session.bucket_name);
    bucket.is_some_and(|bucket| bucket.mode == Mode::Siblings)
}

/// Writes every key once, at the bucket's write level regardless of `--level`. Siblings from
/// earlier runs are deleted first.
async fn load(
    args: &BenchArgs,
    values: &Values,
    session: &Session,
    common: &Common,
) -> Result<(), Failure> {
    if !common.json {
        output::note(&format!("loading {} keys", args.keys));
    }
    let view = session.client.view();
    let bucket = view.bucket_named(&session.bucket_name);
    let leveled = bucket.filter(|bucket| bucket.mode != Mode::Strong);
    let options = WriteOptions {
        level: leveled.map(|bucket| bucket.write_level),
        timeout: Some(LOAD_TIMEOUT),
        ..WriteOptions::default()
    };
    let mut random = ChaCha8Rng::seed_from_u64(args.seed.unwrap_or(0));
    let at_once = (LOAD_BYTES / (args.value_size + 1)).clamp(1, LOAD_KEYS) as u64;
    let mut next = 0;
    while next < args.keys {
        let end = args.keys.min(next + at_once);
        let entries = (next..end).map(|number| {
            let value = values.next(&mut random);
            (Bytes::from(Keys::name(number)), value)
        });
        let entries: Vec<_> = entries.collect();
        if has_siblings(session) {
            let keys: Vec<_> = entries.iter().map(|(key, _)| key.clone()).collect();
            check_loaded(session.bucket.multi_delete_with(keys, &options).await)?;
        }
        check_loaded(session.bucket.multi_put_with(entries, &options).await)?;
        next = end;
    }
    Ok(())
}

fn check_loaded(results: Vec<annulet::Result<Written>>) -> Result<(), Failure> {
    let advice = "loading the keys failed, so nothing was measured; fix the cause and retry";
    let failed = results.into_iter().find_map(Result::err);
    failed.map_or(Ok(()), |error| Err(Failure::from(error).advise(advice)))
}

fn report(
    args: &BenchArgs,
    tally: &Tally,
    bucket: &str,
    level: Option<Level>,
    common: &Common,
) -> Result<Exit, Failure> {
    let level = level.map(|level| level.to_string()).unwrap_or_default();
    if common.json {
        output::json(&to_json(args, tally, bucket, &level))?;
    } else {
        text(args, tally, bucket, &level)?;
    }
    // A run without operations has measured nothing.
    Ok(if tally.operations() == 0 {
        Exit::Failed
    } else {
        Exit::Done
    })
}

fn to_json(args: &BenchArgs, tally: &Tally, bucket: &str, level: &str) -> Value {
    json!({
        "workload": args.workload.name(),
        "bucket": bucket,
        "level": level,
        "concurrency": args.concurrency,
        "batch": args.batch,
        "processes": args.processes,
        "rate": args.rate,
        "value_size": args.value_size,
        "keys": args.keys,
        "seed": args.seed,
        "optimised": IS_OPTIMISED,
        "warmup_seconds": args.warmup,
        "seconds": tally.elapsed.as_secs_f64(),
        "operations": tally.operations(),
        "warmup_operations": tally.warmup_operations,
        "errors": tally.error_count(),
        "errors_by_kind": tally.errors(),
        "first_errors": tally.reasons(),
        "not_found": tally.not_found,
        "unstarted": tally.unstarted,
        "ops_per_second": tally.per_second(),
        "mean_us": tally.mean_us(),
        "p50_us": tally.quantile_us(0.5),
        "p90_us": tally.quantile_us(0.9),
        "p99_us": tally.quantile_us(0.99),
        "p999_us": tally.quantile_us(0.999),
        "max_us": tally.max_us(),
    })
}

fn text(args: &BenchArgs, tally: &Tally, bucket: &str, level: &str) -> Result<(), Failure> {
    output::line(&format!(
        "{} on bucket {bucket} at {level}, values of {} bytes, {} keys, {} callers in {} \
         processes{}{}",
        args.workload.name(),
        args.value_size,
        args.keys,
        args.concurrency,
        args.processes,
        match args.batch {
            1 => String::new(),
            batch => format!(", {batch} keys per call"),
        },
        args.rate
            .map(|rate| format!(", {rate} operations a second"))
            .unwrap_or_default()
    ))?;
    output::line(&format!(
        "{:.0} operations a second: {} in {:.1} s",
        tally.per_second(),
        tally.operations(),
        tally.elapsed.as_secs_f64()
    ))?;
    let latency = [("p50", 0.5), ("p90", 0.9), ("p99", 0.99), ("p99.9", 0.999)];
    let latency = latency.map(|(name, at)| format!("{name} {:.0}", tally.quantile_us(at)));
    output::line(&format!(
        "latency in microseconds: {}, most {:.0}",
        latency.join(", "),
        tally.max_us()
    ))?;
    for (kind, count) in tally.errors() {
        let first = tally.reasons().get(kind).map_or("", String::as_str);
        output::line(&format!("{count} errors: {kind}. Example: {first}"))?;
    }
    if tally.not_found > 0 {
        let count = tally.not_found;
        output::line(&format!(
            "{count} reads found nothing: check that the keys were loaded"
        ))?;
    }
    if tally.unstarted > 0 {
        output::line(&format!(
            "{} operations never began: --rate is too high for the cluster or for {} callers",
            tally.unstarted, args.concurrency
        ))?;
    }
    Ok(())
}

fn rate(text: &str) -> Result<f64, String> {
    let rate = text.parse::<f64>().ok();
    rate.filter(|rate| (0.01..=10_000_000.0).contains(rate))
        .ok_or_else(|| "expected operations per second, from 0.01 to 10000000".to_owned())
}

fn seconds(text: &str) -> Result<f64, String> {
    let time = units::duration(text)?.as_secs_f64();
    if time > SECONDS_MAX {
        return Err("the duration must be at most one day".to_owned());
    }
    Ok(time)
}

fn seconds_or_none(text: &str) -> Result<f64, String> {
    if text == "0" { Ok(0.0) } else { seconds(text) }
}

const SECONDS_MAX: f64 = 24.0 * 60.0 * 60.0;
const SIBLINGS_KEYS_MAX: u64 = 10_000_000;
const LOAD_KEYS: usize = 1024;
const LOAD_BYTES: usize = 4 << 20;
/// Loading is not measured; it may wait for a busy cluster.
const LOAD_TIMEOUT: Duration = Duration::from_secs(30);
