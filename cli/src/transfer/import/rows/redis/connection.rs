//! A blocking connection to the Redis server of an import.
#![expect(
    clippy::disallowed_methods,
    reason = "this is the import's socket module, and it runs outside the runtime's workers"
)]

use super::reply::Reply;
use super::url::Url;
use super::{RedisArgs, tls};
use crate::failure::Failure;
use rustls::StreamOwned;
use std::io::{self, BufReader, ErrorKind, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::Duration;

pub(super) struct Connection {
    stream: BufReader<Box<dyn Stream>>,
    /// Commands that the next `receive` sends.
    pipeline: Vec<u8>,
    address: String,
    /// Whether the server has closed it.
    pub(super) is_closed: bool,
}

trait Stream: Read + Write + Send {}

impl<T: Read + Write + Send> Stream for T {}

impl Connection {
    /// Connects and authenticates.
    pub(super) fn open(url: &Url, args: &RedisArgs) -> Result<Self, Failure> {
        let has_tls_flags = args.redis_ca.is_some()
            || args.redis_cert.is_some()
            || args.redis_server_name.is_some();
        if has_tls_flags && !url.has_tls {
            let why = "--redis-ca, --redis-cert and --redis-server-name require a rediss:// URL";
            return Err(Failure::usage(why));
        }
        let tls = url.has_tls.then(|| tls::client(url, args)).transpose()?;
        let address = url.address();
        let socket = connect(&address).map_err(|error| {
            Failure::failed(format!("cannot connect to Redis at {address}: {error}"))
                .advise("check the host and the port")
        })?;
        let stream: Box<dyn Stream> = match tls {
            Some(tls) => Box::new(StreamOwned::new(tls, socket)),
            None => Box::new(socket),
        };
        let mut connection = Self {
            stream: BufReader::new(stream),
            pipeline: Vec::new(),
            address,
            is_closed: false,
        };
        connection.authenticate(&url.credentials)?;
        Ok(connection)
    }

    pub(super) fn queue(&mut self, command: &[&[u8]]) {
        self.pipeline
            .extend(format!("*{}\r\n", command.len()).bytes());
        for argument in command {
            self.pipeline
                .extend(format!("${}\r\n", argument.len()).bytes());
            self.pipeline.extend_from_slice(argument);
            self.pipeline.extend_from_slice(b"\r\n");
        }
    }

    /// The next reply, for a command that returns no keys or values.
    pub(super) fn receive(&mut self) -> Result<Reply, Failure> {
        self.receive_data(0)
    }

    /// The next reply, with up to `bytes_max` of keys or values.
    pub(super) fn receive_data(&mut self, bytes_max: usize) -> Result<Reply, Failure> {
        let sent = self.flush();
        let reply = sent.and_then(|()| Reply::read(&mut self.stream, bytes_max + STATUS_BYTES_MAX));
        reply.map_err(|error| {
            use ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
            self.is_closed = matches!(error.kind(), BrokenPipe | ConnectionReset | UnexpectedEof);
            self.failure(&match error.kind() {
                UnexpectedEof => "the server closed the connection".to_owned(),
                ErrorKind::WouldBlock | ErrorKind::TimedOut => {
                    format!("no reply in {} s", TIMEOUT.as_secs())
                }
                _ => error.to_string(),
            })
        })
    }

    /// Like [`Self::receive_data`], but fails at an error that every other key would get too.
    pub(super) fn receive_for_key(&mut self, bytes_max: usize) -> Result<Reply, Failure> {
        let reply = self.receive_data(bytes_max)?;
        let code = reply.problem().split(' ').next();
        if code.is_some_and(|code| SERVER_ERRORS.contains(&code)) {
            return Err(self.unexpected("reading a key", &reply));
        }
        Ok(reply)
    }

    pub(super) fn call(&mut self, command: &[&[u8]]) -> Result<Reply, Failure> {
        self.queue(command);
        self.receive()
    }

    pub(super) fn failure(&self, why: &str) -> Failure {
        Failure::failed(format!(
            "cannot import from Redis at {}: {why}",
            self.address
        ))
    }

    pub(super) fn unexpected(&self, command: &str, reply: &Reply) -> Failure {
        self.failure(&format!("{command} failed: {}", reply.problem()))
    }

    fn flush(&mut self) -> io::Result<()> {
        let stream = self.stream.get_mut();
        stream.write_all(&self.pipeline)?;
        self.pipeline.clear();
        stream.flush()
    }

    fn authenticate(&mut self, credentials: &[Vec<u8>]) -> Result<(), Failure> {
        // `INFO` comes first, so that a TLS port or another service never gets the password.
        let greeting = self.call(&[b"INFO", b"cluster"]).map_err(|failure| {
            failure.advise(
                "check the port, and use rediss:// only for TLS, with --redis-ca for a private CA, \
                 --redis-server-name or --redis-any-name if the certificate lacks the host's \
                 name, and --redis-cert if the server requires a client certificate",
            )
        })?;
        let needs_password = greeting.problem().starts_with("NOAUTH");
        if greeting.problem().starts_with("DENIED") {
            return Err(self.unexpected("INFO", &greeting));
        }
        let why = if credentials.is_empty() {
            needs_password.then_some("the server requires a password")
        } else {
            let mut command: Vec<&[u8]> = vec![b"AUTH"];
            command.extend(credentials.iter().map(Vec::as_slice));
            // The server's error is not shown, because it can quote the arguments.
            let is_accepted = matches!(self.call(&command)?, Reply::String(_));
            (!is_accepted).then_some("the server refused the user or the password")
        };
        why.map_or(Ok(()), |why| {
            Err(self.failure(why).advise(
                "set REDISCLI_AUTH to the password, or unset it if the server has none; name an \
                 ACL user as in redis://USER@HOST",
            ))
        })
    }
}

fn connect(address: &str) -> io::Result<TcpStream> {
    let mut connected = Err(io::Error::other("the host has no address"));
    for address in address.to_socket_addrs()? {
        connected = connected.or_else(|_| TcpStream::connect_timeout(&address, TIMEOUT));
    }
    let socket = connected?;
    socket.set_nodelay(true)?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    socket.set_write_timeout(Some(TIMEOUT))?;
    Ok(socket)
}

/// For connecting, and for each read and write.
const TIMEOUT: Duration = Duration::from_secs(30);
/// The limit of a reply apart from its keys and values. `INFO` is the longest.
const STATUS_BYTES_MAX: usize = 256 << 10;
const SERVER_ERRORS: [&str; 8] = [
    "ASK",
    "BUSY",
    "CLUSTERDOWN",
    "LOADING",
    "MASTERDOWN",
    "MOVED",
    "NOAUTH",
    "OOM",
];
