//! Tests of rebalance plans, `cluster apply` and `node safe-to-stop` against a real local cluster.

use crate::support::{Dev, Done, Place, Running, signal, wait_until};
use serde_json::{Value, json};
use std::fs::File;
use std::process::Stdio;

fn four() -> Dev {
    Dev::start_with(&["--ephemeral", "--nodes", "4"], Place::new())
}

fn sum(list: &Value, field: &str) -> u64 {
    let list = list.as_array().unwrap().iter();
    list.map(|one| one[field].as_u64().unwrap()).sum()
}

#[test]
fn plan_reports_moves_without_changing_the_cluster() {
    let dev = four();
    let plan = |args: &[&str]| {
        let args = [&["cluster", "plan", "--json"], args].concat();
        dev.run(&args).expect(0).object()
    };
    let still = plan(&[]);
    assert_eq!(
        (&still["moving"], &still["transfers"]),
        (&json!(0), &json!([]))
    );
    assert!(
        still["moving_bytes"].is_u64(),
        "the nodes did not report their stored bytes"
    );
    let text = dev.run(&["cluster", "plan"]).expect(0);
    assert!(text.text().starts_with("nothing moves"), "{text:?}");

    let gone = &dev.servers[3].1;
    let leave = plan(&["--leave", gone]);
    assert_eq!(leave["moving"], json!(192));
    assert_eq!(sum(&leave["transfers"], "partitions"), 192);
    let transfers = leave["transfers"].as_array().unwrap();
    assert!(transfers.iter().all(|one| one["from"] == **gone), "{leave}");
    let text = dev.run(&["cluster", "plan", "--leave", gone]).expect(0);
    let first = "192 of 768 partition copies move (25.0 %), about ";
    assert!(text.text().starts_with(first), "{text:?}");
    assert!(text.text().contains("leaving"), "{text:?}");

    let larger = format!("{}=9", dev.servers[0].1);
    let both = plan(&[
        "--capacity",
        &larger,
        "--join",
        "rack-9:1",
        "--join",
        "rack-8:1",
    ]);
    let came = both["members"].as_array().unwrap().iter();
    let came: Vec<_> = came.filter(|member| member["id"].is_null()).collect();
    assert_eq!(came.len(), 2);
    assert_eq!(
        (&came[0]["server"], &came[1]["zone"]),
        (&json!("new server 1"), &json!("rack-8"))
    );
    assert!(!both["unused"].as_array().unwrap().is_empty(), "{both}");
    assert_eq!(both["zones"][0]["zones"], json!(3));

    for (args, why) in [
        (&["--leave", "nowhere:1"][..], "has no node `nowhere:1`"),
        (&["--leave", gone, "--leave", gone], "contradict"),
        (&["--join", "a:1:b:2"], "ZONE:CAPACITY"),
    ] {
        let refused = dev.run(&[&["cluster", "plan"], args].concat()).expect(2);
        assert!(refused.stderr.contains(why), "{refused:?}");
    }
    let status = dev.run(&["cluster", "status", "--json"]).expect(0).object();
    assert_eq!(
        (&status["epoch"], &status["moves"]),
        (&json!(2), &json!([]))
    );
    assert_eq!(status["progress"]["seconds_left"], json!(0));
}

#[test]
fn apply_makes_changes_in_order_and_is_idempotent() {
    let dev = four();
    let larger = format!("{}=2", dev.servers[0].1);
    let gone = dev.servers[3].1.clone();
    // The moves of empty nodes would finish within seconds. They all wait for this node.
    signal(dev.servers[2].0, "KILL");
    let args = ["cluster", "apply", "--leave", &gone, "--capacity", &larger];
    let made = dev
        .run(&[&args[..], &["--json"]].concat())
        .expect(0)
        .object();
    let results = |made: &Value| {
        let changes = made["changes"].as_array().unwrap().iter();
        let results = changes.map(|change| (change["change"].clone(), change["result"].clone()));
        results.collect::<Vec<_>>()
    };
    let done = [("set", "done"), ("leave", "done")];
    assert_eq!(results(&made), done.map(|(a, b)| (json!(a), json!(b))));
    assert!(made["plan"]["moving"].as_u64().unwrap() >= 192, "{made}");
    let again = dev
        .run(&[&args[..], &["--json"]].concat())
        .expect(0)
        .object();
    let already = [("set", "already"), ("leave", "already")];
    assert_eq!(results(&again), already.map(|(a, b)| (json!(a), json!(b))));
    let leaves = dev.run(&["node", "leave", &gone]).expect(0);
    assert!(leaves.text().ends_with(" is leaving"), "{leaves:?}");

    let status = dev.run(&["cluster", "status", "--json"]).expect(0).object();
    let left = status["progress"]["replicas_left"].as_f64().unwrap();
    assert!(left > 0.0, "{status}");
    let text = dev.run(&["cluster", "status"]).expect(0);
    assert!(text.text().contains("to move: "), "{text:?}");

    let refused = dev
        .run(&["cluster", "apply", "--leave", "nowhere"])
        .expect(2);
    assert!(
        refused.stderr.contains("has no node `nowhere`"),
        "{refused:?}"
    );
    // The node may have left, or may have another name in the status. The command must not
    // suggest that it is safe to stop.
    let leave = |node| dev.run(&["cluster", "apply", "--leave", node]);
    let in_doubt = leave("nowhere:1").expect(1);
    assert!(
        in_doubt.text().ends_with("or the name is wrong"),
        "{in_doubt:?}"
    );
    leave("00000000000000ff").expect(0);
}

#[test]
fn status_shows_the_progress_of_each_replica_of_a_move() {
    let dev = four();
    let watch = ["cluster", "status", "--watch", "0.1", "--json"];
    let running = Running::start(dev.place.command(&watch));
    running.line().unwrap();
    dev.run(&["cluster", "apply", "--leave", &dev.servers[3].1])
        .expect(0);
    let seen = std::cell::RefCell::new(Value::Null);
    wait_until(|| {
        let status: Value = serde_json::from_str(&running.line().unwrap()).unwrap();
        // Nodes report progress once they have adopted the view that contains the move.
        let replicas = status["moves"][0]["owners"].as_array();
        let reported =
            replicas.is_some_and(|all| all.iter().all(|replica| replica["over"].is_boolean()));
        seen.replace(status);
        reported
    });
    let seen = seen.into_inner();
    let replicas = seen["moves"][0]["owners"].as_array().unwrap();
    assert!(
        replicas.len() >= 3 && replicas.iter().any(|replica| replica["is_new"] == true),
        "{seen}"
    );
}

#[test]
fn status_names_the_down_node_that_blocks_moves() {
    let dev = four();
    let status = || dev.run(&["cluster", "status", "--json"]).expect(0).object();
    assert_eq!(status()["waits_for"], json!([]));
    let (pid, unreachable) = &dev.servers[3];
    signal(*pid, "KILL");
    // The killed node is a replica of every partition that the first node now gains.
    let larger = ["node", "capacity", &dev.servers[0].1, "9"];
    dev.run(&larger).expect(0);
    wait_until(|| {
        let status = status();
        let members = status["members"].as_array().unwrap().iter();
        let down = members.filter(|member| member["state"] == "down");
        let down: Vec<_> = down.map(|member| member["id"].clone()).collect();
        down.len() == 1 && status["waits_for"] == json!(down)
    });
    let text = dev.run(&["cluster", "status"]).expect(0);
    let reported = format!("({unreachable}), which is unreachable from this client; ");
    assert!(text.text().contains(&reported), "{text:?}");
    // A command that waits for the moves prints the same message.
    let notes = dev.place.write("notes", "");
    let mut join = dev.place.command(&["node", "join", &dev.servers[0].1]);
    join.stderr(File::create(&notes).unwrap());
    let _waits = Running::start(join);
    wait_until(|| std::fs::read_to_string(&notes).unwrap().contains(&reported));
}

#[test]
fn longer_preference_lists_allow_a_higher_replication_factor() {
    let dev = four();
    let create = [
        "bucket",
        "create",
        "wide",
        "--mode",
        "lww",
        "--replicas",
        "4",
    ];
    let refused = dev.run(&create).expect(2);
    let advice = "`annulet cluster set --list-length 4`";
    assert!(refused.stderr.contains(advice), "{refused:?}");

    let plan = ["cluster", "plan", "--list-length", "4", "--json"];
    let plan = dev.run(&plan).expect(0).object();
    assert_eq!(
        (&plan["moving"], &plan["copies"]),
        (&json!(256), &json!(1024))
    );
    let set = |length| {
        let args = ["cluster", "set", "--list-length", length, "--json"];
        dev.run(&args)
    };
    let made = set("4").expect(0).object();
    assert_eq!(made["plan"]["moving"], plan["moving"]);
    let change = &made["changes"][0];
    assert_eq!(
        (&change["list_length"], &change["result"]),
        (&json!(4), &json!("done"))
    );
    assert_eq!(
        set("4").expect(0).object()["changes"][0]["result"],
        "already"
    );
    dev.run(&create).expect(0);
    let refused = set("3").expect(2).error();
    let why = refused["message"].as_str().unwrap();
    assert!(why.contains("bucket `wide` has 4 replicas"), "{refused}");
    let status = dev.run(&["cluster", "status", "--json"]).expect(0).object();
    assert_eq!(status["list_length"], json!(4));
}

#[test]
fn apply_stops_at_a_refused_change_and_lists_the_untried_ones() {
    let dev = Dev::start();
    let epoch = || dev.run(&["cluster", "status", "--json"]).expect(0).object()["epoch"].clone();
    let before = epoch();
    let long = "z".repeat(300);
    let zone = format!("{}={long}", dev.servers[0].1);
    let args = [
        "cluster",
        "apply",
        "--zone",
        &zone,
        "--leave",
        &dev.servers[1].1,
        "--yes",
    ];
    let refused = dev.run(&args);
    assert_ne!(refused.code, 0, "{refused:?}");
    assert!(refused.text().contains("REFUSED: "), "{refused:?}");
    assert!(refused.text().ends_with("leaves: NOT tried"), "{refused:?}");
    assert!(
        refused.stderr.contains("run the same command again"),
        "{refused:?}"
    );
    assert_eq!(epoch(), before);
}

#[test]
fn status_watch_repeats_until_interrupted() {
    let dev = Dev::start();
    let watch = ["cluster", "status", "--watch", "0.1", "--json"];
    let running = Running::start(dev.place.command(&watch));
    for _ in 0..3 {
        let shown: Value = serde_json::from_str(&running.line().unwrap()).unwrap();
        assert_eq!(shown["members"].as_array().map(Vec::len), Some(3));
    }
    running.signal("INT");
    assert_eq!(running.ended(), 0);
}

#[test]
fn node_is_safe_to_stop_only_while_its_peers_are_up() {
    let dev = Dev::start();
    let first = dev.servers[0].1.clone();
    let ask = |more: &[&str]| dev.run(&[&["node", "safe-to-stop", &first], more].concat());
    wait_until(|| ask(&[]).code == 0);
    let safe = ask(&["--json"]).expect(0).object();
    assert_eq!(
        (&safe["safe"], &safe["reasons"]),
        (&json!(true), &json!([]))
    );

    let (pid, down) = &dev.servers[1];
    signal(*pid, "KILL");
    // A peer that has only just started can add a reason until it has compared.
    wait_until(|| {
        let checked = ask(&["--json"]).object();
        let reasons = checked["reasons"].as_array().unwrap().iter();
        reasons
            .map(|reason| &reason["kind"])
            .eq(["quorum", "keepers"].map(|kind| json!(kind)).iter())
    });
    let text = ask(&[]).expect(1);
    assert!(
        text.text().contains(&format!("wait for {down} to be up")),
        "{text:?}"
    );
    dev.run(&["node", "safe-to-stop", down]).expect(3);
    dev.run(&["node", "safe-to-stop", "nowhere"]).expect(2);
    let zone = |name| dev.run(&["node", "safe-to-stop", "--zone", name]);
    zone("nowhere").expect(2);
    // All three are in the zone without a name.
    assert!(
        zone("")
            .expect(1)
            .text()
            .contains("voters would lose their majority")
    );

    // If the node is stopped anyway, the status reports the unavailable partitions.
    signal(dev.servers[0].0, "KILL");
    wait_until(|| {
        let status = dev.run(&["cluster", "status"]).expect(0);
        status.text().contains("UNAVAILABLE: 256 of 256 partitions")
    });
}

#[test]
fn commands_fail_when_stdout_is_closed() {
    let dev = Dev::start();
    let first = &dev.servers[0].1;
    let larger = format!("{first}=2");
    let history = "{\"process\":1,\"op\":\"get\",\"key\":\"k\",\"arg\":null,\
                   \"result\":{\"value\":null},\"start_ns\":1,\"end_ns\":2,\"outcome\":\"ok\"}\n";
    dev.place.write("history", history);
    dev.run(&["check", "--of", "history"]).expect(0);
    for args in [
        &["cluster", "apply", "--capacity", &larger][..],
        &["node", "safe-to-stop", first],
        &["check", "--of", "history"],
        &["mput", "k=v"],
    ] {
        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        let mut command = dev.place.command(args);
        command.stdout(writer).stderr(Stdio::piped());
        Done::of(command.spawn().unwrap()).expect(3);
    }
}
