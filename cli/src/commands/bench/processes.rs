//! Multi-process benchmarks. The parent spawns the workers, starts them together and merges their
//! results. A worker prints `ready`, waits for a line on its standard input, runs, and prints its
//! tally as one line of JSON.

use super::BenchArgs;
use crate::args::Common;
use crate::failure::Failure;
use crate::output;
use crate::signals::end_of_input;
use annulet_load::{Packed, Tally};
use std::ffi::OsString;
use std::io::BufRead;
use std::process::Stdio;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, Take};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::time::timeout;

/// A worker's index, and the number of workers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct WorkerSlot {
    pub(super) index: u64,
    pub(super) of: u64,
}

impl WorkerSlot {
    pub(super) const ALONE: Self = Self { index: 0, of: 1 };

    /// Parses `INDEX/COUNT`.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let (index, of) = text.split_once('/').ok_or("expected INDEX/COUNT")?;
        match (index.parse(), of.parse()) {
            (Ok(index), Ok(of)) if index < of => Ok(Self { index, of }),
            _ => Err("expected INDEX/COUNT".to_owned()),
        }
    }

    /// This worker's share of `whole` callers.
    pub(super) fn part_of(self, whole: usize) -> usize {
        let whole = whole as u64;
        let index = self.index;
        let of = self.of;
        (whole / of + u64::from(index < whole % of)) as usize
    }
}

/// Runs the benchmark in worker processes, and merges their tallies.
pub(super) async fn run(args: &BenchArgs, common: &Common) -> Result<Tally, Failure> {
    let of = u64::from(args.processes);
    let mut workers = Vec::new();
    for index in 0..of {
        workers.push(Worker::start(args, common, WorkerSlot { index, of })?);
    }
    for worker in &mut workers {
        let line = worker.line(start_max(args.keys)).await?;
        if line.trim() != READY {
            return Err(worker.lost(&format!("unexpected output `{}`", line.trim())));
        }
    }
    for worker in &mut workers {
        worker.go().await?;
    }
    let mut whole = Tally::default();
    let longest = args.warmup_time() + args.measured_time() + END_MAX;
    for worker in &mut workers {
        let line = worker.line(longest).await?;
        let packed: Packed = serde_json::from_str(&line)
            .map_err(|error| worker.lost(&format!("invalid result: {error}")))?;
        whole.merge(&packed.unpack());
    }
    Ok(whole)
}

/// The time that a worker has to connect and to read the contexts of all keys.
fn start_max(keys: u64) -> Duration {
    CONNECT_MAX + READ_PER_KEY_MAX * u32::try_from(keys).unwrap_or(u32::MAX)
}

/// In a worker: prints `ready` and waits for the parent's start signal.
pub(super) fn wait_for_start() -> Result<(), Failure> {
    output::line(READY)?;
    let mut line = String::new();
    match std::io::stdin().lock().read_line(&mut line) {
        Ok(read) if read > 0 => Ok(()),
        _ => Err(Failure::failed(ORPHANED)),
    }
}

/// In a running worker: resolves when the parent exits, even by a crash. Nothing else would stop
/// the load then.
pub(super) async fn orphaned() -> Failure {
    match end_of_input() {
        Ok(mut end) => {
            end.recv().await;
            Failure::failed(ORPHANED)
        }
        Err(failure) => failure,
    }
}

struct Worker {
    index: u64,
    /// Killed when this is dropped.
    _child: Child,
    input: ChildStdin,
    lines: BufReader<Take<ChildStdout>>,
}

impl Worker {
    fn start(args: &BenchArgs, common: &Common, slot: WorkerSlot) -> Result<Self, Failure> {
        let failed = |why: String| Failure::failed(format!("cannot start a worker: {why}"));
        let program = std::env::current_exe().map_err(|error| failed(error.to_string()))?;
        let mut child = Command::new(program)
            .args(worker_arguments(args, common, slot))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .map_err(|error| failed(error.to_string()))?;
        let (Some(input), Some(stdout)) = (child.stdin.take(), child.stdout.take()) else {
            return Err(failed("its pipes are missing".to_owned()));
        };
        Ok(Self {
            index: slot.index,
            _child: child,
            input,
            lines: BufReader::new(stdout.take(OUTPUT_BYTES_MAX)),
        })
    }

    async fn line(&mut self, within: Duration) -> Result<String, Failure> {
        let mut line = String::new();
        match timeout(within, self.lines.read_line(&mut line)).await {
            Ok(Ok(read)) if read > 0 => Ok(line),
            Ok(_) => Err(self.lost("exited early; see its output above")),
            Err(_) => Err(self.lost("timed out")),
        }
    }

    async fn go(&mut self) -> Result<(), Failure> {
        let reported = self.input.write_all(b"go\n").await;
        reported.map_err(|error| self.lost(&error.to_string()))
    }

    fn lost(&self, why: &str) -> Failure {
        Failure::failed(format!("worker {}: {why}", self.index))
    }
}

fn worker_arguments(args: &BenchArgs, common: &Common, slot: WorkerSlot) -> Vec<OsString> {
    let mut arguments: Vec<OsString> = vec!["bench".into(), "--no-load".into()];
    let mut add = |name: &str, value: OsString| {
        arguments.push(name.into());
        arguments.push(value);
    };
    add("--worker", format!("{}/{}", slot.index, slot.of).into());
    add("--workload", args.workload.name().into());
    add("--concurrency", args.concurrency.to_string().into());
    add("--batch", args.batch.to_string().into());
    add("--seconds", args.seconds.to_string().into());
    add("--warmup", args.warmup.to_string().into());
    add("--value-size", args.value_size.to_string().into());
    add("--keys", args.keys.to_string().into());
    if let Some(rate) = args.rate {
        add("--rate", rate.to_string().into());
    }
    if let Some(seed) = args.seed {
        add("--seed", seed.to_string().into());
    }
    if let Some(bucket) = &args.target.bucket {
        add("--bucket", bucket.into());
    }
    if let Some(level) = args.target.level {
        add("--level", level.to_string().into());
    }
    if let Some(within) = args.target.timeout {
        add("--timeout", within.as_secs_f64().to_string().into());
    }
    if let Some(profile) = &common.profile {
        add("--profile", profile.into());
    }
    arguments
}

const READY: &str = "ready";
const ORPHANED: &str = "the parent process of this worker has exited";
/// Generous: connecting takes a few seconds at most.
const CONNECT_MAX: Duration = Duration::from_secs(30);
/// The time allowed per key. It is generous even while all workers read at once.
const READ_PER_KEY_MAX: Duration = Duration::from_millis(1);
/// The time allowed for operations that are still in flight at the end.
const END_MAX: Duration = Duration::from_mins(1);
/// Ample for a histogram, which has a few thousand distinct values.
const OUTPUT_BYTES_MAX: u64 = 16 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn workers_have_time_to_read_many_keys() {
        assert!(start_max(10_000) < Duration::from_mins(1));
        assert!(start_max(5_000_000) > Duration::from_hours(1));
    }

    #[test]
    fn workers_share_out_all_callers() {
        for (whole, of) in [(1, 1), (7, 3), (64, 5), (3, 3)] {
            let parts: Vec<_> = (0..of)
                .map(|index| WorkerSlot { index, of }.part_of(whole))
                .collect();
            assert_eq!(parts.iter().sum::<usize>(), whole, "{parts:?}");
            assert!(parts.iter().max().unwrap() - parts.iter().min().unwrap() <= 1);
        }
        assert_eq!(WorkerSlot::parse("1/3"), Ok(WorkerSlot { index: 1, of: 3 }));
        for bad in ["", "3/3", "1", "a/b", "-1/2"] {
            assert!(WorkerSlot::parse(bad).is_err(), "{bad}");
        }
    }
}
