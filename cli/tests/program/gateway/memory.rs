//! `--body-memory` with slow callers.

use super::PATIENT;
use super::caller::Gateway;
use crate::support::{Dev, wait_until};
use std::process::Command;

const MIB: usize = 1 << 20;
const BUCKETS: [&str; 3] = ["default", "strong", "siblings"];

/// On Linux, this gateway aborts if it allocates more than 512 MiB, plus an allowance per thread.
pub(super) fn capped(dev: &Dev, flags: &str) -> Gateway {
    let plain = Gateway::command(dev, flags);
    if !cfg!(target_os = "linux") {
        return Gateway::run(plain);
    }
    let threads = std::thread::available_parallelism().unwrap().get();
    let script = format!("ulimit -d {} && exec \"$@\"", (512 + 8 * threads) << 10);
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", &script, "sh"]).arg(plain.get_program());
    shell.args(plain.get_args()).env_clear();
    shell.current_dir(dev.place.path(""));
    shell.envs(
        plain
            .get_envs()
            .filter_map(|(name, value)| Some((name, value?))),
    );
    Gateway::run(shell)
}

#[test]
#[ignore = "long tier"]
fn long_tier_slow_downloads_neither_exhaust_memory_nor_block_small_reads() {
    let dev = super::dev_with_every_mode();
    let flags = format!("{PATIENT} --body-memory 64MiB --request-timeout 10m");
    let gateway = capped(&dev, &flags);
    let large = vec![7; 16 * MIB];
    for bucket in BUCKETS {
        for (key, value) in [("large", &large[..]), ("small", &large[..64 << 10])] {
            let put = format!("PUT /v1/kv/{bucket}/{key}");
            gateway.call(&put, &[], value).expect(204);
        }
    }
    let download = |bucket: &&str| {
        let mut caller = gateway.connect();
        caller.send_head(&format!("GET /v1/kv/{bucket}/large"), &[]);
        caller
    };
    let mut stalled: Vec<_> = BUCKETS.iter().cycle().take(120).map(download).collect();
    let read_small_values = || {
        for bucket in BUCKETS {
            gateway.get(&format!("/v1/kv/{bucket}/small")).expect(200);
            gateway.get(&format!("/v1/kv/{bucket}/absent")).expect(404);
        }
    };
    read_small_values();
    let statuses: Vec<u16> = stalled.iter_mut().map(|one| one.head().status).collect();
    let count = |status| statuses.iter().filter(|one| **one == status).count();
    let served = count(200);
    assert!((1..=4).contains(&served), "{statuses:?}");
    assert_eq!(count(503), 120 - served);
    assert_eq!(gateway.metric("memory_refusals_total"), 120 - served);
    assert_eq!(gateway.metric("memory_used_bytes"), served * large.len());
    read_small_values();
    let replace = "PUT /v1/kv/strong/large";
    gateway.call(replace, &["If-Match: *"], "").expect(204);

    drop(stalled);
    wait_until(|| gateway.metric("memory_used_bytes") == 0);
    assert!(gateway.get("/v1/kv/default/large").expect(200).body == large);
}

pub(super) fn values_on_both_sides_of_each_read_limit_arrive_whole(gateway: &Gateway) {
    for length in [64 << 10, (64 << 10) + 1, MIB, MIB + 1] {
        let value = vec![7; length];
        for bucket in BUCKETS {
            let path = format!("/v1/kv/{bucket}/{length}");
            gateway
                .call(&format!("PUT {path}"), &[], &value)
                .expect(204);
            assert!(gateway.get(&path).expect(200).body == value, "{path}");
        }
        let stale = format!("/v1/kv/strong/{length}?stale=true");
        wait_until(|| gateway.get(&stale).body == value);
    }
}

pub(super) fn chunked_uploads_are_charged_as_they_grow(gateway: &Gateway) {
    let upload = |length: usize| {
        let mut caller = gateway.connect();
        let headers = ["Transfer-Encoding: chunked", "Expect: 100-continue"];
        caller.send_head("PUT /v1/kv/default/chunked", &headers);
        caller.reply().expect(100);
        caller.send(format!("{length:x}\r\n{}\r\n", "x".repeat(length)));
        caller
    };
    let open: Vec<_> = [3, 100_000].repeat(20).into_iter().map(upload).collect();
    wait_until(|| gateway.metric("memory_used_bytes") == 20 * (128 << 10));
    let mut last = upload(MIB);
    last.send("0\r\n\r\n");
    last.reply().expect(204);
    drop(open);
    wait_until(|| gateway.metric("memory_used_bytes") == 0);
    assert_eq!(gateway.get("/v1/kv/default/chunked").body.len(), MIB);
}
