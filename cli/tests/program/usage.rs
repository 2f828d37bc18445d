//! Tests that need no cluster: invalid arguments, missing profiles and malformed files.

use crate::support::{Place, listen, signal, wait_until};
use std::cell::RefCell;
use std::process::Stdio;

#[test]
fn invalid_command_line_exits_with_2_and_explains_the_error() {
    let place = Place::new();
    place.write("rows.csv", "id,name\n1,a\n");
    place.write("rows.txt", "");
    std::fs::create_dir_all(place.path("full/folder")).unwrap();
    for (args, expected) in REFUSED {
        let done = place.run(args).expect(2);
        assert!(done.stderr.contains(expected), "{args:?}: {}", done.stderr);
        assert!(done.stdout.is_empty(), "{args:?}: {done:?}");
    }
}

#[test]
fn json_flag_prints_errors_as_objects() {
    let place = Place::new();
    for (args, message) in [
        (&["get", "k", "--json"][..], "no profile found"),
        (&["--json", "get", "k", "--level", "two"], "unknown level"),
        (&["bench", "--json", "--workload", "ycsb-e"], "needs scans"),
    ] {
        let error = place.run(args).expect(2).error();
        assert_eq!(error["kind"], "InvalidInput", "{error}");
        assert_eq!(error["retryable"], false, "{error}");
        let text = error["message"].as_str().unwrap();
        assert!(text.contains(message), "{error}");
    }
}

#[test]
fn help_and_version_exit_successfully() {
    let place = Place::new();
    let help = place.run(&["--help"]).expect(0);
    assert!(help.text().contains("Exit codes"), "{}", help.text());
    assert!(
        place
            .run(&["--version"])
            .expect(0)
            .text()
            .starts_with("annulet ")
    );
    place.run(&["bench", "--help", "--json"]).expect(0);
}

#[test]
fn unreachable_cluster_is_a_failure_and_not_a_usage_error() {
    let place = with_seed("127.0.0.1:1");
    let args = ["--profile", "profile.toml", "--json", "get", "k"];
    let error = place.run(&args).expect(3).error();
    assert_eq!(error["kind"], "Unavailable");
    assert_eq!(error["retryable"], true);
    let advice = error["advice"].as_str().unwrap();
    assert!(!advice.contains("level"), "no level can help: {advice}");
}

#[test]
fn sigterm_kills_an_export_or_import_that_is_still_connecting() {
    for args in [["export", "new.jsonl"], ["import", "rows.jsonl"]] {
        let server = listen("127.0.0.1:0");
        server.set_nonblocking(true).unwrap();
        let place = with_seed(&server.local_addr().unwrap().to_string());
        place.write("rows.jsonl", "");
        let mut command = place.command(&args);
        command.args(["--profile", "profile.toml"]);
        let mut asking = command.stderr(Stdio::null()).spawn().unwrap();
        let asked = RefCell::new(Vec::new());
        wait_until(|| {
            asked.borrow_mut().extend(server.accept());
            !asked.borrow().is_empty()
        });
        signal(asking.id(), "TERM");
        let code = asking.wait().unwrap().code();
        assert_eq!(code, None, "{args:?}: the signal should kill the process");
    }
}

/// A working directory with a profile for this seed.
fn with_seed(seed: &str) -> Place {
    let place = Place::new();
    place.run(&["cert", "ca"]).expect(0);
    place.run(&["cert", "client", "ann"]).expect(0);
    let files = "ca = 'certs/ca.pem'\ncert = 'certs/ann.pem'\nkey = 'certs/ann.key'\n";
    place.write("profile.toml", format!("seeds = ['{seed}']\n{files}"));
    place
}

/// Invalid arguments, and a substring of the expected error.
const REFUSED: &[(&[&str], &str)] = &[
    (&["frobnicate"], "unrecognized subcommand"),
    (&[], "Usage"),
    (&["put", "k"], "required"),
    (&["put", "k", "v", "--file", "f"], "cannot be used with"),
    (
        &["put", "k", "v", "--ttl", "soon"],
        "bare number is seconds",
    ),
    (&["put", "k", "v", "--ttl", "0"], "longer than zero"),
    (&["put", "k", "--file", "missing"], "cannot read missing"),
    (&["get", "k", "--level", "two"], "unknown level `two`"),
    (&["get", "k", "--timeout", "0"], "--timeout"),
    (&["get"], "KEY"),
    (&["get", "k"], "no profile found"),
    (
        &["get", "k", "--profile", "missing.toml"],
        "cannot read the profile",
    ),
    (
        &["cluster", "plan", "--capacity", "host:1=0"],
        "a positive integer",
    ),
    (&["cluster", "plan", "--zone", "host:1"], "NODE=ZONE"),
    (
        &["cluster", "plan", "--join", "rack:x"],
        "a positive integer",
    ),
    (&["cluster", "apply"], "no changes specified"),
    (&["cluster", "set"], "--list-length"),
    (&["cluster", "set", "--list-length", "8"], "1..=7"),
    (
        &["cluster", "apply", "--join", "rack-4:1"],
        "joins by itself",
    ),
    (&["cluster", "status", "--watch", "0"], "longer than zero"),
    (&["node", "safe-to-stop"], "NODE"),
    (&["touch"], "KEY"),
    (&["touch", "k", "--ttl", "0"], "longer than zero"),
    (&["scan", "--limit", "0"], "--limit"),
    (&["scan", "everything"], "unexpected argument"),
    (&["import"], "PATH"),
    (&["import", "rows.csv"], "--key"),
    (&["import", "rows.csv", "--value", "name"], "--key"),
    (&["import", "rows.csv", "--ttl-field", "name"], "--key"),
    (&["import", "full", "--key", "id"], "rows of a file"),
    (
        &["import", "rows.csv", "--format", "folder"],
        "cannot be listed",
    ),
    (
        &["import", "missing", "--format", "folder"],
        "cannot be listed",
    ),
    (&["export"], "PATH"),
    (&["export", "new.txt"], "--format"),
    (&["export", "new.csv", "--format", "xml"], "possible values"),
    (&["export", "rows.csv"], "already exists"),
    (&["export", "full"], "is not empty"),
    (&["export", "full", "--format", "csv"], "is a directory"),
    (
        &["export", "rows.txt", "--format", "folder", "--force"],
        "is not a directory",
    ),
    (&["export", "-", "--resume", "state"], "standard output"),
    (
        &["export", "new.csv", "--resume", "new.csv"],
        "would overwrite the data file",
    ),
    (
        &["export", "full/new/", "--resume", "missing/s"],
        "no profile",
    ),
    (
        &["import", "full", "--resume", "full/s"],
        "is inside the directory",
    ),
    (
        &["import", "rows.csv", "--resume", "rows.csv"],
        "would overwrite the data file",
    ),
    (&["export", "-", "--format", "folder"], "standard output"),
    (&["cluster", "hint"], "unrecognized subcommand"),
    (&["import", "rows.txt", "--key", "id"], "--format"),
    (
        &["import", "missing.csv", "--key", "id"],
        "cannot read missing.csv",
    ),
    (
        &["import", ".", "--key", "id", "--format", "csv"],
        "is a directory",
    ),
    (
        &["import", "rows.csv", "--key", "di"],
        "no column is named di; the columns are: id, name",
    ),
    (
        &["import", "rows.csv", "--key", "id", "--value", "x"],
        "no column is named x",
    ),
    (&["bench"], "--workload"),
    (&["bench", "--workload", "ycsb-z"], "possible values"),
    (&["bench", "--workload", "ycsb-e"], "needs scans"),
    (&["bench", "--workload", "get", "--rate", "0"], "--rate"),
    (
        &["bench", "--workload", "get", "--value-size", "1XB"],
        "64KiB",
    ),
    (
        &[
            "bench",
            "--workload",
            "get",
            "--concurrency",
            "1",
            "--processes",
            "2",
        ],
        "caller",
    ),
    (&["serve"], "--data"),
    (
        &["bucket", "set", "b", "--mode", "lww", "--replicas", "1"],
        "cannot be changed",
    ),
    (&["serve", "--config", "missing.toml"], "missing.toml"),
    (&["dev", "--nodes", "0"], "--nodes"),
    (&["dev", "--ephemeral", "--dir", "d"], "cannot be used with"),
    (&["cert", "client", "ann"], "annulet cert ca"),
    (&["cert", "peer", "node"], "--host"),
    (&["cert", "ca", "--cluster", "12"], "32 hexadecimal digits"),
];
