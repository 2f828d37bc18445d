//! The `annulet` CLI, with commands for servers, local clusters, data, certificates and benchmarks.
//! Replication logic belongs in the client core, not in commands.
//!
//! # Layout
//! - `command_line`: the parser; `args`: shared flags; `commands`: one module each
//! - `confirm`: confirmation of destructive commands
//! - `connect`: connecting from flags and profile; `pages`: scanning a bucket
//! - `failure`: exit codes and error messages; `output`: results
//! - `pki`, `files`: certificates, and writing them safely
//! - `transfer`: code shared by import and export; `progress`: progress reports
//! - `units`: parsing durations and sizes; `retry`: backoff
//! - `ui`: the dashboard
//! - `clock`, `seeds`, `signals`: access to the operating system
#![forbid(unsafe_code)]

mod args;
mod clock;
mod command_line;
mod commands;
mod confirm;
mod connect;
mod failure;
mod files;
mod output;
mod pages;
mod pki;
mod progress;
mod retry;
mod seeds;
mod signals;
mod transfer;
mod ui;
mod units;

use crate::args::Common;
use crate::command_line::{Cli, Command};
use crate::commands::serve::{self, ServeArgs, Supervisor};
use crate::failure::{Exit, Failure};
use std::io::IsTerminal;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};

/// How long to wait for a server's threads to finish using the store before the process exits.
const STORE_LEFT_MAX: Duration = Duration::from_secs(10);

#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ExitCode {
    let cli = match Cli::from_command_line() {
        Ok(cli) => cli,
        Err(error) => return refused(&error),
    };
    let common = cli.common.clone();
    match run(cli) {
        Ok(exit) => exit.into(),
        Err(failure) => {
            output::failure(&failure, common.json);
            failure.exit().into()
        }
    }
}

fn run(cli: Cli) -> Result<Exit, Failure> {
    let Cli { common, command } = cli;
    if !command.stops_with_reader() {
        output::outlive_reader();
    }
    let threads = threads(&command);
    let command = match command {
        Command::Init(args) => return commands::init::run(&args, &common),
        Command::Generate(command) => return commands::generate::run(&command),
        Command::Serve(args) => {
            let supervisor = Supervisor::new(common.json)?;
            let outcome = run_server(args, &common, &supervisor, threads);
            return Ok(supervisor.conclude(outcome));
        }
        command => command,
    };
    log_if_asked();
    let runtime = build(builder(threads))?;
    let result = runtime.block_on(dispatch(command, common));
    // Do not wait for the remaining tasks: a read of standard input can block indefinitely.
    runtime.shutdown_background();
    result
}

fn run_server(
    args: ServeArgs,
    common: &Common,
    supervisor: &Arc<Supervisor>,
    threads: usize,
) -> Result<Exit, Failure> {
    let stop = serve::prepare(&args, supervisor)?;
    let mut builder = builder(threads);
    annulet_server::run_soon();
    builder.on_thread_start(annulet_server::run_soon);
    let runtime = build(builder)?;
    let serve = || runtime.block_on(serve::run(args, common, supervisor, stop));
    // The supervisor has the panic's message.
    let outcome = catch_unwind(AssertUnwindSafe(serve)).unwrap_or(Ok(Exit::Failed));
    // RocksDB aborts if the process exits while threads are using the store.
    runtime.shutdown_timeout(STORE_LEFT_MAX);
    outcome
}

async fn dispatch(command: Command, common: Common) -> Result<Exit, Failure> {
    use commands::{bench, bucket, cert, check, clear, cluster, data, dev};
    use commands::{gateway, health, many, node, scan, top, watch};
    use transfer::{backup, export, import, restore};
    match command {
        Command::Dev(args) => dev::run(args, &common).await,
        Command::Serve(_) | Command::Init(_) | Command::Generate(_) => {
            unreachable!("`run` handles these commands itself")
        }
        Command::Status(_) => unreachable!("the parser turns it into `cluster status`"),
        Command::Ui(args) => ui::run(args, &common).await,
        Command::Gateway(args) => gateway::run(args, &common).await,
        Command::Health(args) => health::run(args, &common).await,
        Command::Put(args) => data::put(args, &common).await,
        Command::Get(args) => data::get(args, &common).await,
        Command::Delete(args) => data::delete(args, &common).await,
        Command::DeletePrefix(args) => clear::delete_prefix(args, &common).await,
        Command::DeleteGroup(args) => clear::delete_group(args, &common).await,
        Command::Clear(args) => clear::clear(args, &common).await,
        Command::Increment(args) => data::increment(args, &common).await,
        Command::Cas(args) => data::cas(args, &common).await,
        Command::Exists(args) => data::exists(args, &common).await,
        Command::Touch(args) => data::touch(args, &common).await,
        Command::Watch(args) => watch::run(args, &common).await,
        Command::Mget(args) => many::get(args, &common).await,
        Command::Mput(args) => many::put(args, &common).await,
        Command::Scan(args) => scan::run(args, &common).await,
        Command::Import(args) => import::run(args, &common).await,
        Command::Export(args) => export::run(args, &common).await,
        Command::Backup(args) => backup::run(args, &common).await,
        Command::Restore(args) => restore::run(args, &common).await,
        Command::Cert(command) => cert::run(&command, &common).await,
        Command::Cluster(command) => cluster::run(command, &common).await,
        Command::Node(command) => node::run(command, &common).await,
        Command::Bucket(command) => bucket::run(command, &common).await,
        Command::Top(args) => top::run(args, &common).await,
        Command::Bench(args) => bench::run(args, &common).await,
        Command::Check(args) => check::run(args, &common).await.map_err(Failure::cut_off),
    }
}

/// Servers and bulk transfers get one thread per core, and other commands a single thread. That
/// includes `bench`, so that no operation waits for another thread to wake. It uses more cores
/// through `--processes`.
fn threads(command: &Command) -> usize {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    match command {
        Command::Serve(_) | Command::Gateway(_) | Command::Import(_) | Command::Export(_) => cores,
        Command::Backup(_) | Command::Restore(_) => cores,
        _ => 1,
    }
}

fn builder(threads: usize) -> Builder {
    if threads == 1 {
        return Builder::new_current_thread();
    }
    let mut builder = Builder::new_multi_thread();
    builder.worker_threads(threads);
    builder
}

fn build(mut builder: Builder) -> Result<Runtime, Failure> {
    let built = builder.enable_all().build();
    built.map_err(|error| Failure::failed(format!("cannot start threads: {error}")))
}

/// Commands other than `serve` log only if `RUST_LOG` is set.
fn log_if_asked() {
    let filter = std::env::var("RUST_LOG").ok();
    if let Some(filter) = filter.filter(|filter| !filter.is_empty()) {
        tracing_subscriber::fmt()
            .with_env_filter(filter)
            .with_ansi(std::io::stderr().is_terminal())
            .with_writer(std::io::stderr)
            // Reporting a failed write would panic, as in a gateway whose terminal has closed.
            .log_internal_errors(false)
            .init();
    }
}

/// Prints the help, the version or a usage error.
fn refused(error: &clap::Error) -> ExitCode {
    let rendered = error.render().to_string();
    let text = hide_passwords(output::hide_keys(&output::escaped(
        &rendered,
        output::LAYOUT,
    )));
    let json = std::env::args_os().any(|arg| arg == "--json");
    if error.use_stderr() && (json || text != rendered) {
        let text = text.trim_start_matches("error: ").trim_end();
        let failure = Failure::usage(text);
        output::failure(&failure, json);
        return failure.exit().into();
    }
    // Nothing is left to do if standard output or standard error is gone.
    error.print().ok();
    let exit = if error.use_stderr() {
        Exit::Usage
    } else {
        Exit::Done
    };
    exit.into()
}

/// Removes the credentials of any URL on the command line from a text that quotes it.
fn hide_passwords(mut text: String) -> String {
    for argument in std::env::args_os() {
        if let Some((_, rest)) = argument.to_string_lossy().split_once("://")
            && let Some((credentials, _)) = rest.rsplit_once('@')
        {
            text = text.replace(&format!("://{credentials}@"), "://***@");
        }
    }
    text
}
