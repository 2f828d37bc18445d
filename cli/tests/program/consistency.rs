//! `annulet check` and `cas`: a strong bucket of a real local cluster, and histories from files.

use crate::support::{Dev, Done, Place, Running, signal, wait_until};
use annulet_protocol::session::Token;
use serde_json::Value;
use std::process::Stdio;

#[test]
fn strong_bucket_passes_the_check_and_writes_a_readable_history() {
    let dev = Dev::start();
    // Values that expired by the bucket's TTL would look like lost writes.
    let create = "bucket create locks --mode strong --ttl 10ms";
    let create: Vec<_> = create.split(' ').collect();
    dev.run(&create).expect(0);
    let path = dev.place.path("history.jsonl");
    let file = path.to_str().unwrap();
    let load = [
        "--json",
        "check",
        "--bucket",
        "locks",
        "--seconds",
        "3",
        "--operations",
        "2000",
        "--history",
        file,
    ];
    let verdict = dev.run(&load).expect(0).object();
    assert_eq!(verdict["linearizable"], true, "{verdict}");
    assert_eq!(verdict["versions_rise"], true, "{verdict}");
    let history = std::fs::read_to_string(&path).unwrap();
    let lines: Vec<Value> = history
        .lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect();
    assert_eq!(lines.len() as u64, verdict["operations"].as_u64().unwrap());
    let fields = ["process", "op", "key", "start_ns", "end_ns", "outcome"];
    for line in &lines {
        assert!(
            fields.iter().all(|field| line.get(field).is_some()),
            "{line}"
        );
    }
    for op in ["get", "put", "delete", "cas"] {
        assert!(lines.iter().any(|line| line["op"] == op), "{op}");
    }
    // The check deletes its keys, and its history can be checked again from the file.
    let left = dev.run(&[
        "get",
        "--bucket",
        "locks",
        lines[0]["key"].as_str().unwrap(),
    ]);
    left.expect(1);
    let again = dev.run(&["check", "--of", file]).expect(0);
    assert!(again.text().contains("linearizable"), "{again:?}");

    let refused = dev.run(&["check", "--bucket", "default"]).expect(2);
    assert!(refused.stderr.contains("--mode strong"), "{refused:?}");
    let level = ["check", "--bucket", "locks", "--level", "quorum"];
    dev.run(&level).expect(2);

    history_through_a_pipe(&dev);

    // A run in which every operation fails proves nothing.
    let stopped = &dev.servers[1..];
    stopped.iter().for_each(|(pid, _)| signal(*pid, "STOP"));
    let args = ["--seconds", "1", "--timeout", "200ms", "--keys", "1"];
    let nothing = dev.run(&[&["check", "--bucket", "locks"][..], &args].concat());
    stopped.iter().for_each(|(pid, _)| signal(*pid, "CONT"));
    let nothing = nothing.expect(3);
    assert!(nothing.stderr.contains("none of"), "{nothing:?}");
}

/// Checks that a reader that opens the pipe before the load starts gets the whole history.
fn history_through_a_pipe(dev: &Dev) {
    let pipe = dev.place.path("pipe");
    let made = std::process::Command::new("mkfifo").arg(&pipe).status();
    assert!(made.unwrap().success());
    // Opening the pipe in this process would block forever if the CLI exited before opening it.
    let mut reader = std::process::Command::new("cat");
    reader.arg(&pipe);
    let reader = Running::start(reader);
    let load = "--json check --bucket locks --seconds 1 --operations 100 --history pipe";
    let load: Vec<_> = load.split(' ').collect();
    let running = Running::start(dev.place.command(&load));
    let verdict: Value = serde_json::from_str(&running.line().unwrap()).unwrap();
    let history = std::iter::from_fn(|| reader.line());
    assert_eq!(history.count() as u64, verdict["operations"]);
}

#[test]
fn interrupted_check_keeps_its_partial_history() {
    let dev = Dev::start();
    dev.run(&["bucket", "create", "locks", "--mode", "strong"])
        .expect(0);
    let load = "check --bucket locks --seconds 10m --name stopped --history history.jsonl";
    let load: Vec<_> = load.split(' ').collect();
    let mut command = dev.place.command(&load);
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    let check = command.spawn().unwrap();
    let exists = ["exists", "--bucket", "locks", "stopped/0"];
    wait_until(|| dev.run(&exists).code == 0);
    signal(check.id(), "INT");
    let stopped = Done::of(check).expect(3);
    let said = "stopped by SIGINT before the check was finished";
    assert!(stopped.stderr.contains(said), "{stopped:?}");
    // The history has only complete lines, and includes the operations that were in flight.
    let history = ["--json", "check", "--of", "history.jsonl"];
    let verdict = dev.run(&history).expect(0).object();
    assert!(verdict["ok"].as_u64().unwrap() > 0, "{verdict}");
    dev.run(&exists).expect(1);
}

#[cfg(target_os = "linux")]
#[test]
fn check_interrupted_before_any_request_keeps_the_old_history() {
    let dev = Dev::start_with(&["--ephemeral", "--nodes", "1"], Place::new());
    dev.run(&["bucket", "create", "locks", "--mode", "strong"])
        .expect(0);
    let last = dev.place.write("history.jsonl", "kept");
    // The load has two bursts, at multiples of a year since the machine booted.
    let load = "check --bucket locks --seconds 2y --operations 64 --history history.jsonl";
    let load: Vec<_> = load.split(' ').collect();
    let mut command = std::process::Command::new("nohup");
    command.arg(env!("CARGO_BIN_EXE_annulet")).args(&load);
    command.current_dir(dev.place.path(""));
    command.env("ANNULET_PROFILE", &dev.profile);
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    let check = command.spawn().unwrap();
    wait_until(|| catches_interrupts(check.id()));
    // Under `nohup` the check ignores SIGHUP.
    signal(check.id(), "HUP");
    dev.run(&["bucket", "list"]).expect(0);
    signal(check.id(), "INT");
    let stopped = Done::of(check).expect(3);
    assert!(stopped.stderr.contains("by SIGINT"), "{stopped:?}");
    assert!(!stopped.stderr.contains("history.jsonl"), "{stopped:?}");
    assert_eq!(std::fs::read(last).unwrap(), b"kept");
}

/// Whether the process has installed a SIGINT handler.
#[cfg(target_os = "linux")]
fn catches_interrupts(process: u32) -> bool {
    let status = std::fs::read_to_string(format!("/proc/{process}/status")).unwrap();
    let caught = status.lines().find_map(|line| line.strip_prefix("SigCgt:"));
    let caught = u64::from_str_radix(caught.unwrap().trim(), 16).unwrap();
    // The second bit stands for signal 2, SIGINT.
    caught & 2 != 0
}

#[test]
fn unwritable_history_file_fails_before_the_load_starts() {
    let place = Place::new();
    let check = |file: &str| place.run(&["check", "--history", file]).stderr;
    let refused = check("none/history");
    assert!(refused.contains("cannot write none/history"), "{refused}");
    // With a writable path the command fails later, on connecting, and changes no file.
    let old = place.write("old", "kept");
    for file in ["old", "new"] {
        let refused = check(file);
        assert!(!refused.contains("cannot write"), "{refused}");
    }
    assert_eq!(std::fs::read(old).unwrap(), b"kept");
    assert!(!place.path("new").exists());
}

#[test]
fn non_linearizable_history_is_reported() {
    let place = Place::new();
    let line = |op: &str, arg: &str, result: &str, start: u64| {
        format!(
            "{{\"process\":1,\"op\":\"{op}\",\"key\":\"k\",\"arg\":{arg},\"result\":{result},\
             \"start_ns\":{start},\"end_ns\":{},\"outcome\":\"ok\"}}\n",
            start + 1
        )
    };
    let put = line("put", "{\"value\":\"a\"}", "{}", 10);
    let seen = line("get", "null", "{\"value\":\"a\"}", 20);
    let unseen = line("get", "null", "{\"value\":null}", 30);
    let good = place.write("good", format!("{put}{seen}"));
    let bad = place.write("bad", unseen);
    let good = good.to_str().unwrap();
    let bad = bad.to_str().unwrap();
    place.run(&["check", "--of", good]).expect(0);
    let found = place.run(&["--json", "check", "--of", good, bad]).expect(1);
    assert_eq!(found.object()["linearizable"], false, "{found:?}");
    let broken = place.write("broken", "{}\n");
    let refused = place
        .run(&["check", "--of", broken.to_str().unwrap()])
        .expect(2);
    assert!(refused.stderr.contains("line 1"), "{refused:?}");
}

#[test]
fn session_is_saved_to_and_resumed_from_its_file() {
    let dev = Dev::start();
    let run = |file: &str, args: &[&str]| dev.run(&[args, &["--session", file]].concat());
    let seen = || {
        let token = std::fs::read(dev.place.path("my.session")).unwrap();
        Token::decode(&token).unwrap().entries.len()
    };
    let other = dev.place.write("my.new", "another file");
    run("my.session", &["put", "k", "mine"]).expect(0);
    assert_eq!(seen(), 1);
    let got = run("my.session", &["get", "k", "--level", "one"]).expect(0);
    assert_eq!((got.text(), seen()), ("mine", 1));
    run("my.session", &["put", "other", "mine"]).expect(0);
    assert_eq!(seen(), 2, "the session should have both keys");

    assert_eq!(std::fs::read(other).unwrap(), b"another file");

    // The result of a write is printed even if the session cannot be saved.
    let nowhere = run("no folder/session", &["--json", "put", "k", "mine"]).expect(2);
    assert!(nowhere.object()["version"].is_string(), "{nowhere:?}");

    let note = dev.place.write("note", "no session");
    for args in [
        &["put", "k", "lost"][..],
        &["get", "k"],
        &["mput", "k=lost"],
        &["mget", "k"],
        &["scan"],
    ] {
        let refused = run("note", args).expect(2);
        assert!(
            refused.stderr.contains("cannot resume the session in note"),
            "{refused:?}"
        );
    }
    assert_eq!(std::fs::read(note).unwrap(), b"no session");
    assert_eq!(dev.run(&["get", "k"]).expect(0).text(), "mine");
}

#[test]
fn multi_key_commands_resume_and_update_a_session() {
    let dev = Dev::start();
    let run = |args: &[&str]| dev.run(&[args, &["--session", "my.session"]].concat());
    let seen = || {
        let token = std::fs::read(dev.place.path("my.session")).unwrap();
        Token::decode(&token).unwrap().entries.len()
    };
    run(&["mput", "a=1", "b=2"]).expect(0);
    assert_eq!(seen(), 2, "the session should have both written keys");
    // The session records other clients' writes once it has read them.
    dev.run(&["mput", "c=3", "d=4"]).expect(0);
    let got = run(&["mget", "a", "c"]).expect(0);
    assert_eq!((got.text(), seen()), ("a\t1\nc\t3", 3));
    let scanned = run(&["scan"]).expect(0);
    assert_eq!((scanned.text().lines().count(), seen()), (4, 4));
}

#[test]
fn cas_writes_only_if_its_condition_holds() {
    let dev = Dev::start();
    dev.run(&["bucket", "create", "flags", "--mode", "strong"])
        .expect(0);
    let cas = |args: &[&str]| {
        let all = [&["--json", "cas", "--bucket", "flags"], args].concat();
        dev.run(&all)
    };
    let first = cas(&["k", "1", "--if-absent"]).expect(0).object();
    let conflict = cas(&["k", "2", "--if-absent"]).expect(1).error();
    assert_eq!(conflict["kind"], "Conflict");
    assert_eq!(conflict["outcome"], "not_applied");
    let version = first["version"].as_str().unwrap();
    cas(&["k", "3", "--if-version", version]).expect(0);
    cas(&["k", "4", "--if-version", version]).expect(1);
    let got = dev.run(&["get", "--bucket", "flags", "k"]).expect(0);
    assert_eq!(got.text(), "3");
    let stale = dev
        .run(&["get", "--bucket", "flags", "--stale", "k"])
        .expect(0);
    assert_eq!(stale.text(), "3");
    cas(&["k", "5"]).expect(2);
    cas(&["k", "5", "--if-absent", "--if-version", version]).expect(2);
    let elsewhere = dev.run(&["cas", "k", "5", "--if-absent"]).expect(2);
    assert!(elsewhere.stderr.contains("strong"), "{elsewhere:?}");
}
