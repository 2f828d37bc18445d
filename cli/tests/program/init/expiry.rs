//! Warnings and errors about the validity period of a node's certificate.
#![expect(clippy::disallowed_methods, reason = "real nodes read the real clock")]

use super::Servers;
use crate::support::Running;
use rcgen::{CertificateParams, Issuer, KeyPair, SanType, date_time_ymd};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use x509_parser::extensions::GeneralName;
use x509_parser::pem::parse_x509_pem;

const DAY: Duration = Duration::from_secs(86_400);

/// Issues the first node's certificate again, valid from 100 days before `end`.
fn reissue(servers: &Servers, end: SystemTime) {
    let bundle = servers.place.path(&servers.configs[0]);
    let cert = bundle.with_file_name("node.pem");
    let key = bundle.with_file_name("node.key");
    let read = |path| std::fs::read_to_string(path).unwrap();
    let host = servers.addresses[0].rsplit_once(':').unwrap().0;
    let mut params = CertificateParams::new([host.replace(['[', ']'], "")]).unwrap();
    let (_, old) = parse_x509_pem(read(cert.clone()).as_bytes()).unwrap();
    let old = old.parse_x509().unwrap();
    let names = old.subject_alternative_name().unwrap().unwrap();
    for name in &names.value.general_names {
        if let GeneralName::URI(uri) = name {
            params
                .subject_alt_names
                .push(SanType::URI((*uri).try_into().unwrap()));
        }
    }
    params.not_after = date_time_ymd(1970, 1, 1) + end.duration_since(UNIX_EPOCH).unwrap();
    params.not_before = params.not_after - 100 * DAY;
    let ca_key = KeyPair::from_pem(&read(servers.place.path("cluster/certs/ca.key"))).unwrap();
    let ca = read(servers.place.path("cluster/certs/ca.pem"));
    let issuer = Issuer::from_ca_cert_pem(&ca, ca_key).unwrap();
    let signed = params.signed_by(&KeyPair::from_pem(&read(key)).unwrap(), &issuer);
    std::fs::write(cert, signed.unwrap().pem()).unwrap();
}

#[test]
fn the_status_and_the_log_warn_in_the_last_tenth_of_a_lifetime() {
    let mut servers = Servers::new(1);
    reissue(&servers, SystemTime::now() + 11 * DAY);
    servers.start(&[0]);
    servers.found();
    // One node is too few for its three replicas.
    servers.run(&["bucket", "delete", "default"]).expect(0);
    servers.run(&["cluster", "status", "--check"]).expect(0);
    assert!(!servers.log(0).contains("expires soon"));

    reissue(&servers, SystemTime::now() + 8 * DAY + DAY / 4);
    servers.signal(0, "HUP");
    servers.await_log(0, "expires soon");
    let status = servers.run(&["cluster", "status", "--check"]).expect(1);
    assert!(status.text().contains("expires in 8"), "{status:?}");
}

#[test]
fn a_service_manager_restarts_a_node_whose_certificate_is_not_valid_yet() {
    let mut servers = Servers::new(1);
    for (end, is_distinct, code, why) in [
        (SystemTime::now() + 101 * DAY, "true", 3, "machine's clock"),
        (SystemTime::now() + 101 * DAY, "false", 2, "not valid yet"),
        (SystemTime::now() - DAY, "true", 2, "expired"),
    ] {
        reissue(&servers, end);
        let mut command = servers.command(0);
        command.env("ANNULET_DISTINCT_EXIT_CODE", is_distinct);
        assert_eq!(Running::start(command).ended(), code, "{why}");
        assert!(servers.log(0).contains(why), "{}", servers.log(0));
    }
    reissue(&servers, SystemTime::now() + 99 * DAY);
    servers.start(&[0]);
    servers.found();
}

#[test]
fn a_client_blames_the_node_for_an_expired_node_certificate() {
    let mut servers = Servers::new(1);
    servers.start(&[0]);
    servers.found();
    reissue(&servers, SystemTime::now() + Duration::from_secs(5));
    servers.signal(0, "HUP");
    let blames = || {
        servers
            .run(&["get", "k"])
            .stderr
            .contains("the node's certificate is at fault")
    };
    crate::support::wait_until(blames);
}
