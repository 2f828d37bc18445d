//! An S3 server in memory, with the one bucket `b`.

use crate::support::{Done, Place, listen};
use reqwest::Url;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::Stdio;
use std::sync::{Arc, Mutex};

pub(super) struct Mock {
    endpoint: String,
    /// The request line and headers of each request.
    pub(super) requests: Arc<Mutex<Vec<String>>>,
    pub(super) objects: Arc<Mutex<Objects>>,
    refuse: Arc<Mutex<Refuse>>,
}

type Objects = BTreeMap<String, Vec<u8>>;
/// An HTTP status and an S3 error code.
type Refusal = Option<(u16, &'static str)>;
type Refuse = Box<dyn FnMut(usize, &str) -> Refusal + Send>;

impl Mock {
    /// `refuse` gets the number and the head of each request.
    pub(super) fn start(refuse: impl FnMut(usize, &str) -> Refusal + Send + 'static) -> Self {
        let listener = listen("127.0.0.1:0");
        let mock = Self {
            endpoint: format!("http://{}", listener.local_addr().unwrap()),
            requests: Arc::default(),
            objects: Arc::default(),
            refuse: Arc::new(Mutex::new(Box::new(refuse))),
        };
        let log = Arc::clone(&mock.requests);
        let objects = Arc::clone(&mock.objects);
        let refuse = Arc::clone(&mock.refuse);
        std::thread::spawn(move || {
            for (number, stream) in listener.incoming().enumerate() {
                let refuse = |head: &str| {
                    log.lock().unwrap().push(head.to_owned());
                    refuse.lock().unwrap()(number, head)
                };
                serve(&stream.unwrap(), &objects, refuse).ok();
            }
        });
        mock
    }

    /// From now on, `refuse` gets the request line of each request.
    pub(super) fn refuse(&self, mut refuse: impl FnMut(&str) -> Refusal + Send + 'static) {
        let refuse = move |_, head: &str| refuse(head.lines().next()?);
        *self.refuse.lock().unwrap() = Box::new(refuse);
    }

    /// Runs a command on the backup `s3://b/p`.
    pub(super) fn run(&self, place: &Place, verb: &str, variables: &[(&str, &str)]) -> Done {
        self.run_line(place, &format!("{verb} s3://b/p"), variables)
    }

    pub(super) fn run_line(&self, place: &Place, line: &str, variables: &[(&str, &str)]) -> Done {
        let line = format!("--json {line} --s3-endpoint {}", self.endpoint);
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
    objects: &Mutex<Objects>,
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
    let [method, target, ..] = Vec::from_iter(head.split(' '))[..] else {
        return Ok(());
    };
    let url = Url::parse(&format!("http://localhost{target}")).unwrap();
    let (status, body) = match refuse(&head) {
        Some((DISCONNECT, _)) => return Ok(()),
        Some((EMPTY_LISTING, _)) => (200, list(&Objects::new(), &url)),
        Some((KEY_ERROR, code)) => {
            let keys = String::from_utf8_lossy(&body);
            let key = keys
                .split("<Key>")
                .nth(1)
                .unwrap()
                .split('<')
                .next()
                .unwrap();
            let fields = format!("<Key>{key}</Key><Code>{code}</Code><Message/>");
            let reply = format!("<DeleteResult><Error>{fields}</Error></DeleteResult>");
            (200, reply.into())
        }
        Some((status, code)) => (status, error(code)),
        None => answer(&mut objects.lock().unwrap(), method, &url, body),
    };
    let length = body.len();
    let headers = format!("etag: e\r\nconnection: close\r\ncontent-length: {length}");
    write!(stream, "HTTP/1.1 {status} X\r\n{headers}\r\n\r\n")?;
    stream.write_all(if method == "HEAD" { &[] } else { &body })
}

fn answer(objects: &mut Objects, method: &str, url: &Url, body: Vec<u8>) -> (u16, Vec<u8>) {
    let key = url.path().strip_prefix("/b/").unwrap_or_default();
    match method {
        "PUT" => {
            objects.insert(key.to_owned(), body);
            (200, Vec::new())
        }
        "POST" => {
            let mut reply = String::from("<DeleteResult>");
            for rest in String::from_utf8(body).unwrap().split("<Key>").skip(1) {
                let (key, _) = rest.split_once('<').unwrap();
                objects.remove(key);
                reply.extend(["<Deleted><Key>", key, "</Key></Deleted>"]);
            }
            (200, (reply + "</DeleteResult>").into())
        }
        _ if url.query().is_some() => (200, list(objects, url)),
        _ => match objects.get(key) {
            Some(object) => (200, object.clone()),
            None => (404, error("NoSuchKey")),
        },
    }
}

fn list(objects: &Objects, url: &Url) -> Vec<u8> {
    let query = BTreeMap::from_iter(url.query_pairs());
    let prefix = query.get("prefix").map_or("", |prefix| prefix);
    let entry = |(key, object): (&String, &Vec<u8>)| {
        Some(match key.strip_prefix(prefix)?.split_once('/') {
            Some((name, _)) if query.contains_key("delimiter") => {
                format!("<CommonPrefixes><Prefix>{prefix}{name}/</Prefix></CommonPrefixes>")
            }
            _ => format!(
                "<Contents><Key>{key}</Key><Size>{}</Size>\
                 <LastModified>2030-01-01T00:00:00Z</LastModified></Contents>",
                object.len()
            ),
        })
    };
    let entries = String::from_iter(BTreeSet::from_iter(objects.iter().filter_map(entry)));
    format!("<?xml version=\"1.0\"?>\n<ListBucketResult>{entries}</ListBucketResult>").into()
}

fn error(code: &str) -> Vec<u8> {
    format!("<Error><Code>{code}</Code></Error>").into()
}

/// In place of a status: close the connection without a response.
pub(super) const DISCONNECT: u16 = 0;
/// In place of a status: list no object.
pub(super) const EMPTY_LISTING: u16 = 1;
/// In place of a status: fail the key `p/started.json` within a successful bulk delete.
pub(super) const KEY_ERROR: u16 = 2;
