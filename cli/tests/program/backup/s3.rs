//! Backups to a mock S3 server, for responses that MinIO does not give.

mod mock;
mod nightly;

use self::mock::{DISCONNECT, KEY_ERROR, Mock};
use super::{one_node, refused};
use crate::support::Place;
use std::sync::atomic::{AtomicBool, Ordering};

#[test]
fn transient_errors_are_retried() {
    let dev = one_node();
    // `object_store` gives up after 11 requests.
    let s3 = Mock::start(|number, _| match number {
        0..11 => Some((503, "SlowDown")),
        _ => None,
    });
    s3.run(&dev.place, "backup", &[]).expect(0);
    let s3 = Mock::start(|number, _| match number {
        0 => Some((DISCONNECT, "")),
        4 => Some((400, "RequestTimeout")),
        _ => None,
    });
    s3.run(&dev.place, "backup", &[TWO_ATTEMPTS]).expect(0);
    s3.run(&dev.place, "backup verify", &[]).expect(0);
}

#[test]
fn persistent_error_is_reported_after_the_expected_attempts() {
    let check = |status, code, attempts, why| {
        let s3 = Mock::start(move |_, _| Some((status, code)));
        refused(s3.run(&Place::new(), "restore", &[TWO_ATTEMPTS]), 3, why);
        assert_eq!(s3.requests.lock().unwrap().len(), attempts, "{code}");
    };
    check(503, "SlowDown", 2, "SlowDown");
    check(403, "AccessDenied", 1, "AccessDenied");
    check(404, "NoSuchBucket", 1, "bucket of s3://b/p does not exist");
}

#[test]
fn uploads_adapt_to_the_server_and_use_the_kms_key() {
    let dev = one_node();
    dev.run(&["put", "k", "v"]).expect(0);
    let s3 = Mock::start(|_, head| {
        if head.starts_with("PUT") && !head.contains("x-amz-checksum-sha256: ") {
            return Some((400, "MissingContentMD5"));
        }
        head.contains("if-none-match: ")
            .then_some((501, "NotImplemented"))
    });
    let variables = [TWO_ATTEMPTS, ("AWS_SSE_KMS_KEY_ID", "alias/a")];
    s3.run(&dev.place, "backup", &variables).expect(0);
    let verified = s3.run(&dev.place, "backup verify", &variables).expect(0);
    assert_eq!(verified.object()["keys"], 1);
    for head in s3.requests.lock().unwrap().iter() {
        for header in ["encryption: aws:kms\r", "kms-key-id: alias/a\r"] {
            assert_eq!(head.contains(header), head.starts_with("PUT"), "{head}");
        }
    }
}

#[test]
fn a_conditional_write_is_repeated_after_a_conflict_and_an_absent_key_is_deleted() {
    let dev = one_node();
    let has_conflicted = AtomicBool::new(false);
    let s3 = Mock::start(move |_, head| {
        if head.starts_with("PUT") && !has_conflicted.swap(true, Ordering::Relaxed) {
            return Some((409, "ConditionalRequestConflict"));
        }
        head.starts_with("POST").then_some((KEY_ERROR, "NoSuchKey"))
    });
    let saved = s3.run(&dev.place, "backup", &[]).expect(0).object();
    assert_eq!(saved["warnings"], serde_json::json!([]));
    let requests = s3.requests.lock().unwrap();
    let starts = requests
        .iter()
        .filter(|head| head.starts_with("PUT /b/p/started"));
    let are_conditional = Vec::from_iter(starts.map(|head| head.contains("if-none-match: ")));
    assert_eq!(are_conditional, [true, true]);
}

const TWO_ATTEMPTS: (&str, &str) = ("AWS_MAX_ATTEMPTS", "2");
