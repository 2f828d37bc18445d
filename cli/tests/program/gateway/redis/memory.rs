//! Clients that together ask for several times the gateway's memory cap.

use super::client::{Client, Redis, set};
use crate::gateway::caller;
use crate::support::{Dev, Place, wait_until};
use std::io::{ErrorKind, Write};

const MIB: usize = 1 << 20;

fn start(dev: &Dev) -> Redis {
    Redis::start(
        dev,
        "--db 0=default --body-memory 64MiB --request-timeout 10m",
    )
}

/// A field of the gateway's status in `/proc`.
#[cfg(target_os = "linux")]
fn status_kib(redis: &Redis, field: &str) -> usize {
    let path = format!("/proc/{}/status", redis.http.running.pid());
    let status = std::fs::read_to_string(path).unwrap();
    let mut words = status.split_whitespace().skip_while(|word| *word != field);
    words.nth(1).unwrap().parse().unwrap()
}

#[test]
#[ignore = "long tier"]
fn long_tier_oversized_redis_requests_are_refused_on_an_open_connection() {
    let dev = Dev::start();
    let redis = start(&dev);
    let mut client = redis.connect();
    let announce = |_| {
        let mut client = redis.connect();
        client.send("*200000\r\n$16000000\r\nx");
        client
    };
    let _announced: Vec<_> = (0..100).map(announce).collect();
    client.send(format!("*2\r\n$4\r\nECHO\r\n${}\r\n", 512 * MIB));
    let piece = vec![0; MIB];
    (0..512).for_each(|_| client.send(&piece));
    assert!(
        client
            .call("")
            .starts_with("-UNSUPPORTED request too large")
    );

    client.send(format!("*1000000\r\n{}", "$0\r\n\r\n".repeat(1_000_000)));
    assert!(client.reply().starts_with("-UNSUPPORTED request too large"));
    assert!(
        client
            .call(&format!("KEYS {}", "a*".repeat(1000)))
            .starts_with("-UNSUPPORTED")
    );

    assert_eq!(client.call("MULTI"), "+OK");
    assert_eq!(client.call(&set("k", 10 * MIB)), "+QUEUED");
    assert!(
        client
            .call(&set("k", 10 * MIB))
            .starts_with("-UNSUPPORTED request too large")
    );
    assert!(client.call("EXEC").starts_with("-EXECABORT"));
    assert_eq!(client.call("EXISTS k"), ":0");
    wait_until(|| redis.http.metric("memory_used_bytes") == 0);
}

#[test]
#[ignore = "long tier"]
fn long_tier_unfinished_redis_requests_stay_within_the_budget() {
    let dev = Dev::start();
    let echo = format!("*2\r\n$4\r\nECHO\r\n$10000\r\n{:010000}\r\n", 0);
    for request in [
        set("k", 16 * MIB),
        format!("*130000\r\n{}", "$1\r\nx\r\n".repeat(129_999)),
        format!("MULTI\n{}", echo.repeat(1600)),
        echo.repeat(4000),
    ] {
        let redis = start(&dev);
        let connect = |_| (caller::socket(&redis.address), request.as_bytes());
        let mut senders: Vec<_> = (0..50).map(connect).collect();
        let mut other = redis.connect();
        let mut rounds_without_progress = 0;
        while rounds_without_progress < 20 {
            rounds_without_progress += 1;
            for (socket, rest) in senders.iter_mut().filter(|(_, rest)| !rest.is_empty()) {
                socket.set_nonblocking(true).unwrap();
                match socket.write(rest) {
                    Ok(count) => (*rest, rounds_without_progress) = (&rest[count..], 0),
                    Err(error) => assert_eq!(error.kind(), ErrorKind::WouldBlock),
                }
            }
            other.send("GET a\nGET b\n");
            assert_eq!(other.replies(2), ["$-1", "$-1"]);
        }
        wait_until(|| redis.http.metric("memory_used_bytes") > 16 * MIB);
        assert!(redis.http.metric("memory_used_bytes") <= 64 * MIB);
        drop(senders);
        wait_until(|| redis.http.metric("memory_used_bytes") == 0);
    }
}

#[test]
#[ignore = "long tier"]
fn long_tier_unread_redis_replies_stay_within_the_budget() {
    let dev = Dev::start();
    let redis = start(&dev);
    let mut client = redis.connect();
    assert_eq!(client.call(&set("large", 8 * MIB)), "+OK");
    assert_eq!(client.call(&set("small", 60_000)), "+OK");
    let requests = [
        "GET large\n".repeat(3),
        "GET small\n".repeat(1000),
        format!("MGET{}\n", " small".repeat(1000)),
        format!("MULTI\n{}EXEC\n", "GET large\n".repeat(100)),
    ];
    let stall = |request| {
        let mut client = redis.connect();
        client.send(request);
        client
    };
    let mut stalled: Vec<_> = requests.iter().cycle().take(80).map(stall).collect();
    let first_lines: Vec<_> = stalled.iter_mut().map(|one| one.line()).collect();
    assert!(first_lines.iter().any(|line| line.starts_with("-TRYAGAIN")));
    assert_eq!(client.call("GET small").len(), 60_000);
    drop(stalled);
    wait_until(|| redis.http.metric("redis_connections") == 1);
    assert_eq!(client.call("GET large").len(), 8 * MIB);
    wait_until(|| redis.http.metric("memory_used_bytes") == 0);
}

#[test]
#[ignore = "long tier"]
fn long_tier_scripts_that_exceed_their_limits_stay_within_the_memory_cap() {
    let dev = Dev::start_with(&["--ephemeral", "--nodes", "1"], Place::new());
    // The usual cap would count the unused address space of each script's stack and arena.
    let redis = Redis::start_by(caller::Gateway::start, &dev, "--db 0=default");
    let long = format!("return {}", " ".repeat(64 << 10));
    let scripts = [
        "local t = {} for i = 1, 1e9 do t[i] = string.rep('x', 2^20) .. i end",
        "local t = {string.rep('x', 2^20)} for _ = 1, 40 do t = {t, t} end return t",
        "local t = {} t[1] = t return t",
        &long,
    ];
    let send = |script: &&str| {
        let mut client = redis.connect();
        let length = script.len();
        client.send(format!(
            "*3\r\n$4\r\nEVAL\r\n${length}\r\n{script}\r\n$1\r\n0\r\n"
        ));
        client
    };
    let clients: Vec<_> = scripts.iter().cycle().take(48).map(send).collect();
    assert_eq!(redis.connect().call("EVAL 'return 1' 0"), ":1");
    for mut client in clients {
        let reply = client.reply();
        assert!(reply.starts_with("-UNSUPPORTED the script"), "{reply}");
    }
    #[cfg(target_os = "linux")]
    assert!(status_kib(&redis, "VmHWM:") < 512 << 10);
}

/// Later replies must not take the memory that an earlier command is waiting for.
#[test]
#[ignore = "long tier"]
fn long_tier_redis_pipelines_can_read_more_than_the_budget() {
    let dev = Dev::start_with(&["--ephemeral", "--nodes", "1"], Place::new());
    let redis = Redis::start(&dev, "--db 0=default --body-memory 24MiB");
    let length = |key: usize| {
        if key.is_multiple_of(8) {
            MIB + 1
        } else {
            MIB / 2
        }
    };
    let mut client = redis.connect();
    for key in 0..64 {
        client.send(set(&key.to_string(), length(key)) + "\r\n");
    }
    assert_eq!(client.replies(64), ["+OK"; 64]);
    let address = &redis.address;
    let read = || {
        let mut client = Client::connect(address);
        client.send(
            (0..64)
                .map(|key| format!("GET {key}\n"))
                .collect::<String>(),
        );
        for (key, reply) in client.replies(64).iter().enumerate() {
            assert_eq!(reply.len(), length(key), "{reply:.200}");
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(read);
        }
    });
}

#[cfg(target_os = "linux")]
#[test]
#[ignore = "long tier"]
fn long_tier_an_idle_redis_connection_takes_little_memory() {
    annulet_server::raise_open_files();
    let dev = Dev::start();
    let redis = start(&dev);
    let resident_kib = || status_kib(&redis, "RssAnon:");
    let echo = format!("ECHO {}", "x".repeat(30_000));
    let connect = |_| {
        let mut client = redis.connect();
        assert_eq!(client.call(&echo).len(), 30_000);
        client
    };
    let before = resident_kib();
    let _idle: Vec<_> = (0..1000).map(connect).collect();
    let each_kib = resident_kib().saturating_sub(before) / 1000;
    assert!(each_kib < 25, "{each_kib} KiB per connection");
}
