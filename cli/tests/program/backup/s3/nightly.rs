//! The commands of a nightly job, beside what Amazon S3 and similar servers document.

use super::TWO_ATTEMPTS;
use super::mock::{EMPTY_LISTING, KEY_ERROR, Mock};
use crate::backup::{one_node, policies, refused, run};
use crate::support::{Dev, Done};
use serde_json::{Value, json};

struct Job {
    dev: Dev,
    s3: Mock,
}

impl Job {
    /// Takes these backups below `s3://b/p`.
    fn after(backups: &[&str]) -> Self {
        let job = Self {
            dev: one_node(),
            s3: Mock::start(|_, _| None),
        };
        run(&job.dev, "put k v").expect(0);
        for args in backups {
            job.run(&format!("backup s3://b/p/{args}")).expect(0);
        }
        job
    }

    fn run(&self, line: &str) -> Done {
        self.s3.run_line(&self.dev.place, line, &[TWO_ATTEMPTS])
    }

    fn prune(&self) -> Done {
        self.run("backup prune s3://b/p --keep 1ms --keep-last 0")
    }

    fn states(&self) -> Value {
        let listed = self.run("backup list s3://b/p").expect(0).object();
        let backups = listed["backups"].as_array().unwrap().iter();
        backups.map(|one| one["state"].clone()).collect()
    }
}

fn reads_chunk(line: &str) -> bool {
    line.starts_with("GET /b/") && line.contains("/data/")
}

#[test]
fn a_retry_finishes_an_interrupted_verification_and_writes_nothing() {
    let job = Job::after(&[]);
    let nightly = "backup s3://b/p/1 --verify --full-every 7d";
    for file in ["/data/", "/manifest.json"] {
        job.s3.refuse(move |line| {
            let is_read = line.starts_with("GET /b/") && line.contains(file);
            is_read.then_some((403, "ExpiredToken"))
        });
        refused(job.run(nightly), 3, "ExpiredToken");
    }
    job.s3.refuse(|_| None);
    job.s3.requests.lock().unwrap().clear();
    let saved = job.run(nightly).expect(0).object();
    assert_eq!([&saved["verified"], &saved["resumed"]], [true, true]);
    assert!(saved["warnings"][0].to_string().contains("left as it is"));
    let requests = job.s3.requests.lock().unwrap();
    assert!(requests.iter().any(|head| reads_chunk(head)));
    assert!(!requests.iter().any(|head| head.starts_with("PUT")));
}

#[test]
fn an_archived_backup_is_not_damaged_but_fails_the_pruning() {
    let job = Job::after(&["1", "2", "3 --base s3://b/p/2", "4"]);
    let archived = |line: &str| line.starts_with("GET /b/p/1/manifest.json");
    (job.s3).refuse(move |line| archived(line).then_some((403, "InvalidObjectState")));
    let pruned = job.prune();
    assert_eq!(pruned.object()["deleted"], json!(["3"]));
    refused(pruned, 3, "backup 1 is archived");
    assert_eq!(job.states(), json!(["archived", "complete", "complete"]));
    let error = job.run("restore s3://b/p/1").expect(3).error();
    assert!(error["advice"].to_string().contains("from the archive"));
}

#[test]
fn an_archived_chunk_fails_the_verification_but_is_not_corrupt() {
    let job = Job::after(&["1"]);
    (job.s3).refuse(|line| reads_chunk(line).then_some((403, "InvalidObjectState")));
    let saved = job.run("backup s3://b/p/2 --full-every 7d --verify");
    refused(saved, 3, "is archived");
    assert_eq!(job.states(), json!(["complete", "complete"]));
}

#[test]
fn foreign_keys_of_any_form_are_ignored() {
    let job = Job::after(&["1", "2"]);
    let foreign = [
        "/a",
        "p//a",
        "p/../a",
        "p/a&#x1;",
        "p/1//a",
        "p/1/data//a",
        "p/2/data/./a",
    ];
    let objects = || job.s3.objects.lock().unwrap();
    objects().extend(foreign.map(|key| (key.to_owned(), b"note".to_vec())));
    let saved = job.run("backup s3://b/p/3 --full-every 7d --verify");
    assert_eq!(saved.expect(0).object()["base"], "2");
    assert_eq!(job.prune().expect(0).object()["deleted"], json!(["1"]));
    assert_eq!(job.states(), json!(["complete", "complete"]));
    job.run("backup prune s3://b --keep 1d").expect(0);
    assert!(foreign.iter().all(|key| objects().contains_key(*key)));
}

#[test]
fn a_chunk_that_is_not_listed_counts_as_missing_only_if_it_is() {
    let job = Job::after(&["1", "2"]);
    job.s3.refuse(|line| {
        let is_listing = line.contains("list-type") && line.contains("data");
        is_listing.then_some((EMPTY_LISTING, ""))
    });
    assert_eq!(job.prune().expect(0).object()["deleted"], json!(["1"]));
    assert_eq!(job.states(), json!(["complete"]));

    job.run("backup s3://b/p/3").expect(0);
    (job.s3.objects.lock().unwrap()).retain(|key, _| !key.starts_with("p/3/data/"));
    assert_eq!(job.prune().expect(0).object()["deleted"], json!([]));
    assert_eq!(job.states(), json!(["complete", "corrupt"]));
}

#[test]
fn a_deleted_marker_that_is_still_listed_marks_nothing() {
    let job = Job::after(&["1"]);
    (job.s3).refuse(|line| reads_chunk(line).then_some((404, "NoSuchKey")));
    job.run("backup verify s3://b/p/1").expect(3);
    assert_eq!(job.states(), json!(["corrupt"]));
    (job.s3).refuse(|line| line.contains("/corrupt-").then_some((404, "NoSuchKey")));
    assert_eq!(job.states(), json!(["complete"]));
}

#[test]
fn a_bulk_delete_is_repeated_after_a_temporary_error_with_status_200() {
    let job = Job::after(&["0"]);
    let refusals = [
        (200, "SlowDown"),
        (200, "InternalError"),
        (KEY_ERROR, "SlowDown"),
    ];
    for (night, refusal) in refusals.into_iter().enumerate() {
        job.run(&format!("backup s3://b/p/{}", night + 1)).expect(0);
        let mut refusal = Some(refusal);
        (job.s3).refuse(move |line| refusal.take_if(|_| line.starts_with("POST")));
        job.prune().expect(0);
        assert_eq!(job.states(), json!(["complete"]));
    }
}

#[test]
fn a_restore_that_fails_reinstates_the_quota_at_once() {
    let job = Job::after(&["1"]);
    run(&job.dev, "bucket set default --max-bytes 1MiB").expect(0);
    let before = policies(&job.dev)["default"].clone();
    // The first read is the verification, which precedes all changes.
    let mut reads = 0;
    job.s3.refuse(move |line| {
        reads += usize::from(reads_chunk(line));
        (reads == 2 && reads_chunk(line)).then_some((403, "ExpiredToken"))
    });
    refused(job.run("restore s3://b/p/1 --overwrite"), 3, "ExpiredToken");
    assert_eq!(policies(&job.dev)["default"], before);
    let resumed = job.run("restore s3://b/p/1").expect(0).object();
    assert_eq!(
        [&resumed["resumed"], &resumed["keys"]],
        [&json!(true), &json!(1)]
    );
    assert_eq!(policies(&job.dev)["default"], before);
}
