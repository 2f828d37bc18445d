//! `annulet ui` over HTTP. tests/deploy/test_ui*.py test its page in a browser.

use crate::gateway::caller::{Gateway as Server, Reply};
use crate::support::{Dev, Place, Running, signal, wait_until};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::{Value, json};
use std::collections::BTreeSet;

#[test]
fn the_dashboard_refuses_other_addresses_than_loopback_and_odd_intervals() {
    let place = Place::new();
    for (args, expected) in [
        (["ui", "--listen", "0.0.0.0:0"], "not a loopback address"),
        (["ui", "--listen", "7490"], "a host and a port"),
        (["ui", "--interval", "1ms"], "between 500ms and 1m"),
    ] {
        let done = place.run(&args).expect(2);
        assert!(done.stderr.contains(expected), "{done:?}");
    }
}

#[test]
fn the_dashboard_shows_a_cluster_to_a_browser_that_signed_in() {
    let dev = Dev::start();
    let ui = Ui::sign_in(&dev);
    requests_need_the_session_and_a_local_host(&ui);
    keys_are_listed_and_values_cut(&ui, &dev);
    a_group_is_listed_in_order(&ui, &dev);
    the_status_follows_the_nodes(&ui, &dev);
    ui.server.running.signal("INT");
    assert_eq!(ui.server.running.ended(), 0);
}

struct Ui {
    server: Server,
    authorization: String,
}

impl Ui {
    fn sign_in(dev: &Dev) -> Self {
        let args = ["--json", "ui", "--listen=127.0.0.1:0", "--interval=500ms"];
        let running = Running::start(dev.place.command(&args));
        let (address, token) = link(&running);
        let server = Server { running, address };
        let exchange = |token: &str| server.call("POST /api/session", &[&bearer(token)], "");
        exchange("wrong").expect(401);
        exchange("").expect(401);
        let status = server.call("GET /api/status", &[&bearer(&token)], "");
        status.expect(401);
        let session = exchange(&token).expect(200).json();
        exchange(&token).expect(401);
        exchange(&link(&server.running).1).expect(200);
        let secret = session["secret"].as_str().unwrap();
        exchange(secret).expect(401);
        Self {
            authorization: bearer(secret),
            server,
        }
    }

    fn call(&self, request: &str) -> Reply {
        self.server.call(request, &[&self.authorization], "")
    }

    fn wait_for(&self, path: &str, holds: impl Fn(&Value) -> bool) {
        wait_until(|| {
            let reply = self.call(&format!("GET {path}"));
            reply.status == 200 && holds(&reply.json())
        });
    }
}

/// The address and the token of the next link that is printed.
fn link(running: &Running) -> (String, String) {
    let line: Value = serde_json::from_str(&running.line().expect("it starts")).unwrap();
    let url = line["url"].as_str().unwrap().strip_prefix("http://");
    let (address, token) = url.unwrap().split_once("/#token=").unwrap();
    (address.to_owned(), token.to_owned())
}

fn bearer(token: &str) -> String {
    format!("Authorization: Bearer {token}")
}

fn requests_need_the_session_and_a_local_host(ui: &Ui) {
    let page = ui.server.get("/").expect(200);
    let policy = page.header("content-security-policy").unwrap();
    assert!(policy.contains("script-src 'self';") && !policy.contains("unsafe"));
    ui.server.get("/../Cargo.toml").expect(404);
    for path in ["status", "buckets", "keys", "value"] {
        ui.server.get(&format!("/api/{path}")).expect(401);
        for method in ["PUT", "POST", "DELETE"] {
            ui.call(&format!("{method} /api/{path}")).expect(405);
        }
    }
    for request in ["GET /", "GET /api/status", "POST /api/session"] {
        let headers = ["Host: localhost.example.net", &ui.authorization];
        ui.server.call(request, &headers, "").expect(403);
    }
}

fn keys_are_listed_and_values_cut(ui: &Ui, dev: &Dev) {
    let pairs: Vec<_> = (0..60).map(|number| format!("k{number}=v")).collect();
    let args = ["mput", "--timeout=30s"].map(String::from);
    dev.place.run(&[&args, &pairs[..]].concat()).expect(0);
    let put = ["put", "a&b c", "--timeout=30s", "--file", "large"];
    dev.place.write("large", vec![0xff; 100_000]);
    dev.run(&put).expect(0);

    let list = "GET /api/keys?bucket=default&prefix=k";
    let first = ui.call(list).expect(200).json();
    let cursor = first["cursor"].as_str().unwrap();
    let second = ui.call(&format!("{list}&cursor={cursor}")).json();
    assert_eq!(second["cursor"], Value::Null);
    let keys = [&first, &second].map(|page| page["keys"].as_array().unwrap());
    assert_eq!(keys.map(Vec::len), [50, 10]);
    let keys: BTreeSet<_> = keys.into_iter().flatten().map(Value::as_str).collect();
    assert_eq!(keys.len(), 60);

    let entry = ui.call("GET /api/value?bucket=default&key=a%26b%20c");
    let start = BASE64.encode(vec![0xff; 64 << 10]);
    let expected = json!([{ "bytes": 100_000, "start": start, "expires_at_ms": null }]);
    assert_eq!(entry.expect(200).json()["values"], expected);
    for (request, status) in [
        ("value?bucket=default&key=missing", 404),
        ("value?bucket=default", 400),
        ("keys?bucket=missing", 404),
        ("keys?bucket=default&cursor=x", 400),
        ("keys", 400),
    ] {
        ui.call(&format!("GET /api/{request}")).expect(status);
    }
}

fn a_group_is_listed_in_order(ui: &Ui, dev: &Dev) {
    for command in [
        "bucket create chats --mode lww --group-by /",
        "mput --bucket chats --timeout=30s a/1=v a/2=v a/3=v b/1=v",
    ] {
        dev.run(&command.split(' ').collect::<Vec<_>>()).expect(0);
    }
    ui.wait_for("/api/buckets", |buckets| buckets[1]["group_by"] == "/");
    let list = "GET /api/keys?bucket=chats&reverse=true";
    let page = ui.call(&format!("{list}&prefix=a/&start_after=a/3"));
    let expected = ["a/2", "a/1"].map(|key| BASE64.encode(key));
    assert_eq!(page.expect(200).json()["keys"], json!(expected));
    ui.call(list).expect(400);
}

fn the_status_follows_the_nodes(ui: &Ui, dev: &Dev) {
    ui.wait_for("/api/status", |status| {
        let nodes = status["nodes"].as_array().unwrap();
        let is_measured =
            |node: &Value| node["rates"].is_object() && node["disk_total_bytes"].as_u64() > Some(0);
        assert!(nodes.iter().all(|node| node["capacity"] == 1));
        nodes.len() == 3 && nodes.iter().all(is_measured)
    });
    ui.wait_for("/api/buckets", |buckets| buckets[0]["name"] == "default");
    let (pid, address) = &dev.servers[1];
    signal(*pid, "KILL");
    ui.wait_for("/api/status", |status| {
        let mut nodes = status["nodes"].as_array().unwrap().iter();
        let killed = nodes.find(|node| node["address"] == **address).unwrap();
        killed["state"] == "down" && killed["rates"].is_null()
    });
}
