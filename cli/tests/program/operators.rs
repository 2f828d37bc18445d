//! Warnings, confirmations and exit codes that keep an operator's mistakes from going unnoticed.

use crate::support::{Dev, Done, Place, signal, wait_until};
use std::cell::Cell;
use std::io::Write;
use std::process::{Command, Stdio};

fn run(place: &Place, line: &str) -> Done {
    place.run(&line.split(' ').collect::<Vec<_>>())
}

/// Runs a command on a terminal, and types the answer.
fn on_terminal(dev: &Dev, line: &str, answer: &str) -> Done {
    let line = format!("'{}' {line}", env!("CARGO_BIN_EXE_annulet"));
    let mut command = Command::new("script");
    command.args(["-qec", &line, "/dev/null"]);
    command.env("ANNULET_PROFILE", &dev.profile);
    command.env("COLUMNS", "80").env("NO_COLOR", "1");
    command.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut child = command.spawn().unwrap();
    let mut keyboard = child.stdin.take().unwrap();
    writeln!(keyboard, "{answer}").unwrap();
    Done::of(child)
}

#[test]
#[ignore = "long tier"]
fn long_tier_a_decommission_below_the_replicas_warns_and_dev_restarts_without_the_nodes() {
    let dev = Dev::start_with(&[], Place::new());
    let [first, second, third] = [0, 1, 2].map(|at| dev.servers[at].1.clone());
    run(&dev.place, "put k v").expect(0);
    let left = run(&dev.place, &format!("node leave {first} --json --yes")).expect(0);
    let two = "the cluster will have 2 nodes, fewer than the replicas of 1 bucket (default)";
    assert_eq!(left.object()["warnings"][0], two);
    assert_eq!(left.stderr, "");
    let left = run(&dev.place, &format!("node leave {third} --yes")).expect(0);
    assert!(left.stderr.contains("one copy remains"), "{left:?}");
    run(&dev.place, "cluster status --wait --timeout 150").expect(0);

    // A node that was stopped before it learned of its removal starts once more.
    let place = Cell::new(Some(dev.stop()));
    wait_until(|| {
        let dev = Dev::start_with(&[], place.take().unwrap());
        assert_eq!(run(&dev.place, "get k").expect(0).text(), "v");
        let is_alone = matches!(&dev.servers[..], [(_, address)] if *address == second);
        place.set(Some(dev.stop()));
        is_alone
    });
}

#[test]
#[cfg(target_os = "linux")] // It needs `script` of util-linux.
#[ignore = "long tier"]
fn long_tier_a_decommission_below_the_replicas_asks_on_a_terminal() {
    let dev = Dev::start();
    let [first, second] = [0, 1].map(|at| &dev.servers[at].1);
    let leave = format!("node leave {first}");
    for line in [
        &leave,
        &format!("node replace {first} {second}"),
        &format!("cluster apply --leave {first}"),
    ] {
        let refused = on_terminal(&dev, line, "no").expect(2);
        assert!(refused.text().contains("will have 2 nodes"), "{refused:?}");
    }
    let plan = run(&dev.place, "cluster plan").expect(0);
    assert!(plan.text().starts_with("nothing moves"), "{plan:?}");
    on_terminal(&dev, &leave, "leave").expect(0);
    on_terminal(&dev, &format!("node leave {second} --yes"), "no").expect(0);
}

#[test]
fn a_terminal_gets_a_newline_after_a_value_and_wrapped_help_but_a_pipe_does_not() {
    let dev = Dev::start_with(&["--nodes", "1"], Place::new());
    run(&dev.place, "put k value").expect(0);
    assert_eq!(run(&dev.place, "get k").expect(0).stdout, b"value");
    let shown = on_terminal(&dev, "get k", "").expect(0);
    let printed = String::from_utf8_lossy(&shown.stdout);
    assert!(printed.contains("value\r\n"), "{shown:?}");

    let widest = |help: &Done| help.text().lines().map(str::len).max().unwrap();
    assert!(widest(&on_terminal(&dev, "get --help", "").expect(0)) <= 80);
    let piped = run(&dev.place, "get --help").expect(0);
    assert!(widest(&piped) > 100);
    let text = piped.text();
    let (own, global) = text.split_once("Global options:").unwrap();
    assert!(own.contains("--level") && global.contains("--profile"));
}

#[test]
fn set_del_and_status_are_aliases() {
    let dev = Dev::start_with(&["--nodes", "1"], Place::new());
    run(&dev.place, "set k v").expect(0);
    assert_eq!(run(&dev.place, "get k").expect(0).stdout, b"v");
    run(&dev.place, "del k").expect(0);
    run(&dev.place, "get k").expect(1);
    let status = run(&dev.place, "status").expect(0);
    assert!(status.text().contains("ADDRESS"), "{status:?}");
}

#[test]
fn a_closed_output_keeps_the_exit_code_and_stops_endless_commands() {
    let dev = Dev::start_with(&["--nodes", "1"], Place::new());
    run(&dev.place, "put k v").expect(0);
    dev.place.write("rows.csv", "id,name\n1,a\n,b\n");
    for (line, code) in [
        ("import rows.csv --key id", 3),
        ("import rows.csv --key id --json", 3),
        ("exists missing", 1),
        ("get missing --json", 1),
        ("touch missing --ttl 1h --json", 1),
        ("mget k missing", 1),
        ("bucket show missing --json", 1),
        ("cluster status --check", 1),
        ("get k --session missing/file", 2),
        ("exists k", 0),
        ("scan", 0),
        ("watch k", 0),
        ("cluster status --watch", 0),
    ] {
        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        let mut command = dev.place.command(&line.split(' ').collect::<Vec<_>>());
        command.stdout(writer.try_clone().unwrap()).stderr(writer);
        assert_eq!(command.status().unwrap().code(), Some(code), "{line}");
    }
}

#[test]
fn status_shows_unused_capacity_and_distinguishes_degraded_from_outage() {
    let dev = Dev::start();
    let check = |code: i32, label: &str| {
        for line in ["cluster status --check", "cluster status --check --summary"] {
            wait_until(|| {
                let done = run(&dev.place, line);
                done.code == code && done.text().ends_with(label)
            });
        }
        run(&dev.place, "cluster status").expect(0)
    };
    assert!(!check(0, "check: healthy").text().contains("unused"));
    let first = &dev.servers[0].1;
    run(&dev.place, &format!("node capacity {first} 2")).expect(0);
    signal(dev.servers[2].0, "KILL");
    let status = check(1, "check: degraded");
    let unused = format!("unused: 50.0 % of the capacity of {first}");
    assert!(status.text().contains(&unused), "{status:?}");
    signal(dev.servers[1].0, "KILL");
    check(3, "check: outage");
}

#[test]
fn a_capital_m_in_a_duration_is_refused() {
    let place = Place::new();
    for (line, is_refused) in [
        ("put k v --ttl 30M", true),
        ("cas k v --if-absent --ttl=30M", true),
        ("increment k --ttl 30M", true),
        ("touch k --ttl 30M", true),
        ("mput k=v --ttl 30M", true),
        ("import f.jsonl --ttl 30M", true),
        ("bucket create b --mode lww --ttl 30M", true),
        ("bucket set b --grace 30M", true),
        ("put k 30M --ttl 30m", false),
        ("put k v --ttl 30months", false),
        ("put k v --ttl 30M --json", true),
        ("bucket create b --cache 30M", false),
    ] {
        let done = run(&place, line);
        let says_why = done.stderr.contains("write `min` for minutes, or `months`");
        assert_eq!(says_why, is_refused, "{line}: {done:?}");
    }
}

#[test]
fn init_chooses_data_directories_that_work_and_counts_the_nodes() {
    for (first, added, expected) in [
        ("--data /srv/kv a b", "c", ["/srv/kv"; 2]),
        ("a b", "c --data other", ["/var/lib/annulet", "other"]),
        ("127.0.0.11 127.0.0.12", "127.0.0.13", ["data"; 2]),
        ("a 127.0.0.11", "127.0.0.12", ["/var/lib/annulet", "data"]),
    ] {
        let place = Place::new();
        run(&place, &format!("init {first}")).expect(0);
        let done = run(&place, &format!("init --add {added}")).expect(0);
        assert!(done.text().contains("--wait --nodes 3\n"), "{done:?}");
        let data = [first.rsplit(' ').next(), added.split(' ').next()].map(|host| {
            let path = place.path(&format!("cluster/servers/{}/server.toml", host.unwrap()));
            let settings: toml::Table = std::fs::read_to_string(path).unwrap().parse().unwrap();
            settings["data"].as_str().unwrap().to_owned()
        });
        assert_eq!(data, expected, "{first}");
    }
}

#[test]
fn cert_finds_the_ca_of_init_and_prints_the_scope_and_sets_the_region() {
    let place = Place::new();
    run(&place, "init a").expect(0);
    let done = run(&place, "cert client app --write r1,r2 --write r* --read *").expect(0);
    assert!(done.text().starts_with("issued certificate app "));
    let scope = "scope: read every bucket\nscope: read and write bucket `r1,r2`\n";
    assert!(done.text().contains(scope), "{done:?}");
    assert_eq!(done.stderr.matches("not a list or a pattern").count(), 2);
    for (flags, region) in [
        ("--region eu", "eu"),
        ("--seed b:1", "eu"),
        ("--region us", "us"),
    ] {
        run(&place, &format!("cert client shop --force {flags}")).expect(0);
        let profile = annulet::Profile::load(&place.path("cluster/certs/shop.toml"));
        assert_eq!(profile.unwrap().region.as_deref(), Some(region));
    }
    // A CA in `certs` takes precedence, and it has no seeds.
    run(&place, "cert ca").expect(0);
    let refused = run(&place, "cert client late --region eu").expect(2);
    assert!(refused.stderr.contains("--seed"), "{refused:?}");
    assert!(!place.path("certs/late.key").exists());
}

#[test]
fn a_refused_write_starts_with_the_missing_permission() {
    let dev = Dev::start_with(&["--nodes", "1"], Place::new());
    let issue = "cert client reader --dir .annulet/certs --read * --seed";
    run(&dev.place, &format!("{issue} {}", dev.servers[0].1)).expect(0);
    run(&dev.place, "bucket create s --mode strong --replicas 1").expect(0);
    run(&dev.place, "put k v").expect(0);
    for (line, advice) in [
        ("put k v", "bucket access"),
        ("put k v --bucket s", "bucket access"),
        ("clear", "write access"),
    ] {
        let line = format!("{line} --profile .annulet/certs/reader.toml");
        let done = run(&dev.place, &line).expect(3);
        let start = "error: Unauthorized: the certificate permits only reading";
        assert!(done.stderr.starts_with(start), "{done:?}");
        assert!(done.stderr.contains(advice), "{done:?}");
    }
}

#[test]
fn bucket_show_has_the_usage_without_a_size_limit_and_while_a_node_hangs() {
    let dev = Dev::start();
    for command in ["put a 1", "put b 1", "delete a"] {
        run(&dev.place, &format!("{command} --level all")).expect(0);
    }
    let show = || {
        run(&dev.place, "bucket show default --json")
            .expect(0)
            .object()
    };
    wait_until(|| show()["keys"] == 1 && show()["headers"] == 1);
    signal(dev.servers[2].0, "STOP");
    let shown = run(&dev.place, "bucket show default");
    signal(dev.servers[2].0, "CONT");
    let shown = shown.expect(0);
    let words = Vec::from_iter(shown.text().split_whitespace()).join(" ");
    for row in ["mode lww", "keys 1", "limit used -", "headers 1"] {
        assert!(words.contains(row), "{shown:?}");
    }
}
