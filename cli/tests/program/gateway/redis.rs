//! The Redis listener: connections, pipelines and rights. `tests/redis` covers the commands.

mod client;
mod groups;
mod memory;

use self::client::{Client, Redis, set};
use crate::support::{Dev, Place, Running, signal, wait_until};
use serde_json::Value;

#[test]
fn dev_serves_redis_and_keeps_its_data() {
    let place = Place::new();
    let args = "dev --json --nodes 1 --port 0 --redis 127.0.0.1:0";
    for expected in [":1", ":2"] {
        let dev = Running::start(place.command(&args.split(' ').collect::<Vec<_>>()));
        let ready = std::iter::from_fn(|| dev.line()).nth(1).unwrap();
        let ready: Value = serde_json::from_str(&ready).unwrap();
        let url = ready["redis_url"].as_str().unwrap();
        let mut client = Client::connect(url.strip_prefix("redis://").unwrap());
        assert_eq!(client.call("INCR visits"), expected);
        let native = place.run(&["get", "visits", "--bucket", "redis"]);
        assert_eq!(native.expect(0).text(), &expected[1..]);
        assert_eq!(client.call("SELECT 15"), "+OK");
        assert_eq!(client.call("INCR visits"), expected);
        assert!(client.call("SELECT 16").starts_with("-UNSUPPORTED"));
        dev.signal("TERM");
        client.expect_closed();
        assert_eq!(dev.ended(), 0);
    }
}

#[test]
fn sighup_neither_stops_a_gateway_nor_ends_its_shutdown_delay() {
    let dev = Dev::start_with(&["--ephemeral", "--nodes", "1"], Place::new());
    let redis = Redis::start(&dev, "--db 0=default --shutdown-delay 10m");
    for signal in ["HUP", "HUP", "TERM", "HUP"] {
        redis.http.running.signal(signal);
        for _ in 0..20 {
            assert_eq!(redis.connect().call("SET k v"), "+OK");
        }
    }
    redis.http.running.signal("INT");
    assert_eq!(redis.http.running.ended(), 0);
}

#[test]
fn redis_flags_are_checked_at_start_up() {
    let dev = super::dev_with_every_mode();
    for (args, expected) in [
        ("dev --port 0 --redis 0.0.0.0:0", "only on loopback"),
        ("gateway --redis 0.0.0.0:0 --db 0=default", "requires TLS"),
        ("gateway --db 0=default", "--redis"),
        ("GATEWAY", "--db"),
        ("GATEWAY --db default", "expected N=BUCKET"),
        ("GATEWAY --db 0=default --db 0=strong", "given twice"),
        ("GATEWAY --db 0=default --db 1=default", "its own bucket"),
        ("GATEWAY --db 0=default --bucket strong", "do not name"),
        ("GATEWAY --db 0=missing", "missing"),
        ("GATEWAY --db 0=siblings", "siblings"),
    ] {
        let args = args.replace("GATEWAY", "gateway --no-auth --redis 127.0.0.1:0");
        let done = dev.run(&args.split(' ').collect::<Vec<_>>()).expect(2);
        assert!(done.stderr.contains(expected), "{args}: {done:?}");
    }
}

#[test]
fn redis_pipelines_are_answered_in_order() {
    let dev = super::dev_with_every_mode();
    let redis = Redis::start(&dev, "--db 0=strong --request-timeout 10m");
    each_key_sees_its_commands_in_order(&redis);
    a_pipeline_can_be_written_before_any_reply_is_read(&redis);
    the_body_of_an_http_request_does_not_run(&redis);
    a_stop_answers_every_command_that_it_applied(redis, &dev);
    for flag in ["--redis-serial", "--redis-unordered"] {
        each_key_sees_its_commands_in_order(&Redis::start(&dev, &format!("--db 0=strong {flag}")));
    }
}

#[test]
fn a_flag_in_a_strong_bucket_is_never_visible_before_the_data_of_its_pipeline() {
    let dev = super::dev_with_every_mode();
    let redis = Redis::start(&dev, "--db 0=strong");
    let [mut writer, mut reader] = [(); 2].map(|()| redis.connect());
    for round in 0..20 {
        let keys = Vec::from_iter((0..8).map(|part| format!("{round}:{part}")));
        let mut commands = Vec::from_iter(keys.iter().map(|key| set(key, 200_000)));
        commands.push(format!("SET flag {round}"));
        // Many clients wrap a pipeline in a transaction.
        let is_transaction = round % 2 == 1;
        if is_transaction {
            commands.insert(0, "MULTI".into());
            commands.push("EXEC".into());
        }
        writer.send(commands.join("\r\n") + "\r\n");
        let mut flags = (0..100_000).map(|_| reader.call("GET flag"));
        assert!(flags.any(|flag| flag == round.to_string()));
        assert_eq!(reader.call(&format!("EXISTS {}", keys.join(" "))), ":8");
        let replies = writer.replies(if is_transaction { 20 } else { 9 });
        assert_eq!(replies.last().unwrap(), "+OK");
    }
}

fn each_key_sees_its_commands_in_order(redis: &Redis) {
    let mut client = redis.connect();
    let commands = |key| format!("SET {key} {key}\nAPPEND {key} x\nGETDEL {key}\n");
    client.send((10..60).map(commands).collect::<String>() + "MULTI\nGET 59\nEXEC\n");
    client.finish_sending();
    for key in 10..60 {
        assert_eq!(client.replies(3), ["+OK", ":3", &format!("{key}x")]);
    }
    assert_eq!(client.replies(4), ["+OK", "+QUEUED", "*1", "$-1"]);
    client.expect_closed();
}

/// 30 MB each way is more than the sockets hold.
fn a_pipeline_can_be_written_before_any_reply_is_read(redis: &Redis) {
    let mut client = redis.connect();
    let message = |index| format!("{index:01000}");
    for index in 0..30_000 {
        client.send(format!(
            "*2\r\n$4\r\nECHO\r\n$1000\r\n{}\r\n",
            message(index)
        ));
    }
    assert!((0..30_000).all(|index| client.reply() == message(index)));
    wait_until(|| redis.http.metric("memory_used_bytes") == 0);
}

fn the_body_of_an_http_request_does_not_run(redis: &Redis) {
    for method in ["POST", "GET", "SET"] {
        let mut client = redis.connect();
        let reply = client.call(&format!("{method} / HTTP/1.1\r\n\r\nSET / body"));
        assert!(reply.starts_with("-ERR Protocol error"), "{reply}");
        client.expect_closed();
    }
    assert_eq!(redis.connect().call("EXISTS /"), ":0");
    assert_eq!(redis.closed("protocol"), 3);
}

fn a_stop_answers_every_command_that_it_applied(redis: Redis, dev: &Dev) {
    let mut client = redis.connect();
    let mut idle = redis.connect();
    assert_eq!(idle.call("SET counter 0"), "+OK");
    let signal_all = |name| dev.servers.iter().for_each(|(pid, _)| signal(*pid, name));
    signal_all("STOP");
    // The second PING is a barrier, so the commands after it have not started.
    let pong = client.call("PING\nINCR counter\nINCR counter\nPING\nINCR counter");
    redis.http.running.signal("TERM");
    idle.expect_closed();
    signal_all("CONT");
    assert_eq!(pong, "+PONG");
    assert_eq!(client.replies(3), [":1", ":2", "+PONG"]);
    client.expect_closed();
    assert_eq!(redis.http.running.ended(), 0);
    assert_eq!(
        dev.run(&["get", "counter", "--bucket", "strong"]).text(),
        "2"
    );
}

#[test]
fn redis_over_tls_checks_passwords_and_rights_and_follows_revocation() {
    let dev = Dev::start();
    for args in ["cert ca --dir .", "cert peer web --host localhost --dir ."] {
        dev.run(&args.split(' ').collect::<Vec<_>>()).expect(0);
    }
    let old = "the-first-token-0001";
    let new = "the-other-token-0002";
    dev.place.write("tokens", format!("{old}\n{new}\n"));
    let flags = "--tls-cert web.pem --tls-key web.key --token-file tokens --read-only";
    let redis = Redis::start(&dev, &format!("--db 0=default {flags}"));
    let connect = || Client::connect_tls(&redis.address, &dev.place.path("ca.pem"));
    let [mut revoked, mut kept] = [old, new].map(|token| {
        let mut client = connect();
        assert!(client.call("AUTH wrong").starts_with("-WRONGPASS"));
        assert!(client.call("GET k").starts_with("-NOAUTH"));
        assert_eq!(client.call(&format!("AUTH {token}")), "+OK");
        client
    });
    for write in ["SET k v", "GETDEL k", "GETEX k EX 1", "FLUSHALL"] {
        assert!(kept.call(write).starts_with("-NOPERM"), "{write}");
    }
    let large = "x".repeat(8 << 20);
    assert!(kept.call(&format!("*2\r\n$4\r\nECHO\r\n${}\r\n{large}", large.len())) == large);
    assert!(
        connect()
            .call(&set("k", 20_000))
            .contains("unauthenticated")
    );

    dev.place.write("tokens", new);
    wait_until(|| connect().call(&format!("AUTH {old}")) != "+OK");
    assert!(revoked.call("GET k").starts_with("-NOAUTH"));
    revoked.expect_closed();
    assert_eq!(kept.call("GET k"), "$-1");
}

#[test]
fn stalled_redis_connections_are_closed_and_idle_ones_are_not() {
    let dev = Dev::start();
    let redis = Redis::start(&dev, "--db 0=default --request-timeout 2s --connections 3");
    let [mut idle, mut incomplete, mut unread] = [(); 3].map(|()| redis.connect_and_ping());
    assert_eq!(
        redis.connect().reply(),
        "-ERR max number of clients reached"
    );
    incomplete.send("*2\r\n$3\r\nGET\r\n");
    unread.send("COMMAND\n".repeat(4000));

    dev.place.write("tokens", "the-first-token-0001");
    let guarded = Redis::start(
        &dev,
        "--db 0=default --request-timeout 1s --token-file tokens",
    );
    guarded.connect().expect_closed();

    incomplete.expect_closed();
    wait_until(|| redis.http.metric("redis_connections") == 1);
    assert_eq!([redis.closed("timeout"), redis.closed("limit")], [2, 1]);
    assert_eq!(idle.call("PING"), "+PONG");
}
