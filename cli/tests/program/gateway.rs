//! `annulet gateway` in front of a real cluster.

pub(crate) mod caller;
mod memory;
mod redis;

use self::caller::Gateway;
use crate::support::{Dev, Place, listens, signal, wait_until};
use serde_json::json;
use std::collections::BTreeSet;

/// The first operations of a busy test machine can be slow.
const PATIENT: &str = "--timeout 30s";

fn dev_with_every_mode() -> Dev {
    let dev = Dev::start();
    for mode in ["strong", "siblings"] {
        dev.run(&["bucket", "create", mode, "--mode", mode])
            .expect(0);
    }
    dev
}

#[test]
fn the_gateway_serves_every_bucket_mode() {
    let dev = dev_with_every_mode();
    let gateway = Gateway::start(&dev, PATIENT);
    values_are_opaque_bytes(&gateway);
    keys_are_any_bytes(&gateway, &dev);
    invalid_requests_change_nothing(&gateway);
    conditions_are_atomic(&gateway);
    concurrent_increments_are_exact(&gateway);
    siblings_are_a_conflict(&gateway);
    keys_are_listed_by_prefix(&gateway);
    the_etag_changes_when_a_sibling_expires(&gateway, &dev);
    an_ambiguous_ttl_is_refused(&gateway);
    other_transfer_codings_are_refused_and_counted(&gateway);
    memory::values_on_both_sides_of_each_read_limit_arrive_whole(&gateway);
    memory::chunked_uploads_are_charged_as_they_grow(&gateway);
}

fn the_etag_changes_when_a_sibling_expires(gateway: &Gateway, dev: &Dev) {
    let create = "bucket create latest --mode siblings --merge lww";
    dev.run(&create.split(' ').collect::<Vec<_>>()).expect(0);
    // A slow machine may need a longer TTL to see both siblings.
    let attempt = |ttl: u32| {
        let path = format!("/v1/kv/latest/{ttl}");
        let put = format!("PUT {path}?level=all");
        gateway.call(&put, &[], "lasting").expect(204);
        let written = gateway.call(&format!("{put}&ttl={ttl}"), &[], "brief");
        let read = gateway.get(&path).expect(200);
        (read.body == b"brief").then_some((path, written, read))
    };
    let (path, written, before) = [1, 4, 16].into_iter().find_map(attempt).unwrap();
    assert_eq!(written.header("etag"), before.header("etag"));
    let revalidate = |reply: &caller::Reply| {
        let condition = format!("If-None-Match: {}", reply.header("etag").unwrap());
        gateway.call(&format!("GET {path}"), &[&condition], "")
    };
    wait_until(|| gateway.get(&path).body == b"lasting");
    let after = revalidate(&before).expect(200);
    revalidate(&after).expect(304);
}

fn an_ambiguous_ttl_is_refused(gateway: &Gateway) {
    for (ttl, status) in [("30M", 400), ("30m", 204), ("30months", 204)] {
        let put = format!("PUT /v1/kv/default/ttl?ttl={ttl}");
        gateway.call(&put, &[], "").expect(status);
    }
}

fn other_transfer_codings_are_refused_and_counted(gateway: &Gateway) {
    let refused = || gateway.metric("responses_total{status=\"501\"}");
    assert_eq!(refused(), 0);
    for headers in [
        &["Transfer-Encoding: gzip, chunked"][..],
        &["Transfer-Encoding: gzip", "Transfer-Encoding: chunked"],
    ] {
        let mut caller = gateway.connect();
        caller.send_head("PUT /v1/kv/default/coded", headers);
        caller.send("1\r\nv\r\n0\r\n\r\n");
        caller.reply().expect(501);
    }
    assert_eq!(refused(), 2);
    gateway.get("/v1/kv/default/coded").expect(404);
}

#[test]
fn the_gateway_uses_201_and_403_only_with_precise_statuses() {
    let dev = Dev::start_with(&[], Place::new());
    let run = |line: &str| dev.run(&line.split(' ').collect::<Vec<_>>()).expect(0);
    for bucket in ["jobs", "hidden"] {
        run(&format!("bucket create {bucket} --mode strong"));
    }
    let issue = "cert client web --read default --write jobs --dir .annulet/certs";
    run(&format!("{issue} --seed {}", dev.servers[0].1));
    for (flag, created, denied) in [("", 204, 502), ("--precise-statuses", 201, 403)] {
        let flags = format!("{PATIENT} --profile .annulet/certs/web.toml {flag}");
        let gateway = Gateway::start(&dev, &flags);
        let put = format!("PUT /v1/kv/jobs/{created}");
        gateway
            .call(&put, &["If-None-Match: *"], "")
            .expect(created);
        gateway.call(&put, &["If-Match: *"], "").expect(204);
        for request in [
            "PUT /v1/kv/default/k",
            "PUT /v1/kv/hidden/k",
            "GET /v1/kv/hidden/k",
            "GET /v1/kv/hidden",
        ] {
            gateway.call(request, &[], "").expect(denied);
        }
        wait_until(|| gateway.get("/readyz").status == 200);
    }
}

fn values_are_opaque_bytes(gateway: &Gateway) {
    let path = "/v1/kv/default/page";
    let page = b"<script>1</script>\xff\0";
    let call = |method, headers: &[&str]| gateway.call(&format!("{method} {path}"), headers, "");
    assert_eq!(
        gateway.get(path).expect(404).json()["error"]["kind"],
        "NotFound"
    );
    let put = format!("PUT {path}?level=r=1,w=3&ttl=1h");
    let put = gateway
        .call(&put, &["Content-Type: text/html"], page)
        .expect(204);
    let tag = put.header("etag").unwrap();
    assert_eq!(gateway.get(path).body, page);
    for reply in [call("GET", &[]).expect(200), call("HEAD", &[]).expect(200)] {
        assert_eq!(
            reply.header("content-type"),
            Some("application/octet-stream")
        );
        assert_eq!(reply.header("x-content-type-options"), Some("nosniff"));
        assert_eq!(reply.header("content-length"), Some("20"));
        assert_eq!(reply.header("etag"), Some(tag));
        assert!(reply.header("annulet-expires-at-ms").is_some());
    }
    call("GET", &[&format!("If-None-Match: {tag}")]).expect(304);
    call("GET", &["If-Match: \"other\""]).expect(412);
    call("PUT", &[]).expect(204);
    let empty = call("HEAD", &[&format!("If-None-Match: {tag}")]).expect(200);
    assert_eq!(empty.header("content-length"), Some("0"));
    assert_eq!(empty.header("annulet-expires-at-ms"), None);
    call("DELETE", &[]).expect(204);
    call("DELETE", &[]).expect(204);
    call("HEAD", &[]).expect(404);
}

fn keys_are_any_bytes(gateway: &Gateway, dev: &Dev) {
    for (encoded, key) in [("a//../b/", "a//../b/"), ("%2F%3F%25+%20%C3%A4", "/?%+ ä")] {
        gateway
            .call(&format!("PUT /v1/kv/default/{encoded}"), &[], key)
            .expect(204);
        assert_eq!(dev.run(&["get", key]).expect(0).text(), key);
    }
    let longest = format!("/v1/kv/default/{}", "%FF%00".repeat(2048));
    gateway
        .call(&format!("PUT {longest}"), &[], "v")
        .expect(204);
    assert_eq!(gateway.get(&longest).expect(200).body, b"v");
    gateway.get(&format!("{longest}x")).expect(400);
}

fn invalid_requests_change_nothing(gateway: &Gateway) {
    for (path, headers, status, part) in [
        ("default/k?tll=1", &[][..], 400, "unknown parameter `tll`"),
        ("default/k?ttl=1&ttl=2", &[], 400, "twice"),
        ("default/k?ttl=0", &[], 400, "parameter ttl"),
        ("default/k?level=two", &[], 400, "unknown level"),
        ("strong/k?level=one", &[], 400, "no level"),
        ("default/k%2", &[], 400, "%25"),
        ("default/", &[], 400, "0 bytes"),
        ("missing/k", &[], 404, "does not exist"),
        ("default/k", &["If-None-Match: *"], 400, "--mode strong"),
        ("siblings/k", &["If-Match: *"], 400, "--mode strong"),
        ("strong/k", &["If-Match: unquoted"], 400, "double quotes"),
        (
            "default/k",
            &["Content-Encoding: gzip"],
            415,
            "Content-Encoding",
        ),
        (
            "default/k",
            &["Content-Range: bytes 0-0/9"],
            400,
            "whole value",
        ),
        ("default/k", &["Host: rebound.test"], 403, "Host"),
        (
            "default/k",
            &["Origin: https://page.test"],
            403,
            "web pages",
        ),
    ] {
        let reply = gateway.call(&format!("PUT /v1/kv/{path}"), headers, "v");
        let error = &reply.expect(status).json()["error"];
        assert!(error["message"].as_str().unwrap().contains(part), "{error}");
        assert_eq!(error["outcome"], "not_applied", "{error}");
    }
    gateway.get("/v1/kv/default/k").expect(404);
    gateway.get("/v1/other").expect(404);
    let refused = gateway.call("DELETE /v1/kv/default", &[], "").expect(405);
    assert_eq!(refused.header("allow"), Some("GET, HEAD"));
}

fn conditions_are_atomic(gateway: &Gateway) {
    let call =
        |method, header: &str| gateway.call(&format!("{method} /v1/kv/strong/k"), &[header], "");
    let put = |header: &str| {
        call("PUT", header)
            .expect(204)
            .header("etag")
            .unwrap()
            .to_owned()
    };
    call("PUT", "If-Match: *").expect(412);
    call("DELETE", "If-None-Match: *").expect(204);
    let first = put("If-None-Match: *");
    call("PUT", "If-None-Match: *").expect(412);
    call("DELETE", "If-None-Match: *").expect(412);
    let second = put(&format!("If-Match: W/{first}"));
    for stale in [&first, &format!("W/{first}"), "\"other\""] {
        call("PUT", &format!("If-Match: {stale}")).expect(412);
        call("DELETE", &format!("If-Match: {stale}")).expect(412);
    }
    put(&format!("If-Match: {first}, {second}"));
    let expiring = gateway.call("PUT /v1/kv/strong/k?ttl=1h", &[], "v");
    put(&format!("If-Match: {}", expiring.header("etag").unwrap()));
    let last = put("If-Match: *");
    let kept = gateway.get("/v1/kv/strong/k");
    assert!(kept.header("annulet-expires-at-ms").is_some());
    call("DELETE", &format!("If-Match: {last}")).expect(204);
    call("DELETE", "If-Match: *").expect(412);
}

fn concurrent_increments_are_exact(gateway: &Gateway) {
    let path = "/v1/kv/strong/count";
    let put = "PUT /v1/kv/strong/count";
    gateway.call(put, &[], "0").expect(204);
    let increment = |mut caller: caller::Caller<_>| loop {
        let read = caller.call(&format!("GET {path}"), &[], "").expect(200);
        let condition = format!("If-Match: {}", read.header("etag").unwrap());
        let next = read.json().as_u64().unwrap() + 1;
        let written = caller.call(put, &[&condition], next.to_string());
        if written.status != 412 {
            break written.expect(204);
        }
    };
    std::thread::scope(|scope| {
        for caller in (0..8).map(|_| gateway.connect()) {
            scope.spawn(move || increment(caller));
        }
    });
    assert_eq!(gateway.get(path).body, b"8");
}

fn siblings_are_a_conflict(gateway: &Gateway) {
    let path = "/v1/kv/siblings/cart";
    let put = "PUT /v1/kv/siblings/cart";
    gateway.call(put, &[], "a").expect(204);
    gateway.call(put, &[], "b").expect(204);
    let both = gateway.get(path).expect(409);
    let siblings = both.json()["siblings"].clone();
    assert!([json!(["YQ==", "Yg=="]), json!(["Yg==", "YQ=="])].contains(&siblings));
    let context = format!(
        "Annulet-Context: {}",
        both.header("annulet-context").unwrap()
    );
    gateway.call(put, &[&context], "ab").expect(204);
    assert_eq!(gateway.get(path).expect(200).body, b"ab");
}

fn keys_are_listed_by_prefix(gateway: &Gateway) {
    let expected: BTreeSet<String> = (0..7).map(|n| format!("l /{n}")).collect();
    for n in 0..7 {
        gateway
            .call(&format!("PUT /v1/kv/default/l%20/{n}"), &[], "")
            .expect(204);
    }
    let mut listed = Vec::new();
    let mut cursor = String::new();
    loop {
        let path = format!("/v1/kv/default?prefix=l+/&limit=3{cursor}");
        let page = gateway.get(&path).expect(200).json();
        let entries = page["entries"].as_array().unwrap();
        assert!(entries.len() <= 3);
        listed.extend(
            entries
                .iter()
                .map(|entry| entry["key"].as_str().unwrap().to_owned()),
        );
        let Some(next) = page["cursor"].as_str() else {
            break;
        };
        cursor = format!("&cursor={next}");
    }
    listed.sort();
    assert!(listed.iter().eq(&expected), "{listed:?}");
    let binary = gateway.get("/v1/kv/default?prefix=%FF").expect(200).json();
    assert!(
        binary["entries"][0]["key_base64"]
            .as_str()
            .unwrap()
            .starts_with("/wD/")
    );
    gateway.get("/v1/kv/default?limit=0").expect(400);
    gateway.get("/v1/kv/default?cursor=x").expect(400);
}

#[test]
fn the_gateway_bounds_bodies_and_time_and_stops_cleanly() {
    let dev = Dev::start();
    let gateway = Gateway::start(&dev, &format!("{PATIENT} --body-memory 1MiB"));
    let put = "PUT /v1/kv/default/k";
    let over = (16 << 20) + 1;
    let mut caller = gateway.connect();
    caller.send_head(
        put,
        &[&format!("Content-Length: {over}"), "Expect: 100-continue"],
    );
    caller.reply().expect(413);
    let mut caller = gateway.connect();
    caller.send_head(put, &["Transfer-Encoding: chunked"]);
    caller.send(format!("{over:x}\r\n{}", "x".repeat(over)));
    caller.reply().expect(413);
    gateway
        .call(put, &[&format!("X: {}", "x".repeat(200_000))], "")
        .expect(431);
    // Each request uses the whole memory budget, so each must release it.
    let large = vec![7; 2 << 20];
    for _ in 0..2 {
        gateway.call(put, &[], &large).expect(204);
        assert!(gateway.get("/v1/kv/default/k").expect(200).body == large);
    }

    // With one connection allowed, a caller is served only after the previous one timed out.
    let strict = Gateway::start(&dev, "--request-timeout 500ms --connections 1");
    let silent = strict.connect();
    let mut slow = strict.connect();
    slow.send_head(put, &["Content-Length: 2"]);
    slow.send("1");
    slow.reply().expect(408);
    silent.expect_closed();

    let idle = gateway.connect();
    let mut writer = gateway.connect();
    writer.send_head(put, &["Content-Length: 4", "Expect: 100-continue"]);
    writer.reply().expect(100);
    gateway.running.signal("TERM");
    idle.expect_closed();
    wait_until(|| !listens(&gateway.address));
    writer.send("last");
    writer.reply().expect(204);
    assert_eq!(gateway.running.ended(), 0);
    assert_eq!(dev.run(&["get", "k"]).expect(0).text(), "last");
}

#[test]
fn idle_connections_leave_a_slot_for_probes() {
    let dev = Dev::start_with(&["--ephemeral", "--nodes", "1"], Place::new());
    let gateway = Gateway::start(&dev, "--request-timeout 10m --connections 4");
    let closes = |caller: &mut caller::Caller<_>| {
        let reply = caller.call("GET /healthz", &[], "").expect(200);
        reply.header("connection") == Some("close")
    };
    let mut pool = Vec::new();
    for _ in 0..8 {
        let mut caller = gateway.connect();
        if closes(&mut caller) {
            caller.expect_closed();
        } else {
            pool.push(caller);
        }
    }
    assert_eq!(pool.len(), 3);
    assert!(!pool.iter_mut().any(closes));
    pool.pop();
    wait_until(|| !closes(&mut gateway.connect()));
}

#[test]
fn the_gateway_distinguishes_unknown_outcomes_from_unavailability() {
    let dev = Dev::start();
    let gateway = Gateway::start(&dev, "--timeout 500ms");
    let paused = || dev.servers.iter().map(|(pid, _)| *pid);
    let put = || gateway.call("PUT /v1/kv/default/k?level=all", &[], "v");
    wait_until(|| put().status == 204);
    paused().for_each(|pid| signal(pid, "STOP"));
    let write = put();
    let read = gateway.get("/v1/kv/default/k");
    let health = gateway.get("/healthz");
    let ready = gateway.get("/readyz");
    paused().for_each(|pid| signal(pid, "CONT"));
    assert_eq!(write.expect(504).json()["error"]["outcome"], "unknown");
    assert_eq!(read.expect(503).header("retry-after"), Some("1"));
    health.expect(200);
    ready.expect(503);
    wait_until(|| gateway.get("/readyz").status == 200);
    wait_until(|| put().status == 204);
}

#[test]
fn the_gateway_fails_fast_in_an_outage_unless_its_breaker_is_off() {
    let dev = Dev::start();
    let fast = Gateway::start(&dev, "--timeout 500ms");
    let plain = Gateway::start(&dev, "--timeout 500ms --no-circuit-breaker");
    let put = |gateway: &Gateway| gateway.call("PUT /v1/kv/default/k", &[], "v");
    let is_rejected =
        |gateway| String::from_utf8_lossy(&put(gateway).body).contains("circuit breaker");
    let signal_all = |name| dev.servers.iter().for_each(|(pid, _)| signal(*pid, name));
    signal_all("STOP");
    let opened = (0..20).any(|_| is_rejected(&fast));
    let write = put(&fast);
    let plain_opened = (0..3).any(|_| is_rejected(&plain));
    signal_all("CONT");
    assert!(opened && !plain_opened);
    assert_eq!(write.expect(503).json()["error"]["outcome"], "not_applied");
    wait_until(|| put(&fast).status == 204);
}

#[test]
fn the_gateway_checks_tokens_and_permissions_and_reloads_credentials() {
    let dev = Dev::start();
    let place = &dev.place;
    let issue = |dir: &str| {
        place.run(&["cert", "ca", "--dir", dir]).expect(0);
        place
            .run(&["cert", "peer", "web", "--host", "localhost", "--dir", dir])
            .expect(0);
        for name in ["web.pem", "web.key"] {
            std::fs::rename(place.path(dir).join(name), place.path(name)).unwrap();
        }
        place.path(dir).join("ca.pem")
    };
    let ca = issue("old");
    place.write("tokens", "the-first-token-0001\n");
    let flags = "--tls-cert web.pem --tls-key web.key --token-file tokens";
    let gateway = Gateway::start(
        &dev,
        &format!("{PATIENT} {flags} --bucket default --read-only"),
    );
    dev.run(&["put", "k", "v"]).expect(0);
    let first = "Authorization: Bearer the-first-token-0001";
    let second = "Authorization: Bearer the-other-token-0002";
    let call =
        |request, headers: &[&str]| gateway.connect_tls(&ca).unwrap().call(request, headers, "");
    let get = "GET /v1/kv/default/k";
    assert_eq!(call(get, &[first, "Host: kv.test"]).expect(200).body, b"v");
    assert_eq!(
        call(get, &[]).expect(401).header("www-authenticate"),
        Some("Bearer")
    );
    for request in [get, "GET /v1/kv/default", "PUT /v1/kv/missing/k"] {
        call(request, &[second]).expect(401);
    }
    for request in [
        "PUT /v1/kv/default/k",
        "DELETE /v1/kv/default/k",
        "GET /v1/kv/other",
    ] {
        call(request, &[first]).expect(403);
    }
    call("GET /healthz", &[]).expect(200);
    wait_until(|| call("GET /readyz", &[]).status == 200);
    call("GET /metrics", &[]).expect(401);
    call("GET /metrics", &[first]).expect(200);
    assert!(call("GET /v1/openapi.json", &[]).json()["paths"].is_object());

    // An unusable token file must not switch authentication off.
    place.write("tokens", "");
    let ca = issue("new");
    wait_until(|| gateway.connect_tls(&ca).is_ok());
    let status = |headers: &[&str]| {
        gateway
            .connect_tls(&ca)
            .unwrap()
            .call(get, headers, "")
            .status
    };
    assert_eq!([status(&[]), status(&[first])], [401, 200]);
    place.write("tokens", "the-other-token-0002");
    wait_until(|| status(&[second]) == 200);
    assert_eq!(status(&[first]), 401);
}

#[test]
fn the_gateway_refuses_to_start_with_unsafe_or_unusable_settings() {
    let place = Place::new();
    place.write("weak", "secret\n");
    place.write("strong", "a-long-enough-token\n");
    for (flags, expected) in [
        ("--listen 0.0.0.0:0", "requires TLS and a token"),
        ("--listen 0.0.0.0:0 --token-file strong", "add --tls-cert"),
        ("--listen 0.0.0.0:0 --no-auth", "requires TLS and a token"),
        ("--listen 127.0.0.1:0", "or pass --no-auth"),
        ("--redis 127.0.0.1:0 --db 0=default", "requires a token"),
        ("--no-auth --token-file strong", "would ignore the token"),
        ("--listen 127.0.0.1", "specify a host and a port"),
        ("--token-file weak", "weak: expected 1 to 16 tokens"),
        ("--tls-cert weak --tls-key weak", "expected a certificate"),
        ("--request-timeout 1h", "between 1ms and 10m"),
    ] {
        let args: Vec<&str> = ["gateway"].into_iter().chain(flags.split(' ')).collect();
        let done = place.run(&args).expect(2);
        assert!(done.stderr.contains(expected), "{flags}: {done:?}");
        assert!(!done.stderr.contains("secret"), "{done:?}");
    }
}
