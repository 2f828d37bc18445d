//! A blocking connection to the Redis server of an import.
#![expect(
    clippy::disallowed_methods,
    reason = "this is the import's socket module, and it runs outside the runtime's workers"
)]

use super::RedisArgs;
use super::reply::Reply;
use super::url::Url;
use crate::failure::Failure;
use crate::files;
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls_platform_verifier::BuilderVerifierExt;
use std::io::{self, BufReader, ErrorKind, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

pub(super) struct Connection {
    stream: BufReader<Box<dyn Stream>>,
    /// Commands that the next `receive` sends.
    pipeline: Vec<u8>,
    address: String,
}

trait Stream: Read + Write + Send {}

impl<T: Read + Write + Send> Stream for T {}

impl Connection {
    /// Connects and authenticates.
    pub(super) fn open(url: &Url, args: &RedisArgs) -> Result<Self, Failure> {
        if !url.has_tls && (args.redis_ca.is_some() || args.redis_cert.is_some()) {
            return Err(Failure::usage(
                "--redis-ca and --redis-cert require a rediss:// URL",
            ));
        }
        let tls = url.has_tls.then(|| tls_client(url, args)).transpose()?;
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
            self.failure(&match error.kind() {
                ErrorKind::UnexpectedEof => "the server closed the connection".to_owned(),
                ErrorKind::WouldBlock | ErrorKind::TimedOut => {
                    format!("no reply in {} s", TIMEOUT.as_secs())
                }
                _ => error.to_string(),
            })
        })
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
        // `PING` comes first, so that a TLS port or another service never gets the password.
        let greeting = self.call(&[b"PING"]).map_err(|failure| {
            failure.advise(
                "check the port, and use rediss:// only for TLS, with --redis-ca for a private CA \
                 and --redis-cert if the server requires a client certificate",
            )
        })?;
        let needs_password = greeting.problem().starts_with("NOAUTH");
        if greeting.problem().starts_with("DENIED") {
            return Err(self.unexpected("PING", &greeting));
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

fn tls_client(url: &Url, args: &RedisArgs) -> Result<ClientConnection, Failure> {
    let invalid = |error: rustls::Error| {
        Failure::usage(format!("cannot set up TLS for Redis: {error}"))
            .advise("check --redis-ca, --redis-cert and --redis-key")
    };
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder = ClientConfig::builder_with_provider(provider);
    let builder = builder
        .with_safe_default_protocol_versions()
        .map_err(invalid)?;
    let builder = match &args.redis_ca {
        Some(path) => {
            let mut roots = RootCertStore::empty();
            roots.add_parsable_certificates(certificates(path)?);
            builder.with_root_certificates(roots)
        }
        None => builder.with_platform_verifier().map_err(invalid)?,
    };
    let config = match args.redis_cert.as_ref().zip(args.redis_key.as_ref()) {
        Some((cert, key)) => {
            let private = PrivateKeyDer::from_pem_slice(files::read_text(key)?.as_bytes());
            let private = private.map_err(|_| not_pem(key, "an unencrypted private key"))?;
            let config = builder.with_client_auth_cert(certificates(cert)?, private);
            config.map_err(invalid)?
        }
        None => builder.with_no_client_auth(),
    };
    let name = ServerName::try_from(url.server_name().to_owned());
    let name = name.map_err(|_| Failure::usage("the URL's host is not a valid name for TLS"))?;
    ClientConnection::new(Arc::new(config), name).map_err(invalid)
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, Failure> {
    let text = files::read_text(path)?;
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text.as_bytes()).collect();
    let chain = chain.ok().filter(|chain| !chain.is_empty());
    chain.ok_or_else(|| not_pem(path, "a certificate"))
}

fn not_pem(path: &Path, expected: &str) -> Failure {
    Failure::usage(format!(
        "{}: expected {expected} in PEM format",
        path.display()
    ))
}

/// For connecting, and for each read and write.
const TIMEOUT: Duration = Duration::from_secs(30);
/// The limit of a reply apart from its keys and values. `INFO` is the longest.
const STATUS_BYTES_MAX: usize = 256 << 10;
