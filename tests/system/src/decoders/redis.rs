//! The bytes that a Redis client sends.

use annulet_redis::Reply;
use annulet_redis::resp::{self, Buffer, Limits, Parser, Protocol, ProtocolError, Request};
use annulet_redis::script::Cache;
use annulet_redis::session::{Host, Outcome, Session, Settings, Status, Work};
use std::sync::{Mutex, MutexGuard};

/// Requests do not depend on how the bytes are split, stay within the limit, and round-trip.
pub(super) fn requests(bytes: &[u8]) -> bool {
    let limits = Limits::authenticated(REQUEST_BYTES_MAX);
    for limits in [Limits::UNAUTHENTICATED, limits] {
        assert_eq!(parse(bytes, 1, &limits), parse(bytes, usize::MAX, &limits));
    }
    for requires_password in [false, true] {
        check_session(bytes, requires_password);
    }
    let (requests, error) = parse(bytes, usize::MAX, &limits);
    for request in &requests {
        let Request::Command(arguments) = request else {
            continue;
        };
        assert!((1..=REQUEST_BYTES_MAX).contains(&resp::arguments_bytes(arguments)));
        let array = Reply::Array(arguments.iter().cloned().map(Reply::Bulk).collect());
        let mut encoded = Buffer::default();
        resp::encode(array, Protocol::Resp2, &mut encoded);
        assert_eq!(
            parse(encoded.front(), 7, &limits),
            (vec![request.clone()], None)
        );
    }
    error.is_none() && !requests.is_empty()
}

fn parse(
    bytes: &[u8],
    piece_bytes: usize,
    limits: &Limits,
) -> (Vec<Request>, Option<ProtocolError>) {
    let mut parser = Parser::default();
    let mut requests = Vec::new();
    for mut piece in bytes.chunks(piece_bytes) {
        while !piece.is_empty() {
            match parser.parse(&mut piece, limits) {
                Ok(request) => requests.extend(request),
                Err(error) => return (requests, Some(error)),
            }
        }
    }
    (requests, None)
}

/// Each request gets exactly one well-formed reply, and none runs without the password.
fn check_session(bytes: &[u8], requires_password: bool) {
    let host = Gateway(
        Settings {
            databases: [0, 1].into(),
            requires_password,
            request_bytes_max: REQUEST_BYTES_MAX,
            ..Settings::default()
        },
        Mutex::default(),
    );
    let mut session = Session::new(1, &host.0);
    session.handle_input(bytes);
    while session.can_admit() {
        let expects_reply = session.admit(&host) != Ok(false);
        if let Some(job) = session.next_job() {
            assert!(!requires_password || session.password() == Some(PASSWORD));
            let outcome = match job.work {
                Work::Watch(_) => Outcome::Watching(()),
                Work::Command(_) | Work::Transaction(..) => Outcome::Reply(Reply::Null, ()),
            };
            session.handle_outcome(job.id, outcome);
        }
        let mut output = Vec::new();
        while !session.output().is_empty() {
            output.extend_from_slice(session.output());
            session.handle_sent(session.output().len());
        }
        let rest = if expects_reply {
            skip_reply(&output)
        } else {
            Some(&output[..])
        };
        assert_eq!(rest, Some(&[][..]), "{}", output.escape_ascii());
    }
    assert!(!session.has_input());
}

fn skip_reply(bytes: &[u8]) -> Option<&[u8]> {
    let (line, rest) = bytes.split_at(bytes.iter().position(|byte| b"\r\n".contains(byte))?);
    let (kind, text) = line.split_first()?;
    let rest = rest.strip_prefix(b"\r\n")?;
    let length = || str::from_utf8(text).ok()?.parse::<usize>().ok();
    match kind {
        b'+' | b'-' | b':' | b'_' => Some(rest),
        b'$' | b'*' if text == b"-1" => Some(rest),
        b'$' | b'=' => rest.get(length()?..)?.strip_prefix(b"\r\n"),
        b'*' => (0..length()?).try_fold(rest, |rest, _| skip_reply(rest)),
        b'%' => (0..2 * length()?).try_fold(rest, |rest, _| skip_reply(rest)),
        _ => None,
    }
}

struct Gateway(Settings, Mutex<Cache>);

impl Host for Gateway {
    fn settings(&self) -> &Settings {
        &self.0
    }

    fn accepts(&self, password: &[u8]) -> bool {
        password == PASSWORD
    }

    fn orders_writes(&self, database: u32) -> bool {
        database == 0
    }

    fn status(&self) -> Status {
        Status::default()
    }

    fn scripts(&self) -> Option<MutexGuard<'_, Cache>> {
        self.1.lock().ok()
    }
}

const PASSWORD: &[u8] = b"secret";
/// Small enough for mutations to reach.
const REQUEST_BYTES_MAX: usize = 4 << 10;
