//! Renewing certificates and rotating the CA by the manual, while an application runs.

use super::Servers;
use crate::support::{Place, wait_until};
use annulet::{Client, Level, Profile, WriteOptions};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair, SanType};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

/// A client with the certificate `shop`, which writes to every replica and reads without a pause.
struct Application {
    client: Client,
    rounds: AtomicU64,
    is_stopped: AtomicBool,
}

impl Application {
    /// Runs `work` beside the application, and fails if any of its calls does.
    fn during(servers: &Servers, work: impl FnOnce(&Self)) {
        let runtime = tokio::runtime::Runtime::new().unwrap();
        let profile = Profile::load(&servers.place.path("cluster/certs/shop.toml")).unwrap();
        let application = Self {
            client: runtime.block_on(Client::connect(profile)).unwrap(),
            rounds: AtomicU64::new(0),
            is_stopped: AtomicBool::new(false),
        };
        std::thread::scope(|scope| {
            scope.spawn(|| runtime.block_on(application.call()));
            let work = std::panic::AssertUnwindSafe(|| {
                application.await_calls();
                work(&application);
                application.await_calls();
            });
            let worked = std::panic::catch_unwind(work);
            application.is_stopped.store(true, Relaxed);
            worked.unwrap();
        });
    }

    async fn call(&self) {
        let bucket = self.client.bucket("default");
        let all = WriteOptions {
            level: Some(Level::All),
            ..WriteOptions::default()
        };
        while !self.is_stopped.load(Relaxed) {
            let value = self.rounds.load(Relaxed).to_string();
            bucket.put_with("k", value.clone(), &all).await.unwrap();
            assert_eq!(bucket.get("k").await.unwrap().unwrap().value, value);
            self.rounds.fetch_add(1, Relaxed);
        }
    }

    fn await_calls(&self) {
        let before = self.rounds.load(Relaxed);
        wait_until(|| self.rounds.load(Relaxed) > before + 10);
    }

    /// Changes the application's files, and waits until it has reconnected with them.
    fn reload(&self, change: impl FnOnce()) {
        let before = self.client.statistics().connections;
        change();
        wait_until(|| self.client.statistics().connections > before);
        self.await_calls();
    }
}

fn start() -> Servers {
    let mut servers = Servers::new(3);
    servers.start(&[0, 1, 2]);
    servers.found();
    run(&servers.place, "cert client shop --write default");
    servers
}

/// Runs a command, and returns the files of the `cert revoke` commands that it prints.
#[track_caller]
fn run(place: &Place, command: &str) -> Vec<String> {
    let done = place.run(&Vec::from_iter(command.split(' '))).expect(0);
    let lines = done.text().lines();
    let files = lines.filter_map(|line| line.strip_prefix("  annulet cert revoke "));
    files.map(|file| file.replace('\'', "")).collect()
}

fn read(place: &Place, file: &str) -> String {
    std::fs::read_to_string(place.path(file)).unwrap()
}

fn bundle(servers: &Servers, node: usize) -> &str {
    servers.configs[node].strip_suffix("/server.toml").unwrap()
}

/// Copies files into a running node's bundle, and waits until it has loaded them.
fn install(servers: &Servers, node: usize, files: &[(&str, &str)]) {
    let reloads = || servers.log(node).matches("reloaded the certif").count();
    let before = reloads();
    for (from, to) in files {
        let text = read(&servers.place, &format!("cluster/certs/{from}"));
        let to = format!("{}/{to}", bundle(servers, node));
        servers.place.write(&to, text);
    }
    servers.signal(node, "HUP");
    wait_until(|| reloads() > before);
}

/// Returns the earlier certificates of the node.
fn renew_node(servers: &Servers, node: usize) -> Vec<String> {
    let name = bundle(servers, node).rsplit_once('/').unwrap().1;
    let host = servers.addresses[node].rsplit_once(':').unwrap().0;
    let host = host.trim_matches(['[', ']']);
    let renew = format!("cert peer {name} --host {host} --force");
    let earlier = run(&servers.place, &renew);
    let [pem, key] = ["pem", "key"].map(|kind| format!("{name}.{kind}"));
    install(servers, node, &[(&pem, "node.pem"), (&key, "node.key")]);
    earlier
}

#[test]
fn renewing_and_revoking_fails_no_call_and_locks_out_the_old_certificates() {
    let servers = start();
    let place = &servers.place;
    let node = format!("{}/node", bundle(&servers, 0));
    let holders = [("shop", "cluster/certs/shop"), ("node", &node)];
    for (name, files) in holders {
        for kind in ["pem", "key"] {
            let text = read(place, &format!("{files}.{kind}"));
            place.write(&format!("old-{name}.{kind}"), text);
        }
        let profile = read(place, "cluster/certs/shop.toml")
            .replace("shop.", &format!("old-{name}."))
            .replace("ca.pem", "cluster/certs/ca.pem");
        place.write(&format!("old-{name}.toml"), profile);
    }
    let get_as = |name| servers.run(&["--profile", &format!("old-{name}.toml"), "get", "k"]);
    Application::during(&servers, |application| {
        let mut earlier = renew_node(&servers, 0);
        let renew = "cert client shop --write default --force";
        application.reload(|| earlier.extend(run(place, renew)));
        assert_eq!(earlier.len(), 2);
        for (file, name) in earlier.iter().zip(["node", "shop"]) {
            assert!(!get_as(name).stderr.contains("was revoked"));
            run(place, &format!("cert revoke {file}"));
            wait_until(|| get_as(name).stderr.contains("was revoked"));
        }
        servers.await_healthy();
    });
}

#[test]
#[ignore = "long tier"]
fn long_tier_rotating_the_ca_fails_no_call_and_a_node_can_be_added_afterwards() {
    let mut servers = start();
    let place = &servers.place;
    let status = servers.run(&["cluster", "status", "--json"]).object();
    let cluster = status["cluster"].as_str().unwrap();
    run(place, &format!("cert ca --dir next --cluster {cluster}"));
    Application::during(&servers, |application| {
        let trust = |authorities: String| {
            application.reload(|| drop(place.write("cluster/certs/ca.pem", authorities)));
            (0..3).for_each(|node| install(&servers, node, &[("ca.pem", "ca.pem")]));
        };
        trust(read(place, "cluster/certs/ca.pem") + &read(place, "next/ca.pem"));
        place.write("cluster/certs/ca.key", read(place, "next/ca.key"));
        (0..3).for_each(|node| drop(renew_node(&servers, node)));
        run(place, "cert admin admin --force");
        application.reload(|| drop(run(place, "cert client shop --write default --force")));
        trust(read(place, "next/ca.pem"));
    });
    servers.init(1, &["--add"]);
    servers.start(&[3]);
    servers.await_log(3, "membership change applied next=Join");
}

#[test]
fn a_trusted_issuer_beside_the_clusters_ca_cannot_give_itself_a_role() {
    let servers = start();
    let place = &servers.place;
    let status = servers.run(&["cluster", "status", "--json"]).object();
    let uri = format!("annulet://{}/admin/x", status["cluster"].as_str().unwrap());
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let issuer = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
    let mut params = CertificateParams::default();
    params.subject_alt_names = vec![SanType::URI(uri.try_into().unwrap())];
    let key = KeyPair::generate().unwrap();
    let signed = params.signed_by(&key, &issuer).unwrap();
    place.write("cluster/certs/shop.pem", signed.pem());
    place.write("cluster/certs/shop.key", key.serialize_pem());
    let both = read(place, "cluster/certs/ca.pem") + &issuer.pem();
    place.write("cluster/certs/ca.pem", both);
    (0..3).for_each(|node| install(&servers, node, &[("ca.pem", "ca.pem")]));

    let refused = servers.run(&["--profile", "cluster/certs/shop.toml", "put", "k", "v"]);
    assert!(refused.stderr.contains("has no role"), "{refused:?}");
    run(place, "put k v --level all");
}

#[test]
fn a_renewal_names_every_earlier_certificate_whichever_command_replaced_it() {
    let place = Place::new();
    let bundled = || read(&place, "cluster/servers/a/node.pem");
    run(&place, "init a b");
    let mut expected = vec![bundled()];
    std::fs::remove_dir_all(place.path("cluster/servers/a")).unwrap();
    run(&place, "init --add a");
    expected.push(bundled());
    let renew = "cert peer a --host a --force";
    run(&place, renew);
    expected.push(read(&place, "cluster/certs/a.pem"));
    let check = |command, mut expected: Vec<String>| {
        let earlier = run(&place, command);
        let mut found = Vec::from_iter(earlier.iter().map(|file| read(&place, file)));
        found.sort();
        expected.sort();
        assert_eq!(found, expected, "{command}");
    };
    check(renew, expected);
    check("cert client new", Vec::new());

    // Releases before 0.8.0 kept no copies.
    std::fs::remove_dir_all(place.path("cluster/certs/issued")).unwrap();
    for (command, file) in [
        ("cert peer b --host b", "cluster/servers/b/node.pem"),
        ("cert admin admin --force", "cluster/certs/admin.pem"),
    ] {
        check(command, vec![read(&place, file)]);
    }
}

#[test]
fn a_certificate_is_not_overwritten_unless_its_copy_is_kept() {
    let place = Place::new();
    run(&place, "init a");
    let before = read(&place, "cluster/certs/admin.pem");
    place.write("cluster/certs/issued/admin", "not a directory");
    let refused = place.run(&["cert", "admin", "admin", "--force"]);
    assert!(refused.stderr.contains("issued/admin"), "{refused:?}");
    assert_eq!(read(&place, "cluster/certs/admin.pem"), before);
}
