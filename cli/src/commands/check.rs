//! `annulet check`: runs a workload, records its history, and checks that it is linearizable.

mod load;

use crate::args::{Common, Target};
use crate::connect;
use crate::failure::{Exit, Failure};
use crate::output;
use crate::seeds;
use crate::signals::StopSignals;
use crate::units;
use annulet_history::{Failure as Finding, Operation, Outcome, STEPS_MAX, lines};
use annulet_protocol::bucket::Mode;
use clap::Args;
use load::Load;
use serde_json::json;
use std::fs::{File, OpenOptions};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

#[derive(Args, Debug)]
#[command(after_help = HELP)]
pub(crate) struct CheckArgs {
    /// Duration of the workload
    #[arg(long, value_name = "D", default_value = "10s", value_parser = units::duration)]
    seconds: Duration,
    /// Number of concurrent clients, each with its own connections
    #[arg(long, value_name = "N", default_value_t = 4)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=64))]
    clients: u64,
    /// Number of keys that the clients share
    #[arg(long, value_name = "N", default_value_t = 4)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=10_000))]
    keys: u64,
    /// Maximum number of operations in total, spread over the duration in bursts of at least 8 per
    /// client
    #[arg(long, value_name = "N", default_value_t = 20_000)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    operations: u64,
    /// Write the history to this file, one operation per line
    #[arg(long, value_name = "FILE")]
    history: Option<PathBuf>,
    /// Share keys with other processes on this machine that use the same name, and only record the
    /// history. Check the histories together with --of. Use a new name for each run, and give all
    /// processes the same --seconds, --clients and --operations so that their bursts overlap
    #[arg(long, value_name = "NAME", requires = "history")]
    name: Option<String>,
    /// Check the operations in these files as one history, without running a workload
    #[arg(long, value_name = "FILE", num_args = 1..)]
    #[arg(conflicts_with_all = ["history", "name", "seed"])]
    of: Vec<PathBuf>,
    /// Random seed, to repeat the same choice of operations
    #[arg(long, value_name = "N")]
    seed: Option<u64>,
    #[command(flatten)]
    target: Target,
}

const HELP: &str = "The bucket must be strong. The workload uses new keys and deletes them at the \
    end. Each line of a history has the fields process, op (get, put, delete, cas), key, arg, \
    result, start_ns, end_ns and outcome (ok, not_applied, unknown), so other checkers can read \
    it. Exits with 1 if the history is not linearizable.";

pub(crate) async fn run(args: CheckArgs, common: &Common) -> Result<Exit, Failure> {
    if !args.of.is_empty() {
        return report(&read(&args.of)?, common);
    }
    let drawn = u64::from_be_bytes(seeds::draw()?);
    let name = match args.name.clone() {
        Some(name) if !name.is_empty() && name.len() <= NAME_BYTES_MAX => name,
        Some(_) => {
            let why = format!("--name must be 1 to {NAME_BYTES_MAX} bytes long");
            return Err(Failure::usage(why));
        }
        None => format!("annulet-check-{drawn:016x}"),
    };
    if args.target.level.is_some() {
        let why = "--level does not apply to a strong bucket: every operation uses a quorum";
        return Err(Failure::usage(why));
    }
    let destination = args.history.as_deref().map(Destination::open);
    let destination = destination.transpose()?;
    check_strong(&args.target, common).await?;
    let load = Load {
        name,
        lasts: args.seconds,
        clients: args.clients,
        keys: args.keys,
        operations: args.operations,
        seed: args.seed.unwrap_or(drawn),
    };
    let sessions = load.connect(common, &args.target).await?;
    // Caught only now: there is no history to save before the first operation.
    let mut signals = StopSignals::catch()?;
    let (history, signal) = load.run(&sessions, &mut signals).await;
    // An empty history does not overwrite an earlier one.
    let destination = destination.filter(|_| !history.is_empty());
    let path = destination.as_ref().map(|destination| destination.path);
    let saved = destination.map_or(Ok(()), |destination| destination.save(&history));
    if let Some(signal) = signal {
        return saved.and(Err(stopped(signal, path)));
    }
    let is_done = |operation: &Operation| matches!(operation.outcome, Outcome::Ok(_));
    if !history.iter().any(is_done) {
        let why = format!("none of the {} operations succeeded", history.len());
        return Err(
            Failure::failed(why).advise("check which nodes are up with `annulet cluster status`")
        );
    }
    if args.name.is_some() {
        saved?;
        return report_recorded(&history, common);
    }
    // The check can take long, so it runs on another thread while this one handles signals.
    let common = common.clone();
    let checking = tokio::task::spawn_blocking(move || report(&history, &common));
    let checker_failed = |error| Failure::failed(format!("the history checker failed: {error}"));
    let exit = tokio::select! {
        signal = signals.next() => Err(stopped(signal, path)),
        checking = checking => checking.map_err(checker_failed)?,
    };
    // The result is printed even if the history could not be saved.
    saved.and(exit)
}

/// The error for a check that a signal stopped. `path` is the saved history.
fn stopped(signal: &str, path: Option<&Path>) -> Failure {
    let failure = Failure::failed(format!("stopped by {signal} before the check was finished"));
    match path {
        Some(path) => failure.advise(format!(
            "the partial history is in {}; check it with `annulet check --of`",
            path.display()
        )),
        None => failure,
    }
}

/// Only a strong bucket guarantees linearizability.
async fn check_strong(target: &Target, common: &Common) -> Result<(), Failure> {
    let session = connect::session(common, target).await?;
    session.check_bucket().await?;
    let view = session.client.view();
    let mode = view
        .bucket_named(&session.bucket_name)
        .map(|bucket| bucket.mode);
    session.client.close().await;
    if mode != Some(Mode::Strong) {
        let why = format!(
            "bucket {} is not a strong bucket, so it does not guarantee linearizability",
            session.bucket_name
        );
        let advice = "create one with `annulet bucket create NAME --mode strong`";
        return Err(Failure::usage(why).advise(advice));
    }
    Ok(())
}

/// Concatenates the histories in these files.
fn read(paths: &[PathBuf]) -> Result<Vec<Operation>, Failure> {
    let mut history = Vec::new();
    for path in paths {
        let text = std::fs::read(path).map_err(|error| Failure::unreadable(path, &error))?;
        let part = lines::read(&text).map_err(|error| {
            Failure::usage(format!(
                "{} is not a valid history: {error}",
                path.display()
            ))
        })?;
        history.extend(part);
    }
    Ok(history)
}

/// The output of `--history`.
struct Destination<'a> {
    path: &'a Path,
    /// Kept open unless it is a regular file, because closing a pipe would end its reader.
    stream: Option<File>,
}

impl<'a> Destination<'a> {
    /// Checks before the workload that the path is writable, without changing an existing file.
    fn open(path: &'a Path) -> Result<Self, Failure> {
        let unwritable = |error| Failure::unwritable(path, &error);
        let is_new = path.symlink_metadata().is_err();
        let opened = OpenOptions::new().append(true).create(true).open(path);
        let opened = opened.map_err(unwritable)?;
        if is_new {
            std::fs::remove_file(path).ok();
        }
        let is_file = opened.metadata().map_err(unwritable)?.is_file();
        let stream = (!is_file).then_some(opened);
        Ok(Self { path, stream })
    }

    /// Writes the history, one operation per line.
    fn save(self, history: &[Operation]) -> Result<(), Failure> {
        let mut bytes = Vec::new();
        for operation in history {
            lines::write(operation, &mut bytes);
        }
        let written = match self.stream {
            Some(mut stream) => stream.write_all(&bytes),
            None => std::fs::write(self.path, bytes),
        };
        written.map_err(|error| Failure::unwritable(self.path, &error))
    }
}

/// Prints the number of recorded operations. A later run with `--of` checks them.
fn report_recorded(history: &[Operation], common: &Common) -> Result<Exit, Failure> {
    if common.json {
        output::json(&json!({ "operations": history.len() }))?;
    } else {
        output::line(&format!("{} operations recorded", history.len()))?;
    }
    Ok(Exit::Done)
}

fn report(history: &[Operation], common: &Common) -> Result<Exit, Failure> {
    let linearizable = annulet_history::check(history, STEPS_MAX);
    let versions = annulet_history::check_versions(history);
    let count = |is: fn(&Outcome) -> bool| history.iter().filter(|o| is(&o.outcome)).count();
    let ok = count(|outcome| matches!(outcome, Outcome::Ok(_)));
    let not_applied = count(|outcome| *outcome == Outcome::NotApplied);
    let unknown = count(|outcome| *outcome == Outcome::Unknown);
    let why = |checked: &Result<(), Finding>| checked.as_ref().err().map(ToString::to_string);
    if common.json {
        output::json(&json!({
            "operations": history.len(),
            "ok": ok,
            "not_applied": not_applied,
            "unknown": unknown,
            "linearizable": linearizable.is_ok(),
            "versions_rise": versions.is_ok(),
            "violation": why(&linearizable).or_else(|| why(&versions)),
        }))?;
    } else {
        output::line(&format!(
            "{} operations: {ok} ok, {not_applied} not applied, {unknown} of unknown outcome",
            history.len()
        ))?;
        for finding in [why(&linearizable), why(&versions)].into_iter().flatten() {
            output::line(&finding)?;
        }
        if linearizable.is_ok() && versions.is_ok() {
            output::line("linearizable; versions rise")?;
        }
    }
    Ok(match linearizable.and(versions) {
        Ok(()) => Exit::Done,
        Err(_) => Exit::NotFound,
    })
}

/// Keeps the keys well below the maximum key size.
const NAME_BYTES_MAX: usize = 256;
