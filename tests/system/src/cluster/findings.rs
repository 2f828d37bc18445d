//! Checks that the status, its summary, their JSON, `--check` and the dashboard show one list.

use super::calls::{MOVES, until, until_within};
use super::{Cluster, binary, connect_tcp};
use serde_json::Value;
use std::collections::BTreeSet;
use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// A running `annulet ui` with a session.
struct Dashboard {
    process: Child,
    address: String,
    secret: String,
}

impl Cluster {
    /// Waits until every view has this condition and the same problems on the same nodes, which
    /// include `problems`. Returns the text of the status.
    ///
    /// # Panics
    /// If they do not agree in time.
    pub async fn expect_findings(&self, condition: &str, problems: &[&str]) -> String {
        let dashboard = Dashboard::start(self).await;
        let mut last = Err(String::new());
        until_within(
            MOVES,
            &format!("{condition} with {problems:?}"),
            async || {
                let now = self.compare(&dashboard.status().await, condition, problems);
                if let Some(why) = now.as_ref().err().filter(|_| now != last) {
                    eprintln!("{why}");
                }
                last = now;
                last.is_ok()
            },
        )
        .await;
        last.expect("they agree")
    }

    fn compare(&self, shown: &Value, condition: &str, problems: &[&str]) -> Result<String, String> {
        let code = [("healthy", 0), ("degraded", 1), ("outage", 3)];
        let code = code
            .iter()
            .find(|(name, _)| *name == condition)
            .map(|(_, code)| *code);
        let found = listed(shown);
        let is_found = |problem: &&str| found.iter().any(|(_, name, _)| name == problem);
        if shown["condition"] != condition || !problems.iter().all(is_found) {
            return Err(format!("the dashboard has {}", shown["findings"]));
        }
        let mut last = String::new();
        for flag in ["--summary", "--all"] {
            let (json_code, json) = self.status(&[flag, "--json"]);
            let json: Value = serde_json::from_str(&json).unwrap_or_default();
            if json_code != code || json["condition"] != condition || listed(&json) != found {
                return Err(format!("{flag} has {}, not {found:?}", json["findings"]));
            }
            let (text_code, text) = self.status(&[flag]);
            // A detail can have a figure that changes between two runs.
            let is_printed = |one: &Value| text.contains(string(&one["remedy"]));
            let is_same = text_code == code && text.ends_with(&format!("check: {condition}\n"));
            if !is_same || !array(&json["findings"]).iter().all(is_printed) {
                return Err(format!("{flag} prints {text}, not {}", json["findings"]));
            }
            last = text;
        }
        Ok(last)
    }
}

/// The kind, the problem and the node of each finding.
fn listed(status: &Value) -> BTreeSet<(&str, &str, &str)> {
    let mut all = BTreeSet::new();
    for one in array(&status["findings"]) {
        let nodes = array(&one["nodes"]).iter().map(|node| string(&node["id"]));
        let (kind, problem) = (string(&one["kind"]), string(&one["problem"]));
        all.extend(nodes.chain([""]).map(|node| (kind, problem, node)));
    }
    all
}

fn array(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

fn string(value: &Value) -> &str {
    value.as_str().expect("a string")
}

impl Dashboard {
    async fn start(cluster: &Cluster) -> Self {
        let process = Command::new(binary())
            .args([
                "--json",
                "ui",
                "--listen=127.0.0.1:0",
                "--interval=500ms",
                "--profile",
            ])
            .arg(cluster.directory().join("profile.toml"))
            .stdout(Stdio::piped())
            .spawn();
        let mut dashboard = Self {
            process: process.expect("starts the dashboard"),
            address: String::new(),
            secret: String::new(),
        };
        let output = dashboard.process.stdout.as_mut().expect("a pipe");
        let mut link = String::new();
        BufReader::new(output)
            .read_line(&mut link)
            .expect("reads a line");
        let link: Value = serde_json::from_str(&link).expect("JSON");
        let link = string(&link["url"]).trim_start_matches("http://");
        let (address, token) = link.split_once("/#token=").expect("a link");
        (dashboard.address, dashboard.secret) = (address.into(), token.into());
        dashboard.secret = string(&dashboard.call("POST /api/session").await["secret"]).into();
        until("the first poll", async || {
            !dashboard.status().await.is_null()
        })
        .await;
        dashboard
    }

    async fn status(&self) -> Value {
        self.call("GET /api/status").await
    }

    async fn call(&self, route: &str) -> Value {
        let Self {
            address, secret, ..
        } = self;
        let request = format!(
            "{route} HTTP/1.1\r\nhost: {address}\r\nauthorization: Bearer {secret}\r\n\
             connection: close\r\n\r\n"
        );
        let mut stream = connect_tcp(address).await;
        let mut reply = String::new();
        stream.write_all(request.as_bytes()).await.expect("sends");
        stream.read_to_string(&mut reply).await.expect("receives");
        let (_, body) = reply.split_once("\r\n\r\n").expect("a response");
        serde_json::from_str(body).unwrap_or_default()
    }
}

impl Drop for Dashboard {
    fn drop(&mut self) {
        self.process.kill().ok();
        self.process.wait().ok();
    }
}
