//! `annulet cert`: ready profiles, scopes and revocation.

use crate::support::{Dev, Done, Place, wait_until};

fn start() -> Dev {
    Dev::start_with(&["--nodes", "1"], Place::new())
}

/// Issues a certificate with the development cluster's CA, and returns the report.
fn issue(dev: &Dev, args: &[&str]) -> serde_json::Value {
    let base = ["--json", "cert", "client"];
    let rest = ["--dir", ".annulet/certs", "--seed", &dev.servers[0].1];
    dev.run(&[&base, args, &rest].concat()).expect(0).object()
}

fn run_as(dev: &Dev, name: &str, args: &[&str]) -> Done {
    let profile = format!(".annulet/certs/{name}.toml");
    dev.run(&[&["--json", "--profile", &profile], args].concat())
}

#[test]
fn a_scoped_certificate_comes_with_a_profile_that_works() {
    let dev = start();
    dev.run(&["put", "k", "v"]).expect(0);
    let report = issue(&dev, &["reports", "--read", "default"]);
    assert_eq!(report["role"], "scoped");
    assert_eq!(report["profile"], ".annulet/certs/reports.toml");
    let got = run_as(&dev, "reports", &["get", "k"]).expect(0);
    assert_eq!(got.object()["value"], "dg==");
    let refused = run_as(&dev, "reports", &["put", "k", "other"]).expect(3);
    assert_eq!(refused.error()["kind"], "Unauthorized");
    let widen = [
        "cert",
        "client",
        "reports",
        "--dir",
        ".annulet/certs",
        "--force",
    ];
    let refused = dev.run(&widen).expect(2);
    assert!(refused.stderr.contains("repeat --read"), "{refused:?}");
}

#[test]
fn a_profile_takes_its_seeds_from_the_directory_and_a_renewal_keeps_its_settings() {
    let place = Place::new();
    place.run(&["cert", "ca"]).expect(0);
    place.run(&["cert", "client", "early"]).expect(0);
    assert!(!place.path("certs/early.toml").exists());
    place.write(
        "certs/seeds",
        "\u{feff}a.example.net:7400\r\n\r\n[::1]:7400",
    );
    place.run(&["cert", "admin", "ops"]).expect(0);
    let load = || annulet::Profile::load(&place.path("certs/ops.toml")).unwrap();
    assert_eq!(load().seeds, ["a.example.net:7400", "[::1]:7400"]);
    assert!(load().cert.is_file() && load().key.is_file() && load().ca.is_file());

    let text = std::fs::read_to_string(place.path("certs/ops.toml")).unwrap();
    place.write("certs/ops.toml", text + "timeout_ms = 77\n");
    let renew = ["cert", "admin", "ops", "--force", "--seed", "b:1"];
    place.run(&renew[..4]).expect(0);
    assert_eq!((load().seeds.len(), load().timeout_ms), (2, Some(77)));
    place.run(&renew).expect(0);
    assert_eq!((load().seeds.len(), load().timeout_ms), (1, Some(77)));

    place.write("certs/seeds", "no-port");
    place.run(&["cert", "client", "late"]).expect(2);
    assert!(!place.path("certs/late.key").exists());
}

#[test]
fn only_an_admin_revokes_and_only_this_clusters_certificates() {
    let dev = start();
    issue(&dev, &["shop"]);
    let revoke = ["cert", "revoke", ".annulet/certs/shop.pem"];
    let refused = run_as(&dev, "shop", &revoke).expect(3);
    assert_eq!(refused.error()["kind"], "Unauthorized");
    dev.run(&["cert", "ca"]).expect(0);
    dev.run(&["cert", "client", "other"]).expect(0);
    for (file, expected) in [
        (".annulet/certs/ca.pem", "rotate the CA"),
        (".annulet/certs/shop.key", "no PEM certificate"),
        ("certs/other.pem", "is for cluster"),
    ] {
        let refused = dev.run(&["cert", "revoke", file]).expect(2);
        assert!(refused.stderr.contains(expected), "{refused:?}");
    }
    for _ in 0..2 {
        dev.run(&revoke).expect(0);
    }
    let listed = dev.run(&["--json", "cert", "revoked"]).expect(0);
    assert_eq!(listed.object()["name"], "shop");
    wait_until(|| {
        run_as(&dev, "shop", &["get", "k"])
            .stderr
            .contains("was revoked")
    });
}
