//! Backups to a mock S3 server, for responses that MinIO does not give.

use super::{one_node, refused};
use crate::support::{Done, Place, listen};
use std::collections::HashMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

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
        head.starts_with("POST").then_some((200, "NoSuchKey"))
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

struct Mock {
    endpoint: String,
    /// The request line and headers of each request.
    requests: Arc<Mutex<Vec<String>>>,
}

/// An HTTP status and an S3 error code.
type Refusal = Option<(u16, &'static str)>;

impl Mock {
    /// `refuse` gets the number and the head of each request. Listings are always empty.
    fn start(refuse: impl Fn(usize, &str) -> Refusal + Send + 'static) -> Self {
        let listener = listen("127.0.0.1:0");
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        let requests = Arc::new(Mutex::new(Vec::new()));
        let log = Arc::clone(&requests);
        std::thread::spawn(move || {
            let mut objects = HashMap::new();
            for (number, stream) in listener.incoming().enumerate() {
                let refuse = |head: &str| {
                    log.lock().unwrap().push(head.to_owned());
                    refuse(number, head)
                };
                serve(&stream.unwrap(), &mut objects, refuse).ok();
            }
        });
        Self { endpoint, requests }
    }

    fn run(&self, place: &Place, verb: &str, variables: &[(&str, &str)]) -> Done {
        let line = format!("--json {verb} s3://b/p --s3-endpoint {}", self.endpoint);
        let mut command = place.command(&Vec::from_iter(line.split(' ')));
        // No setting of the user may send a request elsewhere.
        for (name, _) in std::env::vars_os() {
            let upper = name.to_string_lossy().to_uppercase();
            if upper.starts_with("AWS_") || upper.ends_with("_PROXY") {
                command.env_remove(name);
            }
        }
        command.env("AWS_ACCESS_KEY_ID", "id");
        command.env("AWS_SECRET_ACCESS_KEY", "s3cr3t");
        command.envs(variables.iter().copied());
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        Done::of(command.spawn().unwrap())
    }
}

fn serve(
    mut stream: &TcpStream,
    objects: &mut HashMap<String, Vec<u8>>,
    refuse: impl Fn(&str) -> Refusal,
) -> io::Result<()> {
    let mut reader = BufReader::new(stream);
    let mut head = String::new();
    while reader.read_line(&mut head)? > "\r\n".len() {}
    let length = head
        .lines()
        .find_map(|line| line.strip_prefix("content-length: "));
    let mut body = vec![0; length.map_or(0, |length| length.parse().unwrap())];
    reader.read_exact(&mut body)?;
    let error = |code| format!("<Error><Code>{code}</Code></Error>").into_bytes();
    let words: Vec<_> = head.split(' ').collect();
    let (status, body) = match (refuse(&head), &words[..]) {
        (Some((DISCONNECT, _)), _) => return Ok(()),
        // As Garage answers a bulk delete.
        (Some((200, code)), _) => {
            let fields = format!("<Key>p/started.json</Key><Code>{code}</Code><Message/>");
            (
                200,
                format!("<DeleteResult><Error>{fields}</Error></DeleteResult>").into(),
            )
        }
        (Some((status, code)), _) => (status, error(code)),
        (_, ["PUT", path, ..]) => {
            objects.insert((*path).to_owned(), body);
            (200, Vec::new())
        }
        (_, ["POST", ..]) => (200, DELETED.into()),
        (_, [_, path, ..]) if path.contains('?') => (200, "<ListBucketResult/>".into()),
        (_, [_, path, ..]) if objects.contains_key(*path) => (200, objects[*path].clone()),
        _ => (404, error("NoSuchKey")),
    };
    let headers = format!(
        "etag: e\r\nconnection: close\r\ncontent-length: {}",
        body.len()
    );
    write!(stream, "HTTP/1.1 {status} X\r\n{headers}\r\n\r\n")?;
    stream.write_all(if words[0] == "HEAD" { &[] } else { &body })
}

/// In place of a status: close the connection without a response.
const DISCONNECT: u16 = 0;
const DELETED: &str = "<DeleteResult><Deleted><Key>p/started.json</Key></Deleted></DeleteResult>";
const TWO_ATTEMPTS: (&str, &str) = ("AWS_MAX_ATTEMPTS", "2");
